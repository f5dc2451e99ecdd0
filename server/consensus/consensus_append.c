/* The leader's part of a write: receives the commands that followers forward, and appends them to
 * the log together with those of its own clients. */

#include "server/consensus/consensus_append.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_pace.h"
#include "server/consensus/consensus_pass.h"
#include "server/consensus/consensus_queue.h"
#include "server/consensus/consensus_quota.h"
#include "server/consensus/consensus_refusal.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_cluster.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/storage/consensus_volume.h"

/* --- forwarded commands --- */

/* Sends one response for all commands in a forwarded batch. */
static void append_respond_remote(struct consensus *consensus,
                                  const struct consensus_remote_batch *batch,
                                  enum message_status status, enum consensus_error error,
                                  uint64_t term, uint64_t index)
{
    const struct message_response response = {
        .request = batch->request,
        .status = status,
        .error = error == CONSENSUS_OK ? SLICE_EMPTY : slice_from_text(consensus_strerror(error)),
        .term = term,
        .index = index};

    assert((status == MESSAGE_FAILED) == (error != CONSENSUS_OK));
    assert((status == MESSAGE_OK) == (index != 0));
    buffer_clear(&consensus->scratch);
    message_put_response(&consensus->scratch, &response);
    (void)peers_send(consensus->peers, batch->from, MESSAGE_PROPOSED,
                     /* If the response is lost, the follower times out. */
                     buffer_slice(&consensus->scratch));
}

/* Holds a forwarded batch that is too costly for now. A batch gets a single response, so only one
 * command can be held. A larger batch is refused, and every version of a follower then sends each
 * command alone (write_refused in consensus_write.c). The cheap ones among them then pass. */
static void append_hold_remote(struct consensus *consensus,
                               const struct consensus_remote_batch *batch, struct reader commands)
{
    if (batch->count > 1) {
        append_respond_remote(consensus, batch, MESSAGE_FAILED, CONSENSUS_ETOOLARGE, 0, 0);
        return;
    }
    struct consensus_proposal *proposal = consensus_queue_new(consensus, reader_string(&commands));

    proposal->from = batch->from;
    proposal->request = batch->request;
    consensus_quota_hold(consensus, proposal);
    consensus_wake(consensus);
}

/* Queues, holds or refuses the forwarded commands in `reader`. `admitted` means that they have been
 * held already. */
static void append_receive(struct consensus *consensus, struct consensus_remote_batch batch,
                           struct reader reader, bool admitted)
{
    enum consensus_error refusal = CONSENSUS_OK;

    if (consensus->role != RAFT_LEADER || consensus->compare.differs) {
        append_respond_remote(consensus, &batch, MESSAGE_NOT_LEADER, CONSENSUS_OK, 0, 0);
        return;
    }
    const struct reader commands = reader;

    for (uint32_t i = 0; i < batch.count && refusal == CONSENSUS_OK; i++) {
        const struct slice command = reader_string(&reader);

        refusal = command_valid(command) ? consensus_write_refusal(consensus, command)
                                         : CONSENSUS_EUNKNOWN;
    }
    batch.offset = consensus->appends.remote_bytes.size;
    batch.size = (size_t)(commands.end - commands.at);
    if (refusal == CONSENSUS_OK &&
        consensus->appends.remote_bytes.size + batch.size > CONSENSUS_REMOTE_BYTES_MAX) {
        refusal = CONSENSUS_EBUSY;
    }
    if (refusal != CONSENSUS_OK) {
        append_respond_remote(consensus, &batch, MESSAGE_FAILED, refusal, 0, 0);
        return;
    }
    if (!admitted && !consensus_quota_admit_batch(consensus, commands, batch.count)) {
        append_hold_remote(consensus, &batch, commands);
        return;
    }
    if (consensus->appends.remote_count == consensus->appends.remote_capacity) {
        const size_t capacity =
            consensus->appends.remote_capacity == 0 ? 16 : 2 * consensus->appends.remote_capacity;
        struct consensus_remote_batch *grown =
            realloc(consensus->appends.remote, capacity * sizeof(*consensus->appends.remote));

        if (grown == NULL) {
            consensus_fatal("out of memory");
        }
        consensus->appends.remote = grown;
        consensus->appends.remote_capacity = capacity;
    }
    buffer_append(&consensus->appends.remote_bytes, commands.at, batch.size);
    if (consensus->appends.remote_bytes.failed) {
        consensus_fatal("out of memory");
    }
    assert(consensus->appends.remote_count < consensus->appends.remote_capacity);
    assert(batch.offset + batch.size == consensus->appends.remote_bytes.size);
    consensus->appends.remote[consensus->appends.remote_count++] = batch;
    consensus->appends.remote_commands += batch.count;
    /* The exact index is not known yet, but the follower must count as waiting when the entries are
     * sent. */
    consensus_pace_forwarded(consensus, batch.from, raft_last_index(consensus->raft) + 1);
}

