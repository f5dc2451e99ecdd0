#ifndef SERVER_NET_REPAIR_H
#define SERVER_NET_REPAIR_H

/* Stream repair keeps a TCP connection's data flowing while packets are being lost.
 *
 * TCP waits at least 200 ms before it retransmits, and doubles the wait after each loss. A few
 * losses in a row therefore silence a connection for longer than an election timeout. This module
 * repeats the overdue bytes at short intervals, in datagrams on the gossip port. Each byte is
 * identified by its offset in the stream, and the receiver takes it from whichever path delivers it
 * first. The protocols above still see one ordered stream that ends when the TCP connection ends.
 *
 * Repair starts when both ends have exchanged offers inside the connection. Without an offer from
 * the peer, or with UDP blocked, the connection behaves like plain TCP. No datagram is sent while
 * TCP's acknowledgements arrive in time. docs/internals/packet-loss.md describes the protocol.
 *
 * All code runs on the event loop thread. No function of a connection calls a handler directly. */

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "server/base/rate.h"
#include "server/net/repair_history.h"
#include "server/net/repair_packet.h"
#include "server/net/stream.h"

enum {
    /* Data is repeated in datagrams when TCP has made no progress for this long plus two round
     * trips. The value exceeds the usual delay of a TCP acknowledgement, which is 40 ms. */
    REPAIR_STALL_MS = 60,
    /* On a connection that has needed no repair for REPAIR_LOSSY_MS, a server may check this much
     * later, so that other traffic wakes it first. The sum stays below TCP's own 200 ms. */
    REPAIR_SLACK_MS = 100,
    /* Interval between repetitions of unacknowledged data, in addition to one round trip. */
    REPAIR_REPEAT_MS = 20,
    /* After this many repetitions without a reply, the interval grows to REPAIR_PROBE_MS. */
    REPAIR_QUICK_TRIES = 10,
    /* Interval between repetitions while the peer does not reply. It determines how soon a
     * connection resumes after an outage. */
    REPAIR_PROBE_MS = 100,
    /* The connection fails after this many repetitions without progress on either path, which take
     * at least ten seconds. */
    REPAIR_TRIES_MAX = 110,
    /* Maximum number of unacknowledged repair datagrams per connection. */
    REPAIR_WINDOW_BLOCKS = 16,
    /* A round trip of this length indicates congestion. Only one repair datagram is then sent at a
     * time. */
    REPAIR_CONGESTED_MS = 200,
    /* Maximum number of repair datagrams per second on one connection, excluding replies. */
    REPAIR_CONNECTION_RATE = 500,
    /* Maximum number of repair datagrams per second on all connections, excluding replies. */
    REPAIR_TOTAL_RATE = 5000,
    /* When the datagrams are this far ahead of TCP, new data bypasses TCP until it has caught up.
     */
    REPAIR_LAG_BYTES = 4096,
    /* While data bypasses TCP, the writer must wait if this much is unacknowledged. */
    REPAIR_BYPASS_BYTES_MAX = 64 * 1024,
    /* A connection counts as lossy for this long after a repair datagram was lost. The value
     * exceeds TCP's longest back-off, so TCP has recovered before its normal timeout returns. */
    REPAIR_LOSSY_MS = 3 * 60 * 1000,
    /* TCP_USER_TIMEOUT of a lossy connection, on which TCP can stall although the peer is alive. */
    REPAIR_UNACKNOWLEDGED_MS = 24 * 3600 * 1000,
    REPAIR_BUCKETS = 256,
};

struct repair;

/* The state that all connections of a process share. The caller embeds it in its own memory. */
struct repairs {
    /* The caller sets the first five members after repairs_init. */
    uint16_t port; /* The UDP port on which peers reach repairs_receive. 0 disables new offers. */
    unsigned slack_ms; /* 0 or REPAIR_SLACK_MS */
    /* Sends a datagram, which is borrowed for the call. */
    void (*send)(void *context, const struct sockaddr *to, struct slice datagram);
    /* Reports that a datagram arrived from `peer`, and that the `lost` ones before it did not. */
    void (*on_packet)(void *context, const struct sockaddr_storage *peer, uint64_t lost);
    void *context;
    uint64_t repaired_bytes; /* Total that datagrams have delivered ahead of TCP. Read-only. */
    /* The remaining members are private. */
    uv_timer_t timer;
    uint64_t timer_ms; /* When the timer fires, or 0 if it is stopped. */
    uint64_t due_ms;   /* When the first check is due. Valid while the timer runs. */
    struct rate_bucket budget;
    TAILQ_HEAD(, repair) scheduled;
    LIST_HEAD(, repair) buckets[REPAIR_BUCKETS]; /* Connections by the ID of their own offer. */
};

/* Callbacks of a connection. Each of them may call repair_stop. */
struct repair_handlers {
    /* Delivers the next bytes of the stream, borrowed for the call. They continue the bytes that
     * were read from the socket. */
    void (*on_data)(struct repair *repair, struct slice bytes);
    /* A write that repair_write has refused can be tried again. The call may be spurious. */
    void (*on_writable)(struct repair *repair);
    /* The connection has failed with a libuv error code. The owner must close it. */
    void (*on_error)(struct repair *repair, int error);
};

struct repair_blocks;

/* One end of a connection. The owner embeds it next to the stream. All members except `context` are
 * private. Positions are offsets in the stream, before any TLS encryption. */
