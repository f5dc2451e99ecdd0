/* Implements the endpoints with fixed responses: profiling and the other parts of Consul's API that
 * Proconsul does not support. */

#include "kv/util/macros.h"
#include "server/api/v1/v1.h"

/* Handles /debug/pprof/, where Consul serves Go profiles. Proconsul has none, so only "cmdline"
 * exists. It returns just the program name, because the arguments may contain secrets. */
static void misc_profile(struct http_request *request)
{
    if (!v1_acl_enabled(request)) {
        return;
    }
    if (!caller_may(&request->caller, RESOURCE_OPERATOR, SLICE_EMPTY, ACCESS_READ)) {
        http_reply_empty(request, 403);
    } else if (slice_equal(request->rest, SLICE_LITERAL("cmdline"))) {
        http_reply_text(request, 200, SLICE_LITERAL("proconsul"));
    } else {
        http_reply_text(request, 404, SLICE_LITERAL("Unknown profile\n"));
    }
}

/* --- Deliberately unsupported features --- */

static const struct {
    const char *path; /* a prefix of the request path */
    const char *feature;
} misc_missing[] = {
    {"/v1/connect/intentions", "Connect (intentions)"},
    {"/v1/connect/", "Connect"},
    {"/v1/config", "Connect (configuration entries)"},
    {"/v1/discovery-chain/", "Connect (discovery chains)"},
    {"/v1/catalog/gateway-services/", "Connect (gateways)"},
    {"/v1/exported-services", "Connect (exported services)"},
    {"/v1/imported-services", "Connect (imported services)"},
    {"/v1/peering", "Cluster peering"},
    {"/v1/internal/ui/", "The user interface of Consul"},
    {"/v1/internal/", "This internal endpoint"},
    {"/v1/operator/area", "WAN federation (network areas)"},
    {"/v1/operator/license", "Consul Enterprise's licence"},
    {"/v1/operator/segment", "Consul Enterprise's network segments"},
    {"/v1/namespace", "Consul Enterprise's namespaces"},
    {"/v1/partition", "Consul Enterprise's partitions"},
};

/* Responds with 501 and names the missing feature, because a 404 would suggest a mistyped path. */
static void misc_not_supported(struct http_request *request)
{
    const char *feature = "This endpoint";

    for (size_t i = 0; i < ARRAY_COUNT(misc_missing); i++) {
        if (slice_starts_with(request->path, slice_from_text(misc_missing[i].path))) {
            feature = misc_missing[i].feature;
            break;
        }
    }
    http_reply_error(request, 501,
                     "%s: not supported by Proconsul, see docs/reference/compatibility.md",
                     feature);
}

enum {
    GET = HTTP_METHOD_GET,
    PUT = HTTP_METHOD_PUT,
    POST = HTTP_METHOD_POST,
    ANY_ONE = HTTP_METHOD_GET | HTTP_METHOD_PUT | HTTP_METHOD_DELETE,
};

#define MISSING(path)                                                                              \
    {(path), GET | PUT | POST | HTTP_METHOD_DELETE, "OPTIONS,GET,PUT,POST,DELETE",                 \
     RESOURCE_OPERATOR, .handler = misc_not_supported}

const struct http_route v1_routes_misc[] = {
    {"/debug/pprof/", GET, "OPTIONS,GET", RESOURCE_OPERATOR, HTTP_AUTHZ_ALL,
     .handler = misc_profile},
    MISSING("/v1/connect/ca/configuration"),
    MISSING("/v1/connect/intentions"),
    MISSING("/v1/connect/intentions/"),
    MISSING("/v1/config"),
    MISSING("/v1/config/"),
    MISSING("/v1/discovery-chain/"),
    {"/v1/catalog/gateway-services/", ANY_ONE, "OPTIONS,GET,PUT,DELETE", RESOURCE_SERVICE,
     .handler = misc_not_supported},
    MISSING("/v1/exported-services"),
    MISSING("/v1/imported-services"),
    MISSING("/v1/peering"),
    MISSING("/v1/peering/"),
    MISSING("/v1/peerings"),
    MISSING("/v1/internal/ui/"),
    MISSING("/v1/internal/service-virtual-ip"),
    MISSING("/v1/operator/area"),
    MISSING("/v1/operator/area/"),
    MISSING("/v1/operator/license"),
    MISSING("/v1/operator/segment"),
    MISSING("/v1/namespaces"),
    MISSING("/v1/namespace"),
    MISSING("/v1/namespace/"),
    MISSING("/v1/partitions"),
    MISSING("/v1/partition"),
    MISSING("/v1/partition/"),
    {.path = NULL},
};
