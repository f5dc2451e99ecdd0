/* The replica's metrics. Most gauges are updated when a client requests metrics, and at the end of
 * each metrics interval. Other metrics are recorded as events happen. */

#include "server/replica/replica_metrics.h"

#include <assert.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/replica/membership/replica_autopilot.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_volume.h"

static void replica_metrics_wal(struct replica *replica, struct metrics *metrics)
{
    struct wal_stats stats;

    wal_stats(replica->wal, &stats);
    metrics_gauge(metrics, METRIC_WAL_FSYNC_MAX, (double)stats.sync_us_max / 1000);
    metrics_gauge(metrics, METRIC_WAL_PENDING_BYTES, (double)wal_pending_bytes(replica->wal));
    metrics_gauge(metrics, METRIC_WAL_BYTES, (double)wal_disk_bytes(replica->wal));
    metrics_gauge(metrics, METRIC_SERVER_FIT, replica->fitness.fit ? 1 : 0);
    metrics_gauge(metrics, METRIC_WAL_FULL, atomic_load(&replica->log.full) ? 1 : 0);
}

static void replica_metrics_health(struct replica *replica, struct metrics *metrics)
{
    struct buffer bytes = {0};
    struct replica_health health;

    /* A follower leaves the report to its leader. */
    if (replica->role != RAFT_LEADER && replica->leader != 0) {
        metrics_gauge_end(metrics, METRIC_AUTOPILOT_HEALTHY);
        metrics_gauge_end(metrics, METRIC_AUTOPILOT_FAILURE_TOLERANCE);
        return;
    }
    replica_health_encode(replica, &bytes);
    if (!bytes.failed && replica_health_decode(buffer_slice(&bytes), &health)) {
        metrics_gauge(metrics, METRIC_AUTOPILOT_HEALTHY, health.healthy ? 1 : 0);
        metrics_gauge(metrics, METRIC_AUTOPILOT_FAILURE_TOLERANCE, health.failure_tolerance);
    }
    buffer_deinit(&bytes);
}

static void replica_metrics_contact(struct replica *replica, struct metrics *metrics)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    const uint64_t now_ms = replica_now_ms(replica);
    struct raft_progress progress;

    assert(replica->role == RAFT_LEADER);
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        if (server->voter && server->id != replica->id &&
            raft_progress(replica->raft, server->id, now_ms, &progress) &&
            progress.last_contact_ms != UINT64_MAX) {
            metrics_sample(metrics, METRIC_RAFT_LEADER_LAST_CONTACT,
                           (double)progress.last_contact_ms);
        }
    }
}

static void replica_metrics_catalog(struct store *store, struct metrics *metrics)
{
    struct store_txn txn;
    struct catalog_scan scan;
    struct buffer last = {0};
    struct slice name;
    uint64_t keys, nodes, instances, services = 0;

    if (store_read_begin(store, &txn) != STORE_OK) {
        return;
    }
    if (store_table_count(&txn, STORE_KV, &keys) == STORE_OK) {
        metrics_gauge(metrics, METRIC_STATE_KV_ENTRIES, (double)keys);
    }
    if (store_table_count(&txn, STORE_NODE, &nodes) == STORE_OK &&
        store_table_count(&txn, STORE_SERVICE, &instances) == STORE_OK &&
        catalog_names_begin(&scan, &txn) == STORE_OK) {
        while (catalog_names_next(&scan, &name) == STORE_OK) {
            /* Skip the other instances, whose keys continue with a NUL. */
            buffer_clear(&last);
            buffer_printf(&last, "%.*s\1", (int)name.size, name.data);
            services++;
            if (last.failed || catalog_scan_seek(&scan, buffer_slice(&last)) != STORE_OK) {
                break;
            }
        }
        buffer_deinit(&last);
        catalog_scan_end(&scan);
        metrics_gauge(metrics, METRIC_STATE_NODES, (double)nodes);
        metrics_gauge(metrics, METRIC_STATE_SERVICES, (double)services);
        metrics_gauge(metrics, METRIC_STATE_SERVICE_INSTANCES, (double)instances);
    }
    store_read_end(&txn);
}

