/* Manages requests that wait for the agent. A request waits either for a service definition to
 * change (/v1/agent/service/:id?hash), or for its own change to reach the catalog and the disk. */

#include "server/agent/agent.h"

#include <assert.h>

#include "server/agent/agent_internal.h"
#include "server/base/duration.h"

enum {
    WAIT_BACKLOG_CHANGES = 64, /* More changes than this are not those of one Patroni. */
    WAIT_BRIEF_MS = 400,
};

static uint64_t wait_next_ms(const struct agent_waiter *list)
{
    uint64_t due_ms = UINT64_MAX;

    for (const struct agent_waiter *it = list->next; it != list; it = it->next) {
        due_ms = it->deadline_ms < due_ms ? it->deadline_ms : due_ms;
    }
    return due_ms;
}

static void agent_wait_schedule(struct agent *agent)
{
    const uint64_t now_ms = uv_now(agent->loop);

    if (agent->wakes_soon) {
        return;
    }
    const uint64_t due_ms =
        agent->woken.next != &agent->woken
            ? now_ms + 1
            : min_u64(wait_next_ms(&agent->waiters), wait_next_ms(&agent->sync_waiters));

    if (due_ms == UINT64_MAX) {
        (void)uv_timer_stop(&agent->wait_timer);
    } else {
        (void)uv_timer_start(&agent->wait_timer, agent_on_wait_timer,
                             duration_until_ms(due_ms, now_ms), 0);
    }
}

static void wait_append(struct agent_waiter *list, struct agent_waiter *waiter)
{
    assert(!waiter->waiting);
    waiter->next = list;
    waiter->previous = list->previous;
    list->previous->next = waiter;
    list->previous = waiter;
    waiter->waiting = true;
}

void agent_wait_cancel(struct agent_waiter *waiter)
{
    if (waiter->waiting) {
        waiter->next->previous = waiter->previous;
        waiter->previous->next = waiter->next;
        waiter->waiting = false;
    }
}

/* Returns the number of disk writes for which no request needs to wait any longer. That is all of
 * them if the disk hangs. */
static uint64_t wait_stored(const struct agent *agent)
{
    if (agent->store == NULL || agent->closing ||
        file_queue_stalled(agent_store_queue(agent->store), AGENT_SYNCED_MS_MAX)) {
        return UINT64_MAX;
    }
    return file_queue_finished(agent_store_queue(agent->store));
}

/* Moves each waiter in `list` to `woken` whose deadline has passed, or whose changes have reached
 * both the catalog and the disk. `oldest` is the number of the first change that the catalog lacks.
 * `stored` is the number of finished disk writes. Returns whether any deadline had passed. */
static bool wait_select(struct agent_waiter *list, uint64_t now_ms, uint64_t oldest,
                        uint64_t stored, struct agent_waiter *woken)
{
    bool due = false;

    for (struct agent_waiter *it = list->next, *next; it != list; it = next) {
        next = it->next;
        if (it->deadline_ms <= now_ms || (it->generation < oldest && it->stored <= stored)) {
            due = due || it->deadline_ms <= now_ms;
            agent_wait_cancel(it);
            /* Keep the waiter on a list until it is woken, because another waiter's callback may
             * still cancel it. */
            wait_append(woken, it);
        }
    }
    return due;
}

static void wait_run(struct agent_waiter *woken, size_t count_max)
{
    for (size_t i = 0; i < count_max && woken->next != woken; i++) {
        struct agent_waiter *waiter = woken->next;
        agent_wait_cancel(waiter);
        waiter->on_wake(waiter);
    }
}

/* Wakes the requests for changes that wait_select chooses, and returns its result. */
static bool wait_wake_synced(struct agent *agent, uint64_t now_ms, uint64_t oldest, uint64_t stored)
{
    struct agent_waiter woken = {.next = &woken, .previous = &woken};
    const bool due = wait_select(&agent->sync_waiters, now_ms, oldest, stored, &woken);

    wait_run(&woken, SIZE_MAX);
    return due;
}

bool agent_wait(struct agent *agent, struct agent_waiter *waiter)
{
    if (agent->closing) {
        return false;
    }
    wait_append(&agent->waiters, waiter);
    agent_wait_schedule(agent);
    return true;
}

