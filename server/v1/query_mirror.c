/* Supplies DNS mirrors with the results of prepared queries (kv/catalog/query_result.h). Each entry
 * of a mirror holds the instances of one datacenter, and a blocking query keeps it current. */

#include <inttypes.h>
#include <stdlib.h>

#include "kv/catalog/primary.h"
#include "server/forward/router.h"
#include "server/v1/query.h"

/* Maximum size of a service's records that another datacenter returns for a prepared query. */
enum { FETCH_ANSWER_BYTES_MAX = 64 * 1024 * 1024 };

/* --- the local result --- */

/* The position of the watch for the query's service, which is known only after the read. */
enum { WATCH_SERVICE = 2 };

/* Gets the index of the result for `service`, and makes a blocking query wait for that service. */
static int result_index(struct http_request *request, struct store_txn *txn, struct slice service,
                        uint64_t *index)
{
    char *key = request->state;
    const size_t size = service.size <= CATALOG_NAME_BYTES_MAX ? service.size : 0;
    uint64_t indexes[3] = {0};
    int rc = store_index_get(txn, QUERY_INDEX, &indexes[0]);

    rc = rc != STORE_OK ? rc : acl_index(txn, &indexes[1]);
    if (rc == STORE_OK && size > 0) {
        rc = catalog_index_service(txn, service, &indexes[2]);
    }
    for (size_t i = 0; i < sizeof(indexes) / sizeof(indexes[0]); i++) {
        *index = indexes[i] > *index ? indexes[i] : *index;
    }
    for (size_t i = 0; i < size; i++) {
        key[i] = slice_lower(service.data[i]);
    }
    http_read_set_watch(request, WATCH_SERVICE, slice_from(key, size));
    return rc;
}

static int run_name(struct http_request *request, struct store_txn *txn,
                    struct http_read_result *result)
{
    struct buffer names = {0}, unknown = {0};
    const struct v1_query_site site = v1_query_site(v1_of(request), &names);
    /* The agent is a parameter, because requests with equal parameters share their response. */
    const struct v1_query_client client = {.caller = &request->caller,
                                           .agent = http_param_value(request, "agent"),
                                           .unknown_token = &unknown};
    struct query_run run = {.txn = txn, .site = &site};
    const bool found = query_run_find(&run, request->rest) == STORE_OK;
    int rc = result_index(request, txn, found ? run.query.service : SLICE_EMPTY, &result->index);

    result->content_type = "application/octet-stream";
    if (rc == STORE_OK && !http_read_blocks(request, result->index)) {
        rc = found ? query_run_put_result(&run, &client, &result->body)
                   : v1_query_result(txn, &site, &client, request->rest, &result->body);
    }
    query_run_deinit(&run);
    v1_query_seek_token(v1_of(request), &unknown);
    buffer_deinit(&names);
    return rc;
}

static void free_state(struct http_request *request)
{
    free(request->state);
}

void query_mirror_name(struct http_request *request)
{
    request->state = malloc(CATALOG_NAME_BYTES_MAX);
    request->on_free = free_state;
    if (request->state == NULL) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        return;
    }
    http_read_start(request, &(struct http_read_spec){.flags = QUERY_READ_FLAGS,
                                                      .watches = {{.topic = STORE_TOPIC_QUERY},
                                                                  {.topic = STORE_TOPIC_ACL},
                                                                  {.topic = STORE_TOPIC_SERVICE}},
                                                      .watch_count = WATCH_SERVICE + 1,
                                                      .run = run_name});
}

/* --- the instances of another datacenter --- */

struct v1_query_fetch {
    struct upstream_call *call;
    struct buffer query;  /* The encoded query, with its template filled in. */
    struct buffer result; /* The head of the result, to which the instances are appended. */
    bool gone;
    upstream_done done;
    void *context;
};

static void fetch_free(struct v1_query_fetch *fetch)
{
    buffer_deinit(&fetch->query);
    buffer_deinit(&fetch->result);
    free(fetch);
}

static void put_registration(struct buffer *out, const struct query *query,
                             const struct catalog_registration *registration)
{
    const unsigned flags = primary_mirror_flags(&registration->service);
    struct reader it = reader_from(registration->checks);
    struct query_health health = {0};
    struct catalog_check check;

    while (it.at < it.end && catalog_check_decode(reader_string(&it), &check)) {
        query_health_add(&health, query, flags, &check);
    }
    if (registration->has_service && !health.excluded &&
        query_matches(query, &registration->node, &registration->service, flags)) {
        query_result_put_instance(
            out, &(struct query_instance){
                     .node = registration->node,
                     .service = registration->service,
                     .weight = query_health_weight(&health, &registration->service)});
    }
}

/* Applies the query to the records of /v1/internal/service/. Returns false if they are invalid. */
static bool fetch_select(struct v1_query_fetch *fetch, struct slice records)
{
    struct catalog_registration registration;
    struct reader it = reader_from(records);
    struct query query;

    it.failed = !query_decode(buffer_slice(&fetch->query), &query);
    while (!it.failed && it.at < it.end) {
        if (!command_registration(reader_string(&it), &registration)) {
            return false;
        }
        put_registration(&fetch->result, &query, &registration);
    }
    return !it.failed && !fetch->result.failed;
}

static void fetch_on_answer(void *context, const struct upstream_answer *answer)
{
    struct v1_query_fetch *fetch = context;
    struct upstream_answer result = *answer;

    if (fetch->gone) {
        result = (struct upstream_answer){.status = V1_QUERY_GONE,
                                          .body = SLICE_LITERAL("the prepared query has changed")};
    } else if (answer->status == 200 && fetch_select(fetch, answer->body)) {
        result.body = buffer_slice(&fetch->result);
    } else if (answer->status == 200) {
        result = (struct upstream_answer){.body = SLICE_LITERAL("invalid response")};
    }
    fetch->done(fetch->context, &result);
    fetch_free(fetch);
}

