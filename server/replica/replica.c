/* The replica's life cycle and its work in each event loop iteration. This file passes events to
 * the Raft core and acts on the core's updates. */

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/replica/replica_acl.h"
#include "server/replica/replica_agents.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_autopilot.h"
#include "server/replica/replica_bootstrap.h"
#include "server/replica/replica_catch_up.h"
#include "server/replica/replica_cluster.h"
#include "server/replica/replica_compare.h"
#include "server/replica/replica_disk.h"
#include "server/replica/replica_early.h"
#include "server/replica/replica_failure_report.h"
#include "server/replica/replica_feature_level.h"
#include "server/replica/replica_handover.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_membership.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_open.h"
#include "server/replica/replica_operator.h"
#include "server/replica/replica_pace.h"
#include "server/replica/replica_peer_status.h"
#include "server/replica/replica_primary.h"
#include "server/replica/replica_probe.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_rebuild.h"
#include "server/replica/replica_receive.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_snapshot.h"
#include "server/replica/replica_space.h"
#include "server/replica/replica_succession.h"
#include "server/replica/replica_write.h"

static void replica_end_iteration(struct replica *replica);

void replica_fatal(const char *format, ...)
{
    char text[1024];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(text, sizeof(text), format, args);
    va_end(args);
    log_write(LOG_ERROR, REPLICA_LOG, "%s; this server is exiting, the other servers keep running",
              text);
    log_flush();
    _exit(1);
}

uint64_t replica_now_ms(const struct replica *replica)
{
    return uv_now(replica->options.loop) + replica->loop.suspended_ms;
}

static int64_t replica_clock_ns(clockid_t clock)
{
    struct timespec now;

    (void)clock_gettime(clock, &now); /* Cannot fail for the clocks used here. */
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

/* Updates loop.suspended_ms, the time that the machine has spent suspended. libuv's clock
 * (CLOCK_MONOTONIC) does not advance during a suspend, so a resumed leader would otherwise assume
 * that its lease is still valid. CLOCK_BOOTTIME does advance, so the suspended time is the
 * difference between the two clocks. They cannot be read atomically, so we read them in an order
 * that can only underestimate the difference. An overestimate could make a voter wrongly assume
 * that the leader's lease has expired. */
static void replica_note_suspend(struct replica *replica)
{
    const int64_t boottime_ns = replica_clock_ns(CLOCK_BOOTTIME);
    const int64_t ahead_ns = boottime_ns - replica_clock_ns(CLOCK_MONOTONIC);
    const int64_t suspended_ms = (ahead_ns - replica->loop.boottime_ahead_ns) / NS_PER_MS;

    if (suspended_ms > 0 && (uint64_t)suspended_ms > replica->loop.suspended_ms) {
        replica->loop.suspended_ms = (uint64_t)suspended_ms;
    }
}

/* Reads the clock again instead of using libuv's cached time. libuv reads the clock only once per
 * event loop iteration. If the process is paused in the middle of an iteration, the cached time
 * would make an expired lease look valid.
 *
 * A long gap since the previous reading means that the process was paused. Session renewals sent
 * during the pause are still waiting in the sockets, so all session timers are extended by the
 * length of the pause. */
uint64_t replica_clock_ms(struct replica *replica)
{
    uint64_t now_ms;

    uv_update_time(replica->options.loop);
    replica_note_suspend(replica);
    now_ms = replica_now_ms(replica);
    if (replica->loop.seen_ms != 0 &&
        duration_since_ms(replica->loop.seen_ms, now_ms) > REPLICA_PAUSE_MS) {
        log_write(LOG_WARN, REPLICA_LOG, "this server was paused, extending sessions: pause=%llums",
                  (unsigned long long)duration_since_ms(replica->loop.seen_ms, now_ms));
        replica_session_paused(replica, duration_since_ms(replica->loop.seen_ms, now_ms));
        replica_note(replica,
                     &(struct journal_entry){
                         .kind = JOURNAL_NODE_PAUSED,
                         .since_ms = replica_wall_ms(replica, replica->loop.seen_ms),
                         .text[JOURNAL_NODE] = slice_from_text(replica->options.self.name)});
    }
    replica->loop.seen_ms = now_ms;
    return now_ms;
}

uint64_t replica_next_request(struct replica *replica)
{
    return ++replica->last_request;
}

/* --- waking the event loop --- */

static void replica_on_idle(uv_idle_t *idle)
{
    /* There is nothing to do here. The idle handle exists only because, while it is active, the
     * event loop polls without blocking. */
    (void)idle;
}

/* Makes replica_end_iteration run in this event loop iteration or the next. */
void replica_wake(struct replica *replica)
{
    if (!replica->stopping && !uv_is_active((uv_handle_t *)replica->loop.idle)) {
        (void)uv_idle_start(replica->loop.idle, replica_on_idle);
    }
}

static void replica_on_check(uv_check_t *check)
{
    replica_end_iteration(check->data);
}

static void replica_on_timer(uv_timer_t *timer)
{
    replica_wake(timer->data);
}

static void replica_on_durable_async(uv_async_t *async)
{
    struct replica *replica = async->data;
    const struct raft_event event = {.type = RAFT_EVENT_PERSISTED,
                                     .now_ms = replica_clock_ms(replica),
                                     .sequence = atomic_load(&replica->log.durable_sequence)};
    int rc;

    if (event.sequence > 0) {
        /* A leader takes a quick acknowledgement as a reason to hand over. It must learn first if
         * storing those entries has used up this server's space. */
        replica_space_report_change(replica);
        replica_step(replica, &event, &rc);
    }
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
                     "writes are refused until you free disk space or raise the open file limit"
                   : "the Raft log can be written again");
}

