#ifndef SERVER_STATE_PRIMARY_LOCK_WAIT_H
#define SERVER_STATE_PRIMARY_LOCK_WAIT_H

/* Finds the members of a synchronous Patroni cluster that can do nothing about a free leader lock.
 * consensus_hold.c delays their reads. The state machine does not use the result. */

#include "kv/store.h"

enum { LOCK_WAIT_MS_MAX = 3000 };

/* Returns for how long after the loss of the cluster's leader key the members on `node` can only
 * wait for its next holder, in milliseconds. Returns 0 if the key exists, or if they need to see
 * that it is missing. */
uint32_t lock_wait_ms(struct store_txn *txn, struct slice leader_key, struct slice node);

#endif