void replica_metrics(struct replica *replica)
{
    struct metrics *metrics = replica->options.metrics;
    const struct message_state_report report = replica_state_report(replica);
    struct store_usage usage;

    metrics_gauge(metrics, METRIC_RAFT_APPLIED_INDEX, (double)replica->apply.index);
    metrics_gauge(metrics, METRIC_RAFT_COMMIT_INDEX, (double)raft_commit_index(replica->raft));
    metrics_gauge(metrics, METRIC_RAFT_LAST_INDEX, (double)raft_last_index(replica->raft));
    metrics_gauge(metrics, METRIC_SERVER_IS_LEADER, replica->role == RAFT_LEADER);
    metrics_gauge(metrics, METRIC_RAFT_TERM, (double)raft_term_now(replica->raft));
    metrics_gauge(metrics, METRIC_RAFT_PEERS, (double)raft_configuration(replica->raft)->count);
    replica_metrics_health(replica, metrics);
    if (replica->role == RAFT_LEADER) {
        replica_metrics_contact(replica, metrics);
    }
    metrics_gauge(
        metrics, METRIC_SESSION_TTL_ACTIVE,
        replica->role == RAFT_LEADER ? (double)session_timers_count(replica->sessions.timers) : 0);
    store_usage(replica->store, &usage);
    metrics_gauge(metrics, METRIC_STATE_BYTES, (double)usage.used_bytes);
    const struct state_size *state = &replica->space.state;

    metrics_gauge(metrics, METRIC_STATE_LOGICAL_BYTES, (double)state->bytes);
    metrics_gauge(metrics, METRIC_STATE_BYTES_MAX, (double)replica_state_limit(replica));
    metrics_gauge(metrics, METRIC_STATE_DISK_FREE, (double)replica->space.volume.free_bytes);
    metrics_gauge(metrics, METRIC_STATE_DISK_RESERVE, (double)replica_volume_unit_bytes(replica));
    metrics_gauge(metrics, METRIC_STATE_DAMAGE, report.damage);
    metrics_gauge(metrics, METRIC_STATE_MISMATCH, report.mismatch);
    metrics_gauge(metrics, METRIC_STATE_FULL, replica->apply.failed ? 1 : 0);
    metrics_gauge(metrics, METRIC_STATE_SNAPSHOT_WAITING,
                  (double)replica->snapshots.load_waits.bytes);
    replica_metrics_wal(replica, metrics);
    replica_metrics_catalog(replica->store, metrics);
    metrics_gauge(metrics, METRIC_SERVER_FEATURE_LEVEL, replica->feature_level.cluster);
    replica_primary_metrics(replica);
}

/* Only the leader can compute these gauges, so they are removed when this server loses
 * leadership. */
static const enum metric leader_gauges[] = {
    METRIC_RAFT_COMMIT_NUM_LOGS,
    METRIC_RAFT_LEADER_DISPATCH_NUM_LOGS,
};

void replica_metrics_role(struct replica *replica, enum raft_role role)
{
    static const enum metric counters[] = {
        [RAFT_FOLLOWER] = METRIC_RAFT_STATE_FOLLOWER,
        [RAFT_PRE_CANDIDATE] = METRIC_RAFT_HEARTBEAT_TIMEOUT,
        [RAFT_CANDIDATE] = METRIC_RAFT_STATE_CANDIDATE,
        [RAFT_LEADER] = METRIC_RAFT_STATE_LEADER,
    };
    struct metrics *metrics = replica->options.metrics;

    metrics_count(metrics, (int)counters[role], 1);
    atomic_store(&replica->metrics.leads, role == RAFT_LEADER);
    for (size_t i = 0; role != RAFT_LEADER && i < ARRAY_COUNT(leader_gauges); i++) {
        metrics_gauge_end(metrics, (int)leader_gauges[i]);
    }
}

/* --- followers --- */

static struct replica_follower_metric follower_metric(struct metrics *metrics,
                                                      enum metric_kind kind, const char *what,
                                                      const struct uuid *node_id, const char *help)
{
    char name[METRICS_NAME_BYTES_MAX];
    char id[UUID_TEXT_BYTES + 1];
    char label[sizeof("peer_id=") + UUID_TEXT_BYTES];
    struct replica_follower_metric metric;

    uuid_format(node_id, id);
    (void)snprintf(name, sizeof(name), "raft.replication.%s.%s", what, id);
    metric.named = metrics_add(metrics, kind, name, "", help);
    (void)snprintf(name, sizeof(name), "raft.replication.%s", what);
    (void)snprintf(label, sizeof(label), "peer_id=%s", id);
    metric.labeled = metrics_add(metrics, kind, name, label, help);
    return metric;
}

