/* Connects libnghttp2 to a stream and to the event loop.
 *
 * libnghttp2 must not be asked for output from inside its own callbacks. All output is therefore
 * produced by an idle handle, which also combines the frames of one loop iteration into one
 * write. */

#include "server/net/h2.h"

#include <assert.h>
#include <nghttp2/nghttp2.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"

enum {
    H2_TICK_MS = 2500, /* Interval between checks of an HTTP/2 connection's timeouts. */
    H2_READ_BYTES = 16 * 1024,
    H2_FIELD_BYTES = 32, /* The overhead that RFC 9113, section 6.5.2, counts for a header field. */
    /* Flow-control window of a whole HTTP/2 connection. Only the streams' windows limit memory. */
    H2_WINDOW_BYTES = 1024 * 1024,
    /* An HTTP/2 peer is disconnected if it leaves this many frames unread, in addition to a few for
     * each open stream. */
    H2_FRAMES_QUEUED_MAX = 8000,
    /* The memory that is charged for an HTTP/2 connection, for a stream and for a queued frame.
     * Most of it belongs to libnghttp2. */
    H2_SESSION_BYTES = 48 * 1024,
    H2_STREAM_BYTES = 1024,
    H2_FRAME_BYTES = 256,
};

struct h2_stream {
    LIST_ENTRY(h2_stream) entry;
    struct h2_session *session;
    void *context;
    int32_t id;
    struct buffer out;
    size_t out_at;          /* Bytes of `out` that have been sent. */
    struct buffer trailers; /* Packed names and values. */
    size_t head_bytes;      /* The size of the response headers while libnghttp2 holds a copy. */
    struct budget_charge charge;
    uint64_t progress_ms; /* When the stream last sent or received data. */
    bool awaited;         /* The request is incomplete and has no response yet. */
    bool ended;           /* This side adds nothing more. */
    bool reset;
    bool released;
};

struct h2_session {
    struct h2_options options;
    nghttp2_session *library;
    uv_loop_t *loop;
    struct stream connection;
    uv_idle_t idle;
    uv_timer_t timer;
    unsigned handles; /* Number of handles that have not finished closing. */
    LIST_HEAD(, h2_stream) streams;
    size_t stream_count;
    struct budget_charge charge;

    /* Input that waits for its turn. Reading is stopped meanwhile. */
    struct buffer unread;
    TAILQ_ENTRY(h2_session) waiting_entry;
    bool waits;
    uint64_t until_ns; /* When the processing of input must pause (uv_hrtime). */
    bool paused;       /* It has paused, and libnghttp2 must be called again. */

    /* The header block that is arriving. HTTP/2 allows only one at a time. */
    struct buffer headers;
    struct budget_charge headers_charge;
    uint32_t header_count;
    bool in_headers; /* The preface is incomplete, or a CONTINUATION frame must follow. */
    uint64_t headers_ms;

    struct stream_write write;
    struct buffer out; /* Borrowed by `write` while `writing` is set. */
    bool writing;
    uint64_t write_ms;

    uint64_t heard_ms; /* When input last arrived. */
    uint64_t used_ms;  /* When a stream was last open. */
    bool pinged;       /* The peer has been pinged because it is silent. */
    bool closing;
    char reason[128];
};

static void session_on_idle(uv_idle_t *idle);

static void session_wake(struct h2_session *session)
{
    if (!uv_is_closing((uv_handle_t *)&session->idle)) {
        (void)uv_idle_start(&session->idle, session_on_idle); /* Cannot fail. */
    }
}

static void session_fail(struct h2_session *session, const char *reason)
{
    if (!session->closing) {
        session->closing = true;
        (void)snprintf(session->reason, sizeof(session->reason), "%s", reason);
        session_wake(session);
    }
}

/* Schedules the output of a libnghttp2 call that has returned `rc`. An error that is not fatal
 * means that the stream has already closed, which needs no action. */
static void session_submitted(struct h2_session *session, int rc)
{
    if (nghttp2_is_fatal(rc)) {
        session_fail(session, nghttp2_strerror(rc));
    }
    session_wake(session);
}

/* --- streams --- */

static struct h2_stream *stream_new(struct h2_session *session)
{
    struct h2_stream *stream = calloc(1, sizeof(*stream));

