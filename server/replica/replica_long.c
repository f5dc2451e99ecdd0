/* Applies slow commands on a worker thread, each in its own transaction. The last command of a
 * restore is slow. So is any command that changes many records, such as deleting a large tree or
 * ending a session with many locks. While the worker runs, no other entry is applied, reads see the
 * previous state, and heartbeats continue. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/watch.h"
#include "server/base/log.h"
#include "server/replica/replica_internal.h"
#include "server/state/catalog_write.h"

#define RESTORE_LOG "agent.server.restore"

struct replica_long_work {
    uv_work_t request;
    struct replica *replica;
    raft_index index;
    raft_term term;
    /* the command is the last step of a snapshot restore and replaces the whole state */
    bool replaces;
    struct buffer command;
    struct command_result result;
    struct buffer answers; /* memory that `result` points into */
    struct buffer ended;   /* the sessions that ended, in the format of catalog_ended_next */
    /* after the commit, still holds the list of changes, for waking the watches */
    struct store_txn txn;
    uint64_t start_ms;
    uint64_t start_ns;
    int rc;
};

/* Called when the command ends a session. It only appends the session to work->ended, because it
 * runs on the worker thread and only the event loop may touch the TTL timers. long_applied removes
 * the session's timer later. */
static void long_on_ended(void *context, const struct uuid *id, struct slice cause)
{
    struct replica_long_work *work = context;

    buffer_append(&work->ended, id->bytes, UUID_BYTES);
    buffer_put_string(&work->ended, cause);
}

static void long_on_work(uv_work_t *request)
{
    struct replica_long_work *work = request->data;
    const struct command_observer observer = {.context = work,
                                              .primary_changed = replica_primary_report,
                                              .session_ended = long_on_ended,
                                              .session_end_recorded =
                                                  replica_observer_template.session_end_recorded,
                                              .answers = &work->answers};

    work->rc = store_write_begin(work->replica->store, &work->txn);
    if (work->rc != STORE_OK) {
        return;
    }
    work->rc = command_apply(&work->txn, work->term, work->index, buffer_slice(&work->command),
                             &observer, &work->result);
    if (work->rc == STORE_OK && work->ended.failed) {
        work->rc = STORE_ENOMEM;
    }
    if (work->rc == STORE_OK) {
        work->rc = store_applied_set(&work->txn, work->term, work->index);
    }
    if (work->rc == STORE_OK) {
        work->rc = store_write_commit(&work->txn);
    } else {
        store_write_abort(&work->txn);
    }
}

/* Handles a command that failed, usually for lack of space. The transaction was aborted, so the
 * command is still the next one to apply. It is retried until it succeeds. */
static void long_failed(struct replica *replica, const struct replica_long_work *work)
{
    const bool logged = replica->apply.failed;

    replica_apply_replace_failed(replica, work->rc, work->start_ms);
    if (work->replaces && !logged) {
        log_write(LOG_ERROR, RESTORE_LOG,
                  "not enough space to load the restored state beside the current one: this server "
                  "serves the old state until you free disk space or raise limits.state_max_size, "
                  "and then catches up: index=%llu",
                  (unsigned long long)work->index);
    }
}

/* Logs the outcome of a restore. The restored state has different sessions, so the leader restarts
 * all timers with their full TTL. */
static void long_replaced(struct replica *replica, const struct replica_long_work *work)
{
    if (work->result.status == COMMAND_DONE) {
        metrics_time_ns(replica->options.metrics, METRIC_RAFT_FSM_RESTORE,
                        uv_hrtime() - work->start_ns);
        log_write(LOG_INFO, RESTORE_LOG, "restored the state from a snapshot: index=%llu",
                  (unsigned long long)work->index);
    } else {
        log_write(LOG_WARN, RESTORE_LOG, "refused a snapshot restore, the state is unchanged: %s",
                  work->result.error.text);
    }
    if (replica->role == RAFT_LEADER && replica->sessions.timers_term == replica->term) {
        replica_session_start_timers(replica);
    }
}

static void long_applied(struct replica *replica, struct replica_long_work *work)
{
    struct replica_proposal *proposal = replica_write_at(replica, work->index);
    struct reader ended = reader_from(buffer_slice(&work->ended));
    struct uuid id;
    struct slice cause;

    replica_apply_succeeded(replica);
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_FSM_APPLY, uv_hrtime() - work->start_ns);
    replica_apply_advance(replica, work->index, work->term);
    if (work->replaces) {
        long_replaced(replica, work);
    }
    while (catalog_ended_next(&ended, &id, &cause)) {
        replica_observer_template.session_ended(replica, &id, cause);
    }
    if (proposal != NULL && proposal->term == work->term) {
        proposal->result = work->result;
    }
    replica_write_applied(replica, work->index, work->term);
    replica_write_complete(replica);
    if (work->replaces) {
        watch_table_wake_all(replica->options.watches);
    } else {
        watch_table_wake(replica->options.watches, &work->txn);
    }
    replica_read_recheck(replica);
}

static void long_free(struct replica_long_work *work)
{
    store_changes_free(&work->txn);
    buffer_deinit(&work->command);
    buffer_deinit(&work->answers);
    buffer_deinit(&work->ended);
    free(work);
}

static void long_on_worked(uv_work_t *request, int status)
{
    struct replica_long_work *work = request->data;
    struct replica *replica = work->replica;

    (void)status;
    replica->long_work = NULL;
    replica_apply_hold(replica, false);
    if (work->rc == COMMAND_EUNKNOWN) {
        replica_apply_unknown(work->index, &work->result);
    }
    if (!replica->stopping) {
        if (work->rc == STORE_OK) {
            long_applied(replica, work);
        } else {
            long_failed(replica, work);
        }
        replica_wake(replica);
    }
    long_free(work);
}

void replica_long_start(struct replica *replica)
{
    struct replica_long_work *work;
    struct raft_entry entry;

    assert(!replica->apply.held);
    if (!replica_log_entry(replica, replica->apply.index + 1, &entry)) {
        replica_apply_postpone(replica);
        return;
    }
    work = calloc(1, sizeof(*work));
    if (work == NULL) {
        replica_fatal("out of memory");
    }
    work->request.data = work;
    work->replica = replica;
    work->index = entry.index;
    work->start_ms = replica_now_ms(replica);
    work->start_ns = uv_hrtime();
    work->term = entry.term;
    work->replaces = command_replaces_state(slice_from(entry.data, entry.size));
    buffer_append(&work->command, entry.data, entry.size);
    replica->long_work = work;
    replica_apply_hold(replica, true);
    if (work->command.failed ||
        uv_queue_work(replica->options.loop, &work->request, long_on_work, long_on_worked) != 0) {
        replica_fatal("cannot start a worker thread");
    }
}
