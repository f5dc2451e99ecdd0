/* The client agent role: it starts and stops the components of an agent that forwards requests to
 * the servers. */

#include "server/daemon/role.h"

#include <stdio.h>

#include "kv/util/feature_level.h"
#include "server/cluster/forward/upstream.h"
#include "server/cluster/reconcile/coordinate_batch.h"
#include "server/daemon/client/client_catalog.h"
#include "server/daemon/client/client_dns.h"
#include "server/daemon/client/client_report.h"
#include "server/daemon/client/client_scopes.h"
#include "server/daemon/client/contact.h"
#include "server/daemon/client_certificate.h"
#include "server/daemon/daemon.h"
#include "server/daemon/primary/client_ties.h"

enum {
    CLIENT_HEARTBEAT_MS = 1500, /* Every second tick sends a heartbeat. */
    /* The agent ignores gossip about the servers for this long after a server has listed them. */
    CLIENT_CONFIRMED_MS = 5000,
};

struct client {
    struct daemon daemon; /* must be first */
    struct upstream *upstream;
    struct client_catalog catalog;
    struct client_ties ties;
    struct client_scopes scopes;
    struct client_certificate certificate;
    struct client_dns *dns; /* NULL if DNS is off */
    struct client_report report;
    size_t server_count; /* membership_server_count at the last update of `upstream` */
    enum contact_sources sources;
    bool departs; /* membership_client_departs has kept the servers from `upstream`. */
    struct upstream_call *heartbeat; /* the one in progress, or NULL */
    uint64_t heartbeat_due_ms;
    uint64_t confirmed_until_ms;
};

/* Called when the gossip members change. Passes the servers to the upstream module, which manages
 * this agent's connection to a server and finds out which of them respond. */
static void client_on_member(void *context, const struct member *changed)
{
    struct client *client = context;

    if (client->daemon.membership == NULL) {
        /* Gossip is still starting. client_start calls this function again once it has started. */
        return;
    }
    /* The change of another client agent matters only if it has hidden or replaced a server. */
    const size_t server_count = membership_server_count(client->daemon.membership);

    if (changed != NULL && changed->server_port == 0 && !changed->self &&
        !member_is_consul_server(changed) && server_count == client->server_count) {
        return;
    }
    client->server_count = server_count;
    client->departs = membership_client_departs(client->daemon.membership);
    if (client->departs) {
        return;
    }
    if (client->daemon.config->auto_encrypt.tls && !client->certificate.issued) {
        /* The servers would refuse a connection without a certificate. */
        client_certificate_tick(&client->certificate, false);
        return;
    }
    upstream_set_cluster(client->upstream, membership_cluster(client->daemon.membership));
    contact_set_servers(client->upstream, client->daemon.membership, client->sources);
}

static void client_on_heartbeat(void *context, const struct upstream_response *response)
{
    struct client *client = context;

    client->heartbeat = NULL;
    if (client->daemon.config->acl.enabled && response->status == 200 && response->body.size > 0) {
        membership_confirm_servers(client->daemon.membership, response->body);
        client->confirmed_until_ms = uv_now(client->daemon.loop) + CLIENT_CONFIRMED_MS;
    }
}

static void client_cancel_heartbeat(struct client *client)
{
    upstream_cancel(client->heartbeat);
    client->heartbeat = NULL;
}

/* Proves to the servers with the agent's token that this node is alive. */
static void client_send_heartbeat(struct client *client)
{
    const struct daemon *daemon = &client->daemon;
    char id[UUID_TEXT_BYTES + 1], target[96];

    if (!contact_sends_heartbeats(daemon) || upstream_server_name(client->upstream) == NULL) {
        return;
    }
    uuid_format(&daemon->node_id, id);
    (void)snprintf(target, sizeof(target), "/v1/internal/heartbeat?id=%s&state=%d&level=%d", id,
                   (int)contact_state(daemon), FEATURE_LEVEL_MAX);
    const struct upstream_request request = {
        .method = "GET",
        .target = slice_from_text(target),
        .token = acl_secret_for(&daemon->config->acl, ACL_USE_AGENT)};

    client_cancel_heartbeat(client);
    client->heartbeat = upstream_call(client->upstream, &request, client_on_heartbeat, client);
    client->heartbeat_due_ms = uv_now(daemon->loop) + CLIENT_HEARTBEAT_MS;
}

