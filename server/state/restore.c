/* Stages the records of a restore, verifies them, and replaces the state with them. */

#include "server/state/restore.h"

#include <assert.h>
#include <string.h>

#include "kv/util/hash.h"
#include "server/patroni/rules/claim.h"
#include "server/patroni/rules/primary_write.h"
#include "server/state/catalog_internal.h"
#include "server/state/feature_level.h"
#include "server/state/restore_internal.h"
#include "server/state/state_limit.h"

enum {
    /* A write invalidates a scan of the same table, so a restore first copies records to memory, in
     * batches of this many bytes, and then writes. */
    RESTORE_BATCH_BYTES = 64 * 1024,
    RESTORE_SERVICE_INDEX_PREFIX_BYTES = sizeof("service.") - 1,
};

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

void restore_record_put(struct buffer *out, enum store_table table, struct slice key,
                        struct slice value)
{
    assert(restore_takes(table) || table == STORE_SETTING);
    buffer_put_u32(out, (uint32_t)key.size + 1);
    buffer_put_u8(out, (uint8_t)table);
    buffer_append_slice(out, key);
    buffer_put_string(out, value);
}

bool restore_record_put_named(struct buffer *out, enum store_table table, struct slice node,
                              struct slice id, struct slice value)
{
    struct catalog_key key;
    const bool valid = catalog_key_begin(&key, node) && (id.size == 0 || catalog_key_add(&key, id));

    if (valid) {
        restore_record_put(out, table, catalog_key_slice(&key), value);
    }
    return valid;
}

/* Splits a key of STORE_STAGED, where a restore collects its records, into the record's table (the
 * first byte) and the record's own key. */
static bool staged_key_split(struct slice staged, enum store_table *table, struct slice *key)
{
    if (staged.size < 1) {
        return false;
    }
    *table = (enum store_table)(unsigned char)staged.data[0];
    *key = slice_from(staged.data + 1, staged.size - 1);
    return restore_takes(*table);
}

bool restore_records_valid(struct slice records)
{
    struct reader reader = reader_from(records);

    while (!reader_done(&reader)) {
        const struct slice staged = reader_string(&reader);
        const struct slice value = reader_string(&reader);
        enum store_table table;
        struct slice key;

        if (reader.failed || !staged_key_split(staged, &table, &key) ||
            !restore_record_valid(table, key, value)) {
            return false;
        }
    }
    return true;
}

enum feature_level restore_records_level(struct slice records)
{
    struct reader reader = reader_from(records);
    enum feature_level level = FEATURE_LEVEL_0_4;
    enum store_table table;
    struct slice key;

    while (staged_key_split(reader_string(&reader), &table, &key)) {
        const struct restore_table *rules = restore_table_find(table);
        const struct slice value = reader_string(&reader);

        level = feature_level_higher(level, rules->level);
        if (table == STORE_PRIMARY) {
            level = feature_level_higher(level, primary_record_level(key));
        }
        if (rules->schema != NULL) {
            level = feature_level_higher(level, catalog_encoded_level(rules->schema, value));
        } else if (rules->level_of != NULL) {
            level = feature_level_higher(level, rules->level_of(value));
        }
    }
    return level;
}

void restore_sum_add(struct restore_sum *sum, enum store_table table, struct slice key,
                     struct slice value)
{
    const char head[1] = {(char)table};
    uint64_t hash = HASH_INITIAL;

    hash = hash_slice(hash, slice_from(head, 1));
    hash = hash_slice(hash, key);
    /* Hash the key's length too, so that moving bytes between key and value changes the hash. */
    hash = hash_step(hash, key.size);
    hash = hash_slice(hash, value);
    sum->records++;
    /* Adding the hashes makes the result independent of the order of the records. */
    sum->hash += hash;
}

/* --- staging --- */

/* The "head record" of STORE_STAGED, the table in which a restore collects its records. It
 * identifies the restore that those records belong to, and is stored under the empty key. */
struct restore_head {
    struct uuid id;
    struct session_stamp stamp; /* The time of the restore's last command. */
    bool done;
    uint64_t bytes; /* See restore_staged_bytes. */
    struct restore_sum
        sum; /* Of all added chunks. Both fields are stored only if `bytes` is not 0. */
};

static int head_get(struct store_txn *txn, struct restore_head *out)
{
    struct slice record;
    const int rc = store_get(txn, STORE_STAGED, SLICE_EMPTY, &record);

    if (rc != 0) {
        return rc;
    }
    struct reader reader = reader_from(record);
    const struct slice id = reader_bytes(&reader, UUID_BYTES);

    out->stamp.term = reader_u64(&reader);
    out->stamp.now_ms = reader_u64(&reader);
    out->done = reader_u8(&reader) != 0;
    const bool counted = !reader_done(&reader);

    out->bytes = counted ? reader_u64(&reader) : 0;
    out->sum.records = counted ? reader_u64(&reader) : 0;
    out->sum.hash = counted ? reader_u64(&reader) : 0;
    if (!reader_done(&reader)) {
        return STORE_ECORRUPT;
    }
    memcpy(out->id.bytes, id.data, UUID_BYTES);
    return STORE_OK;
}

