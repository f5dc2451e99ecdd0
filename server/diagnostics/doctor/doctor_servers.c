/* Checks the quorum, the disks and the versions of the servers, from the status that each server
 * sends to the others once a second. These checks are cheap, and work without a leader. */

#include <assert.h>
#include <string.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/wall.h"
#include "server/cluster/acl/acl_fetch.h"
#include "server/cluster/forward/router.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/gossip/membership.h"
#include "server/state/tables/autopilot.h"

enum {
    /* A smaller lag may only mean that a server's status is slightly old. */
    BEHIND_ENTRIES = 100 * 1000,
    CONTACT_MS_MIN = 50, /* A healthy follower is silent for this long between heartbeats. */
};

static const struct doctor_subject site = {0};

/* `has_spare` says that the site could lose a further server. */
static void check_server(struct doctor_findings *findings, const struct consensus_vitals *server,
                         uint64_t newest_index, bool has_spare)
{
    const struct consensus_condition *condition = &server->condition;
    const char *name = server->peer.name[0] != '\0' ? server->peer.name : server->peer.address;
    const struct doctor_subject subject = {.node = name};
    const struct doctor_subject outage = {.node = name, .critical = !has_spare};

    if (server->lost_writes) {
        doctor_add(findings, DOCTOR_WRITES_LOST, subject, "%s", "");
    }
    if (server->heard && server->conflict) {
        doctor_add(findings, DOCTOR_LOG_CONFLICT, subject, "%s", "");
        return;
    }
    if (server->heard && server->unusable) {
        doctor_add(findings, DOCTOR_FILES_UNUSABLE, subject, "%s", "");
        return;
    }
    if (server->cut_off) {
        doctor_add(findings, DOCTOR_SERVER_LINK, outage, "%s", name);
        return;
    }
    if (!server->heard) {
        doctor_add(findings, DOCTOR_SERVER_DOWN, outage, "%s", name);
        return;
    }
    if (condition->disk_stalled) {
        doctor_add(findings, DOCTOR_DISK_STALLED, outage, "%s", "");
    } else if (condition->sync_us > CONSENSUS_SLOW_SYNC_US) {
        doctor_add(findings, DOCTOR_DISK_SLOW, subject, "%s", "");
    }
    if (server->damage) {
        doctor_add(findings, DOCTOR_DISK_DAMAGE, subject, "%s", "");
    }
    if (server->mismatch) {
        doctor_add(findings, DOCTOR_STATE_MISMATCH, subject, "%s", "");
    }
    if (condition->short_of_space) {
        doctor_add(findings, DOCTOR_DISK_SPACE, subject, "%s", name);
    }
    if (server->catching_up || (condition->version[0] != '\0' &&
                                newest_index - condition->applied_index > BEHIND_ENTRIES)) {
        doctor_add(findings, DOCTOR_SERVER_BEHIND, subject, "%s", name);
    }
}

static void check_versions(struct doctor_findings *findings, const struct consensus_vitals *servers,
                           size_t count)
{
    struct buffer list = {0};
    const char *first = NULL;
    bool mixed = false;

    for (const struct consensus_vitals *server = servers; server < servers + count; server++) {
        const char *version = server->condition.version;

        if (server->heard && version[0] != '\0') {
            buffer_printf(&list, "%s%s on %s", first == NULL ? "" : ", ", version,
                          server->peer.name);
            first = first == NULL ? version : first;
            mixed = mixed || strcmp(version, first) != 0;
        }
    }
    if (mixed) {
        doctor_add(findings, DOCTOR_SERVER_VERSIONS, site, "%.*s", (int)list.size,
                   buffer_slice(&list).data);
    }
    buffer_deinit(&list);
}

bool doctor_server_votes(const struct consensus_vitals *server)
{
    return server->peer.voter && server->heard && !server->catching_up && !server->unusable;
}

int doctor_spare_servers(const struct consensus_vitals *servers, size_t count)
{
    int voters = 0, working = 0;

    for (const struct consensus_vitals *server = servers; server < servers + count; server++) {
        voters += server->peer.voter;
        working += doctor_server_votes(server) && !server->cut_off &&
                   !server->condition.disk_stalled && !server->conflict && !server->unresponsive;
    }
    return working - (voters / 2 + 1);
}

bool doctor_has_quorum(const struct consensus *consensus)
{
    struct consensus_vitals servers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_vitals(consensus, servers, CONSENSUS_HEALTH_MAX);
    bool led = false;

    for (const struct consensus_vitals *server = servers; server < servers + count; server++) {
        led = led || (server->peer.leader && server->heard);
    }
    return led && doctor_spare_servers(servers, count) >= 0 &&
           consensus_fitness(consensus) != CONSENSUS_UNFIT_LEADERLESS;
}

