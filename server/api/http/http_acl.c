/* Authorizes a request with the permissions of its token (http_token.c). If those may be out of
 * date, the request first waits for the leader or, on a client agent, for a server. */

#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/cluster/forward/upstream.h"
#include "server/state/commands/authorize.h"
#include "server/state/primary/primary_write.h"

/* --- authorization --- */

bool http_check_token(struct http_request *request)
{
    if (request->private->token_failed) {
        http_reply_error(request, 500, "%s",
                         request->private->token_too_large
                             ? store_strerror(STORE_ERULES)
                             : "failed to read the token's permissions, try again");
        return false;
    }
    return true;
}

void http_reply_denied(struct http_request *request)
{
    const struct http_route *route = request->private->route;
    /* When Consul denies a read, it includes X-Consul-Index and the leader headers, except on
     * agent-local, snapshot, KV and operator endpoints. */
    const struct http_meta meta = {.index = request->method == HTTP_METHOD_GET &&
                                            !http_is_local(request->path) && !route->spooled &&
                                            route->resource != RESOURCE_KEY &&
                                            route->resource != RESOURCE_OPERATOR};
    struct buffer text = {0};

    http_limit_refund(request);
    http_agent_note_denial(request);
    authorize_put_refusal(&text, &request->caller, route->resource, request->rest);
    http_reply_buffer(request, 403, "text/plain; charset=utf-8", &meta, &text);
    buffer_deinit(&text);
}

bool http_may(struct http_request *request, enum caller_resource resource, struct slice name,
              enum caller_access access)
{
    const bool may = caller_may(&request->caller, resource, name, access);

    if (!may) {
        http_reply_denied(request);
    }
    return may;
}

bool http_may_send_large(struct http_request *request)
{
    if (caller_may_write_something(&request->caller) ||
        caller_may(&request->caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_READ)) {
        return true;
    }
    caller_forget_denial(&request->caller); /* Any write permission would do. */
    http_reply_denied(request);
    return false;
}

void http_note_hidden(const struct http_request *request)
{
    static const struct slice name = SLICE_LITERAL("X-Consul-Results-Filtered-By-Acls");
    struct buffer *headers = &request->private->headers;

    if (headers->size == 0 || memmem(headers->data, headers->size, name.data, name.size) == NULL) {
        http_put_header(headers, name, SLICE_LITERAL("true"));
    }
}

bool http_has_own_token(const struct http_request *request)
{
    return authorize_has_own_token(&request->caller);
}

bool http_reports_hidden(const struct http_request *request)
{
    /* As in Consul, a client without a token does not learn that anything is hidden. */
    return http_has_own_token(request);
}

bool http_shows(const struct http_request *request, bool may)
{
    if (!may && http_reports_hidden(request)) {
        http_note_hidden(request);
    }
    return may;
}

/* Returns true if the caller may access the route's resource under the name in the path. */
static bool route_is_granted(const struct http_request *request)
{
    const struct http_route *route = request->private->route;
    const struct slice node = slice_from_text(request->conn->http->options.node_name);

    /* A host's token in acl.tokens.default must not let every local user stop the agent. */
    if (route->admits_hosts && caller_is_host(&request->caller) &&
        http_token_sent(request).size > 0) {
        return route->resource != RESOURCE_AGENT || caller_reaches(&request->caller, node);
    }
    return caller_may(
        &request->caller, route->resource, route->resource == RESOURCE_AGENT ? node : request->rest,
        request->method == HTTP_METHOD_GET && !route->spooled ? ACCESS_READ : ACCESS_WRITE);
}

static bool route_admits(const struct http_request *request)
{
    const enum http_authz authz = request->private->route->authz;

    return authz == HTTP_AUTHZ_ROUTE
               ? route_is_granted(request)
               : authz == HTTP_AUTHZ_ALL || request->caller.permissions != NULL;
}

