/* Stores the copies of the primary datacenter's ACL records. Their source and the status of
 * replication are in STORE_SETTING, which a snapshot restore leaves alone. */

#include "server/state/tables/acl_replication.h"

#include <string.h>

#define TOMBSTONE_PREFIX "acl-removed/"
#define STATUS_KEY SLICE_LITERAL("acl-replication")

/* --- the source --- */

static void source_encode(struct buffer *out, const struct acl_source *source)
{
    buffer_append(out, source->cluster.bytes, UUID_BYTES);
    buffer_put_u64(out, source->created_ms);
}

static struct acl_source source_read(struct reader *it)
{
    const struct uuid cluster = reader_uuid(it);

    return (struct acl_source){.cluster = cluster, .created_ms = reader_u64(it)};
}

static const char *source_name(const struct acl_source *source, char text[UUID_TEXT_BYTES + 1])
{
    uuid_format(&source->cluster, text);
    return uuid_is_zero(&source->cluster) ? "Consul" : text;
}

bool acl_source_is_stored(struct store_txn *txn)
{
    return store_has(txn, STORE_SETTING, ACL_SOURCE_KEY);
}

bool acl_source_is_accepted(struct store_txn *txn, const struct acl_source *source,
                            struct errmsg *err)
{
    char was[UUID_TEXT_BYTES + 1], is[UUID_TEXT_BYTES + 1];
    struct acl_record anonymous;
    struct slice value;

    if (!store_find(txn, STORE_SETTING, ACL_SOURCE_KEY, &value)) {
        if (acl_find_by_id(txn, ACL_TOKEN, SLICE_LITERAL(ACL_ANONYMOUS_ID), &anonymous) &&
            anonymous.created_ms != source->created_ms) {
            return errmsg_fail(err,
                               "this datacenter has ACL records that did not come from the primary "
                               "datacenter");
        }
        return true;
    }
    struct reader it = reader_from(value);
    const struct acl_source known = source_read(&it);

    if (!uuid_equal(&known.cluster, &source->cluster)) {
        return errmsg_fail(err,
                           "the cluster ID of the primary datacenter has changed from %s to %s",
                           source_name(&known, was), source_name(source, is));
    }
    if (known.created_ms != source->created_ms) {
        return errmsg_fail(err, "the ACLs of the primary datacenter were rebuilt or replaced");
    }
    return true;
}

static void source_set(struct store_txn *txn, const struct acl_source *source)
{
    struct buffer bytes = {0};

    source_encode(&bytes, source);
    store_put_buffer(txn, STORE_SETTING, ACL_SOURCE_KEY, &bytes);
}

/* --- copies --- */

void acl_copy_add(struct buffer *changes, const struct acl_record *record, bool remove)
{
    const struct acl_record stub = {.kind = record->kind, .id = record->id};
    struct buffer bytes = {0};

    acl_encode(&bytes, remove ? &stub : record);
    buffer_put_u8(changes, remove);
    buffer_put_string(changes, buffer_slice(&bytes));
    changes->failed |= bytes.failed;
    buffer_deinit(&bytes);
}

/* Reads the next change. Returns false at the end, and also sets it->failed on malformed input. */
static bool change_next(struct reader *it, struct acl_record *record, bool *remove)
{
    if (it->at == it->end) {
        return false;
    }
    const uint8_t flag = reader_u8(it);

    *remove = flag == 1;
    if (!acl_decode(reader_string(it), record) || flag > 1 || record->local) {
        it->failed = true;
    }
    return !it->failed;
}

void acl_copy_encode(struct buffer *out, const struct acl_copy *copy)
{
    source_encode(out, &copy->source);
    buffer_put_u64(out, copy->base_index);
    buffer_put_u8(out, copy->adopt);
    buffer_append_slice(out, copy->changes);
}

bool acl_copy_decode(struct slice bytes, struct acl_copy *out)
{
    struct reader it = reader_from(bytes);
    struct acl_record record;
    bool remove;

    out->source = source_read(&it);
    out->base_index = reader_u64(&it);
    out->adopt = reader_u8(&it) != 0;
    out->changes = slice_from(it.at, (size_t)(it.end - it.at));
    while (!it.failed && change_next(&it, &record, &remove)) {
    }
    return !it.failed;
}

bool acl_copy_collides(struct store_txn *txn, const struct acl_record *record)
{
    struct acl_record other;

    return record->kind == ACL_TOKEN &&
           ((acl_find_by_id(txn, ACL_TOKEN, record->id, &other) && other.local) ||
            (acl_find_by_name(txn, ACL_TOKEN, record->name, &other) && other.local));
}