static int head_put(struct store_txn *txn, const struct restore_head *head)
{
    struct buffer record = {0};

    buffer_append(&record, head->id.bytes, UUID_BYTES);
    buffer_put_u64(&record, head->stamp.term);
    buffer_put_u64(&record, head->stamp.now_ms);
    buffer_put_u8(&record, head->done ? 1 : 0);
    if (head->bytes > 0) {
        buffer_put_u64(&record, head->bytes);
        buffer_put_u64(&record, head->sum.records);
        buffer_put_u64(&record, head->sum.hash);
    }
    const int rc = record.failed ? STORE_ENOMEM
                                 : store_put(txn, STORE_STAGED, SLICE_EMPTY, buffer_slice(&record));

    buffer_deinit(&record);
    return rc;
}

/* Reads the head record. Returns RESTORE_EINVAL if it is missing or belongs to another restore. */
static int head_expect(struct store_txn *txn, const struct uuid *id, struct restore_head *out,
                       struct errmsg *err)
{
    const int rc = head_get(txn, out);

    if (rc == STORE_ENOTFOUND) {
        return errmsg_set(err, RESTORE_EINVAL,
                          "the restore timed out and was discarded; run it again");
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
    return rc != 0 ? rc : head_put(txn, &head);
}

int restore_add(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id,
                struct slice records, struct errmsg *err)
{
    struct reader reader = reader_from(records);
    struct restore_head head = {.done = false};
    int rc = head_expect(txn, id, &head, err);

    if (rc != 0 || head.done) {
        return rc;
    }
    const int64_t growth_before = txn->growth_bytes;
    enum feature_level level;

