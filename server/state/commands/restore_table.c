/* The rules by which each table is restored. The descriptors are at the end of this file.
 *
 * To add a stored table:
 * 1. Add it at the end of enum store_table, and its name to store_dbi_names. Snapshots then
 *    include it.
 * 2. Write the code for its records in server/state/tables/.
 * 3. Add a descriptor with `valid` and `level_of` to restore_tables (restore_internal.h).
 *    Without one, a restore leaves the table unchanged.
 * 4. Add a row to inspect_types, which names the records in `proconsul snapshot inspect`.
 *
 * An older server rejects a snapshot with records of an unknown table, so every command that
 * writes to it needs the next feature level. Leave the descriptor's `indexes` empty, because
 * every restore advances them, even below the level. Advance the index in `derive` and `deleted`
 * instead. */

#include <string.h>

#include "kv/catalog/query.h"
#include "kv/kv.h"
#include "kv/util/macros.h"
#include "server/state/commands/catalog_internal.h"
#include "server/state/commands/restore_internal.h"
#include "server/state/primary/claim.h"
#include "server/state/primary/primary_write.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/coordinate.h"
#include "server/state/tables/journal.h"
#include "server/state/tables/key_history.h"

/* Maximum length of a KV key in a backup. */
enum { RESTORE_KEY_BYTES_MAX = 64 * 1024 };

#define FAULT_MISSING "the snapshot refers to a node, service or session that it does not contain"

/* --- helpers --- */

static bool indexes_valid(uint64_t create_index, uint64_t modify_index)
{
    return create_index > 0 && create_index <= modify_index;
}

/* Marks a record as modified at `index`. A backup of another cluster may have higher indexes. */
static void indexes_adapt(uint64_t *create_index, uint64_t *modify_index, uint64_t index)
{
    *create_index = *create_index < index ? *create_index : index;
    *modify_index = index;
}

bool restore_catalog_adapt(const struct catalog_schema *schema, struct slice value, uint64_t index,
                           struct buffer *out)
{
    union catalog_record record;

    if (!catalog_record_decode(value, schema, &record)) {
        return false;
    }
    /* The first two fields of every schema are its indexes. */
    indexes_adapt(catalog_field_target(&schema->fields[0], &record),
                  catalog_field_target(&schema->fields[1], &record), index);
    catalog_record_encode(out, schema, &record);
    return true;
}

static bool kv_key_valid(struct slice key)
{
    return key.size > 0 && key.size <= RESTORE_KEY_BYTES_MAX;
}

bool restore_staged_find(struct store_txn *txn, enum store_table table, struct slice key,
                         struct slice *value)
{
    struct buffer staged = {0};

    buffer_put_u8(&staged, (uint8_t)table);
    buffer_append_slice(&staged, key);
    const bool found = store_find(txn, STORE_STAGED, store_bytes(txn, &staged), value);

    buffer_deinit(&staged);
    return found;
}

bool restore_is_staged(struct store_txn *txn, enum store_table table, struct slice key)
{
    struct slice value;

    return restore_staged_find(txn, table, key, &value);
}

void restore_edits_apply(struct store_txn *txn, struct restore_edits *edits)
{
    struct reader drops = reader_from(store_bytes(txn, &edits->drops));
    struct reader puts = reader_from(store_bytes(txn, &edits->puts));
    struct slice key, value;

    while (strings_next(&drops, &key) && strings_next(&drops, &value)) {
        store_require(txn, store_delete(txn, STORE_STAGED, key));
    }
    while (strings_next(&puts, &key) && strings_next(&puts, &value)) {
        store_put(txn, STORE_STAGED, key, value);
    }
    buffer_deinit(&edits->puts);
    buffer_deinit(&edits->drops);
}

/* Returns a fault unless the node is staged. */
static const char *needs_node(struct store_txn *txn, struct slice name)
{
    struct catalog_key key;

    if (catalog_key_begin(&key, name) &&
        restore_is_staged(txn, STORE_NODE, catalog_key_slice(&key))) {
        return NULL;
    }
    return FAULT_MISSING;
}

/* Returns a fault unless the session is staged. A zero ID means that the record has no session, so
 * nothing is missing. */
static const char *needs_session(struct store_txn *txn, const struct uuid *id)
{
    if (uuid_is_zero(id) ||
        restore_is_staged(txn, STORE_SESSION, slice_from((const char *)id->bytes, UUID_BYTES))) {
        return NULL;
    }
    return FAULT_MISSING;
}

/* Stores an empty value under `key`, and frees `key`. */
static void put_empty(struct store_txn *txn, enum store_table table, struct buffer *key)
{
    store_put(txn, table, store_bytes(txn, key), SLICE_EMPTY);
    buffer_deinit(key);
}

/* --- lock-delays --- */