void consensus_on_propose(struct consensus *consensus, raft_id from, struct slice payload)
{
    struct consensus_remote_batch batch = {.from = from};
    struct reader reader;

    if (!message_get_propose(payload, &batch.request, &batch.count, &reader)) {
        log_write(LOG_WARN, CONSENSUS_LOG, "dropped a malformed proposal");
        return;
    }
    append_receive(consensus, batch, reader, false);
}

void consensus_append_admitted(struct consensus *consensus, struct consensus_proposal *proposal)
{
    const struct consensus_remote_batch batch = {
        .from = proposal->from, .request = proposal->request, .count = 1};
    struct buffer commands = {0};

    buffer_put_string(&commands, slice_from(proposal->command, proposal->command_size));
    if (commands.failed) {
        consensus_fatal("out of memory");
    }
    append_receive(consensus, batch, reader_from(buffer_slice(&commands)), true);
    buffer_deinit(&commands);
    free(proposal);
}

void consensus_append_refuse(struct consensus *consensus, const struct consensus_proposal *proposal,
                             enum consensus_error error)
{
    const struct consensus_remote_batch batch = {.from = proposal->from,
                                                 .request = proposal->request};

    append_respond_remote(consensus, &batch, MESSAGE_FAILED, error, 0, 0);
}

void consensus_append_leader_changed(struct consensus *consensus)
{
    /* Forwarded commands that never reached the log had no effect, so their senders may retry
     * them. */
    if (consensus->role != RAFT_LEADER) {
        for (size_t i = 0; i < consensus->appends.remote_count; i++) {
            append_respond_remote(consensus, &consensus->appends.remote[i], MESSAGE_NOT_LEADER,
                                  CONSENSUS_OK, 0, 0);
        }
        consensus->appends.remote_count = 0;
        consensus->appends.remote_commands = 0;
        buffer_clear(&consensus->appends.remote_bytes);
        consensus->appends.start_pending = false;
        consensus->appends.delayed = false;
    }
}

/* --- batches --- */

/* Stamps a command with the leader's clock and adds it to the batch. */
static void append_batch_add(struct consensus *consensus, size_t *count, char *command, size_t size)
{
    const bool stamped = command_stamp(command, size, consensus_now_ms(consensus));

    assert(stamped); /* The command was validated earlier. */
    assert(*count < CONSENSUS_BATCH_MAX);
    if (command_type_of(slice_from(command, size)) == COMMAND_JOURNALED) {
        consensus_journal_stamp(consensus, command, size);
    }
    consensus->appends.batch[(*count)++] =
        (struct raft_entry){.type = RAFT_ENTRY_COMMAND, .data = command, .size = size};
}

/* The commands that the leader proposes in one event loop iteration. */
struct append_round {
    size_t count;
    size_t bytes;
    size_t remote_at; /* position of the first forwarded command in appends.batch */
    size_t remote_taken;
    /* position in appends.batch of the first command from this server's own clients */
    size_t local_at;
    size_t local_taken;
};

/* Returns true if the round ends with the last command of a restore. Nothing may follow that,
 * because it would keep reads from passing the restore (consensus_pass.c). */
static bool append_round_restores(const struct consensus *consensus,
                                  const struct append_round *round)
{
    if (round->count == 0) {
        return false;
    }
    const struct raft_entry *last = &consensus->appends.batch[round->count - 1];

    return command_replaces_state(slice_from(last->data, last->size));
}

/* Adds the commands with which a new leader starts its term: LEADER_START and, in a new cluster,
 * the commands that set the autopilot settings, the cluster ID and the feature level. The settings
 * must precede all client requests. Otherwise a client could read them as missing and base a
 * check-and-set on that result. */
