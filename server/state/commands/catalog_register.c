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

/* Validates a node ID, with the error messages of Go's uuid package. */
static int check_node_id(struct slice id, struct errmsg *err)
{
    if (id.size != UUID_TEXT_BYTES) {
        return errmsg_set(err, CATALOG_EINVAL, "Bad node ID: uuid string is wrong length");
    }
    if (id.data[8] != '-' || id.data[13] != '-' || id.data[18] != '-' || id.data[23] != '-') {
        return errmsg_set(err, CATALOG_EINVAL, "Bad node ID: uuid is improperly formatted");
    }
    for (size_t i = 0; i < id.size; i++) {
        const bool dash = i == 8 || i == 13 || i == 18 || i == 23;
        if (dash || slice_hex(id.data[i]) >= 0) {
            continue;
        }
        const unsigned byte = (unsigned char)id.data[i];
        if (byte < ' ' || byte > '~') {
            return errmsg_set(err, CATALOG_EINVAL,
                              "Bad node ID: encoding/hex: invalid byte: U+%04X", byte);
        }
        return errmsg_set(err, CATALOG_EINVAL,
                          "Bad node ID: encoding/hex: invalid byte: U+%04X '%c'", byte, id.data[i]);
    }
    return 0;
}

/* Enforces Proconsul's limits on names; Consul has none. The caller must reject empty names. */
static int check_name(const char *what, struct slice name, struct errmsg *err)
{
    if (name.size > 0 && !catalog_name_valid(name)) {
        return errmsg_set(err, CATALOG_EINVAL, "%s is longer than %d bytes or contains a NUL byte",
                          what, CATALOG_NAME_BYTES_MAX);
    }
    return 0;
}

/* Performs the validation that Consul does before it reads its state. */
static int check_request(struct registration_plan *plan)
{
    const struct catalog_node *node = &plan->registration->node;
    int rc;

    if (node->name.size == 0) {
        return errmsg_set(plan->err, CATALOG_EINVAL, "Must provide node");
    }
    if (node->id.size > 0 && (rc = check_node_id(node->id, plan->err)) != 0) {
        return rc;
    }
    if (node->address.size == 0 && !plan->registration->skip_node_update &&
        !plan->registration->address_optional) {
        return errmsg_set(plan->err, CATALOG_EINVAL,
                          "Must provide address if SkipNodeUpdate is not set");
    }
    rc = check_name("Node name", node->name, plan->err);
    if (rc != 0 || !plan->registration->has_service) {
        return rc;
    }

    plan->service = plan->registration->service;
    plan->service.node = node->name;
    if (plan->service.id.size == 0) {
        plan->service.id = plan->service.name;
    } else if (plan->service.name.size == 0) {
        return errmsg_set(plan->err, CATALOG_EINVAL, "Must provide service name with ID");
    }
    rc = check_name("Service ID", plan->service.id, plan->err);
    if (rc != 0) {
        return rc;
    }
    return check_name("Service name", plan->service.name, plan->err);
}

/* Reports whether the node is alive, meaning that it has a serfHealth check that is not
 * critical. */
static int node_alive(struct store_txn *txn, struct slice node, bool *alive)
{
    struct catalog_check check;
    const int rc = catalog_check_get(txn, node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check);

    *alive = rc == 0 && !catalog_check_is_critical(&check);
    return store_ignore_missing(rc);
}

/* Checks whether the registration may use the name that the stored node `holder` already has. It
 * may if the IDs are equal, or if `holder` is dead. It also may if `holder` has no ID and the
 * registration is not a rename. */
