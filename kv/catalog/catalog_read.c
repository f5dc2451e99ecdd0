/* Read access to the catalog: single records, scans and indexes. */

#include <assert.h>

#include "kv/catalog/catalog_key.h"
#include "kv/util/macros.h"
#include "kv/util/uuid.h"

/* A scan skips after this many misses. Skipping takes two seeks, and would slow down a listing that
 * wants most records if it followed each miss. */
enum { SCAN_MISSES_MAX = 32 };

/* --- keys --- */

bool catalog_name_valid(struct slice name)
{
    return name.size > 0 && name.size <= CATALOG_NAME_BYTES_MAX &&
           memchr(name.data, '\0', name.size) == NULL;
}

static void key_append_lower(struct catalog_key *key, struct slice name)
{
    assert(name.size <= CATALOG_NAME_BYTES_MAX);
    assert(key->size + name.size <= sizeof(key->data));
    key->size += slice_copy_lower(name, key->data + key->size).size;
}

bool catalog_key_begin(struct catalog_key *key, struct slice name)
{
    key->size = 0;
    if (!catalog_name_valid(name)) {
        return false;
    }
    key_append_lower(key, name);
    return true;
}

bool catalog_key_add(struct catalog_key *key, struct slice name)
{
    if (!catalog_name_valid(name)) {
        return false;
    }
    assert(key->size > 0 && key->size < sizeof(key->data));
    key->data[key->size++] = '\0';
    key_append_lower(key, name);
    return true;
}

struct slice catalog_key_slice(const struct catalog_key *key)
{
    return slice_from(key->data, key->size);
}

bool catalog_index_key(struct catalog_key *key, struct slice service)
{
    static_assert(sizeof("service.") + CATALOG_NAME_BYTES_MAX < CATALOG_KEY_BYTES_MAX,
                  "an index's name fits into a key");
    if (!catalog_name_valid(service) || !catalog_key_begin(key, CATALOG_INDEX_SERVICE_PREFIX)) {
        return false;
    }
    key_append_lower(key, service);
    return true;
}

void catalog_name_copy(struct catalog_name *copy, struct slice name)
{
    assert(name.size <= sizeof(copy->data));
    if (name.size > 0) {
        memcpy(copy->data, name.data, name.size);
    }
    copy->size = name.size;
}

struct slice catalog_name_slice(const struct catalog_name *name)
{
    return slice_from(name->data, name->size);
}

/* --- single records --- */

static bool node_read_at(struct store_txn *txn, struct slice key, struct catalog_node *out)
{
    struct slice value;

    return store_find(txn, STORE_NODE, key, &value) &&
           store_require(txn, catalog_node_decode(value, out));
}

bool catalog_node_find(struct store_txn *txn, struct slice node, struct catalog_node *out)
{
    struct catalog_key key;

    return catalog_key_begin(&key, node) && node_read_at(txn, catalog_key_slice(&key), out);
}

bool catalog_node_find_by_id(struct store_txn *txn, struct slice id, struct catalog_node *out)
{
    struct catalog_key key;
    struct slice name;

    /* The ID-to-name record and the node record are always written together. */
    return id.size == UUID_TEXT_BYTES && catalog_key_begin(&key, id) &&
           store_find(txn, STORE_NODE_ID, catalog_key_slice(&key), &name) &&
           store_require(txn, node_read_at(txn, name, out));
}

/* Converts an ID prefix to the stored form: lower case, with dashes after 8, 12, 16 and 20 digits.
 * Returns false if `text` is not a valid prefix. The rules are Consul's: the last character is
 * dropped if the length is odd, up to four dashes are ignored in any position, and the number of
 * digits must be even. */
