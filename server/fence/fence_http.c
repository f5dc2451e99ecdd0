/* The requests of a fence and its hook to the agent, and to Patroni. */

#include "server/fence/fence_http.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/un.h>

#include "kv/util/percent.h"
#include "server/base/text.h"
#include "server/net/http/http_writer.h"
#include "server/net/tls.h"

enum {
    RESPONSE_BYTES_MAX = 32 << 20,
    KEPT_BYTES_MAX = 256 << 10, /* A larger buffer is freed after each response. */
    QUOTED_BYTES_MAX = 200,
};

static void disconnect(struct fence_http *http)
{
    resolve_cancel(http->lookup);
    http->lookup = NULL;
    if (http->stream != NULL) {
        stream_close(http->stream);
        http->stream->context = NULL;
        http->stream = NULL;
    }
}

static void finish(struct fence_http *http, int status)
{
    http->running = false;
    (void)uv_timer_stop(&http->timer);
    http->done(http, status);
    if (http->response.body.capacity > KEPT_BYTES_MAX) {
        buffer_deinit(&http->response.body);
    }
}

static void on_timer(uv_timer_t *timer)
{
    struct fence_http *http = timer->data;

    if (http->error == UV_ETIMEDOUT) {
        (void)errmsg_fail(&http->problem, "no response from %s", http->endpoint->host);
    }
    disconnect(http);
    http->failures++;
    finish(http, http->error);
}

/* Closes the connection, and lets the timer end a running request. */
static void fail(struct fence_http *http, int error, const char *cause)
{
    (void)errmsg_fail(&http->problem, "%s: %s", http->endpoint->host,
                      cause != NULL          ? cause
                      : http->stream != NULL ? stream_strerror(http->stream, error)
                                             : uv_strerror(error));
    disconnect(http);
    if (http->running) {
        http->error = error;
        (void)uv_timer_start(&http->timer, on_timer, 0, 0);
    }
}

static void send_request(struct fence_http *http)
{
    const int rc = stream_send(http->stream, &http->request);

    http->request = (struct buffer){0};
    if (rc != 0) {
        fail(http, rc, NULL);
    }
}

static void on_ready(struct stream *stream, int status)
{
    if (status == 0) {
        status = stream_read_start(stream);
    }
    if (status == 0) {
        send_request(stream->context);
    } else {
        fail(stream->context, status, NULL);
    }
}

static void on_connect(struct stream *stream, int status)
{
    struct fence_http *http = stream->context;

    if (status == 0 && http->endpoint->tls) {
        struct tls *tls =
            http->tls ? tls_check_new(http->tls, http->endpoint->host, http->skip_verify) : NULL;

        if ((status = tls != NULL ? stream_secure(stream, tls) : UV_ENOMEM) == 0) {
            return;
        }
    }
    on_ready(stream, status);
}

static uv_buf_t on_alloc(struct stream *stream)
{
    static char input[16 * 1024];

    (void)stream;
    return uv_buf_init(input, sizeof(input));
}

static void on_read(struct stream *stream, ssize_t count)
{
    struct fence_http *http = stream->context;
    struct http_response *response = &http->response;
    const char *problem = NULL;

    if (!http->running) {
        if (count != 0) {
            disconnect(http);
        }
        return;
    }
    if (count == UV_EOF) {
        (void)http_response_end(response);
    } else if (count >= 0 &&
               !http_response_feed(response, slice_from(on_alloc(stream).base, (size_t)count),
                                   &problem)) {
        return;
    }
    if (!response->complete || response->body.failed) {
        fail(http, count < 0 ? (int)count : UV_EPROTO, count < 0 ? NULL : "malformed response");
        return;
    }
    const struct slice head = http_response_head(response);

    if (count < 0 || http_head_closes(head) ||
        !slice_starts_with(head, SLICE_LITERAL("HTTP/1.1"))) {
        disconnect(http);
    }
    finish(http, (int)http_response_status(response));
}

static void on_close(struct stream *stream)
{
    free(stream);
}

static void connect_to(struct fence_http *http, const struct sockaddr *address)
{
    static const struct stream_handlers handlers = {.on_connect = on_connect,
                                                    .on_secure = on_ready,
                                                    .on_alloc = on_alloc,
                                                    .on_read = on_read,
                                                    .on_close = on_close};
    const int rc = (http->stream = malloc(sizeof(*http->stream))) == NULL
                       ? UV_ENOMEM
                       : stream_connect(http->stream, http->timer.loop, address, &handlers, http);

    if (rc != 0) {
        fail(http, rc, NULL);
    }
}

static void on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct fence_http *http = context;

    http->lookup = NULL;
    if (status == 0) {
        connect_to(http, &result->addresses[http->failures % result->count].any);
    } else {
        fail(http, status, resolve_strerror(status));
    }
}

void fence_http_init(struct fence_http *http, uv_loop_t *loop)
{
    (void)uv_timer_init(loop, &http->timer); /* It cannot fail. */
    http->timer.data = http;
}

