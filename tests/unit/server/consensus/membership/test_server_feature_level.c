/* Tests when the leader raises the feature level. A server with feature_level_max stands in for an
 * older one; tests/e2e/servers/test_upgrade.py uses the real previous release. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <signal.h>

#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

static bool all_have_the_highest_level(struct cluster *cluster)
{
    for (int i = 0; i < CLUSTER_SERVERS_MAX; i++) {
        struct consensus *consensus = cluster->servers[i].consensus;

        if (consensus != NULL && consensus_feature_level(consensus) != FEATURE_LEVEL_MAX) {
            return false;
        }
    }
    return true;
}

static const char *expected_obstacle;

static bool leader_reports_the_obstacle(struct cluster *cluster)
{
    const int leader = leader_of(cluster);

    if (leader < 0) {
        return false;
    }
    struct consensus *consensus = cluster->servers[leader].consensus;

    if (strstr(consensus->feature_level.logged, expected_obstacle) == NULL) {
        return false;
    }
    assert_int_equal(consensus_feature_level(consensus), FEATURE_LEVEL_MIN);
    return true;
}

static void expect_obstacle(struct cluster *cluster, const char *text)
{
    expected_obstacle = text;
    cluster_wait(cluster, leader_reports_the_obstacle);
}

/* Starts three servers, of which the last one holds the level down. */
static struct cluster *cluster_new_held(void)
{
    struct cluster *cluster = cluster_new_as((struct cluster_plan){.servers = 3});

    cluster->target = 2;
    cluster->servers[2].consensus->options.feature_level_max = FEATURE_LEVEL_MIN;
    expect_obstacle(cluster, "server-2 has feature_level_max set");
    cluster_wait(cluster, all_stores_equal);
    return cluster;
}

static bool leader_removes_the_target(struct cluster *cluster)
{
    const int leader = leader_of(cluster);

    if (leader >= 0) {
        (void)consensus_membership_remove(cluster->servers[leader].consensus,
                                          raft_id_of(cluster, cluster->target));
    }
    return configured_server(cluster, 0, cluster->target) == NULL &&
           configured_server(cluster, 1, cluster->target) == NULL;
}

static void a_command_is_refused_until_the_cluster_has_its_level(void **state)
{
    struct cluster *cluster = cluster_new_held();
    struct buffer command = {0};

    (void)state;
    for (int i = 0; i < 3; i++) {
        command_encode_reap(&command, 0);
        command.data[0] = FEATURE_LEVEL_MAX;
        cluster_propose(cluster, i, &command);
        command_encode_feature_level(&command, FEATURE_LEVEL_MAX);
        cluster_propose(cluster, i, &command);
    }
    cluster_wait(cluster, all_have_responses);
    assert_int_equal(cluster->writes_failed, 6);
    assert_string_equal(cluster->write_failure, consensus_strerror(CONSENSUS_EUPGRADING));

    /* Once the level has risen, neither the setting nor a server that is down has any effect. */
    cluster->writes_failed = 0;
    cluster->servers[2].consensus->options.feature_level_max = 0;
    cluster_wait(cluster, all_have_the_highest_level);
    cluster_stop_all(cluster);
    cluster->servers[0].options.feature_level_max = FEATURE_LEVEL_MIN;
    cluster_start(cluster, 0);
    cluster_start(cluster, 1);
    command_encode_reap(&command, 0);
    command.data[0] = FEATURE_LEVEL_MAX;
    cluster_propose(cluster, 0, &command);
    cluster_written(cluster);
    cluster_free(cluster);
}

static void a_stopped_server_holds_the_level_down_until_it_is_removed(void **state)
{
    struct cluster *cluster = cluster_new_held();

    (void)state;
    cluster_stop(cluster, 2);
    expect_obstacle(cluster, "server-2 has not reported its version");
    cluster_wait(cluster, leader_removes_the_target);
    cluster_wait(cluster, all_have_the_highest_level);
    cluster_free(cluster);
}

static bool no_log_has_entries_from_before_the_rise(struct cluster *cluster)
{
    for (int i = 0; i < 3; i++) {
        const struct consensus *consensus = cluster->servers[i].consensus;
        const raft_index rise_index = consensus->feature_level.rise_index;

        if (rise_index == 0 || wal_first_index(consensus->wal) <= rise_index) {
            return false;
        }
    }
    return true;
}

/* tests/e2e/servers/test_level_rise.py adds crashes, full disks and a follower that is behind. */
static void the_entries_of_the_lower_level_are_dropped_after_a_rise(void **state)
{
    struct cluster *cluster = cluster_new_held();

    (void)state;
    for (int i = 0; i < 3; i++) {
        cluster->servers[i].consensus->snapshots.rise_due_ms = 1; /* This skips the stagger. */
    }
    cluster->servers[2].consensus->options.feature_level_max = 0;
    cluster_wait(cluster, no_log_has_entries_from_before_the_rise);
    cluster_fill(cluster);
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_command_is_refused_until_the_cluster_has_its_level),
        cmocka_unit_test(a_stopped_server_holds_the_level_down_until_it_is_removed),
        cmocka_unit_test(the_entries_of_the_lower_level_are_dropped_after_a_rise),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