bool replica_log_entry(struct replica *replica, raft_index index, struct raft_entry *out)
{
    const int rc = wal_entry(replica->wal, index, out);
    const uint64_t now_ms = replica_now_ms(replica);

    if (rc == WAL_OK) {
        return true;
    }
    if (rc != WAL_EAGAIN) {
        replica_fatal("entry %llu cannot be read from the Raft log: %s", (unsigned long long)index,
                      wal_strerror(rc));
    }
    if (now_ms >= replica->log.next_read_error_ms) {
        replica->log.next_read_error_ms = now_ms + REPLICA_STALL_RETRY_MS;
        log_write(LOG_ERROR, REPLICA_LOG,
                  "entry %llu cannot be read from the Raft log, will retry: %s",
                  (unsigned long long)index, wal_strerror(rc));
    }
    return false;
}

/* --- updates from the Raft core --- */

static void replica_send(struct replica *replica, const struct raft_message *message)
{
    struct buffer *out = &replica->scratch;
    struct raft_message sent = *message;

    assert(message->from == replica->id);
    assert(message->entry_count == 0 || message->type == RAFT_APPEND_REQUEST);
    if (!peers_is_up(replica->peers, sent.to) || !replica_catch_up_sends(replica, message)) {
        return; /* The message would be dropped, so do not read its entries. */
    }
    if (sent.type == RAFT_TIMEOUT_NOW) {
        replica_succession_offered(replica, message);
    }
    buffer_clear(out);
    if (sent.entry_count > MESSAGE_ENTRIES_MAX) {
        /* Sending fewer entries is safe, because the follower acknowledges only those that it
         * receives. */
        sent.entry_count = MESSAGE_ENTRIES_MAX;
    }
    message_put_raft(out, &sent);
    for (size_t i = 0; i < sent.entry_count; i++) {
        struct raft_entry entry;
        const raft_index index = sent.prev_index + 1 + i;

        if (!replica_log_entry(replica, index, &entry)) {
            /* The entry cannot be read now, so drop the message as if the network had lost it. The
             * follower's response to the next heartbeat makes the leader send the entries again. */
            return;
        }
        message_put_entry(out, &entry);
    }
    if (!out->failed) {
        /* The leader repeats an unanswered heartbeat. Entries and votes are too urgent to wait for
         * that, and the announcement of a commit (round 0) is not answered. */
        const bool routine =
            sent.type == RAFT_APPEND_RESPONSE ||
            (sent.type == RAFT_APPEND_REQUEST && sent.entry_count == 0 && sent.round != 0);

        replica_metrics_sent(replica, &sent);
        (void)peers_send_paced(replica->peers, sent.to, MESSAGE_RAFT, buffer_slice(out),
                               replica_pace_due_ns(replica, &sent), routine);
    }
}

