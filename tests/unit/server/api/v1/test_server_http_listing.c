/* Tests catalog and health listings that the server reads from the store in chunks. However many
 * chunks a listing takes, it must be complete, ordered and filtered, and must use bounded
 * memory. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/http_client.h"

#include "server/api/http/http_conn.h"
#include "server/api/http/http_read.h"
#include "server/api/v1/listing.h"
#include "server/state/tables/coordinate.h"
#include "tests/unit/support/unit.h"

enum { NODES = LISTING_CHUNK_COUNT_MAX + 100, OUTPUT_BYTES = 700, INSTANCES = 600 };

/* Registers a node with one service instance and a check for that instance. */
static void add(struct http_fixture *fixture, const char *node, const char *service,
                const char *service_id, const char *status)
{
    static char output[OUTPUT_BYTES];
    struct catalog_registration registration = {.check_count = 1};
    struct catalog_check check = {.name = SLICE_LITERAL("alive"),
                                  .node = slice_from_text(node),
                                  .id = slice_from_text(service_id),
                                  .status = slice_from_text(status),
                                  .output = slice_from(output, sizeof(output)),
                                  .service_id = slice_from_text(service_id),
                                  .service_tags = STRINGS_NULL};
    struct buffer record = {0};
    struct buffer checks = {0};
    struct buffer command = {0};
    struct command_result result;

    memset(output, 'o', sizeof(output));
    registration.node.name = slice_from_text(node);
    registration.node.address = SLICE_LITERAL("127.0.0.1");
    registration.node.tagged_addresses = STRINGS_NULL;
    registration.node.meta = STRINGS_NULL;
    registration.has_service = true;
    registration.service.id = slice_from_text(service_id);
    registration.service.name = slice_from_text(service);
    registration.service.tags = STRINGS_NULL;
    registration.service.meta = STRINGS_NULL;
    registration.service.tagged_addresses = STRINGS_NULL;
    catalog_check_encode(&record, &check);
    buffer_put_string(&checks, buffer_slice(&record));
    registration.checks = buffer_slice(&checks);
    command_encode_register(&command, &registration);
    fake_apply(&fixture->consensus, &command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(&record);
    buffer_deinit(&checks);
    buffer_deinit(&command);
}

static void add_nodes(struct http_fixture *fixture, const char *service)
{
    char node[32];

    fake_begin(&fixture->consensus);
    for (int i = 0; i < NODES; i++) {
        (void)snprintf(node, sizeof(node), "n%05d", i);
        add(fixture, node, service, service, i % 1000 == 7 ? "critical" : "passing");
    }
    fake_commit(&fixture->consensus);
}

/* Stores the body of the client's only response in `out`, NUL-terminated and without chunk
 * framing. */
static void take_body(struct client *client, struct buffer *out)
{
    const char *at = client->data == NULL ? NULL : strstr(client->data, "\r\n\r\n");

    if (at == NULL) {
        fail_msg("no answer");
        return;
    }
    at += 4;
    buffer_clear(out);
    if (strstr(client->data, "Transfer-Encoding: chunked") == NULL) {
        buffer_append_text(out, at);
        buffer_append_char(out, '\0');
        return;
    }
    for (;;) {
        char *after;
        const size_t size = strtoul(at, &after, 16);

        assert_memory_equal(after, "\r\n", 2);
        if (size == 0) {
            break;
        }
        buffer_append(out, after + 2, size);
        at = after + 2 + size + 2;
    }
    buffer_append_char(out, '\0');
}

/* Requests `target` on a new connection and stores the response body in `body`. Returns the parsed
 * JSON, which the caller releases. */
static json_t *send_request(struct http_fixture *fixture, const char *target, struct buffer *body)
{
    struct client client;
    char request[512];
    json_error_t error;

    (void)snprintf(request, sizeof(request),
                   "GET %s HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", target);
    client_open(fixture, &client);
    client_send(fixture, &client, request);
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "HTTP/1.1 200 OK"), 1);
    take_body(&client, body);
    client_close(&client);
    assert_int_equal(fixture->server.http->stream_snapshots, 0);

    json_t *json = json_loads(body->data, 0, &error);
    assert_non_null(json);
    return json;
}

