#ifndef KV_STORE_H
#define KV_STORE_H

/* The state store, which holds the replicated state in LMDB. It has one table per kind of record.
 * The applied Raft position (term, index) is written in the same transactions as the data. The
 * store lives in memory. A server rebuilds it from its snapshot and its Raft log at every start.
 *
 * There is one writer at a time: the event loop, or a thread that runs a store_load. Any thread may
 * read, using its own store_txn. Slices that are read point into the memory map and are valid until
 * the transaction ends. In a write transaction they are valid only until the next write, so copy a
 * value before writing it back.
 *
 * Keys may have any length, including zero, although LMDB accepts only 1 to 511 bytes. Long keys
 * are split into chunks (see store_internal.h) and cost one lookup per chunk, however many keys
 * share a prefix. Scans always return keys in byte order.
 *
 * Once `bytes_max` bytes are in use, puts that would grow the store fail with STORE_EFULL. A
 * reserve above that limit allows deletions, lock releases and bookkeeping, so that a full store
 * can be emptied. That limit counts LMDB's pages, which differ between servers. A replicated store
 * is therefore opened without it, and the state machine limits store_size_get instead.
 *
 * A transaction keeps its first error, as a buffer or a reader does. After that, lookups find
 * nothing, numbers are 0, and writes do nothing. A function that takes a transaction therefore
 * returns no store error, in this module or any other. The function that ends the transaction
 * returns it. An error can look like an answer, such as a free key. Before a result leaves the
 * process, enters a cache or is proposed, the transaction must have ended well, or store_ok must be
 * true.
 *
 * Functions that return int return an enum store_error. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/macros.h"
#include "kv/util/slice.h"

enum store_error {
    STORE_OK = 0,
    STORE_ENOMEM = -1,
    STORE_EIO = -2,
    STORE_EFULL = -3,    /* The store is full. */
    STORE_ECORRUPT = -4, /* A record cannot be decoded, or contradicts another. */
    STORE_EWORK = -5,    /* store_txn.work_max is exceeded. */
    /* Stored data exceeds a limit of the reader, so another attempt would fail too. No command has
     * these errors. */
    STORE_ESORT = -6,     /* LISTING_ORDER_BYTES_MAX */
    STORE_ERULES = -7,    /* ACL_PERMISSIONS_BYTES_MAX */
    STORE_ERESPONSE = -8, /* HTTP_RESPONSE_BYTES_MAX */
};
/* Returns a static message for an enum store_error. Unknown codes get a generic message. */
const char *store_strerror(int code);

/* LMDB limits the size of keys, so a key of this size or longer is stored as a series of chunks of
 * this size. */
enum { STORE_KEY_INLINE_BYTES = 480 };

/* Maximum number of read transactions that DNS threads, workers and the event loop can have open at
 * once. */
enum { STORE_READERS_MAX = 256 };

/* The store's tables, each described as key -> value. Snapshot files and Raft commands contain
 * these numbers, so add new tables at the end. */
