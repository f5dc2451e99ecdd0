/* Accepts the gRPC connections of Consul agents, and sends the agents to another server when this
 * one cannot serve. Agents react to a refusal in one of two ways:
 *
 * - From Consul 1.15 on, an agent moves to the next server when a call fails, and closes its
 *   connection. It repeats a refused call with a header that says so. If a server refuses its
 *   handshake, it stays with that server.
 * - An older agent stays for as long as its connection does. It then uses the first server on its
 *   list that completes the handshake.
 *
 * A server therefore first refuses calls. If the agent neither leaves nor repeats a call with that
 * header, it is an older one, so the server closes the connection and refuses handshakes.
 *
 * An agent that keeps returning has found no better server. Its connection is then tolerated for a
 * few seconds, because each refusal lengthens the agent's pause before the next attempt. */

#include <stdlib.h>

#include "kv/util/hash.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/base/duration.h"
#include "server/base/log.h"

enum {
    /* Maximum number of subscriptions on one connection. An agent has one for each distinct query.
     */
    SUBSCRIBE_STREAMS_MAX = 10000,
    /* Interval between checks of whether the server may still serve subscriptions. */
    SUBSCRIBE_TICK_MS = 250,
    /* A Consul agent that still has its connection this long after a refused call has not moved to
     * another server. */
    SUBSCRIBE_STAY_MS = 500,
    /* A Consul agent counts as having no better server once this many of its connections have been
     * refused in a row. A single return may be due to its restart, or to a shuffle of its servers.
     */
    SUBSCRIBE_RETURNS = 2,
    /* A refusal of a Consul agent's call counts for this long. */
    SUBSCRIBE_RETURN_MS = 3 * 1000,
    /* A server that cannot serve refuses the handshakes of an agent before Consul 1.15 for this
     * long after it has closed that agent's connection. */
    SUBSCRIBE_CLOSED_MS = 60 * 1000,
    /* A server that cannot serve keeps the subscriptions of a returning Consul agent for this long.
     * The agent then tries the other servers again. */
    SUBSCRIBE_TOLERATED_MS = 5 * 1000,
    SUBSCRIBE_REFUSALS = 16 * 1024, /* Number of slots in the table of refused gRPC clients. */
};

/* The recent refusals of one address. */
struct subscribe_refusal {
    uint64_t address_hash;
    uint64_t until_ms; /* The record is valid until this time (uv_now). */
    uint32_t count;    /* Number of refused connections. */
    bool closed;       /* The agent has not moved by itself, so its connection was closed. */
};

void subscribe_release(struct subscribe *subscribe)
{
    if (--subscribe->handles == 0) {
        free(subscribe->refusals);
        free(subscribe);
    }
}

/* Returns the record of the peer's address, which is empty if there was no recent refusal. Returns
 * NULL if there is no room for it. */
static struct subscribe_refusal *refusal_of(struct subscribe *subscribe,
                                            const struct stream *stream)
{
    struct sockaddr_storage from;
    unsigned char address[16];

    if (subscribe->refusals == NULL) {
        subscribe->refusals = calloc(SUBSCRIBE_REFUSALS, sizeof(*subscribe->refusals));
    }
    if (subscribe->refusals == NULL || stream_peer(stream, &from) != 0) {
        return NULL;
    }
    stream_address_bytes(&from, address);
    const uint64_t hash = hash_slice(HASH_INITIAL, slice_from((char *)address, sizeof(address)));
    struct subscribe_refusal *slot = &subscribe->refusals[hash % SUBSCRIBE_REFUSALS];

    if (uv_now(subscribe->options.loop) >= slot->until_ms) {
        *slot = (struct subscribe_refusal){.address_hash = hash};
    }
    /* If two addresses share a slot, the second waits, so that they do not displace each other
     * forever. */
    return slot->address_hash == hash ? slot : NULL;
}

static enum subscribe_service subscribe_service(const struct subscribe *subscribe)
{
    return subscribe->options.service(subscribe->options.context);
}

/* --- refusing and tolerating a connection --- */

enum subscribe_service conn_service(const struct subscribe_conn *conn)
{
    if (!h2_connection(conn->session)->admitted) {
        return SUBSCRIBE_SERVES_NONE;
    }
    return subscribe_service(conn->subscribe);
}

static void conn_enter(struct subscribe_conn *conn, enum conn_state state)
{
    conn->state = state;
    conn->since_ms = uv_now(conn->subscribe->options.loop);
    conn->service = conn_service(conn);
}

