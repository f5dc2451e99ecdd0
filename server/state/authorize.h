#ifndef SERVER_STATE_AUTHORIZE_H
#define SERVER_STATE_AUTHORIZE_H

/* ACL checks for catalog writes and transactions. These functions work out which permissions a
 * write needs, and caller_may decides on each. The rules are those of Consul 1.8, as recorded in
 * tests/conformance/NOTES-security.md. */

#include "kv/acl/caller.h"
#include "server/state/catalog_write.h"
#include "server/state/txn.h"

enum caller_error {
    CALLER_EDENIED = -701,  /* Consul's 403 */
    CALLER_EMISSING = -702, /* the record that would say which right is needed does not exist */
};
/* Writes to the catalog need a right for what they bring, and for what they replace, which is read
 * from `txn`. Each returns 0, CALLER_EDENIED, or CALLER_EMISSING with Consul's text in `err`. */
int caller_authorize_register(const struct caller *caller, struct store_txn *txn,
                              const struct catalog_registration *registration, struct errmsg *err);
int caller_authorize_deregister(const struct caller *caller, struct store_txn *txn,
                                struct slice node, struct slice service_id, struct slice check_id,
                                struct errmsg *err);
/* Whether all operations of a transaction may run. If not, appends what txn_run would: an error for
 * each that may not. Everybody may get: caller_sees_result filters what comes. */
bool caller_authorize_txn(const struct caller *caller, struct store_txn *txn, struct slice ops,
                          struct buffer *answer);
bool caller_sees_result(const struct caller *caller, const struct txn_result *result);

#endif
