/* Scans the store's tables in key order. Visits and store_checksum are built on these scans.
 * store_internal.h explains how long keys are split into chunks and stored in directories. */

#include "kv/store_internal.h"

enum {
    STORE_SCAN_FRESH,     /* The cursor is at a record that has not been visited yet. */
    STORE_SCAN_VISITED,   /* The cursor is at the record that was visited last. */
    STORE_SCAN_EXHAUSTED, /* The current table or directory of long keys has no more records. */
    STORE_SCAN_OVER,
};

enum { STORE_VISIT_COUNT = 256 }; /* Number of records that a visit copies at a time. */

/* Returns a cursor, or NULL if the transaction has failed. */
static MDB_cursor *store_cursor_open(struct store_txn *txn, size_t dbi_index)
{
    MDB_cursor *cursor = NULL;

    if (!store_ok(txn)) {
        return NULL;
    }
    assert(txn->mdb_txn != NULL);
    if (txn->cursors == NULL || txn->cursors->at[dbi_index] == NULL) {
        store_lmdb_ok(txn, mdb_cursor_open(txn->mdb_txn, txn->store->dbis[dbi_index], &cursor));
    } else if (store_lmdb_ok(txn, mdb_cursor_renew(txn->mdb_txn, txn->cursors->at[dbi_index]))) {
        cursor = txn->cursors->at[dbi_index];
        txn->cursors->at[dbi_index] = NULL;
    }
    return cursor;
}

static void store_cursor_close(struct store_txn *txn, size_t dbi_index, void *cursor)
{
    if (cursor == NULL) {
        return;
    }
    if (txn->cursors != NULL && txn->cursors->at[dbi_index] == NULL) {
        txn->cursors->at[dbi_index] = cursor;
    } else {
        mdb_cursor_close(cursor);
    }
}

static size_t store_scan_depth(const struct store_scan *scan)
{
    return scan->directories.size / sizeof(uint64_t);
}

/* Returns the table that is being scanned if `depth` is 0. Otherwise returns the directory of long
 * keys that the scan has entered at that depth. */
static struct store_level store_scan_level(const struct store_scan *scan, size_t depth)
{
    uint64_t id;

    assert(depth <= store_scan_depth(scan));
    if (depth == 0) {
        return store_level_table(scan->txn->store, scan->table);
    }
    memcpy(&id, scan->directories.data + (depth - 1) * sizeof(id), sizeof(id));
    return store_level_directory(scan->txn->store, id);
}

/* Enters the directory `id`, to which the key chunk `chunk` points. Returns store_ok. */
static bool store_scan_enter(struct store_scan *scan, struct slice chunk, uint64_t id)
{
    assert(scan->key.size == store_scan_depth(scan) * STORE_KEY_INLINE_BYTES);
    assert(chunk.size == STORE_KEY_INLINE_BYTES);
    buffer_append_slice(&scan->key, chunk);
    buffer_append(&scan->directories, &id, sizeof(id));
    if (scan->cursor_long == NULL) {
        scan->cursor_long = store_cursor_open(scan->txn, STORE_DIRECTORIES);
    }
    return store_require_memory(scan->txn, !scan->key.failed && !scan->directories.failed);
}

/* Moves the cursor to the first record at or after the key chunk `chunk`, within the table or
 * directory that the scan is currently in. Returns true, and the record's value, if the record has
 * exactly that chunk. */
static bool store_scan_seek(struct store_scan *scan, struct slice chunk, struct slice *value)
{
    const size_t depth = store_scan_depth(scan);
    const struct store_level level = store_scan_level(scan, depth);
    MDB_cursor *cursor = depth == 0 ? scan->cursor : scan->cursor_long;
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, &level, chunk);
    MDB_val mdb_value;
    struct slice found;

    if (!store_lmdb_ok(scan->txn, mdb_cursor_get(cursor, &mdb_key, &mdb_value, MDB_SET_RANGE)) ||
        !store_key_split(&level, &mdb_key, &found)) {
        scan->position = STORE_SCAN_EXHAUSTED;
        return false;
    }
    scan->position = STORE_SCAN_FRESH;
    *value = slice_from(mdb_value.mv_data, mdb_value.mv_size);
    return slice_equal(found, chunk);
}