void agent_wake(struct agent *agent, uint64_t now_ms)
{
    (void)wait_select(&agent->waiters, now_ms, 0, 0, &agent->woken);
    wait_run(&agent->woken, agent->closing ? SIZE_MAX : AGENT_WAKES_MAX);
    agent_wait_schedule(agent);
}

void agent_wake_soon(struct agent *agent)
{
    if (!agent->closing) {
        agent->wakes_soon = true;
        (void)uv_timer_start(&agent->wait_timer, agent_on_wait_timer, 0, 0);
    }
}

/* Returns whether the agent is currently sending nothing, because it is shutting down, leaving, or
 * backing off after a failure. */
static bool agent_sync_rests(const struct agent *agent)
{
    return agent->closing || agent->leaving || uv_now(agent->loop) < agent->retry_at_ms;
}

static bool wait_has_backlog(const struct agent *agent, uint64_t stored)
{
    return min_u64(agent_sync_oldest(agent), agent->next_generation) + WAIT_BACKLOG_CHANGES <
               agent->next_generation ||
           min_u64(wait_stored(agent), stored) + WAIT_BACKLOG_CHANGES < stored;
}

bool agent_wait_synced(struct agent *agent, struct agent_waiter *waiter)
{
    const bool in_catalog = agent_sync_rests(agent) || agent->sync_is_late ||
                            agent_sync_oldest(agent) > agent->next_generation;

    if (agent->closing) {
        return false;
    }
    waiter->brief = false;
    waiter->stored = agent->store == NULL ? 0 : file_queue_queued(agent_store_queue(agent->store));
    if (in_catalog && waiter->stored <= wait_stored(agent)) {
        return false;
    }
    waiter->generation = in_catalog ? 0 : agent->next_generation;
    waiter->brief = waiter->is_patronis && wait_has_backlog(agent, waiter->stored);
    waiter->deadline_ms =
        uv_now(agent->loop) + (waiter->brief ? WAIT_BRIEF_MS : AGENT_SYNCED_MS_MAX);
    wait_append(&agent->sync_waiters, waiter);
    agent_wait_schedule(agent);
    return true;
}

const char *agent_wait_unsaved(const struct agent *agent, const struct agent_waiter *waiter)
{
    if (agent->store == NULL || agent->closing) {
        return NULL; /* The shutdown completes the remaining writes. */
    }
    if (file_queue_finished(agent_store_queue(agent->store)) < waiter->stored) {
        return waiter->brief ? "many other changes are waiting for the disk of data_dir"
                             : "the disk of data_dir is not responding";
    }
    return file_queue_failure(agent_store_queue(agent->store));
}

void agent_wake_synced(struct agent *agent)
{
    if (agent->sync_waiters.next != &agent->sync_waiters) {
        (void)wait_wake_synced(agent, 0,
                               agent_sync_rests(agent) ? UINT64_MAX : agent_sync_oldest(agent),
                               wait_stored(agent));
        agent_wait_schedule(agent);
    }
}

void agent_on_stored(void *context)
{
    struct agent *agent = context;

    /* A long queue on a working disk is no reason to fail a request. */
    for (struct agent_waiter *it = agent->sync_waiters.next; it != &agent->sync_waiters;
         it = it->next) {
        if (it->stored > wait_stored(agent) && !it->brief) {
            it->deadline_ms = uv_now(agent->loop) + AGENT_SYNCED_MS_MAX;
        }
    }
    agent_wake_synced(agent);
}

void agent_on_wait_timer(uv_timer_t *timer)
{
    struct agent *agent = timer->data;
    const uint64_t now_ms = uv_now(agent->loop);

    if (wait_wake_synced(agent, now_ms, 0, 0)) {
        /* A request has timed out. If the catalog was too slow, later requests do not wait for it
         * until one of its writes completes again. */
        agent->sync_is_late =
            agent->sync_is_late || agent_sync_oldest(agent) <= agent->next_generation;
    }
    const bool all = agent->wakes_soon;
    agent->wakes_soon = false;
    agent_wake(agent, all ? UINT64_MAX : now_ms);
}
