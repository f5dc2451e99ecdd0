#ifndef SERVER_STATE_COMMANDS_COMMAND_EVENTS_H
#define SERVER_STATE_COMMANDS_COMMAND_EVENTS_H

/* Finds the journal entries that a write of Patroni's keys calls for. The proposing server does
 * this, and the state machine only stores the result. A release without these kinds therefore
 * reaches the same state (docs/internals/feature-level.md#the-journal). */

#include "server/state/tables/journal.h"

/* The deletion of a tree is searched for Patroni's "config" keys up to this many keys. */
enum { COMMAND_EVENTS_KEYS_MAX = 16384 };

/* Compares the encoded `command` with the state in `txn`, and appends an encoded entry, as a
 * string, to `out` for each changed "config" key, each new state or role of a lock's holder, each
 * request for a switchover, and each shutdown of a member. The entries name the sender in `origin`,
 * and are true only if the command succeeds. Borrows the arguments. Finds nothing below
 * FEATURE_LEVEL_1_0. Sets out->failed if memory runs out. Returns true if the command writes a
 * single key, so that there is at most one entry. */
bool command_events_find(struct store_txn *txn, struct slice command,
                         const struct journal_entry *origin, struct buffer *out);
/* Returns true if a member that reports this state and role is a running primary or standby
 * leader. */
bool command_events_leads(struct slice state, struct slice role);

/* Returns the Unix time of a command from the log, or 0 unless it is a COMMAND_JOURNALED. */
uint64_t command_events_time_ms(struct slice command);

/* A journaled command that deletes a leader key, or is a report of that key's holder. The leader
 * adds the holder's last sign of life to its origin, because no other server knows the renewals. */
struct command_concern {
    struct journal_entry origin;
    struct slice leader_key, prefix;
    struct slice ops; /* those of a transaction, or empty */
};
/* Returns true if the encoded COMMAND_JOURNALED is such a command, and its origin has no since_ms
 * yet. `out` borrows from it. */
bool command_events_concern(struct slice command, struct command_concern *out);
/* If a fence ends the lock with this command, returns for how long the holder has been silent.
 * Otherwise returns 0. */
uint64_t command_events_silence_ms(struct store_txn *txn, const struct command_concern *concern);

#endif
