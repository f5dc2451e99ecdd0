#ifndef SERVER_CLUSTER_QUERY_QUERY_FETCH_H
#define SERVER_CLUSTER_QUERY_QUERY_FETCH_H

/* Fetches the result of a prepared query from another datacenter, for a DNS mirror. */

#include "server/cluster/forward/upstream.h"

/* The parts of a server that a fetch uses. All pointers are borrowed for the call. */
struct query_fetch_options {
    const struct config *config;
    struct store *store;
    struct consensus *consensus;
    struct router *router;
};

/* A request for the instances that a local query finds in one of its failover datacenters. */
struct query_fetch_request {
    struct slice key;   /* The text of a query_failover_key. */
    struct slice token; /* Applies if the query has no token. */
    uint64_t index;     /* An index of the other datacenter to wait for, or 0. */
    uint64_t wait_ms;
    uint64_t timeout_ms; /* As in upstream_request. */
    bool stale;
};
/* The status with which such a request fails if the query has been changed or deleted. */
enum { QUERY_FETCH_GONE = 410 };
/* Sends the request, with the contract of upstream_call. The body of a response with status 200 is
 * a query_result. Returns NULL if this server does not have the query yet, or on an error. */
struct query_fetch *query_fetch_start(const struct query_fetch_options *options,
                                      const struct query_fetch_request *want, upstream_done done,
                                      void *context);
/* Cancels a pending request without invoking its callback. Accepts NULL. */
void query_fetch_cancel(struct query_fetch *fetch);

#endif
