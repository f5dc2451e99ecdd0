#ifndef SERVER_ROLE_SERVER_TIES_H
#define SERVER_ROLE_SERVER_TIES_H

/* Keeps a server's own agent informed of the ties of its node; see agent_set_ties. */

#include "kv/store.h"
#include "kv/watch.h"
#include "server/agent/agent.h"

/* A zeroed struct means that the module has not started. All functions accept that state. */
struct server_ties {
    struct watch watch; /* watches the ties of this node */
    struct agent *agent;
    struct store *store;
    struct watch_table *watches;
    const char *node;
    bool current; /* the agent has the latest ties, and `watch` is waiting */
};

/* Passes the ties of `node` to the agent, now and after every change. All arguments are borrowed
 * until server_ties_stop, and `ties` must not move. */
void server_ties_start(struct server_ties *ties, struct agent *agent, struct store *store,
                       struct watch_table *watches, const char *node);
/* Tries again if the last update failed. Call it periodically. */
void server_ties_turn(struct server_ties *ties);
/* Removes the watch. Call it before the agent is freed. */
void server_ties_stop(struct server_ties *ties);

#endif
