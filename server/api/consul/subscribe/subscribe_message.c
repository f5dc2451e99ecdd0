/* Encodes and decodes the messages of Consul's StateChangeSubscription service. The field numbers
 * are those of Consul's pbsubscribe and pbservice packages.
 *
 * Consul always sends the nested messages for the service mesh, namespaces and check definitions.
 * They are sent here too, empty, so that an agent finds every message that it may rely on. */

#include <stdlib.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/util/macros.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/net/http/protobuf.h"
#include "server/state/tables/check_schedule.h"

static bool get_subject(struct slice bytes, struct message_request *out)
{
    struct slice *const texts[] = {&out->service, &out->namespace, &out->partition, &out->peer};
    struct reader it = reader_from(bytes);
    struct protobuf_field field;

    while (protobuf_next(&it, &field)) {
        if (field.number <= ARRAY_COUNT(texts)) {
            *texts[field.number - 1] = field.bytes;
        }
    }
    return !it.failed;
}

bool message_get_request(struct slice body, struct message_request *out)
{
    struct slice *const texts[] = {
        [2] = &out->service,   [3] = &out->token,     [5] = &out->datacenter,
        [6] = &out->namespace, [7] = &out->partition, [8] = &out->peer};
    struct slice message, subject = SLICE_EMPTY;
    struct protobuf_field field;

    *out = (struct message_request){0,           0,           SLICE_EMPTY, SLICE_EMPTY,
                                    SLICE_EMPTY, SLICE_EMPTY, SLICE_EMPTY, SLICE_EMPTY};
    if (!grpc_message_only(body, &message)) {
        return false;
    }
    struct reader it = reader_from(message);

    while (protobuf_next(&it, &field)) {
        if (field.number == 1) {
            out->topic = field.value;
        } else if (field.number == 4) {
            out->index = field.value;
        } else if (field.number == 10) {
            subject = field.bytes;
        } else if (field.number < ARRAY_COUNT(texts)) {
            *texts[field.number] = field.bytes;
            it.failed = !field.delimited;
        }
    }
    return !it.failed && get_subject(subject, out);
}

bool message_get_transfer(struct slice body, struct slice *id)
{
    struct protobuf_field field;
    struct slice message;

    *id = SLICE_EMPTY;
    if (!grpc_message_only(body, &message)) {
        return false;
    }
    struct reader it = reader_from(message);

    while (protobuf_next(&it, &field)) {
        if (field.number == 1) {
            *id = field.bytes;
            it.failed = !field.delimited;
        }
    }
    return !it.failed;
}

static void put_empty(struct buffer *out, uint32_t field)
{
    protobuf_end(out, protobuf_begin(out, field));
}

static void put_pair(struct buffer *out, uint32_t field, uint64_t first, uint64_t second)
{
    const size_t start = protobuf_begin(out, field);

    protobuf_put_number(out, 1, first);
    protobuf_put_number(out, 2, second);
    protobuf_end(out, start);
}

static void put_list(struct buffer *out, uint32_t field, struct strings list)
{
    struct reader it = strings_begin(list);
    struct slice text;

    while (strings_next(&it, &text)) {
        protobuf_put_element(out, field, text);
    }
}

static void put_map(struct buffer *out, uint32_t field, struct strings map)
{
    struct reader it = strings_begin(map);
    struct slice key, value;

    while (strings_next(&it, &key) && strings_next(&it, &value)) {
        const size_t entry = protobuf_begin(out, field);

        protobuf_put_element(out, 1, key);
        protobuf_put_element(out, 2, value);
        protobuf_end(out, entry);
    }
}

static void put_addresses(struct buffer *out, uint32_t field, struct strings triples)
{
    struct reader it = strings_begin(triples);
    struct slice name, address, port;

    while (strings_next(&it, &name) && strings_next(&it, &address) && strings_next(&it, &port)) {
        const size_t entry = protobuf_begin(out, field);
        char digits[24];

        protobuf_put_element(out, 1, name);
        const size_t value = protobuf_begin(out, 2);

        protobuf_put_text(out, 1, address);
        if (slice_copy_text(port, digits, sizeof(digits))) {
            protobuf_put_number(out, 2, (uint64_t)strtoll(digits, NULL, 10));
        }
        protobuf_end(out, value);
        protobuf_end(out, entry);
    }
}

