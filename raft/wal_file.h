#ifndef RAFT_WAL_FILE_H
#define RAFT_WAL_FILE_H

/* The file system, clock and random number functions that the log and the snapshots use. The
 * default table makes real system calls. Tests and the simulator substitute their own table.
 *
 * Files and directories are identified by handles >= 0, which `close` releases. Functions that
 * return int or ssize_t return 0, a handle or a count on success, and a negative errno on failure.
 * The event loop and the writer thread call these functions concurrently, unless the log runs
 * without a writer thread (wal_options.stepped). */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

enum wal_file_mode {
    WAL_FILE_READ = 1, /* read-only; the file must exist */
    WAL_FILE_WRITE,    /* read-write; the file must exist */
    WAL_FILE_CREATE,   /* read-write; fails with -EEXIST if the file exists */
    WAL_FILE_TRUNCATE, /* read-write; creates the file or empties it */
    WAL_FILE_RESUME,   /* read-write; creates the file or keeps its content */
};

struct wal_files {
    void *context;

    /* --- directories --- */

    /* Opens the directory. If it is missing, creates it and makes its name durable. */
    int (*dir_open)(void *context, const char *path);
    /* Calls on_name for each name in the directory, in any order, until on_name returns false. */
    int (*dir_list)(void *owner, int dir, bool (*on_name)(void *context, const char *name),
                    void *context);
    /* Makes all creations, renames and deletions in the directory durable. */
    int (*dir_sync)(void *context, int dir);
    /* Creates the file if necessary, locks it and returns its handle. Closing the handle releases
     * the lock. Returns -EWOULDBLOCK if another process holds the lock. */
    int (*lock)(void *context, int dir, const char *name);
    /* Replaces `to` atomically. */
    int (*rename)(void *context, int dir, const char *from, const char *to);
    int (*unlink)(void *context, int dir, const char *name);

    /* --- files --- */

    int (*open)(void *context, int dir, const char *name, enum wal_file_mode mode);
    /* Returns -EINVAL if the file is not a regular one. */
    int (*size)(void *context, int file, uint64_t *bytes);
    /* pread and pwritev may transfer fewer bytes than requested. pread returns 0 at the end of the
     * file. */
    ssize_t (*pread)(void *context, int file, void *out, size_t bytes, uint64_t offset);
    ssize_t (*pwritev)(void *context, int file, const struct iovec *iov, int count,
                       uint64_t offset);
    /* Allocates disk space for the first `bytes` bytes. Unwritten parts read as zeros. */
    int (*allocate)(void *context, int file, uint64_t bytes);
    /* Like allocate, but keeps the size, and does nothing if the file system lacks support. */
    int (*reserve)(void *context, int file, uint64_t bytes);
    /* The log never retries a failed sync, because the file's contents are unknown afterwards. */
    int (*fdatasync)(void *context, int file);
    int (*fsync)(void *context, int file);
    /* Advises the kernel to drop the file's cached pages, so that reads go to the disk. */
    void (*forget)(void *context, int file);
    void (*close)(void *context, int handle);

    /* --- clock and random numbers --- */

    /* Reads a monotonic clock, which must be CLOCK_MONOTONIC if there is a writer thread. */
    uint64_t (*now_us)(void *context);
    /* Fills `out` with at most 256 random bytes. */
    int (*random)(void *context, void *out, size_t bytes);
};

/* The implementation that makes real system calls. */
extern const struct wal_files wal_files_default;

/* Like the default dir_open, but never creates the directory. */
int wal_open_existing_dir(void *context, const char *path);
/* Writes all of `iov`, continuing after short writes. Modifies `iov`. Returns 0 or a negative
 * errno. */
int wal_write_all(const struct wal_files *files, int file, struct iovec *iov, size_t count,
                  uint64_t offset);
/* Reads `bytes` bytes, continuing after short reads. Returns 0, -ENODATA if the file ends before
 * that, or another negative errno. */
int wal_read_all(const struct wal_files *files, int file, void *out, size_t bytes, uint64_t offset);

#endif
