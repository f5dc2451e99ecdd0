/* Encodes the results of prepared queries for DNS, and orders their instances. */

#include "kv/catalog/query_result.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

enum { RESULT_FAILED = 1, RESULT_TEMPLATED = 2, RESULT_HAS_TTL = 4, RESULT_PRIMARY = 8 };

void query_result_put_head(struct buffer *out, const struct query_result *result)
{
    buffer_put_u8(out, (uint8_t)((result->failed ? RESULT_FAILED : 0) |
                                 (result->templated ? RESULT_TEMPLATED : 0) |
                                 (result->has_ttl ? RESULT_HAS_TTL : 0) |
                                 (result->primary ? RESULT_PRIMARY : 0)));
    buffer_put_u32(out, result->ttl_s);
    buffer_put_u64(out, result->version);
    buffer_put_string(out, result->service);
    buffer_put_string(out, result->datacenter);
    buffer_put_strings(out, result->failover);
    buffer_put_string(out, result->near);
    buffer_put_strings(out, result->origins);
}

bool query_result_decode(struct slice bytes, struct query_result *out)
{
    struct reader it = reader_from(bytes);
    const uint8_t flags = reader_u8(&it);

    out->failed = (flags & RESULT_FAILED) != 0;
    out->templated = (flags & RESULT_TEMPLATED) != 0;
    out->has_ttl = (flags & RESULT_HAS_TTL) != 0;
    out->primary = (flags & RESULT_PRIMARY) != 0;
    out->ttl_s = reader_u32(&it);
    out->version = reader_u64(&it);
    out->service = reader_string(&it);
    out->datacenter = reader_string(&it);
    out->failover = reader_strings(&it);
    out->near = reader_string(&it);
    out->origins = reader_strings(&it);
    out->instances = slice_from(it.at, (size_t)(it.end - it.at));
    return !it.failed;
}

void query_result_put_instance(struct buffer *out, const struct query_instance *instance)
{
    const struct catalog_service service = {.id = instance->service.id,
                                            .name = instance->service.name,
                                            .address = instance->service.address,
                                            .tagged_addresses = instance->service.tagged_addresses,
                                            .port = instance->service.port};

    buffer_put_u32(out, instance->weight);
    size_t start = buffer_string_begin(out);

    catalog_node_encode(out, &instance->node);
    buffer_string_end(out, start);
    start = buffer_string_begin(out);
    catalog_service_encode(out, &service);
    buffer_string_end(out, start);
    start = buffer_string_begin(out);
    if (instance->located) {
        coordinate_encode(out, &instance->coordinate);
    }
    buffer_string_end(out, start);
}

bool query_result_next(struct reader *it, struct query_instance *out)
{
    if (it->failed || it->at == it->end) {
        return false;
    }
    out->weight = reader_u32(it);
    const struct slice node = reader_string(it);
    const struct slice service = reader_string(it);
    const struct slice coordinate = reader_string(it);

    out->located = coordinate.size > 0;
    it->failed |= !catalog_node_decode(node, &out->node) ||
                  !catalog_service_decode(service, &out->service) ||
                  (out->located && !coordinate_decode(coordinate, &out->coordinate));
    return !it->failed;
}

bool query_result_valid(struct slice bytes)
{
    struct query_result result;
    struct query_instance instance;

    if (!query_result_decode(bytes, &result)) {
        return bytes.size == 0;
    }
    struct reader it = reader_from(result.instances);

    while (query_result_next(&it, &instance)) {
    }
    return !it.failed;
}

struct slice query_failover_key_format(const struct query_failover_key *key, char *out,
                                       size_t out_bytes)
{
    const size_t size =
        (size_t)snprintf(out, out_bytes, "%.*s/%" PRIx64 "/%.*s", (int)key->datacenter.size,
                         key->datacenter.data, key->version, (int)key->name.size, key->name.data);

    return size < out_bytes ? slice_from(out, size) : SLICE_EMPTY;
}

bool query_failover_key_parse(struct slice text, struct query_failover_key *out)
{
    size_t at = 0;

    while (at < text.size && text.data[at] != '/') {
        at++;
    }
    out->datacenter = slice_from(text.data, at);
    out->version = 0;
    for (at++; at < text.size && slice_hex(text.data[at]) >= 0; at++) {
        out->version = out->version << 4 | (uint64_t)slice_hex(text.data[at]);
    }
    if (at >= text.size || text.data[at] != '/') {
        return false;
    }
    out->name = slice_from(text.data + at + 1, text.size - at - 1);
    return true;
}

double query_distance(const struct query_instance *instance, struct slice near,
                      const struct coordinate *origin)
{
    if (near.size > 0 && slice_equal_nocase(instance->node.name, near)) {
        return -HUGE_VAL;
    }
    if (origin == NULL || !instance->located) {
        return HUGE_VAL;
    }
    const double distance = coordinate_distance(origin, &instance->coordinate);

    /* Huge coordinates can give NaN, which would make the order inconsistent. */
    return isnan(distance) ? HUGE_VAL : distance;
}

static int rank_compare(const void *left, const void *right)
{
    const struct query_rank *a = left, *b = right;
    const int order = (a->distance > b->distance) - (a->distance < b->distance);

    return order != 0 ? order : (a->random > b->random) - (a->random < b->random);
}

void query_ranks_sort(struct query_rank *ranks, size_t count)
{
    if (count > 1) {
        qsort(ranks, count, sizeof(*ranks), rank_compare);
    }
}
