/* Connects doctor to this agent, and finds the problems that only this agent knows
 * about. */

#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/agent/doubt/doubt.h"
#include "server/api/consul/migrate/migration_settings.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/usage.h"
#include "server/base/wall.h"
#include "server/cluster/backup/backup_status.h"
#include "server/consensus/membership/consensus_surplus.h"
#include "server/daemon/daemon_installed.h"
#include "server/daemon/daemon_internal.h"
#include "server/diagnostics/doctor/doctor.h"
#include "server/net/activation.h"
#include "server/net/address.h"

enum {
    DOCTOR_LOSS_MS = 60 * 1000, /* Packet loss is reported for this long after it was seen. */
    DOCTOR_STALLS_MIN = 5,      /* A shorter series of stalls is not reported. */
    DOCTOR_LIMIT_PERCENT = 80,  /* A limit is reported once this much of it is used. */
    DOCTOR_SURPLUS_MS = 30 * 60 * 1000, /* A replacement of servers is over after this time. */
    DAY_S = 24 * 3600,
};

static const struct doctor_subject host = {0};

static void inspect_certificates(const struct certificate_report *report,
                                 struct doctor_findings *findings)
{
    for (size_t i = 0; i < report->count; i++) {
        const struct certificate_status *status = &report->items[i];
        const bool works =
            status->state == CERTIFICATE_EXPIRING || status->state == CERTIFICATE_RENEWAL_FAILING;
        char left[64] = "";

        if (status->state == CERTIFICATE_OK) {
            continue;
        }
        if (works) {
            (void)snprintf(left, sizeof(left), ", and has %lld full days left",
                           (long long)(status->seconds_left / DAY_S));
        }
        doctor_add(findings, works ? DOCTOR_CERTIFICATE_EXPIRING : DOCTOR_CERTIFICATE_INVALID,
                   (struct doctor_subject){.critical = status->critical},
                   "%c%s. It is used on the %s port%s.", toupper((unsigned char)status->problem[0]),
                   status->problem + 1, status->port, left);
    }
}

static void inspect_backup(const struct backup_status *backup, struct doctor_findings *findings)
{
    char time[WALL_TEXT_BYTES];

    if (backup->overdue || backup->error[0] != '\0') {
        doctor_add(findings, backup->overdue ? DOCTOR_BACKUP_OVERDUE : DOCTOR_BACKUP_FAILED, host,
                   "Last backup: %s. Last error: %s.",
                   backup->last_ms != 0 ? wall_format(backup->last_ms, time) : "none",
                   backup->error[0] != '\0' ? backup->error : "none");
    }
}

static void inspect_gossip(const struct daemon *daemon, struct doctor_findings *findings)
{
    const struct config *config = daemon->config;
    const struct gossip_keyring *keyring =
        gossip_keyring(pool_gossip(membership_pool(daemon->membership)));
    const struct gossip_key *configured = &membership_key_setting(daemon->membership)->key;
    const size_t keys = keyring->count;

    if (keys > 1) {
        doctor_add(findings, DOCTOR_KEYRING_ROTATION, host, "%zu", keys);
    }
    if (keys > 0 && configured->size > 0 && !keyring_has(keyring, configured)) {
        doctor_add(findings, DOCTOR_ENCRYPT_OUTDATED, host, "%s", "");
    }
    if (keys > 0 && !(config->encrypt_verify_outgoing && config->encrypt_verify_incoming)) {
        doctor_add(findings, DOCTOR_GOSSIP_UNVERIFIED, host, "encrypt_verify_%s",
                   config->encrypt_verify_outgoing ? "incoming" : "outgoing");
    }
}

static void inspect_loss(const struct daemon *daemon, struct doctor_findings *findings)
{
    for (size_t i = 0; i < DAEMON_LOSS_PEERS_MAX; i++) {
        const struct daemon_loss_peer *peer = &daemon->loss.peers[i];

        if (peer->lossy_ms != 0 &&
            duration_since_ms(peer->lossy_ms, uv_now(daemon->loop)) < DOCTOR_LOSS_MS) {
            doctor_add(findings, DOCTOR_PACKET_LOSS, host, "%s", peer->ip);
        }
    }
}

/* Returns the subject of a finding whose detail reveals a node. */
static struct doctor_subject about_node(const char *name)
{
    return (struct doctor_subject){.about_node = slice_from_text(name)};
}

