/* The records that say whether the servers allow early failover. */

#include "server/state/early/early.h"

#include "server/state/primary/primary_internal.h"
#include "server/state/tables/feature_level.h"

void early_record_encode(struct buffer *out, const struct early_record *record)
{
    buffer_put_string(out, record->key);
    buffer_put_u8(out, (uint8_t)record->phase);
    buffer_put_u64(out, record->target_id);
    buffer_put_string(out, record->detail);
}

bool early_record_decode(struct slice bytes, struct early_record *out)
{
    struct reader it = reader_from(bytes);

    out->key = reader_string(&it);
    const uint8_t phase = reader_u8(&it);

    if (phase >= EARLY_PHASES) {
        return false;
    }
    out->phase = (enum early_phase)phase;
    out->target_id = reader_u64(&it);
    out->detail = reader_string(&it);
    return reader_done(&it) && out->key.size > 0 && out->key.size <= PRIMARY_KEY_BYTES_MAX &&
           out->detail.size <= EARLY_NAME_BYTES_MAX;
}

struct early_record early_record_get(struct store_txn *txn, struct slice key)
{
    struct early_record record;
    struct primary_key bytes;
    struct slice value;
    const struct slice at = primary_key_of_member(&bytes, PRIMARY_RECORD_EARLY, key);

    if (store_find(txn, STORE_PRIMARY, at, &value) &&
        store_require(txn, early_record_decode(value, &record))) {
        return record;
    }
    return (struct early_record){.key = key, .detail = SLICE_EMPTY};
}

void early_scan_begin(struct store_scan *scan, struct store_txn *txn)
{
    static const char kind = PRIMARY_RECORD_EARLY;

    store_scan_begin(scan, txn, STORE_PRIMARY, slice_from(&kind, 1));
}

bool early_scan_next(struct store_scan *scan, struct early_record *out)
{
    struct slice key, value;

    return store_scan_next(scan, &key, &value) &&
           store_require(scan->txn, early_record_decode(value, out));
}

bool early_is_recorded(struct store_txn *txn)
{
    return primary_is_on(txn) || feature_level_get(txn) >= FEATURE_LEVEL_1_4;
}

/* Wakes the blocking queries for the cluster's ties, so that agents of version 1.3 stop probing. */
static void wake_agents(const struct primary_write *write, struct slice leader_key)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct catalog_key node;

    primary_scan_cluster(&scan, write->txn, leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (catalog_key_begin(&node, tie.node)) {
            store_note(write->txn, STORE_TOPIC_PRIMARY, catalog_key_slice(&node));
        }
    }
    primary_scan_end(&scan);
    store_index_set(write->txn, PRIMARY_INDEX, write->index);
}

void early_record_apply(const struct primary_write *write, const struct early_record *record)
{
    struct primary_key key;
    struct buffer value = {0};
    const struct slice at = primary_key_of_member(&key, PRIMARY_RECORD_EARLY, record->key);

    if (!early_is_recorded(write->txn)) {
        return;
    }
    if (record->phase == EARLY_PHASE_NONE) {
        store_delete(write->txn, STORE_PRIMARY, at);
    } else {
        early_record_encode(&value, record);
        store_put_buffer(write->txn, STORE_PRIMARY, at, &value);
    }
    store_note(write->txn, STORE_TOPIC_PATRONI, record->key);
    wake_agents(write, record->key);
}

struct early_permission early_permission(struct store_txn *txn)
{
    struct early_permission permission = {.state = EARLY_PENDING, .server = SLICE_EMPTY};
    struct early_record record;
    struct store_scan scan;

    early_scan_begin(&scan, txn);
    while (permission.state != EARLY_FORBIDDEN && early_scan_next(&scan, &record)) {
        if (record.phase == EARLY_PHASE_FORBIDDEN) {
            permission.state = EARLY_FORBIDDEN;
            permission.server = record.detail;
        } else if (record.phase >= EARLY_PHASE_ALLOWED) {
            permission.state = EARLY_ALLOWED;
        }
    }
    store_scan_end(&scan);
    return permission;
}
