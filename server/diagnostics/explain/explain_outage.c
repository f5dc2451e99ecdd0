/* The one definition of an outage. It begins between the old primary's last sign of life and the
 * first sign that it has stopped. It ends with the first sign of a writable primary, and not before
 * the last sign that there was none.
 *
 * The servers cannot see commits, and most symptoms do not prove a stop: PostgreSQL keeps running
 * without its Patroni, its agent or its lock. sign_of() says what each journal entry shows, and the
 * rest of this file knows only these signs. */

#include "kv/util/macros.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/explain_internal.h"
#include "server/state/commands/command_events.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_report.h"

enum {
    /* Without a recorded sign of life, a symptom this long before the next one belongs to it. */
    REACH_MS = 60 * 1000,
    RETRY_MS = 10 * 1000, /* Patroni's default retry_timeout */
};

/* The member whose signs are wanted. */
struct subject {
    const struct explain_case *found;
    const struct journal_entry *lock; /* an entry that has its session's name and node */
    struct slice member, scope, service;
};

/* --- what an entry shows --- */

static struct sign sign_at(enum sign_kind kind, uint64_t ms, const char *text)
{
    return (struct sign){.kind = kind, .ms = ms, .text = text};
}

/* A symptom that follows its failure by up to DETECTION_MS. */
static struct sign late_sign(enum sign_kind kind, uint64_t ms, const char *text)
{
    return (struct sign){.kind = kind, .ms = ms, .delay_ms = DETECTION_MS, .text = text};
}

static struct sign sign_of_check(const struct clue *clue)
{
    const char *brace =
        clue->detail.size > 0 ? memchr(clue->detail.data, '{', clue->detail.size) : NULL;
    const struct patroni_report body = patroni_report_parse(
        brace == NULL ? SLICE_EMPTY
                      : slice_from(brace, clue->detail.size - (size_t)(brace - clue->detail.data)));
    struct sign sign = sign_at(SIGN_NONE, clue->time_ms, NULL);
    char text[WALL_TEXT_BYTES] = "";

    if (body.role == PATRONI_ROLE_REPLICA) {
        sign = late_sign(SIGN_STOPPED, clue->time_ms, "ran as a replica");
    } else if (clue->critical) {
        sign = late_sign(brace != NULL ? SIGN_FAILING : SIGN_SILENT, clue->time_ms,
                         "failed its health check");
        sign.refused = patroni_check_contact(clue->detail) == PATRONI_DOWN;
    } else if (clue->shows == SHOWS_HEALTH) {
        sign = sign_at(SIGN_NAMED, clue->time_ms, "passed its health check");
    }
    if (slice_copy_text(body.started_at, text, sizeof(text))) {
        text[strlen("YYYY-MM-DD")] = 'T';
        (void)wall_parse(slice_from_text(text), &sign.started_ms); /* It may be invalid. */
    }
    return sign;
}

static struct sign sign_of_service(const struct clue *clue)
{
    if (clue->kind == JOURNAL_CHECK_CHANGED) {
        return sign_of_check(clue);
    }
    if (clue->as_replica) {
        return late_sign(SIGN_STOPPED, clue->time_ms, "was registered as a replica");
    }
    if (clue->shows == SHOWS_STANDBY_LEADER) {
        return sign_at(SIGN_NAMED, clue->time_ms, "was published as the standby leader");
    }
    return sign_at(clue->shows == SHOWS_PRIMARY ? SIGN_NAMED : SIGN_NONE, clue->time_ms,
                   "was published as the primary");
}

static struct sign sign_of_report(const struct clue *clue)
{
    struct sign sign = sign_at(SIGN_STOPPED, clue->time_ms, "reported that it was not the primary");

    if (clue->kind == JOURNAL_HOLDER_DEMOTED) {
        sign.text = "reported that it had been demoted";
    } else if (command_events_leads(clue->status, clue->detail)) {
        sign = sign_at(SIGN_SERVING, clue->time_ms, "reported that it was the leader");
    } else if (clue->kind == JOURNAL_HOLDER_REPORTED &&
               (clue->status.size == 0 || slice_equal(clue->detail, SLICE_LITERAL("promoted")))) {
        sign.kind = SIGN_NONE; /* ACLs hide the state, or the promotion may be complete. */
    } else if (!slice_equal(clue->status, SLICE_LITERAL("running"))) {
        sign.text = "reported that PostgreSQL was not running";
    }
    sign.renewed_ms = clue->since_ms;
    return sign;
}

