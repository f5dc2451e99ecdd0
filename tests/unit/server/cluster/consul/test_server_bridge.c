/* Tests the translation of HTTP requests to Consul's RPC. For each recorded request, a bridge must
 * make the call that a Consul agent made, and turn the server's reply into that agent's response.
 */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "server/cluster/consul/bridge_internal.h"
#include "server/net/http/http_response.h"
#include "server/state/commands/command.h"
#include "server/state/json/record_pack.h"
#include "tests/unit/support/unit.h"

static json_t *recording;

static const char *text_of(const json_t *object, const char *outer, const char *inner)
{
    const json_t *value = json_object_get(object, outer);

    return json_string_value(inner == NULL ? value : json_object_get(value, inner));
}

static struct buffer bytes_of(const json_t *recorded, const char *side)
{
    struct buffer bytes = {0};

    for (const char *hex = text_of(recorded, side, "hex"); *hex != '\0'; hex += 2) {
        buffer_put_u8(&bytes, (uint8_t)(slice_hex(hex[0]) * 16 + slice_hex(hex[1])));
    }
    return bytes;
}

static const json_t *recorded_for(const char *trigger)
{
    const json_t *calls = json_object_get(recording, "calls");

    for (size_t i = 0; i < json_array_size(calls); i++) {
        if (strcmp(text_of(json_array_get(calls, i), "trigger", NULL), trigger) == 0) {
            return json_array_get(calls, i);
        }
    }
    fail_msg("no recording of %s", trigger);
    return NULL;
}

/* Feeds the request one byte at a time. */
static struct bridge_call request(const char *line, const char *headers, const char *body)
{
    struct bridge_call call = {.datacenter = "dc1", .node_name = "client1"};
    struct buffer bytes = {0};

    buffer_printf(&bytes, "%s HTTP/1.1\r\n%sContent-Length: %zu\r\n\r\n%s", line, headers,
                  strlen(body), body);
    for (size_t i = 0; i < bytes.size; i++) {
        bridge_call_request(&call, slice_from(bytes.data + i, 1));
    }
    buffer_deinit(&bytes);
    return call;
}

static void reply(struct bridge_call *call, const json_t *recorded)
{
    struct buffer bytes = bytes_of(recorded, "reply");

    for (size_t i = 0; i < bytes.size; i++) {
        assert_int_equal(call->phase, BRIDGE_CALLED);
        assert_true(bridge_call_reply(call, slice_from(bytes.data + i, 1)));
    }
    buffer_deinit(&bytes);
}

/* Parses the response and frees the call. The result is valid until the next use. */
static const struct http_response *response_of(struct bridge_call *call)
{
    static struct http_response response;
    const char *problem = NULL;

    assert_int_equal(call->phase, BRIDGE_DONE);
    http_response_begin(&response, false, SIZE_MAX / 2, UINT64_MAX);
    assert_true(http_response_feed(&response, buffer_slice(&call->to_client), &problem));
    assert_true(response.complete);
    bridge_call_deinit(call);
    return &response;
}

/* Removes the members that `ignored` lists, and the empty ones if `compact` is set. Times lose
 * their fractions, because Proconsul keeps only milliseconds. */
static void normalize(json_t *value, const char *ignored, bool compact)
{
    const char *key;
    json_t *item;
    void *next;

    for (size_t i = 0; i < json_array_size(value); i++) {
        normalize(json_array_get(value, i), ignored, compact);
    }
    json_object_foreach_safe(value, next, key, item)
    {
        char word[64];

        (void)snprintf(word, sizeof(word), " %s ", key);
        normalize(item, ignored, compact);
        if (strstr(" CreateTime ExpirationTime ", word) != NULL) {
            json_string_setn(item, json_string_value(item), 19);
        } else if (strstr(ignored, word) != NULL ||
                   (compact && (json_is_array(item) || json_is_object(item)) &&
                    json_array_size(item) + json_object_size(item) == 0)) {
            json_object_del(value, key);
        }
    }
}

