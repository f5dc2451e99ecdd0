#ifndef SERVER_STATE_COMMANDS_AUTHORIZE_H
#define SERVER_STATE_COMMANDS_AUTHORIZE_H

/* ACL checks for catalog writes and transactions. These functions work out which permissions a
 * write needs, and caller_may checks each of those permissions. The rules are those of Consul 1.8,
 * as recorded in tests/conformance/NOTES-security.md. After a store error, a permission is as
 * unreliable as a denial, so ask the transaction before acting on either. */

#include <jansson.h>

#include "kv/acl/caller.h"
#include "server/state/commands/txn.h"
#include "server/state/tables/catalog_write.h"
#include "server/state/tables/guard.h"

enum authorize_error {
    AUTHORIZE_EDENIED = -701, /* Permission denied (HTTP 403). */
    AUTHORIZE_EMISSING =
        -702, /* The record that determines the required permission does not exist. */
};

/* The reason in the refusal of a site token whose permissions are not the obstacle. */
#define AUTHORIZE_LIMITED "the token is limited to another host or cluster"

/* Returns true if the caller has a known token other than the anonymous one. */
bool authorize_has_own_token(const struct caller *caller);
/* Appends caller_refusal, and for a caller with its own token also what that lacks. The resource is
 * named only if it is `resource` with `name`, which the request itself must have given. Any other
 * name comes from a record that the caller may not be allowed to see. */
void authorize_put_refusal(struct buffer *out, const struct caller *caller,
                           enum caller_resource resource, struct slice name);
/* Checks that the caller may write the records in a registration, and also the stored records that
 * the registration would replace. Sets registration->skip_node_update if the caller may not write
 * the node. Returns 0, AUTHORIZE_EDENIED, or AUTHORIZE_EMISSING with Consul's message in `err`. */
int authorize_register(const struct caller *caller, struct guard *guard,
                       struct catalog_registration *registration, struct errmsg *err);
/* Returns the name of the service that `proxy`, the Proxy object of a registration, has as its
 * destination, if the caller may not write that service. Otherwise, or if `proxy` is NULL, returns
 * an empty slice. The result borrows from `proxy`. */
struct slice authorize_denied_destination(const struct caller *caller, const json_t *proxy);
/* Checks that the caller may remove the service, check or node; the arguments are those of
 * catalog_deregister. Returns the same codes as authorize_register. */
int authorize_deregister(const struct caller *caller, struct guard *guard, struct slice node,
                         struct slice service_id, struct slice check_id, struct errmsg *err);
/* Returns true if the caller may renew or destroy the session. Besides write access to the sessions
 * of its node, Patroni's site token needs the session to belong to its cluster. */
bool authorize_session_write(const struct caller *caller, struct store_txn *txn,
                             const struct session *session);
/* Returns false if the caller has Patroni's site token, and the session `id` belongs to another
 * cluster. As in Consul, a lock needs no other permission for its session. */
bool authorize_lock_with(const struct caller *caller, struct store_txn *txn, const struct uuid *id);
/* Returns true if the caller may run all operations of a transaction. Otherwise it appends a
 * response in txn_run's format to `response`, with one error per denied operation. Get operations
 * are always allowed, because authorize_txn_result filters their results. */
bool authorize_txn(const struct caller *caller, struct guard *guard, struct slice ops,
                   struct buffer *response);
/* Returns true if the caller may read one result of a transaction. */
bool authorize_txn_result(const struct caller *caller, const struct txn_result *result);

#endif
