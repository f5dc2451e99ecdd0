/* Resolves the token of a request to its permissions (see caller.h).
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

bool http_token_is_cached(struct http_server *http, struct slice secret)
{
    bool cached;

    (void)token_slot(http, secret, &cached);
    return cached;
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

void http_token_resolve(struct http_request *request, struct slice secret)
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

void http_token_refresh(struct http_request *request)
{
    struct http_token *token = request->private->token;

    /* Resolve the token again unless it is still in the cache, which means that its permissions are
     * current. Permissions without an accessor ID are not resolved again either. They come from
     * acl.down_policy, and stay in effect for the whole request. */
    if (token == NULL || token->cached ||
        (token->permissions != NULL && token->permissions->accessor.size == 0)) {
        /* Keep the same token, but check again whether it has expired. */
        request_use(request, token);
    } else {
        http_token_resolve(request, http_token_secret(request));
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
        http_token_resolve(request, sent.size > 0         ? sent
                                    : conn->agent != NULL ? SLICE_LITERAL(ACL_ANONYMOUS_SECRET)
                                                          : acl_secret_for(acl, ACL_USE_DEFAULT));
        metrics_time_ns(conn->http->options.metrics, METRIC_ACL_RESOLVE_TOKEN,
                        uv_hrtime() - start_ns);
    }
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

bool http_token_needs_server(const struct http_request *request)
{
    const struct http_server *http = request->conn->http;
    const struct http_token *token = request->private->token;

    if (token == NULL || request_recovers(request, http_token_secret(request)) ||
        (token->cached && uv_now(http->loop) - token->since_ms < http->options.acl->ttl_ms)) {
        return false;
    }
    return !server_is_optional(request) || upstream_server_name(server_upstream(http)) != NULL;
}

void http_token_take_response(struct http_request *request,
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

struct upstream_call *http_token_fetch(const struct http_request *request, upstream_done done,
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

/* Root must be able to inspect, reload and stop an agent that reaches no server. The agent's own
 * site token therefore starts with these permissions, which a server's response replaces. */
void http_token_presume_host(struct http_request *request)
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
