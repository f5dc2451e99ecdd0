/* Opens and closes the state store, and runs its transactions and savepoints. */

#include "kv/store_internal.h"

#include <errno.h>
#include <stdlib.h>

enum {
    STORE_BYTES_MAX_DEFAULT = 1024 * 1024 * 1024,
    STORE_ID_ENV_SHIFT = 48, /* The position of store_env.number in a store_read_id. */
};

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
    [STORE_SEQUENCE] = "sequence",
    [STORE_KEY_HISTORY] = "key-history",
    [STORE_KEY_HISTORY_SIZE] = "key-history-size",
    [STORE_DERIVED] = "derived",
    [STORE_DIRECTORIES] = "folders",
};

static_assert(STORE_KEY_HISTORY_SIZE == 24, "snapshot files contain the numbers of the tables");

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
    case STORE_ECORRUPT:
        return "a record in the state store is corrupt";
    case STORE_EWORK:
        return "the transaction has exceeded its work limit";
    case STORE_ESORT:
        return "the result is too large to sort (limit: 64 MiB): select fewer records";
    case STORE_ERULES:
        return "the token has too many ACL rules (limit: 8 MiB): remove policies from it";
    case STORE_ERESPONSE:
        return "the response is too large (limit: 256 MiB)";
    }
    return "unknown state store error";
}

