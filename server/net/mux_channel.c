/* Presents the channels of a multiplexed connection as streams. */

#include "kv/util/macros.h"
#include "server/net/mux_conn_internal.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

/* A small write, such as Patroni's request, has extra space in the output buffer. It would
 * otherwise wait for a share of each of hundreds of large ones. */
enum { SMALL_BYTES = 16 * 1024, SMALL_EXTRA_BYTES = 64 * 1024 };

/* --- channels --- */

static struct stream *stream_from(struct mux_channel *mux)
{
    static_assert(offsetof(struct stream_channel, mux) == 0, "the cast below");
    return CONTAINER_OF(mux, struct stream, uv);
}

static void channel_leave_list(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (channel->due) {
        TAILQ_REMOVE(&stream->mux_conn->runnable, stream, uv.channel.queue_link);
    } else if (channel->blocked) {
        TAILQ_REMOVE(&stream->mux_conn->blocked, stream, uv.channel.queue_link);
    }
    channel->due = false;
    channel->blocked = false;
}

/* Schedules the channel to run its pending callbacks and continue its writes. */
static void channel_set_due(struct stream *stream)
{
    if (!stream->uv.channel.due) {
        channel_leave_list(stream);
        stream->uv.channel.due = true;
        TAILQ_INSERT_TAIL(&stream->mux_conn->runnable, stream, uv.channel.queue_link);
        mux_conn_set_due(stream->mux_conn);
    }
}

static void channel_init(struct mux_conn *conn, struct stream *stream,
                         const struct stream_handlers *handlers, void *context)
{
    memset(stream, 0, STREAM_CHANNEL_BYTES);
    stream->handlers = handlers;
    stream->context = context;
    stream->mux_conn = conn;
    stream->open = true;
    STAILQ_INIT(&stream->uv.channel.written);
    STAILQ_INIT(&stream->uv.channel.writing);
    conn->stream_count++;
}

/* Enters the buffers of an outgoing connection into the account. */
static void mux_conn_count_held(struct mux_conn *conn)
{
    if (conn->held_charge.budget == NULL) {
        budget_pool_set(BUDGET_RELAYED, &conn->pooled_bytes, conn->held_charge.bytes);
    }
}

static void channel_free_held(struct stream *stream, struct buffer *held)
{
    if (held != NULL) {
        struct budget_charge *charge = &stream->mux_conn->held_charge;

        stream->mux_conn->held_bytes -= held->size;
        budget_force(charge, charge->bytes - held->capacity);
        mux_conn_count_held(stream->mux_conn);
        buffer_deinit(held);
        free(held);
    }
}

static void channel_drop_held(struct stream *stream)
{
    channel_free_held(stream, stream->uv.channel.held);
    stream->uv.channel.held = NULL;
}

/* Fails all of the channel's unfinished writes with `status`. */
static void channel_fail_writes(struct stream_channel *channel, int status)
{
    struct stream_write *write;

    STAILQ_FOREACH(write, &channel->writing, uv.channel.next)
    {
        write->uv.channel.status = status;
    }
    STAILQ_CONCAT(&channel->written, &channel->writing);
}

/* Fails the channel with `error`, for example after a reset or the loss of the connection. */
static void channel_break(struct stream *stream, int error)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (!stream->open || channel->error != 0) {
        return;
    }
    channel->error = (short)error;
    channel_fail_writes(channel, error);
    /* If the peer had finished sending, the buffered input stays readable. */
    if (!channel->ended) {
        channel_drop_held(stream);
    }
    channel_set_due(stream);
}

/* Returns the free space in the connection's output buffer for a write of `bytes`. */
static size_t mux_conn_space(const struct mux_conn *conn, size_t bytes)
{
    const size_t limit = MUX_CONN_QUEUE_BYTES_MAX + (bytes <= SMALL_BYTES ? SMALL_EXTRA_BYTES : 0);

    return conn->mux.out.size < limit ? limit - conn->mux.out.size : 0;
}

static size_t parts_bytes(const uv_buf_t *parts, unsigned count)
{
    size_t bytes = 0;

    for (unsigned i = 0; i < count; i++) {
        bytes += parts[i].len;
    }
    return bytes;
}

