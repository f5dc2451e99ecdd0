/* Decides which permissions a catalog write or a transaction needs. The catalog ignores the case of
 * names, but ACL rules are case-sensitive. A write therefore needs permission for both the given
 * and the stored spelling of a name. */

#include "server/state/authorize.h"

#include "server/state/check_schedule.h"

/* Number of a service's instances whose spelling of its name is checked. Each of them was checked
 * against those before it, so a few stand for all. */
enum { SPELLINGS_MAX = 16 };

static bool may_write_service(const struct caller *caller, struct slice name)
{
    return caller_may(caller, RESOURCE_SERVICE, name, ACCESS_WRITE);
}

static bool may_write_node(const struct caller *caller, struct store_txn *txn, struct slice name)
{
    struct catalog_node stored;

    return caller_may(caller, RESOURCE_NODE, name, ACCESS_WRITE) &&
           (catalog_node_get(txn, name, &stored) != STORE_OK ||
            caller_may(caller, RESOURCE_NODE, stored.name, ACCESS_WRITE));
}

/* Registering a node with another node's ID replaces that other node, so the caller needs write
 * access to both nodes. */
static bool may_set_node(const struct caller *caller, struct store_txn *txn,
                         const struct catalog_node *node)
{
    struct catalog_node stored;

    return may_write_node(caller, txn, node->name) &&
           (catalog_node_get_by_id(txn, node->id, &stored) != STORE_OK ||
            may_write_node(caller, txn, stored.name));
}

/* Checks that the caller may add an instance to a service. Lookups return the instances of all
 * spellings together, so the caller needs write access to the existing spellings too. */
static bool may_join_service(const struct caller *caller, struct store_txn *txn, struct slice name)
{
    struct catalog_scan scan;
    struct catalog_service other;

    if (!may_write_service(caller, name) || catalog_instances_begin(&scan, txn, name) != STORE_OK) {
        return false;
    }
    bool may = true;

    for (size_t i = 0;
         may && i < SPELLINGS_MAX && catalog_instances_next(&scan, &other, NULL) == STORE_OK; i++) {
        may = slice_equal(other.name, name) || may_write_service(caller, other.name);
    }
    catalog_scan_end(&scan);
    return may;
}

static bool may_set_service(const struct caller *caller, struct store_txn *txn, struct slice node,
                            const struct catalog_service *service)
{
    struct catalog_service stored;
    const struct slice id = service->id.size > 0 ? service->id : service->name;

    if (catalog_service_get(txn, node, id, &stored) != STORE_OK) {
        return may_join_service(caller, txn, service->name);
    }
    return may_write_service(caller, stored.name) &&
           (service->name.size == 0 || slice_equal(service->name, stored.name) ||
            may_join_service(caller, txn, service->name));
}

/* Returns true if `check` only changes the status and output of a check that an agent runs. Such
 * a check has a type but no definition. */
static bool check_only_reports(const struct catalog_check *check,
                               const struct catalog_check *stored)
{
    return stored->type.size > 0 && check_schedule_is_all(stored->definition) &&
           slice_equal(check->service_id, stored->service_id) &&
           slice_equal(check->name, stored->name) && slice_equal(check->notes, stored->notes) &&
           slice_equal(check->type, stored->type) && check_schedule_is_all(check->definition);
}

/* Checks that the caller may write `check`. `along` is the service that is registered together with
 * the check, or NULL. */
static int authorize_check(const struct caller *caller, struct store_txn *txn, struct slice node,
                           const struct catalog_check *check, const struct catalog_service *along,
                           struct errmsg *err)
{
    const struct slice id = check->id.size > 0 ? check->id : check->name;
    struct catalog_service service;
    struct catalog_check stored;

    const bool exists = catalog_check_get(txn, node, id, &stored) == STORE_OK;

    /* Unlike in Consul, write access to the node is enough to report a result, as it is to remove
     * the check or its service. An agent can then report one after the service's token has been
     * deleted. */
    if (exists && check_only_reports(check, &stored) && may_write_node(caller, txn, node)) {
        return 0;
    }
    /* Unlike Consul 1.8, also require write access to the check that is being replaced, because
     * sessions may depend on it. */
    if (exists && !may_write_node(caller, txn, node) &&
        (stored.service_id.size == 0 || !may_write_service(caller, stored.service_name))) {
        return CALLER_EDENIED;
    }
    if (check->service_id.size == 0) {
        return may_write_node(caller, txn, node) ? 0 : CALLER_EDENIED;
    }
    if (along != NULL && slice_equal_nocase(along->id, check->service_id)) {
        return 0;
    }
    if (catalog_service_get(txn, node, check->service_id, &service) != STORE_OK) {
        return errmsg_set(err, CALLER_EMISSING, "Unknown service '%.*s' for check '%.*s'",
                          (int)check->service_id.size, check->service_id.data, (int)id.size,
                          id.data);
    }
    return may_write_service(caller, service.name) ? 0 : CALLER_EDENIED;
}

