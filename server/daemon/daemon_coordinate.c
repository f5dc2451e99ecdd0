/* Tells the catalog now and then where this node is in the network, as its gossip measures it. Each
 * report is a write to the log, and one node tells little new: so only those that would sort nodes
 * differently are made. */

#include <math.h>

#include "server/base/random.h"
#include "server/daemon/daemon_internal.h"

enum {
    COORDINATE_FIRST_MS = 5 * 1000,       /* by then there were some acks */
    COORDINATE_LOOK_MS = 15 * 1000,       /* Consul's shortest interval */
    COORDINATE_AGAIN_MS = 60 * 60 * 1000, /* the catalog may have lost it with the node */
};
static const double COORDINATE_MOVED_S = 0.0005;

static bool has_moved(const struct gossip_coordinate *told, const struct gossip_coordinate *own)
{
    double squares = 0;

    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        squares += (told->vector[i] - own->vector[i]) * (told->vector[i] - own->vector[i]);
    }
    return sqrt(squares) + fabs(told->height - own->height) +
               fabs(told->adjustment - own->adjustment) >
           COORDINATE_MOVED_S;
}

void daemon_coordinate_tick(struct daemon *daemon, uint64_t now_ms)
{
    struct daemon_coordinate *told = &daemon->coordinate;
    uint16_t random;

    if (now_ms < told->look_ms || daemon->config->disable_coordinates) {
        return;
    }
    const bool first = told->look_ms == 0;
    const struct gossip_coordinate *own =
        gossip_coordinate(pool_gossip(membership_pool(daemon->membership)));

    const uint32_t delay_ms = first ? COORDINATE_FIRST_MS : COORDINATE_LOOK_MS;
    random_bytes(&random, sizeof(random)); /* So that not all agents come at once. */
    told->look_ms = now_ms + delay_ms + random % delay_ms;
    if (!first && (now_ms >= told->again_ms || has_moved(&told->value, own))) {
        told->value = *own;
        told->again_ms = now_ms + COORDINATE_AGAIN_MS;
        daemon->role->tell_coordinate(daemon->context);
    }
}
