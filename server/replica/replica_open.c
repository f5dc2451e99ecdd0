/* Opens the Raft log, the snapshots and the store at startup, and repairs or reports any
 * inconsistency between them. */

#include "server/replica/replica_open.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/log.h"
#include "server/base/random.h"
#include "server/replica/replica_acl.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_catch_up.h"
#include "server/replica/replica_cluster.h"
#include "server/replica/replica_disk.h"
#include "server/replica/replica_feature_level.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_recover.h"
#include "server/replica/replica_snapshot.h"
#include "server/replica/replica_space.h"
#include "server/replica/replica_volume.h"

enum {
    /* While the disk is stalled, the store may take this fraction of the machine's memory. */
    OPEN_COPY_MEMORY_DIVISOR = 4,
    /* The event loop makes the copy, and a larger one would outlast the election timeout. */
    OPEN_COPY_BYTES_MAX = 1024 * 1024 * 1024,
};

static int open_make_dir(const char *path, struct errmsg *err)
{
    if (mkdir(path, 0700) != 0 && errno != EEXIST) {
        return errmsg_set_errno(err, STORE_EIO, "cannot create %s", path);
    }
    return 0;
}

/* Returns the size for which the store reserves address space. The limit in the log is logical, and
 * may be another server's. LMDB's pages can take several times as much. */
static size_t open_store_bytes(const struct replica *replica)
{
    enum { PAGES_FACTOR = 4 };
    const uint64_t least = STORE_BYTES_MAX_DEFAULT / PAGES_FACTOR, most = UINT64_C(1) << 42;
    const uint64_t limit = replica_space_own_limit(replica);

    if (limit > most) {
        return limit; /* The address space has no room for a multiple. */
    }
    return PAGES_FACTOR * (limit > least ? limit : least);
}

static int open_store(struct replica *replica, bool *wiped, struct errmsg *err)
{
    const char *data_dir = replica->options.data_dir;
    char path[4096];
    char boot_id[STORE_BOOT_ID_BYTES];
    const struct store_options options = {.dir = data_dir == NULL ? NULL : path,
                                          .bytes_max = open_store_bytes(replica),
                                          .unlimited = true,
                                          .boot_id = store_boot_id(boot_id)};

    (void)snprintf(path, sizeof(path), "%s/state", data_dir == NULL ? "" : data_dir);
    return store_open(&options, &replica->store, wiped, err);
}

/* Lets the store continue in memory while its disk is stalled. */
static int open_store_writer(struct replica *replica, struct errmsg *err)
{
    const uint64_t limit_bytes = uv_get_constrained_memory(); /* 0 or huge if there is no limit */
    uint64_t bytes = uv_get_total_memory();

    if (limit_bytes > 0 && limit_bytes < bytes) {
        bytes = limit_bytes;
    }
    bytes /= OPEN_COPY_MEMORY_DIVISOR;
    if (!store_tolerates_stalls(replica->store)) {
        log_write(LOG_WARN, REPLICA_LOG,
                  "cannot keep the store's lock file in memory, so this server stops responding "
                  "while its file system is stalled: mount /proc, and make /dev/shm writable");
    }
    return store_writer_start(replica->store,
                              bytes < OPEN_COPY_BYTES_MAX ? bytes : OPEN_COPY_BYTES_MAX, err);
}

/* Returns the options for the Raft log. `path` is a 4096-byte buffer that must outlive the
 * options. */
static struct wal_options open_log_options(struct replica *replica, char *path)
{
    const char *data_dir = replica->options.data_dir;
    struct wal_options options = {.cache_bytes = REPLICA_LOG_CACHE_BYTES,
                                  .context = replica,
                                  .on_durable = replica_on_durable,
                                  .on_failed = replica_on_log_failed,
                                  .on_full = replica_on_log_full,
                                  .on_synced = replica_on_log_synced,
                                  .on_allocate = replica_volume_on_allocate};

