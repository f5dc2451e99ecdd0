/* Chooses a server for a client agent, keeps a connection to it, and retries requests that fail. */

#include "server/forward/upstream.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/net/hello.h"
#include "server/net/http_response.h"
#include "server/net/mux_conn.h"
#include "server/net/port.h"

#define LOG_MODULE "agent.client.manager"
#define NS_PER_MS 1000000

enum {
    /* If a connection attempt has not succeeded after this time, another server is dialed in
     * parallel. */
    UPSTREAM_RACE_MS = 300,
    /* Initial delay before a failed server is tried again. It doubles with each failure. */
    UPSTREAM_RETRY_MS_MIN = 50,
    /* Maximum delay before a failed server is tried again. */
    UPSTREAM_RETRY_MS_MAX = 1000,
    /* An agent without a server looks for a fit one for this long before it accepts any. */
    UPSTREAM_SEARCH_MS = 500,
    /* Servers become fit at about the same time after an election. An agent gives its own server
     * this long to follow another, so that not all agents move to the first one. */
    UPSTREAM_RECOVERY_MS = 300,
    UPSTREAM_REFUSED_MS = 30000, /* Retry delay for a server that has rejected this agent. */
    /* After this time plus up to 50% jitter, the agent picks a server at random again, to spread
     * the load. */
    UPSTREAM_REBALANCE_MS = 120 * 1000,
    /* Maximum number of retries of a request whose attempts keep failing within a second. */
    UPSTREAM_TRIES_MAX = 8,
    /* Interval of the upstream's timer while requests are waiting for a server, or while the agent
     * is looking for a fit server. */
    UPSTREAM_STEP_MS = 50,
    /* Interval of the upstream's timer while no request is waiting, but the agent has no server or
     * still has a replaced connection to close. */
    UPSTREAM_IDLE_MS = 1000,
    UPSTREAM_READ_BYTES = 64 * 1024,
    /* Maximum amount of unsent data of a request whose body is streamed. Beyond this amount, the
     * sender must wait. */
    UPSTREAM_SEND_BYTES_MAX = 128 * 1024,
};

struct upstream_peer {
    struct uuid id;
    char name[256];
    char address[64];
    uint16_t port;
    struct sockaddr_storage endpoint;
    uint64_t retry_ms; /* The server is not dialed before this time (uv_now). */
    /* How long this server will be avoided after its next failure. The delay doubles with each
     * failure. */
    uint64_t pause_ms;
};

/* A connection to a server. */
struct line {
    LIST_ENTRY(line) entry;
    struct upstream *upstream;
    struct mux_conn *mux_conn;
    struct uuid server;
    bool up;
    /* This connection was dialed to spread the load over the servers, so it replaces the current
     * connection as soon as it is established. */
    bool preferred;
    bool unfit;         /* The server has reported that it cannot serve requests. */
    bool retired;       /* The connection only finishes its requests, and gets no new ones. */
    uint64_t usable_ms; /* The connection does not become the current one before this time. */
};

enum exchange_state {
    EXCHANGE_WAITING, /* Waiting for a server. */
    EXCHANGE_SENT,
    EXCHANGE_ANSWERED, /* The response has started to arrive. */
};

struct upstream_exchange {
    TAILQ_ENTRY(upstream_exchange) entry; /* Entry in upstream->waiting. */
    LIST_ENTRY(upstream_exchange) member; /* Entry in upstream->exchanges. */
    struct upstream *upstream;
    const struct upstream_handlers *handlers;
    void *context;
    enum exchange_state state;
    bool repeatable, waits, open_ended;
    /* `paused` means that the caller has stopped the delivery of the response with upstream_pause.
     * `crowded` means that too much of a streamed request body is still unsent, so the caller must
     * wait for the on_room callback before it sends more. */
    bool paused, crowded;
    bool writing;
    bool hurried; /* The blocking query must not wait any more (upstream_hurry). */
    bool closed;  /* The caller has closed the exchange or has received on_end. */
    struct uuid server;
    unsigned tries;
    uint64_t begin_ms;     /* The time from which the ?wait of a blocking query is measured. */
    uint64_t try_ms;       /* Time of the last attempt. */
    uint64_t give_up_ms;   /* Deadline for finding a server. */
    struct buffer request; /* The request, kept for a retry until the response starts. */
    /* Offset of the HTTP request line in `request`. The buffer starts with the IP address of the
     * original client. */
    size_t request_at;
    struct buffer more; /* Unsent data of a request whose body is streamed. */
    struct stream_write write;
    /* Must be the last field. A yamux channel needs only the first part of struct stream, so the
     * rest is not allocated. */
    struct stream stream;
};

struct upstream {
    struct upstream_options options;
    struct mux_conns mux_conns;
    struct buffer hello;
    struct upstream_peer servers[UPSTREAM_SERVERS_MAX];
    size_t server_count;
    LIST_HEAD(, line) lines;
    struct line *line; /* The connection for new requests, or NULL if none is up. */
    TAILQ_HEAD(, upstream_exchange) waiting;
    LIST_HEAD(, upstream_exchange) exchanges;
    LIST_HEAD(, upstream_call) calls;
    uv_timer_t timer;
    uint64_t dialled_ms;
    uint64_t rebalance_ms;
    /* Called when the agent connects to a server after having had no connection. Set by
     * upstream_watch. */
    void (*on_connected)(void *context);
    void *on_connected_context;
    char problem[160]; /* Description of the last connection failure. */
    bool freed;
    bool mux_conns_closed, timer_closed;
};

