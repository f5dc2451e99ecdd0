#ifndef SERVER_CLUSTER_RECONCILE_RECONCILE_H
#define SERVER_CLUSTER_RECONCILE_RECONCILE_H

/* Reconciles the catalog with the gossip membership. Each server tells the other servers which
 * members it considers failed. The leader maintains each member's catalog node and serfHealth
 * check, and the "consul" service of each server. */

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "server/cluster/reconcile/reconcile_rules.h"
#include "server/state/commands/restore_history.h"

struct acl_settings;
struct member;
struct membership;
struct metrics;
struct consensus;

enum {
    /* Interval at which the gossip members are compared with the catalog if no event triggers a
     * comparison sooner. */
    RECONCILE_MS = 10 * 1000,
    /* Comparing the members with the catalog may take at most 1/RECONCILE_SHARE of the event loop's
     * time. */
    RECONCILE_SHARE = 10,
    /* Maximum number of gossip joins that a server attempts, in one comparison of the members with
     * the catalog, to reach catalog nodes that its gossip does not know. */
    RECONCILE_SEEK_MAX = 8,
    /* Interval of the comparisons while better evidence contradicts gossip. */
    RECONCILE_DOUBT_MS = 500,
    /* Number of pruned members that a server remembers, so that it can remove their nodes. */
    RECONCILE_PRUNED_MAX = 1024,
};

/* The settings that can change at run time. They hold the configuration keys session_check_grace
 * and leave_ends_sessions. */
struct reconcile_limits {
    uint32_t session_check_grace_ms;
    bool leave_ends_sessions;
};

/* Options for reconcile_start(). Everything is borrowed until reconcile_stop(). */
struct reconcile_options {
    uv_loop_t *loop;
    struct consensus *consensus;
    struct membership *membership;
    struct store *store;
    struct metrics *metrics;
    const char *datacenter;
    const struct acl_settings *acl;
    struct reconcile_limits limits;
};

/* The state of reconciliation. A zeroed struct counts as stopped. */
struct reconcile {
    struct reconcile_options options;
    uv_timer_t timer;
    bool running;
    uint64_t started_ms;
    LIST_HEAD(, reconcile_proposal) proposals;
    unsigned in_flight; /* Number of proposed Raft commands that await their result. */
    bool again; /* True if another comparison with the catalog must run once in_flight reaches 0. */
    /* When reconciliation noticed that this server is the leader, or 0 if it is not. */
    uint64_t leader_since_ms;
    uint64_t leadership; /* consensus_leadership at the last comparison */
    uint64_t rest_ms;    /* Earliest time of the next comparison, which enforces RECONCILE_SHARE. */
    uint64_t wake_ms; /* when the next comparison is due, for example because a grace period ends */
    /* The catalog nodes that gossip does not know, as tracked by the leader since its election in
     * order to update the catalog. */
    struct reconcile_orphans orphans;
    /* The catalog nodes that gossip does not know, as tracked by every server in order to report
     * them to the others as failed. */
    struct reconcile_orphans scanned;
    /* Each comparison attempts a gossip join to only a few of the catalog nodes that gossip does
     * not know. This is the number of such nodes that earlier comparisons have tried, and that the
     * next one skips. */
    size_t sought;
    size_t seen; /* Number of such unknown nodes that the current comparison has passed so far. */
    struct restore_history restores; /* The nodes that a restore has written are not sought. */
    /* A ring of the latest members for reconcile_view.pruned. Every server records them, because it
     * may become the leader before the nodes have been removed. */
    struct uuid pruned[RECONCILE_PRUNED_MAX];
    size_t pruned_count;
    size_t pruned_next; /* the slot for the next member */
};

/* Starts reconciliation with a copy of `options`. The first comparison runs in the next event loop
 * iteration. `reconcile` must be stopped. Cannot fail. */
void reconcile_start(struct reconcile *reconcile, const struct reconcile_options *options);
/* Schedules a comparison of the gossip members with the catalog, as soon as the limit on its share
 * of CPU time (RECONCILE_SHARE) allows. Call it when leadership changes. Has no effect if
 * reconciliation is stopped. */
void reconcile_soon(struct reconcile *reconcile);
/* Like reconcile_soon, for a member that has changed or that gossip has forgotten. Borrows
 * `member`. */
void reconcile_member_changed(struct reconcile *reconcile, const struct member *member);
/* Applies a copy of `limits` and schedules a comparison. Cannot fail. */
void reconcile_set_limits(struct reconcile *reconcile, const struct reconcile_limits *limits);
/* Stops reconciliation. Commands already proposed may still be applied. The struct must stay valid
 * until the event loop has closed its timer. Has no effect if reconciliation is already stopped. */
void reconcile_stop(struct reconcile *reconcile);

#endif
