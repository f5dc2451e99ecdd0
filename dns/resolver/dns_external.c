/* Completes responses that contain a host name outside the domain. The records for that name are
 * copied from a recursor's response, or made from the result of the host's resolver. */

#include <string.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/util/hash.h"

enum {
    TYPE_MR = 9,
    TYPE_MINFO = 14,
    TYPE_AFSDB = 18,
    TYPE_RT = 21,
    TYPE_PX = 26,
    TYPE_NXT = 30,
    TYPE_NAPTR = 35,
    TYPE_KX = 36,
    TYPE_DNAME = 39,
};

static bool names_equal(const uint8_t *a, size_t a_size, const uint8_t *b, size_t b_size)
{
    /* Wire-format names can be compared as text: their length bytes are below 'A', so ignoring case
     * does not affect them. */
    return slice_equal_nocase(slice_from((const char *)a, a_size),
                              slice_from((const char *)b, b_size));
}

static void want(struct dns_resolver *r, const struct dns_name_text *name, bool v6)
{
    for (size_t i = 0; i < r->wanted_count; i++) {
        if (r->wanted[i].v6 == v6 &&
            names_equal(r->wanted[i].wire, r->wanted[i].size, name->wire, name->size)) {
            return;
        }
    }
    if (r->wanted_count < DNS_EXTERNAL_MAX) {
        r->wanted[r->wanted_count].v6 = v6;
        r->wanted[r->wanted_count].size = name->size;
        memcpy(r->wanted[r->wanted_count].wire, name->wire, name->size);
        r->wanted_count++;
    }
}

/* Returns true if the type's data may contain compressed names (RFC 3597, 4). Such data cannot be
 * copied into another message. */
static bool type_may_compress(uint16_t type)
{
    return (type >= DNS_NS && type <= TYPE_MR) || type == DNS_PTR ||
           (type >= TYPE_MINFO && type <= TYPE_AFSDB) || type == TYPE_RT || type == DNS_SIG ||
           type == TYPE_PX || type == TYPE_NXT || type == DNS_SRV || type == TYPE_NAPTR ||
           type == TYPE_KX || type == TYPE_DNAME || type == DNS_OPT;
}

static struct dns_name *name_from_wire(struct dns_resolver *r, const struct dns_name_text *name)
{
    return dns_name_make(r, name->wire, (size_t)name->size - 1, NULL);
}

/* Fills in `record` from its data in the recursor's response. Returns false if the record is to be
 * skipped. */
static bool external_data(struct dns_resolver *r, const struct dns_reader *message,
                          const uint8_t *data, uint16_t size, bool addresses_only,
                          struct dns_record *record)
{
    struct dns_reader reader = *message;
    struct dns_name_text target;

    switch (record->type) {
    case DNS_A:
    case DNS_AAAA:
        if (size != (record->type == DNS_A ? 4 : 16)) {
            return false;
        }
        memcpy(record->address, data, size);
        return true;
    case DNS_CNAME:
        reader.at = data;
        dns_reader_name(&reader, &target);
        if (reader.failed || reader.at != data + size) {
            return false;
        }
        record->target = name_from_wire(r, &target);
        return record->target != NULL;
    default:
        if (addresses_only || type_may_compress(record->type)) {
            return false;
        }
        record->foreign = true;
        record->data.bytes = data;
        record->data.size = size;
        return true;
    }
}

static size_t external_records(struct dns_resolver *r, const struct dns_external *external,
                               bool addresses_only, struct dns_record *records, size_t records_max)
{
    struct dns_reader reader = dns_reader_from(external->response, external->response_size);
    struct dns_name_text owner;
    size_t count = 0;

    (void)dns_reader_bytes(&reader, 4); /* Skip the ID and flags; the rcode does not matter. */
    const uint16_t question_count = dns_reader_u16(&reader);
    const uint16_t answer_count = dns_reader_u16(&reader);

    (void)dns_reader_bytes(&reader, 4);
    for (size_t i = 0; i < question_count && !reader.failed; i++) {
        dns_reader_skip_name(&reader);
        (void)dns_reader_u32(&reader);
    }
    for (size_t i = 0; i < answer_count && count < records_max; i++) {
        struct dns_record record = {0};

        dns_reader_name(&reader, &owner);
        record.type = dns_reader_u16(&reader);
        const uint16_t class = dns_reader_u16(&reader);

        record.ttl_s = dns_reader_u32(&reader);
        const uint16_t size = dns_reader_u16(&reader);
        const uint8_t *data = dns_reader_bytes(&reader, size);

        if (data == NULL) { /* The message is truncated; keep the records read so far. */
            break;
        }
        if (class != DNS_CLASS_IN ||
            !external_data(r, &reader, data, size, addresses_only, &record)) {
            continue;
        }
        record.owner = name_from_wire(r, &owner);
        if (record.owner != NULL) {
            records[count++] = record;
        }
    }
    return count;
}

