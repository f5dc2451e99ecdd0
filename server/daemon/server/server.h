#ifndef SERVER_DAEMON_SERVER_SERVER_H
#define SERVER_DAEMON_SERVER_SERVER_H

/* The components of a running server, shared by the source files of the server role. */

#include <stdbool.h>

#include "kv/store.h"
#include "kv/watch.h"
#include "server/api/consul/migrate/server_migration.h"
#include "server/api/consul/rpc/rpc_port.h"
#include "server/api/consul/subscribe/subscribe.h"
#include "server/base/version.h"
#include "server/cluster/backup/backup.h"
#include "server/cluster/forward/router.h"
#include "server/cluster/readers/patroni_proposer.h"
#include "server/cluster/reconcile/reconcile.h"
#include "server/consensus/consensus.h"
#include "server/daemon/daemon.h"
#include "server/daemon/primary/client_ties.h"
#include "server/daemon/primary/server_ties.h"
#include "server/daemon/server/server_acl.h"
#include "server/daemon/server/server_ca.h"
#include "server/daemon/server/server_catalog.h"
#include "server/daemon/server/server_delegate.h"
#include "server/daemon/server/server_dns.h"
#include "server/daemon/server/server_report.h"
#include "server/daemon/server/wan_routes.h"
#include "server/gossip/wan.h"

struct server {
    struct daemon daemon; /* must be first */
    struct store *store;  /* owned by the consensus module */
    struct watch_table *watches;
    struct consensus *consensus;
    struct router *router;     /* the connections to other datacenters */
    struct upstream *upstream; /* the connections to the other servers while this one is behind */
    struct server_delegate delegate;
    struct reconcile reconcile;
    struct watch nodes_watch; /* watches the nodes in the catalog */
    bool nodes_changed;       /* A node has changed since the last comparison with the catalog. */
    bool nodes_throttled;     /* The next such comparison must wait for a sweep. */
    struct wan *wan;
    struct wan_routes wan_routes;
    unsigned leaves_pending; /* number of gossip pools that this server is still leaving */
    uint64_t heartbeat_due_ms;
    struct server_dns dns;
    struct acl_lookups acl_lookups;
    struct server_acl acl;
    struct server_ca ca;
    struct backup *backup;
    struct server_catalog catalog;
    struct server_ties ties;
    struct client_ties relayed_ties; /* replaces `ties` while this server relays */
    struct patroni_proposer patroni; /* The server owns its index. */
    struct server_report report;
    bool leads; /* this server was the leader after the last leadership change */
    struct rpc_port rpc;
    struct feed *feed;           /* the changes to the catalog, for DNS mirrors and Consul agents */
    struct subscribe *subscribe; /* serves the health subscriptions of Consul agents */
    struct server_migration migration;
};

/* Starts the WAN pool and keeps the router informed of its members. The LAN pool must be running.
 * Returns 0, or -1 with `err` if memory runs out. */
int server_wan_start(struct server *server, struct errmsg *err);
/* Stops the WAN pool. Call it before the LAN pool stops. It does nothing if none was started. */
void server_wan_stop(struct server *server);

/* Starts to accept the health subscriptions of Consul agents. Call it after rpc_port_start.
 * Returns 0, or -1 with `err` if memory runs out. */
int server_subscribe_start(struct server *server, struct errmsg *err);

#endif
