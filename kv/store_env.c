/* Opens LMDB environments in anonymous memory, and shares them between threads.
 *
 * LMDB never returns memory while an environment is open. A load therefore replaces the whole
 * environment, and the last reader of the old one closes it. */

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "kv/store_internal.h"
#include "kv/util/macros.h"

/* The map of a store with a limit has twice that size, plus this much. The extra space holds free
 * pages, and allows deletions in a full store. */
enum { ENV_RESERVE_BYTES = 4 * 1024 * 1024 };

/* --- opening --- */

/* Creates a temporary directory, and writes its name to `path`. Returns 0 or an errno value. */
static int env_make_dir(const struct store *store, char path[PATH_MAX])
{
    const char *const parents[] = {"/dev/shm", "/tmp", store->options.fallback_dir};

    for (size_t i = 0; i < ARRAY_COUNT(parents) && parents[i] != NULL; i++) {
        (void)snprintf(path, PATH_MAX, "%s/proconsul-XXXXXX", parents[i]);
        if (mkdtemp(path) != NULL) {
            return 0;
        }
    }
    return errno;
}

/* Creates `path` as a symbolic link to a new file in memory, and sets `*fd` to that file. If a
 * sandbox lacks /proc, there is no link, and LMDB creates an ordinary file. Returns 0 or an errno
 * value. */
static int env_link(const char *path, int *fd)
{
    char target[sizeof("/proc/self/fd/-2147483648")];

    *fd = memfd_create("proconsul-store", MFD_CLOEXEC);
    if (*fd < 0) {
        return errno;
    }
    (void)snprintf(target, sizeof(target), "/proc/self/fd/%d", *fd);
    if (access(target, F_OK) == 0 && symlink(target, path) != 0) {
        return errno;
    }
    return 0;
}

/* LMDB opens its two files by name in one directory, so a temporary directory holds links to them.
 * The links take no space, so that directory's file system may be small or full. */
static int env_open_files(const struct store *store, MDB_env *mdb)
{
    static const char *const names[] = {"data.mdb", "lock.mdb"};
    char dir[PATH_MAX];
    char paths[ARRAY_COUNT(names)][PATH_MAX + sizeof("/data.mdb")];
    int fds[] = {-1, -1};
    int rc = env_make_dir(store, dir);

    if (rc != 0) {
        return rc;
    }
    for (size_t i = 0; rc == 0 && i < ARRAY_COUNT(names); i++) {
        (void)snprintf(paths[i], sizeof(paths[i]), "%s/%s", dir, names[i]);
        rc = env_link(paths[i], &fds[i]);
    }
    if (rc == 0) {
        rc = mdb_env_open(mdb, dir, MDB_NOTLS | MDB_NOSYNC | MDB_NOMETASYNC, 0600);
    }
    /* A failure only leaves a small directory behind. */
    for (size_t i = 0; i < ARRAY_COUNT(names) && fds[i] >= 0; i++) {
        (void)unlink(paths[i]);
        (void)close(fds[i]);
    }
    (void)rmdir(dir);
    return rc;
}

static int env_create_tables(struct store *store, MDB_env *mdb)
{
    MDB_txn *txn;
    int rc = mdb_txn_begin(mdb, NULL, 0, &txn);

    if (rc != 0) {
        return rc;
    }
    for (size_t i = 0; i < STORE_DBI_COUNT; i++) {
        MDB_dbi dbi;

        rc = mdb_dbi_open(txn, store_dbi_names[i], MDB_CREATE, &dbi);
        if (rc != 0) {
            mdb_txn_abort(txn);
            return rc;
        }
        if (store->env == NULL) {
            store->dbis[i] = dbi;
        }
        assert(dbi == store->dbis[i]);
    }
    return mdb_txn_commit(txn);
}

static void env_free(struct store_env *env)
{
    for (size_t i = 0; i < env->idle_count; i++) {
        mdb_txn_abort(env->idle[i]);
    }
    mdb_env_close(env->mdb);
    free(env);
}

int store_env_open(struct store *store, struct store_env **out)
{
    struct store_env *env = calloc(1, sizeof(*env));
    size_t map_bytes = store->options.bytes_max;

    if (env == NULL || mdb_env_create(&env->mdb) != 0) {
        free(env);
        return ENOMEM;
    }
    if (!store->options.unlimited) {
        map_bytes = 2 * map_bytes + ENV_RESERVE_BYTES;
    }
    map_bytes -= map_bytes % (size_t)sysconf(_SC_PAGESIZE); /* A map has whole kernel pages. */
    env->references = 1;
    /* These calls cannot fail before the environment is open. */
    (void)mdb_env_set_userctx(env->mdb, env);
    (void)mdb_env_set_maxdbs(env->mdb, STORE_DBI_COUNT);
    (void)mdb_env_set_maxreaders(env->mdb, STORE_READERS_MAX);
    (void)mdb_env_set_mapsize(env->mdb, map_bytes);
    int rc = env_open_files(store, env->mdb);

    if (rc == 0) {
        rc = env_create_tables(store, env->mdb);
    }
    if (rc != 0) {
        env_free(env);
        return rc;
    }
    *out = env;
    return 0;
}

/* --- sharing --- */

struct store_env *store_env_of(MDB_txn *mdb_txn)
{
    return mdb_env_get_userctx(mdb_txn_env(mdb_txn));
}

void store_env_release(struct store *store, struct store_env *env, MDB_txn *idle)
{
    (void)pthread_mutex_lock(&store->lock);
    if (idle != NULL) {
        assert(env->idle_count < STORE_READERS_MAX); /* Each one has a reader slot. */
        env->idle[env->idle_count++] = idle;
    }
    const bool last = --env->references == 0;

    (void)pthread_mutex_unlock(&store->lock);
    if (last) {
        env_free(env);
    }
}

int store_env_read_begin(struct store *store, MDB_txn **out)
{
    MDB_txn *mdb_txn = NULL;

    (void)pthread_mutex_lock(&store->lock);
    struct store_env *env = store->env;

    env->references++;
    if (env->idle_count > 0) {
        mdb_txn = env->idle[--env->idle_count];
    }
    (void)pthread_mutex_unlock(&store->lock);
    const int rc = mdb_txn != NULL ? mdb_txn_renew(mdb_txn)
                                   : mdb_txn_begin(env->mdb, NULL, MDB_RDONLY, &mdb_txn);

    if (rc != 0) {
        store_env_release(store, env, mdb_txn);
        return rc;
    }
    *out = mdb_txn;
    return 0;
}

void store_env_read_end(struct store *store, MDB_txn *mdb_txn)
{
    mdb_txn_reset(mdb_txn);
    store_env_release(store, store_env_of(mdb_txn), mdb_txn);
}
