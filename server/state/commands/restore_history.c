/* Finds the indexes of recent restores in the journal. */

#include "server/state/commands/restore_history.h"

#include <string.h>

#include "server/state/tables/acl.h"
#include "server/state/tables/journal.h"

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
