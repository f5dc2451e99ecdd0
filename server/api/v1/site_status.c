/* Implements /v1/operator/status, which `proconsul status` and the web UI display. It combines
 * what this server already knows, and asks no other host. See docs/reference/status.md. */

#include <stdio.h>
#include <stdlib.h>

#include "kv/kv.h"
#include "server/api/v1/site_status_text.h"
#include "server/api/v1/v1.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/doctor/doctor.h"
#include "server/diagnostics/explain/history.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/gossip/membership.h"
#include "server/state/patroni/patroni.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/feature_level.h"
#include "session/session.h"

enum { STATUS_CLUSTERS_MAX = 50 }; /* The worst clusters are listed, and the rest are counted. */

struct report {
    const struct http_request *request;
    struct patroni_scan scan;
    struct buffer listed; /* the JSON array from the scan */
    struct doctor_aliases aliases;
    struct doctor_findings alias_findings;
    json_t *groups;              /* Each is an array of a problem and its effects. */
    json_t *hosts;               /* maps each unreachable host to its group */
    struct patroni_health worst; /* of the cluster that the first line is about */
    struct buffer worst_key;
    uint64_t worst_lock_ms; /* If its holder is down, the time until its lock expires, or else 0. */
    bool may_omit;          /* The servers may have forgotten clusters that belong here. */
};

/* --- problems --- */

static bool has_text(const json_t *object, const char *name, const char *text)
{
    return strcmp(json_get_text(object, name), text) == 0;
}

/* Returns the highest severity of a problem and its effects. */
static enum patroni_severity group_severity(const json_t *group)
{
    enum patroni_severity worst = PATRONI_INFO;

    for (enum patroni_severity one = PATRONI_WARNING; one <= PATRONI_CRITICAL; one++) {
        for (size_t i = 0; i < json_array_size(group); i++) {
            if (has_text(json_array_get(group, i), "Severity", patroni_severity_names[one])) {
                worst = one;
            }
        }
    }
    return worst;
}

/* Appends a new group for `problem`, and returns it. */
static json_t *report_add(struct report *report, json_t *problem)
{
    json_t *group = json_pack("[O]", problem);

    if (json_array_append_new(report->groups, group) != 0) {
        report->listed.failed = true;
        return NULL;
    }
    return group;
}

/* Adds the problem of one host that `finding` reports as unreachable, and returns it. */
static json_t *report_add_host(struct report *report, json_t *finding, const char *name)
{
    const struct v1 *v1 = v1_of(report->request);
    const struct member *member = membership_find_name(v1->membership, slice_from_text(name));
    json_t *host = json_pack("{s:[s],s:[]}", "Nodes", name, "Related");

    if (member != NULL && member->status == MEMBER_FAILED) {
        (void)json_object_set_new(
            host, "Summary",
            json_sprintf(
                "%s has been unreachable for at least %s.", name,
                duration_round(duration_since_ms(member->changed_ms, uv_now(v1->loop))).text));
    }
    (void)json_object_update_missing(host, finding);
    json_t *group = report_add(report, host);

    json_decref(host);
    (void)json_object_set(report->hosts, name, group);
    return json_array_get(group, 0);
}

/* Adds the findings for which `doctor` need not ask any host. */
static void report_add_findings(struct report *report, struct store_txn *txn)
{
    struct buffer json = {0};
    json_t *finding, *server = NULL;
    size_t i;

    doctor_put_quick(v1_of(report->request)->doctor, txn, &report->request->caller, &json);
    json_t *quick = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);

    report->listed.failed |= quick == NULL;
    json_array_foreach(json_object_get(quick, "Findings"), i, finding)
    {
        const json_t *nodes = json_object_get(finding, "Nodes");

        if (has_text(finding, "Code", "server-down")) {
            server = report_add_host(report, finding, json_slice(json_array_get(nodes, 0)).data);
        } else if (has_text(finding, "Code", "member-failed")) {
            for (size_t k = 0; k < json_array_size(nodes); k++) {
                (void)report_add_host(report, finding, json_slice(json_array_get(nodes, k)).data);
            }
        } else if (has_text(finding, "Code", "no-tolerance") && server != NULL) {
            (void)json_array_append(json_object_get(server, "Related"), finding);
            if (has_text(finding, "Severity", "critical")) {
                (void)json_object_set(server, "Severity", json_object_get(finding, "Severity"));
            }
        } else {
            (void)report_add(report, finding);
        }
    }
    json_decref(quick);
    buffer_deinit(&json);
}

