/* The common parts of all catalog writes: removing records, invalidating sessions and advancing
 * indexes. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/catalog/catalog_subset.h"
#include "kv/catalog/primary.h"
#include "server/state/tables/catalog_change.h"
#include "server/state/tables/coordinate.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/journal.h"

/* Maximum length of the cause recorded for an invalidated session: one name and some fixed text. */
enum { CAUSE_BYTES_MAX = CATALOG_NAME_BYTES_MAX + 64 };

/* Size limit of the CATALOG_RECENT_CHANGES record, which lists the nodes that changed most
 * recently. The limit keeps the record small enough to need no LMDB overflow page. */
enum { RECENT_CHANGES_BYTES = 1900 };

void catalog_change_init(struct catalog_change *change, struct store_txn *txn, uint64_t index,
                         struct session_stamp stamp, struct buffer *ended)
{
    assert(txn->write);
    assert(index > 0);
    *change = (struct catalog_change){.txn = txn, .index = index, .stamp = stamp, .ended = ended};
}

void catalog_change_deinit(struct catalog_change *change)
{
    buffer_deinit(&change->lost);
    buffer_deinit(&change->record);
}

/* Records a change for the blocking queries on the node or service called `name`. */
static void change_note(struct catalog_change *change, enum store_topic topic, struct slice name)
{
    struct catalog_key key;
    const bool valid = catalog_key_begin(&key, name);

    /* Only valid names are ever stored, but a failed lookup may have left the name empty. */
    assert(valid || !store_ok(change->txn));
    store_note(change->txn, topic, catalog_key_slice(&key));
}

/* Advances the index of a service name. If the service has no instances left, records instead that
 * the name has disappeared. */
static void change_move_service(struct catalog_change *change, struct slice service)
{
    struct store_txn *txn = change->txn;
    struct catalog_key key;

    change_note(change, STORE_TOPIC_SERVICE, service);
    if (!store_require(txn, catalog_index_key(&key, service))) {
        return;
    }
    if (catalog_service_has_instances(txn, service)) {
        store_index_set(txn, catalog_key_slice(&key), change->index);
        return;
    }
    /* The name has no index any more if its last instance was removed earlier, and only a check
     * still referred to it. */
    if (store_delete(txn, STORE_INDEX, catalog_key_slice(&key))) {
        store_index_set(txn, CATALOG_INDEX_EXTINCTION, change->index);
    }
}

void catalog_change_touch_service(struct catalog_change *change, struct slice service)
{
    change_note(change, STORE_TOPIC_INSTANCE, service);
    change_move_service(change, service);
}

/* Advances the index of every service on the node. Once is enough for a command, because it
 * advances the index of a service that it writes later anyway. The writes go to a different table
 * than the one being scanned, so the scan stays valid. */
static void change_touch_node(struct catalog_change *change, struct slice node)
{
    const enum memo_kind kind = change->nodes ? MEMO_NODE_TOUCHED : MEMO_HEALTH_TOUCHED;
    struct catalog_scan scan;
    struct catalog_name name = {.size = 0};
    struct slice key, value, service;

    if (!memo_is_first(change->stamp.memo, change->txn, kind, node)) {
        return;
    }
    catalog_services_begin(&scan, change->txn, node);
    while (catalog_scan_next(&scan, &key, &value) &&
           store_require(change->txn, catalog_service_decode_name(value, &service))) {
        if (slice_equal(service, catalog_name_slice(&name))) {
            continue;
        }
        /* Copy the name, because the first write invalidates slices read from the store. */
        catalog_name_copy(&name, service);
        if (change->nodes) {
            catalog_change_touch_service(change, catalog_name_slice(&name));
        } else {
            change_move_service(change, catalog_name_slice(&name));
        }
    }
    catalog_scan_end(&scan);
}

/* --- sessions --- */

/* A check that became critical or was removed. */
struct change_loss {
    struct slice check_id;
    struct slice reason;
};

