/* Summarizes a change of a cluster's primary, a period with a critical problem, or an outage of the
 * servers.
 *
 * The servers cannot see commits, so the time without a primary is an estimate. It begins between
 * the old primary's last sign of life and the first symptom of its failure. It ends when DNS
 * names the new primary. */

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain_internal.h"
#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_report.h"

enum {
    /* The typical delays between a failure and its symptom. */
    CHECK_DELAY_MS = 1000,
    MEMBER_DELAY_MS = 6000,
    RENEWAL_INTERVAL_MS = 10 * 1000, /* Patroni's default loop_wait */
    LOCK_TTL_MS = 30 * 1000,         /* Patroni's default ttl */
    /* Patroni rides out a shorter lack of contact, and reports within LOCK_TTL_MS after one. */
    INTERRUPTION_MS_MIN = 3000,
    AT_ONCE_MS = 1000,    /* Two requests fit into this time, but no start of Patroni does. */
    RETRY_MS = 10 * 1000, /* Patroni's default retry_timeout */
    SHUTDOWN_MS = 1000, /* In a switchover, Patroni stops PostgreSQL before it releases the lock. */
};

/* Unix times in milliseconds. A time is 0 if the journal has no such entry. */
struct timeline {
    uint64_t critical_ms;  /* The old primary's check became critical, and stayed so. */
    uint64_t failed_ms;    /* Its node was marked as failed, and nothing refuted that. */
    uint64_t down_ms;      /* It was last seen as a replica, or its PostgreSQL last started. */
    uint64_t published_ms; /* The new primary registered its role, or passed its check. */
    enum clue_shows shown; /* which of these it was */
    bool delayed;          /* DNS did not name it then, and published_ms is when it did. */
};

/* A time without a primary. */
struct outage {
    struct slice from, to;
    const char *role;
    uint64_t start_ms, over_ms; /* Unix times. The second is 0 while the outage lasts. */
    bool at_least, at_most;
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

/* Returns true if the clue comes from the node of the entry's session, and is not about another
 * member there. Members can share an agent, and Patroni calls its check service:SCOPE/MEMBER. */
static bool clue_is_of_member(const struct clue *clue, const struct journal_entry *entry)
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
            clue_is_of_member(clue, end)) {
            role = clue->shows;
        }
    }
    buffer_deinit(&service);
    return role == SHOWS_STANDBY_LEADER;
}

/* Takes a clue about the old primary that was written before its lock ended at `end_ms`. */
static void timeline_see_old(struct timeline *line, const struct clue *clue, bool of_service,
                             uint64_t end_ms)
{
    const uint64_t time_ms = explain_is_after(clue->time_ms, end_ms) ? 0 : clue->time_ms;

    if (clue->kind == JOURNAL_CHECK_CHANGED && of_service) {
        line->critical_ms = clue->critical ? time_ms : 0;
    } else if (clue->kind == JOURNAL_MEMBER_FAILED) {
        line->failed_ms = time_ms;
    } else if (clue->kind == JOURNAL_MEMBER_ALIVE || clue->kind == JOURNAL_PRIMARY_KEPT) {
        line->failed_ms = 0;
    }
}

/* Returns true if the old primary was at work after its node had failed, through another agent. */
static bool outlived_failure(const struct explain_case *found, uint64_t failed_ms)
{
    const struct journal_entry *end = &found->entry;

    if (end->kind == JOURNAL_LOCK_RELEASED || end->since_ms > failed_ms) {
        return true;
    }
    /* A session outlasts its timer only if it is renewed, or if an election restarts the timer. */
    return found->election.id == 0 && explain_renewed_ms(end) > failed_ms + SLACK_MS;
}

/* Returns a time at which the clue shows that its member was not a primary, or 0. A failed check
 * alone does not show that, because it also fails without Patroni or without the lock. */
