/* Stores, checks and removes the files in the backup directory. */

#include "server/cluster/backup/backup_helper.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/buffer.h"
#include "kv/util/decimal.h"
#include "kv/util/errmsg.h"
#include "kv/util/volume.h"
#include "server/base/file.h"
#include "server/state/snapshot/archive.h"

#define TIME_FORMAT "%Y%m%dT%H%M%SZ"
#define SUFFIX ".snap"
#define PARTIAL ".partial" /* follows SUFFIX until the file has been verified */

enum {
    HELPER_CHUNK_BYTES = 64 * 1024,
    /* The copy is synced in steps of this size, because a large sync on the server's own disk would
     * delay the Raft log. */
    HELPER_SYNC_BYTES = 64 * HELPER_CHUNK_BYTES,
    HELPER_KEPT_MIN = 3, /* This many of the newest backups are never removed to free space. */
    /* A file takes up to this much more than its size, for its last block and its metadata. */
    HELPER_OVERHEAD_BYTES = 16 * 1024,
};

struct helper {
    const char *directory, *owner;
    uint64_t retain, reserve_bytes;
    bool leaves_margin;     /* BACKUP_HELPER_MARGIN was given. */
    uint64_t awaited_bytes; /* No backup is removed for space until this much is free. */
    size_t fitting;         /* If it is not 0, there is space for only this many backups. */
    uint64_t index;         /* the Raft index of the next backup, or UINT64_MAX for a listing */
    struct errmsg err;
};

struct backup_file {
    uint64_t time_ms, index;
    char name[NAME_MAX + 1];
};

/* --- the list of backups --- */

/* Parses the name of one of this owner's files. Returns the text after the index, or "" for any
 * other file. */
static const char *name_parse(const struct helper *helper, const char *name,
                              struct backup_file *out)
{
    const size_t size = strlen(helper->owner);
    struct tm fields = {0};
    const char *at = strptime(name, TIME_FORMAT "-", &fields);

    if (at == NULL || strncmp(at, helper->owner, size) != 0 || at[size] != '-') {
        return "";
    }
    const struct slice index = slice_from(at + size + 1, strcspn(at + size + 1, "."));
    const time_t seconds = timegm(&fields);

    out->time_ms = seconds > 0 ? (uint64_t)seconds * 1000 : 0;
    (void)snprintf(out->name, sizeof(out->name), "%s", name);
    return decimal_parse(index, UINT64_MAX, &out->index) ? index.data + index.size : "";
}

/* Sorts the newest first. The Raft index decides, because the clock may have been wrong. */
static int file_compare(const void *left, const void *right)
{
    const struct backup_file *a = left, *b = right;

    if (a->index != b->index) {
        return a->index > b->index ? -1 : 1;
    }
    return (a->time_ms < b->time_ms) - (a->time_ms > b->time_ms);
}

/* Sorts the newest first after the site has been reverted, when the index has gone back. */
static int file_compare_times(const void *left, const void *right)
{
    const struct backup_file *a = left, *b = right;

    if (a->time_ms == b->time_ms) {
        return file_compare(left, right);
    }
    return (a->time_ms < b->time_ms) - (a->time_ms > b->time_ms);
}

/* Fills `files` with a struct backup_file for each backup other than `skipped`, newest first. Also
 * removes the partial files that an interrupted helper has left. */
static int helper_list(struct helper *helper, const char *skipped, struct buffer *files)
{
    int (*compare)(const void *, const void *) = file_compare;
    DIR *directory = opendir(".");

    if (directory == NULL) {
        return errmsg_set_errno(&helper->err, -1, "cannot read %s", helper->directory);
    }
    for (const struct dirent *entry; (entry = readdir(directory)) != NULL;) {
        struct backup_file file = {0};
        const char *suffix = name_parse(helper, entry->d_name, &file);

        if (strcmp(suffix, SUFFIX PARTIAL) == 0) {
            (void)unlink(file.name); /* The next run tries again. */
        } else if (strcmp(suffix, SUFFIX) == 0 && strcmp(file.name, skipped) != 0) {
            buffer_append(files, &file, sizeof(file));
            if (file.index > helper->index) {
                compare = file_compare_times;
            }
        }
    }
    (void)closedir(directory); /* The directory was only read. */
    if (files->failed) {
        return errmsg_set(&helper->err, -1, "out of memory");
    }
    if (files->size > 0) {
        qsort(files->data, files->size / sizeof(struct backup_file), sizeof(struct backup_file),
              compare);
    }
    return 0;
}