/* Orders struct change_loss by check ID. Equal IDs keep the order in which they were added. */
static int change_compare_losses(const void *left, const void *right)
{
    const struct change_loss *a = left;
    const struct change_loss *b = right;
    const int order = slice_compare_nocase(a->check_id, b->check_id);

    if (order != 0) {
        return order;
    }
    return (a->check_id.data > b->check_id.data) - (a->check_id.data < b->check_id.data);
}

void catalog_change_lose_check(struct catalog_change *change, struct slice check_id,
                               const char *reason)
{
    buffer_put_string(&change->lost, check_id);
    buffer_put_string(&change->lost, slice_from_text(reason));
    change->lost_count++;
    store_require_memory(change->txn, !change->lost.failed);
}

/* Appends an invalidated session and its cause to change->ended. */
static void change_put_ended(struct catalog_change *change, struct slice id, const char *kind,
                             struct slice what, struct slice reason)
{
    char cause[CAUSE_BYTES_MAX];
    const int size = snprintf(cause, sizeof(cause), "%s '%.*s' %.*s", kind, (int)what.size,
                              what.size == 0 ? "" : what.data, (int)reason.size, reason.data);

    assert(size > 0 && (size_t)size < sizeof(cause));
    buffer_append_slice(change->ended, id);
    buffer_put_string(change->ended, slice_from(cause, (size_t)size));
}

/* Invalidates the sessions that depend on checks that became critical or were removed. `losses` and
 * `ids` are scratch arrays of change->lost_count elements. */
static void change_end_by_losses(struct catalog_change *change, struct slice node,
                                 struct change_loss *losses, struct slice *ids)
{
    struct reader lost = reader_from(buffer_slice(&change->lost));
    struct buffer ended = {0};

    for (size_t i = 0; i < change->lost_count; i++) {
        losses[i].check_id = reader_string(&lost);
        losses[i].reason = reader_string(&lost);
    }
    assert(reader_done(&lost)); /* catalog_change_lose_check wrote these bytes. */
    qsort(losses, change->lost_count, sizeof(*losses), change_compare_losses);
    for (size_t i = 0; i < change->lost_count; i++) {
        ids[i] = losses[i].check_id;
    }
    session_invalidate_checks(change->txn, change->index, change->stamp, node, ids,
                              change->lost_count, &ended);
    struct reader it = reader_from(store_bytes(change->txn, &ended));

    while (store_ok(change->txn) && !reader_done(&it)) {
        const struct slice id = reader_bytes(&it, UUID_BYTES);
        const uint32_t position = reader_u32(&it);

        assert(!it.failed && position < change->lost_count);
        change_put_ended(change, id, "check", losses[position].check_id, losses[position].reason);
    }
    buffer_deinit(&ended);
}

static void change_end_by_checks(struct catalog_change *change, struct slice node)
{
    if (change->lost_count == 0) {
        return;
    }
    struct change_loss *losses = calloc(change->lost_count, sizeof(*losses));
    struct slice *ids = calloc(change->lost_count, sizeof(*ids));

    if (store_require_memory(change->txn, losses != NULL && ids != NULL)) {
        change_end_by_losses(change, node, losses, ids);
    }
    free(ids);
    free(losses);
}

void catalog_change_end_sessions(struct catalog_change *change, struct slice node, bool spare_ttl)
{
    struct buffer ended = {0};

    session_invalidate_node(change->txn, change->index, change->stamp, node, spare_ttl, &ended);
    struct reader it = reader_from(store_bytes(change->txn, &ended));

    while (store_ok(change->txn) && !reader_done(&it)) {
        const struct slice id = reader_bytes(&it, UUID_BYTES);

        (void)reader_u32(&it);
        assert(!it.failed);
        change_put_ended(change, id, "node", node, SLICE_LITERAL("removed"));
    }
    buffer_deinit(&ended);
}

void catalog_change_note_failure(const struct catalog_change *change, struct slice node,
                                 const struct catalog_check *check)
{
    if (check->service_id.size > 0 && catalog_check_is_critical(check) &&
        feature_level_get(change->txn) >= FEATURE_LEVEL_0_9) {
        primary_note_failure(change->txn, node, check);
    }
}

