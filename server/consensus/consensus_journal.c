/* This server's contributions to the journal (state/tables/journal.h). The server attaches
 * an "origin" to the commands that it proposes, such as who sent them. It also writes "notes",
 * which are journal entries about events that it observes. Notes are queued here until there is a
 * leader. */

#include "server/consensus/consensus_journal.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/wall.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_queue.h"
#include "server/state/commands/command_events.h"
#include "server/state/patroni/patroni_keys.h"
#include "server/state/patroni/patroni_read.h"

/* --- deciding what to record --- */

/* Counts a command from the client that `origin` describes. Returns true if the journal should
 * ignore that client. A client that takes locks constantly would push all other history out of the
 * journal. It is therefore ignored until it stays within the limit for a whole
 * CONSENSUS_SENDER_WINDOW_MS. */
static bool journal_mutes(struct consensus *consensus, const struct journal_entry *origin)
{
    const uint64_t window = consensus_now_ms(consensus) / CONSENSUS_SENDER_WINDOW_MS;
    uint64_t hash = 0;

    for (int field = JOURNAL_ADDRESS; field <= JOURNAL_AGENT; field++) {
        for (size_t i = 0; i < origin->text[field].size; i++) {
            hash = hash * 131 + (uint8_t)origin->text[field].data[i];
        }
    }
    struct consensus_sender *sender = &consensus->journal.senders[hash % CONSENSUS_SENDERS];

    if (sender->hash != hash || sender->window != window) {
        const bool muted = sender->hash == hash && sender->window + 1 == window &&
                           sender->count > CONSENSUS_SENDER_LOCKS_MAX;

        *sender = (struct consensus_sender){.hash = hash, .window = window, .muted = muted};
    }
    if (++sender->count > CONSENSUS_SENDER_LOCKS_MAX && !sender->muted) {
        struct journal_entry note = *origin;

        sender->muted = true;
        note.kind = JOURNAL_SENDER_MUTED;
        consensus_note(consensus, &note);
    }
    return sender->muted;
}

/* Returns whether the command destroys a session that holds a lock, according to the local
 * store. */
static bool journal_takes_locks(struct consensus *consensus, struct slice command)
{
    struct store_txn txn;

    if (command_type_of(command) != COMMAND_SESSION_DESTROY) {
        return false;
    }
    store_read_begin(consensus->store, &txn);
    const bool locks = command_ends_locks(&txn, command);

    return store_read_end(&txn) == STORE_OK && locks;
}

/* Returns true if a key's history may need the command's origin, although the journal is off. */
static bool journal_serves_history(struct consensus *consensus, struct slice command)
{
    const enum command_type type = command_type_of(command_unwrap(command));

    return !consensus->options.journal && (type == COMMAND_KV || type == COMMAND_TXN) &&
           command_importance(command) == COMMAND_NOTABLE &&
           consensus->feature_level.cluster >= FEATURE_LEVEL_1_4;
}

/* --- origin: the circumstances that are attached to a command --- */

/* Returns a copy of `origin`. If `origin` names no server, the copy gets this server's name. */
static struct journal_entry journal_signed(const struct consensus *consensus,
                                           const struct journal_entry *origin)
{
    struct journal_entry entry = *origin;

    if (entry.text[JOURNAL_SERVER].size == 0) {
        entry.text[JOURNAL_SERVER] = slice_from_text(consensus->options.self.name);
    }
    return entry;
}

/* Returns true if the command deletes a leader key while a scheduled switchover is not yet due. */
static bool journal_precedes_switchover(struct consensus *consensus, struct slice command)
{
    enum { CLOCK_SKEW_MS = 2000 }; /* Patroni waits by its own clock. */
    struct store_txn txn;
    struct kv_entry request;
    struct slice prefix;
    uint64_t due_ms;

    if (command_type_of(command) != COMMAND_KV ||
        !patroni_leader_key(command_deleted_key(command), &prefix)) {
        return false;
    }
    store_read_begin(consensus->store, &txn);
    const bool scheduled = patroni_find(&txn, prefix, PATRONI_FAILOVER, SLICE_EMPTY, &request) &&
                           wall_parse(patroni_failover_parse(request.value).scheduled_at, &due_ms);

    return store_read_end(&txn) == STORE_OK && scheduled &&
           due_ms > consensus_wall_ms(consensus, consensus_now_ms(consensus)) + CLOCK_SKEW_MS;
}

/* An origin holds only one entry, so those of a transaction or a deleted tree become notes. */
struct noted_write {
    struct consensus *consensus;
    struct buffer events; /* from command_events_find */
    consensus_propose_done done;
    void *context;
};

