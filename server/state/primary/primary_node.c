/* Preserves ties and instances when their node is removed without an operator's request.
 *
 * The tie of such an instance is remembered, so that a former primary on a frozen host is still
 * omitted when its agent registers it again.
 *
 * Patroni does not notice that the node with its instance has gone, as long as its session lasts,
 * and does not register again. That node is its own agent, or behind a load balancer whichever
 * server took the registration. The instance is therefore moved to a substitute node, which has no
 * agent and a critical serfHealth check. It cannot stay under the node's name, because a new agent
 * with that name would deregister it. */

#include "server/state/primary/primary_internal.h"

#include <stdlib.h>

#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_check.h"
#include "server/state/tables/catalog_change.h"
#include "server/state/tables/feature_level.h"

#define REMEMBERED_MS (UINT64_C(24) * 3600 * 1000 * PRIMARY_REMEMBERED_DAYS)

static const char remembered_prefix = PRIMARY_RECORD_REMEMBERED;

/* --- remembered ties --- */

struct remembered {
    uint64_t index;   /* The Raft index of the node's removal. */
    uint64_t wall_ms; /* When the leader first saw the record, or 0. */
    struct primary_tie tie;
};

static bool remembered_decode(struct slice value, struct remembered *out)
{
    struct reader it = reader_from(value);

    out->index = reader_u64(&it);
    out->wall_ms = reader_u64(&it);
    return !it.failed && primary_tie_decode(slice_from(it.at, (size_t)(it.end - it.at)), &out->tie);
}

static void remembered_put(struct store_txn *txn, const struct remembered *record)
{
    struct primary_key key;
    struct buffer value = {0};
    const struct slice at = primary_key_remembered(&key, record->tie.node, record->tie.service_id);

    buffer_put_u64(&value, record->index);
    buffer_put_u64(&value, record->wall_ms);
    primary_tie_encode(&value, &record->tie);
    store_put_buffer(txn, STORE_PRIMARY, at, &value);
}

bool primary_remembered_valid(struct slice key, struct slice value)
{
    struct remembered record;
    struct primary_key own;

    return remembered_decode(value, &record) &&
           slice_equal(key, primary_key_remembered(&own, record.tie.node, record.tie.service_id));
}

/* Returns only the `index` of an encoded record. */
static uint64_t remembered_index(struct slice value)
{
    struct reader it = reader_from(value);

    return reader_u64(&it);
}

bool primary_node_recall(struct store_txn *txn, struct slice node, struct slice service_id,
                         struct buffer *bytes, struct primary_tie *out)
{
    struct primary_key key;
    struct remembered record;
    struct slice value;
    const struct slice at = primary_key_remembered(&key, node, service_id);

    if (!store_find(txn, STORE_PRIMARY, at, &value) ||
        !store_require(txn, remembered_decode(value, &record))) {
        return false;
    }
    *out = record.tie;
    /* A holder decides again who is omitted, and the journal must not name an earlier one. */
    if (tie_is(out, PRIMARY_OMITTED) && feature_level_get(txn) >= FEATURE_LEVEL_1_3) {
        out->holder = SLICE_EMPTY;
        if (patroni_lock_find(txn, out->leader_key, &(struct patroni_lock){0})) {
            out->flags &= ~(unsigned)PRIMARY_OMITTED;
        }
    }
    primary_tie_detach(txn, out, bytes);
    store_delete(txn, STORE_PRIMARY, at);
    return store_ok(txn);
}

uint64_t primary_removal_index(struct store_txn *txn, struct slice node, struct slice service_id)
{
    struct primary_key key;
    struct slice value;

    if (!store_find(txn, STORE_PRIMARY, primary_key_remembered(&key, node, service_id), &value)) {
        return 0;
    }
    return remembered_index(value);
}

/* Forgets the ties whose nodes were removed at or before `index`. */
static void remembered_evict(struct store_txn *txn, uint64_t index)
{
    struct store_visit visit;
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_PRIMARY, slice_from(&remembered_prefix, 1));
    while (store_visit_next(&visit, &key, &value)) {
        if (remembered_index(value) <= index) {
            store_delete(txn, STORE_PRIMARY, key);
        }
    }
    store_visit_end(&visit);
}

static int index_compare(const void *left, const void *right)
{
    const uint64_t a = *(const uint64_t *)left, b = *(const uint64_t *)right;

    return (a > b) - (a < b);
}