static bool lock_delay_valid(struct slice key, struct slice value)
{
    return kv_key_valid(key) && value.size == 3 * sizeof(uint64_t);
}

/* Replaces the lock-delay's Raft term with 0. No leader has that term, so the delay starts again at
 * its full length. */
static bool lock_delay_adapt(struct slice key, struct slice value, uint64_t index,
                             struct buffer *out)
{
    const size_t term_bytes = sizeof(uint64_t);

    (void)index;
    if (!lock_delay_valid(key, value)) {
        return false;
    }
    buffer_put_u64(out, 0);
    buffer_append(out, value.data + term_bytes, value.size - term_bytes);
    return true;
}

/* --- sessions --- */

static bool session_valid(struct slice key, struct slice value)
{
    struct session session;

    return session_decode(value, &session) && key.size == UUID_BYTES &&
           memcmp(key.data, session.id.bytes, UUID_BYTES) == 0 && !uuid_is_zero(&session.id) &&
           catalog_name_valid(session.node) &&
           indexes_valid(session.create_index, session.modify_index);
}

static const char *session_fault(struct store_txn *txn, struct slice key, struct slice value)
{
    struct session session;

    (void)key;
    if (!store_require(txn, session_decode(value, &session))) {
        return NULL;
    }
    return needs_node(txn, session.node);
}

static bool session_adapt(struct slice key, struct slice value, uint64_t index, struct buffer *out)
{
    struct session session;

    (void)key;
    if (!session_decode(value, &session)) {
        return false;
    }
    indexes_adapt(&session.create_index, &session.modify_index, index);
    session_encode(out, &session);
    return true;
}

static void session_derive(struct store_txn *txn, struct slice key, struct slice value,
                           uint64_t index)
{
    struct session session;
    struct catalog_key node;
    struct buffer name = {0};

    (void)index;
    if (!store_require(txn,
                       session_decode(value, &session) && catalog_key_begin(&node, session.node))) {
        return;
    }
    buffer_append_slice(&name, catalog_key_slice(&node));
    buffer_append_char(&name, '\0');
    buffer_append_slice(&name, key);
    put_empty(txn, STORE_SESSION_NODE, &name);
}

/* --- KV entries --- */

bool restore_entry_valid(struct slice key, uint64_t create_index, uint64_t modify_index)
{
    return kv_key_valid(key) && indexes_valid(create_index, modify_index);
}

static bool entry_valid(struct slice key, struct slice value)
{
    struct kv_entry entry;

    return kv_key_valid(key) && kv_entry_decode(key, value, &entry);
}

static bool entry_is_plain(struct slice key, struct slice value)
{
    struct kv_entry entry;

    return kv_entry_decode(key, value, &entry) && uuid_is_zero(&entry.session);
}

static const char *entry_fault(struct store_txn *txn, struct slice key, struct slice value)
{
    struct kv_entry entry;

    if (!store_require(txn, kv_entry_decode(key, value, &entry))) {
        return NULL;
    }
    return needs_session(txn, &entry.session);
}

static bool entry_adapt(struct slice key, struct slice value, uint64_t index, struct buffer *out)
{
    struct kv_entry entry;

    if (!kv_entry_decode(key, value, &entry)) {
        return false;
    }
    indexes_adapt(&entry.create_index, &entry.modify_index, index);
    kv_entry_encode(out, &entry);
    return true;
}

static void entry_derive(struct store_txn *txn, struct slice key, struct slice value,
                         uint64_t index)
{
    struct kv_entry entry;
    struct buffer name = {0};

    (void)index;
    if (!store_require(txn, kv_entry_decode(key, value, &entry)) || uuid_is_zero(&entry.session)) {
        return;
    }
    buffer_append(&name, entry.session.bytes, UUID_BYTES);
    buffer_append_slice(&name, key);
    put_empty(txn, STORE_SESSION_KEY, &name);
}

/* Leaves a tombstone, so that the index of a listing does not go backwards. */
static void entry_deleted(struct store_txn *txn, struct slice key, uint64_t index)
{
    const uint64_t number = htole64(index);

    store_put(txn, STORE_TOMBSTONE, key, slice_from((const char *)&number, sizeof(number)));
}

/* --- nodes --- */

static bool node_valid(struct slice key, struct slice value)
{
    struct catalog_node node;
    struct catalog_key own, id;

    return catalog_node_decode(value, &node) && catalog_key_begin(&own, node.name) &&
           slice_equal(key, catalog_key_slice(&own)) &&
           (node.id.size == 0 || catalog_key_begin(&id, node.id)) &&
           indexes_valid(node.create_index, node.modify_index);
}

/* Rejects a second node with the same ID. The two nodes would share one STORE_NODE_ID record, so
 * removing one node would break the other. The IDs seen so far are recorded in STORE_STAGED, under
 * a table number that backups cannot use. */
