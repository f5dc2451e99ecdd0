/* The rules for catalog records. Each rule removes the field that it rejects from a copy of the
 * record. A write is rejected if any rule objects, whereas a restore stores the copy. */

#include "server/state/commands/validate.h"

#include <stdio.h>
#include <stdlib.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/rune.h"
#include "server/state/commands/catalog_internal.h"
#include "server/state/commands/command_internal.h"
#include "server/state/tables/check_schedule.h"

enum {
    /* A record that is too large loses the fields above this size. The rest then fits. */
    FIELD_BYTES_KEPT = VALIDATE_RECORD_BYTES_MAX / 16,
    NAME_BYTES_SHOWN = 100,
};

/* --- fields that are stored as JSON text --- */

/* A member that such a field may have. Clients decode a listing as a whole, so one member of the
 * wrong type would make the listing unreadable for all of them. */
struct member {
    const char *name;
    bool (*valid)(json_t *value);
};

static bool is_text(json_t *value)
{
    return json_is_string(value);
}

static bool is_flag(json_t *value)
{
    return json_is_boolean(value);
}

static bool is_integer(json_t *value)
{
    return json_is_integer(value);
}

static bool is_size(json_t *value)
{
    return json_is_integer(value) && json_integer_value(value) >= 0;
}

static bool is_duration(json_t *value)
{
    struct errmsg ignored;
    int64_t ns;

    return json_is_string(value) && duration_parse(json_slice(value), &ns, &ignored);
}

/* Go decodes null as an empty list or string, so it is allowed in both places. */
static bool is_texts(json_t *value)
{
    bool valid = json_is_array(value) || json_is_null(value);

    for (size_t i = 0; valid && i < json_array_size(value); i++) {
        valid = is_text(json_array_get(value, i)) || json_is_null(json_array_get(value, i));
    }
    return valid;
}

static bool is_header(json_t *value)
{
    bool valid = json_is_object(value) || json_is_null(value);

    for (void *it = json_object_iter(value); valid && it != NULL;
         it = json_object_iter_next(value, it)) {
        valid = is_texts(json_object_iter_value(it));
    }
    return valid;
}

/* Returns true if `value` nests at most `depth` levels deep, which also bounds the recursion. */
static bool is_shallow(json_t *value, unsigned depth)
{
    bool valid = depth > 0;

    for (size_t i = 0; valid && i < json_array_size(value); i++) {
        valid = is_shallow(json_array_get(value, i), depth - 1);
    }
    for (void *it = json_object_iter(value); valid && it != NULL;
         it = json_object_iter_next(value, it)) {
        valid = is_shallow(json_object_iter_value(it), depth - 1);
    }
    return valid;
}

static bool is_opaque(json_t *value)
{
    return json_is_object(value) && is_shallow(value, VALIDATE_DEPTH_MAX);
}

static bool has_members(json_t *object, const struct member *members, size_t count)
{
    size_t valid = 0;

    for (size_t i = 0; i < count; i++) {
        json_t *value = json_object_get(object, members[i].name);

        valid += value != NULL && members[i].valid(value);
    }
    return json_is_object(object) && valid == json_object_size(object);
}

static bool is_ports(json_t *value)
{
    static const struct member members[] = {
        {"Name", is_text}, {"Port", is_integer}, {"Default", is_flag}};
    bool valid = json_is_array(value);

    for (size_t i = 0; valid && i < json_array_size(value); i++) {
        valid = has_members(json_array_get(value, i), members, ARRAY_COUNT(members));
    }
    return valid;
}

static bool is_locality(json_t *value)
{
    static const struct member members[] = {{"Region", is_text}, {"Zone", is_text}};

    return has_members(value, members, ARRAY_COUNT(members));
}

static json_t *parse_object(struct slice text, const struct member *members, size_t count)
{
    json_t *object = text.size == 0 ? NULL : json_loadb(text.data, text.size, JSON_ALLOW_NUL, NULL);

    if (object != NULL && !has_members(object, members, count)) {
        json_decref(object);
        return NULL;
    }
    return object;
}

json_t *validate_parse_definition(struct slice text)
{
    static const struct member members[] = {
        {"Interval", is_duration},  {"OutputMaxSize", is_size},
        {"Timeout", is_duration},   {"DeregisterCriticalServiceAfter", is_duration},
        {"HTTP", is_text},          {"TLSSkipVerify", is_flag},
        {"Header", is_header},      {"Method", is_text},
        {"Body", is_text},          {"TCP", is_text},
        {"ScriptArgs", is_texts},   {"DockerContainerID", is_text},
        {"Shell", is_text},         {"GRPC", is_text},
        {"GRPCUseTLS", is_flag},    {"AliasNode", is_text},
        {"AliasService", is_text},  {"TTL", is_integer},
        {"TLSServerName", is_text}, {"DisableRedirects", is_flag},
        {"TCPUseTLS", is_flag},     {"UDP", is_text},
        {"H2PING", is_text},        {"H2PingUseTLS", is_flag},
        {"OSService", is_text},     {"SessionName", is_text},
    };

    return parse_object(text, members, ARRAY_COUNT(members));
}

