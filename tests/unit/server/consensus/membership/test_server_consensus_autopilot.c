/* Tests when the leader finds a server healthy, and when it promotes or removes one. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "server/consensus/membership/consensus_peer_lookup.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

static bool leader_has_watched_all_four(struct cluster *cluster)
{
    const int leader = leader_of(cluster);
    const struct consensus *consensus = leader < 0 ? NULL : cluster->servers[leader].consensus;

    if (consensus == NULL || consensus->autopilot.leadership != consensus->leadership ||
        consensus->autopilot.count != 4) {
        return false;
    }
    for (size_t i = 0; i < 4; i++) {
        const raft_id id = consensus->autopilot.servers[i].id;

        if (!consensus->autopilot.servers[i].healthy ||
            (id != consensus->id && consensus_peer_status_of(consensus, id) == NULL)) {
            return false;
        }
    }
    return true;
}

/* Returns how many servers autopilot would find healthy after `silent_ms` without any message. */
static size_t healthy_after(struct cluster *cluster, uint64_t silent_ms)
{
    struct consensus *consensus = cluster->servers[leader_of(cluster)].consensus;
    const struct consensus_autopilot before = consensus->autopilot;
    size_t count = 0;

    consensus->autopilot.next_ms = 0;
    consensus_autopilot_sweep(consensus, consensus_now_ms(consensus) + silent_ms);
    for (size_t i = 0; i < consensus->autopilot.count; i++) {
        count += consensus->autopilot.servers[i].healthy ? 1 : 0;
    }
    consensus->autopilot = before;
    return count;
}

static bool four_stay_healthy_for_600_ms(struct cluster *cluster)
{
    return leader_of(cluster) >= 0 && healthy_after(cluster, 600) == 4;
}

/* Regression test: with raft_multiplier = 5, autopilot still demanded contact within 200 ms. It
 * found healthy servers unhealthy, and never promoted a new one. */
static void the_contact_threshold_follows_raft_multiplier(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 3, .raft_multiplier = 5});

    (void)state;
    (void)cluster_leader(cluster);
    cluster->plan.raft_multiplier = 1; /* The new server has a different value. */
    cluster->target = cluster_grow(cluster);
    cluster_wait(cluster, target_votes);
    cluster_wait(cluster, four_stay_healthy_for_600_ms);
    assert_int_equal(healthy_after(cluster, 1500), 1);
    cluster_free(cluster);
}

static struct consensus *leading(struct cluster *cluster)
{
    const int leader = leader_of(cluster);

    return leader < 0 ? NULL : cluster->servers[leader].consensus;
}

/* Makes the leader's gossip say that the target has left. */
static void target_leaves_gossip(struct cluster *cluster)
{
    const raft_id id = raft_id_of(cluster, cluster->target);

    ((struct member *)(uintptr_t)consensus_member(leading(cluster), id))->status = MEMBER_LEFT;
}

/* Lets the leader sweep as if the target had left, and had not reported its status. After a pause
 * of the machine, gossip corrects the target's state, and another server may lead. */
static bool target_is_out_when_silent(struct cluster *cluster)
{
    struct consensus *consensus = leading(cluster);

    if (consensus == NULL) {
        return false;
    }
    if (cluster->target == leader_of(cluster)) {
        cluster->target = (cluster->target + 1) % 4;
    }
    struct consensus_peer_status *peer_status =
        (struct consensus_peer_status *)(uintptr_t)consensus_peer_status_of(
            consensus, raft_id_of(cluster, cluster->target));

    target_leaves_gossip(cluster);
    if (peer_status != NULL) {
        peer_status->heard_ms = consensus_now_ms(consensus) - CONSENSUS_PEER_STATUS_MS - 1;
    }
    consensus_membership_sweep(consensus, consensus_now_ms(consensus));
    return target_is_out(cluster);
}

/* Regression test: a leader whose gossip was blocked had missed the return of a server that had
 * left, and removed that server although it responded. */
static void a_server_that_responds_stays_although_gossip_says_it_left(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 4, .raft_multiplier = 5});

    (void)state;
    cluster_fill(cluster);
    cluster_wait(cluster, leader_has_watched_all_four);
    struct consensus *consensus = leading(cluster);

    cluster->target = (leader_of(cluster) + 1) % 4;
    target_leaves_gossip(cluster);
    consensus_membership_sweep(consensus, consensus_now_ms(consensus));
    assert_int_equal(consensus->admission.left_id, 0); /* Its removal is not even considered. */
    cluster_wait(cluster, target_is_out_when_silent);
    cluster_free(cluster);
}

