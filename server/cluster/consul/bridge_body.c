/* Prepares the JSON body of a request for an RPC call, as a Consul agent does.
 *
 * Consul's servers trust their agents, and crash on some malformed calls. A record is therefore
 * always an object here, and a list has no null items. */

#include "kv/catalog/catalog_fields.h"
#include "kv/util/macros.h"
#include "server/base/json_flags.h"
#include "server/base/random.h"
#include "server/cluster/consul/bridge_internal.h"
#include "server/gossip/events.h"
#include "server/state/json/record_pack.h"
#include "server/state/json/session_json.h"

enum { TXN_OPERATIONS_MAX = 128 };

/* JSON member names are case-insensitive in Consul, but MessagePack names are not. Consul would
 * silently ignore a member in another spelling. The maps in the first list have free-form keys. */
static const char data_members[] = "Meta NodeMeta ServiceMeta Header Config";
static const char members[] =
    "AccessorID Address Behavior Body Check CheckID Checks Connect Datacenter Datacenters "
    "Definition DeregisterCriticalServiceAfter Description DestinationName DestinationNamespace "
    "DestinationServiceID DestinationServiceName DestinationType DNS EnableTagOverride "
    "ExpirationTime ExpirationTTL Expose Failover Flags Forwarded HTTP ID IgnoreCheckIDs Index "
    "Interval Key Kind KV Local LocalBindAddress LocalBindPort LocalServiceAddress "
    "LocalServicePort LockDelay MeshGateway Method Mode ModifyIndex Name Namespace Native Near "
    "NearestN Node NodeChecks NodeIdentities NodeName Notes OnlyPassing Output Passing Policies "
    "Port Proxy Regexp RemoveEmptyTags Roles Rules SecretID Service ServiceChecks ServiceID "
    "ServiceIdentities ServiceName ServiceTags Session SkipNodeUpdate SocketPath Status "
    "TaggedAddresses Tags TCP Template TemplatedPolicies TemplateName TemplateVariables Timeout "
    "TLSSkipVerify Token TTL Type Upstreams Value Verb Warning Weights";

/* Returns the word in the space-separated `words` that equals `name` in any case, or an empty
 * slice. */
static struct slice find_word(const char *words, struct slice name)
{
    for (const char *at = words; *at != '\0'; at += *at == ' ') {
        const struct slice word = slice_from(at, strcspn(at, " "));

        if (slice_equal_nocase(word, name)) {
            return word;
        }
        at += word.size;
    }
    return SLICE_EMPTY;
}

/* Returns Consul's spelling of a member's name, or `name` itself if it is unknown. Sets `*is_data`
 * if the member is a map with free-form keys. */
static struct slice spell_member(struct slice name, bool *is_data)
{
    struct slice known = find_word(data_members, name);

    *is_data = known.size > 0;
    if (known.size == 0) {
        known = find_word(members, name);
    }
    if (known.size > 0) {
        return known;
    }
    const struct catalog_field *field = catalog_field_find_optional(name);

    if (field == NULL || field->name == NULL ||
        !slice_equal_nocase(slice_from_text(field->name), name)) {
        return name;
    }
    *is_data = field->type == CATALOG_MAP;
    return slice_from_text(field->name);
}

/* Returns a copy of `value` in Consul's spelling and without null items. The keys of `value` itself
 * are kept if `free_keys` is set. Returns NULL if the value is too deep or memory runs out. */
static json_t *respell(json_t *value, bool free_keys, unsigned depth)
{
    if (!json_is_array(value) && !json_is_object(value)) {
        return json_incref(value);
    }
    json_t *copy = depth > RECORD_DEPTH_MAX ? NULL
                   : json_is_array(value)   ? json_array()
                                            : json_object();
    bool ok = copy != NULL;
    const char *key;
    json_t *item;

    for (size_t i = 0; ok && i < json_array_size(value); i++) {
        item = json_array_get(value, i);
        ok =
            json_is_null(item) || json_array_append_new(copy, respell(item, false, depth + 1)) == 0;
    }
    json_object_foreach(value, key, item)
    {
        const struct slice name = slice_from_text(key);
        bool is_data = false;
        const struct slice spelled = free_keys ? name : spell_member(name, &is_data);
        const bool addresses = !free_keys && slice_equal(spelled, SLICE_LITERAL("TaggedAddresses"));

        ok = ok && json_object_setn_new(copy, spelled.data, spelled.size,
                                        is_data ? json_incref(item)
                                                : respell(item, addresses, depth + 1)) == 0;
    }
    if (!ok) {
        json_decref(copy);
    }
    return ok ? copy : NULL;
}

bool bridge_body_parse(struct bridge_call *call, json_t **out)
{
    enum { FLAGS_DEPTH = 3 }; /* the list, an operation, and its member "KV" */
    const bool list = call->route->prepare == bridge_prepare_txn;
    json_error_t error = {.text = "the body has the wrong type or is nested too deeply"};
    json_error_t syntax;
    struct buffer quoted = {0};
    struct slice body = buffer_slice(&call->body);

    if (list) {
        json_quote_flags(&quoted, body, FLAGS_DEPTH);
        body = quoted.failed ? body : buffer_slice(&quoted);
    }
    json_t *root = body.size == 0
                       ? json_object()
                       : json_loadb(body.data, body.size, JSON_DISABLE_EOF_CHECK, &syntax);

    buffer_deinit(&quoted);
    if (root == NULL && call->body.size > 0) {
        error = syntax;
    }
    *out = (list ? json_is_array(root) : json_is_object(root)) ? respell(root, false, 0) : NULL;
    json_decref(root);
    return *out != NULL || bridge_fail(call, 400, "Request decode failed: %s", error.text);
}

