/* Counts the services, checks and locks that a client's command would add to a node. */

#include "server/state/commands/node_limit.h"

#include "kv/catalog/catalog_subset.h"
#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command_internal.h"
#include "server/state/commands/state_limit.h"

enum {
    NAME_BYTES_SHOWN = 100,
    /* If a node has more sessions than this, all locks of the site count as the node's. */
    SESSIONS_COUNTED_MAX = 1024,
};

struct addition {
    struct store_txn *txn;
    struct errmsg *err;
    /* The new records so far. A transaction counts those of all its nodes together. */
    uint64_t services, checks, locks;
    size_t copied_bytes; /* The tags that a transaction copies into checks. */
    struct memo counted; /* The nodes whose locks have been counted. */
};

static bool refuse(const struct addition *addition, struct slice node, const char *what, int limit)
{
    return errmsg_fail(addition->err, "too many %s on the node \"%.*s\" (limit: %d)", what,
                       node.size < NAME_BYTES_SHOWN ? (int)node.size : NAME_BYTES_SHOWN,
                       node.size > 0 ? node.data : "", limit);
}

/* Returns true if the record that has `id`, or else `name` as its ID, does not exist yet. */
static bool is_new(struct store_txn *txn, enum store_table table, struct slice node,
                   struct slice id, struct slice name)
{
    struct catalog_key key;

    return catalog_key_begin(&key, node) && catalog_key_add(&key, id.size > 0 ? id : name) &&
           !store_has(txn, table, catalog_key_slice(&key));
}

/* Each tie of a node reads the node's record. */
static bool node_fits(const struct addition *addition, const struct catalog_node *node)
{
    return node->tagged_addresses.count / 2 <= NODE_TAGGED_ADDRESSES_MAX ||
           refuse(addition, node->name, "tagged addresses", NODE_TAGGED_ADDRESSES_MAX);
}

static bool list_fits(const char *what, uint32_t count, uint32_t stored_count, uint32_t limit,
                      struct errmsg *err)
{
    return count <= limit || count <= stored_count ||
           errmsg_fail(err, "too many %s in one service or check (limit: %u)", what, limit);
}

bool node_limit_lists_fit(const struct catalog_service *service,
                          const struct catalog_service *stored, struct errmsg *err)
{
    const struct catalog_service old = stored != NULL ? *stored : (struct catalog_service){0};

    return list_fits("tags", service->tags.count, old.tags.count, NODE_SERVICE_TAGS_MAX, err) &&
           list_fits("tagged addresses", service->tagged_addresses.count / 3,
                     old.tagged_addresses.count / 3, NODE_TAGGED_ADDRESSES_MAX, err);
}

static bool service_fits(struct addition *addition, struct slice node,
                         const struct catalog_service *service)
{
    struct store_txn *txn = addition->txn;
    const struct slice id = service->id.size > 0 ? service->id : service->name;
    struct catalog_service stored;

    if (!node_limit_lists_fit(service, NULL, addition->err) &&
        !(catalog_service_find(txn, node, id, &stored) &&
          node_limit_lists_fit(service, &stored, addition->err))) {
        return false;
    }
    return !is_new(txn, STORE_SERVICE, node, service->id, service->name) ||
           ++addition->services + catalog_tally(txn, node, CATALOG_TALLY_SERVICES) <=
               NODE_SERVICES_MAX ||
           refuse(addition, node, "services", NODE_SERVICES_MAX);
}

static bool check_fits(struct addition *addition, struct slice node,
                       const struct catalog_check *check)
{
    struct store_txn *txn = addition->txn;

    /* The check of a service gets that service's tags instead of its own. */
    if (check->service_id.size == 0 &&
        !list_fits("tags", check->service_tags.count, 0, NODE_SERVICE_TAGS_MAX, addition->err)) {
        return false;
    }
    return !is_new(txn, STORE_CHECK, node, check->id, check->name) ||
           ++addition->checks + catalog_tally(txn, node, CATALOG_TALLY_CHECKS) <= NODE_CHECKS_MAX ||
           refuse(addition, node, "checks", NODE_CHECKS_MAX);
}

static bool node_has_room_for_locks(struct store_txn *txn, struct slice node)
{
    struct session_scan scan;
    struct session session;
    uint64_t locks = 0, sessions = 0;

    session_scan_begin_node(&scan, txn, node);
    while (session_scan_next(&scan, &session) && ++sessions <= SESSIONS_COUNTED_MAX) {
        locks += catalog_tally_locks(txn, &session.id);
    }
    session_scan_end(&scan);
    return locks < NODE_LOCKS_MAX && sessions <= SESSIONS_COUNTED_MAX;
}

