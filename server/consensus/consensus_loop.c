/* The consensus module's work in each event loop iteration. Start reading at
 * consensus_end_iteration. */

#include <assert.h>
#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_acl.h"
#include "server/consensus/consensus_agents.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_deadlines.h"
#include "server/consensus/consensus_early.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_pace.h"
#include "server/consensus/consensus_pass.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_cluster.h"
#include "server/consensus/membership/consensus_failure_report.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/membership/consensus_fitness.h"
#include "server/consensus/membership/consensus_handover.h"
#include "server/consensus/membership/consensus_membership.h"
#include "server/consensus/membership/consensus_operator.h"
#include "server/consensus/primary/consensus_primary.h"
#include "server/consensus/storage/consensus_compare.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_disk.h"
#include "server/consensus/storage/consensus_rebuild.h"
#include "server/consensus/storage/consensus_rejoin.h"
#include "server/consensus/storage/consensus_snapshot.h"
#include "server/consensus/storage/consensus_space.h"

/* --- the phases, in their order --- */

/* Lets the Raft core send heartbeats and start elections. */
static void consensus_tick_raft(struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_event event = {.type = RAFT_EVENT_TICK, .now_ms = now_ms};

    if (now_ms >= consensus->raft_deadline_ms) {
        (void)consensus_step(consensus, &event);
    }
}

static void consensus_act_on_leader_changed(struct consensus *consensus)
{
    assert(consensus->loop.in_iteration);
    if (!consensus->leader_changed) {
        return;
    }
    consensus->leader_changed = false;
    consensus_write_leader_changed(consensus);
    consensus_read_leader_changed(consensus);
    consensus_succession_leader_changed(consensus); /* Takes the timers before they are cleared. */
    consensus_session_leader_changed(consensus);
    consensus_acl_sweep(consensus, consensus_now_ms(consensus));
    consensus_journal_submit(consensus);
    if (consensus->options.on_leader_changed != NULL) {
        consensus->options.on_leader_changed(consensus->options.context);
    }
}

/* Passes the waiting writes, reads and renewals to the Raft core or to the leader. */
static void consensus_submit(struct consensus *consensus, uint64_t now_ms)
{
    consensus_act_on_leader_changed(consensus);
    consensus_hand_over_tick(consensus, now_ms);
    consensus_pass_tick(consensus, now_ms);
    consensus_write_tick(consensus);
    consensus_read_tick(consensus);
    consensus_session_tick(consensus);
    consensus_succession_tick(consensus);
}

static bool consensus_sweep_is_due(const struct consensus *consensus, uint64_t now_ms)
{
    return duration_since_ms(consensus->loop.last_sweep_ms, now_ms) >= CONSENSUS_SWEEP_MS ||
           consensus_rebuild_needs_sweep(consensus);
}

/* Updates what this server reports to the others. This precedes consensus_replicate, so that the
 * reports share a packet with the heartbeat or its response. */
static void consensus_announce(struct consensus *consensus, uint64_t now_ms)
{
    consensus_disk_announce(consensus, now_ms);
    consensus_space_announce(consensus, now_ms);
    consensus_failure_report_announce(consensus, now_ms);
    consensus_peer_status_announce(consensus, now_ms);
}

/* Sends the queued messages and starts the log write. This precedes consensus_apply, so that
 * replication does not wait for the local apply. */
static void consensus_replicate(struct consensus *consensus)
{
    consensus->apply_index = consensus_apply_limit(consensus);
    consensus_pace_send(consensus);
    wal_uncork(consensus->wal);
}