/* Sets a member, taking `value`. Returns false after bridge_fail if memory runs out. */
static bool set(struct bridge_call *call, json_t *object, const char *name, json_t *value)
{
    return json_object_set_new(object, name, value) == 0 ||
           bridge_fail(call, 400, "Request decode failed: cannot encode %s", name);
}

bool bridge_prepare_id(struct bridge_call *call, json_t **body)
{
    const char *name = strcmp(call->route->body, "ACLToken") == 0 ? "AccessorID" : "ID";
    const struct slice id = json_slice(json_object_get(*body, name));

    if (id.size > 0 && !slice_equal(id, call->name) && strcmp(call->route->body, "Query") != 0) {
        return bridge_fail(call, 400, "Bad request: %s in URL and payload do not match", name);
    }
    return set(call, *body, name, json_stringn(call->name.data, call->name.size));
}

bool bridge_prepare_session(struct bridge_call *call, json_t **body)
{
    json_t *session = *body;
    const json_t *delay = json_object_get(session, "LockDelay");
    const json_t *checks = json_object_get(session, "Checks");
    const json_t *node_checks = json_object_get(session, "NodeChecks");
    const struct slice node = bridge_node(call);
    int64_t ns;
    struct errmsg err;

    if (bridge_is_from_consul(call)) {
        return true;
    }
    if (!session_json_lock_delay(delay, &ns, &err)) {
        return bridge_fail(call, 400, "Request decode failed: %s", err.text);
    }
    /* An empty Checks list also removes the default of NodeChecks (session_request_resolve_checks).
     */
    const bool unchecked = checks != NULL && json_array_size(checks) == 0;

    return set(call, session, "LockDelay", json_integer(ns)) &&
           (json_is_string(json_object_get(session, "Node")) ||
            set(call, session, "Node", json_stringn(node.data, node.size))) &&
           ((node_checks != NULL && !unchecked) ||
            set(call, session, "NodeChecks",
                unchecked ? json_array() : json_pack("[s]", "serfHealth")));
}

/* Converts a KV operation. RPC nests its fields in "DirEnt", and calls the index ModifyIndex. */
static json_t *txn_kv(json_t *operation)
{
    json_t *index = json_object_get(operation, "Index");
    const struct slice value = json_slice(json_object_get(operation, "Value"));
    struct buffer bytes = {0};
    const bool valid = json_base64_decode(&bytes, value, NULL) &&
                       (index == NULL || json_object_set(operation, "ModifyIndex", index) == 0);

    json_t *converted = valid ? json_pack("{s{sOsO}}", "KV", "Verb",
                                          json_object_get(operation, "Verb"), "DirEnt", operation)
                              : NULL;

    (void)json_object_del(operation, "Verb"); /* These fail only if the member is missing. */
    (void)json_object_del(operation, "Index");
    buffer_deinit(&bytes);
    return converted;
}

/* Returns the RPC form of an operation, or NULL if it is invalid. Sets `*writes` for a write. */
static json_t *txn_operation(json_t *operation, const char *datacenter, bool *writes)
{
    static const char *const kinds[] = {"KV", "Node", "Service", "Check"};

    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        json_t *inner = json_object_get(operation, kinds[i]);
        const struct slice verb = json_slice(json_object_get(inner, "Verb"));
        const struct slice read = find_word(
            i == 0 ? "get get-tree get-or-empty check-index check-session check-not-exists" : "get",
            verb);
        const struct slice write =
            find_word(i == 0 ? "set cas lock unlock delete delete-cas delete-tree"
                             : "set cas delete delete-cas",
                      verb);

        if (!json_is_object(inner)) {
            continue;
        }
        if (verb.size == 0 || !slice_equal(verb, read.size > 0 ? read : write)) {
            return NULL;
        }
        json_t *node = json_object_get(inner, "Node");

        if (json_is_object(node) && json_string_length(json_object_get(node, "Datacenter")) == 0 &&
            json_object_set_new(node, "Datacenter", json_string(datacenter)) != 0) {
            return NULL;
        }
        *writes |= write.size > 0;
        return i == 0 ? txn_kv(inner) : json_pack("{sO}", kinds[i], inner);
    }
    return NULL;
}

bool bridge_prepare_txn(struct bridge_call *call, json_t **body)
{
    const size_t count = json_array_size(*body);
    bool writes = false;

    if (count > TXN_OPERATIONS_MAX) {
        return bridge_fail(call, 413, "Transaction contains too many operations (%zu > %d)", count,
                           TXN_OPERATIONS_MAX);
    }
    for (size_t i = 0; i < count; i++) {
        if (json_array_set_new(
                *body, i, txn_operation(json_array_get(*body, i), call->datacenter, &writes)) !=
            0) {
            return bridge_fail(call, 400, "Failed to parse body: operation %zu is invalid", i);
        }
    }
    call->method = writes ? "Txn.Apply" : "Txn.Read";
    return true;
}

bool bridge_prepare_event(struct bridge_call *call, json_t **body)
{
    struct buffer name = {0}, encoded = {0};

    (void)body;
    if (bridge_is_from_consul(call)) {
        return true; /* That agent has encoded the event. */
    }
    events_encode(&name, &encoded,
                  &(struct event){.id = random_uuid(),
                                  .name = call->name,
                                  .payload = buffer_slice(&call->body),
                                  .node_filter = bridge_param(call, "node"),
                                  .service_filter = bridge_param(call, "service"),
                                  .tag_filter = bridge_param(call, "tag")});
    encoded.failed |= call->body.failed;
    buffer_deinit(&name);
    buffer_deinit(&call->body);
    call->body = encoded;
    return true;
}
