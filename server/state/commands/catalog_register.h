#ifndef SERVER_STATE_COMMANDS_CATALOG_REGISTER_H
#define SERVER_STATE_COMMANDS_CATALOG_REGISTER_H

/* Applies registrations and the status of gossip members to the catalog. Every function is
 * deterministic and writes at a Raft index. catalog_write.h has the errors and the removals. */

#include "server/state/tables/catalog_write.h"

/* Each check holds a copy of its service's tags. These limits keep the cost
 * of a registration in proportion to its size. */
enum {
    /* The copies that a registration adds may take this many bytes, */
    CATALOG_NEW_TAGS_BYTES = 64 * 1024,
    /* plus this multiple of the tags and checks in the registration itself. */
    CATALOG_NEW_TAGS_FACTOR = 32,
    /* Maximum size of all copies that a registration writes, including those that exist already. */
    CATALOG_COPIED_TAGS_BYTES_MAX = 4 * 1024 * 1024,
};

/* Applies a registration, and invalidates the sessions that depend on checks that become critical.
 *
 * If the node's ID is stored under another name, the node has been renamed. The old node is then
 * treated as for CATALOG_MEMBER_GONE. The rename is rejected if the new name belongs to a live
 * node, that is, a node whose serfHealth check exists and is not critical.
 *
 * Returns 0, or CATALOG_EINVAL with the reason in `err`. The registration is validated first, so a
 * refusal leaves the transaction unchanged. */
int catalog_register(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                     const struct catalog_registration *registration, struct buffer *ended,
                     struct errmsg *err);

/* --- members --- */

/* The status that the leader reports for a gossip member. A member is GONE if it has left, has been
 * unreachable for too long, or has been replaced by another member. */
enum catalog_member_status {
    CATALOG_MEMBER_ALIVE = 1,
    CATALOG_MEMBER_FAILED,
    CATALOG_MEMBER_GONE,
    /* A leader uses the next two values if session_check_grace or leave_ends_sessions is set. */
    CATALOG_MEMBER_SILENT,
    CATALOG_MEMBER_REMOVED,
    CATALOG_MEMBER_STATUS_LAST = CATALOG_MEMBER_REMOVED,
};

/* Updates the catalog with the status of one member. Consul identifies members by name, but here
 * the ID in `registration->node` counts. Only ALIVE changes a node that has another ID.
 * - ALIVE: The member takes over the node of that name, with the service and checks in the
 *   registration. If another ID had the node, its services and checks are removed, because no agent
 *   updates them any more. Only sessions that depend on the removed checks end.
 * - FAILED: The registration's checks are written, and the sessions that depend on them end.
 * - SILENT: Like FAILED, but the sessions survive until FAILED is reported.
 * - GONE: The node is removed with its services and checks. If it has sessions that depend only on
 *   their TTL, an empty, critical node stays for them, and the leader reports GONE again once they
 *   have ended.
 * - REMOVED: The node is removed with everything on it, including those sessions, as in Consul.
 * `ended` and the result are as for catalog_register. */
int catalog_member_set(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       enum catalog_member_status status,
                       const struct catalog_registration *registration, struct buffer *ended,
                       struct errmsg *err);
/* Returns true if the catalog already reflects the member's status, so that catalog_member_set
 * would change nothing. The leader then need not append a command to the Raft log. Only reads
 * `txn`. */
bool catalog_member_is_current(struct store_txn *txn, enum catalog_member_status status,
                               const struct catalog_registration *registration);

#endif
