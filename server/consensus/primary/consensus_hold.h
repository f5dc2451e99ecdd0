#ifndef SERVER_CONSENSUS_PRIMARY_CONSENSUS_HOLD_H
#define SERVER_CONSENSUS_PRIMARY_CONSENSUS_HOLD_H

/* Delays the reads of Patroni's replicas while their cluster's leader lock changes hands.
 * consensus.h has the functions for the reads. */

#include "kv/watch.h"
#include "server/consensus/consensus.h"

/* If more leader keys change at once, the reads of the first ones are not delayed. */
enum { CONSENSUS_HOLD_CLUSTERS_MAX = 256 };

struct consensus_hold_change {
    uint64_t cluster; /* the hash of the prefix of its keys */
    uint64_t at_ms;   /* when its leader key was last written or deleted; 0 marks a free slot */
};

struct consensus_hold {
    struct watch_observer observer; /* It is in use if it has callbacks. */
    struct consensus_hold_change changes[CONSENSUS_HOLD_CLUSTERS_MAX];
    uint64_t changed_ms; /* the time of the latest of them */
};

/* Begins to follow the leader keys. */
void consensus_hold_start(struct consensus *consensus);
/* Stops following them. It may be called without a start. */
void consensus_hold_stop(struct consensus *consensus);

#endif
