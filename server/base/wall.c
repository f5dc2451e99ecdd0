/* Reads the wall clock, and formats and parses RFC 3339 timestamps. */

#include "server/base/wall.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "kv/util/units.h"

static uint64_t clock_now_ms(clockid_t clock)
{
    struct timespec now = {0};

    (void)clock_gettime(clock, &now); /* This fails only for an unknown clock. */
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / NS_PER_MS;
}

uint64_t wall_now_ms(void)
{
    return clock_now_ms(CLOCK_REALTIME);
}

uint64_t monotonic_now_ms(void)
{
    return clock_now_ms(CLOCK_MONOTONIC);
}

const char *wall_format(uint64_t ms, char out[WALL_TEXT_BYTES])
{
    const time_t seconds = (time_t)(ms / 1000);
    struct tm parts = {0};

    /* This cannot fail, because the year always fits in an int. */
    (void)gmtime_r(&seconds, &parts);
    const size_t size = strftime(out, WALL_TEXT_BYTES, "%Y-%m-%dT%H:%M:%S", &parts);

    (void)snprintf(out + size, WALL_TEXT_BYTES - size, ".%03uZ", (unsigned)(ms % 1000));
    return out;
}

bool wall_parse(struct slice text, uint64_t *ms)
{
    char copy[WALL_TEXT_BYTES];
    struct tm parts = {0}, zone = {0};
    int64_t fraction = 0;
    const char *at = slice_copy_text(text, copy, sizeof(copy))
                         ? strptime(copy, "%Y-%m-%dT%H:%M:%S", &parts)
                         : NULL;

    if (at != NULL && *at == '.') {
        for (int64_t unit = 100; *++at >= '0' && *at <= '9'; unit /= 10) {
            fraction += (*at - '0') * unit;
        }
    }
    at = at == NULL ? NULL : strptime(at, "%z", &zone);
    if (at == NULL || *at != '\0') {
        return false;
    }
    const int64_t total = (timegm(&parts) - zone.tm_gmtoff) * 1000 + fraction;

    *ms = total > 0 ? (uint64_t)total : parts.tm_year + 1900 != 1;
    return true;
}

const char *wall_format_in_zone(uint64_t ms, int16_t zone_minutes, char out[WALL_TEXT_BYTES])
{
    const size_t size =
        strlen(wall_format(ms + (uint64_t)(zone_minutes * INT64_C(60000)), out)) - 1;

    if (zone_minutes != 0) {
        (void)snprintf(out + size, WALL_TEXT_BYTES - size, "%c%02d:%02d",
                       zone_minutes < 0 ? '-' : '+', abs(zone_minutes) / 60,
                       abs(zone_minutes) % 60);
    }
    return out;
}

int16_t wall_zone_minutes(struct slice text)
{
    char copy[WALL_TEXT_BYTES];
    struct tm zone = {0};
    const char *time = slice_copy_text(text, copy, sizeof(copy)) ? strchr(copy, 'T') : NULL;
    const char *sign = time == NULL ? NULL : strpbrk(time, "+-");

    if (sign == NULL || strptime(sign, "%z", &zone) == NULL || labs(zone.tm_gmtoff) / 3600 >= 24) {
        return 0;
    }
    return (int16_t)(zone.tm_gmtoff / 60);
}
