/* Makes each read wait until the local store has every entry that was committed when the read began
 * (ReadIndex, Raft dissertation 6.4). A leader with a valid lease serves default reads immediately.
 * A follower requests the leader's commit index, using one message for all waiting reads of the
 * same consistency mode. */

#include "server/replica/replica_read.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_pace.h"

bool replica_read_pending(const struct replica *replica)
{
    return !TAILQ_EMPTY(&replica->reads.waiting);
}

void replica_freshness(const struct replica *replica, struct replica_freshness *out)
{
    const uint64_t contact_ms = replica->role == RAFT_LEADER
                                    ? 0
                                    : raft_last_contact_ms(replica->raft, replica_now_ms(replica));

    out->known_leader = replica->leader != 0;
    out->last_contact_ms = contact_ms == UINT64_MAX ? 0 : contact_ms;
    if (replica->apply.failed) {
        /* This server cannot apply entries for lack of space, so its store is stale even if it
         * hears from the leader. Report at least the time since applying first failed. */
        const uint64_t failed_ms = replica_now_ms(replica) - replica->apply.failed_ms;

        out->last_contact_ms = failed_ms > out->last_contact_ms ? failed_ms : out->last_contact_ms;
    }
}

bool replica_has_state(const struct replica *replica)
{
    return replica->rebuild.phase == REBUILD_DONE && !replica->compare.differs;
}

bool replica_is_rebuilding(const struct replica *replica)
{
    return replica->rebuild.phase != REBUILD_DONE &&
           (replica->rebuild.last_index > 0 || replica->rejoin.active);
}

bool replica_leads_with_state(const struct replica *replica)
{
    return replica->role == RAFT_LEADER && replica_has_state(replica);
}

bool replica_is_caught_up(const struct replica *replica)
{
    /* A follower's own commit index ends with its log, so it does not show how much is missing. */
    const raft_index commit_index = replica->role == RAFT_LEADER ? raft_commit_index(replica->raft)
                                                                 : replica->fitness.leader_index;

    return replica->leader != 0 && replica->apply.term == replica->term &&
           replica->apply.index >= commit_index;
}

static void read_remove(struct replica *replica, struct replica_read *read)
{
    assert(read->state != READ_DONE);
    assert(read->consistency != REPLICA_STALE);
    assert(REPLICA_IS_LISTED(read));
    TAILQ_REMOVE(&replica->reads.waiting, read, entry);
}

/* Calls the read's callback. The read must not be in the waiting list. */
static void read_finish(struct replica *replica, struct replica_read *read,
                        enum replica_error error)
{
    struct replica_freshness freshness;

    read->state = READ_DONE;
    /* Recently applied entries may still be in the store's open write transaction. Commit it now,
     * while a failure can be reported. The caller may read the store later or on a worker thread,
     * and would then see stale data without an error. */
    if (replica_apply_flush(replica) != STORE_OK && read->consistency != REPLICA_STALE) {
        error = REPLICA_EFULLHERE;
    }
    assert(!replica->apply.batch.open);
    if (read->consistency == REPLICA_CONSISTENT) {
        metrics_time_ns(replica->options.metrics, METRIC_RPC_CONSISTENT_READ,
                        uv_hrtime() - read->start_ns);
    }
    replica_freshness(replica, &freshness);
    if (read->consistency != REPLICA_STALE) {
        /* The leader has just confirmed the read, so the store is up to date. */
        freshness.known_leader = true;
        freshness.last_contact_ms = 0;
    }
    read->done(read->context, error, &freshness);
}

/* Requests a read index from the Raft core, and returns false if the request was refused. The
 * result arrives through replica_read_on_result, possibly before this function returns. */