static void assert_nodes_in_order(const json_t *list, const char *member)
{
    size_t at = 0;
    char node[32];

    for (int i = 0; i < NODES; i++) {
        (void)snprintf(node, sizeof(node), "n%05d", i);
        const json_t *element = json_array_get(list, at);
        const json_t *name = json_object_get(element, member);

        if (json_is_object(name)) {
            name = json_object_get(name, "Node");
        }
        while (name != NULL && strcmp(json_string_value(name), "node1") == 0) {
            name = json_object_get(json_array_get(list, ++at), member);
        }
        assert_string_equal(json_string_value(name), node);
        at++;
    }
}

static void listings_of_many_chunks_are_whole_and_in_order(void **state)
{
    static const char *const targets[] = {
        "/v1/catalog/nodes",     "/v1/catalog/service/web", "/v1/health/state/any",
        "/v1/health/checks/web", "/v1/health/service/web",
    };
    struct http_fixture *fixture = *state;
    struct buffer body = {0};

    add_nodes(fixture, "web");
    for (size_t i = 0; i < sizeof(targets) / sizeof(targets[0]); i++) {
        json_t *list = send_request(fixture, targets[i], &body);

        assert_in_range(json_array_size(list), NODES, NODES + 1);
        assert_nodes_in_order(list, "Node");
        json_decref(list);
    }
    buffer_deinit(&body);
}

static void an_empty_chunk_does_not_end_the_response(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    char node[32];

    /* First add enough matching checks for the response to be sent in chunks. Then add so many
     * checks that do not match that a whole read step of the listing finds nothing. The one
     * matching check after them must still be listed. */
    add_nodes(fixture, "a");
    for (int i = 0; i < 2 * LISTING_CHUNK_COUNT_MAX; i++) {
        (void)snprintf(node, sizeof(node), "o%05d", i);
        add(fixture, node, "b", "b", "warning");
    }
    add(fixture, "p", "a", "a", "passing");
    json_t *list = send_request(fixture, "/v1/health/checks/a", &body);

    assert_int_equal(json_array_size(list), NODES + 1);
    json_decref(list);
    list = send_request(fixture, "/v1/health/state/any?filter=Status!=warning+and+ServiceID==a",
                        &body);
    assert_int_equal(json_array_size(list), NODES + 1);
    json_decref(list);
    buffer_deinit(&body);
}

static void a_filter_that_nothing_passes_leaves_an_empty_list(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};

    add_nodes(fixture, "web");
    json_t *list = send_request(fixture, "/v1/health/state/any?filter=Status==absent", &body);
    assert_string_equal(body.data, "[]");
    json_decref(list);
    list = send_request(fixture, "/v1/catalog/services?filter=ServiceName==absent", &body);
    assert_string_equal(body.data, "{}");
    json_decref(list);
    buffer_deinit(&body);
}

/* Appends a size-prefixed coordinate record to a batch. */
static void put_coordinate(struct buffer *batch, const char *node, double distance)
{
    struct coordinate coordinate = {.vec = {distance}, .error = 1.0 / 3, .adjustment = 1.0 / 3};
    struct buffer record = {0};

    coordinate.node = slice_from_text(node);
    /* Numbers with many digits make the listing long enough to be sent in chunks. */
    coordinate.height = 1.0 / 3;
    for (size_t i = 1; i < COORDINATE_DIMENSIONS; i++) {
        coordinate.vec[i] = 1.0 / 3;
    }
    coordinate_encode(&record, &coordinate);
    buffer_put_string(batch, buffer_slice(&record));
    buffer_deinit(&record);
}

