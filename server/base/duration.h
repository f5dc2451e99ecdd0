#ifndef SERVER_BASE_DURATION_H
#define SERVER_BASE_DURATION_H

/* Durations in the syntax of Go's time.ParseDuration and Duration.String. Consul uses this syntax
 * throughout its configuration and HTTP API. The rules and error messages follow Go 1.15, because
 * the emulated Consul release was built with that version. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

/* Parses a duration such as "1.5s", "300ms", "1h2m" or "-5s" into nanoseconds. On invalid input,
 * returns false and writes Go's error message to `err`. */
bool duration_parse(struct slice text, int64_t *ns, struct errmsg *err);
/* Returns true if `text` is no duration only because its last number has no unit. */
bool duration_lacks_unit(struct slice text);
#define DURATION_LACKS_UNIT "missing unit in duration. Add one, as in \"10s\" or \"5m\""
/* Formats `ns` nanoseconds as Go does, for example "1m0s", "1.5s" or "0s". The result is
 * NUL-terminated and is truncated to fit `out_bytes`. */
void duration_format(int64_t ns, char *out, size_t out_bytes);

/* Returns the milliseconds from `then_ms` to `now_ms`, or 0 if `then_ms` is later. `then_ms` can be
 * later because the event loop's clock can advance within an iteration, after the caller has read
 * `now_ms`. A plain subtraction would then wrap around and cause an immediate timeout. */
static inline uint64_t duration_since_ms(uint64_t then_ms, uint64_t now_ms)
{
    return now_ms > then_ms ? now_ms - then_ms : 0;
}

/* Returns the milliseconds from `now_ms` to `due_ms`, or 0 if `due_ms` has passed. The current time
 * is the last argument of both functions, and tests/lint/c.sh checks that. */
static inline uint64_t duration_until_ms(uint64_t due_ms, uint64_t now_ms)
{
    return due_ms > now_ms ? due_ms - now_ms : 0;
}

struct duration_text {
    char text[24];
};
/* Rounds a duration for people to read, as in "34 s", "4 min", "5 h" or "41 d". */
struct duration_text duration_round(uint64_t ms);

/* Returns the most jitter that a server adds to the ?wait of a blocking query. Proconsul uses
 * Consul's fraction (JitterFraction). */
static inline uint64_t duration_wait_jitter_ms(uint64_t wait_ms)
{
    return wait_ms / 16;
}

#endif
