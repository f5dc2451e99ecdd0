/* Takes snapshots to keep the Raft log short, and installs those of other servers.
 * server/state/snapshot manages the files. Slow steps run in libuv's thread pool. */

#include "server/consensus/storage/consensus_snapshot.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/watch.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_dial.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_compact.h"
#include "server/consensus/storage/consensus_compare.h"
#include "server/consensus/storage/consensus_files.h"
#include "server/consensus/storage/consensus_snapshot_fetch.h"
#include "server/consensus/storage/consensus_snapshot_send.h"
#include "server/consensus/storage/consensus_snapshot_work.h"
#include "server/consensus/storage/consensus_volume.h"

/* --- workers --- */

/* Writes a snapshot. If it does not fit, removes all snapshots but the newest, so that the next
 * attempt has their space. */
static void snapshot_take(struct consensus_snapshot_work *work)
{
    struct errmsg ignored;

    work->rc = snapshot_writer_run(work->writer, &work->task, &work->meta, &work->err);
    if (work->rc == SNAPSHOT_EFULL) {
        (void)snapshot_prune(work->dir, 1, &ignored);
    }
}

/* Stores a received chunk. If it is the first one of this fetch, creates or reopens the file. */
static int snapshot_store_chunk(struct consensus_snapshot_work *work)
{
    int rc = SNAPSHOT_OK;

    if (work->receive == NULL) {
        rc = snapshot_receive_begin(work->dir, &work->meta, &work->receive, &work->err);
    }
    if (rc != SNAPSHOT_OK) {
        return rc;
    }
    rc = snapshot_receive_chunk(work->receive, work->offset, buffer_slice(&work->data), &work->err);
    /* After an unexpected chunk, the next request names the right offset. */
    return rc == SNAPSHOT_EINVAL ? SNAPSHOT_OK : rc;
}

/* Reads the Raft log and the newest snapshot from the disk. The log remembers its own damage. */
static void snapshot_verify_files(struct consensus_snapshot_work *work)
{
    char message[WAL_ERROR_BYTES_MAX];

    work->log_damaged = !wal_verify(work->consensus->wal, message);
    if (work->log_damaged) {
        log_write(LOG_ERROR, SNAPSHOT_LOG,
                  "the Raft log is damaged, so a new snapshot replaces it; check the disk: %s",
                  message);
    }
    if (work->meta.index > 0) {
        work->rc = snapshot_verify(work->dir, &work->meta, &work->task, &work->err);
    }
}

static void snapshot_on_work(uv_work_t *request)
{
    struct consensus_snapshot_work *work = request->data;

    switch (work->step) {
    case SNAPSHOT_TAKE:
        snapshot_take(work);
        break;
    case SNAPSHOT_RECEIVE:
        work->rc = snapshot_store_chunk(work);
        break;
    case SNAPSHOT_FINISH:
        work->rc = snapshot_receive_finish(work->receive, &work->meta, &work->err);
        break;
    case SNAPSHOT_COMPACT:
        consensus_compact_work(work->consensus);
        break;
    case SNAPSHOT_LOAD:
        work->rc =
            snapshot_load(work->dir, &work->meta, work->consensus->store, &work->task, &work->err);
        break;
    case SNAPSHOT_VERIFY:
        snapshot_verify_files(work);
        break;
    }
    /* A new snapshot with the same index has taken the name of the unusable one. */
    if (work->rc == SNAPSHOT_OK && work->unusable.index > 0 &&
        work->unusable.index < work->meta.index) {
        (void)snapshot_remove(work->dir, &work->unusable, &work->err); /* It only takes space. */
    }
}

static void snapshot_taken(struct consensus *consensus, struct consensus_snapshot_work *work);
static void snapshot_finished(struct consensus *consensus, struct consensus_snapshot_work *work);
static void snapshot_loaded(struct consensus *consensus, struct consensus_snapshot_work *work);
static void snapshot_verified(struct consensus *consensus,
                              const struct consensus_snapshot_work *work);

