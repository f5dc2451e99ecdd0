/* The server role: it starts, connects and stops the components of a server. */

#include "server/daemon/server/server.h"
#include "server/daemon/role.h"

#include <stddef.h>

#include "kv/util/macros.h"
#include "server/api/v1/acl_secondary.h"
#include "server/cluster/feed/subscription.h"
#include "server/cluster/reconcile/coordinate_batch.h"
#include "server/daemon/client/contact.h"
#include "server/net/port.h"
#include "server/state/tables/site_token.h"

enum { SERVER_HEARTBEAT_MS = 1000 }; /* the shortest interval of the server's own heartbeats */

static void server_on_member(void *context, const struct member *member)
{
    struct server *server = context;

    reconcile_member_changed(&server->reconcile, member);
    consensus_member_changed(server->consensus, member);
    consensus_members_changed(server->consensus);
    server_delegate_members_changed(&server->delegate);
    /* The rest scans all members. A client agent matters to it only if it may have taken the name
     * of a Consul server. */
    if (member->server_port == 0 && !member_is_consul_server(member) &&
        !server->migration.consul.any) {
        return;
    }
    if (server->wan != NULL) {
        wan_lan_changed(server->wan);
    }
    server_migration_members_changed(&server->migration);
    /* The server port must know of a Consul server before that server's agents connect. */
    if (member_is_consul_server(member)) {
        server_migration_tick(&server->migration);
    }
}

/* Triggers two comparisons that otherwise run only periodically: of the catalog with the gossip
 * members, and of the catalog with this agent's local services and checks. The first one reads
 * every node, so a burst of registrations triggers them only once per sweep. */
static void server_compare_nodes(struct server *server)
{
    server->nodes_throttled = server->nodes_changed;
    if (server->nodes_changed) {
        server->nodes_changed = false;
        reconcile_soon(&server->reconcile);
        agent_catalog_changed(server->daemon.agent);
    }
}

/* All periodic work of a server shares the consensus module's wake-ups. */
static void server_on_sweep(void *context)
{
    struct server *server = context;

    server_compare_nodes(server);
    daemon_tick(&server->daemon);
    server_dns_sweep(&server->dns);
    server_delegate_tick(&server->delegate);
    if (server->daemon.http != NULL) {
        http_server_check_fitness(server->daemon.http);
    }
}

static void server_on_leader_changed(void *context)
{
    struct server *server = context;
    const bool leads = consensus_is_leader(server->consensus);

    reconcile_soon(&server->reconcile);
    /* Make the local agent compare its services and checks with the catalog. If this server has
     * lost its leader because it is cut off, the comparison cannot finish. The agent then marks
     * itself in gossip as unsynced, meaning that its catalog records may be out of date. */
    if (server->daemon.agent != NULL) {
        agent_catalog_changed(server->daemon.agent);
    }
    if (leads && !server->leads) {
        daemon_announce_leader(&server->daemon);
    }
    server->leads = leads;
    server_migration_tick(&server->migration);
    server_acl_tick(&server->acl);
}

static void server_watch_nodes(struct server *server)
{
    /* Registering the watch fails only if memory is exhausted. The periodic comparisons with the
     * catalog then still notice changes to nodes. */
    (void)watch_add_prefix(server->watches, &server->nodes_watch, STORE_TOPIC_NODE, SLICE_EMPTY);
}

/* Called when a node in the catalog has changed or a snapshot restore has replaced the state. */
static void server_on_nodes_changed(struct watch *watch)
{
    struct server *server = CONTAINER_OF(watch, struct server, nodes_watch);

    server->nodes_changed = true;
    if (!server->nodes_throttled) {
        server_compare_nodes(server);
    }
    server_watch_nodes(server);
}

static struct consensus_limits server_consensus_limits(const struct config *config)
{
    enum { CHECK_MS_MIN = 5 * 1000, CHECK_MS_MAX = 60 * 1000 };
    const uint64_t check_ms = 2 * (uint64_t)config->reloadable.raft_snapshot_interval_ms;

