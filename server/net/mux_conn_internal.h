#ifndef SERVER_NET_MUX_CONN_INTERNAL_H
#define SERVER_NET_MUX_CONN_INTERNAL_H

/* The state that a multiplexed connection (mux_conn.c) shares with its channels (mux_channel.c). */

#include "server/net/budget.h"
#include "server/net/mux_conn.h"
#include "server/net/repair.h"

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
    TAILQ_ENTRY(mux_conn) queue_link;
    bool due; /* The connection has deferred work and is queued for it in the list owner->due. */
    TAILQ_ENTRY(mux_conn) paused_link;
    bool paused; /* The connection is in owner->paused. It is not read, and gets no new status. */
    enum mux_conn_state state;
    /* The owner's callbacks, or NULL once none of them may be called any more. */
    const struct mux_conn_handlers *handlers;
    void *context;
    struct stream stream;
    bool closed;          /* `stream` has finished closing. */
    bool refused;         /* See mux_conn_was_refused. */
    bool to_consul;       /* The peer is a Consul server. */
    const char *failure;  /* An error from mux_conn_connect, reported later from the event loop. */
    struct buffer hello;  /* The part of the peer's hello received so far. */
    struct repair repair; /* Writes to `stream`. */
    /* Something was written since the last timer tick. If not, the tick may free the output
     * buffer. */
    bool wrote;
    bool ticked; /* A timer tick has found unsent output, which must not wait any longer. */
    struct mux mux;
    struct stream_list runnable; /* Channels with pending callbacks. */
    struct stream_list blocked;  /* Channels that wait for space in the output buffer. */
    struct stream *accepted;     /* The channel that on_channel has just accepted. */
    size_t stream_count;         /* Number of channels whose on_close is still to be called. */
    /* Total size of the input that is buffered for channels whose owners have stopped reading. */
    size_t held_bytes;
    uint32_t status;      /* The value that every ping carries; see mux_conn_set_status. */
    uint32_t next_status; /* The value that replaces it when the connection resumes. */
    struct budget_charge held_charge; /* The capacity of the buffers that held_bytes counts. */
    size_t pooled_bytes; /* That capacity in BUDGET_RELAYED, if no peer is charged for it. */
    struct budget_charge out_charge; /* The unsent output. */
    size_t iteration_bytes;          /* Bytes read since the connection's deferred work last ran. */
    uint64_t since_ms;               /* When the current state was entered. */
    uint64_t heard_ms;               /* When data last arrived. */
    uint64_t pinged_ms;              /* When the unanswered ping was sent, or 0 if there is none. */
};

/* Schedules the connection for processing before the event loop next blocks. */
void mux_conn_set_due(struct mux_conn *conn);

/* Runs the channels' pending callbacks, and continues their blocked writes while there is room. */
void mux_conn_run_channels(struct mux_conn *conn);

/* The callbacks of struct mux_handlers that concern one channel. `context` is the connection. */
struct mux_channel *mux_conn_on_open(void *context);
void mux_conn_on_data(void *context, struct mux_channel *mux, struct slice bytes);
void mux_conn_on_window(void *context, struct mux_channel *mux);
void mux_conn_on_end(void *context, struct mux_channel *mux, enum mux_end end);

#endif
