#ifndef SERVER_API_V1_AGENT_H
#define SERVER_API_V1_AGENT_H

/* The handlers of the /v1/agent/ endpoints, whose routes are in agent.c. Each handler runs on the
 * event loop and borrows `request`. It sends the response, including any error, either before it
 * returns or from a later callback. */

#include "kv/util/buffer.h"
#include "server/agent/agent.h"
#include "server/api/http/http.h"

struct v1;

/* An HTTP request that is waiting on the local agent. It is either a write that waits until its
 * change has been synced to the catalog, or a blocking query for a local service or for events. */
struct agent_request {
    struct agent_waiter waiter;
    struct http_request *request;
    bool blocks;
    uint64_t seen; /* what the client last saw: ?hash for a service, or ?index for events */
};

/* Attaches wait state to the request, which owns it. Returns NULL when out of memory. */
struct agent_request *agent_request_new(struct http_request *request,
                                        void (*on_wake)(struct agent_waiter *waiter));

/* GET /v1/agent/services: lists the local services that the caller may read. */
void v1_agent_services(struct http_request *request);
/* GET /v1/agent/service/<id>: returns one local service, or 404. With ?hash, the request blocks
 * until the service changes. */
void v1_agent_service(struct http_request *request);
/* PUT /v1/agent/service/register: adds or replaces a local service. Like the other handlers that
 * change local state, it normally waits for the catalog sync before it responds. */
void v1_agent_service_register(struct http_request *request);
/* PUT /v1/agent/service/deregister/<id>: removes a local service. */
void v1_agent_service_deregister(struct http_request *request);
/* PUT /v1/agent/service/maintenance/<id>: turns a service's maintenance mode on or off. Responds
 * with 400 if ?enable is missing or invalid. */
void v1_agent_service_maintenance(struct http_request *request);
/* PUT /v1/agent/maintenance: turns the node's maintenance mode on or off. Responds with 400 if
 * ?enable is missing or invalid. */
void v1_agent_node_maintenance(struct http_request *request);
/* GET /v1/agent/checks: lists the local checks that the caller may read. */
void v1_agent_checks(struct http_request *request);
/* PUT /v1/agent/check/register: adds or replaces a local check. Responds with 400 if the definition
 * is invalid. */
void v1_agent_check_register(struct http_request *request);
/* PUT /v1/agent/check/deregister/<id>: removes a local check. */
void v1_agent_check_deregister(struct http_request *request);
/* PUT /v1/agent/check/pass/<id>: marks a TTL check as passing, with ?note as its output. */
void v1_agent_check_pass(struct http_request *request);
/* PUT /v1/agent/check/warn/<id>: marks a TTL check as warning, with ?note as its output. */
void v1_agent_check_warn(struct http_request *request);
/* PUT /v1/agent/check/fail/<id>: marks a TTL check as critical, with ?note as its output. */
void v1_agent_check_fail(struct http_request *request);
/* PUT /v1/agent/check/update/<id>: sets a TTL check's status and output from the JSON body.
 * Responds with 400 if the status is invalid. */
void v1_agent_check_update(struct http_request *request);
/* GET /v1/agent/health/service/id/<id>: reports the health of a local service. The status code is
 * 200 for passing, 429 for warning, 503 for critical or maintenance, and 404 for an unknown
 * service. */
void v1_agent_health_by_id(struct http_request *request);
/* GET /v1/agent/health/service/name/<name>: like v1_agent_health_by_id, but reports the worst
 * health among all local instances of the service. */
void v1_agent_health_by_name(struct http_request *request);
/* GET /v1/agent/host: reports the machine's memory, CPUs, operating system and data disk. */
void v1_agent_host(struct http_request *request);
/* GET /v1/agent/version: reports the emulated Consul version. This endpoint comes from Consul
 * releases after 1.8. */
void v1_agent_version(struct http_request *request);
/* Appends the "runtime" member of /v1/agent/self. It reports the number of threads as
 * "goroutines". */
void v1_agent_put_runtime(struct buffer *out);
/* Appends the value of "DebugConfig" in /v1/agent/self. A failed allocation sets `out->failed`. */
void v1_agent_put_config(struct buffer *out, const struct v1 *v1);
/* GET /v1/agent/monitor: streams the log until the client disconnects. Responds with 400 for an
 * unknown ?loglevel, and with 503 if too many clients are streaming. */
void v1_agent_monitor(struct http_request *request);
/* GET /v1/agent/metrics: returns the metrics as JSON, or in Prometheus format with
 * ?format=prometheus. Responds with 415 if the Prometheus format is not enabled. */
void v1_agent_metrics(struct http_request *request);
/* GET /v1/agent/metrics/stream: streams one line of JSON per metrics interval. Responds with 503 if
 * too many clients are streaming or the agent is shutting down. */
void v1_agent_metrics_stream(struct http_request *request);

/* Appends a service in the agent endpoints' format, which has no indexes and uses empty lists
 * instead of null. If `hash` is set, ContentHash is included. */
void v1_agent_put_service(struct buffer *out, const struct v1 *v1,
                          const struct agent_service *service, bool hash);

#endif
