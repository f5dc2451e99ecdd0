/* Encodes the snapshot file format (docs/internals/snapshot-format.md) and provides the default
 * system calls. All numbers in the file are little-endian. */

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/snapshot/snapshot_internal.h"

static const char snapshot_magic[8] = {'P', 'C', 'S', 'N', 'A', 'P', 'S', 'H'};

const char *snapshot_strerror(int code)
{
    switch ((enum snapshot_error)code) {
    case SNAPSHOT_OK:
        return "no error";
    case SNAPSHOT_ENOMEM:
        return "out of memory";
    case SNAPSHOT_EIO:
        return "input/output error on a snapshot";
    case SNAPSHOT_EFULL:
        return "no disk space for the snapshot";
    case SNAPSHOT_ECORRUPT:
        return "the snapshot is damaged";
    case SNAPSHOT_EFORMAT:
        return "the snapshot was written by a newer version";
    case SNAPSHOT_ENOTFOUND:
        return "no such snapshot";
    case SNAPSHOT_EINVAL:
        return "the snapshot exceeds a limit, or a chunk arrived out of order";
    case SNAPSHOT_ECANCELLED:
        return "the snapshot operation was cancelled";
    }
    return "unknown snapshot error";
}

static void snapshot_set_u32(char *at, uint32_t value)
{
    for (size_t i = 0; i < sizeof(value); i++) {
        at[i] = (char)(value >> (8 * i));
    }
}

void snapshot_header_encode(const struct crc32c *crc32c, const struct snapshot_meta *meta,
                            struct buffer *out)
{
    static const char zeros[SNAPSHOT_HEAD_BYTES];
    char configuration[RAFT_CONFIGURATION_BYTES_MAX];
    const size_t size = raft_configuration_encode(&meta->configuration, configuration);

    assert(out->size == 0);
    buffer_append(out, snapshot_magic, sizeof(snapshot_magic));
    buffer_put_u32(out, SNAPSHOT_FORMAT_VERSION);
    buffer_put_u32(out, (uint32_t)size);
    buffer_put_u64(out, meta->index);
    buffer_put_u64(out, meta->term);
    buffer_put_u64(out, meta->configuration.index);
    if (!out->failed) {
        buffer_append(out, zeros, SNAPSHOT_HEAD_BYTES - out->size);
    }
    buffer_append(out, configuration, size);
    if (!out->failed) {
        buffer_put_u32(out, crc32c_update(crc32c, 0, out->data, out->size));
    }
}

void snapshot_block_seal(const struct crc32c *crc32c, uint16_t number, uint32_t count, char *bytes,
                         size_t size)
{
    assert(size > SNAPSHOT_BLOCK_HEAD_BYTES);
    assert(size - SNAPSHOT_BLOCK_HEAD_BYTES <= SNAPSHOT_BLOCK_BYTES_MAX);
    snapshot_set_u32(bytes + 4, (uint32_t)(size - SNAPSHOT_BLOCK_HEAD_BYTES));
    snapshot_set_u32(bytes + 8, count);
    snapshot_set_u32(bytes + 12, number);
    snapshot_set_u32(bytes, crc32c_update(crc32c, 0, bytes + 4, size - 4));
}

void snapshot_trailer_encode(const struct crc32c *crc32c, uint64_t records,
                             const struct snapshot_meta *meta, struct buffer *out)
{
    const size_t start = out->size;

    buffer_put_u32(out, 0);
    buffer_put_u32(out, SNAPSHOT_TRAILER_BYTES - SNAPSHOT_BLOCK_HEAD_BYTES);
    buffer_put_u32(out, 0);
    buffer_put_u32(out, SNAPSHOT_TRAILER_TABLE);
    buffer_put_u64(out, records);
    buffer_put_u64(out, meta->bytes);
    buffer_put_u32(out, meta->checksum);
    buffer_put_u32(out, 0);
    if (!out->failed) {
        assert(out->size - start == SNAPSHOT_TRAILER_BYTES);
        snapshot_set_u32(out->data + start, crc32c_update(crc32c, 0, out->data + start + 4,
                                                          SNAPSHOT_TRAILER_BYTES - 4));
    }
}

int snapshot_trailer_decode(const struct crc32c *crc32c, struct slice bytes, uint64_t *records,
                            uint64_t *file_bytes, uint32_t *checksum)
{
    struct reader reader = reader_from(bytes);

    if (bytes.size != SNAPSHOT_TRAILER_BYTES) {
        return SNAPSHOT_ECORRUPT;
    }
    const uint32_t crc = reader_u32(&reader);
    const uint32_t size = reader_u32(&reader);
    const uint32_t count = reader_u32(&reader);
    const uint32_t table = reader_u32(&reader);
    const uint64_t found_records = reader_u64(&reader);
    const uint64_t found_bytes = reader_u64(&reader);
    const uint32_t found_checksum = reader_u32(&reader);
    const uint32_t zero = reader_u32(&reader);
    if (!reader_done(&reader) || crc != crc32c_update(crc32c, 0, bytes.data + 4, bytes.size - 4) ||
        size != SNAPSHOT_TRAILER_BYTES - SNAPSHOT_BLOCK_HEAD_BYTES || count != 0 ||
        table != SNAPSHOT_TRAILER_TABLE || zero != 0) {
        return SNAPSHOT_ECORRUPT;
    }
    *records = found_records;
    *file_bytes = found_bytes;
    *checksum = found_checksum;
    return SNAPSHOT_OK;
}