static bool same_json(const char *what, struct slice got, struct slice wanted, const char *ignored,
                      bool compact)
{
    const struct slice texts[] = {got, wanted};
    char *dumped[2];

    for (size_t i = 0; i < 2; i++) {
        json_t *value = json_loadb(texts[i].data, texts[i].size,
                                   JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL, NULL);

        normalize(value, ignored, compact);
        dumped[i] = value != NULL
                        ? json_dumps(value, JSON_SORT_KEYS | JSON_ENCODE_ANY | JSON_COMPACT)
                        : strndup(texts[i].size > 0 ? texts[i].data : "", texts[i].size);
        json_decref(value);
    }
    const bool same = strcmp(dumped[0], dumped[1]) == 0;

    if (!same) {
        print_error("%s:\n  got    %s\n  wanted %s\n", what, dumped[0], dumped[1]);
    }
    free(dumped[0]);
    free(dumped[1]);
    return same;
}

/* Returns the body of a call as JSON, and checks its method. */
static struct buffer arguments_of(struct slice call, const char *method)
{
    struct reader it = reader_from(call);
    struct buffer json = {0};

    assert_true(
        slice_equal(pack_text(pack_read_encoded(&it), "ServiceMethod"), slice_from_text(method)));
    assert_true(record_to_json(&json, pack_read_encoded(&it)));
    assert_true(reader_done(&it));
    return json;
}

static bool replay(const json_t *recorded)
{
    const char *trigger = text_of(recorded, "trigger", NULL);
    const char *method = text_of(recorded, "method", NULL);
    const json_t *http = json_object_get(recorded, "http");
    const uint64_t index = (uint64_t)json_number_value(json_object_get(http, "index"));
    const char *text = text_of(http, "response", NULL), *prefix = "rpc error making call: ";
    char header[128];

    (void)snprintf(header, sizeof(header), "X-Consul-Token: %s\r\n", text_of(http, "token", NULL));
    struct bridge_call call = request(trigger, header, text_of(http, "body", NULL));
    struct buffer bytes = bytes_of(recorded, "request");
    struct buffer got = arguments_of(buffer_slice(&call.to_server), method);
    struct buffer wanted = arguments_of(buffer_slice(&bytes), method);
    /* The server ignores Source without a node, and has the same default for Behavior. */
    bool same = same_json(trigger, buffer_slice(&got), buffer_slice(&wanted),
                          strstr(trigger, "near=") != NULL       ? " Ip "
                          : strstr(trigger, "/session/") != NULL ? " Source Behavior "
                                                                 : " Source Agent ",
                          true);

    reply(&call, recorded);
    const struct http_response *response = response_of(&call);

    /* Consul's agent fills in ConsistencyLevel, and rounds StableSince. */
    text += strncmp(text, prefix, strlen(prefix)) == 0 ? strlen(prefix) : 0;
    same &= same_json(trigger, http_response_body(response), slice_from_text(text),
                      " ConsistencyLevel StableSince ", false);
    if (http_response_status(response) !=
            (unsigned)json_number_value(json_object_get(http, "status")) ||
        (index > 1 && http_response_index(response) != index)) {
        print_error("%s: status %u or its index is wrong\n", trigger,
                    http_response_status(response));
        same = false;
    }
    buffer_deinit(&bytes);
    buffer_deinit(&got);
    buffer_deinit(&wanted);
    return same;
}

static void test_calls_and_responses_equal_those_of_a_consul_agent(void **state)
{
    const json_t *calls = json_object_get(recording, "calls");
    size_t failures = 0;

    (void)state;
    assert_true(json_array_size(calls) >= 80);
    for (size_t i = 0; i < json_array_size(calls); i++) {
        failures += !replay(json_array_get(calls, i));
    }
    assert_int_equal(failures, 0);
}

