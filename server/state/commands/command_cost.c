/* Estimates the work of a command from the number of records that it will visit.
 *
 * The list gives the records that a command visits at worst, apart from a small factor. Each
 * costs time in proportion to its size. A command does the work on a node once, however many of
 * its operations concern that node.
 *
 *   S, C  The services and the checks of a node (node_limit.h).
 *   T     The ties of a node: S ties, each with the ties and checks of a cluster of up to 512.
 *   N     The sessions of a node, and the checks that they name.
 *   L     The locks and prepared queries of the sessions that end: 65,536, and 2 locks and 256
 *         queries for each session.
 *   P     The claims of a cluster's members: 128, or 8192 if they are older than level 10.
 *
 * - Write or delete a key, token, policy, role, prepared query or setting: 1. A token's links
 *   add 512, and a session's queries or a refused lock's search of the journal 256.
 * - The same for a key of Patroni: P, the cluster's ties and their checks, and for a member key
 *   1024 instances and C. In a full table, every 128th new claim reads all 8192. A key with a
 *   history rewrites that, and one other.
 * - Delete a tree, or reap: 65,536 keys. Reaping and a new leader also visit all lock-delays.
 * - Create a session: 256 checks, and a write of each of the 64 checks that follow it.
 * - End a session, also for an early failover: L, and the same 64 writes.
 * - Write or remove a service or its check: the service's checks, and T.
 * - Write or remove a node-level check, or change a node or a member's status: S + T.
 * - A check that is critical or is removed adds N + L.
 * - Remove, rename or replace a node: S + C + T + N + L, and 4096 remembered ties.
 * - A transaction: the sum for the nodes and clusters that it names, 65,536 deleted keys, 64 MiB
 *   of results, and P for each member key.
 * - Coordinates, or a batch of replicated ACLs or of a restore: the records in the command.
 * - A finding about a cluster: its ties and their checks. The expiry of ties: 4096.
 * - Finish or abort a restore, switch primary_follows_lock, or rise to level 8: the whole state.
 * - Authorization adds 20 for each operation or check, the journal 512 entries, and Patroni's
 *   write into the reserve N, or S + C.
 *
 * The sessions of a node have no limit, because nothing may refuse Patroni's session or delay
 * its end. A client that has created several 100,000 of them can therefore build a command that
 * takes seconds. So can one that may remove many full nodes in one transaction. */

#include "server/state/commands/command_cost.h"

#include "kv/catalog/catalog_fields.h"
#include "kv/catalog/catalog_subset.h"
#include "kv/kv.h"
#include "server/state/commands/command_internal.h"

enum {
    /* An estimate counts this many records. Beyond that, it assumes the whole table. */
    ESTIMATE_RECORDS_MAX = 1024,
    /* The cost of a record that is only read, of a key that is written or deleted, and of a
     * catalog record or session that is. */
    COST_READ = 3,
    COST_KEY = 8,
    COST_RECORD = 24,
    /* Each use decodes a stored record again, so this many of its bytes cost one more. */
    COST_STORED_BYTES = 128,
};

struct estimate {
    struct store_txn *txn;
    uint64_t cost;
    size_t counted;
    /* A command reads the services and the sessions of a node at most twice. These are the nodes
     * for which they were added last. */
    struct slice services_of, sessions_of;
};

/* Adds `each` for every record whose key starts with `prefix`. */
static void add_records(struct estimate *estimate, enum store_table table, struct slice prefix,
                        uint64_t each)
{
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, estimate->txn, table, prefix);
    while (store_scan_next(&scan, &key, &value)) {
        if (++estimate->counted > ESTIMATE_RECORDS_MAX) {
            estimate->cost += each * store_table_count(estimate->txn, table);
            break;
        }
        estimate->cost += each + (key.size + value.size) / COMMAND_COST_BYTES;
    }
    store_scan_end(&scan);
}

/* Adds the size of a stored node, or of its service or check `id`, without decoding it. */
static void add_stored(struct estimate *estimate, enum store_table table, struct slice node,
                       struct slice id)
{
    struct catalog_key key;
    struct slice value;

