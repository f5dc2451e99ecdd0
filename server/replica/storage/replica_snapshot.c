/* Takes snapshots to keep the Raft log short, and fetches and installs those of other servers.
 * server/state/snapshot manages the files. Slow steps run in libuv's thread pool. */

#include "server/replica/storage/replica_snapshot.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/watch.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_compare.h"
#include "server/replica/storage/replica_open.h"
#include "server/replica/storage/replica_snapshot_send.h"
#include "server/replica/storage/replica_volume.h"

enum snapshot_step {
    SNAPSHOT_TAKE,
    SNAPSHOT_RECEIVE,
    SNAPSHOT_FINISH,
    SNAPSHOT_LOAD,
    SNAPSHOT_COMPACT,
    SNAPSHOT_VERIFY
};

/* A slow snapshot operation that runs on a worker thread: writing a new snapshot, storing a
 * received chunk, verifying a received snapshot, loading one into the store, compacting the store,
 * or verifying the files. */
struct replica_snapshot_work {
    uv_work_t request;
    struct replica *replica;
    enum snapshot_step step;
    struct snapshot_dir *dir;
    struct snapshot_task task;
    struct snapshot_writer *writer;
    struct snapshot_receive *receive;
    struct snapshot_meta meta;
    /* the snapshot to remove after a success, unless its index is 0 */
    struct snapshot_meta unusable;
    struct buffer data; /* the received chunk, which belongs at `offset` in the file */
    uint64_t offset;
    uint64_t start_ms;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    bool log_damaged;
    int rc;
    struct errmsg err;
};

bool replica_snapshot_is_usable(const struct replica *replica)
{
    return !replica->snapshots.damaged && !replica->compare.differs;
}

/* --- workers --- */

/* Writes a snapshot. If it does not fit, removes all snapshots but the newest, so that the next
 * attempt has their space. */
static void snapshot_take(struct replica_snapshot_work *work)
{
    struct errmsg ignored;

    work->rc = snapshot_writer_run(work->writer, &work->task, &work->meta, &work->err);
    if (work->rc == SNAPSHOT_EFULL) {
        (void)snapshot_prune(work->dir, 1, &ignored);
    }
}

