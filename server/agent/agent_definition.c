/* Decodes and validates service and check definitions. */

#include "server/agent/agent_definition.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/agent/agent.h"
#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/config/metadata.h"
#include "server/net/check/probe.h"
#include "server/net/check/script.h"
#include "server/state/commands/validate.h"
#include "server/state/json/catalog_json.h"

enum {
    /* Capacity of the table of JSON fields of a check definition. */
    AGENT_FIELDS_MAX = 64,
};

#define CHECK_FIELD(name, type, member)                                                            \
    {(name), (type), offsetof(struct agent_check_definition, member)}

/* The JSON fields of a check definition. Fields from later Consul versions are accepted and
 * ignored, so that newer clients can register. If such a field would change what the check does,
 * agent_definition_refuse_kinds() rejects the check. */
static const struct json_field check_fields[] = {
    CHECK_FIELD("Name", JSON_FIELD_STRING, name),
    CHECK_FIELD("Notes", JSON_FIELD_STRING, notes),
    CHECK_FIELD("ServiceID", JSON_FIELD_STRING, service_id),
    CHECK_FIELD("Status", JSON_FIELD_STRING, status),
    CHECK_FIELD("HTTP", JSON_FIELD_STRING, http),
    CHECK_FIELD("Method", JSON_FIELD_STRING, method),
    CHECK_FIELD("Body", JSON_FIELD_STRING, body),
    CHECK_FIELD("TCP", JSON_FIELD_STRING, tcp),
    CHECK_FIELD("Header", JSON_FIELD_STRINGS_MAP, header),
    /* /v1/agent/checks lists these two as "" if they are not set, and clients send that back. */
    CHECK_FIELD("Interval", JSON_FIELD_DURATION_OR_EMPTY, interval_ns),
    CHECK_FIELD("Timeout", JSON_FIELD_DURATION_OR_EMPTY, timeout_ns),
    CHECK_FIELD("TTL", JSON_FIELD_DURATION, ttl_ns),
    CHECK_FIELD("DeregisterCriticalServiceAfter", JSON_FIELD_DURATION, deregister_ns),
    CHECK_FIELD("SuccessBeforePassing", JSON_FIELD_INT, success_before_passing),
    CHECK_FIELD("FailuresBeforeCritical", JSON_FIELD_INT, failures_before_critical),
    CHECK_FIELD("OutputMaxSize", JSON_FIELD_INT, output_bytes_max),
    CHECK_FIELD("Args", JSON_FIELD_STRINGS, args),
    CHECK_FIELD("ScriptArgs", JSON_FIELD_STRINGS, script_args),
    CHECK_FIELD("DockerContainerID", JSON_FIELD_STRING, docker),
    CHECK_FIELD("GRPC", JSON_FIELD_STRING, grpc),
    CHECK_FIELD("AliasNode", JSON_FIELD_STRING, alias_node),
    CHECK_FIELD("AliasService", JSON_FIELD_STRING, alias_service),
    CHECK_FIELD("TLSSkipVerify", JSON_FIELD_BOOL, tls_skip_verify),
    CHECK_FIELD("TLSServerName", JSON_FIELD_STRING, tls_server_name),
    /* In API requests, Consul accepts only the following snake_case spellings. In files, it accepts
     * snake_case for every field. */
    CHECK_FIELD("service_id", JSON_FIELD_STRING, service_id),
    CHECK_FIELD("script_args", JSON_FIELD_STRINGS, script_args),
    CHECK_FIELD("docker_container_id", JSON_FIELD_STRING, docker),
    CHECK_FIELD("tls_skip_verify", JSON_FIELD_BOOL, tls_skip_verify),
    CHECK_FIELD("tls_server_name", JSON_FIELD_STRING, tls_server_name),
    CHECK_FIELD("tcp_use_tls", JSON_FIELD_BOOL, tcp_use_tls),
    CHECK_FIELD("grpc_use_tls", JSON_FIELD_BOOL, grpc_use_tls),
    CHECK_FIELD("h2ping_use_tls", JSON_FIELD_BOOL, h2ping_use_tls),
    CHECK_FIELD("disable_redirects", JSON_FIELD_BOOL, disable_redirects),
    CHECK_FIELD("deregister_critical_service_after", JSON_FIELD_DURATION, deregister_ns),
    CHECK_FIELD("FailuresBeforeWarning", JSON_FIELD_INT, failures_before_warning),
    CHECK_FIELD("DisableRedirects", JSON_FIELD_BOOL, disable_redirects),
    CHECK_FIELD("UDP", JSON_FIELD_STRING, udp),
    CHECK_FIELD("H2PING", JSON_FIELD_STRING, h2ping),
    CHECK_FIELD("OSService", JSON_FIELD_STRING, os_service),
    CHECK_FIELD("TCPUseTLS", JSON_FIELD_BOOL, tcp_use_tls),
    CHECK_FIELD("GRPCUseTLS", JSON_FIELD_BOOL, grpc_use_tls),
    CHECK_FIELD("H2PingUseTLS", JSON_FIELD_BOOL, h2ping_use_tls),
    {"Shell", JSON_FIELD_ANY, 0},
    {"Token", JSON_FIELD_ANY, 0},
};
/* Additional JSON fields of a check definition, which are allowed only in files and in a check that
 * is embedded in a service. */
