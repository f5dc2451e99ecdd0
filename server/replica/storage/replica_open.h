#ifndef SERVER_REPLICA_STORAGE_REPLICA_OPEN_H
#define SERVER_REPLICA_STORAGE_REPLICA_OPEN_H

/* Opens the Raft log, the snapshots and the store at startup. */

#include <assert.h>

#include "raft/wal.h"
#include "server/net/link.h"
#include "server/replica/replica.h"
#include "server/state/snapshot/snapshot.h"

enum {
    /* A follower whose connection to the leader breaks waits a random time of up to this long
     * before it starts an election, so that the followers do not split the vote. */
    REPLICA_LOST_SPREAD_MS = 25,
    /* The size of a log segment, unless the volume is small. An empty log takes two of them.
     * Starting one costs several syncs, so much smaller ones would slow down a busy server. */
    REPLICA_SEGMENT_BYTES = 12 * 1024 * 1024,
    REPLICA_LOG_CACHE_BYTES = 2 * 1024 * 1024, /* recent entries kept in memory for followers */
    /* Target size of the entries in one append request. */
    REPLICA_APPEND_BYTES_MAX = 128 * 1024,
    REPLICA_INFLIGHT_MAX = 64, /* most unacknowledged append requests to one follower */
    /* Most uncommitted entries in the leader's log before new writes must wait. */
    REPLICA_UNCOMMITTED_MAX = 64 * 1024,
};

static_assert(REPLICA_APPEND_BYTES_MAX * REPLICA_INFLIGHT_MAX <= (int)LINK_QUEUE_BYTES_MAX / 2,
              "what is in flight to a follower fits its link");

/* Opens the store, the log and the snapshots, and creates the Raft core. Unusable files are no
 * failure; see replica_rejoin.c. Returns 0, or an error code with `err` set. After a failure,
 * replica_free cleans up. */
int replica_open_parts(struct replica *replica, struct errmsg *err);
/* Resets the closed log as wal_reset_closed does, and opens it. The caller owns `*out`, which must
 * be NULL before. Returns 0, or an error code with `err` set. It may run on a worker thread. */
int replica_open_reset_log(struct replica *replica, raft_index index, raft_term term,
                           struct wal **out, struct raft_state *state, struct errmsg *err);
/* Restarts the Raft core of a server that has replaced its unusable files. Takes `wal` and the
 * empty directory `snapshots`. Ends the process if memory runs out. */
void replica_open_resume(struct replica *replica, struct wal *wal, const struct raft_state *state,
                         struct snapshot_dir *snapshots);

#endif
