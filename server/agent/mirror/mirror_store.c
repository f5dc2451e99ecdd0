/* Writes the servers' responses to the store of a client agent's DNS mirror. It uses the same
 * catalog functions as the servers' state machine. */

#include <arpa/inet.h>
#include <assert.h>
#include <string.h>

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/instance_view.h"
#include "kv/catalog/query_result.h"
#include "server/agent/mirror/mirror_parse.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/net/address.h"
#include "server/state/commands/catalog_register.h"

/* Each fetched entry has a record in STORE_SETTING, called its mark. The record's key is this
 * prefix, a letter for the entry's kind, and the entry's name. */
#define MARK_PREFIX "entry "
static const char mark_kinds[DNS_MIRROR_KINDS] = {'s', 'n', 'a', 'q', 'f'};

/* Each node and service with an address has a reverse lookup record in STORE_SETTING, whose value
 * is an encoded struct mark. The key is this prefix, the address, a NUL, a byte that sorts nodes
 * before services, and the record's key in the catalog. The first record of an address counts. */
#define ADDRESS_PREFIX "address "

enum { MARK_KEY_BYTES = sizeof(MARK_PREFIX) + MIRROR_NAME_BYTES_MAX };

/* Key prefix of per-node records in STORE_INDEX. Each has the Raft index of the newest response
 * that described the node and its node-level checks. Two services on one node are fetched
 * separately, and the older response may arrive last. The record keeps that response from
 * overwriting newer data about the node. */
#define NODE_PREFIX "mirror."

enum { NODE_KEY_BYTES = sizeof(NODE_PREFIX) + CATALOG_NAME_BYTES_MAX };

/* This key exists in STORE_SETTING while the entries loaded from disk are hidden from DNS. */
#define WITHHOLD_KEY SLICE_LITERAL("withhold")

/* The key in STORE_SETTING of the time from mirror_stamp_put, a u64. */
#define STAMP_KEY SLICE_LITERAL("stamp")

/* This record in STORE_INDEX repeats the store's applied index. Version 0.9.0 did not write it, and
 * kept other records. This version and 1.3.0 recognize their own saved mirror by it. */
#define WRITTEN_KEY SLICE_LITERAL("written")

/* --- marks: records that say that an entry has been fetched --- */

/* The Raft index to which mirror_store_forget_indexes resets every entry. No real response has a
 * lower index, so the next one always counts as current. */
enum { MARK_INDEX_FORGOTTEN = 1 };

struct mark {
    uint64_t index;
    bool exists;
    bool of_service;
    /* The node or service that a node name or an address resolves to, or empty. For a
     * prepared query, its whole result. */
    struct slice name;
};

static struct slice mark_key(char out[MARK_KEY_BYTES], enum dns_mirror_kind kind, struct slice name)
{
    const size_t size = sizeof(MARK_PREFIX) - 1;

    assert(name.size <= MIRROR_NAME_BYTES_MAX);
    memcpy(out, MARK_PREFIX, size);
    out[size] = mark_kinds[kind];
    memcpy(out + size + 1, name.data, name.size);
    return slice_from(out, size + 1 + name.size);
}

static bool mark_decode(struct slice value, struct mark *out)
{
    struct reader reader = reader_from(value);

    out->index = reader_u64(&reader);
    out->exists = reader_u8(&reader) != 0;
    out->of_service = reader_u8(&reader) != 0;
    out->name = reader_string(&reader);
    return !reader.failed; /* A later release may append optional fields. */
}

static bool mark_find(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                      struct mark *out)
{
    char key[MARK_KEY_BYTES];
    struct slice value;

    return name.size <= MIRROR_NAME_BYTES_MAX &&
           store_find(txn, STORE_SETTING, mark_key(key, kind, name), &value) &&
           store_require(txn, mark_decode(value, out));
}

/* Reads the next mark from a scan of marks. `*name` is valid until the scan advances. */
static bool mark_next(struct store_scan *scan, enum dns_mirror_kind *kind, struct slice *name,
                      struct mark *out)
{
    const size_t head = sizeof(MARK_PREFIX) - 1;
    struct slice key, value;

