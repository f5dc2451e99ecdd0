/* Monitors the disk that holds the Raft log, and transfers leadership if the disk stops responding.
 *
 * A leader with a hung disk still hears from its followers, keeps its lease, and can commit using
 * their logs alone. But if one of three servers is also down, nothing is committed until the disk
 * recovers (hashicorp/consul#22064). */

#include "server/replica/replica_disk.h"

#include <assert.h>
#include <inttypes.h>

#include "server/base/log.h"
#include "server/base/metrics.h"
#include "server/replica/replica_handover.h"
#include "server/replica/replica_internal.h"

static_assert(REPLICA_SLOW_SYNC_MS >= 10, "what is said to be slow is slow on any disk");

/* Records the duration of one sync of the Raft log, and logs a warning if recent syncs were slow on
 * average. Runs on the log writer thread, which is the only user of disk.slow. */
void replica_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes)
{
    struct replica *replica = context;
    struct replica_slow_disk *slow = &replica->disk.slow;

    (void)entries;
    (void)bytes;
    metrics_time_ns(replica->options.metrics, METRIC_WAL_FSYNC, sync_us * 1000);
    if (atomic_load(&replica->metrics.leads)) {
        metrics_time_ns(replica->options.metrics, METRIC_RAFT_LEADER_DISPATCH_LOG, sync_us * 1000);
    }
    const uint64_t before_us = atomic_load(&replica->disk.sync_us);

    atomic_store(&replica->disk.sync_us, before_us == 0 ? sync_us : (3 * before_us + sync_us) / 4);
    assert(slow->count < REPLICA_SLOW_SYNCS);
    slow->count++;
    slow->sum_us += sync_us;
    if (slow->count < REPLICA_SLOW_SYNCS) {
        return;
    }
    const uint64_t mean_ms = slow->sum_us / slow->count / 1000;

    if ((mean_ms >= REPLICA_SLOW_SYNC_MS) != slow->logged) {
        slow->logged = !slow->logged;
        log_write(slow->logged ? LOG_WARN : LOG_INFO, REPLICA_LOG,
                  slow->logged
                      ? "the disk of the Raft log is slow, which delays every write: mean of the "
                        "last %u syncs=%" PRIu64 "ms. Move data_dir to a faster or dedicated disk"
                      : "the disk of the Raft log is fast enough again: mean of the last %u "
                        "syncs=%" PRIu64 "ms",
                  (unsigned)REPLICA_SLOW_SYNCS, mean_ms);
    }
    slow->count = 0;
    slow->sum_us = 0;
}

/* Starts a leadership transfer, at most once per election timeout. */
static void disk_hand_over(struct replica *replica, uint64_t now_ms)
{
    struct replica_disk *disk = &replica->disk;

    assert(disk->stalled);
    if (now_ms < disk->retry_ms) {
        return;
    }
    disk->retry_ms = now_ms + REPLICA_ELECTION_MS * replica->options.raft_multiplier;
    log_write(
        LOG_WARN, REPLICA_LOG,
        replica_transfer(replica, true) == RAFT_OK
            ? "transferring leadership because the disk of the Raft log is not responding"
            : "no other server can take over leadership now; writes are waiting for the disk");
}

/* Checks whether a write to the Raft log has been waiting for longer than disk_stall_timeout_ms.
 * The disk counts as stalled only if two consecutive calls find such a write. One call is not
 * enough, because after a pause of the whole process every queued write looks overdue. */
void replica_disk_tick(struct replica *replica, uint64_t now_ms)
{
    struct replica_disk *disk = &replica->disk;
    const uint64_t limit_ms = replica->options.disk_stall_timeout_ms;
    const uint64_t age_ms = wal_oldest_us(replica->wal) / 1000;

    assert(!disk->stalled || disk->suspected);
    assert(!disk->helpless || disk->stalled);
    assert(disk->commit_index <= raft_commit_index(replica->raft));
    if (limit_ms == 0 || age_ms < limit_ms || atomic_load(&replica->log.full)) {
        if (disk->stalled) {
            log_write(LOG_INFO, REPLICA_LOG, "the disk of the Raft log is responding again");
        }
        /* The disk is not stalled. Reset the stall fields one by one rather than the whole struct,
         * because the log writer thread uses the other fields. */
        disk->suspected = false;
        disk->stalled = false;
        disk->helpless = false;
        disk->retry_ms = 0;
        return;
    }
    if (!disk->suspected) {
        disk->suspected = true;
        disk->commit_index = raft_commit_index(replica->raft);
        return;
    }
    if (!disk->stalled) {
        disk->stalled = true;
        log_write(LOG_ERROR, REPLICA_LOG,
                  "the disk of the Raft log has not responded for %" PRIu64 "ms", age_ms);
    }
    if (replica->role == RAFT_LEADER) {
        disk_hand_over(replica, now_ms);
    }
    disk->helpless = replica->role == RAFT_LEADER && age_ms >= 2 * limit_ms &&
                     raft_commit_index(replica->raft) == disk->commit_index;
}
