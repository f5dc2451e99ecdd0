/* Brings a server whose Raft log or snapshots are unusable back into its cluster.
 *
 * Such a server starts without its files, and relays the requests of its host. The error may pass,
 * and may have hit a majority, so the server keeps trying the files. It resumes with them as soon
 * as they work, just as after a restart.
 *
 * The files count as damaged only if they fail although the storage can be written. The server has
 * then forgotten its votes and the entries that it acknowledged, so it must not return as a voter
 * (dissertation 3.8):
 *
 * 1. The server asks all others for permission to replace its files.
 * 2. The leader confirms its leadership with a quorum, and makes the server a non-voter. Once that
 *    change is committed, no majority depends on what the server has forgotten.
 * 3. The leader responds with its term.
 * 4. The server records that it is catching up, moves its files aside, and starts a new log with
 *    that term. It therefore rejects former leaders, for which it still counts as a voter.
 *
 * A server that has begun the last step never returns to its files. REJOIN_FILE exists during that
 * step. After a crash, the server starts again at the first step, and never uses a log that has
 * been moved in part.
 *
 * The files are tried every 0.5 to 5 s. Only the latest set of old files is kept, and none if
 * less than four times their size is free. The server votes again after a tenth of
 * autopilot.server_stabilization_time. It waits the full time if it fails again meanwhile, or is
 * demoted twice in ten minutes. */

#include "server/consensus/storage/consensus_rejoin.h"
#include "server/base/duration.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_membership.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_files.h"
#include "server/consensus/storage/consensus_open.h"
#include "server/consensus/storage/consensus_rebuild.h"

#define REJOIN_FILE "replacing-files"
/* The subdirectory for the old files. The log and the snapshots each have one, because they may be
 * on different volumes. */
#define REJOIN_ASIDE "damaged"
#define REJOIN_TEST_FILE "write-test"

enum {
    REJOIN_REQUEST_MS = 500,   /* The interval between requests to replace unusable files. */
    REJOIN_LOG_MS = 60 * 1000, /* The interval between log messages about unusable files. */
    /* Requests are sent for this long after an attempt has found damage. The files may work by the
     * time that a leader appears, so an older result must not cost the vote. */
    REJOIN_EVIDENCE_MS = 2 * REJOIN_REQUEST_MS,
    /* The delay before the files are tried again is a fraction of the time that they have been
     * unusable, within these limits. */
    REJOIN_RETRY_FRACTION = 16,
    REJOIN_RETRY_MS_MIN = 500,
    REJOIN_RETRY_MS_MAX = 5 * 1000,
    REJOIN_TEST_BYTES = 4096, /* A smaller test file may be stored in its inode. */
    /* The old files are kept only if this multiple of their size is free. */
    REJOIN_FREE_FACTOR = 4,
};

static const struct rejoin_directory {
    const char *name, *aside, *pattern;
} rejoin_directories[] = {
    {"raft", "raft/" REJOIN_ASIDE, "*.wal"},
    {"snapshots", "snapshots/" REJOIN_ASIDE, "*.snapshot"},
};

/* The directories that a replacement changes. They may be on different volumes. */
static const char *const rejoin_volumes[REJOIN_VOLUMES] = {".", "raft", "snapshots"};

struct rejoin_job {
    struct file_job job;
    struct consensus *consensus;
    raft_term term; /* of the permission, if the job replaces the files */
    bool granted;   /* as in struct consensus_rejoin */
    enum {
        REJOIN_OPENED,  /* `files` is open. */
        REJOIN_FAILING, /* Nothing shows that the files are to blame. */
        REJOIN_DAMAGED, /* The files are unusable, although the storage can be written. */
    } result;
    struct consensus_files files;
    struct errmsg err;
};

int consensus_rejoin_check_marker(const struct consensus *consensus, struct errmsg *err)
{
    char path[PATH_MAX];

    if (access(consensus_path(consensus, REJOIN_FILE, path), F_OK) == 0) {
        return errmsg_set(err, CONSENSUS_EUNUSABLE, "the replacement of the files was interrupted");
    }
    if (errno != ENOENT) {
        return errmsg_set_errno(err, STORE_EIO, "cannot access %.300s", path);
    }
    return 0;
}

/* --- trying the files again, on a worker thread --- */