static void snapshot_on_worked(uv_work_t *request, int status)
{
    struct consensus_snapshot_work *work = request->data;
    struct consensus *consensus = work->consensus;

    (void)status;
    assert(consensus->snapshots.work == work);
    consensus->snapshots.work = NULL;
    if (!consensus->stopping) {
        switch (work->step) {
        case SNAPSHOT_TAKE:
            snapshot_taken(consensus, work);
            break;
        case SNAPSHOT_RECEIVE:
            consensus_snapshot_received(consensus, work);
            break;
        case SNAPSHOT_FINISH:
            snapshot_finished(consensus, work);
            break;
        case SNAPSHOT_COMPACT:
            consensus_compact_worked(consensus);
            break;
        case SNAPSHOT_VERIFY:
            snapshot_verified(consensus, work);
            break;
        case SNAPSHOT_LOAD:
            snapshot_loaded(consensus, work);
            break;
        }
        consensus_wake(consensus);
    }
    snapshot_writer_free(work->writer);
    snapshot_receive_free(work->receive);
    buffer_deinit(&work->data);
    free(work);
}

void consensus_snapshot_start(struct consensus *consensus, enum snapshot_step step,
                              struct snapshot_writer *writer, struct snapshot_receive *receive,
                              const struct snapshot_meta *meta,
                              const struct message_snapshot *message)
{
    struct consensus_snapshot_work *work = calloc(1, sizeof(*work));

    assert(consensus->snapshots.work == NULL);
    assert((step == SNAPSHOT_TAKE) == (writer != NULL));
    assert((step == SNAPSHOT_RECEIVE) == (message != NULL));
    assert(step != SNAPSHOT_FINISH || receive != NULL);
    /* A load writes to the store, so nothing else may. */
    assert(step != SNAPSHOT_LOAD || consensus->apply.held);
    assert(step != SNAPSHOT_LOAD || consensus->worker_job == NULL);
    if (work == NULL) {
        consensus_fatal("out of memory");
    }
    work->request.data = work;
    work->consensus = consensus;
    work->step = step;
    work->start_ms = consensus_now_ms(consensus);
    work->start_ns = uv_hrtime();
    work->dir = consensus->snapshots.dir;
    work->writer = writer;
    work->receive = receive;
    if (meta != NULL) {
        work->meta = *meta;
    }
    if ((step == SNAPSHOT_TAKE || step == SNAPSHOT_FINISH) &&
        !consensus_snapshot_is_usable(consensus)) {
        work->unusable = consensus->snapshots.newest;
    }
    if (message != NULL) {
        work->offset = message->offset;
        buffer_append_slice(&work->data, message->data);
    }
    consensus->snapshots.work = work;
    if (work->data.failed || uv_queue_work(consensus->options.loop, &work->request,
                                           snapshot_on_work, snapshot_on_worked) != 0) {
        consensus_fatal("cannot start a worker thread");
    }
}

/* --- support for worker threads of other modules --- */

bool consensus_configuration(struct consensus *consensus, struct raft_configuration *out)
{
    /* A backup's worker thread cannot see the open transaction, which may end with a change of the
     * configuration. After a failure, apply.index is that of the store again. */
    (void)consensus_apply_flush(consensus);
    const struct raft_configuration *configuration =
        raft_configuration_at(consensus->raft, consensus->apply.index);

    if (configuration == NULL) {
        return false;
    }
    *out = *configuration;
    return true;
}

/* --- taking --- */

/* Returns how many bytes of entries may stay in the log after a snapshot. A follower that lacks
 * more catches up faster with the snapshot. */
static uint64_t snapshot_trailing_bytes(const struct consensus *consensus)
{
    const uint64_t bytes = consensus->snapshots.newest.bytes;

    return bytes > CONSENSUS_TRAILING_BYTES_MAX ? bytes : CONSENSUS_TRAILING_BYTES_MAX;
}

