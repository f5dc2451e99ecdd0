#ifndef SERVER_STATE_PRIMARY_CLAIM_RECORD_H
#define SERVER_STATE_PRIMARY_CLAIM_RECORD_H

/* Writes the records of claims, for claim.c. The functions borrow their arguments. */

#include "server/state/primary/claim.h"

/* Builds a record's key in `key`. If the names are too long, the result matches no record. */
struct slice claim_key(struct primary_key *key, enum claim_state state, struct slice prefix,
                       struct slice member);
/* Replaces the member's record in the state `before` with `claim`. Either state may be CLAIM_NONE.
 * The claim's node and address may borrow from the store. */
void claim_replace(struct store_txn *txn, enum claim_state before, const struct claim *claim);
/* Deletes a stored claim. */
void claim_delete(struct store_txn *txn, const struct claim *claim);

#endif
