#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_DISK_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_DISK_H

/* Detects a slow or unresponsive disk. */

#include <stdatomic.h>

#include "raft/raft.h"
#include "raft/wal.h"
#include "server/consensus/consensus.h"

enum {
    CONSENSUS_SYNC_WINDOW_S = 60, /* A finished sync counts for the sync time for this long. */
    CONSENSUS_SYNC_HANG_S = 5,    /* An unfinished one counts once it has taken this long. */
    /* Writes fail once nothing has been committed for this long. They still succeed with syncs of
     * five seconds. */
    CONSENSUS_COMMIT_STALL_MS = 6000,
};

/* What consensus_sync_time_us remembers between calls. It starts as all zeros. */
struct consensus_sync_window {
    /* A ring of the latest seconds in which a sync has finished. */
    struct {
        uint64_t mean_us;
        uint64_t expires_ms;
    } seconds[CONSENSUS_SYNC_WINDOW_S];
    size_t next;
    uint64_t due_ms;          /* when the current second ends */
    uint64_t syncs, total_us; /* the log's totals when it began */
    uint64_t waited_us;       /* the argument of the previous call */
};

/* State for detecting a slow or unresponsive disk. */
struct consensus_disk {
    atomic_uint_least64_t last_sync_us; /* duration of the latest sync; set by the log's thread */
    struct consensus_sync_window window;
    uint64_t sync_us; /* the latest result of consensus_sync_time_us */
    bool suspected;   /* a log write was older than disk_stall_timeout_ms at the last check */
    bool stalled;     /* a log write was older than disk_stall_timeout_ms at two checks in a row */
    /* No entry has been committed for too long. Writes fail while this is set. */
    bool commits_stalled;
    raft_index commit_index; /* the commit index at checked_ms */
    uint64_t checked_ms;
    uint64_t uncommitted_ms; /* time without a commit while entries waited, not counting pauses */
    uint64_t retry_ms;       /* when to try another leadership transfer */
};

/* Returns the sync time in microseconds, which decides whether the disk is reported as slow. Call
 * it several times a second with the log's statistics, and with the time for which the oldest
 * unfinished write has waited. Borrows all arguments, and cannot fail.
 *
 * The sync time is a mean over the last minute. Each second in which a sync has finished has the
 * same weight, so that a burst of fast syncs cannot hide the slow ones that follow. The slowest
 * second is left out, because one slow sync says nothing about a disk. The result is therefore 0
 * with fewer than two such seconds. While a write hangs, the result is the time that it has waited.
 * Rule: "Slow disks" in docs/reference/limits.md. */
uint64_t consensus_sync_time_us(struct consensus_sync_window *window, const struct wal_stats *stats,
                                uint64_t waited_us, uint64_t now_ms);
/* Must be called when the log is opened again, because its statistics then begin at zero. */
void consensus_disk_forget_syncs(struct consensus *consensus);
void consensus_disk_announce(struct consensus *consensus, uint64_t now_ms);
/* Records the duration of a sync of the Raft log. Runs on the log writer thread. */
void consensus_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes);

#endif
