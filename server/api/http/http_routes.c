/* Routes a request to its endpoint. Before a handler runs, this file makes the same checks as
 * Consul, in the same order: printable path, clean path, known path, valid query, blocked prefix,
 * OPTIONS and allowed method. */

#include <assert.h>
#include <inttypes.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/base/url_path.h"

/* Maximum length of a route's path. The longest is that of the web UI, for which the configuration
 * allows 100 characters between two slashes. */
enum { ROUTE_PATH_BYTES = 102 };

/* Returns the slot in http->routes that holds the route with this path, or the empty slot where it
 * belongs. */
static size_t route_slot(const struct http_server *http, struct slice path)
{
    size_t at = 0;

    for (size_t i = 0; i < path.size; i++) {
        at = at * 31 + (uint8_t)path.data[i];
    }
    at %= HTTP_ROUTE_SLOTS;
    while (http->routes[at] != NULL &&
           !slice_equal(path, slice_from_text(http->routes[at]->path))) {
        /* Linear probing ends, because at least half of the slots are always empty. */
        at = (at + 1) % HTTP_ROUTE_SLOTS;
    }
    return at;
}

void http_routes_set(struct http_server *http, const struct http_route *const *tables)
{
    size_t count = 0;

    http->options.routes = tables;
    memset(http->routes, 0, sizeof(http->routes));
    for (; *tables != NULL; tables++) {
        for (const struct http_route *route = *tables; route->path != NULL; route++, count++) {
            const size_t at = route_slot(http, slice_from_text(route->path));

            assert(count < HTTP_ROUTE_SLOTS / 2);
            assert(strlen(route->path) <= ROUTE_PATH_BYTES);
            http->routes[at] = http->routes[at] != NULL ? http->routes[at] : route;
        }
    }
}

/* Returns the route with exactly this path, or else the longest prefix route that matches, or
 * NULL. */
const struct http_route *http_route_find(const struct http_server *http, struct slice path)
{
    const struct http_route *const first = http->options.routes[0];
    const struct http_route *route = NULL;

    if (slice_starts_with(path, slice_from_text(first->path))) {
        /* Shortcut for the busiest route, which is listed first. No other route starts with its
         * path, so no longer match is possible. */
        return first;
    }
    for (size_t size = path.size < ROUTE_PATH_BYTES ? path.size : ROUTE_PATH_BYTES;
         size > 0 && route == NULL; size--) {
        if (size == path.size || path.data[size - 1] == '/') {
            route = http->routes[route_slot(http, slice_from(path.data, size))];
        }
    }
    return route;
}

static void redirect_to(struct http_request *request, struct slice path)
{
    const struct slice url = request->conn->url;
    const char *query = memchr(url.data, '?', url.size);
    struct buffer location = {0};

    http_path_escape(&location, path);
    if (query != NULL && query + 1 < url.data + url.size) {
        buffer_append(&location, query, url.size - (size_t)(query - url.data));
    }
    http_reply_redirect(request, buffer_slice(&location));
    buffer_deinit(&location);
}

static bool path_is_clean(struct slice path)
{
    if (path.size == 0 || path.data[0] != '/') {
        return false;
    }
    for (size_t i = 0; i + 1 < path.size; i++) {
        /* A path with "//" or "/." may need cleaning. Returning false makes the caller run
         * url_path_clean to find out. */
        if (path.data[i] == '/' && (path.data[i + 1] == '/' || path.data[i + 1] == '.')) {
            return false;
        }
    }
    return true;
}

/* Returns true if there is no route for `path`, but there is one for `path` plus a trailing slash.
 * Go redirects such a request even if a route with a shorter prefix matches `path`. */
static bool route_lacks_slash(const struct http_server *http, struct slice path)
{
    char slashed[ROUTE_PATH_BYTES];

    if (path.size == 0 || path.size >= sizeof(slashed) ||
        http->routes[route_slot(http, path)] != NULL) {
        return false;
    }
    memcpy(slashed, path.data, path.size);
    slashed[path.size] = '/';
    return http->routes[route_slot(http, slice_from(slashed, path.size + 1))] != NULL;
}

