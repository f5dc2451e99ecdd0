#ifndef SERVER_STATE_COMMANDS_CATALOG_INTERNAL_H
#define SERVER_STATE_COMMANDS_CATALOG_INTERNAL_H

/* Shared by the files that implement catalog_register.h. */

#include "server/state/commands/catalog_register.h"
#include "server/state/tables/catalog_change.h"

/* Writes a check. Its defaults must have been filled in, and its node must exist. */
void catalog_write_check(struct catalog_change *change, struct catalog_check *check);
/* Writes a node record, replacing any node of the same name. */
void catalog_write_node(struct catalog_change *change, const struct catalog_node *record);

/* Retires a node whose gossip member has left permanently. Removes the node's services and checks,
 * because no agent updates them any more. Invalidates the node's sessions, except those that depend
 * only on their TTL. If no session is left, the node is removed. Otherwise the node stays, with no
 * ID and a critical serfHealth check, and a later CATALOG_MEMBER_GONE removes it once the sessions
 * have ended. Call this function before making any other change in `change`. */
void catalog_retire_node(struct catalog_change *change, struct slice node);
/* Must be called before `node` loses its services because its agent is gone. Copies the instances
 * that primary_node_departs selects, given `retires`, to a substitute node. Returns true if there
 * are any; the caller must then remove the node's services. Sessions that end as a result are
 * appended to change->ended. `node` must not borrow from the store. */
bool catalog_node_departs(const struct catalog_change *change, struct slice node, bool retires);

/* Returns true if a valid registration stays within the limits on the work that it causes
 * (catalog_cost.c). Otherwise sets `err`. `service` is its service with the defaults filled in, or
 * NULL. */
bool catalog_cost_fits(struct store_txn *txn, const struct catalog_registration *registration,
                       const struct catalog_service *service, struct errmsg *err);

/* Returns the static error message for an invalid pair of service metadata, or NULL if the pair is
 * valid. Servers use this rule while they apply the log, so it must never change. */
const char *catalog_meta_pair_fault(struct slice key, struct slice value);

#endif