    if (!store_scan_next(scan, &key, &value)) {
        return false;
    }
    const char *letter =
        key.size > head ? memchr(mark_kinds, key.data[head], DNS_MIRROR_KINDS) : NULL;

    if (!store_require(scan->txn, letter != NULL && mark_decode(value, out))) {
        return false;
    }
    *kind = (enum dns_mirror_kind)(letter - mark_kinds);
    *name = slice_from(key.data + head + 1, key.size - head - 1);
    return true;
}

static void mark_put_at(struct store_txn *txn, struct slice key, const struct mark *mark)
{
    struct buffer value = {0};

    buffer_put_u64(&value, mark->index);
    buffer_put_u8(&value, mark->exists);
    buffer_put_u8(&value, mark->of_service);
    buffer_put_string(&value, mark->name);
    store_put_buffer(txn, STORE_SETTING, key, &value);
}

static void mark_put(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                     const struct mark *mark)
{
    char key[MARK_KEY_BYTES];

    mark_put_at(txn, mark_key(key, kind, name), mark);
}

/* Returns the prefix of the keys of an address's records. */
static struct slice address_prefix(char out[MARK_KEY_BYTES], struct slice address)
{
    const size_t size = sizeof(ADDRESS_PREFIX) - 1;

    assert(address.size < INET6_ADDRSTRLEN);
    memcpy(out, ADDRESS_PREFIX, size);
    memcpy(out + size, address.data, address.size);
    out[size + address.size] = '\0';
    return slice_from(out, size + address.size + 1);
}

static bool address_find(struct store_txn *txn, struct slice address, struct mark *out)
{
    char prefix[MARK_KEY_BYTES];
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, STORE_SETTING, address_prefix(prefix, address));
    const bool found =
        store_scan_next(&scan, &key, &value) && store_require(txn, mark_decode(value, out));

    store_scan_end(&scan);
    return found;
}

bool mirror_find(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out)
{
    const bool address = kind == DNS_MIRROR_ADDRESS;
    struct mark mark;

    if (!mark_find(txn, kind, address ? FEED_ALL : name, &mark)) {
        return false;
    }
    /* After a restart, hide a saved entry until a server confirms it or the wait for that times
     * out. Addresses are exempt: a reverse lookup that finds no entry goes to the recursors, and
     * clients would cache their negative response. */
    if (!address && mark.index == MARK_INDEX_FORGOTTEN &&
        store_has(txn, STORE_SETTING, WITHHOLD_KEY)) {
        return false;
    }
    if (address && !address_find(txn, name, &mark)) {
        mark = (struct mark){.name = SLICE_EMPTY};
    }
    *out = (struct dns_mirrored){.name = mark.name, .of_service = mark.of_service};
    return store_ok(txn); /* A failed read must not pass for an entry without records. */
}

/* --- transactions --- */

/* Begins a write transaction, and returns the next value of the local counter. */
static uint64_t write_begin(struct store *store, struct store_txn *txn)
{
    uint64_t term, applied;

    store_write_begin(store, txn);
    store_applied_get(txn, &term, &applied);
    store_index_set(txn, WRITTEN_KEY, applied + 1);
    store_applied_set(txn, 1, applied + 1);
    return applied + 1;
}

/* Ends a write transaction. Returns 0 or its first error. */
static int write_commit(struct store_txn *txn)
{
    const int rc = store_write_commit(txn);

    store_changes_free(txn);
    return rc;
}

static void remove_all(struct store_txn *txn, enum store_table table, struct slice prefix)
{
    struct store_visit visit;
    struct slice key, value;

    store_visit_begin(&visit, txn, table, prefix);
    while (store_visit_next(&visit, &key, &value)) {
        store_delete(txn, table, key);
    }
    store_visit_end(&visit);
}

struct response {
    struct store_txn txn;
    struct mirror_update update;
    /* A local counter that stands in for the Raft index when the records are written to the
     * mirror's catalog. */
    uint64_t applied;
    struct slice service; /* The service's name, or empty for other kinds of entry. */
    struct mirror_contents contents;
    /* The checks of one registration after registration_keep_checks has filtered them. */
    struct buffer scratch;
    struct buffer gone; /* Records to remove, as pairs of node name and ID. */
    /* Output buffer for ended sessions, which the catalog functions require. A mirror has no
     * sessions. */
    struct buffer ended;
    struct errmsg *err;
};

