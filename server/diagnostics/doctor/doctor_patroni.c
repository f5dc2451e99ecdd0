/* Checks the status and the settings of the Patroni clusters, and works out what DNS should answer
 * for their primaries. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "dns/dns.h"
#include "kv/catalog/catalog.h"
#include "kv/catalog/instance_view.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_keys.h"
#include "server/state/patroni/patroni_read.h"
#include "session/session.h"

enum {
    STEP_CLUSTERS = 16,
    STEP_NAMES = 128,
    JOURNAL_ENTRIES_MAX = 4096,
    MEMBERS_MAX = 64,     /* The settings of further members are not checked. */
    INSTANCES_MAX = 2048, /* of one service, in the search for Citus workers */
    NOTES_MAX = 10,       /* Further clusters get no note of the same kind. */
};

struct cluster {
    struct doctor_round *round;
    struct store_txn *txn;
    const json_t *status; /* the result of patroni_evaluate */
    struct slice prefix;  /* empty if the leader key is not one of Patroni's */
    struct doctor_subject subject;
    uint64_t version;     /* of the Patroni that holds the lock, or 0 */
    const char *rejected; /* the result of patroni_config_rejected */
};

/* Returns the value of one of the cluster's keys, which is empty if it is missing or too large. */
static struct slice cluster_json(const struct cluster *cluster, struct slice suffix)
{
    struct kv_entry entry;

    if (!patroni_find(cluster->txn, cluster->prefix, suffix, SLICE_EMPTY, &entry) ||
        entry.value.size > PATRONI_VALUE_BYTES_MAX) {
        return SLICE_EMPTY;
    }
    return entry.value;
}

static void cluster_need_key(const struct cluster *cluster, struct slice suffix, struct slice name)
{
    struct patroni_key key;

    doctor_need(cluster->subject.needs, RESOURCE_KEY,
                patroni_key(&key, cluster->prefix, suffix, name));
}

static bool cluster_has(const struct cluster *cluster, const char *status)
{
    const json_t *problems = json_object_get(cluster->status, "Problems");

    for (size_t i = 0; i < json_array_size(problems); i++) {
        if (strcmp(json_get_text(json_array_get(problems, i), "Status"), status) == 0) {
            return true;
        }
    }
    return false;
}

/* --- settings --- */

/* Returns true if one silent standby makes commits wait. A quorum may have a standby to spare. */
static bool cluster_waits_for_standby(const struct cluster *cluster,
                                      const struct patroni_config *config)
{
    const enum patroni_sync_mode mode = config->sync_mode;
    const int64_t members = (int64_t)json_array_size(json_object_get(cluster->status, "Members"));
    const bool spare = members - 1 > (config->sync_count > 1 ? config->sync_count : 1);

    return mode == PATRONI_SYNC_ON || (mode == PATRONI_SYNC_QUORUM && !spare);
}

/* An unclear value does not show that the detection is quick. */
static void cluster_check_standby_detection(const struct cluster *cluster,
                                            const struct patroni_config *config)
{
    const uint64_t version = cluster->version;
    const double timeout_s =
        patroni_config_parameters(config, PATRONI_ROLE_PRIMARY, version).sender_timeout_ms / 1000;
    /* PostgreSQL's default is 60 s, and 0 turns the timeout off. */
    const bool slow_sender = timeout_s <= 0 || timeout_s > PATRONI_RECOMMENDED_WAL_SENDER_TIMEOUT_S;
    const bool slow_loop = patroni_config_timeouts(config, version).loop_wait_ms >
                           PATRONI_RECOMMENDED_LOOP_WAIT_S * 1000;

    if ((slow_loop || slow_sender) && cluster_waits_for_standby(cluster, config)) {
        doctor_add(&cluster->round->findings, DOCTOR_PATRONI_SLOW_DETECTION, cluster->subject,
                   "%s%s%s", slow_loop ? "loop_wait" : "", slow_loop && slow_sender ? " and " : "",
                   slow_sender ? "wal_sender_timeout" : "");
    }
}

/* Adds a finding about a common setting. In a large site, so many clusters could have it that these
 * findings would displace the real problems. */
static void cluster_note(const struct cluster *cluster, enum doctor_kind kind, const char *detail)
{
    if (cluster->round->notes[kind]++ < NOTES_MAX) {
        doctor_add(&cluster->round->findings, kind, cluster->subject, "%s", detail);
    }
}

