/* Writes catalog records as JSON, and packs JSON lists and maps for catalog records. */

#include "server/state/json/catalog_json.h"

#include <assert.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/state/commands/validate.h"
#include "server/state/tables/check_schedule.h"

/* Warns that a response omits an invalid field, which an older version has stored. Every listing
 * meets the record again, so the process logs at most one such warning a minute. */
static void catalog_json_warn(const char *field, struct slice node, struct slice id)
{
    static _Atomic time_t warned_minute; /* Atomic, because snapshots are exported by a worker. */
    const time_t minute = time(NULL) / 60;

    if (atomic_exchange(&warned_minute, minute) != minute) {
        log_write(LOG_WARN, "agent.http",
                  "omitting an invalid field of a catalog record; register the record again or "
                  "deregister it: field=%s node=%.*s id=%.*s",
                  field, (int)node.size, node.data, (int)id.size, id.data);
    }
}

void catalog_json_tags(struct buffer *out, struct strings tags)
{
    tags.null = false;
    json_put_strings(out, tags);
}

void catalog_json_map(struct buffer *out, struct strings pairs)
{
    pairs.null = false;
    json_put_map(out, pairs);
}

void catalog_json_tagged_addresses(struct buffer *out, const struct catalog_service *service)
{
    struct reader it = strings_begin(service->tagged_addresses);
    struct slice name, address, port;

    json_open(out, '{');
    while (strings_next(&it, &name) && strings_next(&it, &address) && strings_next(&it, &port)) {
        if (!validate_port_text(port)) {
            catalog_json_warn("TaggedAddresses", service->node, service->id);
            continue;
        }
        json_member_named(out, name);
        json_open(out, '{');
        json_member_string(out, "Address", address);
        json_member(out, "Port");
        buffer_append_slice(out, port);
        buffer_append_char(out, '}');
    }
    buffer_append_char(out, '}');
}

static void catalog_json_indexes(struct buffer *out, uint64_t create_index, uint64_t modify_index)
{
    json_member_u64(out, "CreateIndex", create_index);
    json_member_u64(out, "ModifyIndex", modify_index);
}

static void catalog_json_datacenter(struct buffer *out, const struct catalog_node *node,
                                    const char *datacenter)
{
    json_member_string(out, "Datacenter",
                       node->datacenter.size > 0 ? node->datacenter : slice_from_text(datacenter));
}

static void catalog_json_value(struct buffer *out, enum catalog_type type, const void *value)
{
    switch (type) {
    case CATALOG_NUMBER:
        json_put_u64(out, *(const uint32_t *)value);
        break;
    case CATALOG_BOOL:
        json_put_bool(out, *(const bool *)value);
        break;
    case CATALOG_STRING:
        json_put_string(out, *(const struct slice *)value);
        break;
    case CATALOG_LIST:
        json_put_strings(out, *(const struct strings *)value);
        break;
    case CATALOG_MAP:
        json_put_map(out, *(const struct strings *)value);
        break;
    case CATALOG_LOCALITY:
        json_open(out, '{');
        json_member_string(out, "Region", ((const struct catalog_locality *)value)->region);
        json_member_string(out, "Zone", ((const struct catalog_locality *)value)->zone);
        buffer_append_char(out, '}');
        break;
    case CATALOG_INDEX:
    case CATALOG_ADDRESSES:
        assert(false); /* Only required fields have these types. */
        break;
    }
}

/* Like catalog_json_optional, but uses the instance names if `instance` is set. */
static void catalog_json_optional_as(struct buffer *out, const struct catalog_schema *schema,
                                     const void *record, bool instance)
{
    for (size_t i = schema->required_count; i < schema->count; i++) {
        const struct catalog_field *field = &schema->fields[i];
        const char *name = instance ? field->instance_name : field->name;

        if (name != NULL && catalog_field_is_set(field, record)) {
            json_member(out, name);
            catalog_json_value(out, field->type, catalog_field_value(field, record));
        }
    }
}

void catalog_json_optional(struct buffer *out, const struct catalog_schema *schema,
                           const void *record)
{
    catalog_json_optional_as(out, schema, record, false);
}

void catalog_json_node(struct buffer *out, const struct catalog_node *node, const char *datacenter)
{
    json_open(out, '{');
    json_member_string(out, "ID", node->id);
    json_member_string(out, "Node", node->name);
    json_member_string(out, "Address", node->address);
    catalog_json_datacenter(out, node, datacenter);
    json_member_map(out, "TaggedAddresses", node->tagged_addresses);
    json_member_map(out, "Meta", node->meta);
    catalog_json_optional(out, &catalog_node_schema, node);
    catalog_json_indexes(out, node->create_index, node->modify_index);
    buffer_append_char(out, '}');
}

