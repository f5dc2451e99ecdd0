#ifndef SERVER_ROLE_CLIENT_TIES_H
#define SERVER_ROLE_CLIENT_TIES_H

/* Keeps a client agent informed of the ties of its node; see agent_set_ties. While no server
 * responds, the agent keeps the ties that it knew last. */

#include <uv.h>

#include "server/agent/agent.h"
#include "server/config/config.h"
#include "server/forward/upstream.h"

/* A zeroed struct means that the module has not started. All functions accept that state. */
struct client_ties {
    struct agent *agent;
    struct upstream *upstream;
    const struct config *config;
    struct upstream_call *call; /* the query in progress, or NULL */
    uv_timer_t timer;           /* fires when the next query is due */
    uint64_t index;             /* index of the last response, or 0 if the next must not block */
};

/* Starts a blocking query for the ties of this node, and passes every result to the agent. All
 * arguments are borrowed until client_ties_stop, and `ties` must not move. */
void client_ties_start(struct client_ties *ties, uv_loop_t *loop, struct agent *agent,
                       struct upstream *upstream, const struct config *config);
/* Reads the ties again without blocking. Call it after a reconnection or a change of token. */
void client_ties_refresh(struct client_ties *ties);
/* Cancels the query. Call it before the agent and the upstream are freed. `ties` must stay valid
 * until the event loop has run once more. */
void client_ties_stop(struct client_ties *ties);

#endif