static void test_bad_requests_reach_no_server(void **state)
{
    static const struct {
        const char *line, *body;
        unsigned status;
    } cases[] = {
        {"GET /v1/operator/journal", "", 501},
        {"POST /v1/kv/a", "", 501},
        {"PUT /v1/kv/", "x", 400},
        {"PUT /v1/kv/a?cas=", "x", 400},
        {"PUT /v1/kv/a?cas=18446744073709551616", "x", 400},
        {"PUT /v1/kv/a?cas=1&acquire=s", "x", 400},
        {"DELETE /v1/kv/a?cas=1&recurse", "", 400},
        {"DELETE /v1/kv/a?ns=team", "", 400},
        {"GET /v1/kv/a?index=1&wait=soon", "", 400},
        {"PUT /v1/session/create", "{\"LockDelay\":\"soon\"}", 400},
        {"PUT /v1/catalog/register", "[]", 400},
        {"POST /v1/query", "null", 400},
        {"PUT /v1/txn", "[{}]", 400},
        {"PUT /v1/txn", "[{\"Session\":{\"Verb\":\"delete\"}}]", 400},
        {"PUT /v1/txn", "[{\"KV\":{\"Verb\":\"SET\",\"Key\":\"a\"}}]", 400},
        {"PUT /v1/txn", "[{\"KV\":{\"Verb\":\"set\",\"Key\":\"a\",\"Value\":\"!\"}}]", 400},
        {"PUT /v1/acl/policy/a", "{\"ID\":\"b\"}", 400},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct bridge_call call = request(cases[i].line, "", cases[i].body);

        assert_int_equal(call.to_server.size, 0);
        if (http_response_status(response_of(&call)) != cases[i].status) {
            fail_msg("%s %s", cases[i].line, cases[i].body);
        }
    }
}

static void test_a_chunked_body_is_decoded_and_limited(void **state)
{
    static const char head[] = "PUT /v1/kv/a HTTP/1.1\nTransfer-Encoding: chunked\n\n2\r\nab\r\n";
    struct bridge_call call = {.datacenter = "dc1", .node_name = "n"}, large = call;

    (void)state;
    bridge_call_request(&call, slice_from_text(head));
    assert_int_equal(call.phase, BRIDGE_BODY);
    bridge_call_request(&call, SLICE_LITERAL("1\r\nc\r\n0\r\n\r\n"));
    assert_int_equal(call.phase, BRIDGE_CALLED);
    assert_true(slice_equal(buffer_slice(&call.body), SLICE_LITERAL("abc")));
    bridge_call_deinit(&call);

    bridge_call_request(&large, slice_from_text(head));
    bridge_call_request(&large, SLICE_LITERAL("7ffff\r\n"));
    assert_int_equal(http_response_status(response_of(&large)), 413);
}

static void test_an_endless_or_truncated_reply_fails(void **state)
{
    static char filler[1024 * 1024];
    struct bridge_call call = request("GET /v1/kv/a", "", "");
    size_t size = 0;

    (void)state;
    assert_true(bridge_call_reply(&call, SLICE_LITERAL("\x80\xdb\xff\xff\xff\xff")));
    assert_false(bridge_call_reply(&call, SLICE_EMPTY));
    for (; call.phase != BRIDGE_DONE; size += sizeof(filler)) {
        assert_true(bridge_call_reply(&call, slice_from(filler, sizeof(filler))));
    }
    assert_int_equal(size, BRIDGE_REPLY_BYTES_MAX);
    assert_int_equal(http_response_status(response_of(&call)), 500);
}

static void test_addresses_are_translated_on_request(void **state)
{
    struct bridge_call call =
        request("GET /v1/catalog/service/pg", "X-Proconsul-Translate: 1\n", "");

    (void)state;
    reply(&call, recorded_for("GET /v1/catalog/service/pg"));
    const struct slice body = http_response_body(response_of(&call));
    json_t *list = json_loadb(body.data, body.size, 0, NULL);
    const json_t *first = json_array_get(list, 0);

    assert_string_equal(text_of(first, "Address", NULL), "192.0.2.1");
    assert_string_equal(text_of(first, "ServiceAddress", NULL), "192.0.2.2");
    assert_int_equal(json_integer_value(json_object_get(first, "ServicePort")), 15432);
    assert_string_equal(text_of(json_array_get(list, 1), "Address", NULL), "10.0.0.2");
    json_decref(list);
}

