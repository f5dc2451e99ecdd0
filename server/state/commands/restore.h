#ifndef SERVER_STATE_COMMANDS_RESTORE_H
#define SERVER_STATE_COMMANDS_RESTORE_H

/* Replaces the state with the contents of a backup, at the same log entry on all servers.
 * restore_site.h decides what a running site keeps.
 *
 * The records arrive in chunks, as commands, and are staged in STORE_STAGED. A final command
 * verifies that the records are complete and consistent, and then replaces the state in one
 * transaction. Every reader therefore sees either the old state or the new one.
 *
 * Indexes never go backwards. A record that differs from the old state counts as modified at the
 * index of the final command. A record that is missing from the backup counts as deleted at that
 * index. If a record from another cluster has a higher index, its index is lowered to that of the
 * final command.
 *
 * Derived tables, such as the keys held by each session, are rebuilt rather than taken from the
 * backup. All functions are deterministic. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/feature_level.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/state/commands/restore_site.h"
#include "server/state/tables/agent_ca.h"
#include "server/state/tables/autopilot.h"
#include "server/state/tables/restore_record.h"
#include "session/session.h"

enum restore_error {
    /* The restore was rejected and the state is unchanged. The errmsg says why. A transaction
     * that has failed never causes this result. */
    RESTORE_EINVAL = -211,
};

/* A restore that receives no command for this long is discarded. */
enum { RESTORE_IDLE_MS = 10 * 60 * 1000 };
/* The error for a restore whose staged records are gone. The state does not record why. */
#define RESTORE_DISCARDED_MESSAGE                                                                  \
    "the restore was cancelled because another restore has started, or because it made no "        \
    "progress for ten minutes; run it again"

/* Returns true if a restore transfers this table. The other tables are derived or are not
 * restored. */
bool restore_takes(enum store_table table);
/* Returns true if the record is well-formed and its key matches its contents. `table` must satisfy
 * restore_takes. */
bool restore_record_valid(enum store_table table, struct slice key, struct slice value);

/* Like restore_record_put, but shorter. A KV entry that has no flags and has never
 * been locked is encoded without those fields. It consists of an empty string, the entry's two
 * indexes, and a record that holds only the entry's value. */
void restore_record_put_compact(struct buffer *out, enum store_table table, struct slice key,
                                struct slice value);
/* Returns true if `records` is a well-formed chunk of valid records. */
bool restore_records_valid(struct slice records);
/* Returns the highest feature level that a record in the chunk needs. */
enum feature_level restore_records_level(struct slice records);

/* Additional data for restoring a state that is imported from Consul. Clients still hold indexes
 * that they got from Consul. All records therefore keep their indexes, and later writes get indexes
 * above `index`. From then on, the indexes in the state are higher than the Raft log's indexes. */
struct restore_origin {
    uint64_t index; /* Consul's last index, or 0 for a Proconsul backup. */
    bool has_autopilot;
    struct autopilot_config autopilot;
    /* The archive's CAs for agents, in the form of agent_cas_encode, or empty. They are added to
     * the cluster's own. A Proconsul backup may have them too. */
    struct slice agent_cas;
};
/* Highest index that can be imported. JSON parsers that use doubles lose precision above it. */
#define RESTORE_INDEX_MAX (UINT64_C(1) << 53)
/* Appends the encoded origin to `out`. Appends nothing if it is all zero. Sets out->failed if
 * memory runs out. */
void restore_origin_encode(struct buffer *out, const struct restore_origin *origin);
/* Decodes the output of restore_origin_encode. Returns false if it is malformed or the index is too
 * high. */
bool restore_origin_decode(struct slice bytes, struct restore_origin *out);
/* Returns the offset that is added to a Raft log index to obtain the index stored in records. The
 * offset is 0 unless the state was imported from Consul. */
uint64_t restore_index_offset(struct store_txn *txn);

/* Begins a restore, and discards the records that any other restore has staged. Repeating the call
 * with the same ID has no effect. */
void restore_begin(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id);
/* Stages a chunk that restore_records_valid accepts. Adding a chunk twice is harmless. Returns 0,
 * or RESTORE_EINVAL if this restore has timed out or another one has begun since. */
int restore_add(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id,
                struct slice records, struct errmsg *err);
/* Verifies the staged records and makes them the new state. This takes time proportional to the
 * size of the old and the new state. Returns 0, or RESTORE_EINVAL if the records are inconsistent
 * or there are not `record_count` of them. Repeating a successful call succeeds and has no effect.
 * The function does not record individual changes, so the caller must wake all blocking queries
 * after the commit. On success, `*kept_acls` says whether the site has kept its ACLs. */
int restore_finish(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                   const struct uuid *id, uint64_t record_count,
                   const struct restore_origin *origin, struct restore_options options,
                   bool *kept_acls, struct errmsg *err);
/* Discards the staged records if they belong to the restore `id`, or to any restore if `id` is
 * NULL. */
void restore_abort(struct store_txn *txn, const struct uuid *id);
/* Discards a restore that has been idle for RESTORE_IDLE_MS. */
void restore_reap(struct store_txn *txn, struct session_stamp stamp);

#endif
