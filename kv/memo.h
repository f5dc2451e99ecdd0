#ifndef KV_MEMO_H
#define KV_MEMO_H

/* Remembers which work a command has done, so that it does that work once instead of once for each
 * of its operations. A memo maps a kind and a name to a buffer. It is a balanced tree, because
 * clients choose the names, and could make their hashes collide. */

#include "kv/store.h"

/* The kinds of entry. Unless a comment says otherwise, the name is that of a node. */
enum memo_kind {
    MEMO_SESSIONS_SCANNED,
    MEMO_SESSIONS_INDEXED,
    MEMO_SESSIONS_RETIRED,
    MEMO_NODE_TOUCHED,
    MEMO_HEALTH_TOUCHED,
    MEMO_NODE_RETIRED,
    MEMO_NODE_REPLACED,
    MEMO_MEMBERS, /* A node -> its Patroni members. */
    MEMO_READERS_UPDATED,
    /* The case of a name matters only from here on. */
    MEMO_CHANGE,           /* An entry of the transaction's list of changes. */
    MEMO_DEPENDENTS,       /* A check's key -> the IDs of the sessions that depend on the check. */
    MEMO_SERVICE_MOVED,    /* An instance's key. */
    MEMO_CLUSTER_RECORDED, /* A Patroni cluster's prefix, as for the next one. */
    MEMO_SUCCESSORS_LISTED,
    MEMO_SUCCESSOR, /* The cluster, node and address of a running member. */
};

/* A zeroed struct is an empty memo. */
struct memo {
    void *root;
};

/* Returns the buffer of `name`, which is valid until memo_clear, or NULL if there is none. */
struct buffer *memo_find(const struct memo *memo, enum memo_kind kind, struct slice name);
/* Like memo_find, but adds an empty buffer if there is none. Copies `name`. If memory runs out,
 * makes `txn` fail and returns NULL. */
struct buffer *memo_get(struct memo *memo, struct store_txn *txn, enum memo_kind kind,
                        struct slice name);
/* Adds `name` like memo_get, and returns true if it is new. A NULL memo remembers nothing. */
bool memo_is_first(struct memo *memo, struct store_txn *txn, enum memo_kind kind,
                   struct slice name);
/* Frees all entries, and leaves the memo empty. */
void memo_clear(struct memo *memo);

#endif
