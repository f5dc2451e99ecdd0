/* Stores and removes ties, and publishes their changes. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>

#include "server/state/patroni/patroni.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/catalog_write.h"

/* The flags of a tie that change how its instance appears in catalog and DNS responses. */
enum { VISIBLE_FLAGS = PRIMARY_OMITTED | PRIMARY_KEPT | PRIMARY_EXCUSED | PRIMARY_LAGGING };

int primary_tie_detach(struct primary_tie *tie, struct buffer *bytes)
{
    primary_tie_encode(bytes, tie);
    if (bytes->failed) {
        return STORE_ENOMEM;
    }
    if (!primary_tie_decode(buffer_slice(bytes), tie)) {
        return STORE_ECORRUPT;
    }
    return STORE_OK;
}

void primary_tie_pack(struct buffer *out, const struct primary_tie *tie)
{
    struct buffer record = {0};

    primary_tie_encode(&record, tie);
    buffer_put_string(out, buffer_slice(&record));
    out->failed |= record.failed;
    buffer_deinit(&record);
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
    enum journal_kind kind = JOURNAL_PRIMARY_ADMITTED;
    enum journal_cause cause = JOURNAL_NO_CAUSE;
    struct catalog_service service;
    struct slice prefix;
    int rc = catalog_service_get(update->txn, tie->node, tie->service_id, &service);

    if (rc == STORE_ENOTFOUND) {
        kind = JOURNAL_PRIMARY_REMOVED;
    } else if (rc != STORE_OK) {
        return rc;
    }
    if ((kind == JOURNAL_PRIMARY_REMOVED || tie->holder.size == 0) &&
        patroni_leader_key(tie->leader_key, &prefix)) {
        rc = claim_find(update->txn, CLAIM_FORMER, prefix, tie->member);
        if (rc == STORE_OK) {
            cause = JOURNAL_NOT_DEMOTED;
        } else if (rc != STORE_ENOTFOUND) {
            return rc;
        }
    }
    tie_report(update, kind, cause, tie);
    return STORE_OK;
}

/* Records the important changes of a tie's flags in the journal and the log. */
static int tie_report_changes(const struct primary_update *update, const struct primary_tie *tie,
                              unsigned before)
{
    const bool was_stale = primary_is_stale_claim(before);
    const bool is_stale = primary_is_stale_claim(tie->flags);

    if (was_stale && !is_stale) {
        const int rc = tie_report_admitted(update, tie);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    if (is_stale && !was_stale) {
        tie_report(update, JOURNAL_PRIMARY_OMITTED, JOURNAL_NO_CAUSE, tie);
    }
    if ((tie->flags & PRIMARY_KEPT) != 0 && (before & PRIMARY_KEPT) == 0) {
        tie_report(update, JOURNAL_PRIMARY_KEPT, JOURNAL_NO_CAUSE, tie);
    }
    if ((tie->flags & PRIMARY_EXCUSED) != 0 && (before & PRIMARY_EXCUSED) == 0) {
        tie_report(update, JOURNAL_PRIMARY_EXCUSED, JOURNAL_NO_CAUSE, tie);
    }
    return STORE_OK;
}

/* Publishes a change to a tie: reports it, and advances the indexes that wake blocking queries.
 * `before` holds the tie's previous flags. */
static int tie_announce(const struct primary_update *update, const struct primary_tie *tie,
                        unsigned before)
{
    struct catalog_key node, service;
    const bool valid =
        catalog_key_begin(&node, tie->node) && catalog_key_begin(&service, tie->service);

    assert(valid); /* Validated by primary_tie_decode. */
    int rc = tie_report_changes(update, tie, before);

    if (rc != STORE_OK) {
        return rc;
    }
    store_note(update->txn, STORE_TOPIC_PRIMARY, catalog_key_slice(&node));
    store_note(update->txn, STORE_TOPIC_PATRONI, tie->leader_key);
    store_note(update->txn, STORE_TOPIC_SERVICE_TIE, catalog_key_slice(&service));
    rc = store_index_set(update->txn, PRIMARY_INDEX, update->write->index);
    if (rc != STORE_OK) {
        return rc;
    }
    if ((tie->flags & VISIBLE_FLAGS) == (before & VISIBLE_FLAGS)) {
        return STORE_OK;
    }
    return catalog_touch_instance(update->txn, update->write->index, tie->node, tie->service);
}

int primary_tie_list(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_key key, value;

    return store_put(txn, STORE_PRIMARY, primary_key_in_cluster(&key, tie),
                     primary_key_of_tie(&value, tie->node, tie->service_id));
}

/* Stores `tie`, which borrows from its encoding `bytes`. */
static int tie_put_encoded(const struct primary_update *update, const struct primary_tie *tie,
                           struct slice bytes)
{
    struct primary_tie before = {.flags = 0};
    struct primary_key key;
    struct slice stored;
    const struct slice at = primary_key_of_tie(&key, tie->node, tie->service_id);
    int rc = store_get(update->txn, STORE_PRIMARY, at, &stored);

    if (rc == STORE_OK && slice_equal(stored, bytes)) {
        return STORE_OK;
    }
    if (rc == STORE_OK && !primary_tie_decode(stored, &before)) {
        return STORE_ECORRUPT;
    }
    if (rc == STORE_ENOTFOUND) {
        rc = primary_tie_list(update->txn, tie);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    rc = store_put(update->txn, STORE_PRIMARY, at, bytes);
    if (rc != STORE_OK) {
        return rc;
    }
    return tie_announce(update, tie, before.flags);
}

int primary_tie_put(const struct primary_update *update, struct primary_tie tie)
{
    struct buffer bytes = {0};
    int rc = primary_tie_detach(&tie, &bytes);

    if (rc == STORE_OK) {
        rc = tie_put_encoded(update, &tie, buffer_slice(&bytes));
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
    if (rc == STORE_ENOTFOUND) {
        return STORE_ECORRUPT; /* Every stored tie has both records. */
    }
    if (rc != STORE_OK) {
        return rc;
    }
    primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    tie.flags = 0;
    return tie_announce(update, &tie, before);
}
