/* Executes a prepared query for an HTTP request, and fails over to other datacenters. */

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/catalog/catalog_health.h"
#include "kv/catalog/instance_view.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/query.h"
#include "server/cluster/forward/router.h"
#include "server/state/json/catalog_json.h"

/* If a datacenter has not responded to a prepared query after this time, the next datacenter of the
 * failover list is asked as well. */
enum { FAILOVER_PATIENCE_MS = 1000 };

/* --- parameters --- */

/* Parses ?limit. A limit of 0 means none. Returns false if it is not a number. */
static bool parse_limit(const struct http_request *request, uint64_t *limit)
{
    struct slice text = http_param_value(request, "limit");
    const bool negative = slice_starts_with(text, SLICE_LITERAL("-"));
    struct errmsg err;

    *limit = 0;
    if (text.size == 0) {
        return true;
    }
    if (negative || text.data[0] == '+') {
        text = slice_from(text.data + 1, text.size - 1);
    }
    const bool valid = http_parse_u64(text, limit, &err);

    *limit = negative || *limit > INT32_MAX ? 0 : *limit;
    return valid;
}

static bool parse_connect(const struct http_request *request, bool *connect)
{
    const struct slice text = http_param_value(request, "connect");

    *connect = false;
    return text.size == 0 || slice_parse_bool(text, connect);
}

/* Returns the address of the client. A Consul agent passes on the address of its own client. */
static struct slice client_address(const struct http_request *request)
{
    const struct slice forwarded = http_header(request, "X-Forwarded-For");

    if (http_is_call(request)) {
        return http_param_value(request, "source-ip");
    }
    for (size_t i = 0; i < forwarded.size; i++) {
        if (forwarded.data[i] == ',' || forwarded.data[i] == ' ') {
            return slice_from(forwarded.data, i);
        }
    }
    return forwarded.size > 0 ? forwarded : http_journal_origin(request).text[JOURNAL_ADDRESS];
}

/* Returns the node by whose distance the instances are sorted, QUERY_NEAR_IP or an empty slice. */
static struct slice near_node(const struct http_request *request, const struct query_run *run)
{
    const struct slice requested = http_param_value(request, "near");
    const struct slice near = requested.size > 0 ? requested : run->query.near;

    if (slice_equal(near, SLICE_LITERAL("_agent"))) {
        return http_is_call(request) ? http_param_value(request, "agent") : v1_node_of(request);
    }
    return near;
}

/* --- the response --- */

/* Appends the response up to the value of Nodes. */
static void put_head(struct buffer *out, const struct query *query)
{
    json_open(out, '{');
    json_member_string(out, "Service", query->service);
    json_member_open(out, "DNS", '{');
    json_member_string(out, "TTL", query->ttl);
    buffer_append_char(out, '}');
    json_member(out, "Nodes");
}

static void put_tail(struct buffer *out, const struct http_request *request,
                     struct slice datacenter, size_t failovers)
{
    json_member_string(out, "Datacenter", datacenter);
    json_member_u64(out, "Failovers", failovers);
    query_put_meta(out, request);
    buffer_append_char(out, '}');
}

static void put_instance(struct listing *listing, const struct query_run *run,
                         const struct query_instance *instance)
{
    struct buffer *out = listing->out;
    struct catalog_health *checks = &listing->health;
    const struct catalog_node node = listing_node_shown(listing->request, &instance->node);
    const struct instance_view view = instance_view_get(run->txn, &instance->service);
    struct catalog_service service = instance->service;
    const struct catalog_check *check;

    instance_view_show_tags(&view, &service.tags, &listing->tags);
    store_require_memory(run->txn, !listing->tags.failed);
    catalog_health_begin(checks, run->txn, instance->node.name, instance->service.id);
    json_open(out, '{');
    json_member(out, "Node");
    catalog_json_node(out, &node, run->site->datacenter);
    json_member(out, "Service");
    listing_put_service(listing, &service);
    json_member_open(out, "Checks", '[');
    while ((check = catalog_health_next(checks)) != NULL) {
        const struct catalog_check shown = instance_view_show_check(&view, &service, check);

        listing_put_check(listing, &shown);
    }
    buffer_append_text(out, "]}");
}

