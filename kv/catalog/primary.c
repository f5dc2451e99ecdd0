/* Reads the ties between service instances and Patroni's leader keys. */

#include "kv/catalog/primary.h"

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/readers.h"

/* --- keys and records --- */

static void key_begin(struct primary_key *key, enum primary_record record)
{
    key->data[0] = (char)record;
    key->size = 1;
}

/* Appends `text` to the key. If it does not fit, the key's first byte is set to zero, so that the
 * key matches no record. */
static void key_add(struct primary_key *key, struct slice text, bool lower)
{
    if (text.size > sizeof(key->data) - key->size) {
        key->data[0] = '\0';
        return;
    }
    for (size_t i = 0; i < text.size; i++) {
        key->data[key->size] = text.data[i];
        if (lower) {
            key->data[key->size] = slice_lower(text.data[i]);
        }
        key->size++;
    }
}

static void key_add_instance(struct primary_key *key, struct slice node, struct slice service_id)
{
    key_add(key, node, true);
    key_add(key, slice_from("", 1), false);
    key_add(key, service_id, true);
}

/* Appends a Patroni leader key, preceded by its size. A separator would not work, because a KV key
 * may contain any byte. */
static void key_add_cluster(struct primary_key *key, struct slice leader_key)
{
    const char size[2] = {(char)(leader_key.size >> 8), (char)leader_key.size};

    key_add(key, slice_from(size, sizeof(size)), false);
    key_add(key, leader_key, false);
}

static struct slice key_slice(const struct primary_key *key)
{
    return slice_from(key->data, key->size);
}

struct slice primary_key_of_instance(struct primary_key *key, enum primary_record record,
                                     struct slice node, struct slice service_id)
{
    key_begin(key, record);
    key_add_instance(key, node, service_id);
    return key_slice(key);
}

struct slice primary_key_of_tie(struct primary_key *key, struct slice node, struct slice service_id)
{
    return primary_key_of_instance(key, PRIMARY_RECORD_TIE, node, service_id);
}

struct slice primary_key_of_cluster(struct primary_key *key, enum primary_record record,
                                    struct slice leader_key)
{
    key_begin(key, record);
    key_add_cluster(key, leader_key);
    return key_slice(key);
}

struct slice primary_key_listed(struct primary_key *key, enum primary_record record,
                                const struct primary_tie *tie)
{
    (void)primary_key_of_cluster(key, record, tie->leader_key);
    key_add_instance(key, tie->node, tie->service_id);
    return key_slice(key);
}

struct slice primary_key_in_cluster(struct primary_key *key, const struct primary_tie *tie)
{
    return primary_key_listed(key, PRIMARY_RECORD_CLUSTER, tie);
}

struct slice primary_key_remembered(struct primary_key *key, struct slice node,
                                    struct slice service_id)
{
    return primary_key_of_instance(key, PRIMARY_RECORD_REMEMBERED, node, service_id);
}

struct slice primary_key_of_member(struct primary_key *key, enum primary_record record,
                                   struct slice member_key)
{
    key_begin(key, record);
    key_add(key, member_key, false);
    return key_slice(key);
}

struct slice primary_key_untrusted(struct primary_key *key, struct slice member_key)
{
    return primary_key_of_member(key, PRIMARY_RECORD_UNTRUSTED, member_key);
}

void primary_tie_encode(struct buffer *out, const struct primary_tie *tie)
{
    buffer_put_u32(out, tie->flags);
    buffer_put_u32(out, tie->port);
    buffer_put_string(out, tie->node);
    buffer_put_string(out, tie->service_id);
    buffer_put_string(out, tie->service);
    buffer_put_string(out, tie->leader_key);
    buffer_put_string(out, tie->member);
    buffer_put_string(out, tie->holder);
    buffer_put_string(out, tie->address);
    buffer_append(out, tie->session.bytes, UUID_BYTES);
}

bool primary_tie_decode(struct slice bytes, struct primary_tie *out)
{
    struct reader it = reader_from(bytes);

    out->flags = reader_u32(&it);
    out->port = reader_u32(&it);
    out->node = reader_string(&it);
    out->service_id = reader_string(&it);
    out->service = reader_string(&it);
    out->leader_key = reader_string(&it);
    out->member = reader_string(&it);
    out->holder = reader_string(&it);
    out->address = reader_string(&it);
    out->session = reader_uuid(&it);
    return reader_done(&it) && catalog_name_valid(out->node) && catalog_name_valid(out->service) &&
           catalog_name_valid(out->service_id) && out->service_id.size <= PRIMARY_ID_BYTES_MAX &&
           out->leader_key.size > 0 && out->leader_key.size <= PRIMARY_KEY_BYTES_MAX;
}

/* --- ties --- */

bool primary_is_on(struct store_txn *txn)
{
    return store_has(txn, STORE_SETTING, PRIMARY_SETTING);
}

uint64_t primary_index(struct store_txn *txn)
{
    return store_index_get(txn, PRIMARY_INDEX);
}

bool primary_tie_find(struct store_txn *txn, struct slice node, struct slice service_id,
                      struct primary_tie *out)
{
    struct primary_key key;
    struct slice value;

    return store_find(txn, STORE_PRIMARY, primary_key_of_tie(&key, node, service_id), &value) &&
           store_require(txn, primary_tie_decode(value, out));
}