    return (struct consensus_limits){
        .check_interval_ms = min_u64(max_u64(check_ms, CHECK_MS_MIN), CHECK_MS_MAX),
        .snapshot_threshold = config->reloadable.raft_snapshot_threshold,
        .snapshot_interval_ms = config->reloadable.raft_snapshot_interval_ms,
        .trailing_logs = config->reloadable.raft_trailing_logs};
}

static struct reconcile_limits server_reconcile_limits(const struct config *config)
{
    return (struct reconcile_limits){.session_check_grace_ms =
                                         config->reloadable.session_check_grace_ms,
                                     .leave_ends_sessions = config->reloadable.leave_ends_sessions};
}

static void server_on_acl_changed(void *context)
{
    struct server *server = context;

    acl_restrict(&server->daemon.config->acl, consensus_acl_restrictions(server->consensus));
    if (server->daemon.http != NULL) {
        http_server_acl_changed(server->daemon.http);
    }
    subscribe_acl_changed(server->subscribe);
    server_acl_refresh(&server->acl);
    if (server->daemon.agent != NULL) {
        agent_catalog_changed(server->daemon.agent); /* Retry the registrations that were denied. */
    }
}

static int server_open_consensus(struct server *server, struct errmsg *err)
{
    const struct config *config = server->daemon.config;
    const struct consensus_options options = {
        .loop = server->daemon.loop,
        .self = daemon_identity(&server->daemon),
        .bind_addr = config->bind_addr,
        .data_dir = config->data_dir,
        .journal = !config->disable_journal,
        .primary_follows_lock = config->primary_follows_lock,
        .allow_early_failover = config->allow_early_failover,
        .feature_level_max = config->feature_level_max,
        .bootstrap_expect = config->bootstrap || config->dev ? 1 : config->bootstrap_expect,
        .intended_voters = config->intended_voters,
        .raft_multiplier = config->raft_multiplier,
        .rpc_hold_timeout_ms = config->rpc_hold_timeout_ms,
        .disk_stall_timeout_ms = config->disk_stall_timeout_ms,
        .state_bytes_max = config->state_bytes_max,
        .autopilot = config->autopilot,
        .limits = server_consensus_limits(config),
        .acl_restrictions = acl_restrictions(&config->acl),
        .trust = &server->daemon.trust,
        .watches = server->watches,
        .metrics = server->daemon.metrics,
        .on_leader_changed = server_on_leader_changed,
        .on_sweep = server_on_sweep,
        .on_failure_report = server_on_leader_changed,
        .on_acl_changed = server_on_acl_changed,
        .context = server,
    };
    const int rc = consensus_open(&options, &server->consensus, err);

    if (rc == 0) {
        struct config *running = server->daemon.config;

        server->store = consensus_store(server->consensus);
        server->acl_lookups.options = (struct acl_fetch_options){.config = config,
                                                                 .store = server->store,
                                                                 .consensus = server->consensus,
                                                                 .router = server->router};
        server->daemon.v1.acl_lookups = &server->acl_lookups;
        server->acl.adopts = !running->acl.enabled;
        acl_restrict(&running->acl, consensus_acl_restrictions(server->consensus));
        running->dns.restricted = running->acl.enabled;
    }
    return rc;
}

/* --- daemon_role callbacks --- */

static bool server_gate(void *context, struct http_request *request)
{
    struct server *server = context;

    return server_migration_gate(&server->migration, request) &&
           server_delegate_gate(&server->delegate, request);
}

/* A host that has returned with new files must never be cut off. Anyone with the gossip key can
 * forge the tag that shows its new token, and old data can lack its return. A host therefore counts
 * as removed only if a current catalog lacks its node. Such a node has no sessions to lose. */
