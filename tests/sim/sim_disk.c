/* Simulates a disk in memory. Each file has two versions: the one that reads see and the one that
 * survives a machine crash. Unsynced writes are recorded as extents. In a machine crash, each
 * extent survives, is lost, or is torn at any byte. A random prefix of the unsynced directory
 * changes survives. */

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "raft/wal_internal.h"
#include "tests/sim/sim_full.h"

enum { SIM_HANDLE_DIR = SIM_HANDLES_MAX, SIM_HANDLE_LOCK };
/* Size of a mark, a small record that the log writes when it is idle or closing. Bit flips must
 * spare a mark that directly precedes the last batch of entries. Such a mark carries that batch's
 * number, so recovery would mistake damage in it for a torn write, just like damage in the batch
 * itself. */
enum { SIM_MARK_BYTES = 32 };

/* --- files --- */

static void file_release(struct sim_file *file)
{
    if (file != NULL && --file->references == 0) {
        free(file->bytes);
        free(file->synced);
        free(file->pending);
        free(file);
    }
}

static void file_reserve(struct sim_files *files, struct sim_file *file, uint64_t bytes)
{
    if (bytes <= file->capacity) {
        return;
    }
    file->bytes = realloc(file->bytes, bytes);
    file->synced = realloc(file->synced, bytes);
    sim_require(files->sim, file->bytes != NULL && file->synced != NULL, "out of memory");
    memset(file->bytes + file->capacity, 0, bytes - file->capacity);
    memset(file->synced + file->capacity, 0, bytes - file->capacity);
    file->capacity = bytes;
}

/* Records an unsynced extent. Call it after the bytes have been written. */
static void file_note(struct sim_file *file, uint64_t offset, uint64_t bytes)
{
    bool zeros = true;

    for (uint64_t i = 0; i < bytes && zeros; i++) {
        zeros = file->bytes[offset + i] == 0;
    }
    file->pending = sim_grow(file->pending, &file->pending_capacity, file->pending_count + 1,
                             sizeof(*file->pending));
    file->pending[file->pending_count++] = (struct sim_extent){offset, bytes, zeros};
}

/* Makes the first `bytes` bytes of an extent durable. */
static void file_sync_extent(struct sim_file *file, const struct sim_extent *extent, uint64_t bytes)
{
    memcpy(file->synced + extent->offset, file->bytes + extent->offset, bytes);
    if (extent->offset + bytes > file->synced_size) {
        file->synced_size = extent->offset + bytes;
    }
}

/* Simulates the effect of a crash or a failed sync on a file: each unsynced write becomes durable
 * completely, partly or not at all. If a range was written twice, even the earlier write persists
 * the latest contents. A real disk can produce that outcome too. */
static void file_sync_some(struct sim_files *files, struct sim_file *file)
{
    struct sim *sim = files->sim;
    const bool in_order = sim_chance(sim, 5000);
    bool over = false;

    for (size_t i = 0; i < file->pending_count && !over; i++) {
        const struct sim_extent *extent = &file->pending[i];
        uint64_t bytes = 0;
        switch (sim_between(sim, 0, 2)) {
        case 0:
            bytes = extent->bytes;
            break;
        case 1:
            bytes = sim_between(sim, 0, extent->bytes);
            break;
        default:
            break;
        }
        file_sync_extent(file, extent, bytes);
        if (files->garbles && bytes > 0 && sim_chance(sim, 2000)) {
            file->synced[extent->offset + sim_between(sim, 0, bytes - 1)] ^=
                (uint8_t)(1U << sim_between(sim, 0, 7));
        }
        over = in_order && bytes < extent->bytes;
    }
    file->pending_count = 0;
}

/* Drops the cached contents, so that reads see only durable data. */
static void file_reread(struct sim_file *file)
{
    const uint64_t rest = file->capacity - file->synced_size;

    if (file->capacity > 0) {
        memset(file->synced + file->synced_size, 0, rest);
        memcpy(file->bytes, file->synced, file->capacity);
    }
    file->size = file->synced_size;
}