static void inspect_second_cluster(const struct daemon *daemon, struct doctor_findings *findings)
{
    const char *address = membership_foreign_server(daemon->membership);

    if (address[0] == '\0') {
        return;
    }
    if (daemon->config->server) {
        doctor_add(findings, DOCTOR_SECOND_CLUSTER, host, "%s", address);
    } else {
        doctor_add(findings, DOCTOR_SECOND_CLUSTER, about_node(daemon->config->node_name), "%s",
                   address);
    }
}

void daemon_size_watch(struct daemon *daemon)
{
    struct daemon_size *size = &daemon->size;
    size_t voters;

    if (daemon->v1.consensus == NULL || !daemon->config->leave_on_terminate ||
        !consensus_surplus_size(daemon->v1.consensus, &size->intended, &voters)) {
        return;
    }
    if (size->intended == 0 && !size->unknown) {
        log_write(LOG_WARN, "agent",
                  "leave_on_terminate has no effect, because the site's intended size is unknown; "
                  "run `proconsul operator autopilot set-config -min-quorum=N`, where N is the "
                  "number of servers that will stay");
    }
    size->unknown = size->intended == 0;
    if (size->unknown || voters <= size->intended) {
        size->exceeded_ms = 0;
    } else if (size->exceeded_ms == 0) {
        size->exceeded_ms = wall_now_ms();
    }
}

static void inspect_size(const struct daemon_size *size, struct doctor_findings *findings)
{
    if (size->unknown) {
        doctor_add(findings, DOCTOR_SIZE_UNKNOWN, host, "%s", "");
    } else if (size->exceeded_ms != 0) {
        const bool lasts = duration_since_ms(size->exceeded_ms, wall_now_ms()) >= DOCTOR_SURPLUS_MS;

        doctor_add(findings, lasts ? DOCTOR_SIZE_OUTDATED : DOCTOR_SIZE_EXCEEDED, host, "%llu",
                   (unsigned long long)size->intended);
    }
}

static void inspect_registrations(const struct agent *agent, struct doctor_findings *findings)
{
    struct slice service, check;
    const char *id = agent_first_rejected(agent, &service);
    const struct catalog_service *inherited = agent_first_inherited(agent);

    if (id != NULL) {
        doctor_add(findings, DOCTOR_REGISTRATION_REJECTED,
                   (struct doctor_subject){.about_service = service}, "%s", id);
    }
    if (inherited != NULL) {
        doctor_add(findings, DOCTOR_REGISTRATION_LOST,
                   (struct doctor_subject){.about_service = inherited->name}, "%.*s",
                   (int)inherited->id.size, inherited->id.data);
    }
    if (agent_first_waiting(agent, &check, &service)) {
        doctor_add(findings, DOCTOR_CHECK_WAITING,
                   (struct doctor_subject){.about_service = service},
                   "%.*s waits for the service %.*s", (int)check.size, check.data,
                   (int)service.size, service.data);
    }
}

static void inspect_mirror(struct metrics *metrics, struct doctor_findings *findings)
{
    enum { REPORTED_S = 60 * 60 };

    if (metrics_value(metrics, METRIC_DNS_MIRROR_FAILURE_TIME) + REPORTED_S >
        (double)wall_now_ms() / 1000) {
        doctor_add(findings, DOCTOR_DNS_DROPPED, host, "%s", "");
    }
}

static void inspect_patroni(const struct doubt *doubt, struct doctor_findings *findings)
{
    struct buffer detail = {0};
    struct doctor_subject subject = {0};

    if (doubt_first_unreachable(doubt, &subject.about_node, &subject.about_service, &detail)) {
        doctor_add(findings, DOCTOR_DNS_CANNOT_ASK, subject, "%.*s", (int)detail.size, detail.data);
    }
    buffer_deinit(&detail);
}

static void inspect_machine(const struct daemon *daemon, struct doctor_findings *findings)
{
    struct errmsg problem;

    if ((daemon->agent != NULL && agent_file_problem(daemon->agent, &problem)) ||
        membership_file_problem(daemon->membership, &problem)) {
        doctor_add(findings, DOCTOR_HOST_FILE, host, "%s", problem.text);
    }
    if (daemon->stall_count >= DOCTOR_STALLS_MIN) {
        doctor_add(findings, DOCTOR_HOST_STARVED, host, "%s", "");
    }
}

