/* Encodes records for DNS mirrors. They lack everything that DNS does not use, such as indexes and
 * the output of checks, so that a change of those is not sent. */

#include "kv/catalog/primary.h"
#include "server/cluster/feed/feed_internal.h"
#include "server/state/commands/command.h"

static struct catalog_node node_for_dns(const struct catalog_node *node)
{
    struct catalog_node sent = *node;

    sent.id = SLICE_EMPTY;
    sent.create_index = sent.modify_index = 0;
    return sent;
}

/* Appends the check with the facts about the instance's tie, if it has one. */
static int add_tie_facts(struct feed_reading *reading, const struct catalog_node *node,
                         const struct catalog_service *service, struct buffer *checks,
                         uint32_t *check_count)
{
    struct tie_facts facts;
    const int rc =
        tie_facts_derive(reading->txn, &reading->health, &reading->silence, node, service, &facts);

    if (rc == STORE_OK) {
        tie_facts_put_check(checks, service, &facts);
        (*check_count)++;
    }
    return store_ignore_missing(rc);
}

static int encode_instance(struct feed_reading *reading, const struct catalog_node *node,
                           const struct catalog_service *service)
{
    struct buffer *checks = &reading->scratch[0], *record = &reading->scratch[1];
    struct catalog_registration registration = {
        .node = node_for_dns(node), .has_service = true, .service = *service};
    const struct catalog_check *check;
    int rc = catalog_health_begin(&reading->health, reading->txn, node->name, service->id);

    registration.service.create_index = registration.service.modify_index = 0;
    buffer_clear(checks);
    while (rc == STORE_OK && (check = catalog_health_next(&reading->health)) != NULL) {
        buffer_clear(record);
        catalog_check_encode(record, &(struct catalog_check){.id = check->id,
                                                             .status = check->status,
                                                             .service_id = check->service_id});
        buffer_put_string(checks, buffer_slice(record));
        registration.check_count++;
        rc = record->failed ? STORE_ENOMEM : STORE_OK;
    }
    if (rc == STORE_OK) {
        rc = primary_mirror_adapt(reading->txn, &registration, checks, record);
    }
    if (rc == STORE_OK) {
        rc = add_tie_facts(reading, node, service, checks, &registration.check_count);
    }
    if (rc == STORE_OK) {
        registration.checks = buffer_slice(checks);
        command_encode_register(&reading->encoded, &registration);
    }
    return rc;
}

static int encode_node(struct feed_reading *reading, const struct catalog_node *node,
                       const struct catalog_service *service)
{
    (void)service;
    command_encode_register(&reading->encoded,
                            &(struct catalog_registration){.node = node_for_dns(node)});
    return STORE_OK;
}

static int encode_address(struct feed_reading *reading, const struct catalog_node *node,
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
    return STORE_OK;
}

const struct feed_format feed_dns_formats[FEED_KINDS] = {
    {FEED_SERVICE, encode_instance},
    {FEED_NODE, encode_node},
    {FEED_ADDRESSES, encode_address},
};
