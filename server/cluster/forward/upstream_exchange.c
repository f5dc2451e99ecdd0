/* Sends one raw request to the current server, and retries it on the next if that is safe. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/cluster/consul/bridge.h"
#include "server/cluster/forward/upstream_internal.h"
#include "server/net/http/http_head.h"

enum {
    /* Maximum number of retries of a request whose attempts keep failing within a second. */
    UPSTREAM_TRIES_MAX = 8,
    UPSTREAM_TRIES_MS = 1000, /* An attempt that lasts longer restarts the count of retries. */
    /* A client's request is repeated for at least this long, even if rpc_hold_timeout is shorter,
     * because it takes seconds to find that a connection is dead. */
    UPSTREAM_REPEAT_MS_MIN = 7000,
    UPSTREAM_READ_BYTES = 64 * 1024,
    /* Maximum amount of unsent data of a request whose body is streamed. Beyond this amount, the
     * sender must wait. */
    UPSTREAM_SEND_BYTES_MAX = 128 * 1024,
};

/* All exchanges share this read buffer. That is safe because each read is processed before the next
 * one, on the same thread. */
static char upstream_input[UPSTREAM_READ_BYTES];

#define UPSTREAM_BROKEN "rpc error making call: EOF"

static void exchange_start(struct upstream_exchange *exchange);

/* Returns Consul's error text for a request that found no server. It may use `out` as storage. */
static const char *exchange_problem(const struct upstream_exchange *exchange, char *out,
                                    size_t out_bytes)
{
    const struct upstream *upstream = exchange->upstream;

    if (exchange->surplus) {
        (void)snprintf(out, out_bytes, UPSTREAM_SURPLUS_FORMAT, upstream->options.datacenter);
        return out;
    }
    if (upstream_is_remote(upstream)) {
        return upstream->options.datacenter[0] == '\0' ? UPSTREAM_NO_PATH : UPSTREAM_UNREACHABLE;
    }
    if (upstream->only_consul) {
        return UPSTREAM_ONLY_CONSUL;
    }
    if (upstream->awaits_site) {
        return UPSTREAM_AWAITS_SITE;
    }
    if (upstream->server_count == 0) {
        return "No known Consul servers";
    }
    (void)snprintf(out, out_bytes, "rpc error getting client: failed to get conn: %s",
                   upstream->problem[0] == '\0' ? "i/o timeout" : upstream->problem);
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
    exchange->upstream->exchange_count--;
    exchange->handlers->on_end(exchange->context, problem);
    stream_close(&exchange->stream);
    exchange_free(exchange);
}

/* Starts the time within which a client's request may wait for a server, or be sent again. The
 * agent's own requests have the timeout of upstream_call instead. */
static void exchange_set_deadline(struct upstream_exchange *exchange)
{
    const struct upstream_options *options = &exchange->upstream->options;

    exchange->deadline_ms =
        uv_now(options->loop) + max_u64(options->hold_ms, UPSTREAM_REPEAT_MS_MIN);
}

/* Queues the exchange until a server is available. */
static void exchange_wait(struct upstream_exchange *exchange)
{
    struct upstream *upstream = exchange->upstream;
    uint64_t hold_ms = upstream->options.hold_ms;

    if (upstream_is_remote(upstream)) {
        /* Only the requests at the start of an outage wait. Later ones fail at once. */
        hold_ms = upstream_is_reachable(upstream) && !exchange->surplus
                      ? hold_ms - upstream_lost_ms(upstream)
                      : 0;
    }
    exchange->state = EXCHANGE_WAITING;
    exchange->give_up_ms =
        uv_now(upstream->options.loop) +
        (exchange->waits && hold_ms < UPSTREAM_HOLD_MS_MIN ? UPSTREAM_HOLD_MS_MIN : hold_ms);
    if (!exchange->own) {
        exchange->give_up_ms = min_u64(exchange->give_up_ms, exchange->deadline_ms);
    }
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
    struct slice query = http_head_query(
        slice_from(request->data + exchange->request_at, request->size - exchange->request_at));
    const uint64_t now_ms = uv_now(exchange->upstream->options.loop);
    const uint64_t passed_ms = duration_since_ms(exchange->begin_ms, now_ms);
    struct http_query_pair pair;
    int64_t ns;

    if (exchange->hurried && query.data != NULL) {
        /* The first ?wait counts, so this one overrides the client's own and the default. */
        exchange_put_wait(exchange, query.data, 0, "wait=", 1, "&");
        return;
    }
    do {
        if (!http_query_next(&query, &pair)) {
            return;
        }
    } while (!slice_equal(pair.name, SLICE_LITERAL("wait")));
    if (!duration_parse(pair.value, &ns, NULL) || ns <= 0) {
        return;
    }
    const uint64_t wait_ms = (uint64_t)ns / NS_PER_MS;

    exchange_put_wait(exchange, pair.value.data, pair.value.size, "",
                      wait_ms > passed_ms ? wait_ms - passed_ms : 1, "");
}

