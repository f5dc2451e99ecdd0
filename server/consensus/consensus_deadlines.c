/* Tells the followers which sessions will expire next, because only the leader keeps timers. The
 * times serve only diagnostics, and never affect a session. They are sent without a request, so
 * that the status never waits for a leader that has just failed. */

#include "server/consensus/consensus_deadlines.h"

#include "server/base/duration.h"
#include "server/consensus/consensus_internal.h"

enum {
    DEADLINES_SENT_MAX = 127, /* the first seven levels of the timers' heap */
    DEADLINES_INTERVAL_MS = 1000,
    DEADLINES_VALID_MS = 3000, /* An older message is not used. */
};

/* Returns true if this server's timers decide when sessions expire, and are running. */
static bool deadlines_are_own(const struct consensus *consensus)
{
    const struct consensus_sessions *sessions = &consensus->sessions;

    return consensus_leader_is_ready(consensus) && !sessions->outdated && sessions->held_ms == 0;
}

static uint64_t timer_remaining_ms(const struct session_timer *timer, uint64_t now_ms)
{
    if (timer->ending_index != 0) {
        return 0;
    }
    return duration_until_ms(timer->due_ms, now_ms);
}

void consensus_deadlines_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_deadlines *deadlines = &consensus->deadlines;
    const size_t count = session_timers_count(consensus->sessions.timers);

    if (!deadlines_are_own(consensus) || count == 0 ||
        duration_since_ms(deadlines->sent_ms, now_ms) < DEADLINES_INTERVAL_MS) {
        return;
    }
    deadlines->sent_ms = now_ms;
    buffer_clear(&consensus->scratch);
    message_put_timers(&consensus->scratch, consensus->term, consensus->apply.index);
    for (size_t i = 0; i < count && i < DEADLINES_SENT_MAX; i++) {
        const struct session_timer *timer = session_timers_at(consensus->sessions.timers, i);
        const struct message_timer described = {.session = timer->id,
                                                .remaining_ms = timer_remaining_ms(timer, now_ms),
                                                .sender = SLICE_EMPTY};

        (void)message_put_timer(&consensus->scratch, &described); /* So few timers always fit. */
    }
    consensus_send_scratch(consensus, 0, MESSAGE_DEADLINES);
}

void consensus_on_deadlines(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct consensus_deadlines *deadlines = &consensus->deadlines;

    if (from == consensus->leader && payload.size <= MESSAGE_TIMERS_BYTES_MAX) {
        buffer_clear(&deadlines->received);
        buffer_append_slice(&deadlines->received, payload);
        deadlines->received_ms = consensus_now_ms(consensus);
    }
}

bool consensus_session_remaining(const struct consensus *consensus, const struct uuid *id,
                                 uint64_t *remaining_ms)
{
    const struct consensus_deadlines *deadlines = &consensus->deadlines;
    const uint64_t now_ms = consensus_now_ms(consensus);
    const uint64_t age_ms = duration_since_ms(deadlines->received_ms, now_ms);
    struct message_timer timer;
    struct reader reader;
    uint64_t term, index;

    if (deadlines_are_own(consensus)) {
        const struct session_timer *own = session_timers_find(consensus->sessions.timers, id);

        if (own != NULL) {
            *remaining_ms = timer_remaining_ms(own, now_ms);
        }
        return own != NULL;
    }
    /* A new leader restarts the timers, so the times of an earlier term do not apply. */
    if (consensus->leader == 0 || age_ms > DEADLINES_VALID_MS ||
        !message_get_timers(buffer_slice(&deadlines->received), &term, &index, &reader) ||
        term != consensus->term) {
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

void consensus_deadlines_deinit(struct consensus *consensus)
{
    buffer_deinit(&consensus->deadlines.received);
}
