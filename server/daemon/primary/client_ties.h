#ifndef SERVER_DAEMON_PRIMARY_CLIENT_TIES_H
#define SERVER_DAEMON_PRIMARY_CLIENT_TIES_H

/* Tells a client agent which of its local services are members of a Patroni cluster. The servers
 * record this as "ties", each of which links a service instance to a Patroni leader key. This
 * module fetches the node's ties and passes them to agent_set_ties. While no server responds, the
 * agent keeps the ties that it knew last. */

#include <uv.h>

#include "server/agent/agent.h"
#include "server/cluster/forward/blocking_query.h"
#include "server/config/config.h"

/* State of the blocking query for this node's ties. A zeroed struct means that client_ties_start
 * has not been called, and the other functions then do nothing. */
struct client_ties {
    struct agent *agent;
    const struct config *config;
    struct blocking_query query;
    struct upstream_call *members_call; /* the request for the node's Patroni members, or NULL */
    uint64_t members_due_ms;
};

/* Starts a blocking query that follows which of this node's services are tied to a Patroni cluster,
 * and passes every result to the agent. All arguments are borrowed until client_ties_stop, and
 * `ties` must not move. */
void client_ties_start(struct client_ties *ties, uv_loop_t *loop, struct agent *agent,
                       struct upstream *upstream, const struct config *config);
/* Replaces the pending blocking query with one that returns the node's current ties at once. Call
 * it after a reconnection or a change of the ACL token. */
void client_ties_refresh(struct client_ties *ties);
/* Moves the query to the current server if the agent has switched, and requests the node's Patroni
 * members if the agent needs them. Call it about once per second. */
void client_ties_tick(struct client_ties *ties);
/* Cancels the query. Call it before the agent and the upstream are freed. `ties` must stay valid
 * until the event loop has run once more. */
void client_ties_stop(struct client_ties *ties);

#endif
