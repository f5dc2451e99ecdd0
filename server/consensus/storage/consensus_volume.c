/* Fits the Raft log to the volume that holds it.
 *
 * Only a snapshot can shorten the log, and a snapshot needs free space. A log that has filled its
 * volume could therefore never shrink again. Three rules prevent that:
 *
 * - The server takes a snapshot and trims the log long before the volume is full
 *   (consensus_volume_share_bytes).
 * - If entries arrive faster than that, the log waits for the trim instead of taking the space that
 *   the snapshot needs (consensus_volume_on_allocate).
 * - A leader limits its uncommitted entries, which no snapshot can contain
 *   (consensus_volume_limits_proposals).
 *
 * The volume is measured repeatedly, so the rules follow a volume that is grown or shared. */

#include "server/consensus/storage/consensus_volume.h"

#include <stdio.h>

#include "kv/util/volume.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"

#define MIB (UINT64_C(1) << 20)

enum {
    /* The smallest supported volume. */
    VOLUME_MIB_MIN = 64,
    /* The least space that a file system of that size offers after its own overhead. */
    VOLUME_USABLE_MIB_MIN = 48,
    /* A volume must be this many times as large as the data. The data exists up to five times: in a
     * backup that is being restored, in the log, and in three snapshot files. */
    VOLUME_STATE_FACTOR = 8,
    VOLUME_STATE_COPIES = 5,
    /* The log's volume is short of space with fewer units of free space than this. */
    VOLUME_LOW_UNITS = 2,
    /* A fully trimmed log takes the current segment and the spare. It needs a third segment before
     * it can drop one. */
    VOLUME_LOG_UNITS = 3,
    VOLUME_UNCOMMITTED_UNITS_MAX = 4,
    VOLUME_SHARES = 4,
};

static uint64_t volume_subtract(uint64_t bytes, uint64_t less)
{
    return bytes > less ? bytes - less : 0;
}

/* Measures the log's volume, on which the log takes `log_bytes`, and records the result. */
static struct volume volume_update(struct consensus *consensus, uint64_t log_bytes)
{
    const char *data_dir = consensus->options.data_dir;
    struct volume volume = {.size_bytes = UINT64_MAX, .free_bytes = UINT64_MAX};
    char path[4096];

    if (data_dir != NULL) {
        (void)snprintf(path, sizeof(path), "%s/raft", data_dir);
        volume = volume_measure(path);
    }
    if (data_dir != NULL && volume.size_bytes == UINT64_MAX) {
        volume = volume_measure(data_dir); /* A new server has no directory for its log yet. */
    }
    atomic_store(&consensus->volume.unit_bytes, volume_unit_bytes(volume.size_bytes));
    atomic_store(&consensus->volume.capacity_bytes,
                 volume.free_bytes == UINT64_MAX ? UINT64_MAX : volume.free_bytes + log_bytes);
    return volume;
}

uint64_t consensus_volume_unit_bytes(const struct consensus *consensus)
{
    return atomic_load(&consensus->volume.unit_bytes);
}

/* --- startup --- */

static void volume_warn_too_small(const struct consensus *consensus, uint64_t size_bytes,
                                  uint64_t needed_mib)
{
    log_write(LOG_WARN, CONSENSUS_LOG,
              "the volume of %s is too small, so writes may be refused for lack of space: it has "
              "%llu MiB, but this server needs at least %llu MiB",
              consensus->options.data_dir, (unsigned long long)(size_bytes / MIB),
              (unsigned long long)needed_mib);
}

void consensus_volume_open(struct consensus *consensus)
{
    const struct volume volume = volume_update(consensus, 0);

    if (volume.size_bytes < VOLUME_USABLE_MIB_MIN * MIB) {
        volume_warn_too_small(consensus, volume.size_bytes, VOLUME_MIB_MIN);
    }
}

