/* Resolves the token of a request to its permissions (see caller.h), and authorizes the request.
 *
 * A server reads permissions from its store and caches them until a change concerns their token
 * (acl_change.h). A client agent needs permissions only for its local endpoints. It fetches them
 * from a server and caches them for acl.token_ttl. An unknown token is never cached, because it may
 * be created a moment later. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/feature_level.h"
#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/base/wall.h"
#include "server/cluster/acl/acl_change.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/cluster/forward/upstream.h"
#include "server/state/commands/authorize.h"
#include "server/state/primary/primary_write.h"
#include "server/state/tables/site_token.h"

enum {
    /* Associativity of the token cache: the number of slots in http->tokens in which a given secret
     * can be stored. */
    TOKEN_WAYS = 4,
    /* When a client agent's cached permissions for a token have expired, it fetches them from a
     * server again. If it may fall back on the cached ones (acl.down_policy is extend-cache), it
     * waits only this long for the server. */
    TOKEN_RENEWAL_MS = 1000,
};

/* A resolved token. Its permissions never change, so they stay the same throughout a listing. */
struct http_token {
    unsigned references;
    bool cached;       /* The token is in the cache http->tokens. */
    uint64_t since_ms; /* When the token was resolved (uv_now). */
    /* The token's permissions, owned by this struct. NULL if the secret is unknown. */
    struct permissions *permissions;
    size_t size;
    char secret[];
};

struct slice http_token_sent(const struct http_request *request)
{
    static const struct slice bearer = SLICE_LITERAL("Bearer ");
    struct slice token = http_param_value(request, "token");

    if (token.size == 0) {
        token = http_header(request, "X-Consul-Token");
    }
    if (token.size > 0) {
        return token;
    }
    token = http_header(request, "Authorization");
    if (token.size <= bearer.size ||
        !slice_equal_nocase(slice_from(token.data, bearer.size), bearer)) {
        return SLICE_EMPTY;
    }
    token = http_trim(slice_from(token.data + bearer.size, token.size - bearer.size));
    return slice_before(token, ' ');
}

struct slice http_token_secret(const struct http_request *request)
{
    const struct http_token *token = request->private->token;

    return token == NULL ? SLICE_EMPTY : slice_from(token->secret, token->size);
}

/* --- token cache --- */

static void token_unref(struct http_token *token)
{
    if (token != NULL && --token->references == 0) {
        free(token->permissions);
        free(token);
    }
}

static void token_drop(struct http_token **slot)
{
    if (*slot != NULL) {
        (*slot)->cached = false;
        token_unref(*slot);
        *slot = NULL;
    }
}

/* Returns the cache slot that holds the secret, or else the slot to store it in. */
static struct http_token **token_slot(struct http_server *http, struct slice secret, bool *found)
{
    uint64_t hash = http->tokens_seed;

    for (size_t i = 0; i < secret.size; i++) {
        hash = hash * 33 + (unsigned char)secret.data[i];
    }
    const size_t set = ((hash * 0x9e3779b97f4a7c15ULL) >> 32) % (HTTP_TOKENS_MAX / TOKEN_WAYS);
    struct http_token **ways = &http->tokens[set * TOKEN_WAYS];
    struct http_token **oldest = ways;

    for (size_t i = 0; i < TOKEN_WAYS; i++) {
        *found =
            ways[i] != NULL && acl_secret_equal(slice_from(ways[i]->secret, ways[i]->size), secret);
        if (*found) {
            return &ways[i];
        }
        if (*oldest != NULL && (ways[i] == NULL || ways[i]->since_ms < (*oldest)->since_ms)) {
            oldest = &ways[i];
        }
    }
    return oldest;
}

void http_acl_forget_tokens(struct http_server *http)
{
    for (size_t i = 0; i < HTTP_TOKENS_MAX; i++) {
        token_drop(&http->tokens[i]);
    }
}

/* Makes the listings that `change` concerns start again if they still wait for a snapshot. They
 * would filter it with the old permissions, but report the new index. */
static void tokens_restart_listings(struct http_server *http, const struct buffer *change)
{
    struct http_chunks *next = TAILQ_FIRST(&http->streams_queued);

    while (next != NULL) {
        struct http_request *request = next->request;

        next = TAILQ_NEXT(next, entry);
        if (acl_change_concerns(change, request->caller.permissions)) {
            http_chunks_cancel(request);
            http_shared_leave(request);
            request->private->changed = true; /* It has had no watches. */
            http_request_set_phase(request, HTTP_PHASE_QUEUED);
            http_read_enqueue(request);
        }
    }
}

