/* Encodes and decodes yamux frames, and tracks the channels and their windows. */

#include "server/net/mux.h"

#include <assert.h>
#include <string.h>

#include "kv/util/macros.h"

enum frame_type {
    FRAME_DATA = 0,
    FRAME_WINDOW = 1,
    FRAME_PING = 2,
    FRAME_GO_AWAY = 3,
};

enum frame_flags {
    FLAG_SYN = 1,
    FLAG_ACK = 2,
    FLAG_FIN = 4,
    FLAG_RST = 8,
};

enum {
    /* This must stay well below 256, the number of unacknowledged channels at which Consul's agents
     * stop opening more. */
    DEFERRED_FRAMES_MAX = 16,
    /* Upper limit of channel IDs. IDs are not reused, so a connection that reaches it cannot open
     * more channels. */
    ID_LAST = INT32_MAX,
};

struct frame {
    uint8_t version;
    uint8_t type;
    uint16_t flags;
    uint32_t id;
    uint32_t length;
};

/* --- sending frames --- */

static void put_u32(unsigned char *to, uint32_t value)
{
    to[0] = (unsigned char)(value >> 24);
    to[1] = (unsigned char)(value >> 16);
    to[2] = (unsigned char)(value >> 8);
    to[3] = (unsigned char)value;
}

static uint32_t get_u32(const unsigned char *from)
{
    return (uint32_t)from[0] << 24 | (uint32_t)from[1] << 16 | (uint32_t)from[2] << 8 | from[3];
}

static void mux_put_frame(struct mux *mux, enum frame_type type, unsigned flags, uint32_t id,
                          uint32_t length)
{
    unsigned char header[MUX_HEADER_BYTES] = {0, (unsigned char)type, 0, (unsigned char)flags};

    put_u32(header + 4, id);
    put_u32(header + 8, length);
    mux->last_at = mux->out.size;
    mux->last_id = id;
    buffer_append(&mux->out, header, sizeof(header));
}

/* Returns the last frame in the output buffer if that frame belongs to this channel and is still
 * unsent, so that it can be modified. Otherwise returns NULL. */
static unsigned char *mux_last_frame(struct mux *mux, const struct mux_channel *channel)
{
    return mux->last_id == channel->id && !mux->out.failed
               ? (unsigned char *)mux->out.data + mux->last_at
               : NULL;
}

/* --- channels --- */

/* The peer chooses the IDs, so the hash is seeded. Only the high bits of the product depend on all
 * bits of the ID, so they are folded into the low bits, which select the bucket. The seed is odd,
 * so different IDs have different hashes. */
static uint32_t mux_hash(const struct mux *mux, uint32_t id)
{
    const uint32_t product = id * mux->seed;

    return product ^ product >> 16;
}

static struct mux_channel *mux_channel_of(struct hash_link *link)
{
    return link == NULL ? NULL : CONTAINER_OF(link, struct mux_channel, link);
}

static struct mux_channel *mux_find(const struct mux *mux, uint32_t id)
{
    struct mux_channel *channel =
        mux_channel_of(hash_table_find(&mux->channels, mux_hash(mux, id)));

    assert(channel == NULL || channel->id == id);
    return channel;
}

static void mux_add(struct mux *mux, struct mux_channel *channel, uint32_t id)
{
    *channel = (struct mux_channel){
        .id = id, .send_bytes = MUX_WINDOW_BYTES, .receive_bytes = MUX_WINDOW_BYTES};
    hash_table_insert(&mux->channels, &channel->link, mux_hash(mux, id));
}

static void mux_forget(struct mux *mux, struct mux_channel *channel)
{
    hash_table_remove(&mux->channels, &channel->link);
    if (mux->receiver == channel) {
        mux->receiver = NULL;
    }
    channel->id = 0;
}

