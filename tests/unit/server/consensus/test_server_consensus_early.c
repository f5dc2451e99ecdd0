/* Tests how three servers record whether they all allow early failover. */

#include "tests/unit/support/unit.h"

#include <signal.h>

#include "tests/unit/support/virtual_consensus_fixture.h"

#define LEADER_KEY SLICE_LITERAL("service/pg/leader")

enum { SETTLE_MS = 3000 };

static void apply(struct cluster *cluster, struct buffer *command)
{
    cluster_propose(cluster, cluster_leader(cluster), command);
    cluster_written(cluster);
}

static void join_member(struct cluster *cluster)
{
    struct buffer command = {0};

    command_encode_register(
        &command, &(struct catalog_registration){
                      .node = {.name = SLICE_LITERAL("a"), .address = SLICE_LITERAL("a")}});
    apply(cluster, &command);
    command_encode_session_create(&command, &(struct session){.id = {{'a'}},
                                                              .name = SLICE_LITERAL("pg-a"),
                                                              .node = SLICE_LITERAL("a")});
    apply(cluster, &command);
    command_encode_kv(&command, COMMAND_KV_LOCK, SLICE_LITERAL("service/pg/members/a"),
                      SLICE_LITERAL("{}"), 0, 0, &(struct uuid){{'a'}});
    apply(cluster, &command);
}

/* Gives the leader time to react, and checks that only the site's record is left. */
static void expect(struct cluster *cluster, int state, const char *server)
{
    struct store_txn txn;

    cluster_run(cluster, SETTLE_MS);
    store_read_begin(consensus_store(virtual_leader(cluster)), &txn);
    const struct early_permission permission = early_permission(&txn);

    assert_int_equal(permission.state, state);
    assert_true(slice_equal(permission.server, slice_from_text(server)));
    assert_int_equal(early_record_get(&txn, LEADER_KEY).phase, EARLY_PHASE_NONE);
    assert_int_equal(store_read_end(&txn), 0);
}

static void allow(struct consensus_options *options)
{
    options->allow_early_failover = true;
}

static int a_follower(struct cluster *cluster)
{
    return (cluster_leader(cluster) + 2) % VIRTUAL_SERVERS;
}

static void one_server_forbids_early_failover_even_while_it_is_down(void **state)
{
    struct cluster *cluster = virtual_cluster_new(allow);
    const int other = a_follower(cluster);
    const char *name = cluster->servers[other].self.name;
    bool *setting = &cluster->servers[other].consensus->options.allow_early_failover;

    (void)state;
    expect(cluster, EARLY_PENDING, ""); /* There is no Patroni cluster yet. */
    join_member(cluster);
    expect(cluster, EARLY_ALLOWED, "");
    *setting = false;
    expect(cluster, EARLY_FORBIDDEN, name);
    *setting = true;
    expect(cluster, EARLY_ALLOWED, "");
    *setting = false;
    expect(cluster, EARLY_FORBIDDEN, name);
    cluster_stop(cluster, other);
    expect(cluster, EARLY_FORBIDDEN, name);
    virtual_cluster_free(cluster);
}

/* One server is down, so the leader knows only what a leader of version 1.3 has recorded. */
static void the_site_takes_over_the_record_of_a_cluster(void **state)
{
    static const struct {
        enum early_phase phase;
        const char *detail;
        int state;
        const char *server;
    } cases[] = {
        {EARLY_PHASE_NONE, "", EARLY_PENDING, ""},
        {EARLY_PHASE_FORBIDDEN, "x", EARLY_FORBIDDEN, "x"},
        {EARLY_PHASE_FORBIDDEN + 1, "x", EARLY_PENDING, ""},
        {EARLY_PHASE_ARMED, "", EARLY_ALLOWED, ""},
        {EARLY_PHASES - 1, "x", EARLY_ALLOWED, ""},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct cluster *cluster = virtual_cluster_new(allow);
        struct buffer command = {0};

        cluster_stop(cluster, a_follower(cluster));
        cluster_run(cluster, SETTLE_MS);
        command_encode_early_record(&command,
                                    &(struct early_record){LEADER_KEY, cases[i].phase, 1,
                                                           slice_from_text(cases[i].detail)});
        apply(cluster, &command);
        join_member(cluster);
        expect(cluster, cases[i].state, cases[i].server);
        virtual_cluster_free(cluster);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(one_server_forbids_early_failover_even_while_it_is_down),
        cmocka_unit_test(the_site_takes_over_the_record_of_a_cluster),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
