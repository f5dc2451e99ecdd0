/* Keeps the thread that writes to the store, called the owner here, from waiting for a stalled file
 * system. The owner is the event loop, or a worker that applies a large command.
 *
 * A commit is not synced, but its writes still block while the file system is frozen or waits for
 * its journal. The writer thread therefore commits, and the owner waits for it only briefly. LMDB
 * requires that one thread begins and ends a write transaction. The writer thread does both, and
 * lends the transaction to the caller in between.
 *
 * If the wait times out, the owner cannot simply keep reading the previous version, because clients
 * may already know of the new writes. It copies the previous version into memory and replays the
 * transaction there (store_copy.c). All threads then use the copy. The changes of each further
 * transaction are added to a backlog, which the writer thread replays on disk when it can. Once
 * the backlog is empty, the copy is dropped. The file always holds a state that was committed. */

#include <errno.h>
#include <stdlib.h>

#include "kv/store_internal.h"
#include "kv/util/condition.h"

enum {
    /* How long the owner waits for a commit. Together with the time for the copy, it must stay
     * well below Raft's election timeout. */
    WRITER_WAIT_MS = 100,
    /* A large transaction gets another millisecond for each such amount of changes, so that a
     * healthy disk causes no copy. */
    WRITER_BYTES_PER_MS = 64 * 1024,
    WRITER_RETRY_MS = 1000, /* The delay before the backlog is written again after a failure. */
    /* The redo buffer is freed after a transaction if it has grown beyond this size. */
    WRITER_REDO_KEPT_BYTES_MAX = 256 * 1024,
};

/* The redo records of one transaction that was committed to the copy. */
struct writer_batch {
    struct writer_batch *next;
    struct buffer redo;
};

enum writer_request { WRITER_NONE, WRITER_COMMIT, WRITER_ABORT };

struct store_writer {
    pthread_t thread;
    uint64_t memory_bytes_max;
    atomic_bool allocates; /* Disk space is to be preallocated after the next commit. */
    pthread_mutex_t lock;  /* Protects the fields below, and changes of store.copy. */
    pthread_cond_t wake;   /* Wakes the writer thread. */
    pthread_cond_t done;   /* Wakes the one thread that writes to the store. */
    /* The thread has nothing to do, there is no copy, and `txn` may be borrowed. */
    atomic_bool ready;
    MDB_txn *txn; /* The open transaction on disk, or NULL if it could not be begun. */
    enum writer_request request;
    int result;  /* The store error of the last commit. */
    int failure; /* The store error that prevents further writes for now, or 0. */
    bool stopping;
    bool copy_written;                 /* The owner has a write transaction open on the copy. */
    struct writer_batch *first, *last; /* The backlog. */
    size_t backlog_bytes;
};

/* --- on the writer thread, which holds the lock except while it calls LMDB --- */

static void backlog_pop(struct store_writer *writer)
{
    struct writer_batch *batch = writer->first;

    writer->first = batch->next;
    writer->last = batch->next != NULL ? writer->last : NULL;
    writer->backlog_bytes -= batch->redo.capacity;
    buffer_deinit(&batch->redo);
    free(batch);
}

/* Replays the batches from `first` to `last` on disk, in one transaction. */
static int backlog_replay(struct store *store, const struct writer_batch *first,
                          const struct writer_batch *last)
{
    MDB_txn *txn;
    int rc = mdb_txn_begin(store->env, NULL, 0, &txn);

    if (rc != 0) {
        return store_error_from(rc);
    }
    for (const struct writer_batch *batch = first; rc == 0; batch = batch->next) {
        rc = store_redo_replay(store, txn, buffer_slice(&batch->redo));
        if (batch == last) {
            break;
        }
    }
    if (rc != 0) {
        mdb_txn_abort(txn);
        return store_error_from(rc);
    }
    return store_commit_disk(store, txn);
}

/* Writes the current backlog to disk, and removes it if that succeeds. */
static void writer_write_backlog(struct store *store, struct store_writer *writer)
{
    const struct writer_batch *first = writer->first, *last = writer->last;

    (void)pthread_mutex_unlock(&writer->lock);
    const int rc = backlog_replay(store, first, last);
    (void)pthread_mutex_lock(&writer->lock);

    const struct writer_batch *rest = last->next;

    writer->failure = rc;
    while (rc == STORE_OK && writer->first != rest) {
        backlog_pop(writer);
    }
}

