/* Decides whether a name for readers omits one instance.
 *
 * The members with a passing instance under the name are counted for each cluster and Citus
 * group. The name leads to the current replicas, if they are at least half of those that are not
 * broken. Otherwise it leads to all that are not broken, and if there is none, to all. */

#include "server/state/readers/readers_rule.h"

static bool omits_holder(const struct readers_facts *facts)
{
    /* The holder normally fails a check of /replica, which needs no second critical check. */
    if (!facts->passes) {
        return false;
    }
    if (facts->mode == READERS_MODE_NONE) {
        return true;
    }
    if (facts->mode == READERS_MODE_PRIMARY) {
        return facts->current > 0;
    }
    return facts->current + facts->behind + facts->broken > 0;
}

bool readers_omits(const struct readers_facts *facts)
{
    if (facts->holder) {
        return omits_holder(facts);
    }
    if (facts->level == READERS_CURRENT) {
        return false;
    }
    /* The name leads only to current replicas. */
    if (facts->mode == READERS_MODE_NONE) {
        return true;
    }
    /* The name leads to the primary while no replica is current. */
    if (facts->mode == READERS_MODE_PRIMARY && facts->current == 0 && facts->holder_serves) {
        return true;
    }
    /* A broken replica's data only gets older, so it is named only if no working one is left. */
    if (facts->level == READERS_BROKEN) {
        return facts->current + facts->behind > 0;
    }
    /* Lag never empties the name, and takes at most half of the working replicas out of it. It is
     * often caused by load, so it may at most double the load of the other replicas. */
    return facts->current > 0 && facts->current >= facts->behind;
}
