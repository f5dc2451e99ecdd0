#ifndef SERVER_NET_MUX_H
#define SERVER_NET_MUX_H

/* Implements yamux, the protocol with which Consul multiplexes many channels on one connection.
 * This module does no I/O. It takes received bytes and produces callbacks and bytes to send.
 * mux_conn.h connects it to a socket.
 *
 * A frame has a 12-byte big-endian header with the version (0), type, flags, channel ID and length.
 * In a data frame, `length` bytes of payload follow. Each direction of a channel has a flow-control
 * window, and a sender must not exceed the window that the receiver has granted. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/hash_table.h"
#include "kv/util/slice.h"

enum {
    MUX_HEADER_BYTES = 12,
    /* Initial window of a channel in each direction, fixed by the protocol. */
    MUX_WINDOW_BYTES = 256 * 1024,
    /* Maximum number of open channels on one multiplexed connection. Further channels are
     * refused. */
    MUX_CHANNELS_MAX = 16 * 1024,
    /* Maximum size of a note on a multiplexed connection. Longer notes are discarded. */
    MUX_NOTE_BYTES_MAX = 64,
};

/* Reason codes of a go-away frame. Codes from 16 up are Proconsul extensions. */
enum mux_reason {
    MUX_STOPPING = 0, /* No new channels are accepted, but open ones continue. */
    MUX_PROTOCOL_ERROR = 1,
    MUX_INTERNAL_ERROR = 2,
    MUX_OTHER_DATACENTER = 16,
    MUX_BAD_HELLO = 17,
};

enum mux_end {
    MUX_FINISHED, /* The peer has finished sending, but may still read. */
    MUX_RESET,    /* The peer has aborted the channel. */
    MUX_REFUSED,  /* The peer has rejected the channel without reading any of its data. */
};

/* A channel. The caller embeds it in its own memory, which must stay valid from mux_open or on_open
 * until mux_close. All members except `send_bytes` are private. */
struct mux_channel {
    struct hash_link link;  /* Link in mux.channels. */
    uint32_t id;            /* 0 if the channel is not open. */
    uint32_t send_bytes;    /* Send window: bytes that the peer accepts now. */
    uint32_t receive_bytes; /* Receive window: bytes that the peer may send. */
    /* Received bytes that the caller has consumed (mux_taken), but for which the peer has not been
     * sent a window update yet. */
    uint32_t taken_bytes;
    bool accepted; /* Both sides know about the channel. */
    bool finished; /* This side has finished sending. */
    bool ended;    /* The peer has finished sending. */
};

/* Callbacks of a multiplexer. They may call any function in this header except mux_feed and
 * mux_deinit. */
struct mux_handlers {
    /* The peer opens a channel. Returns the memory for it, or NULL to refuse it. */
    struct mux_channel *(*on_open)(void *context);
    /* Delivers one or more bytes, borrowed for the call. Call mux_taken once they are consumed. */
    void (*on_data)(void *context, struct mux_channel *channel, struct slice bytes);
    /* Called when the channel's send window (send_bytes) has grown. */
    void (*on_window)(void *context, struct mux_channel *channel);
    void (*on_end)(void *context, struct mux_channel *channel, enum mux_end end);
    void (*on_go_away)(void *context, uint32_t reason);
    /* The peer has sent a ping with `value`. The reply is already queued. May be NULL. */
    void (*on_ping)(void *context, uint32_t value);
    /* Delivers the peer's mux_note, borrowed for the call. May be NULL. */
    void (*on_note)(void *context, struct slice note);
};

struct mux {
    const struct mux_handlers *handlers;
    void *context;
    /* Bytes to send. The caller removes them from the front and calls mux_sent. */
    struct buffer out;
    size_t last_at; /* Offset in `out` of the last frame. */
    /* Channel ID of the last frame in `out`. While that frame is unsent, data or a FIN for the same
     * channel can be merged into it. 0 if it can no longer be modified. */
    uint32_t last_id;
    size_t deferrable_bytes; /* How much of `out` can wait; see mux_out_can_wait. */

