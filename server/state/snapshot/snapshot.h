#ifndef SERVER_STATE_SNAPSHOT_SNAPSHOT_H
#define SERVER_STATE_SNAPSHOT_SNAPSHOT_H

/* Raft snapshots. A snapshot is one file that holds the replicated state at one Raft index.
 * Snapshots are used to truncate the log, to bring a lagging server up to date and to rebuild a
 * lost state. The file is a logical dump, so equal states and versions produce equal bytes.
 * docs/internals/formats.md describes the layout.
 *
 * A snapshot gets its final name only when it is completely on disk. It is written under a
 * temporary name, synced and renamed, and then the directory is synced. Readers still verify
 * everything they read, because disks can corrupt data.
 *
 * Several threads may share a snapshot_dir. Every other object is used by one thread at a time.
 * Functions marked "worker thread only" take time proportional to the size of the state and must
 * not run on the event loop. Functions that return int return an enum snapshot_error and describe a
 * failure in `err`. */

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "raft/raft.h"
#include "server/base/written_by.h"

enum snapshot_error {
    SNAPSHOT_OK = 0,
    SNAPSHOT_ENOMEM = -1,
    SNAPSHOT_EIO = -2,
    SNAPSHOT_EFULL = -3, /* The disk or the store is full. Nothing has changed. */
    /* The file is damaged or is not the expected one. The message names the file and offset. */
    SNAPSHOT_ECORRUPT = -4,
    SNAPSHOT_EFORMAT =
        -5, /* The file names a newer layout, so not even its header can be verified. */
    SNAPSHOT_ENOTFOUND = -6, /* The snapshot does not exist. */
    SNAPSHOT_EINVAL = -7,    /* A limit was exceeded, or a chunk arrived out of order. */
    SNAPSHOT_ECANCELLED = -8,
    SNAPSHOT_EDENIED = -9, /* The process lacks a permission. */
    /* The header is intact, but names a later feature level. The message names the release. */
    SNAPSHOT_ELEVEL = -10,
};

enum {
    SNAPSHOT_KEPT = 2,      /* number of snapshots retained, in case the newest gets damaged */
    SNAPSHOT_LIST_MAX = 16, /* maximum number of snapshots in a listing */
    /* The buffer size for a snapshot's file name. */
    SNAPSHOT_NAME_BYTES_MAX = 96,
    SNAPSHOT_CHUNK_BYTES_MAX = 1024 * 1024, /* maximum size of a chunk sent to another server */
    SNAPSHOT_RECORD_BYTES_MAX = 64 * 1024 * 1024, /* maximum size of a record's key plus value */
};
/* The maximum size of a snapshot file (1 TiB). */
#define SNAPSHOT_FILE_BYTES_MAX ((uint64_t)1 << 40)

/* Describes a snapshot. Together, `index`, `term`, `bytes` and `checksum` identify its content. */
struct snapshot_meta {
    raft_index index; /* index of the last log entry that the snapshot includes */
    raft_term term;   /* term of the log entry at `index` */
    uint64_t bytes;   /* file size */
    uint32_t checksum;
    struct raft_configuration configuration; /* the Raft configuration in effect at `index` */
    struct written_by written_by;
};

/* Lets another thread throttle, watch and cancel a worker's snapshot operation. Initialize it to
 * zero. */
struct snapshot_task {
    uint64_t bytes_per_s_max;   /* write rate limit; 0 means unlimited */
    atomic_uint_fast64_t bytes; /* bytes processed so far, for progress reports */
    atomic_bool cancel; /* Setting this makes the operation fail soon with SNAPSHOT_ECANCELLED. */
};

/* --- The snapshot directory --- */

struct snapshot_dir;
/* Opens the snapshot directory and creates it if it is missing. The parent directory must exist.
 * The caller closes `*out` with snapshot_dir_close. Fails on I/O errors or when out of memory. */
int snapshot_dir_open(const char *path, struct snapshot_dir **out, struct errmsg *err);
/* Closes and frees `dir`. Everything that was opened in it must be closed first. Accepts NULL. */
void snapshot_dir_close(struct snapshot_dir *dir);