static void put_request(struct fence_http *http, struct slice path, const struct buffer *body)
{
    const struct fence_endpoint *endpoint = http->endpoint;
    struct buffer *out = &http->request;

    buffer_clear(out);
    /* The servers give this User-Agent the priority of Patroni's own requests. */
    buffer_printf(out, "%s %.*s HTTP/1.1\r\nUser-Agent: Patroni/fence\r\n",
                  body != NULL ? "PUT" : "GET", (int)path.size, path.data);
    if (endpoint->port == 0) {
        buffer_append_text(out, "Host: localhost\r\n");
    } else {
        buffer_printf(out, strchr(endpoint->host, ':') ? "Host: [%s]:%u\r\n" : "Host: %s:%u\r\n",
                      endpoint->host, endpoint->port);
    }
    if (http->token != NULL && http->token[0] != '\0') {
        http_put_header_text(out, "X-Consul-Token", http->token);
    }
    if (body != NULL) {
        buffer_printf(out, "Content-Length: %zu\r\n\r\n", body->size);
        buffer_append_slice(out, buffer_slice(body));
        out->failed |= body->failed;
    } else {
        buffer_append_text(out, "\r\n");
    }
}

void fence_http_start(struct fence_http *http, const struct buffer *path, const struct buffer *body,
                      uint64_t timeout_ms)
{
    const struct fence_endpoint *endpoint = http->endpoint;

    if (http->running) {
        disconnect(http);
    }
    http->running = true;
    http->error = UV_ETIMEDOUT;
    (void)uv_timer_start(&http->timer, on_timer, timeout_ms, 0);
    http_response_begin(&http->response, false, RESPONSE_BYTES_MAX, RESPONSE_BYTES_MAX);
    put_request(http, buffer_slice(path), body);
    if (path->failed || http->request.failed) {
        fail(http, UV_ENOMEM, "cannot build the request");
    } else if (http->stream != NULL) {
        send_request(http);
    } else if (endpoint->port == 0) {
        struct sockaddr_un address = {.sun_family = AF_UNIX};

        (void)slice_copy_text(slice_from_text(endpoint->host), address.sun_path,
                              sizeof(address.sun_path)); /* The file's parser has checked it. */
        connect_to(http, (const struct sockaddr *)&address);
    } else if ((http->lookup = resolve_start(http->timer.loop, endpoint->host, endpoint->port,
                                             on_resolved, http)) == NULL) {
        fail(http, UV_ENOMEM, NULL);
    }
}

/* --- the agent --- */

bool fence_http_load_tls(const struct fence_file *file, struct fence_http *http, struct errmsg *err)
{
    struct tls_context *tls = NULL;
    const struct tls_options options = {
        .own_authorities = file->tls_skip_verify,
        .ca_file = file->ca_file[0] != '\0' ? file->ca_file : NULL,
        .certificate_file = file->cert_file[0] != '\0' ? file->cert_file : NULL,
        .key_file = file->key_file[0] != '\0' ? file->key_file : NULL};

    if (file->agent.tls && tls_context_new(&options, &tls, err) != 0) {
        return false;
    }
    if (http->tls == NULL) {
        http->tls = tls;
    } else if (tls != NULL) {
        tls_context_replace(http->tls, tls);
    }
    http->skip_verify = file->tls_skip_verify;
    return true;
}

void fence_http_list(struct fence_http *http, const struct fence_file *file, uint64_t index)
{
    struct buffer path = {0};
    uint64_t timeout_ms = FENCE_STORE_MS;

    buffer_append_text(&path, "/v1/kv/");
    percent_encode(&path, slice_from_text(file->prefix), PERCENT_UNRESERVED "/");
    buffer_append_text(&path, "/?recurse&consistent");
    if (index != 0) {
        buffer_printf(&path, "&index=%" PRIu64 "&wait=%dms", index, FENCE_WATCH_MS);
        timeout_ms += FENCE_WATCH_MS + FENCE_WATCH_MS / 16;
    }
    fence_http_start(http, &path, NULL, timeout_ms);
    buffer_deinit(&path);
}

enum fence_result fence_http_result(struct fence_http *http, int status)
{
    static const struct slice denial = SLICE_LITERAL("Permission denied");

    if (status < 0 || status == 200) {
        return status == 200 ? FENCE_DONE : FENCE_FAILED;
    }
    const struct slice body = text_trim(http_response_body(&http->response));

    (void)errmsg_fail(&http->problem, "status %d: %.*s", status,
                      (int)min_u64(body.size, QUOTED_BYTES_MAX), body.data);
    /* A transaction reports a denial like a failed condition. */
    return status == 403 || (status == 409 && body.size > 0 &&
                             memmem(body.data, body.size, denial.data, denial.size) != NULL)
               ? FENCE_DENIED
               : FENCE_FAILED;
}

enum fence_result fence_http_keys(struct fence_http *http, int status,
                                  const struct fence_file *file, struct fence_keys *keys)
{
    const struct http_response *response = &http->response;
    struct fence_keys parsed;

    if (status != 200 && status != 404) {
        return fence_http_result(http, status);
    }
    /* The servers do not tell a client without a token that they have hidden keys. */
    if (response->filtered || (status == 404 && response->denies && file->token[0] == '\0')) {
        (void)errmsg_fail(&http->problem, "the token may not read all keys below %s/",
                          file->prefix);
        return FENCE_DENIED;
    }
    if (!fence_keys_parse(file, status == 200 ? http_response_body(response) : SLICE_LITERAL("[]"),
                          http_response_index(response), &parsed, &http->problem)) {
        fence_keys_deinit(&parsed);
        return FENCE_FAILED;
    }
    fence_keys_deinit(keys);
    *keys = parsed;
    return FENCE_DONE;
}
