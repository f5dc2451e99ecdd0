/* Runs a transaction in two passes, first verifying and then executing its operations. */

#include "server/state/commands/txn_internal.h"

#include <assert.h>

static int txn_op_verify(struct txn_run_state *run, const struct txn_op *op)
{
    switch (op->kind) {
    case TXN_KV:
        return txn_kv_verify(run, op);
    case TXN_NODE:
        return txn_node_verify(run, op);
    case TXN_SERVICE:
        return txn_service_verify(run, op);
    case TXN_CHECK:
        break;
    }
    return 0;
}

static int txn_op_run(struct txn_run_state *run, const struct txn_op *op)
{
    switch (op->kind) {
    case TXN_KV:
        return txn_kv_run(run, op);
    case TXN_NODE:
        return txn_node_run(run, op);
    case TXN_SERVICE:
        return txn_service_run(run, op);
    case TXN_CHECK:
        return txn_check_run(run, op);
    }
    assert(false); /* Decoding rejects any other kind. */
    return STORE_ECORRUPT;
}

/* Fails a writing transaction whose results have become too large. Every
 * server builds them, and each operation can return a large record. */
static int txn_limit_results(struct txn_run_state *run, bool *stop)
{
    *stop = run->txn->write && run->results.size > TXN_RESPONSE_BYTES_MAX;
    return *stop && !run->failed ? txn_refuse_text(run, "Result too large") : 0;
}

static int txn_run_pass(struct txn_run_state *run, struct slice ops,
                        int (*each)(struct txn_run_state *run, const struct txn_op *op))
{
    struct reader it = reader_from(ops);
    struct txn_op op;

    for (run->op = 0; txn_op_next(&it, &op); run->op++) {
        assert(run->txn->write || !txn_verb_writes(op.kind, op.verb));
        bool stop = false;
        int rc = each(run, &op);

        if (rc != 0 || (rc = txn_limit_results(run, &stop)) != 0 || stop) {
            return rc;
        }
    }
    assert(reader_done(&it)); /* txn_decode has validated the operations. */
    return 0;
}

static int txn_run_both(struct txn_run_state *run, struct slice ops, struct buffer *response,
                        bool *ok)
{
    int rc = txn_run_pass(run, ops, txn_op_verify);

    if (rc == 0 && !run->failed) {
        rc = txn_run_pass(run, ops, txn_op_run);
    }
    if (rc == 0 && (run->results.failed || run->errors.failed)) {
        rc = STORE_ENOMEM;
    }
    if (rc == 0) {
        *ok = !run->failed;
        buffer_put_u8(response, run->failed ? 0 : 1);
        buffer_append_slice(response, buffer_slice(run->failed ? &run->errors : &run->results));
    }
    buffer_deinit(&run->results);
    buffer_deinit(&run->errors);
    return rc;
}

int txn_run(struct store_txn *txn, uint64_t index, struct session_stamp stamp, struct slice ops,
            struct buffer *ended, struct buffer *response, bool *ok)
{
    struct txn_run_state run = {.txn = txn, .index = index, .stamp = stamp, .ended = ended};

    return txn_run_both(&run, ops, response, ok);
}

int txn_run_dry(struct store_txn *txn, struct slice ops, struct buffer *response, bool *ok)
{
    struct txn_run_state run = {.txn = txn, .dry = true};

    return txn_run_both(&run, ops, response, ok);
}