static bool node_id_prefix(struct slice text, char out[UUID_TEXT_BYTES], size_t *size)
{
    enum {
        TEXT_BYTES_MIN = 2,
        DIGITS_MAX = 2 * UUID_BYTES, /* Number of hex digits in a complete node ID. */
        DASHES = 4
    };
    char digits[DIGITS_MAX];
    size_t count = 0;
    size_t dashes = 0;

    text.size -= text.size % 2;
    if (text.size < TEXT_BYTES_MIN || text.size > UUID_TEXT_BYTES) {
        return false;
    }
    for (size_t i = 0; i < text.size; i++) {
        const char c = slice_lower(text.data[i]);
        if (c == '-') {
            dashes++;
            continue;
        }
        if (slice_hex(c) < 0 || count == DIGITS_MAX) {
            return false;
        }
        digits[count++] = c;
    }
    *size = 0;
    for (size_t i = 0; i < count; i++) {
        if (i == 8 || i == 12 || i == 16 || i == 20) {
            out[(*size)++] = '-';
        }
        out[(*size)++] = digits[i];
    }
    assert(*size <= UUID_TEXT_BYTES);
    return count % 2 == 0 && dashes <= DASHES;
}

bool catalog_node_resolve(struct store_txn *txn, struct slice name_or_id, struct catalog_node *out)
{
    char prefix[UUID_TEXT_BYTES];
    size_t size;
    struct store_scan scan;
    struct slice key, name, other;

    if (catalog_node_find(txn, name_or_id, out)) {
        return true;
    }
    if (!node_id_prefix(name_or_id, prefix, &size)) {
        return false;
    }
    store_scan_begin(&scan, txn, STORE_NODE_ID, slice_from(prefix, size));
    const bool unique =
        store_scan_next(&scan, &key, &name) && !store_scan_next(&scan, &key, &other);

    store_scan_end(&scan);
    return unique && store_require(txn, node_read_at(txn, name, out));
}

static bool service_read_at(struct store_txn *txn, struct slice key, struct catalog_service *out)
{
    struct slice value;

    return store_find(txn, STORE_SERVICE, key, &value) &&
           store_require(txn, catalog_service_decode(value, out));
}

bool catalog_service_find(struct store_txn *txn, struct slice node, struct slice service_id,
                          struct catalog_service *out)
{
    struct catalog_key key;

    return catalog_key_begin(&key, node) && catalog_key_add(&key, service_id) &&
           service_read_at(txn, catalog_key_slice(&key), out);
}

bool catalog_check_find(struct store_txn *txn, struct slice node, struct slice check_id,
                        struct catalog_check *out)
{
    struct catalog_key key;
    struct slice value;

    return catalog_key_begin(&key, node) && catalog_key_add(&key, check_id) &&
           store_find(txn, STORE_CHECK, catalog_key_slice(&key), &value) &&
           store_require(txn, catalog_check_decode(value, out));
}

/* --- scans --- */

void catalog_scan_begin(struct catalog_scan *scan, struct store_txn *txn, enum store_table table,
                        struct slice name)
{
    scan->prefix_size = 0;
    scan->misses = 0;
    scan->key = SLICE_EMPTY;
    scan->empty = name.size > 0 && !catalog_name_valid(name);
    if (scan->empty) {
        return;
    }
    scan->prefix_size = slice_copy_lower(name, scan->prefix).size;
    if (name.size > 0) {
        scan->prefix[scan->prefix_size++] = '\0';
    }
    assert(scan->prefix_size <= sizeof(scan->prefix));
    store_scan_begin(&scan->scan, txn, table, slice_from(scan->prefix, scan->prefix_size));
}

void catalog_scan_miss(struct catalog_scan *scan, struct catalog_group wanted)
{
    assert(scan->prefix_size == 0);
    scan->wanted = wanted;
    scan->misses++;
}

/* Lowers `next` to the first member of `group` after the scan's current record, if there is one. An
 * empty `next` stands for the end. */
static void scan_find_member(const struct catalog_scan *scan, struct catalog_group group,
                             struct catalog_key *next)
{
    struct catalog_key from;
    struct store_scan members;
    struct slice member, count;

    catalog_group_key(&from, group, scan->key);
    from.data[from.size++] = '\0'; /* The current record may be a member by a hash collision. */
    const struct slice prefix = slice_from(from.data, CATALOG_GROUP_BYTES);

    store_scan_from(&members, scan->scan.txn, STORE_DERIVED, prefix, catalog_key_slice(&from));
    if (store_scan_next(&members, &member, &count) && slice_take_prefix(&member, prefix) &&
        (next->size == 0 || slice_compare(member, catalog_key_slice(next)) < 0)) {
        assert(member.size <= sizeof(next->data));
        memcpy(next->data, member.data, member.size);
        next->size = member.size;
    }
    store_scan_end(&members);
}

