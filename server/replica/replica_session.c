/* Handles everything about sessions that depends on time: the leader's TTL timers, renewals on any
 * server, and the removal of old tombstones and lock-delays. */

#include "server/replica/replica_session.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/primary/replica_early.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_succession.h"

#define SESSION_LOG "agent.server.session"

static bool session_timers_run(const struct replica *replica)
{
    return replica->role == RAFT_LEADER && replica->sessions.timers_term == replica->term;
}

/* --- callbacks from applying commands --- */

static void session_on_created(void *context, const struct session *session)
{
    struct replica *replica = context;

    if (session_timers_run(replica) && session->ttl_ms > 0 &&
        session_timers_reset(replica->sessions.timers, &session->id, session->ttl_ms,
                             replica_now_ms(replica)) != STORE_OK) {
        replica_fatal("out of memory");
    }
}

static void session_on_ended(void *context, const struct uuid *id, struct slice cause)
{
    struct replica *replica = context;

    (void)cause;
    session_timers_remove(replica->sessions.timers, id);
}

/* Logs the end of a session. May be called from any thread. */
static void session_on_end_record(const struct uuid *id, const struct command_session_end *was)
{
    const bool routine =
        was->keys.size == 0 && slice_starts_with(was->cause, SLICE_LITERAL("destroyed"));
    char text[UUID_TEXT_BYTES + 1];

    uuid_format(id, text);
    log_write(routine ? LOG_DEBUG : LOG_INFO, SESSION_LOG,
              "session ended: id=%s cause=\"%.*s\" node=%.*s keys=\"%.*s\" name=\"%.*s\"", text,
              (int)was->cause.size, was->cause.data, (int)was->node.size, was->node.data,
              (int)was->keys.size, was->keys.data, (int)was->name.size, was->name.data);
}

const struct command_observer replica_observer_template = {
    .session_created = session_on_created,
    .session_ended = session_on_ended,
    .session_end_recorded = session_on_end_record,
    .primary_changed = replica_primary_report};

/* --- starting the timers --- */

/* Sets the timer of a session that has expired. The session cannot be renewed until the entry at
 * `ending_index` has been applied. */
static void session_set_ending(struct session_timers *timers, const struct uuid *id,
                               uint64_t due_ms, raft_index ending_index)
{
    if (session_timers_retry(timers, id, due_ms) != STORE_OK) {
        replica_fatal("out of memory");
    }
    session_timers_find(timers, id)->ending_index = ending_index;
}

/* Adds a timer with the full TTL for `session` to `timers`. This leader does not know when the
 * session was last renewed, by an earlier leader or in the cluster that a snapshot comes from. A
 * session whose end this leader has already proposed keeps its timer. */
static void session_load_timer(struct replica *replica, struct session_timers *timers,
                               const struct session *session)
{
    const struct session_timer *old = session_timers_find(replica->sessions.timers, &session->id);

    if (session_timers_run(replica) && old != NULL && old->ending_index > replica->apply.index) {
        session_set_ending(timers, &session->id, old->due_ms, old->ending_index);
        return;
    }
    if (session_timers_reset(timers, &session->id, session->ttl_ms, replica_now_ms(replica)) !=
        STORE_OK) {
        replica_fatal("out of memory");
    }
    session_timers_find(timers, &session->id)->provisional = true;
}

/* Replaces the timers by one for each session in the store that has a TTL. Returns false, and
 * changes nothing, if the store cannot be read. */
static bool session_load_timers(struct replica *replica)
{
    struct session_timers *timers;
    struct session_scan scan;
    struct session session;
    struct store_txn txn;

    assert(replica->role == RAFT_LEADER);
    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    if (session_timers_new(&timers) != STORE_OK) {
        replica_fatal("out of memory");
    }
    int rc = session_scan_begin(&scan, &txn);

    if (rc == STORE_OK) {
        while ((rc = session_scan_next(&scan, &session)) == STORE_OK) {
            if (session.ttl_ms > 0) {
                session_load_timer(replica, timers, &session);
            }
        }
        session_scan_end(&scan);
    }
    store_read_end(&txn);
    if (rc == STORE_ENOTFOUND) {
        session_timers_swap(replica->sessions.timers, timers);
    }
    session_timers_free(timers);
    return rc == STORE_ENOTFOUND;
}

