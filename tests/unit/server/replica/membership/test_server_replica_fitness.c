/* Tests when a server reports that it can serve client agents. */

#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/replica/membership/replica_bootstrap.h"
#include "tests/unit/support/replica_fixture.h"
#include "tests/unit/support/unit.h"

static bool target_is_fit(struct cluster *cluster)
{
    return replica_fitness(cluster->servers[cluster->target].replica) == REPLICA_FIT;
}

/* Closes the target's link to the leader whenever it is dialed again. The leader's link to the
 * target stays up. */
static bool muted_target_is_unfit(struct cluster *cluster)
{
    struct replica *replica = cluster->servers[cluster->target].replica;

    peers_forget(replica->peers, replica->leader);
    return !target_is_fit(cluster);
}

static void a_follower_that_hears_but_cannot_reach_the_leader_is_unfit(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster->target = (cluster_leader(cluster) + 1) % 3;
    cluster_wait(cluster, target_is_fit);
    cluster_wait(cluster, muted_target_is_unfit);
    replica_bootstrap_dial(cluster->servers[cluster->target].replica);
    cluster_wait(cluster, target_is_fit);
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_follower_that_hears_but_cannot_reach_the_leader_is_unfit),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
