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

/* An iterator over the health checks of service instances; initialize it to zero. */
struct catalog_health {
    struct buffer checks; /* The instance's checks, as an array of struct catalog_check. */
    struct slice node;    /* The instance's node. */
    size_t node_bytes;    /* The node-level checks are this first part of `checks`. */
    size_t at;
};

/* Starts iterating over the checks of an instance. If `service_id` is empty, only the node-level
 * checks are returned. The time does not grow with the node's other checks. The store must have
 * derived keys. `node` is borrowed from `txn`, and all calls must use the same transaction. */
void catalog_health_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                          struct slice service_id);
/* Returns the next check, or NULL at the end. Node-level checks come before the service's checks,
 * and each group is sorted by ID. The result is valid until the next catalog_health_begin. */
const struct catalog_check *catalog_health_next(struct catalog_health *health);
/* Frees the iterator's memory. */
void catalog_health_deinit(struct catalog_health *health);

#endif
