/* Patroni's next cycle begins loop_wait after its last contact with the servers. It then repeats a
 * failed request until retry_timeout would pass during the next pause, and demotes the primary
 * (Retry in utils.py, and _handle_dcs_error in ha.py).
 *
 * The demotion falls between 1.8 s before loop_wait + retry_timeout and a few seconds after it,
 * counted from the last renewal. An agent in doubt goes by dcs_last_seen and the header Date in
 * the holder's response. That must show a missed cycle, and neither a pause nor an active
 * failsafe_mode. Both times are whole seconds, so the agent can be 1.5 s early. */

#include "server/state/patroni/patroni_timing.h"

#include <time.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"

enum {
    SETTING_S_DEFAULT = 10, /* of both loop_wait and retry_timeout */
    TTL_S_DEFAULT = 30,
    TTL_S_MIN = 20,
    SETTING_S_MAX = 24 * 60 * 60,
    RETRY_PAUSE_MS_MAX = 1800, /* a delay of 1 s, and a jitter of up to 0.8 s */
    SPREAD_MS = 700,           /* The withdrawal must reach all agents before the demotion. */
    CYCLE_SLACK_MS = 2500,     /* A healthy primary's renewal can be this late. */
    FAILSAFE_MS = 2000,        /* the timeout of the requests to the other members */
    DATE_BYTES_MAX = 40,
    CONFIG_BYTES_MAX = 64 * 1024, /* A larger key is not read, because that happens often. */
};

static uint32_t setting_ms(struct slice config, const char *name)
{
    const uint64_t seconds = patroni_json_number(patroni_json_get(config, name));

    return (uint32_t)((seconds == 0 ? SETTING_S_DEFAULT : min_u64(seconds, SETTING_S_MAX)) *
                      MS_PER_S);
}

/* A request gets a third of retry_timeout, which Patroni lowers until it fits twice into ttl
 * (set_read_timeout in dcs/consul.py, and _validate_and_adjust_timeouts in config.py). */
static uint32_t request_ms(struct slice config, uint32_t retry_ms)
{
    const uint64_t ttl_s = patroni_json_number(patroni_json_get(config, "ttl"));
    const uint64_t retry_s_max = (max_u64(ttl_s == 0 ? TTL_S_DEFAULT : ttl_s, TTL_S_MIN) - 1) / 2;

    return (uint32_t)(min_u64(retry_ms / MS_PER_S, retry_s_max) * MS_PER_S / 3);
}

struct patroni_timing patroni_timing_of(struct slice config)
{
    const uint32_t loop_wait_ms = setting_ms(config, "loop_wait");
    const uint32_t retry_ms = setting_ms(config, "retry_timeout");
    /* A short retry_timeout must still leave time for a cycle that is merely late. */
    const uint32_t early_ms = (uint32_t)min_u64(RETRY_PAUSE_MS_MAX + SPREAD_MS, retry_ms / 2);
    const bool failsafe =
        patroni_json_is(patroni_json_get(config, "failsafe_mode"), PATRONI_JSON_YES);

    /* A standby leader is in recovery already, so Patroni leaves it running. */
    return (struct patroni_timing){
        .demotes = patroni_json_is_object(config) && !failsafe && !patroni_is_paused(config) &&
                   !patroni_is_standby_cluster(config),
        .loop_wait_ms = loop_wait_ms,
        .demotion_ms = loop_wait_ms + retry_ms + (failsafe ? FAILSAFE_MS : 0),
        .request_ms = request_ms(config, retry_ms),
        .withdrawal_ms = loop_wait_ms + retry_ms - early_ms};
}

struct patroni_timing patroni_timing_find(struct store_txn *txn, struct slice leader_key)
{
    struct kv_entry config;
    struct slice prefix;
    const bool found = patroni_leader_key(leader_key, &prefix) &&
                       patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
                       config.value.size <= CONFIG_BYTES_MAX;
    struct patroni_timing timing = patroni_timing_of(found ? config.value : SLICE_EMPTY);

    timing.config_index = found ? config.modify_index : 0;
    return timing;
}

uint64_t patroni_withdrawal_ms(const struct patroni_timing *timing, uint64_t gap_ms)
{
    /* A late renewal does not postpone the next cycle. The gap may have another cause, though, so a
     * healthy primary must still have time for its next renewal. */
    const uint64_t late_ms =
        min_u64(duration_since_ms(timing->loop_wait_ms, gap_ms), timing->loop_wait_ms);
    const uint64_t spare_ms =
        duration_since_ms((uint64_t)timing->loop_wait_ms + CYCLE_SLACK_MS, timing->withdrawal_ms);

    return timing->withdrawal_ms - min_u64(late_ms, spare_ms);
}

uint64_t patroni_isolation_ms(struct slice body, struct slice date)
{
    const uint64_t seen_s = patroni_json_number(patroni_json_get(body, "dcs_last_seen"));
    char text[DATE_BYTES_MAX];
    struct tm parts = {0};

    if (seen_s == 0 || patroni_is_paused(body) ||
        patroni_json_truthy(patroni_json_get(body, "failsafe_mode_is_active")) ||
        !slice_copy_text(date, text, sizeof(text)) ||
        strptime(text, "%a, %d %b %Y %H:%M:%S GMT", &parts) == NULL) {
        return 0;
    }
    const time_t date_s = timegm(&parts);

    return date_s > 0 && (uint64_t)date_s > seen_s ? ((uint64_t)date_s - seen_s) * MS_PER_S : 0;
}

bool patroni_demotion_is_due(const struct patroni_timing *timing, uint64_t isolation_ms,
                             uint64_t elapsed_ms)
{
    /* The response itself must show a missed cycle, or a healthy primary would lose its name
     * between two requests of a large site. Both of its times are rounded down to seconds. */
    return timing->demotes && isolation_ms > (uint64_t)timing->loop_wait_ms + MS_PER_S &&
           isolation_ms + MS_PER_S / 2 + elapsed_ms >= timing->withdrawal_ms;
}
