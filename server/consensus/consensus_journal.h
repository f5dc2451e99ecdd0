#ifndef SERVER_CONSENSUS_CONSENSUS_JOURNAL_H
#define SERVER_CONSENSUS_CONSENSUS_JOURNAL_H

/* Records this server's contributions to the journal. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"

enum {
    /* Maximum total size of the journal entries (event history) that this server queues while it
     * waits for a leader to write them. */
    CONSENSUS_NOTES_BYTES_MAX = 32 * 1024,
    /* Most lock writes that one client may make in 10 seconds. Above this rate, the journal stops
     * recording that client's lock writes. */
    CONSENSUS_SENDER_LOCKS_MAX = 300,
    CONSENSUS_SENDER_WINDOW_MS = 10 * 1000,
    CONSENSUS_SENDERS = 127,
};

/* Counts one client's routine lock commands per time window. If a client sends too many, the
 * journal (the event history) stops recording them, so that they do not push out all other
 * history. */
struct consensus_sender {
    uint64_t hash;   /* hash of the client's address and agent */
    uint64_t window; /* number of the CONSENSUS_SENDER_WINDOW_MS period to which `count` refers */
    uint32_t count;
    bool muted;
};
struct consensus_journal {

    /* Queue of encoded commands, each of which adds one entry to the journal. Each command is
     * stored with buffer_put_string. */
    struct buffer notes;
    bool noting; /* the first command in `notes` has been proposed and has not completed yet */
    struct consensus_sender senders[CONSENSUS_SENDERS];
    /* The following fields describe the most recent leader with which this server lost contact. */
    raft_id former;
    enum journal_cause cause;
    /* time of the last contact with the `former` leader; 0 if no leader was lost */
    uint64_t lost_ms;
    /* If there has been no leader for CONSENSUS_OUTAGE_MS and no majority is reachable, this text
     * says how many voters were reachable, such as "1 of 3". Otherwise it is empty. */
    struct buffer heard;
    bool restarted;      /* This server has started with entries in its log. */
    uint64_t stopped_ms; /* the Unix time of the last of those that has one, or 0 */
    uint64_t refused;    /* requests that have failed for lack of a leader since lost_ms */
};

/* Remembers the time of the last entry in the log that has just been opened. If all servers were
 * down, nothing else shows when that began. */
void consensus_journal_open(struct consensus *consensus);
/* Writes the leader's wall clock into a valid encoded COMMAND_JOURNALED. If the command concerns
 * the holder of a leader lock, it also writes that holder's last sign of life. */
void consensus_journal_stamp(struct consensus *consensus, char *command, size_t size);
/* Remembers that the leader is transferring leadership to this server, so that the journal gives
 * the transfer as the cause of the leader change. */
void consensus_journal_handed_over(struct consensus *consensus);
/* Counts a request that timed out while it waited for a leader. The journal reports the count when
 * the outage ends. */
void consensus_journal_refused(struct consensus *consensus);
void consensus_journal_deinit(struct consensus *consensus);

/* Encodes `sender`, which identifies a client that renews a session, and appends it to `out`. Does
 * nothing if the journal is off or `sender` is NULL. */
void consensus_journal_renewal(struct consensus *consensus, const struct journal_entry *sender,
                               struct buffer *out);
/* Records a change of leader. Call it before setting consensus->leader to `leader`, which may be
 * 0. */
void consensus_journal_leader(struct consensus *consensus, raft_id leader);
void consensus_journal_peer_lost(struct consensus *consensus, raft_id id);
void consensus_journal_servers_changed(struct consensus *consensus);
/* Proposes the next journal entry that consensus_note queued, if there is a leader. */
void consensus_journal_submit(struct consensus *consensus);
void consensus_journal_sweep(struct consensus *consensus, uint64_t now_ms);

#endif
