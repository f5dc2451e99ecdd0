/* Handles everything about sessions that depends on time: the leader's TTL timers, renewals on any
 * server, and the removal of old tombstones and lock-delays. */

#include "server/consensus/consensus_session.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_pass.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/primary/consensus_primary_log.h"

#define SESSION_LOG "agent.server.session"

/* --- callbacks from applying commands --- */

static void session_on_created(void *context, const struct session *session)
{
    struct consensus *consensus = context;

    if (consensus_leader_is_ready(consensus) && session->ttl_ms > 0 &&
        session_timers_reset(consensus->sessions.timers, &session->id, session->ttl_ms,
                             consensus_now_ms(consensus)) != STORE_OK) {
        consensus_fatal("out of memory");
    }
}

static void session_on_ended(void *context, const struct uuid *id, struct slice cause)
{
    struct consensus *consensus = context;

    (void)cause;
    session_timers_remove(consensus->sessions.timers, id);
}

/* Logs the end of a session. May be called from any thread. */
static void session_on_end_record(const struct uuid *id, const struct command_session_end *was)
{
    const bool routine =
        was->keys.size == 0 && slice_starts_with(was->cause, SLICE_LITERAL("destroyed"));

    log_write(routine ? LOG_DEBUG : LOG_INFO, SESSION_LOG,
              "session ended: id=%s cause=\"%.*s\" node=%.*s keys=\"%.*s\" name=\"%.*s\"",
              uuid_text(id).text, (int)was->cause.size, was->cause.data, (int)was->node.size,
              was->node.data, (int)was->keys.size, was->keys.data, (int)was->name.size,
              was->name.data);
}

const struct command_observer consensus_observer_template = {
    .session_created = session_on_created,
    .session_ended = session_on_ended,
    .session_end_recorded = session_on_end_record,
    .primary_changed = consensus_primary_report};

/* --- starting the timers --- */

/* Sets the timer of a session that has expired. The session cannot be renewed until the entry at
 * `ending_index` has been applied. */
static void session_set_ending(struct session_timers *timers, const struct uuid *id,
                               uint64_t due_ms, raft_index ending_index)
{
    if (session_timers_retry(timers, id, due_ms) != STORE_OK) {
        consensus_fatal("out of memory");
    }
    session_timers_find(timers, id)->ending_index = ending_index;
}

/* Adds a timer with the full TTL for `session` to `timers`. This leader does not know when the
 * session was last renewed, by an earlier leader or in the cluster that a snapshot comes from. A
 * session whose end this leader has already proposed keeps its timer. */
static void session_load_timer(struct consensus *consensus, struct session_timers *timers,
                               const struct session *session)
{
    const struct session_timer *old = session_timers_find(consensus->sessions.timers, &session->id);

    if (consensus_leader_is_ready(consensus) && old != NULL &&
        old->ending_index > consensus->apply.index) {
        session_set_ending(timers, &session->id, old->due_ms, old->ending_index);
        return;
    }
    if (session_timers_reset(timers, &session->id, session->ttl_ms, consensus_now_ms(consensus)) !=
        STORE_OK) {
        consensus_fatal("out of memory");
    }
    session_timers_find(timers, &session->id)->provisional = true;
}

/* Replaces the timers by one for each session in the store that has a TTL. Returns false, and
 * changes nothing, if the store cannot be read. */
static bool session_load_timers(struct consensus *consensus)
{
    struct session_timers *timers;
    struct session_scan scan;
    struct session session;
    struct store_txn txn;

    assert(consensus->role == RAFT_LEADER);
    if (session_timers_new(&timers) != STORE_OK) {
        consensus_fatal("out of memory");
    }
    store_read_begin(consensus->store, &txn);
    session_scan_begin(&scan, &txn);
    while (session_scan_next(&scan, &session)) {
        if (session.ttl_ms > 0) {
            session_load_timer(consensus, timers, &session);
        }
    }
    session_scan_end(&scan);
    const bool complete = store_read_end(&txn) == STORE_OK;

    if (complete) {
        session_timers_swap(consensus->sessions.timers, timers);
    }
    session_timers_free(timers);
    return complete;
}

/* Starts the timers once a new leader has applied an entry of its own term, and again after a
 * restore. If the store cannot be read, the next call tries again. */
