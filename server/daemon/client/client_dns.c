/* Connects a client agent's DNS responder to the mirror, which is the agent's local copy of the
 * catalog entries that DNS clients have looked up. */

#include "server/daemon/client/client_dns.h"

#include <stdlib.h>

#include "server/agent/mirror/mirror.h"
#include "server/agent/mirror/mirror_queue.h"
#include "server/agent/mirror/remote_dns.h"
#include "server/cluster/feed/tie_facts.h"
#include "server/state/patroni/patroni.h"

/* The DNS responder is told the age of the mirrored data at least this often. client_dns_tick
 * normally comes first. */
enum { TICK_MS = 2000 };

enum {
    /* After this long without a fit server, the agent looks for one that serves stale reads. */
    STALE_TEST_AFTER_MS = 2000,
    STALE_TEST_MS = 1000, /* A server passes that test if it responds within this time. */
    /* The test for a leader ends before rpc_hold_timeout, so the journal counts no refusal. */
    LEADER_TEST_MS = 5000,
};

struct client_dns {
    struct daemon *daemon;
    struct daemon_dns *dns;
    struct upstream *upstream;
    struct dns_feed *feed; /* the mirror of this agent's own datacenter */
    struct mirror_queue *queue;
    struct remote_dns *remotes;
    struct dns_mirror source;
    struct upstream_call *leader_test, *stale_test; /* the tests in progress, or NULL */
    bool stale_reads; /* The last test of a stale read has succeeded. */
};

/* --- outages --- */

/* Reports to DNS what the servers can still do. Returns the milliseconds without a leader. */
static uint64_t dns_report_contact(const struct client_dns *dns)
{
    const uint64_t leaderless_ms =
        dns_server_set_contact(daemon_dns_server(dns->dns), upstream_has_fit_server(dns->upstream),
                               dns->stale_reads, dns_feed_now_ms());

    dns_feed_set_leaderless(dns->feed, leaderless_ms >= STALE_TEST_AFTER_MS);
    /* A server without data still forwards requests to other datacenters. */
    remote_dns_set_isolated(dns->remotes, leaderless_ms >= DNS_OUTAGE_MS &&
                                              upstream_server_name(dns->upstream) == NULL);
    return leaderless_ms;
}

static void dns_on_stale_test(void *context, const struct upstream_response *response)
{
    struct client_dns *dns = context;

    dns->stale_test = NULL;
    dns->stale_reads = response->status == 200;
    if (!dns->stale_reads) {
        upstream_move_stale_reads(dns->upstream);
    }
    (void)dns_report_contact(dns);
}

static void dns_on_leader_test(void *context, const struct upstream_response *response)
{
    struct client_dns *dns = context;

    dns->leader_test = NULL;
    if (response->status == 200) {
        (void)dns_server_set_contact(daemon_dns_server(dns->dns), true, true, dns_feed_now_ms());
    }
}

/* Finds out what unfit servers can do, so that no query has to wait for that. An overloaded server
 * may still reach its leader. A server without data holds even a stale read until it has one. */
static void dns_test_servers(struct client_dns *dns)
{
    const struct upstream_request current = {.method = "GET",
                                             .target = SLICE_LITERAL("/v1/internal/nothing"),
                                             .timeout_ms = LEADER_TEST_MS};
    const struct upstream_request stale = {.method = "GET",
                                           .target = SLICE_LITERAL("/v1/internal/nothing?stale"),
                                           .timeout_ms = STALE_TEST_MS,
                                           .stale = true};

    if (upstream_server_name(dns->upstream) == NULL) {
        dns->stale_reads = false;
        return;
    }
    if (dns->leader_test == NULL) {
        dns->leader_test = upstream_call(dns->upstream, &current, dns_on_leader_test, dns);
    }
    if (dns->stale_test == NULL) {
        dns->stale_test = upstream_call(dns->upstream, &stale, dns_on_stale_test, dns);
    }
}

/* --- callbacks for the mirror --- */

static uint32_t dns_queried_s(void *context, enum dns_mirror_kind kind, struct slice name)
{
    const struct client_dns *dns = context;
    const struct dns_server *responder = daemon_dns_server(dns->dns);

    return responder == NULL ? 0 : dns_server_queried_s(responder, kind, name);
}

static void dns_on_confirmed(void *context, bool good)
{
    const struct client_dns *dns = context;

    daemon_dns_confirmed(dns->dns, good);
}

static void dns_on_response(void *context, const struct upstream_response *response)
{
    const struct client_dns *dns = context;

    (void)response;
    doubt_note_change(dns->daemon->doubt);
}

/* --- callbacks for the DNS responder --- */

/* Queues a name whose catalog entry must be fetched from the servers. Runs on a DNS thread. */
static void dns_queue_request(void *context, enum dns_mirror_kind kind, struct slice name)
{
    const struct client_dns *dns = context;

    mirror_queue_add(dns->queue, &(struct mirror_request){
                                     .datacenter = SLICE_EMPTY, .kind = kind, .name = name});
}

/* Runs on a DNS thread. */
static void dns_on_use(void *context)
{
    const struct client_dns *dns = context;

    mirror_queue_wake(dns->queue);
}

static void dns_on_requests(void *context, struct slice list)
{
    const struct client_dns *dns = context;
    struct reader it = reader_from(list);
    struct mirror_request request;

    while (mirror_requests_next(&it, &request)) {
        dns_feed_want(dns->feed, request.kind, request.name);
    }
    if (list.size > 0) {
        dns_feed_tick(dns->feed);
    }
    /* The mirror is current only if its server is alive, so check that while DNS is in use. */
    upstream_probe(dns->upstream);
}

