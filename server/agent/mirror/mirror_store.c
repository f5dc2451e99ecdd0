/* Writes the servers' responses to the store of a client agent's DNS mirror. It uses the same
 * catalog functions as the servers' state machine. */

#include <arpa/inet.h>
#include <assert.h>
#include <string.h>

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/query_result.h"
#include "server/agent/mirror/mirror_parse.h"
#include "server/agent/mirror/mirror_store.h"
#include "server/state/commands/catalog_register.h"

/* Each fetched entry has a record in STORE_SETTING, called its mark. The record's key is this
 * prefix, a letter for the entry's kind, and the entry's name. Version 0.9.0 has another prefix. It
 * would ignore the instances' views, so it must find no entry after a downgrade. */
#define MARK_PREFIX "entry "
static const char mark_kinds[DNS_MIRROR_KINDS] = {'s', 'n', 'a', 'q', 'f'};

/* Each node and service with an address has a reverse lookup record in STORE_SETTING, whose value
 * is an encoded struct mark. The key is this prefix, the address, a NUL, a byte that sorts nodes
 * before services, and the record's key in the catalog. The first record of an address counts. */
#define ADDRESS_PREFIX "address "

enum { MARK_KEY_BYTES = sizeof(MARK_PREFIX) + MIRROR_NAME_BYTES_MAX };

/* Key prefix of per-node records in STORE_INDEX. Each holds the Raft index of the newest response
 * that described the node and its node-level checks. Two services on one node are fetched
 * separately, and the older response may arrive last. The record keeps that response from
 * overwriting newer data about the node. */
#define NODE_PREFIX "mirror."

enum { NODE_KEY_BYTES = sizeof(NODE_PREFIX) + CATALOG_NAME_BYTES_MAX };

/* This key exists in STORE_SETTING while the entries loaded from disk are hidden from DNS. */
#define WITHHOLD_KEY SLICE_LITERAL("withhold")

/* The key in STORE_SETTING of the time from mirror_stamp_put, a u64. */
#define STAMP_KEY SLICE_LITERAL("stamp")

/* This record in STORE_INDEX repeats the store's applied index, unless 0.9.0 has written last. */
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

static int mark_get(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                    struct mark *out)
{
    char key[MARK_KEY_BYTES];
    struct slice value;
    const int rc = name.size > MIRROR_NAME_BYTES_MAX
                       ? STORE_ENOTFOUND
                       : store_get(txn, STORE_SETTING, mark_key(key, kind, name), &value);

    return rc == 0 && !mark_decode(value, out) ? STORE_ECORRUPT : rc;
}

static int mark_put_at(struct store_txn *txn, struct slice key, const struct mark *mark)
{
    struct buffer value = {0};

    buffer_put_u64(&value, mark->index);
    buffer_put_u8(&value, mark->exists);
    buffer_put_u8(&value, mark->of_service);
    buffer_put_string(&value, mark->name);
    return store_put_buffer(txn, STORE_SETTING, key, &value);
}

static int mark_put(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                    const struct mark *mark)
{
    char key[MARK_KEY_BYTES];

    return mark_put_at(txn, mark_key(key, kind, name), mark);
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

    if (store_scan_begin(&scan, txn, STORE_SETTING, address_prefix(prefix, address)) != 0) {
        return false;
    }
    const bool found = store_scan_next(&scan, &key, &value) == 0 && mark_decode(value, out);

    store_scan_end(&scan);
    return found;
}

bool mirror_find(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out)
{
    const bool address = kind == DNS_MIRROR_ADDRESS;
    struct slice value;
    struct mark mark;

    if (mark_get(txn, kind, address ? FEED_ALL : name, &mark) != 0) {
        return false;
    }
    /* After a restart, hide a saved entry until a server confirms it or the wait for that times
     * out. Addresses are exempt: a reverse lookup that finds no entry goes to the recursors, and
     * clients would cache their negative response. */
    if (!address && mark.index == MARK_INDEX_FORGOTTEN &&
        store_get(txn, STORE_SETTING, WITHHOLD_KEY, &value) == 0) {
        return false;
    }
    if (address && !address_find(txn, name, &mark)) {
        mark = (struct mark){.name = SLICE_EMPTY};
    }
    *out = (struct dns_mirrored){.name = mark.name, .of_service = mark.of_service};
    return true;
}

/* Calls `visit` for each mark whose key starts with `prefix`. The callback must not write to the
 * store. */
