#ifndef SERVER_CONSENSUS_STORAGE_CONSENSUS_VOLUME_H
#define SERVER_CONSENSUS_STORAGE_CONSENSUS_VOLUME_H

/* Fits the Raft log to the volume that holds it. */

#include <stdatomic.h>

#include "kv/util/volume.h"
#include "raft/wal.h"
#include "server/consensus/consensus.h"

/* The log's writer thread and the event loop share these fields. */
struct consensus_volume {
    atomic_uint_fast64_t unit_bytes; /* see kv/util/volume.h */
    /* the size of the log plus the free space, at the last measurement; UINT64_MAX if unknown */
    atomic_uint_fast64_t capacity_bytes;
    atomic_uint_fast64_t state_bytes; /* expected size of a snapshot; set by consensus_space.c */
    atomic_bool snapshot_failed;      /* the last snapshot failed, and no other has started */
};

/* Measures the volume for the first time, and logs a warning if it is too small even for an empty
 * server. Call it before the log is opened. Cannot fail. */
void consensus_volume_open(struct consensus *consensus);
/* Logs a warning if the volume is too small or too full for the state that was found at startup.
 * The server starts in any case, because it may be needed for a quorum. */
void consensus_volume_check_state(struct consensus *consensus);
/* Measures the volume again. May be called from any thread while the log is open, and may wait for
 * the file system. */
struct volume consensus_volume_measure(struct consensus *consensus);
/* Returns true if the volume has less than two units of free space. Does no I/O. */
bool consensus_volume_is_short(const struct consensus *consensus);
/* Returns true if the volume has space for another snapshot beside a log of `log_bytes`. */
bool consensus_volume_fits_snapshot(const struct consensus *consensus, uint64_t log_bytes);
/* Returns true if a trimmed log leaves space for a snapshot of the state, and for its successor. */
bool consensus_volume_fits_state(const struct consensus *consensus);
/* Returns true if an additional segment and an additional snapshot would neither make the volume
 * short of space, nor make the log wait for a trim. Does no I/O. */
bool consensus_volume_has_slack(const struct consensus *consensus);
/* The callback for wal_options.on_allocate, with the consensus module as `context`. */
struct wal_allowance consensus_volume_on_allocate(void *context, uint64_t log_bytes);

/* Returns the unit of the log's volume in bytes. */
uint64_t consensus_volume_unit_bytes(const struct consensus *consensus);
/* Returns a quarter of the space that the log may use, in bytes. Entries that a snapshot contains
 * may take one such share, and newer entries cause a snapshot once they take more than another.
 * The rest absorbs the writes that arrive while the snapshot is taken. */
uint64_t consensus_volume_share_bytes(const struct consensus *consensus);
/* Returns true if a leader must not append more entries until some are committed. */
bool consensus_volume_limits_proposals(const struct consensus *consensus);

#endif
