/* Transaction operations on nodes, services and checks, with the error messages of Consul 1.8. */

#include "kv/catalog/instance_view.h"
#include "kv/util/macros.h"
#include "server/state/commands/catalog_register.h"
#include "server/state/commands/txn_internal.h"
#include "server/state/tables/feature_level.h"

/* Strips the prefix that the catalog endpoint puts on an error message, because transactions report
 * the message without it. */
static const char *txn_register_fault(const char *text)
{
    static const char *const prefixes[] = {
        "failed inserting node: ", "failed inserting service: ", "failed inserting check: "};

    for (size_t i = 0; i < ARRAY_COUNT(prefixes); i++) {
        const size_t size = strlen(prefixes[i]);
        if (strncmp(text, prefixes[i], size) == 0) {
            return text + size;
        }
    }
    return text;
}

/* Applies a registration. If it is rejected, records the error and returns false. */
static bool txn_register(struct txn_run_state *run, const struct catalog_registration *registration)
{
    struct errmsg err = {""};

    if (catalog_register(run->txn, run->index, run->stamp, registration, run->ended, &err) != 0) {
        txn_refuse_text(run, txn_register_fault(err.text));
        return false;
    }
    return true;
}

static void txn_deregister(struct txn_run_state *run, struct slice node, struct slice service_id,
                           struct slice check_id)
{
    catalog_deregister(run->txn, run->index, run->stamp, node, service_id, check_id, run->ended);
}

/* The node, service or check that a transaction operation refers to. */
struct txn_target {
    const char *kind; /* The kind as it appears in messages, such as "service ". */
    /* Start of the error message for an unknown verb, such as "unknown Service verb ". */
    const char *verb_unknown;
    struct slice id;
    const struct slice *node; /* The record's node, or NULL if the record is itself a node. */
    bool found;
    uint64_t modify_index; /* Valid if `found`. */
};

/* The action to take once an operation's conditions have been evaluated. */
enum txn_step { TXN_STEP_GET, TXN_STEP_SET, TXN_STEP_DELETE, TXN_STEP_REFUSED };

static enum txn_step txn_refuse_step(struct txn_run_state *run, const struct txn_target *target,
                                     const char *before, const char *behind)
{
    struct txn_phrase phrases[4];
    size_t count = 0;

    phrases[count++] = (struct txn_phrase){before, TXN_NO_NAME};
    phrases[count++] = (struct txn_phrase){target->kind, target->id};
    if (target->node != NULL) {
        phrases[count++] = (struct txn_phrase){" on node ", *target->node};
    }
    phrases[count++] = (struct txn_phrase){behind, TXN_NO_NAME};
    txn_refuse(run, phrases, count);
    return TXN_STEP_REFUSED;
}

static enum txn_step txn_decide(struct txn_run_state *run, const struct txn_op *op,
                                const struct txn_target *target)
{
    const bool same_index = target->found && op->index == target->modify_index;

    switch (op->verb) {
    case TXN_GET:
        return target->found ? TXN_STEP_GET : txn_refuse_step(run, target, "", " doesn't exist");
    case TXN_SET:
        return TXN_STEP_SET;
    case TXN_CAS: /* A CAS with index 0 succeeds only if the record does not exist. */
        return (op->index == 0 ? !target->found : same_index)
                   ? TXN_STEP_SET
                   : txn_refuse_step(run, target, "failed to set ", ", index is stale");
    case TXN_DELETE:
        return TXN_STEP_DELETE;
    case TXN_DELETE_CAS:
        return same_index ? TXN_STEP_DELETE
                          : txn_refuse_step(run, target, "failed to delete ", ", index is stale");
    default: /* An unknown verb; decoding rejects KV-only verbs for these kinds. */
        TXN_REFUSE(run, {target->verb_unknown, op->verb_text});
        return TXN_STEP_REFUSED;
    }
}

