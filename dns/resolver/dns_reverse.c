/* Reverse lookups (NOTES-dns-cli, section 5). An address resolves to the first node with that
 * address. If there is no such node, it resolves to the first service that was registered with that
 * address. */

#include <arpa/inet.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"

/* --- from the store --- */

static bool text_is_ip(struct slice text, const struct dns_ip *ip)
{
    struct dns_ip other;

    return dns_ip_parse(text, &other) && other.size == ip->size &&
           memcmp(other.bytes, ip->bytes, ip->size) == 0;
}

static struct dns_name *reverse_read_nodes(struct dns_resolver *r, const struct dns_ip *ip)
{
    struct catalog_scan scan;
    struct catalog_node node;
    struct dns_name *found = NULL;

    catalog_nodes_begin(&scan, r->txn);
    while (found == NULL && catalog_nodes_next(&scan, &node)) {
        if (text_is_ip(node.address, ip) && caller_sees(&r->zone->caller, node.name, SLICE_EMPTY)) {
            found = dns_name_from_text(r, node.name, &r->zone->node_name);
        }
    }
    catalog_scan_end(&scan);
    return found;
}

static struct dns_name *reverse_read_services(struct dns_resolver *r, const struct dns_ip *ip)
{
    struct catalog_scan scan;
    struct catalog_service service;
    struct dns_name *found = NULL;

    catalog_services_begin(&scan, r->txn, SLICE_EMPTY);
    while (found == NULL && catalog_services_next(&scan, &service)) {
        if (service.address.size > 0 && text_is_ip(service.address, ip) &&
            caller_sees(&r->zone->caller, service.node, service.name)) {
            found = dns_name_from_text(r, service.name, &r->zone->service_name);
        }
    }
    catalog_scan_end(&scan);
    return found;
}

/* --- from the cache --- */

/* Returns the link to the address's entry, or the NULL link at the end of its bucket. */
static struct dns_reverse **reverse_find(struct dns_cache *cache, const struct dns_ip *ip)
{
    struct dns_reverse **at =
        &cache->reverse_slots[dns_hash(ip->bytes, ip->size) & (DNS_REVERSE_SLOTS - 1)];

    while (*at != NULL &&
           ((*at)->ip.size != ip->size || memcmp((*at)->ip.bytes, ip->bytes, ip->size) != 0)) {
        at = &(*at)->next;
    }
    return at;
}

/* Caches the name for an address, unless the address is already cached. Returns false if the cache
 * is full. */
static bool reverse_keep(struct dns_cache *cache, struct slice address, struct slice text,
                         struct dns_name *parent)
{
    struct dns_ip ip;

    if (!dns_ip_parse(address, &ip)) {
        return true;
    }
    struct dns_reverse **at = reverse_find(cache, &ip);
    struct dns_name *name = NULL;

    if (*at != NULL) {
        return true;
    }
    if (!dns_cache_name(cache, text, parent, &name)) {
        return false;
    }
    if (name == NULL) { /* Skip an invalid DNS name. A later name for this address may be valid. */
        return true;
    }
    struct dns_reverse *entry = dns_cache_take(cache, sizeof(*entry));

    if (entry == NULL) {
        return false;
    }
    *entry = (struct dns_reverse){.ip = ip, .name = name};
    *at = entry;
    return true;
}

/* Caches the addresses of all nodes and services. Returns false if the cache is full. */
static bool reverse_keep_all(struct dns_cache *cache, struct dns_resolver *r)
{
    struct catalog_scan scan;
    struct catalog_node node;
    struct catalog_service service;
    bool fits = true;

    catalog_nodes_begin(&scan, r->txn);
    while (fits && catalog_nodes_next(&scan, &node)) {
        if (caller_sees(&r->zone->caller, node.name, SLICE_EMPTY)) {
            fits = reverse_keep(cache, node.address, node.name, &r->zone->node_name);
        }
    }
    catalog_scan_end(&scan);
    catalog_services_begin(&scan, r->txn, SLICE_EMPTY);
    while (fits && catalog_services_next(&scan, &service)) {
        if (caller_sees(&r->zone->caller, service.node, service.name)) {
            fits = reverse_keep(cache, service.address, service.name, &r->zone->service_name);
        }
    }
    catalog_scan_end(&scan);
    return fits;
}

