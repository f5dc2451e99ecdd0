/* Builds the responses for services, nodes, .addr names and name servers from the catalog
 * (NOTES-dns-cli, sections 4 and 5). */

#include <assert.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/util/ascii.h"

/* The parameters of a service query. */
struct service_query {
    uint16_t type;
    struct dns_ttl ttl;
    struct dns_name *owner;
    const uint8_t *wire; /* The queried name, in its original case. */
    size_t wire_size;
};

/* --- common helpers --- */

static void respond_unknown(struct dns_resolver *r)
{
    const struct dns_record soa = dns_record_soa(r);

    r->rcode = DNS_NXDOMAIN;
    dns_add_authority(r, &soa);
}

/* Returns true if a query of this type is answered with addresses of this family. */
static bool type_takes(uint16_t type, const struct dns_ip *ip)
{
    switch (type) {
    case DNS_A:
        return ip->size == 4;
    case DNS_AAAA:
        return ip->size == 16;
    case DNS_ANY:
    case DNS_TXT:
    case DNS_SRV:
    case DNS_NS:
        return true;
    default:
        return false;
    }
}

/* --- services --- */

/* Resolves the host name that a service instance has as its address, writes the resulting records
 * to `records` and returns their number. A query without EDNS gets at most
 * DNS_CHAIN_SERVICE_RECORDS. */
static size_t service_chain(struct dns_resolver *r, struct slice host, struct dns_ttl ttl,
                            struct dns_record *records)
{
    const size_t count = dns_chain_follow(r, host, true, ttl, records);

    return !r->query.edns && count > DNS_CHAIN_SERVICE_RECORDS ? DNS_CHAIN_SERVICE_RECORDS : count;
}

/* Returns how many answer records are worth building, given the response size that the client
 * accepts. For UDP the result is one more than can be sent, so that dns_message_write notices that
 * instances were left out and can set the TC flag. */
static size_t answers_wanted(const struct dns_resolver *r)
{
    enum { RECORD_BYTES_MIN = 16 };

    if (r->tcp) {
        return r->query.type == DNS_SRV ? DNS_TCP_SRV_ANSWERS_MAX : DNS_TCP_ANSWERS_MAX;
    }
    if (!r->query.edns || r->query.edns_size <= DNS_UDP_BYTES_DEFAULT) {
        return dns_zone_udp_answers_max(r->zone) + 1;
    }
    return r->query.edns_size / RECORD_BYTES_MIN + 1;
}

static_assert(UINT16_MAX / 16 + 1 < DNS_ANSWERS_MAX, "every answer that fits must be made");
static_assert(DNS_TCP_ANSWERS_MAX < DNS_ANSWERS_MAX, "every answer that fits must be made");

static void service_add_addresses(struct dns_resolver *r, const struct service_query *query,
                                  size_t count)
{
    const size_t limit = r->zone->config.a_record_limit;
    const size_t wanted = answers_wanted(r);
    const size_t most = limit != 0 && limit < wanted ? limit : wanted;
    const enum dns_accept accept = dns_accept_of(query->type);
    struct slice host = SLICE_EMPTY;

    assert(r->answer_count == 0);
    assert(most < DNS_ANSWERS_MAX);
    for (size_t i = 0; i < count && r->answer_count < most; i++) {
        const struct dns_instance *instance = dns_instances_draw(r, 0, i, count);
        struct dns_address scratch;
        const struct dns_address *address =
            dns_instance_address(instance, query->type, query->wire, query->wire_size, &scratch);

        if (address->kind == DNS_ADDRESS_HOST && host.size == 0) {
            host = address->host;
        }
        if (address->kind != DNS_ADDRESS_IP || !type_takes(query->type, &address->ip)) {
            continue;
        }
        if ((instance->cached != NULL && instance->cached->alone[accept]) ||
            dns_seen_address_first(r, 0, &address->ip)) {
            dns_record_set_address(&r->answers[r->answer_count++], query->owner, query->ttl.seconds,
                                   &address->ip);
        }
    }
    if (r->answer_count > 0 || host.size == 0) {
        return;
    }
    const struct dns_record cname = {.owner = query->owner,
                                     .ttl_s = query->ttl.seconds,
                                     .type = DNS_CNAME,
                                     .target = dns_name_from_text(r, host, NULL)};

    if (cname.target != NULL) {
        dns_add_answer(r, &cname);
        r->answer_count += service_chain(r, host, query->ttl, r->answers + r->answer_count);
    }
}

