/* Metrics of the HTTP server. They cover the latency of each endpoint, under both of Consul's names
 * for it, and the number of connections and blocking queries. */

#include <stdlib.h>
#include <string.h>

#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"

/* The metrics of one endpoint and method. */
struct http_timing {
    const struct http_route *route; /* NULL marks a free slot. */
    enum http_method method;
    int named;   /* as in Consul 1.8: http.GET.v1.kv._ */
    int labeled; /* as in later releases: api.http, with the labels `method` and `path` */
};

/* Number of slots in the hash table of endpoint metrics. It is about twice the number of route and
 * method pairs. Pairs that do not fit are not measured. */
enum { HTTP_TIMINGS_MAX = 1024 };

static const char timing_help[] = "Time to serve a request to this endpoint, in milliseconds";

static const char *timing_method(const struct http_request *request)
{
    return request->method == HTTP_METHOD_OTHER ? "OTHER" : request->conn->method;
}

/* Registers the metric for the request's endpoint under its Consul 1.8 name. Slashes become dots,
 * and a prefix route ends in "_". An example is http.GET.v1.kv._, or http_GET_v1_kv__ in
 * Prometheus. */
static int timing_add_named(struct metrics *metrics, const struct http_request *request)
{
    char name[METRICS_NAME_BYTES_MAX];
    const char *path = request->private->route->path;
    const bool prefix = path[strlen(path) - 1] == '/';

    (void)snprintf(name, sizeof(name), "http.%s%s%s", timing_method(request), path,
                   prefix ? "_" : "");
    for (char *at = name; *at != '\0'; at++) {
        *at = *at == '/' ? '.' : *at;
    }
    return metrics_add(metrics, METRIC_SAMPLE, name, "", timing_help);
}

/* Registers api.http for the request's endpoint. Its path has underscores, as in "v1_kv_". */
static int timing_add_labeled(struct metrics *metrics, const struct http_request *request)
{
    char method[METRICS_NAME_BYTES_MAX];
    char path[METRICS_NAME_BYTES_MAX];

    (void)snprintf(method, sizeof(method), "method=%s", timing_method(request));
    (void)snprintf(path, sizeof(path), "path=%s", request->private->route->path + 1);
    for (char *at = strchr(path, '/'); at != NULL; at = strchr(at, '/')) {
        *at = '_';
    }
    const int metric = metrics_add(metrics, METRIC_SAMPLE, "api.http", method, timing_help);

    return metrics_add_label(metrics, metric, path);
}

/* Returns the metrics of the request's endpoint, or NULL if there is no space for them. */
static const struct http_timing *timing_of(const struct http_request *request)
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
            return timing;
        }
        if (timing->route == NULL) {
            *timing = (struct http_timing){
                .route = route,
                .method = request->method,
                .named = timing_add_named(http->options.metrics, request),
                .labeled = timing_add_labeled(http->options.metrics, request),
            };
            return timing;
        }
        at = (at + 1) % HTTP_TIMINGS_MAX;
    }
    return NULL;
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
        struct metrics *metrics = request->conn->http->options.metrics;
        const struct http_timing *timing = timing_of(request);
        const uint64_t ns = uv_hrtime() - request->private->start_ns;

        if (timing != NULL) {
            metrics_time_ns(metrics, timing->named, ns);
            metrics_time_ns(metrics, timing->labeled, ns);
        }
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
    metrics_gauge(metrics, METRIC_HTTP_CLIENT_BYTES, (double)budget_client_bytes());
    metrics_gauge(metrics, METRIC_HTTP_CONNECTIONS, (double)http->conn_count);
    metrics_gauge(metrics, METRIC_RPC_QUERIES_BLOCKING, (double)parked);
}
