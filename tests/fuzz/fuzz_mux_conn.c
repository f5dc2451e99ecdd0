/* Fuzzes a client agent's multiplexed connection to a server. The input is the hello message
 * followed by frames, and is fed in chunks to a connection that has no socket. The callbacks read,
 * pause, write to and close the channels. */

#include <stdlib.h>

#include "server/net/hello.h"
#include "server/net/mux_conn.c" /* for its static input functions */

enum { CHANNELS = 32 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

struct channel {
    struct stream stream;
    bool used;
    char read_buffer[100];
};

static struct channel channels[CHANNELS];

static uv_buf_t on_alloc(struct stream *stream)
{
    struct channel *channel = stream->context;

    return uv_buf_init(channel->read_buffer, sizeof(channel->read_buffer));
}

static void on_read(struct stream *stream, ssize_t count)
{
    struct channel *channel = stream->context;
    struct buffer response = {0};

    assert(channel->used);
    assert(count <= (ssize_t)sizeof(channel->read_buffer));
    if (count <= 0) {
        stream_close(stream);
        return;
    }
    switch (channel->read_buffer[0]) {
    case 'c':
        stream_close(stream);
        break;
    case 's':
        stream_read_stop(stream);
        break;
    case 'f':
        (void)stream_shutdown(stream);
        break;
    default:
        buffer_append(&response, channel->read_buffer, (size_t)count);
        (void)stream_send(stream, &response); /* The stream may already be closed. */
        break;
    }
}

static void on_close(struct stream *stream)
{
    ((struct channel *)stream->context)->used = false;
}

static const struct stream_handlers stream_handlers = {
    .on_alloc = on_alloc, .on_read = on_read, .on_close = on_close};

static int on_hello(struct mux_conn *mux_conn, struct slice bytes)
{
    struct hello_agent hello;
    const int size = hello_agent_get(bytes, &hello);

    struct hello_agent remote;
    struct slice origin;
    const int remote_size = hello_remote_get(bytes, &remote, &origin);

    (void)mux_conn;
    /* The hello of another datacenter's server extends that of a client agent. */
    assert(remote_size <= (int)bytes.size);
    assert(remote_size <= 0 || (size > 0 && remote_size == size + 1 + (int)origin.size));
    assert(size <= (int)bytes.size);
    assert(size <= 0 || (hello.level > 0 && hello.datacenter.size > 0 && hello.node.size > 0));
    return size < 0 ? -MUX_BAD_HELLO : size;
}

static void on_channel(struct mux_conn *mux_conn)
{
    for (size_t i = 0; i < CHANNELS; i++) {
        if (!channels[i].used) {
            channels[i].used = true;
            mux_conn_accept(mux_conn, &channels[i].stream, &stream_handlers, &channels[i]);
            (void)stream_read_start(&channels[i].stream);
            return;
        }
    }
}

static void on_go_away(struct mux_conn *mux_conn, uint32_t reason)
{
    (void)mux_conn;
    (void)reason;
}

static void on_down(struct mux_conn *mux_conn, const char *reason)
{
    (void)mux_conn;
    assert(reason != NULL);
}

static void on_closed(struct mux_conns *mux_conns)
{
    (void)mux_conns;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct mux_conn_handlers handlers = {.on_hello = on_hello,
                                                      .on_channel = on_channel,
                                                      .on_go_away = on_go_away,
                                                      .on_down = on_down};
    const size_t chunk = size == 0 ? 1 : (size_t)data[0] + 1;
    struct mux_conns mux_conns;
    uv_loop_t loop;

    if (uv_loop_init(&loop) != 0) {
        abort();
    }
    mux_conns_init(&mux_conns, &loop);
    struct mux_conn *mux_conn = mux_conn_new(&mux_conns, false, &handlers, NULL);

    assert(mux_conn != NULL);
    mux_conn->stream.context = mux_conn;
    /* The connection has no socket, so it must not wait for one to close. */
    mux_conn->closed = true;
    mux_conn_set_state(mux_conn, MUX_CONN_HELLO);
    for (size_t at = 1; at < size && mux_conn->state != MUX_CONN_DOWN; at += chunk) {
        const size_t count = size - at < chunk ? size - at : chunk;

        memcpy(mux_conn_input, data + at, count);
        mux_conn_on_read(&mux_conn->stream, (ssize_t)count);
        if (mux_conn->due) {
            mux_conn_run_deferred(mux_conn);
        }
        for (size_t i = 0; i < CHANNELS && data[0] % 2 == 0; i++) {
            if (channels[i].used && channels[i].stream.open && !channels[i].stream.reading) {
                (void)stream_read_start(&channels[i].stream);
            }
        }
    }
    mux_conns_close(&mux_conns, on_closed);
    for (size_t i = 0; i < CHANNELS; i++) {
        if (channels[i].used) {
            stream_close(&channels[i].stream);
        }
    }
    (void)uv_run(&loop, UV_RUN_DEFAULT);
    const int rc = uv_loop_close(&loop);

    assert(rc == 0); /* All close callbacks have run. */
    (void)rc;
    return 0;
}
