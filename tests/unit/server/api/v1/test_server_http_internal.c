/* Tests the internal endpoints that client agents call on servers. A read returns catalog records,
 * encoded as the commands that would register them. The response to a write distinguishes a
 * rejection from a failure. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/cluster/feed/feed_record.h"
#include "tests/unit/support/http_client.h"

#include "server/api/http/http_dispatch.h"
#include "server/api/v1/listing.h"
#include "tests/unit/support/unit.h"

/* A copy of the internal routes without `agents_only`, so that the test client can call them. */
static struct http_route agents_routes[32];

static int agents_setup(void **state)
{
    static const struct http_route *tables[sizeof(fake_routes) / sizeof(fake_routes[0]) + 1];
    size_t count = 0;

    (void)setup(state);
    struct http_fixture *fixture = *state;

    for (size_t i = 0; v1_routes_internal[i].path != NULL; i++) {
        agents_routes[i] = v1_routes_internal[i];
        agents_routes[i].agents_only = false;
    }
    while (fake_routes[count] != NULL) {
        tables[count] = fake_routes[count];
        count++;
    }
    tables[count] = agents_routes;
    http_routes_set(fixture->server.http, tables);
    return 0;
}

/* Sends one request on a new connection. Returns the status and stores the response body in
 * `out`. */
static unsigned send_request(struct http_fixture *fixture, const char *method, const char *target,
                             struct slice body, struct buffer *out)
{
    struct client client;
    char head[512];

    (void)snprintf(head, sizeof(head), "%s %s HTTP/1.0\r\nHost: x\r\nContent-Length: %zu\r\n\r\n",
                   method, target, body.size);
    client_open(fixture, &client);
    client_send(fixture, &client, head);
    client_send_bytes(fixture, &client, body.data, body.size);
    client_expect_close(fixture, &client);

    const char *end = client.data == NULL ? NULL : strstr(client.data, "\r\n\r\n");
    unsigned status = 0;

    assert_non_null(end);
    assert_int_equal(sscanf(client.data, "HTTP/1.%*c %u", &status), 1);
    buffer_clear(out);
    buffer_append(out, end + 4, client.size - (size_t)(end + 4 - client.data));
    client_close(&client);
    return status;
}

static void put_json(struct http_fixture *fixture, const char *json)
{
    struct buffer out = {0};

    assert_int_equal(
        send_request(fixture, "PUT", "/v1/catalog/register", slice_from_text(json), &out), 200);
    buffer_deinit(&out);
}

/* Applies the registrations in `response`, the body of a response from an internal endpoint, to the
 * catalog of `fixture`. Returns their number. */
static unsigned apply_all(struct http_fixture *fixture, const struct buffer *response)
{
    struct reader it = reader_from(buffer_slice(response));
    struct feed_record record;
    unsigned count = 0;

    while (feed_record_next(&it, &record)) {
        struct buffer command = {0};
        struct command_result result;

        command_encode_register(&command, &record.registration);
        fake_apply(&fixture->consensus, &command, &result);
        assert_string_equal(result.error.text, "");
        buffer_deinit(&command);
        count++;
    }
    assert_false(it.failed);
    return count;
}

/* Returns a copy of the response with CreateIndex and ModifyIndex set to 0, because they depend on
 * when a record was written. The caller frees it. */
static char *without_indexes(const struct buffer *json)
{
    static const char *const names[] = {"\"CreateIndex\":", "\"ModifyIndex\":"};
    char *text = strndup(json->data, json->size);

    assert_non_null(text);
    for (size_t i = 0; i < 2; i++) {
        for (char *at = text; (at = strstr(at, names[i])) != NULL;) {
            at += strlen(names[i]);
            memset(at, '0', strspn(at, "0123456789"));
            memmove(at, at + strspn(at, "0") - 1, strlen(at + strspn(at, "0") - 1) + 1);
        }
    }
    return text;
}

static void assert_same(struct http_fixture *one, struct http_fixture *other, const char *target)
{
    struct buffer responses[2] = {{0}, {0}};

    assert_int_equal(send_request(one, "GET", target, SLICE_EMPTY, &responses[0]), 200);
    assert_int_equal(send_request(other, "GET", target, SLICE_EMPTY, &responses[1]), 200);
    char *expected = without_indexes(&responses[0]);
    char *found = without_indexes(&responses[1]);

    assert_string_equal(found, expected);
    free(expected);
    free(found);
    buffer_deinit(&responses[0]);
    buffer_deinit(&responses[1]);
}