static struct response response_of(const struct mirror_update *update, struct errmsg *err)
{
    return (struct response){.update = *update,
                             .service =
                                 update->kind == DNS_MIRROR_SERVICE ? update->name : SLICE_EMPTY,
                             .err = err};
}

static void response_deinit(struct response *response)
{
    mirror_contents_deinit(&response->contents);
    buffer_deinit(&response->scratch);
    buffer_deinit(&response->gone);
    buffer_deinit(&response->ended);
}

/* Like catalog_deregister. */
static void response_deregister(struct response *response, struct slice node,
                                struct slice service_id, struct slice check_id)
{
    catalog_deregister(&response->txn, response->applied,
                       (struct session_stamp){.term = 1, .now_ms = 1}, node, service_id, check_id,
                       &response->ended);
}

/* --- nodes --- */

static struct slice node_key(char out[NODE_KEY_BYTES], struct slice node)
{
    const size_t size = sizeof(NODE_PREFIX) - 1;

    assert(node.size <= CATALOG_NAME_BYTES_MAX); /* Guaranteed by mirror_parse. */
    memcpy(out, NODE_PREFIX, size);
    slice_copy_lower(node, out + size);
    return slice_from(out, size + node.size);
}

/* Returns true if a more recent response, for another mirror entry, has already described the node.
 * The Raft indexes of different responses can be compared for this, because a service's index
 * advances with every change to its nodes. */
static bool node_is_newer(struct response *response, struct slice node)
{
    char key[NODE_KEY_BYTES];

    return response->update.source != MIRROR_FROM_POLL &&
           store_index_get(&response->txn, node_key(key, node)) > response->update.index;
}

static bool node_has_instances(struct store_txn *txn, struct slice node)
{
    struct catalog_scan scan;
    struct catalog_service service;

    catalog_services_begin(&scan, txn, node);
    const bool found = catalog_services_next(&scan, &service);

    catalog_scan_end(&scan);
    return found;
}

/* Returns true if a node entry resolves to the node. */
static bool node_has_entry(struct store_txn *txn, struct slice node)
{
    struct store_scan scan;
    enum dns_mirror_kind kind;
    struct slice name;
    struct mark mark;
    bool found = false;

    store_scan_begin(&scan, txn, STORE_SETTING, SLICE_LITERAL(MARK_PREFIX "n"));
    while (!found && mark_next(&scan, &kind, &name, &mark)) {
        found = slice_equal_nocase(mark.name, node);
    }
    store_scan_end(&scan);
    return found;
}

/* Removes a node, unless a mirrored service instance or node entry still needs it. */
static void node_release(struct response *response, struct slice node)
{
    char key[NODE_KEY_BYTES];

    if (!node_has_instances(&response->txn, node) && !node_has_entry(&response->txn, node)) {
        response_deregister(response, node, SLICE_EMPTY, SLICE_EMPTY);
        store_delete(&response->txn, STORE_INDEX, node_key(key, node));
    }
}

/* --- adding records --- */

/* Returns true if the registration is outdated because the instance has moved to another service.
 * An instance ID can be registered again under a different service name. The mirror fetches the two
 * services separately, so the newer response for the new name may already be stored. */
static bool instance_is_lost(struct response *response,
                             const struct catalog_registration *registration)
{
    struct store_txn *txn = &response->txn;
    char lower[MIRROR_NAME_BYTES_MAX];
    struct catalog_service service;
    struct mark mark;

    if (response->update.source == MIRROR_FROM_POLL ||
        !catalog_service_find(txn, registration->node.name, registration->service.id, &service) ||
        slice_equal_nocase(service.name, response->service) || service.name.size > sizeof(lower)) {
        return false;
    }
    return mark_find(txn, DNS_MIRROR_SERVICE, slice_copy_lower(service.name, lower), &mark) &&
           mark.index > response->update.index;
}

/* Filters the registration's checks. Keeps the node-level checks if `of_node` is true, and the
 * service checks if `of_service` is true. Also removes the free text from the checks. DNS does not
 * need that text, which can be far larger than the rest of a check. */
