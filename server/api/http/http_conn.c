/* Reads from, writes to and closes HTTP connections. All code runs on the event loop thread.
 *
 * Connections take their read buffers from a small pool and return them when they are empty. An
 * idle connection or a waiting blocking query therefore holds no read buffer. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/api/filter/filter.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/api/http/http_timeouts.h"
#include "server/base/log.h"
#include "server/net/tls.h"

/* --- connection lifecycle --- */

void http_request_finish(struct http_request *request)
{
    struct http_conn *conn = request->conn;

    http_sequence_finish(request);
    http_shared_leave(request);
    http_room_leave(request);
    http_log_request(request);
    if (conn->private.status == 500 && conn->private.counted && conn->agent == NULL) {
        metrics_count(conn->http->options.metrics, METRIC_CLIENT_RPC_FAILED, 1);
    }
    conn->private.status = 0;
    http_timing_end(request);
    http_archive_release(conn);
    if (request->on_free != NULL) {
        request->on_free(request);
    }
    filter_free(request->filter);
    request->filter = NULL;
    http_acl_release(request);
    conn->private.counted = false;
    request->owned_bytes = 0;
    request->on_free = NULL;
    request->on_cancel = NULL;
    request->sleeps = false;
    request->state = NULL;
    request->body = SLICE_EMPTY;
    request->params = NULL;
    request->param_count = 0;
    request->path = SLICE_EMPTY;
    request->rest = SLICE_EMPTY;
    if (conn->private.headers.capacity > 0) {
        buffer_deinit(&conn->private.headers);
    }
    if (conn->private.text_bytes > HTTP_TEXT_KEEP_BYTES) {
        free(conn->private.text);
        conn->private.text = NULL;
        conn->private.text_bytes = 0;
    }
    http_request_set_phase(request, HTTP_PHASE_RESPONDED);
}

void http_conn_maybe_free(struct http_conn *conn)
{
    struct http_server *http = conn->http;

    if (!conn->stream_closed || conn->private.phase != HTTP_PHASE_RESPONDED ||
        conn->private.pins > 0 || conn->entered > 0) {
        return;
    }
    assert(conn->heap_at == SIZE_MAX);
    if (conn->previous != NULL) {
        conn->previous->next = conn->next;
    } else {
        http->conns = conn->next;
    }
    if (conn->next != NULL) {
        conn->next->previous = conn->previous;
    }
    buffer_deinit(&conn->in);
    buffer_deinit(&conn->ahead);
    free(conn->private.text);
    http_agent_forget(conn);
    budget_release(&conn->charge);
    conn->magic = 0;
    free(conn);
    http->conn_count--;
    http_server_maybe_free(http);
}

static void conn_on_closed(struct stream *stream)
{
    struct http_conn *conn = stream->context;

    assert(conn->magic == HTTP_CONN_MAGIC);
    conn->stream_closed = true;
    http_conn_maybe_free(conn);
}

/* Cancels the current request and notifies its handler, because the connection is closing. */
static void conn_cancel_request(struct http_conn *conn)
{
    struct http_request *request = &conn->request;
    const enum http_phase phase = conn->private.phase;

    if (phase == HTTP_PHASE_RESPONDED) {
        return;
    }
    request->cancelled = true;
    http_sequence_end(request, 0);
    if (phase == HTTP_PHASE_READ || phase == HTTP_PHASE_PARKED || phase == HTTP_PHASE_QUEUED ||
        phase == HTTP_PHASE_STREAM) {
        http_read_cancel(request);
    }
    const bool detached = phase != HTTP_PHASE_HANDLER || request->on_cancel != NULL;

    if (request->on_cancel != NULL) {
        request->on_cancel(request);
    }
    if (detached && conn->private.pins == 0) {
        http_request_finish(&conn->request);
    }
}

void http_conn_close(struct http_conn *conn)
{
    if (conn->state == HTTP_CONN_CLOSED) {
        return;
    }
    http_conn_set_state(conn, HTTP_CONN_CLOSED);
    http_deadline_remove(conn->http, conn);
    handshake_cancel(&conn->handshake);
    http_defer_cancel(conn);
    conn_cancel_request(conn);
    http_quota_leave(conn);
    http_anonymous_leave(conn->http, &conn->anonymous);
    http_client_put(conn->http, conn->client);
    conn->client = NULL;
    http_archive_release(conn);
    http_file_free(conn->file);
    conn->file = NULL;
    buffer_deinit(&conn->in);
    buffer_deinit(&conn->ahead);
    budget_force(&conn->charge, http_conn_cost(conn));
    /* The stream's close callback lets `conn` be freed. A connection that never had a socket gets
     * no callback, which happens only in fuzzing. */
    stream_close(&conn->stream);
}