/* Forgets the nodes that were removed first, until at most PRIMARY_REMEMBERED_MAX ties are left. */
static void remembered_trim(struct store_txn *txn)
{
    struct buffer bytes = {0};
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, STORE_PRIMARY, slice_from(&remembered_prefix, 1));
    while (store_scan_next(&scan, &key, &value)) {
        const uint64_t index = remembered_index(value);

        buffer_append(&bytes, &index, sizeof(index));
    }
    store_scan_end(&scan);
    uint64_t *indexes = (void *)bytes.data;
    const size_t count = bytes.size / sizeof(*indexes);

    if (store_require_memory(txn, !bytes.failed) && count > PRIMARY_REMEMBERED_MAX) {
        qsort(indexes, count, sizeof(*indexes), index_compare);
        remembered_evict(txn, indexes[count - PRIMARY_REMEMBERED_MAX - 1]);
    }
    buffer_deinit(&bytes);
}

static bool remembered_is_expired(const struct remembered *record, uint64_t wall_ms)
{
    /* A time far in the future comes from a wrong clock, and would never expire. */
    if (record->wall_ms > wall_ms) {
        return record->wall_ms - wall_ms > REMEMBERED_MS;
    }
    return wall_ms - record->wall_ms > REMEMBERED_MS;
}

bool primary_expiry_is_due(struct store_txn *txn, uint64_t wall_ms)
{
    struct remembered record;
    struct store_scan scan;
    struct slice key, value;
    bool due = false;

    store_scan_begin(&scan, txn, STORE_PRIMARY, slice_from(&remembered_prefix, 1));
    while (!due && store_scan_next(&scan, &key, &value) &&
           store_require(txn, remembered_decode(value, &record))) {
        due = record.wall_ms == 0 || remembered_is_expired(&record, wall_ms);
    }
    store_scan_end(&scan);
    return due;
}

void primary_expire(struct store_txn *txn, uint64_t wall_ms)
{
    struct remembered record;
    struct store_visit visit;
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_PRIMARY, slice_from(&remembered_prefix, 1));
    while (store_visit_next(&visit, &key, &value) &&
           store_require(txn, remembered_decode(value, &record))) {
        if (record.wall_ms == 0) {
            record.wall_ms = wall_ms;
            remembered_put(txn, &record);
        } else if (remembered_is_expired(&record, wall_ms)) {
            store_delete(txn, STORE_PRIMARY, key);
        }
    }
    store_visit_end(&visit);
}

/* --- substitute nodes --- */

bool primary_node_is_substitute(struct store_txn *txn, struct slice node)
{
    struct slice stem = node;
    struct catalog_node found;

    return slice_take_suffix(&stem, PRIMARY_SUBSTITUTE_SUFFIX) &&
           catalog_node_find(txn, node, &found) && catalog_node_is_retired(txn, &found);
}

/* Returns true if instances may be moved to a node with this name. They must never take over a real
 * node that happens to have it. */
static bool substitute_is_available(struct store_txn *txn, struct slice substitute)
{
    struct catalog_node node;

    if (!catalog_name_valid(substitute)) {
        return false;
    }
    return !catalog_node_find(txn, substitute, &node) || catalog_node_is_retired(txn, &node);
}

/* Returns true if the tie describes the current registration of a running member. */
static bool tie_is_current(const struct primary_tie *tie)
{
    return tie_is(tie, PRIMARY_LIVE) && !tie_is(tie, PRIMARY_OUTDATED);
}

bool primary_node_review(struct store_txn *txn, struct slice node, struct buffer *obsolete)
{
    struct primary_tie tie;
    struct catalog_scan services;
    struct catalog_service service;
    bool needed = false;

    if (!primary_node_is_substitute(txn, node)) {
        return false;
    }
    catalog_services_begin(&services, txn, node);
    while (catalog_services_next(&services, &service)) {
        if (primary_tie_find(txn, node, service.id, &tie) && tie_is_current(&tie) &&
            tie_is(&tie, PRIMARY_REMOTE)) {
            needed = true;
        } else {
            buffer_put_string(obsolete, service.id);
        }
    }
    catalog_scan_end(&services);
    store_require_memory(txn, !obsolete->failed);
    return needed;
}

/* --- a node's departure --- */

/* The removal of a node's services. */
struct departure {
    struct store_txn *txn;
    uint64_t index;
    struct slice substitute;
    bool moves_local; /* The instances of the members whose sessions are on the node move too. */
    struct buffer *moving;
};

/* Returns true if the session of the tie's member outlasts the retirement of its node. */
static bool member_survives(struct store_txn *txn, const struct primary_tie *tie)
{
    struct patroni_key key;
    struct session session;
    struct slice prefix, value;

    return patroni_leader_key(tie->leader_key, &prefix) &&
           patroni_locked_find(txn, patroni_key(&key, prefix, PATRONI_MEMBERS, tie->member), &value,
                               &session) &&
           session_lives_by_ttl(&session);
}

