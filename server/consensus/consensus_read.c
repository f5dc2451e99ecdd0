/* Makes each read wait until the local store has every entry that was committed when the read began
 * (ReadIndex, Raft dissertation 6.4). A leader with a valid lease serves default reads immediately.
 * A follower requests the leader's commit index, using one message for all waiting reads of the
 * same consistency mode. */

#include "server/consensus/consensus_read.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_pace.h"
#include "server/consensus/consensus_pass.h"

/* Most reads for which one event loop iteration tests whether they may pass a slow entry. */
enum { READ_PASSES_MAX = 8 };

bool consensus_read_pending(const struct consensus *consensus)
{
    return !TAILQ_EMPTY(&consensus->reads.waiting);
}

void consensus_freshness(const struct consensus *consensus, struct consensus_freshness *out)
{
    const uint64_t contact_ms =
        consensus->role == RAFT_LEADER
            ? 0
            : raft_last_contact_ms(consensus->raft, consensus_now_ms(consensus));

    out->known_leader = consensus->leader != 0;
    out->last_contact_ms = contact_ms == UINT64_MAX ? 0 : contact_ms;
    if (consensus->apply.failed) {
        /* This server cannot apply entries for lack of space, so its store is stale even if it
         * hears from the leader. Report at least the time since applying first failed. */
        const uint64_t failed_ms = consensus_now_ms(consensus) - consensus->apply.failed_ms;

        out->last_contact_ms = failed_ms > out->last_contact_ms ? failed_ms : out->last_contact_ms;
    }
}

bool consensus_leads_with_state(const struct consensus *consensus)
{
    return consensus->role == RAFT_LEADER && consensus_has_state(consensus);
}

bool consensus_is_caught_up(const struct consensus *consensus)
{
    /* A follower's own commit index ends with its log, so it does not show how much is missing. */
    const raft_index commit_index = consensus->role == RAFT_LEADER
                                        ? raft_commit_index(consensus->raft)
                                        : consensus->fitness.leader_index;

    return consensus->leader != 0 && consensus->apply.term == consensus->term &&
           consensus->apply.index >= commit_index;
}

static void read_remove(struct consensus *consensus, struct consensus_read *read)
{
    assert(read->state != READ_DONE);
    assert(read->consistency != CONSENSUS_STALE);
    assert(CONSENSUS_IS_LISTED(read));
    TAILQ_REMOVE(&consensus->reads.waiting, read, entry);
}

/* Calls the read's callback. The read must not be in the waiting list. */
static void read_finish(struct consensus *consensus, struct consensus_read *read,
                        enum consensus_error error)
{
    struct consensus_freshness freshness;

    read->state = READ_DONE;
    /* Recently applied entries may still be in the store's open write transaction. Commit it now,
     * while a failure can be reported. The caller may read the store later or on a worker thread,
     * and would then see stale data without an error. */
    if (consensus_apply_flush(consensus) != STORE_OK && read->consistency != CONSENSUS_STALE) {
        error = CONSENSUS_EFULLHERE;
    }
    assert(!consensus->apply.batch.open);
    if (read->consistency == CONSENSUS_CONSISTENT) {
        metrics_time_ns(consensus->options.metrics, METRIC_RPC_CONSISTENT_READ,
                        uv_hrtime() - read->start_ns);
    }
    consensus_freshness(consensus, &freshness);
    if (read->consistency != CONSENSUS_STALE) {
        /* The leader has just confirmed the read, so the store is up to date. */
        freshness.known_leader = true;
        freshness.last_contact_ms = 0;
    }
    read->done(read->context, error, &freshness);
}

/* Requests a read index from the Raft core, and returns false if the request was refused. The
 * result arrives through consensus_read_on_result, possibly before this function returns. */
static bool read_submit_core(struct consensus *consensus, raft_id from, uint64_t request,
                             bool quorum)
{
    const struct raft_event event = {.type = RAFT_EVENT_READ,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .read_token = consensus_next_request(consensus),
                                     .read_quorum = quorum};

    assert(consensus->role == RAFT_LEADER);
    assert(consensus->reads.token_count <= CONSENSUS_TOKENS_MAX);
    if (consensus->reads.token_count == CONSENSUS_TOKENS_MAX) {
        return false;
    }
    consensus->reads.tokens[consensus->reads.token_count++] = (struct consensus_token){
        .token = event.read_token, .from = from, .request = from == 0 ? event.read_token : request};
    if (consensus_step(consensus, &event) != RAFT_OK) {
        assert(consensus->reads.tokens[consensus->reads.token_count - 1].token == event.read_token);
        consensus->reads.token_count--;
        return false;
    }
    if (quorum) {
        metrics_count(consensus->options.metrics, METRIC_RAFT_VERIFY_LEADER, 1);
    }
    return true;
}