enum store_error store_error_from(int rc)
{
    switch (rc) {
    case 0:
        return STORE_OK;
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

/* --- opening and closing --- */

int store_open(const struct store_options *options, struct store **out, struct errmsg *err)
{
    struct store *store = calloc(1, sizeof(*store));

    if (store == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    store->options = *options;
    if (options->bytes_max == 0) {
        store->options.bytes_max = STORE_BYTES_MAX_DEFAULT;
    }
    const int rc = store_env_open(store, &store->env);

    if (rc != 0) {
        free(store);
        return errmsg_set(err, store_error_from(rc),
                          "failed to create a store in memory: %s; check "
                          "the memory limits, and that /dev/shm or /tmp is writable",
                          mdb_strerror(rc));
    }
    /* LMDB's pages have at most 32 KiB, even if the kernel's are larger. */
    MDB_stat stat;
    (void)mdb_env_stat(store->env->mdb, &stat); /* Fails only for a NULL environment. */
    store->page_bytes = stat.ms_psize;
    (void)pthread_mutex_init(&store->lock, NULL); /* This cannot fail on Linux. */
    *out = store;
    return STORE_OK;
}

void store_close(struct store *store)
{
    if (store == NULL) {
        return;
    }
    assert(!atomic_load(&store->write_active));
    if (store->env != NULL) {
        store_env_release(store, store->env, NULL);
    }
    (void)pthread_mutex_destroy(&store->lock);
    free(store);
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

/* Returns the usage of the environment of `mdb_txn`, without used_bytes. */
static struct store_usage store_memory(const struct store *store, MDB_txn *mdb_txn)
{
    MDB_envinfo info;

    (void)mdb_env_info(mdb_txn_env(mdb_txn), &info); /* Fails only for a NULL environment. */
    return (struct store_usage){.memory_bytes =
                                    ((uint64_t)info.me_last_pgno + 1) * store->page_bytes,
                                .memory_bytes_max = info.me_mapsize};
}

void store_usage(struct store *store, struct store_usage *out)
{
    MDB_txn *mdb_txn;

    *out = (struct store_usage){0};
    if (store_env_read_begin(store, &mdb_txn) == 0) {
        *out = store_memory(store, mdb_txn);
        out->used_bytes = store_used_bytes(store, mdb_txn);
        store_env_read_end(store, mdb_txn);
    }
}

/* --- transactions --- */

void store_before_read(struct store *store, int (*commit)(void *context), void *context)
{
    store->before_read = commit;
    store->context = context;
    store->owner_thread = pthread_self();
}

void store_read_begin(struct store *store, struct store_txn *txn)
{
    /* Without this memory, each scan allocates its own cursor. */
    *txn = (struct store_txn){.store = store, .cursors = calloc(1, sizeof(*txn->cursors))};
    store_read_renew(txn);
}

static void store_read_release(struct store_txn *txn)
{
    assert(!txn->write);
    if (txn->mdb_txn != NULL) {
        store_env_read_end(txn->store, txn->mdb_txn);
        txn->mdb_txn = NULL;
    }
}

int store_read_reset(struct store_txn *txn)
{
    store_read_release(txn);
    return txn->failure;
}

void store_read_renew(struct store_txn *txn)
{
    struct store *store = txn->store;
    MDB_txn *mdb_txn;

    assert(!txn->write);
    if (txn->mdb_txn != NULL) {
        store_fail(txn, STORE_EIO); /* The transaction is still in use. */
        return;
    }
    txn->failure = STORE_OK;
    if (store->before_read != NULL && pthread_equal(store->owner_thread, pthread_self())) {
        txn->failure = store->before_read(store->context);
    }
    if (store_ok(txn)) {
        txn->failure = store_error_from(store_env_read_begin(store, &mdb_txn));
    }
    if (store_ok(txn)) {
        txn->mdb_txn = mdb_txn;
    }
}

int store_read_end(struct store_txn *txn)
{
    store_read_abort(txn);
    return txn->failure;
}

void store_read_abort(struct store_txn *txn)
{
    store_read_release(txn);
    for (size_t i = 0; txn->cursors != NULL && i < STORE_DBI_COUNT; i++) {
        if (txn->cursors->at[i] != NULL) {
            mdb_cursor_close(txn->cursors->at[i]);
        }
    }
    free(txn->cursors);
    txn->cursors = NULL;
    buffer_deinit(&txn->scratch);
}

uint64_t store_read_id(const struct store_txn *txn)
{
    assert(!txn->write);
    if (!store_ok(txn)) {
        return 0;
    }
    return (uint64_t)store_env_of(txn->mdb_txn)->number << STORE_ID_ENV_SHIFT |
           mdb_txn_id(txn->mdb_txn);
}

void store_write_begin_in(struct store *store, struct store_env *env, struct store_txn *txn)
{
    MDB_txn *mdb_txn;

    *txn = (struct store_txn){.store = store, .write = true, .note_last_offset = SIZE_MAX};
    const bool others = atomic_exchange(&store->write_active, true);
    assert(!others); /* A second writer would block in LMDB, or lose its writes to a load. */
    if (!store_lmdb_ok(txn, mdb_txn_begin(env->mdb, NULL, 0, &mdb_txn))) {
        atomic_store(&store->write_active, false);
        return;
    }
    txn->mdb_txn = mdb_txn;
    txn->used_bytes = store_memory(store, mdb_txn).memory_bytes;
    store_cache_clear(&store->cache);
}

void store_write_begin(struct store *store, struct store_txn *txn)
{
    store_write_begin_in(store, store->env, txn);
}

static void store_write_over(struct store_txn *txn)
{
    atomic_store(&txn->store->write_active, false);
    txn->mdb_txn = NULL;
}

int store_write_commit(struct store_txn *txn)
{
    assert(txn->write);
    store_index_flush(txn);
    store_size_save(txn);
    if (store_ok(txn)) {
        assert(txn->mdb_txn != NULL);
        txn->failure = store_error_from(mdb_txn_commit(txn->mdb_txn));
        store_write_over(txn);
    }
    if (!store_ok(txn)) {
        store_write_abort(txn);
    }
    buffer_deinit(&txn->scratch);
    return txn->failure;
}

void store_write_abort(struct store_txn *txn)
{
    assert(txn->write);
    if (txn->mdb_txn != NULL) {
        mdb_txn_abort(txn->mdb_txn);
        store_write_over(txn);
    }
    buffer_deinit(&txn->scratch);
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

void store_savepoint_begin(struct store_txn *txn, struct store_savepoint *savepoint)
{
    MDB_txn *child;

    assert(txn->write);
    savepoint->mdb_parent = NULL;
    store_index_flush(txn);
    store_cached_cursors_close(txn);
    if (!store_ok(txn) ||
        !store_lmdb_ok(txn, mdb_txn_begin(mdb_txn_env(txn->mdb_txn), txn->mdb_txn, 0, &child))) {
        return;
    }
    *savepoint = (struct store_savepoint){
        .mdb_parent = txn->mdb_txn,
        .growth_bytes = txn->growth_bytes,
        .staged_growth_bytes = txn->staged_growth_bytes,
        .used_bytes = txn->used_bytes,
        .topics_noted = txn->topics_noted,
        .changes_bytes = txn->changes.size,
        .note_last_offset = txn->note_last_offset,
    };
    txn->mdb_txn = child;
}

void store_savepoint_commit(struct store_txn *txn, struct store_savepoint *savepoint)
{
    if (!store_ok(txn)) {
        store_savepoint_rollback(txn, savepoint);
        return;
    }
    assert(savepoint->mdb_parent != NULL);
    assert(savepoint->mdb_parent != txn->mdb_txn);
    store_cached_cursors_close(txn);
    store_lmdb_ok(txn, mdb_txn_commit(txn->mdb_txn));
    txn->mdb_txn = savepoint->mdb_parent;
    savepoint->mdb_parent = NULL;
}

void store_savepoint_rollback(struct store_txn *txn, struct store_savepoint *savepoint)
{
    if (savepoint->mdb_parent == NULL) {
        assert(!store_ok(txn)); /* The savepoint has failed to begin. */
        return;
    }
    assert(savepoint->mdb_parent != txn->mdb_txn);
    assert(savepoint->changes_bytes <= txn->changes.size);
    store_cached_cursors_close(txn);
    mdb_txn_abort(txn->mdb_txn);
    txn->mdb_txn = savepoint->mdb_parent;
    savepoint->mdb_parent = NULL;
    store_cache_clear(&txn->store->cache);
    memset(&txn->last_index, 0, sizeof(txn->last_index));
    txn->used_bytes = savepoint->used_bytes;
    txn->topics_noted = savepoint->topics_noted;
    txn->growth_bytes = savepoint->growth_bytes;
    txn->staged_growth_bytes = savepoint->staged_growth_bytes;
    txn->changes.size = savepoint->changes_bytes;
    txn->note_last_offset = savepoint->note_last_offset;
}