static bool registration_changes_node(struct store_txn *txn,
                                      const struct catalog_registration *registration)
{
    const struct catalog_node *node = &registration->node;
    struct catalog_node stored;

    return catalog_node_get(txn, node->name, &stored) != STORE_OK ||
           (!registration->skip_node_update &&
            !(slice_equal(node->name, stored.name) && slice_equal(node->id, stored.id) &&
              slice_equal(node->address, stored.address) &&
              slice_equal(node->datacenter, stored.datacenter) &&
              slice_equal(node->tagged_addresses.packed, stored.tagged_addresses.packed) &&
              slice_equal(node->meta.packed, stored.meta.packed)));
}

int caller_authorize_register(const struct caller *caller, struct store_txn *txn,
                              const struct catalog_registration *registration, struct errmsg *err)
{
    const struct catalog_service *service =
        registration->has_service ? &registration->service : NULL;
    const struct slice node = registration->node.name;
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;
    int rc = 0;

    if ((registration_changes_node(txn, registration) &&
         !may_set_node(caller, txn, &registration->node)) ||
        (service != NULL && !may_set_service(caller, txn, node, service))) {
        return CALLER_EDENIED;
    }
    for (uint32_t i = 0; rc == 0 && i < registration->check_count; i++) {
        rc = catalog_check_decode(reader_string(&it), &check)
                 ? authorize_check(caller, txn, node, &check, service, err)
                 : CALLER_EDENIED;
    }
    /* A registration of an unchanged node has needed no permission so far. It would still add an
     * entry to the Raft log. */
    if (service == NULL && registration->check_count == 0 && !may_write_node(caller, txn, node)) {
        return CALLER_EDENIED;
    }
    return rc;
}

int caller_authorize_deregister(const struct caller *caller, struct store_txn *txn,
                                struct slice node, struct slice service_id, struct slice check_id,
                                struct errmsg *err)
{
    struct catalog_service service;
    struct catalog_check check;

    if (may_write_node(caller, txn, node)) {
        return 0;
    }
    if (service_id.size > 0) {
        if (catalog_service_get(txn, node, service_id, &service) != STORE_OK) {
            return errmsg_set(err, CALLER_EMISSING, "Unknown service '%.*s'", (int)service_id.size,
                              service_id.data);
        }
        return may_write_service(caller, service.name) ? 0 : CALLER_EDENIED;
    }
    if (check_id.size == 0) {
        return CALLER_EDENIED;
    }
    if (catalog_check_get(txn, node, check_id, &check) != STORE_OK) {
        return errmsg_set(err, CALLER_EMISSING, "Unknown check '%.*s'", (int)check_id.size,
                          check_id.data);
    }
    return check.service_id.size > 0 && may_write_service(caller, check.service_name)
               ? 0
               : CALLER_EDENIED;
}

/* --- transactions --- */

static bool may_run_op(const struct caller *caller, struct store_txn *txn, const struct txn_op *op)
{
    struct errmsg ignored;
    int rc;

    if (op->verb == TXN_GET_TREE) {
        return !caller->key_list || caller_may(caller, RESOURCE_KEY, op->key, ACCESS_LIST);
    }
    if (op->verb == TXN_GET || op->verb == TXN_GET_OR_EMPTY) {
        return true; /* As in Consul, caller_sees_result filters the result instead. */
    }
    switch (op->kind) {
    case TXN_KV:
        return caller_may(caller, RESOURCE_KEY, op->key,
                          op->verb == TXN_DELETE_TREE           ? ACCESS_WRITE_TREE
                          : txn_verb_writes(op->kind, op->verb) ? ACCESS_WRITE
                                                                : ACCESS_READ);
    case TXN_NODE:
        return may_set_node(caller, txn, &op->node);
    case TXN_SERVICE:
        return may_set_service(caller, txn, op->service.node, &op->service);
    case TXN_CHECK:
        rc = authorize_check(caller, txn, op->check.node, &op->check, NULL, &ignored);
        /* CALLER_EMISSING means that the check's service does not exist yet. An earlier operation
         * of the transaction may create it, and that operation is authorized separately. Write
         * access to the service name given in the check is therefore enough. */
        return rc == 0 ||
               (rc == CALLER_EMISSING && may_write_service(caller, op->check.service_name));
    }
    return false;
}

bool caller_authorize_txn(const struct caller *caller, struct store_txn *txn, struct slice ops,
                          struct buffer *response)
{
    struct reader it = reader_from(ops);
    struct txn_op op;
    bool may = true;

    for (uint32_t i = 0; !caller->unrestricted && txn_op_next(&it, &op); i++) {
        if (may_run_op(caller, txn, &op)) {
            continue;
        }
        if (may) {
            buffer_put_u8(response, false);
        }
        may = false;
        txn_error_put(response, i, slice_from_text(caller_refusal(caller)));
    }
    return may;
}

bool caller_sees_result(const struct caller *caller, const struct txn_result *result)
{
    switch (result->kind) {
    case TXN_KV:
        return caller_may(caller, RESOURCE_KEY, result->entry.key, ACCESS_READ);
    case TXN_NODE:
        return caller_may(caller, RESOURCE_NODE, result->node.name, ACCESS_READ);
    case TXN_SERVICE:
        return caller_may(caller, RESOURCE_SERVICE, result->service.name, ACCESS_READ);
    case TXN_CHECK:
        return caller_sees_check(caller, &result->check);
    }
    return false;
}
