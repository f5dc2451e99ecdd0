#ifndef SERVER_API_V1_QUERY_H
#define SERVER_API_V1_QUERY_H

/* Declarations shared by the endpoints for prepared queries. */

#include "server/api/v1/v1.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/cluster/query/query.h"

enum { QUERY_READ_FLAGS = HTTP_READ_INDEX_HEADERS | HTTP_READ_ERROR_HEADERS };

/* Returns the site of the server that serves the request. See query_site_get. */
static inline struct query_site query_site_of(const struct http_request *request,
                                              struct buffer *names)
{
    return query_site_get(v1_of(request)->config, v1_of(request)->router, names);
}

/* --- query.c --- */

/* Makes a refusal, such as QUERY_EUNKNOWN, a read's response. Only QUERY_EFAILED needs `run`. */
void query_read_refuse(const struct http_request *request, const struct query_run *run, int refusal,
                       struct http_read_result *result);
/* Appends the members that describe the read, which Consul includes in the body. */
void query_put_meta(struct buffer *out, const struct http_request *request);

/* --- query_execute.c and query_dns.c --- */

/* The state of an execution between two chunks. */
struct query_execution {
    struct query_run run;
    struct query_site site;
    struct buffer names; /* Of site.others. */
    /* The remaining members are only for a response in JSON. */
    enum query_phase {
        QUERY_FINDS_CLIENT, /* The nodes are searched for the client's address. */
        QUERY_SELECTS,
        QUERY_WRITES,
    } phase;
    bool remote; /* Another datacenter has sent the query. */
    struct slice near;
    struct listing_order *order; /* A random number and the store key of each selected instance. */
    uint64_t left;               /* How many instances remain to be written. */
};
/* Makes a new query_execution the state of the listing's chunk, which frees it. Returns false if
 * memory runs out, which fails the transaction. */
bool query_execution_start(struct listing *listing);

/* Handles /v1/query/NAME/execute. request->rest is the name. */
void query_execute(struct http_request *request);
/* Handles /v1/internal/query/remote, by which another datacenter fails over to this one. */
void query_execute_remote(struct http_request *request);
/* Handles /v1/internal/query/name/NAME, which sends a query_result to a DNS mirror. */
void query_mirror_name(struct http_request *request);
/* Handles /v1/internal/query/failover/KEY, which does the same for query_fetch_start. */
void query_mirror_failover(struct http_request *request);

#endif
