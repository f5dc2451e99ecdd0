/* Protects the API from web pages. A browser sends requests for any site that its user visits, and
 * it can reach an agent that the site cannot. Without ACLs, or with a default token, such a request
 * would have the same permissions as the user's own. */

#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_internal.h"
#include "server/base/json.h"
#include "server/net/address.h"

/* Returns the host name of "host:port" without a final dot. Malformed text is returned as it is. */
static struct slice host_name(struct slice authority)
{
    struct slice host, port;

    if (!address_split(authority, &host, &port)) {
        return authority;
    }
    host.size -= host.size > 0 && host.data[host.size - 1] == '.';
    return host;
}

/* Returns whether `host` matches one of `patterns`. A leading '*' matches any text. */
static bool host_is_listed(const json_t *patterns, struct slice host)
{
    for (size_t i = 0; i < json_array_size(patterns); i++) {
        struct slice pattern = json_slice(json_array_get(patterns, i));
        struct slice end = host;

        if (slice_starts_with(pattern, SLICE_LITERAL("*")) && host.size >= pattern.size - 1) {
            pattern = slice_from(pattern.data + 1, pattern.size - 1);
            end = slice_from(host.data + host.size - pattern.size, pattern.size);
        }
        if (slice_equal_nocase(end, pattern)) {
            return true;
        }
    }
    return false;
}

/* Returns whether somebody could have registered this name in the public DNS. */
static bool host_is_domain(struct slice host)
{
    uint8_t ip[sizeof(struct in6_addr)];

    return host.size > 0 && memchr(host.data, '.', host.size) != NULL &&
           address_parse_ip(host, ip) == 0;
}

static bool client_is_on_loopback(const struct http_conn *conn)
{
    static const struct cidr_list loopback = {
        .count = 2,
        .cidrs = {{.ip = {127}, .ip_size = 4, .bits = 8},
                  {.ip = {[15] = 1}, .ip_size = 16, .bits = 128}}};
    struct sockaddr_storage from;

    /* A browser cannot reach a Unix socket, and its clients send the socket's path as Host. */
    return !stream_is_unix(&conn->stream) &&
           (stream_peer(&conn->stream, &from) != 0 || cidr_list_admits(&loopback, &from));
}

/* Detects DNS rebinding: a site points its own name at a loopback address, and the browser then
 * treats the API as a part of that site. With TLS, the browser rejects the certificate instead. */
static bool request_is_rebound(const struct http_request *request)
{
    const struct http_conn *conn = request->conn;
    const struct http_hosts *hosts = &conn->http->options.hosts;
    const struct slice host = host_name(http_header(request, "Host"));

    return conn->stream.tls == NULL && !conn->is_h2 && host_is_domain(host) &&
           !host_is_listed(hosts->own, host) && !host_is_listed(hosts->allowed, host) &&
           client_is_on_loopback(conn);
}

/* Returns whether the configuration sends this origin as Access-Control-Allow-Origin. */
static bool origin_is_invited(const struct http_options *options, struct slice origin)
{
    return slice_equal_nocase(
        origin, json_slice(json_find(options->response_headers, "Access-Control-Allow-Origin")));
}

/* Returns whether a browser sent the request for a page of another origin. The rule is that of Go's
 * http.CrossOriginProtection. Browsers omit Sec-Fetch-Site on unencrypted connections to other
 * machines, but they send Origin with every write. Other clients send neither. */
static bool request_is_cross_origin(const struct http_request *request)
{
    const struct http_options *options = &request->conn->http->options;
    const struct slice site = http_header(request, "Sec-Fetch-Site");
    const struct slice origin = http_header(request, "Origin");

    if (slice_equal(site, SLICE_LITERAL("same-origin")) ||
        slice_equal(site, SLICE_LITERAL("none"))) {
        return false;
    }
    if (origin.size == 0) {
        return site.size > 0;
    }
    const char *mark = memmem(origin.data, origin.size, "://", 3);

    if (mark == NULL) {
        return true; /* A sandboxed frame or a local file has the origin "null". */
    }
    const struct slice authority =
        slice_from(mark + 3, origin.size - (size_t)(mark + 3 - origin.data));

    return !host_is_listed(options->hosts.allowed, host_name(authority)) &&
           !origin_is_invited(options, origin) &&
           (site.size > 0 || !slice_equal_nocase(authority, http_header(request, "Host")));
}

bool http_browser_check(struct http_request *request)
{
    const bool writes =
        (request->method & (HTTP_METHOD_GET | HTTP_METHOD_HEAD | HTTP_METHOD_OPTIONS)) == 0;

    if (request->conn->agent != NULL) {
        return true; /* The agent that forwarded the request has checked it. */
    }
    if (request_is_rebound(request)) {
        http_reply_text(
            request, 403,
            SLICE_LITERAL("The Host header is not a name of this agent; add the name to "
                          "http_config.allowed_hosts"));
        return false;
    }
    if (writes && request_is_cross_origin(request)) {
        http_reply_text(request, 403,
                        SLICE_LITERAL("A browser sent this write for another site; to trust the "
                                      "site, add its name to http_config.allowed_hosts"));
        return false;
    }
    return true;
}