/* --- promotions after a demotion --- */

/* No test waits for even a fraction of this time. The tests ask autopilot about the future. */
enum { SHORT_WAIT_MS = CLUSTER_NEVER_STABLE_MS / CONSENSUS_RETURN_FRACTION };

static bool target_is_promoted_after(struct cluster *cluster, uint64_t wait_ms)
{
    const struct consensus *consensus = leading(cluster);

    return consensus != NULL &&
           consensus_autopilot_promotion(consensus, consensus_now_ms(consensus) + wait_ms) ==
               raft_id_of(cluster, cluster->target);
}

static bool target_is_a_healthy_non_voter(struct cluster *cluster)
{
    return target_is_promoted_after(cluster, CLUSTER_NEVER_STABLE_MS);
}

static bool target_is_demoted(struct cluster *cluster)
{
    return leading(cluster) != NULL &&
           consensus_membership_demote(leading(cluster), raft_id_of(cluster, cluster->target));
}

static bool target_is_unhealthy(struct cluster *cluster)
{
    return leading(cluster) != NULL && !target_is_a_healthy_non_voter(cluster);
}

/* Demotes the target while it is down, and waits until it is healthy again. */
static void demote_and_repair(struct cluster *cluster)
{
    cluster_stop(cluster, cluster->target);
    cluster_wait(cluster, target_is_demoted);
    cluster_wait(cluster, target_is_unhealthy);
    cluster_start(cluster, cluster->target);
    cluster_wait(cluster, target_is_a_healthy_non_voter);
}

static struct cluster *cluster_with_repaired_target(void)
{
    struct cluster *cluster = cluster_new_as((struct cluster_plan){
        .servers = 3, .stable_ms = CLUSTER_NEVER_STABLE_MS, .raft_multiplier = 5});

    cluster->target = (cluster_leader(cluster) + 1) % 3;
    cluster_fill(cluster);
    demote_and_repair(cluster);
    return cluster;
}

static void a_repaired_server_waits_less_unless_it_fails_again(void **state)
{
    struct cluster *cluster = cluster_with_repaired_target();

    (void)state;
    assert_false(target_is_promoted_after(cluster, SHORT_WAIT_MS / 2));
    assert_true(target_is_promoted_after(cluster, SHORT_WAIT_MS));
    cluster_stop(cluster, cluster->target);
    cluster_wait(cluster, target_is_unhealthy);
    cluster_start(cluster, cluster->target);
    cluster_wait(cluster, target_is_a_healthy_non_voter);
    assert_false(target_is_promoted_after(cluster, 2 * SHORT_WAIT_MS));
    cluster_free(cluster);
}

static void a_server_that_is_demoted_twice_waits_the_full_time(void **state)
{
    struct cluster *cluster = cluster_with_repaired_target();
    struct consensus *consensus = leading(cluster);

    (void)state;
    consensus_membership_sweep(consensus, consensus_now_ms(consensus) + SHORT_WAIT_MS);
    cluster_wait(cluster, target_votes);
    cluster_run(cluster, CONSENSUS_AUTOPILOT_MS);
    demote_and_repair(cluster);
    assert_false(target_is_promoted_after(cluster, 2 * SHORT_WAIT_MS));
    cluster_free(cluster);
}

static void a_new_server_waits_the_full_time(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 1, .stable_ms = CLUSTER_NEVER_STABLE_MS});

    (void)state;
    (void)cluster_leader(cluster);
    cluster->target = cluster_grow(cluster);
    cluster_wait(cluster, target_is_a_healthy_non_voter);
    assert_false(target_is_promoted_after(cluster, 2 * SHORT_WAIT_MS));
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_contact_threshold_follows_raft_multiplier),
        cmocka_unit_test(a_server_that_responds_stays_although_gossip_says_it_left),
        cmocka_unit_test(a_repaired_server_waits_less_unless_it_fails_again),
        cmocka_unit_test(a_server_that_is_demoted_twice_waits_the_full_time),
        cmocka_unit_test(a_new_server_waits_the_full_time),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