    if (stream != NULL) {
        stream->session = session;
        stream->progress_ms = uv_now(session->loop);
        budget_attach(&stream->charge, session->options.budget);
        LIST_INSERT_HEAD(&session->streams, stream, entry);
        session->stream_count++;
    }
    return stream;
}

static void stream_free(struct h2_stream *stream, uint32_t error)
{
    struct h2_session *session = stream->session;

    stream->reset = true;
    if (!stream->released && session->options.handlers->on_close != NULL) {
        session->options.handlers->on_close(stream, error);
    }
    LIST_REMOVE(stream, entry);
    session->stream_count--;
    session->used_ms = uv_now(session->loop);
    buffer_deinit(&stream->out);
    buffer_deinit(&stream->trailers);
    budget_release(&stream->charge);
    free(stream);
}

static void stream_reset(struct h2_stream *stream, uint32_t error)
{
    struct h2_session *session = stream->session;

    if (!stream->reset) {
        stream->reset = true;
        session_submitted(session, nghttp2_submit_rst_stream(session->library, NGHTTP2_FLAG_NONE,
                                                             stream->id, error));
    }
}

/* Charges the stream's memory to the peer. If that exceeds the budget, resets the stream with
 * `error` and returns false. */
static bool stream_charge(struct h2_stream *stream, uint32_t error)
{
    if (budget_set(&stream->charge, H2_STREAM_BYTES + stream->head_bytes + stream->out.size)) {
        return true;
    }
    stream_reset(stream, error);
    buffer_deinit(&stream->out);
    stream->out_at = 0;
    budget_force(&stream->charge, H2_STREAM_BYTES + stream->head_bytes);
    return false;
}

/* Returns the stream with this ID if its owner still gets callbacks, and otherwise NULL. */
static struct h2_stream *stream_owned(const struct h2_session *session, int32_t id)
{
    struct h2_stream *stream = nghttp2_session_get_stream_user_data(session->library, id);

    return stream == NULL || stream->released || session->closing ? NULL : stream;
}

static nghttp2_nv field_from(struct slice name, struct slice value)
{
    return (nghttp2_nv){(uint8_t *)stream_part(name).base, (uint8_t *)stream_part(value).base,
                        name.size, value.size, NGHTTP2_NV_FLAG_NONE};
}

/* Returns an owned array that borrows the names and values, or NULL if memory runs out. */
static nghttp2_nv *fields_from(const struct h2_header *headers, size_t count)
{
    nghttp2_nv *fields = calloc(count, sizeof(*fields));

    for (size_t i = 0; fields != NULL && i < count; i++) {
        fields[i] = field_from(headers[i].name, headers[i].value);
    }
    return fields;
}

static bool stream_submit_trailers(struct h2_stream *stream)
{
    struct reader it = reader_from(buffer_slice(&stream->trailers));
    struct buffer fields = {0};

    while (it.at < it.end) {
        const struct slice name = reader_string(&it);
        const nghttp2_nv field = field_from(name, reader_string(&it));

        buffer_append(&fields, &field, sizeof(field));
    }
    const bool ok = !fields.failed && nghttp2_submit_trailer(stream->session->library, stream->id,
                                                             (const void *)fields.data,
                                                             fields.size / sizeof(nghttp2_nv)) == 0;

    buffer_deinit(&fields);
    return ok;
}

static ssize_t library_on_body(nghttp2_session *library, int32_t id, uint8_t *to, size_t size,
                               uint32_t *flags, nghttp2_data_source *source, void *context)
{
    const struct h2_session *session = context;
    struct h2_stream *stream = source->ptr;
    const size_t queued = h2_queue_bytes(stream);

    (void)library;
    (void)id;
    if (stream->reset || (queued == 0 && !stream->ended)) {
        return NGHTTP2_ERR_DEFERRED;
    }
    size = queued < size ? queued : size;
    if (size > 0) {
        memcpy(to, stream->out.data + stream->out_at, size);
    }
    stream->out_at += size;
    stream->progress_ms = uv_now(session->loop);
    if (size < queued) {
        return (ssize_t)size;
    }
    buffer_deinit(&stream->out);
    stream->out_at = 0;
    budget_force(&stream->charge, H2_STREAM_BYTES);
    if (stream->ended) {
        *flags |= NGHTTP2_DATA_FLAG_EOF;
    }
    if (stream->trailers.size > 0) {
        *flags |= NGHTTP2_DATA_FLAG_NO_END_STREAM;
        if (!stream_submit_trailers(stream)) {
            return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
        }
    }
    return (ssize_t)size;
}

