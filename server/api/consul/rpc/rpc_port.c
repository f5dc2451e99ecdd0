/* Decides when to serve RPCs from Consul agents on the server port. */

#include "server/api/consul/rpc/rpc_port.h"

#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/net/port.h"

enum rpc_service rpc_port_service(const struct rpc_port *rpc_port)
{
    if (*rpc_port->options.stopping) {
        return RPC_SERVES_NO_MORE;
    }
    if (server_migration_standby(rpc_port->options.migration)) {
        /* During the handover, server_migration_gate makes all but stale reads wait. */
        return rpc_port->options.migration->handover ? RPC_SERVES_ALL : RPC_SERVES_NONE;
    }
    if (server_migration_contested(rpc_port->options.migration)) {
        return RPC_SERVES_NONE;
    }
    /* A Consul agent cannot be told to prefer another server, but it tries one after an error. The
     * server therefore refuses the calls that another server may handle better. */
    switch (consensus_fitness(rpc_port->options.consensus)) {
    case CONSENSUS_FIT:
    case CONSENSUS_UNFIT:
        break;
    case CONSENSUS_UNFIT_LEADERLESS:
        /* As in Consul, a server that has never known a leader serves only status requests, because
         * its state may be empty. */
        return rpc_port->was_led ? RPC_SERVES_STALE : RPC_SERVES_STATUS;
    case CONSENSUS_UNFIT_OTHERS_FIT:
        return RPC_SERVES_STATUS;
    }
    return RPC_SERVES_ALL;
}

static enum rpc_service rpc_service(void *context)
{
    return rpc_port_service(context);
}

/* When the switch begins, Consul's CA has been copied. The agent is then made to connect again, and
 * so to authenticate again. */
static enum rpc_service rpc_service_untrusted(void *context)
{
    const struct rpc_port *rpc_port = context;

    return rpc_port->options.migration->standby && !rpc_port->options.migration->handover
               ? RPC_SERVES_NONE
               : RPC_SERVES_NO_MORE;
}

static void rpc_freshness(void *context, struct consensus_freshness *out)
{
    const struct rpc_port *rpc_port = context;

    consensus_freshness(rpc_port->options.consensus, out);
}

static void rpc_take(struct rpc_port *rpc_port, struct stream *stream,
                     const struct http_adapter *adapter)
{
    if (rpc_port->options.http != NULL) {
        http_server_take(rpc_port->options.http, stream, adapter,
                         stream->admitted ? &rpc_port->rpc : &rpc_port->untrusted);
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
    struct rpc_port *rpc_port = context;

    /* These peers are never authenticated, and the adapter accepts only one harmless call. */
    if (rpc_port->options.http != NULL) {
        http_server_take(rpc_port->options.http, stream, &rpc_signing, &rpc_port->rpc);
    }
}

void rpc_port_start(struct rpc_port *rpc_port, const struct rpc_port_options *options)
{
    struct port *port = consensus_port(options->consensus);

    rpc_port->options = *options;
    rpc_port->rpc =
        (struct rpc){.datacenter = options->config->datacenter,
                     .context = rpc_port,
                     .service = rpc_service,
                     .freshness = rpc_freshness,
                     .value_bytes_max = &options->config->reloadable.txn_request_bytes_max};
    rpc_port->untrusted = rpc_port->rpc;
    rpc_port->untrusted.service = rpc_service_untrusted;
    port_serve(port, PORT_BYTE_CALLS, rpc_take_calls, rpc_port);
    port_serve(port, PORT_BYTE_YAMUX, rpc_take_yamux, rpc_port);
    port_serve(port, PORT_BYTE_SNAPSHOT, rpc_take_snapshot, rpc_port);
    if (options->config->auto_encrypt.allow_tls) {
        port_serve(port, PORT_BYTE_SIGN, rpc_take_signing, rpc_port);
    }
}

void rpc_port_stop(struct rpc_port *rpc_port)
{
    rpc_port->options.http = NULL;
}
