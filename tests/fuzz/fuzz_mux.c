/* Fuzzes the frames that a client agent sends after its hello. The callbacks treat channel data as
 * commands, so that channels are closed, finished and written to from inside the parser. */

#include <assert.h>
#include <stdlib.h>

#include "server/net/mux.h"

enum { CHANNELS = 64 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

struct host {
    struct mux mux;
    struct mux_channel channels[CHANNELS];
    bool open[CHANNELS];
};

static struct mux_channel *on_open(void *context)
{
    struct host *host = context;

    for (size_t i = 0; i < CHANNELS; i++) {
        if (!host->open[i]) {
            host->open[i] = true;
            return &host->channels[i];
        }
    }
    return NULL;
}

static void act(struct host *host, struct mux_channel *channel, char order)
{
    assert(host->open[channel - host->channels]);
    switch (order) {
    case 'c':
        mux_close(&host->mux, channel);
        host->open[channel - host->channels] = false;
        break;
    case 'f':
        mux_finish(&host->mux, channel);
        break;
    case 'w':
        if (!channel->finished && channel->send_bytes >= 3) {
            mux_write(&host->mux, channel, SLICE_LITERAL("abc"));
        }
        break;
    default:
        break;
    }
}

static void on_data(void *context, struct mux_channel *channel, struct slice bytes)
{
    struct host *host = context;

    assert(bytes.size > 0);
    assert(bytes.size <= MUX_WINDOW_BYTES);
    if (bytes.data[0] != 'h') {
        mux_taken(&host->mux, channel, bytes.size);
    }
    act(host, channel, bytes.data[0]);
}

static void on_window(void *context, struct mux_channel *channel)
{
    act(context, channel, "cfw-"[channel->send_bytes % 4]);
}

static void on_end(void *context, struct mux_channel *channel, enum mux_end end)
{
    act(context, channel, end == MUX_FINISHED ? 'f' : 'c');
}

static void on_go_away(void *context, uint32_t reason)
{
    (void)context;
    (void)reason;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct mux_handlers handlers = {.on_open = on_open,
                                                 .on_data = on_data,
                                                 .on_window = on_window,
                                                 .on_end = on_end,
                                                 .on_go_away = on_go_away};
    struct host *host = calloc(1, sizeof(*host));
    const size_t piece = size == 0 ? 1 : (size_t)data[0] + 1;

    assert(host != NULL);
    mux_init(&host->mux, false, 1, &handlers, host);
    for (size_t at = 1; at < size; at += piece) {
        const size_t left = size - at;

        if (!mux_feed(&host->mux,
                      slice_from((const char *)data + at, left < piece ? left : piece))) {
            break;
        }
        assert(host->mux.channel_count <= CHANNELS);
    }
    mux_break(&host->mux);
    mux_deinit(&host->mux);
    free(host);
    return 0;
}
