/* Reads and writes small files as a whole. */

#include "server/base/file.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <unistd.h>

enum { FILE_READ_CHUNK_BYTES = 16 * 1024 };

int file_read_fd(int fd, size_t bytes_max, struct buffer *out)
{
    for (size_t total = 0; total <= bytes_max;) {
        char *at = buffer_reserve(out, FILE_READ_CHUNK_BYTES);

        if (at == NULL) {
            return ENOMEM;
        }
        const ssize_t count = read(fd, at, FILE_READ_CHUNK_BYTES);

        if (count > 0) {
            out->size += (size_t)count;
            total += (size_t)count;
        } else if (count == 0) {
            return 0;
        } else if (errno != EINTR) {
            return errno;
        }
    }
    return EFBIG;
}

int file_read(const char *path, size_t bytes_max, struct buffer *out)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC);

    if (fd < 0) {
        return errno;
    }
    const int error = file_read_fd(fd, bytes_max, out);

    (void)close(fd); /* The file was only read. */
    return error;
}

static int file_write(const char *path, struct slice content, bool sync)
{
    const int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    int error = 0;

    if (fd < 0) {
        return errno;
    }
    for (size_t written = 0; error == 0 && written < content.size;) {
        const ssize_t count = write(fd, content.data + written, content.size - written);

        if (count >= 0) {
            written += (size_t)count;
        } else if (errno != EINTR) {
            error = errno;
        }
    }
    if (error == 0 && sync && fsync(fd) != 0) {
        error = errno;
    }
    if (close(fd) != 0 && error == 0) {
        error = errno;
    }
    return error;
}

int file_write_synced(const char *path, struct slice content)
{
    return file_write(path, content, true);
}

int file_replace(const char *directory, const char *name, struct slice content, bool durable)
{
    char path[PATH_MAX];
    char temporary[PATH_MAX];

    if (snprintf(path, sizeof(path), "%s/%s", directory, name) >= PATH_MAX ||
        snprintf(temporary, sizeof(temporary), "%s.tmp", path) >= PATH_MAX) {
        return ENAMETOOLONG;
    }
    int error = file_write(temporary, content, durable);

    if (error == 0 && rename(temporary, path) != 0) {
        error = errno;
    }
    if (error != 0) {
        (void)unlink(temporary); /* If this fails, the next attempt overwrites the file. */
        return error;
    }
    return durable ? file_sync_directory(directory) : 0;
}

int file_sync_directory(const char *path)
{
    const int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);

    if (fd < 0) {
        return errno;
    }
    const int error = fsync(fd) == 0 ? 0 : errno;

    (void)close(fd); /* Nothing was written through this descriptor. */
    return error;
}

bool file_is_disk_fault(int error)
{
    return error == EROFS || error == ENOSPC || error == EDQUOT || error == EIO;
}