static const struct json_field service_check_fields[] = {
    CHECK_FIELD("CheckID", JSON_FIELD_STRING, id),
    {"ProxyHTTP", JSON_FIELD_ANY, 0},
    {"ProxyGRPC", JSON_FIELD_ANY, 0},
};

static const struct json_field service_fields[] = {
    SERVICE_JSON_MEMBERS,
    {"tagged_addresses", JSON_FIELD_OBJECT,
     offsetof(struct agent_service_definition, common.tagged_addresses)},
    {"enable_tag_override", JSON_FIELD_BOOL,
     offsetof(struct agent_service_definition, common.fields.record.service.enable_tag_override)},
    {"Check", JSON_FIELD_OBJECT, offsetof(struct agent_service_definition, check)},
    {"Checks", JSON_FIELD_ARRAY, offsetof(struct agent_service_definition, checks)},
    {"Token", JSON_FIELD_ANY, 0},
    {"Namespace", JSON_FIELD_ANY, 0},
    {"Partition", JSON_FIELD_ANY, 0},
};

static int agent_definition_decode_error(enum agent_origin origin, const struct errmsg *cause,
                                         struct errmsg *err)
{
    return errmsg_set(err, AGENT_EINVAL, "%s%s",
                      origin == AGENT_ORIGIN_FILE ? "" : "Request decode failed: ", cause->text);
}

int agent_definition_read_check(const json_t *json, enum agent_origin origin,
                                struct agent_check_definition *out, struct errmsg *err)
{
    struct json_field fields[AGENT_FIELDS_MAX];
    size_t count = ARRAY_COUNT(check_fields);
    const struct json_field as_id = CHECK_FIELD("ID", JSON_FIELD_STRING, id);
    struct errmsg cause;

    static_assert(ARRAY_COUNT(check_fields) + ARRAY_COUNT(service_check_fields) + 1 <=
                      AGENT_FIELDS_MAX,
                  "the table has room for the others");
    memcpy(fields, check_fields, sizeof(check_fields));
    if (origin != AGENT_ORIGIN_API_SERVICE_CHECK) {
        fields[count++] = as_id;
    }
    if (origin != AGENT_ORIGIN_API_CHECK) {
        memcpy(fields + count, service_check_fields, sizeof(service_check_fields));
        count += ARRAY_COUNT(service_check_fields);
    }
    *out = (struct agent_check_definition){.h2ping_use_tls = true};
    /* A missing string is empty, and not NULL. */
    for (size_t i = 0; i < count; i++) {
        if (fields[i].type == JSON_FIELD_STRING) {
            memcpy((char *)out + fields[i].offset, &SLICE_EMPTY, sizeof(struct slice));
        }
    }
    /* In a file, every field may also be spelled in snake_case ("service_id"). */
    const bool decoded = origin == AGENT_ORIGIN_FILE
                             ? json_decode_file(json, "", fields, count, out, &cause)
                             : json_decode(json, "", fields, count, out, &cause);

