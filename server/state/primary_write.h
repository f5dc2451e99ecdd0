#ifndef SERVER_STATE_PRIMARY_WRITE_H
#define SERVER_STATE_PRIMARY_WRITE_H

/* Implements the rule that only the member holding a Patroni leader key is listed as the primary.
 * As part of the state machine, it maintains "ties": records that link a service instance to its
 * cluster's leader key (kv/catalog/primary.h).
 *
 * Nothing here writes to the store before primary_switch has turned the rule on. Functions
 * that return int return an enum store_error, after which the caller must abort the transaction. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/catalog/primary.h"
#include "server/state/journal.h"

/* A callback that logs a JOURNAL_PRIMARY_* event, such as an instance no longer being listed as the
 * primary. The tie is borrowed for the call. */
typedef void (*primary_report)(enum journal_kind kind, const struct primary_tie *tie);

/* The transaction and the index of the command that is being applied. */
struct primary_write {
    struct store_txn *txn;
    uint64_t index;
    primary_report report; /* May be NULL. */
};

/* Records in `txn` that a service instance is about to be written or removed, so that
 * primary_follow updates its tie to a Patroni leader key. Does nothing if the instance cannot have
 * a tie. */
void primary_note_instance(struct store_txn *txn, const struct catalog_service *service);
/* Updates the ties between service instances and Patroni leader keys to match the changes that a
 * command has made. `mark` is what store_changes_mark returned before the command ran. */
int primary_follow(const struct primary_write *write, size_t mark);

/* Turns on or off the rule that only the holder of a Patroni leader key is listed as the primary.
 * Turning it on creates ties for the existing instances. Turning it off removes all ties. */
int primary_switch(const struct primary_write *write, bool on);
/* Recomputes all ties between service instances and Patroni leader keys from the KV store and the
 * catalog. Call it after a restore. */
int primary_rebuild(const struct primary_write *write);
/* Returns true if a STORE_PRIMARY record from a backup is well-formed. */
bool primary_record_valid(struct slice key, struct slice value);

/* The Raft leader's finding about a Patroni primary whose node has failed in gossip: `kept` is true
 * if the primary still renews the session that holds its leader key. */
struct primary_keep {
    struct slice node;
    struct slice service_id;
    struct uuid session;
    /* The ModifyIndex of the node's critical serfHealth check when the Raft leader made the
     * finding. */
    uint64_t check_index;
    bool kept;
};
/* Sets or clears the instance's PRIMARY_KEPT flag, which makes the instance count as healthy
 * despite a critical serfHealth check. Changes nothing if `keep` is out of date, because it refers
 * to another session or to an earlier failure of the node. */
int primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep);

/* Marks a lock operation whose client may not write the service that the locked Patroni member key
 * describes (primary_trusts is false). The server that accepts the operation puts this value in the
 * compare-and-set index. A lock has no other use for that field. */
#define PRIMARY_LOCK_UNTRUSTED UINT64_MAX
/* Returns false if `key` is a Patroni member key for a service that the caller may not write.
 * Locking a member key ties the member's service instance to a leader key. Without this check,
 * anyone who may write some keys could tie an instance to a leader key of their own, and so hide
 * the instance. Also returns false if the state in `txn` cannot be read or does not have the
 * session. */
bool primary_trusts(struct store_txn *txn, const struct caller *caller, struct slice key,
                    const struct uuid *session);
/* Call this after granting a lock on `key`. If the key is a Patroni member key, stores whether it
 * may tie a service instance to a leader key. It may not if `cas`, the operation's compare-and-set
 * index, is PRIMARY_LOCK_UNTRUSTED. */
int primary_lock_granted(struct store_txn *txn, struct slice key, uint64_t cas);
/* Returns true if `key` has the form of a Patroni member key, PREFIX/members/NAME. For other keys,
 * primary_trusts always returns true. */
bool primary_is_member_key(struct slice key);

#endif
