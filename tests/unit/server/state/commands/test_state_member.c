/* Tests that the catalog identifies gossip members by node ID, even if they share a name. Each case
 * is a sequence of member status changes and client requests, followed by the expected catalog. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

#define A "11111111-1111-1111-1111-111111111111"
#define B "22222222-2222-2222-2222-222222222222"

enum { LINE_BYTES = 512, STEPS_MAX = 12 };

/* A test case. Each step is one of:
 * - "alive|silent|failed|gone|removed ID NODE": changes the status of a member.
 * - "service NODE NAME": registers a service with a passing check, as a client would.
 * - "session NODE KIND": creates a session. A "ttl" session depends only on its TTL, a "serf"
 *   session on serfHealth, and a "bare" session on neither.
 * - "end": destroys the session that was created two steps earlier. */
struct story {
    const char *name;
    const char *steps[STEPS_MAX];
    /* The expected catalog. Each node is printed as "NAME=D STATUS SERVICES SESSIONS; ", where D is
     * the first digit of its ID and STATUS is that of serfHealth. "-" means none. */
    const char *shown;
};

static const struct story stories[] = {
    {"a member joins", {"alive A n1"}, "n1=1 passing consul -; "},
    {"a member fails", {"alive A n1", "failed A n1"}, "n1=1 critical consul -; "},
    {"who is not there does not fail", {"failed A n1"}, ""},
    {"its sessions may live on for a while",
     {"alive A n1", "session n1 ttl", "session n1 serf", "silent A n1"},
     "n1=1 critical consul ttl serf; "},
    {"and end when the while is over",
     {"alive A n1", "session n1 ttl", "session n1 serf", "silent A n1", "failed A n1"},
     "n1=1 critical consul ttl; "},
    {"or never, if it is back before",
     {"alive A n1", "session n1 serf", "silent A n1", "alive A n1"},
     "n1=1 passing consul serf; "},
    {"a member leaves", {"alive A n1", "service n1 db", "gone A n1"}, ""},
    {"a member leaves, with all its sessions",
     {"alive A n1", "service n1 db", "session n1 ttl", "removed A n1"},
     ""},
    {"sessions that live by their TTL keep the bare node",
     {"alive A n1", "service n1 db", "session n1 ttl", "session n1 serf", "session n1 bare",
      "gone A n1"},
     "n1=- critical - ttl; "},
    {"and go on when its member is back",
     {"alive A n1", "session n1 ttl", "gone A n1", "alive A n1"},
     "n1=1 passing consul ttl; "},
    {"the bare node goes when it is told so again",
     {"alive A n1", "session n1 ttl", "gone A n1", "end", "gone - n1"},
     ""},
    {"a server made anew takes its name over, and what nobody checks goes",
     {"alive A n1", "service n1 db", "session n1 ttl", "session n1 serf", "alive B n1"},
     "n1=2 passing consul ttl serf; "},
    {"the death of its predecessor is no news then",
     {"alive A n1", "alive B n1", "service n1 db", "session n1 serf", "silent A n1", "failed A n1",
      "gone A n1", "removed A n1"},
     "n1=2 passing consul db serf; "},
    {"a dead one is replaced",
     {"alive A n1", "failed A n1", "alive B n1"},
     "n1=2 passing consul -; "},
    {"a member takes another name, and its sessions live on",
     {"alive A n1", "service n1 db", "session n1 ttl", "alive A n2"},
     "n1=- critical - ttl; n2=1 passing consul -; "},
    {"two exchange their names",
     {"alive A n1", "alive B n2", "alive A n2", "alive B n1"},
     "n1=2 passing consul -; n2=1 passing consul -; "},
};

/* Appends an encoded check to `checks`. `service` is NULL for a node check. */
static void put_check(struct buffer *checks, const char *id, const char *service,
                      const char *status)
{
    const struct catalog_check check = {
        .id = text(id), .name = text(id), .service_id = text(service), .status = text(status)};
    struct buffer bytes = {0};

    catalog_check_encode(&bytes, &check);
    buffer_put_string(checks, buffer_slice(&bytes));
    buffer_deinit(&bytes);
}

