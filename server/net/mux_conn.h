#ifndef SERVER_NET_MUX_CONN_H
#define SERVER_NET_MUX_CONN_H

/* A connection that carries many streams: mux.h over a socket. Each channel is a struct stream, and
 * is read, written and closed like one with a socket of its own.
 *
 * What all channels send in one turn of the loop goes out together. A side that does not take what
 * it is sent holds up its own channel; a connection that does not, all its channels. The side that
 * opens channels asks now and then whether the other one is still there, and ends the connection
 * when it gets no answer.
 *
 * Everything runs on the loop; no handler is called from inside a function of this header. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "server/net/mux.h"
#include "server/net/stream.h"

enum {
    MUX_CONN_QUEUE_BYTES_MAX = 256 * 1024, /* of one connection, unsent: then its channels wait */
    MUX_CONN_SHARE_BYTES = 64 * 1024, /* that a channel may send before others have their turn */
    MUX_CONN_CONTROL_BYTES_MAX = 1024 * 1024, /* of answers to frames, unsent: then it is closed */
    MUX_CONN_HELD_BYTES_MAX = 64 * 1024 * 1024, /* of one connection, for channels that are not
                                                read; beyond it they are given up */
    MUX_CONN_HELLO_BYTES_MAX = 1024,
    MUX_CONN_TICK_MS = 1000,
    MUX_CONN_SILENT_MS = 2000, /* without a byte while channels are open: the other side is asked */
    MUX_CONN_IDLE_MS = 10000,  /* the same without channels */
    MUX_CONN_ANSWER_MS = 4000, /* for any byte after that; else the connection is closed */
    MUX_CONN_CONNECT_MS = 5000, /* to connect, or for the hello */
};

struct mux_conn;

/* A part of its owner's memory: what all its trunks have in common. */
struct mux_conns {
    const struct trust *trust; /* the owner's, for mux_conn_connect (port.h); NULL: plain */
    /* Private. */
    uv_loop_t *loop;
    uv_prepare_t prepare; /* active while there is something to do at the end of this turn */
    uv_timer_t timer;
    uint64_t tick_ms; /* when the timer was last due */
    LIST_HEAD(, mux_conn) all;
    TAILQ_HEAD(, mux_conn) due;
    unsigned handles;
    bool closing;
    void (*on_closed)(struct mux_conns *conns);
};

/* None is called after on_down, nor after mux_conn_end. */
struct mux_conn_handlers {
    /* Of mux_conn_connect: the other side has taken our hello, and channels can be opened. */
    void (*on_up)(struct mux_conn *conn);
    /* Of mux_conn_take: what came before the first frame. Returns how many bytes of it the hello
     * has, 0 if more must come; or refuses it: minus the reason (enum mux_reason), which the other
     * side is told. NULL: there is no hello. */
    int (*on_hello)(struct mux_conn *conn, struct slice bytes);
    /* The other side opens a channel: taken by mux_conn_accept within the call, else it is refused.
     * Its first bytes follow. */
    void (*on_channel)(struct mux_conn *conn);
    /* The other side takes no new channels. */
    void (*on_go_away)(struct mux_conn *conn, uint32_t reason);
    /* The connection is gone or could not be made; its channels fail. The trunk needs no further
     * call. */
    void (*on_down)(struct mux_conn *conn, const char *reason);
};

void mux_conns_init(struct mux_conns *conns, uv_loop_t *loop);
/* Ends all trunks. Their channels fail, and are still to be closed: `on_closed` comes when all are,
 * and nothing refers to `trunks` any more. */
void mux_conns_close(struct mux_conns *conns, void (*on_closed)(struct mux_conns *conns));

/* Connects; `hello` is sent before the first frame. Handlers are borrowed for the trunk's life.
 * NULL: no memory. All other failures: on_down. */
struct mux_conn *mux_conn_connect(struct mux_conns *conns, const struct sockaddr *address,
                                  struct slice hello, const struct mux_conn_handlers *handlers,
                                  void *context);
/* Takes a connection that came in (port.h). NULL: no memory, or no descriptor; it is closed. */
struct mux_conn *mux_conn_take(struct mux_conns *conns, struct stream *from,
                               const struct mux_conn_handlers *handlers, void *context);
void *mux_conn_context(const struct mux_conn *conn);
/* How many channels are open. */
size_t mux_conn_channel_count(const struct mux_conn *conn);
/* Returns how many milliseconds ago the peer was pinged, if nothing has arrived since; else 0. */
uint64_t mux_conn_unanswered_ms(const struct mux_conn *conn);

/* Zeroed memory for an owner whose last member is a stream, at `offset`, that will always be a
 * channel: its end is left out (STREAM_CHANNEL_BYTES). NULL: no memory. */
void *mux_conn_channel_owner(size_t offset);
/* Opens a channel; `stream` may hold anything, and needs STREAM_CHANNEL_BYTES. It can be written to
 * and read from at once. When the other side gives it up, its error is UV_ECONNREFUSED if nobody
 * there has seen what was sent, else UV_ECONNRESET. False: the other side takes no more, and there
 * is nothing to close. */
bool mux_conn_open(struct mux_conn *conn, struct stream *stream,
                   const struct stream_handlers *handlers, void *context);
/* In on_channel: takes the new channel, as mux_conn_open does. */
void mux_conn_accept(struct mux_conn *conn, struct stream *stream,
                     const struct stream_handlers *handlers, void *context);
/* Takes no new channels from now on, and says so. */
void mux_conn_go_away(struct mux_conn *conn);
/* Closes the connection; its channels fail, and are still to be closed by their owners. */
void mux_conn_end(struct mux_conn *conn);

/* --- for stream.c: what its functions do for a channel --- */

void mux_conn_channel_read_start(struct stream *stream);
int mux_conn_channel_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count);
int mux_conn_channel_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                           unsigned count);
int mux_conn_channel_send(struct stream *stream, struct buffer *bytes);
size_t mux_conn_channel_queue_bytes(const struct stream *stream);
void mux_conn_channel_shutdown(struct stream *stream);
void mux_conn_channel_close(struct stream *stream);

#endif