/* Returns the device that holds the directory `name` or would hold it, or 0 if that is unknown. */
static dev_t rejoin_device(const struct consensus *consensus, const char *name)
{
    char path[PATH_MAX];
    struct stat status;
    int rc = stat(consensus_path(consensus, name, path), &status);

    if (rc != 0 && errno == ENOENT) {
        rc = stat(consensus->options.data_dir, &status);
    }
    if (rc != 0) {
        return 0;
    }
    return status.st_dev;
}

/* Writes and syncs a file in each directory that a replacement changes. Returns false with `err`
 * set if that fails, or if a directory is no longer on its volume. */
static bool rejoin_test_storage(const struct consensus *consensus, struct errmsg *err)
{
    char content[REJOIN_TEST_BYTES];
    char path[PATH_MAX];

    memset(content, 'x', sizeof(content)); /* Thin volumes need no space for zeros. */
    for (size_t i = 0; i < REJOIN_VOLUMES; i++) {
        const dev_t device = consensus->rejoin.devices[i];

        /* An operator unmounts a volume to repair it. Its files return with it, and would then
         * hide a log that had been started in the empty mount point. */
        if (device != 0 && device != rejoin_device(consensus, rejoin_volumes[i])) {
            (void)errmsg_set(err, -1,
                             "%.300s is no longer on its volume; mount that again, or restart "
                             "this server if the volume has been replaced",
                             consensus_path(consensus, rejoin_volumes[i], path));
            return false;
        }
        (void)snprintf(path, sizeof(path), "%s/%s/" REJOIN_TEST_FILE, consensus->options.data_dir,
                       rejoin_volumes[i]);
        const int error = file_write_synced(path, slice_from(content, sizeof(content)));

        (void)unlink(path); /* A leftover file does no harm. */
        /* A missing directory is damage, which the replacement repairs. */
        if (error != 0 && error != ENOENT) {
            errno = error;
            (void)errmsg_set_errno(err, -1, "cannot write %.300s", path);
            return false;
        }
    }
    return true;
}

int consensus_rejoin_open_files(struct consensus *consensus, struct consensus_files *files,
                                struct errmsg *err)
{
    int rc = consensus_rejoin_check_marker(consensus, err);

    if (rc == 0) {
        rc = consensus_conflict_check_marker(consensus, err);
    }
    return rc != 0 ? rc : consensus_files_reopen(consensus, files, err);
}

static void rejoin_try_run(struct file_job *file_job)
{
    struct rejoin_job *job = (struct rejoin_job *)file_job;
    struct consensus *consensus = job->consensus;
    const bool was_writable = rejoin_test_storage(consensus, &job->err);
    int rc = CONSENSUS_EUNUSABLE;

    if (!job->granted) {
        rc = consensus_rejoin_open_files(consensus, &job->files, &job->err);
    }
    /* The storage is tested both before and after the files, because an error of the storage that
     * ends or begins in between must not be blamed on them. */
    if (rc == CONSENSUS_EUNUSABLE && rejoin_test_storage(consensus, &job->err) && was_writable) {
        job->result = REJOIN_DAMAGED;
    } else if (rc != 0) {
        job->result = REJOIN_FAILING;
    } else {
        job->result = REJOIN_OPENED;
    }
}

/* --- replacing the files, on a worker thread --- */

/* Removes the files that were moved aside. Errors are ignored, because the files only take space.
 */
static void rejoin_discard(const struct consensus *consensus, const struct rejoin_directory *which)
{
    char path[PATH_MAX];
    DIR *directory = opendir(consensus_path(consensus, which->aside, path));

    if (directory == NULL) {
        return;
    }
    for (const struct dirent *entry; (entry = readdir(directory)) != NULL;) {
        (void)unlinkat(dirfd(directory), entry->d_name, 0);
    }
    (void)closedir(directory);
}

/* Moves one file aside, and adds its size to `*bytes`. Returns 0, or -1 with errno set. */
static int rejoin_move_file(int directory, const char *name, uint64_t *bytes)
{
    char target[PATH_MAX];
    struct stat status;

    (void)snprintf(target, sizeof(target), REJOIN_ASIDE "/%s", name);
    /* If the name is taken, this file is the empty log of an interrupted attempt. */
    if (faccessat(directory, target, F_OK, 0) == 0) {
        return unlinkat(directory, name, 0);
    }
    if (fstatat(directory, name, &status, 0) == 0) {
        *bytes += (uint64_t)status.st_size;
    }
    return renameat(directory, name, directory, target);
}

