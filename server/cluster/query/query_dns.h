#ifndef SERVER_CLUSTER_QUERY_QUERY_DNS_H
#define SERVER_CLUSTER_QUERY_QUERY_DNS_H

/* Lets a server's DNS threads execute prepared queries. The list of datacenters and the default ACL
 * policy belong to the event loop, so the threads use a copy. */

#include <pthread.h>

#include "dns/dns.h"
#include "server/cluster/query/query.h"

/* All pointers are borrowed until query_dns_stop. */
struct query_dns_options {
    const struct config *config;
    const struct router *router;
    struct acl_lookups *lookups;
};

struct query_dns {
    struct query_dns_options options; /* Zero until query_dns_start. */
    const char *node_name;
    /* The event loop holds the lock to write `site` and `names`, and the threads to copy them. */
    pthread_mutex_t lock;
    struct query_site site;
    struct buffer names;
    /* The last token that a thread failed to find. Protected by `lock`. */
    struct buffer unknown_token;
};

/* Returns the callback for the DNS server. `out` must be zeroed and must not move. */
struct dns_queries query_dns_start(struct query_dns *out, const struct query_dns_options *options);
/* Updates the copy, and looks up `unknown_token` in the primary datacenter. Call it periodically on
 * the event loop. */
void query_dns_refresh(struct query_dns *queries);
/* Frees the copy. The DNS threads must have stopped. Does nothing if it was never started. */
void query_dns_stop(struct query_dns *queries);

#endif
