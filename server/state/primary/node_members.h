#ifndef SERVER_STATE_PRIMARY_NODE_MEMBERS_H
#define SERVER_STATE_PRIMARY_NODE_MEMBERS_H

/* Lists the Patroni members whose sessions are on one node. The node's agent ties its services with
 * this list (docs/internals/primary-name.md#automatic-ties). */

#include <stdbool.h>

#include "kv/store.h"
#include "kv/util/buffer.h"

enum {
    /* Maximum number of Patroni members on a node that gets automatic ties. */
    NODE_MEMBERS_MAX = 64,
    /* Maximum number of sessions and locked keys, added up, on a node that gets automatic ties. */
    NODE_MEMBERS_RECORDS_MAX = 1024,
};

/* A member that holds its member key. The slices borrow from the list. */
struct node_member {
    struct slice leader_key;
    struct slice scope;
    struct slice name;
    struct slice api_url;
    /* False for a member of a standby cluster, and if the token that locked the member key may not
     * write the service that Patroni derives from the scope. */
    bool eligible;
};

/* Appends the members of `node` to `out`. Appends nothing if the rule for the primary's name is
 * off. It also appends nothing if the node exceeds a limit, because a part of the list could hide a
 * second member with the same address. */
void node_members_list(struct store_txn *txn, struct slice node, struct buffer *out);
/* Like node_members_list, but no member is `eligible`, so no cluster's configuration is parsed. */
void node_members_list_names(struct store_txn *txn, struct slice node, struct buffer *out);
/* Appends one member to a list, and sets out->failed if memory runs out. */
void node_members_put(struct buffer *out, const struct node_member *member);
/* Reads the next member of a list, which may consist of any bytes. Returns false at the end. If the
 * list is malformed, it also sets list->failed. */
bool node_members_next(struct reader *list, struct node_member *out);

#endif
