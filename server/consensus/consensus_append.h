#ifndef SERVER_CONSENSUS_CONSENSUS_APPEND_H
#define SERVER_CONSENSUS_CONSENSUS_APPEND_H

/* Appends the queued and the forwarded writes to the leader's log. */

#include "server/consensus/consensus_write.h"

/* A batch of commands that another server forwarded and that has not been proposed yet. */
struct consensus_remote_batch {
    raft_id from;
    uint64_t request;
    uint32_t count;
    size_t offset; /* offset of the batch's commands in consensus_appends.remote_bytes */
    size_t size;
};

struct consensus_appends {
    /* Commands that other servers have forwarded to this leader. */
    struct consensus_remote_batch *remote;
    size_t remote_count;
    size_t remote_capacity;
    size_t remote_commands; /* the sum of the batches' counts */
    struct buffer remote_bytes;
    /* Whether the leader's next batch takes its own clients' commands before forwarded ones. The
     * value alternates, so that neither kind starves. */
    bool local_first;
    /* Queued writes have waited for a slow entry. No costly write is admitted before they are in
     * the log, so that they need not wait for a second one. */
    bool delayed;

    /* this server won an election and has yet to propose its LEADER_START command */
    bool start_pending;
    /* space for the entries that the leader proposes together (CONSENSUS_BATCH_MAX) */
    struct raft_entry *batch;
};

/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool consensus_append_init(struct consensus *consensus);
void consensus_append_deinit(struct consensus *consensus);
/* Records that this server has won an election, so that its next batch begins with a LEADER_START
 * command. */
void consensus_append_elected(struct consensus *consensus);
/* Returns the forwarded commands to their senders if this server no longer leads. */
void consensus_append_leader_changed(struct consensus *consensus);
/* Proposes the waiting commands to the Raft core as one batch. While the local disk or the
 * followers lag far behind, the commands stay in their queues, whose size is limited. */
void consensus_append_tick(struct consensus *consensus);
void consensus_on_propose(struct consensus *consensus, raft_id from, struct slice payload);
/* Queues a forwarded command that was held, and frees the proposal. */
void consensus_append_admitted(struct consensus *consensus, struct consensus_proposal *proposal);
/* Tells a follower that its held command has failed with `error`. Borrows the proposal. */
void consensus_append_refuse(struct consensus *consensus, const struct consensus_proposal *proposal,
                             enum consensus_error error);

#endif
