/* Monitors the disk that holds the Raft log, and the progress of commits.
 *
 * A leader with a hung disk still serves reads and renewals, and commits through the logs of its
 * followers. It cannot vote, so a transfer that fails may leave the cluster without a leader. Such
 * a leader therefore stays for as long as it can do its work.
 * It tries to hand over once 64 MiB of entries are waiting, or if it can no longer apply writes,
 * and only if a majority can store a test entry quickly. A handover within 5 s after a link
 * between the other servers has broken can leave the site without a leader until one fault ends.
 * After a handover, session TTLs continue, but lock-delays and session_check_grace start again.
 * A stalled follower keeps up to 8 MiB of entries in memory, and is unfit once it falls behind.
 *
 * If the leader fails while the disks are slow, reads and renewals resume after four to six
 * syncs in a row, plus up to two election timeouts. A split vote doubles that.
 *
 * While the disks of a majority are stalled:
 * - No server can be added. A synchronous cluster whose primary was demoted stays without one,
 *   because Patroni needs a write before it promotes (seed 2002 of the chaos test).
 * - A leader that is paused, as during a snapshot of virtual machines, still leads afterwards.
 * - A leader that loses its majority confirms nothing, and steps down after 3 s. When the
 *   majority responds again, it resumes its term, and all sessions get their full time again.
 *   The journal and the metrics count that as an election. There is no leader until the disks
 *   respond if they stalled only after the network failed, if the leader has restarted or has
 *   tried to hand over in its term, or if a server that the majority needs has begun an
 *   election.
 *
 * The sync time causes no handover. It is the mean of the last minute, in which each second with
 * a finished sync has the same weight. The slowest second is left out, so one slow sync does not
 * count. With fewer than two such seconds, wal.fsync_mean is 0. Once a write has waited for 5 s,
 * the sync time is the length of that wait. A gap of over 50 ms in the event loop is deducted
 * from the finished syncs, and counts as at most 200 ms for an unfinished write. A starved
 * server therefore reports a stalled disk later, and may not report a slow one. */

#include "server/consensus/storage/consensus_disk.h"

#include <assert.h>
#include <inttypes.h>
#include <sys/param.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/metrics.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_handover.h"

void consensus_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes)
{
    struct consensus *consensus = context;

    (void)entries;
    (void)bytes;
    metrics_time_ns(consensus->options.metrics, METRIC_WAL_FSYNC, sync_us * 1000);
    if (atomic_load(&consensus->metrics.leads)) {
        metrics_time_ns(consensus->options.metrics, METRIC_RAFT_LEADER_DISPATCH_LOG,
                        sync_us * 1000);
    }
    atomic_store(&consensus->disk.last_sync_us, sync_us);
}

/* Ends the current second, and stores the mean of its syncs if it had any. */
static void window_advance(struct consensus_sync_window *window, const struct wal_stats *stats,
                           uint64_t now_ms)
{
    assert(stats->batches >= window->syncs);
    if (stats->batches > window->syncs) {
        const uint64_t took_us = stats->sync_us - window->total_us;
        const uint64_t paused_us = MIN(window->paused_us, took_us);

        window->paused_us -= paused_us;
        window->seconds[window->next].mean_us =
            (took_us - paused_us) / (stats->batches - window->syncs);
        window->seconds[window->next].expires_ms = now_ms + CONSENSUS_SYNC_WINDOW_S * MS_PER_S;
        window->next = (window->next + 1) % CONSENSUS_SYNC_WINDOW_S;
    }
    window->syncs = stats->batches;
    window->total_us = stats->sync_us;
    window->due_ms = now_ms + MS_PER_S;
}

static uint64_t window_mean_us(const struct consensus_sync_window *window, uint64_t now_ms)
{
    uint64_t count = 0, sum_us = 0, slowest_us = 0;

    for (size_t i = 0; i < CONSENSUS_SYNC_WINDOW_S; i++) {
        if (now_ms < window->seconds[i].expires_ms) {
            count++;
            sum_us += window->seconds[i].mean_us;
            slowest_us = max_u64(slowest_us, window->seconds[i].mean_us);
        }
    }
    if (count < 2) {
        return 0;
    }
    return (sum_us - slowest_us) / (count - 1);
}