/* Sends up to `max` bytes of `part`, within the channel's window, and returns the number sent. */
static size_t channel_put(struct stream *stream, const uv_buf_t *part, size_t max)
{
    struct mux_channel *mux = &stream->uv.channel.mux;
    size_t size = part->len < max ? part->len : max;

    size = size < mux->send_bytes ? size : mux->send_bytes;
    if (size > 0) {
        mux_write(&stream->mux_conn->mux, mux, slice_from(part->base, size));
        mux_conn_set_due(stream->mux_conn);
    }
    return size;
}

/* Sends the channel's queued writes as far as its window and the output buffer allow. */
static void channel_pump(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct stream_write *write = STAILQ_FIRST(&channel->writing);
    size_t space = mux_conn_space(
        stream->mux_conn,
        write == NULL ? 0 : parts_bytes(write->uv.channel.parts, write->uv.channel.count));

    space = space < MUX_CONN_SHARE_BYTES ? space : MUX_CONN_SHARE_BYTES;
    while ((write = STAILQ_FIRST(&channel->writing)) != NULL) {
        for (unsigned i = 0; i < write->uv.channel.count; i++) {
            uv_buf_t *part = &write->uv.channel.parts[i];
            const size_t size = channel_put(stream, part, space);

            part->base += size;
            part->len -= size;
            space -= size;
            if (part->len > 0) {
                if (channel->mux.send_bytes > 0 && !channel->due && !channel->blocked) {
                    channel->blocked = true;
                    TAILQ_INSERT_TAIL(&stream->mux_conn->blocked, stream, uv.channel.queue_link);
                    mux_conn_set_due(stream->mux_conn);
                }
                return;
            }
        }
        STAILQ_REMOVE_HEAD(&channel->writing, uv.channel.next);
        STAILQ_INSERT_TAIL(&channel->written, write, uv.channel.next);
        channel_set_due(stream);
    }
    if (channel->shut && channel->mux.id != 0) {
        mux_finish(&stream->mux_conn->mux, &channel->mux);
        mux_conn_set_due(stream->mux_conn);
    }
}

/* Delivers `*bytes` to the channel's owner for as long as the owner keeps reading. Advances
 * `*bytes` past the delivered data. */
static void channel_feed(struct stream *stream, struct slice *bytes)
{
    struct stream_channel *channel = &stream->uv.channel;

    while (bytes->size > 0 && stream->open && stream->reading) {
        const uv_buf_t target = stream->handlers->on_alloc(stream);
        const size_t size = target.len < bytes->size ? target.len : bytes->size;

        if (size == 0) {
            stream->reading = false; /* Stop reading after an error. */
            stream->handlers->on_read(stream, UV_ENOBUFS);
            return;
        }
        memcpy(target.base, bytes->data, size);
        bytes->data += size;
        bytes->size -= size;
        if (channel->mux.id != 0) {
            mux_taken(&stream->mux_conn->mux, &channel->mux, size);
            mux_conn_set_due(stream->mux_conn); /* mux_taken may have queued a window update. */
        }
        stream->handlers->on_read(stream, (ssize_t)size);
    }
}

/* Makes room for `size` more bytes in a channel's input buffer. Returns false if memory runs out or
 * a limit is reached. */
static bool mux_conn_reserve(struct mux_conn *conn, struct buffer *held, size_t size)
{
    const size_t others = conn->held_charge.bytes - held->capacity;

    return conn->held_bytes + size <= MUX_CONN_HELD_BYTES_MAX &&
           buffer_reserve(held, size) != NULL &&
           budget_set(&conn->held_charge, others + held->capacity);
}

/* Buffers input that the channel's owner is not reading now. Flow control limits the amount to the
 * size of the receive window. */
static void channel_hold(struct stream *stream, struct slice bytes)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (channel->held == NULL) {
        channel->held = calloc(1, sizeof(*channel->held));
    }
    if (channel->held == NULL || !mux_conn_reserve(stream->mux_conn, channel->held, bytes.size)) {
        mux_close(&stream->mux_conn->mux, &channel->mux);
        channel_break(stream, UV_ENOMEM);
        return;
    }
    buffer_append_slice(channel->held, bytes);
    stream->mux_conn->held_bytes += bytes.size;
    mux_conn_count_held(stream->mux_conn);
}

