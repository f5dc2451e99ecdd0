/* Reading, writing and deleting single records, and enforcing the store's size limit.
 * store_internal.h explains how long keys are split into directories. */

#include "kv/store_internal.h"

#include <stdlib.h>

/* LMDB's overhead per record: node header, pointer and alignment. */
enum { STORE_LMDB_RECORD_BYTES = 16 };

/* --- records --- */

struct store_level store_level_table(const struct store *store, enum store_table table)
{
    assert(table < STORE_TABLE_COUNT);
    return (struct store_level){.dbi = store->dbis[table], .table = table};
}

struct store_level store_level_directory(const struct store *store, uint64_t id)
{
    return (struct store_level){.dbi = store->dbis[STORE_DIRECTORIES],
                                .table = STORE_DIRECTORIES,
                                .directory = true,
                                .id = id};
}

MDB_val store_key_compose(struct store_key *key, const struct store_level *level,
                          struct slice chunk)
{
    const size_t head = level->directory ? STORE_DIRECTORY_ID_BYTES : 1;

    assert(chunk.size <= STORE_KEY_INLINE_BYTES);
    if (level->directory) {
        for (size_t i = 0; i < STORE_DIRECTORY_ID_BYTES; i++) {
            key->bytes[i] = (char)(level->id >> (8 * (STORE_DIRECTORY_ID_BYTES - 1 - i)));
        }
    } else {
        key->bytes[0] = STORE_KEY_TAG;
    }
    if (chunk.size > 0) {
        memcpy(key->bytes + head, chunk.data, chunk.size);
    }
    key->size = head + chunk.size;
    return (MDB_val){key->size, key->bytes};
}

bool store_key_split(const struct store_level *level, const MDB_val *mdb_key, struct slice *chunk)
{
    struct store_key head;
    const MDB_val expected = store_key_compose(&head, level, SLICE_EMPTY);

    if (mdb_key->mv_size < expected.mv_size ||
        memcmp(mdb_key->mv_data, expected.mv_data, expected.mv_size) != 0) {
        return false;
    }
    *chunk = slice_from((const char *)mdb_key->mv_data + expected.mv_size,
                        mdb_key->mv_size - expected.mv_size);
    return true;
}

int store_number_decode(struct slice value, uint64_t *number)
{
    struct reader reader = reader_from(value);
    const uint64_t decoded = reader_u64(&reader);

    if (!reader_done(&reader)) {
        return STORE_ECORRUPT;
    }
    *number = decoded;
    return STORE_OK;
}

/* Gets the write transaction's cached cursor for the level's table, and opens it if necessary. The
 * cursor is cached because most writes replace the record that was just read, and a cursor that is
 * still on that record saves a second B-tree search. LMDB frees the cursor with the transaction.
 * Returns an LMDB error code. */
static int store_cached_cursor(struct store_txn *txn, const struct store_level *level,
                               MDB_cursor **cursor)
{
    *cursor = txn->cached_cursors[level->table];
    const int rc = *cursor != NULL ? 0 : mdb_cursor_open(txn->mdb_txn, level->dbi, cursor);

    txn->cached_cursors[level->table] = *cursor;
    return rc;
}

void store_cached_cursor_close(struct store_txn *txn, size_t table)
{
    mdb_cursor_close(txn->cached_cursors[table]); /* Accepts NULL. */
    txn->cached_cursors[table] = NULL;
}

/* Updates the estimate of how many pages of the KV table the transaction has changed, which LMDB
 * does not report. The record just written counts as another page if its memory address is more
 * than half a page away from the previous record's. */
static void store_count_page(struct store_txn *txn, MDB_cursor *cursor)
{
    MDB_val key;

    if (mdb_cursor_get(cursor, &key, NULL, MDB_GET_CURRENT) == 0) {
        const uintptr_t at = (uintptr_t)key.mv_data;

        txn->kv_pages += (at > txn->kv_last ? at - txn->kv_last : txn->kv_last - at) >
                         txn->store->page_bytes / 2;
        txn->kv_last = at;
    }
}

/* Updates the cache, if `txn` uses it. A NULL `value` means that the record does not exist. The
 * cache takes only short keys, so it never holds a chunk of a long one. */