enum store_table {
    STORE_META,         /* The applied position and internal counters; not replicated. */
    STORE_INDEX,        /* table or topic name -> Raft index of its last change */
    STORE_KV,           /* key -> entry (kv.h) */
    STORE_TOMBSTONE,    /* deleted key -> Raft index of the deletion */
    STORE_LOCK_DELAY,   /* key -> end time and duration of the lock-delay (session.h) */
    STORE_SESSION,      /* session UUID -> session (session.h) */
    STORE_SESSION_NODE, /* lower-case node name, NUL, session UUID -> empty */
    STORE_SESSION_KEY,  /* session UUID, locked key -> empty */
    STORE_NODE,         /* lower-case node name -> node (kv/catalog/catalog.h) */
    STORE_NODE_ID,      /* node ID as text -> lower-case node name */
    STORE_SERVICE,      /* lower-case node name, NUL, service id -> service */
    /* lower-case service name, NUL, lower-case node name, NUL, service id -> empty */
    STORE_SERVICE_NAME,
    STORE_CHECK,      /* lower-case node name, NUL, check id -> check */
    STORE_COORDINATE, /* lower-case node name -> coordinate (server/state/tables/coordinate.h) */
    /* The records that a snapshot restore in progress has received so far
     * (server/state/commands/restore.h). */
    STORE_STAGED,
    /* name -> a cluster setting (server/state/tables/autopilot.h) or the cluster ID
     * (server/state/tables/cluster_id.h) */
    STORE_SETTING,
    STORE_ACL,        /* ACL tokens, policies and roles (server/state/tables/acl.h). */
    STORE_JOURNAL,    /* entry ID -> journal entry (server/state/tables/journal.h) */
    STORE_PRIMARY,    /* The ties of instances to Patroni leader keys (kv/catalog/primary.h). */
    STORE_QUERY,      /* query UUID -> prepared query (kv/catalog/query.h) */
    STORE_QUERY_NAME, /* a query's name or session -> query UUID */
    STORE_CLAIM, /* Patroni members that may be accepting writes (server/state/primary/claim.h). */
    STORE_SEQUENCE, /* agent -> its writes that have ended (server/state/tables/sequence.h) */
    /* key -> its earlier values (server/state/tables/key_history.h) */
    STORE_KEY_HISTORY,
    STORE_KEY_HISTORY_SIZE, /* the size of a key's history, the key -> empty */
    STORE_TABLE_COUNT,
    /* derived key -> number of records that have it (store_options.derive). Only the store writes
     * it. It is not part of the state, so no snapshot, checksum or logical size includes it. */
    STORE_DERIVED = STORE_TABLE_COUNT
};
/* Returns the static name of a table, such as "lock-delay". */
const char *store_table_name(enum store_table table);

/* The kinds of change that a blocking query can wait for (watch.h). A change is identified by its
 * topic and a key, which the comments below describe. */
enum store_topic {
    STORE_TOPIC_KV,      /* A KV entry; the key is the entry's key. */
    STORE_TOPIC_SESSION, /* A session; the key is its 16-byte ID. */
    /* For the next three topics, the key is the lower-case node name. */
    STORE_TOPIC_NODE,     /* The node record itself. */
    STORE_TOPIC_SERVICES, /* The node's services. */
    STORE_TOPIC_CHECK,    /* The node's checks, including those of its services. */
    /* For the next three topics, the key is the lower-case service name. */
    STORE_TOPIC_INSTANCE,      /* The service's instances and their nodes. */
    STORE_TOPIC_SERVICE_CHECK, /* The checks of the service's instances. */
    /* Anything that affects the service's health: its instances, their nodes, and the checks of
     * both. */
    STORE_TOPIC_SERVICE,
    STORE_TOPIC_COORDINATE, /* The whole coordinate table; the key is empty. */
    /* The ACL table. The key is the lower-case accessor ID of a token on which no other depends. It
     * is empty if any token may be affected. */
    STORE_TOPIC_ACL,
    STORE_TOPIC_JOURNAL, /* The whole journal; the key is empty. */
    /* The ties between a node's instances and Patroni leader keys; the key is the lower-case node
     * name. */
    STORE_TOPIC_PRIMARY,
    /* A service instance that may belong to Patroni, so that the state machine must recompute its
     * tie to a leader key. The key is as in STORE_SERVICE. */
    STORE_TOPIC_TIE,
    /* Like STORE_TOPIC_TIE, but only the status of one of the instance's checks has changed. If the
     * key is a node's name alone, the check is the node's serfHealth. */
    STORE_TOPIC_TIE_HEALTH,
    STORE_TOPIC_AGENT_CA,  /* The CAs for agents' certificates; the key is empty. */
    STORE_TOPIC_QUERY,     /* All prepared queries; the key is empty. */
    STORE_TOPIC_MIGRATION, /* The record of a migration from Consul; the key is empty. */
    /* The ties or claims of a Patroni cluster; the key is its leader key, or empty for all. The key
     * "*" stands for the servers' permission of early failover. */
    STORE_TOPIC_PATRONI,
    STORE_TOPIC_SERVICE_TIE, /* The ties of a service's instances; the key is its lower-case name.
                              */
    /* The checks that have or had a status other than "passing"; the key is that status in lower
     * case. */
    STORE_TOPIC_STATUS,
    STORE_TOPIC_COUNT
};

