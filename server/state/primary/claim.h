#ifndef SERVER_STATE_PRIMARY_CLAIM_H
#define SERVER_STATE_PRIMARY_CLAIM_H

/* Remembers which Patroni members may be accepting writes. A primary whose Patroni hangs loses its
 * member key together with its lock, although its PostgreSQL keeps running. Its "claim" outlives
 * both keys, so that operators can be warned (docs/reference/patroni-status.md#former-primaries).
 *
 * Claims are derived from Patroni's keys alone, and no lookup depends on them. Functions that
 * return int return an enum store_error. */

#include "server/state/primary/primary_write.h"

/* Maximum number of records in STORE_CLAIM. A healthy Patroni cluster has two. */
enum { CLAIMS_MAX = 8192 };

/* The first byte of a record's key. A full table drops its first record, so the values are in
 * ascending order of importance. */
enum claim_state {
    CLAIM_NONE = 0,
    /* The member key has expired, but no other member has taken the lock since. */
    CLAIM_SILENT = 1,
    /* Not a member's claim: the cluster has had more than one member. The member is empty. */
    CLAIM_REPLICATED = 2,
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
};

/* --- reading --- */

/* Begins a scan of a cluster's claims in one state, or of all clusters' if `prefix` is empty. On
 * success, the caller must call primary_scan_end. */
int claim_scan_begin(struct primary_scan *scan, struct store_txn *txn, enum claim_state state,
                     struct slice prefix);
/* Reads the next claim, which is valid until the next call. Returns STORE_ENOTFOUND at the end. */
int claim_scan_next(struct primary_scan *scan, struct claim *out);
/* Returns 0 if the member has a claim in this state, and STORE_ENOTFOUND if it has not. */
int claim_find(struct store_txn *txn, enum claim_state state, struct slice prefix,
               struct slice member);
/* Decodes a STORE_CLAIM record, from which `out` borrows. Returns false if it is malformed. */
bool claim_decode(struct slice key, struct slice value, struct claim *out);
/* Returns true if a STORE_CLAIM record from a backup is well-formed. */
bool claim_record_valid(struct slice key, struct slice value);

/* --- writing; after an error, the caller must abort the transaction --- */

/* Updates the claims to match the changes that a command has made. `mark` is what
 * store_changes_mark returned before the command ran. */
int claim_follow(const struct primary_write *write, size_t mark);
/* Updates the claims of all running members. Call it after a restore, because an idle
 * primary does not write its keys again. */
int claim_rebuild(const struct primary_write *write);

/* An operator's request to end a warning. An empty `member` stands for CLAIM_REPLICATED. */
struct claim_dismissal {
    struct slice leader_key;
    struct slice member;
};
/* Removes a claim in the state CLAIM_FORMER or CLAIM_REPLICATED. Sets `*found` if there was one. */
int claim_dismiss(const struct primary_write *write, const struct claim_dismissal *dismissal,
                  bool *found);

#endif
