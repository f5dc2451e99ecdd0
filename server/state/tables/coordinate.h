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
 * false if the node has none. */
bool coordinate_find(struct store_txn *txn, struct slice node, struct coordinate *out);
/* Returns the index of the coordinate table, or 0 if it has never changed. */
uint64_t coordinate_index(struct store_txn *txn);

/* Begins a scan of all coordinates in order of node name. The caller must call catalog_scan_end. */
void coordinates_begin(struct catalog_scan *scan, struct store_txn *txn);
/* Reads the next coordinate, which borrows from the transaction. Returns false at the end. */
bool coordinates_next(struct catalog_scan *scan, struct coordinate *out);

/* Returns true if `batch` consists of at most COORDINATE_BATCH_MAX valid records, each a u32 size
 * followed by the output of coordinate_encode. */
bool coordinates_valid(struct slice batch);
/* Stores a valid batch. As in Consul, it skips nodes that are not registered. */
void coordinates_apply(struct store_txn *txn, uint64_t index, struct slice batch);
/* Removes a node's coordinate, if it has one. */
void coordinate_remove(struct store_txn *txn, uint64_t index, struct slice node);

#endif