/* --- failover --- */

struct attempt {
    struct failover *failover;
    struct slice datacenter;
    struct upstream_call *call; /* NULL unless the response is outstanding. */
};

struct failover {
    struct http_request *request;
    uv_timer_t timer;
    struct buffer names, definition, token;
    struct buffer response; /* The response, up to the value of Nodes. */
    struct slice responded; /* The last datacenter that responded without instances. */
    struct errmsg problem;  /* Why a datacenter could not be asked; empty if all could. */
    size_t count, started, outstanding;
    struct attempt attempts[ROUTER_DATACENTERS_MAX];
};

static void failover_on_closed(uv_handle_t *handle)
{
    struct failover *failover = handle->data;

    buffer_deinit(&failover->names);
    buffer_deinit(&failover->definition);
    buffer_deinit(&failover->token);
    buffer_deinit(&failover->response);
    free(failover);
}

/* Runs when the request ends or is cancelled. */
static void failover_stop(struct http_request *request)
{
    struct failover *failover = request->state;

    if (failover == NULL) {
        return;
    }
    request->state = NULL;
    for (size_t i = 0; i < failover->started; i++) {
        upstream_cancel(failover->attempts[i].call);
    }
    uv_close((uv_handle_t *)&failover->timer, failover_on_closed);
}

/* Responds with `nodes`, which `datacenter` returned. If there are none and some datacenter could
 * not be asked, responds with an error: an empty list would claim that no instance exists. */
static void failover_reply(struct failover *failover, struct slice nodes, struct slice datacenter,
                           size_t failovers)
{
    struct http_request *request = failover->request;
    struct http_conn *conn = request->conn;
    struct buffer *out = &failover->response;

    buffer_append_slice(out, nodes.size > 0 ? nodes : SLICE_LITERAL("[]"));
    put_tail(out, request, datacenter, failovers);
    http_conn_enter(conn);
    failover_stop(request); /* `failover` stays allocated until the next loop iteration. */
    if (nodes.size == 0 && failover->problem.text[0] != '\0') {
        http_reply_failure(request, QUERY_READ_FLAGS, failover->problem.text);
    } else {
        http_read_finish(request, out);
    }
    http_conn_leave(conn);
}

static void attempt_on_response(void *context, const struct upstream_response *response);
static void failover_on_timer(uv_timer_t *timer);

static void attempt_failed(const struct attempt *attempt, struct slice reason)
{
    (void)errmsg_set(&attempt->failover->problem, 0, "failover to datacenter '%.*s' failed: %.*s",
                     (int)attempt->datacenter.size, attempt->datacenter.data, (int)reason.size,
                     reason.data);
}

/* Asks the next datacenter, and responds if there is nothing left to wait for. */
static void failover_advance(struct failover *failover)
{
    const struct http_request *request = failover->request;
    char target[96];
    uint64_t limit;

    (void)parse_limit(request, &limit);
    (void)snprintf(target, sizeof(target), "/v1/internal/query/remote?limit=%" PRIu64 "%s", limit,
                   http_has_param(request, "stale") ? "&stale" : "");
    const struct upstream_request call = {.method = "POST",
                                          .target = slice_from_text(target),
                                          .token = buffer_slice(&failover->token),
                                          .body = buffer_slice(&failover->definition),
                                          .translates = http_translates(request),
                                          .repeatable = true};

    while (failover->started < failover->count) {
        struct attempt *attempt = &failover->attempts[failover->started++];

        /* The call to a datacenter that is known to be unreachable fails at once. */
        attempt->call = router_call(v1_of(request)->router, attempt->datacenter, &call,
                                    attempt_on_response, attempt);
        if (attempt->call != NULL) {
            failover->outstanding++;
            (void)uv_timer_start(&failover->timer, failover_on_timer, FAILOVER_PATIENCE_MS, 0);
            return;
        }
        attempt_failed(attempt, SLICE_LITERAL("out of memory"));
    }
    if (failover->outstanding == 0) {
        failover_reply(failover, SLICE_EMPTY, failover->responded, failover->count);
    }
}

