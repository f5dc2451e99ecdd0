#ifndef SERVER_DAEMON_ROLE_H
#define SERVER_DAEMON_ROLE_H

/* Entry points for the two roles that an agent process can have. Each function creates the parts of
 * its role, connects them, and runs the event loop. */

#include "server/config/config.h"

/* Runs a server until SIGTERM or SIGINT. Takes ownership of `config`. Returns the exit status of
 * the process. The status is 0 after `proconsul leave`, and otherwise 1. Errors are reported to the
 * operator before the function returns. */
int server_run(struct config *config);

/* Runs a client agent until SIGTERM or SIGINT. A client agent has no Raft log and no replicated
 * store. It finds the servers through gossip, runs the local checks, serves /v1/agent/ itself and
 * forwards all other requests to a server. Takes ownership of `config`. Returns the exit status as
 * server_run does. */
int client_run(struct config *config);

#endif
