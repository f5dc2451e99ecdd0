#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_CONFLICT_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_CONFLICT_H

/* Acts on evidence that this server and the others have different histories. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

struct consensus_conflict {
    uint64_t save_ms; /* when to save the commit index again */
    bool outvoted;    /* A majority follows raft_rival(), so this server will give up its log. */
    uint64_t log_ms;  /* when to repeat the log message */
    uint64_t alarm_until_ms; /* until when the lost writes are reported */
};

/* Resumes the report of writes that were lost shortly before this start. Cannot fail. */
void consensus_conflict_open(struct consensus *consensus);
/* Adds the saved commit index to `state`, if it can be read. Blocks. */
void consensus_conflict_load_commit(const struct consensus *consensus, struct raft_state *state);
/* Removes the saved commit index, because an operator has accepted the loss of writes through
 * peers.json. Blocks. The caller must sync data_dir. Returns 0, or STORE_EIO with `err` set. */
int consensus_conflict_forget_commit(const struct consensus *consensus, struct errmsg *err);
/* Saves the commit index. Blocks. Call it once the file queue is idle. */
void consensus_conflict_stop(struct consensus *consensus);
/* Records that the message of `event`, which is borrowed, has been rejected. */
void consensus_conflict_rejected(struct consensus *consensus, const struct raft_event *event);
/* Passes the position of server `from` to the Raft core. Borrows `position`. */
void consensus_conflict_hear(struct consensus *consensus, raft_id from,
                             const struct raft_position *position);
/* Saves the commit index. Gives up the log if a majority follows a leader that contradicts it. */
void consensus_conflict_sweep(struct consensus *consensus, uint64_t now_ms);

/* The next two functions block, and may run on a worker thread. */

/* Returns CONSENSUS_EUNUSABLE if this server has given up its log and not yet replaced it,
 * STORE_EIO if that is unknown, and otherwise 0. Sets `err` unless it returns 0. */
int consensus_conflict_check_marker(const struct consensus *consensus, struct errmsg *err);
/* Records that the log has been replaced, if it was given up. The caller must sync data_dir.
 * Returns 0, or -1 with `err` set. */
int consensus_conflict_replaced(const struct consensus *consensus, struct errmsg *err);

#endif
