#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_BOOTSTRAP_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_BOOTSTRAP_H

/* Bootstraps a new cluster. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

void consensus_bootstrap_consider(struct consensus *consensus);
void consensus_bootstrap_forget(struct consensus *consensus);

#endif
