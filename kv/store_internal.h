#ifndef KV_STORE_INTERNAL_H
#define KV_STORE_INTERNAL_H

/* Declarations shared by the store's source files. store.c opens the store and runs transactions,
 * store_env.c opens LMDB, store_record.c reads and writes single records, store_scan.c iterates
 * over records, and store_changes.c lists the changes for blocking queries.
 * store_writer.c and store_copy.c keep the store usable while its disk is stalled. */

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
    STORE_DBI_COUNT = STORE_TABLE_COUNT + 1,
    STORE_DIRECTORIES = STORE_TABLE_COUNT, /* Index of the `folders` database in store.dbis. */
    STORE_KEY_TAG = 'k',
    STORE_TEMPORARY_PATH_BYTES = 64,
};

#define STORE_DATA_NAME "data.mdb"
#define STORE_LOCK_NAME "lock.mdb"

static_assert(STORE_LMDB_KEY_BYTES_MAX <= 511, "LMDB takes keys of at most 511 bytes");

struct store {
    MDB_env *env;
    MDB_dbi dbis[STORE_DBI_COUNT];
    int dir_fd; /* Locked with flock, so that only one process uses the store. */
    char *dir;
    bool in_memory;    /* The files have been unlinked, so the store cannot be reopened. */
    bool lock_on_disk; /* LMDB's lock file could not be created in memory. */
    size_t limit_bytes;
    bool unlimited; /* limit_bytes is not enforced. */
    size_t page_bytes;
    /* Disk space that store_allocate_ahead has preallocated for data.mdb, counted from the start of
     * the file. */
    uint64_t allocated_bytes;
    uint64_t ahead_bytes; /* How much store_allocate_ahead allocates beyond the data. */
    /* True after an I/O error. data.mdb may be damaged, so store_close must not record a clean
     * shutdown. */
    bool suspect;
    /* True while a write transaction is open; used to assert that there is only one writer. It is
     * atomic because both the event loop and the thread that loads a snapshot access it. */
    atomic_bool write_active;
    /* A callback that commits pending writes before `owner_thread` reads. store_before_read sets
     * these three fields before any other thread uses the store. */
    int (*before_read)(void *context);
    void *context;
    pthread_t owner_thread;
    struct store_writer *writer; /* NULL unless store_writer_start has started a thread. */
    /* The copy that replaces `env` while the disk is stalled, or NULL. */
    struct store_copy *_Atomic copy;
    /* The remaining fields belong to the thread that writes. */
    struct store_cache cache;
    uint16_t copy_count; /* The number of the latest copy. It wraps around to 1. */
    bool redo_wanted;    /* The open write transaction records its changes in `redo`. */
    struct buffer redo;
    size_t redo_savepoint_bytes; /* The size of `redo` when the savepoint began. */
};

/* An in-memory copy of the store. It is the user context of its LMDB environment. */
struct store_copy {
    MDB_env *env;
    atomic_uint references; /* One for store.copy, and one for each read transaction. */
    uint16_t number;        /* Distinguishes its transaction IDs from those of other copies. */
};

enum store_redo { STORE_REDO_PUT, STORE_REDO_DELETE, STORE_REDO_CLEAR };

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
int store_error_from(int rc);
/* Creates a temporary directory, in /dev/shm if possible, and writes its name to `path`. Returns 0
 * or an errno value. */
int store_temporary_dir(char path[STORE_TEMPORARY_PATH_BYTES]);
/* Opens store.env with a map of `map_bytes`. Returns an LMDB error code. */
int store_env_open(struct store *store, size_t map_bytes);
/* Opens an empty environment in anonymous memory. Returns an LMDB error code. */
int store_env_open_memory(size_t map_bytes, MDB_env **out);
/* Returns the file offset at which LMDB would add the next page of `env`. */
uint64_t store_env_end_bytes(const struct store *store, MDB_env *env);
/* Commits a transaction to data.mdb on the calling thread. Returns a store_error. */
int store_commit_disk(struct store *store, MDB_txn *mdb_txn);
/* Does the work of store_allocate_ahead on the calling thread. */
void store_allocate(struct store *store);

