#ifndef SERVER_ROLE_SERVER_AGENT_H
#define SERVER_ROLE_SERVER_AGENT_H

/* The agent of a server: its way into the catalog is the server's own replica. */

#include "server/agent/agent.h"

struct replica;

/* All is borrowed. */
struct server_agent {
    uv_loop_t *loop;
    const struct config *config;
    struct replica *replica;
};

/* `way` must outlive the agent. */
struct agent_catalog server_agent_catalog(struct server_agent *way);

#endif