struct h2_stream *h2_request(struct h2_session *session, const struct h2_header *headers,
                             size_t count, void *context)
{
    nghttp2_nv *fields = fields_from(headers, count);
    struct h2_stream *stream = fields == NULL ? NULL : stream_new(session);
    const nghttp2_data_provider body = {.source.ptr = stream, .read_callback = library_on_body};

    assert(session->options.client);
    if (stream != NULL) {
        stream->context = context;
        stream->id = nghttp2_submit_request(session->library, NULL, fields, count, &body, stream);
        session_wake(session);
    }
    free(fields);
    if (stream != NULL && stream->id < 0) {
        stream->released = true;
        stream_free(stream, 0);
        return NULL;
    }
    return stream;
}

void h2_respond(struct h2_stream *stream, const struct h2_header *headers, size_t count, bool last)
{
    struct h2_session *session = stream->session;
    const nghttp2_data_provider body = {.source.ptr = stream, .read_callback = library_on_body};
    nghttp2_nv *fields = fields_from(headers, count);

    stream->awaited = false;
    stream->ended = last;
    for (size_t i = 0; i < count; i++) {
        stream->head_bytes += headers[i].name.size + headers[i].value.size;
    }
    if (fields == NULL) {
        stream_reset(stream, NGHTTP2_INTERNAL_ERROR);
    } else if (!stream->reset && stream_charge(stream, NGHTTP2_ENHANCE_YOUR_CALM)) {
        session_submitted(session, nghttp2_submit_response(session->library, stream->id, fields,
                                                           count, last ? NULL : &body));
    }
    free(fields);
}

void h2_continue(struct h2_stream *stream)
{
    const nghttp2_nv status = field_from(SLICE_LITERAL(":status"), SLICE_LITERAL("100"));

    session_submitted(stream->session,
                      nghttp2_submit_headers(stream->session->library, NGHTTP2_FLAG_NONE,
                                             stream->id, NULL, &status, 1, NULL));
}

static void stream_resume(struct h2_stream *stream)
{
    if (stream->out.failed || stream->trailers.failed) {
        stream_reset(stream, NGHTTP2_INTERNAL_ERROR);
    } else if (stream_charge(stream, NGHTTP2_ENHANCE_YOUR_CALM) && !stream->reset) {
        session_submitted(stream->session,
                          nghttp2_session_resume_data(stream->session->library, stream->id));
    }
}

void h2_send(struct h2_stream *stream, struct slice bytes)
{
    const size_t queued = h2_queue_bytes(stream);

    assert(!stream->ended);
    if (queued == 0) {
        stream->progress_ms = uv_now(stream->session->loop);
    } else if (stream->out_at >= queued) {
        /* Without this, the buffer of a stream that never quite catches up would grow forever. */
        memmove(stream->out.data, stream->out.data + stream->out_at, queued);
        stream->out.size = queued;
        stream->out_at = 0;
    }
    buffer_append_slice(&stream->out, bytes);
    stream_resume(stream);
}

size_t h2_queue_bytes(const struct h2_stream *stream)
{
    return stream->out.size - stream->out_at;
}

void h2_end(struct h2_stream *stream, const struct h2_header *trailers, size_t count)
{
    assert(!stream->ended);
    stream->ended = true;
    if (h2_queue_bytes(stream) == 0) {
        stream->progress_ms = uv_now(stream->session->loop);
    }
    for (size_t i = 0; i < count; i++) {
        buffer_put_string(&stream->trailers, trailers[i].name);
        buffer_put_string(&stream->trailers, trailers[i].value);
    }
    stream_resume(stream);
}

void h2_consume(struct h2_stream *stream, size_t bytes)
{
    session_submitted(stream->session,
                      nghttp2_session_consume_stream(stream->session->library, stream->id, bytes));
}

void h2_release(struct h2_stream *stream)
{
    stream->released = true;
    if (!stream->ended) {
        stream_reset(stream, NGHTTP2_CANCEL);
    }
}

struct h2_session *h2_stream_session(const struct h2_stream *stream)
{
    return stream->session;
}

void *h2_stream_context(const struct h2_stream *stream)
{
    return stream->context;
}

