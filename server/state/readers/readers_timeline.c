/* Compares a replica's timeline and position with the history of its cluster.
 *
 * An earlier timeline alone proves nothing, because every replica is on one for a moment after a
 * failover. Such a replica has stopped at or before the position where that timeline ended. A
 * timeline is abandoned for a replica in these cases:
 * 1. A recovery to a target has ended that timeline or a later one. The position does not count,
 *    because the last report of a replica that was away can be older than its data.
 * 2. The history has passed over that timeline.
 * 3. The replica has WAL beyond the end of that timeline. The holder's position on a later timeline
 *    is such a bound too. It is the only one in a standby cluster. */

#include "server/state/readers/readers_timeline.h"

#include "kv/catalog/catalog_subset.h"
#include "kv/util/macros.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/feature_level.h"

enum {
    REPORT_BYTES_MAX = 16 * 1024, /* A larger member key or output of a check is not read. */
    HISTORY_BYTES_MAX = 8 * 1024, /* The end of the history has about 70 timelines. */
};

/* --- the members' reports --- */

/* Reads a member key, or a response of Patroni's REST API. */
static struct readers_position position_parse(struct slice report)
{
    enum { TIMELINE, WRITTEN, REPLAYED, XLOG, FIELDS };
    static const char *const names[FIELDS] = {"timeline", "xlog_location", "replay_lsn", "xlog"};
    struct slice values[FIELDS];

    if (report.size > REPORT_BYTES_MAX || !patroni_json_read(report, names, values, FIELDS)) {
        return (struct readers_position){0};
    }
    if (values[XLOG].size > 0) {
        values[WRITTEN] = patroni_json_get(values[XLOG], "received_location");
        values[REPLAYED] = patroni_json_get(values[XLOG], "replayed_location");
    }
    return (struct readers_position){.timeline = patroni_json_number(values[TIMELINE]),
                                     .written = patroni_json_number(values[WRITTEN]),
                                     .replayed = patroni_json_number(values[REPLAYED])};
}

/* A check can pass before the member has written its key, as when its host returns. */
static struct readers_position position_of(struct store_txn *txn, struct slice prefix,
                                           const struct primary_tie *tie)
{
    struct readers_position position = {0};
    struct patroni_member member;
    struct catalog_subset checks;
    struct catalog_check check;

    if (patroni_member_find(txn, prefix, tie->member, &member)) {
        position = position_parse(member.value);
    }
    catalog_subset_of_service(&checks, txn, tie->node, tie->service_id);
    while (position.timeline == 0 && catalog_subset_next(&checks, &check)) {
        position = position_parse(patroni_check_body(check.output));
    }
    catalog_subset_end(&checks);
    return position;
}

/* A healthy replica can have received a part of a record that the new primary has discarded. */
static bool position_is_beyond(const struct readers_position *position, uint64_t end)
{
    return end > 0 && (position->replayed > end ||
                       patroni_replay_is_due((struct patroni_replay){position->written, end}));
}

/* --- the history --- */

/* A line of PostgreSQL's history file, which Patroni copies as [TIMELINE, END, REASON, ...]. */
struct line {
    uint64_t timeline, end;
    bool at_target; /* A recovery to a target has ended the timeline. */
};

/* Takes the next line. Returns false at the end, or if the line is malformed. */
static bool line_next(struct slice *history, struct line *out)
{
    /* These are from getRecoveryStopReason in PostgreSQL's xlogrecovery.c, and never translated. */
    static const char *const targets[] = {"before ", "after ", "at restore point ",
                                          "reached consistency"};
    struct slice fields, timeline, end, reason;

    if (!patroni_json_next(history, &fields) || !patroni_json_next(&fields, &timeline) ||
        !patroni_json_next(&fields, &end) || !patroni_json_next(&fields, &reason)) {
        return false;
    }
    *out = (struct line){patroni_json_number(timeline), patroni_json_number(end), false};
    for (size_t i = 0; i < ARRAY_COUNT(targets); i++) {
        out->at_target |=
            slice_starts_with(patroni_json_escaped(reason), slice_from_text(targets[i]));
    }
    return out->timeline > 0;
}

/* Returns the last lines, so that a long history does not slow every write of a member key. */
static struct slice history_tail(struct slice history)
{
    if (history.size <= HISTORY_BYTES_MAX) {
        return history;
    }
    const char *end = history.data + history.size;
    const char *gap = memmem(end - HISTORY_BYTES_MAX, HISTORY_BYTES_MAX, "],[", strlen("],["));

    return gap == NULL ? SLICE_EMPTY : slice_from(gap + 1, (size_t)(end - gap - 1));
}

/* `position` is not on the holder's timeline or a later one. */
static bool history_abandons(const struct readers_lineage *lineage,
                             const struct readers_position *position)
{
    struct line last = {0}, line;

    for (struct slice rest = lineage->history; line_next(&rest, &line); last = line) {
        const bool passed_over = last.timeline > 0 && last.timeline < position->timeline &&
                                 position->timeline < line.timeline;

        if (passed_over || (line.timeline >= position->timeline &&
                            (line.at_target || position_is_beyond(position, line.end)))) {
            return true;
        }
    }
    /* The holder's timeline follows the last line, so a recovery has passed over those between. */
    return last.at_target && lineage->history_is_current;
}

/* --- the cluster --- */

struct readers_lineage readers_lineage_read(struct store_txn *txn, struct slice leader_key,
                                            struct slice holder)
{
    struct readers_lineage lineage = {.prefix = SLICE_EMPTY, .history = SLICE_EMPTY};
    struct patroni_member member;
    struct kv_entry history, config;
    struct slice prefix;

    if (feature_level_get(txn) < FEATURE_LEVEL_1_4 || !patroni_leader_key(leader_key, &prefix)) {
        return lineage;
    }
    lineage.prefix = prefix;
    if (holder.size > 0 && patroni_member_find(txn, prefix, holder, &member)) {
        lineage.holder = position_parse(member.value);
        /* A new primary can report its timeline before it writes the history. It does the latter
         * before its key loses this field (run_cycle in Patroni's ha.py). */
        lineage.history_is_current =
            lineage.holder.timeline > 0 && patroni_member_leads(member.value) &&
            patroni_json_get(member.value, "checkpoint_after_promote").size == 0;
    }
    /* A standby leader writes no history, so the key would be that of an earlier promotion. */
    if (patroni_find(txn, prefix, PATRONI_HISTORY, SLICE_EMPTY, &history) &&
        !(patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
          patroni_is_standby_cluster_at(config.value, FEATURE_LEVEL_1_4))) {
        lineage.history = history_tail(history.value);
    }
    return lineage;
}

enum readers_branch readers_branch_of(struct store_txn *txn, const struct readers_lineage *lineage,
                                      const struct primary_tie *tie)
{
    const struct readers_position *holder = &lineage->holder;

    if (lineage->prefix.size == 0) {
        return READERS_BRANCH_UNKNOWN;
    }
    const struct readers_position position = position_of(txn, lineage->prefix, tie);

    /* A healthy replica can report a new timeline before the holder does. */
    if (position.timeline == 0 || (holder->timeline > 0 && position.timeline > holder->timeline)) {
        return READERS_BRANCH_UNKNOWN;
    }
    if (position.timeline == holder->timeline) {
        return READERS_BRANCH_CURRENT;
    }
    if (history_abandons(lineage, &position) ||
        (holder->timeline > 0 && position_is_beyond(&position, holder->written))) {
        return READERS_BRANCH_ABANDONED;
    }
    return READERS_BRANCH_UNKNOWN;
}
