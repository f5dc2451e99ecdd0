/* Recognizes a client agent's Patroni members by their requests, and by their sessions. */

#include "server/daemon/client/client_scopes.h"

#include "kv/util/feature_level.h"
#include "server/net/http/http_writer.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/node_members.h"

/* Returns true if the request locks a member key, and sets `*scope`. Other programs also lock keys
 * below "members/", but their values have no conn_url. */
static bool locks_member_key(const struct http_request *request, struct slice key,
                             struct slice *scope)
{
    struct slice suffix, host;
    uint32_t port;

    return request->method == HTTP_METHOD_PUT && http_has_param(request, "acquire") &&
           patroni_key_split(key, scope, &suffix) && slice_starts_with(suffix, PATRONI_MEMBERS) &&
           patroni_member_endpoint(request->body, &host, &port);
}

/* Returns true if Patroni or patronictl reads a whole cluster, and sets `*scope`. */
static bool reads_cluster(const struct http_request *request, struct slice key, struct slice *scope)
{
    *scope = key;
    return request->method == HTTP_METHOD_GET && http_has_param(request, "recurse") &&
           http_is_from_patroni(request) && slice_take_suffix(scope, SLICE_LITERAL("/"));
}

/* Returns true if reads must stand in for better evidence. A member without servers only reads. An
 * idle one also renews its session, and the servers list no member if the agent's token may not
 * write its node, or if the rule for the primary's name is off. */
static bool counts_reads(const struct client_scopes *scopes)
{
    return !membership_knows_scopes(scopes->daemon->membership) ||
           (scopes->renews && (scopes->listed || scopes->refused) && !scopes->found);
}

bool client_scopes_observe(void *context, struct http_request *request)
{
    struct client_scopes *scopes = context;
    struct membership *membership = scopes->daemon->membership;
    struct slice key = request->path, scope;

    if (membership == NULL) {
        return true;
    }
    scopes->renews |= slice_starts_with(request->path, SLICE_LITERAL("/v1/session/renew/")) &&
                      http_is_from_patroni(request);
    if (!slice_take_prefix(&key, SLICE_LITERAL("/v1/kv/"))) {
        return true;
    }
    const bool locks = locks_member_key(request, key, &scope);

    if ((locks || (counts_reads(scopes) && reads_cluster(request, key, &scope))) &&
        http_other_datacenter(request).size == 0) {
        scopes->found |= locks;
        membership_add_scope(membership, scope);
    }
    return true;
}

static void on_members(void *context, const struct upstream_response *response)
{
    struct client_scopes *scopes = context;
    struct reader list = reader_from(response->body);
    struct node_member member;
    struct slice scope;

    scopes->call = NULL;
    scopes->refused = response->status / 100 == 4;
    if (response->status != 200) {
        return;
    }
    while (node_members_next(&list, &member)) {
        if (patroni_leader_key(member.leader_key, &scope)) {
            scopes->found = true;
            membership_add_scope(scopes->daemon->membership, scope);
        }
    }
    scopes->listed = true;
    membership_confirm_scopes(scopes->daemon->membership);
}

/* An idle member does not write its key, so an agent could wait for that indefinitely. */
void client_scopes_tick(struct client_scopes *scopes)
{
    const struct config *config = scopes->daemon->config;
    struct buffer target = {0};

    if (scopes->listed || scopes->refused || scopes->call != NULL ||
        !upstream_has_fit_server(scopes->upstream)) {
        return;
    }
    buffer_append_text(&target, "/v1/internal/patroni-members/");
    http_path_escape(&target, slice_from_text(config->node_name));
    buffer_printf(&target, "?level=%d", FEATURE_LEVEL_MAX);
    const struct upstream_request request = {.method = "GET",
                                             .target = buffer_slice(&target),
                                             .token = acl_secret_for(&config->acl, ACL_USE_AGENT)};

    /* If memory runs out, the next tick tries again. */
    if (!target.failed) {
        scopes->call = upstream_call(scopes->upstream, &request, on_members, scopes);
    }
    buffer_deinit(&target);
}

void client_scopes_refresh(struct client_scopes *scopes)
{
    scopes->refused = false;
    client_scopes_tick(scopes);
}

void client_scopes_stop(struct client_scopes *scopes)
{
    upstream_cancel(scopes->call);
    scopes->call = NULL;
}
