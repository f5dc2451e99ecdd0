/* Carries a write from the queue into the leader's log, and reports its outcome once this
 * server has applied it. */

#include "server/consensus/consensus_write.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_append.h"
#include "server/consensus/consensus_error.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_metrics.h"
#include "server/consensus/consensus_pass.h"
#include "server/consensus/consensus_queue.h"
#include "server/consensus/consensus_quota.h"
#include "server/consensus/consensus_refusal.h"
#include "server/consensus/membership/consensus_handover.h"

bool consensus_write_pending(const struct consensus *consensus)
{
    return !TAILQ_EMPTY(&consensus->writes.queued) || !TAILQ_EMPTY(&consensus->writes.sent) ||
           consensus->writes.logged_count > 0 || !TAILQ_EMPTY(&consensus->quotas.held);
}

/* Reports `error` and frees the proposal, which must not be in any list. */
static void write_fail(struct consensus *consensus, struct consensus_proposal *proposal,
                       enum consensus_error error)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    assert(error != CONSENSUS_OK);
    consensus_quota_end(consensus, proposal);
    if (proposal->from == 0) {
        proposal->done(proposal->context, error, NULL);
    } else if (!consensus->stopping) {
        consensus_append_refuse(consensus, proposal, error);
    }
    free(proposal);
}

/* --- followers --- */

/* Returns whether writes may be forwarded now. A leader that declines writes has usually handed
 * over, and may be about to exit. The outcome of a write that is then on its way there is unknown,
 * so the writes wait for the next leader, or for CONSENSUS_RESEND_MS. */
static bool write_can_forward(const struct consensus *consensus)
{
    const struct consensus_writes *writes = &consensus->writes;

    if (consensus->leader == 0 || !peers_is_up(consensus->peers, consensus->leader)) {
        return false;
    }
    return writes->declined_term != consensus->term ||
           duration_since_ms(writes->declined_ms, consensus_now_ms(consensus)) >=
               CONSENSUS_RESEND_MS;
}

/* Forwards the first `count` queued commands to the leader in one message. Returns false if the
 * message cannot be sent. The commands then stay queued until the link is up again or they time
 * out. */
static bool write_forward(struct consensus *consensus, uint32_t count)
{
    struct buffer *out = &consensus->scratch;
    const uint64_t request = consensus_next_request(consensus);

    assert(consensus->leader != consensus->id);
    assert(count > 0);
    assert(count <= consensus->writes.queued_count);
    assert(count <= MESSAGE_COMMANDS_MAX);
    buffer_clear(out);
    message_put_propose(out, request, count);
    struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.queued);
    for (uint32_t i = 0; i < count; i++, proposal = TAILQ_NEXT(proposal, entry)) {
        assert(!proposal->malformed);
        assert(!proposal->alone || count == 1);
        buffer_put_string(out, slice_from(proposal->command, proposal->command_size));
    }
    if (out->failed ||
        !peers_send(consensus->peers, consensus->leader, MESSAGE_PROPOSE, buffer_slice(out))) {
        return false;
    }
    for (uint32_t i = 0; i < count; i++) {
        proposal = TAILQ_FIRST(&consensus->writes.queued);
        consensus_queue_remove(consensus, proposal);
        proposal->state = PROPOSAL_SENT;
        proposal->sent_to = consensus->leader;
        proposal->sent_ms = consensus_now_ms(consensus);
        proposal->request = request;
        proposal->position = i;
        proposal->batched = count > 1;
        TAILQ_INSERT_TAIL(&consensus->writes.sent, proposal, entry);
    }
    return true;
}

/* Forwards as many queued commands as one event loop iteration allows. The commands share one
 * message, except that each command marked `alone` gets its own message. */
