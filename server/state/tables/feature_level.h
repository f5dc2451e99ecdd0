#ifndef SERVER_STATE_TABLES_FEATURE_LEVEL_H
#define SERVER_STATE_TABLES_FEATURE_LEVEL_H

/* The cluster's feature level, stored in the replicated state. Code that changes how an existing
 * command is applied must keep the old behavior until feature_level_get returns its level. All
 * servers then switch at the same log index. A restore does not change the level. */

#include "kv/store.h"
#include "kv/util/feature_level.h"

/* The key of the record in STORE_SETTING. Its value is one byte. */
#define FEATURE_LEVEL_KEY SLICE_LITERAL("feature-level")

/* Returns the cluster's level, which is FEATURE_LEVEL_0_4 until one is stored. The level exceeds
 * FEATURE_LEVEL_MAX only in a state that a later version wrote. */
enum feature_level feature_level_get(struct store_txn *txn);
/* Stores `level` if it is higher than the cluster's, so the level never falls. */
void feature_level_raise(struct store_txn *txn, enum feature_level level);
/* Returns the index of the log entry that last raised the level, or 0 if none is recorded. The
 * entries up to that one need the rules of a lower level. */
uint64_t feature_level_rise_get(struct store_txn *txn);
/* Records that index. It needs FEATURE_LEVEL_1_0. */
void feature_level_rise_set(struct store_txn *txn, uint64_t log_index);

#endif