/* `used` is the fraction of the limit that is in use. */
static void inspect_limit(struct doctor_findings *findings, const char *name, double used)
{
    if (used * 100 >= DOCTOR_LIMIT_PERCENT) {
        doctor_add(findings, DOCTOR_LIMIT_NEAR, host, "%s", name);
    }
}

static void inspect_limits(const struct daemon *daemon, struct doctor_findings *findings)
{
    struct usage usage;

    if (daemon->agent != NULL) {
        inspect_limit(findings, "services", agent_services_used(daemon->agent));
        inspect_limit(findings, "checks", agent_checks_used(daemon->agent));
    }
    if (daemon->http != NULL) {
        inspect_limit(findings, "connections", http_server_conns_used(daemon->http));
        inspect_limit(findings, "request rates", http_server_rates_used(daemon->http));
    }
    usage_read(&usage);
    if (usage.max_fds > 0) {
        /* HTTP clients may be refused as soon as three quarters are open (http_quota.c). */
        inspect_limit(findings, "open files", usage.open_fds / (usage.max_fds * 3 / 4));
    }
}

/* A host whose address has changed receives no call for a report, but it still connects to a
 * server. A live member is exempt, because its host may have several addresses. */
static void inspect_clients(const struct daemon *daemon, struct doctor_findings *findings)
{
    const struct http_denied *denied = http_server_denied_patroni(daemon->http);
    char ip[INET6_ADDRSTRLEN];
    struct sockaddr_storage from;

    if (denied != NULL) {
        doctor_add(findings, DOCTOR_PATRONI_DENIED, about_node(denied->node), "%s", denied->text);
    }
    for (size_t i = 0; i < membership_count(daemon->membership); i++) {
        const struct member *member = membership_at(daemon->membership, i);

        if (member->status == MEMBER_FAILED &&
            http_server_agent_address(daemon->http, member->name, &from) &&
            address_format_ip((struct sockaddr *)&from, ip, sizeof(ip)) == 0 &&
            strcmp(ip, member->address) != 0) {
            doctor_add(findings, DOCTOR_ADDRESS_CHANGED, about_node(member->name),
                       "%s has changed from %s to %s", member->name, member->address, ip);
        }
    }
}

/* The most important findings come first, because a short report omits the last ones. */
static void doctor_inspect(void *context, struct doctor_findings *findings)
{
    struct daemon *daemon = context;
    const struct v1 *v1 = &daemon->v1;
    struct errmsg problem;

    inspect_second_cluster(daemon, findings);
    if (activation_port_is_shared(&problem)) {
        doctor_add(findings, DOCTOR_PORT_SHARED, host, "%s", problem.text);
    }
    daemon_certificates_watch(daemon);
    inspect_certificates(&daemon->certificates, findings);
    if (v1->server_name != NULL && v1->server_name(v1->context) == NULL) {
        doctor_add(findings, DOCTOR_NO_SERVER, host, "%s", "");
    }
    if (daemon->agent != NULL) {
        inspect_registrations(daemon->agent, findings);
    }
    /* The error is not reported, because it can quote a secret from the configuration. */
    if (daemon->reload_failed) {
        doctor_add(findings, DOCTOR_RELOAD_FAILED, host, "%s", "");
    }
    if (daemon->http != NULL) {
        inspect_clients(daemon, findings);
    }
    if (daemon->unapplied.size > 0) {
        doctor_add(findings, DOCTOR_RESTART_PENDING, host, "%.*s", (int)daemon->unapplied.size,
                   daemon->unapplied.data);
    }
    if (v1->backup != NULL) {
        inspect_backup(v1->backup, findings);
    }
    daemon_size_watch(daemon);
    inspect_size(&daemon->size, findings);
    daemon_watches_inspect(daemon, findings);
    inspect_mirror(daemon->metrics, findings);
    inspect_machine(daemon, findings);
    inspect_limits(daemon, findings);
    inspect_gossip(daemon, findings);
    doctor_check_clones(daemon->membership, uv_now(daemon->loop), findings);
    inspect_loss(daemon, findings);
    inspect_patroni(daemon->doubt, findings);
}

static void doctor_measure(void *context)
{
    struct daemon *daemon = context;

    doubt_ask_for_doctor(daemon->doubt);
    daemon_installed_measure(daemon);
}

static bool doctor_is_measuring(void *context)
{
    const struct daemon *daemon = context;

    return doubt_doctor_is_waiting(daemon->doubt) || daemon_installed_is_measuring(daemon);
}

