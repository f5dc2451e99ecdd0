#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_FITNESS_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_FITNESS_H

/* Decides whether this server is fit to serve client agents. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

/* The inputs of consensus_fitness, and its result at the last sweep. */
struct consensus_fitness_state {
    raft_index leader_index; /* the commit index that the leader last sent */
    raft_index goal_index;   /* the leader's commit index at goal_ms */
    uint64_t goal_ms;
    uint64_t current_ms;   /* everything committed by this time has been applied; 0 if unknown */
    uint64_t requested_ms; /* when the other servers were last asked whether they are fit */
    uint64_t replied_ms;   /* when one of them last replied that it is, or 0 */
    bool fit;
    bool outpaced; /* see consensus_set_outpaced */
    bool warned;   /* a loss of fitness has been logged */
};

/* Notes the leader's commit index from a message that the Raft core has accepted. */
void consensus_fitness_heard(struct consensus *consensus, const struct raft_message *message);
/* Forgets the indexes and times that refer to a log which this server has given up. */
void consensus_fitness_forget(struct consensus *consensus);
/* Records how current the store is, and logs a change of fitness. An unfit server asks the others
 * whether they are fit. Cannot fail. */
void consensus_fitness_sweep(struct consensus *consensus, uint64_t now_ms);
void consensus_on_fitness(struct consensus *consensus, raft_id from, struct slice payload);

#endif