static void write_tick_follower(struct consensus *consensus)
{
    uint32_t taken = 0;
    size_t bytes = 0;
    bool has_space = true;

    while (has_space && !TAILQ_EMPTY(&consensus->writes.queued)) {
        uint32_t count = 0;

        for (const struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.queued);
             proposal != NULL && has_space && !(proposal->alone && count > 0);
             proposal = TAILQ_NEXT(proposal, entry)) {
            bytes += proposal->command_size;
            taken++;
            count++;
            has_space = taken < CONSENSUS_ITERATION_COMMANDS_MAX &&
                        bytes < CONSENSUS_ITERATION_COMMAND_BYTES_MAX;
            if (proposal->alone) {
                break;
            }
        }
        if (!write_forward(consensus, count)) {
            return;
        }
    }
}

/* Handles the leader's refusal of a proposal. The leader refuses a whole message even if only some
 * of its commands are the cause, for example those that need disk space. Each command of a refused
 * message is therefore resent separately, unless the leader was merely busy. */
static void write_refused(struct consensus *consensus, struct consensus_proposal *proposal,
                          enum consensus_error error)
{
    assert(!proposal->alone || !proposal->batched); /* A write is resent this way only once. */
    if (proposal->batched && error != CONSENSUS_EBUSY) {
        proposal->alone = true;
        consensus_queue_add(consensus, proposal);
    } else {
        write_fail(consensus, proposal, error);
    }
}

void consensus_on_proposed(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct message_response response;
    struct consensus_proposal *next;

    (void)from;
    if (!message_get_response(payload, &response)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed response to a forwarded write");
        return;
    }
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.sent);
         proposal != NULL; proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->request != response.request) {
            continue;
        }
        consensus_queue_remove_sent(consensus, proposal);
        switch (response.status) {
        case MESSAGE_OK:
            if (response.index + proposal->position <= consensus->apply.index) {
                /* The entry was applied before we learned that it holds our command, so its result
                 * is lost. */
                write_fail(consensus, proposal, CONSENSUS_ELOST);
            } else {
                consensus_queue_add_logged(consensus, proposal, response.term,
                                           response.index + proposal->position);
            }
            break;
        case MESSAGE_NOT_LEADER:
            if (proposal->sent_to == consensus->leader) {
                consensus->writes.declined_term = consensus->term;
                consensus->writes.declined_ms = consensus_now_ms(consensus);
            }
            consensus_queue_add(consensus, proposal);
            break;
        case MESSAGE_FAILED:
            write_refused(consensus, proposal, consensus_error_from(response.error));
            break;
        }
    }
}

/* --- work in each event loop iteration --- */

/* Moves the queued writes that this server must refuse to `refused`. A malformed command must never
 * reach the log, because every server would exit when applying it. */
static void write_take_refused(struct consensus *consensus, struct consensus_proposals *refused)
{
    struct consensus_proposal *next;

    while (consensus->writes.queued_bytes > CONSENSUS_QUEUE_BYTES_MAX) {
        struct consensus_proposal *proposal =
            TAILQ_LAST(&consensus->writes.queued, consensus_proposals);

        consensus_queue_remove(consensus, proposal);
        proposal->refusal = CONSENSUS_EBUSY;
        TAILQ_INSERT_TAIL(refused, proposal, entry);
    }
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.queued);
         proposal != NULL; proposal = next) {
        enum consensus_error refusal = CONSENSUS_EMALFORMED;

        next = TAILQ_NEXT(proposal, entry);
        if (!proposal->malformed) {
            refusal = consensus_write_refusal(
                consensus, slice_from(proposal->command, proposal->command_size));
        }
        if (refusal != CONSENSUS_OK) {
            consensus_queue_remove(consensus, proposal);
            proposal->refusal = refusal;
            TAILQ_INSERT_TAIL(refused, proposal, entry);
        }
    }
}

/* Queues the held writes that may proceed. */
static void write_admit(struct consensus *consensus, struct consensus_proposals *refused)
{
    struct consensus_proposals admitted = TAILQ_HEAD_INITIALIZER(admitted);
    struct consensus_proposal *next;

    consensus_quota_admit(consensus, &admitted, refused);
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&admitted); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->from == 0) {
            consensus_queue_add(consensus, proposal);
        } else {
            consensus_append_admitted(consensus, proposal);
        }
    }
}