static void store_level_remember(struct store_txn *txn, const struct store_level *level,
                                 struct slice chunk, const struct slice *value)
{
    static_assert((int)STORE_CACHE_KEY_BYTES_MAX < (int)STORE_KEY_INLINE_BYTES, "see above");
    if (txn->write && !level->directory) {
        store_cache_set(&txn->store->cache, level->table, chunk, value);
    }
}

static int store_level_get(struct store_txn *txn, const struct store_level *level,
                           struct slice chunk, struct slice *value)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, level, chunk);
    MDB_val mdb_value;
    MDB_cursor *cursor;
    int rc;

    assert(txn->mdb_txn != NULL);
    if (!txn->write) {
        rc = mdb_get(txn->mdb_txn, level->dbi, &mdb_key, &mdb_value);
    } else if ((rc = store_cached_cursor(txn, level, &cursor)) == 0) {
        rc = mdb_cursor_get(cursor, &mdb_key, &mdb_value, MDB_SET);
    }
    if (rc == MDB_NOTFOUND) {
        store_level_remember(txn, level, chunk, NULL);
    }
    if (rc != 0) {
        return store_txn_error(txn, rc);
    }
    *value = slice_from(mdb_value.mv_data, mdb_value.mv_size);
    store_level_remember(txn, level, chunk, value);
    return STORE_OK;
}

/* Stores a record whose value is `head` followed by `tail`. `flags` may be MDB_APPEND, if the key
 * is likely to sort after all others. */
static int store_level_put_parts(struct store_txn *txn, const struct store_level *level,
                                 struct slice chunk, struct slice head, struct slice tail,
                                 unsigned flags)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, level, chunk);
    MDB_val mdb_value = {head.size + tail.size, NULL};
    MDB_cursor *cursor;
    int rc = store_cached_cursor(txn, level, &cursor);

    if (rc == 0) {
        rc = mdb_cursor_put(cursor, &mdb_key, &mdb_value, flags | MDB_RESERVE);
    }
    if (rc == MDB_KEYEXIST) {
        rc = mdb_cursor_put(cursor, &mdb_key, &mdb_value, MDB_RESERVE);
    }
    if (rc == 0 && head.size > 0) {
        memcpy(mdb_value.mv_data, head.data, head.size);
    }
    if (rc == 0 && tail.size > 0) {
        memcpy((char *)mdb_value.mv_data + head.size, tail.data, tail.size);
    }
    if (rc == 0) {
        const struct slice value = slice_from(mdb_value.mv_data, mdb_value.mv_size);

        store_level_remember(txn, level, chunk, &value);
    }
    if (rc == 0 && level->table == STORE_KV) {
        store_count_page(txn, cursor);
    }
    return store_txn_error(txn, rc);
}

static int store_level_put(struct store_txn *txn, const struct store_level *level,
                           struct slice chunk, struct slice value)
{
    return store_level_put_parts(txn, level, chunk, value, SLICE_EMPTY, 0);
}

static int store_level_delete(struct store_txn *txn, const struct store_level *level,
                              struct slice chunk)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, level, chunk);

    store_cached_cursor_close(
        txn, level->table); /* The delete may free the page that the cursor is on. */
    store_level_remember(txn, level, chunk, NULL);
    return store_txn_error(txn, mdb_del(txn->mdb_txn, level->dbi, &mdb_key, NULL));
}

int store_level_enter(struct store_txn *txn, const struct store_level *level, struct slice chunk,
                      struct store_level *directory)
{
    struct slice value = SLICE_EMPTY;
    uint64_t id;

    assert(chunk.size == STORE_KEY_INLINE_BYTES);
    int rc = store_level_get(txn, level, chunk, &value);
    if (rc == STORE_OK) {
        rc = store_number_decode(value, &id);
    }
    if (rc == STORE_OK) {
        *directory = store_level_directory(txn->store, id);
    }
    return rc;
}

static struct slice store_last_index_name(const struct store_txn *txn)
{
    return slice_from(txn->last_index.name, txn->last_index.name_size);
}

static struct slice store_last_index_value(const struct store_txn *txn)
{
    return slice_from(txn->last_index.value, sizeof(txn->last_index.value));
}

static int store_find(struct store_txn *txn, enum store_table table, struct slice key,
                      struct slice *value)
{
    struct store_level level = store_level_table(txn->store, table);
    struct slice rest = key;

