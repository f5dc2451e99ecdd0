/* Stores the copies of the primary datacenter's ACL records. Their source and the status of
 * replication are in STORE_SETTING, which a snapshot restore leaves alone. */

#include "server/state/tables/acl_replication.h"

#include <string.h>

#define SOURCE_KEY SLICE_LITERAL("acl-source")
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

int acl_source_check(struct store_txn *txn, const struct acl_source *source, bool *first,
                     struct errmsg *err)
{
    char was[UUID_TEXT_BYTES + 1], is[UUID_TEXT_BYTES + 1];
    struct acl_record anonymous;
    struct slice value;
    int rc = store_get(txn, STORE_SETTING, SOURCE_KEY, &value);

    *first = rc == STORE_ENOTFOUND;
    if (*first) {
        rc = acl_get(txn, ACL_TOKEN, SLICE_LITERAL(ACL_ANONYMOUS_ID), &anonymous);
        if (rc == STORE_OK && anonymous.created_ms != source->created_ms) {
            return errmsg_set(err, ACL_EINVAL,
                              "this datacenter has ACL records that did not come from the primary "
                              "datacenter");
        }
        return store_ignore_missing(rc);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    struct reader it = reader_from(value);
    const struct acl_source known = source_read(&it);

    if (memcmp(known.cluster.bytes, source->cluster.bytes, UUID_BYTES) != 0) {
        return errmsg_set(err, ACL_EINVAL,
                          "the cluster ID of the primary datacenter has changed from %s to %s",
                          source_name(&known, was), source_name(source, is));
    }
    return known.created_ms == source->created_ms
               ? STORE_OK
               : errmsg_set(err, ACL_EINVAL,
                            "the ACLs of the primary datacenter were rebuilt or replaced");
}

static int source_set(struct store_txn *txn, const struct acl_source *source)
{
    struct buffer bytes = {0};

    source_encode(&bytes, source);
    return store_put_buffer(txn, STORE_SETTING, SOURCE_KEY, &bytes);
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
           ((acl_get(txn, ACL_TOKEN, record->id, &other) == STORE_OK && other.local) ||
            (acl_find(txn, ACL_TOKEN, record->name, &other) == STORE_OK && other.local));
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

static int tombstone_put(struct store_txn *txn, uint64_t index, const struct acl_record *record)
{
    struct tombstone tombstone;
    struct buffer value = {0};
    const struct slice key = tombstone_key(&tombstone, record);

    buffer_put_u64(&value, index);
    buffer_append(&value, tombstone.id.bytes, UUID_BYTES);
    return store_put_buffer(txn, STORE_SETTING, key, &value);
}

/* Gets the index at which the record was last written or removed, or 0 if that is not known. */
static int change_index(struct store_txn *txn, const struct acl_record *record, uint64_t *index)
{
    struct tombstone tombstone;
    struct acl_record stored;
    struct slice value;
    int rc = acl_get(txn, record->kind, record->id, &stored);

    *index = rc == STORE_OK ? stored.modify_index : 0;
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = store_get(txn, STORE_SETTING, tombstone_key(&tombstone, record), &value);
    if (rc == STORE_OK) {
        struct reader it = reader_from(value);
        const uint64_t removed = reader_u64(&it);
        const struct slice id = slice_from((const char *)tombstone.id.bytes, UUID_BYTES);

        *index = slice_equal(reader_bytes(&it, UUID_BYTES), id) ? removed : 0;
    }
    return store_ignore_missing(rc);
}

static int change_apply(struct store_txn *txn, uint64_t index, uint64_t base_index,
                        const struct acl_record *record, bool remove)
{
    uint64_t changed;
    int rc = change_index(txn, record, &changed);

    if (rc != STORE_OK || changed > base_index || acl_copy_collides(txn, record)) {
        return rc;
    }
    rc = remove ? tombstone_put(txn, index, record) : STORE_OK;
    if (rc != STORE_OK) {
        return rc;
    }
    return acl_overwrite(txn, index, record, remove);
}

int acl_copy_apply(struct store_txn *txn, uint64_t index, const struct acl_copy *copy, bool *alone,
                   struct errmsg *err)
{
    struct reader it = reader_from(copy->changes);
    struct acl_record record;
    uint64_t last = 0;
    bool first = true, remove;
    int rc = copy->adopt ? STORE_OK : acl_source_check(txn, &copy->source, &first, err);

    if (rc == STORE_OK && first) {
        rc = source_set(txn, &copy->source);
    }
    if (rc == STORE_OK) {
        rc = acl_index(txn, &last);
    }
    *alone = last == copy->base_index;
    while (rc == STORE_OK && change_next(&it, &record, &remove)) {
        rc = change_apply(txn, index, copy->base_index, &record, remove);
    }
    /* Otherwise anyone could bootstrap a management token if this datacenter became the primary. */
    if (rc == STORE_OK) {
        rc = acl_set_bootstrapped(txn, index);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return acl_set_index(txn, index);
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

int acl_replication_status_get(struct store_txn *txn, struct acl_replication_status *out)
{
    struct slice value;
    const int rc = store_get(txn, STORE_SETTING, STATUS_KEY, &value);

    *out = (struct acl_replication_status){0};
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    return acl_replication_status_decode(value, out) ? STORE_OK : STORE_ECORRUPT;
}

int acl_replication_status_set(struct store_txn *txn, struct slice bytes)
{
    return store_put(txn, STORE_SETTING, STATUS_KEY, bytes);
}
