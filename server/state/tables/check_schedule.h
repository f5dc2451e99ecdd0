#ifndef SERVER_STATE_TABLES_CHECK_SCHEDULE_H
#define SERVER_STATE_TABLES_CHECK_SCHEDULE_H

/* The Interval and Timeout of a check that an agent runs, which Consul 1.10 and later show in check
 * listings. Such a check has no Definition, so they are stored in catalog_check.definition, as a
 * JSON object of a fixed form. Reading needs no JSON parser, because listings do it for every
 * check. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"

enum {
    /* Space for the stored interval and timeout of a check, including a NUL. */
    CHECK_SCHEDULE_BYTES = 96,
};

/* Each member is a duration in Go's notation, or empty. Neither needs escaping in JSON. */
struct check_schedule {
    struct slice interval;
    struct slice timeout;
};

/* Writes the text to store into `out`, and returns it. A duration that is not positive counts as
 * unset. The text is empty if the interval is unset. */
struct slice check_schedule_format(int64_t interval_ns, int64_t timeout_ns,
                                   char out[CHECK_SCHEDULE_BYTES]);
/* Parses an untrusted catalog_check.definition. `out` borrows from it. Returns false, and leaves
 * `out` unchanged, if the text is not a schedule. */
bool check_schedule_parse(struct slice definition, struct check_schedule *out);
/* Returns true if catalog_check.definition is empty or is a schedule. */
bool check_schedule_is_all(struct slice definition);

#endif
