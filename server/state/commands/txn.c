/* Runs a transaction in two passes, first verifying and then executing its operations. */

#include "server/state/commands/txn_internal.h"

#include <assert.h>

#include "server/state/commands/command.h"

static void txn_op_verify(struct txn_run_state *run, const struct txn_op *op)
{
    switch (op->kind) {
    case TXN_KV:
        txn_kv_verify(run, op);
        break;
    case TXN_NODE:
        txn_node_verify(run, op);
        break;
    case TXN_SERVICE:
        txn_service_verify(run, op);
        break;
    case TXN_CHECK:
        break;
    }
}

static bool txn_op_checks(const struct txn_op *op)
{
    return op->kind == TXN_KV && (op->verb == TXN_CHECK_INDEX || op->verb == TXN_CHECK_SESSION ||
                                  op->verb == TXN_CHECK_NOT_EXISTS);
}

/* Returns true for the writes that txn_op_run never rejects. */
static bool txn_op_is_unconditional(const struct txn_op *op)
{
    return op->kind == TXN_KV && (op->verb == TXN_SET || op->verb == TXN_DELETE);
}

/* The results of these operations have a key and no value, so they cannot become too large. */
static_assert(TXN_OPS_MAX * COMMAND_KEY_BYTES_MAX < TXN_RESPONSE_BYTES_MAX / 2, "see above");

bool txn_may_need_undo(struct slice ops)
{
    struct reader it = reader_from(ops);
    struct txn_op op;
    bool written = false;

    while (txn_op_next(&it, &op)) {
        if (txn_op_is_unconditional(&op)) {
            written = true;
        } else if (written || !txn_op_checks(&op)) {
            return true;
        }
    }
    return false;
}

static void txn_op_run(struct txn_run_state *run, const struct txn_op *op)
{
    /* After a failed check, such a write would add no error, and nothing would undo it. */
    if (run->failed && txn_op_is_unconditional(op) && !txn_may_need_undo(run->ops)) {
        return;
    }
    switch (op->kind) {
    case TXN_KV:
        txn_kv_run(run, op);
        break;
    case TXN_NODE:
        txn_node_run(run, op);
        break;
    case TXN_SERVICE:
        txn_service_run(run, op);
        break;
    case TXN_CHECK:
        txn_check_run(run, op);
        break;
    }
}

static void txn_run_pass(struct txn_run_state *run,
                         void (*each)(struct txn_run_state *run, const struct txn_op *op))
{
    struct reader it = reader_from(run->ops);
    struct txn_op op;

    for (run->op = 0; txn_op_next(&it, &op); run->op++) {
        assert(run->txn->write || !txn_verb_writes(op.kind, op.verb));
        each(run, &op);
        /* Every server builds the results of a writing transaction, and each operation can return a
         * large record. */
        if (run->txn->write && run->results.size > TXN_RESPONSE_BYTES_MAX) {
            if (!run->failed) {
                txn_refuse_text(run, "Result too large");
            }
            return;
        }
    }
    assert(reader_done(&it)); /* txn_decode has validated the operations. */
}

static bool txn_run_both(struct txn_run_state *run, struct buffer *response)
{
    txn_run_pass(run, txn_op_verify);
    if (!run->failed) {
        txn_run_pass(run, txn_op_run);
    }
    buffer_put_u8(response, run->failed ? 0 : 1);
    buffer_append_slice(response, buffer_slice(run->failed ? &run->errors : &run->results));
    store_require_memory(run->txn,
                         !run->results.failed && !run->errors.failed && !response->failed);
    buffer_deinit(&run->results);
    buffer_deinit(&run->errors);
    return !run->failed;
}

bool txn_run(struct store_txn *txn, uint64_t index, struct session_stamp stamp, struct slice ops,
             struct buffer *ended, struct buffer *response)
{
    struct txn_run_state run = {
        .txn = txn, .ops = ops, .index = index, .stamp = stamp, .ended = ended};

    return txn_run_both(&run, response);
}

bool txn_run_dry(struct store_txn *txn, struct slice ops, struct buffer *response)
{
    struct txn_run_state run = {.txn = txn, .ops = ops, .dry = true};

    return txn_run_both(&run, response);
}