/* Initializes a zeroed connection. Returns NULL if `conn` is NULL because its allocation failed. */
static struct http_conn *conn_init(struct http_server *http, struct http_conn *conn)
{
    if (conn == NULL) {
        return NULL;
    }
    conn->magic = HTTP_CONN_MAGIC;
    conn->http = http;
    conn->heap_at = SIZE_MAX;
    conn->deadline_ms = UINT64_MAX;
    conn->request.context = http->options.context;
    conn->request.conn = conn;
    conn->request.private = &conn->private;
    http_conn_init_state(conn);
    conn->next = http->conns;
    if (http->conns != NULL) {
        http->conns->previous = conn;
    }
    http->conns = conn;
    http->conn_count++;
    return conn;
}

struct http_conn *http_conn_new(struct http_server *http)
{
    return conn_init(http, calloc(1, sizeof(struct http_conn)));
}

struct http_conn *http_conn_new_channel(struct http_server *http)
{
    return conn_init(http, mux_conn_channel_owner(offsetof(struct http_conn, stream)));
}

void http_request_pin(struct http_request *request)
{
    request->private->pins++;
    http_request_set_phase(request, HTTP_PHASE_PINNED);
}

bool http_request_unpin(struct http_request *request)
{
    struct http_conn *conn = request->conn;

    assert(request->private->pins > 0);
    request->private->pins--;
    if (!request->cancelled) {
        if (request->private->pins == 0) {
            http_request_set_phase(request, HTTP_PHASE_HANDLER);
        }
        return true;
    }
    if (request->private->pins == 0) {
        http_request_finish(&conn->request);
        http_conn_maybe_free(conn);
    }
    return false;
}

/* --- writing --- */

enum { TLS_CHUNK_BYTES = 64 * 1024 };

struct pending_write {
    struct stream_write write;
    struct http_conn *conn;
    struct buffer head;
    struct http_body *body;
    size_t taken;                /* Bytes of `body` that the stream has been given. */
    struct budget_charge charge; /* The memory of `head`, and of what TLS has queued. */
};

struct http_body *http_body_new(struct buffer *bytes)
{
    struct http_body *body = malloc(sizeof(*body));

    if (body != NULL) {
        *body = (struct http_body){.references = 1, .bytes = *bytes};
        *bytes = (struct buffer){0};
    }
    return body;
}

struct http_body *http_body_ref(struct http_body *body)
{
    assert(body->references > 0);
    body->references++;
    return body;
}

void http_body_unref(struct http_body *body)
{
    while (body != NULL) {
        struct http_body *packed = body->packed;

        assert(body->references > 0);
        body->references--;
        if (body->references == 1 && body->is_kept) {
            budget_release(&body->charge); /* No peer is to blame for this memory any more. */
        }
        if (body->references > 0) {
            return;
        }
        buffer_deinit(&body->bytes);
        budget_release(&body->charge);
        free(body);
        body = packed;
    }
}

/* Returns true if a client that waited for "100 Continue" may still send a small body. Consul keeps
 * such a connection open until the body arrives, although its response says "Connection: close". */
static bool conn_may_get_body(const struct http_conn *conn)
{
    return http_conn_body_is_uncertain(conn) && conn->request.has_content_length &&
           conn->request.content_length <= HTTP_DRAIN_BYTES_MAX;
}

void http_conn_linger(struct http_conn *conn)
{
    http_conn_set_state(conn, HTTP_CONN_LINGER);
    conn->raw_bytes = 0;
    http_spare_give(conn->http, &conn->in);
    http_spare_give(conn->http, &conn->ahead);
    budget_force(&conn->charge, http_conn_cost(conn));
    if (conn->eof) {
        http_conn_close(conn);
        return;
    }
    if (!conn_may_get_body(conn)) {
        /* Close only the write side, so that input can still be read and discarded. This fails only
         * if the client has reset the connection, which the next read reports. */
        (void)stream_shutdown(&conn->stream);
    }
    http_conn_set_deadline(conn, HTTP_LINGER_TIMEOUT_MS);
}

void http_conn_pause(struct http_conn *conn)
{
    conn->paused = true;
    conn->deadline_ms = UINT64_MAX;
    stream_read_stop(&conn->stream);
}

