/* Metrics of the HTTP server. They cover the latency of each endpoint, under Consul's names (such
 * as http.GET.v1.kv._), and the number of connections and blocking queries. */

#include <stdlib.h>
#include <string.h>

#include "server/api/http/http_internal.h"

/* The metric of one endpoint and method. */
struct http_timing {
    const struct http_route *route; /* NULL marks a free slot. */
    enum http_method method;
    int metric;
};

/* Number of slots in the hash table of endpoint metrics. It is about twice the number of route and
 * method pairs. Pairs that do not fit are not measured. */
enum { HTTP_TIMINGS_MAX = 1024 };

/* Registers the metric for the request's endpoint under its Consul 1.8 name. Slashes become dots,
 * and a prefix route ends in "_". An example is http.GET.v1.kv._, or http_GET_v1_kv__ in
 * Prometheus. */
static int timing_add(struct metrics *metrics, const struct http_request *request)
{
    char name[METRICS_NAME_BYTES_MAX];
    const char *path = request->private->route->path;
    const bool prefix = path[strlen(path) - 1] == '/';

    (void)snprintf(name, sizeof(name), "http.%s%s%s",
                   request->method == HTTP_METHOD_OTHER ? "OTHER" : request->conn->method, path,
                   prefix ? "_" : "");
    for (char *at = name; *at != '\0'; at++) {
        *at = *at == '/' ? '.' : *at;
    }
    return metrics_add(metrics, METRIC_SAMPLE, name, "",
                       "Time to serve a request to this endpoint, in milliseconds");
}

static int timing_metric(const struct http_request *request)
{
    struct http_server *http = request->conn->http;
    const struct http_route *route = request->private->route;

    if (http->timings == NULL) {
        http->timings = calloc(HTTP_TIMINGS_MAX, sizeof(*http->timings));
    }
    size_t at =
        ((uintptr_t)route / sizeof(*route) * 8 + (size_t)request->method) % HTTP_TIMINGS_MAX;
    for (size_t i = 0; http->timings != NULL && i < HTTP_TIMINGS_MAX; i++) {
        struct http_timing *timing = &http->timings[at];

        if (timing->route == route && timing->method == request->method) {
            return timing->metric;
        }
        if (timing->route == NULL) {
            *timing = (struct http_timing){
                .route = route,
                .method = request->method,
                .metric = timing_add(request->conn->http->options.metrics, request),
            };
            return timing->metric;
        }
        at = (at + 1) % HTTP_TIMINGS_MAX;
    }
    return -1;
}

void http_timing_begin(struct http_request *request)
{
    if (request->private->start_ns == 0 && request->conn->http->options.metrics != NULL) {
        request->private->start_ns = uv_hrtime();
    }
}

void http_timing_end(struct http_request *request)
{
    if (request->private->start_ns != 0 && request->private->route != NULL) {
        metrics_time_ns(request->conn->http->options.metrics, timing_metric(request),
                        uv_hrtime() - request->private->start_ns);
    }
    request->private->start_ns = 0;
}

void http_server_metrics(struct http_server *http)
{
    struct metrics *metrics = http->options.metrics;
    size_t parked = 0;

    for (const struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
        parked += conn->private.phase == HTTP_PHASE_PARKED ? 1 : 0;
    }
    metrics_gauge(metrics, METRIC_HTTP_CONNECTIONS, (double)http->conn_count);
    metrics_gauge(metrics, METRIC_HTTP_PARKED, (double)parked);
    metrics_gauge(metrics, METRIC_RPC_QUERIES_BLOCKING, (double)parked);
}
