/* Compacts the store. LMDB never returns the memory of free pages, which a large delete or a
 * restore leaves behind.
 *
 * A worker copies the state into a new store, and then replays the entries that were applied
 * meanwhile. The event loop replays the last few, and switches to the copy. No request waits for
 * the worker. The steps follow each other as snapshot jobs, so no snapshot is loaded between them.
 */

#include "server/consensus/storage/consensus_compact.h"

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/storage/consensus_snapshot_work.h"

enum {
    /* A copy that has not caught up after this many replays is discarded. */
    COMPACT_REPLAYS_MAX = 64,
    /* The delay doubles with each discarded copy, at most this many times. */
    COMPACT_DOUBLINGS_MAX = 7,
    /* Both stores together may take this many eighths of the server's memory. */
    COMPACT_MEMORY_EIGHTHS = 7,
};

static void compact_start(struct consensus *consensus)
{
    consensus_snapshot_start(consensus, SNAPSHOT_COMPACT, NULL, NULL, NULL, NULL);
}

static bool compact_is_wanted(const struct consensus *consensus)
{
    const struct store_usage *usage = &consensus->space.usage;
    const uint64_t enough_bytes = usage->used_bytes + usage->used_bytes / 2;
    const uint64_t peak_bytes = usage->memory_bytes + usage->used_bytes;

    return usage->memory_bytes >= enough_bytes + CONSENSUS_COMPACT_FREE_BYTES &&
           peak_bytes <= consensus->memory_bytes / 8 * COMPACT_MEMORY_EIGHTHS;
}

void consensus_compact_tick(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_compact *compact = &consensus->snapshots.compact;
    const uint64_t delay_ms = (uint64_t)CONSENSUS_COMPACT_DELAY_MS
                              << min_u64(compact->failures, COMPACT_DOUBLINGS_MAX);

    /* During a stall, the workers may all be waiting for the disk. A rejoin replaces the store. */
    if (!compact_is_wanted(consensus) || consensus->disk.sync_stalled || consensus->rejoin.active) {
        compact->since_ms = now_ms;
        compact->failures = 0;
    }
    if (consensus->snapshots.work == NULL && !consensus->apply.held &&
        duration_since_ms(compact->since_ms, now_ms) >= delay_ms) {
        compact->step = COMPACT_COPY;
        compact->replays = 0;
        compact_start(consensus);
    }
}

/* --- on any thread --- */

/* Applies compact->entries to the copy. Returns a store error, after which the copy is unchanged.
 */
static int compact_replay(struct consensus_compact *compact, struct store_work work_max)
{
    struct reader entries = reader_from(buffer_slice(&compact->entries));
    struct store_txn txn;
    uint64_t term, index;

    store_write_begin(compact->copy, &txn);
    store_applied_get(&txn, &term, &index);
    txn.work_max = work_max;
    while (store_ok(&txn) && !reader_done(&entries)) {
        struct command_result result;

        term = reader_u64(&entries);
        index++;
        const struct slice command = reader_string(&entries);

        if (command.size > 0) {
            /* The command is known, because it has been applied before. */
            (void)command_apply(&txn, term, index, command, NULL, &result);
        }
    }
    store_applied_set(&txn, term, index);
    const int rc = store_write_commit(&txn);

    store_changes_free(&txn);
    if (rc == STORE_OK) {
        compact->copy_index = index;
    }
    return rc;
}

void consensus_compact_release(struct consensus *consensus)
{
    struct consensus_compact *compact = &consensus->snapshots.compact;

    store_read_abort(&compact->replaced);
    store_close(compact->copy);
    compact->copy = NULL;
    buffer_deinit(&compact->entries);
}

void consensus_compact_work(struct consensus *consensus)
{
    struct consensus_compact *compact = &consensus->snapshots.compact;

    switch (compact->step) {
    case COMPACT_COPY:
        compact->rc = store_copy(consensus->store, &compact->copy, &compact->copy_index);
        break;
    case COMPACT_REPLAY:
        compact->rc = compact_replay(compact, (struct store_work){0});
        break;
    case COMPACT_RELEASE:
        consensus_compact_release(consensus);
        break;
    }
}

/* --- on the event loop --- */

/* Collects as many of the entries that the copy lacks as one iteration may apply. Returns false if
 * one is not available. */
static bool compact_collect(struct consensus *consensus, raft_index *last)
{
    struct consensus_compact *compact = &consensus->snapshots.compact;

    buffer_clear(&compact->entries);
    *last = compact->copy_index;
    while (*last < consensus->apply.index &&
           compact->entries.size < CONSENSUS_ITERATION_APPLY_BYTES_MAX) {
        struct raft_entry entry;

        if (++*last < wal_first_index(consensus->wal) ||
            !consensus_log_entry(consensus, *last, &entry)) {
            return false;
        }
        buffer_put_u64(&compact->entries, entry.term);
        buffer_put_string(&compact->entries, entry.type == RAFT_ENTRY_COMMAND
                                                 ? slice_from(entry.data, entry.size)
                                                 : SLICE_EMPTY);
    }
    return !compact->entries.failed;
}

/* Switches to the copy, or leaves more entries to the worker. Returns why the copy must be
 * discarded instead, or NULL. */
static const char *compact_advance(struct consensus *consensus)
{
    const struct store_work work_max = {.operations = CONSENSUS_COMMAND_OPERATIONS_MAX,
                                        .bytes = CONSENSUS_COMMAND_WORK_BYTES_MAX};
    struct consensus_compact *compact = &consensus->snapshots.compact;
    const int rc = compact->rc != STORE_OK ? compact->rc : consensus_apply_flush(consensus);
    raft_index last;

    if (rc != STORE_OK) {
        return store_strerror(rc);
    }
    /* A store that is this busy reuses its free pages. */
    if (consensus->apply.held || compact->replays++ == COMPACT_REPLAYS_MAX ||
        !compact_collect(consensus, &last)) {
        return "the state changes too quickly";
    }
    if (last != consensus->apply.index || compact_replay(compact, work_max) != STORE_OK) {
        compact->step = COMPACT_REPLAY;
        return NULL;
    }
    store_read_begin(consensus->store, &compact->replaced);
    store_replace(consensus->store, compact->copy);
    compact->copy = NULL;
    compact->step = COMPACT_RELEASE;
    return NULL;
}

void consensus_compact_worked(struct consensus *consensus)
{
    struct consensus_compact *compact = &consensus->snapshots.compact;

    if (compact->step == COMPACT_RELEASE) {
        compact->since_ms = consensus_now_ms(consensus);
        return;
    }
    const char *fault = compact_advance(consensus);

    if (fault != NULL) {
        log_write(compact->rc == STORE_OK ? LOG_INFO : LOG_WARN, SNAPSHOT_LOG,
                  "cannot return the state's unused memory, will retry: %s", fault);
        compact->failures++;
        compact->step = COMPACT_RELEASE;
    }
    compact_start(consensus);
}