    if (table == STORE_INDEX && txn->last_index.unsaved &&
        slice_equal(key, store_last_index_name(txn))) {
        *value = store_last_index_value(txn);
        return STORE_OK;
    }
    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        const int rc = store_level_enter(txn, &level, store_chunk(rest), &level);
        if (rc != 0) {
            return rc;
        }
        rest = store_rest(rest);
    }
    return store_level_get(txn, &level, rest, value);
}

int store_get(struct store_txn *txn, enum store_table table, struct slice key, struct slice *value)
{
    const int rc = store_find(txn, table, key, value);
    const int counted = store_work_add(txn, key.size + (rc == STORE_OK ? value->size : 0));

    if (counted != STORE_OK) {
        return counted;
    }
    return rc;
}

/* Returns what the cache knows about a record, or NULL. */
static const struct store_cached *store_recall(struct store_txn *txn, enum store_table table,
                                               struct slice key)
{
    return txn->write ? store_cache_find(&txn->store->cache, table, key) : NULL;
}

int store_get_small(struct store_txn *txn, enum store_table table, struct slice key,
                    struct slice *value)
{
    const struct store_cached *cached = store_recall(txn, table, key);

    if (cached == NULL || cached->value_size > STORE_CACHE_VALUE_BYTES_MAX) {
        return store_get(txn, table, key, value);
    }
    const int rc = store_work_add(txn, key.size + cached->value_size);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!cached->exists) {
        return STORE_ENOTFOUND;
    }
    *value = slice_from(cached->value, cached->value_size);
    return STORE_OK;
}

/* Reads a record that holds a number. A missing record counts as 0. */
static int store_number_get(struct store_txn *txn, enum store_table table, struct slice name,
                            uint64_t *number)
{
    struct slice value = SLICE_EMPTY;
    const int rc = store_get_small(txn, table, name, &value);

    if (rc == STORE_ENOTFOUND) {
        *number = 0;
        return STORE_OK;
    }
    if (rc != 0) {
        return rc;
    }
    return store_number_decode(value, number);
}

/* --- counters in STORE_META --- */

static int store_meta_number_set(struct store_txn *txn, struct slice name, uint64_t number)
{
    const struct store_level meta = store_level_table(txn->store, STORE_META);
    const uint64_t value = htole64(number);

    return store_level_put(txn, &meta, name, slice_from((const char *)&value, sizeof(value)));
}

/* Gets the value that a counter has after a change that is not saved yet. */
static int store_counter_get(struct store_txn *txn, struct slice name, int64_t change,
                             uint64_t *value)
{
    const int rc = store_number_get(txn, STORE_META, name, value);

    if (rc == STORE_OK) {
        *value += (uint64_t)change;
    }
    return rc;
}

static int store_counter_add(struct store_txn *txn, struct slice name, int64_t change)
{
    uint64_t value;

    if (change == 0) {
        return STORE_OK;
    }
    const int rc = store_counter_get(txn, name, change, &value);

    if (rc != STORE_OK) {
        return rc;
    }
    return store_meta_number_set(txn, name, value);
}

/* --- writing long keys --- */

/* Returns the STORE_META key of a table's "surplus" counter, which is added to LMDB's record count
 * to get the true number of keys. The two differ because long keys are stored in directories
 * outside the table, while the table holds only one pointer per directory. The surplus is the
 * number of long keys minus the number of those pointers. The counter is unsigned and may wrap
 * around, but the sum is still correct. */
static struct slice store_surplus_name(enum store_table table, char out[2])
{
    out[0] = '#';
    out[1] = (char)('A' + (int)table);
    return slice_from(out, 2);
}

static int store_surplus_add(struct store_txn *txn, enum store_table table, int64_t change)
{
    char text[2];

    return store_counter_add(txn, store_surplus_name(table, text), change);
}

/* Creates a directory, which groups the long keys that share the chunk `chunk`. It allocates a new
 * directory ID and stores that ID at `level` under `chunk`. */
static int store_directory_make(struct store_txn *txn, const struct store_level *level,
                                struct slice chunk, struct store_level *directory)
{
    const struct slice name = SLICE_LITERAL("folder-id-last");
    uint64_t id;

    int rc = store_number_get(txn, STORE_META, name, &id);
    if (rc != 0) {
        return rc;
    }
    id++;
    rc = store_meta_number_set(txn, name, id);
    if (rc != 0) {
        return rc;
    }
    const uint64_t value = htole64(id);
    rc = store_level_put(txn, level, chunk, slice_from((const char *)&value, sizeof(value)));
    if (rc == 0) {
        *directory = store_level_directory(txn->store, id);
    }
    return rc;
}

