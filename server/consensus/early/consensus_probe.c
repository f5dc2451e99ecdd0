/* Probes the primaries of the clusters that have turned early failover on, and carries the reports
 * to the leader.
 *
 * While the leader reaches a primary, its polls call that primary "calm", and the other probers
 * rest. They connect whenever they have not heard this recently.
 *
 * A report that was delayed must not count as current, and clocks cannot be compared. Each report
 * therefore returns a "stamp" that its receiver has sent before: a reading of the receiver's own
 * clock. The report is treated as being as old as that stamp. */

#include "server/consensus/early/consensus_probe.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/consensus/consensus_agents.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/feature_level.h"

enum {
    PROBE_REFRESH_MS = 500, /* how often the clusters are read from a store that has changed */
    PROBE_ALARM_MS = 200,   /* A primary is not calm once the leader has waited this long for it. */
    PROBE_CALM_MS = 1000,   /* for how long a poll lets the probers rest */
};

/* --- the clusters --- */

static struct consensus_probed *cluster_find(const struct consensus *consensus,
                                             struct slice leader_key)
{
    struct consensus_probed *cluster = TAILQ_FIRST(&consensus->probes.clusters);

    while (cluster != NULL && !slice_equal(cluster->leader_key, leader_key)) {
        cluster = TAILQ_NEXT(cluster, entry);
    }
    return cluster;
}

/* Marks a cluster as listed, and adds it if there is space. */
static void cluster_list(struct consensus *consensus, struct slice leader_key)
{
    struct consensus_probed *cluster = cluster_find(consensus, leader_key);

    if (cluster == NULL && consensus->probes.count < EARLY_CLUSTERS_MAX &&
        (cluster = calloc(1, sizeof(*cluster) + leader_key.size)) != NULL) {
        memcpy(cluster->key_bytes, leader_key.data, leader_key.size);
        cluster->leader_key = slice_from(cluster->key_bytes, leader_key.size);
        cluster->unread = true;
        TAILQ_INSERT_TAIL(&consensus->probes.clusters, cluster, entry);
        consensus->probes.count++;
    }
    if (cluster != NULL) {
        cluster->listed = true;
    }
}

static void cluster_remove(struct consensus *consensus, struct consensus_probed *cluster)
{
    TAILQ_REMOVE(&consensus->probes.clusters, cluster, entry);
    assert(TAILQ_FIRST(&consensus->probes.clusters) != cluster);
    consensus->probes.count--;
    /* Another cluster may have been waiting for the space. */
    consensus->probes.changed |= consensus->probes.count == EARLY_CLUSTERS_MAX - 1;
    early_probe_stop(cluster->probe);
    free(cluster);
}

/* A primary that has lost the lock may take it again while a standby is still acting on the free
 * lock. That standby does not read the "sync" key again, and neither does the primary test the lock
 * again in that cycle. The new lock therefore lasts as long as a session does without a renewal
 * (tests/sim/model/early_failover.pml). */
static void cluster_see_lock(struct consensus_probed *cluster, uint64_t now_ms)
{
    const struct early_plan *plan = &cluster->plan;

    if (plan->holder == 0 || plan->lock_index == cluster->lock_index) {
        return;
    }
    cluster->retaken_until_ms = 0;
    /* A server that has just started knows of the earlier lock only from the record. */
    if (plan->holder == cluster->holder ||
        (cluster->holder == 0 && cluster->phase == EARLY_PHASE_RETAKEN)) {
        cluster->retaken_until_ms = now_ms + 2 * plan->session_ttl_ms;
    }
    cluster->holder = plan->holder;
    cluster->lock_index = plan->lock_index;
}

bool consensus_probe_awaits_primary(const struct consensus *consensus, struct store_txn *txn,
                                    const struct early_plan *plan,
                                    const struct early_record *record)
{
    return record->phase == EARLY_PHASE_ARMED && record->target_id == plan->target.id &&
           feature_level_get(txn) >= FEATURE_LEVEL_1_3 && plan->holder_node[0] != '\0' &&
           consensus_agent_is_unheard(consensus, slice_from_text(plan->holder_node));
}

/* Reads a cluster's keys and record, and starts or ends its probe. */
static void cluster_refresh(struct consensus *consensus, struct store_txn *txn,
                            struct consensus_probed *cluster)
{
    const uint64_t before = cluster->plan.target.id;
    const uint64_t written_index = cluster->plan.written_index;
    const struct early_target *target = &cluster->plan.target;
    const struct early_record record = early_record_get(txn, cluster->leader_key);
    struct early_plan plan;

