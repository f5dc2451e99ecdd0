/* Tests Raft membership: how servers find each other, join and become voters, and how an operator
 * or autopilot removes them. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/membership/consensus_servers.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

/* --- discovery and bootstrapping --- */

/* Regression test: a server that restarted quickly with a new address was never marked failed, so
 * no other server connected to the new address. */
static void a_server_that_restarts_at_another_address_is_found(void **state)
{
    struct cluster *cluster = cluster_new(3);
    const int moved = (cluster_leader(cluster) + 1) % 3;

    (void)state;
    cluster_stop(cluster, moved);
    cluster_take_ports(cluster, moved);
    cluster_start(cluster, moved);
    (void)cluster_leader(cluster);
    cluster_put(cluster, moved, "k", "v");
    cluster_written(cluster);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static bool all_expected_are_configured(struct cluster *cluster)
{
    int count = 0;

    for (int i = 0; i < CLUSTER_SERVERS_MAX; i++) {
        count += cluster->servers[i].consensus != NULL && has_vote(cluster, i);
    }
    return count >= cluster->plan.expect;
}

static void one_server_too_many_does_not_make_a_second_cluster(void **state)
{
    struct cluster *cluster = cluster_new_as(
        (struct cluster_plan){.servers = 6, .expect = 5, .stable_ms = CLUSTER_NEVER_STABLE_MS});
    raft_id first[RAFT_SERVERS_MAX];
    size_t count = 0;

    (void)state;
    cluster_wait(cluster, all_expected_are_configured);
    for (int i = 0; i < 6; i++) {
        raft_id ids[RAFT_SERVERS_MAX];
        const size_t voters = voters_of(cluster, i, ids);

        if (voters == 0) {
            /* This is the sixth server, which has no Raft configuration until the other five add
             * it. */
            continue;
        }
        assert_int_equal(voters, 5);
        if (count++ == 0) {
            memcpy(first, ids, sizeof(ids));
        }
        assert_memory_equal(first, ids, 5 * sizeof(ids[0]));
    }
    assert_true(count >= 5);
    cluster_free(cluster);
}

static bool first_may_bootstrap(struct cluster *cluster)
{
    return membership_may_bootstrap(cluster->servers[0].membership);
}

static bool other_has_heard_choice_8(struct cluster *cluster)
{
    const struct consensus_peer_status *peer_status =
        consensus_peer_status_of(cluster->servers[1].consensus, raft_id_of(cluster, 0));

    return peer_status != NULL && peer_status->status.choice == 8;
}

/* Before a cluster exists, each server announces which server it has chosen to create the initial
 * Raft configuration. After withdrawing that choice, it must wait before it announces another.
 * Otherwise two servers could both count on its support, and each would create an initial
 * configuration. */
static void a_withdrawn_bootstrap_choice_delays_the_next_one(void **state)
{
    struct cluster *cluster = cluster_new_as((struct cluster_plan){.servers = 2, .expect = 3});
    struct consensus *consensus = cluster->servers[0].consensus;

    (void)state;
    cluster_wait(cluster, first_may_bootstrap);
    consensus_choose(consensus, 7);
    assert_int_equal(consensus->peer_statuses.choice, 7);
    for (int i = 0; i < 2; i++) {
        consensus_choose(consensus, 8);
        assert_int_equal(consensus->peer_statuses.choice, 0);
    }
    assert_true(consensus->peer_statuses.choose_from_ms >=
                consensus_now_ms(consensus) + CONSENSUS_CHOICE_MS);
    consensus->peer_statuses.choose_from_ms -= CONSENSUS_CHOICE_MS;
    consensus_choose(consensus, 8);
    cluster_wait(cluster, other_has_heard_choice_8);

    struct consensus_peer_status heard = {.heard_ms = consensus_now_ms(consensus)};
    assert_true(consensus_peer_status_is_recent(consensus, &heard));
    heard.heard_ms -= CONSENSUS_PEER_STATUS_MS + 1;
    assert_false(consensus_peer_status_is_recent(consensus, &heard));
    cluster_free(cluster);
}

/* Returns true if every running server sees the server `cluster->target` as an alive member. */
static bool all_have_heard_the_target(struct cluster *cluster)
{
    for (int i = 0; i < CLUSTER_SERVERS_MAX; i++) {
        const struct cluster_server *server = &cluster->servers[i];
        const struct member *member =
            server->consensus == NULL
                ? NULL
                : membership_find(server->membership, &cluster->servers[cluster->target].self.id);

        if (server->consensus != NULL && (member == NULL || member->status != MEMBER_ALIVE)) {
            return false;
        }
    }
    return true;
}

/* A second server starts with the node ID of an existing one. The cluster must ignore it, because
 * otherwise that ID could vote twice. Starting or stopping the second server must not be mistaken
 * for a failure of the first. */
static void a_second_server_with_a_node_id_is_ignored(void **state)
{
    struct cluster *cluster = cluster_new_as(
        (struct cluster_plan){.servers = 4, .expect = 3, .stable_ms = CLUSTER_NEVER_STABLE_MS});
    int twin = 0;
    int first;
    struct uuid id;

    (void)state;
    cluster_wait(cluster, all_expected_are_configured);
    while (has_vote(cluster, twin)) {
        twin++; /* Only three of the four servers are voters. Find the fourth. */
    }
    first = (twin + 1) % 4;
    cluster->target = first;
    cluster_wait(cluster, all_have_heard_the_target);
    id = cluster->servers[first].self.id;
    cluster_stop(cluster, twin);
    cluster->servers[twin].self.id = id;
    cluster_start(cluster, twin);
    for (int pass = 0; pass < 300; pass++) {
        cluster_run(cluster, 10);
        for (int i = 0; i < 4; i++) {
            const struct member *member = membership_find(cluster->servers[i].membership, &id);

            assert_non_null(member);
            assert_string_equal(member->address,
                                cluster->servers[i == twin ? twin : first].self.address);
        }
    }
    for (int i = 0; i < 4; i++) {
        if (i != twin) {
            cluster_put(cluster, i, "k", "v");
            cluster_written(cluster);
        }
    }
    cluster_free(cluster);
}

static bool target_is_known_to_all(struct cluster *cluster)
{
    for (int i = 0; i < 4; i++) {
        if (membership_find(cluster->servers[i].membership,
                            &cluster->servers[cluster->target].self.id) == NULL) {
            return false;
        }
    }
    return true;
}

/* A server must not be admitted under the node name of another live server. Regression test: a
 * copied configuration gave two servers the same name. Both became members and shared one catalog
 * node. After a pause, the cluster forgot one of the two although it was alive. */
static void a_second_server_with_a_node_name_is_refused(void **state)
{
    struct cluster *cluster = cluster_new_as(
        (struct cluster_plan){.servers = 4, .expect = 3, .stable_ms = CLUSTER_NEVER_STABLE_MS});
    char own_name[sizeof(cluster->servers[0].self.name)];
    int twin = 0;

    (void)state;
    cluster_wait(cluster, all_expected_are_configured);
    while (has_vote(cluster, twin)) {
        twin++; /* Only three of the four servers are voters. Find the fourth. */
    }
    cluster->target = (twin + 1) % 4;
    cluster_wait(cluster, all_have_heard_the_target);
    cluster_stop(cluster, twin);
    memcpy(own_name, cluster->servers[twin].self.name, sizeof(own_name));
    memcpy(cluster->servers[twin].self.name, cluster->servers[cluster->target].self.name,
           sizeof(own_name));
    random_bytes(cluster->servers[twin].self.id.bytes, UUID_BYTES);
    cluster_start(cluster, twin);
    for (int pass = 0; pass < 300; pass++) {
        cluster_run(cluster, 10);
        assert_null(membership_find(cluster->servers[cluster->target].membership,
                                    &cluster->servers[twin].self.id));
    }
    /* With a unique name, the server can join. */
    cluster_stop(cluster, twin);
    memcpy(cluster->servers[twin].self.name, own_name, sizeof(own_name));
    cluster_start(cluster, twin);
    cluster->target = twin;
    cluster_wait(cluster, target_is_known_to_all);
    cluster_free(cluster);
}

/* --- joining --- */

struct operation {
    struct cluster *cluster;
    char failure[256]; /* the error message, or empty if the operation succeeded */
    struct consensus_health health;
};

static void on_operated(void *context, const char *failure, struct slice response)
{
    struct operation *operation = context;

    (void)snprintf(operation->failure, sizeof(operation->failure), "%s",
                   failure == NULL ? "" : failure);
    if (response.size > 0) {
        assert_true(consensus_health_decode(response, &operation->health));
    }
    operation->cluster->open--;
}

/* Sends an operator request to server `which` and waits for the result. */
static struct operation operate(struct cluster *cluster, int which, enum consensus_operation what,
                                const char *argument)
{
    struct operation operation = {.cluster = cluster};

    cluster->open++;
    consensus_operate(cluster->servers[which].consensus, what, slice_from_text(argument),
                      on_operated, &operation);
    cluster_wait(cluster, all_have_responses);
    return operation;
}

static void a_server_that_joins_gets_a_vote_once_it_is_stable(void **state)
{
    struct cluster *cluster = cluster_new(3);
    raft_id ids[RAFT_SERVERS_MAX];
    struct operation requested;

    (void)state;
    cluster_fill(cluster);
    cluster->target = cluster_grow(cluster);
    cluster_wait(cluster, target_votes);
    assert_int_equal(voters_of(cluster, leader_of(cluster), ids), 4);
    requested = operate(cluster, cluster->target, CONSENSUS_HEALTH, "");
    assert_string_equal(requested.failure, "");
    assert_int_equal(requested.health.count, 4);
    cluster_wait(cluster, all_stores_equal);
    /* Every server, including the new one, must have the autopilot configuration that the first
     * leader wrote to the replicated state from its own settings. */
    for (int i = 0; i < 4; i++) {
        struct autopilot_config config;
        struct store_txn txn;

        store_read_begin(cluster->servers[i].store, &txn);
        assert_true(autopilot_config_find(&txn, &config));
        assert_int_equal(config.server_stabilization_time_ns,
                         cluster->servers[0].options.autopilot.server_stabilization_time_ns);
        assert_int_equal(store_read_end(&txn), 0);
    }
    cluster_free(cluster);
}

/* --- servers of other clusters --- */

/* Returns true if the server `cluster->target` leads a cluster of its own, and each of the two
 * clusters knows that the other has a leader. */
static bool two_clusters_have_met(struct cluster *cluster)
{
    const struct consensus *target = cluster->servers[cluster->target].consensus;
    bool met = consensus_is_leader(target);

    for (int i = 0; i < cluster->target; i++) {
        const struct consensus_peer_status *peer_status = consensus_peer_status_of(
            cluster->servers[i].consensus, raft_id_of(cluster, cluster->target));
        const struct consensus_peer_status *other =
            consensus_peer_status_of(target, raft_id_of(cluster, i));

        met = met && peer_status != NULL && peer_status->status.led && other != NULL &&
              other->status.led;
    }
    return met;
}

static void check_newcomers(struct cluster *cluster)
{
    raft_id ids[RAFT_SERVERS_MAX];

    assert_int_equal(voters_of(cluster, cluster->target, ids), 1);
    for (int i = 0; i < cluster->target; i++) {
        assert_null(configured_server(cluster, i, cluster->target));
        assert_null(configured_server(cluster, cluster->target, i));
    }
}

/* Regression test: a server that had formed its own cluster was added to a second cluster. The
 * first entries of both logs had the same indexes and terms. The server therefore kept its own
 * entries and never applied those of the second cluster. Now a server that has its own leader is
 * not added, and a server with a non-empty log is first given time to find its leader. See also
 * Consul's joinConsulServer. */
static bool target_has_bootstrapped(struct cluster *cluster)
{
    return consensus_is_leader(cluster->servers[cluster->target].consensus);
}

static void on_joined(void *context, const char *failure)
{
    (void)context;
    assert_null(failure);
}

static void a_server_of_another_cluster_is_not_added(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_put(cluster, 0, "k", "v");
    cluster_written(cluster);
    cluster->plan.expect = 1;
    /* A server bootstraps only if its join addresses do not lead to a cluster. */
    cluster->target = 3;
    cluster_prepare(cluster, cluster->target);
    cluster->servers[cluster->target].join_count = 0;
    cluster_start(cluster, cluster->target);
    /* With a cluster ID, the other servers would refuse its links, and the test would prove
     * nothing. */
    cluster_withhold_id(cluster, cluster->target);
    cluster_wait(cluster, target_has_bootstrapped);
    membership_join(cluster->servers[cluster->target].membership, cluster->joins[0], on_joined,
                    NULL);
    cluster_wait(cluster, two_clusters_have_met);
    /* Wait longer than the time that the leader gives a server with a non-empty log to find its own
     * leader. The server must still not have been added. */
    cluster_run(cluster, 5000);
    check_newcomers(cluster);

    /* Restart the server with its existing data, configured to join instead of to bootstrap. */
    cluster_stop(cluster, cluster->target);
    cluster->servers[cluster->target].options.bootstrap_expect = 0;
    cluster->servers[cluster->target].join_count = 3;
    cluster_start(cluster, cluster->target);
    cluster_withhold_id(cluster, cluster->target);
    cluster_wait(cluster, two_clusters_have_met);
    cluster_run(cluster, 5000);
    check_newcomers(cluster);

    /* Empty the server's data directory, as the leader's log message advises. The server can then
     * join. */
    cluster_stop(cluster, cluster->target);
    cluster_wipe(cluster, cluster->target);
    cluster_start(cluster, cluster->target);
    cluster_wait(cluster, target_votes);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

/* --- removal --- */

/* Returns true for the transient failures that an unplanned election can cause on a busy
 * machine. */
static bool lost_by_the_way(const char *failure)
{
    static const char *const texts[] = {"leadership transfer timeout",
                                        "leadership lost while committing log", "No cluster leader",
                                        "cannot transfer leadership to itself", NULL};

    for (size_t i = 0; texts[i] != NULL; i++) {
        if (strcmp(failure, texts[i]) == 0) {
            return true;
        }
    }
    return false;
}

/* Maximum number of times that a test retries an operation after an unplanned election has
 * disturbed it. */
enum { ROUNDS_MAX = 20 };

/* Like operate(), but retries after transient failures. */
static struct operation operate_in_the_end(struct cluster *cluster, int which,
                                           enum consensus_operation what, const char *argument)
{
    struct operation operation = operate(cluster, which, what, argument);

    for (int round = 0; round < ROUNDS_MAX && lost_by_the_way(operation.failure); round++) {
        (void)cluster_leader(cluster);
        operation = operate(cluster, which, what, argument);
    }
    return operation;
}

/* Asks server `via` to transfer leadership to the server that follows the current leader in the
 * array. Retries if necessary, because on a busy machine the third server may win the election
 * instead. */
static void move_leadership(struct cluster *cluster, int via)
{
    for (int round = 0; round < ROUNDS_MAX; round++) {
        const int target = (cluster_leader(cluster) + 1) % 3;
        const struct operation moving =
            operate(cluster, via, CONSENSUS_TRANSFER, node_id_of(cluster, target));

        if (moving.failure[0] == 0 && cluster_leader(cluster) == target) {
            return;
        }
        if (moving.failure[0] != 0 && !lost_by_the_way(moving.failure)) {
            fail_msg("%s", moving.failure);
        }
    }
    fail_msg("leadership was not moved in %d rounds", ROUNDS_MAX);
}

/* Removes a follower from a three-server cluster by sending the request to the other follower. Then
 * restarts the removed server and waits, to give it a chance to disrupt the cluster. Returns false
 * if the leader or term changed meanwhile, as can happen on a busy machine. The caller must then
 * start over, because a new leader does not know that the server was deliberately removed. */
static bool removed_in_peace(struct cluster *cluster)
{
    const int leader = cluster_leader(cluster);
    const uint64_t term = cluster->servers[leader].consensus->term;
    struct operation removal;

    cluster->target = (leader + 1) % 3;
    cluster_stop(cluster, cluster->target);
    removal = operate(cluster, (leader + 2) % 3, CONSENSUS_REMOVE_ID,
                      node_id_of(cluster, cluster->target));
    if (removal.failure[0] != 0) {
        if (!lost_by_the_way(removal.failure)) {
            fail_msg("%s", removal.failure);
        }
        return false;
    }
    cluster_start(cluster, cluster->target);
    cluster_run(cluster, 2500 * cluster->plan.raft_multiplier);
    return leader_of(cluster) == leader && cluster->servers[leader].consensus->term == term;
}

static bool target_is_configured(struct cluster *cluster)
{
    const int leader = leader_of(cluster);

    return leader >= 0 && configured_server(cluster, leader, cluster->target) != NULL;
}

static bool target_is_not_configured(struct cluster *cluster)
{
    return leader_of(cluster) >= 0 && !target_is_configured(cluster);
}

/* A server that has left or been removed must be added again promptly once it is restarted.
 * Regression test: the leader waits a minute (CONSENSUS_BAN_MS) before it adds a removed server
 * again, and that wait wrongly applied to a restarted server too. */
static void a_removed_server_rejoins_when_it_is_restarted(void **state)
{
    struct cluster *cluster = cluster_new(3);
    const int out = (cluster_leader(cluster) + 1) % 3;
    uint64_t began_ms;

    (void)state;
    cluster->target = out;
    began_ms = uv_now(&cluster->loop);
    assert_string_equal(
        operate(cluster, (out + 1) % 3, CONSENSUS_REMOVE_ID, node_id_of(cluster, out)).failure, "");
    cluster_wait(cluster, target_is_not_configured);
    cluster_stop(cluster, out);
    cluster_start(cluster, out);
    cluster_wait(cluster, target_is_configured);
    assert_true(uv_now(&cluster->loop) - began_ms < CONSENSUS_BAN_MS);
    cluster_free(cluster);
}

static void an_operator_removes_a_server_and_moves_leadership_through_any_server(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    for (int i = 0; i < 3; i++) {
        move_leadership(cluster, i);
    }
    assert_string_equal(operate_in_the_end(cluster, 0, CONSENSUS_TRANSFER, "x").failure,
                        "id \"x\" was not found in the Raft configuration");
    assert_string_equal(
        operate_in_the_end(cluster, 1, CONSENSUS_REMOVE_ADDRESS, "127.0.0.1:1").failure,
        "address \"127.0.0.1:1\" was not found in the Raft configuration");
    /* The removed server does not disrupt the cluster and is not added again immediately. */
    for (uint32_t patience = 2; !removed_in_peace(cluster); patience++) {
        assert_true(patience <= ROUNDS_MAX);
        cluster_free(cluster);
        cluster = cluster_new_as((struct cluster_plan){.servers = 3, .raft_multiplier = patience});
        (void)cluster_leader(cluster);
    }
    assert_true(target_is_out(cluster));
    cluster_free(cluster);
}

static bool target_is_dead(struct cluster *cluster)
{
    const raft_id id = peers_id(&cluster->servers[cluster->target].self.id);
    const int leader = leader_of(cluster);
    const struct consensus *consensus = leader < 0 ? NULL : cluster->servers[leader].consensus;

    for (size_t i = 0; consensus != NULL && i < consensus->autopilot.count; i++) {
        if (consensus->autopilot.servers[i].id == id) {
            return consensus->autopilot.servers[i].dead_ms != 0;
        }
    }
    return false;
}

static void set_min_quorum(struct cluster *cluster, uint64_t min_quorum)
{
    struct autopilot_config config = cluster->servers[0].options.autopilot;
    struct buffer command = {0};

    config.min_quorum = min_quorum;
    command_encode_autopilot(&command, AUTOPILOT_SET, 0, &config);
    cluster_propose(cluster, cluster_leader(cluster), &command);
    buffer_deinit(&command);
    cluster_written(cluster);
}

/* Stops a follower, and checks that it is still configured well after it was found dead. */
static void stop_a_follower_that_stays(struct cluster *cluster)
{
    cluster->target = (cluster_leader(cluster) + 1) % 3;
    cluster_stop(cluster, cluster->target);
    cluster_wait(cluster, target_is_dead);
    cluster_run(cluster, 2500);
    assert_false(target_is_out(cluster));
}

static void a_dead_server_is_removed_while_min_quorum_allows(void **state)
{
    struct cluster *cluster = cluster_new(4);

    (void)state;
    set_min_quorum(cluster, 4);
    stop_a_follower_that_stays(cluster);
    set_min_quorum(cluster, 3);
    cluster_wait(cluster, target_is_out);
    cluster_free(cluster);
}

static void a_dead_third_voter_stays_until_a_fourth_votes(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    stop_a_follower_that_stays(cluster);
    const int fourth = cluster_grow(cluster);

    cluster_wait(cluster, target_is_out);
    assert_true(configured_server(cluster, cluster_leader(cluster), fourth)->voter);
    cluster_free(cluster);
}

static void the_last_voter_stays(void **state)
{
    struct cluster *cluster = cluster_new(1);

    (void)state;
    assert_string_equal(operate(cluster, 0, CONSENSUS_REMOVE_ID, node_id_of(cluster, 0)).failure,
                        "need at least one voter in configuration");
    cluster_free(cluster);
}

/* --- health --- */

/* Regression test: a single long host name in peers.json made the health report for all servers
 * undecodable. */
static void health_is_reported_for_a_server_with_the_longest_address(void **state)
{
    struct raft_configuration configuration = {.count = 0};
    struct consensus_server_info info;
    struct consensus_health health;
    struct buffer bytes = {0};
    char address[sizeof(info.address)];

    (void)state;
    memset(address, 'a', sizeof(address));
    memcpy(address + sizeof(address) - 6, ":8300", 6);
    assert_true(consensus_server_info(
        consensus_configuration_add(&configuration, &(struct uuid){{1}}, "n", address), &info));
    buffer_put_u8(&bytes, 1);
    buffer_put_u32(&bytes, 0);
    buffer_put_u32(&bytes, 1);
    buffer_append(&bytes, info.node_id.bytes, UUID_BYTES);
    buffer_put_string(&bytes, slice_from_text(info.name));
    buffer_put_string(&bytes, slice_from_text(info.address));
    for (int i = 0; i < 4; i++) {
        buffer_put_u8(&bytes, 1);
    }
    for (int i = 0; i < 4; i++) {
        buffer_put_u64(&bytes, 1);
    }
    assert_true(consensus_health_decode(buffer_slice(&bytes), &health));
    assert_string_equal(health.servers[0].address, address);
    buffer_deinit(&bytes);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_server_that_restarts_at_another_address_is_found),
        cmocka_unit_test(one_server_too_many_does_not_make_a_second_cluster),
        cmocka_unit_test(a_withdrawn_bootstrap_choice_delays_the_next_one),
        cmocka_unit_test(a_second_server_with_a_node_id_is_ignored),
        cmocka_unit_test(a_second_server_with_a_node_name_is_refused),
        cmocka_unit_test(a_server_that_joins_gets_a_vote_once_it_is_stable),
        cmocka_unit_test(a_server_of_another_cluster_is_not_added),
        cmocka_unit_test(a_removed_server_rejoins_when_it_is_restarted),
        cmocka_unit_test(an_operator_removes_a_server_and_moves_leadership_through_any_server),
        cmocka_unit_test(a_dead_server_is_removed_while_min_quorum_allows),
        cmocka_unit_test(a_dead_third_voter_stays_until_a_fourth_votes),
        cmocka_unit_test(the_last_voter_stays),
        cmocka_unit_test(health_is_reported_for_a_server_with_the_longest_address),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
