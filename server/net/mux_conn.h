#ifndef SERVER_NET_MUX_CONN_H
#define SERVER_NET_MUX_CONN_H

/* A multiplexed connection, which runs mux.h over a socket. Each channel is a struct stream that is
 * read, written and closed like a stream with its own socket.
 *
 * The output of all channels is written together once per event loop iteration. A slow reader
 * blocks only its own channel, but a slow connection blocks all of them. The side that opens
 * channels pings a silent peer, and closes the connection if there is no reply.
 *
 * After a stall of this process, every peer has input waiting. One iteration for all of them would
 * take long, and so would the next ones, in which they react. A request needs several iterations.
 * The connections that yield are therefore paused, and resume a few at a time.
 *
 * All code runs on the event loop thread. No function in this header calls a handler directly. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "server/net/mux.h"
#include "server/net/stream.h"

enum {
    /* Maximum amount of unsent data per multiplexed connection. Beyond it, the channels must
     * wait. */
    MUX_CONN_QUEUE_BYTES_MAX = 256 * 1024,
    /* Bytes that one channel may send before the other channels are served. */
    MUX_CONN_SHARE_BYTES = 64 * 1024,
    /* Maximum amount of unsent control frames, such as ping replies. Beyond it, the connection is
     * closed. */
    MUX_CONN_CONTROL_BYTES_MAX = 1024 * 1024,
    /* Maximum amount of input that one connection buffers for channels that are not being read. A
     * channel is reset if its input would exceed this limit. */
    MUX_CONN_HELD_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum size of the hello on a multiplexed connection. */
    MUX_CONN_HELLO_BYTES_MAX = 1024,
    MUX_CONN_TICK_MS = 1000,
    MUX_CONN_TICK_SLACK_MS = 20, /* How late mux_conns_tick may be before the timer steps in. */
    /* While channels are open, the peer is pinged after it has been silent for this long. */
    MUX_CONN_SILENT_MS = 2000,
    /* While no channel is open, the peer is pinged after it has been silent for this long. */
    MUX_CONN_IDLE_MS = 10000,
    /* The connection is closed if nothing arrives this long after a ping. */
    MUX_CONN_PING_TIMEOUT_MS = 4000,
    MUX_CONN_CONNECT_MS = 5000, /* Timeout for connecting, and again for the hello. */
    /* Replaces the last two timeouts if the peer's host acknowledges everything, and the owner
     * wants to wait (mux_conn_handlers.waits). */
    MUX_CONN_STALLED_MS = 10000,
    /* Number of paused connections that resume in a short iteration, and in a long one. */
    MUX_CONN_RESUMES = 4,
    MUX_CONN_RESUMES_MAX = 128,
};

struct mux_conn;

/* The shared state of a group of multiplexed connections. The caller embeds it in its own
 * memory. */
struct mux_conns {
    /* The TLS and authentication settings that mux_conn_connect uses, and the stream repair of all
     * connections. The caller sets this field. NULL means no encryption and no repair. */
    const struct trust *trust;
    /* The datacenter of the servers that mux_conn_connect dials, or NULL for this agent's own. The
     * caller sets this field. Connections to another datacenter use no stream repair. */
    const char *datacenter;
    /* The remaining members are private. */
    uv_loop_t *loop;
    /* Runs the deferred work of the connections in `due`, such as callbacks and writes, before the
     * event loop blocks. It is active only while there is such work. */
    uv_prepare_t prepare;
    uv_idle_t resume; /* Active while `paused` has connections. */
    uv_timer_t timer;
    uint64_t tick_ms; /* When the timer last fired. */
    LIST_HEAD(, mux_conn) all;
    TAILQ_HEAD(, mux_conn) due;
    TAILQ_HEAD(, mux_conn) paused;
    uint64_t resumed_ms; /* When a connection was last paused or resumed. */
    unsigned handles;
    bool closing;
    void (*on_closed)(struct mux_conns *conns);
};