/* Called when gossip regains contact after a network outage. Reconnects to a server immediately,
 * because this node stays critical in the catalog until the agent has synced its services and
 * checks, and syncing needs a connection. */
static void client_on_back(void *context)
{
    struct client *client = context;

    upstream_reconnect(client->upstream);
}

/* Fetches the DNS data and the node's ties to Patroni clusters again. Called after a reconnection
 * or a change of the ACL token. Either can change the results without changing their indexes, so
 * the pending blocking queries would not notice. */
static void client_refresh(void *context)
{
    struct client *client = context;

    client_dns_refresh(client->dns);
    client_ties_refresh(&client->ties);
    client_scopes_refresh(&client->scopes);
    client_send_heartbeat(client);
}

static int client_install_certificate(void *context, const struct issued_certificate *issued,
                                      struct errmsg *err)
{
    struct client *client = context;

    return daemon_use_issued(&client->daemon, issued, err);
}

/* Called when auto_encrypt has installed a certificate. If the servers refused the previous one,
 * the agent need not wait for its next attempt. An open connection is not disturbed. */
static void client_on_certificate(void *context)
{
    struct client *client = context;

    client_on_member(client, NULL);
    if (upstream_server_name(client->upstream) == NULL) {
        upstream_reconnect(client->upstream);
    }
}

static const char *client_server_name(void *context)
{
    const struct client *client = context;

    return upstream_server_name(client->upstream);
}

static int client_start(void *context, struct errmsg *err)
{
    struct client *client = context;
    struct daemon *daemon = &client->daemon;
    const struct config *config = daemon->config;
    const struct upstream_options options = {.loop = daemon->loop,
                                             .datacenter = config->datacenter,
                                             .node_name = config->node_name,
                                             .trust = &daemon->trust,
                                             .hold_ms = config->rpc_hold_timeout_ms};

    client->sources = CONTACT_GOSSIP; /* Gossip gets about a second to find the servers. */
    if (upstream_new(&options, &client->upstream, err) != 0 ||
        daemon_start_events(daemon, err) != 0 || daemon_start_membership(daemon, NULL, err) != 0) {
        return -1;
    }
    client->scopes = (struct client_scopes){.daemon = daemon, .upstream = client->upstream};
    client->report = (struct client_report){
        .upstream = client->upstream, .acl = &config->acl, .restarted = daemon->restarted};
    client_certificate_start(&client->certificate, &(struct client_certificate_options){
                                                       .loop = daemon->loop,
                                                       .config = config,
                                                       .trust = &daemon->trust,
                                                       .membership = daemon->membership,
                                                       .context = client,
                                                       .error = &client->daemon.auto_encrypt.error,
                                                       .install = client_install_certificate,
                                                       .on_issued = client_on_certificate});
    client_on_member(client, NULL);
    daemon->v1.server_name = client_server_name;
    client_catalog_init(&client->catalog, daemon->loop, client->upstream, &config->acl);
    const struct agent_catalog catalog = client_catalog_of(&client->catalog);
    struct http_options http = {.upstream = client->upstream,
                                .gate = client_scopes_observe,
                                .gate_context = &client->scopes};

    if (daemon_start_agent(daemon, &catalog, err) != 0) {
        return -1;
    }
    client_catalog_watch(&client->catalog, daemon->agent, config->node_name);
    if (config->primary_follows_lock) {
        client_ties_start(&client->ties, daemon->loop, daemon->agent, client->upstream, config);
    }
    upstream_watch(client->upstream, client_refresh, client);
    return daemon_start_http(daemon, &http, err) != 0
               ? -1
               : client_dns_start(daemon, client->upstream, &client->dns, err);
}

