#ifndef SERVER_STATE_SESSION_CHECK_H
#define SERVER_STATE_SESSION_CHECK_H

/* Checks of type "session". Such a check becomes passing when a session with the name in its
 * Definition.SessionName is created on its node, and critical when that session ends. The rule is
 * that of Consul 1.21. */

#include "kv/catalog/catalog.h"
#include "session/session.h"

/* Returns true if the check follows a session. */
bool session_check_is(const struct catalog_check *check);

/* Updates the checks that follow `session`, which has been created (`valid`) or has ended. Only the
 * session's ID, name and node are read, and all before the first write. A check that becomes
 * critical invalidates the sessions that depend on it. They are appended to `ended`, as by
 * catalog_register. Returns 0 or a store error. */
int session_check_update(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                         const struct session *session, bool valid, struct buffer *ended);

#endif