struct store;

/* Appends the derived keys of a record to `keys`, as nonempty strings. They must depend on the
 * record alone, and take at most four times its size. The record may be malformed. Sets
 * keys->failed if memory runs out. */
typedef void store_derive_fn(struct buffer *keys, struct slice key, struct slice value);

struct store_options {
    size_t bytes_max; /* Limit on the size of the data; 0 means 1 GiB. */
    /* If true, there is no reserve, and writes fail only when all pages together, including the
     * free ones, would exceed `bytes_max`. */
    bool unlimited;
    /* Opening LMDB needs a temporary directory for a moment. It is created here if neither /dev/shm
     * nor /tmp is writable. May be NULL, and must outlive the store. */
    const char *fallback_dir;
    /* A function or NULL for each of the STORE_TABLE_COUNT tables. The array must outlive the
     * store. Without it, a scan of STORE_DERIVED fails. */
    store_derive_fn *const *derive;
};

/* Creates an empty store, which the caller closes with store_close. On failure, returns STORE_EIO,
 * STORE_ENOMEM or STORE_EFULL, with the reason in `err`. */
int store_open(const struct store_options *options, struct store **out, struct errmsg *err);
/* Frees the store and its data. No transaction may be open. Accepts NULL. */
void store_close(struct store *store);

struct store_usage {
    uint64_t used_bytes;   /* The pages that hold data. */
    uint64_t memory_bytes; /* All pages, including the free ones. */
    uint64_t memory_bytes_max;
};
/* Reports the memory that the store takes. May be called from any thread. A figure that cannot be
 * determined is 0. */
void store_usage(struct store *store, struct store_usage *out);

/* A measure of work. An operation is a lookup, a put, a delete or one step of a scan. The bytes are
 * those of the keys and values that the operations have read or written. */
struct store_work {
    uint64_t operations;
    uint64_t bytes;
};

struct store_txn {
    struct store *store;
    void *mdb_txn;
    bool write;
    int failure; /* The first error, or STORE_OK. Set it only with store_fail. */
    /* The keys that this write transaction has changed, as recorded by store_note for waking
     * blocking queries. */
    struct buffer changes;
    /* Scratch space in which callers build keys; freed with the transaction. */
    struct buffer scratch;
    /* Optional callback that is told of lock and session events; owned by the caller. */
    struct journal_hook *journal_hook;
    struct kv_hook *kv_hook; /* The same for changes of keys. */
    uint64_t tables_written; /* One bit for each enum store_table that has been written. */
    /* Approximate number of LMDB pages that this transaction's puts have changed in STORE_KV. */
    size_t kv_pages;
    struct store_work work; /* What this write transaction has done, even if it was rolled back. */
    /* If the caller sets this field, operations fail once `work` exceeds either of its members. */
    struct store_work work_max;
    /* The caller sets this field while it inserts many records in key order. They then fill LMDB's
     * pages completely if they sort after the existing ones. */
    bool ascending;
    int64_t growth_bytes;        /* The change of store_size_get since the transaction began. */
    int64_t staged_growth_bytes; /* The same for store_staged_size_get. */
    /* The remaining fields are private to the store. */
    uint64_t used_bytes; /* Upper estimate of the store's size, for checking the limit. */
    /* One bit for each topic whose change with an empty key is already in `changes`, so that
     * store_note records it only once. */
    uint64_t topics_noted;
    /* Offset of the last entry in `changes`, so that store_note can skip an immediate repeat. */
    size_t note_last_offset;
    struct store_cursors *cursors; /* A read transaction's cursors, cached for the next scan. */
    /* Memory address of the last record put into STORE_KV, for estimating kv_pages. */
    uintptr_t kv_last;
    /* A write transaction's LMDB cursors, one per table. Each stays at the record used last, so
     * that overwriting a record that was just read needs no second search. */
    void *cached_cursors[STORE_DERIVED + 2];
    /* The index that was set last. Every write of a key sets the same one, so further values stay
     * here until store_index_flush. */
    struct {
        char name[16];
        size_t name_size; /* 0 if there is none */
        char value[sizeof(uint64_t)];
        bool unsaved; /* The table has an older value. */
    } last_index;
};

