/* Arms early failover, and decides when a primary is out of service.
 *
 * docs/reference/early-failover.md lists the conditions, and docs/internals/architecture.md
 * shows why no synchronous commit is lost. P is the prefix of the cluster's keys.
 *
 * The probers are the servers and the agents of the primary and its synchronous standbys. A
 * probe opens and closes a TCP connection. The leader probes PostgreSQL once a second, and the
 * others join in when that fails. A prober can confirm a failure only if it has reached both
 * ports before. The rule is armed while enough probers can confirm, and the fence is observed. A
 * server on the primary's host counts among them, but would be lost with that host.
 *
 * The delay starts again when the Raft leader changes or is paused, and at each sign of life:
 * - Either port accepts a connection from any prober.
 * - The primary's own Proconsul agent finds that a port is up, or its attempt hangs.
 * - The session is renewed, or one with the same name is created on its node.
 * - The primary's member key, P/leader or P/status changes.
 *
 * P/sync shows only what Patroni intends, so the standby's agent requests /patroni from the
 * primary once a second, without verifying its certificate. The fence is observed if every
 * standby in P/sync has the sync_state "sync", no replica has "potential" or "quorum", and
 * Patroni is not paused. The observation must be at most 4 s older than the last sign of life. A
 * response without the fence voids it, as do a new session and any change of P/sync or P/config.
 * The lock therefore waits for its TTL if the primary fails before the probers have seen it
 * again, which takes about a second. It also waits if the Raft leader changes, or resumes its
 * term, more than about 3 s after the primary has failed.
 *
 * After a restart of all servers, the probers have forgotten everything. From feature level 10
 * on, the stored record takes the place of their evidence if the rule was armed for the same
 * session, lock, P/sync and P/config, and if no server has heard the holder's agent since its
 * own start. That agent must be Proconsul's, on the primary's host. Any sign of life, or a
 * further change of the leader, requires a new observation. The delay is then at least loop_wait
 * plus retry_timeout, and 2 s more in failsafe_mode. It is 3 s if every successor holds its
 * member key with a session that is newer than the restart, beside its former one, because a
 * primary that was only cut off has normally demoted itself during such a reboot.
 *
 * The record's observation has no age limit. Servers whose disks stall accept renewals, but
 * cannot withdraw the record, and in failsafe_mode a primary outlasts servers that are down.
 * tests/sim/model/leader_change.pml therefore proves the limit of 4 s only if every withdrawal
 * was stored before the restart. */

#include "server/consensus/early/early_decision.h"

#include <assert.h>

#include "kv/util/macros.h"

/* Returns true if the record from before the restart of all servers is all that is known of the
 * primary. Only then does it stand for an observation of the fence. */
static bool record_is_latest(const struct early_evidence *evidence)
{
    bool latest = evidence->awaited && evidence->alive_ago_ms == EARLY_NEVER;

    for (size_t i = 0; i < evidence->count && latest; i++) {
        const struct early_report *report = &evidence->probers[i].report;

        latest = report->age_ms == EARLY_NEVER || report->alive_ago_ms == EARLY_NEVER;
    }
    return latest;
}

bool early_follows_power_cut(const struct early_evidence *evidence)
{
    return evidence->standbys_restarted && record_is_latest(evidence);
}

/* A primary that is merely cut off has normally demoted itself while all servers and its standbys
 * have rebooted. If only the servers have restarted, it must be given that time. */
uint32_t early_delay_ms(const struct early_evidence *evidence)
{
    if (early_follows_power_cut(evidence)) {
        return EARLY_DELAY_MS_MIN;
    }
    return (uint32_t)max_u64(evidence->delay_ms, evidence->awaited ? evidence->demotion_ms : 0);
}

/* After a restart of all servers, the record shows that the probers had reached the primary. */
static bool has_reached(const struct early_evidence *evidence, const struct early_report *report)
{
    return report->reached || evidence->awaited;
}

/* Returns EARLY_PHASE_ARMED if the prober could confirm a failure, and otherwise the reason. It
 * must have reached the primary, so that a firewall never looks like a failure. */