    struct hash_table channels; /* The open channels, by ID. */
    uint32_t seed;
    uint32_t next_id; /* ID for the next channel that this side opens. */
    bool opens;       /* This side is the one that opens channels. The peer may only accept them. */
    bool leaves;      /* The peer has sent a go-away frame, so it accepts no new channels. */
    bool stopping;    /* This side has sent a go-away frame, so it accepts no new channels. */

    /* State of the frame that is being received. */
    unsigned char header[MUX_HEADER_BYTES];
    size_t header_bytes;
    uint32_t payload_bytes;       /* Payload bytes still expected. */
    struct mux_channel *receiver; /* Channel that receives the payload. NULL discards it. */
    /* The frame has the FIN flag, so the peer sends nothing on that channel after this payload. */
    bool ends;
    char note[MUX_NOTE_BYTES_MAX];
    size_t note_bytes; /* Size of the payload if the frame is a note, otherwise 0. */
};

/* Initializes a multiplexer. `opens` is true on the side that opens channels. `seed` must be
 * unknown to the peer, so that the peer cannot choose channel IDs that collide in the hash table.
 * `handlers` is borrowed until mux_deinit. Cannot fail. */
void mux_init(struct mux *mux, bool opens, uint32_t seed, const struct mux_handlers *handlers,
              void *context);
/* Frees the multiplexer's buffers. No channel may still be open; see mux_break. */
void mux_deinit(struct mux *mux);

/* Processes received bytes and calls the handlers. Returns false if the peer has violated the
 * protocol or memory has run out. The caller must then close the connection. After a protocol
 * violation, `out` ends with a go-away frame for the peer. */
bool mux_feed(struct mux *mux, struct slice bytes);
/* Call this function after taking bytes from mux->out to send them. The multiplexer merges new data
 * and flags into the last frame in that buffer when it can, and this call tells it that the frame
 * is gone. */
void mux_sent(struct mux *mux);

/* Opens a channel. Returns false if the peer accepts no new channels, too many are open, the IDs
 * are used up, or memory runs out. The caller then needs another connection. */
bool mux_open(struct mux *mux, struct mux_channel *channel);
/* Appends a copy of `bytes` to `out` as data for the channel. The size must not exceed
 * channel->send_bytes. A failed allocation sets out.failed. */
void mux_write(struct mux *mux, struct mux_channel *channel, struct slice bytes);
/* Reports that the caller has consumed `bytes` bytes of the channel's input. The peer may then send
 * that many more. */
void mux_taken(struct mux *mux, struct mux_channel *channel, size_t bytes);
/* Half-closes the channel, telling the peer that no more data will be sent. Further calls do
 * nothing. */
void mux_finish(struct mux *mux, struct mux_channel *channel);
/* Removes the channel, after which its memory may be freed. Unless mux_finish was called, the peer
 * receives a reset. */
void mux_close(struct mux *mux, struct mux_channel *channel);

/* Queues a ping that carries `value`, which yamux leaves to the sender. Any data from the peer can
 * be treated as the reply. */
void mux_ping(struct mux *mux, uint32_t value);
/* Returns whether the output buffer holds only a few frames for which the peer is not waiting: the
 * acknowledgement of a new channel, or the reset of a channel that the peer has finished. Sending
 * them with the next data saves two packets per request. */
bool mux_out_can_wait(const struct mux *mux);
/* Returns whether the output buffer holds only such frames and at most one routine ping, or the
 * reply to a ping. */
bool mux_out_is_routine(const struct mux *mux);
/* Queues a note, which is a message about the connection itself. It is a Proconsul extension, sent
 * as data for channel 0. */
void mux_note(struct mux *mux, struct slice note);
/* Refuses new channels from now on, and queues a go-away frame with `reason`. */
void mux_go_away(struct mux *mux, enum mux_reason reason);
/* Call this when the connection is lost. It calls on_end with MUX_RESET for each channel and then
 * removes the channel. */
void mux_break(struct mux *mux);

#endif
