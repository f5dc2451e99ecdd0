/* Implements /v1/agent/health/service/, whose HTTP status code reflects the health of a local
 * service. */

#include "server/api/v1/agent.h"

#include <stdlib.h>
#include <string.h>

#include "server/agent/agent.h"
#include "server/api/v1/v1.h"
#include "server/state/json/catalog_json.h"

static const char *const DEFINITION_SPELLED_OUT =
    "{\"Interval\":\"0s\",\"Timeout\":\"0s\",\"DeregisterCriticalServiceAfter\":\"0s\","
    "\"HTTP\":\"\",\"Header\":null,\"Method\":\"\",\"Body\":\"\",\"TLSSkipVerify\":false,"
    "\"TCP\":\"\"}";

/* Each instance repeats the node's checks, so a response can be far larger than the agent's data.
 */
enum { AGENT_HEALTH_BYTES_MAX = 32 * 1024 * 1024 };

enum agent_health { HEALTH_PASSING, HEALTH_WARNING, HEALTH_CRITICAL, HEALTH_MAINTENANCE };

static const struct {
    const char *text;
    int status;
} health_words[] = {
    [HEALTH_PASSING] = {"passing", 200},
    [HEALTH_WARNING] = {"warning", 429},
    [HEALTH_CRITICAL] = {"critical", 503},
    [HEALTH_MAINTENANCE] = {"maintenance", 503},
};

/* Returns the worst status among the service's checks and the node's checks. */
static enum agent_health agent_health_of(const struct agent *agent,
                                         const struct agent_service *service)
{
    enum agent_health worst = HEALTH_PASSING;
    struct catalog_check check;
    size_t positions[2] = {0};

    while (agent_check_next_of(agent, service, positions, &check)) {
        const enum agent_health health =
            slice_equal(check.type, SLICE_LITERAL("maintenance"))  ? HEALTH_MAINTENANCE
            : slice_equal(check.status, SLICE_LITERAL("critical")) ? HEALTH_CRITICAL
            : slice_equal(check.status, SLICE_LITERAL("warning"))  ? HEALTH_WARNING
                                                                   : HEALTH_PASSING;

        worst = health > worst ? health : worst;
    }
    return worst;
}

/* Appends a check in the format of Consul's API client, which these endpoints use. That format has
 * no type and no indexes, lists every field of the definition, and uses null for empty tags. */
static void agent_put_health_check(struct buffer *out, const struct catalog_check *check)
{
    struct catalog_check shown = *check;

    shown.type = SLICE_EMPTY;
    if (shown.service_tags.count == 0) {
        shown.service_tags = STRINGS_NULL;
    }
    catalog_json_check_defined(out, &shown, DEFINITION_SPELLED_OUT);
}

static void agent_put_health(struct buffer *out, const struct v1 *v1,
                             const struct agent_service *service)
{
    const struct agent *agent = v1->agent;
    struct catalog_check check;
    struct buffer tags = {0};
    size_t positions[2] = {0};

    json_open(out, '{');
    json_member_text(out, "AggregatedStatus", health_words[agent_health_of(agent, service)].text);
    json_member(out, "Service");
    v1_agent_put_service(out, v1, service, false);
    json_member_open(out, "Checks", '[');
    while (out->size <= AGENT_HEALTH_BYTES_MAX &&
           agent_check_next_of(agent, service, positions, &check)) {
        agent_show_tags(agent, check.service_id, &check.service_tags, &tags);
        agent_put_health_check(out, &check);
    }
    out->failed |= tags.failed;
    buffer_deinit(&tags);
    buffer_append_text(out, "]}");
}

/* Sends a service's health, as plain text with ?format=text and otherwise as `json`. As in Consul,
 * the Content-Type has no charset. */