    if (data_dir != NULL) {
        (void)snprintf(path, 4096, "%s/raft", data_dir);
        options.dir = path;
    }
    return options;
}

static int open_log(struct replica *replica, struct raft_state *state, struct errmsg *err)
{
    char path[4096];
    char message[WAL_ERROR_BYTES_MAX];
    const struct wal_options options = open_log_options(replica, path);

    assert(replica->wal == NULL);
    if (wal_open(&options, &replica->wal, state, message) != WAL_OK) {
        return errmsg_set(err, STORE_EIO, "cannot open the Raft log: %s", message);
    }
    if (wal_cut_bytes(replica->wal) > 0) {
        log_write(LOG_INFO, REPLICA_LOG,
                  "discarded an incomplete write at the end of the Raft log: bytes=%llu",
                  (unsigned long long)wal_cut_bytes(replica->wal));
    }
    return 0;
}

/* Resets the log to start after the newest snapshot. This is needed if the server crashed after it
 * installed the snapshot and before it reset the log. The log is then reopened, so that the Raft
 * core sees the same state as without the crash. */
static int open_reset_log(struct replica *replica, struct raft_state *state, struct errmsg *err)
{
    const struct snapshot_meta *newest = &replica->snapshots.newest;
    char path[4096];
    char message[WAL_ERROR_BYTES_MAX];
    struct wal_options options = open_log_options(replica, path);

    options.segment_bytes = (size_t)replica_volume_unit_bytes(replica);
    log_write(LOG_INFO, REPLICA_LOG,
              "resetting the Raft log to start after the snapshot: index=%llu",
              (unsigned long long)newest->index);
    wal_close(replica->wal);
    replica->wal = NULL;
    if (wal_reset_closed(&options, newest->index, newest->term, message) != WAL_OK) {
        return errmsg_set(err, STORE_EIO, "cannot reset the Raft log: %s", message);
    }
    return open_log(replica, state, err);
}

/* Checks that there is no gap between the newest snapshot and the log. A gap means that this server
 * has lost entries that it acknowledged. */
static int open_fit_log(struct replica *replica, struct raft_state *state, struct errmsg *err)
{
    const struct snapshot_meta *newest = &replica->snapshots.newest;
    const char *dir = replica->options.data_dir;
    int rc = 0;

    switch (wal_fit(state, newest->index, newest->term)) {
    case WAL_FITS:
        break;
    case WAL_FIT_RESET:
        rc = open_reset_log(replica, state, err);
        break;
    case WAL_FIT_NO_SNAPSHOT:
        return errmsg_set(
            err, STORE_ECORRUPT,
            "the Raft log begins at index %llu, but the newest snapshot in %s/snapshots ends at "
            "index %llu: a newer snapshot is missing. Restore the missing snapshot file",
            (unsigned long long)state->first_index, dir, (unsigned long long)newest->index);
    case WAL_FIT_NO_LOG:
        return errmsg_set(
            err, STORE_ECORRUPT,
            "there are snapshots, but the Raft log in %s/raft is missing. Restore it, "
            "or remove %s to rejoin as a new server",
            dir, dir);
    }
    if (rc == 0 && newest->index > 0) {
        wal_snapshot_synced(replica->wal, newest->index, newest->term);
    }
    return rc;
}

/* If an operator has listed the surviving servers in peers.json, makes them the new
 * configuration. */
static int open_recover(struct replica *replica, struct raft_state *state, struct errmsg *err)
{
    char path[4096];
    int rc;

    if (!replica_recover_path(replica, path, sizeof(path))) {
        return 0;
    }
    rc = replica_recover_write(replica, state, err);
    if (rc != 0) {
        return rc;
    }
    /* wal_close waits until the configuration entry from peers.json is durable. */
    wal_close(replica->wal);
    replica->wal = NULL;
    memset(state, 0, sizeof(*state));
    rc = open_log(replica, state, err);
    /* The recovery entry was written with sequence number 1. The Raft core also numbers its writes
     * from 1, so reset the counter, or the core's first write would look durable already. */
    atomic_store(&replica->log.durable_sequence, 0);
    if (rc == 0) {
        rc = open_fit_log(replica, state, err);
    }
    if (rc == 0 &&
        (state->configuration == NULL || state->configuration->index != state->last_index)) {
        rc = errmsg_set(err, STORE_EIO, "the recovered configuration could not be stored");
    }
    return rc == 0 ? replica_recover_end(replica, err) : rc;
}

