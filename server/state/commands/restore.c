/* Stages the records of a restore, verifies them, and replaces the state with them. */

#include "server/state/commands/restore.h"

#include <assert.h>

#include "kv/catalog/catalog_key.h"
#include "kv/kv.h"
#include "server/state/commands/restore_internal.h"
#include "server/state/commands/state_limit.h"
#include "server/state/primary/claim.h"
#include "server/state/primary/primary_write.h"
#include "server/state/primary/readers.h"
#include "server/state/tables/acl.h"

bool restore_takes(enum store_table table)
{
    return restore_table_find(table) != NULL;
}

bool restore_record_valid(enum store_table table, struct slice key, struct slice value)
{
    const struct restore_table *rules = restore_table_find(table);

    assert(rules != NULL);
    return rules->valid(key, value);
}

/* --- chunks --- */

void restore_record_put_compact(struct buffer *out, enum store_table table, struct slice key,
                                struct slice value)
{
    struct kv_entry entry;

    if (table != STORE_KV || kv_entry_decode(key, value, &entry) != STORE_OK || entry.flags != 0 ||
        entry.lock_index != 0 || !uuid_is_zero(&entry.session)) {
        restore_record_put(out, table, key, value);
        return;
    }
    buffer_put_string(out, SLICE_EMPTY);
    buffer_put_u64(out, entry.create_index);
    buffer_put_u64(out, entry.modify_index);
    restore_record_put(out, table, key, entry.value);
}

/* A record of a chunk. The slices borrow from the chunk. */
struct chunk_record {
    const struct restore_table *rules;
    struct slice staged_key; /* The key in STORE_STAGED: the table in one byte, and then `key`. */
    struct slice key, value;
    bool compact; /* `value` is only the value of a KV entry, which has the following indexes. */
    uint64_t create_index, modify_index;
};

/* Reads the next record. Returns false at the end, or if the record cannot be decoded. */
static bool chunk_next(struct reader *chunk, struct chunk_record *out)
{
    *out = (struct chunk_record){.staged_key = reader_string(chunk)};
    if (out->staged_key.size == 0) {
        out->compact = true;
        out->create_index = reader_u64(chunk);
        out->modify_index = reader_u64(chunk);
        out->staged_key = reader_string(chunk);
    }
    out->value = reader_string(chunk);
    if (chunk->failed || out->staged_key.size == 0) {
        return false;
    }
    out->rules = restore_table_find((enum store_table)(unsigned char)out->staged_key.data[0]);
    out->key = slice_from(out->staged_key.data + 1, out->staged_key.size - 1);
    return out->rules != NULL;
}

bool restore_records_valid(struct slice records)
{
    struct reader chunk = reader_from(records);
    struct chunk_record record;
    bool valid = true;

    while (valid && !reader_done(&chunk)) {
        if (!chunk_next(&chunk, &record)) {
            return false;
        }
        if (record.compact) {
            valid = record.rules->table == STORE_KV &&
                    restore_entry_valid(record.key, record.create_index, record.modify_index);
        } else {
            valid = record.rules->valid(record.key, record.value);
        }
    }
    return valid;
}

enum feature_level restore_records_level(struct slice records)
{
    struct reader chunk = reader_from(records);
    struct chunk_record record;
    enum feature_level level = FEATURE_LEVEL_0_4;

    while (chunk_next(&chunk, &record)) {
        const struct restore_table *rules = record.rules;

        if (record.compact) {
            level = feature_level_higher(level, FEATURE_LEVEL_0_6);
        } else if (rules->table == STORE_PRIMARY && readers_owns_record(record.key)) {
            level = feature_level_higher(level, FEATURE_LEVEL_0_9);
        } else if (rules->level_of != NULL) {
            level = feature_level_higher(level, rules->level_of(record.value));
        }
    }
    return level;
}

/* --- staging --- */

/* The "head record" of STORE_STAGED, the table in which a restore collects its records. It
 * identifies the restore that those records belong to, and is stored under the empty key. */
