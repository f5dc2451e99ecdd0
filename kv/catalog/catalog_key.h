#ifndef KV_CATALOG_CATALOG_KEY_H
#define KV_CATALOG_CATALOG_KEY_H

/* The layout of the catalog in the store: composite keys, scans over them, and the names of the
 * index records. It is shared by the catalog's readers and by its writers in server/state. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/catalog.h"

/* Maximum size of a catalog key: a service name, a node name and a service ID, separated by
 * NULs. */
enum { CATALOG_KEY_BYTES_MAX = 3 * CATALOG_NAME_BYTES_MAX + 2 };

/* A key made of lower-case parts that are separated by NULs. Reads must not allocate, so the key
 * has a fixed size and can live on the stack. */
struct catalog_key {
    size_t size;
    char data[CATALOG_KEY_BYTES_MAX];
};

/* Returns true if `name` can be part of a key. It must have 1 to CATALOG_NAME_BYTES_MAX bytes and
 * must not contain a NUL, which separates the parts. */
bool catalog_name_valid(struct slice name);
/* Starts a key with `name` in lower case. Returns false if the name is invalid, in which case no
 * record can have that key. */
bool catalog_key_begin(struct catalog_key *key, struct slice name);
/* Appends a NUL and `name` in lower case to the key. Returns false if the name is invalid. */
bool catalog_key_add(struct catalog_key *key, struct slice name);
/* Returns the key's bytes, borrowed from `key`. */
struct slice catalog_key_slice(const struct catalog_key *key);

/* A copy of a name that must outlive the record it was read from. */
struct catalog_name {
    size_t size;
    char data[CATALOG_NAME_BYTES_MAX];
};
/* Copies `name`, which must have at most CATALOG_NAME_BYTES_MAX bytes. */
void catalog_name_copy(struct catalog_name *copy, struct slice name);
/* Returns the name's bytes, borrowed from `name`. */
struct slice catalog_name_slice(const struct catalog_name *name);

/* Begins a scan of the records in `table` whose first key part is `name`, or of all records if
 * `name` is empty. An invalid name matches nothing. The caller must call catalog_scan_end. */
void catalog_scan_begin(struct catalog_scan *scan, struct store_txn *txn, enum store_table table,
                        struct slice name);
/* Reads the next record without decoding it, like store_scan_next. */
bool catalog_scan_next(struct catalog_scan *scan, struct slice *key, struct slice *value);

/* The derived key of a group's member is a prefix of this size, followed by the record's key. */
enum { CATALOG_GROUP_BYTES = 1 + sizeof(uint32_t) };
/* Starts a key with that prefix, and appends `member`, which is a record's key or the start of one.
 * Returns the key, borrowed from `key`. */
struct slice catalog_group_key(struct catalog_key *key, struct catalog_group group,
                               struct slice member);
/* Appends that key to `keys`, for a store_derive_fn. */
void catalog_group_derive(struct buffer *keys, struct catalog_group group, struct slice member);
/* Each service has a derived key with this first part, followed by its name (string) and its tags
 * (strings). A key for each tag would repeat the name, and could be 200 times the record's size.
 * If a tie could hide one of the tags, the instance's node and ID (strings) follow. */
#define CATALOG_TAGS SLICE_LITERAL("t")

/* Keys of the records in STORE_INDEX that hold the Raft index of the last change to each catalog
 * table. The last one holds the index at which a service most recently lost its last instance. */
#define CATALOG_INDEX_NODES SLICE_LITERAL("nodes")
#define CATALOG_INDEX_SERVICES SLICE_LITERAL("services")
#define CATALOG_INDEX_CHECKS SLICE_LITERAL("checks")
#define CATALOG_INDEX_EXTINCTION SLICE_LITERAL("service_last_extinction")
/* Key of a record that lists the nodes that changed recently, so that the DNS caches can
 * reread only those nodes. It is in STORE_META because it is not replicated. The record starts with
 * catalog_index_all (u64). The changes follow, newest first, each as that
 * index before the change (u64) and the node name (string). The record may be truncated at any
 * byte. */
#define CATALOG_RECENT_CHANGES SLICE_LITERAL("recent-changes")
/* Returns a reader over the list of recent changes (CATALOG_RECENT_CHANGES), borrowed from the
 * transaction. `index` is the current catalog_index_all. The reader is empty if the
 * list was written for a different index and is therefore outdated, as happens after a snapshot
 * restore. */
struct reader catalog_recent_changes_at(struct store_txn *txn, uint64_t index);
/* Each service that has instances has a record in STORE_INDEX with the Raft index of its last
 * change. The record's key is this prefix followed by the lower-case service name. */
#define CATALOG_INDEX_SERVICE_PREFIX SLICE_LITERAL("service.")
/* Builds the name of a service's STORE_INDEX record. Returns false if the service name is
 * invalid. */
bool catalog_index_key(struct catalog_key *key, struct slice service);
/* Returns true if the service has at least one instance. */
bool catalog_service_has_instances(struct store_txn *txn, struct slice service);

#endif
