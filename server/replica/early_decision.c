/* Arms early failover, and decides when a primary is out of service. */

#include "server/replica/early_decision.h"

#include <assert.h>

/* The rule is armed once every prober has reached the primary, so that a firewall never looks like
 * a failure. It then stays armed while some probers are absent, because a server or a standby may
 * fail together with the primary. */
static struct early_decision decide_phase(const struct early_evidence *evidence)
{
    struct early_decision decision = {.phase = EARLY_PHASE_ARMED};
    size_t absent_standby = 0;
    /* A new leader has no reports yet. */
    bool has_standby = evidence->armed && evidence->leading_ms <= EARLY_ABSENT_MS;

    for (size_t i = 0; i < evidence->count; i++) {
        const struct early_prober *prober = &evidence->probers[i];
        const bool present = early_prober_is_present(prober);

        if (present && !prober->reached) {
            return (struct early_decision){.phase = EARLY_PHASE_UNREACHED, .prober = i};
        }
        if (!present && !evidence->armed) {
            decision = (struct early_decision){.phase = EARLY_PHASE_SILENT, .prober = i};
        }
        if (prober->role == EARLY_ROLE_STANDBY) {
            has_standby |= present;
            absent_standby = present ? absent_standby : i;
        }
    }
    return has_standby
               ? decision
               : (struct early_decision){.phase = EARLY_PHASE_SILENT, .prober = absent_standby};
}

struct early_decision early_decide(const struct early_evidence *evidence)
{
    struct early_decision decision = decide_phase(evidence);
    size_t voters = 0, confirming_voters = 0;
    bool standby_confirms = false;

    assert(evidence->count <= EARLY_PROBERS_MAX);
    assert(evidence->delay_ms >= EARLY_DELAY_MS_MIN);
    if (decision.phase != EARLY_PHASE_ARMED || !evidence->armed ||
        evidence->leading_ms < evidence->delay_ms || evidence->unrenewed_ms < evidence->delay_ms) {
        return decision;
    }
    for (size_t i = 0; i < evidence->count; i++) {
        const struct early_prober *prober = &evidence->probers[i];

        voters += prober->role == EARLY_ROLE_VOTER;
        if (!early_prober_is_present(prober)) {
            continue;
        }
        if (prober->age_ms > EARLY_CURRENT_MS || prober->silent_ms < evidence->delay_ms) {
            return decision;
        }
        confirming_voters += prober->role == EARLY_ROLE_VOTER;
        if (prober->role == EARLY_ROLE_STANDBY) {
            standby_confirms = true;
            decision.prober = i;
        }
    }
    decision.ends = standby_confirms && 2 * confirming_voters > voters;
    return decision;
}