static void store_coordinates(struct http_fixture *fixture, const struct buffer *batch)
{
    struct buffer command = {0};
    struct command_result result;

    command_encode_coordinates(&command, buffer_slice(batch));
    fake_apply(&fixture->consensus, &command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(&command);
}

/* Regression test: the list of all coordinates was built in one step, which blocked the event loop.
 * Any listing that grows with the catalog must be read and sent in chunks. */
static void coordinates_come_in_chunks_and_in_order(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer batch = {0};
    struct buffer body = {0};
    struct client client;
    json_error_t error;
    char node[32];

    add_nodes(fixture, "web");
    fake_begin(&fixture->consensus);
    for (int i = 0; i < 2 * NODES; i++) {
        (void)snprintf(node, sizeof(node), "%c%05d", i < NODES ? 'n' : 'o', i % NODES);
        if (i >= NODES) {
            add(fixture, node, "web", "web", "passing");
        }
        put_coordinate(&batch, node, i * 1e-3);
        if ((i + 1) % COORDINATE_BATCH_MAX == 0 || i + 1 == 2 * NODES) {
            store_coordinates(fixture, &batch);
            buffer_clear(&batch);
        }
    }
    fake_commit(&fixture->consensus);
    client_open(fixture, &client);
    client_send(fixture, &client,
                "GET /v1/coordinate/nodes HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "Transfer-Encoding: chunked\r\n"), 1);
    take_body(&client, &body);
    json_t *list = json_loads(body.data, 0, &error);
    assert_int_equal(json_array_size(list), 2 * NODES);
    assert_nodes_in_order(list, "Node");
    json_decref(list);
    client_close(&client);
    list = send_request(fixture, "/v1/coordinate/nodes?segment=other", &body);
    assert_string_equal(body.data, "[]");
    json_decref(list);
    buffer_deinit(&batch);
    buffer_deinit(&body);
}

static void nearest_nodes_come_first_across_chunks(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer batch = {0};
    struct buffer body = {0};
    char node[32];

    add_nodes(fixture, "web");
    /* Give every 20th node a coordinate, such that nodes with higher numbers are nearer to n01980.
     * The other nodes have no coordinate and must be listed last, by name. */
    for (int i = 0; i < 100; i++) {
        (void)snprintf(node, sizeof(node), "n%05d", i * 20);
        put_coordinate(&batch, node, (100 - i) * 1e-3);
    }
    store_coordinates(fixture, &batch);
    json_t *list = send_request(fixture, "/v1/health/service/web?near=n01980", &body);

    assert_int_equal(json_array_size(list), NODES);
    for (size_t i = 0; i < 100; i++) {
        (void)snprintf(node, sizeof(node), "n%05d", (99 - (int)i) * 20);
        assert_string_equal(json_string_value(json_object_get(
                                json_object_get(json_array_get(list, i), "Node"), "Node")),
                            node);
    }
    const char *before = "";
    for (size_t i = 100; i < NODES; i++) {
        const char *name = json_string_value(
            json_object_get(json_object_get(json_array_get(list, i), "Node"), "Node"));

        assert_true(strcmp(before, name) < 0);
        before = name;
    }
    json_decref(list);
    buffer_deinit(&batch);
    buffer_deinit(&body);
}

static void names_of_services_come_sorted_by_their_bytes(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    char name[32];

    for (int i = 0; i < NODES; i++) {
        (void)snprintf(name, sizeof(name), "%c-%05d", i % 2 == 0 ? 'a' : 'B', (i * 7919) % 50000);
        add(fixture, "n", name, name, "passing");
    }
    json_t *names = send_request(fixture, "/v1/catalog/services", &body);
    const char *key;
    const char *before = "";
    json_t *tags;

    assert_int_equal(json_object_size(names), NODES);
    /* visits the names in the order in which the response listed them */
    json_object_foreach(names, key, tags)
    {
        assert_true(strcmp(before, key) < 0);
        assert_int_equal(json_array_size(tags), 0);
        before = key;
    }
    json_decref(names);
    buffer_deinit(&body);
}

static void assert_usage(struct http_fixture *fixture, const char *member, json_int_t count)
{
    struct buffer body = {0};
    json_t *response = send_request(fixture, "/v1/operator/usage", &body);
    const json_t *usage =
        json_object_get(json_object_get(json_object_get(response, "Usage"), "dc1"), member);

    assert_true(json_is_integer(usage));
    assert_int_equal(json_integer_value(usage), count);
    json_decref(response);
    buffer_deinit(&body);
}

/* /v1/operator/usage reads the service instances from the store in chunks. A service whose
 * instances span two chunks must be counted only once. */
static void usage_counts_each_name_once_across_chunks(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    json_t *nodes;

    assert_usage(fixture, "Services", 0);
    add_nodes(fixture, "web");
    add(fixture, "n00001", "consul", "consul", "passing");
    add(fixture, "n00002", "Consul", "consul", "passing");
    add(fixture, "n00003", "WEB", "web2", "passing");
    add(fixture, "n00004", "web2", "web2", "passing");
    nodes = send_request(fixture, "/v1/catalog/nodes", &body);
    assert_usage(fixture, "Nodes", (json_int_t)json_array_size(nodes));
    assert_usage(fixture, "Services", 3);
    assert_usage(fixture, "ServiceInstances", NODES + 4);
    assert_usage(fixture, "BillableServiceInstances", NODES + 2);
    json_decref(nodes);
    buffer_deinit(&body);
}

static void each_instance_of_a_node_has_its_own_checks(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    char id[32];

    for (int i = 0; i < INSTANCES; i++) {
        (void)snprintf(id, sizeof(id), "%s-%03d", i % 2 == 0 ? "Web" : "web", i);
        add(fixture, "n", "web", id, i % 3 == 0 ? "critical" : "passing");
    }
    json_t *list = send_request(fixture, "/v1/health/service/web", &body);
    size_t at;
    json_t *element;

    assert_int_equal(json_array_size(list), INSTANCES);
    json_array_foreach(list, at, element)
    {
        const json_t *checks = json_object_get(element, "Checks");

        assert_int_equal(json_array_size(checks), 1);
        assert_string_equal(
            json_string_value(json_object_get(json_array_get(checks, 0), "CheckID")),
            json_string_value(json_object_get(json_object_get(element, "Service"), "ID")));
    }
    json_decref(list);
    list = send_request(fixture, "/v1/health/service/web?passing", &body);
    assert_int_equal(json_array_size(list), INSTANCES - INSTANCES / 3);
    json_decref(list);
    list = send_request(fixture, "/v1/catalog/node-services/n", &body);
    assert_int_equal(json_array_size(json_object_get(list, "Services")), INSTANCES);
    assert_non_null(json_object_get(list, "Node"));
    json_decref(list);
    list = send_request(fixture, "/v1/catalog/node/n", &body);
    assert_int_equal(json_object_size(json_object_get(list, "Services")), INSTANCES);
    json_decref(list);
    buffer_deinit(&body);
}

static struct http_conn *run_until(struct http_fixture *fixture, bool parked)
{
    for (int i = 0; i < CLIENT_WAIT_MS_MAX * 2; i++) {
        struct http_conn *conn = fixture->server.http->conns;

        loop_step(fixture);
        if (conn != NULL &&
            (parked ? conn->private.phase == HTTP_PHASE_PARKED : conn->state == HTTP_CONN_WRITE)) {
            return conn;
        }
    }
    fail_msg("it did not come to that");
    return NULL;
}

static void a_blocking_long_listing_is_returned_whole_after_a_change(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client client;
    char request[256];
    json_error_t error;

    add_nodes(fixture, "web");
    (void)snprintf(request, sizeof(request),
                   "GET /v1/health/state/any?index=%llu&wait=600s HTTP/1.1\r\nHost: x\r\n"
                   "Connection: close\r\n\r\n",
                   (unsigned long long)fixture->consensus.index);
    client_open(fixture, &client);
    client_send(fixture, &client, request);
    assert_int_equal(run_until(fixture, true)->private.phase, HTTP_PHASE_PARKED);
    assert_int_equal(fixture->server.http->stream_snapshots, 0);
    add(fixture, "n00000", "web", "web", "warning");
    client_expect_close(fixture, &client);
    assert_int_equal(count_text(&client, "\"Status\":\"warning\""), 1);
    take_body(&client, &body);
    json_t *list = json_loads(body.data, 0, &error);
    assert_int_equal(json_array_size(list), NODES + 1);
    json_decref(list);
    client_close(&client);
    buffer_deinit(&body);
}

/* One change wakes many blocking queries, and each must get the complete new listing. The two URLs
 * cover both ways of responding: the smaller listing (nodes) is encoded once and shared by its
 * clients, and the larger one (checks) is streamed to each client in chunks. */
static void all_waiters_get_the_whole_new_listing(void **state)
{
    enum { WAITERS = 20 };
    static const char *const targets[] = {"/v1/catalog/nodes", "/v1/health/state/any"};
    struct http_fixture *fixture = *state;
    struct buffer body = {0};
    struct client clients[WAITERS];
    char request[256];
    json_error_t error;

    add_nodes(fixture, "web");
    for (int i = 0; i < WAITERS; i++) {
        (void)snprintf(request, sizeof(request),
                       "GET %s?index=%llu&wait=600s HTTP/1.1\r\nHost: x\r\n"
                       "Connection: close\r\n\r\n",
                       targets[i % 2], (unsigned long long)fixture->consensus.index);
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i], request);
        assert_int_equal(run_until(fixture, true)->private.phase, HTTP_PHASE_PARKED);
    }
    /* Registering a new node with a check changes both listings, so it wakes all the queries. */
    add(fixture, "x", "web", "web", "passing");
    for (int i = 0; i < WAITERS; i++) {
        client_expect_close(fixture, &clients[i]);
        take_body(&clients[i], &body);
        json_t *list = json_loads(body.data, 0, &error);

        assert_int_equal(json_array_size(list), NODES + 2);
        json_decref(list);
        client_close(&clients[i]);
    }
    step_until(fixture, fixture->server.http->sharing.by_key.count == 0);
    buffer_deinit(&body);
}