static struct sign sign_of_election(const struct clue *clue, struct slice node)
{
    struct sign sign = sign_at(SIGN_SILENT, clue->since_ms, "was without a Raft leader");

    if (wall_parse(clue->status, &sign.ms)) {
        sign.text = "was without any server";
        sign.exact = true;
    } else if (slice_equal_nocase(clue->detail, node)) {
        sign.text = "stopped responding as the Raft leader";
        sign.exact = sign.of_host = true;
    }
    return sign.ms != 0 && clue->cause != JOURNAL_HANDED_OVER ? sign : (struct sign){0};
}

static struct sign sign_of_node(const struct clue *clue)
{
    struct sign sign = {.kind = SIGN_SILENT, .ms = clue->time_ms, .exact = true};

    if (clue->kind == JOURNAL_MEMBER_FAILED) {
        sign = late_sign(SIGN_SILENT, clue->time_ms, "was marked as failed");
        sign.of_host = true;
    } else if (clue->kind == JOURNAL_NODE_PAUSED || clue->kind == JOURNAL_LEADER_MISSED) {
        sign.ms = clue->since_ms;
        sign.text = clue->kind == JOURNAL_NODE_PAUSED ? "was paused" : "was without a Raft leader";
    } else if (clue->kind == JOURNAL_AGENT_STOPPED) {
        sign.text = "stopped its agent";
    } else {
        sign.kind = explain_is_agent_start(clue->kind, clue->detail) ? SIGN_AGENT_START : SIGN_NONE;
    }
    return sign;
}

/* Behind a load balancer, several members register on one node. The entry of a registration does
 * not name the instance, but the entry of its new check does, and follows at once. */
static bool registers_other_member(const struct subject *subject, const struct clue *clue)
{
    const struct clue *next = clue + 1;

    return clue->kind == JOURNAL_SERVICE_REGISTERED &&
           next < subject->found->clues + subject->found->clue_count &&
           next->time_ms == clue->time_ms && slice_equal_nocase(next->node, clue->node) &&
           !explain_is_of_member(next, subject->lock);
}

static struct sign sign_of(const struct subject *subject, const struct clue *clue)
{
    const struct explain_case *found = subject->found;

    if (clue->kind == JOURNAL_LEADER_ELECTED) {
        return sign_of_election(clue, subject->lock->text[JOURNAL_NODE]);
    }
    if (clue->kind == JOURNAL_FENCE_STOPPED && clue->of_cluster &&
        slice_equal(clue->status, subject->member)) {
        return sign_at(SIGN_FENCED, min_u64(clue->since_ms, clue->time_ms),
                       "was stopped by its fence");
    }
    if (!explain_is_of_member(clue, subject->lock) || registers_other_member(subject, clue)) {
        return (struct sign){0};
    }
    if (clue->of_cluster && journal_is_of_holder(clue->kind)) {
        return sign_of_report(clue);
    }
    if (clue->of_cluster && clue->kind == JOURNAL_COMMITS_BLOCKED) {
        return late_sign(SIGN_FAILING, clue->since_ms, "could not commit");
    }
    if (clue->of_cluster && clue->kind == JOURNAL_COMMITS_UNBLOCKED &&
        slice_equal(clue->status, SLICE_LITERAL("yes"))) {
        return sign_at(SIGN_SERVING, clue->time_ms, "could commit");
    }
    if (clue->service.size == 0) {
        return sign_of_node(clue);
    }
    if ((slice_equal_nocase(clue->service, subject->service) ||
         slice_equal_nocase(clue->service, found->tied_service)) &&
        !explain_is_of_sibling(found->txn, clue, subject->scope)) {
        return sign_of_service(clue);
    }
    return (struct sign){0};
}

