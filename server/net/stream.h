#ifndef SERVER_NET_STREAM_H
#define SERVER_NET_STREAM_H

/* A stream is the ordered byte connection that all of the server's protocols use. It runs over TCP
 * or a Unix socket, with or without TLS, or over one channel of a multiplexed connection
 * (mux_conn.h). The owner enables TLS with one call, and then reads and writes as before.
 *
 * The owner embeds the stream in its own memory, which must stay valid until on_close. Call all
 * functions on the event loop thread. Negative results are libuv error codes.
 *
 * A zeroed stream has no socket. It discards everything that is written and never receives data, so
 * tests and fuzzers can run a protocol without a network. */

#include <stdbool.h>
#include <stddef.h>
#include <sys/queue.h>
#include <sys/socket.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "server/net/mux.h"

enum { STREAM_PARTS_MAX = 4 }; /* Maximum number of buffers in one write to a channel. */

struct budget;
struct stream;
struct tls;
struct mux_conn;

/* Callbacks of a stream. They are never called from inside a function in this header. Any callback
 * may close the stream. The owner must still close the stream after an error. */
struct stream_handlers {
    /* Reports the result of stream_connect, 0 or an error. Accepted streams can leave it NULL. */
    void (*on_connect)(struct stream *stream, int status);
    /* Reports the result of stream_secure, 0 or an error. May be NULL if stream_secure is never
     * called. */
    void (*on_secure)(struct stream *stream, int status);
    /* Reports input for the handshake of stream_secure. If the callback returns true, the handshake
     * pauses until stream_continue_handshake. May be NULL. */
    bool (*defers_handshake)(struct stream *stream);
    /* Returns the buffer for the next read. If it is empty, on_read receives UV_ENOBUFS. */
    uv_buf_t (*on_alloc)(struct stream *stream);
    /* Reports that `count` bytes, possibly zero, have been read into the buffer from on_alloc.
     * UV_EOF means that the peer has finished sending. Other negative values are errors. */
    void (*on_read)(struct stream *stream, ssize_t count);
    /* stream_close has completed, and the stream's memory may be freed. */
    void (*on_close)(struct stream *stream);
};

/* A write in progress. The caller embeds it in its own memory, which must stay valid until
 * on_written. */
struct stream_write {
    /* This union is private. */
    union {
        uv_write_t socket;
        struct {
            STAILQ_ENTRY(stream_write) next;
            uv_buf_t parts[STREAM_PARTS_MAX]; /* The data that is still unsent. */
            unsigned count;
            int status;
        } channel;
    } uv;
    void (*on_written)(struct stream_write *write, int status);
    void *context; /* For the caller's use. */
};

/* The state of a stream that is a channel of a multiplexed connection instead of a socket. Private
 * to mux_channel.c. */
struct stream_channel {
    struct mux_channel mux;
    /* Entry in one of the multiplexed connection's lists of channels: `runnable` if `due` is set,
     * or `blocked` if `blocked` is set. */
    TAILQ_ENTRY(stream) queue_link;
    /* `written` holds the finished writes that await on_written. `writing` holds the writes in
     * progress. */
    STAILQ_HEAD(, stream_write) written, writing;
    struct buffer *held; /* Input that arrived while reading was stopped, or NULL. */
    short error;         /* The libuv error that broke the channel, or 0. */
    /* The channel has callbacks to run, and is queued for that in its connection's `runnable` list.
     */
    bool due;
    /* The channel waits for space in its connection's output buffer, in the connection's `blocked`
     * list. */
    bool blocked;
    bool ended;    /* The peer has finished sending. */
    bool reported; /* UV_EOF or the error has been passed to on_read. */
    bool shut;     /* stream_shutdown has been called. */
};

/* A "lease" lets the server port (port.c) track a connection until it closes, even after
 * stream_take has moved it to a protocol's handler. The port uses it to count connections per
 * address, and to end those that are no longer authorized. */
