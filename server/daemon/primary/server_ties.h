#ifndef SERVER_DAEMON_PRIMARY_SERVER_TIES_H
#define SERVER_DAEMON_PRIMARY_SERVER_TIES_H

/* Tells the agent inside a server which of its local services are members of a Patroni cluster. The
 * store records this as "ties", each of which links a service instance to a Patroni leader key.
 * This module reads the node's ties and passes them to agent_set_ties. */

#include "kv/store.h"
#include "kv/watch.h"
#include "server/agent/agent.h"

/* State for following this node's ties in the store. A zeroed struct means that server_ties_start
 * has not been called, and the other functions then do nothing. */
struct server_ties {
    struct watch watch; /* watches the ties of this node */
    struct agent *agent;
    struct store *store;
    struct watch_table *watches;
    const char *node;
    bool current; /* the agent has the latest ties, and `watch` is registered for the next change */
};

/* Tells the agent which services of `node` are tied to a Patroni cluster, now and after every
 * change. All arguments are borrowed until server_ties_stop, and `ties` must not move. */
void server_ties_start(struct server_ties *ties, struct agent *agent, struct store *store,
                       struct watch_table *watches, const char *node);
/* Passes the node's ties to the agent if the last attempt to do so failed, and the node's Patroni
 * members if the agent needs them. Call it about once per second. */
void server_ties_tick(struct server_ties *ties);
/* Removes the watch. Call it before the agent is freed. */
void server_ties_stop(struct server_ties *ties);

#endif
