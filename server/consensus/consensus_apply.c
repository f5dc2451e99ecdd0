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

#include "server/consensus/consensus_apply.h"

#include <assert.h>

#include "kv/watch.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_metrics.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/storage/consensus_compare.h"
#include "server/consensus/storage/consensus_space.h"
#include "server/consensus/storage/consensus_worker.h"

enum {
    /* If loading a snapshot or a restore into the store fails, the retry is delayed by this many
     * times the duration of the failed attempt. */
    REPLACE_REST_FACTOR = 4,
    /* The store's write transaction is committed at the first wake-up after this long. */
    APPLY_OPEN_MS = 100,
    /* Committed entries stop waiting for the local disk once a log write has taken this long. */
    APPLY_SYNC_WAIT_MS = 200,
    /* The same while a read is waiting. If the previous sync took this long, they do not wait. */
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
     * read them only after a consensus_read, which commits the transaction. */
    APPLY_LOOP_TABLES = 1 << STORE_INDEX | 1 << STORE_KV | 1 << STORE_TOMBSTONE |
                        1 << STORE_LOCK_DELAY | 1 << STORE_SESSION | 1 << STORE_SESSION_NODE |
                        1 << STORE_SESSION_KEY | 1 << STORE_JOURNAL | 1 << STORE_SEQUENCE |
                        1 << STORE_KEY_HISTORY | 1 << STORE_KEY_HISTORY_SIZE,
};

/* Returns whether the local disk is too slow to wait for. */
static bool consensus_apply_disk_is_slow(const struct consensus *consensus)
{
    const uint64_t oldest_ms = wal_oldest_us(consensus->wal) / 1000;

    return oldest_ms >= APPLY_SYNC_WAIT_MS ||
           (consensus_read_pending(consensus) &&
            (oldest_ms >= APPLY_READ_WAIT_MS ||
             atomic_load(&consensus->disk.last_sync_us) / 1000 >= APPLY_READ_WAIT_MS));
}

raft_index consensus_apply_limit(const struct consensus *consensus)
{
    const raft_index commit_index = raft_commit_index(consensus->raft);

    if (commit_index > consensus->apply_index && consensus_apply_disk_is_slow(consensus)) {
        return commit_index;
    }
    return consensus->apply_index;
}

void consensus_apply_unknown(raft_index index, const struct command_result *result)
{
    consensus_fatal(
        "entry %llu of the Raft log is a write that this version, %s, does not support: "
        "%s. A server with a newer version wrote the entry. No data is lost, and this "
        "server has not applied any part of the entry: upgrade this server to the "
        "version of the others and restart it",
        (unsigned long long)index, PROCONSUL_VERSION, result->error.text);
}

static bool consensus_apply_has_worked_enough(const struct store_txn *txn)
{
    return txn->work.operations >
               (uint64_t)APPLY_BATCH_WORK_FACTOR * CONSENSUS_COMMAND_OPERATIONS_MAX ||
           txn->work.bytes > (uint64_t)APPLY_BATCH_WORK_FACTOR * CONSENSUS_COMMAND_WORK_BYTES_MAX;
}

/* Applies a command. `txn` fails with STORE_EWORK if that needs too much work for the event loop.
 * The limit only decides which thread applies the command, so it cannot make servers diverge. */
static void consensus_apply_command(struct store_txn *txn, const struct raft_entry *entry,
                                    const struct command_observer *observer,
                                    struct command_result *result)
{
    const struct slice command = slice_from(entry->data, entry->size);

    txn->work_max =
        (struct store_work){.operations = txn->work.operations + CONSENSUS_COMMAND_OPERATIONS_MAX,
                            .bytes = txn->work.bytes + CONSENSUS_COMMAND_WORK_BYTES_MAX};
    if (command_apply(txn, entry->term, entry->index, command, observer, result) ==
        COMMAND_EUNKNOWN) {
        consensus_apply_unknown(entry->index, result);
    }
    txn->work_max = (struct store_work){0};
}

/* Undoes a command that was interrupted. It restarts the transaction and applies the entries up to
 * `last` again, which gives the same results. A savepoint around each command would cost more,
 * because few commands are interrupted. */