static void append_collect_start(struct consensus *consensus, struct append_round *round)
{
    size_t ends[4];
    size_t at = 0;

    assert(round->count == 0); /* The commands that start the term come first. */
    buffer_clear(&consensus->command);
    command_encode_leader_start(&consensus->command);
    ends[0] = consensus->command.size;
    consensus_autopilot_start(consensus, &consensus->command);
    ends[1] = consensus->command.size;
    consensus_cluster_start(consensus, &consensus->command);
    ends[2] = consensus->command.size;
    consensus_feature_level_start(consensus, &consensus->command);
    ends[3] = consensus->command.size;
    if (consensus->command.failed) {
        consensus_fatal("out of memory");
    }
    for (size_t i = 0; i < ARRAY_COUNT(ends); i++) {
        if (ends[i] > at) {
            append_batch_add(consensus, &round->count, consensus->command.data + at, ends[i] - at);
        }
        at = ends[i];
    }
}

/* Adds batches that other servers forwarded, as long as they fit. A batch gets a single response,
 * so it is never split. The first batch is added regardless of its size, unless local commands
 * precede it. */
static void append_collect_remote(struct consensus *consensus, struct append_round *round)
{
    round->remote_at = round->count;
    while (round->remote_taken < consensus->appends.remote_count &&
           !append_round_restores(consensus, round)) {
        const struct consensus_remote_batch *batch =
            &consensus->appends.remote[round->remote_taken];
        struct reader reader;

        if (round->bytes > 0 &&
            (round->count + batch->count > CONSENSUS_ITERATION_COMMANDS_MAX ||
             round->bytes + batch->size > CONSENSUS_ITERATION_COMMAND_BYTES_MAX)) {
            return;
        }
        assert(batch->offset + batch->size <= consensus->appends.remote_bytes.size);
        assert(round->count + batch->count <= CONSENSUS_BATCH_MAX);
        reader = reader_from(
            slice_from(consensus->appends.remote_bytes.data + batch->offset, batch->size));
        for (uint32_t i = 0; i < batch->count; i++) {
            const struct slice command = reader_string(&reader);
            const size_t offset = (size_t)(command.data - consensus->appends.remote_bytes.data);

            append_batch_add(consensus, &round->count,
                             consensus->appends.remote_bytes.data + offset, command.size);
        }
        assert(reader_done(&reader));
        round->bytes += batch->size;
        round->remote_taken++;
    }
}

static void append_collect_local(struct consensus *consensus, struct append_round *round)
{
    round->local_at = round->count;
    for (struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.queued);
         proposal != NULL && round->count < CONSENSUS_ITERATION_COMMANDS_MAX &&
         round->bytes < CONSENSUS_ITERATION_COMMAND_BYTES_MAX &&
         !append_round_restores(consensus, round);
         proposal = TAILQ_NEXT(proposal, entry)) {
        assert(!proposal->malformed);
        assert(proposal->command_size <= CONSENSUS_COMMAND_BYTES_MAX);
        append_batch_add(consensus, &round->count, proposal->command, proposal->command_size);
        round->bytes += proposal->command_size;
        round->local_taken++;
    }
}

/* Collects the commands to propose. The commands that start the term come first. The order of
 * forwarded and local commands alternates from one call to the next, so that neither kind
 * starves. After a slow entry, the forwarded ones come first, because the leader's own next slow
 * command, such as a step of a reap, is not held by admission. */
static void append_collect(struct consensus *consensus, struct append_round *round)
{
    if (consensus->appends.start_pending) {
        append_collect_start(consensus, round);
    }
    if (consensus->appends.local_first && !consensus->appends.delayed) {
        append_collect_local(consensus, round);
        append_collect_remote(consensus, round);
    } else {
        append_collect_remote(consensus, round);
        append_collect_local(consensus, round);
    }
    consensus->appends.local_first = !consensus->appends.local_first;
}

static void append_remote_drop(struct consensus *consensus, size_t taken)
{
    if (taken == 0) {
        return;
    }
    assert(taken <= consensus->appends.remote_count);
    const size_t offset = taken < consensus->appends.remote_count
                              ? consensus->appends.remote[taken].offset
                              : consensus->appends.remote_bytes.size;

    consensus->appends.remote_bytes.size -= offset;
    if (consensus->appends.remote_bytes.size > 0) {
        memmove(consensus->appends.remote_bytes.data, consensus->appends.remote_bytes.data + offset,
                consensus->appends.remote_bytes.size);
    }
    consensus->appends.remote_count -= taken;
    memmove(consensus->appends.remote, consensus->appends.remote + taken,
            consensus->appends.remote_count * sizeof(*consensus->appends.remote));
    for (size_t i = 0; i < consensus->appends.remote_count; i++) {
        consensus->appends.remote[i].offset -= offset;
    }
    assert(consensus->appends.remote_count > 0 ? consensus->appends.remote[0].offset == 0
                                               : consensus->appends.remote_bytes.size == 0);
}

