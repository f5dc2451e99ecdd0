#ifndef SERVER_REPLICA_MEMBERSHIP_REPLICA_HANDOVER_H
#define SERVER_REPLICA_MEMBERSHIP_REPLICA_HANDOVER_H

/* Transfers leadership to another server. */

#include "raft/raft.h"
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
    /* Longest time that the servers may take to store a probe. A change of leader interrupts reads
     * for three syncs, which must stay well below Patroni's timeout. */
    REPLICA_PROBE_MS_MAX = 500,
};

/* An empty log entry with which the leader tests whether the other servers can replace it. */
struct replica_probe {
    raft_term term;
    raft_index index;
    uint64_t deadline_ms; /* the servers must store the entry by this time; 0 once it is decided */
    const char *reason;   /* the log message for a transfer */
};

/* The leadership transfer that precedes a graceful stop, and the probe for other transfers. */
struct replica_hand_over {
    struct replica_probe probe;
    /* called when the server may stop; NULL if no transfer was requested */
    void (*done)(void *context);
    void *context;
    bool started;
    uint64_t deadline_ms;
};

/* Starts a leadership transfer to the best follower. Followers that are catching up are skipped,
 * because they cannot stand for election. Followers that are short of disk space are skipped too,
 * unless no other follower qualifies. Returns RAFT_OK if the transfer has started, RAFT_EINVAL if
 * no follower qualifies, or another error of RAFT_EVENT_TRANSFER. */
int replica_transfer(struct replica *replica);
/* Transfers leadership away from a faulty disk, but only if that helps. There is no leader until a
 * majority has stored its votes and an entry, whereas this leader can still serve reads and
 * renewals. The leader therefore first appends an empty entry. It starts the transfer, and logs the
 * static text `reason`, only if a successor reaches a majority that has stored that entry promptly.
 * Returns false if no server with enough space is likely to be elected, and true if the test has
 * begun. */
bool replica_hand_over_if_helpful(struct replica *replica, const char *reason);
/* Continues replica_hand_over_if_helpful. Call it in every iteration. */
void replica_hand_over_probe_check(struct replica *replica, uint64_t now_ms);
void replica_hand_over_check(struct replica *replica, uint64_t now_ms);

#endif
