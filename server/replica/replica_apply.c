/* Applies committed entries to the store in batches.
 *
 * The Raft log already makes a write durable. Committing the store's transaction only makes the
 * write visible to readers, and one commit costs as much as twenty writes. The transaction
 * therefore stays open across batches until a reader needs the data. The event loop commits the
 * transaction before it reads. A transaction that changes tables that the DNS threads read is
 * committed immediately. So is a transaction that has grown large.
 *
 * A server normally applies an entry once the entry is committed and in its own log on disk. If the
 * disk is slow, the server applies committed entries without waiting for it, so that reads and
 * renewals never wait for a sync. This is safe because a quorum has stored those entries. */

#include "server/replica/replica_apply.h"

#include <assert.h>

#include "kv/watch.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_compare.h"
#include "server/replica/storage/replica_space.h"
#include "server/replica/storage/replica_worker.h"

enum {
    /* If loading a snapshot or a restore into the store fails, the retry is delayed by this many
     * times the duration of the failed attempt. */
    REPLACE_REST_FACTOR = 4,
    /* The store's write transaction is committed at the first wake-up after this long. */
    APPLY_OPEN_MS = 100,
    /* Committed entries stop waiting for the local disk once a log write has taken this long. */
    APPLY_SYNC_WAIT_MS = 200,
    /* The same while a read is waiting. It also applies to the average of the recent syncs. */
    APPLY_READ_WAIT_MS = 20,
    /* The store's open transaction is committed once it holds this many bytes of commands. */
    APPLY_OPEN_BYTES_MAX = 64 * 1024,
    /* The store's open transaction is committed once it has changed this many KV pages. LMDB never
     * frees the memory that it allocates for changed pages. */
    APPLY_OPEN_PAGES_MAX = 56,
    /* A batch ends once its transaction has done this multiple of the work that one command may
     * do. */
    APPLY_BATCH_WORK_FACTOR = 4,
    /* The tables whose changes may stay in the store's open transaction for a while. Uncommitted
     * changes are invisible to other threads. That is safe for these tables, because other threads
     * read them only after a replica_read, which commits the transaction. */
    APPLY_LOOP_TABLES = 1 << STORE_INDEX | 1 << STORE_KV | 1 << STORE_TOMBSTONE |
                        1 << STORE_LOCK_DELAY | 1 << STORE_SESSION | 1 << STORE_SESSION_NODE |
                        1 << STORE_SESSION_KEY | 1 << STORE_JOURNAL,
};

bool replica_apply_pending(const struct replica *replica)
{
    return replica->apply_index > replica->apply.index && !replica->apply.stalled &&
           !replica->apply.held && !replica->compare.differs;
}

/* Returns whether the local disk is too slow to wait for. */
static bool replica_apply_disk_is_slow(const struct replica *replica)
{
    const uint64_t oldest_ms = wal_oldest_us(replica->wal) / 1000;

    return oldest_ms >= APPLY_SYNC_WAIT_MS ||
           (replica_read_pending(replica) &&
            (oldest_ms >= APPLY_READ_WAIT_MS ||
             atomic_load(&replica->disk.sync_us) / 1000 >= APPLY_READ_WAIT_MS));
}

raft_index replica_apply_limit(const struct replica *replica)
{
    const raft_index commit_index = raft_commit_index(replica->raft);

    if (commit_index > replica->apply_index && replica_apply_disk_is_slow(replica)) {
        return commit_index;
    }
    return replica->apply_index;
}

void replica_apply_unknown(raft_index index, const struct command_result *result)
{
    replica_fatal("entry %llu of the Raft log is a write that this version, %s, does not support: "
                  "%s. A server with a newer version wrote the entry. No data is lost, and this "
                  "server has not applied any part of the entry: upgrade this server to the "
                  "version of the others and restart it",
                  (unsigned long long)index, PROCONSUL_VERSION, result->error.text);
}

static bool replica_apply_has_worked_enough(const struct store_txn *txn)
{
    return txn->work.operations >
               (uint64_t)APPLY_BATCH_WORK_FACTOR * REPLICA_COMMAND_OPERATIONS_MAX ||
           txn->work.bytes > (uint64_t)APPLY_BATCH_WORK_FACTOR * REPLICA_COMMAND_WORK_BYTES_MAX;
}

