/* Tests that one sender's writes, however many, put only a bounded amount of work ahead of another
 * sender's write, and that each of them still gets one response. */

#include "tests/unit/support/unit.h"

#include <signal.h>

#include "kv/util/macros.h"
#include "tests/unit/support/virtual_consensus_fixture.h"

enum { FLOODER = 1, PATRONI = 2, WRITES_MAX = 30000, TREE_KEYS = 2048 };

/* The sender of a server's own writes, which a follower forwards without a limit. */
enum { UNLIMITED = 0 };
/* In a flood, this gives each write a sender of its own. */
enum { CROWD = 3 };

struct write {
    struct cluster *cluster;
    int server;
    unsigned responses;
    enum consensus_error error;
    raft_index index;
    uint64_t end_ms;
};

static struct write writes[WRITES_MAX];
static size_t write_count;

static void on_written(void *context, enum consensus_error error,
                       const struct command_result *result)
{
    struct write *write = context;

    write->responses++;
    write->error = error;
    write->end_ms = uv_now(&write->cluster->loop);
    write->index = error == CONSENSUS_OK ? result->index : 0;
    write->cluster->open--;
}

/* A costly write is estimated at 8 ms. It fails before it deletes the tree, so it can be repeated.
 */
static void submit(struct cluster *cluster, int server, uint64_t sender, bool costly,
                   struct write *write)
{
    const struct txn_op check = {
        .kind = TXN_KV, .verb = TXN_CHECK_INDEX, .key = SLICE_LITERAL("absent"), .index = 1};
    const struct txn_op delete = {
        .kind = TXN_KV, .verb = TXN_DELETE_TREE, .key = SLICE_LITERAL("tree/")};
    struct buffer command = {0}, ops = {0};

    if (costly) {
        txn_op_encode(&ops, &check);
        txn_op_encode(&ops, &delete);
        command_encode_txn(&command, buffer_slice(&ops));
    } else {
        command_encode_kv(&command, COMMAND_KV_SET, SLICE_LITERAL("key"), SLICE_EMPTY, 0, 0, NULL);
    }
    *write = (struct write){.cluster = cluster, .server = server};
    cluster->open++;
    consensus_propose_for(cluster->servers[server].consensus, sender, buffer_slice(&command), NULL,
                          on_written, write);
    buffer_deinit(&command);
    buffer_deinit(&ops);
}

static struct cluster *cluster_with_tree(void (*configure)(struct consensus_options *))
{
    struct cluster *cluster = virtual_cluster_new(configure);

    for (int i = 0; i < TREE_KEYS; i++) {
        char key[32];

        (void)snprintf(key, sizeof(key), "tree/%d", i);
        cluster_put(cluster, leader_of(cluster), key, "");
    }
    cluster_written(cluster);
    cluster_wait(cluster, all_stores_equal);
    return cluster;
}

/* Sends `count` writes through random servers. Only followers send those without a sender. */
static void flood(struct cluster *cluster, uint64_t sender, bool costly, size_t count,
                  unsigned *seed)
{
    const int leader = leader_of(cluster);

    for (write_count = 0; write_count < count; write_count++) {
        const int offset = sender == UNLIMITED ? 1 + rand_r(seed) % 2 : rand_r(seed) % 3;

        submit(cluster, (leader + offset) % VIRTUAL_SERVERS,
               sender == CROWD ? CROWD + write_count : sender, costly, &writes[write_count]);
    }
}

/* Returns how many entries the leader has applied between the submission of a cheap write and that
 * write. */
static raft_index entries_ahead(struct cluster *cluster, unsigned *seed)
{
    const raft_index applied = virtual_leader(cluster)->apply.index;
    struct write write;

    submit(cluster, rand_r(seed) % VIRTUAL_SERVERS, PATRONI, false, &write);
    while (write.responses == 0) {
        (void)uv_run(&cluster->loop, UV_RUN_ONCE);
    }
    assert_int_equal(write.error, CONSENSUS_OK);
    return write.index - applied;
}

static void expect_no_quota(struct cluster *cluster)
{
    for (size_t i = 0; i < write_count; i++) {
        assert_int_equal(writes[i].responses, 1);
    }
    for (int i = 0; i < VIRTUAL_SERVERS; i++) {
        const struct consensus *consensus = cluster->servers[i].consensus;

        assert_true(consensus == NULL || consensus->quotas.senders.count == 0);
    }
}

