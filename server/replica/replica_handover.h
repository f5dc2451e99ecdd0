#ifndef SERVER_REPLICA_REPLICA_HANDOVER_H
#define SERVER_REPLICA_REPLICA_HANDOVER_H

/* Transfers leadership to another server. */

#include "server/replica/replica.h"

enum {
    /* A leader that is shutting down stays up for this long after it has transferred leadership, to
     * tell servers that still send it requests that it is no longer the leader. */
    REPLICA_LINGER_MS = 200,
    /* how long a leader that is shutting down waits for another server to take over */
    REPLICA_HAND_OVER_MS = 1000,
    /* how much longer it waits while it is still sending the session timers to its successor */
    REPLICA_TIMERS_WAIT_MS = 1000,
    /* raft_multiplier extends REPLICA_HAND_OVER_MS only this far: the shutdown has a deadline. */
    REPLICA_HAND_OVER_MS_MAX = 3000,
};

/* The leadership transfer that precedes a graceful stop. */
struct replica_hand_over {
    /* called when the server may stop; NULL if no transfer was requested */
    void (*done)(void *context);
    void *context;
    bool started;
    uint64_t deadline_ms;
};

/* Starts a leadership transfer to the best follower. Followers that are catching up are skipped,
 * because they cannot stand for election. Followers that are short of disk space are skipped too,
 * unless `short_too` is true and no other follower qualifies. Returns RAFT_OK if the transfer has
 * started, RAFT_EINVAL if no follower qualifies, or another error of RAFT_EVENT_TRANSFER. */
int replica_transfer(struct replica *replica, bool short_too);
void replica_hand_over_check(struct replica *replica, uint64_t now_ms);

#endif
