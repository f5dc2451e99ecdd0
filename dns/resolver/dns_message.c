/* Writes a response and shortens it to the client's size limit (NOTES-dns-cli, section 6).
 *
 * Service responses are shortened by Consul's rules: first by count if the query has no EDNS, and
 * then by size. In either case the additional section is rebuilt, with one address per SRV target
 * and no metadata. All other responses are cut off at the client's limit. Consul sends those
 * responses in full, even if they exceed the limit. */

#include <assert.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"

enum {
    /* A response that exceeds the size limit by at most this many bytes is shortened one answer at
     * a time. A larger one is shortened by binary search. */
    TRUNCATE_STEP_BYTES = 100,
    /* The binary search for the number of answers that fit stops once the response is less than
     * this many bytes below the size limit. */
    TRUNCATE_GOOD_BYTES = 10,
    /* From this many answers on, the response's size is estimated first, to avoid writing a
     * response that is far too large. */
    ANSWERS_MANY = 16,
    /* Measuring stops at this size, which is far above that of any DNS message. */
    MEASURE_BYTES_MAX = 2 * DNS_MESSAGE_BYTES_MAX,
};

/* Describes how much of the response is written. */
struct layout {
    size_t answers;
    /* True for a shortened response, whose additional section has only one address per SRV target
     * and no node metadata. */
    bool remade;
    bool compress;
};

struct counts {
    uint16_t answers, authorities, additionals;
    bool cut; /* An answer or authority record did not fit. */
};

/* Lets `apex` point to the end of the question, which is in `domain`. Returns true if it can. */
static bool locate_apex(struct dns_resolver *r, struct dns_apex *apex,
                        const struct dns_suffix *domain)
{
    const struct dns_name_text *name = &r->query.name;
    const size_t domain_at = name->size - domain->size;

    /* The root is shorter than a pointer. A domain in the question must be in lower case. Otherwise
     * the compressed names in the response would inherit the client's mix of cases. */
    if (domain->size == 1 || memcmp(name->wire + domain_at, domain->wire, domain->size) != 0) {
        return false;
    }
    apex->name.pass = r->pass;
    apex->name.offset = (uint16_t)(DNS_HEADER_BYTES + domain_at);
    return true;
}

/* Records which of the zone's names already appear in the question, so that the response can use
 * compression pointers to them. */
static void locate_question_names(struct dns_resolver *r)
{
    const struct dns_name_text *name = &r->query.name;
    struct dns_zone *zone = r->zone;

    r->question_name.pass = r->pass;
    r->question_name.offset = DNS_HEADER_BYTES;
    if (r->target.in_alt_domain) {
        (void)locate_apex(r, &zone->alt_apex, &zone->alt_domain);
    }
    if (!r->target.in_domain || !locate_apex(r, &zone->apex, &zone->domain)) {
        return;
    }
    const size_t domain_at = name->size - zone->domain.size;
    const size_t label_size = zone->datacenter_name.size;

    for (size_t i = 0; i < name->label_count; i++) {
        if (name->labels[i] + label_size == domain_at &&
            memcmp(name->wire + name->labels[i], zone->datacenter_label, label_size) == 0) {
            zone->datacenter_name.pass = r->pass;
            zone->datacenter_name.offset = (uint16_t)(DNS_HEADER_BYTES + name->labels[i]);
        }
    }
}

/* Writes one record and counts it. Returns false if it does not fit. */
static bool put_record(struct dns_writer *writer, const struct dns_record *record, uint16_t *count)
{
    dns_writer_record(writer, record);
    if (writer->failed) {
        return false;
    }
    (*count)++;
    return true;
}

static bool put_meta(struct dns_resolver *r, struct dns_writer *writer,
                     const struct dns_record *srv, uint16_t *count)
{
    struct reader it = strings_begin(srv->srv.meta);
    struct slice key, value;

    while (dns_meta_next(r, &it, &key, &value)) {
        const struct dns_record record =
            dns_record_meta(srv->srv.meta_owner, srv->ttl_s, key, value);

        if (!put_record(writer, &record, count)) {
            return false;
        }
    }
    return true;
}

/* Writes all additional records of an SRV record, even if an earlier SRV record has the same
 * target. Used when the response is not shortened. */
