/* Starts the store and the Raft core from the files: at startup, and when a running server gives up
 * its files or gets them back. */

#include "server/consensus/storage/consensus_open.h"

#include <assert.h>
#include <errno.h>
#include <sys/stat.h>

#include "kv/watch.h"
#include "server/base/data_format.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/base/usage.h"
#include "server/consensus/consensus_acl.h"
#include "server/consensus/consensus_agents.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_metrics.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_cluster.h"
#include "server/consensus/membership/consensus_dial.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/membership/consensus_fitness.h"
#include "server/consensus/storage/consensus_compare.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_disk.h"
#include "server/consensus/storage/consensus_files.h"
#include "server/consensus/storage/consensus_rebuild.h"
#include "server/consensus/storage/consensus_recover.h"
#include "server/consensus/storage/consensus_rejoin.h"
#include "server/consensus/storage/consensus_snapshot.h"
#include "server/consensus/storage/consensus_space.h"
#include "server/consensus/storage/consensus_volume.h"
#include "server/state/snapshot/archive.h"
#include "server/state/tables/derived.h"

/* The store may take this many quarters of the memory. A write that needs more fails with an error,
 * instead of making the kernel kill the process. */
enum { OPEN_STORE_QUARTERS = 3 };

static int open_store(struct consensus *consensus, struct errmsg *err)
{
    consensus->memory_bytes = usage_memory_bytes();
    const struct store_options options = {.bytes_max =
                                              consensus->memory_bytes / 4 * OPEN_STORE_QUARTERS,
                                          .unlimited = true,
                                          .fallback_dir = consensus->options.data_dir,
                                          .derive = derived_tables};

    return store_open(&options, &consensus->store, err);
}

/* If an operator has listed the surviving servers in peers.json, makes them the new
 * configuration. */
static int open_recover(struct consensus *consensus, struct consensus_files *files,
                        struct errmsg *err)
{
    const struct raft_state *state = &files->state;
    char path[4096];

    if (!consensus_recover_path(consensus, path, sizeof(path))) {
        return 0;
    }
    int rc = consensus_recover_write(consensus, state, err);
    if (rc != 0) {
        return rc;
    }
    /* wal_close waits until the configuration entry from peers.json is durable. */
    consensus_files_close_log(consensus, files);
    rc = consensus_files_open_log(consensus, files, err);
    /* The recovery entry was written with sequence number 1. The Raft core also numbers its writes
     * from 1, so reset the counter, or the core's first write would look durable already. */
    atomic_store(&consensus->log.durable_sequence, 0);
    if (rc == 0) {
        rc = consensus_files_fit_log(consensus, files, err);
    }
    consensus->wal = files->wal;
    if (rc == 0 &&
        (state->configuration == NULL || state->configuration->index != state->last_index)) {
        rc = errmsg_set(err, STORE_EIO, "the recovered configuration could not be stored");
    }
    return rc == 0 ? consensus_recover_end(consensus, err) : rc;
}

/* Fills in the parts of the Raft core's initial `state` that the log cannot supply. The commit
 * index comes from the store. A Raft configuration that is no longer in the log comes from the
 * newest snapshot. */