uint64_t consensus_sync_time_us(struct consensus_sync_window *window, const struct wal_stats *stats,
                                uint64_t waited_us, uint64_t now_ms)
{
    /* The unfinished write cannot have been paused for longer than it has existed. */
    window->excused_us = MIN(window->excused_us, waited_us);
    if (now_ms >= window->due_ms) {
        window_advance(window, stats, now_ms);
        window->paused_us = MIN(window->paused_us, waited_us);
    }
    if (waited_us - window->excused_us >= CONSENSUS_SYNC_HANG_S * US_PER_S) {
        return waited_us - window->excused_us;
    }
    return window_mean_us(window, now_ms);
}

void consensus_disk_forget_syncs(struct consensus *consensus)
{
    consensus->disk.window = (struct consensus_sync_window){0};
}

/* Updates the sync time, and logs when it crosses the threshold of the finding disk-slow. */
static void disk_watch_syncs(struct consensus *consensus, uint64_t waited_us, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;
    const bool was_slow = disk->sync_us > CONSENSUS_SLOW_SYNC_US;
    struct wal_stats stats;

    wal_stats(consensus->wal, &stats);
    (void)consensus_clock_ms(consensus); /* The log's times may include a pause that is new. */
    disk->sync_us = consensus_sync_time_us(&disk->window, &stats, waited_us, now_ms);
    const bool slow = disk->sync_us > CONSENSUS_SLOW_SYNC_US;

    if (slow && !was_slow) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "the disk of the Raft log is slow, which delays every write: sync_time=%" PRIu64
                  "ms. Move data_dir to a faster or dedicated disk",
                  disk->sync_us / 1000);
    } else if (was_slow && !slow) {
        log_write(LOG_INFO, CONSENSUS_LOG, "the disk of the Raft log no longer appears slow");
    }
}

/* Tries to transfer leadership, at most once per disk_stall_timeout_ms. */
static void disk_hand_over(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;

    assert(disk->sync_stalled);
    if (now_ms >= disk->retry_ms &&
        consensus_hand_over_if_helpful(
            consensus,
            "transferring leadership because the disk of the Raft log is not responding")) {
        disk->retry_ms = now_ms + consensus->options.disk_stall_timeout_ms;
    }
}

/* Finds out whether changes still reach the state. The time without a quorum counts, because a
 * leader that resumes its term on stalled disks cannot record what has happened meanwhile. */
static void disk_watch_progress(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;
    const raft_index commit_index = raft_commit_index(consensus->raft);
    const uint64_t lag_ms = consensus_lag_ms(consensus);
    /* Such a leader's first heartbeat precedes its entries, but the test of the disk is pending. */
    const bool waits = commit_index < raft_last_index(consensus->raft) ||
                       (disk->state_frozen && raft_is_writing(consensus->raft));

    if (lag_ms < now_ms && (commit_index != disk->commit_index || !waits)) {
        disk->progress_ms = now_ms - lag_ms;
    }
    disk->state_frozen = disk->progress_ms != 0 &&
                         duration_since_ms(disk->progress_ms, now_ms) >= CONSENSUS_OUTAGE_MS;
}

uint64_t consensus_age_ms(const struct consensus *consensus)
{
    struct consensus_freshness freshness;

    if (consensus->disk.progress_ms != 0) {
        return duration_since_ms(consensus->disk.progress_ms, consensus_now_ms(consensus));
    }
    consensus_freshness(consensus, &freshness);
    return freshness.last_contact_ms;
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

/* Checks whether a write to the Raft log has been waiting for longer than disk_stall_timeout_ms. */
void consensus_disk_announce(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_disk *disk = &consensus->disk;
    const uint64_t limit_ms = consensus->options.disk_stall_timeout_ms;
    uint64_t age_ms = wal_oldest_us(consensus->wal) / 1000;

    if (atomic_load(&consensus->log.full)) {
        age_ms = 0; /* The write waits for free space, which is reported separately. */
    }
    disk_watch_syncs(consensus, age_ms * 1000, now_ms);
    disk_watch_progress(consensus, now_ms);
    disk_watch_commits(consensus, now_ms);
    if (limit_ms == 0 || age_ms - disk->window.excused_us / 1000 < limit_ms) {
        if (disk->sync_stalled) {
            log_write(LOG_INFO, CONSENSUS_LOG, "the disk of the Raft log is responding again");
        }
        disk->sync_stalled = false;
        disk->retry_ms = 0;
        return;
    }
    if (!disk->sync_stalled) {
        disk->sync_stalled = true;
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
