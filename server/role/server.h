#ifndef SERVER_ROLE_SERVER_H
#define SERVER_ROLE_SERVER_H

/* The components of a running server, shared by the source files of the server role. */

#include <stdbool.h>

#include "kv/store.h"
#include "kv/watch.h"
#include "server/base/version.h"
#include "server/consul/rpc/rpc.h"
#include "server/consul/subscribe/subscribe.h"
#include "server/daemon/daemon.h"
#include "server/explain/survey.h"
#include "server/forward/router.h"
#include "server/gossip/wan.h"
#include "server/reconcile/reconcile.h"
#include "server/replica/replica.h"
#include "server/role/server_acl.h"
#include "server/role/server_ca.h"
#include "server/role/server_dns.h"
#include "server/role/server_takeover.h"
#include "server/sync/server_catalog.h"
#include "server/sync/server_ties.h"

struct server {
    struct daemon daemon;
    struct store *store; /* owned by the replica */
    struct watch_table *watches;
    struct replica *replica;
    struct router *router; /* the connections to other datacenters */
    struct reconcile reconcile;
    struct watch nodes_watch; /* watches the nodes in the catalog */
    bool nodes_changed;       /* A node has changed since the last comparison with the catalog. */
    bool nodes_throttled;     /* The next such comparison must wait for a sweep. */
    struct {
        struct wan *pool;
        bool changed;              /* The router has not been told the current members. */
        uint64_t refreshed_age_ms; /* time since the router was last updated */
        /* The gauges of the other datacenters; ROUTER_DATACENTERS_MAX entries, or NULL. */
        struct wan_gauges *gauges;
    } wan;
    unsigned leaves_pending; /* number of gossip pools that this server is still leaving */
    struct server_dns dns;
    struct acl_lookups acl_lookups;
    struct server_acl acl;
    struct server_ca ca;
    struct server_catalog catalog;
    struct server_ties ties;
    uint64_t leaderless_ms; /* how long this server has been without a leader */
    /* Controls how often the lack of a leader is logged. The next log line is due when
     * leaderless_ms exceeds this value by SERVER_LEADERLESS_LOG_FIRST_MS. */
    uint64_t leaderless_log_ms;
    bool leads; /* this server was the leader after the last leadership change */
    /* the scan of the Patroni clusters in the store, for the patroni.* metrics */
    struct patroni_survey survey;
    uint64_t survey_age_ms; /* time since the last such scan ended */
    struct rpc rpc;
    struct subscribe *subscribe; /* serves the health subscriptions of Consul agents */
    bool was_led;                /* this server has known a leader at some time since startup */
    /* Refuses all calls. It serves the connections that trust.redirects has let in. */
    struct rpc rpc_untrusted;
    struct server_takeover takeover;
};

/* Starts the WAN pool and keeps the router informed of its members. The LAN pool must be running.
 * Returns 0, or -1 with `err` if memory runs out. */
int server_wan_start(struct server *server, struct errmsg *err);
/* Updates the distances of the other datacenters. Call it from the periodic tick. */
void server_wan_tick(struct server *server, uint64_t elapsed_ms);
/* Stops the WAN pool. Call it before the LAN pool stops. It does nothing if none was started. */
void server_wan_stop(struct server *server);

/* Starts to accept RPCs from Consul agents on the server port, and passes them to the HTTP server.
 * The replica and the HTTP server must be running. Cannot fail. */
void server_rpc_start(struct server *server);
/* Starts to accept the health subscriptions of Consul agents. Call it after server_rpc_start.
 * Returns 0, or -1 with `err` if memory runs out. */
int server_subscribe_start(struct server *server, struct errmsg *err);
/* Ends all subscriptions. Call it before the replica stops. It does nothing if none were started.
 */
void server_subscribe_stop(struct server *server);

#endif