static void put_member(struct buffer *out, enum catalog_member_status status, const char *id,
                       const char *name)
{
    struct catalog_registration registration = {
        .node = {.id = text(id), .name = text(name), .address = text("10.0.0.1")},
        .has_service = status == CATALOG_MEMBER_ALIVE,
        .service = {.id = text("consul"), .name = text("consul"), .port = 8300},
        .check_count = 1,
    };
    struct buffer checks = {0};

    put_check(&checks, "serfHealth", NULL, status == CATALOG_MEMBER_ALIVE ? "passing" : "critical");
    registration.checks = buffer_slice(&checks);
    command_encode_member(out, status, &registration);
    buffer_deinit(&checks);
}

static void put_service(struct buffer *out, const char *node, const char *service)
{
    struct catalog_registration registration = {
        .node = {.name = text(node)},
        .skip_node_update = true,
        .has_service = true,
        .service = {.id = text(service), .name = text(service)},
        .check_count = 1,
    };
    struct buffer checks = {0};

    put_check(&checks, "alive", service, "passing");
    registration.checks = buffer_slice(&checks);
    command_encode_register(out, &registration);
    buffer_deinit(&checks);
}

static void put_session(struct buffer *out, const char *node, const char *kind, uint8_t number)
{
    struct buffer checks = {0};
    struct session session = {.id = {{number}}, .name = text(kind), .node = text(node)};

    if (strcmp(kind, "ttl") == 0) {
        session.ttl = text("10s");
        session.ttl_ms = 10000;
    } else if (strcmp(kind, "serf") == 0) {
        strings_pack_add(&checks, text("serfHealth"));
        session.node_checks = strings_from_packed(buffer_slice(&checks), 1);
    }
    command_encode_session_create(out, &session);
    buffer_deinit(&checks);
}

static void step_encode(struct buffer *out, const char *step, uint8_t number)
{
    char verb[16], first[16] = "", second[16] = "";
    /* the ID of the session that an "end" step destroys, which was created two steps earlier */
    const struct uuid last = {{(uint8_t)(number - 2)}};

    assert_true(sscanf(step, "%15s %15s %15s", verb, first, second) >= 1);
    const char *id = first[0] == 'A' ? A : first[0] == 'B' ? B : NULL;
    if (strcmp(verb, "alive") == 0) {
        put_member(out, CATALOG_MEMBER_ALIVE, id, second);
    } else if (strcmp(verb, "failed") == 0) {
        put_member(out, CATALOG_MEMBER_FAILED, id, second);
    } else if (strcmp(verb, "silent") == 0) {
        put_member(out, CATALOG_MEMBER_SILENT, id, second);
    } else if (strcmp(verb, "removed") == 0) {
        put_member(out, CATALOG_MEMBER_REMOVED, id, second);
    } else if (strcmp(verb, "gone") == 0) {
        put_member(out, CATALOG_MEMBER_GONE, id, second);
    } else if (strcmp(verb, "service") == 0) {
        put_service(out, first, second);
    } else if (strcmp(verb, "session") == 0) {
        put_session(out, first, second, number);
    } else {
        assert_string_equal(verb, "end");
        command_encode_session_destroy(out, &last, text("ended"));
    }
}

static void show_node(struct store_txn *txn, const struct catalog_node *node, char *out)
{
    struct catalog_check check;
    struct catalog_scan services;
    struct catalog_service service;
    struct session_scan sessions;
    struct session session;
    size_t at = strlen(out);
    bool any = false;

    assert_true(catalog_check_find(txn, node->name, text("serfHealth"), &check));
    at += (size_t)sprintf(out + at, "%.*s=%c %.*s", (int)node->name.size, node->name.data,
                          node->id.size == 0 ? '-' : node->id.data[0], (int)check.status.size,
                          check.status.data);
    catalog_services_begin(&services, txn, node->name);
    while (catalog_services_next(&services, &service)) {
        at += (size_t)sprintf(out + at, " %.*s", (int)service.id.size, service.id.data);
        any = true;
    }
    catalog_scan_end(&services);
    at += any ? 0 : (size_t)sprintf(out + at, " -");
    any = false;
    session_scan_begin_node(&sessions, txn, node->name);
    while (session_scan_next(&sessions, &session)) {
        at += (size_t)sprintf(out + at, " %.*s", (int)session.name.size, session.name.data);
        any = true;
    }
    session_scan_end(&sessions);
    (void)sprintf(out + at, "%s; ", any ? "" : " -");
}