/* Drops the tokens that an ACL change concerns, and ends their blocking queries on the endpoints
 * that serve only agents. Those agents hold data that was filtered with the old permissions. An
 * agent whose write was denied tries again when its query ends, and may use any token for that. */
static void tokens_on_change(struct watch *watch)
{
    struct http_server *http = CONTAINER_OF(watch, struct http_server, tokens_watch);
    struct buffer change = {0};

    /* Without the watch, no token may stay in use. */
    http->tokens_watched =
        watch_add_prefix(http->options.watches, watch, STORE_TOPIC_ACL, SLICE_EMPTY) == 0;
    if (http->tokens_watched) {
        acl_change_read(http->options.watches, &change);
    }
    for (size_t i = 0; i < HTTP_TOKENS_MAX; i++) {
        if (http->tokens[i] != NULL && acl_change_concerns(&change, http->tokens[i]->permissions)) {
            token_drop(&http->tokens[i]);
        }
    }
    for (struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
        if (conn->private.phase == HTTP_PHASE_PARKED && conn->private.route->agents_only &&
            (http_agent_is_denied(conn) ||
             acl_change_concerns(&change, conn->request.caller.permissions))) {
            http_read_wake(&conn->request); /* Unlike the end of a wait, this needs no leader. */
            http_conn_set_deadline(conn, 0);
        }
    }
    tokens_restart_listings(http, &change);
    buffer_deinit(&change);
}

void http_server_acl_changed(struct http_server *http)
{
    http_acl_forget_tokens(http);
    http_server_end_waits(http);
}

void http_server_end_waits(struct http_server *http)
{
    for (struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
        if (conn->private.phase == HTTP_PHASE_PARKED) {
            http_conn_set_deadline(conn, 0);
        }
    }
}

void http_acl_close(struct http_server *http)
{
    http_acl_forget_tokens(http);
    if (http->tokens_watched) {
        watch_remove(http->options.watches, &http->tokens_watch);
    }
}

/* --- the request's token --- */

static bool token_is_good(const struct http_token *token)
{
    return token != NULL && token->permissions != NULL &&
           (token->permissions->expires_ms == 0 ||
            !acl_is_expired(token->permissions->expires_ms, wall_now_ms()));
}

static void request_use(struct http_request *request, struct http_token *token)
{
    if (token != NULL) {
        token->references++;
    }
    struct http_token *former = request->private->token;
    const struct permissions *before = request->caller.permissions;

    request->private->token = token;
    request->private->token_failed = request->private->token_too_large = false;
    request->caller.permissions = token != NULL && token_is_good(token) ? token->permissions : NULL;
    const struct permissions *after = request->caller.permissions;

    /* New permissions must not reveal a record that was deleted before they were granted. */
    if (after != NULL && after != before &&
        (before == NULL || !slice_equal(before->bytes, after->bytes))) {
        http_read_require_current(request);
    }
    token_unref(former);
}

void http_acl_release(struct http_request *request)
{
    caller_forget_denial(&request->caller);
    request_use(request, NULL);
}

/* Gives the request a new token with the permissions `permissions`, and takes ownership of
 * `permissions`. NULL means that the secret is unknown. If `keep` is true, also updates the token
 * cache. If memory runs out, the token has failed (http_check_token). */
static void request_grant(struct http_request *request, struct slice secret,
                          struct permissions *permissions, bool keep)
{
    struct http_server *http = request->conn->http;
    struct http_token *token = malloc(sizeof(*token) + secret.size);
    bool found;

    if (token == NULL) {
        free(permissions);
        request_use(request, NULL);
        request->private->token_failed = true;
        return;
    }
    *token = (struct http_token){
        .since_ms = uv_now(http->loop), .permissions = permissions, .size = secret.size};
    memcpy(token->secret, secret.data, secret.size);
    struct http_token **slot = token_slot(http, secret, &found);

    if (keep && (found || permissions != NULL)) {
        token_drop(slot);
    }
    if (keep && permissions != NULL) {
        token->cached = true;
        token->references++;
        *slot = token;
    }
    request_use(request, token);
}

/* Like request_grant, but NULL means that the permissions could not be read or built. */
static void request_grant_or_fail(struct http_request *request, struct slice secret,
                                  struct permissions *permissions, bool keep)
{
    const bool failed = permissions == NULL;