/* Brings the file up to date with the copy, and then drops the copy. The backlog begins with the
 * transaction that stalled, which is harmless if its commit succeeded. Returns early only if the
 * store is being closed. */
static void writer_catch_up(struct store *store, struct store_writer *writer)
{
    while (writer->first != NULL || writer->copy_written) {
        if (writer->first == NULL) {
            (void)pthread_cond_wait(&writer->wake, &writer->lock);
            continue;
        }
        if (store->suspect) {
            writer->failure = STORE_EIO; /* The contents of the file are unknown. */
        } else {
            writer_write_backlog(store, writer);
        }
        (void)pthread_cond_signal(&writer->done);
        if (writer->failure != STORE_OK && writer->stopping) {
            break;
        }
        if (writer->failure != STORE_OK) {
            const struct timespec until = condition_deadline(WRITER_RETRY_MS);

            (void)pthread_cond_timedwait(&writer->wake, &writer->lock, &until);
        }
    }
    store_copy_release(atomic_exchange(&store->copy, NULL));
}

/* Lends `txn` to the thread that writes to the store, and returns what that thread wants done with
 * it. The result is WRITER_NONE if the store is being closed. */
static enum writer_request writer_lend(struct store_writer *writer, MDB_txn *txn)
{
    writer->txn = txn;
    writer->request = WRITER_NONE;
    atomic_store(&writer->ready, true);
    /* Signal without the lock, or the other thread would wake up only to block on it. */
    (void)pthread_mutex_unlock(&writer->lock);
    (void)pthread_cond_signal(&writer->done);
    (void)pthread_mutex_lock(&writer->lock);
    while (writer->request == WRITER_NONE && !writer->stopping) {
        (void)pthread_cond_wait(&writer->wake, &writer->lock);
    }
    return writer->request;
}

static void *writer_run(void *context)
{
    struct store *store = context;
    struct store_writer *writer = store->writer;
    enum writer_request request = WRITER_ABORT;
    int result = STORE_OK;

    while (request != WRITER_NONE) {
        MDB_txn *txn = NULL;
        const int rc = mdb_txn_begin(store->env, NULL, 0, &txn);

        (void)pthread_mutex_lock(&writer->lock);
        if (atomic_load(&store->copy) != NULL) {
            mdb_txn_abort(txn); /* Accepts NULL. */
            writer_catch_up(store, writer);
            (void)pthread_mutex_unlock(&writer->lock);
            continue;
        }
        writer->result = result;
        writer->failure = store_error_from(rc);
        request = writer_lend(writer, txn);
        (void)pthread_mutex_unlock(&writer->lock);
        if (request != WRITER_COMMIT) {
            mdb_txn_abort(txn);
            continue;
        }
        result = store_commit_disk(store, txn);
        if (atomic_exchange(&writer->allocates, false)) {
            store_allocate(store);
        }
    }
    return NULL;
}

/* --- on the thread that writes to the store --- */

/* Waits until the writer thread is ready, but no longer than a commit of `redo_bytes` should take.
 * The caller holds the lock. */
static void writer_wait_briefly(struct store_writer *writer, size_t redo_bytes)
{
    const struct timespec until =
        condition_deadline(WRITER_WAIT_MS + (long)(redo_bytes / WRITER_BYTES_PER_MS));

    while (!atomic_load(&writer->ready) &&
           pthread_cond_timedwait(&writer->done, &writer->lock, &until) == 0) {
    }
}

/* Waits until the writer thread is ready. The caller holds the lock. */
static void writer_wait(struct store_writer *writer)
{
    while (!atomic_load(&writer->ready)) {
        (void)pthread_cond_wait(&writer->done, &writer->lock);
    }
}

/* Returns the borrowed transaction to the writer thread. The caller does not hold the lock. */
static void writer_submit(struct store_writer *writer, enum writer_request request)
{
    (void)pthread_mutex_lock(&writer->lock);
    assert(atomic_load(&writer->ready));
    atomic_store(&writer->ready, false);
    writer->request = request;
    (void)pthread_mutex_unlock(&writer->lock);
    (void)pthread_cond_signal(&writer->wake);
}

