/* Decides which permissions a catalog write or a transaction needs. The catalog ignores the case of
 * names, but ACL rules are case-sensitive. A write therefore needs permission for both the given
 * and the stored spelling of a name. */

#include "server/state/commands/authorize.h"

#include "kv/catalog/primary.h"
#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/state/commands/validate.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/check_schedule.h"

bool authorize_has_own_token(const struct caller *caller)
{
    const struct permissions *permissions = caller->permissions;

    return permissions != NULL && permissions->accessor.size > 0 &&
           !slice_equal(permissions->accessor, SLICE_LITERAL(ACL_ANONYMOUS_ID));
}

void authorize_put_refusal(struct buffer *out, const struct caller *caller,
                           enum caller_resource resource, struct slice name)
{
    const struct caller_denial *denial = caller_last_denial(caller);

    buffer_append_text(out, caller_refusal(caller));
    if (!authorize_has_own_token(caller)) {
        return;
    }
    if (denial != NULL) {
        const struct slice kept = slice_from(name.data, min_u64(name.size, sizeof(denial->name)));

        buffer_append_text(out, ": the token lacks ");
        caller_put_permission(out, denial);
        if (denial->resource == resource && caller_resource_is_named(resource) &&
            slice_equal(kept, slice_from(denial->name, denial->name_size))) {
            buffer_append_text(out, denial->access == ACCESS_WRITE_TREE
                                        ? " on some keys that start with "
                                        : " on ");
            buffer_append_quoted(out, name);
        }
    } else if (!caller_may_read_something(caller)) {
        buffer_append_text(out, ": the token has no permissions");
    } else if (!caller_may_write_something(caller)) {
        buffer_append_text(out, ": the token has no write permission");
    } else if (caller->permissions->node.size > 0) {
        buffer_append_text(out, ": " AUTHORIZE_LIMITED);
    }
}

/* Returns `within`, which says whether a write stays on the host and in the cluster of a site
 * token. If it does not, no permission would help, so the refusal must not name one. */
static bool limit_admits(const struct caller *caller, bool within)
{
    if (!within) {
        caller_forget_denial(caller);
    }
    return within;
}

static bool may_write_service(const struct caller *caller, struct slice name)
{
    return caller_may(caller, RESOURCE_SERVICE, name, ACCESS_WRITE);
}

static bool may_write_node(const struct caller *caller, struct guard *guard, struct slice name)
{
    struct slice stored;

    return caller_may(caller, RESOURCE_NODE, name, ACCESS_WRITE) &&
           (!guard_node_name(guard, name, &stored) ||
            caller_may(caller, RESOURCE_NODE, stored, ACCESS_WRITE));
}

/* Registering a node with another node's ID replaces that other node, so the caller needs write
 * access to it. */
static bool may_use_node_id(const struct caller *caller, struct guard *guard,
                            const struct catalog_node *node)
{
    struct slice owner;

    return node->id.size == 0 || !guard_node_with_id(guard, node->id, &owner) ||
           slice_equal_nocase(owner, node->name) ||
           caller_may(caller, RESOURCE_NODE, owner, ACCESS_WRITE);
}

/* Checks that the caller may add an instance to a service. Lookups return the instances of all
 * spellings together, so the caller needs write access to the existing spellings too. */
static bool may_join_service(const struct caller *caller, struct guard *guard, struct slice name)
{
    struct slice others[GUARD_SPELLINGS_MAX];
    const size_t count = guard_service_spellings(guard, name, others);
    bool may = may_write_service(caller, name);

    for (size_t i = 0; may && i < count; i++) {
        may = may_write_service(caller, others[i]);
    }
    return may;
}

struct slice authorize_denied_destination(const struct caller *caller, const json_t *proxy)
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