/* --- finishing a write --- */

static void change_table(struct catalog_change *change, struct slice index_name,
                         enum store_topic topic, struct slice node)
{
    change_note(change, topic, node);
    store_index_set(change->txn, index_name, change->index);
}

void catalog_change_note_node(struct catalog_change *change, struct slice node)
{
    change->other_node = true;
    change_note(change, STORE_TOPIC_NODE, node);
    change_note(change, STORE_TOPIC_SERVICES, node);
    change_note(change, STORE_TOPIC_CHECK, node);
}

/* Adds `node` to the stored list of nodes whose records changed recently. Caches read that list
 * with catalog_nodes_changed, so that they can reread only those nodes. The entry includes the
 * previous index of the catalog, so this function must run before any table's index is advanced. */
static void change_remember(struct catalog_change *change, struct slice node)
{
    struct buffer record = {0};
    const uint64_t before = catalog_index_all(change->txn);
    const struct reader older = catalog_recent_changes_at(change->txn, before);

    buffer_put_u64(&record, change->index);
    if (!change->other_node) { /* Otherwise the list is emptied, and caches reread everything. */
        buffer_put_u64(&record, before);
        buffer_put_string(&record, node);
        buffer_append(&record, older.at, (size_t)(older.end - older.at));
    }
    record.size = record.size < RECENT_CHANGES_BYTES ? record.size : RECENT_CHANGES_BYTES;
    store_put_buffer(change->txn, STORE_META, CATALOG_RECENT_CHANGES, &record);
}

void catalog_change_finish(struct catalog_change *change, struct slice node)
{
    change_end_by_checks(change, node);
    if (change->node_wide) {
        change_touch_node(change, node);
    }
    if (change->nodes || change->services || change->checks) {
        change_remember(change, node);
    }
    if (change->nodes) {
        change_table(change, CATALOG_INDEX_NODES, STORE_TOPIC_NODE, node);
    }
    if (change->services) {
        change_table(change, CATALOG_INDEX_SERVICES, STORE_TOPIC_SERVICES, node);
    }
    if (change->checks) {
        change_table(change, CATALOG_INDEX_CHECKS, STORE_TOPIC_CHECK, node);
    }
    store_require_memory(change->txn, !change->ended->failed);
}

/* --- removals --- */

void catalog_change_note_check(struct catalog_change *change, const struct catalog_check *check)
{
    if (!catalog_check_is_passing(check) && catalog_name_valid(check->status)) {
        change_note(change, STORE_TOPIC_STATUS, check->status);
    }
    if (catalog_name_valid(check->service_name)) {
        change_note(change, STORE_TOPIC_SERVICE_CHECK, check->service_name);
    }
}

void catalog_change_touch_check(struct catalog_change *change, struct slice node,
                                const struct catalog_check *check)
{
    struct catalog_service service;
    struct catalog_name names[2];
    size_t count = 0;

    catalog_change_note_check(change, check);
    if (check->service_id.size == 0) {
        change->node_wide = true;
        return;
    }
    /* Two service names may be affected: the one stored in the check, and the service's current
     * name. They differ if the service was renamed after the check was written. */
    if (catalog_name_valid(check->service_name)) {
        catalog_name_copy(&names[count++], check->service_name);
    }
    /* The removal of a service advances its current name anyway. Reading a large service again for
     * each of its checks would take quadratic time. */
    if (!change->service_goes &&
        catalog_service_find(change->txn, node, check->service_id, &service) &&
        !slice_equal_nocase(service.name, check->service_name)) {
        catalog_name_copy(&names[count++], service.name);
    }
    for (size_t i = 0; i < count; i++) {
        change_note(change, STORE_TOPIC_SERVICE_CHECK, catalog_name_slice(&names[i]));
        change_move_service(change, catalog_name_slice(&names[i]));
    }
}

static void catalog_remove_check(struct catalog_change *change, struct slice node,
                                 struct slice check_id, const char *reason)
{
    struct catalog_key key;
    struct catalog_check check;
    struct catalog_name id;