static void client_stop(void *context)
{
    struct client *client = context;
    struct daemon *daemon = &client->daemon;

    daemon_stop_monitor(daemon);
    client_cancel_heartbeat(client);
    client_certificate_stop(&client->certificate);
    client_ties_stop(&client->ties);
    client_scopes_stop(&client->scopes);
    daemon_stop_agent(daemon);
    client_catalog_deinit(&client->catalog);
    client_dns_stop(client->dns);
    client->dns = NULL;
    daemon_stop_membership(daemon);
    daemon_stop_http(daemon);
    client_report_cancel(&client->report);
    upstream_free(client->upstream);
    client->upstream = NULL;
}

static void client_end(void *context)
{
    struct client *client = context;

    if (client->daemon.leaving) {
        client_send_heartbeat(client);
        agent_retire(client->daemon.agent);
        membership_leave(client->daemon.membership, daemon_drain, &client->daemon);
    } else {
        client_report_stopping(&client->report);
        daemon_drain(&client->daemon);
    }
}

static void client_reload(void *context, const struct config *config)
{
    const struct client *client = context;

    client_dns_reload(client->dns, config);
}

static void client_on_credentials(void *context, bool redial)
{
    struct client *client = context;

    if (redial) {
        upstream_set_servers(client->upstream, NULL, 0);
        client_on_member(client, NULL);
    }
    client_refresh(client);
}

static void client_publish_coordinate(void *context)
{
    struct client *client = context;
    const struct coordinate own = coordinate_of_self(client->daemon.membership);

    client_report_coordinate(&client->report, &own);
}

/* Runs once a second. All periodic work of the agent shares this wake-up. */
static void client_tick(void *context, uint64_t elapsed_ms)
{
    struct client *client = context;
    const uint64_t now_ms = uv_now(client->daemon.loop);
    const bool confirmed = now_ms < client->confirmed_until_ms;

    if (confirmed || client->departs || client->sources != CONTACT_SAVED) {
        client->sources = confirmed ? CONTACT_CONFIRMED : CONTACT_SAVED;
        client_on_member(client, NULL);
    }
    if (client->heartbeat == NULL && now_ms >= client->heartbeat_due_ms) {
        client_send_heartbeat(client);
    }
    upstream_set_crowd(client->upstream, membership_count(client->daemon.membership),
                       client->scopes.found || client->scopes.renews);
    upstream_set_only_consul(client->upstream,
                             contact_finds_only_consul(client->daemon.membership));
    upstream_tick(client->upstream);
    if (membership_client_tick(client->daemon.membership,
                               upstream_server_name(client->upstream) != NULL,
                               upstream_is_displaced(client->upstream))) {
        client_dns_clear(client->dns);
    }
    upstream_set_awaits_site(client->upstream, membership_client_waits(client->daemon.membership));
    client_scopes_tick(&client->scopes);
    client_catalog_tick(&client->catalog);
    client_ties_tick(&client->ties);
    client_dns_tick(client->dns);
    if (upstream_take_refusal(client->upstream)) {
        client_certificate_note_refusal(&client->certificate);
    }
    client_certificate_tick(&client->certificate, upstream_server_name(client->upstream) != NULL);
    client_report_tick(&client->report, elapsed_ms);
}

int client_run(struct config *config)
{
    static const struct daemon_role role = {.name = "agent",
                                            .context_bytes = sizeof(struct client),
                                            .start = client_start,
                                            .stop = client_stop,
                                            .end = client_end,
                                            .on_member = client_on_member,
                                            .on_back = client_on_back,
                                            .reload = client_reload,
                                            .on_credentials = client_on_credentials,
                                            .tick = client_tick,
                                            .publish_coordinate = client_publish_coordinate};

    return daemon_run(&role, config);
}