/* --- directory entries --- */

static struct sim_file **directory_find(struct sim_directory *directory, const char *name)
{
    for (size_t i = 0; i < directory->count; i++) {
        if (strcmp(directory->names[i].name, name) == 0) {
            return &directory->names[i].file;
        }
    }
    return NULL;
}

/* Points `name` at `file`, or removes it if `file` is NULL. */
static void directory_set(struct sim_files *files, struct sim_directory *directory,
                          const char *name, struct sim_file *file)
{
    struct sim_file **found = directory_find(directory, name);

    if (file != NULL) {
        file->references++;
    }
    if (found != NULL) {
        file_release(*found);
        *found = file;
        if (file == NULL) {
            const size_t at =
                (size_t)((struct sim_name *)(void *)((char *)found -
                                                     offsetof(struct sim_name, file)) -
                         directory->names);
            directory->names[at] = directory->names[--directory->count];
        }
        return;
    }
    if (file != NULL) {
        sim_require(files->sim, directory->count < SIM_FILES_MAX, "too many files");
        struct sim_name *added = &directory->names[directory->count++];
        (void)snprintf(added->name, sizeof(added->name), "%s", name);
        added->file = file;
    }
}

/* Points `name` at `file`, or removes the name if `file` is NULL. The change is visible at once,
 * and is queued to become durable at the next directory sync. */
static void directory_change(struct sim_files *files, const char *name, struct sim_file *file)
{
    sim_require(files->sim, files->change_count < SIM_NAMES_MAX, "a folder that is never synced");
    struct sim_name_change *change = &files->changes[files->change_count++];
    (void)snprintf(change->name, sizeof(change->name), "%s", name);
    change->file = file;
    change->with_next = false;
    if (file != NULL) {
        file->references++;
    }
    directory_set(files, &files->directory, name, file);
}

/* Makes the first `count` directory changes durable and discards the rest. */
static void directory_sync(struct sim_files *files, size_t count)
{
    for (size_t i = 0; i < files->change_count; i++) {
        const struct sim_name_change *change = &files->changes[i];
        if (i < count) {
            directory_set(files, &files->durable, change->name, change->file);
        }
        file_release(change->file);
    }
    files->change_count = 0;
}

/* --- struct wal_files --- */

/* Call before each change to the disk. If a crash is pending, counts down the changes that the
 * process may still make. Returns true once none are left: the process has died, and the change
 * must fail. */
static bool disk_frozen(struct sim_files *files)
{
    if (!files->frozen) {
        return false;
    }
    if (files->steps_left == 0) {
        return true;
    }
    files->steps_left--;
    return false;
}

bool sim_disk_is_full(const struct sim_files *files)
{
    return files->full_for_good ||
           (files->full_until_ms > files->sim->now_ms && !files->sim->healed);
}

/* Returns true if an operation must fail because the disk is full. Only two operations need space:
 * creating a file (`file` is NULL), and growing a file to the size `end`. */
static bool disk_lacks_space(const struct sim_files *files, const struct sim_file *file,
                             uint64_t end)
{
    return (file == NULL || end > file->size) && sim_disk_is_full(files);
}

static struct sim_file *disk_file(struct sim_files *files, int handle)
{
    assert(handle >= 0 && handle < SIM_HANDLES_MAX && files->handle_used[handle]);
    return files->handles[handle];
}

static int disk_dir_open(void *context, const char *path)
{
    (void)context;
    (void)path;
    return SIM_HANDLE_DIR;
}

static int disk_dir_list(void *owner, int dir, bool (*on_name)(void *context, const char *name),
                         void *context)
{
    const struct sim_files *files = owner;
    const struct sim_directory copy = files->directory; /* The callback may remove names. */

    (void)dir;
    for (size_t i = 0; i < copy.count; i++) {
        if (!on_name(context, copy.names[i].name)) {
            break;
        }
    }
    return 0;
}