static void report_add_aliases(struct report *report)
{
    struct buffer json = {0};

    json_open(&json, '{');
    doctor_put_findings(&report->alias_findings, &report->request->caller, &json);
    buffer_append_char(&json, '}');
    json_t *result = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);
    const json_t *findings = json_object_get(result, "Findings");

    report->listed.failed |= findings == NULL;
    for (size_t i = 0; i < json_array_size(findings); i++) {
        (void)report_add(report, json_array_get(findings, i));
    }
    json_decref(result);
    buffer_deinit(&json);
}

static bool may_see_incident(const struct caller *caller, const json_t *incident)
{
    const struct slice node = json_get_slice(incident, "Node");

    return caller_is_host(caller) || has_text(incident, "Kind", "servers") ||
           (caller_may(caller, RESOURCE_SESSION, node, ACCESS_READ) &&
            caller_sees(caller, node, SLICE_EMPTY));
}

/* Adds Since, LastChange and LastOutage to the cluster, as far as they are known. */
static void report_add_history(const struct report *report, json_t *cluster)
{
    const struct caller *caller = &report->request->caller;
    const struct history *history = v1_of(report->request)->history;
    const json_t *record = history_find(history, json_get_slice(cluster, "LeaderKey"));
    const uint64_t acquired_ms = json_get_u64(record, "Acquired");
    json_t *change = json_object_get(record, "LastChange");
    json_t *outage = history_last_outage(history, record);
    char since[WALL_TEXT_BYTES];

    if (acquired_ms != 0) {
        (void)json_object_set_new(cluster, "Since", json_string(wall_format(acquired_ms, since)));
    }
    if (acquired_ms != 0 && json_get_u64(record, "ChangeID") == 0) {
        (void)json_object_set_new(cluster, "LastChange", json_null());
    } else if (may_see_incident(caller, change)) {
        /* The journal can lack an acquisition, and the outage would then seem to continue. */
        if (slice_equal(json_get_slice(change, "To"), json_get_slice(cluster, "Holder"))) {
            (void)json_object_set(cluster, "LastChange", change);
        }
    }
    /* Without a holder, the lack of a primary is the latest outage. */
    if (json_object_get(cluster, "Holder") != NULL && may_see_incident(caller, outage)) {
        (void)json_object_set(cluster, "LastOutage", outage);
    }
}

/* Adds the cluster's problems. Those of a member on an unreachable host are effects of that. */
static void report_add_problems(struct report *report, const json_t *cluster)
{
    json_t *problem, *group = NULL;
    size_t i;

    json_array_foreach(json_object_get(cluster, "Problems"), i, problem)
    {
        if (json_object_get(problem, "Effect") == NULL) {
            group = json_object_get(report->hosts, json_get_text(problem, "Node"));
            if (group == NULL) {
                group = report_add(report, problem);
                continue;
            }
            (void)json_array_append(report->groups, group);
        }
        /* The cluster's own list does not have the host's problem. */
        json_t *effect = json_copy(problem);

        (void)json_object_del(effect, "GroupSeverity");
        (void)json_object_set_new(effect, "Effect", json_true());
        report->listed.failed |= json_array_append_new(group, effect) != 0;
    }
}

/* Returns the owned array of all problems, with the most severe cause first. Among equals, the
 * clusters' problems come first, which begin at the position `first` of the groups. */