/* Moves the scan to the next member of the wanted group. Returns false if there is none. */
static bool scan_skip(struct catalog_scan *scan)
{
    struct catalog_key next;

    next.size = 0;
    scan_find_member(scan, scan->wanted, &next);
    if (scan->wanted.kind == CATALOG_GROUP_META) {
        scan_find_member(scan, (struct catalog_group){.kind = CATALOG_GROUP_MUCH_META}, &next);
    }
    if (next.size > 0) {
        catalog_scan_seek(scan, catalog_key_slice(&next));
    }
    return next.size > 0;
}

bool catalog_scan_next(struct catalog_scan *scan, struct slice *key, struct slice *value)
{
    if (!scan->empty && scan->misses == SCAN_MISSES_MAX && !scan_skip(scan)) {
        return false;
    }
    if (scan->empty || !store_scan_next(&scan->scan, key, value)) {
        scan->key = SLICE_EMPTY;
        return false;
    }
    scan->key = *key;
    return true;
}

void catalog_scan_seek(struct catalog_scan *scan, struct slice key)
{
    if (scan->empty) {
        return;
    }
    struct store_txn *txn = scan->scan.txn;
    const enum store_table table = scan->scan.table;

    scan->misses = 0;
    store_scan_end(&scan->scan);
    store_scan_from(&scan->scan, txn, table, slice_from(scan->prefix, scan->prefix_size), key);
}

void catalog_scan_end(struct catalog_scan *scan)
{
    if (!scan->empty) {
        store_scan_end(&scan->scan);
    }
    scan->empty = true; /* Makes a second call harmless. */
}

void catalog_nodes_begin(struct catalog_scan *scan, struct store_txn *txn)
{
    catalog_scan_begin(scan, txn, STORE_NODE, SLICE_EMPTY);
}

bool catalog_nodes_next(struct catalog_scan *scan, struct catalog_node *out)
{
    struct slice key, value;

    return catalog_scan_next(scan, &key, &value) &&
           store_require(scan->scan.txn, catalog_node_decode(value, out));
}

void catalog_services_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice node)
{
    catalog_scan_begin(scan, txn, STORE_SERVICE, node);
}

bool catalog_services_next(struct catalog_scan *scan, struct catalog_service *out)
{
    struct slice key, value;

    return catalog_scan_next(scan, &key, &value) &&
           store_require(scan->scan.txn, catalog_service_decode(value, out));
}

void catalog_instances_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice service)
{
    catalog_scan_begin(scan, txn, STORE_SERVICE_NAME, service);

    /* An empty service name matches nothing, although catalog_scan_begin treats it as "all". */
    if (service.size == 0) {
        catalog_scan_end(scan);
    }
}

void catalog_instances_seek(struct catalog_scan *scan, struct slice node)
{
    struct catalog_key key;

    assert(!scan->empty);
    const bool valid = catalog_key_begin(&key, slice_from(scan->prefix, scan->prefix_size - 1)) &&
                       catalog_key_add(&key, node);

    if (store_require(scan->scan.txn, valid)) {
        catalog_scan_seek(scan, catalog_key_slice(&key));
    }
}

/* Returns the first part of a key that must have several. */
static struct slice key_first_part(struct store_txn *txn, struct slice key)
{
    const char *end = memchr(key.data, '\0', key.size);

    if (end == NULL) {
        store_fail(txn, STORE_ECORRUPT);
        return SLICE_EMPTY;
    }
    return slice_from(key.data, (size_t)(end - key.data));
}

bool catalog_instances_next(struct catalog_scan *scan, struct catalog_service *service,
                            struct catalog_node *node)
{
    struct slice key, value;

    if (!catalog_scan_next(scan, &key, &value)) {
        return false;
    }
    /* The key consists of the service name, the node name and the service ID. The last two parts
     * form the key of the service record, and the node name alone is the key of the node record.
     * Both records must exist. */
    assert(key.size >= scan->prefix_size);
    struct store_txn *txn = scan->scan.txn;
    const struct slice service_key =
        slice_from(key.data + scan->prefix_size, key.size - scan->prefix_size);

    store_require(txn, service_read_at(txn, service_key, service));
    if (node != NULL) {
        store_require(txn, node_read_at(txn, key_first_part(txn, service_key), node));
    }
    return store_ok(txn);
}