static void session_start_timers(struct consensus *consensus)
{
    if (consensus->role != RAFT_LEADER ||
        (consensus_leader_is_ready(consensus) && !consensus->sessions.outdated) ||
        raft_term_at(consensus->raft, consensus->apply.index) != consensus->term ||
        !session_load_timers(consensus)) {
        return;
    }
    consensus->sessions.timers_term = consensus->term;
    consensus->sessions.outdated = false;
    /* The timers have just started, so an earlier hold must not extend them. */
    consensus->sessions.held_ms = 0;
    log_write(LOG_DEBUG, SESSION_LOG, "timers started: count=%zu",
              session_timers_count(consensus->sessions.timers));
    consensus_succession_resume(consensus);
}

/* --- expiry --- */

struct session_expiry {
    struct consensus *consensus;
    struct uuid id;
    raft_term term;          /* the term in which the timer expired */
    uint64_t start_ns;       /* uv_hrtime at the start, for metrics */
    raft_index ending_index; /* the timer's ending_index before this attempt */
};

/* The ending_index of a timer whose session's destruction has been proposed and has no outcome
 * yet. */
#define SESSION_EXPIRY_PENDING UINT64_MAX

static void session_on_expiry_done(void *context, enum consensus_error error,
                                   const struct command_result *result)
{
    struct session_expiry *expiry = context;
    struct consensus *consensus = expiry->consensus;
    struct session_timers *timers = consensus->sessions.timers;
    const struct session_timer *timer = session_timers_find(timers, &expiry->id);
    /* A timer of a later term has nothing to do with this expiry. */
    const bool pending = expiry->term == consensus->sessions.timers_term && timer != NULL &&
                         timer->ending_index == SESSION_EXPIRY_PENDING;

    (void)result;
    if (error == CONSENSUS_OK) {
        metrics_time_ns(consensus->options.metrics, METRIC_SESSION_TTL_INVALIDATE,
                        uv_hrtime() - expiry->start_ns);
    }
    if (pending && error == CONSENSUS_OK) {
        session_timers_remove(timers, &expiry->id); /* The session was already gone. */
    } else if (pending) {
        /* A command that has timed out may still be in the log, and may be committed later. One
         * that was refused during a disk stall is not, so its session can still be renewed. */
        const bool refused = error == CONSENSUS_EDISK || error == CONSENSUS_EQUORUMDISK;

        session_set_ending(timers, &expiry->id,
                           consensus_now_ms(consensus) + CONSENSUS_STALL_RETRY_MS,
                           refused ? expiry->ending_index : raft_last_index(consensus->raft));
    }
    assert(consensus->sessions.expiries > 0);
    consensus->sessions.expiries--;
    free(expiry);
}

/* Stops the timers while the next entry cannot be applied, because the store is full or a worker
 * thread writes to it. Like a pause of the process, this extends the sessions only if it lasts
 * longer than CONSENSUS_PAUSE_MS. Otherwise a series of slow commands would keep every session
 * alive. */
static void session_hold(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_sessions *sessions = &consensus->sessions;
    const bool waits = consensus->apply.stalled || consensus->apply.held;

    assert(consensus_leader_is_ready(consensus));
    if (sessions->held_ms != 0 && (!waits || consensus->apply.index > sessions->held_index)) {
        const uint64_t waited_ms = duration_since_ms(sessions->held_ms, now_ms);

        if (waited_ms > CONSENSUS_PAUSE_MS) {
            session_timers_extend(sessions->timers, waited_ms);
        }
        sessions->held_ms = 0;
    }
    if (waits && sessions->held_ms == 0) {
        sessions->held_ms = now_ms;
        sessions->held_index = consensus->apply.index;
    }
}

uint64_t consensus_session_time_ms(const struct consensus *consensus, uint64_t now_ms)
{
    if (consensus->sessions.held_ms != 0) {
        return consensus->sessions.held_ms;
    }
    return now_ms;
}

/* Returns the details that the journal records about an expired session. `last` is the session's
 * last renewal, or NULL if this leader has received none. The result points into `last`. */
