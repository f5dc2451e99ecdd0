/* Fuzzes the server side of an HTTP/2 session and the decoding of subscription requests, of the
 * instances of another datacenter and of gRPC health responses. The input follows the connection
 * preface, and is fed in chunks to a session that has no socket. A request's path selects how it is
 * answered. */

#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/net/check/probe_h2.h"
#include "server/net/http/h2.c" /* for its static input functions */

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static unsigned bodies; /* Number of request bodies that have not been freed. */

static void body_free(struct h2_stream *stream, uint32_t error)
{
    struct buffer *body = h2_stream_context(stream);

    (void)error;
    buffer_deinit(body);
    free(body);
    bodies--;
}

static void on_headers(struct h2_stream *stream, struct strings headers, bool last)
{
    const struct slice path = h2_header_find(headers, ":path");

    (void)last;
    if (h2_stream_context(stream) != NULL) {
        return;
    }
    if (slice_equal(path, SLICE_LITERAL("/"))) {
        grpc_finish(stream, false, GRPC_UNIMPLEMENTED, "early");
    } else if (slice_equal(path, SLICE_LITERAL("/index.html"))) {
        h2_release(stream);
    } else {
        h2_stream_set_context(stream, calloc(1, sizeof(struct buffer)));
        bodies++;
    }
}

static void on_data(struct h2_stream *stream, struct slice bytes)
{
    buffer_append_slice(h2_stream_context(stream), bytes);
    h2_consume(stream, bytes.size);
}

static void on_end(struct h2_stream *stream)
{
    const struct slice body = buffer_slice(h2_stream_context(stream));
    struct message_request request;

    grpc_respond(stream);
    h2_send(stream, message_get_request(body, &request) ? request.service : body);
}

static void on_sent(struct h2_stream *stream)
{
    body_free(stream, 0);
    grpc_finish(stream, true, GRPC_ABORTED, "late");
}

static void on_down(struct h2_session *session, const char *reason)
{
    (void)reason;
    assert(h2_stream_count(session) == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct h2_handlers handlers = {on_headers, on_data, on_end, on_sent,
                                                body_free,  NULL,    on_down};
    const struct h2_options options = {.streams_max = 8, .handlers = &handlers};
    struct h2_session *session = session_new(uv_default_loop(), &options);
    const struct slice input = slice_from((const char *)data, size);
    struct message_request request;
    struct feed_view *view;

    (void)message_get_request(input, &request);
    (void)message_get_transfer(input, &request.service);
    if (view_decode(input, "dc2", NULL, &view) == 0) {
        feed_view_unref(view);
    }
    (void)probe_grpc_serving_status(input);
    session_feed(session, SLICE_LITERAL(NGHTTP2_CLIENT_MAGIC));
    for (size_t at = 0; at < size && !session->closing; at += 61) {
        session_feed(session, slice_from(input.data + at, size - at < 61 ? size - at : 61));
        (void)session_flush(session);
    }
    session_check_timeouts(session, uv_now(session->loop) + H2_SILENT_MS);
    h2_close(session);
    (void)uv_run(uv_default_loop(), UV_RUN_DEFAULT);
    assert(bodies == 0);
    return 0;
}
