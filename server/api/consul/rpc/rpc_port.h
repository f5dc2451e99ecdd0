#ifndef SERVER_API_CONSUL_RPC_RPC_PORT_H
#define SERVER_API_CONSUL_RPC_RPC_PORT_H

/* Accepts the RPCs of Consul agents on the server port, and decides when to serve them. */

#include "server/api/consul/migrate/server_migration.h"
#include "server/api/consul/rpc/rpc.h"

/* All pointers are borrowed. */
struct rpc_port_options {
    const struct config *config;
    struct consensus *consensus;
    struct http_server *http;
    struct server_migration *migration;
    const bool *stopping; /* Becomes true when the shutdown begins. */
};

struct rpc_port {
    struct rpc_port_options options;
    struct rpc rpc;
    /* Refuses all calls. It serves the connections that trust.redirects has let in. */
    struct rpc untrusted;
    bool was_led; /* The caller sets this once the server has known a leader. */
};

/* Starts to pass the calls to the HTTP server. `rpc_port` must be zeroed, and must not move until
 * the HTTP server has been freed. Cannot fail. */
void rpc_port_start(struct rpc_port *rpc_port, const struct rpc_port_options *options);
/* Returns which calls the server serves now. */
enum rpc_service rpc_port_service(const struct rpc_port *rpc_port);
/* Stops passing on new connections. Call it before the HTTP server is freed. */
void rpc_port_stop(struct rpc_port *rpc_port);

#endif
