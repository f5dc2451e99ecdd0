/* Executes a prepared query for an HTTP request, and fails over to other datacenters. */

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/catalog/catalog_health.h"
#include "kv/catalog/primary.h"
#include "server/base/random.h"
#include "server/forward/router.h"
#include "server/json/catalog_json.h"
#include "server/v1/listing.h"
#include "server/v1/query.h"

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
    return forwarded.size > 0 ? forwarded : http_evidence(request).text[JOURNAL_ADDRESS];
}

/* Returns the node by whose distance the instances are sorted, or an empty slice. */
static struct slice near_node(const struct http_request *request, const struct query_run *run)
{
    const struct slice requested = http_param_value(request, "near");
    const struct slice near = requested.size > 0 ? requested : run->query.near;
    struct catalog_node node;

    if (slice_equal(near, SLICE_LITERAL("_agent"))) {
        return http_is_call(request) ? http_param_value(request, "agent") : v1_node_of(request);
    }
    if (slice_equal(near, QUERY_NEAR_IP)) {
        return query_node_at(run->txn, client_address(request), &node) == STORE_OK ? node.name
                                                                                   : SLICE_EMPTY;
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

static int put_instance(struct buffer *out, const struct http_request *request,
                        const struct query_run *run, const struct query_instance *instance,
                        struct catalog_health *checks)
{
    const bool call = http_is_call(request);
    const struct catalog_node node = listing_node_shown(request, &instance->node);
    const struct catalog_service service = listing_service_shown(request, &instance->service);
    const struct catalog_check *check;
    unsigned flags;
    int rc = primary_flags(run->txn, &instance->service, &flags);

    if (rc != STORE_OK || (rc = catalog_health_begin(checks, run->txn, instance->node.name,
                                                     instance->service.id)) != STORE_OK) {
        return rc;
    }
    json_open(out, '{');
    json_member(out, "Node");
    catalog_json_node(out, &node, run->site->datacenter);
    json_member(out, "Service");
    if (call) {
        catalog_json_service_exact(out, &service);
    } else {
        catalog_json_service(out, &service);
    }
    json_member_open(out, "Checks", '[');
    while ((check = catalog_health_next(checks)) != NULL) {
        const struct catalog_check shown = primary_check_shown(flags, check);

        if (call) {
            catalog_json_check_stored(out, &shown);
        } else {
            catalog_json_check(out, &shown);
        }
    }
    buffer_append_text(out, "]}");
    return STORE_OK;
}

/* Appends the response for the local instances, shuffled, sorted and cut to ?limit. */
static int put_local(struct buffer *out, const struct http_request *request,
                     const struct query_run *run, struct slice near)
{
    struct query_rank *ranks = calloc(run->count + 1, sizeof(*ranks));
    struct catalog_health checks = {0};
    struct coordinate origin;
    const bool located = near.size > 0 && coordinate_get(run->txn, near, &origin) == STORE_OK;
    uint64_t limit;
    int rc = STORE_OK;

    if (ranks == NULL) {
        return STORE_ENOMEM;
    }
    random_bytes(ranks, run->count * sizeof(*ranks));
    for (size_t i = 0; i < run->count; i++) {
        ranks[i].distance = query_distance(&run->instances[i], near, located ? &origin : NULL);
        ranks[i].index = (uint32_t)i;
    }
    query_ranks_sort(ranks, run->count);
    (void)parse_limit(request, &limit);
    put_head(out, &run->query);
    buffer_append_char(out, '[');
    for (size_t i = 0; rc == STORE_OK && i < run->count && (limit == 0 || i < limit); i++) {
        rc = put_instance(out, request, run, &run->instances[ranks[i].index], &checks);
    }
    buffer_append_char(out, ']');
    put_tail(out, request, slice_from_text(run->site->datacenter), 0);
    catalog_health_deinit(&checks);
    free(ranks);
    return rc;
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
        if (failover->attempts[i].call != NULL) {
            upstream_cancel(failover->attempts[i].call);
        }
    }
    uv_close((uv_handle_t *)&failover->timer, failover_on_closed);
}

/* Responds with `nodes`, which `datacenter` returned. If there are none and some datacenter could
 * not be asked, responds with an error: an empty list would claim that no instance exists. */
static void failover_reply(struct failover *failover, const json_t *nodes, struct slice datacenter,
                           size_t failovers)
{
    struct http_request *request = failover->request;
    struct http_conn *conn = request->conn;
    struct buffer *out = &failover->response;
    char *text = nodes == NULL ? NULL : json_dumps(nodes, JSON_COMPACT);

    out->failed |= nodes != NULL && text == NULL;
    buffer_append_text(out, text != NULL ? text : "[]");
    free(text);
    put_tail(out, request, datacenter, failovers);
    http_conn_enter(conn);
    failover_stop(request); /* `failover` stays allocated until the next loop iteration. */
    if (nodes == NULL && failover->problem.text[0] != '\0') {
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
        failover_reply(failover, NULL, failover->responded, failover->count);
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
    json_t *root = response->status == 200
                       ? json_loadb(response->body.data, response->body.size, JSON_ALLOW_NUL, NULL)
                       : NULL;
    const json_t *nodes = json_object_get(root, "Nodes");

    attempt->call = NULL;
    failover->outstanding--;
    if (json_is_object(root)) {
        failover->responded = attempt->datacenter;
    } else {
        attempt_failed(attempt, response->status == 200 ? SLICE_LITERAL("invalid response")
                                                        : response->body);
    }
    if (json_array_size(nodes) > 0) {
        failover_reply(failover, nodes, attempt->datacenter, number);
    } else if (number == failover->started || failover->outstanding == 0) {
        failover_advance(failover);
    }
    json_decref(root);
}

/* Starts to ask the query's other datacenters, and sets result->deferred, if there are any. */
static int failover_start(struct http_request *request, const struct query_run *run,
                          struct http_read_result *result)
{
    struct failover *failover = calloc(1, sizeof(*failover));
    struct query sent = run->query;

    if (failover == NULL) {
        return STORE_ENOMEM;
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
    query_put_json(&failover->definition, &sent);
    buffer_append_slice(&failover->token, query_run_token(run, http_token_abroad(request)));
    put_head(&failover->response, &run->query);
    if (failover->names.failed || failover->definition.failed || failover->token.failed) {
        return STORE_ENOMEM;
    }
    /* The timer starts the first attempt, because the response must not be sent within the read. */
    result->deferred = failover->count > 0;
    if (result->deferred) {
        (void)uv_timer_start(&failover->timer, failover_on_timer, 0, 0);
    }
    return STORE_OK;
}

/* --- handlers --- */

/* Executes run->query. A query that another datacenter sent is not sorted and does not fail
 * over. */
static int execute(struct http_request *request, struct query_run *run, bool remote,
                   struct http_read_result *result)
{
    const struct slice near = remote ? SLICE_EMPTY : near_node(request, run);
    bool connect;

    (void)parse_connect(request, &connect);
    run->query.connect |= connect;
    int rc = query_run_select(run, &request->caller, near.size > 0);

    (void)http_shows(request, !run->hidden);
    if (rc == QUERY_ETOKEN) {
        acl_lookups_add(v1_of(request)->acl_lookups, run->query.token);
    }
    if (rc == STORE_OK && !remote && run->count == 0 && run->site->others.count > 0) {
        rc = failover_start(request, run, result);
    }
    return rc != STORE_OK || result->deferred ? rc : put_local(&result->body, request, run, near);
}

static int run_execute(struct http_request *request, struct store_txn *txn,
                       struct http_read_result *result)
{
    struct buffer names = {0};
    const struct query_site site = query_site_of(request, &names);
    struct query_run run = {.txn = txn, .site = &site};
    int rc = query_run_find(&run, request->rest);

    rc = rc != STORE_OK ? rc : execute(request, &run, false, result);
    query_run_deinit(&run);
    buffer_deinit(&names);
    return query_read_failed(request, &run, rc, result);
}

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
                                                 .run = run_execute});
    }
}

static int run_remote(struct http_request *request, struct store_txn *txn,
                      struct http_read_result *result)
{
    json_t *root = json_loadb(request->body.data, request->body.size, JSON_ALLOW_NUL, NULL);
    struct buffer names = {0};
    const struct query_site site = query_site_of(request, &names);
    struct query_run run = {.txn = txn, .site = &site, .err = {"the body is not a query"}};
    struct query_form form = {0};
    int rc = QUERY_EFAILED;

    if (root != NULL && query_form_read(&form, root, &run.err) &&
        query_form_fits(&form, &run.err)) {
        run.query = form.query;
        rc = execute(request, &run, true, result);
    }
    query_form_deinit(&form);
    query_run_deinit(&run);
    buffer_deinit(&names);
    json_decref(root);
    return query_read_failed(request, &run, rc, result);
}

void query_execute_remote(struct http_request *request)
{
    http_read_start(request,
                    &(struct http_read_spec){.flags = QUERY_READ_FLAGS, .run = run_remote});
}