static bool read_submit_core(struct replica *replica, raft_id from, uint64_t request, bool quorum)
{
    const struct raft_event event = {.type = RAFT_EVENT_READ,
                                     .now_ms = replica_clock_ms(replica),
                                     .read_token = replica_next_request(replica),
                                     .read_quorum = quorum};

    assert(replica->role == RAFT_LEADER);
    assert(replica->reads.token_count <= REPLICA_TOKENS_MAX);
    if (replica->reads.token_count == REPLICA_TOKENS_MAX) {
        return false;
    }
    replica->reads.tokens[replica->reads.token_count++] = (struct replica_token){
        .token = event.read_token, .from = from, .request = from == 0 ? event.read_token : request};
    if (replica_step(replica, &event) != RAFT_OK) {
        assert(replica->reads.tokens[replica->reads.token_count - 1].token == event.read_token);
        replica->reads.token_count--;
        return false;
    }
    if (quorum) {
        metrics_count(replica->options.metrics, METRIC_RAFT_VERIFY_LEADER, 1);
    }
    return true;
}

/* --- local reads --- */

void replica_read(struct replica *replica, struct replica_read *read,
                  enum replica_consistency consistency, replica_read_done done, void *context)
{
    /* Consul also waits for a leader if it has had none since its start. */
    if (consistency == REPLICA_STALE && !replica_has_state(replica)) {
        consistency = REPLICA_DEFAULT;
    }
    read->consistency = consistency;
    read->done = done;
    read->context = context;
    if (consistency == REPLICA_STALE) {
        read_finish(replica, read, REPLICA_OK);
        return;
    }
    /* If the lease is about to expire, the read goes through the Raft core, which renews it. */
    const uint64_t renewal_ms = REPLICA_HEARTBEAT_MS / 2;

    if (consistency == REPLICA_DEFAULT && replica->role == RAFT_LEADER &&
        !replica->compare.differs &&
        raft_lease_valid(replica->raft, replica_clock_ms(replica) + renewal_ms) &&
        raft_term_at(replica->raft, replica->apply.index) == replica->term &&
        replica->apply.index == raft_commit_index(replica->raft)) {
        /* The lease is valid, and the store has everything that this leader has committed. */
        read_finish(replica, read, REPLICA_OK);
        return;
    }
    read->deadline_ms = replica_now_ms(replica) + replica->options.rpc_hold_timeout_ms;
    read->start_ns = uv_hrtime();
    read->index = 0;
    read->state = READ_QUEUED;
    TAILQ_INSERT_TAIL(&replica->reads.waiting, read, entry);
    replica->reads.dirty = true;
    replica_wake(replica);
}

void replica_read_cancel(struct replica *replica, struct replica_read *read)
{
    if (read->state != READ_DONE) {
        read_remove(replica, read);
        read->state = READ_DONE;
    }
}

/* Updates the reads that were sent with the request number `request`. If `ok` is true, the reads
 * now wait until the entry at `index` is applied. Otherwise they are queued again. */
