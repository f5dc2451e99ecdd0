/* Scans the store's tables in key order. store_visit and store_checksum are built on these scans.
 * store_internal.h explains how long keys are split into chunks and stored in directories. */

#include "kv/store_internal.h"

enum {
    STORE_SCAN_FRESH,     /* The cursor is at a record that has not been visited yet. */
    STORE_SCAN_VISITED,   /* The cursor is at the record that was visited last. */
    STORE_SCAN_EXHAUSTED, /* The current table or directory of long keys has no more records. */
    STORE_SCAN_OVER,
};

enum { STORE_VISIT_COUNT = 256 }; /* Number of records that store_visit copies at a time. */

static int store_cursor_open(struct store_txn *txn, size_t dbi_index, void **out)
{
    MDB_cursor *cursor = NULL;
    int rc;

    if (txn->cursors != NULL && txn->cursors->at[dbi_index] != NULL) {
        cursor = txn->cursors->at[dbi_index];
        txn->cursors->at[dbi_index] = NULL;
        rc = mdb_cursor_renew(txn->mdb_txn, cursor);
        if (rc != 0) {
            mdb_cursor_close(cursor);
        }
    } else {
        rc = mdb_cursor_open(txn->mdb_txn, txn->store->dbis[dbi_index], &cursor);
    }
    if (rc == 0) {
        *out = cursor;
    }
    return store_txn_error(txn, rc);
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

static int store_scan_enter(struct store_scan *scan, struct slice chunk, uint64_t id)
{
    assert(scan->key.size == store_scan_depth(scan) * STORE_KEY_INLINE_BYTES);
    assert(chunk.size == STORE_KEY_INLINE_BYTES);
    buffer_append_slice(&scan->key, chunk);
    buffer_append(&scan->directories, &id, sizeof(id));
    if (scan->key.failed || scan->directories.failed) {
        return STORE_ENOMEM;
    }
    return scan->cursor_long != NULL
               ? STORE_OK
               : store_cursor_open(scan->txn, STORE_DIRECTORIES, &scan->cursor_long);
}

/* Moves the cursor to the first record at or after the key chunk `chunk`, within the table or
 * directory that the scan is currently in. */
static int store_scan_seek(struct store_scan *scan, struct slice chunk, MDB_val *mdb_key,
                           MDB_val *mdb_value)
{
    const size_t depth = store_scan_depth(scan);
    const struct store_level level = store_scan_level(scan, depth);
    struct store_key key;
    struct slice found;

    *mdb_key = store_key_compose(&key, &level, chunk);
    const int rc = mdb_cursor_get(depth == 0 ? scan->cursor : scan->cursor_long, mdb_key, mdb_value,
                                  MDB_SET_RANGE);
    if (rc == MDB_NOTFOUND || (rc == 0 && !store_key_split(&level, mdb_key, &found))) {
        scan->position = STORE_SCAN_EXHAUSTED;
        return STORE_OK;
    }
    scan->position = STORE_SCAN_FRESH;
    return store_txn_error(scan->txn, rc);
}

/* Handles a scan prefix that is at least one key chunk long. Each full chunk of the prefix names a
 * directory of long keys, and the function descends into these directories. The scan never leaves
 * them. */
static int store_scan_enter_prefix(struct store_scan *scan)
{
    struct slice rest = scan->prefix;

    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        const struct store_level level = store_scan_level(scan, store_scan_depth(scan));
        struct store_level directory;
        int rc = store_level_enter(scan->txn, &level, store_chunk(rest), &directory);
        if (rc == STORE_ENOTFOUND) {
            scan->position = STORE_SCAN_OVER;
            return STORE_OK;
        }
        if (rc == 0) {
            rc = store_scan_enter(scan, store_chunk(rest), directory.id);
        }
        if (rc != 0) {
            return rc;
        }
        rest = store_rest(rest);
    }
    scan->floor = store_scan_depth(scan);
    return STORE_OK;
}

/* Positions the scan at the first key at or after a start key. `rest` is the start key without the
 * leading chunks whose directories the scan has already entered. */
