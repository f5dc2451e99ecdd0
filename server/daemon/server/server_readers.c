/* Every server evaluates the replicas, so a new leader has the history that it needs. Only the
 * leader acts on the result. */

#include "server/daemon/server/server_readers.h"

enum {
    STALL_MS = 2000,   /* A longer gap between two ticks means that this server has stalled. */
    PROPOSE_MS = 1000, /* the minimum time between two rounds of proposals */
};

void server_readers_watch(struct server_report *report, uint64_t elapsed_ms, bool known_leader)
{
    struct consensus_stats stats;

    consensus_stats(report->consensus, &stats);
    if (!known_leader || stats.term != report->readers.term || elapsed_ms > STALL_MS ||
        consensus_lag_ms(report->consensus) >= PATRONI_OUTDATED_MS) {
        patroni_index_disturb(report->patroni, elapsed_ms);
    }
    report->readers.term = stats.term;
}

static void readers_on_proposed(void *context, enum consensus_error error,
                                const struct command_result *result)
{
    struct server_report *report = context;

    /* The index keeps a finding until it has been applied, so the next round repeats it. */
    (void)error;
    (void)result;
    report->readers.proposals--;
}

void server_readers_propose(struct server_report *report, uint64_t elapsed_ms)
{
    struct buffer commands = {0};

    report->readers.idle_ms += elapsed_ms;
    if (report->readers.proposals > 0 || report->readers.idle_ms < PROPOSE_MS ||
        !consensus_leads_with_state(report->consensus)) {
        return;
    }
    patroni_index_proposals(report->patroni, &commands);
    if (commands.size > 0 && !commands.failed) {
        report->readers.idle_ms = 0;
        for (struct reader it = reader_from(buffer_slice(&commands)); !reader_done(&it);) {
            report->readers.proposals++;
            consensus_propose_journaled(report->consensus, reader_string(&it),
                                        &(struct journal_entry){0}, readers_on_proposed, report);
        }
    }
    buffer_deinit(&commands);
}
