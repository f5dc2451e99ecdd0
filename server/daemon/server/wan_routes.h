#ifndef SERVER_DAEMON_SERVER_WAN_ROUTES_H
#define SERVER_DAEMON_SERVER_WAN_ROUTES_H

/* Passes the servers of other datacenters from the WAN pool to the router, and publishes the
 * metrics of the links. If memory runs out, the next tick repeats the work. */

#include "server/base/metrics.h"
#include "server/cluster/forward/router.h"
#include "server/gossip/wan.h"

/* Set the first three members, which are borrowed, and zero the rest. */
struct wan_routes {
    const struct wan *wan;
    struct router *router;
    struct metrics *metrics;
    bool changed;              /* The router has not been told the current members. */
    uint64_t refreshed_age_ms; /* time since the router was last updated */
    /* The gauges of the other datacenters; ROUTER_DATACENTERS_MAX entries, or NULL. */
    struct wan_gauges *gauges;
};

/* Updates the router. Call it at startup and whenever the members of the WAN pool change. */
void wan_routes_changed(struct wan_routes *routes);
/* Updates the distances of the other datacenters. Call it from the periodic tick. */
void wan_routes_tick(struct wan_routes *routes, uint64_t elapsed_ms);
/* Frees the memory. Accepts a zeroed struct. */
void wan_routes_deinit(struct wan_routes *routes);

#endif
