/* Decides whether a certificate has a problem, and describes it. */

#include "server/net/pki/certificate_report.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "server/base/json.h"

enum { DAY_S = 24 * 3600 };

__attribute__((format(printf, 3, 4))) static void
status_set(struct certificate_status *status, enum certificate_state state, const char *format, ...)
{
    va_list arguments;

    status->state = state;
    va_start(arguments, format);
    (void)vsnprintf(status->problem, sizeof(status->problem), format, arguments);
    va_end(arguments);
}

void certificate_evaluate(struct certificate_status *status, const struct certificate_facts *facts)
{
    const char *what = status->ca ? "the CA certificate" : "the certificate";
    const char *remedy = status->renews ? "check the clocks of this host and of the servers"
                                        : "replace it and reload";
    const bool missing = status->seconds_left == INT64_MAX;
    int64_t warn_s = facts->lifetime_s / 5;

    if (warn_s > CERTIFICATE_WARN_DAYS * DAY_S) {
        warn_s = CERTIFICATE_WARN_DAYS * DAY_S;
    }
    if (status->renews && facts->renewal_error[0] != '\0') {
        enum certificate_state state = missing ? CERTIFICATE_MISSING : CERTIFICATE_RENEWAL_FAILING;

        state = status->seconds_left < 0 ? CERTIFICATE_EXPIRED : state;
        status_set(status, state, "the certificate cannot be renewed: %s", facts->renewal_error);
    } else if (missing && !status->renews) {
        status_set(status, CERTIFICATE_MISSING,
                   "no certificate, so every handshake will fail; set cert_file and key_file");
    } else if (facts->lacked_name != NULL) {
        status_set(status, CERTIFICATE_WRONG_NAME,
                   "the certificate is not valid for %s, so other agents will refuse this server; "
                   "create one with `proconsul tls cert create -server`",
                   facts->lacked_name);
    } else if (facts->not_yet_valid) {
        status_set(status, CERTIFICATE_NOT_YET_VALID,
                   "%s is not valid yet; check the clocks of this host and of its issuer", what);
    } else if (status->seconds_left < 0) {
        status_set(status, CERTIFICATE_EXPIRED,
                   "%s has expired, so new connections fail and no agent should be restarted; %s",
                   what, remedy);
    } else if (!status->renews && status->seconds_left < warn_s) {
        status_set(status, CERTIFICATE_EXPIRING, "%s expires soon; %s", what, remedy);
    } else {
        status->state = CERTIFICATE_OK;
        status->problem[0] = '\0';
    }
    status->critical = status->state >= CERTIFICATE_EXPIRED ||
                       (status->state != CERTIFICATE_OK && status->seconds_left < warn_s / 4);
}

static enum certificate_alarm alarm_of(const struct certificate_status *status)
{
    switch (status->state) {
    case CERTIFICATE_OK:
        return CERTIFICATE_ALARM_NONE;
    case CERTIFICATE_EXPIRING:
    case CERTIFICATE_RENEWAL_FAILING:
        return status->critical ? CERTIFICATE_ALARM_LAST_DAYS : CERTIFICATE_ALARM_EXPIRING;
    case CERTIFICATE_EXPIRED:
    case CERTIFICATE_NOT_YET_VALID:
    case CERTIFICATE_MISSING:
    case CERTIFICATE_WRONG_NAME:
        break;
    }
    if (strcmp(status->port, "server") == 0) {
        return CERTIFICATE_ALARM_INVALID;
    }
    /* An HTTPS port that has never worked may be unused, but an expiry must not end its alarm. */
    if (status->state == CERTIFICATE_EXPIRED) {
        return CERTIFICATE_ALARM_HTTPS_EXPIRED;
    }
    return CERTIFICATE_ALARM_NONE;
}

enum certificate_alarm certificate_report_alarm(const struct certificate_report *report)
{
    enum certificate_alarm worst = CERTIFICATE_ALARM_NONE;

    for (size_t i = 0; i < report->count; i++) {
        if (alarm_of(&report->items[i]) > worst) {
            worst = alarm_of(&report->items[i]);
        }
    }
    return worst;
}

void certificate_report_put_json(struct buffer *out, const struct certificate_report *report)
{
    static const char *const states[] = {[CERTIFICATE_OK] = "ok",
                                         [CERTIFICATE_EXPIRING] = "expiring",
                                         [CERTIFICATE_RENEWAL_FAILING] = "renewal-failing",
                                         [CERTIFICATE_EXPIRED] = "expired",
                                         [CERTIFICATE_NOT_YET_VALID] = "not-yet-valid",
                                         [CERTIFICATE_MISSING] = "missing",
                                         [CERTIFICATE_WRONG_NAME] = "wrong-name"};

    buffer_append_char(out, '[');
    for (size_t i = 0; i < report->count; i++) {
        const struct certificate_status *status = &report->items[i];

        json_open(out, '{');
        json_member_text(out, "Port", status->port);
        json_member_bool(out, "CA", status->ca);
        json_member_bool(out, "Renews", status->renews);
        if (status->seconds_left != INT64_MAX) {
            json_member_i64(out, "SecondsLeft", status->seconds_left);
        }
        json_member_text(out, "State", states[status->state]);
        json_member_text(out, "Problem", status->problem);
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, ']');
}