struct restore_head {
    struct uuid id;
    struct session_stamp stamp; /* The time of the restore's last command. */
    bool done;
};

static int head_get(struct store_txn *txn, struct restore_head *out)
{
    struct slice record;
    const int rc = store_get(txn, STORE_STAGED, SLICE_EMPTY, &record);

    if (rc != 0) {
        return rc;
    }
    struct reader reader = reader_from(record);
    out->id = reader_uuid(&reader);

    out->stamp.term = reader_u64(&reader);
    out->stamp.now_ms = reader_u64(&reader);
    out->done = reader_u8(&reader) != 0;
    if (!reader_done(&reader)) {
        return STORE_ECORRUPT;
    }
    return STORE_OK;
}

static int head_put(struct store_txn *txn, const struct restore_head *head)
{
    struct buffer record = {0};

    buffer_append(&record, head->id.bytes, UUID_BYTES);
    buffer_put_u64(&record, head->stamp.term);
    buffer_put_u64(&record, head->stamp.now_ms);
    buffer_put_u8(&record, head->done ? 1 : 0);
    return store_put_buffer(txn, STORE_STAGED, SLICE_EMPTY, &record);
}

/* Reads the head record. Returns RESTORE_EINVAL if it is missing or belongs to another restore. */
static int head_expect(struct store_txn *txn, const struct uuid *id, struct restore_head *out,
                       struct errmsg *err)
{
    const int rc = head_get(txn, out);

    if (rc == STORE_ENOTFOUND) {
        return errmsg_set(err, RESTORE_EINVAL, RESTORE_DISCARDED_MESSAGE);
    }
    if (rc == 0 && !uuid_equal(&out->id, id)) {
        return errmsg_set(err, RESTORE_EINVAL,
                          "the restore was cancelled because another restore has started");
    }
    return rc;
}

int restore_begin(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id)
{
    struct restore_head head;
    int rc = head_get(txn, &head);

    if (rc == 0 && uuid_equal(&head.id, id)) {
        return 0;
    }
    if (rc == 0 || rc == STORE_ENOTFOUND) {
        rc = store_table_clear(txn, STORE_STAGED);
    }
    head = (struct restore_head){.id = *id, .stamp = stamp};
    if (rc != 0) {
        return rc;
    }
    return head_put(txn, &head);
}

int restore_add(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id,
                struct slice records, struct errmsg *err)
{
    struct reader chunk = reader_from(records);
    struct chunk_record record;
    struct buffer entry_head = {0};
    struct restore_head head = {.done = false};
    int rc = head_expect(txn, id, &head, err);

    if (rc != 0 || head.done) {
        return rc;
    }
    while (rc == 0 && chunk_next(&chunk, &record)) {
        buffer_clear(&entry_head);
        if (record.compact) {
            kv_entry_encode(&entry_head, &(struct kv_entry){.create_index = record.create_index,
                                                            .modify_index = record.modify_index});
        }
        if (entry_head.failed) {
            rc = STORE_ENOMEM;
        } else {
            rc = store_put_parts(txn, STORE_STAGED, record.staged_key, buffer_slice(&entry_head),
                                 record.value);
        }
    }
    buffer_deinit(&entry_head);
    head.stamp = stamp;
    if (rc != 0) {
        return rc;
    }
    return head_put(txn, &head);
}

int restore_abort(struct store_txn *txn, const struct uuid *id)
{
    struct restore_head head;
    const int rc = head_get(txn, &head);

    if (rc == STORE_ENOTFOUND ||
        (rc == 0 && (head.done || (id != NULL && !uuid_equal(&head.id, id))))) {
        return 0;
    }
    if (rc != 0) {
        return rc;
    }
    return store_table_clear(txn, STORE_STAGED);
}