/* Stores up to `out_max` snapshots in `out`, newest first (by term, then index), and their number
 * in `*count`. The call is fast because it reads only each file's header and trailer. A file that
 * is damaged or has a newer format is logged, skipped and left on disk. Fails with SNAPSHOT_EIO or
 * SNAPSHOT_ENOMEM. Fails with SNAPSHOT_ELEVEL if any file has a later feature level, because the
 * other files are then outdated. */
int snapshot_list(struct snapshot_dir *dir, struct snapshot_meta *out, size_t out_max,
                  size_t *count, struct errmsg *err);
/* Stores the newest snapshot that snapshot_list would report in `*out`. Fails with
 * SNAPSHOT_ENOTFOUND if there is none. */
int snapshot_latest(struct snapshot_dir *dir, struct snapshot_meta *out, struct errmsg *err);
/* Checks that snapshot_list skips no file that may be intact. Returns SNAPSHOT_EDENIED,
 * SNAPSHOT_EFORMAT or SNAPSHOT_ENOMEM if it does, or the error from listing the directory. */
int snapshot_check_skipped(struct snapshot_dir *dir, struct errmsg *err);
/* Removes old snapshots, keeping the newest `keep` valid ones. Also removes any
 * unfinished file that a crashed writer left. Damaged snapshots are not removed. This function must
 * not be called while a snapshot is being written. Stops at the first I/O error. */
int snapshot_prune(struct snapshot_dir *dir, size_t keep, struct errmsg *err);
/* Removes all snapshots, including unfinished and unreadable ones. Stops at the first I/O error. */
int snapshot_remove_all(struct snapshot_dir *dir, struct errmsg *err);
/* Removes the snapshot that `meta` identifies, if it exists. Fails with SNAPSHOT_EIO. */
int snapshot_remove(struct snapshot_dir *dir, const struct snapshot_meta *meta, struct errmsg *err);

/* --- Writing --- */

struct snapshot_writer;
/* Starts a snapshot of the store's current state. The function only opens a read transaction, so it
 * may run on the event loop. `configuration` is copied, and must be the Raft configuration in
 * effect at the store's applied index. The store must outlive the writer. The caller frees `*out`
 * with snapshot_writer_free. Fails with SNAPSHOT_EINVAL if no log entry has been applied yet. */
int snapshot_writer_begin(struct snapshot_dir *dir, struct store *store,
                          const struct raft_configuration *configuration,
                          struct snapshot_writer **out, struct errmsg *err);
/* Makes the snapshot name `level` instead of the state's feature level. A DNS mirror has none. */
void snapshot_writer_set_level(struct snapshot_writer *writer, uint8_t level);
/* Writes the snapshot, makes it durable and prunes the directory to SNAPSHOT_KEPT snapshots. An
 * existing snapshot with the same term and index is replaced. Worker thread only, and only one
 * writer may run per directory. `task` may be NULL.
 *
 * On success, fills `*meta`, and the caller may then call wal_snapshot_synced. On failure, the
 * existing snapshots remain. */
int snapshot_writer_run(struct snapshot_writer *writer, struct snapshot_task *task,
                        struct snapshot_meta *meta, struct errmsg *err);
/* Ends the writer's read transaction, if it is still open, and frees the writer. Accepts NULL. */
void snapshot_writer_free(struct snapshot_writer *writer);
/* Calls snapshot_writer_begin, snapshot_writer_run and snapshot_writer_free, and returns the first
 * error. Worker thread only. */
int snapshot_write(struct snapshot_dir *dir, struct store *store,
                   const struct raft_configuration *configuration, struct snapshot_task *task,
                   struct snapshot_meta *meta, struct errmsg *err);

/* --- Loading --- */

/* Verifies the snapshot that `meta` identifies, and replaces the store's content with it (see
 * store_load). Readers see either the old state or the new one. The store's applied term and index
 * become those of the snapshot. On failure, the store is unchanged. Worker thread only, and nothing
 * else may write to the store during the call. `task` may be NULL. */