/* Stores a received chunk. If it is the first one of this fetch, creates or reopens the file. */
static int snapshot_store_chunk(struct replica_snapshot_work *work)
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
static void snapshot_verify_files(struct replica_snapshot_work *work)
{
    char message[WAL_ERROR_BYTES_MAX];

    work->log_damaged = !wal_verify(work->replica->wal, message);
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
    struct replica_snapshot_work *work = request->data;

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
        work->rc = store_compact(work->replica->store);
        break;
    case SNAPSHOT_LOAD:
        work->rc =
            snapshot_load(work->dir, &work->meta, work->replica->store, &work->task, &work->err);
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

static void snapshot_taken(struct replica *replica, struct replica_snapshot_work *work);
static void snapshot_received(struct replica *replica, struct replica_snapshot_work *work);
static void snapshot_finished(struct replica *replica, struct replica_snapshot_work *work);
static void snapshot_loaded(struct replica *replica, struct replica_snapshot_work *work);
static void snapshot_compacted(struct replica *replica, const struct replica_snapshot_work *work);
static void snapshot_verified(struct replica *replica, const struct replica_snapshot_work *work);

static void snapshot_on_worked(uv_work_t *request, int status)
{
    struct replica_snapshot_work *work = request->data;
    struct replica *replica = work->replica;

    (void)status;
    assert(replica->snapshots.work == work);
    replica->snapshots.work = NULL;
    if (!replica->stopping) {
        switch (work->step) {
        case SNAPSHOT_TAKE:
            snapshot_taken(replica, work);
            break;
        case SNAPSHOT_RECEIVE:
            snapshot_received(replica, work);
            break;
        case SNAPSHOT_FINISH:
            snapshot_finished(replica, work);
            break;
        case SNAPSHOT_COMPACT:
            snapshot_compacted(replica, work);
            break;
        case SNAPSHOT_VERIFY:
            snapshot_verified(replica, work);
            break;
        case SNAPSHOT_LOAD:
            snapshot_loaded(replica, work);
            break;
        }
        replica_wake(replica);
    }
    snapshot_writer_free(work->writer);
    snapshot_receive_free(work->receive);
    buffer_deinit(&work->data);
    free(work);
}

/* Starts a job on a worker thread. Takes ownership of `writer` and `receive`, and copies
 * `meta` and `message`. */
static void snapshot_start(struct replica *replica, enum snapshot_step step,
                           struct snapshot_writer *writer, struct snapshot_receive *receive,
                           const struct snapshot_meta *meta, const struct message_snapshot *message)
{
    struct replica_snapshot_work *work = calloc(1, sizeof(*work));

    assert(replica->snapshots.work == NULL);
    assert((step == SNAPSHOT_TAKE) == (writer != NULL));
    assert((step == SNAPSHOT_RECEIVE) == (message != NULL));
    assert(step != SNAPSHOT_FINISH || receive != NULL);
    /* A load writes to the store, so nothing else may. */
    assert(step != SNAPSHOT_LOAD || replica->apply.held);
    assert(step != SNAPSHOT_LOAD || replica->worker_job == NULL);
    if (work == NULL) {
        replica_fatal("out of memory");
    }
    work->request.data = work;
    work->replica = replica;
    work->step = step;
    work->start_ms = replica_now_ms(replica);
    work->start_ns = uv_hrtime();
    work->dir = replica->snapshots.dir;
    work->writer = writer;
    work->receive = receive;
    if (meta != NULL) {
        work->meta = *meta;
    }
    if ((step == SNAPSHOT_TAKE || step == SNAPSHOT_FINISH) &&
        !replica_snapshot_is_usable(replica)) {
        work->unusable = replica->snapshots.newest;
    }
    if (message != NULL) {
        work->offset = message->offset;
        buffer_append_slice(&work->data, message->data);
    }
    replica->snapshots.work = work;
    if (work->data.failed || uv_queue_work(replica->options.loop, &work->request, snapshot_on_work,
                                           snapshot_on_worked) != 0) {
        replica_fatal("cannot start a worker thread");
    }
}

/* --- support for worker threads of other modules --- */

void replica_store_hold(struct replica *replica)
{
    replica->snapshots.store_holds++;
}

void replica_store_release(struct replica *replica)
{
    assert(replica->snapshots.store_holds > 0);
    replica->snapshots.store_holds--;
}

bool replica_configuration(const struct replica *replica, struct raft_configuration *out)
{
    const struct raft_configuration *configuration =
        raft_configuration_at(replica->raft, replica->apply.index);

    if (configuration == NULL) {
        return false;
    }
    *out = *configuration;
    return true;
}

/* --- taking --- */

/* Returns how many bytes of entries may stay in the log after a snapshot. A follower that lacks
 * more catches up faster with the snapshot. */
static uint64_t snapshot_trailing_bytes(const struct replica *replica)
{
    const uint64_t bytes = replica->snapshots.newest.bytes;

    return bytes > REPLICA_TRAILING_BYTES_MAX ? bytes : REPLICA_TRAILING_BYTES_MAX;
}

/* Returns the lowest index, at least `low`, after which the entries up to the newest snapshot fit
 * in snapshot_trailing_bytes. */
static raft_index snapshot_trim_index(struct replica *replica, raft_index low)
{
    const raft_index last = replica->snapshots.newest.index;
    const size_t bytes_max = (size_t)snapshot_trailing_bytes(replica);
    raft_index high = last;

    assert(low <= last);
    if (last > wal_last_index(replica->wal)) {
        return low;
    }
    while (low < high) {
        const raft_index middle = low + (high - low) / 2;
        const raft_index first = wal_first_index(replica->wal);

        if (first > last || wal_batch_end(replica->wal, middle < first ? first : middle + 1, last,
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
static raft_index snapshot_trailing_entries(const struct replica *replica)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    const raft_index newest = replica->snapshots.newest.index;
    raft_index trailing = newest - replica_snapshot_send_floor(replica);

    if (trailing < replica->options.limits.trailing_logs) {
        trailing = replica->options.limits.trailing_logs;
    }
    for (size_t i = 0; i < configuration->count && replica->role == RAFT_LEADER; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct replica_peer_status *peer = replica_peer_status_of(replica, id);
        struct raft_progress progress;

        if (replica_peer_status_is_recent(replica, peer) && peer->has_vitals &&
            peer->condition.disk_stalled &&
            raft_progress(replica->raft, id, replica_now_ms(replica), &progress) &&
            progress.match_index + 1 >= raft_first_index(replica->raft) &&
            progress.match_index + trailing < newest) {
            trailing = newest - progress.match_index;
        }
    }
    return trailing;
}

/* Drops the log entries that the newest snapshot contains. The last ones are kept, so that a
 * lagging follower can catch up without a snapshot. */
static void snapshot_trim_log(struct replica *replica)
{
    const raft_index trailing = snapshot_trailing_entries(replica);
    char message[WAL_ERROR_BYTES_MAX];
    raft_index keep = replica->snapshots.newest.index;

    wal_snapshot_synced(replica->wal, replica->snapshots.newest.index,
                        replica->snapshots.newest.term);
    keep = snapshot_trim_index(replica, keep > trailing ? keep - trailing : 0);
    assert(keep <= replica->snapshots.newest.index); /* Only a snapshot can replace entries. */
    if (keep == 0) {
        return;
    }
    if (raft_compact(replica->raft, keep) != RAFT_OK) {
        return; /* The log is not durable up to that index yet. Trim it after the next snapshot. */
    }
    assert(raft_first_index(replica->raft) > keep); /* The core will not send these entries. */
    if (wal_trim(replica->wal, keep + 1, message) != WAL_OK) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "cannot trim the log: %s", message);
    }
}

/* Drops the oldest segments if the entries that the newest snapshot contains take more than their
 * share of the volume, or if one of them is damaged. This takes precedence over trailing_logs. */
static void snapshot_trim_for_space(struct replica *replica)
{
    const raft_index newest = replica->snapshots.newest.index;
    /* A snapshot that was received but not installed is ahead of the applied entries. */
    const raft_index last = newest < replica->apply.index ? newest : replica->apply.index;
    const raft_index intact = wal_first_intact(replica->wal);
    raft_index first = wal_first_within(replica->wal, last, replica_volume_share_bytes(replica));
    char message[WAL_ERROR_BYTES_MAX];

    if (first < intact && intact <= last + 1) {
        first = intact;
    }
    /* A damaged segment may hold no entry. */
    if (first > 0 && (first > wal_first_index(replica->wal) || first == intact) &&
        raft_compact(replica->raft, first - 1) == RAFT_OK) {
        /* This fails only after a write error, which stops the server. */
        (void)wal_trim(replica->wal, first, message);
    }
}

static void snapshot_failed(struct replica *replica, const struct errmsg *err)
{
    log_write(LOG_ERROR, SNAPSHOT_LOG, "cannot take a snapshot, will retry: %s", err->text);
    replica->snapshots.failed_ms = replica_now_ms(replica);
    atomic_store(&replica->volume.snapshot_failed, true);
}

static void snapshot_taken(struct replica *replica, struct replica_snapshot_work *work)
{
    if (work->rc != SNAPSHOT_OK) {
        snapshot_failed(replica, &work->err);
        return;
    }
    replica->snapshots.newest = work->meta;
    replica->snapshots.damaged = false;
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_SNAPSHOT_PERSIST,
                    uv_hrtime() - work->start_ns);
    log_write(LOG_INFO, SNAPSHOT_LOG, "snapshot taken: index=%llu term=%llu bytes=%llu",
              (unsigned long long)work->meta.index, (unsigned long long)work->meta.term,
              (unsigned long long)work->meta.bytes);
    const uint64_t trim_ns = uv_hrtime();

    snapshot_trim_log(replica);
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_COMPACT_LOGS, uv_hrtime() - trim_ns);
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_SNAPSHOT_TAKE,
                    uv_hrtime() - work->start_ns);
}

