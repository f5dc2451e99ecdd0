#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_DIAL_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_DIAL_H

/* Decides which servers to dial. */

#include "server/consensus/consensus.h"

/* Gives the links the current address of each server. Logs those that cannot be dialed. */
void consensus_dial(struct consensus *consensus);

#endif