static bool put_glue_whole(struct dns_resolver *r, struct dns_writer *writer,
                           const struct dns_record *srv, uint16_t *count)
{
    for (size_t i = 0; i < srv->srv.glue_count; i++) {
        if (!put_record(writer, &r->glue[srv->srv.glue_index + i], count)) {
            return false;
        }
    }
    return srv->srv.meta_owner == NULL || put_meta(r, writer, srv, count);
}

/* Writes the additional records of an SRV record in a shortened response: any CNAMEs and the first
 * address. */
static bool put_glue_remade(const struct dns_resolver *r, struct dns_writer *writer,
                            const struct dns_record *srv, uint16_t *count)
{
    for (size_t i = 0; i < srv->srv.glue_count; i++) {
        const struct dns_record *record = &r->glue[srv->srv.glue_index + i];

        if (!put_record(writer, record, count)) {
            return false;
        }
        if (record->type != DNS_CNAME) {
            break;
        }
    }
    return true;
}

/* Returns true if `srv` is the first SRV record with its target name. `mark` must be a number that
 * is unique to the current pass over the records. */
static bool target_is_first(const struct dns_record *srv, uint64_t mark)
{
    /* Equal names share one object, so marking the object marks the name. */
    struct dns_name *target = srv->srv.target;
    const bool first = target->mark != mark;

    target->mark = mark;
    return first;
}

static void put_additionals(struct dns_resolver *r, struct dns_writer *writer,
                            const struct layout *layout, struct counts *counts)
{
    const uint64_t mark = ++r->pass;
    bool fits = true;

    for (size_t i = 0; i < layout->answers && fits; i++) {
        const struct dns_record *record = &r->answers[i];

        if (record->type != DNS_SRV) {
            continue;
        }
        if (!layout->remade) {
            fits = put_glue_whole(r, writer, record, &counts->additionals);
        } else if (target_is_first(record, mark)) {
            fits = put_glue_remade(r, writer, record, &counts->additionals);
        }
    }
    for (size_t i = 0; i < r->additional_count && fits; i++) {
        fits = put_record(writer, &r->additional[i], &counts->additionals);
    }
}

/* Writes the header, the question, and as many records as fit. The header's flags and counts are
 * not filled in yet. */
static struct counts put_message(struct dns_resolver *r, struct dns_writer *writer,
                                 const struct layout *layout)
{
    struct counts counts = {0};

    writer->pass = ++r->pass;
    writer->compress = layout->compress;
    dns_writer_u16(writer, r->query.id);
    for (size_t i = 2; i < DNS_HEADER_BYTES; i += 2) {
        dns_writer_u16(writer, 0);
    }
    dns_writer_bytes(writer, r->query.name.wire, r->query.name.size);
    dns_writer_u16(writer, r->query.type);
    dns_writer_u16(writer, r->query.class);
    locate_question_names(r);

    for (size_t i = 0; i < layout->answers && !counts.cut; i++) {
        counts.cut = !put_record(writer, &r->answers[i], &counts.answers);
    }
    for (size_t i = 0; i < r->authority_count && !counts.cut; i++) {
        counts.cut = !put_record(writer, &r->authority[i], &counts.authorities);
    }
    if (!counts.cut) {
        put_additionals(r, writer, layout, &counts);
    }
    return counts;
}

/* Returns the size of the response in bytes, or MEASURE_BYTES_MAX if it cannot be written. */
static size_t measure(struct dns_resolver *r, const struct layout *layout)
{
    struct dns_writer writer = {.limit = MEASURE_BYTES_MAX};

    (void)put_message(r, &writer, layout);
    return writer.failed ? MEASURE_BYTES_MAX : writer.size;
}

/* Sets r->sums[n] to the size of a shortened response with n answers, for all n in one pass. This
 * works only if each answer is an address record, or an SRV record whose target has a single
 * address. Otherwise the function returns false. Sizes up to DNS_POINTER_OFFSET_MAX are exact.
 * Larger sizes may be underestimated. */