static int helper_remove(struct helper *helper, const struct backup_file *files, size_t first,
                         size_t count)
{
    int rc = 0;

    for (size_t i = first; i < count; i++) {
        if (unlink(files[i].name) != 0 && errno != ENOENT) {
            rc = errmsg_set_errno(&helper->err, -1, "cannot remove %s/%s", helper->directory,
                                  files[i].name);
        }
    }
    return rc;
}

/* Removes all but the newest backups. `newest` is the one just stored, which is always kept. If its
 * name is empty, it receives the newest existing backup instead. */
static int helper_prune(struct helper *helper, struct backup_file *newest)
{
    const bool stored = newest->name[0] != '\0';
    struct buffer list = {0};
    int rc = helper_list(helper, newest->name, &list);
    struct backup_file *files = (struct backup_file *)(void *)list.data;
    const size_t count = rc == 0 ? list.size / sizeof(*files) : 0;

    if (count > 0) {
        *newest = stored ? *newest : files[0];
        rc = helper_remove(helper, files, helper->retain - stored, count);
    }
    buffer_deinit(&list);
    return rc;
}

/* --- freeing space --- */

/* Returns the size of a file, or 0 if it does not exist. */
static uint64_t file_bytes(const struct backup_file *file)
{
    struct stat status;

    return stat(file->name, &status) == 0 ? (uint64_t)status.st_size : 0;
}

/* Returns the space that the removal of a file frees, which is none if it has another name. */
static uint64_t file_freed_bytes(const struct backup_file *file)
{
    struct stat status;

    if (lstat(file->name, &status) != 0 || !S_ISREG(status.st_mode) || status.st_nlink > 1) {
        return 0;
    }
    return (uint64_t)status.st_blocks * S_BLKSIZE;
}

static int helper_fail_full(struct helper *helper, bool shared)
{
    if (shared) {
        return errmsg_set(&helper->err, -1,
                          "%s shares its file system with data_dir, which needs the remaining "
                          "space; free some space",
                          helper->directory);
    }
    return errmsg_set(&helper->err, -1, "no space left for the backup: free disk space in %s",
                      helper->directory);
}

/* Removes old backups until one of `backup_bytes` fits, or fails and removes none. `stores` says
 * whether that backup already exists as the archive on the standard input. */
static int helper_free_space(struct helper *helper, uint64_t backup_bytes, bool stores)
{
    struct stat directory, input;

    if (stat(".", &directory) != 0 || fstat(STDIN_FILENO, &input) != 0) {
        return errmsg_set_errno(&helper->err, -1, "cannot examine %s", helper->directory);
    }
    const bool shared = directory.st_dev == input.st_dev;

    if (!stores && !shared) {
        return errmsg_set(&helper->err, -1, BACKUP_HELPER_DATA_DIR_FULL);
    }
    struct buffer list = {0};
    int rc = helper_list(helper, "", &list);
    const struct backup_file *files = (struct backup_file *)(void *)list.data;
    const size_t count = rc == 0 ? list.size / sizeof(*files) : 0;
    const struct volume volume = volume_measure(".");
    const uint64_t margin_bytes =
        helper->leaves_margin ? BACKUP_HELPER_MARGIN_UNITS * volume_unit_bytes(volume.size_bytes)
                              : 0;
    const uint64_t reserve_bytes = shared ? helper->reserve_bytes : margin_bytes;
    const uint64_t needed_bytes = reserve_bytes + backup_bytes + HELPER_OVERHEAD_BYTES;
    const uint64_t free_bytes = volume.free_bytes;
    /* The archive is temporary, so its space counts as free when attempts are compared. */
    const uint64_t archive_bytes = stores && shared ? backup_bytes : 0;
    uint64_t freed_bytes = 0;
    size_t kept = count;

    while (free_bytes + freed_bytes < needed_bytes && kept > HELPER_KEPT_MIN) {
        freed_bytes += file_freed_bytes(&files[--kept]);
    }
    if (free_bytes + archive_bytes >= helper->awaited_bytes) {
        helper->awaited_bytes = 0;
    }
    if (rc == 0 && kept < count && helper->awaited_bytes > 0) {
        rc = errmsg_set(&helper->err, -1,
                        "removing old backups has not freed their space in %s; free some space, "
                        "or release the file system snapshots or open files that hold it",
                        helper->directory);
    } else if (rc == 0 && free_bytes + freed_bytes < needed_bytes) {
        rc = helper_fail_full(helper, shared);
    } else if (rc == 0 && kept < count) {
        rc = helper_remove(helper, files, kept, count);
        /* Other files change meanwhile, so half of the expected space counts as success. Less is no
         * error yet, because some file systems report a removal late. */
        if (volume_measure(".").free_bytes < free_bytes + freed_bytes / 2) {
            helper->awaited_bytes = free_bytes + freed_bytes / 2 + archive_bytes;
        }
    }
    if (kept + 1 < helper->retain && (kept < count || free_bytes < needed_bytes + backup_bytes)) {
        helper->fitting = kept + 1;
    }
    buffer_deinit(&list);
    return rc;
}