/* Returns the lowest index, at least `low`, after which the entries up to the newest snapshot fit
 * in snapshot_trailing_bytes. */
static raft_index snapshot_trim_index(struct consensus *consensus, raft_index low)
{
    const raft_index last = consensus->snapshots.newest.index;
    const size_t bytes_max = (size_t)snapshot_trailing_bytes(consensus);
    raft_index high = last;

    assert(low <= last);
    if (last > wal_last_index(consensus->wal)) {
        return low;
    }
    while (low < high) {
        const raft_index middle = low + (high - low) / 2;
        const raft_index first = wal_first_index(consensus->wal);

        if (first > last || wal_batch_end(consensus->wal, middle < first ? first : middle + 1, last,
                                          bytes_max) == last) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    return low;
}

/* Returns how many of the entries that the newest snapshot contains should stay in the log. This is
 * trailing_logs, unless a follower needs more because it is fetching an older snapshot or has a
 * stalled disk. The latter serves reads from entries that it has not stored. If those were trimmed,
 * it would receive no further entries. */
static raft_index snapshot_trailing_entries(const struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const raft_index newest = consensus->snapshots.newest.index;
    raft_index trailing = newest - consensus_snapshot_send_floor(consensus);

    trailing = max_u64(trailing, consensus->options.limits.trailing_logs);
    for (size_t i = 0; i < configuration->count && consensus->role == RAFT_LEADER; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct consensus_peer_status *peer = consensus_peer_status_of(consensus, id);
        struct raft_progress progress;

        if (consensus_peer_status_is_recent(consensus, peer) && peer->has_vitals &&
            peer->condition.disk_stalled &&
            raft_progress(consensus->raft, id, consensus_now_ms(consensus), &progress) &&
            progress.match_index + 1 >= raft_first_index(consensus->raft) &&
            progress.match_index + trailing < newest) {
            trailing = newest - progress.match_index;
        }
    }
    return trailing;
}

/* Drops the log entries that the newest snapshot contains. The last ones are kept, so that a
 * lagging follower can catch up without a snapshot. */
static void snapshot_trim_log(struct consensus *consensus)
{
    const raft_index trailing = snapshot_trailing_entries(consensus);
    char message[WAL_ERROR_BYTES_MAX];
    raft_index keep = consensus->snapshots.newest.index;

    wal_snapshot_synced(consensus->wal, consensus->snapshots.newest.index,
                        consensus->snapshots.newest.term);
    keep = snapshot_trim_index(consensus, keep > trailing ? keep - trailing : 0);
    assert(keep <= consensus->snapshots.newest.index); /* Only a snapshot can replace entries. */
    if (keep == 0) {
        return;
    }
    if (raft_compact(consensus->raft, keep) != RAFT_OK) {
        return; /* The log is not durable up to that index yet. Trim it after the next snapshot. */
    }
    assert(raft_first_index(consensus->raft) > keep); /* The core will not send these entries. */
    if (wal_trim(consensus->wal, keep + 1, message) != WAL_OK) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "cannot trim the log: %s", message);
    }
}

/* Drops the oldest segments if the entries that the newest snapshot contains take more than their
 * share of the volume, or if one of them is damaged. This takes precedence over trailing_logs. */
static void snapshot_trim_for_space(struct consensus *consensus)
{
    const raft_index newest = consensus->snapshots.newest.index;
    /* A snapshot that was received but not installed is ahead of the applied entries. */
    const raft_index last = newest < consensus->apply.index ? newest : consensus->apply.index;
    const raft_index intact = wal_first_intact(consensus->wal);
    raft_index first =
        wal_first_within(consensus->wal, last, consensus_volume_share_bytes(consensus));
    char message[WAL_ERROR_BYTES_MAX];

    if (first < intact && intact <= last + 1) {
        first = intact;
    }
    /* A damaged segment may hold no entry. */
    if (first > 0 && (first > wal_first_index(consensus->wal) || first == intact) &&
        raft_compact(consensus->raft, first - 1) == RAFT_OK) {
        /* This fails only after a write error, which stops the server. */
        (void)wal_trim(consensus->wal, first, message);
    }
}

