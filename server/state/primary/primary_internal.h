#ifndef SERVER_STATE_PRIMARY_PRIMARY_INTERNAL_H
#define SERVER_STATE_PRIMARY_PRIMARY_INTERNAL_H

/* Shared by the files that implement primary_write.h. */

#include "kv/catalog/catalog_subset.h"
#include "server/state/primary/primary_write.h"
#include "session/session.h"

enum {
    /* The flags that follow from the instance's registration. The others depend on the keys. */
    PRIMARY_INSTANCE_FLAGS = PRIMARY_DECLARED | PRIMARY_TAGGED | PRIMARY_REPLICA | PRIMARY_MOVED,
    /* Names may contain "/members/", so a member key can be split in several ways. Only this many
     * are tried. */
    PRIMARY_SPLITS_MAX = 2,
    /* Only this much of a member key's value is read. Patroni writes conn_url, api_url, state and
     * role before the fields that can be long. */
    PRIMARY_MEMBER_BYTES_MAX = 2048,
};

/* The state of one update of the ties. */
struct primary_update {
    const struct primary_write *write;
    struct store_txn *txn;
    /* The Patroni leader keys whose ties must be evaluated again, as packed strings. There may be
     * duplicates. */
    struct buffer clusters;
    size_t cluster_count;
    struct memo memo;
};

/* A Patroni member, as described by its member key and the session that holds that key. The slices
 * borrow from the key and from the store. */
struct primary_member {
    struct slice prefix;
    struct slice name;
    struct slice scope;
    struct slice node;
    struct slice value;
    struct uuid session;
};

/* Returns true if the tie has the flag. */
static inline bool tie_is(const struct primary_tie *tie, enum primary_flag flag)
{
    return (tie->flags & flag) != 0;
}

/* Returns true if two ties have the same address and port. */
static inline bool primary_same_address(const struct primary_tie *a, const struct primary_tie *b)
{
    return a->port == b->port && slice_equal_nocase(a->address, b->address);
}

/* --- primary_write.c --- */

/* Adds a change to `seen`, and returns true if it must be followed. That happens after the command,
 * so a repeated change has nothing to add. Below FEATURE_LEVEL_1_3 it is followed anyway, because
 * the order matters at the limits. */
bool primary_change_is_new(struct store_txn *txn, struct memo *seen, enum store_topic topic,
                           struct slice key);

/* --- primary_tie.c --- */

/* Encodes `*tie` into `bytes` and makes its slices point there. They then stay valid across writes,
 * which invalidate slices that point into the store. Returns store_ok. */
bool primary_tie_detach(struct store_txn *txn, struct primary_tie *tie, struct buffer *bytes);
/* Appends the encoded tie to `out` as a packed string. */
void primary_tie_pack(struct store_txn *txn, struct buffer *out, const struct primary_tie *tie);
/* Reads the next tie that primary_tie_pack has appended. Returns false at the end. */
bool primary_tie_unpack(struct store_txn *txn, struct reader *ties, struct primary_tie *out);
/* Passes an event to write->report, unless the transaction has failed. */
void primary_log(const struct primary_write *write, enum journal_kind kind,
                 const struct primary_tie *tie);
/* Adds a tie to the list of the ties to its leader key. */
void primary_tie_list(struct store_txn *txn, const struct primary_tie *tie);
/* Stores a tie, unless the same tie is already stored. `tie` may borrow from the store. If the
 * instance already has a stored tie, that must have the same leader key. */
void primary_tie_put(const struct primary_update *update, struct primary_tie tie);
/* Removes a stored tie, which must not borrow from the store. */
void primary_tie_remove(struct primary_update *update, struct primary_tie tie);

/* --- primary_member.c --- */

/* Builds the service ID that Patroni registers for the member, SCOPE/NAME, in `out` and returns
 * it. */
struct slice primary_member_service_id(const struct primary_member *member,
                                       char out[PRIMARY_ID_BYTES_MAX]);