    request_grant(request, secret, permissions, keep);
    request->private->token_failed |= failed;
}

/* Builds permissions that allow or deny everything. If `agent` is not NULL, adds the permissions of
 * that agent's recovery token. */
static struct permissions *permissions_synthesize(bool allow, const char *agent)
{
    struct buffer bytes = {0};

    permissions_put_head(&bytes, SLICE_EMPTY, 0, allow);
    if (agent != NULL) {
        permissions_put_rule(&bytes, RESOURCE_AGENT, slice_from_text(agent), false, ACCESS_WRITE);
        permissions_put_rule(&bytes, RESOURCE_NODE, SLICE_EMPTY, true, ACCESS_READ);
    }
    struct permissions *permissions = bytes.failed ? NULL : permissions_new(buffer_slice(&bytes));

    buffer_deinit(&bytes);
    return permissions;
}

static bool request_recovers(const struct http_request *request, struct slice secret)
{
    const char *recovery = request->conn->http->options.acl->tokens[ACL_USE_RECOVERY];

    return recovery[0] != '\0' && http_is_local(request->path) &&
           acl_secret_equal(secret, slice_from_text(recovery));
}

static void request_resolve_stored(struct http_request *request, struct slice secret)
{
    struct http_server *http = request->conn->http;
    const struct http_options *options = &http->options;

    http->tokens_watch.on_wake = tokens_on_change;
    http->tokens_watched =
        http->tokens_watched ||
        watch_add_prefix(options->watches, &http->tokens_watch, STORE_TOPIC_ACL, SLICE_EMPTY) == 0;
    struct store_txn *txn = http_read_txn(http);

    /* Without the watch, a blocking query would outlast its token. */
    store_require_memory(txn, http->tokens_watched);
    struct permissions *permissions =
        acl_resolve(txn, secret, options->datacenter, options->acl->allow, wall_now_ms());
    const int rc = store_read_reset(txn);

    if (rc != STORE_OK) {
        request_grant_or_fail(request, secret, NULL, false);
        request->private->token_too_large = rc == STORE_ERULES;
        return;
    }
    request_grant(request, secret, permissions, !http->delegates);
}

static void request_resolve(struct http_request *request, struct slice secret)
{
    struct http_server *http = request->conn->http;
    const struct http_options *options = &http->options;
    bool found;
    struct http_token **slot = token_slot(http, secret, &found);

    if (request_recovers(request, secret)) {
        request_grant_or_fail(request, secret, permissions_synthesize(false, options->node_name),
                              false);
    } else if (found) {
        request_use(request, *slot);
    } else if (!acl_secret_valid(secret)) {
        request_use(request, NULL);
    } else if (options->store != NULL) {
        request_resolve_stored(request, secret);
    } else {
        request_grant(request, secret, NULL, false);
    }
}

void http_acl_identify(struct http_request *request)
{
    const struct http_conn *conn = request->conn;
    const struct acl_settings *acl = conn->http->options.acl;

    request->caller.unrestricted = !acl->enabled;
    request->caller.key_list = acl->key_list;
    request->caller.denial = &conn->http->denial;
    if (acl->enabled) {
        const struct slice sent = http_token_sent(request);
        const uint64_t start_ns = uv_hrtime();

        /* Without a token from the client, use this agent's default token, or the anonymous token
         * if the request was forwarded. A forwarding client agent has already added its own default
         * token, if it has one. */
        request_resolve(request, sent.size > 0         ? sent
                                 : conn->agent != NULL ? SLICE_LITERAL(ACL_ANONYMOUS_SECRET)
                                                       : acl_secret_for(acl, ACL_USE_DEFAULT));
        metrics_time_ns(conn->http->options.metrics, METRIC_ACL_RESOLVE_TOKEN,
                        uv_hrtime() - start_ns);
    }
}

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
    struct http_token *token = request->private->token;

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
    /* Resolve the token again unless it is still in the cache, which means that its permissions are
     * current. Permissions without an accessor ID are not resolved again either. They come from
     * acl.down_policy, and stay in effect for the whole request. */
    if (token == NULL || token->cached ||
        (token->permissions != NULL && token->permissions->accessor.size == 0)) {
        /* Keep the same token, but check again whether it has expired. */
        request_use(request, token);
    } else {
        request_resolve(request, http_token_secret(request));
    }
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
        request_resolve(request, http_token_secret(request));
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

/* --- on a client agent, or a server that delegates: resolving the token on a server --- */

static struct upstream *server_upstream(const struct http_server *http)
{
    return http->delegates ? http->peers : http->options.upstream;
}

