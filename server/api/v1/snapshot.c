/* Implements /v1/snapshot, which saves the whole state as an archive or restores one. The archive
 * is kept in an unlinked file and is never held in memory as a whole.
 *
 * To save, a worker thread writes the archive from one read transaction while the server keeps
 * running.
 *
 * To restore, a worker thread first unpacks and verifies the whole archive. A server with a backup
 * directory then saves the current state there. The archive's records go through the Raft log in
 * chunks, and every server stores them in a staging table, apart from the live state. A final
 * command replaces the state with the staged records (server/state/commands/restore.h), so an
 * earlier failure changes nothing. If the leader dies, the outcome of a command is unknown and the
 * command is proposed again. That is safe because the commands are idempotent. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/volume.h"
#include "server/api/consul/snapshot/consul_state.h"
#include "server/api/v1/v1.h"
#include "server/base/file_queue.h"
#include "server/base/handle.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/cluster/acl/acl_fetch.h"
#include "server/cluster/backup/backup.h"
#include "server/config/config.h"
#include "server/state/snapshot/archive.h"

#define SNAPSHOT_HTTP_LOG "agent.http.snapshot"
#define RESTORE_UNREADABLE_MESSAGE "the store cannot be read"

enum {
    /* A restore sends the snapshot's records in Raft commands of about this size. */
    SNAPSHOT_CHUNK_BYTES = 256 * 1024,
    /* The servers apply some chunks while they sync the next ones. The event loop applies all that
     * are committed in one step, for which reads wait. */
    SNAPSHOT_CHUNKS_IN_FLIGHT = 3,
    SNAPSHOT_RETRY_MS = 500,
    SNAPSHOT_BACKUP_POLL_MS = 50,
    /* maximum number of times that a restore retries without any progress */
    SNAPSHOT_RETRIES_MAX = 60,
    /* The state in an uploaded snapshot may unpack to at most this many times the size of
     * limits.state_max_size. */
    SNAPSHOT_STATE_BYTES_MAX_FACTOR = 2,
};

enum snapshot_step {
    STEP_SAVE,
    STEP_OPEN, /* unpack and verify the archive */
    STEP_READ, /* read the next chunk of records */
};

/* A command of a restore, which is kept until its outcome is known. */
struct restore_proposal {
    struct snapshot_request *snapshot;
    enum proposal_state { PROPOSAL_FREE, PROPOSAL_PENDING, PROPOSAL_FAILED } state;
    struct buffer command;
};

/* The state of one save or restore. It holds the HTTP request until the response is sent. */
struct snapshot_request {
    struct http_request *request;
    struct v1 *v1;
    enum snapshot_step step;
    uint64_t start_ns; /* start time from uv_hrtime, for the metrics */
    uv_work_t work;
    int rc;
    struct errmsg err;
    /* Fields for saving. */
    struct consensus_read read;
    struct consensus_freshness freshness;
    struct raft_configuration configuration;
    struct snapshot_meta meta;
    struct buffer servers; /* the Raft servers as a JSON array */
    uint8_t acl_restrictions;
    archive_export exporter;
    struct snapshot_request *next_save; /* the save that waits for this one, or NULL */
    /* This is a save that http_slot_admit has admitted, so http_save_release must be called. */
    bool saves;
    int fd; /* the archive file, or -1 */
    uint64_t bytes;
    /* Fields for restoring. */
    struct http_spool *spool; /* the uploaded archive */
    uint64_t state_bytes_max; /* size limit for the unpacked state */
    struct consul_import import;
    bool may_open; /* set by ?without-acls: the restore may weaken the protection of the data */
    struct restore_options options;
    struct buffer sequence;  /* of the request, whose client may be gone before the last command */
    bool reports_acls;       /* set by ?report-acls */
    bool needs_backup;       /* set by ?require-backup */
    struct backup *backup;   /* non-NULL while the current state is being saved */
    struct errmsg backed_up; /* the sentence that reports that backup, or empty before it */
    bool keeps_acls;         /* as far as the state at the start of the restore tells */
    bool unchecked;          /* ACLs were disabled when the request was admitted */
    /* The cluster's ACL_BOOTSTRAP_KEY entry, if it is restored in addition to the archive. */
    bool keeps_bootstrap;
    char bootstrap[sizeof(uint64_t)];
    /* set by ?takeover: the serial number that the migration record must have, or 0 */
    uint64_t migration_serial;
    uint64_t first_serial; /* the serial number of that record when the staging began */
    struct archive *archive;
    struct uuid id;
    enum command_restore_step proposed; /* the step of the latest command */
    struct buffer records;
    bool reading; /* A worker owns `records`, `rc` and the archive. */
    struct restore_proposal proposals[SNAPSHOT_CHUNKS_IN_FLIGHT];
    uv_timer_t *timer;
    unsigned retries;
    char failure[ERRMSG_BYTES_MAX]; /* why the restore has failed, or empty */
};