/* Handles a channel that ended without a complete response, by retrying or failing the request. */
static void exchange_failed(struct upstream_exchange *exchange, int error)
{
    /* A refused channel means that the server never saw the request. */
    const bool repeats = exchange->repeatable || error == UV_ECONNREFUSED;
    const uint64_t now_ms = uv_now(exchange->upstream->options.loop);

    exchange->tries =
        duration_since_ms(exchange->try_ms, now_ms) > UPSTREAM_TRIES_MS ? 1 : exchange->tries + 1;
    if (exchange->state == EXCHANGE_RESPONDED || !repeats || exchange->open_ended ||
        exchange->tries > UPSTREAM_TRIES_MAX) {
        exchange_end(exchange, UPSTREAM_BROKEN);
        return;
    }
    /* Once the channel has closed, exchange_on_close retries the request. */
    stream_close(&exchange->stream);
}

void upstream_interrupt_waits(struct upstream *upstream, const struct mux_conn *mux_conn)
{
    struct upstream_exchange *exchange;

    /* An exchange stays in the list until its stream has closed, in a later callback. */
    LIST_FOREACH(exchange, &upstream->exchanges, member)
    {
        if (exchange->state == EXCHANGE_SENT && exchange->waits && !exchange->closed &&
            exchange->stream.open && exchange->mux_conn == mux_conn) {
            exchange_failed(exchange, UV_ECONNRESET);
        }
    }
}

static uv_buf_t exchange_on_alloc(struct stream *stream)
{
    (void)stream;
    return uv_buf_init(upstream_input, sizeof(upstream_input));
}

static void exchange_on_read(struct stream *stream, ssize_t count)
{
    struct upstream_exchange *exchange = stream->context;

    if (count > 0 && exchange->state == EXCHANGE_SENT && exchange->handlers->accepts != NULL &&
        !exchange->handlers->accepts(exchange->context,
                                     slice_from(upstream_input, (size_t)count))) {
        exchange->state = EXCHANGE_DROPPED;
        exchange->paused = true;
        exchange->hurried = exchange->waits; /* The query's wait is over. */
        stream_close(stream);
    } else if (count > 0) {
        if (exchange->state == EXCHANGE_SENT) {
            exchange->state = EXCHANGE_RESPONDED;
            if (!exchange->writing && !exchange->open_ended) {
                buffer_deinit(&exchange->request);
            }
        }
        exchange->handlers->on_response(exchange->context,
                                        slice_from(upstream_input, (size_t)count));
    } else if (count == UV_EOF && exchange->state == EXCHANGE_RESPONDED) {
        /* A Consul server does not report whether it is fit, except through this error. */
        if (exchange->bridged && bridge_found_no_leader(stream)) {
            upstream_avoid(exchange->upstream, &exchange->server);
        }
        exchange_end(exchange, NULL);
    } else if (count < 0) {
        exchange_failed(exchange, (int)count);
    }
}

/* Returns true if the request, whose attempt has just ended, must not be sent again. */
static bool exchange_is_overdue(struct upstream_exchange *exchange)
{
    const struct upstream_options *options = &exchange->upstream->options;
    const uint64_t now_ms = uv_now(options->loop);

    /* A blocking query is meant to wait, so its time begins with the first of several attempts that
     * break in a row. */
    if (exchange->waits &&
        (!exchange->resent || duration_since_ms(exchange->try_ms, now_ms) >
                                  max_u64(options->hold_ms, UPSTREAM_TRIES_MS))) {
        exchange_set_deadline(exchange);
    }
    return !exchange->own && exchange->state != EXCHANGE_DROPPED && now_ms >= exchange->deadline_ms;
}

static void exchange_on_close(struct stream *stream)
{
    struct upstream_exchange *exchange = stream->context;

    if (exchange->closed) {
        exchange_free(exchange);
        return;
    }
    if (exchange_is_overdue(exchange)) {
        exchange_end(exchange, UPSTREAM_BROKEN);
        return;
    }
    if (exchange->waits) {
        exchange_shorten_wait(exchange);
    }
    if (exchange->state != EXCHANGE_DROPPED || !exchange->paused) {
        exchange_start(exchange);
    }
}

static const struct stream_handlers exchange_stream_handlers = {
    .on_alloc = exchange_on_alloc,
    .on_read = exchange_on_read,
    .on_close = exchange_on_close,
};

/* Writes exchange->request without its first `skip` bytes. */
static void exchange_write(struct upstream_exchange *exchange, size_t skip)
{
    const uv_buf_t all =
        stream_part(slice_from(exchange->request.data + skip, exchange->request.size - skip));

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
        exchange_write(exchange, 0);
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
    } else if (exchange->state == EXCHANGE_RESPONDED) {
        buffer_deinit(&exchange->request);
    }
    if (exchange->crowded) {
        exchange->crowded = false;
        exchange->handlers->on_writable(exchange->context);
    }
}