/* --- System calls --- */

static int snapshot_ops_dir_make(void *context, const char *path)
{
    (void)context;
    return mkdir(path, 0700) != 0 ? -errno : 0;
}

static int snapshot_ops_dir_open(void *context, const char *path)
{
    (void)context;
    const int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static int snapshot_ops_dir_list(void *owner, int dir_fd,
                                 int (*on_name)(void *context, const char *name), void *context)
{
    (void)owner;
    const int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *handle = fd < 0 ? NULL : fdopendir(fd);
    int rc = 0;

    if (handle == NULL) {
        rc = -errno;
        if (fd >= 0) {
            (void)close(fd); /* Errors are ignored, because the directory was only read. */
        }
        return rc;
    }
    while (rc == 0) {
        errno = 0;
        const struct dirent *entry = readdir(handle);
        if (entry == NULL) {
            rc = -errno;
            break;
        }
        rc = on_name(context, entry->d_name);
    }
    (void)closedir(handle); /* Errors are ignored, because the directory was only read. */
    return rc;
}

static int snapshot_ops_open(void *context, int dir_fd, const char *name,
                             enum snapshot_open_mode mode)
{
    static const int flags[] = {
        /* O_NONBLOCK prevents a hang if the name turns out to be a FIFO. */
        [SNAPSHOT_OPEN_READ] = O_RDONLY | O_NONBLOCK,
        [SNAPSHOT_OPEN_NEW] = O_RDWR | O_CREAT | O_TRUNC,
        [SNAPSHOT_OPEN_RESUME] = O_RDWR | O_CREAT,
    };
    (void)context;
    const int fd = openat(dir_fd, name, flags[mode] | O_CLOEXEC, 0600);
    return fd < 0 ? -errno : fd;
}

static int snapshot_ops_size(void *context, int fd, uint64_t *bytes)
{
    struct stat status;

    (void)context;
    if (fstat(fd, &status) != 0) {
        return -errno;
    }
    *bytes = (uint64_t)status.st_size;
    return S_ISREG(status.st_mode) ? 0 : -EINVAL;
}

static ssize_t snapshot_ops_pread(void *context, int fd, void *out, size_t size, uint64_t offset)
{
    (void)context;
    const ssize_t got = pread(fd, out, size, (off_t)offset);
    return got < 0 ? -errno : got;
}

/* Preallocates disk space. If the file system does not support that, a full disk is detected later,
 * by a write. */
static int snapshot_ops_reserve(void *context, int fd, uint64_t bytes)
{
    (void)context;
    return fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, (off_t)bytes) != 0 && errno != EOPNOTSUPP &&
                   errno != EINTR
               ? -errno
               : 0;
}

static void snapshot_ops_close(void *context, int fd)
{
    (void)context;
    /* Errors are ignored, because data that must be durable has already been synced. */
    (void)close(fd);
}

static ssize_t snapshot_ops_pwrite(void *context, int fd, const void *data, size_t size,
                                   uint64_t offset)
{
    (void)context;
    const ssize_t written = pwrite(fd, data, size, (off_t)offset);
    return written < 0 ? -errno : written;
}

static int snapshot_ops_fsync(void *context, int fd)
{
    (void)context;
    return fsync(fd) != 0 ? -errno : 0; /* Never retry: a failed fsync may have dropped the data. */
}

static int snapshot_ops_rename(void *context, int dir_fd, const char *from, const char *to)
{
    (void)context;
    return renameat(dir_fd, from, dir_fd, to) != 0 ? -errno : 0;
}

static int snapshot_ops_unlink(void *context, int dir_fd, const char *name)
{
    (void)context;
    return unlinkat(dir_fd, name, 0) != 0 ? -errno : 0;
}

const struct snapshot_ops snapshot_ops_default = {
    .dir_make = snapshot_ops_dir_make,
    .dir_open = snapshot_ops_dir_open,
    .dir_list = snapshot_ops_dir_list,
    .open = snapshot_ops_open,
    .size = snapshot_ops_size,
    .pread = snapshot_ops_pread,
    .reserve = snapshot_ops_reserve,
    .close = snapshot_ops_close,
    .pwrite = snapshot_ops_pwrite,
    .fsync = snapshot_ops_fsync,
    .dir_sync = snapshot_ops_fsync,
    .rename = snapshot_ops_rename,
    .unlink = snapshot_ops_unlink,
};

int snapshot_write_all(const struct snapshot_ops *ops, int fd, const void *data, size_t size,
                       uint64_t offset)
{
    const char *at = data;

    while (size > 0) {
        const ssize_t written = ops->pwrite(ops->context, fd, at, size, offset);
        if (written == -EINTR) {
            continue;
        }
        if (written <= 0) {
            return written == 0 ? -EIO : (int)written;
        }
        at += written;
        size -= (size_t)written;
        offset += (uint64_t)written;
    }
    return 0;
}
