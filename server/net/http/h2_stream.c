/* The streams of an HTTP/2 connection: what their owners send, and what libnghttp2 reports about
 * them. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/net/http/h2_internal.h"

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

void h2_stream_free(struct h2_stream *stream, uint32_t error)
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

void h2_stream_reset(struct h2_stream *stream, uint32_t error)
{
    struct h2_session *session = stream->session;

    if (!stream->reset) {
        stream->reset = true;
        h2_session_submitted(session, nghttp2_submit_rst_stream(session->library, NGHTTP2_FLAG_NONE,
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
    h2_stream_reset(stream, error);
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
    struct h2_session *session = context;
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
    session->sent_bytes += size;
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
        h2_session_wake(session);
    }
    free(fields);
    if (stream != NULL && stream->id < 0) {
        stream->released = true;
        h2_stream_free(stream, 0);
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
        h2_stream_reset(stream, NGHTTP2_INTERNAL_ERROR);
    } else if (!stream->reset && stream_charge(stream, NGHTTP2_ENHANCE_YOUR_CALM)) {
        h2_session_submitted(session, nghttp2_submit_response(session->library, stream->id, fields,
                                                              count, last ? NULL : &body));
    }
    free(fields);
}

void h2_continue(struct h2_stream *stream)
{
    const nghttp2_nv status = field_from(SLICE_LITERAL(":status"), SLICE_LITERAL("100"));

    h2_session_submitted(stream->session,
                         nghttp2_submit_headers(stream->session->library, NGHTTP2_FLAG_NONE,
                                                stream->id, NULL, &status, 1, NULL));
}

static void stream_resume(struct h2_stream *stream)
{
    if (stream->out.failed || stream->trailers.failed) {
        h2_stream_reset(stream, NGHTTP2_INTERNAL_ERROR);
    } else if (stream_charge(stream, NGHTTP2_ENHANCE_YOUR_CALM) && !stream->reset) {
        h2_session_submitted(stream->session,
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
    h2_session_submitted(stream->session, nghttp2_session_consume_stream(stream->session->library,
                                                                         stream->id, bytes));
}

void h2_release(struct h2_stream *stream)
{
    stream->released = true;
    if (!stream->ended) {
        h2_stream_reset(stream, NGHTTP2_CANCEL);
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

void h2_stream_trust(struct h2_stream *stream)
{
    budget_set_anonymous(&stream->charge, false);
    budget_set_anonymous(&stream->session->charge, false);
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
        h2_session_fail(session, "the header block is too large");
        return NGHTTP2_ERR_CALLBACK_FAILURE;
    }
    if (!budget_set(&session->headers_charge, session->headers.size)) {
        /* A client may repeat a refused request (RFC 9113, section 8.7). */
        const bool request = frame->headers.cat == NGHTTP2_HCAT_REQUEST;

        session_drop_headers(session);
        h2_session_submitted(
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
    h2_session_submitted(session, nghttp2_session_consume_connection(library, size));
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
        h2_stream_reset(stream, NGHTTP2_NO_ERROR);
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
        h2_stream_reset(stream, NGHTTP2_INTERNAL_ERROR);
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
        h2_stream_free(stream, error);
    }
    return 0;
}

int h2_session_open_library(struct h2_session *session)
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
