/* Carries a write from replica_propose into the leader's log, and reports its outcome once this
 * server has applied it. */

#include "server/replica/replica_write.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/replica/membership/replica_autopilot.h"
#include "server/replica/membership/replica_cluster.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/membership/replica_handover.h"
#include "server/replica/replica_error.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_pace.h"
#include "server/replica/storage/replica_space.h"
#include "server/replica/storage/replica_volume.h"

static size_t write_bucket(raft_index index)
{
    return (size_t)(index % REPLICA_BUCKETS);
}

bool replica_write_pending(const struct replica *replica)
{
    return !TAILQ_EMPTY(&replica->writes.queued) || !TAILQ_EMPTY(&replica->writes.sent) ||
           replica->writes.logged_count > 0;
}

/* --- accepting proposals --- */

/* Returns the memory that a queued proposal uses. The size of the struct is included, because the
 * struct is larger than a small command. */
static size_t write_bytes(const struct replica_proposal *proposal)
{
    return sizeof(*proposal) + proposal->command_size;
}

static void write_enqueue(struct replica *replica, struct replica_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    proposal->state = PROPOSAL_QUEUED;
    TAILQ_INSERT_TAIL(&replica->writes.queued, proposal, entry);
    replica->writes.queued_bytes += write_bytes(proposal);
    replica->writes.queued_count++;
}

void replica_propose(struct replica *replica, struct slice command, replica_propose_done done,
                     void *context)
{
    struct replica_proposal *proposal = malloc(sizeof(*proposal) + command.size);

    if (proposal == NULL) {
        replica_fatal("out of memory");
    }
    proposal->done = done;
    proposal->context = context;
    proposal->state = PROPOSAL_UNLISTED;
    proposal->start_ms = replica_now_ms(replica);
    proposal->start_ns = uv_hrtime();
    proposal->malformed = !command_valid(command);
    proposal->batched = false;
    proposal->alone = false;
    proposal->request = 0;
    proposal->position = 0;
    proposal->term = 0;
    proposal->index = 0;
    proposal->result.unfinished = false;
    proposal->command_size = command.size;
    memcpy(proposal->command, command.data, command.size);
    write_enqueue(replica, proposal);
    replica_wake(replica);
}

/* Reports `error` and frees the proposal, which must not be in any list. */
static void write_fail(struct replica_proposal *proposal, enum replica_error error)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    assert(error != REPLICA_OK);
    proposal->done(proposal->context, error, NULL);
    free(proposal);
}

static void write_unqueue(struct replica *replica, struct replica_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_QUEUED);
    assert(REPLICA_IS_LISTED(proposal));
    TAILQ_REMOVE(&replica->writes.queued, proposal, entry);
    assert(TAILQ_FIRST(&replica->writes.queued) != proposal);
    assert(TAILQ_LAST(&replica->writes.queued, replica_proposals) != proposal);
    assert(replica->writes.queued_bytes >= write_bytes(proposal));
    replica->writes.queued_bytes -= write_bytes(proposal);
    replica->writes.queued_count--;
    proposal->state = PROPOSAL_UNLISTED;
    assert((replica->writes.queued_count == 0) == TAILQ_EMPTY(&replica->writes.queued));
    assert((replica->writes.queued_count == 0) == (replica->writes.queued_bytes == 0));
}

static void write_logged(struct replica *replica, struct replica_proposal *proposal, uint64_t term,
                         uint64_t index)
{
    assert(proposal->state == PROPOSAL_UNLISTED);
    assert(index > replica->apply.index); /* Otherwise nothing would complete the write. */
    proposal->state = PROPOSAL_LOGGED;
    proposal->term = term;
    proposal->index = index;
    TAILQ_INSERT_TAIL(&replica->writes.logged[write_bucket(index)], proposal, entry);
    replica->writes.logged_count++;
}

static void write_remove_sent(struct replica *replica, struct replica_proposal *proposal)
{
    assert(proposal->state == PROPOSAL_SENT);
    assert(REPLICA_IS_LISTED(proposal));
    TAILQ_REMOVE(&replica->writes.sent, proposal, entry);
    assert(TAILQ_FIRST(&replica->writes.sent) != proposal);
    proposal->state = PROPOSAL_UNLISTED;
}

