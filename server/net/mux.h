#ifndef SERVER_NET_MUX_H
#define SERVER_NET_MUX_H

/* Many channels on one connection: yamux, as Consul speaks it. Pure: bytes go in, and events and
 * the bytes to send come out. mux_conn.h runs it on a socket.
 *
 * A frame has 12 bytes, big-endian: version 0, type, flags, channel, length; behind a data frame
 * follow as many bytes. Each direction of a channel has a window: nobody sends more than the other
 * side has said that it takes. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    MUX_HEADER_BYTES = 12,
    MUX_WINDOW_BYTES = 256 * 1024, /* of a new channel, each way; fixed by the protocol */
    MUX_CHANNELS_MAX = 16 * 1024,  /* open at once; others are refused */
};

/* Reasons of a go away; those from 16 on are our own. */
enum mux_reason {
    MUX_STOPPING = 0, /* no new channels; those that are open go on */
    MUX_PROTOCOL_ERROR = 1,
    MUX_INTERNAL_ERROR = 2,
    MUX_OTHER_DATACENTER = 16,
    MUX_BAD_HELLO = 17,
};

enum mux_end {
    MUX_FINISHED, /* the other side sends no more, but may read on */
    MUX_RESET,    /* it has given the channel up */
    MUX_REFUSED,  /* the same, and never looked at what was sent */
};

/* A part of its owner's memory from mux_open, or on_open, until mux_close. Private but for
 * `send_bytes`. */
struct mux_channel {
    struct mux_channel *next; /* in its bucket */
    uint32_t id;              /* 0: not open */
    uint32_t send_bytes;      /* that the other side takes now */
    uint32_t receive_bytes;   /* that it may send */
    uint32_t taken_bytes;     /* by our owner, not yet added to the above */
    bool accepted;            /* both sides know of the channel */
    bool finished;            /* we have sent all */
    bool ended;               /* the other side has */
};

/* Each may call any function of this header but mux_feed and mux_deinit. */
struct mux_handlers {
    /* The other side opens a channel: where it is kept; NULL: it is refused. */
    struct mux_channel *(*on_open)(void *context);
    /* The next bytes, at least one. Once the owner is done with them: mux_taken. */
    void (*on_data)(void *context, struct mux_channel *channel, struct slice bytes);
    /* send_bytes has grown. */
    void (*on_window)(void *context, struct mux_channel *channel);
    void (*on_end)(void *context, struct mux_channel *channel, enum mux_end end);
    void (*on_go_away)(void *context, uint32_t reason);
};

struct mux {
    const struct mux_handlers *handlers;
    void *context;
    struct buffer out; /* to be sent: the host takes it from the front, and calls mux_sent */
    size_t last_at;    /* in `out`: the last frame, if it may still be changed, of the channel */
    uint32_t last_id;  /* with this id; 0: it may not */

    struct mux_channel **buckets; /* by id */
    size_t bucket_count;          /* a power of two, or 0 */
    uint32_t seed;
    size_t channel_count;
    uint32_t next_id; /* of the next channel that we open */
    bool opens;       /* we open channels, the other side does not */
    bool leaves;      /* the other side takes no new channels */
    bool stopping;    /* we take none */

    /* Input. */
    unsigned char header[MUX_HEADER_BYTES];
    size_t header_bytes;
    uint32_t payload_bytes;       /* that are to come */
    struct mux_channel *receiver; /* of these; NULL: nobody's */
    bool ends;                    /* the other side's last bytes */
};

/* `opens`: this side is the one that opens channels. Handlers are borrowed for its life. `seed`:
 * any number that the other side does not know, so that it cannot choose channels which are slow to
 * find. */
void mux_init(struct mux *mux, bool opens, uint32_t seed, const struct mux_handlers *handlers,
              void *context);
/* No channel may be left: see mux_break. */
void mux_deinit(struct mux *mux);

/* Takes what came. False: the other side has broken the protocol, or there is no memory: `out` ends
 * with a go away, and the connection is to be closed. */
bool mux_feed(struct mux *mux, struct slice bytes);
/* `out` was taken: what is in it will not be changed any more. */
void mux_sent(struct mux *mux);

/* Opens a channel. False: the other side takes none, there are too many, or all numbers are used
 * up: another connection is needed. */
bool mux_open(struct mux *mux, struct mux_channel *channel);
/* Sends the bytes; at most channel->send_bytes. */
void mux_write(struct mux *mux, struct mux_channel *channel, struct slice bytes);
/* The owner is done with so many bytes: the other side may send as many more. */
void mux_taken(struct mux *mux, struct mux_channel *channel, size_t bytes);
/* We send no more. */
void mux_finish(struct mux *mux, struct mux_channel *channel);
/* Forgets the channel; unless it was finished, the other side is told that it was given up. */
void mux_close(struct mux *mux, struct mux_channel *channel);

/* Asks the other side to answer; any byte from there is an answer. */
void mux_ping(struct mux *mux);
/* Takes no new channels from now on. */
void mux_go_away(struct mux *mux, enum mux_reason reason);
/* The connection is gone: each channel is forgotten, after its on_end with MUX_RESET. */
void mux_break(struct mux *mux);

#endif