    early_inspect(txn, cluster->leader_key, &plan);
    if (!store_ok(txn)) {
        return;
    }
    cluster->unread = false;
    cluster->phase = record.phase;
    cluster->plan = plan;
    cluster_see_lock(cluster, consensus_now_ms(consensus));
    const bool awaited = consensus_probe_awaits_primary(consensus, txn, &plan, &record);
    const bool probes = (plan.reason == EARLY_READY || awaited) &&
                        early_is_allowed(cluster->phase) &&
                        consensus->options.allow_early_failover && cluster->retaken_until_ms == 0;

    consensus->probes.awaits_primary |= awaited;
    if (!probes || target->id != before) {
        early_probe_stop(cluster->probe);
        cluster->probe = NULL;
        memset(cluster->reports, 0, sizeof(cluster->reports));
    } else if (plan.written_index != written_index && consensus->role == RAFT_LEADER &&
               plan.written_index > consensus->rebuild.last_index) {
        /* A follower may apply a write much later, and so may a server that has restarted. */
        cluster->alive_ms = consensus_now_ms(consensus);
    }
    if (probes && cluster->probe == NULL) {
        const struct early_probe_options options = {.loop = consensus->options.loop,
                                                    .tls = consensus->options.check_tls,
                                                    .context = consensus->options.context};

        cluster->probe = early_probe_start(&options, target);
    }
}

static void list_recorded(struct consensus *consensus, struct store_txn *txn)
{
    static const char kind = PRIMARY_RECORD_EARLY;
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, STORE_PRIMARY, slice_from(&kind, 1));
    while (store_scan_next(&scan, &key, &value)) {
        cluster_list(consensus, slice_from(key.data + 1, key.size - 1));
    }
    store_scan_end(&scan);
}

/* Lists the clusters that ask for the rule. Only the leader does, because it creates the records.
 */
static void list_wanted(struct consensus *consensus, struct store_txn *txn)
{
    struct slice previous = SLICE_EMPTY;
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, txn, SLICE_EMPTY);
    while (primary_scan_next(&scan, &tie)) {
        if (!slice_equal(tie.leader_key, previous) && early_is_wanted(txn, tie.leader_key)) {
            cluster_list(consensus, tie.leader_key);
        }
        previous = tie.leader_key;
    }
    primary_scan_end(&scan);
}

/* A cluster may want the rule once its configuration or its ties have changed. */
static void probe_on_change(struct watch_observer *observer, enum store_topic topic,
                            struct slice key)
{
    CONTAINER_OF(observer, struct consensus_probes, observer)->changed |=
        topic == STORE_TOPIC_PATRONI ||
        (topic == STORE_TOPIC_KV && slice_take_suffix(&key, PATRONI_CONFIG));
}

static void probe_on_replaced(struct watch_observer *observer)
{
    CONTAINER_OF(observer, struct consensus_probes, observer)->changed = true;
}

/* Runs list_wanted if its result may have changed. */
static void probe_search(struct consensus *consensus, struct store_txn *txn)
{
    struct consensus_probes *probes = &consensus->probes;

    if (probes->observer.on_change == NULL) {
        probes->observer =
            (struct watch_observer){.on_change = probe_on_change, .on_replaced = probe_on_replaced};
        watch_table_observe(consensus->options.watches, &probes->observer);
    }
    if (probes->searched_leadership != consensus->leadership || probes->changed) {
        list_wanted(consensus, txn);
        probes->searched_leadership = consensus->leadership;
        probes->changed = false;
    }
}

static void probe_refresh(struct consensus *consensus)
{
    const bool leads = consensus->role == RAFT_LEADER;
    struct consensus_probes *probes = &consensus->probes;
    struct consensus_probed *next;
    struct store_txn txn;

    probes->awaits_primary = false;
    store_read_begin(consensus->store, &txn);
    list_recorded(consensus, &txn);
    if (leads) {
        probe_search(consensus, &txn);
    }
    for (struct consensus_probed *cluster = TAILQ_FIRST(&probes->clusters); cluster != NULL;
         cluster = next) {
        next = TAILQ_NEXT(cluster, entry);
        /* The leader also keeps a cluster whose record it has yet to create. */
        if (cluster->listed || (leads && cluster->plan.delay_ms > 0)) {
            cluster->listed = false;
            cluster_refresh(consensus, &txn, cluster);
        } else if (store_ok(&txn)) {
            cluster_remove(consensus, cluster);
        }
    }
    probes->refreshed_index = consensus->apply.index;
    if (store_read_end(&txn) != STORE_OK) {
        probes->refreshed_index = 0; /* The next refresh repeats everything. */
        probes->changed = true;
    }
}