/* Applies a command, or returns STORE_EWORK if it needs too much work for the event loop. The limit
 * only decides which thread applies the command, so it cannot make servers diverge. */
static int replica_apply_command(struct store_txn *txn, const struct raft_entry *entry,
                                 const struct command_observer *observer,
                                 struct command_result *result)
{
    const struct slice command = slice_from(entry->data, entry->size);

    txn->work_max =
        (struct store_work){.operations = txn->work.operations + REPLICA_COMMAND_OPERATIONS_MAX,
                            .bytes = txn->work.bytes + REPLICA_COMMAND_WORK_BYTES_MAX};
    const int rc = command_apply(txn, entry->term, entry->index, command, observer, result);

    txn->work_max = (struct store_work){0};
    if (rc == COMMAND_EUNKNOWN) {
        replica_apply_unknown(entry->index, result);
    }
    return rc;
}

/* Undoes a command that was interrupted. It restarts the transaction and applies the entries up to
 * `last` again, which gives the same results. A savepoint around each command would cost more,
 * because few commands are interrupted. Returns a store error code. */
static int replica_apply_undo(struct replica *replica, struct store_txn *txn, raft_index last)
{
    const raft_index first = replica->apply.batch.index + 1;

    store_write_abort(txn);
    int rc = store_write_begin(replica->store, txn);

    for (raft_index index = first; rc == STORE_OK && index <= last; index++) {
        struct command_result result;
        struct raft_entry entry;

        if (!replica_log_entry(replica, index, &entry)) {
            return STORE_ENOMEM; /* The entries are retried, as after a lack of memory. */
        }
        if (entry.type == RAFT_ENTRY_COMMAND) {
            rc = command_apply(txn, entry.term, index, slice_from(entry.data, entry.size), NULL,
                               &result);
        }
        replica->apply.term = entry.term;
    }
    return rc;
}

static struct command_observer replica_apply_observer(struct replica *replica, raft_index index)
{
    struct command_observer observer = replica_observer_template;

    observer.context = replica;
    /* Past failovers must not appear in the log output again after a restart. */
    if (index <= replica->rebuild.last_index) {
        observer.session_end_recorded = NULL;
        observer.primary_changed = NULL;
    }
    return observer;
}

/* Applies entries up to `last` in `txn`, stopping early at an entry that is for a worker. Sets
 * `*reached` to the last entry applied. The results of local clients' transactions are appended to
 * `responses`. Returns a store error code. */
static int replica_apply_batch(struct replica *replica, struct store_txn *txn, raft_index last,
                               struct buffer *responses, raft_index *reached)
{
    struct replica_run run = {0};
    size_t bytes = 0;

    assert(!replica->apply.batch.open); /* Nothing may commit a partly applied command. */
    assert(*reached == replica->apply.index);
    assert(last > replica->apply.index);
    assert(last <= replica->apply_index);
    for (raft_index index = replica->apply.index + 1; index <= last; index++) {
        struct replica_proposal *proposal = replica_write_at(replica, index);
        struct command_result ignored;
        struct raft_entry entry;

        if (!replica_log_entry(replica, index, &entry)) {
            replica_apply_postpone(replica);
            break;
        }
        assert(entry.index == index);
        if (entry.type == RAFT_ENTRY_COMMAND) {
            const struct slice command = slice_from(entry.data, entry.size);
            struct command_result *result =
                proposal != NULL && proposal->term == entry.term ? &proposal->result : &ignored;
            int rc = replica_feature_level_guard(replica, txn, &entry);

            if (rc != STORE_OK) {
                return rc;
            }
            if (index == replica->apply.slow_index || command_replaces_state(command)) {
                replica->apply.slow_index = index;
                break;
            }
            struct command_observer observer = replica_apply_observer(replica, index);

            observer.responses = result == &ignored ? NULL : responses;
            replica_metrics_applying(replica, &run, command);
            assert(index == *reached + 1);
            rc = replica_apply_command(txn, &entry, &observer, result);
            if (rc == STORE_EWORK &&
                (rc = replica_apply_undo(replica, txn, *reached)) == STORE_OK) {
                replica->apply.slow_index = index;
                break;
            }
            if (rc != STORE_OK) {
                return rc;
            }
        }
        replica->apply.term = entry.term;
        *reached = index;
        bytes += entry.size;
        if (replica_compare_wants(replica, &entry)) {
            replica->apply.hash_index = index;
            break;
        }
        if (bytes + responses->size > REPLICA_ITERATION_APPLY_BYTES_MAX ||
            replica_apply_has_worked_enough(txn)) {
            break;
        }
    }
    replica_metrics_applying(replica, &run, SLICE_EMPTY);
    replica->apply.batch.bytes += bytes;
    return txn->changes.failed ? STORE_ENOMEM : txn->failure;
}