static void registration_keep_checks(struct response *response,
                                     struct catalog_registration *registration, bool of_node,
                                     bool of_service)
{
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;

    buffer_clear(&response->scratch);
    registration->check_count = 0;
    registration->checks = SLICE_EMPTY;
    while (catalog_registration_next_check(&it, &check)) {
        if (check.service_id.size == 0 ? of_node : of_service) {
            check.output = check.notes = check.definition = SLICE_EMPTY;
            /* The records of one node may spell its name in different cases. */
            if (slice_equal_nocase(check.node, registration->node.name)) {
                check.node = registration->node.name;
            }
            catalog_registration_add_check(registration, &response->scratch, &check);
        }
    }
}

/* Returns true if the response lists the checks of its nodes. The change feed omits them for a node
 * entry, because a lookup of a node does not need them. */
static bool response_has_checks(const struct response *response)
{
    return response->service.size > 0 || response->update.source == MIRROR_FROM_QUERY;
}

/* Returns false, with the reason in response->err, if the catalog refuses the record. */
static bool response_register(struct response *response, struct feed_record *record)
{
    struct store_txn *txn = &response->txn;
    struct catalog_registration *registration = &record->registration;
    const bool newer = node_is_newer(response, registration->node.name);
    char key[NODE_KEY_BYTES];
    struct errmsg err = {""};

    if (response->service.size > 0 ? instance_is_lost(response, registration) : newer) {
        return true;
    }
    /* Clear the node ID. With an ID, catalog_register would detect a renamed or replaced node and
     * remove its old records, including those that belong to other mirror entries. Those entries
     * are updated by their own responses. */
    registration->node.id = SLICE_EMPTY;
    registration->address_optional = true;
    registration->skip_node_update = newer;
    registration->has_service = response->service.size > 0;
    registration_keep_checks(response, registration, !newer, registration->has_service);
    if (!store_require_memory(txn, !response->scratch.failed)) {
        return true;
    }
    const int refusal =
        catalog_register(txn, response->applied, (struct session_stamp){.term = 1, .now_ms = 1},
                         registration, &response->ended, &err);

    /* A full store can cause a spurious refusal. It must be reported as full, so that the mirror
     * evicts other entries. */
    if (refusal != 0 && store_ok(txn)) {
        return errmsg_fail(response->err, "the response contains an invalid record: %s", err.text);
    }
    if (registration->has_service) {
        feed_record_store(txn, response->applied, record);
    }
    if (!newer && response_has_checks(response)) {
        store_index_set(txn, node_key(key, registration->node.name), response->update.index);
    }
    return true;
}

/* Registers the records. Sets `*first` to the name of the first node in the response. Returns false
 * if the catalog refuses one. */
static bool response_register_all(struct response *response, struct slice *first)
{
    struct reader it = reader_from(response->update.records);
    struct feed_record record;

    while (store_ok(&response->txn) && feed_record_next(&it, &record)) {
        if (first->size == 0) {
            *first = record.registration.node.name;
        }
        /* The response for a node entry may also list the node's services. Skip them, because each
         * service is stored by its own mirror entry. */
        if (response->service.size == 0 && record.registration.has_service) {
            continue;
        }
        if (!response_register(response, &record)) {
            return false;
        }
    }
    return true;
}

/* --- removing records --- */

/* Adds a stored instance to response->gone, unless the response has it. */
static void response_note_gone(struct response *response, const struct catalog_service *service)
{
    if (!mirror_ids_contain(&response->contents.instances, service->node, service->id)) {
        buffer_put_string(&response->gone, service->node);
        buffer_put_string(&response->gone, service->id);
    }
}

/* Finds the instances that a partial response removes. One that has moved to another service may
 * already be stored under that name, and then stays. */
static void response_find_removed(struct response *response)
{
    struct reader it = reader_from(response->update.removed);
    struct feed_record removed;
    struct catalog_service service;

    while (feed_record_next(&it, &removed)) {
        if (catalog_service_find(&response->txn, removed.registration.node.name,
                                 removed.registration.service.id, &service) &&
            slice_equal_nocase(service.name, response->service)) {
            response_note_gone(response, &service);
        }
    }
}