/* Returns the metrics slot of follower `id`, and creates the slot if necessary. Slots of removed
 * servers are reused. Returns NULL if the follower is not in the configuration. */
static struct replica_follower *follower_of(struct replica *replica, raft_id id)
{
    struct metrics *metrics = replica->options.metrics;
    struct replica_follower *slot = NULL;
    struct replica_server_info info;
    struct raft_progress ignored;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        struct replica_follower *follower = &replica->metrics.followers[i];

        if (follower->id == id) {
            return follower;
        }
        if (follower->id == 0 || !raft_progress(replica->raft, follower->id, 0, &ignored)) {
            slot = follower;
        }
    }
    if (slot == NULL || !replica_server_info(replica_server(replica, id), &info)) {
        return NULL;
    }
    *slot = (struct replica_follower){
        .id = id,
        .responses = follower_metric(metrics, METRIC_SAMPLE, "appendEntries.rpc", &info.node_id,
                                     "Milliseconds until this follower acknowledges log entries"),
        .heartbeats = follower_metric(metrics, METRIC_SAMPLE, "heartbeat", &info.node_id,
                                      "Milliseconds until this follower responds to a heartbeat"),
        .logged = follower_metric(metrics, METRIC_COUNTER, "appendEntries.logs", &info.node_id,
                                  "Log entries sent to this follower"),
    };
    return slot;
}

void replica_metrics_sent(struct replica *replica, const struct raft_message *message)
{
    /* stop timing a request if the follower has not responded after this long */
    const uint64_t lost_ns = NS_PER_S;
    struct replica_follower *follower =
        message->type == RAFT_APPEND_REQUEST ? follower_of(replica, message->to) : NULL;

    if (follower == NULL) {
        return;
    }
    if (message->entry_count > 0) {
        metrics_count(replica->options.metrics, follower->logged.named, message->entry_count);
        metrics_count(replica->options.metrics, follower->logged.labeled, message->entry_count);
    }
    const uint64_t now_ns = uv_hrtime();

    if (follower->round == 0 || now_ns - follower->sent_ns > lost_ns) {
        follower->round = message->round;
        follower->sent_ns = now_ns;
        follower->entries = message->entry_count > 0;
    }
}

static void follower_responded(struct replica *replica, const struct raft_message *message)
{
    struct replica_follower *follower = follower_of(replica, message->from);

    if (follower != NULL && follower->round != 0 && message->round >= follower->round) {
        if (message->round == follower->round) {
            const struct replica_follower_metric metric =
                follower->entries ? follower->responses : follower->heartbeats;
            const uint64_t ns = uv_hrtime() - follower->sent_ns;

            metrics_time_ns(replica->options.metrics, metric.named, ns);
            metrics_time_ns(replica->options.metrics, metric.labeled, ns);
        }
        follower->round = 0;
    }
}

void replica_metrics_message(struct replica *replica, const struct raft_message *message,
                             uint64_t start_ns)
{
    struct metrics *metrics = replica->options.metrics;
    const uint64_t ns = uv_hrtime() - start_ns;

    if (message->type == RAFT_APPEND_REQUEST) {
        metrics_time_ns(metrics,
                        message->entry_count > 0 ? METRIC_RAFT_RPC_APPEND_ENTRIES
                                                 : METRIC_RAFT_RPC_HEARTBEAT,
                        ns);
    } else if (message->type == RAFT_VOTE_REQUEST || message->type == RAFT_PRE_VOTE_REQUEST) {
        metrics_time_ns(metrics, METRIC_RAFT_RPC_REQUEST_VOTE, ns);
    } else if (message->type == RAFT_APPEND_RESPONSE) {
        follower_responded(replica, message);
    }
}

