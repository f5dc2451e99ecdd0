/* This server's contributions to the journal (state/tables/journal.h). The server attaches
 * "evidence" to the commands that it proposes, such as who sent them. It also writes "notes", which
 * are journal entries about events that it observes. Notes are queued here until there is a leader.
 */

#include "server/replica/replica_journal.h"

#include <assert.h>
#include <dirent.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/stat.h>

#include "server/base/duration.h"
#include "server/base/wall.h"
#include "server/replica/replica_internal.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"

/* --- deciding what to record --- */

/* Counts a command from the client that `origin` describes. Returns true if the journal should
 * ignore that client. A client that takes locks constantly would push all other history out of the
 * journal. It is therefore ignored until it stays within the limit for a whole
 * REPLICA_SENDER_WINDOW_MS. */
static bool journal_mutes(struct replica *replica, const struct journal_entry *origin)
{
    const uint64_t window = replica_now_ms(replica) / REPLICA_SENDER_WINDOW_MS;
    uint64_t hash = 0;

    for (int field = JOURNAL_ADDRESS; field <= JOURNAL_AGENT; field++) {
        for (size_t i = 0; i < origin->text[field].size; i++) {
            hash = hash * 131 + (uint8_t)origin->text[field].data[i];
        }
    }
    struct replica_sender *sender = &replica->journal.senders[hash % REPLICA_SENDERS];

    if (sender->hash != hash || sender->window != window) {
        const bool muted = sender->hash == hash && sender->window + 1 == window &&
                           sender->count > REPLICA_SENDER_LOCKS_MAX;

        *sender = (struct replica_sender){.hash = hash, .window = window, .muted = muted};
    }
    if (++sender->count > REPLICA_SENDER_LOCKS_MAX && !sender->muted) {
        struct journal_entry note = *origin;

        sender->muted = true;
        note.kind = JOURNAL_SENDER_MUTED;
        replica_note(replica, &note);
    }
    return sender->muted;
}

/* Returns whether the command destroys a session that holds a lock, according to the local
 * store. */