/* Empties the store if it holds entries that the log had not synced when the server stopped. The
 * log may even have other entries at their indexes, which must not count as committed. */
static int open_discard_unlogged(struct replica *replica, const struct raft_state *state,
                                 bool *wiped, struct errmsg *err)
{
    struct store_txn txn;
    raft_index unlogged = 0;
    int rc = store_read_begin(replica->store, &txn);

    if (rc == STORE_OK) {
        rc = store_unlogged_get(&txn, &unlogged);
        store_read_end(&txn);
    }
    if (rc != STORE_OK) {
        return errmsg_set(err, rc, "cannot read the state: %s", store_strerror(rc));
    }
    if (unlogged == 0 || unlogged != replica->apply.index ||
        wal_fit(state, replica->apply.index, replica->apply.term) != WAL_FIT_RESET) {
        return 0;
    }
    log_write(LOG_INFO, REPLICA_LOG,
              "discarding the state, because the server stopped before its slow disk had stored "
              "the last applied entry: applied_index=%llu",
              (unsigned long long)replica->apply.index);
    store_discard(replica->store);
    replica->store = NULL;
    rc = open_store(replica, wiped, err);
    if (rc == 0 && !*wiped) {
        rc = errmsg_set(err, STORE_EIO, "cannot discard the state; remove %s/state",
                        replica->options.data_dir);
    }
    return rc == 0 ? replica_apply_open(replica, err) : rc;
}

/* Loads the newest readable snapshot if the store is empty, or if its last applied entry lies
 * before the start of the log. If there is no space for the snapshot, the server still starts and
 * waits for space, as a running server would. A server that refused to start could neither vote nor
 * report the problem. */
static int open_load_snapshot(struct replica *replica, const struct raft_state *state,
                              struct errmsg *err)
{
    const uint64_t start_ms = replica_clock_ms(replica);
    struct snapshot_meta *list;
    size_t count = 0;
    int rc;

    if (replica->snapshots.newest.index <= replica->apply.index ||
        (replica->apply.index > 0 && replica->apply.index + 1 >= state->first_index)) {
        return 0;
    }
    list = calloc(SNAPSHOT_LIST_MAX, sizeof(*list));
    if (list == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    rc = snapshot_list(replica->snapshots.dir, list, SNAPSHOT_LIST_MAX, &count, err);
    for (size_t i = 0; i < count && list[i].index + 1 >= state->first_index; i++) {
        log_write(LOG_INFO, REPLICA_LOG, "loading the state from a snapshot: index=%llu",
                  (unsigned long long)list[i].index);
        rc = snapshot_load(replica->snapshots.dir, &list[i], replica->store, NULL, err);
        if (rc == SNAPSHOT_OK) {
            replica_apply_advance(replica, list[i].index, list[i].term);
            break;
        }
        if (rc == SNAPSHOT_EFULL || rc == SNAPSHOT_ENOMEM) {
            /* Refresh the clock, because the retry delay is proportional to the duration of this
             * attempt. */
            (void)replica_clock_ms(replica);
            replica_snapshot_wait(replica, &list[i], rc, err->text, start_ms);
            rc = SNAPSHOT_OK;
            break;
        }
        log_write(LOG_ERROR, REPLICA_LOG, "a snapshot cannot be loaded: %s", err->text);
        if (rc != SNAPSHOT_ECORRUPT) {
            break;
        }
    }
    free(list);
    return rc;
}

/* Checks that the store is not ahead of the log. A store that is ahead means that this server has
 * lost log entries that it acknowledged. */
static int open_check_log(const struct replica *replica, const struct raft_state *state,
                          struct errmsg *err)
{
    const char *dir = replica->options.data_dir;