/* Starts the timers once a new leader has applied an entry of its own term, and again after a
 * restore. If the store cannot be read, the next call tries again. */
static void session_start_timers(struct replica *replica)
{
    if (replica->role != RAFT_LEADER ||
        (session_timers_run(replica) && !replica->sessions.outdated) ||
        raft_term_at(replica->raft, replica->apply.index) != replica->term ||
        !session_load_timers(replica)) {
        return;
    }
    replica->sessions.timers_term = replica->term;
    replica->sessions.outdated = false;
    /* The timers have just started, so an earlier hold must not extend them. */
    replica->sessions.held_ms = 0;
    log_write(LOG_DEBUG, SESSION_LOG, "timers started: count=%zu",
              session_timers_count(replica->sessions.timers));
    replica_succession_resume(replica);
}

/* --- expiry --- */

struct session_expiry {
    struct replica *replica;
    struct uuid id;
    raft_term term;          /* the term in which the timer expired */
    uint64_t start_ns;       /* uv_hrtime at the start, for metrics */
    raft_index ending_index; /* the timer's ending_index before this attempt */
};

/* The ending_index of a timer whose session's destruction has been proposed and has no outcome
 * yet. */
#define SESSION_EXPIRY_PENDING UINT64_MAX

static void session_on_expiry_done(void *context, enum replica_error error,
                                   const struct command_result *result)
{
    struct session_expiry *expiry = context;
    struct replica *replica = expiry->replica;
    struct session_timers *timers = replica->sessions.timers;
    const struct session_timer *timer = session_timers_find(timers, &expiry->id);
    /* A timer of a later term has nothing to do with this expiry. */
    const bool pending = expiry->term == replica->sessions.timers_term && timer != NULL &&
                         timer->ending_index == SESSION_EXPIRY_PENDING;

    (void)result;
    if (error == REPLICA_OK) {
        metrics_time_ns(replica->options.metrics, METRIC_SESSION_TTL_INVALIDATE,
                        uv_hrtime() - expiry->start_ns);
    }
    if (pending && error == REPLICA_OK) {
        session_timers_remove(timers, &expiry->id); /* The session was already gone. */
    } else if (pending) {
        /* A command that has timed out may still be in the log, and may be committed later. One
         * that was refused during a disk stall is not, so its session can still be renewed. */
        const bool refused = error == REPLICA_EDISK || error == REPLICA_EQUORUMDISK;

        session_set_ending(timers, &expiry->id, replica_now_ms(replica) + REPLICA_STALL_RETRY_MS,
                           refused ? expiry->ending_index : raft_last_index(replica->raft));
    }
    assert(replica->sessions.expiries > 0);
    replica->sessions.expiries--;
    free(expiry);
}

/* Stops the timers while the next entry cannot be applied, because the store is full or a worker
 * thread writes to it. Like a pause of the process, this extends the sessions only if it lasts
 * longer than REPLICA_PAUSE_MS. Otherwise a series of slow commands would keep every session alive.
 * Returns the time that the timers have reached. */
static uint64_t session_hold(struct replica *replica, uint64_t now_ms)
{
    struct replica_sessions *sessions = &replica->sessions;
    const bool waits = replica->apply.stalled || replica->apply.held;

    assert(session_timers_run(replica));
    if (sessions->held_ms != 0 && (!waits || replica->apply.index > sessions->held_index)) {
        const uint64_t waited_ms = duration_since_ms(sessions->held_ms, now_ms);

        if (waited_ms > REPLICA_PAUSE_MS) {
            session_timers_extend(sessions->timers, waited_ms);
        }
        sessions->held_ms = 0;
    }
    if (waits && sessions->held_ms == 0) {
        sessions->held_ms = now_ms;
        sessions->held_index = replica->apply.index;
    }
    return waits ? sessions->held_ms : now_ms;
}

