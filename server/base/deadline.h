#ifndef SERVER_BASE_DEADLINE_H
#define SERVER_BASE_DEADLINE_H

/* The rule for a timer that fires late ("Clocks and pauses" in docs/internals/architecture.md).
 * Such a timer shows that this process has not run, so the awaited event may be waiting unread. The
 * timer grants one short grace period, and then decides even if it is late again. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

enum {
    DEADLINE_LATE_MS = 10,   /* A timer is late if it fires more than this after its time. */
    DEADLINE_GRACE_MS = 500, /* enough to accept a connection, and to serve its request */
};

struct deadline {
    uint64_t due_ms; /* uv_now */
    bool extended;
};

/* Starts `timer`, which must be open, to call `callback` once after `timeout_ms`. Cannot fail. */
static inline void deadline_start(struct deadline *deadline, uv_timer_t *timer,
                                  uv_timer_cb callback, uint64_t timeout_ms)
{
    *deadline = (struct deadline){.due_ms = uv_now(timer->loop) + timeout_ms};
    (void)uv_timer_start(timer, callback, timeout_ms, 0);
}

/* Call this from the timer's callback. Returns true if it has restarted the timer for the grace
 * period, and false if the caller must decide now. Cannot fail. */
static inline bool deadline_extend(struct deadline *deadline, uv_timer_t *timer,
                                   uv_timer_cb callback)
{
    if (deadline->extended || uv_now(timer->loop) <= deadline->due_ms + DEADLINE_LATE_MS) {
        return false;
    }
    deadline_start(deadline, timer, callback, DEADLINE_GRACE_MS);
    deadline->extended = true;
    return true;
}

#endif
