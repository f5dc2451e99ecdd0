/* Opens the Raft log, the snapshots and the store at startup, and repairs or reports any
 * inconsistency between them. */

#include "server/replica/storage/replica_open.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/watch.h"
#include "server/base/data_format.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/base/usage.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_catch_up.h"
#include "server/replica/membership/replica_cluster.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/replica_acl.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_session.h"
#include "server/replica/storage/replica_disk.h"
#include "server/replica/storage/replica_rebuild.h"
#include "server/replica/storage/replica_recover.h"
#include "server/replica/storage/replica_rejoin.h"
#include "server/replica/storage/replica_snapshot.h"
#include "server/replica/storage/replica_space.h"
#include "server/replica/storage/replica_volume.h"
#include "server/state/snapshot/archive.h"

/* The store may take this many quarters of the memory. A write that needs more fails with an error,
 * instead of making the kernel kill the process. */
enum { OPEN_STORE_QUARTERS = 3 };

static int open_store(struct replica *replica, struct errmsg *err)
{
    replica->memory_bytes = usage_memory_bytes();
    const struct store_options options = {.bytes_max =
                                              replica->memory_bytes / 4 * OPEN_STORE_QUARTERS,
                                          .unlimited = true,
                                          .fallback_dir = replica->options.data_dir};

    return store_open(&options, &replica->store, err);
}

/* Returns the options for the Raft log. `path` is a 4096-byte buffer that must outlive the
 * options, or NULL for a log in memory. */
static struct wal_options open_log_options(struct replica *replica, char *path)
{
    const char *data_dir = replica->options.data_dir;
    struct wal_options options = {.segment_bytes = REPLICA_SEGMENT_BYTES,
                                  .cache_bytes = REPLICA_LOG_CACHE_BYTES,
                                  .context = replica,
                                  .on_durable = replica_on_durable,
                                  .on_failed = replica_on_log_failed,
                                  .on_full = replica_on_log_full,
                                  .on_synced = replica_on_log_synced,
                                  .on_allocate = replica_volume_on_allocate};

    if (data_dir != NULL && path != NULL) {
        (void)snprintf(path, 4096, "%s/raft", data_dir);
        options.dir = path;
    }
    return options;
}

static int open_wal(const struct wal_options *options, struct replica_files *files,
                    struct errmsg *err)
{
    char message[WAL_ERROR_BYTES_MAX];

    assert(files->wal == NULL);
    int rc = wal_open(options, &files->wal, &files->state, message);

    if (rc == WAL_ECORRUPT || rc == WAL_EIO) {
        rc = REPLICA_EUNUSABLE;
    } else if (rc == WAL_ENOSPC) {
        rc = REPLICA_ENOSPC;
    }
    if (rc != WAL_OK) {
        return errmsg_set(err, rc, "cannot open the Raft log: %s", message);
    }
    if (wal_cut_bytes(files->wal) > 0) {
        log_write(LOG_INFO, REPLICA_LOG,
                  "discarded an incomplete write at the end of the Raft log: bytes=%llu",
                  (unsigned long long)wal_cut_bytes(files->wal));
    }
    return 0;
}

static int open_log(struct replica *replica, struct replica_files *files, struct errmsg *err)
{
    char path[4096];
    const struct wal_options options = open_log_options(replica, path);

    return open_wal(&options, files, err);
}

static void open_close_log(struct replica *replica, struct replica_files *files)
{
    wal_close(files->wal);
    files->wal = NULL;
    /* The next log reports only the changes that it sees itself. */
    atomic_store(&replica->log.full, false);
}

void replica_open_close_files(struct replica *replica, struct replica_files *files)
{
    open_close_log(replica, files);
    snapshot_dir_close(files->snapshots);
    *files = (struct replica_files){0};
}

int replica_open_reset_log(struct replica *replica, raft_index index, raft_term term,
                           struct replica_files *files, struct errmsg *err)
{
    char path[4096];
    char message[WAL_ERROR_BYTES_MAX];
    const struct wal_options options = open_log_options(replica, path);
    struct wal_options reset = options;