const char *replica_server_name(const struct replica *replica, raft_id id, char *out,
                                size_t out_bytes)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    for (size_t i = 0; i < configuration->count; i++) {
        struct replica_server_info info;

        if (configuration->servers[i].id == id &&
            replica_server_info(&configuration->servers[i], &info)) {
            (void)snprintf(out, out_bytes, "%s", info.name);
            return out;
        }
    }
    /* The server is not in our Raft configuration, which is still empty if we have just joined.
     * Look up its name in gossip instead. */
    const struct member *member = replica_member(replica, id);

    if (member == NULL) {
        return "unknown";
    }
    (void)snprintf(out, out_bytes, "%s", member->name);
    return out;
}

void replica_note_leader_changed(struct replica *replica)
{
    replica->leader_changed = true;
    replica_wake(replica);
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
    replica_acl_tick(replica, replica_now_ms(replica));
    replica_journal_tick(replica);
    if (replica->options.on_leader_changed != NULL) {
        replica->options.on_leader_changed(replica->options.context);
    }
}

static void replica_leadership_changed(struct replica *replica, const struct raft_update *update)
{
    const raft_term term = raft_term_now(replica->raft);
    const bool was_leader = replica->role == RAFT_LEADER;
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    assert(term >= replica->term);
    if (update->role == RAFT_LEADER && (!was_leader || term != replica->term)) {
        log_write(LOG_INFO, REPLICA_LOG, "election won, entering leader state: term=%llu",
                  (unsigned long long)term);
        replica_write_elected(replica);
    } else if (was_leader && update->role != RAFT_LEADER) {
        log_write(LOG_WARN, REPLICA_LOG, "left leader state: term=%llu", (unsigned long long)term);
    }
    if (update->role == RAFT_CANDIDATE && replica->role != RAFT_CANDIDATE) {
        log_write(LOG_INFO, REPLICA_LOG, "entering candidate state: term=%llu",
                  (unsigned long long)term);
    }
    if (update->leader != replica->leader && update->leader != 0) {
        log_write(LOG_INFO, "agent.server", "new leader elected: leader=%s term=%llu",
                  replica_server_name(replica, update->leader, name, sizeof(name)),
                  (unsigned long long)term);
    }
    const bool changed =
        update->role != replica->role || update->leader != replica->leader || term != replica->term;

    if (update->role != replica->role) {
        replica_metrics_role(replica, update->role);
    }
    if (update->leader != replica->leader) {
        replica_journal_leader(replica, update->leader);
    }
    replica->role = update->role;
    replica->leader = update->leader;
    replica->term = term;
    if (changed) {
        replica_note_leader_changed(replica);
    }
}

/* Acts on an update from the Raft core. New entries go to the log first, because the outgoing
 * messages read their entries from there. */
