/* Tests how the agent runs the checks of a service that is "tied" to a Patroni cluster, meaning
 * that it represents one of the cluster's members. When the member takes a new role, the agent
 * "hurries" its checks: it runs them at once and repeats them until they pass or a deadline
 * expires. The checks in these tests connect to a local port and have an interval of years, so they
 * run only when they are hurried. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include "kv/catalog/primary.h"
#include "tests/unit/support/agent_fixture.h"
#include "tests/unit/support/unit.h"

enum { WAIT_MS = 60 * 1000 };

#define SERVICE_ID SLICE_LITERAL("pg/db1")

static struct fixture *fixture;
/* The socket that the checks connect to. It refuses connections until a test calls listen(). */
static int socket_fd;
static unsigned socket_port;

static int setup(void **state)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof(address);

    (void)state;
    socket_fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(socket_fd, (struct sockaddr *)&address, size), 0);
    assert_int_equal(getsockname(socket_fd, (struct sockaddr *)&address, &size), 0);
    socket_port = ntohs(address.sin_port);
    fixture = fixture_new();
    agent_open(fixture);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    fixture_free(fixture);
    (void)close(socket_fd);
    return 0;
}

/* Registers the service with `role` as its last tag, as Patroni does, and returns its check.
 * `status` is the check's initial status, which matters only for the first registration. */
static struct agent_check *register_role(const char *role, const char *status)
{
    struct errmsg err = {""};
    char target[32];

    (void)snprintf(target, sizeof(target), "127.0.0.1:%u", socket_port);
    json_t *json = json_pack("{s:s, s:s, s:[s,s], s:{s:s, s:s, s:s, s:s}}", "Name", "pg", "ID",
                             "pg/db1", "Tags", "site", role, "Check", "TCP", target, "Interval",
                             "100000h", "Status", status, "DeregisterCriticalServiceAfter", "1m");

    assert_int_equal(agent_service_register(fixture->agent, NULL, json, false, &err), AGENT_OK);
    json_decref(json);
    return agent_check_find(fixture->agent, SLICE_LITERAL("service:pg/db1"));
}

static void tie(struct slice service_id, unsigned flags)
{
    struct buffer ties = {0};

    buffer_put_string(&ties, service_id);
    buffer_put_u32(&ties, flags);
    assert_true(agent_set_ties(fixture->agent, buffer_slice(&ties)));
    buffer_deinit(&ties);
}

static bool runs_soon(const struct agent_check *check)
{
    return check->probe != NULL || uv_timer_get_due_in(&check->timer) <= AGENT_HURRY_MS;
}

