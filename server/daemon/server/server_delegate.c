/* Decides when a server delegates its work to another one.
 *
 * Being behind is not enough, because all servers are behind during an election or while they apply
 * a large command. The server first tests another one with a read in the default consistency mode.
 * Only a current server can complete that read quickly.
 *
 * A server that expects its removal delegates without a test, and until it exits. */

#include "server/daemon/server/server_delegate.h"

#include <stdlib.h>

#include "server/agent/mirror/remote_dns.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/daemon/client/contact.h"

enum {
    /* A server whose store may be this old looks for a current one. The time is twice the idle
     * heartbeat interval, and leaves half of the guarantee's second for the switch. */
    DELEGATE_BEHIND_MS = 500,
    DELEGATE_CURRENT_MS = 300, /* Below this age, the server returns to its own store. */
    /* The read that tests another server may take half of this server's lag, up to this limit.
     * A distant server therefore qualifies too, but later. */
    DELEGATE_TEST_MS_MAX = 3000,
    /* After the loss of its source, the server waits this long for another one before it stops
     * relaying. That covers an election. */
    DELEGATE_PATIENCE_MS = 2000,
    DELEGATE_STEP_MS = 50, /* Interval of the timer while the server is not current. */
    DELEGATE_START_STEP_MS = 10,
};

struct delegate_waiter {
    LIST_ENTRY(delegate_waiter) entry;
    struct http_request *request;
};

/* Returns true if the server delegates, and has a fit server or can expect one soon. */
static bool delegate_has_source(const struct server_delegate *delegate)
{
    const uint64_t unfit_ms = duration_since_ms(delegate->fit_ms, uv_now(delegate->daemon->loop));

    return delegate->state == DELEGATE_ON &&
           (unfit_ms < DELEGATE_PATIENCE_MS || consensus_expects_removal(delegate->consensus));
}

/* --- HTTP --- */

bool server_delegate_gate(struct server_delegate *delegate, struct http_request *request)
{
    if (delegate->state != DELEGATE_STARTING || !http_may_delegate(request)) {
        return true;
    }
    struct delegate_waiter *waiter = malloc(sizeof(*waiter));

    if (waiter == NULL) {
        http_reply_error(request, 500, "out of memory");
        return false;
    }
    waiter->request = request;
    LIST_INSERT_HEAD(&delegate->waiters, waiter, entry);
    http_request_pin(request);
    return false;
}

static void delegate_release_waiters(struct server_delegate *delegate)
{
    struct delegate_waiter *waiter = LIST_FIRST(&delegate->waiters);

    LIST_INIT(&delegate->waiters);
    while (waiter != NULL) {
        struct delegate_waiter *next = LIST_NEXT(waiter, entry);
        struct http_conn *conn = waiter->request->conn;

        http_conn_enter(conn);
        if (http_request_unpin(waiter->request)) {
            http_route_dispatch(waiter->request);
        }
        http_conn_leave(conn);
        free(waiter);
        waiter = next;
    }
}

/* --- the other servers --- */

/* Returns whether this server needs connections to the others. */
static bool delegate_needs_servers(const struct server_delegate *delegate)
{
    struct consensus_peer any;

    /* The connections stay until the last relayed request has ended. */
    if (delegate->state == DELEGATE_ON || upstream_exchange_count(delegate->upstream) > 0) {
        return true;
    }
    /* A server that has just founded a cluster has a Raft configuration, but no cluster ID yet. It
     * could not tell the servers of an older cluster from its own, and would send writes to them.
     */
    if (uuid_is_zero(consensus_cluster_id(delegate->consensus)) &&
        consensus_peers(delegate->consensus, &any, 1) > 0) {
        return false;
    }
    return delegate->state != DELEGATE_OFF;
}

static void delegate_list_servers(struct server_delegate *delegate)
{
    upstream_set_cluster(delegate->upstream, consensus_cluster_id(delegate->consensus));
    if (delegate->listed) {
        contact_set_servers(delegate->upstream, delegate->daemon->membership, CONTACT_GOSSIP);
    } else {
        upstream_set_servers(delegate->upstream, NULL, 0);
    }
}

void server_delegate_members_changed(struct server_delegate *delegate)
{
    if (delegate->daemon != NULL && delegate->listed) {
        delegate_list_servers(delegate);
    }
}

/* --- the state --- */

static void delegate_on_closed(uv_handle_t *barrier)
{
    struct server_delegate *delegate = barrier->data;

    delegate->closing = false;
}

