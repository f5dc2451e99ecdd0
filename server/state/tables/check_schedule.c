/* Formats and parses the stored interval and timeout of a check. */

#include "server/state/tables/check_schedule.h"

#include <stdio.h>
#include <string.h>

#include "kv/util/ascii.h"
#include "server/base/duration.h"

#define SCHEDULE_HEAD "{\"RunInterval\":\""
#define SCHEDULE_MIDDLE "\",\"RunTimeout\":\""
#define SCHEDULE_TAIL "\"}"
/* A Definition that a client has registered is never stored with its members in this order. */
#define NAMED_HEAD "{\"TLSServerName\":\""
#define NAMED_INTERVAL "\",\"Interval\":\""
#define NAMED_TIMEOUT "\",\"Timeout\":\""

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

static bool name_is_plain(struct slice name)
{
    for (size_t i = 0; i < name.size; i++) {
        const char c = slice_lower(name.data[i]);

        if (!ascii_is_digit(c) && (c < 'a' || c > 'z') && (c == '\0' || !strchr("-._:", c))) {
            return false;
        }
    }
    return name.size > 0 && name.size <= CHECK_SCHEDULE_NAME_BYTES_MAX;
}

struct slice check_schedule_format_named(int64_t interval_ns, int64_t timeout_ns,
                                         struct slice tls_server_name,
                                         char out[CHECK_SCHEDULE_BYTES])
{
    char interval[SCHEDULE_DURATION_BYTES], timeout[SCHEDULE_DURATION_BYTES];

    if (interval_ns <= 0 || !name_is_plain(tls_server_name)) {
        return check_schedule_format(interval_ns, timeout_ns, out);
    }
    duration_format(interval_ns, interval, sizeof(interval));
    duration_format(timeout_ns > 0 ? timeout_ns : 0, timeout, sizeof(timeout));
    (void)snprintf(out, CHECK_SCHEDULE_BYTES,
                   NAMED_HEAD "%.*s" NAMED_INTERVAL "%s" NAMED_TIMEOUT "%s" SCHEDULE_TAIL,
                   (int)tls_server_name.size, tls_server_name.data, interval, timeout);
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

/* Removes all that precedes the interval from `*rest`. Returns false if it has neither form. */
static bool schedule_take_head(struct slice *rest, struct slice *name)
{
    *name = SLICE_EMPTY;
    if (!slice_take_prefix(rest, SLICE_LITERAL(NAMED_HEAD))) {
        return slice_take_prefix(rest, SLICE_LITERAL(SCHEDULE_HEAD));
    }
    *name = slice_before(*rest, '"');
    return name_is_plain(*name) && slice_take_prefix(rest, *name) &&
           slice_take_prefix(rest, SLICE_LITERAL(NAMED_INTERVAL));
}

bool check_schedule_parse(struct slice definition, struct check_schedule *out)
{
    struct check_schedule schedule;

    if (!schedule_take_head(&definition, &schedule.tls_server_name) ||
        definition.size > 2 * SCHEDULE_DURATION_BYTES + sizeof(SCHEDULE_MIDDLE SCHEDULE_TAIL)) {
        return false;
    }
    const bool named = schedule.tls_server_name.size > 0;

    schedule.interval = schedule_take_duration(&definition);
    if (!slice_take_prefix(&definition, slice_from_text(named ? NAMED_TIMEOUT : SCHEDULE_MIDDLE))) {
        return false;
    }
    schedule.timeout = schedule_take_duration(&definition);
    if (named && slice_equal(schedule.timeout, SLICE_LITERAL("0s"))) {
        schedule.timeout = SLICE_EMPTY;
    }
    if (!slice_equal(definition, SLICE_LITERAL(SCHEDULE_TAIL))) {
        return false;
    }
    *out = schedule;
    return true;
}

struct slice check_schedule_server_name(struct slice definition)
{
    struct check_schedule schedule;

    return check_schedule_parse(definition, &schedule) ? schedule.tls_server_name : SLICE_EMPTY;
}

bool check_schedule_is_all(struct slice definition)
{
    struct check_schedule schedule;

    return definition.size == 0 || check_schedule_parse(definition, &schedule);
}