struct journal_entry replica_session_journal_origin(const struct replica *replica,
                                                    const struct session_renewal *last)
{
    struct journal_entry origin = {0};

    if (last != NULL) {
        /* `sender` identifies the client that last renewed the session. If it is empty, decoding
         * fails and the journal entry simply names no client. */
        (void)journal_decode(slice_from(last->sender, last->size), &origin);
        origin.since_ms = replica_wall_ms(replica, last->at_ms);
    }
    origin.cause = JOURNAL_TTL_EXPIRED;
    return origin;
}

/* Proposes the destruction of the sessions that have expired. `now_ms` is the time at the start of
 * replica_end_iteration, and the clock is deliberately not read again. If the process was paused
 * since then, a new reading would expire sessions whose renewals are still waiting in the sockets.
 * The next replica_end_iteration detects the pause and extends the timers first. */
void replica_session_expire(struct replica *replica, uint64_t now_ms)
{
    assert(replica->loop.in_iteration);
    assert(replica->sessions.expiries <= REPLICA_EXPIRIES_MAX);
    if (!session_timers_run(replica) || replica->sessions.outdated) {
        return;
    }
    const uint64_t reached_ms = session_hold(replica, now_ms);

    while (replica->sessions.expiries < REPLICA_EXPIRIES_MAX &&
           session_timers_next_ms(replica->sessions.timers) <= reached_ms) {
        const struct session_timer *timer = session_timers_first(replica->sessions.timers);
        const struct journal_entry origin = replica_session_journal_origin(replica, timer->renewal);
        struct session_expiry *expiry = malloc(sizeof(*expiry));

        buffer_clear(&replica->command);
        command_encode_session_destroy(&replica->command, &timer->id, SLICE_LITERAL("ttl expired"));
        if (expiry == NULL || replica->command.failed) {
            replica_fatal("out of memory");
        }
        *expiry = (struct session_expiry){.replica = replica,
                                          .id = timer->id,
                                          .term = replica->term,
                                          .start_ns = uv_hrtime(),
                                          .ending_index = timer->ending_index};
        replica->sessions.expiries++;
        session_set_ending(replica->sessions.timers, &expiry->id, UINT64_MAX,
                           SESSION_EXPIRY_PENDING);
        replica_propose_journaled(replica, buffer_slice(&replica->command), &origin,
                                  session_on_expiry_done, expiry);
    }
}

uint64_t replica_session_next_ms(const struct replica *replica)
{
    const uint64_t due_ms = session_timers_run(replica) && !replica->sessions.outdated &&
                                    replica->sessions.held_ms == 0 &&
                                    replica->sessions.expiries < REPLICA_EXPIRIES_MAX
                                ? session_timers_next_ms(replica->sessions.timers)
                                : UINT64_MAX;

    return replica->role == RAFT_LEADER && replica->sessions.reap_next_ms < due_ms
               ? replica->sessions.reap_next_ms
               : due_ms;
}

/* --- reaping tombstones and lock-delays --- */

static void session_on_reap_done(void *context, enum replica_error error,
                                 const struct command_result *result)
{
    (void)context;
    (void)result;
    if (error != REPLICA_OK) {
        log_write(LOG_DEBUG, SESSION_LOG, "failed to reap tombstones, will retry: %s",
                  replica_strerror(error));
    }
}

static bool session_nothing_to_reap(struct replica *replica)
{
    struct store_txn txn;
    uint64_t tombstones = 1;
    uint64_t delays = 1;
    uint64_t staged = 1;

    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    if (store_table_count(&txn, STORE_TOMBSTONE, &tombstones) != STORE_OK ||
        store_table_count(&txn, STORE_LOCK_DELAY, &delays) != STORE_OK ||
        store_table_count(&txn, STORE_STAGED, &staged) != STORE_OK) {
        tombstones = 1;
    }
    store_read_end(&txn);
    return tombstones == 0 && delays == 0 && staged == 0;
}

