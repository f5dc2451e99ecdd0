/* Storage of network coordinates. */

#include "server/state/tables/coordinate.h"

#include <assert.h>

#include "server/state/tables/catalog_change.h"

#define COORDINATE_INDEX_NAME SLICE_LITERAL("coordinates")

/* --- reading --- */

int coordinate_get(struct store_txn *txn, struct slice node, struct coordinate *out)
{
    struct catalog_key key;
    struct slice record;

    if (!catalog_key_begin(&key, node)) {
        return STORE_ENOTFOUND;
    }
    const int rc = store_get(txn, STORE_COORDINATE, catalog_key_slice(&key), &record);

    if (rc != 0) {
        return rc;
    }
    return coordinate_decode(record, out) ? STORE_OK : STORE_ECORRUPT;
}

int coordinate_index(struct store_txn *txn, uint64_t *index)
{
    return store_index_get(txn, COORDINATE_INDEX_NAME, index);
}

int coordinates_begin(struct catalog_scan *scan, struct store_txn *txn)
{
    return catalog_scan_begin(scan, txn, STORE_COORDINATE, SLICE_EMPTY);
}

int coordinates_next(struct catalog_scan *scan, struct coordinate *out)
{
    struct slice key;
    struct slice record;
    const int rc = catalog_scan_next(scan, &key, &record);

    if (rc != 0) {
        return rc;
    }
    return coordinate_decode(record, out) ? STORE_OK : STORE_ECORRUPT;
}

/* --- writing --- */

static int coordinates_changed(struct store_txn *txn, uint64_t index)
{
    const int rc = store_index_set(txn, COORDINATE_INDEX_NAME, index);

    if (rc == 0) {
        store_note(txn, STORE_TOPIC_COORDINATE, SLICE_EMPTY);
    }
    return rc;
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

int coordinates_apply(struct store_txn *txn, uint64_t index, struct slice batch)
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
        int rc = catalog_node_get(txn, coordinate.node, &node);
        if (rc == STORE_ENOTFOUND) {
            continue; /* The node has been removed or was never registered. */
        }
        if (rc == 0) {
            const bool valid = catalog_key_begin(&key, coordinate.node);
            assert(valid); /* The lookup above succeeded with this name. */
            rc = store_put(txn, STORE_COORDINATE, catalog_key_slice(&key), record);
        }
        if (rc != 0) {
            return rc;
        }
        changed = true;
    }
    return changed ? coordinates_changed(txn, index) : 0;
}

int coordinate_remove(struct store_txn *txn, uint64_t index, struct slice node)
{
    struct catalog_key key;

    if (!catalog_key_begin(&key, node)) {
        return 0;
    }
    const int rc = store_delete(txn, STORE_COORDINATE, catalog_key_slice(&key));

    if (rc == STORE_ENOTFOUND) {
        return 0;
    }
    if (rc != 0) {
        return rc;
    }
    return coordinates_changed(txn, index);
}