static int marks_visit(struct store_txn *txn, struct slice prefix,
                       void (*visit)(void *context, enum dns_mirror_kind kind,
                                     const struct mark *mark, struct slice name),
                       void *context)
{
    const size_t head = sizeof(MARK_PREFIX) - 1;
    struct store_scan scan;
    struct slice key, value;
    struct mark mark;
    int rc = store_scan_begin(&scan, txn, STORE_SETTING, prefix);

    if (rc != 0) {
        return rc;
    }
    while ((rc = store_scan_next(&scan, &key, &value)) == 0) {
        const char *letter =
            key.size > head ? memchr(mark_kinds, key.data[head], DNS_MIRROR_KINDS) : NULL;

        if (letter == NULL || !mark_decode(value, &mark)) {
            rc = STORE_ECORRUPT;
            break;
        }
        visit(context, (enum dns_mirror_kind)(letter - mark_kinds), &mark,
              slice_from(key.data + head + 1, key.size - head - 1));
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* --- the transaction of a response --- */

struct response {
    struct store_txn txn;
    struct mirror_update update;
    /* A local counter that stands in for the Raft index when the records are written to the
     * mirror's catalog. */
    uint64_t applied;
    struct slice service; /* The service's name, or empty for other kinds of entry. */
    struct mirror_contents contents;
    /* Holds the checks of one registration after registration_keep_checks has filtered them. */
    struct buffer scratch;
    struct buffer gone; /* Records to remove, as pairs of node name and ID. */
    /* Output buffer for ended sessions, which the catalog functions require. A mirror has no
     * sessions. */
    struct buffer ended;
    struct errmsg *err;
};

static int response_begin(struct response *response, struct store *store)
{
    uint64_t term, applied;
    int rc = mirror_parse(&response->update, response->service, &response->contents, response->err);

    if (rc != 0) {
        return rc;
    }
    rc = store_write_begin(store, &response->txn);
    if (rc != 0) {
        return rc;
    }
    rc = store_applied_get(&response->txn, &term, &applied);
    response->applied = applied + 1;
    if (rc == 0) {
        rc = store_index_set(&response->txn, WRITTEN_KEY, response->applied);
    }
    return rc == 0 ? store_applied_set(&response->txn, 1, response->applied) : rc;
}

/* Commits the transaction if `rc` is 0 and aborts it otherwise, and frees the buffers. */
static int response_end(struct response *response, int rc)
{
    if (response->txn.mdb_txn != NULL) {
        if (rc == 0) {
            rc = store_write_commit(&response->txn);
            store_changes_free(&response->txn);
        } else {
            store_write_abort(&response->txn);
        }
    }
    mirror_contents_deinit(&response->contents);
    buffer_deinit(&response->scratch);
    buffer_deinit(&response->gone);
    buffer_deinit(&response->ended);
    return rc;
}

static int remove_one(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    const enum store_table *table = context;

    (void)value;
    return store_delete(txn, *table, key);
}

static int remove_all(struct store_txn *txn, enum store_table table, struct slice prefix)
{
    return store_visit(txn, table, prefix, remove_one, &table);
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

/* Sets `*newer` if a more recent response, for another mirror entry, has already described the
 * node. The Raft indexes of different responses can be compared for this, because a service's index
 * advances with every change to its nodes. */
static int node_is_newer(struct response *response, struct slice node, bool *newer)
{
    char key[NODE_KEY_BYTES];
    uint64_t index;
    const int rc = store_index_get(&response->txn, node_key(key, node), &index);

    *newer = response->update.source != MIRROR_FROM_POLL && index > response->update.index;
    return rc;
}

struct holder {
    struct slice node;
    bool held;
};

static void mark_holds_node(void *context, enum dns_mirror_kind kind, const struct mark *mark,
                            struct slice name)
{
    struct holder *holder = context;

    (void)name;
    assert(kind == DNS_MIRROR_NODE);
    holder->held = holder->held || slice_equal_nocase(mark->name, holder->node);
}

/* Removes a node, unless a mirrored service instance or node entry still needs it. */
static int node_release(struct response *response, struct slice node)
{
    struct holder holder = {.node = node};
    struct catalog_scan scan;
    struct catalog_service service;
    char key[NODE_KEY_BYTES];
    int rc = catalog_services_begin(&scan, &response->txn, node);

    if (rc != 0) {
        return rc;
    }
    rc = catalog_services_next(&scan, &service);
    catalog_scan_end(&scan);
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = marks_visit(&response->txn, SLICE_LITERAL(MARK_PREFIX "n"), mark_holds_node, &holder);
    if (rc != 0 || holder.held) {
        return rc;
    }
    rc = catalog_deregister(&response->txn, response->applied,
                            (struct session_stamp){.term = 1, .now_ms = 1}, node, SLICE_EMPTY,
                            SLICE_EMPTY, &response->ended);
    if (rc == 0) {
        rc = store_delete(&response->txn, STORE_INDEX, node_key(key, node));
    }
    return store_ignore_missing(rc);
}

/* --- adding records --- */

/* Sets `*lost` if the registration is outdated because the instance has moved to another service.
 * An instance ID can be registered again under a different service name. The mirror fetches the two
 * services separately, so the newer response for the new name may already be stored. */
static int instance_is_lost(struct response *response,
                            const struct catalog_registration *registration, bool *lost)
{
    char lower[MIRROR_NAME_BYTES_MAX];
    struct catalog_service service;
    struct mark mark;
    int rc = catalog_service_get(&response->txn, registration->node.name, registration->service.id,
                                 &service);

    *lost = false;
    if (rc != 0 || slice_equal_nocase(service.name, response->service) ||
        service.name.size > sizeof(lower)) {
        return store_ignore_missing(rc);
    }
    rc = mark_get(&response->txn, DNS_MIRROR_SERVICE, slice_copy_lower(service.name, lower), &mark);
    *lost = rc == 0 && response->update.source != MIRROR_FROM_POLL &&
            mark.index > response->update.index;
    return store_ignore_missing(rc);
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

static int response_register(struct response *response, struct feed_record *record)
{
    struct catalog_registration *registration = &record->registration;
    char key[NODE_KEY_BYTES];
    struct errmsg err = {""};
    bool newer;
    bool lost = false;
    int rc = node_is_newer(response, registration->node.name, &newer);

    if (rc == 0 && response->service.size > 0) {
        rc = instance_is_lost(response, registration, &lost);
    }
    if (rc != 0 || lost || (newer && response->service.size == 0)) {
        return rc;
    }
    /* Clear the node ID. With an ID, catalog_register would detect a renamed or replaced node and
     * remove its old records, including those that belong to other mirror entries. Those entries
     * are updated by their own responses. */
    registration->node.id = SLICE_EMPTY;
    registration->address_optional = true;
    registration->skip_node_update = newer;
    registration->has_service = response->service.size > 0;
    registration_keep_checks(response, registration, !newer, registration->has_service);
    if (response->scratch.failed) {
        return STORE_ENOMEM;
    }
    rc = catalog_register(&response->txn, response->applied,
                          (struct session_stamp){.term = 1, .now_ms = 1}, registration,
                          &response->ended, &err);
    if (rc == CATALOG_EINVAL) {
        return errmsg_set(response->err, MIRROR_EINVAL,
                          "the response contains an invalid record: %s", err.text);
    }
    if (rc == 0 && registration->has_service) {
        rc = feed_record_store(&response->txn, response->applied, record);
    }
    return rc != 0 || newer || !response_has_checks(response)
               ? rc
               : store_index_set(&response->txn, node_key(key, registration->node.name),
                                 response->update.index);
}

/* Registers the records. Sets `*first` to the name of the first node in the response. */
static int response_register_all(struct response *response, struct slice *first)
{
    struct reader it = reader_from(response->update.records);
    struct feed_record record;
    int rc = 0;

    while (rc == 0 && feed_record_next(&it, &record)) {
        if (first->size == 0) {
            *first = record.registration.node.name;
        }
        /* The response for a node entry may also list the node's services. Skip them, because each
         * service is stored by its own mirror entry. */
        if (response->service.size > 0 || !record.registration.has_service) {
            rc = response_register(response, &record);
        }
    }
    return rc;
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
static int response_find_removed(struct response *response)
{
    struct reader it = reader_from(response->update.removed);
    struct feed_record removed;
    struct catalog_service service;

    while (feed_record_next(&it, &removed)) {
        const int rc = catalog_service_get(&response->txn, removed.registration.node.name,
                                           removed.registration.service.id, &service);

        if (rc == 0 && slice_equal_nocase(service.name, response->service)) {
            response_note_gone(response, &service);
        } else if (rc != 0 && rc != STORE_ENOTFOUND) {
            return rc;
        }
    }
    return 0;
}

/* Finds the stored instances that are missing from a complete response. */
static int response_find_missing(struct response *response)
{
    struct catalog_scan scan;
    struct catalog_service service;
    int rc = catalog_instances_begin(&scan, &response->txn, response->service);

    if (rc != 0) {
        return rc;
    }
    while ((rc = catalog_instances_next(&scan, &service, NULL)) == 0) {
        response_note_gone(response, &service);
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

static int response_remove_instances(struct response *response)
{
    int rc = response->update.partial ? response_find_removed(response)
                                      : response_find_missing(response);

    rc = rc == 0 && response->gone.failed ? STORE_ENOMEM : rc;
    struct reader it = reader_from(buffer_slice(&response->gone));

    while (rc == 0 && !reader_done(&it)) {
        const struct slice node = reader_string(&it);
        const struct slice id = reader_string(&it);

        assert(!it.failed); /* response_note_gone encoded these bytes. */
        rc = catalog_deregister(&response->txn, response->applied,
                                (struct session_stamp){.term = 1, .now_ms = 1}, node, id,
                                SLICE_EMPTY, &response->ended);
        if (rc == 0) {
            rc = feed_record_forget(&response->txn, node, id);
        }
        if (rc == 0) {
            rc = node_release(response, node);
        }
    }
    buffer_clear(&response->gone);
    return rc;
}

/* Finds the node's stored checks that no longer exist, and adds them to response->gone. A check
 * counts as removed if the response lacks it although it would have listed it. That covers the
 * checks of the response's instances, and the node-level checks unless a newer response has
 * described the node. */
static int response_find_checks(struct response *response, struct slice node)
{
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_check check;
    bool newer;
    int rc = node_is_newer(response, node, &newer);

    if (rc == 0) {
        rc = catalog_checks_begin(&scan, &response->txn, node);
    }
    if (rc != 0) {
        return rc;
    }
    while ((rc = catalog_checks_next(&scan, &check)) == 0) {
        /* Decide whether this response is authoritative for the check. For a service check, use the
         * service name stored for its instance, because the instance may have moved to another
         * service after this response was made. */
        const bool listed =
            check.service_id.size == 0
                ? !newer
                : mirror_ids_contain(&response->contents.instances, node, check.service_id) &&
                      catalog_service_get(&response->txn, node, check.service_id, &service) == 0 &&
                      slice_equal_nocase(service.name, response->service);

        if (listed && !mirror_ids_contain(&response->contents.checks, node, check.id)) {
            buffer_put_string(&response->gone, node);
            buffer_put_string(&response->gone, check.id);
        }
    }
    catalog_scan_end(&scan);
    return rc != STORE_ENOTFOUND ? rc : response->gone.failed ? STORE_ENOMEM : 0;
}

static int response_remove_checks(struct response *response)
{
    struct reader it = reader_from(response->update.records);
    struct feed_record record;
    struct slice node = SLICE_EMPTY;
    int rc = 0;

    while (rc == 0 && feed_record_next(&it, &record)) {
        /* Repeats of a node name are adjacent, so this visits each node once. */
        if (!slice_equal(record.registration.node.name, node)) {
            node = record.registration.node.name;
            rc = response_find_checks(response, node);
        }
    }
    it = reader_from(buffer_slice(&response->gone));
    while (rc == 0 && !reader_done(&it)) {
        const struct slice of_node = reader_string(&it);
        const struct slice id = reader_string(&it);

        assert(!it.failed);
        rc = catalog_deregister(&response->txn, response->applied,
                                (struct session_stamp){.term = 1, .now_ms = 1}, of_node,
                                SLICE_EMPTY, id, &response->ended);
    }
    buffer_clear(&response->gone);
    return rc;
}

/* --- applying a response --- */

/* Writes an address in the form that reverse lookups use. An IPv4-mapped IPv6 address becomes IPv4.
 * Returns false if `text` is not an IP address. */
static bool address_normalize(struct slice text, char out[INET6_ADDRSTRLEN])
{
    char copy[INET6_ADDRSTRLEN];
    struct in_addr v4;
    struct in6_addr v6;

    if (!slice_copy_text(text, copy, sizeof(copy))) {
        return false;
    }
    if (inet_pton(AF_INET, copy, &v4) == 1) {
        return inet_ntop(AF_INET, &v4, out, INET6_ADDRSTRLEN) != NULL;
    }
    if (inet_pton(AF_INET6, copy, &v6) != 1) {
        return false;
    }
    return IN6_IS_ADDR_V4MAPPED(&v6)
               ? inet_ntop(AF_INET, &v6.s6_addr[12], out, INET6_ADDRSTRLEN) != NULL
               : inet_ntop(AF_INET6, &v6, out, INET6_ADDRSTRLEN) != NULL;
}

/* Stores or deletes the reverse lookup for one node or service. */
static int response_set_address(struct response *response,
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
        return 0;
    }
    buffer_clear(key);
    buffer_append_slice(key, address_prefix(prefix, slice_from_text(address)));
    buffer_put_u8(key, of_service);
    buffer_append_slice(key, catalog_key_slice(&owner));
    if (key->failed) {
        return STORE_ENOMEM;
    }
    const int rc = present ? mark_put_at(&response->txn, buffer_slice(key), &mark)
                           : store_delete(&response->txn, STORE_SETTING, buffer_slice(key));

    return store_ignore_missing(rc);
}

static int response_apply_addresses(struct response *response)
{
    struct reader removed = reader_from(response->update.removed);
    struct reader added = reader_from(response->update.records);
    struct feed_record record;
    int rc = response->update.partial
                 ? 0
                 : remove_all(&response->txn, STORE_SETTING, SLICE_LITERAL(ADDRESS_PREFIX));

    while (rc == 0 && feed_record_next(&removed, &record)) {
        rc = response_set_address(response, &record.registration, false);
    }
    while (rc == 0 && feed_record_next(&added, &record)) {
        rc = response_set_address(response, &record.registration, true);
    }
    return rc;
}

/* Updates the store to match the response. Fills in `mark`, the record that says that the entry has
 * been fetched. */
static int response_apply(struct response *response, struct mark *mark)
{
    const enum dns_mirror_kind kind = response->update.kind;
    const struct slice name = response->update.name;
    struct mark before = {0};
    char old_node[CATALOG_NAME_BYTES_MAX];
    struct slice first = SLICE_EMPTY;
    int rc = mark_get(&response->txn, kind, name, &before);

    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    /* Copy the name, because the first write invalidates slices read from the store. */
    const size_t old_size = before.name.size <= sizeof(old_node) ? before.name.size : 0;

    memcpy(old_node, old_size == 0 ? "" : before.name.data, old_size);
    if (kind == DNS_MIRROR_ADDRESS) {
        mark->exists = true;
        return response_apply_addresses(response);
    }
    rc = response_register_all(response, &first);
    mark->exists = first.size > 0;
    if (rc == 0 && response_has_checks(response)) {
        rc = response_remove_checks(response);
    }
    if (rc == 0 && kind == DNS_MIRROR_SERVICE) {
        rc = response_remove_instances(response);
        mark->exists = mark->exists || catalog_service_exists(&response->txn, name) == 0;
        return rc;
    }
    mark->name = first;
    if (rc == 0 && old_size > 0 && !slice_equal_nocase(first, slice_from(old_node, old_size))) {
        /* This node entry, whose name may be an ID prefix, used to resolve to another node. Update
         * the entry first, and then remove that node unless something else needs it. */
        rc = mark_put(&response->txn, kind, name, mark);
        rc = rc == 0 ? node_release(response, slice_from(old_node, old_size)) : rc;
    }
    return rc;
}

/* Fills in the mark of a prepared query, which holds its whole result. */
static int result_mark(struct slice records, struct mark *mark, struct errmsg *err)
{
    struct query_result result;

    if (!query_result_valid(records)) {
        return errmsg_set(err, MIRROR_EINVAL, "the response is not a valid query result");
    }
    mark->name = records;
    /* A template matches names that clients invent, and those must not displace real entries. */
    mark->exists = query_result_decode(records, &result) && !result.failed &&
                   (!result.templated || result.instances.size > 0);
    return 0;
}

static struct response response_of(const struct mirror_update *update, struct errmsg *err)
{
    return (struct response){.update = *update,
                             .service =
                                 update->kind == DNS_MIRROR_SERVICE ? update->name : SLICE_EMPTY,
                             .err = err};
}

int mirror_store_put(struct store *store, const struct mirror_update *update, bool *exists,
                     struct errmsg *err)
{
    const bool is_result = mirror_holds_result(update->kind);
    struct response response = is_result ? (struct response){0} : response_of(update, err);
    struct mark mark = {.index = update->index, .name = SLICE_EMPTY};
    int rc = response_begin(&response, store);

    if (rc == 0) {
        rc =
            is_result ? result_mark(update->records, &mark, err) : response_apply(&response, &mark);
    }
    if (rc == 0) {
        rc = mark_put(&response.txn, update->kind, update->name, &mark);
    }
    *exists = mark.exists;
    return response_end(&response, rc);
}

int mirror_store_drop(struct store *store, enum dns_mirror_kind kind, struct slice name)
{
    /* The entry is removed by applying an empty response. */
    struct response response = response_of(
        &(struct mirror_update){.kind = kind, .name = name, .source = MIRROR_FROM_POLL}, NULL);
    char key[MARK_KEY_BYTES];
    struct mark mark = {.name = SLICE_EMPTY};
    int rc = response_begin(&response, store);

    if (rc == 0 && !mirror_holds_result(kind)) {
        rc = response_apply(&response, &mark);
    }
    if (rc == 0) {
        rc = store_delete(&response.txn, STORE_SETTING, mark_key(key, kind, name));
    }
    return response_end(&response, store_ignore_missing(rc));
}

static int mark_forget_index(struct store_txn *txn, struct slice key, struct slice value,
                             void *context)
{
    struct mark mark;

    (void)context;
    if (!mark_decode(value, &mark)) {
        return STORE_ECORRUPT;
    }
    mark.index = MARK_INDEX_FORGOTTEN;
    return mark_put_at(txn, key, &mark);
}

int mirror_store_forget_indexes(struct store *store)
{
    struct response response = {0};
    int rc = response_begin(&response, store);

    if (rc == 0) {
        rc = remove_all(&response.txn, STORE_INDEX, SLICE_LITERAL(NODE_PREFIX));
    }
    if (rc == 0) {
        rc = store_visit(&response.txn, STORE_SETTING, SLICE_LITERAL(MARK_PREFIX),
                         mark_forget_index, NULL);
    }
    return response_end(&response, rc);
}

int mirror_store_upgrade(struct store *store)
{
    struct response response = {0};
    uint64_t term, applied, written;
    int rc = store_write_begin(store, &response.txn);

    if (rc != 0 || (rc = store_applied_get(&response.txn, &term, &applied)) != 0 ||
        (rc = store_index_get(&response.txn, WRITTEN_KEY, &written)) != 0 || written == applied) {
        return response_end(&response, rc);
    }
    rc = feed_legacy_convert_mirror(&response.txn, applied, SLICE_LITERAL(MARK_PREFIX));
    if (rc == 0) {
        rc = store_index_set(&response.txn, WRITTEN_KEY, applied);
    }
    return response_end(&response, rc);
}

int mirror_store_withhold(struct store *store, bool withhold)
{
    struct response response = {0};
    int rc = response_begin(&response, store);

    if (rc == 0) {
        rc = withhold ? store_put(&response.txn, STORE_SETTING, WITHHOLD_KEY, SLICE_LITERAL("1"))
                      : store_delete(&response.txn, STORE_SETTING, WITHHOLD_KEY);
    }
    return response_end(&response, store_ignore_missing(rc));
}

int mirror_stamp_put(struct store *store, uint64_t wall_ms)
{
    struct response response = {0};
    int rc = response_begin(&response, store);

    buffer_put_u64(&response.scratch, wall_ms);
    if (rc == 0) {
        rc = response.scratch.failed ? STORE_ENOMEM
                                     : store_put(&response.txn, STORE_SETTING, STAMP_KEY,
                                                 buffer_slice(&response.scratch));
    }
    return response_end(&response, rc);
}

uint64_t mirror_stamp_get(struct store *store)
{
    struct store_txn txn;
    struct slice value;
    uint64_t wall_ms = 0;

    if (store_read_begin(store, &txn) != 0) {
        return 0;
    }
    if (store_get(&txn, STORE_SETTING, STAMP_KEY, &value) == 0) {
        struct reader reader = reader_from(value);

        wall_ms = reader_u64(&reader);
    }
    store_read_end(&txn);
    return wall_ms;
}

struct each {
    void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name, uint64_t index,
                  bool exists);
    void *context;
};

static void each_mark(void *context, enum dns_mirror_kind kind, const struct mark *mark,
                      struct slice name)
{
    const struct each *each = context;

    each->visit(each->context, kind, name, mark->index, mark->exists);
}

int mirror_store_each(struct store *store,
                      void (*visit)(void *context, enum dns_mirror_kind kind, struct slice name,
                                    uint64_t index, bool exists),
                      void *context)
{
    struct each each = {visit, context};
    struct store_txn txn;
    int rc = store_read_begin(store, &txn);

    if (rc == 0) {
        rc = marks_visit(&txn, SLICE_LITERAL(MARK_PREFIX), each_mark, &each);
        store_read_end(&txn);
    }
    return rc;
}