/* Every 30 seconds the leader records its applied index. It then proposes to reap the tombstones up
 * to the index that it recorded 15 minutes ago. */
void replica_session_reap(struct replica *replica)
{
    const uint64_t now_ms = replica_now_ms(replica);
    raft_index index = 0;

    if (replica->role != RAFT_LEADER || now_ms < replica->sessions.reap_next_ms) {
        return;
    }
    replica->sessions.reap_next_ms = now_ms + REPLICA_REAP_MS;
    if (replica->sessions.reap_mark_count == REPLICA_REAP_MARKS) {
        index = replica->sessions.reap_marks[0];
        memmove(replica->sessions.reap_marks, replica->sessions.reap_marks + 1,
                (REPLICA_REAP_MARKS - 1) * sizeof(replica->sessions.reap_marks[0]));
        replica->sessions.reap_mark_count--;
    }
    assert(replica->sessions.reap_mark_count < REPLICA_REAP_MARKS);
    replica->sessions.reap_marks[replica->sessions.reap_mark_count++] = replica->apply.index;
    if (session_nothing_to_reap(replica)) {
        return;
    }
    buffer_clear(&replica->command);
    command_encode_reap(&replica->command, index);
    if (!replica->command.failed) {
        replica_propose(replica, buffer_slice(&replica->command), session_on_reap_done, NULL);
    }
}

/* --- renewals on the leader --- */

/* Error code for a session that cannot be renewed yet. Either the timers have not started, or the
 * session's TTL has expired and its destruction may still be committed. The value differs from all
 * store error codes. */
enum { SESSION_EAGAIN = -301 };

/* Restarts the timer of a session that has a TTL. Returns 0 or SESSION_EAGAIN. */
static int session_renew_timer(struct replica *replica, const struct session *session,
                               struct slice sender)
{
    struct session_timers *timers = replica->sessions.timers;
    const struct session_timer *timer = session_timers_find(timers, &session->id);
    const uint64_t now_ms = replica_now_ms(replica);

    /* Every acknowledged renewal must reach a running timer. Otherwise the timer that the previous
     * leader passed on would replace it. */
    if (!session_timers_run(replica) || timer == NULL ||
        timer->ending_index > replica->apply.index ||
        replica_early_is_ending(replica, &session->id)) {
        return SESSION_EAGAIN;
    }
    if (session_timers_reset(timers, &session->id, session->ttl_ms, now_ms) != STORE_OK) {
        replica_fatal("out of memory");
    }
    session_timers_renewed(timers, &session->id, now_ms, replica->apply.index, sender);
    return STORE_OK;
}

/* Restarts the session's timer and sets `*found` to whether the session exists. The store must be
 * up to date. After an error the session may still exist. The caller must then not report the
 * session as ended, because the client would abandon a live session. */
