#ifndef SERVER_STATE_PRIMARY_CLAIM_H
#define SERVER_STATE_PRIMARY_CLAIM_H

/* Remembers which Patroni members may be accepting writes. A primary whose Patroni hangs loses its
 * member key together with its lock, although its PostgreSQL keeps running. Its "claim" outlives
 * both keys, so that operators can be warned (docs/reference/patroni-status.md#former-primaries).
 *
 * The same table records which clusters exist. Claims are derived from the clusters' keys alone,
 * and no lookup depends on them. */

#include "kv/util/feature_level.h"
#include "server/state/primary/primary_write.h"

/* Maximum number of records in STORE_CLAIM. A healthy Patroni cluster has two. */
enum { CLAIMS_MAX = 8192 };
/* Maximum number of claims of one cluster's members, from FEATURE_LEVEL_1_3 on. */
enum { CLAIMS_CLUSTER_MAX = 128 };
/* From that level on, a full table drops this many records at once, because it reads all records to
 * choose them. */
enum { CLAIMS_DROPPED = 128 };
/* With this many records, the table counts as full. It has more just after it has dropped some. */
enum { CLAIMS_FULL = 8000 };

/* The first byte of a record's key. A full table drops records in their order, so the values are
 * in ascending order of importance. */
enum claim_state {
    CLAIM_NONE = 0,
    /* The member key has expired, but no other member has taken the lock since. */
    CLAIM_SILENT = 1,
    /* The cluster's own record, whose member is empty. It lasts from the first member key until the
     * cluster's keys are removed. Below FEATURE_LEVEL_0_9, it begins with the second member key. */
    CLAIM_CLUSTER = 2,
    /* The member holds the lock, or its member key says that it is a primary. */
    CLAIM_ACTIVE = 3,
    /* The member key has expired, and another member has taken the lock. */
    CLAIM_FORMER = 4,
};

/* The slices borrow from the scan that returned the claim. */
struct claim {
    enum claim_state state;
    struct slice prefix; /* The prefix of the Patroni cluster's keys. */
    struct slice member;
    struct slice node;    /* The node of the member's last session. */
    struct slice address; /* The host and port in the member's last conn_url. */
    /* When it became CLAIM_FORMER, in Unix milliseconds, or 0 if that is unknown. A former primary
     * that returns without a demotion keeps this time until it takes the lock. */
    uint64_t since_ms;
    /* The tenure in the fences' record when that last named the member during this claim, or 0. It
     * needs FEATURE_LEVEL_1_4. */
    uint64_t tenure;
    bool single; /* CLAIM_CLUSTER: it has had only one member, or an operator has accepted that. */
};

/* --- reading --- */

/* Begins a scan of a cluster's claims in one state, or of all clusters' if `prefix` is empty. The
 * caller must call primary_scan_end. */
void claim_scan_begin(struct primary_scan *scan, struct store_txn *txn, enum claim_state state,
                      struct slice prefix);
/* Reads the next claim, which is valid until the next call. Returns false at the end. */
bool claim_scan_next(struct primary_scan *scan, struct claim *out);
/* Returns true if the member has a claim in this state. */
bool claim_exists(struct store_txn *txn, enum claim_state state, struct slice prefix,
                  struct slice member);
/* Reads the member's claim in this state. For CLAIM_CLUSTER, `member` is empty. `out` borrows from
 * `txn`, `prefix` and `member`. Returns false if there is none. */
bool claim_find(struct store_txn *txn, enum claim_state state, struct slice prefix,
                struct slice member, struct claim *out);
/* Returns true if the table is so full that it may have dropped the records of some clusters. */
bool claim_table_is_full(struct store_txn *txn);
/* Decodes a STORE_CLAIM record, from which `out` borrows. Returns false if it is malformed. */
bool claim_decode(struct slice key, struct slice value, struct claim *out);
/* Returns true if a STORE_CLAIM record from a backup is well-formed. */
bool claim_record_valid(struct slice key, struct slice value);
/* Returns the feature level that the value of such a record needs. */
enum feature_level claim_record_level(struct slice value);

/* --- writing --- */

/* Updates the claims to match the changes that a command has made. `mark` is what
 * store_changes_mark returned before the command ran. */
void claim_follow(const struct primary_write *write, size_t mark);
/* Updates the claims of all running members, and searches all keys for stopped clusters. Call it
 * after a restore and at FEATURE_LEVEL_0_9, because these clusters may not write again. */
void claim_rebuild(const struct primary_write *write);

/* An operator's request to end a warning. An empty `member` stands for a missing replica. */
struct claim_dismissal {
    struct slice leader_key;
    struct slice member;
};
/* Forgets a former primary, or that the cluster has had a second member. Returns false if there was
 * no such record. */
bool claim_dismiss(const struct primary_write *write, const struct claim_dismissal *dismissal);

#endif