/* The end of relaying closes handles that its next start reuses. That start must therefore wait for
 * a later iteration of the event loop. */
static void delegate_set_relays(struct server_delegate *delegate, bool relays)
{
    if (relays == delegate->relays || delegate->closing) {
        return;
    }
    if (!relays) {
        delegate->closing = true;
        (void)uv_timer_init(delegate->daemon->loop, &delegate->barrier); /* Cannot fail. */
        delegate->barrier.data = delegate;
        uv_close((uv_handle_t *)&delegate->barrier, delegate_on_closed);
    }
    delegate->relays = relays;
    http_server_delegate(delegate->daemon->http, delegate->upstream, relays);
    delegate->on_relay(delegate->daemon, relays);
}

/* Reports the state to DNS, the consensus module, HTTP and the local agent. */
static void delegate_publish(struct server_delegate *delegate)
{
    const bool fit = upstream_has_fit_server(delegate->upstream);
    enum remote_dns_own own = REMOTE_DNS_OWN_STORE;

    if (fit) {
        delegate->fit_ms = uv_now(delegate->daemon->loop);
    }
    /* Clients have seen the state of the lost source. Its agents now come to this server, and the
     * local clients return when the relaying ends. Neither happens before a removal. */
    if (delegate->state == DELEGATE_ON && !consensus_expects_removal(delegate->consensus) &&
        ((delegate->fit && !fit) || (delegate->relays && !delegate_has_source(delegate)))) {
        consensus_outdate_state(delegate->consensus);
    }
    delegate->fit = fit;
    if (delegate_has_source(delegate) || delegate->state == DELEGATE_STARTING) {
        own = REMOTE_DNS_OWN_MIRROR;
    } else if (delegate->state == DELEGATE_ON) {
        own = REMOTE_DNS_OWN_UNREACHABLE;
    }
    remote_dns_set_own(delegate->dns, own);
    if (delegate_has_source(delegate)) {
        remote_dns_prefetch_own(delegate->dns);
    }
    consensus_set_outpaced(delegate->consensus, fit && delegate->state == DELEGATE_ON);
    delegate_set_relays(delegate, delegate_has_source(delegate));
}

static void delegate_set_state(struct server_delegate *delegate, enum delegate_state state)
{
    const bool switches = (state == DELEGATE_ON) != (delegate->state == DELEGATE_ON);

    delegate->state = state;
    delegate_publish(delegate);
    if (delegate->test != NULL && (state == DELEGATE_OFF || state == DELEGATE_ON)) {
        upstream_cancel(delegate->test);
        delegate->test = NULL;
    }
    if (switches && consensus_expects_removal(delegate->consensus)) {
        log_write(LOG_INFO, "agent.server",
                  "this server waits for its removal, and relays requests to another server");
    } else if (switches) {
        log_write(LOG_INFO, "agent.server", "%s",
                  state == DELEGATE_ON
                      ? "this server is behind, so it relays requests to another server"
                      : "this server serves requests from its own data again");
        http_server_check_fitness(delegate->daemon->http);
    }
    if (state != DELEGATE_STARTING) {
        delegate_release_waiters(delegate);
    }
}

static void delegate_on_tested(void *context, const struct upstream_response *response)
{
    struct server_delegate *delegate = context;

    delegate->test = NULL;
    if (response->status == 200 && consensus_lag_ms(delegate->consensus) >= DELEGATE_BEHIND_MS) {
        delegate_set_state(delegate, DELEGATE_ON);
    }
}

static void delegate_test(struct server_delegate *delegate, uint64_t lag_ms)
{
    const struct upstream_request test = {
        .method = "GET",
        .target = SLICE_LITERAL("/v1/internal/nothing"),
        .timeout_ms = lag_ms / 2 < DELEGATE_TEST_MS_MAX ? lag_ms / 2 : DELEGATE_TEST_MS_MAX};

    delegate->test = upstream_call(delegate->upstream, &test, delegate_on_tested, delegate);
}

static void delegate_on_confirmed(void *context, enum consensus_error error,
                                  const struct consensus_freshness *freshness)
{
    struct server_delegate *delegate = context;

    (void)freshness;
    delegate->confirming = false;
    if (error == CONSENSUS_OK && consensus_lag_ms(delegate->consensus) < DELEGATE_CURRENT_MS &&
        !consensus_expects_removal(delegate->consensus)) {
        delegate_set_state(delegate, DELEGATE_OFF);
    }
}