struct stream_lease {
    void (*on_end)(struct stream_lease *lease);
    /* Returns true if the connection is still authorized. If not, on_read receives UV_EACCES. */
    bool (*holds)(const struct stream_lease *lease, const struct stream *stream);
    struct budget *budget; /* The peer's memory budget (budget.h). */
    /* A separate budget for links between servers, so that agents cannot starve Raft. */
    struct budget *link_budget;
};

/* Implements a stream that has no socket of its own, such as one request on an HTTP/2 connection.
 * Each function has the contract of the stream function with the same name, and the carrier calls
 * the stream's handlers. `close` must clear `closing` before it calls on_close. */
struct stream_carrier {
    void (*read_start)(struct stream *stream);
    int (*try_write)(struct stream *stream, const uv_buf_t *parts, unsigned count);
    int (*write)(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                 unsigned count);
    int (*send)(struct stream *stream, struct buffer *bytes);
    size_t (*queue_bytes)(const struct stream *stream);
    void (*shutdown)(struct stream *stream);
    void (*close)(struct stream *stream);
    int (*peer)(const struct stream *stream, struct sockaddr_storage *out);
    bool (*is_abandoned)(const struct stream *stream, uint64_t quiet_ms); /* May be NULL. */
};

struct stream {
    /* All members except `context` are private. */
    const struct stream_handlers *handlers;
    void *context; /* For the owner's use. */
    struct tls *tls;
    /* The server port's record of this connection, or NULL if it did not arrive on the server
     * port. */
    struct stream_lease *lease;
    struct mux_conn *mux_conn; /* The connection that carries this channel, or NULL for a socket. */
    const struct stream_carrier *carrier; /* NULL for a socket or a channel. */
    bool open;    /* The stream has a socket or channel and is not being closed. */
    bool closing; /* on_close is pending. */
    bool secure;  /* The TLS handshake has completed. */
    /* The protocol byte that an outgoing connection sends before it starts TLS (stream_announce),
     * or 0. */
    uint8_t announcement;
    /* The server port has authorized the connection. Each read then calls lease->holds to check
     * that it is still authorized, which a configuration reload can change. */
    bool admitted;
    bool reading; /* True between stream_read_start and stream_read_stop. */
    /* Must be the last member, because for a channel only the first STREAM_CHANNEL_BYTES of the
     * struct are allocated. */
    union {
        uv_handle_t handle;
        uv_stream_t stream;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
        struct stream_channel channel;
        void *carried; /* The carrier's state for this stream. */
    } uv;
};

/* Returns the memory budget of the peer of a connection to the server port, or NULL for any other
 * stream. The budget is valid until the stream closes. */
static inline struct budget *stream_budget(const struct stream *stream)
{
    return stream->lease != NULL ? stream->lease->budget : NULL;
}

/* The size of a stream that is only ever used as a channel. Leaving out the socket handle saves
 * memory when there are many channels. */
#define STREAM_CHANNEL_BYTES (offsetof(struct stream, uv) + sizeof(struct stream_channel))

/* Converts an IPv4 or IPv6 address and a port to a socket address. Returns 0, or UV_EINVAL if `ip`
 * is not an IP address. */
int stream_address(const char *ip, uint16_t port, struct sockaddr_storage *out);

/* Copies the IP address to `out`. An IPv4 address occupies the first four bytes, and the rest is
 * zeroed. */
void stream_address_bytes(const struct sockaddr_storage *address, unsigned char out[16]);

/* Starts connecting to an IP address or a Unix socket, and reports the result to on_connect.
 * `stream` may be uninitialized. `handlers` is borrowed until on_close. Returns 0 or an error;
 * stream_close is required either way. */
int stream_connect(struct stream *stream, uv_loop_t *loop, const struct sockaddr *address,
                   const struct stream_handlers *handlers, void *context);

