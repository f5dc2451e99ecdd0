/* Serves HTTP/2 on the HTTPS port.
 *
 * Each HTTP/2 stream becomes an http_conn of its own, which receives the request as HTTP/1.1 and
 * writes its response as HTTP/1.1. An "exchange" translates in both directions. Validation, limits,
 * timeouts and forwarding to a server are therefore the same for both protocols. The translation is
 * unambiguous, because libnghttp2 rejects line breaks in fields, connection-specific fields, and a
 * Content-Length that differs from the body's size (RFC 9113, sections 8.1.1 and 8.2).
 *
 * The limits on connections do not bound the memory of HTTP/2, because a stream holds its headers
 * before it is counted, and its response afterwards. Even a small request is therefore charged
 * to the budget of its address (budget.h). */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_timeouts.h"
#include "server/base/log.h"
#include "server/net/http/h2.h"
#include "server/net/http/http_response.h"

/* Maximum number of concurrent requests on one HTTP/2 connection to the HTTPS port. */
enum { HTTP_H2_STREAMS_MAX = 1000 };

struct exchange {
    struct stream *stream; /* The stream of the http_conn. */
    struct h2_stream *h2;  /* NULL once it has closed or has been released. */
    uv_idle_t idle;        /* Runs the stream's callbacks that must not be called directly. */

    struct buffer in;     /* The translated request, as far as the http_conn has not read it. */
    size_t in_body_bytes; /* Body bytes in `in`. They still occupy the flow-control window. */
    struct budget_charge charge; /* The memory of `in`. */
    bool chunked;                /* The request body has no Content-Length. */
    bool head_only;

    /* Removes the framing from the response. NULL before its first byte. */
    struct http_response *response;
    bool responded;             /* The response headers have been sent. */
    bool complete;              /* The whole response has been queued. */
    struct stream_write *write; /* The write in progress, whose parts are borrowed, or NULL. */
};

static void exchange_on_idle(uv_idle_t *idle);

static void exchange_wake(struct exchange *exchange)
{
    if (!uv_is_closing((uv_handle_t *)&exchange->idle)) {
        (void)uv_idle_start(&exchange->idle, exchange_on_idle); /* Cannot fail. */
    }
}

/* Gives up the HTTP/2 stream, which resets it unless the response is complete. The http_conn then
 * sees a broken connection. */
static void exchange_release(struct exchange *exchange)
{
    struct http_conn *conn = exchange->stream->context;

    /* The HTTP/2 connection may be freed before the http_conn has seen that. */
    conn->h2 = NULL;
    if (exchange->h2 != NULL) {
        h2_release(exchange->h2);
        exchange->h2 = NULL;
    }
    exchange_wake(exchange);
}

/* --- the response --- */

static bool header_is_hop_by_hop(struct slice name)
{
    static const char *const names[] = {"Connection",        "Keep-Alive", "Proxy-Connection",
                                        "Transfer-Encoding", "Upgrade",    NULL};

    return slice_is_one_of_nocase(name, names);
}

/* Sends the headers of the response. Returns false if memory runs out. */
static bool exchange_respond(struct exchange *exchange)
{
    struct slice lines = http_response_head(exchange->response);
    struct http_header line;
    struct buffer headers = {0};
    char status[16];
    const int size =
        snprintf(status, sizeof(status), "%u", http_response_status(exchange->response));
    struct h2_header header = {SLICE_LITERAL(":status"), slice_from(status, (size_t)size)};

    buffer_append(&headers, &header, sizeof(header));
    (void)http_line_next(&lines);
    while (http_header_next(&lines, &line)) {
        if (!header_is_hop_by_hop(line.name)) {
            header = (struct h2_header){line.name, line.value};
            buffer_append(&headers, &header, sizeof(header));
        }
    }
    if (!headers.failed) {
        exchange->responded = true;
        exchange->complete = exchange->response->complete && exchange->response->body.size == 0;
        h2_respond(exchange->h2, (const void *)headers.data, headers.size / sizeof(header),
                   exchange->complete);
    }
    buffer_deinit(&headers);
    return exchange->responded;
}

/* Translates the next bytes of the HTTP/1.1 response. Returns false on failure. */
static bool exchange_translate(struct exchange *exchange, struct slice bytes)
{
    const char *problem = NULL;

    if (exchange->response == NULL) {
        if ((exchange->response = calloc(1, sizeof(struct http_response))) == NULL) {
            return false;
        }
        http_response_begin(exchange->response, exchange->head_only, SIZE_MAX / 2, UINT64_MAX);
    }
    struct http_response *response = exchange->response;
    const bool stopped = http_response_feed(response, bytes, &problem);

    if ((stopped && !response->complete) || response->body.failed) {
        return false;
    }
    if (!exchange->responded && http_response_has_status(response) && !exchange_respond(exchange)) {
        return false;
    }
    if (exchange->responded && !exchange->complete) {
        h2_send(exchange->h2, http_response_body(response));
        buffer_deinit(&response->body);
        exchange->complete = response->complete;
        if (exchange->complete) {
            h2_end(exchange->h2, NULL, 0);
        }
    }
    return true;
}

