#ifndef KV_STORE_INTERNAL_H
#define KV_STORE_INTERNAL_H

/* Declarations shared by the store's source files. store.c opens the store and runs transactions,
 * store_env.c opens LMDB, store_record.c reads and writes single records, store_scan.c iterates
 * over records, and store_changes.c lists the changes for blocking queries. */

#include <assert.h>
#include <lmdb.h>
#include <pthread.h>
#include <stdatomic.h>

#include "kv/store.h"
#include "kv/store_cache.h"

/* Layout of records in LMDB. A short key is stored directly in its table. It is prefixed with the
 * byte STORE_KEY_TAG, so that the LMDB key is never empty.
 *
 * A long key is split into chunks of STORE_KEY_INLINE_BYTES (`chunk` in the code), and stored like
 * a path in a tree of "directories". The first chunk is a record in the table, and its value is the
 * ID (u64) of a directory. The records of all directories are in the `folders` database. Their key
 * is the directory ID (u64, big-endian) followed by the next chunk. Each full chunk points to
 * another directory. The final chunk is shorter, possibly empty, and holds the value.
 *
 * The size of a chunk therefore shows whether its record holds a directory ID or a value. On every
 * level, LMDB's key order equals the byte order of the complete keys. A directory exists as long as
 * it has records. */

enum {
    STORE_DIRECTORY_ID_BYTES = 8,
    /* Size of the longest key that is passed to LMDB: a directory ID and a full chunk. */
    STORE_LMDB_KEY_BYTES_MAX = STORE_DIRECTORY_ID_BYTES + STORE_KEY_INLINE_BYTES,
    STORE_DIRECTORIES = STORE_DERIVED + 1, /* Index of the `folders` database in store.dbis. */
    STORE_DBI_COUNT = STORE_DIRECTORIES + 1,
    STORE_KEY_TAG = 'k',
};

static_assert(STORE_LMDB_KEY_BYTES_MAX <= 511, "LMDB takes keys of at most 511 bytes");

/* An LMDB environment in anonymous memory. It is the user context of `mdb`. */
struct store_env {
    MDB_env *mdb;
    uint16_t number; /* Distinguishes its transaction IDs from those of earlier environments. */
    /* store.lock protects the remaining fields. */
    unsigned references; /* One for its owner, and one for each read transaction in use. */
    /* Read transactions that have been reset. They are kept here and not by their threads, so that
     * an idle thread does not keep a replaced environment in memory. */
    MDB_txn *idle[STORE_READERS_MAX];
    size_t idle_count;
};

struct store {
    struct store_options options;
    pthread_mutex_t lock;
    struct store_env *env;         /* Only the writer changes it, and holds `lock` to do so. */
    MDB_dbi dbis[STORE_DBI_COUNT]; /* The handles are the same in every environment. */
    size_t page_bytes;
    /* True while a write transaction is open; used to assert that there is only one writer. It is
     * atomic because both the event loop and the thread that loads a snapshot access it. */
    atomic_bool write_active;
    /* A callback that commits pending writes before `owner_thread` reads. store_before_read sets
     * these three fields before any other thread uses the store. */
    int (*before_read)(void *context);
    void *context;
    pthread_t owner_thread;
    struct store_cache cache; /* It belongs to the thread that writes. */
};

/* The cursors that a read transaction caches between scans, so that a scan does not allocate. */
struct store_cursors {
    MDB_cursor *at[STORE_DBI_COUNT];
};

/* One level in the tree of keys: either a table, or a directory that holds the next chunks of long
 * keys (see the layout above). */
struct store_level {
    MDB_dbi dbi;
    unsigned table; /* Index of `dbi` in store.dbis. */
    bool directory;
    uint64_t id;
};

struct store_key {
    char bytes[STORE_LMDB_KEY_BYTES_MAX];
    size_t size;
};

extern const char *const store_dbi_names[STORE_DBI_COUNT];

/* Converts an LMDB error code to a store_error. */
enum store_error store_error_from(int rc);
/* Opens an environment with empty tables. The caller owns one reference to `*out`. Returns an LMDB
 * error code. */
