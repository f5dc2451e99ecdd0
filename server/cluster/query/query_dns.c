/* Executes prepared queries on a server's DNS threads. */

#include "server/cluster/query/query_dns.h"

#include "server/cluster/acl/acl_lookup.h"
#include "server/config/config.h"

static void queries_execute(void *context, struct store_txn *txn, const struct caller *caller,
                            struct slice name, struct slice address, struct buffer *out)
{
    struct query_dns *queries = context;
    struct buffer names = {0}, unknown = {0};

    (void)pthread_mutex_lock(&queries->lock);
    struct query_site site = queries->site;
    const struct query_client client = {.caller = caller,
                                        .agent = slice_from_text(queries->node_name),
                                        .address = address,
                                        .unknown_token = &unknown};

    if (site.others.count > 0) {
        buffer_append_slice(&names, site.others.packed);
        site.others.packed = buffer_slice(&names);
    }
    (void)pthread_mutex_unlock(&queries->lock);
    if (store_require_memory(txn, !names.failed)) {
        query_select(txn, &site, &client, name, out);
    }
    if (store_ok(txn) && unknown.size > 0) {
        (void)pthread_mutex_lock(&queries->lock);
        buffer_deinit(&queries->unknown_token);
        queries->unknown_token = unknown;
        (void)pthread_mutex_unlock(&queries->lock);
    } else {
        buffer_deinit(&unknown); /* An empty buffer can own memory too. */
    }
    buffer_deinit(&names);
}

void query_dns_refresh(struct query_dns *queries)
{
    (void)pthread_mutex_lock(&queries->lock);
    queries->site =
        query_site_get(queries->options.config, queries->options.router, &queries->names);
    struct buffer unknown = queries->unknown_token;

    queries->unknown_token = (struct buffer){0};
    (void)pthread_mutex_unlock(&queries->lock);
    acl_lookups_add(queries->options.lookups, buffer_slice(&unknown));
    buffer_deinit(&unknown);
}

struct dns_queries query_dns_start(struct query_dns *out, const struct query_dns_options *options)
{
    (void)pthread_mutex_init(&out->lock, NULL); /* cannot fail */
    out->options = *options;
    out->node_name = options->config->node_name;
    query_dns_refresh(out);
    return (struct dns_queries){.context = out, .execute = queries_execute};
}

void query_dns_stop(struct query_dns *queries)
{
    if (queries->options.config != NULL) {
        (void)pthread_mutex_destroy(&queries->lock);
        buffer_deinit(&queries->names);
        buffer_deinit(&queries->unknown_token);
        queries->options.config = NULL;
    }
}