    if (!decoded) {
        return agent_definition_decode_error(origin, &cause, err);
    }
    if (json_array_size(out->script_args) > 0) {
        out->args = out->script_args;
    }
    return AGENT_OK;
}

int agent_definition_read_service(const json_t *json, enum agent_origin origin,
                                  struct agent_service_definition *out, struct errmsg *err)
{
    struct errmsg cause;
    const enum agent_origin check_origin =
        origin == AGENT_ORIGIN_FILE ? AGENT_ORIGIN_FILE : AGENT_ORIGIN_API_SERVICE_CHECK;
    struct agent_check_definition check;
    int rc = AGENT_OK;
    const struct fields_json_request request = {
        .schema = &catalog_service_schema,
        .members = service_fields,
        .member_count = ARRAY_COUNT(service_fields),
        .rename_from = "Service",
        .rename_to = "Name",
        .from_file = origin == AGENT_ORIGIN_FILE,
    };

    *out = (struct agent_service_definition){0};
    if (!fields_json_decode(&request, json, "", &out->common.fields, &cause) ||
        !service_json_check(&out->common, &cause)) {
        return agent_definition_decode_error(origin, &cause, err);
    }
    for (size_t i = 0; rc == AGENT_OK && agent_definition_check_at(out, i) != NULL; i++) {
        rc = agent_definition_read_check(agent_definition_check_at(out, i), check_origin, &check,
                                         err);
    }

    if (!json_sets_a_member(out->check)) {
        out->check = NULL; /* As in Consul, an empty Check means none, unlike an item of Checks. */
    }
    return rc;
}

const json_t *agent_definition_check_at(const struct agent_service_definition *service,
                                        size_t position)
{
    if (service->check == NULL) {
        return json_array_get(service->checks, position);
    }
    return position == 0 ? service->check : json_array_get(service->checks, position - 1);
}

bool agent_status_valid(struct slice status)
{
    return slice_equal(status, SLICE_LITERAL("passing")) ||
           slice_equal(status, SLICE_LITERAL("warning")) ||
           slice_equal(status, SLICE_LITERAL("critical"));
}

const char *agent_check_type_text(enum agent_check_type type)
{
    static const char *const texts[] = {
        [AGENT_CHECK_NONE] = "",         [AGENT_CHECK_TTL] = "ttl",
        [AGENT_CHECK_HTTP] = "http",     [AGENT_CHECK_TCP] = "tcp",
        [AGENT_CHECK_UDP] = "udp",       [AGENT_CHECK_GRPC] = "grpc",
        [AGENT_CHECK_H2PING] = "h2ping", [AGENT_CHECK_SCRIPT] = "script",
        [AGENT_CHECK_ALIAS] = "alias",   [AGENT_CHECK_MAINTENANCE] = "maintenance",
    };

    return texts[type];
}

bool agent_check_type_repeats(enum agent_check_type type)
{
    return type != AGENT_CHECK_NONE && type != AGENT_CHECK_TTL && type != AGENT_CHECK_ALIAS &&
           type != AGENT_CHECK_MAINTENANCE;
}

int agent_definition_check_type(const struct agent_check_definition *check,
                                enum agent_check_type *out, struct errmsg *err)
{
    const bool script = json_array_size(check->args) > 0;
    const bool alias = check->alias_node.size > 0 || check->alias_service.size > 0;
    const bool probed = script || check->http.size > 0 || check->tcp.size > 0 ||
                        check->grpc.size > 0 || check->udp.size > 0 || check->h2ping.size > 0 ||
                        check->os_service.size > 0;
    const char *problem = NULL;

