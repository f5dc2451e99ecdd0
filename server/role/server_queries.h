#ifndef SERVER_ROLE_SERVER_QUERIES_H
#define SERVER_ROLE_SERVER_QUERIES_H

/* Lets a server's DNS threads execute prepared queries. The list of datacenters and the default ACL
 * policy belong to the event loop, so the threads use a copy. */

#include <pthread.h>

#include "dns/dns.h"
#include "server/v1/v1.h"

struct server_queries {
    struct v1 *v1; /* NULL until server_queries_start. */
    const char *node_name;
    /* The event loop holds the lock to write `site` and `names`, and the threads to copy them. */
    pthread_mutex_t lock;
    struct v1_query_site site;
    struct buffer names;
    /* The last token that a thread failed to find. Protected by `lock`. */
    struct buffer unknown_token;
};

/* Returns the callback for the DNS server. `out` must be zeroed and must not move. */
struct dns_queries server_queries_start(struct server_queries *out, struct v1 *v1);
/* Updates the copy, and looks up `unknown_token` in the primary datacenter. Call it periodically on
 * the event loop. */
void server_queries_refresh(struct server_queries *queries);
/* Frees the copy. The DNS threads must have stopped. Does nothing if it was never started. */
void server_queries_stop(struct server_queries *queries);

#endif