static void show(struct store_txn *txn, char *out)
{
    struct catalog_scan scan;
    struct catalog_node node;

    out[0] = '\0';
    catalog_nodes_begin(&scan, txn);
    while (catalog_nodes_next(&scan, &node)) {
        show_node(txn, &node, out);
    }
    catalog_scan_end(&scan);
}

static void test_members_are_matched_by_their_id(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(stories) / sizeof(stories[0]); i++) {
        const struct story *story = &stories[i];
        struct fixture fixture;
        char shown[LINE_BYTES];

        fixture_open(&fixture);
        fixture_begin(&fixture);
        for (uint8_t step = 0; step < STEPS_MAX && story->steps[step] != NULL; step++) {
            struct buffer command = {0};
            struct command_result result;

            step_encode(&command, story->steps[step], (uint8_t)(step + 1));
            assert_true(command_valid(buffer_slice(&command)));
            assert_int_equal(command_apply(&fixture.txn, 1, (uint64_t)step + 1,
                                           buffer_slice(&command), NULL, &result),
                             0);
            if (result.status != COMMAND_DONE) {
                fail_msg("%s, '%s': %s", story->name, story->steps[step], result.error.text);
            }
            buffer_deinit(&command);
        }
        show(&fixture.txn, shown);
        if (strcmp(shown, story->shown) != 0) {
            fail_msg("%s: \"%s\", not \"%s\"", story->name, shown, story->shown);
        }
        fixture_abort(&fixture);
        fixture_close(&fixture);
    }
}

/* The leader keeps proposing a member's status until the catalog reflects it. A status
 * must therefore count as current as soon as it is applied, or the leader would fill the log with
 * repeated commands. */
static void test_an_applied_status_is_not_proposed_again(void **state)
{
    static const enum catalog_member_status statuses[] = {
        CATALOG_MEMBER_ALIVE, CATALOG_MEMBER_SILENT, CATALOG_MEMBER_ALIVE,   CATALOG_MEMBER_FAILED,
        CATALOG_MEMBER_GONE,  CATALOG_MEMBER_ALIVE,  CATALOG_MEMBER_REMOVED,
    };
    struct fixture fixture;
    uint64_t index = 0;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (size_t i = 0; i < sizeof(statuses) / sizeof(statuses[0]); i++) {
        struct buffer checks = {0};
        const struct catalog_registration registration = {
            .node = {.id = text(A), .name = text("n1"), .address = text("10.0.0.1")},
            .check_count = 1,
            .checks = (put_check(&checks, "serfHealth", NULL,
                                 statuses[i] == CATALOG_MEMBER_ALIVE ? "passing" : "critical"),
                       buffer_slice(&checks)),
        };
        struct buffer ended = {0};
        struct errmsg err = {""};

        assert_false(catalog_member_is_current(&fixture.txn, statuses[i], &registration));
        assert_int_equal(catalog_member_set(&fixture.txn, ++index,
                                            (struct session_stamp){.term = 1, .now_ms = 1},
                                            statuses[i], &registration, &ended, &err),
                         0);
        assert_true(catalog_member_is_current(&fixture.txn, statuses[i], &registration));
        buffer_deinit(&ended);
        buffer_deinit(&checks);
    }
    fixture_abort(&fixture);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_members_are_matched_by_their_id),
        cmocka_unit_test(test_an_applied_status_is_not_proposed_again),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
