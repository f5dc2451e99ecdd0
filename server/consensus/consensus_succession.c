/* Passes the session timers to the successor after a leadership transfer. Without this, every
 * transfer would restart them, and frequent transfers would keep a dead client's locks forever.
 *
 * No session can end early, for the following reasons:
 *
 * 1. The leader of term T sends its timers only after it has stepped down. Having offered its
 *    leadership, it never resumes T, so the timers reflect every renewal that it acknowledged.
 *    Until then it renews as usual, so a transfer that fails has nothing to revoke and delays no
 *    renewal.
 * 2. The successor uses the timers only as the leader of term T + 1, so no other leader can have
 *    renewed a session in between. It discards them once it steps down. If it resumes its term,
 *    all timers are provisional again, including those that it has renewed.
 * 3. The successor starts all timers with their full TTL, like any new leader. A received timer
 *    replaces only such a provisional timer, and never one that the successor has renewed. The
 *    successor therefore need not wait for the timers, and each one may arrive late or not at all.
 * 4. A message holds the time that remains, and the successor counts it on its own clock. A delay
 *    can only extend a session. Different clock rates have no more effect than if the server with
 *    the fastest clock had been the leader all along.
 * 5. A restore brings in sessions that may have been renewed in another cluster. The successor
 *    discards timers that are older than a restore.
 *
 * The timers are paused between the two leaders, because no session can be renewed then. */

#include "server/consensus/consensus_succession.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"

bool consensus_succession_init(struct consensus *consensus)
{
    return session_timers_new(&consensus->succession.outgoing.timers) == STORE_OK &&
           session_timers_new(&consensus->succession.inherited.timers) == STORE_OK;
}

void consensus_succession_deinit(struct consensus *consensus)
{
    session_timers_free(consensus->succession.outgoing.timers);
    session_timers_free(consensus->succession.inherited.timers);
}

/* --- the former leader --- */

void consensus_succession_offered(struct consensus *consensus,
                                  const struct raft_message *timeout_now)
{
    assert(timeout_now->type == RAFT_TIMEOUT_NOW);
    consensus->succession.successor = timeout_now->to;
    consensus->succession.offered_term = timeout_now->term;
    session_timers_clear(
        consensus->succession.outgoing.timers); /* They belong to an earlier term. */
}

/* Takes the timers of `term`, in which this server has stepped down. */
static void succession_take(struct consensus *consensus, raft_term term)
{
    const struct consensus_sessions *sessions = &consensus->sessions;
    struct consensus_stopped_timers *outgoing = &consensus->succession.outgoing;
    const struct consensus_stopped_timers *inherited = &consensus->succession.inherited;

    assert(session_timers_count(outgoing->timers) == 0);
    consensus->succession.outgoing_term = term;
    if (sessions->timers_term == term && !sessions->outdated) {
        session_timers_swap(outgoing->timers, sessions->timers);
        outgoing->index = consensus->apply.index;
        outgoing->stopped_ms =
            sessions->held_ms != 0 ? sessions->held_ms : consensus_now_ms(consensus);
    } else if (sessions->timers_term != term && consensus->succession.accepted_term == term) {
        /* This server stepped down before its timers started. It has renewed nothing, so the timers
         * of its predecessor are still valid. */
        session_timers_swap(outgoing->timers, inherited->timers);
        outgoing->index = inherited->index;
        outgoing->stopped_ms = inherited->stopped_ms;
    }
}

void consensus_succession_leader_changed(struct consensus *consensus)
{
    struct consensus_succession *succession = &consensus->succession;

    if (succession->offered_term != 0 &&
        (consensus->role != RAFT_LEADER || consensus->term != succession->offered_term)) {
        succession_take(consensus, succession->offered_term);
        succession->offered_term = 0;
    }
    if (succession->accepted_leadership != consensus->leadership) {
        session_timers_clear(succession->inherited.timers);
    }
}

bool consensus_succession_is_sending(const struct consensus *consensus)
{
    return session_timers_count(consensus->succession.outgoing.timers) > 0;
}

static struct message_timer succession_describe(const struct consensus *consensus,
                                                const struct session_timer *timer)
{
    struct message_timer described = {.session = timer->id, .sender = SLICE_EMPTY};

    if (timer->ending_index == 0) {
        described.remaining_ms =
            duration_until_ms(timer->due_ms, consensus->succession.outgoing.stopped_ms);
    }
    if (timer->renewal != NULL) {
        described.renewal_index = timer->renewal->index;
        described.renewal_age_ms =
            duration_since_ms(timer->renewal->at_ms, consensus_now_ms(consensus));
        described.sender = slice_from(timer->renewal->sender, timer->renewal->size);
    }
    return described;
}