static int store_scan_seek_rest(struct store_scan *scan, struct slice rest)
{
    MDB_val mdb_key;
    MDB_val mdb_value;
    int rc;

    while (rest.size >= STORE_KEY_INLINE_BYTES) {
        const struct store_level level = store_scan_level(scan, store_scan_depth(scan));
        const struct slice wanted = store_chunk(rest);
        struct slice chunk;
        uint64_t id;

        rc = store_scan_seek(scan, wanted, &mdb_key, &mdb_value);
        if (rc != 0 || scan->position == STORE_SCAN_EXHAUSTED ||
            !store_key_split(&level, &mdb_key, &chunk) || !slice_equal(chunk, wanted)) {
            /* No stored key continues with this chunk, so the cursor is already past the start
             * key. */
            return rc;
        }
        rc = store_number_decode(slice_from(mdb_value.mv_data, mdb_value.mv_size), &id);
        if (rc == 0) {
            rc = store_scan_enter(scan, wanted, id);
        }
        if (rc != 0) {
            return rc;
        }
        rest = store_rest(rest);
    }
    return store_scan_seek(scan, rest, &mdb_key, &mdb_value);
}

int store_scan_from(struct store_scan *scan, struct store_txn *txn, enum store_table table,
                    struct slice prefix, struct slice from)
{
    assert(txn->mdb_txn != NULL);
    assert(slice_starts_with(from, prefix));
    *scan = (struct store_scan){
        .txn = txn, .table = table, .prefix = prefix, .position = STORE_SCAN_FRESH};

    if (table == STORE_INDEX) {
        store_index_flush(txn);
    }
    int rc = store_cursor_open(txn, table, &scan->cursor);
    if (rc == 0) {
        rc = store_scan_enter_prefix(scan);
    }
    if (rc == 0 && scan->position != STORE_SCAN_OVER) {
        const size_t entered_bytes = scan->floor * STORE_KEY_INLINE_BYTES;
        rc = store_scan_seek_rest(scan,
                                  slice_from(from.data + entered_bytes, from.size - entered_bytes));
    }
    if (rc != 0) {
        store_scan_end(scan);
    }
    return rc;
}

int store_scan_begin(struct store_scan *scan, struct store_txn *txn, enum store_table table,
                     struct slice prefix)
{
    return store_scan_from(scan, txn, table, prefix, prefix);
}

/* Leaves the directory of long keys that the scan has finished, so that it continues in the
 * enclosing directory or table. Returns STORE_ENOTFOUND if that ends the scan. */
