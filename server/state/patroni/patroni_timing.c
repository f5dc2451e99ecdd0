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
#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_read.h"

enum {
    RETRY_PAUSE_MS_MAX = 1800, /* a delay of 1 s, and a jitter of up to 0.8 s */
    SPREAD_MS = 700,           /* The withdrawal must reach all agents before the demotion. */
    CYCLE_SLACK_MS = 2500,     /* A healthy primary's renewal can be this late. */
    DATE_BYTES_MAX = 40,
    CONFIG_BYTES_MAX = 64 * 1024, /* A larger key is not read, because that happens often. */
};

struct patroni_timing patroni_timing_of(struct slice text, uint64_t version)
{
    const struct patroni_config config = patroni_config_parse(text);
    const struct patroni_timeouts timeouts = patroni_config_timeouts(&config, version);
    const uint32_t span_ms = timeouts.loop_wait_ms + timeouts.retry_ms;
    /* A short retry_timeout must still leave time for a cycle that is merely late. */
    const uint32_t early_ms =
        (uint32_t)min_u64(RETRY_PAUSE_MS_MAX + SPREAD_MS, timeouts.retry_ms / 2);
    /* A request gets a third of retry_timeout (set_read_timeout in dcs/consul.py). The member that
     * sends it may be too old to raise a short one. */
    const uint64_t retry_s = min_u64(timeouts.retry_ms / MS_PER_S, (uint64_t)config.retry_s);

    if (timeouts.unclear) {
        return (struct patroni_timing){.loop_wait_ms = timeouts.loop_wait_ms,
                                       .withdrawal_ms = span_ms - early_ms};
    }
    /* A standby leader is in recovery already, so Patroni leaves it running. */
    return (struct patroni_timing){.demotes = text.size > 0 && config.failsafe == TRISTATE_NO &&
                                              config.paused == TRISTATE_NO &&
                                              config.standby == TRISTATE_NO,
                                   .loop_wait_ms = timeouts.loop_wait_ms,
                                   .request_ms = (uint32_t)(retry_s * MS_PER_S / 3),
                                   .withdrawal_ms = span_ms - early_ms};
}

struct patroni_timing patroni_timing_find(struct store_txn *txn, struct slice leader_key)
{
    struct kv_entry config;
    struct slice prefix;
    const bool found = patroni_leader_key(leader_key, &prefix) &&
                       patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
                       config.value.size <= CONFIG_BYTES_MAX;

    return found ? patroni_timing_of(config.value, patroni_holder_version(txn, prefix))
                 : patroni_timing_of(SLICE_EMPTY, 0);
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
    const struct patroni_report report = patroni_report_parse(body);
    const uint64_t seen_s = report.dcs_last_seen_s;
    char text[DATE_BYTES_MAX];
    struct tm parts = {0};

    if (seen_s == 0 || report.paused != TRISTATE_NO || report.failsafe_active ||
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