static struct journal_entry session_journal_origin(const struct consensus *consensus,
                                                   const struct session_renewal *last)
{
    struct journal_entry origin = {0};

    if (last != NULL) {
        /* `sender` identifies the client that last renewed the session. If it is empty, decoding
         * fails and the journal entry simply names no client. */
        (void)journal_decode(slice_from(last->sender, last->size), &origin);
        origin.since_ms = consensus_wall_ms(consensus, last->at_ms);
    }
    origin.cause = JOURNAL_TTL_EXPIRED;
    return origin;
}

/* Proposes the destruction of the sessions that have expired. `now_ms` is the time at the start of
 * consensus_end_iteration, and the clock is deliberately not read again. If the process was paused
 * since then, a new reading would expire sessions whose renewals are still waiting in the sockets.
 * The next consensus_end_iteration detects the pause and extends the timers first. */
void consensus_session_expire(struct consensus *consensus, uint64_t now_ms)
{
    assert(consensus->loop.in_iteration);
    assert(consensus->sessions.expiries <= CONSENSUS_EXPIRIES_MAX);
    if (!consensus_leader_is_ready(consensus) || consensus->sessions.outdated) {
        return;
    }
    session_hold(consensus, now_ms);
    const uint64_t reached_ms = consensus_session_time_ms(consensus, now_ms);

    while (consensus->sessions.expiries < CONSENSUS_EXPIRIES_MAX &&
           session_timers_next_ms(consensus->sessions.timers) <= reached_ms) {
        const struct session_timer *timer = session_timers_first(consensus->sessions.timers);
        const struct journal_entry origin = session_journal_origin(consensus, timer->renewal);
        struct session_expiry *expiry = malloc(sizeof(*expiry));

        buffer_clear(&consensus->command);
        command_encode_session_destroy(&consensus->command, &timer->id,
                                       SLICE_LITERAL("ttl expired"));
        if (expiry == NULL || consensus->command.failed) {
            consensus_fatal("out of memory");
        }
        *expiry = (struct session_expiry){.consensus = consensus,
                                          .id = timer->id,
                                          .term = consensus->term,
                                          .start_ns = uv_hrtime(),
                                          .ending_index = timer->ending_index};
        consensus->sessions.expiries++;
        session_set_ending(consensus->sessions.timers, &expiry->id, UINT64_MAX,
                           SESSION_EXPIRY_PENDING);
        consensus_propose_journaled(consensus, buffer_slice(&consensus->command), &origin,
                                    session_on_expiry_done, expiry);
    }
}

uint64_t consensus_session_next_ms(const struct consensus *consensus)
{
    if (!consensus_leader_is_ready(consensus) || consensus->sessions.outdated ||
        consensus->sessions.held_ms != 0 ||
        consensus->sessions.expiries >= CONSENSUS_EXPIRIES_MAX) {
        return UINT64_MAX;
    }
    return session_timers_next_ms(consensus->sessions.timers);
}

/* --- reaping tombstones and lock-delays --- */

static void session_on_reap_done(void *context, enum consensus_error error,
                                 const struct command_result *result)
{
    (void)context;
    (void)result;
    if (error != CONSENSUS_OK) {
        log_write(LOG_DEBUG, SESSION_LOG, "failed to reap tombstones, will retry: %s",
                  consensus_strerror(error));
    }
}

static bool session_needs_reaping(struct consensus *consensus)
{
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    const bool needed = store_table_count(&txn, STORE_TOMBSTONE) > 0 ||
                        store_table_count(&txn, STORE_LOCK_DELAY) > 0 ||
                        store_table_count(&txn, STORE_STAGED) > 0;

    return store_read_end(&txn) == STORE_OK && needed;
}

/* Every 30 seconds, each server records its applied index. The leader then proposes to reap the
 * tombstones up to the index that it recorded 15 minutes ago, even if it was a follower then. */