/* Finds out whether the request path, taken literally with any "//" or dot segments, names an
 * object that exists. Such a path is served instead of being redirected to its cleaned form.
 * Returns false if it has responded with an error. */
static bool path_look_up(struct http_request *request, bool *exists)
{
    struct http_server *http = request->conn->http;
    const struct http_route *route = http_route_find(http, request->path);

    *exists = false;
    if (route == NULL || route->exists == NULL) {
        return true;
    }
    const size_t size = strlen(route->path);
    const struct slice name = slice_from(request->path.data + size, request->path.size - size);
    struct store_txn *txn = http->options.store != NULL ? http_read_txn(http) : NULL;

    *exists = route->exists(request, txn, route->resource, name);

    if (txn != NULL && !http_check_store(request, store_read_reset(txn))) {
        return false;
    }
    return http_check_token(request);
}

/* Refuses a path with an unprintable character, as Consul does, and then returns false. A request's
 * body can create an object with such a name, so that object's own path is served. */
static bool route_check_printable(struct http_request *request)
{
    bool exists;

    if (request->conn->http->options.unprintable || http_is_call(request) ||
        http_path_printable(request->path)) {
        return true;
    }
    if (!path_look_up(request, &exists)) {
        return false;
    }
    if (!exists) {
        http_reply_empty(request, 400);
    }
    return exists;
}

/* Redirects a request whose path is not clean. Returns true if it has responded. */
static bool route_redirect(struct http_request *request)
{
    struct buffer clean = {0};
    bool redirected = false;
    bool exists;

    if (http_is_call(request) || path_is_clean(request->path)) {
        return false;
    }
    if (!path_look_up(request, &exists)) {
        return true;
    }
    if (exists) {
        return false;
    }
    url_path_clean(&clean, request->path);
    if (!slice_equal(buffer_slice(&clean), request->path)) {
        if (route_lacks_slash(request->conn->http, buffer_slice(&clean))) {
            buffer_append_char(&clean, '/');
        }
        redirect_to(request, buffer_slice(&clean));
        redirected = true;
    }
    buffer_deinit(&clean);
    return redirected;
}

/* Redirects a path such as "/v1/kv" to "/v1/kv/", and returns true if it did. `route` is the route
 * that matched the path. */
static bool route_redirect_slash(struct http_request *request, const struct http_route *route)
{
    struct buffer path = {0};

    const struct http_server *http = request->conn->http;

    /* Skip the lookup if the request matched the first route of the first table. No other route
     * starts with that route's path, so adding a slash cannot lead to another one. */
    if (route == http->options.routes[0] || !route_lacks_slash(http, request->path)) {
        return false;
    }
    buffer_append_slice(&path, request->path);
    buffer_append_char(&path, '/');
    redirect_to(request, buffer_slice(&path));
    buffer_deinit(&path);
    return true;
}

/* --- parameters that select data which Proconsul does not have --- */

enum { SELECT_NAMESPACE = 1 << 0, SELECT_PARTITION = 1 << 1, SELECT_PEER = 1 << 2 };

/* Returns the kinds of data that Consul lets a request to this path select. */
static unsigned path_selections(struct slice path)
{
    enum { TENANT = SELECT_NAMESPACE | SELECT_PARTITION };
    /* The first match applies. */
    static const struct {
        const char *prefix;
        unsigned selections;
    } paths[] = {
        {"/v1/kv/", TENANT},
        {"/v1/session/", TENANT},
        {"/v1/catalog/datacenters", 0},
        {"/v1/catalog/nodes", SELECT_PARTITION | SELECT_PEER},
        {"/v1/catalog/", TENANT | SELECT_PEER},
        {"/v1/health/", TENANT | SELECT_PEER},
        {"/v1/acl/", TENANT},
        {"/v1/agent/service", TENANT},
        {"/v1/agent/check", TENANT},
        {"/v1/agent/health/", TENANT},
        {"/v1/agent/members", SELECT_PARTITION},
        {"/v1/agent/join/", SELECT_PARTITION},
        {"/v1/agent/force-leave/", SELECT_PARTITION},
        {"/v1/coordinate/", SELECT_PARTITION},
    };

    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
        if (slice_starts_with(path, slice_from_text(paths[i].prefix))) {
            return paths[i].selections;
        }
    }
    return 0;
}

