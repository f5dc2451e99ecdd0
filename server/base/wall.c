/* Reads the wall clock, and formats and parses RFC 3339 timestamps. */

#include "server/base/wall.h"

#include <stdio.h>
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
