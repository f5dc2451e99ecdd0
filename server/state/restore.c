/* Stages the records of a restore, verifies them, and replaces the state with them. */

#include "server/state/restore.h"

#include <assert.h>
#include <string.h>

#include "kv/catalog/query.h"
#include "kv/kv.h"
#include "kv/util/hash.h"
#include "server/state/acl.h"
#include "server/state/catalog_internal.h"
#include "server/state/coordinate.h"
#include "server/state/journal.h"
#include "server/state/primary_write.h"
#include "server/state/session_check.h"

enum {
    /* A write invalidates a scan of the same table, so a restore first copies records to memory, in
     * batches of this many bytes, and then writes. */
    RESTORE_BATCH_BYTES = 1024 * 1024,
    /* Maximum length of a KV key in a backup. */
    RESTORE_KEY_BYTES_MAX = 64 * 1024,
    RESTORE_SERVICE_INDEX_PREFIX_BYTES = sizeof("service.") - 1,
};

/* The tables that a restore transfers, in the order in which they are sent, checked and replaced.
 * Among the KV tables, and among the catalog tables, each table comes before the tables that refer
 * to it. */
static const enum store_table restore_tables[] = {
    STORE_LOCK_DELAY, STORE_SESSION, STORE_KV,      STORE_NODE,    STORE_SERVICE, STORE_CHECK,
    STORE_COORDINATE, STORE_ACL,     STORE_JOURNAL, STORE_PRIMARY, STORE_QUERY,
};
enum { RESTORE_TABLE_COUNT = sizeof(restore_tables) / sizeof(restore_tables[0]) };

bool restore_takes(enum store_table table)
{
    for (size_t i = 0; i < RESTORE_TABLE_COUNT; i++) {
        if (restore_tables[i] == table) {
            return true;
        }
    }
    return false;
}

/* --- single records --- */

static bool lock_delay_valid(struct slice value)
{
    struct reader reader = reader_from(value);

    (void)reader_u64(&reader);
    (void)reader_u64(&reader);
    (void)reader_u64(&reader);
    return reader_done(&reader);
}

static bool indexes_valid(uint64_t create_index, uint64_t modify_index)
{
    return create_index > 0 && create_index <= modify_index;
}

static bool session_valid(struct slice key, struct slice value)
{
    struct session session;

    return session_decode(value, &session) && key.size == UUID_BYTES &&
           memcmp(key.data, session.id.bytes, UUID_BYTES) == 0 && !uuid_is_zero(&session.id) &&
           catalog_name_valid(session.node) &&
           indexes_valid(session.create_index, session.modify_index);
}

static bool node_valid(struct slice key, struct slice value)
{
    struct catalog_node node;
    struct catalog_key own, id;

    return catalog_node_decode(value, &node) && catalog_key_begin(&own, node.name) &&
           slice_equal(key, catalog_key_slice(&own)) &&
           (node.id.size == 0 || catalog_key_begin(&id, node.id)) &&
           indexes_valid(node.create_index, node.modify_index);
}

static bool service_valid(struct slice key, struct slice value)
{
    struct catalog_service service;
    struct catalog_key own;

    return catalog_service_decode(value, &service) && catalog_key_begin(&own, service.node) &&
           catalog_key_add(&own, service.id) && slice_equal(key, catalog_key_slice(&own)) &&
           catalog_name_valid(service.name) &&
           indexes_valid(service.create_index, service.modify_index);
}

static bool check_valid(struct slice key, struct slice value)
{
    struct catalog_check check;
    struct catalog_key own;

    return catalog_check_decode(value, &check) && catalog_key_begin(&own, check.node) &&
           catalog_key_add(&own, check.id) && slice_equal(key, catalog_key_slice(&own)) &&
           (check.service_id.size == 0 || catalog_name_valid(check.service_id)) &&
           indexes_valid(check.create_index, check.modify_index);
}

static bool coordinate_record_valid(struct slice key, struct slice value)
{
    struct coordinate coordinate;
    struct catalog_key own;

    return coordinate_decode(value, &coordinate) && catalog_key_begin(&own, coordinate.node) &&
           slice_equal(key, catalog_key_slice(&own));
}

