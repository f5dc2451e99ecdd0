/* Stores and removes ties, and publishes their changes. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>

#include "server/state/patroni/patroni.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/catalog_change.h"

/* The flags of a tie that change how its instance appears in catalog and DNS responses. */
enum { VISIBLE_FLAGS = PRIMARY_OMITTED | PRIMARY_KEPT };

int primary_tie_detach(struct primary_tie *tie, struct buffer *bytes)
{
    primary_tie_encode(bytes, tie);
    if (bytes->failed) {
        return STORE_ENOMEM;
    }
    return primary_tie_decode(buffer_slice(bytes), tie) ? STORE_OK : STORE_ECORRUPT;
}

static void tie_report(const struct primary_update *update, enum journal_kind kind,
                       enum journal_cause cause, const struct primary_tie *tie)
{
    struct journal_entry entry = {.kind = kind,
                                  .cause = cause,
                                  .text = {[JOURNAL_KEY] = tie->leader_key,
                                           [JOURNAL_NODE] = tie->node,
                                           [JOURNAL_SERVICE] = tie->service,
                                           [JOURNAL_CHECK] = tie->service_id,
                                           [JOURNAL_STATUS] = tie->member,
                                           [JOURNAL_DETAIL] = tie->holder}};

    journal_see(update->txn, &entry);
    if (update->write->report != NULL) {
        update->write->report(kind, tie);
    }
}

/* Reports that an instance is no longer omitted. An operator takes that for a demotion, so the
 * report says if the instance has merely been deregistered, or if the lock has become free. */
static int tie_report_admitted(const struct primary_update *update, const struct primary_tie *tie)
{
    struct catalog_service service;
    struct slice prefix;
    bool former = false;
    int rc = catalog_service_get(update->txn, tie->node, tie->service_id, &service);
    const bool removed = rc == STORE_ENOTFOUND;

    if ((removed || (rc == STORE_OK && tie->holder.size == 0)) &&
        patroni_leader_key(tie->leader_key, &prefix)) {
        rc = claim_find(update->txn, CLAIM_FORMER, prefix, tie->member);
        former = rc == STORE_OK;
    }
    tie_report(update, removed ? JOURNAL_PRIMARY_REMOVED : JOURNAL_PRIMARY_ADMITTED,
               former ? JOURNAL_NOT_DEMOTED : JOURNAL_NO_CAUSE, tie);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* Advances the catalog's indexes as if the tie's service instance had been written. This wakes
 * blocking queries, updates the client agents' copies of the catalog, and makes the DNS threads
 * reread the instance. */
static int tie_touch_service(const struct primary_update *update, const struct primary_tie *tie)
{
    struct catalog_change change;
    struct buffer ended = {0};

    catalog_change_init(&change, update->txn, update->write->index, (struct session_stamp){0},
                        &ended);
    change.services = true;
    int rc = catalog_change_touch_service(&change, tie->service);

    rc = rc != STORE_OK ? rc : catalog_change_finish(&change, tie->node);
    catalog_change_deinit(&change);
    assert(ended.size == 0); /* No session can have ended, because no check has changed. */
    return rc;
}

/* Publishes a change to a tie: records important changes of its flags in the journal and the log,
 * and advances the indexes that wake blocking queries. `before` holds the tie's previous flags. */
static int tie_announce(const struct primary_update *update, const struct primary_tie *tie,
                        unsigned before)
{
    const unsigned changed = tie->flags ^ before;
    struct catalog_key node;
    const bool valid = catalog_key_begin(&node, tie->node);

    assert(valid); /* Validated by primary_tie_decode. */
    int rc = STORE_OK;

    if (primary_is_stale_claim(before) && !primary_is_stale_claim(tie->flags)) {
        rc = tie_report_admitted(update, tie);
    } else if (!primary_is_stale_claim(before) && primary_is_stale_claim(tie->flags)) {
        tie_report(update, JOURNAL_PRIMARY_OMITTED, JOURNAL_NO_CAUSE, tie);
    }
    if ((changed & tie->flags & PRIMARY_KEPT) != 0) {
        tie_report(update, JOURNAL_PRIMARY_KEPT, JOURNAL_NO_CAUSE, tie);
    }
    store_note(update->txn, STORE_TOPIC_PRIMARY, catalog_key_slice(&node));
    store_note(update->txn, STORE_TOPIC_PATRONI, tie->leader_key);
    store_note(update->txn, STORE_TOPIC_SERVICE_TIE, tie->service);
    rc = rc != STORE_OK ? rc : store_index_set(update->txn, PRIMARY_INDEX, update->write->index);

    return rc != STORE_OK || (changed & VISIBLE_FLAGS) == 0 ? rc : tie_touch_service(update, tie);
}

int primary_tie_list(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_key key, value;

    return store_put(txn, STORE_PRIMARY, primary_key_in_cluster(&key, tie),
                     primary_key_of_tie(&value, tie->node, tie->service_id));
}

int primary_tie_put(const struct primary_update *update, struct primary_tie tie)
{
    struct primary_tie before = {.flags = 0};
    struct primary_key key;
    struct buffer bytes = {0};
    struct slice stored = SLICE_EMPTY;
    const struct slice at = primary_key_of_tie(&key, tie.node, tie.service_id);
    int rc = primary_tie_detach(&tie, &bytes);

    rc = rc != STORE_OK ? rc : store_get(update->txn, STORE_PRIMARY, at, &stored);
    const bool same = rc == STORE_OK && slice_equal(stored, buffer_slice(&bytes));

    if (rc == STORE_ENOTFOUND) {
        rc = primary_tie_list(update->txn, &tie);
    } else if (rc == STORE_OK && !primary_tie_decode(stored, &before)) {
        rc = STORE_ECORRUPT;
    }
    if (rc == STORE_OK && !same) {
        rc = store_put(update->txn, STORE_PRIMARY, at, buffer_slice(&bytes));
        rc = rc != STORE_OK ? rc : tie_announce(update, &tie, before.flags);
    }
    buffer_deinit(&bytes);
    return rc;
}

int primary_tie_remove(struct primary_update *update, struct primary_tie tie)
{
    const unsigned before = tie.flags;
    struct primary_key key;
    int rc = store_delete(update->txn, STORE_PRIMARY, primary_key_in_cluster(&key, &tie));

    if (rc == STORE_OK) {
        rc = store_delete(update->txn, STORE_PRIMARY,
                          primary_key_of_tie(&key, tie.node, tie.service_id));
    }
    if (rc != STORE_OK) {
        return rc == STORE_ENOTFOUND ? STORE_ECORRUPT : rc;
    }
    primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    tie.flags = 0;
    return tie_announce(update, &tie, before);
}
