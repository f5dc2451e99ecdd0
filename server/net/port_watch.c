/* Probes the ports of one host with TCP connections. */

#include "server/net/port_watch.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "server/base/duration.h"
#include "server/base/handle.h"
#include "server/net/resolve.h"
#include "server/net/stream.h"

enum { ADDRESSES_MAX = 8, RESOLVE_AGAIN_MS = 10 * 1000 };

struct watched_port {
    uint16_t number;
    bool reached;
    union resolve_address address; /* the address that accepted a connection, if `reached` is set */
};

struct attempt {
    LIST_ENTRY(attempt) entry;
    struct port_watch *watch;
    struct watched_port *port;
    union resolve_address address;
    uint64_t start_ms;
    struct stream stream;
};

struct port_watch {
    uv_loop_t *loop;
    uv_timer_t timer;
    LIST_HEAD(, attempt) attempts;
    struct watched_port ports[PORT_WATCH_PORTS_MAX];
    size_t port_count;

    struct resolve *lookup;
    uint64_t next_lookup_ms;
    union resolve_address addresses[ADDRESSES_MAX];
    size_t address_count;

    size_t rounds;
    uint64_t tick_ms;
    bool first_accepts; /* The first port has accepted a connection since the last round began. */
    bool skips;         /* The next tick starts no round, unless the host is silent. */
    bool rests;
    bool silent; /* No port has accepted a connection since `silent_since_ms`. */
    uint64_t silent_since_ms;
    bool accepted; /* A port last accepted a connection at `accepted_ms`. */
    uint64_t accepted_ms;
    char host[];
};

static bool watch_has_reached(const struct port_watch *watch)
{
    for (size_t i = 0; i < watch->port_count; i++) {
        if (!watch->ports[i].reached) {
            return false;
        }
    }
    return true;
}

static void attempt_on_close(struct stream *stream)
{
    free(stream->context);
}

static void attempt_close(struct attempt *attempt)
{
    LIST_REMOVE(attempt, entry);
    stream_close(&attempt->stream);
}

/* Returns true if the error says that the host refused the connection or could not be reached. */
static bool error_is_remote(int status)
{
    return status == UV_ECONNREFUSED || status == UV_EHOSTUNREACH || status == UV_EHOSTDOWN ||
           status == UV_ENETUNREACH || status == UV_ETIMEDOUT;
}

static void watch_note_accepted(struct port_watch *watch)
{
    watch->accepted = true;
    watch->accepted_ms = uv_now(watch->loop);
    watch->silent = false;
}

/* Returns true if the attempt leads to this host itself. */
static bool attempt_is_local(const struct attempt *attempt)
{
    union resolve_address own = {0};
    socklen_t size = sizeof(own);

    if (getsockname(stream_descriptor(&attempt->stream), &own.any, &size) != 0) {
        return false;
    }
    if (own.any.sa_family == AF_INET6) {
        return IN6_ARE_ADDR_EQUAL(&own.v6.sin6_addr, &attempt->address.v6.sin6_addr);
    }
    return own.v4.sin_addr.s_addr == attempt->address.v4.sin_addr.s_addr;
}

static void attempt_on_connect(struct stream *stream, int status)
{
    struct attempt *attempt = stream->context;
    struct port_watch *watch = attempt->watch;

    if (status == 0) {
        attempt->port->reached = true;
        attempt->port->address = attempt->address;
        watch->first_accepts |= attempt->port == &watch->ports[0];
        watch_note_accepted(watch);
    }
    watch->silent = watch->silent && error_is_remote(status);
    attempt_close(attempt);
}

static void attempt_start(struct port_watch *watch, struct watched_port *port)
{
    static const struct stream_handlers handlers = {.on_connect = attempt_on_connect,
                                                    .on_close = attempt_on_close};
    struct attempt *attempt = calloc(1, sizeof(*attempt));

    if (attempt == NULL) {
        watch->silent = false;
        return;
    }
    attempt->watch = watch;
    attempt->port = port;
    attempt->start_ms = uv_now(watch->loop);
    attempt->address =
        port->reached ? port->address : watch->addresses[watch->rounds % watch->address_count];
    if (attempt->address.any.sa_family == AF_INET6) {
        attempt->address.v6.sin6_port = htons(port->number);
    } else {
        attempt->address.v4.sin_port = htons(port->number);
    }
    LIST_INSERT_HEAD(&watch->attempts, attempt, entry);
    const int rc =
        stream_connect(&attempt->stream, watch->loop, &attempt->address.any, &handlers, attempt);

    if (rc != 0) {
        watch->silent = watch->silent && error_is_remote(rc);
        attempt_close(attempt);
    }
}