static void test_the_mirror_gets_instances_with_their_checks(void **state)
{
    struct bridge_call call = request("GET /v1/internal/service/pg", "", "");
    struct catalog_registration first, second;
    struct catalog_check check;

    (void)state;
    reply(&call, recorded_for("GET /v1/health/service/pg"));
    struct reader it = reader_from(http_response_body(response_of(&call)));

    assert_true(command_registration(reader_string(&it), &first));
    assert_true(command_registration(reader_string(&it), &second));
    assert_true(reader_done(&it));
    assert_true(strings_contain(first.service.tags, SLICE_LITERAL("master")));
    assert_true(strings_contain(first.node.tagged_addresses, SLICE_LITERAL("192.0.2.1")));
    assert_true(strings_contain(first.service.tagged_addresses, SLICE_LITERAL("15432")));
    it = reader_from(second.checks);
    assert_true(catalog_check_decode(reader_string(&it), &check));
    assert_true(slice_equal(check.status, SLICE_LITERAL("warning")));
}

/* After an error, the mirror would go on naming a former primary. */
static void test_an_unknown_token_empties_the_mirror_without_a_busy_loop(void **state)
{
    const json_t *calls = json_object_get(recording, "calls");
    struct bridge_call call = request("GET /v1/internal/service/pg?index=1", "", "");
    size_t i = 0;

    (void)state;
    while (strstr(text_of(json_array_get(calls, i), "http", "response"), "ACL not found") == NULL) {
        i++;
    }
    reply(&call, json_array_get(calls, i));
    assert_true(call.delay_ms >= 1000);
    const struct http_response *response = response_of(&call);

    assert_int_equal(http_response_status(response), 200);
    assert_int_equal(http_response_index(response), 1);
    assert_int_equal(http_response_body(response).size, 0);
}

/* Patroni retries status 500, but a single 429 demotes its primary. */
static void a_rate_limit_on_keys_and_sessions_becomes_500(void **state)
{
    static const struct {
        const char *line;
        unsigned status;
    } cases[] = {{"GET /v1/kv/a?recurse", 500},
                 {"PUT /v1/session/renew/11111111-2222-3333-4444-555555555555", 500},
                 {"GET /v1/catalog/nodes", 429}};
    /* The header of a reply with an error, and an empty result. */
    static const struct slice refusal = SLICE_LITERAL("\x81\xa5"
                                                      "Error"
                                                      "\xb3"
                                                      "rate limit exceeded"
                                                      "\x80");

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct bridge_call call = request(cases[i].line, "", "");

        assert_true(bridge_call_reply(&call, refusal));
        assert_int_equal(http_response_status(response_of(&call)), cases[i].status);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_calls_and_responses_equal_those_of_a_consul_agent),
        cmocka_unit_test(test_bad_requests_reach_no_server),
        cmocka_unit_test(test_a_chunked_body_is_decoded_and_limited),
        cmocka_unit_test(test_an_endless_or_truncated_reply_fails),
        cmocka_unit_test(test_addresses_are_translated_on_request),
        cmocka_unit_test(test_the_mirror_gets_instances_with_their_checks),
        cmocka_unit_test(test_an_unknown_token_empties_the_mirror_without_a_busy_loop),
        cmocka_unit_test(a_rate_limit_on_keys_and_sessions_becomes_500),
    };

    /* The decoded bodies in the file have a number that Jansson cannot hold as an integer. */
    recording = json_load_file(NET_VECTORS "/http.json", JSON_DECODE_INT_AS_REAL, NULL);
    const int failures = RUN_TESTS(argc, argv, tests, NULL, NULL);

    json_decref(recording);
    return failures;
}