void h2_stream_set_context(struct h2_stream *stream, void *context)
{
    stream->context = context;
}

struct slice h2_header_find(struct strings headers, const char *name)
{
    struct reader it = strings_begin(headers);
    struct slice key, value;

    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        if (slice_equal(key, slice_from_text(name))) {
            return value;
        }
    }
    return SLICE_EMPTY;
}

/* --- libnghttp2's callbacks --- */

static void session_drop_headers(struct h2_session *session)
{
    buffer_deinit(&session->headers);
    budget_force(&session->headers_charge, 0);
    session->header_count = 0;
}

static int library_on_begin_frame(nghttp2_session *library, const nghttp2_frame_hd *frame,
                                  void *context)
{
    struct h2_session *session = context;

    (void)library;
    if (frame->type != NGHTTP2_CONTINUATION) {
        session_drop_headers(session);
        session->headers_ms = uv_now(session->loop);
    }
    session->in_headers = (frame->type == NGHTTP2_HEADERS || frame->type == NGHTTP2_CONTINUATION) &&
                          (frame->flags & NGHTTP2_FLAG_END_HEADERS) == 0;
    return 0;
}

static int library_on_header(nghttp2_session *library, const nghttp2_frame *frame,
                             const uint8_t *name, size_t name_size, const uint8_t *value,
                             size_t value_size, uint8_t flags, void *context)
{
    struct h2_session *session = context;

    (void)flags;
    strings_pack_add(&session->headers, slice_from((const char *)name, name_size));
    strings_pack_add(&session->headers, slice_from((const char *)value, value_size));
    session->header_count++;
    /* The two length prefixes in the buffer are part of the overhead. */
    if (session->headers.failed ||
        session->headers.size + session->header_count * (H2_FIELD_BYTES - 2 * sizeof(uint32_t)) >
            H2_HEADERS_BYTES_MAX) {
        session_fail(session, "the header block is too large");
        return NGHTTP2_ERR_CALLBACK_FAILURE;
    }
    if (!budget_set(&session->headers_charge, session->headers.size)) {
        /* A client may repeat a refused request (RFC 9113, section 8.7). */
        const bool request = frame->headers.cat == NGHTTP2_HCAT_REQUEST;

        session_drop_headers(session);
        session_submitted(
            session, nghttp2_submit_rst_stream(library, NGHTTP2_FLAG_NONE, frame->hd.stream_id,
                                               request ? NGHTTP2_REFUSED_STREAM : NGHTTP2_CANCEL));
        return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    }
    session->paused = session->header_count == 1 && uv_hrtime() >= session->until_ns;
    return session->paused ? NGHTTP2_ERR_PAUSE : 0;
}

static int library_on_invalid_frame(nghttp2_session *library, const nghttp2_frame *frame, int error,
                                    void *context)
{
    (void)library;
    (void)frame;
    (void)error;
    session_drop_headers(context);
    return 0;
}

static bool frame_is_last(const nghttp2_frame *frame)
{
    return (frame->hd.type == NGHTTP2_HEADERS || frame->hd.type == NGHTTP2_DATA) &&
           (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) != 0;
}

static int session_take_headers(struct h2_session *session, const nghttp2_frame *frame)
{
    struct h2_stream *stream;

    if (frame->headers.cat == NGHTTP2_HCAT_REQUEST && !session->closing) {
        if ((stream = stream_new(session)) == NULL) {
            return NGHTTP2_ERR_CALLBACK_FAILURE;
        }
        stream->id = frame->hd.stream_id;
        stream->awaited = true;
        /* This cannot fail, because libnghttp2 has just opened the stream. */
        (void)nghttp2_session_set_stream_user_data(session->library, stream->id, stream);
        stream->released = !stream_charge(stream, NGHTTP2_REFUSED_STREAM);
    }
    stream = stream_owned(session, frame->hd.stream_id);
    if (stream != NULL && session->options.handlers->on_headers != NULL) {
        session->options.handlers->on_headers(
            stream, strings_from_packed(buffer_slice(&session->headers), 2 * session->header_count),
            frame_is_last(frame));
    }
    session_drop_headers(session);
    return 0;
}

