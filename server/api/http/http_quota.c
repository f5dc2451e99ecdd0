/* Limits the request rates, and the connections of each client address. The latter is so that one
 * program's blocking queries cannot lock out the other programs on its host, such as Patroni.
 *
 * A new connection counts in the general quota, whose size is limits.http_max_conns_per_client. Its
 * first blocking query moves it to the larger watch quota. It stays there, because such a client
 * sends its next blocking query as soon as the previous one returns. Each HTTP/2 stream counts like
 * a connection, and starts in the watch quota. If that is full, it may use half of the general
 * quota. Large request bodies always need a slot in the general quota, which therefore still limits
 * the memory for them.
 *
 * A request for another datacenter waits for seconds when the link fails, so it counts as a
 * blocking query.
 *
 * If Patroni finds no slot, it uses a small quota of its own. Any client can pose as Patroni, but
 * can fill only that quota by doing so.
 *
 * With ACLs, a connection that has a token takes the slot of another one if its quota is full.
 * It displaces a connection without a token, or else one that is waiting for its client, but
 * never one that has written a key or renewed a session. All of 127.0.0.0/8 then counts as one
 * address.
 *
 * A blocking query that would use the last file descriptors is refused like one above the watch
 * quota. Blocking queries for keys may then still use half of the general quota. */

#include <math.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>

#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/base/log.h"

enum {
    /* A client address may have this many times limits.http_max_conns_per_client connections for
     * blocking queries. */
    HTTP_WATCH_QUOTA_FACTOR = 10,
    /* A connection above the per-address limit waits this long for a slot before it is refused.
     * The connections ahead of it may turn out to carry blocking queries. */
    HTTP_QUEUED_MS = 500,
    /* Maximum number of file descriptors that HTTP clients must leave free for other uses. If the
     * open file limit is below 4096, a quarter of it is reserved. */
    HTTP_DESCRIPTORS_RESERVED_MAX = 1024,
    /* Maximum number of channels to the server that a client agent keeps free of blocking queries.
     */
    HTTP_CHANNELS_RESERVED = 1024,
    /* The search for a token or for Patroni's name covers this much of a queued connection's
       request. */
    HTTP_PEEK_BYTES = 2048,
};

/* Returns true if the connection got a file descriptor in one of the highest `reserves` reserves.
 * The first is for the Raft log, other servers and DNS, and the second for requests that do not
 * block. The kernel always allocates the lowest free descriptor number, so a high number means that
 * few descriptors are left. */
static bool quota_takes_reserve(const struct http_conn *conn, unsigned reserves)
{
    const int fd = stream_descriptor(&conn->stream);
    struct rlimit limit;

    if (fd < 0 || getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY) {
        return false;
    }
    const rlim_t reserved = min_u64(limit.rlim_cur / 4, HTTP_DESCRIPTORS_RESERVED_MAX);

    return (rlim_t)fd >= limit.rlim_cur - reserves * reserved;
}

/* Returns the size of a client's general quota. */
static uint64_t quota_limit(const struct http_server *http)
{
    const uint32_t limit = http->options.limits.client_conns_max;

    return limit == 0 ? UINT32_MAX : limit;
}

static bool quota_has_capacity(const struct http_conn *conn, enum http_quota quota)
{
    const struct http_server *http = conn->http;
    const unsigned used = conn->client->quotas[quota];

    if (quota == HTTP_QUOTA_GENERAL) {
        return used < quota_limit(http);
    }
    if (quota == HTTP_QUOTA_PATRONI) {
        return used < http_limits_of(conn)->spare_conns;
    }
    return used < quota_limit(http) * HTTP_WATCH_QUOTA_FACTOR && !quota_takes_reserve(conn, 2) &&
           (http->options.upstream == NULL ||
            http->watch_count < MUX_CHANNELS_MAX - HTTP_CHANNELS_RESERVED);
}

static void quota_set(struct http_conn *conn, enum http_quota quota)
{
    struct http_client *client = conn->client;

    if (conn->quota == HTTP_QUOTA_QUEUED) {
        TAILQ_REMOVE(&client->waiting, conn, private.wait.queued);
    }
    if (quota == HTTP_QUOTA_QUEUED) {
        TAILQ_INSERT_TAIL(&client->waiting, conn, private.wait.queued);
    }
    client->quotas[conn->quota] -= conn->quota != HTTP_QUOTA_NONE;
    client->quotas[quota] += quota != HTTP_QUOTA_NONE;
    conn->http->watch_count -= conn->quota == HTTP_QUOTA_WATCH;
    conn->http->watch_count += quota == HTTP_QUOTA_WATCH;
    conn->quota = (uint8_t)quota;
}