static void channel_feed_held(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct buffer *held = channel->held;
    struct slice rest = buffer_slice(held);

    /* Detach the buffer while its contents are delivered. The owner's callback may close the
     * channel, which must not free the buffer meanwhile. */
    channel->held = NULL;
    channel_feed(stream, &rest);
    if (rest.size == 0 || !stream->open) {
        channel_free_held(stream, held);
        return;
    }
    stream->mux_conn->held_bytes -= held->size - rest.size;
    memmove(held->data, rest.data, rest.size);
    held->size = rest.size;
    channel->held = held;
}

static void channel_end_reading(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (!channel->reported && channel->held == NULL && (channel->ended || channel->error != 0)) {
        channel->reported = true;
        stream->handlers->on_read(stream, channel->ended ? UV_EOF : channel->error);
    }
}

/* Runs the channel's pending callbacks. The stream must not be in any list. Its owner may free it
 * in on_close. */
static void channel_run_deferred(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct mux_conn *conn = stream->mux_conn;
    struct stream_write *write;

    while ((write = STAILQ_FIRST(&channel->written)) != NULL) {
        STAILQ_REMOVE_HEAD(&channel->written, uv.channel.next);
        write->on_written(write, write->uv.channel.status);
    }
    if (!stream->open) {
        channel_leave_list(stream); /* A callback above may have queued the channel again. */
        channel_drop_held(stream);
        stream->closing = false;
        conn->stream_count--;
        stream->handlers->on_close(stream);
        return;
    }
    if (stream->reading && channel->held != NULL) {
        channel_feed_held(stream);
    }
    if (stream->open && stream->reading) {
        channel_end_reading(stream);
    }
    if (stream->open && channel->error == 0) {
        channel_pump(stream);
    }
}

void mux_conn_run_channels(struct mux_conn *conn)
{
    struct stream *stream;

    while ((stream = TAILQ_FIRST(&conn->runnable)) != NULL) {
        channel_leave_list(stream);
        channel_run_deferred(stream);
    }
    while (mux_conn_space(conn, SIZE_MAX) > 0 && (stream = TAILQ_FIRST(&conn->blocked)) != NULL) {
        channel_leave_list(stream);
        channel_pump(stream);
    }
}

/* --- multiplexer callbacks --- */

struct mux_channel *mux_conn_on_open(void *context)
{
    struct mux_conn *conn = context;

    conn->accepted = NULL;
    if (conn->handlers != NULL) {
        conn->handlers->on_channel(conn);
    }
    struct stream *stream = conn->accepted;

    conn->accepted = NULL;
    if (stream == NULL) {
        return NULL;
    }
    if (stream->uv.channel.shut || !STAILQ_EMPTY(&stream->uv.channel.writing)) {
        /* The owner wrote to the channel or shut it down during on_channel, before the channel
         * could send. Schedule that output now. */
        channel_set_due(stream);
    }
    return &stream->uv.channel.mux;
}

void mux_conn_on_data(void *context, struct mux_channel *mux, struct slice bytes)
{
    struct stream *stream = stream_from(mux);

    (void)context;
    if (stream->uv.channel.held == NULL) {
        channel_feed(stream, &bytes);
    }
    if (bytes.size > 0 && stream->open) {
        channel_hold(stream, bytes);
    }
}

void mux_conn_on_window(void *context, struct mux_channel *mux)
{
    (void)context;
    if (!STAILQ_EMPTY(&stream_from(mux)->uv.channel.writing)) {
        channel_pump(stream_from(mux));
    }
}

void mux_conn_on_end(void *context, struct mux_channel *mux, enum mux_end end)
{
    struct stream *stream = stream_from(mux);

    (void)context;
    if (end != MUX_FINISHED) {
        channel_break(stream, end == MUX_REFUSED ? UV_ECONNREFUSED : UV_ECONNRESET);
        return;
    }
    stream->uv.channel.ended = true;
    if (stream->reading) {
        channel_end_reading(stream);
    }
}

/* --- channels as streams --- */

/* This function allocates only part of a struct. It is not inline, because compilers warn when they
 * can see that an allocation is smaller than its type. */
void *mux_conn_channel_owner(size_t offset)
{
    return calloc(1, offset + STREAM_CHANNEL_BYTES);
}

bool mux_conn_open(struct mux_conn *conn, struct stream *stream,
                   const struct stream_handlers *handlers, void *context)
{
    if (conn->state != MUX_CONN_UP) {
        return false;
    }
    channel_init(conn, stream, handlers, context);
    if (!mux_open(&conn->mux, &stream->uv.channel.mux)) {
        stream->open = false;
        conn->stream_count--;
        return false;
    }
    mux_conn_set_due(conn);
    return true;
}

