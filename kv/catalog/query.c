/* Encodes, finds and deletes prepared queries, and applies their filters to service instances. */

#include "kv/catalog/query.h"

/* The first byte of a key in STORE_QUERY_NAME. The value is always the query's ID. */
enum {
    LINK_NAME = 'n',    /* The name follows, in lower case. */
    LINK_SESSION = 's', /* The IDs of the session and of the query follow. */
};

struct link_key {
    size_t size;
    char data[1 + QUERY_NAME_BYTES_MAX];
};

static struct slice id_slice(const struct uuid *id)
{
    return slice_from((const char *)id->bytes, UUID_BYTES);
}

/* --- records --- */

void query_encode(struct buffer *out, const struct query *query)
{
    buffer_append_slice(out, id_slice(&query->id));
    buffer_append_slice(out, id_slice(&query->session));
    buffer_put_u64(out, query->create_index);
    buffer_put_u64(out, query->modify_index);
    buffer_put_u64(out, query->nearest_count);
    buffer_put_u8(out, query->remove_empty_tags);
    buffer_put_u8(out, query->only_passing);
    buffer_put_u8(out, query->connect);
    buffer_put_string(out, query->name);
    buffer_put_string(out, query->token);
    buffer_put_string(out, query->template_type);
    buffer_put_string(out, query->regexp);
    buffer_put_string(out, query->ttl);
    buffer_put_string(out, query->service);
    buffer_put_string(out, query->near);
    buffer_put_strings(out, query->tags);
    buffer_put_strings(out, query->ignored_checks);
    buffer_put_strings(out, query->node_meta);
    buffer_put_strings(out, query->service_meta);
    buffer_put_strings(out, query->datacenters);
    if (query->as_targets) {
        buffer_put_u8(out, 1);
    }
}

static bool read_flag(struct reader *it)
{
    const uint8_t flag = reader_u8(it);

    it->failed |= flag > 1;
    return flag != 0;
}

/* Reads a list whose items consist of `width` strings. */
static struct strings read_list(struct reader *it, uint32_t width)
{
    const struct strings list = reader_strings(it);

    it->failed |= list.count % width != 0 || list.count / width > QUERY_LIST_MAX;
    return list;
}

bool query_decode(struct slice bytes, struct query *out)
{
    struct reader it = reader_from(bytes);

    out->id = reader_uuid(&it);
    out->session = reader_uuid(&it);
    out->create_index = reader_u64(&it);
    out->modify_index = reader_u64(&it);
    out->nearest_count = reader_u64(&it);
    out->remove_empty_tags = read_flag(&it);
    out->only_passing = read_flag(&it);
    out->connect = read_flag(&it);
    out->name = reader_string(&it);
    out->token = reader_string(&it);
    out->template_type = reader_string(&it);
    out->regexp = reader_string(&it);
    out->ttl = reader_string(&it);
    out->service = reader_string(&it);
    out->near = reader_string(&it);
    out->tags = read_list(&it, 1);
    out->ignored_checks = read_list(&it, 1);
    out->node_meta = read_list(&it, 2);
    out->service_meta = read_list(&it, 2);
    out->datacenters = read_list(&it, 1);
    out->as_targets = it.at < it.end;
    if (out->as_targets && reader_u8(&it) != 1) {
        return false;
    }
    return reader_done(&it) && bytes.size <= QUERY_BYTES_MAX &&
           out->name.size <= QUERY_NAME_BYTES_MAX && out->nearest_count <= INT64_MAX;
}

/* --- lookups --- */

static struct slice key_of_name(struct link_key *key, struct slice name)
{
    assert(name.size <= QUERY_NAME_BYTES_MAX);
    key->data[0] = LINK_NAME;
    slice_copy_lower(name, key->data + 1);
    key->size = 1 + name.size;
    return slice_from(key->data, key->size);
}

/* Without `id`, returns the common prefix of the keys of all the session's queries. */
static struct slice key_of_session(struct link_key *key, const struct uuid *session,
                                   const struct uuid *id)
{
    key->data[0] = LINK_SESSION;
    memcpy(key->data + 1, session->bytes, UUID_BYTES);
    key->size = 1 + UUID_BYTES;
    if (id != NULL) {
        memcpy(key->data + key->size, id->bytes, UUID_BYTES);
        key->size += UUID_BYTES;
    }
    return slice_from(key->data, key->size);
}

static bool find_by_key(struct store_txn *txn, struct slice id, struct query *out)
{
    struct slice record;

    return store_find(txn, STORE_QUERY, id, &record) &&
           store_require(txn, query_decode(record, out));
}

static bool find_by_link(struct store_txn *txn, struct slice key, struct query *out)
{
    struct slice id;

    return store_find(txn, STORE_QUERY_NAME, key, &id) && find_by_key(txn, id, out);
}

bool query_find(struct store_txn *txn, const struct uuid *id, struct query *out)
{
    return find_by_key(txn, id_slice(id), out);
}

bool query_find_named(struct store_txn *txn, struct slice name, struct query *out)
{
    struct link_key key;

    return name.size <= QUERY_NAME_BYTES_MAX && find_by_link(txn, key_of_name(&key, name), out);
}