void catalog_json_weights(struct buffer *out, const struct catalog_service *service)
{
    json_open(out, '{');
    json_member_u64(out, "Passing", service->weight_passing);
    json_member_u64(out, "Warning", service->weight_warning);
    buffer_append_char(out, '}');
}

/* Appends the service fields that are stored only as JSON text in `extra` (see
 * service_json_extra()), with `prefix` before each name. Proxy and Connect default to Consul's
 * empty values. Fields from Consul versions after 1.8 appear only if they were set. */
static void catalog_json_extra(struct buffer *out, const struct catalog_service *service,
                               const char *prefix)
{
    static const struct {
        const char *name;
        const char *fallback;
    } members[] = {
        {"Proxy", "{\"MeshGateway\":{},\"Expose\":{}}"},
        {"Connect", "{}"},
        {"SocketPath", NULL},
        {"Ports", NULL},
        {"Locality", NULL},
    };
    json_t *stored = validate_parse_extra(service->extra);

    if (stored == NULL && service->extra.size > 0) {
        catalog_json_warn("Proxy", service->node, service->id);
    }
    for (size_t i = 0; i < ARRAY_COUNT(members); i++) {
        const json_t *member = stored == NULL ? NULL : json_object_get(stored, members[i].name);
        char *text = member == NULL ? NULL : json_dumps(member, JSON_COMPACT | JSON_ENCODE_ANY);

        if (text == NULL && members[i].fallback == NULL) {
            continue;
        }
        buffer_append_text(out, ",\"");
        buffer_append_text(out, prefix);
        buffer_append_text(out, members[i].name);
        buffer_append_text(out, "\":");
        buffer_append_text(out, text == NULL ? members[i].fallback : text);
        free(text);
    }
    json_decref(stored);
}

static void catalog_json_service_with(struct buffer *out, const struct catalog_service *service,
                                      void (*put_tags)(struct buffer *out, struct strings tags),
                                      bool exact)
{
    json_open(out, '{');
    if (service->kind.size > 0) {
        json_member_string(out, "Kind", service->kind);
    }
    json_member_string(out, "ID", service->id);
    json_member_string(out, "Service", service->name);
    json_member(out, "Tags");
    put_tags(out, service->tags);
    json_member_string(out, "Address", service->address);
    if (service->tagged_addresses.count > 0 || (exact && !service->tagged_addresses.null)) {
        json_member(out, "TaggedAddresses");
        catalog_json_tagged_addresses(out, service);
    }
    json_member_map(out, "Meta", service->meta);
    json_member_u64(out, "Port", service->port);
    json_member(out, "Weights");
    catalog_json_weights(out, service);
    json_member_bool(out, "EnableTagOverride", service->enable_tag_override);
    catalog_json_extra(out, service, "");
    catalog_json_optional(out, &catalog_service_schema, service);
    catalog_json_indexes(out, service->create_index, service->modify_index);
    buffer_append_char(out, '}');
}

void catalog_json_service(struct buffer *out, const struct catalog_service *service)
{
    catalog_json_service_with(out, service, catalog_json_tags, false);
}

void catalog_json_service_stored(struct buffer *out, const struct catalog_service *service)
{
    catalog_json_service_with(out, service, json_put_strings, false);
}

void catalog_json_service_exact(struct buffer *out, const struct catalog_service *service)
{
    catalog_json_service_with(out, service, json_put_strings, true);
}

void catalog_json_instance(struct buffer *out, const struct catalog_node *node,
                           const struct catalog_service *service, const char *datacenter)
{
    json_open(out, '{');
    json_member_string(out, "ID", node->id);
    /* Use the node name as it was spelled in the service's registration. */
    json_member_string(out, "Node", service->node);
    json_member_string(out, "Address", node->address);
    catalog_json_datacenter(out, node, datacenter);
    json_member_map(out, "TaggedAddresses", node->tagged_addresses);
    json_member_map(out, "NodeMeta", node->meta);
    catalog_json_optional_as(out, &catalog_node_schema, node, true);
    json_member_string(out, "ServiceKind", service->kind);
    json_member_string(out, "ServiceID", service->id);
    json_member_string(out, "ServiceName", service->name);
    json_member(out, "ServiceTags");
    catalog_json_tags(out, service->tags);
    json_member_string(out, "ServiceAddress", service->address);
    if (service->tagged_addresses.count > 0) {
        json_member(out, "ServiceTaggedAddresses");
        catalog_json_tagged_addresses(out, service);
    }
    json_member(out, "ServiceWeights");
    catalog_json_weights(out, service);
    json_member(out, "ServiceMeta");
    catalog_json_map(out, service->meta);
    json_member_u64(out, "ServicePort", service->port);
    json_member_bool(out, "ServiceEnableTagOverride", service->enable_tag_override);
    catalog_json_extra(out, service, "Service");
    catalog_json_optional_as(out, &catalog_service_schema, service, true);
    catalog_json_indexes(out, service->create_index, service->modify_index);
    buffer_append_char(out, '}');
}