/* Returns the index at which the log must begin to have no entry of a lower feature level. Returns
 * 0 if it has none, or if this server must not drop them yet. The need follows from the state and
 * the log alone, so it outlasts a crash (docs/internals/feature-level.md). */
static raft_index snapshot_level_start(struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct consensus_snapshots *snapshots = &consensus->snapshots;
    const raft_index rise_index = consensus->feature_level.rise_index;

    if (rise_index < wal_first_index(consensus->wal)) {
        return 0;
    }
    /* All servers see the rise at the same moment. They act in the order of their IDs, so that the
     * disks of a quorum are not busy together. */
    if (snapshots->rise_due_ms == 0) {
        snapshots->rise_due_ms = now_ms;
        for (size_t i = 0; i < configuration->count; i++) {
            if (configuration->servers[i].id < consensus->id) {
                snapshots->rise_due_ms += CONSENSUS_SNAPSHOT_STAGGER_MS;
            }
        }
    }
    /* A leader that becomes short of space hands over, and this work is not worth an election. */
    if (now_ms < snapshots->rise_due_ms || consensus->disk.sync_stalled ||
        !consensus_volume_has_slack(consensus)) {
        return 0;
    }
    return wal_split(consensus->wal, rise_index);
}

/* Returns true if this server leads, and a running follower still lacks an entry below `first`. */
static bool snapshot_follower_lacks(const struct consensus *consensus, raft_index first)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);

    for (size_t i = 0; i < configuration->count && consensus->role == RAFT_LEADER; i++) {
        const raft_id id = configuration->servers[i].id;
        struct raft_progress progress;

        if (consensus_peer_status_is_recent(consensus, consensus_peer_status_of(consensus, id)) &&
            raft_progress(consensus->raft, id, consensus_now_ms(consensus), &progress) &&
            progress.match_index + 1 < first) {
            return true;
        }
    }
    return false;
}

/* Drops the entries below `first`, the result of snapshot_level_start, once a snapshot contains
 * them. This takes precedence over trailing_logs. */
static void snapshot_trim_for_level(struct consensus *consensus, raft_index first)
{
    char message[WAL_ERROR_BYTES_MAX];

    if (first == 0 || consensus->snapshots.newest.index + 1 < first ||
        consensus->apply.index + 1 < first || snapshot_follower_lacks(consensus, first)) {
        return;
    }
    /* The trim fails only after a write error, which stops the server. */
    if (raft_compact(consensus->raft, first - 1) == RAFT_OK &&
        wal_trim(consensus->wal, first, message) == WAL_OK) {
        log_write(LOG_INFO, SNAPSHOT_LOG,
                  "dropped the log entries of lower feature levels: first_index=%llu",
                  (unsigned long long)first);
    }
}

static void snapshot_failed(struct consensus *consensus, const struct errmsg *err)
{
    log_write(LOG_ERROR, SNAPSHOT_LOG, "cannot take a snapshot, will retry: %s", err->text);
    consensus->snapshots.failed_ms = consensus_now_ms(consensus);
    atomic_store(&consensus->volume.snapshot_failed, true);
}

static void snapshot_taken(struct consensus *consensus, struct consensus_snapshot_work *work)
{
    if (work->rc != SNAPSHOT_OK) {
        snapshot_failed(consensus, &work->err);
        return;
    }
    consensus->snapshots.newest = work->meta;
    consensus->snapshots.damaged = false;
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_SNAPSHOT_PERSIST,
                    uv_hrtime() - work->start_ns);
    log_write(LOG_INFO, SNAPSHOT_LOG, "snapshot taken: index=%llu term=%llu bytes=%llu",
              (unsigned long long)work->meta.index, (unsigned long long)work->meta.term,
              (unsigned long long)work->meta.bytes);
    const uint64_t trim_ns = uv_hrtime();

    snapshot_trim_log(consensus);
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_COMPACT_LOGS, uv_hrtime() - trim_ns);
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_SNAPSHOT_TAKE,
                    uv_hrtime() - work->start_ns);
}

