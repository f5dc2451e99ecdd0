/* Derives the severity of a cluster's problems from its state, and from how long that has lasted
 * (docs/reference/patroni-status.md#severity). */

#include <assert.h>

#include "kv/util/units.h"
#include "server/diagnostics/patroni/patroni_internal.h"

enum {
    PAUSE_MS = 24 * 3600 * MS_PER_S,
};

static_assert((int)PATRONI_NO_COMMITS + 1 == PATRONI_CRITICAL_PROBLEMS,
              "the last that can be critical");

/* Returns since when a condition has applied, or 0 if it does not, and updates `*known_ms`. */
static uint64_t condition_since_ms(const struct patroni_cluster *cluster, bool applies,
                                   uint64_t *known_ms)
{
    uint64_t since_ms = 0;

    if (applies) {
        since_ms = *known_ms != 0 ? *known_ms : cluster->view->now_ms;
    }
    /* A caller who sees only a part of the cluster must not affect what others see. */
    if (!cluster->facts.hidden && !cluster->facts.outdated) {
        *known_ms = since_ms;
    }
    return since_ms;
}

bool patroni_state_lasts(const struct patroni_cluster *cluster, enum patroni_state state,
                         bool applies, uint64_t span_ms)
{
    struct patroni_health *health = cluster->health;
    struct patroni_history *history = cluster->view->history;

    if (history == NULL) {
        return false;
    }
    health->since_ms[state] = condition_since_ms(cluster, applies, &history->since_ms[state]);
    return applies && patroni_is_over(health->since_ms[state] + span_ms, cluster->view->now_ms,
                                      &health->expires_ms);
}

enum patroni_state patroni_state_of(enum patroni_problem problem)
{
    if (problem >= PATRONI_NO_PRIMARY && problem <= PATRONI_NO_COMMITS) {
        return PATRONI_STATE_OUTAGE;
    }
    return PATRONI_STATES;
}

void patroni_rate(struct patroni_cluster *cluster)
{
    struct patroni_health *health = cluster->health;
    struct patroni_history *history = cluster->view->history;
    const bool *has = health->has;
    const bool standby = cluster->prediction.applies[PREDICT_STANDBY_CLUSTER];
    const bool blocked = health->outcomes[PATRONI_COMMITS] == PATRONI_NO && !standby;
    const bool unnamed = has[PATRONI_NO_PRIMARY] || has[PATRONI_WRONG_NAME] ||
                         has[PATRONI_SHARED_NAME] || has[PATRONI_NOT_IN_DNS];

    /* These problems share their time, because one outage can pass through all of them. */
    const bool outage =
        patroni_state_lasts(cluster, PATRONI_STATE_OUTAGE, blocked || unnamed, PATRONI_OUTAGE_MS);

    if (patroni_state_lasts(cluster, PATRONI_STATE_PAUSED,
                            health->paused && !cluster->facts.outdated, PAUSE_MS)) {
        patroni_flag(cluster, PATRONI_LONG_PAUSE, SLICE_EMPTY);
    }
    health->commit_outage =
        patroni_state_lasts(cluster, PATRONI_STATE_NO_COMMITS, blocked, PATRONI_OUTAGE_MS);
    health->standby = standby;
    for (size_t i = 0; history != NULL && i < PATRONI_CRITICAL_PROBLEMS; i++) {
        health->began_ms[i] = condition_since_ms(cluster, has[i], &history->began_ms[i]);
    }
    for (enum patroni_problem problem = 0; problem < PATRONI_PROBLEMS; problem++) {
        enum patroni_severity severity = PATRONI_WARNING;

        if (!has[problem]) {
            continue;
        }
        if (problem == PATRONI_FORMER_PRIMARY || problem == PATRONI_DUPLICATE_MEMBER) {
            severity = PATRONI_CRITICAL;
        } else if (patroni_state_of(problem) == PATRONI_STATE_OUTAGE) {
            severity = outage ? PATRONI_CRITICAL : PATRONI_WARNING;
        } else if (problem == PATRONI_HIDDEN || problem == PATRONI_UNCLEAR) {
            severity = PATRONI_INFO;
        }
        health->severities[problem] = severity;
        if (severity > health->severity) {
            health->severity = severity;
            health->worst = problem;
        }
    }
}

bool patroni_is_worse(const struct patroni_health *a, const struct patroni_health *b)
{
    if (a->severity != b->severity) {
        return a->severity > b->severity;
    }
    if (a->commit_outage != b->commit_outage) {
        return a->commit_outage;
    }
    if (a->commit_outage) {
        return a->since_ms[PATRONI_STATE_NO_COMMITS] < b->since_ms[PATRONI_STATE_NO_COMMITS];
    }
    return a->worst < b->worst;
}
