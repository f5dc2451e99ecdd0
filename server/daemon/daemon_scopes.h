#ifndef SERVER_DAEMON_DAEMON_SCOPES_H
#define SERVER_DAEMON_DAEMON_SCOPES_H

/* A server's reports about Patroni clusters (server/gossip/scopes.h). */

#include "server/gossip/scopes.h"

/* Implements membership_handlers.scope_state, with the struct daemon as its context. A client agent
 * reports nothing. */
enum scope_state daemon_scope_state(void *context, struct slice scope);

#endif
