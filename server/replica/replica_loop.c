/* The replica's work in each event loop iteration. Start reading at replica_end_iteration. */

#include <assert.h>
#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_autopilot.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_cluster.h"
#include "server/replica/membership/replica_failure_report.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/membership/replica_handover.h"
#include "server/replica/membership/replica_membership.h"
#include "server/replica/membership/replica_operator.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/primary/replica_early.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/primary/replica_probe.h"
#include "server/replica/replica_acl.h"
#include "server/replica/replica_agents.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_deadlines.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_pace.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_succession.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_compare.h"
#include "server/replica/storage/replica_disk.h"
#include "server/replica/storage/replica_rebuild.h"
#include "server/replica/storage/replica_rejoin.h"
#include "server/replica/storage/replica_snapshot.h"
#include "server/replica/storage/replica_space.h"

/* --- the phases, in their order --- */

/* Lets the Raft core send heartbeats and start elections. */
static void replica_tick_raft(struct replica *replica, uint64_t now_ms)
{
    const struct raft_event event = {.type = RAFT_EVENT_TICK, .now_ms = now_ms};

    if (now_ms >= replica->raft_deadline_ms) {
        (void)replica_step(replica, &event);
    }
}

static void replica_act_on_leader_changed(struct replica *replica)
{
    assert(replica->loop.in_iteration);
    if (!replica->leader_changed) {
        return;
    }
    replica->leader_changed = false;
    replica_write_leader_changed(replica);
    replica_read_leader_changed(replica);
    replica_succession_leader_changed(replica); /* Takes the timers before they are cleared. */
    replica_session_leader_changed(replica);
    replica_acl_sweep(replica, replica_now_ms(replica));
    replica_journal_submit(replica);
    if (replica->options.on_leader_changed != NULL) {
        replica->options.on_leader_changed(replica->options.context);
    }
}

/* Passes the waiting writes, reads and renewals to the Raft core or to the leader. */
static void replica_submit(struct replica *replica, uint64_t now_ms)
{
    replica_act_on_leader_changed(replica);
    replica_write_tick(replica);
    replica_read_tick(replica);
    replica_session_tick(replica);
    replica_succession_tick(replica);
    replica_hand_over_probe_check(replica, now_ms);
}

static bool replica_sweep_is_due(const struct replica *replica, uint64_t now_ms)
{
    return duration_since_ms(replica->loop.last_sweep_ms, now_ms) >= REPLICA_SWEEP_MS ||
           replica_rebuild_needs_sweep(replica);
}

/* Updates what this server reports to the others. This precedes replica_replicate, so that the
 * reports share a packet with the heartbeat or its response. */
static void replica_announce(struct replica *replica, uint64_t now_ms)
{
    replica_disk_announce(replica, now_ms);
    replica_space_announce(replica, now_ms);
    replica_failure_report_announce(replica, now_ms);
    replica_agents_announce(replica);
    replica_peer_status_announce(replica, now_ms);
}

/* Sends the queued messages and starts the log write. This precedes replica_apply, so that
 * replication does not wait for the local apply. */
static void replica_replicate(struct replica *replica)
{
    replica->apply_index = replica_apply_limit(replica);
    replica_pace_send(replica);
    wal_uncork(replica->wal);
}

/* Checks the timeouts, and does the periodic work of each part. */
static void replica_sweep(struct replica *replica, uint64_t now_ms)
{
    replica->loop.last_sweep_ms = now_ms;
    replica_write_sweep(replica, now_ms);
    replica_read_sweep(replica, now_ms);
    replica_rebuild_sweep(replica);
    replica_compare_sweep(replica, now_ms);
    replica_session_sweep(replica, now_ms);
    replica_bootstrap_consider(replica);
    replica_cluster_sweep(replica);
    replica_feature_level_sweep(replica);
    replica_acl_sweep(replica, now_ms);
    replica_journal_sweep(replica, now_ms);
    replica_deadlines_sweep(replica, now_ms);
    replica_agents_sweep(replica, now_ms);
    replica_primary_sweep(replica, now_ms);
    replica_probe_sweep(replica, now_ms);
    replica_early_sweep(replica);
    replica_autopilot_sweep(replica, now_ms);
    replica_rejoin_sweep(replica, now_ms);
    replica_membership_sweep(replica, now_ms);
    if (replica->options.on_sweep != NULL) {
        replica->options.on_sweep(replica->options.context);
    }
}