void consensus_session_reap(struct consensus *consensus)
{
    const uint64_t now_ms = consensus_now_ms(consensus);
    raft_index index = 0;

    if (now_ms < consensus->sessions.reap_next_ms) {
        return;
    }
    consensus->sessions.reap_next_ms = now_ms + CONSENSUS_REAP_MS;
    if (consensus->sessions.reap_mark_count == CONSENSUS_REAP_MARKS) {
        index = consensus->sessions.reap_marks[0];
        memmove(consensus->sessions.reap_marks, consensus->sessions.reap_marks + 1,
                (CONSENSUS_REAP_MARKS - 1) * sizeof(consensus->sessions.reap_marks[0]));
        consensus->sessions.reap_mark_count--;
    }
    assert(consensus->sessions.reap_mark_count < CONSENSUS_REAP_MARKS);
    consensus->sessions.reap_marks[consensus->sessions.reap_mark_count++] = consensus->apply.index;
    if (consensus->role != RAFT_LEADER || !session_needs_reaping(consensus)) {
        return;
    }
    buffer_clear(&consensus->command);
    command_encode_reap(&consensus->command, index);
    if (!consensus->command.failed) {
        consensus_propose(consensus, buffer_slice(&consensus->command), session_on_reap_done, NULL);
    }
}

/* --- renewals on the leader --- */

enum session_renewal_result {
    SESSION_RENEWED,
    SESSION_MISSING,
    /* The session may still exist. It must not be reported as ended, because the client would
     * abandon a live session. */
    SESSION_UNDECIDED,
};

/* Restarts the timer of a session that has a TTL. Returns false if that is not possible yet. Either
 * the timers have not started, or the TTL has expired and the session's destruction may still be
 * committed. */
static bool session_renew_timer(struct consensus *consensus, const struct uuid *id, uint64_t ttl_ms,
                                struct slice sender)
{
    struct session_timers *timers = consensus->sessions.timers;
    const struct session_timer *timer = session_timers_find(timers, id);
    const uint64_t now_ms = consensus_now_ms(consensus);

    /* Every acknowledged renewal must reach a running timer. Otherwise the timer that the previous
     * leader passed on would replace it. */
    if (!consensus_leader_is_ready(consensus) || timer == NULL ||
        timer->ending_index > consensus->apply.index) {
        return false;
    }
    if (session_timers_reset(timers, id, ttl_ms, now_ms) != STORE_OK) {
        consensus_fatal("out of memory");
    }
    session_timers_renewed(timers, id, now_ms, consensus->apply.index, sender);
    return true;
}

/* Restarts the session's timer, if it has one. The store must be up to date. */
static enum session_renewal_result session_touch(struct consensus *consensus, const struct uuid *id,
                                                 struct slice sender)
{
    struct session session;
    struct store_txn txn;

    assert(consensus->role == RAFT_LEADER); /* Only the leader has timers. */
    store_read_begin(consensus->store, &txn);
    const bool found = session_find(&txn, id, &session);

    if (store_read_end(&txn) != STORE_OK) {
        return SESSION_UNDECIDED;
    }
    if (!found) {
        return SESSION_MISSING;
    }
    if (session.ttl_ms > 0 && !session_renew_timer(consensus, id, session.ttl_ms, sender)) {
        return SESSION_UNDECIDED;
    }
    return SESSION_RENEWED;
}

/* Restarts the timer as soon as a renewal arrives, if the renewal has to wait for entries to be
 * applied. The session must not expire during that wait. */
static void session_touch_early(struct consensus *consensus, const struct uuid *id,
                                struct slice sender)
{
    if (consensus->apply.index < consensus->apply_index) {
        /* Only the second session_touch, after the wait, decides on the response. */
        (void)session_touch(consensus, id, sender);
    }
}

static void session_respond_remote(struct consensus *consensus,
                                   const struct consensus_remote_renewal *remote,
                                   enum message_status status, bool found)
{
    const struct message_response response = {.request = remote->request,
                                              .status = status,
                                              .error = SLICE_EMPTY,
                                              .index = consensus->apply.index,
                                              .found = found};

    assert(remote->from != 0);
    assert(status == MESSAGE_OK || !found);
    assert(status != MESSAGE_OK || consensus->role == RAFT_LEADER);
    buffer_clear(&consensus->scratch);
    message_put_response(&consensus->scratch, &response);
    (void)peers_send(consensus->peers, remote->from, MESSAGE_RENEWED,
                     /* If the response is lost, the follower repeats its request. */
                     buffer_slice(&consensus->scratch));
}

