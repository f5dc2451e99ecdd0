/* Resolves the addresses of Patroni's members, and shares the requests to them.
 *
 * Each IP address and port is asked at most once per interval, which is 55 ms for each agent of
 * the site, and at least 1 s. With synchronized clocks, a member thus gets at most 20 requests a
 * second. Each service with other TLS settings for that port can add as many. A loopback address
 * is asked only for the agent's own node, or if the agent advertises one.
 *
 * A member has at most one open request. A connection must be accepted within 2 s, and a
 * response that takes longer is ignored. An accepted request stays open for 10 s nevertheless,
 * because Patroni also executes a request that its client has abandoned. A member that loses it
 * does not count as reachable until then. After a request without a timely response, the agent
 * pauses for 0.5 s, and doubles that up to 8 s. A watched member's pause ends 2.5 s after the
 * start of its last request, which keeps the guarantee of 4 s. A refused connection causes no
 * pause, so that a former primary is noticed as soon as it restarts as a replica. */

#include "server/agent/doubt/doubt_poll.h"

#include <arpa/inet.h>
#include <stdlib.h>

#include "server/base/duration.h"
#include "server/net/address.h"
#include "server/net/check/probe.h"
#include "server/net/check/probe_url.h"

/* A request in progress. Each endpoint that waits for it checks the response for its own member. */
struct doubt_request {
    LIST_ENTRY(doubt_request) entry;
    struct doubt_poller *poller;
    const void *service; /* the service that has started it */
    struct probe *probe;
    size_t waiters;
    uint64_t started_ms;
    char ip[INET6_ADDRSTRLEN];
    uint16_t port;
    size_t tls_name_size;
    char tls_name[]; /* See endpoint_tls_name. */
};

/* Returns true if the instance at `position` in its service may add to `count` operations in
 * progress. A large service cannot use the half that is reserved for the first instances of all. */
static bool limit_allows(size_t count, size_t position)
{
    if (position < DOUBT_RESERVED_INSTANCES) {
        return count < DOUBT_REQUESTS_MAX;
    }
    return count < DOUBT_REQUESTS_MAX / 2;
}

/* --- addresses --- */

/* Records why the member cannot be asked, or why its response does not count. */
static void endpoint_fail(struct doubt_endpoint *endpoint, struct slice reason)
{
    (void)errmsg_set(&endpoint->failure, 0, "%.*s", (int)reason.size, reason.data);
    endpoint->failed_ms = uv_now(endpoint->poller->options->loop);
}

/* Sets the address to ask. `ip` has 4 or 16 bytes in network byte order. */
static void endpoint_set_ip(struct doubt_endpoint *endpoint, const uint8_t *ip, size_t size)
{
    static const uint8_t unspecified[sizeof(struct in6_addr)] = {0};
    static const uint8_t mapped[] = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff};
    int family = AF_INET6;

    /* An IPv4-mapped address is another spelling of an IPv4 address (RFC 4291, section 2.5.5.2). */
    if (size > sizeof(mapped) && memcmp(ip, mapped, sizeof(mapped)) == 0) {
        ip += sizeof(mapped);
        size -= sizeof(mapped);
    }
    if (size == sizeof(struct in_addr)) {
        family = AF_INET;
    }
    /* Linux connects the unspecified address to loopback. */
    const bool loopback = address_is_loopback(ip, size) || memcmp(ip, unspecified, size) == 0;

    if (loopback && !endpoint->target.allows_loopback) {
        endpoint->ip[0] = '\0';
        endpoint_fail(endpoint, SLICE_LITERAL("its api_url leads to a loopback address, which only "
                                              "the agent of its own node asks"));
        return;
    }
    (void)inet_ntop(family, ip, endpoint->ip, sizeof(endpoint->ip)); /* Every address fits. */
}

