#ifndef KV_LIST_H
#define KV_LIST_H

/* Listings of the entries below a prefix, or of their names, and the index that such a listing has
 * (Consul's KVS.List and KVS.ListKeys). They are read in steps, so that a long one never holds up
 * the caller's loop. All steps read the same state. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/kv.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    KV_LIST_COUNT_MAX = 2048,      /* entries that one step reads, */
    KV_LIST_TOMBSTONES_MAX = 8192, /* and tombstones */
};

/* One step through the entries. */
struct kv_list {
    struct kv_scan scan;
    struct slice prefix;
    struct slice key; /* of the last entry; borrowed from the scan */
    size_t count;
};

/* Begins a step: at the first entry below `prefix` with an empty `last`, else where the step before
 * it ended. Unless it fails, kv_list_end must follow. */
int kv_list_begin(struct kv_list *list, struct store_txn *txn, struct slice prefix,
                  struct buffer *last);
/* Reads the next entry, and raises `*index` to its ModifyIndex. STORE_ENOTFOUND at the end. */
int kv_list_next(struct kv_list *list, struct kv_entry *entry, uint64_t *index);
/* Whether the step has read as many entries as it may. */
bool kv_list_full(const struct kv_list *list);
/* Ends the step, and leaves in `last` where the next one goes on. `rc` is what kv_list_next
 * returned last: after STORE_ENOTFOUND `*listed` is set, and kv_list_index follows. Returns 0 or an
 * error. */
int kv_list_end(struct kv_list *list, int rc, struct buffer *last, bool *listed);

/* When all entries are listed: one step of raising `*index` to that of the whole listing, which
 * deletions below the prefix count for, too. `*done`: that was the last step. */
int kv_list_index(struct store_txn *txn, struct slice prefix, struct buffer *last, uint64_t *index,
                  bool *done);

/* The name of `key` in a listing of names: it ends with the first separator behind the prefix, if
 * there is one. Keeps it in `name`, which is empty before the first one. False: `name` had it
 * already, since many keys may be cut to the same name, one after the other. */
bool kv_list_name(struct buffer *name, struct slice key, struct slice prefix,
                  struct slice separator);

#endif
