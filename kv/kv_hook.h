#ifndef KV_KV_HOOK_H
#define KV_KV_HOOK_H

/* Callbacks through which a higher layer sees each change of a key, including the value that the
 * change destroys. */

#include "kv/store.h"

/* `key` is borrowed for the call. A callback may read all tables, and write those that the KV and
 * session code does not use. */
struct kv_hook {
    void (*before)(struct store_txn *txn, struct slice key);
    void (*after)(struct store_txn *txn, struct slice key, bool deleted);
};

static inline void kv_hook_before(struct store_txn *txn, struct slice key)
{
    if (txn->kv_hook != NULL) {
        txn->kv_hook->before(txn, key);
    }
}

static inline void kv_hook_after(struct store_txn *txn, struct slice key, bool deleted)
{
    if (txn->kv_hook != NULL) {
        txn->kv_hook->after(txn, key, deleted);
    }
}

#endif