/* Returns true if the transaction has had no error. */
static inline bool store_ok(const struct store_txn *txn)
{
    return txn->failure == STORE_OK;
}
/* Makes the transaction fail with `error`, unless it has failed already. Returns false. */
static inline bool store_fail(struct store_txn *txn, enum store_error error)
{
    if (store_ok(txn)) {
        txn->failure = error;
    }
    return false;
}
/* Makes the transaction fail with STORE_ECORRUPT unless `valid` is true. Returns store_ok. */
static inline bool store_require(struct store_txn *txn, bool valid)
{
    if (!valid) {
        store_fail(txn, STORE_ECORRUPT);
    }
    return valid && store_ok(txn);
}
/* Makes the transaction fail with STORE_ENOMEM unless `allocated` is true. Returns store_ok. A
 * limit is no lack of memory, and needs an error of its own. */
static inline bool store_require_memory(struct store_txn *txn, bool allocated)
{
    if (!allocated) {
        store_fail(txn, STORE_ENOMEM);
    }
    return allocated && store_ok(txn);
}
/* Returns the contents of `buffer`, and borrows from it. If the buffer has failed, makes the
 * transaction fail with STORE_ENOMEM. */
static inline struct slice store_bytes(struct store_txn *txn, const struct buffer *buffer)
{
    store_require_memory(txn, !buffer->failed);
    return buffer_slice(buffer);
}

/* Begins a read transaction, which sees the last committed state. Keep it short, because it
 * prevents LMDB from reusing pages. It fails with STORE_ENOMEM if LMDB runs out of memory or reader
 * slots. In any case, end it with store_read_end or store_read_abort. */
void store_read_begin(struct store *store, struct store_txn *txn);
/* Releases a read transaction's snapshot but keeps its cursors for store_read_renew. Slices read
 * earlier become invalid. Returns the first error. After one, discard all results. */
MUST_CHECK int store_read_reset(struct store_txn *txn);
/* Restarts a read transaction after store_read_reset, on the last committed state and without its
 * earlier error. */
void store_read_renew(struct store_txn *txn);
/* Like store_read_reset, but also frees the transaction's resources. Safe to call twice, and on a
 * zeroed transaction. */
MUST_CHECK int store_read_end(struct store_txn *txn);
/* Like store_read_end, for a transaction that has no unchecked result. */
void store_read_abort(struct store_txn *txn);
/* Returns an ID of the state that a read transaction sees, or 0 if it has failed. Two read
 * transactions on the same store see the same state if they have the same nonzero ID. */
uint64_t store_read_id(const struct store_txn *txn);

/* Registers a callback that commits pending writes before a read. It is meant for a writer that
 * keeps its write transaction open across event loop iterations, and whose own reads would
 * otherwise miss those writes. The store calls `commit` whenever the registering thread begins or
 * renews a read transaction. If `commit` fails, the read fails with the same error. Other threads
 * see only committed data. Call this function before any other thread uses the store. */
void store_before_read(struct store *store, int (*commit)(void *context), void *context);

