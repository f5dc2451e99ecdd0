/* Tests failure reports. Each server tells the others which members it cannot reach, and the leader
 * counts the voters that report each member. */

#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

static const struct uuid members[] = {{{1}}, {{2}}, {{3}}, {{9}}};

/* Returns the number of voters that report the member as failed, as seen by server `which`. */
static size_t reporters(struct cluster *cluster, int which, int member)
{
    size_t voters;

    return consensus_failure_reporters(cluster->servers[which].consensus, &members[member], &voters,
                                       NULL);
}

static void report_failures(struct cluster *cluster, int which, int first, int count)
{
    consensus_report_failures(
        cluster->servers[which].consensus,
        slice_from((const char *)members[first].bytes, (size_t)count * UUID_BYTES));
}

static bool all_hear_two_against_the_first(struct cluster *cluster)
{
    for (int i = 0; i < CLUSTER_SERVERS_MAX; i++) {
        if (cluster->servers[i].consensus != NULL && reporters(cluster, i, 0) != 2) {
            return false;
        }
    }
    return true;
}

static bool target_hears_none_against_the_first(struct cluster *cluster)
{
    return reporters(cluster, cluster->target, 0) == 0;
}

static void on_failure_report(void *context)
{
    ++*(int *)context;
}

static void servers_exchange_failure_reports(void **state)
{
    struct cluster *cluster = cluster_new(3);
    int reported = 0;
    size_t voters;

    (void)state;
    cluster->target = 2;
    cluster->servers[2].consensus->options.on_failure_report = on_failure_report;
    cluster->servers[2].consensus->options.context = &reported;
    report_failures(cluster, 0, 0, 3);
    report_failures(cluster, 1, 0, 1);
    cluster_wait(cluster, all_hear_two_against_the_first);
    (void)consensus_failure_reporters(cluster->servers[2].consensus, &members[0], &voters, NULL);
    assert_int_equal(voters, 3);
    assert_int_equal(reporters(cluster, 2, 1), 1);
    assert_int_equal(reporters(cluster, 2, 2), 1);
    assert_int_equal(reporters(cluster, 2, 3), 0);
    assert_int_equal(reported, 2);

    /* A restarted server has lost the others' failure reports, so they must send them again when
     * they reconnect. */
    cluster_stop(cluster, 2);
    cluster_start(cluster, 2);
    cluster_wait(cluster, all_hear_two_against_the_first);

    report_failures(cluster, 0, 1, 2);
    report_failures(cluster, 1, 0, 0);
    cluster_wait(cluster, target_hears_none_against_the_first);
    cluster_free(cluster);
}

/* The failure reports of a server that has not been heard from recently do not count. Otherwise an
 * old report from a dead server and a report from a server with a bad link could form a
 * majority. */
static void reports_of_a_silent_server_do_not_count(void **state)
{
    struct cluster *cluster = cluster_new(3);
    struct consensus *consensus = cluster->servers[2].consensus;

    (void)state;
    report_failures(cluster, 0, 0, 1);
    report_failures(cluster, 1, 0, 1);
    cluster_wait(cluster, all_hear_two_against_the_first);
    for (size_t i = 0; i < consensus->peer_statuses.count; i++) {
        consensus->peer_statuses.list[i].heard_ms -= CONSENSUS_PEER_STATUS_MS + 1;
    }
    assert_int_equal(reporters(cluster, 2, 0), 0);
    report_failures(cluster, 2, 0, 1);
    assert_int_equal(reporters(cluster, 2, 0), 1); /* The server's own report still counts. */
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(servers_exchange_failure_reports),
        cmocka_unit_test(reports_of_a_silent_server_do_not_count),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
