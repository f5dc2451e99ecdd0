#ifndef KV_WITNESS_H
#define KV_WITNESS_H

/* The rules of keys and sessions tell a transaction's witness what becomes of locks. That is how
 * the journal, which lies above them, misses no way in which a lock can change hands. */

#include "kv/store.h"
#include "kv/util/uuid.h"

enum witness_event {
    /* With these `name` is the key. */
    WITNESS_ACQUIRED,
    WITNESS_RELEASED,
    WITNESS_DELETED,
    WITNESS_REFUSED, /* another session holds it */
    WITNESS_DELAYED, /* its lock-delay runs */

    WITNESS_SESSION_CREATED,
    /* Its locks follow, while it is still stored. `name`: the check that ends it, or empty. */
    WITNESS_SESSION_ENDS,
};

struct witness {
    /* Borrows its arguments. It may read the transaction, and must not write to it. */
    void (*see)(struct store_txn *txn, enum witness_event event, const struct uuid *session,
                struct slice name);
};

static inline void witness_tell(struct store_txn *txn, enum witness_event event,
                                const struct uuid *session, struct slice name)
{
    if (txn->witness != NULL) {
        txn->witness->see(txn, event, session, name);
    }
}

#endif
