#ifndef SERVER_RECONCILE_RECONCILE_H
#define SERVER_RECONCILE_RECONCILE_H

/* Reconciles the catalog with the gossip membership. Each server tells the other servers which
 * members it considers failed. The leader maintains each member's catalog node and serfHealth
 * check, and the "consul" service of each server. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "server/reconcile/reconcile_rules.h"

struct membership;
struct metrics;
struct replica;

enum {
    RECONCILE_MS = 10 * 1000, /* interval between comparisons when nothing changes */
    RECONCILE_SHARE = 10, /* Comparisons use at most 1/RECONCILE_SHARE of the event loop's time. */
    /* Maximum number of addresses of unknown members that the leader tries to join per
     * comparison. */
    RECONCILE_SEEK_MAX = 8,
};

/* The settings that can change at run time. They correspond to the configuration keys with these
 * names. */
struct reconcile_limits {
    uint32_t session_check_grace_ms;
    bool leave_ends_sessions;
};

/* Options for reconcile_start(). Everything is borrowed until reconcile_stop(). */
struct reconcile_options {
    uv_loop_t *loop;
    struct replica *replica;
    struct membership *membership;
    struct store *store;
    struct metrics *metrics;
    const char *datacenter;
    struct reconcile_limits limits;
};

/* The state of reconciliation. A zeroed struct counts as stopped. */
struct reconcile {
    struct reconcile_options options;
    uv_timer_t timer;
    bool running;
    struct reconcile_proposal *proposals;
    unsigned in_flight;       /* number of commands awaiting their result */
    bool again;               /* Compare again when in_flight reaches 0. */
    uint64_t leader_since_ms; /* 0 if this server is not the leader */
    uint64_t rest_ms;         /* earliest time of the next comparison */
    uint64_t wake_ms; /* when the next comparison is due, for example because a grace period ends */
    struct reconcile_orphans orphans;  /* counted from this leader's election */
    struct reconcile_orphans surveyed; /* for the failure report, on every server */
    /* Number of orphans (catalog nodes without a gossip member) whose addresses earlier comparisons
     * have tried to join. The next comparison skips that many. */
    size_t sought;
    size_t seen; /* number of orphans that the current comparison has considered for a join */
};

/* Starts reconciliation with a copy of `options`. The first comparison runs in the next event loop
 * iteration. `reconcile` must be stopped. Cannot fail. */
void reconcile_start(struct reconcile *reconcile, const struct reconcile_options *options);
/* Schedules a comparison as soon as RECONCILE_SHARE allows. Call it when a member joins, fails,
 * returns or leaves, and when leadership changes. Has no effect if reconciliation is stopped. */
void reconcile_soon(struct reconcile *reconcile);
/* Applies a copy of `limits` and schedules a comparison. Cannot fail. */
void reconcile_set_limits(struct reconcile *reconcile, const struct reconcile_limits *limits);
/* Stops reconciliation. Commands already proposed may still be applied. The struct must stay valid
 * until the event loop has closed its timer. Has no effect if reconciliation is already stopped. */
void reconcile_stop(struct reconcile *reconcile);

#endif