    if (reset.segment_bytes > replica_volume_unit_bytes(replica)) {
        reset.segment_bytes = (size_t)replica_volume_unit_bytes(replica);
    }
    if (wal_reset_closed(&reset, index, term, message) != WAL_OK) {
        return errmsg_set(err, STORE_EIO, "cannot reset the Raft log: %s", message);
    }
    return open_wal(&options, files, err);
}

/* Returns REPLICA_EUNUSABLE if the snapshot_error `rc` blames the files or the disk, or else `rc`.
 */
static int open_snapshot_result(int rc)
{
    if (rc == SNAPSHOT_ECORRUPT || rc == SNAPSHOT_EIO) {
        return REPLICA_EUNUSABLE;
    }
    return rc;
}

static int open_log_missing(const struct replica *replica, struct errmsg *err)
{
    return errmsg_set(err, REPLICA_EUNUSABLE, "the Raft log in %s/raft is missing",
                      replica->options.data_dir);
}

/* Checks that there is no gap between the newest snapshot and the log. A gap means that this server
 * has lost entries that it acknowledged. */
static int open_fit_log(struct replica *replica, struct replica_files *files, struct errmsg *err)
{
    const struct raft_state *state = &files->state;
    const struct snapshot_meta *newest = &files->newest;
    const char *dir = replica->options.data_dir;
    int rc = 0;

    switch (wal_fit(state, newest->index, newest->term)) {
    case WAL_FITS:
        break;
    case WAL_FIT_RESET:
        /* The server crashed after it installed the snapshot, and before it reset the log. */
        log_write(LOG_INFO, REPLICA_LOG,
                  "resetting the Raft log to start after the snapshot: index=%llu",
                  (unsigned long long)newest->index);
        open_close_log(replica, files);
        rc = replica_open_reset_log(replica, newest->index, newest->term, files, err);
        break;
    case WAL_FIT_NO_SNAPSHOT:
        rc = snapshot_check_skipped(files->snapshots, err);
        if (rc != 0) {
            return open_snapshot_result(rc);
        }
        return errmsg_set(
            err, REPLICA_EUNUSABLE,
            "the Raft log begins at index %llu, but the newest snapshot in %s/snapshots ends at "
            "index %llu: a newer snapshot is missing",
            (unsigned long long)state->first_index, dir, (unsigned long long)newest->index);
    case WAL_FIT_NO_LOG:
        return open_log_missing(replica, err);
    }
    if (rc == 0 && newest->index > 0) {
        wal_snapshot_synced(files->wal, newest->index, newest->term);
    }
    return rc;
}

/* If an operator has listed the surviving servers in peers.json, makes them the new
 * configuration. */
static int open_recover(struct replica *replica, struct replica_files *files, struct errmsg *err)
{
    const struct raft_state *state = &files->state;
    char path[4096];

    if (!replica_recover_path(replica, path, sizeof(path))) {
        return 0;
    }
    int rc = replica_recover_write(replica, state, err);
    if (rc != 0) {
        return rc;
    }
    /* wal_close waits until the configuration entry from peers.json is durable. */
    open_close_log(replica, files);
    rc = open_log(replica, files, err);
    /* The recovery entry was written with sequence number 1. The Raft core also numbers its writes
     * from 1, so reset the counter, or the core's first write would look durable already. */
    atomic_store(&replica->log.durable_sequence, 0);
    if (rc == 0) {
        rc = open_fit_log(replica, files, err);
    }
    replica->wal = files->wal;
    if (rc == 0 &&
        (state->configuration == NULL || state->configuration->index != state->last_index)) {
        rc = errmsg_set(err, STORE_EIO, "the recovered configuration could not be stored");
    }
    return rc == 0 ? replica_recover_end(replica, err) : rc;
}

/* Fills in the parts of the Raft core's initial `state` that the log cannot supply. The commit
 * index comes from the store. A Raft configuration that is no longer in the log comes from the
 * newest snapshot. */
