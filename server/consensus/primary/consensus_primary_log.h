#ifndef SERVER_CONSENSUS_PRIMARY_CONSENSUS_PRIMARY_LOG_H
#define SERVER_CONSENSUS_PRIMARY_CONSENSUS_PRIMARY_LOG_H

/* Logs the changes of the names of primaries and readers. */

#include "server/consensus/consensus.h"

#define PRIMARY_LOG "agent.server.primary"

/* Logs that primary_follows_lock has omitted a service instance from the primary's DNS name,
 * readmitted it, or kept it although its node has failed. `kind` says which, and `tie` names the
 * instance and its lock. May be called from any thread. */
void consensus_primary_report(enum journal_kind kind, const struct primary_tie *tie);

#endif
