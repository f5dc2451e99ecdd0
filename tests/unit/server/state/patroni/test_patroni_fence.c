/* Tests the choice of the fence's delay, and the parsers of its record and its reports. */

#include <inttypes.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_fence.h"
#include "tests/unit/support/unit.h"

#define FAILSAFE "\"failsafe_mode\":true"
#define SYNC FAILSAFE ",\"synchronous_mode\":true"
#define DELAY(value) ",\"proconsul\":{\"early_failover\":" value "}"
#define TIMEOUTS(ttl, loop) ",\"ttl\":" ttl ",\"loop_wait\":" loop ",\"retry_timeout\":5"

static void expect_text(const char *input, const char *actual, const char *expected)
{
    if (strcmp(actual, expected) != 0) {
        fail_msg("%s gives \"%s\" instead of \"%s\"", input, actual, expected);
    }
}

static void test_the_setting_applies_only_if_it_is_valid_shorter_and_synchronous(void **state)
{
    static const char *const choices[] = {
        [PATRONI_FENCE_SHORT] = "short",
        [PATRONI_FENCE_UNSET] = "unset",
        [PATRONI_FENCE_BAD_CONFIG] = "bad-config",
        [PATRONI_FENCE_BAD_DELAY] = "bad-delay",
        [PATRONI_FENCE_NOT_SHORTER] = "not-shorter",
        [PATRONI_FENCE_ASYNCHRONOUS] = "asynchronous",
    };
    /* The results are the choice, the setting and the long delay. */
    static const char *const rows[][2] = {
        {"{" SYNC DELAY("18") "}", "short 18000 20000"},
        {"{" SYNC DELAY("3") "}", "short 3000 20000"},
        {"{" SYNC DELAY("6.2509") "}", "short 6250 20000"},
        {"{" FAILSAFE ",\"synchronous_mode\":\"quorum\"" DELAY("6") "}", "short 6000 20000"},
        {"{" SYNC TIMEOUTS("40", "3") DELAY("36.999") "}", "short 36999 37000"},
        {"{" SYNC TIMEOUTS("40", "3") DELAY("37") "}", "not-shorter 37000 37000"},
        {"{" SYNC DELAY("600") "}", "not-shorter 600000 20000"},
        {"{" FAILSAFE DELAY("6") "}", "asynchronous 6000 20000"},
        {"{" FAILSAFE DELAY("25") "}", "not-shorter 25000 20000"},
        {"{" SYNC "}", "unset 0 20000"},
        {"{" SYNC DELAY("0") "}", "unset 0 20000"},
        {"{" SYNC DELAY("false") "}", "unset 0 20000"},
        {"{" SYNC DELAY("null") "}", "unset 0 20000"},
        {"{" SYNC ",\"proconsul\":6}", "bad-delay 0 20000"},
        {"{" SYNC DELAY("2.999") "}", "bad-delay 0 20000"},
        {"{" SYNC DELAY("600.001") "}", "bad-delay 0 20000"},
        {"{" SYNC DELAY("-6") "}", "bad-delay 0 20000"},
        {"{" SYNC DELAY("1e1") "}", "bad-delay 0 20000"},
        {"{" SYNC DELAY("4294973") "}", "bad-delay 0 20000"}, /* 5704 ms after an overflow */
        {"{" SYNC DELAY("\"6\"") "}", "bad-delay 0 20000"},
        {"{" SYNC DELAY("true") "}", "bad-delay 0 20000"},
        {"{" SYNC ",\"ttl\":\"soon\"" DELAY("6") "}", "bad-config 6000 20000"},
        /* Patroni raises a ttl that is too short. */
        {"{" SYNC TIMEOUTS("5", "2") "}", "unset 0 18000"},
        {"{" SYNC ",\"pause\":true" DELAY("6") "}", "short 6000 20000 off"},
        {"{\"synchronous_mode\":true" DELAY("6") "}", "short 6000 20000 off"},
        {"{\"failsafe_mode\":false}", "unset 0 20000 off"},
        {"", "unset 0 20000 off"},
        {"[6]", "bad-config 0 20000 off"},
        {"{" SYNC DELAY("6"), "bad-config 0 20000 off"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct patroni_config config = patroni_config_parse(slice_from_text(rows[i][0]));
        const struct patroni_fence_settings settings = patroni_fence_settings(&config, 0);
        char text[64];

        (void)snprintf(text, sizeof(text), "%s %" PRIu32 " %" PRIu32 "%s", choices[settings.choice],
                       settings.setting_ms, settings.long_ms, settings.off ? " off" : "");
        expect_text(rows[i][0], text, rows[i][1]);
    }
}

static void print_names(FILE *out, const char *mark, struct slice list)
{
    for (struct slice name; patroni_fence_next_name(&list, &name);) {
        (void)fprintf(out, " %s%.*s", mark, (int)name.size, name.data);
    }
}

#define OWNER "\"member\":\"db1\",\"tenure\":812"

static void test_a_record_needs_an_owner_a_tenure_and_a_delay(void **state)
{
    /* The results are the owner, the tenure, the stamp, the delay, and the members. */
    static const char *const rows[][2] = {
        {"{" OWNER ",\"stamp\":90411,\"delay_ms\":18000,\"early\":true,"
         "\"listed\":[\"db2\",\"db3\"],\"silent\":[\"db3\"]}",
         "db1 812 90411 18000 early +db2 +db3 -db3"},
        {" { \"later\": {}, \"delay_ms\": 3000, " OWNER " }\n", "db1 812 0 3000"},
        {"{" OWNER ",\"delay_ms\":3000,\"early\":false}", "db1 812 0 3000"},
        {"{" OWNER ",\"delay_ms\":3000,\"stamp\":9223372036854775807}", "db1 812 0 3000"},
        {"{" OWNER ",\"delay_ms\":3000,\"listed\":[1,\"\",\"a\\\"b\"],\"silent\":7}",
         "db1 812 0 3000 +a\\\"b"},
        {"", "missing"},
        {"{" OWNER "}", "malformed"},
        {"{" OWNER ",\"delay_ms\":2999}", "malformed"},
        {"{" OWNER ",\"delay_ms\":4294970296}", "malformed"},
        {"{" OWNER ",\"delay_ms\":3000", "malformed"},
        {"{\"member\":\"\",\"tenure\":812,\"delay_ms\":3000}", "malformed"},
        {"{\"member\":1,\"tenure\":812,\"delay_ms\":3000}", "malformed"},
        {"{\"member\":\"db1\",\"tenure\":0,\"delay_ms\":3000}", "malformed"},
        {"{\"member\":\"db1\",\"tenure\":-1,\"delay_ms\":3000}", "malformed"},
        {"{\"member\":\"db1\",\"tenure\":2305843009213693952,\"delay_ms\":3000}", "malformed"},
        {"db1", "malformed"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct patroni_fence_record record =
            patroni_fence_record_parse(slice_from_text(rows[i][0]));
        char text[128];
        FILE *out = fmemopen(text, sizeof(text), "w");

        assert_non_null(out);
        if (record.exists && !record.malformed) {
            (void)fprintf(out, "%.*s %" PRIu64 " %" PRIu64 " %" PRIu32 "%s",
                          (int)record.member_escaped.size, record.member_escaped.data,
                          record.tenure, record.stamp_ms, record.delay_ms,
                          record.early ? " early" : "");
        } else {
            (void)fputs(record.exists ? "malformed" : "missing", out);
        }
        print_names(out, "+", record.listed);
        print_names(out, "-", record.silent);
        assert_int_equal(fclose(out), 0);
        expect_text(rows[i][0], text, rows[i][1]);
    }
}

#define REPORT(reason) "{\"tenure\":812,\"reason\":\"" reason "\",\"time_ms\":1799506921000}"

static void test_only_a_stop_or_a_demotion_confirms_the_end_of_a_tenure(void **state)
{
    static const char *const rows[][2] = {
        {REPORT("lease"), "812 lease 1799506921000 stop confirmed"},
        {REPORT("succeeded"), "812 succeeded 1799506921000 stop confirmed"},
        {REPORT("abandoned"), "812 abandoned 1799506921000 stop confirmed"},
        {REPORT("demoted"), "812 demoted 1799506921000 confirmed"},
        {REPORT("off"), "812 off 1799506921000"},
        {REPORT("withdrawn"), "812 withdrawn 1799506921000"},
        {REPORT("leases"), "812 unknown 1799506921000"},
        {"{\"tenure\":812}", "812 unknown 0"},
        {"{\"reason\":\"lease\",\"time_ms\":1}", "0 unknown 0"},
        {"{\"tenure\":812,\"reason\":\"lease\"", "0 unknown 0"},
        {"", "0 unknown 0"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        const struct patroni_fence_report report =
            patroni_fence_report_parse(slice_from_text(rows[i][0]));
        char text[128];

        (void)snprintf(text, sizeof(text), "%" PRIu64 " %s %" PRIu64 "%s%s", report.tenure,
                       patroni_fence_end_name(report.reason), report.time_ms,
                       patroni_fence_end_is_stop(report.reason) ? " stop" : "",
                       patroni_fence_end_is_confirmed(report.reason) ? " confirmed" : "");
        expect_text(rows[i][0], text, rows[i][1]);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_setting_applies_only_if_it_is_valid_shorter_and_synchronous),
        cmocka_unit_test(test_a_record_needs_an_owner_a_tenure_and_a_delay),
        cmocka_unit_test(test_only_a_stop_or_a_demotion_confirms_the_end_of_a_tenure),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
