/* Applies catalog registrations. A registration is validated completely before anything is
 * written. */

#include <assert.h>
#include <stdio.h>

#include "kv/catalog/primary.h"
#include "kv/util/ascii.h"
#include "server/state/commands/catalog_internal.h"
#include "server/state/tables/journal.h"

#define STATUS_DEFAULT SLICE_LITERAL("critical")

/* Helpers for printing a slice with "%.*s", which needs an int length and a non-NULL pointer. */
static int text_size(struct slice text)
{
    return text.size > ERRMSG_BYTES_MAX ? ERRMSG_BYTES_MAX : (int)text.size;
}

static const char *text_data(struct slice text)
{
    return text.size == 0 ? "" : text.data;
}

/* A registration with its defaults filled in, together with the results of validating it. */
struct registration_plan {
    struct store_txn *txn;
    const struct catalog_registration *registration;
    struct catalog_service service; /* Set if registration->has_service. */
    bool node_exists;               /* A node with this name exists. */
    /* The registered node ID is stored under another name, so the node is being renamed. The node
     * with the old name will be retired (catalog_retire_node). */
    bool renamed;
    struct catalog_name old_name; /* The node's previous name, if renamed. */
    /* If renamed, the old node's CreateIndex, which the new node inherits. */
    uint64_t renamed_create_index;
    /* A gossip member with another ID had this node name. That member's services and checks will be
     * removed. */
    bool taken_over;
    /* The node gets another ID, so a new agent has replaced the old one and will remove its
     * services. */
    bool replaced;
    struct errmsg *err;
};

/* --- validation --- */

/* The check_* functions return false, with the reason in the errmsg, to refuse a registration. */

/* Validates a node ID, with the error messages of Go's uuid package. */
static bool check_node_id(struct slice id, struct errmsg *err)
{
    if (id.size != UUID_TEXT_BYTES) {
        return errmsg_fail(err, "Bad node ID: uuid string is wrong length");
    }
    if (id.data[8] != '-' || id.data[13] != '-' || id.data[18] != '-' || id.data[23] != '-') {
        return errmsg_fail(err, "Bad node ID: uuid is improperly formatted");
    }
    for (size_t i = 0; i < id.size; i++) {
        const bool dash = i == 8 || i == 13 || i == 18 || i == 23;
        if (dash || slice_hex(id.data[i]) >= 0) {
            continue;
        }
        const unsigned byte = (unsigned char)id.data[i];
        if (byte < ' ' || byte > '~') {
            return errmsg_fail(err, "Bad node ID: encoding/hex: invalid byte: U+%04X", byte);
        }
        return errmsg_fail(err, "Bad node ID: encoding/hex: invalid byte: U+%04X '%c'", byte,
                           id.data[i]);
    }
    return true;
}

/* Enforces Proconsul's limits on names; Consul has none. The caller must reject empty names. */
static bool check_name(const char *what, struct slice name, struct errmsg *err)
{
    if (name.size > 0 && !catalog_name_valid(name)) {
        return errmsg_fail(err, "%s is longer than %d bytes or contains a NUL byte", what,
                           CATALOG_NAME_BYTES_MAX);
    }
    return true;
}

/* Performs the validation that Consul does before it reads its state. */
static bool check_request(struct registration_plan *plan)
{
    const struct catalog_node *node = &plan->registration->node;

    if (node->name.size == 0) {
        return errmsg_fail(plan->err, "Must provide node");
    }
    if (node->id.size > 0 && !check_node_id(node->id, plan->err)) {
        return false;
    }
    if (node->address.size == 0 && !plan->registration->skip_node_update &&
        !plan->registration->address_optional) {
        return errmsg_fail(plan->err, "Must provide address if SkipNodeUpdate is not set");
    }
    if (!check_name("Node name", node->name, plan->err)) {
        return false;
    }
    if (!plan->registration->has_service) {
        return true;
    }

    plan->service = plan->registration->service;
    plan->service.node = node->name;
    if (plan->service.id.size == 0) {
        plan->service.id = plan->service.name;
    } else if (plan->service.name.size == 0) {
        return errmsg_fail(plan->err, "Must provide service name with ID");
    }
    return check_name("Service ID", plan->service.id, plan->err) &&
           check_name("Service name", plan->service.name, plan->err);
}

