/* Converts Consul's catalog records to the format of /v1/internal/, which the DNS mirror reads
 * (server/api/v1/internal.c). Only the fields that DNS uses are converted. */

#include <stdio.h>

#include "kv/catalog/query_result.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/cluster/consul/bridge_internal.h"
#include "server/state/commands/command.h"

/* A registration and the memory that it points into. */
struct record {
    struct catalog_registration registration;
    struct buffer node_addresses, node_meta, tags, meta, addresses, checks;
};

/* Packs a list of strings, or a map of strings as alternating keys and values. */
static struct strings read_strings(struct buffer *out, struct slice value, enum pack_kind kind)
{
    struct reader it = reader_from(value);
    const uint64_t count = pack_read_head(&it, kind) * (kind == PACK_MAP ? 2 : 1);
    uint32_t taken = 0;

    for (; taken < count && !it.failed; taken++) {
        strings_pack_add(out, pack_read_raw(&it));
    }
    out->failed |= it.failed;
    return count == 0 || out->failed ? STRINGS_NULL : strings_from_packed(buffer_slice(out), taken);
}

static struct strings read_service_addresses(struct buffer *out, struct slice value)
{
    struct reader it = reader_from(value);
    uint32_t count = 0;
    char port[24];

    for (uint64_t left = pack_read_head(&it, PACK_MAP); left > 0 && !it.failed; left--) {
        const struct slice name = pack_read_raw(&it), address = pack_read_encoded(&it);

        (void)snprintf(port, sizeof(port), "%u", (uint16_t)pack_number(address, "Port"));
        strings_pack_add(out, name);
        strings_pack_add(out, pack_text(address, "Address"));
        strings_pack_add(out, slice_from_text(port));
        count += 3;
    }
    out->failed |= it.failed;
    return count == 0 || out->failed ? STRINGS_NULL : strings_from_packed(buffer_slice(out), count);
}

static void read_node(struct record *record, struct slice node)
{
    record->registration.node = (struct catalog_node){
        .name = pack_text(node, "Node"),
        .address = pack_text(node, "Address"),
        .datacenter = pack_text(node, "Datacenter"),
        .tagged_addresses =
            read_strings(&record->node_addresses, pack_find(node, "TaggedAddresses"), PACK_MAP),
        .meta = read_strings(&record->node_meta, pack_find(node, "Meta"), PACK_MAP)};
}

/* Consul accepts larger ports and weights than DNS can carry, and truncates them in its answers. */
static void read_service(struct record *record, struct slice service)
{
    const bool weighted = pack_number(service, "Weights.Passing") != 0;

    record->registration.has_service = true;
    record->registration.service = (struct catalog_service){
        .id = pack_text(service, "ID"),
        .name = pack_text(service, "Service"),
        .address = pack_text(service, "Address"),
        .port = (uint16_t)pack_number(service, "Port"),
        .weight_passing = weighted ? (uint16_t)pack_number(service, "Weights.Passing") : 1,
        .weight_warning = weighted ? (uint16_t)pack_number(service, "Weights.Warning") : 1,
        .tags = read_strings(&record->tags, pack_find(service, "Tags"), PACK_LIST),
        .meta = read_strings(&record->meta, pack_find(service, "Meta"), PACK_MAP),
        .tagged_addresses =
            read_service_addresses(&record->addresses, pack_find(service, "TaggedAddresses"))};
}

static void read_checks(struct record *record, struct slice checks)
{
    struct reader it = reader_from(checks);

    for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
        const struct slice in = pack_read_encoded(&it);
        const struct catalog_check check = {.node = record->registration.node.name,
                                            .id = pack_text(in, "CheckID"),
                                            .name = pack_text(in, "CheckID"),
                                            .status = pack_text(in, "Status"),
                                            .service_id = pack_text(in, "ServiceID"),
                                            .service_tags = STRINGS_NULL};

        catalog_registration_add_check(&record->registration, &record->checks, &check);
    }
    record->checks.failed |= it.failed;
}

/* Frees the record's memory. Sets out->failed if the record could not be read completely. */
static void record_deinit(struct record *record, struct buffer *out)
{
    struct buffer *const buffers[] = {&record->node_addresses, &record->node_meta, &record->tags,
                                      &record->meta,           &record->addresses, &record->checks};

    for (size_t i = 0; i < ARRAY_COUNT(buffers); i++) {
        out->failed |= buffers[i]->failed;
        buffer_deinit(buffers[i]);
    }
}

/* Appends the record as a size-prefixed command, and frees its memory. */
static void record_finish(struct record *record, struct buffer *out)
{
    struct buffer command = {0};

    if (!record->checks.failed) {
        command_encode_register(&command, &record->registration);
        buffer_put_string(out, buffer_slice(&command));
    }
    out->failed |= command.failed;
    buffer_deinit(&command);
    record_deinit(record, out);
}

void bridge_mirror_service(struct bridge_call *call, struct slice result, struct buffer *out)
{
    struct reader it = reader_from(result);

    call->binary = true;
    for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
        const struct slice instance = pack_read_encoded(&it);
        struct record record = {0};

        read_node(&record, pack_find(instance, "Node"));
        read_service(&record, pack_find(instance, "Service"));
        read_checks(&record, pack_find(instance, "Checks"));
        record_finish(&record, out);
    }
    out->failed |= it.failed;
}

void bridge_mirror_node(struct bridge_call *call, struct slice result, struct buffer *out)
{
    struct record record = {0};

    call->binary = true;
    if (pack_text(result, "Node.Node").size > 0) {
        read_node(&record, pack_find(result, "Node"));
        record_finish(&record, out);
    }
}

/* Returns the SRV weight of an instance. It is 0 if a query has ignored a critical check. */
static uint32_t weight_of(const struct catalog_service *service, struct slice checks)
{
    struct reader it = reader_from(checks);
    uint32_t weight = service->weight_passing;

    for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
        const struct slice status = pack_text(pack_read_encoded(&it), "Status");

        if (slice_equal(status, SLICE_LITERAL("critical"))) {
            return 0;
        }
        weight = slice_equal(status, SLICE_LITERAL("warning")) ? service->weight_warning : weight;
    }
    return weight;
}

/* Consul has already failed over, so the result names no further datacenters. */
void bridge_mirror_query(struct bridge_call *call, struct slice result, struct buffer *out)
{
    const struct slice ttl = pack_text(result, "DNS.TTL");
    struct reader it = reader_from(pack_find(result, "Nodes"));
    int64_t ns = 0;
    const bool has_ttl = ttl.size > 0 && duration_parse(ttl, &ns, NULL) && ns >= 0;
    const int64_t ttl_s = ns / NS_PER_S;

    call->binary = true;
    query_result_put_head(
        out, &(struct query_result){.has_ttl = has_ttl,
                                    .ttl_s = ttl_s < INT32_MAX ? (uint32_t)ttl_s : INT32_MAX,
                                    .service = pack_text(result, "Service"),
                                    .datacenter = pack_text(result, "Datacenter")});
    for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
        const struct slice instance = pack_read_encoded(&it);
        struct record record = {0};
        const struct catalog_registration *read = &record.registration;

        read_node(&record, pack_find(instance, "Node"));
        read_service(&record, pack_find(instance, "Service"));
        query_result_put_instance(
            out, &(struct query_instance){
                     .node = read->node,
                     .service = read->service,
                     .weight = weight_of(&read->service, pack_find(instance, "Checks"))});
        record_deinit(&record, out);
    }
    out->failed |= it.failed;
}
