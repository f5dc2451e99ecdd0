#include "server/net/trunk.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/random.h"
#include "server/net/port.h"

enum {
    TRUNK_READ_BYTES = 64 * 1024,
    TRUNK_KEEP_BYTES = 4096,         /* of memory for output that an idle connection keeps */
    TRUNK_UNACKNOWLEDGED_MS = 10000, /* as LINK_UNACKNOWLEDGED_MS */
    TRUNK_KEEPALIVE_S = 15,
};

enum trunk_state {
    TRUNK_CONNECTING,
    TRUNK_HELLO,    /* waits for it, or for the answer to ours */
    TRUNK_UP,       /* frames go back and forth */
    TRUNK_REFUSING, /* has said why, and drops what comes until the other side closes */
    TRUNK_DOWN,     /* the socket is closed; channels may still have to be */
};

TAILQ_HEAD(stream_list, stream);

struct trunk {
    struct trunks *owner;
    LIST_ENTRY(trunk) entry;
    TAILQ_ENTRY(trunk) turn;
    bool due; /* in owner->due */
    enum trunk_state state;
    const struct trunk_handlers *handlers; /* NULL: nobody is told any more */
    void *context;
    struct stream stream;
    bool closed;               /* the stream */
    const char *failure;       /* found in a call from outside: told in the trunk's turn */
    struct buffer hello;       /* what came of it */
    struct buffer flying;      /* on its way, */
    struct stream_write write; /* by this */
    bool writing;
    bool wrote; /* since the last tick */
    struct mux mux;
    struct stream_list turns;   /* channels to be called back */
    struct stream_list blocked; /* channels that could send if there were room */
    struct stream *accepted;    /* by on_channel */
    size_t stream_count;        /* channels whose on_close is to come */
    size_t held_bytes;          /* that came for channels whose owners do not read */
    uint64_t since_ms;          /* of the state */
    uint64_t heard_ms;          /* when a byte came last */
    uint64_t asked_ms;          /* when the other side was asked; 0: it need not answer */
};

/* One for all: what was read is handled before the next read, on the same thread. */
static char trunk_input[TRUNK_READ_BYTES];

static void trunks_on_prepare(uv_prepare_t *prepare);

/* The trunk has something to do before the loop waits. */
static void trunk_set_due(struct trunk *trunk)
{
    if (!trunk->due) {
        trunk->due = true;
        TAILQ_INSERT_TAIL(&trunk->owner->due, trunk, turn);
        (void)uv_prepare_start(&trunk->owner->prepare, trunks_on_prepare); /* Never fails. */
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
        TAILQ_REMOVE(&stream->trunk->turns, stream, uv.channel.turn);
    } else if (channel->blocked) {
        TAILQ_REMOVE(&stream->trunk->blocked, stream, uv.channel.turn);
    }
    channel->due = false;
    channel->blocked = false;
}

/* Its owner is to be called back, or it may be able to write. */
static void channel_set_due(struct stream *stream)
{
    if (!stream->uv.channel.due) {
        channel_leave_list(stream);
        stream->uv.channel.due = true;
        TAILQ_INSERT_TAIL(&stream->trunk->turns, stream, uv.channel.turn);
        trunk_set_due(stream->trunk);
    }
}

static void channel_init(struct trunk *trunk, struct stream *stream,
                         const struct stream_handlers *handlers, void *context)
{
    memset(stream, 0, STREAM_CHANNEL_BYTES);
    stream->handlers = handlers;
    stream->context = context;
    stream->trunk = trunk;
    stream->open = true;
    STAILQ_INIT(&stream->uv.channel.written);
    STAILQ_INIT(&stream->uv.channel.writing);
    trunk->stream_count++;
}

static void channel_free_held(struct stream *stream, struct buffer *held)
{
    if (held != NULL) {
        stream->trunk->held_bytes -= held->size;
        buffer_deinit(held);
        free(held);
    }
}

static void channel_drop_held(struct stream *stream)
{
    channel_free_held(stream, stream->uv.channel.held);
    stream->uv.channel.held = NULL;
}

