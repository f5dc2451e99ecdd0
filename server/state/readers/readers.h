#ifndef SERVER_STATE_READERS_READERS_H
#define SERVER_STATE_READERS_READERS_H

/* Keeps replicas that have fallen behind out of the names for readers (docs/reference/readers.md).
 * Only the Raft leader has the clock that this needs, so it sends each cluster's list of lagging
 * replicas in a command. The state machine combines that list with the instances' checks.
 * An abandoned timeline needs no clock, so the state machine finds it too (readers_timeline.h).
 *
 * Nothing here writes below FEATURE_LEVEL_0_9, or while primary_follows_lock is off. */

#include "kv/util/feature_level.h"
#include "server/state/primary/primary_write.h"
#include "server/state/readers/readers_rule.h"

enum {
    READERS_MEMBERS_MAX = 32, /* The replicas of a larger cluster all count as current. */
    /* Further instances of the services that have opted in are never omitted. */
    READERS_NODE_TIES_MAX = 64,
    READERS_CLUSTER_TIES_MAX = 256,
};

/* --- lagging replicas --- */

/* Why a replica is not current. The values are stored, so they must not change. */
enum readers_reason {
    READERS_REASON_NONE,
    READERS_REASON_BEHIND,
    READERS_REASON_REPLAY,
    READERS_REASON_DISCONNECTED,
    READERS_REASON_TIMELINE,
    READERS_REASON_ABANDONED, /* It needs FEATURE_LEVEL_1_4. */
    READERS_REASONS
};
/* The names of the reasons in the API, the journal and the metrics. */
extern const char *const readers_reason_names[READERS_REASONS];
/* Returns the level of a replica that has this reason. */
enum readers_level readers_level_of(enum readers_reason reason);

/* An element of a cluster's list of lagging replicas. */
struct readers_lag {
    struct slice member;
    enum readers_reason reason;
    uint64_t since_ms; /* the Unix time at which the Raft leader found that it is not current */
};
/* Appends an element to a list. Sets list->failed if memory runs out. */
void readers_lag_put(struct buffer *list, const struct readers_lag *lag);
/* Takes the next element, which borrows from the list. Returns false at the end. For a malformed
 * element, it also sets list->failed. */
bool readers_lag_next(struct reader *list, struct readers_lag *out);
/* Returns the member's element of a list, or one with READERS_REASON_NONE. */
struct readers_lag readers_lag_find(struct slice list, struct slice member);
/* Returns true if the untrusted `list` is well-formed and within the limits. */
bool readers_list_valid(struct slice list);
/* Returns the lowest feature level that has all the reasons in a list. */
enum feature_level readers_list_level(struct slice list);
/* Returns a cluster's list, which borrows from the transaction. It is empty if there is none. */
struct slice readers_list_get(struct store_txn *txn, struct slice leader_key);

/* The Raft leader's finding about a cluster. */
struct readers_finding {
    struct slice leader_key;
    struct slice holder; /* the result of readers_holder_get when the finding was made */
    struct slice list;
};
/* Returns the member that holds the leader lock with its own session, or an empty slice. The result
 * borrows from the transaction. */
struct slice readers_holder_get(struct store_txn *txn, struct slice leader_key);
/* Replaces the cluster's list, unless the lock has changed hands since the finding. The caller must
 * then call primary_follow. `finding` must not borrow from the store. */
void readers_finding_apply(const struct primary_write *write,
                           const struct readers_finding *finding);

/* --- instances --- */

/* The flags of a tie that this module decides. A late replica's own instance has PRIMARY_LAGGING,
 * and one on an abandoned timeline has both. A reader's tie only ever has PRIMARY_NO_READERS. */
#define READERS_FLAGS (PRIMARY_LAGGING | PRIMARY_NO_READERS)

/* An iterator over the instances of a cluster that the rule concerns. Patroni's own instances come
 * first, and then those of the services that have opted in. It must not be moved during the scan,
 * and a write to the store invalidates it. */
struct readers_scan {
    struct store_txn *txn;
    struct slice leader_key;
    struct primary_scan ties;
    bool opted_in; /* The last tie read is a reader's tie. */
};
/* Begins a scan, which borrows `leader_key` until the caller calls readers_scan_end. */
void readers_scan_begin(struct readers_scan *scan, struct store_txn *txn, struct slice leader_key);
/* Reads the next tie or reader's tie, which borrows from the transaction. Returns false at the
 * end. */
bool readers_scan_next(struct readers_scan *scan, struct primary_tie *out);
/* Ends a scan and frees its resources. */
void readers_scan_end(struct readers_scan *scan);
/* Returns true if a name for readers would return the instance without the rule. It must then be
 * under such a name, and all checks of it and its node must pass. */
bool readers_instance_serves(struct store_txn *txn, const struct primary_tie *tie, bool opted_in);

/* --- all instances at once --- */

/* Forgets all lagging replicas, and recomputes the readers' ties from the catalog. Call it when the
 * ties are rebuilt or turned off, and when the cluster reaches FEATURE_LEVEL_0_9. */
void readers_rebuild(const struct primary_write *write);
/* Returns true if `key` is the key of one of this module's records in STORE_PRIMARY. */
bool readers_owns_record(struct slice key);

#endif
