/* Performs blocking HTTP requests on a private event loop, and keeps the last connection. */

#include "server/cli/core/cli_exchange.h"

#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/wall.h"
#include "server/net/http/http_head.h"
#include "server/net/http/http_response.h"
#include "server/net/http/http_writer.h"
#include "server/net/resolve.h"
#include "server/net/stream.h"
#include "server/net/tls.h"

enum {
    EXCHANGE_CHUNK_BYTES = 256 * 1024,
    /* An older connection gets no further request. No peer closes it for idleness in this time,
     * which would fail a request that cannot be repeated. A long-running command also reads
     * renewed certificates and resolves the address again. */
    EXCHANGE_FRESH_MS = 1000,
    /* The time for a connection and its handshake, if the command has another address to try. */
    EXCHANGE_CONNECT_S = 5,
};

struct exchange {
    struct cli_endpoint endpoint;
    struct tls_context *tls; /* NULL for plain HTTP */
    uint64_t fresh_until_ms; /* monotonic_now_ms() */
    bool has_loop;           /* `loop` and `timer` are initialized. */
    bool spent;              /* The peer has closed the connection, or has sent unasked bytes. */
    uint64_t file_bytes;     /* bytes transferred from or to a file, for the progress line */
    uv_loop_t loop;
    uv_timer_t timer;
    struct stream stream;
    const struct cli_request *request;
    struct cli_response *response;
    struct http_response parser;
    struct stream_write write;
    bool connected;
    bool written;
    bool responded;
    bool closed;
    int status; /* libuv error that ended the request, or 0 */
    struct errmsg *err;
    char read_buffer[EXCHANGE_CHUNK_BYTES];
    char chunk[HTTP_CHUNK_BEFORE_BYTES + EXCHANGE_CHUNK_BYTES + HTTP_CHUNK_AFTER_BYTES];
};

static struct exchange *exchange_current; /* NULL if there is none */

/* --- event loop callbacks --- */

static void exchange_on_timer(uv_timer_t *timer)
{
    struct exchange *exchange = timer->data;

    exchange->status = UV_ETIMEDOUT;
}

/* Restarts the request's inactivity timeout. It is called whenever the request makes progress. */
static void exchange_moved(struct exchange *exchange)
{
    uint64_t silence_s =
        exchange->request->silence_s == 0 ? CLI_TIMEOUT_S : exchange->request->silence_s;

    if (!exchange->connected && exchange->endpoint.address_count > 1) {
        silence_s = min_u64(silence_s, EXCHANGE_CONNECT_S);
    }
    (void)uv_timer_start(&exchange->timer, exchange_on_timer, silence_s * 1000, 0);
}

static void exchange_on_connect(struct stream *stream, int status)
{
    struct exchange *exchange = stream->context;

    exchange->connected = status == 0;
    exchange->status = status;
}

static uv_buf_t exchange_on_alloc(struct stream *stream)
{
    struct exchange *exchange = stream->context;

    return uv_buf_init(exchange->read_buffer, sizeof(exchange->read_buffer));
}

/* Moves the received body bytes from the parser to the output file or the response buffer. Only the
 * body of a 200 response goes to the file, because any other body is an error message. */
static int exchange_take_body(struct exchange *exchange)
{
    struct slice body = http_response_body(&exchange->parser);
    const int fd = exchange->request->response_fd;
    const uint64_t bytes_max = exchange->request->file_bytes_max;

    if (!http_response_has_status(&exchange->parser) || body.size == 0) {
        return 0;
    }
    if (fd < 0 || http_response_status(&exchange->parser) != 200) {
        buffer_append_slice(&exchange->response->body, body);
        http_response_drop_body(&exchange->parser);
        return exchange->response->body.failed ||
                       exchange->response->body.size > CLI_RESPONSE_BYTES_MAX
                   ? errmsg_set(exchange->err, -1, "the response is too large")
                   : 0;
    }
    exchange->file_bytes += body.size;
    if (bytes_max > 0 && exchange->file_bytes > bytes_max) {
        return errmsg_set(exchange->err, -1,
                          "the response is too large for the temporary directory; set TMPDIR");
    }
    cli_progress(exchange->file_bytes / 1024, exchange->request->progress);
    if (fd == STDOUT_FILENO) {
        if (!cli_print_lines(body) || fflush(stdout) != 0) {
            return errmsg_set_errno(exchange->err, -1, "write");
        }
        body = SLICE_EMPTY;
    }
    while (body.size > 0) {
        const ssize_t count = write(fd, body.data, body.size);

        if (count < 0 && errno != EINTR) {
            return errmsg_set_errno(exchange->err, -1, "write");
        }
        if (count > 0) {
            body = slice_from(body.data + count, body.size - (size_t)count);
        }
    }
    http_response_drop_body(&exchange->parser);
    return 0;
}