static void cluster_check_defaults(const struct cluster *cluster,
                                   const struct patroni_config *config)
{
    if (config->text.size == 0) {
        return;
    }
    if (config->failsafe != TRISTATE_YES) {
        cluster_note(cluster, DOCTOR_PATRONI_NO_FAILSAFE, "");
    }
    /* A standby cluster confirms no commits. */
    if (!patroni_config_is_synchronous(config) && config->standby != TRISTATE_YES) {
        cluster_note(cluster, DOCTOR_PATRONI_ASYNCHRONOUS, "");
    }
}

/* Any member may become the primary, so the parameters of each role count. */
static void cluster_check_fsync(const struct cluster *cluster, const struct patroni_config *config)
{
    const uint64_t version = cluster->version;

    if (patroni_config_parameters(config, PATRONI_ROLE_PRIMARY, version).fsync_off ||
        patroni_config_parameters(config, PATRONI_ROLE_REPLICA, version).fsync_off ||
        patroni_config_parameters(config, PATRONI_ROLE_STANDBY_LEADER, version).fsync_off) {
        cluster_note(cluster, DOCTOR_PATRONI_FSYNC_OFF, "");
    }
}

/* Checks the cluster's dynamic configuration. The key may be missing. */
static void cluster_check_settings(const struct cluster *cluster,
                                   const struct patroni_config *config)
{
    struct doctor_findings *findings = &cluster->round->findings;
    /* This rule is in Patroni's documentation of the three settings. */
    const int64_t needed_s = config->loop_wait_s + 2 * config->retry_s;

    if (cluster->rejected != NULL) {
        doctor_add(findings, DOCTOR_PATRONI_REJECTED, cluster->subject, "%s", cluster->rejected);
    } else if (config->rejected == NULL && config->ttl_s < needed_s) {
        doctor_add(findings, DOCTOR_PATRONI_TIMING, cluster->subject, "%" PRId64, needed_s);
    }
    /* A long pause is one of the cluster's problems. */
    if (json_is_true(json_object_get(cluster->status, "Paused")) &&
        !cluster_has(cluster, "paused")) {
        doctor_add(findings, DOCTOR_PATRONI_PAUSED, cluster->subject, "%s", "");
    }
    cluster_check_fsync(cluster, config);
    cluster_check_defaults(cluster, config);
    cluster_check_standby_detection(cluster, config);
}

/* The cluster's status has the warning only if the cluster shows that it wants a fence. */
static void cluster_check_fence(const struct cluster *cluster)
{
    const json_t *fence = json_object_get(cluster->status, "Fence");

    if (json_is_true(json_object_get(fence, "Needed")) && !cluster_has(cluster, "unfenced")) {
        cluster_note(cluster, DOCTOR_PATRONI_UNFENCED, json_get_text(fence, "State"));
    }
}

/* The other states are normal for a cluster with the setting, or have findings of their own. */
static void cluster_check_early_failover(const struct cluster *cluster)
{
    const char *state = json_get_text(json_object_get(cluster->status, "EarlyFailover"), "State");

    if (strcmp(state, "armed") == 0 && !cluster_has(cluster, "unfenced")) {
        cluster_note(cluster, DOCTOR_EARLY_ARMED, "");
    } else if (strcmp(state, "invalid-delay") == 0 || strcmp(state, "forbidden") == 0 ||
               strcmp(state, "pending") == 0) {
        cluster_note(cluster, DOCTOR_EARLY_NOT_ARMED, state);
    }
}

/* Adds the clusters whose lock a switchover has recently released to round->switching. */
static void round_find_switchovers(struct doctor_round *round, struct store_txn *txn)
{
    struct journal_scan scan;
    struct journal_entry entry;
    char key[JOURNAL_TEXT_BYTES_MAX + 1];

    round->switching = json_object();
    journal_scan_begin(&scan, txn, 0, wall_now_ms() - DOCTOR_SETTLE_MS);
    scan.to_ms = wall_now_ms() + DOCTOR_SETTLE_MS; /* A wrong clock has dated any later entry. */
    for (int i = 0; i < JOURNAL_ENTRIES_MAX && journal_scan_next(&scan, &entry); i++) {
        if (entry.cause == JOURNAL_SWITCHOVER &&
            slice_copy_text(entry.text[JOURNAL_KEY], key, sizeof(key))) {
            (void)json_object_set_nocheck(round->switching, key, json_null());
        }
    }
    journal_scan_end(&scan);
}

