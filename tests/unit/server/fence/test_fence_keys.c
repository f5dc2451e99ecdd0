/* Tests how a fence reads the cluster's keys, and which transactions it writes. */

#include <inttypes.h>

#include "server/base/json.h"
#include "server/fence/fence_keys.h"
#include "tests/unit/support/unit.h"

/* A listing is written as lines of KEY=VALUE, with ' for ". */
#define CONFIG_WITH(more) "config={'ttl':40,'loop_wait':3,'failsafe_mode':true" more "}\n"
#define CONFIG CONFIG_WITH("")
#define SHORT ",'proconsul':{'early_failover':18}"
#define FAILSAFE "failsafe={'a':'http://a:8008/p','b':'http://b:8008/p','\\u00e9':'http://e/p'}\n"
#define RECORD                                                                                     \
    "fence={'member':'b','tenure':7,'stamp':9,'delay_ms':6000,'early':true,"                       \
    "'listed':['a','\\u00e9'],'silent':['a']}\n"
#define REPLICA "members/b={'state':'running','role':'replica'"

static const struct fence_file file = {.prefix = "s/p", .member = "a"};
static struct fence_keys keys;
static struct buffer text;
static struct errmsg err;

/* The index of a key is 10 times the number of its line. */
static bool parse(const char *lines)
{
    struct buffer listing = {0}, value = {0};
    uint64_t index = 0;

    json_open(&listing, '[');
    for (struct slice rest = slice_from_text(lines); rest.size > 0;) {
        struct slice line = slice_take_field(&rest, '\n');
        const struct slice key = slice_take_field(&line, '=');

        for (buffer_clear(&value); value.size < line.size;) {
            buffer_append_char(&value, line.data[value.size] == '\'' ? '"' : line.data[value.size]);
        }
        json_open(&listing, '{');
        json_member_format(&listing, "Key", "s/p/%.*s", (int)key.size, key.data);
        json_member_u64(&listing, "Flags", UINT64_MAX);
        json_member(&listing, "Value");
        json_put_base64(&listing, buffer_slice(&value));
        json_member_u64(&listing, "ModifyIndex", index += 10);
        buffer_append_char(&listing, '}');
    }
    buffer_append_text(&listing, "]\n");
    fence_keys_deinit(&keys);
    const bool valid = fence_keys_parse(&file, buffer_slice(&listing), 99, &keys, &err);

    buffer_deinit(&listing);
    buffer_deinit(&value);
    return valid;
}

static void put_member(const char *label, fence_member member)
{
    const char *name = fence_keys_name(&keys, member);

    if (member != 0) {
        buffer_printf(&text, " %s=%s", label, name != NULL ? name : "?");
    }
}

static void put_set(const char *label, const struct fence_set *set)
{
    for (uint32_t i = 0; i < set->count; i++) {
        put_member(label, set->items[i]);
    }
}

static const char *describe(const struct fence_view *view)
{
    const struct fence_record *record = &view->record;

    buffer_clear(&text);
    buffer_printf(&text, "%u%s%s%s%s", view->delay_ms, view->early ? " early" : "",
                  view->off ? " off" : "", view->holder_leads ? " leads" : "",
                  view->replaceable ? " replaceable" : "");
    put_member("holder", view->holder);
    for (uint32_t i = 0; i < view->members.count; i++) {
        put_member("member", view->members.items[i]);
        buffer_printf(&text, ":%" PRIu64, view->ended[i]);
    }
    put_member("owner", record->owner);
    if (view->record_index != 0) {
        buffer_printf(&text, " @%" PRIu64 " %" PRIu64 "/%" PRIu64 "/%u/%d", view->record_index,
                      record->tenure, record->stamp_ms, record->delay_ms, record->early);
    }
    put_set("listed", &record->listed);
    put_set("silent", &record->silent);
    buffer_append_char(&text, '\0');
    return text.data;
}

