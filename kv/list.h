#ifndef KV_LIST_H
#define KV_LIST_H

/* Lists the entries or key names under a prefix, and computes the listing's X-Consul-Index
 * (Consul's KVS.List and KVS.ListKeys). A listing is read in steps, so that a long one does not
 * block the event loop. All steps must read the same snapshot of the store. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/kv.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    KV_LIST_COUNT_MAX = 2048, /* Maximum number of entries that one step of a listing reads. */
    /* Maximum number of tombstones that one step of a listing reads. */
    KV_LIST_TOMBSTONES_MAX = 8192,
};

/* The state of one step of a listing. */
struct kv_list {
    struct kv_scan scan;
    struct slice prefix;
    struct slice key; /* The key of the last entry read; borrowed from the scan. */
    size_t count;
    bool listed; /* All entries have been read. */
};

/* Begins one step of a listing. `last` holds the position where the previous step ended, and is
 * empty for the first step. `prefix` is borrowed until the caller calls kv_list_end. */
void kv_list_begin(struct kv_list *list, struct store_txn *txn, struct slice prefix,
                   struct buffer *last);
/* Reads the next entry, and raises `*index` to the entry's ModifyIndex if that is higher. Returns
 * false at the end of the listing. */
bool kv_list_next(struct kv_list *list, struct kv_entry *entry, uint64_t *index);
/* Returns true if the step has read KV_LIST_COUNT_MAX entries and should end. */
bool kv_list_full(const struct kv_list *list);
/* Ends the step and saves the position for the next step in `last`. Returns true if all entries
 * have been read. The caller then continues with kv_list_index. */
bool kv_list_end(struct kv_list *list, struct buffer *last);

/* Runs one step of finishing the listing's X-Consul-Index in `*index`, after all entries have been
 * read. It raises `*index` to that of the latest deletion under the prefix. Call it repeatedly with
 * the same `last` until it returns true. */
bool kv_list_index(struct store_txn *txn, struct slice prefix, struct buffer *last,
                   uint64_t *index);

/* Computes the name under which `key` appears in a listing of keys. The name ends with the first
 * separator after the prefix. Without such a separator, the name is the whole key. Stores the
 * result in `name`, which must be empty before the first call. Returns false if the name is the
 * same as in the previous call, so that the caller can skip duplicates. */
bool kv_list_name(struct buffer *name, struct slice key, struct slice prefix,
                  struct slice separator);

#endif
