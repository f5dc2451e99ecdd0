/* The selectors that a filter can use for each kind of object, as listed in Consul's
 * documentation. */

#include <assert.h>

#include "server/filter/filter_internal.h"

/* The member must be a struct slice for TYPE_STRING, a uint32_t for TYPE_INT, a bool for TYPE_BOOL,
 * and a struct strings for TYPE_STRINGS and TYPE_MAP. */
#define NODE(member) SOURCE_NODE, offsetof(struct catalog_node, member)
#define SERVICE(member) SOURCE_SERVICE, offsetof(struct catalog_service, member)
#define CHECK(member) SOURCE_CHECK, offsetof(struct catalog_check, member)

static const struct filter_field address_fields[] = {
    {"Address", TYPE_STRING, SOURCE_ENTRY, 0, NULL},
    {"Port", TYPE_INT, SOURCE_ENTRY, 1, NULL},
    {0},
};
static const struct filter_field weights_fields[] = {
    {"Passing", TYPE_INT, SERVICE(weight_passing), NULL},
    {"Warning", TYPE_INT, SERVICE(weight_warning), NULL},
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
    {"DestinationType", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalBindAddress", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalBindPort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"MeshGateway", TYPE_STRUCT, SOURCE_JSON, 0, gateway_fields},
    {0},
};
static const struct filter_field proxy_fields[] = {
    {"DestinationServiceID", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"DestinationServiceName", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"Expose", TYPE_STRUCT, SOURCE_JSON, 0, expose_fields},
    {"LocalServiceAddress", TYPE_STRING, SOURCE_JSON, 0, NULL},
    {"LocalServicePort", TYPE_INT, SOURCE_JSON, 0, NULL},
    {"MeshGateway", TYPE_STRUCT, SOURCE_JSON, 0, gateway_fields},
    {"Upstreams", TYPE_LIST, SOURCE_JSON, 0, upstream_fields},
    {0},
};
static const struct filter_field node_fields[] = {
    {"Address", TYPE_STRING, NODE(address), NULL},
    {"Datacenter", TYPE_STRING, NODE(datacenter), NULL},
    {"ID", TYPE_STRING, NODE(id), NULL},
    {"Meta", TYPE_MAP, NODE(meta), NULL},
    {"Node", TYPE_STRING, NODE(name), NULL},
    {"TaggedAddresses", TYPE_MAP, NODE(tagged_addresses), NULL},
    {0},
};
static const struct filter_field node_service_fields[] = {
    {"Address", TYPE_STRING, SERVICE(address), NULL},
    {"Connect", TYPE_STRUCT, SOURCE_EXTRA, 0, connect_fields},
    {"EnableTagOverride", TYPE_BOOL, SERVICE(enable_tag_override), NULL},
    {"ID", TYPE_STRING, SERVICE(id), NULL},
    {"Kind", TYPE_STRING, SERVICE(kind), NULL},
    {"Meta", TYPE_MAP, SERVICE(meta), NULL},
    {"Port", TYPE_INT, SERVICE(port), NULL},
    {"Proxy", TYPE_STRUCT, SOURCE_EXTRA, 0, proxy_fields},
    {"Service", TYPE_STRING, SERVICE(name), NULL},
    {"TaggedAddresses", TYPE_MAP, SERVICE(tagged_addresses), address_fields},
    {"Tags", TYPE_STRINGS, SERVICE(tags), NULL},
    {"Weights", TYPE_STRUCT, SOURCE_NESTED, 0, weights_fields},
    {0},
};
static const struct filter_field instance_fields[] = {
    {"Address", TYPE_STRING, NODE(address), NULL},
    {"Datacenter", TYPE_STRING, NODE(datacenter), NULL},
    {"ID", TYPE_STRING, NODE(id), NULL},
    {"Node", TYPE_STRING, SERVICE(node), NULL},
    {"NodeMeta", TYPE_MAP, NODE(meta), NULL},
    {"ServiceAddress", TYPE_STRING, SERVICE(address), NULL},
    {"ServiceConnect", TYPE_STRUCT, SOURCE_EXTRA, 0, connect_fields},
    {"ServiceEnableTagOverride", TYPE_BOOL, SERVICE(enable_tag_override), NULL},
    {"ServiceID", TYPE_STRING, SERVICE(id), NULL},
    {"ServiceKind", TYPE_STRING, SERVICE(kind), NULL},
    {"ServiceMeta", TYPE_MAP, SERVICE(meta), NULL},
    {"ServiceName", TYPE_STRING, SERVICE(name), NULL},
    {"ServicePort", TYPE_INT, SERVICE(port), NULL},
    {"ServiceProxy", TYPE_STRUCT, SOURCE_EXTRA, 0, proxy_fields},
    {"ServiceTaggedAddresses", TYPE_MAP, SERVICE(tagged_addresses), address_fields},
    {"ServiceTags", TYPE_STRINGS, SERVICE(tags), NULL},
    {"ServiceWeights", TYPE_STRUCT, SOURCE_NESTED, 0, weights_fields},
    {"TaggedAddresses", TYPE_MAP, NODE(tagged_addresses), NULL},
    {0},
};
static const struct filter_field check_fields[] = {
    {"CheckID", TYPE_STRING, CHECK(id), NULL},
    {"Name", TYPE_STRING, CHECK(name), NULL},
    {"Node", TYPE_STRING, CHECK(node), NULL},
    {"Notes", TYPE_STRING, CHECK(notes), NULL},
    {"Output", TYPE_STRING, CHECK(output), NULL},
    {"ServiceID", TYPE_STRING, CHECK(service_id), NULL},
    {"ServiceName", TYPE_STRING, CHECK(service_name), NULL},
    {"ServiceTags", TYPE_STRINGS, CHECK(service_tags), NULL},
    {"Status", TYPE_STRING, CHECK(status), NULL},
    {"Type", TYPE_STRING, CHECK(type), NULL},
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

const struct filter_field *filter_fields(enum filter_kind kind)
{
    switch (kind) {
    case FILTER_NODE:
        return node_fields;
    case FILTER_NODE_SERVICE:
        return node_service_fields;
    case FILTER_INSTANCE:
        return instance_fields;
    case FILTER_CHECK:
        return check_fields;
    case FILTER_HEALTH:
        return health_fields;
    case FILTER_MEMBER:
        return member_fields;
    }
    assert(false);
    return NULL;
}