static void session_on_remote_read(void *context, enum consensus_error error,
                                   const struct consensus_freshness *freshness)
{
    struct consensus_remote_renewal *remote = context;
    struct consensus *consensus = remote->consensus;
    enum session_renewal_result result = SESSION_UNDECIDED;

    (void)freshness;
    assert(remote->read.state == READ_DONE); /* The read is freed with the renewal. */
    assert(CONSENSUS_IS_LISTED(remote));
    TAILQ_REMOVE(&consensus->sessions.remote_renewals, remote, entry);
    if (error == CONSENSUS_OK && consensus->role == RAFT_LEADER) {
        result =
            session_touch(consensus, &remote->id, slice_from(remote->sender, remote->sender_size));
    }
    if (result == SESSION_UNDECIDED) {
        /* Respond with MESSAGE_NOT_LEADER whatever the failure was, because that status makes the
         * follower resend the renewal. */
        session_respond_remote(consensus, remote, MESSAGE_NOT_LEADER, false);
    } else {
        session_respond_remote(consensus, remote, MESSAGE_OK, result == SESSION_RENEWED);
    }
    free(remote);
}

void consensus_on_renew(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct slice sender;
    struct uuid id;
    uint64_t request;

    if (!message_get_renew(payload, &request, &id, &sender)) {
        log_write(LOG_WARN, SESSION_LOG, "dropped a malformed renewal");
        return;
    }
    struct consensus_remote_renewal *remote = malloc(sizeof(*remote) + sender.size);

    if (remote == NULL) {
        return; /* The follower will resend the renewal. */
    }
    *remote = (struct consensus_remote_renewal){.consensus = consensus,
                                                .from = from,
                                                .request = request,
                                                .id = id,
                                                .sender_size = sender.size};
    memcpy(remote->sender, sender.data, sender.size);
    if (consensus->role != RAFT_LEADER) {
        session_respond_remote(consensus, remote, MESSAGE_NOT_LEADER, false);
        free(remote);
        return;
    }
    TAILQ_INSERT_TAIL(&consensus->sessions.remote_renewals, remote, entry);
    session_touch_early(consensus, &id, sender);
    /* A renewal needs the same guarantees as a read: this server must still be the leader and must
     * have applied every committed entry that could end the session. */
    consensus_read_within(consensus, &remote->read, CONSENSUS_DEFAULT,
                          (struct read_set){.session = &remote->id}, session_on_remote_read,
                          remote);
}

/* --- renewals from local clients --- */

bool consensus_session_pending(const struct consensus *consensus)
{
    return !TAILQ_EMPTY(&consensus->sessions.renewals);
}

void consensus_session_renew(struct consensus *consensus, const struct uuid *id,
                             const struct journal_entry *sender, consensus_renew_done done,
                             void *context)
{
    struct consensus_renewal *renewal = calloc(1, sizeof(*renewal));

    if (renewal != NULL) {
        consensus_journal_renewal(consensus, sender, &renewal->sender);
    }
    if (renewal == NULL || renewal->sender.failed) {
        consensus_fatal("out of memory");
    }
    renewal->id = *id;
    renewal->done = done;
    renewal->context = context;
    renewal->start_ms = consensus_now_ms(consensus);
    renewal->start_ns = uv_hrtime();
    renewal->state = READ_QUEUED;
    TAILQ_INSERT_TAIL(&consensus->sessions.renewals, renewal, entry);
    consensus_wake(consensus);
}

bool consensus_session_cancel(struct consensus *consensus, const void *context)
{
    struct consensus_renewal *renewal;

    TAILQ_FOREACH(renewal, &consensus->sessions.renewals, entry)
    {
        if (renewal->context == context) {
            TAILQ_REMOVE(&consensus->sessions.renewals, renewal, entry);
            buffer_deinit(&renewal->sender);
            free(renewal);
            return true;
        }
    }
    return false;
}

static void session_finish(struct consensus *consensus, struct consensus_renewal *renewal,
                           enum consensus_error error)
{
    assert(CONSENSUS_IS_LISTED(renewal));
    assert(renewal->state != READ_DONE);
    assert(error != CONSENSUS_OK || renewal->state == READ_WAITING);
    TAILQ_REMOVE(&consensus->sessions.renewals, renewal, entry);
    metrics_time_ns(consensus->options.metrics, METRIC_SESSION_RENEW,
                    uv_hrtime() - renewal->start_ns);
    renewal->done(renewal->context, error, renewal->found);
    buffer_deinit(&renewal->sender);
    free(renewal);
}