/* Handles a scan prefix that is at least one key chunk long. Each full chunk of the prefix names a
 * directory of long keys, and the function descends into these directories. The scan never leaves
 * them. Returns false if one does not exist. */
static bool store_scan_enter_prefix(struct store_scan *scan)
{
    struct slice rest = scan->prefix;

    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        struct store_level level = store_scan_level(scan, store_scan_depth(scan));

        if (!store_level_enter(scan->txn, &level, store_chunk(rest)) ||
            !store_scan_enter(scan, store_chunk(rest), level.id)) {
            return false;
        }
        rest = store_rest(rest);
    }
    scan->floor = store_scan_depth(scan);
    return true;
}

/* Positions the scan at the first key at or after a start key. `rest` is the start key without the
 * leading chunks whose directories the scan has already entered. */
static void store_scan_seek_rest(struct store_scan *scan, struct slice rest)
{
    struct slice value;

    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        /* If no stored key continues with this chunk, the cursor is already past the start key. */
        if (!store_scan_seek(scan, store_chunk(rest), &value) ||
            !store_scan_enter(scan, store_chunk(rest), store_number_decode(scan->txn, value))) {
            return;
        }
        rest = store_rest(rest);
    }
    store_scan_seek(scan, rest, &value);
}

void store_scan_from(struct store_scan *scan, struct store_txn *txn, enum store_table table,
                     struct slice prefix, struct slice from)
{
    *scan = (struct store_scan){
        .txn = txn, .table = table, .prefix = prefix, .position = STORE_SCAN_OVER};
    if (table == STORE_INDEX) {
        store_index_flush(txn);
    } else if (table == STORE_DERIVED) {
        store_require(txn, txn->store->options.derive != NULL);
    }
    scan->cursor = store_cursor_open(txn, table);
    if (scan->cursor == NULL || !store_scan_enter_prefix(scan)) {
        return;
    }
    const size_t entered_bytes = scan->floor * STORE_KEY_INLINE_BYTES;

    assert(slice_starts_with(from, prefix));
    store_scan_seek_rest(scan, slice_from(from.data + entered_bytes, from.size - entered_bytes));
}

void store_scan_begin(struct store_scan *scan, struct store_txn *txn, enum store_table table,
                      struct slice prefix)
{
    store_scan_from(scan, txn, table, prefix, prefix);
}

/* Leaves the directory of long keys that the scan has finished, so that it continues in the
 * enclosing directory or table. That may end the scan. */
static void store_scan_leave(struct store_scan *scan)
{
    const size_t depth = store_scan_depth(scan);
    struct slice value;

    if (depth == scan->floor) {
        scan->position = STORE_SCAN_OVER;
        return;
    }
    scan->directories.size -= sizeof(uint64_t);
    scan->key.size = (depth - 1) * STORE_KEY_INLINE_BYTES;

    /* The table's cursor is still at the record that points to the directory just left. All
     * directories share the other cursor, so move that one back. The record's key chunk was cut
     * from scan->key above, but its bytes are still in the buffer. */
    if (depth > 1) {
        const struct slice chunk =
            slice_from(scan->key.data + scan->key.size, STORE_KEY_INLINE_BYTES);

        store_require(scan->txn, store_scan_seek(scan, chunk, &value));
    }
    scan->position = STORE_SCAN_VISITED;
}

/* Returns true if the key chunk `chunk`, found at `depth`, matches the scan's prefix. The prefix
 * ends at depth scan->floor, so deeper chunks always match. */
