#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_SNAPSHOT_H

/* Takes and installs snapshots. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/storage/consensus_compact.h"
#include "server/state/snapshot/snapshot.h"

#define SNAPSHOT_LOG "agent.server.snapshot"

enum {
    /* A snapshot is transferred in chunks of up to this size, one at a time. */
    CONSENSUS_SNAPSHOT_CHUNK_BYTES = 256 * 1024,
    CONSENSUS_SNAPSHOT_REQUEST_MS =
        2000, /* how long to wait for a chunk before requesting it again */
    CONSENSUS_SNAPSHOT_RETRY_MS = 5000,      /* delay before retrying a failed fetch or snapshot */
    CONSENSUS_SNAPSHOT_STALL_MS = 60 * 1000, /* A transfer without progress ends after this long. */
    CONSENSUS_SNAPSHOT_LOG_MS = 60 * 1000,   /* shortest interval between logged fetch failures */
    /* After the feature level has risen, the servers take their snapshots this far apart. */
    CONSENSUS_SNAPSHOT_STAGGER_MS = 2000,
    /* A new snapshot is postponed while the previous snapshot is more than this many times as large
     * as the Raft log. This avoids rewriting a large state to trim a small log. */
    CONSENSUS_SNAPSHOT_PER_LOG = 4,
    /* Maximum size of the entries that stay in the Raft log although a snapshot contains them. If
     * the snapshot is larger than this, its size is the limit. */
    CONSENSUS_TRAILING_BYTES_MAX = 64 * 1024 * 1024,
    /* A snapshot is taken, however few entries are new, once the Raft log takes this much more disk
     * space than those entries may. It covers the segments that trimming cannot remove. */
    CONSENSUS_LOG_GROWTH_BYTES_MAX = 256 * 1024 * 1024,
    /* The interval between verifications grows by check_interval_ms for each such amount of
     * files. */
    CONSENSUS_VERIFY_BYTES_PER_INTERVAL = 32 * 1024 * 1024,
};

/* Taking, receiving and installing snapshots. */
struct consensus_snapshots {
    struct snapshot_dir *dir; /* the snapshot directory; NULL with -dev, which takes no snapshots */
    struct snapshot_meta newest; /* the newest snapshot on disk; its index is 0 if there is none */
    uint64_t next_ms;            /* when to check whether a snapshot is due */
    /* the snapshot job that a worker thread is running, or NULL */
    struct consensus_snapshot_work *work;
    /* A snapshot that could not be loaded into the store for lack of space. The load is retried
     * until it succeeds, and no log entry is applied until then. The index is 0 if no snapshot is
     * waiting. */
    struct snapshot_meta load_waits;
    uint64_t verified_ms;    /* when the files were last verified, or the server started */
    bool damaged;            /* the file of `newest` is damaged or missing */
    uint64_t alarm_until_ms; /* until when a damaged snapshot or log is reported */
    uint64_t rise_due_ms;    /* when to drop the entries of lower feature levels, or 0 if unknown */
    uint64_t failed_ms;      /* when an attempt to take a snapshot last failed */
    struct consensus_compact compact;
};

struct consensus_files;

/* Opens the snapshot directory into `files`, which the caller closes even after a failure, and
 * finds the newest snapshot. Returns 0 or a snapshot error. It may run on a worker thread. */
int consensus_snapshot_open(const struct consensus *consensus, struct consensus_files *files,
                            struct errmsg *err);
/* Takes ownership of the snapshot directory of `files`. The consensus module must have none. */
void consensus_snapshot_set_files(struct consensus *consensus, const struct consensus_files *files);
/* Ends all transfers and closes the snapshot directory of a running server. No snapshot job and no
 * file job may be running. */
void consensus_snapshot_close(struct consensus *consensus);
/* Closes the snapshot directory, if there is one. */
void consensus_snapshot_deinit(struct consensus *consensus);
void consensus_snapshot_tick(struct consensus *consensus, uint64_t now_ms);
void consensus_snapshot_stop(struct consensus *consensus);

#endif