static void add_records(struct http_fixture *fixture)
{
    put_json(fixture,
             "{\"Node\":\"db1\",\"ID\":\"11111111-2222-3333-4444-555555555555\","
             "\"Address\":\"10.0.0.1\",\"TaggedAddresses\":{\"lan\":\"10.0.0.1\"},"
             "\"NodeMeta\":{\"rack\":\"7\"},"
             "\"Service\":{\"ID\":\"pg\",\"Service\":\"patroni\",\"Tags\":[\"master\"],"
             "\"Port\":5432,\"Meta\":{\"v\":\"14\"},\"Weights\":{\"Passing\":3,\"Warning\":1}},"
             "\"Checks\":[{\"CheckID\":\"serfHealth\",\"Name\":\"Serf\",\"Status\":\"passing\","
             "\"Output\":\"alive\"},{\"CheckID\":\"pg:1\",\"Name\":\"pg\",\"ServiceID\":\"pg\","
             "\"Status\":\"warning\",\"Notes\":\"n\"}]}");
    put_json(fixture,
             "{\"Node\":\"db1\",\"Address\":\"10.0.0.1\",\"SkipNodeUpdate\":true,"
             "\"Service\":{\"ID\":\"pool\",\"Service\":\"pgbouncer\",\"Address\":\"10.0.9.9\"}}");
    put_json(fixture, "{\"Node\":\"db2\",\"Address\":\"10.0.0.2\","
                      "\"Service\":{\"Service\":\"patroni\",\"Tags\":[\"replica\"]}}");
}

/* The internal read endpoints respond with registrations. Applying those to another store
 * must reproduce the server's catalog records. Client agents rely on this for catalog sync and for
 * DNS. */
static void returned_registrations_rebuild_the_catalog(void **state)
{
    static const struct {
        const char *target;
        unsigned commands;
        const char *same[3];
    } cases[] = {
        {"/v1/internal/node/db1", 3, {"/v1/catalog/node/db1", "/v1/health/node/db1"}},
        {"/v1/internal/node/DB2", 2, {"/v1/catalog/node/db2"}},
        {"/v1/internal/node/absent", 0, {"/v1/catalog/node/absent"}},
        {"/v1/internal/service/patroni", 2, {"/v1/health/service/patroni"}},
        {"/v1/internal/service/absent", 0, {"/v1/health/service/absent"}},
    };
    struct http_fixture *fixture = *state;
    struct buffer response = {0};

    add_records(fixture);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct http_fixture *mirror = calloc(1, sizeof(*mirror));

        assert_non_null(mirror);
        http_fixture_open(mirror, 0);
        assert_int_equal(send_request(fixture, "GET", cases[i].target, SLICE_EMPTY, &response),
                         200);
        assert_int_equal(apply_all(mirror, &response), cases[i].commands);
        for (size_t k = 0; cases[i].same[k] != NULL; k++) {
            assert_same(fixture, mirror, cases[i].same[k]);
        }
        http_fixture_close(mirror);
        free(mirror);
    }
    buffer_deinit(&response);
}

/* The responses must be complete for a node that has more service instances than the server reads
 * from the store in one step. */
static void a_large_node_is_returned_whole(void **state)
{
    struct http_fixture *fixture = *state;
    struct buffer response = {0};
    char json[256];

    fake_begin(&fixture->consensus);
    for (int i = 0; i < LISTING_CHUNK_COUNT_MAX + 10; i++) {
        struct catalog_registration registration = {.has_service = true};
        struct buffer command = {0};
        struct command_result result;

        (void)snprintf(json, sizeof(json), "s%05d", i);
        registration.node.name = SLICE_LITERAL("big");
        registration.node.address = SLICE_LITERAL("10.0.0.3");
        registration.service.id = slice_from_text(json);
        registration.service.name = SLICE_LITERAL("many");
        command_encode_register(&command, &registration);
        fake_apply(&fixture->consensus, &command, &result);
        assert_int_equal(result.status, COMMAND_DONE);
        buffer_deinit(&command);
    }
    fake_commit(&fixture->consensus);
    assert_int_equal(send_request(fixture, "GET", "/v1/internal/node/big", SLICE_EMPTY, &response),
                     200);
    assert_int_equal(apply_all(fixture, &response), 1 + LISTING_CHUNK_COUNT_MAX + 10);
    assert_int_equal(
        send_request(fixture, "GET", "/v1/internal/service/many", SLICE_EMPTY, &response), 200);
    assert_int_equal(apply_all(fixture, &response), LISTING_CHUNK_COUNT_MAX + 10);
    buffer_deinit(&response);
}