/* Moves the redo records of the current transaction to the backlog. The caller holds the lock. */
static void backlog_push(struct store *store, struct writer_batch *batch)
{
    struct store_writer *writer = store->writer;

    *batch = (struct writer_batch){.redo = store->redo};
    store->redo = (struct buffer){0};
    *(writer->last != NULL ? &writer->last->next : &writer->first) = batch;
    writer->last = batch;
    writer->backlog_bytes += batch->redo.capacity;
}

/* Switches the store to a copy that includes the transaction whose commit has stalled. Returns
 * false if there can be no copy, or if the commit has finished meanwhile. The caller holds the
 * lock, which is released while the copy is made. */
static bool writer_divert(struct store *store, struct store_writer *writer)
{
    (void)pthread_mutex_unlock(&writer->lock);
    struct writer_batch *batch = malloc(sizeof(*batch));
    struct store_copy *copy =
        batch != NULL ? store_copy_make(store, writer->memory_bytes_max / 2, &writer->ready) : NULL;
    (void)pthread_mutex_lock(&writer->lock);

    if (copy == NULL || atomic_load(&writer->ready)) {
        store_copy_release(copy);
        free(batch);
        return false;
    }
    backlog_push(store, batch);
    atomic_store(&store->copy, copy);
    return true;
}

static int writer_commit_disk(struct store *store, struct store_writer *writer)
{
    int rc = STORE_OK;

    (void)pthread_mutex_lock(&writer->lock);
    writer_wait_briefly(writer, store->redo.size);
    if (atomic_load(&writer->ready) || !store->redo_wanted || !writer_divert(store, writer)) {
        writer_wait(writer);
        rc = writer->result;
    }
    (void)pthread_mutex_unlock(&writer->lock);
    return rc;
}

/* Ends the owner's use of the copy. Takes `batch`, which is NULL unless there was a commit. */
static void writer_leave_copy(struct store *store, struct writer_batch *batch)
{
    struct store_writer *writer = store->writer;

    (void)pthread_mutex_lock(&writer->lock);
    const bool caught_up = writer->first == NULL;

    if (batch != NULL) {
        backlog_push(store, batch);
    }
    writer->copy_written = false;
    (void)pthread_cond_signal(&writer->wake);
    /* The disk works again. Give the writer thread time to finish, or a busy owner would always
     * have another transaction open on the copy. */
    if (caught_up) {
        writer_wait_briefly(writer, 0);
    }
    (void)pthread_mutex_unlock(&writer->lock);
}

static int writer_commit_copy(struct store *store, MDB_txn *mdb_txn)
{
    struct writer_batch *batch = store->redo.failed ? NULL : malloc(sizeof(*batch));
    int rc = ENOMEM;

    if (batch != NULL) {
        rc = mdb_txn_commit(mdb_txn);
    } else {
        mdb_txn_abort(mdb_txn);
    }
    if (rc != 0) {
        free(batch);
        batch = NULL;
    }
    writer_leave_copy(store, batch);
    return rc == 0 ? STORE_OK : STORE_ENOMEM; /* Nothing but memory can be lacking. */
}

/* Returns whether a transaction can begin or fail now. The caller holds the lock. */
static bool writer_admits(const struct store *store, bool may_divert)
{
    const struct store_writer *writer = store->writer;
    const struct store_copy *copy = atomic_load(&store->copy);

    if (copy == NULL) {
        return atomic_load(&writer->ready);
    }
    const uint64_t bytes = store_env_end_bytes(store, copy->env) + writer->backlog_bytes;

    return writer->failure != STORE_OK || (may_divert && bytes <= writer->memory_bytes_max);
}