static void quota_start_next(const struct http_server *http, struct http_client *client)
{
    struct http_conn *next = TAILQ_FIRST(&client->waiting);

    if (next != NULL && !http->draining && quota_has_capacity(next, HTTP_QUOTA_GENERAL)) {
        quota_set(next, HTTP_QUOTA_GENERAL);
        http_conn_start(next);
    }
}

/* Moves the connection to `quota`, unless that is full. Returns true if it is there now. */
static bool quota_enter(struct http_conn *conn, enum http_quota quota)
{
    if (conn->quota != quota && quota_has_capacity(conn, quota)) {
        quota_set(conn, quota);
        quota_start_next(conn->http, conn->client);
    }
    return conn->quota == quota;
}

/* Moves a connection with a token into the full `quota`, and closes the oldest one without a token.
 * A token may be invalid, so the next choice is the oldest connection that is waiting for its
 * client. Returns false if there is none. */
static bool quota_displace(struct http_conn *conn, enum http_quota quota)
{
    struct http_conn *victim = NULL;
    unsigned count = 0;

    if (!conn->has_token || !conn->http->options.acl->enabled) {
        return false;
    }
    /* The list begins with the newest connection. */
    for (struct http_conn *other = conn->http->conns; other != NULL; other = other->next) {
        if (other->client != conn->client || other->quota != quota) {
            continue;
        }
        const bool waits =
            other->state != HTTP_CONN_BUSY && other->spool == NULL && other->file == NULL;

        count++;
        if (!other->writes_locks &&
            (!other->has_token || (waits && (victim == NULL || victim->has_token)))) {
            victim = other;
        }
    }
    /* HTTP/2 connections are not in the list, so plain HTTP may use their slots a second time. */
    if (quota == HTTP_QUOTA_GENERAL && !conn->https && count < quota_limit(conn->http)) {
        quota_set(conn, quota);
    } else if (victim != NULL) {
        /* Take the slot first, or closing the victim would give it to a queued connection. */
        quota_set(conn, quota);
        http_conn_close(victim);
    }
    return conn->quota == quota;
}

double http_server_conns_used(const struct http_server *http)
{
    const double limit = (double)quota_limit(http);
    double used = 0;

    for (size_t i = 0; i < http->clients.bucket_count; i++) {
        for (struct hash_link *link = http->clients.buckets[i]; link != NULL; link = link->next) {
            const unsigned *quotas = CONTAINER_OF(link, struct http_client, link)->quotas;

            used = fmax(used, quotas[HTTP_QUOTA_GENERAL] / limit);
            used = fmax(used, quotas[HTTP_QUOTA_WATCH] / (limit * HTTP_WATCH_QUOTA_FACTOR));
        }
    }
    return used;
}

void http_quota_note_response(struct http_conn *conn, int status)
{
    const struct http_request *request = &conn->request;

    if (status == 200 && request->method == HTTP_METHOD_PUT &&
        (slice_starts_with(request->path, SLICE_LITERAL("/v1/kv/")) ||
         slice_starts_with(request->path, SLICE_LITERAL("/v1/session/renew/")))) {
        conn->writes_locks = true;
        /* A client agent does not check the tokens of the requests that it relays. */
        http_anonymous_trust(conn);
    }
}

void http_quota_leave(struct http_conn *conn)
{
    if (conn->quota != HTTP_QUOTA_NONE) {
        quota_set(conn, HTTP_QUOTA_NONE);
        quota_start_next(conn->http, conn->client);
    }
}

void http_quota_give_back(struct http_server *http, struct http_client *client)
{
    client->quotas[HTTP_QUOTA_GENERAL]--;
    quota_start_next(http, client);
}

static void quota_reject(struct http_conn *conn, int status)
{
    http_quota_leave(conn);
    http_conn_refuse(conn, status,
                     "Your IP is issuing too many concurrent connections, please rate limit your "
                     "calls\n");
}

void http_quota_end_wait(struct http_conn *conn)
{
    char head[HTTP_PEEK_BYTES] = "";

    /* Look at the unread request. The bytes of an HTTPS connection say nothing about it. */
    if (recv(stream_descriptor(&conn->stream), head, sizeof(head) - 1, MSG_PEEK | MSG_DONTWAIT) >
        0) {
        conn->has_token =
            conn->https || strcasestr(head, "token") != NULL || strcasestr(head, "bearer") != NULL;
    }
    http_classify_unparsed(conn, conn->https ? "" : head);
    if (quota_enter(conn, HTTP_QUOTA_PATRONI) || quota_displace(conn, HTTP_QUOTA_GENERAL)) {
        http_conn_start(conn);
        return;
    }
    /* An HTTPS connection is closed without a response, because handshakes are expensive. */
    if (conn->https || stream_read_start(&conn->stream) != 0) {
        http_conn_close(conn);
    } else {
        /* The request is unknown and may be Patroni's (see http_overload_status). */
        quota_reject(conn, 500);
    }
}