/* --- local reads --- */

void consensus_read(struct consensus *consensus, struct consensus_read *read,
                    enum consensus_consistency consistency, consensus_read_done done, void *context)
{
    consensus_read_within(consensus, read, consistency, (struct read_set){0}, done, context);
}

void consensus_read_within(struct consensus *consensus, struct consensus_read *read,
                           enum consensus_consistency consistency, struct read_set set,
                           consensus_read_done done, void *context)
{
    /* Consul also waits for a leader if it has had none since its start. */
    if (consistency == CONSENSUS_STALE && !consensus_has_state(consensus)) {
        consistency = CONSENSUS_DEFAULT;
    }
    read->consistency = consistency;
    read->done = done;
    read->context = context;
    if (consistency == CONSENSUS_STALE) {
        read_finish(consensus, read, CONSENSUS_OK);
        return;
    }
    /* If the lease is about to expire, the read goes through the Raft core, which may renew it. */
    const uint64_t renewal_ms = CONSENSUS_HEARTBEAT_MS / 2;

    if (consistency == CONSENSUS_DEFAULT && consensus->role == RAFT_LEADER &&
        !consensus->compare.differs &&
        raft_lease_valid(consensus->raft, consensus_clock_ms(consensus) + renewal_ms) &&
        raft_term_at(consensus->raft, consensus->apply.index) == consensus->term &&
        consensus->apply.index == raft_commit_index(consensus->raft)) {
        /* The lease is valid, and the store has everything that this leader has committed. */
        read_finish(consensus, read, CONSENSUS_OK);
        return;
    }
    read->set = set;
    read->stopped_by = 0;
    read->dropped = false;
    read->start_ms = consensus_now_ms(consensus);
    read->start_ns = uv_hrtime();
    read->index = 0;
    read->state = READ_QUEUED;
    TAILQ_INSERT_TAIL(&consensus->reads.waiting, read, entry);
    consensus->reads.dirty = true;
    consensus_wake(consensus);
}

void consensus_read_cancel(struct consensus *consensus, struct consensus_read *read)
{
    if (read->state != READ_DONE) {
        read_remove(consensus, read);
        read->state = READ_DONE;
    }
}

/* Updates the reads that were sent with the request number `request`. If `ok` is true, the reads
 * now wait until the entry at `index` is applied. Otherwise they are queued again. */
static void read_complete_local(struct consensus *consensus, uint64_t request, bool ok,
                                raft_index index)
{
    for (struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        assert(read->state != READ_DONE);
        if (read->state != READ_SENT || read->index != request) {
            continue;
        }
        read->state = ok ? READ_WAITING : READ_QUEUED;
        read->index = ok ? index : 0;
    }
    consensus->reads.dirty = true;
    if (!consensus->loop.in_iteration) {
        consensus_wake(consensus);
    }
}

static bool read_send(struct consensus *consensus, uint64_t request, bool quorum)
{
    buffer_clear(&consensus->scratch);
    message_put_read(&consensus->scratch, request, quorum);
    return peers_send(consensus->peers, consensus->leader, MESSAGE_READ,
                      buffer_slice(&consensus->scratch));
}

/* Sends one request that covers all queued reads of one mode: the consistent reads if `quorum` is
 * true, and otherwise the default reads. */
static void read_submit(struct consensus *consensus, bool quorum)
{
    uint64_t request = 0;
    size_t count = 0;
    bool submitted;

    for (struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        if (read->state == READ_QUEUED && (read->consistency == CONSENSUS_CONSISTENT) == quorum) {
            if (request == 0) {
                /* Predict the number that consensus_next_request will give the request, and mark
                 * the reads with it before asking. On the leader, the Raft core may deliver the
                 * result before the call returns. */
                request = consensus->last_request + 1;
            }
            read->state = READ_SENT;
            read->sent_ms = consensus_now_ms(consensus);
            read->index = request;
            count++;
        }
    }
    if (request == 0) {
        return;
    }
    if (consensus->role == RAFT_LEADER) {
        submitted = read_submit_core(consensus, 0, 0, quorum);
    } else {
        submitted = read_send(consensus, consensus_next_request(consensus), quorum);
    }
    assert(consensus->last_request == request); /* The reads carry the number that was sent. */
    if (!submitted) {
        read_complete_local(consensus, request, false, 0);
        /* Sending failed. Do not retry at once; consensus_read_sweep triggers the retry. */
        consensus->reads.dirty = false;
    } else if (consensus->role != RAFT_LEADER || (quorum && consensus->reads.token_count > 0)) {
        const uint64_t until_ns = consensus_pace_gather_reads_ns(count);

        if (until_ns != 0) {
            consensus->reads.gather_until_ns = until_ns;
        }
    }
}

