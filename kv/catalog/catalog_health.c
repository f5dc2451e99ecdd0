/* Iteration over the node-level and service-level checks of a service instance. */

#include "kv/catalog/catalog_health.h"

#include <stdlib.h>

static int health_compare(const void *left, const void *right)
{
    const struct catalog_check *a = left;
    const struct catalog_check *b = right;
    const int by_service = slice_compare_nocase(a->service_id, b->service_id);

    return by_service != 0 ? by_service : slice_compare_nocase(a->id, b->id);
}

static const struct catalog_check *health_checks(const struct catalog_health *health, size_t *count)
{
    *count = health->checks.size / sizeof(struct catalog_check);
    return (const struct catalog_check *)(const void *)health->checks.data;
}

static void health_read_node(struct catalog_health *health, struct store_txn *txn,
                             struct slice node)
{
    struct catalog_scan scan;
    struct catalog_check check;

    buffer_clear(&health->checks);
    catalog_checks_begin(&scan, txn, node);
    while (catalog_checks_next(&scan, &check)) {
        buffer_append(&health->checks, &check, sizeof(check));
    }
    catalog_scan_end(&scan);
    store_require_memory(txn, !health->checks.failed);
    if (health->checks.size > sizeof(check)) {
        qsort(health->checks.data, health->checks.size / sizeof(check), sizeof(check),
              health_compare);
    }
    health->node = node;
}

void catalog_health_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                          struct slice service_id)
{
    health->service_id = service_id;
    health->at = 0; /* Node-level checks have an empty service ID, so they sort first. */
    health->of_node = true;
    if (health->node.size == 0 || !slice_equal(health->node, node)) {
        health_read_node(health, txn, node);
    }
}

/* Returns the position of the service's first check, found by binary search. */
static size_t health_find_service(const struct catalog_health *health)
{
    size_t end;
    const struct catalog_check *checks = health_checks(health, &end);
    size_t begin = 0;

    while (begin < end) {
        const size_t middle = begin + (end - begin) / 2;

        if (slice_compare_nocase(checks[middle].service_id, health->service_id) < 0) {
            begin = middle + 1;
        } else {
            end = middle;
        }
    }
    return begin;
}

const struct catalog_check *catalog_health_next(struct catalog_health *health)
{
    size_t count;
    const struct catalog_check *checks = health_checks(health, &count);

    if (health->of_node) {
        if (health->at < count && checks[health->at].service_id.size == 0) {
            return &checks[health->at++];
        }
        health->of_node = false;
        health->at = health_find_service(health);
    }
    return health->at < count && health->service_id.size > 0 &&
                   slice_equal_nocase(checks[health->at].service_id, health->service_id)
               ? &checks[health->at++]
               : NULL;
}

void catalog_health_deinit(struct catalog_health *health)
{
    buffer_deinit(&health->checks);
}
