#ifndef TESTS_UNIT_SUPPORT_H2_PEER_H
#define TESTS_UNIT_SUPPORT_H2_PEER_H

/* An HTTP/2 client on a socket pair, for tests that run a server's side on their own loop. It sends
 * whatever header fields it is given, and aborts if libnghttp2 finds a response invalid. */

#include <assert.h>
#include <nghttp2/nghttp2.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/net/http/h2.h"

enum { PEER_STREAMS_MAX = 16, PEER_FIELDS_MAX = 40 };

struct peer_stream {
    int32_t id;
    struct buffer body; /* The part of the request body that has not been sent. */
    bool ended;
    bool closed;
    uint32_t error;
    size_t unconsumed; /* Bytes of the response for which the window has not been reopened. */
};

struct h2_peer {
    uv_loop_t *loop;
    int fd;
    nghttp2_session *session;
    struct peer_stream streams[PEER_STREAMS_MAX];
    size_t count;
};

static inline ssize_t peer_on_send(nghttp2_session *session, const uint8_t *data, size_t size,
                                   int flags, void *context)
{
    const struct h2_peer *peer = context;
    const ssize_t sent = write(peer->fd, data, size);

    (void)session;
    (void)flags;
    return sent < 0 ? NGHTTP2_ERR_WOULDBLOCK : sent;
}

static inline ssize_t peer_on_body(nghttp2_session *session, int32_t id, uint8_t *to, size_t size,
                                   uint32_t *flags, nghttp2_data_source *source, void *context)
{
    struct peer_stream *stream = source->ptr;

    (void)session;
    (void)id;
    (void)context;
    size = size < stream->body.size ? size : stream->body.size;
    if (size > 0) {
        memcpy(to, stream->body.data, size);
        stream->body.size -= size;
        memmove(stream->body.data, stream->body.data + size, stream->body.size);
    }
    if (stream->ended && stream->body.size == 0) {
        *flags |= NGHTTP2_DATA_FLAG_EOF;
    }
    return size == 0 && !stream->ended ? NGHTTP2_ERR_DEFERRED : (ssize_t)size;
}

static inline int peer_on_data(nghttp2_session *session, uint8_t flags, int32_t id,
                               const uint8_t *data, size_t size, void *context)
{
    struct h2_peer *peer = context;

    (void)flags;
    (void)data;
    peer->streams[id / 2].unconsumed += size;
    return nghttp2_session_consume_connection(session, size);
}

static inline int peer_on_close(nghttp2_session *session, int32_t id, uint32_t error, void *context)
{
    struct h2_peer *peer = context;

    (void)session;
    peer->streams[id / 2].closed = true;
    peer->streams[id / 2].error = error;
    return 0;
}

static inline int peer_on_invalid(nghttp2_session *session, const nghttp2_frame *frame, int error,
                                  void *context)
{
    (void)session;
    (void)frame;
    (void)context;
    assert(error != NGHTTP2_ERR_HTTP_HEADER && error != NGHTTP2_ERR_HTTP_MESSAGING);
    return 0;
}

/* Connects `peer` to `server`, which becomes an open stream like one that has been accepted. Each
 * response may send `window` bytes before peer_consume is needed. */
static inline void peer_open(struct h2_peer *peer, uv_loop_t *loop, uint32_t window,
                             struct stream *server, const struct stream_handlers *handlers,
                             void *context)
{
    const nghttp2_settings_entry setting = {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, window};
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    int fds[2];

    (void)signal(SIGPIPE, SIG_IGN);
    *server = (struct stream){.handlers = handlers, .context = context, .open = true};
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds) != 0 ||
        uv_pipe_init(loop, &server->uv.pipe, 0) != 0 ||
        uv_pipe_open(&server->uv.pipe, fds[1]) != 0 ||
        nghttp2_session_callbacks_new(&callbacks) != 0 || nghttp2_option_new(&option) != 0) {
        abort();
    }
    server->uv.handle.data = server;
    *peer = (struct h2_peer){.loop = loop, .fd = fds[0]};
    nghttp2_session_callbacks_set_send_callback(callbacks, peer_on_send);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, peer_on_data);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, peer_on_close);
    nghttp2_session_callbacks_set_on_invalid_frame_recv_callback(callbacks, peer_on_invalid);
    nghttp2_option_set_no_auto_window_update(option, 1);
    nghttp2_option_set_max_send_header_block_length(option, 1024 * 1024);
    if (nghttp2_session_client_new2(&peer->session, callbacks, peer, option) != 0 ||
        nghttp2_submit_settings(peer->session, NGHTTP2_FLAG_NONE, &setting, 1) != 0) {
        abort();
    }
    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(callbacks);
}