/* --- storing a backup --- */

static int helper_copy(struct helper *helper, int fd, off_t size)
{
    char chunk[HELPER_CHUNK_BYTES];

    for (off_t offset = 0; offset < size;) {
        const ssize_t count = pread(STDIN_FILENO, chunk, sizeof(chunk), offset);

        if (count <= 0) {
            return errmsg_set_errno(&helper->err, -1, "cannot read the snapshot in data_dir");
        }
        if (archive_file_write(helper->directory, fd, slice_from(chunk, (size_t)count),
                               (uint64_t)offset, &helper->err) != SNAPSHOT_OK) {
            return -1;
        }
        offset += count;
        if ((offset == size || offset % HELPER_SYNC_BYTES == 0) && fsync(fd) != 0) {
            return errmsg_set_errno(&helper->err, -1, "cannot sync a file in %s",
                                    helper->directory);
        }
    }
    return 0;
}

/* Reads the copy back and compares it with the archive, which the server has verified. */
static int helper_compare(struct helper *helper, int fd)
{
    char ours[HELPER_CHUNK_BYTES], theirs[HELPER_CHUNK_BYTES];
    ssize_t count = 1;

    /* Ask the kernel to read from the disk and not from its cache. It is free to ignore that. */
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    for (off_t offset = 0; count > 0; offset += count) {
        count = pread(STDIN_FILENO, ours, sizeof(ours), offset);
        if (count < 0 || pread(fd, theirs, sizeof(theirs), offset) != count ||
            memcmp(ours, theirs, (size_t)count) != 0) {
            return errmsg_set(&helper->err, -1,
                              "a file in %s does not read back as it was written; check that disk",
                              helper->directory);
        }
    }
    return 0;
}

void backup_helper_name(char *out, size_t out_bytes, uint64_t time_ms, const char *owner,
                        uint64_t index)
{
    const time_t seconds = (time_t)(time_ms / 1000);
    char time_text[32] = "";
    struct tm fields;

    if (gmtime_r(&seconds, &fields) != NULL) {
        (void)strftime(time_text, sizeof(time_text), TIME_FORMAT, &fields);
    }
    (void)snprintf(out, out_bytes, "%s-%.128s-%" PRIu64 SUFFIX, time_text, owner, index);
}

