/* Follows CNAME chains, which arise when a node or service is registered with a host name as its
 * address (NOTES-dns-cli, section 5). */

#include "dns/resolver/dns_resolver.h"

/* The state of a CNAME chain while its names are resolved one after another. */
struct chain {
    /* The records collected so far; has space for DNS_CHAIN_RECORDS_MAX. */
    struct dns_record *records;
    size_t count;
    /* True once the chain has passed through a service. Later records then get that service's TTL,
     * and node metadata is omitted. */
    bool in_service;
    struct dns_ttl ttl; /* The TTL of the first service in the chain. */
    size_t service_begins[DNS_CHAIN_STEPS_MAX];
    size_t service_count;
    /* The nodes that the chain passed through. Their metadata is appended as TXT records once the
     * chain is complete. */
    struct catalog_node nodes[DNS_CHAIN_STEPS_MAX];
    struct dns_name *node_owners[DNS_CHAIN_STEPS_MAX];
    size_t node_count;
};

static void chain_add(struct chain *chain, struct dns_record record)
{
    if (chain->count < DNS_CHAIN_RECORDS_MAX) {
        if (chain->in_service) {
            record.ttl_s = chain->ttl.seconds;
        }
        chain->records[chain->count++] = record;
    }
}

/* Adds a CNAME that points to `host`. Returns the next name to resolve, or an empty slice if `host`
 * is invalid. */
static struct slice chain_add_host(struct dns_resolver *r, struct chain *chain,
                                   struct dns_name *owner, struct slice host)
{
    struct dns_name *target = dns_name_from_text(r, host, NULL);

    if (target == NULL) {
        return SLICE_EMPTY;
    }
    chain_add(chain, (struct dns_record){.owner = owner,
                                         .ttl_s = r->zone->config.node_ttl_s,
                                         .type = DNS_CNAME,
                                         .target = target});
    return host;
}

static struct slice chain_step_node(struct dns_resolver *r, struct chain *chain,
                                    const struct dns_target *target, struct dns_name *owner)
{
    struct catalog_node node;

    if (!dns_node_find(r, target, &node)) {
        return SLICE_EMPTY;
    }
    const struct dns_address address = dns_node_address(node.address, node.tagged_addresses,
                                                        DNS_ACCEPT_ANY, dns_site_translates(r));

    if (!chain->in_service) {
        chain->nodes[chain->node_count] = node;
        chain->node_owners[chain->node_count++] = owner;
    }
    switch (address.kind) {
    case DNS_ADDRESS_IP:
        chain_add(chain, dns_record_address(owner, r->zone->config.node_ttl_s, &address.ip));
        break;
    case DNS_ADDRESS_HOST:
        return chain_add_host(r, chain, owner, address.host);
    case DNS_ADDRESS_NONE:
        break;
    }
    return SLICE_EMPTY;
}

/* Extends the chain with the IP addresses of a service's instances, in random order. If no instance
 * has an IP address, adds a CNAME for one instance's host name and returns that name as the next
 * one to resolve. */
static struct slice chain_step_service(struct dns_resolver *r, struct chain *chain,
                                       const struct dns_target *target, struct dns_name *owner,
                                       const struct dns_name_text *name)
{
    const uint32_t list = ++r->list_count;
    const size_t first = r->instance_count;
    /* Treat the service as empty once this response has examined DNS_CHAIN_LOOKS_MAX instances.
     * Otherwise a query could take seconds if a service has many instances whose addresses all name
     * another large service. */
    const size_t count =
        target->matchless || r->look_count >= DNS_CHAIN_LOOKS_MAX ||
                !dns_site_enter(r, target->datacenter, DNS_MIRROR_SERVICE, target->service)
            ? 0
            : dns_instances_collect(r, target->service, target->tag);
    const size_t begin = chain->count;
    const size_t limit = r->zone->config.a_record_limit;
    struct slice host = SLICE_EMPTY;

    if (!chain->in_service) {
        chain->in_service = true;
        chain->ttl = dns_zone_service_ttl(r->zone, target->service);
    }
    chain->ttl = dns_lookup_ttl(r, chain->ttl, target->tag, first, count);
    chain->service_begins[chain->service_count++] = begin;
    for (size_t i = 0; i < count && chain->count - begin < dns_zone_udp_answers_max(r->zone) &&
                       (limit == 0 || chain->count - begin < limit);
         i++) {
        struct dns_address scratch;
        const struct dns_address *address = dns_instance_address(
            dns_instances_draw(r, first, i, count), DNS_ANY, name->wire, name->size, &scratch);

        if (address->kind == DNS_ADDRESS_HOST && host.size == 0) {
            host = address->host;
        } else if (address->kind == DNS_ADDRESS_IP &&
                   dns_seen_address_first(r, list, &address->ip)) {
            chain_add(chain, dns_record_address(owner, chain->ttl.seconds, &address->ip));
        }
    }
    r->instance_count = first;
    if (chain->count > begin || host.size == 0) {
        return SLICE_EMPTY;
    }
    return chain_add_host(r, chain, owner, host);
}