static int session_touch(struct replica *replica, const struct uuid *id, struct slice sender,
                         bool *found)
{
    struct session session;
    struct store_txn txn;
    int rc = store_read_begin(replica->store, &txn);

    assert(replica->role == RAFT_LEADER); /* Only the leader has timers. */
    if (rc != STORE_OK) {
        return rc;
    }
    rc = session_get(&txn, id, &session);
    *found = rc == STORE_OK;
    if (*found && session.ttl_ms > 0) {
        rc = session_renew_timer(replica, &session, sender);
    }
    store_read_end(&txn);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* Restarts the timer as soon as a renewal arrives, if the renewal has to wait for entries to be
 * applied. The session must not expire during that wait. */
static void session_touch_early(struct replica *replica, const struct uuid *id, struct slice sender)
{
    bool found;

    if (replica->apply.index < replica->apply_index) {
        /* Only the second session_touch, after the wait, decides on the response. */
        (void)session_touch(replica, id, sender, &found);
    }
}

static void session_respond_remote(struct replica *replica,
                                   const struct replica_remote_renewal *remote,
                                   enum message_status status, bool found)
{
    const struct message_response response = {.request = remote->request,
                                              .status = status,
                                              .error = SLICE_EMPTY,
                                              .index = replica->apply.index,
                                              .found = found};

    assert(remote->from != 0);
    assert(status == MESSAGE_OK || !found);
    assert(status != MESSAGE_OK || replica->role == RAFT_LEADER);
    buffer_clear(&replica->scratch);
    message_put_response(&replica->scratch, &response);
    (void)peers_send(replica->peers, remote->from, MESSAGE_RENEWED,
                     /* If the response is lost, the follower repeats its request. */
                     buffer_slice(&replica->scratch));
}

static void session_on_remote_read(void *context, enum replica_error error,
                                   const struct replica_freshness *freshness)
{
    struct replica_remote_renewal *remote = context;
    struct replica *replica = remote->replica;
    bool found = false;

    (void)freshness;
    assert(remote->read.state == READ_DONE); /* The read is freed with the renewal. */
    assert(REPLICA_IS_LISTED(remote));
    TAILQ_REMOVE(&replica->sessions.remote_renewals, remote, entry);
    if (error != REPLICA_OK || replica->role != RAFT_LEADER ||
        session_touch(replica, &remote->id, slice_from(remote->sender, remote->sender_size),
                      &found) != STORE_OK) {
        /* Respond with MESSAGE_NOT_LEADER whatever the failure was, because that status makes the
         * follower resend the renewal. */
        session_respond_remote(replica, remote, MESSAGE_NOT_LEADER, false);
    } else {
        session_respond_remote(replica, remote, MESSAGE_OK, found);
    }
    free(remote);
}

void replica_on_renew(struct replica *replica, raft_id from, struct slice payload)
{
    struct slice sender;
    struct uuid id;
    uint64_t request;

    if (!message_get_renew(payload, &request, &id, &sender)) {
        log_write(LOG_WARN, SESSION_LOG, "dropped a malformed renewal");
        return;
    }
    struct replica_remote_renewal *remote = malloc(sizeof(*remote) + sender.size);

    if (remote == NULL) {
        return; /* The follower will resend the renewal. */
    }
    *remote = (struct replica_remote_renewal){
        .replica = replica, .from = from, .request = request, .id = id, .sender_size = sender.size};
    memcpy(remote->sender, sender.data, sender.size);
    if (replica->role != RAFT_LEADER) {
        session_respond_remote(replica, remote, MESSAGE_NOT_LEADER, false);
        free(remote);
        return;
    }
    TAILQ_INSERT_TAIL(&replica->sessions.remote_renewals, remote, entry);
    session_touch_early(replica, &id, sender);
    /* A renewal needs the same guarantees as a read: this server must still be the leader and must
     * have applied everything that is committed. */
    replica_read(replica, &remote->read, REPLICA_DEFAULT, session_on_remote_read, remote);
}

/* --- renewals from local clients --- */

bool replica_session_pending(const struct replica *replica)
{
    return !TAILQ_EMPTY(&replica->sessions.renewals);
}

void replica_session_renew(struct replica *replica, const struct uuid *id,
                           const struct journal_entry *sender, replica_renew_done done,
                           void *context)
{
    struct replica_renewal *renewal = calloc(1, sizeof(*renewal));

    if (renewal != NULL) {
        replica_journal_renewal(replica, sender, &renewal->sender);
    }
    if (renewal == NULL || renewal->sender.failed) {
        replica_fatal("out of memory");
    }
    renewal->id = *id;
    renewal->done = done;
    renewal->context = context;
    renewal->start_ms = replica_now_ms(replica);
    renewal->start_ns = uv_hrtime();
    renewal->state = READ_QUEUED;
    TAILQ_INSERT_TAIL(&replica->sessions.renewals, renewal, entry);
    replica_wake(replica);
}

bool replica_session_cancel(struct replica *replica, const void *context)
{
    struct replica_renewal *renewal;

    TAILQ_FOREACH(renewal, &replica->sessions.renewals, entry)
    {
        if (renewal->context == context) {
            TAILQ_REMOVE(&replica->sessions.renewals, renewal, entry);
            buffer_deinit(&renewal->sender);
            free(renewal);
            return true;
        }
    }
    return false;
}

static void session_finish(struct replica *replica, struct replica_renewal *renewal,
                           enum replica_error error)
{
    assert(REPLICA_IS_LISTED(renewal));
    assert(renewal->state != READ_DONE);
    assert(error != REPLICA_OK || renewal->state == READ_WAITING);
    TAILQ_REMOVE(&replica->sessions.renewals, renewal, entry);
    metrics_time_ns(replica->options.metrics, METRIC_SESSION_RENEW,
                    uv_hrtime() - renewal->start_ns);
    renewal->done(renewal->context, error, renewal->found);
    buffer_deinit(&renewal->sender);
    free(renewal);
}

/* Returns whether the session is in the local store. */
static bool session_is_here(struct replica *replica, const struct uuid *id)
{
    struct session session;
    struct store_txn txn;

    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    const bool here = session_get(&txn, id, &session) == STORE_OK;
    store_read_end(&txn);
    return here;
}

void replica_on_renewed(struct replica *replica, struct slice payload)
{
    struct message_response response;

    if (!message_get_response(payload, &response)) {
        log_write(LOG_WARN, SESSION_LOG, "dropped a malformed response to a session renewal");
        return;
    }
    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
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
                renewal->index = session_is_here(replica, &renewal->id) ? 0 : response.index;
            } else {
                /* The leader did not renew the session. replica_session_sweep resends the renewal
                 * after REPLICA_RESEND_MS. */
                renewal->sent_ms = replica_now_ms(replica);
            }
            return;
        }
    }
}

