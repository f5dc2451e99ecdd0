/* Finds the indexes of recent restores in the journal. */

#include "server/state/commands/restore_history.h"

#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/journal.h"

#define ACL_RESTORE_NAME SLICE_LITERAL("acl-restore")

void restore_history_update(struct restore_history *history, struct store_txn *txn)
{
    struct journal_scan scan;
    struct journal_entry entry;

    journal_scan_begin(&scan, txn, history->last_id, 0);
    while (journal_scan_next(&scan, &entry)) {
        history->last_id = entry.id;
        if (entry.kind == JOURNAL_STATE_RESTORED && entry.index != history->indexes[0]) {
            memmove(history->indexes + 1, history->indexes,
                    sizeof(history->indexes) - sizeof(history->indexes[0]));
            history->indexes[0] = entry.index;
        }
    }
    journal_scan_end(&scan);
}

void restore_history_mark(struct restore_history *history, struct store_txn *txn,
                          struct catalog_service *service)
{
    if (!service->enable_tag_override) {
        return;
    }
    restore_history_update(history, txn);
    /* A restore can also be recognized without the journal. No other command writes both a service
     * and the index of the ACL table, so the two indexes are equal only if a restore wrote the
     * service. This works only until the next ACL change. */
    if (service->modify_index == acl_index(txn)) {
        service->modify_index = 0;
    }
    for (size_t i = 0; i < RESTORE_HISTORY_MAX; i++) {
        if (history->indexes[i] == service->modify_index) {
            service->modify_index = 0;
        }
    }
}

uint64_t restore_history_acl_digest(struct store_txn *txn)
{
    static const enum acl_kind kinds[] = {ACL_POLICY, ACL_ROLE, ACL_TOKEN};
    struct buffer bytes = {0};
    struct acl_record record;
    struct acl_scan scan;
    uint64_t digest = 0;

    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        acl_scan_begin(&scan, txn, kinds[i]);
        while (acl_scan_next(&scan, &record)) {
            record.create_index = record.modify_index = 0;
            buffer_clear(&bytes);
            acl_encode(&bytes, &record);
            digest += record.local ? 0 : hash_slice(HASH_INITIAL, store_bytes(txn, &bytes));
        }
        acl_scan_end(&scan);
    }
    buffer_deinit(&bytes);
    return digest;
}

uint64_t restore_history_acl_index(struct restore_history *history, struct store_txn *txn)
{
    const uint64_t noted = store_index_get(txn, ACL_RESTORE_NAME);

    if (noted > 0) {
        return noted;
    }
    /* All restores so far had a lower level, and so have replaced the ACLs. */
    restore_history_update(history, txn);
    return history->indexes[0];
}

uint64_t restore_history_last_index(struct restore_history *history, struct store_txn *txn)
{
    restore_history_update(history, txn);
    return max_u64(history->indexes[0], store_index_get(txn, ACL_RESTORE_NAME));
}

void restore_history_note_acls(struct store_txn *txn, uint64_t index, bool kept)
{
    if (kept) {
        index = restore_history_acl_index(&(struct restore_history){0}, txn);
    }
    store_index_set(txn, ACL_RESTORE_NAME, index > 0 ? index : 1);
}