void replica_take(struct replica *replica, const struct raft_update *update)
{
    if (update->sequence != 0) {
        const struct wal_write write = {.sequence = update->sequence,
                                        .hard_state_changed = update->hard_state_changed,
                                        .term = update->term,
                                        .vote = update->vote,
                                        .reset_index = update->reset_index,
                                        .reset_term = update->reset_term,
                                        .truncate_from = update->truncate_from,
                                        .entries = update->entries,
                                        .entry_count = update->entry_count,
                                        .corked = true /* do not wake the log writer thread yet; replica_end_iteration does, once per batch */};
        const int rc = wal_write(replica->wal, &write);

        if (rc != WAL_OK) {
            replica_fatal("failed to append to the Raft log: %s", wal_strerror(rc));
        }
    }
    for (size_t i = 0; i < update->message_count; i++) {
        replica_send(replica, &update->messages[i]);
    }
    assert(wal_last_index(replica->wal) == raft_last_index(replica->raft));
    assert(update->commit_index >= replica->apply_index);
    assert(update->apply_index <= update->commit_index);
    if (update->apply_index > replica->apply_index) {
        replica->apply_index = update->apply_index;
    }
    replica->raft_deadline_ms = update->deadline_ms;
    if (update->leadership_changed) {
        replica_leadership_changed(replica, update);
    }
    assert(replica->role == update->role);
    assert(replica->leader == update->leader);
    assert(replica->term == update->term);
    assert((replica->role == RAFT_LEADER) == (replica->leader == replica->id));
    for (size_t i = 0; i < update->read_count; i++) {
        replica_read_on_result(replica, &update->reads[i]);
    }
    if (update->configuration_changed) {
        replica_feature_level_servers_changed(replica);
        replica_bootstrap_dial(replica);
        if (replica->role == RAFT_LEADER) {
            replica_journal_servers_changed(replica);
        }
    }
    if (update->snapshot_from != 0) {
        replica_snapshot_want(replica, update->snapshot_from, update->snapshot_index);
    }
    if (!replica->loop.in_iteration) {
        replica_wake(replica);
    }
}

/* Passes one event to the Raft core and acts on the update. Sets `*rc` to the core's result. An
 * event that fails changes nothing. */
void replica_step(struct replica *replica, const struct raft_event *event, int *rc)
{
    struct raft_update update;

    memset(&update, 0, sizeof(update));
    *rc = raft_step(replica->raft, event, &update);
    if (*rc == RAFT_OK) {
        replica_take(replica, &update);
    } else if (*rc == RAFT_ENOMEM) {
        replica_fatal("out of memory");
    }
}

/* --- work in each event loop iteration --- */

