#ifndef SERVER_STATE_TABLES_CATALOG_WRITE_H
#define SERVER_STATE_TABLES_CATALOG_WRITE_H

/* Removals from the catalog, and the results that all catalog writes share. Every function is
 * deterministic and writes at a Raft index. catalog.h declares the records and the reads. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/errmsg.h"
#include "session/session.h"

enum catalog_error {
    /* The request is invalid and nothing has changed. The errmsg has Consul's message. */
    CATALOG_EINVAL = -201,
};

/* Iterates over the sessions that a catalog write has invalidated. The functions below append each
 * such session to their `ended` buffer, with a cause such as "check 'x' critical". `it` is a reader
 * over that buffer. Sets `*id` and `*cause`, which borrows from the buffer. Returns false at the
 * end. */
bool catalog_ended_next(struct reader *it, struct uuid *id, struct slice *cause);

/* Removes the service `service_id` if that is not empty. Otherwise removes the check `check_id`. If
 * both are empty, removes the node with everything on it. Removing something that does not exist
 * changes nothing. Invalidated sessions are appended to `ended`. */
void catalog_deregister(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                        struct slice node, struct slice service_id, struct slice check_id,
                        struct buffer *ended);

/* Advances the indexes as if an instance of `service` on `node` had been written. This wakes
 * blocking queries and the change feed, and makes the DNS threads reread the instance. The names
 * must not borrow from the store. */
void catalog_touch_instance(struct store_txn *txn, uint64_t index, struct slice node,
                            struct slice service);
/* Like catalog_touch_instance, for the listings of the instance's checks. */
void catalog_touch_checks(struct store_txn *txn, uint64_t index, struct slice node,
                          struct slice service_id);

/* Returns true if the node's gossip member has left, and the node remains in the catalog only
 * because it still has sessions. */
bool catalog_node_is_retired(struct store_txn *txn, const struct catalog_node *node);

#endif