void consensus_write_tick(struct consensus *consensus)
{
    struct consensus_proposals refused = TAILQ_HEAD_INITIALIZER(refused);
    struct consensus_proposal *next;

    assert(consensus->loop.in_iteration);
    assert(TAILQ_EMPTY(&consensus->writes.completed));
    write_admit(consensus, &refused);
    write_take_refused(consensus, &refused);
    if (consensus->role == RAFT_LEADER) {
        consensus_append_tick(consensus);
    } else if (!TAILQ_EMPTY(&consensus->writes.queued) && write_can_forward(consensus)) {
        write_tick_follower(consensus);
    }
    /* Report the refusals last. A callback may queue another write, such as a client's next
     * pipelined request, and that write must not be proposed before it has been checked. */
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&refused); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        write_fail(consensus, proposal, proposal->refusal);
    }
}

/* --- completing writes --- */

struct consensus_proposal *consensus_write_at(struct consensus *consensus, raft_index index)
{
    if (consensus->writes.logged_count == 0) {
        return NULL;
    }
    /* Two proposals can wait for the same index if different leaders assigned it in different
     * terms. Only the proposal whose term equals that of the log entry is actually in the log. */
    const raft_term term = raft_term_at(consensus->raft, index);

    for (struct consensus_proposal *proposal =
             TAILQ_FIRST(&consensus->writes.logged[consensus_write_bucket(index)]);
         proposal != NULL; proposal = TAILQ_NEXT(proposal, entry)) {
        if (proposal->index == index && proposal->term == term) {
            assert(proposal->state == PROPOSAL_LOGGED);
            return proposal;
        }
    }
    return NULL;
}

/* Moves the proposals that wait for `index` to the list for consensus_write_complete. The entry at
 * `index` has been applied, and `term` is its term. */
void consensus_write_applied(struct consensus *consensus, raft_index index, uint64_t term)
{
    struct consensus_proposal *next;

    assert(index <= consensus->apply_index);
    for (struct consensus_proposal *proposal =
             TAILQ_FIRST(&consensus->writes.logged[consensus_write_bucket(index)]);
         proposal != NULL; proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->index != index) {
            continue;
        }
        consensus_queue_remove_logged(consensus, proposal);
        if (proposal->term != term) {
            /* Another leader's entry replaced this proposal. Term 0 makes consensus_write_complete
             * report it as lost. */
            proposal->term = 0;
        }
        proposal->state = PROPOSAL_COMPLETED;
        TAILQ_INSERT_TAIL(&consensus->writes.completed, proposal, entry);
    }
}

/* Fails the proposals up to index `last`. A snapshot has replaced those entries, so their outcome
 * is unknown here. */
void consensus_write_skipped(struct consensus *consensus, raft_index last)
{
    struct consensus_proposal *next;

    assert(last == consensus->apply.index);
    for (size_t i = 0; i < CONSENSUS_BUCKETS && consensus->writes.logged_count > 0; i++) {
        for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.logged[i]);
             proposal != NULL; proposal = next) {
            next = TAILQ_NEXT(proposal, entry);
            if (proposal->index <= last) {
                consensus_queue_remove_logged(consensus, proposal);
                write_fail(consensus, proposal, CONSENSUS_ELOST);
            }
        }
    }
}

