/* Supplies DNS mirrors with the results of prepared queries (kv/catalog/query_result.h). Each entry
 * of a mirror holds the instances of one datacenter, and a blocking query keeps it current. */

#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/query.h"
#include "server/cluster/query/query_fetch.h"

/* --- the local result --- */

/* The positions of the watches whose keys are known only after the read. */
enum { WATCH_TOKEN = 1, WATCH_SERVICE = 2 };

struct watch_keys {
    char accessor[UUID_TEXT_BYTES];
    char service[CATALOG_NAME_BYTES_MAX];
};

/* Makes a blocking query wait for the token that filters its result, which may be stored in the
 * prepared query. If that token is unknown or can expire, the query waits for every token. The
 * changes that concern all tokens end the query in http_token.c. */
static void result_watch_token(struct http_request *request, const struct permissions *permissions)
{
    struct watch_keys *keys = request->state;
    struct slice prefix = SLICE_EMPTY;

    if (permissions != NULL && permissions->expires_ms == 0 &&
        permissions->accessor.size == sizeof(keys->accessor)) {
        prefix = slice_copy_lower(permissions->accessor, keys->accessor);
    }
    http_read_set_watch(request, WATCH_TOKEN, prefix);
}

/* Returns the index of the result for `service`, and makes a blocking query wait for it. */
static uint64_t result_index(struct http_request *request, struct store_txn *txn,
                             struct slice service)
{
    struct watch_keys *keys = request->state;
    const size_t size = service.size <= CATALOG_NAME_BYTES_MAX ? service.size : 0;
    const uint64_t index = max_u64(store_index_get(txn, QUERY_INDEX), acl_index(txn));

    http_read_set_watch(request, WATCH_SERVICE,
                        slice_copy_lower(slice_from(service.data, size), keys->service));
    return size > 0 ? max_u64(index, catalog_index_service(txn, service)) : index;
}

/* Finds the query and its index. Completes the response unless there are instances to read. */
static void name_begin(struct listing *listing, struct query_execution *execution,
                       const struct query_client *client)
{
    struct http_request *request = listing->request;
    struct http_chunk *chunk = listing->chunk;
    struct query_run *run = &execution->run;
    const bool found = query_run_resolve(run, request->rest) == 0;
    const bool permitted = found && query_run_find_permissions(run, client->caller);

    result_watch_token(request, found ? run->caller.permissions : client->caller->permissions);
    chunk->index = result_index(request, run->txn, found ? run->query.service : SLICE_EMPTY);
    chunk->done = true;
    if (http_read_blocks(request, chunk->index)) {
        return;
    }
    if (!found) {
        query_select(run->txn, run->site, client, request->rest, chunk->out);
    } else if (!permitted) {
        query_run_put_result(run, client, false, chunk->out);
    } else {
        chunk->done = false;
    }
}

/* Reads the next instances, and writes the result after the last one. */
static void name_collect(struct listing *listing, struct query_execution *execution,
                         const struct query_client *client)
{
    struct query_run *run = &execution->run;

    catalog_instances_begin(&listing->scan, run->txn, run->query.service);
    listing_resume(listing->chunk, &listing->scan);
    listing->chunk->done = true;
    while (query_run_collect_next(run, client, &listing->scan)) {
        if (listing_full(listing)) {
            listing_pause(listing, listing->scan.key);
            listing->chunk->done = false;
            break;
        }
    }
    catalog_scan_end(&listing->scan);
    if (listing->chunk->done) {
        query_run_put_result(run, client, true, listing->out);
    }
}

static void name_chunk(struct http_request *request, struct store_txn *txn,
                       struct http_chunk *chunk)
{
    struct listing listing = listing_of(request, txn, chunk);
    struct buffer unknown = {0};
    /* Equal requests must not share a response (HTTP_READ_SHARED). A request learns which stored
     * token to watch only from its own read. */
    const struct query_client client = {.caller = &request->caller,
                                        .agent = http_param_value(request, "agent"),
                                        .unknown_token = &unknown};

    if (chunk->state == NULL) {
        if (!query_execution_start(&listing)) {
            return;
        }
        name_begin(&listing, chunk->state, &client);
    }
    if (!chunk->done) {
        name_collect(&listing, chunk->state, &client);
    }
    if (store_ok(txn)) {
        acl_lookups_add(v1_of(request)->acl_lookups, buffer_slice(&unknown));
    }
    buffer_deinit(&unknown);
}

void query_mirror_name(struct http_request *request)
{
    request->state = malloc(sizeof(struct watch_keys));
    request->on_free = v1_free_state;
    if (request->state == NULL) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return;
    }
    http_read_start(request,
                    &(struct http_read_spec){.flags = QUERY_READ_FLAGS,
                                             .watches = {{.topic = STORE_TOPIC_QUERY},
                                                         {.topic = STORE_TOPIC_ACL, .prefix = true},
                                                         {.topic = STORE_TOPIC_SERVICE}},
                                             .watch_count = WATCH_SERVICE + 1,
                                             .chunk = name_chunk});
}

/* --- the instances of another datacenter --- */

static void failover_on_response(void *context, const struct upstream_response *response)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;
    struct http_meta meta = {.index = true, .index_value = response->index};
    int status = response->status == 200 || response->status == QUERY_FETCH_GONE
                     ? (int)response->status
                     : 500;
    struct buffer body = {0};

    request->state = NULL;
    /* Another datacenter would take an error for an outage of this one, not of the third. */
    if (status == 500 && http_is_remote(request)) {
        query_result_put_head(&body, &(struct query_result){.failed = true});
        status = 200;
        meta.index_value = 1;
    } else {
        buffer_append_slice(&body, response->body);
    }
    http_conn_enter(conn);
    http_reply_buffer(request, status, "application/octet-stream", &meta, &body);
    http_conn_leave(conn);
    buffer_deinit(&body);
}

static void failover_stop(struct http_request *request)
{
    query_fetch_cancel(request->state);
    request->state = NULL;
}

void query_mirror_failover(struct http_request *request)
{
    if (!http_check_common(request, 0)) {
        return;
    }
    struct slice token;

    if (!http_check_store(request, http_token_abroad(request, &token))) {
        return;
    }
    const struct v1 *v1 = v1_of(request);
    const struct query_fetch_options options = {
        .config = v1->config, .store = v1->store, .consensus = v1->consensus, .router = v1->router};
    const uint64_t wait_ms = http_wait_ms(request);
    const struct query_fetch_request want = {.key = request->rest,
                                             .token = token,
                                             .index = http_wait_index(request),
                                             .wait_ms =
                                                 wait_ms * 7 / 8, /* The other side adds jitter. */
                                             .stale = http_has_param(request, "stale")};

    request->state = query_fetch_start(&options, &want, failover_on_response, request);
    request->on_free = request->on_cancel = failover_stop;
    request->sleeps = true;
    if (request->state == NULL) {
        http_reply_failure(request, 0, "this server cannot read the prepared query");
    }
}
