/* Reports a missing leader, the health of the Patroni clusters and packet loss on a server. */

#include "server/daemon/server/server_report.h"

#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "raft/raft.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/daemon/server/server_periods.h"
#include "session/session.h"

enum {
    SERVER_PATRONI_SCAN_MS = 2000, /* minimum pause between two updates of the patroni.* metrics */
    SERVER_PATRONI_STEPS = 4,      /* steps of such an update in one tick */
    SERVER_TICK_MS_MAX = 600,      /* longest interval between the ticks of a running server */
};
enum { SERVER_LEADERLESS_LOG_FIRST_MS = 5000, SERVER_LEADERLESS_LOG_MS = 30 * 1000 };

static void server_log_leaderless(const struct server_report *report)
{
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    const size_t count = consensus_peers(report->consensus, peers, RAFT_SERVERS_MAX);
    struct buffer missing = {0};
    char since[WALL_TEXT_BYTES];
    size_t voters = 0, here = 0;

    if (consensus_has_unusable_files(report->consensus)) {
        /* The other servers may have a leader, and the consensus module logs the real problem. */
        return;
    }
    for (const struct consensus_peer *peer = peers; peer < peers + count; peer++) {
        voters += peer->voter;
        here += peer->voter && peer->connected;
        if (peer->voter && !peer->connected) {
            buffer_printf(&missing, "%s%s (%s)", missing.size > 0 ? ", " : "", peer->name,
                          peer->address);
        }
    }
    log_write(LOG_ERROR, "agent.server",
              "No cluster leader, %s: since=%s voters=%zu missing=\"%.*s\" see=%s",
              voters == 0         ? "this server has not joined other servers yet"
              : here > voters / 2 ? "no server has won an election"
                                  : "a majority of the voters is unreachable",
              wall_format(report->leaderless_wall_ms, since), voters, (int)missing.size,
              buffer_slice(&missing).data,
              voters == 0 ? "docs/how-to/deploy.md#how-hosts-join" : "docs/runbooks/no-leader.md");
    buffer_deinit(&missing);
}

/* Begins a series of this cluster, and returns its buffer. A key can contain any bytes, but
 * Prometheus rejects the whole response for one invalid label. */
static struct buffer *series_begin(struct server_report *report, int kind, struct slice leader_key)
{
    struct buffer *out = &report->series[kind];

    buffer_append_text(out, "{scope=\"");
    /* The slash distinguishes "a/leader" from "service/a/leader". */
    buffer_append_text(out, slice_starts_with(leader_key, SLICE_LITERAL("service/")) ? "" : "/");
    percent_encode(out, patroni_name_of(leader_key), PERCENT_UNRESERVED "/");
    buffer_append_char(out, '"');
    return out;
}

/* Adds a series for each replica that a name for readers omits. */
static void series_add_omitted(struct server_report *report, struct slice leader_key)
{
    struct buffer text = {0};
    const json_t *member;
    uint64_t since_ms;
    size_t i;

    if (patroni_scan_render(&report->scan, leader_key, &text) != STORE_OK) {
        report->series[SERIES_OMITTED].failed = true;
        report->scan_version = 0; /* The next scan tries again. */
        buffer_deinit(&text);
        return;
    }
    json_t *cluster = json_loadb(text.data, text.size, JSON_ALLOW_NUL, NULL);

    json_array_foreach(json_object_get(cluster, "LaggingReplicas"), i, member)
    {
        if (json_is_true(json_object_get(member, "Omitted")) &&
            wall_parse(json_get_slice(member, "Since"), &since_ms)) {
            struct buffer *out = series_begin(report, SERIES_OMITTED, leader_key);

            buffer_append_text(out, ",member=\"");
            percent_encode(out, json_get_slice(member, "Name"), PERCENT_UNRESERVED "/");
            if (since_ms > report->scan_wall_ms) {
                since_ms = report->scan_wall_ms; /* A clock was wrong. */
            }
            buffer_printf(out, "\",reason=\"%s\"} %.3f%c", json_get_text(member, "Reason"),
                          (double)since_ms / 1000, 0);
        }
    }
    json_decref(cluster);
    buffer_deinit(&text);
}

static void series_add_primary(struct server_report *report, struct slice leader_key,
                               const struct patroni_health *health)
{
    if (health->holder[0] != '\0') {
        struct buffer *out = series_begin(report, SERIES_PRIMARY, leader_key);

        buffer_append_text(out, ",member=\"");
        percent_encode(out, slice_from_text(health->holder), PERCENT_UNRESERVED "/");
        buffer_printf(out, "\"} 1%c", 0);
    }
    if (health->lag_known) {
        buffer_printf(series_begin(report, SERIES_LAG, leader_key), "} %.0f%c",
                      (double)health->lag_bytes, 0);
    }
}