static void consensus_apply_undo(struct consensus *consensus, struct store_txn *txn,
                                 raft_index last)
{
    const raft_index first = consensus->apply.batch.index + 1;

    store_write_abort(txn);
    store_write_begin(consensus->store, txn);
    for (raft_index index = first; store_ok(txn) && index <= last; index++) {
        struct command_result result;
        struct raft_entry entry;

        if (!consensus_log_entry(consensus, index, &entry)) {
            store_fail(txn, STORE_ENOMEM); /* The entries are retried, as after a lack of memory. */
            return;
        }
        if (entry.type == RAFT_ENTRY_COMMAND) {
            /* The command is known, because it has been applied before. */
            (void)command_apply(txn, entry.term, index, slice_from(entry.data, entry.size), NULL,
                                &result);
        }
        consensus->apply.term = entry.term;
    }
}

static struct command_observer consensus_apply_observer(struct consensus *consensus,
                                                        raft_index index)
{
    struct command_observer observer = consensus_observer_template;

    observer.context = consensus;
    /* Past failovers must not appear in the log output again after a restart. */
    if (index <= consensus->rebuild.last_index) {
        observer.session_end_recorded = NULL;
        observer.primary_changed = NULL;
    }
    return observer;
}

/* Applies entries up to `last` in `txn`, stopping early at an entry that is for a worker. Sets
 * `*reached` to the last entry applied. The results of local clients' transactions are appended to
 * `responses`. */
static void consensus_apply_batch(struct consensus *consensus, struct store_txn *txn,
                                  raft_index last, struct buffer *responses, raft_index *reached)
{
    struct consensus_run run = {0};
    size_t bytes = 0;

    assert(!consensus->apply.batch.open); /* Nothing may commit a partly applied command. */
    assert(*reached == consensus->apply.index);
    assert(last > consensus->apply.index);
    assert(last <= consensus->apply_index);
    for (raft_index index = consensus->apply.index + 1; store_ok(txn) && index <= last; index++) {
        struct consensus_proposal *proposal = consensus_write_at(consensus, index);
        struct command_result ignored;
        struct raft_entry entry;

        if (!consensus_log_entry(consensus, index, &entry)) {
            consensus_apply_postpone(consensus);
            break;
        }
        assert(entry.index == index);
        if (entry.type == RAFT_ENTRY_COMMAND) {
            const struct slice command = slice_from(entry.data, entry.size);
            struct command_result *result =
                proposal != NULL && proposal->term == entry.term ? &proposal->result : &ignored;

            consensus_feature_level_guard(consensus, txn, &entry);
            if (index == consensus->apply.slow_index || command_replaces_state(command)) {
                consensus->apply.slow_index = index;
                break;
            }
            struct command_observer observer = consensus_apply_observer(consensus, index);

            observer.responses = result == &ignored ? NULL : responses;
            consensus_metrics_applying(consensus, &run, command);
            assert(index == *reached + 1);
            consensus_apply_command(txn, &entry, &observer, result);
            if (txn->failure == STORE_EWORK) {
                consensus_apply_undo(consensus, txn, *reached);
                consensus->apply.slow_index = index;
                break;
            }
            if (!store_ok(txn)) {
                return;
            }
        }
        consensus->apply.term = entry.term;
        *reached = index;
        bytes += entry.size;
        if (consensus_compare_wants(consensus, &entry)) {
            consensus->apply.hash_index = index;
            break;
        }
        if (bytes + responses->size > CONSENSUS_ITERATION_APPLY_BYTES_MAX ||
            consensus_apply_has_worked_enough(txn)) {
            break;
        }
    }
    consensus_metrics_applying(consensus, &run, SLICE_EMPTY);
    consensus->apply.batch.bytes += bytes;
}

void consensus_apply_failed(struct consensus *consensus, int rc, uint64_t now_ms)
{
    if (rc != STORE_EFULL && rc != STORE_ENOMEM) {
        consensus_fatal("the state cannot be written: %s", store_strerror(rc));
    }
    if (!consensus->apply.failed) {
        consensus->apply.failed_ms = now_ms;
        log_write(
            LOG_ERROR, CONSENSUS_LOG,
            "the state cannot be written until there is space: %s. Give this server more memory",
            store_strerror(rc));
    }
    consensus->apply.failed = true;
    consensus->apply.stalled = true;
    consensus->apply.retry_ms = now_ms + CONSENSUS_STALL_RETRY_MS;
}