static void agent_reply_health(struct http_request *request, enum agent_health health,
                               const struct buffer *json)
{
    const char *text = health_words[health].text;
    const int status = health_words[health].status;

    if (json->size > AGENT_HEALTH_BYTES_MAX) {
        http_reply_error(request, 500,
                         "the instances and their checks exceed the limit of %d bytes for this "
                         "endpoint: use /v1/health/service/",
                         AGENT_HEALTH_BYTES_MAX);
        return;
    }
    http_add_header(request, "X-Consul-Reason", text);
    if (slice_equal(http_param_value(request, "format"), SLICE_LITERAL("text"))) {
        http_reply(request, status, "text/plain", slice_from_text(text));
    } else {
        http_reply_json_as(request, status, "application/json", buffer_slice(json));
    }
}

/* Adds `text` as the X-Consul-Reason header. The text contains a name supplied by the client, so
 * the header is omitted if the text is not a valid header value. */
static void agent_add_reason(struct http_request *request, const struct buffer *text)
{
    char *copy = strndup(buffer_slice(text).data, text->size);

    if (copy != NULL && strlen(copy) == text->size) {
        http_add_header(request, "X-Consul-Reason", copy);
    }
    free(copy);
}

static void agent_health_by_id(struct http_request *request)
{
    const struct agent *agent = v1_of(request)->agent;
    const struct agent_service *service = agent_service_find(agent, request->rest);
    struct buffer body = {0};

    if (request->rest.size == 0) {
        http_reply_error(request, 500, "Bad request: Missing serviceID");
        return;
    }
    if (service != NULL) {
        if (!http_may(request, RESOURCE_SERVICE, agent_service_record(service)->name,
                      ACCESS_READ)) {
            return;
        }
        agent_put_health(&body, v1_of(request), service);
        agent_reply_health(request, agent_health_of(agent, service), &body);
        buffer_deinit(&body);
        return;
    }
    struct buffer text = {0};
    buffer_printf(&text, "ServiceId %.*s not found", (int)request->rest.size, request->rest.data);
    agent_add_reason(request, &text);
    if (slice_equal(http_param_value(request, "format"), SLICE_LITERAL("text"))) {
        /* Consul sends a JSON string here even though the client requested text. */
        json_put_string(&body, buffer_slice(&text));
        http_reply_json_as(request, 404, "application/json", buffer_slice(&body));
    } else {
        http_reply_json_as(request, 404, "application/json",
                           SLICE_LITERAL("{\"AggregatedStatus\":\"critical\",\"Service\":null,"
                                         "\"Checks\":null}"));
    }
    buffer_deinit(&text);
    buffer_deinit(&body);
}

static void agent_health_by_name(struct http_request *request)
{
    const struct agent *agent = v1_of(request)->agent;
    const struct agent_service *service;
    enum agent_health worst = HEALTH_PASSING;
    struct buffer body = {0};
    size_t position = 0;
    bool found = false;

    if (request->rest.size == 0) {
        http_reply_error(request, 500, "Bad request: Missing service Name");
        return;
    }
    if (!http_may(request, RESOURCE_SERVICE, request->rest, ACCESS_READ)) {
        return;
    }
    buffer_append_char(&body, '[');
    while (body.size <= AGENT_HEALTH_BYTES_MAX &&
           (service = agent_service_next(agent, &position)) != NULL) {
        if (!slice_equal(agent_service_record(service)->name, request->rest)) {
            continue;
        }
        const enum agent_health health = agent_health_of(agent, service);
        worst = health > worst ? health : worst;
        found = true;
        agent_put_health(&body, v1_of(request), service);
    }
    buffer_append_char(&body, ']');
    if (found) {
        agent_reply_health(request, worst, &body);
        buffer_deinit(&body);
        return;
    }
    struct buffer text = {0};
    buffer_printf(&text, "ServiceName %.*s Not Found", (int)request->rest.size, request->rest.data);
    agent_add_reason(request, &text);
    if (slice_equal(http_param_value(request, "format"), SLICE_LITERAL("text"))) {
        http_reply(request, 404, "text/plain", buffer_slice(&text));
    } else {
        http_reply_json_as(request, 404, "application/json", buffer_slice(&body));
    }
    buffer_deinit(&text);
    buffer_deinit(&body);
}

void v1_agent_health_by_id(struct http_request *request)
{
    http_request_step(request, agent_health_by_id);
}

void v1_agent_health_by_name(struct http_request *request)
{
    http_request_step(request, agent_health_by_name);
}
