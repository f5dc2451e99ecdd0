/* Gives each replica a level. Only the primary's positions in the key "status" are the measure, so
 * a replica that reports a false position affects no other. The age of a position is the time since
 * this server first saw it, which needs no synchronized clocks and is 0 on an idle primary. */

#include "server/cluster/patroni/patroni_lag.h"

#include "kv/util/hash.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_json.h"

enum { LIMIT_MS_MIN = 1000, LIMIT_MS_MAX = 24 * 3600 * MS_PER_S };

struct evaluation {
    const struct patroni_lag_input *input;
    struct patroni_lag_history *history;
    struct patroni_source source;
    uint64_t now_ms, limit_ms;
    uint64_t cycle_ms; /* A member reports a change within this time. */
    uint64_t span_ms;  /* the longer of the limit and a cycle */
    uint64_t *expires_ms;
};

/* --- the setting --- */

/* Accepts seconds, as in Patroni's own settings, and the units of PostgreSQL and of Consul. Returns
 * 0 for anything else. */
static double limit_parse_ms(struct slice value)
{
    const struct slice text = patroni_json_text(value);
    struct errmsg ignored;
    int64_t ns;

    if (duration_parse(text, &ns, &ignored)) {
        return (double)ns / NS_PER_MS;
    }
    if (text.size > 0 && slice_lower(text.data[text.size - 1]) >= 'a') {
        return patroni_json_milliseconds(value);
    }
    return (double)patroni_json_number(value) * MS_PER_S;
}

bool patroni_lag_limit(struct slice config, uint64_t *limit_ms)
{
    const struct slice value =
        patroni_json_find(patroni_json_find(config, "proconsul"), "max_replica_lag");

    *limit_ms = PATRONI_LAG_DEFAULT_MS;
    if (value.size == 0) {
        return true;
    }
    /* YAML turns `off` into false. */
    if (patroni_json_is(value, "off false")) {
        *limit_ms = 0;
        return true;
    }
    const double ms = limit_parse_ms(value);

    if (ms >= LIMIT_MS_MIN && ms <= LIMIT_MS_MAX) {
        *limit_ms = (uint64_t)ms;
        return true;
    }
    return false;
}

/* --- the primary's positions --- */

/* Returns true once more than `span_ms` has passed since `since_ms`. */
static bool has_lasted(const struct evaluation *run, uint64_t since_ms, uint64_t span_ms)
{
    return patroni_is_over(since_ms + span_ms + 1, run->now_ms, run->expires_ms);
}

static void history_follow_holder(const struct evaluation *run)
{
    struct patroni_lag_history *history = run->history;
    const uint64_t holder = hash_slice(HASH_INITIAL, run->input->facts->holder);

    if (holder == history->holder) {
        return;
    }
    history->holder = holder;
    history->holder_ms = run->now_ms;
    history->position_count = 0;
    for (size_t i = 0; i < READERS_MEMBERS_MAX; i++) {
        history->replicas[i].disconnected_ms = history->replicas[i].cleared_ms = 0;
    }
}

/* The positions are spaced so that they cover twice the span. */
static void history_add_position(const struct evaluation *run)
{
    struct patroni_lag_history *history = run->history;
    struct patroni_lag_position *positions = history->positions;
    const uint64_t bytes =
        patroni_json_number(patroni_json_find(run->input->facts->status, "optime"));

    /* After a failover that has lost WAL, no replica needs to reach the earlier positions. */
    if (history->position_count > 0 && bytes < positions[history->position_count - 1].bytes) {
        history->position_count = 0;
    }
    if (bytes == 0) {
        return;
    }
    if (history->position_count > 0) {
        const struct patroni_lag_position *last = &positions[history->position_count - 1];

        if (bytes == last->bytes ||
            !has_lasted(run, last->seen_ms, 2 * run->span_ms / PATRONI_LAG_POSITIONS)) {
            return;
        }
    }
    if (history->position_count == PATRONI_LAG_POSITIONS) {
        history->position_count--;
        memmove(positions, positions + 1, history->position_count * sizeof(*positions));
    }
    positions[history->position_count++] = (struct patroni_lag_position){bytes, run->now_ms};
}

/* Returns when the first position beyond `bytes` was seen, or 0 if there is none. */
static uint64_t lacks_since(const struct evaluation *run, uint64_t bytes)
{
    for (size_t i = 0; i < run->history->position_count; i++) {
        if (run->history->positions[i].bytes > bytes) {
            return run->history->positions[i].seen_ms;
        }
    }
    return 0;
}

/* --- one replica --- */

/* Returns the member's history. A new member replaces the one that was seen least recently. */
static struct patroni_lag_replica *replica_find(const struct evaluation *run, struct slice name)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, name);
    struct patroni_lag_replica *oldest = &run->history->replicas[0];

    for (size_t i = 0; i < READERS_MEMBERS_MAX; i++) {
        struct patroni_lag_replica *replica = &run->history->replicas[i];

        if (replica->name == hash) {
            return replica;
        }
        if (replica->seen_ms < oldest->seen_ms) {
            oldest = replica;
        }
    }
    *oldest = (struct patroni_lag_replica){.name = hash};
    return oldest;
}

