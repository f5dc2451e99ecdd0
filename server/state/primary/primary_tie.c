/* Stores and removes ties, and publishes their changes. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>

#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/catalog_write.h"
#include "server/state/tables/feature_level.h"

enum {
    /* The flags of a tie that hide tags, of which the instance's checks have a copy. */
    TAG_FLAGS = PRIMARY_OMITTED | PRIMARY_OVERDUE | PRIMARY_LAGGING,
    /* All flags that change how the instance appears in catalog and DNS responses. */
    VISIBLE_FLAGS = TAG_FLAGS | PRIMARY_KEPT | PRIMARY_EXCUSED,
};

/* --- copies --- */

bool primary_tie_detach(struct store_txn *txn, struct primary_tie *tie, struct buffer *bytes)
{
    primary_tie_encode(bytes, tie);
    return store_require(txn, primary_tie_decode(store_bytes(txn, bytes), tie));
}

void primary_tie_pack(struct store_txn *txn, struct buffer *out, const struct primary_tie *tie)
{
    const size_t start = buffer_string_begin(out);

    primary_tie_encode(out, tie);
    buffer_string_end(out, start);
    store_require_memory(txn, !out->failed);
}

bool primary_tie_unpack(struct store_txn *txn, struct reader *ties, struct primary_tie *out)
{
    return !reader_done(ties) && store_require(txn, primary_tie_decode(reader_string(ties), out));
}

/* --- publishing --- */

void primary_log(const struct primary_write *write, enum journal_kind kind,
                 const struct primary_tie *tie)
{
    /* After an error, the change may rest on a lookup that has merely failed. */
    if (write->report != NULL && store_ok(write->txn)) {
        write->report(kind, tie);
    }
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
    primary_log(update->write, kind, tie);
}

static bool member_is_former_primary(struct store_txn *txn, const struct primary_tie *tie)
{
    struct slice prefix;

    return patroni_leader_key(tie->leader_key, &prefix) &&
           claim_exists(txn, CLAIM_FORMER, prefix, tie->member);
}

/* Reports that an instance is no longer omitted. An operator takes that for a demotion, so the
 * report says if the instance has merely been deregistered, or if no holder counts for it. */
static void tie_report_admitted(const struct primary_update *update, const struct primary_tie *tie)
{
    enum journal_kind kind = JOURNAL_PRIMARY_ADMITTED;
    enum journal_cause cause = JOURNAL_NO_CAUSE;
    struct catalog_service service;
    const bool demoted =
        tie_is(tie, PRIMARY_REPLICA) && feature_level_get(update->txn) >= FEATURE_LEVEL_1_3;

    if (!catalog_service_find(update->txn, tie->node, tie->service_id, &service)) {
        kind = JOURNAL_PRIMARY_REMOVED;
    }
    if ((kind == JOURNAL_PRIMARY_REMOVED || tie->holder.size == 0) && !demoted &&
        member_is_former_primary(update->txn, tie)) {
        cause = JOURNAL_NOT_DEMOTED;
    }
    tie_report(update, kind, cause, tie);
}

/* Records the important changes of a tie's flags in the journal and the log. */
static void tie_report_changes(const struct primary_update *update, const struct primary_tie *tie,
                               unsigned before)
{
    const bool was_stale = primary_is_stale_claim(before);
    const bool is_stale = primary_is_stale_claim(tie->flags);
    const unsigned gained = tie->flags & ~before;

    if (was_stale && !is_stale) {
        tie_report_admitted(update, tie);
    }
    if (is_stale && !was_stale) {
        tie_report(update, JOURNAL_PRIMARY_OMITTED, JOURNAL_NO_CAUSE, tie);
    }
    if ((gained & PRIMARY_KEPT) != 0) {
        tie_report(update, JOURNAL_PRIMARY_KEPT, JOURNAL_NO_CAUSE, tie);
    }
    if ((gained & PRIMARY_EXCUSED) != 0) {
        tie_report(update, JOURNAL_PRIMARY_EXCUSED, JOURNAL_NO_CAUSE, tie);
    }
}