void http_conn_resume(struct http_conn *conn)
{
    if (conn->paused && conn->state != HTTP_CONN_CLOSED) {
        conn->paused = false;
        if (stream_read_start(&conn->stream) != 0) {
            http_conn_close(conn);
        }
    }
}

/* Moves the input into a buffer of its own size, if there is memory for that. One pipelined byte
 * must not keep the buffer of a large request, which is no longer charged. */
static void conn_trim_input(struct http_conn *conn)
{
    struct buffer small = {0};

    buffer_append_slice(&small, buffer_slice(&conn->in));
    if (!small.failed && !conn->in.failed) {
        buffer_deinit(&conn->in);
        conn->in = small;
    } else {
        buffer_deinit(&small);
    }
}

/* Discards the first `cut` bytes of conn->in. Then appends to conn->in the pipelined input that was
 * collected in conn->ahead while the request was being handled. */
void http_conn_shift(struct http_conn *conn, size_t cut)
{
    assert(cut <= conn->in.size);
    const size_t left = conn->in.size - cut;

    if (left > 0) {
        memmove(conn->in.data, conn->in.data + cut, left);
    }
    conn->in.size = left;
    if (left > 0 && conn->in.capacity / 2 > left + HTTP_READ_BYTES) {
        conn_trim_input(conn);
    }
    if (left == 0) {
        http_spare_give(conn->http, &conn->in);
        conn->in = conn->ahead;
        conn->ahead = (struct buffer){0};
    } else if (conn->ahead.size > 0) {
        buffer_append_slice(&conn->in, buffer_slice(&conn->ahead));
        http_spare_give(conn->http, &conn->ahead);
    }
    if (conn->in.size == 0 && conn->in.capacity > 0) {
        http_spare_give(conn->http, &conn->in);
    }
}

static void conn_take_deferred_input(struct http_conn *conn);

void http_conn_next(struct http_conn *conn)
{
    http_conn_shift(conn, conn->end);
    conn->scanned = 0;
    conn->head_bytes = 0;
    conn->body_bytes = 0;
    conn->raw_bytes = 0;
    conn->end = 0;
    conn->complete = false;
    http_conn_set_state(conn, HTTP_CONN_HEAD);
    budget_set_anonymous(&conn->charge, conn->agent == NULL);
    budget_force(&conn->charge, http_conn_cost(conn));
    if (conn->in.failed || (conn->http->draining && conn->in.size == 0 && conn->call == NULL)) {
        http_conn_close(conn);
        return;
    }
    if (conn->call != NULL && conn->stream.mux_conn != NULL) {
        /* This channel carries a Consul agent's RPC calls, so set no idle timeout. If the server
         * closed an idle channel, the agent would still reuse it, and its next call would fail. */
        conn->deadline_ms = UINT64_MAX;
    } else {
        http_conn_set_deadline(conn, http_idle_ms(conn));
    }
    http_conn_resume(conn);
    /* A pipelined request always waits in the queue. The previous response may come from a module
     * that is in the middle of a change, and one read can hold hundreds of requests. Agents do not
     * pipeline theirs. */
    if (conn->in.size > 0 && conn->agent == NULL && conn->state == HTTP_CONN_HEAD &&
        http_enqueue(conn, conn_take_deferred_input)) {
        conn->unread_bytes = conn->in.size;
    }
}

void http_conn_responded(struct http_conn *conn)
{
    if (conn->state == HTTP_CONN_CLOSED) {
        return;
    }
    http_file_free(conn->file);
    conn->file = NULL;
    if (conn->call != NULL && !http_call_responded(conn)) {
        return;
    }
    if (conn->call == NULL && conn->agent != NULL) {
        /* A client agent's channel carries only one request, and EOF marks the end of the
         * response. */
        (void)stream_shutdown(&conn->stream);
        http_conn_close(conn);
        return;
    }
    if (conn->close_after) {
        http_conn_linger(conn);
        http_conn_resume(conn);
    } else if (!conn->complete) {
        /* The response was sent before the whole body arrived. Read and discard the rest of the
         * body. */
        http_conn_shift(conn, conn->head_bytes);
        conn->head_bytes = 0;
        conn->body_bytes = 0;
        conn->raw_bytes = 0;
        conn->rate_bytes = 0;
        http_conn_set_state(conn, HTTP_CONN_DRAIN);
        http_conn_set_deadline(conn, http_body_ms(conn));
        http_conn_resume(conn);
    } else {
        http_conn_next(conn);
    }
    if (conn->entered == 0) {
        http_conn_advance(conn);
    }
}