/* Appends the address records for the target of `srv` to r->glue, from where they are later written
 * to the additional section. Returns false if r->glue is full. */
static bool srv_add_glue(struct dns_resolver *r, const struct service_query *query,
                         const struct dns_address *address, struct dns_record *srv)
{
    if (r->glue_count + DNS_CHAIN_RECORDS_MAX > DNS_GLUE_MAX) {
        return false;
    }
    srv->srv.glue_index = (uint32_t)r->glue_count;
    if (address->kind == DNS_ADDRESS_IP) {
        dns_record_set_address(&r->glue[r->glue_count++], srv->srv.target, query->ttl.seconds,
                               &address->ip);
    } else {
        r->glue_count += service_chain(r, address->host, query->ttl, r->glue + r->glue_count);
    }
    srv->srv.glue_count = (uint32_t)(r->glue_count - srv->srv.glue_index);
    return true;
}

static bool srv_is_first(struct dns_resolver *r, const struct dns_instance *instance)
{
    uint8_t key[DNS_SRV_KEY_BYTES_MAX];

    return (instance->cached != NULL && instance->cached->alone_srv) ||
           dns_seen_first(r, key, dns_instance_srv_key(instance, key));
}

/* Returns the target name for an instance's SRV record. Returns NULL if the instance has no address
 * or the name is not valid in DNS. */
static struct dns_name *srv_target(struct dns_resolver *r, const struct dns_instance *instance,
                                   const struct dns_address *address, struct dns_name *node)
{
    switch (address->kind) {
    case DNS_ADDRESS_IP:
        return address->own ? dns_instance_ip_name(r, instance, &address->ip) : node;
    case DNS_ADDRESS_HOST:
        return dns_name_from_text(r, address->host, NULL);
    case DNS_ADDRESS_NONE:
        break;
    }
    return NULL;
}

static void service_add_srv(struct dns_resolver *r, const struct service_query *query, size_t count)
{
    const size_t wanted = answers_wanted(r);

    assert(wanted < DNS_ANSWERS_MAX);
    for (size_t i = 0; i < count && r->answer_count < wanted; i++) {
        const struct dns_instance *instance = dns_instances_draw(r, 0, i, count);

        if (!srv_is_first(r, instance)) {
            continue;
        }
        struct dns_address scratch;
        const struct dns_address *address =
            dns_instance_address(instance, query->type, query->wire, query->wire_size, &scratch);
        struct dns_name *node = dns_instance_node_name(r, instance);
        struct dns_name *target = srv_target(r, instance, address, node);

        if (target == NULL) {
            continue;
        }
        struct dns_record *srv = &r->answers[r->answer_count];
        const bool meta = r->zone->config.node_meta_txt && instance->node_meta.count > 0;

        srv->owner = query->owner;
        srv->ttl_s = query->ttl.seconds;
        srv->type = DNS_SRV;
        srv->foreign = false;
        srv->srv.target = target;
        srv->srv.weight = (uint16_t)(instance->weight > UINT16_MAX ? UINT16_MAX : instance->weight);
        srv->srv.port = (uint16_t)instance->port;
        srv->srv.meta_owner = meta ? node : NULL;
        srv->srv.meta = instance->node_meta;
        if (!srv_add_glue(r, query, address, srv)) {
            r->clipped = true;
            return;
        }
        r->answer_count++;
    }
}

struct dns_ttl dns_lookup_ttl(const struct dns_resolver *r, struct dns_ttl ttl, struct slice tag,
                              size_t first, size_t count)
{
    if (!ttl.catch_all) {
        return ttl; /* This spares most queries a look at each instance. */
    }
    bool primary = instance_is_leader_tag(tag);

    for (size_t i = 0; i < count && !primary; i++) {
        primary = r->list[first + i]->declared;
    }
    return primary ? dns_ttl_for_primary(ttl) : ttl;
}

