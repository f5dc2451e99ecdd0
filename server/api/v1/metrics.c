/* Implements /v1/agent/metrics, which returns all metrics as JSON or in Prometheus format. */

#include "server/api/v1/agent.h"
#include "server/api/v1/v1.h"

void v1_agent_metrics(struct http_request *request)
{
    const struct v1 *v1 = v1_of(request);
    const struct slice format = http_param_value(request, "format");
    const bool prometheus = slice_equal(format, SLICE_LITERAL("prometheus"));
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
