#ifndef SERVER_GOSSIP_WARY_JOIN_H
#define SERVER_GOSSIP_WARY_JOIN_H

/* Joins for a server of a new cluster. Each join first reads the other pool's member list without
 * revealing this pool's. If that pool has a Consul server, the join waits until this cluster's
 * servers have hidden from Consul's agents (docs/internals/migration.md). Only membership.c uses
 * this file. */

#include <sys/queue.h>

#include "server/gossip/membership.h"

/* Set `loop` and `membership`, and zero the rest. */
struct wary_joins {
    uv_loop_t *loop;
    struct membership *membership;
    bool consul_ahead; /* Set this when pool_peek() finds a Consul server. */
    LIST_HEAD(, wary_join) waiting;
};

/* Starts a join as pool_join() does. Copies `address`. */
void wary_joins_start(struct wary_joins *joins, const char *address,
                      void (*done)(void *context, const char *failure), void *context);
/* Continues the waiting joins if all live servers are hidden, or after ten seconds. Call it
 * periodically. If `failure` is not NULL, fails the joins with that text instead. */
void wary_joins_resume(struct wary_joins *joins, const char *failure);

#endif