static uint64_t clue_down_ms(const struct clue *clue)
{
    struct slice body = clue->detail;
    char text[WALL_TEXT_BYTES] = "";
    uint64_t ms = 0;

    if (clue->as_replica) {
        return clue->time_ms;
    }
    while (body.size > 0 && body.data[0] != '{') {
        body = slice_from(body.data + 1, body.size - 1);
    }
    if (slice_copy_text(patroni_report_parse(body).started_at, text, sizeof(text))) {
        text[strlen("YYYY-MM-DD")] = 'T';
        (void)wall_parse(slice_from_text(text), &ms); /* An invalid time is no evidence. */
    }
    return explain_is_after(ms, clue->time_ms) ? 0 : ms;
}

static struct timeline timeline_of(const struct explain_case *found)
{
    const struct journal_entry *end = &found->entry, *next = &found->acquired;
    struct slice scope = SLICE_EMPTY;
    struct timeline line = {0};
    struct buffer service = {0};

    (void)explain_member(end, &scope); /* Only the scope is needed. */
    patroni_service_name(&service, scope);
    for (size_t i = 0; i < found->clue_count && found->clues[i].id < found->next_end_id; i++) {
        const struct clue *clue = &found->clues[i];
        const bool of_service =
            clue->service.size > 0 && (slice_equal_nocase(clue->service, buffer_slice(&service)) ||
                                       slice_equal_nocase(clue->service, found->tied_service));

        /* A power cut restarts every PostgreSQL of a host, so any of its services shows that. */
        if ((of_service || found->restarted) && clue->time_ms > found->promoted_ms &&
            clue->time_ms < next->time_ms + EXPLAIN_AFTER_MS && clue_is_of_member(clue, end) &&
            clue_down_ms(clue) > line.down_ms) {
            line.down_ms = clue_down_ms(clue);
        }
        if (clue->index <= end->index && clue->time_ms + EXPLAIN_BEFORE_MS > end->time_ms &&
            clue_is_of_member(clue, end)) {
            timeline_see_old(&line, clue,
                             of_service && !explain_is_of_sibling(found->txn, clue, scope),
                             end->time_ms);
        } else if (of_service && clue->shows != SHOWS_NOTHING && clue->id > next->id &&
                   line.published_ms == 0 && clue->time_ms < next->time_ms + EXPLAIN_AFTER_MS &&
                   clue_is_of_member(clue, next) &&
                   !explain_is_of_sibling(found->txn, clue, scope)) {
            line.published_ms = clue->time_ms;
            line.shown = clue->shows;
        }
    }
    buffer_deinit(&service);
    /* A member fails the primary's check as a replica, and may not have passed it since. That time
     * belongs to no outage of this primary. */
    if (line.critical_ms != 0 && line.critical_ms < found->promoted_ms) {
        line.critical_ms = 0;
    }
    if (outlived_failure(found, line.failed_ms)) {
        line.failed_ms = 0;
    }
    return line;
}

/* Returns when the servers last worked before this election, or 0 if that is unknown. */
static uint64_t servers_last_ms(const struct journal_entry *election)
{
    uint64_t ms;

    return wall_parse(election->text[JOURNAL_STATUS], &ms) ? ms : election->since_ms;
}

/* Returns true if the primary went down together with all servers. When its host returns, Patroni
 * finds the lock of its former session and gives it up, although nothing new has failed. */
static bool fell_with_site(const struct explain_case *found, const struct timeline *line)
{
    const struct journal_entry *end = &found->entry;
    const uint64_t renewed_ms = explain_renewed_ms(end);

    return found->restarted && found->promoted_ms < found->election.time_ms &&
           end->cause == JOURNAL_STEPPED_DOWN &&
           (end->time_ms < found->election.time_ms + LOCK_TTL_MS ||
            (renewed_ms != 0 && renewed_ms < found->election.time_ms)) &&
           (line->critical_ms != 0 ||
            slice_equal(end->text[JOURNAL_NODE], found->acquired.text[JOURNAL_NODE]));
}