void mux_init(struct mux *mux, bool opens, uint32_t seed, const struct mux_handlers *handlers,
              void *context)
{
    *mux = (struct mux){
        .handlers = handlers, .context = context, .opens = opens, .next_id = 1, .seed = seed | 1};
}

void mux_deinit(struct mux *mux)
{
    assert(mux->channels.count == 0);
    buffer_deinit(&mux->out);
    hash_table_deinit(&mux->channels);
}

void mux_sent(struct mux *mux)
{
    mux->last_id = 0;
    mux->deferrable_bytes = 0;
}

bool mux_open(struct mux *mux, struct mux_channel *channel)
{
    assert(mux->opens);
    if (mux->leaves || mux->channels.count >= MUX_CHANNELS_MAX || mux->next_id >= ID_LAST ||
        !hash_table_reserve(&mux->channels)) {
        return false;
    }
    mux_add(mux, channel, mux->next_id);
    mux->next_id += 2;
    mux_put_frame(mux, FRAME_WINDOW, FLAG_SYN, channel->id, 0);
    return true;
}

void mux_write(struct mux *mux, struct mux_channel *channel, struct slice bytes)
{
    unsigned char *last = mux_last_frame(mux, channel);

    assert(bytes.size <= channel->send_bytes);
    assert(!channel->finished);
    if (bytes.size == 0) {
        return;
    }
    if (last != NULL && last[1] == FRAME_WINDOW && get_u32(last + 8) == 0) {
        /* The last unsent frame is this channel's empty SYN or ACK. Turn it into a data frame,
         * which saves a header. */
        last[1] = FRAME_DATA;
        put_u32(last + 8, (uint32_t)bytes.size);
    } else {
        mux_put_frame(mux, FRAME_DATA, 0, channel->id, (uint32_t)bytes.size);
    }
    buffer_append_slice(&mux->out, bytes);
    channel->send_bytes -= (uint32_t)bytes.size;
}

void mux_taken(struct mux *mux, struct mux_channel *channel, size_t bytes)
{
    channel->taken_bytes += (uint32_t)bytes;
    assert(channel->taken_bytes + channel->receive_bytes <= MUX_WINDOW_BYTES);
    if (channel->taken_bytes >= MUX_WINDOW_BYTES / 2 && !channel->ended) {
        mux_put_frame(mux, FRAME_WINDOW, 0, channel->id, channel->taken_bytes);
        channel->receive_bytes += channel->taken_bytes;
        channel->taken_bytes = 0;
    }
}

void mux_finish(struct mux *mux, struct mux_channel *channel)
{
    unsigned char *last = mux_last_frame(mux, channel);

    if (channel->finished) {
        return;
    }
    channel->finished = true;
    if (last != NULL) {
        last[3] |= FLAG_FIN;
        mux->deferrable_bytes = 0; /* The frame may have been a deferrable ACK. */
    } else {
        mux_put_frame(mux, FRAME_WINDOW, FLAG_FIN, channel->id, 0);
    }
}

void mux_close(struct mux *mux, struct mux_channel *channel)
{
    if (!channel->finished) {
        mux_put_frame(mux, FRAME_WINDOW, FLAG_RST, channel->id, 0);
        /* If the peer has finished, it has no work left that the reset would cancel. */
        mux->deferrable_bytes += channel->ended && mux->opens ? MUX_HEADER_BYTES : 0;
    }
    mux_forget(mux, channel);
}

void mux_ping(struct mux *mux, uint32_t value)
{
    mux_put_frame(mux, FRAME_PING, FLAG_SYN, 0, value);
}

bool mux_out_can_wait(const struct mux *mux)
{
    return mux->out.size == mux->deferrable_bytes &&
           mux->out.size <= (size_t)DEFERRED_FRAMES_MAX * MUX_HEADER_BYTES;
}

