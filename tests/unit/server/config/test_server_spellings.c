/* Tests that a configuration file means the same however people and their tools have saved it, and
 * that nothing in it is dropped without a message. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/config/config_internal.h"
#include "tests/unit/support/unit.h"

/* Returns what a file means, as an owned object with the members "settings", "error" and
 * "warning". */
static json_t *read_file(const char *name, struct slice text)
{
    struct config_settings settings;
    struct errmsg err;

    assert_int_equal(config_settings_init(&settings), 0);
    if (config_settings_read(&settings, name, text, &err) != 0) {
        buffer_append_text(&settings.problems, err.text);
    }
    const struct slice error = buffer_slice(&settings.problems);
    const struct slice warning = buffer_slice(&settings.warnings);
    json_t *result = json_pack("{s:[O, O, O, O], s:s%, s:s%}", "settings", settings.values,
                               settings.services, settings.checks, settings.watches, "error",
                               error.data, error.size, "warning", warning.data, warning.size);

    assert_non_null(result);
    config_settings_deinit(&settings);
    return result;
}

/* Returns whether the text `member` of `result` contains `expected`, or is empty if that is NULL.
 */
static bool says(const json_t *result, const char *member, const char *expected)
{
    const char *text = json_get_text(result, member);

    return expected == NULL ? text[0] == '\0' : strstr(text, expected) != NULL;
}

static bool mean_the_same(const json_t *a, const json_t *b)
{
    return json_equal(json_object_get(a, "settings"), json_object_get(b, "settings"));
}

#define HCL(text) .name = "a.hcl", .bytes = text, .size = sizeof(text) - 1
#define JSON(text) .name = "a.json", .bytes = text, .size = sizeof(text) - 1

