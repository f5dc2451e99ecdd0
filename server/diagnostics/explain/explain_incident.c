/* Summarizes a change of a cluster's primary, a period with a critical problem, or an outage of the
 * servers. */

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain_internal.h"
#include "server/state/patroni/patroni.h"

enum {
    AT_ONCE_MS = 1000, /* Two requests fit into this time, but no start of Patroni does. */
    CLOSE_MS = 3000,   /* Bounds that differ by less are shown as one figure. */
};

/* The length of an outage. */
struct length {
    uint64_t start_ms;       /* the earliest possible start if that is known, or else the latest */
    uint64_t min_ms, max_ms; /* The second is valid only without `at_least`. */
    bool at_least, at_most;  /* There is no upper bound, or it is far from the lower one. */
};

struct slice explain_member(const struct journal_entry *entry, struct slice *scope)
{
    const struct slice name = entry->text[JOURNAL_SESSION_NAME];
    struct slice prefix;

    for (size_t i = 1; i < name.size && patroni_leader_key(entry->text[JOURNAL_KEY], &prefix);
         i++) {
        const struct slice member = slice_from(name.data + i, name.size - i);

        if (patroni_session_matches(name, prefix, member, scope)) {
            return member;
        }
    }
    return SLICE_EMPTY;
}

/* Like explain_member, but returns the session's node if the session is not Patroni's. */
static struct slice member_of(const struct journal_entry *entry, struct slice *scope)
{
    const struct slice member = explain_member(entry, scope);

    return member.size > 0 ? member : entry->text[JOURNAL_NODE];
}

bool explain_is_of_member(const struct clue *clue, const struct journal_entry *entry)
{
    struct slice scope = SLICE_EMPTY, check = clue->check;

    if (!slice_equal_nocase(clue->node, entry->text[JOURNAL_NODE])) {
        return false;
    }
    const struct slice member = explain_member(entry, &scope);
    const bool names_member = slice_take_prefix(&check, SLICE_LITERAL("service:")) &&
                              slice_take_prefix(&check, scope) &&
                              slice_take_prefix(&check, SLICE_LITERAL("/"));

    return !names_member || slice_equal(check, member);
}

bool explain_was_standby_leader(const struct journal_entry *end, const struct clue *clues,
                                size_t count)
{
    struct slice scope = SLICE_EMPTY;
    struct buffer service = {0};
    enum clue_shows role = SHOWS_NOTHING;

    (void)explain_member(end, &scope); /* Only the scope is needed. */
    patroni_service_name(&service, scope);
    for (size_t i = 0; i < count && clues[i].id < end->id; i++) {
        const struct clue *clue = &clues[i];

        if ((clue->shows == SHOWS_PRIMARY || clue->shows == SHOWS_STANDBY_LEADER) &&
            slice_equal_nocase(clue->service, buffer_slice(&service)) &&
            explain_is_of_member(clue, end)) {
            role = clue->shows;
        }
    }
    buffer_deinit(&service);
    return role == SHOWS_STANDBY_LEADER;
}

bool explain_is_same_member(const struct journal_entry *end, const struct journal_entry *next)
{
    struct slice scope;

    return next->id != 0 && slice_equal(member_of(end, &scope), member_of(next, &scope));
}

bool explain_keeps_lock(const struct journal_entry *end, const struct journal_entry *next)
{
    return (end->kind == JOURNAL_LOCK_RELEASED || end->cause == JOURNAL_DELETED) &&
           explain_is_same_member(end, next) &&
           !slice_equal(end->text[JOURNAL_TTL], next->text[JOURNAL_TTL]) &&
           next->time_ms <= end->time_ms + AT_ONCE_MS;
}

static void put_step(struct buffer *out, uint64_t start_ms, uint64_t ms, struct slice member,
                     const char *text)
{
    if (ms != 0) {
        json_open(out, '{');
        json_member_double(out, "Seconds", explain_seconds(start_ms, ms));
        json_member_format(out, "Text", "%.*s %s", (int)member.size, member.data, text);
        buffer_append_char(out, '}');
    }
}