static void fetch_send(struct v1_query_fetch *fetch, struct v1 *v1, const struct query_run *run,
                       struct slice datacenter, const struct v1_query_want *want)
{
    struct upstream_request request = {.method = "GET",
                                       .token = query_run_token(run, want->token),
                                       .answer_ms = want->answer_ms,
                                       .answer_bytes_max = FETCH_ANSWER_BYTES_MAX,
                                       .repeatable = true};
    struct buffer target = {0};

    query_encode(&fetch->query, &run->query);
    query_result_put_head(&fetch->result, &(struct query_result){.datacenter = datacenter});
    buffer_append_text(&target, "/v1/internal/service/");
    http_path_escape(&target, run->query.service);
    buffer_printf(&target, "?index=%" PRIu64 "&wait=%" PRIu64 "ms%s", want->index, want->wait_ms,
                  want->stale ? "&stale" : "");
    request.target = buffer_slice(&target);
    if (!target.failed && !fetch->query.failed) {
        fetch->call = router_call(v1->router, datacenter, &request, fetch_on_answer, fetch);
    }
    buffer_deinit(&target);
}

/* A server that follows a leader has almost all queries. If it has missed one, that query has no
 * instances in any mirror yet, so nothing is lost by reporting it as gone. */
static bool has_leader(const struct v1 *v1)
{
    struct replica_freshness freshness;

    replica_freshness(v1->replica, &freshness);
    return freshness.known_leader;
}

/* Sets fetch->call, unless the key may be of a query that this server has not applied yet. */
static void fetch_start(struct v1_query_fetch *fetch, struct v1 *v1, struct query_run *run,
                        const struct v1_query_want *want)
{
    struct query_failover_key key;
    struct buffer failover = {0};
    uint64_t index;

    if (!query_failover_key_parse(want->key, &key) ||
        store_index_get(run->txn, QUERY_INDEX, &index) != STORE_OK) {
        return;
    }
    /* The query's token must not be sent to a datacenter that the query does not name. */
    if (query_run_find(run, key.name) == STORE_OK && run->query.modify_index == key.version &&
        strings_contain(query_run_failover(run, &failover), key.datacenter)) {
        fetch_send(fetch, v1, run, key.datacenter, want);
    } else if (index >= key.version || has_leader(v1)) {
        /* A call to no datacenter fails in the next loop iteration, which defers the callback. */
        fetch->gone = true;
        fetch->call =
            router_call(v1->router, SLICE_EMPTY,
                        &(struct upstream_request){.method = "GET", .target = SLICE_LITERAL("/")},
                        fetch_on_answer, fetch);
    }
    buffer_deinit(&failover);
}

struct v1_query_fetch *v1_query_fetch(struct v1 *v1, const struct v1_query_want *want,
                                      upstream_done done, void *context)
{
    struct v1_query_fetch *fetch = calloc(1, sizeof(*fetch));
    struct buffer names = {0};
    const struct v1_query_site site = v1_query_site(v1, &names);
    struct store_txn txn;
    struct query_run run = {.txn = &txn, .site = &site};

    if (fetch != NULL && store_read_begin(v1->store, &txn) == STORE_OK) {
        fetch->done = done;
        fetch->context = context;
        fetch_start(fetch, v1, &run, want);
        store_read_end(&txn);
    }
    query_run_deinit(&run);
    buffer_deinit(&names);
    if (fetch != NULL && fetch->call == NULL) {
        fetch_free(fetch);
        return NULL;
    }
    return fetch;
}

void v1_query_fetch_cancel(struct v1_query_fetch *fetch)
{
    if (fetch != NULL) {
        upstream_cancel(fetch->call);
        fetch_free(fetch);
    }
}

static void failover_on_answer(void *context, const struct upstream_answer *answer)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;
    struct http_meta meta = {.index = true, .index_value = answer->index};
    int status =
        answer->status == 200 || answer->status == V1_QUERY_GONE ? (int)answer->status : 500;
    struct buffer body = {0};

    request->state = NULL;
    /* Another datacenter would take an error for an outage of this one, not of the third. */
    if (status == 500 && http_is_remote(request)) {
        query_result_put_head(&body, &(struct query_result){.failed = true});
        status = 200;
        meta.index_value = 1;
    } else {
        buffer_append_slice(&body, answer->body);
    }
    http_conn_enter(conn);
    http_reply_buffer(request, status, "application/octet-stream", &meta, &body);
    http_conn_leave(conn);
    buffer_deinit(&body);
}

static void failover_stop(struct http_request *request)
{
    v1_query_fetch_cancel(request->state);
    request->state = NULL;
}

void query_mirror_failover(struct http_request *request)
{
    if (!http_check_common(request, 0)) {
        return;
    }
    const uint64_t wait_ms = http_wait_ms(request);
    const struct v1_query_want want = {.key = request->rest,
                                       .token = http_token_abroad(request),
                                       .index = http_wait_index(request),
                                       .wait_ms = wait_ms * 7 / 8, /* The other side adds jitter. */
                                       .answer_ms = wait_ms + UPSTREAM_ANSWER_MS,
                                       .stale = http_has_param(request, "stale")};

    request->state = v1_query_fetch(v1_of(request), &want, failover_on_answer, request);
    request->on_free = request->on_cancel = failover_stop;
    request->sleeps = true;
    if (request->state == NULL) {
        http_reply_failure(request, 0, "this server cannot read the prepared query");
    }
}
