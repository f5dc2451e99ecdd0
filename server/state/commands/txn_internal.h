#ifndef SERVER_STATE_COMMANDS_TXN_INTERNAL_H
#define SERVER_STATE_COMMANDS_TXN_INTERNAL_H

/* Declarations shared by the files that implement transactions. txn.c dispatches the operations,
 * txn_kv.c and txn_catalog.c execute them, and txn_record.c encodes the response. */

#include "server/state/commands/txn.h"

/* The state of a running transaction. */
struct txn_run_state {
    struct store_txn *txn;
    struct slice ops;
    uint64_t index;
    struct session_stamp stamp;
    struct buffer *ended;
    struct buffer results;
    struct buffer errors;
    struct kv_step deleted; /* What the delete-tree operations have deleted. */
    uint32_t op;            /* Position of the current operation. */
    bool dry;               /* Only the errors are wanted, so values and trees are not read. */
    bool failed;            /* An operation has been rejected. */
};

/* Part of an error message: a text followed by a quoted name. If the name is TXN_NO_NAME, only the
 * text is used. */
struct txn_phrase {
    const char *text;
    struct slice quoted;
};
#define TXN_NO_NAME ((struct slice){NULL, 0})

/* These functions record an error for the current operation. The caller of txn_run undoes the
 * earlier operations. */
void txn_refuse(struct txn_run_state *run, const struct txn_phrase *phrases, size_t count);
void txn_refuse_slice(struct txn_run_state *run, struct slice text);
void txn_refuse_text(struct txn_run_state *run, const char *text);
#define TXN_REFUSE(run, ...)                                                                       \
    txn_refuse((run), (const struct txn_phrase[]){__VA_ARGS__},                                    \
               sizeof((const struct txn_phrase[]){__VA_ARGS__}) / sizeof(struct txn_phrase))

/* These functions append a result for the current operation. They set run->results.failed if memory
 * runs out. */
void txn_result_put_entry(struct txn_run_state *run, const struct kv_entry *entry, bool with_value);
void txn_result_put_node(struct txn_run_state *run, const struct catalog_node *node);
void txn_result_put_service(struct txn_run_state *run, const struct catalog_service *service);
void txn_result_put_check(struct txn_run_state *run, const struct catalog_check *check);

/* Appends a node, service or check as a string. Sets `out->failed` if memory runs out. */
void txn_put_record(struct buffer *out, const struct catalog_schema *schema, const void *record);

/* These functions perform the validation that Consul does before it appends an operation to its
 * log. */
void txn_kv_verify(struct txn_run_state *run, const struct txn_op *op);
void txn_node_verify(struct txn_run_state *run, const struct txn_op *op);
void txn_service_verify(struct txn_run_state *run, const struct txn_op *op);

/* These functions execute an operation, or reject it. */
void txn_kv_run(struct txn_run_state *run, const struct txn_op *op);
void txn_node_run(struct txn_run_state *run, const struct txn_op *op);
void txn_service_run(struct txn_run_state *run, const struct txn_op *op);
void txn_check_run(struct txn_run_state *run, const struct txn_op *op);

#endif