int snapshot_load(struct snapshot_dir *dir, const struct snapshot_meta *meta, struct store *store,
                  struct snapshot_task *task, struct errmsg *err);
/* Verifies every byte of the snapshot that `meta` identifies, bypassing the page cache. Fails with
 * SNAPSHOT_ECORRUPT if the file is damaged, SNAPSHOT_EFORMAT or SNAPSHOT_ELEVEL if it is newer, or
 * SNAPSHOT_ENOTFOUND if it is missing. Worker thread only. `task` may be NULL. */
int snapshot_verify(struct snapshot_dir *dir, const struct snapshot_meta *meta,
                    struct snapshot_task *task, struct errmsg *err);

/* --- Sending --- */

/* An open snapshot file. It stays readable even if pruning removes it from the directory. */
struct snapshot_file {
    struct snapshot_dir *dir; /* borrowed */
    int fd;
    uint64_t bytes;
};
/* Opens the snapshot that `meta` identifies. The caller closes `*out` with snapshot_file_close.
 * Fails with SNAPSHOT_ENOTFOUND if the snapshot was pruned or replaced since it was listed. */
int snapshot_file_open(struct snapshot_dir *dir, const struct snapshot_meta *meta,
                       struct snapshot_file *out, struct errmsg *err);
/* Reads up to `size` bytes at `offset` and stores the count in `*got`. The count is short only at
 * the end of the file, and 0 past the end. The call may block on the disk. Fails with SNAPSHOT_EIO,
 * or with SNAPSHOT_ECORRUPT if the file has been truncated. */
int snapshot_file_read(const struct snapshot_file *file, uint64_t offset, void *out, size_t size,
                       size_t *got, struct errmsg *err);
/* Closes the file. Closing it again does nothing. */
void snapshot_file_close(struct snapshot_file *file);

/* --- Receiving --- */

struct snapshot_receive;
/* Starts to receive a snapshot from another server. `offer` is that server's untrusted description
 * of the snapshot. If part of the same snapshot was received earlier, even before a restart, the
 * transfer resumes where it stopped. Partial files of other snapshots are removed.
 * offer->configuration is ignored, because the file contains the configuration. The caller frees
 * `*out` with snapshot_receive_free. Fails with SNAPSHOT_EINVAL if the offer exceeds a limit, or
 * with SNAPSHOT_EFULL if the disk cannot hold the whole file. */
int snapshot_receive_begin(struct snapshot_dir *dir, const struct snapshot_meta *offer,
                           struct snapshot_receive **out, struct errmsg *err);
/* Returns the file offset at which the next chunk must start. */
uint64_t snapshot_receive_offset(const struct snapshot_receive *receive);
/* Returns whether all bytes of the offered snapshot have been received. */
bool snapshot_receive_complete(const struct snapshot_receive *receive);
/* Writes an untrusted chunk at `offset`, without syncing. Bytes that were already received are
 * skipped. Fails with SNAPSHOT_EINVAL, and changes nothing, if the chunk would leave a gap, extends
 * past the end of the file or is too large. A failed write returns SNAPSHOT_EFULL or
 * SNAPSHOT_EIO. */
int snapshot_receive_chunk(struct snapshot_receive *receive, uint64_t offset, struct slice bytes,
                           struct errmsg *err);
/* Verifies the received file against its own checksums and against the `offer` given to
 * snapshot_receive_begin. Then makes the file durable under its final name and fills `*meta`. If
 * verification fails with SNAPSHOT_ECORRUPT, the file is removed and the transfer must start over.
 * The caller must call snapshot_receive_free in any case. Worker thread only. */
int snapshot_receive_finish(struct snapshot_receive *receive, struct snapshot_meta *meta,
                            struct errmsg *err);
/* Frees `receive`. A partial file stays on disk so that a later transfer can resume. Accepts
 * NULL. */
void snapshot_receive_free(struct snapshot_receive *receive);

#endif