/* Returns true if the volume needs a snapshot, because the finished segments after the newest one
 * take more than their share. A snapshot contains all of these segments. However little space is
 * free, there is therefore at most one snapshot for each segment that is written. */
static bool snapshot_is_urgent(struct replica *replica, uint64_t now_ms)
{
    const struct replica_snapshots *snapshots = &replica->snapshots;
    uint64_t bytes = replica_volume_share_bytes(replica);

    /* The trim after a new snapshot would drop the entries that a transfer needs. */
    if (replica->sends.sent_ms != 0 &&
        duration_since_ms(replica->sends.sent_ms, now_ms) < REPLICA_SNAPSHOT_REQUEST_MS) {
        bytes *= 2;
    }
    /* A large state is rewritten for a small log only if the log cannot grow any more. */
    const uint64_t worthwhile_bytes =
        atomic_load(&replica->volume.state_bytes) / REPLICA_SNAPSHOT_PER_LOG;

    if (bytes < worthwhile_bytes && !atomic_load(&replica->log.full)) {
        bytes = worthwhile_bytes;
    }
    return wal_first_within(replica->wal, replica->apply.index, bytes) >
           snapshots->newest.index + 1;
}

/* Returns true if the log has grown enough for a regular snapshot. */
static bool snapshot_is_due(const struct replica *replica)
{
    const struct snapshot_meta *newest = &replica->snapshots.newest;
    const uint64_t log_bytes = wal_disk_bytes(replica->wal);
    const bool large = log_bytes > snapshot_trailing_bytes(replica) + REPLICA_LOG_GROWTH_BYTES_MAX;
    /* After a restart, an operator's token is looked up in the snapshot until there is a leader. */
    const bool tokens_changed = replica->apply.acl_index > newest->index;

    if (replica->apply.index <
        newest->index +
            (large || tokens_changed ? 1 : replica->options.limits.snapshot_threshold)) {
        return false;
    }
    /* Do not rewrite a large state just to trim a small log. Otherwise the cost per write would
     * grow with the size of the state (Raft dissertation 5.1.2). */
    return log_bytes >= newest->bytes / REPLICA_SNAPSHOT_PER_LOG;
}

