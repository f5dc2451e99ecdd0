/* Composes responses. The status line, headers and body are passed to the connection in one write.
 * Header names are capitalized as Go does it. */

#include <assert.h>
#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "kv/util/units.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/base/redact.h"

static const char TEXT_PLAIN[] = "text/plain; charset=utf-8";
static const char APPLICATION_JSON[] = "application/json";

const char *http_reply_date(struct http_server *http)
{
    static const char days[] = "SunMonTueWedThuFriSat";
    static const char months[] = "JanFebMarAprMayJunJulAugSepOctNovDec";
    const time_t now = time(NULL);
    struct tm tm;

    if ((int64_t)now != http->date_s && gmtime_r(&now, &tm) != NULL) {
        http->date_s = (int64_t)now;
        /* strftime is avoided because its day and month names depend on the locale. */
        (void)snprintf(http->date, sizeof(http->date), "%.3s, %02d %.3s %04d %02d:%02d:%02d GMT",
                       days + (size_t)tm.tm_wday * 3, tm.tm_mday % 100,
                       months + (size_t)tm.tm_mon * 3, (tm.tm_year + 1900) % 10000,
                       tm.tm_hour % 100, tm.tm_min % 100, tm.tm_sec % 100);
    }
    return http->date;
}

static void put_meta(struct buffer *out, const struct http_meta *meta, bool denies)
{
    if (meta->effective != NULL) {
        http_put_header_text(out, "X-Consul-Effective-Consistency", meta->effective);
    }
    if (meta->index) {
        /* Send 1 instead of 0. A client passes this value back as ?index, and ?index=0 does not
         * block, so the client would poll in a busy loop. */
        http_put_header_number(out, "X-Consul-Index",
                               meta->index_value > 0 ? meta->index_value : 1);
    } else if (!meta->leader) {
        return;
    }
    http_put_header_text(out, "X-Consul-Knownleader", meta->known_leader ? "true" : "false");
    http_put_header_number(out, "X-Consul-Lastcontact", meta->last_contact_ms);
    /* Consul releases after 1.8 send these two headers, and dashboards and clients look for
     * them. */
    http_put_header_text(out, "X-Consul-Query-Backend", "blocking-query");
    http_put_header_text(out, "X-Consul-Default-Acl-Policy", denies ? "deny" : "allow");
}

/* Returns true if the connection closes after this response. */
static bool reply_closes(const struct http_conn *conn)
{
    /* Shutting down is a reason to close only for direct clients. The response to a forwarded
     * request is passed on to a client of the client agent, and that client's connection stays
     * open. */
    if (conn->close_after || !conn->keep_alive || (conn->http->draining && conn->agent == NULL) ||
        http_conn_ends(conn) || http_conn_body_is_uncertain(conn)) {
        return true;
    }
    /* Close the connection rather than read a large body that the handler did not need. */
    return !conn->complete && conn->request.has_content_length &&
           conn->request.content_length > HTTP_DRAIN_BYTES_MAX;
}

static void put_connection(struct buffer *out, struct http_conn *conn)
{
    conn->close_after = reply_closes(conn);
    if (conn->close_after) {
        http_put_header_text(out, "Connection", "close");
    } else if (conn->http_1_0) {
        http_put_header_text(out, "Connection", "keep-alive");
    }
    http_put_header_text(out, "Date", http_reply_date(conn->http));
}

static void put_end(struct buffer *out, struct http_conn *conn, size_t body_bytes)
{
    put_connection(out, conn);
    http_put_head_end_sized(out, body_bytes);
}

/* Writes the status line and all headers except Connection, Date and the body length to
 * http->out. */
static void put_head(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta)
{
    struct http_conn *conn = request->conn;
    struct http_server *http = conn->http;
    struct buffer *out = &http->out;

    buffer_clear(out);
    http_quota_note_response(request->conn, status);
    conn->private.status = (uint16_t)status;
    http_put_status_line(out, conn->http_1_0, status);
    if (content_type != NULL) {
        http_put_header_text(out, "Content-Type", content_type);
    }
    if (request->private->known) {
        http_put_header_text(out, "Vary", "Accept-Encoding");
        if (http_translates(request)) {
            http_put_header_text(out, "X-Consul-Translate-Addresses", "true");
        }
    }
    buffer_append_slice(out, buffer_slice(&http->response_headers));
    if (meta != NULL) {
        put_meta(out, meta, http->options.acl->enabled && !http->options.acl->allow);
    }
    buffer_append_slice(out, buffer_slice(&request->private->headers));
}