/* A small lag does not prove that the store has caught up with the mirror. When a partition heals,
 * TCP first delivers old heartbeats, which look like new ones. A read needs a round trip. */
static void delegate_confirm(struct server_delegate *delegate)
{
    if (!delegate->confirming) {
        delegate->confirming = true;
        consensus_read(delegate->consensus, &delegate->confirmation, CONSENSUS_DEFAULT,
                       delegate_on_confirmed, delegate);
    }
}

static enum delegate_state delegate_next_state(const struct server_delegate *delegate,
                                               uint64_t lag_ms)
{
    if (consensus_expects_removal(delegate->consensus) && !delegate->daemon->v1.standby) {
        return DELEGATE_ON;
    }
    /* During a migration, the store is only a copy of Consul's and serves no lookups. */
    if ((lag_ms < DELEGATE_CURRENT_MS && delegate->state != DELEGATE_ON) ||
        delegate->daemon->v1.standby) {
        return DELEGATE_OFF;
    }
    if ((delegate->state == DELEGATE_OFF && lag_ms >= DELEGATE_BEHIND_MS) ||
        (delegate->state == DELEGATE_STARTING &&
         uv_now(delegate->daemon->loop) >= delegate->starting_until_ms)) {
        return DELEGATE_SEARCHING;
    }
    return delegate->state;
}

static void delegate_on_timer(uv_timer_t *timer)
{
    server_delegate_tick(timer->data);
}

void server_delegate_tick(struct server_delegate *delegate)
{
    if (delegate->daemon == NULL) {
        return;
    }
    const uint64_t lag_ms = consensus_lag_ms(delegate->consensus);

    if (delegate->state == DELEGATE_ON && lag_ms < DELEGATE_CURRENT_MS) {
        delegate_confirm(delegate);
    }
    delegate_set_state(delegate, delegate_next_state(delegate, lag_ms));
    const bool listed = delegate_needs_servers(delegate);

    if (listed != delegate->listed) {
        delegate->listed = listed;
        delegate_list_servers(delegate);
    }
    if (delegate->state != DELEGATE_OFF) {
        upstream_probe(delegate->upstream);
    }
    if (delegate->state != DELEGATE_OFF && delegate->state != DELEGATE_ON &&
        delegate->test == NULL && upstream_has_fit_server(delegate->upstream)) {
        delegate_test(delegate, lag_ms);
    }
    if (lag_ms >= DELEGATE_CURRENT_MS) {
        (void)uv_timer_start(
            &delegate->timer, delegate_on_timer,
            delegate->state == DELEGATE_STARTING ? DELEGATE_START_STEP_MS : DELEGATE_STEP_MS, 0);
    }
}

/* --- life cycle --- */

static void delegate_on_connected(void *context)
{
    struct server_delegate *delegate = context;

    remote_dns_refresh_own(delegate->dns);
    (void)uv_timer_start(&delegate->timer, delegate_on_timer, 0, 0);
}

void server_delegate_start(struct server_delegate *out, struct daemon *daemon,
                           struct consensus *consensus, struct upstream *upstream,
                           struct remote_dns *dns, void (*on_relay)(void *context, bool relays))
{
    (void)uv_timer_init(daemon->loop, &out->timer); /* Cannot fail. */
    uv_unref((uv_handle_t *)&out->timer);
    out->timer.data = out;
    out->upstream = upstream;
    out->daemon = daemon;
    out->consensus = consensus;
    out->dns = dns;
    out->on_relay = on_relay;
    out->state = DELEGATE_STARTING;
    out->starting_until_ms = uv_now(daemon->loop) + dns_feed_withhold_ms(daemon->config);
    upstream_watch(out->upstream, delegate_on_connected, out);
    server_delegate_tick(out);
}

void server_delegate_stop(struct server_delegate *delegate)
{
    if (delegate->daemon == NULL) {
        return;
    }
    upstream_watch(delegate->upstream, NULL, NULL);
    if (delegate->state == DELEGATE_ON) {
        consensus_outdate_state(delegate->consensus);
    }
    delegate->state = DELEGATE_OFF;
    delegate->daemon = NULL;
    upstream_cancel(delegate->test);
    delegate->test = NULL;
    if (delegate->confirming) {
        consensus_read_cancel(delegate->consensus, &delegate->confirmation);
    }
    delegate_release_waiters(delegate);
    uv_close((uv_handle_t *)&delegate->timer, NULL);
}
