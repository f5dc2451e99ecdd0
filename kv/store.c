/* Opens and closes the state store, and runs its transactions and savepoints. */

#include "kv/store_internal.h"
#include "kv/util/macros.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "kv/util/volume.h"

enum {
    STORE_FORMAT = 1,
    /* At startup, data.mdb is compacted if it is more than this many times as large as the data in
     * it. */
    STORE_SPARSE_FACTOR = 4,
    /* Maximum size of the mark file, which records whether data.mdb can be trusted. */
    STORE_MARK_BYTES_MAX = 512,
    STORE_BLOCK_BYTES = 512,  /* The unit of st_blocks. */
    STORE_ID_COPY_SHIFT = 48, /* The position of a copy's number in a store_read_id. */
};

/* Minimum size of the reserve, which is extra space above bytes_max that allows deletions in a full
 * store. The reserve is normally an eighth of bytes_max. */
#define STORE_RESERVE_BYTES_MIN ((size_t)4 << 20)
/* The store allocates its space in advance in this many steps. */
#define STORE_AHEAD_STEPS 4
/* LMDB reports a short write as EIO. If less than this much disk space is free, the store treats
 * that error as a full disk instead. */
#define STORE_DISK_FULL_BYTES ((uint64_t)16 << 20)

static const char STORE_COPY_NAME[] = "data.new";
static const char STORE_MARK_NAME[] = "mark";
/* The LMDB key of the record that holds the store's format version. Like every key, it begins with
 * the byte STORE_KEY_TAG (0x6b). */
static const char store_format_name[] = "\x6b"
                                        "format";
static const char STORE_MARK_CLEAN[] = "proconsul-store 1 clean\n";

const char *const store_dbi_names[STORE_DBI_COUNT] = {
    [STORE_META] = "meta",
    [STORE_INDEX] = "index",
    [STORE_KV] = "kv",
    [STORE_TOMBSTONE] = "tombstone",
    [STORE_LOCK_DELAY] = "lock-delay",
    [STORE_SESSION] = "session",
    [STORE_SESSION_NODE] = "session-node",
    [STORE_SESSION_KEY] = "session-key",
    [STORE_NODE] = "node",
    [STORE_NODE_ID] = "node-id",
    [STORE_SERVICE] = "service",
    [STORE_SERVICE_NAME] = "service-name",
    [STORE_CHECK] = "check",
    [STORE_COORDINATE] = "coordinate",
    [STORE_STAGED] = "staged",
    [STORE_SETTING] = "setting",
    [STORE_ACL] = "acl",
    [STORE_JOURNAL] = "journal",
    [STORE_PRIMARY] = "primary",
    [STORE_QUERY] = "query",
    [STORE_QUERY_NAME] = "query-name",
    [STORE_CLAIM] = "claim",
    [STORE_DIRECTORIES] = "folders",
};

static_assert(STORE_CLAIM == 21, "snapshot files contain the numbers of the tables");

const char *store_table_name(enum store_table table)
{
    assert(table < STORE_TABLE_COUNT);
    return store_dbi_names[table];
}

const char *store_strerror(int code)
{
    switch ((enum store_error)code) {
    case STORE_OK:
        return "success";
    case STORE_ENOMEM:
        return "out of memory";
    case STORE_EIO:
        return "I/O error in the state store";
    case STORE_EFULL:
        return "the state store is full";
    case STORE_ENOTFOUND:
        return "not found";
    case STORE_ECORRUPT:
        return "a record in the state store is corrupt";
    case STORE_EWORK:
        return "the transaction has exceeded its work limit";
    }
    return "unknown state store error";
}

int store_error_from(int rc)
{
    switch (rc) {
    case 0:
        return STORE_OK;
    case MDB_NOTFOUND:
        return STORE_ENOTFOUND;
    case MDB_MAP_FULL:
    case MDB_TXN_FULL:
    case MDB_PAGE_FULL:
    case MDB_CURSOR_FULL:
    case ENOSPC:
    case EDQUOT:
    case EFBIG:
        return STORE_EFULL;
    case ENOMEM:
    case MDB_READERS_FULL:
        return STORE_ENOMEM;
    case MDB_CORRUPTED:
    case MDB_PAGE_NOTFOUND:
    case MDB_INVALID:
    case MDB_VERSION_MISMATCH:
    case MDB_INCOMPATIBLE:
        return STORE_ECORRUPT;
    default:
        return STORE_EIO;
    }
}