static bool server_is_optional(const struct http_request *request)
{
    return request->caller.permissions != NULL &&
           request->conn->http->options.acl->down_policy == ACL_DOWN_EXTEND_CACHE;
}

static bool server_is_needed(const struct http_request *request)
{
    const struct http_server *http = request->conn->http;
    const struct http_token *token = request->private->token;

    if (token == NULL || request_recovers(request, http_token_secret(request)) ||
        (token->cached && uv_now(http->loop) - token->since_ms < http->options.acl->ttl_ms)) {
        return false;
    }
    return !server_is_optional(request) || upstream_server_name(server_upstream(http)) != NULL;
}

/* Gives the request the permissions that a server returned. If the server did not respond, applies
 * acl.down_policy. */
static void server_take_response(struct http_request *request,
                                 const struct upstream_response *response)
{
    const struct acl_settings *acl = request->conn->http->options.acl;
    const struct slice secret = http_token_secret(request);

    request->private->token_confirmed = response->status == 200 || response->status == 403;
    if (response->status == 200) {
        request_grant_or_fail(request, secret, permissions_new(response->body), true);
    } else if (response->status == 403) {
        request_grant(request, secret, NULL, true);
    } else if (!server_is_optional(request)) {
        request_grant_or_fail(request, secret,
                              permissions_synthesize(acl->down_policy == ACL_DOWN_ALLOW, NULL),
                              false);
    }
}

static void server_on_response(void *context, const struct upstream_response *response)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    request->state = NULL;
    request->on_cancel = NULL;
    server_take_response(request, response);
    dispatch_now(request);
    http_conn_leave(conn);
}

static void server_on_cancel(struct http_request *request)
{
    upstream_cancel(request->state);
}

/* Requests the permissions of the request's token. Returns NULL if memory runs out. */
static struct upstream_call *server_call(const struct http_request *request, upstream_done done,
                                         void *context)
{
    char target[64];

    (void)snprintf(target, sizeof(target), "/v1/internal/rights?stale&level=%d", FEATURE_LEVEL_MAX);
    const struct upstream_request question = {
        .method = "GET",
        .target = slice_from_text(target),
        .token = http_token_secret(request),
        .timeout_ms = server_is_optional(request) ? TOKEN_RENEWAL_MS : 0,
        .for_client = true};

    return upstream_call(server_upstream(request->conn->http), &question, done, context);
}

static void server_request(struct http_request *request)
{
    request->state = server_call(request, server_on_response, request);
    if (request->state == NULL) {
        http_reply_error(request, 500, "out of memory");
    } else {
        request->on_cancel = server_on_cancel;
    }
}

/* Root must be able to inspect, reload and stop an agent that reaches no server. The agent's own
 * site token therefore starts with these permissions, which a server's response replaces. */
static void request_presume_host(struct http_request *request)
{
    const struct http_options *options = &request->conn->http->options;
    const struct slice secret = http_token_secret(request);
    struct buffer bytes = {0};

    if (request->caller.permissions == NULL && slice_starts_with(secret, SITE_HOST_PREFIX) &&
        acl_secret_equal(secret, acl_secret_for(options->acl, ACL_USE_AGENT))) {
        permissions_put_head(&bytes, SLICE_EMPTY, 0, false);
        permissions_put_limits(&bytes, slice_from_text(options->node_name), SLICE_EMPTY);
        permissions_put_rule(&bytes, RESOURCE_NODE, SLICE_EMPTY, true, ACCESS_READ);
        request_grant(request, secret, permissions_new(buffer_slice(&bytes)), false);
        buffer_deinit(&bytes);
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
        request_presume_host(request);
    }
    request->private->token_confirmed = asks_server; /* Its cache is valid for acl.token_ttl. */
    if (!options->acl->enabled || route->relayed ||
        (route->resource == RESOURCE_PUBLIC && !request->private->authenticating)) {
        dispatch_admitted(request);
    } else if (asks_server && server_is_needed(request)) {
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
    server_take_response(follow->request, response);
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
    bool cached;

    if (request->caller.unrestricted) {
        return false; /* The response began while ACLs were disabled, so its token is not known. */
    }
    (void)token_slot(http, secret, &cached);
    if (http->options.upstream == NULL || cached) {
        request_resolve(request, secret);
    }
    if (http->options.upstream != NULL && server_is_needed(request)) {
        follow->renewal = server_call(request, follow_on_response, follow);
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
