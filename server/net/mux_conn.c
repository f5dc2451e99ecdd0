/* Runs the yamux multiplexer over a socket, and presents its channels as streams. */

#include "server/net/mux_conn.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/random.h"
#include "server/net/budget.h"
#include "server/net/port.h"
#include "server/net/repair.h"

enum {
    MUX_CONN_READ_BYTES = 64 * 1024,
    /* An incoming connection is not read any further in an event loop iteration that has already
     * read this much from it. */
    MUX_CONN_TURN_BYTES = 128 * 1024,
    MUX_CONN_KEEP_BYTES = 4096, /* An idle connection frees an output buffer larger than this. */
    /* The connection fails if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT).
     * Links between servers use the same value. */
    MUX_CONN_UNACKNOWLEDGED_MS = 10000,
    MUX_CONN_KEEPALIVE_S = 15,
};

enum mux_conn_state {
    MUX_CONN_CONNECTING,
    MUX_CONN_HELLO,    /* Waiting for the peer's hello, or for the peer's reply to our hello. */
    MUX_CONN_UP,       /* Exchanging frames. */
    MUX_CONN_REFUSING, /* The hello was refused. Input is discarded until the peer closes. */
    MUX_CONN_DOWN,     /* The socket is closed, but channels may still be open. */
};

TAILQ_HEAD(stream_list, stream);

struct mux_conn {
    struct mux_conns *owner;
    LIST_ENTRY(mux_conn) entry;
    TAILQ_ENTRY(mux_conn) turn;
    bool due; /* The connection has deferred work and is queued for it in the list owner->due. */
    enum mux_conn_state state;
    /* The owner's callbacks, or NULL once none of them may be called any more. */
    const struct mux_conn_handlers *handlers;
    void *context;
    struct stream stream;
    bool closed;          /* `stream` has finished closing. */
    const char *failure;  /* An error from mux_conn_connect, reported later from the event loop. */
    struct buffer hello;  /* The part of the peer's hello received so far. */
    struct repair repair; /* Writes to `stream`. */
    /* Something was written since the last timer tick. If not, the tick may free the output
     * buffer. */
    bool wrote;
    bool ticked; /* A timer tick has found unsent output, which must not wait any longer. */
    struct mux mux;
    struct stream_list turns;   /* Channels with pending callbacks. */
    struct stream_list blocked; /* Channels that wait for space in the output buffer. */
    struct stream *accepted;    /* The channel that on_channel has just accepted. */
    size_t stream_count;        /* Number of channels whose on_close is still to be called. */
    /* Total size of the input that is buffered for channels whose owners have stopped reading. */
    size_t held_bytes;
    uint32_t status; /* The value that every ping carries; see mux_conn_set_status. */
    struct budget_charge held_charge; /* The capacity of the buffers that held_bytes counts. */
    struct budget_charge out_charge;  /* The unsent output. */
    size_t turn_bytes; /* Bytes read since the connection's deferred work last ran. */
    uint64_t since_ms; /* When the current state was entered. */
    uint64_t heard_ms; /* When data last arrived. */
    uint64_t asked_ms; /* When the unanswered ping was sent, or 0 if there is none. */
};

/* All connections share this read buffer. That is safe because each read is processed before the
 * next one, on the same thread. */
static char mux_conn_input[MUX_CONN_READ_BYTES];

static void mux_conns_on_prepare(uv_prepare_t *prepare);

/* Schedules the connection for processing before the event loop next blocks. */
static void mux_conn_set_due(struct mux_conn *conn)
{
    if (!conn->due) {
        conn->due = true;
        TAILQ_INSERT_TAIL(&conn->owner->due, conn, turn);
        (void)uv_prepare_start(&conn->owner->prepare, mux_conns_on_prepare); /* Cannot fail. */
    }
}

/* --- channels --- */

static struct stream *stream_from(struct mux_channel *mux)
{
    static_assert(offsetof(struct stream_channel, mux) == 0, "the cast below");
    return (struct stream *)(void *)((char *)mux - offsetof(struct stream, uv));
}