/* Reads the Patroni member key `key` into `*out`. Returns false unless the key is locked by that
 * member's own session. */
bool primary_member_find(struct store_txn *txn, struct slice key, struct primary_member *out);
/* Returns true if the member key `key` meets all conditions for tying the instance in `tie`
 * (docs/internals/primary-name.md#ties). It then reads the key into `*out`. Only the tie's node,
 * service, service ID, address and port are used. */
bool primary_member_matches(struct store_txn *txn, struct slice key, const struct primary_tie *tie,
                            struct primary_member *out);
/* Returns true if the client that locked the member key `key` may write the service that Patroni
 * derives from the member's scope. */
bool primary_member_is_trusted(struct store_txn *txn, struct slice key);
/* Updates the records about the member key `key`, which has changed. */
void primary_member_update(struct store_txn *txn, struct slice key);

/* The result of searching for the member keys that describe one service instance. */
struct primary_matches {
    size_t count;             /* The search may stop at two. */
    struct buffer leader_key; /* The leader key of the last match. The caller frees it. */
    size_t member_bytes; /* Length of the member's name, which forms the end of the service ID. */
};
/* Searches for the member keys for which primary_member_matches is true. `matches` must be
 * zeroed. */
void primary_member_search(struct store_txn *txn, const struct primary_tie *tie,
                           struct primary_matches *matches);

/* --- primary_instance.c --- */

/* Splits an instance's key at the NUL between the node name and the service ID. Returns false if it
 * has none. */
bool primary_instance_split(struct slice key, struct slice *node, struct slice *service_id);
/* Creates, updates or removes the tie between a service instance and a Patroni leader key. `node`
 * and `service_id` must not borrow from the store. */
void primary_instance_update(struct primary_update *update, struct slice node,
                             struct slice service_id);
/* Like primary_instance_update, for the instance's key. */
void primary_instance_update_key(struct primary_update *update, struct slice key);

/* Returns true if the leader key of a new tie is below the limits. Declared ties are counted
 * separately, because declaring a key needs no permission on that key. */
bool primary_instance_fits(struct store_txn *txn, const struct primary_tie *tie);
/* Appends to `nodes`, as packed strings, the nodes that have an instance of `service` with this ID.
 * The search is limited, so it may miss instances of a very large service. */
void primary_instance_copies(struct store_txn *txn, struct slice service, struct slice service_id,
                             struct buffer *nodes);

/* --- primary_node.c --- */

/* Returns true if `node` is a substitute node, which holds the instances of a removed node. */
bool primary_node_is_substitute(struct store_txn *txn, struct slice node);
/* Reads the remembered tie of an instance, and deletes the record. `out` borrows from `bytes`.
 * Returns false if there is none. */
bool primary_node_recall(struct store_txn *txn, struct slice node, struct slice service_id,
                         struct buffer *bytes, struct primary_tie *out);
/* Returns true if a PRIMARY_RECORD_REMEMBERED record is well-formed. */
bool primary_remembered_valid(struct slice key, struct slice value);

/* --- primary_cluster.c --- */

/* Returns true if `node` is a server. */
bool primary_node_is_server(struct store_txn *txn, struct slice node);
/* Returns true if the agent of the tie's node runs on the member's host. A server need not, because
 * Patroni may reach it through a load balancer. It counts only if the instance has its address or
 * its name. */
bool primary_agent_is_beside(struct store_txn *txn, const struct primary_tie *tie);

/* Makes primary_update_finish evaluate the ties to the leader key `prefix` + `rest`. */
void primary_update_cluster_later(struct primary_update *update, struct slice prefix,
                                  struct slice rest);
/* Recomputes the ties to each leader key that `update` has collected, once per key, and frees the
 * update. */
void primary_update_finish(struct primary_update *update);
/* Like primary_update_finish, but calls `each` for the leader keys. */
typedef void (*primary_cluster_each)(const struct primary_update *update, struct slice leader_key);
void primary_update_finish_with(struct primary_update *update, primary_cluster_each each);

#endif