/* Composes and sends a response. The body is either `text`, which is copied, or `large`, which is
 * referenced. */
static void reply_compose(struct http_request *request, int status, const char *content_type,
                          const struct http_meta *meta, struct slice text, struct http_body *large)
{
    struct http_conn *conn = request->conn;
    struct buffer *out = &conn->http->out;

    assert(request->private->phase == HTTP_PHASE_HANDLER);
    assert(large == NULL || text.size == 0);
    put_head(request, status, content_type, meta);
    put_end(out, conn, large != NULL ? large->bytes.size : text.size);
    if (conn->no_body) {
        large = NULL;
    } else {
        buffer_append_slice(out, text);
    }
    if (out->failed || (large != NULL && large->bytes.failed) || request->private->headers.failed) {
        /* Memory ran out, so closing the connection is the only way to signal the failure. */
        conn->close_after = true;
        buffer_clear(out);
        large = NULL;
    }
    http_request_finish(request);
    http_conn_send(conn, buffer_slice(out), large);
}

static void reply_compose_body(struct http_request *request, int status, const char *content_type,
                               const struct http_meta *meta, struct http_body *body)
{
    if (body->bytes.size <= HTTP_COPY_BYTES_MAX && !body->bytes.failed) {
        reply_compose(request, status, content_type, meta, buffer_slice(&body->bytes), NULL);
    } else {
        reply_compose(request, status, content_type, meta, SLICE_EMPTY, body);
    }
}

/* --- gzip --- */

bool http_reply_takes_gzip(const struct http_request *request, size_t body_bytes)
{
    const struct http_client *client = request->conn->client;

    return request->private->gzip &&
           (body_bytes <= HTTP_GZIP_LOCAL_BYTES_MAX || client == NULL || !client->local);
}

bool http_reply_compresses(const struct http_request *request, size_t body_bytes)
{
    /* Go's clients always ask for gzip. With Consul, that costs only the local agent's time, and
     * the data crosses the network uncompressed. */
    return http_reply_takes_gzip(request, body_bytes) && !request->conn->on_loopback;
}

/* Returns true if the response should be compressed. Like Consul, this compresses all responses of
 * endpoints, whatever their status. An empty body is the exception. */
static bool reply_gzips(const struct http_request *request, size_t body_bytes)
{
    return http_reply_compresses(request, body_bytes) && request->private->known &&
           body_bytes > 0 && !request->private->headers.failed;
}

/* Compresses `body` into http->packed in a single call. Returns false if the body is too large,
 * memory runs out, or this event loop iteration has used up its time for compression. */
static bool reply_pack(struct http_server *http, struct slice body)
{
    /* uv_now is constant within an event loop iteration, so a new value starts a new time
     * budget. */
    const uint64_t now_ms = uv_now(http->loop);

    if (http->gzip_iteration_ms != now_ms) {
        http->gzip_iteration_ms = now_ms;
        http->gzip_iteration_ns = 0;
    }
    if (body.size > HTTP_GZIP_WHOLE_BYTES_MAX ||
        http->gzip_iteration_ns >= (uint64_t)HTTP_ITERATION_US_MAX * NS_PER_US) {
        return false;
    }
    const uint64_t began_ns = uv_hrtime();

    buffer_clear(&http->packed);
    const bool packed = http_gzip_whole(&http->gzip, body, &http->packed);

    http->gzip_iteration_ns += uv_hrtime() - began_ns;
    return packed;
}

/* Sends the body with gzip, if the client is to get that. Returns false if nothing was sent, in
 * which case the caller sends the body uncompressed. The compressed form is cached in `body` for
 * other requests that share the body. */
static bool reply_send_packed(struct http_request *request, int status, const char *content_type,
                              const struct http_meta *meta, struct http_body *body)
{
    struct http_server *http = request->conn->http;

    if (body->packed == NULL && reply_gzips(request, body->bytes.size)) {
        if (!reply_pack(http, buffer_slice(&body->bytes))) {
            return http_chunks_body(request, status, content_type, meta, body);
        }
        body->packed = http_body_new(&http->packed);
    }
    if (body->packed == NULL || !http_reply_takes_gzip(request, body->bytes.size)) {
        return false;
    }
    http_add_header(request, "Content-Encoding", "gzip");
    reply_compose_body(request, status, content_type, meta, body->packed);
    return true;
}

