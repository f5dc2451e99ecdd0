/* Serves the health subscriptions of Consul agents whenever their RPCs are served too. */

#include "server/daemon/server/server.h"
#include "server/net/port.h"

static enum subscribe_service subscribe_service(void *context)
{
    const struct server *server = context;
    const enum rpc_service service = rpc_port_service(&server->rpc);

    return service == RPC_SERVES_ALL     ? SUBSCRIBE_SERVES_ALL
           : service == RPC_SERVES_STALE ? SUBSCRIBE_SERVES_LAST_RESORT
                                         : SUBSCRIBE_SERVES_NONE;
}

static void subscribe_on_connection(void *context, struct stream *stream)
{
    const struct server *server = context;

    if (server->subscribe != NULL) {
        subscribe_take(server->subscribe, stream);
    }
}

int server_subscribe_start(struct server *server, struct errmsg *err)
{
    const struct subscribe_options options = {.loop = server->daemon.loop,
                                              .store = server->store,
                                              .consensus = server->consensus,
                                              .router = server->router,
                                              .watches = server->watches,
                                              .feed = server->feed,
                                              .metrics = server->daemon.metrics,
                                              .acl = &server->daemon.config->acl,
                                              .datacenter = server->daemon.config->datacenter,
                                              .service = subscribe_service,
                                              .lookups = &server->acl_lookups,
                                              .context = server};

    server->subscribe = subscribe_new(&options);
    if (server->subscribe == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    port_serve(consensus_port(server->consensus), PORT_BYTE_GRPC, subscribe_on_connection, server);
    return 0;
}
