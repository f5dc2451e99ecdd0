/* Makes an in-memory copy of the store, and records and replays the changes of transactions.
 * store_writer.c uses both while a write to the disk is stalled.
 *
 * Replaying a series of redo records twice has the same result as replaying it once. */

#include <errno.h>
#include <stdlib.h>

#include "kv/store_internal.h"

/* The copy is filled in transactions of about this size. LMDB allocates memory for all pages that a
 * transaction changes, and keeps it until the environment is closed. */
enum { COPY_STEP_BYTES = 512 * 1024 };

/* --- redo records --- */

/* The head of a record, which never leaves the process. The key and the value follow it. */
struct redo_head {
    uint8_t operation; /* enum store_redo */
    uint8_t table;     /* the index in store.dbis */
    uint16_t key_size;
    size_t value_size;
};

void store_redo_add(struct store *store, enum store_redo operation, unsigned table,
                    const MDB_val *key, const MDB_val *value)
{
    struct buffer *redo = &store->redo;

    if (!store->redo_wanted) {
        return;
    }
    const struct redo_head head = {.operation = (uint8_t)operation,
                                   .table = (uint8_t)table,
                                   .key_size = key != NULL ? (uint16_t)key->mv_size : 0,
                                   .value_size = value != NULL ? value->mv_size : 0};
    const size_t size = sizeof(head) + head.key_size + head.value_size;
    char *at = buffer_reserve(redo, size);

    if (at == NULL) {
        return; /* The buffer remembers the failure. */
    }
    memcpy(at, &head, sizeof(head));
    if (head.key_size > 0) {
        memcpy(at + sizeof(head), key->mv_data, head.key_size);
    }
    if (head.value_size > 0) {
        memcpy(at + sizeof(head) + head.key_size, value->mv_data, head.value_size);
    }
    redo->size += size;
}

static MDB_val redo_read(struct reader *reader, size_t size)
{
    const struct slice string = reader_bytes(reader, size);

    return (MDB_val){string.size, (void *)(uintptr_t)string.data};
}

int store_redo_replay(const struct store *store, MDB_txn *mdb_txn, struct slice redo)
{
    struct reader reader = reader_from(redo);
    int rc = 0;

    while (rc == 0 && reader.at != reader.end) {
        struct redo_head head;

        memcpy(&head, reader_bytes(&reader, sizeof(head)).data, sizeof(head));
        const MDB_dbi dbi = store->dbis[head.table];
        MDB_val key = redo_read(&reader, head.key_size);
        MDB_val value = redo_read(&reader, head.value_size);

        assert(!reader.failed);
        switch ((enum store_redo)head.operation) {
        case STORE_REDO_PUT:
            rc = mdb_put(mdb_txn, dbi, &key, &value, 0);
            break;
        case STORE_REDO_DELETE:
            rc = mdb_del(mdb_txn, dbi, &key, NULL);
            rc = rc == MDB_NOTFOUND ? 0 : rc;
            break;
        case STORE_REDO_CLEAR:
            rc = mdb_drop(mdb_txn, dbi, 0);
            break;
        }
    }
    return rc;
}

/* --- the copy --- */

/* Appends the next records of the cursor `from` to the table `table` of `env`, in one transaction.
 * Returns MDB_NOTFOUND after the last record, and otherwise 0 or another LMDB error code. */
static int copy_step(const struct store *store, MDB_cursor *from, MDB_env *env, size_t table)
{
    MDB_cursor *to = NULL;
    MDB_val key, value;
    MDB_txn *target;
    MDB_dbi dbi;
    int rc = mdb_txn_begin(env, NULL, 0, &target);

    if (rc != 0) {
        return rc;
    }
    rc = mdb_dbi_open(target, store_dbi_names[table], MDB_CREATE, &dbi);
    if (rc == 0) {
        /* The handles are the same in both environments, because they are opened in order. */
        assert(dbi == store->dbis[table]);
        rc = mdb_cursor_open(target, dbi, &to); /* The transaction frees the cursor. */
    }
    for (size_t bytes = 0; rc == 0 && bytes < COPY_STEP_BYTES;) {
        rc = mdb_cursor_get(from, &key, &value, MDB_NEXT);
        if (rc == 0) {
            bytes += key.mv_size + value.mv_size;
            rc = mdb_cursor_put(to, &key, &value, MDB_APPEND);
        }
    }
    if (rc != 0 && rc != MDB_NOTFOUND) {
        mdb_txn_abort(target);
        return rc;
    }
    const int committed = mdb_txn_commit(target);

    return committed != 0 ? committed : rc;
}

static int copy_tables(const struct store *store, MDB_txn *source, MDB_env *env,
                       const atomic_bool *cancel)
{
    for (size_t table = 0; table < STORE_DBI_COUNT; table++) {
        MDB_cursor *from = NULL;
        int rc = mdb_cursor_open(source, store->dbis[table], &from);

        while (rc == 0) {
            rc = atomic_load(cancel) ? ECANCELED : copy_step(store, from, env, table);
        }
        mdb_cursor_close(from); /* Accepts NULL. */
        if (rc != MDB_NOTFOUND) {
            return rc;
        }
    }
    return 0;
}

/* Repeats the transaction whose commit has stalled. */
static int copy_replay(const struct store *store, MDB_env *env)
{
    MDB_txn *target;
    int rc = mdb_txn_begin(env, NULL, 0, &target);

    if (rc != 0) {
        return rc;
    }
    rc = store_redo_replay(store, target, buffer_slice(&store->redo));
    if (rc != 0) {
        mdb_txn_abort(target);
        return rc;
    }
    return mdb_txn_commit(target);
}

static struct store_copy *copy_open(struct store *store)
{
    struct store_copy *copy = calloc(1, sizeof(*copy));
    MDB_envinfo info;

    (void)mdb_env_info(store->env, &info); /* Fails only for a NULL environment. */
    if (copy == NULL || store_env_open_memory(info.me_mapsize, &copy->env) != 0) {
        free(copy);
        return NULL;
    }
    (void)mdb_env_set_userctx(copy->env, copy);
    atomic_init(&copy->references, 1);
    store->copy_count = (uint16_t)(store->copy_count % UINT16_MAX + 1);
    copy->number = store->copy_count;
    return copy;
}

struct store_copy *store_copy_make(struct store *store, uint64_t bytes_max,
                                   const atomic_bool *cancel)
{
    struct store_copy *copy = NULL;
    MDB_txn *source;

    if (store->redo.failed || mdb_txn_begin(store->env, NULL, MDB_RDONLY, &source) != 0) {
        return NULL;
    }
    if (store_used_bytes(store, source) <= bytes_max) {
        copy = copy_open(store);
    }
    if (copy != NULL && (copy_tables(store, source, copy->env, cancel) != 0 ||
                         copy_replay(store, copy->env) != 0)) {
        store_copy_release(copy);
        copy = NULL;
    }
    mdb_txn_abort(source);
    return copy;
}

struct store_copy *store_copy_of(MDB_txn *mdb_txn)
{
    return mdb_env_get_userctx(mdb_txn_env(mdb_txn));
}

void store_copy_release(struct store_copy *copy)
{
    if (copy != NULL && atomic_fetch_sub(&copy->references, 1) == 1) {
        mdb_env_close(copy->env);
        free(copy);
    }
}
