#ifndef SERVER_NET_HANDSHAKE_H
#define SERVER_NET_HANDSHAKE_H

/* The queue for the TLS handshakes of incoming connections, which all listeners of an agent share.
 *
 * A handshake costs about as much as fifty requests, and anybody can begin one. Each event loop
 * iteration therefore gives the handshakes only a "batch" of work. The ports alternate with the
 * batches, so a flood on one port leaves half of them to the other. Within a port, the order is
 * that of arrival. Other servers bypass the queue (port_prefer). All code runs on the event loop
 * thread.
 *
 * While the servers are stalled, every agent dials several of them, and keeps its own connection.
 * It closes those attempts as soon as its own server responds again. After a stall, a crowd on the
 * server port therefore waits for a moment, and most of its handshakes are never needed. */

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "server/net/stream.h"

enum {
    /* Number of handshakes that begin in one batch. */
    HANDSHAKE_BATCH_STARTS = 2,
    /* Number of times that one batch processes input. A handshake needs two or three such steps, so
     * the steps keep up with the starts. The limits are separate, so that a peer which sends its
     * handshake byte by byte cannot keep new connections out. */
    HANDSHAKE_BATCH_STEPS = 3 * HANDSHAKE_BATCH_STARTS,
    /* For this long after a stall, no handshake begins on the server port if it has a crowd. */
    HANDSHAKE_HOLD_MS = 2000,
    HANDSHAKE_HOLD_INTERVAL_MS = 15000, /* The shortest time from one hold to the next. */
    /* That many waiting connections are a crowd. Fewer take less time than the hold would. */
    HANDSHAKE_CROWD = 256,
};

enum handshake_port { HANDSHAKE_SERVER_PORT, HANDSHAKE_HTTPS, HANDSHAKE_PORTS };

/* A connection's entry in the queue. The owner of the stream embeds it, zeroed. All members are
 * private. */
struct handshake {
    TAILQ_ENTRY(handshake) entry;
    struct handshake_list *list; /* NULL unless the handshake waits. */
    struct stream *stream;
    void (*run)(struct stream *stream);
};

struct handshake_list {
    TAILQ_HEAD(, handshake) items;
    size_t count;
};

/* All members are private. */
struct handshake_queue {
    uv_idle_t idle;  /* Active while a handshake can advance. */
    uv_timer_t hold; /* Active for HANDSHAKE_HOLD_MS after a stall. */
    uint64_t next_hold_ms;
    struct handshake_list starts[HANDSHAKE_PORTS], steps[HANDSHAKE_PORTS];
    size_t next_port;          /* The port that is offered the next batch. */
    bool accepted;             /* See handshake_queue_yield. */
    uint64_t waiting_since_ms; /* When `idle` last advanced the handshakes, or was started. */
};

/* Initializes an empty queue, which must not move afterwards. Cannot fail. */
void handshake_queue_init(struct handshake_queue *queue, uv_loop_t *loop);
/* Reports that the server port has accepted a connection. The handshakes then pause for a moment,
 * because another server's connection may be further back in the kernel's queue. */
void handshake_queue_yield(struct handshake_queue *queue);
/* Reports that this process has just been stalled. */
void handshake_queue_note_stall(struct handshake_queue *queue);
/* Closes the queue, which must be empty. Its memory must stay valid until the loop has ended. */
void handshake_queue_close(struct handshake_queue *queue);

/* Calls `begin` in a later iteration, which should call stream_secure. If the peer has closed the
 * connection by then, the stream's on_secure receives UV_EOF instead. */
void handshake_queue_start(struct handshake_queue *queue, enum handshake_port port,
                           struct handshake *handshake, struct stream *stream,
                           void (*begin)(struct stream *stream));
/* Calls stream_continue_handshake in a later iteration. Use it in defers_handshake. */
void handshake_queue_step(struct handshake_queue *queue, enum handshake_port port,
                          struct handshake *handshake, struct stream *stream);
/* Removes the handshake from the queue if it waits there. Call it before closing the stream. */
void handshake_cancel(struct handshake *handshake);

#endif
