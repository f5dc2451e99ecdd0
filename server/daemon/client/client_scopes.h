#ifndef SERVER_DAEMON_CLIENT_CLIENT_SCOPES_H
#define SERVER_DAEMON_CLIENT_CLIENT_SCOPES_H

/* Finds out which Patroni members a client agent serves, and tells the membership. Such an agent
 * must not move to an empty site (server/gossip/binding.h). */

#include "server/cluster/forward/upstream.h"
#include "server/daemon/daemon.h"

/* Set the first two members, which are borrowed, and zero the rest. */
struct client_scopes {
    struct daemon *daemon;
    struct upstream *upstream;
    struct upstream_call *call; /* the request for the node's members, or NULL */
    bool listed;                /* It has succeeded. */
    bool refused;               /* The servers have rejected it since the last refresh. */
    bool found;                 /* It, or a lock on a member key, has shown a member. */
    bool renews;                /* A Patroni has renewed its session through this agent. */
};

/* Implements http_options.gate, with the struct as its context. It only observes, and always
 * returns true. */
bool client_scopes_observe(void *context, struct http_request *request);
/* Asks the servers for the members that were running before this agent started, until they have
 * responded. Call it about once a second. */
void client_scopes_tick(struct client_scopes *scopes);
/* Asks at once, even after a rejection. Call it after a reconnection or a change of the token. */
void client_scopes_refresh(struct client_scopes *scopes);
/* Cancels the request. Call it before upstream_free. */
void client_scopes_stop(struct client_scopes *scopes);

#endif
