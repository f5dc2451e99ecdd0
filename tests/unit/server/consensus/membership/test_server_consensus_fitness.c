/* Tests when a server reports that it can serve client agents. */

#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_dial.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

static bool target_is_fit(struct cluster *cluster)
{
    return consensus_fitness(cluster->servers[cluster->target].consensus) == CONSENSUS_FIT;
}

/* Closes the target's link to the leader whenever it is dialed again. The leader's link to the
 * target stays up. */
static bool muted_target_is_unfit(struct cluster *cluster)
{
    struct consensus *consensus = cluster->servers[cluster->target].consensus;

    peers_forget(consensus->peers, consensus->leader);
    return !target_is_fit(cluster);
}

static void a_follower_that_hears_but_cannot_reach_the_leader_is_unfit(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster->target = (cluster_leader(cluster) + 1) % 3;
    cluster_wait(cluster, target_is_fit);
    cluster_wait(cluster, muted_target_is_unfit);
    consensus_dial(cluster->servers[cluster->target].consensus);
    cluster_wait(cluster, target_is_fit);
    cluster_free(cluster);
}

/* The event loop does not run during a pause, so the query cannot rely on the last sweep. */
static void a_paused_server_is_unfit_before_its_next_sweep(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster->target = (cluster_leader(cluster) + 1) % 3;
    cluster_wait(cluster, target_is_fit);
    struct consensus *consensus = cluster->servers[cluster->target].consensus;
    struct consensus_fitness_state before;

    memcpy(&before, &consensus->fitness, sizeof(before));
    consensus->loop.suspended_ms += 5000;
    assert_false(target_is_fit(cluster));
    assert_true(consensus_lag_ms(consensus) >= 5000);
    assert_memory_equal(&before, &consensus->fitness, sizeof(before));
    consensus->loop.suspended_ms -= 5000;
    cluster_free(cluster);
}

static bool target_is_unfit(struct cluster *cluster)
{
    return !target_is_fit(cluster);
}

/* The server lacks only one entry, and no further one follows. */
static void a_server_whose_worker_is_stuck_becomes_unfit(void **state)
{
    struct cluster *cluster = cluster_new(3);
    const int leader = cluster_leader(cluster);
    char job; /* Only consensus_worker.c looks into a job. */

    (void)state;
    cluster->target = (leader + 1) % 3;
    cluster_wait(cluster, target_is_fit);
    cluster_wait(cluster, all_stores_equal);
    struct consensus *consensus = cluster->servers[cluster->target].consensus;

    assert_int_equal(consensus_apply_flush(consensus), 0);
    consensus_apply_hold(consensus, true);
    consensus->worker_job = (void *)&job;
    consensus->pass.worker_began_ms = consensus_now_ms(consensus);
    cluster_put(cluster, leader, "slow", "");
    cluster_written(cluster);
    cluster_wait(cluster, target_is_unfit);
    consensus->worker_job = NULL;
    consensus_apply_hold(consensus, false);
    cluster_wait(cluster, target_is_fit);
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_follower_that_hears_but_cannot_reach_the_leader_is_unfit),
        cmocka_unit_test(a_paused_server_is_unfit_before_its_next_sweep),
        cmocka_unit_test(a_server_whose_worker_is_stuck_becomes_unfit),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