/* Callbacks of a connection. None is called after on_down or mux_conn_end. */
struct mux_conn_handlers {
    /* Called on an outgoing connection (mux_conn_connect) when the peer has accepted the hello.
     * Channels can then be opened. */
    void (*on_up)(struct mux_conn *conn);
    /* Called on an incoming connection (mux_conn_take) to parse the hello, which precedes the first
     * frame. Returns the size of the hello, or 0 if more input is needed. To refuse the peer,
     * returns a negated enum mux_reason. This callback is NULL if the protocol has no hello. */
    int (*on_hello)(struct mux_conn *conn, struct slice bytes);
    /* The peer opens a channel. Call mux_conn_accept from this callback, or the channel is
     * refused. */
    void (*on_channel)(struct mux_conn *conn);
    /* Called when the peer announces with a go-away frame that it accepts no new channels. `reason`
     * is an enum mux_reason. May be NULL. */
    void (*on_go_away)(struct mux_conn *conn, uint32_t reason);
    /* Reports the peer's status (mux_conn_set_status), which need not have changed. The first call
     * normally precedes on_up. May be NULL. */
    void (*on_status)(struct mux_conn *conn, uint32_t status);
    /* The peer has not responded in time, although its host has acknowledged all data. The peer is
     * probably stalled. Returns true to keep the connection until the next tick. May be NULL. */
    bool (*waits)(struct mux_conn *conn);
    /* This process has been stalled. Returns true if the connection should yield to the others. May
     * be NULL. */
    bool (*yields)(struct mux_conn *conn);
    /* The connection was lost or could not be established, and its channels fail. The connection
     * frees itself. */
    void (*on_down)(struct mux_conn *conn, const char *reason);
};

/* Initializes an empty group, which must be closed with mux_conns_close. Cannot fail. */
void mux_conns_init(struct mux_conns *conns, uv_loop_t *loop);
/* Sends the pings and enforces the timeouts now, if that is due within `interval_ms`. A caller that
 * wakes up at that interval anyway can call this to save the wake-up of the group's own timer. */
void mux_conns_tick(struct mux_conns *conns, uint64_t interval_ms);
/* Returns true while some connections have not been read since the last stall. */
bool mux_conns_have_paused(const struct mux_conns *conns);
/* Closes all connections of the group. Their channels fail, but each channel must still be closed
 * by its owner. `on_closed` is called when all channels are closed. `conns` may then be freed. */
void mux_conns_close(struct mux_conns *conns, void (*on_closed)(struct mux_conns *conns));

/* Connects to a server port and sends a copy of `hello` before the first frame. `handlers` is
 * borrowed for the connection's lifetime. Returns NULL if memory runs out. All other failures are
 * reported through on_down. */
struct mux_conn *mux_conn_connect(struct mux_conns *conns, const struct sockaddr *address,
                                  struct slice hello, const struct mux_conn_handlers *handlers,
                                  void *context);
/* Like mux_conn_connect, but for a server of another datacenter that runs Consul. The pings of such
 * a server carry no status, so `handlers` must have no on_status. */
struct mux_conn *mux_conn_connect_to_consul(struct mux_conns *conns,
                                            const struct sockaddr_storage *address,
                                            const struct mux_conn_handlers *handlers,
                                            void *context);
/* Takes over an incoming connection (see port.h) and closes `from`. `handlers` is borrowed for the
 * connection's lifetime. If memory or file descriptors run out, drops the connection and returns
 * NULL. */
struct mux_conn *mux_conn_take(struct mux_conns *conns, struct stream *from,
                               const struct mux_conn_handlers *handlers, void *context);
/* Returns the context that was passed to mux_conn_connect or mux_conn_take. */
void *mux_conn_context(const struct mux_conn *conn);
/* Returns the socket that carries the connection, for examining the peer's address and
 * certificate. */
