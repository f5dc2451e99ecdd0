/* Splits a connection's input into requests.
 *
 * The complete head of a request (the request line and headers) is buffered before it is parsed, so
 * that all parts of a request can be slices of one buffer. */

#include <assert.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_relay.h"
#include "server/api/http/http_timeouts.h"

enum {
    /* Maximum size of the request line and headers together. */
    HEAD_BYTES_MAX = HTTP_TARGET_BYTES_MAX + HTTP_HEADERS_BYTES_MAX,
    /* A chunked body, including chunk headers and extensions, may be this many times as large as
     * the body limit. */
    CHUNK_OVERHEAD_MAX = 8,
};

/* The headers that affect how the server treats a request. */
struct request_headers {
    unsigned hosts;
    struct slice expect;
    bool has_expect;
    bool has_tenant_header; /* There is an X-Consul-Namespace or X-Consul-Partition header. */
    bool has_accept_encoding;
    bool gzip; /* The first Accept-Encoding header accepts gzip. */
};

static void parser_on_header(void *context, struct slice name, struct slice value)
{
    struct request_headers *headers = context;

    if (slice_equal_nocase(name, SLICE_LITERAL("host"))) {
        headers->hosts++;
    } else if (slice_equal_nocase(name, SLICE_LITERAL("expect"))) {
        headers->has_expect = true;
        headers->expect = value;
    } else if (slice_equal_nocase(name, SLICE_LITERAL("x-consul-namespace")) ||
               slice_equal_nocase(name, SLICE_LITERAL("x-consul-partition"))) {
        headers->has_tenant_header = true;
    } else if (slice_equal_nocase(name, SLICE_LITERAL("accept-encoding")) &&
               !headers->has_accept_encoding) {
        headers->has_accept_encoding = true;
        headers->gzip = http_gzip_accepted(value);
    }
}

static void parser_on_body(void *context, struct slice bytes)
{
    struct http_conn *conn = context;

    if (conn->private.relay != NULL && conn->state == HTTP_CONN_BODY) {
        http_relay_add(conn, bytes.data, bytes.size);
        conn->body_bytes += bytes.size;
    } else if (conn->spool != NULL) {
        http_spool_add(conn->spool, bytes.data, bytes.size);
        conn->body_bytes += bytes.size;
    } else if (conn->state == HTTP_CONN_BODY) {
        /* Remove the chunk headers in place. The decoded body is never longer than the raw input,
         * so this cannot overwrite unparsed bytes. */
        char *to = conn->in.data + conn->head_bytes + conn->body_bytes;

        assert(to <= bytes.data);
        memmove(to, bytes.data, bytes.size);
        conn->body_bytes += bytes.size;
    }
}

static enum http_method method_from(const char *name)
{
    static const struct {
        const char *name;
        enum http_method method;
    } methods[] = {
        {"GET", HTTP_METHOD_GET},   {"PUT", HTTP_METHOD_PUT},
        {"POST", HTTP_METHOD_POST}, {"DELETE", HTTP_METHOD_DELETE},
        {"HEAD", HTTP_METHOD_HEAD}, {"OPTIONS", HTTP_METHOD_OPTIONS},
    };

    for (size_t i = 0; i < ARRAY_COUNT(methods); i++) {
        if (strcmp(name, methods[i].name) == 0) {
            return methods[i].method;
        }
    }
    return HTTP_METHOD_OTHER;
}

void http_conn_refuse(struct http_conn *conn, int status, const char *text)
{
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    http_request_set_phase(&conn->request, HTTP_PHASE_RESPONDED);
    http_archive_release(conn);
    http_reply_refuse(conn, status, text);
}