static void snapshot_work_done(uv_work_t *work, int status);

/* Frees everything except the HTTP request. */
static void snapshot_on_free(uv_work_t *work)
{
    archive_free(CONTAINER_OF(work, struct snapshot_request, work)->archive);
}

static void snapshot_on_freed(uv_work_t *work, int status)
{
    (void)status;
    free(CONTAINER_OF(work, struct snapshot_request, work));
}

static void snapshot_free(struct snapshot_request *snapshot)
{
    if (snapshot->timer != NULL) {
        snapshot->timer->data = snapshot->timer;
        uv_close((uv_handle_t *)snapshot->timer, handle_free_data);
    }
    backup_free(snapshot->backup);
    file_close_later(snapshot->v1->loop, snapshot->fd);
    buffer_deinit(&snapshot->servers);
    buffer_deinit(&snapshot->sequence);
    buffer_deinit(&snapshot->records);
    for (size_t i = 0; i < SNAPSHOT_CHUNKS_IN_FLIGHT; i++) {
        buffer_deinit(&snapshot->proposals[i].command);
    }
    /* Closing the unpacked state frees its pages, which is slow. This fails only for a missing
     * callback. */
    (void)uv_queue_work(snapshot->v1->loop, &snapshot->work, snapshot_on_free, snapshot_on_freed);
}

/* --- Responses. Each of them ends the operation. --- */

/* Ends this save's or restore's use of the HTTP request: releases its admission as a save, frees
 * the uploaded file, and drops the hold that keeps the request alive. Returns true if the client is
 * still waiting for a response. */
static bool snapshot_release(struct snapshot_request *snapshot)
{
    struct http_request *request = snapshot->request;

    if (snapshot->saves) {
        http_save_release(request);
        snapshot->saves = false;
    }
    http_spool_free(snapshot->spool);
    snapshot->spool = NULL;
    return http_request_unpin(request);
}

static void snapshot_reply_error(struct snapshot_request *snapshot, const char *text)
{
    struct http_request *request = snapshot->request;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (snapshot_release(snapshot)) {
        http_reply_text(request, 500, slice_from_text(text));
    }
    http_conn_leave(conn);
    snapshot_free(snapshot);
}

static void snapshot_reply_saved(struct snapshot_request *snapshot)
{
    const struct http_meta meta = {.index = true,
                                   .index_value = snapshot->meta.index,
                                   .known_leader = snapshot->freshness.known_leader,
                                   .last_contact_ms = snapshot->freshness.last_contact_ms};
    struct http_request *request = snapshot->request;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (snapshot_release(snapshot)) {
        http_reply_file(request, "application/x-gzip", &meta, snapshot->fd, snapshot->bytes);
        snapshot->fd = -1;
    }
    http_conn_leave(conn);
    snapshot_free(snapshot);
}

/* --- Worker threads --- */

static void snapshot_save(struct snapshot_request *snapshot)
{
    const struct archive_cluster cluster = {buffer_slice(&snapshot->servers),
                                            snapshot->acl_restrictions};

    snapshot->rc = archive_save(snapshot->v1->store, &snapshot->configuration, &cluster,
                                snapshot->exporter, snapshot->v1->spool_dir, &snapshot->meta,
                                &snapshot->fd, &snapshot->bytes, &snapshot->err);
}

/* Returns the size limit for the unpacked state. A small archive can expand to a huge file, which
 * must not use up the disk space that the Raft log needs. */
static uint64_t restore_bytes_max(const struct snapshot_request *snapshot)
{
    const uint64_t limit =
        SNAPSHOT_STATE_BYTES_MAX_FACTOR * consensus_state_limit(snapshot->v1->consensus);

    return min_u64(limit, archive_file_bytes_max(snapshot->v1->spool_dir));
}

