#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_SEND_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_SEND_H

/* Sends snapshots to other servers. */

#include "server/consensus/message.h"
#include "server/consensus/storage/consensus_snapshot.h"

struct consensus_sends {
    struct snapshot_send *slots[RAFT_SERVERS_MAX]; /* the transfers in progress, or NULL */
    uint64_t sent_ms;                              /* when a chunk was last sent, or 0 */
};

/* Returns whether `message` refers to the snapshot `meta`. */
bool consensus_snapshot_is_named(const struct snapshot_meta *meta,
                                 const struct message_snapshot *message);
/* Responds with a chunk. If that is not from the requested snapshot, the peer starts over. */
void consensus_on_snapshot_get(struct consensus *consensus, raft_id from, struct slice payload);
/* Returns the index after which the transfers need the log. It is at most the newest snapshot's. */
raft_index consensus_snapshot_send_floor(const struct consensus *consensus);
/* Ends the transfers that have succeeded, have stalled, or need too much space. */
void consensus_snapshot_send_tick(struct consensus *consensus);
/* Frees all transfers. No file job may be running. */
void consensus_snapshot_send_deinit(struct consensus *consensus);

#endif
