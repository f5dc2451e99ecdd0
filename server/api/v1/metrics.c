/* Implements /v1/agent/metrics, which returns all metrics as JSON or in Prometheus format. */

#include "server/api/v1/agent.h"
#include "server/api/v1/v1.h"
#include "server/net/http/http_head.h"

/* Returns true if the header Accept lists one of Prometheus's text formats. Consul knows the second
 * one only as version 0.4.0, which Prometheus never sends. */
static bool accepts_prometheus(struct slice accept)
{
    static const char *const versions[] = {"version=0.0.4", "version=0.4.0", "version=1.0.0", NULL};

    while (accept.size > 0) {
        struct slice range = slice_take_field(&accept, ',');
        const struct slice type = http_trim(slice_take_field(&range, ';'));
        const struct slice parameter = http_trim(slice_take_field(&range, ';'));

        if (slice_equal_nocase(type, SLICE_LITERAL("application/openmetrics-text")) ||
            (slice_equal_nocase(type, SLICE_LITERAL("text/plain")) &&
             slice_is_one_of_nocase(parameter, versions))) {
            return true;
        }
    }
    return false;
}

void v1_agent_metrics(struct http_request *request)
{
    const struct v1 *v1 = v1_of(request);
    const struct slice format = http_param_value(request, "format");
    const bool prometheus = slice_equal(format, SLICE_LITERAL("prometheus")) ||
                            accepts_prometheus(http_header(request, "Accept"));
    struct buffer body = {0};

    if (prometheus && v1->config->prometheus_retention_ns <= 0) {
        http_reply_error(request, 415,
                         "Prometheus is not enabled since its retention time is not positive");
        return;
    }
    v1->read_metrics(v1->context);
    if (prometheus) {
        metrics_put_prometheus(v1->metrics, &body);
        http_reply(request, 200, "text/plain; version=0.0.4; charset=utf-8", buffer_slice(&body));
    } else {
        metrics_put_json(v1->metrics, &body);
        http_reply_json(request, buffer_slice(&body));
    }
    buffer_deinit(&body);
}
