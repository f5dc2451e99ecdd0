/* Transaction operations on keys, with the error messages of Consul 1.8. */

#include "server/state/commands/txn_internal.h"
#include "server/state/primary/primary_write.h"

#include <inttypes.h>
#include <stdio.h>

#define TXN_TOO_LARGE "Result too large: use a longer prefix"

enum { TXN_ENTRY_BYTES = 128 }; /* The approximate size of an entry's JSON without key and value. */

void txn_kv_verify(struct txn_run_state *run, const struct txn_op *op)
{
    if (op->key.size == 0 && op->verb != TXN_DELETE_TREE) {
        txn_refuse_text(run, "Must provide key");
    } else if (op->verb == TXN_LOCK && session_key_is_delayed(run->txn, run->stamp, op->key)) {
        TXN_REFUSE(run, {"failed to lock key ", op->key}, {" due to lock delay", TXN_NO_NAME});
    }
}

/* Appends the entry that was just written, without its value, to the results. */
static void txn_kv_written(struct txn_run_state *run, struct slice key)
{
    struct kv_entry entry;

    if (store_require(run->txn, kv_find(run->txn, key, &entry))) {
        txn_result_put_entry(run, &entry, false);
    }
}

static void txn_kv_lock(struct txn_run_state *run, const struct txn_op *op)
{
    struct errmsg err;
    struct uuid session;

    if (op->session.size == 0) {
        txn_refuse_text(run, "missing session");
        return;
    }
    if (op->session_fault.size > 0) {
        txn_refuse_slice(run, op->session_fault);
        return;
    }
    if (!uuid_parse(op->session, &session)) {
        TXN_REFUSE(run, {"invalid session ", op->session});
        return;
    }
    switch (session_lock(run->txn, run->index, run->stamp, op->key, op->value, op->flags, &session,
                         &err)) {
    case SESSION_LOCK_GRANTED:
        primary_lock_granted(run->txn, op->key, op->trust);
        txn_kv_written(run, op->key);
        break;
    case SESSION_LOCK_HELD:
        TXN_REFUSE(run, {"failed to lock key ", op->key}, {", lock is already held", TXN_NO_NAME});
        break;
    case SESSION_LOCK_DELAYED:
        TXN_REFUSE(run, {"failed to lock key ", op->key}, {" due to lock delay", TXN_NO_NAME});
        break;
    case SESSION_LOCK_INVALID:
        txn_refuse_text(run, err.text);
        break;
    }
}

static void txn_kv_unlock(struct txn_run_state *run, const struct txn_op *op)
{
    struct uuid session;

    if (op->session.size == 0) {
        txn_refuse_text(run, "missing session");
        return;
    }
    const bool released = uuid_parse(op->session, &session) &&
                          kv_unlock(run->txn, run->index, op->key, op->value, op->flags, &session);

    if (released) {
        txn_kv_written(run, op->key);
    } else {
        TXN_REFUSE(run, {"failed to unlock key ", op->key},
                   {", lock isn't held, or is held by another session", TXN_NO_NAME});
    }
}

static void txn_kv_get(struct txn_run_state *run, const struct txn_op *op)
{
    struct kv_entry entry;

    if (kv_find(run->txn, op->key, &entry)) {
        txn_result_put_entry(run, &entry, !run->dry);
    } else if (op->verb == TXN_GET_OR_EMPTY) {
        entry = (struct kv_entry){.key = op->key, .value = SLICE_EMPTY};
        txn_result_put_entry(run, &entry, false);
    } else {
        TXN_REFUSE(run, {"key ", op->key}, {" doesn't exist", TXN_NO_NAME});
    }
}

static void txn_kv_get_tree(struct txn_run_state *run, const struct txn_op *op)
{
    struct kv_scan scan;
    struct kv_entry entry;

    if (run->dry) {
        return;
    }
    kv_scan_begin(&scan, run->txn, op->key);
    while (kv_scan_next(&scan, &entry)) {
        txn_result_put_entry(run, &entry, true);
        if (run->results.size > TXN_RESPONSE_BYTES_MAX) {
            txn_refuse_text(run, TXN_TOO_LARGE);
            break;
        }
    }
    kv_scan_end(&scan);
}

static void txn_kv_check_index(struct txn_run_state *run, const struct txn_op *op)
{
    char numbers[64];
    struct kv_entry entry;

    if (!kv_find(run->txn, op->key, &entry)) {
        TXN_REFUSE(run, {"failed to check index, key ", op->key}, {" doesn't exist", TXN_NO_NAME});
    } else if (entry.modify_index != op->index) {
        (void)snprintf(numbers, sizeof(numbers), ", current modify index %" PRIu64 " != %" PRIu64,
                       entry.modify_index, op->index);
        TXN_REFUSE(run, {"failed index check for key ", op->key}, {numbers, TXN_NO_NAME});
    } else {
        txn_result_put_entry(run, &entry, false);
    }
}