static void exchange_put(struct exchange *exchange, struct slice bytes)
{
    const struct http_conn *conn = exchange->stream->context;

    if (exchange->h2 != NULL && !conn->charge.anonymous) {
        h2_stream_trust(exchange->h2);
    }
    if (exchange->h2 != NULL && !exchange->complete && bytes.size > 0 &&
        !exchange_translate(exchange, bytes)) {
        exchange_release(exchange);
    }
}

/* Takes as much of `part` as the HTTP/2 stream has room for, and returns the number of bytes. */
static size_t exchange_take(struct exchange *exchange, uv_buf_t part)
{
    const size_t queued = exchange->h2 == NULL ? H2_QUEUE_BYTES : h2_queue_bytes(exchange->h2);
    const size_t space = queued < H2_QUEUE_BYTES ? H2_QUEUE_BYTES - queued : 0;
    const size_t size = part.len < space ? part.len : space;

    exchange_put(exchange, slice_from(part.base, size));
    return size;
}

/* Continues the write in progress. Returns true if all of it has been taken. */
static bool exchange_continue_write(struct exchange *exchange)
{
    for (unsigned i = 0; i < exchange->write->uv.channel.count; i++) {
        uv_buf_t *part = &exchange->write->uv.channel.parts[i];

        while (part->len > 0) {
            const size_t taken = exchange_take(exchange, *part);

            if (taken == 0) {
                return false;
            }
            part->base += taken;
            part->len -= taken;
        }
    }
    return true;
}

static void exchange_end_write(struct exchange *exchange, int status)
{
    struct stream_write *write = exchange->write;

    exchange->write = NULL;
    write->on_written(write, status);
}

/* --- the stream of the http_conn --- */

/* Passes the request to the http_conn for as long as that reads. */
static void exchange_deliver(struct exchange *exchange)
{
    struct stream *stream = exchange->stream;
    size_t at = 0;

    if (exchange->in.failed) {
        exchange_release(exchange);
        return;
    }
    while (at < exchange->in.size && stream->open && stream->reading) {
        const uv_buf_t target = stream->handlers->on_alloc(stream);
        const size_t size =
            target.len < exchange->in.size - at ? target.len : exchange->in.size - at;

        if (size > 0) {
            memcpy(target.base, exchange->in.data + at, size);
        }
        at += size;
        stream->handlers->on_read(stream, size > 0 ? (ssize_t)size : UV_ENOBUFS);
    }
    if (at < exchange->in.size) {
        exchange->in.size -= at;
        memmove(exchange->in.data, exchange->in.data + at, exchange->in.size);
        if (http_charge(stream->context, &exchange->charge, exchange->in.capacity)) {
            return;
        }
        exchange_release(exchange);
    }
    buffer_deinit(&exchange->in);
    budget_force(&exchange->charge, 0);
    if (exchange->h2 != NULL && exchange->in_body_bytes > 0) {
        h2_consume(exchange->h2, exchange->in_body_bytes);
    }
    exchange->in_body_bytes = 0;
}

static void exchange_on_idle(uv_idle_t *idle)
{
    struct exchange *exchange = idle->data;
    struct stream *stream = exchange->stream;

    (void)uv_idle_stop(idle); /* Cannot fail. */
    if (exchange->write != NULL && exchange_continue_write(exchange)) {
        exchange_end_write(exchange, 0);
    }
    if (stream->open && exchange->h2 == NULL) {
        stream->handlers->on_read(stream, UV_ECONNRESET);
    } else if (stream->open) {
        exchange_deliver(exchange);
    }
}

static void carrier_read_start(struct stream *stream)
{
    struct exchange *exchange = stream->uv.carried;

    if (exchange->in.size > 0) {
        exchange_wake(exchange);
    }
}

static int carrier_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count)
{
    struct exchange *exchange = stream->uv.carried;
    size_t total = 0;

    for (unsigned i = 0; i < count && exchange->write == NULL; i++) {
        const size_t taken = exchange_take(exchange, parts[i]);

        total += taken;
        if (taken < parts[i].len) {
            break;
        }
    }
    return exchange->h2 == NULL ? UV_ECONNRESET : total == 0 ? UV_EAGAIN : (int)total;
}