/* All exchanges share this read buffer. That is safe because each read is processed before the next
 * one, on the same thread. */
static char upstream_input[UPSTREAM_READ_BYTES];

static void upstream_look(struct upstream *upstream, uint64_t after_ms);

/* --- servers --- */

static struct upstream_peer *upstream_find(struct upstream *upstream, const struct uuid *id)
{
    for (size_t i = 0; i < upstream->server_count; i++) {
        if (uuid_equal(&upstream->servers[i].id, id)) {
            return &upstream->servers[i];
        }
    }
    return NULL;
}

static const char *upstream_name(const struct upstream *upstream, const struct uuid *id)
{
    for (size_t i = 0; i < upstream->server_count; i++) {
        if (uuid_equal(&upstream->servers[i].id, id)) {
            return upstream->servers[i].name;
        }
    }
    return NULL;
}

static uint32_t upstream_random(uint32_t below)
{
    uint32_t random;

    random_bytes(&random, sizeof(random));
    return random % below;
}

/* Picks a random server to connect to. Skips servers that are in use, are being dialed, or are
 * waiting for their retry delay to pass. Returns NULL if no server is left. */
static struct upstream_peer *upstream_choose(struct upstream *upstream, uint64_t now_ms)
{
    struct upstream_peer *chosen = NULL;
    uint32_t count = 0;

    for (size_t i = 0; i < upstream->server_count; i++) {
        struct upstream_peer *server = &upstream->servers[i];
        const struct line *line;
        bool dialled = false;

        LIST_FOREACH(line, &upstream->lines, entry)
        {
            /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): line_free has unlinked what it freed. */
            dialled = dialled || (!line->retired && uuid_equal(&line->server, &server->id));
        }
        if (!dialled && server->retry_ms <= now_ms && upstream_random(++count) == 0) {
            chosen = server;
        }
    }
    return chosen;
}

static void server_failed(struct upstream_peer *server, uint64_t now_ms)
{
    server->retry_ms = now_ms + server->pause_ms;
    server->pause_ms =
        server->pause_ms * 2 < UPSTREAM_RETRY_MS_MAX ? server->pause_ms * 2 : UPSTREAM_RETRY_MS_MAX;
}

/* --- connections --- */

static void line_free(struct upstream *upstream, struct line *line)
{
    if (upstream->line == line) {
        upstream->line = NULL;
    }
    LIST_REMOVE(line, entry);
    assert(LIST_FIRST(&upstream->lines) != line);
    free(line);
}

/* Closes the connection. Its requests fail or are retried on another server. */
static void line_end(struct upstream *upstream, struct line *line)
{
    mux_conn_end(line->mux_conn);
    line_free(upstream, line);
}

static void exchange_start(struct upstream_exchange *exchange);

/* Stops using the current connection for new requests. */
static void upstream_retire(struct upstream *upstream)
{
    if (upstream->line != NULL) {
        upstream->line->retired = true;
        upstream->line = NULL;
    }
}

static bool upstream_has_fit_server(const struct upstream *upstream)
{
    return upstream->line != NULL && !upstream->line->unfit;
}

/* Returns the connection that should replace the current one, or NULL. A fit server replaces an
 * unfit one. An unfit server is better only than none, because it still serves stale reads. */
static struct line *upstream_better_line(const struct upstream *upstream, uint64_t now_ms)
{
    struct line *fallback = NULL;
    struct line *line;
    size_t unfit_count = 0;
    bool searched = false;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        if (!line->up || line->retired || line == upstream->line) {
            continue;
        }
        if (line->unfit) {
            fallback = line;
            unfit_count++;
            searched = searched || now_ms >= line->usable_ms;
        } else if (upstream->line == NULL || line->preferred ||
                   (upstream->line->unfit && now_ms >= line->usable_ms)) {
            return line;
        }
    }
    searched = searched || unfit_count == upstream->server_count;
    return upstream->line == NULL && searched ? fallback : NULL;
}

/* Moves the requests that wait on unfit servers to the current server, if that is fit. A request
 * that is not safe to repeat stays, because its server may still execute it. */
static void upstream_recall(struct upstream *upstream)
{
    struct upstream_exchange *exchange;
    const struct line *line;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        if (!line->unfit || !upstream_has_fit_server(upstream)) {
            continue;
        }
        LIST_FOREACH(exchange, &upstream->exchanges, member)
        {
            if (exchange->state == EXCHANGE_SENT && exchange->repeatable && !exchange->open_ended &&
                exchange->stream.open && exchange->stream.mux_conn == line->mux_conn) {
                stream_close(&exchange->stream); /* exchange_on_close resends the request. */
            }
        }
    }
}

static void upstream_report_connected(const struct upstream *upstream)
{
    if (upstream->on_connected != NULL) {
        upstream->on_connected(upstream->on_connected_context);
    }
}