/* Fills the request from a complete head. Returns 0, or the status with which to reject it. */
static int conn_parse_head(struct http_conn *conn, struct request_headers *headers,
                           const char **text)
{
    const struct http_request_options options = {
        .line_bytes_max = HTTP_TARGET_BYTES_MAX + HTTP_METHOD_BYTES_MAX,
        .headers_max = HTTP_HEADERS_COUNT_MAX,
        .on_header = parser_on_header,
        .context = headers,
    };
    struct http_request *request = &conn->request;
    struct http_request_head head;
    const int status = http_parser_begin_request(
        &conn->parser, slice_from(conn->in.data, conn->head_bytes), &options, &head, text);

    if (status != 0) {
        return status;
    }
    assert(head.method.size < sizeof(conn->method));
    memcpy(conn->method, head.method.data, head.method.size);
    conn->method[head.method.size] = '\0';
    conn->url = head.target;
    conn->complete = head.complete;
    conn->http_1_0 = head.http_1_0;
    conn->keep_alive = head.keep_alive;
    if (!conn->http_1_0 && headers->hosts != 1) {
        *text = headers->hosts == 0 ? "400 Bad Request: missing required Host header"
                                    : "400 Bad Request: too many Host headers";
        return 400;
    }
    *text = "400 Bad Request";
    if (conn->http_1_0 && head.chunked) {
        return 400;
    }
    conn->expects_continue = headers->has_expect && !conn->http_1_0;
    if (conn->expects_continue &&
        !slice_equal_nocase(headers->expect, SLICE_LITERAL("100-continue"))) {
        *text = NULL;
        return 417;
    }
    request->method = method_from(conn->method);
    conn->no_body = request->method == HTTP_METHOD_HEAD;
    if (conn->no_body && head.content_length > 0) {
        /* Reject a HEAD request with a body, as Go does. A proxy might treat the body as the next
         * request. */
        return 400;
    }
    request->has_content_length = head.has_content_length;
    request->content_length = head.content_length;
    request->chunked = head.chunked;
    return http_request_parse_target(request, conn->url);
}

static void conn_begin_request(struct http_conn *conn)
{
    struct http_request_private *private = &conn->private;

    http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
    private->known = false;
    private->authenticating = false;
    private->parsed = false;
    private->timed_out = false;
    private->changed = false;
    private->min_index = 0;
    private->wait_ms = 0;
    conn->request.cancelled = false;
    conn->request.body = SLICE_EMPTY;
    conn->request.rest = SLICE_EMPTY;
    conn->close_after = false;
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    conn->deadline_ms = UINT64_MAX;
}

/* Starts reading the body of a request that has passed its checks, or calls the handler. */
static void conn_begin_body(struct http_conn *conn)
{
    struct http_request *request = &conn->request;

    http_classify_caller(conn, false);
    /* Handlers use the body only for PUT, POST and some DELETE requests. For any other request, the
     * handler is called without waiting for a body. */
    const struct http_route *route = conn->private.route;
    const bool wants_body =
        request->method == HTTP_METHOD_PUT || request->method == HTTP_METHOD_POST ||
        (request->method == HTTP_METHOD_DELETE && (route->deletes_body || route->relayed));

    if (wants_body && !http_archive_admit(request)) {
        return;
    }
    if (conn->complete && conn->spool != NULL) {
        http_spool_end(conn);
        return;
    }
    if (conn->complete || !wants_body) {
        http_route_dispatch(request);
        return;
    }
    if (route->relayed && http_relay_streams(request)) {
        if (!http_relay_begin(request)) {
            return;
        }
    } else if (request->content_length > http_route_body_max(request)) {
        http_reply_too_large(request, request->content_length);
        return;
    } else {
        http_request_set_phase(&conn->request, HTTP_PHASE_BODY);
    }
    http_conn_set_state(conn, HTTP_CONN_BODY);
    conn->rate_bytes = 0;
    http_conn_set_deadline(conn, http_body_ms(conn));
    if (conn->expects_continue && conn->in.size == conn->head_bytes &&
        /* If this client agent forwards the request, the "100 Continue" comes from the server that
         * receives it. */
        conn->private.relay == NULL) {
        const uv_buf_t interim = stream_part(HTTP_CONTINUE);

        /* These 25 bytes fit in an empty socket buffer. If the write fails anyway, the client sends
         * the body after its own timeout or disconnects. */
        (void)stream_try_write(&conn->stream, &interim, 1);
    }
}

/* Handles a complete head. It rejects the request, responds immediately, starts reading the body,
 * or calls the handler. */