static int store_put_long(struct store_txn *txn, enum store_table table, struct slice key,
                          struct slice head, struct slice tail)
{
    struct store_level level = store_level_table(txn->store, table);
    struct slice rest = key;
    struct slice previous;
    int64_t surplus = 0;
    int rc;

    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        struct store_level directory;
        rc = store_level_enter(txn, &level, store_chunk(rest), &directory);
        if (rc == STORE_ENOTFOUND) {
            rc = store_directory_make(txn, &level, store_chunk(rest), &directory);
            surplus -= level.directory ? 0 : 1;
        }
        if (rc != 0) {
            return rc;
        }
        level = directory;
        rest = store_rest(rest);
    }
    rc = store_level_get(txn, &level, rest, &previous);
    if (rc == STORE_ENOTFOUND) {
        surplus++;
    } else if (rc != 0) {
        return rc;
    }
    rc = store_level_put_parts(txn, &level, rest, head, tail, 0);
    if (rc != 0) {
        return rc;
    }
    return store_surplus_add(txn, table, surplus);
}

static int store_directory_is_empty(struct store_txn *txn, const struct store_level *directory,
                                    bool *empty)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, directory, SLICE_EMPTY);
    MDB_val mdb_value;
    MDB_cursor *cursor;
    struct slice chunk;

    int rc = mdb_cursor_open(txn->mdb_txn, directory->dbi, &cursor);
    if (rc != 0) {
        return store_txn_error(txn, rc);
    }
    rc = mdb_cursor_get(cursor, &mdb_key, &mdb_value, MDB_SET_RANGE);
    if (rc == 0) {
        *empty = !store_key_split(directory, &mdb_key, &chunk);
    } else if (rc == MDB_NOTFOUND) {
        *empty = true;
        rc = 0;
    }
    mdb_cursor_close(cursor);
    return store_txn_error(txn, rc);
}

/* After a long key was deleted, removes the directories on its path that are now empty, innermost
 * first. path[0] is the table, and path[depth] is the innermost directory. */
static int store_directories_prune(struct store_txn *txn, const struct store_level *path,
                                   size_t depth, struct slice key, int64_t *surplus)
{
    while (depth > 0) {
        bool empty = false;
        int rc = store_directory_is_empty(txn, &path[depth], &empty);
        if (rc != 0 || !empty) {
            return rc;
        }
        depth--;
        rc = store_level_delete(
            txn, &path[depth],
            slice_from(key.data + depth * STORE_KEY_INLINE_BYTES, STORE_KEY_INLINE_BYTES));
        if (rc != 0) {
            if (rc == STORE_ENOTFOUND) {
                return STORE_ECORRUPT;
            }
            return rc;
        }
        if (depth == 0) {
            (*surplus)++;
        }
    }
    return STORE_OK;
}

static int store_delete_long(struct store_txn *txn, enum store_table table, struct slice key)
{
    const size_t depth = key.size / STORE_KEY_INLINE_BYTES;
    struct store_level *path = calloc(depth + 1, sizeof(*path));
    struct slice rest = key;
    int64_t surplus = -1;
    int rc = STORE_OK;

    if (path == NULL) {
        return STORE_ENOMEM;
    }
    path[0] = store_level_table(txn->store, table);
    for (size_t i = 0; rc == 0 && i < depth; i++) {
        rc = store_level_enter(txn, &path[i], store_chunk(rest), &path[i + 1]);
        rest = store_rest(rest);
    }
    if (rc == 0) {
        rc = store_level_delete(txn, &path[depth], rest);
    }
    if (rc == 0) {
        rc = store_directories_prune(txn, path, depth, key, &surplus);
    }
    free(path);
    if (rc != 0) {
        return rc;
    }
    return store_surplus_add(txn, table, surplus);
}

/* --- the logical size --- */

#define STORE_SIZE_NAME SLICE_LITERAL("size")
#define STORE_STAGED_SIZE_NAME SLICE_LITERAL("staged-size")

/* Returns what a record adds to the logical size. The state machine depends on this formula, so it
 * must not change without a new feature level. */