static void failover_on_timer(uv_timer_t *timer)
{
    failover_advance(timer->data);
}

static void attempt_on_response(void *context, const struct upstream_response *response)
{
    struct attempt *attempt = context;
    struct failover *failover = attempt->failover;
    const size_t number = (size_t)(attempt - failover->attempts) + 1;
    const struct slice nodes = response->status == 200
                                   ? json_cut_member(response->body, SLICE_LITERAL("\"Nodes\":"))
                                   : SLICE_EMPTY;

    attempt->call = NULL;
    failover->outstanding--;
    if (nodes.size > 0) {
        failover->responded = attempt->datacenter;
    } else {
        attempt_failed(attempt, response->status == 200 ? SLICE_LITERAL("invalid response")
                                                        : response->body);
    }
    if (slice_starts_with(nodes, SLICE_LITERAL("[{"))) {
        failover_reply(failover, nodes, attempt->datacenter, number);
    } else if (number == failover->started || failover->outstanding == 0) {
        failover_advance(failover);
    }
}

/* Starts to ask the query's other datacenters, and sets chunk->deferred, if there are any. */
static void failover_start(struct http_request *request, const struct query_run *run,
                           struct http_chunk *chunk)
{
    struct failover *failover = calloc(1, sizeof(*failover));
    struct query sent = run->query;
    struct slice secret;

    if (failover == NULL) {
        store_fail(run->txn, STORE_ENOMEM);
        return;
    }
    failover->request = request;
    failover->responded = slice_from_text(run->site->datacenter);
    (void)uv_timer_init(v1_of(request)->loop, &failover->timer); /* cannot fail */
    failover->timer.data = request->state = failover;
    request->on_free = request->on_cancel = failover_stop;

    struct reader it = strings_begin(query_run_failover(run, &failover->names));

    while (failover->count < ROUTER_DATACENTERS_MAX &&
           strings_next(&it, &failover->attempts[failover->count].datacenter)) {
        failover->attempts[failover->count++].failover = failover;
    }
    sent.token = SLICE_EMPTY; /* It travels as the request's token, unless it is local. */
    sent.as_targets = false;  /* Consul 1.8 knows only Failover.Datacenters. */
    query_put_json(&failover->definition, &sent);
    const int rc = http_token_abroad(request, &secret);

    if (rc != STORE_OK) {
        store_fail(run->txn, rc);
        return;
    }
    buffer_append_slice(&failover->token, query_run_token(run, secret));
    put_head(&failover->response, &run->query);
    store_require_memory(run->txn, !failover->names.failed && !failover->definition.failed &&
                                       !failover->token.failed);
    if (!store_ok(run->txn)) {
        return; /* This datacenter may have instances after all. */
    }
    /* The timer starts the first attempt, because the response must not be sent within the read. */
    chunk->done = chunk->deferred = failover->count > 0;
    if (chunk->deferred) {
        (void)uv_timer_start(&failover->timer, failover_on_timer, 0, 0);
    }
}

/* --- execution in chunks --- */

static void execution_free(void *state)
{
    struct query_execution *execution = state;

    query_run_deinit(&execution->run);
    buffer_deinit(&execution->names);
    listing_order_free(execution->order);
    free(execution);
}

bool query_execution_start(struct listing *listing)
{
    struct query_execution *execution = calloc(1, sizeof(*execution));

    if (execution == NULL) {
        return store_fail(listing->txn, STORE_ENOMEM);
    }
    execution->site = query_site_of(listing->request, &execution->names);
    execution->run = (struct query_run){.txn = listing->txn, .site = &execution->site};
    listing->chunk->state = execution;
    listing->chunk->on_free = execution_free;
    listing->chunk->indexed = true;
    return true;
}

