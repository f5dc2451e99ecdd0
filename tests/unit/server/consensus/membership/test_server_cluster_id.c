/* Tests the cluster ID: how servers exchange it, when a cluster is assigned one, and that it
 * survives the loss of the state store. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <signal.h>

#include "server/net/hello.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

/* --- the hello message --- */

static const struct link_identity speaker = {.id.bytes = {2},
                                             .name = "node2",
                                             .datacenter = "dc1",
                                             .address = "127.0.0.1",
                                             .serf_port = 8301,
                                             .server_port = 8300,
                                             .cluster_id.bytes = {7, 8}};

static void a_hello_has_the_cluster_id_and_the_supported_feature_level(void **state)
{
    struct buffer hello = {0};
    struct link_identity heard;

    (void)state;
    hello_put(&hello, &speaker);
    assert_true(hello_get(buffer_slice(&hello), &heard));
    assert_true(uuid_equal(&heard.cluster_id, &speaker.cluster_id));
    assert_string_equal(heard.name, speaker.name);
    assert_int_equal(heard.server_port, speaker.server_port);
    assert_int_equal(heard.supported_level, FEATURE_LEVEL_MAX);
    assert_false(hello_get(slice_from(hello.data, hello.size - 1), &heard));
    /* A hello from a newer version may have additional fields, which must be ignored. */
    buffer_append_char(&hello, 0);
    assert_true(hello_get(buffer_slice(&hello), &heard));
    assert_int_equal(heard.supported_level, FEATURE_LEVEL_MAX);
    buffer_deinit(&hello);
}

static void a_hello_is_refused_only_if_both_ids_are_set_and_differ(void **state)
{
    struct link_identity self = speaker;
    struct link_identity peer = speaker;
    char reason[512] = "";

    (void)state;
    assert_true(hello_fits(&self, &peer, reason, sizeof(reason)));
    memset(&self.cluster_id, 0, sizeof(self.cluster_id));
    assert_true(hello_fits(&self, &peer, reason, sizeof(reason)));
    assert_true(hello_fits(&peer, &self, reason, sizeof(reason)));
    assert_true(hello_fits(&self, &self, reason, sizeof(reason)));
    self.cluster_id.bytes[15] = 1;
    assert_false(hello_fits(&self, &peer, reason, sizeof(reason)));
    assert_non_null(strstr(reason, "07080000-0000-0000-0000-000000000000"));
    assert_non_null(strstr(reason, "00000000-0000-0000-0000-000000000001"));
    assert_non_null(strstr(reason, "recovery.md#two-sets-of-servers"));
    peer = self;
    (void)strcpy(peer.datacenter, "dc2");
    assert_false(hello_fits(&self, &peer, reason, sizeof(reason)));
}

/* The leader would raise the level beyond such a server, which might be part of the majority. */
static void a_hello_from_before_the_oldest_release_is_refused_at_any_level(void **state)
{
    struct link_identity peer = speaker;
    char reason[512] = "";

    (void)state;
    peer.supported_level = FEATURE_LEVEL_MIN;
    assert_true(hello_fits(&speaker, &peer, reason, sizeof(reason)));
    peer.supported_level--;
    assert_false(hello_fits(&speaker, &peer, reason, sizeof(reason)));
    assert_non_null(strstr(reason, "upgrade all servers to 1.3.0 first"));
}

/* --- running servers --- */

static const struct uuid *cluster_id_of(const struct cluster *cluster, int which)
{
    return consensus_cluster_id(cluster->servers[which].consensus);
}

static bool all_have_one_id(struct cluster *cluster)
{
    const struct uuid *first = NULL;

    for (int i = 0; i < CLUSTER_SERVERS_MAX; i++) {
        const struct uuid *id =
            cluster->servers[i].consensus == NULL ? first : cluster_id_of(cluster, i);

        first = first == NULL ? id : first;
        if (id != NULL && (uuid_is_zero(id) || !uuid_equal(id, first))) {
            return false;
        }
    }
    return true;
}

/* A restarted server must know its cluster ID before it has applied any log entry. The ID is
 * therefore also saved in a file of its own. */
