/* Tests the tables of keys and flags. Each row must be consistent, and must have the effect that it
 * describes. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/slice.h"
#include "server/config/config_internal.h"
#include "tests/unit/support/config_fixture.h"
#include "tests/unit/support/unit.h"

static void test_tables_have_no_duplicate_keys_and_explain_unsupported_ones(void **state)
{
    const struct {
        const struct config_key *keys;
        size_t count;
    } tables[] = {{config_keys, config_key_count},
                  {config_service_keys, config_service_key_count},
                  {config_check_keys, config_check_key_count}};

    (void)state;
    for (size_t t = 0; t < 3; t++) {
        for (size_t i = 0; i < tables[t].count; i++) {
            const struct config_key *key = &tables[t].keys[i];

            assert_ptr_equal(config_key_find(tables[t].keys, tables[t].count, key->path), key);
            assert_ptr_equal(config_key_nearest(tables[t].keys, tables[t].count, key->path), key);
            assert_true((key->use == CONFIG_HONOURED) == (key->note == NULL));
            assert_true(strlen(key->path) < CONFIG_PATH_BYTES_MAX);
        }
    }
}

static void test_rows_of_plain_keys_are_consistent(void **state)
{
    (void)state;
    for (const struct config_key *key = config_keys; key < config_keys + config_key_count; key++) {
        const struct config_field *field = &key->field;
        const char *fault = NULL;

        if (field->name == NULL) {
            if (key->initial != 0 || key->initial_text != NULL || key->min != 0 || key->max != 0 ||
                key->reported != NULL) {
                fail_msg("%s: a default, a range and a reported name need FIELD", key->path);
            }
            continue;
        }
        const bool copied = strncmp(field->name, "reloadable.", 11) == 0;

        if (key->use != CONFIG_HONOURED) {
            fault = "a key with FIELD must be CONFIG_HONOURED";
        } else if ((key->kind == CONFIG_BOOL) != (field->type == CONFIG_FIELD_BOOL)) {
            fault = "the member has the wrong type";
        } else if (key->kind == CONFIG_INT ? key->min >= key->max : key->max != 0) {
            fault = "integers need a RANGE, and other keys cannot have one";
        } else if (copied && (!key->reloads || key->kind == CONFIG_STRING)) {
            fault = "a reloadable member needs .reloads, and cannot be a string";
        }
        if (fault != NULL) {
            fail_msg("%s: %s", key->path, fault);
        }
    }
}

/* Loads a configuration in which the integer key `path` has the value `number`. */
static int load_integer(const char *path, int64_t number, struct errmsg *err)
{
    struct config *config = NULL;
    char text[512];

    (void)snprintf(text, sizeof(text), "{" BASE ", \"%s\": %" PRId64 "}", path, number);
    (void)write_file("case.json", text);
    const int rc = load("-config-file @/case.json", &config, err);

    config_free(config);
    return rc;
}

/* A range that does not fit its member fails an assertion here, instead of in a user's agent. */
static void test_plain_integers_are_accepted_exactly_within_their_range(void **state)
{
    struct errmsg err;

    (void)state;
    for (const struct config_key *key = config_keys; key < config_keys + config_key_count; key++) {
        if (key->field.name == NULL || key->kind != CONFIG_INT) {
            continue;
        }
        assert_int_equal(load_integer(key->path, key->min, &err), 0);
        assert_int_equal(load_integer(key->path, key->max, &err), 0);
        if (key->min > INT64_MIN) {
            assert_int_equal(load_integer(key->path, key->min - 1, &err), -1);
            assert_non_null(strstr(err.text, key->path));
        }
        if (key->max < INT64_MAX) {
            assert_int_equal(load_integer(key->path, key->max + 1, &err), -1);
            assert_non_null(strstr(err.text, key->path));
        }
    }
}

static void test_plain_durations_are_stored_and_reported_in_their_unit(void **state)
{
    json_t *debug = json_pack("{s:{}}", "Telemetry");
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    (void)write_file("case.json", "{" BASE ", \"session_ttl_min\": \"1.5ms\", \"retry_interval\": "
                                  "\"2.0005s\", \"retry_interval_wan\": \"2000h\", \"dns_config\": "
                                  "{\"node_ttl\": \"90.9s\"}}");
    assert_int_equal(load("-config-file @/case.json", &config, &err), 0);
    assert_int_equal(config->session_ttl_min_ns, 1500000);
    assert_int_equal(config->retry_interval_ms, 2000);
    assert_int_equal(config->wan.retry_interval_ms, UINT32_MAX);
    assert_int_equal(config->dns.node_ttl_s, 90);
    assert_int_equal(config_report(config, debug), 0);
    assert_string_equal(json_string_value(json_object_get(debug, "SessionTTLMin")), "1.5ms");
    assert_string_equal(json_string_value(json_object_get(debug, "RetryJoinIntervalLAN")), "2s");
    assert_string_equal(json_string_value(json_object_get(debug, "DNSNodeTTL")), "1m30s");
    assert_true(
        json_is_true(json_object_get(json_object_get(debug, "Telemetry"), "FilterDefault")));
    json_decref(debug);
    config_free(config);
}

/* Regression test: the help text described the script check flags as having no effect, although
 * they were implemented. */
static void test_every_flag_names_a_key_and_its_help_matches_its_support(void **state)
{
    static const char *const words[] = {
        [CONFIG_IGNORED] = "No effect", [CONFIG_ALWAYS] = "Always", [CONFIG_REFUSED] = "Refused"};

    (void)state;
    for (size_t i = 0; i < config_flag_count; i++) {
        const struct config_flag *flag = &config_flag_table[i];

        if (flag->path == NULL) {
            continue;
        }
        const struct config_key *key = config_key_find(config_keys, config_key_count, flag->path);

        assert_non_null(key);
        for (enum config_use use = CONFIG_IGNORED; use <= CONFIG_REFUSED; use++) {
            if ((strncmp(flag->help, words[use], strlen(words[use])) == 0) != (key->use == use)) {
                fail_msg("-%s: %s", flag->name, flag->help);
            }
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_rows_of_plain_keys_are_consistent),
        cmocka_unit_test(test_plain_integers_are_accepted_exactly_within_their_range),
        cmocka_unit_test(test_plain_durations_are_stored_and_reported_in_their_unit),
        cmocka_unit_test(test_tables_have_no_duplicate_keys_and_explain_unsupported_ones),
        cmocka_unit_test(test_every_flag_names_a_key_and_its_help_matches_its_support),
    };
    return RUN_TESTS(argc, argv, tests, make_directory, remove_directory);
}