/* Sets run->query to the definition in the request's body. Returns 0 or QUERY_EFAILED. */
static int execution_read_body(const struct http_request *request, struct query_run *run)
{
    json_t *root = json_loadb(request->body.data, request->body.size, JSON_ALLOW_NUL, NULL);
    struct query_form form = {0};
    int rc = errmsg_set(&run->err, QUERY_EFAILED, "the body is not a query");

    if (root != NULL && query_form_read(&form, root, &run->err) &&
        query_form_fits(&form, &run->err)) {
        rc = query_run_copy(run, &form.query);
    }
    query_form_deinit(&form);
    json_decref(root);
    return rc;
}

/* Finds the query and its permissions. A query that another datacenter sent is not sorted and does
 * not fail over. Returns 0 or a refusal. */
static int execution_begin(const struct http_request *request, struct query_execution *execution)
{
    struct query_run *run = &execution->run;
    bool connect;

    execution->remote = request->method == HTTP_METHOD_POST;
    const int refusal = execution->remote ? execution_read_body(request, run)
                                          : query_run_resolve(run, request->rest);

    if (refusal != 0) {
        return refusal;
    }
    (void)parse_connect(request, &connect);
    run->query.connect |= connect;
    if (!query_run_find_permissions(run, &request->caller)) {
        if (store_ok(run->txn)) {
            acl_lookups_add(v1_of(request)->acl_lookups, run->query.token);
        }
        return QUERY_ETOKEN;
    }
    execution->near = execution->remote ? SLICE_EMPTY : near_node(request, run);
    execution->phase =
        slice_equal(execution->near, QUERY_NEAR_IP) ? QUERY_FINDS_CLIENT : QUERY_SELECTS;
    execution->order = listing_order_new();
    store_require_memory(run->txn, execution->order != NULL);
    return 0;
}

/* Each of the next three functions continues one phase. It returns true when the phase is complete,
 * and false when the chunk is full. */

static bool execution_find_client(struct listing *listing, struct query_execution *execution)
{
    const struct slice address = client_address(listing->request);
    struct catalog_node node;

    execution->near = SLICE_EMPTY;
    if (address.size == 0) {
        return true;
    }
    listing_resume(listing->chunk, &listing->scan);
    while (catalog_nodes_next(&listing->scan, &node)) {
        if (slice_equal(node.address, address)) {
            execution->near = node.name;
            return true;
        }
        if (listing_full(listing)) {
            listing_pause(listing, listing->scan.key);
            return false;
        }
    }
    return true;
}

static bool execution_select(struct listing *listing, struct query_execution *execution)
{
    struct store_txn *txn = listing->txn;
    const struct slice near = execution->near;
    const bool located = near.size > 0 && coordinate_find(txn, near, &listing->from);
    struct buffer *entry = &listing->scratch;
    struct query_instance instance;
    bool selected;

    listing_resume(listing->chunk, &listing->scan);
    while (query_run_next(&execution->run, &listing->scan, near.size > 0, &instance, &selected)) {
        if (selected) {
            const double distance =
                query_distance(&instance, near, located ? &listing->from : NULL);

            /* The random prefix shuffles the instances that are equally far away. */
            buffer_clear(entry);
            buffer_put_u64(entry, http_request_random(listing->request));
            buffer_append_slice(entry, listing->scan.key);
            listing_order_add(execution->order, txn, distance, store_bytes(txn, entry));
        }
        if (listing_full(listing)) {
            listing_pause(listing, listing->scan.key);
            return false;
        }
    }
    return true;
}