void consensus_write_complete(struct consensus *consensus)
{
    consensus_quota_applied(consensus);
    while (!TAILQ_EMPTY(&consensus->writes.completed)) {
        struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.completed);

        assert(proposal->state == PROPOSAL_COMPLETED);
        assert(proposal->index <= consensus->apply_index); /* Only a committed write succeeds. */
        TAILQ_REMOVE(&consensus->writes.completed, proposal, entry);
        assert(TAILQ_FIRST(&consensus->writes.completed) != proposal);
        proposal->state = PROPOSAL_UNLISTED;
        if (proposal->term == 0) {
            write_fail(consensus, proposal, CONSENSUS_ELOST);
            continue;
        }
        consensus_quota_end(consensus, proposal);
        if (proposal->result.unfinished) {
            /* Other writes get their turn before the next step, which has its own timeout. */
            proposal->start_ms = consensus_now_ms(consensus);
            proposal->batched = false;
            consensus_queue_begin(consensus, proposal);
            continue;
        }
        consensus_metrics_write(consensus, proposal);
        proposal->result.index = proposal->index;
        proposal->done(proposal->context, CONSENSUS_OK, &proposal->result);
        free(proposal);
    }
}

/* --- timeouts and leader changes --- */

void consensus_write_leader_changed(struct consensus *consensus)
{
    consensus_append_leader_changed(consensus);
    /* Commands that we forwarded to the old leader may or may not be in its log. Give the old
     * leader some time to respond. After that, the periodic timeout check fails the commands. */
    consensus->writes.leader_changed_ms = consensus_now_ms(consensus);
}

/* Fails the proposals that were forwarded to server `id`. A link to or from that server has closed,
 * so the proposals or their responses may be lost. */
void consensus_write_peer_lost(struct consensus *consensus, raft_id id)
{
    struct consensus_proposal *next;

    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.sent);
         proposal != NULL; proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->sent_to == id) {
            consensus_queue_remove_sent(consensus, proposal);
            write_fail(consensus, proposal, CONSENSUS_ELOST);
        }
    }
}

/* Returns whether to stop waiting for a former leader's response to a forwarded command. If that
 * leader has already been silent for long, as before an election, a short further wait will do. */
static bool write_is_abandoned(const struct consensus *consensus,
                               const struct consensus_proposal *proposal, uint64_t now_ms)
{
    return proposal->sent_to != consensus->leader &&
           duration_since_ms(proposal->sent_ms, now_ms) >= CONSENSUS_RESEND_MS &&
           duration_since_ms(consensus->writes.leader_changed_ms, now_ms) >= CONSENSUS_LINGER_MS;
}

/* Fails the proposals in `list`, which are held or queued, that have waited for too long. */
static void write_expire(struct consensus *consensus, struct consensus_proposals *list,
                         uint64_t now_ms)
{
    struct consensus_proposal *next;

    for (struct consensus_proposal *proposal = TAILQ_FIRST(list); proposal != NULL;
         proposal = next) {
        const bool busy = consensus->role == RAFT_LEADER ||
                          (proposal->state == PROPOSAL_HELD && consensus->leader != 0);

        next = TAILQ_NEXT(proposal, entry);
        if (consensus_pass_waited_ms(consensus, proposal->start_ms, now_ms) >=
            consensus->options.rpc_hold_timeout_ms) {
            consensus_queue_remove(consensus, proposal);
            consensus_journal_refused(consensus);
            write_fail(consensus, proposal, busy ? CONSENSUS_EBUSY : CONSENSUS_ENOLEADER);
        }
    }
}

