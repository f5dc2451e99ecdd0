/* Storage of network coordinates. */

#include "server/state/tables/coordinate.h"

#include <assert.h>

#include "server/state/tables/catalog_change.h"

#define COORDINATE_INDEX_NAME SLICE_LITERAL("coordinates")

/* --- reading --- */

bool coordinate_find(struct store_txn *txn, struct slice node, struct coordinate *out)
{
    struct catalog_key key;
    struct slice record;

    return catalog_key_begin(&key, node) &&
           store_find(txn, STORE_COORDINATE, catalog_key_slice(&key), &record) &&
           store_require(txn, coordinate_decode(record, out));
}

uint64_t coordinate_index(struct store_txn *txn)
{
    return store_index_get(txn, COORDINATE_INDEX_NAME);
}

void coordinates_begin(struct catalog_scan *scan, struct store_txn *txn)
{
    catalog_scan_begin(scan, txn, STORE_COORDINATE, SLICE_EMPTY);
}

bool coordinates_next(struct catalog_scan *scan, struct coordinate *out)
{
    struct slice key, record;

    return catalog_scan_next(scan, &key, &record) &&
           store_require(scan->scan.txn, coordinate_decode(record, out));
}

/* --- writing --- */

static void coordinates_changed(struct store_txn *txn, uint64_t index)
{
    store_index_set(txn, COORDINATE_INDEX_NAME, index);
    store_note(txn, STORE_TOPIC_COORDINATE, SLICE_EMPTY);
}

bool coordinates_valid(struct slice batch)
{
    struct reader reader = reader_from(batch);
    struct coordinate coordinate;

    for (size_t i = 0; i < COORDINATE_BATCH_MAX; i++) {
        if (reader_done(&reader)) {
            return true;
        }
        const struct slice record = reader_string(&reader);
        if (reader.failed || !coordinate_decode(record, &coordinate)) {
            return false;
        }
    }
    return reader_done(&reader);
}

void coordinates_apply(struct store_txn *txn, uint64_t index, struct slice batch)
{
    struct reader reader = reader_from(batch);
    bool changed = false;

    while (!reader_done(&reader)) {
        const struct slice record = reader_string(&reader);
        struct coordinate coordinate;
        struct catalog_node node;
        struct catalog_key key;
        const bool decoded = coordinate_decode(record, &coordinate);

        assert(decoded); /* Guaranteed by coordinates_valid. */
        if (catalog_key_begin(&key, coordinate.node) &&
            catalog_node_find(txn, coordinate.node, &node)) {
            store_put(txn, STORE_COORDINATE, catalog_key_slice(&key), record);
            changed = true;
        }
    }
    if (changed) {
        coordinates_changed(txn, index);
    }
}

void coordinate_remove(struct store_txn *txn, uint64_t index, struct slice node)
{
    struct catalog_key key;

    if (!catalog_key_begin(&key, node)) {
        return;
    }
    if (store_delete(txn, STORE_COORDINATE, catalog_key_slice(&key))) {
        coordinates_changed(txn, index);
    }
}