static void write_remove_logged(struct replica *replica, struct replica_proposal *proposal)
{
    const size_t bucket = write_bucket(proposal->index);

    assert(proposal->state == PROPOSAL_LOGGED);
    assert(REPLICA_IS_LISTED(proposal));
    assert(replica->writes.logged_count > 0);
    TAILQ_REMOVE(&replica->writes.logged[bucket], proposal, entry);
    proposal->state = PROPOSAL_UNLISTED;
    replica->writes.logged_count--;
    assert(replica->writes.logged_count > 0 || TAILQ_EMPTY(&replica->writes.logged[bucket]));
}

/* --- refusals --- */

/* Returns the reason why this server must refuse the command, or REPLICA_OK. */
static enum replica_error write_refusal(struct replica *replica, struct slice command)
{
    if (command.size > REPLICA_COMMAND_BYTES_MAX) {
        return REPLICA_ETOOLARGE;
    }
    if (replica->role == RAFT_LEADER && !replica_feature_level_permits(replica, command)) {
        return REPLICA_EUPGRADING;
    }
    /* This server could not compute the result. A leader's own commands, such as the end of a
     * session, may also rest on its wrong state. */
    if (replica->compare.differs) {
        return REPLICA_ENOLEADER;
    }
    if (replica->role != RAFT_LEADER && replica->operators.leave_ms != 0 &&
        replica_now_ms(replica) >= replica->operators.leave_ms) {
        return REPLICA_ENOLEADER; /* A removed server would not learn the result. */
    }
    replica_space_check(replica, command.size);
    if (atomic_load(&replica->log.full) && replica->role == RAFT_LEADER) {
        return REPLICA_ELOGFULL;
    }
    if (replica->disk.commits_stalled && replica->role == RAFT_LEADER) {
        return replica->disk.stalled ? REPLICA_EDISK : REPLICA_EQUORUMDISK;
    }
    /* When the store is almost full, only the leader refuses commands that add data, to keep a
     * reserve free for deletes. A follower has to apply whatever the leader commits anyway, so it
     * refuses such commands only once it has become unable to apply entries. */
    if (((replica->space.store_full && replica->role == RAFT_LEADER) || replica->apply.stalled) &&
        command_grows(command) &&
        (replica->apply.stalled || !replica_space_spares(replica, command))) {
        return REPLICA_EFULL;
    }
    return REPLICA_OK;
}

/* --- the leader --- */

/* Sends one response for all commands in a forwarded batch. */
static void write_respond_remote(struct replica *replica, const struct replica_remote_batch *batch,
                                 enum message_status status, enum replica_error error,
                                 uint64_t term, uint64_t index)
{
    const struct message_response response = {
        .request = batch->request,
        .status = status,
        .error = error == REPLICA_OK ? SLICE_EMPTY : slice_from_text(replica_strerror(error)),
        .term = term,
        .index = index};

    assert((status == MESSAGE_FAILED) == (error != REPLICA_OK));
    assert((status == MESSAGE_OK) == (index != 0));
    buffer_clear(&replica->scratch);
    message_put_response(&replica->scratch, &response);
    (void)peers_send(replica->peers, batch->from, MESSAGE_PROPOSED,
                     /* If the response is lost, the follower times out. */
                     buffer_slice(&replica->scratch));
}

