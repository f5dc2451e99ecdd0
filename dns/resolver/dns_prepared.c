/* Answers for NAME.query.<domain> from the result of a prepared query. A server computes the result
 * for each question, and a client agent reads it from its mirror. The instances of a failover come
 * from the mirrors of the other datacenters. */

#include <arpa/inet.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/catalog/catalog_wan.h"
#include "kv/catalog/query_result.h"

/* How long DNS waits for the first response of a failover datacenter before it turns to the next.
 */
enum { FAILOVER_PATIENCE_MS = 1000 };

/* Writes the client's address: that of the EDNS client subnet, or else the sender's. */
static struct slice client_address(const struct dns_resolver *r, char text[INET6_ADDRSTRLEN])
{
    const struct in6_addr *sender = &r->prepared.sender;
    const bool v4 =
        r->query.has_subnet ? r->query.subnet_family != 2 : IN6_IS_ADDR_V4MAPPED(sender);
    const uint8_t *bytes = r->query.has_subnet ? r->query.subnet : sender->s6_addr + (v4 ? 12 : 0);

    return slice_from_text(inet_ntop(v4 ? AF_INET : AF_INET6, bytes, text, INET6_ADDRSTRLEN));
}

/* Gets the encoded result. Returns false if it is not available, and the query then fails. */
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
    if (prepared->queries.execute != NULL) {
        prepared->queries.execute(prepared->queries.context, r->txn, &r->zone->caller, name,
                                  client_address(r, address), &prepared->result);
    }
    *bytes = store_bytes(r->txn, &prepared->result);
    return store_ok(r->txn);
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
static void instances_list(struct dns_resolver *r, const struct query_result *result, bool wan)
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
            .port = wan ? catalog_translate_service(&instance.service).port : instance.service.port,
            .weight = instance.weight,
            .wan = wan,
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

static struct dns_ttl result_ttl(const struct dns_resolver *r, const struct query_result *result)
{
    char lower[CATALOG_NAME_BYTES_MAX];
    const size_t size = result->service.size <= sizeof(lower) ? result->service.size : 0;

    slice_copy_lower(slice_from(result->service.data, size), lower);
    if (result->has_ttl) {
        return (struct dns_ttl){.seconds = result->ttl_s};
    }
    const struct dns_ttl ttl = dns_zone_service_ttl(r->zone, slice_from(lower, size));

    return result->primary ? dns_ttl_for_primary(ttl) : ttl;
}

/* --- failover --- */

/* The state of a search through a query's failover datacenters. */
struct search {
    struct query_result found; /* The best result so far; without instances if there is none. */
    bool uncertain;            /* A datacenter may have instances that are not known here. */
    uint64_t until_ms;         /* When the patience with the last silent datacenter ends, or 0. */
    /* The entry of the last silent datacenter. */
    struct slice mirror, key;
    char key_text[DNS_NAME_BYTES_MAX + 1];
};

/* Looks at one datacenter's entry in the mirror of the datacenter `mirror`. Returns true if the
 * search ends there. */
static bool search_step(struct dns_resolver *r, struct search *search, struct slice mirror,
                        const struct query_failover_key *id)
{
    char text[sizeof(search->key_text)];
    const struct slice key = query_failover_key_format(id, text, sizeof(text));
    struct dns_mirrored entry = {.name = SLICE_EMPTY};
    struct query_result result;
    const enum dns_remote_state state =
        key.size == 0 ? DNS_REMOTE_UNREACHABLE
                      : dns_remote_find(r, mirror, DNS_MIRROR_FAILOVER, key, &entry);

    if (state == DNS_REMOTE_UNKNOWN) {
        return false;
    }
    if (state == DNS_REMOTE_WAITING) {
        memcpy(search->key_text, key.data, key.size);
        search->key = slice_from(search->key_text, key.size);
        search->mirror = mirror;
        search->until_ms += search->until_ms == 0 ? r->sites.since_ms : 0;
        search->until_ms += FAILOVER_PATIENCE_MS;
        search->uncertain = true;
        return r->sites.now_ms < search->until_ms;
    }
    const bool known = state != DNS_REMOTE_UNREACHABLE &&
                       query_result_decode(entry.name, &result) && !result.failed;
    const bool current = known && state == DNS_REMOTE_CURRENT;

    search->uncertain |= !current;
    /* A datacenter that responds is preferred to what is remembered of an earlier one. */
    if (known && result.instances.size > 0 && (current || search->found.instances.size == 0)) {
        search->found = result;
        r->sites.remembered |= !current;
        return current;
    }
    return false;
}

/* Replaces `result`, which has no instances, with that of a failover datacenter. Sets r->failed if
 * the response must wait, or if it cannot be known that no instance exists. */
static void fail_over(struct dns_resolver *r, const struct dns_target *target,
                      struct query_result *result)
{
    struct query_failover_key id = {.version = result->version, .name = target->service};
    struct reader it = strings_begin(result->failover);
    struct search search = {0};
    bool ended = false;

    /* Only the servers that have the definition can apply it and its token. The failover of another
     * datacenter's query is therefore fetched from that datacenter. */
    while (!ended && strings_next(&it, &id.datacenter)) {
        ended = search_step(r, &search,
                            target->datacenter.size > 0 ? target->datacenter : id.datacenter, &id);
    }
    if (search.found.instances.size > 0 && r->sites.now_ms >= search.until_ms) {
        *result = search.found;
        return;
    }
    if (search.until_ms != 0) {
        dns_mirror_miss(r, search.mirror, DNS_MIRROR_FAILOVER, search.key);
    }
    r->failed |= search.uncertain;
}

/* --- the response --- */

void dns_lookup_prepared(struct dns_resolver *r, const struct dns_target *target)
{
    struct query_result result;
    struct slice bytes;

    if (target->matchless ||
        !dns_site_enter(r, target->datacenter, DNS_MIRROR_QUERY, target->service) ||
        !result_get(r, target->service, &bytes) || bytes.size == 0) {
        dns_respond_instances(r, 0, (struct dns_ttl){0});
        return;
    }
    if (!query_result_decode(bytes, &result) || result.failed) {
        r->failed = true;
        return;
    }
    const struct dns_ttl ttl = result_ttl(r, &result);

    if (result.instances.size == 0) {
        fail_over(r, target, &result);
    }
    const bool abroad =
        !slice_equal_nocase(result.datacenter, slice_from_text(r->zone->datacenter));

    if (abroad || dns_site_is_abroad(r) || r->target.in_alt_domain) {
        dns_targets_set(r, result.datacenter);
    }
    /* The order may depend on the client's subnet, so caches must not share the response. */
    r->query.subnet_scoped = true;
    instances_list(r, &result, abroad && r->sites.remotes != NULL && r->sites.remotes->translates);
    dns_respond_instances(r, r->instance_count, ttl);
}