static void a_flood_puts_little_work_ahead_of_another_sender(void **state)
{
    static const struct {
        const char *name;
        uint64_t sender;
        bool costly;
        size_t count;
        raft_index ahead_max;
    } rows[] = {
        {"cheap writes", FLOODER, false, WRITES_MAX, 7000},
        {"costly writes", FLOODER, true, 150, 25},
        {"costly writes of the followers", UNLIMITED, true, 150, 25},
    };
    struct cluster *cluster = cluster_with_tree(NULL);
    unsigned late_rounds[ARRAY_COUNT(rows)] = {0};

    (void)state;
    for (unsigned round = 0; round < unit_rounds(8) * ARRAY_COUNT(rows); round++) {
        const size_t row = round % ARRAY_COUNT(rows);
        raft_index last[VIRTUAL_SERVERS] = {0}, ahead = 0;
        unsigned seed = round;

        flood(cluster, rows[row].sender, rows[row].costly, rows[row].count, &seed);
        while (cluster->open > 0) {
            ahead = max_u64(ahead, entries_ahead(cluster, &seed));
        }
        /* The sockets are real, so a busy kernel can delay one link while the others proceed. */
        if (ahead > rows[row].ahead_max && ++late_rounds[row] > unit_rounds(8) / 4) {
            fail_msg("%s, round %u: %llu entries were ahead", rows[row].name, round,
                     (unsigned long long)ahead);
        }
        for (size_t i = 0; i < write_count; i++) {
            assert_int_equal(writes[i].error, CONSENSUS_OK);
            assert_true(rows[row].costly || writes[i].index > last[writes[i].server]);
            last[writes[i].server] = writes[i].index;
        }
        expect_no_quota(cluster);
    }
    virtual_cluster_free(cluster);
}

static void run_for_a_while(struct cluster *cluster)
{
    for (int i = 0; i < 20; i++) {
        (void)uv_run(&cluster->loop, UV_RUN_ONCE);
    }
}

/* The hold names an entry that does not exist, so it lasts until the test ends it. */
static void a_write_waits_for_only_one_slow_entry(void **state)
{
    struct cluster *cluster = cluster_with_tree(NULL);
    struct consensus *leader = virtual_leader(cluster);
    unsigned seed = 1;

    (void)state;
    for (unsigned round = 0; round < unit_rounds(64); round++) {
        struct write cheap, costly;

        consensus_pass_restore_appended(leader, raft_last_index(leader->raft) + 1);
        submit(cluster, rand_r(&seed) % VIRTUAL_SERVERS, PATRONI, false, &cheap);
        run_for_a_while(cluster);
        submit(cluster, rand_r(&seed) % VIRTUAL_SERVERS, rand_r(&seed) % 2 ? FLOODER : UNLIMITED,
               true, &costly);
        run_for_a_while(cluster);
        assert_int_equal(cheap.responses + costly.responses, 0);
        leader->pass.index = 0;
        cluster_wait(cluster, all_have_responses);
        assert_in_range(cheap.index, 1, costly.index);
        assert_int_equal(costly.error, CONSENSUS_OK);
    }
    virtual_cluster_free(cluster);
}

enum { HOLD_MS = 500 };

static void hold_briefly(struct consensus_options *options)
{
    options->rpc_hold_timeout_ms = HOLD_MS;
}

/* Sends more than can be applied in time. Returns how many have succeeded after two timeouts. */
static size_t overload(struct cluster *cluster, uint64_t sender, unsigned *seed)
{
    const uint64_t late_ms = uv_now(&cluster->loop) + 2 * (uint64_t)HOLD_MS;
    size_t refused = 0, late = 0;

    flood(cluster, sender, true, 600, seed);
    cluster_wait(cluster, all_have_responses);
    for (size_t i = 0; i < write_count; i++) {
        assert_true(writes[i].error == CONSENSUS_OK || writes[i].error == CONSENSUS_EBUSY);
        refused += writes[i].error == CONSENSUS_EBUSY;
        late += writes[i].error == CONSENSUS_OK && writes[i].end_ms > late_ms;
    }
    assert_in_range(refused, 1, write_count - 1);
    expect_no_quota(cluster);
    return late;
}

/* While the log advances, a write may wait for several timeouts, wherever it has come from. */
static void a_write_that_is_held_for_too_long_is_refused_as_busy(void **state)
{
    static const uint64_t senders[] = {UNLIMITED, FLOODER, CROWD};
    struct cluster *cluster = cluster_with_tree(hold_briefly);
    unsigned seed = 1;

    (void)state;
    for (size_t row = 0; row < ARRAY_COUNT(senders); row++) {
        /* The sockets are real, so a busy kernel can stop the log for a whole virtual timeout. */
        for (int tries = 1; overload(cluster, senders[row], &seed) < 25; tries++) {
            assert_true(tries < 8);
        }
    }
    virtual_cluster_free(cluster);
}

static void held_writes_outlast_the_leader(void **state)
{
    struct cluster *cluster = cluster_with_tree(NULL);
    const int leader = leader_of(cluster);
    unsigned seed = 1;
    size_t lost = 0;

    (void)state;
    flood(cluster, FLOODER, true, 150, &seed);
    (void)entries_ahead(cluster, &seed);
    cluster_stop(cluster, leader);
    cluster_wait(cluster, all_have_responses);
    for (size_t i = 0; i < write_count; i++) {
        lost += writes[i].server != leader && writes[i].error != CONSENSUS_OK;
    }
    assert_in_range(lost, 0, 2 * 4); /* Each follower's quota has room for four. */
    expect_no_quota(cluster);
    virtual_cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_flood_puts_little_work_ahead_of_another_sender),
        cmocka_unit_test(a_write_waits_for_only_one_slow_entry),
        cmocka_unit_test(a_write_that_is_held_for_too_long_is_refused_as_busy),
        cmocka_unit_test(held_writes_outlast_the_leader),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
