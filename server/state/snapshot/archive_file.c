/* Creates and removes the temporary files of snapshot archives. */

#include "server/state/snapshot/archive_internal.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/volume.h"

enum { ARCHIVE_DISK_DIVISOR = 4 };

int archive_code(int error)
{
    return error == ENOSPC || error == EDQUOT || error == EFBIG ? SNAPSHOT_EFULL : SNAPSHOT_EIO;
}

int archive_say_full(int rc, const char *directory, struct errmsg *err)
{
    const struct errmsg cause = *err;

    return rc != SNAPSHOT_EFULL
               ? rc
               : errmsg_set(err, rc, "no space left for the snapshot: free disk space in %s (%s)",
                            directory, cause.text);
}

uint64_t archive_file_bytes_max(const char *directory)
{
    return volume_measure(directory).free_bytes / ARCHIVE_DISK_DIVISOR;
}

int archive_file_open(const char *directory, int *fd, struct errmsg *err)
{
    char path[ARCHIVE_PATH_BYTES_MAX];
    const int size = snprintf(path, sizeof(path), "%s/archive-XXXXXX", directory);

    errno = ENAMETOOLONG;
    *fd = size < 0 || (size_t)size >= sizeof(path) ? -1 : mkostemp(path, O_CLOEXEC);
    if (*fd < 0) {
        const int rc =
            errmsg_set_errno(err, archive_code(errno), "cannot create a file in %s", directory);

        return archive_say_full(rc, directory, err);
    }
    (void)unlink(path); /* If this fails, archive_clean removes the file at the next start. */
    return SNAPSHOT_OK;
}

int archive_file_write(const char *directory, int fd, struct slice bytes, uint64_t offset,
                       struct errmsg *err)
{
    const int error = snapshot_write_all(&wal_files_default, fd, bytes.data, bytes.size, offset);

    if (error == 0) {
        return SNAPSHOT_OK;
    }
    errno = -error;
    const int rc =
        errmsg_set_errno(err, archive_code(-error), "cannot write a snapshot in %s", directory);

    return archive_say_full(rc, directory, err);
}

/* A temporary file need not survive a crash. Without syncs, it usually never reaches the disk. */
static int scratch_skip_sync(void *context, int file)
{
    (void)context;
    (void)file;
    return 0;
}

int archive_scratch_open(struct archive_scratch *scratch, const char *directory, struct errmsg *err)
{
    const int size = snprintf(scratch->path, sizeof(scratch->path), "%s/archive-XXXXXX", directory);

    scratch->dir = NULL;
    if (size < 0 || (size_t)size >= sizeof(scratch->path) || mkdtemp(scratch->path) == NULL) {
        scratch->path[0] = '\0';
        return errmsg_set_errno(err, archive_code(errno), "cannot create a directory in %s",
                                directory);
    }
    scratch->files = wal_files_default;
    scratch->files.fsync = scratch_skip_sync;
    return snapshot_dir_open_with(scratch->path, &scratch->files, &scratch->dir, err);
}

static int scratch_remove_file(void *context, const char *name, struct errmsg *err)
{
    const bool self = strcmp(name, ".") == 0 || strcmp(name, "..") == 0;

    return self ? SNAPSHOT_OK : snapshot_dir_remove(context, name, err);
}

void archive_scratch_remove_names(struct archive_scratch *scratch)
{
    /* Errors are ignored, because a leftover file only uses disk space until archive_clean removes
     * it. */
    struct errmsg ignored;

    if (scratch->dir != NULL) {
        (void)snapshot_dir_visit(scratch->dir, scratch_remove_file, scratch->dir, &ignored);
    }
    if (scratch->path[0] != '\0') {
        (void)rmdir(scratch->path);
        scratch->path[0] = '\0';
    }
}

void archive_scratch_close(struct archive_scratch *scratch)
{
    archive_scratch_remove_names(scratch);
    snapshot_dir_close(scratch->dir);
    scratch->dir = NULL;
}

void archive_clean(const char *directory)
{
    static const char prefix[] = "archive-";
    struct archive_scratch scratch;
    struct errmsg ignored;
    struct dirent *entry;
    DIR *dir = opendir(directory);

    while (dir != NULL && (entry = readdir(dir)) != NULL) {
        const int size =
            snprintf(scratch.path, sizeof(scratch.path), "%s/%s", directory, entry->d_name);

        /* A temporary name is the prefix plus six random characters. */
        if (strlen(entry->d_name) != sizeof(prefix) - 1 + 6 ||
            strncmp(entry->d_name, prefix, sizeof(prefix) - 1) != 0 ||
            (size_t)size >= sizeof(scratch.path)) {
            continue;
        }
        /* If unlink fails, the entry is probably a temporary directory, so remove it with its
         * files. */
        if (unlink(scratch.path) != 0 &&
            snapshot_dir_open_existing(scratch.path, &scratch.dir, &ignored) == SNAPSHOT_OK) {
            archive_scratch_close(&scratch);
        }
    }
    if (dir != NULL) {
        (void)closedir(dir); /* Errors are ignored, because the directory was only read. */
    }
}