static void endpoint_on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct doubt_endpoint *endpoint = context;

    endpoint->lookup = NULL;
    endpoint->poller->lookup_count--;
    if (status != 0) {
        struct errmsg reason;

        /* The last address stays, because the outage may include the name servers. */
        (void)errmsg_set(&reason, 0, "cannot resolve %.*s: %s", (int)endpoint->target.host.size,
                         endpoint->target.host.data, resolve_strerror(status));
        endpoint_fail(endpoint, slice_from_text(reason.text));
        return;
    }
    const union resolve_address *address = &result->addresses[endpoint->unanswered % result->count];

    if (address->any.sa_family == AF_INET) {
        endpoint_set_ip(endpoint, (const uint8_t *)&address->v4.sin_addr, sizeof(struct in_addr));
    } else {
        endpoint_set_ip(endpoint, address->v6.sin6_addr.s6_addr, sizeof(struct in6_addr));
    }
}

void doubt_endpoint_resolve(struct doubt_endpoint *endpoint, size_t position)
{
    struct doubt_poller *poller = endpoint->poller;
    char host[PRIMARY_ADDRESS_BYTES_MAX + 1];

    if (endpoint->numeric || endpoint->lookup != NULL ||
        !limit_allows(poller->lookup_count, position) ||
        !slice_copy_text(endpoint->target.host, host, sizeof(host))) {
        return;
    }
    endpoint->lookup = resolve_start(poller->options->loop, host, endpoint->target.port,
                                     endpoint_on_resolved, endpoint);
    if (endpoint->lookup != NULL) {
        poller->lookup_count++;
    }
}

/* --- requests --- */

/* Returns the name that the member's certificate must have, or an empty slice without TLS. */
static struct slice endpoint_tls_name(const struct doubt_endpoint *endpoint)
{
    const struct doubt_target *target = &endpoint->target;

    if (!target->tls) {
        return SLICE_EMPTY;
    }
    return target->tls_server_name.size > 0 ? target->tls_server_name : target->host;
}

bool doubt_endpoint_is_overdue(const struct doubt_endpoint *endpoint)
{
    const uint64_t now_ms = uv_now(endpoint->poller->options->loop);

    return endpoint->request != NULL &&
           duration_since_ms(endpoint->request->started_ms, now_ms) > DOUBT_TIMEOUT_MS;
}

/* Begins the pause after a request that has had no response in time. */
static void endpoint_back_off(struct doubt_endpoint *endpoint)
{
    if (endpoint->pause_ms == 0) {
        endpoint->pause_ms = DOUBT_PAUSE_MS_MIN;
    } else if (endpoint->pause_ms < DOUBT_PAUSE_MS_MAX) {
        endpoint->pause_ms *= 2;
    }
    endpoint->resume_ms = uv_now(endpoint->poller->options->loop) + endpoint->pause_ms;
}

static void endpoint_take_response(struct doubt_endpoint *endpoint, enum probe_status status,
                                   struct slice output)
{
    const struct slice body = probe_output_body(output);
    const struct doubt_request *request = endpoint->request;
    const bool overdue = doubt_endpoint_is_overdue(endpoint);
    struct errmsg reason;

    endpoint->request = NULL;
    if (body.size == 0) {
        endpoint->unanswered++;
        endpoint_fail(endpoint, output);
        /* A refusal costs Patroni nothing, and a former primary may be restarting as a replica. */
        if (!slice_take_suffix(&output, SLICE_LITERAL("connection refused"))) {
            endpoint_back_off(endpoint);
        }
        return;
    }
    /* The member may have been demoted since it wrote a late response. */
    if (overdue) {
        endpoint_back_off(endpoint);
        endpoint_fail(endpoint, SLICE_LITERAL("it has responded too late"));
        return;
    }
    endpoint->pause_ms = endpoint->resume_ms = 0;
    const enum patroni_match match =
        patroni_api_report(status == PROBE_PASSING, body, endpoint->target.leader_key,
                           endpoint->target.member, &endpoint->report);