/* Switches to a better connection if there is one. */
static void upstream_select(struct upstream *upstream)
{
    const uint64_t now_ms = uv_now(upstream->options.loop);
    struct line *line = upstream_better_line(upstream, now_ms);
    const bool reconnected = !upstream_has_fit_server(upstream);
    struct upstream_exchange *exchange;

    if (line == NULL) {
        return;
    }
    const struct upstream_peer *server = upstream_find(upstream, &line->server);

    /* The server must still be in the list, because upstream_set_servers closes the connection to
     * any server that it removes. */
    assert(server != NULL);
    log_write(LOG_INFO, LOG_MODULE, "using server: name=%s address=%s:%u", server->name,
              server->address, server->port);
    upstream_retire(upstream);
    upstream->line = line;
    upstream->rebalance_ms =
        now_ms + UPSTREAM_REBALANCE_MS + upstream_random(UPSTREAM_REBALANCE_MS / 2);
    if (reconnected) {
        upstream_report_connected(upstream);
    }
    upstream_recall(upstream);
    while (upstream->line == line && (exchange = TAILQ_FIRST(&upstream->waiting)) != NULL) {
        TAILQ_REMOVE(&upstream->waiting, exchange, entry);
        exchange_start(exchange);
    }
}

static void line_on_up(struct mux_conn *mux_conn)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    const uint64_t half_hold_ms = upstream->options.hold_ms / 2;

    line->up = true;
    upstream_find(upstream, &line->server)->pause_ms = UPSTREAM_RETRY_MS_MIN;
    if (line->unfit) {
        line->usable_ms = uv_now(upstream->options.loop) +
                          (half_hold_ms < UPSTREAM_SEARCH_MS ? half_hold_ms : UPSTREAM_SEARCH_MS);
        upstream->dialled_ms = 0; /* Dial another server immediately. */
    }
    upstream_select(upstream);
    line->preferred = false;
    upstream_look(upstream, 0);
}

static void line_on_status(struct mux_conn *mux_conn, uint32_t status)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    const bool unfit = (status & HELLO_SERVER_UNFIT) != 0;

    if (unfit == line->unfit) {
        return;
    }
    line->unfit = unfit;
    if (line == upstream->line) {
        log_write(unfit ? LOG_WARN : LOG_INFO, LOG_MODULE, "%s: name=%s",
                  unfit ? "the server cannot serve requests, looking for another one"
                        : "the server can serve requests again",
                  upstream_name(upstream, &line->server));
    }
    if (!unfit) {
        line->usable_ms = uv_now(upstream->options.loop) + UPSTREAM_RECOVERY_MS;
    }
    if (!unfit && line == upstream->line) {
        upstream_report_connected(upstream);
    }
    upstream_recall(upstream);
    upstream_look(upstream, 0);
}

static void line_on_go_away(struct mux_conn *mux_conn, uint32_t reason)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    struct upstream_peer *server = upstream_find(upstream, &line->server);
    const uint64_t now_ms = uv_now(upstream->options.loop);

    /* A stopping server still completes the requests that it already has. */
    line->retired = true;
    if (upstream->line == line) {
        upstream->line = NULL;
    }
    if (server != NULL && reason != MUX_STOPPING) {
        log_write(LOG_ERROR, LOG_MODULE,
                  "server rejected this agent: name=%s address=%s:%u reason=\"%s\"", server->name,
                  server->address, server->port,
                  reason == MUX_OTHER_DATACENTER ? "the server is in another datacenter"
                                                 : "the server did not accept the handshake");
    }
    if (server != NULL) {
        server->retry_ms =
            now_ms + (reason == MUX_STOPPING ? UPSTREAM_RETRY_MS_MAX : UPSTREAM_REFUSED_MS);
    }
    if (reason != MUX_STOPPING) {
        line_end(upstream, line);
    }
    upstream->dialled_ms = 0; /* Dial another server immediately. */
    upstream_look(upstream, 0);
}

static void line_on_down(struct mux_conn *mux_conn, const char *reason)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    struct upstream_peer *server = upstream_find(upstream, &line->server);

    if (server != NULL) {
        server_failed(server, uv_now(upstream->options.loop));
        (void)snprintf(upstream->problem, sizeof(upstream->problem), "dial tcp %s:%u: connect: %s",
                       server->address, server->port, reason);
        log_write(line->up ? LOG_WARN : LOG_DEBUG, LOG_MODULE,
                  "%s: name=%s address=%s:%u error=\"%s\"",
                  line->up ? "lost the connection to a server" : "cannot reach a server",
                  server->name, server->address, server->port, reason);
    }
    line_free(upstream, line);
    upstream->dialled_ms = 0;
    upstream_look(upstream, 0);
}

static const struct mux_conn_handlers line_handlers = {
    .on_up = line_on_up,
    .on_status = line_on_status,
    .on_go_away = line_on_go_away,
    .on_down = line_on_down,
};

static void upstream_dial(struct upstream *upstream, const struct upstream_peer *server,
                          bool preferred)
{
    struct line *line = calloc(1, sizeof(*line));

    upstream->dialled_ms = uv_now(upstream->options.loop);
    if (line == NULL) {
        return; /* The next timer run tries again. */
    }
    line->upstream = upstream;
    line->server = server->id;
    line->preferred = preferred;
    line->mux_conn =
        mux_conn_connect(&upstream->mux_conns, (const struct sockaddr *)&server->endpoint,
                         buffer_slice(&upstream->hello), &line_handlers, line);
    if (line->mux_conn == NULL) {
        free(line);
        return;
    }
    LIST_INSERT_HEAD(&upstream->lines, line, entry);
}