static int rejoin_move_aside(const struct consensus *consensus,
                             const struct rejoin_directory *which, struct errmsg *err)
{
    char path[PATH_MAX];
    uint64_t bytes = 0;
    int rc = 0;

    (void)mkdir(consensus_path(consensus, which->aside, path),
                0700); /* The moves report a failure. */
    DIR *directory = opendir(consensus_path(consensus, which->name, path));

    if (directory == NULL && errno == ENOENT) {
        return 0;
    }
    if (directory == NULL) {
        return errmsg_set_errno(err, -1, "cannot open %.300s", path);
    }
    while (rc == 0) {
        errno = 0;
        const struct dirent *entry = readdir(directory);

        if (entry == NULL) {
            rc = errno; /* A read error must not pass for the end, or old files would remain. */
            break;
        }
        if (fnmatch(which->pattern, entry->d_name, 0) == 0) {
            rc = rejoin_move_file(dirfd(directory), entry->d_name, &bytes);
        }
    }
    if (rc != 0 || fsync(dirfd(directory)) != 0) {
        rc = errmsg_set_errno(err, -1, "cannot move the files in %.300s aside", path);
    }
    (void)closedir(directory);
    if (rc == 0 && volume_measure(path).free_bytes < REJOIN_FREE_FACTOR * bytes) {
        log_write(LOG_WARN, CONSENSUS_LOG, "removing the old files in %s for lack of space", path);
        rejoin_discard(consensus, which);
    }
    return rc;
}

/* Records that the files are being replaced. Returns 0 or an errno value. */
static int rejoin_mark(const struct consensus *consensus, raft_term term)
{
    char text[128];
    struct errmsg ignored;

    if (consensus_rejoin_check_marker(consensus, &ignored) == 0) {
        for (size_t i = 0; i < ARRAY_COUNT(rejoin_directories); i++) {
            rejoin_discard(consensus, &rejoin_directories[i]);
        }
    }
    const int error = consensus_catch_up_save(consensus);

    if (error != 0) {
        return error;
    }
    (void)snprintf(text, sizeof(text),
                   "This server began to replace its files in term %" PRIu64 ". Do not remove.\n",
                   term);
    return file_replace(consensus->options.data_dir, REJOIN_FILE, slice_from_text(text), true);
}

static int rejoin_replace(struct rejoin_job *job, struct errmsg *err)
{
    struct consensus *consensus = job->consensus;
    const char *data_dir = consensus->options.data_dir;
    char path[PATH_MAX];

    if ((errno = rejoin_mark(consensus, job->term)) != 0) {
        return errmsg_set_errno(err, -1, "cannot write to %.300s", data_dir);
    }
    for (size_t i = 0; i < ARRAY_COUNT(rejoin_directories); i++) {
        if (rejoin_move_aside(consensus, &rejoin_directories[i], err) != 0) {
            return -1;
        }
    }
    if (consensus_files_reset_log(consensus, 0, job->term, &job->files, err) != 0 ||
        snapshot_dir_open(consensus_path(consensus, "snapshots", path), &job->files.snapshots,
                          err) != 0 ||
        consensus_conflict_replaced(consensus, err) != 0) {
        return -1;
    }
    if (unlink(consensus_path(consensus, REJOIN_FILE, path)) != 0 ||
        (errno = file_sync_directory(data_dir)) != 0) {
        return errmsg_set_errno(err, -1, "cannot remove %.300s", path);
    }
    return 0;
}

static void rejoin_replace_run(struct file_job *file_job)
{
    struct rejoin_job *job = (struct rejoin_job *)file_job;

    if (rejoin_replace(job, &job->err) == 0) {
        job->result = REJOIN_OPENED;
    } else {
        job->result = REJOIN_FAILING;
        consensus_files_close(job->consensus, &job->files);
    }
}

/* --- the server with the unusable files --- */