int restore_reap(struct store_txn *txn, struct session_stamp stamp)
{
    struct restore_head head;
    const int rc = head_get(txn, &head);

    if (rc != 0) {
        return store_ignore_missing(rc);
    }
    if (head.stamp.term != stamp.term) {
        head.stamp = stamp; /* The new leader has a different clock, so restart the timeout. */
        return head_put(txn, &head);
    }
    if (stamp.now_ms < head.stamp.now_ms || stamp.now_ms - head.stamp.now_ms < RESTORE_IDLE_MS) {
        return 0;
    }
    return store_table_clear(txn, STORE_STAGED);
}

/* --- comparing --- */

/* The work of a restore's last step. Reads wait for that step, so it passes over both states only
 * once, and afterwards visits only the records that need attention. */
struct restore_plan {
    struct buffer keys[STORE_TABLE_COUNT]; /* The keys of those records, as strings. */
    uint64_t record_count;                 /* Of all staged records. */
};

/* A position in the records of one table, either in the state or in STORE_STAGED. */
struct restore_cursor {
    struct store_scan scan;
    struct slice key, value;
    int rc; /* STORE_ENOTFOUND after the last record. */
};

static void cursor_next(struct restore_cursor *cursor)
{
    if (cursor->rc == STORE_OK) {
        cursor->rc = store_scan_next(&cursor->scan, &cursor->key, &cursor->value);
    }
}

/* Lists the keys that the table has in either state, except for plain records that are the same in
 * both and are not Patroni's. */
static int plan_table(struct restore_plan *plan, struct store_txn *txn,
                      const struct restore_table *rules)
{
    const char prefix[1] = {(char)rules->table};
    struct buffer *keys = &plan->keys[rules->table];
    struct restore_cursor old, staged;

    old.rc = store_scan_begin(&old.scan, txn, rules->table, SLICE_EMPTY);
    staged.rc = store_scan_begin(&staged.scan, txn, STORE_STAGED, slice_from(prefix, 1));
    cursor_next(&old);
    for (cursor_next(&staged); staged.rc == STORE_OK; cursor_next(&staged)) {
        const struct slice key = slice_from(staged.key.data + 1, staged.key.size - 1);
        bool same = false;

        for (; old.rc == STORE_OK && slice_compare(old.key, key) < 0; cursor_next(&old)) {
            buffer_put_string(keys, old.key);
        }
        if (old.rc == STORE_OK && slice_equal(old.key, key)) {
            same = slice_equal(old.value, staged.value);
            cursor_next(&old);
        }
        if (!same || rules->is_plain == NULL || !rules->is_plain(key, staged.value) ||
            restore_is_patroni_key(key)) {
            buffer_put_string(keys, key);
        }
        plan->record_count++;
    }
    for (; old.rc == STORE_OK; cursor_next(&old)) {
        buffer_put_string(keys, old.key);
    }
    store_scan_end(&old.scan);
    store_scan_end(&staged.scan);
    if (keys->failed) {
        return STORE_ENOMEM;
    }
    return old.rc == STORE_ENOTFOUND ? store_ignore_missing(staged.rc) : old.rc;
}

/* Checks the staged records that have one of the `keys` against the other staged records. */
static int table_fits(struct store_txn *txn, const struct restore_table *rules, struct slice keys,
                      struct errmsg *err)
{
    struct reader it = reader_from(keys);
    int rc = STORE_OK;

    while (rc == STORE_OK && rules->fits != NULL && !reader_done(&it)) {
        const struct slice key = reader_string(&it);
        struct slice value;

        rc = restore_staged_get(txn, rules->table, key, &value);
        if (rc == STORE_OK) {
            rc = rules->fits(txn, key, value, err);
        } else {
            rc = store_ignore_missing(rc);
        }
    }
    if (rc == STORE_ENOTFOUND) {
        return errmsg_set(
            err, RESTORE_EINVAL,
            "the snapshot refers to a node, service or session that it does not contain");
    }
    return rc;
}