int store_txn_error(struct store_txn *txn, int rc)
{
    if (rc == 0) {
        return STORE_OK;
    }
    if (rc == MDB_BAD_TXN && txn->failure != 0) {
        return txn->failure;
    }
    const int code = store_error_from(rc);
    if (code != STORE_ENOTFOUND && txn->failure == 0) {
        txn->failure = code;
    }
    return code;
}

/* --- the mark file, which records whether data.mdb can be trusted --- */

/* Formats the text that the mark file holds while the store is open. After a crash, data.mdb is
 * trusted only if this text still matches. It includes the boot ID, because a reboot loses unsynced
 * data. It also includes the device and inode of data.mdb, because a copy of an open store may be
 * inconsistent. Without a boot ID, the text is one that store_trusted never accepts. */
static void store_mark_open(const char *boot_id, const struct stat *data,
                            char out[STORE_MARK_BYTES_MAX])
{
    if (boot_id == NULL || boot_id[0] == '\0') {
        (void)snprintf(out, STORE_MARK_BYTES_MAX, "proconsul-store 1 unknown\n");
        return;
    }
    (void)snprintf(out, STORE_MARK_BYTES_MAX, "proconsul-store 1 open %.128s %llu %llu\n", boot_id,
                   (unsigned long long)data->st_dev, (unsigned long long)data->st_ino);
}

/* Reads the mark file into `out`. If the file is unreadable, `out` is empty, which means that the
 * store cannot be trusted. */
static void store_mark_read(int dir_fd, char out[STORE_MARK_BYTES_MAX])
{
    const int fd = openat(dir_fd, STORE_MARK_NAME, O_RDONLY | O_CLOEXEC);

    out[0] = '\0';
    if (fd < 0) {
        return;
    }
    const ssize_t size = read(fd, out, STORE_MARK_BYTES_MAX - 1);
    out[size > 0 ? size : 0] = '\0';
    close(fd);
}

/* Overwrites the mark file in place, which needs no free space. A crash in between leaves a text
 * that is not trusted. */
static int store_mark_write(int dir_fd, const char *text, struct errmsg *err)
{
    const size_t size = strlen(text);
    const int fd = openat(dir_fd, STORE_MARK_NAME, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    int rc = STORE_OK;

    if (fd >= 0) {
        errno = ENOSPC; /* A short write does not set errno; report it as a full disk. */
    }
    if (fd < 0 || write(fd, text, size) != (ssize_t)size || ftruncate(fd, (off_t)size) != 0 ||
        fsync(fd) != 0 || fsync(dir_fd) != 0) {
        rc = errmsg_set_errno(err, store_error_from(errno),
                              "failed to write the state store's file %s", STORE_MARK_NAME);
    }
    if (fd >= 0) {
        close(fd);
    }
    return rc;
}

/* Deletes the store's files. The mark file, which vouches for data.mdb, goes first. If the process
 * crashes halfway, the next open therefore distrusts what is left and wipes it again. */
static int store_wipe(int dir_fd, struct errmsg *err)
{
    const char *const names[] = {STORE_MARK_NAME, STORE_DATA_NAME, STORE_LOCK_NAME};

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        if (unlinkat(dir_fd, names[i], 0) != 0 && errno != ENOENT) {
            return errmsg_set_errno(err, STORE_EIO, "failed to remove the state store's file %s",
                                    names[i]);
        }
        if (i == 0 && fsync(dir_fd) != 0) {
            return errmsg_set_errno(err, STORE_EIO, "failed to sync the state store's directory");
        }
    }
    return STORE_OK;
}

/* Handles an I/O error, which leaves the contents of data.mdb unknown. It removes the mark file
 * that vouches for data.mdb, so that the next open wipes the store. */
static void store_suspect(struct store *store)
{
    if (!store->suspect) {
        store->suspect = true;
        /* Errors are ignored, because the disk is already failing. */
        (void)unlinkat(store->dir_fd, STORE_MARK_NAME, 0);
        (void)fsync(store->dir_fd);
    }
}