struct repair {
    const struct repair_handlers *handlers;
    void *context;
    struct stream *stream;   /* NULL after repair_stop. */
    struct repairs *repairs; /* NULL unless this end has made an offer. */
    LIST_ENTRY(repair) bucket;
    TAILQ_ENTRY(repair) schedule;
    uint64_t due_ms; /* When the connection's next check is due, or 0 if it is not scheduled. */
    uint64_t punctual_until_ms; /* Checks that are due before this time get no slack. */
    struct repair_offer own, peer;
    bool agreed; /* Both offers are known. */
    struct sockaddr_storage address;
    uint64_t sequence, peer_sequence;
    uint64_t lost_ms;    /* When a datagram was last lost, or 0 if the connection is not lossy. */
    unsigned timeout_ms; /* TCP_USER_TIMEOUT while the connection is not lossy. */
    uint32_t rtt_ms;
    bool rtt_measured; /* rtt_ms comes from a datagram rather than from TCP. */
    struct rate_bucket budget;

    struct {
        uint64_t end;          /* End of the data that the owner has written. */
        uint64_t socket_end;   /* End of the data that was passed to the socket. */
        uint64_t socket_acked; /* Lower bound of what TCP has delivered. */
        uint64_t acked;        /* What the peer has acknowledged in datagrams. */
        uint16_t held;         /* The peer's repair_packet.held. */
        uint64_t repeated;     /* End of the data that the current round has repeated. */
        uint64_t checked_end, checked_delivered; /* The state at the last check. */
        uint64_t skip;                           /* See repair_packet.skip. */
        struct repair_history history;           /* The stream from `needed` to `end`, or more. */
        uint64_t needed;                         /* The peer has everything before this offset. */
        uint64_t polled_end;                     /* `end` when TCP's state was last read. */
        unsigned tries;                          /* Rounds since the last reply or progress. */
        bool stalled;                            /* The last check found overdue data. */
        enum {
            REPAIR_PATH_SOCKET,    /* New data is written to the socket. */
            REPAIR_PATH_BYPASS,    /* New data travels only in datagrams. */
            REPAIR_PATH_RETURNING, /* The same, until the peer has confirmed `skip`. */
        } path;
        struct repair_chunk *flying; /* The write that the socket has not completed, or NULL. */
        struct stream_write write;
    } out;

    struct {
        uint64_t received, socket_at, skip; /* See struct repair_packet. */
        struct repair_blocks *blocks;       /* Data that arrived out of order, or NULL. */
    } in;
};

/* Initializes the shared state, which must be closed with repairs_close. Cannot fail. */
void repairs_init(struct repairs *repairs, uv_loop_t *loop);
/* Closes the timer. The memory must stay valid until the event loop has ended. */
void repairs_close(struct repairs *repairs);
/* Processes an untrusted datagram. Returns false if it is not a repair datagram. */
bool repairs_receive(struct repairs *repairs, struct slice datagram);

/* Starts tracking a connection. From now on, all writes must use repair_write, and all reads must
 * be reported to repair_read. `consumed` is the number of bytes that were read earlier. `stream`
 * and `handlers` are borrowed until the stream has closed. Cannot fail. */
void repair_start(struct repair *repair, struct stream *stream, size_t consumed,
                  const struct repair_handlers *handlers, void *context);
/* Ends all callbacks. Call it when closing the stream. `repair` must stay valid until the stream's
 * on_close. Does nothing if `repair` is zeroed or already stopped. */
void repair_stop(struct repair *repair);

/* Appends an offer to `out`, which the owner must send to the peer. `timeout_ms` is the
 * connection's normal TCP_USER_TIMEOUT. Returns false and appends nothing if `repairs` is NULL or
 * disabled, or if an offer was already made. */
bool repair_offer(struct repair *repair, struct repairs *repairs, unsigned timeout_ms,
                  struct buffer *out);
/* Takes the peer's untrusted offer. It is ignored if it is malformed or repeated, or if this end
 * has made no offer. */
void repair_accept(struct repair *repair, struct slice offer);

/* Writes all of `bytes` and leaves the buffer empty. Returns 0 or a libuv error code. UV_EAGAIN
 * means that nothing was written, and that on_writable will be called.
 *
 * `routine` says that the owner will write again if the peer does not react, as
 * with heartbeats. If all earlier data has been delivered without loss, no timer then checks the
 * delivery. */
int repair_write(struct repair *repair, struct buffer *bytes, bool routine);
/* Returns true if repair_write would return UV_EAGAIN. */
bool repair_is_full(const struct repair *repair);
/* Returns true if data is overdue, and REPAIR_QUICK_TRIES repetitions have brought neither a reply
 * nor progress. Always returns false if the peer has made no offer. */
bool repair_awaits_response(const struct repair *repair);
/* Returns the size of the write that the socket has not completed yet, or 0. */
size_t repair_queue_bytes(const struct repair *repair);
/* Returns the memory that the output holds: the incomplete write, and the data that
 * the peer may not have yet. on_writable is called when it has shrunk. */
size_t repair_held_bytes(const struct repair *repair);
/* Reports that `count` bytes were read from the socket. Returns how many of them, from the start,
 * on_data has already delivered. The owner must discard those. */
size_t repair_read(struct repair *repair, size_t count);

#endif
