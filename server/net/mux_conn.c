/* Runs the yamux multiplexer over a socket. mux_channel.c presents its channels as streams. */

#include "server/net/mux_conn_internal.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/random.h"
#include "server/net/port.h"
#include "server/net/tcp.h"

enum {
    MUX_CONN_READ_BYTES = 64 * 1024,
    /* An incoming connection is not read any further in an event loop iteration that has already
     * read this much from it. */
    MUX_CONN_ITERATION_BYTES = 128 * 1024,
    /* A small request cannot pass what the kernels have queued, which could be megabytes. Such a
     * connection therefore has this much unsent at one end, and about this much unread at the
     * other. */
    MUX_CONN_UNSENT_BYTES = 128 * 1024,
    MUX_CONN_UNREAD_BYTES = 512 * 1024,
    MUX_CONN_KEEP_BYTES = 4096, /* An idle connection frees an output buffer larger than this. */
    /* The connection fails if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT).
     * Links between servers use the same value. */
    MUX_CONN_UNACKNOWLEDGED_MS = 10000,
    MUX_CONN_KEEPALIVE_S = 15,
};

/* All connections share this read buffer. That is safe because each read is processed before the
 * next one, on the same thread. */
static char mux_conn_input[MUX_CONN_READ_BYTES];

static void mux_conns_on_prepare(uv_prepare_t *prepare);

void mux_conn_set_due(struct mux_conn *conn)
{
    if (!conn->due) {
        conn->due = true;
        TAILQ_INSERT_TAIL(&conn->owner->due, conn, queue_link);
        (void)uv_prepare_start(&conn->owner->prepare, mux_conns_on_prepare); /* Cannot fail. */
    }
}

/* --- the connection --- */

static void mux_conn_maybe_free(struct mux_conn *conn);

static void mux_conn_unpause(struct mux_conn *conn)
{
    if (conn->paused) {
        conn->paused = false;
        TAILQ_REMOVE(&conn->owner->paused, conn, paused_link);
    }
}