static bool may_set_service(const struct caller *caller, struct guard *guard, struct slice node,
                            const struct catalog_service *service)
{
    const struct slice id = service->id.size > 0 ? service->id : service->name;
    json_t *extra = validate_parse_extra(service->extra);
    const bool may_proxy =
        authorize_denied_destination(caller, json_object_get(extra, "Proxy")).size == 0;
    struct slice stored;

    json_decref(extra);
    if (!limit_admits(caller, caller_reaches(caller, node) && may_declare(caller, service)) ||
        !may_proxy) {
        return false;
    }
    if (!guard_service_name(guard, node, id, &stored)) {
        return may_join_service(caller, guard, service->name);
    }
    return may_write_service(caller, stored) &&
           (service->name.size == 0 || slice_equal(service->name, stored) ||
            may_join_service(caller, guard, service->name));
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
static int authorize_check_target(const struct caller *caller, struct guard *guard,
                                  struct slice node, const struct catalog_check *check,
                                  const struct catalog_service *along)
{
    struct slice service;

    if (check->service_id.size == 0) {
        return may_write_node(caller, guard, node) ? 0 : AUTHORIZE_EDENIED;
    }
    if (along != NULL && slice_equal_nocase(along->id, check->service_id)) {
        return 0;
    }
    if (!guard_service_name(guard, node, check->service_id, &service)) {
        return AUTHORIZE_EMISSING;
    }
    return may_write_service(caller, service) ? 0 : AUTHORIZE_EDENIED;
}

/* Checks that the caller may write `check`. `along` is as for authorize_check_target. */
static int authorize_check(const struct caller *caller, struct guard *guard, struct slice node,
                           const struct catalog_check *check, const struct catalog_service *along,
                           struct errmsg *err)
{
    const struct slice id = check->id.size > 0 ? check->id : check->name;
    const bool owns_node = may_write_node(caller, guard, node);
    struct slice owner;
    struct catalog_check stored;

    if (!limit_admits(caller, caller_reaches(caller, node))) {
        return AUTHORIZE_EDENIED;
    }
    /* Unlike Consul 1.8, also require write access to the check that is being replaced, because
     * sessions may depend on it. The serfHealth check belongs to its node even before it exists. */
    if (!owns_node && (slice_equal_nocase(id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID)) ||
                       (guard_check_service(guard, node, id, &owner) &&
                        (owner.size == 0 || !may_write_service(caller, owner))))) {
        return AUTHORIZE_EDENIED;
    }
    const int rc = authorize_check_target(caller, guard, node, check, along);

    /* Unlike in Consul, write access to the node is enough to report a result, as it is to remove
     * the check or its service. An agent can then report one after the service's token has been
     * deleted. */
    if (rc != 0 && owns_node && guard_check(guard, node, id, &stored) &&
        check_only_reports(check, &stored)) {
        return 0;
    }
    if (rc == AUTHORIZE_EMISSING) {
        return errmsg_set(err, rc, "Unknown service '%.*s' for check '%.*s'",
                          (int)check->service_id.size, check->service_id.data, (int)id.size,
                          id.data);
    }
    return rc;
}

/* Returns true if the registration's node exists and the registration does not change it. */
static bool registration_keeps_node(struct guard *guard,
                                    const struct catalog_registration *registration)
{
    const struct catalog_node *node = &registration->node;
    struct catalog_node stored;
    struct slice name;

    /* The node's other fields need no fact, because the registration will skip the node. */
    return guard_node_name(guard, node->name, &name) &&
           (registration->skip_node_update ||
            (catalog_node_find(guard->txn, node->name, &stored) &&
             catalog_record_equal(&catalog_node_schema, node, &stored)));
}

int authorize_register(const struct caller *caller, struct guard *guard,
                       struct catalog_registration *registration, struct errmsg *err)
{
    const struct catalog_service *service =
        registration->has_service ? &registration->service : NULL;
    const struct slice node = registration->node.name;
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;
    int rc = 0;

    if (!may_write_node(caller, guard, node)) {
        /* A registration of an unchanged node alone would still add an entry to the Raft log. */
        if ((service == NULL && registration->check_count == 0) ||
            !registration_keeps_node(guard, registration)) {
            return AUTHORIZE_EDENIED;
        }
        registration->skip_node_update = true;
    }
    if (!may_use_node_id(caller, guard, &registration->node) ||
        (service != NULL && !may_set_service(caller, guard, node, service))) {
        return AUTHORIZE_EDENIED;
    }
    for (uint32_t i = 0; rc == 0 && i < registration->check_count; i++) {
        rc = catalog_check_decode(reader_string(&it), &check)
                 ? authorize_check(caller, guard, node, &check, service, err)
                 : AUTHORIZE_EDENIED;
    }
    return rc;
}

int authorize_deregister(const struct caller *caller, struct guard *guard, struct slice node,
                         struct slice service_id, struct slice check_id, struct errmsg *err)
{
    struct slice service;

