/* Applies slow commands on a worker thread, each in its own transaction. The last command of a
 * restore is slow. So is any command that changes many records, such as deleting a large tree or
 * ending a session with many locks. While the worker runs, no other entry is applied, reads see the
 * previous state, and heartbeats continue. */

#include "server/replica/storage/replica_worker.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/watch.h"
#include "server/base/log.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_space.h"
#include "server/state/tables/catalog_write.h"

#define RESTORE_LOG "agent.server.restore"

struct replica_worker_job {
    uv_work_t request;
    struct replica *replica;
    raft_index index;
    raft_term term;
    /* the command is the last step of a snapshot restore and replaces the whole state */
    bool replaces;
    struct buffer command;
    struct command_result result;
    struct buffer responses; /* memory that `result` points into */
    struct buffer ended;     /* the sessions that ended, in the format of catalog_ended_next */
    struct uuid created; /* the session that the command has created, if created_ttl_ms is not 0 */
    uint64_t created_ttl_ms;
    /* after the commit, still holds the list of changes, for waking the watches */
    struct store_txn txn;
    uint64_t start_ms;
    uint64_t start_ns;
    int rc;
};

/* Called when the command ends a session. It only appends the session to job->ended, because it
 * runs on the worker thread and only the event loop may touch the TTL timers. worker_applied
 * removes the session's timer later. */
static void worker_on_ended(void *context, const struct uuid *id, struct slice cause)
{
    struct replica_worker_job *job = context;

    buffer_append(&job->ended, id->bytes, UUID_BYTES);
    buffer_put_string(&job->ended, cause);
}

/* Like worker_on_ended, for a session that the command creates. */
static void worker_on_created(void *context, const struct session *session)
{
    struct replica_worker_job *job = context;

    job->created = session->id;
    job->created_ttl_ms = session->ttl_ms;
}

static void worker_on_work(uv_work_t *request)
{
    struct replica_worker_job *job = request->data;
    const struct command_observer observer = {.context = job,
                                              .primary_changed = replica_primary_report,
                                              .session_created = worker_on_created,
                                              .session_ended = worker_on_ended,
                                              .session_end_recorded =
                                                  replica_observer_template.session_end_recorded,
                                              .responses = &job->responses};

    job->rc = store_write_begin(job->replica->store, &job->txn);
    if (job->rc != STORE_OK) {
        return;
    }
    job->rc = command_apply(&job->txn, job->term, job->index, buffer_slice(&job->command),
                            &observer, &job->result);
    if (job->rc == STORE_OK && job->ended.failed) {
        job->rc = STORE_ENOMEM;
    }
    if (job->rc == STORE_OK) {
        job->rc = store_applied_set(&job->txn, job->term, job->index);
    }
    if (job->rc == STORE_OK) {
        job->rc = store_write_commit(&job->txn);
    } else {
        store_write_abort(&job->txn);
    }
}

/* Handles a command that failed, usually for lack of space. The transaction was aborted, so the
 * command is still the next one to apply. It is retried until it succeeds. */
static void worker_failed(struct replica *replica, const struct replica_worker_job *job)
{
    const bool logged = replica->apply.failed;

    assert(job->rc != STORE_OK);
    replica_apply_replace_failed(replica, job->rc, job->start_ms);
    if (job->replaces && !logged) {
        log_write(
            LOG_ERROR, RESTORE_LOG,
            "not enough memory to load the restored state beside the current one: this server "
            "serves the old state until you restart it with more memory, "
            "and then catches up: index=%llu",
            (unsigned long long)job->index);
    }
}

/* Logs the outcome of a restore. The restored state has different sessions, so the leader must
 * restart its timers. */