static void dns_tick(void *context, struct dns_server *responder)
{
    struct client_dns *dns = context;
    const int64_t fresh_ms = dns_feed_fresh_ms(dns->feed);
    const uint64_t leaderless_ms = dns_report_contact(dns);

    if (leaderless_ms >= STALE_TEST_AFTER_MS) {
        dns_test_servers(dns);
    }
    /* An empty or idle mirror does not notice an outage, but max_stale must limit stale reads. */
    if (fresh_ms > 0 && leaderless_ms < DNS_OUTAGE_MS) {
        dns_server_set_fresh(responder,
                             fresh_ms == DNS_FRESH_NOW ? dns_feed_now_ms() : (uint64_t)fresh_ms);
    }
    dns_feed_tick(dns->feed); /* It notices a step of the wall clock. */
    remote_dns_metrics(dns->remotes);
}

static void dns_confirm(void *context)
{
    const struct client_dns *dns = context;

    dns_feed_confirm(dns->feed);
}

static struct doubt_source dns_describe(void *context)
{
    const struct client_dns *dns = context;

    return doubt_source_of_mirror(dns->feed);
}

/* Implements membership_scope_source.list. */
static void dns_list_scopes(void *context, struct scopes *out)
{
    const struct client_dns *dns = context;
    struct store_txn txn;
    struct catalog_scan scan;
    struct catalog_service service;
    struct tie_facts facts;
    struct slice scope;

    store_read_begin(dns_feed_store(dns->feed), &txn);
    catalog_services_begin(&scan, &txn, SLICE_EMPTY);
    while (catalog_services_next(&scan, &service)) {
        if (tie_facts_find_mirrored(&txn, &service, &facts) &&
            patroni_leader_key(facts.leader_key, &scope)) {
            (void)scopes_add(out, scope);
        }
    }
    catalog_scan_end(&scan);
    if (store_read_end(&txn) != STORE_OK) {
        return; /* DNS cannot use such a mirror either, so it has no further name to lose. */
    }
}

/* --- life cycle --- */

int client_dns_start(struct daemon *daemon, struct upstream *upstream, struct client_dns **out,
                     struct errmsg *err)
{
    if (daemon->config->dns_port < 0) {
        return 0;
    }
    struct client_dns *dns = calloc(1, sizeof(*dns));

    if (dns == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    struct dns_feed_agent agent = daemon_dns_feed_agent(daemon, &dns->dns);

    agent.upstream = dns->upstream = upstream;
    const struct dns_feed_options options = {.agent = agent,
                                             .context = dns,
                                             .queried_s = dns_queried_s,
                                             .on_confirmed = dns_on_confirmed,
                                             .on_response = dns_on_response};

    *out = dns;
    dns->daemon = daemon;
    dns->queue = mirror_queue_new(daemon->loop, dns_on_requests, dns);
    dns->remotes = remote_dns_new(&agent);
    if (dns->queue == NULL || dns->remotes == NULL) {
        return errmsg_set(err, -1, "cannot start DNS: failed to create an event loop handle");
    }
    if ((dns->feed = dns_feed_new(&options, err)) == NULL) {
        return -1;
    }
    dns->source = (struct dns_mirror){.context = dns,
                                      .find = mirror_find,
                                      .want = dns_queue_request,
                                      .on_use = dns_on_use,
                                      .wait_ms = daemon->config->rpc_hold_timeout_ms};
    const struct daemon_dns_source source = {.store = dns_feed_store(dns->feed),
                                             .mirror = &dns->source,
                                             .remotes = remote_dns_source(dns->remotes),
                                             .tick_ms = TICK_MS,
                                             .context = dns,
                                             .tick = dns_tick,
                                             .confirm = dns_confirm,
                                             .describe = dns_describe};

    if (daemon_dns_start(daemon, &source, &dns->dns, err) != 0) {
        return -1;
    }
    membership_set_dns_scopes(daemon->membership,
                              (struct membership_scope_source){dns_list_scopes, dns});
    dns_feed_tick(dns->feed);
    return 0;
}

void client_dns_tick(struct client_dns *dns)
{
    if (dns != NULL) {
        daemon_dns_tick(dns->dns);
    }
}

void client_dns_reload(struct client_dns *dns, const struct config *config)
{
    if (dns != NULL) {
        daemon_dns_reload(dns->dns, config);
    }
}

void client_dns_refresh(struct client_dns *dns)
{
    if (dns != NULL) {
        dns_feed_refresh(dns->feed);
        remote_dns_refresh(dns->remotes);
        daemon_dns_tick(dns->dns); /* An outage may have ended. */
    }
}

static void discard_run(uv_work_t *work)
{
    dns_feed_discard_saved(work->data);
}

static void discard_on_done(uv_work_t *work, int status)
{
    (void)status;
    free(work);
}

void client_dns_clear(struct client_dns *dns)
{
    if (dns == NULL) {
        return;
    }
    uv_work_t *work = calloc(1, sizeof(*work));

    dns_feed_clear(dns->feed);
    /* The mirrors of other datacenters are loaded only when a query needs them. */
    if (work != NULL) {
        work->data = dns->daemon->config;
        (void)uv_queue_work(dns->daemon->loop, work, discard_run, discard_on_done);
    }
}

void client_dns_stop(struct client_dns *dns)
{
    if (dns == NULL) {
        return;
    }
    daemon_dns_stop(dns->dns); /* Stop the DNS threads first, because they read the stores. */
    dns->dns = NULL;
    upstream_cancel(dns->leader_test);
    upstream_cancel(dns->stale_test);
    remote_dns_free(dns->remotes);
    dns_feed_free(dns->feed);
    mirror_queue_free(dns->queue);
    free(dns);
}
