#ifndef SERVER_ROLE_SERVER_AGENT_H
#define SERVER_ROLE_SERVER_AGENT_H

/* Gives the agent inside a server access to the catalog, through the server's own replica. */

#include "server/agent/agent.h"
#include "server/state/restore_history.h"

struct replica;
struct v1;

/* What the agent inside a server needs to read and write the catalog through the server's replica.
 * All pointers are borrowed. `restores` must be zeroed before the first use. */
struct server_agent {
    uv_loop_t *loop;
    const struct config *config;
    struct replica *replica;
    struct v1 *v1;
    struct restore_history restores;
};

/* Returns the callbacks through which the agent reads and writes the catalog. `way` must outlive
 * the agent. */
struct agent_catalog server_agent_catalog(struct server_agent *way);

#endif