static const char *kind_of(const struct explain_case *found, struct slice from, struct slice to)
{
    if (found->demoted) {
        return "demotion";
    }
    if (found->entry.kind == JOURNAL_HOLDER_STOPPED) {
        return "postgres-restart";
    }
    if (explain_moves_lock(&found->entry) && found->acquired.id == 0) {
        return "ongoing";
    }
    if (found->regained) {
        return "lock-regained";
    }
    if (slice_equal(from, to)) {
        return "restart";
    }
    return found->entry.cause == JOURNAL_SWITCHOVER ? "switchover" : "failover";
}

/* Returns what the cluster lacked during a change. Only a registration shows a member's role at
 * that time, but a primary and a standby leader are both leaders. */
static const char *role_of(const struct explain_case *found)
{
    if (found->outage.shown == SHOWS_STANDBY_LEADER) {
        return "standby leader";
    }
    return found->standby && found->outage.shown != SHOWS_PRIMARY ? "leader" : "primary";
}

static struct length length_of(const struct explain_case *found, uint64_t now_ms)
{
    const struct explain_outage *outage = &found->outage;
    const uint64_t unready_ms = outage->lasts ? now_ms : outage->unready_ms;
    const uint64_t over_ms = outage->lasts ? now_ms : outage->writable.ms;
    struct length length = {.start_ms = outage->alive_ms,
                            .max_ms = duration_since_ms(outage->alive_ms, over_ms),
                            .at_least = outage->alive_ms == 0 || over_ms == 0};

    if (outage->stopped_ms != 0) {
        length.min_ms = duration_since_ms(outage->stopped_ms, unready_ms);
    }
    /* Times in an impossible order show a jump of the clock that no leader has noticed. */
    if (outage->clock_jumped || (!length.at_least && explain_is_after(unready_ms, over_ms))) {
        length = (struct length){.at_least = true};
    }
    if (length.start_ms == 0) {
        length.start_ms = outage->stopped_ms != 0 ? outage->stopped_ms : found->entry.time_ms;
    } else if (!length.at_least) {
        length.min_ms = min_u64(length.min_ms, length.max_ms);
        length.at_most = found->regained || length.max_ms > length.min_ms + CLOSE_MS;
    }
    return length;
}

/* Appends the bounds of an outage that has ended, and the figure that stands for them. `text` gets
 * the same in words. */
static void put_length(struct buffer *out, const struct explain_case *found,
                       const struct length *length, struct buffer *text)
{
    const bool has_min = length->min_ms >= 1000;
    uint64_t ms = length->at_least ? length->min_ms : length->max_ms;

    if (length->at_least && !has_min) {
        buffer_append_text(text, "an unknown time");
    } else if (length->at_least) {
        buffer_printf(text, "at least %s", duration_round(ms).text);
    } else if (length->at_most) {
        buffer_printf(text, "%s to %s", has_min ? duration_round(length->min_ms).text : "up",
                      duration_round(ms).text);
    } else {
        ms = (length->min_ms + length->max_ms) / 2;
        buffer_printf(text, "about %s", duration_round(ms).text);
    }
    json_member_bool(out, "AtLeast", length->at_least);
    json_member_bool(out, "AtMost", length->at_most);
    if (found->outage.lasts || found->demoted) {
        return;
    }
    json_member_double(out, "MinSeconds", explain_seconds(0, length->min_ms));
    if (!length->at_least) {
        json_member_double(out, "MaxSeconds", explain_seconds(0, length->max_ms));
    }
    if (!found->regained) {
        json_member_double(out, "OutageSeconds", explain_seconds(0, ms));
    }
}

static void put_steps(struct buffer *out, const struct explain_case *found, uint64_t start_ms,
                      struct slice from, struct slice to)
{
    const struct journal_entry *end = &found->entry;
    const struct explain_outage *outage = &found->outage;

