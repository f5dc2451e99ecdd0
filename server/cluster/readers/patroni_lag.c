/* Gives each replica a level. Only the primary's positions in the key "status" are the measure, so
 * a replica that reports a false position affects no other. The age of a position is the time since
 * this server first saw it, which needs no synchronized clocks and is 0 on an idle primary.
 *
 * A "cycle" is loop_wait plus 5 s, and a "span" is the longer of a cycle and the limit. A member
 * serves if one of its instances for readers passes all checks. A replica's age is that of the
 * oldest position that it has not received or not replayed, at the time of the report:
 * - The member key has the received position, and since Patroni 4.1 the replayed one. Once the
 *   key and the missing position are older than a cycle, the key describes the present. An
 *   expired key keeps its received position.
 * - A check's output has the replayed position. It counts for one cycle, unless a later key has
 *   that position too. An agent sends every output while replay has not reached what was
 *   received 4.5 s earlier, and one more, but none while the check is critical. A late replica
 *   whose check passes again can therefore be named until the next evaluation, a second later.
 *
 * During an open transaction, the primary flushes whole pages, so a healthy replica can hold a
 * part of a record that it cannot replay. A position at a page boundary therefore counts only if
 * it is over 256 kB ahead of the replay. A larger single record, such as a logical message,
 * looks like late replay until the primary flushes its end.
 *
 * The first case that applies gives the evidence:
 * 1. Broken (old-timeline): the replica does not stream, and is on an old timeline.
 * 2. Broken (disconnected): it is on a later timeline than the holder, and has not streamed for
 *    a span.
 * 3. Current: its age is above the limit, but below twice that of the best replica. That is the
 *    youngest one that serves, lacks the tag nostream, and meets no other case.
 * 4. Broken (disconnected): it does not stream and lacks a position, and one of the two has
 *    lasted longer than the limit.
 * 5. Behind (behind, replay-late): the age of what it has not received, or not replayed, is
 *    above the limit.
 *
 * A member without a key counts as streaming unless the primary's check fails to list it. A
 * replica with nostream is never broken, and the holder has no level. Levels change by these
 * rules:
 * - A level rises as soon as the evidence is worse.
 * - When one replica's evidence has been better than its level for a cycle, the levels of all
 *   such replicas fall. One with nostream takes part only once it reports a further position
 *   more than a cycle later, or after ten spans.
 * - If no serving replica is current, a broken one on the same timeline is only behind while it
 *   has newer data than all serving replicas that are behind.
 * - No level changes while the lock is free, a key is malformed, or two hosts use one name. None
 *   changes for one cycle after a new holder, a change of the holder's state or timeline, a new
 *   Raft leader or a server's start.
 *
 * A member whose role or state is unclear is measured like one that is down: by its last position
 * and the primary's check. With unclear timeouts, a cycle lasts at least as long as by default. */

#include "server/cluster/readers/patroni_lag.h"

#include "kv/util/hash.h"
#include "server/base/duration.h"
#include "server/state/patroni/patroni.h"

enum {
    ARCHIVE_HOLD_SPANS = 10, /* An idle primary archives nothing, so the wait for that must end. */
    RECHECK_MS = 1000,
};

/* A replica during one evaluation. */
struct replica {
    struct patroni_lag_replica *past;
    struct readers_lag lag; /* its element of the list, which is at first the stored one */
    uint64_t age_ms;        /* the age of the oldest position that it is known to lack, or 0 */
    uint64_t visible;       /* the position up to which its readers are known to see */
    bool serves;            /* as in struct patroni_member_facts */
    bool diverged;          /* It does not stream, and is on another timeline than the holder. */
    bool recovered;         /* Its level may fall when a hold ends. */
};

struct evaluation {
    const struct patroni_lag_input *input;
    struct patroni_lag_history *history;
    struct patroni_source source;
    uint64_t now_ms, limit_ms;
    uint64_t cycle_ms; /* A member reports a change within this time. */
    uint64_t span_ms;  /* the longer of the limit and a cycle */
    uint64_t *expires_ms;
    struct replica *replicas, *end; /* all members except the holder */
};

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
        history->replicas[i].reason = READERS_REASON_NONE;
    }
}

