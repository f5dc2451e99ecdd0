/* The disks of the site simulator. Files are real and live in /dev/shm, but the time that a sync
 * takes and the free space are simulated. site_power.c makes a power failure lose data. */

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <lmdb.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include "kv/store.h"
#include "raft/wal.h"
#include "tests/sim/site/site_os.h"

enum {
    SEGMENT_BYTES = 64 * 1024,
    MIRROR_BYTES = 2 << 20,
    BLOCK_BYTES = 4096,
    FREE_BLOCKS = 1 << 24,
    STAT_BLOCK_BYTES = 512,
    OPEN_DIRECTORIES_MAX = 8
};

/* Returns the host of the running thread. The checks run outside any thread, and get a host whose
 * disk has no fault. */
static struct host *disk_host(void)
{
    static struct host faultless;

    return process_current() != NULL ? process_current()->host : &faultless;
}

uint64_t disk_delay(const struct host *host)
{
    return host->disk_hangs || host->disk_frozen ? NEVER : host->sync_time;
}

static void disk_await_thaw(void)
{
    while (disk_host()->disk_frozen) {
        thread_sleep(50 * MS);
    }
}

/* Returns whether `fd` is in the data directory of the running agent. The store also uses files in
 * memory, which no fault of the disk affects. */
static bool disk_holds_fd(int fd)
{
    char link[sizeof("/proc/self/fd/2147483647")];
    char path[PATH_MAX];

    (void)snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
    const ssize_t size = readlink(link, path, sizeof(path));

    return size < 0 || slice_starts_with(slice_from(path, (size_t)size),
                                         slice_from_text(disk_host()->directory));
}

/* --- space --- */

static uint64_t used_bytes; /* the result of disk_count; nftw passes no context */

static int disk_count(const char *path, const struct stat *status, int type, struct FTW *walk)
{
    (void)path;
    (void)type;
    (void)walk;
    used_bytes += (uint64_t)status->st_blocks * STAT_BLOCK_BYTES;
    return 0;
}

static uint64_t disk_free_bytes(void)
{
    const struct host *host = disk_host();

    if (host->disk_full || host->disk_bytes == 0) {
        return host->disk_full ? 0 : (uint64_t)FREE_BLOCKS * BLOCK_BYTES;
    }
    used_bytes = 0;
    (void)nftw(host->directory, disk_count, OPEN_DIRECTORIES_MAX, FTW_PHYS);
    return used_bytes < host->disk_bytes ? host->disk_bytes - used_bytes : 0;
}

/* Returns whether a small volume lacks the space to extend a file without holes to `end` bytes. */
static bool disk_lacks_space(int fd, uint64_t end)
{
    struct stat status;

    if (disk_host()->disk_bytes == 0 || fstat(fd, &status) != 0) {
        return false;
    }
    const uint64_t allocated = (uint64_t)status.st_blocks * STAT_BLOCK_BYTES;

    return end > allocated && end - allocated > disk_free_bytes();
}

bool disk_refuses(int fd, off_t offset, size_t bytes)
{
    if (fd <= STDERR_FILENO) {
        return false;
    }
    disk_await_thaw();
    if (!disk_host()->disk_full && !disk_lacks_space(fd, (uint64_t)offset + bytes)) {
        power_before_write(disk_host(), fd, offset, bytes);
        return false;
    }
    errno = ENOSPC;
    return true;
}

/* --- writes --- */

/* Like disk_refuses, but for a write that usually goes to space that has been allocated already. */
static bool disk_refuses_overwrite(int fd, off_t offset, size_t bytes)
{
    disk_await_thaw();
    if (disk_host()->disk_full) {
        power_before_write(disk_host(), fd, offset, bytes);
        return false;
    }
    return disk_refuses(fd, offset, bytes);
}

WRAP(ssize_t, pwrite, (int fd, const void *data, size_t bytes, off_t offset))
{
    return disk_refuses_overwrite(fd, offset, bytes) ? -1 : REAL(pwrite)(fd, data, bytes, offset);
}

WRAP(ssize_t, pwritev, (int fd, const struct iovec *parts, int count, off_t offset))
{
    size_t bytes = 0;

    for (int i = 0; i < count; i++) {
        bytes += parts[i].iov_len;
    }
    return disk_refuses_overwrite(fd, offset, bytes) ? -1 : REAL(pwritev)(fd, parts, count, offset);
}

/* Returns the mode among the `arguments` of a call to open. Blocks if the call is a write. */
static mode_t disk_prepare_open(int directory, int flags, va_list arguments)
{
    if ((flags & (O_CREAT | O_TRUNC)) != 0 && disk_holds_fd(directory)) {
        disk_await_thaw();
    }
    return (flags & O_CREAT) != 0 ? va_arg(arguments, mode_t) : S_IRUSR | S_IWUSR;
}

