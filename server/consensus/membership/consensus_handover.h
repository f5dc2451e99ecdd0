#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_HANDOVER_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_HANDOVER_H

/* Transfers leadership to another server. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* A leader that is shutting down stays up for this long after it has transferred leadership, to
     * tell servers that still send it requests that it is no longer the leader. */
    CONSENSUS_LINGER_MS = 200,
    /* how long a leader that is shutting down waits for another server to take over */
    CONSENSUS_HAND_OVER_MS = 1000,
    /* how much longer it waits while it is still sending the session timers to its successor */
    CONSENSUS_TIMERS_WAIT_MS = 1000,
    /* raft_multiplier extends CONSENSUS_HAND_OVER_MS only this far: the shutdown has a deadline. */
    CONSENSUS_HAND_OVER_MS_MAX = 3000,
    /* Longest time that the servers may take to store a probe. A change of leader interrupts reads
     * for three syncs, which must stay well below Patroni's timeout. */
    CONSENSUS_PROBE_MS_MAX = 500,
    /* The servers that replace a starved leader must have been paused this many times less, so that
     * servers that are starved alike never pass leadership around. */
    CONSENSUS_STARVED_RATIO = 4,
    /* A leader that has handed over for its pauses relieves no other for this long. If the leader's
     * own work causes the pauses, leadership would otherwise keep circling. */
    CONSENSUS_REST_MS = 10 * 60 * 1000,
};

/* An empty log entry with which the leader tests whether the other servers can replace it. */
struct consensus_probe {
    raft_term term;
    raft_index index;
    /* The servers must store the entry by this time, which is 0 once the probe is decided. It
     * refers to loop.running_ms if `starved` is set, because the response may have to wait for the
     * end of a pause. */
    uint64_t deadline_ms;
    bool starved;       /* The leader's pauses are the cause, and not its disk. */
    const char *reason; /* the log message for a transfer */
};

/* The leadership transfer that precedes a graceful stop, and the probe for other transfers. */
struct consensus_hand_over {
    struct consensus_probe probe;
    uint64_t probed_pause_ms; /* the end of the last pause that has led to a probe */
    uint64_t rest_until_ms;   /* see CONSENSUS_REST_MS */
    /* called when the server may stop; NULL if no transfer was requested */
    void (*done)(void *context);
    void *context;
    bool started;
    uint64_t deadline_ms;
};

/* Starts a leadership transfer to the best follower. Followers that are catching up or terminating
 * are skipped, because they cannot lead. Followers that are short of disk space or starved are
 * skipped too, unless no other follower qualifies. Returns RAFT_OK if the transfer has started,
 * RAFT_EINVAL if no follower qualifies, or another error of RAFT_EVENT_TRANSFER. */
int consensus_transfer(struct consensus *consensus);
/* Tries to start the transfer of a leader that will call consensus_hand_over later. That call then
 * still waits for CONSENSUS_LINGER_MS. Does nothing during a transfer. */
void consensus_hand_over_early(struct consensus *consensus);
/* Returns whether `server` can store a vote, and has stored the log up to `index`. Only the leader
 * knows that. */
bool consensus_server_can_vote(const struct consensus *consensus, const struct raft_server *server,
                               raft_index index, uint64_t now_ms);
/* Transfers leadership away from a faulty disk, but only if that helps. There is no leader until a
 * majority has stored its votes and an entry, whereas this leader can still serve reads and
 * renewals. The leader therefore first appends an empty entry. It starts the transfer, and logs the
 * static text `reason`, only if a successor reaches a majority that has stored that entry promptly.
 * Returns false if no server with enough space is likely to be elected, and true if the test has
 * begun. */
bool consensus_hand_over_if_helpful(struct consensus *consensus, const char *reason);
/* Continues consensus_hand_over_if_helpful. Also starts such a test if this leader is paused again
 * and again, because each pause extends all sessions. Call it in every iteration, before new
 * entries are proposed, which the successor would have to store first. */
void consensus_hand_over_tick(struct consensus *consensus, uint64_t now_ms);
void consensus_hand_over_check(struct consensus *consensus, uint64_t now_ms);

#endif
