/* The resolver's entry point. It parses a query, runs the lookup that fits the queried name, and
 * writes the response. */

#include <assert.h>
#include <stdlib.h>

#include "dns/resolver/dns_resolver.h"

struct dns_resolver *dns_resolver_new(void)
{
    /* The struct is large, but calloc is cheap because untouched pages use no memory. Zeroes also
     * mark all hash table slots as unused. */
    return calloc(1, sizeof(struct dns_resolver));
}

void dns_resolver_free(struct dns_resolver *resolver)
{
    if (resolver != NULL) {
        buffer_deinit(&resolver->prepared.result);
        free(resolver->bad_checks);
    }
    free(resolver);
}

/* Writes an error response: the header, and the question if it could be parsed. */
static size_t respond_error(const struct dns_query *query, enum dns_rcode rcode, uint8_t opcode,
                            void *out, size_t out_bytes)
{
    struct dns_writer writer = {.data = out, .limit = out_bytes};
    const unsigned flags = DNS_FLAG_QR | (unsigned)(opcode << DNS_OPCODE_SHIFT) |
                           (query->flags & DNS_FLAG_RD) | (unsigned)rcode;

    dns_writer_u16(&writer, query->id);
    dns_writer_u16(&writer, (uint16_t)flags);
    dns_writer_u16(&writer, query->has_question ? 1 : 0);
    for (size_t i = 0; i < 3; i++) {
        dns_writer_u16(&writer, 0);
    }
    if (query->has_question) {
        dns_writer_bytes(&writer, query->name.wire, query->name.size);
        dns_writer_u16(&writer, query->type);
        dns_writer_u16(&writer, query->class);
    }
    return writer.failed ? 0 : writer.size;
}

static void resolver_begin(struct dns_resolver *r)
{
    r->message++;
    r->answer_count = 0;
    r->glue_count = 0;
    r->authority_count = 0;
    r->additional_count = 0;
    r->instance_count = 0;
    r->ordered_count = 0;
    r->node_suffix = r->addr_suffix = NULL;
    r->apex = &r->zone->apex;
    /* An alt_domain may be too long to have an SOA record of its own. */
    if (r->target.in_alt_domain &&
        dns_name_size(&r->zone->alt_apex.mailbox) <= DNS_NAME_BYTES_MAX) {
        r->apex = &r->zone->alt_apex;
    }
    r->query.subnet_scoped = false;
    r->list_count = 0;
    r->look_count = 0;
    r->arena_used = 0;
    r->service_response = false;
    r->clipped = false;
    r->failed = false;
    r->from_store = r->target.kind != DNS_TARGET_FOREIGN;
    r->rcode = DNS_NOERROR;
    r->edns_echo = true;
    r->flags = DNS_FLAG_AA;
    if (r->zone->config.recursor_count > 0 || r->zone->config.advertise_ra) {
        r->flags |= DNS_FLAG_RA;
    }
    r->question_name =
        (struct dns_name){.labels = r->query.name.wire, .size = (uint16_t)(r->query.name.size - 1)};
}

/* Returns an NS record with TTL 0 that points to ns.<domain>, the name server in the SOA record.
 * Adding it to a response stops c-ares clients from caching that response. c-ares 1.34 caches a
 * NOERROR response for the lowest TTL among its non-SOA records, or for an hour if there are
 * none. */
static struct dns_record uncacheable_ns(struct dns_resolver *r)
{
    return (struct dns_record){.owner = &r->apex->name, .type = DNS_NS, .target = &r->apex->server};
}

/* Answers an SOA query for any name in the domain. PgBouncer polls the SOA serial to notice a
 * failover, so its resolver (c-ares) must not cache the response. The response therefore always
 * includes an NS record with TTL 0. */
