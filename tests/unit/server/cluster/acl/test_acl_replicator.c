/* Tests how the leader of a secondary datacenter paces the rounds of ACL replication. */

#include "tests/unit/support/unit.h"

#include "server/cluster/acl/acl_replicator.c" /* The tests complete its rounds directly. */
#include "tests/unit/support/http_client.h"

/* Ends a round that has taken `took_ms`, and returns the pause before the next one. */
static uint64_t pause_after(struct http_fixture *fixture, uint64_t took_ms, bool complete)
{
    const uint64_t now_ms = uv_now(&fixture->loop);
    /* The status is unchanged and was reported recently, so nothing is stored. */
    struct acl_replicator replicator = {
        .options = {.fetch = {.config = &fixture->config, .store = fixture->server.store},
                    .loop = &fixture->loop},
        .began_ms = now_ms - took_ms,
        .report_due_ms = UINT64_MAX,
        .status = {.state = ACL_REPLICATION_FAILING}};
    const struct acl_fetch_result result = {
        .state = ACL_REPLICATION_FAILING, .complete = complete, .outdated = true};

    round_on_done(&replicator, &result);
    return replicator.pause_end_ms - now_ms;
}

/* Regression test: every round seemed to take no time, so a large set of records that kept changing
 * was fetched again after the shortest pause. */
static void test_the_pause_is_as_long_as_the_round_within_limits(void **state)
{
    assert_int_equal(pause_after(*state, 5, true), REPLICATION_PAUSE_MS_MIN);
    assert_int_equal(pause_after(*state, 700, true), 700);
    assert_int_equal(pause_after(*state, 2500, true), REPLICATION_PAUSE_MS_MAX);
}

static void test_a_failed_round_gets_the_longest_pause(void **state)
{
    assert_int_equal(pause_after(*state, 5, false), REPLICATION_PAUSE_MS_MAX);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_pause_is_as_long_as_the_round_within_limits),
        cmocka_unit_test(test_a_failed_round_gets_the_longest_pause),
    };

    return RUN_TESTS(argc, argv, tests, setup, teardown);
}
