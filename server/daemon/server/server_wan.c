/* Starts and stops the WAN pool of a server, and connects it to the router. */

#include "server/daemon/server/server.h"
#include "server/gossip/wan.h"

static void wan_on_change(void *context)
{
    struct server *server = context;

    server_migration_members_changed(&server->migration);
    wan_routes_changed(&server->wan_routes);
}

static void wan_on_response(void *context, const struct gossip_event *event)
{
    struct server *server = context;

    v1_keyring_hear(&server->daemon.v1, true, event);
}

int server_wan_start(struct server *server, struct errmsg *err)
{
    const struct config *config = server->daemon.config;
    const struct wan_options options = {
        .loop = server->daemon.loop,
        .lan = server->daemon.membership,
        .bind_addr = config->wan.bind_addr,
        .advertise_addr = config->wan.advertise_addr,
        .port = (uint16_t)(config->serf_wan_port > 0 ? config->serf_wan_port : 0),
        .join = (const char *const *)config->wan.join,
        .join_count = config->wan.join_count,
        .join_interval_ms = config->wan.retry_interval_ms,
        .join_attempts_max = config->wan.retry_max,
        .data_dir = config->data_dir,
        .rejoin_after_leave = config->rejoin_after_leave,
        .timing = daemon_gossip_timing(&config->wan.gossip),
        .forget_failed_s =
            config->wan.reconnect_timeout_s > 0 ? config->wan.reconnect_timeout_s : 72 * 3600,
        .forget_keys = config->disable_keyring_file,
        .accept_plain = !config->encrypt_verify_incoming,
        .send_plain = !config->encrypt_verify_outgoing,
        .allowed = &config->wan.allowed,
        .on_change = wan_on_change,
        .on_response = wan_on_response,
        .context = server,
    };

    server->daemon.v1.wan = server->wan = wan_new(&options);
    if (server->wan == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    server->wan_routes = (struct wan_routes){
        .wan = server->wan, .router = server->router, .metrics = server->daemon.metrics};
    /* The remembered datacenters must be known before the first request is served. */
    wan_on_change(server);
    return 0;
}

void server_wan_stop(struct server *server)
{
    wan_free(server->wan);
    wan_routes_deinit(&server->wan_routes);
    server->daemon.v1.wan = server->wan = NULL;
}