/* Returns whether the session is in the local store. */
static bool session_is_here(struct consensus *consensus, const struct uuid *id)
{
    struct session session;
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    const bool here = session_find(&txn, id, &session);

    return store_read_end(&txn) == STORE_OK && here;
}

void consensus_on_renewed(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_response response;

    (void)from;
    if (!message_get_response(payload, &response)) {
        log_write(LOG_WARN, SESSION_LOG, "dropped a malformed response to a session renewal");
        return;
    }
    for (struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state != READ_WAITING && renewal->request != 0 &&
            renewal->request == response.request) {
            if (response.status == MESSAGE_OK) {
                renewal->state = READ_WAITING;
                renewal->found = response.found;
                /* A follower normally waits until it has applied the index that the leader
                 * returned. But the response to the client needs only the session's record, which
                 * never changes. If the local store already has the record, skip the wait by using
                 * index 0. A server with a full disk might not reach the leader's index for
                 * hours. */
                renewal->index = session_is_here(consensus, &renewal->id) ? 0 : response.index;
            } else {
                /* The leader did not renew the session. consensus_session_sweep resends the renewal
                 * after CONSENSUS_RESEND_MS. */
                renewal->sent_ms = consensus_now_ms(consensus);
            }
            return;
        }
    }
}

static void session_on_local_read(void *context, enum consensus_error error,
                                  const struct consensus_freshness *freshness)
{
    struct consensus_remote_renewal *local = context;
    struct consensus *consensus = local->consensus;

    (void)freshness;
    assert(local->from == 0);
    assert(local->read.state == READ_DONE); /* The read is freed with the renewal. */
    assert(CONSENSUS_IS_LISTED(local));
    TAILQ_REMOVE(&consensus->sessions.remote_renewals, local, entry);
    for (struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state != READ_SENT || renewal->request != local->request) {
            continue;
        }
        enum session_renewal_result result = SESSION_UNDECIDED;

        if (error == CONSENSUS_OK && consensus->role == RAFT_LEADER) {
            result = session_touch(consensus, &renewal->id, buffer_slice(&renewal->sender));
        }
        if (result == SESSION_UNDECIDED) {
            /* The renewal is retried after the next periodic timeout check. */
            renewal->state = READ_QUEUED;
        } else {
            renewal->found = result == SESSION_RENEWED;
            renewal->index = consensus->apply.index;
            renewal->state = READ_WAITING;
            consensus_wake(consensus);
        }
        break;
    }
    free(local);
}

/* Starts a local client's renewal on the leader. Like a read, the renewal first waits until the
 * leadership is confirmed and the store is up to date. */
static void session_renew_locally(struct consensus *consensus, struct consensus_renewal *renewal)
{
    struct consensus_remote_renewal *local = calloc(1, sizeof(*local));

    assert(consensus->role == RAFT_LEADER);
    assert(renewal->state == READ_QUEUED);
    if (local == NULL) {
        consensus_fatal("out of memory");
    }
    local->consensus = consensus;
    local->id = renewal->id;
    local->request = consensus_next_request(consensus);
    renewal->request = local->request;
    renewal->state = READ_SENT;
    TAILQ_INSERT_TAIL(&consensus->sessions.remote_renewals, local, entry);
    session_touch_early(consensus, &renewal->id, buffer_slice(&renewal->sender));
    consensus_read_within(consensus, &local->read, CONSENSUS_DEFAULT,
                          (struct read_set){.session = &local->id}, session_on_local_read, local);
}

static void session_renew_on_leader(struct consensus *consensus, struct consensus_renewal *renewal)
{
    assert(consensus->leader != consensus->id);
    assert(renewal->state == READ_QUEUED);
    if (consensus->leader == 0 || !peers_is_up(consensus->peers, consensus->leader)) {
        return;
    }
    /* A repeated renewal keeps its number, because the first response may merely be late. */
    if (renewal->request == 0) {
        renewal->request = consensus_next_request(consensus);
    }
    buffer_clear(&consensus->scratch);
    message_put_renew(&consensus->scratch, renewal->request, &renewal->id,
                      buffer_slice(&renewal->sender));
    if (peers_send(consensus->peers, consensus->leader, MESSAGE_RENEW,
                   buffer_slice(&consensus->scratch))) {
        renewal->state = READ_SENT;
        renewal->sent_ms = consensus_now_ms(consensus);
    }
}