/* Responds with 400 and returns false if the request selects a peer, a sameness group, or a
 * namespace or partition other than the default. Ignoring the selection would read or write the
 * wrong data. */
static bool route_check_selection(struct http_request *request)
{
    static const char namespaces[] = "Namespaces are a Consul Enterprise feature";
    static const char partitions[] = "Partitions are a Consul Enterprise feature";
    static const char groups[] = "Sameness groups are a Consul Enterprise feature";
    static const struct {
        const char *name;
        unsigned selection;
        bool header;
        const char *reason;
    } selectors[] = {
        {"ns", SELECT_NAMESPACE, false, namespaces},
        {"namespace", SELECT_NAMESPACE, false, namespaces},
        {"X-Consul-Namespace", SELECT_NAMESPACE, true, namespaces},
        {"partition", SELECT_PARTITION, false, partitions},
        {"ap", SELECT_PARTITION, false, partitions},
        {"X-Consul-Partition", SELECT_PARTITION, true, partitions},
        {"peer", SELECT_PEER, false, "Cluster peering is not supported by Proconsul"},
        {"sameness-group", SELECT_PEER, false, groups},
        {"sg", SELECT_PEER, false, groups},
    };
    const unsigned selections = path_selections(request->path);

    for (size_t i = 0; i < ARRAY_COUNT(selectors); i++) {
        const bool header = selectors[i].header;

        if ((selections & selectors[i].selection) == 0 ||
            (header && !request->private->has_tenant_header)) {
            continue;
        }
        const struct slice value = header ? http_header(request, selectors[i].name)
                                          : http_param_value(request, selectors[i].name);

        if (value.size > 0 && (selectors[i].selection == SELECT_PEER ||
                               !slice_equal(value, SLICE_LITERAL("default")))) {
            http_reply_error(request, 400, "Bad request: Invalid %s: \"%s\" - %s",
                             header ? "header" : "query parameter", selectors[i].name,
                             selectors[i].reason);
            return false;
        }
    }
    return true;
}

static bool route_is_blocked(const struct http_request *request)
{
    const struct http_options *options = &request->conn->http->options;

    for (size_t i = 0; i < options->blocked_count && !http_is_call(request); i++) {
        if (slice_starts_with(request->path, slice_from_text(options->blocked_prefixes[i]))) {
            return true;
        }
    }
    return false;
}

/* The server port has no agent-local
 * endpoints, and only an agent's own requests reach the endpoints for agents. The decision depends
 * on the route, so the spelling of the path does not matter. */
bool http_route_is_hidden(const struct http_request *request, const struct http_route *route)
{
    const bool from_agent = request->conn->agent != NULL;

    if (route != NULL && route->agents_only) {
        return !from_agent || http_header(request, HTTP_RELAYED_HEADER).size > 0 ||
               (route->ignores_dc && http_is_remote(request));
    }
    return from_agent && http_is_local(request->path);
}