/* --- exchanges --- */

/* Returns Consul's error text for a request that found no server. It may use `out` as storage. */
static const char *upstream_problem(const struct upstream *upstream, char *out, size_t out_bytes)
{
    if (upstream->server_count == 0 || upstream->problem[0] == '\0') {
        return "No known Consul servers";
    }
    (void)snprintf(out, out_bytes, "rpc error getting client: failed to get conn: %s",
                   upstream->problem);
    return out;
}

static void exchange_free(struct upstream_exchange *exchange)
{
    if (!exchange->stream.open && !exchange->stream.closing) {
        LIST_REMOVE(exchange, member);
        buffer_deinit(&exchange->request);
        buffer_deinit(&exchange->more);
        free(exchange);
    }
}

static void exchange_end(struct upstream_exchange *exchange, const char *problem)
{
    assert(!exchange->closed);
    exchange->closed = true;
    exchange->handlers->on_end(exchange->context, problem);
    stream_close(&exchange->stream);
    exchange_free(exchange);
}

/* Queues the exchange until a server is available. */
static void exchange_wait(struct upstream_exchange *exchange)
{
    struct upstream *upstream = exchange->upstream;
    const uint64_t hold_ms = upstream->options.hold_ms;

    exchange->state = EXCHANGE_WAITING;
    exchange->give_up_ms =
        uv_now(upstream->options.loop) +
        (exchange->waits && hold_ms < UPSTREAM_HOLD_MS_MIN ? UPSTREAM_HOLD_MS_MIN : hold_ms);
    TAILQ_INSERT_TAIL(&upstream->waiting, exchange, entry);
    upstream_look(upstream, 0);
}

/* Replaces `size` bytes at `at` in the request with a ?wait of `wait_ms`, between `prefix` and
 * `suffix`. If memory runs out, the request stays as it is. */
static void exchange_put_wait(struct upstream_exchange *exchange, const char *at, size_t size,
                              const char *prefix, uint64_t wait_ms, const char *suffix)
{
    struct buffer *request = &exchange->request;
    struct buffer changed = {0};

    buffer_append(&changed, request->data, (size_t)(at - request->data));
    buffer_printf(&changed, "%s%llums%s", prefix, (unsigned long long)wait_ms, suffix);
    buffer_append(&changed, at + size, request->size - (size_t)(at + size - request->data));
    if (changed.failed) {
        buffer_deinit(&changed);
        return;
    }
    buffer_deinit(request);
    *request = changed;
    exchange->begin_ms = uv_now(exchange->upstream->options.loop);
}

/* Subtracts the elapsed time from a blocking query's ?wait, so that the retried query ends when its
 * client expects. */
static void exchange_shorten_wait(struct upstream_exchange *exchange)
{
    const struct buffer *request = &exchange->request;
    const char *line = request->data + exchange->request_at;
    const size_t left = request->size - exchange->request_at;
    const char *line_end = memchr(line, '\n', left);
    const char *at = memchr(line, '?', left);
    const uint64_t now_ms = uv_now(exchange->upstream->options.loop);
    const uint64_t passed_ms = duration_since_ms(exchange->begin_ms, now_ms);
    struct errmsg err;
    int64_t ns;

    if (exchange->hurried && at != NULL && line_end != NULL && at < line_end) {
        /* The first ?wait counts, so this one overrides the client's own and the default. */
        exchange_put_wait(exchange, at + 1, 0, "wait=", 1, "&");
        return;
    }
    while (at != NULL && line_end != NULL && at + 6 < line_end && memcmp(at + 1, "wait=", 5) != 0) {
        at = memchr(at + 1, '&', (size_t)(line_end - at - 1));
    }
    if (at == NULL || line_end == NULL || at + 6 >= line_end) {
        return;
    }
    at += 6;
    const size_t size = strcspn(at, "&; \r\n"); /* This stops at the line's LF at the latest. */

    if (!duration_parse(slice_from(at, size), &ns, &err) || ns <= 0) {
        return;
    }
    const uint64_t wait_ms = (uint64_t)ns / NS_PER_MS;

    exchange_put_wait(exchange, at, size, "", wait_ms > passed_ms ? wait_ms - passed_ms : 1, "");
}

/* Handles a channel that ended without a complete response, by retrying or failing the request. */
static void exchange_failed(struct upstream_exchange *exchange, int error)
{
    /* A refused channel means that the server never saw the request. */
    const bool repeats = exchange->repeatable || error == UV_ECONNREFUSED;
    const uint64_t now_ms = uv_now(exchange->upstream->options.loop);

    exchange->tries =
        duration_since_ms(exchange->try_ms, now_ms) > UPSTREAM_IDLE_MS ? 1 : exchange->tries + 1;
    if (exchange->state == EXCHANGE_ANSWERED || !repeats || exchange->open_ended ||
        exchange->tries > UPSTREAM_TRIES_MAX) {
        exchange_end(exchange, "rpc error making call: EOF");
        return;
    }
    /* Once the channel has closed, exchange_on_close retries the request. */
    stream_close(&exchange->stream);
}