void replica_on_propose(struct replica *replica, raft_id from, struct slice payload)
{
    struct replica_remote_batch batch = {.from = from};
    struct reader reader;
    enum replica_error refusal = REPLICA_OK;

    if (!message_get_propose(payload, &batch.request, &batch.count, &reader)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed proposal");
        return;
    }
    if (replica->role != RAFT_LEADER || replica->compare.differs) {
        write_respond_remote(replica, &batch, MESSAGE_NOT_LEADER, REPLICA_OK, 0, 0);
        return;
    }
    const struct reader commands = reader;

    for (uint32_t i = 0; i < batch.count && refusal == REPLICA_OK; i++) {
        const struct slice command = reader_string(&reader);

        refusal = command_valid(command) ? write_refusal(replica, command) : REPLICA_EUNKNOWN;
    }
    batch.offset = replica->writes.remote_bytes.size;
    batch.size = (size_t)(commands.end - commands.at);
    if (refusal == REPLICA_OK &&
        replica->writes.remote_bytes.size + batch.size > REPLICA_REMOTE_BYTES_MAX) {
        refusal = REPLICA_EBUSY;
    }
    if (refusal != REPLICA_OK) {
        write_respond_remote(replica, &batch, MESSAGE_FAILED, refusal, 0, 0);
        return;
    }
    if (replica->writes.remote_count == replica->writes.remote_capacity) {
        const size_t capacity =
            replica->writes.remote_capacity == 0 ? 16 : 2 * replica->writes.remote_capacity;
        struct replica_remote_batch *grown =
            realloc(replica->writes.remote, capacity * sizeof(*replica->writes.remote));

        if (grown == NULL) {
            replica_fatal("out of memory");
        }
        replica->writes.remote = grown;
        replica->writes.remote_capacity = capacity;
    }
    buffer_append(&replica->writes.remote_bytes, commands.at, batch.size);
    if (replica->writes.remote_bytes.failed) {
        replica_fatal("out of memory");
    }
    assert(replica->writes.remote_count < replica->writes.remote_capacity);
    assert(batch.offset + batch.size == replica->writes.remote_bytes.size);
    replica->writes.remote[replica->writes.remote_count++] = batch;
    /* The exact index is not known yet, but the follower must count as waiting when the entries are
     * sent. */
    replica_pace_forwarded(replica, from, raft_last_index(replica->raft) + 1);
}

/* Stamps a command with the leader's clock and adds it to the batch. */
static void write_batch_add(struct replica *replica, size_t *count, char *command, size_t size)
{
    const bool stamped = command_stamp(command, size, replica_now_ms(replica));

    assert(stamped); /* The command was validated earlier. */
    assert(*count < REPLICA_BATCH_MAX);
    if (command_type_of(slice_from(command, size)) == COMMAND_JOURNALED) {
        command_stamp_wall(command, wall_now_ms());
    }
    replica->writes.batch[(*count)++] =
        (struct raft_entry){.type = RAFT_ENTRY_COMMAND, .data = command, .size = size};
}

/* The commands that the leader proposes in one event loop iteration. */
struct write_round {
    size_t count;
    size_t bytes;
    size_t remote_at; /* position of the first forwarded command in writes.batch */
    size_t remote_taken;
    /* position in writes.batch of the first command from this server's own clients */
    size_t local_at;
    size_t local_taken;
};

/* Adds the commands with which a new leader starts its term: LEADER_START and, in a new cluster,
 * the commands that set the autopilot settings, the cluster ID and the feature level. The settings
 * must precede all client requests. Otherwise a client could read them as missing and base a
 * check-and-set on that result. */
static void write_collect_start(struct replica *replica, struct write_round *round)
{
    size_t ends[4];
    size_t at = 0;

    assert(round->count == 0); /* The commands that start the term come first. */
    buffer_clear(&replica->command);
    command_encode_leader_start(&replica->command);
    ends[0] = replica->command.size;
    replica_autopilot_start(replica, &replica->command);
    ends[1] = replica->command.size;
    replica_cluster_start(replica, &replica->command);
    ends[2] = replica->command.size;
    replica_feature_level_start(replica, &replica->command);
    ends[3] = replica->command.size;
    if (replica->command.failed) {
        replica_fatal("out of memory");
    }
    for (size_t i = 0; i < ARRAY_COUNT(ends); i++) {
        if (ends[i] > at) {
            write_batch_add(replica, &round->count, replica->command.data + at, ends[i] - at);
        }
        at = ends[i];
    }
}

/* Adds batches that other servers forwarded, as long as they fit. A batch gets a single response,
 * so it is never split. The first batch is added regardless of its size, unless local commands
 * precede it. */
static void write_collect_remote(struct replica *replica, struct write_round *round)
{
    round->remote_at = round->count;
    while (round->remote_taken < replica->writes.remote_count) {
        const struct replica_remote_batch *batch = &replica->writes.remote[round->remote_taken];
        struct reader reader;

        if (round->bytes > 0 &&
            (round->count + batch->count > REPLICA_ITERATION_COMMANDS_MAX ||
             round->bytes + batch->size > REPLICA_ITERATION_COMMAND_BYTES_MAX)) {
            return;
        }
        assert(batch->offset + batch->size <= replica->writes.remote_bytes.size);
        assert(round->count + batch->count <= REPLICA_BATCH_MAX);
        reader =
            reader_from(slice_from(replica->writes.remote_bytes.data + batch->offset, batch->size));
        for (uint32_t i = 0; i < batch->count; i++) {
            const struct slice command = reader_string(&reader);
            const size_t offset = (size_t)(command.data - replica->writes.remote_bytes.data);

            write_batch_add(replica, &round->count, replica->writes.remote_bytes.data + offset,
                            command.size);
        }
        assert(reader_done(&reader));
        round->bytes += batch->size;
        round->remote_taken++;
    }
}

