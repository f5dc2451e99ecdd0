/* Reading, writing and deleting single records, and enforcing the store's size limit.
 * store_internal.h explains how long keys are split into directories. */

#include "kv/store_internal.h"

#include <stdlib.h>

/* LMDB's overhead per record: node header, pointer and alignment. */
enum { STORE_LMDB_RECORD_BYTES = 16 };

/* --- records --- */

struct store_level store_level_table(const struct store *store, enum store_table table)
{
    assert(table <= STORE_DERIVED);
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

uint64_t store_number_decode(struct store_txn *txn, struct slice value)
{
    struct reader reader = reader_from(value);
    const uint64_t number = reader_u64(&reader);

    if (!store_require(txn, reader_done(&reader))) {
        return 0;
    }
    return number;
}

/* Returns the write transaction's cached cursor for the level's table, and opens it if necessary.
 * The cursor is cached because most writes replace the record that was just read, and a cursor that
 * is still on that record saves a second B-tree search. LMDB frees the cursor with the transaction.
 * Returns NULL if the transaction has failed. */
static MDB_cursor *store_cached_cursor(struct store_txn *txn, const struct store_level *level)
{
    MDB_cursor *cursor = txn->cached_cursors[level->table];

    if (!store_ok(txn)) {
        return NULL;
    }
    assert(txn->mdb_txn != NULL);
    if (cursor == NULL && store_lmdb_ok(txn, mdb_cursor_open(txn->mdb_txn, level->dbi, &cursor))) {
        txn->cached_cursors[level->table] = cursor;
    }
    return cursor;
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
    if (txn->write && !level->directory && store_ok(txn)) {
        store_cache_set(&txn->store->cache, level->table, chunk, value);
    }
}

static bool store_level_find(struct store_txn *txn, const struct store_level *level,
                             struct slice chunk, struct slice *value)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, level, chunk);
    MDB_val mdb_value;
    bool found;

    if (txn->write) {
        MDB_cursor *cursor = store_cached_cursor(txn, level);

        found = cursor != NULL &&
                store_lmdb_ok(txn, mdb_cursor_get(cursor, &mdb_key, &mdb_value, MDB_SET));
    } else {
        assert(txn->mdb_txn != NULL || !store_ok(txn));
        found = store_ok(txn) &&
                store_lmdb_ok(txn, mdb_get(txn->mdb_txn, level->dbi, &mdb_key, &mdb_value));
    }
    if (!found) {
        store_level_remember(txn, level, chunk, NULL);
        return false;
    }
    *value = slice_from(mdb_value.mv_data, mdb_value.mv_size);
    store_level_remember(txn, level, chunk, value);
    return true;
}

/* Stores a record whose value is `head` followed by `tail`. `flags` may be MDB_APPEND, if the key
 * is likely to sort after all others. */
static void store_level_put_parts(struct store_txn *txn, const struct store_level *level,
                                  struct slice chunk, struct slice head, struct slice tail,
                                  unsigned flags)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, level, chunk);
    MDB_val mdb_value = {head.size + tail.size, NULL};
    MDB_cursor *cursor = store_cached_cursor(txn, level);

    if (cursor == NULL) {
        return;
    }
    int rc = mdb_cursor_put(cursor, &mdb_key, &mdb_value, flags | MDB_RESERVE);

    if (rc == MDB_KEYEXIST) {
        rc = mdb_cursor_put(cursor, &mdb_key, &mdb_value, MDB_RESERVE);
    }
    if (rc != 0) {
        store_fail(txn, store_error_from(rc));
        return;
    }
    if (head.size > 0) {
        memcpy(mdb_value.mv_data, head.data, head.size);
    }
    if (tail.size > 0) {
        memcpy((char *)mdb_value.mv_data + head.size, tail.data, tail.size);
    }
    const struct slice value = slice_from(mdb_value.mv_data, mdb_value.mv_size);

    store_level_remember(txn, level, chunk, &value);
    if (level->table == STORE_KV) {
        store_count_page(txn, cursor);
    }
}

