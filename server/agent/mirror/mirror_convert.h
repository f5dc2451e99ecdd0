#ifndef SERVER_AGENT_MIRROR_MIRROR_CONVERT_H
#define SERVER_AGENT_MIRROR_MIRROR_CONVERT_H

/* Reads the oldest format of a saved DNS mirror. */

#include "kv/store.h"

/* Converts a DNS mirror that 0.9.0 has saved, at `index`. `mark_prefix` starts the keys with which
 * this version marks its entries in STORE_SETTING. The mirror must have no marks or views yet. */
void mirror_convert(struct store_txn *txn, uint64_t index, struct slice mark_prefix);

#endif
