/* The default struct wal_files: thin wrappers around system calls that return errors as negative
 * errno values. */

#include "raft/wal_file.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

/* --- directories --- */

/* Syncs the parent of `path`, which makes the name of a new directory durable. */
static int file_parent_sync(const char *path)
{
    char *parent;
    int error = 0;

    if (asprintf(&parent, "%s/..", path) < 0) {
        return -ENOMEM;
    }
    int fd = open(parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    free(parent);
    if (fd < 0) {
        return -errno;
    }
    if (fsync(fd) != 0) {
        error = -errno;
    }
    /* A close error is harmless, because nothing was written through this descriptor. */
    (void)close(fd);
    return error;
}

int wal_open_existing_dir(void *context, const char *path)
{
    (void)context;
    const int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static int file_dir_open(void *context, const char *path)
{
    if (mkdir(path, 0700) == 0) {
        int error = file_parent_sync(path);
        if (error != 0) {
            return error;
        }
    } else if (errno != EEXIST) {
        return -errno;
    }
    return wal_open_existing_dir(context, path);
}

static int file_dir_list(void *owner, int dir, bool (*on_name)(void *context, const char *name),
                         void *context)
{
    int error = 0;

    (void)owner;
    int fd = openat(dir, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    DIR *stream = fdopendir(fd);
    if (stream == NULL) {
        error = -errno;
        (void)close(fd); /* A close error is harmless for a read-only directory. */
        return error;
    }
    for (;;) {
        errno = 0;
        const struct dirent *entry = readdir(stream);
        if (entry == NULL) {
            error = -errno;
            break;
        }
        if (!on_name(context, entry->d_name)) {
            break;
        }
    }
    (void)closedir(stream); /* A close error is harmless for a read-only directory. */
    return error;
}

static int file_fsync(void *context, int handle)
{
    (void)context;
    return fsync(handle) != 0 ? -errno : 0;
}

static int file_lock(void *context, int dir, const char *name)
{
    (void)context;
    int fd = openat(dir, name, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0) {
        return -errno;
    }
    if (flock(fd, LOCK_EX | LOCK_NB) != 0) {
        int error = -errno;
        (void)close(fd); /* A close error is harmless, because nothing was written. */
        return error;
    }
    return fd;
}

static int file_rename(void *context, int dir, const char *from, const char *to)
{
    (void)context;
    return renameat(dir, from, dir, to) != 0 ? -errno : 0;
}

static int file_unlink(void *context, int dir, const char *name)
{
    (void)context;
    return unlinkat(dir, name, 0) != 0 ? -errno : 0;
}

/* --- files --- */

static int file_open(void *context, int dir, const char *name, enum wal_file_mode mode)
{
    static const int modes[] = {
        /* O_NONBLOCK prevents a hang if the name turns out to be a FIFO. */
        [WAL_FILE_READ] = O_RDONLY | O_NONBLOCK,
        [WAL_FILE_WRITE] = O_RDWR,
        [WAL_FILE_CREATE] = O_RDWR | O_CREAT | O_EXCL,
        [WAL_FILE_TRUNCATE] = O_RDWR | O_CREAT | O_TRUNC,
        [WAL_FILE_RESUME] = O_RDWR | O_CREAT,
    };
    const int flags = modes[mode] | O_CLOEXEC;

    (void)context;
    /* The event loop reads old entries, and an update of the access time can wait for the file
     * system's journal. Only the file's owner may use O_NOATIME. */
    int fd = openat(dir, name, flags | O_NOATIME, 0600);
    if (fd < 0 && errno == EPERM) {
        fd = openat(dir, name, flags, 0600);
    }
    return fd < 0 ? -errno : fd;
}

static int file_size(void *context, int file, uint64_t *bytes)
{
    struct stat status;

    (void)context;
    if (fstat(file, &status) != 0) {
        return -errno;
    }
    *bytes = (uint64_t)status.st_size;
    return S_ISREG(status.st_mode) ? 0 : -EINVAL;
}

static ssize_t file_pread(void *context, int file, void *out, size_t bytes, uint64_t offset)
{
    (void)context;
    ssize_t got = pread(file, out, bytes, (off_t)offset);
    return got < 0 ? -errno : got;
}

static ssize_t file_pwritev(void *context, int file, const struct iovec *iov, int count,
                            uint64_t offset)
{
    (void)context;
    ssize_t written = pwritev(file, iov, count, (off_t)offset);
    return written < 0 ? -errno : written;
}

static int file_allocate(void *context, int file, uint64_t bytes)
{
    int rc;

    (void)context;
    do {
        rc = posix_fallocate(file, 0, (off_t)bytes);
    } while (rc == EINTR);
    return -rc;
}

static int file_reserve(void *context, int file, uint64_t bytes)
{
    (void)context;
    if (fallocate(file, FALLOC_FL_KEEP_SIZE, 0, (off_t)bytes) != 0 && errno != EOPNOTSUPP &&
        errno != EINTR) {
        return -errno;
    }
    return 0;
}

static int file_fdatasync(void *context, int file)
{
    (void)context;
    return fdatasync(file) != 0 ? -errno : 0;
}

static void file_forget(void *context, int file)
{
    (void)context;
    (void)posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED); /* The call is only advisory. */
}

static void file_close(void *context, int handle)
{
    (void)context;
    /* A child process that is just starting has a copy of the descriptor. That copy would keep the
     * lock, and this process could then not open its own log again. */
    (void)flock(handle, LOCK_UN);
    /* A close error is harmless, because all data that must be durable has been synced. */
    (void)close(handle);
}

/* --- clock and random numbers --- */

static uint64_t file_now_us(void *context)
{
    struct timespec now;

    (void)context;
    (void)clock_gettime(CLOCK_MONOTONIC, &now); /* Cannot fail with this clock. */
    return (uint64_t)now.tv_sec * 1000000 + (uint64_t)now.tv_nsec / 1000;
}

static int file_random(void *context, void *out, size_t bytes)
{
    (void)context;
    ssize_t got = getrandom(out, bytes, 0);
    if (got < 0) {
        return -errno;
    }
    /* getrandom never returns a short result for up to 256 bytes. */
    return got == (ssize_t)bytes ? 0 : -EIO;
}

const struct wal_files wal_files_default = {
    .dir_open = file_dir_open,
    .dir_list = file_dir_list,
    .dir_sync = file_fsync,
    .lock = file_lock,
    .rename = file_rename,
    .unlink = file_unlink,
    .open = file_open,
    .size = file_size,
    .pread = file_pread,
    .pwritev = file_pwritev,
    .allocate = file_allocate,
    .reserve = file_reserve,
    .fdatasync = file_fdatasync,
    .fsync = file_fsync,
    .forget = file_forget,
    .close = file_close,
    .now_us = file_now_us,
    .random = file_random,
};
