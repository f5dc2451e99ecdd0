/* Executes prepared queries on a server's DNS threads. */

#include "server/role/server_queries.h"

static bool queries_execute(void *context, struct store_txn *txn, const struct caller *caller,
                            struct slice name, struct slice address, struct buffer *out)
{
    struct server_queries *queries = context;
    struct buffer names = {0}, unknown = {0};

    (void)pthread_mutex_lock(&queries->lock);
    struct v1_query_site site = queries->site;
    const struct v1_query_client client = {.caller = caller,
                                           .agent = slice_from_text(queries->node_name),
                                           .address = address,
                                           .unknown_token = &unknown};

    if (site.others.count > 0) {
        buffer_append_slice(&names, site.others.packed);
        site.others.packed = buffer_slice(&names);
    }
    (void)pthread_mutex_unlock(&queries->lock);
    const bool ok = !names.failed && v1_query_result(txn, &site, &client, name, out) == STORE_OK;

    if (unknown.size > 0) {
        (void)pthread_mutex_lock(&queries->lock);
        buffer_deinit(&queries->unknown_token);
        queries->unknown_token = unknown;
        (void)pthread_mutex_unlock(&queries->lock);
    }
    buffer_deinit(&names);
    return ok;
}

void server_queries_refresh(struct server_queries *queries)
{
    (void)pthread_mutex_lock(&queries->lock);
    queries->site = v1_query_site(queries->v1, &queries->names);
    struct buffer unknown = queries->unknown_token;

    queries->unknown_token = (struct buffer){0};
    (void)pthread_mutex_unlock(&queries->lock);
    v1_query_seek_token(queries->v1, &unknown);
}

struct dns_queries server_queries_start(struct server_queries *out, struct v1 *v1)
{
    (void)pthread_mutex_init(&out->lock, NULL); /* cannot fail */
    out->v1 = v1;
    out->node_name = v1->config->node_name;
    server_queries_refresh(out);
    return (struct dns_queries){.context = out, .execute = queries_execute};
}

void server_queries_stop(struct server_queries *queries)
{
    if (queries->v1 != NULL) {
        (void)pthread_mutex_destroy(&queries->lock);
        buffer_deinit(&queries->names);
        buffer_deinit(&queries->unknown_token);
        queries->v1 = NULL;
    }
}
