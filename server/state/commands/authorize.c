/* Decides which permissions a catalog write or a transaction needs. The catalog ignores the case of
 * names, but ACL rules are case-sensitive. A write therefore needs permission for both the given
 * and the stored spelling of a name. */

#include "server/state/commands/authorize.h"

#include "kv/catalog/primary.h"
#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/state/commands/validate.h"
#include "server/state/tables/check_schedule.h"

static bool may_write_service(const struct caller *caller, struct slice name)
{
    return caller_may(caller, RESOURCE_SERVICE, name, ACCESS_WRITE);
}

static bool may_write_node(const struct caller *caller, struct facts *facts, struct slice name)
{
    struct slice stored;

    return caller_may(caller, RESOURCE_NODE, name, ACCESS_WRITE) &&
           (!facts_node_name(facts, name, &stored) ||
            caller_may(caller, RESOURCE_NODE, stored, ACCESS_WRITE));
}

/* Registering a node with another node's ID replaces that other node, so the caller needs write
 * access to it. */
static bool may_use_node_id(const struct caller *caller, struct facts *facts,
                            const struct catalog_node *node)
{
    struct slice owner;

    return node->id.size == 0 || !facts_node_with_id(facts, node->id, &owner) ||
           slice_equal_nocase(owner, node->name) ||
           caller_may(caller, RESOURCE_NODE, owner, ACCESS_WRITE);
}

/* Checks that the caller may add an instance to a service. Lookups return the instances of all
 * spellings together, so the caller needs write access to the existing spellings too. */
static bool may_join_service(const struct caller *caller, struct facts *facts, struct slice name)
{
    struct slice others[FACTS_SPELLINGS_MAX];
    const size_t count = facts_service_spellings(facts, name, others);
    bool may = may_write_service(caller, name);

    for (size_t i = 0; may && i < count; i++) {
        may = may_write_service(caller, others[i]);
    }
    return may;
}

struct slice caller_denied_destination(const struct caller *caller, const json_t *proxy)
{
    /* The object is stored as it was sent, and Consul accepts both spellings, in any case. */
    static const char *const members[] = {"DestinationServiceName", "destination_service_name"};

    for (size_t i = 0; proxy != NULL && i < ARRAY_COUNT(members); i++) {
        const struct slice name = json_slice(json_find(proxy, members[i]));

        if (name.size > 0 && !may_write_service(caller, name)) {
            return name;
        }
    }
    return SLICE_EMPTY;
}

/* Patroni's site token must not declare the leader key of another cluster on the same host. */
static bool may_declare(const struct caller *caller, const struct catalog_service *service)
{
    struct slice leader_key, member;

    return !primary_declared(service, &leader_key, &member) ||
           slice_starts_with(leader_key, caller_scope(caller));
}

