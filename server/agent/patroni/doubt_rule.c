/* Decides when an agent is in doubt, whom it then names, and when it may ask. */

#include "server/agent/patroni/doubt_rule.h"

#include <assert.h>

static bool cluster_has(const struct doubt_cluster *cluster, enum tie_fact fact)
{
    for (size_t i = 0; i < cluster->count; i++) {
        if ((cluster->instances[i].facts & fact) != 0) {
            return true;
        }
    }
    return false;
}

bool doubt_exists(const struct doubt_cluster *cluster)
{
    return !cluster->in_contact || !cluster_has(cluster, TIE_LOCKED) ||
           cluster_has(cluster, TIE_UNHEARD);
}

/* Returns the member that Patroni's responses show to have `role`, or NULL. */
static const struct doubt_instance *cluster_leader(const struct doubt_cluster *cluster,
                                                   enum patroni_role role)
{
    const struct doubt_instance *leader = NULL;

    for (size_t i = 0; i < cluster->count; i++) {
        const struct doubt_instance *instance = &cluster->instances[i];
        const struct patroni_report *report = &instance->report;

        assert(report->timeline <= cluster->timeline);
        if (report->role != role || !report->running || report->timeline < cluster->timeline) {
            continue;
        }
        /* A rival counts even with status 503, which Patroni also sends if its loop is late. */
        if (leader != NULL && leader->member != instance->member) {
            return NULL;
        }
        if (leader == NULL || (instance->facts & TIE_HOLDER) != 0) {
            leader = instance;
        }
    }
    if (leader == NULL || !leader->report.has_lock || leader->report.paused) {
        return NULL;
    }
    const bool lock_decides = cluster->in_contact && cluster_has(cluster, TIE_LOCKED);

    return lock_decides && (leader->facts & TIE_HOLDER) == 0 ? NULL : leader;
}

void doubt_decide(const struct doubt_cluster *cluster, enum patroni_role role,
                  enum doubt_decision *out)
{
    assert(role == PATRONI_ROLE_PRIMARY || role == PATRONI_ROLE_STANDBY_LEADER);
    const bool doubts = doubt_exists(cluster);
    const struct doubt_instance *leader = cluster_leader(cluster, role);

    for (size_t i = 0; i < cluster->count; i++) {
        const struct doubt_instance *instance = &cluster->instances[i];

        out[i] = DOUBT_UNCHANGED;
        if (!doubts) {
            continue;
        }
        if (instance->report.role == PATRONI_ROLE_REPLICA ||
            (leader != NULL && instance->member != leader->member)) {
            out[i] = DOUBT_OMITTED;
        } else if (leader != NULL && (instance->facts & TIE_BLOCKED) == 0) {
            out[i] = DOUBT_NAMED;
        }
    }
}

bool doubt_outdates(unsigned facts_before, unsigned facts_after)
{
    const unsigned gained = facts_after & ~facts_before;
    const unsigned lost = facts_before & ~facts_after;
    /* A lock that ends together with the member key has merely expired. */
    const bool gave_up = (lost & TIE_HOLDER) != 0 && (facts_after & (TIE_LIVE | TIE_LOCKED)) != 0;

    return gave_up || (gained & (TIE_LOCKED | TIE_HOLDER)) != 0 ||
           ((gained | lost) & (TIE_REPLICA | TIE_API_FAILING)) != 0;
}

uint64_t doubt_interval_ms(size_t agent_count)
{
    const uint64_t interval_ms = (uint64_t)agent_count * DOUBT_SLOT_MS;

    return interval_ms > DOUBT_INTERVAL_MS_MIN ? interval_ms : DOUBT_INTERVAL_MS_MIN;
}

uint64_t doubt_slot_wait_ms(size_t rank, size_t agent_count, uint64_t wall_ms)
{
    assert(rank < agent_count);
    const uint64_t interval_ms = doubt_interval_ms(agent_count);
    const uint64_t slot_ms = interval_ms * rank / agent_count;

    return interval_ms - (wall_ms + interval_ms - slot_ms) % interval_ms;
}
