/* Tests the rule for automatic ties. A wrong tie could remove the real primary from DNS, so most
 * cases are about evidence that must not be enough. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/agent/primary/declare_rule.h"
#include "server/state/primary/node_members.h"
#include "tests/unit/support/unit.h"

#define URL "http://10.0.0.1:8008/primary"
#define LOCAL_URL "http://localhost:8008/master"
#define INSTANCE_URL "http://10.1.0.1:8008/primary"
#define API "http://10.0.0.1:8008/patroni"
/* The responses of Patroni since version 3.2, and before. */
#define FROM(scope, name) "{\"patroni\": {\"scope\": \"" scope "\", \"name\": \"" name "\"}}"
#define FROM_OLD(scope) "{\"patroni\": {\"scope\": \"" scope "\"}}"
#define PG "service/pg/leader"

enum { FAILS, PASSES };

struct member {
    const char *leader_key, *scope, *name, *api_url;
    bool eligible;
};

static const struct member db1 = {PG, "pg", "db1", API, true};
static const struct member renamed = {PG, "pg", "new", API, true};
static const struct member ineligible = {PG, "pg", "db1", API, false};
static const struct member moved = {"other/pg/leader", "pg", "db1", API, true};
static const struct member forged = {"evil/pg/1/leader", "1", "db1", API, true};
static const struct member group = {"service/pg/1/leader", "pg", "db1", API, true};
static const struct member shop = {"service/shop/leader", "shop", "db1",
                                   "http://10.0.0.1:8009/patroni", true};
static const struct member remote = {PG, "pg", "db2", "http://10.0.0.2:8008/patroni", true};
static const struct member by_name = {PG, "pg", "db1", "https://DB1.example/patroni", true};
static const struct member named = {PG, "pg", "db1", "http://db1:8008/patroni", true};
static const struct member ipv6 = {PG, "pg", "db1", "http://[fd00::1]:8008/patroni", true};

/* `before` and `after` are the member of the tie, or "". The tie before is always to PG. */
static const struct row {
    const char *name, *url;
    int result;
    const char *body;
    const struct member *members[2];
    const char *before, *after, *after_key;
} rows[] = {
    {"a primary", URL, PASSES, FROM("pg", "db1"), {&db1}, "", "db1", PG},
    {"a replica", URL, FAILS, FROM("pg", "db1"), {&db1}, "", "db1", PG},
    {"an older Patroni", URL, PASSES, FROM_OLD("pg"), {&db1}, "", "db1", PG},
    {"a query", URL "?tag_a=b", PASSES, FROM_OLD("pg"), {&db1}, "", "db1", PG},
    {"a host name",
     "https://db1.example:443/primary",
     PASSES,
     FROM_OLD("pg"),
     {&by_name},
     "",
     "db1",
     PG},
    {"a host name and the node", URL, PASSES, FROM_OLD("pg"), {&named}, "", "db1", PG},
    {"a host name and the instance", INSTANCE_URL, PASSES, FROM_OLD("pg"), {&named}, "", "db1", PG},
    {"IPv6", "http://[fd00::1]:8008/primary", PASSES, FROM_OLD("pg"), {&ipv6}, "", "db1", PG},
    {"a Citus group", URL, PASSES, FROM("pg", "db1"), {&group}, "", "db1", "service/pg/1/leader"},
    {"a second cluster", URL, PASSES, FROM("pg", "db1"), {&db1, &shop}, "", "db1", PG},
    {"a second member", URL, PASSES, FROM_OLD("pg"), {&db1, &remote}, "", "db1", PG},
    {"localhost", LOCAL_URL, PASSES, FROM_OLD("pg"), {&db1}, "", "db1", PG},
    {"0.0.0.0", "http://0.0.0.0:8008/primary", PASSES, FROM_OLD("pg"), {&db1}, "", "db1", PG},
    {"localhost and a name", LOCAL_URL, PASSES, FROM("pg", "db1"), {&ipv6}, "", "db1", PG},

    {"no member key", URL, PASSES, FROM("pg", "db1"), {NULL}, "", "", ""},
    {"no response", URL, FAILS, "", {&db1}, "", "", ""},
    {"another port", "http://10.0.0.1:8010/primary", PASSES, FROM("pg", "db1"), {&db1}, "", "", ""},
    {"another host", "http://10.0.0.2:8008/primary", PASSES, FROM_OLD("pg"), {&db1}, "", "", ""},
    {"a host name and another host",
     "http://10.0.0.2:8008/primary",
     PASSES,
     FROM_OLD("pg"),
     {&named},
     "",
     "",
     ""},
    {"a host name and another port", URL, PASSES, FROM_OLD("pg"), {&by_name}, "", "", ""},
    {"an address and the instance", INSTANCE_URL, PASSES, FROM_OLD("pg"), {&db1}, "", "", ""},
    {"a remote member", LOCAL_URL, PASSES, FROM_OLD("pg"), {&remote}, "", "", ""},
    {"a remote, named member", LOCAL_URL, PASSES, FROM("pg", "db1"), {&remote}, "", "", ""},
    {"two members at localhost", LOCAL_URL, PASSES, FROM_OLD("pg"), {&remote, &db1}, "", "", ""},
    {"a forged scope", URL, PASSES, FROM("pg", "db1"), {&forged}, "", "", ""},

    {"an expired key", URL, PASSES, FROM("pg", "db1"), {NULL}, "db1", "db1", PG},
    {"a frozen Patroni", URL, FAILS, "", {NULL}, "db1", "db1", PG},
    {"a frozen Patroni and another key", URL, FAILS, "", {&moved}, "db1", "db1", PG},
    {"a new name", URL, PASSES, FROM("pg", "new"), {&renamed}, "db1", "new", PG},
    {"a new namespace", URL, PASSES, FROM("pg", "db1"), {&moved}, "db1", "db1", "other/pg/leader"},

    {"two namespaces", URL, PASSES, FROM("pg", "db1"), {&moved, &db1}, "db1", "", ""},
    {"an ineligible rival", URL, PASSES, FROM("pg", "db1"), {&ineligible, &db1}, "db1", "", ""},
    {"an ineligible member", URL, PASSES, FROM("pg", "db1"), {&ineligible}, "db1", "", ""},
    {"a new scope and a stale key", URL, PASSES, FROM_OLD("shop"), {&db1}, "db1", "", ""},
    {"a new scope and no key", URL, FAILS, FROM_OLD("shop"), {NULL}, "db1", "", ""},
    {"a new name and a stale key", URL, PASSES, FROM("pg", "new"), {&db1}, "db1", "", ""},
    {"a new name and no key", URL, PASSES, FROM("pg", "new"), {NULL}, "db1", "", ""},
    {"another program", URL, PASSES, "ok", {&db1}, "db1", "", ""},
    {"another program and no key", URL, PASSES, "ok", {NULL}, "db1", "", ""},
};

