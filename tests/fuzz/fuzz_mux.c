/* Fuzzes the yamux frames that a client agent sends after its hello message. The callbacks
 * interpret channel data as commands. They therefore close, finish and write to channels while the
 * parser is still running. */

#include <assert.h>
#include <stdlib.h>

#include "server/net/mux.h"

enum { CHANNELS = 64 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

struct context {
    struct mux mux;
    struct mux_channel channels[CHANNELS];
    bool open[CHANNELS];
};

static struct mux_channel *on_open(void *peer)
{
    struct context *context = peer;

    for (size_t i = 0; i < CHANNELS; i++) {
        if (!context->open[i]) {
            context->open[i] = true;
            return &context->channels[i];
        }
    }
    return NULL;
}

static void act(struct context *context, struct mux_channel *channel, char order)
{
    assert(context->open[channel - context->channels]);
    switch (order) {
    case 'c':
        mux_close(&context->mux, channel);
        context->open[channel - context->channels] = false;
        break;
    case 'f':
        mux_finish(&context->mux, channel);
        break;
    case 'w':
        if (!channel->finished && channel->send_bytes >= 3) {
            mux_write(&context->mux, channel, SLICE_LITERAL("abc"));
        }
        break;
    default:
        break;
    }
}

static void on_data(void *peer, struct mux_channel *channel, struct slice bytes)
{
    struct context *context = peer;

    assert(bytes.size > 0);
    assert(bytes.size <= MUX_WINDOW_BYTES);
    if (bytes.data[0] != 'h') {
        mux_taken(&context->mux, channel, bytes.size);
    }
    act(context, channel, bytes.data[0]);
}

static void on_window(void *peer, struct mux_channel *channel)
{
    act(peer, channel, "cfw-"[channel->send_bytes % 4]);
}

static void on_end(void *peer, struct mux_channel *channel, enum mux_end end)
{
    act(peer, channel, end == MUX_FINISHED ? 'f' : 'c');
}

static void on_go_away(void *peer, uint32_t reason)
{
    (void)peer;
    (void)reason;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct mux_handlers handlers = {.on_open = on_open,
                                                 .on_data = on_data,
                                                 .on_window = on_window,
                                                 .on_end = on_end,
                                                 .on_go_away = on_go_away};
    struct context *context = calloc(1, sizeof(*context));
    const size_t chunk = size == 0 ? 1 : (size_t)data[0] + 1;

    assert(context != NULL);
    mux_init(&context->mux, false, 1, &handlers, context);
    for (size_t at = 1; at < size; at += chunk) {
        const size_t left = size - at;

        if (!mux_feed(&context->mux,
                      slice_from((const char *)data + at, left < chunk ? left : chunk))) {
            break;
        }
        assert(context->mux.channels.count <= CHANNELS);
    }
    mux_break(&context->mux);
    mux_deinit(&context->mux);
    free(context);
    return 0;
}