/* Like reply_send_packed, for a short body that is copied. */
static bool reply_send_packed_text(struct http_request *request, int status,
                                   const char *content_type, const struct http_meta *meta,
                                   struct slice text)
{
    struct http_server *http = request->conn->http;

    if (reply_pack(http, text)) {
        http_add_header(request, "Content-Encoding", "gzip");
        reply_compose(request, status, content_type, meta, buffer_slice(&http->packed), NULL);
        return true;
    }
    struct buffer copy = {0};

    buffer_append_slice(&copy, text);
    struct http_body *body = copy.failed ? NULL : http_body_new(&copy);
    const bool sent = body != NULL && http_chunks_body(request, status, content_type, meta, body);

    http_body_unref(body);
    buffer_deinit(&copy);
    return sent;
}

/* --- bodies --- */

/* Appends the permission that the request's token lacks, if it is known, and the quoted name of its
 * resource. Each of the two follows its label. */
static void put_denial(struct buffer *out, const struct caller *caller, const char *label,
                       const char *name_label)
{
    const struct caller_denial *denial = caller_last_denial(caller);

    if (denial == NULL) {
        return;
    }
    buffer_append_text(out, label);
    caller_put_permission(out, denial);
    /* The name of an unnamed resource is the rest of the path, which may be a secret. */
    if (caller_resource_is_named(denial->resource)) {
        buffer_printf(out, "%s\"", name_label);
        redact_append(out, slice_from(denial->name, denial->name_size));
        buffer_append_char(out, '"');
    }
}

/* Cuts `*error` off where it quotes the value of a query parameter literally. Returns whether the
 * query has any value, which the error might also quote in part or escaped. */
static bool reply_cut_values(const struct http_request *request, struct slice *error)
{
    bool any = false;

    for (size_t i = 0; i < request->param_count; i++) {
        const struct slice value = request->params[i].value;
        const char *at =
            value.size == 0 ? NULL : memmem(error->data, error->size, value.data, value.size);

        any = any || value.size > 0;
        /* A value of a few letters can occur by chance inside one of the error's own words. */
        if (at != NULL && (at == error->data || !isalpha((unsigned char)at[-1]))) {
            error->size = (size_t)(at - error->data);
        }
    }
    return any;
}

static void reply_note_denial(const struct http_request *request)
{
    enum { REMEMBERED_MS = 30 * 1000 }; /* Three times Patroni's default loop_wait. */
    struct http_server *http = request->conn->http;
    struct buffer token = {0};

    if (!http_is_from_patroni(request) ||
        !slice_copy_text(http_journal_origin(request).text[JOURNAL_AGENT], http->denied.node,
                         sizeof(http->denied.node))) {
        return;
    }
    if (http_has_own_token(request)) {
        put_denial(&token, &request->caller, " with a token that lacks ", " on ");
    } else if (request->caller.permissions != NULL) {
        buffer_append_text(&token, " without a token");
    }
    (void)snprintf(http->denied.text, sizeof(http->denied.text), "%s%.*s", http->denied.node,
                   (int)token.size, buffer_slice(&token).data);
    http->denied_until_ms = uv_now(http->options.loop) + REMEMBERED_MS;
    buffer_deinit(&token);
}

const struct http_denied *http_server_denied_patroni(const struct http_server *http)
{
    return uv_now(http->options.loop) < http->denied_until_ms ? &http->denied : NULL;
}

/* Logs a failed request. To keep secrets out of the log, it omits the query, the secrets in
 * the path, and any error details that might quote a token, a key or a query parameter. */