json_t *validate_parse_extra(struct slice text)
{
    static const struct member members[] = {{"SocketPath", is_text},
                                            {"Ports", is_ports},
                                            {"Locality", is_locality},
                                            {"Proxy", is_opaque},
                                            {"Connect", is_opaque}};

    return parse_object(text, members, ARRAY_COUNT(members));
}

bool validate_port_text(struct slice text)
{
    char given[24], shortest[24];

    if (!slice_copy_text(text, given, sizeof(given))) {
        return false;
    }
    (void)snprintf(shortest, sizeof(shortest), "%lld", strtoll(given, NULL, 10));
    return slice_equal(text, slice_from_text(shortest));
}

/* --- rules --- */

/* The result of the rules for one record. */
struct review {
    const char *fault;  /* The first fault, or NULL. */
    struct buffer meta; /* Holds the valid metadata pairs if others were removed. */
};

/* Records `fault` if the rule is `broken`. Returns `broken`. */
static bool review_rejects(struct review *review, bool broken, const char *fault)
{
    if (broken && review->fault == NULL) {
        review->fault = fault;
    }
    return broken;
}

/* A name that JSON cannot express could never be deregistered. */
static void review_name(struct review *review, struct slice name)
{
    size_t size = 1;

    for (size_t at = 0; at < name.size && size > 0; at += size) {
        size = rune_size(name, at);
    }
    (void)review_rejects(review, size == 0, "a name or ID is not valid UTF-8");
}

static void review_json(struct review *review, struct slice *text, json_t *(*parse)(struct slice),
                        const char *fault)
{
    json_t *parsed = parse(*text);

    if (review_rejects(review, text->size > 0 && parsed == NULL, fault)) {
        *text = SLICE_EMPTY;
    }
    json_decref(parsed);
}

static bool review_rejects_size(struct review *review, size_t bytes)
{
    static_assert(VALIDATE_RECORD_BYTES_MAX == 512 * 1024, "the text names the limit");
    return review_rejects(review, bytes > VALIDATE_RECORD_BYTES_MAX,
                          "the record is too large (limit: 512 KiB)");
}

static void drop_large_text(struct slice *text)
{
    *text = text->size > FIELD_BYTES_KEPT ? SLICE_EMPTY : *text;
}

static void drop_large_list(struct strings *list)
{
    *list = list->packed.size > FIELD_BYTES_KEPT ? STRINGS_NULL : *list;
}

static void drop_large_optional(const struct catalog_schema *schema, void *record)
{
    for (size_t i = schema->required_count; i < schema->count; i++) {
        if (catalog_field_bytes(&schema->fields[i], record) > FIELD_BYTES_KEPT) {
            catalog_field_clear(&schema->fields[i], record);
        }
    }
}

/* Node metadata has the bounds of service metadata. Its keys may contain any character, as in
 * Consul's catalog. */
static const char *node_pair_fault(struct slice key, struct slice value)
{
    static_assert(CATALOG_META_KEY_BYTES_MAX == 128 && CATALOG_META_VALUE_BYTES_MAX == 512,
                  "the texts name the limits");
    return key.size > CATALOG_META_KEY_BYTES_MAX
               ? "a metadata key is too long (limit: 128 characters)"
           : value.size > CATALOG_META_VALUE_BYTES_MAX
               ? "a metadata value is too long (limit: 512 characters)"
               : NULL;
}

static void review_meta(struct review *review, struct strings *meta,
                        const char *(*pair_fault)(struct slice key, struct slice value))
{
    struct reader it = strings_begin(*meta);
    struct slice key, value;
    /* An agent adds keys with the prefix "consul-" to the configured ones, so they count apart. */
    uint32_t counts[2] = {0, 0};

    static_assert(CATALOG_META_PAIRS_MAX == 64, "the text names the limit");
    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        const char *fault = pair_fault(key, value);
        uint32_t *count = &counts[slice_starts_with(key, SLICE_LITERAL("consul-"))];

        if (!review_rejects(review, fault != NULL, fault) &&
            !review_rejects(review, *count == CATALOG_META_PAIRS_MAX,
                            "metadata cannot contain more than 64 key/value pairs")) {
            strings_pack_add(&review->meta, key);
            strings_pack_add(&review->meta, value);
            (*count)++;
        }
    }
    if (2 * (counts[0] + counts[1]) != meta->count && !review->meta.failed) {
        *meta = strings_from_packed(buffer_slice(&review->meta), 2 * (counts[0] + counts[1]));
    }
}