int store_env_open(struct store *store, struct store_env **out);
/* Gives up one reference, and closes the environment if that was the last one. Takes `idle`, which
 * is a read transaction that has been reset, or NULL. */
void store_env_release(struct store *store, struct store_env *env, MDB_txn *idle);
/* Begins an LMDB read transaction on the current environment. Returns an LMDB error code. */
int store_env_read_begin(struct store *store, MDB_txn **out);
/* Ends a transaction that store_env_read_begin has begun. */
void store_env_read_end(struct store *store, MDB_txn *mdb_txn);
/* Returns the environment that `mdb_txn` belongs to. */
struct store_env *store_env_of(MDB_txn *mdb_txn);
/* Like store_write_begin, on an environment that need not be the current one. */
void store_write_begin_in(struct store *store, struct store_env *env, struct store_txn *txn);

/* Returns true if the LMDB result `rc` means success. Any other result than MDB_NOTFOUND makes the
 * transaction fail. */
static inline bool store_lmdb_ok(struct store_txn *txn, int rc)
{
    if (rc != 0 && rc != MDB_NOTFOUND) {
        return store_fail(txn, store_error_from(rc));
    }
    return rc == 0;
}
/* Returns the total size of the pages that hold data, as seen by `mdb_txn`. This is cheap, because
 * LMDB maintains the page counts. */
uint64_t store_used_bytes(const struct store *store, MDB_txn *mdb_txn);

/* Closes the LMDB cursor that the write transaction has cached for `table`, if there is one. */
void store_cached_cursor_close(struct store_txn *txn, size_t table);

/* Counts one operation on `bytes` bytes in a write transaction. Returns store_ok. */
static inline bool store_work_add(struct store_txn *txn, size_t bytes)
{
    if (!txn->write) {
        return store_ok(txn);
    }
    txn->work.operations++;
    txn->work.bytes += bytes;
    if (txn->work_max.operations > 0 && (txn->work.operations > txn->work_max.operations ||
                                         txn->work.bytes > txn->work_max.bytes)) {
        store_fail(txn, STORE_EWORK);
    }
    return store_ok(txn);
}
/* Adds the transaction's growth to the logical sizes, before a commit. */
void store_size_save(struct store_txn *txn);
/* Writes txn->last_index to its table if necessary, and forgets it. It must precede a commit, a
 * savepoint, and any scan or other change of STORE_INDEX. */
void store_index_flush(struct store_txn *txn);

/* Stores a record whose key sorts after all other keys of its table. */
void store_append(struct store_txn *txn, enum store_table table, struct slice key,
                  struct slice value);

struct store_level store_level_table(const struct store *store, enum store_table table);
struct store_level store_level_directory(const struct store *store, uint64_t id);
/* Builds the LMDB key under which the key chunk `chunk` is stored at `level`: a tag byte for a
 * table or the ID for a directory, followed by the chunk. The chunk has at most
 * STORE_KEY_INLINE_BYTES. The result points into `key`. */
MDB_val store_key_compose(struct store_key *key, const struct store_level *level,
                          struct slice chunk);
/* The inverse of store_key_compose. Returns true if the LMDB key belongs to `level`, and then sets
 * *chunk to the key chunk that follows the tag byte or directory ID. */
bool store_key_split(const struct store_level *level, const MDB_val *mdb_key, struct slice *chunk);
/* Decodes a value that consists of one little-endian u64. Any other makes the transaction fail. */
uint64_t store_number_decode(struct store_txn *txn, struct slice value);
/* Descends one level in a long key: replaces `level` with the directory that the full-size chunk
 * `chunk` points to. Returns false if there is none. */
bool store_level_enter(struct store_txn *txn, struct store_level *level, struct slice chunk);

/* Returns the first chunk of a key that has at least STORE_KEY_INLINE_BYTES. */
static inline struct slice store_chunk(struct slice rest)
{
    return slice_from(rest.data, STORE_KEY_INLINE_BYTES);
}

/* Returns the part of a long key that follows its first chunk. */
static inline struct slice store_rest(struct slice rest)
{
    return slice_from(rest.data + STORE_KEY_INLINE_BYTES, rest.size - STORE_KEY_INLINE_BYTES);
}

#endif
