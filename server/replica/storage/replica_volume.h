#ifndef SERVER_REPLICA_STORAGE_REPLICA_VOLUME_H
#define SERVER_REPLICA_STORAGE_REPLICA_VOLUME_H

/* Fits the Raft log to the volume that holds it. */

#include <stdatomic.h>

#include "kv/util/volume.h"
#include "raft/wal.h"
#include "server/replica/replica.h"

/* The log's writer thread and the event loop share these fields. */
struct replica_volume {
    atomic_uint_fast64_t unit_bytes; /* see kv/util/volume.h */
    /* the size of the log plus the free space, at the last measurement; UINT64_MAX if unknown */
    atomic_uint_fast64_t capacity_bytes;
    atomic_uint_fast64_t state_bytes; /* expected size of a snapshot; set by replica_space.c */
    atomic_bool snapshot_failed;      /* the last snapshot failed, and no other has started */
};

/* Measures the volume for the first time, and logs a warning if it is too small even for an empty
 * server. Call it before the log is opened. Cannot fail. */
void replica_volume_open(struct replica *replica);
/* Logs a warning if the volume is too small or too full for the state that was found at startup.
 * The server starts in any case, because it may be needed for a quorum. */
void replica_volume_check_state(struct replica *replica);
/* Measures the volume again. May be called from any thread while the log is open, and may wait for
 * the file system. */
struct volume replica_volume_measure(struct replica *replica);
/* Returns true if the volume has less than two units of free space. Does no I/O. */
bool replica_volume_is_short(const struct replica *replica);
/* Returns true if the volume has space for another snapshot beside a log of `log_bytes`. */
bool replica_volume_fits_snapshot(const struct replica *replica, uint64_t log_bytes);
/* Returns true if a trimmed log leaves space for a snapshot of the state, and for its successor. */
bool replica_volume_fits_state(const struct replica *replica);
/* The callback for wal_options.on_allocate, with the replica as `context`. */
struct wal_allowance replica_volume_on_allocate(void *context, uint64_t log_bytes);

/* Returns the unit of the log's volume in bytes. */
uint64_t replica_volume_unit_bytes(const struct replica *replica);
/* Returns a quarter of the space that the log may use, in bytes. Entries that a snapshot contains
 * may take one such share, and newer entries cause a snapshot once they take more than another.
 * The rest absorbs the writes that arrive while the snapshot is taken. */
uint64_t replica_volume_share_bytes(const struct replica *replica);
/* Returns true if a leader must not append more entries until some are committed. */
bool replica_volume_limits_proposals(const struct replica *replica);

#endif