/* Begins the write transaction. No other write transaction may be open. End it with
 * store_write_commit or store_write_abort, even if it has failed. */
void store_write_begin(struct store *store, struct store_txn *txn);
/* Commits and ends the transaction. On success, the changes that store_note recorded remain
 * readable, and the caller frees them with store_changes_free. Otherwise returns the first error,
 * and leaves the store unchanged. */
MUST_CHECK int store_write_commit(struct store_txn *txn);
/* Ends a write transaction. Discards its writes and the changes that store_note recorded. Safe to
 * call if the transaction has already ended. */
void store_write_abort(struct store_txn *txn);

/* A part of a write transaction that can be rolled back. Savepoints cannot be nested. Beginning,
 * committing or rolling back a savepoint invalidates all scans and all slices read earlier. */
struct store_savepoint {
    void *mdb_parent;
    int64_t growth_bytes;
    int64_t staged_growth_bytes;
    uint64_t used_bytes;
    uint64_t topics_noted;
    size_t changes_bytes;
    size_t note_last_offset;
};
/* Begins a savepoint. End it with store_savepoint_commit or store_savepoint_rollback. */
void store_savepoint_begin(struct store_txn *txn, struct store_savepoint *savepoint);
/* Makes the savepoint's writes part of the enclosing transaction. */
void store_savepoint_commit(struct store_txn *txn, struct store_savepoint *savepoint);
/* Discards the savepoint's writes and the changes that store_note recorded for them, and releases
 * their space. The transaction keeps its error, if it has one. */
void store_savepoint_rollback(struct store_txn *txn, struct store_savepoint *savepoint);

/* Looks up a record. Returns false, and leaves `*value` alone, if the key does not exist. `*value`
 * borrows from the transaction. */
bool store_find(struct store_txn *txn, enum store_table table, struct slice key,
                struct slice *value);
/* Like store_find, but faster for a small record that a write transaction reads repeatedly.
 * `*value` is valid only until the next operation on `txn`, even if that is a read. */
bool store_find_small(struct store_txn *txn, enum store_table table, struct slice key,
                      struct slice *value);
/* Returns true if the key exists. */
bool store_has(struct store_txn *txn, enum store_table table, struct slice key);
/* Returns true if any key starts with `prefix`. */
bool store_has_prefix(struct store_txn *txn, enum store_table table, struct slice prefix);
/* Inserts or replaces a record, copying the key and value. The value must not point into memory
 * read from this transaction. Fails with STORE_EFULL if the size limit is reached. */
void store_put(struct store_txn *txn, enum store_table table, struct slice key, struct slice value);
/* Like store_put, but takes the buffer and frees it. Fails with STORE_ENOMEM if that has failed. */
void store_put_buffer(struct store_txn *txn, enum store_table table, struct slice key,
                      struct buffer *value);
/* Like store_put, for the value that consists of `head` followed by `tail`. It saves the caller
 * from copying a large value in order to join the two. */
void store_put_parts(struct store_txn *txn, enum store_table table, struct slice key,
                     struct slice head, struct slice tail);
/* Deletes a record. Returns false if the key does not exist. */
bool store_delete(struct store_txn *txn, enum store_table table, struct slice key);
/* Returns the number of records in a table, without scanning it. */
uint64_t store_table_count(struct store_txn *txn, enum store_table table);
/* Returns true if STORE_DERIVED has the keys of this table's records. */
bool store_derives(const struct store_txn *txn, enum store_table table);
/* Removes all records from a table other than STORE_META. No blocking query is woken. This takes
 * one scan, which STORE_STAGED usually does not need. */
void store_table_clear(struct store_txn *txn, enum store_table table);

/* What each record adds to the logical size, besides its key and value. */
enum { STORE_RECORD_OVERHEAD_BYTES = 32 };
/* Returns the logical size of the state in bytes, without scanning it. It is the sum of all records
 * outside STORE_META, the journal, the sequences and the keys' history, which have their own
 * limits. Equal states have equal sizes on every server. */