static json_t *report_list_problems(struct report *report, size_t first)
{
    const size_t count = json_array_size(report->groups);
    json_t *problems = json_array();

    for (enum patroni_severity rank = PATRONI_CRITICAL; rank > PATRONI_OK; rank--) {
        for (size_t i = 0; i < count; i++) {
            json_t *group = json_array_get(report->groups, (first + i) % count);

            if (group_severity(group) == rank) {
                (void)json_object_set_new(json_array_get(group, 0), "GroupSeverity",
                                          json_string(patroni_severity_names[rank]));
                report->listed.failed |= json_array_extend(problems, group) != 0;
                (void)json_array_clear(group); /* A host's group can occur several times. */
            }
        }
    }
    return problems;
}

/* Returns true if a check or the failure detection has lost contact with the lock's holder. */
static bool holder_is_unreachable(const json_t *cluster)
{
    const json_t *commits = json_object_get(json_object_get(cluster, "Prediction"), "Commits");
    const json_t *problems = json_object_get(cluster, "Problems");

    for (size_t i = 0; i < json_array_size(problems); i++) {
        if (has_text(json_array_get(problems, i), "Status", "not-in-dns")) {
            return true;
        }
    }
    return has_text(commits, "Reason", "primary-unreachable") ||
           has_text(commits, "Reason", "replication-lost");
}

/* Adds LockExpiresSeconds if the holder is silent, and if the caller may see its session. */
static void report_add_expiry(struct report *report, struct store_txn *txn, json_t *cluster)
{
    struct kv_entry lock;
    struct session session;
    uint64_t remaining_ms;

    if (json_object_get(cluster, "HolderNode") == NULL || report->scan.view.outdated ||
        !kv_find(txn, json_get_slice(cluster, "LeaderKey"), &lock) ||
        !slice_equal(lock.value, json_get_slice(cluster, "Holder")) ||
        !session_find(txn, &lock.session, &session) ||
        !consensus_session_remaining(v1_of(report->request)->consensus, &session.id,
                                     &remaining_ms)) {
        return;
    }
    /* A session lasts for twice its TTL, and should be renewed within the first half. */
    if (remaining_ms < session.ttl_ms || holder_is_unreachable(cluster)) {
        (void)json_object_set_new(cluster, "LockExpiresSeconds",
                                  json_real((double)remaining_ms / 1000));
        if (report->worst.holder_down &&
            slice_equal(json_get_slice(cluster, "LeaderKey"), buffer_slice(&report->worst_key))) {
            report->worst_lock_ms = remaining_ms;
        }
    }
}

/* --- the response --- */

static json_t *servers_summary(const struct consensus *consensus)
{
    struct consensus_vitals servers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_vitals(consensus, servers, CONSENSUS_HEALTH_MAX);
    const int spare = doctor_spare_servers(servers, count);
    const char *leader = NULL;
    bool can_return = true; /* A restarted server could connect to all others. */
    size_t voters = 0, up = 0, voteless = 0;
    char more[48] = "";

    for (size_t i = 0; i < count; i++) {
        voters += servers[i].peer.voter;
        up += doctor_server_votes(&servers[i]);
        voteless += servers[i].heard && !doctor_server_votes(&servers[i]);
        can_return &=
            !(servers[i].heard && servers[i].certificate_alarm == CERTIFICATE_ALARM_INVALID);
        leader = servers[i].peer.leader ? servers[i].peer.name : leader;
    }
    if (voteless > 0) {
        (void)snprintf(more, sizeof(more), ", %zu more without a vote", voteless);
    }
    if (leader == NULL) {
        return json_sprintf("%zu of %zu up%s, no leader.", up, voters, more);
    }
    if (!doctor_has_quorum(consensus)) {
        return json_sprintf("%zu of %zu up%s, no leader is known to have a majority.", up, voters,
                            more);
    }
    if (spare == 0 || !can_return) {
        return json_sprintf("%zu of %zu up%s, leader %s. No further server may fail.", up, voters,
                            more, leader);
    }
    return json_sprintf("%zu of %zu up%s, leader %s. %d may fail.", up, voters, more, leader,
                        spare);
}

/* Returns true if this server's data is too old, or too incomplete, to describe the databases. */
static bool report_is_outdated(const struct report *report)
{
    return report->scan.view.outdated || !consensus_has_state(v1_of(report->request)->consensus);
}

