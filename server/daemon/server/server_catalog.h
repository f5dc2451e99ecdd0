#ifndef SERVER_DAEMON_SERVER_SERVER_CATALOG_H
#define SERVER_DAEMON_SERVER_SERVER_CATALOG_H

/* Gives the agent inside a server access to the catalog, through the server's own consensus module.
 * While the server relays requests, the agent uses another server as a client agent does. */

#include "server/agent/agent.h"
#include "server/daemon/client/client_catalog.h"
#include "server/state/commands/restore_history.h"

struct acl_lookups;
struct consensus;

/* What the agent inside a server needs to read and write the catalog through the server's consensus
 * module. All pointers are borrowed. The other members must be zeroed before the first use. */
struct server_catalog {
    uv_loop_t *loop;
    const struct config *config;
    struct consensus *consensus;
    struct acl_lookups *lookups;
    struct restore_history restores;
    LIST_HEAD(, server_catalog_fetch) fetches;
    LIST_HEAD(, server_catalog_write) writes; /* the proposals for which the agent is waiting */
    struct client_catalog relay;              /* in use while it has an upstream */
};

/* Returns the callbacks through which the agent reads and writes the catalog. `catalog` must
 * outlive the agent. */
struct agent_catalog server_catalog_of(struct server_catalog *catalog);
/* Fails the reads and writes that are waiting for the consensus module, and sends further ones
 * through `upstream` until client_catalog_deinit is called for `catalog->relay`. The arguments are
 * borrowed until then. */
void server_catalog_relay(struct server_catalog *catalog, struct upstream *upstream,
                          struct agent *agent);

#endif