/* Returns true if the instance or its node has a critical check other than serfHealth and the check
 * that Patroni registers. Maintenance mode is such a check. */
static bool instance_is_blocked(struct store_txn *txn, const struct primary_tie *tie)
{
    struct catalog_subset checks;
    struct catalog_check check;
    bool blocked = catalog_tally(txn, tie->node, CATALOG_TALLY_CRITICAL) > 0;

    catalog_subset_of_service(&checks, txn, tie->node, tie->service_id);
    while (!blocked && catalog_subset_next(&checks, &check)) {
        blocked = catalog_check_is_critical(&check) && !primary_check_is_own(&check, tie);
    }
    catalog_subset_end(&checks);
    return blocked;
}

/* Returns true if the tie's member keeps running, and will not register the instance again. */
static bool instance_is_needed(const struct departure *departure, const struct primary_tie *tie)
{
    if (!tie_is_current(tie)) {
        return false;
    }
    if (tie_is(tie, PRIMARY_REMOTE)) {
        return true;
    }
    return departure->moves_local && !instance_is_blocked(departure->txn, tie) &&
           member_survives(departure->txn, tie);
}

/* The holder's own check counts only if it got a response, because the node may have failed before
 * that check first passed. */
static bool instance_fails_its_check(struct store_txn *txn, const struct primary_tie *tie)
{
    if (tie_is(tie, PRIMARY_REFUSED)) {
        return true;
    }
    return !tie_is(tie, PRIMARY_HOLDER) && primary_own_check_is_critical(txn, tie);
}

/* Returns true if the instance must be moved to the substitute node. It loses its checks there, so
 * an instance that they keep out of DNS is not moved. */
static bool instance_moves(const struct departure *departure, const struct primary_tie *tie)
{
    struct store_txn *txn = departure->txn;

    return instance_is_needed(departure, tie) && !primary_is_in_maintenance(txn, tie) &&
           !instance_fails_its_check(txn, tie) &&
           substitute_is_available(txn, departure->substitute);
}

/* Remembers a tie, which must not borrow from the store. If its instance must be moved, appends its
 * ID to departure->moving. */
static void instance_departs(const struct departure *departure, const struct primary_tie *tie)
{
    struct store_txn *txn = departure->txn;
    struct remembered record = {.index = departure->index, .tie = *tie};

    record.tie.flags = 0;
    if (feature_level_get(txn) >= FEATURE_LEVEL_1_3) {
        record.tie.flags = tie->flags & PRIMARY_OMITTED;
    }
    remembered_put(txn, &record);
    if (!instance_moves(departure, tie)) {
        return;
    }
    buffer_put_string(departure->moving, tie->service_id);
    store_require_memory(txn, !departure->moving->failed);
    /* The moved instance recalls this record, so that it does not wait for another renewal. */
    record.tie.flags |= tie->flags & PRIMARY_KEPT;
    record.tie.node = departure->substitute;
    remembered_put(txn, &record);
}

/* Packs the ties on `node` into `out`. Declared ties are left out, because they return with their
 * instances. */
static void node_copy_ties(struct store_txn *txn, struct slice node, struct buffer *out)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_node(&scan, txn, node);
    while (primary_scan_next(&scan, &tie)) {
        if (!tie_is(&tie, PRIMARY_DECLARED) && !tie_is(&tie, PRIMARY_MOVED)) {
            primary_tie_pack(txn, out, &tie);
        }
    }
    primary_scan_end(&scan);
}

void primary_node_departs(struct store_txn *txn, uint64_t index, struct slice node, bool retires,
                          struct buffer *substitute, struct buffer *moving)
{
    struct buffer ties = {0};
    struct primary_tie tie;

    buffer_append_slice(substitute, node);
    buffer_append_slice(substitute, PRIMARY_SUBSTITUTE_SUFFIX);
    const struct departure departure = {
        .txn = txn,
        .index = index,
        .substitute = store_bytes(txn, substitute),
        .moves_local = retires && feature_level_get(txn) >= FEATURE_LEVEL_0_9,
        .moving = moving,
    };

    node_copy_ties(txn, node, &ties);
    for (struct reader it = reader_from(buffer_slice(&ties)); primary_tie_unpack(txn, &it, &tie);) {
        instance_departs(&departure, &tie);
    }
    if (ties.size > 0) {
        remembered_trim(txn);
    }
    buffer_deinit(&ties);
}