static void open_complete_state(const struct replica *replica, struct raft_state *state)
{
    const struct snapshot_meta *newest = &replica->snapshots.newest;

    state->commit_index = replica->apply.index;
    if (newest->index == 0) {
        return;
    }
    if (state->configuration == NULL) {
        state->configuration = &newest->configuration;
    } else if (state->configuration_before == NULL &&
               newest->configuration.index < state->configuration->index) {
        state->configuration_before = &newest->configuration;
    }
}

static int open_core(struct replica *replica, const struct raft_state *state, struct errmsg *err)
{
    const uint32_t multiplier = replica->options.raft_multiplier;
    struct raft_options options = {
        .id = replica->id,
        .election_ms = REPLICA_ELECTION_MS * multiplier,
        .heartbeat_ms = REPLICA_HEARTBEAT_MS,
        .quorum_ms = REPLICA_QUORUM_MS,
        .disk_test_ms = REPLICA_ELECTION_MS * multiplier / 2,
        .idle_heartbeat_ms = REPLICA_IDLE_HEARTBEAT_MS,
        .lease_ms = REPLICA_LEASE_MS,
        .lease_guard_ms = raft_lease_guard_ms(REPLICA_LEASE_MS * multiplier),
        /* After bootstrapping a cluster, wait this long before the first
         * election. Servers that have just started refuse to vote for
         * lease_guard_ms, so an earlier election would fail. */
        .bootstrap_ms = (REPLICA_LEASE_MS + REPLICA_LOST_SPREAD_MS) * multiplier,
        .lost_spread_ms = REPLICA_LOST_SPREAD_MS * multiplier,
        .append_bytes_max = REPLICA_APPEND_BYTES_MAX,
        .inflight_max = REPLICA_INFLIGHT_MAX,
        .uncommitted_max = REPLICA_UNCOMMITTED_MAX,
        .batch_end = wal_batch_end,
        .context = replica->wal};

    random_bytes(&options.seed, sizeof(options.seed));
    uv_update_time(replica->options.loop);
    raft_free(replica->raft);
    replica->raft = NULL;
    const int rc = raft_new(&options, state, replica_now_ms(replica), &replica->raft);
    if (rc != RAFT_OK) {
        return errmsg_set(err, STORE_ENOMEM, "cannot start Raft: %s", raft_strerror(rc));
    }
    assert(replica->apply.index <= raft_commit_index(replica->raft));
    assert(wal_last_index(replica->wal) == raft_last_index(replica->raft));
    replica->role = raft_role(replica->raft);
    replica_metrics_role(replica, replica->role);
    replica->term = raft_term_now(replica->raft);
    replica->apply_index = replica->apply.index;
    replica->raft_deadline_ms = replica_now_ms(replica);
    return 0;
}

/* Opens the log and the snapshots, which are created if necessary, and loads the store. */
static int open_files(struct replica *replica, struct replica_files *files, struct errmsg *err)
{
    /* Opening the log locks the directory against other processes, so it comes first. */
    int rc = open_log(replica, files, err);

    if (replica->options.data_dir == NULL) {
        return rc;
    }
    if (rc == 0) {
        rc = open_snapshot_result(replica_snapshot_open(replica, files, err));
    }
    if (rc == 0) {
        rc = open_fit_log(replica, files, err);
    }
    if (rc == 0) {
        /* This step comes last, so that the store is still empty after any failure. */
        rc = open_snapshot_result(replica_rebuild_load(replica, files, err));
    }
    if (rc != 0) {
        replica_open_close_files(replica, files);
    }
    return rc;
}

int replica_open_files(struct replica *replica, struct replica_files *files, struct errmsg *err)
{
    const int rc = replica_rejoin_check_marker(replica, err);

    if (rc != 0) {
        return rc;
    }
    if (data_format_content(replica->options.data_dir) != DATA_LOG) {
        return open_log_missing(replica, err);
    }
    return open_files(replica, files, err);
}

/* Gives the log and the snapshots to the replica, which closes the ones that it had. */
static void open_adopt(struct replica *replica, const struct replica_files *files)
{
    wal_close(replica->wal);
    replica->wal = files->wal;
    replica_snapshot_set_files(replica, files);
    replica_rebuild_begin(replica, files);
}

