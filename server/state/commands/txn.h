#ifndef SERVER_STATE_COMMANDS_TXN_H
#define SERVER_STATE_COMMANDS_TXN_H

/* Transactions (Consul's /v1/txn): lists of operations on keys, nodes, services and checks that are
 * applied atomically. The functions are deterministic. A read-only list can also run in a read
 * transaction of the store. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/kv.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/state/primary/primary_write.h"
#include "session/session.h"

enum {
    TXN_OPS_MAX = 128, /* Maximum number of operations in a transaction. */

    /* Maximum length of a session ID or unknown verb, as sent by the client. */
    TXN_TEXT_BYTES_MAX = 512,
    /* Maximum size of the trees that a writing transaction reads with get-tree. Every server reads
     * them in one step when it applies the transaction. */
    TXN_WRITE_TREES_BYTES_MAX = 8 * 1024 * 1024,
    /* Maximum size of the results that may be collected while a transaction is applied. */
    TXN_RESPONSE_BYTES_MAX = 64 * 1024 * 1024,
};

enum txn_kind { TXN_KV = 1, TXN_NODE, TXN_SERVICE, TXN_CHECK };

enum txn_verb {
    TXN_SET = 1,
    TXN_CAS,
    TXN_GET,
    TXN_DELETE,
    TXN_DELETE_CAS,
    TXN_UNKNOWN,
    /* The remaining verbs apply only to keys. */
    TXN_LOCK,
    TXN_UNLOCK,
    TXN_GET_OR_EMPTY,
    TXN_GET_TREE,
    TXN_CHECK_INDEX,
    TXN_CHECK_SESSION,
    TXN_CHECK_NOT_EXISTS,
    TXN_DELETE_TREE,
};
/* Parses a verb, which is case-sensitive. Returns TXN_UNKNOWN if `text` is not a verb for this kind
 * of operation. */
enum txn_verb txn_verb_from(enum txn_kind kind, struct slice text);
/* Returns true if the verb counts as a write. As in Consul, an unknown verb counts as a write
 * except in KV operations. */
bool txn_verb_writes(enum txn_kind kind, enum txn_verb verb);

/* One operation. All slices are borrowed. */
struct txn_op {
    enum txn_kind kind;
    enum txn_verb verb;
    struct slice verb_text; /* The verb as the client sent it, if `verb` is TXN_UNKNOWN. */
    uint64_t index;         /* The expected ModifyIndex for cas, delete-cas and check-index. */
    /* Fields for TXN_KV. */
    struct slice key;
    struct slice value;
    uint64_t flags;
    struct slice session;       /* The session ID as the client sent it. */
    struct slice session_fault; /* For lock: why the session ID is malformed, or empty. */
    enum lock_trust trust;      /* For lock: the result of primary_lock_trust. */
    /* The record for a node, service or check operation. A service or check record includes its
     * node's name. txn_op_next leaves these members unset for TXN_KV. */
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
};

/* Appends one encoded operation to `out`. Sets out->failed if memory runs out. */
void txn_op_encode(struct buffer *out, const struct txn_op *op);
/* Validates and counts a list of encoded operations. Returns false if it is malformed or has more
 * than TXN_OPS_MAX operations. */
bool txn_decode(struct slice ops, uint32_t *count);
/* Reads the next operation. `*op` borrows from the encoded bytes. Returns false at the end. For
 * malformed input, returns false and sets it->failed. That cannot happen if txn_decode has accepted
 * the list. */
bool txn_op_next(struct reader *it, struct txn_op *op);

/* A transaction's response consists of a u8 `ok`, followed by either results or errors, in the
 * order of the operations. An error message is a sequence of parts. Each part is either printed
 * verbatim or quoted like Go's %q. */
enum txn_part { TXN_PART_PLAIN, TXN_PART_QUOTED };
struct txn_result {
    enum txn_kind kind;
    struct kv_entry entry;
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
};
/* Reads the next result from a response, after its `ok` byte. `out` borrows from the response.
 * Returns false at the end or on malformed input. */
bool txn_result_next(struct reader *it, struct txn_result *out);
/* Appends an error of the operation at position `op` to a response. */
void txn_error_put(struct buffer *response, uint32_t op, struct slice text);
/* Reads the header of the next error in a response: the position of the operation (u32) and the
 * number of message parts (u8). Returns false at the end or on malformed input. */
bool txn_error_next(struct reader *it, uint32_t *op, uint8_t *part_count);
/* Reads one part of an error message: a u8 txn_part and a string. `*text` borrows from the
 * response. Returns false on malformed input. */
bool txn_error_part(struct reader *it, enum txn_part *part, struct slice *text);

/* Returns false if the operations are checks of keys, followed by sets and deletes of keys. txn_run
 * then fails only before its first write. Vault's writes have that form. */
bool txn_may_need_undo(struct slice ops);
/* Returns true from FEATURE_LEVEL_1_4 on if the operations do only what the fences of one Patroni
 * cluster do. It then sets `*prefix` to the cluster's prefix, which borrows from `ops`. */
bool txn_is_of_fence(struct store_txn *txn, struct slice ops, struct slice *prefix);
/* Runs the operations in order and appends the response to `response`. Each operation sees the
 * effects of the earlier ones. As in Consul, a first pass checks each operation on its own (key
 * present, no lock-delay, well-formed IDs), and nothing runs unless all pass.
 *
 * If any operation is rejected, returns false. The response then lists all errors, and the caller
 * must undo any writes with store_savepoint_rollback. Invalidated sessions are appended to `ended`
 * (see catalog_ended_next).
 *
 * If any operation writes, `txn` must be a write transaction and `index` must be positive. `txn`
 * fails if `response` runs out of memory. */
bool txn_run(struct store_txn *txn, uint64_t index, struct session_stamp stamp, struct slice ops,
             struct buffer *ended, struct buffer *response);
/* Like txn_run for operations that only read, but skips get-tree and leaves out all values. It
 * finds every error in a time that does not depend on the size of the results. */
bool txn_run_dry(struct store_txn *txn, struct slice ops, struct buffer *response);
/* Returns true if the get-tree operations would read at most TXN_WRITE_TREES_BYTES_MAX. Otherwise
 * appends a response with the error to `response`. Call it before proposing a transaction, and
 * never while applying one. */
bool txn_trees_fit(struct store_txn *txn, struct slice ops, struct buffer *response);

#endif