static void run_until_all_are_parked(struct http_fixture *fixture, size_t count)
{
    for (int i = 0; i < CLIENT_WAIT_MS_MAX * 2; i++) {
        size_t parked = 0;

        loop_step(fixture);
        for (const struct http_conn *conn = fixture->server.http->conns; conn != NULL;
             conn = conn->next) {
            parked += conn->private.phase == HTTP_PHASE_PARKED;
        }
        if (parked == count) {
            return;
        }
    }
    fail_msg("it did not come to that");
}

/* Identical blocking queries that wake together share one response body, but each must get its own
 * headers. Each header must appear only once, even if the request's handler ran several times.
 * Regression test: one query received the X-Cache header of another. */
static void identical_blocking_queries_get_their_own_headers(void **state)
{
    enum { WAITERS = 3 };
    static const char *const expected[WAITERS] = {"X-Cache: MISS\r\n", "X-Cache: HIT\r\n",
                                                  "X-Cache: HIT\r\n"};
    struct http_fixture *fixture = *state;
    struct client clients[WAITERS], raw[WAITERS];
    char request[256];

    add(fixture, "x", "web", "web", "passing");
    for (int i = 0; i < WAITERS; i++) {
        (void)snprintf(request, sizeof(request),
                       "GET /v1/health/service/web?cached&index=%llu&wait=600s HTTP/1.1\r\n"
                       "Host: x\r\nConnection: close\r\n\r\n",
                       (unsigned long long)fixture->consensus.index);
        client_open(fixture, &clients[i]);
        client_send(fixture, &clients[i], request);
        client_open(fixture, &raw[i]);
        client_send(fixture, &raw[i],
                    "GET /v1/kv/key?raw&index=1&wait=600s HTTP/1.1\r\nHost: x\r\n"
                    "Connection: close\r\n\r\n");
        run_until_all_are_parked(fixture, 2 * (size_t)i + 2);
    }
    add(fixture, "x", "web", "web", "critical");
    for (int i = 0; i < WAITERS; i++) {
        client_expect_close(fixture, &clients[i]);
        assert_int_equal(count_text(&clients[i], "\"Status\":\"critical\""), 1);
        assert_int_equal(count_text(&clients[i], expected[i]), 1);
        assert_int_equal(count_text(&clients[i], "X-Cache: "), 1);
        assert_int_equal(count_text(&clients[i], "Age: 0\r\n"), i > 0);
        client_close(&clients[i]);
    }
    client_open(fixture, &clients[0]);
    client_send(fixture, &clients[0],
                "PUT /v1/kv/key HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"
                "Content-Length: 5\r\n\r\nvalue");
    client_expect_close(fixture, &clients[0]);
    client_close(&clients[0]);
    for (int i = 0; i < WAITERS; i++) {
        client_expect_close(fixture, &raw[i]);
        assert_int_equal(count_text(&raw[i], "X-Content-Type-Options: nosniff\r\n"), 1);
        assert_int_equal(count_text(&raw[i], "\r\n\r\nvalue"), 1);
        client_close(&raw[i]);
    }
}

