#ifndef SERVER_STATE_PRIMARY_PRIMARY_WRITE_H
#define SERVER_STATE_PRIMARY_PRIMARY_WRITE_H

/* Implements the rule that only the member holding a Patroni leader key is listed as the primary.
 * As part of the state machine, it maintains "ties": records that link a service instance to its
 * cluster's leader key (kv/catalog/primary.h).
 *
 * Nothing here writes to the store before primary_switch has turned the rule on. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/catalog/primary.h"
#include "server/state/tables/journal.h"

/* A callback that logs a JOURNAL_PRIMARY_* event, such as an instance no longer being listed as the
 * primary. The tie is borrowed for the call. A failed transaction reports nothing. */
typedef void (*primary_report)(enum journal_kind kind, const struct primary_tie *tie);

/* The transaction and the index of the command that is being applied. */
struct primary_write {
    struct store_txn *txn;
    uint64_t index;
    primary_report report; /* May be NULL. */
};

/* Updates the ties of both kinds (kv/catalog/primary.h and readers.h) to match the changes that a
 * command has made. `mark` is what store_changes_mark returned before the command ran. */
void primary_follow(const struct primary_write *write, size_t mark);

/* Turns on or off the rule that only the holder of a Patroni leader key is listed as the primary.
 * Turning it on creates ties for the existing instances. Turning it off removes all ties. */
void primary_switch(const struct primary_write *write, bool on);
/* Recomputes all ties between service instances and Patroni leader keys from the KV store and the
 * catalog. Call it after a restore. */
void primary_rebuild(const struct primary_write *write);
/* Returns true if a STORE_PRIMARY record from a backup is well-formed. */
bool primary_record_valid(struct slice key, struct slice value);

/* --- removed nodes --- */

/* The name of a substitute node is that of the removed node, followed by this suffix. */
#define PRIMARY_SUBSTITUTE_SUFFIX SLICE_LITERAL("-removed")

/* Must be called before `node` loses its services because its agent is gone. Remembers the ties on
 * the node, so that they apply again if the agent returns. Appends to `moving`, as packed strings,
 * the service IDs of the members that are still running without that agent. The caller must copy
 * those instances to the node whose name is appended to `substitute`, because Patroni will not
 * register them again. `retires` means that no agent takes the node over, and that it keeps the
 * sessions that depend only on their TTL. `node` must not borrow from the store. */
void primary_node_departs(struct store_txn *txn, uint64_t index, struct slice node, bool retires,
                          struct buffer *substitute, struct buffer *moving);
/* Returns true if `node` is a substitute node with an instance that its member still needs. Appends
 * the IDs of a substitute node's other instances to `obsolete`, as packed strings. */
bool primary_node_review(struct store_txn *txn, struct slice node, struct buffer *obsolete);
/* Returns the Raft index at which a tied instance was removed together with its node, or 0 if that
 * tie is not remembered. */
uint64_t primary_removal_index(struct store_txn *txn, struct slice node, struct slice service_id);
/* Returns true if primary_expire would change anything at the Unix time `wall_ms`. */
bool primary_expiry_is_due(struct store_txn *txn, uint64_t wall_ms);
/* Gives the time `wall_ms` to the remembered ties that have none yet, and deletes those that are
 * older than PRIMARY_REMEMBERED_DAYS. The state machine has no clock, so the leader sends the time
 * in a command. */
void primary_expire(struct store_txn *txn, uint64_t wall_ms);

/* --- keeping an instance whose node or check has failed --- */

/* The Raft leader's finding about a tied instance whose node has failed in gossip: `kept` is true
 * if its member still renews the tie's session. */
struct primary_keep {
    struct slice node;
    struct slice service_id;
    struct uuid session;
    /* The ModifyIndex of the node's critical serfHealth check when the Raft leader made the
     * finding. */
    uint64_t check_index;
    bool kept;
    /* The finding is about the instance's unanswered checks instead, and sets or clears
     * PRIMARY_RENEWED. `check_index` is then that of struct primary_failures. This needs
     * FEATURE_LEVEL_0_9. */
    bool of_checks;
    /* The finding is about a holder's renewals instead. It sets PRIMARY_OVERDUE, or clears it if
     * `kept` is true. This needs FEATURE_LEVEL_1_3. */
    bool of_renewals;
};
/* Sets or clears the instance's flag PRIMARY_KEPT, which makes the instance
 * count as healthy despite a critical serfHealth check. Changes nothing if `keep` is out of date,
 * because it refers to another session or to an earlier failure of the node. */
void primary_keep_apply(const struct primary_write *write, const struct primary_keep *keep);

/* --- permissions --- */

/* Which instances the client that locks a Patroni member key may tie with it. The server that
 * accepts the request decides this, and the command carries the result. */
enum lock_trust {
    LOCK_TRUSTED, /* Nothing is restricted. */
    /* The client may write the instance on the session's node, but not the service that Patroni
     * would register elsewhere. */
    LOCK_TRUSTED_LOCALLY,
    LOCK_UNTRUSTED, /* The client may not write the service that the key describes. */
};
/* Returns the trust in a lock on `key` by `caller`. Locking a member key ties the member's service
 * instance to a leader key. Without this check, anyone who may write some keys could tie an
 * instance to a leader key of their own, and so hide the instance. The result is LOCK_UNTRUSTED if
 * `txn` does not have the session. After a store error, the result must not be proposed. */
enum lock_trust primary_lock_trust(struct store_txn *txn, const struct caller *caller,
                                   struct slice key, const struct uuid *session);
/* Returns true if the state in `txn` does not have the session. The server must then catch up with
 * the leader before it calls primary_lock_trust. */
bool primary_lock_lacks_session(struct store_txn *txn, const struct uuid *session);
/* Call this after granting a lock on `key`. If the key is a Patroni member key, stores which
 * instances it may tie. */
void primary_lock_granted(struct store_txn *txn, struct slice key, enum lock_trust trust);
/* Returns true if `key` has the form of a Patroni member key, PREFIX/members/NAME. For other keys,
 * primary_lock_trust always returns LOCK_TRUSTED. */
bool primary_is_member_key(struct slice key);
/* Returns true if a locked member key may tie an instance with this service ID. That is never the
 * case while the rule is off. */
bool primary_member_exists(struct store_txn *txn, struct slice service_id);

/* Returns the flags of `tie` that its agent is to receive: tie->flags, and enum primary_hint. */
unsigned primary_agent_flags(struct store_txn *txn, const struct primary_tie *tie);

#endif