/* Like stream_connect, but uses `source` as the local address. `source` is borrowed, and its port
 * must be 0. The kernel chooses the local address instead in these cases:
 * - `source` is NULL, zeroed or a wildcard.
 * - `source` and `address` have different address families.
 * - `source` is a loopback address and `address` is not.
 * - `source` is no longer an address of this host. */
int stream_connect_from(struct stream *stream, uv_loop_t *loop,
                        const struct sockaddr_storage *source, const struct sockaddr *address,
                        const struct stream_handlers *handlers, void *context);

/* Opens a stream that `carrier` implements. `stream` may be uninitialized, and only its first
 * STREAM_CHANNEL_BYTES need to be allocated. `carried` is stored for the carrier. Cannot fail. */
void stream_carry(struct stream *stream, const struct stream_carrier *carrier, void *carried,
                  const struct stream_handlers *handlers, void *context);

/* Starts a TLS handshake and reports the result to on_secure. Reading must be stopped before the
 * call. The caller must not read or write until on_secure is called. Takes ownership of `tls` (see
 * tls.h), even on failure. Returns 0 or an error. */
int stream_secure(struct stream *stream, struct tls *tls);
/* Processes the input for which defers_handshake has returned true. The stream must be open. Unlike
 * the other functions, this one may call on_secure before it returns. */
void stream_continue_handshake(struct stream *stream);

/* Makes a new connection send the nonzero `byte` and then start TLS. Call it directly after
 * stream_connect. on_connect is then called only after the handshake. Takes ownership of `tls`. */
void stream_announce(struct stream *stream, uint8_t byte, struct tls *tls);

/* Starts delivering input through on_alloc and on_read. Returns 0 or an error. */
int stream_read_start(struct stream *stream);
/* Stops delivering input. No data is lost, and delivery continues after the next
 * stream_read_start. */
void stream_read_stop(struct stream *stream);

/* Wraps `bytes` in a libuv buffer for writing, without a copy. Casting away const is safe because a
 * write only reads the data. */
static inline uv_buf_t stream_part(struct slice bytes)
{
    const union {
        const char *in;
        char *out;
    } unconst = {.in = bytes.data};

    return uv_buf_init(unconst.out, (unsigned)bytes.size);
}

/* Writes as much as possible without blocking. Returns the number of bytes accepted, UV_EAGAIN if
 * there is no space, or another error. */
int stream_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count);
/* Queues a write of all parts, after any earlier writes. The data is borrowed until on_written. If
 * this returns 0, on_written is always called, at the latest just before on_close. If it returns an
 * error, on_written is not called. */
int stream_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                 unsigned count);
/* Writes all of `bytes` without a completion callback. Takes ownership of the buffer, even on
 * failure. Returns 0 or an error. */
int stream_send(struct stream *stream, struct buffer *bytes);
/* Returns the number of bytes that have been written but are still queued. With TLS, these are
 * encrypted bytes. */
size_t stream_queue_bytes(const struct stream *stream);

/* Closes the write side after the queued data has been sent. Reading continues. Returns 0 or an
 * error. */
int stream_shutdown(struct stream *stream);
/* Like stream_shutdown, but sends no TLS alert. `stream` must be an open socket. */
int stream_shutdown_socket(struct stream *stream);

/* Closes the stream immediately and discards queued data. on_close is called later from the event
 * loop. If the stream is not open, this does nothing and causes no on_close. */
void stream_close(struct stream *stream);

/* Returns the message for an error code from this stream, including the details of a TLS error. The
 * string is valid until the stream is closed. */
const char *stream_strerror(const struct stream *stream, int code);

/* Returns false if the server port admitted this connection, but would no longer do so. */
bool stream_is_authorized(const struct stream *stream);
/* Returns whether the stream is an open Unix socket. */
bool stream_is_unix(const struct stream *stream);
/* Stores the peer's address in `*out`. The peer of a Unix socket counts as 127.0.0.1. Returns 0 or
 * an error, which is UV_ENOTCONN if the stream is not an open socket. */