static int library_on_frame(nghttp2_session *library, const nghttp2_frame *frame, void *context)
{
    struct h2_session *session = context;
    const struct h2_handlers *handlers = session->options.handlers;
    const int rc = frame->hd.type == NGHTTP2_HEADERS ? session_take_headers(session, frame) : 0;
    struct h2_stream *stream = stream_owned(session, frame->hd.stream_id);

    (void)library;
    if (stream != NULL && frame_is_last(frame)) {
        stream->awaited = false;
        if (handlers->on_end != NULL) {
            handlers->on_end(stream);
        }
    }
    if (frame->hd.type == NGHTTP2_PING && (frame->hd.flags & NGHTTP2_FLAG_ACK) != 0 &&
        handlers->on_pong != NULL && !session->closing) {
        handlers->on_pong(session);
    }
    return rc;
}

static int library_on_data(nghttp2_session *library, uint8_t flags, int32_t id, const uint8_t *data,
                           size_t size, void *context)
{
    struct h2_session *session = context;
    struct h2_stream *stream = stream_owned(session, id);

    (void)flags;
    /* Reopen the connection's window at once, so that a paused stream cannot block the others. */
    session_submitted(session, nghttp2_session_consume_connection(library, size));
    if (stream != NULL && session->options.handlers->on_data != NULL) {
        if (stream->awaited) {
            stream->progress_ms = uv_now(session->loop);
        }
        session->options.handlers->on_data(stream, slice_from((const char *)data, size));
    }
    return 0;
}

static int library_on_frame_sent(nghttp2_session *library, const nghttp2_frame *frame,
                                 void *context)
{
    const struct h2_session *session = context;
    const int32_t id = frame->hd.stream_id;
    struct h2_stream *stream = nghttp2_session_get_stream_user_data(library, id);

    if (stream == NULL) {
        return 0;
    }
    if (frame->hd.type == NGHTTP2_HEADERS) {
        stream->head_bytes = 0;
    }
    if (frame_is_last(frame) && !session->options.client &&
        nghttp2_session_get_stream_remote_close(library, id) == 0) {
        /* The response is complete, so the rest of the request is not needed (RFC 9113, 8.1). */
        stream_reset(stream, NGHTTP2_NO_ERROR);
    }
    if (frame->hd.type == NGHTTP2_DATA && h2_queue_bytes(stream) == 0 &&
        stream_owned(session, id) != NULL && session->options.handlers->on_sent != NULL) {
        session->options.handlers->on_sent(stream);
    }
    return 0;
}

static int library_on_frame_dropped(nghttp2_session *library, const nghttp2_frame *frame, int error,
                                    void *context)
{
    struct h2_stream *stream = nghttp2_session_get_stream_user_data(library, frame->hd.stream_id);

    (void)error;
    (void)context;
    /* Without its headers, the stream could never complete. */
    if (stream != NULL && frame->hd.type == NGHTTP2_HEADERS) {
        stream_reset(stream, NGHTTP2_INTERNAL_ERROR);
    }
    return 0;
}

static int library_on_stream_close(nghttp2_session *library, int32_t id, uint32_t error,
                                   void *context)
{
    struct h2_stream *stream = nghttp2_session_get_stream_user_data(library, id);

    (void)context;
    if (stream != NULL) {
        (void)nghttp2_session_set_stream_user_data(library, id, NULL); /* The stream exists. */
        stream_free(stream, error);
    }
    return 0;
}

/* --- the connection --- */

static void session_on_handle_closed(struct h2_session *session)
{
    if (--session->handles > 0) {
        return;
    }
    /* A callback may release other streams, but only this loop frees them. */
    for (struct h2_stream *stream = LIST_FIRST(&session->streams), *next; stream != NULL;
         stream = next) {
        next = LIST_NEXT(stream, entry);
        stream_free(stream, NGHTTP2_CANCEL);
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
        session_fail(session, uv_strerror(status));
    }
    session_wake(session);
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
        session_fail(session, stream_strerror(connection, rc));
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
        session_fail(session, nghttp2_strerror((int)size));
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
        session_wake(session);
    }
    if (!session->writing && !nghttp2_session_want_read(session->library) &&
        !nghttp2_session_want_write(session->library)) {
        session_fail(session, "the HTTP/2 session has ended");
    }
    /* An exhausted budget must not end a connection that is merely busy. */
    if (!session_charge(session) && session->writing) {
        session_fail(session, "the peer holds too much memory and does not read its responses");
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
        session_fail(session, nghttp2_strerror((int)rc));
    } else if (nghttp2_session_get_outbound_queue_size(session->library) >
               H2_FRAMES_QUEUED_MAX + 3 * session->stream_count) {
        session_fail(session, "the peer does not read its responses");
    }
    session_wake(session);
    return rc < 0 ? bytes.size : (size_t)rc;
}

