#ifndef SERVER_CLUSTER_PATRONI_PATRONI_LAG_H
#define SERVER_CLUSTER_PATRONI_PATRONI_LAG_H

/* Finds the replicas of a cluster that have fallen behind (docs/reference/readers.md#evidence). The
 * functions read no clock and no store, and borrow their arguments. */

#include "server/cluster/patroni/patroni_facts.h"
#include "server/state/primary/readers.h"

enum {
    PATRONI_LAG_DEFAULT_MS = 30000,
    PATRONI_LAG_HOLD_MS = 10000, /* A level falls after this long without evidence. */
    PATRONI_LAG_POSITIONS = 32,
};

/* What a server remembers about a member. The Raft indexes tell a new report from an old one,
 * and the times say when this server first saw it. */
struct patroni_lag_replica {
    uint64_t name; /* a hash */
    uint64_t seen_ms;
    uint64_t timeline;
    uint64_t position, position_index, position_ms; /* as in its key */
    uint64_t waiting_at; /* the position of its replay if that has work to do, or 0 */
    uint64_t replay_index, replay_ms;
    uint64_t disconnected_ms; /* since when it has not streamed, or 0 */
    uint64_t cleared_ms;      /* since when the evidence has been better than its level, or 0 */
    bool indirect;            /* Its tags say that it does not stream from the primary. */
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

/* Reads proconsul.max_replica_lag in `config`, the JSON in a cluster's key "config". Sets
 * `*limit_ms`, which is 0 if the rule is off. For an invalid value, it sets the default and returns
 * false. */
bool patroni_lag_limit(struct slice config, uint64_t *limit_ms);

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