/* A session can always have as many locks as Patroni's needs. */
static bool lock_fits(struct addition *addition, struct slice key, const struct uuid *id)
{
    struct store_txn *txn = addition->txn;
    struct kv_entry entry;
    struct session session;

    if (store_table_count(txn, STORE_SESSION_KEY) < NODE_LOCKS_MAX ||
        (kv_find(txn, key, &entry) && !uuid_is_zero(&entry.session)) ||
        ++addition->locks + catalog_tally_locks(txn, id) <= STATE_SESSION_LOCKS_MAX ||
        !session_find(txn, id, &session)) {
        return true;
    }
    return !memo_is_first(&addition->counted, txn, MEMO_SESSIONS_SCANNED, session.node) ||
           node_has_room_for_locks(txn, session.node) ||
           refuse(addition, session.node, "locks", NODE_LOCKS_MAX);
}

/* Returns true for the ID that an agent gives to the only check of a service, such as Patroni's. */
static bool check_is_only_one(const struct catalog_check *check)
{
    struct slice id = check->id;

    return slice_take_prefix(&id, SLICE_LITERAL("service:")) && slice_equal(id, check->service_id);
}

static bool registration_fits(struct addition *addition, struct slice command,
                              const struct catalog_registration *registration)
{
    const struct slice node = registration->node.name;
    struct reader checks = reader_from(registration->checks);
    struct catalog_check check;
    bool fits = !registration->has_service || service_fits(addition, node, &registration->service);
    bool like_patroni = registration->check_count <= 1;

    while (catalog_check_decode(reader_string(&checks), &check)) {
        fits = fits && check_fits(addition, node, &check);
        like_patroni = like_patroni && check_is_only_one(&check);
    }
    return (fits || (like_patroni && command_serves_patroni(addition->txn, command))) &&
           node_fits(addition, &registration->node);
}

/* A transaction may copy as many tags as a registration. */
static bool copies_fit(struct addition *addition, const struct catalog_check *check)
{
    struct catalog_service service;

    if (check->service_id.size > 0 &&
        catalog_service_find(addition->txn, check->node, check->service_id, &service)) {
        addition->copied_bytes += service.tags.packed.size;
    }
    return addition->copied_bytes <= CATALOG_COPIED_TAGS_BYTES_MAX ||
           errmsg_fail(addition->err,
                       "the checks would hold too many copies of their services' tags (limit: %d "
                       "bytes): use several transactions",
                       CATALOG_COPIED_TAGS_BYTES_MAX);
}

static bool operation_fits(struct addition *addition, const struct txn_op *op)
{
    struct uuid session;

    if (op->verb == TXN_LOCK && uuid_parse(op->session, &session)) {
        return lock_fits(addition, op->key, &session);
    }
    if (op->kind == TXN_KV || (op->verb != TXN_SET && op->verb != TXN_CAS)) {
        return true;
    }
    if (op->kind == TXN_NODE) {
        return node_fits(addition, &op->node);
    }
    return op->kind == TXN_SERVICE ? service_fits(addition, op->service.node, &op->service)
                                   : check_fits(addition, op->check.node, &op->check) &&
                                         copies_fit(addition, &op->check);
}

bool node_limit_concerns(struct slice command)
{
    const enum command_type type = command_type_of(command);

    return type == COMMAND_REGISTER || type == COMMAND_TXN ||
           (type == COMMAND_KV && command_kv_verb_of(command) == COMMAND_KV_LOCK);
}

bool node_limit_fits(struct store_txn *txn, struct slice command, struct errmsg *err)
{
    struct addition addition = {.txn = txn, .err = err};
    struct command decoded;
    struct txn_op op;
    bool fits = true;

    if (!node_limit_concerns(command) || !command_decode(command, &decoded)) {
        return true;
    }
    if (decoded.type == COMMAND_REGISTER) {
        fits = registration_fits(&addition, command, &decoded.registration);
    } else if (decoded.type == COMMAND_KV) {
        fits = lock_fits(&addition, decoded.kv.key, &decoded.kv.session);
    } else {
        for (struct reader it = reader_from(decoded.txn_ops); fits && txn_op_next(&it, &op);) {
            fits = operation_fits(&addition, &op);
        }
    }
    memo_clear(&addition.counted);
    return fits;
}