/* All that is not sent fails. */
static void channel_fail_writes(struct stream_channel *channel, int status)
{
    struct stream_write *write;

    STAILQ_FOREACH(write, &channel->writing, uv.channel.next)
    {
        write->uv.channel.status = status;
    }
    STAILQ_CONCAT(&channel->written, &channel->writing);
}

/* The other side has given the channel up, or is gone. */
static void channel_break(struct stream *stream, int error)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (!stream->open || channel->error != 0) {
        return;
    }
    channel->error = (short)error;
    channel_fail_writes(channel, error);
    if (!channel->ended) { /* Else all has come, and can still be read. */
        channel_drop_held(stream);
    }
    channel_set_due(stream);
}

/* How much the connection takes now. */
static size_t trunk_room(const struct trunk *trunk)
{
    return trunk->mux.out.size < TRUNK_QUEUE_BYTES_MAX ? TRUNK_QUEUE_BYTES_MAX - trunk->mux.out.size
                                                       : 0;
}

/* Sends up to `max` bytes of the part, and returns how many. */
static size_t channel_put(struct stream *stream, const uv_buf_t *part, size_t max)
{
    struct mux_channel *mux = &stream->uv.channel.mux;
    size_t size = part->len < max ? part->len : max;

    size = size < mux->send_bytes ? size : mux->send_bytes;
    if (size > 0) {
        mux_write(&stream->trunk->mux, mux, slice_from(part->base, size));
        trunk_set_due(stream->trunk);
    }
    return size;
}

/* Sends what is queued, as far as there is room. */
static void channel_pump(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct stream_write *write;
    size_t room = trunk_room(stream->trunk);

    room = room < TRUNK_SHARE_BYTES ? room : TRUNK_SHARE_BYTES;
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
                    TAILQ_INSERT_TAIL(&stream->trunk->blocked, stream, uv.channel.turn);
                    trunk_set_due(stream->trunk);
                }
                return;
            }
        }
        STAILQ_REMOVE_HEAD(&channel->writing, uv.channel.next);
        STAILQ_INSERT_TAIL(&channel->written, write, uv.channel.next);
        channel_set_due(stream);
    }
    if (channel->shut && channel->mux.id != 0) {
        mux_finish(&stream->trunk->mux, &channel->mux);
        trunk_set_due(stream->trunk);
    }
}

/* Hands bytes over as long as the owner reads. */
static void channel_feed(struct stream *stream, struct slice *bytes)
{
    struct stream_channel *channel = &stream->uv.channel;

    while (bytes->size > 0 && stream->open && stream->reading) {
        const uv_buf_t room = stream->handlers->on_alloc(stream);
        const size_t size = room.len < bytes->size ? room.len : bytes->size;

        if (size == 0) {
            stream->reading = false; /* As libuv does it. */
            stream->handlers->on_read(stream, UV_ENOBUFS);
            return;
        }
        memcpy(room.base, bytes->data, size);
        bytes->data += size;
        bytes->size -= size;
        if (channel->mux.id != 0) {
            mux_taken(&stream->trunk->mux, &channel->mux, size);
            trunk_set_due(stream->trunk); /* It may have said so. */
        }
        stream->handlers->on_read(stream, (ssize_t)size);
    }
}

/* Keeps what the owner does not read now: at most a window. */
static void channel_hold(struct stream *stream, struct slice bytes)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (channel->held == NULL) {
        channel->held = calloc(1, sizeof(*channel->held));
    }
    if (channel->held == NULL || stream->trunk->held_bytes + bytes.size > TRUNK_HELD_BYTES_MAX ||
        buffer_reserve(channel->held, bytes.size) == NULL) {
        mux_close(&stream->trunk->mux, &channel->mux);
        channel_break(stream, UV_ENOMEM);
        return;
    }
    buffer_append_slice(channel->held, bytes);
    stream->trunk->held_bytes += bytes.size;
}