static void test_a_listing_gives_the_view(void **state)
{
    static const struct {
        const char *lines, *expected;
    } rows[] = {
        {CONFIG, "37000"},
        {CONFIG_WITH(SHORT), "37000"},
        {CONFIG_WITH(SHORT ",'synchronous_mode':true"), "18000 early"},
        {CONFIG_WITH(",'pause':true"), "37000 off"},
        {"config={'ttl':30}", "20000 off"},
        {CONFIG FAILSAFE "fenced/\xc3\xa9={'tenure':5}\nfenced/b=?\nfenced/x={'tenure':6}",
         "37000 member=b:0 member=\xc3\xa9:5"},
        {CONFIG "failsafe=[1]\nhistory=[[1,2,'}{']]\n1/leader=b\nstatus=", "37000"},
        {CONFIG RECORD, "37000 owner=b @20 7/9/6000/1 listed=a listed=\xc3\xa9 silent=a"},
        {CONFIG "fence={'member':'a'}", "37000 owner=? @20 0/0/37000/0"},
        {CONFIG "fence=", "37000 owner=? @20 0/0/37000/0"},
        {CONFIG "leader=", "37000 holder=?"},
        {CONFIG "members/a={}\nmembers/b={'state':'running','role':'master'}\nleader=b",
         "37000 leads holder=b"},
        {CONFIG "members/a={}\nleader=b\n" REPLICA "}", "37000 holder=b"},
        {CONFIG "initialize=2\nleader=a\nmembers/a={'state':'running','role':'primary'}",
         "37000 holder=a"},
        {CONFIG REPLICA "}\nsync={'leader':null}", "37000 replaceable"},
        {CONFIG REPLICA "}\nsync={'leader':'a'}", "37000"},
        {CONFIG REPLICA "}\nsync=?", "37000"},
        {CONFIG REPLICA ",'tags':{'nofailover':true}}", "37000"},
        {CONFIG "members/b={'state':'stopped'}", "37000"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        assert_true(parse(rows[i].lines));
        fence_keys_allow_early(&keys);
        fence_keys_compare_database(&keys, 1);
        assert_string_equal(describe(&keys.view), rows[i].expected);
        assert_int_equal(keys.off_reason != NULL, keys.view.off);
    }
}

static void test_the_fence_of_too_many_members_is_off(void **state)
{
    (void)state;
    for (int others = FENCE_MEMBERS_MAX; others <= FENCE_MEMBERS_MAX + 1; others++) {
        buffer_clear(&text);
        buffer_append_text(&text, CONFIG "failsafe={'a':''");
        for (int i = 0; i < others; i++) {
            buffer_printf(&text, ",'m%d':''", i);
        }
        buffer_append(&text, "}", 2);
        assert_true(parse(text.data));
        assert_int_equal(keys.view.off, others > FENCE_MEMBERS_MAX);
    }
}

static void test_an_incomplete_listing_is_no_view(void **state)
{
#define ENTRY "{\"Key\": \"s/p/config\", \"Flags\": 0, \"Value\": \"e30=\", \"ModifyIndex\": 1}"
    static const char *const rows[] = {
        "",
        "[]",
        "<html>",
        "[" ENTRY,
        "[" ENTRY ",{\"Key\":\"other/leader\"}]",
        "[" ENTRY ",{\"Key\":\"s/p/fence\",\"Flags\":0}]",
        "[" ENTRY ",{\"Key\":\"s/p/leader\",\"Flags\":0,\"Value\":\"!\",\"ModifyIndex\":1}]",
        "[\n  " ENTRY "\n]", /* Only this one is valid. */
    };

    (void)state;
    assert_false(parse("leader=a"));
    assert_non_null(strstr(err.text, "s/p/config is missing"));
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        fence_keys_deinit(&keys);
        assert_int_equal(fence_keys_parse(&file, slice_from_text(rows[i]), 1, &keys, &err),
                         i == ARRAY_COUNT(rows) - 1);
    }
}

