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
    /* A certificate that does not renew itself is reported this long before it expires. */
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
    char problem[ERRMSG_BYTES_MAX]; /* what is wrong and what to do; empty if nothing is */
};

struct certificate_report {
    size_t count;
    struct certificate_status items[CERTIFICATE_REPORT_MAX];
};

/* What certificate_evaluate needs to know beyond the status itself. */
struct certificate_facts {
    bool not_yet_valid;
    const char *lacked_name;   /* a name that the certificate needs but lacks, or NULL */
    const char *renewal_error; /* why renewals fail, or "" */
};

/* Sets the state and the problem of `status` from its other members and from `facts`. */
void certificate_evaluate(struct certificate_status *status, const struct certificate_facts *facts);

/* Appends the report as a JSON array. Sets out->failed if memory runs out. */
void certificate_report_put_json(struct buffer *out, const struct certificate_report *report);

#endif