/* Does the work that depends on the applied state, and sends what the earlier phases have added. */
static void replica_finish(struct replica *replica, uint64_t now_ms)
{
    replica_operator_tick(replica, now_ms);
    replica_session_expire(replica, now_ms);
    replica_session_reap(replica);
    replica_snapshot_tick(replica, now_ms);
    replica_pace_flush(replica);
    wal_uncork(replica->wal);
    if (now_ms >= replica->apply.batch.due_ms) {
        (void)replica_apply_flush(replica); /* A failure is logged and retried. */
    }
    replica_hand_over_check(replica, now_ms);
}

static void replica_on_timer(uv_timer_t *timer)
{
    replica_wake(timer->data);
}

/* Returns how long the next sweep may wait. While nothing is pending, the heartbeats wake the event
 * loop often enough, so the result is longer than their interval. It stays well below
 * REPLICA_PAUSE_MS. */
static uint64_t replica_sweep_delay_ms(const struct replica *replica, uint64_t now_ms)
{
    const bool idle = replica->leader != 0 && !replica_write_pending(replica) &&
                      !replica_read_pending(replica) && !replica_session_pending(replica) &&
                      !replica->apply.stalled && replica->hand_over.done == NULL &&
                      replica->apply_index == raft_commit_index(replica->raft) &&
                      TAILQ_EMPTY(&replica->operators.requests) &&
                      raft_last_contact_ms(replica->raft, now_ms) < REPLICA_IDLE_HEARTBEAT_MS;

    return REPLICA_SWEEP_MS + (idle ? REPLICA_IDLE_HEARTBEAT_MS : 0);
}

static void replica_schedule(struct replica *replica)
{
    const uint64_t now_ms = replica_now_ms(replica);
    uint64_t due_ms = now_ms + replica_sweep_delay_ms(replica, now_ms);

    if (replica->raft_deadline_ms < due_ms) {
        due_ms = replica->raft_deadline_ms;
    }
    if (replica_session_next_ms(replica) < due_ms) {
        due_ms = replica_session_next_ms(replica);
    }
    if (replica_succession_is_sending(replica) && now_ms + REPLICA_TIMERS_SEND_MS < due_ms) {
        due_ms = now_ms + REPLICA_TIMERS_SEND_MS;
    }
    (void)uv_timer_start(replica->loop.timer, replica_on_timer, duration_until_ms(due_ms, now_ms),
                         0);
}

/* Handles all pending work as a batch. Runs once per event loop iteration, after the I/O
 * callbacks. The order of the phases matters, and so does the order within each phase. */
static void replica_end_iteration(struct replica *replica)
{
    if (!uv_is_active((uv_handle_t *)replica->loop.idle) || replica->stopping) {
        return; /* There is no pending work. */
    }
    assert(!replica->loop.in_iteration);
    assert(replica->apply.index <= replica->apply_index);
    assert(replica->apply_index <= raft_commit_index(replica->raft));
    /* The idle handle is active while there is work. Stop it now; replica_wake starts it again if
     * more work arrives. */
    (void)uv_idle_stop(replica->loop.idle);
    replica->loop.in_iteration = true;
    const uint64_t now_ms = replica_clock_ms(replica);
    replica_tick_raft(replica, now_ms);
    replica_submit(replica, now_ms);
    const bool sweeps = replica_sweep_is_due(replica, now_ms);

    if (sweeps) {
        replica_announce(replica, now_ms);
    }
    replica_replicate(replica);
    replica_apply(replica);
    if (sweeps) {
        replica_sweep(replica, now_ms);
    }
    replica_finish(replica, now_ms);
    replica_schedule(replica);
    replica->loop.in_iteration = false;
    if (replica_apply_pending(replica)) {
        replica_wake(replica);
    }
}

