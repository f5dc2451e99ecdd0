/* The server role: it starts, connects and stops the components of a server. */

#include "server/role/server.h"
#include "server/role/role.h"

#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "raft/raft.h"
#include "server/base/wall.h"
#include "server/net/port.h"
#include "server/v1/acl_secondary.h"
#include "session/session.h"

/* pause between two scans of the store for the patroni.* metrics */
enum { SERVER_SURVEY_MS = 2000 };
enum { SERVER_LEADERLESS_LOG_FIRST_MS = 5000, SERVER_LEADERLESS_LOG_MS = 30 * 1000 };

static void server_on_member(void *context, const struct member *member)
{
    struct server *server = context;

    reconcile_soon(&server->reconcile);
    replica_members_changed(server->replica);
    if (server->wan.pool != NULL) {
        wan_lan_changed(server->wan.pool);
    }
    server->takeover.consul.counted = false;
    /* The server port must know of a Consul server before that server's agents connect. */
    if (member_is_consul_server(member)) {
        server_takeover_turn(server);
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

/* All periodic work of a server shares the replica's wake-ups. */
static void server_on_sweep(void *context)
{
    struct server *server = context;

    server_compare_nodes(server);
    daemon_tick(&server->daemon);
    daemon_dns_tick(server->dns.dns);
    if (server->daemon.http != NULL) {
        http_server_check_fitness(server->daemon.http);
    }
}

static void server_on_leader_changed(void *context)
{
    struct server *server = context;
    const bool leads = replica_is_leader(server->replica);

    reconcile_soon(&server->reconcile);
    /* Make the local agent compare its services and checks with the catalog. If this server has
     * lost its leader because it is cut off, the comparison cannot finish. The agent then marks
     * itself in gossip as unsynced, meaning that its catalog records may be out of date. */
    if (server->daemon.agent != NULL) {
        agent_catalog_changed(server->daemon.agent);
    }
    if (leads && !server->leads) {
        v1_tell_leader(&server->daemon.v1);
    }
    server->leads = leads;
    server_takeover_turn(server);
    server_acl_turn(&server->acl);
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
    struct server *server = (struct server *)((char *)watch - offsetof(struct server, nodes_watch));

    server->nodes_changed = true;
    if (!server->nodes_throttled) {
        server_compare_nodes(server);
    }
    server_watch_nodes(server);
}

static struct replica_limits server_replica_limits(const struct config *config)
{
    return (struct replica_limits){.snapshot_threshold = config->reloadable.raft_snapshot_threshold,
                                   .snapshot_interval_ms =
                                       config->reloadable.raft_snapshot_interval_ms,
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

    acl_restrict(&server->daemon.config->acl, replica_acl_restrictions(server->replica));
    if (server->daemon.http != NULL) {
        http_server_acl_changed(server->daemon.http);
    }
    subscribe_acl_changed(server->subscribe);
    server_acl_refresh(&server->acl);
    if (server->daemon.agent != NULL) {
        agent_catalog_changed(server->daemon.agent); /* Retry the registrations that were denied. */
    }
}

static int server_open_replica(struct server *server, struct errmsg *err)
{
    const struct config *config = server->daemon.config;
    const struct replica_options options = {
        .loop = server->daemon.loop,
        .self = daemon_identity(&server->daemon),
        .bind_addr = config->bind_addr,
        .data_dir = config->data_dir,
        .journal = !config->disable_journal,
        .primary_follows_lock = config->primary_follows_lock,
        .feature_level_max = config->feature_level_max,
        .bootstrap_expect = config->bootstrap || config->dev ? 1 : config->bootstrap_expect,
        .raft_multiplier = config->raft_multiplier,
        .rpc_hold_timeout_ms = config->rpc_hold_timeout_ms,
        .disk_stall_timeout_ms = config->disk_stall_timeout_ms,
        .state_bytes_max = config->state_bytes_max,
        .autopilot = config->autopilot,
        .limits = server_replica_limits(config),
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
    const int rc = replica_open(&options, &server->replica, err);

    if (rc == 0) {
        struct config *running = server->daemon.config;

        server->store = replica_store(server->replica);
        server->acl_lookups.options = (struct acl_fetch_options){.config = config,
                                                                 .store = server->store,
                                                                 .replica = server->replica,
                                                                 .router = server->router};
        server->daemon.v1.acl_lookups = &server->acl_lookups;
        server->acl.adopts = !running->acl.enabled;
        acl_restrict(&running->acl, replica_acl_restrictions(server->replica));
        running->dns.restricted = running->acl.enabled;
    }
    return rc;
}

/* --- daemon_role callbacks --- */

static int server_start_http(struct server *server, struct errmsg *err)
{
    struct http_options options = {.store = server->store,
                                   .replica = server->replica,
                                   .router = server->router,
                                   .watches = server->watches,
                                   .gate = server_takeover_gate,
                                   .gate_context = server,
                                   .find_token = acl_secondary_find_token};

    server->daemon.v1.router = server->router;
    server->daemon.v1.coordinates = v1_coordinates_new(server->daemon.loop, server->replica);
    if (server->daemon.v1.coordinates == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    const int rc = daemon_start_http(&server->daemon, &options, err);

    if (rc == 0) {
        port_limit(replica_port(server->replica),
                   server->daemon.config->reloadable.rpc_conns_per_client_max);
        http_server_serve_agents(server->daemon.http, replica_port(server->replica));
        server_rpc_start(server);
    }
    return rc;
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
    if (daemon_start_events(daemon, err) != 0 || server_open_replica(server, err) != 0 ||
        daemon_start_membership(daemon, replica_cluster_id(server->replica), err) != 0 ||
        replica_start(server->replica, daemon->membership, err) != 0) {
        return -1;
    }
    reconcile_start(&server->reconcile,
                    &(struct reconcile_options){.loop = daemon->loop,
                                                .replica = server->replica,
                                                .membership = daemon->membership,
                                                .store = server->store,
                                                .metrics = daemon->metrics,
                                                .datacenter = daemon->config->datacenter,
                                                .limits = server_reconcile_limits(daemon->config)});
    server->catalog = (struct server_catalog){.loop = daemon->loop,
                                              .config = daemon->config,
                                              .replica = server->replica,
                                              .lookups = &server->acl_lookups};
    const struct agent_catalog catalog = server_catalog_of(&server->catalog);

    if (daemon_start_agent(daemon, &catalog, err) != 0 || server_start_http(server, err) != 0 ||
        server_subscribe_start(server, err) != 0 || server_wan_start(server, err) != 0) {
        return -1;
    }
    server_ties_start(&server->ties, daemon->agent, server->store, server->watches,
                      daemon->config->node_name);
    server_ca_start(&server->ca, daemon, server->replica, server->watches);
    server->nodes_watch.on_wake = server_on_nodes_changed;
    server_watch_nodes(server);
    server_takeover_start(server);
    if (server_dns_start(daemon, server->replica, &server->dns, err) != 0) {
        return -1;
    }
    server_acl_start(&server->acl, daemon, server->replica, server->watches,
                     daemon_dns_server(server->dns.dns));
    return 0;
}

/* Stops each component before the components that it depends on. The agent stops before the
 * replica. The replica stops before the HTTP server, because the HTTP server must still send the
 * errors for requests that the replica aborts. */
static void server_stop(void *context)
{
    struct server *server = context;
    struct daemon *daemon = &server->daemon;

    daemon_stop_monitor(daemon);
    if (server->watches != NULL) {
        watch_remove(server->watches, &server->nodes_watch);
    }
    server_subscribe_stop(server);
    server_takeover_stop(server);
    server_acl_stop(&server->acl);
    acl_lookups_stop(&server->acl_lookups);
    server_ca_stop(&server->ca);
    server_ties_stop(&server->ties);
    daemon_stop_agent(daemon);
    patroni_survey_deinit(&server->survey);
    reconcile_stop(&server->reconcile);
    server_dns_stop(&server->dns);
    if (server->replica != NULL) {
        replica_stop(server->replica);
    }
    server_wan_stop(server);
    daemon_stop_membership(daemon);
    daemon_stop_http(daemon);
    router_free(server->router);
    server->router = daemon->v1.router = NULL;
    v1_coordinates_free(daemon->v1.coordinates);
    if (server->replica != NULL) {
        replica_free(server->replica);
        server->replica = NULL;
        server->store = NULL;
    }
    if (server->watches != NULL) {
        watch_table_free(server->watches);
        server->watches = NULL;
    }
}

/* Called when the leadership transfer has finished, failed or was unnecessary. */
static void server_on_handed_over(void *context)
{
    struct server *server = context;

    daemon_drain(&server->daemon);
}

/* Called when this server has left the cluster or the WAN pool. If its removal from the Raft
 * configuration failed, it may still be the leader, so transfer leadership before stopping. */
static void server_on_left(void *context)
{
    struct server *server = context;

    if (--server->leaves_pending == 0) {
        replica_hand_over(server->replica, server_on_handed_over, server);
    }
}

static void server_end(void *context)
{
    struct server *server = context;

    if (server->daemon.leaving) {
        server->leaves_pending = 2;
        wan_leave(server->wan.pool, server_on_left, server);
        replica_leave(server->replica, server_on_left, server);
    } else {
        replica_hand_over(server->replica, server_on_handed_over, server);
    }
}

static void server_reload(void *context, const struct config *config)
{
    struct server *server = context;
    const struct replica_limits limits = server_replica_limits(config);

    daemon_dns_reload(server->dns.dns, config);
    replica_set_limits(server->replica, &limits);
    port_limit(replica_port(server->replica), config->reloadable.rpc_conns_per_client_max);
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

static void server_read_metrics(void *context)
{
    const struct server *server = context;

    replica_metrics(server->replica);
}

static void server_log_leaderless(const struct server *server)
{
    struct replica_peer peers[RAFT_SERVERS_MAX];
    const size_t count = replica_peers(server->replica, peers, RAFT_SERVERS_MAX);
    struct buffer missing = {0};
    char since[WALL_TEXT_BYTES];
    size_t voters = 0, here = 0;

    for (const struct replica_peer *peer = peers; peer < peers + count; peer++) {
        voters += peer->voter;
        here += peer->voter && peer->connected;
        if (peer->voter && !peer->connected) {
            buffer_printf(&missing, "%s%s (%s)", missing.size > 0 ? ", " : "", peer->name,
                          peer->address);
        }
    }
    log_write(LOG_ERROR, "agent.server",
              "No cluster leader, %s: since=%s voters=%zu missing=\"%.*s\" see=%s",
              voters == 0         ? "this server has not joined a cluster yet"
              : here > voters / 2 ? "no server has won an election"
                                  : "a majority of the voters is unreachable",
              wall_format(wall_now_ms() - server->leaderless_ms, since), voters, (int)missing.size,
              buffer_slice(&missing).data,
              voters == 0 ? "docs/how-to/deploy.md#how-hosts-join"
                          : "docs/how-to/troubleshooting.md#the-cluster-has-no-leader");
    buffer_deinit(&missing);
}

/* Does one step of the "survey", an incremental scan that counts the Patroni clusters in the store
 * by their health. When the scan is complete, publishes the counts as the patroni.* gauges. Only
 * the leader does this, because a server that is cut off would raise alerts from old data. */
static void server_survey(struct server *server, uint64_t elapsed_ms)
{
    static const struct caller anyone = {.unrestricted = true};
    struct metrics *metrics = server->daemon.metrics;
    struct patroni_survey *survey = &server->survey;
    struct store_txn txn;
    bool done = false;
    int rc = STORE_ENOTFOUND;

    server->survey_age_ms += elapsed_ms;
    if (replica_is_leader(server->replica)) {
        if (server->survey_age_ms < SERVER_SURVEY_MS) {
            return;
        }
        survey->caller = &anyone;
        survey->key_access = ACCESS_READ;
        survey->only_passing = server->daemon.config->dns.only_passing;
        if ((rc = store_read_begin(server->store, &txn)) == STORE_OK) {
            rc = patroni_survey_step(survey, &txn, NULL, &done);
            store_read_end(&txn);
        }
    }
    if (rc != STORE_OK) {
        metrics_gauge_end(metrics, METRIC_PATRONI_CLUSTERS);
        metrics_gauge_end(metrics, METRIC_PATRONI_NO_PRIMARY);
        metrics_gauge_end(metrics, METRIC_PATRONI_NAME_MISMATCH);
        patroni_survey_deinit(survey);
    } else if (done) {
        const unsigned *counts = survey->counts;
        const unsigned mismatches =
            counts[PATRONI_WRONG_NAME] + counts[PATRONI_NOT_IN_DNS] + counts[PATRONI_STALE_CLAIM];

        metrics_gauge(metrics, METRIC_PATRONI_CLUSTERS,
                      counts[PATRONI_OK] + counts[PATRONI_NO_PRIMARY] + mismatches);
        metrics_gauge(metrics, METRIC_PATRONI_NO_PRIMARY, counts[PATRONI_NO_PRIMARY]);
        metrics_gauge(metrics, METRIC_PATRONI_NAME_MISMATCH, mismatches);
        patroni_survey_deinit(survey);
        server->survey_age_ms = 0;
    }
}

static void server_tick(void *context, uint64_t elapsed_ms)
{
    struct server *server = context;
    struct replica_freshness freshness;

    server_acl_turn(&server->acl);
    server_ca_turn(&server->ca);
    server_ties_turn(&server->ties);
    server_wan_tick(server, elapsed_ms);
    server_takeover_turn(server);
    server_survey(server, elapsed_ms);
    replica_freshness(server->replica, &freshness);
    if (freshness.known_leader) {
        server->was_led = true;
        server->leaderless_ms = server->leaderless_log_ms = 0;
        return;
    }
    metrics_count(server->daemon.metrics, METRIC_RAFT_TIME_WITHOUT_LEADER, elapsed_ms);
    server->leaderless_ms += elapsed_ms;
    if (server->leaderless_ms >= server->leaderless_log_ms + SERVER_LEADERLESS_LOG_FIRST_MS) {
        server->leaderless_log_ms = server->leaderless_ms + SERVER_LEADERLESS_LOG_MS;
        server_log_leaderless(server);
    }
}

static bool server_node_has_session(struct server *server, struct slice node)
{
    struct store_txn txn;
    struct session_scan scan;
    struct session session;
    bool found = false;

    if (store_read_begin(server->store, &txn) != STORE_OK) {
        return false;
    }
    if (session_scan_begin_node(&scan, &txn, node) == STORE_OK) {
        found = session_scan_next(&scan, &session) == STORE_OK;
        session_scan_end(&scan);
    }
    store_read_end(&txn);
    return found;
}

/* Records packet loss in the journal, so that `explain` can cite it. Nodes without a session have
 * no lock to lose, and are omitted because they could displace the journal's other entries. */
static bool server_on_loss(void *context, const char *ip, double ratio, uint64_t period_ms)
{
    struct server *server = context;
    const struct membership *membership = server->daemon.membership;
    char share[16];

    (void)snprintf(share, sizeof(share), "%.0f%%", 100 * ratio);
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const struct slice name = slice_from_text(member->name);

        if (strcmp(member->address, ip) == 0 && server_node_has_session(server, name)) {
            replica_note(
                server->replica,
                &(struct journal_entry){
                    .kind = JOURNAL_SERVER_UNREACHABLE,
                    .since_ms = wall_now_ms() - period_ms,
                    .text = {[JOURNAL_NODE] = name, [JOURNAL_STATUS] = slice_from_text(share)}});
            return true;
        }
    }
    return false;
}

static void server_tell_coordinate(void *context)
{
    struct server *server = context;

    v1_tell_coordinate(&server->daemon.v1);
}

int server_run(struct config *config)
{
    static const struct daemon_role role = {.name = "server",
                                            .start = server_start,
                                            .stop = server_stop,
                                            .end = server_end,
                                            .on_member = server_on_member,
                                            .reload = server_reload,
                                            .on_credentials = server_on_credentials,
                                            .read_metrics = server_read_metrics,
                                            .tick = server_tick,
                                            .on_loss = server_on_loss,
                                            .tell_coordinate = server_tell_coordinate};
    struct server *server = calloc(1, sizeof(*server));

    if (server == NULL) {
        (void)fprintf(stderr, "==> out of memory\n");
        config_free(config);
        return 1;
    }
    const int status = daemon_run(&server->daemon, &role, server, config);

    free(server);
    return status;
}