WRAP(int, open, (const char *path, int flags, ...))
{
    va_list arguments;

    va_start(arguments, flags);
    const mode_t mode = disk_prepare_open(AT_FDCWD, flags, arguments);

    va_end(arguments);
    return REAL(open)(path, flags, mode);
}

WRAP(int, openat, (int directory, const char *path, int flags, ...))
{
    va_list arguments;

    va_start(arguments, flags);
    const mode_t mode = disk_prepare_open(directory, flags, arguments);

    va_end(arguments);
    return REAL(openat)(directory, path, flags, mode);
}

WRAP(int, mkdir, (const char *path, mode_t mode))
{
    disk_await_thaw();
    return REAL(mkdir)(path, mode);
}

WRAP(int, rename, (const char *from, const char *to))
{
    disk_await_thaw();
    return REAL(rename)(from, to);
}

WRAP(int, renameat, (int from_directory, const char *from, int to_directory, const char *to))
{
    disk_await_thaw();
    return REAL(renameat)(from_directory, from, to_directory, to);
}

WRAP(int, unlink, (const char *path))
{
    if (slice_starts_with(slice_from_text(path), slice_from_text(disk_host()->directory))) {
        disk_await_thaw();
    }
    return REAL(unlink)(path);
}

WRAP(int, unlinkat, (int directory, const char *path, int flags))
{
    if (disk_holds_fd(directory)) {
        disk_await_thaw();
    }
    return REAL(unlinkat)(directory, path, flags);
}

static int disk_sync(int fd)
{
    const struct host *host = disk_host();
    const uint64_t slow = host->sync_time;
    const uint64_t slow_until = slow == 0 ? 0 : now + kernel_random(slow - slow / 8, slow);

    thread_sleep(kernel_random(200 * US, 3 * MS));
    while (disk_delay(host) == NEVER || (host->sync_time != 0 && now + 50 * MS <= slow_until)) {
        thread_sleep(50 * MS);
    }
    if (host->disk_fails) {
        errno = EIO;
        return -1;
    }
    power_synced(fd);
    return 0;
}

WRAP(int, fsync, (int fd))
{
    return disk_sync(fd);
}

WRAP(int, fdatasync, (int fd))
{
    return disk_sync(fd);
}

WRAP(int, posix_fallocate, (int fd, off_t offset, off_t bytes))
{
    if (disk_refuses(fd, offset, (size_t)bytes)) {
        return errno;
    }
    if (disk_host()->disk_bytes != 0) {
        return REAL(posix_fallocate)(fd, offset, bytes);
    }
    return ftruncate(fd, offset + bytes) != 0 ? errno : 0;
}

static int disk_describe(struct statvfs *out)
{
    const uint64_t bytes = disk_host()->disk_bytes;

    *out = (struct statvfs){.f_bsize = BLOCK_BYTES,
                            .f_frsize = BLOCK_BYTES,
                            .f_blocks = bytes == 0 ? FREE_BLOCKS : bytes / BLOCK_BYTES,
                            .f_bavail = disk_free_bytes() / BLOCK_BYTES};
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

/* --- the store, whose changes the checks examine --- */

WRAP(int, mdb_txn_commit, (MDB_txn * txn))
{
    disk_host()->committed = true;
    return REAL(mdb_txn_commit)(txn);
}

/* --- locks and sizes --- */

/* Makes file locking a no-op. A simulated process keeps its real descriptors when it is killed, so
 * real locks would prevent the restarted agent from opening its files. */
WRAP(int, flock, (int fd, int operation))
{
    (void)fd;
    (void)operation;
    return 0;
}

WRAP(size_t, wal_pending_bytes, (const struct wal *wal))
{
    return REAL(wal_pending_bytes)(wal) + disk_host()->log_backlog_bytes;
}

/* Opens the Raft log with small segments. The log then soon needs a new segment, so that a full
 * disk affects it within one run. A small volume tests the sizes that the agent chooses. */
WRAP(int, wal_open,
     (const struct wal_options *options, struct wal **out, struct raft_state *state, char *message))
{
    struct wal_options small = *options;

    if (disk_host()->disk_bytes == 0) {
        small.segment_bytes = SEGMENT_BYTES;
    }
    return REAL(wal_open)(&small, out, state, message);
}

/* Shrinks the store of a client agent's DNS mirror, so that a run can fill it. That store is
 * recognized as the only kind that has a limit. */
WRAP(int, store_open, (const struct store_options *options, struct store **out, struct errmsg *err))
{
    struct store_options small = *options;

    small.bytes_max = options->unlimited ? options->bytes_max : MIRROR_BYTES;
    return REAL(store_open)(&small, out, err);
}