static void put_locality(struct buffer *out, uint32_t field,
                         const struct catalog_locality *locality)
{
    const size_t start = protobuf_begin(out, field);

    protobuf_put_text(out, 1, locality->region);
    protobuf_put_text(out, 2, locality->zone);
    protobuf_end(out, start);
}

/* Appends the record's fields that have a protobuf number and are set. */
static void put_fields(struct buffer *out, const struct catalog_schema *schema, const void *record)
{
    for (size_t i = 0; i < schema->count; i++) {
        const struct catalog_field *field = &schema->fields[i];
        const void *value = catalog_field_value(field, record);

        if (field->protobuf == 0 || !catalog_field_is_set(field, record)) {
            continue;
        }
        switch (field->type) {
        case CATALOG_INDEX:
            protobuf_put_number(out, field->protobuf, *(const uint64_t *)value);
            break;
        case CATALOG_NUMBER:
            protobuf_put_number(out, field->protobuf, *(const uint32_t *)value);
            break;
        case CATALOG_BOOL:
            protobuf_put_number(out, field->protobuf, *(const bool *)value);
            break;
        case CATALOG_STRING:
            protobuf_put_text(out, field->protobuf, *(const struct slice *)value);
            break;
        case CATALOG_LIST:
            put_list(out, field->protobuf, *(const struct strings *)value);
            break;
        case CATALOG_MAP:
            put_map(out, field->protobuf, *(const struct strings *)value);
            break;
        case CATALOG_ADDRESSES:
            put_addresses(out, field->protobuf, *(const struct strings *)value);
            break;
        case CATALOG_LOCALITY:
            put_locality(out, field->protobuf, value);
            break;
        }
    }
}

void message_put_node(struct buffer *out, const struct catalog_node *node, const char *datacenter)
{
    const size_t start = protobuf_begin(out, 1);
    struct catalog_node shown = *node;

    if (shown.datacenter.size == 0) {
        shown.datacenter = slice_from_text(datacenter);
    }
    put_fields(out, &catalog_node_schema, &shown);
    put_pair(out, 7, node->create_index, node->modify_index);
    protobuf_end(out, start);
}

void message_put_service(struct buffer *out, const struct catalog_service *service)
{
    const size_t start = protobuf_begin(out, 2);

    put_fields(out, &catalog_service_schema, service);
    put_pair(out, 8, service->weight_passing, service->weight_warning);
    put_empty(out, 11); /* Proxy */
    put_empty(out, 12); /* Connect */
    put_pair(out, 14, service->create_index, service->modify_index);
    put_empty(out, 16); /* EnterpriseMeta */
    protobuf_end(out, start);
}

void message_put_check(struct buffer *out, const struct catalog_check *check)
{
    struct check_schedule schedule;
    const size_t start = protobuf_begin(out, 3);

    put_fields(out, &catalog_check_schema, check);
    put_empty(out, 10); /* Definition */
    put_pair(out, 11, check->create_index, check->modify_index);
    put_empty(out, 13); /* EnterpriseMeta */
    if (check_schedule_parse(check->definition, &schedule)) {
        protobuf_put_text(out, 15, schedule.interval);
        protobuf_put_text(out, 16, schedule.timeout);
    }
    protobuf_end(out, start);
}

void message_put_update(struct buffer *out, uint64_t index, struct slice instance, bool gone)
{
    protobuf_put_number(out, EVENT_INDEX, index);
    const size_t update = protobuf_begin(out, EVENT_UPDATE);

    protobuf_put_number(out, 1, gone);
    const size_t inner = protobuf_begin(out, 2);

    buffer_append_slice(out, instance);
    protobuf_end(out, inner);
    protobuf_end(out, update);
}

void message_put_mark(struct buffer *out, uint64_t index, enum message_event mark)
{
    const size_t start = grpc_message_begin(out);

    protobuf_put_number(out, EVENT_INDEX, index);
    protobuf_put_number(out, mark, true);
    grpc_message_end(out, start);
}

void message_put_empty_batch(struct buffer *out, uint64_t index)
{
    const size_t start = grpc_message_begin(out);

    protobuf_put_number(out, EVENT_INDEX, index);
    put_empty(out, EVENT_BATCH);
    grpc_message_end(out, start);
}