static void write_collect_local(struct replica *replica, struct write_round *round)
{
    round->local_at = round->count;
    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued);
         proposal != NULL && round->count < REPLICA_ITERATION_COMMANDS_MAX &&
         round->bytes < REPLICA_ITERATION_COMMAND_BYTES_MAX;
         proposal = TAILQ_NEXT(proposal, entry)) {
        assert(!proposal->malformed);
        assert(proposal->command_size <= REPLICA_COMMAND_BYTES_MAX);
        write_batch_add(replica, &round->count, proposal->command, proposal->command_size);
        round->bytes += proposal->command_size;
        round->local_taken++;
    }
}

/* Collects the commands to propose. The commands that start the term come first. The order of
 * forwarded and local commands alternates from one call to the next, so that neither kind
 * starves. */
static void write_collect(struct replica *replica, struct write_round *round)
{
    if (replica->writes.start_pending) {
        write_collect_start(replica, round);
    }
    if (replica->writes.local_first) {
        write_collect_local(replica, round);
        write_collect_remote(replica, round);
    } else {
        write_collect_remote(replica, round);
        write_collect_local(replica, round);
    }
    replica->writes.local_first = !replica->writes.local_first;
}

static void write_remote_drop(struct replica *replica, size_t taken)
{
    if (taken == 0) {
        return;
    }
    assert(taken <= replica->writes.remote_count);
    const size_t offset = taken < replica->writes.remote_count
                              ? replica->writes.remote[taken].offset
                              : replica->writes.remote_bytes.size;

    replica->writes.remote_bytes.size -= offset;
    if (replica->writes.remote_bytes.size > 0) {
        memmove(replica->writes.remote_bytes.data, replica->writes.remote_bytes.data + offset,
                replica->writes.remote_bytes.size);
    }
    replica->writes.remote_count -= taken;
    memmove(replica->writes.remote, replica->writes.remote + taken,
            replica->writes.remote_count * sizeof(*replica->writes.remote));
    for (size_t i = 0; i < replica->writes.remote_count; i++) {
        replica->writes.remote[i].offset -= offset;
    }
    assert(replica->writes.remote_count > 0 ? replica->writes.remote[0].offset == 0
                                            : replica->writes.remote_bytes.size == 0);
}

/* Tells each proposer the term and index of its commands. The entries start at index `first`, in
 * the order that write_collect used. The responses travel on the same links as the entries, so a
 * follower receives its response before it learns that the entries are committed. */
static void write_accepted(struct replica *replica, const struct write_round *round, uint64_t term,
                           raft_index first)
{
    raft_index index = first + round->remote_at;

    assert(round->remote_taken <= replica->writes.remote_count);
    assert(round->local_taken <= replica->writes.queued_count);
    replica->writes.start_pending = false;
    for (size_t i = 0; i < round->remote_taken; i++) {
        write_respond_remote(replica, &replica->writes.remote[i], MESSAGE_OK, REPLICA_OK, term,
                             index);
        index += replica->writes.remote[i].count;
        replica_pace_forwarded(replica, replica->writes.remote[i].from, index - 1);
    }
    assert(index <= first + round->count);
    index = first + round->local_at;
    for (size_t i = 0; i < round->local_taken; i++) {
        struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued);

        /* A wrong index would give this client the result of another command. */
        assert(replica->writes.batch[round->local_at + i].data == proposal->command);
        write_unqueue(replica, proposal);
        write_logged(replica, proposal, term, index++);
    }
}

/* Proposes the waiting commands to the Raft core as one batch. While the local disk or the
 * followers lag far behind, the commands stay in their queues, whose size is limited. */