/* Closes the connection and passes `reason` to on_down. A NULL `reason` skips the callback. */
static void mux_conn_fail(struct mux_conn *conn, const char *reason)
{
    const struct mux_conn_handlers *handlers = conn->handlers;

    if (conn->state == MUX_CONN_DOWN) {
        return;
    }
    conn->state = MUX_CONN_DOWN;
    conn->handlers = NULL;
    mux_conn_unpause(conn);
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

static void mux_conn_read_again(struct mux_conn *conn)
{
    if (conn->state == MUX_CONN_UP && !conn->paused && !conn->stream.reading &&
        stream_read_start(&conn->stream) != 0) {
        mux_conn_fail(conn, "cannot read from the connection");
    }
}

/* Does the connection's deferred work: channel callbacks, blocked writes and the flush. */
static void mux_conn_run_deferred(struct mux_conn *conn)
{
    if (conn->failure != NULL) {
        mux_conn_fail(conn, conn->failure);
    }
    if (conn->iteration_bytes >= MUX_CONN_ITERATION_BYTES) {
        mux_conn_read_again(conn);
    }
    conn->iteration_bytes = 0;
    do {
        mux_conn_run_channels(conn);
        if (conn->ticked || conn->mux.out.size == 0 || !mux_out_can_wait(&conn->mux)) {
            mux_conn_flush(conn);
        }
    } while (!TAILQ_EMPTY(&conn->runnable) ||
             (!repair_is_full(&conn->repair) && !TAILQ_EMPTY(&conn->blocked)));
    conn->ticked = false;
}

/* --- multiplexer callbacks --- */

static void mux_conn_on_go_away(void *context, uint32_t reason)
{
    struct mux_conn *conn = context;

    if (conn->handlers != NULL && conn->handlers->on_go_away != NULL) {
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

    if (trust != NULL && conn->owner->datacenter == NULL && !conn->to_consul &&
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
    conn->pinged_ms = 0;
    const bool greeted = conn->state == MUX_CONN_HELLO && conn->mux.opens;

    if (greeted) {
        conn->refused = false;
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
    conn->iteration_bytes += conn->mux.opens ? 0 : bytes.size;
    if (conn->iteration_bytes >= MUX_CONN_ITERATION_BYTES && conn->state == MUX_CONN_UP) {
        stream_read_stop(&conn->stream);
    }
    /* Processing the input may have queued frames, such as ping replies, so schedule a flush. */
    mux_conn_set_due(conn);
}

/* Returns true if this process has been stalled since the last tick. */
static bool mux_conns_are_late(const struct mux_conns *conns)
{
    return duration_since_ms(conns->tick_ms, uv_now(conns->loop)) > 2 * MUX_CONN_TICK_MS;
}

static void mux_conn_on_read(struct stream *stream, ssize_t count)
{
    struct mux_conn *conn = stream->context;

    /* After a stall, the input may come before the timer. */
    if (!conn->mux.opens && mux_conns_are_late(conn->owner)) {
        mux_conns_tick(conn->owner, MUX_CONN_TICK_MS);
    }
    if (count < 0) {
        mux_conn_fail(conn, count == UV_EOF ? "connection closed by peer"
                                            : stream_strerror(stream, (int)count));
        return;
    }
    /* TLS also reports a read without data, as before the end of the connection. That must not pass
     * for the server's reply to the hello. */
    if (count == 0 && conn->state == MUX_CONN_HELLO) {
        conn->refused = false; /* A refusal of the certificate would have been a TLS error. */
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

    /* With TLS 1.3, the peer refuses a certificate only after this side's handshake has ended. */
    conn->refused = stream->secure || status == UV_EPROTO;
    if (status == 0) {
        stream_watch_peer(stream, MUX_CONN_UNACKNOWLEDGED_MS, MUX_CONN_KEEPALIVE_S);
        tcp_limit_unsent(stream_descriptor(stream), MUX_CONN_UNSENT_BYTES);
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
    TAILQ_INIT(&conn->runnable);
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
    conn->to_consul = true;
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
        tcp_limit_unread(stream_descriptor(&conn->stream), MUX_CONN_UNREAD_BYTES);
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

bool mux_conn_was_refused(const struct mux_conn *conn)
{
    return conn->refused;
}

size_t mux_conn_channel_count(const struct mux_conn *conn)
{
    return conn->mux.channels.count;
}

uint64_t mux_conn_ping_age_ms(const struct mux_conn *conn)
{
    return conn->pinged_ms == 0 ? 0 : duration_since_ms(conn->pinged_ms, uv_now(conn->owner->loop));
}

uint64_t mux_conn_heard_ms(const struct mux_conn *conn)
{
    return conn->heard_ms;
}

void mux_conn_ping(struct mux_conn *conn)
{
    mux_ping(&conn->mux, conn->status);
    mux_conn_set_due(conn);
}

void mux_conn_set_status(struct mux_conn *conn, uint32_t status)
{
    if (conn->paused) {
        conn->next_status = status;
        return;
    }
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

/* Returns true if a wait of `waited_ms` for the peer exceeds `timeout_ms` and must end. A new
 * connection helps if packets were lost, but would only add to the work of a stalled peer. */
static bool mux_conn_times_out(struct mux_conn *conn, uint64_t waited_ms, uint64_t timeout_ms)
{
    struct sockaddr_storage peer;

    if (waited_ms < timeout_ms) {
        return false;
    }
    if (waited_ms >= MUX_CONN_STALLED_MS || conn->handlers->waits == NULL) {
        return true;
    }
    const bool acknowledged = stream_peer(&conn->stream, &peer) == 0 &&
                              tcp_progress(stream_descriptor(&conn->stream)).queued_bytes == 0;

    return !acknowledged || !conn->handlers->waits(conn);
}

static void mux_conns_on_resume(uv_idle_t *idle)
{
    struct mux_conns *conns = idle->data;
    /* With long iterations, a fixed number would leave the last peers unread until they give up. */
    const uint64_t waited_ms = duration_since_ms(conns->resumed_ms, uv_now(conns->loop));
    const uint64_t count = min_u64(MUX_CONN_RESUMES + 2 * waited_ms, MUX_CONN_RESUMES_MAX);

    conns->resumed_ms = uv_now(conns->loop);
    for (uint64_t i = 0; i < count && !TAILQ_EMPTY(&conns->paused); i++) {
        struct mux_conn *conn = TAILQ_FIRST(&conns->paused);

        mux_conn_unpause(conn);
        mux_conn_set_status(conn, conn->next_status);
        mux_conn_read_again(conn);
    }
    if (TAILQ_EMPTY(&conns->paused)) {
        (void)uv_idle_stop(idle); /* Cannot fail. */
    }
}

static void mux_conn_pause_if_yielding(struct mux_conn *conn)
{
    if (conn->state != MUX_CONN_UP || conn->paused || conn->handlers->yields == NULL ||
        !conn->handlers->yields(conn)) {
        return;
    }
    conn->paused = true;
    conn->next_status = conn->status;
    TAILQ_INSERT_TAIL(&conn->owner->paused, conn, paused_link);
    conn->owner->resumed_ms = uv_now(conn->owner->loop);
    stream_read_stop(&conn->stream);
    (void)uv_idle_start(&conn->owner->resume, mux_conns_on_resume); /* Cannot fail. */
}

/* Pings the peer if it has been silent, and enforces the timeouts. `late` means that this process
 * has been stalled. No timeout is enforced then, because replies may be waiting unread in the
 * socket. */
static void mux_conn_tick(struct mux_conn *conn, uint64_t now_ms, bool late)
{
    const uint64_t silent_ms = conn->mux.channels.count > 0 ? MUX_CONN_SILENT_MS : MUX_CONN_IDLE_MS;

    if (!conn->wrote && conn->mux.out.size == 0 && conn->mux.out.capacity > MUX_CONN_KEEP_BYTES) {
        buffer_deinit(&conn->mux.out);
    }
    conn->wrote = false;
    /* The side that opens channels defers only the resets of finished ones. Its next request or
     * ping carries them, so they never wake the peer. */
    if (conn->mux.out.size > 0 && !(conn->mux.opens && mux_out_can_wait(&conn->mux))) {
        conn->ticked = true;
        mux_conn_set_due(conn);
    }
    if (late) {
        conn->pinged_ms = conn->pinged_ms == 0 ? 0 : now_ms;
        mux_conn_pause_if_yielding(conn);
        return;
    }
    switch (conn->state) {
    case MUX_CONN_CONNECTING:
    case MUX_CONN_HELLO:
    case MUX_CONN_REFUSING:
        if (mux_conn_times_out(conn, duration_since_ms(conn->since_ms, now_ms),
                               MUX_CONN_CONNECT_MS)) {
            mux_conn_fail(conn, "timed out");
        }
        break;
    case MUX_CONN_UP:
        if (conn->pinged_ms != 0) {
            if (mux_conn_times_out(conn, duration_since_ms(conn->pinged_ms, now_ms),
                                   MUX_CONN_PING_TIMEOUT_MS)) {
                mux_conn_fail(conn, "no response to ping");
            } else if (duration_since_ms(conn->pinged_ms, now_ms) >= MUX_CONN_TICK_MS / 2) {
                /* Stream repair notices a lost ping or reply only at the next write. */
                mux_conn_ping(conn);
            }
        } else if (conn->mux.opens && duration_since_ms(conn->heard_ms, now_ms) >= silent_ms) {
            mux_conn_ping(conn);
            conn->pinged_ms = now_ms;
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
    const bool late = mux_conns_are_late(conns);
    struct mux_conn *next;

    conns->tick_ms = now_ms;
    for (struct mux_conn *conn = LIST_FIRST(&conns->all); conn != NULL; conn = next) {
        next = LIST_NEXT(conn, entry);
        mux_conn_tick(conn, now_ms, late);
    }
}

void mux_conns_tick(struct mux_conns *conns, uint64_t interval_ms)
{
    if (uv_is_active((uv_handle_t *)&conns->timer) &&
        uv_timer_get_due_in(&conns->timer) <= interval_ms + MUX_CONN_TICK_SLACK_MS) {
        (void)uv_timer_start(&conns->timer, mux_conns_on_timer,
                             MUX_CONN_TICK_MS + MUX_CONN_TICK_SLACK_MS, MUX_CONN_TICK_MS);
        mux_conns_on_timer(&conns->timer);
    }
}

bool mux_conns_have_paused(const struct mux_conns *conns)
{
    return !TAILQ_EMPTY(&conns->paused);
}

static void mux_conns_on_prepare(uv_prepare_t *prepare)
{
    struct mux_conns *conns = prepare->data;
    struct mux_conn *conn;

    while ((conn = TAILQ_FIRST(&conns->due)) != NULL) {
        /* The connection stays in the list during this call, which also completes any new work that
         * arises for it meanwhile. It can therefore be removed afterwards. */
        mux_conn_run_deferred(conn);
        TAILQ_REMOVE(&conns->due, conn, queue_link);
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
    TAILQ_INIT(&conns->paused);
    (void)uv_prepare_init(loop, &conns->prepare); /* None of these calls can fail. */
    (void)uv_idle_init(loop, &conns->resume);
    (void)uv_timer_init(loop, &conns->timer);
    conns->prepare.data = conns;
    conns->resume.data = conns;
    conns->timer.data = conns;
    conns->handles = 3;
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
        uv_close((uv_handle_t *)&conns->resume, mux_conns_on_handle_closed);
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