    json_member_open(out, "Steps", '[');
    if (outage->alive_ms == 0) {
        put_step(out, start_ms, start_ms, from,
                 outage->stopped_ms != 0 ? "had stopped serving at an unknown earlier time"
                                         : "may have stopped serving at an unknown earlier time");
    } else if (outage->alive_ms == start_ms) {
        put_step(out, start_ms, start_ms, from, "gave its last sign of life");
    }
    if (outage->symptom.ms >= start_ms) {
        put_step(out, start_ms, outage->symptom.ms, from, outage->symptom.text);
    }
    if (explain_moves_lock(end)) {
        put_step(out, start_ms, end->time_ms, from,
                 end->kind == JOURNAL_LOCK_LOST ? "lost the lock" : "gave up the lock");
    }
    put_step(out, start_ms, found->acquired.time_ms, to, "took the lock");
    if (outage->writable.ms != outage->named.ms) {
        put_step(out, start_ms, outage->writable.ms, to, outage->writable.text);
    }
    if (outage->named.ms >= outage->writable.ms) {
        put_step(out, start_ms, outage->named.ms, to, outage->named.text);
    }
    buffer_append_char(out, ']');
}

void explain_put_change(struct buffer *out, const struct explain_case *found, uint64_t now_ms)
{
    const struct journal_entry *end = &found->entry;
    const struct journal_entry *next = explain_moves_lock(end) ? &found->acquired : end;
    struct slice scope = SLICE_EMPTY;
    const struct slice from = member_of(end, &scope);
    const struct slice to = next->id != 0 ? member_of(next, &scope) : SLICE_LITERAL("nobody");
    const struct length length = length_of(found, now_ms);
    struct buffer text = {0};

    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", kind_of(found, from, to));
    explain_put_time(out, "Time", length.start_ms);
    json_member_string(out, "From", from);
    json_member_string(out, "Node", end->text[JOURNAL_NODE]);
    if (next->id != 0) {
        json_member_string(out, "To", to);
        explain_put_time(out, "Acquired", found->acquired.time_ms);
        explain_put_time(out, "Published", found->outage.named.ms);
    }
    put_length(out, found, &length, &text);
    if (found->demoted) {
        json_member_format(out, "Summary", "%.*s -> %.*s: the cluster has become a standby cluster",
                           (int)from.size, from.data, (int)to.size, to.data);
    } else if (found->regained) {
        json_member_format(out, "Summary",
                           "%.*s lost the lock and regained it. The effect on commits is unknown",
                           (int)from.size, from.data);
    } else {
        json_member_format(out, "Summary", "%.*s -> %.*s: %.*s without a %s%s", (int)from.size,
                           from.data, (int)to.size, to.data, (int)text.size, text.data,
                           role_of(found), found->outage.lasts ? " so far" : "");
    }
    explain_put_reason(out, found);
    put_steps(out, found, length.start_ms, from, to);
    buffer_append_char(out, '}');
    out->failed |= text.failed;
    buffer_deinit(&text);
}

void explain_put_demotion(struct buffer *out, const struct explain_case *found)
{
    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", "demotion");
    explain_put_time(out, "Time", found->entry.time_ms);
    json_member_text(out, "Summary", "The cluster has become a standby cluster");
    explain_put_reason(out, found);
    buffer_append_char(out, '}');
}

uint64_t explain_stop_ms(const struct journal_entry *entry)
{
    return entry->since_ms <= entry->time_ms && entry->since_ms > journal_horizon_ms(entry->time_ms)
               ? entry->since_ms
               : entry->time_ms;
}

void explain_put_stop(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *entry = &found->entry;
    const struct slice member = entry->text[JOURNAL_STATUS];

    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", "fence-stop");
    explain_put_time(out, "Time", explain_stop_ms(entry));
    json_member_string(out, "Node", entry->text[JOURNAL_NODE]);
    json_member_format(out, "Summary", "The fence of %.*s stopped PostgreSQL", (int)member.size,
                       member.data);
    explain_put_reason(out, found);
    buffer_append_char(out, '}');
}

