#ifndef SERVER_STATE_TABLES_CLUSTER_ID_H
#define SERVER_STATE_TABLES_CLUSTER_ID_H

/* The cluster ID, stored in the replicated state. It consists of 128 random bits that are set once
 * and never change. Servers use it to recognize servers of other clusters. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/uuid.h"

/* Gets the cluster ID. Returns 0, STORE_ENOTFOUND if none has been set yet, or another store
 * error. */
int cluster_id_get(struct store_txn *txn, struct uuid *out);
/* Sets the cluster ID unless there already is one. Sets `*done` to whether `id` was stored. `id`
 * must not be zero. Returns 0 or a store error. */
int cluster_id_set(struct store_txn *txn, const struct uuid *id, bool *done);

#endif