static void reply_log_failure(const struct http_request *request, int status, struct slice error)
{
    static const struct rate lines = {.limited = true, .per_second = 1, .burst = 100};
    const struct caller *caller = &request->caller;
    const bool acl = slice_starts_with(request->path, SLICE_LITERAL("/v1/acl/"));
    /* The permission follows in fields of its own. */
    const bool lacks = status == 403 && caller_last_denial(caller) != NULL;
    const bool secret = reply_cut_values(request, &error) || acl || lacks ||
                        slice_starts_with(request->path, SLICE_LITERAL("/v1/agent/token/")) ||
                        slice_equal(request->path, SLICE_LITERAL("/v1/operator/keyring")) ||
                        memmem(error.data, error.size, " decode ", 8) != NULL;
    const struct slice accessor =
        caller->permissions == NULL ? SLICE_EMPTY : caller->permissions->accessor;
    const char *agent = http_agent_node(request);
    size_t error_size = 0;

    if (status == 403) {
        reply_note_denial(request);
    }
    if (!rate_take(&request->conn->http->failures, &lines, uv_hrtime())) {
        return;
    }
    while (error_size < error.size && error_size < LOG_TEXT_BYTES_MAX &&
           !(secret && strchr(":\"'", error.data[error_size]) != NULL)) {
        error_size++;
    }
    struct buffer denial = {0}, url = {0}, reason = {0};

    redact_uuids(&reason, slice_from(error.data, error_size));
    http_log_put_path(&url, request->path);
    if (status == 403) {
        put_denial(&denial, caller, " permission=", " resource=");
    }
    log_write(
        LOG_ERROR, "agent.http",
        "Request error: method=%s url=%.*s from=%s error=\"%.*s\" agent=%s accessorID=%.*s%.*s",
        request->conn->method, (int)url.size, buffer_slice(&url).data,
        http_journal_origin(request).text[JOURNAL_ADDRESS].data, (int)reason.size,
        buffer_slice(&reason).data, agent != NULL ? agent : "", (int)accessor.size, accessor.data,
        (int)denial.size, denial.size > 0 ? denial.data : "");
    buffer_deinit(&denial);
    buffer_deinit(&url);
    buffer_deinit(&reason);
}

static void reply_send_text(struct http_request *request, int status, const char *content_type,
                            const struct http_meta *meta, struct slice text)
{
    if (status >= 400 && status != 404 && content_type != NULL &&
        strcmp(content_type, TEXT_PLAIN) == 0) {
        reply_log_failure(request, status, text);
    }
    if (!reply_gzips(request, text.size) ||
        !reply_send_packed_text(request, status, content_type, meta, text)) {
        reply_compose(request, status, content_type, meta, text, NULL);
    }
}

void http_reply_body(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta, struct http_body *body)
{
    if (body == NULL) {
        reply_compose(request, status, content_type, meta, SLICE_EMPTY, NULL);
    } else if (body->bytes.failed ||
               !reply_send_packed(request, status, content_type, meta, body)) {
        reply_compose_body(request, status, content_type, meta, body);
    }
}

void http_reply_buffer(struct http_request *request, int status, const char *content_type,
                       const struct http_meta *meta, struct buffer *body)
{
    struct http_body *large;

    if (body->size <= HTTP_COPY_BYTES_MAX && !body->failed) {
        reply_send_text(request, status, content_type, meta, buffer_slice(body));
        return;
    }
    large = body->failed ? NULL : http_body_new(body);
    if (large == NULL) {
        buffer_clear(body);
        /* Memory ran out. Marking the headers as failed makes reply_compose close the connection
         * without a response. */
        request->private->headers.failed = true;
    }
    http_reply_body(request, status, content_type, meta, large);
    http_body_unref(large);
}

void http_reply_open(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta)
{
    struct http_conn *conn = request->conn;
    struct buffer *out = &conn->http->out;

    put_head(request, status, content_type, meta);
    if (conn->http_1_0) {
        conn->close_after = true;
    }
    put_connection(out, conn);
    http_put_head_end_streamed(out, !conn->http_1_0);
}

void http_reply_file(struct http_request *request, const char *content_type,
                     const struct http_meta *meta, int fd, uint64_t bytes)
{
    struct http_conn *conn = request->conn;
    struct http_file *file = http_file_new(conn, fd, bytes);

    if (file == NULL) {
        file_close_later(conn->http->loop, fd);
        http_reply_error(request, 500, "out of memory");
        return;
    }
    put_head(request, 200, content_type, meta);
    put_end(&conn->http->out, conn, bytes);
    const bool failed = conn->http->out.failed || request->private->headers.failed;

    http_request_finish(request);
    if (failed || conn->state == HTTP_CONN_CLOSED) {
        http_file_free(file);
        http_conn_close(conn);
        return;
    }
    conn->file = file;
    conn->slot_ms = uv_now(conn->http->loop);
    http_conn_send(conn, buffer_slice(&conn->http->out), NULL);
}

