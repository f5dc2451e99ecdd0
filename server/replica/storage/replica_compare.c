/* Compares the servers' states by their hashes, like etcd's corruption check.
 *
 * Each server hashes its state after every no-op entry, and sends the result with its status. The
 * leader appends such an entry regularly. A server acts only if a majority of all voters has
 * reported one hash that is not its own, so at most a minority can ever act. It then stops using
 * its store, and loads a snapshot from that majority. Its log and its vote are not affected. */

#include "server/replica/storage/replica_compare.h"

#include <inttypes.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/replica/membership/replica_handover.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"
#include "server/replica/storage/replica_snapshot.h"

/* The interval between rounds grows by check_interval_ms for each such amount of state. */
enum { COMPARE_BYTES_PER_INTERVAL = 64 * 1024 * 1024 };

/* --- hashing --- */

static bool compare_is_enabled(const struct replica *replica)
{
    return replica->options.limits.check_interval_ms != 0 &&
           raft_configuration(replica->raft)->count > 1;
}

bool replica_compare_wants(const struct replica *replica, const struct raft_entry *entry)
{
    /* During a stall, the workers may all be waiting for the disk. */
    return entry->type == RAFT_ENTRY_NOOP && entry->index > replica->rebuild.last_index &&
           compare_is_enabled(replica) && !replica->compare.job.running && !replica->disk.stalled;
}

static void compare_on_work(uv_work_t *request)
{
    struct replica *replica = request->data;
    struct replica_compare *compare = &replica->compare;

    compare->job.rc = store_checksum(&compare->job.txn, &compare->job.result.hash);
    store_read_end(&compare->job.txn);
}

static void compare_on_worked(uv_work_t *request, int status)
{
    struct replica *replica = request->data;
    struct replica_compare *compare = &replica->compare;

    (void)status; /* The work is never cancelled. */
    compare->job.running = false;
    replica_store_release(replica);
    if (compare->job.rc == STORE_OK && !compare->job.outdated && !replica->stopping) {
        compare->own = compare->job.result;
        replica_peer_status_announce_to(replica, 0);
        replica_wake(replica);
    }
}

void replica_compare_start(struct replica *replica)
{
    struct replica_compare *compare = &replica->compare;

    if (compare->job.running || store_read_begin(replica->store, &compare->job.txn) != STORE_OK) {
        return;
    }
    compare->hashed_ms = replica_now_ms(replica);
    compare->job.running = true;
    compare->job.outdated = false;
    compare->job.result.index = replica->apply.index;
    compare->job.result.term = replica->apply.term;
    compare->job.request.data = replica;
    replica_store_hold(replica);
    /* This fails only for a missing callback. */
    (void)uv_queue_work(replica->options.loop, &compare->job.request, compare_on_work,
                        compare_on_worked);
}

static void compare_start_round(struct replica *replica, uint64_t now_ms)
{
    const uint64_t interval_ms = replica->options.limits.check_interval_ms *
                                 (1 + replica->space.state.bytes / COMPARE_BYTES_PER_INTERVAL);
    const struct raft_entry entry = {.type = RAFT_ENTRY_NOOP};

    if (replica->role != RAFT_LEADER || replica->apply.term != replica->term ||
        atomic_load(&replica->log.full) || replica->disk.commits_stalled ||
        duration_since_ms(replica->compare.hashed_ms, now_ms) < interval_ms) {
        return;
    }
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = replica_clock_ms(replica),
                                     .entries = &entry,
                                     .entry_count = 1};

    replica->compare.hashed_ms = now_ms;
    (void)replica_step(replica, &event); /* A failure only skips this round. */
}

/* --- evaluating --- */

/* Returns the report of `server` if it is a voter, and has a hash that this version can compare. */
static const struct message_state_report *compare_report_of(const struct replica *replica,
                                                            const struct raft_server *server)
{
    const struct replica_peer_status *peer = replica_peer_status_of(replica, server->id);
    const struct message_state_report *report = NULL;

    if (server->id == replica->id) {
        report = &replica->compare.own;
    } else if (replica_peer_status_is_recent(replica, peer) && peer->has_vitals &&
               strcmp(peer->condition.version, PROCONSUL_VERSION) == 0) {
        report = &peer->state;
    }
    return server->voter && report != NULL && report->index != 0 ? report : NULL;
}