static void exchange_on_read(struct stream *stream, ssize_t count)
{
    struct exchange *exchange = stream->context;
    const char *problem = NULL;

    exchange->spent |= count < 0 || (count > 0 && exchange->responded);
    if (exchange->responded || exchange->status != 0) {
        return;
    }
    if (count < 0) {
        exchange->responded = count == UV_EOF && http_response_end(&exchange->parser);
        exchange->status = exchange->responded ? 0 : (int)count;
        return;
    }
    exchange_moved(exchange);
    exchange->responded = http_response_feed(
        &exchange->parser, slice_from(exchange->read_buffer, (size_t)count), &problem);
    if (problem != NULL || exchange_take_body(exchange) != 0) {
        exchange->status = UV_ECANCELED;
        if (problem != NULL) {
            (void)errmsg_set(exchange->err, -1, "%s", problem);
        }
    }
}

static void exchange_on_written(struct stream_write *write, int status)
{
    struct exchange *exchange = write->context;

    /* A write error is ignored. A server that rejects a large body may respond and close early, and
     * the read callback reports the outcome. */
    (void)status;
    exchange->written = true;
    exchange_moved(exchange);
}

static void exchange_on_closed(struct stream *stream)
{
    ((struct exchange *)stream->context)->closed = true;
}

/* --- connecting and sending --- */

/* Runs the event loop until the condition holds or the request fails. */
#define exchange_await(exchange, condition)                                                        \
    while (!(condition) && (exchange)->status == 0) {                                              \
        (void)uv_run(&(exchange)->loop, UV_RUN_ONCE);                                              \
    }

static int exchange_try(struct exchange *exchange, const struct sockaddr *address)
{
    static const struct stream_handlers handlers = {
        .on_connect = exchange_on_connect,
        .on_secure = exchange_on_connect,
        .on_alloc = exchange_on_alloc,
        .on_read = exchange_on_read,
        .on_close = exchange_on_closed,
    };

    exchange->closed = false;
    exchange->status =
        stream_connect(&exchange->stream, &exchange->loop, address, &handlers, exchange);
    exchange_moved(exchange);
    exchange_await(exchange, exchange->connected);
    return exchange->status;
}

static void exchange_close(struct exchange *exchange)
{
    stream_close(&exchange->stream);
    while (!exchange->closed) {
        (void)uv_run(&exchange->loop, UV_RUN_ONCE);
    }
}

static int exchange_connect_local(struct exchange *exchange, const struct cli_endpoint *endpoint)
{
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    int rc = UV_ENAMETOOLONG;

    if (slice_copy_text(slice_from_text(endpoint->text), name.sun_path, sizeof(name.sun_path))) {
        rc = exchange_try(exchange, (const struct sockaddr *)&name);
    }
    return rc == 0 ? 0
                   : errmsg_set(exchange->err, -1, "dial unix %.120s: connect: %s", endpoint->text,
                                uv_strerror(rc));
}

static int exchange_connect_tcp(struct exchange *exchange, const struct cli_endpoint *endpoint)
{
    struct resolve_result found;
    uint64_t port;

    if (!decimal_parse(slice_from_text(endpoint->port), UINT16_MAX, &port)) {
        return errmsg_set(exchange->err, -1, "dial tcp: address %s: invalid port", endpoint->port);
    }
    int rc = resolve_blocking(endpoint->host, (uint16_t)port, &found);

    if (rc != 0) {
        return errmsg_set(exchange->err, -1, "dial tcp: lookup %.200s: %s", endpoint->host,
                          resolve_strerror(rc));
    }
    uv_update_time(&exchange->loop); /* The lookup does not count against the request's timeout. */
    for (size_t i = 0; i < found.count && !exchange->connected; i++) {
        if (i > 0) {
            exchange_close(exchange);
        }
        rc = exchange_try(exchange, &found.addresses[i].any);
    }
    return rc == 0 ? 0
                   : errmsg_set(exchange->err, -1, "dial tcp %.200s: connect: %s", endpoint->text,
                                uv_strerror(rc));
}

static int exchange_secure(struct exchange *exchange, const struct cli_endpoint *endpoint)
{
    struct tls *tls = tls_client_new(exchange->tls, endpoint->server_name, endpoint->skip_verify);

    exchange->connected = false;
    exchange->status = tls == NULL ? UV_ENOMEM : stream_secure(&exchange->stream, tls);
    exchange_await(exchange, exchange->connected);
    return exchange->status == 0 ? 0
                                 : errmsg_set(exchange->err, -1, "%s",
                                              stream_strerror(&exchange->stream, exchange->status));
}