static bool sums_make(struct dns_resolver *r, bool compress)
{
    enum { HEAD_BYTES = 10, SRV_BYTES = 6, POINTER_BYTES = 2, QUESTION_BYTES = 4 };
    const size_t question = r->query.name.size;
    const uint64_t mark = ++r->pass;
    size_t size = DNS_HEADER_BYTES + question + QUESTION_BYTES;

    if (r->authority_count > 0 || r->additional_count > 0) {
        return false;
    }
    r->sums[0] = (uint32_t)size;
    for (size_t i = 0; i < r->answer_count; i++) {
        const struct dns_record *record = &r->answers[i];
        const struct dns_record *address = record;

        if (record->owner != &r->question_name) {
            return false;
        }
        size += HEAD_BYTES + (compress ? (size_t)POINTER_BYTES : question);
        if (record->type == DNS_SRV) {
            const size_t target = dns_name_size(record->srv.target);

            address = &r->glue[record->srv.glue_index];
            if (record->srv.glue_count != 1 || address->owner != record->srv.target) {
                return false;
            }
            size += SRV_BYTES + target;
            if (!target_is_first(record, mark)) {
                address = NULL;
            } else {
                size += HEAD_BYTES + (compress ? (size_t)POINTER_BYTES : target);
            }
        }
        if (address != NULL && address->type != DNS_A && address->type != DNS_AAAA) {
            return false;
        }
        size += address == NULL ? 0 : address->type == DNS_A ? 4 : 16;
        r->sums[i + 1] = (uint32_t)size;
    }
    return true;
}

/* Returns true if the sizes that sums_make computes can be trusted near `bytes_max`. They assume
 * that names can be compressed, which holds only up to offset DNS_POINTER_OFFSET_MAX. */
static bool sums_are_of_use(const struct layout *layout, size_t bytes_max)
{
    return !layout->compress || bytes_max + TRUNCATE_STEP_BYTES <= DNS_POINTER_OFFSET_MAX;
}

/* Returns true if a size estimate shows that a service response is far above `bytes_max`. The
 * caller then shortens it without first trying to write it in full. */
static bool is_far_too_long(struct dns_resolver *r, const struct layout *layout, size_t bytes_max)
{
    return r->service_response && layout->answers >= ANSWERS_MANY &&
           sums_are_of_use(layout, bytes_max) && sums_make(r, layout->compress) &&
           r->sums[layout->answers] > bytes_max + TRUNCATE_STEP_BYTES;
}

/* Returns the size in bytes of a shortened response with this layout. If `summed` is true, the size
 * is looked up in r->sums, which sums_make has filled in. Otherwise it is measured. */
static size_t shortened_size(struct dns_resolver *r, const struct layout *layout, bool summed)
{
    assert(layout->remade);
    return summed ? r->sums[layout->answers] : measure(r, layout);
}

/* Finds by binary search how many answers fit in `bytes_max`. Returns at least 1. */
static size_t layout_search(struct dns_resolver *r, const struct layout *layout, size_t bytes_max,
                            bool summed)
{
    struct layout tried = {.remade = true, .compress = layout->compress};
    size_t low = 1;
    size_t high = layout->answers + 1;

    while (high - low > 1) {
        tried.answers = low + (high - low) / 2;
        const size_t size = shortened_size(r, &tried, summed);

        if (size > bytes_max) {
            high = tried.answers;
        } else if (bytes_max - size < TRUNCATE_GOOD_BYTES) {
            return tried.answers;
        } else {
            low = tried.answers;
        }
    }
    return low;
}

/* Removes answers until the response is small enough, as Consul does. `bytes_max` is the client's
 * limit, and `bytes_soft` is the slightly lower size to aim for. */
static void layout_fit(struct dns_resolver *r, struct layout *layout, size_t bytes_max,
                       size_t bytes_soft)
{
    const bool summed = sums_are_of_use(layout, bytes_max) && sums_make(r, layout->compress);
    size_t size = bytes_max + TRUNCATE_STEP_BYTES + 1;

    /* The precomputed size in r->sums is a lower bound for the full response. If even that is far
     * above the limit, the exact size does not matter, so do not measure it. */
    if (!summed || r->sums[layout->answers] < size) {
        size = layout->remade ? shortened_size(r, layout, summed) : measure(r, layout);
    }

    /* The loop ends, because every iteration after the first removes at least one answer. */
    while (layout->answers > 1 && size > bytes_soft) {
        size_t fewer = layout->answers - 1;

        if (size > bytes_max + TRUNCATE_STEP_BYTES) {
            const size_t found = layout_search(r, layout, bytes_max, summed);

            /* The search assumes the smaller additional section of a shortened response, so it may
             * find that all answers fit. Accept that only if the layout does not use that section
             * yet. Otherwise remove one answer, to make progress. */
            fewer = layout->remade && found == layout->answers ? fewer : found;
        }
        layout->answers = fewer;
        layout->remade = true;
        size = shortened_size(r, layout, summed);
    }
}