void dns_lookup_service(struct dns_resolver *r, const struct dns_target *target)
{
    if (target->service.size == 0 && target->datacenter.size == 0) {
        /* The service name is empty, as in "_._tcp.service". Consul also responds with SERVFAIL. */
        r->rcode = DNS_SERVFAIL;
        return;
    }
    const size_t count =
        target->matchless || target->service.size == 0 ||
                !dns_site_enter(r, target->datacenter, DNS_MIRROR_SERVICE, target->service)
            ? 0
            : dns_instances_collect(r, target->service, target->tag);

    if (count > 0 && target->in_alt_domain && r->query.type == DNS_SRV) {
        const struct slice own = slice_from_text(r->zone->datacenter);

        dns_targets_set(r, target->datacenter.size > 0 ? target->datacenter : own);
    }
    const struct dns_ttl ttl = dns_zone_service_ttl(r->zone, target->service);

    dns_respond_instances(r, count, dns_lookup_ttl(r, ttl, target->tag, 0, count));
}

void dns_respond_instances(struct dns_resolver *r, size_t count, struct dns_ttl ttl)
{
    if (count == 0) {
        respond_unknown(r);
        return;
    }
    /* Reset the count of examined instances, because its limit applies only to the CNAME chains
     * that follow. */
    r->look_count = 0;
    const struct service_query query = {
        .type = r->query.type,
        .ttl = ttl,
        .owner = &r->question_name,
        .wire = r->query.name.wire,
        .wire_size = r->query.name.size,
    };

    r->service_response = true;
    if (query.type == DNS_SRV) {
        service_add_srv(r, &query, count);
    } else {
        service_add_addresses(r, &query, count);
    }
    if (r->answer_count == 0) {
        const struct dns_record soa = dns_record_soa(r);

        dns_add_authority(r, &soa);
    }
}

/* --- nodes and addresses --- */

bool dns_node_find(struct dns_resolver *r, const struct dns_target *target,
                   struct catalog_node *out)
{
    struct dns_mirrored mirrored = {.name = target->node};

    if (target->matchless ||
        !dns_site_enter(r, target->datacenter, DNS_MIRROR_NODE, target->node) || !dns_token_ok(r)) {
        return false;
    }
    dns_mirror_note(r, DNS_MIRROR_NODE, target->node);
    return dns_mirror_has(r, DNS_MIRROR_NODE, target->node, &mirrored) &&
           catalog_node_resolve(r->txn, mirrored.name, out) &&
           dns_token_sees(r, out->name, SLICE_EMPTY);
}

static void node_add_meta(struct dns_resolver *r, const struct catalog_node *node)
{
    const bool in_answer = r->query.type == DNS_ANY || r->query.type == DNS_TXT;
    struct reader it = strings_begin(node->meta);
    struct slice key, value;

    if (!in_answer && !r->zone->config.node_meta_txt) {
        return;
    }
    while (dns_meta_next(r, &it, &key, &value)) {
        const struct dns_record record =
            dns_record_meta(&r->question_name, r->zone->config.node_ttl_s, key, value);

        if (in_answer) {
            dns_add_answer(r, &record);
        } else {
            dns_add_additional(r, &record);
        }
    }
}

/* Writes a node's address record, or a CNAME and its chain, to `records`. Returns the number of
 * records. */
static size_t node_records(struct dns_resolver *r, const struct catalog_node *node, uint16_t type,
                           struct dns_name *owner, struct dns_record *records)
{
    const uint32_t ttl_s = r->zone->config.node_ttl_s;
    const struct dns_address address = dns_node_address(
        node->address, node->tagged_addresses, dns_accept_of(type), dns_site_translates(r));

    switch (address.kind) {
    case DNS_ADDRESS_IP:
        if (type_takes(type, &address.ip)) {
            records[0] = dns_record_address(owner, ttl_s, &address.ip);
            return 1;
        }
        break;
    case DNS_ADDRESS_HOST:
        records[0] = (struct dns_record){.owner = owner,
                                         .ttl_s = ttl_s,
                                         .type = DNS_CNAME,
                                         .target = dns_name_from_text(r, address.host, NULL)};
        if (records[0].target != NULL) {
            return 1 + dns_chain_follow(r, address.host, false, (struct dns_ttl){0}, records + 1);
        }
        break;
    case DNS_ADDRESS_NONE:
        break;
    }
    return 0;
}