static bool sign_serves(const struct sign *sign)
{
    return sign->kind == SIGN_SERVING || sign->kind == SIGN_NAMED;
}

/* --- the beginning --- */

static void keep_earliest(uint64_t *earliest_ms, uint64_t ms)
{
    if (ms != 0 && (*earliest_ms == 0 || ms < *earliest_ms)) {
        *earliest_ms = ms;
    }
}

static void keep_first(struct sign *first, const struct sign *sign)
{
    if (first->ms == 0 || sign->ms < first->ms) {
        *first = *sign;
    }
}

/* Returns when the servers learned of the outage at the latest. */
static uint64_t noticed_ms(const struct journal_entry *entry)
{
    return journal_is_restart(entry) ? entry->since_ms : entry->time_ms;
}

/* Returns true if the clue is from the old primary's time. The IDs give the order, but a note can
 * be written long after its time, and a wrong clock can give any time. */
static bool clue_precedes(const struct explain_case *found, const struct clue *clue)
{
    const uint64_t limit_ms = noticed_ms(&found->entry);

    if (clue->id <= found->promoted_id || clue->time_ms + EXPLAIN_BEFORE_MS < limit_ms) {
        return false;
    }
    if (journal_is_restart(&found->entry)) {
        return clue->time_ms <= limit_ms;
    }
    return clue->id <= found->entry.id ? !explain_is_after(clue->time_ms, limit_ms)
                                       : clue->time_ms < limit_ms;
}

/* Finds the first of Patroni's own statements that nothing has refuted. Returns the sign of life
 * that was recorded for this outage, or 0. Patroni renews its session whatever PostgreSQL does, so
 * a renewal counts only before such a statement. */
static uint64_t find_statement(const struct subject *old, struct explain_outage *outage)
{
    const struct explain_case *found = old->found;
    const struct journal_entry *end = &found->entry;
    uint64_t renewed_ms = 0, requested_ms = 0;

    for (const struct clue *clue = found->clues; clue < found->clues + found->clue_count; clue++) {
        if (!clue_precedes(found, clue)) {
            continue;
        }
        const struct sign sign = sign_of(old, clue);

        if (clue->of_cluster && clue->kind == JOURNAL_SWITCHOVER_REQUESTED &&
            end->cause == JOURNAL_SWITCHOVER) {
            requested_ms = clue->time_ms;
        } else if (sign_serves(&sign)) {
            *outage = (struct explain_outage){.alive_ms = sign.ms};
            renewed_ms = 0;
        } else if (sign.kind >= SIGN_FAILING && sign.ms >= outage->alive_ms) {
            keep_first(&outage->symptom, &sign);
            keep_earliest(&outage->stopped_ms, sign.kind == SIGN_STOPPED ? sign.ms : 0);
            keep_earliest(&renewed_ms, sign.renewed_ms);
            outage->offline |= clue->kind == JOURNAL_HOLDER_DEMOTED;
        }
    }
    if (explain_moves_lock(end) && end->cause != JOURNAL_EARLY_FAILOVER) {
        keep_earliest(&renewed_ms, end->since_ms);
    }
    const uint64_t limit_ms = outage->symptom.ms != 0 ? outage->symptom.ms : end->time_ms;

    return max_u64(renewed_ms <= limit_ms ? renewed_ms : 0,
                   requested_ms <= limit_ms ? requested_ms : 0);
}

/* Goes back through the losses of contact that followed `lived_ms`. Returns the earliest time at
 * which the failure behind the symptoms can have happened, or 0 if that is unknown. */
static uint64_t find_silence(const struct subject *old, uint64_t lived_ms,
                             struct explain_outage *outage)
{
    const struct explain_case *found = old->found;
    const uint64_t fence_ms =
        found->entry.cause == JOURNAL_EARLY_FAILOVER ? found->entry.since_ms : 0;
    struct sign *first = &outage->symptom;
    uint64_t reach_ms = first->ms != 0 ? first->ms : noticed_ms(&found->entry);
    uint64_t earliest_ms = first->delay_ms != 0 ? first->ms - first->delay_ms : 0;