/* Returns true if the node has a serfHealth check that is not critical. */
static bool node_is_alive(struct store_txn *txn, struct slice node)
{
    struct catalog_check check;

    return catalog_check_find(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check) &&
           !catalog_check_is_critical(&check);
}

/* Checks whether the registration may use the name that the stored node `holder` already has. It
 * may if the IDs are equal, or if `holder` is dead. It also may if `holder` has no ID and the
 * registration is not a rename. */
static bool check_name_free(struct registration_plan *plan, const struct catalog_node *holder)
{
    const struct catalog_node *node = &plan->registration->node;

    if (slice_equal(holder->id, node->id) || (holder->id.size == 0 && !plan->renamed) ||
        !node_is_alive(plan->txn, holder->name)) {
        return true;
    }
    char address[ERRMSG_BYTES_MAX] = "";
    if (plan->renamed) {
        (void)snprintf(address, sizeof(address), " (%.*s)", text_size(node->address),
                       text_data(node->address));
    }
    return errmsg_fail(plan->err,
                       "failed inserting node: Error while renaming Node ID: \"%.*s\"%s: Node name "
                       "%.*s is reserved by node %.*s with name %.*s (%.*s)",
                       text_size(node->id), text_data(node->id), address, text_size(node->name),
                       text_data(node->name), text_size(holder->id), text_data(holder->id),
                       text_size(holder->name), text_data(holder->name), text_size(holder->address),
                       text_data(holder->address));
}

static bool check_node(struct registration_plan *plan)
{
    const struct catalog_node *node = &plan->registration->node;
    struct catalog_node by_name, by_id;

    plan->node_exists = catalog_node_find(plan->txn, node->name, &by_name);
    if (node->id.size == 0 || (plan->node_exists && plan->registration->skip_node_update)) {
        return true;
    }
    const bool id_exists = catalog_node_find_by_id(plan->txn, node->id, &by_id);

    plan->renamed = id_exists && !slice_equal_nocase(by_id.name, node->name);
    if (plan->renamed) {
        catalog_name_copy(&plan->old_name, by_id.name);
        plan->renamed_create_index = by_id.create_index;
    }
    const bool same = id_exists && !plan->renamed;
    const bool other_id =
        plan->node_exists && by_name.id.size > 0 && !slice_equal_nocase(by_name.id, node->id);

    plan->taken_over = other_id && plan->registration->of_member;
    /* An agent registers its node without checks. Checks could refer to the services that
     * are removed after catalog_node_departs. */
    plan->replaced = plan->taken_over || (other_id && plan->registration->check_count == 0);
    if (!plan->node_exists || same || plan->registration->of_member) {
        return true;
    }
    return check_name_free(plan, &by_name);
}

const char *catalog_meta_pair_fault(struct slice key, struct slice value)
{
    static_assert(CATALOG_META_KEY_BYTES_MAX == 128 && CATALOG_META_VALUE_BYTES_MAX == 512,
                  "the texts name the limits");
    if (key.size == 0) {
        return "Key cannot be blank";
    }
    if (!ascii_is_name(key, "_-")) {
        return "Key contains invalid characters";
    }
    if (key.size > CATALOG_META_KEY_BYTES_MAX) {
        return "Key is too long (limit: 128 characters)";
    }
    if (slice_starts_with(key, SLICE_LITERAL("consul-"))) {
        return "Key prefix 'consul-' is reserved for internal use";
    }
    if (value.size > CATALOG_META_VALUE_BYTES_MAX) {
        return "Value is too long (limit: 512 characters)";
    }
    return NULL;
}