static void conn_take_request(struct http_conn *conn)
{
    struct http_request *request = &conn->request;
    struct request_headers headers = {0};
    const char *text = NULL;

    conn->private.bad_query = false;
    const int status = conn_parse_head(conn, &headers, &text);

    if (status != 0) {
        http_conn_refuse(conn, status, text);
        return;
    }
    http_classify_head(conn);
    if (!http_quota_check(conn)) {
        return;
    }
    conn->end = conn->head_bytes;
    conn_begin_request(conn);
    conn->private.gzip = headers.gzip;
    conn->private.has_tenant_header = headers.has_tenant_header;
    if (http_route_check(request)) {
        conn_begin_body(conn);
    }
}

void http_conn_authenticated(struct http_conn *conn)
{
    conn->private.authenticating = false;
    if (!conn->private.route->relayed && !http_route_check_params(&conn->request)) {
        return;
    }
    if (!conn->complete) {
        /* The part of the body that has arrived meanwhile is in conn->ahead. */
        http_conn_shift(conn, 0);
    }
    if (conn->in.failed) {
        conn->close_after = true;
        http_reply_error(&conn->request, 500, "out of memory");
    } else {
        conn_begin_body(conn);
    }
    if (conn->state == HTTP_CONN_BODY) {
        http_conn_resume(conn);
    }
}

static bool conn_step_head(struct http_conn *conn)
{
    if (conn->head_bytes == 0 && conn->scanned == 0) {
        /* An empty line before a request is skipped (RFC 9112 2.2). */
        const size_t blank = http_empty_line_bytes(buffer_slice(&conn->in));

        if (blank > 0) {
            http_conn_shift(conn, blank);
        }
    }
    if (conn->in.size == 0 || (conn->in.size == 1 && conn->in.data[0] == '\r')) {
        return false; /* The input is empty or only the CR of an empty line. */
    }
    const bool first = conn->scanned == 0;
    const size_t bytes_max =
        http_limit_or(conn, conn->http->options.limits.head_bytes_max, HEAD_BYTES_MAX);

    conn->head_bytes = http_head_find(buffer_slice(&conn->in), &conn->scanned);
    if (conn->head_bytes > 0 && conn->head_bytes <= bytes_max) {
        conn_take_request(conn);
        return true;
    }
    if (conn->in.size > bytes_max) {
        http_conn_refuse(conn, 431, "431 Request Header Fields Too Large");
        return true;
    }
    /* This byte begins a TLS handshake, whose sender would wait here until a timeout. */
    if (conn->in.data[0] == '\x16') {
        http_conn_refuse(conn, 400, "400 Bad Request: this port does not use TLS");
        return true;
    }
    if (first) {
        http_conn_set_deadline(conn, http_header_ms(conn));
    }
    return false;
}

/* Returns the offset in `in` at which new body bytes arrive. New bytes follow the earlier body
 * bytes, unless the earlier ones have already been written to a file or forwarded to a server. */
static size_t conn_body_at(const struct http_conn *conn)
{
    const bool keeps = conn->spool == NULL && conn->private.relay == NULL;

    return conn->head_bytes + (keeps ? conn->body_bytes : 0);
}

/* Dispatches the request, or finishes spooling or forwarding it, once its body is complete. */
static void conn_body_end(struct http_conn *conn)
{
    if (conn->private.relay != NULL) {
        http_relay_end(conn);
        return;
    }
    if (conn->spool != NULL) {
        http_spool_end(conn);
        return;
    }
    conn->request.body = (struct slice){conn->in.data + conn->head_bytes, conn->body_bytes};
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
    conn->deadline_ms = UINT64_MAX;
    http_route_dispatch(&conn->request);
}

/* Accounts for `count` newly parsed body bytes, including chunk headers. */
static void conn_body_progress(struct http_conn *conn, size_t count)
{
    conn->rate_bytes += count;
    if (conn->rate_bytes >= HTTP_RATE_BYTES) {
        conn->rate_bytes = 0;
        http_conn_set_deadline(conn, http_body_ms(conn));
    }
    if (conn->private.relay != NULL) {
        http_relay_step(conn);
    } else if (conn->spool != NULL) {
        http_spool_step(conn);
    }
}

/* Parses the body bytes received so far. Returns true if the connection's state has changed because
 * the body is complete or was rejected. */