static void the_id_survives_restarts_and_a_lost_state(void **state)
{
    struct cluster *cluster = cluster_new(3);
    struct uuid id;

    (void)state;
    cluster_wait(cluster, all_have_one_id);
    id = *cluster_id_of(cluster, 0);
    cluster_stop_all(cluster);
    for (int i = 0; i < 3; i++) {
        cluster_start(cluster, i);
        assert_true(uuid_equal(cluster_id_of(cluster, i), &id));
    }
    (void)cluster_leader(cluster);
    cluster_put(cluster, 0, "k", "v");
    cluster_written(cluster);
    cluster_wait(cluster, all_stores_equal);

    /* If a crash truncated the ID file, the server restores the file from the state store. */
    cluster_stop(cluster, 2);
    char path[128];
    (void)snprintf(path, sizeof(path), "%s/raft/cluster-id", cluster->dirs[2]);
    assert_int_equal(truncate(path, 7), 0);
    cluster_start(cluster, 2);
    cluster_wait(cluster, all_have_one_id);
    cluster_stop(cluster, 2);
    cluster_start(cluster, 2);
    assert_true(uuid_equal(cluster_id_of(cluster, 2), &id));
    cluster_free(cluster);
}

static bool target_has_an_id(struct cluster *cluster)
{
    return !uuid_is_zero(cluster_id_of(cluster, cluster->target));
}

static bool target_knows_somebody(struct cluster *cluster)
{
    return membership_count(cluster->servers[cluster->target].membership) > 1;
}

/* A server that still has the data of one cluster must not be able to join another. Regression
 * test: such a server was restarted with the other cluster's join addresses and was added together
 * with its old log. It had no leader at that point, so nothing showed that it belonged to a
 * different cluster. */
static void a_server_without_a_leader_does_not_get_into_another_cluster(void **state)
{
    struct cluster *cluster = cluster_new(3);
    const int target = 3;

    (void)state;
    cluster_wait(cluster, all_have_one_id);
    cluster->plan.expect = 1;
    cluster->target = target;
    cluster_prepare(cluster, target);
    cluster->servers[target].join_count = 0; /* The server first forms a cluster of its own. */
    cluster_start(cluster, target);
    cluster_wait(cluster, target_has_an_id);
    cluster_stop(cluster, target);
    cluster->servers[target].options.bootstrap_expect = 0;
    cluster->servers[target].join_count = 3;
    cluster_start(cluster, target);
    /* The server still has its old cluster ID, so it must not manage to join during this time. */
    cluster_run(cluster, 2000);
    assert_false(target_knows_somebody(cluster));
    for (int i = 0; i < target; i++) {
        assert_int_equal(membership_count(cluster->servers[i].membership), 3);
    }

    cluster_stop(cluster, target);
    cluster_wipe(cluster, target);
    cluster_start(cluster, target);
    cluster_wait(cluster, target_votes);
    cluster_wait(cluster, all_have_one_id);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static bool target_has_no_link(struct cluster *cluster)
{
    for (int i = 0; i < cluster->target; i++) {
        if (peers_is_up(cluster->servers[i].consensus->peers,
                        raft_id_of(cluster, cluster->target)) ||
            peers_is_up(cluster->servers[cluster->target].consensus->peers,
                        raft_id_of(cluster, i))) {
            return false;
        }
    }
    return true;
}

static bool target_has_all_links(struct cluster *cluster)
{
    for (int i = 0; i < cluster->target; i++) {
        if (!peers_is_up(cluster->servers[i].consensus->peers,
                         raft_id_of(cluster, cluster->target)) ||
            !peers_is_up(cluster->servers[cluster->target].consensus->peers,
                         raft_id_of(cluster, i))) {
            return false;
        }
    }
    return true;
}

/* Servers of two clusters may connect while one of the clusters has no ID yet. They must disconnect
 * once both clusters have an ID. */
static void servers_disconnect_once_their_cluster_ids_differ(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_wait(cluster, all_have_one_id);
    cluster->plan.expect = 1;
    cluster->target = cluster_grow(cluster);
    cluster_withhold_id(cluster, cluster->target);
    cluster_wait(cluster, target_has_all_links);
    peers_cluster_id(cluster->servers[cluster->target].consensus->peers,
                     cluster_id_of(cluster, cluster->target));
    cluster_wait(cluster, target_has_no_link);
    cluster_run(cluster, 1000); /* The servers must stay disconnected. */
    assert_true(target_has_no_link(cluster));
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_hello_has_the_cluster_id_and_the_supported_feature_level),
        cmocka_unit_test(a_hello_from_before_the_oldest_release_is_refused_at_any_level),
        cmocka_unit_test(a_hello_is_refused_only_if_both_ids_are_set_and_differ),
        cmocka_unit_test(the_id_survives_restarts_and_a_lost_state),

        cmocka_unit_test(a_server_without_a_leader_does_not_get_into_another_cluster),
        cmocka_unit_test(servers_disconnect_once_their_cluster_ids_differ),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
