#ifndef SERVER_CLUSTER_RECONCILE_COORDINATE_BATCH_H
#define SERVER_CLUSTER_RECONCILE_COORDINATE_BATCH_H

/* Records the members' network coordinates in the catalog. Nodes send updates often, and losing one
 * does little harm. As in Consul, updates are therefore written in batches every few seconds. */

#include <uv.h>

#include "server/gossip/membership.h"
#include "server/state/tables/coordinate.h"

struct consensus;

/* Creates the queue that collects coordinate updates and writes them to the Raft log every few
 * seconds. The caller frees it with coordinate_batch_free. Returns NULL when out of memory. */
struct coordinate_batch *coordinate_batch_new(uv_loop_t *loop, struct consensus *consensus);
/* Discards pending updates and frees the queue once libuv has closed its timer. Accepts NULL. */
void coordinate_batch_free(struct coordinate_batch *coordinates);
/* Queues a copy of an update, replacing any earlier one for the same node. Returns false when out
 * of memory. */
bool coordinate_batch_add(struct coordinate_batch *coordinates, const struct coordinate *update);
/* Returns the number of pending coordinate updates. It is intended for tests. */
size_t coordinate_batch_count(const struct coordinate_batch *coordinates);

/* Returns a gossip coordinate as the record of `node`, which the result borrows. */
struct coordinate coordinate_from_gossip(struct slice node, const struct gossip_coordinate *from);
/* Returns this node's current coordinate. Its node name is borrowed from the membership. */
struct coordinate coordinate_of_self(struct membership *membership);

#endif
