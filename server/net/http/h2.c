/* Connects libnghttp2 to a stream and to the event loop.
 *
 * libnghttp2 must not be asked for output from inside its own callbacks. All output is therefore
 * produced by an idle handle, which also combines the frames of one loop iteration into one
 * write. */

#include "server/net/http/h2.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/net/http/h2_internal.h"

static void session_on_idle(uv_idle_t *idle);

void h2_session_wake(struct h2_session *session)
{
    if (!uv_is_closing((uv_handle_t *)&session->idle)) {
        (void)uv_idle_start(&session->idle, session_on_idle); /* Cannot fail. */
    }
}

void h2_session_fail(struct h2_session *session, const char *reason)
{
    if (!session->closing) {
        session->closing = true;
        (void)snprintf(session->reason, sizeof(session->reason), "%s", reason);
        h2_session_wake(session);
    }
}

void h2_session_submitted(struct h2_session *session, int rc)
{
    if (nghttp2_is_fatal(rc)) {
        h2_session_fail(session, nghttp2_strerror(rc));
    }
    h2_session_wake(session);
}

static void session_on_handle_closed(struct h2_session *session)
{
    if (--session->handles > 0) {
        return;
    }
    /* A callback may release other streams, but only this loop frees them. */
    for (struct h2_stream *stream = LIST_FIRST(&session->streams), *next; stream != NULL;
         stream = next) {
        next = LIST_NEXT(stream, entry);
        h2_stream_free(stream, NGHTTP2_CANCEL);
    }
    session->options.handlers->on_down(session, session->reason);
    nghttp2_session_del(session->library);
    buffer_deinit(&session->headers);
    buffer_deinit(&session->unread);
    buffer_deinit(&session->out);
    budget_release(&session->headers_charge);
    budget_release(&session->charge);
    free(session);
}

static void session_on_uv_closed(uv_handle_t *handle)
{
    session_on_handle_closed(handle->data);
}

static void session_on_connection_closed(struct stream *connection)
{
    session_on_handle_closed(connection->context);
}

static void session_on_written(struct stream_write *write, int status)
{
    struct h2_session *session = write->context;

    session->writing = false;
    buffer_deinit(&session->out);
    if (status != 0) {
        h2_session_fail(session, uv_strerror(status));
    }
    h2_session_wake(session);
}

/* Writes session->out, and leaves `writing` set if the socket does not accept all of it. */
static void session_write(struct h2_session *session)
{
    struct stream *connection = &session->connection;
    uv_buf_t rest = stream_part(buffer_slice(&session->out));
    int rc = session->out.failed ? UV_ENOMEM : stream_try_write(connection, &rest, 1);

    rc = rc == UV_EAGAIN ? 0 : rc;
    if (rc >= 0 && ((size_t)rc < rest.len || stream_queue_bytes(connection) > 0)) {
        rest.base += rc;
        rest.len -= (size_t)rc;
        session->write =
            (struct stream_write){.on_written = session_on_written, .context = session};
        session->write_ms = uv_now(session->loop);
        rc = stream_write(connection, &session->write, &rest, 1);
        session->writing = rc == 0;
    }
    if (rc < 0) {
        h2_session_fail(session, stream_strerror(connection, rc));
    }
    if (!session->writing) {
        buffer_deinit(&session->out);
    }
}

/* Sends one batch of frames. Returns true if more may be waiting. */
static bool session_flush(struct h2_session *session)
{
    const uint8_t *data;
    ssize_t size = 0;

    if (session->writing) {
        return false;
    }
    while (session->out.size < H2_QUEUE_BYTES && !session->out.failed &&
           (size = nghttp2_session_mem_send(session->library, &data)) > 0) {
        buffer_append(&session->out, data, (size_t)size);
    }
    if (size < 0) {
        h2_session_fail(session, nghttp2_strerror((int)size));
    } else if (session->out.size > 0 || session->out.failed) {
        session_write(session);
    }
    return size > 0;
}

static bool session_charge(struct h2_session *session)
{
    const size_t frames = nghttp2_session_get_outbound_queue_size(session->library);

    return budget_set(&session->charge, H2_SESSION_BYTES + session->unread.capacity +
                                            session->out.capacity + frames * H2_FRAME_BYTES);
}

static void session_stop_waiting(struct h2_session *session)
{
    if (session->waits) {
        session->waits = false;
        TAILQ_REMOVE(&session->options.scheduler->waiting, session, waiting_entry);
    }
}

static void session_on_idle(uv_idle_t *idle)
{
    struct h2_session *session = idle->data;

    (void)uv_idle_stop(idle); /* Cannot fail. */
    if (session_flush(session)) {
        h2_session_wake(session);
    }
    if (!session->writing && !nghttp2_session_want_read(session->library) &&
        !nghttp2_session_want_write(session->library)) {
        h2_session_fail(session, "the HTTP/2 session has ended");
    }
    /* An exhausted budget must not end a connection that is merely busy. */
    if (!session_charge(session) && session->writing) {
        h2_session_fail(session, "the peer holds too much memory and does not read its responses");
    }
    if (!session->closing) {
        return;
    }
    session_stop_waiting(session);
    if (session->connection.open) {
        session->handles++;
        stream_close(&session->connection);
    }
    uv_close((uv_handle_t *)&session->idle, session_on_uv_closed);
    uv_close((uv_handle_t *)&session->timer, session_on_uv_closed);
}

