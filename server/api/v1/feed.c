/* Implements /v1/internal/feed, through which a DNS mirror polls its subscription to the change
 * feed (docs/internals/formats.md). A poll is an ordinary read, so it waits for the leader, is
 * authorized and is forwarded to other datacenters like any other. */

#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/v1/v1.h"
#include "server/cluster/feed/subscription.h"

/* A poll that may wait has ?index=1. The index of a response only has to be higher. */
enum { INDEX_WAITS = 1, INDEX_RESPONDS = 2 };

struct feed_state {
    struct subscription_poll poll;
    struct http_request *request;
};

static void feed_on_wake(struct subscription_poll *poll)
{
    http_read_wake(CONTAINER_OF(poll, struct feed_state, poll)->request);
}

static void feed_on_free(struct http_request *request)
{
    struct feed_state *state = request->state;

    subscription_poll_end(&state->poll, uv_now(v1_of(request)->loop));
    free(state);
}

static void feed_run(struct http_request *request, struct store_txn *txn,
                     struct http_read_result *result)
{
    struct feed_state *state = request->state;
    const enum subscription_result outcome =
        subscription_poll_run(v1_of(request)->subscriptions, &state->poll, txn, &request->caller,
                              http_read_blocks(request, INDEX_WAITS), &result->body);

    result->content_type = "application/octet-stream";
    result->index = outcome == SUBSCRIPTION_WAITS ? INDEX_WAITS : INDEX_RESPONDS;
    if (outcome == SUBSCRIPTION_GONE) {
        result->status = FEED_STATUS_GONE;
        result->error = true;
        buffer_append_text(&result->body, "the subscription has ended, create another one");
    }
    /* This makes the agent warn of its DNS token, even if that token is anonymous or unknown. */
    if (state->poll.denied) {
        http_note_hidden(request);
    }
    (void)http_shows(request, !state->poll.filtered); /* The records are already filtered. */
}

static bool feed_parse(const struct http_request *request, struct feed_request *out)
{
    struct errmsg err;

    *out = (struct feed_request){.edits = http_param_value(request, "edits"),
                                 .waits = http_wait_index(request) > 0,
                                 .once = http_has_param(request, "once")};
    return http_parse_u64(http_param_value(request, "subscription"), &out->subscription, &err) &&
           http_parse_u64(http_param_value(request, "position"), &out->position, &err) &&
           http_wait_index(request) <= INDEX_WAITS && feed_edits_valid(out->edits);
}

void v1_feed(struct http_request *request)
{
    /* The subscription wakes the poll for changes to its names, and http_token.c for a change of
     * its token. A read can wait only if it has a watch. */
    static const struct http_read_spec spec = {
        .watches = {{.topic = STORE_TOPIC_ACL}}, .watch_count = 1, .run = feed_run};
    struct feed_request parsed;

    if (!http_check_common(request, 0)) {
        return;
    }
    if (!feed_parse(request, &parsed)) {
        http_reply_error(request, 400, "invalid request for the change feed");
        return;
    }
    struct feed_state *state = malloc(sizeof(*state));

    if (state == NULL) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return;
    }
    *state = (struct feed_state){
        .poll = {.request = parsed, .budget = http_peer_budget(request), .on_wake = feed_on_wake},
        .request = request};
    request->state = state;
    request->on_free = feed_on_free;
    http_read_start(request, &spec);
}
