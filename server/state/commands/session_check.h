#ifndef SERVER_STATE_COMMANDS_SESSION_CHECK_H
#define SERVER_STATE_COMMANDS_SESSION_CHECK_H

/* Checks of type "session". Such a check becomes passing when a session with the name in its
 * Definition.SessionName is created on its node, and critical when that session ends. The rule is
 * that of Consul 1.21. */

#include "kv/catalog/catalog.h"
#include "server/state/tables/catalog_write.h"
#include "session/session.h"

/* Maximum number of such checks on one node. It bounds the records that the
 * creation or the end of a session rewrites. */
enum { SESSION_CHECKS_PER_NODE_MAX = 64 };

/* Makes the checks passing that follow `session`, which has just been created. `ended` is as for
 * catalog_register. */
void session_checks_created(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                            const struct session *session, struct buffer *ended);
/* Makes the checks critical that follow the sessions in stamp.end_records. That invalidates the
 * sessions which depend on those checks. They are appended to `ended`, as by catalog_register, and
 * are handled in the same call. */
void session_checks_ended(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                          struct buffer *ended);

#endif