/* Sends the pending frames, runs one iteration of the loop, and reads what has arrived. */
static inline void peer_step(struct h2_peer *peer)
{
    uint8_t bytes[16 * 1024];
    ssize_t size;

    (void)nghttp2_session_send(peer->session);
    (void)uv_run(peer->loop, UV_RUN_NOWAIT);
    while ((size = read(peer->fd, bytes, sizeof(bytes))) > 0) {
        (void)nghttp2_session_mem_recv(peer->session, bytes, (size_t)size);
    }
}

/* Opens a stream, which has no body if `last` is set. Does nothing after PEER_STREAMS_MAX streams.
 */
static inline void peer_request(struct h2_peer *peer, const struct h2_header *headers, size_t count,
                                bool last)
{
    nghttp2_nv fields[PEER_FIELDS_MAX];

    assert(count <= PEER_FIELDS_MAX);
    if (peer->count == PEER_STREAMS_MAX) {
        return;
    }
    struct peer_stream *stream = &peer->streams[peer->count];
    const nghttp2_data_provider body = {.source.ptr = stream, .read_callback = peer_on_body};

    for (size_t i = 0; i < count; i++) {
        fields[i] = (nghttp2_nv){(uint8_t *)stream_part(headers[i].name).base,
                                 (uint8_t *)stream_part(headers[i].value).base,
                                 headers[i].name.size, headers[i].value.size, NGHTTP2_NV_FLAG_NONE};
    }
    stream->id =
        nghttp2_submit_request(peer->session, NULL, fields, count, last ? NULL : &body, NULL);
    peer->count += stream->id > 0;
}

/* Adds `bytes` to the body of a request, and ends it if `last` is set. */
static inline void peer_send(struct h2_peer *peer, struct peer_stream *stream, struct slice bytes,
                             bool last)
{
    buffer_append_slice(&stream->body, bytes);
    stream->ended |= last;
    (void)nghttp2_session_resume_data(peer->session, stream->id);
}

static inline void peer_consume(struct h2_peer *peer, struct peer_stream *stream)
{
    (void)nghttp2_session_consume_stream(peer->session, stream->id, stream->unconsumed);
    stream->unconsumed = 0;
}

static inline void peer_close(struct h2_peer *peer)
{
    nghttp2_session_del(peer->session);
    (void)close(peer->fd);
    for (size_t i = 0; i < peer->count; i++) {
        buffer_deinit(&peer->streams[i].body);
    }
}

/* --- for the fuzz targets, whose input is a script --- */

/* Reads a length byte and that many bytes. Returns an empty slice at the end of the script. */
static inline struct slice peer_script_text(struct reader *script)
{
    const struct slice text = reader_bytes(script, reader_u8(script));

    return text.size > 0 ? text : SLICE_EMPTY;
}

/* Performs the next step of the script on one of the open streams. */
static inline void peer_script_stream(struct h2_peer *peer, struct reader *script)
{
    static const char filler[20000];
    const uint8_t choice = reader_u8(script);

    if (peer->count == 0) {
        return;
    }
    struct peer_stream *stream = &peer->streams[(choice >> 4) % peer->count];

    switch (choice % 8) {
    case 0:
    case 1:
        peer_send(peer, stream, peer_script_text(script), choice % 8 == 1);
        break;
    case 2:
        peer_send(peer, stream, SLICE_EMPTY, true);
        break;
    case 3:
        peer_send(peer, stream, slice_from(filler, sizeof(filler)), false);
        break;
    case 4:
        (void)nghttp2_submit_rst_stream(peer->session, NGHTTP2_FLAG_NONE, stream->id,
                                        NGHTTP2_CANCEL);
        break;
    default:
        peer_consume(peer, stream);
    }
}

#endif