/* Returns true if the volume needs a snapshot, because the finished segments after the newest one
 * take more than their share. A snapshot contains all of these segments. However little space is
 * free, there is therefore at most one snapshot for each segment that is written. */
static bool snapshot_is_urgent(struct consensus *consensus, uint64_t now_ms)
{
    const struct consensus_snapshots *snapshots = &consensus->snapshots;
    uint64_t bytes = consensus_volume_share_bytes(consensus);

    /* The trim after a new snapshot would drop the entries that a transfer needs. */
    if (consensus->sends.sent_ms != 0 &&
        duration_since_ms(consensus->sends.sent_ms, now_ms) < CONSENSUS_SNAPSHOT_REQUEST_MS) {
        bytes *= 2;
    }
    /* A large state is rewritten for a small log only if the log cannot grow any more. */
    const uint64_t worthwhile_bytes =
        atomic_load(&consensus->volume.state_bytes) / CONSENSUS_SNAPSHOT_PER_LOG;

    if (bytes < worthwhile_bytes && !atomic_load(&consensus->log.full)) {
        bytes = worthwhile_bytes;
    }
    return wal_first_within(consensus->wal, consensus->apply.index, bytes) >
           snapshots->newest.index + 1;
}

/* Returns true if the log has grown enough for a regular snapshot. */
static bool snapshot_is_due(const struct consensus *consensus)
{
    const struct snapshot_meta *newest = &consensus->snapshots.newest;
    const uint64_t log_bytes = wal_disk_bytes(consensus->wal);
    const bool large =
        log_bytes > snapshot_trailing_bytes(consensus) + CONSENSUS_LOG_GROWTH_BYTES_MAX;
    /* After a restart, an operator's token is looked up in the snapshot until there is a leader. */
    const bool tokens_changed = consensus->apply.acl_index > newest->index;

    if (consensus->apply.index <
        newest->index +
            (large || tokens_changed ? 1 : consensus->options.limits.snapshot_threshold)) {
        return false;
    }
    /* Do not rewrite a large state just to trim a small log. Otherwise the cost per write would
     * grow with the size of the state (Raft dissertation 5.1.2). */
    return log_bytes >= newest->bytes / CONSENSUS_SNAPSHOT_PER_LOG;
}

/* Returns true if a snapshot of the current state would replace a damaged file on this server, or
 * the state of another one. */
static bool snapshot_repairs(const struct consensus *consensus)
{
    const raft_index newest = consensus->snapshots.newest.index, applied = consensus->apply.index;
    const raft_index wanted = consensus_compare_wanted_index(consensus);
    const raft_index intact = wal_first_intact(consensus->wal);

    return (consensus->snapshots.damaged && newest <= applied) ||
           (newest < wanted && wanted <= applied) || (newest + 1 < intact && intact <= applied + 1);
}

/* Returns true if the next attempt must wait for the snapshot interval, because the last one failed
 * only recently or another one would not fit. */
static bool snapshot_backs_off(const struct consensus *consensus, uint64_t now_ms)
{
    return atomic_load(&consensus->volume.snapshot_failed) &&
           (duration_since_ms(consensus->snapshots.failed_ms, now_ms) <
                CONSENSUS_SNAPSHOT_RETRY_MS ||
            !consensus_volume_fits_snapshot(consensus, wal_disk_bytes(consensus->wal)));
}

/* Starts a snapshot if one is needed. A regular one waits until the interval ends. `level_start` is
 * the result of snapshot_level_start. */
