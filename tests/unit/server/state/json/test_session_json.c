/* Tests the decoding of requests to create a session. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/state/json/session_json.h"
#include "tests/unit/support/unit.h"

#define SECONDS(count) ((count) * INT64_C(1000000000))

/* Decodes `body`, and checks that the session's JSON or the error message contains `expected`. */
static void expect(const char *body, bool from_rpc, const char *expected)
{
    json_t *json = json_loads(body, JSON_DECODE_ANY, NULL);
    struct session_form form;
    struct buffer out = {0};
    struct errmsg err;

    assert_non_null(json);
    if (session_form_read(&form, json, SLICE_LITERAL("own"), from_rpc, &err)) {
        session_json_put(&out, &form.session);
    } else {
        buffer_append_text(&out, err.text);
    }
    buffer_append_char(&out, '\0');
    if (strstr(out.data, expected) == NULL) {
        fail_msg("%s gives %s, which lacks %s", body, out.data, expected);
    }
    buffer_deinit(&out);
    session_form_deinit(&form);
    json_decref(json);
}

static void defaults_apply_only_to_http_requests(void **state)
{
    (void)state;
    expect("{}", false, "\"Node\":\"own\",\"LockDelay\":15000000000,");
    expect("null", false,
           "\"NodeChecks\":[\"serfHealth\"],\"ServiceChecks\":null,\"Checks\":[\"serfHealth\"]");
    expect("{}", true, "\"LockDelay\":0,");
    expect("{}", true, "\"NodeChecks\":null,\"ServiceChecks\":null,\"CreateIndex\"");
    expect("{\"LockDelay\":5}", true, "\"LockDelay\":5,");
}

static void null_removes_a_list_of_checks_or_an_item(void **state)
{
    (void)state;
    expect("{\"nodechecks\":null}", false, "\"NodeChecks\":null");
    expect("{\"NodeChecks\":[null,\"a\",null,\"\",null]}", false, "\"NodeChecks\":[\"a\",\"\"]");
    expect("{\"ServiceChecks\":[{\"id\":\"a\",\"Other\":1}]}", false,
           "\"ServiceChecks\":[{\"ID\":\"a\",\"Namespace\":\"\"}]");
}

static void a_member_of_the_wrong_type_is_rejected(void **state)
{
    (void)state;
    expect("[]", false, "cannot unmarshal array");
    expect("{\"Name\":5}", false, ".Name of type string");
    expect("{\"Checks\":[5]}", false, ".Checks of type string");
    expect("{\"ServiceChecks\":[{\"ID\":5}]}", false, ".ID of type string");
    expect("{\"LockDelay\":\"soon\"}", false, "invalid duration");
}

static void a_small_lock_delay_is_in_seconds(void **state)
{
    static const struct {
        const char *json;
        int64_t ns;
    } cases[] = {
        {"null", SECONDS(15)},   {"999", SECONDS(999)}, {"1000", 1000},
        {"2.9", SECONDS(2)},     {"-1", SECONDS(-1)},   {"\"5ns\"", SECONDS(5)},
        {"\"1m\"", SECONDS(60)}, {"true", 0},           {"1e30", 0},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        json_t *json = json_loads(cases[i].json, JSON_DECODE_ANY, NULL);
        struct errmsg err;
        int64_t ns = -7;

        if (!session_json_lock_delay(json, &ns, &err) || ns != cases[i].ns) {
            fail_msg("%s gives %lld ns", cases[i].json, (long long)ns);
        }
        json_decref(json);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(defaults_apply_only_to_http_requests),
        cmocka_unit_test(null_removes_a_list_of_checks_or_an_item),
        cmocka_unit_test(a_member_of_the_wrong_type_is_rejected),
        cmocka_unit_test(a_small_lock_delay_is_in_seconds),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