    if (found->entry.cause == JOURNAL_TTL_EXPIRED) {
        keep_earliest(&reach_ms, explain_renewed_ms(&found->entry));
    }
    for (size_t i = found->clue_count; i-- > 0;) {
        const struct clue *clue = &found->clues[i];

        if (!clue_precedes(found, clue) || clue->time_ms < lived_ms ||
            clue->time_ms + REACH_MS < reach_ms) {
            continue;
        }
        const struct sign sign = sign_of(old, clue);
        const bool heard = clue->time_ms < fence_ms;

        /* A fence heard the host until its silence began, unless the host was gone already. */
        if (heard && clue->kind == JOURNAL_MEMBER_ALIVE && explain_is_of_member(clue, old->lock)) {
            break;
        }
        if (sign.kind != SIGN_SILENT || (heard && !sign.exact && sign.delay_ms == 0)) {
            continue;
        }
        keep_earliest(&earliest_ms, sign.ms - sign.delay_ms);
        keep_earliest(&reach_ms, sign.ms);
        keep_earliest(&outage->silent_ms, sign.of_host ? sign.ms : 0);
        outage->without_servers |= clue->kind == JOURNAL_LEADER_ELECTED && clue->status.size > 0;
        keep_first(first, &sign);
    }
    return first->exact ? first->ms : earliest_ms;
}

static void find_beginning(const struct subject *old, struct explain_outage *outage)
{
    const struct journal_entry *end = &old->found->entry, *election = &old->found->election;
    uint64_t lived_ms = find_statement(old, outage);
    const uint64_t served_ms = max_u64(outage->alive_ms, old->found->promoted_ms);
    /* A Patroni that has demoted its primary for lack of contact renews its session before it can
     * report that. A renewal soon after a silence is then no sign of life. */
    const uint64_t doubt_ms = outage->offline ? min_u64(RETRY_MS, lived_ms) : 0;
    const uint64_t earliest_ms = find_silence(old, max_u64(lived_ms - doubt_ms, served_ms), outage);

    if (doubt_ms != 0) {
        keep_earliest(&lived_ms, earliest_ms);
    }

    /* A fence ends the lock once the host has been silent for the delay, and synchronous commits
     * have failed since. It may be late if it had to wait for the servers, or has restarted. */
    if (end->cause == JOURNAL_EARLY_FAILOVER) {
        keep_earliest(&outage->stopped_ms, end->since_ms != 0 ? end->since_ms : end->time_ms);
        if (election->time_ms < end->since_ms &&
            (outage->symptom.ms == 0 || end->since_ms <= outage->symptom.ms)) {
            lived_ms = end->since_ms;
        }
    }
    if (lived_ms == 0) {
        lived_ms = earliest_ms;
    }
    outage->alive_ms = lived_ms != 0 ? max_u64(lived_ms, served_ms) : 0;
}

/* --- the end --- */

/* Takes a sign from the time until the first certain sign of a writable primary. `same` says that
 * it is about the old primary, whose PostgreSQL was running at `since_ms`. */
static void see_return(struct explain_outage *outage, const struct sign *sign, bool same,
                       uint64_t since_ms)
{
    if (outage->writable.ms != 0) {
        outage->writable = sign_serves(sign) ? *sign : outage->writable;
        return;
    }
    if (sign->kind == SIGN_STOPPED) {
        outage->unready_ms = max_u64(outage->unready_ms, sign->ms);
        outage->lasts = true;
    } else if (sign_serves(sign)) {
        outage->unready_ms = max_u64(outage->unready_ms, sign->renewed_ms);
        outage->writable = *sign;
        outage->lasts = false;
    }
    if (same && sign->kind == SIGN_STOPPED) {
        keep_earliest(&outage->stopped_ms, sign->ms);
    } else if (same && sign->started_ms > since_ms &&
               !explain_is_after(sign->started_ms, sign->ms)) {
        keep_earliest(&outage->stopped_ms, sign->started_ms);
    }
}