/* --- opening and closing --- */

const char *store_boot_id(char out[STORE_BOOT_ID_BYTES])
{
    const int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    ssize_t size;

    if (fd < 0) {
        return NULL;
    }
    size = read(fd, out, STORE_BOOT_ID_BYTES - 1);
    (void)close(fd);
    if (size <= 0) {
        return NULL;
    }
    out[size] = 0;
    out[strcspn(out, "\n")] = 0;
    return out;
}

/* Unlinks the files and directory of an in-memory store, so that nothing is left behind however the
 * process ends. The open files remain usable. */
static void store_remove_names(const struct store *store)
{
    /* Nothing is synced, because the caller may be the event loop and the directory may be on a
     * disk. A failure only leaves a file behind. */
    (void)unlinkat(store->dir_fd, STORE_DATA_NAME, 0);
    (void)unlinkat(store->dir_fd, STORE_LOCK_NAME, 0);
    (void)rmdir(store->dir);
}

static int store_open_dir(struct store *store, const char *dir, struct errmsg *err)
{
    if (mkdir(dir, 0700) != 0 && errno != EEXIST) {
        return errmsg_set_errno(err, store_error_from(errno), "failed to create directory %s", dir);
    }
    store->dir = strdup(dir);
    if (store->dir == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    store->dir_fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (store->dir_fd < 0) {
        return errmsg_set_errno(err, STORE_EIO, "failed to open directory %s", dir);
    }
    if (flock(store->dir_fd, LOCK_EX | LOCK_NB) != 0) {
        if (errno == EWOULDBLOCK) {
            return errmsg_set(err, STORE_EIO, "%s is in use by another process", dir);
        }
        return errmsg_set_errno(err, STORE_EIO, "failed to lock directory %s", dir);
    }
    return STORE_OK;
}

/* Returns true if the existing data can be used. That is the case if the store was closed cleanly,
 * or if this same file was last opened during the current boot. */
static bool store_trusted(const struct store *store, const struct stat *data, const char *boot_id)
{
    char found[STORE_MARK_BYTES_MAX];
    char expected[STORE_MARK_BYTES_MAX];

    store_mark_read(store->dir_fd, found);
    if (strcmp(found, STORE_MARK_CLEAN) == 0) {
        return true;
    }
    if (boot_id == NULL || boot_id[0] == '\0') {
        return false;
    }
    store_mark_open(boot_id, data, expected);
    return strcmp(found, expected) == 0;
}

/* Returns the size of LMDB's memory map: twice the store's size limit, plus a reserve that allows
 * deletions in a full store. The factor of two is needed because loading a snapshot keeps the old
 * state until the commit. If the file is larger than the limit because the limit was lowered, the
 * file's size takes the place of the limit. The map takes only address space; store_put enforces
 * the limit. */
static size_t store_map_bytes(const struct store *store)
{
    size_t data_bytes = store->limit_bytes;
    size_t reserve_bytes = store->limit_bytes / 8;
    struct stat data;

    if (fstatat(store->dir_fd, STORE_DATA_NAME, &data, 0) == 0 &&
        (size_t)data.st_size > data_bytes) {
        data_bytes = (size_t)data.st_size;
    }
    if (reserve_bytes < STORE_RESERVE_BYTES_MIN) {
        reserve_bytes = STORE_RESERVE_BYTES_MIN;
    }
    return (2 * data_bytes + reserve_bytes) / store->page_bytes * store->page_bytes;
}

int store_format_put(const struct store *store, MDB_txn *mdb_txn)
{
    MDB_val key = {sizeof(store_format_name) - 1, (void *)(uintptr_t)store_format_name};
    char format = STORE_FORMAT;
    MDB_val value = {sizeof(format), &format};

    return mdb_put(mdb_txn, store->dbis[STORE_META], &key, &value, 0);
}

/* Opens the tables, creates any that are missing, and checks the format version. */
static int store_open_tables(struct store *store)
{
    MDB_val key = {sizeof(store_format_name) - 1, (void *)(uintptr_t)store_format_name};
    MDB_val value;
    MDB_txn *txn;

    int rc = mdb_txn_begin(store->env, NULL, 0, &txn);
    if (rc != 0) {
        return rc;
    }
    for (size_t i = 0; rc == 0 && i < STORE_DBI_COUNT; i++) {
        rc = mdb_dbi_open(txn, store_dbi_names[i], MDB_CREATE, &store->dbis[i]);
    }
    if (rc == 0) {
        rc = mdb_get(txn, store->dbis[STORE_META], &key, &value);
        if (rc == MDB_NOTFOUND) {
            rc = store_format_put(store, txn);
        } else if (rc == 0 &&
                   (value.mv_size != 1 || *(const char *)value.mv_data != STORE_FORMAT)) {
            rc = MDB_VERSION_MISMATCH;
        }
    }
    if (rc != 0) {
        mdb_txn_abort(txn);
        return rc;
    }
    return mdb_txn_commit(txn);
}

/* Measures the volume that holds the store. Both figures are 0 if that fails. */
static struct volume store_volume(const struct store *store)
{
    struct statvfs fs;

    if (fstatvfs(store->dir_fd, &fs) != 0) {
        return (struct volume){0};
    }
    return (struct volume){.size_bytes = (uint64_t)fs.f_blocks * fs.f_frsize,
                           .free_bytes = (uint64_t)fs.f_bavail * fs.f_frsize};
}

uint64_t store_env_end_bytes(const struct store *store, MDB_env *env)
{
    MDB_envinfo info;

    (void)mdb_env_info(env, &info); /* Fails only for a NULL environment. */
    return ((uint64_t)info.me_last_pgno + 1) * store->page_bytes;
}

static uint64_t store_end_bytes(const struct store *store)
{
    return store_env_end_bytes(store, store->env);
}

/* Replaces a mostly empty file with a compact copy, because LMDB reuses free pages but never
 * shrinks its file. Returns true if the file was replaced and must be reopened. */
static bool store_compact(struct store *store)
{
    struct store_usage usage;

    (void)unlinkat(store->dir_fd, STORE_COPY_NAME, 0); /* A crash may have left an old copy. */
    store_usage(store, &usage);
    if (store_end_bytes(store) < store->ahead_bytes + STORE_SPARSE_FACTOR * usage.used_bytes ||
        store_volume(store).free_bytes < store->ahead_bytes + 2 * usage.used_bytes) {
        return false;
    }
    const int fd =
        openat(store->dir_fd, STORE_COPY_NAME, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    const bool replaced =
        fd >= 0 && mdb_env_copyfd2(store->env, fd, MDB_CP_COMPACT) == 0 && fsync(fd) == 0 &&
        renameat(store->dir_fd, STORE_COPY_NAME, store->dir_fd, STORE_DATA_NAME) == 0;

    if (fd >= 0) {
        (void)close(fd);
        (void)unlinkat(store->dir_fd, STORE_COPY_NAME, 0);
    }
    return replaced;
}

static int store_open_data(struct store *store)
{
    int rc = store_env_open(store, store_map_bytes(store));

    if (rc == 0) {
        rc = store_open_tables(store);
    }
    if (rc != 0 && store->env != NULL) {
        mdb_env_close(store->env);
        store->env = NULL;
    }
    return rc;
}

/* Opens data.mdb. The file is wiped first if it cannot be trusted or if LMDB finds it corrupt. */
static int store_open_trusted(struct store *store, const char *boot_id, bool *wiped,
                              struct errmsg *err)
{
    struct stat data;
    const bool exists = fstatat(store->dir_fd, STORE_DATA_NAME, &data, 0) == 0;
    bool wipe = exists && !store_trusted(store, &data, boot_id);
    int rc;

    for (;;) {
        if (wipe) {
            rc = store_wipe(store->dir_fd, err);
            if (rc != 0) {
                return rc;
            }
        }
        rc = store_open_data(store);
        if (rc == 0 && store_compact(store)) {
            mdb_env_close(store->env);
            store->env = NULL;
            rc = store_open_data(store);
        }
        if (rc == 0) {
            *wiped = wipe;
            return STORE_OK;
        }
        if (!exists || wipe || store_error_from(rc) != STORE_ECORRUPT) {
            return errmsg_set(err, store_error_from(rc), "failed to open %s/%s: %s", store->dir,
                              STORE_DATA_NAME, mdb_strerror(rc));
        }
        wipe = true;
    }
}

/* Records that the store is in use rather than cleanly closed. That must be on disk before the
 * first commit, because commits are not synced, and data.mdb must not be trusted after a machine
 * crash. */
static int store_mark_in_use(const struct store *store, const char *boot_id, struct errmsg *err)
{
    char mark[STORE_MARK_BYTES_MAX];
    char found[STORE_MARK_BYTES_MAX];
    struct stat data;

    if (fstatat(store->dir_fd, STORE_DATA_NAME, &data, 0) != 0) {
        return errmsg_set_errno(err, STORE_EIO, "failed to stat %s/%s", store->dir,
                                STORE_DATA_NAME);
    }
    store_mark_open(boot_id, &data, mark);
    store_mark_read(store->dir_fd, found);
    const int rc = strcmp(found, mark) == 0 ? STORE_OK : store_mark_write(store->dir_fd, mark, err);

    /* A copy-on-write file system needs space even to overwrite a file. The server must still
     * start. Without the file, it merely rebuilds the store after a crash. */
    if (rc == STORE_EFULL &&
        (unlinkat(store->dir_fd, STORE_MARK_NAME, 0) == 0 || errno == ENOENT) &&
        fsync(store->dir_fd) == 0) {
        return STORE_OK;
    }
    return rc;
}

/* Frees the store without recording a clean shutdown in the mark file. */
static void store_free(struct store *store)
{
    if (store->env != NULL) {
        mdb_env_close(store->env);
    }
    if (store->dir_fd >= 0) {
        close(store->dir_fd); /* This also releases the flock on the directory. */
    }
    free(store->dir);
    free(store);
}

int store_open(const struct store_options *options, struct store **out, bool *wiped,
               struct errmsg *err)
{
    struct store *store = calloc(1, sizeof(*store));
    const bool in_memory = options->dir == NULL;
    char memory_dir[STORE_TEMPORARY_PATH_BYTES];
    bool was_wiped = false;
    int rc;

    if (store == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    store->dir_fd = -1;
    store->page_bytes = (size_t)sysconf(_SC_PAGESIZE);
    store->limit_bytes = options->bytes_max == 0 ? STORE_BYTES_MAX_DEFAULT : options->bytes_max;

    store->unlimited = options->unlimited;
    store->in_memory = in_memory;
    if (in_memory && (errno = store_temporary_dir(memory_dir)) != 0) {
        rc = errmsg_set_errno(err, STORE_EIO, "failed to create a directory in /dev/shm or /tmp");
        goto fail;
    }
    rc = store_open_dir(store, in_memory ? memory_dir : options->dir, err);
    if (rc != 0) {
        goto fail;
    }
    store->ahead_bytes = volume_unit_bytes(volume_measure(store->dir).size_bytes) /
                         (VOLUME_UNIT_BYTES_MAX / STORE_AHEAD_BYTES);
    rc = store_open_trusted(store, options->boot_id, &was_wiped, err);
    if (rc == 0 && !in_memory) {
        rc = store_mark_in_use(store, options->boot_id, err);
    }
    if (rc != 0) {
        goto fail;
    }
    if (in_memory) {
        store_remove_names(store);
    }
    *out = store;
    *wiped = was_wiped;
    return STORE_OK;

fail:
    if (in_memory && store->dir_fd >= 0) {
        store_remove_names(store);
    }
    store_free(store);
    return rc;
}

void store_close(struct store *store)
{
    if (store == NULL) {
        return;
    }
    assert(!atomic_load(&store->write_active));
    store_writer_stop(store);
    if (!store->suspect && !store->in_memory) {
        if (mdb_env_sync(store->env, 1) != 0) {
            store_suspect(store);
        } else {
            /* Record the clean shutdown. If this write fails, the mark file still says "in use",
             * and the store is wiped and rebuilt after the next reboot. */
            (void)store_mark_write(store->dir_fd, STORE_MARK_CLEAN, NULL);
        }
    }
    store_free(store);
}

void store_discard(struct store *store)
{
    store_suspect(store);
    store_close(store);
}

uint64_t store_used_bytes(const struct store *store, MDB_txn *mdb_txn)
{
    uint64_t pages = 0;

    for (size_t i = 0; i < STORE_DBI_COUNT; i++) {
        MDB_stat stat;
        if (mdb_stat(mdb_txn, store->dbis[i], &stat) == 0) {
            pages += stat.ms_branch_pages + stat.ms_leaf_pages + stat.ms_overflow_pages;
        }
    }
    return pages * store->page_bytes;
}

void store_allocate(struct store *store)
{
    const uint64_t wanted_bytes = store_end_bytes(store) + store->ahead_bytes;
    const uint64_t step_bytes = store->ahead_bytes / STORE_AHEAD_STEPS;
    int fd;

    if (wanted_bytes <= store->allocated_bytes || mdb_env_get_fd(store->env, &fd) != 0) {
        return;
    }
    /* Allocate in large steps rather than page by page. FALLOC_FL_KEEP_SIZE is needed because
     * store_map_bytes takes the file's size for the size of the data.
     *
     * The first call starts at offset 0 and so also fills any holes in the file. LMDB leaves a hole
     * when it frees a page without ever having written it. */
    const uint64_t target_bytes = (wanted_bytes / step_bytes + 1) * step_bytes;
    if (fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)store->allocated_bytes,
                  (off_t)(target_bytes - store->allocated_bytes)) == 0) {
        store->allocated_bytes = target_bytes;
    }
}

/* Begins an LMDB read transaction on the copy if there is one, and otherwise on data.mdb. */
static int store_read_open(struct store *store, MDB_txn **out)
{
    struct store_copy *copy = store_writer_copy(store);
    const int rc = mdb_txn_begin(copy != NULL ? copy->env : store->env, NULL, MDB_RDONLY, out);

    if (rc != 0) {
        store_copy_release(copy);
    }
    return rc;
}

/* Ends a transaction that store_read_open has begun. */
static void store_read_abort(MDB_txn *mdb_txn)
{
    struct store_copy *copy = store_copy_of(mdb_txn);

    mdb_txn_abort(mdb_txn);
    store_copy_release(copy);
}

void store_usage(struct store *store, struct store_usage *out)
{
    const uint64_t end_bytes = store_end_bytes(store);
    const struct volume volume = store_volume(store);
    MDB_txn *mdb_txn;
    struct stat data;
    int fd;

    *out = (struct store_usage){.limit_bytes = store->limit_bytes,
                                .disk_free_bytes = volume.free_bytes,
                                .disk_reserve_bytes = volume_unit_bytes(volume.size_bytes)};
    if (mdb_env_get_fd(store->env, &fd) == 0 && fstat(fd, &data) == 0) {
        out->file_bytes = (uint64_t)data.st_blocks * STORE_BLOCK_BYTES;
        /* Disk blocks beyond LMDB's last page were preallocated by store_allocate_ahead, so report
         * them as free space. */
        if (out->file_bytes > end_bytes) {
            out->disk_free_bytes += out->file_bytes - end_bytes;
            out->file_bytes = end_bytes;
        }
    }
    if (store_read_open(store, &mdb_txn) == 0) {
        out->used_bytes = store_used_bytes(store, mdb_txn);
        store_read_abort(mdb_txn);
    }
}

/* --- transactions --- */

void store_before_read(struct store *store, int (*commit)(void *context), void *context)
{
    store->before_read = commit;
    store->context = context;
    store->owner_thread = pthread_self();
}

static int store_read_prepare(const struct store *store)
{
    return store->before_read != NULL && pthread_equal(store->owner_thread, pthread_self())
               ? store->before_read(store->context)
               : STORE_OK;
}

/* Ends the LMDB transaction of `txn`, and closes the cursors that belong to it. */
static void store_read_close(struct store_txn *txn)
{
    for (size_t i = 0; i < STORE_DBI_COUNT; i++) {
        if (txn->cursors->at[i] != NULL) {
            mdb_cursor_close(txn->cursors->at[i]);
            txn->cursors->at[i] = NULL;
        }
    }
    store_read_abort(txn->mdb_txn);
}

int store_read_begin(struct store *store, struct store_txn *txn)
{
    const int prepared = store_read_prepare(store);
    MDB_txn *mdb_txn;

    *txn = (struct store_txn){.store = store};
    if (prepared != STORE_OK) {
        return prepared;
    }
    txn->cursors = calloc(1, sizeof(*txn->cursors));
    if (txn->cursors == NULL) {
        return STORE_ENOMEM;
    }
    const int rc = store_read_open(store, &mdb_txn);
    if (rc != 0) {
        free(txn->cursors);
        txn->cursors = NULL;
        return store_error_from(rc);
    }
    txn->mdb_txn = mdb_txn;
    return STORE_OK;
}

void store_read_reset(struct store_txn *txn)
{
    assert(!txn->write);
    mdb_txn_reset(txn->mdb_txn);
}

int store_read_renew(struct store_txn *txn)
{
    assert(!txn->write);
    const int prepared = store_read_prepare(txn->store);
    MDB_txn *mdb_txn;

    txn->failure = 0;
    if (prepared != STORE_OK) {
        return prepared;
    }
    if (store_copy_of(txn->mdb_txn) == atomic_load(&txn->store->copy)) {
        return store_error_from(mdb_txn_renew(txn->mdb_txn));
    }
    /* The store has switched between data.mdb and a copy. */
    const int rc = store_read_open(txn->store, &mdb_txn);

    if (rc == 0) {
        store_read_close(txn);
        txn->mdb_txn = mdb_txn;
    }
    return store_error_from(rc);
}

void store_read_end(struct store_txn *txn)
{
    assert(!txn->write);
    if (txn->mdb_txn == NULL) {
        return;
    }
    store_read_close(txn);
    free(txn->cursors);
    buffer_deinit(&txn->scratch);
    txn->cursors = NULL;
    txn->mdb_txn = NULL;
}

uint64_t store_read_id(const struct store_txn *txn)
{
    assert(!txn->write);
    const struct store_copy *copy = store_copy_of(txn->mdb_txn);
    const uint64_t source = copy != NULL ? (uint64_t)copy->number << STORE_ID_COPY_SHIFT : 0;

    return source | mdb_txn_id(txn->mdb_txn);
}

static int store_write_start(struct store *store, struct store_txn *txn, bool may_divert)
{
    MDB_txn *mdb_txn;

    *txn = (struct store_txn){.store = store, .write = true, .note_last_offset = SIZE_MAX};
    const bool others = atomic_exchange(&store->write_active, true);
    assert(!others); /* A second writer would block in LMDB, forever or until a load finishes. */
    const int rc = store->writer != NULL
                       ? store_writer_begin(store, may_divert, &mdb_txn)
                       : store_error_from(mdb_txn_begin(store->env, NULL, 0, &mdb_txn));
    if (rc != 0) {
        atomic_store(&store->write_active, false);
        return rc;
    }
    txn->mdb_txn = mdb_txn;
    txn->used_bytes = store_env_end_bytes(store, mdb_txn_env(mdb_txn));
    store_cache_clear(&store->cache);
    return STORE_OK;
}

int store_write_begin(struct store *store, struct store_txn *txn)
{
    return store_write_start(store, txn, true);
}

int store_write_begin_on_disk(struct store *store, struct store_txn *txn)
{
    return store_write_start(store, txn, false);
}

int store_commit_disk(struct store *store, MDB_txn *mdb_txn)
{
    const int rc = mdb_txn_commit(mdb_txn);

    if (store_error_from(rc) != STORE_EIO) {
        return store_error_from(rc);
    }
    /* LMDB reports every short write as EIO, even if the cause is a full disk. */
    if (rc == EIO && store_volume(store).free_bytes < STORE_DISK_FULL_BYTES) {
        return STORE_EFULL;
    }
    store_suspect(store);
    return STORE_EIO;
}

static void store_write_over(struct store_txn *txn)
{
    atomic_store(&txn->store->write_active, false);
    txn->mdb_txn = NULL;
    buffer_deinit(&txn->scratch);
}

void store_write_submit(struct store_txn *txn)
{
    assert(txn->write);
    assert(txn->mdb_txn != NULL);
    if (txn->submitted) {
        return;
    }
    store_index_flush(txn);
    store_size_save(txn);
    txn->submitted = true;
    if (txn->failure == 0 && txn->changes.failed) {
        txn->failure = STORE_ENOMEM;
    }
    if (txn->failure == 0 && txn->store->writer != NULL) {
        store_writer_submit(txn->store, txn->mdb_txn);
    }
}

int store_write_commit(struct store_txn *txn)
{
    struct store *store = txn->store;

    store_write_submit(txn);
    if (txn->failure != 0) {
        store_write_abort(txn);
        return txn->failure;
    }
    const int rc = store->writer != NULL ? store_writer_commit(store, txn->mdb_txn)
                                         : store_commit_disk(store, txn->mdb_txn);

    store_write_over(txn);
    if (rc != STORE_OK) {
        store_changes_free(txn);
    }
    return rc;
}

void store_write_abort(struct store_txn *txn)
{
    assert(txn->write);
    if (txn->mdb_txn != NULL) {
        assert(!txn->submitted || txn->failure != 0);
        if (txn->store->writer != NULL) {
            store_writer_abort(txn->store, txn->mdb_txn);
        } else {
            mdb_txn_abort(txn->mdb_txn);
        }
        store_write_over(txn);
    }
    store_changes_free(txn);
}

/* --- savepoints --- */

/* Closes the write transaction's cached cursors. A savepoint is a nested LMDB transaction, and a
 * cursor is valid only in the transaction that opened it. */
static void store_cached_cursors_close(struct store_txn *txn)
{
    for (size_t i = 0; i < STORE_DBI_COUNT; i++) {
        store_cached_cursor_close(txn, i);
    }
}

int store_savepoint_begin(struct store_txn *txn, struct store_savepoint *savepoint)
{
    MDB_txn *child;

    assert(txn->write);
    assert(txn->mdb_txn != NULL);
    store_index_flush(txn);
    store_cached_cursors_close(txn);
    const int rc = mdb_txn_begin(mdb_txn_env(txn->mdb_txn), txn->mdb_txn, 0, &child);
    if (rc != 0) {
        return store_txn_error(txn, rc);
    }
    *savepoint = (struct store_savepoint){
        .mdb_parent = txn->mdb_txn,
        .growth_bytes = txn->growth_bytes,
        .used_bytes = txn->used_bytes,
        .topics_noted = txn->topics_noted,
        .changes_bytes = txn->changes.size,
        .note_last_offset = txn->note_last_offset,
    };
    txn->mdb_txn = child;
    txn->store->redo_savepoint_bytes = txn->store->redo.size;
    return STORE_OK;
}

int store_savepoint_commit(struct store_txn *txn, struct store_savepoint *savepoint)
{
    assert(savepoint->mdb_parent != NULL);
    assert(savepoint->mdb_parent != txn->mdb_txn);
    store_cached_cursors_close(txn);
    const int rc = mdb_txn_commit(txn->mdb_txn);
    txn->mdb_txn = savepoint->mdb_parent;
    savepoint->mdb_parent = NULL;
    return store_txn_error(txn, rc);
}

void store_savepoint_rollback(struct store_txn *txn, struct store_savepoint *savepoint)
{
    assert(savepoint->mdb_parent != NULL);
    assert(savepoint->mdb_parent != txn->mdb_txn);
    assert(savepoint->changes_bytes <= txn->changes.size);
    store_cached_cursors_close(txn);
    mdb_txn_abort(txn->mdb_txn);
    txn->mdb_txn = savepoint->mdb_parent;
    savepoint->mdb_parent = NULL;
    txn->store->redo.size = txn->store->redo_savepoint_bytes;
    store_cache_clear(&txn->store->cache);
    memset(&txn->last_index, 0, sizeof(txn->last_index));
    txn->used_bytes = savepoint->used_bytes;
    txn->topics_noted = savepoint->topics_noted;
    txn->growth_bytes = savepoint->growth_bytes;
    txn->changes.size = savepoint->changes_bytes;
    txn->note_last_offset = savepoint->note_last_offset;
}