/* Continues with the next chunk of the response, or with the next request, once a write has
 * completed. */
static void conn_sent(struct http_conn *conn)
{
    /* A relayed request's error can be compressed in a stream, so the stream comes first. */
    if (conn->private.chunks != NULL) {
        http_chunks_sent(conn);
    } else if (conn->private.relay != NULL) {
        http_relay_sent(conn);
    } else if (conn->file != NULL) {
        http_file_sent(conn);
    } else {
        http_conn_responded(conn);
    }
}

static void pending_free(struct pending_write *pending)
{
    buffer_deinit(&pending->head);
    http_body_unref(pending->body);
    budget_release(&pending->charge);
    free(pending);
}

/* Passes `head` and the next part of the body to the stream. TLS makes an encrypted copy of what it
 * is given, so it gets the body in chunks. Otherwise each watcher would hold a whole shared body.
 */
static int pending_write_next(struct pending_write *pending, struct slice head)
{
    struct http_conn *conn = pending->conn;
    size_t size = pending->body == NULL ? 0 : pending->body->bytes.size - pending->taken;
    uv_buf_t bufs[2];
    unsigned count = 0;

    if (http_conn_is_direct(conn) && conn->https) {
        size = stream_queue_bytes(&conn->stream) > 0 ? 0 : min_u64(size, TLS_CHUNK_BYTES);
    }
    if (head.size > 0) {
        bufs[count++] = stream_part(head);
    }
    if (size > 0) {
        bufs[count++] = uv_buf_init(pending->body->bytes.data + pending->taken, (unsigned)size);
        pending->taken += size;
    }
    const int rc = stream_write(&conn->stream, &pending->write, bufs, count);

    if (rc == 0) {
        conn->write_queued = stream_queue_bytes(&conn->stream);
        conn->unread = (struct http_unread){
            .bytes =
                pending->charge.bytes + (pending->body != NULL ? pending->body->charge.bytes : 0)};
        http_conn_set_deadline(conn, http_write_ms(conn));
    }
    return rc;
}

static void conn_on_written(struct stream_write *write, int status)
{
    struct pending_write *pending = write->context;
    struct http_conn *conn = pending->conn;

    if (status == 0 && conn->state != HTTP_CONN_CLOSED && pending->body != NULL &&
        pending->taken < pending->body->bytes.size &&
        (status = pending_write_next(pending, SLICE_EMPTY)) == 0) {
        return;
    }
    pending_free(pending);
    if (conn->state == HTTP_CONN_CLOSED) {
        return; /* The stream's close callback runs after this one and cleans up the connection. */
    }
    if (status < 0) {
        http_conn_close(conn);
        return;
    }
    conn_sent(conn);
}

/* Queues the rest of `head` and `body` after their first `sent` bytes have been written. */
static int conn_send_rest(struct http_conn *conn, struct slice head, struct http_body *body,
                          size_t sent)
{
    struct pending_write *pending = calloc(1, sizeof(*pending));
    int rc = UV_ENOBUFS;

    if (pending == NULL) {
        return UV_ENOMEM;
    }
    pending->write = (struct stream_write){.on_written = conn_on_written, .context = pending};
    pending->conn = conn;
    if (sent < head.size) {
        buffer_append(&pending->head, head.data + sent, head.size - sent);
    } else {
        pending->taken = sent - head.size;
    }
    if (body != NULL && body->bytes.size > pending->taken) {
        pending->body = http_body_ref(body);
    }
    const size_t bytes = pending->head.capacity + stream_queue_bytes(&conn->stream);

    if (!pending->head.failed && http_charge(conn, &pending->charge, bytes) &&
        (pending->body == NULL || http_body_charge(body, conn))) {
        http_conn_set_state(conn, HTTP_CONN_WRITE);
        rc = pending_write_next(pending, buffer_slice(&pending->head));
    }
    if (rc != 0) {
        pending_free(pending);
    }
    return rc;
}

