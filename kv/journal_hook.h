#ifndef KV_JOURNAL_HOOK_H
#define KV_JOURNAL_HOOK_H

/* The rules of keys and sessions tell a transaction's witness what becomes of locks. That is how
 * the journal, which lies above them, misses no way in which a lock can change hands. */

#include "kv/store.h"
#include "kv/util/uuid.h"

enum journal_hook_event {
    /* With these `name` is the key. */
    JOURNAL_HOOK_ACQUIRED,
    JOURNAL_HOOK_RELEASED,
    JOURNAL_HOOK_DELETED,
    JOURNAL_HOOK_REFUSED, /* another session holds it */
    JOURNAL_HOOK_DELAYED, /* its lock-delay runs */

    JOURNAL_HOOK_SESSION_CREATED,
    /* Its locks follow, while it is still stored. `name`: the check that ends it, or empty. */
    JOURNAL_HOOK_SESSION_ENDS,
};

struct journal_hook {
    /* Borrows its arguments. It may read the transaction, and must not write to it. */
    void (*on_event)(struct store_txn *txn, enum journal_hook_event event,
                     const struct uuid *session, struct slice name);
};

static inline void journal_hook_notify(struct store_txn *txn, enum journal_hook_event event,
                                       const struct uuid *session, struct slice name)
{
    if (txn->journal_hook != NULL) {
        txn->journal_hook->on_event(txn, event, session, name);
    }
}

#endif