void http_reply(struct http_request *request, int status, const char *content_type,
                struct slice body)
{
    struct buffer copy = {0};

    if (body.size <= HTTP_COPY_BYTES_MAX) {
        reply_send_text(request, status, content_type, NULL, body);
        return;
    }
    buffer_append_slice(&copy, body);
    http_reply_buffer(request, status, content_type, NULL, &copy);
    buffer_deinit(&copy);
}

void http_reply_json_as(struct http_request *request, int status, const char *content_type,
                        struct slice json)
{
    struct buffer pretty = {0};

    if (!request->pretty) {
        http_reply(request, status, content_type, json);
        return;
    }
    json_indent(&pretty, json);
    http_reply_buffer(request, status, content_type, NULL, &pretty);
    buffer_deinit(&pretty);
}

void http_reply_json(struct http_request *request, struct slice json)
{
    http_reply_json_as(request, 200, APPLICATION_JSON, json);
}

void http_reply_json_take(struct http_request *request, struct buffer *json)
{
    if (json->failed) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
    } else {
        http_reply_json(request, buffer_slice(json));
    }
    buffer_deinit(json);
}

void http_reply_text(struct http_request *request, int status, struct slice text)
{
    http_reply(request, status, TEXT_PLAIN, text);
}

void http_reply_error(struct http_request *request, int status, const char *format, ...)
{
    char *text;
    va_list args;

    va_start(args, format);
    const int size = vasprintf(&text, format, args);
    va_end(args);
    if (size < 0) {
        http_reply_empty(request, status);
        return;
    }
    http_reply_text(request, status, (struct slice){.data = text, .size = (size_t)size});
    free(text);
}

void http_reply_empty(struct http_request *request, int status)
{
    http_reply(request, status, NULL, SLICE_EMPTY);
}

void http_reply_failure(struct http_request *request, unsigned flags, const char *text)
{
    const struct http_meta meta = {.index = true};
    struct buffer body = {0};

    buffer_append_text(&body, text);
    http_reply_buffer(request, 500, TEXT_PLAIN,
                      (flags & HTTP_READ_ERROR_HEADERS) != 0 ? &meta : NULL, &body);
    buffer_deinit(&body);
}

/* As with Go's http.Redirect, GET and HEAD get a short HTML body and other methods get none. */
void http_reply_redirect(struct http_request *request, struct slice location)
{
    static const char special[] = "&<>\"'";
    static const char *const entities[] = {"&amp;", "&lt;", "&gt;", "&#34;", "&#39;"};
    struct buffer body = {0};
    struct buffer *headers = &request->private->headers;
    const bool page = request->method == HTTP_METHOD_GET || request->method == HTTP_METHOD_HEAD;

    http_put_header(headers, SLICE_LITERAL("Location"), location);
    if (page) {
        buffer_append_text(&body, "<a href=\"");
        for (size_t i = 0; i < location.size; i++) {
            /* Escape as Go's htmlEscape does. The path is percent-encoded, but the query is raw
             * client input. */
            const char *found = memchr(special, location.data[i], sizeof(special) - 1);

            if (found != NULL) {
                buffer_append_text(&body, entities[found - special]);
            } else {
                buffer_append_char(&body, location.data[i]);
            }
        }
        buffer_append_text(&body, "\">Moved Permanently</a>.\n\n");
    }
    http_reply_buffer(request, 301, page ? "text/html; charset=utf-8" : NULL, NULL, &body);
    buffer_deinit(&body);
}

void http_reply_refuse(struct http_conn *conn, int status, const char *text)
{
    struct buffer *out = &conn->http->out;

    conn->close_after = true;
    conn->http_1_0 = false;
    buffer_clear(out);
    conn->private.status = (uint16_t)status;
    http_put_status_line(out, conn->http_1_0, status);
    if (text != NULL) {
        http_put_header_text(out, "Content-Type", TEXT_PLAIN);
    }
    buffer_append_slice(out, buffer_slice(&conn->http->response_headers));
    put_end(out, conn, text == NULL ? 0 : strlen(text));
    if (text != NULL) {
        buffer_append_text(out, text);
    }
    http_request_finish(&conn->request);
    http_conn_send(conn, buffer_slice(out), NULL);
}

void http_add_header(struct http_request *request, const char *name, const char *value)
{
    if (http_header_is_safe(name, value)) {
        http_put_header_text(&request->private->headers, name, value);
    }
}