/* --- reports --- */

/* The stamp includes the server's ID, so that one from another server is not taken for recent. */
static uint64_t stamp_now(const struct consensus *consensus)
{
    return consensus_now_ms(consensus) + consensus->id;
}

/* Returns the time at which this server made `stamp`, or 0 unless that was recently. */
static uint64_t stamp_time_ms(const struct consensus *consensus, uint64_t stamp)
{
    return stamp_now(consensus) - stamp <= EARLY_ABSENT_MS ? stamp - consensus->id : 0;
}

static bool cluster_has_standby(const struct consensus_probed *cluster, uint64_t prober)
{
    for (size_t i = 0; i < cluster->plan.standby_count; i++) {
        if (early_prober_of(slice_from_text(cluster->plan.standbys[i])) == prober) {
            return true;
        }
    }
    return false;
}

static uint64_t own_agent(const struct consensus *consensus)
{
    return early_prober_of(slice_from_text(consensus->options.self.name));
}

/* Returns the enum early_duty bits for the agent `prober`. */
static unsigned cluster_duties(const struct consensus *consensus,
                               const struct consensus_probed *cluster, uint64_t prober)
{
    unsigned duties = 0;

    if (consensus_now_ms(consensus) >= cluster->calm_until_ms) {
        duties |= EARLY_DUTY_CONNECT;
    }
    if (cluster_has_standby(cluster, prober)) {
        duties |= EARLY_DUTY_OBSERVE;
    }
    return duties;
}

/* Stores a report, unless a later one of the same prober is known. */
static void cluster_store(struct consensus_probed *cluster, const struct early_report *report,
                          uint64_t at_ms)
{
    struct consensus_probe_report *slot = &cluster->reports[0];

    for (size_t i = 1; i < EARLY_PROBERS_MAX && slot->report.prober != report->prober; i++) {
        struct consensus_probe_report *other = &cluster->reports[i];

        slot = other->report.prober == report->prober || other->at_ms < slot->at_ms ? other : slot;
    }
    if (at_ms >= slot->at_ms) {
        *slot = (struct consensus_probe_report){.report = *report, .at_ms = at_ms};
    }
}

/* Stores the reports in `it`, which `sender` made after `stamp_ms`. A server may also pass on those
 * of the standbys' agents. The primary's own agent can only report a sign of life. */
static void probe_receive(struct consensus *consensus, struct reader *it, uint64_t stamp_ms,
                          uint64_t sender, bool from_server)
{
    const uint64_t now_ms = consensus_now_ms(consensus);
    struct early_report report;
    struct consensus_probed *cluster;

    for (size_t i = 0;
         i < (size_t)EARLY_CLUSTERS_MAX * EARLY_PROBERS_MAX && early_report_next(it, &report);
         i++) {
        const bool own = report.prober == sender;

        TAILQ_FOREACH(cluster, &consensus->probes.clusters, entry)
        {
            if (cluster->probe == NULL || cluster->plan.target.id != report.target_id ||
                report.age_ms >= stamp_ms) {
                continue;
            }
            const bool standby = cluster_has_standby(cluster, report.prober);

            if (from_server ? own || standby : own && standby) {
                cluster_store(cluster, &report, stamp_ms - report.age_ms);
            }
            /* An objection must not look older than it is, so its age counts from its arrival. */
            if (own && (from_server || standby || sender == cluster->plan.holder) &&
                report.alive_ago_ms < now_ms &&
                report.alive_ago_ms < early_ago_ms(cluster->alive_ms, now_ms)) {
                cluster->alive_ms = now_ms - report.alive_ago_ms;
            }
        }
    }
}

void consensus_probe_forget_renewals(struct consensus *consensus)
{
    consensus->probes.former_leader_ms = consensus_now_ms(consensus);
}

/* Records that this server sends or receives a poll. Only a leader knows of renewals and of its own
 * connections, so its successor must assume that every primary was alive for as long as it led. A
 * decision needs the reports of a majority, and one of those voters has upheld the last lease.
 * A leader that resumes its term has forgotten the renewals too, and is its own successor. */
