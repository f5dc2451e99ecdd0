#ifndef SERVER_CONSENSUS_PRIMARY_CONSENSUS_PRIMARY_H
#define SERVER_CONSENSUS_PRIMARY_CONSENSUS_PRIMARY_H

/* Implements the parts of primary_follows_lock that need the leader or the clock. */

#include "kv/watch.h"
#include "server/consensus/consensus.h"

struct consensus_primary {
    uint64_t next_ms; /* when the leader next checks whether primary_follows_lock needs a command */
    uint64_t next_expiry_ms; /* when it next looks for expired ties of removed nodes */
    size_t proposals; /* commands proposed for primary_follows_lock that have not completed yet */
    /* No tie with a session had a failed node or an unanswered check at the last search, and
     * neither a tie nor a node's health has changed since. `observer` clears it. */
    bool none_failed;
    /* When the leader last looked for overdue holders, and when it must do so again. */
    uint64_t overdue_searched_ms, overdue_next_ms;
    struct watch_observer observer;
};

/* Starts following the changes of the state. */
void consensus_primary_start(struct consensus *consensus);

/* Does the leader's periodic work for primary_follows_lock. Turns the feature on or off according
 * to the servers' settings. Also decides whether a lock holder whose node has failed stays in DNS,
 * which it does while it still renews its session, and withdraws a holder that is about to demote
 * itself. */
void consensus_primary_sweep(struct consensus *consensus, uint64_t now_ms);
/* Undoes consensus_primary_start. It may be called again. */
void consensus_primary_stop(struct consensus *consensus);
/* Updates the gauges of primary_follows_lock: the service instances that are omitted from the
 * primary's DNS name, and the lock holders that are kept in DNS although their node has failed. */
void consensus_primary_metrics(struct consensus *consensus);

#endif
