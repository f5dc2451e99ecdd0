/* Fetches the instances that a local query finds in one of its failover datacenters. */

#include "server/cluster/query/query_fetch.h"

#include <stdlib.h>

#include "server/cluster/feed/feed_record.h"
#include "server/cluster/forward/router.h"
#include "server/cluster/query/query.h"
#include "server/consensus/consensus.h"
#include "server/net/http/http_writer.h"

/* Maximum size of a service's records that another datacenter returns for a prepared query. */
enum { FETCH_RESPONSE_BYTES_MAX = 64 * 1024 * 1024 };

struct query_fetch {
    struct upstream_call *call;
    struct buffer query;  /* The encoded query, with its template filled in. */
    struct buffer result; /* The head of the result, to which the instances are appended. */
    bool gone;
    upstream_done done;
    void *context;
};

static void fetch_free(struct query_fetch *fetch)
{
    buffer_deinit(&fetch->query);
    buffer_deinit(&fetch->result);
    free(fetch);
}

static void put_record(struct buffer *out, const struct query *query,
                       const struct feed_record *record)
{
    const struct catalog_registration *registration = &record->registration;
    struct reader it = reader_from(registration->checks);
    struct query_health health = {0};
    struct catalog_check check;

    while (catalog_registration_next_check(&it, &check)) {
        query_health_add(&health, query, &record->view, &check);
    }
    if (registration->has_service && !health.excluded &&
        query_matches(query, &registration->node, &registration->service, &record->view)) {
        query_result_put_instance(
            out, &(struct query_instance){
                     .node = registration->node,
                     .service = registration->service,
                     .weight = query_health_weight(&health, &registration->service)});
    }
}

/* Applies the query to the records of /v1/internal/service/. Returns false if they are invalid. */
static bool fetch_select(struct query_fetch *fetch, struct slice records)
{
    struct feed_record record;
    struct reader it = reader_from(records);
    struct query query;

    it.failed = !query_decode(buffer_slice(&fetch->query), &query);
    while (feed_record_next(&it, &record)) {
        put_record(&fetch->result, &query, &record);
    }
    return !it.failed && !fetch->result.failed;
}

static void fetch_on_response(void *context, const struct upstream_response *response)
{
    struct query_fetch *fetch = context;
    struct upstream_response result = *response;

    if (fetch->gone) {
        result = (struct upstream_response){
            .status = QUERY_FETCH_GONE, .body = SLICE_LITERAL("the prepared query has changed")};
    } else if (response->status == 200 && fetch_select(fetch, response->body)) {
        result.body = buffer_slice(&fetch->result);
    } else if (response->status == 200) {
        result = (struct upstream_response){.body = SLICE_LITERAL("invalid response")};
    }
    fetch->done(fetch->context, &result);
    fetch_free(fetch);
}

static void fetch_send(struct query_fetch *fetch, const struct query_fetch_options *options,
                       const struct query_run *run, struct slice datacenter,
                       const struct query_fetch_request *want)
{
    struct upstream_request request = {.method = "GET",
                                       .token = query_run_token(run, want->token),
                                       .index = want->index,
                                       .wait_ms = want->wait_ms,
                                       .timeout_ms = want->timeout_ms,
                                       .response_bytes_max = FETCH_RESPONSE_BYTES_MAX,
                                       .repeatable = true};
    struct buffer target = {0};

    query_encode(&fetch->query, &run->query);
    query_result_put_head(&fetch->result, &(struct query_result){.datacenter = datacenter});
    buffer_append_text(&target, "/v1/internal/service/");
    http_path_escape(&target, run->query.service);
    buffer_printf(&target, "?level=%d%s", FEATURE_LEVEL_MAX, want->stale ? "&stale" : "");
    request.target = buffer_slice(&target);
    if (store_ok(run->txn) && !target.failed && !fetch->query.failed) {
        fetch->call = router_call(options->router, datacenter, &request, fetch_on_response, fetch);
    }
    buffer_deinit(&target);
}

/* A server that follows a leader has almost all queries. If it has missed one, that query has no
 * instances in any mirror yet, so nothing is lost by reporting it as gone. */
static bool has_leader(const struct query_fetch_options *options)
{
    struct consensus_freshness freshness;

    consensus_freshness(options->consensus, &freshness);
    return freshness.known_leader;
}

/* Sets fetch->call, unless the key may be of a query that this server has not applied yet, or the
 * transaction fails. */
static void fetch_start(struct query_fetch *fetch, const struct query_fetch_options *options,
                        struct query_run *run, const struct query_fetch_request *want)
{
    struct query_failover_key key;
    struct buffer failover = {0};

    if (!query_failover_key_parse(want->key, &key)) {
        return;
    }
    const uint64_t index = store_index_get(run->txn, QUERY_INDEX);

    /* The query's token must not be sent to a datacenter that the query does not name. */
    if (query_run_resolve(run, key.name) == 0 && run->query.modify_index == key.version &&
        strings_contain(query_run_failover(run, &failover), key.datacenter)) {
        fetch_send(fetch, options, run, key.datacenter, want);
    } else if (store_ok(run->txn) && (index >= key.version || has_leader(options))) {
        /* A call to no datacenter fails in the next loop iteration, which defers the callback. */
        fetch->gone = true;
        fetch->call =
            router_call(options->router, SLICE_EMPTY,
                        &(struct upstream_request){.method = "GET", .target = SLICE_LITERAL("/")},
                        fetch_on_response, fetch);
    }
    buffer_deinit(&failover);
}

struct query_fetch *query_fetch_start(const struct query_fetch_options *options,
                                      const struct query_fetch_request *want, upstream_done done,
                                      void *context)
{
    struct query_fetch *fetch = calloc(1, sizeof(*fetch));
    struct buffer names = {0};
    const struct query_site site = query_site_get(options->config, options->router, &names);
    struct store_txn txn;
    struct query_run run = {.txn = &txn, .site = &site};

    if (fetch != NULL) {
        fetch->done = done;
        fetch->context = context;
        store_read_begin(options->store, &txn);
        fetch_start(fetch, options, &run, want);
        store_read_abort(&txn); /* fetch_start has asked it before sending anything. */
    }
    query_run_deinit(&run);
    buffer_deinit(&names);
    if (fetch != NULL && fetch->call == NULL) {
        fetch_free(fetch);
        return NULL;
    }
    return fetch;
}

void query_fetch_cancel(struct query_fetch *fetch)
{
    if (fetch != NULL) {
        upstream_cancel(fetch->call);
        fetch_free(fetch);
    }
}