/* Estimates when the old primary stopped serving. */
static uint64_t estimate_start_ms(const struct explain_case *found, const struct timeline *line)
{
    const struct journal_entry *end = &found->entry;
    const bool expired = end->cause == JOURNAL_TTL_EXPIRED;
    const uint64_t servers_ms = servers_last_ms(&found->election);
    uint64_t start_ms = end->time_ms;

    if (line->critical_ms != 0) {
        start_ms = line->critical_ms - CHECK_DELAY_MS;
    } else if (line->failed_ms != 0 && end->kind == JOURNAL_LOCK_LOST) {
        start_ms = line->failed_ms - MEMBER_DELAY_MS;
    } else if (explain_renewed_ms(end) != 0 && (expired || end->since_ms != 0)) {
        start_ms = explain_renewed_ms(end);
    } else if (end->cause == JOURNAL_SWITCHOVER) {
        start_ms -= SHUTDOWN_MS;
    }
    if (end->since_ms != 0 && (line->critical_ms == 0 || line->critical_ms > end->since_ms)) {
        const uint64_t lived_ms = duration_since_ms(end->since_ms, start_ms);

        return end->since_ms + (lived_ms < RENEWAL_INTERVAL_MS ? lived_ms : RENEWAL_INTERVAL_MS);
    }
    /* A primary that no leader has heard from since the election failed along with the servers. */
    if (servers_ms != 0 && servers_ms < start_ms &&
        ((expired && end->since_ms == 0) || fell_with_site(found, line))) {
        return servers_ms;
    }
    return start_ms;
}

uint64_t explain_change_start_ms(const struct explain_case *found)
{
    const struct timeline line = timeline_of(found);

    return estimate_start_ms(found, &line);
}

static bool is_same_member(const struct journal_entry *end, const struct journal_entry *next)
{
    struct slice scope;

    return next->id != 0 && slice_equal(member_of(end, &scope), member_of(next, &scope));
}

bool explain_keeps_lock(const struct journal_entry *end, const struct journal_entry *next)
{
    return (end->kind == JOURNAL_LOCK_RELEASED || end->cause == JOURNAL_DELETED) &&
           is_same_member(end, next) &&
           !slice_equal(end->text[JOURNAL_TTL], next->text[JOURNAL_TTL]) &&
           next->time_ms <= end->time_ms + AT_ONCE_MS;
}