/* Continues with an empty log in memory. `err` says why the files are unusable. */
static int open_without_files(struct replica *replica, struct replica_files *files,
                              struct errmsg *err)
{
    const struct wal_options options = open_log_options(replica, NULL);
    const struct errmsg cause = *err;
    char path[4096];

    if (replica_recover_path(replica, path, sizeof(path))) {
        return errmsg_set(err, REPLICA_EUNUSABLE,
                          "%s. This server cannot recover the site: remove its peers.json, and "
                          "list only servers with intact files",
                          cause.text);
    }
    replica_rejoin_begin(replica, &cause);
    return open_wal(&options, files, err);
}

/* Opens the files, or does without them if this server had data that it cannot use now. */
static int open_storage(struct replica *replica, struct replica_files *files, struct errmsg *err)
{
    const char *data_dir = replica->options.data_dir;
    char path[PATH_MAX];

    if (data_dir == NULL) {
        return open_files(replica, files, err);
    }
    if (data_format_content(data_dir) == DATA_NONE &&
        replica_rejoin_check_marker(replica, err) == 0) {
        return open_files(replica, files, err); /* This server is new. */
    }
    replica_journal_open(replica, replica_path(replica, "raft", path));
    const int rc = replica_open_files(replica, files, err);

    if (rc == REPLICA_EUNUSABLE || rc == REPLICA_ENOSPC) {
        return open_without_files(replica, files, err);
    }
    if (rc == 0) {
        archive_clean(data_dir);
    }
    return rc;
}

/* Creates the Raft core for the adopted files, whose log has `state`. */
static int open_start(struct replica *replica, struct raft_state *state, struct errmsg *err)
{
    open_complete_state(replica, state);
    const int rc = replica_catch_up_open(replica, state, err);

    if (rc != 0) {
        return rc;
    }
    replica_feature_level_open(replica, state);
    replica_recover_complete(replica, state);
    return open_core(replica, state, err);
}

void replica_open_resume(struct replica *replica, struct replica_files *files)
{
    struct errmsg err;

    assert(raft_term_now(replica->raft) == 0);
    assert(replica->apply.index == 0);
    assert(!replica->rejoin.active);
    open_adopt(replica, files);
    if (open_start(replica, &files->state, &err) != 0) {
        replica_fatal("%s", err.text);
    }
    replica_session_replaced(replica);
    watch_table_wake_all(replica->options.watches);
    replica_bootstrap_dial(replica);
    replica_wake(replica);
}

int replica_open_parts(struct replica *replica, struct errmsg *err)
{
    struct replica_files files = {0};
    const struct raft_state *state = &files.state;
    const char *data_dir = replica->options.data_dir;

    if (data_dir != NULL && mkdir(data_dir, 0700) != 0 && errno != EEXIST) {
        return errmsg_set_errno(err, STORE_EIO, "cannot create %s", data_dir);
    }
    replica_volume_open(replica);
    int rc = open_store(replica, err);

    if (rc == 0) {
        rc = open_storage(replica, &files, err);
    }
    if (rc == 0) {
        open_adopt(replica, &files);
        rc = open_recover(replica, &files, err);
    }
    if (rc == 0) {
        rc = open_start(replica, &files.state, err);
    }
    if (rc == 0) {
        rc = replica_cluster_open(replica, err);
    }
    if (rc == 0) {
        rc = replica_acl_open(replica, err);
    }
    if (rc != 0) {
        return rc;
    }
    replica_volume_check_state(replica);
    replica_space_check(replica, 0);
    if (replica->rejoin.active) {
        return 0;
    }
    log_write(LOG_INFO, REPLICA_LOG,
              "log opened: first_index=%llu last_index=%llu term=%llu applied_index=%llu",
              (unsigned long long)state->first_index, (unsigned long long)state->last_index,
              (unsigned long long)state->term, (unsigned long long)replica->apply.index);
    return 0;
}