void txn_node_verify(struct txn_run_state *run, const struct txn_op *op)
{
    struct uuid id;

    if (op->verb == TXN_GET) {
        return;
    }
    if (op->node.name.size == 0) {
        txn_refuse_text(run, "Must provide node");
    } else if (op->node.id.size > 0 && op->node.id.size != UUID_TEXT_BYTES) {
        txn_refuse_text(run, "Bad node ID: uuid string is wrong length");
    } else if (op->node.id.size > 0 && !uuid_parse(op->node.id, &id)) {
        txn_refuse_text(run, "Bad node ID: uuid is improperly formatted");
    }
}

static bool txn_node_find(struct txn_run_state *run, const struct txn_op *op,
                          struct catalog_node *node)
{
    if (op->verb == TXN_GET && op->node.id.size > 0) {
        return catalog_node_find_by_id(run->txn, op->node.id, node);
    }
    return catalog_node_find(run->txn, op->node.name, node);
}

static void txn_node_set(struct txn_run_state *run, const struct txn_op *op)
{
    const struct catalog_registration registration = {.node = op->node, .address_optional = true};
    struct catalog_node node;

    if (!txn_register(run, &registration)) {
        return;
    }
    if (store_require(run->txn, catalog_node_find(run->txn, op->node.name, &node))) {
        txn_result_put_node(run, &node);
    }
}

void txn_node_run(struct txn_run_state *run, const struct txn_op *op)
{
    struct catalog_node node = {0};
    const bool found = txn_node_find(run, op, &node);
    const struct txn_target target = {
        .kind = "node ",
        .verb_unknown = "unknown Node verb ",
        .id = op->node.name,
        .found = found,
        .modify_index = node.modify_index,
    };

    switch (txn_decide(run, op, &target)) {
    case TXN_STEP_GET:
        txn_result_put_node(run, &node);
        break;
    case TXN_STEP_SET:
        txn_node_set(run, op);
        break;
    case TXN_STEP_DELETE:
        txn_deregister(run, op->node.name, SLICE_EMPTY, SLICE_EMPTY);
        break;
    case TXN_STEP_REFUSED:
        break;
    }
}

void txn_service_verify(struct txn_run_state *run, const struct txn_op *op)
{
    const struct slice address = op->service.address;

    if (op->verb == TXN_GET) {
        return;
    }
    if (op->service.id.size > 0 && op->service.name.size == 0) {
        txn_refuse_text(run, "Must provide service name with ID");
    } else if (slice_equal(address, SLICE_LITERAL("0.0.0.0")) ||
               slice_equal(address, SLICE_LITERAL("::"))) {
        txn_refuse_text(run, "Invalid service address");
    }
}

/* A read shows the tags as a listing does. They may then borrow from `scratch`. */
static void txn_show_tags(struct txn_run_state *run, struct slice node, struct slice service_id,
                          struct strings *tags, struct buffer *scratch)
{
    if (feature_level_get(run->txn) >= FEATURE_LEVEL_1_3) {
        instance_show_tags(run->txn, node, service_id, tags, scratch);
    }
}

static void txn_service_get(struct txn_run_state *run, struct catalog_service service)
{
    struct buffer tags = {0};

    txn_show_tags(run, service.node, service.id, &service.tags, &tags);
    txn_result_put_service(run, &service);
    buffer_deinit(&tags);
}

static void txn_service_set(struct txn_run_state *run, const struct txn_op *op, struct slice id)
{
    struct catalog_registration registration = {.node = {.name = op->service.node},
                                                .skip_node_update = true,
                                                .has_service = true,
                                                .service = op->service};
    struct catalog_service service;
    struct catalog_node node;

    if (!catalog_node_find(run->txn, op->service.node, &node)) {
        txn_refuse_text(run, "Missing node registration");
        return;
    }
    registration.service.id = id;
    if (!txn_register(run, &registration)) {
        return;
    }
    if (store_require(run->txn, catalog_service_find(run->txn, op->service.node, id, &service))) {
        txn_result_put_service(run, &service);
    }
}