static int disk_dir_sync(void *context, int dir)
{
    struct sim_files *files = context;

    (void)dir;
    if (disk_frozen(files)) {
        return -EIO;
    }
    directory_sync(files, files->change_count);
    return 0;
}

static int disk_lock(void *context, int dir, const char *name)
{
    (void)context;
    (void)dir;
    (void)name;
    return SIM_HANDLE_LOCK;
}

static int disk_rename(void *context, int dir, const char *from, const char *to)
{
    struct sim_files *files = context;
    struct sim_file **found = directory_find(&files->directory, from);

    (void)dir;
    if (disk_frozen(files)) {
        return -EIO;
    }
    if (found == NULL) {
        return -ENOENT;
    }
    struct sim_file *file = *found;
    directory_change(files, to, file);
    files->changes[files->change_count - 1].with_next = true;
    directory_change(files, from, NULL);
    return 0;
}

static int disk_unlink(void *context, int dir, const char *name)
{
    struct sim_files *files = context;

    (void)dir;
    if (disk_frozen(files)) {
        return -EIO;
    }
    if (directory_find(&files->directory, name) == NULL) {
        return -ENOENT;
    }
    directory_change(files, name, NULL);
    return 0;
}

static int disk_open(void *context, int dir, const char *name, enum wal_file_mode mode)
{
    struct sim_files *files = context;
    struct sim_file **found = directory_find(&files->directory, name);
    struct sim_file *file = found == NULL ? NULL : *found;

    (void)dir;
    if (mode == WAL_FILE_CREATE) {
        if (file != NULL) {
            return -EEXIST;
        }
        if (disk_frozen(files)) {
            return -EIO;
        }
        if (disk_lacks_space(files, NULL, 0)) {
            return -ENOSPC;
        }
        file = calloc(1, sizeof(*file));
        sim_require(files->sim, file != NULL, "out of memory");
        directory_change(files, name, file);
    } else if (file == NULL) {
        return -ENOENT;
    }
    for (int i = 0; i < SIM_HANDLES_MAX; i++) {
        if (!files->handle_used[i]) {
            files->handle_used[i] = true;
            files->handles[i] = file;
            file->references++;
            return i;
        }
    }
    sim_require(files->sim, false, "too many open files");
    return -EMFILE;
}

static int disk_size(void *context, int file, uint64_t *bytes)
{
    *bytes = disk_file(context, file)->size;
    return 0;
}

static ssize_t disk_pread(void *context, int handle, void *out, size_t bytes, uint64_t offset)
{
    const struct sim_file *file = disk_file(context, handle);

    if (offset >= file->size) {
        return 0;
    }
    if (bytes > file->size - offset) {
        bytes = (size_t)(file->size - offset);
    }
    memcpy(out, file->bytes + offset, bytes);
    return (ssize_t)bytes;
}

static ssize_t disk_pwritev(void *context, int handle, const struct iovec *iov, int count,
                            uint64_t offset)
{
    struct sim_files *files = context;
    struct sim_file *file = disk_file(files, handle);
    uint64_t total = 0;

    for (int i = 0; i < count; i++) {
        total += iov[i].iov_len;
    }
    uint64_t left = total;
    if (disk_frozen(files)) {
        return -EIO;
    }
    if (disk_lacks_space(files, file, offset + total)) {
        return -ENOSPC;
    }
    if (files->frozen && files->steps_left == 0 && sim_chance(files->sim, 5000)) {
        left = sim_between(files->sim, 0, total); /* The process dies partway through this write. */
    }
    file_reserve(files, file, offset + left);
    if (offset + left > file->size) {
        file->size = offset + left;
    }
    uint64_t at = offset;
    for (int i = 0; i < count && at < offset + left; i++) {
        const uint64_t rest = offset + left - at;
        const uint64_t bytes = iov[i].iov_len < rest ? iov[i].iov_len : rest;
        memcpy(file->bytes + at, iov[i].iov_base, bytes);
        at += bytes;
    }
    file_note(file, offset, left);
    return (ssize_t)total;
}