static void probe_note_poll(struct consensus *consensus)
{
    struct consensus_probes *probes = &consensus->probes;
    const uint64_t now_ms = consensus_now_ms(consensus);

    if (probes->polled_leadership != consensus->leadership && probes->polled_ms != 0) {
        probes->former_leader_ms = probes->polled_ms + CONSENSUS_SWEEP_MS + CONSENSUS_LEASE_MS;
        probes->former_leader_ms = min_u64(probes->former_leader_ms, now_ms);
    }
    probes->polled_leadership = consensus->leadership;
    probes->polled_ms = now_ms;
}

struct early_report consensus_probe_view(const struct consensus *consensus,
                                         const struct consensus_probed *cluster, uint64_t prober)
{
    const uint64_t now_ms = consensus_now_ms(consensus);
    struct early_report report = {.age_ms = EARLY_NEVER};

    if (prober == consensus->id || prober == own_agent(consensus)) {
        report = early_probe_report(cluster->probe, prober);
        if (early_ago_ms(cluster->alive_ms, now_ms) < report.alive_ago_ms) {
            report.alive_ago_ms = early_ago_ms(cluster->alive_ms, now_ms);
        }
        if (early_ago_ms(consensus->probes.former_leader_ms, now_ms) < report.alive_ago_ms) {
            report.alive_ago_ms = early_ago_ms(consensus->probes.former_leader_ms, now_ms);
        }
        return report;
    }
    for (size_t i = 0; i < EARLY_PROBERS_MAX; i++) {
        if (cluster->reports[i].report.prober == prober) {
            report = cluster->reports[i].report;
            report.age_ms = early_ago_ms(cluster->reports[i].at_ms, now_ms);
        }
    }
    return report;
}

static void report_put(struct consensus *consensus, const struct consensus_probed *cluster,
                       uint64_t prober)
{
    const struct early_report report = consensus_probe_view(consensus, cluster, prober);

    if (report.age_ms <= EARLY_ABSENT_MS) {
        early_report_put(&consensus->scratch, &report);
    }
}

/* Lets the probers of a cluster rest if its primary is in the leader's list of `calm` ones. */
static void cluster_follow_poll(const struct consensus *consensus, struct consensus_probed *cluster,
                                struct reader calm)
{
    cluster->calm_until_ms = 0;
    for (size_t i = 0; i < EARLY_CLUSTERS_MAX && !calm.failed; i++) {
        if (reader_u64(&calm) == cluster->plan.target.id) {
            cluster->calm_until_ms = consensus_now_ms(consensus) + PROBE_CALM_MS;
        }
    }
    early_probe_assign(cluster->probe, cluster_duties(consensus, cluster, own_agent(consensus)));
}

void consensus_on_probe_poll(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct reader it = reader_from(payload);
    const uint64_t stamp = reader_u64(&it);
    struct consensus_probed *cluster;

    if (it.failed) {
        return;
    }
    (void)consensus_clock_ms(consensus); /* The ages must include a pause of this process. */
    probe_note_poll(consensus);
    buffer_clear(&consensus->scratch);
    buffer_put_u64(&consensus->scratch, stamp);
    buffer_put_u8(&consensus->scratch, consensus->options.allow_early_failover);
    TAILQ_FOREACH(cluster, &consensus->probes.clusters, entry)
    {
        if (cluster->probe != NULL) {
            cluster_follow_poll(consensus, cluster, it);
            report_put(consensus, cluster, consensus->id);
            for (size_t i = 0; i < cluster->plan.standby_count; i++) {
                report_put(consensus, cluster,
                           early_prober_of(slice_from_text(cluster->plan.standbys[i])));
            }
        }
    }
    if (!consensus->scratch.failed) {
        /* If the report is lost, the leader asks again. */
        (void)peers_send(consensus->peers, from, MESSAGE_PROBE_REPORT,
                         buffer_slice(&consensus->scratch));
    }
}

void consensus_on_probe_report(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct consensus_probe_setting *settings = consensus->probes.settings, *slot = &settings[0];
    struct reader it = reader_from(payload);
    const uint64_t stamp_ms = stamp_time_ms(consensus, reader_u64(&it));
    const bool allows = reader_u8(&it) == 1;

    if (consensus->role == RAFT_LEADER) {
        probe_note_poll(consensus); /* A late report may precede this leadership's first poll. */
    }
    if (it.failed || stamp_ms == 0) {
        return;
    }
    for (size_t i = 1; i < RAFT_SERVERS_MAX && slot->id != from; i++) {
        slot = settings[i].id == from || settings[i].at_ms < slot->at_ms ? &settings[i] : slot;
    }
    *slot = (struct consensus_probe_setting){.id = from, .at_ms = stamp_ms, .allows = allows};
    probe_receive(consensus, &it, stamp_ms, from, true);
}