static bool journal_takes_locks(struct replica *replica, struct slice command)
{
    struct store_txn txn;

    if (command_type_of(command) != COMMAND_SESSION_DESTROY ||
        store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    const bool locks = command_ends_locks(&txn, command);

    store_read_end(&txn);
    return locks;
}

/* --- evidence: the circumstances that are attached to a command --- */

/* Returns a copy of `origin`. If `origin` names no server, the copy gets this server's name. */
static struct journal_entry journal_signed(const struct replica *replica,
                                           const struct journal_entry *origin)
{
    struct journal_entry entry = *origin;

    if (entry.text[JOURNAL_SERVER].size == 0) {
        entry.text[JOURNAL_SERVER] = slice_from_text(replica->options.self.name);
    }
    return entry;
}

/* Returns true if the command deletes a leader key while a scheduled switchover is not yet due. */
static bool journal_precedes_switchover(struct replica *replica, struct slice command)
{
    enum { CLOCK_SKEW_MS = 2000 }; /* Patroni waits by its own clock. */
    struct store_txn txn;
    struct kv_entry request;
    struct slice prefix;
    uint64_t due_ms;

    if (command_type_of(command) != COMMAND_KV ||
        !patroni_leader_key(command_deleted_key(command), &prefix) ||
        store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    const bool scheduled =
        patroni_get(&txn, prefix, PATRONI_FAILOVER, SLICE_EMPTY, &request) == STORE_OK &&
        wall_parse(patroni_json_text(patroni_json_get(request.value, "scheduled_at")), &due_ms);

    store_read_end(&txn);
    return scheduled && due_ms > replica_wall_ms(replica, replica_now_ms(replica)) + CLOCK_SKEW_MS;
}

void replica_propose_journaled(struct replica *replica, struct slice command,
                               const struct journal_entry *origin, replica_propose_done done,
                               void *context)
{
    struct buffer journaled = {0};

    if (command.size > 0 && replica->options.journal &&
        (command_importance(command) != COMMAND_ROUTINE || origin->cause != JOURNAL_NO_CAUSE ||
         !journal_mutes(replica, origin) || journal_takes_locks(replica, command))) {
        struct journal_entry entry = journal_signed(replica, origin);

        if (journal_precedes_switchover(replica, command)) {
            entry.cause = JOURNAL_NOT_DUE;
        }
        command_encode_journaled(&journaled, &entry, command);
        command = journaled.failed ? command : buffer_slice(&journaled);
    }
    replica_propose(replica, command, done, context);
    buffer_deinit(&journaled);
}

void replica_journal_renewal(struct replica *replica, const struct journal_entry *sender,
                             struct buffer *out)
{
    if (sender != NULL && replica->options.journal) {
        const struct journal_entry entry = journal_signed(replica, sender);

        journal_encode(out, &entry);
    }
}

uint64_t replica_wall_ms(const struct replica *replica, uint64_t at_ms)
{
    return wall_now_ms() - (replica_now_ms(replica) - at_ms);
}

/* --- notes: journal entries that belong to no other command --- */

void replica_note(struct replica *replica, const struct journal_entry *note)
{
    struct journal_entry entry = journal_signed(replica, note);
    struct buffer *notes = &replica->journal.notes;
    struct buffer command = {0};

    entry.time_ms = entry.time_ms != 0 ? entry.time_ms : wall_now_ms();
    command_encode_journaled(&command, &entry, SLICE_EMPTY);
    if (replica->options.journal && !command.failed && notes->size < REPLICA_NOTES_BYTES_MAX) {
        buffer_put_string(notes, buffer_slice(&command));
    }
    if (notes->failed) {
        replica_fatal("out of memory");
    }
    buffer_deinit(&command);
}

static void journal_on_noted(void *context, enum replica_error error,
                             const struct command_result *result)
{
    struct replica *replica = context;
    struct buffer *notes = &replica->journal.notes;
    struct reader it = reader_from(buffer_slice(notes));

    (void)result;
    assert(replica->journal.noting);
    assert(notes->size > 0);
    replica->journal.noting = false;
    /* After an error, the entry stays queued and is retried later. A duplicate entry is better than
     * a lost one. */
    if (error == REPLICA_OK) {
        (void)reader_string(&it);
        assert(!it.failed);
        notes->size = (size_t)(it.end - it.at);
        memmove(notes->data, it.at, notes->size);
        replica_journal_submit(replica);
    }
}

void replica_journal_submit(struct replica *replica)
{
    struct replica_journal *journal = &replica->journal;
    struct reader it = reader_from(buffer_slice(&journal->notes));

    if (journal->notes.size > 0 && !journal->noting && replica->leader != 0 && !replica->stopping) {
        journal->noting = true;
        replica_propose(replica, reader_string(&it), journal_on_noted, replica);
    }
}

/* --- events that this server observes --- */

void replica_journal_open(struct replica *replica, const char *directory)
{
    DIR *files = directory != NULL ? opendir(directory) : NULL;
    struct stat status;

    if (files == NULL) {
        return;
    }
    for (const struct dirent *file; (file = readdir(files)) != NULL;) {
        if (strstr(file->d_name, ".wal") != NULL &&
            fstatat(dirfd(files), file->d_name, &status, 0) == 0 &&
            (uint64_t)status.st_mtime * 1000 > replica->journal.stopped_ms) {
            replica->journal.stopped_ms = (uint64_t)status.st_mtime * 1000;
        }
    }
    (void)closedir(files);
}

void replica_journal_peer_lost(struct replica *replica, raft_id id)
{
    char name[GOSSIP_NAME_BYTES_MAX + 1];

    if (id == replica->leader && replica->journal.cause == JOURNAL_SILENCE) {
        replica->journal.cause = JOURNAL_CONNECTION_LOST;
    }
    /* Record the unreachable server only if we are the leader or there is no leader. Otherwise the
     * leader records it, and our entry would be a duplicate. */
    if (replica->role == RAFT_LEADER || replica->leader == 0) {
        replica_note(replica, &(struct journal_entry){
                                  .kind = JOURNAL_SERVER_UNREACHABLE,
                                  .text[JOURNAL_NODE] = slice_from_text(
                                      replica_server_name(replica, id, name, sizeof(name)))});
    }
}

void replica_journal_servers_changed(struct replica *replica)
{
    struct replica_peer peers[RAFT_SERVERS_MAX];
    const size_t count = replica_peers(replica, peers, RAFT_SERVERS_MAX);
    struct buffer names = {0};

    assert(replica->role == RAFT_LEADER);
    for (size_t i = 0; i < count; i++) {
        buffer_printf(&names, "%s%s%s", i > 0 ? ", " : "", peers[i].name,
                      peers[i].voter ? "" : " (no vote)");
    }
    replica_note(replica, &(struct journal_entry){.kind = JOURNAL_SERVERS_CHANGED,
                                                  .text[JOURNAL_DETAIL] = buffer_slice(&names)});
    buffer_deinit(&names);
}

/* Appends a text such as "2 of 5" if this server is in contact with fewer than a majority of the
 * voters. The count includes this server. */
static void journal_count_heard(const struct replica *replica, struct buffer *out)
{
    struct replica_vitals all[RAFT_SERVERS_MAX];
    const size_t count = replica_vitals(replica, all, RAFT_SERVERS_MAX);
    size_t heard = 0, voters = 0;

    for (size_t i = 0; i < count; i++) {
        voters += all[i].peer.voter;
        heard += all[i].peer.voter && all[i].heard;
    }
    if (heard <= voters / 2) {
        buffer_printf(out, "%zu of %zu", heard, voters);
    }
}

void replica_journal_sweep(struct replica *replica, uint64_t now_ms)
{
    struct replica_journal *journal = &replica->journal;

    if (replica->leader == 0 && journal->lost_ms != 0 && journal->heard.size == 0 &&
        duration_since_ms(journal->lost_ms, now_ms) >=
            replica_extended_ms(replica, REPLICA_OUTAGE_MS)) {
        journal_count_heard(replica, &journal->heard);
    }
    replica_journal_submit(replica);
}

void replica_journal_leader(struct replica *replica, raft_id leader)
{
    struct replica_journal *journal = &replica->journal;
    const uint64_t now_ms = replica_now_ms(replica);
    char name[GOSSIP_NAME_BYTES_MAX + 1], refused[24], stopped[WALL_TEXT_BYTES];

    assert(leader != replica->leader);
    if (replica->leader != 0) {
        const uint64_t silent_ms = raft_last_contact_ms(replica->raft, now_ms);

        journal->former = replica->leader;
        journal->lost_ms =
            now_ms - (replica->leader == replica->id || silent_ms > now_ms ? 0 : silent_ms);
        journal->refused = 0;
    }
    if (leader == 0) {
        return;
    }
    struct journal_entry note = {
        .since_ms = journal->lost_ms == 0 ? 0 : replica_wall_ms(replica, journal->lost_ms),
        .text[JOURNAL_NODE] = slice_from_text(replica->options.self.name)};

    if (journal->heard.size > 0) {
        struct journal_entry missed = note;

        (void)snprintf(refused, sizeof(refused), "%" PRIu64, journal->refused);
        missed.kind = JOURNAL_LEADER_MISSED;
        missed.text[JOURNAL_STATUS] = buffer_slice(&journal->heard);
        missed.text[JOURNAL_DETAIL] = slice_from_text(refused);
        replica_note(replica, &missed);
        buffer_deinit(&journal->heard);
    }
    if (leader == replica->id) {
        if (journal->cause != JOURNAL_HANDED_OVER) {
            metrics_count(replica->options.metrics, METRIC_RAFT_UNPLANNED_ELECTIONS, 1);
        }
        note.kind = JOURNAL_LEADER_ELECTED;
        if (journal->former == 0 && journal->stopped_ms != 0) {
            note.text[JOURNAL_STATUS] = slice_from_text(wall_format(journal->stopped_ms, stopped));
        }
        if (journal->former != 0 && journal->former != leader) {
            note.cause = journal->cause;
            note.text[JOURNAL_DETAIL] =
                slice_from_text(replica_server_name(replica, journal->former, name, sizeof(name)));
        }
        replica_note(replica, &note);
    }
    /* Reset the cause that the journal will give for the next change of leader. It stays "the
     * leader went silent" unless a broken connection or a leadership transfer is observed first. */
    journal->cause = JOURNAL_SILENCE;
}

void replica_journal_deinit(struct replica *replica)
{
    buffer_deinit(&replica->journal.notes);
    buffer_deinit(&replica->journal.heard);
}

void replica_journal_refused(struct replica *replica)
{
    replica->journal.refused++;
}

void replica_journal_handed_over(struct replica *replica)
{
    replica->journal.cause = JOURNAL_HANDED_OVER;
}