    if (match != PATRONI_MATCH_UNKNOWN) {
        endpoint->requested_ms = request->started_ms;
        endpoint->received_ms = uv_now(endpoint->poller->options->loop);
        endpoint->isolation_ms =
            patroni_isolation_ms(body, probe_response_header(request->probe, "Date"));
    }
    if (match == PATRONI_MATCH_SAME) {
        endpoint->failure.text[0] = '\0';
    } else {
        (void)errmsg_set(&reason, 0, "the response from port %u of %s is not that member's",
                         request->port, request->ip);
        endpoint_fail(endpoint, slice_from_text(reason.text));
    }
}

static void request_free(struct doubt_request *request)
{
    LIST_REMOVE(request, entry);
    request->poller->request_count--;
    free(request);
}

static void request_on_response(void *context, enum probe_status status, struct slice output)
{
    struct doubt_request *request = context;
    struct doubt_endpoint *endpoint;

    LIST_FOREACH(endpoint, &request->poller->endpoints, entry)
    {
        if (endpoint->request == request) {
            endpoint_take_response(endpoint, status, output);
        }
    }
    request_free(request);
}

/* Starts the probe of `request`. Returns NULL if memory runs out. */
static struct probe *request_send(struct doubt_request *request)
{
    const struct doubt_options *options = request->poller->options;
    struct probe_spec spec = {.timeout_ms = DOUBT_OPEN_MS,
                              .connect_timeout_ms = DOUBT_TIMEOUT_MS,
                              .output_bytes_max = PROBE_OUTPUT_BYTES_MAX,
                              .disable_redirects = true,
                              .tls_server_name =
                                  slice_from(request->tls_name, request->tls_name_size)};
    const bool tls = request->tls_name_size > 0;
    char url[PROBE_HOST_URL_BYTES];

    if (tls) {
        spec.tls = options->tls(options->context);
    }
    /* /leader is /primary in an ordinary cluster, and /standby-leader in a standby cluster. */
    probe_url_of_host(url, tls, request->ip, request->port, "/leader");
    spec.http = slice_from_text(url);
    return probe_start(options->loop, &spec, request_on_response, request);
}

/* Returns a new request without waiters, or NULL if memory runs out. */
static struct doubt_request *request_start(const struct doubt_endpoint *endpoint,
                                           const void *service)
{
    struct doubt_poller *poller = endpoint->poller;
    const struct slice tls_name = endpoint_tls_name(endpoint);
    struct doubt_request *request = calloc(1, sizeof(*request) + tls_name.size);

    if (request == NULL) {
        return NULL;
    }
    request->poller = poller;
    request->service = service;
    request->started_ms = uv_now(poller->options->loop);
    request->port = endpoint->target.port;
    memcpy(request->ip, endpoint->ip, sizeof(request->ip));
    request->tls_name_size = tls_name.size;
    slice_copy(tls_name, request->tls_name);
    request->probe = request_send(request);
    if (request->probe == NULL) {
        free(request);
        return NULL;
    }
    LIST_INSERT_HEAD(&poller->requests, request, entry);
    poller->request_count++;
    metrics_count(poller->options->metrics, METRIC_PRIMARY_POLLS, 1);
    return request;
}

/* Returns the request that the endpoint may wait for, which is started if necessary, or NULL. */
static struct doubt_request *request_obtain(const struct doubt_endpoint *endpoint,
                                            const void *service, size_t position)
{
    struct doubt_request *request;
    bool service_has_asked = false;

    LIST_FOREACH(request, &endpoint->poller->requests, entry)
    {
        if (request->port != endpoint->target.port || strcmp(request->ip, endpoint->ip) != 0) {
            continue;
        }
        /* A request with the wrong TLS settings fails, so it must not replace another cluster's. */
        if (slice_equal_nocase(slice_from(request->tls_name, request->tls_name_size),
                               endpoint_tls_name(endpoint))) {
            return request;
        }
        service_has_asked |= request->service == service;
    }
    if (service_has_asked || !limit_allows(endpoint->poller->request_count, position)) {
        return NULL;
    }
    return request_start(endpoint, service);
}