static size_t client_limit(const struct dns_resolver *r)
{
    if (r->tcp) {
        return DNS_MESSAGE_BYTES_MAX;
    }
    if (!r->query.edns || r->query.edns_size <= DNS_UDP_BYTES_DEFAULT) {
        return DNS_UDP_BYTES_DEFAULT;
    }
    return r->query.edns_size < DNS_UDP_BYTES_MAX ? r->query.edns_size : DNS_UDP_BYTES_MAX;
}

static void put_header(struct dns_resolver *r, struct dns_writer *writer,
                       const struct counts *counts, bool truncated)
{
    unsigned flags = DNS_FLAG_QR | ((unsigned)r->query.opcode << DNS_OPCODE_SHIFT) | r->flags |
                     (unsigned)r->rcode;

    if (r->query.opcode == DNS_OPCODE_QUERY) {
        flags |= r->query.flags & (DNS_FLAG_RD | DNS_FLAG_CD);
    }
    if (truncated) {
        flags |= DNS_FLAG_TC;
    }
    dns_writer_set_u16(writer, 2, (uint16_t)flags);
    dns_writer_set_u16(writer, 4, 1);
    dns_writer_set_u16(writer, 6, counts->answers);
    dns_writer_set_u16(writer, 8, counts->authorities);
    dns_writer_set_u16(writer, 10, counts->additionals);
}

size_t dns_message_write(struct dns_resolver *r, void *out, size_t out_bytes)
{
    const size_t opt_size = r->edns_echo ? dns_opt_size(&r->query) : 0;
    const size_t client = client_limit(r);
    const size_t limit = client < out_bytes ? client : out_bytes;
    const bool compress = !r->zone->config.disable_compression;
    struct layout layout = {.answers = r->answer_count, .compress = compress};
    struct dns_writer writer = {.data = out};
    struct counts counts = {0};
    bool shortened = r->clipped && !r->tcp;

    if (limit < DNS_HEADER_BYTES + DNS_NAME_BYTES_MAX + 4 + opt_size) {
        /* The buffer is too small for a header, the longest possible question and the OPT
         * record. */
        return 0;
    }
    const size_t hard = limit - opt_size;
    const size_t bytes_max = r->tcp ? DNS_TCP_BYTES_MAX : client;
    size_t soft = r->tcp ? DNS_TCP_BYTES_MAX : client - DNS_SLACK_BYTES;

    soft = soft < hard ? soft : hard;
    if (r->service_response && client == DNS_UDP_BYTES_DEFAULT && !r->tcp &&
        layout.answers > dns_zone_udp_answers_max(r->zone)) {
        /* A 512-byte UDP response is first cut to udp_answer_limit answers and then to size. Like
         * Consul, measure it without compression, although it is sent compressed. */
        layout = (struct layout){.answers = dns_zone_udp_answers_max(r->zone), .remade = true};
        layout_fit(r, &layout, bytes_max, soft);
        layout.compress = compress;
    }
    writer.limit = r->service_response && layout.answers > 1 ? soft : hard;
    const bool far_too_long = is_far_too_long(r, &layout, bytes_max);

    if (!far_too_long) {
        counts = put_message(r, &writer, &layout);
    }
    /* The service response does not fit, so remove answers and write the shorter version. */
    if (far_too_long || (writer.failed && r->service_response)) {
        layout_fit(r, &layout, bytes_max, soft);
        writer = (struct dns_writer){.data = out, .limit = hard};
        counts = put_message(r, &writer, &layout);
    }
    shortened = shortened || counts.answers < r->answer_count;
    /* Any record that did not fit has been rolled back, so the writer can go on with the OPT
     * record. */
    writer.failed = false;
    writer.limit = limit;
    if (r->edns_echo && r->query.edns) {
        dns_writer_opt(&writer, &r->query);
        counts.additionals++;
    }
    assert(!writer.failed);
    put_header(r, &writer, &counts,
               counts.cut || (r->service_response && shortened && r->zone->config.enable_truncate));
    return writer.size;
}