bool mux_out_is_routine(const struct mux *mux)
{
    if (mux->out.size != mux->deferrable_bytes + MUX_HEADER_BYTES) {
        return mux_out_can_wait(mux);
    }
    const char *last = mux->out.data + mux->last_at;

    /* A ping from the accepting side is not routine, because it announces a new status. */
    return last[1] == FRAME_PING && (mux->opens || last[3] == FLAG_ACK);
}

void mux_note(struct mux *mux, struct slice note)
{
    assert(note.size <= MUX_NOTE_BYTES_MAX);
    mux_put_frame(mux, FRAME_DATA, 0, 0, (uint32_t)note.size);
    buffer_append_slice(&mux->out, note);
}

void mux_go_away(struct mux *mux, enum mux_reason reason)
{
    mux->stopping = true;
    mux_put_frame(mux, FRAME_GO_AWAY, 0, 0, reason);
}

static void mux_end(struct mux *mux, struct mux_channel *channel, enum mux_end end)
{
    if (channel->ended && end == MUX_FINISHED) {
        return;
    }
    channel->ended = true;
    if (end != MUX_FINISHED) {
        /* The channel was reset or refused, so this side stops sending too. The peer would ignore
         * further data. */
        channel->finished = true;
    }
    mux->handlers->on_end(mux->context, channel, end);
}

void mux_break(struct mux *mux)
{
    struct mux_channel *channel;
    size_t position = 0;

    while ((channel = mux_channel_of(hash_table_first_from(&mux->channels, &position))) != NULL) {
        const uint32_t id = channel->id;

        mux_end(mux, channel, MUX_RESET);
        channel = mux_find(mux, id); /* The handler may have closed the channel. */
        if (channel != NULL) {
            mux_forget(mux, channel);
        }
    }
}

/* --- receiving frames --- */

static bool mux_fail(struct mux *mux, enum mux_reason reason)
{
    mux_go_away(mux, reason);
    return false;
}

/* Accepts or refuses a channel that the peer opens. Returns false if the peer violated the protocol
 * by opening this channel. */
static bool mux_accept(struct mux *mux, uint32_t id)
{
    struct mux_channel *channel = NULL;

    if (mux->opens || id % 2 == 0 || mux_find(mux, id) != NULL) {
        return false;
    }
    if (!mux->stopping && mux->channels.count < MUX_CHANNELS_MAX &&
        hash_table_reserve(&mux->channels)) {
        channel = mux->handlers->on_open(mux->context);
    }
    if (channel == NULL) {
        mux_put_frame(mux, FRAME_WINDOW, FLAG_RST, id, 0);
        return true;
    }
    mux_add(mux, channel, id);
    channel->accepted = true;
    mux_put_frame(mux, FRAME_WINDOW, FLAG_ACK, id, 0);
    mux->deferrable_bytes += MUX_HEADER_BYTES; /* The peer sends without waiting for it. */
    return true;
}

/* Handles the header of a data or window frame. Returns false on a protocol error. */
static bool mux_take_channel_frame(struct mux *mux, const struct frame *frame)
{
    if ((frame->flags & FLAG_SYN) != 0 && !mux_accept(mux, frame->id)) {
        return mux_fail(mux, MUX_PROTOCOL_ERROR);
    }
    struct mux_channel *channel = mux_find(mux, frame->id);

    mux->payload_bytes = frame->type == FRAME_DATA ? frame->length : 0;
    mux->receiver = NULL;
    mux->ends = false;
    mux->note_bytes =
        frame->id == 0 && mux->payload_bytes <= MUX_NOTE_BYTES_MAX ? mux->payload_bytes : 0;
    if (channel == NULL) {
        /* This side has already closed the channel, so discard frames that the peer sent before it
         * knew. */
        return true;
    }
    channel->accepted = channel->accepted || (frame->flags & FLAG_ACK) != 0;
    if ((frame->flags & FLAG_RST) != 0) {
        mux_end(mux, channel, channel->accepted ? MUX_RESET : MUX_REFUSED);
        return true;
    }
    const bool ends = (frame->flags & FLAG_FIN) != 0;

    if (frame->type == FRAME_WINDOW) {
        if (frame->length > 0) {
            channel->send_bytes = frame->length > UINT32_MAX - channel->send_bytes
                                      ? UINT32_MAX
                                      : channel->send_bytes + frame->length;
            mux->handlers->on_window(mux->context, channel);
            channel = mux_find(mux, frame->id); /* The handler may have closed the channel. */
        }
    } else if (frame->length > 0) {
        if (frame->length > channel->receive_bytes || channel->ended) {
            return mux_fail(mux, MUX_PROTOCOL_ERROR);
        }
        channel->receive_bytes -= frame->length;
        mux->receiver = channel;
        mux->ends = ends;
        return true;
    }
    if (ends && channel != NULL) {
        mux_end(mux, channel, MUX_FINISHED);
    }
    return true;
}