static int64_t store_record_size(enum store_table table, struct slice key, size_t value_bytes)
{
    if (table == STORE_META || table == STORE_JOURNAL) {
        return 0;
    }
    return (int64_t)(key.size + value_bytes + STORE_RECORD_OVERHEAD_BYTES);
}

static void store_size_add(struct store_txn *txn, enum store_table table, int64_t bytes)
{
    txn->growth_bytes += bytes;
    if (table == STORE_STAGED) {
        txn->staged_growth_bytes += bytes;
    }
}

int store_size_get(struct store_txn *txn, uint64_t *bytes)
{
    return store_counter_get(txn, STORE_SIZE_NAME, txn->growth_bytes, bytes);
}

int store_staged_size_get(struct store_txn *txn, uint64_t *bytes)
{
    return store_counter_get(txn, STORE_STAGED_SIZE_NAME, txn->staged_growth_bytes, bytes);
}

void store_size_save(struct store_txn *txn)
{
    if (txn->failure == 0) {
        txn->failure = store_counter_add(txn, STORE_SIZE_NAME, txn->growth_bytes);
    }
    if (txn->failure == 0) {
        txn->failure = store_counter_add(txn, STORE_STAGED_SIZE_NAME, txn->staged_growth_bytes);
    }
}

/* Subtracts the record that is about to be replaced or deleted from the logical size. Returns
 * STORE_ENOTFOUND if there is none. */
static int store_size_release(struct store_txn *txn, enum store_table table, struct slice key)
{
    const struct store_cached *cached = store_recall(txn, table, key);
    struct slice previous = SLICE_EMPTY;
    int rc;

    if (cached != NULL) {
        previous.size = cached->value_size;
        rc = cached->exists ? STORE_OK : STORE_ENOTFOUND;
    } else {
        rc = store_find(txn, table, key, &previous);
    }
    if (rc == STORE_OK) {
        store_size_add(txn, table, -store_record_size(table, key, previous.size));
    }
    return rc;
}

/* --- writing --- */

/* Prepares a change of `table`. */
static void store_table_changes(struct store_txn *txn, enum store_table table)
{
    txn->tables_written |= UINT64_C(1) << table;
    if (table == STORE_INDEX) {
        store_index_flush(txn);
    }
}

/* Returns true for tables that accept writes even when the store is full, because deleting data
 * requires writing to them. */
static bool store_table_is_bookkeeping(enum store_table table)
{
    return table == STORE_META || table == STORE_INDEX || table == STORE_TOMBSTONE ||
           table == STORE_LOCK_DELAY || table == STORE_JOURNAL || table == STORE_PRIMARY ||
           table == STORE_CLAIM;
}

/* Returns an upper estimate of the space that a new record takes. */
static uint64_t store_record_bytes(const struct store *store, struct slice key, size_t value_bytes)
{
    uint64_t bytes = (uint64_t)key.size + value_bytes + STORE_LMDB_RECORD_BYTES;

    if (bytes > store->page_bytes / 4) {
        bytes += store->page_bytes; /* A large record needs overflow pages. */
    }
    return bytes;
}

/* Checks a put against the size limit of the store, and returns STORE_EFULL if it must be refused.
 * Above the limit, only two kinds of put are allowed: replacing a value with one that is no larger,
 * and writing to a table that deletions need. */
static int store_put_fits(struct store_txn *txn, enum store_table table, struct slice key,
                          size_t value_bytes)
{
    const struct store *store = txn->store;
    const uint64_t record_bytes = store_record_bytes(store, key, value_bytes);
    struct slice previous;

    if (txn->used_bytes + record_bytes > store->options.bytes_max) {
        /* txn->used_bytes is an overestimate, since it counts replaced records twice. Get the exact
         * figure before refusing the put. */
        txn->used_bytes = store_used_bytes(store, txn->mdb_txn);
    }
    if (txn->used_bytes + record_bytes > store->options.bytes_max &&
        !store_table_is_bookkeeping(table)) {
        const int rc = store_get(txn, table, key, &previous);
        if (rc != 0 || previous.size < value_bytes) {
            return rc == 0 || rc == STORE_ENOTFOUND ? STORE_EFULL : rc;
        }
    }
    txn->used_bytes += record_bytes;
    return STORE_OK;
}

int store_put(struct store_txn *txn, enum store_table table, struct slice key, struct slice value)
{
    return store_put_parts(txn, table, key, value, SLICE_EMPTY);
}