/* A tombstone keeps a fetch that is in progress from bringing a removed record back. It holds the
 * record's ID and the index of the removal. Records share 256 keys, so tombstones need no cleanup.
 */
struct tombstone {
    char key[sizeof(TOMBSTONE_PREFIX)];
    struct uuid id;
};

static struct slice tombstone_key(struct tombstone *tombstone, const struct acl_record *record)
{
    (void)uuid_parse(record->id, &tombstone->id); /* acl_decode accepts only UUIDs. */
    memcpy(tombstone->key, TOMBSTONE_PREFIX, sizeof(tombstone->key));
    tombstone->key[sizeof(tombstone->key) - 1] = (char)tombstone->id.bytes[UUID_BYTES - 1];
    return slice_from(tombstone->key, sizeof(tombstone->key));
}

static void tombstone_put(struct store_txn *txn, uint64_t index, const struct acl_record *record)
{
    struct tombstone tombstone;
    struct buffer value = {0};
    const struct slice key = tombstone_key(&tombstone, record);

    buffer_put_u64(&value, index);
    buffer_append(&value, tombstone.id.bytes, UUID_BYTES);
    store_put_buffer(txn, STORE_SETTING, key, &value);
}

/* Returns the index at which the record was last written or removed, or 0 if that is not known. */
static uint64_t change_index(struct store_txn *txn, const struct acl_record *record)
{
    struct tombstone tombstone;
    struct acl_record stored;
    struct slice value;

    if (acl_find_by_id(txn, record->kind, record->id, &stored)) {
        return stored.modify_index;
    }
    if (!store_find(txn, STORE_SETTING, tombstone_key(&tombstone, record), &value)) {
        return 0;
    }
    struct reader it = reader_from(value);
    const uint64_t removed = reader_u64(&it);
    const struct slice id = slice_from((const char *)tombstone.id.bytes, UUID_BYTES);

    return slice_equal(reader_bytes(&it, UUID_BYTES), id) ? removed : 0;
}

enum acl_copy_result acl_copy_apply(struct store_txn *txn, uint64_t index,
                                    const struct acl_copy *copy, struct errmsg *err)
{
    struct reader it = reader_from(copy->changes);
    struct acl_record record;
    bool remove;

    if (!copy->adopt && !acl_source_is_accepted(txn, &copy->source, err)) {
        return ACL_COPY_REFUSED;
    }
    if (copy->adopt || !acl_source_is_stored(txn)) {
        source_set(txn, &copy->source);
    }
    const bool alone = acl_index(txn) == copy->base_index;

    while (change_next(&it, &record, &remove)) {
        if (change_index(txn, &record) > copy->base_index || acl_copy_collides(txn, &record)) {
            continue;
        }
        if (remove) {
            tombstone_put(txn, index, &record);
        }
        acl_overwrite(txn, index, &record, remove);
    }
    /* Otherwise anyone could bootstrap a management token if this datacenter became the primary. */
    acl_set_bootstrapped(txn, index);
    acl_set_index(txn, index);
    return alone ? ACL_COPY_ALONE : ACL_COPY_OVERLAPPED;
}

/* --- status --- */

void acl_replication_status_encode(struct buffer *out, const struct acl_replication_status *status)
{
    buffer_put_u8(out, (uint8_t)status->state);
    for (size_t i = 0; i < ACL_TABLES; i++) {
        buffer_put_u64(out, status->indexes[i]);
    }
    buffer_put_u64(out, status->success_ms);
    buffer_put_u64(out, status->error_ms);
    buffer_put_string(out, slice_from_text(status->error.text));
}

bool acl_replication_status_decode(struct slice bytes, struct acl_replication_status *out)
{
    struct reader it = reader_from(bytes);
    const uint8_t state = reader_u8(&it);

    out->state = (enum acl_replication_state)state;
    for (size_t i = 0; i < ACL_TABLES; i++) {
        out->indexes[i] = reader_u64(&it);
    }
    out->success_ms = reader_u64(&it);
    out->error_ms = reader_u64(&it);
    return slice_copy_text(reader_string(&it), out->error.text, sizeof(out->error.text)) &&
           reader_done(&it) && state <= ACL_REPLICATION_STOPPED;
}

struct acl_replication_status acl_replication_status_get(struct store_txn *txn)
{
    struct acl_replication_status status;
    struct slice value;

    if (store_find(txn, STORE_SETTING, STATUS_KEY, &value) &&
        store_require(txn, acl_replication_status_decode(value, &status))) {
        return status;
    }
    return (struct acl_replication_status){0};
}

void acl_replication_status_set(struct store_txn *txn, struct slice bytes)
{
    store_put(txn, STORE_SETTING, STATUS_KEY, bytes);
}