/* Each file is refused with `error`, or else means the same as the HCL text `clean`. */
static const struct {
    const char *name, *bytes;
    size_t size;
    const char *clean, *warning, *error;
} cases[] = {
    /* Lists that are assigned twice. */
    {HCL("retry_join = [\"a\"]\nretry_join = [\"b\"]\nretry_join = [\"c\"]"),
     .clean = "retry_join = [\"a\", \"b\", \"c\"]",
     .warning = "a.hcl:3:1: retry_join is set twice, and both values count"},
    {HCL("services = [{name = \"a\"}] services {name = \"b\"} services = {name = \"c\"}"),
     .clean = "services = [{name = \"a\"}, {name = \"b\"}, {name = \"c\"}]", .warning = "both"},
    {HCL("service {checks = {id = \"a\"} checks = {id = \"b\"} tags = [\"x\"] tags = [\"y\"]}"),
     .clean = "service {checks = [{id = \"a\"}, {id = \"b\"}] tags = [\"x\", \"y\"]}",
     .warning = "service.checks is set twice"},
    {HCL("watches = {type = \"nodes\"} watches = [{type = \"event\"}]"),
     .clean = "watches = [{type = \"nodes\"}, {type = \"event\"}]", .warning = "both"},
    {JSON("{\"check\": {\"id\": \"a\"},\n \"check\": {\"id\": \"b\"}}"),
     .clean = "check {id = \"b\"}",
     .warning = "a.json:2:2: check is set twice, and only the last value counts"},
    /* Other keys that are set twice. */
    {HCL("ports = {dns = 1} ports = {http = 2}"), .clean = "ports {http = 2}", .warning = "last"},
    {HCL("ports = [{dns = 1}] ports = [{http = 2}]"), .clean = "ports {http = 2}",
     .warning = "last"},
    {HCL("ports {dns = 1} ports {http = 2}"), .error = "only once"},
    {HCL("service = {port = 1} service = {name = \"a\"}"), .clean = "service {name = \"a\"}",
     .warning = "last"},
    {HCL("server = true Server = false"), .clean = "server = false", .warning = "last"},
    {HCL("node_meta {a = \"1\" a = \"2\"}"), .clean = "node_meta {a = \"2\"}",
     .warning = "node_meta.a"},
    {HCL("check {tls_skip_verify = true TLSSkipVerify = false}"),
     .clean = "check {tls_skip_verify = false}", .warning = "in two spellings"},
    {HCL("check {id = \"a\" check_id = \"b\"}"), .clean = "check {check_id = \"b\" id = \"a\"}",
     .warning = "check.id and check_id are the same key"},
    /* The singular and the plural, in the order in which Consul numbers them. */
    {HCL("service {check {ttl = \"1s\"} checks {ttl = \"2s\"}}"),
     .clean = "service {checks = [{ttl = \"2s\"}, {ttl = \"1s\"}]}"},
    {HCL("service {check {ttl = \"1s\"} check {ttl = \"2s\"} checks {ttl = \"3s\"}}"),
     .clean = "service {checks = [{ttl = \"3s\"}, {ttl = \"1s\"}, {ttl = \"2s\"}]}"},
    {HCL("service {check {} checks {ttl = \"2s\"}}"), .clean = "service {checks {ttl = \"2s\"}}"},
    {JSON("{\"service\": {\"checks\": {\"ttl\": \"1s\"}}}"),
     .clean = "service {checks {ttl = \"1s\"}}", .warning = "service.checks should be a list"},
    /* ACLs, TLS and encryption. */
    {HCL("acl = {enabled = true}\nacl = {tokens = {agent = \"t\"}}"),
     .error = "a.hcl:2:1: acl is set twice, which loses the first value of acl.enabled"},
    {HCL("acl {enabled = true} acl {} acl = {}"), .error = "loses"},
    {HCL("acl {tokens = {agent = \"t\"} tokens = {dns = \"u\"}}"), .error = "acl.tokens.agent"},
    {HCL("acl {default_policy = \"deny\" default_policy = \"allow\"}"), .error = "loses"},
    {HCL("acl {enabled = true} ACL {enabled = false}"), .error = "loses"},
    {HCL("acl = {enabled = true down_policy = \"deny\"} acl = {enabled = true}"), .error = "loses"},
    {HCL("acl = {enabled = true down_policy = \"extend-cache\"} acl = {enabled = true}"),
     .clean = "acl {enabled = true}", .warning = "last"},
    {HCL("acl {down_policy = \"extend-cache\" down_policy = \"allow\"}"), .error = "loses"},
    {JSON("{\"tls\": {\"defaults\": {\"verify_incoming\": true}}, \"tls\": {\"https\": {}}}"),
     .error = "tls.defaults.verify_incoming"},
    {JSON("{\"acl\": {\"enabled\": true}, \"acl\": null}"), .error = "loses"},
    {HCL("ports = {https = 8501} ports = {dns = 53}"), .error = "ports.https"},
    {HCL("encrypt = \"key\" encrypt = \"\""), .error = "loses"},
    {HCL("encrypt = \"old\" encrypt = \"new\""), .clean = "encrypt = \"new\"", .warning = "last"},
    {HCL("acl = {enabled = true} acl = {enabled = true}"), .clean = "acl {enabled = true}",
     .warning = "last"},
    {HCL("acl = {token_ttl = \"1s\" enabled = false} acl = {enabled = true}"),
     .clean = "acl {enabled = true}", .warning = "last"},
    /* What Consul reads. */
    {HCL("services = {name = \"a\"}"), .clean = "services {name = \"a\"}"},
    {JSON("{\"node_meta\": {\"rack\": null}}"), .clean = "node_meta {rack = \"\"}"},
    {JSON("{\"service\": {\"weights\": {\"passing\": 2.0, \"warning\": null}}}"),
     .clean = "service {weights {passing = 2}}"},
    {JSON("{\"service\": {\"tagged_addresses\": [{\"lan\": [{\"address\": \"a \", \"port\": "
          "2.0}]}]}}"),
     .clean = "service {tagged_addresses {lan {address = \"a\" port = 2}}}"},
    {JSON("{\"check\": {\"header\": [{\"A\": [\"b\"]}]}}"),
     .clean = "check {header {A = [\"b\"]}}"},
    {JSON("null\n"), .clean = ""},
    {JSON("\xef\xbb\xbf"), .clean = ""},
    {HCL("ports {dns = 53.5}"), .clean = "ports {dns = 53}", .warning = "is taken as 53"},
    {JSON("{\"server\": true,}"), .error = "a.json:1:17: string or '}' expected. JSON has no"},
    {JSON("// a\n{}"), .error = "JSON has no comments"},
    {HCL("{\"retry_join\": [\"a\"}}"), .error = "a.hcl:1:20:"},
    {HCL("{\"server\": true} {\"ui\": true}"), .error = "end of file expected"},
    {HCL("{\"server\": true"), .error = "string or '}' expected"},
    /* Blanks and empty entries. */
    {JSON("{\"retry_join\": [\"\", \" a\", null, \" \"]}"), .clean = "retry_join = [\"a\"]"},
    /* Headers. */
    {HCL("http_config {response_headers {\"A: b\" = \"\"}}"),
     .clean = "http_config {response_headers {\"A: b\" = \"\"}}", .warning = "header \"A\" cannot"},
    {HCL("http_config {response_headers {A = \"b\\n\"}}"),
     .clean = "http_config {response_headers {A = \"b\\n\"}}", .warning = "cannot be sent"},
    {HCL("watches {http_handler_config {header {A = [\"b\\n\"]}}}"),
     .clean = "watches {http_handler_config {header {A = [\"b\\n\"]}}}",
     .warning = "cannot be sent"},
    /* What an editor does not show. */
    {HCL("# caf\xe9\nui = true"), .clean = "ui = true",
     .warning = "a.hcl:1:6: the byte 0xE9 is not UTF-8"},
    {HCL("node_name = \"caf\xe9\""), .error = "a.hcl:1:17: the byte 0xE9 is not UTF-8"},
    {HCL("ui = true\n\0\0\0"), .error = "a.hcl:2:1: found a NUL byte"},
    {HCL("\xff\xfeu\0i\0"), .error = "UTF-16. Save it as UTF-8"},
    {JSON("{\0}\0"), .error = "UTF-16"},
    {HCL("# ACLs\racl {enabled = true}\r"), .error = "a.hcl:1:1: the lines end with CR alone"},
    {HCL("server = true\r# a\r\r// b\r"), .clean = "server = true"},
    {HCL("ports {\n\xc2\xa0 dns = 1}"),
     .error = "2:1: a name is expected here: found U+00A0, a no-break"},
    {JSON("{\"ui\":\xc2\xa0true}"), .error = "1:7: invalid token: found U+00A0"},
    {JSON("{\xe2\x80\x9cui\xe2\x80\x9d: true}"), .error = "a typographic quote"},
    {JSON("{\"ui\xc2\xa0\": true}"), .error = "found a no-break space"},
    {HCL("ui = true\n\xef\xbb\xbfserver = true"), .error = "byte order mark"},
    {HCL("retry_join = [\"a\xc2\xa0\"]"), .clean = "retry_join = [\"a\xc2\xa0\"]",
     .warning = "retry_join contains a no-break space"},
    {JSON("\"{\\\"ui\\\": true}\""), .error = "got 'string'. A template may have encoded it twice"},
};