    if (!catalog_check_find(change->txn, node, check_id, &check)) {
        return;
    }
    catalog_name_copy(&id, check.id);
    primary_note_check(change->txn, node, &check);
    catalog_change_note_failure(change, node, &check);
    if (check.service_id.size == 0) {
        /* Consul advances the services index when a node-level check is removed, but not when one
         * is added. */
        change->services = true;
    }
    catalog_change_touch_check(change, node, &check);
    const bool valid = catalog_key_begin(&key, node) && catalog_key_add(&key, check_id);

    assert(valid); /* The lookup above succeeded with these names. */
    store_delete(change->txn, STORE_CHECK, catalog_key_slice(&key));
    change->checks = true;
    catalog_change_lose_check(change, catalog_name_slice(&id), reason);
}

void catalog_collect_checks(struct catalog_change *change, struct slice node,
                            struct slice service_id, size_t max, struct buffer *ids)
{
    struct catalog_subset checks;
    struct catalog_check check;

    catalog_subset_of_service(&checks, change->txn, node, service_id);
    for (size_t i = 0; i < max && catalog_subset_next(&checks, &check); i++) {
        buffer_put_string(ids, check.id);
    }
    catalog_subset_end(&checks);
    store_require_memory(change->txn, !ids->failed);
}

/* Removes the checks that are listed in `ids`. The caller then removes their services. */
static void remove_checks(struct catalog_change *change, struct slice node,
                          const struct buffer *ids, const char *reason)
{
    struct reader it = reader_from(store_bytes(change->txn, ids));
    struct slice id;

    change->service_goes = true;
    while (strings_next(&it, &id)) {
        catalog_remove_check(change, node, id, reason);
    }
    change->service_goes = false;
}

static void catalog_remove_service(struct catalog_change *change, struct slice node,
                                   struct slice service_id)
{
    struct store_txn *txn = change->txn;
    struct catalog_key key, name_key;
    struct catalog_service service;
    struct catalog_name name;
    struct buffer checks = {0};

    if (!catalog_service_find(txn, node, service_id, &service)) {
        return;
    }
    const bool valid = catalog_key_begin(&key, node) && catalog_key_add(&key, service_id) &&
                       catalog_key_begin(&name_key, service.name) &&
                       catalog_key_add(&name_key, node) && catalog_key_add(&name_key, service_id);

    assert(valid); /* Only valid names are ever stored. */
    catalog_name_copy(&name, service.name);
    journal_see_service(txn, JOURNAL_SERVICE_REMOVED, &service);
    primary_note_instance(txn, &service);
    catalog_collect_checks(change, node, service_id, SIZE_MAX, &checks);
    remove_checks(change, node, &checks, "removed with its service");
    buffer_deinit(&checks);

    store_delete(txn, STORE_SERVICE, catalog_key_slice(&key));
    store_require(txn, store_delete(txn, STORE_SERVICE_NAME, catalog_key_slice(&name_key)));
    change->services = true;
    change->checks = true; /* Consul advances the checks index even if the service has no checks. */
    if (change->lost_count > 0) { /* Its checks may have been written under an earlier name. */
        change_note(change, STORE_TOPIC_SERVICE_CHECK, catalog_name_slice(&name));
    }
    catalog_change_touch_service(change, catalog_name_slice(&name));
}

void catalog_strip_node(struct catalog_change *change, struct slice node, struct slice except_id)
{
    struct buffer checks = {0}, services = {0};
    struct catalog_scan scan;
    struct catalog_check check;
    struct catalog_service service;
    struct slice id;

    catalog_checks_begin(&scan, change->txn, node);
    while (catalog_checks_next(&scan, &check)) {
        if (!slice_equal_nocase(check.id, except_id)) {
            buffer_put_string(&checks, check.id);
        }
    }
    catalog_scan_end(&scan);
    catalog_services_begin(&scan, change->txn, node);
    while (catalog_services_next(&scan, &service)) {
        buffer_put_string(&services, service.id);
    }
    catalog_scan_end(&scan);

    /* Remove the checks first, so that the node is the cause that the sessions record. */
    remove_checks(change, node, &checks, "removed with its node");
    struct reader it = reader_from(store_bytes(change->txn, &services));

    while (strings_next(&it, &id)) {
        catalog_remove_service(change, node, id);
    }
    buffer_deinit(&checks);
    buffer_deinit(&services);
}