static void worker_replaced(struct replica *replica, const struct replica_worker_job *job)
{
    if (job->result.status == COMMAND_DONE) {
        metrics_time_ns(replica->options.metrics, METRIC_RAFT_FSM_RESTORE,
                        uv_hrtime() - job->start_ns);
        log_write(LOG_INFO, RESTORE_LOG, "restored the state from a snapshot: index=%llu",
                  (unsigned long long)job->index);
        replica_session_replaced(replica);
    } else {
        log_write(LOG_WARN, RESTORE_LOG, "refused a snapshot restore, the state is unchanged: %s",
                  job->result.error.text);
    }
}

static void worker_applied(struct replica *replica, struct replica_worker_job *job)
{
    struct replica_proposal *proposal = replica_write_at(replica, job->index);
    struct reader ended = reader_from(buffer_slice(&job->ended));
    struct uuid id;
    struct slice cause;

    assert(job->index <= replica->apply_index);
    replica_apply_succeeded(replica);
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_FSM_APPLY, uv_hrtime() - job->start_ns);
    replica_apply_advance(replica, job->index, job->term);
    if (job->replaces) {
        worker_replaced(replica, job);
    }
    replica_space_grown(replica, job->txn.growth_bytes);
    if (job->created_ttl_ms > 0) {
        replica_observer_template.session_created(
            replica, &(struct session){.id = job->created, .ttl_ms = job->created_ttl_ms});
    }
    while (catalog_ended_next(&ended, &id, &cause)) {
        replica_observer_template.session_ended(replica, &id, cause);
    }
    if (proposal != NULL && proposal->term == job->term) {
        proposal->result = job->result;
    }
    replica_write_applied(replica, job->index, job->term);
    replica_write_complete(replica);
    if (job->replaces) {
        watch_table_wake_all(replica->options.watches);
    } else {
        watch_table_wake(replica->options.watches, &job->txn);
    }
    replica_read_recheck(replica);
}

static void worker_free(struct replica_worker_job *job)
{
    store_changes_free(&job->txn);
    buffer_deinit(&job->command);
    buffer_deinit(&job->responses);
    buffer_deinit(&job->ended);
    free(job);
}

static void worker_on_done(uv_work_t *request, int status)
{
    struct replica_worker_job *job = request->data;
    struct replica *replica = job->replica;

    (void)status;
    assert(replica->worker_job == job);
    assert(job->index == replica->apply.index + 1); /* Nothing else was applied meanwhile. */
    replica->worker_job = NULL;
    replica_apply_hold(replica, false);
    if (job->rc == COMMAND_EUNKNOWN) {
        replica_apply_unknown(job->index, &job->result);
    }
    if (!replica->stopping) {
        if (job->rc == STORE_OK) {
            worker_applied(replica, job);
        } else {
            worker_failed(replica, job);
        }
        replica_wake(replica);
    } else if (job->rc == STORE_OK) {
        /* DNS may have served the result, so the next start must replay this entry. */
        replica_apply_advance(replica, job->index, job->term);
    }
    worker_free(job);
}

void replica_worker_start(struct replica *replica)
{
    struct raft_entry entry;

    assert(!replica->apply.held);
    assert(replica->worker_job == NULL);
    assert(replica->apply.index < replica->apply_index);
    if (!replica_log_entry(replica, replica->apply.index + 1, &entry)) {
        replica_apply_postpone(replica);
        return;
    }
    struct replica_worker_job *job = calloc(1, sizeof(*job));
    if (job == NULL) {
        replica_fatal("out of memory");
    }
    job->request.data = job;
    job->replica = replica;
    job->index = replica->apply.index + 1;
    job->start_ms = replica_now_ms(replica);
    job->start_ns = uv_hrtime();
    job->term = entry.term;
    job->replaces = command_replaces_state(slice_from(entry.data, entry.size));
    buffer_append(&job->command, entry.data, entry.size);
    replica->worker_job = job;
    replica_apply_hold(replica, true);
    if (job->command.failed ||
        uv_queue_work(replica->options.loop, &job->request, worker_on_work, worker_on_done) != 0) {
        replica_fatal("cannot start a worker thread");
    }
}