bool explain_only_regained(const struct explain_case *found)
{
    const struct journal_entry *end = &found->entry, *next = &found->acquired;
    const struct timeline line = timeline_of(found);
    /* Patroni gives up the lock of a running primary only to take it again in the same cycle. */
    const bool resigned =
        end->kind == JOURNAL_LOCK_RELEASED && next->time_ms > end->time_ms + RETRY_MS;
    const bool seen_down = line.down_ms > found->promoted_ms &&
                           !explain_is_after(estimate_start_ms(found, &line), line.down_ms);

    return is_same_member(end, next) && !resigned && !seen_down && found->demoted_ms == 0;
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
    if (found->acquired.id == 0) {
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
static const char *role_of(const struct explain_case *found, const struct timeline *line)
{
    if (line->shown == SHOWS_STANDBY_LEADER) {
        return "standby leader";
    }
    return found->standby && line->shown != SHOWS_PRIMARY ? "leader" : "primary";
}

/* Returns when the outage ended, or 0 if it lasts. The new primary was ready at `ready_ms`, but
 * maintenance mode or another check may have kept it out of DNS. Corrects `line` in that case. */
static uint64_t outage_end_ms(const struct explain_case *found, struct timeline *line,
                              uint64_t ready_ms)
{
    const struct journal_entry *end = &found->unnamed_end;

    if (line->published_ms != 0) {
        ready_ms = line->published_ms;
    }
    if (found->unnamed_ms == 0 || explain_is_after(found->unnamed_ms, ready_ms) ||
        (end->id != 0 && !explain_is_after(end->time_ms, ready_ms))) {
        return ready_ms;
    }
    line->delayed = true;
    line->published_ms = 0;
    if (end->kind == JOURNAL_PROBLEM_ENDED) {
        line->published_ms = end->time_ms;
    }
    return end->time_ms;
}

/* Appends the members about the length of an outage. */
static void put_length(struct buffer *out, const struct outage *outage, uint64_t now_ms)
{
    const char *bound = "about", *suffix = " so far";
    uint64_t until_ms = now_ms;

    if (outage->at_least) {
        bound = "at least";
    } else if (outage->at_most) {
        bound = "up to";
    }
    if (outage->over_ms != 0) {
        until_ms = outage->over_ms;
        suffix = "";
        json_member_double(out, "OutageSeconds", explain_seconds(outage->start_ms, until_ms));
    }
    json_member_format(out, "Summary", "%.*s -> %.*s: %s %s without a %s%s", (int)outage->from.size,
                       outage->from.data, (int)outage->to.size, outage->to.data, bound,
                       duration_round(duration_since_ms(outage->start_ms, until_ms)).text,
                       outage->role, suffix);
}

/* Opens the member Incident. */
static void put_head(struct buffer *out, const char *kind, const struct outage *outage,
                     struct slice node)
{
    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", kind);
    explain_put_time(out, "Time", outage->start_ms);
    json_member_bool(out, "AtLeast", outage->at_least);
    json_member_bool(out, "AtMost", outage->at_most);
    json_member_string(out, "From", outage->from);
    json_member_string(out, "Node", node);
}

static const char *publication_of(const struct timeline *line)
{
    static const char *const publications[] = {[SHOWS_HEALTH] = "passed its health check",
                                               [SHOWS_PRIMARY] = "was published as the primary",
                                               [SHOWS_STANDBY_LEADER] =
                                                   "was published as the standby leader"};

    if (line->delayed) {
        return "appeared in DNS";
    }
    return publications[line->shown];
}

void explain_put_change(struct buffer *out, const struct explain_case *found, uint64_t now_ms)
{
    const struct journal_entry *end = &found->entry, *next = &found->acquired;
    struct slice scope = SLICE_EMPTY;
    const struct slice from = member_of(end, &scope);
    const struct slice to = next->id != 0 ? member_of(next, &scope) : SLICE_LITERAL("nobody");
    struct timeline line = timeline_of(found);
    const uint64_t start_ms = estimate_start_ms(found, &line);
    const uint64_t over_ms = outage_end_ms(found, &line, next->time_ms);
    /* Patroni's check keeps passing after a crash of PostgreSQL, until Patroni's next cycle. A
     * fence can end the lock before the host is marked as failed. */
    const bool at_least =
        (end->cause == JOURNAL_STEPPED_DOWN || end->cause == JOURNAL_EARLY_FAILOVER) &&
        !found->regained && start_ms == end->time_ms;
    /* A primary outlasts its lock in a pause, in failsafe_mode, and if Patroni hangs. Unless
     * another member has replaced it, it may have served all along. Even then, it may have served
     * until its lock expired, if its host has not failed. */
    const bool at_most =
        !at_least && (found->regained || fell_with_site(found, &line) ||
                      (end->cause == JOURNAL_TTL_EXPIRED && line.failed_ms == 0) ||
                      (end->kind == JOURNAL_LOCK_LOST && (next->id == 0 || slice_equal(from, to))));
    const struct outage outage = {.from = from,
                                  .to = to,
                                  .role = role_of(found, &line),
                                  .start_ms = start_ms,
                                  .over_ms = over_ms,
                                  .at_least = at_least,
                                  .at_most = at_most};

    put_head(out, kind_of(found, from, to), &outage, end->text[JOURNAL_NODE]);
    if (next->id != 0) {
        json_member_string(out, "To", to);
        explain_put_time(out, "Acquired", next->time_ms);
        explain_put_time(out, "Published", line.published_ms);
    }
    if (found->demoted) {
        json_member_format(out, "Summary", "%.*s -> %.*s: the cluster has become a standby cluster",
                           (int)from.size, from.data, (int)to.size, to.data);
    } else if (found->regained) {
        json_member_format(out, "Summary",
                           "%.*s lost the lock and regained it. The effect on commits is unknown",
                           (int)from.size, from.data);
    } else {
        put_length(out, &outage, now_ms);
    }
    explain_put_reason(out, found, fell_with_site(found, &line));
    json_member_open(out, "Steps", '[');
    if (at_least) {
        put_step(out, start_ms, start_ms, from, "had stopped serving at an unknown earlier time");
    } else {
        put_step(out, start_ms, start_ms, from,
                 at_most ? "may have stopped serving" : "stopped serving (estimated)");
    }
    if (line.critical_ms != 0) {
        put_step(out, start_ms, line.critical_ms, from, "failed its health check");
    } else {
        put_step(out, start_ms, line.failed_ms, end->text[JOURNAL_NODE], "was marked as failed");
    }
    put_step(out, start_ms, end->time_ms, from,
             end->kind == JOURNAL_LOCK_LOST ? "lost the lock" : "gave up the lock");
    put_step(out, start_ms, next->time_ms, to, "took the lock");
    put_step(out, start_ms, line.published_ms, to, publication_of(&line));
    buffer_append_text(out, "]}");
}

/* A time in which a member may have been unable to reach the servers. */
struct interruption {
    uint64_t from_ms, to_ms;
    struct slice subject;
    const char *text;
};

/* Keeps the earliest interruption that can have led to the demotion. One that preceded the last
 * promotion belongs to an earlier incident. */
static void interruption_weigh(struct interruption *best, struct interruption one,
                               const struct explain_case *found)
{
    const uint64_t reported_ms = found->entry.since_ms;

    if (one.from_ms != 0 && explain_is_after(one.to_ms, found->promoted_ms) &&
        one.from_ms < reported_ms && one.from_ms + INTERRUPTION_MS_MIN <= one.to_ms &&
        one.to_ms + LOCK_TTL_MS > reported_ms &&
        (best->from_ms == 0 || one.from_ms < best->from_ms)) {
        *best = one;
    }
}

/* Returns the interruption that preceded a restart, or a zeroed one. */
static struct interruption interruption_find(const struct explain_case *found)
{
    const struct slice node = found->entry.text[JOURNAL_NODE];
    const uint64_t reported_ms = found->entry.since_ms;
    const struct interruption servers = {servers_last_ms(&found->election), found->election.time_ms,
                                         SLICE_LITERAL("the servers"), "had no leader"};
    struct interruption best = {0}, open = {0}, failure = {0};

    interruption_weigh(&best, servers, found);
    for (const struct clue *clue = found->clues; clue < found->clues + found->clue_count; clue++) {
        if (!slice_equal_nocase(clue->node, node) ||
            clue->time_ms + EXPLAIN_BEFORE_MS < reported_ms) {
            continue;
        }
        if (clue->kind == JOURNAL_NODE_PAUSED) {
            const struct interruption pause = {clue->since_ms, clue->time_ms, node, "was paused"};

            interruption_weigh(&best, pause, found);
        } else if (clue->kind == JOURNAL_AGENT_STOPPED && open.from_ms == 0) {
            open = (struct interruption){clue->time_ms, reported_ms, node, "stopped its agent"};
        } else if (clue->kind == JOURNAL_MEMBER_FAILED && open.from_ms == 0) {
            open = (struct interruption){clue->time_ms - MEMBER_DELAY_MS, reported_ms, node, NULL};
        } else if (clue->kind == JOURNAL_MEMBER_ALIVE || clue->id == found->entry.id) {
            open.to_ms = clue->time_ms;
            interruption_weigh(open.text != NULL ? &best : &failure, open, found);
            open.from_ms = 0;
        }
    }
    /* A paused agent is marked as failed too, but its own report is more exact. */
    if (best.from_ms != 0) {
        return best;
    }
    failure.text = "became unreachable (estimated)";
    return failure;
}

/* Finds the changes of the member's checks around a restart. */
static struct timeline restart_timeline(const struct explain_case *found, struct slice scope)
{
    const struct journal_entry *entry = &found->entry;
    struct timeline line = {0};
    struct buffer service = {0};

    patroni_service_name(&service, scope);
    for (const struct clue *clue = found->clues; clue < found->clues + found->clue_count; clue++) {
        if (!slice_equal_nocase(clue->service, buffer_slice(&service)) ||
            !clue_is_of_member(clue, entry) || clue->time_ms < found->promoted_ms ||
            explain_is_of_sibling(found->txn, clue, scope)) {
            continue;
        }
        if (clue->time_ms <= entry->since_ms && clue->time_ms + LOCK_TTL_MS > entry->since_ms) {
            timeline_see_old(&line, clue, true, entry->since_ms);
        } else if (clue->shows != SHOWS_NOTHING && clue->time_ms >= entry->time_ms &&
                   clue->time_ms < entry->time_ms + RENEWAL_INTERVAL_MS && line.published_ms == 0) {
            line.published_ms = clue->time_ms;
            line.shown = clue->shows;
        }
    }
    buffer_deinit(&service);
    return line;
}

void explain_put_restart(struct buffer *out, const struct explain_case *found, uint64_t now_ms)
{
    const struct journal_entry *entry = &found->entry;
    const struct interruption before = interruption_find(found);
    struct slice scope = SLICE_EMPTY;
    const struct slice member = member_of(entry, &scope);
    struct timeline line = restart_timeline(found, scope);
    struct outage outage = {.from = member, .to = member, .role = "primary"};

    /* Patroni can report its demotion only afterwards, so the start of the outage is not known. */
    if (before.from_ms != 0 && (line.critical_ms == 0 || before.from_ms < line.critical_ms)) {
        outage.start_ms = before.from_ms;
        outage.at_most = true;
    } else {
        outage.start_ms = line.critical_ms != 0 ? line.critical_ms : entry->since_ms;
        outage.at_least = true;
    }
    outage.over_ms = outage_end_ms(found, &line, entry->time_ms);
    put_head(out, "restart", &outage, entry->text[JOURNAL_NODE]);
    json_member_string(out, "To", member);
    explain_put_time(out, "Published", line.published_ms);
    put_length(out, &outage, now_ms);
    explain_put_reason(out, found, false);
    json_member_open(out, "Steps", '[');
    put_step(out, outage.start_ms, before.from_ms, before.subject, before.text);
    put_step(out, outage.start_ms, line.critical_ms, member, "failed its health check");
    put_step(out, outage.start_ms, entry->since_ms, member, "reported that it had been demoted");
    put_step(out, outage.start_ms, entry->time_ms, member, "was the primary again");
    put_step(out, outage.start_ms, line.published_ms, member, publication_of(&line));
    buffer_append_text(out, "]}");
}

void explain_put_demotion(struct buffer *out, const struct explain_case *found)
{
    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", "demotion");
    explain_put_time(out, "Time", found->entry.time_ms);
    json_member_text(out, "Summary", "The cluster has become a standby cluster");
    explain_put_reason(out, found, false);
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
    explain_put_reason(out, found, false);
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
    uint64_t start_ms = servers_last_ms(election);
    const char *what =
        found->missed.id != 0 ? "The servers had no quorum" : "All servers were down";

    /* A server that kept running knows better when the last leader was heard. */
    if (found->missed.since_ms > start_ms) {
        start_ms = found->missed.since_ms;
    }
    json_member_open(out, "Incident", '{');
    json_member_text(out, "Kind", "servers");
    explain_put_time(out, "Time", start_ms != 0 ? start_ms : election->time_ms);
    if (start_ms != 0) {
        json_member_double(out, "OutageSeconds", explain_seconds(start_ms, election->time_ms));
        json_member_format(out, "Summary", "%s for up to %s", what,
                           duration_round(duration_since_ms(start_ms, election->time_ms)).text);
    } else {
        json_member_format(out, "Summary", "%s until this time", what);
    }
    buffer_append_char(out, '}');
}