static unsigned tie_flags_decode(struct store_txn *txn, struct slice record)
{
    struct reader it = reader_from(record);
    const unsigned flags = reader_u32(&it);

    return store_require(txn, !it.failed) ? flags : 0;
}

unsigned primary_tie_flags(struct store_txn *txn, struct slice node, struct slice service_id)
{
    struct primary_key key;
    struct slice value;

    if (!store_find(txn, STORE_PRIMARY, primary_key_of_tie(&key, node, service_id), &value)) {
        return 0;
    }
    return tie_flags_decode(txn, value);
}

void primary_scan_node(struct primary_scan *scan, struct store_txn *txn, struct slice node)
{
    store_scan_begin(&scan->scan, txn, STORE_PRIMARY,
                     primary_key_of_tie(&scan->prefix, node, SLICE_EMPTY));
}

void primary_scan_from(struct primary_scan *scan, struct store_txn *txn, struct slice from)
{
    key_begin(&scan->prefix, PRIMARY_RECORD_TIE);
    const struct slice prefix = key_slice(&scan->prefix);

    store_scan_from(&scan->scan, txn, STORE_PRIMARY, prefix, from.size > 0 ? from : prefix);
}

bool primary_scan_next_flags(struct primary_scan *scan, struct slice *key, unsigned *flags)
{
    struct slice value;

    if (!store_scan_next(&scan->scan, key, &value)) {
        return false;
    }
    *flags = tie_flags_decode(scan->scan.txn, value);
    return true;
}

void primary_scan_cluster(struct primary_scan *scan, struct store_txn *txn, struct slice leader_key)
{
    key_begin(&scan->prefix, PRIMARY_RECORD_CLUSTER);
    if (leader_key.size > 0) {
        key_add_cluster(&scan->prefix, leader_key);
    }
    store_scan_begin(&scan->scan, txn, STORE_PRIMARY, key_slice(&scan->prefix));
}

bool primary_scan_next(struct primary_scan *scan, struct primary_tie *out)
{
    struct store_txn *txn = scan->scan.txn;
    struct slice key, value;

    if (!store_scan_next(&scan->scan, &key, &value)) {
        return false;
    }
    if (scan->prefix.data[0] == PRIMARY_RECORD_CLUSTER) { /* Its value is the key of the tie. */
        store_require(txn, store_find(txn, STORE_PRIMARY, value, &value));
    }
    return store_require(txn, primary_tie_decode(value, out));
}

void primary_scan_end(struct primary_scan *scan)
{
    store_scan_end(&scan->scan);
}

/* --- instances --- */

bool primary_declared(const struct catalog_service *service, struct slice *leader_key,
                      struct slice *member)
{
    if (service->meta.count < 4) { /* The two metadata entries take four strings. */
        return false;
    }
    struct reader it = strings_begin(service->meta);
    struct slice name, value;

    *leader_key = *member = SLICE_EMPTY;
    while (strings_next(&it, &name) && strings_next(&it, &value)) {
        if (slice_equal(name, SLICE_LITERAL(PRIMARY_META_KEY))) {
            const size_t slash = value.size > 0 && value.data[0] == '/';

            *leader_key = slice_from(value.data + slash, value.size - slash);
        } else if (slice_equal(name, SLICE_LITERAL(PRIMARY_META_MEMBER))) {
            *member = value;
        }
    }
    return leader_key->size > 0 && leader_key->size <= PRIMARY_KEY_BYTES_MAX && member->size > 0;
}

bool primary_concerns(const struct catalog_service *service)
{
    struct slice leader_key, member;

    return service->id.size > 0 && service->id.size <= PRIMARY_ID_BYTES_MAX &&
           (memchr(service->id.data, '/', service->id.size) != NULL ||
            primary_declared(service, &leader_key, &member));
}

bool primary_may_tie(const struct catalog_service *service)
{
    return primary_concerns(service) || readers_mode_of(service) != READERS_MODE_UNSET;
}

/* --- notes for the state machine --- */

void primary_note_instance(struct store_txn *txn, const struct catalog_service *service)
{
    struct catalog_key key;

    if (!primary_may_tie(service)) {
        return;
    }
    if (catalog_key_begin(&key, service->node) && catalog_key_add(&key, service->id)) {
        store_note(txn, STORE_TOPIC_TIE, catalog_key_slice(&key));
    }
}

void primary_note_check(struct store_txn *txn, struct slice node, const struct catalog_check *check)
{
    const struct slice id = check->service_id;
    const bool serf = slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
    const bool tied = !serf && id.size > 0 && memchr(id.data, '/', id.size) != NULL;
    struct catalog_key key;

    if ((serf || tied) && catalog_key_begin(&key, node) && (serf || catalog_key_add(&key, id))) {
        store_note(txn, STORE_TOPIC_TIE_HEALTH, catalog_key_slice(&key));
    }
}

void primary_note_failure(struct store_txn *txn, struct slice node,
                          const struct catalog_check *check)
{
    struct catalog_key key;

    if (catalog_key_begin(&key, node) && catalog_key_add(&key, check->service_id)) {
        store_note(txn, STORE_TOPIC_TIE_HEALTH, catalog_key_slice(&key));
    }
}