static void rejoin_end(struct consensus *consensus, struct rejoin_job *job)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;

    rejoin->active = false;
    consensus_open_resume(consensus, &job->files);
    /* The leader may still hold a request, and must learn that it is void before this server helps
     * to confirm it. Otherwise the leader could demote a server that its quorum needs. */
    consensus_peer_status_announce_to(consensus, 0);
    if (!job->granted) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "the files are usable again, so this server resumes with them; check the disk of "
                  "%s: last_index=%" PRIu64 " term=%" PRIu64,
                  consensus->options.data_dir, job->files.state.last_index, job->files.state.term);
        return;
    }
    if (consensus_now_ms(consensus) < consensus->conflict.alarm_until_ms) {
        log_write(
            LOG_WARN, CONSENSUS_LOG,
            "replaced the contradicted files, and rejoining as a non-voter; %s/*/" REJOIN_ASIDE
            " has the only copy of the lost writes: term=%" PRIu64,
            consensus->options.data_dir, job->term);
        return;
    }
    rejoin->alarm_until_ms = consensus_now_ms(consensus) + CONSENSUS_ALARM_MS;
    log_write(LOG_WARN, CONSENSUS_LOG,
              "replaced the unusable files, and rejoining as a non-voter; check the disk, and "
              "keep %s/*/" REJOIN_ASIDE " until this server votes again: term=%" PRIu64,
              consensus->options.data_dir, job->term);
}

/* Each attempt may read all files, so the attempts become rarer during a long outage. */
static void rejoin_retry_later(struct consensus *consensus, const struct errmsg *cause)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;
    const uint64_t now_ms = consensus_now_ms(consensus);
    uint64_t delay_ms = duration_since_ms(rejoin->since_ms, now_ms) / REJOIN_RETRY_FRACTION;

    delay_ms = max_u64(delay_ms, REJOIN_RETRY_MS_MIN);
    delay_ms = min_u64(delay_ms, REJOIN_RETRY_MS_MAX);
    rejoin->tried_ms = now_ms;
    rejoin->retry_ms = now_ms + delay_ms;
    if (strcmp(rejoin->cause.text, cause->text) != 0) {
        rejoin->cause = *cause;
        rejoin->log_ms = 0;
    }
}

static void rejoin_job_done(struct file_job *file_job)
{
    struct rejoin_job *job = (struct rejoin_job *)file_job;
    struct consensus *consensus = job->consensus;
    struct consensus_rejoin *rejoin = &consensus->rejoin;

    consensus_apply_hold(consensus, false);
    rejoin->damaged = job->result == REJOIN_DAMAGED;
    if (!rejoin->damaged) {
        rejoin->permission_term = 0;
    }
    if (consensus->stopping) {
        consensus_files_close(consensus, &job->files);
    } else if (job->result == REJOIN_OPENED) {
        rejoin_end(consensus, job);
    } else {
        rejoin_retry_later(consensus, &job->err);
    }
    free(job);
}

/* Replaces the files if the leader has permitted that, and otherwise tries them again. */
static void rejoin_job_start(struct consensus *consensus)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;
    struct rejoin_job *job = calloc(1, sizeof(*job));

    if (job == NULL) {
        return; /* The next sweep tries again. */
    }
    job->job = (struct file_job){.run = rejoin_try_run, .done = rejoin_job_done};
    if (rejoin->permission_term != 0) {
        assert(rejoin->damaged);
        job->job.run = rejoin_replace_run;
        job->term = rejoin->permission_term;
        rejoin->granted = true;
        rejoin->damaged = false; /* No further permission is needed, unless the job fails. */
    }
    job->consensus = consensus;
    job->granted = rejoin->granted;
    job->err = rejoin->cause;
    consensus_apply_hold(consensus, true); /* The job may write to the store. */
    file_queue_submit(consensus->files, &job->job);
}

void consensus_rejoin_begin(struct consensus *consensus, const struct errmsg *cause)
{
    consensus->rejoin.active = true;
    consensus->rejoin.since_ms = consensus_now_ms(consensus);
    consensus->rejoin.cause = *cause;
    consensus->rejoin.request = consensus_next_request(consensus);
    for (size_t i = 0; i < REJOIN_VOLUMES; i++) {
        consensus->rejoin.devices[i] = rejoin_device(consensus, rejoin_volumes[i]);
    }
}

void consensus_rejoin_give_up(struct consensus *consensus, const struct errmsg *cause)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;

    consensus_rejoin_begin(consensus, cause);
    rejoin->granted = true; /* The files would open, but must not be used again. */
    rejoin->permission_term = 0;
    rejoin->log_ms = consensus_now_ms(consensus) + REJOIN_LOG_MS; /* The caller has said why. */
}