/* Writes the bytes and waits until the write completes or the server has responded. */
static void exchange_write(struct exchange *exchange, struct slice bytes)
{
    const uv_buf_t part = stream_part(bytes);

    if (bytes.size == 0) {
        return;
    }
    exchange->written = false;
    if (exchange->status != 0 || exchange->responded) {
        return;
    }
    exchange->write = (struct stream_write){.on_written = exchange_on_written, .context = exchange};
    if (stream_write(&exchange->stream, &exchange->write, &part, 1) != 0) {
        /* The write failed because the server has closed the connection. It may have sent a
         * response first, so let the read callback report the outcome. */
        exchange->written = exchange->spent = true;
    }
    exchange_await(exchange, exchange->written || exchange->responded);
}

/* Sends the file with chunked encoding, so that its size need not be known in advance. */
static int exchange_write_file(struct exchange *exchange, int fd)
{
    char *chunk = exchange->chunk + HTTP_CHUNK_BEFORE_BYTES;
    ssize_t count = 1;

    while (count > 0 && exchange->status == 0 && !exchange->responded) {
        do {
            count = read(fd, chunk, EXCHANGE_CHUNK_BYTES);
        } while (count < 0 && errno == EINTR);
        if (count < 0) {
            return errmsg_set_errno(exchange->err, -1, "read");
        }
        cli_progress((exchange->file_bytes += (uint64_t)count) / 1024, exchange->request->progress);
        exchange_write(exchange, http_chunk_frame(exchange->chunk, (uint32_t)count));
    }
    return 0;
}

static int exchange_connect(struct exchange *exchange)
{
    const struct cli_endpoint *endpoint = &exchange->endpoint;
    /* libuv keeps descriptors from its first loop on, so the loop must not exist before a command
     * has had the chance to close those that it has inherited. */
    int rc = uv_loop_init(&exchange->loop);

    if (rc != 0) {
        return errmsg_set(exchange->err, -1, "dial: %s", uv_strerror(rc));
    }
    exchange->has_loop = true;
    (void)uv_timer_init(&exchange->loop, &exchange->timer); /* cannot fail */
    exchange->timer.data = exchange;
    rc = endpoint->local ? exchange_connect_local(exchange, endpoint)
                         : exchange_connect_tcp(exchange, endpoint);
    if (rc != 0) {
        return -1;
    }
    if (endpoint->secure && exchange_secure(exchange, endpoint) != 0) {
        /* The socket unit accepts connections even if the agent does not start. */
        exchange->response->handshake_failed = exchange->status != UV_ETIMEDOUT;
        return -1;
    }
    exchange->status = stream_read_start(&exchange->stream);
    return 0;
}

static int exchange_run(struct exchange *exchange, struct slice head)
{
    exchange->responded = false;
    exchange->file_bytes = 0;
    if (!exchange->connected && exchange_connect(exchange) != 0) {
        exchange->response->unreachable = true;
        return -1;
    }
    http_response_begin(&exchange->parser, false, SIZE_MAX / 2, UINT64_MAX);
    exchange_moved(exchange);
    exchange_write(exchange, head);
    exchange_write(exchange, exchange->request->body);
    if (exchange->request->body_fd >= 0 &&
        exchange_write_file(exchange, exchange->request->body_fd) != 0) {
        return -1;
    }
    exchange_await(exchange, exchange->responded);
    if (exchange->status != 0) {
        /* UV_ECANCELED means that the read callback has already set `err`. */
        return exchange->status == UV_ECANCELED ? -1
               : exchange->status == UV_EOF
                   ? errmsg_set(exchange->err, -1, "EOF")
                   : errmsg_set(exchange->err, -1, "%s",
                                stream_strerror(&exchange->stream, exchange->status));
    }
    exchange->response->status = (int)http_response_status(&exchange->parser);
    exchange->response->index = http_response_index(&exchange->parser);
    exchange->response->filtered = exchange->parser.filtered;
    exchange->response->denies = exchange->parser.denies;
    return 0;
}

/* --- keeping the connection --- */

static void exchange_end_loop(struct exchange *exchange)
{
    void (*const on_broken_pipe)(int) = signal(SIGPIPE, SIG_IGN);

    if (!exchange->closed) {
        exchange_close(exchange);
    }
    uv_close((uv_handle_t *)&exchange->timer, NULL);
    (void)uv_run(&exchange->loop, UV_RUN_DEFAULT);
    (void)uv_loop_close(&exchange->loop); /* All handles are closed, so this cannot fail. */
    (void)signal(SIGPIPE, on_broken_pipe);
}