static void respond_soa(struct dns_resolver *r)
{
    struct dns_record servers[DNS_NAME_SERVERS_MAX];
    struct dns_record soa = dns_record_soa(r);
    size_t count = 0;

    /* A server without a usable store still serves PgBouncer from its mirror. */
    if (r->txn == NULL) {
        r->from_remote = true;
    } else {
        count = dns_lookup_name_servers(r, servers);
    }
    /* Optionally put the queried name on the SOA record, because most resolvers discard an answer
     * record that carries any other name. */
    if (r->zone->config.soa.use_query_name) {
        soa.owner = &r->question_name;
    }
    dns_add_answer(r, &soa);
    if (count == 0) {
        servers[count++] = uncacheable_ns(r);
    }
    for (size_t i = 0; i < count; i++) {
        servers[i].ttl_s = 0;
        dns_add_authority(r, &servers[i]);
    }
}

/* Rewrites the authority section of a negative response to hold an SOA and an NS record ("type 1"
 * in RFC 2308, section 2). The SOA is added even where Consul omits it, because NS records alone
 * would mean a referral. The NS record names ns.<domain> instead of the real servers, so that a
 * client agent can respond without first fetching the list of servers. */
static void add_negative_ns(struct dns_resolver *r)
{
    if (r->answer_count > 0 || (r->rcode != DNS_NOERROR && r->rcode != DNS_NXDOMAIN)) {
        return;
    }
    const struct dns_record soa = dns_record_soa(r);
    const struct dns_record ns = uncacheable_ns(r);

    r->authority_count = 0;
    dns_add_authority(r, &soa);
    dns_add_authority(r, &ns);
}

/* Removes the addresses of the other family, to which a CNAME chain can lead. */
static void drop_other_family(struct dns_resolver *r)
{
    if (r->query.type != DNS_A && r->query.type != DNS_AAAA) {
        return;
    }
    if (r->answer_count == 0 || r->answers[0].type != DNS_CNAME) {
        return;
    }
    const uint16_t other = r->query.type == DNS_A ? DNS_AAAA : DNS_A;
    size_t count = 0;

    for (size_t i = 0; i < r->answer_count; i++) {
        if (r->answers[i].type != other) {
            r->answers[count++] = r->answers[i];
        }
    }
    r->answer_count = count;
}

static void respond_in_domain(struct dns_resolver *r)
{
    const struct dns_target *target = &r->target;
    const struct dns_record soa = dns_record_soa(r);

    switch (target->kind) {
    case DNS_TARGET_SERVICE:
        dns_lookup_service(r, target);
        break;
    case DNS_TARGET_NODE:
        dns_lookup_node(r, target);
        break;
    case DNS_TARGET_ADDRESS:
        dns_lookup_address(r, target);
        break;
    case DNS_TARGET_PREPARED:
        dns_lookup_prepared(r, target);
        break;
    case DNS_TARGET_INVALID:
        r->rcode = DNS_NXDOMAIN;
        dns_add_authority(r, &soa);
        break;
    case DNS_TARGET_FOREIGN:
    case DNS_TARGET_REVERSE:
        assert(false && "not in the domain");
        break;
    }
}

/* Prepares an error response for a name that this server cannot answer itself, and marks the query
 * for forwarding if recursors are configured. The error is sent only if no recursor responds. Its
 * rcode is SERVFAIL for a reverse lookup or if recursors are configured, and otherwise REFUSED. */
static void respond_outside_domain(struct dns_resolver *r)
{
    const bool reverse = r->target.kind == DNS_TARGET_REVERSE;

    r->forward = r->zone->config.recursor_count > 0;
    if (reverse || r->zone->config.recursor_count > 0) {
        r->rcode = DNS_SERVFAIL;
        r->flags = DNS_FLAG_RA;
    } else {
        r->rcode = DNS_REFUSED;
        r->flags = 0;
        r->edns_echo = false;
    }
}