static void channel_feed_held(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct buffer *held = channel->held;
    struct slice rest = buffer_slice(held);

    channel->held = NULL; /* The owner may close the stream. */
    channel_feed(stream, &rest);
    if (rest.size == 0 || !stream->open) {
        channel_free_held(stream, held);
        return;
    }
    stream->trunk->held_bytes -= held->size - rest.size;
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

/* Tells the owner what has happened. The stream is in no list; the owner may free its memory in
 * on_close. */
static void channel_take_turn(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct trunk *trunk = stream->trunk;
    struct stream_write *write;

    while ((write = STAILQ_FIRST(&channel->written)) != NULL) {
        STAILQ_REMOVE_HEAD(&channel->written, uv.channel.next);
        write->on_written(write, write->uv.channel.status);
    }
    if (!stream->open) {
        channel_leave_list(stream); /* It was closed just now. */
        channel_drop_held(stream);
        stream->closing = false;
        trunk->stream_count--;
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

void trunk_channel_read_start(struct stream *stream)
{
    const struct stream_channel *channel = &stream->uv.channel;

    if (channel->held != NULL || channel->ended || channel->error != 0) {
        channel_set_due(stream);
    }
}

int trunk_channel_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count)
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
        total += channel_put(stream, &parts[i], trunk_room(stream->trunk));
    }
    return total == 0 && wanted > 0 ? UV_EAGAIN : (int)total;
}

int trunk_channel_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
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

/* A write that owns its bytes. */
struct trunk_parcel {
    struct stream_write write;
    struct buffer bytes;
};

static void parcel_on_written(struct stream_write *write, int status)
{
    struct trunk_parcel *parcel = write->context;

    (void)status; /* Nobody asked. */
    buffer_deinit(&parcel->bytes);
    free(parcel);
}

int trunk_channel_send(struct stream *stream, struct buffer *bytes)
{
    uv_buf_t rest = uv_buf_init(bytes->data, (unsigned)bytes->size);
    int rc = bytes->failed ? UV_ENOMEM : trunk_channel_try_write(stream, &rest, 1);

    if (rc == UV_EAGAIN || (rc >= 0 && (size_t)rc < bytes->size)) {
        struct trunk_parcel *parcel = malloc(sizeof(*parcel));
        const size_t sent = rc > 0 ? (size_t)rc : 0;

        rc = UV_ENOMEM;
        if (parcel != NULL) {
            rest.base += sent;
            rest.len -= sent;
            *parcel = (struct trunk_parcel){
                .write = {.on_written = parcel_on_written, .context = parcel}, .bytes = *bytes};
            *bytes = (struct buffer){0};
            return trunk_channel_write(stream, &parcel->write, &rest, 1); /* Cannot fail now. */
        }
    }
    buffer_deinit(bytes);
    return rc < 0 ? rc : 0;
}

size_t trunk_channel_queue_bytes(const struct stream *stream)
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

void trunk_channel_shutdown(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;

    if (!channel->shut && channel->error == 0) {
        channel->shut = true;
        channel_pump(stream);
    }
}

void trunk_channel_close(struct stream *stream)
{
    struct stream_channel *channel = &stream->uv.channel;
    struct trunk *trunk = stream->trunk;

    if (trunk->accepted == stream) {
        trunk->accepted = NULL;
    }
    if (channel->mux.id != 0) {
        mux_close(&trunk->mux, &channel->mux);
    }
    channel_fail_writes(channel, UV_ECANCELED);
    channel_set_due(stream);
}

/* --- the connection --- */

static void trunk_maybe_free(struct trunk *trunk);

/* Ends the connection. `reason`: for the owner; NULL: it knows. */
static void trunk_fail(struct trunk *trunk, const char *reason)
{
    const struct trunk_handlers *handlers = trunk->handlers;

    if (trunk->state == TRUNK_DOWN) {
        return;
    }
    trunk->state = TRUNK_DOWN;
    trunk->handlers = NULL;
    stream_close(&trunk->stream);
    if (reason != NULL && handlers != NULL) {
        handlers->on_down(trunk, reason);
    }
    mux_break(&trunk->mux);
    trunk_set_due(trunk);
}

static void trunk_on_written(struct stream_write *write, int status)
{
    struct trunk *trunk = write->context;

    trunk->writing = false;
    buffer_deinit(&trunk->flying);
    if (status < 0) {
        trunk_fail(trunk, uv_strerror(status));
    }
    trunk_set_due(trunk);
}