static void snapshot_on_work(uv_work_t *work)
{
    struct snapshot_request *snapshot = work->data;

    switch (snapshot->step) {
    case STEP_SAVE:
        snapshot_save(snapshot);
        break;
    case STEP_OPEN:
        snapshot->rc = archive_open(http_spool_fd(snapshot->spool), snapshot->v1->spool_dir,
                                    snapshot->state_bytes_max, &snapshot->import.archive,
                                    &snapshot->archive, &snapshot->err);
        http_spool_shut(snapshot->spool);
        break;
    case STEP_READ:
        snapshot->rc = archive_next(snapshot->archive, &snapshot->records, SNAPSHOT_CHUNK_BYTES,
                                    &snapshot->err);
        break;
    }
}

static void snapshot_start(struct snapshot_request *snapshot, enum snapshot_step step)
{
    snapshot->step = step;
    snapshot->work.data = snapshot;
    consensus_store_hold(snapshot->v1->consensus);
    /* This fails only for a missing callback. */
    (void)uv_queue_work(snapshot->v1->loop, &snapshot->work, snapshot_on_work, snapshot_work_done);
}

/* --- Restoring --- */

static void restore_advance(struct snapshot_request *snapshot);

/* Returns whether this server is shutting down. A restore in progress is then abandoned. After a
 * while, the other servers discard the records that they have received for it. */
static bool snapshot_stopping(const struct snapshot_request *snapshot)
{
    return http_is_draining(snapshot->request);
}

/* Records the first reason why the restore cannot succeed. restore_advance then aborts it. */
static void restore_fail(struct snapshot_request *snapshot, const char *text)
{
    const char *doubt = "";

    if (snapshot->failure[0] != '\0') {
        return;
    }
    if (snapshot->proposed == COMMAND_RESTORE_FINISH && snapshot->retries > 0) {
        doubt = "; the restore may have been applied, so check the data";
    }
    (void)snprintf(snapshot->failure, sizeof(snapshot->failure), "%s%s", text, doubt);
    log_write(LOG_ERROR, SNAPSHOT_HTTP_LOG, "failed to restore the snapshot: %s",
              snapshot->failure);
}

/* Says which ACLs apply, unless neither state has any. Clients of Consul expect an empty response,
 * so it goes there only on request. */
static void restore_report_acls(const struct snapshot_request *snapshot, bool kept,
                                struct buffer *out)
{
    const char *text = kept ? RESTORE_ACLS_KEPT : RESTORE_ACLS_REPLACED;

    if (!snapshot->v1->config->acl.enabled &&
        !archive_acls(snapshot->archive)->records.has_tokens) {
        return;
    }
    log_write(LOG_INFO, SNAPSHOT_HTTP_LOG, "%s", text);
    if (snapshot->reports_acls) {
        buffer_printf(out, "%s.\n", text);
    }
}

static void restore_done(struct snapshot_request *snapshot, bool kept_acls)
{
    struct buffer *report = &snapshot->records;
    struct metrics *metrics = snapshot->v1->metrics;
    struct http_request *request = snapshot->request;
    struct http_conn *conn = request->conn;

    metrics_count(metrics, METRIC_RAFT_RESTORE, 1);
    metrics_time_ns(metrics, METRIC_RAFT_RESTORE_USER_SNAPSHOT, uv_hrtime() - snapshot->start_ns);
    buffer_clear(report);
    consul_import_report(&snapshot->import, report);
    const bool has_summary = report->size > 0;

    archive_report(snapshot->archive, report);
    for (const char *line = report->data, *end;
         report->size > 0 &&
         (end = memchr(line, '\n', report->size - (size_t)(line - report->data))) != NULL;
         line = end + 1) {
        log_write(has_summary && line == report->data ? LOG_INFO : LOG_WARN, SNAPSHOT_HTTP_LOG,
                  "%.*s", (int)(end - line), line);
    }
    if ((snapshot->reports_acls || snapshot->needs_backup) && snapshot->backed_up.text[0] != '\0') {
        buffer_printf(report, "%s\n", snapshot->backed_up.text);
    }
    restore_report_acls(snapshot, kept_acls, report);
    http_conn_enter(conn);
    if (snapshot_release(snapshot)) {
        http_reply(request, 200, report->size > 0 ? "text/plain; charset=utf-8" : NULL,
                   buffer_slice(report));
    }
    http_conn_leave(conn);
    snapshot_free(snapshot);
}

/* Gets the migration record. Returns false if the store cannot be read. */
static bool restore_read_migration(const struct snapshot_request *snapshot,
                                   struct migration_record *record)
{
    struct store_txn txn;

    store_read_begin(snapshot->v1->store, &txn);
    *record = migration_get(&txn);
    return store_read_end(&txn) == STORE_OK;
}

