/* The consensus module's metrics. Most gauges are updated when a client requests metrics, and at
 * the end of each metrics interval. Other metrics are recorded as events happen. */

#include "server/consensus/consensus_metrics.h"

#include <assert.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_servers.h"
#include "server/consensus/membership/consensus_vitals.h"
#include "server/consensus/primary/consensus_primary.h"
#include "server/consensus/storage/consensus_volume.h"

static void consensus_metrics_wal(struct consensus *consensus, struct metrics *metrics)
{
    struct wal_stats stats;

    wal_stats(consensus->wal, &stats);
    metrics_gauge(metrics, METRIC_WAL_FSYNC_MAX, (double)stats.sync_us_max / 1000);
    metrics_gauge(metrics, METRIC_WAL_FSYNC_MEAN, (double)consensus->disk.sync_us / 1000);
    metrics_gauge(metrics, METRIC_WAL_PENDING_BYTES, (double)wal_pending_bytes(consensus->wal));
    metrics_gauge(metrics, METRIC_WAL_BYTES, (double)wal_disk_bytes(consensus->wal));
    metrics_gauge(metrics, METRIC_SERVER_FIT, consensus->fitness.fit ? 1 : 0);
    metrics_gauge(metrics, METRIC_WAL_FULL, atomic_load(&consensus->log.full) ? 1 : 0);
}

static void consensus_metrics_health(struct consensus *consensus, struct metrics *metrics)
{
    struct buffer bytes = {0};
    struct consensus_health health;

    /* A follower leaves the report to its leader. */
    if (consensus->role != RAFT_LEADER && consensus->leader != 0) {
        metrics_gauge_end(metrics, METRIC_AUTOPILOT_HEALTHY);
        metrics_gauge_end(metrics, METRIC_AUTOPILOT_FAILURE_TOLERANCE);
        return;
    }
    consensus_health_encode(consensus, &bytes);
    if (!bytes.failed && consensus_health_decode(buffer_slice(&bytes), &health)) {
        metrics_gauge(metrics, METRIC_AUTOPILOT_HEALTHY, health.healthy ? 1 : 0);
        metrics_gauge(metrics, METRIC_AUTOPILOT_FAILURE_TOLERANCE, health.failure_tolerance);
    }
    buffer_deinit(&bytes);
}

static void consensus_metrics_contact(struct consensus *consensus, struct metrics *metrics)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const uint64_t now_ms = consensus_now_ms(consensus);
    struct raft_progress progress;

    assert(consensus->role == RAFT_LEADER);
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        if (server->voter && server->id != consensus->id &&
            raft_progress(consensus->raft, server->id, now_ms, &progress) &&
            progress.last_contact_ms != UINT64_MAX) {
            metrics_sample(metrics, METRIC_RAFT_LEADER_LAST_CONTACT,
                           (double)progress.last_contact_ms);
        }
    }
}

static uint64_t consensus_metrics_count_services(struct store_txn *txn)
{
    struct catalog_scan scan;
    struct buffer next = {0};
    struct slice name;
    uint64_t count = 0;

    catalog_names_begin(&scan, txn);
    while (catalog_names_next(&scan, &name)) {
        /* Skip the other instances, whose keys continue with a NUL. */
        buffer_clear(&next);
        buffer_printf(&next, "%.*s\1", (int)name.size, name.data);
        catalog_scan_seek(&scan, store_bytes(txn, &next));
        count++;
    }
    catalog_scan_end(&scan);
    buffer_deinit(&next);
    return count;
}

static void consensus_metrics_catalog(struct store *store, struct metrics *metrics)
{
    struct store_txn txn;

    store_read_begin(store, &txn);
    const uint64_t keys = store_table_count(&txn, STORE_KV);
    const uint64_t nodes = store_table_count(&txn, STORE_NODE);
    const uint64_t instances = store_table_count(&txn, STORE_SERVICE);
    const uint64_t services = consensus_metrics_count_services(&txn);

    if (store_read_end(&txn) == STORE_OK) {
        metrics_gauge(metrics, METRIC_STATE_KV_ENTRIES, (double)keys);
        metrics_gauge(metrics, METRIC_STATE_NODES, (double)nodes);
        metrics_gauge(metrics, METRIC_STATE_SERVICES, (double)services);
        metrics_gauge(metrics, METRIC_STATE_SERVICE_INSTANCES, (double)instances);
    }
}

