/* Tests the comparison of the servers' states. A record is changed through the store's own
 * interface, as a fault of the memory or of the state machine would change it. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "server/base/version.h"
#include "server/consensus/membership/consensus_vitals.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

enum { CHECK_MS = 400 };

static struct consensus *target_of(struct cluster *cluster)
{
    return cluster->servers[cluster->target].consensus;
}

static void damage(struct cluster *cluster, int which, const char *key)
{
    struct store_txn txn;

    assert_int_equal(consensus_apply_flush(cluster->servers[which].consensus), 0);
    store_write_begin(cluster->servers[which].store, &txn);
    assert_true(store_delete(&txn, STORE_KV, slice_from_text(key)));
    assert_int_equal(store_write_commit(&txn), 0);
}

static bool target_has_state(struct cluster *cluster)
{
    return consensus_has_state(target_of(cluster));
}

static struct cluster *comparing_cluster(void)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 3, .raft_multiplier = 3});

    cluster_fill(cluster);
    for (int i = 0; i < 3; i++) {
        /* A new server lacks a state for a moment, which would look like a detected difference. */
        cluster->target = i;
        cluster_wait(cluster, target_has_state);
        cluster->servers[i].consensus->options.limits.check_interval_ms = CHECK_MS;
    }
    return cluster;
}

static bool target_raises_the_alarm(struct cluster *cluster)
{
    return consensus_state_report(target_of(cluster)).mismatch;
}

static bool target_has_no_state(struct cluster *cluster)
{
    return !consensus_has_state(target_of(cluster));
}

static void on_read(void *context, enum consensus_error error,
                    const struct consensus_freshness *freshness)
{
    struct cluster *cluster = context;

    (void)freshness;
    assert_int_equal(error, CONSENSUS_OK);
    assert_false(target_has_no_state(cluster));
    cluster->open--;
}

static void expect_repair(struct cluster *cluster)
{
    struct consensus_read read;

    damage(cluster, cluster->target, "fill-7");
    cluster_wait(cluster, target_has_no_state);
    assert_true(target_raises_the_alarm(cluster));
    assert_int_not_equal(consensus_fitness(target_of(cluster)), CONSENSUS_FIT);
    assert_int_equal(consensus_lag_ms(target_of(cluster)), UINT64_MAX);
    cluster->open++;
    consensus_read(target_of(cluster), &read, CONSENSUS_STALE, on_read, cluster);
    cluster_put(cluster, (cluster->target + 1) % 3, "meanwhile", "1");
    cluster_written(cluster);
    cluster_wait(cluster, all_stores_equal);
    assert_true(has_vote(cluster, cluster->target));
    assert_int_equal(wal_first_index(target_of(cluster)->wal), 1);
}

static void a_follower_that_differs_gets_a_new_copy(void **state)
{
    struct cluster *cluster = comparing_cluster();

    (void)state;
    cluster->target = (cluster_leader(cluster) + 1) % 3;
    expect_repair(cluster);
    cluster_stop(cluster, cluster->target);
    cluster_start(cluster, cluster->target);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static void a_leader_that_differs_hands_over(void **state)
{
    struct cluster *cluster = comparing_cluster();

    (void)state;
    cluster->target = cluster_leader(cluster);
    const raft_term term = target_of(cluster)->term;

    expect_repair(cluster);
    assert_true(target_of(cluster)->term > term);
    cluster_free(cluster);
}

static void without_a_majority_the_servers_raise_an_alarm_and_go_on(void **state)
{
    struct cluster *cluster = comparing_cluster();

    (void)state;
    damage(cluster, 0, "fill-0");
    damage(cluster, 1, "fill-1");
    for (cluster->target = 0; cluster->target < 3; cluster->target++) {
        cluster_wait(cluster, target_raises_the_alarm);
        assert_false(target_has_no_state(cluster));
        cluster_put(cluster, cluster->target, "k", "1");
        cluster_written(cluster);
    }
    cluster_free(cluster);
}

/* One peer reports another hash for entry 9 of term 2. Each case describes the second peer. */
static void only_hashes_of_the_same_entry_and_version_count(void **state)
{
    static const struct {
        const char *name, *version;
        raft_index index;
        raft_term term;
        bool differs;
    } cases[] = {
        {"no hash", PROCONSUL_VERSION, 0, 2, false},
        {"another index", PROCONSUL_VERSION, 8, 2, false},
        {"another term", PROCONSUL_VERSION, 9, 1, false},
        {"another version", "99.0.0", 9, 2, false},
        {"a majority", PROCONSUL_VERSION, 9, 2, true},
    };
    struct cluster *cluster = comparing_cluster();
    struct consensus *consensus = cluster->servers[0].consensus;
    struct consensus_peer_status *peers = consensus->peer_statuses.list;

    (void)state;
    consensus->compare.own = (struct message_state_report){.index = 9, .term = 2, .hash = 1};
    peers[0].state = peers[1].state =
        (struct message_state_report){.index = 9, .term = 2, .hash = 2};
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        (void)snprintf(peers[1].condition.version, sizeof(peers[1].condition.version), "%s",
                       cases[i].version);
        peers[1].state.index = cases[i].index;
        peers[1].state.term = cases[i].term;
        peers[0].heard_ms = peers[1].heard_ms = consensus_now_ms(consensus);
        consensus_compare_sweep(consensus, consensus_now_ms(consensus));
        if (consensus->compare.differs != cases[i].differs) {
            fail_msg("%s", cases[i].name);
        }
    }
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_follower_that_differs_gets_a_new_copy),
        cmocka_unit_test(a_leader_that_differs_hands_over),
        cmocka_unit_test(without_a_majority_the_servers_raise_an_alarm_and_go_on),
        cmocka_unit_test(only_hashes_of_the_same_entry_and_version_count),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