/* The stored text is parsed and written again, so that it cannot break the response. */
static void catalog_json_definition(struct buffer *out, const struct catalog_check *check)
{
    json_t *definition = validate_parse_definition(check->definition);
    char *text = definition == NULL ? NULL : json_dumps(definition, JSON_COMPACT);

    if (text == NULL && check->definition.size > 0) {
        catalog_json_warn("Definition", check->node, check->id);
    }
    buffer_append_text(out, text == NULL ? "{}" : text);
    free(text);
    json_decref(definition);
}

static void catalog_json_check_with(struct buffer *out, const struct catalog_check *check,
                                    struct strings tags, const char *definition)
{
    struct check_schedule schedule;

    json_open(out, '{');
    json_member_string(out, "Node", check->node);
    json_member_string(out, "CheckID", check->id);
    json_member_string(out, "Name", check->name);
    json_member_string(out, "Status", check->status);
    json_member_string(out, "Notes", check->notes);
    json_member_string(out, "Output", check->output);
    json_member_string(out, "ServiceID", check->service_id);
    json_member_string(out, "ServiceName", check->service_name);
    json_member_strings(out, "ServiceTags", tags);
    json_member_string(out, "Type", check->type);
    if (definition != NULL) {
        json_member_json(out, "Definition", definition);
    } else if (check_schedule_parse(check->definition, &schedule)) {
        json_member_string(out, "Interval", schedule.interval);
        json_member_string(out, "Timeout", schedule.timeout);
        json_member_json(out, "Definition", "{}");
    } else {
        json_member(out, "Definition");
        catalog_json_definition(out, check);
    }
    catalog_json_optional(out, &catalog_check_schema, check);
    catalog_json_indexes(out, check->create_index, check->modify_index);
    buffer_append_char(out, '}');
}

void catalog_json_check(struct buffer *out, const struct catalog_check *check)
{
    catalog_json_check_with(
        out, check, strings_from_packed(check->service_tags.packed, check->service_tags.count),
        NULL);
}

void catalog_json_check_stored(struct buffer *out, const struct catalog_check *check)
{
    const bool own = check->service_id.size == 0; /* A node check has no service tags. */

    catalog_json_check_with(out, check, own ? STRINGS_NULL : check->service_tags, NULL);
}

void catalog_json_check_defined(struct buffer *out, const struct catalog_check *check,
                                const char *definition)
{
    catalog_json_check_with(out, check, check->service_tags, definition);
}

struct strings catalog_json_pack_list(struct buffer *buffer, const json_t *list)
{
    if (list == NULL) {
        return STRINGS_NULL;
    }
    uint32_t count = 0;
    size_t i;
    json_t *item;

    buffer_clear(buffer);
    json_array_foreach(list, i, item)
    {
        strings_pack_add(buffer, json_slice(item));
        count++;
    }
    return strings_from_packed(buffer_slice(buffer), count);
}

static int catalog_json_compare_keys(const void *a, const void *b)
{
    const char *const *left = a;
    const char *const *right = b;

    return strcmp(*left, *right);
}

const char **catalog_json_sorted_keys(const json_t *object, size_t *count)
{
    const size_t size = json_object_size(object);
    const char **keys = size == 0 ? NULL : malloc(size * sizeof(*keys));
    const char *key;
    size_t position = 0;
    json_t *value;

    *count = 0;
    if (keys == NULL) {
        return NULL;
    }
    json_object_foreach(json_unconst(object), key, value)
    {
        (void)value;
        assert(position < size);
        keys[position++] = key;
    }
    qsort(keys, position, sizeof(*keys), catalog_json_compare_keys);
    *count = position;
    return keys;
}

struct strings catalog_json_pack_map(struct buffer *buffer, const json_t *object)
{
    if (object == NULL) {
        return STRINGS_NULL;
    }
    size_t count;
    const char **keys = catalog_json_sorted_keys(object, &count);

    buffer_clear(buffer);
    buffer->failed = count != json_object_size(object);
    for (size_t i = 0; i < count; i++) {
        const json_t *value = json_object_get(object, keys[i]);
        strings_pack_add(buffer, slice_from_text(keys[i]));
        strings_pack_add(buffer, json_slice(value));
    }
    free(keys);
    return strings_from_packed(buffer_slice(buffer), (uint32_t)(2 * count));
}
