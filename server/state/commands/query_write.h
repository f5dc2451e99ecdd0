#ifndef SERVER_STATE_COMMANDS_QUERY_WRITE_H
#define SERVER_STATE_COMMANDS_QUERY_WRITE_H

/* Creates, replaces and deletes prepared queries (kv/catalog/query.h). The server that receives a
 * definition validates it. This module checks only what depends on the state. */

#include "kv/acl/caller.h"
#include "kv/catalog/query.h"
#include "kv/util/errmsg.h"
#include "server/state/commands/authorize.h"

/* Commands contain these values. */
enum query_verb { QUERY_CREATE = 1, QUERY_UPDATE, QUERY_DELETE };

/* Checks that the caller may write both `query` and the query that it replaces. A named query needs
 * write access to its name. Unlike in Consul, any other query needs write access to its session,
 * or read access to all queries. The caller's token must be known.
 * Returns 0, AUTHORIZE_EDENIED, or AUTHORIZE_EMISSING with Consul's message in `err`. */
int query_authorize(const struct caller *caller, struct guard *guard, enum query_verb verb,
                    const struct query *query, struct errmsg *err);
/* Applies a write at Raft index `index`. QUERY_DELETE uses only query->id. `query` must not point
 * into `txn`. If the write is rejected, changes nothing, and returns false with Consul's message
 * in `err`. */
bool query_write(struct store_txn *txn, uint64_t index, enum query_verb verb,
                 const struct query *query, struct errmsg *err);

#endif
