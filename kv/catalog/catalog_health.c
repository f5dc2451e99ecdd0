/* Iteration over the node-level and service-level checks of a service instance. */

#include "kv/catalog/catalog_health.h"

#include "kv/catalog/catalog_subset.h"

/* Scanning fewer checks than this is faster than looking up those of one instance. */
enum { HEALTH_SCAN_MAX = 12 };

/* Adds the node-level checks and the instance's by scanning the node's checks. Returns false if the
 * node has too many for that. */
static bool health_scan(struct catalog_health *health, struct store_txn *txn, struct slice node,
                        struct slice service_id)
{
    struct catalog_check check, own[HEALTH_SCAN_MAX];
    struct catalog_scan scan;
    size_t count = 0, own_count = 0;

    buffer_clear(&health->checks);
    catalog_checks_begin(&scan, txn, node);
    for (; count < HEALTH_SCAN_MAX && catalog_checks_next(&scan, &check); count++) {
        if (check.service_id.size == 0) {
            buffer_append(&health->checks, &check, sizeof(check));
        } else if (slice_equal_nocase(check.service_id, service_id)) {
            own[own_count++] = check;
        }
    }
    catalog_scan_end(&scan);
    health->node_bytes = health->checks.size;
    buffer_append(&health->checks, own, own_count * sizeof(check));
    return count < HEALTH_SCAN_MAX;
}

/* Adds the node's checks that have `service_id`, through the derived keys. */
static void health_look_up(struct catalog_health *health, struct store_txn *txn, struct slice node,
                           struct slice service_id)
{
    struct catalog_subset subset;
    struct catalog_check check;

    catalog_subset_of_service(&subset, txn, node, service_id);
    while (catalog_subset_next(&subset, &check)) {
        buffer_append(&health->checks, &check, sizeof(check));
    }
    catalog_subset_end(&subset);
}

static void health_look_up_own(struct catalog_health *health, struct store_txn *txn,
                               struct slice node, struct slice service_id)
{
    if (service_id.size > 0) {
        health_look_up(health, txn, node, service_id);
    }
}

void catalog_health_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                          struct slice service_id)
{
    if (slice_equal(health->node, node)) {
        health->checks.size = health->node_bytes;
        health_look_up_own(health, txn, node, service_id);
    } else if (!health_scan(health, txn, node, service_id)) {
        buffer_clear(&health->checks);
        health_look_up(health, txn, node, SLICE_EMPTY);
        health->node_bytes = health->checks.size;
        health_look_up_own(health, txn, node, service_id);
    }
    store_require_memory(txn, !health->checks.failed);
    health->node = node;
    health->at = 0;
}

const struct catalog_check *catalog_health_next(struct catalog_health *health)
{
    const struct catalog_check *checks = (const void *)health->checks.data;

    if (health->at == health->checks.size / sizeof(*checks)) {
        return NULL;
    }
    return &checks[health->at++];
}

void catalog_health_deinit(struct catalog_health *health)
{
    buffer_deinit(&health->checks);
}