/* The positions are spaced so that they cover twice the span. */
static void history_add_position(const struct evaluation *run)
{
    struct patroni_lag_history *history = run->history;
    struct patroni_lag_position *positions = history->positions;
    const uint64_t bytes = run->input->facts->status.position;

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

/* Returns when the first position was seen that a replica's replay has not reached, or 0. */
static uint64_t replay_lacks_since(const struct evaluation *run, struct patroni_replay replay)
{
    if (patroni_replay_is_due(replay)) {
        return lacks_since(run, replay.replayed);
    }
    /* The backlog may be a part of one record, unless the primary's position shows otherwise. */
    for (size_t i = 0; patroni_replay_backlog(replay) > 0 && i < run->history->position_count;
         i++) {
        const struct patroni_lag_position *position = &run->history->positions[i];

        if (patroni_replay_is_due((struct patroni_replay){position->bytes, replay.replayed})) {
            return position->seen_ms;
        }
    }
    return 0;
}

/* --- one replica --- */

struct patroni_lag_replica patroni_lag_find(const struct patroni_lag_history *history,
                                            struct slice member)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, member);

    for (size_t i = 0; history != NULL && i < READERS_MEMBERS_MAX; i++) {
        if (history->replicas[i].name == hash) {
            return history->replicas[i];
        }
    }
    return (struct patroni_lag_replica){0};
}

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
    *oldest = (struct patroni_lag_replica){.name = hash, .seen_ms = run->now_ms};
    return oldest;
}

/* A member keeps its last position, timeline and tags when its key expires. */
static void replica_observe(const struct evaluation *run, const struct patroni_member_facts *report,
                            struct patroni_lag_replica *replica)
{
    replica->seen_ms = run->now_ms;
    if (report->key.position > 0 && report->value_index != replica->key.index) {
        replica->position = report->key.position;
        replica->key =
            (struct patroni_lag_report){report->key.replay, report->value_index, run->now_ms};
    }
    /* When a check gets no response, the older output of another check takes its place. */
    if (report->body_index > replica->check.index) {
        replica->check =
            (struct patroni_lag_report){report->body.replay, report->body_index, run->now_ms};
    }
    if (report->key.text.size > 0) {
        replica->cascading = report->key.cascading;
        replica->nostream = report->key.nostream;
    } else {
        replica->key.replay = (struct patroni_replay){0}; /* Replay continues without Patroni. */
    }
    if (report->key.timeline > 0 || patroni_report_replicates(&report->key)) {
        replica->timeline = report->key.timeline;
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
    if (patroni_report_replicates(&report->key)) {
        /* With the tag nostream, a replica is meant to read the WAL archive instead. */
        return replication->disconnected && !report->key.nostream;
    }
    /* Only the primary's check is left. Consul's agents send its output minutes late, so a replica
     * that has passed the position in that output may have connected since. */
    return replication->listed == PATRONI_NO && !replica->cascading && !replica->nostream &&
           (replica->position <= run->source.senders_position ||
            has_old_timeline(run, replica->timeline) || has_later_timeline(run, replica->timeline));
}

/* Returns the age of a position that was seen at `lacks_ms`, and that the replica's key lacks. A
 * member writes its key within a cycle after a change. Until then, only the time of the last write
 * is known to count. */
static uint64_t key_age_ms(const struct evaluation *run, const struct patroni_lag_replica *past,
                           uint64_t lacks_ms)
{
    if (lacks_ms == 0) {
        return 0;
    }
    if (!has_lasted(run, lacks_ms, run->cycle_ms) ||
        !has_lasted(run, past->key.seen_ms, run->cycle_ms)) {
        return duration_since_ms(lacks_ms, past->key.seen_ms);
    }
    (void)has_lasted(run, lacks_ms, run->limit_ms); /* The result expires at the limit. */
    return run->now_ms - lacks_ms;
}

/* Returns the age of the oldest position that the replica has not replayed, and lowers
 * replica->visible to the position of that replay. */
static uint64_t replay_age_ms(const struct evaluation *run, struct replica *replica)
{
    const struct patroni_lag_report *key = &replica->past->key, *check = &replica->past->check;
    const bool key_is_later = key->replay.replayed > 0 && key->index > check->index;
    /* No agent sends another output while all is well, so an output counts for only one cycle. */
    const bool use_check = !key_is_later && check->replay.replayed > 0 &&
                           !has_lasted(run, check->seen_ms, run->cycle_ms);
    const struct patroni_replay replay = use_check ? check->replay : key->replay;
    const uint64_t lacks_ms = replay_lacks_since(run, replay);

    if (lacks_ms == 0) {
        return 0;
    }
    replica->visible = replay.replayed;
    if (use_check) {
        return duration_since_ms(lacks_ms, check->seen_ms);
    }
    return key_age_ms(run, replica->past, lacks_ms);
}

/* Returns what the replica's own evidence says at present, and sets its age and its position. */
static enum readers_reason replica_measure(const struct evaluation *run,
                                           const struct patroni_member_facts *report,
                                           struct replica *replica)
{
    const struct patroni_lag_replica *past = replica->past;
    const bool disconnected = past->disconnected_ms != 0;
    uint64_t lacks_ms = lacks_since(run, past->position);