static uv_buf_t exchange_on_alloc(struct stream *stream)
{
    (void)stream;
    return uv_buf_init(upstream_input, sizeof(upstream_input));
}

static void exchange_on_read(struct stream *stream, ssize_t count)
{
    struct upstream_exchange *exchange = stream->context;

    if (count > 0) {
        if (exchange->state == EXCHANGE_SENT) {
            exchange->state = EXCHANGE_ANSWERED;
            if (!exchange->writing && !exchange->open_ended) {
                buffer_deinit(&exchange->request);
            }
        }
        exchange->handlers->on_answer(exchange->context, slice_from(upstream_input, (size_t)count));
    } else if (count == UV_EOF && exchange->state == EXCHANGE_ANSWERED) {
        exchange_end(exchange, NULL);
    } else if (count < 0) {
        exchange_failed(exchange, (int)count);
    }
}

static void exchange_on_close(struct stream *stream)
{
    struct upstream_exchange *exchange = stream->context;

    if (exchange->closed) {
        exchange_free(exchange);
        return;
    }
    if (exchange->waits) {
        exchange_shorten_wait(exchange);
    }
    exchange_start(exchange);
}

static const struct stream_handlers exchange_stream_handlers = {
    .on_alloc = exchange_on_alloc,
    .on_read = exchange_on_read,
    .on_close = exchange_on_close,
};

static void exchange_write(struct upstream_exchange *exchange)
{
    const uv_buf_t all = stream_part(buffer_slice(&exchange->request));

    /* A write failure is also reported to exchange_on_read. */
    exchange->writing = stream_write(&exchange->stream, &exchange->write, &all, 1) == 0;
}

/* Writes the buffered part of a streamed request body. The buffer whose write has completed is
 * reused to collect the next part. */
static void exchange_write_more(struct upstream_exchange *exchange)
{
    const struct buffer sent = exchange->request;

    if (exchange->more.size > 0 && !exchange->more.failed) {
        exchange->request = exchange->more;
        exchange->more = sent;
        buffer_clear(&exchange->more);
        exchange_write(exchange);
    }
}

static void exchange_on_written(struct stream_write *write, int status)
{
    struct upstream_exchange *exchange = write->context;

    exchange->writing = false;
    if (exchange->closed || status != 0) {
        return;
    }
    if (exchange->open_ended) {
        exchange_write_more(exchange);
    } else if (exchange->state == EXCHANGE_ANSWERED) {
        buffer_deinit(&exchange->request);
    }
    if (exchange->crowded) {
        exchange->crowded = false;
        exchange->handlers->on_room(exchange->context);
    }
}

/* Sends the request to the current server, or queues it until there is one. */
static void exchange_start(struct upstream_exchange *exchange)
{
    const struct line *line = exchange->upstream->line;

    if (line == NULL ||
        !mux_conn_open(line->mux_conn, &exchange->stream, &exchange_stream_handlers, exchange)) {
        /* Either there is no current connection, or it has no free channel. In both cases, queue
         * the request until a new connection has been dialed. */
        upstream_retire(exchange->upstream);
        exchange_wait(exchange);
        return;
    }
    exchange->state = EXCHANGE_SENT;
    exchange->try_ms = uv_now(exchange->upstream->options.loop);
    exchange->server = line->server;
    if (!exchange->paused) {
        (void)stream_read_start(&exchange->stream); /* Cannot fail for a channel. */
    }
    exchange_write(exchange);
}

struct upstream_exchange *upstream_open(struct upstream *upstream,
                                        const struct upstream_terms *terms, struct buffer *request,
                                        const struct upstream_handlers *handlers, void *context)
{
    struct upstream_exchange *exchange =
        mux_conn_channel_owner(offsetof(struct upstream_exchange, stream));
    struct buffer bytes = {0};

    assert(!upstream->freed);
    assert(terms->client_bytes == 4 || terms->client_bytes == 16);
    buffer_put_u8(&bytes, (uint8_t)terms->client_bytes);
    (void)buffer_reserve(&bytes, terms->client_bytes + request->size);
    buffer_append(&bytes, terms->client, terms->client_bytes);
    buffer_append_slice(&bytes, buffer_slice(request));
    if (exchange == NULL || bytes.failed || request->failed) {
        free(exchange);
        buffer_deinit(&bytes);
        buffer_deinit(request);
        return NULL;
    }
    buffer_deinit(request);
    LIST_INSERT_HEAD(&upstream->exchanges, exchange, member);
    exchange->upstream = upstream;
    exchange->handlers = handlers;
    exchange->context = context;
    exchange->repeatable = terms->repeatable;
    exchange->waits = terms->waits;
    exchange->open_ended = terms->open_ended;
    /* The caller must not send more of a streamed body until the first write has completed, which
     * clears this flag. */
    exchange->crowded = terms->open_ended;
    exchange->begin_ms = uv_now(upstream->options.loop);
    exchange->request = bytes;
    exchange->request_at = 1 + terms->client_bytes;
    exchange->write = (struct stream_write){.on_written = exchange_on_written, .context = exchange};
    exchange_start(exchange);
    return exchange;
}

