/* Passes events to the Raft core, and acts on the core's updates. */

#include <assert.h>

#include "server/base/log.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_pace.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_succession.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_snapshot.h"

static void replica_send(struct replica *replica, const struct raft_message *message)
{
    struct buffer *out = &replica->scratch;
    struct raft_message sent = *message;

    assert(message->from == replica->id);
    assert(message->entry_count == 0 || message->type == RAFT_APPEND_REQUEST);
    if (!peers_is_up(replica->peers, sent.to)) {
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

void replica_take(struct replica *replica, const struct raft_update *update)
{
    if (update->sequence != 0) {
        /* The write is corked, so that replica_end_iteration wakes the log writer thread only once
         * per batch. */
        const struct wal_write write = {.sequence = update->sequence,
                                        .hard_state_changed = update->hard_state_changed,
                                        .term = update->term,
                                        .vote = update->vote,
                                        .reset_index = update->reset_index,
                                        .reset_term = update->reset_term,
                                        .truncate_from = update->truncate_from,
                                        .entries = update->entries,
                                        .entry_count = update->entry_count,
                                        .corked = true};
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

int replica_step(struct replica *replica, const struct raft_event *event)
{
    struct raft_event step = *event;
    struct raft_update update = {0};

    step.catching_up = replica->catch_up.active;
    const int rc = raft_step(replica->raft, &step, &update);

    if (rc == RAFT_OK) {
        replica_take(replica, &update);
    } else if (rc == RAFT_ENOMEM) {
        replica_fatal("out of memory");
    }
    return rc;
}