static void snapshot_consider(struct consensus *consensus, raft_index level_start, uint64_t now_ms)
{
    const bool interval_ended = now_ms >= consensus->snapshots.next_ms;
    const bool follows_rise = consensus->snapshots.newest.index + 1 < level_start &&
                              level_start <= consensus->apply.index + 1;
    struct snapshot_writer *writer;
    struct errmsg err;

    assert(!consensus->apply.held);
    if (interval_ended) {
        consensus->snapshots.next_ms = now_ms + consensus->options.limits.snapshot_interval_ms;
    } else if (snapshot_backs_off(consensus, now_ms)) {
        return;
    }
    if (!(interval_ended && snapshot_is_due(consensus)) && !snapshot_is_urgent(consensus, now_ms) &&
        !snapshot_repairs(consensus) && !follows_rise) {
        return;
    }
    const struct raft_configuration *configuration =
        raft_configuration_at(consensus->raft, consensus->apply.index);
    if (configuration == NULL) {
        return; /* The configuration is changing. The next check takes the snapshot. */
    }
    const uint64_t start_ns = uv_hrtime();

    if (snapshot_writer_begin(consensus->snapshots.dir, consensus->store, configuration, &writer,
                              &err) != SNAPSHOT_OK) {
        snapshot_failed(consensus, &err);
        return;
    }
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_SNAPSHOT_CREATE,
                    uv_hrtime() - start_ns);
    /* The log must leave space for this attempt, even if the last one did not fit. */
    atomic_store(&consensus->volume.snapshot_failed, false);
    consensus_snapshot_start(consensus, SNAPSHOT_TAKE, writer, NULL, NULL, NULL);
}

/* --- verifying --- */

/* The next start depends on the files, so damage must be found while the state can replace them. */
static void snapshot_consider_verifying(struct consensus *consensus, uint64_t now_ms)
{
    const struct consensus_snapshots *snapshots = &consensus->snapshots;
    const uint64_t bytes = wal_disk_bytes(consensus->wal) + snapshots->newest.bytes;
    const uint64_t interval_ms = consensus->options.limits.check_interval_ms *
                                 (1 + bytes / CONSENSUS_VERIFY_BYTES_PER_INTERVAL);

    if (interval_ms != 0 && duration_since_ms(snapshots->verified_ms, now_ms) >= interval_ms &&
        snapshots->work == NULL && consensus->fetches.current.from == 0 &&
        !consensus->disk.sync_stalled) {
        consensus_snapshot_start(consensus, SNAPSHOT_VERIFY, NULL, NULL, &snapshots->newest, NULL);
    }
}

static void snapshot_verified(struct consensus *consensus,
                              const struct consensus_snapshot_work *work)
{
    struct consensus_snapshots *snapshots = &consensus->snapshots;

    snapshots->verified_ms = consensus_now_ms(consensus);
    snapshots->damaged = work->rc != SNAPSHOT_OK && work->rc != SNAPSHOT_ENOMEM;
    if (snapshots->damaged) {
        log_write(LOG_ERROR, SNAPSHOT_LOG,
                  "the snapshot is damaged, so a new one replaces it; check the disk: %s",
                  work->err.text);
    }
    if (snapshots->damaged || work->log_damaged) {
        snapshots->alarm_until_ms = snapshots->verified_ms + CONSENSUS_ALARM_MS;
    }
}

/* --- installing --- */

/* Installs a received snapshot, which has been verified and is durable. The Raft core first
 * discards the log up to the snapshot, and then a worker replaces the state. After a crash between
 * the two steps, the next start finds the snapshot and completes the installation. No entry is
 * applied in the meantime. */