bool http_route_check(struct http_request *request)
{
    if (!http_remote_identify(request) || !http_browser_check(request)) {
        return false;
    }
    if (request->method == HTTP_METHOD_OPTIONS && slice_equal(request->path, SLICE_LITERAL("*"))) {
        /* "OPTIONS *" only tests whether the server is reachable. */
        http_reply_empty(request, 200);
        return false;
    }
    /* This agent forwards the request. It applies only its own access restrictions and rate limits,
     * and the server that receives it does the remaining checks. */
    if (http_relay_takes(request)) {
        if (route_is_blocked(request)) {
            http_reply_text(request, 403,
                            SLICE_LITERAL("Endpoint is blocked by agent configuration"));
            return false;
        }
        return http_acl_check(request) && http_limit_check(request);
    }
    http_acl_identify(request);
    if (!route_check_printable(request) || route_redirect(request)) {
        return false;
    }
    if (slice_equal(request->path, SLICE_LITERAL("/"))) {
        const char *home = request->conn->http->options.home;

        if (home != NULL) {
            redirect_to(request, slice_from_text(home));
        } else {
            http_reply_text(request, 200, SLICE_LITERAL("Consul Agent"));
        }
        return false;
    }
    const struct http_route *route = http_route_find(request->conn->http, request->path);

    if (http_route_is_hidden(request, route)) {
        http_reply_empty(request, 404);
        return false;
    }
    if (route_redirect_slash(request, route)) {
        return false;
    }
    if (route != NULL && request->private->bad_query) {
        request->private->known = true;
        http_reply_empty(request, 500);
        return false;
    }
    if (route_is_blocked(request)) {
        request->private->known = true;
        http_reply_text(request, 403, SLICE_LITERAL("Endpoint is blocked by agent configuration"));
        return false;
    }
    if (route == NULL) {
        http_reply_empty(request, 404);
        return false;
    }
    request->private->known = true;
    request->private->route = route;
    if (request->method == HTTP_METHOD_OPTIONS) {
        http_add_header(request, "Allow", route->allow);
        http_reply_empty(request, 200);
        return false;
    }
    if ((route->methods & (unsigned)request->method) == 0) {
        http_add_header(request, "Allow", route->allow);
        http_reply_error(request, 405, "method %s not allowed", request->conn->method);
        return false;
    }
    const size_t size = strlen(route->path);

    assert(size <= request->path.size);
    request->rest = (struct slice){request->path.data + size, request->path.size - size};
    /* Start the latency metric here, so that requests which the checks below reject are measured
     * too, as in Consul. */
    http_timing_begin(request);
    if (!http_acl_check(request) || !http_limit_check(request)) {
        return false;
    }
    /* The token may be new, so it takes the same steps as before any other denial. They end with a
     * response, or in http_conn_authenticated. */
    if (http_acl_must_authenticate(request)) {
        request->private->authenticating = true;
        http_classify_caller(request->conn, false);
        http_route_dispatch(request);
        return false;
    }
    return http_route_check_params(request);
}

bool http_is_repeatable(const struct http_request *request)
{
    return (request->method & (HTTP_METHOD_GET | HTTP_METHOD_HEAD | HTTP_METHOD_OPTIONS)) != 0 ||
           (request->method == HTTP_METHOD_PUT &&
            slice_starts_with(request->path, SLICE_LITERAL("/v1/session/renew/")));
}

bool http_route_check_params(struct http_request *request)
{
    const struct http_route *route = request->private->route;

    return route_check_selection(request) && (route->check == NULL || route->check(request));
}

void http_route_dispatch(struct http_request *request)
{
    struct http_conn *conn = request->conn;
    const struct http_options *options = &conn->http->options;

    assert(request->private->phase == HTTP_PHASE_HANDLER);
    http_conn_enter(conn);
    http_timing_begin(request);
    if (http_sequence_begin(request) &&
        (options->gate == NULL || options->gate(options->gate_context, request))) {
        http_relay_reroute(request);
        http_acl_dispatch(request);
    }
    http_conn_leave(conn);
}

uint64_t http_route_body_max(const struct http_request *request)
{
    const struct http_route *route = request->private->route;

    if (route->body_bytes_max != NULL) {
        return route->body_bytes_max(request);
    }
    return route->spooled ? HTTP_BODY_UNLIMITED : HTTP_BODY_BYTES_MAX;
}

bool http_archive_admit(struct http_request *request)
{
    struct http_conn *conn = request->conn;

    assert(conn->spool == NULL);
    if (!request->private->route->spooled) {
        return true;
    }
    if (!http_slot_admit(request, true)) {
        return false;
    }
    conn->spool = http_spool_new(conn);
    if (conn->spool == NULL) {
        http_reply_error(request, 500, "out of memory");
        return false;
    }
    conn->slot_ms = uv_now(conn->http->loop);
    return true;
}

void http_archive_release(struct http_conn *conn)
{
    http_spool_free(conn->spool);
    conn->spool = NULL;
}

void http_reply_too_large(struct http_request *request, uint64_t bytes)
{
    const uint64_t limit = http_route_body_max(request);
    const char *option = request->private->route->body_option;

    http_reply_error(
        request, 413,
        "Request body(%" PRIu64 " bytes) too large, max size: %" PRIu64 " bytes.%s%s%s", bytes,
        limit, option == NULL ? "" : " See https://www.consul.io/docs/agent/options.html#",
        option == NULL ? "" : option, option == NULL ? "" : ".");
}