static bool check_service(struct registration_plan *plan)
{
    const struct catalog_service *service = &plan->service;
    const struct slice node = plan->registration->node.name;
    struct reader it = strings_begin(service->meta);
    struct slice key, value;

    static_assert(CATALOG_META_PAIRS_MAX == 64, "the text names the limit");
    if (service->meta.count > 2 * CATALOG_META_PAIRS_MAX) {
        return errmsg_fail(plan->err,
                           "failed inserting service: Invalid Service Meta for node %.*s and "
                           "serviceID %.*s: Node metadata cannot contain more than 64 key/value "
                           "pairs",
                           text_size(node), text_data(node), text_size(service->id),
                           text_data(service->id));
    }
    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        const char *fault = catalog_meta_pair_fault(key, value);
        if (fault != NULL) {
            return errmsg_fail(plan->err,
                               "failed inserting service: Invalid Service Meta for node %.*s and "
                               "serviceID %.*s: Couldn't load metadata pair ('%.*s', '%.*s'): %s",
                               text_size(node), text_data(node), text_size(service->id),
                               text_data(service->id), text_size(key), text_data(key),
                               text_size(value), text_data(value), fault);
        }
    }
    if (service->id.size == 0) {
        return errmsg_fail(plan->err,
                           "failed inserting service: failed inserting service: object missing "
                           "primary index");
    }
    return true;
}

/* Fills in the defaults for a check's node, ID and status. */
static void check_complete(const struct registration_plan *plan, struct catalog_check *check)
{
    if (check->node.size == 0) {
        check->node = plan->registration->node.name;
    }
    if (check->id.size == 0) {
        check->id = check->name;
    }
    if (check->status.size == 0) {
        check->status = STATUS_DEFAULT;
    }
}

/* Returns true if the service exists or is part of this registration. */
static bool service_is_known(const struct registration_plan *plan, struct slice service_id)
{
    struct catalog_service service;

    if (plan->registration->has_service && slice_equal_nocase(plan->service.id, service_id)) {
        return true;
    }
    return catalog_service_find(plan->txn, plan->registration->node.name, service_id, &service);
}

static bool check_check(struct registration_plan *plan, struct catalog_check *check)
{
    const struct slice node = plan->registration->node.name;

    check_complete(plan, check);
    if (!slice_equal(check->node, node)) {
        return errmsg_fail(plan->err, "check node \"%.*s\" does not match node \"%.*s\"",
                           text_size(check->node), text_data(check->node), text_size(node),
                           text_data(node));
    }
    if (check->service_id.size > 0 && !service_is_known(plan, check->service_id)) {
        return errmsg_fail(plan->err,
                           "failed inserting check: Missing service registration on node \"%.*s\"",
                           text_size(node), text_data(node));
    }
    if (check->id.size == 0) {
        return errmsg_fail(plan->err,
                           "failed inserting check: failed inserting check: object missing primary "
                           "index on node \"%.*s\"",
                           text_size(node), text_data(node));
    }
    return check_name("Check ID", check->id, plan->err);
}

static bool check_checks(struct registration_plan *plan)
{
    struct reader it = reader_from(plan->registration->checks);
    struct catalog_check check;

    for (uint32_t i = 0; i < plan->registration->check_count; i++) {
        const struct slice bytes = reader_string(&it);
        if (it.failed || !catalog_check_decode(bytes, &check)) {
            return errmsg_fail(plan->err, "malformed check in a registration");
        }
        if (!check_check(plan, &check)) {
            return false;
        }
    }
    return true;
}

/* Validates in the same order as Consul, so that a request with several errors gets the same
 * message. */
static bool check_registration(struct registration_plan *plan)
{
    const struct catalog_service *service = plan->registration->has_service ? &plan->service : NULL;

    return check_request(plan) && check_node(plan) && (service == NULL || check_service(plan)) &&
           check_checks(plan) &&
           catalog_cost_fits(plan->txn, plan->registration, service, plan->err);
}

/* --- writing --- */

/* The encode_* functions return bytes that borrow from change->record until its next use. */
static struct slice encode_node(struct catalog_change *change, const struct catalog_node *node)
{
    buffer_clear(&change->record);
    catalog_node_encode(&change->record, node);
    return store_bytes(change->txn, &change->record);
}

static struct slice encode_service(struct catalog_change *change,
                                   const struct catalog_service *service)
{
    buffer_clear(&change->record);
    catalog_service_encode(&change->record, service);
    return store_bytes(change->txn, &change->record);
}

