/* Encodes and decodes the messages of Consul's StateChangeSubscription service. The field numbers
 * are those of Consul's pbsubscribe and pbservice packages.
 *
 * Consul always sends the nested messages for the service mesh, namespaces and check definitions.
 * They are sent here too, empty, so that an agent finds every message that it may rely on. */

#include <stdlib.h>

#include "server/consul/subscribe/subscribe_internal.h"
#include "server/net/protobuf.h"
#include "server/state/check_schedule.h"

static bool get_subject(struct slice bytes, struct message_request *out)
{
    struct slice *const texts[] = {&out->service, &out->namespace, &out->partition, &out->peer};
    struct reader it = reader_from(bytes);
    struct protobuf_field field;

    while (protobuf_next(&it, &field)) {
        if (field.number <= sizeof(texts) / sizeof(texts[0])) {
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
        } else if (field.number < sizeof(texts) / sizeof(texts[0])) {
            *texts[field.number] = field.bytes;
            it.failed = !field.delimited;
        }
    }
    return !it.failed && get_subject(subject, out);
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

void message_put_node(struct buffer *out, const struct catalog_node *node, const char *datacenter)
{
    const size_t start = protobuf_begin(out, 1);

    protobuf_put_text(out, 1, node->id);
    protobuf_put_text(out, 2, node->name);
    protobuf_put_text(out, 3, node->address);
    protobuf_put_text(out, 4,
                      node->datacenter.size > 0 ? node->datacenter : slice_from_text(datacenter));
    put_map(out, 5, node->tagged_addresses);
    put_map(out, 6, node->meta);
    put_pair(out, 7, node->create_index, node->modify_index);
    if (catalog_locality_is_set(&node->locality)) {
        const size_t locality = protobuf_begin(out, 10);

        protobuf_put_text(out, 1, node->locality.region);
        protobuf_put_text(out, 2, node->locality.zone);
        protobuf_end(out, locality);
    }
    protobuf_end(out, start);
}

void message_put_service(struct buffer *out, const struct catalog_service *service)
{
    const size_t start = protobuf_begin(out, 2);

    protobuf_put_text(out, 1, service->kind);
    protobuf_put_text(out, 2, service->id);
    protobuf_put_text(out, 3, service->name);
    put_list(out, 4, service->tags);
    protobuf_put_text(out, 5, service->address);
    put_map(out, 6, service->meta);
    protobuf_put_number(out, 7, service->port);
    put_pair(out, 8, service->weight_passing, service->weight_warning);
    protobuf_put_number(out, 9, service->enable_tag_override);
    put_empty(out, 11); /* Proxy */
    put_empty(out, 12); /* Connect */
    put_pair(out, 14, service->create_index, service->modify_index);
    put_addresses(out, 15, service->tagged_addresses);
    put_empty(out, 16); /* EnterpriseMeta */
    protobuf_end(out, start);
}

void message_put_check(struct buffer *out, const struct catalog_check *check)
{
    struct check_schedule schedule;
    const size_t start = protobuf_begin(out, 3);

    protobuf_put_text(out, 1, check->node);
    protobuf_put_text(out, 2, check->id);
    protobuf_put_text(out, 3, check->name);
    protobuf_put_text(out, 4, check->status);
    protobuf_put_text(out, 5, check->notes);
    protobuf_put_text(out, 6, check->output);
    protobuf_put_text(out, 7, check->service_id);
    protobuf_put_text(out, 8, check->service_name);
    put_list(out, 9, check->service_tags);
    put_empty(out, 10); /* Definition */
    put_pair(out, 11, check->create_index, check->modify_index);
    protobuf_put_text(out, 12, check->type);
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