/* Lowers the index of the reads that may pass the entry which the worker applies. Each read is
 * tested once for that entry. */
static void read_pass(struct consensus *consensus)
{
    const raft_index slow_index = consensus->apply.index + 1;
    size_t tested = 0;

    for (struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        if (read->state != READ_WAITING || read->index < slow_index ||
            read->index > raft_commit_index(consensus->raft) || read->stopped_by == slow_index ||
            (read->set.session == NULL && read->set.prefix.size == 0)) {
            continue;
        }
        if (tested++ == READ_PASSES_MAX) {
            consensus_wake(consensus);
            return;
        }
        if (consensus_pass_allows(consensus, read->set, read->index)) {
            read->index = consensus->apply.index;
        } else {
            read->stopped_by = slow_index;
        }
    }
}

/* Completes the reads whose index has been applied, and returns whether there were any. A callback
 * may add or cancel reads, so the search restarts after each one. */
static bool read_serve(struct consensus *consensus)
{
    bool any = false;
    bool served = true;

    if (consensus->worker_job != NULL) {
        read_pass(consensus);
    }
    while (served && !consensus->compare.differs) {
        served = false;
        for (struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting); read != NULL;
             read = TAILQ_NEXT(read, entry)) {
            if (read->state == READ_WAITING && read->index <= consensus->apply.index) {
                read_remove(consensus, read);
                read_finish(consensus, read, CONSENSUS_OK);
                any = served = true;
                break;
            }
        }
    }
    return any;
}

void consensus_read_tick(struct consensus *consensus)
{
    assert(consensus->loop.in_iteration);
    if (!consensus->reads.dirty) {
        if (consensus->worker_job != NULL) {
            (void)read_serve(consensus); /* This server may have learned of further commits. */
        }
        return;
    }
    consensus->reads.dirty = false;
    if (TAILQ_EMPTY(&consensus->reads.waiting)) {
        consensus->reads.gather_until_ns = 0;
        return;
    }
    if (consensus->reads.gather_until_ns > uv_hrtime()) {
        /* New reads are being held back, so that they can share one request for a read index.
         * Meanwhile, serve the reads that are ready. If there were any, send the request in the
         * next event loop iteration. By then the clients just served may have sent new reads, which
         * can share it too. */
        if (read_serve(consensus)) {
            consensus->reads.gather_until_ns = 0;
            consensus_wake(consensus);
        }
        consensus->reads.dirty = true;
        return;
    }
    consensus->reads.gather_until_ns = 0;
    if (consensus->role == RAFT_LEADER ||
        (consensus->leader != 0 && peers_is_up(consensus->peers, consensus->leader))) {
        read_submit(consensus, false);
        read_submit(consensus, true);
    }
    (void)read_serve(consensus);
}

/* --- responses --- */

/* Handles the Raft core's response to read_submit_core. */
void consensus_read_on_result(struct consensus *consensus, const struct raft_read *response)
{
    assert(response->status == RAFT_OK || response->status == RAFT_ENOTLEADER);
    assert(response->index <= raft_commit_index(consensus->raft));
    for (size_t i = 0; i < consensus->reads.token_count; i++) {
        const struct consensus_token token = consensus->reads.tokens[i];
        struct message_response reply = {.request = token.request,
                                         .status = response->status == RAFT_OK ? MESSAGE_OK
                                                                               : MESSAGE_NOT_LEADER,
                                         .error = SLICE_EMPTY,
                                         .index = response->index};

        if (token.token != response->token) {
            continue;
        }
        consensus->reads.tokens[i] = consensus->reads.tokens[--consensus->reads.token_count];
        if (token.from == 0) {
            read_complete_local(consensus, token.request, response->status == RAFT_OK,
                                response->index);
            return;
        }
        buffer_clear(&consensus->scratch);
        message_put_response(&consensus->scratch, &reply);
        (void)peers_send(consensus->peers, token.from, MESSAGE_READ_AT,
                         /* If the response is lost, the follower repeats its request. */
                         buffer_slice(&consensus->scratch));
        return;
    }
    assert(false); /* The Raft core responds exactly once to each read request. */
}

