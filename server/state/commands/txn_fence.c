/* Recognizes the transactions of a Patroni cluster's fences (docs/reference/fence.md). The state
 * machine uses the result, so a change needs a feature level. */

#include "server/state/commands/txn.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/feature_level.h"

static bool op_is_of_fence(const struct txn_op *op, struct slice prefix)
{
    struct slice rest = op->key, own;

    if (op->kind != TXN_KV || !slice_take_prefix(&rest, prefix)) {
        return false;
    }
    const bool writable = slice_equal(rest, PATRONI_SYNC) ||
                          (patroni_fence_key(op->key, &own) && own.size == prefix.size);

    if (op->verb == TXN_SET || op->verb == TXN_CAS) {
        return writable;
    }
    if (op->verb == TXN_DELETE || op->verb == TXN_DELETE_CAS) {
        return writable || slice_equal(rest, PATRONI_LEADER);
    }
    return op->verb == TXN_CHECK_INDEX || op->verb == TXN_CHECK_NOT_EXISTS;
}

bool txn_is_of_fence(struct store_txn *txn, struct slice ops, struct slice *prefix)
{
    struct txn_op op;
    bool matches = false;

    for (struct reader it = reader_from(ops); !matches && txn_op_next(&it, &op);) {
        matches = op.kind == TXN_KV && patroni_fence_key(op.key, prefix);
    }
    for (struct reader it = reader_from(ops); matches && txn_op_next(&it, &op);) {
        matches = op_is_of_fence(&op, *prefix);
    }
    return matches && feature_level_get(txn) >= FEATURE_LEVEL_1_4;
}