static void members_encode(struct buffer *out, const struct row *row)
{
    for (size_t i = 0; i < ARRAY_COUNT(row->members) && row->members[i] != NULL; i++) {
        const struct member *member = row->members[i];

        node_members_put(out,
                         &(struct node_member){.leader_key = slice_from_text(member->leader_key),
                                               .scope = slice_from_text(member->scope),
                                               .name = slice_from_text(member->name),
                                               .api_url = slice_from_text(member->api_url),
                                               .eligible = member->eligible});
    }
}

static void a_tie_needs_one_member_key_and_its_response(void **state)
{
    (void)state;
    for (const struct row *row = rows; row < rows + ARRAY_COUNT(rows); row++) {
        struct buffer members = {0};

        members_encode(&members, row);
        struct declare_facts facts = {
            .url = slice_from_text(row->url),
            .passed = row->result == PASSES,
            .body = slice_from_text(row->body),
            .members = buffer_slice(&members),
            .node_address = SLICE_LITERAL("10.0.0.1"),
            .instance_address = SLICE_LITERAL("10.1.0.1"),
            .current = {.leader_key = SLICE_EMPTY, .member = slice_from_text(row->before)}};

        if (facts.current.member.size > 0) {
            facts.current.leader_key = SLICE_LITERAL(PG);
        }
        assert_true(declare_asks_for_primary(facts.url));
        /* The second round shows that the same evidence does not change the tie again. */
        for (int round = 0; round < 2; round++) {
            facts.current = declare_decide(&facts);
            if (!slice_equal(facts.current.member, slice_from_text(row->after)) ||
                !slice_equal(facts.current.leader_key, slice_from_text(row->after_key))) {
                fail_msg("%s: tied to \"%.*s\" in round %d", row->name,
                         (int)facts.current.member.size, facts.current.member.data, round);
            }
        }
        buffer_deinit(&members);
    }
}

static void other_paths_do_not_ask_for_the_primary(void **state)
{
    static const char *const urls[] = {"",
                                       "http://primary",
                                       "http:///primary",
                                       "db1:8008/primary",
                                       "http://db1:8008/",
                                       "http://db1:8008/leader",
                                       "http://db1:8008/replica?x=/primary",
                                       "http://db1:8008/proxy/primary",
                                       "http://db1:8008/primary/x"};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(urls); i++) {
        if (declare_asks_for_primary(slice_from_text(urls[i]))) {
            fail_msg("%s", urls[i]);
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_tie_needs_one_member_key_and_its_response),
        cmocka_unit_test(other_paths_do_not_ask_for_the_primary),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