/* Runs the event loop until the check has completed one more run. */
static void run_once(struct agent_check *check)
{
    const uint64_t end_ms = uv_now(&fixture->http.loop) + WAIT_MS;
    /* libuv changes start_id whenever the timer is restarted, which happens after each run of the
     * check. */
    const uint64_t due = check->timer.start_id;

    assert_true(runs_soon(check));
    while (check->timer.start_id == due) {
        assert_true(uv_now(&fixture->http.loop) < end_ms);
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
}

/* Asserts that the agent is repeating the check at short intervals ("hurrying" it), and removes the
 * deadline for that, so that it cannot expire on a slow machine. */
static void extend(struct agent_check *check)
{
    assert_in_range(check->hurry_until_ms - uv_now(&fixture->http.loop), 1, AGENT_HURRY_MS_MAX);
    check->hurry_until_ms = UINT64_MAX;
}

static void a_new_role_is_checked_until_it_passes(void **state)
{
    (void)state;
    (void)register_role("replica", "critical");
    tie(SERVICE_ID, 0);
    struct agent_check *check = register_role("primary", "critical");

    extend(check);
    run_once(check);
    run_once(check);
    assert_int_equal(check->status, PROBE_CRITICAL);
    assert_int_equal(listen(socket_fd, 8), 0);
    run_once(check);
    assert_int_equal(check->status, PROBE_PASSING);
    assert_false(runs_soon(check));
}

static void the_inherited_status_lasts_until_the_deadline(void **state)
{
    (void)state;
    (void)register_role("replica", "passing");
    tie(SERVICE_ID, PRIMARY_LIVE);
    struct agent_check *check = register_role("primary", "critical");

    extend(check);
    run_once(check);
    assert_int_equal(check->status, PROBE_PASSING);
    check->hurry_until_ms = uv_now(&fixture->http.loop);
    run_once(check);
    assert_int_equal(check->status, PROBE_CRITICAL);
    assert_false(runs_soon(check));
}

/* Patroni deregisters its service while PostgreSQL is stopped, which ends the service's association
 * (tie) with the Patroni cluster. When the service registers again, the agent therefore learns of
 * the tie only afterwards. It must run the check promptly at that point. */
static void the_tie_may_follow_the_registration(void **state)
{
    (void)state;
    const struct agent_check *check = register_role("primary", "critical");

    tie(SLICE_LITERAL("pg/db2"), PRIMARY_LIVE);
    assert_false(runs_soon(check));
    tie(SERVICE_ID, PRIMARY_LIVE);
    assert_true(runs_soon(check));
}

/* Only the registration of a new role makes a passing check run early; acquiring Patroni's leader
 * lock does not. At the time of the acquisition, the registered check still tests for the replica
 * role. It would fail, and the primary's check that replaces it would inherit the critical status.
 */
static void only_a_new_role_starts_a_check(void **state)
{
    (void)state;
    tie(SERVICE_ID, PRIMARY_LIVE);
    struct agent_check *check = register_role("replica", "passing");

    assert_true(runs_soon(check));
    (void)register_role("replica", "critical");
    assert_false(runs_soon(check));
    tie(SERVICE_ID, PRIMARY_LIVE | PRIMARY_HOLDER | PRIMARY_LEADING);
    assert_false(runs_soon(check));
    /* Once no service is associated with a Patroni cluster, even a new role does not make the check
     * run early. */
    assert_true(agent_set_ties(fixture->agent, SLICE_EMPTY));
    (void)register_role("primary", "critical");
    assert_false(runs_soon(check));
}

/* The check fails while Patroni restarts, and Patroni then registers the same role again. */
static void the_same_role_is_checked_at_once_unless_it_passes(void **state)
{
    (void)state;
    tie(SERVICE_ID, PRIMARY_TAGGED);
    (void)register_role("primary", "critical");
    struct agent_check *check = register_role("primary", "critical");

    assert_int_equal(listen(socket_fd, 8), 0);
    run_once(check);
    assert_int_equal(check->status, PROBE_PASSING);
    assert_false(runs_soon(register_role("primary", "critical")));
}

static void a_declared_service_is_checked_once_its_member_leads(void **state)
{
    const unsigned holds = PRIMARY_DECLARED | PRIMARY_LIVE | PRIMARY_HOLDER;

    (void)state;
    struct agent_check *check = register_role("master", "critical");

    tie(SERVICE_ID, holds);
    assert_false(runs_soon(check));
    tie(SERVICE_ID, holds | PRIMARY_LEADING);
    extend(check);
    check->hurry_until_ms = 0;
    run_once(check);
    tie(SERVICE_ID, holds | PRIMARY_LEADING | PRIMARY_KEPT);
    assert_false(runs_soon(check));
}

/* A TCP check cannot show the promotion, and the member key may never report it. */
static void a_declared_service_waits_for_the_promotion_for_a_limited_time(void **state)
{
    (void)state;
    struct agent_check *check = register_role("master", "warning");
    struct agent_service *service = agent_service_find(fixture->agent, SERVICE_ID);

    assert_int_equal(listen(socket_fd, 8), 0);
    tie(SERVICE_ID, PRIMARY_DECLARED | PRIMARY_HOLDER);
    assert_int_equal(service->promoting_until_ms, uv_now(&fixture->http.loop) + AGENT_HURRY_MS_MAX);
    service->promoting_until_ms = UINT64_MAX;
    agent_check_run_now(check);
    run_once(check);
    assert_int_equal(check->status, PROBE_WARNING);
    service->promoting_until_ms = 0;
    agent_check_run_now(check);
    run_once(check);
    assert_int_equal(check->status, PROBE_PASSING);
}

/* Pretends that `check` has been critical for longer than DeregisterCriticalServiceAfter, and
 * returns whether the agent still leaves its service registered. */
static bool survives(struct agent_check *check)
{
    check->critical_since_ms = uv_now(&fixture->http.loop) - AGENT_DEREGISTER_MS_MIN - 1;
    agent_reap(fixture->agent);
    return agent_service_find(fixture->agent, SERVICE_ID) != NULL;
}

static void a_running_member_stays_registered(void **state)
{
    (void)state;
    struct agent_check *check = register_role("replica", "critical");

    tie(SERVICE_ID, PRIMARY_LIVE);
    assert_true(survives(check));
    assert_false(agent_set_ties(fixture->agent, SLICE_LITERAL("garbage")));
    assert_true(survives(check));
    /* Pretend that Patroni's member key has expired, so the service may be deregistered again. The
     * DeregisterCriticalServiceAfter period starts over, so the service is not removed at once. */
    tie(SERVICE_ID, 0);
    agent_reap(fixture->agent);
    assert_non_null(agent_service_find(fixture->agent, SERVICE_ID));
    assert_false(survives(check));
}

static void a_holder_is_unready_from_a_crash_until_it_runs_as_the_leader(void **state)
{
    static const char *const bodies[] = {
        ['P'] = "{\"state\":\"running\",\"role\":\"primary\",\"xlog\":{\"location\":1}}",
        ['L'] = "{\"state\":\"running\",\"role\":\"standby_leader\"}",
        ['r'] = "{\"state\":\"running\",\"role\":\"replica\"}",
        ['u'] = "{\"state\":\"unknown\",\"role\":\"primary\"}",
        ['p'] = "{\"state\":\"unknown\",\"role\":\"promoted\"}",
        ['s'] = "{\"state\":\"starting\",\"role\":\"primary\"}",
        ['c'] = "{\"state\":\"crashed\",\"role\":\"primary\"}",
        ['f'] = "{\"state\":\"restart failed\",\"role\":\"primary\"}",
        ['-'] = ""}; /* A check keeps only the end of a long response. */
    static const struct {
        const char *what, *responses, *expected; /* 'x' means unready. */
    } rows[] = {
        {"a busy primary", "uuPuu", "....."},
        {"an orderly restart", "PssuP", "....."},
        {"a loop through promotions", "PucrppsrpP", "..xxxxxxx."},
        {"the agent starts during that loop", "ppP", "xx."},
        {"a loop of a primary", "PcsuusuPu", ".xxxxxx.."},
        {"the check misses the crash", "PusuusP", "..xxxx."},
        {"a restart fails", "PsfuP", "..xx."},
        {"a standby leader", "LcuLu", ".xx.."},
        {"a long response", "c-u", "x.."},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        enum patroni_readiness readiness = PATRONI_READY;

        for (size_t at = 0; rows[i].responses[at] != '\0'; at++) {
            const char *body = bodies[(unsigned char)rows[i].responses[at]];

            readiness = patroni_api_readiness(slice_from_text(body), readiness);
            if ((readiness == PATRONI_UNREADY) != (rows[i].expected[at] == 'x')) {
                fail_msg("%s, response %zu: %d", rows[i].what, at, readiness);
            }
        }
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(a_new_role_is_checked_until_it_passes),
        TEST(the_inherited_status_lasts_until_the_deadline),
        TEST(the_tie_may_follow_the_registration),
        TEST(only_a_new_role_starts_a_check),
        TEST(the_same_role_is_checked_at_once_unless_it_passes),
        TEST(a_declared_service_is_checked_once_its_member_leads),
        TEST(a_declared_service_waits_for_the_promotion_for_a_limited_time),
        TEST(a_running_member_stays_registered),
        cmocka_unit_test(a_holder_is_unready_from_a_crash_until_it_runs_as_the_leader),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
