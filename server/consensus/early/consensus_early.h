#ifndef SERVER_CONSENSUS_EARLY_CONSENSUS_EARLY_H
#define SERVER_CONSENSUS_EARLY_CONSENSUS_EARLY_H

/* The leader's part of early failover: it arms the rule, and ends the session of a primary that is
 * out of service (docs/reference/early-failover.md). */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/state/early/early.h"

struct consensus_early {
    raft_term term; /* of the commands that may be in the log */
    /* The leadership in which this server has collected reports without a pause since `since_ms`.
     */
    uint64_t leadership;
    uint64_t since_ms;
    uint64_t tick_ms;
    size_t proposals; /* commands that have not completed yet */
    uint64_t next_ms; /* Nothing is proposed before this time, because a command has failed. */
    /* The sessions whose end was proposed last. They cannot be renewed while there are proposals,
     * or before the entry at `ending_index` has been applied. */
    struct uuid ending[EARLY_CLUSTERS_MAX];
    size_t ending_count;
    raft_index ending_index;
};

/* Evaluates the reports on all clusters, and proposes the resulting commands. Does nothing unless
 * this server is the leader. */
void consensus_early_sweep(struct consensus *consensus);
/* Returns true if a command that ends this session early may be in the log. A renewal must not be
 * acknowledged then, because the command could still be committed. */
bool consensus_early_is_ending(const struct consensus *consensus, const struct uuid *session);

#endif
