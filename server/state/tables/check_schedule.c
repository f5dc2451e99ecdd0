/* Formats and parses the stored interval and timeout of a check. */

#include "server/state/tables/check_schedule.h"

#include <stdio.h>
#include <string.h>

#include "server/base/duration.h"

#define SCHEDULE_HEAD "{\"RunInterval\":\""
#define SCHEDULE_MIDDLE "\",\"RunTimeout\":\""
#define SCHEDULE_TAIL "\"}"

enum { SCHEDULE_DURATION_BYTES = 28 }; /* The longest duration is "2562047h47m16.854775807s". */

struct slice check_schedule_format(int64_t interval_ns, int64_t timeout_ns,
                                   char out[CHECK_SCHEDULE_BYTES])
{
    char interval[SCHEDULE_DURATION_BYTES], timeout[SCHEDULE_DURATION_BYTES] = "";

    out[0] = '\0';
    if (timeout_ns > 0) {
        duration_format(timeout_ns, timeout, sizeof(timeout));
    }
    if (interval_ns > 0) {
        duration_format(interval_ns, interval, sizeof(interval));
        (void)snprintf(out, CHECK_SCHEDULE_BYTES,
                       SCHEDULE_HEAD "%s" SCHEDULE_MIDDLE "%s" SCHEDULE_TAIL, interval, timeout);
    }
    return slice_from_text(out);
}

/* Removes the characters of a duration from the start of `*rest`, and returns them. */
static struct slice schedule_take_duration(struct slice *rest)
{
    static const char allowed[] = "0123456789.hmns";
    const char *start = rest->data;

    while (rest->size > 0) {
        const bool plain = memchr(allowed, rest->data[0], sizeof(allowed) - 1) != NULL;

        if (!slice_take_prefix(rest,
                               plain ? slice_from(rest->data, 1) : SLICE_LITERAL("\xc2\xb5"))) {
            break;
        }
    }
    return slice_from(start, (size_t)(rest->data - start));
}

bool check_schedule_parse(struct slice definition, struct check_schedule *out)
{
    struct check_schedule schedule;

    if (definition.size >= CHECK_SCHEDULE_BYTES ||
        !slice_take_prefix(&definition, SLICE_LITERAL(SCHEDULE_HEAD))) {
        return false;
    }
    schedule.interval = schedule_take_duration(&definition);
    if (!slice_take_prefix(&definition, SLICE_LITERAL(SCHEDULE_MIDDLE))) {
        return false;
    }
    schedule.timeout = schedule_take_duration(&definition);
    if (!slice_equal(definition, SLICE_LITERAL(SCHEDULE_TAIL))) {
        return false;
    }
    *out = schedule;
    return true;
}

bool check_schedule_is_all(struct slice definition)
{
    struct check_schedule schedule;

    return definition.size == 0 || check_schedule_parse(definition, &schedule);
}