static void write_tick_leader(struct replica *replica)
{
    struct write_round round = {0};
    struct raft_event event = {.type = RAFT_EVENT_PROPOSE, .now_ms = replica_now_ms(replica)};
    const raft_index first = raft_last_index(replica->raft) + 1;
    const uint64_t term = raft_term_now(replica->raft);
    size_t waiting = replica->writes.queued_count + replica->writes.start_pending;

    assert(replica->role == RAFT_LEADER);
    for (size_t i = 0; i < replica->writes.remote_count; i++) {
        waiting += replica->writes.remote[i].count;
    }
    if (replica_pace_gathers(replica, waiting) ||
        wal_pending_bytes(replica->wal) > REPLICA_PENDING_BYTES_MAX ||
        replica_volume_limits_proposals(replica)) {
        return;
    }
    write_collect(replica, &round);
    assert(round.count > 0);
    event.entries = replica->writes.batch;
    event.entry_count = round.count;
    /* The core borrows the commands during this call. */
    if (replica_step(replica, &event) != RAFT_OK) {
        /* The Raft core refused the batch, because too many entries are uncommitted or a leadership
         * transfer is in progress. The commands stay queued. */
        return;
    }
    assert(raft_last_index(replica->raft) == first + round.count - 1);
    assert(raft_term_at(replica->raft, first) == term);
    metrics_count(replica->options.metrics, METRIC_RAFT_APPLY, round.count);
    metrics_gauge(replica->options.metrics, METRIC_RAFT_LEADER_DISPATCH_NUM_LOGS,
                  (double)round.count);
    write_accepted(replica, &round, term, first);
    write_remote_drop(replica, round.remote_taken);
    if (replica->writes.remote_count > 0 || !TAILQ_EMPTY(&replica->writes.queued)) {
        replica_wake(replica); /* Propose the rest in the next iteration. */
    }
}

/* --- followers --- */

/* Forwards the first `count` queued commands to the leader in one message. Returns false if the
 * message cannot be sent. The commands then stay queued until the link is up again or they time
 * out. */
static bool write_forward(struct replica *replica, uint32_t count)
{
    struct buffer *out = &replica->scratch;
    const uint64_t request = replica_next_request(replica);

    assert(replica->leader != replica->id);
    assert(count > 0);
    assert(count <= replica->writes.queued_count);
    assert(count <= MESSAGE_COMMANDS_MAX);
    buffer_clear(out);
    message_put_propose(out, request, count);
    struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued);
    for (uint32_t i = 0; i < count; i++, proposal = TAILQ_NEXT(proposal, entry)) {
        assert(!proposal->malformed);
        assert(!proposal->alone || count == 1);
        buffer_put_string(out, slice_from(proposal->command, proposal->command_size));
    }
    if (out->failed ||
        !peers_send(replica->peers, replica->leader, MESSAGE_PROPOSE, buffer_slice(out))) {
        return false;
    }
    for (uint32_t i = 0; i < count; i++) {
        proposal = TAILQ_FIRST(&replica->writes.queued);
        write_unqueue(replica, proposal);
        proposal->state = PROPOSAL_SENT;
        proposal->sent_to = replica->leader;
        proposal->sent_ms = replica_now_ms(replica);
        proposal->request = request;
        proposal->position = i;
        proposal->batched = count > 1;
        TAILQ_INSERT_TAIL(&replica->writes.sent, proposal, entry);
    }
    return true;
}

/* Forwards as many queued commands as one event loop iteration allows. The commands share one
 * message, except that each command marked `alone` gets its own message. */
static void write_tick_follower(struct replica *replica)
{
    uint32_t taken = 0;
    size_t bytes = 0;
    bool has_space = true;

    while (has_space && !TAILQ_EMPTY(&replica->writes.queued)) {
        uint32_t count = 0;

        for (const struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued);
             proposal != NULL && has_space && !(proposal->alone && count > 0);
             proposal = TAILQ_NEXT(proposal, entry)) {
            bytes += proposal->command_size;
            taken++;
            count++;
            has_space = taken < REPLICA_ITERATION_COMMANDS_MAX &&
                        bytes < REPLICA_ITERATION_COMMAND_BYTES_MAX;
            if (proposal->alone) {
                break;
            }
        }
        if (!write_forward(replica, count)) {
            return;
        }
    }
}

/* Handles the leader's refusal of a proposal. The leader refuses a whole message even if only some
 * of its commands are the cause, for example those that need disk space. Each command of a refused
 * message is therefore resent separately, unless the leader was merely busy. */
