#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_FILES_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_FILES_H

/* Opens the Raft log and the snapshots. The functions block, and may run on a worker thread. */

#include "raft/wal.h"
#include "server/consensus/consensus.h"
#include "server/state/snapshot/snapshot.h"

enum {
    /* The size of a log segment, unless the volume is small. An empty log takes two of them.
     * Starting one costs several syncs, so much smaller ones would slow down a busy server. */
    CONSENSUS_SEGMENT_BYTES = 12 * 1024 * 1024,
    CONSENSUS_LOG_CACHE_BYTES = 2 * 1024 * 1024, /* recent entries kept in memory for followers */
};

/* The result of a step that has found the files damaged, incomplete or on failing storage. */
enum { CONSENSUS_EUNUSABLE = -700 };
/* The log may be intact, but cannot be opened until its volume has more space. */
enum { CONSENSUS_ENOSPC = -701 };

/* A log and its snapshots that are open, but that the consensus module does not use yet. */
struct consensus_files {
    struct wal *wal;
    struct raft_state state;
    struct snapshot_dir *snapshots; /* NULL if the log is in memory */
    struct snapshot_meta newest;    /* its index is 0 if there is no snapshot */
    /* The last entry of the snapshot that has been loaded into the store, or 0. */
    raft_index loaded_index;
    raft_term loaded_term;
};

/* Closes whatever is open in `files`. Cannot fail. */
void consensus_files_close(struct consensus *consensus, struct consensus_files *files);
/* Resets the closed log as wal_reset_closed does, and opens it into `files`, which must have no
 * log. Returns 0, or an error code with `err` set. */
int consensus_files_reset_log(struct consensus *consensus, raft_index index, raft_term term,
                              struct consensus_files *files, struct errmsg *err);
/* Opens the log in data_dir, or one in memory if there is no data_dir. Returns 0, or an error code
 * with `err` set. */
int consensus_files_open_log(struct consensus *consensus, struct consensus_files *files,
                             struct errmsg *err);
/* Closes only the log. */
void consensus_files_close_log(struct consensus *consensus, struct consensus_files *files);
/* Checks that there is no gap between the newest snapshot and the log. A gap means that this server
 * has lost entries that it acknowledged. Returns 0, or an error code with `err` set. */
int consensus_files_fit_log(struct consensus *consensus, struct consensus_files *files,
                            struct errmsg *err);
/* Opens the log and the snapshots, which are created if necessary, and loads the store. The results
 * are those of consensus_files_reopen. */
int consensus_files_open(struct consensus *consensus, struct consensus_files *files,
                         struct errmsg *err);
/* Opens the existing log and snapshots into the zeroed `files`, and fills the empty store from a
 * snapshot. Nothing else may write to the store meanwhile. The caller owns `files`. Returns 0,
 * CONSENSUS_EUNUSABLE, or another code if the files are not to blame. After a failure, `err` is
 * set, nothing is open, and the store is empty. */
int consensus_files_reopen(struct consensus *consensus, struct consensus_files *files,
                           struct errmsg *err);
/* Opens an empty log in memory into `files`. Returns 0, or an error code with `err` set. */
int consensus_files_open_in_memory(struct consensus *consensus, struct consensus_files *files,
                                   struct errmsg *err);

#endif
