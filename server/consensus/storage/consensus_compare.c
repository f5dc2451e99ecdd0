/* Compares the servers' states by their hashes, like etcd's corruption check.
 *
 * Each server hashes its state after every no-op entry, and sends the result with its status. The
 * leader appends such an entry regularly. A server acts only if a majority of all voters has
 * reported one hash that is not its own, so at most a minority can ever act. It then stops using
 * its store, and loads a snapshot from that majority. Its log and its vote are not affected.
 *
 * The interval between two comparisons grows by a minute for each 64 MiB of state. */

#include "server/consensus/storage/consensus_compare.h"

#include <inttypes.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/version.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_handover.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/storage/consensus_snapshot_fetch.h"

/* The interval between rounds grows by check_interval_ms for each such amount of state. */
enum { COMPARE_BYTES_PER_INTERVAL = 64 * 1024 * 1024 };

/* --- hashing --- */

static bool compare_is_enabled(const struct consensus *consensus)
{
    return consensus->options.limits.check_interval_ms != 0 &&
           raft_configuration(consensus->raft)->count > 1;
}

bool consensus_compare_wants(const struct consensus *consensus, const struct raft_entry *entry)
{
    /* During a stall, the workers may all be waiting for the disk. */
    return entry->type == RAFT_ENTRY_NOOP && entry->index > consensus->rebuild.last_index &&
           compare_is_enabled(consensus) && !consensus->compare.job.running &&
           !consensus->disk.sync_stalled;
}

static void compare_on_work(uv_work_t *request)
{
    struct consensus *consensus = request->data;
    struct consensus_compare *compare = &consensus->compare;

    compare->job.result.hash = store_checksum(&compare->job.txn);
    compare->job.rc = store_read_end(&compare->job.txn);
}

static void compare_on_worked(uv_work_t *request, int status)
{
    struct consensus *consensus = request->data;
    struct consensus_compare *compare = &consensus->compare;

    (void)status; /* The work is never cancelled. */
    compare->job.running = false;
    consensus_store_release(consensus);
    if (compare->job.rc == STORE_OK && !compare->job.outdated && !consensus->stopping) {
        compare->own = compare->job.result;
        consensus_peer_status_announce_to(consensus, 0);
        consensus_wake(consensus);
    }
}

void consensus_compare_start(struct consensus *consensus)
{
    struct consensus_compare *compare = &consensus->compare;

    if (compare->job.running) {
        return;
    }
    store_read_begin(consensus->store, &compare->job.txn);
    compare->hashed_ms = consensus_now_ms(consensus);
    compare->job.running = true;
    compare->job.outdated = false;
    compare->job.result.index = consensus->apply.index;
    compare->job.result.term = consensus->apply.term;
    compare->job.request.data = consensus;
    consensus_store_hold(consensus);
    /* This fails only for a missing callback. */
    (void)uv_queue_work(consensus->options.loop, &compare->job.request, compare_on_work,
                        compare_on_worked);
}

static void compare_start_round(struct consensus *consensus, uint64_t now_ms)
{
    const uint64_t interval_ms = consensus->options.limits.check_interval_ms *
                                 (1 + consensus->space.state.bytes / COMPARE_BYTES_PER_INTERVAL);
    const struct raft_entry entry = {.type = RAFT_ENTRY_NOOP};

    if (consensus->role != RAFT_LEADER || consensus->apply.term != consensus->term ||
        atomic_load(&consensus->log.full) || consensus->disk.commits_stalled ||
        duration_since_ms(consensus->compare.hashed_ms, now_ms) < interval_ms) {
        return;
    }
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .entries = &entry,
                                     .entry_count = 1};

    consensus->compare.hashed_ms = now_ms;
    (void)consensus_step(consensus, &event); /* A failure only skips this round. */
}

/* --- evaluating --- */