static bool may_set_service(const struct caller *caller, struct facts *facts, struct slice node,
                            const struct catalog_service *service)
{
    const struct slice id = service->id.size > 0 ? service->id : service->name;
    json_t *extra = validate_parse_extra(service->extra);
    const bool may_proxy =
        caller_denied_destination(caller, json_object_get(extra, "Proxy")).size == 0;
    struct slice stored;

    json_decref(extra);
    if (!may_proxy || !caller_reaches(caller, node) || !may_declare(caller, service)) {
        return false;
    }
    if (!facts_service_name(facts, node, id, &stored)) {
        return may_join_service(caller, facts, service->name);
    }
    return may_write_service(caller, stored) &&
           (service->name.size == 0 || slice_equal(service->name, stored) ||
            may_join_service(caller, facts, service->name));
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

/* Checks that the caller may write `check` for the service that it names, or else for its node.
 * `along` is the service that is registered together with the check, or NULL. */
static int authorize_check_target(const struct caller *caller, struct facts *facts,
                                  struct slice node, const struct catalog_check *check,
                                  const struct catalog_service *along)
{
    struct slice service;

    if (check->service_id.size == 0) {
        return may_write_node(caller, facts, node) ? 0 : CALLER_EDENIED;
    }
    if (along != NULL && slice_equal_nocase(along->id, check->service_id)) {
        return 0;
    }
    if (!facts_service_name(facts, node, check->service_id, &service)) {
        return CALLER_EMISSING;
    }
    return may_write_service(caller, service) ? 0 : CALLER_EDENIED;
}

/* Checks that the caller may write `check`. `along` is as for authorize_check_target. */
static int authorize_check(const struct caller *caller, struct facts *facts, struct slice node,
                           const struct catalog_check *check, const struct catalog_service *along,
                           struct errmsg *err)
{
    const struct slice id = check->id.size > 0 ? check->id : check->name;
    const bool owns_node = may_write_node(caller, facts, node);
    struct slice owner;
    struct catalog_check stored;

    if (!caller_reaches(caller, node)) {
        return CALLER_EDENIED;
    }
    /* Unlike Consul 1.8, also require write access to the check that is being replaced, because
     * sessions may depend on it. The serfHealth check belongs to its node even before it exists. */
    if (!owns_node && (slice_equal_nocase(id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID)) ||
                       (facts_check_service(facts, node, id, &owner) &&
                        (owner.size == 0 || !may_write_service(caller, owner))))) {
        return CALLER_EDENIED;
    }
    const int rc = authorize_check_target(caller, facts, node, check, along);

    /* Unlike in Consul, write access to the node is enough to report a result, as it is to remove
     * the check or its service. An agent can then report one after the service's token has been
     * deleted. */
    if (rc != 0 && owns_node && facts_check(facts, node, id, &stored) &&
        check_only_reports(check, &stored)) {
        return 0;
    }
    if (rc == CALLER_EMISSING) {
        return errmsg_set(err, rc, "Unknown service '%.*s' for check '%.*s'",
                          (int)check->service_id.size, check->service_id.data, (int)id.size,
                          id.data);
    }
    return rc;
}

/* Returns true if the registration's node exists and the registration does not change it. */
static bool registration_keeps_node(struct facts *facts,
                                    const struct catalog_registration *registration)
{
    const struct catalog_node *node = &registration->node;
    struct catalog_node stored;
    struct slice name;

    /* The node's other fields need no fact, because the registration will skip the node. */
    return facts_node_name(facts, node->name, &name) &&
           (registration->skip_node_update ||
            (catalog_node_find(facts->txn, node->name, &stored) &&
             catalog_record_equal(&catalog_node_schema, node, &stored)));
}

int caller_authorize_register(const struct caller *caller, struct facts *facts,
                              struct catalog_registration *registration, struct errmsg *err)
{
    const struct catalog_service *service =
        registration->has_service ? &registration->service : NULL;
    const struct slice node = registration->node.name;
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;
    int rc = 0;

    if (!may_write_node(caller, facts, node)) {
        /* A registration of an unchanged node alone would still add an entry to the Raft log. */
        if ((service == NULL && registration->check_count == 0) ||
            !registration_keeps_node(facts, registration)) {
            return CALLER_EDENIED;
        }
        registration->skip_node_update = true;
    }
    if (!may_use_node_id(caller, facts, &registration->node) ||
        (service != NULL && !may_set_service(caller, facts, node, service))) {
        return CALLER_EDENIED;
    }
    for (uint32_t i = 0; rc == 0 && i < registration->check_count; i++) {
        rc = catalog_check_decode(reader_string(&it), &check)
                 ? authorize_check(caller, facts, node, &check, service, err)
                 : CALLER_EDENIED;
    }
    return rc;
}

int caller_authorize_deregister(const struct caller *caller, struct facts *facts, struct slice node,
                                struct slice service_id, struct slice check_id, struct errmsg *err)
{
    struct slice service;

    if (may_write_node(caller, facts, node)) {
        return 0;
    }
    if (!caller_reaches(caller, node)) {
        return CALLER_EDENIED;
    }
    if (service_id.size > 0) {
        if (!facts_service_name(facts, node, service_id, &service)) {
            return errmsg_set(err, CALLER_EMISSING, "Unknown service '%.*s'", (int)service_id.size,
                              service_id.data);
        }
        return may_write_service(caller, service) ? 0 : CALLER_EDENIED;
    }
    if (check_id.size == 0) {
        return CALLER_EDENIED;
    }
    if (!facts_check_service(facts, node, check_id, &service)) {
        return errmsg_set(err, CALLER_EMISSING, "Unknown check '%.*s'", (int)check_id.size,
                          check_id.data);
    }
    return service.size > 0 && may_write_service(caller, service) ? 0 : CALLER_EDENIED;
}