/* --- sharing the time for input --- */

#define H2_INPUT_NS_MAX ((uint64_t)H2_INPUT_US_MAX * NS_PER_US)

static void scheduler_on_idle(uv_idle_t *idle);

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
        session_fail(session, uv_strerror(rc));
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
        session_fail(session, "out of memory");
    }
    stream_read_stop(&session->connection);
    scheduler_enqueue(session);
    session_wake(session);
}

static void session_on_read(struct stream *connection, ssize_t count)
{
    struct h2_session *session = connection->context;

    if (count < 0) {
        session_fail(session, stream_strerror(connection, (int)count));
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
            stream_reset(stream, NGHTTP2_CANCEL);
        }
    }
    if ((session->in_headers || session->header_count > 0) &&
        duration_since_ms(session->headers_ms, now_ms) >= H2_HEADERS_MS) {
        session_fail(session, "timeout while reading the preface or a header block");
    } else if (session->writing && duration_since_ms(session->write_ms, now_ms) >= H2_STALL_MS) {
        session_fail(session, "timeout while writing");
    } else if (session->pinged && silent_ms >= H2_SILENT_MS + H2_STALL_MS) {
        session_fail(session, "the peer does not respond to pings");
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

static int session_open_library(struct h2_session *session)
{
    nghttp2_session_callbacks *callbacks = NULL;
    nghttp2_option *option = NULL;
    int rc = nghttp2_session_callbacks_new(&callbacks);

    if (rc == 0 && (rc = nghttp2_option_new(&option)) == 0) {
        nghttp2_session_callbacks_set_on_begin_frame_callback(callbacks, library_on_begin_frame);
        nghttp2_session_callbacks_set_on_header_callback(callbacks, library_on_header);
        nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, library_on_frame);
        nghttp2_session_callbacks_set_on_invalid_frame_recv_callback(callbacks,
                                                                     library_on_invalid_frame);
        nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, library_on_data);
        nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, library_on_frame_sent);
        nghttp2_session_callbacks_set_on_frame_not_send_callback(callbacks,
                                                                 library_on_frame_dropped);
        nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, library_on_stream_close);
        nghttp2_option_set_no_auto_window_update(option, 1);
        nghttp2_option_set_no_closed_streams(option, 1);
        rc = (session->options.client ? nghttp2_session_client_new2 : nghttp2_session_server_new2)(
            &session->library, callbacks, session, option);
    }
    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(callbacks);
    return rc;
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
    if (!budget_set(&session->charge, H2_SESSION_BYTES) || session_open_library(session) != 0) {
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
    session_submitted(session, nghttp2_submit_settings(session->library, NGHTTP2_FLAG_NONE,
                                                       settings, options->client ? 3 : 2));
    session_submitted(session, nghttp2_session_set_local_window_size(
                                   session->library, NGHTTP2_FLAG_NONE, 0, H2_WINDOW_BYTES));
    return session;
}

struct h2_session *h2_take(struct stream *from, const struct h2_options *options)
{
    struct h2_session *session = session_new(from->uv.handle.loop, options);

    if (session != NULL) {
        int rc = stream_take(&session->connection, from, &session_handlers, session);

        if (rc != 0 || (rc = stream_read_start(&session->connection)) != 0) {
            session_fail(session, uv_strerror(rc));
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

void h2_ping(struct h2_session *session)
{
    session_submitted(session, nghttp2_submit_ping(session->library, NGHTTP2_FLAG_NONE, NULL));
}

void h2_go_away(struct h2_session *session)
{
    session_submitted(
        session, nghttp2_submit_goaway(session->library, NGHTTP2_FLAG_NONE,
                                       nghttp2_session_get_last_proc_stream_id(session->library),
                                       NGHTTP2_NO_ERROR, NULL, 0));
}

void h2_close(struct h2_session *session)
{
    if (!session->closing) {
        h2_go_away(session);
        session_fail(session, "closed by this side");
    }
}