static void store_level_put(struct store_txn *txn, const struct store_level *level,
                            struct slice chunk, struct slice value)
{
    store_level_put_parts(txn, level, chunk, value, SLICE_EMPTY, 0);
}

/* Deletes a record, which must exist. */
static void store_level_delete(struct store_txn *txn, const struct store_level *level,
                               struct slice chunk)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, level, chunk);

    if (!store_ok(txn)) {
        return;
    }
    /* The delete may free the page that the cursor is on. */
    store_cached_cursor_close(txn, level->table);
    store_level_remember(txn, level, chunk, NULL);
    store_require(txn, store_lmdb_ok(txn, mdb_del(txn->mdb_txn, level->dbi, &mdb_key, NULL)));
}

bool store_level_enter(struct store_txn *txn, struct store_level *level, struct slice chunk)
{
    struct slice value;

    assert(chunk.size == STORE_KEY_INLINE_BYTES);
    if (!store_level_find(txn, level, chunk, &value)) {
        return false;
    }
    *level = store_level_directory(txn->store, store_number_decode(txn, value));
    return store_ok(txn);
}

static struct slice store_last_index_name(const struct store_txn *txn)
{
    return slice_from(txn->last_index.name, txn->last_index.name_size);
}

static struct slice store_last_index_value(const struct store_txn *txn)
{
    return slice_from(txn->last_index.value, sizeof(txn->last_index.value));
}

/* Like store_find, but counts no work. */
static bool store_lookup(struct store_txn *txn, enum store_table table, struct slice key,
                         struct slice *value)
{
    struct store_level level = store_level_table(txn->store, table);
    struct slice rest = key;

    if (table == STORE_INDEX && txn->last_index.unsaved &&
        slice_equal(key, store_last_index_name(txn))) {
        *value = store_last_index_value(txn);
        return true;
    }
    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        if (!store_level_enter(txn, &level, store_chunk(rest))) {
            return false;
        }
        rest = store_rest(rest);
    }
    return store_level_find(txn, &level, rest, value);
}

bool store_find(struct store_txn *txn, enum store_table table, struct slice key,
                struct slice *value)
{
    struct slice record = SLICE_EMPTY;
    const bool found = store_lookup(txn, table, key, &record);

    if (!store_work_add(txn, key.size + record.size) || !found) {
        return false;
    }
    *value = record;
    return true;
}

bool store_has(struct store_txn *txn, enum store_table table, struct slice key)
{
    struct slice value;

    return store_find(txn, table, key, &value);
}

/* Returns what the cache knows about a record, or NULL. */
static const struct store_cached *store_recall(struct store_txn *txn, enum store_table table,
                                               struct slice key)
{
    return txn->write && store_ok(txn) ? store_cache_find(&txn->store->cache, table, key) : NULL;
}

bool store_find_small(struct store_txn *txn, enum store_table table, struct slice key,
                      struct slice *value)
{
    const struct store_cached *cached = store_recall(txn, table, key);

    if (cached == NULL || cached->value_size > STORE_CACHE_VALUE_BYTES_MAX) {
        return store_find(txn, table, key, value);
    }
    if (!store_work_add(txn, key.size + cached->value_size) || !cached->exists) {
        return false;
    }
    *value = slice_from(cached->value, cached->value_size);
    return true;
}

/* Reads a record that holds a number. A missing record counts as 0. */
static uint64_t store_number_get(struct store_txn *txn, enum store_table table, struct slice name)
{
    struct slice value;

    if (!store_find_small(txn, table, name, &value)) {
        return 0;
    }
    return store_number_decode(txn, value);
}

/* --- counters in STORE_META --- */

static void store_meta_number_set(struct store_txn *txn, struct slice name, uint64_t number)
{
    const struct store_level meta = store_level_table(txn->store, STORE_META);
    const uint64_t value = htole64(number);

    store_level_put(txn, &meta, name, slice_from((const char *)&value, sizeof(value)));
}

/* Returns the value that a counter has after a change that is not saved yet. */
static uint64_t store_counter_get(struct store_txn *txn, struct slice name, int64_t change)
{
    const uint64_t saved = store_number_get(txn, STORE_META, name);

    if (!store_ok(txn)) {
        return 0;
    }
    return saved + (uint64_t)change;
}