static void test_a_file_means_what_it_says_or_gets_a_message(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        json_t *found = read_file(cases[i].name, slice_from(cases[i].bytes, cases[i].size));
        bool right = says(found, "error", cases[i].error);

        if (cases[i].error == NULL) {
            json_t *clean = read_file("clean.hcl", slice_from_text(cases[i].clean));

            right = right && says(found, "warning", cases[i].warning) &&
                    says(clean, "error", NULL) && mean_the_same(found, clean);
            json_decref(clean);
        }
        if (!right) {
            fail_msg("%s: %s", cases[i].bytes, json_dumps(found, 0));
        }
        json_decref(found);
    }
}

/* --- Random respellings --- */

/* A string that starts with "~" is a name or an address, which may have blanks around it. */
static const char sample[] =
    "{\"datacenter\": \"~east\", \"bind_addr\": \"~10.0.0.1\", \"data_dir\": \"/data \", "
    "\"server\": true,"
    " \"retry_join\": [\"~a\", \"~b:8301\"], \"rpc_allowed_cidrs\": [\"~10.0.0.0/8\"],"
    " \"domain\": \"~consul\", \"node_meta\": {\"rack\": \" 7 \"}, \"ports\": {\"dns\": 53, "
    "\"https\": -1},"
    " \"addresses\": {\"http\": \"~127.0.0.1\"}, \"tls\": {\"defaults\": {\"ca_file\": \" "
    "ca.pem\"}},"
    " \"acl\": {\"enabled\": true, \"default_policy\": \"deny\", \"tokens\": {\"agent\": \"t \"}},"
    " \"services\": [{\"name\": \"~pooler\", \"address\": \"~10.0.0.2\", \"port\": 6432, \"tags\": "
    "[\" x\"],"
    "  \"checks\": [{\"id\": \"~a\", \"http\": \"~http://h/primary\", \"interval\": \"1s\"},"
    "   {\"args\": [\"sh\", \"if true; then\\n\\n  echo\\nfi\\n\"], \"failures_before_critical\": "
    "3}]}],"
    " \"check\": {\"name\": \"~disk\", \"service_id\": \"~pooler\", \"notes\": \"one\\ntwo\\n\"}}";