const struct consensus_probe_setting *consensus_probe_setting_of(const struct consensus *consensus,
                                                                 raft_id id)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        const struct consensus_probe_setting *setting = &consensus->probes.settings[i];

        if (setting->id == id &&
            duration_since_ms(setting->at_ms, consensus_now_ms(consensus)) <= EARLY_ABSENT_MS) {
            return setting;
        }
    }
    return NULL;
}

void consensus_exchange_probes(struct consensus *consensus, struct slice node, struct slice report,
                               struct buffer *out)
{
    const uint64_t prober = early_prober_of(node);
    const struct consensus_probed *cluster;
    struct reader it = reader_from(report);

    probe_receive(consensus, &it, stamp_time_ms(consensus, reader_u64(&it)), prober, false);
    buffer_put_u64(out, stamp_now(consensus));
    TAILQ_FOREACH(cluster, &consensus->probes.clusters, entry)
    {
        if (cluster->probe != NULL &&
            (cluster_has_standby(cluster, prober) || prober == cluster->plan.holder)) {
            early_target_put(out, &cluster->plan.target);
            buffer_put_u8(out, (uint8_t)cluster_duties(consensus, cluster, prober));
        }
    }
}

/* --- life cycle --- */

/* Assigns this server's own duties. The leader also appends the primary to `poll` if it is calm. */
static void cluster_tick(struct consensus *consensus, struct consensus_probed *cluster,
                         struct buffer *poll)
{
    const uint64_t now_ms = consensus_now_ms(consensus);

    if (cluster->retaken_until_ms != 0 && now_ms >= cluster->retaken_until_ms) {
        cluster->retaken_until_ms = 0;
        consensus->probes.refreshed_index = 0; /* The next refresh starts the probe. */
    }
    if (cluster->probe == NULL) {
        return;
    }
    unsigned duties = cluster_duties(consensus, cluster, own_agent(consensus));

    if (consensus->role == RAFT_LEADER) {
        const struct early_report own = early_probe_report(cluster->probe, consensus->id);

        duties |= EARLY_DUTY_CONNECT;
        cluster->calm_until_ms = 0;
        if (own.silent_ms < PROBE_ALARM_MS && own.alive_ago_ms < EARLY_CURRENT_MS) {
            cluster->calm_until_ms = now_ms + PROBE_CALM_MS;
            buffer_put_u64(poll, own.target_id);
        }
    }
    early_probe_assign(cluster->probe, duties);
}

void consensus_probe_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_probes *probes = &consensus->probes;

    /* The former holder in an old snapshot would hide that the current one has retaken the lock. */
    if (!consensus->stopping && consensus_has_state(consensus) &&
        (probes->refreshed_index != consensus->apply.index ||
         (probes->changed && consensus->role == RAFT_LEADER)) &&
        duration_since_ms(probes->refreshed_ms, now_ms) >= PROBE_REFRESH_MS) {
        probes->refreshed_ms = now_ms;
        probe_refresh(consensus);
    }
    bool polls = false;
    struct consensus_probed *cluster;

    buffer_clear(&consensus->scratch);
    buffer_put_u64(&consensus->scratch, stamp_now(consensus));
    TAILQ_FOREACH(cluster, &probes->clusters, entry)
    {
        polls |= cluster->plan.delay_ms > 0;
        cluster_tick(consensus, cluster, &consensus->scratch);
    }
    if (polls && consensus->role == RAFT_LEADER) {
        probe_note_poll(consensus);
        peers_send_all(consensus->peers, MESSAGE_PROBE_POLL, buffer_slice(&consensus->scratch));
    }
}

void consensus_probe_stop(struct consensus *consensus)
{
    if (consensus->probes.observer.on_change != NULL) {
        watch_table_ignore(consensus->options.watches, &consensus->probes.observer);
        consensus->probes.observer.on_change = NULL;
    }
    while (!TAILQ_EMPTY(&consensus->probes.clusters)) {
        cluster_remove(consensus, TAILQ_FIRST(&consensus->probes.clusters));
    }
}