/* Returns true if a snapshot of the current state would replace a damaged file on this server, or
 * the state of another one. */
static bool snapshot_repairs(const struct replica *replica)
{
    const raft_index newest = replica->snapshots.newest.index, applied = replica->apply.index;
    const raft_index wanted = replica_compare_wanted_index(replica);
    const raft_index intact = wal_first_intact(replica->wal);

    return (replica->snapshots.damaged && newest <= applied) ||
           (newest < wanted && wanted <= applied) || (newest + 1 < intact && intact <= applied + 1);
}

/* Returns true if the next attempt must wait for the snapshot interval, because the last one failed
 * only recently or another one would not fit. */
static bool snapshot_backs_off(const struct replica *replica, uint64_t now_ms)
{
    return atomic_load(&replica->volume.snapshot_failed) &&
           (duration_since_ms(replica->snapshots.failed_ms, now_ms) < REPLICA_SNAPSHOT_RETRY_MS ||
            !replica_volume_fits_snapshot(replica, wal_disk_bytes(replica->wal)));
}

/* Starts a snapshot if one is needed. Only an urgent one is taken before the interval ends. */
static void snapshot_consider(struct replica *replica, uint64_t now_ms)
{
    const bool interval_ended = now_ms >= replica->snapshots.next_ms;
    struct snapshot_writer *writer;
    struct errmsg err;

    assert(!replica->apply.held);
    if (interval_ended) {
        replica->snapshots.next_ms = now_ms + replica->options.limits.snapshot_interval_ms;
    } else if (snapshot_backs_off(replica, now_ms)) {
        return;
    }
    if (!(interval_ended && snapshot_is_due(replica)) && !snapshot_is_urgent(replica, now_ms) &&
        !snapshot_repairs(replica)) {
        return;
    }
    const struct raft_configuration *configuration =
        raft_configuration_at(replica->raft, replica->apply.index);
    if (configuration == NULL) {
        return; /* The configuration is changing. The next check takes the snapshot. */
    }
    const uint64_t start_ns = uv_hrtime();

    if (snapshot_writer_begin(replica->snapshots.dir, replica->store, configuration, &writer,
                              &err) != SNAPSHOT_OK) {
        snapshot_failed(replica, &err);
        return;
    }
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_SNAPSHOT_CREATE, uv_hrtime() - start_ns);
    /* The log must leave space for this attempt, even if the last one did not fit. */
    atomic_store(&replica->volume.snapshot_failed, false);
    snapshot_start(replica, SNAPSHOT_TAKE, writer, NULL, NULL, NULL);
}