void consensus_apply_replace_failed(struct consensus *consensus, int rc, uint64_t start_ms)
{
    const uint64_t now_ms = consensus_now_ms(consensus);
    const uint64_t took_ms = now_ms - start_ms;

    consensus_apply_failed(consensus, rc, now_ms);
    if (took_ms > CONSENSUS_STALL_RETRY_MS / REPLACE_REST_FACTOR) {
        consensus->apply.retry_ms = now_ms + REPLACE_REST_FACTOR * took_ms;
    }
}

void consensus_apply_succeeded(struct consensus *consensus)
{
    if (consensus->apply.failed) {
        log_write(LOG_INFO, CONSENSUS_LOG, "space is available again, resumed writing the state");
        consensus->apply.failed = false;
    }
}

/* Completes the proposals at indexes `first` to `last`. A proposal fails if its term differs from
 * the term of the applied entry, because another leader has then overwritten it. */
static void consensus_apply_respond(struct consensus *consensus, raft_index first, raft_index last)
{
    assert(first <= last);
    assert(last <= consensus->apply_index);
    for (raft_index index = first; index <= last && consensus->writes.logged_count > 0; index++) {
        consensus_write_applied(consensus, index, raft_term_at(consensus->raft, index));
    }
    consensus_write_complete(consensus);
}

/* Ends the transaction, and commits it if it has applied an entry. Returns its first error. */
static int consensus_apply_end(struct consensus *consensus)
{
    struct consensus_applying *applying = &consensus->apply.batch;
    int rc = applying->txn.failure;

    assert(!consensus->apply.held);
    assert(applying->index <= consensus->apply.index);
    applying->open = false;
    if (rc == STORE_OK && consensus->apply.index > applying->index) {
        consensus_space_grown(consensus, applying->txn.growth_bytes - (int64_t)applying->bytes);
        if ((applying->txn.tables_written & 1 << STORE_ACL) != 0) {
            consensus->apply.acl_index = consensus->apply.index;
        }
        store_applied_set(&applying->txn, consensus->apply.term, consensus->apply.index);
        rc = store_write_commit(&applying->txn);
    }
    store_write_abort(&applying->txn); /* Does nothing after a commit. */
    if (rc != STORE_OK) {
        consensus->apply.index = applying->index;
        consensus->apply.term = applying->term;
        consensus_apply_failed(consensus, rc, consensus_now_ms(consensus));
    }
    return rc;
}

int consensus_apply_flush(struct consensus *consensus)
{
    return consensus->apply.batch.open ? consensus_apply_end(consensus) : STORE_OK;
}

static void consensus_apply_begin(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_applying *applying = &consensus->apply.batch;

    assert(!consensus->apply.held); /* A worker thread may be writing to the store. */
    assert(!consensus->apply.stalled);
    if (applying->open) {
        assert(applying->index < consensus->apply.index);
        /* Reuse the open transaction, but mark it as not open while commands are applied. Otherwise
         * consensus_apply_flush could commit a partly applied command. */
        applying->open = false;
        return;
    }
    *applying = (struct consensus_applying){.index = consensus->apply.index,
                                            .term = consensus->apply.term,
                                            .due_ms = now_ms + APPLY_OPEN_MS};
    store_write_begin(consensus->store, &applying->txn);
}

/* Returns whether the store's transaction may stay open after a batch, so that clients get their
 * responses before it is committed. After a failure, the commit might fail again, so it must happen
 * before the responses are sent. With -dev, the transaction never stays open, because the log does
 * not keep the entries that a retry would need. */
static bool consensus_apply_may_stay_open(const struct consensus *consensus)
{
    return !consensus->apply.failed && consensus->options.data_dir != NULL &&
           consensus->apply.batch.bytes < APPLY_OPEN_BYTES_MAX &&
           consensus->apply.batch.txn.kv_pages < APPLY_OPEN_PAGES_MAX &&
           !consensus_apply_has_worked_enough(&consensus->apply.batch.txn) &&
           (consensus->apply.batch.txn.tables_written & ~(uint64_t)APPLY_LOOP_TABLES) == 0;
}