/* Stores the archive and sets the name of `file`. The name appears only after the verification. */
static int helper_store(struct helper *helper, struct backup_file *file)
{
    char partial[sizeof(file->name) + sizeof(PARTIAL)];
    struct stat archive;

    if (fstat(STDIN_FILENO, &archive) != 0) {
        return errmsg_set_errno(&helper->err, -1, "cannot examine the snapshot");
    }
    if (helper_free_space(helper, (uint64_t)archive.st_size, true) != 0) {
        return -1;
    }
    backup_helper_name(file->name, sizeof(file->name), file->time_ms, helper->owner, file->index);
    (void)snprintf(partial, sizeof(partial), "%s" PARTIAL, file->name);
    const int fd = open(partial, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);

    if (fd < 0) {
        return errmsg_set_errno(&helper->err, -1, "cannot create a file in %s", helper->directory);
    }
    int rc = helper_copy(helper, fd, archive.st_size) == 0 ? helper_compare(helper, fd) : -1;

    (void)close(fd); /* The file has been synced, or is removed below. */
    if (rc == 0 && (rename(partial, file->name) != 0 || (errno = file_sync_directory(".")) != 0)) {
        rc = errmsg_set_errno(&helper->err, -1, "cannot rename a file in %s", helper->directory);
    }
    if (rc != 0) {
        (void)unlink(partial); /* The next run tries again. */
    }
    return rc;
}

/* --- the process --- */

static void helper_print_awaited(const struct helper *helper)
{
    if (helper->awaited_bytes > 0) {
        (void)printf(BACKUP_HELPER_AWAITED "%" PRIu64 "\n", helper->awaited_bytes);
    }
}

/* `added` is NULL for a listing. Returns the exit status. */
static int helper_run(struct helper *helper, struct backup_file *added)
{
    struct backup_file newest = {0};
    struct stat input;
    const bool frees = added != NULL && fstat(STDIN_FILENO, &input) == 0 && S_ISDIR(input.st_mode);
    const bool stores = added != NULL && !frees;

    if ((mkdir(helper->directory, 0700) != 0 && errno != EEXIST) || chdir(helper->directory) != 0) {
        (void)printf("cannot use %s: %s\n", helper->directory, strerror(errno));
        return 1;
    }
    /* Pruning comes first as well, so that a lower backup.retain makes space on a full disk. A file
     * that cannot be removed does not prevent a new backup. */
    int rc = helper_prune(helper, &newest);

    if ((frees && helper_free_space(helper, file_bytes(&newest), false) != 0) ||
        (stores && helper_store(helper, added) != 0)) {
        (void)puts(helper->err.text);
        helper_print_awaited(helper);
        return 1;
    }
    if (stores) {
        newest = *added;
        helper->awaited_bytes = 0;
        rc = helper_prune(helper, &newest);
    }
    if (rc != 0) {
        (void)puts(helper->err.text);
    } else if (helper->fitting > 0) {
        (void)printf("fewer backups are kept than configured: only %zu of %" PRIu64
                     " fit in %s; free some space or lower backup.retain\n",
                     helper->fitting, helper->retain, helper->directory);
    }
    helper_print_awaited(helper);
    (void)printf(BACKUP_HELPER_NEWEST "%" PRIu64 "\n", newest.time_ms);
    return rc == 0 ? 0 : 1;
}

static bool number_parse(const char *text, uint64_t *out)
{
    return decimal_parse(slice_from_text(text), INT64_MAX, out);
}

int backup_helper_main(int argc, char **argv)
{
    struct helper helper = {.retain = SIZE_MAX};
    struct backup_file added = {.index = UINT64_MAX};

    if (argc > 0 && strcmp(argv[0], BACKUP_HELPER_MARGIN) == 0) {
        helper.leaves_margin = true;
        argc--;
        argv++;
    }
    if (argc == 7 && number_parse(argv[argc - 1], &helper.awaited_bytes)) {
        argc--;
    }
    const bool adds = argc == 6 && number_parse(argv[2], &helper.retain) && helper.retain > 0 &&
                      number_parse(argv[3], &added.time_ms) &&
                      number_parse(argv[4], &added.index) &&
                      number_parse(argv[5], &helper.reserve_bytes);

    /* The process ends with the server, and a core dump would contain tokens. */
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)prctl(PR_SET_DUMPABLE, 0);
    (void)prctl(PR_SET_NAME, "proconsul-backup");
    if (adds || argc == 2) {
        helper.directory = argv[0];
        helper.owner = argv[1];
        helper.index = added.index;
        return helper_run(&helper, adds ? &added : NULL);
    }
    (void)puts(BACKUP_HELPER_OPTION " is an internal option that only a server can use");
    return 1;
}
