#ifndef SERVER_REPLICA_STORAGE_REPLICA_SPACE_H
#define SERVER_REPLICA_STORAGE_REPLICA_SPACE_H

/* Monitors the free space for the Raft log and the store. */

#include "kv/util/volume.h"
#include "raft/raft.h"
#include "server/replica/replica.h"
#include "server/state/commands/state_limit.h"

enum {
    /* Once the volume has less than one unit of free space, the leader refuses writes that add
     * data. The free space is measured this many times while writes of that size are accepted. */
    REPLICA_CHECKS_PER_RESERVE = 16,
};

struct replica_space {
    uint64_t checked_ms;
    /* bytes of writes accepted since the free space was measured at checked_ms */
    size_t unchecked_bytes;
    struct store_usage usage; /* the store's usage at checked_ms */
    struct volume volume;     /* the volume of the log at checked_ms */
    struct state_size state;  /* the replicated size and limit, as of entry state_index */
    raft_index state_index;
    raft_term state_term;
    bool state_large; /* the state is close to its replicated limit */
    /* The leader refuses writes that add data, because its disk is almost full. */
    bool store_full;
    bool low;       /* free space is below twice the space reserved for deletions */
    bool announced; /* this server has told the other servers that it is short of disk space */
    raft_id short_ids[RAFT_SERVERS_MAX]; /* connected servers that are short of space */
    size_t short_count;
    uint64_t retry_ms; /* when a leader that is out of space may try another leadership transfer */
    unsigned tries;
    /* the warning that no other server has space to take over as leader was logged */
    bool alone_logged;
};

/* Updates replica->space by measuring the free space for the store and the log. The measurement is
 * skipped unless a second has passed or enough writes were accepted since the last one
 * (REPLICA_CHECKS_PER_RESERVE). `bytes` is the size of the write that is about to be accepted. */
void replica_space_check(struct replica *replica, size_t bytes);
/* Counts `bytes` of growth that the sizes of the accepted writes did not show, so that the free
 * space is measured sooner. A negative value is ignored. */
void replica_space_grown(struct replica *replica, int64_t bytes);
/* Returns whether the leader may append `command`, which adds data, while space.store_full is
 * set. */
bool replica_space_spares(struct replica *replica, struct slice command);
/* Updates space.state from the store, unless that cannot be read. */
void replica_space_read_state(struct replica *replica);
/* Returns this server's limits.state_max_size, or the size that its memory and volume allow. */
uint64_t replica_space_own_limit(const struct replica *replica);
/* Returns the size limit in bytes that this leader should write to the log, or 0 to keep it. */
uint64_t replica_space_new_limit(const struct replica *replica);
/* Returns whether server `id` has reported that it is short of space. */
bool replica_space_is_short(const struct replica *replica, raft_id id);
void replica_space_forget(struct replica *replica, raft_id id);
/* Tells all connected servers whether this one is short of space. The report is repeated with the
 * status, because a peer forgets it when its link to this server closes. */
void replica_space_broadcast(struct replica *replica);
/* Calls replica_space_broadcast if this server has become short of space, or no longer is. Does no
 * I/O on the disk. */
void replica_space_report_change(struct replica *replica);
void replica_space_peer_up(struct replica *replica, raft_id id);
void replica_on_space(struct replica *replica, raft_id from, struct slice payload);
void replica_space_announce(struct replica *replica, uint64_t now_ms);

#endif