/* Returns the metric that times this command, or -1 if Consul has no such metric. */
static int replica_metrics_command(struct slice command)
{
    static const enum metric verbs[] = {
        [COMMAND_KV_SET] = METRIC_FSM_KVS_SET,
        [COMMAND_KV_CAS] = METRIC_FSM_KVS_CAS,
        [COMMAND_KV_LOCK] = METRIC_FSM_KVS_LOCK,
        [COMMAND_KV_UNLOCK] = METRIC_FSM_KVS_UNLOCK,
        [COMMAND_KV_DELETE] = METRIC_FSM_KVS_DELETE,
        [COMMAND_KV_DELETE_CAS] = METRIC_FSM_KVS_DELETE_CAS,
        [COMMAND_KV_DELETE_PREFIX] = METRIC_FSM_KVS_DELETE_TREE,
    };

    switch (command_type_of(command)) {
    case COMMAND_KV:
        return command_kv_verb_of(command) <= COMMAND_KV_DELETE_PREFIX
                   ? (int)verbs[command_kv_verb_of(command)]
                   : -1;
    case COMMAND_SESSION_CREATE:
        return METRIC_FSM_SESSION_CREATE;
    case COMMAND_SESSION_DESTROY:
        return METRIC_FSM_SESSION_DESTROY;
    case COMMAND_REGISTER:
        return METRIC_FSM_REGISTER;
    case COMMAND_DEREGISTER:
        return METRIC_FSM_DEREGISTER;
    case COMMAND_TXN:
        return METRIC_FSM_TXN;
    case COMMAND_AUTOPILOT:
        return METRIC_FSM_AUTOPILOT;
    case COMMAND_COORDINATES:
        return METRIC_FSM_COORDINATES;
    case COMMAND_LEADER_START:
    case COMMAND_REAP:
    case COMMAND_RESTORE:
    case COMMAND_MIGRATION:
    case COMMAND_CLUSTER_ID:
    case COMMAND_FEATURE_LEVEL:
    case COMMAND_AGENT_CAS:
    case COMMAND_PRIMARY_SWITCH:
    case COMMAND_PRIMARY_KEEP:
    case COMMAND_DISMISS:
    case COMMAND_PRIMARY_EXPIRE:
    case COMMAND_EARLY_RECORD:
    case COMMAND_EARLY_END:
    case COMMAND_SESSION_TOKEN:
    case COMMAND_ACL:
    case COMMAND_QUERY:
    case COMMAND_ACL_COPY:
    case COMMAND_ACL_STATUS:
    case COMMAND_MEMBER:
    case COMMAND_JOURNALED:
    case COMMAND_GUARDED:
        break;
    }
    return -1;
}

void replica_metrics_applying(struct replica *replica, struct replica_run *run,
                              struct slice command)
{
    const int metric = replica_metrics_command(command_unwrap(command));

    if (metric != run->metric || run->count == 0) {
        const uint64_t now_ns = uv_hrtime();

        if (run->count > 0) {
            metrics_samples(replica->options.metrics, run->metric,
                            (double)(now_ns - run->since_ns) / NS_PER_MS / (double)run->count,
                            run->count);
        }
        *run = (struct replica_run){.metric = metric, .since_ns = now_ns};
    }
    run->count++;
}

/* Records the total duration of a local client's write, which has just been applied. */
void replica_metrics_write(struct replica *replica, const struct replica_proposal *proposal)
{
    struct metrics *metrics = replica->options.metrics;
    const uint64_t ns = uv_hrtime() - proposal->start_ns;
    int metric;

    if (replica->role == RAFT_LEADER) {
        metrics_time_ns(metrics, METRIC_RAFT_COMMIT_TIME, ns);
    }
    switch (
        command_type_of(command_unwrap(slice_from(proposal->command, proposal->command_size)))) {
    case COMMAND_KV:
        metric = METRIC_KVS_APPLY;
        break;
    case COMMAND_SESSION_CREATE:
    case COMMAND_SESSION_DESTROY:
        metric = METRIC_SESSION_APPLY;
        break;
    case COMMAND_REGISTER:
        metric = METRIC_CATALOG_REGISTER;
        break;
    case COMMAND_DEREGISTER:
        metric = METRIC_CATALOG_DEREGISTER;
        break;
    case COMMAND_TXN:
        metric = METRIC_TXN_APPLY;
        break;
    default:
        return;
    }
    metrics_time_ns(metrics, metric, ns);
}