/* Writes what has gathered, unless the last write is still under way. */
static void trunk_flush(struct trunk *trunk)
{
    struct buffer *out = &trunk->mux.out;

    if (out->size > TRUNK_QUEUE_BYTES_MAX + TRUNK_CONTROL_BYTES_MAX) {
        trunk_fail(trunk, "the other side does not read the answers to its frames");
    }
    if (trunk->writing || out->size == 0 || trunk->state == TRUNK_CONNECTING ||
        trunk->state == TRUNK_DOWN) {
        return;
    }
    if (out->failed) {
        trunk_fail(trunk, "out of memory");
        return;
    }
    uv_buf_t rest = uv_buf_init(out->data, (unsigned)out->size);
    int rc = stream_try_write(&trunk->stream, &rest, 1);

    mux_sent(&trunk->mux);
    trunk->wrote = true;
    if (rc == (int)out->size) {
        buffer_clear(out);
        return;
    }
    if (rc >= 0 || rc == UV_EAGAIN) {
        rest.base += rc > 0 ? rc : 0;
        rest.len -= rc > 0 ? (size_t)rc : 0;
        trunk->flying = *out;
        *out = (struct buffer){0};
        trunk->writing = true;
        rc = stream_write(&trunk->stream, &trunk->write, &rest, 1);
    }
    if (rc < 0) {
        trunk->writing = false;
        trunk_fail(trunk, uv_strerror(rc));
    }
}

/* All that waits for the end of the loop's turn. */
static void trunk_take_turn(struct trunk *trunk)
{
    struct stream *stream;

    if (trunk->failure != NULL) {
        trunk_fail(trunk, trunk->failure);
    }
    do {
        while ((stream = TAILQ_FIRST(&trunk->turns)) != NULL) {
            channel_leave_list(stream);
            channel_take_turn(stream);
        }
        while (trunk_room(trunk) > 0 && (stream = TAILQ_FIRST(&trunk->blocked)) != NULL) {
            channel_leave_list(stream);
            channel_pump(stream);
        }
        trunk_flush(trunk);
    } while (!TAILQ_EMPTY(&trunk->turns) || (!trunk->writing && !TAILQ_EMPTY(&trunk->blocked)));
}

/* --- what the multiplexer tells --- */

static struct mux_channel *trunk_on_open(void *context)
{
    struct trunk *trunk = context;

    trunk->accepted = NULL;
    if (trunk->handlers != NULL) {
        trunk->handlers->on_channel(trunk);
    }
    struct stream *stream = trunk->accepted;

    trunk->accepted = NULL;
    if (stream == NULL) {
        return NULL;
    }
    if (stream->uv.channel.shut || !STAILQ_EMPTY(&stream->uv.channel.writing)) {
        channel_set_due(stream); /* Its first words can be sent now. */
    }
    return &stream->uv.channel.mux;
}

static void trunk_on_data(void *context, struct mux_channel *mux, struct slice bytes)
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

static void trunk_on_window(void *context, struct mux_channel *mux)
{
    (void)context;
    if (!STAILQ_EMPTY(&stream_from(mux)->uv.channel.writing)) {
        channel_pump(stream_from(mux));
    }
}

static void trunk_on_end(void *context, struct mux_channel *mux, enum mux_end end)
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

static void trunk_on_go_away(void *context, uint32_t reason)
{
    struct trunk *trunk = context;

    if (trunk->handlers != NULL) {
        trunk->handlers->on_go_away(trunk, reason);
    }
}

static const struct mux_handlers trunk_mux_handlers = {
    .on_open = trunk_on_open,
    .on_data = trunk_on_data,
    .on_window = trunk_on_window,
    .on_end = trunk_on_end,
    .on_go_away = trunk_on_go_away,
};

/* --- the socket --- */

static void trunk_set_state(struct trunk *trunk, enum trunk_state state)
{
    trunk->state = state;
    trunk->since_ms = uv_now(trunk->owner->loop);
    trunk->heard_ms = trunk->since_ms;
}

static uv_buf_t trunk_on_alloc(struct stream *stream)
{
    (void)stream;
    return uv_buf_init(trunk_input, sizeof(trunk_input));
}

