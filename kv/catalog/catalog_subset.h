#ifndef KV_CATALOG_CATALOG_SUBSET_H
#define KV_CATALOG_CATALOG_SUBSET_H

/* Finds and counts some records of a node, in a time that does not grow with its other records. A
 * store without derived keys gives the same checks, by a scan of the node. */

#include "kv/catalog/catalog_key.h"
#include "kv/util/uuid.h"

/* An iterator over some checks of one node, ordered by ID. The rules of struct catalog_scan apply,
 * and the fields are private. */
struct catalog_subset {
    struct catalog_scan all;
    struct store_scan derived;
    bool uses_keys;
    struct slice node;
    struct catalog_key prefix;
};
/* Begins a scan of the checks of a service, or of the node-level checks if `service_id` is empty.
 * Borrows `node` until catalog_subset_end. */
void catalog_subset_of_service(struct catalog_subset *subset, struct store_txn *txn,
                               struct slice node, struct slice service_id);
/* Like catalog_subset_of_service, for the checks that follow a session. */
void catalog_subset_of_sessions(struct catalog_subset *subset, struct store_txn *txn,
                                struct slice node);
/* Reads the next check, which borrows from the transaction. Returns false at the end. */
bool catalog_subset_next(struct catalog_subset *subset, struct catalog_check *out);
void catalog_subset_end(struct catalog_subset *subset);

/* Returns true if the check follows a session (see server/state/commands/session_check.h). */
bool catalog_check_follows_session(const struct catalog_check *check);

enum catalog_tally {
    CATALOG_TALLY_SERVICES = 'S',
    CATALOG_TALLY_CHECKS = 'C',
    /* The node-level checks other than serfHealth that are not passing, and that are critical. */
    CATALOG_TALLY_FAILING = 'F',
    CATALOG_TALLY_CRITICAL = 'X',
};
/* Returns the number of such records on `node`. It is 0 for the first two kinds in a store without
 * derived keys, so no result of a command may depend on those. */
uint64_t catalog_tally(struct store_txn *txn, struct slice node, enum catalog_tally tally);
/* Returns the number of a session's locks, or 0 in a store without derived keys. */
uint64_t catalog_tally_locks(struct store_txn *txn, const struct uuid *session);

/* Appends the derived keys that the functions above need for a record of STORE_SERVICE or
 * STORE_CHECK with this key. `check` is NULL for a service. */
void catalog_subset_derive(struct buffer *keys, struct slice key,
                           const struct catalog_check *check);
/* The derived keys of STORE_SESSION_KEY. */
store_derive_fn catalog_locks_derive;

#endif
