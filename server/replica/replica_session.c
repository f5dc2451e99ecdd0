/* Handles everything about sessions that depends on time: the leader's TTL timers, renewals on any
 * server, and the removal of old tombstones and lock-delays. */

#include "server/replica/replica_session.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_primary.h"
#include "server/replica/replica_read.h"

#define SESSION_LOG "agent.server.session"

/* --- callbacks from applying commands --- */

static void session_on_created(void *context, const struct session *session)
{
    struct replica *replica = context;

    if (replica->sessions.timers_term == replica->term && replica->role == RAFT_LEADER &&
        session->ttl_ms > 0 &&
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

/* Starts the timers of all sessions with their full TTL, because a new leader cannot know when the
 * sessions were last renewed. Call this function once the store has everything that earlier terms
 * committed. */
void replica_session_start_timers(struct replica *replica)
{
    const uint64_t now_ms = replica_now_ms(replica);
    struct session_scan scan;
    struct session session;
    struct store_txn txn;
    int rc = store_read_begin(replica->store, &txn);

    assert(replica->role == RAFT_LEADER);
    assert(replica->sessions.timers_term <= replica->term);
    if (rc != STORE_OK) {
        return; /* timers_term stays unset, so the next iteration retries. */
    }
    session_timers_clear(replica->sessions.timers);
    rc = session_scan_begin(&scan, &txn);
    if (rc == STORE_OK) {
        while ((rc = session_scan_next(&scan, &session)) == STORE_OK) {
            if (session.ttl_ms > 0 && session_timers_reset(replica->sessions.timers, &session.id,
                                                           session.ttl_ms, now_ms) != STORE_OK) {
                replica_fatal("out of memory");
            }
        }
        session_scan_end(&scan);
    }
    store_read_end(&txn);
    if (rc == STORE_ENOTFOUND) {
        replica->sessions.timers_term = replica->term;
        /* The timers have just started with their full TTL, so forget any earlier suspension of
         * expiry, which would otherwise extend them. */
        replica->sessions.held_ms = 0;
        log_write(LOG_DEBUG, SESSION_LOG, "timers started: count=%zu",
                  session_timers_count(replica->sessions.timers));
    }
}

/* --- expiry --- */

struct session_expiry {
    struct replica *replica;
    struct uuid id;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
};

static void session_on_expiry_done(void *context, enum replica_error error,
                                   const struct command_result *result)
{
    struct session_expiry *expiry = context;
    struct replica *replica = expiry->replica;

    (void)result;
    /* The session is destroyed, and applying that command has already removed its timer. */
    if (error == REPLICA_OK) {
        metrics_time_ns(replica->options.metrics, METRIC_SESSION_TTL_INVALIDATE,
                        uv_hrtime() - expiry->start_ns);
    } else if (replica->role == RAFT_LEADER && !replica->stopping) {
        (void)session_timers_retry(replica->sessions.timers, &expiry->id,
                                   replica_now_ms(replica) + REPLICA_STALL_RETRY_MS);
    }
    assert(replica->sessions.expiries > 0);
    replica->sessions.expiries--;
    free(expiry);
}

/* Returns whether session expiry is suspended. While the store is full or a worker thread writes to
 * it, nothing is applied and renewals get no response. No session may expire during that time,
 * because its owner has no chance to renew it. */
static bool session_waits(const struct replica *replica)
{
    return replica->apply.stalled || replica->apply.held;
}

static bool session_hold(struct replica *replica, uint64_t now_ms)
{
    assert(replica->role == RAFT_LEADER);
    assert(replica->sessions.timers_term == replica->term);
    if (session_waits(replica)) {
        if (replica->sessions.held_ms == 0) {
            replica->sessions.held_ms = now_ms;
        }
        return true;
    }
    if (replica->sessions.held_ms != 0) {
        session_timers_extend(replica->sessions.timers,
                              duration_since_ms(replica->sessions.held_ms, now_ms));
        replica->sessions.held_ms = 0;
    }
    return false;
}

/* Returns the details that the journal records about an expired session. `last` is the session's
 * last renewal, or NULL if this leader has received none. The result points into `last`. */
static struct journal_entry session_evidence(const struct replica *replica,
                                             const struct session_renewal *last)
{
    struct journal_entry evidence = {0};

    if (last != NULL) {
        /* `sender` identifies the client that last renewed the session. If it is empty, decoding
         * fails and the journal entry simply names no client. */
        (void)journal_decode(slice_from(last->sender, last->size), &evidence);
        evidence.since_ms = replica_wall_ms(replica, last->at_ms);
    }
    evidence.cause = JOURNAL_TTL_EXPIRED;
    return evidence;
}

/* Proposes the destruction of the sessions that have expired. `now_ms` is the time at the start of
 * replica_end_iteration, and the clock is deliberately not read again. If the process was paused
 * since then, a new reading would expire sessions whose renewals are still waiting in the sockets.
 * The next replica_end_iteration detects the pause and extends the timers first. */
void replica_session_expire(struct replica *replica, uint64_t now_ms)
{
    struct uuid id;

    assert(replica->loop.in_iteration);
    assert(replica->sessions.expiries <= REPLICA_EXPIRIES_MAX);
    if (replica->role != RAFT_LEADER || replica->sessions.timers_term != replica->term) {
        replica->sessions.held_ms = 0;
        return;
    }
    if (session_hold(replica, now_ms)) {
        return;
    }
    while (replica->sessions.expiries < REPLICA_EXPIRIES_MAX &&
           session_timers_next_ms(replica->sessions.timers) <= now_ms) {
        struct session_renewal *last = session_timers_take_renewal(replica->sessions.timers);
        const struct journal_entry evidence = session_evidence(replica, last);
        const bool expired = session_timers_expire(replica->sessions.timers, now_ms, &id);
        struct session_expiry *expiry;

        assert(expired); /* The loop condition checked that a timer is due. */
        expiry = malloc(sizeof(*expiry));
        if (expiry == NULL) {
            replica_fatal("out of memory");
        }
        replica->sessions.expiries++;
        expiry->replica = replica;
        expiry->id = id;
        expiry->start_ns = uv_hrtime();
        buffer_clear(&replica->command);
        command_encode_session_destroy(&replica->command, &id, SLICE_LITERAL("ttl expired"));
        if (replica->command.failed) {
            replica_fatal("out of memory");
        }
        replica_attest(replica, buffer_slice(&replica->command), &evidence, session_on_expiry_done,
                       expiry);
        free(last);
    }
}

uint64_t replica_session_next_ms(const struct replica *replica)
{
    const uint64_t due_ms =
        replica->role == RAFT_LEADER && replica->sessions.timers_term == replica->term &&
                !session_waits(replica) && replica->sessions.expiries < REPLICA_EXPIRIES_MAX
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
        index = replica->sessions.reap_marks[0].index;
        memmove(replica->sessions.reap_marks, replica->sessions.reap_marks + 1,
                (REPLICA_REAP_MARKS - 1) * sizeof(replica->sessions.reap_marks[0]));
        replica->sessions.reap_mark_count--;
    }
    assert(replica->sessions.reap_mark_count < REPLICA_REAP_MARKS);
    replica->sessions.reap_marks[replica->sessions.reap_mark_count].at_ms = now_ms;
    replica->sessions.reap_marks[replica->sessions.reap_mark_count].index = replica->apply.index;
    replica->sessions.reap_mark_count++;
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

/* Error code for a session whose TTL has expired, but whose destruction is not committed yet. Such
 * a session may or may not survive. The value differs from all store error codes. */
enum { SESSION_EENDING = -301 };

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
    if (*found && session.ttl_ms > 0 && replica->sessions.timers_term == replica->term) {
        if (!session_timers_has(replica->sessions.timers, id)) {
            rc = SESSION_EENDING;
        } else if (session_timers_reset(replica->sessions.timers, id, session.ttl_ms,
                                        replica_now_ms(replica)) != STORE_OK) {
            replica_fatal("out of memory");
        } else {
            session_timers_renewed(replica->sessions.timers, id, replica_now_ms(replica), sender);
            struct session_renewal *last =
                session_timers_last_renewal(replica->sessions.timers, id);

            if (last != NULL) {
                last->index = replica->apply.index;
            }
        }
    }
    store_read_end(&txn);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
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
        if (renewal->state == READ_SENT && renewal->request == response.request) {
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
    replica_read(replica, &local->read, REPLICA_DEFAULT, session_on_local_read, local);
}

static void session_renew_on_leader(struct replica *replica, struct replica_renewal *renewal)
{
    assert(replica->leader != replica->id);
    assert(renewal->state == READ_QUEUED);
    if (replica->leader == 0 || !peers_is_up(replica->peers, replica->leader)) {
        return;
    }
    renewal->request = replica_next_request(replica);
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

    if (replica->role == RAFT_LEADER && replica->sessions.timers_term != replica->term &&
        raft_term_at(replica->raft, replica->apply.index) == replica->term) {
        replica_session_start_timers(replica);
    }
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
    if (replica->role != RAFT_LEADER) {
        session_timers_clear(replica->sessions.timers);
        replica->sessions.timers_term = 0;
        replica->sessions.reap_mark_count = 0;
    }
    for (struct replica_renewal *renewal = TAILQ_FIRST(&replica->sessions.renewals);
         renewal != NULL; renewal = TAILQ_NEXT(renewal, entry)) {
        if (renewal->state == READ_SENT) {
            renewal->state = READ_QUEUED; /* A renewal is safe to repeat. */
        }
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
        struct replica_renewal *renewal;

        renewal = TAILQ_FIRST(&replica->sessions.renewals);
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
}
