#ifndef SERVER_NET_STREAM_H
#define SERVER_NET_STREAM_H

/* A connection, as all protocols of the server see it: bytes in order, over TCP or a Unix socket,
 * in TLS or plain; or a channel, one of many on one connection (mux_conn.h). TLS is a layer inside
 * of the stream: its owner makes it secure with one call, and reads and writes as before.
 *
 * A stream is a part of its owner's memory, which must live until on_close. All functions: loop
 * thread only; negative results are libuv's codes.
 *
 * A stream of zeros has no socket: it takes all that is written to it, which goes nowhere, and
 * reads nothing. So a protocol runs without a network, for tests and fuzzing. */

#include <stdbool.h>
#include <stddef.h>
#include <sys/queue.h>
#include <sys/socket.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "server/net/mux.h"

enum { STREAM_PARTS_MAX = 4 }; /* of one write to a channel */

struct stream;
struct tls;
struct mux_conn;

/* None is called from inside a function of this header; each may close the stream. After an error
 * the stream is still to be closed. */
struct stream_handlers {
    /* Of stream_connect: 0, or why there is no connection. NULL for streams that are accepted. */
    void (*on_connect)(struct stream *stream, int status);
    /* Of stream_secure: 0, or why there is no trust. NULL where it is not called. */
    void (*on_secure)(struct stream *stream, int status);
    /* Where the next bytes go. Of size 0 without memory: on_read has UV_ENOBUFS. */
    uv_buf_t (*on_alloc)(struct stream *stream);
    /* `count` bytes are there, sometimes none; UV_EOF: the other side sends no more; other negative
     * ones: why it is broken. */
    void (*on_read)(struct stream *stream, ssize_t count);
    /* Of stream_close: nothing refers to the stream any more. */
    void (*on_close)(struct stream *stream);
};

/* A write on its way: a part of its owner's memory, which must live until on_written. */
struct stream_write {
    /* Private. */
    union {
        uv_write_t socket;
        struct {
            STAILQ_ENTRY(stream_write) next;
            uv_buf_t parts[STREAM_PARTS_MAX]; /* what of them is not sent yet */
            unsigned count;
            int status;
        } channel;
    } uv;
    void (*on_written)(struct stream_write *write, int status);
    void *context; /* the owner's */
};

/* What a channel has in place of a socket: mux_conn.c's alone. */
struct stream_channel {
    struct mux_channel mux;
    TAILQ_ENTRY(stream) turn;                     /* in one of the trunk's lists */
    STAILQ_HEAD(, stream_write) written, writing; /* sent, but not yet told; and under way */
    struct buffer *held;                          /* came while nobody read; NULL: nothing */
    short error;                                  /* why it is broken; 0: it is not */
    bool due;                                     /* in the list of those to be called back */
    bool blocked;                                 /* in the list of those that wait for room */
    bool ended;                                   /* UV_EOF is to come, or was told */
    bool told;                                    /* on_read had UV_EOF or the error */
    bool shut;                                    /* nothing more is to be written */
};

/* Somebody counts the connection, until it is closed. */
struct stream_lease {
    void (*on_end)(struct stream_lease *lease);
    /* Whether what has come may still be read; else on_read has UV_EACCES. */
    bool (*holds)(const struct stream_lease *lease, const struct stream *stream);
};

struct stream {
    /* Private but for `host`. */
    const struct stream_handlers *handlers;
    void *context; /* the owner's */
    struct tls *tls;
    struct stream_lease *lease; /* NULL: nobody counts */
    struct mux_conn *mux_conn;  /* the connection that a channel is on; NULL: a socket */
    bool open;                  /* has a socket, and is not being closed */
    bool closing;               /* on_close is to come */
    bool secure;                /* the TLS handshake is over */
    uint8_t announcement;       /* of stream_announce; 0: none */
    bool admitted;              /* by the lease's owner, who is asked again with each read */
    bool reading;               /* between stream_read_start and _stop */
    /* Last, because of STREAM_CHANNEL_BYTES. */
    union {
        uv_handle_t handle;
        uv_stream_t stream;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
        struct stream_channel channel;
    } uv;
};

/* The memory that a stream needs which will always be a channel: there may be very many. */
#define STREAM_CHANNEL_BYTES (offsetof(struct stream, uv) + sizeof(struct stream_channel))

/* Sets `out` to an IPv4 or IPv6 address. UV_EINVAL: `ip` is none. */
int stream_address(const char *ip, uint16_t port, struct sockaddr_storage *out);

/* The IP address alone; one of IPv4 has the first four bytes, and zeros. */
void stream_address_bytes(const struct sockaddr_storage *address, unsigned char out[16]);

/* Begins a connection to an IP address or a Unix socket; on_connect tells. `stream` may hold
 * anything. Handlers are borrowed until on_close. After an error, too, stream_close is due. */