/* Finds the stored instances that are missing from a complete response. */
static void response_find_missing(struct response *response)
{
    struct catalog_scan scan;
    struct catalog_service service;

    catalog_instances_begin(&scan, &response->txn, response->service);
    while (catalog_instances_next(&scan, &service, NULL)) {
        response_note_gone(response, &service);
    }
    catalog_scan_end(&scan);
}

static void response_remove_instances(struct response *response)
{
    struct store_txn *txn = &response->txn;

    if (response->update.partial) {
        response_find_removed(response);
    } else {
        response_find_missing(response);
    }
    struct reader it = reader_from(store_bytes(txn, &response->gone));

    while (store_ok(txn) && !reader_done(&it)) {
        const struct slice node = reader_string(&it);
        const struct slice id = reader_string(&it);

        assert(!it.failed); /* response_note_gone encoded these bytes. */
        response_deregister(response, node, id, SLICE_EMPTY);
        feed_record_forget(txn, node, id);
        node_release(response, node);
    }
    buffer_clear(&response->gone);
}

/* Finds the node's stored checks that no longer exist, and adds them to response->gone. A check
 * counts as removed if the response lacks it although it would have listed it. That covers the
 * checks of the response's instances, and the node-level checks unless a newer response has
 * described the node. */
static void response_find_checks(struct response *response, struct slice node)
{
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_check check;
    const bool newer = node_is_newer(response, node);

    catalog_checks_begin(&scan, &response->txn, node);
    while (catalog_checks_next(&scan, &check)) {
        /* Decide whether this response is authoritative for the check. For a service check, use the
         * service name stored for its instance, because the instance may have moved to another
         * service after this response was made. */
        const bool listed =
            check.service_id.size == 0
                ? !newer
                : mirror_ids_contain(&response->contents.instances, node, check.service_id) &&
                      catalog_service_find(&response->txn, node, check.service_id, &service) &&
                      slice_equal_nocase(service.name, response->service);

        if (listed && !mirror_ids_contain(&response->contents.checks, node, check.id)) {
            buffer_put_string(&response->gone, node);
            buffer_put_string(&response->gone, check.id);
        }
    }
    catalog_scan_end(&scan);
}

static void response_remove_checks(struct response *response)
{
    struct store_txn *txn = &response->txn;
    struct reader it = reader_from(response->update.records);
    struct feed_record record;
    struct slice node = SLICE_EMPTY;

    while (store_ok(txn) && feed_record_next(&it, &record)) {
        /* Repeats of a node name are adjacent, so this visits each node once. */
        if (!slice_equal(record.registration.node.name, node)) {
            node = record.registration.node.name;
            response_find_checks(response, node);
        }
    }
    it = reader_from(store_bytes(txn, &response->gone));
    while (store_ok(txn) && !reader_done(&it)) {
        const struct slice of_node = reader_string(&it);
        const struct slice id = reader_string(&it);

        assert(!it.failed);
        response_deregister(response, of_node, SLICE_EMPTY, id);
    }
    buffer_clear(&response->gone);
}

/* --- applying a response --- */

/* Writes an address in the form that reverse lookups use. An IPv4-mapped IPv6 address becomes IPv4.
 * Returns false if `text` is not an IP address. */
static bool address_normalize(struct slice text, char out[INET6_ADDRSTRLEN])
{
    struct in6_addr ip;
    const size_t size = address_parse_ip(text, ip.s6_addr);

    if (size == sizeof(ip) && IN6_IS_ADDR_V4MAPPED(&ip)) {
        return inet_ntop(AF_INET, &ip.s6_addr[12], out, INET6_ADDRSTRLEN) != NULL;
    }
    return size > 0 &&
           inet_ntop(size == sizeof(ip) ? AF_INET6 : AF_INET, &ip, out, INET6_ADDRSTRLEN) != NULL;
}

