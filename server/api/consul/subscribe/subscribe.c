/* Accepts the gRPC connections of Consul agents, and sends the agents to another server when this
 * one cannot serve.
 *
 * An error status does not make an agent change servers. The agent stays for as long as its
 * connection does, and then uses the first server on its list that completes the HTTP/2 handshake.
 * A server that cannot serve therefore closes its connections and refuses new ones. */

#include <stdlib.h>

#include "kv/util/hash.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/base/log.h"

enum {
    /* Maximum number of subscriptions on one connection. An agent has one for each distinct query.
     */
    SUBSCRIBE_STREAMS_MAX = 10000,
    /* Interval between checks of whether the server may still serve subscriptions. */
    SUBSCRIBE_TICK_MS = 250,
    /* A server without a leader accepts an agent's gRPC connection only if it refused one within
     * this time. The agent has then tried the other servers in vain. */
    SUBSCRIBE_RETURN_MS = 60 * 1000,
    /* A server without a leader closes such a connection after this long, so that the agent tries
     * the other servers again. */
    SUBSCRIBE_TOLERATED_MS = 10 * 1000,
    SUBSCRIBE_REFUSALS = 16 * 1024, /* Number of slots in the table of refused gRPC clients. */
};

struct subscribe_refusal {
    uint64_t address_hash;
    uint64_t until_ms; /* The refusal counts until this time (uv_now). */
};

static void subscribe_release(struct subscribe *subscribe)
{
    if (--subscribe->handles == 0) {
        free(subscribe->refusals);
        free(subscribe);
    }
}

/* Returns true if the peer has come back after a refusal. Otherwise records a refusal. */
static bool subscribe_peer_returns(struct subscribe *subscribe, const struct stream *stream)
{
    const uint64_t now_ms = uv_now(subscribe->options.loop);
    struct sockaddr_storage from;
    unsigned char address[16];

    if (subscribe->refusals == NULL) {
        subscribe->refusals = calloc(SUBSCRIBE_REFUSALS, sizeof(*subscribe->refusals));
    }
    if (subscribe->refusals == NULL || stream_peer(stream, &from) != 0) {
        return false;
    }
    stream_address_bytes(&from, address);
    const uint64_t hash = hash_slice(HASH_INITIAL, slice_from((char *)address, sizeof(address)));
    struct subscribe_refusal *slot = &subscribe->refusals[hash % SUBSCRIBE_REFUSALS];
    const bool recent = now_ms < slot->until_ms;
    const bool returns = recent && slot->address_hash == hash;

    /* If two addresses share a slot, the second waits, so that they do not displace each other
     * forever. */
    if (returns || !recent) {
        *slot = (struct subscribe_refusal){hash, returns ? 0 : now_ms + SUBSCRIBE_RETURN_MS};
    }
    return returns;
}

static void subscribe_on_timer(uv_timer_t *timer)
{
    struct subscribe *subscribe = timer->data;
    const struct subscribe_options *options = &subscribe->options;
    const enum subscribe_service service = options->service(options->context);
    struct subscribe_conn *conn;

    metrics_gauge(options->metrics, METRIC_GRPC_CONNECTIONS, (double)subscribe->conn_count);
    metrics_gauge(options->metrics, METRIC_GRPC_STREAMS, (double)subscribe->call_count);
    if (subscribe->conn_count == 0) {
        (void)uv_timer_stop(timer); /* Cannot fail. */
    }
    calls_check_expiry(subscribe);
    if (service == SUBSCRIBE_SERVES_ALL) {
        return;
    }
    /* An agent keeps its data when the connection closes, so its DNS continues meanwhile. */
    LIST_FOREACH(conn, &subscribe->conns, entry)
    {
        if (service == SUBSCRIBE_SERVES_NONE || uv_now(options->loop) >= conn->tolerated_ms) {
            h2_close(conn->session);
        }
    }
}

static void conn_on_down(struct h2_session *session, const char *reason)
{
    struct subscribe_conn *conn = h2_context(session);
    struct subscribe *subscribe = conn->subscribe;

    log_write(LOG_DEBUG, "agent.server", "a gRPC connection has ended: reason=\"%s\"", reason);
    LIST_REMOVE(conn, entry);
    subscribe->conn_count--;
    free(conn);
    subscribe_release(subscribe);
}

static const struct h2_handlers conn_handlers = {
    .on_headers = call_on_headers,
    .on_data = call_on_data,
    .on_end = call_on_end,
    .on_sent = call_on_sent,
    .on_close = call_on_close,
    .on_down = conn_on_down,
};

void subscribe_take(struct subscribe *subscribe, struct stream *stream)
{
    const enum subscribe_service service = subscribe->options.service(subscribe->options.context);
    const bool serves =
        service == SUBSCRIBE_SERVES_ALL ||
        (service == SUBSCRIBE_SERVES_LAST_RESORT && subscribe_peer_returns(subscribe, stream));
    struct subscribe_conn *conn = serves ? calloc(1, sizeof(*conn)) : NULL;
    const struct h2_options options = {.streams_max = SUBSCRIBE_STREAMS_MAX,
                                       .budget = stream_budget(stream),
                                       .scheduler = &subscribe->scheduler,
                                       .handlers = &conn_handlers,
                                       .context = conn};

    if (conn == NULL || (conn->session = h2_take(stream, &options)) == NULL) {
        free(conn);
        return;
    }
    conn->subscribe = subscribe;
    if (service == SUBSCRIBE_SERVES_LAST_RESORT) {
        conn->tolerated_ms = uv_now(subscribe->options.loop) + SUBSCRIBE_TOLERATED_MS;
    }
    LIST_INSERT_HEAD(&subscribe->conns, conn, entry);
    subscribe->conn_count++;
    subscribe->handles++;
    if (!uv_is_active((uv_handle_t *)&subscribe->timer)) {
        (void)uv_timer_start(&subscribe->timer, subscribe_on_timer, SUBSCRIBE_TICK_MS,
                             SUBSCRIBE_TICK_MS); /* Cannot fail. */
    }
}

struct subscribe *subscribe_new(const struct subscribe_options *options)
{
    struct subscribe *subscribe = calloc(1, sizeof(*subscribe));

    if (subscribe != NULL) {
        subscribe->options = *options;
        TAILQ_INIT(&subscribe->due);
        /* Initializing these handles cannot fail. */
        (void)uv_idle_init(options->loop, &subscribe->idle);
        (void)uv_timer_init(options->loop, &subscribe->timer);
        h2_scheduler_init(&subscribe->scheduler, options->loop);
        subscribe->idle.data = subscribe->timer.data = subscribe->scheduler.idle.data = subscribe;
        subscribe->handles = 3;
    }
    return subscribe;
}

static void subscribe_on_handle_closed(uv_handle_t *handle)
{
    subscribe_release(handle->data);
}

void subscribe_free(struct subscribe *subscribe)
{
    struct subscribe_conn *conn;

    if (subscribe == NULL) {
        return;
    }
    calls_end(subscribe, GRPC_UNAVAILABLE, "the server is shutting down");
    LIST_FOREACH(conn, &subscribe->conns, entry)
    {
        h2_close(conn->session);
    }
    watch_remove(subscribe->options.watches, &subscribe->acl_watch);
    watch_remove(subscribe->options.watches, &subscribe->restore_watch);
    uv_close((uv_handle_t *)&subscribe->idle, subscribe_on_handle_closed);
    uv_close((uv_handle_t *)&subscribe->scheduler.idle, subscribe_on_handle_closed);
    uv_close((uv_handle_t *)&subscribe->timer, subscribe_on_handle_closed);
}