static void journal_on_written(void *context, enum consensus_error error,
                               const struct command_result *result)
{
    struct noted_write *write = context;
    struct reader it = reader_from(buffer_slice(&write->events));
    struct journal_entry note;

    while (error == CONSENSUS_OK && result->ok && journal_decode(reader_string(&it), &note)) {
        consensus_note(write->consensus, &note);
    }
    write->done(write->context, error, result);
    buffer_deinit(&write->events);
    free(write);
}

/* Finds the entries about Patroni's keys. That of a single key replaces `*origin`, which then
 * borrows from `events`. Returns true if there are entries that must become notes instead. */
static bool journal_find_events(struct consensus *consensus, struct slice command,
                                struct journal_entry *origin, struct buffer *events)
{
    struct store_txn txn;

    if (origin->kind != JOURNAL_ORIGIN) {
        return false;
    }
    store_read_begin(consensus->store, &txn);
    const bool single = command_events_find(&txn, command, origin, events);
    struct reader it = reader_from(buffer_slice(events));

    if (store_read_end(&txn) != STORE_OK || events->size == 0 || events->failed) {
        return false;
    }
    if (single) {
        (void)journal_decode(reader_string(&it), origin); /* It has just been encoded. */
    }
    return !single;
}

void consensus_propose_journaled(struct consensus *consensus, struct slice command,
                                 const struct journal_entry *origin, consensus_propose_done done,
                                 void *context)
{
    consensus_propose_for(consensus, 0, command, origin, done, context);
}

void consensus_propose_for(struct consensus *consensus, uint64_t sender, struct slice command,
                           const struct journal_entry *origin, consensus_propose_done done,
                           void *context)
{
    const struct slice inner = command_without_sequence(command);
    struct buffer journaled = {0}, events = {0};
    struct noted_write *write = NULL;

    if (origin != NULL && command.size > 0 && consensus->options.journal &&
        (command_importance(inner) != COMMAND_ROUTINE || origin->cause != JOURNAL_NO_CAUSE ||
         !journal_mutes(consensus, origin) || journal_takes_locks(consensus, inner))) {
        struct journal_entry entry = journal_signed(consensus, origin);

        if (journal_precedes_switchover(consensus, inner)) {
            entry.cause = JOURNAL_NOT_DUE;
        } else if (journal_find_events(consensus, inner, &entry, &events)) {
            write = malloc(sizeof(*write));
        }
        command_encode_journaled(&journaled, &entry, command);
    } else if (origin != NULL && journal_serves_history(consensus, inner)) {
        struct journal_entry entry = *origin;

        entry.text[JOURNAL_STATUS] = JOURNAL_OFF;
        command_encode_journaled(&journaled, &entry, command);
    }
    if (journaled.size > 0 && !journaled.failed) {
        command = buffer_slice(&journaled);
    }
    if (write != NULL) {
        *write = (struct noted_write){consensus, events, done, context};
        consensus_queue_submit(consensus, sender, command, journal_on_written, write);
    } else {
        consensus_queue_submit(consensus, sender, command, done, context);
        buffer_deinit(&events);
    }
    buffer_deinit(&journaled);
}

/* Returns the Unix time of the last renewal in an earlier cycle of the lock's holder, or 0. Patroni
 * also renews its session in the cycle in which it finds that PostgreSQL has failed. */
static uint64_t journal_renewed_ms(struct consensus *consensus, struct store_txn *txn,
                                   struct slice leader_key)
{
    enum { SAME_CYCLE_MS = 1000 };
    struct kv_entry key;

    if (!kv_find(txn, leader_key, &key)) {
        return 0;
    }
    const struct session_timer *timer =
        session_timers_find(consensus->sessions.timers, &key.session);

    if (timer == NULL || timer->renewal == NULL) {
        return 0;
    }
    const struct session_renewal *last = timer->renewal;
    const uint64_t at_ms =
        last->at_ms + SAME_CYCLE_MS < consensus_now_ms(consensus) ? last->at_ms : last->previous_ms;

    return at_ms == 0 ? 0 : consensus_wall_ms(consensus, at_ms);
}

void consensus_journal_stamp(struct consensus *consensus, char *command, size_t size)
{
    struct command_concern concern;
    struct buffer origin = {0};
    struct store_txn txn;

    if (command_events_concern(slice_from(command, size), &concern)) {
        store_read_begin(consensus->store, &txn);
        const uint64_t silence_ms = command_events_silence_ms(&txn, &concern);

        concern.origin.since_ms = silence_ms != 0
                                      ? wall_now_ms() - silence_ms
                                      : journal_renewed_ms(consensus, &txn, concern.leader_key);
        journal_encode(&origin, &concern.origin);
        /* The origin ends the command, and its times have a fixed size. */
        if (store_read_end(&txn) == STORE_OK && !origin.failed) {
            assert(origin.size < size);
            memcpy(command + size - origin.size, origin.data, origin.size);
        }
        buffer_deinit(&origin);
    }
    command_stamp_wall(command, wall_now_ms());
}