static void replica_tick(struct replica *replica, uint64_t now_ms)
{
    const struct raft_event event = {.type = RAFT_EVENT_TICK, .now_ms = now_ms};
    int rc;

    if (now_ms >= replica->raft_deadline_ms) {
        replica_step(replica, &event, &rc);
    }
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
 * callbacks. */
static void replica_end_iteration(struct replica *replica)
{
    uint64_t now_ms;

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
    now_ms = replica_clock_ms(replica);
    replica_tick(replica, now_ms);
    replica_act_on_leader_changed(replica);
    replica_write_tick(replica);
    replica_read_tick(replica);
    replica_session_tick(replica);
    replica_succession_tick(replica);
    replica_hand_over_probe_check(replica, now_ms);
    const bool sweeps =
        duration_since_ms(replica->loop.last_sweep_ms, now_ms) >= REPLICA_SWEEP_MS ||
        replica_rebuild_needs_sweep(replica);

    if (sweeps) {
        /* These announcements share a packet with the heartbeat or its response. */
        replica_disk_tick(replica, now_ms);
        replica_space_tick(replica, now_ms);
        replica_failure_report_tick(replica, now_ms);
        replica_agents_tick(replica);
        replica_peer_status_tick(replica, now_ms);
    }
    /* Send the queued messages and start the log write before applying entries, so that replication
     * does not wait for the local apply. */
    replica->apply_index = replica_apply_limit(replica);
    replica_pace_send(replica);
    wal_uncork(replica->wal);
    replica_apply(replica);
    if (sweeps) {
        replica->loop.last_sweep_ms = now_ms;
        replica_write_sweep(replica, now_ms);
        replica_read_sweep(replica, now_ms);
        replica_rebuild_sweep(replica);
        replica_compare_sweep(replica, now_ms);
        replica_session_sweep(replica, now_ms);
        replica_bootstrap_consider(replica);
        replica_cluster_tick(replica);
        replica_feature_level_sweep(replica);
        replica_acl_tick(replica, now_ms);
        replica_journal_sweep(replica, now_ms);
        replica_primary_tick(replica, now_ms);
        replica_probe_tick(replica, now_ms);
        replica_early_tick(replica);
        replica_autopilot_tick(replica, now_ms);
        replica_membership_tick(replica, now_ms);
        if (replica->options.on_sweep != NULL) {
            replica->options.on_sweep(replica->options.context);
        }
    }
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
    replica_schedule(replica);
    replica->loop.in_iteration = false;
    if (replica_apply_pending(replica)) {
        replica_wake(replica);
    }
}

/* --- opening --- */

static int replica_open_peers(struct replica *replica, struct errmsg *err)
{
    struct link_identity self = replica->options.self;
    const struct peers_handlers handlers = replica_receive_handlers(replica);

    assert(replica->peers == NULL);
    self.cluster_id = replica->cluster.id;
    self.required_level = (uint8_t)replica->feature_level.cluster;
    const int rc = peers_new(replica->options.loop, replica->options.bind_addr, self.server_port,
                             &self, &handlers, &replica->peers, err);

    if (rc == 0) {
        peers_guard(replica->peers, replica->options.trust);
    }
    return rc;
}

static int replica_open_handles(struct replica *replica, struct errmsg *err)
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

static int replica_on_store_read(void *context)
{
    return replica_apply_flush(context);
}

int replica_open(const struct replica_options *options, struct replica **out, struct errmsg *err)
{
    struct replica *replica = calloc(1, sizeof(*replica));
    int rc = 0;

    if (replica == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    replica->options = *options;
    TAILQ_INIT(&replica->agents.by_age);
    replica_read_init(replica);
    replica_operator_init(replica);
    replica->id = peers_id(&options->self.id);
    replica->loop.boottime_ahead_ns = -replica_clock_ns(CLOCK_MONOTONIC);
    replica->loop.boottime_ahead_ns += replica_clock_ns(CLOCK_BOOTTIME);
    /* Start request numbers at a random value, so that a late response to a previous run of this
     * server cannot match a new request. */
    random_bytes(&replica->last_request, sizeof(replica->last_request));
    replica->entries = calloc(MESSAGE_ENTRIES_MAX, sizeof(*replica->entries));
    replica->files = file_queue_new(options->loop, LOG_WARN, REPLICA_LOG);
    replica_probe_init(replica);
    const bool writes_ready = replica_write_init(replica);
    const bool sessions_ready = replica_session_init(replica) && replica_succession_init(replica);

    if (!writes_ready || !sessions_ready || replica->entries == NULL || replica->files == NULL) {
        rc = errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    if (rc == 0) {
        rc = replica_open_handles(replica, err);
    }
    if (rc == 0) {
        rc = replica_open_parts(replica, err);
    }
    if (rc != 0) {
        replica_free(replica);
        return rc;
    }
    replica_session_replaced(replica);
    store_before_read(replica->store, replica_on_store_read, replica);
    *out = replica;
    return 0;
}

int replica_start(struct replica *replica, struct membership *membership, struct errmsg *err)
{
    const int rc = replica_open_peers(replica, err);

    if (rc != 0) {
        return rc;
    }
    replica->membership = membership;
    replica_primary_start(replica);
    (void)uv_check_start(replica->loop.check, replica_on_check);
    replica_bootstrap_dial(replica);
    replica_bootstrap_consider(replica);
    replica_wake(replica);
    return 0;
}

struct port *replica_port(const struct replica *replica)
{
    return peers_port(replica->peers);
}

struct store *replica_store(const struct replica *replica)
{
    return replica->store;
}

const struct uuid *replica_cluster_id(const struct replica *replica)
{
    return &replica->cluster.id;
}

void replica_set_limits(struct replica *replica, const struct replica_limits *limits)
{
    replica->options.limits = *limits;
}

/* --- closing --- */

void replica_on_closed(uv_handle_t *handle)
{
    free(handle);
}

static void replica_close_handles(struct replica *replica)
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

void replica_stop(struct replica *replica)
{
    if (replica->stopping) {
        return;
    }
    replica->stopping = true;
    /* Failing a request runs its callback, which may submit a new request. Repeat until none is
     * left. */
    do {
        replica_write_stop(replica);
        replica_read_stop(replica);
        replica_session_stop(replica);
        replica_probe_stop(replica);
        replica_primary_stop(replica);
        replica_operator_stop(replica);
    } while (replica_write_pending(replica) || replica_read_pending(replica) ||
             replica_session_pending(replica) || !TAILQ_EMPTY(&replica->operators.requests));
    /* Commit the store's open transaction. If that fails, the next start applies its entries again
     * from the Raft log. */
    (void)replica_apply_flush(replica);
    replica_snapshot_stop(replica);
    while (replica->files != NULL && file_queue_busy(replica->files)) {
        (void)uv_run(replica->options.loop, UV_RUN_ONCE);
    }
    assert(!replica->apply.batch.open);
    peers_free(replica->peers);
    replica->peers = NULL;
    wal_close(replica->wal); /* The log writer thread uses durable_async until this returns. */
    replica->wal = NULL;
    replica_rebuild_stop(replica);
    replica_close_handles(replica);
}

void replica_free(struct replica *replica)
{
    if (replica == NULL) {
        return;
    }
    replica_stop(replica);
    /* No worker thread may outlive the store. */
    assert(replica->worker_job == NULL);
    assert(replica->snapshots.work == NULL);
    file_queue_free(replica->files);
    raft_free(replica->raft);
    replica_snapshot_deinit(replica);
    store_close(replica->store);
    replica_session_deinit(replica);
    replica_succession_deinit(replica);
    replica_failure_report_deinit(replica);
    replica_agents_deinit(replica);
    replica_journal_deinit(replica);
    replica_write_deinit(replica);
    buffer_deinit(&replica->scratch);
    buffer_deinit(&replica->command);
    free(replica->entries);
    free(replica);
}

/* --- status --- */

bool replica_is_leader(const struct replica *replica)
{
    return replica->role == RAFT_LEADER;
}

void replica_leader_address(const struct replica *replica, char *out, size_t out_bytes)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    assert(out_bytes > 0);
    out[0] = 0;
    for (size_t i = 0; i < configuration->count; i++) {
        struct replica_server_info info;

        if (configuration->servers[i].id == replica->leader &&
            replica_server_info(&configuration->servers[i], &info)) {
            (void)snprintf(out, out_bytes, "%s", info.address);
        }
    }
}

size_t replica_peers(const struct replica *replica, struct replica_peer *out, size_t out_max)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    size_t count = 0;

    for (size_t i = 0; i < configuration->count && count < out_max; i++) {
        struct replica_peer *peer = &out[count];
        struct replica_server_info info;

        if (!replica_server_info(&configuration->servers[i], &info)) {
            continue;
        }
        uuid_format(&info.node_id, peer->id);
        (void)snprintf(peer->name, sizeof(peer->name), "%s", info.name);
        (void)snprintf(peer->address, sizeof(peer->address), "%s", info.address);
        peer->voter = configuration->servers[i].voter;
        peer->connected = configuration->servers[i].id == replica->id ||
                          peers_is_up(replica->peers, configuration->servers[i].id);
        peer->leader = configuration->servers[i].id == replica->leader;
        count++;
    }
    return count;
}

void replica_stats(const struct replica *replica, struct replica_stats *out)
{
    out->term = raft_term_now(replica->raft);
    out->commit_index = raft_commit_index(replica->raft);
    out->applied_index = replica->apply.index;
    out->last_index = raft_last_index(replica->raft);
    out->state = replica->role == RAFT_LEADER     ? "Leader"
                 : replica->role == RAFT_FOLLOWER ? "Follower"
                                                  : "Candidate";
}

uint64_t replica_peers_index(const struct replica *replica)
{
    return raft_configuration(replica->raft)->index;
}
