#ifndef SERVER_NET_TRUNK_H
#define SERVER_NET_TRUNK_H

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
    TRUNK_QUEUE_BYTES_MAX = 256 * 1024, /* of one connection, unsent: then its channels wait */
    TRUNK_SHARE_BYTES = 64 * 1024,      /* that a channel may send before others have their turn */
    TRUNK_CONTROL_BYTES_MAX = 1024 * 1024,   /* of answers to frames, unsent: then it is closed */
    TRUNK_HELD_BYTES_MAX = 64 * 1024 * 1024, /* of one connection, for channels that are not read;
                                                beyond it they are given up */
    TRUNK_HELLO_BYTES_MAX = 1024,
    TRUNK_TICK_MS = 1000,
    TRUNK_SILENT_MS = 2000,  /* without a byte while channels are open: the other side is asked */
    TRUNK_IDLE_MS = 10000,   /* the same without channels */
    TRUNK_ANSWER_MS = 4000,  /* for any byte after that; else the connection is closed */
    TRUNK_CONNECT_MS = 5000, /* to connect, or for the hello */
};

struct trunk;

/* A part of its owner's memory: what all its trunks have in common. */
struct trunks {
    const struct trust *trust; /* the owner's, for trunk_connect (port.h); NULL: plain */
    /* Private. */
    uv_loop_t *loop;
    uv_prepare_t prepare; /* active while there is something to do at the end of this turn */
    uv_timer_t timer;
    uint64_t tick_ms; /* when the timer was last due */
    LIST_HEAD(, trunk) all;
    TAILQ_HEAD(, trunk) due;
    unsigned handles;
    bool closing;
    void (*on_closed)(struct trunks *trunks);
};

/* None is called after on_down, nor after trunk_end. */
struct trunk_handlers {
    /* Of trunk_connect: the other side has taken our hello, and channels can be opened. */
    void (*on_up)(struct trunk *trunk);
    /* Of trunk_take: what came before the first frame. Returns how many bytes of it the hello has,
     * 0 if more must come; or refuses it: minus the reason (enum mux_reason), which the other side
     * is told. NULL: there is no hello. */
    int (*on_hello)(struct trunk *trunk, struct slice bytes);
    /* The other side opens a channel: taken by trunk_accept within the call, else it is refused.
     * Its first bytes follow. */
    void (*on_channel)(struct trunk *trunk);
    /* The other side takes no new channels. */
    void (*on_go_away)(struct trunk *trunk, uint32_t reason);
    /* The connection is gone or could not be made; its channels fail. The trunk needs no further
     * call. */
    void (*on_down)(struct trunk *trunk, const char *reason);
};

void trunks_init(struct trunks *trunks, uv_loop_t *loop);
/* Ends all trunks. Their channels fail, and are still to be closed: `on_closed` comes when all are,
 * and nothing refers to `trunks` any more. */
void trunks_close(struct trunks *trunks, void (*on_closed)(struct trunks *trunks));

/* Connects; `hello` is sent before the first frame. Handlers are borrowed for the trunk's life.
 * NULL: no memory. All other failures: on_down. */
struct trunk *trunk_connect(struct trunks *trunks, const struct sockaddr *address,
                            struct slice hello, const struct trunk_handlers *handlers,
                            void *context);
/* Takes a connection that came in (port.h). NULL: no memory, or no descriptor; it is closed. */
struct trunk *trunk_take(struct trunks *trunks, struct stream *from,
                         const struct trunk_handlers *handlers, void *context);
void *trunk_context(const struct trunk *trunk);
/* How many channels are open. */
size_t trunk_channel_count(const struct trunk *trunk);

/* Zeroed memory for an owner whose last member is a stream, at `offset`, that will always be a
 * channel: its end is left out (STREAM_CHANNEL_BYTES). NULL: no memory. */
void *trunk_channel_owner(size_t offset);
/* Opens a channel; `stream` may hold anything, and needs STREAM_CHANNEL_BYTES. It can be written to
 * and read from at once. When the other side gives it up, its error is UV_ECONNREFUSED if nobody
 * there has seen what was sent, else UV_ECONNRESET. False: the other side takes no more, and there
 * is nothing to close. */
bool trunk_open(struct trunk *trunk, struct stream *stream, const struct stream_handlers *handlers,
                void *context);
/* In on_channel: takes the new channel, as trunk_open does. */
void trunk_accept(struct trunk *trunk, struct stream *stream,
                  const struct stream_handlers *handlers, void *context);
/* Takes no new channels from now on, and says so. */
void trunk_go_away(struct trunk *trunk);
/* Closes the connection; its channels fail, and are still to be closed by their owners. */
void trunk_end(struct trunk *trunk);

/* --- for stream.c: what its functions do for a channel --- */

void trunk_channel_read_start(struct stream *stream);
int trunk_channel_try_write(struct stream *stream, const uv_buf_t *parts, unsigned count);
int trunk_channel_write(struct stream *stream, struct stream_write *write, const uv_buf_t *parts,
                        unsigned count);
int trunk_channel_send(struct stream *stream, struct buffer *bytes);
size_t trunk_channel_queue_bytes(const struct stream *stream);
void trunk_channel_shutdown(struct stream *stream);
void trunk_channel_close(struct stream *stream);

#endif