/* --- verifying --- */

/* The next start depends on the files, so damage must be found while the state can replace them. */
static void snapshot_consider_verifying(struct replica *replica, uint64_t now_ms)
{
    const struct replica_snapshots *snapshots = &replica->snapshots;
    const uint64_t bytes = wal_disk_bytes(replica->wal) + snapshots->newest.bytes;
    const uint64_t interval_ms =
        replica->options.limits.check_interval_ms * (1 + bytes / REPLICA_VERIFY_BYTES_PER_INTERVAL);

    if (interval_ms != 0 && duration_since_ms(snapshots->verified_ms, now_ms) >= interval_ms &&
        snapshots->work == NULL && snapshots->fetch.from == 0 && !replica->disk.stalled) {
        snapshot_start(replica, SNAPSHOT_VERIFY, NULL, NULL, &snapshots->newest, NULL);
    }
}

static void snapshot_verified(struct replica *replica, const struct replica_snapshot_work *work)
{
    struct replica_snapshots *snapshots = &replica->snapshots;

    snapshots->verified_ms = replica_now_ms(replica);
    snapshots->damaged = work->rc != SNAPSHOT_OK && work->rc != SNAPSHOT_ENOMEM;
    if (snapshots->damaged) {
        log_write(LOG_ERROR, SNAPSHOT_LOG,
                  "the snapshot is damaged, so a new one replaces it; check the disk: %s",
                  work->err.text);
    }
    if (snapshots->damaged || work->log_damaged) {
        snapshots->alarm_until_ms = snapshots->verified_ms + REPLICA_ALARM_MS;
    }
}

/* --- compacting --- */

/* LMDB never returns the memory of free pages, which a large delete or a restore leaves behind. */
static void snapshot_consider_compacting(struct replica *replica, uint64_t now_ms)
{
    const struct store_usage *usage = &replica->space.usage;

    /* During a stall, the workers may all be waiting for the disk. */
    if (usage->memory_bytes <
            usage->used_bytes + usage->used_bytes / 2 + REPLICA_COMPACT_FREE_BYTES ||
        usage->used_bytes > REPLICA_COMPACT_BYTES_MAX || replica->disk.stalled) {
        replica->snapshots.compact_ms = now_ms;
    }
    if (replica->snapshots.work != NULL || replica->apply.held ||
        duration_since_ms(replica->snapshots.compact_ms, now_ms) < REPLICA_COMPACT_DELAY_MS) {
        return;
    }
    (void)replica_apply_flush(replica); /* A failure is logged and retried. */
    replica_apply_hold(replica, true);
    snapshot_start(replica, SNAPSHOT_COMPACT, NULL, NULL, NULL, NULL);
}

static void snapshot_compacted(struct replica *replica, const struct replica_snapshot_work *work)
{
    replica_apply_hold(replica, false);
    replica->snapshots.compact_ms = replica_now_ms(replica);
    if (work->rc != STORE_OK) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "cannot return the state's unused memory, will retry: %s",
                  store_strerror(work->rc));
    }
}

/* --- fetching --- */