const struct stream *mux_conn_socket(const struct mux_conn *conn);
/* Returns true if the peer of an outgoing connection has responded to the TLS handshake, and an
 * error has followed directly. Call it from on_down. One side has then probably refused the other's
 * certificate. */
bool mux_conn_was_refused(const struct mux_conn *conn);
/* Returns the number of open channels. */
size_t mux_conn_channel_count(const struct mux_conn *conn);
/* Returns the milliseconds since the peer was pinged. Returns 0 if no ping is outstanding, which is
 * the case once any data has arrived. */
uint64_t mux_conn_ping_age_ms(const struct mux_conn *conn);
/* Returns when data last arrived from the peer (uv_now). */
uint64_t mux_conn_heard_ms(const struct mux_conn *conn);
/* Sends an extra ping on an established connection. The reply advances mux_conn_heard_ms. This ping
 * has no timeout, and mux_conn_ping_age_ms ignores it. */
void mux_conn_ping(struct mux_conn *conn);

/* Allocates a zeroed struct whose last member is a struct stream at `offset`. That stream may be
 * used only as a channel, because only its first STREAM_CHANNEL_BYTES are allocated. Release the
 * struct with free(). Returns NULL if memory runs out. */
void *mux_conn_channel_owner(size_t offset);
/* Opens a channel in `stream`. The stream may be uninitialized, and only its first
 * STREAM_CHANNEL_BYTES need to be allocated. The channel can be read and written immediately.
 * Returns false if the connection cannot open another channel. `stream` then needs no close.
 *
 * If the peer aborts the channel without having seen any of its data, the stream fails with
 * UV_ECONNREFUSED. Any other abort gives UV_ECONNRESET. */
bool mux_conn_open(struct mux_conn *conn, struct stream *stream,
                   const struct stream_handlers *handlers, void *context);
/* Accepts the peer's new channel into `stream`, which is set up as by mux_conn_open. Call it only
 * from on_channel. Cannot fail. */
void mux_conn_accept(struct mux_conn *conn, struct stream *stream,
                     const struct stream_handlers *handlers, void *context);
/* Sets a number that the peer receives through on_status, with the acceptance of its hello and
 * whenever the number changes. It is 0 initially. It travels in pings, so a peer that does not
 * expect it is not disturbed. */
void mux_conn_set_status(struct mux_conn *conn, uint32_t status);
/* Refuses new channels from now on, and notifies the peer. Open channels continue. */
void mux_conn_go_away(struct mux_conn *conn);
/* Closes the connection without calling on_down. The connection then frees itself. Its channels
 * fail, but each channel must still be closed by its owner. */
void mux_conn_end(struct mux_conn *conn);

/* --- for stream.c: the channel variants of its functions --- */

/* Implements stream_read_start by scheduling the delivery of any buffered input, EOF or error. */
void mux_conn_channel_read_start(struct stream *stream);
/* Implements stream_try_write. Returns the number of bytes accepted, UV_EAGAIN, UV_EPIPE after a
 * shutdown, or the channel's error. */
int mux_conn_channel_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count);
/* Implements stream_write for up to STREAM_PARTS_MAX parts. Returns 0, UV_EPIPE after a shutdown,
 * or the channel's error. */
int mux_conn_channel_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                           unsigned count);
/* Implements stream_send, and takes ownership of `bytes` even on failure. Returns 0 or a libuv
 * error code. */
int mux_conn_channel_send(struct stream *stream, struct buffer *bytes);
/* Implements stream_queue_bytes. Returns the number of bytes in the channel's queued writes that
 * have not yet been copied to the connection's output buffer. */
size_t mux_conn_channel_queue_bytes(const struct stream *stream);
/* Implements stream_shutdown by half-closing the channel after its queued writes. */
void mux_conn_channel_shutdown(struct stream *stream);
/* Implements stream_close. Queued writes fail with UV_ECANCELED, and on_close is called later. */
void mux_conn_channel_close(struct stream *stream);

#endif