bool upstream_send(struct upstream_exchange *exchange, struct slice bytes)
{
    assert(exchange->open_ended);
    buffer_append_slice(&exchange->more, bytes);
    if (!exchange->writing && exchange->state != EXCHANGE_WAITING) {
        exchange_write_more(exchange);
    }
    exchange->crowded = exchange->crowded || exchange->more.size > UPSTREAM_SEND_BYTES_MAX;
    return !exchange->crowded;
}

void upstream_hurry(struct upstream_exchange *exchange)
{
    if (!exchange->waits || exchange->hurried || exchange->closed || exchange->open_ended) {
        return;
    }
    exchange->hurried = true;
    if (exchange->state == EXCHANGE_WAITING) {
        exchange_shorten_wait(exchange);
    } else if (exchange->state == EXCHANGE_SENT) {
        stream_close(&exchange->stream); /* exchange_on_close resends the query. */
    }
}

void upstream_pause(struct upstream_exchange *exchange)
{
    exchange->paused = true;
    stream_read_stop(&exchange->stream);
}

void upstream_resume(struct upstream_exchange *exchange)
{
    exchange->paused = false;
    (void)stream_read_start(&exchange->stream); /* Cannot fail for a channel. */
}

const char *upstream_exchange_server(const struct upstream_exchange *exchange)
{
    return upstream_name(exchange->upstream, &exchange->server);
}

void upstream_close(struct upstream_exchange *exchange)
{
    if (exchange->closed) {
        return;
    }
    exchange->closed = true;
    if (exchange->state == EXCHANGE_WAITING) {
        TAILQ_REMOVE(&exchange->upstream->waiting, exchange, entry);
    }
    stream_close(&exchange->stream);
    exchange_free(exchange);
}

/* --- timer --- */

static void upstream_on_timer(uv_timer_t *timer);

/* Makes the timer fire within `after_ms` milliseconds. */
static void upstream_look(struct upstream *upstream, uint64_t after_ms)
{
    if (!upstream->freed && (!uv_is_active((uv_handle_t *)&upstream->timer) ||
                             uv_timer_get_due_in(&upstream->timer) > after_ms)) {
        (void)uv_timer_start(&upstream->timer, upstream_on_timer, after_ms, 0);
    }
}

/* Fails the requests that have waited too long for a server. */
static void upstream_give_up(struct upstream *upstream, uint64_t now_ms)
{
    struct upstream_exchange *exchange = TAILQ_FIRST(&upstream->waiting);
    char text[256];

    /* NOLINTBEGIN(clang-analyzer-unix.Malloc): it does not see that TAILQ_REMOVE unlinks. */
    while (exchange != NULL) {
        if (exchange->give_up_ms > now_ms) {
            exchange = TAILQ_NEXT(exchange, entry);
            continue;
        }
        TAILQ_REMOVE(&upstream->waiting, exchange, entry);
        exchange_end(exchange, upstream_problem(upstream, text, sizeof(text)));
        /* Restart from the head of the list, because the on_end callback may have removed other
         * exchanges. */
        exchange = TAILQ_FIRST(&upstream->waiting);
    }
    /* NOLINTEND(clang-analyzer-unix.Malloc) */
}

/* Closes the connections that are not needed and have no requests left. Connections to unfit
 * servers stay open while the agent has no fit server, so that it learns at once when one recovers.
 * Returns true if any connection other than the current one remains. */
static bool upstream_end_old(struct upstream *upstream)
{
    struct line *next;
    bool remain = false;

    for (struct line *line = LIST_FIRST(&upstream->lines); line != NULL; line = next) {
        next = LIST_NEXT(line, entry);
        if (line->up && line != upstream->line &&
            (line->retired || upstream_has_fit_server(upstream)) &&
            mux_conn_channel_count(line->mux_conn) == 0) {
            line_end(upstream, line);
        } else {
            remain = remain || line != upstream->line;
        }
    }
    return remain;
}

static void upstream_on_timer(uv_timer_t *timer)
{
    struct upstream *upstream = timer->data;
    const uint64_t now_ms = uv_now(upstream->options.loop);

    upstream_select(upstream);
    upstream_give_up(upstream, now_ms);
    const bool others = upstream_end_old(upstream);
    const bool searches = !upstream_has_fit_server(upstream);
    const bool rebalances = !searches && now_ms >= upstream->rebalance_ms;
    struct upstream_peer *server = NULL;

    if (rebalances) {
        upstream->rebalance_ms = now_ms + UPSTREAM_REBALANCE_MS;
        /* To spread the load, pick a server at random. The current server gets the same chance as
         * any other, 1/server_count, and in that case nothing is dialed. */
        server =
            upstream->server_count < 2 || upstream_random((uint32_t)upstream->server_count) == 0
                ? NULL
                : upstream_choose(upstream, now_ms);
    } else if (searches && duration_since_ms(upstream->dialled_ms, now_ms) >= UPSTREAM_RACE_MS) {
        server = upstream_choose(upstream, now_ms);
    }
    if (server != NULL) {
        upstream_dial(upstream, server, rebalances);
    }
    if (!TAILQ_EMPTY(&upstream->waiting) || (searches && (others || server != NULL))) {
        upstream_look(upstream, UPSTREAM_STEP_MS);
    } else if (others || (searches && upstream->server_count > 0)) {
        upstream_look(upstream, UPSTREAM_IDLE_MS);
    } else if (upstream->line != NULL) {
        upstream_look(upstream, upstream->rebalance_ms - now_ms);
    }
}