/* All sessions share this buffer, because what libnghttp2 leaves of a read is copied. */
static char session_input[H2_READ_BYTES];

static uv_buf_t session_on_alloc(struct stream *connection)
{
    (void)connection;
    return uv_buf_init(session_input, sizeof(session_input));
}

/* Processes input until `until_ns`, and returns the number of bytes that it has consumed. Sets
 * session->paused if it must be called again. */
static size_t session_process(struct h2_session *session, struct slice bytes, uint64_t until_ns)
{
    session->until_ns = until_ns;
    session->paused = false;
    const ssize_t rc =
        nghttp2_session_mem_recv(session->library, (const uint8_t *)bytes.data, bytes.size);

    if (rc < 0) {
        h2_session_fail(session, nghttp2_strerror((int)rc));
    } else if (nghttp2_session_get_outbound_queue_size(session->library) >
               H2_FRAMES_QUEUED_MAX + 3 * session->stream_count) {
        h2_session_fail(session, "the peer does not read its responses");
    }
    h2_session_wake(session);
    return rc < 0 ? bytes.size : (size_t)rc;
}

/* --- sharing the time for input --- */

#define H2_INPUT_NS_MAX ((uint64_t)H2_INPUT_US_MAX * NS_PER_US)

/* Like session_process, within the time that the scheduler has left. */
static size_t scheduler_process(struct h2_session *session, struct slice bytes)
{
    struct h2_scheduler *scheduler = session->options.scheduler;
    const uint64_t began_ns = uv_hrtime();
    const size_t taken =
        session_process(session, bytes, began_ns + H2_INPUT_NS_MAX - scheduler->spent_ns);

    scheduler->spent_ns += uv_hrtime() - began_ns;
    return taken;
}

static void scheduler_enqueue(struct h2_session *session)
{
    session->waits = true;
    TAILQ_INSERT_TAIL(&session->options.scheduler->waiting, session, waiting_entry);
}

static void scheduler_resume(struct h2_session *session)
{
    struct buffer *unread = &session->unread;
    const size_t taken = scheduler_process(session, buffer_slice(unread));

    if (session->paused) {
        unread->size -= taken;
        memmove(unread->data, unread->data + taken, unread->size);
        scheduler_enqueue(session);
        return;
    }
    buffer_deinit(unread);
    const int rc = stream_read_start(&session->connection);

    if (rc != 0) {
        h2_session_fail(session, uv_strerror(rc));
    }
}

static void scheduler_on_idle(uv_idle_t *idle)
{
    struct h2_scheduler *scheduler = CONTAINER_OF(idle, struct h2_scheduler, idle);
    struct h2_session *session;

    scheduler->spent_ns = 0;
    while (scheduler->spent_ns < H2_INPUT_NS_MAX &&
           (session = TAILQ_FIRST(&scheduler->waiting)) != NULL) {
        session_stop_waiting(session);
        if (!session->closing) {
            scheduler_resume(session);
        }
    }
    if (scheduler->spent_ns == 0) {
        (void)uv_idle_stop(idle); /* Cannot fail. */
    }
}

void h2_scheduler_init(struct h2_scheduler *scheduler, uv_loop_t *loop)
{
    *scheduler = (struct h2_scheduler){0};
    TAILQ_INIT(&scheduler->waiting);
    (void)uv_idle_init(loop, &scheduler->idle); /* Cannot fail. */
}

static void session_feed(struct h2_session *session, struct slice bytes)
{
    struct h2_scheduler *scheduler = session->options.scheduler;
    size_t taken = 0;

    assert(!session->waits);
    session->heard_ms = uv_now(session->loop);
    session->pinged = false;
    if (scheduler == NULL) {
        (void)session_process(session, bytes, UINT64_MAX); /* It consumes everything. */
        return;
    }
    (void)uv_idle_start(&scheduler->idle, scheduler_on_idle); /* Cannot fail. */
    if (scheduler->spent_ns < H2_INPUT_NS_MAX) {
        taken = scheduler_process(session, bytes);
        if (!session->paused) {
            return;
        }
    }
    buffer_append(&session->unread, bytes.data + taken, bytes.size - taken);
    if (session->unread.failed) {
        h2_session_fail(session, "out of memory");
    }
    stream_read_stop(&session->connection);
    scheduler_enqueue(session);
    h2_session_wake(session);
}

static void session_on_read(struct stream *connection, ssize_t count)
{
    struct h2_session *session = connection->context;

    if (count < 0) {
        h2_session_fail(session, stream_strerror(connection, (int)count));
    } else if (count > 0 && !session->closing) {
        session_feed(session, slice_from(session_input, (size_t)count));
    }
}

static const struct stream_handlers session_handlers = {
    .on_alloc = session_on_alloc,
    .on_read = session_on_read,
    .on_close = session_on_connection_closed,
};

