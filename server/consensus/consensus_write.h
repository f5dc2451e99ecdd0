#ifndef SERVER_CONSENSUS_CONSENSUS_WRITE_H
#define SERVER_CONSENSUS_CONSENSUS_WRITE_H

/* Carries writes into the leader's log and reports their outcome. */

#include <assert.h>
#include <sys/queue.h>

#include "raft/raft.h"
#include "raft/wal.h"
#include "server/consensus/consensus.h"
#include "server/consensus/message.h"

enum {
    /* Largest encoded write command. */
    CONSENSUS_COMMAND_BYTES_MAX = 32 * 1024 * 1024,
    CONSENSUS_ITERATION_COMMANDS_MAX =
        2048, /* most commands proposed in one event loop iteration */
    /* One event loop iteration stops proposing commands after this many bytes. */
    CONSENSUS_ITERATION_COMMAND_BYTES_MAX = 4 * 1024 * 1024,
    /* Total size of the writes that may wait to be proposed or forwarded to the leader. */
    CONSENSUS_QUEUE_BYTES_MAX = 64 * 1024 * 1024,
    /* Total size of the forwarded commands that may wait on the leader. */
    CONSENSUS_REMOTE_BYTES_MAX = 48 * 1024 * 1024,
    /* The leader appends no new commands while more than this many bytes of its Raft log wait to be
     * written to disk. */
    CONSENSUS_PENDING_BYTES_MAX = 128 * 1024 * 1024,
    /* Most entries that the leader appends to its log at once: one message of commands forwarded by
     * a follower, plus the four commands with which a new leader starts its term. */
    CONSENSUS_BATCH_MAX = 4 + MESSAGE_COMMANDS_MAX,
    CONSENSUS_COMMIT_MS = 30 * 1000, /* how long a write may wait to be committed */
    CONSENSUS_BUCKETS = 1024,
};

static_assert((int)CONSENSUS_ITERATION_COMMANDS_MAX <= (int)MESSAGE_COMMANDS_MAX,
              "a follower's turn is one message");
static_assert(CONSENSUS_REMOTE_BYTES_MAX + 64 * CONSENSUS_BATCH_MAX < (int)WAL_WRITE_BYTES_MAX,
              "whatever is forwarded fits one write of the log");
static_assert(CONSENSUS_ITERATION_COMMAND_BYTES_MAX + CONSENSUS_COMMAND_BYTES_MAX +
                      64 * CONSENSUS_BATCH_MAX <
                  CONSENSUS_REMOTE_BYTES_MAX,
              "a follower's turn is never too large for the leader");

/* Says which list holds a proposal. */
enum consensus_proposal_state {
    PROPOSAL_UNLISTED, /* none; the proposal is about to enter a list or to be freed */
    PROPOSAL_HELD,     /* consensus_quotas.held; the others are in struct consensus_writes */
    PROPOSAL_QUEUED,
    PROPOSAL_SENT,
    PROPOSAL_LOGGED,
    PROPOSAL_COMPLETED,
};

/* A write that a client sent to this server. The struct exists from consensus_propose until the
 * `done` callback has been called. A forwarded write has one only while the leader holds it. */
struct consensus_proposal {
    TAILQ_ENTRY(consensus_proposal) entry;
    enum consensus_proposal_state state;
    consensus_propose_done done;
    void *context;
    uint64_t sender;               /* from consensus_sender, or 0 */
    struct consensus_quota *quota; /* the sender's quota, or NULL */
    uint64_t cost_us; /* the last estimate of the work, which the quota counts after admission */
    raft_id from;     /* the follower that has forwarded the command as `request`, or 0 */
    uint64_t start_ms;
    uint64_t restart_ms_max; /* PROPOSAL_HELD: the log's progress moves start_ms up to this */
    uint64_t start_ns;       /* uv_hrtime at the start, for metrics */
    bool malformed;          /* command_valid rejected the command */
    bool batched; /* the command was forwarded to the leader in one message with other commands */
    /* The command is forwarded on its own: the leader has refused it in a message with others, or
     * it ends a restore. */
    bool alone;
    raft_id sent_to;   /* PROPOSAL_SENT: the server that received the command */
    uint64_t sent_ms;  /* PROPOSAL_SENT: when the command was forwarded */
    uint64_t request;  /* PROPOSAL_SENT: the request number of the message */
    uint32_t position; /* PROPOSAL_SENT: the command's position in the message */
    uint64_t term;     /* PROPOSAL_LOGGED: the term and index of the command's log entry */
    uint64_t index;
    enum consensus_error refusal; /* why this server refuses the command; see write_take_refused */
    struct command_result result;
    size_t command_size;
    char command[];
};

/* Writes that are in progress. */
struct consensus_writes {
    /* Each write of a local client is in the list that matches its state. */
    TAILQ_HEAD(consensus_proposals, consensus_proposal) queued;
    TAILQ_HEAD(, consensus_proposal) sent;
    TAILQ_HEAD(, consensus_proposal) logged[CONSENSUS_BUCKETS];
    TAILQ_HEAD(, consensus_proposal) completed;
    size_t queued_bytes;
    size_t queued_count;
    size_t logged_count;
    uint64_t leader_changed_ms;
    /* The last term whose leader has responded to a write with MESSAGE_NOT_LEADER, and when. */
    raft_term declined_term;
    uint64_t declined_ms;
};

/* Returns the position in consensus_writes.logged of the proposals that wait for `index`. */
static inline size_t consensus_write_bucket(raft_index index)
{
    return (size_t)(index % CONSENSUS_BUCKETS);
}

/* Returns the memory that a waiting proposal uses. The size of the struct is included, because the
 * struct is larger than a small command. */
static inline size_t consensus_write_bytes(const struct consensus_proposal *proposal)
{
    return sizeof(*proposal) + proposal->command_size;
}

void consensus_write_deinit(struct consensus *consensus);
/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool consensus_write_init(struct consensus *consensus);
void consensus_write_tick(struct consensus *consensus);
void consensus_write_sweep(struct consensus *consensus, uint64_t now_ms);
/* Fails the writes that have not been sent to a leader with CONSENSUS_ENOLEADER. */
void consensus_write_drop_queued(struct consensus *consensus);
void consensus_write_leader_changed(struct consensus *consensus);
void consensus_write_peer_lost(struct consensus *consensus, raft_id id);
void consensus_write_stop(struct consensus *consensus);
struct consensus_proposal *consensus_write_at(struct consensus *consensus, raft_index index);
void consensus_write_applied(struct consensus *consensus, raft_index index, uint64_t term);
void consensus_write_complete(struct consensus *consensus);
void consensus_write_skipped(struct consensus *consensus, raft_index last);
void consensus_on_proposed(struct consensus *consensus, raft_id from, struct slice payload);
bool consensus_write_pending(const struct consensus *consensus);

#endif