/* Returns true if this server's data is known to be up to date. */
static bool report_is_current(const struct report *report)
{
    const struct consensus *consensus = v1_of(report->request)->consensus;

    return !report_is_outdated(report) && consensus_fitness(consensus) == CONSENSUS_FIT &&
           doctor_has_quorum(consensus);
}

/* Appends the worst fact about the databases. */
static void report_put_verdict(const struct report *report, struct buffer *text)
{
    const struct patroni_counts *counts = &report->scan.counts;

    if (counts->clusters == 0) {
        buffer_append_text(text, "No cluster is known.");
    } else if (counts->healthy == counts->clusters) {
        buffer_printf(text, "Every %scluster %s a primary%s.", report->may_omit ? "known " : "",
                      report_is_current(report) ? "has" : "had",
                      counts->standby > 0 ? " or a standby leader" : "");
    } else {
        patroni_put_worst_fact(text, buffer_slice(&report->worst_key), &report->worst,
                               report->scan.view.now_ms);
    }
    if (report->worst_lock_ms > 0) {
        buffer_printf(text, " Its lock expires in %s, unless it is renewed.",
                      duration_round(report->worst_lock_ms).text);
    }
    if (counts->clusters - counts->healthy > 1) {
        buffer_printf(text, " %u of %u clusters are not ok.", counts->clusters - counts->healthy,
                      counts->clusters);
    }
    if (counts->down_replicas > 0) {
        buffer_printf(text, " %u %s down.", counts->down_replicas,
                      counts->down_replicas == 1 ? "replica is" : "replicas are");
    }
}

/* Appends what may have become of the databases. The rule is _handle_dcs_error in Patroni's ha.py.
 */
static void report_put_outlook(const struct report *report, struct buffer *text)
{
    const struct patroni_counts *counts = &report->scan.counts;
    struct consensus_freshness freshness;

    buffer_append_text(text, "The databases' state is unknown.");
    consensus_freshness(v1_of(report->request)->consensus, &freshness);
    if (freshness.known_leader) {
        return; /* A leader renews sessions even while nothing can be stored. */
    }
    buffer_append_text(text, " Without a quorum, Patroni demotes each primary, unless its cluster "
                             "is paused, or has failsafe_mode and all members respond.");
    if (counts->clusters > 0) {
        buffer_printf(text, " Clusters with failsafe_mode: %u of %u.", counts->failsafe,
                      counts->clusters);
    }
}

/* `first` is the first problem, or NULL. */
static const char *report_status(const struct report *report, const json_t *first)
{
    if (has_text(first, "GroupSeverity", "critical") ||
        (has_text(first, "GroupSeverity", "warning") &&
         report->worst.severity < PATRONI_CRITICAL)) {
        return json_get_text(first, "GroupSeverity");
    }
    if (report->worst.severity == PATRONI_OK &&
        (report->scan.counts.hidden > 0 || report->may_omit || !report_is_current(report))) {
        return "unknown";
    }
    return patroni_severity_of(&report->worst);
}

/* Appends the reasons for the result of report_status. */
static void report_put_summary(const struct report *report, const json_t *first,
                               struct buffer *text)
{
    const struct v1 *v1 = v1_of(report->request);
    const struct patroni_counts *counts = &report->scan.counts;
    const size_t down = json_object_size(report->hosts);

    /* A problem with a Code is about the site, so no sentence about the clusters would mention it.
     */
    if (json_object_get(first, "Code") != NULL && !has_text(first, "GroupSeverity", "info")) {
        buffer_printf(text, "%s ", json_get_text(first, "Summary"));
    }
    if (report_is_outdated(report)) {
        report_put_outlook(report, text);
    } else {
        report_put_verdict(report, text);
    }
    if (!report_is_current(report)) {
        const uint64_t age_ms = consensus_age_ms(v1->consensus);

        buffer_printf(text, " This is the last state known to %s (age: %s).", v1->config->node_name,
                      age_ms != 0 ? duration_round(age_ms).text : "unknown");
    }
    if (down > 1 || (down == 1 && json_object_get(first, "Related") == NULL)) {
        buffer_printf(text, " %zu %s unreachable.", down, down == 1 ? "host is" : "hosts are");
    }
    if (counts->hidden > 0) {
        buffer_printf(text, " This token may not see all of %u %s. Use monitoring.token.",
                      counts->hidden, counts->hidden == 1 ? "cluster" : "clusters");
    }
    if (report->may_omit) {
        buffer_append_text(text, " Some clusters may be missing, because the servers cannot keep "
                                 "track of so many. Remove those that are unused.");
    }
}