static void review_node(struct review *review, struct catalog_node *node)
{
    review_name(review, node->name);
    review_meta(review, &node->meta, node_pair_fault);
    /* Names and IDs do not count, here and below, because they have a limit of their own. */
    if (review_rejects_size(review, catalog_record_bytes(&catalog_node_schema, node) -
                                        node->id.size - node->name.size)) {
        drop_large_text(&node->address);
        drop_large_text(&node->datacenter);
        drop_large_list(&node->tagged_addresses);
        drop_large_optional(&catalog_node_schema, node);
    }
}

static void review_service(struct review *review, struct catalog_service *service)
{
    struct reader it = strings_begin(service->tagged_addresses);
    struct slice name, address, port;

    review_name(review, service->id);
    review_name(review, service->name);
    if (review_rejects(review, service->port > UINT16_MAX, "the port is above 65535")) {
        service->port = 0;
    }
    if (review_rejects(review,
                       service->weight_passing == 0 || service->weight_passing > UINT16_MAX ||
                           service->weight_warning > UINT16_MAX,
                       "a weight is out of range")) {
        service->weight_passing = service->weight_warning = 1;
    }
    while (strings_next(&it, &name) && strings_next(&it, &address) && strings_next(&it, &port)) {
        if (review_rejects(review, !validate_port_text(port),
                           "the port of a tagged address is not a number")) {
            service->tagged_addresses = STRINGS_NULL;
        }
    }
    review_json(review, &service->extra, validate_parse_extra,
                "Proxy, Connect, Ports, Locality or SocketPath is malformed or nested too deeply");
    if (review_rejects_size(review, catalog_record_bytes(&catalog_service_schema, service) -
                                        service->node.size - service->id.size -
                                        service->name.size)) {
        drop_large_text(&service->kind);
        drop_large_text(&service->address);
        drop_large_text(&service->extra);
        drop_large_list(&service->tags);
        drop_large_list(&service->tagged_addresses);
        drop_large_optional(&catalog_service_schema, service);
    }
}

/* Transactions are exempt from this rule, because they apply it themselves and list the error with
 * its operation (txn_service_verify). */
static void review_service_address(struct review *review, struct catalog_service *service)
{
    if (review_rejects(review,
                       slice_equal(service->address, SLICE_LITERAL("0.0.0.0")) ||
                           slice_equal(service->address, SLICE_LITERAL("::")),
                       "the address is a wildcard")) {
        service->address = SLICE_EMPTY;
    }
}

size_t validate_check_bytes(const struct catalog_check *check)
{
    /* The service's name and tags do not count, because the catalog fills them in. */
    return catalog_record_bytes(&catalog_check_schema, check) - check->node.size - check->id.size -
           check->service_id.size - check->service_name.size - check->service_tags.packed.size;
}

static void review_check(struct review *review, struct catalog_check *check)
{
    review_name(review, check->id.size > 0 ? check->id : check->name);
    if (!check_schedule_is_all(check->definition)) {
        review_json(review, &check->definition, validate_parse_definition,
                    "the definition is malformed");
    }
    if (review_rejects_size(review, validate_check_bytes(check))) {
        drop_large_text(&check->name);
        drop_large_text(&check->notes);
        drop_large_text(&check->output);
        drop_large_text(&check->type);
        drop_large_text(&check->definition);
        drop_large_optional(&catalog_check_schema, check);
        if (check->status.size > FIELD_BYTES_KEPT) {
            check->status = SLICE_LITERAL("critical");
        }
    }
}

static int shown(struct slice name)
{
    return name.size < NAME_BYTES_SHOWN ? (int)name.size : NAME_BYTES_SHOWN;
}

/* Frees the review. Returns 0, or VALIDATE_EINVAL with a message that names the record. `node` is
 * empty if the client knows the node. */
static int review_end(struct review *review, const char *kind, struct slice name, struct slice node,
                      struct errmsg *err)
{
    buffer_deinit(&review->meta);
    if (review->fault == NULL) {
        return 0;
    }
    return errmsg_set(err, VALIDATE_EINVAL, "Invalid %s \"%.*s\"%s%.*s: %s", kind, shown(name),
                      name.size > 0 ? name.data : "", node.size > 0 ? " on node " : "", shown(node),
                      node.size > 0 ? node.data : "", review->fault);
}