static void open_complete_state(const struct consensus *consensus, struct raft_state *state)
{
    const struct snapshot_meta *newest = &consensus->snapshots.newest;

    state->commit_index = consensus->apply.index;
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

static int open_core(struct consensus *consensus, const struct raft_state *state,
                     struct errmsg *err)
{
    const uint32_t multiplier = consensus->options.raft_multiplier;
    struct raft_options options = {
        .id = consensus->id,
        .election_ms = CONSENSUS_ELECTION_MS * multiplier,
        .heartbeat_ms = CONSENSUS_HEARTBEAT_MS,
        .quorum_ms = CONSENSUS_QUORUM_MS,
        .disk_test_ms = CONSENSUS_ELECTION_MS * multiplier / 2,
        .idle_heartbeat_ms = CONSENSUS_IDLE_HEARTBEAT_MS,
        .lease_ms = CONSENSUS_LEASE_MS,
        .lease_guard_ms = raft_lease_guard_ms(CONSENSUS_LEASE_MS * multiplier),
        /* After bootstrapping a cluster, wait this long before the first
         * election. Servers that have just started refuse to vote for
         * lease_guard_ms, so an earlier election would fail. */
        .bootstrap_ms = (CONSENSUS_LEASE_MS + CONSENSUS_LOST_SPREAD_MS) * multiplier,
        .lost_spread_ms = CONSENSUS_LOST_SPREAD_MS * multiplier,
        .listens = true,
        .term_skip_max = CONSENSUS_TERM_SKIP_MAX,
        .withhold_ms = CONSENSUS_WITHHOLD_MS,
        .append_bytes_max = CONSENSUS_APPEND_BYTES_MAX,
        .inflight_max = CONSENSUS_INFLIGHT_MAX,
        .uncommitted_max = CONSENSUS_UNCOMMITTED_MAX,
        .batch_end = wal_batch_end,
        .context = consensus->wal};

    random_bytes(&options.seed, sizeof(options.seed));
    uv_update_time(consensus->options.loop);
    raft_free(consensus->raft);
    consensus->raft = NULL;
    consensus_agents_forget_servers(consensus);
    const int rc = raft_new(&options, state, consensus_now_ms(consensus), &consensus->raft);
    if (rc != RAFT_OK) {
        return errmsg_set(err, STORE_ENOMEM, "cannot start Raft: %s", raft_strerror(rc));
    }
    assert(consensus->apply.index <= raft_commit_index(consensus->raft));
    assert(wal_last_index(consensus->wal) == raft_last_index(consensus->raft));
    consensus->role = raft_role(consensus->raft);
    consensus_metrics_role(consensus, consensus->role);
    consensus->term = raft_term_now(consensus->raft);
    consensus->leadership++;
    consensus->apply_index = consensus->apply.index;
    consensus->raft_deadline_ms = consensus_now_ms(consensus);
    return 0;
}

/* Gives the log and the snapshots to the consensus module, which closes the ones that it had. */
static void open_adopt(struct consensus *consensus, const struct consensus_files *files)
{
    wal_close(consensus->wal);
    consensus->wal = files->wal;
    consensus_disk_forget_syncs(consensus);
    consensus_snapshot_set_files(consensus, files);
    consensus_rebuild_begin(consensus, files);
}

/* Continues with an empty log in memory. `err` says why the files are unusable. */
static int open_without_files(struct consensus *consensus, struct consensus_files *files,
                              struct errmsg *err)
{
    const struct errmsg cause = *err;
    char path[4096];

    if (consensus_recover_path(consensus, path, sizeof(path))) {
        return errmsg_set(err, CONSENSUS_EUNUSABLE,
                          "%s. This server cannot recover the site: remove its peers.json, and "
                          "list only servers with intact files",
                          cause.text);
    }
    consensus_rejoin_begin(consensus, &cause);
    return consensus_files_open_in_memory(consensus, files, err);
}

/* Opens the files, or does without them if this server had data that it cannot use now. */
static int open_storage(struct consensus *consensus, struct consensus_files *files,
                        struct errmsg *err)
{
    const char *data_dir = consensus->options.data_dir;

    if (data_dir == NULL) {
        return consensus_files_open(consensus, files, err);
    }
    if (data_format_content(data_dir) == DATA_NONE &&
        consensus_rejoin_check_marker(consensus, err) == 0) {
        return consensus_files_open(consensus, files, err); /* This server is new. */
    }
    const int rc = consensus_rejoin_open_files(consensus, files, err);

    if (rc == CONSENSUS_EUNUSABLE || rc == CONSENSUS_ENOSPC) {
        return open_without_files(consensus, files, err);
    }
    if (rc == 0) {
        archive_clean(data_dir);
    }
    return rc;
}

/* Creates the Raft core for the adopted files, whose log has `state`. */
static int open_start(struct consensus *consensus, struct raft_state *state, struct errmsg *err)
{
    open_complete_state(consensus, state);
    consensus_conflict_load_commit(consensus, state);
    const int rc = consensus_catch_up_open(consensus, state, err);

    if (rc != 0) {
        return rc;
    }
    consensus_feature_level_open(consensus, state);
    consensus_recover_complete(consensus, state);
    return open_core(consensus, state, err);
}

void consensus_open_resume(struct consensus *consensus, struct consensus_files *files)
{
    struct errmsg err;

    assert(raft_term_now(consensus->raft) == 0);
    assert(consensus->apply.index == 0);
    assert(!consensus->rejoin.active);
    open_adopt(consensus, files);
    if (open_start(consensus, &files->state, &err) != 0) {
        consensus_fatal("%s", err.text);
    }
    consensus_cluster_resume(consensus);
    consensus_acl_resume(consensus);
    consensus_session_replaced(consensus);
    watch_table_wake_all(consensus->options.watches);
    consensus_dial(consensus);
    consensus_wake(consensus);
}

/* Replaces the state with an empty one. Returns false, and keeps it, if memory is short. */
static bool open_empty_store(struct consensus *consensus)
{
    struct store_load load;

    (void)consensus_apply_flush(consensus); /* The result is discarded anyway. */
    store_load_begin(consensus->store, &load);
    if (store_load_commit(&load, 0, 0) != STORE_OK) {
        return false;
    }
    consensus_apply_restart(consensus);
    return true;
}

bool consensus_open_give_up(struct consensus *consensus, const struct errmsg *cause)
{
    struct consensus_files files = {0};
    struct errmsg err;

    assert(consensus->role != RAFT_LEADER);
    assert(!consensus->apply.held);
    assert(!consensus->rejoin.active);
    if (consensus_files_open_in_memory(consensus, &files, &err) != 0 ||
        !open_empty_store(consensus)) {
        wal_close(files.wal);
        return false;
    }
    consensus_snapshot_close(consensus);
    consensus_rejoin_give_up(consensus, cause);
    consensus_outdate_state(consensus);
    open_adopt(consensus, &files);
    /* The new Raft core numbers its writes from 1. */
    atomic_store(&consensus->log.durable_sequence, 0);
    atomic_store(&consensus->log.full, false);
    if (open_start(consensus, &files.state, &err) != 0) {
        consensus_fatal("%s", err.text);
    }
    consensus->leader = 0;
    consensus_note_leader_changed(consensus);
    consensus_fitness_forget(consensus);
    consensus_compare_replaced(consensus);
    consensus_session_replaced(consensus);
    watch_table_wake_all(consensus->options.watches);
    return true;
}

int consensus_open_parts(struct consensus *consensus, struct errmsg *err)
{
    struct consensus_files files = {0};
    const struct raft_state *state = &files.state;
    const char *data_dir = consensus->options.data_dir;

    if (data_dir != NULL && mkdir(data_dir, 0700) != 0 && errno != EEXIST) {
        return errmsg_set_errno(err, STORE_EIO, "cannot create %s", data_dir);
    }
    consensus_conflict_open(consensus);
    consensus_volume_open(consensus);
    int rc = open_store(consensus, err);

    if (rc == 0) {
        rc = open_storage(consensus, &files, err);
    }
    if (rc == 0) {
        open_adopt(consensus, &files);
        rc = open_recover(consensus, &files, err);
    }
    if (rc == 0) {
        rc = open_start(consensus, &files.state, err);
    }
    if (rc != 0) {
        return rc;
    }
    consensus_journal_open(consensus);
    consensus_cluster_open(consensus);
    consensus_acl_open(consensus);
    consensus_volume_check_state(consensus);
    consensus_space_check(consensus, 0);
    if (consensus->rejoin.active) {
        return 0;
    }
    log_write(LOG_INFO, CONSENSUS_LOG,
              "log opened: first_index=%llu last_index=%llu term=%llu applied_index=%llu",
              (unsigned long long)state->first_index, (unsigned long long)state->last_index,
              (unsigned long long)state->term, (unsigned long long)consensus->apply.index);
    return 0;
}