int store_writer_begin(struct store *store, bool may_divert, MDB_txn **out)
{
    struct store_writer *writer = store->writer;

    if (store->redo.capacity > WRITER_REDO_KEPT_BYTES_MAX) {
        buffer_deinit(&store->redo);
    }
    buffer_clear(&store->redo);
    store->redo_wanted = may_divert;
    (void)pthread_mutex_lock(&writer->lock);
    while (!writer_admits(store, may_divert)) {
        (void)pthread_cond_wait(&writer->done, &writer->lock);
    }
    const struct store_copy *copy = atomic_load(&store->copy);
    const int rc = writer->failure;

    assert((copy == NULL) == atomic_load(&writer->ready));
    writer->copy_written = rc == STORE_OK && copy != NULL;
    *out = copy == NULL ? writer->txn : NULL;
    (void)pthread_mutex_unlock(&writer->lock);
    if (rc != STORE_OK && copy == NULL) {
        writer_submit(writer, WRITER_ABORT); /* Let the thread try to begin a transaction again. */
    }
    if (rc == STORE_OK && copy != NULL && mdb_txn_begin(copy->env, NULL, 0, out) != 0) {
        writer_leave_copy(store, NULL);
        return STORE_ENOMEM;
    }
    return rc;
}

void store_writer_submit(struct store *store, MDB_txn *mdb_txn)
{
    if (!store_is_diverted(store)) {
        assert(mdb_txn == store->writer->txn);
        writer_submit(store->writer, WRITER_COMMIT);
    }
}

/* The writer thread does not drop the copy while a transaction is open on it, and only the owner
 * makes a copy. store_is_diverted therefore shows where the open transaction is. */
int store_writer_commit(struct store *store, MDB_txn *mdb_txn)
{
    return store_is_diverted(store) ? writer_commit_copy(store, mdb_txn)
                                    : writer_commit_disk(store, store->writer);
}

void store_writer_abort(struct store *store, MDB_txn *mdb_txn)
{
    if (store_is_diverted(store)) {
        mdb_txn_abort(mdb_txn);
        writer_leave_copy(store, NULL);
    } else {
        writer_submit(store->writer, WRITER_ABORT);
    }
}

/* --- on any thread --- */

struct store_copy *store_writer_copy(struct store *store)
{
    if (atomic_load(&store->copy) == NULL) {
        return NULL;
    }
    (void)pthread_mutex_lock(&store->writer->lock);
    struct store_copy *copy = atomic_load(&store->copy);

    if (copy != NULL) {
        atomic_fetch_add(&copy->references, 1);
    }
    (void)pthread_mutex_unlock(&store->writer->lock);
    return copy;
}

bool store_is_diverted(const struct store *store)
{
    return atomic_load(&store->copy) != NULL;
}

void store_allocate_ahead(struct store *store)
{
    if (store->writer == NULL) {
        store_allocate(store);
    } else {
        atomic_store(&store->writer->allocates, true);
    }
}

/* --- starting and stopping --- */

static void writer_free(struct store *store)
{
    struct store_writer *writer = store->writer;

    while (writer->first != NULL) {
        backlog_pop(writer);
    }
    (void)pthread_cond_destroy(&writer->done);
    (void)pthread_cond_destroy(&writer->wake);
    (void)pthread_mutex_destroy(&writer->lock);
    free(writer);
    buffer_deinit(&store->redo);
    store->writer = NULL;
}

int store_writer_start(struct store *store, uint64_t memory_bytes_max, struct errmsg *err)
{
    assert(store->writer == NULL);
    assert(!atomic_load(&store->write_active));
    if (store->in_memory) {
        return STORE_OK;
    }
    struct store_writer *writer = calloc(1, sizeof(*writer));

    if (writer == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    (void)pthread_mutex_init(&writer->lock, NULL); /* This cannot fail on Linux. */
    condition_init(&writer->wake);
    condition_init(&writer->done);
    store->writer = writer;
    writer->memory_bytes_max = memory_bytes_max;
    errno = pthread_create(&writer->thread, NULL, writer_run, store);
    if (errno != 0) {
        const int rc = errmsg_set_errno(err, STORE_ENOMEM, "failed to start the store's thread");

        writer_free(store);
        return rc;
    }
    (void)pthread_mutex_lock(&writer->lock);
    writer_wait(writer);
    (void)pthread_mutex_unlock(&writer->lock);
    return STORE_OK;
}

void store_writer_stop(struct store *store)
{
    struct store_writer *writer = store->writer;

    if (writer == NULL) {
        return;
    }
    (void)pthread_mutex_lock(&writer->lock);
    writer->stopping = true;
    (void)pthread_mutex_unlock(&writer->lock);
    (void)pthread_cond_signal(&writer->wake);
    (void)pthread_join(writer->thread, NULL);
    writer_free(store);
}
