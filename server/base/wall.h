#ifndef SERVER_BASE_WALL_H
#define SERVER_BASE_WALL_H

/* Wall-clock time in milliseconds since the Unix epoch, and its RFC 3339 text form. The monotonic
 * clock is here as well. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/slice.h"

enum { WALL_TEXT_BYTES = 40 };

/* Returns the current wall-clock time, which can jump. It cannot fail. */
uint64_t wall_now_ms(void);
/* Returns CLOCK_MONOTONIC in milliseconds, for code that runs outside the event loop. It cannot
 * fail. */
uint64_t monotonic_now_ms(void);
/* Formats `ms` in UTC, as in "2026-01-31T12:00:00.123Z". Returns `out`. */
const char *wall_format(uint64_t ms, char out[WALL_TEXT_BYTES]);
/* Parses an RFC 3339 timestamp with any UTC offset and an optional fraction of a second. Go's zero
 * time (year 1) is stored as 0. Any other time at or before the Unix epoch is stored as 1. Returns
 * false if the text is not a valid timestamp. */
bool wall_parse(struct slice text, uint64_t *ms);
/* Like wall_format, but in the zone that is `zone_minutes` ahead of UTC, as in
 * "2026-01-31T14:00:00.123+02:00". */
const char *wall_format_in_zone(uint64_t ms, int16_t zone_minutes, char out[WALL_TEXT_BYTES]);
/* Returns the UTC offset at the end of a timestamp that wall_parse accepts, in minutes. Returns 0
 * if there is none, or if it is a day or more. */
int16_t wall_zone_minutes(struct slice text);

#endif
