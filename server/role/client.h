#ifndef SERVER_ROLE_CLIENT_H
#define SERVER_ROLE_CLIENT_H

/* The composition of a client agent: one on each host, without Raft, log and store. Gossip tells it
 * who the servers are; local services, their checks and /v1/agent/ are its own; all other requests
 * it hands on to a server. */

#include "server/config/config.h"

/* Runs a client agent until SIGTERM or SIGINT; takes `config`; returns the exit status, as
 * server_run does. */
int client_run(struct config *config);

#endif