static int disk_allocate(void *context, int handle, uint64_t bytes)
{
    struct sim_files *files = context;
    struct sim_file *file = disk_file(files, handle);

    if (disk_frozen(files)) {
        return -EIO;
    }
    if (disk_lacks_space(files, file, bytes)) {
        return -ENOSPC;
    }
    if (bytes > file->size) {
        file_reserve(files, file, bytes);
        file_note(file, file->size, bytes - file->size);
        file->size = bytes;
    }
    return 0;
}

static int disk_fdatasync(void *context, int handle)
{
    struct sim_files *files = context;
    struct sim_file *file = disk_file(files, handle);

    if (disk_frozen(files)) {
        return -EIO;
    }
    if (files->sync_fails && file->pending_count > 0) {
        /* As on Linux, a failed sync marks the pages clean even though some were not written. */
        files->sync_fails = false;
        file_sync_some(files, file);
        if (sim_chance(files->sim, 5000)) {
            file_reread(file); /* The kernel evicts the pages. */
        }
        return -EIO;
    }
    uint64_t last = UINT64_MAX;
    bool cut = false;
    for (size_t i = 0; i < file->pending_count; i++) {
        const struct sim_extent *extent = &file->pending[i];
        file_sync_extent(file, extent, extent->bytes);
        if (extent->offset == WAL_SYNCED_OFFSET) {
            continue; /* The synced length is no batch. */
        }
        if (!extent->zeros && extent->offset < last) {
            last = extent->offset;
        }
        cut = cut || (extent->zeros && extent->offset <= file->last_synced);
    }
    if (last != UINT64_MAX) {
        file->synced_before = file->last_synced;
        file->last_synced = last;
    } else if (cut) {
        file->last_synced = file->synced_before;
    }
    file->pending_count = 0;
    return 0;
}

static void disk_forget(void *context, int handle)
{
    struct sim_file *file = disk_file(context, handle);

    if (file->pending_count == 0) {
        file_reread(file);
    }
}

static void disk_close(void *context, int handle)
{
    struct sim_files *files = context;

    if (handle < SIM_HANDLES_MAX) {
        file_release(disk_file(files, handle));
        files->handle_used[handle] = false;
    }
}

static uint64_t disk_now_us(void *context)
{
    const struct sim_files *files = context;

    return files->sim->now_ms * 1000;
}

static int disk_random(void *context, void *out, size_t bytes)
{
    struct sim_files *files = context;
    uint8_t *at = out;

    for (size_t i = 0; i < bytes; i++) {
        files->random = files->random * 6364136223846793005U + 1442695040888963407U;
        at[i] = (uint8_t)(files->random >> 56);
    }
    return 0;
}

static int disk_open_any(void *context, int dir, const char *name, enum wal_file_mode mode)
{
    struct sim_files *files = context;
    const bool there = directory_find(&files->directory, name) != NULL;

    if (mode == WAL_FILE_RESUME) {
        mode = there ? WAL_FILE_WRITE : WAL_FILE_CREATE;
    } else if (mode == WAL_FILE_TRUNCATE) {
        const int rc = there ? disk_unlink(context, dir, name) : 0;

        if (rc != 0) {
            return rc;
        }
        mode = WAL_FILE_CREATE;
    }
    return disk_open(context, dir, name, mode);
}

static int disk_reserve(void *context, int file, uint64_t bytes)
{
    return disk_lacks_space(context, disk_file(context, file), bytes) ? -ENOSPC : 0;
}

/* --- setup and crashes --- */