struct speller {
    unsigned seed; /* for rand_r */
    bool plain;    /* Makes the first of all choices. */
    bool hcl, loose;
    const char *newline;
    struct buffer out;
};

static unsigned choose(struct speller *speller, unsigned count)
{
    return speller->plain ? 0 : (unsigned)rand_r(&speller->seed) / 16 % count;
}

static void spell_gap(struct speller *speller)
{
    static const char *const gaps[] = {" ", "\t", "  ", " # caf\xc3\xa9", " // \"", " /* { */ "};
    const unsigned gap = choose(speller, speller->hcl ? 6 : 3);

    buffer_printf(&speller->out, "%s%s", gaps[gap], gap >= 2 ? speller->newline : "");
}

static void spell_string(struct speller *speller, struct slice text)
{
    static const char *const blanks[] = {"", " ", "\\t", "\\n", " \\r\\n"};

    if (slice_take_prefix(&text, SLICE_LITERAL("~"))) {
        buffer_printf(&speller->out, "\"%s%s", blanks[choose(speller, 5)], text.data);
        buffer_printf(&speller->out, "%s\"", blanks[choose(speller, 5)]);
    } else if (speller->hcl && text.data[text.size - 1] == '\n' && choose(speller, 2) == 1) {
        const bool indented = choose(speller, 2) == 1;

        buffer_printf(&speller->out, "<<%sEND%s", indented ? "-" : "", speller->newline);
        while (text.size > 0) {
            const struct slice line = slice_take_field(&text, '\n');

            buffer_printf(&speller->out, "%s%.*s%s", indented && line.size > 0 ? "   " : "",
                          (int)line.size, line.data, speller->newline);
        }
        buffer_printf(&speller->out, "END%s", speller->newline);
    } else {
        json_put_string(&speller->out, text);
    }
}

static void spell_value(struct speller *speller, json_t *value);

/* Writes the comma after an item, unless the syntax forbids or the speller omits it. */
static void spell_comma(struct speller *speller, bool last)
{
    if (!last || ((speller->hcl || speller->loose) && choose(speller, 2) == 1)) {
        buffer_append_char(&speller->out, ',');
    }
    spell_gap(speller);
}

static void spell_members(struct speller *speller, json_t *object)
{
    size_t left = json_object_size(object);
    const char *name;
    json_t *value;

    json_object_foreach(object, name, value)
    {
        const char *quote = !speller->hcl || choose(speller, 2) == 1 ? "\"" : "";
        const bool alone = json_array_size(value) == 1 && json_is_object(json_array_get(value, 0));

        if (speller->hcl && alone && choose(speller, 2) == 1) {
            value = json_array_get(value, 0);
        }
        const bool block = speller->hcl && json_is_object(value) && choose(speller, 2) == 1;
        /* Tools that convert HCL to JSON put each block into a list. */
        const bool listed = !speller->hcl && json_is_object(value) && choose(speller, 2) == 1;

        buffer_printf(&speller->out, "%s%s%s%s", quote, name, quote,
                      block          ? " "
                      : speller->hcl ? " = "
                      : listed       ? ": ["
                                     : ":");
        spell_value(speller, value);
        buffer_append_text(&speller->out, listed ? "]" : "");
        spell_comma(speller, --left == 0);
    }
}

/* The recursion is bounded by the depth of the sample. */
static void spell_value(struct speller *speller, json_t *value)
{
    static const char *const fractions[] = {"", ".0", "e0"};

    if (json_is_object(value)) {
        buffer_append_char(&speller->out, '{');
        spell_gap(speller);
        spell_members(speller, value);
        buffer_append_char(&speller->out, '}');
    } else if (json_is_array(value)) {
        buffer_append_char(&speller->out, '[');
        for (size_t i = 0; i < json_array_size(value); i++) {
            spell_value(speller, json_array_get(value, i));
            spell_comma(speller, i + 1 == json_array_size(value));
        }
        buffer_append_char(&speller->out, ']');
    } else if (json_is_string(value)) {
        spell_string(speller, json_slice(value));
    } else if (json_is_integer(value)) {
        buffer_printf(&speller->out, "%lld%s", json_integer_value(value),
                      fractions[choose(speller, 3)]);
    } else {
        buffer_append_text(&speller->out, json_is_true(value) ? "true" : "false");
    }
}