/* Fails a copy for `proconsul migrate` that has been overtaken by another run of that command, and
 * returns false. A change of the migration record aborts a restore, but not a later one. */
static bool restore_check_serial(struct snapshot_request *snapshot)
{
    struct migration_record record;

    if (snapshot->migration_serial == 0) {
        return true;
    }
    if (!restore_read_migration(snapshot, &record)) {
        restore_fail(snapshot, RESTORE_UNREADABLE_MESSAGE);
        return false;
    }
    if (record.serial != snapshot->migration_serial) {
        restore_fail(snapshot, "another `proconsul migrate` has started since this one");
        return false;
    }
    return true;
}

/* Fails a restore whose command was refused. Only this server can tell that a migration has
 * discarded the staged records, because it knows the record from the start of the restore. */
static void restore_refused(struct snapshot_request *snapshot, struct errmsg reason)
{
    struct migration_record record;

    if (restore_read_migration(snapshot, &record) &&
        strcmp(reason.text, RESTORE_DISCARDED_MESSAGE) == 0 &&
        record.serial != snapshot->first_serial && record.phase != MIGRATION_ESTABLISHED) {
        (void)errmsg_set(&reason, 0,
                         "the restore was cancelled because the migration from Consul has entered "
                         "the phase \"%s\"; see docs/how-to/migration.md",
                         migration_phase_name(record.phase));
    }
    restore_fail(snapshot, reason.text);
}

static struct restore_proposal *restore_find(struct snapshot_request *snapshot,
                                             enum proposal_state state)
{
    for (size_t i = 0; i < SNAPSHOT_CHUNKS_IN_FLIGHT; i++) {
        if (snapshot->proposals[i].state == state) {
            return &snapshot->proposals[i];
        }
    }
    return NULL;
}

static void restore_on_proposed(void *context, enum consensus_error error,
                                const struct command_result *result)
{
    struct restore_proposal *proposal = context;
    struct snapshot_request *snapshot = proposal->snapshot;

    proposal->state = PROPOSAL_FREE;
    if (error != CONSENSUS_OK && snapshot->retries++ < SNAPSHOT_RETRIES_MAX) {
        proposal->state = PROPOSAL_FAILED;
    } else if (error != CONSENSUS_OK) {
        restore_fail(snapshot, consensus_strerror(error));
    } else if (result->status == COMMAND_REFUSED) {
        restore_refused(snapshot, result->error);
    } else if (snapshot->proposed == COMMAND_RESTORE_FINISH) {
        restore_done(snapshot, result->kept_acls);
        return;
    } else if (restore_check_serial(snapshot)) {
        snapshot->retries = 0;
    }
    restore_advance(snapshot);
}

/* Proposes a command for the first time, or again. */
static void restore_send(struct restore_proposal *proposal)
{
    struct snapshot_request *snapshot = proposal->snapshot;
    const struct slice command = buffer_slice(&proposal->command);
    struct journal_entry origin = {0};
    const char *obstacle = NULL;

    if (snapshot_stopping(snapshot)) {
        obstacle = "the server is shutting down";
    } else if (proposal->command.failed) {
        obstacle = "out of memory";
    } else if (snapshot->unchecked && snapshot->v1->config->acl.enabled &&
               snapshot->proposed != COMMAND_RESTORE_ABORT) {
        /* The retries may outlast the moment at which this server learns the ACL settings. */
        obstacle = "ACLs were enabled during the restore, try again";
    }
    if (obstacle != NULL) {
        restore_fail(snapshot, obstacle);
        restore_advance(snapshot);
        return;
    }
    proposal->state = PROPOSAL_PENDING;
    if (snapshot->proposed != COMMAND_RESTORE_FINISH) {
        consensus_propose(snapshot->v1->consensus, command, restore_on_proposed, proposal);
        return;
    }
    if (!snapshot->request->cancelled) {
        origin = http_journal_origin(snapshot->request);
    }
    origin.kind = JOURNAL_STATE_RESTORED;
    consensus_propose_journaled(snapshot->v1->consensus, command, &origin, restore_on_proposed,
                                proposal);
}