/* A blocking query for a node returns when that node changes, but not when another node does. */
static void changes_of_a_node_end_the_wait(void **state)
{
    struct http_fixture *fixture = *state;
    struct client client;
    char request[256];

    add_records(fixture);
    client_open(fixture, &client);
    (void)snprintf(request, sizeof(request),
                   "GET /v1/internal/node/db1?index=%llu&wait=60s HTTP/1.1\r\nHost: x\r\n\r\n",
                   (unsigned long long)fixture->consensus.index);
    client_send(fixture, &client, request);
    step_until(fixture, watch_table_count(fixture->server.watches) > 0);
    put_json(fixture, "{\"Node\":\"db2\",\"Address\":\"10.0.0.2\","
                      "\"Service\":{\"Service\":\"other\"}}");
    client_read(&client);
    assert_int_equal(client.size, 0);
    put_json(fixture, "{\"Node\":\"db1\",\"Address\":\"10.0.0.1\",\"SkipNodeUpdate\":true,"
                      "\"Check\":{\"Name\":\"c\",\"Status\":\"passing\"}}");
    client_expect(fixture, &client, "HTTP/1.1 200 OK", 1);
    client_close(&client);
}

static void writes_say_whether_they_were_refused_or_failed(void **state)
{
    struct http_fixture *fixture = *state;
    struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("db9"), .address = SLICE_LITERAL("10.0.0.9")}};
    struct buffer command = {0};
    struct buffer out = {0};

    command_encode_register(&command, &registration);
    assert_int_equal(
        send_request(fixture, "PUT", "/v1/internal/catalog", buffer_slice(&command), &out), 200);
    assert_int_equal(send_request(fixture, "GET", "/v1/internal/node/db9", SLICE_EMPTY, &out), 200);
    assert_int_equal(apply_all(fixture, &out), 1);

    fixture->consensus.failure = CONSENSUS_ENOLEADER;
    assert_int_equal(
        send_request(fixture, "PUT", "/v1/internal/catalog", buffer_slice(&command), &out), 500);
    fixture->consensus.failure = CONSENSUS_OK;

    fixture->consensus.level = FEATURE_LEVEL_STORED_MIN;
    command.data[0] = FEATURE_LEVEL_MAX;
    assert_int_equal(
        send_request(fixture, "PUT", "/v1/internal/catalog", buffer_slice(&command), &out), 409);

    buffer_clear(&command);
    registration.node.address = SLICE_EMPTY;
    command_encode_register(&command, &registration);
    assert_int_equal(
        send_request(fixture, "PUT", "/v1/internal/catalog", buffer_slice(&command), &out), 409);

    buffer_clear(&command); /* Commands other than catalog writes are rejected. */
    command_encode_leader_start(&command);
    assert_int_equal(
        send_request(fixture, "PUT", "/v1/internal/catalog", buffer_slice(&command), &out), 400);
    assert_int_equal(
        send_request(fixture, "PUT", "/v1/internal/catalog", SLICE_LITERAL("{}"), &out), 400);
    buffer_deinit(&command);
    buffer_deinit(&out);
}

/* The internal endpoints must be hidden on the HTTP port, which any process on the host can
 * reach. */
static void internal_endpoints_are_hidden_on_the_http_port(void **state)
{
    struct http_fixture *fixture = *state;
    static const struct http_route *const tables[] = {v1_routes_kv, v1_routes_internal, NULL};
    struct buffer out = {0};

    http_routes_set(fixture->server.http, tables);
    assert_int_equal(send_request(fixture, "GET", "/v1/internal/node/node1", SLICE_EMPTY, &out),
                     404);
    assert_int_equal(send_request(fixture, "PUT", "/v1/internal/catalog", SLICE_LITERAL("x"), &out),
                     404);
    buffer_deinit(&out);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(returned_registrations_rebuild_the_catalog, agents_setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_large_node_is_returned_whole, agents_setup, teardown),
        cmocka_unit_test_setup_teardown(changes_of_a_node_end_the_wait, agents_setup, teardown),
        cmocka_unit_test_setup_teardown(writes_say_whether_they_were_refused_or_failed,
                                        agents_setup, teardown),
        cmocka_unit_test_setup_teardown(internal_endpoints_are_hidden_on_the_http_port,
                                        agents_setup, teardown),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