bool query_resolve(struct store_txn *txn, struct slice name, struct query *out, bool *by_id)
{
    struct link_key key;
    struct uuid id;

    *by_id = uuid_parse(name, &id) && query_find(txn, &id, out);
    if (*by_id) {
        return true;
    }
    if (name.size == 0 || name.size > QUERY_NAME_BYTES_MAX) {
        return false;
    }
    for (size_t size = key_of_name(&key, name).size; size > 0; size--) {
        if (find_by_link(txn, slice_from(key.data, size), out) &&
            (size == key.size || query_is_template(out))) {
            return true;
        }
    }
    return false;
}

/* --- selecting instances --- */

bool query_meta_has(struct strings meta, struct slice wanted_key, struct slice wanted_value)
{
    struct reader it = strings_begin(meta);
    struct slice key, value;

    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        if (slice_equal(key, wanted_key)) {
            return slice_equal(value, wanted_value);
        }
    }
    return false;
}

static bool meta_matches(struct strings wanted, struct strings meta)
{
    struct reader it = strings_begin(wanted);
    struct slice key, value;

    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        if (!query_meta_has(meta, key, value)) {
            return false;
        }
    }
    return true;
}

static bool tag_matches(struct slice tag, struct strings tags, const struct instance_view *view)
{
    if (slice_starts_with(tag, SLICE_LITERAL("!"))) {
        /* A hidden tag counts here, or a lagging replica would pass for the primary. */
        return !strings_contain_nocase(tags, slice_from(tag.data + 1, tag.size - 1));
    }
    return strings_contain_nocase(tags, tag) && !instance_view_hides_tag(view, tag);
}

bool query_matches(const struct query *query, const struct catalog_node *node,
                   const struct catalog_service *service, const struct instance_view *view)
{
    struct reader it = strings_begin(query->tags);
    struct slice tag;

    while (strings_next(&it, &tag)) {
        if (!tag_matches(tag, service->tags, view)) {
            return false;
        }
    }
    /* Proconsul has no service mesh, so no instance is capable of Connect. */
    return !query->connect && !view->critical && meta_matches(query->node_meta, node->meta) &&
           meta_matches(query->service_meta, service->meta);
}

void query_health_add(struct query_health *health, const struct query *query,
                      const struct instance_view *view, const struct catalog_check *check)
{
    if (catalog_check_is_passing(check) || instance_view_ignores_check(view, check)) {
        return;
    }
    const bool critical = catalog_check_is_critical(check);
    const bool warning = catalog_check_is_warning(check);

    health->critical |= critical;
    health->warning |= warning;
    health->unknown |= !critical && !warning;
    health->excluded |=
        (critical || query->only_passing) && !strings_contain(query->ignored_checks, check->id);
}

uint32_t query_health_weight(const struct query_health *health,
                             const struct catalog_service *service)
{
    if (health->unknown) {
        return 1;
    }
    if (health->critical) {
        return 0;
    }
    return health->warning ? service->weight_warning : service->weight_passing;
}

/* --- writes --- */

void query_link(struct store_txn *txn, const struct query *query)
{
    const struct slice id = id_slice(&query->id);
    struct link_key key;

    if (query_is_named(query)) {
        store_put(txn, STORE_QUERY_NAME, key_of_name(&key, query->name), id);
    }
    if (!uuid_is_zero(&query->session)) {
        store_put(txn, STORE_QUERY_NAME, key_of_session(&key, &query->session, &query->id), id);
    }
}

void query_changed(struct store_txn *txn, uint64_t index)
{
    store_note(txn, STORE_TOPIC_QUERY, SLICE_EMPTY);
    store_index_set(txn, QUERY_INDEX, index);
}

/* Deletes a link if it leads to the query `id`. A restored snapshot may give two queries one
 * name. */
static void link_remove(struct store_txn *txn, struct slice key, const struct uuid *id)
{
    struct slice target;

    if (store_find(txn, STORE_QUERY_NAME, key, &target) && slice_equal(target, id_slice(id))) {
        store_delete(txn, STORE_QUERY_NAME, key);
    }
}

bool query_remove(struct store_txn *txn, uint64_t index, const struct uuid *id)
{
    struct link_key key;
    struct query query;

    if (!query_find(txn, id, &query)) {
        return false;
    }
    /* The name goes first, because the first write invalidates the slices of `query`. */
    link_remove(txn, key_of_name(&key, query.name), id);
    link_remove(txn, key_of_session(&key, &query.session, id), id);
    store_delete(txn, STORE_QUERY, id_slice(id));
    query_changed(txn, index);
    return true;
}

bool query_session_is_full(struct store_txn *txn, const struct uuid *session)
{
    struct link_key prefix;
    struct store_scan scan;
    struct slice key, value;
    size_t count = 0;

    store_scan_begin(&scan, txn, STORE_QUERY_NAME, key_of_session(&prefix, session, NULL));
    while (count < QUERY_PER_SESSION_MAX && store_scan_next(&scan, &key, &value)) {
        count++;
    }
    store_scan_end(&scan);
    return count == QUERY_PER_SESSION_MAX;
}

void query_remove_of_session(struct store_txn *txn, uint64_t index, const struct uuid *session)
{
    struct link_key prefix;
    struct store_visit visit;
    struct slice key, value;

    store_visit_begin(&visit, txn, STORE_QUERY_NAME, key_of_session(&prefix, session, NULL));
    while (store_visit_next(&visit, &key, &value)) {
        struct reader it = reader_from(value);
        const struct uuid id = reader_uuid(&it);

        store_require(txn, query_remove(txn, index, &id));
    }
    store_visit_end(&visit);
}
