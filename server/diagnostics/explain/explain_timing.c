/* Decides from the order of events whether a node's outage can have caused a journal entry.
 *
 * A client must renew its session within one TTL, and the session expires after two. An outage
 * therefore explains an expiry only if it began before the renewal was due and lasted until the
 * expiry. If it began later, the client had already missed its renewal. If it was over by then, the
 * client had a whole TTL left in which to renew. */

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/diagnostics/explain/explain_internal.h"

enum {
    /* A node is almost always marked failed within this time of its failure. */
    DETECTION_SLOW_MS = 30 * 1000,
    FLAPPING_MS = 10 * 60 * 1000,
};

/* The period in which an outage could have caused the journal entry that is being explained,
 * typically the expiry of a session. */
struct window {
    /* start of the period, normally the session's last renewal; earlier events cannot be the
     * cause */
    uint64_t from_ms;
    /* when the session's next renewal was due; equal to end_ms unless the entry is about an expired
     * TTL */
    uint64_t due_ms;
    uint64_t end_ms; /* the time of the journal entry that is being explained */
};

/* A period in which the node's agent could not reach the servers. */
struct outage {
    /* the journal entry that began the outage: an agent stop, a pause, or the member failing or
     * leaving; NULL if there is none */
    const struct clue *first;
    /* the first entry in the outage that marks the member as failed or left, or NULL */
    const struct clue *member;
    const struct clue *back; /* the entry that shows that the outage had ended, or NULL */
    uint64_t alive_ms;       /* time of the agent's last sign of life before the outage */
};

enum fit { FIT_NO, FIT_MAYBE, FIT_YES };

struct weighing {
    struct window window;
    /* of the outages examined so far, the one whose timing best explains the journal entry */
    struct outage best;
    enum fit fit;
    uint64_t renewed_ms; /* the last renewal of the expired session, or 0 */
    bool refuted;        /* The node counts as failed, but the session was renewed afterwards. */
};

static uint64_t earlier(uint64_t ms, uint64_t by_ms)
{
    return ms > by_ms ? ms - by_ms : 0;
}

static struct window window_of(const struct journal_entry *entry)
{
    const uint64_t end_ms = entry->time_ms;
    int64_t ttl_ns;

    if (entry->cause != JOURNAL_TTL_EXPIRED ||
        !duration_parse(entry->text[JOURNAL_TTL], &ttl_ns, NULL) || ttl_ns <= 0) {
        return (struct window){earlier(end_ms, DETECTION_SLOW_MS), end_ms, end_ms};
    }
    const uint64_t ttl_ms = (uint64_t)ttl_ns / NS_PER_MS;

    /* The entry lacks the time of the last renewal if a new Raft leader never saw one. That leader
     * restarted the session's timer two TTLs before the expiry, and the session had been renewed at
     * most two TTLs before that. The last renewal was therefore at most four TTLs before the
     * expiry. */
    return (struct window){entry->since_ms != 0 ? entry->since_ms : earlier(end_ms, 4 * ttl_ms),
                           earlier(end_ms, ttl_ms), end_ms};
}

uint64_t explain_renewed_ms(const struct journal_entry *entry)
{
    int64_t ttl_ns;

    if (entry->since_ms != 0) {
        return entry->since_ms;
    }
    if (!duration_parse(entry->text[JOURNAL_TTL], &ttl_ns, NULL) || ttl_ns <= 0) {
        return 0;
    }
    return earlier(entry->time_ms, 2 * ((uint64_t)ttl_ns / NS_PER_MS));
}

/* Returns the time by which the outage had certainly begun. */
static uint64_t outage_begun_ms(const struct outage *outage)
{
    return outage->first->kind == JOURNAL_NODE_PAUSED ? outage->first->since_ms
                                                      : outage->first->time_ms;
}

static enum fit outage_fit(const struct outage *outage, const struct window *window)
{
    const uint64_t begun_ms = outage_begun_ms(outage);
    const uint64_t over_ms = outage->back != NULL ? outage->back->time_ms + SLACK_MS : UINT64_MAX;
    const enum fit lasted = over_ms >= window->end_ms ? FIT_YES : FIT_MAYBE;