static void write_refused(struct replica *replica, struct replica_proposal *proposal,
                          enum replica_error error)
{
    assert(!proposal->alone || !proposal->batched); /* A write is resent this way only once. */
    if (proposal->batched && error != REPLICA_EBUSY) {
        proposal->alone = true;
        write_enqueue(replica, proposal);
    } else {
        write_fail(proposal, error);
    }
}

void replica_on_proposed(struct replica *replica, struct slice payload)
{
    struct message_response response;
    struct replica_proposal *next;

    if (!message_get_response(payload, &response)) {
        log_write(LOG_WARN, REPLICA_LOG, "dropped a malformed response to a forwarded write");
        return;
    }
    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.sent); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->request != response.request) {
            continue;
        }
        write_remove_sent(replica, proposal);
        switch (response.status) {
        case MESSAGE_OK:
            if (response.index + proposal->position <= replica->apply.index) {
                /* The entry was applied before we learned that it holds our command, so its result
                 * is lost. */
                write_fail(proposal, REPLICA_ELOST);
            } else {
                write_logged(replica, proposal, response.term, response.index + proposal->position);
            }
            break;
        case MESSAGE_NOT_LEADER:
            write_enqueue(replica, proposal);
            break;
        case MESSAGE_FAILED:
            write_refused(replica, proposal, replica_error_from(response.error));
            break;
        }
    }
}

/* --- work in each event loop iteration --- */

/* Moves the queued writes that this server must refuse to `refused`. A malformed command must never
 * reach the log, because every server would exit when applying it. */
static void write_take_refused(struct replica *replica, struct replica_proposals *refused)
{
    struct replica_proposal *next;

    while (replica->writes.queued_bytes > REPLICA_QUEUE_BYTES_MAX) {
        struct replica_proposal *proposal = TAILQ_LAST(&replica->writes.queued, replica_proposals);

        write_unqueue(replica, proposal);
        proposal->refusal = REPLICA_EBUSY;
        TAILQ_INSERT_TAIL(refused, proposal, entry);
    }
    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued); proposal != NULL;
         proposal = next) {
        enum replica_error refusal = REPLICA_EMALFORMED;

        next = TAILQ_NEXT(proposal, entry);
        if (!proposal->malformed) {
            refusal = write_refusal(replica, slice_from(proposal->command, proposal->command_size));
        }
        if (refusal != REPLICA_OK) {
            write_unqueue(replica, proposal);
            proposal->refusal = refusal;
            TAILQ_INSERT_TAIL(refused, proposal, entry);
        }
    }
}

void replica_write_tick(struct replica *replica)
{
    struct replica_proposals refused = TAILQ_HEAD_INITIALIZER(refused);
    struct replica_proposal *next;

    assert(replica->loop.in_iteration);
    assert(TAILQ_EMPTY(&replica->writes.completed));
    write_take_refused(replica, &refused);
    if (replica->role == RAFT_LEADER) {
        write_tick_leader(replica);
    } else if (!TAILQ_EMPTY(&replica->writes.queued) && replica->leader != 0 &&
               peers_is_up(replica->peers, replica->leader)) {
        write_tick_follower(replica);
    }
    /* Report the refusals last. A callback may queue another write, such as a client's next
     * pipelined request, and that write must not be proposed before it has been checked. */
    for (struct replica_proposal *proposal = TAILQ_FIRST(&refused); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        write_fail(proposal, proposal->refusal);
    }
}

/* --- completing writes --- */

struct replica_proposal *replica_write_at(struct replica *replica, raft_index index)
{
    if (replica->writes.logged_count == 0) {
        return NULL;
    }
    /* Two proposals can wait for the same index if different leaders assigned it in different
     * terms. Only the proposal whose term equals that of the log entry is actually in the log. */
    const raft_term term = raft_term_at(replica->raft, index);

    for (struct replica_proposal *proposal =
             TAILQ_FIRST(&replica->writes.logged[write_bucket(index)]);
         proposal != NULL; proposal = TAILQ_NEXT(proposal, entry)) {
        if (proposal->index == index && proposal->term == term) {
            assert(proposal->state == PROPOSAL_LOGGED);
            return proposal;
        }
    }
    return NULL;
}