    if (check->interval_ns > 0 && check->ttl_ns > 0) {
        problem = "Interval and TTL cannot both be specified";
    } else if (probed && check->interval_ns <= 0) {
        problem = "Interval must be > 0 for Script, HTTP, or TCP checks";
    } else if (probed && alias) {
        problem = "Interval cannot be set for Alias checks";
    } else if (alias && check->ttl_ns > 0) {
        problem = "TTL must be not be set for Alias checks";
    } else if (!probed && !alias && check->ttl_ns <= 0) {
        problem = "TTL must be > 0 for TTL checks";
    } else if (check->output_bytes_max < 0) {
        problem = "MaxOutputMaxSize must be positive";
    } else if (json_array_size(check->args) > SCRIPT_ARGS_MAX) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid check: Args has %zu elements (limit: %d)",
                          json_array_size(check->args), SCRIPT_ARGS_MAX);
    }
    if (problem == NULL && check->name.size + check->notes.size > VALIDATE_RECORD_BYTES_MAX / 2) {
        problem = "Name and Notes are too large (limit: 256 KiB)";
    }
    /* A check with this id would overwrite the result of failure detection. */
    if (problem == NULL && slice_equal_nocase(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) {
        problem = AGENT_SERF_CHECK_RESERVED;
    }
    if (problem != NULL) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid check: %s", problem);
    }
    *out = check->ttl_ns > 0        ? AGENT_CHECK_TTL
           : check->http.size > 0   ? AGENT_CHECK_HTTP
           : check->tcp.size > 0    ? AGENT_CHECK_TCP
           : check->udp.size > 0    ? AGENT_CHECK_UDP
           : check->grpc.size > 0   ? AGENT_CHECK_GRPC
           : alias                  ? AGENT_CHECK_ALIAS
           : script                 ? AGENT_CHECK_SCRIPT
           : check->h2ping.size > 0 ? AGENT_CHECK_H2PING
                                    : AGENT_CHECK_NONE;
    return AGENT_OK;
}

int agent_definition_refuse_kinds(const struct agent_check_definition *check,
                                  const struct agent_scripts *scripts, bool local,
                                  struct errmsg *err)
{
    if (check->docker.size > 0 || check->os_service.size > 0) {
        return errmsg_set(err, AGENT_EINTERNAL,
                          "%s checks are not part of Proconsul: use HTTP, TCP, UDP, gRPC, "
                          "H2PING, TTL, script or alias checks",
                          check->docker.size > 0 ? "Docker" : "Operating system service");
    }
    if (json_array_size(check->args) > 0 && !(local ? scripts->local : scripts->remote)) {
        return errmsg_set(err, AGENT_EINTERNAL, "%s",
                          local ? "Scripts are disabled on this agent; to enable, configure "
                                  "'enable_script_checks' or 'enable_local_script_checks' to true"
                                : "Scripts are disabled on this agent from remote calls; to "
                                  "enable, configure 'enable_script_checks' to true");
    }
    return AGENT_OK;
}

int agent_definition_check_request(const struct agent_check_definition *check, struct errmsg *err)
{
    struct errmsg cause;

    if (check->http.size == 0 ||
        probe_can_send(check->method, check->header, check->body, &cause)) {
        return AGENT_OK;
    }
    return errmsg_set(err, AGENT_EINVAL, "Invalid check: %.400s", cause.text);
}

static const char *agent_definition_weights_problem(const struct service_json *service)
{
    const struct service_json_weights weights = service_json_weights(service);

    if (weights.passing < 1) {
        return "Passing must be greater than 0";
    }
    if (weights.warning < 0) {
        return "Warning must be greater or equal than 0";
    }
    if (weights.passing > SERVICE_WEIGHT_MAX || weights.warning > SERVICE_WEIGHT_MAX) {
        return "DNS Weight must be between 0 and 65535";
    }
    return NULL;
}