/* Returns what follows the hello: nothing, as long as it is not complete. */
static struct slice trunk_take_hello(struct trunk *trunk, struct slice bytes)
{
    buffer_append_slice(&trunk->hello, bytes);
    int rc = trunk->hello.failed ? -MUX_INTERNAL_ERROR
                                 : trunk->handlers->on_hello(trunk, buffer_slice(&trunk->hello));

    if (rc == 0 && trunk->hello.size > TRUNK_HELLO_BYTES_MAX) {
        rc = -MUX_BAD_HELLO;
    }
    if (rc < 0) {
        mux_go_away(&trunk->mux, (enum mux_reason) - rc);
        trunk_set_state(trunk, TRUNK_REFUSING);
        trunk_set_due(trunk);
    } else if (rc > 0) {
        assert((size_t)rc <= trunk->hello.size);
        trunk_set_state(trunk, TRUNK_UP);
        mux_ping(&trunk->mux); /* So the other side knows that somebody serves it. */
        /* The end of the hello lies within what has come now. */
        const size_t left = trunk->hello.size - (size_t)rc;

        buffer_deinit(&trunk->hello);
        return slice_from(bytes.data + bytes.size - left, left);
    }
    return SLICE_EMPTY;
}

static void trunk_on_read(struct stream *stream, ssize_t count)
{
    struct trunk *trunk = stream->context;
    struct slice bytes = slice_from(trunk_input, count > 0 ? (size_t)count : 0);

    if (count < 0) {
        trunk_fail(trunk, count == UV_EOF ? "closed by the other side"
                                          : stream_strerror(stream, (int)count));
        return;
    }
    trunk->heard_ms = uv_now(trunk->owner->loop);
    trunk->asked_ms = 0;
    const bool greeted = trunk->state == TRUNK_HELLO && trunk->mux.opens;

    if (greeted) {
        trunk_set_state(trunk, TRUNK_UP);
    } else if (trunk->state == TRUNK_HELLO) {
        bytes = trunk_take_hello(trunk, bytes);
    }
    if (trunk->state != TRUNK_UP) {
        return;
    }
    if (!mux_feed(&trunk->mux, bytes)) {
        trunk_flush(trunk); /* Says why. */
        trunk_fail(trunk, "the other side sent malformed frames");
    }
    if (greeted && trunk->handlers != NULL && !trunk->mux.leaves) {
        trunk->handlers->on_up(trunk);
    }
    trunk_set_due(trunk); /* There may be answers to send. */
}

static void trunk_on_connect(struct stream *stream, int status)
{
    struct trunk *trunk = stream->context;

    if (status == 0) {
        stream_watch_peer(stream, TRUNK_UNACKNOWLEDGED_MS, TRUNK_KEEPALIVE_S);
        status = stream_read_start(stream);
    }
    if (status < 0) {
        trunk_fail(trunk, stream_strerror(stream, status));
        return;
    }
    trunk_set_state(trunk, TRUNK_HELLO);
    trunk_set_due(trunk);
}

static void trunk_on_close(struct stream *stream)
{
    struct trunk *trunk = stream->context;

    trunk->closed = true;
    trunk_maybe_free(trunk);
}

static const struct stream_handlers trunk_stream_handlers = {
    .on_connect = trunk_on_connect,
    .on_alloc = trunk_on_alloc,
    .on_read = trunk_on_read,
    .on_close = trunk_on_close,
};

/* --- life --- */

static void trunks_on_timer(uv_timer_t *timer);
static void trunks_maybe_close(struct trunks *trunks);

static struct trunk *trunk_new(struct trunks *trunks, bool opens,
                               const struct trunk_handlers *handlers, void *context)
{
    struct trunk *trunk = calloc(1, sizeof(*trunk));
    uint32_t seed;

    assert(!trunks->closing);
    if (trunk == NULL) {
        return NULL;
    }
    random_bytes(&seed, sizeof(seed));
    trunk->owner = trunks;
    trunk->handlers = handlers;
    trunk->context = context;
    trunk->write = (struct stream_write){.on_written = trunk_on_written, .context = trunk};
    TAILQ_INIT(&trunk->turns);
    TAILQ_INIT(&trunk->blocked);
    mux_init(&trunk->mux, opens, seed, &trunk_mux_handlers, trunk);
    trunk_set_state(trunk, TRUNK_CONNECTING);
    if (LIST_EMPTY(&trunks->all)) {
        trunks->tick_ms = uv_now(trunks->loop);
        (void)uv_timer_start(&trunks->timer, trunks_on_timer, TRUNK_TICK_MS, TRUNK_TICK_MS);
    }
    LIST_INSERT_HEAD(&trunks->all, trunk, entry);
    return trunk;
}

