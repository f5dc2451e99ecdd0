#ifndef SERVER_CONSENSUS_CONSENSUS_READ_H
#define SERVER_CONSENSUS_CONSENSUS_READ_H

/* Makes reads wait until the local store is recent enough. */

#include <sys/queue.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* Most read requests that may wait at once for the Raft core to confirm this server's
     * leadership. */
    CONSENSUS_TOKENS_MAX = 4096,
};

/* The progress of a read or renewal. consensus_read.state holds one of these values. */
enum consensus_read_state {
    READ_DONE = 0,
    READ_QUEUED,  /* no request has been sent yet */
    READ_SENT,    /* waiting for the leader; consensus_read.index is the request number */
    READ_WAITING, /* waiting until the entry at `index` is applied */
};

/* A request for a read index that the leader has passed to the Raft core, and whose result is
 * outstanding. The core returns `token` with the result. The request was made for a follower, or
 * for a batch of the leader's own reads. */
struct consensus_token {
    uint64_t token;
    /* The server that requested the read, or 0 for local reads. For local reads, `request` equals
     * `token`. */
    raft_id from;
    uint64_t request;
};

/* Reads that wait until the local store is recent enough. */
struct consensus_reads {
    TAILQ_HEAD(, consensus_read) waiting;
    bool dirty; /* something changed, so consensus_read_tick must examine the waiting reads again */
    /* Under load, new reads are held back until this time (uv_hrtime), so that they can share one
     * request for the leader's commit index. 0 if reads are not held back. */
    uint64_t gather_until_ns;
    struct consensus_token tokens[CONSENSUS_TOKENS_MAX];
    size_t token_count;
};

/* Makes the next consensus_read_tick examine the waiting reads. */
void consensus_read_recheck(struct consensus *consensus);
void consensus_read_tick(struct consensus *consensus);
void consensus_read_sweep(struct consensus *consensus, uint64_t now_ms);
/* Fails the waiting reads as if they had timed out. */
void consensus_read_drop_waiting(struct consensus *consensus);
void consensus_read_leader_changed(struct consensus *consensus);
void consensus_read_stop(struct consensus *consensus);
void consensus_read_on_result(struct consensus *consensus, const struct raft_read *read);
void consensus_on_read(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_on_read_at(struct consensus *consensus, raft_id from, struct slice payload);
bool consensus_read_pending(const struct consensus *consensus);

#endif