static void chain_step_foreign(struct dns_resolver *r, struct chain *chain, struct slice text,
                               const struct dns_name_text *name)
{
    struct dns_record records[DNS_CHAIN_RECORDS_MAX];
    const size_t count =
        dns_external_add(r, text, name, chain->in_service, records, DNS_CHAIN_RECORDS_MAX);

    for (size_t i = 0; i < count; i++) {
        chain_add(chain, records[i]);
    }
}

/* Resolves one name of the chain. Returns the next name, or an empty slice at the end. */
static struct slice chain_step(struct dns_resolver *r, struct chain *chain, struct slice text)
{
    struct dns_target target;
    struct dns_name_text name;
    struct dns_record record;
    struct dns_name *owner = dns_name_from_text(r, text, NULL);
    const size_t size = dns_labels_from_text(text, name.wire, sizeof(name.wire) - 1);

    if (owner == NULL || size == 0) {
        return SLICE_EMPTY;
    }
    name.wire[size] = 0;
    name.size = (uint8_t)(size + 1);
    name.label_count = 0;
    for (size_t at = 0; at < size; at += (size_t)name.wire[at] + 1) {
        name.labels[name.label_count++] = (uint8_t)at;
    }
    dns_target_parse(r->zone, &name, DNS_ANY, &target);
    /* dns_target_parse marks a name with special bytes as unable to match, because Consul escapes
     * such bytes in queried names. This name came from the catalog and is not escaped, so clear the
     * mark. */
    target.matchless = false;
    switch (target.kind) {
    case DNS_TARGET_NODE:
        return chain_step_node(r, chain, &target, owner);
    case DNS_TARGET_SERVICE:
        return chain_step_service(r, chain, &target, owner, &name);
    case DNS_TARGET_ADDRESS:
        if (dns_record_from_digits(r, target.address, owner, &record)) {
            chain_add(chain, record);
        }
        break;
    case DNS_TARGET_FOREIGN:
    case DNS_TARGET_REVERSE:
        chain_step_foreign(r, chain, text, &name);
        break;
    case DNS_TARGET_PREPARED: /* The client follows the CNAME itself. */
    case DNS_TARGET_INVALID:
        break;
    }
    return SLICE_EMPTY;
}

size_t dns_chain_follow(struct dns_resolver *r, struct slice text, bool in_service,
                        struct dns_ttl ttl, struct dns_record *records)
{
    struct chain chain = {.records = records, .in_service = in_service, .ttl = ttl};
    struct dns_site *site = r->sites.current;

    /* As in Consul, a host name without a datacenter means this agent's, wherever it was found. */
    for (size_t step = 0; step < DNS_CHAIN_STEPS_MAX && text.size > 0; step++) {
        text = chain_step(r, &chain, text);
    }
    dns_site_use(r, site);
    /* Limit the number of records for each service in the chain, as if that service had been
     * queried over UDP without EDNS. Start with the last service. */
    for (size_t i = chain.service_count; i > 0; i--) {
        const size_t begin = chain.service_begins[i - 1];

        if (chain.count > begin && records[begin].type == DNS_CNAME &&
            chain.count - begin - 1 > DNS_CHAIN_SERVICE_RECORDS) {
            chain.count = begin + 1 + DNS_CHAIN_SERVICE_RECORDS;
        }
        if (chain.count - begin > dns_zone_udp_answers_max(r->zone)) {
            chain.count = begin + dns_zone_udp_answers_max(r->zone);
        }
    }
    chain.in_service = false;
    for (size_t i = chain.node_count; i > 0; i--) {
        struct reader it = strings_begin(chain.nodes[i - 1].meta);
        struct slice key, value;

        while (dns_meta_next(r, &it, &key, &value)) {
            chain_add(&chain, dns_record_meta(chain.node_owners[i - 1], r->zone->config.node_ttl_s,
                                              key, value));
        }
    }
    return chain.count;
}