int stream_peer(const struct stream *stream, struct sockaddr_storage *out);
/* Returns the socket's file descriptor, which the stream still owns, or -1 if it has no socket. */
int stream_descriptor(const struct stream *stream);
/* Returns true if the peer has closed the socket that carries the stream, even if some input is
 * still unread. TCP cannot tell that from a half-close, so there it also requires that no data has
 * arrived for `quiet_ms`. Returns false if the state is unknown. */
bool stream_is_abandoned(const struct stream *stream, uint64_t quiet_ms);
/* Makes TCP detect a peer that has vanished without closing. The connection fails if sent data
 * stays unacknowledged for `unacknowledged_ms` milliseconds. Keepalive probes are sent every
 * `keepalive_s` seconds while it is idle. Errors are ignored. */
void stream_watch_peer(struct stream *stream, unsigned unacknowledged_ms, unsigned keepalive_s);

/* A listening socket. The owner embeds it in its own memory, which must stay valid until
 * on_close. */
struct stream_listener {
    union {
        uv_handle_t handle;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
    } uv; /* Private. */
    /* If `status` is 0, a connection is pending, and this callback must call stream_accept or
     * stream_refuse. Otherwise accepting has failed, and the listener keeps running. */
    void (*on_connection)(struct stream_listener *listener, int status);
    void (*on_close)(struct stream_listener *listener);
    void *context; /* For the owner's use. */
    /* The remaining members are private. `spare` is used to accept and immediately close a refused
     * connection. This is necessary because libuv accepts no further connections while one is left
     * pending. */
    uv_tcp_t spare;
    bool spare_closing;
    /* Another connection was refused while `spare` was still closing. It is handled when `spare` is
     * free again. */
    bool spare_again;
    bool closed; /* The listening handle has been closed. */
};

/* Starts listening on an IP address. Set the callbacks and `context` first. Returns 0 or an error;
 * stream_listener_close is required either way. */
int stream_listen(struct stream_listener *listener, uv_loop_t *loop, const struct sockaddr *address,
                  int backlog);
/* Like stream_listen, for a port that other members connect to. Its connections use small segments
 * in both directions, because a tunnel may drop large packets without reporting it. */
int stream_listen_for_members(struct stream_listener *listener, uv_loop_t *loop,
                              const struct sockaddr *address, int backlog);
/* Like stream_listen, for a socket that is already bound. Takes ownership of `fd`, even on
 * failure. */
int stream_listen_on(struct stream_listener *listener, uv_loop_t *loop, int fd, int backlog);
/* Like stream_listen_on, for a Unix socket. */
int stream_listen_unix(struct stream_listener *listener, uv_loop_t *loop, int fd, int backlog);
/* Accepts the pending connection into `stream`, which may be uninitialized. `handlers` is borrowed
 * until on_close. Returns 0 or an error; stream_close is required either way. */
int stream_accept(struct stream_listener *listener, struct stream *stream,
                  const struct stream_handlers *handlers, void *context);
/* Moves the connection from the stream `from` to `stream`, together with its TLS session and its
 * stream_lease. Then closes `from`. `from` must not be reading or have writes in progress. Returns
 * 0 or an error. The caller must close `stream` in both cases. */
int stream_take(struct stream *stream, struct stream *from, const struct stream_handlers *handlers,
                void *context);
/* Closes the pending connection. It allocates nothing, so it also works when memory has run out. */
void stream_refuse(struct stream_listener *listener);
/* Stops listening, and calls the listener's on_close in a later loop iteration. Further calls do
 * nothing. */
void stream_listener_close(struct stream_listener *listener);
/* Returns the bound port number, or 0 if the listener is not listening. */
uint16_t stream_listener_port(const struct stream_listener *listener);

#endif
