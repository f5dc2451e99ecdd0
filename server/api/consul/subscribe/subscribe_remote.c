/* Follows a service of another datacenter for one subscriber, with a blocking query, which also
 * works if that datacenter runs Consul. The other datacenter applies the token and the rule for the
 * primary's name. */

#include <stdlib.h>

#include "kv/util/percent.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/cluster/forward/blocking_query.h"

enum { REMOTE_WAIT_MS = 60 * 1000 };

struct remote_watch {
    struct blocking_query query;
    remote_watch_handler on_change;
    void *context;
    struct feed_view *view; /* NULL before the first response. */
    struct buffer path, token;
    char datacenter[ROUTER_NAME_BYTES_MAX + 1];
};

static struct slice watch_prepare(void *context, struct buffer *target)
{
    const struct remote_watch *watch = context;

    buffer_append_slice(target, buffer_slice(&watch->path));
    return buffer_slice(&watch->token);
}

static void watch_destroy(void *context)
{
    struct remote_watch *watch = context;

    feed_view_unref(watch->view);
    buffer_deinit(&watch->path);
    buffer_deinit(&watch->token);
    free(watch);
}

static void watch_on_response(void *context, const struct upstream_response *response)
{
    struct remote_watch *watch = context;
    char problem[256] = "the other datacenter sent an invalid response, or memory ran out";
    struct feed_view *view;

    if (response->status == 200 &&
        view_decode(response->body, watch->datacenter, watch->view, &view) == 0) {
        feed_view_unref(watch->view);
        view->index = response->index > 0 ? response->index : 1; /* 0 would mean no data. */
        watch->view = view;
        watch->on_change(watch->context, view, response->body.size, NULL);
        return;
    }
    if (response->status != 200 && response->body.size > 0) {
        const size_t size = response->body.size < sizeof(problem) ? response->body.size : 0;

        (void)slice_copy_text(slice_from(response->body.data, size), problem, sizeof(problem));
    }
    watch->on_change(watch->context, NULL, 0, problem);
}

int remote_watch_new(const struct subscribe_options *options, const struct message_request *request,
                     remote_watch_handler on_change, void *context, struct remote_watch **out)
{
    struct remote_watch *watch = calloc(1, sizeof(*watch));
    struct store_txn txn = {0};

    if (watch == NULL) {
        return STORE_ENOMEM;
    }
    watch->on_change = on_change;
    watch->context = context;
    /* A name that does not fit is no known datacenter's, and neither is the empty one. */
    (void)slice_copy_text(request->datacenter, watch->datacenter, sizeof(watch->datacenter));
    buffer_append_text(&watch->path, "/v1/internal/service/");
    percent_encode(&watch->path, request->service, "");
    buffer_printf(&watch->path, "?level=%d", FEATURE_LEVEL_MAX);
    if (acl_secret_valid(request->token)) {
        store_read_begin(options->store, &txn);
        if (acl_may_travel(&txn, request->token)) {
            buffer_append_slice(&watch->token, request->token);
        }
    }
    store_require_memory(&txn, !watch->path.failed && !watch->token.failed);
    const int rc = store_read_end(&txn);

    if (rc != STORE_OK) {
        watch_destroy(watch);
        return rc;
    }
    const struct blocking_query_options query = {.loop = options->loop,
                                                 .router = options->router,
                                                 .datacenter = watch->datacenter,
                                                 .wait_ms = REMOTE_WAIT_MS,
                                                 .context = watch,
                                                 .prepare = watch_prepare,
                                                 .on_response = watch_on_response,
                                                 .on_stopped = watch_destroy};

    blocking_query_start(&watch->query, &query);
    *out = watch;
    return STORE_OK;
}

void remote_watch_free(struct remote_watch *watch)
{
    if (watch != NULL) {
        blocking_query_stop(&watch->query);
    }
}
