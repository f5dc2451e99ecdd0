/* Answers for NAME.query.<domain> from the result of a prepared query. A server computes the result
 * for each question, and a client agent reads it from its mirror. */

#include <arpa/inet.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/catalog/catalog_wan.h"
#include "kv/catalog/query_result.h"

/* Writes the client's address: that of the EDNS client subnet, or else the sender's. */
static struct slice client_address(const struct dns_resolver *r, char text[INET6_ADDRSTRLEN])
{
    const struct in6_addr *sender = &r->prepared.sender;
    const bool v4 =
        r->query.has_subnet ? r->query.subnet_family != 2 : IN6_IS_ADDR_V4MAPPED(sender);
    const uint8_t *bytes = r->query.has_subnet ? r->query.subnet : sender->s6_addr + (v4 ? 12 : 0);

    return slice_from_text(inet_ntop(v4 ? AF_INET : AF_INET6, bytes, text, INET6_ADDRSTRLEN));
}

/* Gets the encoded result. Returns false, and sets r->failed, if it is not available. */
static bool result_get(struct dns_resolver *r, struct slice name, struct slice *bytes)
{
    struct dns_prepared *prepared = &r->prepared;
    struct dns_mirrored mirrored = {.name = SLICE_EMPTY};
    char address[INET6_ADDRSTRLEN];

    *bytes = SLICE_EMPTY;
    if (r->view.mirror != NULL) {
        dns_mirror_note(r, DNS_MIRROR_QUERY, name);
        const bool found = dns_mirror_has(r, DNS_MIRROR_QUERY, name, &mirrored);

        *bytes = mirrored.name;
        return found;
    }
    buffer_clear(&prepared->result);
    if (prepared->queries.execute != NULL &&
        !prepared->queries.execute(prepared->queries.context, r->txn, &r->zone->caller, name,
                                   client_address(r, address), &prepared->result)) {
        r->failed = true;
        return false;
    }
    *bytes = buffer_slice(&prepared->result);
    return true;
}

/* Finds the node that result->near stands for. Returns true if that node has a coordinate. */
static bool origin_find(const struct dns_resolver *r, const struct query_result *result,
                        struct slice *node, struct coordinate *origin)
{
    const bool by_address = slice_equal(result->near, QUERY_NEAR_IP);
    struct reader it = strings_begin(result->origins);
    struct slice name, address, coordinate;
    char text[INET6_ADDRSTRLEN];
    const struct slice client = by_address ? client_address(r, text) : SLICE_EMPTY;

    *node = SLICE_EMPTY;
    while (strings_next(&it, &name) && strings_next(&it, &address) &&
           strings_next(&it, &coordinate)) {
        if (!by_address || slice_equal(address, client)) {
            *node = name;
            return coordinate_decode(coordinate, origin);
        }
    }
    return false;
}

/* Puts the result's instances into r->list, in the order of the response. */
static void instances_list(struct dns_resolver *r, const struct query_result *result)
{
    struct query_rank *ranks = r->prepared.ranks;
    struct reader it = reader_from(result->instances);
    struct query_instance instance;
    struct coordinate origin;
    struct slice near;
    const bool located = origin_find(r, result, &near, &origin);
    uint32_t count = 0, node_count = 0;

    for (; count < DNS_INSTANCES_MAX && query_result_next(&it, &instance); count++) {
        node_count += count == 0 || !slice_equal(instance.node.name, r->instances[count - 1].node);
        r->instances[count] = (struct dns_instance){
            .node_index = node_count,
            .port = dns_site_translates(r) ? catalog_translate_service(&instance.service).port
                                           : instance.service.port,
            .weight = instance.weight,
            .wan = dns_site_translates(r),
            .node = instance.node.name,
            .node_address = instance.node.address,
            .node_tagged = instance.node.tagged_addresses,
            .node_meta = instance.node.meta,
            .address = instance.service.address,
            .tagged = instance.service.tagged_addresses};
        ranks[count] = (struct query_rank){
            .distance = query_distance(&instance, near, located ? &origin : NULL),
            .random = (uint32_t)dns_random_below(r, UINT32_MAX),
            .index = count};
    }
    r->failed |= it.failed;
    query_ranks_sort(ranks, count);
    for (uint32_t i = 0; i < count; i++) {
        r->list[i] = &r->instances[ranks[i].index];
    }
    r->instance_count = r->ordered_count = count;
}

static uint32_t result_ttl_s(const struct dns_resolver *r, const struct query_result *result)
{
    char lower[CATALOG_NAME_BYTES_MAX];
    const size_t size = result->service.size <= sizeof(lower) ? result->service.size : 0;

    for (size_t i = 0; i < size; i++) {
        lower[i] = slice_lower(result->service.data[i]);
    }
    return result->has_ttl ? result->ttl_s
                           : dns_zone_service_ttl_s(r->zone, slice_from(lower, size));
}

void dns_lookup_prepared(struct dns_resolver *r, const struct dns_target *target)
{
    struct query_result result = {.service = SLICE_EMPTY};
    struct slice bytes = SLICE_EMPTY;

    if (!target->matchless &&
        dns_site_enter(r, target->datacenter, DNS_MIRROR_QUERY, target->service) &&
        result_get(r, target->service, &bytes) && bytes.size > 0) {
        if (!query_result_decode(bytes, &result) || result.failed) {
            r->failed = true;
            return;
        }
        /* The order may depend on the client's subnet, so caches must not share the response. */
        r->query.subnet_scoped = true;
        instances_list(r, &result);
    }
    dns_answer_instances(r, r->instance_count, result_ttl_s(r, &result));
}