static void session_on_local_read(void *context, enum replica_error error,
                                  const struct replica_freshness *freshness)
{
    struct replica_remote_renewal *local = context;
    struct replica *replica = local->replica;

    (void)freshness;
    assert(local->from == 0);
    assert(local->read.state == READ_DONE); /* The read is freed with the renewal. */
    assert(REPLICA_IS_LISTED(local));
    TAILQ_REMOVE(&replica->sessions.remote_renewals, local, entry);
    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state != READ_SENT || renewal->request != local->request) {
            continue;
        }
        if (error != REPLICA_OK || replica->role != RAFT_LEADER ||
            session_touch(replica, &renewal->id, buffer_slice(&renewal->sender), &renewal->found) !=
                STORE_OK) {
            /* The renewal is retried after the next periodic timeout check. */
            renewal->state = READ_QUEUED;
        } else {
            renewal->index = replica->apply.index;
            renewal->state = READ_WAITING;
            replica_wake(replica);
        }
        break;
    }
    free(local);
}

/* Starts a local client's renewal on the leader. Like a read, the renewal first waits until the
 * leadership is confirmed and the store is up to date. */
static void session_renew_locally(struct replica *replica, struct replica_renewal *renewal)
{
    struct replica_remote_renewal *local = calloc(1, sizeof(*local));

    assert(replica->role == RAFT_LEADER);
    assert(renewal->state == READ_QUEUED);
    if (local == NULL) {
        replica_fatal("out of memory");
    }
    local->replica = replica;
    local->request = replica_next_request(replica);
    renewal->request = local->request;
    renewal->state = READ_SENT;
    TAILQ_INSERT_TAIL(&replica->sessions.remote_renewals, local, entry);
    session_touch_early(replica, &renewal->id, buffer_slice(&renewal->sender));
    replica_read(replica, &local->read, REPLICA_DEFAULT, session_on_local_read, local);
}

static void session_renew_on_leader(struct replica *replica, struct replica_renewal *renewal)
{
    assert(replica->leader != replica->id);
    assert(renewal->state == READ_QUEUED);
    if (replica->leader == 0 || !peers_is_up(replica->peers, replica->leader)) {
        return;
    }
    /* A repeated renewal keeps its number, because the first response may merely be late. */
    if (renewal->request == 0) {
        renewal->request = replica_next_request(replica);
    }
    buffer_clear(&replica->scratch);
    message_put_renew(&replica->scratch, renewal->request, &renewal->id,
                      buffer_slice(&renewal->sender));
    if (peers_send(replica->peers, replica->leader, MESSAGE_RENEW,
                   buffer_slice(&replica->scratch))) {
        renewal->state = READ_SENT;
        renewal->sent_ms = replica_now_ms(replica);
    }
}