void consensus_journal_renewal(struct consensus *consensus, const struct journal_entry *sender,
                               struct buffer *out)
{
    if (sender != NULL && consensus->options.journal) {
        const struct journal_entry entry = journal_signed(consensus, sender);

        journal_encode(out, &entry);
    }
}

/* --- notes: journal entries that belong to no other command --- */

void consensus_note(struct consensus *consensus, const struct journal_entry *note)
{
    struct journal_entry entry = journal_signed(consensus, note);
    struct buffer *notes = &consensus->journal.notes;
    struct buffer command = {0};

    entry.time_ms = entry.time_ms != 0 ? entry.time_ms : wall_now_ms();
    command_encode_journaled(&command, &entry, SLICE_EMPTY);
    if (consensus->options.journal && !command.failed && notes->size < CONSENSUS_NOTES_BYTES_MAX) {
        buffer_put_string(notes, buffer_slice(&command));
    }
    if (notes->failed) {
        consensus_fatal("out of memory");
    }
    buffer_deinit(&command);
}

static void journal_on_noted(void *context, enum consensus_error error,
                             const struct command_result *result)
{
    struct consensus *consensus = context;
    struct buffer *notes = &consensus->journal.notes;
    struct reader it = reader_from(buffer_slice(notes));

    (void)result;
    assert(consensus->journal.noting);
    assert(notes->size > 0);
    consensus->journal.noting = false;
    /* After an error, the entry stays queued and is retried later. A duplicate entry is better than
     * a lost one. */
    if (error == CONSENSUS_OK) {
        (void)reader_string(&it);
        assert(!it.failed);
        notes->size = (size_t)(it.end - it.at);
        memmove(notes->data, it.at, notes->size);
        consensus_journal_submit(consensus);
    }
}

void consensus_journal_submit(struct consensus *consensus)
{
    struct consensus_journal *journal = &consensus->journal;
    struct reader it = reader_from(buffer_slice(&journal->notes));

    if (journal->notes.size > 0 && !journal->noting && consensus->leader != 0 &&
        !consensus->stopping) {
        journal->noting = true;
        consensus_propose(consensus, reader_string(&it), journal_on_noted, consensus);
    }
}

/* --- events that this server observes --- */

static void journal_on_stop_noted(void *context, enum consensus_error error,
                                  const struct command_result *result)
{
    (void)context;
    (void)error;
    (void)result;
}

void consensus_note_stop(struct consensus *consensus)
{
    const struct slice name = slice_from_text(consensus->options.self.name);
    const struct journal_entry note = {.kind = JOURNAL_AGENT_STOPPED,
                                       .time_ms = wall_now_ms(),
                                       .text = {[JOURNAL_NODE] = name, [JOURNAL_SERVER] = name}};
    struct buffer command = {0};

    /* The process will have exited before a queued note has had its turn. */
    command_encode_journaled(&command, &note, SLICE_EMPTY);
    if (consensus->options.journal && consensus->leader != 0 && !command.failed) {
        consensus_propose(consensus, buffer_slice(&command), journal_on_stop_noted, NULL);
    }
    buffer_deinit(&command);
}

void consensus_journal_open(struct consensus *consensus)
{
    enum { ENTRIES_MAX = 1024 };
    const raft_index last = wal_last_index(consensus->wal);
    struct raft_entry entry;

    consensus->journal.restarted = last > 0;
    /* The files' times would not do, because a start that finds no leader writes to them too. */
    for (raft_index index = last;
         last - index < ENTRIES_MAX && consensus->journal.stopped_ms == 0 &&
         index >= wal_first_index(consensus->wal) && wal_entry(consensus->wal, index, &entry) == 0;
         index--) {
        if (entry.type == RAFT_ENTRY_COMMAND) {
            consensus->journal.stopped_ms =
                command_events_time_ms(slice_from(entry.data, entry.size));
        }
    }
}

void consensus_journal_peer_lost(struct consensus *consensus, raft_id id)
{
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    if (id == consensus->leader && consensus->journal.cause == JOURNAL_SILENCE) {
        consensus->journal.cause = JOURNAL_CONNECTION_LOST;
    }
    /* Record the unreachable server only if we are the leader or there is no leader. Otherwise the
     * leader records it, and our entry would be a duplicate. */
    if (consensus->role == RAFT_LEADER || consensus->leader == 0) {
        consensus_note(consensus, &(struct journal_entry){
                                      .kind = JOURNAL_SERVER_UNREACHABLE,
                                      .text[JOURNAL_NODE] = slice_from_text(consensus_server_name(
                                          consensus, id, name, sizeof(name)))});
    }
}

