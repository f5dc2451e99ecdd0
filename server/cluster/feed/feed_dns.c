/* Encodes records for DNS mirrors. They lack everything that DNS does not use, such as indexes and
 * the output of checks, so that a change of those is not sent. */

#include "server/cluster/feed/feed_internal.h"
#include "server/cluster/feed/feed_record.h"
#include "server/cluster/feed/subscription.h"
#include "server/state/commands/command.h"

static struct catalog_node node_for_dns(const struct catalog_node *node)
{
    struct catalog_node sent = *node;

    sent.id = SLICE_EMPTY;
    sent.create_index = sent.modify_index = 0;
    return sent;
}

static void encode_instance(struct feed_reading *reading, const struct catalog_node *node,
                            const struct catalog_service *service)
{
    struct feed_record record;

    feed_record_read(reading->txn, &reading->health, node, service, true, &reading->scratch[0],
                     &record);
    record.has_facts = tie_facts_find(reading->txn, &reading->health, &reading->silence, node,
                                      service, &record.facts);
    record.registration.node = node_for_dns(node);
    record.registration.service.create_index = record.registration.service.modify_index = 0;
    feed_record_encode(&reading->encoded, &record);
}

static void encode_node(struct feed_reading *reading, const struct catalog_node *node,
                        const struct catalog_service *service)
{
    (void)service;
    command_encode_register(&reading->encoded,
                            &(struct catalog_registration){.node = node_for_dns(node)});
}

static void encode_address(struct feed_reading *reading, const struct catalog_node *node,
                           const struct catalog_service *service)
{
    struct catalog_registration registration = {.node.name = node->name};

    if (service == NULL) {
        registration.node.address = node->address;
    } else {
        registration.has_service = true;
        registration.service = (struct catalog_service){
            .id = service->id, .name = service->name, .address = service->address};
    }
    command_encode_register(&reading->encoded, &registration);
}

const struct feed_format *feed_dns_format(enum feed_kind kind)
{
    static const struct feed_format formats[FEED_KINDS] = {
        {FEED_SERVICE, encode_instance, SUBSCRIPTION_RECORDS_BYTES_MAX},
        {FEED_NODE, encode_node, SUBSCRIPTION_RECORDS_BYTES_MAX},
        {FEED_ADDRESSES, encode_address, SUBSCRIPTION_RECORDS_BYTES_MAX},
    };

    return &formats[kind];
}
