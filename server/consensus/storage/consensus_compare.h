#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_COMPARE_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_COMPARE_H

/* Compares this server's state with those of the others, and replaces it if it differs. */

#include "server/consensus/consensus.h"
#include "server/consensus/message.h"

/* A mismatch or a damaged file is reported for this long, although the repair takes seconds. */
enum { CONSENSUS_ALARM_MS = 60 * 60 * 1000 };

struct consensus_compare {
    struct message_state_report own; /* Only its index, term and hash are set. */
    uint64_t hashed_ms;              /* When the last hash was begun. */
    /* A majority has another state. No entry is applied and no read is served until a snapshot has
     * replaced this one. */
    bool differs;
    /* The servers that may supply that snapshot, at their positions in the configuration. */
    raft_id sources[RAFT_SERVERS_MAX];
    uint64_t transfer_ms; /* The earliest time for another leadership transfer. */
    uint64_t alarm_until_ms;
    /* A worker thread owns these fields while `running` is set, except for `outdated`. */
    struct {
        bool running;
        bool outdated; /* The state has been replaced since the job began. */
        uv_work_t request;
        struct store_txn txn;
        struct message_state_report result;
        int rc;
    } job;
};

/* Returns whether the state is to be hashed right after `entry`. */
bool consensus_compare_wants(const struct consensus *consensus, const struct raft_entry *entry);
/* Starts to hash the current state. After a failure, this server has no hash for this round. */
void consensus_compare_start(struct consensus *consensus);
/* Forgets the hash and any difference, because a snapshot has replaced the state. */
void consensus_compare_replaced(struct consensus *consensus);
/* Starts a round on the leader, evaluates the hashes, and drives a repair. */
void consensus_compare_sweep(struct consensus *consensus, uint64_t now_ms);
/* Returns the index of the snapshot that another server needs for its repair, or 0. */
raft_index consensus_compare_wanted_index(const struct consensus *consensus);

#endif
