/* Monitors the disk that holds the Raft log, and the progress of commits.
 *
 * A leader with a hung disk still serves reads and renewals, and commits through the logs of its
 * followers. It cannot vote, so a transfer that fails may leave the cluster without a leader. Such
 * a leader therefore stays for as long as it can do its work. */

#include "server/consensus/storage/consensus_disk.h"

#include <assert.h>
#include <inttypes.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/metrics.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_handover.h"

static_assert(CONSENSUS_SLOW_SYNC_MS >= 10, "what is said to be slow is slow on any disk");

/* Records the duration of one sync of the Raft log, and logs a warning if recent syncs were slow on
 * average. Runs on the log writer thread, which is the only user of disk.slow. */
void consensus_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes)
{
    struct consensus *consensus = context;
    struct consensus_slow_disk *slow = &consensus->disk.slow;

    (void)entries;
    (void)bytes;
    metrics_time_ns(consensus->options.metrics, METRIC_WAL_FSYNC, sync_us * 1000);
    if (atomic_load(&consensus->metrics.leads)) {
        metrics_time_ns(consensus->options.metrics, METRIC_RAFT_LEADER_DISPATCH_LOG,
                        sync_us * 1000);
    }
    const uint64_t before_us = atomic_load(&consensus->disk.sync_us);

    atomic_store(&consensus->disk.sync_us,
                 before_us == 0 ? sync_us : (3 * before_us + sync_us) / 4);
    assert(slow->count < CONSENSUS_SLOW_SYNCS);
    slow->count++;
    slow->sum_us += sync_us;
    if (slow->count < CONSENSUS_SLOW_SYNCS) {
        return;
    }
    const uint64_t mean_ms = slow->sum_us / slow->count / 1000;

    if ((mean_ms >= CONSENSUS_SLOW_SYNC_MS) != slow->logged) {
        slow->logged = !slow->logged;
        log_write(slow->logged ? LOG_WARN : LOG_INFO, CONSENSUS_LOG,
                  slow->logged
                      ? "the disk of the Raft log is slow, which delays every write: mean of the "
                        "last %u syncs=%" PRIu64 "ms. Move data_dir to a faster or dedicated disk"
                      : "the disk of the Raft log is fast enough again: mean of the last %u "
                        "syncs=%" PRIu64 "ms",
                  (unsigned)CONSENSUS_SLOW_SYNCS, mean_ms);
    }
    slow->count = 0;
    slow->sum_us = 0;
}

/* Tries to transfer leadership, at most once per disk_stall_timeout_ms. */
static void disk_hand_over(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;

    assert(disk->stalled);
    if (now_ms >= disk->retry_ms &&
        consensus_hand_over_if_helpful(
            consensus,
            "transferring leadership because the disk of the Raft log is not responding")) {
        disk->retry_ms = now_ms + consensus->options.disk_stall_timeout_ms;
    }
}

/* Measures how long entries have been waiting without any commit. With a leader that hears from a
 * majority, only the disks of a majority can be the cause. */
static void disk_watch_commits(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;
    const raft_index commit_index = raft_commit_index(consensus->raft);
    const uint64_t limit_ms = consensus->options.disk_stall_timeout_ms;
    const uint64_t elapsed_ms = duration_since_ms(disk->checked_ms, now_ms);

    if (consensus->leader == 0 || raft_last_term(consensus->raft) != consensus->term ||
        commit_index != disk->commit_index || commit_index == raft_last_index(consensus->raft)) {
        disk->uncommitted_ms = 0;
    } else if (elapsed_ms < CONSENSUS_PAUSE_MS) {
        disk->uncommitted_ms += elapsed_ms;
    }
    disk->commit_index = commit_index;
    disk->checked_ms = now_ms;
    const bool stalled = limit_ms != 0 && disk->uncommitted_ms >= CONSENSUS_COMMIT_STALL_MS &&
                         disk->uncommitted_ms >= 2 * limit_ms;

    if (stalled && !disk->commits_stalled && consensus->role == RAFT_LEADER) {
        log_write(LOG_ERROR, CONSENSUS_LOG,
                  "no write has been committed for %" PRIu64 "ms, so writes are refused; reads and "
                  "session renewals continue. Check the disk of data_dir on each server",
                  disk->uncommitted_ms);
    }
    disk->commits_stalled = stalled;
}

/* Checks whether a write to the Raft log has been waiting for longer than disk_stall_timeout_ms.
 * The disk counts as stalled only if two consecutive calls find such a write. One call is not
 * enough, because after a pause of the whole process every queued write looks overdue. */
void consensus_disk_announce(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;
    const uint64_t limit_ms = consensus->options.disk_stall_timeout_ms;
    const uint64_t age_ms = wal_oldest_us(consensus->wal) / 1000;

    assert(!disk->stalled || disk->suspected);
    disk_watch_commits(consensus, now_ms);
    if (limit_ms == 0 || age_ms < limit_ms || atomic_load(&consensus->log.full)) {
        if (disk->stalled) {
            log_write(LOG_INFO, CONSENSUS_LOG, "the disk of the Raft log is responding again");
        }
        /* The disk is not stalled. Reset the stall fields one by one rather than the whole struct,
         * because the log writer thread uses the other fields. */
        disk->suspected = false;
        disk->stalled = false;
        disk->retry_ms = 0;
        return;
    }
    if (!disk->suspected) {
        disk->suspected = true;
        return;
    }
    if (!disk->stalled) {
        disk->stalled = true;
        log_write(LOG_ERROR, CONSENSUS_LOG,
                  "the disk of the Raft log has not responded for %" PRIu64 "ms", age_ms);
    }
    /* Entries that wait for the disk stay in memory, and writes stop at their limit. */
    if (consensus->role == RAFT_LEADER &&
        (!consensus->fitness.fit ||
         wal_pending_bytes(consensus->wal) > CONSENSUS_PENDING_BYTES_MAX / 2)) {
        disk_hand_over(consensus, now_ms);
    }
}
