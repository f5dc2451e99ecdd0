/* The selectors that a filter can use for each kind of object, as listed in Consul's
 * documentation. */

#include <assert.h>

#include "kv/catalog/catalog_fields.h"
#include "server/api/filter/filter_internal.h"
#include "server/state/tables/check_schedule.h"

#define RECORD(source) {"", TYPE_RECORD, (source), 0, NULL}
#define INSTANCE_RECORD(source) {"", TYPE_INSTANCE_RECORD, (source), 0, NULL}

static const struct filter_field address_fields[] = {
    {"Address", TYPE_STRING, SOURCE_ENTRY, 0, NULL},
    {"Port", TYPE_INT, SOURCE_ENTRY, 1, NULL},
    {0},
};
static const struct filter_field weights_fields[] = {
    {"Passing", TYPE_INT, SOURCE_SERVICE, offsetof(struct catalog_service, weight_passing), NULL},
    {"Warning", TYPE_INT, SOURCE_SERVICE, offsetof(struct catalog_service, weight_warning), NULL},
    {0},
};
static const struct filter_field connect_fields[] = {
    {"Native", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field gateway_fields[] = {
    {"Mode", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field path_fields[] = {
    {"ListenerPort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"LocalPathPort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"ParsedFromCheck", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {"Path", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Protocol", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field expose_fields[] = {
    {"Checks", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {"Paths", TYPE_LIST, SOURCE_JSON, 0, path_fields},
    {0},
};
static const struct filter_field upstream_fields[] = {
    {"Datacenter", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationName", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationNamespace", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationPartition", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationPeer", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationType", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalBindAddress", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalBindPort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"LocalBindSocketMode", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalBindSocketPath", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"MeshGateway", TYPE_STRUCT, SOURCE_JSON, 0, gateway_fields},
    {0},
};
static const struct filter_field access_log_fields[] = {
    {"DisableListenerLogs", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {"Enabled", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {"JSONFormat", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Path", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"TextFormat", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Type", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field extension_fields[] = {
    {"ConsulVersion", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"EnvoyVersion", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Name", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Required", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field transparent_fields[] = {
    {"DialedDirectly", TYPE_BOOL, SOURCE_JSON, 0, NULL},
    {"OutboundListenerPort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field proxy_fields[] = {
    {"AccessLogs", TYPE_STRUCT, SOURCE_JSON, 0, access_log_fields},
    {"DestinationServiceID", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationServiceName", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"EnvoyExtensions", TYPE_LIST, SOURCE_JSON, 0, extension_fields},
    {"Expose", TYPE_STRUCT, SOURCE_JSON, 0, expose_fields},
    {"LocalServiceAddress", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalServicePort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"LocalServiceSocketPath", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"MeshGateway", TYPE_STRUCT, SOURCE_JSON, 0, gateway_fields},
    {"Mode", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"TransparentProxy", TYPE_STRUCT, SOURCE_JSON, 0, transparent_fields},
    {"Upstreams", TYPE_LIST, SOURCE_JSON, 0, upstream_fields},
    {0},
};
static const struct filter_field node_fields[] = {
    RECORD(SOURCE_NODE),
    {"Partition", TYPE_STRING, SOURCE_UNSET, 0, NULL},
    {"PeerName", TYPE_STRING, SOURCE_UNSET, 0, NULL},
    {0},
};
static const struct filter_field node_service_fields[] = {
    RECORD(SOURCE_SERVICE),
    {"Connect", TYPE_STRUCT, SOURCE_EXTRA, 0, connect_fields},
    {"PeerName", TYPE_STRING, SOURCE_UNSET, 0, NULL},
    {"Proxy", TYPE_STRUCT, SOURCE_EXTRA, 0, proxy_fields},
    {"SocketPath", TYPE_STRING, SOURCE_EXTRA, 0, NULL},
    {"Weights", TYPE_STRUCT, SOURCE_NESTED, 0, weights_fields},
    {0},
};
static const struct filter_field instance_fields[] = {
    INSTANCE_RECORD(SOURCE_NODE),
    INSTANCE_RECORD(SOURCE_SERVICE),
    {"PeerName", TYPE_STRING, SOURCE_UNSET, 0, NULL},
    {"ServiceConnect", TYPE_STRUCT, SOURCE_EXTRA, 0, connect_fields},
    {"ServiceProxy", TYPE_STRUCT, SOURCE_EXTRA, 0, proxy_fields},
    {"ServiceSocketPath", TYPE_STRING, SOURCE_EXTRA, 0, NULL},
    {"ServiceWeights", TYPE_STRUCT, SOURCE_NESTED, 0, weights_fields},
    {0},
};
static const struct filter_field check_fields[] = {
    RECORD(SOURCE_CHECK),
    {"ExposedPort", TYPE_INT, SOURCE_UNSET, 0, NULL},
    {"Interval", TYPE_STRING, SOURCE_SCHEDULE, offsetof(struct check_schedule, interval), NULL},
    {"PeerName", TYPE_STRING, SOURCE_UNSET, 0, NULL},
    {"Timeout", TYPE_STRING, SOURCE_SCHEDULE, offsetof(struct check_schedule, timeout), NULL},
    {0},
};
static const struct filter_field health_fields[] = {
    {"Checks", TYPE_LIST, SOURCE_CHECKS, 0, check_fields},
    {"Node", TYPE_STRUCT, SOURCE_NESTED, 0, node_fields},
    {"Service", TYPE_STRUCT, SOURCE_NESTED, 0, node_service_fields},
    {0},
};
static const struct filter_field member_fields[] = {
    {"Addr", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DelegateCur", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"DelegateMax", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"DelegateMin", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"Name", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Port", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"ProtocolCur", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"ProtocolMax", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"ProtocolMin", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"Status", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"Tags", TYPE_MAP, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field patroni_problem_fields[] = {
    {"Reason", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Severity", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Status", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field patroni_member_fields[] = {
    {"Name", TYPE_STRING, SOURCE_JSON, 0, NULL},      {"Node", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Role", TYPE_STRING, SOURCE_JSON, 0, NULL},      {"State", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Synchronous", TYPE_BOOL, SOURCE_JSON, 0, NULL}, {0},
};
static const struct filter_field patroni_instance_fields[] = {
    {"Address", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"ID", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Node", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Service", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {0},
};
static const struct filter_field patroni_fields[] = {
    {"Holder", TYPE_STRING, SOURCE_EXTRA, 0, NULL},
    {"HolderNode", TYPE_STRING, SOURCE_EXTRA, 0, NULL},
    {"Instances", TYPE_LIST, SOURCE_EXTRA, 0, patroni_instance_fields},
    {"LeaderKey", TYPE_STRING, SOURCE_PATRONI, offsetof(struct filter_patroni, leader_key), NULL},
    {"Members", TYPE_LIST, SOURCE_EXTRA, 0, patroni_member_fields},
    {"Paused", TYPE_BOOL, SOURCE_EXTRA, 0, NULL},
    {"Problems", TYPE_LIST, SOURCE_EXTRA, 0, patroni_problem_fields},
    {"Status", TYPE_STRING, SOURCE_PATRONI, offsetof(struct filter_patroni, status), NULL},
    {"SynchronousMode", TYPE_BOOL, SOURCE_EXTRA, 0, NULL},
    {0},
};

const struct filter_field *filter_fields(enum filter_kind kind)
{
    static const struct filter_field *const fields[] = {
        [FILTER_NODE] = node_fields,         [FILTER_NODE_SERVICE] = node_service_fields,
        [FILTER_INSTANCE] = instance_fields, [FILTER_CHECK] = check_fields,
        [FILTER_HEALTH] = health_fields,     [FILTER_MEMBER] = member_fields,
        [FILTER_PATRONI] = patroni_fields,
    };

    assert((size_t)kind < ARRAY_COUNT(fields));
    return fields[kind];
}

/* Sets the type of `out` to that of a catalog field. Returns false if filters cannot select it. */
static bool field_set_type(struct filter_field *out, enum catalog_type type)
{
    switch (type) {
    case CATALOG_NUMBER:
        out->type = TYPE_INT;
        return true;
    case CATALOG_BOOL:
        out->type = TYPE_BOOL;
        return true;
    case CATALOG_STRING:
        out->type = TYPE_STRING;
        return true;
    case CATALOG_LIST:
        out->type = TYPE_STRINGS;
        return true;
    case CATALOG_MAP:
        out->type = TYPE_MAP;
        return true;
    case CATALOG_ADDRESSES:
        out->type = TYPE_MAP;
        out->fields = address_fields;
        return true;
    case CATALOG_INDEX:
    case CATALOG_LOCALITY:
        break;
    }
    return false;
}

/* Looks for `name` among the fields of the catalog record that `entry` stands for. */
static bool record_find(const struct filter_field *entry, struct slice name,
                        struct filter_field *out)
{
    static const struct catalog_schema *const schemas[] = {
        [SOURCE_NODE] = &catalog_node_schema,
        [SOURCE_SERVICE] = &catalog_service_schema,
        [SOURCE_CHECK] = &catalog_check_schema,
    };
    const struct catalog_schema *schema = schemas[entry->source];

    for (size_t i = 0; i < schema->count; i++) {
        const struct catalog_field *field = &schema->fields[i];
        const char *own = entry->type == TYPE_RECORD ? field->name : field->instance_name;

        if (own != NULL && slice_equal(slice_from_text(own), name)) {
            *out = (struct filter_field){
                .name = own, .source = entry->source, .offset = field->offset};
            return field_set_type(out, field->type);
        }
    }
    return false;
}

bool filter_field_find(const struct filter_field *fields, struct slice name,
                       struct filter_field *out)
{
    for (const struct filter_field *entry = fields; entry->name != NULL; entry++) {
        if (entry->type == TYPE_RECORD || entry->type == TYPE_INSTANCE_RECORD) {
            if (record_find(entry, name, out)) {
                return true;
            }
        } else if (slice_equal(slice_from_text(entry->name), name)) {
            *out = *entry;
            return true;
        }
    }
    return false;
}
