#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_OPEN_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_OPEN_H

/* Opens the Raft log, the snapshots and the store at startup. */

#include <assert.h>

#include "raft/wal.h"
#include "server/consensus/consensus.h"
#include "server/net/link.h"
#include "server/state/snapshot/snapshot.h"

enum {
    /* A follower whose connection to the leader breaks waits a random time of up to this long
     * before it starts an election, so that the followers do not split the vote. */
    CONSENSUS_LOST_SPREAD_MS = 25,
    /* The size of a log segment, unless the volume is small. An empty log takes two of them.
     * Starting one costs several syncs, so much smaller ones would slow down a busy server. */
    CONSENSUS_SEGMENT_BYTES = 12 * 1024 * 1024,
    CONSENSUS_LOG_CACHE_BYTES = 2 * 1024 * 1024, /* recent entries kept in memory for followers */
    /* Target size of the entries in one append request. */
    CONSENSUS_APPEND_BYTES_MAX = 128 * 1024,
    CONSENSUS_INFLIGHT_MAX = 64, /* most unacknowledged append requests to one follower */
    /* Most uncommitted entries in the leader's log before new writes must wait. */
    CONSENSUS_UNCOMMITTED_MAX = 64 * 1024,
    CONSENSUS_TERM_SKIP_MAX = 4096, /* raft_options.term_skip_max */
    /* A rejected log gets no pre-vote for this long. The majority may need a server with the
     * largest raft_multiplier, which campaigns within 20 s. */
    CONSENSUS_WITHHOLD_MS = 30 * 1000,
};

static_assert(CONSENSUS_APPEND_BYTES_MAX * CONSENSUS_INFLIGHT_MAX <= (int)LINK_QUEUE_BYTES_MAX / 2,
              "what is in flight to a follower fits its link");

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

/* Opens the store, the log and the snapshots, and creates the Raft core. Unusable files are no
 * failure; see consensus_rejoin.c. Returns 0, or an error code with `err` set. After a failure,
 * consensus_free cleans up. */
int consensus_open_parts(struct consensus *consensus, struct errmsg *err);

/* The next three functions block, and may run on a worker thread. */

/* Opens the existing log and snapshots into the zeroed `files`, and fills the empty store from a
 * snapshot. Nothing else may write to the store meanwhile. The caller owns `files`. Returns 0,
 * CONSENSUS_EUNUSABLE, or another code if the files are not to blame. After a failure, `err` is
 * set, nothing is open, and the store is empty. */
int consensus_open_files(struct consensus *consensus, struct consensus_files *files,
                         struct errmsg *err);
/* Resets the closed log as wal_reset_closed does, and opens it into `files`, which must have no
 * log. Returns 0, or an error code with `err` set. */
int consensus_open_reset_log(struct consensus *consensus, raft_index index, raft_term term,
                             struct consensus_files *files, struct errmsg *err);
/* Closes whatever is open in `files`. Cannot fail. */
void consensus_open_close_files(struct consensus *consensus, struct consensus_files *files);

/* Restarts the Raft core of a server that has run without files, and takes ownership of the content
 * of `files`. Ends the process after an error that would also fail a start. */
void consensus_open_resume(struct consensus *consensus, struct consensus_files *files);
/* Closes the files of a running server, empties its store, and continues as if the files had been
 * damaged at startup. `cause` is copied. The server must not lead, and no worker may be using the
 * files or writing to the store. Returns false, and changes nothing, if memory is short. */
bool consensus_open_give_up(struct consensus *consensus, const struct errmsg *cause);

#endif
