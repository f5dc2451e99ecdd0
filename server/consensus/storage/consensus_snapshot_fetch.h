#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_FETCH_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_FETCH_H

/* Fetches snapshots from other servers. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/state/snapshot/snapshot.h"

struct consensus_fetches {
    struct {
        raft_id from; /* the server from which a snapshot is being fetched, or 0 */
        raft_index index;
        /* the snapshot being fetched; its index is 0 until the first chunk arrives */
        struct snapshot_meta meta;
        struct snapshot_receive *receive; /* NULL at first, and while a worker stores a chunk */
        uint64_t requested_ms;
    } current;
    uint64_t retry_ms; /* earliest time to fetch a snapshot again after a failure */
    uint64_t log_ms;   /* earliest time to log another failed fetch */
};

struct consensus_snapshot_work;

/* Starts fetching a snapshot of at least `index` from server `from`. The Raft core repeats this
 * request for as long as it needs the snapshot. */
void consensus_snapshot_want(struct consensus *consensus, raft_id from, raft_index index);
/* Handles an untrusted chunk from server `from`. Borrows `payload`. */
void consensus_on_snapshot_chunk(struct consensus *consensus, raft_id from, struct slice payload);
/* Continues the fetch after a worker has tried to store a chunk. May take work->receive. */
void consensus_snapshot_received(struct consensus *consensus, struct consensus_snapshot_work *work);
/* Requests an overdue chunk again, or ends the fetch if its source is no longer the leader. */
void consensus_snapshot_fetch_tick(struct consensus *consensus, uint64_t now_ms);
/* Ends the current fetch, if there is one. The chunks received so far stay on disk. */
void consensus_snapshot_fetch_end(struct consensus *consensus);

#endif