static bool store_scan_within(const struct store_scan *scan, size_t depth, struct slice chunk)
{
    const size_t entered_bytes = scan->floor * STORE_KEY_INLINE_BYTES;

    if (depth > scan->floor) {
        return true;
    }
    return slice_starts_with(
        chunk, slice_from(scan->prefix.data + entered_bytes, scan->prefix.size - entered_bytes));
}

/* LMDB places the records of a page in the order of their insertion, so a long scan would wait for
 * the memory of one record after another. This function requests the block around `record` at once.
 */
static void store_scan_prefetch(struct store_scan *scan, const char *record)
{
    enum { LONG_SCAN_STEPS = 1024, BLOCK_BYTES = 4096, CACHE_LINE_BYTES = 64 };
    const char *block = record - (uintptr_t)record % BLOCK_BYTES;

    if (++scan->steps > LONG_SCAN_STEPS && (uintptr_t)block != scan->prefetched) {
        scan->prefetched = (uintptr_t)block;
        for (size_t at = BLOCK_BYTES; at > 0; at -= CACHE_LINE_BYTES) {
            __builtin_prefetch(block + at - 1);
        }
    }
}

/* Reads the next record of the table or directory that the scan is currently in. The record holds
 * either a value or the ID of a nested directory of long keys. Returns false if no further record
 * there matches the prefix. */
static bool store_scan_step(struct store_scan *scan, size_t depth, struct slice *chunk,
                            struct slice *value)
{
    const struct store_level level = store_scan_level(scan, depth);
    MDB_cursor *cursor = depth == 0 ? scan->cursor : scan->cursor_long;
    const MDB_cursor_op move = scan->position == STORE_SCAN_FRESH ? MDB_GET_CURRENT : MDB_NEXT;
    MDB_val mdb_key;
    MDB_val mdb_value;

    if (scan->position == STORE_SCAN_EXHAUSTED ||
        !store_lmdb_ok(scan->txn, mdb_cursor_get(cursor, &mdb_key, &mdb_value, move)) ||
        !store_key_split(&level, &mdb_key, chunk) || !store_scan_within(scan, depth, *chunk)) {
        return false;
    }
    scan->position = STORE_SCAN_VISITED;
    store_scan_prefetch(scan, mdb_key.mv_data);
    *value = slice_from(mdb_value.mv_data, mdb_value.mv_size);
    return store_require(scan->txn, chunk->size <= STORE_KEY_INLINE_BYTES);
}

bool store_scan_next(struct store_scan *scan, struct slice *key, struct slice *value)
{
    while (scan->position != STORE_SCAN_OVER && store_ok(scan->txn)) {
        const size_t depth = store_scan_depth(scan);
        struct slice chunk = SLICE_EMPTY;
        struct slice found = SLICE_EMPTY;

        /* Keep only the chunks of the directories entered so far. */
        scan->key.size = depth * STORE_KEY_INLINE_BYTES;
        if (!store_scan_step(scan, depth, &chunk, &found)) {
            store_scan_leave(scan);
        } else if (chunk.size < STORE_KEY_INLINE_BYTES) {
            if (depth > 0) {
                buffer_append_slice(&scan->key, chunk);
                chunk = store_bytes(scan->txn, &scan->key);
            }
            *key = chunk;
            *value = found;
            return store_work_add(scan->txn, chunk.size + found.size);
        } else if (store_scan_enter(scan, chunk, store_number_decode(scan->txn, found))) {
            store_scan_seek(scan, SLICE_EMPTY, &found);
        }
    }
    return false;
}

void store_scan_end(struct store_scan *scan)
{
    if (scan->txn == NULL) {
        return;
    }
    store_cursor_close(scan->txn, scan->table, scan->cursor);
    store_cursor_close(scan->txn, STORE_DIRECTORIES, scan->cursor_long);
    buffer_deinit(&scan->key);
    buffer_deinit(&scan->directories);
    *scan = (struct store_scan){.position = STORE_SCAN_OVER};
}