int store_put_buffer(struct store_txn *txn, enum store_table table, struct slice key,
                     struct buffer *value)
{
    const int rc = value->failed ? STORE_ENOMEM : store_put(txn, table, key, buffer_slice(value));

    buffer_deinit(value);
    return rc;
}

int store_put_parts(struct store_txn *txn, enum store_table table, struct slice key,
                    struct slice head, struct slice tail)
{
    assert(txn->write);
    assert(txn->mdb_txn != NULL);
    store_table_changes(txn, table);

    const size_t value_bytes = head.size + tail.size;
    int rc = store_work_add(txn, key.size + value_bytes);

    if (rc == STORE_OK && !txn->store->options.unlimited) {
        rc = store_put_fits(txn, table, key, value_bytes);
    }
    if (rc == STORE_OK) {
        rc = store_size_release(txn, table, key);
    }
    if (rc != STORE_OK && rc != STORE_ENOTFOUND) {
        if (txn->failure == 0) {
            txn->failure = rc;
        }
        return rc;
    }
    store_size_add(txn, table, store_record_size(table, key, value_bytes));
    if (key.size >= STORE_KEY_INLINE_BYTES) {
        return store_put_long(txn, table, key, head, tail);
    }
    const struct store_level level = store_level_table(txn->store, table);
    /* A restore stages most records in key order, and appending fills the pages completely. */
    const bool appends = table == STORE_STAGED || (txn->ascending && rc == STORE_ENOTFOUND);

    return store_level_put_parts(txn, &level, key, head, tail, appends ? MDB_APPEND : 0);
}

int store_append(struct store_txn *txn, enum store_table table, struct slice key,
                 struct slice value)
{
    assert(txn->write);
    assert(txn->mdb_txn != NULL);
    store_size_add(txn, table, store_record_size(table, key, value.size));
    if (key.size >= STORE_KEY_INLINE_BYTES) {
        return store_put_long(txn, table, key, value, SLICE_EMPTY);
    }
    const struct store_level level = store_level_table(txn->store, table);
    return store_level_put_parts(txn, &level, key, value, SLICE_EMPTY, MDB_APPEND);
}

int store_delete(struct store_txn *txn, enum store_table table, struct slice key)
{
    assert(txn->write);
    assert(txn->mdb_txn != NULL);
    store_table_changes(txn, table);
    int rc = store_work_add(txn, key.size);

    if (rc != STORE_OK || (rc = store_size_release(txn, table, key)) != STORE_OK) {
        return rc;
    }
    if (key.size >= STORE_KEY_INLINE_BYTES) {
        return store_delete_long(txn, table, key);
    }
    const struct store_level level = store_level_table(txn->store, table);
    return store_level_delete(txn, &level, key);
}

int store_table_count(struct store_txn *txn, enum store_table table, uint64_t *count)
{
    const struct store_level level = store_level_table(txn->store, table);
    char text[2];
    MDB_stat stat;
    uint64_t surplus;

    int rc = store_txn_error(txn, mdb_stat(txn->mdb_txn, level.dbi, &stat));
    if (rc == 0) {
        rc = store_number_get(txn, STORE_META, store_surplus_name(table, text), &surplus);
    }
    if (rc == 0) {
        *count = stat.ms_entries + surplus;
    }
    return rc;
}

/* Deletes a table's long keys one by one. Dropping the table would not remove them, because their
 * later chunks are in a separate LMDB database that all tables share. Long keys are rare, so this
 * is cheap enough. Also subtracts the other records from the logical size. */
static int store_table_clear_long(struct store_txn *txn, enum store_table table)
{
    struct buffer key = {0};
    int rc = STORE_OK;

    while (rc == STORE_OK) {
        struct store_scan scan;
        struct slice found_key = SLICE_EMPTY;
        struct slice value = SLICE_EMPTY;
        bool found = false;

        rc = store_scan_from(&scan, txn, table, SLICE_EMPTY, buffer_slice(&key));
        if (rc != STORE_OK) {
            break;
        }
        while (!found && (rc = store_scan_next(&scan, &found_key, &value)) == STORE_OK) {
            found = found_key.size >= STORE_KEY_INLINE_BYTES;
            if (!found) {
                store_size_add(txn, table, -store_record_size(table, found_key, value.size));
            }
        }
        buffer_clear(&key);
        buffer_append_slice(&key, found ? found_key : SLICE_EMPTY);
        store_scan_end(&scan);
        if (rc == STORE_OK) {
            rc = key.failed ? STORE_ENOMEM : store_delete(txn, table, buffer_slice(&key));
        }
    }
    buffer_deinit(&key);
    return store_ignore_missing(rc);
}