    /* A running replica that has never stated a position gives no evidence. */
    if (past->position == 0 && patroni_report_replicates(&report->key)) {
        lacks_ms = 0;
    }
    const uint64_t receipt_age_ms = key_age_ms(run, past, lacks_ms);

    replica->visible = past->position;
    replica->age_ms = max_u64(replay_age_ms(run, replica), receipt_age_ms);
    replica->diverged = disconnected && (has_old_timeline(run, past->timeline) ||
                                         has_later_timeline(run, past->timeline));
    if (disconnected && has_old_timeline(run, past->timeline)) {
        return READERS_REASON_TIMELINE;
    }
    /* A member that was once promoted by hand has WAL of its own, so its position proves nothing.
     * A healthy replica can report a new timeline up to a cycle before the holder does. */
    if (replica->diverged && has_lasted(run, past->disconnected_ms, run->span_ms)) {
        return READERS_REASON_DISCONNECTED;
    }
    if (disconnected && lacks_ms != 0 &&
        (has_lasted(run, past->disconnected_ms, run->limit_ms) ||
         has_lasted(run, lacks_ms, run->limit_ms))) {
        return READERS_REASON_DISCONNECTED;
    }
    if (receipt_age_ms > run->limit_ms) {
        return READERS_REASON_BEHIND;
    }
    if (replica->age_ms > run->limit_ms) {
        return READERS_REASON_REPLAY;
    }
    return READERS_REASON_NONE;
}

/* Adds a member's reports to its history. Appends it to run->replicas unless it is the holder. */
static void evaluation_add(struct evaluation *run, const struct patroni_member_facts *report)
{
    const struct patroni_replication replication = patroni_replication_of(report, &run->source);
    struct patroni_lag_replica *past = replica_find(run, report->name);

    replica_observe(run, report, past);
    if (report == run->source.report) {
        return;
    }
    if (!replica_is_disconnected(run, report, &replication, past)) {
        past->disconnected_ms = 0;
    } else if (past->disconnected_ms == 0) {
        past->disconnected_ms = run->now_ms;
    }
    struct replica *replica = run->end++;

    *replica = (struct replica){.past = past,
                                .lag = readers_lag_find(run->input->list, report->name),
                                .serves = report->serves};
    replica->lag.member = report->name;
    past->reason = replica_measure(run, report, replica);
}

/* Replicas that are equally late cross the limit at different times, because they report at
 * different times. A replica therefore counts as current while the best one is within the limit,
 * and more than half as late. */
static void excuse_equally_late(const struct evaluation *run)
{
    uint64_t best_ms = UINT64_MAX;

    for (const struct replica *one = run->replicas; one < run->end; one++) {
        /* With the tag nostream, the age rises and falls with each archived segment. */
        if (one->serves && one->past->reason == READERS_REASON_NONE && !one->past->nostream &&
            one->age_ms < best_ms) {
            best_ms = one->age_ms;
        }
    }
    for (struct replica *one = run->replicas; best_ms != UINT64_MAX && one < run->end; one++) {
        if (!one->diverged && one->age_ms > run->limit_ms && one->age_ms < 2 * best_ms) {
            one->past->reason = READERS_REASON_NONE;
            patroni_expire_at(run->now_ms + RECHECK_MS, run->expires_ms);
        }
    }
}

/* Returns true if the replica lacks the oldest known position, whose true age is not known yet. */
static bool history_is_too_short(const struct evaluation *run, const struct replica *replica)
{
    const struct patroni_lag_position *oldest = &run->history->positions[0];

    return run->history->position_count > 0 && replica->visible < oldest->bytes &&
           !has_lasted(run, oldest->seen_ms, run->span_ms);
}

/* Notes since when the replica's evidence has been better than its level. */
static void replica_follow_recovery(const struct evaluation *run, struct replica *replica)
{
    struct patroni_lag_replica *past = replica->past;

    if (readers_level_of(past->reason) >= readers_level_of(replica->lag.reason) ||
        history_is_too_short(run, replica)) {
        past->cleared_ms = 0;
        return;
    }
    if (past->cleared_ms == 0) {
        past->cleared_ms = run->now_ms;
        past->cleared_position = past->position;
    }
    /* Each archived segment makes a replica with the tag nostream current for a while. It has
     * recovered only if the next segment arrives in time too. Two reports within a cycle may be
     * about the same segment. */
    const bool advanced = past->position > past->cleared_position &&
                          past->key.seen_ms > past->cleared_ms + run->cycle_ms;

    replica->recovered = !past->nostream || advanced ||
                         has_lasted(run, past->cleared_ms, ARCHIVE_HOLD_SPANS * run->span_ms);
}

/* --- the list --- */

/* Returns true if a replica has been better than its level for a cycle, in which all others have
 * reported. All recovered replicas then return together, because the first could otherwise displace
 * the rest. */
static bool hold_has_ended(const struct evaluation *run)
{
    for (const struct replica *one = run->replicas; one < run->end; one++) {
        if (one->recovered && has_lasted(run, one->past->cleared_ms, run->cycle_ms)) {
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

static void change_levels(const struct evaluation *run)
{
    const bool may_fall = hold_has_ended(run);

    for (struct replica *one = run->replicas; one < run->end; one++) {
        const enum readers_reason reason = one->past->reason;
        /* The reason otherwise stays with the level, so that mixed evidence causes no writes. */
        const bool rises = readers_level_of(reason) > readers_level_of(one->lag.reason) ||
                           reason == READERS_REASON_TIMELINE;

        if (one->lag.reason == READERS_REASON_NONE) {
            one->lag.since_ms = run->input->wall_ms;
        }
        if (rises || (one->recovered && may_fall)) {
            one->lag.reason = reason;
        }
    }
}

/* Without a current replica, a name leads only to those that are behind. A broken replica that has
 * newer data than all of them is therefore only behind too. */
static void spare_newer_replicas(const struct evaluation *run)
{
    uint64_t newest = 0;

    for (const struct replica *one = run->replicas; one < run->end; one++) {
        const enum readers_level level = readers_level_of(one->lag.reason);

        if (one->serves && level == READERS_CURRENT) {
            return;
        }
        if (one->serves && level == READERS_BEHIND && one->visible > newest) {
            newest = one->visible;
        }
    }
    for (struct replica *one = run->replicas; newest > 0 && one < run->end; one++) {
        if (one->serves && !one->diverged && one->visible > newest &&
            readers_level_of(one->lag.reason) == READERS_BROKEN) {
            one->lag.reason = READERS_REASON_BEHIND;
        }
    }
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
    struct replica replicas[READERS_MEMBERS_MAX];
    struct evaluation run = {.input = input,
                             .replicas = replicas,
                             .end = replicas,
                             .history = input->history,
                             .source = patroni_source_of(facts),
                             .now_ms = facts->now_ms,
                             .limit_ms = facts->config.replica_lag_ms,
                             .cycle_ms = patroni_cycle_ms(facts)};

    run.expires_ms = expires_ms;
    if (run.limit_ms == 0 || facts->count > READERS_MEMBERS_MAX) {
        *run.history = (struct patroni_lag_history){0};
        return;
    }
    history_follow_holder(&run);
    if (facts->holder.size == 0 || !facts_are_usable(&run)) {
        buffer_append_slice(out, input->list);
        return;
    }
    run.span_ms = max_u64(run.limit_ms, run.cycle_ms);
    /* The replicas need as long to follow a new timeline as to follow a new holder. */
    if (run.source.timeline > replica_find(&run, facts->holder)->timeline) {
        run.history->holder_ms = run.now_ms;
    }
    history_add_position(&run);
    for (size_t i = 0; i < facts->count; i++) {
        evaluation_add(&run, &facts->reports[i]);
    }
    excuse_equally_late(&run);
    for (struct replica *one = replicas; one < run.end; one++) {
        replica_follow_recovery(&run, one);
    }
    if (is_settled(&run)) {
        change_levels(&run);
        spare_newer_replicas(&run);
    }
    for (const struct replica *one = replicas; one < run.end; one++) {
        if (one->lag.reason != READERS_REASON_NONE) {
            readers_lag_put(out, &one->lag);
        }
    }
}
