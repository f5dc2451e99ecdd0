#ifndef KV_CATALOG_CATALOG_HEALTH_H
#define KV_CATALOG_CATALOG_HEALTH_H

/* Iterates over the checks that determine the health of a service instance, in the order in which
 * Consul's Health.ServiceNodes returns them. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* An iterator over the health checks of service instances; initialize it to zero. It caches all
 * checks of the current node. A node may have thousands of instances and checks, so scanning its
 * checks once per instance would take quadratic time. */
struct catalog_health {
    struct buffer checks; /* Array of struct catalog_check, sorted by service ID and check ID. */
    struct slice node;    /* The node whose checks are cached, or empty if there is none. */
    struct slice service_id;
    size_t at;
    /* True while the iterator is returning node-level checks, which come before the service's
     * checks. */
    bool of_node;
};

/* Starts iterating over the checks of an instance. If `service_id` is empty, only the node-level
 * checks are returned. For speed, visit all instances of one node before moving to the next node;
 * catalog_instances_next returns them in that order. `node` must be spelled as in the store. Both
 * names are borrowed from `txn`, and all calls must use the same transaction. */
void catalog_health_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                          struct slice service_id);
/* Returns the next check, or NULL at the end. Node-level checks come before the service's checks,
 * and each group is sorted by ID. The result is valid until the next catalog_health_begin. */
const struct catalog_check *catalog_health_next(struct catalog_health *health);
/* Frees the cached checks. */
void catalog_health_deinit(struct catalog_health *health);

#endif