void http_conn_write(struct http_conn *conn, struct slice head, struct http_body *body)
{
    const size_t body_bytes = body == NULL ? 0 : body->bytes.size;
    const size_t total = head.size + body_bytes;
    const uv_buf_t bufs[2] = {stream_part(head), uv_buf_init(body == NULL ? NULL : body->bytes.data,
                                                             (unsigned)body_bytes)};

    if (total == 0 && conn->call != NULL) {
        conn_sent(conn);
        return;
    }
    int rc = stream_try_write(&conn->stream, bufs, body_bytes > 0 ? 2 : 1);

    if (rc == UV_EAGAIN) {
        rc = 0;
    }
    if (rc < 0) {
        http_conn_close(conn);
        return;
    }
    /* With TLS, bytes that the write accepted may still be queued. Wait until they are sent,
     * because closing the connection would lose them. */
    if ((size_t)rc == total &&
        (conn->stream.tls == NULL || stream_queue_bytes(&conn->stream) == 0)) {
        conn_sent(conn);
    } else if (conn_send_rest(conn, head, body, (size_t)rc) != 0) {
        http_conn_close(conn);
    }
}

void http_conn_send(struct http_conn *conn, struct slice head, struct http_body *body)
{
    if (conn->state == HTTP_CONN_CLOSED) {
        /* The connection was closed while the handler was still working, and was kept allocated
         * only until the handler responded. Discard the response and free the connection. */
        http_conn_maybe_free(conn);
    } else if (conn->call == NULL) {
        http_conn_write(conn, head, body);
    } else {
        http_call_say(conn, head, body);
    }
}

/* --- reading --- */

static struct buffer *conn_input(struct http_conn *conn)
{
    const bool busy = conn->state == HTTP_CONN_BUSY || conn->state == HTTP_CONN_WRITE;

    return busy ? &conn->ahead : &conn->in;
}

static uv_buf_t conn_on_alloc(struct stream *stream)
{
    struct http_conn *conn = stream->context;
    struct buffer *input = conn_input(conn);

    assert(conn->magic == HTTP_CONN_MAGIC);
    http_spare_take(conn->http, input);
    char *at = buffer_reserve(input, HTTP_READ_BYTES);

    return uv_buf_init(at, at == NULL ? 0 : HTTP_READ_BYTES);
}

/* Processes `count` bytes that were just added to the input. */
static void conn_on_input(struct http_conn *conn, size_t count)
{
    switch (conn->state) {
    case HTTP_CONN_LINGER:
        buffer_clear(&conn->in);
        if (conn->raw_bytes == 0 && conn_may_get_body(conn)) {
            /* http_conn_linger left the write side open because the client might still send a body.
             * Input has now arrived, so close it. */
            (void)stream_shutdown(&conn->stream);
        }
        conn->raw_bytes += count;
        if (conn->raw_bytes > HTTP_LINGER_BYTES_MAX) {
            http_conn_close(conn);
        }
        break;
    case HTTP_CONN_BUSY:
    case HTTP_CONN_WRITE:
        if (conn->ahead.size > HTTP_PIPELINE_BYTES_MAX) {
            conn->paused = true;
            stream_read_stop(&conn->stream);
        }
        break;
    case HTTP_CONN_HEAD:
    case HTTP_CONN_BODY:
    case HTTP_CONN_DRAIN:
        http_conn_advance(conn);
        break;
    case HTTP_CONN_CLOSED:
        break;
    }
}

bool http_conn_sleeps(const struct http_conn *conn)
{
    const enum http_phase phase = conn->private.phase;

    return conn->state == HTTP_CONN_BUSY &&
           (phase == HTTP_PHASE_PARKED || (phase == HTTP_PHASE_QUEUED && conn->private.woken) ||
            (phase == HTTP_PHASE_HANDLER && conn->request.sleeps));
}

bool http_conn_ends(const struct http_conn *conn)
{
    const size_t request = conn->complete ? conn->end : conn->head_bytes;

    return conn->eof && conn->in.size <= request && conn->ahead.size == 0;
}

bool http_conn_body_is_uncertain(const struct http_conn *conn)
{
    return conn->expects_continue && !conn->complete;
}

/* Handles a half-close by the client. The requests already received are served before the
 * connection closes. */
static void conn_on_eof(struct http_conn *conn)
{
    conn->eof = true;
    if (conn->state == HTTP_CONN_LINGER) {
        http_conn_close(conn);
    } else {
        http_conn_advance(conn);
    }
}

/* Processes the last `count` bytes of the input, or its end if `count` is 0. */
static void conn_take_input(struct http_conn *conn, size_t count)
{
    if (conn->call != NULL && !http_call_hear(conn, conn_input(conn), count)) {
        return;
    }
    if (count == 0) {
        conn_on_eof(conn);
    } else if (conn->call != NULL || conn->agent == NULL || conn->addressed ||
               http_agent_take_address(conn)) {
        conn_on_input(conn, count);
    }
}