static void session_check_timeouts(struct h2_session *session, uint64_t now_ms)
{
    const uint64_t silent_ms = duration_since_ms(session->heard_ms, now_ms);
    struct h2_stream *stream;

    LIST_FOREACH(stream, &session->streams, entry)
    {
        if ((stream->awaited || h2_queue_bytes(stream) > 0 ||
             (stream->ended && !session->options.client)) &&
            duration_since_ms(stream->progress_ms, now_ms) >= H2_STALL_MS) {
            h2_stream_reset(stream, NGHTTP2_CANCEL);
        }
    }
    if ((session->in_headers || session->header_count > 0) &&
        duration_since_ms(session->headers_ms, now_ms) >= H2_HEADERS_MS) {
        h2_session_fail(session, "timeout while reading the preface or a header block");
    } else if (session->writing && duration_since_ms(session->write_ms, now_ms) >= H2_STALL_MS) {
        h2_session_fail(session, "timeout while writing");
    } else if (session->pinged && silent_ms >= H2_SILENT_MS + H2_STALL_MS) {
        h2_session_fail(session, "the peer does not respond to pings");
    } else if (session->options.idle_ms > 0 && session->stream_count == 0 &&
               duration_since_ms(session->used_ms, now_ms) >= session->options.idle_ms) {
        h2_close(session);
    } else if (silent_ms >= H2_SILENT_MS && !session->pinged) {
        session->pinged = true;
        h2_ping(session);
    }
}

static void session_on_timer(uv_timer_t *timer)
{
    struct h2_session *session = timer->data;

    session_check_timeouts(session, uv_now(session->loop));
}

/* Creates a session that has no socket yet. Returns NULL if memory runs out or the budget is
 * exhausted. */
static struct h2_session *session_new(uv_loop_t *loop, const struct h2_options *options)
{
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, options->streams_max},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, H2_HEADERS_BYTES_MAX},
        {NGHTTP2_SETTINGS_ENABLE_PUSH, 0}, /* Only a client sends this one. */
    };
    struct h2_session *session = calloc(1, sizeof(*session));

    if (session == NULL) {
        return NULL;
    }
    session->options = *options;
    budget_attach(&session->charge, options->budget);
    if (!budget_set(&session->charge, H2_SESSION_BYTES) || h2_session_open_library(session) != 0) {
        budget_release(&session->charge);
        free(session);
        return NULL;
    }
    budget_attach(&session->headers_charge, options->budget);
    session->loop = loop;
    session->in_headers = true;
    session->headers_ms = session->heard_ms = session->used_ms = uv_now(loop);
    /* Initializing and starting these handles cannot fail. */
    (void)uv_idle_init(loop, &session->idle);
    (void)uv_timer_init(loop, &session->timer);
    session->idle.data = session->timer.data = session;
    session->handles = 2;
    (void)uv_timer_start(&session->timer, session_on_timer, H2_TICK_MS, H2_TICK_MS);
    h2_session_submitted(session, nghttp2_submit_settings(session->library, NGHTTP2_FLAG_NONE,
                                                          settings, options->client ? 3 : 2));
    h2_session_submitted(session, nghttp2_session_set_local_window_size(
                                      session->library, NGHTTP2_FLAG_NONE, 0, H2_WINDOW_BYTES));
    return session;
}

struct h2_session *h2_take(struct stream *from, const struct h2_options *options)
{
    struct h2_session *session = session_new(from->uv.handle.loop, options);

    if (session != NULL) {
        int rc = stream_take(&session->connection, from, &session_handlers, session);

        if (rc != 0 || (rc = stream_read_start(&session->connection)) != 0) {
            h2_session_fail(session, uv_strerror(rc));
        }
    }
    return session;
}

void *h2_context(const struct h2_session *session)
{
    return session->options.context;
}

const struct stream *h2_connection(const struct h2_session *session)
{
    return &session->connection;
}

struct budget *h2_budget(const struct h2_session *session)
{
    return session->options.budget;
}

size_t h2_stream_count(const struct h2_session *session)
{
    return session->stream_count;
}

struct h2_output h2_output(const struct h2_session *session)
{
    struct h2_output output = {.sent_bytes = session->sent_bytes, .charge = &session->charge};
    const struct h2_stream *stream;

    LIST_FOREACH(stream, &session->streams, entry)
    {
        output.queued_bytes += h2_queue_bytes(stream);
    }
    return output;
}

void h2_ping(struct h2_session *session)
{
    h2_session_submitted(session, nghttp2_submit_ping(session->library, NGHTTP2_FLAG_NONE, NULL));
}

void h2_go_away(struct h2_session *session)
{
    h2_session_submitted(
        session, nghttp2_submit_goaway(session->library, NGHTTP2_FLAG_NONE,
                                       nghttp2_session_get_last_proc_stream_id(session->library),
                                       NGHTTP2_NO_ERROR, NULL, 0));
}

void h2_close(struct h2_session *session)
{
    if (!session->closing) {
        h2_go_away(session);
        h2_session_fail(session, "closed by this side");
    }
}