static void store_counter_add(struct store_txn *txn, struct slice name, int64_t change)
{
    if (change != 0) {
        store_meta_number_set(txn, name, store_counter_get(txn, name, change));
    }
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

static void store_surplus_add(struct store_txn *txn, enum store_table table, int64_t change)
{
    char text[2];

    store_counter_add(txn, store_surplus_name(table, text), change);
}

/* Creates and returns a directory, which groups the long keys that share the chunk `chunk`. It
 * allocates a new directory ID and stores that ID at `level` under `chunk`. */
static struct store_level store_directory_make(struct store_txn *txn,
                                               const struct store_level *level, struct slice chunk)
{
    const struct slice name = SLICE_LITERAL("folder-id-last");
    const uint64_t id = store_counter_get(txn, name, 1);
    const uint64_t value = htole64(id);

    store_meta_number_set(txn, name, id);
    store_level_put(txn, level, chunk, slice_from((const char *)&value, sizeof(value)));
    return store_level_directory(txn->store, id);
}

/* The counter of the long keys that have been put into STORE_STAGED since it was last cleared. */
#define STORE_STAGED_LONG_NAME SLICE_LITERAL("staged-long")

static void store_put_long(struct store_txn *txn, enum store_table table, struct slice key,
                           struct slice head, struct slice tail)
{
    struct store_level level = store_level_table(txn->store, table);
    struct slice rest = key;
    struct slice previous;
    int64_t surplus = 0;

    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        if (!store_level_enter(txn, &level, store_chunk(rest))) {
            surplus -= level.directory ? 0 : 1;
            level = store_directory_make(txn, &level, store_chunk(rest));
        }
        rest = store_rest(rest);
    }
    if (!store_level_find(txn, &level, rest, &previous)) {
        surplus++;
    }
    store_level_put_parts(txn, &level, rest, head, tail, 0);
    store_surplus_add(txn, table, surplus);
    if (table == STORE_STAGED) {
        store_counter_add(txn, STORE_STAGED_LONG_NAME, 1);
    }
}

static bool store_directory_has_records(struct store_txn *txn, const struct store_level *directory)
{
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, directory, SLICE_EMPTY);
    MDB_val mdb_value;
    MDB_cursor *cursor = store_cached_cursor(txn, directory);
    struct slice chunk;

    return cursor != NULL &&
           store_lmdb_ok(txn, mdb_cursor_get(cursor, &mdb_key, &mdb_value, MDB_SET_RANGE)) &&
           store_key_split(directory, &mdb_key, &chunk);
}

/* Deletes a long key, which must exist, and then the directories on its path that are now empty,
 * innermost first. */
static void store_delete_long(struct store_txn *txn, enum store_table table, struct slice key)
{
    size_t depth = key.size / STORE_KEY_INLINE_BYTES;
    struct store_level *path = calloc(depth + 1, sizeof(*path));
    struct slice rest = key;

    if (path == NULL) {
        store_fail(txn, STORE_ENOMEM);
        return;
    }
    path[0] = store_level_table(txn->store, table);
    for (size_t i = 1; i <= depth; i++) {
        path[i] = path[i - 1];
        store_require(txn, store_level_enter(txn, &path[i], store_chunk(rest)));
        rest = store_rest(rest);
    }
    store_level_delete(txn, &path[depth], rest);
    while (depth > 0 && !store_directory_has_records(txn, &path[depth])) {
        depth--;
        store_level_delete(
            txn, &path[depth],
            slice_from(key.data + depth * STORE_KEY_INLINE_BYTES, STORE_KEY_INLINE_BYTES));
    }
    free(path);
    /* At depth 0, the table's pointer has gone with the key, so the surplus stays the same. */
    if (depth > 0) {
        store_surplus_add(txn, table, -1);
    }
}

/* --- the logical size --- */

#define STORE_SIZE_NAME SLICE_LITERAL("size")
#define STORE_STAGED_SIZE_NAME SLICE_LITERAL("staged-size")