static void snapshot_request(struct replica *replica, uint64_t now_ms)
{
    struct message_snapshot question = {.index = replica->snapshots.fetch.meta.index,
                                        .term = replica->snapshots.fetch.meta.term,
                                        .bytes = replica->snapshots.fetch.meta.bytes,
                                        .checksum = replica->snapshots.fetch.meta.checksum,
                                        .data = SLICE_EMPTY};

    assert(replica->snapshots.fetch.from != 0);
    if (replica->snapshots.fetch.receive != NULL) {
        question.offset = snapshot_receive_offset(replica->snapshots.fetch.receive);
    }
    replica->snapshots.fetch.requested_ms = now_ms;
    buffer_clear(&replica->scratch);
    message_put_snapshot(&replica->scratch, &question);
    (void)peers_send(replica->peers, replica->snapshots.fetch.from, MESSAGE_SNAPSHOT_GET,
                     buffer_slice(&replica->scratch));
}

static void snapshot_fetch_end(struct replica *replica)
{
    snapshot_receive_free(replica->snapshots.fetch.receive);
    memset(&replica->snapshots.fetch, 0, sizeof(replica->snapshots.fetch));
}

/* Abandons the current fetch after an error, which is usually a lack of disk space. The Raft core
 * keeps requesting the snapshot, so the log message is rate-limited. */
static void snapshot_fetch_failed(struct replica *replica, const struct errmsg *err)
{
    const uint64_t now_ms = replica_now_ms(replica);

    replica->snapshots.fetch_retry_ms = now_ms + REPLICA_SNAPSHOT_RETRY_MS;
    if (now_ms >= replica->snapshots.fetch_log_ms) {
        replica->snapshots.fetch_log_ms = now_ms + REPLICA_SNAPSHOT_LOG_MS;
        log_write(LOG_ERROR, SNAPSHOT_LOG, "cannot receive a snapshot, will retry: %s", err->text);
    }
    snapshot_fetch_end(replica);
}

/* Starts fetching a snapshot of at least `index` from server `from`. The Raft core repeats this
 * request for as long as it needs the snapshot. */
void replica_snapshot_want(struct replica *replica, raft_id from, raft_index index)
{
    const uint64_t now_ms = replica_now_ms(replica);

    if (replica->snapshots.dir == NULL || replica->snapshots.fetch.from != 0 ||
        replica->snapshots.work != NULL || replica->snapshots.load_waits.index > 0 ||
        replica->stopping || now_ms < replica->snapshots.fetch_retry_ms) {
        return;
    }
    if (now_ms >= replica->snapshots.fetch_log_ms) {
        log_write(LOG_INFO, SNAPSHOT_LOG, "fetching a snapshot from another server: index>=%llu",
                  (unsigned long long)index);
    }
    assert(replica->snapshots.fetch.receive == NULL);
    replica->snapshots.fetch.from = from;
    replica->snapshots.fetch.index = index;
    snapshot_request(replica, now_ms);
}

void replica_on_snapshot_chunk(struct replica *replica, raft_id from, struct slice payload)
{
    struct snapshot_receive *receive = replica->snapshots.fetch.receive;
    struct message_snapshot chunk;

    if (!message_get_snapshot(payload, &chunk)) {
        log_write(LOG_WARN, SNAPSHOT_LOG, "dropped a malformed snapshot chunk");
        return;
    }
    /* If another job is running, the fetch's timeout requests the chunk again. */
    if (from != replica->snapshots.fetch.from || chunk.index < replica->snapshots.fetch.index ||
        replica->snapshots.work != NULL) {
        return;
    }
    assert(replica->snapshots.load_waits.index == 0);
    if (!replica_snapshot_is_named(&replica->snapshots.fetch.meta, &chunk)) {
        /* Switch to the snapshot that the sender has now. */
        snapshot_receive_free(receive);
        receive = NULL;
        replica->snapshots.fetch.meta = (struct snapshot_meta){.index = chunk.index,
                                                               .term = chunk.term,
                                                               .bytes = chunk.bytes,
                                                               .checksum = chunk.checksum};
    }
    replica->snapshots.fetch.receive = NULL;
    snapshot_start(replica, SNAPSHOT_RECEIVE, NULL, receive, &replica->snapshots.fetch.meta,
                   &chunk);
}