/* Returns empty input buffers to the pool, and charges the others to the peer. */
static void conn_account_buffers(struct http_conn *conn)
{
    if (conn->state == HTTP_CONN_CLOSED) {
        return;
    }
    if (conn->in.size == 0 && conn->in.capacity > 0) {
        http_spare_give(conn->http, &conn->in);
    }
    if (conn->ahead.size == 0 && conn->ahead.capacity > 0) {
        http_spare_give(conn->http, &conn->ahead);
    }
    /* The request may have taken effect by now, so it can no longer be refused. */
    budget_force(&conn->charge, http_conn_cost(conn));
    if (conn->anonymous.bytes > 0) {
        http_anonymous_count(conn);
    }
}

static void conn_take_deferred_input(struct http_conn *conn)
{
    const size_t count = conn->unread_bytes;

    conn->unread_bytes = 0;
    /* Apply the budget afresh, because the requests ahead in the queue may have used it up. */
    budget_force(&conn->charge, 0);
    http_conn_resume(conn);
    if (conn->state != HTTP_CONN_CLOSED && http_conn_charge(conn)) {
        conn_take_input(conn, count);
    }
    if (conn->unread_eof && conn->state != HTTP_CONN_CLOSED) {
        conn_take_input(conn, 0);
    }
    conn_account_buffers(conn);
}

/* Returns true if new input can start work, and if nothing but input changes the connection's
 * state. A body that is spooled or forwarded has flow control of its own. */
static bool conn_can_defer_input(const struct http_conn *conn)
{
    return conn->state == HTTP_CONN_HEAD ||
           (conn->state == HTTP_CONN_BODY && conn->spool == NULL && conn->private.relay == NULL);
}

/* Returns true if it has put the new input into the peer's queue. */
static bool conn_defer_input(struct http_conn *conn)
{
    if (!conn_can_defer_input(conn)) {
        return false;
    }
    if (conn->agent == NULL && http_sequence_has_slow_write(conn->http)) {
        return http_enqueue(conn, conn_take_deferred_input);
    }
    return http_defer(conn, conn_take_deferred_input);
}

static void conn_on_read(struct stream *stream, ssize_t count)
{
    struct http_conn *conn = stream->context;

    assert(conn->magic == HTTP_CONN_MAGIC);
    if (count > 0) {
        conn_input(conn)->size += (size_t)count;
        if (!http_conn_charge(conn)) {
            return;
        }
        if (conn->unread_bytes > 0) {
            /* Stop only at the second read, because most requests arrive in one. */
            conn->unread_bytes += (size_t)count;
            conn->paused = true;
            stream_read_stop(stream);
        } else if (conn_defer_input(conn)) {
            conn->unread_bytes = (size_t)count;
        } else {
            conn_take_input(conn, (size_t)count);
        }
    } else if (count == UV_EOF && conn->unread_bytes > 0) {
        conn->unread_eof = true;
    } else if (count == UV_EOF) {
        conn_take_input(conn, 0);
    } else if (count < 0) {
        http_conn_close(conn);
    }
    conn_account_buffers(conn);
}

static void conn_on_secure(struct stream *stream, int status)
{
    struct http_conn *conn = stream->context;

    if (status == 0 && conn->verifies) {
        http_anonymous_trust(conn);
    }
    if (status == 0 && tls_is_h2(stream->tls)) {
        http_h2_take(conn);
    } else if (status == 0 && stream_read_start(stream) == 0) {
        http_conn_set_deadline(conn, http_idle_ms(conn));
    } else {
        log_write(LOG_DEBUG, "agent.http", "TLS handshake failed: error=\"%s\"",
                  stream_strerror(stream, status == 0 ? UV_EOF : status));
        http_conn_close(conn);
    }
}

static bool conn_defers_handshake(struct stream *stream)
{
    struct http_conn *conn = stream->context;

    handshake_queue_step(conn->http->options.tls->handshakes, HANDSHAKE_HTTPS, &conn->handshake,
                         stream);
    return true;
}

const struct stream_handlers http_stream_handlers = {
    .on_secure = conn_on_secure,
    .defers_handshake = conn_defers_handshake,
    .on_alloc = conn_on_alloc,
    .on_read = conn_on_read,
    .on_close = conn_on_closed,
};

void http_conn_feed(struct http_conn *conn, struct slice bytes)
{
    buffer_append_slice(conn_input(conn), bytes);
    conn_on_input(conn, bytes.size);
}