static void add_no_cluster(const struct membership *membership, struct doctor_findings *findings)
{
    const char *advice = membership_bootstrap_obstacle(membership);

    if (advice[0] == '\0') {
        advice = "Start the number of servers set in bootstrap_expect, and check their retry_join.";
    }
    doctor_add(findings, DOCTOR_NO_CLUSTER, site, "%s", advice);
}

static void check_quorum(const struct doctor_options *options, struct doctor_findings *findings,
                         const struct consensus_vitals *servers, size_t count)
{
    size_t voters = 0;
    bool led = false;

    for (const struct consensus_vitals *server = servers; server < servers + count; server++) {
        voters += server->peer.voter;
        led = led || server->peer.leader;
    }
    if (consensus_has_unusable_files(options->consensus)) {
        /* This server takes no part in Raft, so it cannot know whether there is a leader. */
        doctor_add(findings, DOCTOR_FILES_UNUSABLE,
                   (struct doctor_subject){.node = options->config->node_name}, "%s", "");
    } else if (count == 0) {
        add_no_cluster(options->membership, findings);
    } else if (!led) {
        /* A transfer of leadership leaves no leader for a moment, and writes wait meanwhile. If a
         * majority reports a leader, only this server has lost it. */
        const bool is_outage = consensus_lag_ms(options->consensus) >= DOCTOR_BRIEF_MS &&
                               !consensus_majority_reports_leader(options->consensus);
        const bool critical = is_outage || doctor_spare_servers(servers, count) <= 0;

        doctor_add(findings, DOCTOR_NO_LEADER, (struct doctor_subject){.critical = critical}, "%s",
                   "");
    } else if (voters > 1 && !findings->no_quorum && doctor_spare_servers(servers, count) == 0) {
        /* A cluster with a single server has no tolerance by design. */
        doctor_add(findings, DOCTOR_NO_TOLERANCE, site, "%s", "");
    }
    /* Autopilot removes a dead server, after which the rest look healthy. */
    if (count > 0 && count < options->config->bootstrap_expect) {
        doctor_add(findings, DOCTOR_SERVERS_MISSING, site, "only %zu of its %u servers", count,
                   options->config->bootstrap_expect);
    }
}

static void check_members(const struct membership *membership, struct doctor_findings *findings)
{
    for (size_t i = membership_server_count(membership); i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->status == MEMBER_FAILED) {
            doctor_add(findings, DOCTOR_MEMBER_FAILED,
                       (struct doctor_subject){.node = member->name}, "%s", "");
        }
    }
}

void doctor_check_clones(const struct membership *membership, uint64_t now_ms,
                         struct doctor_findings *findings)
{
    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const struct member_clone *clone = &member->clone;

        if (member->status == MEMBER_ALIVE && clone->confirmed && now_ms < clone->until_ms) {
            const struct doctor_subject subject = {.node = member->name,
                                                   .about_node = slice_from_text(member->name)};

            doctor_add(findings, DOCTOR_HOST_CLONED, subject, "%s and %s", member->address,
                       clone->address);
        }
    }
}

static void check_bootstrap(const struct membership *membership, struct doctor_findings *findings,
                            size_t server_count)
{
    if (membership_foreign_server(membership)[0] != '\0') {
        doctor_add(findings, DOCTOR_SECOND_CLUSTER,
                   (struct doctor_subject){.node = membership_at(membership, 0)->name}, "%s",
                   membership_foreign_server(membership));
    }
    for (size_t i = 0; server_count > 1 && i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->bootstrap && member->status == MEMBER_ALIVE) {
            doctor_add(findings, DOCTOR_BOOTSTRAP_SET,
                       (struct doctor_subject){.node = member->name}, "%s", "");
        }
    }
}

static void check_datacenters(const struct router *router, struct doctor_findings *findings)
{
    const char *names[ROUTER_DATACENTERS_MAX + 1];
    const size_t count = router_datacenters(router, names);

    for (size_t i = 1; i < count; i++) {
        if (router_state(router, slice_from_text(names[i])) != ROUTER_REACHABLE) {
            doctor_add(findings, DOCTOR_DATACENTER_UNREACHABLE, site, "%s", names[i]);
        }
    }
}

