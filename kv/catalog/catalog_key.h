#ifndef KV_CATALOG_CATALOG_KEY_H
#define KV_CATALOG_CATALOG_KEY_H

/* The layout of the catalog in the store: composed keys, scans over them, and the names of the
 * index records. The catalog's readers and its writers in server/state share these. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/catalog.h"

/* Service name, node, service id, and a NUL after each of the first two. */
enum { CATALOG_KEY_BYTES_MAX = 3 * CATALOG_NAME_BYTES_MAX + 2 };

/* Lower-case parts with a NUL between them. On the stack: reading must not allocate. */
struct catalog_key {
    size_t size;
    char data[CATALOG_KEY_BYTES_MAX];
};

/* Whether a name can be part of a key: not empty, not too long, and without a NUL, which would let
 * it reach into the next part. */
bool catalog_name_valid(struct slice name);
/* Starts a key. False when `name` is not valid: no record can have that key. */
bool catalog_key_begin(struct catalog_key *key, struct slice name);
/* Adds a NUL and a part. */
bool catalog_key_add(struct catalog_key *key, struct slice name);
struct slice catalog_key_slice(const struct catalog_key *key);

/* A name that must outlive the record it was read from. */
struct catalog_name {
    size_t size;
    char data[CATALOG_NAME_BYTES_MAX];
};
void catalog_name_copy(struct catalog_name *copy, struct slice name);
struct slice catalog_name_slice(const struct catalog_name *name);

/* Scans a table of keys as above: the records whose key begins with `name` and a NUL, or all with
 * an empty name. As catalog.h's scans otherwise. */
int catalog_scan_begin(struct catalog_scan *scan, struct store_txn *txn, enum store_table table,
                       struct slice name);
int catalog_scan_next(struct catalog_scan *scan, struct slice *key, struct slice *value);

/* Names in STORE_INDEX. */
#define CATALOG_INDEX_NODES SLICE_LITERAL("nodes")
#define CATALOG_INDEX_SERVICES SLICE_LITERAL("services")
#define CATALOG_INDEX_CHECKS SLICE_LITERAL("checks")
#define CATALOG_INDEX_EXTINCTION SLICE_LITERAL("service_last_extinction")
/* In STORE_META, since only this server's caches need it: the checks' index (u64); then for each
 * change, newest first, the index before it (u64) and its node (string). Cut off anywhere. */
#define CATALOG_RECENT_CHECKS SLICE_LITERAL("recent-checks")
/* The changes of that record; none if it does not end at `index`, as after a restore. */
struct reader catalog_recent_checks_at(struct store_txn *txn, uint64_t index);
/* One per service name that has instances: "service.", lower-case name. */
#define CATALOG_INDEX_SERVICE_PREFIX SLICE_LITERAL("service.")
bool catalog_index_key(struct catalog_key *key, struct slice service);
/* STORE_ENOTFOUND when no service has that name. */
int catalog_service_exists(struct store_txn *txn, struct slice service);

#endif