/* Moves the proposals that wait for `index` to the list for replica_write_complete. The entry at
 * `index` has been applied, and `term` is its term. */
void replica_write_applied(struct replica *replica, raft_index index, uint64_t term)
{
    struct replica_proposal *next;

    assert(index <= replica->apply_index);
    for (struct replica_proposal *proposal =
             TAILQ_FIRST(&replica->writes.logged[write_bucket(index)]);
         proposal != NULL; proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->index != index) {
            continue;
        }
        write_remove_logged(replica, proposal);
        if (proposal->term != term) {
            /* Another leader's entry replaced this proposal. Term 0 makes replica_write_complete
             * report it as lost. */
            proposal->term = 0;
        }
        proposal->state = PROPOSAL_COMPLETED;
        TAILQ_INSERT_TAIL(&replica->writes.completed, proposal, entry);
    }
}

/* Fails the proposals up to index `last`. A snapshot has replaced those entries, so their outcome
 * is unknown here. */
void replica_write_skipped(struct replica *replica, raft_index last)
{
    struct replica_proposal *next;

    assert(last == replica->apply.index);
    for (size_t i = 0; i < REPLICA_BUCKETS && replica->writes.logged_count > 0; i++) {
        for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.logged[i]);
             proposal != NULL; proposal = next) {
            next = TAILQ_NEXT(proposal, entry);
            if (proposal->index <= last) {
                write_remove_logged(replica, proposal);
                write_fail(proposal, REPLICA_ELOST);
            }
        }
    }
}

void replica_write_complete(struct replica *replica)
{
    while (!TAILQ_EMPTY(&replica->writes.completed)) {
        struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.completed);

        assert(proposal->state == PROPOSAL_COMPLETED);
        assert(proposal->index <= replica->apply_index); /* Only a committed write succeeds. */
        TAILQ_REMOVE(&replica->writes.completed, proposal, entry);
        assert(TAILQ_FIRST(&replica->writes.completed) != proposal);
        proposal->state = PROPOSAL_UNLISTED;
        if (proposal->term == 0) {
            write_fail(proposal, REPLICA_ELOST);
            continue;
        }
        if (proposal->result.unfinished) {
            /* Other writes get their turn before the next step, which has its own timeout. */
            proposal->start_ms = replica_now_ms(replica);
            proposal->batched = false;
            write_enqueue(replica, proposal);
            replica_wake(replica);
            continue;
        }
        replica_metrics_write(replica, proposal);
        proposal->result.index = proposal->index;
        proposal->done(proposal->context, REPLICA_OK, &proposal->result);
        free(proposal);
    }
}

/* --- timeouts and leader changes --- */

void replica_write_leader_changed(struct replica *replica)
{
    /* Forwarded commands that never reached the log had no effect, so their senders may retry
     * them. */
    if (replica->role != RAFT_LEADER) {
        for (size_t i = 0; i < replica->writes.remote_count; i++) {
            write_respond_remote(replica, &replica->writes.remote[i], MESSAGE_NOT_LEADER,
                                 REPLICA_OK, 0, 0);
        }
        replica->writes.remote_count = 0;
        buffer_clear(&replica->writes.remote_bytes);
        replica->writes.start_pending = false;
    }
    /* Commands that we forwarded to the old leader may or may not be in its log. Give the old
     * leader some time to respond. After that, the periodic timeout check fails the commands. */
    replica->writes.leader_changed_ms = replica_now_ms(replica);
}

/* Fails the proposals that were forwarded to server `id`. A link to or from that server has closed,
 * so the proposals or their responses may be lost. */
void replica_write_peer_lost(struct replica *replica, raft_id id)
{
    struct replica_proposal *next;

    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.sent); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->sent_to == id) {
            write_remove_sent(replica, proposal);
            write_fail(proposal, REPLICA_ELOST);
        }
    }
}

/* Returns whether to stop waiting for a former leader's response to a forwarded command. If that
 * leader has already been silent for long, as before an election, a short further wait will do. */
static bool write_is_abandoned(const struct replica *replica,
                               const struct replica_proposal *proposal, uint64_t now_ms)
{
    return proposal->sent_to != replica->leader &&
           duration_since_ms(proposal->sent_ms, now_ms) >= REPLICA_RESEND_MS &&
           duration_since_ms(replica->writes.leader_changed_ms, now_ms) >= REPLICA_LINGER_MS;
}