static uint64_t conn_state_ms(const struct subscribe_conn *conn)
{
    return duration_since_ms(conn->since_ms, uv_now(conn->subscribe->options.loop));
}

void conn_refuse(struct subscribe_conn *conn)
{
    if (conn->state == CONN_REFUSED) {
        return; /* The calls that an agent sends together count once. */
    }
    struct subscribe_refusal *refusal = refusal_of(conn->subscribe, h2_connection(conn->session));

    conn_enter(conn, CONN_REFUSED);
    if (refusal != NULL) {
        refusal->count++;
        refusal->closed = false;
        refusal->until_ms = conn->since_ms + SUBSCRIBE_RETURN_MS;
    }
}

bool conn_tolerate(struct subscribe_conn *conn)
{
    if (conn->state == CONN_OPEN) {
        struct subscribe_refusal *refusal =
            refusal_of(conn->subscribe, h2_connection(conn->session));

        if (refusal != NULL && refusal->count >= SUBSCRIBE_RETURNS) {
            refusal->until_ms = 0;
            conn_enter(conn, CONN_TOLERATED);
        }
    } else if (conn->state == CONN_REFUSED && conn->moves &&
               conn_state_ms(conn) >= SUBSCRIBE_STAY_MS) {
        conn_enter(conn,
                   CONN_TOLERATED); /* The agent would have moved if it knew another server. */
    }
    return conn->state == CONN_TOLERATED;
}

/* Makes an agent before Consul 1.15 move. It keeps its data, so its DNS continues meanwhile. */
static void conn_close_refused(struct subscribe_conn *conn)
{
    struct subscribe_refusal *refusal = refusal_of(conn->subscribe, h2_connection(conn->session));

    if (refusal != NULL) {
        refusal->count = 0;
        refusal->closed = true;
        refusal->until_ms = uv_now(conn->subscribe->options.loop) + SUBSCRIBE_CLOSED_MS;
    }
    h2_close(conn->session);
}

/* Returns true, and counts the refusal, if the peer must not complete its handshake. */
static bool subscribe_refuses_handshake(struct subscribe *subscribe, const struct stream *stream)
{
    const enum subscribe_service service = subscribe_service(subscribe);

    if (service == SUBSCRIBE_SERVES_ALL) {
        return false;
    }
    struct subscribe_refusal *refusal = refusal_of(subscribe, stream);

    if (refusal == NULL || !refusal->closed ||
        (service == SUBSCRIBE_SERVES_LAST_RESORT && refusal->count >= SUBSCRIBE_RETURNS)) {
        return false;
    }
    refusal->count++;
    return true;
}

static void conn_review(struct subscribe_conn *conn, enum subscribe_service service)
{
    if (service != SUBSCRIBE_SERVES_NONE && !h2_connection(conn->session)->admitted) {
        h2_close(conn->session); /* The server may know the agent's CA by now. */
    } else if (service != conn->service ||
               (conn->state == CONN_TOLERATED && conn_state_ms(conn) >= SUBSCRIBE_TOLERATED_MS)) {
        conn->state = CONN_OPEN;
    } else if (conn->state == CONN_REFUSED && !conn->moves &&
               conn_state_ms(conn) >= SUBSCRIBE_STAY_MS) {
        conn_close_refused(conn);
    }
}

static void subscribe_on_timer(uv_timer_t *timer)
{
    struct subscribe *subscribe = timer->data;
    const struct subscribe_options *options = &subscribe->options;
    const enum subscribe_service service = subscribe_service(subscribe);
    struct subscribe_conn *conn;

    metrics_gauge(options->metrics, METRIC_GRPC_CONNECTIONS, (double)subscribe->conn_count);
    metrics_gauge(options->metrics, METRIC_GRPC_STREAMS, (double)subscribe->call_count);
    if (subscribe->conn_count == 0) {
        (void)uv_timer_stop(timer); /* Cannot fail. */
    }
    calls_check_expiry(subscribe);
    LIST_FOREACH(conn, &subscribe->conns, entry)
    {
        conn_review(conn, service);
    }
    if (service == SUBSCRIBE_SERVES_ALL) {
        calls_end_held(subscribe);
    } else {
        calls_refuse(subscribe);
    }
}

/* --- connections --- */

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
    if (subscribe_refuses_handshake(subscribe, stream)) {
        return;
    }
    struct subscribe_conn *conn = calloc(1, sizeof(*conn));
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
