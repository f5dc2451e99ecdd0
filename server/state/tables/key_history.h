#ifndef SERVER_STATE_TABLES_KEY_HISTORY_H
#define SERVER_STATE_TABLES_KEY_HISTORY_H

/* Keeps the last values of each Patroni cluster's keys "config" and "initialize", from
 * FEATURE_LEVEL_1_4 on (docs/reference/diagnostic-api.md#history-of-a-key).
 *
 * The history never refuses a write. It does not count towards the size of the state, and drops old
 * values to stay within its own limits. The state machine depends on these limits, so they need a
 * new feature level to change. */

#include "kv/kv_hook.h"
#include "server/state/tables/journal.h"

enum {
    KEY_HISTORY_VERSIONS_MAX = 20,
    KEY_HISTORY_KEY_BYTES_MAX = 256 * 1024,
    /* Two such values fit into a key's history, so that no write displaces the previous one. */
    KEY_HISTORY_VALUE_BYTES_MAX = 120 * 1024,
    KEY_HISTORY_BYTES_MAX = 32 * 1024 * 1024,
    /* What each key counts besides its name and its versions. This limits the number of keys. */
    KEY_HISTORY_KEY_OVERHEAD_BYTES = 1024,
};

/* The numbers are stored. */
enum key_version_state {
    KEY_VERSION_VALUE,
    KEY_VERSION_DELETED,
    KEY_VERSION_TOO_LARGE,
};

/* A state that a key has had. The texts are borrowed. */
struct key_version {
    uint64_t number; /* It counts from 1, and again after the history has been erased. */
    enum key_version_state state;
    struct slice value; /* It is empty unless the state is KEY_VERSION_VALUE. */
    /* The Unix time in milliseconds, the client's address, its agent, and the description of its
     * token. All are empty for a value that was written before the history began. */
    uint64_t time_ms;
    struct slice address, agent, token;
};

/* The versions of one key, the newest first. */
struct key_history {
    size_t count;
    struct key_version versions[KEY_HISTORY_VERSIONS_MAX];
};

/* Returns true if `key` is named like one that has a history, and sets `*prefix` to its cluster's.
 */
bool key_history_concerns(struct slice key, struct slice *prefix);
/* Reads the history of `key`, which borrows from `txn`. The first version is the key's present
 * state. Returns false, and leaves `*out` empty, if no history of this key is kept. */
bool key_history_read(struct store_txn *txn, struct slice key, struct key_history *out);
/* Forgets all stored versions of `key`, which must not point into the store. */
void key_history_erase(struct store_txn *txn, struct slice key);

/* Records the changes of one command. */
struct key_history_recorder {
    struct kv_hook hook;
    const struct journal_entry *origin;
    char unrelated[64]; /* a directory, with its slash, below which no history exists */
    size_t unrelated_size, parent_size;
};
/* Starts recording the changes that are made in `txn`, until the caller clears txn->kv_hook.
 * `origin` is borrowed, and is NULL if the command has none. The recorder also erases the history
 * of a cluster whose last key is deleted. It tells the journal, if that is recording, of a replaced
 * database and of a promoted standby cluster. */
void key_history_record(struct key_history_recorder *recorder, struct store_txn *txn,
                        const struct journal_entry *origin);

/* --- restores --- */

/* Decodes a STORE_KEY_HISTORY record. `out` borrows from `record`. Returns false if the record is
 * malformed or exceeds a limit. */
bool key_history_decode(struct slice record, struct key_history *out);
/* Adds a record that has just been stored to STORE_KEY_HISTORY_SIZE. */
void key_history_count(struct store_txn *txn, struct slice key, size_t record_bytes);
/* Drops the oldest values of the largest histories until all fit KEY_HISTORY_BYTES_MAX. */
void key_history_trim(struct store_txn *txn);

#endif