static const char *node_fault(struct store_txn *txn, struct slice key, struct slice value)
{
    struct catalog_node node;
    struct catalog_key id;
    struct buffer staged = {0};
    struct slice holder;
    const char *fault = NULL;

    if (!store_require(txn, catalog_node_decode(value, &node)) ||
        !catalog_key_begin(&id, node.id)) {
        return NULL;
    }
    buffer_put_u8(&staged, STORE_NODE_ID);
    buffer_append_slice(&staged, catalog_key_slice(&id));
    if (!store_find(txn, STORE_STAGED, store_bytes(txn, &staged), &holder)) {
        store_put(txn, STORE_STAGED, buffer_slice(&staged), key);
    } else if (!slice_equal(holder, key)) {
        fault = "the snapshot contains two nodes with the same ID";
    }
    buffer_deinit(&staged);
    return fault;
}

static void node_derive(struct store_txn *txn, struct slice key, struct slice value, uint64_t index)
{
    struct catalog_node node;
    struct catalog_key id;

    (void)index;
    /* A node without an ID gets no entry. */
    if (store_require(txn, catalog_node_decode(value, &node)) && catalog_key_begin(&id, node.id)) {
        store_put(txn, STORE_NODE_ID, catalog_key_slice(&id), key);
    }
}

/* --- services --- */

static bool service_valid(struct slice key, struct slice value)
{
    struct catalog_service service;
    struct catalog_key own;

    return catalog_service_decode(value, &service) && catalog_key_begin(&own, service.node) &&
           catalog_key_add(&own, service.id) && slice_equal(key, catalog_key_slice(&own)) &&
           catalog_name_valid(service.name) &&
           indexes_valid(service.create_index, service.modify_index);
}

static const char *service_fault(struct store_txn *txn, struct slice key, struct slice value)
{
    struct catalog_service service;

    (void)key;
    if (!store_require(txn, catalog_service_decode(value, &service))) {
        return NULL;
    }
    return needs_node(txn, service.node);
}

static void service_derive(struct store_txn *txn, struct slice key, struct slice value,
                           uint64_t index)
{
    struct catalog_service service;
    struct catalog_key name;

    (void)key;
    if (!store_require(txn, catalog_service_decode(value, &service) &&
                                catalog_key_begin(&name, service.name) &&
                                catalog_key_add(&name, service.node) &&
                                catalog_key_add(&name, service.id))) {
        return;
    }
    store_put(txn, STORE_SERVICE_NAME, catalog_key_slice(&name), SLICE_EMPTY);
    if (catalog_index_key(&name, service.name)) {
        store_index_set(txn, catalog_key_slice(&name), index);
    }
}

/* --- checks --- */

static bool check_valid(struct slice key, struct slice value)
{
    struct catalog_check check;
    struct catalog_key own;

    return catalog_check_decode(value, &check) && catalog_key_begin(&own, check.node) &&
           catalog_key_add(&own, check.id) && slice_equal(key, catalog_key_slice(&own)) &&
           (check.service_id.size == 0 || catalog_name_valid(check.service_id)) &&
           indexes_valid(check.create_index, check.modify_index);
}

static const char *check_fault(struct store_txn *txn, struct slice key, struct slice value)
{
    struct catalog_check check;
    struct catalog_key service;

    (void)key;
    if (!store_require(txn, catalog_check_decode(value, &check))) {
        return NULL;
    }
    if (check.service_id.size == 0) {
        return needs_node(txn, check.node);
    }
    if (catalog_key_begin(&service, check.node) && catalog_key_add(&service, check.service_id) &&
        restore_is_staged(txn, STORE_SERVICE, catalog_key_slice(&service))) {
        return NULL;
    }
    return FAULT_MISSING;
}

/* A check gets its service's name and tags, as in Consul's own restore. */
static bool check_adopt(struct store_txn *txn, struct slice value, struct buffer *out)
{
    struct catalog_check check;
    struct catalog_service service;

    if (!catalog_check_decode(value, &check)) {
        return false;
    }
    if (check.service_id.size > 0) {
        if (!catalog_service_find(txn, check.node, check.service_id, &service)) {
            return false;
        }
        check.service_name = service.name;
        check.service_tags = service.tags;
    }
    catalog_check_encode(out, &check);
    return true;
}

/* --- coordinates --- */

static bool coordinate_record_valid(struct slice key, struct slice value)
{
    struct coordinate coordinate;
    struct catalog_key own;

    return coordinate_decode(value, &coordinate) && catalog_key_begin(&own, coordinate.node) &&
           slice_equal(key, catalog_key_slice(&own));
}

/* --- prepared queries --- */