    if (catalog_key_begin(&key, node) && (table == STORE_NODE || catalog_key_add(&key, id)) &&
        store_find(estimate->txn, table, catalog_key_slice(&key), &value)) {
        estimate->cost += value.size / COST_STORED_BYTES;
    }
}

static void add_sessions(struct estimate *estimate, struct slice node, uint64_t each)
{
    struct catalog_key prefix;

    if (!slice_equal(estimate->sessions_of, node) && catalog_key_begin(&prefix, node)) {
        estimate->sessions_of = node;
        prefix.data[prefix.size++] = '\0';
        add_records(estimate, STORE_SESSION_NODE, catalog_key_slice(&prefix), each);
    }
}

static void add_services(struct estimate *estimate, struct slice node)
{
    if (!slice_equal(estimate->services_of, node)) {
        estimate->services_of = node;
        estimate->cost += COST_READ * catalog_tally(estimate->txn, node, CATALOG_TALLY_SERVICES);
    }
}

static void add_node_removal(struct estimate *estimate, struct slice node)
{
    estimate->cost += COST_RECORD * (catalog_tally(estimate->txn, node, CATALOG_TALLY_SERVICES) +
                                     catalog_tally(estimate->txn, node, CATALOG_TALLY_CHECKS));
    estimate->sessions_of = SLICE_EMPTY;
    add_sessions(estimate, node, COST_RECORD);
}

static void add_node(struct estimate *estimate, const struct catalog_node *node)
{
    struct catalog_node stored;

    if (catalog_node_find_by_id(estimate->txn, node->id, &stored) &&
        !slice_equal_nocase(stored.name, node->name)) {
        add_node_removal(estimate, stored.name);
    } else if (catalog_node_find(estimate->txn, node->name, &stored) &&
               !catalog_record_equal(&catalog_node_schema, node, &stored)) {
        add_services(estimate, node->name);
    }
}

static void add_check(struct estimate *estimate, struct slice node,
                      const struct catalog_check *check)
{
    estimate->cost += COST_RECORD;
    add_stored(estimate, STORE_CHECK, node, check->id.size > 0 ? check->id : check->name);
    if (check->service_id.size == 0) {
        add_services(estimate, node);
    } else {
        add_stored(estimate, STORE_SERVICE, node, check->service_id);
    }
    if ((check->status.size == 0 || catalog_check_is_critical(check)) &&
        (check->id.size == 0 || session_may_need(estimate->txn, node, &check->id, 1))) {
        add_sessions(estimate, node, COST_READ);
    }
}

static void add_service_checks(struct estimate *estimate, struct slice node,
                               struct slice service_id)
{
    struct catalog_subset checks;
    struct catalog_check check;

    catalog_subset_of_service(&checks, estimate->txn, node, service_id);
    while (catalog_subset_next(&checks, &check)) {
        /* A check can have 100,000 tags, so its bytes count too. */
        estimate->counted += 1 + check.service_tags.packed.size / COMMAND_COST_BYTES;
        if (estimate->counted > ESTIMATE_RECORDS_MAX) {
            estimate->cost +=
                COST_RECORD * catalog_tally(estimate->txn, node, CATALOG_TALLY_CHECKS);
            break;
        }
        estimate->cost += COST_RECORD;
    }
    catalog_subset_end(&checks);
}

/* A new address or port is written into the service's checks, so that their watchers wake. */
static void add_service(struct estimate *estimate, struct slice node,
                        const struct catalog_service *service)
{
    const struct slice id = service->id.size > 0 ? service->id : service->name;
    struct catalog_service stored;

    add_stored(estimate, STORE_SERVICE, node, id);
    if (catalog_service_find(estimate->txn, node, id, &stored) &&
        (stored.port != service->port || !slice_equal(stored.address, service->address))) {
        add_service_checks(estimate, node, id);
    }
}

static void add_registration(struct estimate *estimate,
                             const struct catalog_registration *registration)
{
    struct reader checks = reader_from(registration->checks);
    struct catalog_check check;

    estimate->cost += COST_RECORD;
    if (!registration->skip_node_update) {
        add_node(estimate, &registration->node);
    }
    if (registration->has_service) {
        add_service(estimate, registration->node.name, &registration->service);
    }
    while (catalog_check_decode(reader_string(&checks), &check)) {
        add_check(estimate, registration->node.name, &check);
    }
}