/* Writes the sample as `seed` decides, and reads it. The seed 0 writes plain JSON. */
static json_t *read_respelled(unsigned seed, struct buffer *text)
{
    struct speller speller = {.seed = seed, .plain = seed == 0};
    json_t *root = json_loads(sample, 0, NULL);
    const unsigned syntax = choose(&speller, 3);

    assert_non_null(root);
    speller.hcl = syntax == 1;
    speller.loose = syntax == 2;
    speller.newline = choose(&speller, 2) == 1 ? "\r\n" : "\n";
    buffer_append_text(&speller.out, choose(&speller, 2) == 1 ? "\xef\xbb\xbf" : "");
    spell_gap(&speller);
    speller.hcl ? spell_members(&speller, root) : spell_value(&speller, root);
    spell_gap(&speller);
    json_decref(root);
    *text = speller.out;
    return read_file(syntax == 0 ? "a.json" : "a.hcl", buffer_slice(text));
}

static void test_harmless_respellings_give_the_same_settings(void **state)
{
    struct buffer text;
    json_t *plain = read_respelled(0, &text);
    const json_t *values = json_array_get(json_object_get(plain, "settings"), 0);

    (void)state;
    buffer_deinit(&text);
    /* Data keeps its blanks. */
    assert_string_equal(json_get_text(values, "data_dir"), "/data ");
    assert_string_equal(json_get_text(values, "acl.tokens.agent"), "t ");
    assert_string_equal(json_get_text(json_object_get(values, "node_meta"), "rack"), " 7 ");
    for (unsigned seed = 1; seed <= 500; seed++) {
        json_t *found = read_respelled(seed, &text);

        if (!mean_the_same(found, plain) || !says(found, "error", NULL) ||
            !says(found, "warning", NULL)) {
            fail_msg("seed %u: %.*s\n%s", seed, (int)text.size, text.data, json_dumps(found, 0));
        }
        json_decref(found);
        buffer_deinit(&text);
    }
    json_decref(plain);
}

/* --- Types --- */

#define KIND(kind) (1U << CONFIG_##kind)

/* Values, and the kinds of key for which Consul's decoder takes them. */
static const struct {
    const char *json;
    unsigned kinds;
} typed_values[] = {
    {"true", KIND(BOOL)},
    {"1", KIND(INT) | KIND(NUMBER)},
    {"\"true\"", KIND(STRING)},
    {"\"1\"", KIND(STRING)},
    {"\"1s\"", KIND(STRING) | KIND(DURATION)},
    {"[\"a\", \"b\"]", KIND(STRINGS)},
    {"[\"a\", 1]", 0},
    {"[true, false]", 0},
    {"{\"a\": \"b\"}", KIND(MAP)},
    {"{\"a\": 1}", 0},
    {"{\"a\": {\"b\": \"c\"}}", 0},
};

/* Gives each key of a table each value. `prefix` is the path of the table's definition. */
static void check_types(const char *prefix, const struct config_key *keys, size_t count)
{
    for (size_t i = 0; i < count * ARRAY_COUNT(typed_values); i++) {
        const struct config_key *key = &keys[i / ARRAY_COUNT(typed_values)];
        const size_t value = i % ARRAY_COUNT(typed_values);
        struct buffer path = {0}, text = {0};
        int depth = 0;

        if (key->kind > CONFIG_MAP || key->use != CONFIG_HONOURED) {
            continue;
        }
        buffer_printf(&path, "%s%s", prefix, key->path);
        for (struct slice rest = buffer_slice(&path); rest.size > 0; depth++) {
            const struct slice name = slice_take_field(&rest, '.');

            buffer_printf(&text, "{\"%.*s\": ", (int)name.size, name.data);
        }
        buffer_printf(&text, "%s%.*s", typed_values[value].json, depth, "}}}}");
        json_t *found = read_file("a.json", buffer_slice(&text));

        if (says(found, "error", NULL) != ((typed_values[value].kinds & 1U << key->kind) != 0)) {
            fail_msg("%.*s: %s", (int)text.size, text.data, json_dumps(found, 0));
        }
        json_decref(found);
        buffer_deinit(&text);
        buffer_deinit(&path);
    }
}

static void test_a_value_is_accepted_exactly_if_consul_accepts_its_type(void **state)
{
    (void)state;
    check_types("", config_keys, config_key_count);
    check_types("service.", config_service_keys, config_service_key_count);
    check_types("check.", config_check_keys, config_check_key_count);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_file_means_what_it_says_or_gets_a_message),
        cmocka_unit_test(test_harmless_respellings_give_the_same_settings),
        cmocka_unit_test(test_a_value_is_accepted_exactly_if_consul_accepts_its_type),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