void doubt_endpoint_poll(struct doubt_endpoint *endpoint, bool watched, const void *service,
                         size_t position)
{
    const uint64_t now_ms = uv_now(endpoint->poller->options->loop);
    const bool urgent =
        watched && duration_since_ms(endpoint->sent_ms, now_ms) >= DOUBT_WATCHED_RETRY_MS;

    if (endpoint->request != NULL || endpoint->ip[0] == '\0') {
        return;
    }
    if (now_ms < endpoint->resume_ms && !urgent) {
        return;
    }
    endpoint->request = request_obtain(endpoint, service, position);
    if (endpoint->request != NULL) {
        endpoint->request->waiters++;
        endpoint->sent_ms = now_ms;
    }
}

/* --- life cycle --- */

static bool target_equal(const struct doubt_target *a, const struct doubt_target *b)
{
    return a->port == b->port && a->tls == b->tls && a->allows_loopback == b->allows_loopback &&
           slice_equal(a->host, b->host) && slice_equal(a->member, b->member) &&
           slice_equal(a->leader_key, b->leader_key) &&
           slice_equal(a->tls_server_name, b->tls_server_name);
}

static struct doubt_endpoint *endpoint_new(struct doubt_poller *poller,
                                           const struct doubt_target *target)
{
    struct doubt_endpoint *endpoint =
        calloc(1, sizeof(*endpoint) + target->host.size + target->leader_key.size +
                      target->member.size + target->tls_server_name.size);

    if (endpoint == NULL) {
        return NULL;
    }
    char *to = endpoint->text;

    endpoint->poller = poller;
    endpoint->references = 1;
    endpoint->target = *target;
    endpoint->target.host = doubt_copy_to(&to, target->host);
    endpoint->target.leader_key = doubt_copy_to(&to, target->leader_key);
    endpoint->target.member = doubt_copy_to(&to, target->member);
    endpoint->target.tls_server_name = doubt_copy_to(&to, target->tls_server_name);
    uint8_t ip[sizeof(struct in6_addr)];
    const size_t ip_size = address_parse_ip(target->host, ip);

    endpoint->numeric = ip_size > 0;
    if (endpoint->numeric) {
        endpoint_set_ip(endpoint, ip, ip_size);
    }
    LIST_INSERT_HEAD(&poller->endpoints, endpoint, entry);
    if (target->tls) {
        /* The first call only starts to load the CAs. */
        (void)poller->options->tls(poller->options->context);
    }
    return endpoint;
}

struct doubt_endpoint *doubt_endpoint_obtain(struct doubt_poller *poller,
                                             const struct doubt_target *target,
                                             struct doubt_endpoint *likely)
{
    struct doubt_endpoint *endpoint;

    assert(target->host.size > 0);
    if (likely != NULL && target_equal(&likely->target, target)) {
        likely->references++;
        return likely;
    }
    LIST_FOREACH(endpoint, &poller->endpoints, entry)
    {
        if (target_equal(&endpoint->target, target)) {
            endpoint->references++;
            return endpoint;
        }
    }
    return endpoint_new(poller, target);
}

void doubt_endpoint_release(struct doubt_endpoint *endpoint)
{
    if (endpoint == NULL || --endpoint->references > 0) {
        return;
    }
    if (endpoint->request != NULL && --endpoint->request->waiters == 0) {
        probe_cancel(endpoint->request->probe);
        request_free(endpoint->request);
    }
    if (endpoint->lookup != NULL) {
        resolve_cancel(endpoint->lookup);
        endpoint->poller->lookup_count--;
    }
    LIST_REMOVE(endpoint, entry);
    free(endpoint);
}