static int store_scan_leave(struct store_scan *scan)
{
    const size_t depth = store_scan_depth(scan);

    if (depth == scan->floor) {
        scan->position = STORE_SCAN_OVER;
        return STORE_ENOTFOUND;
    }
    scan->directories.size -= sizeof(uint64_t);
    scan->position = STORE_SCAN_VISITED;
    scan->key.size = (depth - 1) * STORE_KEY_INLINE_BYTES;
    if (depth == 1) {
        return STORE_OK; /* The table's cursor is still at the record that points to the directory.
                          */
    }

    /* All directories share one cursor, so move it back to the record that points to the directory
     * just left. That record's key chunk was cut from scan->key above, but its bytes are still in
     * the buffer. */
    const struct slice chunk = slice_from(scan->key.data + scan->key.size, STORE_KEY_INLINE_BYTES);
    const struct store_level level = store_scan_level(scan, depth - 1);
    struct store_key key;
    MDB_val mdb_key = store_key_compose(&key, &level, chunk);
    MDB_val mdb_value;
    const int rc = mdb_cursor_get(scan->cursor_long, &mdb_key, &mdb_value, MDB_SET);

    return rc == MDB_NOTFOUND ? STORE_ECORRUPT : store_txn_error(scan->txn, rc);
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
 * either a value or the ID of a nested directory of long keys. Returns STORE_ENOTFOUND if no
 * further record there matches the prefix. */
static int store_scan_step(struct store_scan *scan, size_t depth, struct slice *chunk,
                           struct slice *value)
{
    const struct store_level level = store_scan_level(scan, depth);
    MDB_val mdb_key;
    MDB_val mdb_value;

    if (scan->position == STORE_SCAN_EXHAUSTED) {
        return STORE_ENOTFOUND;
    }
    const int rc =
        mdb_cursor_get(depth == 0 ? scan->cursor : scan->cursor_long, &mdb_key, &mdb_value,
                       scan->position == STORE_SCAN_FRESH ? MDB_GET_CURRENT : MDB_NEXT);
    if (rc != 0) {
        return store_txn_error(scan->txn, rc);
    }
    if (!store_key_split(&level, &mdb_key, chunk) || !store_scan_within(scan, depth, *chunk)) {
        return STORE_ENOTFOUND;
    }
    scan->position = STORE_SCAN_VISITED;
    store_scan_prefetch(scan, mdb_key.mv_data);
    *value = slice_from(mdb_value.mv_data, mdb_value.mv_size);
    return chunk->size <= STORE_KEY_INLINE_BYTES ? STORE_OK : STORE_ECORRUPT;
}

int store_scan_next(struct store_scan *scan, struct slice *key, struct slice *value)
{
    if (scan->position == STORE_SCAN_OVER) {
        return STORE_ENOTFOUND;
    }
    for (;;) {
        const size_t depth = store_scan_depth(scan);
        struct slice chunk = SLICE_EMPTY;
        struct slice found = SLICE_EMPTY;
        MDB_val mdb_key;
        MDB_val mdb_value;
        uint64_t id;

        /* Keep only the chunks of the directories entered so far. */
        scan->key.size = depth * STORE_KEY_INLINE_BYTES;
        int rc = store_scan_step(scan, depth, &chunk, &found);
        if (rc == STORE_ENOTFOUND) {
            rc = store_scan_leave(scan);
        } else if (rc == 0 && chunk.size == STORE_KEY_INLINE_BYTES) {
            rc = store_number_decode(found, &id);
            if (rc == 0) {
                rc = store_scan_enter(scan, chunk, id);
            }
            if (rc == 0) {
                rc = store_scan_seek(scan, SLICE_EMPTY, &mdb_key, &mdb_value);
            }
        } else if (rc == 0) {
            if (depth > 0) {
                buffer_append_slice(&scan->key, chunk);
                chunk = buffer_slice(&scan->key);
            }
            if (scan->key.failed) {
                return STORE_ENOMEM;
            }
            *key = chunk;
            *value = found;
            return store_work_add(scan->txn, chunk.size + found.size);
        }
        if (rc != 0) {
            return rc;
        }
    }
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

/* --- visits --- */

/* Copies the next batch of records into `batch`, starting at the key in `from`. Updates `from` for
 * the next call, and sets *more to false at the end of the scan. */
static int store_visit_copy(struct store_txn *txn, enum store_table table, struct slice prefix,
                            struct buffer *from, struct buffer *batch, bool *more)
{
    struct store_scan scan;
    struct slice key = SLICE_EMPTY;
    struct slice value;
    size_t count = 0;

    buffer_clear(batch);
    int rc = store_scan_from(&scan, txn, table, prefix, buffer_slice(from));
    if (rc != 0) {
        return rc;
    }
    while (count < STORE_VISIT_COUNT && (rc = store_scan_next(&scan, &key, &value)) == 0) {
        buffer_put_string(batch, key);
        buffer_put_string(batch, value);
        count++;
    }
    *more = rc == 0;
    if (rc == 0) {
        /* The smallest key after this one is the same key with a zero byte appended. */
        buffer_clear(from);
        buffer_append_slice(from, key);
        buffer_append_char(from, '\0');
    }
    store_scan_end(&scan);
    if (batch->failed || from->failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

int store_visit(struct store_txn *txn, enum store_table table, struct slice prefix,
                store_visit_each visit, void *context)
{
    return store_visit_from(txn, table, prefix, prefix, visit, context);
}

int store_visit_from(struct store_txn *txn, enum store_table table, struct slice prefix,
                     struct slice first, store_visit_each visit, void *context)
{
    struct buffer from = {0};
    struct buffer batch = {0};
    bool more = true;

    buffer_append_slice(&from, first);
    int rc = from.failed ? STORE_ENOMEM : STORE_OK;

    while (rc == 0 && more) {
        rc = store_visit_copy(txn, table, prefix, &from, &batch, &more);
        struct reader it = reader_from(buffer_slice(&batch));
        while (rc == 0 && it.at < it.end) {
            const struct slice key = reader_string(&it);
            const struct slice value = reader_string(&it);

            assert(!it.failed);
            rc = visit(txn, key, value, context);
        }
    }
    buffer_deinit(&from);
    buffer_deinit(&batch);
    return rc;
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

int store_checksum(struct store_txn *txn, uint64_t *checksum)
{
    uint64_t sum = 0;

    for (int table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key = SLICE_EMPTY;
        struct slice value = SLICE_EMPTY;

        int rc = store_scan_begin(&scan, txn, (enum store_table)table, SLICE_EMPTY);
        sum = store_checksum_word(sum, (uint64_t)table);
        while (rc == 0 && (rc = store_scan_next(&scan, &key, &value)) == 0) {
            sum = store_checksum_slice(sum, key);
            sum = store_checksum_slice(sum, value);
        }
        store_scan_end(&scan);
        if (rc != STORE_ENOTFOUND) {
            return rc;
        }
    }
    *checksum = sum;
    return STORE_OK;
}
