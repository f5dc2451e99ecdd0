#ifndef SERVER_STATE_TABLES_COORDINATE_H
#define SERVER_STATE_TABLES_COORDINATE_H

/* Stores the network coordinates that agents report to the servers. The `near` parameter uses them
 * to sort responses by distance. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/catalog/coordinate.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    /* Maximum number of coordinate updates in one command, as in Consul. */
    COORDINATE_BATCH_MAX = 128,
};

/* Looks up a node's coordinate, ignoring the case of the name. `out` borrows from `txn`. Returns
 * STORE_ENOTFOUND if the node has none. */
int coordinate_get(struct store_txn *txn, struct slice node, struct coordinate *out);
/* Gets the index of the coordinate table, or 0 if it has never changed. Returns 0 or a store
 * error. */
int coordinate_index(struct store_txn *txn, uint64_t *index);

/* Begins a scan of all coordinates in order of node name. On success, the caller must call
 * catalog_scan_end. Returns 0 or a store error. */
int coordinates_begin(struct catalog_scan *scan, struct store_txn *txn);
/* Reads the next coordinate, which borrows from the transaction. Returns STORE_ENOTFOUND at the
 * end. */
int coordinates_next(struct catalog_scan *scan, struct coordinate *out);

/* Returns true if `batch` consists of at most COORDINATE_BATCH_MAX valid records, each a u32 size
 * followed by the output of coordinate_encode. */
bool coordinates_valid(struct slice batch);
/* Stores a valid batch. As in Consul, it skips nodes that are not registered. Returns 0 or a store
 * error. */
int coordinates_apply(struct store_txn *txn, uint64_t index, struct slice batch);
/* Removes a node's coordinate, if it has one. Returns 0 or a store error. */
int coordinate_remove(struct store_txn *txn, uint64_t index, struct slice node);

#endif