bool http_reauthorize(struct http_request *request)
{
    const struct acl_settings *acl = request->conn->http->options.acl;

    /* The request began while ACLs were disabled, so its token is not known. The anonymous token
     * is no substitute, because its filtered result would look like missing data. */
    if (request->caller.unrestricted && acl->enabled && !acl->allow) {
        http_reply_error(request, 500, "ACLs were enabled while the request waited, try again");
        return false;
    }
    if (request->caller.unrestricted) {
        return true;
    }
    if (!http_check_token(request)) {
        return false;
    }
    http_token_refresh(request);
    if (!http_check_token(request)) {
        return false;
    }
    if (route_admits(request)) {
        return true;
    }
    if (http_is_local(request->path) || http_check_datacenter(request, 0)) {
        http_reply_denied(request);
    }
    return false;
}

bool http_acl_check(struct http_request *request)
{
    const struct http_conn *conn = request->conn;
    const struct http_route *route = request->private->route;
    const struct cidr_list *writers = conn->http->options.writers;
    const struct slice secret = http_token_secret(request);
    struct sockaddr_storage from;

    if (writers != NULL && conn->agent == NULL &&
        (request->method & (HTTP_METHOD_GET | HTTP_METHOD_HEAD | HTTP_METHOD_OPTIONS)) == 0 &&
        (stream_peer(&conn->stream, &from) != 0 || !cidr_list_admits(writers, &from))) {
        http_reply_text(request, 403, SLICE_LITERAL("Access is restricted"));
        return false;
    }
    if (route->resource != RESOURCE_PUBLIC && (slice_equal(secret, SLICE_LITERAL("allow")) ||
                                               slice_equal(secret, SLICE_LITERAL("deny")) ||
                                               slice_equal(secret, SLICE_LITERAL("manage")))) {
        http_reply_text(request, 500, SLICE_LITERAL("Cannot resolve root ACL"));
        return false;
    }
    /* Authorize a snapshot upload now, before its body is read, so that an unauthorized client
     * cannot make this server write a large file. */
    return !route->spooled || request->method == HTTP_METHOD_GET || http_reauthorize(request);
}

bool http_acl_must_authenticate(const struct http_request *request)
{
    const struct http_options *options = &request->conn->http->options;
    const struct slice management = slice_from_text(options->acl->tokens[ACL_USE_MANAGEMENT]);

    if (!options->limits.authenticate_first || request->private->route->public ||
        caller_may_read_something(&request->caller)) {
        return false;
    }
    /* The server port has admitted the agent. Its own requests, such as heartbeats, need no token.
     */
    if (request->conn->agent != NULL && http_header(request, HTTP_RELAYED_HEADER).size == 0) {
        return false;
    }
    /* The configured management token resumes replication, even if the store lacks it. */
    return management.size == 0 || !acl_secret_equal(management, http_token_sent(request));
}

static void dispatch_admitted(struct http_request *request)
{
    if (request->private->authenticating) {
        http_conn_authenticated(request->conn);
    } else {
        request->private->route->handler(request);
    }
}

static void dispatch_now(struct http_request *request)
{
    if (!http_reauthorize(request)) {
        return;
    }
    if (!request->private->authenticating || caller_may_read_something(&request->caller)) {
        dispatch_admitted(request);
    } else if (!request->private->token_confirmed) {
        /* The token may have permissions that this agent has not seen. */
        http_reply_failure(request, 0, consensus_strerror(CONSENSUS_ENOLEADER));
    } else if (http_is_local(request->path) || http_check_datacenter(request, 0)) {
        http_reply_denied(request);
    }
}

/* --- on a server: checking with the leader --- */

/* Returns true if the request must be served even without a leader. While the store is being
 * rebuilt, that applies only to what an operator needs to diagnose the outage. */