void mux_conn_accept(struct mux_conn *conn, struct stream *stream,
                     const struct stream_handlers *handlers, void *context)
{
    assert(conn->accepted == NULL);
    channel_init(conn, stream, handlers, context);
    conn->accepted = stream;
}

void mux_conn_channel_read_start(struct stream *stream)
{
    const struct stream_channel *channel = &stream->uv.channel;

    if (channel->held != NULL || channel->ended || channel->error != 0) {
        channel_set_due(stream);
    }
}

int mux_conn_channel_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count)
{
    const struct stream_channel *channel = &stream->uv.channel;
    const size_t bytes = parts_bytes(parts, count);
    size_t total = 0;
    size_t wanted = 0;

    if (channel->error != 0 || channel->shut) {
        return channel->error != 0 ? channel->error : UV_EPIPE;
    }
    if (!STAILQ_EMPTY(&channel->writing)) {
        return UV_EAGAIN;
    }
    for (unsigned i = 0; i < count && total == wanted; i++) {
        wanted += parts[i].len;
        total += channel_put(stream, &parts[i], mux_conn_space(stream->mux_conn, bytes));
    }
    return total == 0 && wanted > 0 ? UV_EAGAIN : (int)total;
}

int mux_conn_channel_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                           unsigned count)
{
    struct stream_channel *channel = &stream->uv.channel;

    assert(count <= STREAM_PARTS_MAX);
    if (channel->error != 0 || channel->shut) {
        return channel->error != 0 ? channel->error : UV_EPIPE;
    }
    memcpy(write->uv.channel.parts, parts, count * sizeof(*parts));
    write->uv.channel.count = count;
    write->uv.channel.status = 0;
    STAILQ_INSERT_TAIL(&channel->writing, write, uv.channel.next);
    if (STAILQ_FIRST(&channel->writing) == write) {
        channel_pump(stream);
    }
    return 0;
}

/* A write that owns its data. */
struct mux_conn_parcel {
    struct stream_write write;
    struct buffer bytes;
};

static void parcel_on_written(struct stream_write *write, int status)
{
    struct mux_conn_parcel *parcel = write->context;

    /* The write came from stream_send, which has no callback to report the result to. */
    (void)status;
    buffer_deinit(&parcel->bytes);
    free(parcel);
}

int mux_conn_channel_send(struct stream *stream, struct buffer *bytes)
{
    uv_buf_t rest = uv_buf_init(bytes->data, (unsigned)bytes->size);
    int rc = bytes->failed ? UV_ENOMEM : mux_conn_channel_try_write(stream, &rest, 1);

    if (rc == UV_EAGAIN || (rc >= 0 && (size_t)rc < bytes->size)) {
        struct mux_conn_parcel *parcel = malloc(sizeof(*parcel));
        const size_t sent = rc > 0 ? (size_t)rc : 0;

        rc = UV_ENOMEM;
        if (parcel != NULL) {
            rest.base += sent;
            rest.len -= sent;
            *parcel = (struct mux_conn_parcel){
                .write = {.on_written = parcel_on_written, .context = parcel}, .bytes = *bytes};
            *bytes = (struct buffer){0};
            /* This cannot fail, because the channel's state was checked above. */
            return mux_conn_channel_write(stream, &parcel->write, &rest, 1);
        }
    }
    buffer_deinit(bytes);
    return rc < 0 ? rc : 0;
}

size_t mux_conn_channel_queue_bytes(const struct stream *stream)
{
    const struct stream_write *write;
    size_t total = 0;

    STAILQ_FOREACH(write, &stream->uv.channel.writing, uv.channel.next)
    {
        for (unsigned i = 0; i < write->uv.channel.count; i++) {
            total += write->uv.channel.parts[i].len;
        }
    }
    return total;
}

void mux_conn_channel_shutdown(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (!channel->shut && channel->error == 0) {
        channel->shut = true;
        channel_pump(stream);
    }
}

void mux_conn_channel_close(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct mux_conn *conn = stream->mux_conn;

    if (conn->accepted == stream) {
        conn->accepted = NULL;
    }
    if (channel->mux.id != 0) {
        mux_close(&conn->mux, &channel->mux);
    }
    channel_fail_writes(channel, UV_ECANCELED);
    channel_set_due(stream);
}