static bool server_see_cluster(void *context, struct slice key, const struct patroni_health *health)
{
    struct server_report *report = context;
    const json_t *record = history_find(&report->history, key);
    const json_t *change = json_object_get(record, "LastChange");

    for (enum patroni_problem problem = 0; problem < PATRONI_PROBLEMS; problem++) {
        if (health->has[problem]) {
            buffer_printf(series_begin(report, SERIES_STATUS, key),
                          ",status=\"%s\",severity=\"%s\"} 1%c", patroni_problem_name(problem),
                          patroni_severity_names[health->severities[problem]], 0);
        }
    }
    if (health->severity == PATRONI_OK) {
        buffer_printf(series_begin(report, SERIES_STATUS, key),
                      ",status=\"ok\",severity=\"ok\"} 1%c", 0);
    }
    buffer_printf(series_begin(report, SERIES_PREDICTION, key),
                  ",commits=\"%s\",fails_over=\"%s\",loses_commits=\"%s\"} 1%c",
                  patroni_outcome_names[health->outcomes[PATRONI_COMMITS]],
                  patroni_outcome_names[health->outcomes[PATRONI_FAILS_OVER]],
                  patroni_outcome_names[health->outcomes[PATRONI_LOSES_COMMITS]], 0);
    /* A time from the future would keep the alert firing, and hide the next failovers from it. A
     * later scan looks again, because the last leader's clock may be only a little ahead. */
    if (json_get_u64(record, "Changed") > report->scan_wall_ms) {
        report->scan_version = 0;
    } else if (json_object_get(change, "To") != NULL) {
        buffer_printf(series_begin(report, SERIES_TIME, key), ",kind=\"%s\",cause=\"%s\"} %.3f%c",
                      json_get_text(change, "Kind"), json_get_text(change, "Cause"),
                      (double)json_get_u64(record, "Changed") / 1000, 0);
    }
    if (json_object_get(change, "OutageSeconds") != NULL) {
        buffer_printf(series_begin(report, SERIES_OUTAGE, key), "} %.1f%c",
                      json_number_value(json_object_get(change, "OutageSeconds")), 0);
    }
    series_add_primary(report, key, health);
    buffer_printf(series_begin(report, SERIES_FENCE, key), ",state=\"%s\"} 1%c",
                  patroni_fencing_name(health->fencing), 0);
    if (health->omitted_replicas > 0) {
        series_add_omitted(report, key);
    }
    if (server_periods_follow(report, key, health)) {
        report->scan_version = 0;
    }
    return true;
}

/* Sets the patroni.* gauges to the result of the scan, or ends them if that is not `known`. */
static void server_publish_patroni(struct server_report *report, bool known)
{
    static const int labelled[SERIES_COUNT] = {METRIC_PATRONI_STATUS,
                                               METRIC_PATRONI_PREDICTION,
                                               METRIC_PATRONI_CHANGE_TIME,
                                               METRIC_PATRONI_CHANGE_OUTAGE,
                                               METRIC_PATRONI_REPLICA_OMITTED,
                                               METRIC_PATRONI_PRIMARY,
                                               METRIC_PATRONI_LAG,
                                               METRIC_PATRONI_FENCE};
    struct metrics *metrics = report->metrics;
    const struct patroni_counts *counts = &report->scan.counts;
    const struct {
        int metric;
        unsigned count;
    } gauges[] = {{METRIC_PATRONI_CLUSTERS, counts->clusters},
                  {METRIC_PATRONI_FORMER_PRIMARY, counts->former_primary},
                  {METRIC_PATRONI_NO_PRIMARY, counts->no_primary},
                  {METRIC_PATRONI_NAME_MISMATCH, counts->name_mismatch},
                  {METRIC_PATRONI_UNPROTECTED, counts->unprotected},
                  {METRIC_PATRONI_NO_REPLICA, counts->no_replica},
                  {METRIC_PATRONI_PAUSED, counts->paused}};

    for (size_t i = 0; i < SERIES_COUNT; i++) {
        if (!known) {
            buffer_deinit(&report->series[i]);
        }
        metrics_set_series(metrics, labelled[i], &report->series[i]);
    }
    for (size_t i = 0; i < ARRAY_COUNT(gauges); i++) {
        if (known) {
            metrics_gauge(metrics, gauges[i].metric, gauges[i].count);
        } else {
            metrics_gauge_end(metrics, gauges[i].metric);
        }
    }
}

/* Counts the Patroni clusters by their health after one of them has changed, and publishes the
 * counts as the patroni.* gauges. Only the leader does this, because a server that is cut off would
 * raise alerts from old data. */