static void add_removal(struct estimate *estimate, struct slice node, struct slice service_id,
                        struct slice check_id)
{
    struct catalog_check check = {.service_id = service_id};

    if (service_id.size == 0 && check_id.size == 0) {
        add_node_removal(estimate, node);
        return;
    }
    if (service_id.size == 0) {
        catalog_check_find(estimate->txn, node, check_id, &check);
    }
    check.status = SLICE_EMPTY; /* A removal ends sessions as a critical check does. */
    add_check(estimate, node, &check);
    if (service_id.size > 0) {
        add_service_checks(estimate, node, service_id);
    }
}

/* Adds the size of the record that an operation returns. */
static void add_result(struct estimate *estimate, const struct txn_op *op)
{
    struct kv_entry entry;

    if (op->kind == TXN_SERVICE) {
        add_stored(estimate, STORE_SERVICE, op->service.node, op->service.id);
    } else if (op->kind == TXN_CHECK) {
        add_stored(estimate, STORE_CHECK, op->check.node, op->check.id);
    } else if (op->kind == TXN_NODE) {
        add_stored(estimate, STORE_NODE, op->node.name, SLICE_EMPTY);
    } else if (kv_find(estimate->txn, op->key, &entry)) {
        estimate->cost += entry.value.size / COMMAND_COST_BYTES;
    }
}

static void add_operation(struct estimate *estimate, const struct txn_op *op)
{
    const bool deletes = op->verb == TXN_DELETE || op->verb == TXN_DELETE_CAS;

    estimate->cost += op->kind == TXN_KV ? COST_KEY : COST_RECORD;
    if (op->verb == TXN_GET_TREE || op->verb == TXN_DELETE_TREE) {
        add_records(estimate, STORE_KV, op->key, op->verb == TXN_GET_TREE ? 1 : COST_KEY);
    } else if (op->verb == TXN_GET || op->verb == TXN_GET_OR_EMPTY) {
        add_result(estimate, op);
    } else if (op->kind == TXN_KV) {
        return;
    } else if (op->kind == TXN_NODE && deletes) {
        add_node_removal(estimate, op->node.name);
    } else if (op->kind == TXN_NODE) {
        add_node(estimate, &op->node);
    } else if (op->kind == TXN_SERVICE && deletes) {
        add_removal(estimate, op->service.node,
                    op->service.id.size > 0 ? op->service.id : op->service.name, SLICE_EMPTY);
    } else if (op->kind == TXN_SERVICE) {
        add_service(estimate, op->service.node, &op->service);
    } else if (deletes) {
        add_removal(estimate, op->check.node, SLICE_EMPTY,
                    op->check.id.size > 0 ? op->check.id : op->check.name);
    } else {
        add_check(estimate, op->check.node, &op->check);
    }
}

uint64_t command_cost(struct store_txn *txn, struct slice command)
{
    struct estimate estimate = {.txn = txn, .cost = COST_KEY + command.size / COMMAND_COST_BYTES};
    struct command decoded;
    struct txn_op op;

    if (!command_decode(command, &decoded)) {
        return estimate.cost;
    }
    if (decoded.type == COMMAND_KV && decoded.kv.verb == COMMAND_KV_DELETE_PREFIX) {
        add_records(&estimate, STORE_KV, decoded.kv.key, COST_KEY);
    } else if (decoded.type == COMMAND_SESSION_DESTROY) {
        add_records(&estimate, STORE_SESSION_KEY,
                    slice_from((const char *)decoded.destroy.id.bytes, UUID_BYTES), 2 * COST_KEY);
    } else if (decoded.type == COMMAND_REGISTER) {
        add_registration(&estimate, &decoded.registration);
    } else if (decoded.type == COMMAND_DEREGISTER) {
        add_removal(&estimate, decoded.deregister.node, decoded.deregister.service_id,
                    decoded.deregister.check_id);
    } else if (decoded.type == COMMAND_TXN) {
        for (struct reader it = reader_from(decoded.txn_ops); txn_op_next(&it, &op);) {
            add_operation(&estimate, &op);
        }
    }
    return estimate.cost < COMMAND_COST_MAX ? estimate.cost : COMMAND_COST_MAX;
}
