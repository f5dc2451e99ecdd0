/* Every server evaluates the replicas, so a new leader has the history that it needs. Only the
 * leader acts on the result.
 *
 * A replica that stops replaying WAL leaves DNS in these steps:
 * 1. Patroni writes the positions to its keys. The replica's agent sends the output of its check
 *    at once while patroni_check_is_late finds that replay is late.
 * 2. On every server, the change marks the cluster's entry in the index as outdated.
 * 3. Once a second, patroni_levels_evaluate reads the facts of the outdated entries, and
 *    patroni_lag_evaluate returns the lagging replicas.
 * 4. If they differ from the stored list, the leader proposes a COMMAND_READERS until it agrees.
 * 5. readers_finding_apply stores the list, unless the lock has changed hands since.
 *    readers_omits combines the levels with the checks, also whenever a check changes. */

#include "server/cluster/readers/patroni_proposer.h"

enum {
    STALL_MS = 2000,   /* A longer gap between two ticks means that this server has stalled. */
    PROPOSE_MS = 1000, /* the minimum time between two rounds of proposals */
};

static void proposer_on_done(void *context, enum consensus_error error,
                             const struct command_result *result)
{
    struct patroni_proposer *proposer = context;

    /* The index keeps a finding until it has been applied, so the next round repeats it. */
    (void)error;
    (void)result;
    proposer->proposals--;
}

static void proposer_propose(struct patroni_proposer *proposer, uint64_t elapsed_ms)
{
    struct buffer commands = {0};

    proposer->idle_ms += elapsed_ms;
    if (proposer->proposals > 0 || proposer->idle_ms < PROPOSE_MS ||
        !consensus_leads_with_state(proposer->consensus)) {
        return;
    }
    patroni_index_proposals(proposer->index, &commands);
    if (commands.size > 0 && !commands.failed) {
        proposer->idle_ms = 0;
        for (struct reader it = reader_from(buffer_slice(&commands)); !reader_done(&it);) {
            proposer->proposals++;
            consensus_propose_journaled(proposer->consensus, reader_string(&it),
                                        &(struct journal_entry){0}, proposer_on_done, proposer);
        }
    }
    buffer_deinit(&commands);
}

void patroni_proposer_tick(struct patroni_proposer *proposer, uint64_t elapsed_ms)
{
    const uint64_t leadership = consensus_leadership(proposer->consensus);
    struct consensus_freshness freshness;

    consensus_freshness(proposer->consensus, &freshness);
    patroni_index_set_age(proposer->index, consensus_age_ms(proposer->consensus));
    /* In each of these situations, this store may have missed Patroni's reports. The lag is unknown
     * until the store has been current, and while it cannot be written. */
    if (!freshness.known_leader || leadership != proposer->leadership || elapsed_ms > STALL_MS ||
        consensus_lag_ms(proposer->consensus) == UINT64_MAX || proposer->index->outdated) {
        patroni_index_disturb(proposer->index, elapsed_ms);
    }
    proposer->leadership = leadership;
    if (freshness.known_leader) {
        patroni_index_tick(proposer->index, elapsed_ms);
        proposer_propose(proposer, elapsed_ms);
    }
}
