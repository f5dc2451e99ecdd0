#ifndef SERVER_STATE_READERS_READERS_TIMELINE_H
#define SERVER_STATE_READERS_READERS_TIMELINE_H

/* Finds the replicas that are on a timeline which their cluster has abandoned, as after a recovery
 * to a point in time (docs/reference/readers.md). The functions accept any bytes in the keys and
 * checks. They are part of the state machine, so a change of their results needs a new feature
 * level. Below FEATURE_LEVEL_1_4, they find nothing. */

#include "kv/catalog/primary.h"

/* Where a member says that it is in the WAL. A number is 0 if it is unknown. */
struct readers_position {
    uint64_t timeline;
    uint64_t written;  /* the end of the WAL that it has written or received */
    uint64_t replayed; /* the end of the last record that it has replayed */
};

/* What a cluster's keys say about its timelines. It borrows from the transaction. */
struct readers_lineage {
    struct slice prefix; /* of the cluster's keys, or empty if the rule does not apply */
    struct readers_position holder;
    struct slice history;    /* the last lines of the key "history", for patroni_json_next */
    bool history_is_current; /* The holder has had the time to add its own timeline. */
};
/* Reads the lineage of a cluster. `holder` is the result of readers_holder_get. The result also
 * borrows `leader_key`. */
struct readers_lineage readers_lineage_read(struct store_txn *txn, struct slice leader_key,
                                            struct slice holder);

/* A higher value overrules a lower one, if two instances of a member disagree. */
enum readers_branch {
    READERS_BRANCH_UNKNOWN, /* This includes a replica that has yet to follow a failover. */
    READERS_BRANCH_ABANDONED,
    READERS_BRANCH_CURRENT, /* It is on the holder's timeline. */
};
/* Returns where the member of a tied instance is, by its key or else by the instance's checks. */
enum readers_branch readers_branch_of(struct store_txn *txn, const struct readers_lineage *lineage,
                                      const struct primary_tie *tie);

#endif