static enum early_phase prober_phase(const struct early_evidence *evidence,
                                     const struct early_prober *prober)
{
    const struct early_report *report = &prober->report;
    const uint64_t fenced_ago_ms = (uint64_t)report->fenced_ago_ms + report->age_ms;

    if (report->age_ms > EARLY_ABSENT_MS) {
        return EARLY_PHASE_SILENT;
    }
    if (!has_reached(evidence, report)) {
        return EARLY_PHASE_UNREACHED;
    }
    if (prober->role == EARLY_ROLE_STANDBY && !record_is_latest(evidence) &&
        (report->fenced_ago_ms == EARLY_NEVER ||
         fenced_ago_ms > (uint64_t)evidence->alive_ago_ms + EARLY_FENCE_AGE_MS)) {
        return EARLY_PHASE_UNFENCED;
    }
    return EARLY_PHASE_ARMED;
}

/* Returns for how long a prober's own attempts must have failed. The delay counts from the attempt
 * that noticed the silence, and the other probers begin a little later. A prober that was already
 * failing before the last sign of life has noticed only a fault of its own path. */
static uint32_t silence_needed_ms(const struct early_evidence *evidence)
{
    const uint32_t delay_ms = early_delay_ms(evidence);

    for (size_t i = 0; i < evidence->count; i++) {
        const struct early_report *report = &evidence->probers[i].report;

        if (has_reached(evidence, report) && report->silent_ms >= delay_ms &&
            (uint64_t)report->silent_ms + report->age_ms <= evidence->alive_ago_ms) {
            return delay_ms - EARLY_WAKE_MS;
        }
    }
    return delay_ms;
}

bool early_prober_confirms(const struct early_evidence *evidence, const struct early_prober *prober)
{
    return prober_phase(evidence, prober) == EARLY_PHASE_ARMED &&
           prober->report.age_ms <= EARLY_CURRENT_MS &&
           prober->report.silent_ms >= silence_needed_ms(evidence);
}

/* Decides for the probers of one role. It takes a majority of the voters, but only one standby. */
static struct early_decision decide_role(const struct early_evidence *evidence,
                                         enum early_role role)
{
    struct early_decision lacking = {.phase = EARLY_PHASE_SILENT};
    struct early_decision armed = {.phase = EARLY_PHASE_ARMED};
    size_t count = 0, able = 0, confirming = 0;

    for (size_t i = 0; i < evidence->count; i++) {
        const struct early_prober *prober = &evidence->probers[i];
        const enum early_phase phase = prober_phase(evidence, prober);

        if (prober->role != role) {
            continue;
        }
        count++;
        if (phase == EARLY_PHASE_ARMED) {
            able++;
        } else {
            lacking = (struct early_decision){.phase = phase, .prober = i};
        }
        if (early_prober_confirms(evidence, prober)) {
            confirming++;
            armed.prober = i;
        }
    }
    const size_t needed = role == EARLY_ROLE_VOTER ? count / 2 + 1 : 1;

    armed.ends = confirming >= needed;
    return able >= needed ? armed : lacking;
}

struct early_decision early_decide(const struct early_evidence *evidence)
{
    assert(evidence->count <= EARLY_PROBERS_MAX);
    assert(evidence->delay_ms >= EARLY_DELAY_MS_MIN);
    const struct early_decision voters = decide_role(evidence, EARLY_ROLE_VOTER);
    struct early_decision decision = decide_role(evidence, EARLY_ROLE_STANDBY);

    /* A new leader leaves the record as it is until the reports have had time to arrive. */
    if (evidence->armed && evidence->leading_ms < EARLY_ABSENT_MS) {
        return (struct early_decision){.phase = EARLY_PHASE_ARMED};
    }
    /* The record must also outlast the hosts that boot late, because nobody could renew it. */
    if (record_is_latest(evidence) && !(voters.ends && decision.ends)) {
        return (struct early_decision){.phase = EARLY_PHASE_ARMED};
    }
    if (voters.phase != EARLY_PHASE_ARMED) {
        return voters;
    }
    const uint32_t delay_ms = early_delay_ms(evidence);

    decision.ends = decision.ends && voters.ends && evidence->armed &&
                    (!evidence->awaited || evidence->absent) && evidence->leading_ms >= delay_ms &&
                    evidence->alive_ago_ms >= delay_ms;
    return decision;
}
