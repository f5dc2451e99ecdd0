#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_SPACE_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_SPACE_H

/* Monitors the free space for the Raft log and the store. */

#include "kv/util/volume.h"
#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/state/commands/state_limit.h"

enum {
    /* Once the volume has less than one unit of free space, the leader refuses writes that add
     * data. The free space is measured this many times while writes of that size are accepted. */
    CONSENSUS_CHECKS_PER_RESERVE = 16,
};

struct consensus_space {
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

/* Updates consensus->space by measuring the free space for the store and the log. The measurement
 * is skipped unless a second has passed or enough writes were accepted since the last one
 * (CONSENSUS_CHECKS_PER_RESERVE). `bytes` is the size of the write that is about to be accepted. */
void consensus_space_check(struct consensus *consensus, size_t bytes);
/* Counts `bytes` of growth that the sizes of the accepted writes did not show, so that the free
 * space is measured sooner. A negative value is ignored. */
void consensus_space_grown(struct consensus *consensus, int64_t bytes);
/* Returns whether the leader may append `command`, which adds data, while space.store_full is
 * set. */
bool consensus_space_spares(struct consensus *consensus, struct slice command);
/* Updates space.state from the store, unless that cannot be read. */
void consensus_space_read_state(struct consensus *consensus);
/* Returns this server's limits.state_max_size, or the size that its memory and volume allow. */
uint64_t consensus_space_own_limit(const struct consensus *consensus);
/* Returns the size limit in bytes that this leader should write to the log, or 0 to keep it. */
uint64_t consensus_space_new_limit(const struct consensus *consensus);
/* Returns whether server `id` has reported that it is short of space. */
bool consensus_space_is_short(const struct consensus *consensus, raft_id id);
void consensus_space_forget(struct consensus *consensus, raft_id id);
/* Tells all connected servers whether this one is short of space. The report is repeated with the
 * status, because a peer forgets it when its link to this server closes. */
void consensus_space_broadcast(struct consensus *consensus);
/* Calls consensus_space_broadcast if this server has become short of space, or no longer is. Does
 * no I/O on the disk. */
void consensus_space_report_change(struct consensus *consensus);
void consensus_space_peer_up(struct consensus *consensus, raft_id id);
void consensus_on_space(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_space_announce(struct consensus *consensus, uint64_t now_ms);

#endif