/* Does what must precede the drop of a table. Reads wait while a restore drops its records, so that
 * case avoids the scan if the store has no long keys. */
static int store_table_release(struct store_txn *txn, enum store_table table)
{
    MDB_stat directories;
    uint64_t bytes;

    if (table != STORE_STAGED ||
        mdb_stat(txn->mdb_txn, txn->store->dbis[STORE_DIRECTORIES], &directories) != 0 ||
        directories.ms_entries > 0) {
        return store_table_clear_long(txn, table);
    }
    const int rc = store_staged_size_get(txn, &bytes);

    if (rc != STORE_OK) {
        return rc;
    }
    store_size_add(txn, table, -(int64_t)bytes);
    return store_work_add(txn, bytes); /* A large drop does not belong on the event loop. */
}

int store_table_clear(struct store_txn *txn, enum store_table table)
{
    assert(txn->write);
    assert(table > STORE_META && table < STORE_TABLE_COUNT);
    store_table_changes(txn, table);
    const int rc = store_table_release(txn, table);

    store_cached_cursor_close(txn, table);
    if (rc != STORE_OK) {
        return rc;
    }
    store_cache_clear(&txn->store->cache);
    return store_txn_error(txn, mdb_drop(txn->mdb_txn, txn->store->dbis[table], 0));
}

/* --- applied position and indexes --- */

int store_applied_get(struct store_txn *txn, uint64_t *term, uint64_t *index)
{
    struct slice value = SLICE_EMPTY;

    const int rc = store_get(txn, STORE_META, SLICE_LITERAL("applied"), &value);
    if (rc == STORE_ENOTFOUND) {
        *term = 0;
        *index = 0;
        return STORE_OK;
    }
    if (rc != 0) {
        return rc;
    }
    struct reader reader = reader_from(value);
    const uint64_t found_term = reader_u64(&reader);
    const uint64_t found_index = reader_u64(&reader);
    if (!reader_done(&reader)) {
        return STORE_ECORRUPT;
    }
    *term = found_term;
    *index = found_index;
    return STORE_OK;
}

int store_applied_set(struct store_txn *txn, uint64_t term, uint64_t index)
{
    const uint64_t numbers[] = {htole64(term), htole64(index)};
    const struct slice value = slice_from((const char *)numbers, sizeof(numbers));

    return store_put(txn, STORE_META, SLICE_LITERAL("applied"), value);
}

int store_index_get(struct store_txn *txn, struct slice name, uint64_t *index)
{
    return store_number_get(txn, STORE_INDEX, name, index);
}

int store_index_set(struct store_txn *txn, struct slice name, uint64_t index)
{
    const uint64_t value = htole64(index);
    int rc;

    const struct slice encoded = slice_from((const char *)&value, sizeof(value));

    if (name.size > 0 && slice_equal(name, store_last_index_name(txn))) {
        /* The work must equal that of a put, because servers group commands differently. */
        rc = store_work_add(txn, name.size + sizeof(value));
        if (rc == STORE_OK) {
            memcpy(txn->last_index.value, &value, sizeof(value));
            txn->last_index.unsaved = true;
            txn->tables_written |= UINT64_C(1) << STORE_INDEX;
            store_cache_set(&txn->store->cache, STORE_INDEX, name, &encoded);
        }
        return rc;
    }
    rc = store_put(txn, STORE_INDEX, name, encoded);
    if (rc == STORE_OK && name.size > 0 && name.size <= sizeof(txn->last_index.name)) {
        memcpy(txn->last_index.name, name.data, name.size);
        txn->last_index.name_size = name.size;
    }
    return rc;
}

void store_index_flush(struct store_txn *txn)
{
    if (txn->last_index.unsaved && txn->failure == 0) {
        const struct store_level level = store_level_table(txn->store, STORE_INDEX);

        txn->failure =
            store_level_put(txn, &level, store_last_index_name(txn), store_last_index_value(txn));
    }
    txn->last_index.name_size = 0;
    txn->last_index.unsaved = false;
}