/* Proposes the command for `step`, with snapshot->records as its data. */
static void restore_propose(struct snapshot_request *snapshot, enum command_restore_step step)
{
    struct restore_proposal *proposal = restore_find(snapshot, PROPOSAL_FREE);
    uint64_t record_count = archive_record_count(snapshot->archive);

    assert(proposal != NULL);
    if (snapshot->keeps_bootstrap) {
        record_count++;
    }
    snapshot->proposed = step;
    proposal->snapshot = snapshot;
    buffer_clear(&proposal->command);
    command_encode_restore_with(&proposal->command, step, &snapshot->id,
                                buffer_slice(&snapshot->records), record_count, snapshot->options);
    proposal->command.failed |= snapshot->records.failed || snapshot->sequence.failed;
    if (step == COMMAND_RESTORE_FINISH && snapshot->sequence.size > 0 &&
        !proposal->command.failed) {
        struct buffer plain = proposal->command;

        proposal->command = (struct buffer){0};
        command_encode_sequenced(&proposal->command, buffer_slice(&plain),
                                 buffer_slice(&snapshot->sequence));
        buffer_deinit(&plain);
    }
    restore_send(proposal);
}

static void restore_on_timer(uv_timer_t *timer)
{
    restore_send(timer->data);
}

static void restore_retry(struct snapshot_request *snapshot, struct restore_proposal *proposal)
{
    /* Several chunks can fail together. Once one has succeeded, the others need not wait. */
    const uint64_t delay_ms = snapshot->retries > 0 ? SNAPSHOT_RETRY_MS : 0;

    snapshot->timer->data = proposal;
    (void)uv_timer_start(snapshot->timer, restore_on_timer, delay_ms, 0);
}

/* Returns the snapshot's MinQuorum, but at most the number of voters. With a higher one, autopilot
 * would keep the dead servers of a site that is meant to be smaller. */
static uint16_t restore_min_quorum(const struct snapshot_request *snapshot)
{
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    const size_t count = consensus_peers(snapshot->v1->consensus, peers, RAFT_SERVERS_MAX);
    uint64_t voters = 0;

    for (size_t i = 0; i < count; i++) {
        voters += peers[i].voter;
    }
    return (uint16_t)min_u64(archive_site(snapshot->archive)->min_quorum, voters);
}

/* Takes the next step after a chunk has been read or a command has ended. Any step but another read
 * waits until no command is pending, because it may free the request. */
static void restore_advance(struct snapshot_request *snapshot)
{
    struct restore_proposal *failed = restore_find(snapshot, PROPOSAL_FAILED);
    const bool aborts = snapshot->failure[0] != '\0';

    if (snapshot->reading) {
        return;
    }
    buffer_clear(&snapshot->records);
    if (snapshot->rc == SNAPSHOT_OK && !aborts && failed == NULL && !snapshot_stopping(snapshot) &&
        restore_find(snapshot, PROPOSAL_FREE) != NULL) {
        snapshot->reading = true;
        snapshot_start(snapshot, STEP_READ);
        return;
    }
    if (restore_find(snapshot, PROPOSAL_PENDING) != NULL) {
        return;
    }
    if (snapshot->proposed == COMMAND_RESTORE_ABORT) {
        snapshot_reply_error(snapshot, snapshot->failure);
    } else if (snapshot_stopping(snapshot)) {
        restore_fail(snapshot, "the server is shutting down");
        snapshot_reply_error(snapshot, snapshot->failure);
    } else if (aborts) {
        /* The abort needs a slot, and no failed command will be sent again. */
        snapshot->proposals[0].state = PROPOSAL_FREE;
        restore_propose(snapshot, COMMAND_RESTORE_ABORT);
    } else if (failed != NULL) {
        restore_retry(snapshot, failed);
    } else {
        snapshot->options.min_quorum = restore_min_quorum(snapshot);
        restore_origin_encode(&snapshot->records, &snapshot->import.archive.origin);
        restore_propose(snapshot, COMMAND_RESTORE_FINISH);
    }
}

static void restore_on_read(struct snapshot_request *snapshot)
{
    if (snapshot->rc == SNAPSHOT_OK) {
        restore_propose(snapshot, COMMAND_RESTORE_ADD);
    } else if (snapshot->rc != SNAPSHOT_ENOTFOUND) {
        restore_fail(snapshot, snapshot->err.text);
    } else if (snapshot->keeps_bootstrap) {
        restore_record_put(&snapshot->records, STORE_ACL, ACL_BOOTSTRAP_KEY,
                           slice_from(snapshot->bootstrap, sizeof(snapshot->bootstrap)));
        restore_propose(snapshot, COMMAND_RESTORE_ADD);
    }
    /* Until here, a failure in restore_send could not free the request. */
    snapshot->reading = false;
    restore_advance(snapshot);
}

