/* Decides when to serve RPCs from Consul agents on the server port.
 *
 * A Consul agent sends requests to any server that it finds through gossip. If Proconsul servers
 * responded alongside Consul servers, there would be two stores, and each lock could have two
 * holders. A Proconsul server therefore refuses these requests while any Consul server is a member,
 * even a dead one. It starts serving them when the state has been migrated and `force-leave -prune`
 * has removed the Consul servers (docs/how-to/migration.md). */

#include "server/base/duration.h"
#include "server/net/port.h"
#include "server/role/server.h"
#include "server/state/restore.h"

enum {
    /* During a migration, Consul servers that have left remain gossip members until they are
     * pruned, and this server refuses RPCs meanwhile. As an exception, for this long after the last
     * one has left, it serves stale reads, such as DNS lookups, from the state that it imported
     * from Consul. */
    RPC_HANDOVER_MS = 30 * 1000,
};

static void rpc_count_consul_servers(struct server *server)
{
    const struct membership *membership = server->daemon.membership;
    const struct member *consul_server = NULL;

    server->consul_servers.gone_ms = 0;
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const uint64_t gone_ms = member->status == MEMBER_LEFT || member->status == MEMBER_LEAVING
                                     ? member->changed_ms
                                     : UINT64_MAX;

        if (member->server_port == 0 &&
            slice_equal(member_tag(member, "role"), SLICE_LITERAL("consul")) &&
            gone_ms >= server->consul_servers.gone_ms) {
            consul_server = member;
            server->consul_servers.gone_ms = gone_ms;
        }
    }
    if (consul_server != NULL && !server->consul_servers.any) {
        log_write(LOG_WARN, "agent.server",
                  "not serving Consul agents because a Consul server is still a member: name=%s "
                  "see=docs/how-to/migration.md",
                  consul_server->name);
    } else if (consul_server == NULL && server->consul_servers.any) {
        log_write(LOG_INFO, "agent.server",
                  "no Consul server is a member any more, now serving Consul agents");
    }
    server->consul_servers.any = consul_server != NULL;
    server->consul_servers.counted = true;
}

static bool rpc_has_fresh_copy(const struct server *server)
{
    const uint64_t now_ms = uv_now(server->daemon.loop);
    struct store_txn txn;
    uint64_t offset = 0;

    if (server->consul_servers.gone_ms <= now_ms &&
        duration_since_ms(server->consul_servers.gone_ms, now_ms) < RPC_HANDOVER_MS &&
        store_read_begin(server->store, &txn) == STORE_OK) {
        /* The index offset is nonzero only if the state was imported from Consul. If it cannot be
         * read, it stays 0. */
        (void)restore_index_offset(&txn, &offset);
        store_read_end(&txn);
    }
    return offset > 0;
}

static enum rpc_service rpc_service(void *context)
{
    struct server *server = context;

    if (server->daemon.stopping) {
        return RPC_SERVES_NO_MORE;
    }
    if (!server->consul_servers.counted) {
        rpc_count_consul_servers(server);
    }
    if (server->consul_servers.any) {
        return rpc_has_fresh_copy(server) ? RPC_SERVES_STALE : RPC_SERVES_NONE;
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

static void rpc_freshness(void *context, struct replica_freshness *out)
{
    const struct server *server = context;

    replica_freshness(server->replica, out);
}

static void rpc_take(struct server *server, struct stream *stream,
                     const struct http_adapter *adapter)
{
    if (server->daemon.http != NULL) {
        http_server_take(server->daemon.http, stream, adapter, &server->rpc);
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
    rpc_take(context, stream, &rpc_signing);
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
    port_serve(port, PORT_BYTE_CALLS, rpc_take_calls, server);
    port_serve(port, PORT_BYTE_YAMUX, rpc_take_yamux, server);
    port_serve(port, PORT_BYTE_SNAPSHOT, rpc_take_snapshot, server);
    if (server->daemon.config->auto_encrypt.allow_tls) {
        port_serve(port, PORT_BYTE_SIGN, rpc_take_signing, server);
    }
}
