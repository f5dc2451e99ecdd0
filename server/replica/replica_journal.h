#ifndef SERVER_REPLICA_REPLICA_JOURNAL_H
#define SERVER_REPLICA_REPLICA_JOURNAL_H

/* Records this server's contributions to the journal. */

#include "raft/raft.h"
#include "server/replica/replica.h"

enum {
    /* Maximum total size of the journal entries (event history) that this server queues while it
     * waits for a leader to write them. */
    REPLICA_NOTES_BYTES_MAX = 32 * 1024,
    /* Most lock writes that one client may make in 10 seconds. Above this rate, the journal stops
     * recording that client's lock writes. */
    REPLICA_SENDER_LOCKS_MAX = 300,
    REPLICA_SENDER_WINDOW_MS = 10 * 1000,
    REPLICA_SENDERS = 127,
};

/* Counts one client's routine lock commands per time window. If a client sends too many, the
 * journal (the event history) stops recording them, so that they do not push out all other
 * history. */
struct replica_sender {
    uint64_t hash;   /* hash of the client's address and agent */
    uint64_t window; /* number of the REPLICA_SENDER_WINDOW_MS period to which `count` refers */
    uint32_t count;
    bool muted;
};
struct replica_journal {

    /* Queue of encoded commands, each of which adds one entry to the journal. Each command is
     * stored with buffer_put_string. */
    struct buffer notes;
    bool noting; /* the first command in `notes` has been proposed and has not completed yet */
    struct replica_sender senders[REPLICA_SENDERS];
    /* The following fields describe the most recent leader with which this server lost contact. */
    raft_id former;
    enum journal_cause cause;
    /* time of the last contact with the `former` leader; 0 if no leader was lost */
    uint64_t lost_ms;
    /* If there has been no leader for REPLICA_OUTAGE_MS and no majority is reachable, this text
     * says how many voters were reachable, such as "1 of 3". Otherwise it is empty. */
    struct buffer heard;
    uint64_t stopped_ms; /* Unix time of the last write to the Raft log before this start, or 0 */
    uint64_t refused;    /* requests that have failed for lack of a leader since lost_ms */
};

/* Remembers when the Raft log in `directory`, which may be NULL, was last written. If all servers
 * were down, nothing else shows when that began. Call it before the log is opened. */
void replica_journal_open(struct replica *replica, const char *directory);
/* Remembers that the leader is transferring leadership to this server, so that the journal gives
 * the transfer as the cause of the leader change. */
void replica_journal_handed_over(struct replica *replica);
/* Counts a request that timed out while it waited for a leader. The journal reports the count when
 * the outage ends. */
void replica_journal_refused(struct replica *replica);
void replica_journal_deinit(struct replica *replica);

/* Encodes `sender`, which identifies a client that renews a session, and appends it to `out`. Does
 * nothing if the journal is off or `sender` is NULL. */
void replica_journal_renewal(struct replica *replica, const struct journal_entry *sender,
                             struct buffer *out);
/* Converts a time from replica_now_ms to Unix time in milliseconds. */
uint64_t replica_wall_ms(const struct replica *replica, uint64_t at_ms);
/* Records a change of leader. Call it before setting replica->leader to `leader`, which may be
 * 0. */
void replica_journal_leader(struct replica *replica, raft_id leader);
void replica_journal_peer_lost(struct replica *replica, raft_id id);
void replica_journal_servers_changed(struct replica *replica);
/* Proposes the next journal entry that replica_note queued, if there is a leader. */
void replica_journal_submit(struct replica *replica);
void replica_journal_sweep(struct replica *replica, uint64_t now_ms);

#endif
