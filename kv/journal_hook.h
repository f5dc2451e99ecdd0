#ifndef KV_JOURNAL_HOOK_H
#define KV_JOURNAL_HOOK_H

/* A callback through which the KV and session code reports lock events during a transaction. The
 * journal, which records the history of locks, is implemented in a higher layer. This hook lets the
 * journal see every change of a lock's holder. */

#include "kv/store.h"
#include "kv/util/uuid.h"

enum journal_hook_event {
    /* The first five events concern the lock on a KV key, which the callback receives as `name`. */
    JOURNAL_HOOK_ACQUIRED,
    JOURNAL_HOOK_RELEASED,
    JOURNAL_HOOK_DELETED,
    JOURNAL_HOOK_REFUSED, /* An acquire failed because another session holds the key. */
    JOURNAL_HOOK_DELAYED, /* An acquire failed because of the key's lock-delay. */

    JOURNAL_HOOK_SESSION_CREATED,
    /* The session is about to be destroyed, but is still stored. Events for its locks follow.
     * `name` is the check that invalidates the session, or is empty if no check is the cause. */
    JOURNAL_HOOK_SESSION_ENDS,
};

struct journal_hook {
    /* Called for each event. The arguments are borrowed for the call. The callback may read the
     * transaction, but must not write to it. */
    void (*on_event)(struct store_txn *txn, enum journal_hook_event event,
                     const struct uuid *session, struct slice name);
};

/* Reports an event to the transaction's journal hook, if it has one. */
static inline void journal_hook_notify(struct store_txn *txn, enum journal_hook_event event,
                                       const struct uuid *session, struct slice name)
{
    if (txn->journal_hook != NULL) {
        txn->journal_hook->on_event(txn, event, session, name);
    }
}

#endif