/* Checks the timeouts, and does the periodic work of each part. */
static void consensus_sweep(struct consensus *consensus, uint64_t now_ms)
{
    consensus->loop.last_sweep_ms = now_ms;
    consensus_write_sweep(consensus, now_ms);
    consensus_read_sweep(consensus, now_ms);
    consensus_rebuild_sweep(consensus);
    consensus_compare_sweep(consensus, now_ms);
    consensus_session_sweep(consensus, now_ms);
    consensus_bootstrap_consider(consensus);
    consensus_cluster_sweep(consensus);
    consensus_feature_level_sweep(consensus);
    consensus_acl_sweep(consensus, now_ms);
    consensus_clock_sweep(consensus);
    consensus_journal_sweep(consensus, now_ms);
    consensus_deadlines_sweep(consensus, now_ms);
    consensus_agents_sweep(consensus, uv_now(consensus->options.loop));
    consensus_primary_sweep(consensus, now_ms);
    consensus_early_sweep(consensus, now_ms);
    consensus_autopilot_sweep(consensus, now_ms);
    consensus_conflict_sweep(consensus, now_ms);
    consensus_rejoin_sweep(consensus, now_ms);
    consensus_membership_sweep(consensus, now_ms);
    consensus_fitness_sweep(consensus, now_ms);
    if (consensus->options.on_sweep != NULL) {
        consensus->options.on_sweep(consensus->options.context);
    }
}

/* Does the work that depends on the applied state, and sends what the earlier phases have added. */
static void consensus_finish(struct consensus *consensus, uint64_t now_ms)
{
    consensus_operator_tick(consensus, now_ms);
    consensus_session_expire(consensus, now_ms);
    consensus_session_reap(consensus);
    consensus_snapshot_tick(consensus, now_ms);
    consensus_pace_flush(consensus);
    wal_uncork(consensus->wal);
    if (now_ms >= consensus->apply.batch.due_ms) {
        (void)consensus_apply_flush(consensus); /* A failure is logged and retried. */
    }
    consensus_hand_over_check(consensus, now_ms);
}

static void consensus_on_timer(uv_timer_t *timer)
{
    consensus_wake(timer->data);
}

/* Returns how long the next sweep may wait. While nothing is pending, the heartbeats wake the event
 * loop often enough, so the result is longer than their interval. It stays well below
 * CONSENSUS_PAUSE_MS. */
static uint64_t consensus_sweep_delay_ms(const struct consensus *consensus, uint64_t now_ms)
{
    const bool idle = consensus->leader != 0 && !consensus_write_pending(consensus) &&
                      !consensus_read_pending(consensus) && !consensus_session_pending(consensus) &&
                      !consensus->apply.stalled && consensus->hand_over.done == NULL &&
                      consensus->apply_index == raft_commit_index(consensus->raft) &&
                      TAILQ_EMPTY(&consensus->operators.requests) &&
                      raft_last_contact_ms(consensus->raft, now_ms) < CONSENSUS_IDLE_HEARTBEAT_MS;

    return CONSENSUS_SWEEP_MS + (idle ? CONSENSUS_IDLE_HEARTBEAT_MS : 0);
}

static void consensus_schedule(struct consensus *consensus)
{
    const uint64_t now_ms = consensus_now_ms(consensus);
    uint64_t due_ms = now_ms + consensus_sweep_delay_ms(consensus, now_ms);

    if (raft_is_writing(consensus->raft)) {
        due_ms = now_ms + CONSENSUS_SYNC_WATCH_MS;
    }
    due_ms = min_u64(due_ms, consensus->raft_deadline_ms);
    due_ms = min_u64(due_ms, consensus_session_next_ms(consensus));
    if (consensus_succession_is_sending(consensus) && now_ms + CONSENSUS_TIMERS_SEND_MS < due_ms) {
        due_ms = now_ms + CONSENSUS_TIMERS_SEND_MS;
    }
    (void)uv_timer_start(consensus->loop.timer, consensus_on_timer,
                         duration_until_ms(due_ms, now_ms), 0);
}

/* Handles all pending work as a batch. Runs once per event loop iteration, after the I/O
 * callbacks. The order of the phases matters, and so does the order within each phase. */