void replica_apply_failed(struct replica *replica, int rc, uint64_t now_ms)
{
    if (rc != STORE_EFULL && rc != STORE_ENOMEM) {
        replica_fatal("the state cannot be written: %s", store_strerror(rc));
    }
    if (!replica->apply.failed) {
        replica->apply.failed_ms = now_ms;
        log_write(
            LOG_ERROR, REPLICA_LOG,
            "the state cannot be written until there is space: %s. Give this server more memory",
            store_strerror(rc));
    }
    replica->apply.failed = true;
    replica->apply.stalled = true;
    replica->apply.retry_ms = now_ms + REPLICA_STALL_RETRY_MS;
}

void replica_apply_replace_failed(struct replica *replica, int rc, uint64_t start_ms)
{
    const uint64_t now_ms = replica_now_ms(replica);
    const uint64_t took_ms = now_ms - start_ms;

    replica_apply_failed(replica, rc, now_ms);
    if (took_ms > REPLICA_STALL_RETRY_MS / REPLACE_REST_FACTOR) {
        replica->apply.retry_ms = now_ms + REPLACE_REST_FACTOR * took_ms;
    }
}

void replica_apply_succeeded(struct replica *replica)
{
    if (replica->apply.failed) {
        log_write(LOG_INFO, REPLICA_LOG, "space is available again, resumed writing the state");
        replica->apply.failed = false;
    }
}

/* Completes the proposals at indexes `first` to `last`. A proposal fails if its term differs from
 * the term of the applied entry, because another leader has then overwritten it. */
static void replica_apply_respond(struct replica *replica, raft_index first, raft_index last)
{
    assert(first <= last);
    assert(last <= replica->apply_index);
    for (raft_index index = first; index <= last && replica->writes.logged_count > 0; index++) {
        replica_write_applied(replica, index, raft_term_at(replica->raft, index));
    }
    replica_write_complete(replica);
}

/* Commits the transaction, or aborts it if `rc` is an error. */
static int replica_apply_end(struct replica *replica, int rc)
{
    struct replica_applying *applying = &replica->apply.batch;

    assert(!replica->apply.held);
    assert(applying->index <= replica->apply.index);
    applying->open = false;
    if (rc == STORE_OK && replica->apply.index > applying->index) {
        replica_space_grown(replica, applying->txn.growth_bytes - (int64_t)applying->bytes);
        if ((applying->txn.tables_written & 1 << STORE_ACL) != 0) {
            replica->apply.acl_index = replica->apply.index;
        }
        /* The transaction remembers a failure, which the commit then reports. */
        (void)store_applied_set(&applying->txn, replica->apply.term, replica->apply.index);
        rc = store_write_commit(&applying->txn);
    }
    store_write_abort(&applying->txn); /* Does nothing after a commit. */
    if (rc != STORE_OK) {
        replica->apply.index = applying->index;
        replica->apply.term = applying->term;
        replica_apply_failed(replica, rc, replica_now_ms(replica));
    }
    return rc;
}

int replica_apply_flush(struct replica *replica)
{
    return replica->apply.batch.open ? replica_apply_end(replica, STORE_OK) : STORE_OK;
}

static int replica_apply_begin(struct replica *replica, uint64_t now_ms)
{
    struct replica_applying *applying = &replica->apply.batch;

    assert(!replica->apply.held); /* A worker thread may be writing to the store. */
    assert(!replica->apply.stalled);
    if (applying->open) {
        assert(applying->index < replica->apply.index);
        /* Reuse the open transaction, but mark it as not open while commands are applied. Otherwise
         * replica_apply_flush could commit a partly applied command. */
        applying->open = false;
        return STORE_OK;
    }
    *applying = (struct replica_applying){.index = replica->apply.index,
                                          .term = replica->apply.term,
                                          .due_ms = now_ms + APPLY_OPEN_MS};
    return store_write_begin(replica->store, &applying->txn);
}

