/* Tests which nodes and checks a session needs, and which sessions a change of the catalog ends. */

#include "tests/unit/support/catalog_steps.h"

#include "kv/catalog/catalog.h"
#include "tests/unit/support/unit.h"

static void test_sessions_end_with_what_they_depend_on(void **state)
{
    static const struct {
        struct step step;
        /* the expected reason for the end of the session, or NULL if the session must survive the
         * step */
        const char *cause;
    } cases[] = {
        {{"other check", '+', N1, .check = "other", .status = "critical"}, NULL},
        {{"warning", '+', N1, .check = "C", .status = "warning"}, NULL},
        {{"critical", '+', N1, .check = "C", .status = "critical"}, "check 'C' critical"},
        {{"check removed", '-', .node = "N1", .check = "C"}, "check 'c' removed"},
        {{"service removed", '-', .node = "n1", .service_id = "W1"},
         "check 's' removed with its service"},
        {{"node removed", '-', .node = "n1"}, "node 'n1' removed"},
        {{"node moved", '+', N1}, NULL},
        {{"other node removed", '-', .node = "n2"}, NULL},
        {{"node renamed", '+', .node = "n7", .node_id = ID1, .address = "1.1.1.1"},
         "node 'n1' removed"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct fixture fixture;
        struct buffer checks = {0}, ended = {0};
        struct errmsg err = {""};
        struct session session = {.id = {{7}},
                                  .node = SLICE_LITERAL("N1"),
                                  .service_checks = STRINGS_NULL,
                                  .checks = STRINGS_NULL};
        struct uuid id;
        struct slice cause = SLICE_EMPTY;

        fixture_open(&fixture);
        fixture_begin(&fixture);
        do_step(&fixture, 1,
                &(struct step){"", '+', N1, .node_id = ID1, .service = "w1", .check = "c",
                               .status = "passing"});
        do_step(&fixture, 2,
                &(struct step){"", '+', N1, .node_id = ID1, .check = "s", .check_service = "w1",
                               .status = "passing"});
        do_step(&fixture, 3, &(struct step){"", '+', .node = "n2", .address = "1.1.1.1"});
        session.node_checks = pack(&checks, 2, "c", "s");
        assert_int_equal(session_create(&fixture.txn, 4, &session, &err), 0);
        assert_int_equal(step_do(&fixture.txn, 5, &cases[i].step, &ended, &err), 0);

        struct reader it = reader_from(buffer_slice(&ended));
        const bool over = catalog_ended_next(&it, &id, &cause);
        if (over != (cases[i].cause != NULL) ||
            (over && !slice_equal(cause, text(cases[i].cause)))) {
            fail_msg("%s: '%.*s'", cases[i].step.name, (int)cause.size, cause.data);
        }
        /* The list of ended sessions must have no further entry, so no session is reported
         * twice. */
        assert_true(reader_done(&it));
        assert_int_equal(session_find(&fixture.txn, &session.id, &session), !over);
        buffer_deinit(&checks);
        buffer_deinit(&ended);
        fixture_commit(&fixture);
        fixture_close(&fixture);
    }
}

static void make_session(struct fixture *fixture, uint8_t id, const char *node, const char *check)
{
    struct buffer checks = {0};
    struct errmsg err = {""};
    const struct session session = {.id = {{id}},
                                    .node = text(node),
                                    .node_checks = pack(&checks, 1, check),
                                    .service_checks = STRINGS_NULL,
                                    .checks = STRINGS_NULL};

    assert_int_equal(session_create(&fixture->txn, 3, &session, &err), 0);
    buffer_deinit(&checks);
}

static void expect_ended(struct reader *it, uint8_t expected_id, const char *expected_cause)
{
    struct uuid id;
    struct slice cause;

    assert_true(catalog_ended_next(it, &id, &cause));
    assert_int_equal(id.bytes[0], expected_id);
    assert_slice(cause, expected_cause);
}

/* Removing several checks at once must scan the node's sessions only once, so the dependent
 * sessions end in the order of their IDs, not that of their checks. Each must name its own check as
 * the cause, and sessions on other nodes must not end. Regression test: a command scanned the
 * sessions once per check, which took ten seconds for 255 checks and 10,000 sessions. */
static void test_sessions_are_scanned_once_for_all_checks(void **state)
{
    struct fixture fixture;
    struct buffer ended = {0};

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    do_step(&fixture, 1,
            &(struct step){"", '+', N1, .node_id = ID1, .service = "w1", .check = "a",
                           .check_service = "w1", .status = "passing"});
    do_step(&fixture, 1,
            &(struct step){"", '+', N1, .node_id = ID1, .check = "b", .check_service = "w1",
                           .status = "passing"});
    do_step(&fixture, 2, &(struct step){"", '+', N1, .node_id = ID1, .check = "c", .status = "x"});
    do_step(&fixture, 2,
            &(struct step){"", '+', .node = "n2", .address = "a", .check = "c", .status = "x"});
    make_session(&fixture, 1, "n1", "B");
    make_session(&fixture, 2, "n1", "a");
    make_session(&fixture, 3, "n1", "c");
    make_session(&fixture, 4, "n2", "c");
    const struct step leaves = {"", '-', .node = "n1", .service_id = "w1"};
    assert_int_equal(step_do(&fixture.txn, 4, &leaves, &ended, NULL), 0);
    const struct step renamed = {"", '+', .node = "n2", .node_id = ID1, .address = "1.1.1.1"};
    assert_int_equal(step_do(&fixture.txn, 5, &renamed, &ended, NULL), 0);
    struct reader it = reader_from(buffer_slice(&ended));
    expect_ended(&it, 1, "check 'b' removed with its service");
    expect_ended(&it, 2, "check 'a' removed with its service");
    expect_ended(&it, 3, "node 'n1' removed");
    assert_true(reader_done(&it));
    buffer_deinit(&ended);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

static void test_sessions_need_existing_and_non_critical_checks(void **state)
{
    static const struct {
        const char *node, *check;
        int rc;
    } cases[] = {
        {"nn", "c", SESSION_ENODE},
        {"N1", "nope", SESSION_ECHECK},
        {"N1", "bad", SESSION_ECHECK},
        {"N1", "C", 0},
    };
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    do_step(&fixture, 1, &(struct step){"", '+', N1, .check = "c", .status = "passing"});
    do_step(&fixture, 2, &(struct step){"", '+', N1, .check = "bad", .status = "critical"});
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer checks = {0};
        struct errmsg err = {""};
        struct session session = {.id = {{9}},
                                  .node = text(cases[i].node),
                                  .service_checks = STRINGS_NULL,
                                  .checks = STRINGS_NULL};

        session.node_checks = pack(&checks, 1, cases[i].check);
        assert_int_equal(session_create(&fixture.txn, 3, &session, &err), cases[i].rc);
        buffer_deinit(&checks);
    }
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_sessions_end_with_what_they_depend_on),
        cmocka_unit_test(test_sessions_are_scanned_once_for_all_checks),
        cmocka_unit_test(test_sessions_need_existing_and_non_critical_checks),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
