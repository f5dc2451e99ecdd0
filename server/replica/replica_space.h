#ifndef SERVER_REPLICA_REPLICA_SPACE_H
#define SERVER_REPLICA_REPLICA_SPACE_H

/* Monitors the free space for the Raft log and the store. */

#include "raft/raft.h"
#include "server/replica/replica.h"

enum {
    /* Once the store is within this many bytes of its size limit, the leader refuses writes that
     * add data. The remainder is reserved for writes that free space, such as deletes. */
    REPLICA_STATE_RESERVE_BYTES = 32 * 1024 * 1024,
    /* Once the store's disk has less free space than store_usage.disk_reserve_bytes, the leader
       refuses writes that add data. The free space is measured this many times while writes of that
       size are accepted. */
    REPLICA_CHECKS_PER_RESERVE = 16,
    /* The free space for the store is measured again as soon as this many bytes of writes have been
     * accepted since the last measurement. */
    REPLICA_UNCHECKED_BYTES = 4 * 1024 * 1024,
};

struct replica_space {
    uint64_t checked_ms;
    /* bytes of writes accepted since the free space was measured at checked_ms */
    size_t unchecked_bytes;
    struct store_usage usage; /* the store's usage at checked_ms */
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
/* Returns whether server `id` has reported that it is short of space. */
bool replica_space_is_short(const struct replica *replica, raft_id id);
void replica_space_forget(struct replica *replica, raft_id id);
/* Tells all connected servers whether this one is short of space. The report is repeated with the
 * status, because a peer forgets it when its link to this server closes. */
void replica_space_announce(struct replica *replica);
/* Calls replica_space_announce if this server has become short of space, or no longer is. Does no
 * I/O on the disk. */
void replica_space_report_change(struct replica *replica);
void replica_space_peer_up(struct replica *replica, raft_id id);
void replica_on_space(struct replica *replica, raft_id from, struct slice payload);
void replica_space_tick(struct replica *replica, uint64_t now_ms);

#endif