static void trunk_maybe_free(struct trunk *trunk)
{
    struct trunks *trunks = trunk->owner;

    if (!trunk->closed || trunk->stream_count > 0 || trunk->due) {
        return;
    }
    assert(trunk->state == TRUNK_DOWN);
    LIST_REMOVE(trunk, entry);
    mux_deinit(&trunk->mux);
    buffer_deinit(&trunk->hello);
    buffer_deinit(&trunk->flying);
    free(trunk);
    if (LIST_EMPTY(&trunks->all)) {
        (void)uv_timer_stop(&trunks->timer);
        trunks_maybe_close(trunks);
    }
}

struct trunk *trunk_connect(struct trunks *trunks, const struct sockaddr *address,
                            struct slice hello, const struct trunk_handlers *handlers,
                            void *context)
{
    struct trunk *trunk = trunk_new(trunks, true, handlers, context);

    if (trunk == NULL) {
        return NULL;
    }
    buffer_append_slice(&trunk->mux.out, hello);
    const int rc = port_connect(trunks->trust, &trunk->stream, trunks->loop, address,
                                &trunk_stream_handlers, trunk);

    if (rc < 0) {
        trunk->failure = uv_strerror(rc);
        trunk_set_due(trunk);
    }
    return trunk;
}

struct trunk *trunk_take(struct trunks *trunks, struct stream *from,
                         const struct trunk_handlers *handlers, void *context)
{
    struct trunk *trunk = trunk_new(trunks, false, handlers, context);

    if (trunk == NULL) {
        stream_close(from);
        return NULL;
    }
    int rc = stream_take(&trunk->stream, from, &trunk_stream_handlers, trunk);

    trunk_set_state(trunk, handlers->on_hello == NULL ? TRUNK_UP : TRUNK_HELLO);
    if (rc == 0) {
        stream_watch_peer(&trunk->stream, TRUNK_UNACKNOWLEDGED_MS, TRUNK_KEEPALIVE_S);
        rc = stream_read_start(&trunk->stream);
    }
    if (rc < 0) {
        trunk_end(trunk);
        return NULL;
    }
    return trunk;
}

void *trunk_context(const struct trunk *trunk)
{
    return trunk->context;
}

size_t trunk_channel_count(const struct trunk *trunk)
{
    return trunk->mux.channel_count;
}

/* Not inline: compilers warn of pointers to memory that they know to be shorter than its type. */
void *trunk_channel_owner(size_t offset)
{
    return calloc(1, offset + STREAM_CHANNEL_BYTES);
}

bool trunk_open(struct trunk *trunk, struct stream *stream, const struct stream_handlers *handlers,
                void *context)
{
    if (trunk->state != TRUNK_UP) {
        return false;
    }
    channel_init(trunk, stream, handlers, context);
    if (!mux_open(&trunk->mux, &stream->uv.channel.mux)) {
        stream->open = false;
        trunk->stream_count--;
        return false;
    }
    trunk_set_due(trunk);
    return true;
}

void trunk_accept(struct trunk *trunk, struct stream *stream,
                  const struct stream_handlers *handlers, void *context)
{
    assert(trunk->accepted == NULL);
    channel_init(trunk, stream, handlers, context);
    trunk->accepted = stream;
}

void trunk_go_away(struct trunk *trunk)
{
    if (trunk->state == TRUNK_UP) {
        mux_go_away(&trunk->mux, MUX_STOPPING);
        trunk_set_due(trunk);
    }
}

void trunk_end(struct trunk *trunk)
{
    trunk->handlers = NULL;
    trunk_flush(trunk);
    trunk_fail(trunk, NULL);
}

/* --- all trunks of an owner --- */

