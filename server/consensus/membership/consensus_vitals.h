#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_VITALS_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_VITALS_H

/* Describes the health of the servers. */

#include "server/consensus/consensus.h"
#include "server/consensus/message.h"

/* Returns whether this server currently rejects the leader of the other servers. */
bool consensus_conflict_rejects(const struct consensus *consensus);
/* Returns the report that this server sends. */
struct message_state_report consensus_state_report(const struct consensus *consensus);
/* Returns the health data that this server sends. */
struct consensus_condition consensus_own_condition(const struct consensus *consensus);

#endif