/* Records a change of the open write transaction, if store.redo_wanted is set. `table` is an index
 * in store.dbis. `key` and `value` are NULL if the operation has none. */
void store_redo_add(struct store *store, enum store_redo operation, unsigned table,
                    const MDB_val *key, const MDB_val *value);
/* Repeats recorded changes in `mdb_txn`. Returns an LMDB error code. */
int store_redo_replay(const struct store *store, MDB_txn *mdb_txn, struct slice redo);
/* Returns an owned copy of the state on disk, with store.redo applied. Returns NULL if the state
 * exceeds `bytes_max`, if resources run out, or soon after `*cancel` becomes true. */
struct store_copy *store_copy_make(struct store *store, uint64_t bytes_max,
                                   const atomic_bool *cancel);
/* Returns the copy that `mdb_txn` belongs to, or NULL if it belongs to data.mdb. */
struct store_copy *store_copy_of(MDB_txn *mdb_txn);
/* Gives up one reference. Accepts NULL. */
void store_copy_release(struct store_copy *copy);

/* These four functions replace LMDB's for the write transaction if store.writer is set. They
 * return store errors. store_writer_submit must precede store_writer_commit. */
int store_writer_begin(struct store *store, bool may_divert, MDB_txn **out);
void store_writer_submit(struct store *store, MDB_txn *mdb_txn);
int store_writer_commit(struct store *store, MDB_txn *mdb_txn);
void store_writer_abort(struct store *store, MDB_txn *mdb_txn);
/* Returns a new reference to store.copy, or NULL if there is none. */
struct store_copy *store_writer_copy(struct store *store);
/* Writes any backlog, and ends the writer thread if there is one. */
void store_writer_stop(struct store *store);

/* Converts an LMDB error code to a store_error. Also saves the first error that breaks the
 * transaction, because LMDB reports only MDB_BAD_TXN for later calls. */
int store_txn_error(struct store_txn *txn, int rc);
/* Returns the total size of the pages that hold data, as seen by `mdb_txn`. This is cheap, because
 * LMDB maintains the page counts. */
uint64_t store_used_bytes(const struct store *store, MDB_txn *mdb_txn);

/* Closes the LMDB cursor that the write transaction has cached for `table`, if there is one. */
void store_cached_cursor_close(struct store_txn *txn, size_t table);

/* Counts one operation on `bytes` bytes in a write transaction. Returns 0 or STORE_EWORK. */
static inline int store_work_add(struct store_txn *txn, size_t bytes)
{
    if (!txn->write) {
        return STORE_OK;
    }
    txn->work.operations++;
    txn->work.bytes += bytes;
    if (txn->work_max.operations == 0 || (txn->work.operations <= txn->work_max.operations &&
                                          txn->work.bytes <= txn->work_max.bytes)) {
        return STORE_OK;
    }
    if (txn->failure == 0) {
        txn->failure = STORE_EWORK;
    }
    return STORE_EWORK;
}
/* Adds txn->growth_bytes to the stored logical size, before a commit. An error breaks `txn`. */
void store_size_save(struct store_txn *txn);
/* Writes txn->last_index to its table if necessary, and forgets it. It must precede a commit, a
 * savepoint, and any scan or other change of STORE_INDEX. An error breaks `txn`. */
void store_index_flush(struct store_txn *txn);

/* Writes the format version to STORE_META. Returns an LMDB error code. */
int store_format_put(const struct store *store, MDB_txn *mdb_txn);
/* Stores a record whose key sorts after all other keys of its table. */
int store_append(struct store_txn *txn, enum store_table table, struct slice key,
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
/* Decodes a value that consists of one little-endian u64. Returns 0 or STORE_ECORRUPT. */
int store_number_decode(struct slice value, uint64_t *number);
/* Descends one level in a long key: looks up the directory that the full-size chunk `chunk` points
 * to. */
int store_level_enter(struct store_txn *txn, const struct store_level *level, struct slice chunk,
                      struct store_level *directory);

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