void http_quota_admit(struct http_conn *conn)
{
    if (quota_takes_reserve(conn, 1)) {
        log_write(LOG_WARN, "agent.http",
                  "rejected an HTTP connection: too many open files; raise the open file limit "
                  "(LimitNOFILE or ulimit -n)");
        http_conn_close(conn);
    } else if (conn->client == NULL || quota_enter(conn, HTTP_QUOTA_GENERAL)) {
        http_conn_start(conn);
    } else {
        const bool full = !quota_has_capacity(conn, HTTP_QUOTA_QUEUED);

        /* The oldest connection leaves a full queue, because its request has had time to arrive. */
        quota_set(conn, HTTP_QUOTA_QUEUED);
        http_conn_set_deadline(conn, HTTP_QUEUED_MS);
        if (full && conn->quota == HTTP_QUOTA_QUEUED) {
            http_quota_end_wait(TAILQ_FIRST(&conn->client->waiting));
        }
    }
}

/* The first query of a watch has no index yet, but it has ?wait. It counts as well, because its
 * connection may stay idle for a long time: Prometheus sends the next query only after 30 s. */
static bool request_may_block(const struct http_request *request)
{
    const struct slice index = http_param_value(request, "index");

    return request->method == HTTP_METHOD_GET &&
           ((index.size > 0 && !slice_equal(index, SLICE_LITERAL("0"))) ||
            http_param_value(request, "hash").size > 0 || http_has_param(request, "wait"));
}

static bool quota_fits_request(struct http_conn *conn)
{
    const struct http_request *request = &conn->request;
    const bool remote = http_other_datacenter(request).size > 0;
    const bool half_free = conn->client->quotas[HTTP_QUOTA_GENERAL] <= quota_limit(conn->http) / 2;

    if (conn->http->options.acl->enabled) {
        const struct slice token = http_token_sent(request);

        conn->has_token =
            token.size > 0 && !slice_equal(token, SLICE_LITERAL(ACL_ANONYMOUS_SECRET));
    }
    if (request->chunked || request->content_length > HTTP_SMALL_BODY_BYTES) {
        return (!remote || half_free) && quota_enter(conn, HTTP_QUOTA_GENERAL);
    }
    if (remote) {
        return quota_enter(conn, HTTP_QUOTA_WATCH);
    }
    if (!request_may_block(request)) {
        /* Only an HTTP/2 stream has no slot yet. Any number of them may wait for memory
         * (http_room.c), and they must leave slots for new connections. */
        return conn->quota != HTTP_QUOTA_NONE || quota_enter(conn, HTTP_QUOTA_WATCH) ||
               (half_free && quota_enter(conn, HTTP_QUOTA_GENERAL));
    }
    /* Patroni watches its leader key. So that it still can when another program has filled the
     * watch quota, queries for keys may use up to half of the general quota. */
    return quota_enter(conn, HTTP_QUOTA_WATCH) ||
           (slice_starts_with(request->path, SLICE_LITERAL("/v1/kv/")) && half_free &&
            quota_enter(conn, HTTP_QUOTA_GENERAL)) ||
           (http_limits_of(conn)->spare_conns > 0 && quota_enter(conn, HTTP_QUOTA_PATRONI)) ||
           quota_displace(conn, HTTP_QUOTA_WATCH);
}

bool http_quota_check(struct http_conn *conn)
{
    if (conn->client == NULL || conn->agent != NULL || quota_fits_request(conn)) {
        return true;
    }
    quota_reject(conn, http_overload_status(&conn->request, 429));
    return false;
}

/* --- request rates ---
 *
 * limits.rpc_rate applies to all requests together, and limits.request_limits
 * applies to reads and writes separately.
 *
 * Consul limits the RPC calls that an agent makes to the servers, so agent-local requests are
 * exempt. Requests under /v1/operator/ are exempt from request_limits, because an operator may need
 * them to repair the cluster. */

bool http_is_local(struct slice path)
{
    if (slice_equal(path, SLICE_LITERAL("/v1/agent/connect/ca/roots"))) {
        return false; /* The CAs are part of the replicated state. */
    }
    return slice_starts_with(path, SLICE_LITERAL("/v1/agent/")) ||
           slice_equal(path, SLICE_LITERAL("/v1/event/list"));
}

static bool limit_may_serve_locks(struct slice path)
{
    return slice_starts_with(path, SLICE_LITERAL("/v1/kv/")) ||
           slice_starts_with(path, SLICE_LITERAL("/v1/session/")) ||
           slice_equal(path, SLICE_LITERAL("/v1/txn"));
}