/* Returns whether `other`, which may be NULL, describes the same entry as `report`. */
static bool compare_same_entry(const struct message_state_report *report,
                               const struct message_state_report *other)
{
    return other != NULL && other->index == report->index && other->term == report->term;
}

static bool compare_has_majority(const struct replica *replica,
                                 const struct message_state_report *report)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    size_t voters = 0, equal = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct message_state_report *other =
            compare_report_of(replica, &configuration->servers[i]);

        voters += configuration->servers[i].voter;
        equal += compare_same_entry(report, other) && other->hash == report->hash;
    }
    return equal > voters / 2;
}

static void compare_evaluate(struct replica *replica, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    struct replica_compare *compare = &replica->compare;
    bool disputed = false;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct message_state_report *other =
            compare_report_of(replica, &configuration->servers[i]);

        if (compare_same_entry(&compare->own, other) && other->hash != compare->own.hash) {
            disputed = true;
            compare->differs |= compare_has_majority(replica, other);
        }
    }
    /* The remaining hashes get half an interval to arrive. */
    disputed = disputed && !compare_has_majority(replica, &compare->own) &&
               duration_since_ms(compare->hashed_ms, now_ms) >=
                   replica->options.limits.check_interval_ms / 2;
    if (compare->differs) {
        log_write(LOG_ERROR, REPLICA_LOG,
                  "this server's state differs from that of the majority, so it fetches a new "
                  "copy; check this machine's memory: index=%" PRIu64,
                  compare->own.index);
    } else if (disputed && now_ms >= compare->alarm_until_ms) {
        log_write(LOG_ERROR, REPLICA_LOG,
                  "the servers' states differ, and no majority shows which one is right; start any "
                  "server that is down, and see docs/how-to/recovery.md: index=%" PRIu64,
                  compare->own.index);
    }
    if (disputed) {
        compare->alarm_until_ms = now_ms + REPLICA_ALARM_MS;
    }
}

/* --- repairing --- */

static void compare_repair(struct replica *replica, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    struct replica_compare *compare = &replica->compare;

    compare->alarm_until_ms = now_ms + REPLICA_ALARM_MS;
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct message_state_report *other = compare_report_of(replica, server);

        /* The majority may be gone again, so a former member of it is acceptable as well. */
        if (other != NULL && server->id != replica->id && compare_has_majority(replica, other)) {
            compare->sources[i] = server->id;
        }
        if (compare->sources[i] == server->id && peers_reaches(replica->peers, server->id)) {
            replica_snapshot_want(replica, server->id, replica->apply.index);
        }
    }
    if (replica->role == RAFT_LEADER && now_ms >= compare->transfer_ms) {
        compare->transfer_ms = now_ms + replica_extended_ms(replica, REPLICA_OUTAGE_MS);
        (void)replica_transfer(replica); /* A leader that finds no successor is repaired too. */
    }
}

void replica_compare_replaced(struct replica *replica)
{
    replica->compare.differs = false;
    replica->compare.own.index = 0;
    replica->compare.job.outdated = true;
    memset(replica->compare.sources, 0, sizeof(replica->compare.sources));
}

raft_index replica_compare_wanted_index(const struct replica *replica)
{
    raft_index index = 0;

    for (size_t i = 0; i < replica->peer_statuses.count; i++) {
        if (replica->peer_statuses.list[i].state.wanted_index > index) {
            index = replica->peer_statuses.list[i].state.wanted_index;
        }
    }
    return index;
}

void replica_compare_sweep(struct replica *replica, uint64_t now_ms)
{
    if (!replica->compare.differs && compare_is_enabled(replica)) {
        compare_evaluate(replica, now_ms);
        compare_start_round(replica, now_ms);
    }
    if (replica->compare.differs) {
        compare_repair(replica, now_ms);
    }
}