int stream_connect(struct stream *stream, uv_loop_t *loop, const struct sockaddr *address,
                   const struct stream_handlers *handlers, void *context);

/* Like stream_connect, but the connection leaves from `source` (borrowed; its port must be 0). The
 * kernel chooses the source if `source` is NULL, zeroed or a wildcard, or if it cannot reach
 * `address`: the families differ, or only `source` is a loopback address.
 * UV_EADDRNOTAVAIL: this host does not have the address `source`. */
int stream_connect_from(struct stream *stream, uv_loop_t *loop,
                        const struct sockaddr_storage *source, const struct sockaddr *address,
                        const struct stream_handlers *handlers, void *context);

/* From now on all goes through TLS; on_secure tells when: until then neither reads nor writes.
 * Takes `tls` (tls.h), in any case. */
int stream_secure(struct stream *stream, struct tls *tls);

/* Right after stream_connect: the connection begins with this byte (not 0), and goes on in TLS.
 * on_connect tells when all that is done. Takes `tls`. */
void stream_announce(struct stream *stream, uint8_t byte, struct tls *tls);

int stream_read_start(struct stream *stream);
/* Nothing is lost: what has come is read after the next start. */
void stream_read_stop(struct stream *stream);

/* The bytes as a part of a write, which only reads them: libuv's buffers want a plain pointer. */
static inline uv_buf_t stream_part(struct slice bytes)
{
    const union {
        const char *in;
        char *out;
    } unconst = {.in = bytes.data};

    return uv_buf_init(unconst.out, (unsigned)bytes.size);
}

/* Writes what the other side takes now and returns its size, or UV_EAGAIN. */
int stream_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count);
/* Writes all, in the order of the calls. The bytes are borrowed until on_written, which is called
 * in any case, before on_close at the latest; after an error here it is not. */
int stream_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                 unsigned count);
/* Writes all, takes the bytes (in any case) and tells nobody. */
int stream_send(struct stream *stream, struct buffer *bytes);
/* What is written and not yet taken by the system, as it goes over the wire. */
size_t stream_queue_bytes(const struct stream *stream);

/* Tells the other side, behind what is queued, that no more will come; reading goes on. */
int stream_shutdown(struct stream *stream);

/* Ends it at once; what is queued is lost. on_close follows in a later turn of the loop. Nothing to
 * do for a stream without a socket. */
void stream_close(struct stream *stream);

/* What a handler's or function's code means, valid until the close: TLS has its own words. */
const char *stream_strerror(const struct stream *stream, int code);

/* The other side's address. */
int stream_peer(const struct stream *stream, struct sockaddr_storage *out);
/* -1 without a socket. */
int stream_descriptor(const struct stream *stream);
/* Has TCP notice a peer that is gone without a word: sent bytes that are not acknowledged for
 * `unacknowledged_ms` end the connection, and silence of `keepalive_s` has it asked. */
void stream_watch_peer(struct stream *stream, unsigned unacknowledged_ms, unsigned keepalive_s);

/* A port that takes connections. A part of its owner's memory, which must live until on_close. */
struct stream_listener {
    uv_tcp_t uv; /* private */
    /* Takes the connection that waits with stream_accept, or stream_refuse. On an error there is
     * none, and the listener goes on. */
    void (*on_connection)(struct stream_listener *listener, int status);
    void (*on_close)(struct stream_listener *listener);
    void *context; /* the owner's */
    /* Private: takes what is refused. libuv accepts no further connection until the last one is
     * taken: one that is only left where it is would make the port deaf for good. */
    uv_tcp_t spare;
    bool spare_closing;
    bool spare_again; /* another connection waits for it */
    bool closed;      /* the listener itself */
};

/* Listens on an IP address. The members that are the owner's are set before. Also after an error,
 * stream_listener_close is due. */
int stream_listen(struct stream_listener *listener, uv_loop_t *loop, const struct sockaddr *address,
                  int backlog);
/* The same on a socket that is bound already, which it takes. */
int stream_listen_on(struct stream_listener *listener, uv_loop_t *loop, int fd, int backlog);
/* Takes the connection that waits. As for stream_connect, stream_close is due in any case. */
int stream_accept(struct stream_listener *listener, struct stream *stream,
                  const struct stream_handlers *handlers, void *context);
/* Moves the connection, and its lease, of another owner's stream, which is closed, to this one.
 * `from` does not read and has nothing under way. As for stream_connect, stream_close is due in any
 * case. */
int stream_take(struct stream *stream, struct stream *from, const struct stream_handlers *handlers,
                void *context);
/* Closes the connection that waits, without memory for it. */
void stream_refuse(struct stream_listener *listener);
void stream_listener_close(struct stream_listener *listener);
/* 0 when it does not listen. */
uint16_t stream_listener_port(const struct stream_listener *listener);

#endif
