#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_WORKER_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_WORKER_H

/* Applies slow commands on a worker thread. */

#include "server/consensus/consensus.h"

/* Starts a worker thread that applies the next log entry, and only that entry. If the entry cannot
 * be read now, applying is postponed. */
void consensus_worker_start(struct consensus *consensus);

#endif
