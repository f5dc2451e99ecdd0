#ifndef SERVER_CONSENSUS_CONSENSUS_EARLY_H
#define SERVER_CONSENSUS_CONSENSUS_EARLY_H

/* Keeps the servers' settings of allow_early_failover in the replicated state. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

struct consensus_early {
    size_t proposals; /* commands that have not completed yet */
    uint64_t next_ms; /* Nothing is proposed before this time. */
};

/* Brings the records in line with the settings. Does nothing unless this server is the leader. */
void consensus_early_sweep(struct consensus *consensus, uint64_t now_ms);
void consensus_on_early_poll(struct consensus *consensus, raft_id from, struct slice payload);

#endif
