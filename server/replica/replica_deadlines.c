/* Tells the followers which sessions will expire next, because only the leader keeps timers. The
 * times are only displayed, and never affect a session. They are sent without a request, so that
 * the status never waits for a leader that has just failed. */

#include "server/replica/replica_deadlines.h"

#include "server/base/duration.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"

enum {
    DEADLINES_SENT_MAX = 127, /* the first seven levels of the timers' heap */
    DEADLINES_INTERVAL_MS = 1000,
    DEADLINES_VALID_MS = 3000, /* An older message is not used. */
};

/* Returns true if this server's timers decide when sessions expire, and are running. */
static bool deadlines_are_own(const struct replica *replica)
{
    const struct replica_sessions *sessions = &replica->sessions;

    return replica->role == RAFT_LEADER && sessions->timers_term == replica->term &&
           !sessions->outdated && sessions->held_ms == 0;
}

static uint64_t timer_remaining_ms(const struct session_timer *timer, uint64_t now_ms)
{
    if (timer->ending_index != 0) {
        return 0;
    }
    return duration_until_ms(timer->due_ms, now_ms);
}

void replica_deadlines_sweep(struct replica *replica, uint64_t now_ms)
{
    struct replica_deadlines *deadlines = &replica->deadlines;
    const size_t count = session_timers_count(replica->sessions.timers);

    if (!deadlines_are_own(replica) || count == 0 ||
        duration_since_ms(deadlines->sent_ms, now_ms) < DEADLINES_INTERVAL_MS) {
        return;
    }
    deadlines->sent_ms = now_ms;
    buffer_clear(&replica->scratch);
    message_put_timers(&replica->scratch, replica->term, replica->apply.index);
    for (size_t i = 0; i < count && i < DEADLINES_SENT_MAX; i++) {
        const struct session_timer *timer = session_timers_at(replica->sessions.timers, i);
        const struct message_timer described = {.session = timer->id,
                                                .remaining_ms = timer_remaining_ms(timer, now_ms),
                                                .sender = SLICE_EMPTY};

        (void)message_put_timer(&replica->scratch, &described); /* So few timers always fit. */
    }
    replica_send_scratch(replica, 0, MESSAGE_DEADLINES);
}

void replica_on_deadlines(struct replica *replica, raft_id from, struct slice payload)
{
    struct replica_deadlines *deadlines = &replica->deadlines;

    if (from == replica->leader && payload.size <= MESSAGE_TIMERS_BYTES_MAX) {
        buffer_clear(&deadlines->received);
        buffer_append_slice(&deadlines->received, payload);
        deadlines->received_ms = replica_now_ms(replica);
    }
}

bool replica_session_remaining(const struct replica *replica, const struct uuid *id,
                               uint64_t *remaining_ms)
{
    const struct replica_deadlines *deadlines = &replica->deadlines;
    const uint64_t now_ms = replica_now_ms(replica);
    const uint64_t age_ms = duration_since_ms(deadlines->received_ms, now_ms);
    struct message_timer timer;
    struct reader reader;
    uint64_t term, index;

    if (deadlines_are_own(replica)) {
        const struct session_timer *own = session_timers_find(replica->sessions.timers, id);

        if (own != NULL) {
            *remaining_ms = timer_remaining_ms(own, now_ms);
        }
        return own != NULL;
    }
    /* A new leader restarts the timers, so the times of an earlier term do not apply. */
    if (replica->leader == 0 || age_ms > DEADLINES_VALID_MS ||
        !message_get_timers(buffer_slice(&deadlines->received), &term, &index, &reader) ||
        term != replica->term) {
        return false;
    }
    while (message_next_timer(&reader, &timer)) {
        if (uuid_equal(&timer.session, id)) {
            *remaining_ms = duration_until_ms(timer.remaining_ms, age_ms);
            return true;
        }
    }
    return false;
}

void replica_deadlines_deinit(struct replica *replica)
{
    buffer_deinit(&replica->deadlines.received);
}
