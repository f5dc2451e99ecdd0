/* Passes the session timers to the successor after a leadership transfer. Without this, every
 * transfer would restart them, and frequent transfers would keep a dead client's locks forever.
 *
 * No session can end early, for the following reasons:
 *
 * 1. The leader of term T sends its timers only after it has stepped down. It can never lead in T
 *    again, so the timers reflect every renewal that it acknowledged. Until then it renews as
 *    usual, so a transfer that fails has nothing to revoke and delays no renewal.
 * 2. The successor uses the timers only as the leader of term T + 1, so no other leader can have
 *    renewed a session in between.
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

#include "server/replica/replica_succession.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/replica_internal.h"

bool replica_succession_init(struct replica *replica)
{
    return session_timers_new(&replica->succession.outgoing.timers) == STORE_OK &&
           session_timers_new(&replica->succession.inherited.timers) == STORE_OK;
}

void replica_succession_deinit(struct replica *replica)
{
    session_timers_free(replica->succession.outgoing.timers);
    session_timers_free(replica->succession.inherited.timers);
}

/* --- the former leader --- */

void replica_succession_offered(struct replica *replica, const struct raft_message *timeout_now)
{
    assert(timeout_now->type == RAFT_TIMEOUT_NOW);
    replica->succession.successor = timeout_now->to;
    replica->succession.offered_term = timeout_now->term;
    session_timers_clear(replica->succession.outgoing.timers); /* They belong to an earlier term. */
}

/* Takes the timers of `term`, in which this server has stepped down. */
static void succession_take(struct replica *replica, raft_term term)
{
    const struct replica_sessions *sessions = &replica->sessions;
    struct replica_stopped_timers *outgoing = &replica->succession.outgoing;
    const struct replica_stopped_timers *inherited = &replica->succession.inherited;

    assert(session_timers_count(outgoing->timers) == 0);
    replica->succession.outgoing_term = term;
    if (sessions->timers_term == term && !sessions->outdated) {
        session_timers_swap(outgoing->timers, sessions->timers);
        outgoing->index = replica->apply.index;
        outgoing->stopped_ms = sessions->held_ms != 0 ? sessions->held_ms : replica_now_ms(replica);
    } else if (sessions->timers_term != term && replica->succession.accepted_term == term) {
        /* This server stepped down before its timers started. It has renewed nothing, so the timers
         * of its predecessor are still valid. */
        session_timers_swap(outgoing->timers, inherited->timers);
        outgoing->index = inherited->index;
        outgoing->stopped_ms = inherited->stopped_ms;
    }
}

void replica_succession_leader_changed(struct replica *replica)
{
    struct replica_succession *succession = &replica->succession;

    if (succession->offered_term != 0 &&
        (replica->role != RAFT_LEADER || replica->term != succession->offered_term)) {
        succession_take(replica, succession->offered_term);
        succession->offered_term = 0;
    }
    if (succession->accepted_term != replica->term) {
        session_timers_clear(succession->inherited.timers);
    }
}

bool replica_succession_is_sending(const struct replica *replica)
{
    return session_timers_count(replica->succession.outgoing.timers) > 0;
}

static struct message_timer succession_describe(const struct replica *replica,
                                                const struct session_timer *timer)
{
    struct message_timer described = {.session = timer->id, .sender = SLICE_EMPTY};

    if (timer->ending_index == 0) {
        described.remaining_ms =
            duration_until_ms(timer->due_ms, replica->succession.outgoing.stopped_ms);
    }
    if (timer->renewal != NULL) {
        described.renewal_index = timer->renewal->index;
        described.renewal_age_ms =
            duration_since_ms(timer->renewal->at_ms, replica_now_ms(replica));
        described.sender = slice_from(timer->renewal->sender, timer->renewal->size);
    }
    return described;
}

void replica_succession_tick(struct replica *replica)
{
    struct replica_succession *succession = &replica->succession;
    struct buffer *out = &replica->scratch;
    struct uuid id;

    /* Raft's messages use the same link, and must not wait behind a long queue of timers. */
    if (!replica_succession_is_sending(replica) ||
        peers_queue_bytes(replica->peers, succession->successor) > MESSAGE_TIMERS_BYTES_MAX) {
        return;
    }
    assert(replica->role != RAFT_LEADER || replica->term > succession->outgoing_term);
    buffer_clear(out);
    message_put_timers(out, succession->outgoing_term, succession->outgoing.index);
    while (replica_succession_is_sending(replica)) {
        const struct message_timer timer =
            succession_describe(replica, session_timers_first(succession->outgoing.timers));

        if (!message_put_timer(out, &timer)) {
            break;
        }
        (void)session_timers_expire(succession->outgoing.timers, UINT64_MAX, &id); /* One exists. */
    }
    if (out->failed ||
        !peers_send(replica->peers, succession->successor, MESSAGE_TIMERS, buffer_slice(out))) {
        session_timers_clear(
            succession->outgoing.timers); /* The successor restarts these timers. */
    }
}

/* --- the successor --- */

void replica_succession_accepted(struct replica *replica, raft_id predecessor)
{
    replica->succession.accepted_term = replica->term;
    replica->succession.predecessor = predecessor;
    session_timers_clear(replica->succession.inherited.timers);
}

static void succession_inherit(struct replica *replica, const struct message_timer *timer)
{
    struct session_timers *inherited = replica->succession.inherited.timers;
    const uint64_t now_ms = replica_now_ms(replica);
    const uint64_t age_ms = timer->renewal_age_ms;

    /* A timer that cannot be stored is restarted, which is safe. */
    if (session_timers_count(inherited) < REPLICA_INHERITED_TIMERS_MAX &&
        session_timers_retry(inherited, &timer->session, timer->remaining_ms) == STORE_OK &&
        timer->renewal_index != 0 && age_ms <= now_ms) {
        session_timers_renewed(inherited, &timer->session, now_ms - age_ms, timer->renewal_index,
                               timer->sender);
    }
}

void replica_on_timers(struct replica *replica, raft_id from, struct slice payload)
{
    struct message_timer timer;
    struct reader reader;
    uint64_t term;
    uint64_t index;

    if (!message_get_timers(payload, &term, &index, &reader)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed message with session timers");
        return;
    }
    if (replica->term != replica->succession.accepted_term || term != replica->term - 1 ||
        from != replica->succession.predecessor) {
        return;
    }
    replica->succession.inherited.index = index;
    while (message_next_timer(&reader, &timer)) {
        succession_inherit(replica, &timer);
    }
    replica_succession_resume(replica);
}

void replica_succession_resume(struct replica *replica)
{
    struct session_timers *inherited = replica->succession.inherited.timers;
    struct session_timers *timers = replica->sessions.timers;
    const uint64_t now_ms = replica_now_ms(replica);
    const struct session_timer *received;
    struct uuid id;

    if (replica->role != RAFT_LEADER || replica->sessions.timers_term != replica->term ||
        replica->succession.accepted_term != replica->term) {
        return;
    }
    if (replica->sessions.replaced_index > replica->succession.inherited.index) {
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
