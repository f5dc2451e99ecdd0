#ifndef SERVER_CLUSTER_ACL_ACL_CHANGE_H
#define SERVER_CLUSTER_ACL_ACL_CHANGE_H

/* Decides which tokens a commit concerns, for the waiters on all keys of STORE_TOPIC_ACL. */

#include "kv/acl/caller.h"
#include "kv/watch.h"

/* For the callback of such a waiter: fills the empty `change` with the accessor IDs of the changed
 * tokens. Leaves it empty if any token may have changed, or if memory runs out. */
void acl_change_read(const struct watch_table *watches, struct buffer *change);
/* Returns true if a token must be resolved again after `change`. That includes an expired token,
 * and an unknown one, whose `permissions` are NULL. */
bool acl_change_concerns(const struct buffer *change, const struct permissions *permissions);

#endif