/* Tells each proposer the term and index of its commands. The entries start at index `first`, in
 * the order that append_collect used. The responses travel on the same links as the entries, so a
 * follower receives its response before it learns that the entries are committed. */
static void append_accepted(struct consensus *consensus, const struct append_round *round,
                            uint64_t term, raft_index first)
{
    raft_index index = first + round->remote_at;

    assert(round->remote_taken <= consensus->appends.remote_count);
    assert(round->local_taken <= consensus->writes.queued_count);
    consensus->appends.start_pending = false;
    for (size_t i = 0; i < round->remote_taken; i++) {
        append_respond_remote(consensus, &consensus->appends.remote[i], MESSAGE_OK, CONSENSUS_OK,
                              term, index);
        index += consensus->appends.remote[i].count;
        consensus->appends.remote_commands -= consensus->appends.remote[i].count;
        consensus_pace_forwarded(consensus, consensus->appends.remote[i].from, index - 1);
    }
    assert(index <= first + round->count);
    index = first + round->local_at;
    for (size_t i = 0; i < round->local_taken; i++) {
        struct consensus_proposal *proposal = TAILQ_FIRST(&consensus->writes.queued);

        /* A wrong index would give this client the result of another command. */
        assert(consensus->appends.batch[round->local_at + i].data == proposal->command);
        consensus_queue_appended(consensus, proposal, term, index++);
    }
}

void consensus_append_tick(struct consensus *consensus)
{
    struct append_round round = {0};
    struct raft_event event = {.type = RAFT_EVENT_PROPOSE, .now_ms = consensus_now_ms(consensus)};
    const raft_index first = raft_last_index(consensus->raft) + 1;
    const uint64_t term = raft_term_now(consensus->raft);
    const size_t waiting = consensus_write_unproposed(consensus);
    const bool holds = consensus_pass_holds_writes(consensus);

    assert(consensus->role == RAFT_LEADER);
    consensus->appends.delayed = waiting > 0 && (holds || consensus->appends.delayed);
    if (holds || consensus_pace_gathers(consensus, waiting) ||
        wal_pending_bytes(consensus->wal) > CONSENSUS_PENDING_BYTES_MAX ||
        consensus_volume_limits_proposals(consensus)) {
        return;
    }
    append_collect(consensus, &round);
    assert(round.count > 0);
    event.entries = consensus->appends.batch;
    event.entry_count = round.count;
    /* The core borrows the commands during this call. */
    if (consensus_step(consensus, &event) != RAFT_OK) {
        /* The Raft core refused the batch, because too many entries are uncommitted or a leadership
         * transfer is in progress. The commands stay queued. */
        return;
    }
    assert(raft_last_index(consensus->raft) == first + round.count - 1);
    assert(raft_term_at(consensus->raft, first) == term);
    metrics_count(consensus->options.metrics, METRIC_RAFT_APPLY, round.count);
    metrics_gauge(consensus->options.metrics, METRIC_RAFT_LEADER_DISPATCH_NUM_LOGS,
                  (double)round.count);
    if (append_round_restores(consensus, &round)) {
        consensus_pass_restore_appended(consensus, first + round.count - 1);
    }
    append_accepted(consensus, &round, term, first);
    append_remote_drop(consensus, round.remote_taken);
    if (consensus_write_unproposed(consensus) > 0 || consensus->appends.delayed) {
        consensus_wake(consensus); /* Admit and propose the rest in the next iteration. */
    }
    consensus->appends.delayed = false;
}

void consensus_append_elected(struct consensus *consensus)
{
    consensus->appends.start_pending = true;
}

bool consensus_append_init(struct consensus *consensus)
{
    consensus->appends.batch = calloc(CONSENSUS_BATCH_MAX, sizeof(*consensus->appends.batch));
    return consensus->appends.batch != NULL;
}

void consensus_append_deinit(struct consensus *consensus)
{
    buffer_deinit(&consensus->appends.remote_bytes);
    free(consensus->appends.remote);
    free(consensus->appends.batch);
}