static struct slice encode_check(struct catalog_change *change, const struct catalog_check *check)
{
    buffer_clear(&change->record);
    catalog_check_encode(&change->record, check);
    return store_bytes(change->txn, &change->record);
}

/* Updates the table that maps node IDs to node names (STORE_NODE_ID) when the ID of the node `name`
 * changes from `old_id` to `new_id`. */
static void write_node_id(struct store_txn *txn, struct slice old_id, struct slice new_id,
                          struct slice name)
{
    struct catalog_key key, value;

    if (old_id.size > 0 && !slice_equal_nocase(old_id, new_id)) {
        const bool valid = catalog_key_begin(&key, old_id);

        assert(valid); /* Stored IDs are valid. */
        store_require(txn, store_delete(txn, STORE_NODE_ID, catalog_key_slice(&key)));
    }
    if (new_id.size > 0) {
        const bool valid = catalog_key_begin(&key, new_id) && catalog_key_begin(&value, name);

        assert(valid); /* The ID and name have been validated. */
        store_put(txn, STORE_NODE_ID, catalog_key_slice(&key), catalog_key_slice(&value));
    }
}

void catalog_write_node(struct catalog_change *change, const struct catalog_node *record)
{
    struct store_txn *txn = change->txn;
    struct catalog_node node = *record;
    struct catalog_node old = {0};
    struct catalog_name old_id;
    struct catalog_key key;
    struct slice old_bytes = SLICE_EMPTY;
    const bool valid = catalog_key_begin(&key, node.name);

    assert(valid); /* The name has been validated. */
    const bool exists = store_find(txn, STORE_NODE, catalog_key_slice(&key), &old_bytes);

    if (exists && !store_require(txn, catalog_node_decode(old_bytes, &old))) {
        return;
    }
    if (node.create_index == 0) {
        node.create_index = exists ? old.create_index : change->index;
    }
    node.modify_index = old.modify_index;
    if (exists && slice_equal(encode_node(change, &node), old_bytes)) {
        return;
    }
    catalog_name_copy(&old_id, old.id);
    node.modify_index = change->index;
    store_put(txn, STORE_NODE, catalog_key_slice(&key), encode_node(change, &node));
    change->nodes = true;
    change->node_wide = true;
    write_node_id(txn, catalog_name_slice(&old_id), node.id, node.name);
}

/* Updates the table that lists instances by service name (STORE_SERVICE_NAME): moves the instance
 * from `old_name` to its current service name. `old_name` is empty for a new instance. */
static void write_service_name(struct catalog_change *change, const struct catalog_service *service,
                               struct slice old_name)
{
    struct store_txn *txn = change->txn;
    struct catalog_key key;

    if (old_name.size > 0 && slice_equal_nocase(old_name, service->name)) {
        catalog_change_touch_service(change, service->name);
        return;
    }
    bool valid = catalog_key_begin(&key, service->name) && catalog_key_add(&key, service->node) &&
                 catalog_key_add(&key, service->id);
    assert(valid); /* The names have been validated. */
    store_put(txn, STORE_SERVICE_NAME, catalog_key_slice(&key), SLICE_EMPTY);
    catalog_change_touch_service(change, service->name);
    if (old_name.size == 0) {
        return;
    }
    valid = catalog_key_begin(&key, old_name) && catalog_key_add(&key, service->node) &&
            catalog_key_add(&key, service->id);
    assert(valid); /* Stored names are valid. */
    store_require(txn, store_delete(txn, STORE_SERVICE_NAME, catalog_key_slice(&key)));
    catalog_change_touch_service(change, old_name);
}

/* Raises the ModifyIndex of a check and changes nothing else. No session ends. */
static void write_check_index(struct catalog_change *change, struct slice node, struct slice id)
{
    struct store_txn *txn = change->txn;
    struct catalog_check check;
    struct catalog_key key;
    const bool valid = catalog_key_begin(&key, node) && catalog_key_add(&key, id);

    if (!store_require(txn, valid && catalog_check_find(txn, node, id, &check)) ||
        check.modify_index == change->index) {
        return;
    }
    check.modify_index = change->index;
    catalog_change_note_check(change, &check);
    store_put(txn, STORE_CHECK, catalog_key_slice(&key), encode_check(change, &check));
}