static void consensus_end_iteration(struct consensus *consensus)
{
    if (!uv_is_active((uv_handle_t *)consensus->loop.idle) || consensus->stopping) {
        return; /* There is no pending work. */
    }
    assert(!consensus->loop.in_iteration);
    assert(consensus->apply.index <= consensus->apply_index);
    assert(consensus->apply_index <= raft_commit_index(consensus->raft));
    /* The idle handle is active while there is work. Stop it now; consensus_wake starts it again if
     * more work arrives. */
    (void)uv_idle_stop(consensus->loop.idle);
    consensus->loop.in_iteration = true;
    const uint64_t now_ms = consensus_clock_ms(consensus);
    consensus_tick_raft(consensus, now_ms);
    consensus_submit(consensus, now_ms);
    const bool sweeps = consensus_sweep_is_due(consensus, now_ms);

    if (sweeps) {
        consensus_announce(consensus, now_ms);
    }
    consensus_replicate(consensus);
    consensus_apply(consensus);
    if (sweeps) {
        consensus_sweep(consensus, now_ms);
    }
    consensus_finish(consensus, now_ms);
    consensus_schedule(consensus);
    consensus->loop.in_iteration = false;
    if (consensus_apply_pending(consensus)) {
        consensus_wake(consensus);
    }
}

/* --- the handles that drive the loop --- */

static void consensus_on_check(uv_check_t *check)
{
    consensus_end_iteration(check->data);
}

static void consensus_on_durable_async(uv_async_t *async)
{
    struct consensus *consensus = async->data;
    const struct raft_event event = {.type = RAFT_EVENT_PERSISTED,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .sequence = atomic_load(&consensus->log.durable_sequence)};

    if (event.sequence > 0) {
        /* A leader takes a quick acknowledgement as a reason to hand over. It must learn first if
         * storing those entries has used up this server's space. */
        consensus_space_report_change(consensus);
        (void)consensus_step(consensus, &event);
    }
}

int consensus_loop_open(struct consensus *consensus, struct errmsg *err)
{
    uv_loop_t *loop = consensus->options.loop;

    consensus->log.durable_async = calloc(1, sizeof(*consensus->log.durable_async));
    consensus->loop.check = calloc(1, sizeof(*consensus->loop.check));
    consensus->loop.idle = calloc(1, sizeof(*consensus->loop.idle));
    consensus->loop.timer = calloc(1, sizeof(*consensus->loop.timer));
    if (consensus->log.durable_async == NULL || consensus->loop.check == NULL ||
        consensus->loop.idle == NULL || consensus->loop.timer == NULL ||
        uv_async_init(loop, consensus->log.durable_async, consensus_on_durable_async) != 0) {
        free(consensus->log.durable_async);
        free(consensus->loop.check);
        free(consensus->loop.idle);
        free(consensus->loop.timer);
        consensus->log.durable_async = NULL;
        return errmsg_set(err, STORE_ENOMEM, "cannot set up the event loop");
    }
    (void)uv_check_init(loop, consensus->loop.check);
    (void)uv_idle_init(loop, consensus->loop.idle);
    (void)uv_timer_init(loop, consensus->loop.timer);
    consensus->log.durable_async->data = consensus;
    consensus->loop.check->data = consensus;
    consensus->loop.idle->data = consensus;
    consensus->loop.timer->data = consensus;
    return consensus_pace_open(consensus, err);
}

void consensus_loop_start(struct consensus *consensus)
{
    (void)uv_check_start(consensus->loop.check, consensus_on_check);
}

void consensus_loop_close(struct consensus *consensus)
{
    if (consensus->log.durable_async == NULL) {
        return;
    }
    uv_close((uv_handle_t *)consensus->log.durable_async, consensus_on_closed);
    consensus_pace_close(consensus);
    uv_close((uv_handle_t *)consensus->loop.check, consensus_on_closed);
    uv_close((uv_handle_t *)consensus->loop.idle, consensus_on_closed);
    uv_close((uv_handle_t *)consensus->loop.timer, consensus_on_closed);
    consensus->log.durable_async = NULL;
}