/* Returns the operations of the write, or "failed". */
static const char *write_of(const struct fence_actions *actions)
{
    struct buffer body = {0};

    buffer_clear(&text);
    fence_keys_put_write(&body, &file, &keys, actions, 1234);
    for (struct slice rest = buffer_slice(&body), one; (one = json_take_object(&rest)).size > 0;) {
        json_t *json = json_loadb(one.data, one.size, JSON_DECODE_INT_AS_REAL, NULL);
        const json_t *op = json_object_get(json, "KV");

        buffer_printf(&text, "%s %s %g", json_get_text(op, "Verb"), json_get_text(op, "Key"),
                      json_number_value(json_object_get(op, "Index")));
        assert_true(json_base64_decode(&text, json_get_slice(op, "Value"), &err));
        buffer_append_char(&text, ';');
        json_decref(json);
    }
    /* The new flags of "sync" must differ, or it would keep its index. */
    assert_null(memmem(body.data, body.size, "18446744073709551615", 20));
    buffer_append_char(&text, '\0');
    const bool failed = body.failed;

    buffer_deinit(&body);
    return failed ? "failed" : text.data;
}

static void test_a_write_has_the_conditions_of_its_rule(void **state)
{
    const struct fence_actions end = {.request = FENCE_END_LOCK};
    struct fence_actions claim = {.request = FENCE_CLAIM};
    struct fence_actions report = {.request = FENCE_REPORT,
                                   .report = {.tenure = 7, .reason = PATRONI_FENCE_END_LEASE}};

    (void)state;
    assert_true(parse(CONFIG RECORD "leader=b\nsync={}"));
    claim.record = keys.view.record;
    assert_string_equal(
        write_of(&claim),
        "check-index s/p/fence 20;check-index s/p/leader 30;set s/p/fence 0"
        "{\"member\":\"a\",\"tenure\":7,\"stamp\":9,\"delay_ms\":6000,\"early\":true,"
        "\"listed\":[\"a\",\"\xc3\xa9\"],\"silent\":[\"a\"]};");
    assert_string_equal(write_of(&end),
                        "check-index s/p/fence 20;check-index s/p/leader 30;check-index s/p/config "
                        "10;check-index s/p/sync 40;delete s/p/leader 0;set s/p/sync 0{};");
    assert_string_equal(write_of(&report),
                        "set s/p/fenced/a 0{\"tenure\":7,\"reason\":\"lease\",\"time_ms\":1234};");
    report.deletes = true;
    assert_non_null(strstr(write_of(&report), "};check-index s/p/fence 20;delete s/p/fence 0;"));

    assert_true(parse(CONFIG));
    assert_string_equal(write_of(&claim), "failed");
    claim.record.listed.count = 0;
    assert_non_null(
        strstr(write_of(&claim), "check-not-exists s/p/fence 0;check-not-exists s/p/leader 0;set"));
    assert_non_null(strstr(write_of(&end), "check-not-exists s/p/sync 0;delete s/p/leader 0;"));
}

static void test_only_three_states_tell_the_permission(void **state)
{
#define STATUS(name) "[{\"State\":\"armed\",\"EarlyFailover\":{\"State\":\"" name "\"}}]"
    static const struct {
        const char *status;
        enum tristate expected;
    } rows[] = {
        {STATUS("armed"), TRISTATE_YES},
        {STATUS("not-fenced"), TRISTATE_YES},
        {STATUS("forbidden"), TRISTATE_NO},
        {STATUS("pending"), TRISTATE_UNCLEAR},
        {"[]", TRISTATE_UNCLEAR},
        {"[{\"State\":\"armed\"}]", TRISTATE_UNCLEAR},
        {"", TRISTATE_UNCLEAR},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        assert_int_equal(fence_keys_permission(slice_from_text(rows[i].status)), rows[i].expected);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_listing_gives_the_view),
        cmocka_unit_test(test_the_fence_of_too_many_members_is_off),
        cmocka_unit_test(test_an_incomplete_listing_is_no_view),
        cmocka_unit_test(test_a_write_has_the_conditions_of_its_rule),
        cmocka_unit_test(test_only_three_states_tell_the_permission),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