void consensus_on_read(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_response reply = {.status = MESSAGE_NOT_LEADER, .error = SLICE_EMPTY};
    uint64_t request;
    bool quorum;

    if (!message_get_read(payload, &request, &quorum)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed read request");
        return;
    }
    if (consensus->role == RAFT_LEADER && read_submit_core(consensus, from, request, quorum)) {
        return;
    }
    reply.request = request;
    buffer_clear(&consensus->scratch);
    message_put_response(&consensus->scratch, &reply);
    (void)peers_send(consensus->peers, from, MESSAGE_READ_AT, buffer_slice(&consensus->scratch));
}

void consensus_on_read_at(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_response response;

    (void)from;
    if (!message_get_response(payload, &response)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed response to a read request");
        return;
    }
    const bool ok = response.status == MESSAGE_OK &&
                    !raft_read_index_contradicts(consensus->raft, response.index);

    read_complete_local(consensus, response.request, ok, response.index);
    if (!ok) {
        /* The server refused the read request, usually because it is no longer the leader. Do not
         * resend at once, but wait for a new leader or for the next consensus_read_sweep. */
        consensus->reads.dirty = false;
    }
}

/* --- timeouts and leader changes --- */

/* Requeues the reads that were sent to the old leader, so that they go to the new one. */
void consensus_read_leader_changed(struct consensus *consensus)
{
    /* The Raft core fails all waiting reads when this server steps down. */
    assert(consensus->role == RAFT_LEADER || consensus->reads.token_count == 0);
    for (struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting); read != NULL;
         read = TAILQ_NEXT(read, entry)) {
        if (read->state == READ_SENT) {
            read->state = READ_QUEUED;
            read->index = 0;
        }
    }
    consensus->reads.dirty = true;
}

static bool read_is_overdue(const struct consensus *consensus, const struct consensus_read *read,
                            uint64_t now_ms)
{
    return read->dropped || consensus_pass_waited_ms(consensus, read->start_ms, now_ms) >=
                                consensus->options.rpc_hold_timeout_ms;
}

void consensus_read_sweep(struct consensus *consensus, uint64_t now_ms)
{
    uint64_t resent = 0;
    bool failed = true;

    while (failed) {
        failed = false;
        for (struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting); read != NULL;
             read = TAILQ_NEXT(read, entry)) {
            if (read_is_overdue(consensus, read, now_ms)) {
                read_remove(consensus, read);
                read_finish(consensus, read,
                            consensus->apply.failed ? CONSENSUS_EFULLHERE : CONSENSUS_ENOLEADER);
                consensus_journal_refused(consensus);
                failed = true;
                break;
            }
            if (read->state == READ_SENT && consensus->role != RAFT_LEADER &&
                duration_since_ms(read->sent_ms, now_ms) >= CONSENSUS_RESEND_MS) {
                /* The response may be lost or merely late, so the request keeps its number. */
                if (read->index != resent) {
                    resent = read->index;
                    (void)read_send(consensus, resent, read->consistency == CONSENSUS_CONSISTENT);
                }
                read->sent_ms = now_ms;
            }
        }
    }
    if (!TAILQ_EMPTY(&consensus->reads.waiting)) {
        consensus->reads.dirty = true;
        consensus_wake(consensus);
    }
}

void consensus_read_drop_waiting(struct consensus *consensus)
{
    struct consensus_read *read;

    TAILQ_FOREACH(read, &consensus->reads.waiting, entry)
    {
        read->dropped = true;
    }
    consensus_read_sweep(consensus, consensus_now_ms(consensus));
}

void consensus_read_stop(struct consensus *consensus)
{
    assert(consensus->stopping);
    while (!TAILQ_EMPTY(&consensus->reads.waiting)) {
        struct consensus_read *read = TAILQ_FIRST(&consensus->reads.waiting);

        read_remove(consensus, read);
        read_finish(consensus, read, CONSENSUS_ESTOPPED);
    }
}

void consensus_read_recheck(struct consensus *consensus)
{
    consensus->reads.dirty = true;
}
