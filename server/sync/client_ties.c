/* Uses a blocking query to the servers to follow which services of a client agent's node are tied
 * to a Patroni cluster (the node's "ties"). */

#include "server/sync/client_ties.h"

#include <inttypes.h>

#include "server/http/http.h"

enum {
    TIES_WAIT_MS = 5 * 60 * 1000, /* The ?wait= time of the blocking query for this node's ties. */
    TIES_NEXT_MS = 20,            /* Delay before the next query after a successful response. */
    TIES_RETRY_MS = 1000,         /* Delay before the next query after a failure. */
    /* Delay before the next query after a 404, which means that the server's version does not
     * support ties. */
    TIES_UNKNOWN_MS = 60 * 1000,
};

static void ties_on_timer(uv_timer_t *timer);

static void ties_schedule(struct client_ties *ties, uint64_t delay_ms)
{
    /* Cannot fail, because the timer is not closing. */
    (void)uv_timer_start(&ties->timer, ties_on_timer, delay_ms, 0);
}

static void ties_on_response(void *context, const struct upstream_answer *answer)
{
    struct client_ties *ties = context;

    ties->call = NULL;
    ties->index = 0;
    if (answer->status == 200 && agent_set_ties(ties->agent, answer->body)) {
        ties->index = answer->index > 0 ? answer->index : 1;
        ties_schedule(ties, TIES_NEXT_MS);
    } else if (answer->status == 404) {
        /* Setting an empty list of ties cannot fail. */
        (void)agent_set_ties(ties->agent, SLICE_EMPTY);
        ties_schedule(ties, TIES_UNKNOWN_MS);
    } else {
        ties_schedule(ties, TIES_RETRY_MS);
    }
}

static void ties_on_timer(uv_timer_t *timer)
{
    struct client_ties *ties = timer->data;
    struct buffer target = {0};

    buffer_append_text(&target, "/v1/internal/ties/");
    http_path_escape(&target, slice_from_text(ties->config->node_name));
    buffer_printf(&target, "?index=%" PRIu64 "&wait=%dms", ties->index, TIES_WAIT_MS);
    if (!target.failed) {
        const struct upstream_request request = {
            .method = "GET",
            .target = buffer_slice(&target),
            .token = acl_secret_for(&ties->config->acl, ACL_USE_AGENT),
            .answer_ms = TIES_WAIT_MS + TIES_WAIT_MS / 8 + UPSTREAM_ANSWER_MS};

        ties->call = upstream_call(ties->upstream, &request, ties_on_response, ties);
    }
    buffer_deinit(&target);
    if (ties->call == NULL) { /* The query could not be sent for lack of memory, so retry later. */
        ties_schedule(ties, TIES_RETRY_MS);
    }
}

static void ties_cancel(struct client_ties *ties)
{
    if (ties->call != NULL) {
        upstream_cancel(ties->call);
        ties->call = NULL;
    }
}

void client_ties_start(struct client_ties *ties, uv_loop_t *loop, struct agent *agent,
                       struct upstream *upstream, const struct config *config)
{
    *ties = (struct client_ties){.agent = agent, .upstream = upstream, .config = config};
    (void)uv_timer_init(loop, &ties->timer); /* Cannot fail. */
    ties->timer.data = ties;
    ties_schedule(ties, 0);
}

void client_ties_refresh(struct client_ties *ties)
{
    if (ties->agent != NULL) {
        ties_cancel(ties);
        ties->index = 0;
        ties_schedule(ties, 0);
    }
}

void client_ties_stop(struct client_ties *ties)
{
    if (ties->agent != NULL) {
        ties_cancel(ties);
        uv_close((uv_handle_t *)&ties->timer, NULL);
        ties->agent = NULL;
    }
}