/* Returns whether the store's transaction may stay open after a batch, so that clients get their
 * responses before it is committed. After a failure, the commit might fail again, so it must happen
 * before the responses are sent. With -dev, the transaction never stays open, because the log does
 * not keep the entries that a retry would need. */
static bool replica_apply_may_stay_open(const struct replica *replica)
{
    return !replica->apply.failed && replica->options.data_dir != NULL &&
           replica->apply.batch.bytes < APPLY_OPEN_BYTES_MAX &&
           replica->apply.batch.txn.kv_pages < APPLY_OPEN_PAGES_MAX &&
           !replica_apply_has_worked_enough(&replica->apply.batch.txn) &&
           (replica->apply.batch.txn.tables_written & ~(uint64_t)APPLY_LOOP_TABLES) == 0;
}

void replica_apply(struct replica *replica)
{
    const uint64_t now_ms = replica_now_ms(replica);
    const raft_index before = replica->apply.index;
    raft_index last = replica->apply_index;
    raft_index reached = before;
    struct buffer responses = {0};

    assert(replica->loop.in_iteration);
    if (replica->apply.stalled && now_ms >= replica->apply.retry_ms) {
        replica->apply.stalled = false;
    }
    if (!replica_apply_pending(replica)) {
        replica_session_applied(replica);
        return;
    }
    if (last - before > REPLICA_ITERATION_APPLY_MAX) {
        last = before + REPLICA_ITERATION_APPLY_MAX;
    }
    const uint64_t start_ns = uv_hrtime();

    int rc = replica_apply_begin(replica, now_ms);
    if (rc == STORE_OK) {
        rc = replica_apply_batch(replica, &replica->apply.batch.txn, last, &responses, &reached);
    }
    struct store_txn noted = store_changes_take(&replica->apply.batch.txn);

    assert(replica->apply.index == before);
    assert(reached <= last);
    replica->apply.index = reached;
    replica->apply.batch.open =
        rc == STORE_OK && reached > before && replica_apply_may_stay_open(replica);
    if (!replica->apply.batch.open && replica_apply_end(replica, rc) != STORE_OK) {
        buffer_deinit(&responses);
        store_changes_free(&noted);
        return;
    }
    if (reached == before) {
        buffer_deinit(&responses);
        store_changes_free(&noted);
        if (replica->apply.slow_index == before + 1 && !replica->apply.stalled) {
            replica_worker_start(replica);
        }
        replica_session_applied(replica);
        return;
    }
    assert(replica->apply.index == reached);
    wal_applied(replica->wal, reached);
    replica_apply_succeeded(replica);
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_FSM_APPLY, uv_hrtime() - start_ns);
    metrics_sample(replica->options.metrics, METRIC_RAFT_FSM_BATCH, (double)(reached - before));
    if (replica->role == RAFT_LEADER) {
        metrics_gauge(replica->options.metrics, METRIC_RAFT_COMMIT_NUM_LOGS,
                      (double)(reached - before));
    }
    /* Wake the watches before responding to the writers. A watch may refresh cached ACL
     * permissions, and a client's next request must not be authorized with outdated ones. */
    watch_table_wake(replica->options.watches, &noted);
    replica_apply_respond(replica, before + 1, reached);
    buffer_deinit(&responses);
    store_changes_free(&noted);
    replica_read_recheck(replica);
    replica_session_applied(replica);
    replica_read_tick(replica);
    if (replica->apply.hash_index == replica->apply.index) {
        replica_compare_start(replica);
    }
    if (replica->options.data_dir == NULL && reached > REPLICA_ITERATION_APPLY_MAX) {
        char message[WAL_ERROR_BYTES_MAX];

        /* With -dev there are no followers and no restarts, so applied entries can be dropped. */
        (void)wal_trim(replica->wal, reached - REPLICA_ITERATION_APPLY_MAX, message);
    }
}

void replica_apply_advance(struct replica *replica, raft_index index, raft_term term)
{
    assert(!replica->apply.batch.open);
    replica->apply.index = index;
    replica->apply.term = term;
}

void replica_apply_hold(struct replica *replica, bool held)
{
    assert(!replica->apply.batch.open); /* The store allows only one writer. */
    assert(held || replica->apply.held);
    replica->apply.held = held;
}

void replica_apply_postpone(struct replica *replica)
{
    replica->apply.stalled = true;
    replica->apply.retry_ms = replica_now_ms(replica) + REPLICA_STALL_RETRY_MS;
}