/* Stores or deletes the reverse lookup for one node or service. */
static void response_set_address(struct response *response,
                                 const struct catalog_registration *registration, bool present)
{
    const bool of_service = registration->has_service;
    const struct mark mark = {.exists = true,
                              .of_service = of_service,
                              .name = of_service ? registration->service.name
                                                 : registration->node.name};
    struct buffer *key = &response->scratch;
    char address[INET6_ADDRSTRLEN], prefix[MARK_KEY_BYTES];
    struct catalog_key owner;

    if (!address_normalize(of_service ? registration->service.address : registration->node.address,
                           address) ||
        !catalog_key_begin(&owner, registration->node.name) ||
        (of_service && !catalog_key_add(&owner, registration->service.id))) {
        return;
    }
    buffer_clear(key);
    buffer_append_slice(key, address_prefix(prefix, slice_from_text(address)));
    buffer_put_u8(key, of_service);
    buffer_append_slice(key, catalog_key_slice(&owner));
    if (present) {
        mark_put_at(&response->txn, store_bytes(&response->txn, key), &mark);
    } else {
        store_delete(&response->txn, STORE_SETTING, store_bytes(&response->txn, key));
    }
}

static void response_apply_addresses(struct response *response)
{
    struct reader removed = reader_from(response->update.removed);
    struct reader added = reader_from(response->update.records);
    struct feed_record record;

    if (!response->update.partial) {
        remove_all(&response->txn, STORE_SETTING, SLICE_LITERAL(ADDRESS_PREFIX));
    }
    while (feed_record_next(&removed, &record)) {
        response_set_address(response, &record.registration, false);
    }
    while (store_ok(&response->txn) && feed_record_next(&added, &record)) {
        response_set_address(response, &record.registration, true);
    }
}

/* Updates the store to match the response. Fills in `mark`, the record that says that the entry has
 * been fetched. Returns false if the catalog refuses a record. */
static bool response_apply(struct response *response, struct mark *mark)
{
    struct store_txn *txn = &response->txn;
    const enum dns_mirror_kind kind = response->update.kind;
    const struct slice name = response->update.name;
    struct mark before;
    char old_node[CATALOG_NAME_BYTES_MAX];
    size_t old_size = 0;
    struct slice first = SLICE_EMPTY;

    /* Copy the name, because the first write invalidates slices read from the store. */
    if (mark_find(txn, kind, name, &before) && before.name.size > 0 &&
        before.name.size <= sizeof(old_node)) {
        old_size = before.name.size;
        memcpy(old_node, before.name.data, old_size);
    }
    if (kind == DNS_MIRROR_ADDRESS) {
        mark->exists = true;
        response_apply_addresses(response);
        return true;
    }
    if (!response_register_all(response, &first)) {
        return false;
    }
    mark->exists = first.size > 0;
    if (response_has_checks(response)) {
        response_remove_checks(response);
    }
    if (kind == DNS_MIRROR_SERVICE) {
        response_remove_instances(response);
        mark->exists = mark->exists || catalog_service_has_instances(txn, name);
        return true;
    }
    mark->name = first;
    if (old_size > 0 && !slice_equal_nocase(first, slice_from(old_node, old_size))) {
        /* This node entry, whose name may be an ID prefix, used to resolve to another node. Update
         * the entry first, and then remove that node unless something else needs it. */
        mark_put(txn, kind, name, mark);
        node_release(response, slice_from(old_node, old_size));
    }
    return true;
}

/* Fills in the mark of a prepared query, which contains its whole result. Returns false if that is
 * invalid. */
static bool result_mark(struct slice records, struct mark *mark, struct errmsg *err)
{
    struct query_result result;

    if (!query_result_valid(records)) {
        return errmsg_fail(err, "the response is not a valid query result");
    }
    mark->name = records;
    /* A template matches names that clients invent, and those must not displace real entries. */
    mark->exists = query_result_decode(records, &result) && !result.failed &&
                   (!result.templated || result.instances.size > 0);
    return true;
}

/* Writes a response and its mark in one transaction. The result is as for mirror_store_put. */
static int response_write(struct response *response, struct store *store, struct mark *mark)
{
    const struct mirror_update *update = &response->update;
    struct store_txn *txn = &response->txn;

    response->applied = write_begin(store, txn);
    if (!store_ok(txn)) {
        return write_commit(txn);
    }
    const bool valid = mirror_kind_is_result(update->kind)
                           ? result_mark(update->records, mark, response->err)
                           : response_apply(response, mark);

    if (!valid) {
        store_write_abort(txn);
        return MIRROR_EINVAL;
    }
    mark_put(txn, update->kind, update->name, mark);
    return write_commit(txn);
}