void consensus_write_sweep(struct consensus *consensus, uint64_t now_ms)
{
    const uint64_t hold_ms = consensus->options.rpc_hold_timeout_ms;
    struct consensus_proposal *next;

    write_expire(consensus, &consensus->quotas.held, now_ms);
    write_expire(consensus, &consensus->writes.queued, now_ms);
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.sent);
         proposal != NULL; proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (consensus_pass_waited_ms(consensus, proposal->start_ms, now_ms) >=
            CONSENSUS_COMMIT_MS) {
            consensus_queue_remove_sent(consensus, proposal);
            write_fail(consensus, proposal, CONSENSUS_EUNANSWERED);
        } else if (write_is_abandoned(consensus, proposal, now_ms)) {
            consensus_queue_remove_sent(consensus, proposal);
            write_fail(consensus, proposal, CONSENSUS_ELOST);
        }
    }
    for (size_t i = 0; i < CONSENSUS_BUCKETS && consensus->writes.logged_count > 0; i++) {
        for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.logged[i]);
             proposal != NULL; proposal = next) {
            const uint64_t waited_ms =
                consensus_pass_waited_ms(consensus, proposal->start_ms, now_ms);
            const bool overdue = waited_ms >= hold_ms &&
                                 (consensus->leader == 0 || waited_ms >= CONSENSUS_COMMIT_MS);

            next = TAILQ_NEXT(proposal, entry);
            if (!overdue && !consensus->disk.commits_stalled) {
                continue;
            }
            consensus_queue_remove_logged(consensus, proposal);
            write_fail(consensus, proposal,
                       consensus->leader == 0 ? CONSENSUS_ENOLEADER : CONSENSUS_EUNCOMMITTED);
        }
    }
}

/* Fails the held and queued writes with the callback `done`, or all of them if that is NULL. A
 * callback may submit another write, which stays. */
static void write_drop(struct consensus *consensus, consensus_propose_done done,
                       enum consensus_error error)
{
    struct consensus_proposals *const lists[] = {&consensus->writes.queued,
                                                 &consensus->quotas.held};
    struct consensus_proposals dropped = TAILQ_HEAD_INITIALIZER(dropped);
    struct consensus_proposal *next;

    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        for (struct consensus_proposal *proposal = TAILQ_FIRST(lists[i]); proposal != NULL;
             proposal = next) {
            next = TAILQ_NEXT(proposal, entry);
            if (done == NULL || proposal->done == done) {
                consensus_queue_remove(consensus, proposal);
                TAILQ_INSERT_TAIL(&dropped, proposal, entry);
            }
        }
    }
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&dropped); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        write_fail(consensus, proposal, error);
    }
}

void consensus_write_drop_queued(struct consensus *consensus)
{
    write_drop(consensus, NULL, CONSENSUS_ENOLEADER);
}

void consensus_write_withdraw(struct consensus *consensus, consensus_propose_done done)
{
    write_drop(consensus, done, CONSENSUS_ENOLEADER);
}

void consensus_write_stop(struct consensus *consensus)
{
    assert(consensus->stopping);
    while (!TAILQ_EMPTY(&consensus->writes.queued) || !TAILQ_EMPTY(&consensus->quotas.held)) {
        write_drop(consensus, NULL, CONSENSUS_ESTOPPED);
    }
    while (!TAILQ_EMPTY(&consensus->writes.sent)) {
        struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.sent);

        consensus_queue_remove_sent(consensus, proposal);
        write_fail(consensus, proposal, CONSENSUS_ESTOPPED);
    }
    for (size_t i = 0; i < CONSENSUS_BUCKETS; i++) {
        struct consensus_proposal *next;

        for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.logged[i]);
             proposal != NULL; proposal = next) {
            next = TAILQ_NEXT(proposal, entry);
            consensus_queue_remove_logged(consensus, proposal);
            write_fail(consensus, proposal, CONSENSUS_ESTOPPED);
        }
    }
    /* The callbacks can only have queued new writes. */
    assert(TAILQ_EMPTY(&consensus->writes.sent));
    assert(consensus->writes.logged_count == 0);
}

bool consensus_write_init(struct consensus *consensus)
{
    struct consensus_writes *writes = &consensus->writes;

    consensus_quota_init(consensus);
    TAILQ_INIT(&writes->queued);
    TAILQ_INIT(&writes->sent);
    for (size_t i = 0; i < CONSENSUS_BUCKETS; i++) {
        TAILQ_INIT(&writes->logged[i]);
    }
    TAILQ_INIT(&writes->completed);
    return consensus_append_init(consensus);
}

void consensus_write_deinit(struct consensus *consensus)
{
    consensus_quota_deinit(consensus);
    consensus_append_deinit(consensus);
}