void store_key_after(struct buffer *out, struct slice key)
{
    buffer_clear(out);
    buffer_append_slice(out, key);
    buffer_append_char(out, '\0');
}

bool store_has_prefix(struct store_txn *txn, enum store_table table, struct slice prefix)
{
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, table, prefix);
    const bool found = store_scan_next(&scan, &key, &value);

    store_scan_end(&scan);
    return found;
}

/* --- visits --- */

void store_visit_from(struct store_visit *visit, struct store_txn *txn, enum store_table table,
                      struct slice prefix, struct slice from)
{
    *visit = (struct store_visit){.txn = txn, .table = table, .prefix = prefix, .more = true};
    buffer_append_slice(&visit->from, from);
}

void store_visit_begin(struct store_visit *visit, struct store_txn *txn, enum store_table table,
                       struct slice prefix)
{
    store_visit_from(visit, txn, table, prefix, prefix);
}

/* Copies the next batch of records. */
static void store_visit_copy(struct store_visit *visit)
{
    struct store_txn *txn = visit->txn;
    struct store_scan scan;
    struct slice key = SLICE_EMPTY;
    struct slice value;
    size_t count = 0;

    buffer_clear(&visit->batch);
    store_scan_from(&scan, txn, visit->table, visit->prefix, store_bytes(txn, &visit->from));
    while (count < STORE_VISIT_COUNT && store_scan_next(&scan, &key, &value)) {
        buffer_put_string(&visit->batch, key);
        buffer_put_string(&visit->batch, value);
        count++;
    }
    visit->more = count == STORE_VISIT_COUNT;
    if (visit->more) {
        store_key_after(&visit->from, key);
    }
    store_scan_end(&scan);
    visit->rest = reader_from(store_bytes(txn, &visit->batch));
}

bool store_visit_next(struct store_visit *visit, struct slice *key, struct slice *value)
{
    if (visit->rest.at == visit->rest.end && visit->more) {
        store_visit_copy(visit);
    }
    if (visit->rest.at == visit->rest.end || !store_ok(visit->txn)) {
        return false;
    }
    *key = reader_string(&visit->rest);
    *value = reader_string(&visit->rest);
    assert(!visit->rest.failed);
    return true;
}

void store_visit_end(struct store_visit *visit)
{
    buffer_deinit(&visit->from);
    buffer_deinit(&visit->batch);
}

/* --- checksum --- */

static uint64_t store_checksum_word(uint64_t sum, uint64_t word)
{
    /* The odd multiplier mixes each word into the high bits, and the shift mixes those back into
     * the low bits. */
    sum = (sum ^ word) * UINT64_C(0x9e3779b97f4a7c15);
    return sum ^ sum >> 29;
}

static uint64_t store_checksum_slice(uint64_t sum, struct slice bytes)
{
    struct reader reader = reader_from(bytes);

    sum = store_checksum_word(sum, bytes.size);
    while (reader.end - reader.at >= (ptrdiff_t)sizeof(uint64_t)) {
        sum = store_checksum_word(sum, reader_u64(&reader));
    }
    uint64_t tail = 0;
    while (reader.at < reader.end) {
        tail = tail << 8 | reader_u8(&reader);
    }
    return store_checksum_word(sum, tail);
}

uint64_t store_checksum(struct store_txn *txn)
{
    uint64_t sum = 0;

    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        /* A table that a release adds leaves the checksum of an older state as it is. */
        if (table <= STORE_CLAIM || store_table_count(txn, table) > 0) {
            sum = store_checksum_word(sum, (uint64_t)table);
        }
        store_scan_begin(&scan, txn, table, SLICE_EMPTY);
        while (store_scan_next(&scan, &key, &value)) {
            sum = store_checksum_slice(sum, key);
            sum = store_checksum_slice(sum, value);
        }
        store_scan_end(&scan);
    }
    return store_ok(txn) ? sum : 0;
}
