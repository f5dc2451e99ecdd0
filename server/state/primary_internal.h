#ifndef SERVER_STATE_PRIMARY_INTERNAL_H
#define SERVER_STATE_PRIMARY_INTERNAL_H

/* Shared by the files that implement primary_write.h. Functions that return int return an enum
 * store_error. */

#include "kv/catalog/catalog_key.h"
#include "server/state/primary_write.h"
#include "session/session.h"

/* The state of one update of the ties. */
struct primary_update {
    const struct primary_write *write;
    struct store_txn *txn;
    /* The Patroni leader keys whose ties must be evaluated again, as packed strings. There may be
     * duplicates. */
    struct buffer clusters;
    size_t cluster_count;
};

/* A Patroni member, as described by its member key and the session that holds that key. The slices
 * borrow from the key and from the store. */
struct primary_member {
    struct slice prefix;
    struct slice name;
    struct slice scope;
    struct slice node;
    struct slice value;
};

static inline int unless_missing(int rc)
{
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* --- primary_tie.c --- */

/* Encodes `*tie` into `bytes` and makes its slices point there. They then stay valid across writes,
 * which invalidate slices that point into the store. */
int primary_tie_detach(struct primary_tie *tie, struct buffer *bytes);
/* Adds a tie to the list of the ties to its leader key. */
int primary_tie_list(struct store_txn *txn, const struct primary_tie *tie);
/* Stores a tie, unless the same tie is already stored. `tie` may borrow from the store. If the
 * instance already has a stored tie, that must have the same leader key. */
int primary_tie_put(const struct primary_update *update, struct primary_tie tie);
/* Removes a stored tie, which must not borrow from the store. */
int primary_tie_remove(struct primary_update *update, struct primary_tie tie);

/* --- primary_member.c --- */

/* Builds the service ID that Patroni registers for the member, SCOPE/NAME, in `out` and returns
 * it. */
struct slice primary_member_service_id(const struct primary_member *member,
                                       char out[PRIMARY_ID_BYTES_MAX]);
/* Reads a key and the session that holds it. Returns STORE_ENOTFOUND if the key is not locked. */
int primary_lock_get(struct store_txn *txn, struct slice key, struct slice *value,
                     struct session *session);
/* Reads the Patroni member key `key` into `*out`. Returns STORE_ENOTFOUND unless the key is locked
 * by that member's own session. */
int primary_member_get(struct store_txn *txn, struct slice key, struct primary_member *out);
/* Reads the Patroni member key `key` into `*out`, if the key describes the service instance in
 * `tie`. Only the tie's node, service ID, address and port are used. Returns STORE_ENOTFOUND if the
 * key does not match, or if it is untrusted because the client that locked it lacked write access
 * to the service. */
int primary_member_match(struct store_txn *txn, struct slice key, const struct primary_tie *tie,
                         struct primary_member *out);
/* A Patroni member key is marked as untrusted if the client that locked it lacked write access to
 * the member's service. Removes that mark if the key is no longer locked. */
int primary_forget_untrusted(struct store_txn *txn, struct slice key);

/* --- primary_instance.c --- */

/* Creates, updates or removes the tie between a service instance and a Patroni leader key. `node`
 * and `service_id` are not used after the first write, so they may borrow from the store. */
int primary_instance_update(struct primary_update *update, struct slice node,
                            struct slice service_id);
/* Like primary_instance_update, for a node name and a service ID that are separated by a NUL. */
int primary_instance_update_key(struct primary_update *update, struct slice key);

/* --- primary_cluster.c --- */

/* Makes primary_update_finish evaluate the ties to the leader key `prefix` + `rest`. */
void primary_update_cluster_later(struct primary_update *update, struct slice prefix,
                                  struct slice rest);
/* Recomputes the ties to each leader key that `update` has collected, once per key, and frees the
 * update. If `rc` is an error, it only frees the update and returns `rc`. */
int primary_update_finish(struct primary_update *update, int rc);

#endif
