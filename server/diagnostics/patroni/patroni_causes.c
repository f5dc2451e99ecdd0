/* Decides which of a cluster's problems are effects of another
 * (docs/reference/status.md#causes-and-effects). */

#include "server/diagnostics/patroni/patroni_internal.h"

/* The steps in which the fault of a member spreads. An earlier step explains a later one. */
enum step {
    STEP_NONE, /* The problem needs its own repair, whatever else is wrong. */
    STEP_FORMER_PRIMARY,
    STEP_DOWN,
    STEP_NOT_REPLICATING,
    STEP_EFFECT,
};

static const enum step steps[PREDICT_REASONS + 1] = {
#define REASON(id, name, questions, outcome, problem, step, ...) STEP_##step,
#include "server/diagnostics/patroni/patroni_reasons.h"
#undef REASON
    STEP_NONE, /* for a problem without a reason */
};

static enum step step_of(const struct patroni_cluster *cluster, const struct patroni_item *item)
{
    if (item->problem == PATRONI_FORMER_PRIMARY) {
        return STEP_FORMER_PRIMARY;
    }
    /* Without a report that commits have stopped, the missing name stands for the holder's fault.
     */
    if (item->problem == PATRONI_NOT_IN_DNS && cluster->health->holder_down) {
        return STEP_NOT_REPLICATING;
    }
    if (item->problem == PATRONI_STALE_CLAIM) {
        return STEP_EFFECT;
    }
    return steps[item->reason];
}

/* Returns the member that a problem is about, or an empty slice. */
static struct slice member_of(const struct patroni_cluster *cluster,
                              const struct patroni_item *item)
{
    if (item->problem == PATRONI_NOT_IN_DNS ||
        (item->problem == PATRONI_NO_COMMITS && steps[item->reason] == STEP_DOWN)) {
        return cluster->holder;
    }
    if (item->reason == PREDICT_REASONS) {
        return cluster->subject[item->problem];
    }
    if (item->reason == PREDICT_REPLICA_LATE || item->reason == PREDICT_REPLICA_OMITTED) {
        return cluster->late_member[item->reason == PREDICT_REPLICA_LATE];
    }
    return cluster->prediction.member[item->reason];
}

static bool explains(const struct patroni_cluster *cluster, const struct patroni_item *cause,
                     const struct patroni_item *effect)
{
    const struct slice culprit = member_of(cluster, cause), member = member_of(cluster, effect);

    /* The page about a former primary does not say how to let commits resume. */
    if (cause->problem == PATRONI_FORMER_PRIMARY && effect->problem == PATRONI_NO_COMMITS) {
        return false;
    }
    /* If no replica is left, the return of any one would help. */
    if (!patroni_find(cluster->txn, cluster->prefix, PATRONI_MEMBERS, member,
                      &(struct kv_entry){0}) &&
        (effect->reason == PREDICT_NO_REPLICA || effect->reason == PREDICT_STRICT_MODE)) {
        return !slice_equal(culprit, cluster->holder);
    }
    if (culprit.size > 0 && (slice_equal(culprit, member) ||
                             slice_equal(culprit, patroni_upstream_of(cluster, member)))) {
        return true;
    }
    /* The reason not-replicating names only one of the replicas that it applies to. Such a replica
     * can outrank a healthy one. Another that has diverged needs its own repair. */
    return cause->reason == PREDICT_NOT_REPLICATING && effect->reason != PREDICT_DIVERGED &&
           (patroni_is_detached(cluster, member) || effect->reason == PREDICT_OUTRANKED);
}

/* Returns the node of a member that has fallen silent, as it does if its host fails. */
static struct slice silent_node_of(const struct patroni_cluster *cluster, struct slice member)
{
    if (member.size > 0 && slice_equal(member, cluster->facts.vanished)) {
        return cluster->vanished_node;
    }
    for (size_t i = 0; i < cluster->facts.count; i++) {
        const struct patroni_member_facts *report = &cluster->facts.reports[i];

        if (slice_equal(report->name, member) && report->contact == PATRONI_SILENT) {
            return report->node;
        }
    }
    return SLICE_EMPTY;
}

void patroni_find_causes(const struct patroni_cluster *cluster, struct patroni_item *items,
                         size_t count)
{
    for (enum step step = STEP_FORMER_PRIMARY; step < STEP_EFFECT; step++) {
        for (struct patroni_item *cause = items; cause < items + count; cause++) {
            if (cause->cause != NULL || step_of(cluster, cause) != step) {
                continue;
            }
            cause->cause = cause;
            if (step != STEP_FORMER_PRIMARY) {
                cause->node = silent_node_of(cluster, member_of(cluster, cause));
            }
            for (struct patroni_item *one = items; one < items + count; one++) {
                if (one->cause == NULL && step_of(cluster, one) >= step &&
                    explains(cluster, cause, one)) {
                    one->cause = cause;
                }
            }
        }
    }
}
