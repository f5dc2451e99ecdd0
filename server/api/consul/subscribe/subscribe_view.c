/* Encodes the views of the change feed, and their differences, as Consul's messages. */

#include "kv/catalog/primary.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/net/http/protobuf.h"
#include "server/state/commands/command.h"

/* Encodes an instance into reading->encoded. The agent filters by tags and checks itself and knows
 * nothing about Patroni's leader lock, so the lock's effect is written into those. */
static int view_encode(struct feed_reading *reading, const struct catalog_node *node,
                       const struct catalog_service *stored)
{
    struct buffer *out = &reading->encoded, *tags = &reading->scratch[0];
    struct catalog_service service = *stored;
    const struct catalog_check *check;
    unsigned flags;
    int rc = catalog_health_begin(&reading->health, reading->txn, node->name, service.id);

    if (rc != STORE_OK || (rc = primary_flags(reading->txn, &service, &flags)) != STORE_OK) {
        return rc;
    }
    primary_hide_tags(flags, &service, tags);
    message_put_node(out, node, reading->datacenter);
    message_put_service(out, &service);
    while ((check = catalog_health_next(&reading->health)) != NULL) {
        const struct catalog_check shown = primary_check_shown(flags, check);

        message_put_check(out, &shown);
    }
    if (primary_adds_check(flags)) {
        struct primary_check added;

        primary_check_make(&added, &service);
        message_put_check(out, &added.check);
    }
    return tags->failed ? STORE_ENOMEM : STORE_OK;
}

const struct feed_format view_format = {FEED_SERVICE, view_encode};

/* Encodes the instance in a registration command into `out`. */
static int registration_encode(struct slice command, const char *datacenter,
                               struct catalog_registration *registration, struct buffer *out)
{
    struct catalog_check check;

    if (!command_registration(command, registration) || !registration->has_service) {
        return STORE_ECORRUPT;
    }
    const unsigned flags = primary_mirror_flags(&registration->service);
    struct reader checks = reader_from(registration->checks);

    buffer_clear(out);
    message_put_node(out, &registration->node, datacenter);
    message_put_service(out, &registration->service);
    for (uint32_t i = 0; i < registration->check_count; i++) {
        if (!catalog_check_decode(reader_string(&checks), &check)) {
            return STORE_ECORRUPT;
        }
        check = primary_check_shown(flags, &check);
        message_put_check(out, &check);
    }
    return out->failed ? STORE_ENOMEM : STORE_OK;
}

int view_decode(struct slice records, const char *datacenter, struct feed_view *previous,
                struct feed_view **out)
{
    struct feed_reading reading = {.previous = previous};
    struct reader it = reader_from(records);
    struct catalog_registration registration;
    int rc = STORE_OK;

    while (rc == STORE_OK && it.at < it.end) {
        rc = registration_encode(reader_string(&it), datacenter, &registration, &reading.encoded);
        if (rc == STORE_OK) {
            rc = feed_reading_add(&reading, registration.node.name, &registration.service);
        }
    }
    return feed_reading_end(&reading, rc, out);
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