uint64_t store_size_get(struct store_txn *txn);
/* Returns the part of that size that is in STORE_STAGED. */
uint64_t store_staged_size_get(struct store_txn *txn);

/* An iterator over the records whose key starts with `prefix`, in byte order. Any write to the
 * table invalidates the scan. To modify records, use a store_visit. */
struct store_scan {
    struct store_txn *txn;
    enum store_table table;
    void *cursor;
    struct slice prefix; /* Borrowed until store_scan_end. */
    /* The remaining fields are private to the store. */
    /* The current key, reassembled here if it is long enough to be stored in chunks. */
    struct buffer key;
    /* IDs (u64) of the "directories" that the scan has entered, outermost first. Long keys are
     * stored in chunks, and a directory groups the keys that begin with the same chunks (see
     * store_internal.h). */
    struct buffer directories;
    /* Number of leading entries in `directories` that the scan's prefix fixes, because the prefix
     * is itself longer than a chunk. The scan never leaves these directories. */
    size_t floor;
    void *cursor_long; /* Cursor for the database that holds long keys; NULL until it is needed. */
    int position;
    size_t steps;         /* Number of records read so far. */
    uintptr_t prefetched; /* Address of the last block of memory that was prefetched. */
};
/* Begins a scan of the keys that start with `prefix`, which is borrowed until the caller calls
 * store_scan_end. */
void store_scan_begin(struct store_scan *scan, struct store_txn *txn, enum store_table table,
                      struct slice prefix);
/* Like store_scan_begin, but starts at the first key >= `from`. `from` must start with `prefix`,
 * and is borrowed only for the call. */
void store_scan_from(struct store_scan *scan, struct store_txn *txn, enum store_table table,
                     struct slice prefix, struct slice from);
/* Reads the next record, or returns false at the end. `*value` borrows from the transaction. `*key`
 * is valid only until the scan advances or ends. */
bool store_scan_next(struct store_scan *scan, struct slice *key, struct slice *value);
/* Ends a scan and frees its resources. Safe to call twice. */
void store_scan_end(struct store_scan *scan);
/* Sets `out` to the smallest key after `key`, at which a later scan can resume. `key` must not
 * point into `out`. Sets out->failed if memory runs out. */
void store_key_after(struct buffer *out, struct slice key);

/* A scan during which the caller may write to the table. It copies the records in batches of a few
 * hundred, so use it only for tables with small values. A record that is written after the current
 * key may or may not be visited. All fields are private to the store. */
struct store_visit {
    struct store_txn *txn;
    enum store_table table;
    struct slice prefix;
    struct buffer from; /* The key at which the next batch starts. */
    struct buffer batch;
    struct reader rest; /* The part of `batch` that has not been returned. */
    bool more;          /* Another batch may follow. */
};
/* Like store_scan_begin. The caller must call store_visit_end. */
void store_visit_begin(struct store_visit *visit, struct store_txn *txn, enum store_table table,
                       struct slice prefix);
/* Like store_scan_from. The caller must call store_visit_end. */
void store_visit_from(struct store_visit *visit, struct store_txn *txn, enum store_table table,
                      struct slice prefix, struct slice from);
/* Reads the next record, or returns false at the end. `*key` and `*value` are valid until the visit
 * advances or ends, even if the caller writes. */
bool store_visit_next(struct store_visit *visit, struct slice *key, struct slice *value);
/* Ends a visit and frees its resources. */
void store_visit_end(struct store_visit *visit);

/* Gets the term and index of the last Raft entry that was applied, or zeros if there is none. */
void store_applied_get(struct store_txn *txn, uint64_t *term, uint64_t *index);
/* Records the term and index of the last applied Raft entry. Call it in the transaction that
 * applies the entry. */
void store_applied_set(struct store_txn *txn, uint64_t term, uint64_t index);