static int carrier_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                         unsigned count)
{
    struct exchange *exchange = stream->uv.carried;

    assert(count <= STREAM_PARTS_MAX);
    if (exchange->write != NULL) {
        return UV_EBUSY; /* An http_conn waits for each write before it starts the next. */
    }
    memcpy(write->uv.channel.parts, parts, count * sizeof(*parts));
    write->uv.channel.count = count;
    exchange->write = write;
    exchange_wake(exchange);
    return 0;
}

static int carrier_send(struct stream *stream, struct buffer *bytes)
{
    struct exchange *exchange = stream->uv.carried;
    const int rc = bytes->failed ? UV_ENOMEM : exchange->write != NULL ? UV_EBUSY : 0;

    if (rc == 0) {
        exchange_put(exchange, buffer_slice(bytes));
    }
    buffer_deinit(bytes);
    return rc;
}

static size_t carrier_queue_bytes(const struct stream *stream)
{
    const struct exchange *exchange = stream->uv.carried;
    size_t bytes = exchange->h2 == NULL ? 0 : h2_queue_bytes(exchange->h2);

    for (unsigned i = 0; exchange->write != NULL && i < exchange->write->uv.channel.count; i++) {
        bytes += exchange->write->uv.channel.parts[i].len;
    }
    return bytes;
}

static void carrier_shutdown(struct stream *stream)
{
    exchange_release(stream->uv.carried);
}

static void exchange_on_closed(uv_handle_t *handle)
{
    struct exchange *exchange = handle->data;
    struct stream *stream = exchange->stream;

    if (exchange->write != NULL) {
        exchange_end_write(exchange, UV_ECANCELED);
    }
    if (exchange->response != NULL) {
        http_response_deinit(exchange->response);
        free(exchange->response);
    }
    buffer_deinit(&exchange->in);
    budget_release(&exchange->charge);
    free(exchange);
    stream->closing = false;
    stream->handlers->on_close(stream);
}

static void carrier_close(struct stream *stream)
{
    struct exchange *exchange = stream->uv.carried;

    exchange_release(exchange);
    uv_close((uv_handle_t *)&exchange->idle, exchange_on_closed);
}

static int carrier_peer(const struct stream *stream, struct sockaddr_storage *out)
{
    const struct exchange *exchange = stream->uv.carried;

    return exchange->h2 == NULL ? UV_ENOTCONN
                                : stream_peer(h2_connection(h2_stream_session(exchange->h2)), out);
}

static bool carrier_is_abandoned(const struct stream *stream, uint64_t quiet_ms)
{
    const struct exchange *exchange = stream->uv.carried;

    return exchange->h2 == NULL ||
           stream_is_abandoned(h2_connection(h2_stream_session(exchange->h2)), quiet_ms);
}

static const struct stream_carrier exchange_carrier = {
    .read_start = carrier_read_start,
    .try_write = carrier_try_write,
    .write = carrier_write,
    .send = carrier_send,
    .queue_bytes = carrier_queue_bytes,
    .shutdown = carrier_shutdown,
    .close = carrier_close,
    .peer = carrier_peer,
    .is_abandoned = carrier_is_abandoned,
};

/* --- the request --- */

static void exchange_put_head(struct exchange *exchange, struct strings headers, bool last)
{
    const struct slice method = h2_header_find(headers, ":method");
    const struct slice authority = h2_header_find(headers, ":authority");
    struct buffer *out = &exchange->in;
    struct reader it = strings_begin(headers);
    struct slice name, value;

    exchange->head_only = slice_equal(method, SLICE_LITERAL("HEAD"));
    exchange->chunked = !last && h2_header_find(headers, "content-length").size == 0;
    http_put_request_line(out, method, h2_header_find(headers, ":path"));
    http_put_header(out, SLICE_LITERAL("Host"),
                    authority.size > 0 ? authority : h2_header_find(headers, "host"));
    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        if (slice_equal(name, SLICE_LITERAL("expect")) &&
            slice_equal_nocase(value, SLICE_LITERAL("100-continue"))) {
            /* An unwanted body costs little here: it ends with the stream, not the connection. */
            h2_continue(exchange->h2);
        } else if (!slice_starts_with(name, SLICE_LITERAL(":")) &&
                   !slice_equal(name, SLICE_LITERAL("host"))) {
            http_put_header(out, name, value);
        }
    }
    http_put_head_end_streamed(out, exchange->chunked);
}

