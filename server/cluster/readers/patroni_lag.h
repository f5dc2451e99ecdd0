#ifndef SERVER_CLUSTER_READERS_PATRONI_LAG_H
#define SERVER_CLUSTER_READERS_PATRONI_LAG_H

/* Finds the replicas of a cluster that have fallen behind. The
 * functions read no clock and no store, and borrow their arguments. */

#include "server/cluster/readers/patroni_facts.h"
#include "server/state/readers/readers.h"

enum { PATRONI_LAG_POSITIONS = 32 };

/* What a member has reported. The Raft index tells a new report from an old one. */
struct patroni_lag_report {
    struct patroni_replay replay;
    uint64_t index;
    uint64_t seen_ms; /* when this server first saw it */
};

/* What a server remembers about a member. */
struct patroni_lag_replica {
    uint64_t name; /* a hash */
    uint64_t seen_ms;
    uint64_t timeline, position; /* as in its key */
    struct patroni_lag_report key, check;
    uint64_t disconnected_ms;   /* since when it has not streamed, or 0 */
    uint64_t cleared_ms;        /* since when the evidence has been better than its level, or 0 */
    uint64_t cleared_position;  /* its position at that time */
    enum readers_reason reason; /* what the evidence says at present, whatever its level is */
    bool cascading, nostream;   /* as in struct patroni_replication */
};

struct patroni_lag_position {
    uint64_t bytes, seen_ms;
};

/* The history from which the replicas' levels follow. Its length depends on max_replica_lag. */
struct patroni_lag_history {
    uint64_t holder, holder_ms; /* a hash of the holder's name, and when that was first seen */
    size_t position_count;
    struct patroni_lag_position positions[PATRONI_LAG_POSITIONS]; /* the oldest first */
    struct patroni_lag_replica replicas[READERS_MEMBERS_MAX];
};

/* Returns what the last evaluation has found about a member, or a zeroed struct. `history` may be
 * NULL. */
struct patroni_lag_replica patroni_lag_find(const struct patroni_lag_history *history,
                                            struct slice member);

struct patroni_lag_input {
    const struct patroni_facts *facts;   /* Its holder is the result of readers_holder_get. */
    struct patroni_lag_history *history; /* It is zeroed at first, and is extended. */
    struct slice list;                   /* the cluster's stored list of lagging replicas */
    uint64_t disturbed_ms; /* when Patroni last may have been unable to report, or 0 */
    uint64_t wall_ms;      /* the Unix time */
};
/* Appends the list that the cluster should have to the empty buffer `out`, and sets out->failed if
 * memory runs out. Brings `*expires_ms` forward to when the same input may give another list. */
void patroni_lag_evaluate(const struct patroni_lag_input *input, struct buffer *out,
                          uint64_t *expires_ms);

#endif