/* --- writes --- */

static int validate_node(const struct catalog_node *node, struct errmsg *err)
{
    struct catalog_node copy = *node;
    struct review review = {0};

    review_node(&review, &copy);
    return review_end(&review, "node", node->name, SLICE_EMPTY, err);
}

static int validate_service_in(const struct catalog_service *service, bool txn, struct errmsg *err)
{
    struct catalog_service copy = *service;
    struct review review = {0};

    review_service(&review, &copy);
    if (!txn) {
        review_service_address(&review, &copy);
    }
    return review_end(&review, "service", service->id, SLICE_EMPTY, err);
}

int validate_service(const struct catalog_service *service, struct errmsg *err)
{
    return validate_service_in(service, false, err);
}

static int validate_check(const struct catalog_check *check, struct errmsg *err)
{
    struct catalog_check copy = *check;
    struct review review = {0};

    review_check(&review, &copy);
    return review_end(&review, "check", check->id, SLICE_EMPTY, err);
}

static int validate_registration(const struct catalog_registration *registration,
                                 struct errmsg *err)
{
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;

    if (registration->check_count > VALIDATE_CHECKS_MAX) {
        return errmsg_set(err, VALIDATE_EINVAL, "too many checks (limit: %d)", VALIDATE_CHECKS_MAX);
    }
    /* Validate the node even with skip_node_update, because it is stored if it does not exist. */
    int rc = validate_node(&registration->node, err);

    if (rc == 0 && registration->has_service) {
        rc = validate_service(&registration->service, err);
    }
    while (rc == 0 && catalog_check_decode(reader_string(&it), &check)) {
        rc = validate_check(&check, err);
    }
    return rc;
}

static int validate_txn(struct slice ops, struct errmsg *err)
{
    struct reader it = reader_from(ops);
    struct txn_op op;
    int rc = 0;

    while (rc == 0 && txn_op_next(&it, &op)) {
        if (op.kind != TXN_KV && (op.verb == TXN_SET || op.verb == TXN_CAS)) {
            rc = op.kind == TXN_NODE      ? validate_node(&op.node, err)
                 : op.kind == TXN_SERVICE ? validate_service_in(&op.service, true, err)
                                          : validate_check(&op.check, err);
        }
    }
    return rc;
}

int validate_command(struct slice command, struct errmsg *err)
{
    const enum command_type type = command_type_of(command);
    struct command decoded;

    if ((type != COMMAND_REGISTER && type != COMMAND_TXN) || !command_decode(command, &decoded)) {
        return 0;
    }
    return type == COMMAND_TXN ? validate_txn(decoded.txn_ops, err)
                               : validate_registration(&decoded.registration, err);
}

int validate_feature_level(struct slice command, enum feature_level level, struct errmsg *err)
{
    const enum feature_level needed = command_feature_level(command);

    if (needed <= level) {
        return 0;
    }
    return errmsg_set(err, VALIDATE_EINVAL,
                      "the record has a field that needs feature level %d, but the cluster is at "
                      "level %d; finish the upgrade of the servers or remove the field",
                      (int)needed, (int)level);
}

/* --- restores --- */

int validate_restored(enum store_table table, struct slice value, struct buffer *repaired,
                      struct errmsg *err)
{
    struct review review = {0};
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
    struct uuid id;

    buffer_clear(repaired);
    if (table == STORE_NODE && catalog_node_decode(value, &node)) {
        review_node(&review, &node);
        /* A write leaves this rule, and that for service metadata, to catalog_register. */
        if (review_rejects(&review, node.id.size > 0 && !uuid_parse(node.id, &id),
                           "the ID is not a UUID")) {
            node.id = SLICE_EMPTY;
        }
        catalog_node_encode(repaired, &node);
        repaired->failed |= review.meta.failed;
        return review_end(&review, "node", node.name, SLICE_EMPTY, err);
    }
    if (table == STORE_SERVICE && catalog_service_decode(value, &service)) {
        review_meta(&review, &service.meta, catalog_meta_pair_fault);
        review_service(&review, &service);
        review_service_address(&review, &service);
        catalog_service_encode(repaired, &service);
        repaired->failed |= review.meta.failed;
        return review_end(&review, "service", service.id, service.node, err);
    }
    if (table == STORE_CHECK && catalog_check_decode(value, &check)) {
        review_check(&review, &check);
        if (review_rejects_size(&review, check.service_tags.packed.size)) {
            check.service_tags = STRINGS_NULL;
        }
        catalog_check_encode(repaired, &check);
        return review_end(&review, "check", check.id, check.node, err);
    }
    return 0;
}