/* A member keeps what it has last reported when its key expires. */
static void replica_observe(const struct evaluation *run, const struct patroni_member_facts *report,
                            const struct patroni_replication *replication,
                            struct patroni_lag_replica *replica)
{
    const struct patroni_observation seen = patroni_replay_of(report);

    replica->seen_ms = run->now_ms;
    if (replication->position > 0 && report->value_index != replica->position_index) {
        replica->position = replication->position;
        replica->position_index = report->value_index;
        replica->position_ms = run->now_ms;
    }
    if (report->value.size > 0) {
        replica->indirect = replication->cascading || replication->nostream;
    }
    if (replication->timeline > 0 || patroni_member_replicates(report->value)) {
        replica->timeline = replication->timeline;
    }
    if (seen.replay_index > replica->replay_index) {
        replica->replay_index = seen.replay_index;
        replica->replay_ms = run->now_ms;
    }
    replica->waiting_at = 0;
    /* When a check gets no response, the older output of another check takes its place. */
    if (seen.replay_index == replica->replay_index && patroni_replay_is_due(seen.replay)) {
        replica->waiting_at = seen.replay.replayed;
    }
}

static bool has_old_timeline(const struct evaluation *run, uint64_t timeline)
{
    return timeline > 0 && timeline < run->source.timeline;
}

static bool has_later_timeline(const struct evaluation *run, uint64_t timeline)
{
    return run->source.timeline > 0 && timeline > run->source.timeline;
}

static bool replica_is_disconnected(const struct evaluation *run,
                                    const struct patroni_member_facts *report,
                                    const struct patroni_replication *replication,
                                    const struct patroni_lag_replica *replica)
{
    if (patroni_member_replicates(report->value)) {
        /* With the tag nostream, a replica is meant to read the WAL archive instead. */
        return replication->disconnected && !replication->nostream;
    }
    /* Only the primary's check is left. Consul's agents send its output minutes late, so a replica
     * that has passed the position in that output may have connected since. */
    return replication->listed == PATRONI_NO && !replica->indirect &&
           (replica->position <= run->source.senders_position ||
            has_old_timeline(run, replica->timeline) || has_later_timeline(run, replica->timeline));
}

/* No agent sends another output while all is well, so a report counts for only one cycle. */
static bool replica_replays_late(const struct evaluation *run,
                                 const struct patroni_lag_replica *replica)
{
    const uint64_t lacks_ms = lacks_since(run, replica->waiting_at);

    return replica->waiting_at > 0 && lacks_ms != 0 &&
           replica->replay_ms > lacks_ms + run->limit_ms &&
           !has_lasted(run, replica->replay_ms, run->cycle_ms);
}

/* Returns what the evidence says about the replica at present. */
static enum readers_reason replica_reason(const struct evaluation *run,
                                          const struct patroni_member_facts *report,
                                          const struct patroni_lag_replica *replica)
{
    const bool disconnected = replica->disconnected_ms != 0;
    uint64_t lacks_ms = lacks_since(run, replica->position);

    /* A running replica that has never stated a position gives no evidence. */
    if (replica->position == 0 && patroni_member_replicates(report->value)) {
        lacks_ms = 0;
    }
    if (disconnected && has_old_timeline(run, replica->timeline)) {
        return READERS_REASON_TIMELINE;
    }
    /* A member that was once promoted by hand has WAL of its own, so its position proves nothing.
     * A healthy replica can report a new timeline up to a cycle before the holder does. */
    if (disconnected && has_later_timeline(run, replica->timeline) &&
        has_lasted(run, replica->disconnected_ms, run->span_ms)) {
        return READERS_REASON_DISCONNECTED;
    }
    if (disconnected && lacks_ms != 0 &&
        (has_lasted(run, replica->disconnected_ms, run->limit_ms) ||
         has_lasted(run, lacks_ms, run->limit_ms))) {
        return READERS_REASON_DISCONNECTED;
    }
    /* A healthy replica needs up to a cycle to report a position. */
    if (lacks_ms != 0 && (replica->position_ms > lacks_ms + run->limit_ms ||
                          has_lasted(run, lacks_ms, run->span_ms))) {
        return READERS_REASON_BEHIND;
    }
    if (replica_replays_late(run, replica)) {
        return READERS_REASON_REPLAY;
    }
    return READERS_REASON_NONE;
}

/* Returns true if the replica lacks the oldest known position, whose true age is not known yet. */
static bool history_is_too_short(const struct evaluation *run,
                                 const struct patroni_lag_replica *replica)
{
    const struct patroni_lag_position *oldest = &run->history->positions[0];

    if (run->history->position_count == 0) {
        return false;
    }
    const bool lacks = replica->position < oldest->bytes ||
                       (replica->waiting_at > 0 && replica->waiting_at < oldest->bytes);

    return lacks && !has_lasted(run, oldest->seen_ms, run->span_ms);
}

/* --- the list --- */

