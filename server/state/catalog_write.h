#ifndef SERVER_STATE_CATALOG_WRITE_H
#define SERVER_STATE_CATALOG_WRITE_H

/* Changes to the catalog: registrations, deregistrations and the status of members. Every function
 * is deterministic and writes at a Raft index. catalog.h declares the records and the reads. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/errmsg.h"
#include "session/session.h"

enum catalog_error {
    /* Store errors pass through unchanged. */
    CATALOG_EINVAL = -201, /* Consul's text is in the errmsg; nothing has changed */
};

/* Sessions that a catalog write has ended, each with its cause ("check 'x' critical"). `ended`
 * below is a buffer of these records, appended to; read it with `struct reader it =
 * reader_from(buffer_slice(&ended)); while (catalog_ended_next(&it, ...))`. */
bool catalog_ended_next(struct reader *it, struct uuid *id, struct slice *cause);

/* Checks everything first, so that CATALOG_EINVAL leaves the transaction as it was. Ends the
 * sessions that depend on checks turned critical. An id that another node has means that this node
 * was renamed: the old one goes, with its services, checks and sessions, unless the new name is
 * that of a node which is alive (serfHealth exists and is not critical). Store errors: abort. */
int catalog_register(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                     const struct catalog_registration *registration, struct buffer *ended,
                     struct errmsg *err);
/* Removes a service (service_id given), a check (check_id given), or the node with all it has. What
 * does not exist is no error. */
int catalog_deregister(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       struct slice node, struct slice service_id, struct slice check_id,
                       struct buffer *ended);

/* --- members --- */

/* What the leader says of a member: it is alive, it does not answer, or it has gone for good (it
 * left, was given up, or its place was taken by another one). */
enum catalog_member_status {
    CATALOG_MEMBER_ALIVE = 1,
    CATALOG_MEMBER_FAILED,
    CATALOG_MEMBER_GONE,
    /* Said only by leaders whose configuration asks for it (session_check_grace,
     * leave_ends_sessions): servers of older versions stop at them. */
    CATALOG_MEMBER_SILENT,
    CATALOG_MEMBER_REMOVED,
    CATALOG_MEMBER_STATUS_LAST = CATALOG_MEMBER_REMOVED,
};

/* Brings one member into the catalog. A member is its id: `registration->node` names both id and
 * name, and what is said of an id changes no node that another one has.
 *
 * - ALIVE: the node of that name is the member's from now on, with the registration's service and
 *   checks. If another id had it, what that one had registered goes, because nobody checks it any
 *   more; sessions stay, except for those that depend on what goes.
 * - FAILED: the registration's checks are written, if the node is the member's, and the sessions
 *   that depend on them end.
 * - SILENT: as FAILED, but sessions live on until FAILED is said, too.
 * - GONE: services and checks go, and the node with them, unless sessions live on it by their TTL
 *   alone: then it stays for them, bare and critical, and is told GONE again when they have ended.
 * - REMOVED: the node goes with all that it has, those sessions, too (as in Consul).
 *
 * `ended` and errors as in catalog_register. Consul judges members by name. */
int catalog_member_set(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       enum catalog_member_status status,
                       const struct catalog_registration *registration, struct buffer *ended,
                       struct errmsg *err);
/* Whether catalog_member_set would change nothing: the leader need not propose it. */
bool catalog_member_is_settled(struct store_txn *txn, enum catalog_member_status status,
                               const struct catalog_registration *registration);
/* Whether a node only stays for sessions that its member left behind. */
bool catalog_node_is_retired(struct store_txn *txn, const struct catalog_node *node);

/* For session_create. */
extern const struct session_catalog catalog_for_sessions;

#endif