static bool query_valid(struct slice key, struct slice value)
{
    struct query query;

    return query_decode(value, &query) && !uuid_is_zero(&query.id) &&
           slice_equal(key, slice_from((const char *)query.id.bytes, UUID_BYTES)) &&
           indexes_valid(query.create_index, query.modify_index);
}

bool restore_record_valid(enum store_table table, struct slice key, struct slice value)
{
    struct kv_entry entry;

    assert(restore_takes(table));
    switch (table) {
    case STORE_LOCK_DELAY:
        return key.size > 0 && key.size <= RESTORE_KEY_BYTES_MAX && lock_delay_valid(value);
    case STORE_SESSION:
        return session_valid(key, value);
    case STORE_KV:
        return key.size > 0 && key.size <= RESTORE_KEY_BYTES_MAX &&
               kv_entry_decode(key, value, &entry) == STORE_OK;
    case STORE_NODE:
        return node_valid(key, value);
    case STORE_SERVICE:
        return service_valid(key, value);
    case STORE_CHECK:
        return check_valid(key, value);
    case STORE_COORDINATE:
        return coordinate_record_valid(key, value);
    case STORE_ACL:
        return acl_entry_valid(key, value);
    case STORE_JOURNAL:
        return journal_record_valid(key, value);
    case STORE_PRIMARY:
        return primary_record_valid(key, value);
    case STORE_QUERY:
        return query_valid(key, value);
    default:
        return false;
    }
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
    head.stamp = stamp;
    rc = head_put(txn, &head);
    while (rc == 0 && !reader_done(&reader)) {
        const struct slice staged = reader_string(&reader);
        const struct slice value = reader_string(&reader);

        assert(!reader.failed); /* Guaranteed by restore_records_valid. */
        rc = store_put(txn, STORE_STAGED, staged, value);
    }
    return rc;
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

/* Returns 0 if a record with this key has been staged, and STORE_ENOTFOUND if not. */
static int staged_has(struct store_txn *txn, enum store_table table, struct slice key)
{
    struct buffer staged = {0};
    struct slice value;

    buffer_put_u8(&staged, (uint8_t)table);
    buffer_append_slice(&staged, key);
    const int rc =
        staged.failed ? STORE_ENOMEM : store_get(txn, STORE_STAGED, buffer_slice(&staged), &value);

    buffer_deinit(&staged);
    return rc;
}

static int staged_has_node(struct store_txn *txn, struct slice name)
{
    struct catalog_key key;

    return catalog_key_begin(&key, name) ? staged_has(txn, STORE_NODE, catalog_key_slice(&key))
                                         : STORE_ENOTFOUND;
}

/* A zero ID means that the record has no session, so nothing is missing. */
static int staged_has_session(struct store_txn *txn, const struct uuid *id)
{
    return uuid_is_zero(id)
               ? STORE_OK
               : staged_has(txn, STORE_SESSION, slice_from((const char *)id->bytes, UUID_BYTES));
}

/* Checks the record's reference to a node, service or session. Returns 0 if the referenced record
 * has also been staged, and STORE_ENOTFOUND if not. */
static int record_fits(struct store_txn *txn, enum store_table table, struct slice key,
                       struct slice value)
{
    struct session session;
    struct kv_entry entry;
    struct catalog_service service;
    struct catalog_check check;
    struct catalog_key owner;
    struct query query;

    switch (table) {
    case STORE_QUERY:
        return query_decode(value, &query) ? staged_has_session(txn, &query.session)
                                           : STORE_ECORRUPT;
    case STORE_SESSION:
        return session_decode(value, &session) ? staged_has_node(txn, session.node)
                                               : STORE_ECORRUPT;
    case STORE_KV:
        return kv_entry_decode(key, value, &entry) == STORE_OK
                   ? staged_has_session(txn, &entry.session)
                   : STORE_ECORRUPT;
    case STORE_SERVICE:
        return catalog_service_decode(value, &service) ? staged_has_node(txn, service.node)
                                                       : STORE_ECORRUPT;
    case STORE_CHECK:
        if (!catalog_check_decode(value, &check)) {
            return STORE_ECORRUPT;
        }
        if (check.service_id.size == 0) {
            return staged_has_node(txn, check.node);
        }
        return catalog_key_begin(&owner, check.node) && catalog_key_add(&owner, check.service_id)
                   ? staged_has(txn, STORE_SERVICE, catalog_key_slice(&owner))
                   : STORE_ENOTFOUND;
    default:
        return STORE_OK;
    }
}

/* Rejects a second node with the same ID. The two nodes would share one STORE_NODE_ID record, so
 * removing one node would break the other. The IDs seen so far are recorded in STORE_STAGED, under
 * a table number that backups cannot use. */
static int node_id_claim(struct store_txn *txn, struct slice key, struct slice value,
                         struct errmsg *err)
{
    struct catalog_node node;
    struct catalog_key id;
    struct buffer staged = {0};
    struct slice holder;

    if (!catalog_node_decode(value, &node)) {
        return STORE_ECORRUPT;
    }
    if (!catalog_key_begin(&id, node.id)) {
        return STORE_OK;
    }
    buffer_put_u8(&staged, STORE_NODE_ID);
    buffer_append_slice(&staged, catalog_key_slice(&id));
    int rc =
        staged.failed ? STORE_ENOMEM : store_get(txn, STORE_STAGED, buffer_slice(&staged), &holder);

    if (rc == STORE_ENOTFOUND) {
        rc = store_put(txn, STORE_STAGED, buffer_slice(&staged), key);
    } else if (rc == STORE_OK && !slice_equal(holder, key)) {
        rc = errmsg_set(err, RESTORE_EINVAL, "the snapshot contains two nodes with the same ID");
    }
    buffer_deinit(&staged);
    return rc;
}

static int staged_check(struct store_txn *txn, const struct restore_sum *expected,
                        struct errmsg *err)
{
    struct restore_sum sum = {0};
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
             * key, and the node IDs that node_id_claim has recorded. */
            continue;
        }
        if (!staged_key_split(staged, &table, &key)) {
            rc = STORE_ECORRUPT;
            break;
        }
        restore_sum_add(&sum, table, key, value);
        rc = record_fits(txn, table, key, value);
        if (rc == STORE_ENOTFOUND) {
            rc = errmsg_set(
                err, RESTORE_EINVAL,
                "the snapshot refers to a node, service or session that it does not contain");
        }
        if (rc == STORE_OK && table == STORE_NODE) {
            rc = node_id_claim(txn, key, value, err);
        }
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

/* Copies a record that is imported from Consul to `out`, keeping its indexes. The only change is
 * that a check gets its service's name and tags, as in Consul's own restore. */
static bool record_adopt(struct store_txn *txn, enum store_table table, struct slice value,
                         struct buffer *out)
{
    struct catalog_service service;
    struct catalog_check check;

    buffer_clear(out);
    if (table != STORE_CHECK || !catalog_check_decode(value, &check) ||
        check.service_id.size == 0) {
        buffer_append_slice(out, value);
    } else if (catalog_service_get(txn, check.node, check.service_id, &service) == STORE_OK) {
        check.service_name = service.name;
        check.service_tags = service.tags;
        catalog_check_encode(out, &check);
    }
    return out->size > 0 && !out->failed;
}

/* --- replacing --- */

static uint64_t at_most(uint64_t value, uint64_t limit)
{
    return value < limit ? value : limit;
}

/* Prepares a record from a backup that differs from the current state. Encodes it into `out`, with
 * `index` as its ModifyIndex. Returns false if the record is malformed or memory runs out. */
static bool record_adapt(enum store_table table, struct slice key, struct slice value,
                         uint64_t index, struct buffer *out)
{
    struct session session;
    struct kv_entry entry;
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
    struct query query;

    buffer_clear(out);
    switch (table) {
    case STORE_QUERY:
        if (!query_decode(value, &query)) {
            return false;
        }
        query.create_index = at_most(query.create_index, index);
        query.modify_index = index;
        query_encode(out, &query);
        break;
    case STORE_KV:
        if (kv_entry_decode(key, value, &entry) != STORE_OK) {
            return false;
        }
        entry.create_index = at_most(entry.create_index, index);
        entry.modify_index = index;
        kv_entry_encode(out, &entry);
        break;
    case STORE_SESSION:
        if (!session_decode(value, &session)) {
            return false;
        }
        session.create_index = at_most(session.create_index, index);
        session.modify_index = index;
        session_encode(out, &session);
        break;
    case STORE_NODE:
        if (!catalog_node_decode(value, &node)) {
            return false;
        }
        node.create_index = at_most(node.create_index, index);
        node.modify_index = index;
        catalog_node_encode(out, &node);
        break;
    case STORE_SERVICE:
        if (!catalog_service_decode(value, &service)) {
            return false;
        }
        service.create_index = at_most(service.create_index, index);
        service.modify_index = index;
        catalog_service_encode(out, &service);
        break;
    case STORE_CHECK:
        if (!catalog_check_decode(value, &check)) {
            return false;
        }
        check.create_index = at_most(check.create_index, index);
        check.modify_index = index;
        catalog_check_encode(out, &check);
        break;
    case STORE_LOCK_DELAY:
        if (!lock_delay_valid(value)) {
            return false;
        }
        /* Replace the lock-delay's Raft term with 0. No leader has that term, so the delay starts
         * again at its full length. */
        buffer_put_u64(out, 0);
        buffer_append_slice(out, slice_from(value.data + 8, value.size - 8));
        break;
    default:
        buffer_append_slice(out, value);
        break;
    }
    return !out->failed;
}

/* Writes the secondary index entries for a record. */
static int record_derive(struct store_txn *txn, enum store_table table, struct slice key,
                         struct slice value, uint64_t index)
{
    struct kv_entry entry;
    struct session session;
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_key first;
    struct query query;
    struct buffer name = {0};
    int rc = STORE_OK;

    if (table == STORE_KV && kv_entry_decode(key, value, &entry) == STORE_OK &&
        !uuid_is_zero(&entry.session)) {
        buffer_append(&name, entry.session.bytes, UUID_BYTES);
        buffer_append_slice(&name, key);
        rc = store_put(txn, STORE_SESSION_KEY, buffer_slice(&name), SLICE_EMPTY);
    } else if (table == STORE_SESSION && session_decode(value, &session) &&
               catalog_key_begin(&first, session.node)) {
        buffer_append_slice(&name, catalog_key_slice(&first));
        buffer_append_char(&name, '\0');
        buffer_append_slice(&name, key);
        rc = store_put(txn, STORE_SESSION_NODE, buffer_slice(&name), SLICE_EMPTY);
    } else if (table == STORE_NODE && catalog_node_decode(value, &node) &&
               catalog_key_begin(&first, node.id)) {
        rc = store_put(txn, STORE_NODE_ID, catalog_key_slice(&first), key);
    } else if (table == STORE_SERVICE && catalog_service_decode(value, &service) &&
               catalog_key_begin(&first, service.name) && catalog_key_add(&first, service.node) &&
               catalog_key_add(&first, service.id)) {
        rc = store_put(txn, STORE_SERVICE_NAME, catalog_key_slice(&first), SLICE_EMPTY);
        if (rc == STORE_OK && catalog_index_key(&first, service.name)) {
            rc = store_index_set(txn, catalog_key_slice(&first), index);
        }
    } else if (table == STORE_QUERY && query_decode(value, &query)) {
        rc = query_link(txn, &query);
        rc = rc != STORE_OK ? rc : query_changed(txn, index);
    }
    rc = name.failed ? STORE_ENOMEM : rc;
    buffer_deinit(&name);
    return rc;
}

/* Copies the backup's records for `table` from STORE_STAGED into `table`. `adopts` is true for a
 * state imported from Consul, whose records keep their indexes. */
static int table_put(struct store_txn *txn, enum store_table table, uint64_t index, bool adopts)
{
    const char prefix[1] = {(char)table};
    struct buffer adapted = {0};
    struct restore_walk walk;
    struct slice staged;
    struct slice value;
    int rc;

    walk_begin(&walk, txn, STORE_STAGED, slice_from(prefix, 1));
    while ((rc = walk_next(&walk, &staged, &value)) == STORE_OK) {
        const struct slice key = slice_from(staged.data + 1, staged.size - 1);
        struct slice previous;

        rc = store_get(txn, table, key, &previous);
        if (table == STORE_JOURNAL) {
            rc = journal_merge(txn, index, key, value);
        } else if (rc == STORE_ENOTFOUND || (rc == STORE_OK && !slice_equal(previous, value))) {
            rc = !(adopts ? record_adopt(txn, table, value, &adapted)
                          : record_adapt(table, key, value, index, &adapted))
                     ? STORE_ENOMEM
                     : store_put(txn, table, key, buffer_slice(&adapted));
        }
        if (rc == STORE_OK) {
            rc = record_derive(txn, table, key, value, index);
        }
        if (rc != STORE_OK) {
            break;
        }
    }
    walk_end(&walk);
    buffer_deinit(&adapted);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* Removes the table's records that are not part of the restore. */
static int table_prune(struct store_txn *txn, enum store_table table, uint64_t index)
{
    struct restore_walk walk;
    struct buffer number = {0};
    struct slice key;
    struct slice value;
    int rc;

    buffer_put_u64(&number, index);
    walk_begin(&walk, txn, table, SLICE_EMPTY);
    while ((rc = walk_next(&walk, &key, &value)) == STORE_OK) {
        rc = staged_has(txn, table, key);
        if (rc == STORE_ENOTFOUND) {
            rc = store_delete(txn, table, key);
            /* indexes_settle does not advance this index. */
            if (rc == STORE_OK && table == STORE_QUERY) {
                rc = query_changed(txn, index);
            }
            if (rc == STORE_OK && table == STORE_KV) {
                /* Leave a tombstone, so that the index of a listing does not go backwards. */
                rc = number.failed ? STORE_ENOMEM
                                   : store_put(txn, STORE_TOMBSTONE, key, buffer_slice(&number));
            }
        }
        if (rc != STORE_OK) {
            break;
        }
    }
    walk_end(&walk);
    buffer_deinit(&number);
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* Advances the indexes of all tables, and removes the indexes of service names that no longer have
 * instances. */
static int indexes_settle(struct store_txn *txn, uint64_t index)
{
    static const char *const always[] = {
        "kvs",      "tombstones", "sessions",    "nodes",
        "services", "checks",     "coordinates", "service_last_extinction",
        "acl"};
    struct restore_walk walk;
    struct slice name;
    struct slice value;
    int rc = STORE_OK;

    for (size_t i = 0; rc == STORE_OK && i < sizeof(always) / sizeof(always[0]); i++) {
        rc = store_index_set(txn, slice_from_text(always[i]), index);
    }
    if (rc != STORE_OK) {
        return rc;
    }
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
    static const enum store_table derived[] = {STORE_SESSION_NODE, STORE_SESSION_KEY, STORE_NODE_ID,
                                               STORE_SERVICE_NAME, STORE_QUERY_NAME};
    int rc = STORE_OK;

    for (size_t i = 0; rc == STORE_OK && i < sizeof(derived) / sizeof(derived[0]); i++) {
        rc = store_table_clear(txn, derived[i]);
    }
    for (size_t i = 0; rc == STORE_OK && i < RESTORE_TABLE_COUNT; i++) {
        rc = restore_tables[i] == STORE_JOURNAL ? STORE_OK
                                                : table_prune(txn, restore_tables[i], index);
        if (rc == STORE_OK) {
            rc = table_put(txn, restore_tables[i], index, adopts);
        }
    }
    if (rc == STORE_OK) {
        rc = indexes_settle(txn, index);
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
    rc = staged_check(txn, sum, err);
    if (rc == 0 && origin->index > 0) {
        rc = origin_apply(txn, origin, &index);
    }
    if (rc == 0) {
        rc = state_replace(txn, index, stamp, origin->index > 0);
    }
    if (rc == 0) {
        rc = primary_rebuild(&(struct primary_write){.txn = txn, .index = index});
    }
    if (rc == 0 && agent_cas_decode(origin->agent_cas, &cas)) {
        rc = agent_cas_add(txn, index, &cas);
    }
    if (rc == 0) {
        rc = store_table_clear(txn, STORE_STAGED);
    }
    head.stamp = stamp;
    head.done = true;
    return rc != 0 ? rc : head_put(txn, &head);
}