    if (over_ms < window->due_ms) {
        return FIT_NO;
    }
    if (outage->first->kind == JOURNAL_MEMBER_FAILED && begun_ms > window->due_ms) {
        /* The node was marked as failed only after the renewal was due. The outage may still have
         * begun in time to be the cause, because the servers need some time to notice a failure. */
        if (window->due_ms == window->end_ms || outage->alive_ms > window->due_ms ||
            begun_ms > window->end_ms + SLACK_MS || begun_ms > window->due_ms + DETECTION_SLOW_MS) {
            return FIT_NO;
        }
        return begun_ms <= window->due_ms + DETECTION_MS ? lasted : FIT_MAYBE;
    }
    if (begun_ms > window->due_ms) {
        return FIT_NO;
    }
    if (outage->first->kind == JOURNAL_AGENT_STOPPED && outage->member == NULL &&
        outage->back == NULL && begun_ms + DETECTION_MS < window->end_ms) {
        /* The agent reported that it was stopping, but the servers never marked it as failed or
         * left. It has therefore probably restarted, and its report of that was lost. */
        return begun_ms + DETECTION_SLOW_MS < window->due_ms ? FIT_NO : FIT_MAYBE;
    }
    return lasted;
}

/* Makes `outage` the best candidate if its timing explains the journal entry better than the
 * previous candidate's. If both fit equally well, the earlier outage is taken as the cause. */
static void weigh(struct weighing *weighing, const struct outage *outage)
{
    /* A renewal during the outage has come another way, so the outage does not prevent the next. */
    if (outage->member != NULL && outage->member->time_ms + SLACK_MS < weighing->renewed_ms) {
        weighing->refuted |= outage->back == NULL;
        return;
    }
    const enum fit fit = outage->first != NULL ? outage_fit(outage, &weighing->window) : FIT_NO;

    if (fit > weighing->fit || (fit != FIT_NO && fit == weighing->fit &&
                                outage_begun_ms(outage) < outage_begun_ms(&weighing->best))) {
        weighing->best = *outage;
        weighing->fit = fit;
    }
}

/* Groups the journal entries about a node (`clues`) into outages, and leaves the outage whose
 * timing best explains the entry in weighing->best. */
static void weigh_outages(struct weighing *weighing, const struct clue *const *clues, size_t count)
{
    struct outage open = {0};

    for (size_t i = 0; i < count; i++) {
        const struct clue *clue = clues[i];
        /* An agent that is stopping may still complete some requests, so a write from it just after
         * an outage began does not show that the outage is over. */
        const bool draining = open.first != NULL && clue->time_ms < open.first->time_ms + SLACK_MS;

        if (clue->kind == JOURNAL_NODE_PAUSED) {
            weigh(weighing, &(struct outage){.first = clue, .back = clue});
        } else if (clue->kind == JOURNAL_MEMBER_FAILED || clue->kind == JOURNAL_MEMBER_LEFT) {
            if (open.first != NULL && open.member == NULL &&
                clue->time_ms > open.first->time_ms + DETECTION_SLOW_MS) {
                /* The open outage began with an agent stop that is too long ago to have caused this
                 * failure, so treat the two as separate outages. */
                weigh(weighing, &open);
                open.first = NULL;
            }
            open.first = open.first != NULL ? open.first : clue;
            open.member = open.member != NULL ? open.member : clue;
        } else if (clue->kind == JOURNAL_MEMBER_ALIVE || clue->kind == JOURNAL_AGENT_STOPPED ||
                   (clue->from_agent && !draining)) {
            open.back = clue;
            weigh(weighing, &open);
            open = (struct outage){.first = clue->kind == JOURNAL_AGENT_STOPPED ? clue : NULL,
                                   .alive_ms = clue->time_ms};
        }
    }
    weigh(weighing, &open);
}

/* For an entry about an expired session, returns the first check on the node that became critical
 * after the last renewal and stayed critical. Returns NULL if there is none or the entry has
 * another cause. Also adds to `*flaps` the recent status changes of the check that `entry`
 * names. */