static bool leader_is_optional(const struct http_request *request)
{
    const bool diagnoses = request->method == HTTP_METHOD_GET &&
                           request->private->route->resource == RESOURCE_OPERATOR;

    return http_is_local(request->path) ||
           (http_has_param(request, "stale") &&
            (diagnoses || consensus_has_state(request->conn->http->options.consensus)));
}

/* Returns true if the request locks a Patroni member key with a session that this server does not
 * have yet. Behind a load balancer, another server may have created the session a moment ago. The
 * key would then tie no instance (primary_lock_trust). A store error counts as no session. */
static bool lock_lacks_session(const struct http_request *request)
{
    struct uuid id;

    if (!primary_is_member_key(request->rest) ||
        !uuid_parse(http_param_value(request, "acquire"), &id)) {
        return false;
    }
    struct store_txn *txn = http_read_txn(request->conn->http);
    const bool lacks = primary_lock_lacks_session(txn, &id);

    return store_read_reset(txn) != STORE_OK || lacks;
}

/* Returns true if the request renews a session that this server has, and that the caller may write.
 * A session's node never changes, so the leader could add nothing. */
static bool renewal_is_granted(const struct http_request *request)
{
    struct session session;
    struct uuid id;

    if (!slice_starts_with(request->path, SLICE_LITERAL("/v1/session/renew/")) ||
        !uuid_parse(request->rest, &id)) {
        return false;
    }
    struct store_txn *txn = http_read_txn(request->conn->http);
    const bool granted = session_find(txn, &id, &session) &&
                         authorize_session_write(&request->caller, txn, &session);

    return store_read_reset(txn) == STORE_OK && granted;
}

/* Returns true if the local store must catch up with the leader before the request is authorized,
 * because the store may lack a recent change. Catching up is necessary in two cases: before a
 * request is denied, since its token may be new, and before a write whose authorization depends on
 * the stored data. */
static bool leader_is_needed(const struct http_request *request)
{
    const bool writes = request->method != HTTP_METHOD_GET && !http_is_local(request->path);
    const bool of_key = request->private->route->resource == RESOURCE_KEY && request->rest.size > 0;
    struct consensus_freshness freshness;

    /* A store that is being rebuilt may still have a token that was deleted. */
    if (!consensus_has_state(request->conn->http->options.consensus) &&
        !leader_is_optional(request)) {
        return true;
    }
    if (request->caller.permissions != NULL && !request->private->authenticating &&
        (writes ? of_key && route_is_granted(request) && !lock_lacks_session(request)
                : route_admits(request))) {
        return false;
    }
    if (request->caller.permissions != NULL && renewal_is_granted(request)) {
        return false;
    }
    consensus_freshness(request->conn->http->options.consensus, &freshness);
    return freshness.known_leader || !leader_is_optional(request);
}

static void dispatch_resume(struct http_conn *conn)
{
    http_conn_enter(conn);
    dispatch_now(&conn->request);
    http_conn_leave(conn);
}

void http_acl_resume(struct http_request *request)
{
    http_request_run(request, dispatch_resume);
}

/* Returns true if the request waits because its token is unknown here, but may exist elsewhere. */
static bool token_is_sought(struct http_request *request)
{
    const struct http_options *options = &request->conn->http->options;

    if (options->find_token == NULL || request->private->token == NULL) {
        return false;
    }
    if (request->caller.permissions == NULL) {
        http_token_resolve(request, http_token_secret(request));
    }
    if (request->private->token_failed) {
        return false;
    }
    /* The anonymous token resolves even if it is not stored, but then has only the default policy.
     */
    const bool anonymous =
        slice_equal(http_token_secret(request), SLICE_LITERAL(ACL_ANONYMOUS_SECRET));

    return (anonymous ? !options->acl->allow : request->caller.permissions == NULL) &&
           options->find_token(request);
}

static void leader_resume(struct http_conn *conn)
{
    http_conn_enter(conn);
    if (!token_is_sought(&conn->request)) {
        dispatch_now(&conn->request);
    }
    http_conn_leave(conn);
}