void consensus_metrics(struct consensus *consensus)
{
    struct metrics *metrics = consensus->options.metrics;
    const struct message_state_report report = consensus_state_report(consensus);
    struct store_usage usage;

    metrics_gauge(metrics, METRIC_RAFT_APPLIED_INDEX, (double)consensus->apply.index);
    metrics_gauge(metrics, METRIC_RAFT_COMMIT_INDEX, (double)raft_commit_index(consensus->raft));
    metrics_gauge(metrics, METRIC_RAFT_LAST_INDEX, (double)raft_last_index(consensus->raft));
    metrics_gauge(metrics, METRIC_SERVER_IS_LEADER, consensus->role == RAFT_LEADER);
    metrics_gauge(metrics, METRIC_RAFT_TERM, (double)raft_term_now(consensus->raft));
    metrics_gauge(metrics, METRIC_RAFT_PEERS, (double)raft_configuration(consensus->raft)->count);
    consensus_metrics_health(consensus, metrics);
    if (consensus->role == RAFT_LEADER) {
        consensus_metrics_contact(consensus, metrics);
    }
    metrics_gauge(metrics, METRIC_SESSION_TTL_ACTIVE,
                  consensus->role == RAFT_LEADER
                      ? (double)session_timers_count(consensus->sessions.timers)
                      : 0);
    store_usage(consensus->store, &usage);
    metrics_gauge(metrics, METRIC_STATE_BYTES, (double)usage.used_bytes);
    const struct state_size *state = &consensus->space.state;

    metrics_gauge(metrics, METRIC_STATE_LOGICAL_BYTES, (double)state->bytes);
    metrics_gauge(metrics, METRIC_STATE_BYTES_MAX, (double)consensus_state_limit(consensus));
    metrics_gauge(metrics, METRIC_STATE_DISK_FREE, (double)consensus->space.volume.free_bytes);
    metrics_gauge(metrics, METRIC_STATE_DISK_RESERVE,
                  (double)consensus_volume_unit_bytes(consensus));
    metrics_gauge(metrics, METRIC_STATE_DAMAGE, report.damage);
    metrics_gauge(metrics, METRIC_STATE_MISMATCH, report.mismatch);
    metrics_gauge(metrics, METRIC_STATE_FULL, consensus->apply.failed ? 1 : 0);
    metrics_gauge(metrics, METRIC_STATE_SNAPSHOT_WAITING_BYTES,
                  (double)consensus->snapshots.load_waits.bytes);
    consensus_metrics_wal(consensus, metrics);
    consensus_metrics_catalog(consensus->store, metrics);
    metrics_gauge(metrics, METRIC_SERVER_FEATURE_LEVEL, consensus->feature_level.cluster);
    consensus_primary_metrics(consensus);
}

/* Only the leader can compute these gauges, so they are removed when this server loses
 * leadership. */
static const enum metric leader_gauges[] = {
    METRIC_RAFT_COMMIT_NUM_LOGS,
    METRIC_RAFT_LEADER_DISPATCH_NUM_LOGS,
};

void consensus_metrics_role(struct consensus *consensus, enum raft_role role)
{
    static const enum metric counters[] = {
        [RAFT_FOLLOWER] = METRIC_RAFT_STATE_FOLLOWER,
        [RAFT_PRE_CANDIDATE] = METRIC_RAFT_HEARTBEAT_TIMEOUT,
        [RAFT_CANDIDATE] = METRIC_RAFT_STATE_CANDIDATE,
        [RAFT_LEADER] = METRIC_RAFT_STATE_LEADER,
    };
    struct metrics *metrics = consensus->options.metrics;

    metrics_count(metrics, (int)counters[role], 1);
    atomic_store(&consensus->metrics.leads, role == RAFT_LEADER);
    for (size_t i = 0; role != RAFT_LEADER && i < ARRAY_COUNT(leader_gauges); i++) {
        metrics_gauge_end(metrics, (int)leader_gauges[i]);
    }
}

/* --- followers --- */