static bool mux_take_frame(struct mux *mux)
{
    const unsigned char *header = mux->header;
    const struct frame frame = {.version = header[0],
                                .type = header[1],
                                .flags = (uint16_t)(header[2] << 8 | header[3]),
                                .id = get_u32(header + 4),
                                .length = get_u32(header + 8)};

    if (frame.version != 0) {
        return mux_fail(mux, MUX_PROTOCOL_ERROR);
    }
    switch (frame.type) {
    case FRAME_DATA:
    case FRAME_WINDOW:
        return mux_take_channel_frame(mux, &frame);
    case FRAME_PING:
        if ((frame.flags & FLAG_SYN) != 0) {
            mux_put_frame(mux, FRAME_PING, FLAG_ACK, 0, frame.length);
            if (mux->handlers->on_ping != NULL) {
                mux->handlers->on_ping(mux->context, frame.length);
            }
        }
        return true;
    case FRAME_GO_AWAY:
        mux->leaves = true;
        mux->handlers->on_go_away(mux->context, frame.length);
        return true;
    default:
        return mux_fail(mux, MUX_PROTOCOL_ERROR);
    }
}

/* Delivers the available part of the current frame's payload, and returns its size. */
static size_t mux_take_payload(struct mux *mux, struct slice bytes)
{
    const size_t size = bytes.size < mux->payload_bytes ? bytes.size : mux->payload_bytes;

    if (mux->note_bytes > 0) {
        memcpy(mux->note + mux->note_bytes - mux->payload_bytes, bytes.data, size);
    }
    mux->payload_bytes -= (uint32_t)size;
    if (mux->note_bytes > 0 && mux->payload_bytes == 0 && mux->handlers->on_note != NULL) {
        mux->handlers->on_note(mux->context, slice_from(mux->note, mux->note_bytes));
    }
    if (mux->receiver != NULL) {
        mux->handlers->on_data(mux->context, mux->receiver, slice_from(bytes.data, size));
    }
    /* on_data may have closed the channel, which clears mux->receiver. */
    if (mux->receiver != NULL && mux->payload_bytes == 0 && mux->ends) {
        mux_end(mux, mux->receiver, MUX_FINISHED);
    }
    return size;
}

bool mux_feed(struct mux *mux, struct slice bytes)
{
    while (bytes.size > 0) {
        size_t size;

        if (mux->payload_bytes > 0) {
            size = mux_take_payload(mux, bytes);
        } else {
            const size_t missing = MUX_HEADER_BYTES - mux->header_bytes;

            size = bytes.size < missing ? bytes.size : missing;
            memcpy(mux->header + mux->header_bytes, bytes.data, size);
            mux->header_bytes += size;
            if (mux->header_bytes == MUX_HEADER_BYTES) {
                mux->header_bytes = 0;
                if (!mux_take_frame(mux)) {
                    return false;
                }
            }
        }
        bytes.data += size;
        bytes.size -= size;
    }
    return !mux->out.failed;
}