static void server_scan_patroni(struct server_report *report, uint64_t elapsed_ms)
{
    static const struct caller anyone = {.unrestricted = true};
    struct patroni_scan *scan = &report->scan;
    uint64_t version = 0;
    bool done = false;
    /* Every server keeps the history, on which the scan relies. */
    bool known = history_update(&report->history, report->store) == STORE_OK &&
                 consensus_leads_with_state(report->consensus);

    report->scan_age_ms += elapsed_ms;
    if (known && scan->cache == NULL) {
        if (report->scan_age_ms < SERVER_PATRONI_SCAN_MS) {
            return;
        }
        known = patroni_cache_version(report->patroni, &version) == STORE_OK;
        version += report->history.version;
        /* If the clock has been set back, the published times may now be in the future. */
        if (known && version == report->scan_version && wall_now_ms() >= report->scan_wall_ms) {
            return;
        }
        report->scan_version = version;
        *scan = (struct patroni_scan){.cache = report->patroni,
                                      .selects = server_see_cluster,
                                      .context = report,
                                      .view = {.caller = &anyone, .key_access = ACCESS_READ}};
    }
    report->scan_wall_ms = wall_now_ms();
    for (int i = 0; i < SERVER_PATRONI_STEPS && known && !done; i++) {
        known = patroni_scan_step(scan, NULL, &done) == STORE_OK;
    }
    if (!known || done) {
        server_publish_patroni(report, known);
        patroni_scan_deinit(scan);
    }
    if (!known) {
        report->scan_version = 0;
    } else if (done) {
        report->scan_age_ms = 0;
    }
}

static bool server_session_remaining(void *context, const struct uuid *session,
                                     uint64_t *remaining_ms)
{
    const struct server_report *report = context;

    return consensus_session_remaining(report->consensus, session, remaining_ms);
}

static struct slice server_corrections(void *context)
{
    const struct server_report *report = context;

    return doubt_corrections(*report->doubt);
}

void server_report_start(struct server_report *report, const struct consensus_stats *log)
{
    const struct patroni_server server = {server_session_remaining, server_corrections, report};

    patroni_cache_start(report->patroni, server, log->term, log->last_index);
}

void server_report_tick(struct server_report *report, uint64_t elapsed_ms)
{
    struct consensus_freshness freshness;

    consensus_set_certificate_alarm(report->consensus,
                                    certificate_report_alarm(report->certificates));
    server_scan_patroni(report, elapsed_ms);
    (void)patroni_cache_follow_dns(report->patroni); /* The next scan reports an error. */
    consensus_freshness(report->consensus, &freshness);
    /* Gossip can miss a quick restart, and the stop would then be blamed for a later failure. */
    if (freshness.known_leader && report->restarted) {
        const struct journal_entry note = {
            .kind = JOURNAL_MEMBER_ALIVE,
            .text = {[JOURNAL_NODE] = slice_from_text(report->config->node_name),
                     [JOURNAL_DETAIL] = SLICE_LITERAL("restarted")}};

        consensus_note(report->consensus, &note);
        report->restarted = false;
    }
    if (freshness.known_leader) {
        report->leaderless_ms = report->leaderless_log_ms = 0;
        return;
    }
    /* A late tick means that this server has stalled. The site may have had a leader meanwhile. */
    if (elapsed_ms > SERVER_TICK_MS_MAX) {
        if (consensus_majority_reports_leader(report->consensus)) {
            return;
        }
        elapsed_ms = SERVER_TICK_MS_MAX;
    }
    metrics_count(report->metrics, METRIC_RAFT_TIME_WITHOUT_LEADER, elapsed_ms);
    if (report->leaderless_ms == 0) {
        report->leaderless_wall_ms = wall_now_ms() - elapsed_ms;
    }
    report->leaderless_ms += elapsed_ms;
    if (report->leaderless_ms >= report->leaderless_log_ms + SERVER_LEADERLESS_LOG_FIRST_MS) {
        report->leaderless_log_ms = report->leaderless_ms + SERVER_LEADERLESS_LOG_MS;
        server_log_leaderless(report);
    }
}

static bool server_node_has_session(struct server_report *report, struct slice node)
{
    struct store_txn txn;
    struct session_scan scan;
    struct session session;

    store_read_begin(report->store, &txn);
    session_scan_begin_node(&scan, &txn, node);
    const bool found = session_scan_next(&scan, &session);

    session_scan_end(&scan);
    return store_read_end(&txn) == STORE_OK && found;
}

bool server_report_loss(struct server_report *report, const char *ip, double ratio,
                        uint64_t period_ms)
{
    const struct membership *membership = report->membership;
    char share[16];

    (void)snprintf(share, sizeof(share), "%.0f%%", 100 * ratio);
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const struct slice name = slice_from_text(member->name);

        if (strcmp(member->address, ip) == 0 && server_node_has_session(report, name)) {
            consensus_note(
                report->consensus,
                &(struct journal_entry){
                    .kind = JOURNAL_SERVER_UNREACHABLE,
                    .since_ms = wall_now_ms() - period_ms,
                    .text = {[JOURNAL_NODE] = name, [JOURNAL_STATUS] = slice_from_text(share)}});
            return true;
        }
    }
    return false;
}

void server_report_deinit(struct server_report *report)
{
    patroni_scan_deinit(&report->scan);
    for (size_t i = 0; i < SERIES_COUNT; i++) {
        buffer_deinit(&report->series[i]);
    }
    history_deinit(&report->history);
}
