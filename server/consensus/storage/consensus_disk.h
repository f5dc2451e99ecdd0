#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_DISK_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_DISK_H

/* Detects a slow or unresponsive disk. */

#include <stdatomic.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    CONSENSUS_SLOW_SYNCS = 64,   /* number of log syncs averaged to detect a slow disk */
    CONSENSUS_SLOW_SYNC_MS = 50, /* average sync time at which a warning is logged */
    /* Writes fail once nothing has been committed for this long. They still succeed with syncs of
     * five seconds. */
    CONSENSUS_COMMIT_STALL_MS = 6000,
};

/* The number and total duration of recent syncs of the Raft log. Their average is checked every
 * CONSENSUS_SLOW_SYNCS syncs to detect a slow disk, and the counts are then reset. */
struct consensus_slow_disk {
    uint64_t count;
    uint64_t sum_us;
    bool logged; /* the warning about a slow disk was logged */
};

/* State for detecting a slow or unresponsive disk. */
struct consensus_disk {
    atomic_uint_least64_t sync_us;   /* average sync time; the log writer thread updates it */
    struct consensus_slow_disk slow; /* used only by the log writer thread */
    bool suspected; /* a log write was older than disk_stall_timeout_ms at the last check */
    bool stalled;   /* a log write was older than disk_stall_timeout_ms at two checks in a row */
    /* No entry has been committed for too long. Writes fail while this is set. */
    bool commits_stalled;
    raft_index commit_index; /* the commit index at checked_ms */
    uint64_t checked_ms;
    uint64_t uncommitted_ms; /* time without a commit while entries waited, not counting pauses */
    uint64_t retry_ms;       /* when to try another leadership transfer */
};

void consensus_disk_announce(struct consensus *consensus, uint64_t now_ms);
/* Records the duration of a sync of the Raft log. Runs on the log writer thread. */
void consensus_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes);

#endif
