#ifndef SERVER_STATE_TABLES_CLUSTER_ID_H
#define SERVER_STATE_TABLES_CLUSTER_ID_H

/* The cluster ID, stored in the replicated state. It consists of 128 random bits that are set once
 * and never change. Servers use it to recognize servers of other clusters. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/uuid.h"

/* The key of the record in STORE_SETTING. */
#define CLUSTER_ID_KEY SLICE_LITERAL("cluster-id")

/* Gets the cluster ID. Returns false, and leaves `*out` alone, if none has been set yet. */
bool cluster_id_find(struct store_txn *txn, struct uuid *out);
/* Sets the cluster ID, which must not be zero. Returns false if there already is one. */
bool cluster_id_set(struct store_txn *txn, const struct uuid *id);

#endif