/* Fills the plan, and verifies that the staged records are consistent and complete. */
static int plan_make(struct restore_plan *plan, struct store_txn *txn, uint64_t record_count,
                     struct errmsg *err)
{
    int rc = STORE_OK;

    for (size_t i = 0; rc == STORE_OK && i < restore_table_count; i++) {
        const struct restore_table *rules = &restore_tables[i];

        rc = plan_table(plan, txn, rules);
        if (rc == STORE_OK) {
            rc = table_fits(txn, rules, buffer_slice(&plan->keys[rules->table]), err);
        }
    }
    if (rc == STORE_OK && plan->record_count != record_count) {
        return errmsg_set(err, RESTORE_EINVAL,
                          "part of the snapshot did not reach the servers; run the restore again");
    }
    return rc;
}

/* --- importing from Consul --- */

/* This bit of an encoded origin's index says that CAs for agents follow. */
#define RESTORE_HAS_AGENT_CAS (UINT64_C(1) << 63)
#define RESTORE_OFFSET_NAME SLICE_LITERAL("offset")

void restore_origin_encode(struct buffer *out, const struct restore_origin *origin)
{
    if (origin->agent_cas.size > 0) {
        buffer_put_u64(out, origin->index | RESTORE_HAS_AGENT_CAS);
        buffer_put_string(out, origin->agent_cas);
    } else if (origin->index > 0) {
        buffer_put_u64(out, origin->index);
    }
    if (origin->has_autopilot) {
        autopilot_config_encode(out, &origin->autopilot);
    }
}

bool restore_origin_decode(struct slice bytes, struct restore_origin *out)
{
    struct reader it = reader_from(bytes);

    out->index = bytes.size == 0 ? 0 : reader_u64(&it);
    out->agent_cas = SLICE_EMPTY;
    if ((out->index & RESTORE_HAS_AGENT_CAS) != 0) {
        struct agent_cas cas;

        out->index &= ~RESTORE_HAS_AGENT_CAS;
        out->agent_cas = reader_string(&it);
        it.failed |= !agent_cas_decode(out->agent_cas, &cas);
    }
    out->has_autopilot = !reader_done(&it);
    return (!out->has_autopilot || autopilot_config_read(&it, &out->autopilot)) &&
           reader_done(&it) && out->index <= RESTORE_INDEX_MAX;
}

int restore_index_offset(struct store_txn *txn, uint64_t *offset)
{
    return store_index_get(txn, RESTORE_OFFSET_NAME, offset);
}

/* Applies the extra data of a state that is imported from Consul. Raises the offset that is added
 * to Raft log indexes to obtain the indexes in records, so that `*index` and all later indexes are
 * above Consul's last index. Also stores Consul's autopilot configuration, if present. */
static int origin_apply(struct store_txn *txn, const struct restore_origin *origin, uint64_t *index)
{
    const uint64_t leap = 1 + (origin->index > *index ? origin->index - *index : 0);
    uint64_t offset = 0;
    bool done;
    int rc = restore_index_offset(txn, &offset);

    *index += leap;
    if (rc == 0) {
        rc = store_index_set(txn, RESTORE_OFFSET_NAME, offset + leap);
    }
    if (rc != 0 || !origin->has_autopilot) {
        return rc;
    }
    return autopilot_set(txn, *index, AUTOPILOT_SET, 0, &origin->autopilot, &done);
}

/* Adds the size of the tags of a staged check's service to `*bytes`. */
static int origin_add_tags(struct store_txn *txn, struct slice record, uint64_t *bytes)
{
    struct catalog_check check;
    struct catalog_service service;
    struct catalog_key key;

    if (!catalog_check_decode(record, &check) || !catalog_key_begin(&key, check.node) ||
        !catalog_key_add(&key, check.service_id)) {
        return STORE_OK; /* The check has no service. */
    }
    const int rc = restore_staged_get(txn, STORE_SERVICE, catalog_key_slice(&key), &record);

    if (rc == STORE_OK && catalog_service_decode(record, &service)) {
        *bytes += service.tags.packed.size;
    }
    return store_ignore_missing(rc); /* table_fits reports a missing service. */
}