static bool exchange_open_stream(struct upstream_exchange *exchange, const struct line *line)
{
    const struct upstream_options *options = &exchange->upstream->options;

    exchange->bridged = line->consul;
    exchange->mux_conn = line->mux_conn;
    if (!line->consul) {
        return mux_conn_open(line->mux_conn, &exchange->stream, &exchange_stream_handlers,
                             exchange);
    }
    const struct bridge_target target = {.loop = options->loop,
                                         .mux_conn = line->mux_conn,
                                         .address = line->endpoint,
                                         .trust = options->trust,
                                         .datacenter = options->datacenter,
                                         .node_name = options->node_name};

    return bridge_open(&target, &exchange->stream, &exchange_stream_handlers, exchange);
}

/* Sends the request to the current server, or queues it until there is one. */
static void exchange_start(struct upstream_exchange *exchange)
{
    const struct line *line = exchange->upstream->line;
    const bool remote = upstream_is_remote(exchange->upstream);

    if (exchange->stale) {
        line = upstream_stale_line(exchange->upstream);
    }
    if (exchange->surplus || (remote && line != NULL && line->silent)) {
        exchange_wait(exchange);
        return;
    }
    if (line == NULL || !exchange_open_stream(exchange, line)) {
        /* Either there is no current connection, or it has no free channel. In both cases, queue
         * the request until a new connection has been dialed. */
        upstream_retire(exchange->upstream);
        exchange_wait(exchange);
        return;
    }
    exchange->state = EXCHANGE_SENT;
    exchange->resent = exchange->try_ms != 0;
    exchange->try_ms = uv_now(exchange->upstream->options.loop);
    exchange->server = line->server;
    if (!remote && !exchange->waits) {
        upstream_look(exchange->upstream, UPSTREAM_QUIET_MS);
    }
    if (!exchange->paused) {
        (void)stream_read_start(&exchange->stream); /* Cannot fail for a channel. */
    }
    exchange_write(exchange, exchange->bridged ? exchange->request_at : 0);
}

void upstream_send_waiting(struct upstream *upstream)
{
    const struct line *line = upstream->line;
    struct upstream_exchange *next;

    for (struct upstream_exchange *exchange = TAILQ_FIRST(&upstream->waiting);
         exchange != NULL && upstream->line == line; exchange = next) {
        next = TAILQ_NEXT(exchange, entry);
        if (!exchange->surplus) {
            TAILQ_REMOVE(&upstream->waiting, exchange, entry);
            exchange_start(exchange);
        }
    }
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
    exchange->surplus = upstream->options.exchanges_max > 0 &&
                        upstream->exchange_count >= upstream->options.exchanges_max;
    upstream->exchange_count++;
    exchange->upstream = upstream;
    exchange->handlers = handlers;
    exchange->context = context;
    exchange->repeatable = terms->repeatable;
    exchange->waits = terms->waits;
    exchange->stale = terms->stale;
    exchange->open_ended = terms->open_ended;
    /* The caller must not send more of a streamed body until the first write has completed, which
     * clears this flag. */
    exchange->crowded = terms->open_ended;
    exchange->begin_ms = uv_now(upstream->options.loop);
    exchange->request = bytes;
    exchange->request_at = 1 + terms->client_bytes;
    exchange->write = (struct stream_write){.on_written = exchange_on_written, .context = exchange};
    exchange_set_deadline(exchange);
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
    if (exchange->state != EXCHANGE_DROPPED) {
        (void)stream_read_start(&exchange->stream); /* Cannot fail for a channel. */
        return;
    }
    exchange_set_deadline(exchange); /* The wait for memory was not the servers' fault. */
    if (!exchange->stream.closing) {
        exchange_start(exchange); /* Otherwise exchange_on_close does that. */
    }
}

void upstream_close(struct upstream_exchange *exchange)
{
    if (exchange->closed) {
        return;
    }
    exchange->closed = true;
    exchange->upstream->exchange_count--;
    if (exchange->state == EXCHANGE_WAITING) {
        TAILQ_REMOVE(&exchange->upstream->waiting, exchange, entry);
    }
    stream_close(&exchange->stream);
    exchange_free(exchange);
}

void upstream_give_up(struct upstream *upstream, uint64_t now_ms)
{
    struct upstream_exchange *exchange = TAILQ_FIRST(&upstream->waiting);
    char text[256];

    /* NOLINTBEGIN(clang-analyzer-unix.Malloc): it does not see that TAILQ_REMOVE unlinks. */
    while (exchange != NULL) {
        /* No server will appear until an operator acts. A client whose timeout is shorter than
         * rpc_hold_timeout, such as `status`, must still learn the reason. */
        if ((upstream->only_consul || upstream->awaits_site) &&
            exchange->give_up_ms > now_ms + UPSTREAM_HOLD_MS_MIN) {
            exchange->give_up_ms = now_ms + UPSTREAM_HOLD_MS_MIN;
        }
        if (exchange->give_up_ms > now_ms) {
            exchange = TAILQ_NEXT(exchange, entry);
            continue;
        }
        TAILQ_REMOVE(&upstream->waiting, exchange, entry);
        exchange_end(exchange, exchange_problem(exchange, text, sizeof(text)));
        /* Restart from the head of the list, because the on_end callback may have removed other
         * exchanges. */
        exchange = TAILQ_FIRST(&upstream->waiting);
    }
    /* NOLINTEND(clang-analyzer-unix.Malloc) */
}
