#ifndef SERVER_STATE_PATRONI_PATRONI_JSON_H
#define SERVER_STATE_PATRONI_PATRONI_JSON_H

/* Reads JSON strictly, for decisions that are safe only if Patroni reads the same values. The
 * functions accept any bytes, and their results borrow from their arguments. They allocate nothing,
 * so that all servers get the same result.
 *
 * A "value" is the JSON text of a value, including its quotes or brackets. An empty slice stands
 * for a missing value.
 *
 * Only server/state uses this header. Other rules use the structs of patroni_config.h,
 * patroni_report.h and patroni_keys.h. The state machine keeps lookups of its own, because it must
 * apply old entries as it did when they were written.
 *
 * The lookups agree on whatever Patroni writes itself. They differ on text that is cut off, and on
 * names that are repeated or escaped. A new rule chooses as follows:
 * - If a missing value permits something, such as ending a lock early, use patroni_json_get or
 *   patroni_json_get_nocase, and treat PATRONI_JSON_UNCLEAR as a refusal.
 * - If only the start of the text is kept or worth reading, use patroni_json_get_first.
 * - If the rule must follow Patroni even for such names, use patroni_json_read or
 *   patroni_json_get_last.
 * - Use patroni_json_find only if a wrong value can neither end a lock nor name a primary. That
 *   holds for the journal and the rows of pg_stat_replication.
 * Changing the lookup of a rule in the state machine needs a new feature level. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"
#include "server/state/patroni/patroni.h"

enum { PATRONI_JSON_DEPTH_MAX = 64 }; /* Text with deeper nesting is treated as invalid. */

/* The words that Patroni's parse_bool accepts, for patroni_json_is. */
#define PATRONI_JSON_YES "true on yes 1"
#define PATRONI_JSON_NO "false off no 0"

/* The result of a lookup that cannot be trusted. It is not equal to any valid value. */
#define PATRONI_JSON_UNCLEAR SLICE_LITERAL("?")

/* Returns true if `text` is one JSON object, with optional white space around it (RFC 8259). */
bool patroni_json_is_object(struct slice text);
/* Returns the value of the member `name` of `object`. The result is empty if the member or the
 * object is missing or null. It is PATRONI_JSON_UNCLEAR if `object` is not a valid object, if the
 * name occurs twice, or if any name has an escape sequence. */
struct slice patroni_json_get(struct slice object, const char *name);
/* Like patroni_json_get, but ignores the case of the name, as PostgreSQL does for parameters. */
struct slice patroni_json_get_nocase(struct slice object, const char *name);
/* Like patroni_json_get, but stops reading at the first member with this name. `object` may
 * therefore be cut off after that member. */
struct slice patroni_json_get_first(struct slice object, const char *name);
/* Like patroni_json_get_first, but skips the names that have an escape sequence, and returns an
 * empty slice instead of PATRONI_JSON_UNCLEAR. */
struct slice patroni_json_find(struct slice object, const char *name);
/* Returns the value of the last member of `object` whose decoded name is `name`, as jansson does.
 * Returns an empty slice if there is none, or if `object` is not a valid object. */
struct slice patroni_json_get_last(struct slice object, const char *name);
/* Sets each of the `count` values to that of the last member with its name, in one pass. A value
 * can be null. Returns false unless `object` is missing or valid. The members before the first
 * error are still read. */
bool patroni_json_read(struct slice object, const char *const *names, struct slice *values,
                       size_t count);
/* Takes the next element of the array `*rest`, which a lookup has returned, and advances `*rest`.
 * Returns false at the end, or if the value is not an array. */
bool patroni_json_next(struct slice *rest, struct slice *element);
/* Returns the whole part of a decimal number, with or without quotes. Returns 0 if `value` is
 * anything else, has a sign or an exponent, or exceeds 64 bits. */
uint64_t patroni_json_number(struct slice value);
/* Returns a JSON number times 1000. Returns 0 unless it has only digits and an optional fraction,
 * and is below a million. */
uint32_t patroni_json_thousandths(struct slice number);
/* Sets `*out` to the whole part of a number, or of a string with a decimal integer. Returns false
 * and leaves it alone for anything else. The result's magnitude is at most INT64_MAX / 4. */
bool patroni_json_whole(struct slice value, int64_t *out);
/* Returns the milliseconds in a PostgreSQL parameter such as 5000, "5s" or "0.5 min". Returns 0 for
 * a missing or invalid value. Use it only for diagnostics. */
double patroni_json_milliseconds(struct slice value);
/* Returns true unless `value` is missing or null. */
bool patroni_json_is_set(struct slice value);
/* Returns what Python's bool() makes of `value`. The string "false" is true. */
bool patroni_json_is_true(struct slice value);
/* Returns `value` if Python's bool() makes it true, and otherwise an empty slice. */
static inline struct slice patroni_json_or_empty(struct slice value)
{
    return patroni_json_is_true(value) ? value : SLICE_EMPTY;
}
/* Like patroni_json_is_true, for old feature levels. It takes null and unusual spellings of zero
 * for true. */
bool patroni_json_truthy(struct slice value);
/* Returns what Patroni's parse_bool makes of `value`. A missing value and null are off. */
enum tristate patroni_json_switch(struct slice value);
/* Returns the contents of the string `value` with their escape sequences, or an empty slice. */
struct slice patroni_json_escaped(struct slice value);
/* Returns the contents of the string `value`, or an empty slice if `value` is not a string or has
 * an escape sequence. */
struct slice patroni_json_text(struct slice value);
/* Returns true if `value` is a string that equals `text` once its escape sequences are decoded. */
bool patroni_json_equals(struct slice value, struct slice text);
/* Returns true if `value` is one of the space-separated `words`, with or without quotes. Ignores
 * case. */
bool patroni_json_is(struct slice value, const char *words);

#endif
