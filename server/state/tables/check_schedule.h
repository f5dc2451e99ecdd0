#ifndef SERVER_STATE_TABLES_CHECK_SCHEDULE_H
#define SERVER_STATE_TABLES_CHECK_SCHEDULE_H

/* The Interval and Timeout of a check that an agent runs, which Consul 1.10 and later show in check
 * listings. Such a check has no Definition, so they are stored in catalog_check.definition, as a
 * JSON object of a fixed form. Reading needs no JSON parser, because listings do it for every
 * check.
 *
 * A second form adds the name that an HTTPS check expects in the certificate, which other agents
 * need to ask the same Patroni. Servers before 1.3.0 take it for an ordinary Definition. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"

enum {
    CHECK_SCHEDULE_NAME_BYTES_MAX = 254,
    /* Space for a stored schedule, including a NUL. */
    CHECK_SCHEDULE_BYTES = 112 + CHECK_SCHEDULE_NAME_BYTES_MAX,
};

/* The durations have Go's notation. Each member may be empty, and none needs escaping in JSON. */
struct check_schedule {
    struct slice interval;
    struct slice timeout;
    struct slice tls_server_name;
};

/* Writes the text to store into `out`, and returns it. A duration that is not positive counts as
 * unset. The text is empty if the interval is unset. */
struct slice check_schedule_format(int64_t interval_ns, int64_t timeout_ns,
                                   char out[CHECK_SCHEDULE_BYTES]);
/* Like check_schedule_format, but includes `tls_server_name` if it is a host name or an address. */
struct slice check_schedule_format_named(int64_t interval_ns, int64_t timeout_ns,
                                         struct slice tls_server_name,
                                         char out[CHECK_SCHEDULE_BYTES]);
/* Returns the TLS server name in an untrusted catalog_check.definition, or an empty slice. The
 * result borrows from the text. */
struct slice check_schedule_server_name(struct slice definition);
/* Parses an untrusted catalog_check.definition. `out` borrows from it. Returns false, and leaves
 * `out` unchanged, if the text is not a schedule. */
bool check_schedule_parse(struct slice definition, struct check_schedule *out);
/* Returns true if catalog_check.definition is empty or is a schedule. */
bool check_schedule_is_all(struct slice definition);

#endif