void consensus_succession_tick(struct consensus *consensus)
{
    struct consensus_succession *succession = &consensus->succession;
    struct buffer *out = &consensus->scratch;
    struct uuid id;

    /* Raft's messages use the same link, and must not wait behind a long queue of timers. */
    if (!consensus_succession_is_sending(consensus) ||
        peers_queue_bytes(consensus->peers, succession->successor) > MESSAGE_TIMERS_BYTES_MAX) {
        return;
    }
    assert(consensus->role != RAFT_LEADER || consensus->term > succession->outgoing_term);
    buffer_clear(out);
    message_put_timers(out, succession->outgoing_term, succession->outgoing.index);
    while (consensus_succession_is_sending(consensus)) {
        const struct message_timer timer =
            succession_describe(consensus, session_timers_first(succession->outgoing.timers));

        if (!message_put_timer(out, &timer)) {
            break;
        }
        (void)session_timers_expire(succession->outgoing.timers, UINT64_MAX, &id); /* One exists. */
    }
    if (out->failed ||
        !peers_send(consensus->peers, succession->successor, MESSAGE_TIMERS, buffer_slice(out))) {
        session_timers_clear(
            succession->outgoing.timers); /* The successor restarts these timers. */
    }
}

/* --- the successor --- */

void consensus_succession_accepted(struct consensus *consensus, raft_id predecessor)
{
    consensus->succession.accepted_term = consensus->term;
    consensus->succession.accepted_leadership = consensus->leadership;
    consensus->succession.predecessor = predecessor;
    session_timers_clear(consensus->succession.inherited.timers);
}

static void succession_inherit(struct consensus *consensus, const struct message_timer *timer)
{
    struct session_timers *inherited = consensus->succession.inherited.timers;
    const uint64_t now_ms = consensus_now_ms(consensus);
    const uint64_t age_ms = timer->renewal_age_ms;

    /* A timer that cannot be stored is restarted, which is safe. */
    if (session_timers_count(inherited) < CONSENSUS_INHERITED_TIMERS_MAX &&
        session_timers_retry(inherited, &timer->session, timer->remaining_ms) == STORE_OK &&
        timer->renewal_index != 0 && age_ms <= now_ms) {
        session_timers_renewed(inherited, &timer->session, now_ms - age_ms, timer->renewal_index,
                               timer->sender);
    }
}

void consensus_on_timers(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_timer timer;
    struct reader reader;
    uint64_t term;
    uint64_t index;

    if (!message_get_timers(payload, &term, &index, &reader)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed message with session timers");
        return;
    }
    if (consensus->leadership != consensus->succession.accepted_leadership ||
        term != consensus->term - 1 || from != consensus->succession.predecessor) {
        return;
    }
    consensus->succession.inherited.index = index;
    while (message_next_timer(&reader, &timer)) {
        succession_inherit(consensus, &timer);
    }
    consensus_succession_resume(consensus);
}

void consensus_succession_resume(struct consensus *consensus)
{
    struct session_timers *inherited = consensus->succession.inherited.timers;
    struct session_timers *timers = consensus->sessions.timers;
    const uint64_t now_ms = consensus_now_ms(consensus);
    const struct session_timer *received;
    struct uuid id;

    if (!consensus_leader_is_ready(consensus) ||
        consensus->succession.accepted_leadership != consensus->leadership) {
        return;
    }
    if (consensus->sessions.replaced_index > consensus->succession.inherited.index) {
        session_timers_clear(inherited);
    }
    session_timers_extend(inherited, now_ms);
    while ((received = session_timers_first(inherited)) != NULL) {
        const struct session_timer *timer = session_timers_find(timers, &received->id);
        const struct session_renewal *last = received->renewal;

        if (timer != NULL && timer->provisional) {
            const uint64_t due_ms =
                received->due_ms < timer->due_ms ? received->due_ms : timer->due_ms;

            /* If this fails, the provisional timer stays. */
            (void)session_timers_retry(timers, &received->id, due_ms);
            if (last != NULL) {
                session_timers_renewed(timers, &received->id, last->at_ms, last->index,
                                       slice_from(last->sender, last->size));
            }
        }
        (void)session_timers_expire(inherited, UINT64_MAX, &id); /* Removes `received`. */
    }
}
