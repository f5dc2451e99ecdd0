/* Stages the records of a restore, verifies them, and replaces the state with them. */

#include "server/state/commands/restore.h"

#include <assert.h>

#include "kv/catalog/catalog_key.h"
#include "kv/kv.h"
#include "server/state/commands/restore_history.h"
#include "server/state/commands/restore_internal.h"
#include "server/state/commands/state_limit.h"
#include "server/state/primary/claim.h"
#include "server/state/primary/primary_write.h"
#include "server/state/readers/readers.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/key_history.h"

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

    if (table != STORE_KV || !kv_entry_decode(key, value, &entry) || entry.flags != 0 ||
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
    enum feature_level level = FEATURE_LEVEL_0_9;

    while (chunk_next(&chunk, &record)) {
        if (!record.compact && record.rules->level_of != NULL) {
            level = feature_level_higher(level, record.rules->level_of(record.value));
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
    bool kept_acls; /* The outcome, for a repetition of the last command. */
};

enum { HEAD_DONE = 1, HEAD_KEPT_ACLS = 2 };

static bool head_find(struct store_txn *txn, struct restore_head *out)
{
    struct slice record;

    if (!store_find(txn, STORE_STAGED, SLICE_EMPTY, &record)) {
        return false;
    }
    struct reader reader = reader_from(record);

    out->id = reader_uuid(&reader);
    out->stamp.term = reader_u64(&reader);
    out->stamp.now_ms = reader_u64(&reader);
    const uint8_t flags = reader_u8(&reader);

    out->done = (flags & HEAD_DONE) != 0;
    out->kept_acls = (flags & HEAD_KEPT_ACLS) != 0;
    return store_require(txn, reader_done(&reader));
}

static void head_put(struct store_txn *txn, const struct restore_head *head)
{
    struct buffer record = {0};

    buffer_append(&record, head->id.bytes, UUID_BYTES);
    buffer_put_u64(&record, head->stamp.term);
    buffer_put_u64(&record, head->stamp.now_ms);
    buffer_put_u8(&record, (head->done ? HEAD_DONE : 0) | (head->kept_acls ? HEAD_KEPT_ACLS : 0));
    store_put_buffer(txn, STORE_STAGED, SLICE_EMPTY, &record);
}

/* Reads the head record. Returns the reason why the restore `id` cannot continue, or NULL. */
static const char *head_fault(struct store_txn *txn, const struct uuid *id,
                              struct restore_head *out)
{
    if (!head_find(txn, out)) {
        return RESTORE_DISCARDED_MESSAGE;
    }
    if (!uuid_equal(&out->id, id)) {
        return "the restore was cancelled because another restore has started";
    }
    return NULL;
}

/* Returns RESTORE_EINVAL with `fault` in `err`, or 0 if the transaction has failed. Records only
 * seem to be missing then. A large restore regularly fails with STORE_EWORK, and is repeated. */
static int restore_refuse(const struct store_txn *txn, const char *fault, struct errmsg *err)
{
    return store_ok(txn) ? errmsg_set(err, RESTORE_EINVAL, "%s", fault) : 0;
}

void restore_begin(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id)
{
    struct restore_head head;

    if (head_find(txn, &head) && uuid_equal(&head.id, id)) {
        return;
    }
    store_table_clear(txn, STORE_STAGED);
    head_put(txn, &(struct restore_head){.id = *id, .stamp = stamp});
}

int restore_add(struct store_txn *txn, struct session_stamp stamp, const struct uuid *id,
                struct slice records, struct errmsg *err)
{
    struct reader chunk = reader_from(records);
    struct chunk_record record;
    struct buffer entry_head = {0};
    struct restore_head head;
    const char *fault = head_fault(txn, id, &head);

    if (fault != NULL) {
        return restore_refuse(txn, fault, err);
    }
    if (head.done) {
        return 0;
    }
    while (store_ok(txn) && chunk_next(&chunk, &record)) {
        buffer_clear(&entry_head);
        if (record.compact) {
            kv_entry_encode(&entry_head, &(struct kv_entry){.create_index = record.create_index,
                                                            .modify_index = record.modify_index});
        }
        store_put_parts(txn, STORE_STAGED, record.staged_key, store_bytes(txn, &entry_head),
                        record.value);
    }
    buffer_deinit(&entry_head);
    head.stamp = stamp;
    head_put(txn, &head);
    return 0;
}

void restore_abort(struct store_txn *txn, const struct uuid *id)
{
    struct restore_head head;

    if (head_find(txn, &head) && !head.done && (id == NULL || uuid_equal(&head.id, id))) {
        store_table_clear(txn, STORE_STAGED);
    }
}

void restore_reap(struct store_txn *txn, struct session_stamp stamp)
{
    struct restore_head head;

    if (!head_find(txn, &head)) {
        return;
    }
    if (head.stamp.term != stamp.term) {
        head.stamp = stamp; /* The new leader has a different clock, so restart the timeout. */
        head_put(txn, &head);
    } else if (stamp.now_ms >= head.stamp.now_ms &&
               stamp.now_ms - head.stamp.now_ms >= RESTORE_IDLE_MS) {
        store_table_clear(txn, STORE_STAGED);
    }
}

/* --- comparing --- */

/* The work of a restore's last step. Writes wait for that step, so it passes over both states only
 * once, and afterwards visits only the records that need attention. */
struct restore_plan {
    struct buffer keys[STORE_TABLE_COUNT]; /* The keys of those records, as strings. */
    uint64_t record_count;                 /* Of all staged records. */
};

/* A position in the records of one table, either in the state or in STORE_STAGED. */
struct restore_cursor {
    struct store_scan scan;
    struct slice key, value;
    bool found; /* False after the last record. */
};

static void cursor_next(struct restore_cursor *cursor)
{
    cursor->found = store_scan_next(&cursor->scan, &cursor->key, &cursor->value);
}

/* Lists the keys that the table has in either state, except for plain records that are the same in
 * both and are not Patroni's. */
static void plan_table(struct restore_plan *plan, struct store_txn *txn,
                       const struct restore_table *rules)
{
    const char prefix[1] = {(char)rules->table};
    struct buffer *keys = &plan->keys[rules->table];
    struct restore_cursor old, staged;

    store_scan_begin(&old.scan, txn, rules->table, SLICE_EMPTY);
    store_scan_begin(&staged.scan, txn, STORE_STAGED, slice_from(prefix, 1));
    cursor_next(&old);
    for (cursor_next(&staged); staged.found; cursor_next(&staged)) {
        const struct slice key = slice_from(staged.key.data + 1, staged.key.size - 1);
        bool same = false;

        for (; old.found && slice_compare(old.key, key) < 0; cursor_next(&old)) {
            buffer_put_string(keys, old.key);
        }
        if (old.found && slice_equal(old.key, key)) {
            same = slice_equal(old.value, staged.value);
            cursor_next(&old);
        }
        if (!same || rules->is_plain == NULL || !rules->is_plain(key, staged.value) ||
            restore_is_patroni_key(txn, key)) {
            buffer_put_string(keys, key);
        }
        plan->record_count++;
    }
    for (; old.found; cursor_next(&old)) {
        buffer_put_string(keys, old.key);
    }
    store_scan_end(&old.scan);
    store_scan_end(&staged.scan);
    store_require_memory(txn, !keys->failed);
}

/* Checks the staged records that have one of the `keys` against the other staged records. Returns
 * the first fault, or NULL. */
static const char *table_fault(struct store_txn *txn, const struct restore_table *rules,
                               struct slice keys)
{
    struct reader it = reader_from(keys);
    struct slice key, value;
    const char *fault = NULL;

    if (rules->fault == NULL) {
        return NULL;
    }
    while (fault == NULL && store_ok(txn) && strings_next(&it, &key)) {
        if (restore_staged_find(txn, rules->table, key, &value)) {
            fault = rules->fault(txn, key, value);
        }
    }
    return fault;
}

/* Fills the plan. Returns a fault if the staged records are inconsistent or incomplete, or NULL. */
static const char *plan_make(struct restore_plan *plan, struct store_txn *txn,
                             uint64_t record_count)
{
    for (size_t i = 0; i < restore_table_count; i++) {
        const struct restore_table *rules = &restore_tables[i];

        plan_table(plan, txn, rules);
        const char *fault = table_fault(txn, rules, buffer_slice(&plan->keys[rules->table]));

        if (fault != NULL) {
            return fault;
        }
    }
    if (plan->record_count != record_count) {
        return "part of the snapshot did not reach the servers; run the restore again";
    }
    return NULL;
}

static void plan_deinit(struct restore_plan *plan)
{
    for (size_t i = 0; i < STORE_TABLE_COUNT; i++) {
        buffer_deinit(&plan->keys[i]);
    }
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

uint64_t restore_index_offset(struct store_txn *txn)
{
    return store_index_get(txn, RESTORE_OFFSET_NAME);
}

/* Applies the extra data of a state that is imported from Consul. Raises the offset that is added
 * to Raft log indexes to obtain the indexes in records, so that `index` and all later indexes are
 * above Consul's last index. Also stores Consul's autopilot configuration, if present. Returns the
 * raised `index`. */
static uint64_t origin_apply(struct store_txn *txn, const struct restore_origin *origin,
                             uint64_t index)
{
    const uint64_t leap = 1 + (origin->index > index ? origin->index - index : 0);

    store_index_set(txn, RESTORE_OFFSET_NAME, restore_index_offset(txn) + leap);
    if (origin->has_autopilot) {
        autopilot_set(txn, index + leap, AUTOPILOT_SET, 0, &origin->autopilot);
    }
    return index + leap;
}

/* Returns the size of the tags of a staged check's service. */
static size_t origin_tags_bytes(struct store_txn *txn, struct slice record)
{
    struct catalog_check check;
    struct catalog_service service;
    struct catalog_key key;

    if (!catalog_check_decode(record, &check) || !catalog_key_begin(&key, check.node) ||
        !catalog_key_add(&key, check.service_id)) {
        return 0; /* The check has no service. */
    }
    if (!restore_staged_find(txn, STORE_SERVICE, catalog_key_slice(&key), &record) ||
        !catalog_service_decode(record, &service)) {
        return 0; /* table_fault reports a missing service. */
    }
    return service.tags.packed.size;
}

/* Returns false if an import would exceed the size limit of the state. Staging has counted all
 * records against the limit, but not the copy of its service's tags that each check gets. */
static bool origin_fits(struct store_txn *txn, uint64_t staged_bytes)
{
    const char prefix[1] = {(char)STORE_CHECK};
    struct store_scan scan;
    struct slice key, value;
    struct state_size size = state_size_get(txn);
    bool fits = true;

    if (size.limit_bytes == 0) {
        return true;
    }
    if (staged_bytes > 0) {
        size.bytes = staged_bytes;
    }
    store_scan_begin(&scan, txn, STORE_STAGED, slice_from(prefix, 1));
    while (fits && store_scan_next(&scan, &key, &value)) {
        size.bytes += origin_tags_bytes(txn, value);
        fits = size.bytes <= size.limit_bytes;
    }
    store_scan_end(&scan);
    return fits;
}

/* --- replacing --- */

/* Stores a record of the backup, unless the table already holds the same one. `adopts` is true for
 * a state imported from Consul, whose records keep their indexes. `scratch` is working memory. */
static void record_put(struct store_txn *txn, const struct restore_table *rules, struct slice key,
                       struct slice value, uint64_t index, bool adopts, struct buffer *scratch)
{
    struct slice previous;

    if (store_find(txn, rules->table, key, &previous) && slice_equal(previous, value)) {
        return;
    }
    buffer_clear(scratch);
    if (adopts && rules->adopt != NULL) {
        store_require(txn, rules->adopt(txn, value, scratch));
    } else if (!adopts && rules->schema != NULL) {
        store_require(txn, restore_catalog_adapt(rules->schema, value, index, scratch));
    } else if (!adopts && rules->adapt != NULL) {
        store_require(txn, rules->adapt(key, value, index, scratch));
    } else {
        buffer_append_slice(scratch, value);
    }
    store_put(txn, rules->table, key, store_bytes(txn, scratch));
}

/* Deletes a record that the backup lacks. A record of Patroni may be in neither state by now. */
static void record_delete(struct store_txn *txn, const struct restore_table *rules,
                          struct slice key, uint64_t index)
{
    const bool existed = store_delete(txn, rules->table, key);

    if (existed && rules->deleted != NULL) {
        rules->deleted(txn, key, index);
    }
}

/* Gives `key` the value that it has in the backup, or deletes it. `scratch` is working memory. */
static void record_replace(struct store_txn *txn, const struct restore_table *rules,
                           struct slice key, uint64_t index, bool adopts, struct buffer scratch[2])
{
    struct slice value;

    if (!restore_staged_find(txn, rules->table, key, &value)) {
        if (rules->merge == NULL) {
            record_delete(txn, rules, key, index);
        }
        return;
    }
    /* The value is borrowed from the store, so the first write would invalidate it. */
    buffer_clear(&scratch[0]);
    buffer_append_slice(&scratch[0], value);
    if (!store_require_memory(txn, !scratch[0].failed)) {
        return;
    }
    value = buffer_slice(&scratch[0]);
    if (rules->merge != NULL) {
        rules->merge(txn, index, key, value);
        return;
    }
    record_put(txn, rules, key, value, index, adopts, &scratch[1]);
    if (rules->derive != NULL) {
        rules->derive(txn, key, value, index);
    }
}

static void table_replace(struct store_txn *txn, const struct restore_table *rules,
                          const struct restore_plan *plan, uint64_t index, bool adopts)
{
    struct reader keys = reader_from(buffer_slice(&plan->keys[rules->table]));
    struct buffer scratch[2] = {0};
    struct slice key;

    if (rules->secondary != STORE_META) {
        store_table_clear(txn, rules->secondary);
    }
    txn->ascending = true;
    while (store_ok(txn) && strings_next(&keys, &key)) {
        record_replace(txn, rules, key, index, adopts, scratch);
    }
    txn->ascending = false;
    buffer_deinit(&scratch[0]);
    buffer_deinit(&scratch[1]);
}

static bool table_is_kept(enum store_table table, struct restore_keeps keeps)
{
    if (table == STORE_SESSION || table == STORE_LOCK_DELAY) {
        return keeps.sessions;
    }
    return table == STORE_ACL && keeps.acls;
}

/* Appends the backup's revocations to `out`, in the format of acl_lasting_save. */
static void revocations_save(struct store_txn *txn, struct buffer *out)
{
    const char prefix[2] = {(char)STORE_ACL, (char)ACL_TOKEN};
    struct store_scan scan;
    struct slice key, value;
    struct acl_record token;

    store_scan_begin(&scan, txn, STORE_STAGED, slice_from(prefix, sizeof(prefix)));
    while (store_scan_next(&scan, &key, &value)) {
        if (acl_decode(value, &token) && token.expires_ms == ACL_REVOKED_MS) {
            buffer_put_string(out, value);
        }
    }
    store_scan_end(&scan);
}

bool restore_adds_revocations(struct store_txn *txn)
{
    struct buffer saved = {0};
    struct acl_record token;
    bool adds = false;

    revocations_save(txn, &saved);
    struct reader it = reader_from(store_bytes(txn, &saved));

    while (!adds && acl_decode(reader_string(&it), &token)) {
        adds = !acl_is_revoked(txn, token.id);
    }
    buffer_deinit(&saved);
    return adds;
}

/* Removes the indexes of the service names that no longer have instances. */
static void service_indexes_prune(struct store_txn *txn)
{
    const struct slice prefix = CATALOG_INDEX_SERVICE_PREFIX;
    struct store_visit visit;
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_INDEX, prefix);
    while (store_visit_next(&visit, &key, &value)) {
        const struct slice service = slice_from(key.data + prefix.size, key.size - prefix.size);

        if (!catalog_service_has_instances(txn, service)) {
            store_delete(txn, STORE_INDEX, key);
        }
    }
    store_visit_end(&visit);
}

static void state_replace(struct store_txn *txn, const struct restore_plan *plan, uint64_t index,
                          struct session_stamp stamp, bool adopts, struct restore_keeps keeps)
{
    struct buffer lasting = {0};

    /* The revocations of both states last, whichever ACLs apply. */
    if (keeps.acls) {
        revocations_save(txn, &lasting);
    } else {
        acl_lasting_save(txn, &lasting);
    }
    for (const struct restore_table *rules = restore_tables;
         rules < restore_tables + restore_table_count; rules++) {
        if (!table_is_kept(rules->table, keeps)) {
            table_replace(txn, rules, plan, index, adopts);
        }
        for (size_t i = 0; i < RESTORE_INDEXES_MAX && rules->indexes[i] != NULL; i++) {
            store_index_set(txn, slice_from_text(rules->indexes[i]), index);
        }
    }
    acl_lasting_put(txn, index, store_bytes(txn, &lasting));
    buffer_deinit(&lasting);
    service_indexes_prune(txn);
    key_history_trim(txn);
    if (!keeps.sessions) {
        session_lock_delay_restart(txn, stamp);
    }
}

/* Stores MinQuorum, and leaves the other settings of autopilot alone. */
static void min_quorum_set(struct store_txn *txn, uint64_t index, uint64_t min_quorum)
{
    struct autopilot_config config;

    if (autopilot_config_find(txn, &config) && config.min_quorum != min_quorum) {
        config.min_quorum = min_quorum;
        autopilot_set(txn, index, AUTOPILOT_SET, 0, &config);
    }
}

/* Makes the verified records the new state. Returns true if the site has kept its ACLs. */
static bool plan_apply(struct store_txn *txn, struct restore_plan *plan, uint64_t index,
                       struct session_stamp stamp, const struct restore_origin *origin,
                       struct restore_options options)
{
    const struct restore_site site = restore_site_read(txn);
    const struct restore_keeps keeps = restore_keeps(&site, options);
    const bool imports = origin->index > 0;
    const bool compares = site.level >= FEATURE_LEVEL_1_4 && !keeps.acls;
    const uint64_t acls = compares ? restore_history_acl_digest(txn) : 0;
    const uint64_t last_index =
        compares ? restore_history_acl_index(&(struct restore_history){0}, txn) : 0;
    struct agent_cas cas;

    if (imports) {
        index = origin_apply(txn, origin, index);
    }
    if (site.level >= FEATURE_LEVEL_1_3) {
        min_quorum_set(txn, index, site.min_quorum > 0 ? site.min_quorum : options.min_quorum);
        restore_history_note_acls(txn, index, keeps.acls);
    }
    if (keeps.patroni) {
        restore_spare_patroni(txn, index, keeps.sessions, plan->keys);
    }
    if (keeps.sessions) {
        restore_keep_locks(txn, plan->keys);
    }
    state_replace(txn, plan, index, stamp, imports, keeps);
    /* A secondary datacenter would blame the next change on this restore, and stop replicating. */
    if (acls != 0 && acls == restore_history_acl_digest(txn)) {
        restore_history_note_acls(txn, last_index, false);
    }
    primary_rebuild(&(struct primary_write){.txn = txn, .index = index});
    claim_rebuild(&(struct primary_write){.txn = txn, .index = index});
    if (agent_cas_decode(origin->agent_cas, &cas)) {
        agent_cas_add(txn, index, &cas);
    }
    return keeps.acls;
}

int restore_finish(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                   const struct uuid *id, uint64_t record_count,
                   const struct restore_origin *origin, struct restore_options options,
                   bool *kept_acls, struct errmsg *err)
{
    struct restore_head head;
    struct restore_plan plan = {0};
    const char *fault = head_fault(txn, id, &head);

    if (fault != NULL) {
        return restore_refuse(txn, fault, err);
    }
    if (head.done) {
        *kept_acls = head.kept_acls;
        return 0;
    }
    const uint64_t staged_bytes = store_staged_size_get(txn);

    if (origin->index > 0 && !origin_fits(txn, staged_bytes)) {
        return restore_refuse(txn, STATE_LIMIT_MESSAGE, err);
    }
    fault = plan_make(&plan, txn, record_count);
    if (fault != NULL) {
        plan_deinit(&plan);
        return restore_refuse(txn, fault, err);
    }
    *kept_acls = plan_apply(txn, &plan, index, stamp, origin, options);
    plan_deinit(&plan);
    store_table_clear(txn, STORE_STAGED);
    /* Tombstones and derived records may have taken the new state beyond its limit. */
    if (staged_bytes > 0) {
        state_reserve_renew(txn);
    }
    head_put(txn, &(struct restore_head){
                      .id = *id, .stamp = stamp, .done = true, .kept_acls = *kept_acls});
    return 0;
}
