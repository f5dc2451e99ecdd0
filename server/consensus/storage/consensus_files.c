/* Opens the Raft log and the snapshots, and repairs or reports any inconsistency between them. The
 * functions block, and may run on a worker thread. */

#include "server/consensus/storage/consensus_files.h"

#include <assert.h>
#include <stdio.h>

#include "server/base/data_format.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/storage/consensus_disk.h"
#include "server/consensus/storage/consensus_rebuild.h"
#include "server/consensus/storage/consensus_snapshot.h"
#include "server/consensus/storage/consensus_volume.h"

/* --- callbacks on the log writer thread --- */

static void consensus_on_durable(void *context, uint64_t sequence)
{
    struct consensus *consensus = context;

    atomic_store(&consensus->log.durable_sequence, sequence);
    (void)uv_async_send(consensus->log.durable_async);
}

static void consensus_on_log_failed(void *context, const char *message)
{
    (void)context;
    consensus_fatal("the Raft log cannot be written: %s", message);
}

static void consensus_on_log_full(void *context, bool full)
{
    struct consensus *consensus = context;

    atomic_store(&consensus->log.full, full);
    log_write(full ? LOG_ERROR : LOG_INFO, CONSENSUS_LOG,
              full ? "the disk of the Raft log is full, or this process has too many open files: "
                     "this server refuses writes while it is the leader; free disk space or raise "
                     "the open file limit"
                   : "the Raft log can be written again");
}

/* --- opening and closing --- */

/* Returns the options for the Raft log. `path` is a 4096-byte buffer that must outlive the
 * options, or NULL for a log in memory. */
static struct wal_options open_log_options(struct consensus *consensus, char *path)
{
    const char *data_dir = consensus->options.data_dir;
    struct wal_options options = {.segment_bytes = CONSENSUS_SEGMENT_BYTES,
                                  .cache_bytes = CONSENSUS_LOG_CACHE_BYTES,
                                  .context = consensus,
                                  .on_durable = consensus_on_durable,
                                  .on_failed = consensus_on_log_failed,
                                  .on_full = consensus_on_log_full,
                                  .on_synced = consensus_on_log_synced,
                                  .on_allocate = consensus_volume_on_allocate};

    if (data_dir != NULL && path != NULL) {
        (void)snprintf(path, 4096, "%s/raft", data_dir);
        options.dir = path;
    }
    return options;
}

static int open_wal(const struct wal_options *options, struct consensus_files *files,
                    struct errmsg *err)
{
    char message[WAL_ERROR_BYTES_MAX];

    assert(files->wal == NULL);
    int rc = wal_open(options, &files->wal, &files->state, message);

    if (rc == WAL_ECORRUPT || rc == WAL_EIO) {
        rc = CONSENSUS_EUNUSABLE;
    } else if (rc == WAL_ENOSPC) {
        rc = CONSENSUS_ENOSPC;
    }
    if (rc != WAL_OK) {
        return errmsg_set(err, rc, "cannot open the Raft log: %s", message);
    }
    if (wal_cut_bytes(files->wal) > 0) {
        log_write(LOG_INFO, CONSENSUS_LOG,
                  "discarded an incomplete write at the end of the Raft log: bytes=%llu",
                  (unsigned long long)wal_cut_bytes(files->wal));
    }
    return 0;
}

int consensus_files_open_log(struct consensus *consensus, struct consensus_files *files,
                             struct errmsg *err)
{
    char path[4096];
    const struct wal_options options = open_log_options(consensus, path);

    return open_wal(&options, files, err);
}

void consensus_files_close_log(struct consensus *consensus, struct consensus_files *files)
{
    wal_close(files->wal);
    files->wal = NULL;
    /* The next log reports only the changes that it sees itself. */
    atomic_store(&consensus->log.full, false);
}

void consensus_files_close(struct consensus *consensus, struct consensus_files *files)
{
    consensus_files_close_log(consensus, files);
    snapshot_dir_close(files->snapshots);
    *files = (struct consensus_files){0};
}