void consensus_apply(struct consensus *consensus)
{
    const uint64_t now_ms = consensus_now_ms(consensus);
    const raft_index before = consensus->apply.index;
    raft_index last = consensus->apply_index;
    raft_index reached = before;
    struct store_txn *txn = &consensus->apply.batch.txn;
    struct buffer responses = {0};

    assert(consensus->loop.in_iteration);
    if (consensus->apply.stalled && now_ms >= consensus->apply.retry_ms) {
        consensus->apply.stalled = false;
    }
    if (!consensus_apply_pending(consensus)) {
        consensus_session_applied(consensus);
        return;
    }
    if (last - before > CONSENSUS_ITERATION_APPLY_MAX) {
        last = before + CONSENSUS_ITERATION_APPLY_MAX;
    }
    const uint64_t start_ns = uv_hrtime();

    consensus_apply_begin(consensus, now_ms);
    consensus_apply_batch(consensus, txn, last, &responses, &reached);
    struct store_txn noted = store_changes_take(txn);

    assert(consensus->apply.index == before);
    assert(reached <= last);
    consensus->apply.index = reached;
    consensus->apply.batch.open =
        store_ok(txn) && reached > before && consensus_apply_may_stay_open(consensus);
    if (!consensus->apply.batch.open && consensus_apply_end(consensus) != STORE_OK) {
        buffer_deinit(&responses);
        store_changes_free(&noted);
        return;
    }
    if (reached == before) {
        buffer_deinit(&responses);
        store_changes_free(&noted);
        if (consensus->apply.slow_index == before + 1 && !consensus->apply.stalled) {
            consensus_worker_start(consensus);
        }
        consensus_session_applied(consensus);
        return;
    }
    assert(consensus->apply.index == reached);
    wal_applied(consensus->wal, reached);
    consensus_apply_succeeded(consensus);
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_FSM_APPLY, uv_hrtime() - start_ns);
    metrics_sample(consensus->options.metrics, METRIC_RAFT_FSM_BATCH, (double)(reached - before));
    if (consensus->role == RAFT_LEADER) {
        metrics_gauge(consensus->options.metrics, METRIC_RAFT_COMMIT_NUM_LOGS,
                      (double)(reached - before));
    }
    /* Wake the watches before responding to the writers. A watch may refresh cached ACL
     * permissions, and a client's next request must not be authorized with outdated ones. */
    watch_table_wake(consensus->options.watches, &noted);
    consensus_apply_respond(consensus, before + 1, reached);
    buffer_deinit(&responses);
    store_changes_free(&noted);
    consensus_read_recheck(consensus);
    consensus_session_applied(consensus);
    consensus_read_tick(consensus);
    if (consensus->apply.hash_index == consensus->apply.index) {
        consensus_compare_start(consensus);
    }
    if (consensus->options.data_dir == NULL && reached > CONSENSUS_ITERATION_APPLY_MAX) {
        char message[WAL_ERROR_BYTES_MAX];

        /* With -dev there are no followers and no restarts, so applied entries can be dropped. */
        (void)wal_trim(consensus->wal, reached - CONSENSUS_ITERATION_APPLY_MAX, message);
    }
}

void consensus_apply_advance(struct consensus *consensus, raft_index index, raft_term term)
{
    assert(!consensus->apply.batch.open);
    consensus->apply.index = index;
    consensus->apply.term = term;
}

void consensus_apply_restart(struct consensus *consensus)
{
    assert(!consensus->apply.batch.open);
    assert(!consensus->apply.held);
    consensus->apply = (struct consensus_apply){0};
}

void consensus_apply_hold(struct consensus *consensus, bool held)
{
    assert(!consensus->apply.batch.open); /* The store allows only one writer. */
    assert(held || consensus->apply.held);
    consensus->apply.held = held;
}

void consensus_apply_postpone(struct consensus *consensus)
{
    consensus->apply.stalled = true;
    consensus->apply.retry_ms = consensus_now_ms(consensus) + CONSENSUS_STALL_RETRY_MS;
}
