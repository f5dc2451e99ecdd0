#ifndef SERVER_CONSENSUS_CONSENSUS_PACE_H
#define SERVER_CONSENSUS_CONSENSUS_PACE_H

/* Decides when a busy server sends messages and proposes writes. */

#include <uv.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"

/* What the leader remembers about one follower to decide whether messages to it can be delayed and
 * batched (consensus_pace.c). These values affect speed but not correctness. */
struct consensus_paced {
    raft_index match_index; /* match index in the follower's last response */
    uint64_t round;
    uint64_t order; /* arrival order of the follower's last response among those of all followers */
    raft_index sent_commit_index; /* the last commit index sent to the follower */
    /* index of the last entry for which the follower's own clients are expected to wait */
    raft_index awaited_index;
    uint64_t sent_ns; /* when the last append request for the follower was queued */
};
struct consensus_pace {
    int fd; /* a timerfd that wakes the event loop when delayed writes, reads or messages are due */
    uv_poll_t *poll;   /* NULL if the timer is not open */
    uint64_t armed_ns; /* when the timer fires; 0 if it is not armed */
    size_t flying;  /* writes in flight: proposed since the leader last had its whole log applied */
    size_t waiting; /* writes that the leader is holding back to build a larger batch */
    /* Predicted size of the next batch of writes, assuming that every client of the completed batch
     * writes again. */
    size_t expected;
    uint64_t since_ns;        /* when the oldest waiting write arrived */
    uint64_t stirred_ns;      /* when a write last arrived or a batch last completed */
    uint64_t proposed_ns;     /* when the latest batch was proposed */
    uint64_t steady_until_ns; /* Until then, another batch is expected soon; see PACE_STEADY_US. */
    uint64_t responses;
    raft_index watched_index; /* A follower sends no MESSAGE_WATCHED before it has applied this. */
    /* one element per server, in the order of the Raft configuration */
    struct consensus_paced servers[RAFT_SERVERS_MAX];
};

void consensus_pace_close(struct consensus *consensus);
int consensus_pace_open(struct consensus *consensus, struct errmsg *err);
/* Writes the frames that are due to the peers, and arms the timer for the next deadline. Called at
 * the end of consensus_end_iteration. */
void consensus_pace_flush(struct consensus *consensus);
/* Writes queued frames to the other servers just before committed entries are applied. Applying
 * keeps the event loop busy, so this also writes the delayed frames that would become due in the
 * meantime. */
void consensus_pace_send(struct consensus *consensus);
/* Decides whether to batch the next reads. Call it after sending a request for a read index that
 * covers `reads` reads. Returns the time (uv_hrtime) until which new reads should wait, so that
 * they can share the next request. Returns 0 if new reads should not wait. */
uint64_t consensus_pace_gather_reads_ns(size_t reads);
/* Returns true if the leader should hold back its queued writes to build a larger batch. `waiting`
 * is the number of those writes. If the result is false, the caller proposes the writes. A leader
 * calls this function in every consensus_end_iteration. */
bool consensus_pace_gathers(struct consensus *consensus, size_t waiting);
/* Handles a MESSAGE_WATCHED. */
void consensus_on_watched(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_pace_on_response(struct consensus *consensus, const struct raft_message *response);
/* Records that follower `from` forwarded writes whose entries end at index `last`. Its clients are
 * waiting, so messages to it are not delayed until it knows that these entries are committed. */
void consensus_pace_forwarded(struct consensus *consensus, raft_id from, raft_index last);
/* Returns the time until which `message` may be delayed, for passing to peers_send_paced. Call it
 * only once per message, because it updates the follower's struct consensus_paced. */
uint64_t consensus_pace_due_ns(struct consensus *consensus, const struct raft_message *message);

#endif
