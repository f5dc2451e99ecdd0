/* Tests when the leader raises the feature level. A server with feature_level_max stands in for an
 * older one; tests/e2e/servers/test_upgrade.py uses the real previous release. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <signal.h>

#include "server/base/wall.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

/* --- the list of removed servers --- */

static struct removed_server removal(uint8_t id, raft_index index, uint64_t until_ms)
{
    return (struct removed_server){
        .node_id.bytes = {id}, .name = "n", .address = "a", .index = index, .until_ms = until_ms};
}

static bool merge(struct removed_servers *list, struct removed_server server, uint64_t now_ms)
{
    const struct removed_servers other = {.servers = {server}, .count = 1};
    struct buffer bytes = {0};
    bool changed;

    removed_servers_encode(&bytes, &other);
    for (size_t size = 1; size < bytes.size; size++) {
        assert_false(removed_servers_merge(list, slice_from(bytes.data, size), now_ms, &changed));
    }
    assert_true(removed_servers_merge(list, buffer_slice(&bytes), now_ms, &changed));
    buffer_deinit(&bytes);
    return changed;
}

static void merging_keeps_the_same_record_in_either_order(void **state)
{
    const struct removed_server pairs[][2] = {
        /* The first record of each pair loses. */
        {removal(1, 7, 900), removal(1, 7, 800)}, /* One server saw the removal later. */
        {removal(1, 7, 800), removal(1, 7, 0)},   /* An operator removed the server. */
        {removal(1, 7, 0), removal(1, 9, 900)},   /* It returned, and autopilot removed it. */
    };

    (void)state;
    for (size_t i = 0; i < sizeof(pairs) / sizeof(pairs[0]); i++) {
        for (int first = 0; first < 2; first++) {
            struct removed_servers list = {.count = 0};

            assert_true(merge(&list, pairs[i][first], 0));
            assert_int_equal(merge(&list, pairs[i][1 - first], 0), first == 0);
            assert_int_equal(list.count, 1);
            assert_int_equal(list.servers[0].until_ms, pairs[i][1].until_ms);
        }
    }
}

static void a_wrong_clock_cannot_make_a_server_count_for_over_a_day(void **state)
{
    struct removed_servers list = {.count = 0};

    (void)state;
    assert_true(merge(&list, removal(1, 7, UINT64_MAX), 1000));
    assert_false(merge(&list, removal(1, 7, UINT64_MAX), 2000));
    assert_int_equal(list.servers[0].until_ms, 1000 + 24 * 3600 * 1000);
}

static void a_full_list_forgets_the_earliest_removal(void **state)
{
    struct removed_servers list = {.count = 0};

    (void)state;
    for (uint8_t id = 1; id <= REMOVED_SERVERS_MAX + 1; id++) {
        assert_true(merge(&list, removal(id, id, 1), 0));
    }
    assert_int_equal(list.count, REMOVED_SERVERS_MAX);
    assert_false(merge(&list, removal(1, 1, 1), 0));
}

/* --- running servers --- */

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

    assert_int_equal(consensus_feature_level(consensus), FEATURE_LEVEL_MIN);
    return strstr(consensus->feature_level.logged, expected_obstacle) != NULL;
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

/* Stops the server that holds the level down, and removes it as autopilot would. */
static void lose_the_held_server(struct cluster *cluster)
{
    cluster_stop(cluster, 2);
    expect_obstacle(cluster, "server-2 has not reported its version");
    cluster_wait(cluster, leader_removes_the_target);
    expect_obstacle(cluster, "server-2 was removed recently");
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

static void a_removed_server_counts_across_restarts_until_a_day_has_passed(void **state)
{
    struct cluster *cluster = cluster_new_held();

    (void)state;
    lose_the_held_server(cluster);
    /* After more changes of the configuration and a snapshot, only the list knows the server. */
    cluster->target = cluster_grow(cluster);
    cluster_wait(cluster, target_votes);
    for (int i = 0; i < 10; i++) {
        cluster_fill(cluster);
    }
    cluster_stop_all(cluster);
    cluster_start(cluster, 0);
    cluster_start(cluster, 1);
    cluster_start(cluster, 3);
    expect_obstacle(cluster, "server-2 was removed recently");

    struct removed_servers *list = &cluster->servers[3].consensus->feature_level.removed;

    assert_int_equal(list->count, 1);
    assert_in_range(list->servers[0].until_ms - wall_now_ms(), 23 * 3600 * 1000, 24 * 3600 * 1000);
    list->servers[0].until_ms = wall_now_ms();
    cluster_wait(cluster, all_have_the_highest_level);
    cluster_free(cluster);
}

static void an_operator_can_stop_a_removed_server_from_counting(void **state)
{
    struct cluster *cluster = cluster_new_held();

    (void)state;
    lose_the_held_server(cluster);
    struct consensus *follower = cluster->servers[1 - cluster_leader(cluster)].consensus;

    assert_false(consensus_forget_removed_server(follower, SLICE_LITERAL("server-0")));
    assert_true(consensus_forget_removed_server(follower, SLICE_LITERAL("server-2")));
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
        cmocka_unit_test(merging_keeps_the_same_record_in_either_order),
        cmocka_unit_test(a_wrong_clock_cannot_make_a_server_count_for_over_a_day),
        cmocka_unit_test(a_full_list_forgets_the_earliest_removal),
        cmocka_unit_test(a_command_is_refused_until_the_cluster_has_its_level),
        cmocka_unit_test(a_removed_server_counts_across_restarts_until_a_day_has_passed),
        cmocka_unit_test(an_operator_can_stop_a_removed_server_from_counting),
        cmocka_unit_test(the_entries_of_the_lower_level_are_dropped_after_a_rise),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