    if (replica->apply.index <= state->last_index) {
        return 0;
    }
    return errmsg_set(
        err, STORE_ECORRUPT,
        "the Raft log ends at index %llu, but the state has applied index %llu: part of the log in "
        "%s/raft is missing. Restore it, or remove %s to rejoin as a new server",
        (unsigned long long)state->last_index, (unsigned long long)replica->apply.index, dir, dir);
}

/* Fills in the parts of the Raft core's initial `state` that the log cannot supply. The commit
 * index comes from the store, or from a snapshot that is waiting to be loaded. A Raft configuration
 * that is no longer in the log comes from the newest snapshot. */
static void open_complete_state(const struct replica *replica, struct raft_state *state)
{
    const struct snapshot_meta *newest = &replica->snapshots.newest;

    state->commit_index = replica->snapshots.load_waits.index > 0
                              ? replica->snapshots.load_waits.index
                              : replica->apply.index;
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
    int rc;

    random_bytes(&options.seed, sizeof(options.seed));
    uv_update_time(replica->options.loop);
    rc = raft_new(&options, state, replica_now_ms(replica), &replica->raft);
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

/* Opens the log, the store and the snapshots, and then creates the Raft core. After a failure,
 * replica_free cleans up. */
int replica_open_parts(struct replica *replica, struct errmsg *err)
{
    struct raft_state state;
    bool wiped = false;
    int rc = 0;

    memset(&state, 0, sizeof(state));
    if (replica->options.data_dir != NULL) {
        rc = open_make_dir(replica->options.data_dir, err);
    }
    if (rc == 0) {
        replica_volume_open(replica);
        /* Opening the log locks the directory against other processes, so it comes first. */
        rc = open_log(replica, &state, err);
    }
    if (rc == 0) {
        rc = open_store(replica, &wiped, err);
    }
    if (rc == 0) {
        rc = replica_snapshot_open(replica, err);
    }
    if (rc == 0 && replica->snapshots.dir != NULL) {
        rc = open_fit_log(replica, &state, err);
    }
    if (rc == 0) {
        rc = open_recover(replica, &state, err);
    }
    if (rc == 0) {
        rc = replica_apply_open(replica, err);
    }
    if (rc == 0) {
        rc = open_discard_unlogged(replica, &state, &wiped, err);
    }
    if (rc == 0) {
        rc = open_load_snapshot(replica, &state, err);
    }
    if (rc == 0) {
        rc = open_check_log(replica, &state, err);
    }
    if (rc == 0) {
        rc = replica_feature_level_check_log(replica, err);
    }
    if (rc == 0) {
        rc = replica_catch_up_open(replica, &state, err);
    }
    if (rc == 0) {
        open_complete_state(replica, &state);
        replica_feature_level_open(replica, &state);
        replica_recover_complete(replica, &state);
        rc = open_core(replica, &state, err);
    }
    if (rc == 0) {
        rc = replica_cluster_open(replica, err);
    }
    if (rc == 0) {
        rc = replica_acl_open(replica, err);
    }
    if (rc == 0) {
        rc = open_store_writer(replica, err);
    }
    if (rc != 0) {
        return rc;
    }
    replica_volume_check_state(replica);
    if (wiped && state.last_index > 0) {
        log_write(LOG_INFO, REPLICA_LOG, "rebuilding the state: applied_index=%llu last_index=%llu",
                  (unsigned long long)replica->apply.index, (unsigned long long)state.last_index);
    }
    log_write(LOG_INFO, REPLICA_LOG,
              "log opened: first_index=%llu last_index=%llu term=%llu applied_index=%llu",
              (unsigned long long)state.first_index, (unsigned long long)state.last_index,
              (unsigned long long)state.term, (unsigned long long)replica->apply.index);
    return 0;
}