void consensus_volume_check_state(struct consensus *consensus)
{
    const uint64_t log_bytes = wal_disk_bytes(consensus->wal);
    const struct volume volume = volume_update(consensus, log_bytes);
    const uint64_t reserved_bytes =
        (VOLUME_LOG_UNITS + VOLUME_LOW_UNITS) * consensus_volume_unit_bytes(consensus);
    struct store_usage usage;

    store_usage(consensus->store, &usage);
    atomic_store(&consensus->volume.state_bytes, usage.used_bytes);
    const uint64_t needed_mib = VOLUME_STATE_FACTOR * usage.used_bytes / MIB + 1;
    const uint64_t needed_free_bytes =
        volume_subtract(reserved_bytes + usage.used_bytes, log_bytes);

    if (volume.size_bytes < VOLUME_STATE_COPIES * usage.used_bytes + reserved_bytes &&
        needed_mib > VOLUME_MIB_MIN) {
        volume_warn_too_small(consensus, volume.size_bytes, needed_mib);
    } else if (volume.free_bytes < needed_free_bytes) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "the volume of %s is almost full, so writes may be refused for lack of space: "
                  "%llu MiB are free, but this server needs at least %llu MiB",
                  consensus->options.data_dir, (unsigned long long)(volume.free_bytes / MIB),
                  (unsigned long long)(needed_free_bytes / MIB) + 1);
    }
}

/* --- the running server --- */

struct volume consensus_volume_measure(struct consensus *consensus)
{
    return volume_update(consensus, wal_disk_bytes(consensus->wal));
}

bool consensus_volume_is_short(const struct consensus *consensus)
{
    return atomic_load(&consensus->volume.capacity_bytes) <
           wal_disk_bytes(consensus->wal) +
               VOLUME_LOW_UNITS * consensus_volume_unit_bytes(consensus);
}

bool consensus_volume_fits_snapshot(const struct consensus *consensus, uint64_t log_bytes)
{
    return atomic_load(&consensus->volume.capacity_bytes) >=
           log_bytes + atomic_load(&consensus->volume.state_bytes);
}

bool consensus_volume_fits_state(const struct consensus *consensus)
{
    const uint64_t state_bytes = atomic_load(&consensus->volume.state_bytes);
    const uint64_t growth_bytes = volume_subtract(state_bytes, consensus->snapshots.newest.bytes);
    /* The log reaches a quarter of the state before a snapshot starts, and grows until it ends. */
    const uint64_t log_bytes =
        VOLUME_LOG_UNITS * consensus_volume_unit_bytes(consensus) + state_bytes / 2;

    return consensus_volume_fits_snapshot(consensus, log_bytes + growth_bytes);
}

bool consensus_volume_has_slack(const struct consensus *consensus)
{
    const uint64_t extra_bytes =
        consensus_volume_unit_bytes(consensus) + atomic_load(&consensus->volume.state_bytes);
    const uint64_t low_bytes = VOLUME_LOW_UNITS * consensus_volume_unit_bytes(consensus);

    return consensus_volume_fits_snapshot(consensus,
                                          wal_disk_bytes(consensus->wal) + extra_bytes + low_bytes);
}

struct wal_allowance consensus_volume_on_allocate(void *context, uint64_t log_bytes)
{
    struct consensus *consensus = context;
    const struct volume volume = volume_update(consensus, log_bytes);
    const uint64_t unit_bytes = volume_unit_bytes(volume.size_bytes);
    const uint64_t snapshot_bytes = atomic_load(&consensus->volume.state_bytes);
    struct wal_allowance allowance = {.segment_bytes = unit_bytes, .growth_bytes = UINT64_MAX};

    /* If the snapshot does not fit, no trim will come. The log then takes what is left, so that it
     * can still accept the deletes that make the next snapshot smaller. */
    if (!atomic_load(&consensus->volume.snapshot_failed) ||
        consensus_volume_fits_snapshot(consensus, log_bytes)) {
        allowance.growth_bytes =
            volume_subtract(volume.free_bytes, VOLUME_LOW_UNITS * unit_bytes + snapshot_bytes);
    }
    return allowance;
}

uint64_t consensus_volume_share_bytes(const struct consensus *consensus)
{
    const uint64_t reserved_bytes =
        (VOLUME_LOG_UNITS + VOLUME_LOW_UNITS) * consensus_volume_unit_bytes(consensus) +
        atomic_load(&consensus->volume.state_bytes);

    return volume_subtract(atomic_load(&consensus->volume.capacity_bytes), reserved_bytes) /
           VOLUME_SHARES;
}

bool consensus_volume_limits_proposals(const struct consensus *consensus)
{
    const uint64_t bytes_max =
        VOLUME_UNCOMMITTED_UNITS_MAX * consensus_volume_unit_bytes(consensus);
    const raft_index first = raft_commit_index(consensus->raft) + 1;
    const raft_index last = raft_last_index(consensus->raft);

    return first < last && wal_disk_bytes(consensus->wal) > bytes_max &&
           wal_batch_end(consensus->wal, first, last, (size_t)bytes_max) < last;
}
