#ifndef SERVER_NET_PKI_CERTIFICATE_REPORT_H
#define SERVER_NET_PKI_CERTIFICATE_REPORT_H

/* The state of the certificates that an agent uses. The log, the metrics and the HTTP API all
 * report from it, so they agree about what is a problem. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

enum {
    /* A certificate that does not renew itself is reported this long before it expires, or in the
     * last fifth of its lifetime if that is shorter. */
    CERTIFICATE_WARN_DAYS = 30,
    /* A certificate and a CA for each of the two ports, and the CA of auto_encrypt. */
    CERTIFICATE_REPORT_MAX = 5,
};

enum certificate_state {
    CERTIFICATE_OK,
    CERTIFICATE_EXPIRING,
    CERTIFICATE_RENEWAL_FAILING,
    /* In the following states, new connections fail. */
    CERTIFICATE_EXPIRED,
    CERTIFICATE_NOT_YET_VALID,
    CERTIFICATE_MISSING,
    CERTIFICATE_WRONG_NAME,
};

struct certificate_status {
    const char *port;     /* "server" or "https" */
    bool ca;              /* This is the port's CA, and not its own certificate. */
    bool renews;          /* The agent renews the certificate itself. */
    int64_t seconds_left; /* negative after the expiry; INT64_MAX if the certificate is missing */
    enum certificate_state state;
    bool
        critical; /* The certificate is invalid, or in the last quarter of its period of warning. */
    char problem[ERRMSG_BYTES_MAX]; /* what is wrong and what to do; empty if nothing is */
};

struct certificate_report {
    size_t count;
    struct certificate_status items[CERTIFICATE_REPORT_MAX];
};

/* What certificate_evaluate needs to know beyond the status itself. */
struct certificate_facts {
    bool not_yet_valid;
    int64_t lifetime_s;
    const char *lacked_name;   /* a name that the certificate needs but lacks, or NULL */
    const char *renewal_error; /* why renewals fail, or "" */
};

/* The worst problem of a server's certificates. Servers send these numbers to each other. */
enum certificate_alarm {
    CERTIFICATE_ALARM_NONE,
    CERTIFICATE_ALARM_EXPIRING,
    CERTIFICATE_ALARM_LAST_DAYS,
    CERTIFICATE_ALARM_HTTPS_EXPIRED,
    CERTIFICATE_ALARM_INVALID, /* New connections to the server port fail. */
};

/* Sets `state`, `critical` and `problem` of `status` from its other members and from `facts`. */
void certificate_evaluate(struct certificate_status *status, const struct certificate_facts *facts);

/* Returns the worst problem in the report. */
enum certificate_alarm certificate_report_alarm(const struct certificate_report *report);

/* Appends the report as a JSON array. Sets out->failed if memory runs out. */
void certificate_report_put_json(struct buffer *out, const struct certificate_report *report);

#endif