static void txn_kv_check_session(struct txn_run_state *run, const struct txn_op *op)
{
    char holder[UUID_TEXT_BYTES + 1] = "";
    struct kv_entry entry;

    if (!kv_find(run->txn, op->key, &entry)) {
        TXN_REFUSE(run, {"failed to check session, key ", op->key},
                   {" doesn't exist", TXN_NO_NAME});
        return;
    }
    if (!uuid_is_zero(&entry.session)) {
        uuid_format(&entry.session, holder);
    }
    if (slice_equal(slice_from_text(holder), op->session)) {
        txn_result_put_entry(run, &entry, false);
    } else {
        TXN_REFUSE(run, {"failed session check for key ", op->key},
                   {", current session ", slice_from_text(holder)}, {" != ", op->session});
    }
}

static void txn_kv_check_not_exists(struct txn_run_state *run, const struct txn_op *op)
{
    struct kv_entry entry;

    if (kv_find(run->txn, op->key, &entry)) {
        TXN_REFUSE(run, {"key ", op->key}, {" exists", TXN_NO_NAME});
    }
}

static void txn_kv_cas(struct txn_run_state *run, const struct txn_op *op)
{
    if (kv_cas(run->txn, run->index, op->key, op->value, op->flags, op->index)) {
        txn_kv_written(run, op->key);
    } else {
        TXN_REFUSE(run, {"failed to set key ", op->key}, {", index is stale", TXN_NO_NAME});
    }
}

static void txn_kv_delete_cas(struct txn_run_state *run, const struct txn_op *op)
{
    if (!kv_delete_cas(run->txn, run->index, op->key, op->index)) {
        TXN_REFUSE(run, {"failed to delete key ", op->key}, {", index is stale", TXN_NO_NAME});
    }
}

/* A transaction cannot run in steps, so it fails if its trees exceed one. */
static void txn_kv_delete_tree(struct txn_run_state *run, const struct txn_op *op)
{
    if (run->deleted.unfinished) {
        return;
    }
    kv_delete_prefix_step(run->txn, run->index, op->key, &run->deleted);
    if (run->deleted.unfinished) {
        txn_refuse_text(run, "Tree too large for a transaction: use a recursive delete");
    }
}

bool txn_trees_fit(struct store_txn *txn, struct slice ops, struct buffer *response)
{
    struct reader it = reader_from(ops);
    struct txn_op op;
    size_t bytes = 0;

    for (uint32_t i = 0; txn_op_next(&it, &op); i++) {
        struct kv_scan scan;
        struct kv_entry entry;

        if (op.verb != TXN_GET_TREE) {
            continue;
        }
        kv_scan_begin(&scan, txn, op.key);
        while (bytes <= TXN_WRITE_TREES_BYTES_MAX && kv_scan_next(&scan, &entry)) {
            bytes += TXN_ENTRY_BYTES + entry.key.size + entry.value.size;
        }
        kv_scan_end(&scan);
        if (bytes > TXN_WRITE_TREES_BYTES_MAX) {
            buffer_put_u8(response, false);
            txn_error_put(response, i, slice_from_text(TXN_TOO_LARGE));
            return false;
        }
    }
    return true;
}

void txn_kv_run(struct txn_run_state *run, const struct txn_op *op)
{
    switch (op->verb) {
    case TXN_SET:
        kv_set(run->txn, run->index, op->key, op->value, op->flags);
        txn_kv_written(run, op->key);
        break;
    case TXN_CAS:
        txn_kv_cas(run, op);
        break;
    case TXN_GET:
    case TXN_GET_OR_EMPTY:
        txn_kv_get(run, op);
        break;
    case TXN_GET_TREE:
        txn_kv_get_tree(run, op);
        break;
    case TXN_LOCK:
        txn_kv_lock(run, op);
        break;
    case TXN_UNLOCK:
        txn_kv_unlock(run, op);
        break;
    case TXN_CHECK_INDEX:
        txn_kv_check_index(run, op);
        break;
    case TXN_CHECK_SESSION:
        txn_kv_check_session(run, op);
        break;
    case TXN_CHECK_NOT_EXISTS:
        txn_kv_check_not_exists(run, op);
        break;
    case TXN_DELETE:
        kv_delete(run->txn, run->index, op->key);
        break;
    case TXN_DELETE_CAS:
        txn_kv_delete_cas(run, op);
        break;
    case TXN_DELETE_TREE:
        txn_kv_delete_tree(run, op);
        break;
    case TXN_UNKNOWN:
        TXN_REFUSE(run, {"unknown KV verb ", op->verb_text});
        break;
    }
}
