#ifndef SERVER_STATE_COMMANDS_COMMAND_EVENTS_H
#define SERVER_STATE_COMMANDS_COMMAND_EVENTS_H

/* Finds the journal entries that a write of Patroni's keys calls for. The proposing server does
 * this, and the state machine only stores the result. A release without these kinds therefore
 * reaches the same state (docs/internals/feature-level.md#the-journal). */

#include "server/state/tables/journal.h"

/* The deletion of a tree is searched for Patroni's "config" keys up to this many keys. */
enum { COMMAND_EVENTS_KEYS_MAX = 16384 };

/* Compares the encoded `command` with the state in `txn`, and appends an encoded entry, as a
 * string, to `out` for each changed "config" key, each demotion of a lock's holder, and each
 * shutdown of a member. The entries name the sender in `origin`, and are true only if the command
 * succeeds. Borrows the arguments. Finds nothing below FEATURE_LEVEL_1_0. Sets out->failed if
 * memory runs out. Returns true if the command writes a single key, so that there is at most one
 * entry. */
bool command_events_find(struct store_txn *txn, struct slice command,
                         const struct journal_entry *origin, struct buffer *out);

#endif