static const struct clue *find_check(const struct journal_entry *entry, const struct window *window,
                                     const struct clue *const *clues, size_t count, unsigned *flaps)
{
    const struct clue *found = NULL;

    for (size_t i = 0; i < count; i++) {
        const struct clue *clue = clues[i];

        if (clue->kind != JOURNAL_CHECK_CHANGED || clue->id > entry->id) {
            continue;
        }
        *flaps += clue->time_ms + FLAPPING_MS > entry->time_ms &&
                  slice_equal_nocase(clue->check, entry->text[JOURNAL_CHECK]);
        if (found == NULL) {
            found = clue->critical && clue->time_ms > window->from_ms ? clue : NULL;
        } else if (!clue->critical && slice_equal_nocase(clue->check, found->check)) {
            found = NULL;
        }
    }
    return entry->cause == JOURNAL_TTL_EXPIRED ? found : NULL;
}

/* Returns the last report of packet loss that can concern the window, or NULL. A server does not
 * repeat its report for JOURNAL_LOSS_REPEAT_MS, so the report may be that much older. */
static const struct clue *find_loss(const struct window *window, const struct clue *const *clues,
                                    size_t count)
{
    const struct clue *found = NULL;

    for (size_t i = 0; i < count; i++) {
        if (clues[i]->loss && clues[i]->since_ms < window->end_ms &&
            clues[i]->time_ms + JOURNAL_LOSS_REPEAT_MS > window->due_ms) {
            found = clues[i];
        }
    }
    return found;
}

static enum explain_blame blame_of(const struct weighing *weighing, const struct clue *check)
{
    const struct clue *first = weighing->best.first;

    if (weighing->fit == FIT_NO) {
        /* No outage prevented a renewal. If the node's agent also reported a failing check after
         * the last renewal, the agent was working, so the client itself must have stopped
         * renewing. */
        return check != NULL ? BLAME_CLIENT : BLAME_UNKNOWN;
    }
    /* Blame the outage only if its timing clearly fits and no check failed before it began. Such a
     * check suggests that the client had already stopped. */
    if (weighing->fit == FIT_MAYBE ||
        (check != NULL && check->time_ms < outage_begun_ms(&weighing->best))) {
        return BLAME_UNKNOWN;
    }
    if (first->kind == JOURNAL_MEMBER_FAILED) {
        return first->of_server ? BLAME_SERVER : BLAME_HOST;
    }
    return first->kind == JOURNAL_NODE_PAUSED ? BLAME_PAUSE : BLAME_STOP;
}

void explain_weigh(const struct journal_entry *entry, const struct clue *const *clues, size_t count,
                   struct explain_findings *out)
{
    struct weighing weighing = {.window = window_of(entry)};
    const struct outage *best = &weighing.best;

    *out = (struct explain_findings){0};
    if (entry->cause == JOURNAL_TTL_EXPIRED) {
        weighing.renewed_ms = entry->since_ms;
    }
    const struct clue *check = find_check(entry, &weighing.window, clues, count, &out->flaps);

    weigh_outages(&weighing, clues, count);
    const struct clue *loss = find_loss(&weighing.window, clues, count);

    out->node_failed = weighing.refuted;
    out->blame = blame_of(&weighing, check);
    if (out->blame == BLAME_UNKNOWN && check == NULL && loss != NULL) {
        out->blame = BLAME_LOSS;
    }

    /* Select the evidence. It always includes the up to five clues that decided the result: the
     * failed check, the packet loss, the start of the outage, the member's failure and the end of
     * the outage. The remaining slots take other changes of the agent's state from about the same
     * time. */
    const struct clue *back = best->back != NULL && !best->back->from_agent ? best->back : NULL;
    size_t spare = EXPLAIN_EVIDENCE_MAX - 5;

    for (size_t i = 0; i < count; i++) {
        const struct clue *clue = clues[i];
        const bool near = clue->time_ms >= weighing.window.from_ms &&
                          clue->time_ms <= weighing.window.end_ms + DETECTION_MS;
        const bool decisive = clue == check || clue == loss || clue == best->first ||
                              clue == best->member || clue == back;

        out->node_left |= clue->kind == JOURNAL_MEMBER_LEFT && clue->index == entry->index;
        out->node_failed |= (decisive || near) && (clue->kind == JOURNAL_MEMBER_FAILED ||
                                                   clue->kind == JOURNAL_MEMBER_LEFT);
        if (decisive || (near && spare > 0 && clue->kind >= JOURNAL_MEMBER_ALIVE &&
                         clue->kind <= JOURNAL_AGENT_STOPPED)) {
            spare -= decisive ? 0 : 1;
            out->evidence[out->evidence_count++] = clue->id;
        }
    }
}