/* Returns true if reverse lookups can be answered from the cache. The second reverse query after a
 * catalog change loads all addresses into the cache. Without the cache, each unknown address costs
 * a scan of all nodes and services. */
static bool reverse_is_cached(struct dns_cache *cache, struct dns_resolver *r)
{
    const size_t arena_used = cache->arena_used;

    switch (cache->reverse) {
    case DNS_REVERSE_UNQUERIED:
        cache->reverse = DNS_REVERSE_QUERIED;
        return false;
    case DNS_REVERSE_QUERIED:
        memset(cache->reverse_slots, 0, sizeof(cache->reverse_slots));
        if (reverse_keep_all(cache, r) && store_ok(r->txn)) {
            cache->reverse = DNS_REVERSE_CACHED;
            return true;
        }
        cache->arena_used = arena_used;
        if (store_ok(r->txn)) { /* After a store error, the next query tries again. */
            cache->reverse = DNS_REVERSE_REFUSED;
        }
        return false;
    case DNS_REVERSE_CACHED:
        return true;
    case DNS_REVERSE_REFUSED:
        break;
    }
    return false;
}

/* --- responses --- */

/* Does a reverse lookup on a client agent. The agent's partial store (the mirror) lacks most nodes
 * and services, so it keeps a separate table of all addresses in the catalog. Returns NULL if the
 * address is unknown or that table has not been fetched yet. */
static struct dns_name *reverse_mirrored(struct dns_resolver *r, const struct dns_ip *ip)
{
    char text[INET6_ADDRSTRLEN];
    struct dns_mirrored found;

    (void)inet_ntop(ip->size == 4 ? AF_INET : AF_INET6, ip->bytes, text, sizeof(text));
    const struct slice address = slice_from_text(text);

    dns_mirror_note(r, DNS_MIRROR_ADDRESS, address);
    if (!dns_mirror_has(r, DNS_MIRROR_ADDRESS, address, &found) || found.name.size == 0) {
        return NULL;
    }
    return dns_name_from_text(r, found.name,
                              found.of_service ? &r->zone->service_name : &r->zone->node_name);
}

static struct dns_name *reverse_name(struct dns_resolver *r, const struct dns_ip *ip)
{
    if (r->view.mirror != NULL) {
        return reverse_mirrored(r, ip);
    }
    if (r->cache != NULL && reverse_is_cached(r->cache, r)) {
        const struct dns_reverse *entry = *reverse_find(r->cache, ip);

        return entry == NULL ? NULL : entry->name;
    }
    struct dns_name *name = reverse_read_nodes(r, ip);

    return name != NULL ? name : reverse_read_services(r, ip);
}

/* Returns true if an address that was not found has no name. Otherwise a recursor may know it, or
 * the catalog could not be searched. */
static bool reverse_is_final(const struct dns_resolver *r)
{
    const bool token_is_known = r->zone->caller.unrestricted || r->zone->permissions != NULL;

    return r->zone->config.recursor_count == 0 && !r->view.missing && token_is_known;
}

bool dns_lookup_reverse(struct dns_resolver *r)
{
    struct dns_ip ip;
    struct dns_record record = {.owner = &r->question_name, .type = DNS_PTR};

    if (!dns_ip_from_reverse(&r->query.name, &ip)) {
        return false;
    }
    record.target = reverse_name(r, &ip);
    if (record.target == NULL && reverse_is_final(r)) {
        /* As in Consul 1.17.4. The domain's SOA record is left out, because it is not this name's.
         */
        r->rcode = DNS_NXDOMAIN;
        return true;
    }
    if (record.target == NULL) {
        return false;
    }
    dns_add_answer(r, &record);
    if (r->query.type == DNS_SOA) {
        const struct dns_record soa = dns_record_soa(r);

        dns_add_authority(r, &soa);
    }
    return true;
}
