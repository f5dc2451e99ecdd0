/* Fuzzes a client agent's multiplexed connection to a server: the hello, followed by frames on
 * channels that the callbacks read, pause, write to and close. The input is fed in chunks to a
 * connection without a socket. */

#include <stdlib.h>

#include "server/net/hello.h"
#include "server/net/trunk.c" /* for its static input functions */

enum { CHANNELS = 32 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

struct channel {
    struct stream stream;
    bool used;
    char room[100];
};

static struct channel channels[CHANNELS];

static uv_buf_t on_alloc(struct stream *stream)
{
    struct channel *channel = stream->context;

    return uv_buf_init(channel->room, sizeof(channel->room));
}

static void on_read(struct stream *stream, ssize_t count)
{
    struct channel *channel = stream->context;
    struct buffer answer = {0};

    assert(channel->used);
    assert(count <= (ssize_t)sizeof(channel->room));
    if (count <= 0) {
        stream_close(stream);
        return;
    }
    switch (channel->room[0]) {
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
        buffer_append(&answer, channel->room, (size_t)count);
        (void)stream_send(stream, &answer); /* The stream may already be closed. */
        break;
    }
}

static void on_close(struct stream *stream)
{
    ((struct channel *)stream->context)->used = false;
}

static const struct stream_handlers stream_handlers = {
    .on_alloc = on_alloc, .on_read = on_read, .on_close = on_close};

static int on_hello(struct trunk *trunk, struct slice bytes)
{
    struct hello_agent hello;
    const int size = hello_agent_get(bytes, &hello);

    (void)trunk;
    assert(size <= (int)bytes.size);
    assert(size <= 0 || (hello.datacenter.size > 0 && hello.node.size > 0));
    return size < 0 ? -MUX_BAD_HELLO : size;
}

static void on_channel(struct trunk *trunk)
{
    for (size_t i = 0; i < CHANNELS; i++) {
        if (!channels[i].used) {
            channels[i].used = true;
            trunk_accept(trunk, &channels[i].stream, &stream_handlers, &channels[i]);
            (void)stream_read_start(&channels[i].stream);
            return;
        }
    }
}

static void on_go_away(struct trunk *trunk, uint32_t reason)
{
    (void)trunk;
    (void)reason;
}

static void on_down(struct trunk *trunk, const char *reason)
{
    (void)trunk;
    assert(reason != NULL);
}

static void on_closed(struct trunks *trunks)
{
    (void)trunks;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct trunk_handlers handlers = {.on_hello = on_hello,
                                                   .on_channel = on_channel,
                                                   .on_go_away = on_go_away,
                                                   .on_down = on_down};
    const size_t piece = size == 0 ? 1 : (size_t)data[0] + 1;
    struct trunks trunks;
    uv_loop_t loop;

    if (uv_loop_init(&loop) != 0) {
        abort();
    }
    trunks_init(&trunks, &loop);
    struct trunk *trunk = trunk_new(&trunks, false, &handlers, NULL);

    assert(trunk != NULL);
    trunk->stream.context = trunk;
    trunk->closed = true; /* There is no socket to wait for. */
    trunk_set_state(trunk, TRUNK_HELLO);
    for (size_t at = 1; at < size && trunk->state != TRUNK_DOWN; at += piece) {
        const size_t count = size - at < piece ? size - at : piece;

        memcpy(trunk_input, data + at, count);
        trunk_on_read(&trunk->stream, (ssize_t)count);
        if (trunk->due) {
            trunk_take_turn(trunk);
        }
        for (size_t i = 0; i < CHANNELS && data[0] % 2 == 0; i++) {
            if (channels[i].used && channels[i].stream.open && !channels[i].stream.reading) {
                (void)stream_read_start(&channels[i].stream);
            }
        }
    }
    trunks_close(&trunks, on_closed);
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