/* Returns false if the disk has no space for the new state in the log and in a snapshot. The state
 * machine enforces the size limit. */
static bool restore_fits(const struct snapshot_request *snapshot)
{
    const uint64_t bytes = archive_meta(snapshot->archive)->bytes;

    return 2 * bytes <= volume_measure(snapshot->v1->spool_dir).free_bytes;
}

/* Reads what the restore needs from the current state. Returns false after a store error. */
static bool restore_read_state(struct snapshot_request *snapshot)
{
    struct store_txn txn;
    struct slice value;

    store_read_begin(snapshot->v1->store, &txn);
    /* Keep the record that ACLs have been bootstrapped, if the archive lacks it. Otherwise anybody
     * could create a management token afterwards. */
    if (store_find(&txn, STORE_ACL, ACL_BOOTSTRAP_KEY, &value) &&
        value.size == sizeof(snapshot->bootstrap)) {
        memcpy(snapshot->bootstrap, value.data, value.size);
        snapshot->keeps_bootstrap = !archive_acls(snapshot->archive)->records.bootstrapped;
    }
    snapshot->first_serial = migration_get(&txn).serial;
    const struct restore_site site = restore_site_read(&txn);

    snapshot->options.own_backup = restore_site_is_same(&site, archive_site(snapshot->archive));
    snapshot->keeps_acls = restore_keeps(&site, snapshot->options).acls;
    return store_read_end(&txn) == STORE_OK;
}

/* Returns false and sets snapshot->err if the restore would weaken the protection of the snapshot's
 * data or of this cluster, and the client has not agreed to that. */
static bool restore_check_acls(struct snapshot_request *snapshot)
{
    const struct archive_acls *acls = archive_acls(snapshot->archive);
    const struct acl_settings *here = &snapshot->v1->config->acl;
    const unsigned lost = acls->restrictions & ~(unsigned)acl_restrictions(here);
    const bool has_tokens = acls->records.has_tokens || snapshot->import.had_acls;
    /* A secondary datacenter without token replication has no tokens of its own to lose. */
    const bool refetches =
        acl_is_secondary(snapshot->v1->config) && !acl_replicates(snapshot->v1->config, ACL_TOKENS);
    const char *loss = NULL;

    if (!here->enabled && (has_tokens || (lost & ACL_RESTRICTS_DEFAULT) != 0)) {
        loss = "the snapshot comes from a site with ACLs, but ACLs are disabled here, so its "
               "data would be unprotected: set acl.enabled, or";
    } else if (here->enabled && (lost & (ACL_RESTRICTS_DEFAULT | ACL_RESTRICTS_LISTING)) != 0) {
        loss = "the snapshot comes from a site with stricter ACL settings, so its data would be "
               "less protected here: set acl.default_policy and acl.enable_key_list_policy as in "
               "that site, or";
    } else if (here->enabled && snapshot->keeps_bootstrap && !acls->records.has_tokens &&
               !refetches && !snapshot->keeps_acls) {
        loss =
            "the snapshot has no ACL tokens, so the restore would delete all tokens and policies "
            "of this site: choose a later snapshot, or";
    }
    if (loss == NULL || snapshot->may_open) {
        return true;
    }
    return errmsg_fail(&snapshot->err, "%s restore with -without-acls (?without-acls)", loss);
}

static void restore_start(struct snapshot_request *snapshot);

/* Continues after the backup, whose path is `text`, or which has failed for that reason. */
static void restore_on_backed_up(struct snapshot_request *snapshot, bool saved, const char *text)
{
    const char *server = snapshot->v1->config->node_name;
    struct errmsg *report = &snapshot->backed_up;

    (void)uv_timer_stop(snapshot->timer);
    backup_free(snapshot->backup);
    snapshot->backup = NULL;
    if (!saved && snapshot->needs_backup) {
        (void)errmsg_set(report, 0,
                         "nothing was restored, because %s has failed to back up the current "
                         "state. If you cannot repair that, save a snapshot yourself, and restore "
                         "with -force, which discards that state: %s",
                         server, text);
        snapshot_reply_error(snapshot, report->text);
        return;
    }
    (void)errmsg_set(report, 0,
                     saved ? "The previous state was saved on %s as %s"
                           : "The previous state was NOT saved on %s: %s",
                     server, text);
    log_write(saved ? LOG_INFO : LOG_WARN, SNAPSHOT_HTTP_LOG, "%s", report->text);
    restore_start(snapshot);
}