static void read_complete_local(struct replica *replica, uint64_t request, bool ok,
                                raft_index index)
{
    for (struct replica_read *read = TAILQ_FIRST(&replica->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        assert(read->state != READ_DONE);
        if (read->state != READ_SENT || read->index != request) {
            continue;
        }
        read->state = ok ? READ_WAITING : READ_QUEUED;
        read->index = ok ? index : 0;
    }
    replica->reads.dirty = true;
    if (!replica->loop.in_iteration) {
        replica_wake(replica);
    }
}

static bool read_send(struct replica *replica, uint64_t request, bool quorum)
{
    buffer_clear(&replica->scratch);
    message_put_read(&replica->scratch, request, quorum);
    return peers_send(replica->peers, replica->leader, MESSAGE_READ,
                      buffer_slice(&replica->scratch));
}

/* Sends one request that covers all queued reads of one mode: the consistent reads if `quorum` is
 * true, and otherwise the default reads. */
static void read_submit(struct replica *replica, bool quorum)
{
    uint64_t request = 0;
    size_t count = 0;
    bool submitted;

    for (struct replica_read *read = TAILQ_FIRST(&replica->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        if (read->state == READ_QUEUED && (read->consistency == REPLICA_CONSISTENT) == quorum) {
            if (request == 0) {
                /* Predict the number that replica_next_request will give the request, and mark the
                 * reads with it before asking. On the leader, the Raft core may deliver the result
                 * before the call returns. */
                request = replica->last_request + 1;
            }
            read->state = READ_SENT;
            read->sent_ms = replica_now_ms(replica);
            read->index = request;
            count++;
        }
    }
    if (request == 0) {
        return;
    }
    if (replica->role == RAFT_LEADER) {
        submitted = read_submit_core(replica, 0, 0, quorum);
    } else {
        submitted = read_send(replica, replica_next_request(replica), quorum);
    }
    assert(replica->last_request == request); /* The reads carry the number that was sent. */
    if (!submitted) {
        read_complete_local(replica, request, false, 0);
        /* Sending failed. Do not retry at once; replica_read_sweep triggers the retry. */
        replica->reads.dirty = false;
    } else if (replica->role != RAFT_LEADER || (quorum && replica->reads.token_count > 0)) {
        const uint64_t until_ns = replica_pace_gather_reads_ns(count);

        if (until_ns != 0) {
            replica->reads.gather_until_ns = until_ns;
        }
    }
}

/* Completes the reads whose index has been applied, and returns whether there were any. A callback
 * may add or cancel reads, so the search restarts after each one. */
static bool read_serve(struct replica *replica)
{
    bool any = false;
    bool served = true;

    while (served && !replica->compare.differs) {
        served = false;
        for (struct replica_read *read = TAILQ_FIRST(&replica->reads.waiting); read != NULL;
             read = TAILQ_NEXT(read, entry)) {
            if (read->state == READ_WAITING && read->index <= replica->apply.index) {
                read_remove(replica, read);
                read_finish(replica, read, REPLICA_OK);
                any = served = true;
                break;
            }
        }
    }
    return any;
}

void replica_read_tick(struct replica *replica)
{
    assert(replica->loop.in_iteration);
    if (!replica->reads.dirty) {
        return;
    }
    replica->reads.dirty = false;
    if (TAILQ_EMPTY(&replica->reads.waiting)) {
        replica->reads.gather_until_ns = 0;
        return;
    }
    if (replica->reads.gather_until_ns > uv_hrtime()) {
        /* New reads are being held back, so that they can share one request for a read index.
         * Meanwhile, serve the reads that are ready. If there were any, send the request in the
         * next event loop iteration. By then the clients just served may have sent new reads, which
         * can share it too. */
        if (read_serve(replica)) {
            replica->reads.gather_until_ns = 0;
            replica_wake(replica);
        }
        replica->reads.dirty = true;
        return;
    }
    replica->reads.gather_until_ns = 0;
    if (replica->role == RAFT_LEADER ||
        (replica->leader != 0 && peers_is_up(replica->peers, replica->leader))) {
        read_submit(replica, false);
        read_submit(replica, true);
    }
    (void)read_serve(replica);
}

/* --- responses --- */

/* Handles the Raft core's response to read_submit_core. */
void replica_read_on_result(struct replica *replica, const struct raft_read *response)
{
    assert(response->status == RAFT_OK || response->status == RAFT_ENOTLEADER);
    assert(response->index <= raft_commit_index(replica->raft));
    for (size_t i = 0; i < replica->reads.token_count; i++) {
        const struct replica_token token = replica->reads.tokens[i];
        struct message_response reply = {.request = token.request,
                                         .status = response->status == RAFT_OK ? MESSAGE_OK
                                                                               : MESSAGE_NOT_LEADER,
                                         .error = SLICE_EMPTY,
                                         .index = response->index};

        if (token.token != response->token) {
            continue;
        }
        replica->reads.tokens[i] = replica->reads.tokens[--replica->reads.token_count];
        if (token.from == 0) {
            read_complete_local(replica, token.request, response->status == RAFT_OK,
                                response->index);
            return;
        }
        buffer_clear(&replica->scratch);
        message_put_response(&replica->scratch, &reply);
        (void)peers_send(replica->peers, token.from, MESSAGE_READ_AT,
                         /* If the response is lost, the follower repeats its request. */
                         buffer_slice(&replica->scratch));
        return;
    }
    assert(false); /* The Raft core responds exactly once to each read request. */
}

void replica_on_read(struct replica *replica, raft_id from, struct slice payload)
{
    struct message_response reply = {.status = MESSAGE_NOT_LEADER, .error = SLICE_EMPTY};
    uint64_t request;
    bool quorum;

    if (!message_get_read(payload, &request, &quorum)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed read request");
        return;
    }
    if (replica->role == RAFT_LEADER && read_submit_core(replica, from, request, quorum)) {
        return;
    }
    reply.request = request;
    buffer_clear(&replica->scratch);
    message_put_response(&replica->scratch, &reply);
    (void)peers_send(replica->peers, from, MESSAGE_READ_AT, buffer_slice(&replica->scratch));
}

void replica_on_read_at(struct replica *replica, struct slice payload)
{
    struct message_response response;

    if (!message_get_response(payload, &response)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed response to a read request");
        return;
    }
    read_complete_local(replica, response.request, response.status == MESSAGE_OK, response.index);
    if (response.status != MESSAGE_OK) {
        /* The server refused the read request, usually because it is no longer the leader. Do not
         * resend at once, but wait for a new leader or for the next replica_read_sweep. */
        replica->reads.dirty = false;
    }
}

/* --- timeouts and leader changes --- */

/* Requeues the reads that were sent to the old leader, so that they go to the new one. */
void replica_read_leader_changed(struct replica *replica)
{
    /* The Raft core fails all waiting reads when this server steps down. */
    assert(replica->role == RAFT_LEADER || replica->reads.token_count == 0);
    for (struct replica_read *read = TAILQ_FIRST(&replica->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        if (read->state == READ_SENT) {
            read->state = READ_QUEUED;
            read->index = 0;
        }
    }
    replica->reads.dirty = true;
}

void replica_read_sweep(struct replica *replica, uint64_t now_ms)
{
    uint64_t resent = 0;
    bool failed = true;

    while (failed) {
        failed = false;
        for (struct replica_read *read = TAILQ_FIRST(&replica->reads.waiting); read != NULL;
             read = TAILQ_NEXT(read, entry)) {
            if (now_ms >= read->deadline_ms) {
                read_remove(replica, read);
                read_finish(replica, read,
                            replica->apply.failed ? REPLICA_EFULLHERE : REPLICA_ENOLEADER);
                replica_journal_refused(replica);
                failed = true;
                break;
            }
            if (read->state == READ_SENT && replica->role != RAFT_LEADER &&
                duration_since_ms(read->sent_ms, now_ms) >= REPLICA_RESEND_MS) {
                /* The response may be lost or merely late, so the request keeps its number. */
                if (read->index != resent) {
                    resent = read->index;
                    (void)read_send(replica, resent, read->consistency == REPLICA_CONSISTENT);
                }
                read->sent_ms = now_ms;
            }
        }
    }
    if (!TAILQ_EMPTY(&replica->reads.waiting)) {
        replica->reads.dirty = true;
        replica_wake(replica);
    }
}

void replica_read_drop_waiting(struct replica *replica)
{
    struct replica_read *read;

    TAILQ_FOREACH(read, &replica->reads.waiting, entry)
    {
        read->deadline_ms = 0;
    }
    replica_read_sweep(replica, replica_now_ms(replica));
}

void replica_read_stop(struct replica *replica)
{
    assert(replica->stopping);
    while (!TAILQ_EMPTY(&replica->reads.waiting)) {
        struct replica_read *read = TAILQ_FIRST(&replica->reads.waiting);

        read_remove(replica, read);
        read_finish(replica, read, REPLICA_ESTOPPED);
    }
}

void replica_read_recheck(struct replica *replica)
{
    replica->reads.dirty = true;
}