static void respond_to_question(struct dns_resolver *r)
{
    const uint16_t type = r->query.type;

    switch (r->target.kind) {
    case DNS_TARGET_FOREIGN:
        respond_outside_domain(r);
        break;
    case DNS_TARGET_REVERSE:
        if (r->txn == NULL || !dns_lookup_reverse(r)) {
            respond_outside_domain(r);
        }
        break;
    case DNS_TARGET_INVALID:
    case DNS_TARGET_SERVICE:
    case DNS_TARGET_NODE:
    case DNS_TARGET_ADDRESS:
    case DNS_TARGET_PREPARED:
        r->from_remote = r->target.datacenter.size > 0 && type != DNS_SOA && type != DNS_NS;
        if (type == DNS_AXFR) {
            r->rcode = DNS_NOTIMP;
        } else if (r->txn == NULL && !r->from_remote &&
                   (type == DNS_NS || !dns_own_is_mirrored(r))) {
            r->failed = true;
        } else if (type == DNS_SOA) {
            respond_soa(r);
        } else if (type == DNS_NS) {
            /* Every name in the domain gets the domain's name servers. */
            r->answer_count = dns_lookup_name_servers(r, r->answers);
        } else {
            respond_in_domain(r);
            drop_other_family(r);
            dns_site_use(r, NULL);
        }
        if (r->zone->config.negative_ns) {
            add_negative_ns(r);
        }
        break;
    }
}

/* Turns the response into SERVFAIL if the lookup or one of its transactions has failed. Every
 * response that depends on a store passes through here. */
static void discard_if_failed(struct dns_resolver *r)
{
    const bool stores_ok = (r->txn == NULL || store_ok(r->txn)) && dns_sites_ok(&r->sites);

    /* After a store error, a name only seems to be missing, so nobody must be asked for it. */
    if (r->from_store && !stores_ok) {
        r->store_failed = true;
        r->forward = false;
        r->wanted_count = 0;
        r->view.missing = false;
    }
    if (r->failed || r->store_failed) {
        r->rcode = DNS_SERVFAIL;
        r->answer_count = 0;
        r->authority_count = 0;
        r->additional_count = 0;
    }
}

size_t dns_resolver_respond(struct dns_resolver *r, struct dns_zone *zone, struct store_txn *txn,
                            const void *query, size_t query_size, bool tcp, uint64_t now_s,
                            uint64_t *random, void *out, size_t out_bytes)
{
    const enum dns_parse_result result = dns_query_parse(query, query_size, &r->query);

    r->store_failed = false;
    r->forward = false;
    r->view.missing = false;
    r->wanted_count = 0;
    r->host_refused = false;
    r->from_store = false;
    r->from_remote = false;
    r->sites.remembered = false;
    r->omitted_meta = false;
    r->denied = false;
    switch (result) {
    case DNS_QUERY_IGNORE:
        return 0;
    case DNS_QUERY_BAD:
        return respond_error(&r->query, DNS_FORMERR, DNS_OPCODE_QUERY, out, out_bytes);
    case DNS_QUERY_NOTIMP:
        return respond_error(&r->query, DNS_NOTIMP, r->query.opcode, out, out_bytes);
    case DNS_QUERY_NO_NAME:
        return respond_error(&r->query, DNS_REFUSED, r->query.opcode, out, out_bytes);
    case DNS_QUERY_GOOD:
        break;
    }
    r->zone = zone;
    r->txn = txn;
    r->tcp = tcp;
    r->now_s = now_s;
    r->random = random;
    dns_target_parse(zone, &r->query.name, r->query.type, &r->target);
    resolver_begin(r);
    respond_to_question(r);
    discard_if_failed(r);
    return dns_message_write(r, out, out_bytes);
}

size_t dns_resolver_refuse(struct dns_resolver *r, size_t size, void *out, size_t out_bytes)
{
    /* An SRV or NS answer is complete without the addresses of its targets. */
    if (r->wanted_count == 0 || r->answer_count == 0 || r->answers[0].type != DNS_CNAME) {
        return size;
    }
    r->failed = true;
    discard_if_failed(r);
    return dns_message_write(r, out, out_bytes);
}
