#ifndef SERVER_V1_AGENT_H
#define SERVER_V1_AGENT_H

/* The handlers below /v1/agent/: local services and checks (agent_service.c), their health
 * (agent_health.c), and the agent itself (agent.c, which has the routes). */

#include "kv/util/buffer.h"
#include "server/http/http.h"

struct agent_service;
struct v1;

void v1_agent_services(struct http_request *request);
void v1_agent_service(struct http_request *request);
void v1_agent_service_register(struct http_request *request);
void v1_agent_service_deregister(struct http_request *request);
void v1_agent_service_maintenance(struct http_request *request);
void v1_agent_node_maintenance(struct http_request *request);
void v1_agent_checks(struct http_request *request);
void v1_agent_check_register(struct http_request *request);
void v1_agent_check_deregister(struct http_request *request);
void v1_agent_check_pass(struct http_request *request);
void v1_agent_check_warn(struct http_request *request);
void v1_agent_check_fail(struct http_request *request);
void v1_agent_check_update(struct http_request *request);
void v1_agent_health_by_id(struct http_request *request);
void v1_agent_health_by_name(struct http_request *request);
void v1_agent_host(struct http_request *request);
void v1_agent_version(struct http_request *request);
/* Appends "runtime" of /v1/agent/self. The number of goroutines is that of threads here. */
void v1_agent_put_runtime(struct buffer *out);
/* Appends the object "DebugConfig" of /v1/agent/self. */
void v1_agent_put_config(struct buffer *out, const struct v1 *v1);
void v1_agent_monitor(struct http_request *request);
void v1_agent_metrics(struct http_request *request);
void v1_agent_metrics_stream(struct http_request *request);

/* Appends a service as the agent's endpoints show it: without indexes, and with empty lists instead
 * of null. `hash` adds the ContentHash. */
void v1_agent_put_service(struct buffer *out, const struct agent_service *service, bool hash);

#endif
