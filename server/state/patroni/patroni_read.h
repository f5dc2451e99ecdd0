#ifndef SERVER_STATE_PATRONI_PATRONI_READ_H
#define SERVER_STATE_PATRONI_PATRONI_READ_H

/* Reads the keys of a Patroni cluster from the store. The results borrow from the transaction. */

#include "kv/catalog/primary.h"
#include "kv/kv.h"
#include "server/state/patroni/patroni.h"
#include "session/session.h"

/* Further keys of a cluster, as suffixes of its prefix. */
#define PATRONI_INITIALIZE SLICE_LITERAL("/initialize")
#define PATRONI_CONFIG SLICE_LITERAL("/config")
#define PATRONI_STATUS SLICE_LITERAL("/status")
#define PATRONI_SYNC SLICE_LITERAL("/sync")
#define PATRONI_FAILOVER SLICE_LITERAL("/failover")
#define PATRONI_HISTORY SLICE_LITERAL("/history")
/* Proconsul writes this key when an operator accepts that the cluster has no service. Patroni
 * ignores it, and `patronictl remove` deletes it. */
#define PATRONI_NO_SERVICE SLICE_LITERAL("/no-service-dismissed")
/* The same for a cluster that is meant to run beside another one with its system identifier. */
#define PATRONI_CLONE SLICE_LITERAL("/clone-dismissed")
/* The same for the loss of a member, whose name follows. */
#define PATRONI_LOST_MEMBER SLICE_LITERAL("/lost-member-dismissed/")

/* Returns true if `key` is named like one that Patroni writes without a lock. It then sets
 * `*prefix` to the cluster's prefix. */
bool patroni_plain_key(struct slice key, struct slice *prefix);
/* The same for the record of the cluster's fences, or a member's report (patroni_fence.h). */
bool patroni_fence_key(struct slice key, struct slice *prefix);
/* Returns true if `key` is named like one of Patroni's or of the fences'. It then splits the key
 * into the cluster's prefix and the rest, which starts with a slash. Both borrow from `key`. */
bool patroni_key_split(struct slice key, struct slice *prefix, struct slice *suffix);
/* The same, but without the fences' keys. */
bool patroni_own_key_split(struct slice key, struct slice *prefix, struct slice *suffix);
/* Returns true if `entry` is an "initialize" key with a system identifier of PostgreSQL, which
 * identifies a cluster even if no member is running. `*prefix` then borrows from its key. */
bool patroni_initializes(const struct kv_entry *entry, struct slice *prefix);

struct patroni_key {
    char text[PRIMARY_KEY_BYTES_MAX];
};
/* Joins the three texts in `key` and returns the result, or an empty slice if it does not fit. */
struct slice patroni_key(struct patroni_key *key, struct slice prefix, struct slice suffix,
                         struct slice name);
/* Reads the entry whose key consists of the three texts. `out->key` is left empty. Returns false
 * if there is none, or if the key is too long to be Patroni's. */
bool patroni_find(struct store_txn *txn, struct slice prefix, struct slice suffix,
                  struct slice name, struct kv_entry *out);

/* Reads the value of `key` and the session that holds it. Returns false if the key is missing or
 * not locked. */
bool patroni_locked_find(struct store_txn *txn, struct slice key, struct slice *value,
                         struct session *session);

/* A leader key that some session holds. */
struct patroni_lock {
    struct slice holder; /* The key's value, which Patroni sets to the member's name. */
    struct session session;
    /* The session is named SCOPE-HOLDER, as Patroni names it. Any lock keeps the other members from
     * leading, but only such a lock shows who the primary is. */
    bool own_session;
    struct slice scope; /* The cluster's name, or empty unless `own_session` is set. */
};
/* Reads the lock on `leader_key`. That may be any key, because service metadata can name any.
 * Returns false, and leaves `*out` alone, if the key is missing or not locked. */
bool patroni_lock_find(struct store_txn *txn, struct slice leader_key, struct patroni_lock *out);

/* What a running member reports. */
struct patroni_member {
    struct slice value; /* The JSON in its member key. */
    struct slice node;  /* The node of its session. */
};
/* Reads a member key. Returns false, and leaves `*out` alone, unless the member's own session holds
 * it. */
bool patroni_member_find(struct store_txn *txn, struct slice prefix, struct slice member,
                         struct patroni_member *out);
/* Returns the PATRONI_VERSION of the member that the leader key names, or 0. */
uint64_t patroni_holder_version(struct store_txn *txn, struct slice prefix);
/* Returns true if the session belongs to a Patroni member whose cluster is paused. */
bool patroni_session_is_paused(struct store_txn *txn, const struct uuid *session);
/* Returns the highest CreateIndex of the other sessions that have the name of `session`, or 0.
 * Patroni creates one when it restarts. A session on another node may belong to anyone, and does
 * not count. */
uint64_t patroni_namesake_index(struct store_txn *txn, const struct session *session);

#endif