/* Closes connections whose other side is silent. `late`: this process was stopped for a while, and
 * the answers may be waiting in its sockets. */
static void trunk_tick(struct trunk *trunk, uint64_t now_ms, bool late)
{
    const uint64_t silent_ms = trunk->mux.channel_count > 0 ? TRUNK_SILENT_MS : TRUNK_IDLE_MS;

    if (!trunk->wrote && trunk->mux.out.size == 0 && trunk->mux.out.capacity > TRUNK_KEEP_BYTES) {
        buffer_deinit(&trunk->mux.out);
    }
    trunk->wrote = false;
    if (late) {
        trunk->asked_ms = trunk->asked_ms == 0 ? 0 : now_ms;
        return;
    }
    switch (trunk->state) {
    case TRUNK_CONNECTING:
    case TRUNK_HELLO:
    case TRUNK_REFUSING:
        if (duration_since_ms(trunk->since_ms, now_ms) >= TRUNK_CONNECT_MS) {
            trunk_fail(trunk, "timed out");
        }
        break;
    case TRUNK_UP:
        if (trunk->asked_ms != 0) {
            if (duration_since_ms(trunk->asked_ms, now_ms) >= TRUNK_ANSWER_MS) {
                trunk_fail(trunk, "does not answer");
            }
        } else if (trunk->mux.opens && duration_since_ms(trunk->heard_ms, now_ms) >= silent_ms) {
            mux_ping(&trunk->mux);
            trunk->asked_ms = now_ms;
            trunk_set_due(trunk);
        }
        break;
    case TRUNK_DOWN:
        break;
    }
}

static void trunks_on_timer(uv_timer_t *timer)
{
    struct trunks *trunks = timer->data;
    const uint64_t now_ms = uv_now(trunks->loop);
    const bool late = duration_since_ms(trunks->tick_ms, now_ms) > 2 * TRUNK_TICK_MS;
    struct trunk *next;

    trunks->tick_ms = now_ms;
    for (struct trunk *trunk = LIST_FIRST(&trunks->all); trunk != NULL; trunk = next) {
        next = LIST_NEXT(trunk, entry);
        trunk_tick(trunk, now_ms, late);
    }
}

static void trunks_on_prepare(uv_prepare_t *prepare)
{
    struct trunks *trunks = prepare->data;
    struct trunk *trunk;

    while ((trunk = TAILQ_FIRST(&trunks->due)) != NULL) {
        trunk_take_turn(trunk); /* What it causes to itself is done by then, too. */
        TAILQ_REMOVE(&trunks->due, trunk, turn);
        assert(TAILQ_FIRST(&trunks->due) != trunk);
        trunk->due = false;
        trunk_maybe_free(trunk);
    }
    (void)uv_prepare_stop(prepare);
}

void trunks_init(struct trunks *trunks, uv_loop_t *loop)
{
    memset(trunks, 0, sizeof(*trunks));
    trunks->loop = loop;
    LIST_INIT(&trunks->all);
    TAILQ_INIT(&trunks->due);
    (void)uv_prepare_init(loop, &trunks->prepare); /* Neither can fail. */
    (void)uv_timer_init(loop, &trunks->timer);
    trunks->prepare.data = trunks;
    trunks->timer.data = trunks;
    trunks->handles = 2;
}

static void trunks_on_handle_closed(uv_handle_t *handle)
{
    struct trunks *trunks = handle->data;

    if (--trunks->handles == 0) {
        trunks->on_closed(trunks);
    }
}

static void trunks_maybe_close(struct trunks *trunks)
{
    if (trunks->closing && LIST_EMPTY(&trunks->all)) {
        uv_close((uv_handle_t *)&trunks->prepare, trunks_on_handle_closed);
        uv_close((uv_handle_t *)&trunks->timer, trunks_on_handle_closed);
    }
}

void trunks_close(struct trunks *trunks, void (*on_closed)(struct trunks *trunks))
{
    struct trunk *trunk;

    assert(!trunks->closing);
    trunks->closing = true;
    trunks->on_closed = on_closed;
    LIST_FOREACH(trunk, &trunks->all, entry)
    {
        trunk_end(trunk);
    }
    trunks_maybe_close(trunks);
}