/* --- the handles that drive the loop --- */

static void replica_on_check(uv_check_t *check)
{
    replica_end_iteration(check->data);
}

static void replica_on_durable_async(uv_async_t *async)
{
    struct replica *replica = async->data;
    const struct raft_event event = {.type = RAFT_EVENT_PERSISTED,
                                     .now_ms = replica_clock_ms(replica),
                                     .sequence = atomic_load(&replica->log.durable_sequence)};

    if (event.sequence > 0) {
        /* A leader takes a quick acknowledgement as a reason to hand over. It must learn first if
         * storing those entries has used up this server's space. */
        replica_space_report_change(replica);
        (void)replica_step(replica, &event);
    }
}

int replica_loop_open(struct replica *replica, struct errmsg *err)
{
    uv_loop_t *loop = replica->options.loop;

    replica->log.durable_async = calloc(1, sizeof(*replica->log.durable_async));
    replica->loop.check = calloc(1, sizeof(*replica->loop.check));
    replica->loop.idle = calloc(1, sizeof(*replica->loop.idle));
    replica->loop.timer = calloc(1, sizeof(*replica->loop.timer));
    if (replica->log.durable_async == NULL || replica->loop.check == NULL ||
        replica->loop.idle == NULL || replica->loop.timer == NULL ||
        uv_async_init(loop, replica->log.durable_async, replica_on_durable_async) != 0) {
        free(replica->log.durable_async);
        free(replica->loop.check);
        free(replica->loop.idle);
        free(replica->loop.timer);
        replica->log.durable_async = NULL;
        return errmsg_set(err, STORE_ENOMEM, "cannot set up the event loop");
    }
    (void)uv_check_init(loop, replica->loop.check);
    (void)uv_idle_init(loop, replica->loop.idle);
    (void)uv_timer_init(loop, replica->loop.timer);
    replica->log.durable_async->data = replica;
    replica->loop.check->data = replica;
    replica->loop.idle->data = replica;
    replica->loop.timer->data = replica;
    return replica_pace_open(replica, err);
}

void replica_loop_start(struct replica *replica)
{
    (void)uv_check_start(replica->loop.check, replica_on_check);
}

void replica_loop_close(struct replica *replica)
{
    if (replica->log.durable_async == NULL) {
        return;
    }
    uv_close((uv_handle_t *)replica->log.durable_async, replica_on_closed);
    replica_pace_close(replica);
    uv_close((uv_handle_t *)replica->loop.check, replica_on_closed);
    uv_close((uv_handle_t *)replica->loop.idle, replica_on_closed);
    uv_close((uv_handle_t *)replica->loop.timer, replica_on_closed);
    replica->log.durable_async = NULL;
}

/* --- callbacks on the log writer thread --- */

void replica_on_durable(void *context, uint64_t sequence)
{
    struct replica *replica = context;

    atomic_store(&replica->log.durable_sequence, sequence);
    (void)uv_async_send(replica->log.durable_async);
}

void replica_on_log_failed(void *context, const char *message)
{
    (void)context;
    replica_fatal("the Raft log cannot be written: %s", message);
}

void replica_on_log_full(void *context, bool full)
{
    struct replica *replica = context;

    atomic_store(&replica->log.full, full);
    log_write(full ? LOG_ERROR : LOG_INFO, REPLICA_LOG,
              full ? "the disk of the Raft log is full, or this process has too many open files: "
                     "this server refuses writes while it is the leader; free disk space or raise "
                     "the open file limit"
                   : "the Raft log can be written again");
}