/* Returns the Raft index at which the table or topic `name` last changed, or 0 if it never has. */
uint64_t store_index_get(struct store_txn *txn, struct slice name);
/* Records that the table or topic `name` changed at Raft index `index`. */
void store_index_set(struct store_txn *txn, struct slice name, uint64_t index);

/* Records in a write transaction that `key` has changed in `topic`. After the commit, this record
 * is used to wake the blocking queries that wait for the key. The key is copied. */
void store_note(struct store_txn *txn, enum store_topic topic, struct slice key);
/* Returns an iterator over the changes recorded by store_note, in order. It is valid until
 * store_changes_free. */
struct reader store_changes_begin(const struct store_txn *txn);
/* Returns the current position in the transaction's list of changed keys (see store_note), for use
 * with store_changes_since. store_note normally skips a change that repeats the previous one. After
 * a mark it does not, so every later change with a nonempty key appears after the mark. */
size_t store_changes_mark(struct store_txn *txn);
/* Returns an iterator over the changes that store_note has recorded since store_changes_mark
 * returned `mark`. It is valid until the next store_note. */
struct reader store_changes_since(const struct store_txn *txn, size_t mark);
/* Reads the next recorded change. `*key` is valid until store_changes_free. Returns false at the
 * end. */
bool store_changes_next(struct reader *it, enum store_topic *topic, struct slice *key);
/* Frees the transaction's recorded changes. Safe to call twice. */
void store_changes_free(struct store_txn *txn);
/* Takes the list of changed keys (see store_note) out of a write transaction that stays open,
 * leaving its list empty. The list is returned inside a dummy store_txn, so that it can be read
 * like that of a committed transaction. The caller frees it with store_changes_free. */
struct store_txn store_changes_take(struct store_txn *txn);

/* A "load", which replaces the whole state, record by record, as when a snapshot is installed.
 *
 * The new state is built beside the old one, and readers see one of the two. The old state's memory
 * is returned when its last read transaction is reset or ended.
 *
 * Any thread may run a load, but all its calls must come from that thread, and no other write
 * transaction may be open. */
struct store_load {
    struct store_txn txn; /* It keeps the load's first error. */
    /* Private to the store. */
    struct store_env *env;  /* It receives the new state. */
    enum store_table table; /* The table of the previous record. */
    struct buffer key;      /* The key of the previous record. */
};
/* Begins replacing the whole state, starting from empty tables. End the load with store_load_commit
 * or store_load_abort, even if it has failed. */
void store_load_begin(struct store *store, struct store_load *load);
/* Adds a record, copying the key and value. Records must arrive in table order and then in strictly
 * ascending key order, and must not belong to STORE_META. Otherwise the load fails with
 * STORE_ECORRUPT. */
void store_load_put(struct store_load *load, enum store_table table, struct slice key,
                    struct slice value);
/* Makes the loaded records the new state, and records (term, index) as the last applied Raft entry.
 * Always ends the load. On failure, returns the first error and keeps the old state. */
MUST_CHECK int store_load_commit(struct store_load *load, uint64_t term, uint64_t index);
/* Ends a load and keeps the old state. */
void store_load_abort(struct store_load *load);
/* Copies the committed state into a new store, which has no free pages, and sets `*index` to its
 * last applied entry. Any thread may call this, while another writes to `store`. Returns a store
 * error. In any case, the caller closes `*copy`, which may be NULL. */
MUST_CHECK int store_copy(struct store *store, struct store **copy, uint64_t *index);
/* Gives `store` the state of its `copy`, as a load does. Takes `copy`, which may have no open
 * transaction. Only the writer of `store` may call this, between its transactions. */
void store_replace(struct store *store, struct store *copy);

/* Returns a checksum of all tables except STORE_META. Equal states have equal checksums on every
 * server. */
uint64_t store_checksum(struct store_txn *txn);

#endif
