#ifndef SERVER_ROLE_SERVER_H
#define SERVER_ROLE_SERVER_H

/* The composition of a server: its parts, and their life cycle. */

#include <stdbool.h>

#include "kv/store.h"
#include "kv/watch.h"
#include "server/base/version.h"
#include "server/daemon/daemon.h"
#include "server/reconcile/reconcile.h"
#include "server/replica/replica.h"
#include "server/role/server_acl.h"
#include "server/role/server_agent.h"
#include "server/role/server_dns.h"
#include "server/rpc/rpc.h"

struct server {
    struct daemon daemon;
    struct store *store; /* the replica's */
    struct watch_table *watches;
    struct replica *replica;
    struct reconcile reconcile;
    struct watch nodes_watch; /* of the catalog's nodes */
    struct server_dns dns;
    struct server_acl acl;
    struct server_agent agent;
    uint64_t leaderless_ms;     /* for how long it has known no leader */
    uint64_t leaderless_log_ms; /* at which of that the log says so next */
    bool leads;                 /* it did when leadership last changed */
    struct rpc rpc;
    bool was_led; /* since the start */
    struct {
        bool counted; /* since the members have changed */
        bool any;
        uint64_t gone_ms; /* when the last one left; UINT64_MAX: one has not */
    } consul_servers;     /* Consul's own servers among the members */
};

/* Serves Consul's agents from now on, through the HTTP server. */
void server_rpc_start(struct server *server);

#endif