static void check_acl_replication(const struct config *config, struct store_txn *txn,
                                  struct doctor_findings *findings)
{
    /* A healthy round can be five minutes old, and an election in the primary datacenter fails one.
     */
    enum { FAILING_MS = 10 * 60 * MS_PER_S };

    if (!acl_is_secondary(config)) {
        return; /* A datacenter that has become the primary keeps its last status. */
    }
    const struct acl_replication_status status = acl_replication_status_get(txn);

    if (status.state == ACL_REPLICATION_STOPPED) {
        doctor_add(findings, DOCTOR_ACL_REPLICATION_STOPPED, site, "%s", status.error.text);
    } else if (status.state == ACL_REPLICATION_FAILING &&
               duration_since_ms(status.success_ms, wall_now_ms()) > FAILING_MS) {
        doctor_add(findings, DOCTOR_ACL_REPLICATION_FAILING, site, "%s", status.error.text);
    }
}

/* Before 0.8.0, and in Consul 1.8, a partial update set the other members to zero. */
static void check_autopilot(const struct doctor_options *options, struct store_txn *txn,
                            struct doctor_findings *findings)
{
    struct autopilot_config config;

    if (!autopilot_config_find(txn, &config)) {
        return;
    }
    const int64_t contact_ms =
        config.last_contact_threshold_ns / NS_PER_MS * options->config->raft_multiplier;

    static_assert(AUTOPILOT_LAST_CONTACT_NS / NS_PER_MS == 200 && AUTOPILOT_TRAILING_LOGS == 250,
                  "the advice has these defaults");
    if (contact_ms < CONTACT_MS_MIN || config.max_trailing_logs == 0) {
        doctor_add(findings, DOCTOR_AUTOPILOT_STRICT, site,
                   "-last-contact-threshold=%dms -max-trailing-logs=%d",
                   (int)(AUTOPILOT_LAST_CONTACT_NS / NS_PER_MS), AUTOPILOT_TRAILING_LOGS);
    }
}

void doctor_check_servers(const struct doctor_options *options, struct store_txn *txn,
                          struct doctor_findings *findings)
{
    struct consensus_vitals servers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_vitals(options->consensus, servers, CONSENSUS_HEALTH_MAX);
    const bool has_spare = doctor_spare_servers(servers, count) > 0;
    uint64_t newest_index = 0;

    findings->no_quorum = !doctor_has_quorum(options->consensus);
    for (size_t i = 0; i < count; i++) {
        if (servers[i].heard && servers[i].condition.applied_index > newest_index) {
            newest_index = servers[i].condition.applied_index;
        }
    }
    for (size_t i = 0; i < count; i++) {
        check_server(findings, &servers[i], newest_index, has_spare);
    }
    check_quorum(options, findings, servers, count);
    check_versions(findings, servers, count);
    check_members(options->membership, findings);
    doctor_check_clones(options->membership, uv_now(options->loop), findings);
    check_bootstrap(options->membership, findings, count);
    check_autopilot(options, txn, findings);
    check_datacenters(options->router, findings);
    check_acl_replication(options->config, txn, findings);
}

void doctor_check_certificates(const struct doctor_options *options,
                               struct doctor_findings *findings)
{
    struct consensus_vitals servers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_vitals(options->consensus, servers, CONSENSUS_HEALTH_MAX);

    for (const struct consensus_vitals *server = servers; server < servers + count; server++) {
        const enum certificate_alarm alarm = server->certificate_alarm;
        const struct doctor_subject subject = {.node = server->peer.name,
                                               .is_server = true,
                                               .critical = alarm == CERTIFICATE_ALARM_LAST_DAYS};

        if (!server->heard || alarm == CERTIFICATE_ALARM_NONE) {
            continue;
        }
        if (alarm == CERTIFICATE_ALARM_INVALID) {
            doctor_add(findings, DOCTOR_CERTIFICATE_INVALID, subject, "%s",
                       "It has expired or is otherwise invalid, so a restarted server could not "
                       "connect again. Restart no server or agent. `proconsul doctor` gives the "
                       "reason and the remedy.");
        } else if (alarm == CERTIFICATE_ALARM_HTTPS_EXPIRED) {
            doctor_add(findings, DOCTOR_CERTIFICATE_INVALID, subject, "%s",
                       "The certificate or the CA of the HTTPS port has expired. `proconsul "
                       "doctor` gives the remedy.");
        } else {
            doctor_add(findings, DOCTOR_CERTIFICATE_EXPIRING, subject, "%s",
                       "`proconsul doctor` names it, and gives the time left and the remedy.");
        }
    }
}
