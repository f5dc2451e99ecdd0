/* Encodes the corrections of the primaries' names, and reports which of these names are in use. */

#include "dns/resolver/dns_resolver.h"

void dns_correction_put(struct buffer *list, const struct dns_correction *correction)
{
    buffer_put_string(list, correction->service);
    buffer_put_string(list, correction->node);
    buffer_put_string(list, correction->id);
    buffer_put_u8(list, (uint8_t)correction->leader);
    buffer_put_u8(list, correction->named);
    buffer_put_u8(list, correction->warning);
}

bool dns_correction_next(struct reader *list, struct dns_correction *out)
{
    out->service = reader_string(list);
    out->node = reader_string(list);
    out->id = reader_string(list);
    out->leader = (enum dns_leader)reader_u8(list);
    out->named = reader_u8(list) != 0;
    out->warning = reader_u8(list) != 0;
    return !list->failed;
}

bool dns_service_is_corrected(const struct dns_resolver *r, struct slice service)
{
    struct dns_correction correction;

    if (r->zone->config.corrections.size == 0 || dns_site_is_abroad(r)) {
        return false;
    }
    for (struct reader it = reader_from(r->zone->config.corrections);
         dns_correction_next(&it, &correction);) {
        if (slice_equal(correction.service, service)) {
            return true;
        }
    }
    return false;
}

bool dns_correction_find(struct slice list, struct slice node, struct slice id,
                         enum dns_leader leader, struct dns_correction *out)
{
    for (struct reader it = reader_from(list); dns_correction_next(&it, out);) {
        if (slice_equal(out->id, id) && slice_equal(out->node, node) && out->leader == leader) {
            return true;
        }
    }
    return false;
}

void dns_primary_note(struct dns_resolver *r, struct slice service)
{
    if (r->primaries.on_lookup == NULL || dns_site_is_abroad(r)) {
        return;
    }
    const uint32_t hash = dns_hash(service.data, service.size);
    const uint64_t stamp = (uint64_t)hash << 32 | r->view.now_s / DNS_PRIMARY_NOTE_S;
    uint64_t *slot = &r->primaries.noted[hash % DNS_QUERIED_SLOTS];

    if (*slot != stamp) {
        *slot = stamp;
        r->primaries.on_lookup(r->primaries.context, service);
    }
}
