/* Tells a server's DNS responder how current the consensus module's store is. */

#include "server/daemon/server/server_dns.h"

#include <uv.h>

#include "kv/util/units.h"
#include "server/daemon/daemon.h"

/* The DNS responder is told at least this often how out of date the store may be. Each sweep of the
 * consensus module tells it sooner. */
enum { FRESH_MS = 500 };

static void dns_tick(void *context, struct dns_server *responder)
{
    struct server_dns *dns = context;
    const uint64_t now_ms = uv_hrtime() / NS_PER_MS; /* the DNS responder uses the same clock */
    struct consensus_freshness freshness;

    query_dns_refresh(&dns->queries);
    remote_dns_metrics(dns->remotes);
    consensus_freshness(dns->consensus, &freshness);
    (void)dns_server_set_contact(responder, freshness.known_leader, false, now_ms);
    /* Tell the DNS responder when the store was last known to be current, which is the time of the
     * last contact with a leader. If this server has never had a leader, last_contact_ms is 0, and
     * nothing is reported. */
    if (freshness.known_leader || freshness.last_contact_ms > 0) {
        dns_server_set_fresh(responder, now_ms - freshness.last_contact_ms);
    }
}

static void dns_on_read(void *context, enum consensus_error error,
                        const struct consensus_freshness *freshness)
{
    struct server_dns *dns = context;

    /* A successful read in the default consistency mode means that the store is up to date. */
    (void)freshness;
    dns->reading = false;
    daemon_dns_confirmed(dns->dns, error == CONSENSUS_OK);
}

static void dns_confirm(void *context)
{
    struct server_dns *dns = context;

    dns->reading = true;
    consensus_read(dns->consensus, &dns->read, CONSENSUS_DEFAULT, dns_on_read, dns);
}

static unsigned dns_silence_facts(void *consensus, struct slice node)
{
    if (consensus_agent_is_silent(consensus, node)) {
        return TIE_UNHEARD | TIE_SILENT;
    }
    return consensus_agents_cannot_report(consensus) ? TIE_UNHEARD : 0;
}

struct tie_silence server_dns_silence(struct consensus *consensus)
{
    return (struct tie_silence){.facts_of = dns_silence_facts, .context = consensus};
}

static struct doubt_source dns_describe(void *context)
{
    const struct server_dns *dns = context;
    const struct dns_feed *mirror;

    if (remote_dns_uses_own(dns->remotes, &mirror)) {
        return doubt_source_of_mirror(mirror);
    }
    return (struct doubt_source){.store = consensus_store(dns->consensus),
                                 .in_contact = consensus_fitness(dns->consensus) == CONSENSUS_FIT,
                                 .silence = server_dns_silence(dns->consensus)};
}

static void dns_on_replaced(struct watch_observer *observer)
{
    doubt_note_change(CONTAINER_OF(observer, struct server_dns, observer)->daemon->doubt);
}

static void dns_on_change(struct watch_observer *observer, enum store_topic topic, struct slice key)
{
    (void)key;
    if (topic == STORE_TOPIC_SERVICE_TIE) {
        dns_on_replaced(observer);
    }
}

int server_dns_start(struct daemon *daemon, struct consensus *consensus,
                     struct watch_table *watches, struct upstream *upstream, struct server_dns *out,
                     struct errmsg *err)
{
    if (daemon->config->dns_port < 0) {
        return 0;
    }
    struct dns_feed_agent agent = daemon_dns_feed_agent(daemon, &out->dns);
    const struct query_dns_options queries = {
        .config = daemon->config, .router = daemon->v1.router, .lookups = daemon->v1.acl_lookups};

    agent.router = daemon->v1.router;
    agent.consensus = consensus;
    agent.store = consensus_store(consensus);
    out->remotes = remote_dns_new(&agent);
    if (out->remotes == NULL) {
        return errmsg_set(err, -1, "cannot start DNS: failed to create an event loop handle");
    }
    if (!remote_dns_add_own(out->remotes, upstream)) {
        return errmsg_set(err, -1, "out of memory");
    }
    const struct daemon_dns_source source = {.store = consensus_store(consensus),
                                             .absent =
                                                 out->standby || !consensus_has_state(consensus),
                                             .queries = query_dns_start(&out->queries, &queries),
                                             .remotes = remote_dns_source(out->remotes),
                                             .tick_ms = FRESH_MS,
                                             .context = out,
                                             .tick = dns_tick,
                                             .confirm = dns_confirm,
                                             .describe = dns_describe};

    out->daemon = daemon;
    out->consensus = consensus;
    out->watches = watches;
    out->observer =
        (struct watch_observer){.on_change = dns_on_change, .on_replaced = dns_on_replaced};
    watch_table_observe(watches, &out->observer);
    return daemon_dns_start(daemon, &source, &out->dns, err);
}

void server_dns_sweep(struct server_dns *dns)
{
    struct dns_server *responder = daemon_dns_server(dns->dns);

    if (responder != NULL) {
        dns_server_set_absent(responder, dns->standby || !consensus_has_state(dns->consensus));
    }
    daemon_dns_tick(dns->dns);
}

void server_dns_stop(struct server_dns *dns)
{
    if (dns->reading) {
        consensus_read_cancel(dns->consensus, &dns->read);
        dns->reading = false;
    }
    if (dns->watches != NULL) {
        watch_table_ignore(dns->watches, &dns->observer);
        dns->watches = NULL;
    }
    daemon_dns_stop(dns->dns);
    dns->dns = NULL;
    remote_dns_free(dns->remotes);
    dns->remotes = NULL;
    query_dns_stop(&dns->queries);
}
