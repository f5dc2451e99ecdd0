/* Schedules anti-entropy. The agent writes its services and checks to the catalog, and removes any
 * others that the catalog lists for this node. It sends changes immediately (agent_proposal.c). It
 * also starts a full comparison (agent_compare.c) about once a minute and after each failure. */

#include <assert.h>

#include "server/agent/agent_internal.h"
#include "server/base/duration.h"
#include "server/base/log.h"

uint64_t agent_sync_back_off(struct agent *agent, const char *failure, uint64_t limit_ms)
{
    const uint64_t now_ms = uv_now(agent->loop);

    agent->backoff_ms = agent->backoff_ms == 0 ? AGENT_RETRY_MS_MIN : 2 * agent->backoff_ms;
    if (agent->backoff_ms > limit_ms) {
        agent->backoff_ms = limit_ms;
    }
    const bool warns = agent->backoff_ms == AGENT_RETRY_MS_MIN || now_ms >= agent->warn_at_ms;

    log_write(warns ? LOG_WARN : LOG_DEBUG, "agent",
              "Failed to sync with the catalog, will retry: error=\"%s\"", failure);
    if (warns) {
        agent->warn_at_ms = now_ms + AGENT_RETRY_MS_MAX;
    }
    return now_ms + agent->backoff_ms / 2 + agent_random(agent->backoff_ms);
}

void agent_sync_failed(struct agent *agent, const char *failure)
{
    agent->retry_at_ms = agent_sync_back_off(agent, failure, AGENT_OUTAGE_RETRY_MS_MAX);
}

void agent_sync_note(struct agent *agent, struct agent_sync *sync, enum agent_sync_state state)
{
    sync->generation = ++agent->next_generation;
    if (sync->state != AGENT_SYNC_DIRTY && !sync->in_flight) {
        sync->oldest = sync->generation;
    }
    sync->state = state;
}

uint64_t agent_sync_oldest(const struct agent *agent)
{
    uint64_t oldest = UINT64_MAX;

    for (size_t i = 0; i < agent->service_count + agent->check_count; i++) {
        const struct agent_sync *sync = i < agent->service_count
                                            ? &agent->services[i]->sync
                                            : &agent->checks[i - agent->service_count]->sync;
        if ((sync->state == AGENT_SYNC_DIRTY || sync->in_flight) && sync->oldest < oldest) {
            oldest = sync->oldest;
        }
    }
    return oldest;
}

/* --- scheduling --- */

static void agent_sync_schedule(struct agent *agent, uint64_t due_ms)
{
    const uint64_t now_ms = uv_now(agent->loop);

    (void)uv_timer_start(&agent->sync_timer, agent_sync_on_timer, duration_until_ms(due_ms, now_ms),
                         0);
}

void agent_sync_kick(struct agent *agent)
{
    if (!agent->closing) {
        agent_sync_schedule(agent, 0);
    }
}

void agent_cluster_size(struct agent *agent, size_t members)
{
    agent->full_sync_ms = AGENT_FULL_SYNC_MS;
    for (size_t size = AGENT_FULL_SYNC_MEMBERS; size < members; size *= 2) {
        agent->full_sync_ms += AGENT_FULL_SYNC_MS;
    }
}

void agent_retire(struct agent *agent)
{
    agent->leaving = true;
    agent_wake_synced(agent);
}

void agent_catalog_changed(struct agent *agent)
{
    if (agent->fetch != NULL) {
        /* The catalog read in progress may predate the change, so read again afterwards. */
        agent->fetch_again = true;
    } else {
        agent->full_due_ms = uv_now(agent->loop);
        agent_sync_kick(agent);
    }
}

void agent_leader_changed(struct agent *agent)
{
    const uint64_t due_ms = uv_now(agent->loop) + agent_random(AGENT_NEW_LEADER_MS);

    if (due_ms < agent->full_due_ms && agent->fetch == NULL) {
        agent->full_due_ms = due_ms;
        agent_sync_kick(agent);
    }
}

/* A change to a check's output alone is sent after a delay. This function marks the checks whose
 * delay has passed as needing to be sent. Returns the time at which the next delay ends. */
static uint64_t agent_sync_release_outputs(struct agent *agent, uint64_t now_ms)
{
    uint64_t due_ms = UINT64_MAX;

    for (size_t i = 0; i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];
        if (!check->output_deferred || check->deleted) {
            continue;
        }
        if (check->output_due_ms <= now_ms) {
            check->output_deferred = false;
            agent_sync_note(agent, &check->sync, AGENT_SYNC_DIRTY);
        } else if (check->output_due_ms < due_ms) {
            due_ms = check->output_due_ms;
        }
    }
    return due_ms;
}

/* Marks a denied node record as needing to be sent, once its delay has passed. Returns the earlier
 * of `due_ms` and the end of that delay. */
static uint64_t agent_sync_release_node(struct agent *agent, uint64_t now_ms, uint64_t due_ms)
{
    if (agent->node_retry_at_ms != 0 && agent->node_retry_at_ms <= now_ms) {
        agent->node_retry_at_ms = 0;
        agent->node.state = AGENT_SYNC_DIRTY;
    }
    if (agent->node_retry_at_ms != 0 && agent->node_retry_at_ms < due_ms) {
        return agent->node_retry_at_ms;
    }
    return due_ms;
}

void agent_sync_on_timer(uv_timer_t *timer)
{
    struct agent *agent = timer->data;
    const uint64_t now_ms = uv_now(agent->loop);

    assert(agent->magic == AGENT_MAGIC);
    assert(!agent->closing);
    if (agent->leaving) {
        return;
    }
    if (now_ms < agent->retry_at_ms) {
        const uint64_t overdue_ms = agent_resync_watch(agent);

        agent_sync_schedule(agent,
                            overdue_ms < agent->retry_at_ms ? overdue_ms : agent->retry_at_ms);
        return;
    }
    if (now_ms >= agent->full_due_ms && agent->fetch == NULL) {
        agent_compare_start(agent);
    } else if (now_ms >= agent->full_due_ms) {
        /* The previous comparison is still in progress, so the next one starts when it ends. */
        agent->fetch_again = true;
        agent->full_due_ms = UINT64_MAX;
    }
    uint64_t due_ms = agent_sync_release_outputs(agent, now_ms);

    due_ms = agent_sync_release_node(agent, now_ms, due_ms);
    if (agent->compared) {
        agent_declare_review(agent);
        agent_resync_withhold(agent);
        agent_send_changes(agent);
    }
    /* A comparison that skipped a record is repeated, but only after all writes have ended.
     * Otherwise a record that the agent's token cannot read would cause an endless loop: it looks
     * missing, so it is sent, so the next comparison skips it. */
    if (agent->compare_skipped && agent->proposals_in_flight == 0 && agent->fetch == NULL) {
        agent->full_due_ms = now_ms;
    }
    const uint64_t resync_ms = agent_resync_tick(agent);
    const uint64_t overdue_ms = agent_resync_watch(agent);

    due_ms = overdue_ms < due_ms ? overdue_ms : due_ms;
    due_ms = resync_ms < due_ms ? resync_ms : due_ms;
    due_ms = agent->full_due_ms < due_ms ? agent->full_due_ms : due_ms;
    if (due_ms != UINT64_MAX && !uv_is_active((uv_handle_t *)timer)) {
        /* Wait at least 1 ms, so that the event loop can poll its sockets before this timer fires
         * again. */
        agent_sync_schedule(agent, due_ms > now_ms ? due_ms : now_ms + 1);
    }
}