void catalog_remove_node(struct catalog_change *change, struct slice node)
{
    struct store_txn *txn = change->txn;
    struct catalog_key key, id_key;
    struct catalog_node found;

    if (!catalog_key_begin(&key, node) || !catalog_node_find(txn, node, &found)) {
        return;
    }
    const bool has_id = catalog_key_begin(&id_key, found.id);

    assert(change->lost_count == 0); /* Removing a node is always the first step of a change. */
    /* End the sessions first, so that the recorded cause is the removal of the node and not the
     * removal of a check. */
    catalog_change_end_sessions(change, node, false);
    catalog_strip_node(change, node, SLICE_EMPTY);
    /* Empty the list of removed checks, whose purpose is to invalidate the sessions that depend on
     * them. This node's sessions have already ended. If the same write goes on to change another
     * node, as a rename does, the check IDs must not be matched against that node's sessions. */
    buffer_clear(&change->lost);
    change->lost_count = 0;
    coordinate_remove(txn, change->index, node);
    if (has_id) {
        store_require(txn, store_delete(txn, STORE_NODE_ID, catalog_key_slice(&id_key)));
    }
    store_delete(txn, STORE_NODE, catalog_key_slice(&key));
    /* There is no need to set node_wide, because removing each service has already advanced that
     * service's index. */
    change->nodes = true;
}

void catalog_touch_instance(struct store_txn *txn, uint64_t index, struct slice node,
                            struct slice service)
{
    struct catalog_change change;
    struct buffer ended = {0};

    catalog_change_init(&change, txn, index, (struct session_stamp){0}, &ended);
    change.services = true;
    catalog_change_touch_service(&change, service);
    catalog_change_finish(&change, node);
    catalog_change_deinit(&change);
    assert(ended.size == 0); /* No session can have ended, because no check has changed. */
}

void catalog_touch_checks(struct store_txn *txn, uint64_t index, struct slice node,
                          struct slice service_id)
{
    struct catalog_change change;
    struct catalog_subset checks;
    struct catalog_check check;
    struct buffer ended = {0}; /* It stays empty, as in catalog_touch_instance. */

    catalog_change_init(&change, txn, index, (struct session_stamp){0}, &ended);
    catalog_subset_of_service(&checks, txn, node, service_id);
    while (catalog_subset_next(&checks, &check)) {
        catalog_change_note_check(&change, &check);
        change.checks = true;
    }
    catalog_subset_end(&checks);
    catalog_change_finish(&change, node);
    catalog_change_deinit(&change);
}

void catalog_deregister(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                        struct slice node, struct slice service_id, struct slice check_id,
                        struct buffer *ended)
{
    struct catalog_change change;

    catalog_change_init(&change, txn, index, stamp, ended);
    if (service_id.size > 0) {
        catalog_remove_service(&change, node, service_id);
    } else if (check_id.size > 0) {
        catalog_remove_check(&change, node, check_id, "removed");
    } else {
        catalog_remove_node(&change, node);
    }
    catalog_change_finish(&change, node);
    catalog_change_deinit(&change);
}

bool catalog_ended_next(struct reader *it, struct uuid *id, struct slice *cause)
{
    if (it->failed || it->at == it->end) {
        return false;
    }
    *id = reader_uuid(it);
    *cause = reader_string(it);
    return !it->failed;
}

bool catalog_node_is_retired(struct store_txn *txn, const struct catalog_node *node)
{
    struct catalog_check check;

    return node->id.size == 0 &&
           catalog_check_find(txn, node->name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) &&
           slice_equal(check.output, CATALOG_RETIRED_OUTPUT);
}
