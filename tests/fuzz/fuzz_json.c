/* Fuzzes the request bodies of the endpoints that decode JSON. Accepted requests are applied to the
 * store. The first byte selects the endpoint. Agent service and check definitions are parsed and
 * validated but not registered. The shortcuts around jansson are compared with jansson. */

#define HTTP_FIXTURE_AGENT
#include "server/agent/agent_definition.h"
#include "server/agent/agent_internal.h"
#include "server/api/http/http_conn.h"
#include "server/api/v1/agent.h"
#include "server/base/json_flags.h"
#include "tests/unit/support/http_fixture.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_BYTES_MAX = 16 * 1024, FUZZ_ITERATIONS = 4 };

/* Do not reorder these paths: the saved corpus refers to them by position. */
static const char *const paths[] = {
    "/v1/session/create",
    "/v1/txn",
    "/v1/catalog/register",
    "/v1/catalog/deregister",
    "/v1/agent/service/register",
    "/v1/agent/check/register",
    "/v1/agent/check/update/x",
    "/v1/coordinate/update",
    "/v1/operator/autopilot/configuration",
    "/v1/operator/autopilot/configuration?cas=1",
};

enum { PATH_COUNT = sizeof(paths) / sizeof(paths[0]) };

static struct http_fixture fixture;
static struct agent agent;

static void fuzz_visit_check(const json_t *json)
{
    struct agent_check_definition check;
    enum agent_check_type type;
    struct errmsg err = {""};

    if (agent_definition_read_check(json, AGENT_ORIGIN_API_SERVICE_CHECK, &check, &err) != 0 ||
        agent_definition_check_type(&check, &type, &err) != 0) {
        assert(err.text[0] != '\0');
    }
}

static void fuzz_definition(struct http_request *request, void (*read)(const json_t *json))
{
    json_t *json = http_body_json(request, "Request decode failed");

    if (json != NULL) {
        read(json);
        json_decref(json);
        http_reply_empty(request, 200);
    }
}

static void fuzz_read_service(const json_t *json)
{
    struct agent_service_definition service;
    struct buffer record = {0};
    struct errmsg err = {""};

    if (agent_definition_read_service(json, AGENT_ORIGIN_API_SERVICE, &service, &err) != 0 ||
        agent_definition_check_service(&service, AGENT_ORIGIN_API_SERVICE, &err) != 0) {
        assert(err.text[0] != '\0');
        return;
    }
    for (size_t i = 0; agent_definition_check_at(&service, i) != NULL; i++) {
        fuzz_visit_check(agent_definition_check_at(&service, i));
    }
    agent_definition_encode_service(&record, &service);
    buffer_deinit(&record);
}

static void fuzz_read_check(const json_t *json)
{
    const struct agent_scripts scripts = {.remote = false};
    struct agent_check_definition check;
    enum agent_check_type type;
    struct errmsg err = {""};

    if (agent_definition_read_check(json, AGENT_ORIGIN_API_CHECK, &check, &err) != 0 ||
        agent_definition_refuse_kinds(&check, &scripts, false, &err) != 0 ||
        agent_definition_check_type(&check, &type, &err) != 0) {
        assert(err.text[0] != '\0');
    }
}

static void fuzz_service(struct http_request *request)
{
    fuzz_definition(request, fuzz_read_service);
}

static void fuzz_check(struct http_request *request)
{
    fuzz_definition(request, fuzz_read_check);
}

const struct http_route fake_routes_agent[] = {
    {"/v1/agent/service/register", HTTP_METHOD_PUT, "OPTIONS,PUT", RESOURCE_SERVICE,
     .handler = fuzz_service},
    {"/v1/agent/check/register", HTTP_METHOD_PUT, "OPTIONS,PUT", RESOURCE_SERVICE,
     .handler = fuzz_check},
    {"/v1/agent/check/update/", HTTP_METHOD_PUT, "OPTIONS,PUT", RESOURCE_SERVICE,
     .handler = v1_agent_check_update},
    {.path = NULL},
};

/* Replaces each reference in `tree` by the string of `body` to which it refers. A reference may
 * only be the value of a member "Value". */
static void fuzz_expand(json_t *tree, struct slice body)
{
    json_t *value = json_object_get(tree, "Value");
    const char *name;
    size_t index;

    if (json_is_string(value)) {
        const struct slice text = json_expand(body, json_slice(value));
        const int rc = json_string_setn(value, text.data, text.size);

        assert(rc == 0);
    }
    json_object_foreach(tree, name, value)
    {
        fuzz_expand(value, body);
    }
    json_array_foreach(tree, index, value)
    {
        fuzz_expand(value, body);
    }
}

