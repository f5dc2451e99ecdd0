#ifndef SERVER_CONSENSUS_CONSENSUS_APPLY_H
#define SERVER_CONSENSUS_CONSENSUS_APPLY_H

/* Applies committed entries to the store. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    CONSENSUS_ITERATION_APPLY_MAX = 2048, /* most entries applied in one event loop iteration */
    /* One event loop iteration stops applying entries after this many bytes of entries and
     * results. */
    CONSENSUS_ITERATION_APPLY_BYTES_MAX = 8 * 1024 * 1024,
    /* The most store operations, and the most bytes read and written, that one command may use on
     * the event loop. A worker thread applies a command that needs more. */
    CONSENSUS_COMMAND_OPERATIONS_MAX = 8192,
    CONSENSUS_COMMAND_WORK_BYTES_MAX = 16 * 1024 * 1024,
};

/* The store transaction in which committed log entries are applied. Committing it is expensive, so
 * consensus_apply.c may keep it open across several batches of entries. */
struct consensus_applying {
    struct store_txn txn;
    bool open;        /* the transaction is open between two batches */
    raft_index index; /* index of the last entry that was applied before the transaction began */
    raft_term term;
    uint64_t due_ms; /* deadline for committing the transaction */
    size_t bytes;    /* total size of the commands in the transaction */
};

/* Progress of applying committed entries to the store. */
struct consensus_apply {
    raft_index index; /* the last applied entry */
    raft_term term;
    /* Applying is suspended, because a worker thread is writing to the store or a snapshot is
     * waiting to be loaded. */
    bool held;
    bool stalled;       /* applying failed and is suspended until retry_ms */
    bool failed;        /* the last attempt to apply entries ran out of memory */
    uint64_t failed_ms; /* when the current series of failures began */
    uint64_t retry_ms;
    raft_index slow_index; /* the last entry that needed too much work for the event loop */
    raft_index hash_index; /* the last entry after which the state is to be hashed */
    raft_index acl_index;  /* the end of the last transaction that changed ACL records */
    struct consensus_applying batch;
};

/* Stops applying entries for CONSENSUS_STALL_RETRY_MS, because the next one cannot be read. */
void consensus_apply_postpone(struct consensus *consensus);
/* Suspends or resumes the applying of entries. Applying is suspended while a worker thread writes
 * to the store. */
void consensus_apply_hold(struct consensus *consensus, bool held);
/* Sets the last applied entry to `index` and `term`. Call it after the store was updated outside
 * consensus_apply, by loading a snapshot or by a worker thread. */
void consensus_apply_advance(struct consensus *consensus, raft_index index, raft_term term);
/* Forgets all progress. Call it after the store has been emptied for another log. */
void consensus_apply_restart(struct consensus *consensus);
/* Ends the process because the entry at `index` was written by a newer version. Skipping the entry
 * would make this server's state differ from that of the others. */
_Noreturn void consensus_apply_unknown(raft_index index, const struct command_result *result);
/* Handles store error `rc`, which occurred while entries were being applied. If the store is out of
 * space or memory, the entries are retried after a delay. Any other error ends the process. */
void consensus_apply_failed(struct consensus *consensus, int rc, uint64_t now_ms);
/* Like consensus_apply_failed, for an attempt to replace the whole state that began at `start_ms`.
 * Such an attempt can be slow, so the retry delay grows with its duration. */
void consensus_apply_replace_failed(struct consensus *consensus, int rc, uint64_t start_ms);
/* Clears the out-of-space condition after a successful write to the store. */
void consensus_apply_succeeded(struct consensus *consensus);
void consensus_apply(struct consensus *consensus);
/* Commits the store's open transaction, if there is one, and returns the result of the commit.
 * After an error, apply.index is reset to the last entry that the store contains. The later entries
 * are applied again when there is space. */
int consensus_apply_flush(struct consensus *consensus);
/* Returns the last entry that may be applied now. That is the commit index if the local disk is
 * slow, and otherwise consensus->apply_index. */
raft_index consensus_apply_limit(const struct consensus *consensus);

#endif
