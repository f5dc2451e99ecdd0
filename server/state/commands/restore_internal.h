#ifndef SERVER_STATE_COMMANDS_RESTORE_INTERNAL_H
#define SERVER_STATE_COMMANDS_RESTORE_INTERNAL_H

/* Declarations shared by restore.c, which runs a restore, and restore_table.c, which describes each
 * table that a restore transfers. */

#include "kv/catalog/catalog_fields.h"
#include "server/state/commands/restore.h"

/* Maximum number of index names in a descriptor. */
enum { RESTORE_INDEXES_MAX = 2 };

/* Describes how a table is restored. Only `table` and `valid` are required. The functions borrow
 * their arguments. `index` is the index of the restore's final command. */
struct restore_table {
    enum store_table table;
    /* The fields of a catalog record. */
    const struct catalog_schema *schema;
    /* Returns the level that a valid record needs, if that can be above FEATURE_LEVEL_0_9. */
    enum feature_level (*level_of)(struct slice value);
    /* The table that `derive` fills, and that is emptied first. STORE_META, which is 0, means
     * none. */
    enum store_table secondary;
    /* The names in STORE_INDEX that every restore advances. A new table must not have any,
     * because older servers would not advance them. */
    const char *indexes[RESTORE_INDEXES_MAX];

    /* Returns true if the record is well-formed and its key matches its contents. The other
     * functions receive only valid records. */
    bool (*valid)(struct slice key, struct slice value);
    /* Returns true if the record needs neither `fault` nor `derive`. A restore skips such a record
     * if the state already has it. */
    bool (*is_plain)(struct slice key, struct slice value);
    /* Checks the record against the other staged records. Returns the static reason why it does not
     * fit them, or NULL if it does. */
    const char *(*fault)(struct store_txn *txn, struct slice key, struct slice value);
    /* Appends to `out` the value to store for a record that differs from the current state. Returns
     * false if the record is malformed. Without this function, the value is stored unchanged. */
    bool (*adapt)(struct slice key, struct slice value, uint64_t index, struct buffer *out);
    /* Replaces `adapt` for a state that is imported from Consul, whose records keep their
     * indexes. */
    bool (*adopt)(struct store_txn *txn, struct slice value, struct buffer *out);
    /* Writes the record's secondary entries. It is called for unchanged records too. */
    void (*derive)(struct store_txn *txn, struct slice key, struct slice value, uint64_t index);
    /* Is called after a record has been deleted because the backup lacks it. */
    void (*deleted)(struct store_txn *txn, struct slice key, uint64_t index);
    /* If this function is set, the table keeps its records, and the function adds each record of
     * the backup to them. */
    void (*merge)(struct store_txn *txn, uint64_t index, struct slice key, struct slice value);
};

/* The tables that a restore transfers, in the order in which they are replaced. */
extern const struct restore_table restore_tables[];
extern const size_t restore_table_count;

/* Returns the descriptor of `table`, or NULL if a restore does not transfer that table. */
const struct restore_table *restore_table_find(enum store_table table);

/* Serves as `adapt` for every table that has a schema. */
bool restore_catalog_adapt(const struct catalog_schema *schema, struct slice value, uint64_t index,
                           struct buffer *out);

/* Returns true if a KV entry may have this key and these indexes. */
bool restore_entry_valid(struct slice key, uint64_t create_index, uint64_t modify_index);

/* Looks up a staged record. `*value` borrows from `txn`. Returns false if there is none. */
bool restore_staged_find(struct store_txn *txn, enum store_table table, struct slice key,
                         struct slice *value);
/* Returns true if the record is staged. */
bool restore_is_staged(struct store_txn *txn, enum store_table table, struct slice key);

/* Changes to the staged records, in the format of restore_record_put. They are collected first,
 * because a write would invalidate the record that is being read. Initialize it to zero. */
struct restore_edits {
    struct buffer puts, drops;
};
/* Applies the drops and then the puts, and frees and empties `edits`. */
void restore_edits_apply(struct store_txn *txn, struct restore_edits *edits);

/* Edits the verified records in STORE_STAGED, so that each Patroni cluster keeps its current state.
 * A cluster that only the backup has is paused, and gets no leader.
 * `keys` lists, as strings, the keys of each table that the restore will visit. The function
 * examines only these, and appends those that it creates. With `keeps_sessions`, it also spares
 * what depends on the other sessions, except for the records of restore_keep_locks. */
void restore_spare_patroni(struct store_txn *txn, uint64_t index, bool keeps_sessions,
                           struct buffer keys[STORE_TABLE_COUNT]);
/* Returns true if restore_spare_patroni must see this KV key even if the backup has the same
 * record. */
bool restore_is_patroni_key(struct store_txn *txn, struct slice key);
/* Returns true if `key` belongs to a cluster that the current state knows. restore_spare_patroni
 * then neither changes, creates nor deletes it. */
bool restore_keeps_patroni_key(struct store_txn *txn, struct slice key);
/* Returns true if the staged records revoke a token that the current state has not revoked. */
bool restore_adds_revocations(struct store_txn *txn);

/* Edits the staged keys and prepared queries to fit the current sessions. `keys` is as for
 * restore_spare_patroni. */
void restore_keep_locks(struct store_txn *txn, const struct buffer keys[STORE_TABLE_COUNT]);

#endif