    if (may_write_node(caller, guard, node)) {
        return 0;
    }
    if (!limit_admits(caller, caller_reaches(caller, node))) {
        return AUTHORIZE_EDENIED;
    }
    if (service_id.size > 0) {
        if (!guard_service_name(guard, node, service_id, &service)) {
            return errmsg_set(err, AUTHORIZE_EMISSING, "Unknown service '%.*s'",
                              (int)service_id.size, service_id.data);
        }
        return may_write_service(caller, service) ? 0 : AUTHORIZE_EDENIED;
    }
    if (check_id.size == 0) {
        return AUTHORIZE_EDENIED;
    }
    if (!guard_check_service(guard, node, check_id, &service)) {
        return errmsg_set(err, AUTHORIZE_EMISSING, "Unknown check '%.*s'", (int)check_id.size,
                          check_id.data);
    }
    return service.size > 0 && may_write_service(caller, service) ? 0 : AUTHORIZE_EDENIED;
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

bool authorize_session_write(const struct caller *caller, struct store_txn *txn,
                             const struct session *session)
{
    return caller_may(caller, RESOURCE_SESSION, session->node, ACCESS_WRITE) &&
           session_is_of_scope(txn, session, caller_scope(caller));
}

bool authorize_lock_with(const struct caller *caller, struct store_txn *txn, const struct uuid *id)
{
    const struct slice scope = caller_scope(caller);
    struct session session;

    return scope.size == 0 || !session_find(txn, id, &session) ||
           session_is_of_scope(txn, &session, scope);
}

/* --- transactions --- */

static bool may_run_op(const struct caller *caller, struct guard *guard, const struct txn_op *op)
{
    struct errmsg ignored;
    struct uuid session;
    int rc;

    if (op->verb == TXN_GET_TREE) {
        return !caller->key_list || caller_may(caller, RESOURCE_KEY, op->key, ACCESS_LIST);
    }
    if (op->verb == TXN_GET || op->verb == TXN_GET_OR_EMPTY) {
        return true; /* As in Consul, authorize_txn_result filters the result instead. */
    }
    switch (op->kind) {
    case TXN_KV:
        if (op->verb == TXN_LOCK && uuid_parse(op->session, &session) &&
            !authorize_lock_with(caller, guard->txn, &session)) {
            return false;
        }
        return caller_may(caller, RESOURCE_KEY, op->key,
                          op->verb == TXN_DELETE_TREE           ? ACCESS_WRITE_TREE
                          : txn_verb_writes(op->kind, op->verb) ? ACCESS_WRITE
                                                                : ACCESS_READ);
    case TXN_NODE:
        return may_write_node(caller, guard, op->node.name) &&
               may_use_node_id(caller, guard, &op->node);
    case TXN_SERVICE:
        return may_set_service(caller, guard, op->service.node, &op->service);
    case TXN_CHECK:
        rc = authorize_check(caller, guard, op->check.node, &op->check, NULL, &ignored);
        /* AUTHORIZE_EMISSING means that the check's service does not exist yet. An earlier
         * operation of the transaction may create it, and that operation is authorized separately.
         * Write access to the service name given in the check is therefore enough. */
        return rc == 0 ||
               (rc == AUTHORIZE_EMISSING && may_write_service(caller, op->check.service_name));
    }
    return false;
}

bool authorize_txn(const struct caller *caller, struct guard *guard, struct slice ops,
                   struct buffer *response)
{
    struct reader it = reader_from(ops);
    struct buffer text = {0};
    struct txn_op op;
    bool may = true;

    for (uint32_t i = 0; !caller->unrestricted && txn_op_next(&it, &op); i++) {
        caller_forget_denial(caller);
        if (may_run_op(caller, guard, &op)) {
            continue;
        }
        if (may) {
            buffer_put_u8(response, false);
        }
        may = false;
        buffer_clear(&text);
        authorize_put_refusal(&text, caller, op.kind == TXN_KV ? RESOURCE_KEY : RESOURCE_PUBLIC,
                              op.kind == TXN_KV ? op.key : SLICE_EMPTY);
        txn_error_put(response, i, buffer_slice(&text));
    }
    response->failed |= text.failed;
    buffer_deinit(&text);
    return may;
}

bool authorize_txn_result(const struct caller *caller, const struct txn_result *result)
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
