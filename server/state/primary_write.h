#ifndef SERVER_STATE_PRIMARY_WRITE_H
#define SERVER_STATE_PRIMARY_WRITE_H

/* Maintains the ties of kv/catalog/primary.h as part of the state machine. Nothing here writes to
 * the store before primary_switch has turned the rule on, so servers that do not know the rule keep
 * the same state until then. Functions that return int return an enum store_error, after which the
 * caller must abort the transaction. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/catalog/primary.h"
#include "server/state/journal.h"

/* Reports a JOURNAL_PRIMARY_* event for the log. The tie is borrowed for the call. */
typedef void (*primary_report)(enum journal_kind kind, const struct primary_tie *tie);

/* The command that is being applied. */
struct primary_write {
    struct store_txn *txn;
    uint64_t index;
    primary_report report; /* May be NULL. */
};

/* Notes that an instance is about to be written or removed, if its tie could be affected. */
void primary_note_instance(struct store_txn *txn, const struct catalog_service *service);
/* Updates the ties after a command. `mark` is the result of store_changes_mark before it. */
int primary_follow(const struct primary_write *write, size_t mark);

/* Turns the rule on, which ties the existing instances, or off, which removes all ties. */
int primary_switch(const struct primary_write *write, bool on);
/* Makes the ties agree with the keys and the catalog after a restore. */
int primary_rebuild(const struct primary_write *write);
/* Returns true if a STORE_PRIMARY record from a backup is well-formed. */
bool primary_record_valid(struct slice key, struct slice value);

/* The leader's finding on whether a holder whose node has failed still renews its session. */
struct primary_keep {
    struct slice node;
    struct slice service_id;
    struct uuid session;
    uint64_t check_index; /* The ModifyIndex of the critical serfHealth check that it saw. */
    bool kept;
};
/* Sets or clears PRIMARY_KEPT. A finding about another session or failure changes nothing. */
int primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep);

/* A lock operation has no use for its compare-and-set index. The server that accepts the operation
 * stores this value there if primary_trusts is false, and older servers ignore it. */
#define PRIMARY_LOCK_UNTRUSTED UINT64_MAX
/* Returns false if locking `key` could tie an instance that the caller may not write. Otherwise,
 * anyone who may write some keys could tie an instance to a leader key of their own and hide it.
 * Also returns false if the state in `txn` cannot be read or does not have the session. */
bool primary_trusts(struct store_txn *txn, const struct caller *caller, struct slice key,
                    const struct uuid *session);
/* Records whether the lock that was just granted on `key` was trusted. `cas` is the operation's
 * compare-and-set index. */
int primary_lock_granted(struct store_txn *txn, struct slice key, uint64_t cas);
/* Returns true if `key` has the form of a member key. For other keys, primary_trusts is true. */
bool primary_is_member_key(struct slice key);

#endif
