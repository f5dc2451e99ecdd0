#ifndef SERVER_STATE_READERS_READERS_INTERNAL_H
#define SERVER_STATE_READERS_READERS_INTERNAL_H

/* Shared by the files that implement readers.h. */

#include "server/state/primary/primary_internal.h"
#include "server/state/readers/readers.h"

/* Stores a reader's tie, which may borrow from the store. It does not update the cluster's index.
 */
void readers_tie_put(struct store_txn *txn, const struct primary_tie *tie);
/* Publishes that the rule has begun or ceased to omit an instance. `cause` says why it is omitted,
 * and is NULL if it no longer is. `tie` must not borrow from the store. */
void readers_announce(const struct primary_update *update, const struct primary_tie *tie,
                      const char *cause);
/* Updates the readers' ties and the omissions after `changes`, a list for store_changes_next that
 * must not borrow from the transaction. primary_follow calls it. */
void readers_update(const struct primary_write *write, struct slice changes);
/* Decides which instances of a cluster are omitted, and stores the changes. */
void readers_cluster_update(const struct primary_update *update, struct slice leader_key);

#endif