static void snapshot_finished(struct consensus *consensus, struct consensus_snapshot_work *work)
{
    struct raft_event event = {.type = RAFT_EVENT_SNAPSHOT_INSTALLED,
                               .now_ms = consensus_clock_ms(consensus),
                               .snapshot = {.index = work->meta.index,
                                            .term = work->meta.term,
                                            .configuration = &work->meta.configuration}};
    int rc = RAFT_OK;

    assert(consensus->fetches.current.from == 0);
    assert(consensus->snapshots.load_waits.index == 0);
    if (work->rc != SNAPSHOT_OK) {
        log_write(LOG_ERROR, SNAPSHOT_LOG, "failed to verify and store the received snapshot: %s",
                  work->err.text);
        return;
    }
    /* This server may have taken a newer snapshot in the meantime. */
    if (work->meta.index >= consensus->snapshots.newest.index) {
        consensus->snapshots.newest = work->meta;
        consensus->snapshots.damaged = false;
        wal_snapshot_synced(consensus->wal, work->meta.index, work->meta.term);
    }
    /* A repair replaces only the state, and keeps the log. */
    const bool repairs = consensus->compare.differs && work->meta.index >= consensus->apply.index &&
                         work->meta.index <= consensus->apply_index;

    if (!repairs && (!raft_snapshot_wanted(consensus->raft, work->meta.index, work->meta.term) ||
                     work->meta.index <= consensus->apply.index)) {
        /* Log replication has caught up during the fetch, so the snapshot need not be installed. */
        return;
    }
    if (consensus->worker_job != NULL) {
        /* A worker thread is applying a slow command to the store, so the snapshot cannot be loaded
         * now. The Raft core will request it again. */
        return;
    }
    assert(!consensus->apply.held);
    /* Commit the store's open transaction before the snapshot replaces the state. A failed commit
     * is harmless, because the snapshot contains the same writes. */
    (void)consensus_apply_flush(consensus);
    consensus_apply_hold(consensus, true);
    if (!repairs) {
        rc = consensus_step(consensus, &event);
    }
    if (rc != RAFT_OK) {
        consensus_apply_hold(consensus, false);
        log_write(LOG_WARN, SNAPSHOT_LOG, "the snapshot is not needed any more: %s",
                  raft_strerror(rc));
        return;
    }
    assert(consensus->apply_index >= work->meta.index);
    assert(consensus->snapshots.newest.index >= work->meta.index);
    consensus_snapshot_start(consensus, SNAPSHOT_LOAD, NULL, NULL, &work->meta, NULL);
}

/* Keeps the old state after a load has failed for lack of memory, and schedules another attempt. */
static void snapshot_load_later(struct consensus *consensus,
                                const struct consensus_snapshot_work *work)
{
    if (!consensus->apply.failed) {
        log_write(LOG_ERROR, SNAPSHOT_LOG,
                  "not enough memory to load the snapshot beside the current state; restart this "
                  "server with more memory: %s",
                  work->err.text);
    }
    consensus->snapshots.load_waits = work->meta;
    consensus_apply_replace_failed(consensus, STORE_ENOMEM, work->start_ms);
}

static void snapshot_loaded(struct consensus *consensus, struct consensus_snapshot_work *work)
{
    assert(consensus->apply.held);
    assert(work->meta.index >= consensus->apply.index);
    assert(work->meta.index <= consensus->apply_index);
    if (work->rc == SNAPSHOT_EFULL || work->rc == SNAPSHOT_ENOMEM) {
        snapshot_load_later(consensus, work);
        return;
    }
    if (work->rc != SNAPSHOT_OK) {
        consensus_fatal("cannot load the snapshot: %s", work->err.text);
    }
    metrics_time_ns(consensus->options.metrics, METRIC_RAFT_FSM_RESTORE,
                    uv_hrtime() - work->start_ns);
    log_write(LOG_INFO, SNAPSHOT_LOG, "snapshot installed: index=%llu term=%llu",
              (unsigned long long)work->meta.index, (unsigned long long)work->meta.term);
    consensus_apply_advance(consensus, work->meta.index, work->meta.term);
    consensus_compare_replaced(consensus);
    consensus_session_replaced(consensus);
    consensus_apply_hold(consensus, false);
    memset(&consensus->snapshots.load_waits, 0, sizeof(consensus->snapshots.load_waits));
    consensus_apply_succeeded(consensus);
    consensus_write_skipped(consensus, work->meta.index);
    watch_table_wake_all(consensus->options.watches);
    consensus_read_recheck(consensus);
    consensus_dial(consensus);
}

