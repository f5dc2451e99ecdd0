/* Applies slow commands on a worker thread, each in its own transaction. The last command of a
 * restore is slow. So is any command that changes many records, such as deleting a large tree or
 * ending a session with many locks. While the worker runs, no other entry is applied, and
 * heartbeats continue. consensus_pass.c says which reads may use the previous state meanwhile. */

#include "server/consensus/storage/consensus_worker.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/watch.h"
#include "server/base/log.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_pass.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/primary/consensus_primary_log.h"
#include "server/consensus/storage/consensus_space.h"
#include "server/state/tables/catalog_write.h"

#define RESTORE_LOG "agent.server.restore"

struct consensus_worker_job {
    uv_work_t request;
    struct consensus *consensus;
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
    struct consensus_worker_job *job = context;

    buffer_append(&job->ended, id->bytes, UUID_BYTES);
    buffer_put_string(&job->ended, cause);
}

/* Like worker_on_ended, for a session that the command creates. */
static void worker_on_created(void *context, const struct session *session)
{
    struct consensus_worker_job *job = context;

    job->created = session->id;
    job->created_ttl_ms = session->ttl_ms;
}

static void worker_on_work(uv_work_t *request)
{
    struct consensus_worker_job *job = request->data;
    const struct command_observer observer = {.context = job,
                                              .primary_changed = consensus_primary_report,
                                              .session_created = worker_on_created,
                                              .session_ended = worker_on_ended,
                                              .session_end_recorded =
                                                  consensus_observer_template.session_end_recorded,
                                              .responses = &job->responses};

    store_write_begin(job->consensus->store, &job->txn);
    job->rc = command_apply(&job->txn, job->term, job->index, buffer_slice(&job->command),
                            &observer, &job->result);
    if (job->rc == COMMAND_EUNKNOWN) {
        store_write_abort(&job->txn);
        return;
    }
    store_require_memory(&job->txn, !job->ended.failed);
    store_applied_set(&job->txn, job->term, job->index);
    job->rc = store_write_commit(&job->txn);
}

/* Handles a command that failed, usually for lack of space. The transaction was aborted, so the
 * command is still the next one to apply. It is retried until it succeeds. */
static void worker_failed(struct consensus *consensus, const struct consensus_worker_job *job)
{
    const bool logged = consensus->apply.failed;

    assert(job->rc != STORE_OK);
    consensus_apply_replace_failed(consensus, job->rc, job->start_ms);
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
static void worker_replaced(struct consensus *consensus, const struct consensus_worker_job *job)
{
    if (job->result.status == COMMAND_DONE) {
        metrics_time_ns(consensus->options.metrics, METRIC_RAFT_FSM_RESTORE,
                        uv_hrtime() - job->start_ns);
        log_write(LOG_INFO, RESTORE_LOG, "restored the state from a snapshot: index=%llu",
                  (unsigned long long)job->index);
        consensus_session_replaced(consensus);
    } else {
        log_write(LOG_WARN, RESTORE_LOG, "refused a snapshot restore, the state is unchanged: %s",
                  job->result.error.text);
    }
}

static void worker_applied(struct consensus *consensus, struct consensus_worker_job *job)
{
    struct consensus_proposal *proposal = consensus_write_at(consensus, job->index);
    struct reader ended = reader_from(buffer_slice(&job->ended));
    struct uuid id;
    struct slice cause;

    assert(job->index <= consensus->apply_index);
    consensus_apply_succeeded(consensus);
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_FSM_APPLY, uv_hrtime() - job->start_ns);
    consensus_apply_advance(consensus, job->index, job->term);
    if (job->replaces) {
        worker_replaced(consensus, job);
    }
    consensus_space_grown(consensus, job->txn.growth_bytes);
    if (job->created_ttl_ms > 0) {
        consensus_observer_template.session_created(
            consensus, &(struct session){.id = job->created, .ttl_ms = job->created_ttl_ms});
    }
    while (catalog_ended_next(&ended, &id, &cause)) {
        consensus_observer_template.session_ended(consensus, &id, cause);
    }
    if (proposal != NULL && proposal->term == job->term) {
        proposal->result = job->result;
    }
    consensus_write_applied(consensus, job->index, job->term);
    consensus_write_complete(consensus);
    if (job->replaces) {
        watch_table_wake_all(consensus->options.watches);
    } else {
        watch_table_wake(consensus->options.watches, &job->txn);
    }
    consensus_read_recheck(consensus);
    if (consensus->role != RAFT_LEADER && consensus->leader != 0) {
        consensus_peer_status_announce_to(consensus, consensus->leader); /* It holds the writes. */
    }
}

static void worker_free(struct consensus_worker_job *job)
{
    store_changes_free(&job->txn);
    buffer_deinit(&job->command);
    buffer_deinit(&job->responses);
    buffer_deinit(&job->ended);
    free(job);
}

static void worker_on_done(uv_work_t *request, int status)
{
    struct consensus_worker_job *job = request->data;
    struct consensus *consensus = job->consensus;

    (void)status;
    assert(consensus->worker_job == job);
    assert(job->index == consensus->apply.index + 1); /* Nothing else was applied meanwhile. */
    consensus->worker_job = NULL;
    consensus_apply_hold(consensus, false);
    if (job->rc == COMMAND_EUNKNOWN) {
        consensus_apply_unknown(job->index, &job->result);
    }
    if (!consensus->stopping) {
        if (job->rc == STORE_OK) {
            worker_applied(consensus, job);
        } else {
            worker_failed(consensus, job);
        }
        consensus_wake(consensus);
    } else if (job->rc == STORE_OK) {
        /* DNS may have served the result, so the next start must replay this entry. */
        consensus_apply_advance(consensus, job->index, job->term);
    }
    worker_free(job);
}

void consensus_worker_start(struct consensus *consensus)
{
    struct raft_entry entry;

    assert(!consensus->apply.held);
    assert(consensus->worker_job == NULL);
    assert(consensus->apply.index < consensus->apply_index);
    if (!consensus_log_entry(consensus, consensus->apply.index + 1, &entry)) {
        consensus_apply_postpone(consensus);
        return;
    }
    struct consensus_worker_job *job = calloc(1, sizeof(*job));
    if (job == NULL) {
        consensus_fatal("out of memory");
    }
    job->request.data = job;
    job->consensus = consensus;
    job->index = consensus->apply.index + 1;
    job->start_ms = consensus_now_ms(consensus);
    job->start_ns = uv_hrtime();
    job->term = entry.term;
    job->replaces = command_replaces_state(slice_from(entry.data, entry.size));
    buffer_append(&job->command, entry.data, entry.size);
    consensus_pass_worker_starts(consensus, buffer_slice(&job->command));
    consensus->worker_job = job;
    consensus_apply_hold(consensus, true);
    consensus_wake(consensus); /* Some of the waiting reads may pass this entry. */
    if (job->command.failed || uv_queue_work(consensus->options.loop, &job->request, worker_on_work,
                                             worker_on_done) != 0) {
        consensus_fatal("cannot start a worker thread");
    }
}
