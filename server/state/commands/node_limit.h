#ifndef SERVER_STATE_COMMANDS_NODE_LIMIT_H
#define SERVER_STATE_COMMANDS_NODE_LIMIT_H

/* Limits what clients can add to one node, because one command may have to visit all of it. The
 * rules run only before a command is proposed, so they need no feature level, and a stored node
 * may exceed them. */

#include "kv/catalog/catalog.h"
#include "kv/store.h"

enum {
    /* An agent can register fewer, even with the records in its files and those of Patroni. */
    NODE_SERVICES_MAX = 10000,
    NODE_CHECKS_MAX = 33000,
    /* Each use of a record walks its lists, and a service's checks have copies of its tags. */
    NODE_TAGGED_ADDRESSES_MAX = 256, /* of the node, and of each service */
    NODE_SERVICE_TAGS_MAX = 8192,
    /* The locks of the node's sessions, which one check can end together. */
    NODE_LOCKS_MAX = 65536,
};

/* Returns false, with a message in `err` that names the limit, if the command would take a node
 * above one. Updates, removals, the instance of a running Patroni member and a session's first two
 * locks always fit. Writes that are still under way are not counted. The result counts only if
 * `txn` has no error. */
bool node_limit_fits(struct store_txn *txn, struct slice command, struct errmsg *err);
/* The part of node_limit_fits that limits the lists in a service. They may stay as long as they are
 * in `stored`, which is the service that it replaces, or NULL. */
bool node_limit_lists_fit(const struct catalog_service *service,
                          const struct catalog_service *stored, struct errmsg *err);
/* Returns false if node_limit_fits accepts such a command in every state. */
bool node_limit_concerns(struct slice command);

#endif