/* Follows the next holder, until it reports that it has been the primary and no longer is. */
static void find_end(const struct subject *next, bool same, struct explain_outage *outage)
{
    const struct explain_case *found = next->found;
    const uint64_t since_ms =
        outage->alive_ms != 0 ? outage->alive_ms : noticed_ms(&found->entry) - SLACK_MS;
    bool waits = true;

    for (const struct clue *clue = found->clues;
         clue < found->clues + found->clue_count && clue->id < found->next_end_id; clue++) {
        if (clue->id <= found->promoted_id || clue_precedes(found, clue) ||
            explain_is_after(noticed_ms(&found->entry), clue->time_ms) ||
            (!outage->lasts && clue->time_ms > outage->unready_ms + EXPLAIN_AFTER_MS)) {
            continue;
        }
        const struct sign sign = sign_of(next, clue);
        const bool holds = clue->id > found->acquired.id;

        if (holds && clue->of_cluster && sign.kind == SIGN_STOPPED &&
            clue->kind != JOURNAL_HOLDER_REPORTED) {
            outage->superseded = outage->writable.ms == 0;
            return;
        }
        if (waits && (holds || (same && !sign_serves(&sign)))) {
            see_return(outage, &sign, same, since_ms);
            /* Patroni registers the primary's service as soon as it has begun the promotion. */
            waits = !sign_serves(&sign) || clue->kind == JOURNAL_SERVICE_REGISTERED;
        }
        if (holds && sign.kind == SIGN_NAMED && outage->named.ms == 0) {
            outage->named = sign;
            outage->shown = clue->shows;
        }
        if (!waits && outage->named.ms != 0) {
            return;
        }
    }
}

/* Maintenance mode or another check can keep a writable primary out of DNS. That time is no part of
 * the outage, and has an incident of its own. */
static void find_name(const struct explain_case *found, struct explain_outage *outage)
{
    const uint64_t from_id = max_u64(found->acquired.id, found->promoted_id);
    const uint64_t named_ms = outage->named.ms;

    for (const struct clue *clue = found->clues;
         clue < found->clues + found->clue_count && clue->id < found->next_end_id; clue++) {
        if (named_ms == 0 || clue->id < from_id || !clue->of_cluster || !clue->of_name) {
            continue;
        }
        if (!journal_begins_period(clue->kind) && outage->named.ms == 0) {
            outage->named =
                sign_at(SIGN_NAMED, max_u64(clue->time_ms, named_ms), "appeared in DNS");
        } else if (journal_begins_period(clue->kind) &&
                   !explain_is_after(clue->since_ms, named_ms)) {
            outage->named.ms = 0;
        }
    }
}

/* --- evidence that arrives later --- */

/* A fence reports a stop once it reaches the servers, with a time of its own clock. */
static void see_fence(const struct explain_case *found, const struct clue *clue,
                      struct explain_outage *outage)
{
    const struct journal_entry *end = &found->entry;
    const uint64_t over_ms = outage->writable.ms != 0 ? outage->writable.ms : clue->time_ms;
    const uint64_t ms = clue->since_ms > outage->alive_ms && clue->since_ms < clue->time_ms
                            ? clue->since_ms
                            : clue->time_ms;

    if (ms <= outage->alive_ms || explain_is_after(ms, over_ms) || clue->id > found->next_end_id) {
        return;
    }
    keep_earliest(&outage->stopped_ms, ms);
    outage->fenced = true;
    /* The fence found a running primary whose host had always been in contact, and whose Patroni
     * was dead and did not merely wait for PostgreSQL. Its standbys followed it as long as it had
     * the lock. */
    if (outage->symptom.refused && outage->silent_ms == 0 && ms >= end->time_ms) {
        outage->alive_ms = end->time_ms;
    }
}

static void find_later(const struct subject *old, struct explain_outage *outage)
{
    const struct explain_case *found = old->found;
    const uint64_t over_ms = max_u64(outage->unready_ms, outage->writable.ms);

    for (const struct clue *clue = found->clues; clue < found->clues + found->clue_count; clue++) {
        if (clue->id <= found->promoted_id || clue->time_ms <= outage->alive_ms ||
            clue->service.size > 0) {
            continue;
        }
        const enum sign_kind kind = sign_of(old, clue).kind;

        if (kind == SIGN_FENCED) {
            see_fence(found, clue, outage);
        } else if (kind == SIGN_AGENT_START && !explain_is_after(clue->time_ms, over_ms)) {
            outage->rebooted = outage->alive_ms != 0;
        }
    }
}