static bool conn_step_body(struct http_conn *conn)
{
    const bool drain = conn->state == HTTP_CONN_DRAIN;
    const size_t fed = conn_body_at(conn);
    const uint64_t limit = drain                         ? HTTP_DRAIN_BYTES_MAX
                           : conn->private.relay != NULL ? HTTP_BODY_UNLIMITED
                                                         : http_route_body_max(&conn->request);
    const size_t count = conn->in.size - fed;

    if (count == 0) {
        return false;
    }
    struct slice input = slice_from(conn->in.data + fed, count);
    const enum http_parse_result result =
        http_parser_feed(&conn->parser, &input, parser_on_body, conn);

    if (result == HTTP_PARSE_COMPLETE) {
        conn->complete = true;
        conn->end = conn->in.size - input.size;
        assert(conn->end >= conn_body_at(conn));
    } else if (result == HTTP_PARSE_MALFORMED) {
        conn->close_after = true;
        if (drain) {
            http_conn_linger(conn);
        } else {
            http_conn_refuse(conn, 400, "400 Bad Request: malformed body");
        }
        return true;
    }
    if (!drain && conn->body_bytes > limit) {
        http_conn_set_state(conn, HTTP_CONN_BUSY);
        http_request_set_phase(&conn->request, HTTP_PHASE_HANDLER);
        conn->close_after = true;
        http_reply_too_large(&conn->request, conn->body_bytes);
        return true;
    }
    if (!conn->complete) {
        conn->in.size = conn_body_at(conn);
        conn->raw_bytes += count;
        if (conn->raw_bytes > limit * CHUNK_OVERHEAD_MAX + HTTP_READ_BYTES) {
            http_conn_close(conn);
            return false;
        }
        conn_body_progress(conn, count);
        return false;
    }
    if (drain) {
        http_conn_next(conn);
    } else {
        conn_body_end(conn);
    }
    return true;
}

static bool conn_step(struct http_conn *conn)
{
    if (conn->unread_bytes > 0) {
        return false;
    }
    switch (conn->state) {
    case HTTP_CONN_HEAD:
        return conn_step_head(conn);
    case HTTP_CONN_BODY:
    case HTTP_CONN_DRAIN:
        return conn_step_body(conn);
    case HTTP_CONN_BUSY:
    case HTTP_CONN_WRITE:
    case HTTP_CONN_LINGER:
    case HTTP_CONN_CLOSED:
        return false;
    }
    return false;
}

void http_conn_enter(struct http_conn *conn)
{
    conn->entered++;
}

void http_conn_leave(struct http_conn *conn)
{
    assert(conn->entered > 0);
    conn->entered--;
    if (conn->entered == 0) {
        http_conn_advance(conn);
        http_conn_maybe_free(conn);
    }
}

/* Handles the end of the client's input, after everything before it has been parsed. */
static void conn_end_input(struct http_conn *conn)
{
    switch (conn->state) {
    case HTTP_CONN_HEAD:
        if (conn->in.size > 0) {
            http_conn_refuse(conn, 400, "400 Bad Request");
        } else {
            http_conn_close(conn);
        }
        break;
    case HTTP_CONN_BODY:
        http_conn_refuse(conn, 400, "400 Bad Request: unexpected end of the body");
        break;
    case HTTP_CONN_DRAIN:
        http_conn_close(conn);
        break;
    case HTTP_CONN_BUSY:
        http_sequence_end_input(&conn->request);
        if (http_conn_sleeps(conn)) {
            /* The request is in a long wait, such as a blocking query, and the client has closed
             * its sending side. That looks the same as a disconnect, so assume that the client has
             * left. */
            http_conn_close(conn);
        }
        break;
    case HTTP_CONN_WRITE:
    case HTTP_CONN_LINGER:
    case HTTP_CONN_CLOSED:
        break;
    }
}

void http_conn_advance(struct http_conn *conn)
{
    bool more = true;

    conn->entered++;
    while (more) {
        more = conn_step(conn);
    }
    conn->entered--;
    if (conn->eof && conn->unread_bytes == 0) {
        conn_end_input(conn);
    }
}

void http_conn_shrink(struct http_conn *conn)
{
    http_conn_shift(conn, conn->complete ? conn->end : conn->head_bytes);
    conn->request.body = SLICE_EMPTY;
    conn->head_bytes = 0;
    conn->body_bytes = 0;
    conn->end = 0;
    budget_force(&conn->charge, http_conn_cost(conn));
}
