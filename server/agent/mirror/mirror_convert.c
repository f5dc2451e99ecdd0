/* Converts a DNS mirror that version 0.9.0 has saved.
 *
 * There, an instance's tags and own checks already show its view. The rest of the view is a marker
 * in the service's `extra`, and the facts are the name of a passing check. */

#include "server/agent/mirror/mirror_convert.h"

#include "kv/util/macros.h"
#include "server/cluster/feed/feed_record.h"

#define FACTS_ID_PREFIX "_patroni_tie:"
#define MARK_PREFIX SLICE_LITERAL("mirror ")

static const struct {
    const char *text;
    bool kept, lagging;
} markers[] = {
    {"{\"HoldsLeaderLock\":true}", true, false},
    {"{\"LaggingReplica\":true}", false, true},
    {"{\"HoldsLeaderLock\":true,\"LaggingReplica\":true}", true, true},
};

struct facts_id {
    char text[sizeof(FACTS_ID_PREFIX) + PRIMARY_ID_BYTES_MAX];
};

/* primary_concerns must be true for `service`. */
static struct slice facts_id(struct facts_id *id, const struct catalog_service *service)
{
    const size_t head = strlen(FACTS_ID_PREFIX);

    assert(head + service->id.size <= sizeof(id->text));
    memcpy(id->text, FACTS_ID_PREFIX, head);
    memcpy(id->text + head, service->id.data, service->id.size);
    return slice_from(id->text, head + service->id.size);
}

/* Moves the marker into the view. */
static void marker_take(struct feed_record *record)
{
    struct catalog_service *service = &record->registration.service;

    for (size_t i = 0; i < ARRAY_COUNT(markers); i++) {
        if (slice_equal(service->extra, slice_from_text(markers[i].text))) {
            record->view.ignores_node_failure = markers[i].kept;
            record->view.hides_replica_tag = markers[i].lagging;
            service->extra = SLICE_EMPTY;
        }
    }
}

/* Gives the marks of 0.9.0 the prefix of this version. */
static void marks_convert(struct store_txn *txn, struct slice mark_prefix)
{
    struct store_visit visit;
    struct buffer moved = {0};
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_SETTING, MARK_PREFIX);
    while (store_visit_next(&visit, &key, &value)) {
        buffer_clear(&moved);
        buffer_append_slice(&moved, mark_prefix);
        buffer_append(&moved, key.data + MARK_PREFIX.size, key.size - MARK_PREFIX.size);
        store_delete(txn, STORE_SETTING, key);
        store_put(txn, STORE_SETTING, store_bytes(txn, &moved), value);
    }
    store_visit_end(&visit);
    buffer_deinit(&moved);
}

/* The marker and the check stay without effect until a server's first response replaces them. */
static void service_convert(struct store_txn *txn, uint64_t index, struct slice value)
{
    struct feed_record record = {0};
    struct catalog_service *service = &record.registration.service;
    struct catalog_check check;
    struct facts_id id;

    if (!store_require(txn, catalog_service_decode(value, service)) || !primary_concerns(service)) {
        return;
    }
    record.registration.node.name = service->node;
    record.has_facts = catalog_check_find(txn, service->node, facts_id(&id, service), &check) &&
                       tie_facts_decode(check.name, &record.facts);
    marker_take(&record);
    feed_record_store(txn, index, &record);
}

void mirror_convert(struct store_txn *txn, uint64_t index, struct slice mark_prefix)
{
    struct store_visit visit;
    struct slice key, value;

    marks_convert(txn, mark_prefix);
    store_visit_begin(&visit, txn, STORE_SERVICE, SLICE_EMPTY);
    while (store_visit_next(&visit, &key, &value)) {
        service_convert(txn, index, value);
    }
    store_visit_end(&visit);
}
