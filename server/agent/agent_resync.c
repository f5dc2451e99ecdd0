/* Brings the catalog up to date after the agent starts or reconnects.
 *
 * The catalog's view of this node may be very old at that point. For example, it may still show the
 * local database as the primary. The agent therefore runs all checks immediately and compares all
 * its records with the catalog. The agent counts as synced once the catalog has the results. */

#include "server/agent/agent_internal.h"

void agent_resync(struct agent *agent)
{
    const uint64_t now_ms = uv_now(agent->loop);

    agent->resyncing = true;
    agent->resync_compared = false;
    agent->resync_due_ms = now_ms + AGENT_RESYNC_CHECKS_MS;
    for (size_t i = 0; i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];

        check->ran = !agent_check_type_repeats(check->type);
        if (!check->ran && check->probe == NULL && check->script == NULL) {
            agent_check_run_now(check);
        }
    }
    agent->backoff_ms = 0;
    agent->retry_at_ms = 0;
    agent_catalog_changed(agent);
}

bool agent_is_synced(const struct agent *agent)
{
    return !agent->resyncing;
}

static bool resync_checks_ran(const struct agent *agent)
{
    if (uv_now(agent->loop) >= agent->resync_due_ms) {
        return true;
    }
    for (size_t i = 0; i < agent->check_count; i++) {
        if (!agent->checks[i]->ran && !agent->checks[i]->deleted) {
            return false;
        }
    }
    return true;
}

/* This function detects a network partition by the stalled sync with the catalog. Gossip may not
 * reveal it, because an agent that is separated from the servers together with other members still
 * hears from those. The agent must report that it is out of sync before the partition ends.
 * Afterwards, any other member may be the first to tell the servers that this node is alive, while
 * the catalog still has the node's old check results. */
uint64_t agent_resync_watch(struct agent *agent)
{
    const uint64_t now_ms = uv_now(agent->loop);
    const bool pending = agent->fetch != NULL || agent->compare_wanted ||
                         agent->node.state != AGENT_SYNC_DONE ||
                         agent_sync_oldest(agent) != UINT64_MAX;

    if (agent->resyncing || !pending) {
        agent->overdue_ms = 0;
        return UINT64_MAX;
    }
    if (agent->overdue_ms == 0) {
        agent->overdue_ms = now_ms + AGENT_OVERDUE_MS;
    }
    if (now_ms < agent->overdue_ms) {
        return agent->overdue_ms;
    }
    agent->resyncing = true;
    agent->resync_compared = false;
    agent_catalog_changed(agent);
    if (agent->on_unsynced != NULL) {
        agent->on_unsynced(agent->context);
    }
    return UINT64_MAX;
}

uint64_t agent_resync_tick(struct agent *agent)
{
    if (!agent->resyncing) {
        return UINT64_MAX;
    }
    if (agent->resync_compared && agent->fetch == NULL && !agent->compare_wanted &&
        agent->node.state == AGENT_SYNC_DONE && agent_sync_oldest(agent) == UINT64_MAX &&
        resync_checks_ran(agent)) {
        agent->resyncing = false;
        if (agent->on_synced != NULL) {
            agent->on_synced(agent->context);
        }
        return UINT64_MAX;
    }
    return uv_now(agent->loop) < agent->resync_due_ms ? agent->resync_due_ms : UINT64_MAX;
}