/* Returns the first line as an owned JSON string, or NULL if memory runs out. A cluster's name can
 * contain any bytes, and jansson refuses invalid UTF-8, which json_put_string replaces. */
static json_t *report_summary(const struct report *report, const json_t *first)
{
    struct buffer text = {0}, quoted = {0};

    report_put_summary(report, first, &text);
    json_put_string(&quoted, buffer_slice(&text));
    json_t *summary = json_loadb(quoted.data, quoted.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);

    buffer_deinit(&text);
    buffer_deinit(&quoted);
    return summary;
}

static void report_put(struct report *report, struct store_txn *txn, struct buffer *out)
{
    const struct v1 *v1 = v1_of(report->request);
    const struct patroni_counts *counts = &report->scan.counts;
    json_t *clusters = json_loadb(report->listed.data, report->listed.size, JSON_ALLOW_NUL, NULL);
    const bool whole_site = http_param_value(report->request, "cluster").size == 0;
    const uint64_t now_ms = wall_now_ms();

    /* The status of a single cluster says nothing about others. A scope can cover several. */
    report->may_omit = (whole_site || counts->clusters != 1) && claim_table_is_full(txn);
    if (whole_site) {
        report_add_findings(report, txn);
    }
    if (!report_is_outdated(report)) {
        report_add_aliases(report);
    }
    const size_t findings = json_array_size(report->groups);

    for (size_t i = 0; i < json_array_size(clusters); i++) {
        json_t *cluster = json_array_get(clusters, i);
        const struct slice name = patroni_name_of(json_get_slice(cluster, "LeaderKey"));

        (void)json_object_set_new(cluster, "Name", json_stringn(name.data, name.size));
        report_add_history(report, cluster);
        report_add_expiry(report, txn, cluster);
        site_status_add_row(cluster, now_ms);
        if (!whole_site) {
            site_status_add_details(cluster, now_ms);
        }
        /* The first line says once for all clusters that the data is outdated. */
        if (!report_is_outdated(report)) {
            report_add_problems(report, cluster);
        }
    }
    json_t *problems = report_list_problems(report, findings);
    const json_t *first = json_array_get(problems, 0);

    for (size_t i = 0; i < json_array_size(problems); i++) {
        site_status_add_problem_text(json_array_get(problems, i));
    }
    json_t *root =
        json_pack("{s:s,s:s,s:o,s:b,s:o,s:i,s:i,s:o,s:o}", "Datacenter", v1->config->datacenter,
                  "Status", report_status(report, first), "Summary", report_summary(report, first),
                  "Current", report_is_current(report), "Servers", servers_summary(v1->consensus),
                  "ClusterCount", counts->clusters, "HealthyCount", counts->healthy, "Problems",
                  problems, "Clusters", clusters);

    /* A restarted server knows no level until it has its state. */
    if (consensus_has_state(v1->consensus)) {
        (void)json_object_set_new(root, "FeatureLevel", json_integer(feature_level_get(txn)));
    }
    char *text = json_dumps(root, JSON_COMPACT | JSON_REAL_PRECISION(12));

    if (store_require_memory(txn,
                             text != NULL && !report->listed.failed && !report->worst_key.failed)) {
        buffer_append_text(out, text);
    }
    free(text);
    json_decref(root);
}

/* Returns true unless ?cluster names another cluster by its leader key, its name or its scope.
 * A scope covers all of its Citus groups. */