static void watch_start_round(struct port_watch *watch)
{
    const bool all = !watch->first_accepts;

    if (!watch->silent && !watch->rests) {
        watch->silent = true;
        watch->silent_since_ms = uv_now(watch->loop);
    }
    watch->first_accepts = watch->first_accepts && watch->rests;
    watch->skips = true;
    for (size_t i = 0; i < watch->port_count; i++) {
        if (!watch->ports[i].reached || (!watch->rests && (i == 0 || all))) {
            attempt_start(watch, &watch->ports[i]);
        }
    }
    watch->rounds++;
}

static void watch_on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct port_watch *watch = context;

    watch->lookup = NULL;
    if (status == 0) {
        watch->address_count = result->count < ADDRESSES_MAX ? result->count : ADDRESSES_MAX;
        memcpy(watch->addresses, result->addresses,
               watch->address_count * sizeof(watch->addresses[0]));
        watch_start_round(watch);
    }
}

static void watch_on_tick(uv_timer_t *timer)
{
    struct port_watch *watch = timer->data;
    const uint64_t now_ms = uv_now(watch->loop);
    struct attempt *next;

    if (duration_since_ms(watch->tick_ms, now_ms) > PORT_WATCH_PAUSE_MS) {
        watch->silent = false;
    }
    for (struct attempt *attempt = LIST_FIRST(&watch->attempts); attempt != NULL; attempt = next) {
        next = LIST_NEXT(attempt, entry);
        /* Timers run before the loop polls its sockets, so after a stall, an attempt may have
         * succeeded unnoticed. The comparison with the previous tick gives it one more poll. */
        const uint64_t waited_ms = duration_since_ms(attempt->start_ms, watch->tick_ms);

        /* A host refuses its own connection to a closed port at once. If the attempt hangs, a full
         * backlog or a packet filter is in the way, and existing connections still work. */
        if (waited_ms > 0 && attempt->port->reached && attempt_is_local(attempt)) {
            watch_note_accepted(watch);
        }
        if (waited_ms >= PORT_WATCH_ATTEMPT_MS) {
            attempt_close(attempt);
        }
    }
    watch->tick_ms = now_ms;
    if (!watch_has_reached(watch) && watch->lookup == NULL && now_ms >= watch->next_lookup_ms) {
        watch->next_lookup_ms = now_ms + RESOLVE_AGAIN_MS;
        watch->lookup = resolve_start(watch->loop, watch->host, watch->ports[0].number,
                                      watch_on_resolved, watch);
    }
    static_assert(PORT_WATCH_INTERVAL_MS == 2 * PORT_WATCH_RETRY_MS, "one tick is skipped");
    if (watch->skips && !watch->silent) {
        watch->skips = false;
    } else if (watch->address_count > 0) {
        watch_start_round(watch);
    }
}

struct port_watch *port_watch_start(uv_loop_t *loop, const char *host, const uint16_t *ports,
                                    size_t count)
{
    const size_t host_bytes = strlen(host) + 1;
    struct port_watch *watch = calloc(1, sizeof(*watch) + host_bytes);

    assert(count > 0);
    assert(count <= PORT_WATCH_PORTS_MAX);
    if (watch == NULL) {
        return NULL;
    }
    watch->loop = loop;
    watch->port_count = count;
    for (size_t i = 0; i < count; i++) {
        watch->ports[i].number = ports[i];
    }
    memcpy(watch->host, host, host_bytes);
    LIST_INIT(&watch->attempts);
    /* Neither call can fail for a new timer. */
    (void)uv_timer_init(loop, &watch->timer);
    watch->timer.data = watch;
    (void)uv_timer_start(&watch->timer, watch_on_tick, 0, PORT_WATCH_RETRY_MS);
    return watch;
}

void port_watch_rest(struct port_watch *watch, bool rests)
{
    if (watch->rests && !rests) {
        watch->skips = false;
        (void)uv_timer_start(&watch->timer, watch_on_tick, 0,
                             PORT_WATCH_RETRY_MS); /* Cannot fail. */
    }
    watch->rests = rests;
    watch->silent = watch->silent && !rests;
}

struct port_watch_state port_watch_state(const struct port_watch *watch)
{
    struct port_watch_state state = {.accepted_ago_ms = UINT64_MAX};
    const uint64_t now_ms = uv_now(watch->loop);

    state.reached = watch_has_reached(watch);
    if (watch->silent && duration_since_ms(watch->tick_ms, now_ms) <= PORT_WATCH_PAUSE_MS) {
        const uint64_t silent_ms = duration_since_ms(watch->silent_since_ms, now_ms);

        state.silent_ms = silent_ms < UINT32_MAX ? (uint32_t)silent_ms : UINT32_MAX;
    }
    if (watch->accepted) {
        state.accepted_ago_ms = duration_since_ms(watch->accepted_ms, now_ms);
    }
    return state;
}

void port_watch_stop(struct port_watch *watch)
{
    if (watch == NULL) {
        return;
    }
    while (!LIST_EMPTY(&watch->attempts)) {
        attempt_close(LIST_FIRST(&watch->attempts));
    }
    resolve_cancel(watch->lookup);
    uv_close((uv_handle_t *)&watch->timer, handle_free_data);
}