static void snapshot_received(struct replica *replica, struct replica_snapshot_work *work)
{
    struct snapshot_receive *receive = work->receive;

    assert(replica->snapshots.fetch.from != 0);
    assert(replica->snapshots.fetch.receive == NULL);
    if (work->rc != SNAPSHOT_OK) {
        snapshot_fetch_failed(replica, &work->err);
        return;
    }
    work->receive = NULL;
    if (snapshot_receive_complete(receive)) {
        snapshot_fetch_end(replica);
        snapshot_start(replica, SNAPSHOT_FINISH, NULL, receive, NULL, NULL);
    } else {
        replica->snapshots.fetch.receive = receive;
        snapshot_request(replica, replica_now_ms(replica));
    }
}

/* --- installing --- */

/* Installs a received snapshot, which has been verified and is durable. The Raft core first
 * discards the log up to the snapshot, and then a worker replaces the state. After a crash between
 * the two steps, the next start finds the snapshot and completes the installation. No entry is
 * applied in the meantime. */
static void snapshot_finished(struct replica *replica, struct replica_snapshot_work *work)
{
    struct raft_event event = {.type = RAFT_EVENT_SNAPSHOT_INSTALLED,
                               .now_ms = replica_clock_ms(replica),
                               .snapshot = {.index = work->meta.index,
                                            .term = work->meta.term,
                                            .configuration = &work->meta.configuration}};
    int rc = RAFT_OK;

    assert(replica->snapshots.fetch.from == 0);
    assert(replica->snapshots.load_waits.index == 0);
    if (work->rc != SNAPSHOT_OK) {
        log_write(LOG_ERROR, SNAPSHOT_LOG, "failed to verify and store the received snapshot: %s",
                  work->err.text);
        return;
    }
    /* This server may have taken a newer snapshot in the meantime. */
    if (work->meta.index >= replica->snapshots.newest.index) {
        replica->snapshots.newest = work->meta;
        replica->snapshots.damaged = false;
        wal_snapshot_synced(replica->wal, work->meta.index, work->meta.term);
    }
    /* A repair replaces only the state, and keeps the log. */
    const bool repairs = replica->compare.differs && work->meta.index >= replica->apply.index &&
                         work->meta.index <= replica->apply_index;

    if (!repairs && (!raft_snapshot_wanted(replica->raft, work->meta.index, work->meta.term) ||
                     work->meta.index <= replica->apply.index)) {
        /* Log replication has caught up during the fetch, so the snapshot need not be installed. */
        return;
    }
    if (replica->worker_job != NULL) {
        /* A worker thread is applying a slow command to the store, so the snapshot cannot be loaded
         * now. The Raft core will request it again. */
        return;
    }
    assert(!replica->apply.held);
    /* Commit the store's open transaction before the snapshot replaces the state. A failed commit
     * is harmless, because the snapshot contains the same writes. */
    (void)replica_apply_flush(replica);
    replica_apply_hold(replica, true);
    if (!repairs) {
        rc = replica_step(replica, &event);
    }
    if (rc != RAFT_OK) {
        replica_apply_hold(replica, false);
        log_write(LOG_WARN, SNAPSHOT_LOG, "the snapshot is not needed any more: %s",
                  raft_strerror(rc));
        return;
    }
    assert(replica->apply_index >= work->meta.index);
    assert(replica->snapshots.newest.index >= work->meta.index);
    snapshot_start(replica, SNAPSHOT_LOAD, NULL, NULL, &work->meta, NULL);
}

/* Keeps the old state after a load has failed for lack of memory, and schedules another attempt. */
static void snapshot_load_later(struct replica *replica, const struct replica_snapshot_work *work)
{
    if (!replica->apply.failed) {
        log_write(LOG_ERROR, SNAPSHOT_LOG,
                  "not enough memory to load the snapshot beside the current state; restart this "
                  "server with more memory: %s",
                  work->err.text);
    }
    replica->snapshots.load_waits = work->meta;
    replica_apply_replace_failed(replica, STORE_ENOMEM, work->start_ms);
}