static bool has_current_replica(const struct evaluation *run)
{
    const struct patroni_facts *facts = run->input->facts;

    for (size_t i = 0; i < facts->count; i++) {
        const struct patroni_member_facts *report = &facts->reports[i];

        if (patroni_member_replicates(report->value) &&
            !slice_equal(report->name, run->input->facts->holder) &&
            readers_lag_find(run->input->list, report->name).reason == READERS_REASON_NONE) {
            return true;
        }
    }
    return false;
}

/* Returns true if a replica's evidence has been better than its level for PATRONI_LAG_HOLD_MS. All
 * recovered replicas then return together, because the first could otherwise displace the rest. */
static bool hold_has_ended(const struct evaluation *run)
{
    const struct patroni_facts *facts = run->input->facts;

    for (size_t i = 0; i < facts->count; i++) {
        const uint64_t cleared_ms = replica_find(run, facts->reports[i].name)->cleared_ms;

        if (cleared_ms != 0 && has_lasted(run, cleared_ms, PATRONI_LAG_HOLD_MS)) {
            return true;
        }
    }
    return false;
}

/* Returns true if the members have had a cycle to report since the last disturbance. A change of
 * the holder's role or state is one, because the replicas must then connect again. */
static bool is_settled(const struct evaluation *run)
{
    const struct patroni_member_history holder =
        patroni_history_of(run->input->facts->history, run->input->facts->holder);

    return has_lasted(run, run->history->holder_ms, run->cycle_ms) &&
           has_lasted(run, holder.changed_ms, run->cycle_ms) &&
           has_lasted(run, run->input->disturbed_ms, run->cycle_ms);
}

/* Returns the element that the member at `index` of the facts should have in the list. */
static struct readers_lag replica_evaluate(const struct evaluation *run, size_t index)
{
    const struct patroni_member_facts *report = &run->input->facts->reports[index];
    const struct patroni_replication replication = patroni_replication_of(report, &run->source);
    struct patroni_lag_replica *replica = replica_find(run, report->name);
    struct readers_lag lag = readers_lag_find(run->input->list, report->name);

    replica_observe(run, report, &replication, replica);
    if (slice_equal(report->name, run->input->facts->holder)) {
        lag.reason = READERS_REASON_NONE;
        return lag;
    }
    if (!replica_is_disconnected(run, report, &replication, replica)) {
        replica->disconnected_ms = 0;
    } else if (replica->disconnected_ms == 0) {
        replica->disconnected_ms = run->now_ms;
    }
    const enum readers_reason reason = replica_reason(run, report, replica);
    const enum readers_level before = readers_level_of(lag.reason);
    const enum readers_level level = readers_level_of(reason);
    const bool improves = level < before && !history_is_too_short(run, replica);

    if (!improves) {
        replica->cleared_ms = 0;
    } else if (replica->cleared_ms == 0) {
        replica->cleared_ms = run->now_ms;
    }
    /* The reason otherwise stays with the level, so that mixed evidence causes no writes. */
    const bool worsens =
        level > before || (reason == READERS_REASON_TIMELINE && lag.reason != reason);

    if ((!worsens && !improves) || !is_settled(run)) {
        return lag;
    }
    if (improves && has_current_replica(run) && !hold_has_ended(run)) {
        return lag;
    }
    if (before == READERS_CURRENT) {
        lag.since_ms = run->input->wall_ms;
    }
    lag.reason = reason;
    return lag;
}

static bool facts_are_usable(const struct evaluation *run)
{
    const struct patroni_facts *facts = run->input->facts;

    for (size_t i = 0; i < facts->count; i++) {
        if (patroni_is_duplicate(facts, facts->reports[i].name, run->expires_ms)) {
            return false;
        }
    }
    return !patroni_facts_are_malformed(facts);
}

void patroni_lag_evaluate(const struct patroni_lag_input *input, struct buffer *out,
                          uint64_t *expires_ms)
{
    const struct patroni_facts *facts = input->facts;
    struct evaluation run = {.input = input,
                             .history = input->history,
                             .source = patroni_source_of(facts),
                             .now_ms = facts->now_ms,
                             .cycle_ms = patroni_cycle_ms(facts)};

    run.expires_ms = expires_ms;
    (void)patroni_lag_limit(facts->config, &run.limit_ms); /* The status reports a bad value. */
    if (run.limit_ms == 0 || facts->count > READERS_MEMBERS_MAX) {
        *run.history = (struct patroni_lag_history){0};
        return;
    }
    history_follow_holder(&run);
    if (facts->holder.size == 0 || !facts_are_usable(&run)) {
        buffer_append_slice(out, input->list);
        return;
    }
    run.span_ms = run.limit_ms;
    if (run.span_ms < run.cycle_ms) {
        run.span_ms = run.cycle_ms;
    }
    /* The replicas need as long to follow a new timeline as to follow a new holder. */
    if (run.source.timeline > replica_find(&run, facts->holder)->timeline) {
        run.history->holder_ms = run.now_ms;
    }
    history_add_position(&run);
    for (size_t i = 0; i < facts->count; i++) {
        const struct readers_lag lag = replica_evaluate(&run, i);

        if (lag.reason != READERS_REASON_NONE) {
            readers_lag_put(out, &lag);
        }
    }
}
