#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_DISK_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_DISK_H

/* Detects a slow or unresponsive disk. Three conditions have different thresholds and effects:
 *
 *   Condition        Threshold                      Effects
 *   ---------------  -----------------------------  ---------------------------------------------
 *   sync_stalled     A write to this server's log   The server reports it to the others, and the
 *                    has waited for                 leader keeps the entries that it lacks. It
 *                    disk_stall_timeout_ms (by      postpones some maintenance of its files. A
 *                    default, 1 s multiplied by     leader tries to hand over if it is unfit, or
 *                    raft_multiplier).              if too many entries wait in memory.
 *
 *   state_frozen     The store has not been         The agents ask Patroni who the primary is.
 *                    current, or no waiting entry
 *                    has been committed, for
 *                    CONSENSUS_OUTAGE_MS (3 s).
 *
 *   commits_stalled  Under a leader, entries have   The leader refuses new writes, and waiting
 *                    waited without a commit for    writes fail. Reads and renewals continue.
 *                    CONSENSUS_COMMIT_STALL_MS
 *                    (6 s), and for at least twice
 *                    disk_stall_timeout_ms.
 *
 * If disk_stall_timeout_ms is 0, only state_frozen can be set. */

#include <stdatomic.h>

#include "raft/raft.h"
#include "raft/wal.h"
#include "server/consensus/consensus.h"

enum {
    CONSENSUS_SYNC_WINDOW_S = 60, /* A finished sync counts for the sync time for this long. */
    CONSENSUS_SYNC_HANG_S = 5,    /* An unfinished one counts once it has taken this long. */
    /* While a write is unfinished, the event loop reads the clock this often. A gap of more than
     * twice this time shows that the process has not run. */
    CONSENSUS_SYNC_WATCH_MS = 25,
    /* This much of each gap still counts as waiting for an unfinished write, so that a starved
     * process notices a stalled disk too. */
    CONSENSUS_SYNC_GAP_MS_MAX = 200,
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
    uint64_t paused_us;       /* the gaps that have yet to be deducted from finished syncs */
    uint64_t excused_us; /* the part of the oldest unfinished write's age that does not count */
};

/* State for detecting a slow or unresponsive disk. */
struct consensus_disk {
    atomic_uint_least64_t last_sync_us; /* duration of the latest sync; set by the log's thread */
    struct consensus_sync_window window;
    uint64_t sync_us;  /* the latest result of consensus_sync_time_us */
    bool sync_stalled; /* A log write has been waiting for disk_stall_timeout_ms. */
    /* No entry has been committed for too long. Writes fail while this is set. */
    bool commits_stalled;
    /* For CONSENSUS_OUTAGE_MS, the store has not been current or no entry could be committed. */
    bool state_frozen;
    uint64_t progress_ms;    /* when that was last not so, or 0 if it has never been current */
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
