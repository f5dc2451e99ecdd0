/* Opens LMDB environments.
 *
 * Every read transaction writes to LMDB's lock file. If that file were on a stalled file system,
 * the reader would block in a page fault. The lock file is therefore an anonymous file in memory.
 * No other process needs it, because the flock on the store's directory keeps them out. */

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "kv/store_internal.h"

/* Upper bound for the size of LMDB's lock file: a cache line per reader, plus a page for the
 * header. */
#define ENV_LOCK_BYTES (STORE_READERS_MAX * 64 + 4096)

static int env_open(const char *dir, size_t map_bytes, MDB_env **out)
{
    MDB_env *env;
    int rc = mdb_env_create(&env);

    if (rc != 0) {
        return rc;
    }
    rc = mdb_env_set_maxdbs(env, STORE_DBI_COUNT);
    if (rc == 0) {
        rc = mdb_env_set_maxreaders(env, STORE_READERS_MAX);
    }
    if (rc == 0) {
        rc = mdb_env_set_mapsize(env, map_bytes);
    }
    if (rc == 0) {
        rc = mdb_env_open(env, dir, MDB_NOTLS | MDB_NOSYNC | MDB_NOMETASYNC, 0600);
    }
    if (rc != 0) {
        mdb_env_close(env);
        return rc;
    }
    *out = env;
    return 0;
}

int store_temporary_dir(char path[STORE_TEMPORARY_PATH_BYTES])
{
    (void)snprintf(path, STORE_TEMPORARY_PATH_BYTES, "/dev/shm/proconsul-XXXXXX");
    if (mkdtemp(path) != NULL) {
        return 0;
    }
    (void)snprintf(path, STORE_TEMPORARY_PATH_BYTES, "/tmp/proconsul-XXXXXX");
    return mkdtemp(path) != NULL ? 0 : errno;
}

/* Creates `name` in the directory `dir_fd` as a symbolic link to the open file `fd`. */
static bool env_link(int dir_fd, const char *name, int fd)
{
    char target[sizeof("/proc/self/fd/-2147483648")];

    (void)snprintf(target, sizeof(target), "/proc/self/fd/%d", fd);
    return symlinkat(target, dir_fd, name) == 0;
}

/* LMDB opens its two files by name in one directory, so a temporary directory holds links to them.
 * The links take no space, so that directory's file system may be full. */
static int env_open_fd(int data_fd, size_t map_bytes, MDB_env **out)
{
    char dir[STORE_TEMPORARY_PATH_BYTES];
    int rc = store_temporary_dir(dir);

    if (rc != 0) {
        return rc;
    }
    const int dir_fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    const int lock_fd = dir_fd >= 0 ? memfd_create("proconsul-lock", MFD_CLOEXEC) : -1;

    if (lock_fd >= 0 && env_link(dir_fd, STORE_DATA_NAME, data_fd) &&
        env_link(dir_fd, STORE_LOCK_NAME, lock_fd)) {
        rc = env_open(dir, map_bytes, out);
    } else {
        rc = errno;
    }
    if (lock_fd >= 0) {
        /* A failure only leaves a small directory behind. */
        (void)unlinkat(dir_fd, STORE_DATA_NAME, 0);
        (void)unlinkat(dir_fd, STORE_LOCK_NAME, 0);
        (void)close(lock_fd);
    }
    if (dir_fd >= 0) {
        (void)close(dir_fd);
    }
    (void)rmdir(dir);
    return rc;
}

int store_env_open_memory(size_t map_bytes, MDB_env **out)
{
    const int fd = memfd_create("proconsul-store", MFD_CLOEXEC);

    if (fd < 0) {
        return errno;
    }
    const int rc = env_open_fd(fd, map_bytes, out);

    (void)close(fd);
    return rc;
}

/* Opens the environment with both of its files in the store's directory. LMDB maps the lock file
 * and leaves holes in it. Touching a hole on a full disk would kill the process with SIGBUS, so the
 * blocks are allocated first. A failure is ignored, so that a server can start on a full disk. */
static int env_open_directory(struct store *store, size_t map_bytes)
{
    const int fd = openat(store->dir_fd, STORE_LOCK_NAME, O_RDWR | O_CREAT | O_CLOEXEC, 0600);

    if (fd >= 0) {
        (void)fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, ENV_LOCK_BYTES);
        (void)close(fd);
    }
    store->lock_on_disk = true;
    return env_open(store->dir, map_bytes, &store->env);
}

static int env_open_file(struct store *store, size_t map_bytes)
{
    const int fd = openat(store->dir_fd, STORE_DATA_NAME, O_RDWR | O_CREAT | O_CLOEXEC, 0600);

    if (fd < 0) {
        return errno;
    }
    const int rc = env_open_fd(fd, map_bytes, &store->env);

    (void)close(fd);
    return rc;
}

int store_env_open(struct store *store, size_t map_bytes)
{
    const int rc = store->in_memory ? store_env_open_memory(map_bytes, &store->env)
                                    : env_open_file(store, map_bytes);

    store->lock_on_disk = false;
    /* A sandbox may lack /proc or a temporary directory. Any other error occurs again here. */
    return rc == 0 ? 0 : env_open_directory(store, map_bytes);
}

bool store_tolerates_stalls(const struct store *store)
{
    return !store->lock_on_disk;
}