static void a_stalled_client_holds_one_chunk_and_no_snapshot(void **state)
{
    const int window = 64 * 1024;
    struct http_fixture *fixture = *state;
    struct client client;

    for (int i = 0; i < 8; i++) { /* Make the listing larger than the socket buffers. */
        char service[8];

        (void)snprintf(service, sizeof(service), "web%d", i);
        add_nodes(fixture, service);
    }
    client_open(fixture, &client);
    assert_int_equal(setsockopt(client.fd, SOL_SOCKET, SO_RCVBUF, &window, sizeof(window)), 0);
    const char text[] = "GET /v1/health/state/any HTTP/1.1\r\nHost: x\r\n\r\n";
    assert_int_equal(write(client.fd, text, sizeof(text) - 1), sizeof(text) - 1);
    struct http_conn *conn = run_until(fixture, false);

    for (int ms = 0; ms <= HTTP_CHUNKS_STALL_MS; ms += HTTP_CHUNKS_TICK_MS) {
        http_chunks_tick(conn->private.chunks);
    }
    step_until(fixture, fixture->server.http->stream_snapshots == 0);
    assert_in_range(budget_client_bytes(), HTTP_WHOLE_BYTES_MAX, BUDGET_PEER_BYTES_MAX);

    /* A client that reads only a byte at a time must not extend its write timeout. When that
     * timeout expires, the server closes the connection and frees its in-memory copy of the
     * listing. */
    const uint64_t deadline_ms = conn->deadline_ms;
    char byte;

    for (int i = 0; i < 50; i++) {
        assert_int_equal(read(client.fd, &byte, 1), 1);
        loop_step(fixture);
    }
    assert_int_equal(conn->deadline_ms, deadline_ms);
    assert_true(deadline_ms <= uv_now(&fixture->loop) + HTTP_WRITE_TIMEOUT_MS);
    http_conn_set_deadline(conn, 1);
    step_until(fixture, fixture->server.http->conns == NULL);
    assert_int_equal(budget_client_bytes(), 0);
    client_close(&client);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

/* A blocking query for one service or node must not be woken by unrelated changes. Regression test:
 * a change to any check woke such queries. */
static void a_waiter_is_woken_only_by_relevant_changes(void **state)
{
    static const struct {
        /* a change to `other_node` and `other_service` must not wake the query for `target` */
        const char *target, *other_node, *other_service;
    } cases[] = {
        {"/v1/health/checks/web", "n2", "api"},
        {"/v1/health/checks/WEB", "n1", "api"},
        {"/v1/health/node/n1", "n2", "web"},
        {"/v1/catalog/node/n1", "n2", "new"},
        {"/v1/catalog/node-services/n1", "n2", "newer"},
        {"/v1/catalog/service/web", "n1", "web"},
        {"/v1/health/service/web", "n1", "newest"},
    };
    struct http_fixture *fixture = *state;
    const struct watch_table *watches = fixture->server.watches;

    add(fixture, "n1", "web", "web", "passing");
    add(fixture, "n1", "api", "api", "passing");
    add(fixture, "n2", "web", "web", "passing");
    add(fixture, "n2", "api", "api", "passing");
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct client client;
        char text[256];

        print_message("  %s\n", cases[i].target);
        (void)snprintf(text, sizeof(text),
                       "GET %s?index=%llu&wait=600s HTTP/1.1\r\nHost: x\r\n\r\n", cases[i].target,
                       (unsigned long long)fixture->consensus.index);
        client_open(fixture, &client);
        client_send(fixture, &client, text);
        step_until(fixture, watch_table_count(watches) > 0);
        const size_t count = watch_table_count(watches);

        add(fixture, cases[i].other_node, cases[i].other_service, cases[i].other_service,
            "warning");
        assert_int_equal(watch_table_count(watches), count);
        (void)snprintf(text, sizeof(text), "web%zu", i);
        add(fixture, "n1", "web", text, "passing");
        assert_int_equal(watch_table_count(watches), 0);
        client_expect(fixture, &client, text, 1);
        client_close(&client);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(listings_of_many_chunks_are_whole_and_in_order),
        TEST(an_empty_chunk_does_not_end_the_response),
        TEST(a_filter_that_nothing_passes_leaves_an_empty_list),
        TEST(coordinates_come_in_chunks_and_in_order),
        TEST(nearest_nodes_come_first_across_chunks),
        TEST(names_of_services_come_sorted_by_their_bytes),
        TEST(usage_counts_each_name_once_across_chunks),
        TEST(each_instance_of_a_node_has_its_own_checks),
        TEST(a_blocking_long_listing_is_returned_whole_after_a_change),
        TEST(all_waiters_get_the_whole_new_listing),
        TEST(identical_blocking_queries_get_their_own_headers),
        TEST(a_stalled_client_holds_one_chunk_and_no_snapshot),
        TEST(a_waiter_is_woken_only_by_relevant_changes),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
