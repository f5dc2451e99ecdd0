#ifndef SERVER_CLUSTER_FORWARD_BLOCKING_QUERY_H
#define SERVER_CLUSTER_FORWARD_BLOCKING_QUERY_H

/* Repeats a blocking query, so that its owner receives every new result.
 *
 * The first request has no index and returns at once. Each later request waits for a change since
 * the previous response. It uses the index of that response even if the index has gone backwards,
 * as it does when the cluster is rebuilt. After any status other than 200, the query pauses for
 * BLOCKING_QUERY_RETRY_MS and starts again without an index.
 *
 * A client agent never carries an index over to another server, because that server may belong to a
 * rebuilt cluster and would not reach the index for a long time. A request to another datacenter
 * does move between the servers there, like any other read (router.h).
 *
 * All code runs on the event loop thread. */

#include "server/cluster/forward/router.h"

enum {
    /* The pause after a failure. It does not grow, because the upstream already spaces out its
     * connection attempts, and a longer pause would only delay recovery. */
    BLOCKING_QUERY_RETRY_MS = 1000,
    /* blocking_query_throttle counts a response as quick if it arrives within this time. */
    BLOCKING_QUERY_QUICK_MS = 3000,
    /* blocking_query_throttle pauses the query after this many quick responses in a row. */
    BLOCKING_QUERY_QUICK_MAX = 4,
};

/* All pointers are borrowed until blocking_query_stop. */
struct blocking_query_options {
    uv_loop_t *loop;
    /* The requests go to a client agent's `upstream`, or through a server's `router` to
     * `datacenter`. Set exactly one of the two. */
    struct upstream *upstream;
    struct router *router;
    const char *datacenter;
    uint64_t wait_ms;  /* The ?wait of each request. It must not be 0. */
    uint64_t pause_ms; /* The pause between a response with status 200 and the next request. */
    void *context;
    /* Called before each request. Appends the URL-encoded path and parameters to `target`, and
     * returns the ACL token, which is copied at once. */
    struct slice (*prepare)(void *context, struct buffer *target);
    /* Receives each response or failure. The next request is already scheduled, and the callback
     * may change that with blocking_query_restart, _throttle or _stop. */
    upstream_done on_response;
    /* Called when a change may be missed although no request has failed: the client agent has no
     * server, or has switched to another one. It must not stop the query. May be NULL. */
    void (*on_interrupted)(void *context);
    /* Called after blocking_query_stop, once the struct may be freed. May be NULL. */
    void (*on_stopped)(void *context);
};

/* The owner embeds this struct and must not move it. It may read `sent_index` and `sent_to`. A
 * zeroed struct is a stopped query. */
struct blocking_query {
    struct blocking_query_options options;
    bool running;
    struct upstream_call *call; /* The request in progress, or NULL during a pause. */
    uv_timer_t timer;           /* Ends the pause. */
    uint64_t index;             /* The index for the next request; 0 if that must not block. */
    /* The index, time (uv_now) and server of the last request. The server is zero if there was
     * none. */
    uint64_t sent_index;
    uint64_t sent_ms;
    struct uuid sent_to;
    unsigned quick_count; /* See blocking_query_throttle. */
};

/* Sends the first request. Calls `prepare`, and possibly `on_interrupted`, before it returns.
 * Cannot fail: a request for which memory runs out is retried. */
void blocking_query_start(struct blocking_query *query,
                          const struct blocking_query_options *options);
/* Cancels the query. Call it before the upstream or router is freed. The struct must stay valid
 * until the event loop has closed its timer (on_stopped). Does nothing for a stopped query. */
void blocking_query_stop(struct blocking_query *query);

/* Cancels the request in progress, and sends one without an index after `delay_ms`. Does nothing
 * for a stopped query. */
void blocking_query_restart(struct blocking_query *query, uint64_t delay_ms);
/* Call this function from on_response if the index has advanced but the result is the same. An
 * index that covers more than the result can advance so often that no request blocks. After
 * BLOCKING_QUERY_QUICK_MAX such responses in quick succession, the query therefore restarts after a
 * pause that grows with the server's response time. */
void blocking_query_throttle(struct blocking_query *query);
/* Restarts a client agent's query if the agent has switched to another server. The old server may
 * be cut off or stuck, and would then never report a change. Call it about once per second. Does
 * nothing for a stopped query. */
void blocking_query_tick(struct blocking_query *query);

#endif