/* `plain` is jansson's tree of `body`, or NULL if jansson rejects it. */
static void fuzz_abbreviate(struct slice body, const json_t *plain)
{
    enum { VALUE_DEPTH = 3 }; /* as in a transaction */
    struct buffer shorter = {0};

    if (json_abbreviate(&shorter, body, SLICE_LITERAL("\"Value\":"), VALUE_DEPTH)) {
        json_t *tree = json_loadb(shorter.data, shorter.size, JSON_ALLOW_NUL, NULL);

        fuzz_expand(tree, body);
        assert(tree == NULL || json_equal(tree, plain));
        json_decref(tree);
    }
    buffer_deinit(&shorter);
}

/* The quotes leave valid JSON valid, and make nothing else valid but a large number. */
static void fuzz_quote_flags(struct slice body, const json_t *plain, size_t depth)
{
    struct buffer quoted = {0};
    json_error_t error;

    json_quote_flags(&quoted, body, depth);
    json_t *tree = json_loadb(buffer_slice(&quoted).data, quoted.size, JSON_ALLOW_NUL, NULL);

    assert(plain == NULL || tree != NULL);
    if (plain == NULL && tree != NULL) {
        json_decref(json_loadb(body.data, body.size, JSON_ALLOW_NUL, &error));
        assert(json_error_code(&error) == json_error_numeric_overflow);
    }
    json_decref(tree);
    buffer_deinit(&quoted);
}

/* Any input is cut within its bounds, and a valid list of objects is cut into its elements. */
static void fuzz_take_objects(struct slice body, const json_t *plain)
{
    bool compares = json_is_array(plain);
    size_t count = 0;

    for (size_t i = 0; i < json_array_size(plain); i++) {
        compares = compares && json_is_object(json_array_get(plain, i));
    }
    for (struct slice list = body, object; (object = json_take_object(&list)).size > 0; count++) {
        assert(object.data[0] == '{' && object.data + object.size == list.data);
        assert(list.data + list.size == body.data + body.size);
        if (compares) {
            json_t *tree = json_loadb(object.data, object.size, JSON_ALLOW_NUL, NULL);

            assert(json_equal(tree, json_array_get(plain, count)));
            json_decref(tree);
        }
    }
    assert(!compares || count == json_array_size(plain));
}

static void fuzz_run_loop(void)
{
    for (int i = 0; i < FUZZ_ITERATIONS; i++) {
        (void)uv_run(&fixture.loop, UV_RUN_NOWAIT);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char head[128];

    if (size < 1 || size > FUZZ_BYTES_MAX) {
        return 0;
    }
    if (fixture.server.http == NULL) {
        http_fixture_open(&fixture, -1); /* Do not open a listener. */
        fixture.server.v1.agent = &agent;
    }
    const struct slice body = {(const char *)data + 1, size - 1};
    const struct slice cut = json_cut_member(body, SLICE_LITERAL("\"Node\":"));

    assert(cut.size == 0 || (cut.data > body.data && cut.data + cut.size < body.data + body.size));
    json_t *plain = json_loadb(body.data, body.size, JSON_ALLOW_NUL, NULL);

    fuzz_abbreviate(body, plain);
    fuzz_quote_flags(body, plain, 1 + data[0] % 3U);
    fuzz_take_objects(body, plain);
    json_decref(plain);
    const int head_size =
        snprintf(head, sizeof(head), "PUT %s HTTP/1.1\r\nHost: x\r\nContent-Length: %zu\r\n\r\n",
                 paths[data[0] % PATH_COUNT], body.size);
    struct http_conn *conn = http_conn_new(fixture.server.http);

    assert(conn != NULL);
    http_conn_feed(conn, slice_from(head, (size_t)head_size));
    if (body.size > 0 && conn->state != HTTP_CONN_CLOSED) {
        http_conn_feed(conn, body);
    }
    fuzz_run_loop();
    http_conn_discard(conn);
    fuzz_run_loop();
    assert(fixture.server.http->conn_count == 0);
    /* This reference avoids an unused-function warning. All inputs share the fixture, so it is
     * never closed. */
    (void)http_fixture_close;
    return 0;
}