static bool server_host_is_removed(void *context, const char *node)
{
    const struct server *server = context;
    const struct slice name = slice_from_text(node);
    struct slice accessor = SLICE_EMPTY;
    struct store_txn txn;
    bool removed = false;

    if (consensus_fitness(server->consensus) != CONSENSUS_FIT) {
        return false;
    }
    store_read_begin(server->store, &txn);
    if (!catalog_node_find(&txn, name, &(struct catalog_node){0})) {
        const struct member *member = membership_find_name(server->daemon.membership, name);

        if (member != NULL) {
            accessor = member_tag(member, MEMBER_TAG_TOKEN);
        }
        removed = site_token_host_is_removed(&txn, name, accessor);
    }
    return store_read_end(&txn) == STORE_OK && removed;
}

static int server_start_http(struct server *server, struct errmsg *err)
{
    struct http_options options = {.store = server->store,
                                   .consensus = server->consensus,
                                   .router = server->router,
                                   .watches = server->watches,
                                   .gate = server_gate,
                                   .is_removed = server_host_is_removed,
                                   .gate_context = server,
                                   .find_token = acl_secondary_find_token};

    server->daemon.v1.router = server->router;
    server->daemon.v1.coordinates = coordinate_batch_new(server->daemon.loop, server->consensus);
    server->feed = feed_new(server->watches, server->daemon.config->datacenter);
    server->daemon.v1.subscriptions = subscriptions_new(server->feed);
    if (server->daemon.v1.coordinates == NULL || server->feed == NULL ||
        server->daemon.v1.subscriptions == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    feed_set_silence(server->feed, server_dns_silence(server->consensus));
    const int rc = daemon_start_http(&server->daemon, &options, err);

    if (rc == 0) {
        port_limit(consensus_port(server->consensus),
                   server->daemon.config->reloadable.rpc_conns_per_client_max);
        port_queue_handshakes(consensus_port(server->consensus), &server->daemon.handshakes);
        http_server_serve_agents(server->daemon.http, consensus_port(server->consensus));
        rpc_port_start(&server->rpc,
                       &(struct rpc_port_options){.config = server->daemon.config,
                                                  .consensus = server->consensus,
                                                  .http = server->daemon.http,
                                                  .migration = &server->migration,
                                                  .stopping = &server->daemon.stopping});
    }
    return rc;
}

static void server_set_standby(void *context, bool standby)
{
    struct server *server = context;

    server->daemon.v1.standby = server->dns.standby = server->daemon.trust.redirects = standby;
}

/* Retries the local registrations that ACLs have denied. */
static void server_on_acl_records_changed(void *context)
{
    struct server *server = context;

    agent_catalog_changed(server->daemon.agent);
}

static void server_start_migration(struct server *server)
{
    struct daemon *daemon = &server->daemon;
    const struct server_migration_options options = {.loop = daemon->loop,
                                                     .config = daemon->config,
                                                     .trust = &daemon->trust,
                                                     .spool_dir = daemon->v1.spool_dir,
                                                     .store = server->store,
                                                     .watches = server->watches,
                                                     .consensus = server->consensus,
                                                     .membership = daemon->membership,
                                                     .admission = &daemon->admission,
                                                     .wan = server->wan,
                                                     .http = daemon->http,
                                                     .stopping = &daemon->stopping,
                                                     .context = server,
                                                     .set_standby = server_set_standby};

    server_migration_start(&server->migration, &options);
}

static void server_start_acl(struct server *server)
{
    const struct server_acl_options options = {.loop = server->daemon.loop,
                                               .config = server->daemon.config,
                                               .consensus = server->consensus,
                                               .watches = server->watches,
                                               .metrics = server->daemon.metrics,
                                               .lookups = &server->acl_lookups,
                                               .dns = daemon_dns_server(server->dns.dns),
                                               .context = server,
                                               .on_change = server_on_acl_records_changed};

    server_acl_start(&server->acl, &options);
}

/* Connects the local agent to another server, or to this one again. */
static void server_on_relay(void *context, bool relays)
{
    struct server *server = context;
    struct daemon *daemon = &server->daemon;

    if (relays) {
        server_ties_stop(&server->ties);
        client_ties_start(&server->relayed_ties, daemon->loop, daemon->agent, server->upstream,
                          daemon->config);
        server_catalog_relay(&server->catalog, server->upstream, daemon->agent);
    } else {
        client_ties_stop(&server->relayed_ties);
        client_catalog_deinit(&server->catalog.relay);
        server_ties_start(&server->ties, daemon->agent, server->store, server->watches,
                          daemon->config->node_name);
    }
    agent_resync(daemon->agent);
}

/* Starts DNS, and the delegation while this server is behind. */
static int server_start_lookups(struct server *server, struct errmsg *err)
{
    struct daemon *daemon = &server->daemon;
    const struct upstream_options options = {.loop = daemon->loop,
                                             .datacenter = daemon->config->datacenter,
                                             .node_name = daemon->config->node_name,
                                             .trust = &daemon->trust,
                                             .hold_ms = UPSTREAM_HOLD_MS_MIN,
                                             .for_server = true};

    if (upstream_new(&options, &server->upstream, err) != 0 ||
        server_dns_start(daemon, server->consensus, server->watches, server->upstream, &server->dns,
                         err) != 0) {
        return -1;
    }
    server_delegate_start(&server->delegate, daemon, server->consensus, server->upstream,
                          server->dns.remotes, server_on_relay);
    return 0;
}

static int server_start_backup(struct server *server, struct errmsg *err)
{
    struct daemon *daemon = &server->daemon;

    server->backup = backup_new(&(struct backup_options){.loop = daemon->loop,
                                                         .config = daemon->config,
                                                         .consensus = server->consensus,
                                                         .metrics = daemon->metrics,
                                                         .spool_dir = daemon->v1.spool_dir});
    if (server->backup == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    daemon->v1.backup = backup_status(server->backup);
    return 0;
}

static int server_start(void *context, struct errmsg *err)
{
    struct server *server = context;
    struct daemon *daemon = &server->daemon;

    server->router = router_new(&(struct router_options){.loop = daemon->loop,
                                                         .datacenter = daemon->config->datacenter,
                                                         .node_name = daemon->config->node_name,
                                                         .trust = &daemon->trust});
    if (server->router == NULL || watch_table_new(&server->watches) != 0) {
        return errmsg_set(err, -1, "out of memory");
    }
    if (daemon_start_events(daemon, err) != 0 || server_open_consensus(server, err) != 0 ||
        daemon_start_membership(daemon, consensus_cluster_id(server->consensus), err) != 0) {
        return -1;
    }
    struct consensus_stats log;

    consensus_stats(server->consensus, &log);
    if (consensus_start(server->consensus, daemon->membership, err) != 0) {
        return -1;
    }
    server->patroni = (struct patroni_proposer){
        .index = patroni_index_new(server->store, server->watches), .consensus = server->consensus};
    if (server->patroni.index != NULL) {
        daemon->v1.patroni = patroni_cache_new(server->patroni.index, &daemon->config->dns);
    }
    if (daemon->v1.patroni == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    daemon->v1.history = &server->report.history;
    server->report = (struct server_report){.config = daemon->config,
                                            .patroni = daemon->v1.patroni,
                                            .store = server->store,
                                            .consensus = server->consensus,
                                            .membership = daemon->membership,
                                            .metrics = daemon->metrics,
                                            .certificates = &daemon->certificates,
                                            .doubt = &daemon->doubt,
                                            .restarted = daemon->restarted};
    server_report_start(&server->report, &log);
    reconcile_start(&server->reconcile,
                    &(struct reconcile_options){.loop = daemon->loop,
                                                .consensus = server->consensus,
                                                .membership = daemon->membership,
                                                .store = server->store,
                                                .metrics = daemon->metrics,
                                                .datacenter = daemon->config->datacenter,
                                                .acl = &daemon->config->acl,
                                                .limits = server_reconcile_limits(daemon->config)});
    server->catalog = (struct server_catalog){.loop = daemon->loop,
                                              .config = daemon->config,
                                              .consensus = server->consensus,
                                              .lookups = &server->acl_lookups};
    const struct agent_catalog catalog = server_catalog_of(&server->catalog);

    if (daemon_start_agent(daemon, &catalog, err) != 0 || server_start_http(server, err) != 0 ||
        server_subscribe_start(server, err) != 0 || server_wan_start(server, err) != 0) {
        return -1;
    }
    server_ties_start(&server->ties, daemon->agent, server->store, server->watches,
                      daemon->config->node_name);
    server_ca_start(&server->ca, &(struct server_ca_options){.loop = daemon->loop,
                                                             .config = daemon->config,
                                                             .consensus = server->consensus,
                                                             .watches = server->watches,
                                                             .present = &daemon->v1.agent_ca,
                                                             .context = daemon,
                                                             .trust = daemon_trust_agents});
    server->nodes_watch.on_wake = server_on_nodes_changed;
    server_watch_nodes(server);
    server_start_migration(server);
    if (server_start_lookups(server, err) != 0) {
        return -1;
    }
    server_start_acl(server);
    return server_start_backup(server, err);
}

/* Stops each component before the components that it depends on. The agent stops before the
 * consensus module. The consensus module stops before the HTTP server, because the HTTP server must
 * still send the errors for requests that the consensus module aborts. */
static void server_stop(void *context)
{
    struct server *server = context;
    struct daemon *daemon = &server->daemon;

    daemon_stop_monitor(daemon);
    if (server->watches != NULL) {
        watch_remove(server->watches, &server->nodes_watch);
    }
    daemon->v1.backup = NULL;
    backup_free(server->backup);
    server->backup = NULL;
    server_delegate_stop(&server->delegate);
    subscribe_free(server->subscribe);
    server->subscribe = NULL;
    server_migration_stop(&server->migration);
    server_acl_stop(&server->acl);
    acl_lookups_stop(&server->acl_lookups);
    server_ca_stop(&server->ca);
    server_ties_stop(&server->ties);
    client_ties_stop(&server->relayed_ties);
    daemon_stop_agent(daemon);
    client_catalog_deinit(&server->catalog.relay);
    server_report_deinit(&server->report);
    reconcile_stop(&server->reconcile);
    server_dns_stop(&server->dns);
    if (server->consensus != NULL) {
        consensus_stop(server->consensus);
    }
    server_wan_stop(server);
    daemon_stop_membership(daemon);
    rpc_port_stop(&server->rpc);
    daemon_stop_http(daemon);
    consul_ca_deinit(&daemon->v1.agent_ca);
    subscriptions_free(daemon->v1.subscriptions);
    daemon->v1.subscriptions = NULL;
    feed_free(server->feed);
    server->feed = NULL;
    upstream_free(server->upstream);
    server->upstream = NULL;
    router_free(server->router);
    server->router = daemon->v1.router = NULL;
    coordinate_batch_free(daemon->v1.coordinates);
    patroni_cache_free(daemon->v1.patroni);
    daemon->v1.patroni = NULL;
    patroni_index_free(server->patroni.index);
    server->patroni.index = NULL;
    if (server->consensus != NULL) {
        consensus_free(server->consensus);
        server->consensus = NULL;
        server->store = NULL;
    }
    watch_table_free(server->watches);
    server->watches = NULL;
}

/* Called when this server has left the cluster or the WAN pool. If its removal from the Raft
 * configuration failed, it may still be the leader, so transfer leadership before stopping. */
static void server_on_left(void *context)
{
    struct server *server = context;

    if (--server->leaves_pending == 0) {
        server->daemon.awaits_decision = false;
        consensus_hand_over(server->consensus, daemon_drain, &server->daemon);
    }
}

/* Does for this server's own node what a client agent's heartbeat does. */
static void server_heartbeat(struct server *server)
{
    const struct daemon *daemon = &server->daemon;
    struct buffer servers = {0};

    if (contact_sends_heartbeats(daemon) &&
        (daemon->leaving || uv_now(daemon->loop) >= server->heartbeat_due_ms)) {
        server->heartbeat_due_ms = uv_now(daemon->loop) + SERVER_HEARTBEAT_MS;
        consensus_hear_agent(server->consensus, slice_from_text(daemon->config->node_name),
                             &daemon->node_id, contact_state(daemon));
    }
    if (!daemon->config->acl.enabled) {
        return;
    }
    consensus_put_servers(server->consensus, &servers);
    if (servers.size > 0 && !servers.failed) {
        membership_confirm_servers(daemon->membership, buffer_slice(&servers));
    }
    buffer_deinit(&servers);
}

static void server_resign(void *context)
{
    struct server *server = context;

    consensus_resign(server->consensus, daemon_leave_decided, &server->daemon);
}

static void server_end(void *context)
{
    struct server *server = context;

    if (server->daemon.leaving) {
        server_heartbeat(server);
        agent_retire(server->daemon.agent); /* It would register again through another server. */
        server->leaves_pending = 2;
        wan_leave(server->wan, server_on_left, server);
        membership_leave(server->daemon.membership, server_on_left, server);
        http_server_check_fitness(server->daemon.http);
        return;
    }
    consensus_note_stop(server->consensus);
    if (server->daemon.asked_to_leave) {
        server->leaves_pending = 1;
        server->daemon.awaits_decision = true;
        consensus_leave_if_surplus(server->consensus, server_on_left, server);
    } else {
        consensus_hand_over(server->consensus, daemon_drain, &server->daemon);
    }
}

static void server_reload(void *context, const struct config *config)
{
    struct server *server = context;
    const struct consensus_limits limits = server_consensus_limits(config);

    daemon_dns_reload(server->dns.dns, config);
    consensus_set_limits(server->consensus, &limits);
    port_limit(consensus_port(server->consensus), config->reloadable.rpc_conns_per_client_max);
    const struct reconcile_limits reconcile_limits = server_reconcile_limits(config);
    reconcile_set_limits(&server->reconcile, &reconcile_limits);
}

static void server_on_credentials(void *context, bool redial)
{
    struct server *server = context;

    /* A server ignores `redial` and keeps its connections after a change of TLS settings. The other
     * servers close any connection that they no longer accept. */
    (void)redial;
    remote_dns_refresh(server->dns.remotes);
    acl_replicator_restart(&server->acl.replication);
    server_acl_refresh(&server->acl);
}

static void server_tick(void *context, uint64_t elapsed_ms)
{
    struct server *server = context;
    struct consensus_freshness freshness;

    server_acl_tick(&server->acl);
    server_heartbeat(server);
    server_ca_tick(&server->ca);
    if (server->backup != NULL && !server->daemon.stopping) {
        backup_tick(server->backup);
    }
    server_ties_tick(&server->ties);
    client_ties_tick(&server->relayed_ties);
    client_catalog_tick(&server->catalog.relay);
    subscriptions_expire(server->daemon.v1.subscriptions, uv_now(server->daemon.loop));
    wan_routes_tick(&server->wan_routes, elapsed_ms);
    server_migration_tick(&server->migration);
    server_report_tick(&server->report, elapsed_ms);
    patroni_proposer_tick(&server->patroni, elapsed_ms);
    consensus_freshness(server->consensus, &freshness);
    server->rpc.was_led |= freshness.known_leader;
}

static bool server_on_loss(void *context, const char *ip, double ratio, uint64_t period_ms)
{
    struct server *server = context;

    return server_report_loss(&server->report, ip, ratio, period_ms);
}

static void server_publish_coordinate(void *context)
{
    struct server *server = context;
    const struct coordinate own = coordinate_of_self(server->daemon.membership);

    /* Queuing fails only when out of memory. That is harmless, because this server reports its
     * coordinate again later. */
    (void)coordinate_batch_add(server->daemon.v1.coordinates, &own);
}

int server_run(struct config *config)
{
    static const struct daemon_role role = {.name = "server",
                                            .context_bytes = sizeof(struct server),
                                            .start = server_start,
                                            .stop = server_stop,
                                            .resign = server_resign,
                                            .end = server_end,
                                            .on_member = server_on_member,
                                            .reload = server_reload,
                                            .on_credentials = server_on_credentials,
                                            .tick = server_tick,
                                            .on_loss = server_on_loss,
                                            .publish_coordinate = server_publish_coordinate};

    return daemon_run(&role, config);
}
