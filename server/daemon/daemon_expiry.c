/* Monitors the certificates that this agent uses, and reports their problems. */

#include "kv/util/units.h"
#include "server/base/wall.h"
#include "server/daemon/daemon_internal.h"

enum { DAY_S = 24 * 3600 };

/* Adds a port's certificate or CA to the report, if it exists or is `needed`. `name` is the host
 * name that the certificate must have, or NULL. */
static void report_add(const struct daemon *daemon, struct certificate_report *report,
                       const struct tls_context *context, struct certificate_status status,
                       bool needed, const char *name)
{
    const struct tls_validity validity = tls_context_validity(context, status.ca);
    struct certificate_facts facts = {.not_yet_valid = validity.not_yet_valid,
                                      .lifetime_s = validity.lifetime_s,
                                      .renewal_error = daemon->auto_encrypt.error.text};

    if (validity.seconds_left == INT64_MAX && !needed) {
        return;
    }
    if (name != NULL && context != NULL && !tls_context_is_for(context, name)) {
        facts.lacked_name = name;
    }
    status.seconds_left = validity.seconds_left;
    certificate_evaluate(&status, &facts);
    report->items[report->count++] = status;
}

/* Returns true if a client agent may serve HTTPS with a certificate of the agents' CA. Consul's
 * agents do not say whether they do. */
static bool agent_ca_may_have_clients(const struct membership *membership)
{
    for (size_t i = 0; membership != NULL && i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->status != MEMBER_LEFT && member->server_port == 0 &&
            member_tag(member, MEMBER_TAG_AGENT_CA).size == 0) {
            return true;
        }
    }
    return false;
}

/* Reports it if the CA for agents' certificates changes soon. The servers and agents follow by
 * themselves, but a Patroni that rejects its agent's next certificate demotes the primary. This is
 * never critical, because it lasts even after the operator has acted. */
static void report_add_agent_ca(const struct daemon *daemon, struct certificate_report *report)
{
    const int64_t left_s =
        ((int64_t)daemon->auto_encrypt.ca_change_ms - (int64_t)wall_now_ms()) / MS_PER_S;

    if (left_s > 0 && left_s < CERTIFICATE_WARN_DAYS * DAY_S &&
        agent_ca_may_have_clients(daemon->membership)) {
        report->items[report->count++] = (struct certificate_status){
            .port = "https",
            .ca = true,
            .seconds_left = left_s,
            .state = CERTIFICATE_EXPIRING,
            .problem = "the CA of auto_encrypt expires soon; give its successor to the HTTPS "
                       "clients of the client agents, see docs/how-to/by-hand.md"};
    }
}

static void report_build(const struct daemon *daemon, struct certificate_report *report)
{
    const struct trust *trust = &daemon->trust;
    const struct daemon_auto_encrypt *automatic = &daemon->auto_encrypt;
    const bool server = daemon->config->server;
    const bool renews = daemon->config->auto_encrypt.tls || automatic->ca_key.size > 0;
    struct certificate_status own = {"server", .renews = renews && !automatic->rpc_has_file};

    report_add(daemon, report, trust->certified, own,
               own.renews || (server && trust->verify_outgoing),
               server && trust->verify_server_hostname ? trust->server_name : NULL);
    report_add(daemon, report, trust->certified, (struct certificate_status){"server", .ca = true},
               false, NULL);
    if (daemon->https.port >= 0) {
        own = (struct certificate_status){"https", .renews = renews && !automatic->https_has_file};
        report_add(daemon, report, daemon->https.context, own, true, NULL);
        report_add(daemon, report, daemon->https.context,
                   (struct certificate_status){"https", .ca = true}, false, NULL);
    }
    report_add_agent_ca(daemon, report);
}

static void status_log(const struct certificate_status *status)
{
    const enum log_level level = status->state >= CERTIFICATE_EXPIRED ? LOG_ERROR : LOG_WARN;

    if (status->seconds_left == INT64_MAX) {
        log_write(level, DAEMON_TLS_LOG, "%s: port=%s", status->problem, status->port);
    } else {
        log_write(level, DAEMON_TLS_LOG, "%s: port=%s days_left=%lld", status->problem,
                  status->port, (long long)(status->seconds_left / DAY_S));
    }
}

void daemon_certificates_watch(struct daemon *daemon)
{
    const bool repeats = uv_now(daemon->loop) >= daemon->certificates_due_ms;
    struct certificate_report report = {0};
    int64_t least_s = INT64_MAX;
    unsigned faults = 0, critical = 0;

    daemon_auto_encrypt_tick(daemon); /* A renewal that a step of the clock made due is no fault. */
    report_build(daemon, &report);
    for (size_t i = 0; i < report.count; i++) {
        const struct certificate_status *status = &report.items[i];

        /* A certificate that renews itself may be short-lived, which must not trigger the alerts
         * that users have set on the expiry. */
        if ((!status->renews || status->state != CERTIFICATE_OK) &&
            status->seconds_left < least_s) {
            least_s = status->seconds_left;
        }
        if (status->state != CERTIFICATE_OK) {
            faults++;
            critical += status->critical;
            if (repeats || status->state != daemon->certificates.items[i].state) {
                status_log(status);
            }
        }
    }
    daemon->certificates = report;
    if (repeats) {
        daemon->certificates_due_ms = uv_now(daemon->loop) + DAY_S * UINT64_C(1000);
    }
    if (least_s != INT64_MAX) {
        metrics_gauge(daemon->metrics, METRIC_AGENT_TLS_CERT_EXPIRY, (double)least_s);
    }
    metrics_gauge(daemon->metrics, METRIC_AGENT_TLS_FAULTS, faults);
    metrics_gauge(daemon->metrics, METRIC_AGENT_TLS_CRITICAL, critical);
}