void txn_service_run(struct txn_run_state *run, const struct txn_op *op)
{
    const struct slice name = op->service.node;
    const struct slice id =
        op->verb != TXN_GET && op->service.id.size == 0 ? op->service.name : op->service.id;
    struct catalog_service service = {0};
    const bool found = catalog_service_find(run->txn, name, id, &service);
    const struct txn_target target = {
        .kind = "service ",
        .verb_unknown = "unknown Service verb ",
        .id = id,
        .node = &name,
        .found = found,
        .modify_index = service.modify_index,
    };

    switch (txn_decide(run, op, &target)) {
    case TXN_STEP_GET:
        txn_service_get(run, service);
        break;
    case TXN_STEP_SET:
        txn_service_set(run, op, id);
        break;
    case TXN_STEP_DELETE:
        /* With an empty service ID, txn_deregister would remove the whole node. */
        if (id.size > 0) {
            txn_deregister(run, name, id, SLICE_EMPTY);
        }
        break;
    case TXN_STEP_REFUSED:
        break;
    }
}

/* Returns the static error message for the write of a health check, or NULL if it is allowed. The
 * messages are those that Consul uses for transactions, which differ from those of the catalog
 * endpoint. */
static const char *txn_check_fault(struct store_txn *txn, const struct catalog_check *check)
{
    struct catalog_node node;
    struct catalog_service service;

    if (!catalog_node_find(txn, check->node, &node)) {
        return "Missing node registration";
    }
    if (check->service_id.size > 0 &&
        !catalog_service_find(txn, check->node, check->service_id, &service)) {
        return "Missing service registration";
    }
    if (check->id.size == 0) {
        return "failed inserting check: object missing primary index";
    }
    return NULL;
}

static void txn_check_get(struct txn_run_state *run, struct catalog_check check)
{
    struct buffer tags = {0};

    txn_show_tags(run, check.node, check.service_id, &check.service_tags, &tags);
    txn_result_put_check(run, &check);
    buffer_deinit(&tags);
}

static void txn_check_set(struct txn_run_state *run, const struct txn_op *op, struct slice id)
{
    struct catalog_registration registration = {
        .node = {.name = op->check.node}, .skip_node_update = true, .check_count = 1};
    struct catalog_check check = op->check;
    struct buffer record = {0};

    check.id = id;
    const char *fault = txn_check_fault(run->txn, &check);

    if (fault != NULL) {
        txn_refuse_text(run, fault);
        return;
    }
    txn_put_record(&record, &catalog_check_schema, &check);
    registration.checks = store_bytes(run->txn, &record);
    const bool registered = store_ok(run->txn) && txn_register(run, &registration);

    buffer_deinit(&record);
    if (registered &&
        store_require(run->txn, catalog_check_find(run->txn, op->check.node, id, &check))) {
        txn_result_put_check(run, &check);
    }
}

void txn_check_run(struct txn_run_state *run, const struct txn_op *op)
{
    const struct slice name = op->check.node;
    const struct slice id =
        op->verb != TXN_GET && op->check.id.size == 0 ? op->check.name : op->check.id;
    struct catalog_check check = {0};
    const bool found = catalog_check_find(run->txn, name, id, &check);
    const struct txn_target target = {
        .kind = "check ",
        .verb_unknown = "unknown Check verb ",
        .id = id,
        .node = &name,
        .found = found,
        .modify_index = check.modify_index,
    };

    switch (txn_decide(run, op, &target)) {
    case TXN_STEP_GET:
        txn_check_get(run, check);
        break;
    case TXN_STEP_SET:
        txn_check_set(run, op, id);
        break;
    case TXN_STEP_DELETE:
        /* With an empty check ID, txn_deregister would remove the whole node. */
        if (id.size > 0) {
            txn_deregister(run, name, SLICE_EMPTY, id);
        }
        break;
    case TXN_STEP_REFUSED:
        break;
    }
}