static void restore_on_backup_timer(uv_timer_t *timer)
{
    struct snapshot_request *snapshot = timer->data;
    struct errmsg text;

    if (snapshot_stopping(snapshot)) {
        snapshot_reply_error(snapshot, "the server is shutting down");
        return;
    }
    const enum backup_outcome outcome = backup_once_poll(snapshot->backup, &text);

    if (outcome != BACKUP_PENDING) {
        restore_on_backed_up(snapshot, outcome == BACKUP_SAVED, text.text);
    }
}

/* Begins the backup, now that this server has all writes that were acknowledged before. */
static void restore_on_current(void *context, enum consensus_error error,
                               const struct consensus_freshness *freshness)
{
    struct snapshot_request *snapshot = context;

    (void)freshness;
    if (error != CONSENSUS_OK && snapshot->needs_backup) {
        /* The backup has not failed, so the client needs another attempt and not -force. */
        snapshot_reply_error(snapshot, consensus_strerror(error));
        return;
    }
    if (error != CONSENSUS_OK) {
        restore_on_backed_up(snapshot, false, consensus_strerror(error));
        return;
    }
    snapshot->timer->data = snapshot;
    (void)uv_timer_start(snapshot->timer, restore_on_backup_timer, 0, SNAPSHOT_BACKUP_POLL_MS);
}

/* Saves the current state, and then calls restore_start again. */
static void restore_back_up(struct snapshot_request *snapshot)
{
    const struct v1 *v1 = snapshot->v1;

    snapshot->backup = backup_once_new(&(struct backup_options){.loop = v1->loop,
                                                                .config = v1->config,
                                                                .consensus = v1->consensus,
                                                                .metrics = v1->metrics,
                                                                .spool_dir = v1->spool_dir});
    if (snapshot->backup == NULL) {
        snapshot_reply_error(snapshot, "out of memory");
        return;
    }
    consensus_read(v1->consensus, &snapshot->read, CONSENSUS_DEFAULT, restore_on_current, snapshot);
}

/* Returns false if memory runs out. */
static bool restore_make_timer(struct snapshot_request *snapshot)
{
    if (snapshot->timer == NULL && (snapshot->timer = calloc(1, sizeof(uv_timer_t))) != NULL) {
        (void)uv_timer_init(snapshot->v1->loop, snapshot->timer);
    }
    return snapshot->timer != NULL;
}

/* Checks the verified archive against the current state, and takes the next step. */
static void restore_start(struct snapshot_request *snapshot)
{
    const struct config *config = snapshot->v1->config;

    if (snapshot_stopping(snapshot)) {
        snapshot_reply_error(snapshot, "the server is shutting down");
    } else if (!restore_make_timer(snapshot)) {
        snapshot_reply_error(snapshot, "out of memory");
    } else if (!restore_read_state(snapshot)) {
        snapshot_reply_error(snapshot, RESTORE_UNREADABLE_MESSAGE);
    } else if (!restore_check_acls(snapshot)) {
        snapshot_reply_error(snapshot, snapshot->err.text);
    } else if (!restore_fits(snapshot)) {
        snapshot_reply_error(snapshot,
                             "not enough space to store the snapshot's state alongside the current "
                             "state. Free disk space");
    } else if (config->reloadable.backup.directory[0] != '\0' &&
               snapshot->backed_up.text[0] == '\0' && snapshot->migration_serial == 0) {
        /* A migration needs none. It replaces only an earlier copy, while writes wait. */
        restore_back_up(snapshot);
    } else {
        if (config->auto_encrypt.allow_tls) {
            snapshot->import.archive.origin.agent_cas = archive_agent_cas(snapshot->archive);
        }
        log_write(LOG_INFO, SNAPSHOT_HTTP_LOG, "restoring a snapshot: index=%llu records=%llu",
                  (unsigned long long)archive_meta(snapshot->archive)->index,
                  (unsigned long long)archive_record_count(snapshot->archive));
        restore_propose(snapshot, COMMAND_RESTORE_BEGIN);
    }
}

static void snapshot_work_done(uv_work_t *work, int status)
{
    struct snapshot_request *snapshot = work->data;
    struct consensus *consensus = snapshot->v1->consensus;

    (void)status;
    if (snapshot->next_save != NULL) {
        snapshot_start(snapshot->next_save, STEP_SAVE);
    } else if (snapshot->step == STEP_SAVE) {
        snapshot->v1->last_save = NULL;
    }
    consensus_store_release(consensus);
    if (snapshot->step == STEP_READ) {
        restore_on_read(snapshot);
    } else if (snapshot->rc != SNAPSHOT_OK) {
        snapshot_reply_error(snapshot, snapshot->err.text);
    } else if (snapshot->step == STEP_SAVE) {
        snapshot_reply_saved(snapshot);
    } else {
        restore_start(snapshot);
    }
}