/* Returns true if a switchover is in progress, and then adds the cluster to round->switching. */
static bool cluster_is_switching(const struct cluster *cluster)
{
    json_t *switching = cluster->round->switching;
    const struct patroni_failover request =
        patroni_failover_parse(cluster_json(cluster, PATRONI_FAILOVER));

    if (request.switchover && request.scheduled_at.size == 0) {
        (void)json_object_set_nocheck(switching, cluster->subject.leader_key, json_null());
    }
    return json_object_get(switching, cluster->subject.leader_key) != NULL;
}

/* The member's agent may report the same loss. The subject has no leader key, so that the two count
 * as one finding. */
static void cluster_check_registration(const struct cluster *cluster, const json_t *member)
{
    const char *instance = json_get_text(member, "LostInstance");
    const struct doctor_subject subject = {.node = json_get_text(member, "Node"),
                                           .needs = cluster->subject.needs};

    if (instance[0] != '\0') {
        doctor_add(&cluster->round->findings, DOCTOR_REGISTRATION_LOST, subject, "%s", instance);
    }
}

static void cluster_check_members(const struct cluster *cluster,
                                  const struct patroni_config *config)
{
    struct doctor_findings *findings = &cluster->round->findings;
    const json_t *members = json_object_get(cluster->status, "Members");
    struct buffer fragile = {0}; /* the members whose session depends on serfHealth */
    const bool switching = cluster_is_switching(cluster);
    struct doctor_member present[MEMBERS_MAX];
    size_t count = 0;

    for (size_t i = 0; i < json_array_size(members) && i < MEMBERS_MAX; i++) {
        const json_t *member = json_array_get(members, i);
        const struct slice name = json_get_slice(member, "Name");
        struct kv_entry entry;
        struct session session;

        if (switching) {
            (void)json_object_set_nocheck(cluster->round->switching, json_get_text(member, "Node"),
                                          json_null());
        }
        cluster_need_key(cluster, PATRONI_MEMBERS, name);
        cluster_check_registration(cluster, member);
        if (!patroni_find(cluster->txn, cluster->prefix, PATRONI_MEMBERS, name, &entry) ||
            !session_find(cluster->txn, &entry.session, &session)) {
            continue;
        }
        if (entry.value.size <= PATRONI_VALUE_BYTES_MAX) {
            present[count++] = (struct doctor_member){name, entry.value};
            doctor_rest_api_add(cluster->round, cluster->subject, session.node,
                                patroni_report_parse(entry.value).api_url);
        }
        if (session_names_check(&session, SLICE_LITERAL("serfHealth"))) {
            buffer_append_text(&fragile, fragile.size > 0 ? ", " : "");
            buffer_append_slice(&fragile, name);
        }
    }
    if (store_require_memory(cluster->txn, !fragile.failed) && fragile.size > 0) {
        doctor_add(findings, DOCTOR_PATRONI_SERF_HEALTH, cluster->subject, "%.*s",
                   (int)fragile.size, fragile.data);
    }
    buffer_deinit(&fragile);
    doctor_check_pg_hba(findings, cluster->subject, config, present, count);
}

/* --- Citus --- */

/* Returns true if the service has an instance that is tied to another group than the cluster's.
 * The keys of all groups start with `parent`. */
static bool service_has_other_group(const struct cluster *cluster, struct slice name,
                                    struct slice parent)
{
    const struct slice own_key = slice_from_text(cluster->subject.leader_key);
    struct catalog_scan scan;
    struct catalog_service service;
    struct primary_tie tie;
    bool found = false;

    catalog_instances_begin(&scan, cluster->txn, name);
    for (int i = 0; !found && i < INSTANCES_MAX && catalog_instances_next(&scan, &service, NULL);
         i++) {
        found = primary_tie_find(cluster->txn, service.node, service.id, &tie) &&
                slice_starts_with(tie.leader_key, parent) && !slice_equal(tie.leader_key, own_key);
    }
    catalog_scan_end(&scan);
    return found;
}

/* Reports a Citus coordinator, which is group 0, if all of its services also lead to workers. */
static void cluster_check_coordinator(const struct cluster *cluster)
{
    const json_t *instances = json_object_get(cluster->status, "Instances");
    struct slice parent = cluster->prefix, shared = SLICE_EMPTY;

    if (!slice_take_suffix(&parent, SLICE_LITERAL("/0"))) {
        return;
    }
    parent.size++; /* The slash keeps a longer scope from matching. */
    for (size_t i = 0; i < json_array_size(instances); i++) {
        const json_t *instance = json_array_get(instances, i);
        const struct slice service = json_get_slice(instance, "Service");

        if (!json_is_true(json_object_get(instance, "Tied")) || slice_equal(service, shared)) {
            continue;
        }
        if (!service_has_other_group(cluster, service, parent)) {
            return;
        }
        shared = service;
    }
    if (shared.size > 0) {
        doctor_add(&cluster->round->findings, DOCTOR_CITUS_UNNAMED, cluster->subject, "%.*s",
                   (int)shared.size, shared.data);
    }
}