bool dns_external_uses_host(const struct dns_resolver *r)
{
    const struct dns_config *config = &r->zone->config;

    return config->resolve_host_names && config->recursor_count == 0 && r->host_names.find != NULL;
}

uint64_t dns_external_owner(const struct dns_resolver *r)
{
    const struct dns_target *target = &r->target;
    const uint64_t hash = hash_step(HASH_INITIAL, (uint64_t)target->kind);

    if (target->kind == DNS_TARGET_NODE) {
        return hash_slice_nocase(hash, target->node);
    }
    if (target->kind == DNS_TARGET_SERVICE || target->kind == DNS_TARGET_PREPARED) {
        return hash_slice_nocase(hash, target->service);
    }
    return hash;
}

/* Makes records of the addresses that suit the query's type, and returns their number. */
static size_t host_records(struct dns_resolver *r, const struct dns_name_text *name,
                           const struct dns_host_addresses *addresses, struct dns_record *records,
                           size_t records_max)
{
    const enum dns_accept accept = dns_accept_of(r->query.type);
    struct dns_name *owner = name_from_wire(r, name);
    size_t count = 0;

    if (owner == NULL) {
        return 0;
    }
    for (size_t i = 0; i < addresses->count && count < records_max; i++) {
        const struct dns_ip *ip = &addresses->list[i];

        if (accept == DNS_ACCEPT_ANY || (accept == DNS_ACCEPT_V4) == (ip->size == 4)) {
            records[count++] = dns_record_address(owner, r->zone->config.node_ttl_s, ip);
        }
    }
    return count;
}

static size_t add_from_host(struct dns_resolver *r, struct slice text,
                            const struct dns_name_text *name, struct dns_record *records,
                            size_t records_max)
{
    struct dns_host_addresses addresses;
    const enum dns_host_state state =
        r->host_names.find(r->host_names.context, dns_external_owner(r), text, &addresses);
    const size_t count = host_records(r, name, &addresses, records, records_max);
    const bool has_its_family = count > 0 && dns_accept_of(r->query.type) != DNS_ACCEPT_ANY;

    if (state != DNS_HOST_DONE && !has_its_family) {
        want(r, name, false);
    }
    r->host_refused |= state == DNS_HOST_REFUSED;
    return count;
}

/* Returns the recursor's response for one family of a name, or NULL if there is none. Adds the name
 * to r->wanted unless the recursors have been asked for it. */
static const struct dns_external *external_obtain(struct dns_resolver *r,
                                                  const struct dns_name_text *name, bool v6)
{
    for (size_t i = 0; i < r->external_count; i++) {
        const struct dns_external *external = &r->external[i];

        if (external->v6 == v6 &&
            names_equal(external->name, external->name_size, name->wire, name->size)) {
            return external->response == NULL ? NULL : external;
        }
    }
    want(r, name, v6);
    return NULL;
}

/* Returns true if the response, from which `records` are, says that its name exists without an IPv4
 * address. */
static bool external_lacks_ipv4(const struct dns_external *external,
                                const struct dns_record *records, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (records[i].type == DNS_A) {
            return false;
        }
    }
    return external->response_size >= DNS_HEADER_BYTES &&
           (external->response[3] & (DNS_RCODE_COUNT - 1u)) == DNS_NOERROR;
}

size_t dns_external_add(struct dns_resolver *r, struct slice text, const struct dns_name_text *name,
                        bool addresses_only, struct dns_record *records, size_t records_max)
{
    if (dns_external_uses_host(r)) {
        return add_from_host(r, text, name, records, records_max);
    }
    const enum dns_accept accept = dns_accept_of(r->query.type);
    const struct dns_external *external = external_obtain(r, name, accept == DNS_ACCEPT_V6);

    if (external == NULL) {
        return 0;
    }
    const size_t count = external_records(r, external, addresses_only, records, records_max);

    /* A query that takes either family prefers IPv4, as in Consul, and so never waits for an AAAA
     * query that it does not need. */
    if (accept != DNS_ACCEPT_ANY || !external_lacks_ipv4(external, records, count)) {
        return count;
    }
    external = external_obtain(r, name, true);
    return external == NULL ? count
                            : external_records(r, external, addresses_only, records, records_max);
}