/* --- Requests --- */

static struct snapshot_request *snapshot_new(struct http_request *request)
{
    struct snapshot_request *snapshot = calloc(1, sizeof(*snapshot));

    if (snapshot == NULL) {
        http_reply_error(request, 500, "out of memory");
        return NULL;
    }
    snapshot->request = request;
    snapshot->v1 = v1_of(request);
    snapshot->start_ns = uv_hrtime();
    snapshot->fd = -1;
    http_request_pin(request);
    return snapshot;
}

static void snapshot_on_fresh(void *context, enum consensus_error error,
                              const struct consensus_freshness *freshness)
{
    struct snapshot_request *snapshot = context;

    if (error != CONSENSUS_OK) {
        snapshot_reply_error(snapshot, consensus_strerror(error));
        return;
    }
    if (!consensus_configuration(snapshot->v1->consensus, &snapshot->configuration)) {
        snapshot_reply_error(snapshot, "a Raft configuration change is in progress, try again");
        return;
    }
    snapshot->freshness = *freshness;
    backup_put_servers(&snapshot->servers, snapshot->v1->consensus);
    /* A save briefly needs a copy of the state in memory, so only one runs at a time. */
    if (snapshot->v1->last_save == NULL) {
        snapshot_start(snapshot, STEP_SAVE);
    } else {
        snapshot->v1->last_save->next_save = snapshot;
    }
    snapshot->v1->last_save = snapshot;
}

static bool param_is_on(const struct http_request *request, const char *name)
{
    return http_has_param(request, name) &&
           !slice_equal(http_param_value(request, name), SLICE_LITERAL("false"));
}

static void snapshot_handle(struct http_request *request)
{
    const struct slice format = http_param_value(request, "format");
    struct snapshot_request *snapshot;
    uint64_t serial = 0;
    struct errmsg err;

    if (http_has_param(request, "takeover") &&
        !http_parse_u64(http_param_value(request, "takeover"), &serial, &err)) {
        http_reply_error(request, 400, "takeover must be a number");
        return;
    }
    if (format.size > 0 && !slice_equal(format, SLICE_LITERAL("consul"))) {
        http_reply_error(request, 400, "format must be \"consul\" or omitted");
        return;
    }
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    if (request->method == HTTP_METHOD_GET && !http_slot_admit(request, false)) {
        return;
    }
    snapshot = snapshot_new(request);
    if (snapshot == NULL) {
        if (request->method == HTTP_METHOD_GET) {
            http_save_release(request);
        }
        return;
    }
    if (request->method == HTTP_METHOD_GET) {
        snapshot->saves = true;
        snapshot->acl_restrictions = acl_restrictions(&snapshot->v1->config->acl);
        snapshot->exporter = format.size > 0 ? consul_export : NULL;
        consensus_read(v1_of(request)->consensus, &snapshot->read,
                       http_has_param(request, "stale") ? CONSENSUS_STALE : CONSENSUS_DEFAULT,
                       snapshot_on_fresh, snapshot);
        return;
    }
    snapshot->spool = http_spool_take(request);
    snapshot->state_bytes_max = restore_bytes_max(snapshot);
    snapshot->import = consul_import_begin(snapshot->v1->config->datacenter);
    snapshot->may_open = param_is_on(request, "without-acls");
    snapshot->reports_acls = param_is_on(request, "report-acls");
    buffer_append_slice(&snapshot->sequence, http_write_sequence(request, &snapshot->sequence));
    snapshot->needs_backup = param_is_on(request, "require-backup");
    snapshot->options.replaces_acls = param_is_on(request, "replace-acls");
    snapshot->unchecked = request->caller.unrestricted;
    snapshot->migration_serial = serial;
    snapshot->id = random_uuid();
    snapshot_start(snapshot, STEP_OPEN);
}

const struct http_route v1_routes_snapshot[] = {
    {"/v1/snapshot", HTTP_METHOD_GET | HTTP_METHOD_PUT, "OPTIONS,GET,PUT", RESOURCE_ACL,
     .handler = snapshot_handle, .spooled = true},
    {.path = NULL},
};
