/* Request rate limits. limits.rpc_rate applies to all requests together, and limits.request_limits
 * applies to reads and writes separately.
 *
 * Consul limits the RPC calls that an agent makes to the servers, so agent-local requests are
 * exempt. Requests under /v1/operator/ are exempt from request_limits, because an operator may need
 * them to repair the cluster. */

#include <math.h>
#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_internal.h"
#include "server/base/log.h"

bool http_is_local(struct slice path)
{
    if (slice_equal(path, SLICE_LITERAL("/v1/agent/connect/ca/roots"))) {
        return false; /* The CAs are part of the replicated state. */
    }
    return slice_starts_with(path, SLICE_LITERAL("/v1/agent/")) ||
           slice_equal(path, SLICE_LITERAL("/v1/event/list"));
}

/* How the User-Agent header of Patroni begins. Its version follows. */
#define PATRONI_USER_AGENT "Patroni/"

bool http_is_from_patroni(const struct http_request *request)
{
    return slice_starts_with(http_header(request, "User-Agent"), SLICE_LITERAL(PATRONI_USER_AGENT));
}

bool http_is_from_fence(const struct http_request *request)
{
    return slice_equal(http_header(request, "User-Agent"),
                       SLICE_LITERAL(PATRONI_USER_AGENT "fence"));
}

bool http_head_is_from_patroni(const char *head)
{
    return strcasestr(head, "\nUser-Agent: " PATRONI_USER_AGENT) != NULL;
}

static struct http_buckets *limit_buckets(const struct http_request *request)
{
    struct http_server *http = request->conn->http;

    if (http_is_from_patroni(request)) {
        return &http->patroni_buckets;
    }
    return &http->buckets;
}

static bool limit_may_serve_locks(struct slice path)
{
    return slice_starts_with(path, SLICE_LITERAL("/v1/kv/")) ||
           slice_starts_with(path, SLICE_LITERAL("/v1/session/")) ||
           slice_equal(path, SLICE_LITERAL("/v1/txn"));
}

int http_overload_status(const struct http_request *request, int usual)
{
    return limit_may_serve_locks(request->path) ? 500 : usual;
}

/* Refuses a request for keys or sessions that exceeds a rate. The text is not Consul's, because a
 * Consul agent that receives Consul's text through RPC responds with 429 or 503. */
static void limit_refuse_for_retry(struct http_request *request)
{
    http_reply_error(request, 500, "the request rate is too high, try again");
}

/* Applies limits.request_limits. Returns false if it has rejected the request. */
static bool limit_check_kind(struct http_request *request, struct http_buckets *buckets)
{
    struct http_server *http = request->conn->http;
    const struct http_limits *limits = &http->options.limits;
    const bool reads = request->method == HTTP_METHOD_GET || request->method == HTTP_METHOD_HEAD;

    if (reads ? rate_take(&buckets->reads, &limits->reads, uv_hrtime())
              : rate_take(&buckets->writes, &limits->writes, uv_hrtime())) {
        return true;
    }
    metrics_count(http->options.metrics, METRIC_RPC_RATE_LIMIT_EXCEEDED, 1);
    log_write(LOG_DEBUG, "agent.server.rpc-rate-limit",
              "RPC exceeded allowed rate limit: limit_type=global/%s limit_enforced=%s",
              reads ? "read" : "write", limits->enforced ? "true" : "false");
    if (!limits->enforced) {
        return true;
    }
    if (limit_may_serve_locks(request->path)) {
        limit_refuse_for_retry(request);
    } else if (!reads && http->options.consensus != NULL &&
               consensus_is_leader(http->options.consensus)) {
        http_reply_error(request, 503,
                         "rate limit exceeded for operation that can only be performed by the "
                         "leader, try again later");
    } else {
        http_reply_error(request, 429,
                         "rate limit exceeded, try again later or against a different server");
    }
    return false;
}

/* A request that a server passes to another datacenter counts over there. DNS mirrors retry theirs
 * throughout a WAN outage, which must not use up the rate that the local Patroni needs. */
static bool limit_spares(const struct http_request *request)
{
    /* An agent registers a new primary and follows the catalog with requests of its own. */
    if (request->conn->agent != NULL &&
        slice_starts_with(request->path, SLICE_LITERAL("/v1/internal/"))) {
        return true;
    }
    return slice_starts_with(request->path, SLICE_LITERAL("/v1/operator/")) ||
           (request->conn->http->options.router != NULL &&
            (request->private->route->relayed ||
             slice_starts_with(request->path, SLICE_LITERAL("/v1/internal/query/failover/"))));
}

bool http_limit_check(struct http_request *request)
{
    struct http_server *http = request->conn->http;

    if (http_is_local(request->path)) {
        return true;
    }
    struct http_buckets *buckets = limit_buckets(request);

    /* Forwarded requests are exempt, because the client agent has already counted them, and
     * applied its own limits.rpc_rate. */
    if (request->conn->agent == NULL && slice_starts_with(request->path, SLICE_LITERAL("/v1/"))) {
        metrics_count(http->options.metrics, METRIC_CLIENT_RPC, 1);
    }
    if (request->conn->agent == NULL &&
        !rate_take(&buckets->requests, &http->options.limits.requests, uv_hrtime())) {
        metrics_count(http->options.metrics, METRIC_CLIENT_RPC_EXCEEDED, 1);
        if (limit_may_serve_locks(request->path)) {
            limit_refuse_for_retry(request);
        } else {
            http_reply_empty(request, 429);
        }
        return false;
    }
    request->private->counted = true;
    return limit_spares(request) || limit_check_kind(request, buckets);
}

void http_limit_refund(struct http_request *request)
{
    if (!request->private->counted) {
        return;
    }
    struct http_buckets *buckets = limit_buckets(request);

    if (request->conn->agent == NULL) {
        rate_refund(&buckets->requests);
    }
    if (!limit_spares(request)) {
        rate_refund(request->method == HTTP_METHOD_GET ? &buckets->reads : &buckets->writes);
    }
}

static double limit_buckets_used(const struct http_buckets *buckets,
                                 const struct http_limits *limits)
{
    const uint64_t now_ns = uv_hrtime();
    double used = rate_used(&buckets->requests, &limits->requests, now_ns);

    if (limits->enforced) {
        used = fmax(used, rate_used(&buckets->reads, &limits->reads, now_ns));
        used = fmax(used, rate_used(&buckets->writes, &limits->writes, now_ns));
    }
    return used;
}

double http_server_rates_used(const struct http_server *http)
{
    return fmax(limit_buckets_used(&http->buckets, &http->options.limits),
                limit_buckets_used(&http->patroni_buckets, &http->options.limits));
}