static void exchange_on_headers(struct h2_stream *h2, struct strings headers, bool last)
{
    if (h2_stream_context(h2) != NULL) {
        return; /* No endpoint uses trailers. */
    }
    struct http_h2 *owner = h2_context(h2_stream_session(h2));
    struct exchange *exchange = calloc(1, sizeof(*exchange));
    struct http_conn *conn = exchange == NULL ? NULL : http_conn_new_channel(owner->http);

    if (conn == NULL) {
        free(exchange);
        h2_release(h2);
        return;
    }
    conn->is_h2 = true;
    conn->h2 = owner;
    exchange->h2 = h2;
    exchange->stream = &conn->stream;
    (void)uv_idle_init(owner->http->loop, &exchange->idle); /* Cannot fail. */
    exchange->idle.data = exchange;
    h2_stream_set_context(h2, exchange);
    budget_attach(&conn->charge, h2_budget(owner->session));
    conn->client = owner->client;
    conn->client->count++;
    memcpy(conn->request.caller.address, conn->client->address, sizeof(conn->client->address));
    stream_carry(&conn->stream, &exchange_carrier, exchange, &http_stream_handlers, conn);
    (void)stream_read_start(&conn->stream); /* Cannot fail for a carrier. */
    exchange_put_head(exchange, headers, last);
    exchange_deliver(exchange);
}

static void exchange_on_data(struct h2_stream *h2, struct slice bytes)
{
    struct exchange *exchange = h2_stream_context(h2);

    if (bytes.size == 0) {
        return; /* An empty chunk would end the body. */
    }
    if (exchange->chunked) {
        http_put_chunk(&exchange->in, bytes);
    } else {
        buffer_append_slice(&exchange->in, bytes);
    }
    exchange->in_body_bytes += bytes.size;
    exchange_deliver(exchange);
}

static void exchange_on_end(struct h2_stream *h2)
{
    struct exchange *exchange = h2_stream_context(h2);

    if (exchange->chunked) {
        buffer_append_slice(&exchange->in, HTTP_LAST_CHUNK);
        exchange_deliver(exchange);
    }
}

static void exchange_on_sent(struct h2_stream *h2)
{
    struct exchange *exchange = h2_stream_context(h2);

    if (exchange->write != NULL) {
        exchange_wake(exchange);
    }
}

static void exchange_on_close(struct h2_stream *h2, uint32_t error)
{
    struct exchange *exchange = h2_stream_context(h2);

    (void)error;
    exchange->h2 = NULL;
    /* Close at once, because the client may already be using the stream's slot for another one. */
    http_conn_close(exchange->stream->context);
}

/* --- connections --- */

static void connection_on_down(struct h2_session *session, const char *reason)
{
    struct http_h2 *owner = h2_context(session);
    struct http_server *http = owner->http;

    log_write(LOG_DEBUG, "agent.http", "an HTTP/2 connection has ended: reason=\"%s\"", reason);
    http_anonymous_leave(http, &owner->anonymous);
    http_quota_give_back(http, owner->client);
    http_client_put(http, owner->client);
    LIST_REMOVE(owner, entry);
    free(owner);
    http_server_release(http);
}

static const struct h2_handlers connection_handlers = {
    .on_headers = exchange_on_headers,
    .on_data = exchange_on_data,
    .on_end = exchange_on_end,
    .on_sent = exchange_on_sent,
    .on_close = exchange_on_close,
    .on_down = connection_on_down,
};

void http_h2_take(struct http_conn *conn)
{
    struct http_server *http = conn->http;
    struct budget *budget = http->draining ? NULL : conn->charge.budget;
    struct http_h2 *owner = budget == NULL ? NULL : calloc(1, sizeof(*owner));
    const struct h2_options options = {.streams_max = HTTP_H2_STREAMS_MAX,
                                       .idle_ms = http_idle_ms(conn),
                                       .budget = budget,
                                       .scheduler = &http->h2_scheduler,
                                       .handlers = &connection_handlers,
                                       .context = owner};

    if (owner != NULL && (owner->session = h2_take(&conn->stream, &options)) != NULL) {
        owner->http = http;
        owner->verifies = conn->verifies;
        owner->client = conn->client;
        conn->client = NULL;
        conn->quota = HTTP_QUOTA_NONE;
        LIST_INSERT_HEAD(&http->h2s, owner, entry);
        http->handles++;
        http_anonymous_pass_on(conn, owner);
    } else {
        free(owner);
    }
    http_conn_close(conn);
}

void http_h2_drain(struct http_server *http)
{
    struct http_h2 *owner;

    LIST_FOREACH(owner, &http->h2s, entry)
    {
        h2_go_away(owner->session);
    }
}

bool http_h2_is_quiet(const struct http_server *http)
{
    const struct http_h2 *owner;

    LIST_FOREACH(owner, &http->h2s, entry)
    {
        if (h2_stream_count(owner->session) > 0) {
            return false;
        }
    }
    return true;
}

void http_h2_close(struct http_server *http, bool all)
{
    struct http_h2 *owner;

    LIST_FOREACH(owner, &http->h2s, entry)
    {
        if (all || !owner->verifies) {
            h2_close(owner->session);
        }
    }
}
