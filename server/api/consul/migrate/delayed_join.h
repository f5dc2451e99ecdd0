#ifndef SERVER_API_CONSUL_MIGRATE_DELAYED_JOIN_H
#define SERVER_API_CONSUL_MIGRATE_DELAYED_JOIN_H

/* Joins for a server of a new cluster. Each join first reads the other pool's member list without
 * revealing this pool's. If that pool has a Consul server, the join waits until this cluster's
 * servers have hidden from Consul's agents (server_migration.c). */

#include <sys/queue.h>

#include "server/gossip/membership.h"

/* Set `loop`, and zero the rest. */
struct delayed_joins {
    uv_loop_t *loop;
    bool consul_ahead; /* Set this when pool_peek() finds a Consul server. */
    LIST_HEAD(, delayed_join) waiting;
};

/* Starts a join as pool_join() does. Copies `address`. */
void delayed_joins_start(struct delayed_joins *joins, struct membership *membership,
                         const char *address, void (*done)(void *context, const char *failure),
                         void *context);
/* Continues the waiting joins if all live servers are hidden, or after ten seconds. Call it
 * periodically. If `failure` is not NULL, fails the joins with that text instead. */
void delayed_joins_resume(struct delayed_joins *joins, const char *failure);

#endif
