/* Encodes the views of the change feed, and their differences, as Consul's messages. */

#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/cluster/feed/feed_record.h"
#include "server/net/http/protobuf.h"

/* Encodes an instance into the empty reading->encoded. The agent filters by tags and checks itself,
 * so the instance's view is written into those. */
static void record_encode(struct feed_reading *reading, const struct feed_record *record)
{
    struct buffer *out = &reading->encoded, *tags = &reading->scratch[0];
    struct catalog_service service = record->registration.service;
    struct reader checks = reader_from(record->registration.checks);
    struct catalog_check check;
    struct view_check added;

    instance_view_show_tags(&record->view, &service.tags, tags);
    message_put_node(out, &record->registration.node, reading->datacenter);
    message_put_service(out, &service);
    while (catalog_registration_next_check(&checks, &check)) {
        check = instance_view_show_check(&record->view, &service, &check);
        message_put_check(out, &check);
    }
    if (instance_view_added_check(&record->view, &service, &added) != NULL) {
        message_put_check(out, &added.check);
    }
    out->failed |= tags->failed;
}

static void view_encode(struct feed_reading *reading, const struct catalog_node *node,
                        const struct catalog_service *service)
{
    struct feed_record record;

    feed_record_read(reading->txn, &reading->health, node, service, false, &reading->scratch[1],
                     &record);
    record_encode(reading, &record);
}

/* Maximum size of one service's instances with their checks. Above it, the subscription fails. */
enum { VIEW_BYTES_MAX = 64 * 1024 * 1024 };

const struct feed_format view_format = {FEED_SERVICE, view_encode, VIEW_BYTES_MAX};

int view_decode(struct slice records, const char *datacenter, struct feed_view *previous,
                struct feed_view **out)
{
    struct feed_reading reading = {.datacenter = datacenter, .previous = previous};
    struct reader it = reader_from(records);
    struct feed_record record;
    const struct catalog_registration *registration = &record.registration;

    while (feed_record_next(&it, &record)) {
        if (!registration->has_service) {
            it.failed = true;
            break;
        }
        buffer_clear(&reading.encoded);
        record_encode(&reading, &record);
        feed_reading_add(&reading, registration->node.name, &registration->service);
    }
    struct feed_view *view = feed_reading_end(&reading);

    if (it.failed || view == NULL) {
        feed_view_unref(view);
        return it.failed ? STORE_ECORRUPT : STORE_ENOMEM;
    }
    *out = view;
    return STORE_OK;
}

void view_put_instance(struct buffer *out, const struct feed_view *view, size_t at,
                       const struct caller *caller)
{
    if (feed_item_is_visible(view->items[at], caller)) {
        const size_t start = grpc_message_begin(out);

        message_put_update(out, view->index, view->items[at]->encoded, false);
        grpc_message_end(out, start);
    }
}

struct changes {
    struct buffer *out;
    const struct caller *caller;
    uint64_t index;
    bool gone; /* Selects the instances without a visible successor, instead of the new ones. */
};

static void changes_put(void *context, const struct feed_item *before,
                        const struct feed_item *after)
{
    const struct changes *changes = context;
    const struct feed_item *item = changes->gone ? before : after;

    if (feed_item_is_visible(item, changes->caller) &&
        !(changes->gone && feed_item_is_visible(after, changes->caller))) {
        const size_t event = protobuf_begin(changes->out, 1);

        message_put_update(changes->out, changes->index, item->encoded, changes->gone);
        protobuf_end(changes->out, event);
    }
}

void view_put_changes(struct buffer *out, const struct feed_view *from, const struct feed_view *to,
                      const struct caller *caller)
{
    const size_t before = out->size;
    const size_t start = grpc_message_begin(out);

    protobuf_put_number(out, EVENT_INDEX, to->index);
    const size_t batch = protobuf_begin(out, EVENT_BATCH);

    feed_view_compare(from, to, changes_put, &(struct changes){out, caller, to->index, true});
    feed_view_compare(from, to, changes_put, &(struct changes){out, caller, to->index, false});
    if (out->size == batch) {
        out->size = before;
        return;
    }
    protobuf_end(out, batch);
    grpc_message_end(out, start);
}