void consensus_session_tick(struct consensus *consensus)
{
    for (struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state != READ_QUEUED) {
            continue;
        }
        if (consensus->role == RAFT_LEADER) {
            session_renew_locally(consensus, renewal);
        } else {
            session_renew_on_leader(consensus, renewal);
        }
    }
}

/* Called after applying entries. Starts the timers once a new leader has applied an entry of its
 * own term, and completes the renewals whose index has been applied. */
void consensus_session_applied(struct consensus *consensus)
{
    struct consensus_renewal *next;

    session_start_timers(consensus);
    for (struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);
         renewal != NULL; renewal = next) {
        next = TAILQ_NEXT(renewal, entry);
        if (renewal->state == READ_WAITING && renewal->index <= consensus->apply.index) {
            session_finish(consensus, renewal, CONSENSUS_OK);
        }
    }
}

void consensus_session_leader_changed(struct consensus *consensus)
{
    if (!consensus_leader_is_ready(consensus)) {
        if (consensus->sessions.timers_term == consensus->term) {
            /* This server may resume its term. The timers then restart as after an election, but a
             * session whose end is in the log must not be renewed. */
            consensus->sessions.outdated = true;
        } else {
            session_timers_clear(consensus->sessions.timers);
            consensus->sessions.timers_term = 0;
        }
        /* An expiry is valid only in its own term. The next leader may renew the session. */
        consensus_write_withdraw(consensus, session_on_expiry_done);
    }
    for (struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state == READ_SENT) {
            renewal->state = READ_QUEUED; /* A renewal is safe to repeat. */
        }
        renewal->request = 0;
    }
}

void consensus_session_sweep(struct consensus *consensus, uint64_t now_ms)
{
    const uint64_t hold_ms = consensus->options.rpc_hold_timeout_ms;
    struct consensus_renewal *next;

    for (struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);
         renewal != NULL; renewal = next) {
        next = TAILQ_NEXT(renewal, entry);
        if (consensus_pass_waited_ms(consensus, renewal->start_ms, now_ms) >= hold_ms) {
            consensus_journal_refused(consensus);
            session_finish(consensus, renewal, CONSENSUS_ENOLEADER);
        } else if (renewal->state == READ_SENT && consensus->role != RAFT_LEADER &&
                   duration_since_ms(renewal->sent_ms, now_ms) >= CONSENSUS_RESEND_MS) {
            renewal->state = READ_QUEUED;
        }
    }
    if (!TAILQ_EMPTY(&consensus->sessions.renewals)) {
        consensus_wake(consensus);
    }
}

void consensus_session_stop(struct consensus *consensus)
{
    assert(consensus->stopping);
    while (!TAILQ_EMPTY(&consensus->sessions.renewals)) {
        struct consensus_renewal *renewal = TAILQ_FIRST(&consensus->sessions.renewals);

        TAILQ_REMOVE(&consensus->sessions.renewals, renewal, entry);
        renewal->done(renewal->context, CONSENSUS_ESTOPPED, false);
        buffer_deinit(&renewal->sender);
        free(renewal);
    }
    /* Each of these renewals waits for a read, and consensus_read_stop has ended all reads. */
    assert(TAILQ_EMPTY(&consensus->sessions.remote_renewals));
}

bool consensus_session_init(struct consensus *consensus)
{
    TAILQ_INIT(&consensus->sessions.renewals);
    TAILQ_INIT(&consensus->sessions.remote_renewals);
    return session_timers_new(&consensus->sessions.timers) == STORE_OK;
}

void consensus_session_deinit(struct consensus *consensus)
{
    session_timers_free(consensus->sessions.timers);
}

void consensus_session_paused(struct consensus *consensus, uint64_t pause_ms)
{
    session_timers_extend(consensus->sessions.timers, pause_ms);
    if (consensus->sessions.held_ms != 0) {
        consensus->sessions.held_ms += pause_ms; /* session_hold must not add the pause again. */
    }
}

void consensus_session_replaced(struct consensus *consensus)
{
    consensus->sessions.replaced_index = consensus->apply.index;
    consensus->sessions.outdated = true;
    if (consensus_leader_is_ready(consensus)) {
        session_start_timers(consensus);
    }
}