/* --- work in each event loop iteration --- */

void consensus_snapshot_tick(struct consensus *consensus, uint64_t now_ms)
{
    consensus_compact_tick(consensus, now_ms);
    if (consensus->snapshots.dir == NULL) {
        return;
    }
    assert(consensus->snapshots.load_waits.index == 0 || consensus->apply.held);
    assert(consensus->worker_job == NULL || consensus->apply.held);
    consensus_snapshot_fetch_tick(consensus, now_ms);
    if (consensus->snapshots.load_waits.index > 0 && !consensus->apply.stalled &&
        consensus->snapshots.work == NULL) {
        consensus_snapshot_start(consensus, SNAPSHOT_LOAD, NULL, NULL,
                                 &consensus->snapshots.load_waits, NULL);
    }
    const raft_index level_start = snapshot_level_start(consensus, now_ms);

    if (!consensus->apply.held && consensus_snapshot_is_usable(consensus)) {
        snapshot_trim_for_level(consensus, level_start);
        snapshot_trim_for_space(consensus);
    }
    if (consensus->snapshots.work == NULL && !consensus->apply.held &&
        !consensus->compare.differs) {
        snapshot_consider(consensus, level_start, now_ms);
    }
    snapshot_consider_verifying(consensus, now_ms);
    consensus_snapshot_send_tick(consensus);
}

/* Cancels the snapshot job and waits for all worker threads. The workers use the store, and the
 * store is about to be closed. */
void consensus_snapshot_stop(struct consensus *consensus)
{
    assert(consensus->stopping); /* Otherwise the loop below could start new jobs. */
    if (consensus->snapshots.work != NULL) {
        atomic_store(&consensus->snapshots.work->task.cancel, true);
    }
    while (consensus->snapshots.work != NULL || consensus->worker_job != NULL ||
           consensus->store_holds > 0) {
        (void)uv_run(consensus->options.loop, UV_RUN_ONCE);
    }
    consensus_compact_release(consensus);
    if (consensus->snapshots.dir != NULL) {
        consensus_snapshot_fetch_end(consensus);
    }
}

int consensus_snapshot_open(const struct consensus *consensus, struct consensus_files *files,
                            struct errmsg *err)
{
    char path[PATH_MAX];
    int rc =
        snapshot_dir_open(consensus_path(consensus, "snapshots", path), &files->snapshots, err);

    if (rc == SNAPSHOT_OK) {
        /* Remove files left behind by a crash. */
        rc = snapshot_prune(files->snapshots, SNAPSHOT_LIST_MAX, err);
    }
    if (rc == SNAPSHOT_OK) {
        rc = snapshot_latest(files->snapshots, &files->newest, err);
        if (rc == SNAPSHOT_ENOTFOUND) {
            files->newest = (struct snapshot_meta){0};
            return 0;
        }
    }
    return rc;
}

void consensus_snapshot_set_files(struct consensus *consensus, const struct consensus_files *files)
{
    assert(consensus->snapshots.dir == NULL);
    consensus->snapshots.dir = files->snapshots;
    consensus->snapshots.newest = files->newest;
    consensus->snapshots.verified_ms = consensus_now_ms(consensus);
}

void consensus_snapshot_close(struct consensus *consensus)
{
    assert(consensus->snapshots.work == NULL);
    consensus_snapshot_fetch_end(consensus);
    consensus_snapshot_deinit(consensus);
    consensus->snapshots.dir = NULL;
    consensus->snapshots.damaged = false;
}

void consensus_snapshot_deinit(struct consensus *consensus)
{
    consensus_snapshot_send_deinit(consensus);
    snapshot_dir_close(consensus->snapshots.dir);
}