static void channel_leave_list(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (channel->due) {
        TAILQ_REMOVE(&stream->mux_conn->turns, stream, uv.channel.turn);
    } else if (channel->blocked) {
        TAILQ_REMOVE(&stream->mux_conn->blocked, stream, uv.channel.turn);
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
        TAILQ_INSERT_TAIL(&stream->mux_conn->turns, stream, uv.channel.turn);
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

static void channel_free_held(struct stream *stream, struct buffer *held)
{
    if (held != NULL) {
        struct budget_charge *charge = &stream->mux_conn->held_charge;

        stream->mux_conn->held_bytes -= held->size;
        budget_force(charge, charge->bytes - held->capacity);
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

/* Returns the free space in the connection's output buffer, in bytes. */
static size_t mux_conn_room(const struct mux_conn *conn)
{
    return conn->mux.out.size < MUX_CONN_QUEUE_BYTES_MAX
               ? MUX_CONN_QUEUE_BYTES_MAX - conn->mux.out.size
               : 0;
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
    struct stream_write *write;
    size_t room = mux_conn_room(stream->mux_conn);

    room = room < MUX_CONN_SHARE_BYTES ? room : MUX_CONN_SHARE_BYTES;
    while ((write = STAILQ_FIRST(&channel->writing)) != NULL) {
        for (unsigned i = 0; i < write->uv.channel.count; i++) {
            uv_buf_t *part = &write->uv.channel.parts[i];
            const size_t size = channel_put(stream, part, room);

            part->base += size;
            part->len -= size;
            room -= size;
            if (part->len > 0) {
                if (channel->mux.send_bytes > 0 && !channel->due && !channel->blocked) {
                    channel->blocked = true;
                    TAILQ_INSERT_TAIL(&stream->mux_conn->blocked, stream, uv.channel.turn);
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
        const uv_buf_t room = stream->handlers->on_alloc(stream);
        const size_t size = room.len < bytes->size ? room.len : bytes->size;

        if (size == 0) {
            stream->reading = false; /* Stop reading after an error. */
            stream->handlers->on_read(stream, UV_ENOBUFS);
            return;
        }
        memcpy(room.base, bytes->data, size);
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

    if (!channel->told && channel->held == NULL && (channel->ended || channel->error != 0)) {
        channel->told = true;
        stream->handlers->on_read(stream, channel->ended ? UV_EOF : channel->error);
    }
}

/* Runs the channel's pending callbacks. The stream must not be in any list. Its owner may free it
 * in on_close. */
static void channel_take_turn(struct stream *stream)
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

/* --- channels as streams --- */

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
        total += channel_put(stream, &parts[i], mux_conn_room(stream->mux_conn));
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

/* --- the connection --- */

static void mux_conn_maybe_free(struct mux_conn *conn);

/* Closes the connection and passes `reason` to on_down. A NULL `reason` skips the callback. */
static void mux_conn_fail(struct mux_conn *conn, const char *reason)
{
    const struct mux_conn_handlers *handlers = conn->handlers;

    if (conn->state == MUX_CONN_DOWN) {
        return;
    }
    conn->state = MUX_CONN_DOWN;
    conn->handlers = NULL;
    repair_stop(&conn->repair);
    stream_close(&conn->stream);
    if (reason != NULL && handlers != NULL) {
        handlers->on_down(conn, reason);
    }
    mux_break(&conn->mux);
    mux_conn_set_due(conn);
}

/* Writes the buffered output, unless the previous write is still in progress. */
static void mux_conn_flush(struct mux_conn *conn)
{
    struct buffer *out = &conn->mux.out;

    /* Responses fill the queue only up to its limit, so only control frames can go far beyond. An
     * exhausted budget must not end a connection that is merely busy. */
    if (out->size > MUX_CONN_QUEUE_BYTES_MAX + MUX_CONN_CONTROL_BYTES_MAX ||
        (!budget_set(&conn->out_charge, out->size + repair_held_bytes(&conn->repair)) &&
         repair_is_full(&conn->repair) && out->size > 2 * (size_t)MUX_CONN_QUEUE_BYTES_MAX)) {
        mux_conn_fail(conn, "the peer is not reading from the connection");
    }
    if (repair_is_full(&conn->repair) || out->size == 0 || conn->state == MUX_CONN_CONNECTING ||
        conn->state == MUX_CONN_DOWN) {
        return;
    }
    if (out->failed) {
        mux_conn_fail(conn, "out of memory");
        return;
    }
    const int rc = repair_write(&conn->repair, out, mux_out_is_routine(&conn->mux));

    mux_sent(&conn->mux);
    conn->wrote = true;
    budget_force(&conn->out_charge, repair_held_bytes(&conn->repair));
    if (rc < 0) {
        mux_conn_fail(conn, uv_strerror(rc));
    }
}

/* Does the connection's deferred work: channel callbacks, blocked writes and the flush. */
static void mux_conn_take_turn(struct mux_conn *conn)
{
    struct stream *stream;

    if (conn->failure != NULL) {
        mux_conn_fail(conn, conn->failure);
    }
    if (conn->turn_bytes >= MUX_CONN_TURN_BYTES && conn->state == MUX_CONN_UP &&
        stream_read_start(&conn->stream) != 0) {
        mux_conn_fail(conn, "cannot read from the connection");
    }
    conn->turn_bytes = 0;
    do {
        while ((stream = TAILQ_FIRST(&conn->turns)) != NULL) {
            channel_leave_list(stream);
            channel_take_turn(stream);
        }
        while (mux_conn_room(conn) > 0 && (stream = TAILQ_FIRST(&conn->blocked)) != NULL) {
            channel_leave_list(stream);
            channel_pump(stream);
        }
        if (conn->ticked || conn->mux.out.size == 0 || !mux_out_can_wait(&conn->mux)) {
            mux_conn_flush(conn);
        }
    } while (!TAILQ_EMPTY(&conn->turns) ||
             (!repair_is_full(&conn->repair) && !TAILQ_EMPTY(&conn->blocked)));
    conn->ticked = false;
}

/* --- multiplexer callbacks --- */

static struct mux_channel *mux_conn_on_open(void *context)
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

static void mux_conn_on_data(void *context, struct mux_channel *mux, struct slice bytes)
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

static void mux_conn_on_window(void *context, struct mux_channel *mux)
{
    (void)context;
    if (!STAILQ_EMPTY(&stream_from(mux)->uv.channel.writing)) {
        channel_pump(stream_from(mux));
    }
}

static void mux_conn_on_end(void *context, struct mux_channel *mux, enum mux_end end)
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

static void mux_conn_on_go_away(void *context, uint32_t reason)
{
    struct mux_conn *conn = context;

    if (conn->handlers != NULL) {
        conn->handlers->on_go_away(conn, reason);
    }
}

static void mux_conn_on_ping(void *context, uint32_t value)
{
    struct mux_conn *conn = context;

    if (conn->handlers != NULL && conn->handlers->on_status != NULL) {
        conn->handlers->on_status(conn, value);
    }
}

static void mux_conn_on_note(void *context, struct slice note)
{
    struct mux_conn *conn = context;

    repair_accept(&conn->repair, note);
}

static const struct mux_handlers mux_conn_mux_handlers = {
    .on_ping = mux_conn_on_ping,
    .on_note = mux_conn_on_note,
    .on_open = mux_conn_on_open,
    .on_data = mux_conn_on_data,
    .on_window = mux_conn_on_window,
    .on_end = mux_conn_on_end,
    .on_go_away = mux_conn_on_go_away,
};

/* --- the socket --- */

static void mux_conn_set_state(struct mux_conn *conn, enum mux_conn_state state)
{
    conn->state = state;
    conn->since_ms = uv_now(conn->owner->loop);
    conn->heard_ms = conn->since_ms;
}

static uv_buf_t mux_conn_on_alloc(struct stream *stream)
{
    (void)stream;
    return uv_buf_init(mux_conn_input, sizeof(mux_conn_input));
}

/* Offers stream repair. Call it only after a hello, because Consul's agents use none and must not
 * receive notes. */
static void mux_conn_offer_repair(struct mux_conn *conn)
{
    const struct trust *trust = conn->owner->trust;
    struct buffer offer = {0};

    if (trust != NULL && conn->owner->datacenter == NULL &&
        repair_offer(&conn->repair, trust->repairs, MUX_CONN_UNACKNOWLEDGED_MS, &offer) &&
        !offer.failed) {
        mux_note(&conn->mux, buffer_slice(&offer));
    }
    buffer_deinit(&offer);
}

/* Buffers and checks the peer's hello. Returns the bytes that follow it, or an empty slice if it is
 * incomplete or refused. */
static struct slice mux_conn_take_hello(struct mux_conn *conn, struct slice bytes)
{
    buffer_append_slice(&conn->hello, bytes);
    int rc = conn->hello.failed ? -MUX_INTERNAL_ERROR
                                : conn->handlers->on_hello(conn, buffer_slice(&conn->hello));

    if (rc == 0 && conn->hello.size > MUX_CONN_HELLO_BYTES_MAX) {
        rc = -MUX_BAD_HELLO;
    }
    if (rc < 0) {
        mux_go_away(&conn->mux, (enum mux_reason) - rc);
        mux_conn_set_state(conn, MUX_CONN_REFUSING);
        mux_conn_set_due(conn);
    } else if (rc > 0) {
        assert((size_t)rc <= conn->hello.size);
        mux_conn_set_state(conn, MUX_CONN_UP);
        /* The ping tells the peer that its hello was accepted. */
        mux_ping(&conn->mux, conn->status);
        mux_conn_offer_repair(conn);
        /* The hello was incomplete until `bytes` arrived, so whatever follows the hello is the tail
         * of `bytes`. Return that tail, which holds the first frames. */
        const size_t left = conn->hello.size - (size_t)rc;

        buffer_deinit(&conn->hello);
        return slice_from(bytes.data + bytes.size - left, left);
    }
    return SLICE_EMPTY;
}

/* Processes the next bytes of the stream, from the socket or from a repair datagram. */
static void mux_conn_on_input(struct repair *repair, struct slice bytes)
{
    struct mux_conn *conn = repair->context;

    conn->heard_ms = uv_now(conn->owner->loop);
    conn->asked_ms = 0;
    const bool greeted = conn->state == MUX_CONN_HELLO && conn->mux.opens;

    if (greeted) {
        mux_conn_set_state(conn, MUX_CONN_UP);
    } else if (conn->state == MUX_CONN_HELLO) {
        bytes = mux_conn_take_hello(conn, bytes);
    }
    if (conn->state != MUX_CONN_UP) {
        return;
    }
    if (!mux_feed(&conn->mux, bytes)) {
        /* mux_feed has queued a go-away frame with the reason. Send it before closing. */
        mux_conn_flush(conn);
        mux_conn_fail(conn, "the peer sent a malformed frame");
    }
    if (greeted && conn->handlers != NULL && !conn->mux.leaves) {
        conn->handlers->on_up(conn);
    }
    /* libuv would read up to 32 buffers from each connection before it runs any timer. */
    conn->turn_bytes += conn->mux.opens ? 0 : bytes.size;
    if (conn->turn_bytes >= MUX_CONN_TURN_BYTES && conn->state == MUX_CONN_UP) {
        stream_read_stop(&conn->stream);
    }
    /* Processing the input may have queued frames, such as ping replies, so schedule a flush. */
    mux_conn_set_due(conn);
}

static void mux_conn_on_read(struct stream *stream, ssize_t count)
{
    struct mux_conn *conn = stream->context;

    if (count < 0) {
        mux_conn_fail(conn, count == UV_EOF ? "connection closed by peer"
                                            : stream_strerror(stream, (int)count));
        return;
    }
    const size_t known = repair_read(&conn->repair, (size_t)count);

    mux_conn_on_input(&conn->repair, slice_from(mux_conn_input + known, (size_t)count - known));
}

static void mux_conn_on_writable(struct repair *repair)
{
    mux_conn_set_due(repair->context);
}

static void mux_conn_on_error(struct repair *repair, int error)
{
    mux_conn_fail(repair->context, uv_strerror(error));
}

static const struct repair_handlers mux_conn_repair_handlers = {
    .on_data = mux_conn_on_input,
    .on_writable = mux_conn_on_writable,
    .on_error = mux_conn_on_error,
};

static void mux_conn_on_connect(struct stream *stream, int status)
{
    struct mux_conn *conn = stream->context;

    if (status == 0) {
        stream_watch_peer(stream, MUX_CONN_UNACKNOWLEDGED_MS, MUX_CONN_KEEPALIVE_S);
        status = stream_read_start(stream);
    }
    if (status < 0) {
        mux_conn_fail(conn, stream_strerror(stream, status));
        return;
    }
    mux_conn_set_state(conn, MUX_CONN_HELLO);
    mux_conn_offer_repair(conn);
    mux_conn_set_due(conn);
}

static void mux_conn_on_close(struct stream *stream)
{
    struct mux_conn *conn = stream->context;

    conn->closed = true;
    mux_conn_maybe_free(conn);
}

static const struct stream_handlers mux_conn_stream_handlers = {
    .on_connect = mux_conn_on_connect,
    .on_alloc = mux_conn_on_alloc,
    .on_read = mux_conn_on_read,
    .on_close = mux_conn_on_close,
};

/* --- lifecycle --- */

static void mux_conns_on_timer(uv_timer_t *timer);
static void mux_conns_maybe_close(struct mux_conns *conns);

static struct mux_conn *mux_conn_new(struct mux_conns *conns, bool opens,
                                     const struct mux_conn_handlers *handlers, void *context)
{
    struct mux_conn *conn = calloc(1, sizeof(*conn));
    uint32_t seed;

    assert(!conns->closing);
    if (conn == NULL) {
        return NULL;
    }
    random_bytes(&seed, sizeof(seed));
    conn->owner = conns;
    conn->handlers = handlers;
    conn->context = context;
    /* The server port has already read the protocol byte of an incoming connection. */
    repair_start(&conn->repair, &conn->stream, opens ? 0 : 1, &mux_conn_repair_handlers, conn);
    TAILQ_INIT(&conn->turns);
    TAILQ_INIT(&conn->blocked);
    mux_init(&conn->mux, opens, seed, &mux_conn_mux_handlers, conn);
    mux_conn_set_state(conn, MUX_CONN_CONNECTING);
    if (LIST_EMPTY(&conns->all)) {
        conns->tick_ms = uv_now(conns->loop);
        (void)uv_timer_start(&conns->timer, mux_conns_on_timer, MUX_CONN_TICK_MS, MUX_CONN_TICK_MS);
    }
    LIST_INSERT_HEAD(&conns->all, conn, entry);
    return conn;
}

static void mux_conn_maybe_free(struct mux_conn *conn)
{
    struct mux_conns *conns = conn->owner;

    if (!conn->closed || conn->stream_count > 0 || conn->due) {
        return;
    }
    assert(conn->state == MUX_CONN_DOWN);
    LIST_REMOVE(conn, entry);
    mux_deinit(&conn->mux);
    buffer_deinit(&conn->hello);
    budget_release(&conn->held_charge);
    budget_release(&conn->out_charge);
    free(conn);
    if (LIST_EMPTY(&conns->all)) {
        (void)uv_timer_stop(&conns->timer);
        mux_conns_maybe_close(conns);
    }
}

struct mux_conn *mux_conn_connect(struct mux_conns *conns, const struct sockaddr *address,
                                  struct slice hello, const struct mux_conn_handlers *handlers,
                                  void *context)
{
    struct mux_conn *conn = mux_conn_new(conns, true, handlers, context);

    if (conn == NULL) {
        return NULL;
    }
    buffer_append_slice(&conn->mux.out, hello);
    const int rc = port_connect_to(conns->trust, conns->datacenter, &conn->stream, conns->loop,
                                   address, &mux_conn_stream_handlers, conn);

    if (rc < 0) {
        conn->failure = uv_strerror(rc);
        mux_conn_set_due(conn);
    }
    return conn;
}

struct mux_conn *mux_conn_connect_to_consul(struct mux_conns *conns,
                                            const struct sockaddr_storage *address,
                                            const struct mux_conn_handlers *handlers, void *context)
{
    struct mux_conn *conn = mux_conn_new(conns, true, handlers, context);

    if (conn == NULL) {
        return NULL;
    }
    buffer_put_u8(&conn->mux.out, PORT_BYTE_YAMUX);
    mux_ping(&conn->mux, 0); /* Consul has no hello, so the reply to this ping stands in for it. */
    const int rc = port_connect_to_consul(conns->trust, conns->datacenter, &conn->stream,
                                          conns->loop, address, &mux_conn_stream_handlers, conn);

    if (rc < 0) {
        conn->closed = !conn->stream.open;
        conn->failure = rc == UV_EACCES ? "Consul servers cannot authenticate with the gossip key, "
                                          "and this address is not in consul_agent_cidrs"
                                        : uv_strerror(rc);
        mux_conn_set_due(conn);
    }
    return conn;
}

struct mux_conn *mux_conn_take(struct mux_conns *conns, struct stream *from,
                               const struct mux_conn_handlers *handlers, void *context)
{
    struct mux_conn *conn = mux_conn_new(conns, false, handlers, context);

    if (conn == NULL) {
        stream_close(from);
        return NULL;
    }
    budget_attach(&conn->held_charge, stream_budget(from));
    budget_attach(&conn->out_charge, stream_budget(from));
    int rc = stream_take(&conn->stream, from, &mux_conn_stream_handlers, conn);

    mux_conn_set_state(conn, handlers->on_hello == NULL ? MUX_CONN_UP : MUX_CONN_HELLO);
    if (rc == 0) {
        stream_watch_peer(&conn->stream, MUX_CONN_UNACKNOWLEDGED_MS, MUX_CONN_KEEPALIVE_S);
        rc = stream_read_start(&conn->stream);
    }
    if (rc < 0) {
        mux_conn_end(conn);
        return NULL;
    }
    return conn;
}

void *mux_conn_context(const struct mux_conn *conn)
{
    return conn->context;
}

const struct stream *mux_conn_socket(const struct mux_conn *conn)
{
    return &conn->stream;
}

size_t mux_conn_channel_count(const struct mux_conn *conn)
{
    return conn->mux.channel_count;
}

uint64_t mux_conn_unanswered_ms(const struct mux_conn *conn)
{
    return conn->asked_ms == 0 ? 0 : duration_since_ms(conn->asked_ms, uv_now(conn->owner->loop));
}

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

void mux_conn_set_status(struct mux_conn *conn, uint32_t status)
{
    if (conn->state == MUX_CONN_UP && status != conn->status) {
        mux_ping(&conn->mux, status);
        mux_conn_set_due(conn);
    }
    conn->status = status;
}

void mux_conn_go_away(struct mux_conn *conn)
{
    if (conn->state == MUX_CONN_UP) {
        mux_go_away(&conn->mux, MUX_STOPPING);
        mux_conn_set_due(conn);
    }
}

void mux_conn_end(struct mux_conn *conn)
{
    conn->handlers = NULL;
    mux_conn_flush(conn);
    mux_conn_fail(conn, NULL);
}

/* --- groups of connections --- */

/* Pings the peer if it has been silent, and enforces the timeouts. `late` means that this process
 * has been stalled. No timeout is enforced then, because replies may be waiting unread in the
 * socket. */
static void mux_conn_tick(struct mux_conn *conn, uint64_t now_ms, bool late)
{
    const uint64_t silent_ms = conn->mux.channel_count > 0 ? MUX_CONN_SILENT_MS : MUX_CONN_IDLE_MS;

    if (!conn->wrote && conn->mux.out.size == 0 && conn->mux.out.capacity > MUX_CONN_KEEP_BYTES) {
        buffer_deinit(&conn->mux.out);
    }
    conn->wrote = false;
    if (conn->mux.out.size > 0) {
        conn->ticked = true;
        mux_conn_set_due(conn);
    }
    if (late) {
        conn->asked_ms = conn->asked_ms == 0 ? 0 : now_ms;
        return;
    }
    switch (conn->state) {
    case MUX_CONN_CONNECTING:
    case MUX_CONN_HELLO:
    case MUX_CONN_REFUSING:
        if (duration_since_ms(conn->since_ms, now_ms) >= MUX_CONN_CONNECT_MS) {
            mux_conn_fail(conn, "timed out");
        }
        break;
    case MUX_CONN_UP:
        if (conn->asked_ms != 0) {
            if (duration_since_ms(conn->asked_ms, now_ms) >= MUX_CONN_ANSWER_MS) {
                mux_conn_fail(conn, "no response to ping");
            } else if (duration_since_ms(conn->asked_ms, now_ms) >= MUX_CONN_TICK_MS / 2) {
                /* Stream repair notices a lost ping or reply only at the next write. */
                mux_ping(&conn->mux, conn->status);
                mux_conn_set_due(conn);
            }
        } else if (conn->mux.opens && duration_since_ms(conn->heard_ms, now_ms) >= silent_ms) {
            mux_ping(&conn->mux, conn->status);
            conn->asked_ms = now_ms;
            mux_conn_set_due(conn);
        }
        break;
    case MUX_CONN_DOWN:
        break;
    }
}

static void mux_conns_on_timer(uv_timer_t *timer)
{
    struct mux_conns *conns = timer->data;
    const uint64_t now_ms = uv_now(conns->loop);
    const bool late = duration_since_ms(conns->tick_ms, now_ms) > 2 * MUX_CONN_TICK_MS;
    struct mux_conn *next;

    conns->tick_ms = now_ms;
    for (struct mux_conn *conn = LIST_FIRST(&conns->all); conn != NULL; conn = next) {
        next = LIST_NEXT(conn, entry);
        mux_conn_tick(conn, now_ms, late);
    }
}

void mux_conns_tick(struct mux_conns *conns)
{
    if (uv_is_active((uv_handle_t *)&conns->timer)) {
        (void)uv_timer_start(&conns->timer, mux_conns_on_timer,
                             MUX_CONN_TICK_MS + MUX_CONN_TICK_SLACK_MS, MUX_CONN_TICK_MS);
        mux_conns_on_timer(&conns->timer);
    }
}

static void mux_conns_on_prepare(uv_prepare_t *prepare)
{
    struct mux_conns *conns = prepare->data;
    struct mux_conn *conn;

    while ((conn = TAILQ_FIRST(&conns->due)) != NULL) {
        /* The connection stays in the list during this call, which also completes any new work that
         * arises for it meanwhile. It can therefore be removed afterwards. */
        mux_conn_take_turn(conn);
        TAILQ_REMOVE(&conns->due, conn, turn);
        assert(TAILQ_FIRST(&conns->due) != conn);
        conn->due = false;
        mux_conn_maybe_free(conn);
    }
    (void)uv_prepare_stop(prepare);
}

void mux_conns_init(struct mux_conns *conns, uv_loop_t *loop)
{
    memset(conns, 0, sizeof(*conns));
    conns->loop = loop;
    LIST_INIT(&conns->all);
    TAILQ_INIT(&conns->due);
    (void)uv_prepare_init(loop, &conns->prepare); /* Neither of these calls can fail. */
    (void)uv_timer_init(loop, &conns->timer);
    conns->prepare.data = conns;
    conns->timer.data = conns;
    conns->handles = 2;
}

static void mux_conns_on_handle_closed(uv_handle_t *handle)
{
    struct mux_conns *conns = handle->data;

    if (--conns->handles == 0) {
        conns->on_closed(conns);
    }
}

static void mux_conns_maybe_close(struct mux_conns *conns)
{
    if (conns->closing && LIST_EMPTY(&conns->all)) {
        uv_close((uv_handle_t *)&conns->prepare, mux_conns_on_handle_closed);
        uv_close((uv_handle_t *)&conns->timer, mux_conns_on_handle_closed);
    }
}

void mux_conns_close(struct mux_conns *conns, void (*on_closed)(struct mux_conns *conns))
{
    struct mux_conn *conn;

    assert(!conns->closing);
    conns->closing = true;
    conns->on_closed = on_closed;
    LIST_FOREACH(conn, &conns->all, entry)
    {
        mux_conn_end(conn);
    }
    mux_conns_maybe_close(conns);
}