static void leader_on_response(void *context, enum consensus_error error,
                               const struct consensus_freshness *freshness)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    (void)freshness;
    http_conn_enter(conn);
    http_request_set_phase(request, HTTP_PHASE_HANDLER);
    request->private->token_confirmed = error == CONSENSUS_OK;
    if (error == CONSENSUS_OK || leader_is_optional(request)) {
        http_request_run(request, leader_resume);
    } else {
        http_reply_failure(request, 0, consensus_strerror(error));
    }
    http_conn_leave(conn);
}

/* --- on a client agent, or a server that delegates: waiting for a server --- */

static void server_on_response(void *context, const struct upstream_response *response)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    request->state = NULL;
    request->on_cancel = NULL;
    http_token_take_response(request, response);
    dispatch_now(request);
    http_conn_leave(conn);
}

static void server_on_cancel(struct http_request *request)
{
    upstream_cancel(request->state);
}

static void server_request(struct http_request *request)
{
    request->state = http_token_fetch(request, server_on_response, request);
    if (request->state == NULL) {
        http_reply_error(request, 500, "out of memory");
    } else {
        request->on_cancel = server_on_cancel;
    }
}

void http_acl_dispatch(struct http_request *request)
{
    const struct http_options *options = &request->conn->http->options;
    const struct http_route *route = request->private->route;
    const bool asks_server = options->upstream != NULL ||
                             (request->conn->http->delegates && http_is_local(request->path));

    /* The cluster's ACL settings may have changed while the body was being read. */
    if (!route->relayed && request->caller.unrestricted == options->acl->enabled) {
        http_acl_identify(request);
    }
    if (asks_server && route->admits_hosts) {
        http_token_presume_host(request);
    }
    request->private->token_confirmed = asks_server; /* Its cache is valid for acl.token_ttl. */
    if (!options->acl->enabled || route->relayed ||
        (route->resource == RESOURCE_PUBLIC && !request->private->authenticating)) {
        dispatch_admitted(request);
    } else if (asks_server && http_token_needs_server(request)) {
        server_request(request);
    } else if (!asks_server && options->consensus != NULL && leader_is_needed(request)) {
        http_request_set_phase(request, HTTP_PHASE_READ);
        consensus_read(options->consensus, &request->private->wait.read, CONSENSUS_DEFAULT,
                       leader_on_response, request);
    } else {
        http_acl_resume(request);
    }
}

/* --- open-ended responses --- */

static void follow_on_response(void *context, const struct upstream_response *response)
{
    struct http_follow *follow = context;

    follow->renewal = NULL;
    http_token_take_response(follow->request, response);
    if (!route_admits(follow->request)) {
        http_follow_end(follow);
    }
}

/* Returns false if the response must end. A client agent whose cached permissions have expired
 * decides later, when a server has responded. */
static bool follow_may_continue(struct http_follow *follow)
{
    struct http_request *request = follow->request;
    struct http_server *http = request->conn->http;
    const struct slice secret = http_token_secret(request);

    if (request->caller.unrestricted) {
        return false; /* The response began while ACLs were disabled, so its token is not known. */
    }
    if (http->options.upstream == NULL || http_token_is_cached(http, secret)) {
        http_token_resolve(request, secret);
    }
    if (http->options.upstream != NULL && http_token_needs_server(request)) {
        follow->renewal = http_token_fetch(request, follow_on_response, follow);
        return true;
    }
    return route_admits(request);
}

void http_server_check_follows(struct http_server *http)
{
    struct http_follow *next;

    for (struct http_follow *follow = TAILQ_FIRST(&http->follows); follow != NULL; follow = next) {
        next = TAILQ_NEXT(follow, entry);
        if (http->options.acl->enabled && follow->renewal == NULL && !follow_may_continue(follow)) {
            http_follow_end(follow);
        }
    }
}