/* --- the status --- */

/* Reports the cluster's problems, and returns true if one of them can be critical. */
static bool cluster_check_status(const struct cluster *cluster)
{
    const json_t *problems = json_object_get(cluster->status, "Problems");
    struct doctor_subject subject = cluster->subject;
    bool critical = false;

    for (size_t i = 0; i < json_array_size(problems); i++) {
        subject.problem = json_array_get(problems, i);
        const char *status = json_get_text(subject.problem, "Status");
        const char *reason = json_get_text(subject.problem, "Reason");
        const bool severe = patroni_can_be_critical(status);

        if (strcmp(reason, "registration-lost") == 0 ||
            (strcmp(reason, "unclear-setting") == 0 && cluster->rejected != NULL)) {
            continue; /* These have findings of their own. */
        }
        if (strcmp(status, "shared-name") == 0) {
            /* The usual advice names the other cluster, whose keys the caller may not see. */
            (void)json_object_set_new(
                subject.problem, "Advice",
                json_string(
                    "Writes may reach the wrong database. Give one of the clusters another scope "
                    "or service name. Run `proconsul status` to find the other cluster."));
        }
        /* A failing cluster passes through several critical statuses. They count as one finding, so
         * that a change from one to the next is not mistaken for a recovery. Waiting commits need
         * their own remedy, and so does each reason for the status "degraded". */
        if (strcmp(status, "degraded") == 0) {
            status = reason;
        } else if (severe && !(critical && json_object_get(subject.problem, "Reason") != NULL)) {
            status = "";
        }
        doctor_add(&cluster->round->findings, DOCTOR_PATRONI_STATUS, subject, "%s", status);
        critical = critical || severe;
    }
    return critical;
}

/* Adds the name under which DNS returns a primary's instance to round->names. */
static void cluster_add_name(const struct cluster *cluster, json_t *instance)
{
    const json_t *tags = json_object_get(instance, "Tags");
    const char *tag = "";
    char name[DOCTOR_DETAIL_BYTES_MAX];

    for (size_t i = 0; i < json_array_size(tags); i++) {
        const char *text = json_slice(json_array_get(tags, i)).data;

        /* The manual uses the tag "master", which every version of Patroni registers. */
        if (instance_is_leader_tag(slice_from_text(text)) && strcasecmp(tag, "master") != 0) {
            tag = text;
        }
    }
    (void)snprintf(name, sizeof(name), "%s%s%s.service.%s", tag, tag[0] != '\0' ? "." : "",
                   json_get_text(instance, "Service"), cluster->round->options->config->dns.domain);
    (void)json_object_set_new(cluster->round->names, name,
                              json_pack("{s:O,s:O}", "Node", json_object_get(instance, "Node"),
                                        "Service", json_object_get(instance, "Service")));
}

static void cluster_check(struct doctor_round *round, struct store_txn *txn, const json_t *status)
{
    const struct slice leader_key = json_get_slice(status, "LeaderKey");
    const json_t *instances = json_object_get(status, "Instances");
    struct cluster cluster = {.round = round,
                              .txn = txn,
                              .status = status,
                              .subject = {.leader_key = leader_key.data, .needs = json_array()}};
    const bool has_keys = patroni_leader_key(leader_key, &cluster.prefix);
    const struct patroni_config config =
        patroni_config_parse(has_keys ? cluster_json(&cluster, PATRONI_CONFIG) : SLICE_EMPTY);

    cluster.version = has_keys ? patroni_holder_version(txn, cluster.prefix) : 0;
    cluster.rejected = patroni_config_rejected(&config, cluster.version);
    round->cluster_count++;
    doctor_need(cluster.subject.needs, RESOURCE_KEY, leader_key);
    const bool critical = cluster_check_status(&cluster);

    for (size_t i = 0; i < json_array_size(instances); i++) {
        json_t *instance = json_array_get(instances, i);

        doctor_need(cluster.subject.needs, RESOURCE_NODE, json_get_slice(instance, "Node"));
        doctor_need(cluster.subject.needs, RESOURCE_SERVICE, json_get_slice(instance, "Service"));
        if (!critical && json_is_true(json_object_get(instance, "Primary"))) {
            cluster_add_name(&cluster, instance);
        }
    }
    if (has_keys) {
        cluster_need_key(&cluster, PATRONI_CONFIG, SLICE_EMPTY);
        cluster_need_key(&cluster, PATRONI_SYNC, SLICE_EMPTY);
        cluster_need_key(&cluster, PATRONI_FAILOVER, SLICE_EMPTY);
        cluster_need_key(&cluster, PATRONI_STATUS, SLICE_EMPTY);
        cluster_need_key(&cluster, PATRONI_FENCE, SLICE_EMPTY);
        cluster_check_settings(&cluster, &config);
        cluster_check_fence(&cluster);
        cluster_check_early_failover(&cluster);
        cluster_check_members(&cluster, &config);
        cluster_check_coordinator(&cluster);
    }
    json_decref(cluster.subject.needs);
}