void replica_session_tick(struct replica *replica)
{
    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state != READ_QUEUED) {
            continue;
        }
        if (replica->role == RAFT_LEADER) {
            session_renew_locally(replica, renewal);
        } else {
            session_renew_on_leader(replica, renewal);
        }
    }
}

/* Called after applying entries. Starts the timers once a new leader has applied an entry of its
 * own term, and completes the renewals whose index has been applied. */
void replica_session_applied(struct replica *replica)
{
    struct replica_renewal *next;

    session_start_timers(replica);
    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
         renewal != NULL; renewal = next) {
        next = TAILQ_NEXT(renewal, entry);
        if (renewal->state == READ_WAITING && renewal->index <= replica->apply.index) {
            session_finish(replica, renewal, REPLICA_OK);
        }
    }
}

void replica_session_leader_changed(struct replica *replica)
{
    if (!session_timers_run(replica)) {
        session_timers_clear(replica->sessions.timers);
        replica->sessions.timers_term = 0;
        /* An expiry is valid only in its own term. The next leader may renew the session. */
        replica_write_withdraw(replica, session_on_expiry_done);
    }
    if (replica->role != RAFT_LEADER) {
        replica->sessions.reap_mark_count = 0;
    }
    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state == READ_SENT) {
            renewal->state = READ_QUEUED; /* A renewal is safe to repeat. */
        }
        renewal->request = 0;
    }
}

void replica_session_sweep(struct replica *replica, uint64_t now_ms)
{
    const uint64_t hold_ms = replica->options.rpc_hold_timeout_ms;
    struct replica_renewal *next;

    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
         renewal != NULL; renewal = next) {
        next = TAILQ_NEXT(renewal, entry);
        if (duration_since_ms(renewal->start_ms, now_ms) >= hold_ms) {
            replica_journal_refused(replica);
            session_finish(replica, renewal, REPLICA_ENOLEADER);
        } else if (renewal->state == READ_SENT && replica->role != RAFT_LEADER &&
                   duration_since_ms(renewal->sent_ms, now_ms) >= REPLICA_RESEND_MS) {
            renewal->state = READ_QUEUED;
        }
    }
    if (!TAILQ_EMPTY(&replica->sessions.renewals)) {
        replica_wake(replica);
    }
}

void replica_session_stop(struct replica *replica)
{
    assert(replica->stopping);
    while (!TAILQ_EMPTY(&replica->sessions.renewals)) {
        struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);

        TAILQ_REMOVE(&replica->sessions.renewals, renewal, entry);
        renewal->done(renewal->context, REPLICA_ESTOPPED, false);
        buffer_deinit(&renewal->sender);
        free(renewal);
    }
    /* Each of these renewals waits for a read, and replica_read_stop has ended all reads. */
    assert(TAILQ_EMPTY(&replica->sessions.remote_renewals));
}

bool replica_session_init(struct replica *replica)
{
    TAILQ_INIT(&replica->sessions.renewals);
    TAILQ_INIT(&replica->sessions.remote_renewals);
    return session_timers_new(&replica->sessions.timers) == STORE_OK;
}

void replica_session_deinit(struct replica *replica)
{
    session_timers_free(replica->sessions.timers);
}

void replica_session_paused(struct replica *replica, uint64_t pause_ms)
{
    session_timers_extend(replica->sessions.timers, pause_ms);
    if (replica->sessions.held_ms != 0) {
        replica->sessions.held_ms += pause_ms; /* session_hold must not add the pause again. */
    }
}

void replica_session_replaced(struct replica *replica)
{
    replica->sessions.replaced_index = replica->apply.index;
    replica->sessions.outdated = true;
    if (session_timers_run(replica)) {
        session_start_timers(replica);
    }
}