static bool execution_write(struct listing *listing, struct query_execution *execution)
{
    struct catalog_scan *scan = &listing->scan;
    struct query_instance instance;
    struct slice entry;

    while (execution->left > 0 && listing_order_next(execution->order, &entry)) {
        catalog_scan_seek(scan,
                          slice_from(entry.data + sizeof(uint64_t), entry.size - sizeof(uint64_t)));
        /* The instance must exist, because all chunks read the same snapshot. */
        if (!store_require(listing->txn,
                           catalog_instances_next(scan, &instance.service, &instance.node))) {
            return false;
        }
        listing_open(listing);
        put_instance(listing, &execution->run, &instance);
        execution->left--;
        if (listing_full(listing)) {
            return false;
        }
    }
    return true;
}

/* Fails over, or begins the response with the local instances. */
static void execution_on_selected(struct listing *listing, struct query_execution *execution)
{
    const struct query_run *run = &execution->run;
    uint64_t limit;

    (void)http_shows(listing->request, !run->hidden);
    if (!execution->remote && run->count == 0 && run->site->others.count > 0) {
        failover_start(listing->request, run, listing->chunk);
        if (listing->chunk->deferred) {
            return;
        }
    }
    (void)parse_limit(listing->request, &limit);
    execution->left = limit == 0 ? run->count : limit;
    execution->phase = QUERY_WRITES;
    put_head(listing->out, &run->query);
}

/* Continues the current phase. Returns false if the chunk has ended before the phase. */
static bool execution_step(struct listing *listing, struct query_execution *execution)
{
    static bool (*const phases[])(struct listing *, struct query_execution *) = {
        [QUERY_FINDS_CLIENT] = execution_find_client,
        [QUERY_SELECTS] = execution_select,
        [QUERY_WRITES] = execution_write};

    if (execution->phase == QUERY_FINDS_CLIENT) {
        catalog_nodes_begin(&listing->scan, listing->txn);
    } else {
        catalog_instances_begin(&listing->scan, listing->txn, execution->run.query.service);
    }
    const bool complete = phases[execution->phase](listing, execution);

    catalog_scan_end(&listing->scan);
    if (!complete) {
        return false;
    }
    buffer_clear(&listing->chunk->last);
    switch (execution->phase) {
    case QUERY_FINDS_CLIENT:
        execution->phase = QUERY_SELECTS;
        break;
    case QUERY_SELECTS:
        execution_on_selected(listing, execution);
        break;
    case QUERY_WRITES:
        listing_close(listing);
        put_tail(listing->out, listing->request, slice_from_text(execution->site.datacenter), 0);
        break;
    }
    return true;
}

static void execution_chunk(struct http_request *request, struct store_txn *txn,
                            struct http_chunk *chunk)
{
    struct listing listing = listing_of(request, txn, chunk);
    const bool first = chunk->state == NULL;

    if (first && !query_execution_start(&listing)) {
        return;
    }
    struct query_execution *execution = chunk->state;
    const int refusal = first ? execution_begin(request, execution) : 0;

    if (refusal != 0) {
        struct http_read_result result = {.body = *chunk->out};

        query_read_refuse(request, &execution->run, refusal, &result);
        *chunk->out = result.body;
        chunk->status = result.status;
        chunk->done = chunk->error = true;
    }
    while (store_ok(txn) && !chunk->done && execution_step(&listing, execution)) {
    }
    listing_deinit(&listing);
}

/* --- handlers --- */

void query_execute(struct http_request *request)
{
    uint64_t limit;
    bool connect;

    if (!parse_limit(request, &limit)) {
        http_reply_failure(request, 0, "Bad limit: strconv.Atoi: invalid syntax");
    } else if (!parse_connect(request, &connect)) {
        http_reply_failure(request, 0, "Error parsing 'connect' value: invalid syntax");
    } else {
        http_read_start(request,
                        &(struct http_read_spec){.flags = QUERY_READ_FLAGS | HTTP_READ_CACHEABLE,
                                                 .chunk = execution_chunk});
    }
}

void query_execute_remote(struct http_request *request)
{
    if (http_body_json_admit(request)) {
        http_read_start(
            request, &(struct http_read_spec){.flags = QUERY_READ_FLAGS, .chunk = execution_chunk});
    }
}
