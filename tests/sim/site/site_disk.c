/* The disks of the site simulator. Files are real and live in /dev/shm, but the time that a sync
 * takes and the free space are simulated. Written data is never lost; tests/sim/sim_disk.c covers
 * that. */

#include <errno.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "kv/store.h"
#include "raft/wal.h"
#include "tests/sim/site/site_os.h"

enum {
    SEGMENT_BYTES = 64 * 1024,
    MIRROR_BYTES = 2 << 20,
    BLOCK_BYTES = 4096,
    FREE_BLOCKS = 1 << 24
};

static bool disk_is_full(void)
{
    return process_current() != NULL && process_current()->host->disk_full;
}

bool disk_refuses(int fd)
{
    if (fd <= STDERR_FILENO || !disk_is_full()) {
        return false;
    }
    errno = ENOSPC;
    return true;
}

static int disk_sync(void)
{
    thread_sleep(kernel_random(200 * US, 3 * MS));
    while (process_current()->host->disk_hangs) {
        thread_sleep(50 * MS);
    }
    return 0;
}

WRAP(int, fsync, (int fd))
{
    (void)fd;
    return disk_sync();
}

WRAP(int, fdatasync, (int fd))
{
    (void)fd;
    return disk_sync();
}

WRAP(int, posix_fallocate, (int fd, off_t offset, off_t bytes))
{
    return disk_refuses(fd) || ftruncate(fd, offset + bytes) != 0 ? errno : 0;
}

/* The agent uses fallocate only to reserve space beyond the end of a file. */
WRAP(int, fallocate, (int fd, int mode, off_t offset, off_t bytes))
{
    (void)mode;
    (void)offset;
    (void)bytes;
    return disk_refuses(fd) ? -1 : 0;
}

static int disk_describe(struct statvfs *out)
{
    *out = (struct statvfs){.f_bsize = BLOCK_BYTES,
                            .f_frsize = BLOCK_BYTES,
                            .f_blocks = FREE_BLOCKS,
                            .f_bavail = disk_is_full() ? 0 : FREE_BLOCKS};
    return 0;
}

WRAP(int, statvfs, (const char *path, struct statvfs *out))
{
    (void)path;
    return disk_describe(out);
}

WRAP(int, fstatvfs, (int fd, struct statvfs *out))
{
    (void)fd;
    return disk_describe(out);
}

/* Makes file locking a no-op. A simulated process keeps its real descriptors when it is killed, so
 * real locks would prevent the restarted agent from opening its files. */
WRAP(int, flock, (int fd, int operation))
{
    (void)fd;
    (void)operation;
    return 0;
}

/* Opens the Raft log with small segments. The log then soon needs a new segment, so that a full
 * disk affects it within one run. */
WRAP(int, wal_open,
     (const struct wal_options *options, struct wal **out, struct raft_state *state, char *message))
{
    struct wal_options small = *options;

    small.segment_bytes = SEGMENT_BYTES;
    return REAL(wal_open)(&small, out, state, message);
}

/* Shrinks the store of a client agent's DNS mirror, so that a run can fill it. That store is
 * recognized as the only kind that has no directory. */
WRAP(int, store_open,
     (const struct store_options *options, struct store **out, bool *wiped, struct errmsg *err))
{
    struct store_options small = *options;

    small.bytes_max = options->dir == NULL ? MIRROR_BYTES : options->bytes_max;
    return REAL(store_open)(&small, out, wiped, err);
}