/* Queues a cluster for doctor_patroni_step, because parsing takes longer than the scan allows for.
 */
static bool cluster_queue(void *context, struct slice leader_key, struct slice status,
                          struct slice json)
{
    struct doctor_round *round = context;

    (void)leader_key;
    (void)status;
    buffer_put_string(&round->clusters, json);
    return false;
}

/* Refills the queue from the scan. Returns false after a store error. */
static bool clusters_refill(struct doctor_round *round)
{
    static const struct caller anyone = {.unrestricted = true};
    struct buffer unused = {0};

    round->scan.cache = round->options->patroni;
    round->scan.view.caller = &anyone;
    round->scan.view.key_access = ACCESS_READ;
    round->scan.matches = cluster_queue;
    round->scan.context = round;
    round->clusters_at = 0;
    buffer_clear(&round->clusters);
    const int rc = patroni_scan_step(&round->scan, &unused, &round->scanned);

    buffer_deinit(&unused);
    if (rc != STORE_OK || round->clusters.failed) {
        doctor_store_failed(round, rc != STORE_OK ? rc : STORE_ENOMEM);
        return false;
    }
    return true;
}

/* Checks the next clusters in the queue. Returns false after a store error. */
static bool clusters_check(struct doctor_round *round)
{
    const struct slice queue = buffer_slice(&round->clusters);
    struct reader reader =
        reader_from(slice_from(queue.data + round->clusters_at, queue.size - round->clusters_at));
    struct store_txn txn;

    doctor_read_begin(round, &txn);
    if (round->switching == NULL) {
        round_find_switchovers(round, &txn);
    }
    for (int i = 0; i < STEP_CLUSTERS && reader.at < reader.end && store_ok(&txn); i++) {
        const struct slice json = reader_string(&reader);
        json_t *status = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);

        round->findings.overflowed |= status == NULL;
        if (status != NULL) {
            cluster_check(round, &txn, status);
        }
        json_decref(status);
    }
    round->clusters_at = (size_t)(reader.at - queue.data);
    return doctor_read_end(round, &txn);
}

bool doctor_patroni_step(struct doctor_round *round)
{
    const bool queued = round->clusters_at < round->clusters.size;

    if (!queued && round->scanned) {
        round->next_name = json_object_iter(round->names);
        return true;
    }
    const bool ok = queued ? clusters_check(round) : clusters_refill(round);

    return !ok;
}

bool doctor_names_step(struct doctor_round *round)
{
    struct dns_config config = round->options->config->dns;

    if (round->next_name == NULL) {
        return true;
    }
    config.restricted = false;
    config.a_record_limit = 0;
    struct dns_peek *peek = dns_peek_new(&config, consensus_store(round->options->consensus), NULL);

    if (peek == NULL) {
        doctor_store_failed(round, STORE_ENOMEM);
        return true;
    }
    for (int i = 0; i < STEP_NAMES && round->next_name != NULL; i++) {
        struct dns_peeked peeked;
        const bool known = dns_peek(peek, json_object_iter_key(round->next_name), &peeked);

        /* A name without an answer is not checked. Its cluster has changed since it was evaluated,
         * or its service has a name that DNS cannot express. */
        if (known && peeked.found) {
            (void)json_object_set_new(json_object_iter_value(round->next_name), "Answer",
                                      json_string(peeked.text));
        } else if (known && strcmp(peeked.text, "SERVFAIL") == 0) {
            doctor_store_failed(round, STORE_EIO);
        }
        round->next_name = json_object_iter_next(round->names, round->next_name);
    }
    dns_peek_free(peek);
    return round->next_name == NULL;
}
