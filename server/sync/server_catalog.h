#ifndef SERVER_SYNC_SERVER_CATALOG_H
#define SERVER_SYNC_SERVER_CATALOG_H

/* Gives the agent inside a server access to the catalog, through the server's own replica. */

#include "server/agent/agent.h"
#include "server/state/restore_history.h"

struct acl_lookups;
struct replica;

/* What the agent inside a server needs to read and write the catalog through the server's replica.
 * All pointers are borrowed. `restores` must be zeroed before the first use. */
struct server_catalog {
    uv_loop_t *loop;
    const struct config *config;
    struct replica *replica;
    struct acl_lookups *lookups;
    struct restore_history restores;
};

/* Returns the callbacks through which the agent reads and writes the catalog. `catalog` must
 * outlive the agent. */
struct agent_catalog server_catalog_of(struct server_catalog *catalog);

#endif