bool consensus_has_unusable_files(const struct consensus *consensus)
{
    return consensus->rejoin.active;
}

static void rejoin_advance(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;

    if (now_ms >= rejoin->log_ms) {
        rejoin->log_ms = now_ms + REJOIN_LOG_MS;
        log_write(LOG_ERROR, CONSENSUS_LOG,
                  "this server cannot use its files, so it takes no part in Raft and relays its "
                  "requests. It keeps trying them, and replaces damaged files once the other "
                  "servers have a leader and data_dir is writable. Start the other servers and "
                  "check the disk; see docs/how-to/recovery.md#unusable-files: error=\"%s\"",
                  rejoin->cause.text);
    }
    /* The store is held while a job is running. */
    if (!consensus->apply.held && (rejoin->permission_term != 0 || now_ms >= rejoin->retry_ms)) {
        rejoin_job_start(consensus);
    }
    /* The files on failing storage may be intact. The server therefore remains a voter, so that it
     * can complete a quorum once the storage works. */
    if (rejoin->damaged && now_ms < rejoin->tried_ms + REJOIN_EVIDENCE_MS &&
        now_ms >= rejoin->request_ms) {
        rejoin->request_ms = now_ms + REJOIN_REQUEST_MS;
        buffer_clear(&consensus->scratch);
        message_put_rejoin(&consensus->scratch, rejoin->request, 0);
        peers_send_all(consensus->peers, MESSAGE_REJOIN, buffer_slice(&consensus->scratch));
    }
}

/* --- the leader --- */

static void rejoin_on_confirmed(void *context, enum consensus_error error,
                                const struct consensus_freshness *freshness)
{
    struct consensus *consensus = context;

    (void)freshness;
    consensus->rejoin.peer.confirmed = error == CONSENSUS_OK;
    if (error != CONSENSUS_OK) {
        consensus->rejoin.peer.id = 0;
    }
}

/* Takes the next step for the confirmed request. The server repeats it until it has permission. */
static void rejoin_respond(struct consensus *consensus)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;
    const struct consensus_peer_status *status =
        consensus_peer_status_of(consensus, rejoin->peer.id);

    /* The server may have resumed with its files, and be part of the quorum by now. */
    if (status != NULL && status->state.unusable &&
        consensus_membership_demote(consensus, rejoin->peer.id)) {
        /* A server that gives up its log keeps its connections, so the Raft core has not been told
         * to forget which entries that server has. */
        const struct raft_event event = {.type = RAFT_EVENT_PEER_LOST,
                                         .now_ms = consensus_clock_ms(consensus),
                                         .peer = rejoin->peer.id};

        (void)consensus_step(consensus, &event); /* This event cannot fail. */
        buffer_clear(&consensus->scratch);
        message_put_rejoin(&consensus->scratch, rejoin->peer.request, consensus->term);
        (void)peers_send(consensus->peers, rejoin->peer.id, MESSAGE_REJOIN,
                         buffer_slice(&consensus->scratch));
    }
    rejoin->peer.id = 0;
    rejoin->peer.confirmed = false;
}

/* --- both --- */

void consensus_on_rejoin(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct consensus_rejoin *rejoin = &consensus->rejoin;
    uint64_t request;
    raft_term term;

    if (!message_get_rejoin(payload, &request, &term)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed message about unusable files");
    } else if (term != 0 && rejoin->damaged && request == rejoin->request) {
        rejoin->permission_term = term;
    } else if (term == 0 && consensus->role == RAFT_LEADER && rejoin->peer.id == 0) {
        /* A deposed leader may not know that the server has become a voter. A leader without a
         * quorum would leave behind a change that can keep the others from electing a new one. */
        rejoin->peer.id = from;
        rejoin->peer.request = request;
        consensus_read(consensus, &rejoin->peer.read, CONSENSUS_CONSISTENT, rejoin_on_confirmed,
                       consensus);
    }
}

void consensus_rejoin_sweep(struct consensus *consensus, uint64_t now_ms)
{
    const struct consensus_rejoin *rejoin = &consensus->rejoin;

    if (rejoin->active) {
        rejoin_advance(consensus, now_ms);
    }
    if (rejoin->peer.confirmed) {
        rejoin_respond(consensus);
    }
}