/* Describes how a period has ended. */
static const char *period_ending(const struct journal_entry *end)
{
    if (end->kind == JOURNAL_LOCK_ACQUIRED) {
        return "a member took the leader lock";
    }
    if (explain_moves_lock(end)) {
        return "the leader lock ended";
    }
    if (end->kind == JOURNAL_PROBLEM_ENDED) {
        return "the problem was gone";
    }
    if (slice_equal(end->text[JOURNAL_STATUS], SLICE_LITERAL("yes"))) {
        return "the obstacle to commits was gone";
    }
    return "the servers could no longer tell whether commits work";
}

static const char *period_title(struct slice problem, bool standby)
{
    static const struct {
        const char *problem, *title, *standby_title; /* The last is NULL if they are equal. */
    } titles[] = {
        {"former-primary", "Possibly two primaries", NULL},
        {"duplicate-member", "Two members with one name", NULL},
        {"no-primary", "No lock holder", NULL},
        {"wrong-name", "The wrong primary in DNS", "The wrong leader in DNS"},
        {"shared-name", "Another cluster's primary in DNS", NULL},
        {"not-in-dns", "No primary in DNS", "No leader in DNS"},
        {"no-commits", "No commits", NULL},
    };

    for (size_t i = 0; i < ARRAY_COUNT(titles); i++) {
        if (slice_equal(problem, slice_from_text(titles[i].problem))) {
            return standby && titles[i].standby_title != NULL ? titles[i].standby_title
                                                              : titles[i].title;
        }
    }
    return "A critical problem";
}

void explain_put_period(struct buffer *out, const struct explain_case *found,
                        const struct journal_entry *end, uint64_t now_ms)
{
    const struct journal_entry *begin = &found->entry;
    const struct slice problem = explain_problem_of(begin);
    const bool ongoing = end->id == 0;
    const uint64_t over_ms = ongoing ? now_ms : end->time_ms;

    buffer_append_char(out, '{');
    json_member_string(out, "Kind", problem);
    explain_put_time(out, "Time", begin->since_ms);
    json_member_string(out, "Node", begin->text[JOURNAL_NODE]);
    if (!ongoing) {
        json_member_double(out, "OutageSeconds", explain_seconds(begin->since_ms, over_ms));
    }
    json_member_format(out, "Summary", "%s for about %s%s", period_title(problem, found->standby),
                       duration_round(duration_since_ms(begin->since_ms, over_ms)).text,
                       ongoing ? " so far" : "");
    json_member_string(out, "Cause", begin->text[JOURNAL_STATUS]);
    json_member_string(out, "Reason", begin->text[JOURNAL_DETAIL]);
    json_member_open(out, "Steps", '[');
    put_step(out, begin->since_ms, begin->since_ms, SLICE_LITERAL("the servers"),
             "noticed the problem");
    if (!ongoing) {
        json_open(out, '{');
        json_member_double(out, "Seconds", explain_seconds(begin->since_ms, over_ms));
        json_member_text(out, "Text", period_ending(end));
        buffer_append_char(out, '}');
    }
    buffer_append_text(out, "]}");
}

void explain_put_outage(struct buffer *out, const struct explain_case *found)
{
    const struct journal_entry *election = &found->entry;
    uint64_t start_ms = election->since_ms;
    const char *what =
        found->missed.id != 0 ? "The servers had no quorum" : "All servers were down";

    /* After a restart, the Status is the time of the winner's last entry. */
    (void)wall_parse(election->text[JOURNAL_STATUS], &start_ms);
    /* A server that kept running knows better when the last leader was heard. */
    if (found->missed.since_ms > start_ms) {
        start_ms = found->missed.since_ms;
    }
    if (start_ms > election->time_ms) {
        start_ms = 0; /* The new leader's clock is behind the former one's. */
    }
    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", "servers");
    explain_put_time(out, "Time", start_ms != 0 ? start_ms : election->time_ms);
    if (start_ms != 0) {
        json_member_double(out, "OutageSeconds", explain_seconds(start_ms, election->time_ms));
        json_member_bool(out, "AtMost", true);
        json_member_format(out, "Summary", "%s for up to %s", what,
                           duration_round(duration_since_ms(start_ms, election->time_ms)).text);
    } else {
        json_member_format(out, "Summary", "%s until this time", what);
    }
    buffer_append_char(out, '}');
}