/* Publishes a change to a tie: reports it, and advances the indexes that wake blocking queries.
 * `before` holds the tie's previous flags. */
static void tie_announce(const struct primary_update *update, const struct primary_tie *tie,
                         unsigned before)
{
    struct catalog_key node, service;
    const bool valid =
        catalog_key_begin(&node, tie->node) && catalog_key_begin(&service, tie->service);

    assert(valid); /* Validated by primary_tie_decode. */
    tie_report_changes(update, tie, before);
    store_note(update->txn, STORE_TOPIC_PRIMARY, catalog_key_slice(&node));
    store_note(update->txn, STORE_TOPIC_PATRONI, tie->leader_key);
    store_note(update->txn, STORE_TOPIC_SERVICE_TIE, catalog_key_slice(&service));
    store_index_set(update->txn, PRIMARY_INDEX, update->write->index);
    if ((tie->flags & VISIBLE_FLAGS) != (before & VISIBLE_FLAGS)) {
        catalog_touch_instance(update->txn, update->write->index, tie->node, tie->service);
    }
    if ((tie->flags & TAG_FLAGS) != (before & TAG_FLAGS) &&
        feature_level_get(update->txn) >= FEATURE_LEVEL_1_3) {
        catalog_touch_checks(update->txn, update->write->index, tie->node, tie->service_id);
    }
}

/* --- storing --- */

void primary_tie_list(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_key key, value;

    store_put(txn, STORE_PRIMARY, primary_key_in_cluster(&key, tie),
              primary_key_of_tie(&value, tie->node, tie->service_id));
}

/* Stores `tie`, which borrows from its encoding `bytes`. */
static void tie_put_encoded(const struct primary_update *update, const struct primary_tie *tie,
                            struct slice bytes)
{
    struct primary_tie before = {.flags = 0};
    struct primary_key key;
    struct slice stored;
    const struct slice at = primary_key_of_tie(&key, tie->node, tie->service_id);

    if (store_find(update->txn, STORE_PRIMARY, at, &stored)) {
        if (slice_equal(stored, bytes)) {
            return;
        }
        store_require(update->txn, primary_tie_decode(stored, &before));
    } else {
        primary_tie_list(update->txn, tie);
    }
    store_put(update->txn, STORE_PRIMARY, at, bytes);
    tie_announce(update, tie, before.flags);
}

void primary_tie_put(const struct primary_update *update, struct primary_tie tie)
{
    struct buffer bytes = {0};

    if (primary_tie_detach(update->txn, &tie, &bytes)) {
        tie_put_encoded(update, &tie, buffer_slice(&bytes));
    }
    buffer_deinit(&bytes);
}

void primary_tie_remove(struct primary_update *update, struct primary_tie tie)
{
    struct store_txn *txn = update->txn;
    const unsigned before = tie.flags;
    struct primary_key listed, key;
    const struct slice at = primary_key_of_tie(&key, tie.node, tie.service_id);

    /* Every stored tie has both records. */
    store_require(txn, store_delete(txn, STORE_PRIMARY, primary_key_in_cluster(&listed, &tie)));
    store_require(txn, store_delete(txn, STORE_PRIMARY, at));
    primary_update_cluster_later(update, tie.leader_key, SLICE_EMPTY);
    tie.flags = 0;
    tie_announce(update, &tie, before);
}

static bool tie_is_contradicted(struct store_txn *txn, const struct primary_tie *tie)
{
    struct patroni_member member;
    struct slice prefix;

    if (!patroni_leader_key(tie->leader_key, &prefix) ||
        !patroni_member_find(txn, prefix, tie->member, &member)) {
        return false;
    }
    if (tie_is(tie, PRIMARY_REPLICA)) {
        return !patroni_member_replicates(member.value);
    }
    return !patroni_member_leads(member.value);
}

unsigned primary_agent_flags(struct store_txn *txn, const struct primary_tie *tie)
{
    return tie->flags | (tie_is_contradicted(txn, tie) ? PRIMARY_CONTRADICTED : 0U);
}