int http_overload_status(const struct http_request *request, int usual)
{
    return limit_may_serve_locks(request->path) ? 500 : usual;
}

/* Keys and sessions do not get Consul's text, which a Consul agent would turn into 429 or 503. */
static const char RETRY[] = "the request rate is too high, try again";

/* Applies limits.request_limits. Returns false if it has rejected the request. */
static bool limit_check_kind(struct http_request *request, struct http_buckets *buckets)
{
    struct http_server *http = request->conn->http;
    const struct http_limits *limits = &http->options.limits;
    const bool reads = request->method == HTTP_METHOD_GET || request->method == HTTP_METHOD_HEAD;

    if (reads ? rate_take(&buckets->reads, &limits->reads, uv_hrtime())
              : rate_take(&buckets->writes, &limits->writes, uv_hrtime())) {
        return true;
    }
    metrics_count(http->options.metrics, METRIC_RPC_RATE_LIMIT_EXCEEDED, 1);
    log_write(LOG_DEBUG, "agent.server.rpc-rate-limit",
              "RPC exceeded allowed rate limit: limit_type=global/%s limit_enforced=%s",
              reads ? "read" : "write", limits->enforced ? "true" : "false");
    if (!limits->enforced) {
        return true;
    }
    if (limit_may_serve_locks(request->path)) {
        http_reply_error(request, 500, "%s", RETRY);
    } else if (!reads && http->options.consensus != NULL &&
               consensus_is_leader(http->options.consensus)) {
        http_reply_error(request, 503,
                         "rate limit exceeded for operation that can only be performed by the "
                         "leader, try again later");
    } else {
        http_reply_error(request, 429,
                         "rate limit exceeded, try again later or against a different server");
    }
    return false;
}

/* A request that a server passes to another datacenter counts over there. DNS mirrors retry theirs
 * throughout a WAN outage, which must not use up the rate that the local Patroni needs. */
static bool limit_spares(const struct http_request *request)
{
    /* An agent registers a new primary and follows the catalog with requests of its own. */
    if (request->conn->agent != NULL &&
        slice_starts_with(request->path, SLICE_LITERAL("/v1/internal/"))) {
        return true;
    }
    return slice_starts_with(request->path, SLICE_LITERAL("/v1/operator/")) ||
           (request->conn->http->options.router != NULL &&
            (request->private->route->relayed ||
             slice_starts_with(request->path, SLICE_LITERAL("/v1/internal/query/failover/"))));
}

bool http_limit_check(struct http_request *request)
{
    struct http_server *http = request->conn->http;
    struct http_buckets *buckets = &http->buckets[http_has_own_quotas(request)];

    if (http_is_local(request->path)) {
        return true;
    }
    /* Forwarded requests are exempt, because the client agent has already counted them, and
     * applied its own limits.rpc_rate. */
    if (request->conn->agent == NULL && slice_starts_with(request->path, SLICE_LITERAL("/v1/"))) {
        metrics_count(http->options.metrics, METRIC_CLIENT_RPC, 1);
    }
    if (request->conn->agent == NULL &&
        !rate_take(&buckets->requests, &http->options.limits.requests, uv_hrtime())) {
        metrics_count(http->options.metrics, METRIC_CLIENT_RPC_EXCEEDED, 1);
        if (limit_may_serve_locks(request->path)) {
            http_reply_error(request, 500, "%s", RETRY);
        } else {
            http_reply_empty(request, 429);
        }
        return false;
    }
    request->private->counted = true;
    return limit_spares(request) || limit_check_kind(request, buckets);
}

void http_limit_refund(struct http_request *request)
{
    if (!request->private->counted) {
        return;
    }
    struct http_buckets *buckets = &request->conn->http->buckets[http_has_own_quotas(request)];

    if (request->conn->agent == NULL) {
        rate_refund(&buckets->requests);
    }
    if (!limit_spares(request)) {
        rate_refund(request->method == HTTP_METHOD_GET ? &buckets->reads : &buckets->writes);
    }
}

double http_server_rates_used(const struct http_server *http)
{
    const struct http_limits *limits = &http->options.limits;
    const uint64_t now_ns = uv_hrtime();
    double used = 0;

    for (size_t i = 0; i < ARRAY_COUNT(http->buckets); i++) {
        used = fmax(used, rate_used(&http->buckets[i].requests, &limits->requests, now_ns));
        if (limits->enforced) {
            used = fmax(used, rate_used(&http->buckets[i].reads, &limits->reads, now_ns));
            used = fmax(used, rate_used(&http->buckets[i].writes, &limits->writes, now_ns));
        }
    }
    return used;
}