void cli_disconnect(void)
{
    struct exchange *exchange = exchange_current;

    if (exchange == NULL) {
        return;
    }
    exchange_current = NULL;
    if (exchange->has_loop) {
        exchange_end_loop(exchange);
    }
    http_response_deinit(&exchange->parser);
    tls_context_free(exchange->tls);
    free(exchange);
}

void cli_leave_connection(void)
{
    struct exchange *exchange = exchange_current;

    if (exchange == NULL || !exchange->has_loop) {
        return;
    }
    /* The loop is abandoned, because closing its handles would change the parent's epoll set. */
    (void)close(stream_descriptor(&exchange->stream));
    exchange->has_loop = exchange->connected = exchange->spent = false;
    exchange->closed = true;
}

/* Returns true if another request may follow the response that has just been read. */
static bool exchange_stays_open(const struct exchange *exchange)
{
    const struct slice head = http_response_head(&exchange->parser);
    /* The peer may have responded before it had all of the request. */
    const bool sent = exchange->written && exchange->request->body_fd < 0;

    return sent && exchange->parser.complete &&
           slice_starts_with(head, SLICE_LITERAL("HTTP/1.1 ")) && !http_head_closes(head);
}

static bool exchange_can_serve(struct exchange *exchange, const struct cli_endpoint *endpoint)
{
    if (exchange == NULL || memcmp(&exchange->endpoint, endpoint, sizeof(*endpoint)) != 0) {
        return false;
    }
    if (exchange->connected) {
        (void)uv_run(&exchange->loop, UV_RUN_NOWAIT); /* This notices a closed connection. */
    }
    return !exchange->spent && monotonic_now_ms() < exchange->fresh_until_ms;
}

static const char *path_or_null(const char *path)
{
    return path[0] != '\0' ? path : NULL;
}

static int exchange_open(const struct cli_endpoint *endpoint, struct errmsg *err)
{
    const struct tls_options options = {.ca_file = path_or_null(endpoint->ca_file),
                                        .ca_directory = path_or_null(endpoint->ca_directory),
                                        .certificate_file =
                                            path_or_null(endpoint->certificate_file),
                                        .key_file = path_or_null(endpoint->key_file),
                                        .own_authorities = endpoint->own_authorities};
    struct exchange *exchange = calloc(1, sizeof(*exchange));

    if (exchange == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    exchange->endpoint = *endpoint;
    exchange->closed = true;
    exchange_current = exchange;
    if (endpoint->secure && tls_context_new(&options, &exchange->tls, err) != 0) {
        return -1;
    }
    if (endpoint->grant != NULL &&
        tls_context_trust(exchange->tls, slice_from_text(endpoint->grant->ca), NULL) != 0) {
        return errmsg_set(err, -1, "%.300s: ca is not a certificate. Copy the grant's file again",
                          endpoint->grant->path);
    }
    exchange->fresh_until_ms = monotonic_now_ms() + EXCHANGE_FRESH_MS;
    return 0;
}

int cli_exchange_prepare(const struct cli_endpoint *endpoint, struct errmsg *err)
{
    void (*const on_broken_pipe)(int) = signal(SIGPIPE, SIG_IGN);
    int rc = 0;

    if (!exchange_can_serve(exchange_current, endpoint)) {
        cli_disconnect();
        rc = exchange_open(endpoint, err);
    }
    (void)signal(SIGPIPE, on_broken_pipe);
    return rc;
}

int cli_exchange(struct slice head, const struct cli_request *request,
                 struct cli_response *response, struct errmsg *err)
{
    struct exchange *exchange = exchange_current;
    void (*const on_broken_pipe)(int) = signal(SIGPIPE, SIG_IGN);

    exchange->request = request;
    exchange->response = response;
    exchange->err = err;
    const int rc = exchange_run(exchange, head);

    response->timed_out = rc != 0 && exchange->status == UV_ETIMEDOUT;
    if (rc != 0 || !exchange_stays_open(exchange)) {
        cli_disconnect();
    } else {
        (void)uv_timer_stop(&exchange->timer); /* cannot fail */
        http_response_deinit(&exchange->parser);
    }
    if (request->progress != NULL) {
        cli_progress(0, NULL);
    }
    (void)signal(SIGPIPE, on_broken_pipe);
    return rc == 0 ? 0 : -1;
}