void dns_lookup_node(struct dns_resolver *r, const struct dns_target *target)
{
    const uint16_t type = r->query.type;
    struct catalog_node node;

    if (type != DNS_A && type != DNS_AAAA && type != DNS_ANY && type != DNS_TXT) {
        return; /* Other query types get an empty response, whether or not the node exists. */
    }
    if (!dns_node_find(r, target, &node)) {
        respond_unknown(r);
        return;
    }
    if (type != DNS_TXT) {
        r->answer_count += node_records(r, &node, type, &r->question_name, r->answers);
    }
    node_add_meta(r, &node);
}

/* Returns the queried name in lower case. The address record that answers a query for
 * <hex>.addr.<domain> carries the name in this form. */
static struct dns_name *lower_question_name(struct dns_resolver *r)
{
    uint8_t lower[DNS_NAME_BYTES_MAX];
    const size_t size = r->question_name.size;

    slice_copy_lower(slice_from((const char *)r->question_name.labels, size), lower);
    return memcmp(lower, r->question_name.labels, size) == 0 ? &r->question_name
                                                             : dns_name_make(r, lower, size, NULL);
}

/* Returns true if the label of a <hex>.addr name is as long as an IPv4 or IPv6 address in hex.
 * Consul checks the length before the digits: a wrong length gives an empty response, whereas
 * invalid digits give NXDOMAIN. */
static bool address_has_size(const struct dns_target *target)
{
    return target->shown_size / 2 == 4 || target->shown_size / 2 == 16;
}

void dns_lookup_address(struct dns_resolver *r, const struct dns_target *target)
{
    struct dns_record record;
    struct dns_name *owner = lower_question_name(r);

    if (!address_has_size(target) || owner == NULL) {
        return;
    }
    if (!dns_record_from_digits(r, target->address, owner, &record)) {
        respond_unknown(r);
        return;
    }
    /* BIND rejects an answer of a type that it has not asked for. */
    if (r->query.type == record.type || r->query.type == DNS_ANY) {
        dns_add_answer(r, &record);
    } else {
        dns_add_additional(r, &record);
    }
}

/* --- name servers --- */

static bool is_host_label(struct slice name)
{
    return name.size > 0 && name.size <= DNS_LABEL_BYTES_MAX && ascii_is_name(name, "-");
}

size_t dns_lookup_name_servers(struct dns_resolver *r, struct dns_record *records)
{
    const size_t count = dns_instances_collect(r, SLICE_LITERAL("consul"), SLICE_EMPTY);
    struct dns_name *suffix = &r->zone->node_name;
    size_t record_count = 0;

    if (r->target.in_alt_domain) {
        dns_targets_set(r, slice_from_text(r->zone->datacenter));
        suffix = r->node_suffix;
    }
    for (size_t i = 0; i < count && record_count < DNS_NAME_SERVERS_MAX; i++) {
        const struct dns_instance *instance = dns_instances_draw(r, 0, i, count);
        const struct catalog_node node = {.name = instance->node,
                                          .address = instance->node_address,
                                          .tagged_addresses = instance->node_tagged};
        char lower[DNS_LABEL_BYTES_MAX];

        if (!is_host_label(node.name)) {
            continue;
        }
        struct dns_name *target = dns_name_from_text(r, slice_copy_lower(node.name, lower), suffix);

        if (target == NULL) {
            continue;
        }
        records[record_count++] = (struct dns_record){.owner = &r->apex->name,
                                                      .ttl_s = r->zone->config.node_ttl_s,
                                                      .type = DNS_NS,
                                                      .target = target};
        if (r->additional_count + DNS_CHAIN_RECORDS_MAX + 1 <= DNS_ADDITIONAL_MAX) {
            r->additional_count +=
                node_records(r, &node, DNS_ANY, target, r->additional + r->additional_count);
        }
    }
    return record_count;
}
