/* Edits the staged records of a restore on a site that keeps its sessions, so that no lock changes
 * hands.
 *
 * A session that the site lacks stays ended. If it returned, its program could renew it, and would
 * not learn that another has taken its lock. That may be a lock which it took after the backup. */

#include "kv/catalog/query.h"
#include "kv/kv.h"
#include "server/state/commands/restore_internal.h"

/* Stages the current entry of `key` in place of the backup's, or none if there is none. */
static void entry_keep(struct store_txn *txn, struct restore_edits *edits, struct slice key)
{
    struct slice value;

    if (store_find(txn, STORE_KV, key, &value)) {
        restore_record_put(&edits->puts, STORE_KV, key, value);
    } else {
        restore_record_put(&edits->drops, STORE_KV, key, SLICE_EMPTY);
    }
}

/* Treats a key that was locked in the backup as the end of its session would. */
static void entry_unlock(struct store_txn *txn, struct restore_edits *edits, struct kv_entry entry)
{
    const struct slice id = slice_from((const char *)entry.session.bytes, UUID_BYTES);
    struct buffer record = {0};
    struct session session;
    struct slice value;

    if (restore_staged_find(txn, STORE_SESSION, id, &value) && session_decode(value, &session) &&
        session.behavior == SESSION_DELETE) {
        entry_keep(txn, edits, entry.key);
        return;
    }
    entry.session = (struct uuid){0};
    kv_entry_encode(&record, &entry);
    restore_record_put(&edits->puts, STORE_KV, entry.key, store_bytes(txn, &record));
    buffer_deinit(&record);
}

static void unlock_staged_entries(struct store_txn *txn, struct restore_edits *edits)
{
    const char prefix[1] = {(char)STORE_KV};
    struct store_scan scan;
    struct slice key, value;
    struct kv_entry entry;

    store_scan_begin(&scan, txn, STORE_STAGED, slice_from(prefix, 1));
    while (store_scan_next(&scan, &key, &value)) {
        if (kv_entry_decode(slice_from(key.data + 1, key.size - 1), value, &entry) &&
            !uuid_is_zero(&entry.session)) {
            entry_unlock(txn, edits, entry);
        }
    }
    store_scan_end(&scan);
}

static void keep_locked_entries(struct store_txn *txn, struct restore_edits *edits)
{
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, STORE_SESSION_KEY, SLICE_EMPTY);
    while (store_scan_next(&scan, &key, &value)) {
        entry_keep(txn, edits, slice_from(key.data + UUID_BYTES, key.size - UUID_BYTES));
    }
    store_scan_end(&scan);
}

/* Returns true if the ID of a current session occurs in a record. */
static bool names_session(struct store_txn *txn, struct slice record)
{
    struct session session;
    struct uuid id;

    for (size_t at = 0; at + UUID_TEXT_BYTES <= record.size; at++) {
        if (uuid_parse(slice_from(record.data + at, UUID_TEXT_BYTES), &id) &&
            session_find(txn, &id, &session)) {
            return true;
        }
    }
    return false;
}

/* A semaphore lists its holders in the key ".lock", which no session locks. Each client library
 * has its own format for that list. The backup's list must neither omit a holder, nor give a slot
 * to a session that has returned it. */
static void keep_semaphores(struct store_txn *txn, struct restore_edits *edits, struct slice keys)
{
    struct reader it = reader_from(keys);
    struct slice key, value;

    while (strings_next(&it, &key)) {
        struct slice rest = key;

        if (slice_take_suffix(&rest, SLICE_LITERAL(".lock")) &&
            ((store_find(txn, STORE_KV, key, &value) && names_session(txn, value)) ||
             (restore_staged_find(txn, STORE_KV, key, &value) && names_session(txn, value)))) {
            entry_keep(txn, edits, key);
        }
    }
}

/* A prepared query ends with its session. */
static void drop_ended_queries(struct store_txn *txn, struct restore_edits *edits,
                               struct slice keys)
{
    struct reader it = reader_from(keys);
    struct slice key, value;
    struct session session;
    struct query query;

    while (strings_next(&it, &key)) {
        if (restore_staged_find(txn, STORE_QUERY, key, &value) && query_decode(value, &query) &&
            !uuid_is_zero(&query.session) && !session_find(txn, &query.session, &session)) {
            restore_record_put(&edits->drops, STORE_QUERY, key, SLICE_EMPTY);
        }
    }
}

void restore_keep_locks(struct store_txn *txn, const struct buffer keys[STORE_TABLE_COUNT])
{
    struct restore_edits edits = {0};

    unlock_staged_entries(txn, &edits);
    restore_edits_apply(txn, &edits);
    keep_locked_entries(txn, &edits);
    keep_semaphores(txn, &edits, buffer_slice(&keys[STORE_KV]));
    drop_ended_queries(txn, &edits, buffer_slice(&keys[STORE_QUERY]));
    restore_edits_apply(txn, &edits);
}