/* Returns the report of `server` if it is a voter, and has a hash that this version can compare. */
static const struct message_state_report *compare_report_of(const struct consensus *consensus,
                                                            const struct raft_server *server)
{
    const struct consensus_peer_status *peer = consensus_peer_status_of(consensus, server->id);
    const struct message_state_report *report = NULL;

    if (server->id == consensus->id) {
        report = &consensus->compare.own;
    } else if (consensus_peer_status_is_recent(consensus, peer) && peer->has_vitals &&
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

static bool compare_has_majority(const struct consensus *consensus,
                                 const struct message_state_report *report)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t voters = 0, equal = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct message_state_report *other =
            compare_report_of(consensus, &configuration->servers[i]);

        voters += configuration->servers[i].voter;
        equal += compare_same_entry(report, other) && other->hash == report->hash;
    }
    return equal > voters / 2;
}

static void compare_evaluate(struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct consensus_compare *compare = &consensus->compare;
    bool disputed = false;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct message_state_report *other =
            compare_report_of(consensus, &configuration->servers[i]);

        if (compare_same_entry(&compare->own, other) && other->hash != compare->own.hash) {
            disputed = true;
            compare->differs |= compare_has_majority(consensus, other);
        }
    }
    /* The remaining hashes get half an interval to arrive. */
    disputed = disputed && !compare_has_majority(consensus, &compare->own) &&
               duration_since_ms(compare->hashed_ms, now_ms) >=
                   consensus->options.limits.check_interval_ms / 2;
    if (compare->differs) {
        log_write(LOG_ERROR, CONSENSUS_LOG,
                  "this server's state differs from that of the majority, so it fetches a new "
                  "copy; check this machine's memory: index=%" PRIu64,
                  compare->own.index);
    } else if (disputed && now_ms >= compare->alarm_until_ms) {
        log_write(LOG_ERROR, CONSENSUS_LOG,
                  "the servers' states differ, and no majority shows which one is right; start any "
                  "server that is down, and see docs/how-to/recovery.md: index=%" PRIu64,
                  compare->own.index);
    }
    if (disputed) {
        compare->alarm_until_ms = now_ms + CONSENSUS_ALARM_MS;
    }
}

/* --- repairing --- */

static void compare_repair(struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    struct consensus_compare *compare = &consensus->compare;

    compare->alarm_until_ms = now_ms + CONSENSUS_ALARM_MS;
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct message_state_report *other = compare_report_of(consensus, server);

        /* The majority may be gone again, so a former member of it is acceptable as well. */
        if (other != NULL && server->id != consensus->id &&
            compare_has_majority(consensus, other)) {
            compare->sources[i] = server->id;
        }
        if (compare->sources[i] == server->id && peers_reaches(consensus->peers, server->id)) {
            consensus_snapshot_want(consensus, server->id, consensus->apply.index);
        }
    }
    if (consensus->role == RAFT_LEADER && now_ms >= compare->transfer_ms) {
        compare->transfer_ms = now_ms + consensus_extended_ms(consensus, CONSENSUS_OUTAGE_MS);
        (void)consensus_transfer(consensus); /* A leader that finds no successor is repaired too. */
    }
}

void consensus_compare_replaced(struct consensus *consensus)
{
    consensus->compare.differs = false;
    consensus->compare.own.index = 0;
    consensus->compare.job.outdated = true;
    memset(consensus->compare.sources, 0, sizeof(consensus->compare.sources));
}

raft_index consensus_compare_wanted_index(const struct consensus *consensus)
{
    raft_index index = 0;

    for (size_t i = 0; i < consensus->peer_statuses.count; i++) {
        index = max_u64(index, consensus->peer_statuses.list[i].state.wanted_index);
    }
    return index;
}

void consensus_compare_sweep(struct consensus *consensus, uint64_t now_ms)
{
    if (!consensus->compare.differs && compare_is_enabled(consensus)) {
        compare_evaluate(consensus, now_ms);
        compare_start_round(consensus, now_ms);
    }
    if (consensus->compare.differs) {
        compare_repair(consensus, now_ms);
    }
}