int mirror_store_put(struct store *store, const struct mirror_update *update, bool *exists,
                     struct errmsg *err)
{
    struct response response = response_of(update, err);
    struct mark mark = {.index = update->index, .name = SLICE_EMPTY};
    int rc = 0;

    if (!mirror_kind_is_result(update->kind)) {
        rc = mirror_parse(update, response.service, &response.contents, err);
    }
    if (rc == 0) {
        rc = response_write(&response, store, &mark);
    }
    response_deinit(&response);
    *exists = mark.exists;
    return rc;
}

int mirror_store_drop(struct store *store, enum dns_mirror_kind kind, struct slice name)
{
    /* The entry is removed by applying an empty response. */
    struct response response = response_of(
        &(struct mirror_update){.kind = kind, .name = name, .source = MIRROR_FROM_POLL}, NULL);
    char key[MARK_KEY_BYTES];
    struct mark mark = {.name = SLICE_EMPTY};

    response.applied = write_begin(store, &response.txn);
    if (!mirror_kind_is_result(kind)) {
        (void)response_apply(&response, &mark); /* It has no record that could be refused. */
    }
    store_delete(&response.txn, STORE_SETTING, mark_key(key, kind, name));
    response_deinit(&response);
    return write_commit(&response.txn);
}

int mirror_store_forget_indexes(struct store *store)
{
    struct store_txn txn;
    struct store_visit visit;
    struct slice key, value;
    struct mark mark;

    write_begin(store, &txn);
    remove_all(&txn, STORE_INDEX, SLICE_LITERAL(NODE_PREFIX));
    store_visit_begin(&visit, &txn, STORE_SETTING, SLICE_LITERAL(MARK_PREFIX));
    while (store_visit_next(&visit, &key, &value) &&
           store_require(&txn, mark_decode(value, &mark))) {
        mark.index = MARK_INDEX_FORGOTTEN;
        mark_put_at(&txn, key, &mark);
    }
    store_visit_end(&visit);
    return write_commit(&txn);
}

bool mirror_store_is_obsolete(struct store *store)
{
    struct store_txn txn;
    uint64_t term, applied;

    store_read_begin(store, &txn);
    store_applied_get(&txn, &term, &applied);
    const bool obsolete = store_index_get(&txn, WRITTEN_KEY) != applied;

    return store_read_end(&txn) == STORE_OK && obsolete;
}

int mirror_store_withhold(struct store *store, bool withhold)
{
    struct store_txn txn;

    write_begin(store, &txn);
    if (withhold) {
        store_put(&txn, STORE_SETTING, WITHHOLD_KEY, SLICE_LITERAL("1"));
    } else {
        store_delete(&txn, STORE_SETTING, WITHHOLD_KEY);
    }
    return write_commit(&txn);
}

int mirror_stamp_put(struct store *store, uint64_t wall_ms)
{
    struct store_txn txn;
    struct buffer value = {0};

    write_begin(store, &txn);
    buffer_put_u64(&value, wall_ms);
    store_put_buffer(&txn, STORE_SETTING, STAMP_KEY, &value);
    return write_commit(&txn);
}

int mirror_stamp_get(struct store *store, uint64_t *wall_ms)
{
    struct store_txn txn;
    struct slice value;

    *wall_ms = 0;
    store_read_begin(store, &txn);
    if (store_find(&txn, STORE_SETTING, STAMP_KEY, &value)) {
        struct reader reader = reader_from(value);

        *wall_ms = reader_u64(&reader);
    }
    return store_read_end(&txn);
}

int mirror_store_each(struct store *store,
                      void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name,
                                    uint64_t index, bool exists),
                      void *context)
{
    struct store_txn txn;
    struct store_scan scan;
    enum dns_mirror_kind kind;
    struct slice name;
    struct mark mark;

    store_read_begin(store, &txn);
    store_scan_begin(&scan, &txn, STORE_SETTING, SLICE_LITERAL(MARK_PREFIX));
    while (mark_next(&scan, &kind, &name, &mark)) {
        visit(context, kind, name, mark.index, mark.exists);
    }
    store_scan_end(&scan);
    return store_read_end(&txn);
}