/* Returns whether the service is a proxy or gateway, or requests a sidecar proxy. */
static bool agent_definition_is_mesh(const struct agent_service_definition *service)
{
    static const char *const kinds[] = {"connect-proxy",   "mesh-gateway", "terminating-gateway",
                                        "ingress-gateway", "api-gateway",  NULL};
    const struct slice kind = service->common.fields.record.service.kind;
    const char *name;
    json_t *value;

    if (slice_is_one_of(kind, kinds)) {
        return true;
    }
    /* Consul accepts both SidecarService and sidecar_service. */
    json_object_foreach(json_unconst(service->common.connect), name, value)
    {
        if (json_name_equal(name, "SidecarService") && !json_is_null(value)) {
            return true;
        }
    }
    return false;
}

static bool agent_definition_is_wildcard(struct slice address)
{
    return slice_equal(address, SLICE_LITERAL("0.0.0.0")) ||
           slice_equal(address, SLICE_LITERAL("::")) || slice_equal(address, SLICE_LITERAL("[::]"));
}

/* Applies the catalog's rules, so that the agent accepts nothing that it cannot sync. */
static int agent_definition_check_record(const struct agent_service_definition *service,
                                         struct errmsg *err)
{
    struct buffer encoded = {0};
    struct catalog_service record;
    int rc;

    agent_definition_encode_service(&encoded, service);
    if (encoded.failed || !catalog_service_decode(buffer_slice(&encoded), &record)) {
        rc = errmsg_set(err, AGENT_EINTERNAL, "out of memory");
    } else {
        rc = validate_service(&record, err) == 0 ? AGENT_OK : AGENT_EINVAL;
    }
    buffer_deinit(&encoded);
    return rc;
}

int agent_definition_check_service(const struct agent_service_definition *service,
                                   enum agent_origin origin, struct errmsg *err)
{
    const struct catalog_service *record = &service->common.fields.record.service;

    if (agent_definition_is_mesh(service)) {
        return errmsg_set(err, AGENT_EINVAL,
                          "Connect (service mesh) is not part of Proconsul: proxies, gateways and "
                          "sidecars cannot be registered");
    }
    if (record->name.size == 0) {
        return errmsg_set(err, AGENT_EINVAL, "Missing service name");
    }
    if (origin != AGENT_ORIGIN_FILE && agent_definition_is_wildcard(record->address)) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid service address");
    }
    const char *problem = agent_definition_weights_problem(&service->common);
    if (problem != NULL) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid Weights: %s", problem);
    }
    /* Consul accepts any number as a port and then returns an unusable port in DNS. Proconsul
     * rejects a port that is out of range. */
    if (!service_json_ports_in_range(&service->common)) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid service port: must be between 0 and %d",
                          SERVICE_PORT_MAX);
    }
    struct errmsg cause;
    if (!metadata_check(fields_json_list(&service->common.fields, "Meta"), &cause)) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid Service Meta: %s", cause.text);
    }
    return agent_definition_check_record(service, err);
}

json_t *agent_definition_copy_without(const json_t *json, const char *const *names)
{
    size_t count = 0;
    const char **keys = catalog_json_sorted_keys(json, &count);
    json_t *copy = count == json_object_size(json) ? json_object() : NULL;

    for (size_t i = 0; copy != NULL && i < count; i++) {
        const json_t *value = json_object_get(json, keys[i]);
        bool keep = true;

        for (const char *const *name = names; *name != NULL; name++) {
            keep = keep && !json_name_equal(keys[i], *name);
        }
        if (keep && json_object_set_new(copy, keys[i], json_deep_copy(value)) != 0) {
            json_decref(copy);
            copy = NULL;
        }
    }
    free(keys);
    return copy;
}

void agent_definition_encode_service(struct buffer *out,
                                     const struct agent_service_definition *service)
{
    struct catalog_service_buffers buffers = {0};
    struct service_json common = service->common;
    struct slice *address = &common.fields.record.service.address;

    /* A configuration file may give a wildcard address, which the catalog rejects. Such a service
     * is reachable at the node's address. */
    if (agent_definition_is_wildcard(*address)) {
        *address = SLICE_EMPTY;
    }
    const struct catalog_service record = service_json_record(&common, true, &buffers);

    catalog_service_encode(out, &record);
    out->failed |= buffers.fields.failed;
    catalog_service_buffers_deinit(&buffers);
}
