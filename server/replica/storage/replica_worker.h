#ifndef SERVER_REPLICA_STORAGE_REPLICA_WORKER_H
#define SERVER_REPLICA_STORAGE_REPLICA_WORKER_H

/* Applies slow commands on a worker thread. */

#include "server/replica/replica.h"

/* Starts a worker thread that applies the next log entry, and only that entry. If the entry cannot
 * be read now, applying is postponed. */
void replica_worker_start(struct replica *replica);

#endif