static bool query_valid(struct slice key, struct slice value)
{
    struct query query;

    return query_decode(value, &query) && !uuid_is_zero(&query.id) &&
           slice_equal(key, slice_from((const char *)query.id.bytes, UUID_BYTES)) &&
           indexes_valid(query.create_index, query.modify_index);
}

static const char *query_fault(struct store_txn *txn, struct slice key, struct slice value)
{
    struct query query;

    (void)key;
    if (!store_require(txn, query_decode(value, &query))) {
        return NULL;
    }
    return needs_session(txn, &query.session);
}

static bool query_adapt(struct slice key, struct slice value, uint64_t index, struct buffer *out)
{
    struct query query;

    (void)key;
    if (!query_decode(value, &query)) {
        return false;
    }
    indexes_adapt(&query.create_index, &query.modify_index, index);
    query_encode(out, &query);
    return true;
}

static void query_derive(struct store_txn *txn, struct slice key, struct slice value,
                         uint64_t index)
{
    struct query query;

    (void)key;
    if (store_require(txn, query_decode(value, &query))) {
        query_link(txn, &query);
        query_changed(txn, index);
    }
}

static void query_deleted(struct store_txn *txn, struct slice key, uint64_t index)
{
    (void)key;
    query_changed(txn, index);
}

/* --- the history of keys --- */

static bool history_valid(struct slice key, struct slice value)
{
    return key_history_concerns(key, &(struct slice){0}) &&
           key_history_decode(value, &(struct key_history){0});
}

static enum feature_level history_level(struct slice value)
{
    (void)value;
    return FEATURE_LEVEL_1_4;
}

static void history_derive(struct store_txn *txn, struct slice key, struct slice value,
                           uint64_t index)
{
    (void)index;
    key_history_count(txn, key, value.size);
}

/* --- descriptors --- */

/* Services must precede checks, because check_adopt reads the restored services. */
const struct restore_table restore_tables[] = {
    {
        .table = STORE_LOCK_DELAY,
        .valid = lock_delay_valid,
        .adapt = lock_delay_adapt,
    },
    {
        .table = STORE_SESSION,
        .secondary = STORE_SESSION_NODE,
        .indexes = {"sessions"},
        .valid = session_valid,
        .fault = session_fault,
        .adapt = session_adapt,
        .derive = session_derive,
    },
    {
        .table = STORE_KV,
        .secondary = STORE_SESSION_KEY,
        .indexes = {"kvs", "tombstones"},
        .valid = entry_valid,
        .is_plain = entry_is_plain,
        .fault = entry_fault,
        .adapt = entry_adapt,
        .derive = entry_derive,
        .deleted = entry_deleted,
    },
    {
        .table = STORE_NODE,
        .schema = &catalog_node_schema,
        .secondary = STORE_NODE_ID,
        .indexes = {"nodes"},
        .valid = node_valid,
        .fault = node_fault,
        .derive = node_derive,
    },
    {
        .table = STORE_SERVICE,
        .schema = &catalog_service_schema,
        .secondary = STORE_SERVICE_NAME,
        .indexes = {"services", "service_last_extinction"},
        .valid = service_valid,
        .fault = service_fault,
        .derive = service_derive,
    },
    {
        .table = STORE_CHECK,
        .schema = &catalog_check_schema,
        .indexes = {"checks"},
        .valid = check_valid,
        .fault = check_fault,
        .adopt = check_adopt,
    },
    {
        .table = STORE_COORDINATE,
        .indexes = {"coordinates"},
        .valid = coordinate_record_valid,
    },
    {
        .table = STORE_ACL,
        .indexes = {"acl"},
        .valid = acl_entry_valid,
    },
    {
        .table = STORE_JOURNAL,
        .level_of = journal_record_level,
        .valid = journal_record_valid,
        .merge = journal_merge,
    },
    {
        .table = STORE_PRIMARY,
        .valid = primary_record_valid,
    },
    {
        /* The index of this table advances only if there are or were queries. Servers of all
         * versions must compute the same state, so it cannot be listed in `indexes`. */
        .table = STORE_QUERY,
        .secondary = STORE_QUERY_NAME,
        .valid = query_valid,
        .fault = query_fault,
        .adapt = query_adapt,
        .derive = query_derive,
        .deleted = query_deleted,
    },
    {
        .table = STORE_CLAIM,
        .level_of = claim_record_level,
        .valid = claim_record_valid,
    },
    {
        .table = STORE_KEY_HISTORY,
        .secondary = STORE_KEY_HISTORY_SIZE,
        .level_of = history_level,
        .valid = history_valid,
        .derive = history_derive,
    },
};
const size_t restore_table_count = ARRAY_COUNT(restore_tables);

const struct restore_table *restore_table_find(enum store_table table)
{
    for (size_t i = 0; i < restore_table_count; i++) {
        if (restore_tables[i].table == table) {
            return &restore_tables[i];
        }
    }
    return NULL;
}
