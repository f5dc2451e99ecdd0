#ifndef SERVER_STATE_EARLY_EARLY_H
#define SERVER_STATE_EARLY_EARLY_H

/* Records whether all servers allow early failover, which is the short delay of a cluster's fences
 * (docs/reference/fence.md).
 *
 * Up to version 1.3, the servers ended a primary's session themselves. Their logs and snapshots
 * still have a record for each cluster, and the command that ends a session. Both must keep their
 * encoding and their effect.
 *
 * All functions are deterministic. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/primary.h"
#include "server/state/primary/primary_write.h"

enum { EARLY_NAME_BYTES_MAX = 255 }; /* of a server or a node in a record or a command */

/* The values appear in commands and records, so they must not change. */
enum early_phase {
    EARLY_PHASE_NONE = 0,      /* There is no record. */
    EARLY_PHASE_FORBIDDEN = 1, /* The server `detail` has allow_early_failover = false. */
    EARLY_PHASE_ALLOWED = 3,   /* The higher values also mean that all servers allow it. */
    EARLY_PHASE_ARMED = 6,     /* The session of the primary `target_id` may be ended. */
    EARLY_PHASES = 9
};

/* The `key` of the whole site's record. A leader of version 1.3 deletes that record, and writes one
 * with each cluster's leader key instead. */
#define EARLY_SITE SLICE_LITERAL("*")

struct early_record {
    struct slice key;
    enum early_phase phase;
    uint64_t target_id;
    struct slice detail;
};

/* Appends the encoded record to `out`, and sets out->failed if memory runs out. */
void early_record_encode(struct buffer *out, const struct early_record *record);
/* Decodes a record, which borrows from `bytes`. Returns false if it is malformed. */
bool early_record_decode(struct slice bytes, struct early_record *out);
/* Returns a record, which borrows from the transaction. A missing one has EARLY_PHASE_NONE. */
struct early_record early_record_get(struct store_txn *txn, struct slice key);
/* Begins a scan of all records. The caller must call store_scan_end. */
void early_scan_begin(struct store_scan *scan, struct store_txn *txn);
/* Reads the next record, which borrows from the transaction. Returns false at the end. */
bool early_scan_next(struct store_scan *scan, struct early_record *out);
/* Returns false if early_record_apply would do nothing. */
bool early_is_recorded(struct store_txn *txn);
/* Stores a record, or deletes it for EARLY_PHASE_NONE. It must not borrow from the store. */
void early_record_apply(const struct primary_write *write, const struct early_record *record);

struct early_permission {
    enum { EARLY_PENDING, EARLY_FORBIDDEN, EARLY_ALLOWED } state;
    struct slice server; /* one that forbids it; borrows from the transaction */
};
/* Returns what the records say about the servers' settings, whichever version has written them. */
struct early_permission early_permission(struct store_txn *txn);

/* A leader's decision to end a primary's session, and the state on which it was based. */
struct early_end {
    struct slice leader_key;
    uint64_t term;
    uint64_t target_id;     /* a hash of the primary and of the versions of its cluster's keys */
    uint64_t written_index; /* the highest ModifyIndex of the keys that the primary writes */
    uint32_t delay_ms;
    struct slice standby; /* the node of a successor */
};
/* If that state is unchanged for a command of `term`, gives the cluster's "sync" key a new
 * ModifyIndex and returns the session, which the caller must then end in the same transaction.
 * Otherwise changes nothing and returns zero. */
struct uuid early_end_apply(const struct primary_write *write, uint64_t term,
                            const struct early_end *end);

#endif