static bool store_table_limits_itself(enum store_table table)
{
    return table == STORE_JOURNAL || table == STORE_SEQUENCE || table == STORE_KEY_HISTORY ||
           table == STORE_KEY_HISTORY_SIZE;
}

/* Returns what a record adds to the logical size. The state machine depends on this formula, so it
 * must not change without a new feature level. */
static int64_t store_record_size(enum store_table table, struct slice key, size_t value_bytes)
{
    if (table == STORE_META || store_table_limits_itself(table)) {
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

uint64_t store_size_get(struct store_txn *txn)
{
    return store_counter_get(txn, STORE_SIZE_NAME, txn->growth_bytes);
}

uint64_t store_staged_size_get(struct store_txn *txn)
{
    return store_counter_get(txn, STORE_STAGED_SIZE_NAME, txn->staged_growth_bytes);
}

void store_size_save(struct store_txn *txn)
{
    store_counter_add(txn, STORE_SIZE_NAME, txn->growth_bytes);
    store_counter_add(txn, STORE_STAGED_SIZE_NAME, txn->staged_growth_bytes);
}

/* Subtracts the record that is about to be replaced or deleted from the logical size. Returns false
 * if there is none. */
static bool store_size_release(struct store_txn *txn, enum store_table table, struct slice key)
{
    const struct store_cached *cached = store_recall(txn, table, key);
    struct slice previous = SLICE_EMPTY;
    bool exists;

    if (cached != NULL) {
        previous.size = cached->value_size;
        exists = cached->exists;
    } else {
        exists = store_lookup(txn, table, key, &previous);
    }
    if (exists) {
        store_size_add(txn, table, -store_record_size(table, key, previous.size));
    }
    return exists;
}

/* --- writing --- */

/* Stores a record with a key of any size. `flags` are as for store_level_put_parts. */
static void store_record_put(struct store_txn *txn, enum store_table table, struct slice key,
                             struct slice head, struct slice tail, unsigned flags)
{
    const struct store_level level = store_level_table(txn->store, table);

    if (key.size >= STORE_KEY_INLINE_BYTES) {
        store_put_long(txn, table, key, head, tail);
    } else {
        store_level_put_parts(txn, &level, key, head, tail, flags);
    }
}

/* Deletes a record, which must exist, with a key of any size. */
static void store_record_delete(struct store_txn *txn, enum store_table table, struct slice key)
{
    const struct store_level level = store_level_table(txn->store, table);

    if (key.size >= STORE_KEY_INLINE_BYTES) {
        store_delete_long(txn, table, key);
    } else {
        store_level_delete(txn, &level, key);
    }
}

/* Adds `change` to the number of records that have the derived key. Ignores an empty key. */
static void store_derived_add(struct store_txn *txn, struct slice key, int64_t change)
{
    if (key.size == 0) {
        return;
    }
    const uint64_t count = htole64(store_number_get(txn, STORE_DERIVED, key) + (uint64_t)change);

    if (count == 0) {
        store_record_delete(txn, STORE_DERIVED, key);
    } else {
        store_record_put(txn, STORE_DERIVED, key, slice_from((const char *)&count, sizeof(count)),
                         SLICE_EMPTY, 0);
    }
}

bool store_derives(const struct store_txn *txn, enum store_table table)
{
    assert(table < STORE_TABLE_COUNT);
    return txn->store->options.derive != NULL && txn->store->options.derive[table] != NULL;
}

/* Updates STORE_DERIVED before a record gets `value`, which is NULL for a deletion. */
static void store_derive(struct store_txn *txn, enum store_table table, struct slice key,
                         const struct slice *value)
{
    if (!store_derives(txn, table)) {
        return;
    }
    store_derive_fn *const derive = txn->store->options.derive[table];
    struct buffer before = {0}, after = {0};
    struct slice previous;

    if (store_lookup(txn, table, key, &previous)) {
        derive(&before, key, previous);
    }
    if (value != NULL) {
        derive(&after, key, *value);
    }
    struct reader old_keys = reader_from(store_bytes(txn, &before));
    struct reader new_keys = reader_from(store_bytes(txn, &after));

    while (store_ok(txn) && !(reader_done(&old_keys) && reader_done(&new_keys))) {
        struct slice old_key = SLICE_EMPTY, new_key = SLICE_EMPTY;

        strings_next(&old_keys, &old_key);
        strings_next(&new_keys, &new_key);
        if (!slice_equal(old_key, new_key)) {
            store_derived_add(txn, new_key, 1);
            store_derived_add(txn, old_key, -1);
        }
    }
    buffer_deinit(&before);
    buffer_deinit(&after);
}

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
           table == STORE_LOCK_DELAY || table == STORE_PRIMARY || table == STORE_CLAIM ||
           store_table_limits_itself(table);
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

/* Adds a put to txn->used_bytes, and returns false if the size limit of the store forbids it. Above
 * the limit, only two kinds of put are allowed: replacing a value with one that is no larger, and
 * writing to a table that deletions need. */
static bool store_put_reserve(struct store_txn *txn, enum store_table table, struct slice key,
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
    txn->used_bytes += record_bytes;
    return txn->used_bytes <= store->options.bytes_max || store_table_is_bookkeeping(table) ||
           (store_find(txn, table, key, &previous) && previous.size >= value_bytes);
}

void store_put(struct store_txn *txn, enum store_table table, struct slice key, struct slice value)
{
    store_put_parts(txn, table, key, value, SLICE_EMPTY);
}

void store_put_buffer(struct store_txn *txn, enum store_table table, struct slice key,
                      struct buffer *value)
{
    store_put(txn, table, key, store_bytes(txn, value));
    buffer_deinit(value);
}

void store_put_parts(struct store_txn *txn, enum store_table table, struct slice key,
                     struct slice head, struct slice tail)
{
    const size_t value_bytes = head.size + tail.size;

    assert(txn->write);
    assert(tail.size == 0 || table == STORE_KV || table == STORE_STAGED); /* See store_derive. */
    store_table_changes(txn, table);
    if (!store_work_add(txn, key.size + value_bytes)) {
        return;
    }
    if (!txn->store->options.unlimited && !store_put_reserve(txn, table, key, value_bytes)) {
        store_fail(txn, STORE_EFULL);
        return;
    }
    store_derive(txn, table, key, &head);
    const bool replaces = store_size_release(txn, table, key);
    /* A restore stages most records in key order, and appending fills the pages completely. */
    const bool appends = table == STORE_STAGED || (txn->ascending && !replaces);

    store_size_add(txn, table, store_record_size(table, key, value_bytes));
    store_record_put(txn, table, key, head, tail, appends ? MDB_APPEND : 0);
}

void store_append(struct store_txn *txn, enum store_table table, struct slice key,
                  struct slice value)
{
    assert(txn->write);
    store_derive(txn, table, key, &value);
    store_size_add(txn, table, store_record_size(table, key, value.size));
    store_record_put(txn, table, key, value, SLICE_EMPTY, MDB_APPEND);
}

bool store_delete(struct store_txn *txn, enum store_table table, struct slice key)
{
    assert(txn->write);
    store_table_changes(txn, table);
    if (!store_work_add(txn, key.size) || !store_size_release(txn, table, key)) {
        return false;
    }
    store_derive(txn, table, key, NULL);
    store_record_delete(txn, table, key);
    return store_ok(txn);
}

uint64_t store_table_count(struct store_txn *txn, enum store_table table)
{
    const struct store_level level = store_level_table(txn->store, table);
    char text[2];
    const uint64_t surplus = store_number_get(txn, STORE_META, store_surplus_name(table, text));
    MDB_stat stat;

    if (!store_ok(txn) || !store_lmdb_ok(txn, mdb_stat(txn->mdb_txn, level.dbi, &stat))) {
        return 0;
    }
    return stat.ms_entries + surplus;
}

/* Deletes a table's long keys one by one. Dropping the table would not remove them, because their
 * later chunks are in a separate LMDB database that all tables share. Long keys are rare, so this
 * is cheap enough. Also subtracts the other records from the logical size and the derived keys. */
static void store_table_clear_long(struct store_txn *txn, enum store_table table)
{
    struct buffer long_key = {0};
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, table, SLICE_EMPTY);
    while (store_scan_next(&scan, &key, &value)) {
        if (key.size < STORE_KEY_INLINE_BYTES) {
            store_size_add(txn, table, -store_record_size(table, key, value.size));
            store_derive(txn, table, key, NULL);
            continue;
        }
        buffer_clear(&long_key);
        buffer_append_slice(&long_key, key);
        store_scan_end(&scan);
        store_delete(txn, table, store_bytes(txn, &long_key));
        store_scan_from(&scan, txn, table, SLICE_EMPTY, buffer_slice(&long_key));
    }
    store_scan_end(&scan);
    buffer_deinit(&long_key);
}

void store_table_clear(struct store_txn *txn, enum store_table table)
{
    assert(txn->write);
    assert(table > STORE_META && table < STORE_TABLE_COUNT);
    store_table_changes(txn, table);

    /* Reads wait while a restore drops its records, so that case avoids the scan if there are no
     * long keys among them. */
    if (table == STORE_STAGED && store_number_get(txn, STORE_META, STORE_STAGED_LONG_NAME) == 0) {
        const uint64_t bytes = store_staged_size_get(txn);

        store_size_add(txn, table, -(int64_t)bytes);
        store_work_add(txn, bytes); /* A large drop does not belong on the event loop. */
    } else {
        store_table_clear_long(txn, table);
    }
    if (table == STORE_STAGED) {
        store_delete(txn, STORE_META, STORE_STAGED_LONG_NAME);
    }
    if (store_ok(txn)) {
        store_cached_cursor_close(txn, table);
        store_cache_clear(&txn->store->cache);
        store_lmdb_ok(txn, mdb_drop(txn->mdb_txn, txn->store->dbis[table], 0));
    }
}

/* --- applied position and indexes --- */

void store_applied_get(struct store_txn *txn, uint64_t *term, uint64_t *index)
{
    struct slice value = SLICE_EMPTY;
    const bool found = store_find(txn, STORE_META, SLICE_LITERAL("applied"), &value);
    struct reader reader = reader_from(value);

    *term = reader_u64(&reader);
    *index = reader_u64(&reader);
    if (!found || !store_require(txn, reader_done(&reader))) {
        *term = *index = 0;
    }
}

void store_applied_set(struct store_txn *txn, uint64_t term, uint64_t index)
{
    const uint64_t numbers[] = {htole64(term), htole64(index)};
    const struct slice value = slice_from((const char *)numbers, sizeof(numbers));

    store_put(txn, STORE_META, SLICE_LITERAL("applied"), value);
}

uint64_t store_index_get(struct store_txn *txn, struct slice name)
{
    return store_number_get(txn, STORE_INDEX, name);
}

void store_index_set(struct store_txn *txn, struct slice name, uint64_t index)
{
    const uint64_t value = htole64(index);
    const struct slice encoded = slice_from((const char *)&value, sizeof(value));

    if (name.size > 0 && slice_equal(name, store_last_index_name(txn))) {
        /* The work must equal that of a put, because servers group commands differently. */
        if (store_work_add(txn, name.size + sizeof(value))) {
            memcpy(txn->last_index.value, &value, sizeof(value));
            txn->last_index.unsaved = true;
            txn->tables_written |= UINT64_C(1) << STORE_INDEX;
            store_cache_set(&txn->store->cache, STORE_INDEX, name, &encoded);
        }
        return;
    }
    store_put(txn, STORE_INDEX, name, encoded);
    if (name.size > 0 && name.size <= sizeof(txn->last_index.name)) {
        memcpy(txn->last_index.name, name.data, name.size);
        txn->last_index.name_size = name.size;
    }
}

void store_index_flush(struct store_txn *txn)
{
    if (txn->last_index.unsaved) {
        const struct store_level level = store_level_table(txn->store, STORE_INDEX);

        store_level_put(txn, &level, store_last_index_name(txn), store_last_index_value(txn));
    }
    txn->last_index.name_size = 0;
    txn->last_index.unsaved = false;
}
