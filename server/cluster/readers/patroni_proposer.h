#ifndef SERVER_CLUSTER_READERS_PATRONI_PROPOSER_H
#define SERVER_CLUSTER_READERS_PATRONI_PROPOSER_H

/* Drives the index of Patroni clusters, and writes the levels that it finds to the Raft log. */

#include "server/cluster/readers/patroni_index.h"
#include "server/consensus/consensus.h"

/* Set the first two members, which are borrowed, and zero the rest. The struct must outlive
 * `consensus`, which calls back when a proposal ends. */
struct patroni_proposer {
    struct patroni_index *index;
    struct consensus *consensus;
    uint64_t leadership; /* consensus_leadership at the last tick */
    uint64_t idle_ms;    /* time since the last proposals */
    size_t proposals;    /* those that have not ended */
};

/* Ticks the index, and proposes its findings if this server is the leader. Call it at least once a
 * second. `elapsed_ms` is the time since the last call. */
void patroni_proposer_tick(struct patroni_proposer *proposer, uint64_t elapsed_ms);

#endif