static void snapshot_loaded(struct replica *replica, struct replica_snapshot_work *work)
{
    assert(replica->apply.held);
    assert(work->meta.index >= replica->apply.index);
    assert(work->meta.index <= replica->apply_index);
    if (work->rc == SNAPSHOT_EFULL || work->rc == SNAPSHOT_ENOMEM) {
        snapshot_load_later(replica, work);
        return;
    }
    if (work->rc != SNAPSHOT_OK) {
        replica_fatal("cannot load the snapshot: %s", work->err.text);
    }
    metrics_time_ns(replica->options.metrics, METRIC_RAFT_FSM_RESTORE,
                    uv_hrtime() - work->start_ns);
    log_write(LOG_INFO, SNAPSHOT_LOG, "snapshot installed: index=%llu term=%llu",
              (unsigned long long)work->meta.index, (unsigned long long)work->meta.term);
    replica_apply_advance(replica, work->meta.index, work->meta.term);
    replica_compare_replaced(replica);
    replica_session_replaced(replica);
    replica_apply_hold(replica, false);
    memset(&replica->snapshots.load_waits, 0, sizeof(replica->snapshots.load_waits));
    replica_apply_succeeded(replica);
    replica_write_skipped(replica, work->meta.index);
    watch_table_wake_all(replica->options.watches);
    replica_read_recheck(replica);
    replica_bootstrap_dial(replica);
}

/* --- work in each event loop iteration --- */

void replica_snapshot_tick(struct replica *replica, uint64_t now_ms)
{
    snapshot_consider_compacting(replica, now_ms);
    if (replica->snapshots.dir == NULL) {
        return;
    }
    assert(replica->snapshots.load_waits.index == 0 || replica->apply.held);
    assert(replica->worker_job == NULL || replica->apply.held);
    if (replica->snapshots.fetch.from != 0 && replica->snapshots.work == NULL &&
        duration_since_ms(replica->snapshots.fetch.requested_ms, now_ms) >=
            replica_extended_ms(replica, REPLICA_SNAPSHOT_REQUEST_MS)) {
        if (replica->role == RAFT_LEADER || replica->snapshots.fetch.from != replica->leader) {
            /* The server that we were fetching from is no longer the leader. The chunks received so
             * far stay on disk. */
            snapshot_fetch_end(replica);
        } else {
            snapshot_request(replica, now_ms);
        }
    }
    if (replica->snapshots.load_waits.index > 0 && !replica->apply.stalled &&
        replica->snapshots.work == NULL) {
        snapshot_start(replica, SNAPSHOT_LOAD, NULL, NULL, &replica->snapshots.load_waits, NULL);
    }
    if (!replica->apply.held && replica_snapshot_is_usable(replica)) {
        snapshot_trim_for_space(replica);
    }
    if (replica->snapshots.work == NULL && !replica->apply.held && !replica->compare.differs) {
        snapshot_consider(replica, now_ms);
    }
    snapshot_consider_verifying(replica, now_ms);
    replica_snapshot_send_tick(replica);
}

/* Cancels the snapshot job and waits for all worker threads. The workers use the store, and the
 * store is about to be closed. */
void replica_snapshot_stop(struct replica *replica)
{
    assert(replica->stopping); /* Otherwise the loop below could start new jobs. */
    if (replica->snapshots.work != NULL) {
        atomic_store(&replica->snapshots.work->task.cancel, true);
    }
    while (replica->snapshots.work != NULL || replica->worker_job != NULL ||
           replica->snapshots.store_holds > 0) {
        (void)uv_run(replica->options.loop, UV_RUN_ONCE);
    }
    if (replica->snapshots.dir != NULL) {
        snapshot_fetch_end(replica);
    }
}

int replica_snapshot_open(const struct replica *replica, struct replica_files *files,
                          struct errmsg *err)
{
    char path[PATH_MAX];
    int rc = snapshot_dir_open(replica_path(replica, "snapshots", path), &files->snapshots, err);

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

void replica_snapshot_set_files(struct replica *replica, const struct replica_files *files)
{
    assert(replica->snapshots.dir == NULL);
    replica->snapshots.dir = files->snapshots;
    replica->snapshots.newest = files->newest;
    replica->snapshots.verified_ms = replica_now_ms(replica);
}

void replica_snapshot_deinit(struct replica *replica)
{
    replica_snapshot_send_deinit(replica);
    snapshot_dir_close(replica->snapshots.dir);
}
