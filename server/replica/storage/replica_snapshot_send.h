#ifndef SERVER_REPLICA_STORAGE_REPLICA_SNAPSHOT_SEND_H
#define SERVER_REPLICA_STORAGE_REPLICA_SNAPSHOT_SEND_H

/* Sends snapshots to other servers. */

#include "server/replica/message.h"
#include "server/replica/storage/replica_snapshot.h"

struct replica_sends {
    struct snapshot_send *slots[RAFT_SERVERS_MAX]; /* the transfers in progress, or NULL */
    uint64_t sent_ms;                              /* when a chunk was last sent, or 0 */
};

/* Returns whether `message` refers to the snapshot `meta`. */
bool replica_snapshot_is_named(const struct snapshot_meta *meta,
                               const struct message_snapshot *message);
/* Responds with a chunk. If that is not from the requested snapshot, the peer starts over. */
void replica_on_snapshot_get(struct replica *replica, raft_id from, struct slice payload);
/* Returns the index after which the transfers need the log. It is at most the newest snapshot's. */
raft_index replica_snapshot_send_floor(const struct replica *replica);
/* Ends the transfers that have succeeded, have stalled, or need too much space. */
void replica_snapshot_send_tick(struct replica *replica);
/* Frees all transfers. No file job may be running. */
void replica_snapshot_send_deinit(struct replica *replica);

#endif
