#ifndef SERVER_STATE_COMMANDS_RESTORE_HISTORY_H
#define SERVER_STATE_COMMANDS_RESTORE_HISTORY_H

/* Distinguishes records that a snapshot restore wrote from records that a client wrote. A restore
 * gives the records that it changes a new ModifyIndex, which makes old data look new. Such records
 * can be recognized, because the event journal stores the index of each restore. */

#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"

enum { RESTORE_HISTORY_MAX = 16 }; /* Number of recent restores that are recognized. */

/* Caches the restores found in one store's journal, so that each entry is read only once.
 * Initialize it to zero. It owns no memory. */
struct restore_history {
    uint64_t last_id; /* ID of the last journal entry that was read */
    /* Raft indexes of the recent restores, newest first; 0 if unused */
    uint64_t indexes[RESTORE_HISTORY_MAX];
};

/* Reads the journal entries that were added since the last call. */
void restore_history_update(struct restore_history *history, struct store_txn *txn);
/* Sets service->modify_index to 0 if the service has EnableTagOverride and a restore wrote its
 * record. The service's agent then does not mistake the restored tags for a newer change and adopt
 * them. A restore that is not in the journal is recognized only until the next ACL change or
 * restore. */
void restore_history_mark(struct restore_history *history, struct store_txn *txn,
                          struct catalog_service *service);

/* Records whether the restore at `index` keeps the ACLs. The state machine calls it from
 * FEATURE_LEVEL_1_3 on, before it changes the journal. */
void restore_history_note_acls(struct store_txn *txn, uint64_t index, bool kept);
/* Returns a hash of the ACL records that other datacenters copy, or 0 if there are none. */
uint64_t restore_history_acl_digest(struct store_txn *txn);
/* Returns the index of the last restore that replaced the ACLs, or at most 1 if none is known. From
 * FEATURE_LEVEL_1_4 on, a restore that leaves their digest as it was does not count. */
uint64_t restore_history_acl_index(struct restore_history *history, struct store_txn *txn);
/* Returns the index of the last restore, or at most 1 if none is known. Without the journal, only a
 * restore that replaced the ACLs is known, as each one on a new site does. */
uint64_t restore_history_last_index(struct restore_history *history, struct store_txn *txn);

#endif
