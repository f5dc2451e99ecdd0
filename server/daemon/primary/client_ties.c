/* Uses a blocking query to the servers to follow which services of a client agent's node are tied
 * to a Patroni cluster (the node's "ties"). */

#include "server/daemon/primary/client_ties.h"

#include "kv/util/feature_level.h"
#include "server/net/http/http_writer.h"

enum {
    TIES_WAIT_MS = 5 * 60 * 1000, /* The ?wait= time of the blocking query for this node's ties. */
    TIES_POLL_MS = 1000, /* The ?wait= time while PRIMARY_CONTRADICTED decides about an instance. */
    TIES_NEXT_MS = 20,   /* Delay before the next query after a successful response. */
    /* The pause between two requests for the node's Patroni members. They are polled, because every
     * write of a member key would wake a blocking query. */
    MEMBERS_POLL_MS = 1500,
    MEMBERS_RETRY_MS = 10 * 1000, /* The pause after a request has failed. */
};

static void put_target(struct buffer *out, const char *path, const struct config *config)
{
    buffer_append_text(out, path);
    http_path_escape(out, slice_from_text(config->node_name));
    buffer_printf(out, "?level=%d", FEATURE_LEVEL_MAX);
}

static struct slice ties_prepare(void *context, struct buffer *target)
{
    const struct client_ties *ties = context;

    put_target(target, "/v1/internal/ties/", ties->config);
    return acl_secret_for(&ties->config->acl, ACL_USE_AGENT);
}

static void ties_on_response(void *context, const struct upstream_response *response)
{
    struct client_ties *ties = context;

    if (response->status == 200 && !agent_set_ties(ties->agent, response->body)) {
        blocking_query_restart(&ties->query, BLOCKING_QUERY_RETRY_MS);
    }
}

static void members_on_response(void *context, const struct upstream_response *response)
{
    struct client_ties *ties = context;
    uint64_t pause_ms = MEMBERS_RETRY_MS;

    if (response->status == 200 && agent_set_members(ties->agent, response->body)) {
        pause_ms = MEMBERS_POLL_MS;
    }
    ties->members_call = NULL;
    ties->members_due_ms = uv_now(ties->query.options.loop) + pause_ms;
}

static void members_poll(struct client_ties *ties)
{
    struct buffer target = {0};

    if (!ties->query.running || ties->members_call != NULL ||
        uv_now(ties->query.options.loop) < ties->members_due_ms ||
        !agent_needs_members(ties->agent)) {
        return;
    }
    put_target(&target, "/v1/internal/patroni-members/", ties->config);
    const struct upstream_request request = {.method = "GET",
                                             .target = buffer_slice(&target),
                                             .token =
                                                 acl_secret_for(&ties->config->acl, ACL_USE_AGENT)};

    /* If memory runs out, the next tick tries again. */
    if (!target.failed) {
        ties->members_call =
            upstream_call(ties->query.options.upstream, &request, members_on_response, ties);
    }
    buffer_deinit(&target);
}

void client_ties_start(struct client_ties *ties, uv_loop_t *loop, struct agent *agent,
                       struct upstream *upstream, const struct config *config)
{
    const struct blocking_query_options options = {.loop = loop,
                                                   .upstream = upstream,
                                                   .wait_ms = TIES_WAIT_MS,
                                                   .pause_ms = TIES_NEXT_MS,
                                                   .context = ties,
                                                   .prepare = ties_prepare,
                                                   .on_response = ties_on_response};

    *ties = (struct client_ties){.agent = agent, .config = config};
    agent_await_ties(agent);
    blocking_query_start(&ties->query, &options);
}

void client_ties_refresh(struct client_ties *ties)
{
    if (ties->query.running) {
        agent_await_ties(ties->agent);
        blocking_query_restart(&ties->query, 0);
    }
}

void client_ties_tick(struct client_ties *ties)
{
    const bool polls = ties->query.running && agent_first_inherited(ties->agent) != NULL;

    if (polls != (ties->query.options.wait_ms == TIES_POLL_MS)) {
        ties->query.options.wait_ms = polls ? TIES_POLL_MS : TIES_WAIT_MS;
        blocking_query_restart(&ties->query, 0);
    }
    blocking_query_tick(&ties->query);
    members_poll(ties);
}

void client_ties_stop(struct client_ties *ties)
{
    upstream_cancel(ties->members_call);
    ties->members_call = NULL;
    blocking_query_stop(&ties->query);
}