void sim_disk_init(struct sim *sim, struct sim_files *files, uint64_t random)
{
    memset(files, 0, sizeof(*files));
    files->sim = sim;
    files->random = random;
    files->table = (struct wal_files){
        .context = files,
        .dir_open = disk_dir_open,
        .dir_list = disk_dir_list,
        .dir_sync = disk_dir_sync,
        .lock = disk_lock,
        .rename = disk_rename,
        .unlink = disk_unlink,
        .open = disk_open_any,
        .size = disk_size,
        .pread = disk_pread,
        .pwritev = disk_pwritev,
        .allocate = disk_allocate,
        .reserve = disk_reserve,
        .fsync = disk_fdatasync,
        .fdatasync = disk_fdatasync,
        .forget = disk_forget,
        .close = disk_close,
        .now_us = disk_now_us,
        .random = disk_random,
    };
}

void sim_disk_deinit(struct sim_files *files)
{
    if (files->sim == NULL) {
        return;
    }
    if (files->flipped) {
        file_release(files->flip_file);
    }
    directory_sync(files, 0);
    while (files->directory.count > 0) {
        file_release(files->directory.names[--files->directory.count].file);
    }
    while (files->durable.count > 0) {
        file_release(files->durable.names[--files->durable.count].file);
    }
}

void sim_disk_crash(struct sim *sim, size_t node, struct sim_files *files, bool machine)
{
    files->frozen = false;
    files->sync_fails = false;
    for (size_t i = 0; i < SIM_HANDLES_MAX; i++) {
        sim_require(sim, !files->handle_used[i], "a file is still open");
    }
    if (!machine) {
        return;
    }
    size_t names = sim_between(sim, 0, files->change_count);
    if (names > 0 && files->changes[names - 1].with_next) {
        names++;
    }
    directory_sync(files, names);
    while (files->directory.count > 0) {
        file_release(files->directory.names[--files->directory.count].file);
    }
    for (size_t i = 0; i < files->durable.count; i++) {
        struct sim_file *file = files->durable.names[i].file;
        directory_set(files, &files->directory, files->durable.names[i].name, file);
        for (size_t p = 0; p < file->pending_count; p++) {
            sim_trace(sim, node, "unsynced", "%s: %" PRIu64 " bytes at %" PRIu64 "%s",
                      files->durable.names[i].name, file->pending[p].bytes, file->pending[p].offset,
                      file->pending[p].zeros ? ", zeros" : "");
        }
        file_sync_some(files, file);
        file_reread(file);
    }
}

/* --- bit flips --- */

/* Never flips a bit in a file's last synced write, because recovery cannot distinguish damage at
 * the end of the log from a torn write. */
bool sim_disk_flip(struct sim *sim, size_t node)
{
    struct sim_files *files = &sim->full->files[node];
    const size_t count = files->durable.count;

    if (files->flipped || count == 0) {
        return false;
    }
    const struct sim_name *chosen = &files->durable.names[sim_between(sim, 0, count - 1)];
    struct sim_file *file = chosen->file;
    const uint64_t limit =
        file->last_synced < file->synced_size ? file->last_synced : file->synced_size;
    if (limit <= SIM_MARK_BYTES) {
        return false;
    }
    files->flip_offset = sim_between(sim, 0, limit - SIM_MARK_BYTES - 1);
    files->flip_bit = (uint8_t)(1U << sim_between(sim, 0, 7));
    files->flip_file = file;
    files->flipped = true;
    file->references++;
    file->bytes[files->flip_offset] ^= files->flip_bit;
    file->synced[files->flip_offset] ^= files->flip_bit;
    sim_trace(sim, node, "flip", "bit %u of byte %" PRIu64 " in %s", files->flip_bit,
              files->flip_offset, chosen->name);
    return true;
}

void sim_disk_unflip(struct sim *sim, size_t node, bool undo)
{
    struct sim_files *files = &sim->full->files[node];

    if (files->flipped) {
        if (undo) {
            files->flip_file->bytes[files->flip_offset] ^= files->flip_bit;
            files->flip_file->synced[files->flip_offset] ^= files->flip_bit;
        }
        file_release(files->flip_file);
        files->flip_file = NULL;
        files->flipped = false;
    }
}