int consensus_files_reset_log(struct consensus *consensus, raft_index index, raft_term term,
                              struct consensus_files *files, struct errmsg *err)
{
    char path[4096];
    char message[WAL_ERROR_BYTES_MAX];
    const struct wal_options options = open_log_options(consensus, path);
    struct wal_options reset = options;

    if (reset.segment_bytes > consensus_volume_unit_bytes(consensus)) {
        reset.segment_bytes = (size_t)consensus_volume_unit_bytes(consensus);
    }
    if (wal_reset_closed(&reset, index, term, message) != WAL_OK) {
        return errmsg_set(err, STORE_EIO, "cannot reset the Raft log: %s", message);
    }
    return open_wal(&options, files, err);
}

/* Returns CONSENSUS_EUNUSABLE if the snapshot_error `rc` blames the files or the disk, or else
 * `rc`.
 */
static int open_snapshot_result(int rc)
{
    if (rc == SNAPSHOT_ECORRUPT || rc == SNAPSHOT_EIO) {
        return CONSENSUS_EUNUSABLE;
    }
    return rc;
}

static int open_log_missing(const struct consensus *consensus, struct errmsg *err)
{
    return errmsg_set(err, CONSENSUS_EUNUSABLE, "the Raft log in %s/raft is missing",
                      consensus->options.data_dir);
}

int consensus_files_fit_log(struct consensus *consensus, struct consensus_files *files,
                            struct errmsg *err)
{
    const struct raft_state *state = &files->state;
    const struct snapshot_meta *newest = &files->newest;
    const char *dir = consensus->options.data_dir;
    int rc = 0;

    switch (wal_fit(state, newest->index, newest->term)) {
    case WAL_FITS:
        break;
    case WAL_FIT_RESET:
        /* The server crashed after it installed the snapshot, and before it reset the log. */
        log_write(LOG_INFO, CONSENSUS_LOG,
                  "resetting the Raft log to start after the snapshot: index=%llu",
                  (unsigned long long)newest->index);
        consensus_files_close_log(consensus, files);
        rc = consensus_files_reset_log(consensus, newest->index, newest->term, files, err);
        break;
    case WAL_FIT_NO_SNAPSHOT:
        rc = snapshot_check_skipped(files->snapshots, err);
        if (rc != 0) {
            return open_snapshot_result(rc);
        }
        return errmsg_set(
            err, CONSENSUS_EUNUSABLE,
            "the Raft log begins at index %llu, but the newest snapshot in %s/snapshots ends at "
            "index %llu: a newer snapshot is missing",
            (unsigned long long)state->first_index, dir, (unsigned long long)newest->index);
    case WAL_FIT_NO_LOG:
        return open_log_missing(consensus, err);
    }
    if (rc == 0 && newest->index > 0) {
        wal_snapshot_synced(files->wal, newest->index, newest->term);
    }
    return rc;
}

int consensus_files_open(struct consensus *consensus, struct consensus_files *files,
                         struct errmsg *err)
{
    /* Opening the log locks the directory against other processes, so it comes first. */
    int rc = consensus_files_open_log(consensus, files, err);

    if (consensus->options.data_dir == NULL) {
        return rc;
    }
    if (rc == 0) {
        rc = open_snapshot_result(consensus_snapshot_open(consensus, files, err));
    }
    if (rc == 0) {
        rc = consensus_files_fit_log(consensus, files, err);
    }
    if (rc == 0) {
        /* This step comes last, so that the store is still empty after any failure. */
        rc = open_snapshot_result(consensus_rebuild_load(consensus, files, err));
    }
    if (rc != 0) {
        consensus_files_close(consensus, files);
    }
    return rc;
}

int consensus_files_reopen(struct consensus *consensus, struct consensus_files *files,
                           struct errmsg *err)
{
    if (data_format_content(consensus->options.data_dir) != DATA_LOG) {
        return open_log_missing(consensus, err);
    }
    return consensus_files_open(consensus, files, err);
}

int consensus_files_open_in_memory(struct consensus *consensus, struct consensus_files *files,
                                   struct errmsg *err)
{
    const struct wal_options options = open_log_options(consensus, NULL);

    return open_wal(&options, files, err);
}