/* Refuses an import that would exceed the size limit of the state. Staging has counted all records
 * against the limit, but not the copy of its service's tags that each check gets. */
static int origin_fits(struct store_txn *txn, uint64_t staged_bytes, struct errmsg *err)
{
    const char prefix[1] = {(char)STORE_CHECK};
    struct store_scan scan;
    struct slice key, value;
    struct state_size size;
    int rc = state_size_get(txn, &size);

    if (rc != STORE_OK || size.limit_bytes == 0 ||
        (rc = store_scan_begin(&scan, txn, STORE_STAGED, slice_from(prefix, 1))) != STORE_OK) {
        return rc;
    }
    if (staged_bytes > 0) {
        size.bytes = staged_bytes;
    }
    while (rc == STORE_OK && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        rc = origin_add_tags(txn, value, &size.bytes);
        if (size.bytes > size.limit_bytes) {
            rc = errmsg_set(err, RESTORE_EINVAL, STATE_LIMIT_MESSAGE);
        }
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* --- replacing --- */

/* Stores a record of the backup, unless the table already holds the same one. `adopts` is true for
 * a state imported from Consul, whose records keep their indexes. `scratch` is working memory. */
static int record_put(struct store_txn *txn, const struct restore_table *rules, struct slice key,
                      struct slice value, uint64_t index, bool adopts, struct buffer *scratch)
{
    struct slice previous;
    const int rc = store_get(txn, rules->table, key, &previous);
    bool ok = true;

    if (rc != STORE_ENOTFOUND && (rc != STORE_OK || slice_equal(previous, value))) {
        return rc;
    }
    buffer_clear(scratch);
    if (adopts && rules->adopt != NULL) {
        ok = rules->adopt(txn, value, scratch);
    } else if (!adopts && rules->schema != NULL) {
        ok = restore_catalog_adapt(rules->schema, value, index, scratch);
    } else if (!adopts && rules->adapt != NULL) {
        ok = rules->adapt(key, value, index, scratch);
    } else {
        buffer_append_slice(scratch, value);
    }
    if (!ok) {
        return STORE_ECORRUPT;
    }
    return scratch->failed ? STORE_ENOMEM
                           : store_put(txn, rules->table, key, buffer_slice(scratch));
}

/* Gives `key` the value that it has in the backup, or deletes it. `scratch` is working memory. */
static int record_replace(struct store_txn *txn, const struct restore_table *rules,
                          struct slice key, uint64_t index, bool adopts, struct buffer scratch[2])
{
    struct slice value;
    int rc = restore_staged_get(txn, rules->table, key, &value);

    if (rc == STORE_ENOTFOUND && rules->merge == NULL) {
        rc = store_delete(txn, rules->table, key);
        if (rc == STORE_OK && rules->deleted != NULL) {
            rc = rules->deleted(txn, key, index);
        }
        return store_ignore_missing(rc); /* A record of Patroni may be in neither state by now. */
    }
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    /* The value is borrowed from the store, so the first write would invalidate it. */
    buffer_clear(&scratch[0]);
    buffer_append_slice(&scratch[0], value);
    value = buffer_slice(&scratch[0]);
    if (scratch[0].failed) {
        return STORE_ENOMEM;
    }
    if (rules->merge != NULL) {
        return rules->merge(txn, index, key, value);
    }
    rc = record_put(txn, rules, key, value, index, adopts, &scratch[1]);
    if (rc == STORE_OK && rules->derive != NULL) {
        rc = rules->derive(txn, key, value, index);
    }
    return rc;
}

static int table_replace(struct store_txn *txn, const struct restore_table *rules,
                         const struct restore_plan *plan, uint64_t index, bool adopts)
{
    struct reader keys = reader_from(buffer_slice(&plan->keys[rules->table]));
    struct buffer scratch[2] = {0};
    int rc = STORE_OK;

    if (rules->secondary != STORE_META) {
        rc = store_table_clear(txn, rules->secondary);
    }
    txn->ascending = true;
    while (rc == STORE_OK && !reader_done(&keys)) {
        rc = record_replace(txn, rules, reader_string(&keys), index, adopts, scratch);
    }
    txn->ascending = false;
    buffer_deinit(&scratch[0]);
    buffer_deinit(&scratch[1]);
    for (size_t i = 0; rc == STORE_OK && i < RESTORE_INDEXES_MAX && rules->indexes[i] != NULL;
         i++) {
        rc = store_index_set(txn, slice_from_text(rules->indexes[i]), index);
    }
    return rc;
}

/* Removes the index of a service name that no longer has instances. */
static int service_index_prune(struct store_txn *txn, struct slice name, struct slice value,
                               void *context)
{
    const size_t prefix_bytes = CATALOG_INDEX_SERVICE_PREFIX.size;
    const int rc =
        catalog_service_exists(txn, slice_from(name.data + prefix_bytes, name.size - prefix_bytes));

    (void)value;
    (void)context;
    if (rc == STORE_ENOTFOUND) {
        return store_delete(txn, STORE_INDEX, name);
    }
    return rc;
}

static int state_replace(struct store_txn *txn, const struct restore_plan *plan, uint64_t index,
                         struct session_stamp stamp, bool adopts)
{
    struct buffer lasting = {0};
    int rc = acl_lasting_save(txn, &lasting);

    for (size_t i = 0; rc == STORE_OK && i < restore_table_count; i++) {
        rc = table_replace(txn, &restore_tables[i], plan, index, adopts);
    }
    if (rc == STORE_OK) {
        rc = acl_lasting_put(txn, index, buffer_slice(&lasting));
    }
    buffer_deinit(&lasting);
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_INDEX, CATALOG_INDEX_SERVICE_PREFIX, service_index_prune, NULL);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return session_lock_delay_restart(txn, stamp);
}

int restore_finish(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                   const struct uuid *id, uint64_t record_count,
                   const struct restore_origin *origin, struct errmsg *err)
{
    struct restore_head head = {.done = false};
    struct restore_plan plan = {0};
    struct agent_cas cas;
    uint64_t staged_bytes;
    int rc = head_expect(txn, id, &head, err);

    if (rc != 0 || head.done) {
        return rc;
    }
    rc = store_staged_size_get(txn, &staged_bytes);
    if (rc == 0 && origin->index > 0) {
        rc = origin_fits(txn, staged_bytes, err);
    }
    if (rc == 0) {
        rc = plan_make(&plan, txn, record_count, err);
    }
    if (rc == 0 && origin->index > 0) {
        rc = origin_apply(txn, origin, &index);
    }
    if (rc == 0) {
        rc = restore_spare_patroni(txn, index, plan.keys);
    }
    if (rc == 0) {
        rc = state_replace(txn, &plan, index, stamp, origin->index > 0);
    }
    for (size_t i = 0; i < STORE_TABLE_COUNT; i++) {
        buffer_deinit(&plan.keys[i]);
    }
    if (rc == 0) {
        rc = primary_rebuild(&(struct primary_write){.txn = txn, .index = index});
    }
    if (rc == 0) {
        rc = claim_rebuild(&(struct primary_write){.txn = txn, .index = index});
    }
    if (rc == 0 && agent_cas_decode(origin->agent_cas, &cas)) {
        rc = agent_cas_add(txn, index, &cas);
    }
    if (rc == 0) {
        rc = store_table_clear(txn, STORE_STAGED);
    }
    /* Tombstones and derived records may have taken the new state beyond its limit. */
    if (rc == 0 && staged_bytes > 0) {
        rc = state_reserve_renew(txn);
    }
    head = (struct restore_head){.id = *id, .stamp = stamp, .done = true};
    if (rc != 0) {
        return rc;
    }
    return head_put(txn, &head);
}