/* --- calls --- */

struct upstream_call {
    LIST_ENTRY(upstream_call) entry;
    struct upstream *upstream;
    struct upstream_exchange *exchange; /* NULL once the exchange has ended. */
    uv_timer_t timer;                   /* Timeout for the whole response. */
    size_t answer_bytes_max;
    struct buffer answer; /* The raw response. */
    upstream_done done;
    void *context;
};

static void call_on_closed(uv_handle_t *handle)
{
    struct upstream_call *call = handle->data;

    buffer_deinit(&call->answer);
    free(call);
}

void upstream_cancel(struct upstream_call *call)
{
    if (call->exchange != NULL) {
        upstream_close(call->exchange);
    }
    LIST_REMOVE(call, entry);
    uv_close((uv_handle_t *)&call->timer, call_on_closed);
}

static void call_end(struct upstream_call *call, const struct upstream_answer *answer)
{
    call->done(call->context, answer);
    upstream_cancel(call);
}

static void call_fail(struct upstream_call *call, const char *problem)
{
    call_end(call, &(struct upstream_answer){.body = slice_from_text(problem)});
}

/* Returns the value of X-Consul-Index in a response head, or 0. */
static uint64_t call_index(struct slice head)
{
    static const struct slice name = SLICE_LITERAL("\nX-Consul-Index: ");
    const char *at = memmem(head.data, head.size, name.data, name.size);
    uint64_t index = 0;

    for (at = at == NULL ? "" : at + name.size; *at >= '0' && *at <= '9'; at++) {
        index = index * 10 + (uint64_t)(*at - '0');
    }
    return index;
}

static void call_on_answer(void *context, struct slice bytes)
{
    struct upstream_call *call = context;

    buffer_append_slice(&call->answer, bytes);
    if (call->answer.failed || call->answer.size > call->answer_bytes_max) {
        call_fail(call,
                  call->answer.failed ? "out of memory" : "the server's response is too large");
    }
}

static void call_on_end(void *context, const char *problem)
{
    struct upstream_call *call = context;
    struct answer parsed = {0};
    const char *server = upstream_exchange_server(call->exchange);

    call->exchange = NULL;
    if (problem != NULL) {
        call_fail(call, problem);
        return;
    }
    const struct slice all = buffer_slice(&call->answer);
    const char *body = memmem(all.data, all.size, "\r\n\r\n", 4);

    answer_begin(&parsed, false, call->answer_bytes_max, UINT64_MAX);
    if ((!answer_feed(&parsed, all, &problem) && !answer_end(&parsed)) || problem != NULL ||
        !answer_has_status(&parsed) || body == NULL) {
        call_fail(call, problem != NULL ? problem : "the server's response is malformed");
    } else {
        call_end(call, &(struct upstream_answer){
                           .status = answer_status(&parsed),
                           .index = call_index(slice_from(all.data, (size_t)(body - all.data) + 2)),
                           .body = answer_body(&parsed),
                           .hidden = parsed.filtered,
                           .server = server});
    }
    answer_deinit(&parsed);
}

static const struct upstream_handlers call_handlers = {
    .on_answer = call_on_answer,
    .on_end = call_on_end,
};

static void call_on_timer(uv_timer_t *timer)
{
    call_fail(timer->data, "timed out waiting for the server's response");
}

struct upstream_call *upstream_call(struct upstream *upstream,
                                    const struct upstream_request *request, upstream_done done,
                                    void *context)
{
    static const unsigned char localhost[4] = {127, 0, 0, 1};
    const bool reads = strcmp(request->method, "GET") == 0;
    const struct upstream_terms terms = {.client = localhost,
                                         .client_bytes = sizeof(localhost),
                                         .repeatable =
                                             !request->once && (reads || request->repeatable),
                                         .waits = reads && request->answer_ms > 0};
    struct upstream_call *call = calloc(1, sizeof(*call));
    struct buffer bytes = {0};

    if (call == NULL) {
        return NULL;
    }
    buffer_printf(&bytes, "%s %.*s HTTP/1.1\r\nHost: consul\r\nContent-Length: %zu\r\n",
                  request->method, (int)request->target.size, request->target.data,
                  request->body.size);
    if (request->token.size > 0) {
        buffer_printf(&bytes, "X-Consul-Token: %.*s\r\n", (int)request->token.size,
                      request->token.data);
    }
    buffer_append_text(&bytes, "\r\n");
    buffer_append_slice(&bytes, request->body);
    (void)uv_timer_init(upstream->options.loop, &call->timer); /* Cannot fail. */
    call->timer.data = call;
    call->upstream = upstream;
    call->done = done;
    call->context = context;
    call->answer_bytes_max =
        request->answer_bytes_max == 0 ? UPSTREAM_ANSWER_BYTES_MAX : request->answer_bytes_max;
    LIST_INSERT_HEAD(&upstream->calls, call, entry);
    call->exchange = upstream_open(upstream, &terms, &bytes, &call_handlers, call);
    if (call->exchange == NULL) {
        upstream_cancel(call);
        return NULL;
    }
    (void)uv_timer_start(&call->timer, call_on_timer,
                         request->answer_ms == 0 ? UPSTREAM_ANSWER_MS : request->answer_ms, 0);
    return call;
}

