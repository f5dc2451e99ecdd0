/* Tests how soon the heartbeats of agents reach the other servers. */

#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/unit.h"
#include "tests/unit/support/virtual_consensus_fixture.h"

enum { HEARTBEAT_INTERVAL_MS = 2000, RELAY_MS_MAX = 800 };

#define NODE SLICE_LITERAL("db-1")

static const struct uuid node_id = {{9}};

static uint64_t heard_ms(const struct consensus *consensus)
{
    return consensus_agent_contact(consensus, NODE, &node_id).heard_ms;
}

/* Returns the follower that virtual_follower does not return. */
static struct consensus *other_follower(struct cluster *cluster)
{
    return cluster->servers[(cluster_leader(cluster) + 2) % VIRTUAL_SERVERS].consensus;
}

/* Gives a follower a heartbeat, and returns the milliseconds until `receiver` has it. */
static uint64_t relay_ms(struct cluster *cluster, const struct consensus *receiver,
                         enum consensus_agent_state state)
{
    const uint64_t before_ms = heard_ms(receiver);
    const uint64_t sent_ms = uv_now(&cluster->loop);

    consensus_hear_agent(virtual_follower(cluster), NODE, &node_id, state);
    while (heard_ms(receiver) == before_ms) {
        assert_in_range(uv_now(&cluster->loop) - sent_ms, 0, CONSENSUS_AGENT_LIVE_MS);
        cluster_run(cluster, VIRTUAL_TICK_MS);
    }
    return uv_now(&cluster->loop) - sent_ms;
}

static void a_punctual_heartbeat_waits_for_a_bounded_time(void **state)
{
    struct cluster *cluster = virtual_cluster_new(NULL);
    uint64_t longest_ms = 0;

    (void)state;
    /* A heartbeat shares the packet of any periodic message. The pauses differ, because equal ones
     * could end just before such a message each time. */
    for (uint64_t pause_ms = 100; pause_ms <= HEARTBEAT_INTERVAL_MS; pause_ms += 100) {
        const uint64_t delay_ms =
            relay_ms(cluster, other_follower(cluster), CONSENSUS_AGENT_SYNCED);

        if (delay_ms > longest_ms) {
            longest_ms = delay_ms;
        }
        cluster_run(cluster, pause_ms);
        assert_false(consensus_agent_is_silent(other_follower(cluster), NODE));
    }
    assert_in_range(longest_ms, CONSENSUS_IDLE_HEARTBEAT_MS + 100, RELAY_MS_MAX);
    cluster_run(cluster, CONSENSUS_AGENT_LIVE_MS);
    assert_true(consensus_agent_is_silent(other_follower(cluster), NODE));
    virtual_cluster_free(cluster);
}

static void the_leader_and_changes_wait_only_for_the_next_raft_heartbeat(void **state)
{
    struct cluster *cluster = virtual_cluster_new(NULL);
    const uint64_t limit_ms = CONSENSUS_IDLE_HEARTBEAT_MS + 100;

    (void)state;
    for (int i = 0; i < 5; i++) {
        assert_in_range(relay_ms(cluster, other_follower(cluster), CONSENSUS_AGENT_SYNCED), 0,
                        limit_ms);
        cluster_run(cluster, 100);
        assert_in_range(relay_ms(cluster, virtual_leader(cluster), CONSENSUS_AGENT_SYNCED), 0,
                        limit_ms);
        cluster_run(cluster, RELAY_MS_MAX);
        assert_in_range(relay_ms(cluster, other_follower(cluster), CONSENSUS_AGENT_LEAVING), 0,
                        limit_ms);
        assert_int_equal(heard_ms(other_follower(cluster)), 0);
    }
    virtual_cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_punctual_heartbeat_waits_for_a_bounded_time),
        cmocka_unit_test(the_leader_and_changes_wait_only_for_the_next_raft_heartbeat),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