/* Advances the indexes of the checks of an instance that has a new address or port. fabio and
 * Traefik watch only the checks, and would otherwise keep the old address. */
static void write_service_moved(struct catalog_change *change, struct slice key,
                                const struct catalog_service *service)
{
    /* If the command has moved it before, it matters only whether there is a check. */
    const bool first = memo_is_first(change->stamp.memo, change->txn, MEMO_SERVICE_MOVED, key);
    struct buffer ids = {0};
    struct slice id;

    catalog_collect_checks(change, service->node, service->id, first ? SIZE_MAX : 1, &ids);
    for (struct reader it = reader_from(buffer_slice(&ids)); strings_next(&it, &id);) {
        write_check_index(change, service->node, id);
    }
    if (ids.size > 0) {
        const struct catalog_check any = {.service_id = service->id, .service_name = service->name};

        change->checks = true;
        catalog_change_touch_check(change, service->node, &any);
    }
    buffer_deinit(&ids);
}

static void write_service(struct catalog_change *change, const struct registration_plan *plan)
{
    struct store_txn *txn = change->txn;
    struct catalog_service service = plan->service;
    struct catalog_service old = {0};
    struct catalog_name old_name;
    struct catalog_key key;
    struct slice old_bytes = SLICE_EMPTY;
    const bool valid = catalog_key_begin(&key, service.node) && catalog_key_add(&key, service.id);

    assert(valid); /* The names have been validated. */
    const bool exists = store_find(txn, STORE_SERVICE, catalog_key_slice(&key), &old_bytes);

    if (exists && !store_require(txn, catalog_service_decode(old_bytes, &old))) {
        return;
    }
    const bool moved =
        exists && (service.port != old.port || !slice_equal(service.address, old.address));

    service.create_index = exists ? old.create_index : change->index;
    if (exists) {
        /* A difference only in the case of the node's name does not count as a change to the
         * service. */
        service.node = old.node;
        service.modify_index = old.modify_index;
        if (slice_equal(encode_service(change, &service), old_bytes)) {
            return;
        }
    }
    journal_see_service(txn, JOURNAL_SERVICE_REGISTERED, &service);
    /* Note the old version too: its metadata may have linked it to a Patroni leader key, and the
     * new version may lack that metadata. */
    primary_note_instance(txn, &old);
    primary_note_instance(txn, &service);
    catalog_name_copy(&old_name, old.name);
    service.node = plan->registration->node.name;
    service.modify_index = change->index;
    store_put(txn, STORE_SERVICE, catalog_key_slice(&key), encode_service(change, &service));
    change->services = true;
    write_service_name(change, &service, catalog_name_slice(&old_name));
    if (moved) {
        write_service_moved(change, catalog_key_slice(&key), &service);
    }
}

/* Copies the service's name and tags into the check. As in Consul, they are copied only when the
 * check is written, so registering the service again does not update its checks. */
static void write_check_inherit(struct catalog_change *change, struct catalog_check *check)
{
    struct store_txn *txn = change->txn;
    struct catalog_service service;

    if (check->service_id.size == 0 || change->keep_tags) {
        return;
    }
    /* Validation has found this service, so its absence now means that the store is corrupt. */
    if (store_require(txn, catalog_service_find(txn, check->node, check->service_id, &service))) {
        check->service_name = service.name;
        check->service_tags = service.tags;
    }
}

/* Returns true if `check` equals the stored check `old`, whose record is `old_bytes`. The
 * ModifyIndex and the case of the node's name do not count. */
static bool write_check_is_same(struct catalog_change *change, struct catalog_check check,
                                const struct catalog_check *old, struct slice old_bytes)
{
    check.node = old->node;
    check.modify_index = old->modify_index;
    return slice_equal(encode_check(change, &check), old_bytes);
}

/* Stores a check that is new or has changed. `old` is its stored version, and is zeroed if
 * `exists` is false. Both may borrow from the store, except for check->node. */
