#ifndef SERVER_STATE_RESTORE_HISTORY_H
#define SERVER_STATE_RESTORE_HISTORY_H

/* Tells records that a restore wrote from records that a client wrote. A restore gives the records
 * that it changes a new ModifyIndex, which makes old data look new. The journal has that index. */

#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"

enum { RESTORE_HISTORY_MAX = 16 }; /* Number of recent restores that are recognized. */

/* Caches the restores found in one store's journal, so that each entry is read only once.
 * Initialize it to zero. It owns no memory. */
struct restore_history {
    uint64_t last_id;                      /* ID of the last journal entry that was read */
    uint64_t indexes[RESTORE_HISTORY_MAX]; /* newest first; 0 if unused */
};

/* Sets service->modify_index to 0 if the service has EnableTagOverride and a restore wrote its
 * record, so that its agent does not adopt the tags. A restore that is not in the journal is
 * recognized only until the next ACL change or restore. Returns 0 or a store error. */
int restore_history_mark(struct restore_history *history, struct store_txn *txn,
                         struct catalog_service *service);

#endif