static json_t *doctor_files(void *context)
{
    return daemon_installed_report(context);
}

/* Returns the settings that all servers should share. None of them is a secret. */
static json_t *doctor_settings(void *context)
{
    /* Clients choose the server whose HTTP and DNS ports they use, so these may differ. */
    static const char *const local[] = {"takeover",
                                        "ports.dns",
                                        "ports.http",
                                        "ports.https",
                                        "recursors",
                                        "verify_incoming_https",
                                        "enable_script_checks",
                                        "http_config.block_endpoints",
                                        "http_config.allow_write_http_from"};
    const struct daemon *daemon = context;
    const struct config *config = daemon->config;
    const struct {
        const char *name;
        json_t *value;
    } more[] = {
        {"primary_follows_lock", json_boolean(config->primary_follows_lock)},
        {"allow_early_failover", json_boolean(config->allow_early_failover)},
        {"leave_ends_sessions", json_boolean(config->reloadable.leave_ends_sessions)},
        {"session_check_grace", json_sprintf("%ums", config->reloadable.session_check_grace_ms)},
        {"disable_journal", json_boolean(config->disable_journal)},
        {"limits.state_max_size", json_integer((json_int_t)config->state_bytes_max)},
        {"performance.raft_multiplier", json_integer(config->raft_multiplier)},
        {"performance.rpc_hold_timeout", json_sprintf("%ums", config->rpc_hold_timeout_ms)},
        {"performance.disk_stall_timeout", json_sprintf("%ums", config->disk_stall_timeout_ms)},
        {"gossip_lan.probe_interval", json_sprintf("%ums", config->gossip_lan.probe_interval_ms)},
        {"gossip_lan.suspicion_mult", json_integer(config->gossip_lan.suspicion_mult)},
        {"reconnect_timeout", json_sprintf("%us", config->reconnect_timeout_s)},
    };
    json_t *settings = migration_settings(config, &daemon->trust);

    for (size_t i = 0; i < ARRAY_COUNT(local); i++) {
        (void)json_object_del(settings, local[i]);
    }
    for (size_t i = 0; i < ARRAY_COUNT(more); i++) {
        (void)json_object_set_new(settings, more[i].name, more[i].value);
    }
    return settings;
}

int daemon_start_doctor(struct daemon *daemon, struct errmsg *err)
{
    struct v1 *v1 = &daemon->v1;

    daemon->responder.loop = daemon->loop;
    daemon->responder.config = daemon->config;
    daemon->responder.trust = &daemon->trust;
    daemon->responder.membership = daemon->membership;
    daemon->responder.consensus = v1->consensus;
    daemon->responder.context = daemon;
    daemon->responder.measure = doctor_measure;
    daemon->responder.is_measuring = doctor_is_measuring;
    daemon->responder.inspect = doctor_inspect;
    daemon->responder.files = doctor_files;
    daemon->responder.settings = doctor_settings;
    if (v1->consensus == NULL) {
        return 0;
    }
    v1->doctor = doctor_new(&(struct doctor_options){.loop = daemon->loop,
                                                     .config = daemon->config,
                                                     .consensus = v1->consensus,
                                                     .membership = daemon->membership,
                                                     .router = v1->router,
                                                     .patroni = v1->patroni});
    return v1->doctor == NULL ? errmsg_set(err, -1, "out of memory") : 0;
}

void daemon_stop_doctor(struct daemon *daemon)
{
    struct doctor *doctor = daemon->v1.doctor;

    daemon->responder.loop = NULL;
    doctor_responder_stop(&daemon->responder);
    doctor_free(doctor);
    daemon->v1.doctor = NULL;
}

void daemon_doctor_hear(struct daemon *daemon, struct slice sender, struct slice message)
{
    struct reader reader = reader_from(message);
    const uint8_t type = reader_u8(&reader);
    const struct uuid ticket = reader_uuid(&reader);

    if (reader.failed || daemon->responder.loop == NULL) {
        return;
    }
    if (type == DOCTOR_MESSAGE_CALL) {
        doctor_responder_call(&daemon->responder, sender, &ticket);
    } else if (type == DOCTOR_MESSAGE_REPORT && daemon->v1.doctor != NULL) {
        (void)doctor_take_report(daemon->v1.doctor, &ticket,
                                 slice_from(reader.at, (size_t)(reader.end - reader.at)));
    }
}