    rc = feature_level_get(txn, &level);
    while (rc == 0 && !reader_done(&reader)) {
        const struct slice staged = reader_string(&reader);
        const struct slice value = reader_string(&reader);

        assert(!reader.failed); /* Guaranteed by restore_records_valid. */
        restore_sum_add(&head.sum, (enum store_table)(unsigned char)staged.data[0],
                        slice_from(staged.data + 1, staged.size - 1), value);
        rc = store_put(txn, STORE_STAGED, staged, value);
    }
    if (rc != 0) {
        return rc;
    }
    head.stamp = stamp;
    if (level >= FEATURE_LEVEL_0_6) {
        head.bytes += (uint64_t)(txn->growth_bytes - growth_before);
    }
    return head_put(txn, &head);
}

int restore_staged_bytes(struct store_txn *txn, uint64_t *bytes)
{
    struct restore_head head = {.bytes = 0};
    const int rc = head_get(txn, &head);

    *bytes = head.bytes;
    return store_ignore_missing(rc);
}

int restore_abort(struct store_txn *txn, const struct uuid *id)
{
    struct restore_head head;
    const int rc = head_get(txn, &head);

    if (rc == STORE_ENOTFOUND ||
        (rc == 0 && (head.done || (id != NULL && !uuid_equal(&head.id, id))))) {
        return 0;
    }
    return rc != 0 ? rc : store_table_clear(txn, STORE_STAGED);
}

int restore_reap(struct store_txn *txn, struct session_stamp stamp)
{
    struct restore_head head;
    const int rc = head_get(txn, &head);

    if (rc != 0) {
        return rc == STORE_ENOTFOUND ? 0 : rc;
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

/* --- iterating over a table while writing to it --- */

struct restore_walk {
    struct store_txn *txn;
    enum store_table table; /* The table being iterated. */
    struct buffer prefix;
    struct buffer from; /* The key at which the next batch starts. */
    struct buffer batch;
    struct reader it;
    bool last; /* The current batch is the last one. */
};

static void walk_begin(struct restore_walk *walk, struct store_txn *txn, enum store_table table,
                       struct slice prefix)
{
    *walk = (struct restore_walk){.txn = txn, .table = table};
    buffer_append_slice(&walk->prefix, prefix);
    buffer_append_slice(&walk->from, prefix);
}

static void walk_end(struct restore_walk *walk)
{
    buffer_deinit(&walk->prefix);
    buffer_deinit(&walk->from);
    buffer_deinit(&walk->batch);
}

static int walk_batch(struct restore_walk *walk)
{
    struct store_scan scan;
    struct slice key = SLICE_EMPTY;
    struct slice value = SLICE_EMPTY;

    buffer_clear(&walk->batch);
    int rc = walk->prefix.failed || walk->from.failed
                 ? STORE_ENOMEM
                 : store_scan_from(&scan, walk->txn, walk->table, buffer_slice(&walk->prefix),
                                   buffer_slice(&walk->from));

    if (rc != 0) {
        return rc;
    }
    while (walk->batch.size < RESTORE_BATCH_BYTES &&
           (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        buffer_put_string(&walk->batch, key);
        buffer_put_string(&walk->batch, value);
    }
    if (rc == STORE_OK) {
        buffer_clear(&walk->from);
        buffer_append_slice(&walk->from, key);
        /* The key plus a NUL is the smallest key after this one, so the next batch starts there. */
        buffer_append_char(&walk->from, '\0');
    }
    store_scan_end(&scan);
    walk->last = rc == STORE_ENOTFOUND;
    walk->it = reader_from(buffer_slice(&walk->batch));
    if (walk->batch.failed || walk->from.failed) {
        return STORE_ENOMEM;
    }
    return walk->last ? STORE_OK : rc;
}

/* Returns a copy of the next record, which is valid until the next call. Returns STORE_ENOTFOUND at
 * the end. */
static int walk_next(struct restore_walk *walk, struct slice *key, struct slice *value)
{
    if (walk->batch.data == NULL || reader_done(&walk->it)) {
        if (walk->last) {
            return STORE_ENOTFOUND;
        }
        const int rc = walk_batch(walk);
        if (rc != 0) {
            return rc;
        }
        if (reader_done(&walk->it)) {
            return STORE_ENOTFOUND;
        }
    }
    *key = reader_string(&walk->it);
    *value = reader_string(&walk->it);
    assert(!walk->it.failed);
    return STORE_OK;
}

/* --- verification --- */

static int staged_fits(struct store_txn *txn, enum store_table table, struct slice key,
                       struct slice value, struct errmsg *err)
{
    const struct restore_table *rules = restore_table_find(table);
    const int rc = rules->fits == NULL ? STORE_OK : rules->fits(txn, key, value, err);

    if (rc == STORE_ENOTFOUND) {
        return errmsg_set(
            err, RESTORE_EINVAL,
            "the snapshot refers to a node, service or session that it does not contain");
    }
    return rc;
}

/* Verifies the staged records. Hashing them blocks the server, so the sum of the chunks that were
 * `added` is used if it matches. It does not match if a chunk was sent twice. */
static int staged_check(struct store_txn *txn, const struct restore_sum *added,
                        const struct restore_sum *expected, struct errmsg *err)
{
    const bool hashed = added->records == expected->records && added->hash == expected->hash;
    struct restore_sum sum = {.hash = hashed ? added->hash : 0};
    struct restore_walk walk;
    struct slice staged;
    struct slice value;
    int rc;

    walk_begin(&walk, txn, STORE_STAGED, SLICE_EMPTY);
    while ((rc = walk_next(&walk, &staged, &value)) == STORE_OK) {
        enum store_table table;
        struct slice key;

        if (staged.size == 0 || staged.data[0] == (char)STORE_NODE_ID) {
            /* Skip the entries that are not backup records: the head record, which has an empty
             * key, and the node IDs that node_fits has recorded. */
            continue;
        }
        if (!staged_key_split(staged, &table, &key)) {
            rc = STORE_ECORRUPT;
            break;
        }
        if (hashed) {
            sum.records++;
        } else {
            restore_sum_add(&sum, table, key, value);
        }
        rc = staged_fits(txn, table, key, value, err);
        if (rc != STORE_OK) {
            break;
        }
    }
    walk_end(&walk);
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    if (sum.records != expected->records || sum.hash != expected->hash) {
        return errmsg_set(err, RESTORE_EINVAL,
                          "part of the snapshot did not reach the servers; run the restore again");
    }
    return STORE_OK;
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
    rc = rc != 0 ? rc : store_index_set(txn, RESTORE_OFFSET_NAME, offset + leap);
    return rc != 0 || !origin->has_autopilot
               ? rc
               : autopilot_set(txn, *index, AUTOPILOT_SET, 0, &origin->autopilot, &done);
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
    return rc == STORE_ENOTFOUND ? STORE_OK : rc; /* staged_check reports a missing service. */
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
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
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

/* Copies the backup's records for one table from STORE_STAGED into that table. */
static int table_put(struct store_txn *txn, const struct restore_table *rules, uint64_t index,
                     bool adopts)
{
    const char prefix[1] = {(char)rules->table};
    struct buffer scratch = {0};
    struct restore_walk walk;
    struct slice staged;
    struct slice value;
    int rc;

    walk_begin(&walk, txn, STORE_STAGED, slice_from(prefix, 1));
    while ((rc = walk_next(&walk, &staged, &value)) == STORE_OK) {
        const struct slice key = slice_from(staged.data + 1, staged.size - 1);

        if (rules->merge != NULL) {
            rc = rules->merge(txn, index, key, value);
        } else {
            rc = record_put(txn, rules, key, value, index, adopts, &scratch);
        }
        if (rc == STORE_OK && rules->derive != NULL) {
            rc = rules->derive(txn, key, value, index);
        }
        if (rc != STORE_OK) {
            break;
        }
    }
    walk_end(&walk);
    buffer_deinit(&scratch);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* Removes the table's records that are not part of the restore. */
static int table_prune(struct store_txn *txn, const struct restore_table *rules, uint64_t index)
{
    struct restore_walk walk;
    struct slice key;
    struct slice value;
    int rc;

    walk_begin(&walk, txn, rules->table, SLICE_EMPTY);
    while ((rc = walk_next(&walk, &key, &value)) == STORE_OK) {
        rc = restore_staged_has(txn, rules->table, key);
        if (rc == STORE_ENOTFOUND) {
            rc = store_delete(txn, rules->table, key);
            if (rc == STORE_OK && rules->deleted != NULL) {
                rc = rules->deleted(txn, key, index);
            }
        }
        if (rc != STORE_OK) {
            break;
        }
    }
    walk_end(&walk);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

static int table_replace(struct store_txn *txn, const struct restore_table *rules, uint64_t index,
                         bool adopts)
{
    int rc = STORE_OK;

    if (rules->secondary != STORE_META) {
        rc = store_table_clear(txn, rules->secondary);
    }
    if (rc == STORE_OK && rules->merge == NULL) {
        rc = table_prune(txn, rules, index);
    }
    if (rc == STORE_OK) {
        rc = table_put(txn, rules, index, adopts);
    }
    for (size_t i = 0; rc == STORE_OK && i < RESTORE_INDEXES_MAX && rules->indexes[i] != NULL;
         i++) {
        rc = store_index_set(txn, slice_from_text(rules->indexes[i]), index);
    }
    return rc;
}

/* Removes the indexes of service names that no longer have instances. */
static int service_indexes_prune(struct store_txn *txn)
{
    struct restore_walk walk;
    struct slice name;
    struct slice value;
    int rc;

    walk_begin(&walk, txn, STORE_INDEX, CATALOG_INDEX_SERVICE_PREFIX);
    while ((rc = walk_next(&walk, &name, &value)) == STORE_OK) {
        const struct slice service = slice_from(name.data + RESTORE_SERVICE_INDEX_PREFIX_BYTES,
                                                name.size - RESTORE_SERVICE_INDEX_PREFIX_BYTES);
        struct catalog_scan scan;
        struct catalog_service found;

        rc = catalog_instances_begin(&scan, txn, service);
        if (rc == STORE_OK) {
            rc = catalog_instances_next(&scan, &found, NULL);
            catalog_scan_end(&scan);
        }
        if (rc == STORE_ENOTFOUND) {
            rc = store_delete(txn, STORE_INDEX, name);
        }
        if (rc != STORE_OK) {
            break;
        }
    }
    walk_end(&walk);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

static int state_replace(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                         bool adopts)
{
    int rc = STORE_OK;

    for (size_t i = 0; rc == STORE_OK && i < restore_table_count; i++) {
        rc = table_replace(txn, &restore_tables[i], index, adopts);
    }
    if (rc == STORE_OK) {
        rc = service_indexes_prune(txn);
    }
    return rc != STORE_OK ? rc : session_lock_delay_restart(txn, stamp);
}

int restore_finish(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                   const struct uuid *id, const struct restore_sum *sum,
                   const struct restore_origin *origin, struct errmsg *err)
{
    struct restore_head head = {.done = false};
    struct agent_cas cas;
    int rc = head_expect(txn, id, &head, err);

    if (rc != 0 || head.done) {
        return rc;
    }
    rc = origin->index > 0 ? origin_fits(txn, head.bytes, err) : 0;
    if (rc == 0) {
        rc = staged_check(txn, &head.sum, sum, err);
    }
    if (rc == 0 && origin->index > 0) {
        rc = origin_apply(txn, origin, &index);
    }
    if (rc == 0) {
        rc = state_replace(txn, index, stamp, origin->index > 0);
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
    if (rc == 0 && head.bytes > 0) {
        rc = state_reserve_renew(txn);
    }
    head = (struct restore_head){.id = *id, .stamp = stamp, .done = true};
    return rc != 0 ? rc : head_put(txn, &head);
}