/* --- jumps of the clock --- */

/* Returns true if the outage's signs may lie on both sides of a JOURNAL_CLOCK_JUMPED. Its time_ms
 * can be compared with the entries that follow it, and its since_ms with those that precede it. */
static bool jump_divides(const struct explain_case *found, const struct explain_outage *outage,
                         const struct clue *jump)
{
    if (jump->id < found->entry.id) {
        return jump->time_ms + REACH_MS > noticed_ms(&found->entry) ||
               (outage->alive_ms != 0 && jump->time_ms >= outage->alive_ms);
    }
    if (outage->lasts || jump->id < found->acquired.id) {
        return true;
    }
    /* The leader writes the entry a moment after the jump, so a sign can slip in before it. */
    return jump->since_ms <= outage->unready_ms + EXPLAIN_AFTER_MS &&
           (outage->writable.ms == 0 ||
            !explain_is_after(min_u64(jump->since_ms, jump->time_ms), outage->writable.ms));
}

/* Only the nearest jump on each side has a time that can be compared with the outage's. */
static bool has_jump(const struct explain_case *found, const struct explain_outage *outage)
{
    bool earlier = false;

    for (const struct clue *clue = found->clues;
         clue < found->clues + found->clue_count && clue->id < found->next_end_id; clue++) {
        if (clue->kind != JOURNAL_CLOCK_JUMPED || clue->id <= found->promoted_id) {
            continue;
        }
        if (clue->id > found->entry.id) {
            return earlier || jump_divides(found, outage, clue);
        }
        earlier = jump_divides(found, outage, clue);
    }
    return earlier;
}

struct explain_outage explain_outage(const struct explain_case *found)
{
    const struct journal_entry *end = &found->entry, *next = &found->acquired;
    const bool keeps = !explain_moves_lock(end);
    const bool same = keeps || explain_is_same_member(end, next);
    /* Patroni gives up the lock of a running primary only to take it again at once, as it does when
     * it starts and finds the lock of its former session. */
    const bool retaken =
        same && end->kind == JOURNAL_LOCK_RELEASED && next->time_ms <= end->time_ms + RETRY_MS;
    struct subject old = {.found = found, .lock = end};
    struct buffer service = {0};
    struct explain_outage outage = {0};

    old.member = explain_member(end, &old.scope);
    patroni_service_name(&service, old.scope);
    old.service = buffer_slice(&service);
    struct subject successor = old;

    find_beginning(&old, &outage);
    if (keeps || (end->kind == JOURNAL_LOCK_RELEASED && !retaken)) {
        keep_earliest(&outage.stopped_ms, noticed_ms(end));
    }
    outage.unready_ms = max_u64(noticed_ms(end), next->time_ms);
    outage.lasts = keeps || next->id == 0;
    if (keeps || next->id != 0) {
        successor.lock = keeps ? end : next;
        find_end(&successor, same, &outage);
        find_name(found, &outage);
    }
    if (journal_is_restart(end) && (outage.writable.ms == 0 || outage.writable.ms > end->time_ms)) {
        outage.writable = sign_at(SIGN_SERVING, end->time_ms, "was the primary again");
        outage.unready_ms = min_u64(outage.unready_ms, end->time_ms);
    }
    outage.lasts &=
        outage.writable.ms == 0 && !outage.superseded && found->next_end_id == UINT64_MAX;
    find_later(&old, &outage);
    /* The agent and Patroni have both started again, and PostgreSQL had stopped: so had the host.
     * Its silence dates that, unless the former Patroni was heard afterwards. */
    outage.rebooted &= retaken && outage.stopped_ms != 0;
    keep_earliest(&outage.stopped_ms,
                  outage.rebooted && outage.stopped_ms >= end->time_ms ? outage.silent_ms : 0);
    outage.clock_jumped = has_jump(found, &outage);
    buffer_deinit(&service);
    return outage;
}
