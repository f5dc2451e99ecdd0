/* Keeps no state of its own. The journal says whether a period without commits is open, so a new
 * leader ends the period that its predecessor has begun. */

#include "server/daemon/server/server_commits.h"

#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"

/* Notes that commits have been blocked since the Unix time `since_ms`, with the reason. */
static void commits_note_blocked(struct server_report *report, struct slice leader_key,
                                 uint64_t since_ms)
{
    struct buffer json = {0};

    if (patroni_scan_render(&report->scan, leader_key, &json) != STORE_OK) {
        buffer_deinit(&json);
        return;
    }
    json_t *cluster = json_loadb(json.data, json.size, JSON_ALLOW_NUL, NULL);
    const json_t *commits = json_object_get(json_object_get(cluster, "Prediction"), "Commits");
    const struct journal_entry note = {
        .kind = JOURNAL_COMMITS_BLOCKED,
        .since_ms = since_ms,
        .text = {[JOURNAL_KEY] = leader_key,
                 [JOURNAL_NODE] = json_get_slice(cluster, "HolderNode"),
                 [JOURNAL_STATUS] = json_get_slice(commits, "Reason"),
                 [JOURNAL_DETAIL] = json_get_slice(commits, "Summary")}};

    if (cluster != NULL) {
        consensus_note(report->consensus, &note);
    }
    json_decref(cluster);
    buffer_deinit(&json);
}

bool server_commits_follow(struct server_report *report, struct slice leader_key,
                           const struct patroni_health *health)
{
    const json_t *record = history_find(&report->history, leader_key);
    const json_t *open = history_open_block(record);
    const uint64_t seen_ms = health->since_ms[PATRONI_STATE_NO_COMMITS];
    const bool blocked = seen_ms != 0 && !health->has[PATRONI_NO_PRIMARY];

    if (blocked == (open != NULL) || report->scan.view.outdated ||
        report->config->disable_journal || leader_key.size >= JOURNAL_TEXT_BYTES_MAX ||
        consensus_feature_level(report->consensus) < FEATURE_LEVEL_0_8) {
        return false;
    }
    if (!blocked) {
        const char *outcome = patroni_outcome_names[health->outcomes[PATRONI_COMMITS]];
        const struct journal_entry note = {.kind = JOURNAL_COMMITS_UNBLOCKED,
                                           .text = {[JOURNAL_KEY] = leader_key,
                                                    [JOURNAL_NODE] = json_get_slice(open, "Node"),
                                                    [JOURNAL_STATUS] = slice_from_text(outcome)}};

        consensus_note(report->consensus, &note);
        return true;
    }
    const uint64_t now_ms = wall_now_ms();
    uint64_t since_ms = now_ms - duration_since_ms(seen_ms, report->scan.view.now_ms);

    /* The time before the holder took the lock belongs to the change of primary. */
    if (since_ms < json_get_u64(record, "Acquired")) {
        since_ms = json_get_u64(record, "Acquired");
    }
    if (duration_since_ms(since_ms, now_ms) >= PATRONI_OUTAGE_MS) {
        commits_note_blocked(report, leader_key, since_ms);
    }
    return true;
}