static struct consensus_follower_metric follower_metric(struct metrics *metrics,
                                                        enum metric_kind kind, const char *what,
                                                        const struct uuid *node_id,
                                                        const char *help)
{
    char name[METRICS_NAME_BYTES_MAX];
    char id[UUID_TEXT_BYTES + 1];
    char label[sizeof("peer_id=") + UUID_TEXT_BYTES];
    struct consensus_follower_metric metric;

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
static struct consensus_follower *follower_of(struct consensus *consensus, raft_id id)
{
    struct metrics *metrics = consensus->options.metrics;
    struct consensus_follower *slot = NULL;
    struct consensus_server_info info;
    struct raft_progress ignored;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        struct consensus_follower *follower = &consensus->metrics.followers[i];

        if (follower->id == id) {
            return follower;
        }
        if (follower->id == 0 || !raft_progress(consensus->raft, follower->id, 0, &ignored)) {
            slot = follower;
        }
    }
    if (slot == NULL || !consensus_server_info(consensus_server(consensus, id), &info)) {
        return NULL;
    }
    *slot = (struct consensus_follower){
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

void consensus_metrics_sent(struct consensus *consensus, const struct raft_message *message)
{
    /* stop timing a request if the follower has not responded after this long */
    const uint64_t lost_ns = NS_PER_S;
    struct consensus_follower *follower =
        message->type == RAFT_APPEND_REQUEST ? follower_of(consensus, message->to) : NULL;

    if (follower == NULL) {
        return;
    }
    if (message->entry_count > 0) {
        metrics_count(consensus->options.metrics, follower->logged.named, message->entry_count);
        metrics_count(consensus->options.metrics, follower->logged.labeled, message->entry_count);
    }
    const uint64_t now_ns = uv_hrtime();

    if (follower->round == 0 || now_ns - follower->sent_ns > lost_ns) {
        follower->round = message->round;
        follower->sent_ns = now_ns;
        follower->entries = message->entry_count > 0;
    }
}

static void follower_responded(struct consensus *consensus, const struct raft_message *message)
{
    struct consensus_follower *follower = follower_of(consensus, message->from);

    if (follower != NULL && follower->round != 0 && message->round >= follower->round) {
        if (message->round == follower->round) {
            const struct consensus_follower_metric metric =
                follower->entries ? follower->responses : follower->heartbeats;
            const uint64_t ns = uv_hrtime() - follower->sent_ns;

            metrics_time_ns(consensus->options.metrics, metric.named, ns);
            metrics_time_ns(consensus->options.metrics, metric.labeled, ns);
        }
        follower->round = 0;
    }
}

void consensus_metrics_message(struct consensus *consensus, const struct raft_message *message,
                               uint64_t start_ns)
{
    struct metrics *metrics = consensus->options.metrics;
    const uint64_t ns = uv_hrtime() - start_ns;

    if (message->type == RAFT_APPEND_REQUEST) {
        metrics_time_ns(metrics,
                        message->entry_count > 0 ? METRIC_RAFT_RPC_APPEND_ENTRIES
                                                 : METRIC_RAFT_RPC_HEARTBEAT,
                        ns);
    } else if (message->type == RAFT_VOTE_REQUEST || message->type == RAFT_PRE_VOTE_REQUEST) {
        metrics_time_ns(metrics, METRIC_RAFT_RPC_REQUEST_VOTE, ns);
    } else if (message->type == RAFT_APPEND_RESPONSE) {
        follower_responded(consensus, message);
    }
}

/* Returns the metric that times this command, or -1 if Consul has no such metric. */
static int consensus_metrics_command(struct slice command)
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
    case COMMAND_READERS:
    case COMMAND_DISMISS:
    case COMMAND_HISTORY_ERASE:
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
    case COMMAND_SEQUENCED:
        break;
    }
    return -1;
}

void consensus_metrics_applying(struct consensus *consensus, struct consensus_run *run,
                                struct slice command)
{
    const int metric = consensus_metrics_command(command_unwrap(command));

    if (metric != run->metric || run->count == 0) {
        const uint64_t now_ns = uv_hrtime();

        if (run->count > 0) {
            metrics_samples(consensus->options.metrics, run->metric,
                            (double)(now_ns - run->since_ns) / NS_PER_MS / (double)run->count,
                            run->count);
        }
        *run = (struct consensus_run){.metric = metric, .since_ns = now_ns};
    }
    run->count++;
}

/* Records the total duration of a local client's write, which has just been applied. */
void consensus_metrics_write(struct consensus *consensus, const struct consensus_proposal *proposal)
{
    struct metrics *metrics = consensus->options.metrics;
    const uint64_t ns = uv_hrtime() - proposal->start_ns;
    int metric;

    if (consensus->role == RAFT_LEADER) {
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
