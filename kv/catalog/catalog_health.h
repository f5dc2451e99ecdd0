#ifndef KV_CATALOG_CATALOG_HEALTH_H
#define KV_CATALOG_CATALOG_HEALTH_H

/* The checks that say whether an instance of a service is healthy, in the order in which Consul's
 * Health.ServiceNodes answers with them. Pure. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Zero to begin with. Keeps the checks of one node: a node may have thousands of instances and
 * checks, and a scan for each instance would take quadratic time. */
struct catalog_health {
    struct buffer checks; /* struct catalog_check each, in order of service and id */
    struct slice node;    /* whose they are; empty: nobody's */
    struct slice service_id;
    size_t at;
    bool of_node; /* `at` is among the node's own checks */
};

/* Goes to the first check of an instance. Instances of one node should come one after the other, as
 * catalog_instances_next gives them. `node` is as stored; both names are borrowed from `txn`, which
 * is the same for all calls. An empty `service_id`: the node's own checks alone. */
int catalog_health_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                         struct slice service_id);
/* The next check: first the node's own, then the service's, both by id. NULL at the end. Valid
 * until the next catalog_health_begin. */
const struct catalog_check *catalog_health_next(struct catalog_health *health);
void catalog_health_deinit(struct catalog_health *health);

#endif