/* --- lifecycle --- */

int upstream_new(const struct upstream_options *options, struct upstream **out, struct errmsg *err)
{
    struct upstream *upstream = calloc(1, sizeof(*upstream));

    if (upstream == NULL) {
        return errmsg_set(err, UV_ENOMEM, "out of memory");
    }
    upstream->options = *options;
    TAILQ_INIT(&upstream->waiting);
    LIST_INIT(&upstream->lines);
    buffer_put_u8(&upstream->hello, PORT_BYTE_AGENT);
    hello_agent_put(&upstream->hello, options->datacenter, options->node_name);
    mux_conns_init(&upstream->mux_conns, options->loop);
    upstream->mux_conns.trust = options->trust;
    (void)uv_timer_init(options->loop, &upstream->timer); /* Cannot fail. */
    upstream->timer.data = upstream;
    uv_unref((uv_handle_t *)&upstream->timer);
    *out = upstream;
    return 0;
}

static void upstream_maybe_free(struct upstream *upstream)
{
    if (upstream->mux_conns_closed && upstream->timer_closed) {
        buffer_deinit(&upstream->hello);
        free(upstream);
    }
}

static void upstream_on_mux_conns_closed(struct mux_conns *mux_conns)
{
    struct upstream *upstream =
        (struct upstream *)(void *)((char *)mux_conns - offsetof(struct upstream, mux_conns));

    upstream->mux_conns_closed = true;
    upstream_maybe_free(upstream);
}

static void upstream_on_timer_closed(uv_handle_t *handle)
{
    struct upstream *upstream = handle->data;

    upstream->timer_closed = true;
    upstream_maybe_free(upstream);
}

void upstream_free(struct upstream *upstream)
{
    if (upstream == NULL) {
        return;
    }
    upstream->freed = true;
    while (!LIST_EMPTY(&upstream->calls)) {
        upstream_cancel(LIST_FIRST(&upstream->calls));
    }
    assert(TAILQ_EMPTY(&upstream->waiting)); /* Callers must have closed their exchanges. */
    while (!LIST_EMPTY(&upstream->lines)) {
        line_end(upstream, LIST_FIRST(&upstream->lines));
    }
    mux_conns_close(&upstream->mux_conns, upstream_on_mux_conns_closed);
    uv_close((uv_handle_t *)&upstream->timer, upstream_on_timer_closed);
}

void upstream_set_servers(struct upstream *upstream, const struct upstream_server *servers,
                          size_t count)
{
    struct upstream_peer old[UPSTREAM_SERVERS_MAX];
    const size_t old_count = upstream->server_count;
    struct line *next;

    memcpy(old, upstream->servers, sizeof(old));
    upstream->server_count = 0;
    for (size_t i = 0; i < count && upstream->server_count < UPSTREAM_SERVERS_MAX; i++) {
        struct upstream_peer *server = &upstream->servers[upstream->server_count];

        memset(server, 0, sizeof(*server));
        server->id = servers[i].id;
        server->port = servers[i].port;
        server->pause_ms = UPSTREAM_RETRY_MS_MIN;
        (void)snprintf(server->name, sizeof(server->name), "%s", servers[i].name);
        (void)snprintf(server->address, sizeof(server->address), "%s", servers[i].address);
        if (stream_address(servers[i].address, servers[i].port, &server->endpoint) == 0) {
            upstream->server_count++;
        }
        for (size_t j = 0; j < old_count; j++) {
            if (uuid_equal(&old[j].id, &server->id) && old[j].port == server->port &&
                strcmp(old[j].address, server->address) == 0) {
                server->retry_ms = old[j].retry_ms;
                server->pause_ms = old[j].pause_ms;
            }
        }
    }
    for (struct line *line = LIST_FIRST(&upstream->lines); line != NULL; line = next) {
        next = LIST_NEXT(line, entry);
        const struct upstream_peer *server = upstream_find(upstream, &line->server);

        if (server == NULL) {
            line_end(upstream, line);
        }
    }
    upstream_look(upstream, 0);
}

void upstream_reconnect(struct upstream *upstream)
{
    /* Keep the current connection unless the response to a ping on it is overdue. An overdue
     * response means that the connection lost packets during the network outage. TCP doubles its
     * retransmission delay with each loss, so such a connection would stay blocked for seconds, and
     * a new one is faster. */
    if (upstream->line != NULL &&
        mux_conn_unanswered_ms(upstream->line->mux_conn) < UPSTREAM_RACE_MS) {
        return;
    }
    while (!LIST_EMPTY(&upstream->lines)) {
        line_end(upstream, LIST_FIRST(&upstream->lines));
    }
    for (size_t i = 0; i < upstream->server_count; i++) {
        upstream->servers[i].retry_ms = 0;
        upstream->servers[i].pause_ms = UPSTREAM_RETRY_MS_MIN;
    }
    upstream->dialled_ms = 0;
    upstream_look(upstream, 0);
}

void upstream_watch(struct upstream *upstream, void (*on_connected)(void *context), void *context)
{
    upstream->on_connected = on_connected;
    upstream->on_connected_context = context;
}

const char *upstream_server_name(const struct upstream *upstream)
{
    return upstream->line == NULL ? NULL : upstream_name(upstream, &upstream->line->server);
}
