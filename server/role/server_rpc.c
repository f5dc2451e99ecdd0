/* Decides when to serve RPCs from Consul agents on the server port. */

#include "server/net/port.h"
#include "server/role/server.h"

static enum rpc_service rpc_service(void *context)
{
    struct server *server = context;

    if (server->daemon.stopping) {
        return RPC_SERVES_NO_MORE;
    }
    if (server_takeover_standby(server)) {
        /* During the handover, server_takeover_gate makes all but stale reads wait. */
        return server->takeover.handover ? RPC_SERVES_ALL : RPC_SERVES_NONE;
    }
    if (server_takeover_contested(server)) {
        return RPC_SERVES_NONE;
    }
    /* A Consul agent cannot be told to prefer another server, but it tries one after an error. The
     * server therefore refuses the calls that another server may handle better. */
    switch (replica_fitness(server->replica)) {
    case REPLICA_FIT:
    case REPLICA_UNFIT:
        break;
    case REPLICA_UNFIT_LEADERLESS:
        /* As in Consul, a server that has never known a leader serves only status requests, because
         * its state may be empty. */
        return server->was_led ? RPC_SERVES_STALE : RPC_SERVES_STATUS;
    case REPLICA_UNFIT_OTHERS_FIT:
        return RPC_SERVES_STATUS;
    }
    return RPC_SERVES_ALL;
}

/* When the switch begins, Consul's CA has been copied. The agent is then made to connect again, and
 * so to authenticate again. */
static enum rpc_service rpc_service_untrusted(void *context)
{
    const struct server *server = context;

    return server->takeover.standby && !server->takeover.handover ? RPC_SERVES_NONE
                                                                  : RPC_SERVES_NO_MORE;
}

static void rpc_freshness(void *context, struct replica_freshness *out)
{
    const struct server *server = context;

    replica_freshness(server->replica, out);
}

static void rpc_take(struct server *server, struct stream *stream,
                     const struct http_adapter *adapter)
{
    if (server->daemon.http != NULL) {
        http_server_take(server->daemon.http, stream, adapter,
                         stream->admitted ? &server->rpc : &server->rpc_untrusted);
    }
}

static void rpc_take_calls(void *context, struct stream *stream)
{
    rpc_take(context, stream, &rpc_calls);
}

static void rpc_take_yamux(void *context, struct stream *stream)
{
    rpc_take(context, stream, &rpc_yamux);
}

static void rpc_take_snapshot(void *context, struct stream *stream)
{
    rpc_take(context, stream, &rpc_snapshots);
}

static void rpc_take_signing(void *context, struct stream *stream)
{
    struct server *server = context;

    /* These peers are never authenticated, and the adapter accepts only one harmless call. */
    if (server->daemon.http != NULL) {
        http_server_take(server->daemon.http, stream, &rpc_signing, &server->rpc);
    }
}

void server_rpc_start(struct server *server)
{
    struct port *port = replica_port(server->replica);

    server->rpc =
        (struct rpc){.datacenter = server->daemon.config->datacenter,
                     .context = server,
                     .service = rpc_service,
                     .freshness = rpc_freshness,
                     .value_bytes_max = &server->daemon.config->reloadable.txn_request_bytes_max};
    server->rpc_untrusted = server->rpc;
    server->rpc_untrusted.service = rpc_service_untrusted;
    port_serve(port, PORT_BYTE_CALLS, rpc_take_calls, server);
    port_serve(port, PORT_BYTE_YAMUX, rpc_take_yamux, server);
    port_serve(port, PORT_BYTE_SNAPSHOT, rpc_take_snapshot, server);
    if (server->daemon.config->auto_encrypt.allow_tls) {
        port_serve(port, PORT_BYTE_SIGN, rpc_take_signing, server);
    }
}
