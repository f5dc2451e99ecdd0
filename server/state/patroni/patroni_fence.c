#include "server/state/patroni/patroni_fence.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_json.h"

enum patroni_fence_choice patroni_fence_setting(struct slice config, uint32_t *delay_ms)
{
    if (!patroni_json_is_object(config)) {
        return PATRONI_FENCE_BAD_CONFIG;
    }
    const struct slice value =
        patroni_json_get(patroni_json_get(config, "proconsul"), "early_failover");
    const uint32_t ms = patroni_json_thousandths(value);

    if (value.size == 0 || patroni_json_is(value, PATRONI_JSON_NO)) {
        return PATRONI_FENCE_UNSET;
    }
    if (ms < PATRONI_FENCE_DELAY_MS_MIN || ms > PATRONI_FENCE_DELAY_MS_MAX) {
        return PATRONI_FENCE_BAD_DELAY;
    }
    *delay_ms = ms;
    return PATRONI_FENCE_SHORT;
}

struct patroni_fence_settings patroni_fence_settings(const struct patroni_config *config,
                                                     uint64_t version)
{
    const struct patroni_timeouts timeouts = patroni_config_timeouts(config, version);
    struct patroni_fence_settings out = {
        .off =
            config->malformed || config->paused != TRISTATE_NO || config->failsafe != TRISTATE_YES,
        .choice = PATRONI_FENCE_UNSET,
        .long_ms = PATRONI_FENCE_DELAY_MS_MIN,
    };

    if (timeouts.ttl_ms > (uint64_t)timeouts.loop_wait_ms + out.long_ms) {
        out.long_ms = timeouts.ttl_ms - timeouts.loop_wait_ms;
    }
    if (config->text.size > 0) {
        out.choice = patroni_fence_setting(config->text, &out.setting_ms);
    }
    if (out.choice != PATRONI_FENCE_SHORT) {
        return out;
    }
    if (timeouts.unclear) {
        out.choice = PATRONI_FENCE_BAD_CONFIG;
    } else if (out.setting_ms >= out.long_ms) {
        out.choice = PATRONI_FENCE_NOT_SHORTER;
    } else if (!patroni_config_is_synchronous(config)) {
        out.choice = PATRONI_FENCE_ASYNCHRONOUS;
    }
    return out;
}

/* Returns 0 unless `value` is a positive number that leaves room for sums. */
static uint64_t positive(struct slice value)
{
    const uint64_t number = patroni_json_number(value);

    return number <= INT64_MAX / 4 ? number : 0;
}

struct patroni_fence_record patroni_fence_record_parse(struct slice text)
{
    enum { MEMBER, TENURE, STAMP, DELAY, EARLY, LISTED, SILENT, FIELDS };
    static const char *const names[FIELDS] = {"member", "tenure", "stamp", "delay_ms",
                                              "early",  "listed", "silent"};
    struct slice values[FIELDS];

    if (text.size == 0) {
        return (struct patroni_fence_record){0};
    }
    if (!patroni_json_read(text, names, values, FIELDS) ||
        patroni_json_escaped(values[MEMBER]).size == 0 || positive(values[TENURE]) == 0 ||
        positive(values[DELAY]) < PATRONI_FENCE_DELAY_MS_MIN ||
        positive(values[DELAY]) > UINT32_MAX) {
        return (struct patroni_fence_record){.exists = true, .malformed = true};
    }
    return (struct patroni_fence_record){.exists = true,
                                         .member_escaped = patroni_json_escaped(values[MEMBER]),
                                         .tenure = positive(values[TENURE]),
                                         .stamp_ms = positive(values[STAMP]),
                                         .delay_ms = (uint32_t)positive(values[DELAY]),
                                         .early = patroni_json_is(values[EARLY], "true"),
                                         .listed = values[LISTED],
                                         .silent = values[SILENT]};
}

bool patroni_fence_next_name(struct slice *list, struct slice *escaped)
{
    struct slice element;

    while (patroni_json_next(list, &element)) {
        *escaped = patroni_json_escaped(element);
        if (escaped->size > 0) {
            return true;
        }
    }
    return false;
}

static const char *const end_names[] = {
    [PATRONI_FENCE_END_UNKNOWN] = "unknown",     [PATRONI_FENCE_END_LEASE] = "lease",
    [PATRONI_FENCE_END_SUCCEEDED] = "succeeded", [PATRONI_FENCE_END_ABANDONED] = "abandoned",
    [PATRONI_FENCE_END_DEMOTED] = "demoted",     [PATRONI_FENCE_END_OFF] = "off",
    [PATRONI_FENCE_END_WITHDRAWN] = "withdrawn",
};

const char *patroni_fence_end_name(enum patroni_fence_end reason)
{
    return end_names[reason];
}

bool patroni_fence_end_is_stop(enum patroni_fence_end reason)
{
    return reason == PATRONI_FENCE_END_LEASE || reason == PATRONI_FENCE_END_SUCCEEDED ||
           reason == PATRONI_FENCE_END_ABANDONED;
}

bool patroni_fence_end_is_confirmed(enum patroni_fence_end reason)
{
    return patroni_fence_end_is_stop(reason) || reason == PATRONI_FENCE_END_DEMOTED;
}

struct patroni_fence_report patroni_fence_report_parse(struct slice text)
{
    enum { TENURE, REASON, TIME, FIELDS };
    static const char *const names[FIELDS] = {"tenure", "reason", "time_ms"};
    struct slice values[FIELDS];

    if (!patroni_json_read(text, names, values, FIELDS) || positive(values[TENURE]) == 0) {
        return (struct patroni_fence_report){0};
    }
    struct patroni_fence_report report = {.tenure = positive(values[TENURE]),
                                          .time_ms = positive(values[TIME])};

    for (size_t i = 0; i < ARRAY_COUNT(end_names); i++) {
        if (patroni_json_equals(values[REASON], slice_from_text(end_names[i]))) {
            report.reason = (enum patroni_fence_end)i;
        }
    }
    return report;
}