static int check_name_free(struct registration_plan *plan, const struct catalog_node *holder)
{
    const struct catalog_node *node = &plan->registration->node;
    bool alive;

    if (slice_equal(holder->id, node->id) || (holder->id.size == 0 && !plan->renamed)) {
        return 0;
    }
    const int rc = node_alive(plan->txn, holder->name, &alive);
    if (rc != 0 || !alive) {
        return rc;
    }
    char address[ERRMSG_BYTES_MAX] = "";
    if (plan->renamed) {
        (void)snprintf(address, sizeof(address), " (%.*s)", text_size(node->address),
                       text_data(node->address));
    }
    return errmsg_set(plan->err, CATALOG_EINVAL,
                      "failed inserting node: Error while renaming Node ID: \"%.*s\"%s: Node name "
                      "%.*s is reserved by node %.*s with name %.*s (%.*s)",
                      text_size(node->id), text_data(node->id), address, text_size(node->name),
                      text_data(node->name), text_size(holder->id), text_data(holder->id),
                      text_size(holder->name), text_data(holder->name), text_size(holder->address),
                      text_data(holder->address));
}

static int check_node(struct registration_plan *plan)
{
    const struct catalog_node *node = &plan->registration->node;
    struct catalog_node by_name, by_id;
    int rc = catalog_node_get(plan->txn, node->name, &by_name);

    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    plan->node_exists = rc == 0;
    if (node->id.size == 0 || (plan->node_exists && plan->registration->skip_node_update)) {
        return 0;
    }

    rc = catalog_node_get_by_id(plan->txn, node->id, &by_id);
    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    plan->renamed = rc == 0 && !slice_equal_nocase(by_id.name, node->name);
    if (plan->renamed) {
        catalog_name_copy(&plan->old_name, by_id.name);
        plan->renamed_create_index = by_id.create_index;
    }
    const bool same = rc == 0 && !plan->renamed;
    const bool other_id =
        plan->node_exists && by_name.id.size > 0 && !slice_equal_nocase(by_name.id, node->id);

    plan->taken_over = other_id && plan->registration->of_member;
    /* An agent registers its node without checks. Checks could refer to the services that
     * are removed after catalog_node_departs. */
    plan->replaced = plan->taken_over || (other_id && plan->registration->check_count == 0);
    return plan->node_exists && !same && !plan->registration->of_member
               ? check_name_free(plan, &by_name)
               : 0;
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

static int check_service(struct registration_plan *plan)
{
    const struct catalog_service *service = &plan->service;
    const struct slice node = plan->registration->node.name;
    struct reader it = strings_begin(service->meta);
    struct slice key, value;

    static_assert(CATALOG_META_PAIRS_MAX == 64, "the text names the limit");
    if (service->meta.count > 2 * CATALOG_META_PAIRS_MAX) {
        return errmsg_set(plan->err, CATALOG_EINVAL,
                          "failed inserting service: Invalid Service Meta for node %.*s and "
                          "serviceID %.*s: Node metadata cannot contain more than 64 key/value "
                          "pairs",
                          text_size(node), text_data(node), text_size(service->id),
                          text_data(service->id));
    }
    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        const char *fault = catalog_meta_pair_fault(key, value);
        if (fault != NULL) {
            return errmsg_set(plan->err, CATALOG_EINVAL,
                              "failed inserting service: Invalid Service Meta for node %.*s and "
                              "serviceID %.*s: Couldn't load metadata pair ('%.*s', '%.*s'): %s",
                              text_size(node), text_data(node), text_size(service->id),
                              text_data(service->id), text_size(key), text_data(key),
                              text_size(value), text_data(value), fault);
        }
    }
    if (service->id.size == 0) {
        return errmsg_set(plan->err, CATALOG_EINVAL,
                          "failed inserting service: failed inserting service: object missing "
                          "primary index");
    }
    return 0;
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

/* Returns 0 if the service exists or is part of this registration. Returns STORE_ENOTFOUND if it is
 * unknown, or another store error. */
static int check_service_known(const struct registration_plan *plan, struct slice service_id)
{
    struct catalog_service service;

    if (plan->registration->has_service && slice_equal_nocase(plan->service.id, service_id)) {
        return 0;
    }
    return catalog_service_get(plan->txn, plan->registration->node.name, service_id, &service);
}

static int check_check(struct registration_plan *plan, struct catalog_check *check)
{
    const struct slice node = plan->registration->node.name;
    int rc;

    check_complete(plan, check);
    if (!slice_equal(check->node, node)) {
        return errmsg_set(
            plan->err, CATALOG_EINVAL, "check node \"%.*s\" does not match node \"%.*s\"",
            text_size(check->node), text_data(check->node), text_size(node), text_data(node));
    }
    if (check->service_id.size > 0) {
        rc = check_service_known(plan, check->service_id);
        if (rc == STORE_ENOTFOUND) {
            return errmsg_set(plan->err, CATALOG_EINVAL,
                              "failed inserting check: Missing service registration on node "
                              "\"%.*s\"",
                              text_size(node), text_data(node));
        }
        if (rc != 0) {
            return rc;
        }
    }
    if (check->id.size == 0) {
        return errmsg_set(plan->err, CATALOG_EINVAL,
                          "failed inserting check: failed inserting check: object missing primary "
                          "index on node \"%.*s\"",
                          text_size(node), text_data(node));
    }
    return check_name("Check ID", check->id, plan->err);
}

static int check_checks(struct registration_plan *plan)
{
    struct reader it = reader_from(plan->registration->checks);
    struct catalog_check check;

    for (uint32_t i = 0; i < plan->registration->check_count; i++) {
        const struct slice bytes = reader_string(&it);
        if (it.failed || !catalog_check_decode(bytes, &check)) {
            return errmsg_set(plan->err, CATALOG_EINVAL, "malformed check in a registration");
        }
        const int rc = check_check(plan, &check);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

/* Validates in the same order as Consul, so that a request with several errors gets the same
 * message. */
static int registration_check(struct registration_plan *plan)
{
    int rc = check_request(plan);

    if (rc == 0) {
        rc = check_node(plan);
    }
    if (rc == 0 && plan->registration->has_service) {
        rc = check_service(plan);
    }
    if (rc == 0) {
        rc = check_checks(plan);
    }
    const struct catalog_service *service = plan->registration->has_service ? &plan->service : NULL;

    if (rc != 0) {
        return rc;
    }
    return catalog_cost_check(plan->txn, plan->registration, service, plan->err);
}

/* --- writing --- */

/* Updates the table that maps node IDs to node names (STORE_NODE_ID) when the ID of the node `name`
 * changes from `old_id` to `new_id`. */
static int write_node_id(struct catalog_change *change, struct slice old_id, struct slice new_id,
                         struct slice name)
{
    struct catalog_key key, value;
    bool valid;
    int rc;

    if (old_id.size > 0 && !slice_equal_nocase(old_id, new_id)) {
        valid = catalog_key_begin(&key, old_id);
        assert(valid); /* Stored IDs are valid. */
        rc = store_delete(change->txn, STORE_NODE_ID, catalog_key_slice(&key));
        if (rc != 0) {
            if (rc == STORE_ENOTFOUND) {
                return STORE_ECORRUPT;
            }
            return rc;
        }
    }
    if (new_id.size == 0) {
        return 0;
    }
    valid = catalog_key_begin(&key, new_id) && catalog_key_begin(&value, name);
    assert(valid); /* The ID and name have been validated. */
    return store_put(change->txn, STORE_NODE_ID, catalog_key_slice(&key),
                     catalog_key_slice(&value));
}

int catalog_write_node(struct catalog_change *change, const struct catalog_node *record)
{
    struct catalog_node node = *record;
    struct catalog_node old = {0};
    struct catalog_name old_id = {0};
    struct catalog_key key;
    struct slice old_bytes = SLICE_EMPTY;
    const bool valid = catalog_key_begin(&key, node.name);

    assert(valid); /* The name has been validated. */
    int rc = store_get(change->txn, STORE_NODE, catalog_key_slice(&key), &old_bytes);
    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    if (rc == 0 && !catalog_node_decode(old_bytes, &old)) {
        return STORE_ECORRUPT;
    }
    const bool exists = rc == 0;

    node.create_index = exists ? old.create_index : change->index;
    if (record->create_index > 0) {
        node.create_index = record->create_index;
    }
    node.modify_index = exists ? old.modify_index : change->index;
    buffer_clear(&change->record);
    catalog_node_encode(&change->record, &node);
    if (change->record.failed) {
        return STORE_ENOMEM;
    }
    if (exists && slice_equal(buffer_slice(&change->record), old_bytes)) {
        return 0;
    }
    catalog_name_copy(&old_id, old.id);
    node.modify_index = change->index;
    buffer_clear(&change->record);
    catalog_node_encode(&change->record, &node);
    if (change->record.failed) {
        return STORE_ENOMEM;
    }
    rc = store_put(change->txn, STORE_NODE, catalog_key_slice(&key), buffer_slice(&change->record));
    if (rc != 0) {
        return rc;
    }
    change->nodes = true;
    change->node_wide = true;
    return write_node_id(change, catalog_name_slice(&old_id), node.id, node.name);
}

/* Updates the table that lists instances by service name (STORE_SERVICE_NAME): moves the instance
 * from `old_name` to its current service name. `old_name` is empty for a new instance. */
static int write_service_name(struct catalog_change *change, const struct catalog_service *service,
                              struct slice old_name)
{
    struct catalog_key key;

    if (old_name.size > 0 && slice_equal_nocase(old_name, service->name)) {
        return catalog_change_touch_service(change, service->name);
    }
    bool valid = catalog_key_begin(&key, service->name) && catalog_key_add(&key, service->node) &&
                 catalog_key_add(&key, service->id);
    assert(valid); /* The names have been validated. */
    int rc = store_put(change->txn, STORE_SERVICE_NAME, catalog_key_slice(&key), SLICE_EMPTY);
    if (rc == 0) {
        rc = catalog_change_touch_service(change, service->name);
    }
    if (rc != 0 || old_name.size == 0) {
        return rc;
    }
    valid = catalog_key_begin(&key, old_name) && catalog_key_add(&key, service->node) &&
            catalog_key_add(&key, service->id);
    assert(valid); /* Stored names are valid. */
    rc = store_delete(change->txn, STORE_SERVICE_NAME, catalog_key_slice(&key));
    if (rc != 0) {
        if (rc == STORE_ENOTFOUND) {
            return STORE_ECORRUPT;
        }
        return rc;
    }
    return catalog_change_touch_service(change, old_name);
}

/* Raises the ModifyIndex of a check and changes nothing else. No session ends. */
static int write_check_index(struct catalog_change *change, struct slice node, struct slice id)
{
    struct catalog_check check;
    struct catalog_key key;
    const bool valid = catalog_key_begin(&key, node) && catalog_key_add(&key, id);
    const int rc = catalog_check_get(change->txn, node, id, &check);

    assert(valid); /* Stored names are valid. */
    if (rc != 0 || check.modify_index == change->index) {
        return rc;
    }
    check.modify_index = change->index;
    buffer_clear(&change->record);
    catalog_check_encode(&change->record, &check);
    return change->record.failed ? STORE_ENOMEM
                                 : store_put(change->txn, STORE_CHECK, catalog_key_slice(&key),
                                             buffer_slice(&change->record));
}

/* Advances the indexes of the checks of an instance that has a new address or port. fabio and
 * Traefik watch only the checks, and would otherwise keep the old address. */
static int write_service_moved(struct catalog_change *change, const struct catalog_service *service)
{
    struct buffer ids = {0};
    int rc = catalog_collect_checks(change, service->node, service->id, &ids);
    struct reader it = reader_from(buffer_slice(&ids));

    while (rc == 0 && !reader_done(&it)) {
        rc = write_check_index(change, service->node, reader_string(&it));
    }
    if (rc == 0 && ids.size > 0) {
        const struct catalog_check any = {.service_id = service->id, .service_name = service->name};

        change->checks = true;
        rc = catalog_change_touch_check(change, service->node, &any);
    }
    buffer_deinit(&ids);
    return rc;
}

static int write_service(struct catalog_change *change, const struct registration_plan *plan)
{
    struct catalog_service service = plan->service;
    struct catalog_service old = {0};
    struct catalog_name old_name;
    struct catalog_key key;
    struct slice old_bytes = SLICE_EMPTY;
    const bool valid = catalog_key_begin(&key, service.node) && catalog_key_add(&key, service.id);

    assert(valid); /* The names have been validated. */
    int rc = store_get(change->txn, STORE_SERVICE, catalog_key_slice(&key), &old_bytes);
    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    if (rc == 0 && !catalog_service_decode(old_bytes, &old)) {
        return STORE_ECORRUPT;
    }
    const bool exists = rc == 0;
    const bool moved =
        exists && (service.port != old.port || !slice_equal(service.address, old.address));

    service.create_index = exists ? old.create_index : change->index;
    if (exists) {
        /* A difference only in the case of the node's name does not count as a change to the
         * service. */
        service.node = old.node;
        service.modify_index = old.modify_index;
        buffer_clear(&change->record);
        catalog_service_encode(&change->record, &service);
        if (change->record.failed) {
            return STORE_ENOMEM;
        }
        if (slice_equal(buffer_slice(&change->record), old_bytes)) {
            return 0;
        }
    }
    journal_see_service(change->txn, JOURNAL_SERVICE_REGISTERED, &service);
    /* Note the old version too: its metadata may have linked it to a Patroni leader key, and the
     * new version may lack that metadata. */
    primary_note_instance(change->txn, &old);
    primary_note_instance(change->txn, &service);
    catalog_name_copy(&old_name, old.name);
    service.node = plan->registration->node.name;
    service.modify_index = change->index;
    buffer_clear(&change->record);
    catalog_service_encode(&change->record, &service);
    if (change->record.failed) {
        return STORE_ENOMEM;
    }
    rc = store_put(change->txn, STORE_SERVICE, catalog_key_slice(&key),
                   buffer_slice(&change->record));
    if (rc != 0) {
        return rc;
    }
    change->services = true;
    rc = write_service_name(change, &service, catalog_name_slice(&old_name));
    return rc == 0 && moved ? write_service_moved(change, &service) : rc;
}

/* Copies the service's name and tags into the check. As in Consul, they are copied only when the
 * check is written, so registering the service again does not update its checks. */
static int write_check_inherit(struct catalog_change *change, struct slice node,
                               struct catalog_check *check)
{
    struct catalog_service service;

    if (check->service_id.size == 0 || change->keep_tags) {
        return 0;
    }
    const int rc = catalog_service_get(change->txn, node, check->service_id, &service);
    if (rc != 0) {
        /* Validation has found this service, so its absence now means that the store is corrupt. */
        if (rc == STORE_ENOTFOUND) {
            return STORE_ECORRUPT;
        }
        return rc;
    }
    check->service_name = service.name;
    check->service_tags = service.tags;
    return 0;
}

/* Encodes the check into change->record, and sets *same if the result equals the stored record.
 * Encoding copies all data that `check` borrows from the store. The slices in `old` still point
 * into the store. */
static int write_check_encode(struct catalog_change *change, struct slice key,
                              struct catalog_check *check, struct catalog_check *old, bool *exists,
                              bool *same)
{
    struct slice old_bytes = SLICE_EMPTY;
    int rc = store_get(change->txn, STORE_CHECK, key, &old_bytes);

    if (rc != 0 && rc != STORE_ENOTFOUND) {
        return rc;
    }
    if (rc == 0 && !catalog_check_decode(old_bytes, old)) {
        return STORE_ECORRUPT;
    }
    *exists = rc == 0;
    *same = false;
    check->create_index = *exists ? old->create_index : change->index;
    if (*exists) {
        const struct slice node = check->node;
        check->node = old->node;
        check->modify_index = old->modify_index;
        buffer_clear(&change->record);
        catalog_check_encode(&change->record, check);
        check->node = node;
        if (change->record.failed) {
            return STORE_ENOMEM;
        }
        *same = slice_equal(buffer_slice(&change->record), old_bytes);
    }
    check->modify_index = change->index;
    buffer_clear(&change->record);
    catalog_check_encode(&change->record, check);
    return change->record.failed ? STORE_ENOMEM : 0;
}

int catalog_write_check(struct catalog_change *change, struct catalog_check *check)
{
    struct catalog_check old = {0};
    struct catalog_key key;
    bool exists, same;
    const bool critical = catalog_check_is_critical(check);
    const bool valid = catalog_key_begin(&key, check->node) && catalog_key_add(&key, check->id);

    assert(valid); /* The names have been validated. */
    int rc = write_check_inherit(change, check->node, check);
    if (rc == 0) {
        rc = write_check_encode(change, catalog_key_slice(&key), check, &old, &exists, &same);
    }
    if (rc != 0) {
        return rc;
    }
    if (!same) {
        struct catalog_check written;

        if (!slice_equal(old.status, check->status)) {
            journal_see_check(change->txn, check);
            primary_note_check(change->txn, check->node, check);
        }
        rc = catalog_change_note_failure(change, check->node, check);
        if (rc == 0) {
            rc = catalog_change_note_failure(change, check->node, &old);
        }
        /* Also advance the indexes for the old version of the check, which may have belonged to
         * another service or to the node itself. */
        if (rc == 0 && exists) {
            rc = catalog_change_touch_check(change, check->node, &old);
        }
        if (rc == 0) {
            rc = store_put(change->txn, STORE_CHECK, catalog_key_slice(&key),
                           buffer_slice(&change->record));
        }
        const bool decoded = catalog_check_decode(buffer_slice(&change->record), &written);
        /* Use the decoded copy `written`, because `check` may point into the store, and the writes
         * above invalidate such pointers. */
        assert(decoded);
        if (rc == 0) {
            rc = catalog_change_touch_check(change, check->node, &written);
        }
        if (rc != 0) {
            return rc;
        }
        change->checks = true;
    }
    return critical && !change->spare_sessions
               ? catalog_change_lose_check(change, check->id, "critical")
               : 0;
}

static int write_checks(struct catalog_change *change, const struct registration_plan *plan)
{
    struct reader it = reader_from(plan->registration->checks);
    struct catalog_check check;

    for (uint32_t i = 0; i < plan->registration->check_count; i++) {
        const bool decoded = catalog_check_decode(reader_string(&it), &check);
        assert(decoded); /* All checks have been validated. */
        check_complete(plan, &check);
        const int rc = catalog_write_check(change, &check);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

static int registration_write(struct catalog_change *change, const struct registration_plan *plan)
{
    struct catalog_node node = plan->registration->node;
    bool moved = false;
    int rc = 0;

    node.create_index = 0;
    if (plan->renamed) {
        catalog_change_note_node(change, catalog_name_slice(&plan->old_name));
        rc = catalog_retire_node(change, catalog_name_slice(&plan->old_name));
        node.create_index = plan->renamed_create_index;
    }
    if (rc == 0 && plan->replaced) {
        rc = catalog_node_departs(change, node.name, false, &moved);
    }
    if (rc == 0 && (plan->taken_over || moved)) {
        /* A new gossip member takes over this node name, so remove the previous member's services
         * and checks. Keep the serfHealth check, so that sessions that depend on no other check
         * survive. The machine may only have been reinstalled, and the clients that hold those
         * sessions may still be running. */
        rc = catalog_strip_node(change, node.name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
    }
    if (rc == 0 && !(plan->node_exists && plan->registration->skip_node_update)) {
        rc = catalog_write_node(change, &node);
    }
    if (rc == 0 && plan->registration->has_service) {
        rc = write_service(change, plan);
    }
    if (rc == 0) {
        rc = write_checks(change, plan);
    }
    if (rc != 0) {
        return rc;
    }
    return catalog_change_finish(change, plan->registration->node.name);
}

int catalog_register(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                     const struct catalog_registration *registration, struct buffer *ended,
                     struct errmsg *err)
{
    struct registration_plan plan = {.txn = txn, .registration = registration, .err = err};
    struct catalog_change change;
    int rc = registration_check(&plan);

    if (rc != 0) {
        return rc;
    }
    catalog_change_init(&change, txn, index, stamp, ended);
    change.spare_sessions = registration->spare_sessions;
    rc = registration_write(&change, &plan);
    catalog_change_deinit(&change);
    assert(rc != CATALOG_EINVAL); /* Validation is complete before the first write. */
    return rc;
}