void catalog_names_begin(struct catalog_scan *scan, struct store_txn *txn)
{
    catalog_scan_begin(scan, txn, STORE_SERVICE_NAME, SLICE_EMPTY);
}

bool catalog_names_next(struct catalog_scan *scan, struct slice *name)
{
    struct slice key, value;

    if (!catalog_scan_next(scan, &key, &value)) {
        return false;
    }
    *name = key_first_part(scan->scan.txn, key);
    return store_ok(scan->scan.txn);
}

void catalog_checks_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice node)
{
    catalog_scan_begin(scan, txn, STORE_CHECK, node);
}

bool catalog_checks_next(struct catalog_scan *scan, struct catalog_check *out)
{
    struct slice key, value;

    return catalog_scan_next(scan, &key, &value) &&
           store_require(scan->scan.txn, catalog_check_decode(value, out));
}

void catalog_tags_begin(struct catalog_scan *scan, struct store_txn *txn)
{
    catalog_scan_begin(scan, txn, STORE_DERIVED, CATALOG_TAGS);
}

bool catalog_tags_next(struct catalog_scan *scan, struct catalog_service *out)
{
    struct slice key, count;

    if (!catalog_scan_next(scan, &key, &count)) {
        return false;
    }
    struct reader reader = reader_from(key);

    reader_bytes(&reader, scan->prefix_size);
    out->name = reader_string(&reader);
    out->tags = reader_strings(&reader);
    out->node = out->id = SLICE_EMPTY;
    if (!reader_done(&reader)) {
        out->node = reader_string(&reader);
        out->id = reader_string(&reader);
    }
    return store_require(scan->scan.txn, reader_done(&reader));
}

bool catalog_service_has_instances(struct store_txn *txn, struct slice service)
{
    struct catalog_scan scan;
    struct slice key, value;

    catalog_instances_begin(&scan, txn, service);
    const bool found = catalog_scan_next(&scan, &key, &value);

    catalog_scan_end(&scan);
    return found;
}

/* --- indexes --- */

uint64_t catalog_index_nodes(struct store_txn *txn)
{
    return store_index_get(txn, CATALOG_INDEX_NODES);
}

uint64_t catalog_index_services(struct store_txn *txn)
{
    return store_index_get(txn, CATALOG_INDEX_SERVICES);
}

uint64_t catalog_index_checks(struct store_txn *txn)
{
    return store_index_get(txn, CATALOG_INDEX_CHECKS);
}

uint64_t catalog_index_all(struct store_txn *txn)
{
    const struct slice names[] = {CATALOG_INDEX_NODES, CATALOG_INDEX_SERVICES,
                                  CATALOG_INDEX_CHECKS};
    uint64_t highest = 0;

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const uint64_t index = store_index_get(txn, names[i]);

        if (index > highest) {
            highest = index;
        }
    }
    return highest;
}

uint64_t catalog_index_service(struct store_txn *txn, struct slice service)
{
    struct catalog_key key;
    struct slice name = CATALOG_INDEX_EXTINCTION;

    if (catalog_service_has_instances(txn, service) && catalog_index_key(&key, service)) {
        name = catalog_key_slice(&key);
    }
    const uint64_t index = store_index_get(txn, name);

    if (index == 0) {
        /* As in Consul, while no service has ever lost its last instance. */
        return catalog_index_all(txn);
    }
    return index;
}

struct reader catalog_recent_changes_at(struct store_txn *txn, uint64_t index)
{
    struct slice record = SLICE_EMPTY;

    store_find(txn, STORE_META, CATALOG_RECENT_CHANGES, &record);
    struct reader changes = reader_from(record);

    return reader_u64(&changes) == index ? changes : reader_from(SLICE_EMPTY);
}

bool catalog_nodes_changed(struct store_txn *txn, uint64_t since,
                           bool (*each)(void *context, struct slice node), void *context)
{
    uint64_t index = catalog_index_all(txn);

    for (struct reader changes = catalog_recent_changes_at(txn, index); index != since;) {
        index = reader_u64(&changes);
        const struct slice node = reader_string(&changes);

        if (changes.failed || !each(context, node)) {
            return false;
        }
    }
    return true;
}