/* --- sessions --- */

/* Returns true if the session locks a key that starts with `prefix`. */
static bool session_locks_below(struct store_txn *txn, const struct uuid *id, struct slice prefix)
{
    struct buffer start = {0};

    buffer_append(&start, id->bytes, UUID_BYTES);
    buffer_append_slice(&start, prefix);
    const bool locks = store_has_prefix(txn, STORE_SESSION_KEY, store_bytes(txn, &start));

    buffer_deinit(&start);
    return locks;
}

static bool session_is_of_scope(struct store_txn *txn, const struct session *session,
                                struct slice scope)
{
    if (scope.size == 0) {
        return true;
    }
    if (session->scope.size > 0) {
        return slice_equal(session->scope, scope);
    }
    /* The session is older than feature level 6, or an ordinary token has created it. A denial
     * would demote a primary, so its locks decide. */
    return session_locks_below(txn, &session->id, scope) ||
           !session_locks_below(txn, &session->id, SLICE_EMPTY);
}

bool caller_may_write_session(const struct caller *caller, struct store_txn *txn,
                              const struct session *session)
{
    return caller_may(caller, RESOURCE_SESSION, session->node, ACCESS_WRITE) &&
           session_is_of_scope(txn, session, caller_scope(caller));
}

bool caller_may_lock_with(const struct caller *caller, struct store_txn *txn, const struct uuid *id)
{
    const struct slice scope = caller_scope(caller);
    struct session session;

    return scope.size == 0 || !session_find(txn, id, &session) ||
           session_is_of_scope(txn, &session, scope);
}

/* --- transactions --- */

static bool may_run_op(const struct caller *caller, struct facts *facts, const struct txn_op *op)
{
    struct errmsg ignored;
    struct uuid session;
    int rc;

    if (op->verb == TXN_GET_TREE) {
        return !caller->key_list || caller_may(caller, RESOURCE_KEY, op->key, ACCESS_LIST);
    }
    if (op->verb == TXN_GET || op->verb == TXN_GET_OR_EMPTY) {
        return true; /* As in Consul, caller_sees_result filters the result instead. */
    }
    switch (op->kind) {
    case TXN_KV:
        if (op->verb == TXN_LOCK && uuid_parse(op->session, &session) &&
            !caller_may_lock_with(caller, facts->txn, &session)) {
            return false;
        }
        return caller_may(caller, RESOURCE_KEY, op->key,
                          op->verb == TXN_DELETE_TREE           ? ACCESS_WRITE_TREE
                          : txn_verb_writes(op->kind, op->verb) ? ACCESS_WRITE
                                                                : ACCESS_READ);
    case TXN_NODE:
        return may_write_node(caller, facts, op->node.name) &&
               may_use_node_id(caller, facts, &op->node);
    case TXN_SERVICE:
        return may_set_service(caller, facts, op->service.node, &op->service);
    case TXN_CHECK:
        rc = authorize_check(caller, facts, op->check.node, &op->check, NULL, &ignored);
        /* CALLER_EMISSING means that the check's service does not exist yet. An earlier operation
         * of the transaction may create it, and that operation is authorized separately. Write
         * access to the service name given in the check is therefore enough. */
        return rc == 0 ||
               (rc == CALLER_EMISSING && may_write_service(caller, op->check.service_name));
    }
    return false;
}

bool caller_authorize_txn(const struct caller *caller, struct facts *facts, struct slice ops,
                          struct buffer *response)
{
    struct reader it = reader_from(ops);
    struct txn_op op;
    bool may = true;

    for (uint32_t i = 0; !caller->unrestricted && txn_op_next(&it, &op); i++) {
        if (may_run_op(caller, facts, &op)) {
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