void replica_write_sweep(struct replica *replica, uint64_t now_ms)
{
    const uint64_t hold_ms = replica->options.rpc_hold_timeout_ms;
    struct replica_proposal *next;

    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (duration_since_ms(proposal->start_ms, now_ms) >= hold_ms) {
            write_unqueue(replica, proposal);
            replica_journal_refused(replica);
            write_fail(proposal, replica->role == RAFT_LEADER ? REPLICA_EBUSY : REPLICA_ENOLEADER);
        }
    }
    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.sent); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (duration_since_ms(proposal->start_ms, now_ms) >= REPLICA_COMMIT_MS) {
            write_remove_sent(replica, proposal);
            write_fail(proposal, REPLICA_EUNANSWERED);
        } else if (write_is_abandoned(replica, proposal, now_ms)) {
            write_remove_sent(replica, proposal);
            write_fail(proposal, REPLICA_ELOST);
        }
    }
    for (size_t i = 0; i < REPLICA_BUCKETS && replica->writes.logged_count > 0; i++) {
        for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.logged[i]);
             proposal != NULL; proposal = next) {
            const uint64_t waited_ms = duration_since_ms(proposal->start_ms, now_ms);
            const bool overdue =
                waited_ms >= hold_ms && (replica->leader == 0 || waited_ms >= REPLICA_COMMIT_MS);

            next = TAILQ_NEXT(proposal, entry);
            if (!overdue && !replica->disk.commits_stalled) {
                continue;
            }
            write_remove_logged(replica, proposal);
            write_fail(proposal, replica->leader == 0 ? REPLICA_ENOLEADER : REPLICA_EUNCOMMITTED);
        }
    }
}

void replica_write_drop_queued(struct replica *replica)
{
    /* A callback may queue another write, which must stay. */
    for (size_t left = replica->writes.queued_count; left > 0; left--) {
        struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued);

        write_unqueue(replica, proposal);
        write_fail(proposal, REPLICA_ENOLEADER);
    }
}

void replica_write_withdraw(struct replica *replica, replica_propose_done done)
{
    struct replica_proposal *next;

    for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued); proposal != NULL;
         proposal = next) {
        next = TAILQ_NEXT(proposal, entry);
        if (proposal->done == done) {
            write_unqueue(replica, proposal);
            write_fail(proposal, REPLICA_ENOLEADER);
        }
    }
}

void replica_write_stop(struct replica *replica)
{
    assert(replica->stopping);
    while (!TAILQ_EMPTY(&replica->writes.queued)) {
        struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.queued);

        write_unqueue(replica, proposal);
        write_fail(proposal, REPLICA_ESTOPPED);
    }
    while (!TAILQ_EMPTY(&replica->writes.sent)) {
        struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.sent);

        write_remove_sent(replica, proposal);
        write_fail(proposal, REPLICA_ESTOPPED);
    }
    for (size_t i = 0; i < REPLICA_BUCKETS; i++) {
        struct replica_proposal *next;

        for (struct replica_proposal *proposal = TAILQ_FIRST(&replica->writes.logged[i]);
             proposal != NULL; proposal = next) {
            next = TAILQ_NEXT(proposal, entry);
            write_remove_logged(replica, proposal);
            write_fail(proposal, REPLICA_ESTOPPED);
        }
    }
    /* The callbacks can only have queued new writes. */
    assert(TAILQ_EMPTY(&replica->writes.sent));
    assert(replica->writes.logged_count == 0);
}

bool replica_write_init(struct replica *replica)
{
    struct replica_writes *writes = &replica->writes;

    TAILQ_INIT(&writes->queued);
    TAILQ_INIT(&writes->sent);
    for (size_t i = 0; i < REPLICA_BUCKETS; i++) {
        TAILQ_INIT(&writes->logged[i]);
    }
    TAILQ_INIT(&writes->completed);
    writes->batch = calloc(REPLICA_BATCH_MAX, sizeof(*writes->batch));
    return writes->batch != NULL;
}

void replica_write_deinit(struct replica *replica)
{
    buffer_deinit(&replica->writes.remote_bytes);
    free(replica->writes.remote);
    free(replica->writes.batch);
}

void replica_write_elected(struct replica *replica)
{
    replica->writes.start_pending = true;
}