static void write_check_record(struct catalog_change *change, struct slice key,
                               const struct catalog_check *check, const struct catalog_check *old,
                               bool exists)
{
    struct store_txn *txn = change->txn;
    struct catalog_check written;
    const struct slice bytes = encode_check(change, check);

    if (!slice_equal(old->status, check->status)) {
        journal_see_check(txn, check);
        primary_note_check(txn, check->node, check);
    }
    catalog_change_note_failure(change, check->node, check);
    catalog_change_note_failure(change, check->node, old);
    /* Also advance the indexes for the old version of the check, which may have belonged to
     * another service or to the node itself. */
    if (exists) {
        catalog_change_touch_check(change, check->node, old);
    }
    store_put(txn, STORE_CHECK, key, bytes);
    /* Use the decoded copy `written`, because `check` may point into the store, and the writes
     * above invalidate such pointers. */
    if (store_require(txn, catalog_check_decode(bytes, &written))) {
        catalog_change_touch_check(change, check->node, &written);
    }
    change->checks = true;
}

void catalog_write_check(struct catalog_change *change, struct catalog_check *check)
{
    struct store_txn *txn = change->txn;
    struct catalog_check old = {0};
    struct catalog_key key;
    struct slice old_bytes = SLICE_EMPTY;
    const bool critical = catalog_check_is_critical(check);
    const bool valid = catalog_key_begin(&key, check->node) && catalog_key_add(&key, check->id);

    assert(valid); /* The names have been validated. */
    write_check_inherit(change, check);
    const bool exists = store_find(txn, STORE_CHECK, catalog_key_slice(&key), &old_bytes);

    if (exists && !store_require(txn, catalog_check_decode(old_bytes, &old))) {
        return;
    }
    check->create_index = exists ? old.create_index : change->index;
    check->modify_index = change->index;
    if (!exists || !write_check_is_same(change, *check, &old, old_bytes)) {
        write_check_record(change, catalog_key_slice(&key), check, &old, exists);
    }
    if (critical && !change->spare_sessions) {
        catalog_change_lose_check(change, check->id, "critical");
    }
}

static void write_checks(struct catalog_change *change, const struct registration_plan *plan)
{
    struct reader it = reader_from(plan->registration->checks);
    struct catalog_check check;

    for (uint32_t i = 0; i < plan->registration->check_count; i++) {
        const bool decoded = catalog_check_decode(reader_string(&it), &check);
        assert(decoded); /* All checks have been validated. */
        check_complete(plan, &check);
        catalog_write_check(change, &check);
    }
}

static void write_registration(struct catalog_change *change, const struct registration_plan *plan)
{
    struct catalog_node node = plan->registration->node;
    bool moved = false;

    node.create_index = 0;
    if (plan->renamed) {
        catalog_change_note_node(change, catalog_name_slice(&plan->old_name));
        catalog_retire_node(change, catalog_name_slice(&plan->old_name));
        node.create_index = plan->renamed_create_index;
    }
    if (plan->replaced) {
        moved = catalog_node_departs(change, node.name, false);
    }
    if (plan->taken_over || moved) {
        /* A new gossip member takes over this node name, so remove the previous member's services
         * and checks. Keep the serfHealth check, so that sessions that depend on no other check
         * survive. The machine may only have been reinstalled, and the clients that hold those
         * sessions may still be running. */
        catalog_strip_node(change, node.name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
    }
    if (!(plan->node_exists && plan->registration->skip_node_update)) {
        catalog_write_node(change, &node);
    }
    if (plan->registration->has_service) {
        write_service(change, plan);
    }
    write_checks(change, plan);
    catalog_change_finish(change, node.name);
}

int catalog_register(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                     const struct catalog_registration *registration, struct buffer *ended,
                     struct errmsg *err)
{
    struct registration_plan plan = {.txn = txn, .registration = registration, .err = err};
    struct catalog_change change;

    if (!check_registration(&plan)) {
        return CATALOG_EINVAL;
    }
    catalog_change_init(&change, txn, index, stamp, ended);
    change.spare_sessions = registration->spare_sessions;
    write_registration(&change, &plan);
    catalog_change_deinit(&change);
    return 0;
}