static bool report_covers(const struct report *report, struct slice leader_key)
{
    struct slice wanted = http_param_value(report->request, "cluster");

    (void)slice_take_prefix(&wanted, SLICE_LITERAL("/"));
    return wanted.size == 0 || slice_equal(leader_key, wanted) ||
           patroni_prefix_has_scope(patroni_name_of(leader_key), wanted);
}

/* Selects the clusters of the report, and remembers the worst one. */
static bool report_selects(void *context, struct slice leader_key,
                           const struct patroni_health *health)
{
    struct report *report = context;

    if (!report_covers(report, leader_key)) {
        return false;
    }
    if (health != NULL && patroni_is_worse(health, &report->worst)) {
        report->worst = *health;
        buffer_clear(&report->worst_key);
        buffer_append_slice(&report->worst_key, leader_key);
    }
    return true;
}

static void report_free(void *state)
{
    struct report *report = state;

    patroni_scan_deinit(&report->scan);
    buffer_deinit(&report->listed);
    buffer_deinit(&report->worst_key);
    buffer_deinit(&report->aliases.next);
    doctor_findings_deinit(&report->alias_findings);
    json_decref(report->groups);
    json_decref(report->hosts);
    free(report);
}

/* Returns the request's report, which the first call creates and `chunk` owns. Returns NULL if the
 * transaction has failed. */
static struct report *report_of(struct http_request *request, struct store_txn *txn,
                                struct http_chunk *chunk)
{
    const struct v1 *v1 = v1_of(request);

    if (v1->doctor == NULL) {
        store_fail(txn, STORE_EIO); /* The server is stopping. */
        return NULL;
    }
    if (chunk->state != NULL) {
        return chunk->state;
    }
    const int rc = history_update(v1->history, v1->store);

    if (rc != STORE_OK) {
        store_fail(txn, rc);
        return NULL;
    }
    struct report *report = malloc(sizeof(*report));

    if (report == NULL) {
        store_fail(txn, STORE_ENOMEM);
        return NULL;
    }
    chunk->state = report;
    chunk->on_free = report_free;
    *report = (struct report){.request = request, .groups = json_array(), .hosts = json_object()};
    report->scan = (struct patroni_scan){
        .cache = v1->patroni,
        .view = {.caller = &request->caller,
                 .key_access = request->caller.key_list ? ACCESS_LIST : ACCESS_READ},
        .limit = STATUS_CLUSTERS_MAX,
        .after = http_param_value(request, "after"),
        .by_status = !http_has_param(request, "after"),
        .selects = report_selects,
        .context = report};
    return report;
}

static void status_chunk(struct http_request *request, struct store_txn *txn,
                         struct http_chunk *chunk)
{
    struct report *report = report_of(request, txn, chunk);

    if (report == NULL) {
        return;
    }
    if (!report->aliases.done && http_param_value(request, "cluster").size == 0) {
        doctor_aliases_step(&report->aliases, v1_of(request)->config, txn, &report->alias_findings);
        if (!report->aliases.done) {
            return;
        }
    }
    const int rc = patroni_scan_step(&report->scan, &report->listed, &chunk->done);

    if (rc != STORE_OK) {
        store_fail(txn, rc);
    } else if (chunk->done) {
        report_put(report, txn, chunk->out);
    }
}

/* A restarted server has no data until there is a leader, but it can describe the servers. */
static void status_reply_without_clusters(struct http_request *request)
{
    struct buffer out = {0};
    struct http_chunk chunk = {.out = &out};
    struct store_txn txn;

    store_read_begin(v1_of(request)->store, &txn);
    struct report *report = report_of(request, &txn, &chunk);

    if (report != NULL) {
        buffer_append_text(&report->listed, "[]");
        report_put(report, &txn, &out);
    }
    if (http_read_end(request, &txn)) {
        http_reply_json(request, buffer_slice(&out));
    }
    http_chunk_deinit(&chunk);
    buffer_deinit(&out);
}

void v1_site_status(struct http_request *request)
{
    if (consensus_has_state(v1_of(request)->consensus)) {
        http_read_start(request, &(struct http_read_spec){.chunk = status_chunk});
    } else {
        status_reply_without_clusters(request);
    }
}