void consensus_journal_servers_changed(struct consensus *consensus)
{
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    const size_t count = consensus_peers(consensus, peers, RAFT_SERVERS_MAX);
    struct buffer names = {0};

    assert(consensus->role == RAFT_LEADER);
    for (size_t i = 0; i < count; i++) {
        buffer_printf(&names, "%s%s%s", i > 0 ? ", " : "", peers[i].name,
                      peers[i].voter ? "" : " (no vote)");
    }
    consensus_note(consensus,
                   &(struct journal_entry){.kind = JOURNAL_SERVERS_CHANGED,
                                           .text[JOURNAL_DETAIL] = buffer_slice(&names)});
    buffer_deinit(&names);
}

/* Appends a text such as "2 of 5" if this server is in contact with fewer than a majority of the
 * voters. The count includes this server. */
static void journal_count_heard(const struct consensus *consensus, struct buffer *out)
{
    struct consensus_vitals all[RAFT_SERVERS_MAX];
    const size_t count = consensus_vitals(consensus, all, RAFT_SERVERS_MAX);
    size_t heard = 0, voters = 0;

    for (size_t i = 0; i < count; i++) {
        voters += all[i].peer.voter;
        heard += all[i].peer.voter && all[i].heard;
    }
    if (heard <= voters / 2) {
        buffer_printf(out, "%zu of %zu", heard, voters);
    }
}

void consensus_journal_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_journal *journal = &consensus->journal;

    if (consensus->leader == 0 && journal->lost_ms != 0 && journal->heard.size == 0 &&
        duration_since_ms(journal->lost_ms, now_ms) >=
            consensus_extended_ms(consensus, CONSENSUS_OUTAGE_MS)) {
        journal_count_heard(consensus, &journal->heard);
    }
    consensus_journal_submit(consensus);
}

void consensus_journal_leader(struct consensus *consensus, raft_id leader)
{
    struct consensus_journal *journal = &consensus->journal;
    const uint64_t now_ms = consensus_now_ms(consensus);
    char name[GOSSIP_NAME_BYTES_MAX + 1], refused[24], stopped[WALL_TEXT_BYTES];

    assert(leader != consensus->leader);
    if (consensus->leader != 0) {
        const uint64_t silent_ms = raft_last_contact_ms(consensus->raft, now_ms);

        journal->former = consensus->leader;
        journal->lost_ms =
            now_ms - (consensus->leader == consensus->id || silent_ms > now_ms ? 0 : silent_ms);
        journal->refused = 0;
    }
    if (leader == 0) {
        return;
    }
    struct journal_entry note = {
        .since_ms = journal->lost_ms == 0 ? 0 : consensus_wall_ms(consensus, journal->lost_ms),
        .text[JOURNAL_NODE] = slice_from_text(consensus->options.self.name)};

    if (journal->heard.size > 0) {
        struct journal_entry missed = note;

        (void)snprintf(refused, sizeof(refused), "%" PRIu64, journal->refused);
        missed.kind = JOURNAL_LEADER_MISSED;
        missed.text[JOURNAL_STATUS] = buffer_slice(&journal->heard);
        missed.text[JOURNAL_DETAIL] = slice_from_text(refused);
        consensus_note(consensus, &missed);
        buffer_deinit(&journal->heard);
    }
    if (leader == consensus->id) {
        if (journal->cause != JOURNAL_HANDED_OVER) {
            metrics_count(consensus->options.metrics, METRIC_RAFT_UNPLANNED_ELECTIONS, 1);
        }
        note.kind = JOURNAL_LEADER_ELECTED;
        if (journal->former == 0 && journal->restarted) {
            note.text[JOURNAL_STATUS] = slice_from_text(
                journal->stopped_ms != 0 ? wall_format(journal->stopped_ms, stopped) : "unknown");
        }
        if (journal->former != 0 && journal->former != leader) {
            note.cause = journal->cause;
            note.text[JOURNAL_DETAIL] = slice_from_text(
                consensus_server_name(consensus, journal->former, name, sizeof(name)));
        }
        consensus_note(consensus, &note);
    }
    /* Reset the cause that the journal will give for the next change of leader. It stays "the
     * leader went silent" unless a broken connection or a leadership transfer is observed first. */
    journal->cause = JOURNAL_SILENCE;
}

void consensus_journal_deinit(struct consensus *consensus)
{
    buffer_deinit(&consensus->journal.notes);
    buffer_deinit(&consensus->journal.heard);
}

void consensus_journal_refused(struct consensus *consensus)
{
    consensus->journal.refused++;
}

void consensus_journal_handed_over(struct consensus *consensus)
{
    consensus->journal.cause = JOURNAL_HANDED_OVER;
}
