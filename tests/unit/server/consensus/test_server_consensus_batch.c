/* Tests batching on a busy server. Many writes share one message, several batches of writes share
 * one store commit, and many reads share one check with the leader. The batching must be invisible
 * to readers. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <pthread.h>
#include <signal.h>

#include "kv/kv.h"
#include "server/consensus/consensus_clock.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

enum { MANY = 100, TRIES = 50 };

struct count {
    struct store *store;
    enum store_table table;
    uint64_t records; /* number of records in the table, or UINT64_MAX if it could not be read */
};

static void *count_records(void *argument)
{
    struct count *count = argument;
    struct store_txn txn;

    store_read_begin(count->store, &txn);
    const uint64_t records = store_table_count(&txn, count->table);

    if (store_read_end(&txn) == STORE_OK) {
        count->records = records;
    }
    return NULL;
}

/* Counts the records in a table of server 0. If `other_thread` is set, reads the table on a
 * separate thread, as the DNS server would. */
static uint64_t records(struct cluster *cluster, enum store_table table, bool other_thread)
{
    struct count count = {cluster->servers[0].store, table, UINT64_MAX};
    pthread_t thread;

    if (other_thread) {
        assert_int_equal(pthread_create(&thread, NULL, count_records, &count), 0);
        assert_int_equal(pthread_join(thread, NULL), 0);
    } else {
        (void)count_records(&count);
    }
    return count.records;
}

static bool is_committed(struct cluster *cluster)
{
    return !cluster->servers[0].consensus->apply.batch.open;
}

/* Writes new keys until one has been acknowledged while the store transaction that contains it is
 * still uncommitted. Returns the total number of keys. This can take several tries, because any
 * read by the server itself commits that transaction. */
static uint64_t put_uncommitted(struct cluster *cluster)
{
    uint64_t keys = records(cluster, STORE_KV, false);
    char key[32];

    do {
        assert_in_range(++keys, 1, TRIES);
        (void)snprintf(key, sizeof(key), "%u", (unsigned)keys);
        cluster_put(cluster, 0, key, "x");
        cluster_written(cluster);
    } while (is_committed(cluster));
    assert_int_equal(records(cluster, STORE_KV, true), keys - 1);
    return keys;
}

static bool is_rebuilt(struct cluster *cluster)
{
    return consensus_has_state(cluster->servers[0].consensus);
}

static void a_write_is_committed_before_a_read_or_after_a_delay_and_survives_a_stop(void **state)
{
    struct cluster *cluster = cluster_new(1);
    uint64_t keys = put_uncommitted(cluster);

    (void)state;
    assert_int_equal(records(cluster, STORE_KV, false), keys);
    keys = put_uncommitted(cluster);
    cluster_wait(cluster, is_committed);
    assert_int_equal(records(cluster, STORE_KV, true), keys);
    keys = put_uncommitted(cluster);
    cluster_stop(cluster, 0);
    cluster_start(cluster, 0);
    cluster_wait(cluster, is_rebuilt);
    assert_int_equal(records(cluster, STORE_KV, false), keys);
    cluster_free(cluster);
}

/* A backup reads the store on a worker thread, and its configuration must not be newer. */
static void a_worker_sees_the_entries_up_to_the_configuration_of_its_backup(void **state)
{
    struct cluster *cluster = cluster_new(1);
    const uint64_t keys = put_uncommitted(cluster);
    struct raft_configuration configuration;

    (void)state;
    assert_true(consensus_configuration(cluster->servers[0].consensus, &configuration));
    assert_int_equal(records(cluster, STORE_KV, true), keys);
    cluster_free(cluster);
}

static void dns_data_is_committed_before_the_write_is_acknowledged(void **state)
{
    const struct catalog_registration node = {
        .node = {.name = SLICE_LITERAL("db"), .address = SLICE_LITERAL("10.0.0.1")}};
    struct cluster *cluster = cluster_new(1);

    (void)state;
    for (unsigned i = 1; i < 10; i++) {
        struct buffer command = {0};

        (void)put_uncommitted(cluster);
        if (i % 2 == 1) {
            command_encode_register(&command, &node);
        } else {
            command_encode_deregister(&command, node.node.name, SLICE_EMPTY, SLICE_EMPTY);
        }
        cluster_propose(cluster, 0, &command);
        cluster_written(cluster);
        assert_int_equal(records(cluster, STORE_NODE, true), i % 2);
    }
    cluster_free(cluster);
}

struct reading {
    struct consensus_read read;
    struct cluster *cluster;
    enum consensus_error error;
    /* number of keys that another thread could see in the store when the read completed */
    uint64_t keys;
};

static void on_read(void *context, enum consensus_error error,
                    const struct consensus_freshness *freshness)
{
    struct reading *reading = context;

    (void)freshness;
    reading->error = error;
    reading->keys = records(reading->cluster, STORE_KV, true);
    reading->cluster->open--;
}

static void start_reading(struct cluster *cluster, struct reading *reading,
                          enum consensus_consistency consistency)
{
    *reading = (struct reading){.cluster = cluster};
    cluster->open++;
    consensus_read(cluster->servers[0].consensus, &reading->read, consistency, on_read, reading);
}

static void an_acknowledged_write_outlives_a_failed_commit_and_no_read_misses_it(void **state)
{
    struct cluster *cluster = cluster_new(1);
    const uint64_t keys = put_uncommitted(cluster);
    struct reading first, second;

    (void)state;
    store_fail(&cluster->servers[0].consensus->apply.batch.txn, STORE_EFULL);
    start_reading(cluster, &first, CONSENSUS_DEFAULT);
    cluster_wait(cluster, all_have_responses);
    assert_true(first.error == CONSENSUS_EFULLHERE || first.keys == keys);
    start_reading(cluster, &second, CONSENSUS_DEFAULT);
    cluster_wait(cluster, all_have_responses);
    assert_int_equal(second.error, CONSENSUS_OK);
    assert_int_equal(second.keys, keys);
    cluster_free(cluster);
}

/* Before a read, a server checks with the leader that its state is current, and concurrent reads
 * share one such check. A read that arrives while a check is pending must wait for the next one, so
 * that it sees all earlier writes. */
static void batched_reads_see_all_earlier_writes(void **state)
{
    struct cluster *cluster = cluster_new(3);
    static struct reading readings[MANY];
    char key[32];

    (void)state;
    for (unsigned keys = 1; keys < 20; keys++) {
        (void)snprintf(key, sizeof(key), "%u", keys);
        cluster_put(cluster, (int)(keys % 3), key, "x");
        cluster_written(cluster);
        for (size_t i = 0; i < MANY; i++) {
            start_reading(cluster, &readings[i],
                          keys % 2 ? CONSENSUS_DEFAULT : CONSENSUS_CONSISTENT);
            if (i % 10 == 9) {
                (void)uv_run(&cluster->loop, UV_RUN_NOWAIT);
            }
        }
        cluster_wait(cluster, all_have_responses);
        for (size_t i = 0; i < MANY; i++) {
            assert_int_equal(readings[i].error, CONSENSUS_OK);
            assert_int_equal(readings[i].keys, keys);
        }
    }
    cluster_free(cluster);
}

static bool follower_has_all(struct cluster *cluster)
{
    return all_have_responses(cluster) && all_stores_equal(cluster);
}

/* The leader must replicate a batch of writes in a few messages. Regression test: the Raft core
 * asked the log how many entries fit into a message, but did so before those entries were in the
 * log. Each entry was therefore sent alone, and at most CONSENSUS_INFLIGHT_MAX writes were in
 * flight to a follower. */
static void a_batch_of_writes_is_one_message(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 2, .raft_multiplier = 3});
    const int leader = cluster_leader(cluster);
    const struct consensus *follower = cluster->servers[1 - leader].consensus;

    (void)state;
    cluster_put(cluster, leader, "key", "first");
    cluster_wait(cluster, follower_has_all);
    /* The follower's durable_sequence counts its log writes. It makes one per append message, so
     * the increase gives the number of messages. */
    const uint64_t before = atomic_load(&follower->log.durable_sequence);

    for (size_t i = 0; i < MANY; i++) {
        cluster_put(cluster, leader, "key", "x");
    }
    cluster_wait(cluster, follower_has_all);
    assert_in_range(atomic_load(&follower->log.durable_sequence) - before, 1, 5);
    cluster_free(cluster);
}

/* Returns when the leader would announce the next commit to its only follower. */
static uint64_t commit_due_ns(struct consensus *leader, raft_id follower, raft_index *commit_index)
{
    return consensus_pace_due_ns(leader, &(struct raft_message){.type = RAFT_APPEND_REQUEST,
                                                                .to = follower,
                                                                .commit_index = ++*commit_index});
}

static void a_commit_waits_only_for_an_expected_batch_and_less_than_5_ms(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 2, .raft_multiplier = 3});
    const int which = cluster_leader(cluster);
    struct consensus *leader = cluster->servers[which].consensus;
    const raft_id follower = cluster->servers[1 - which].consensus->id;
    raft_index index = raft_last_index(leader->raft) + MANY;

    (void)state;
    leader->pace.steady_until_ns = uv_hrtime();
    assert_int_equal(commit_due_ns(leader, follower, &index), PEERS_AT_ONCE);

    leader->pace.steady_until_ns = UINT64_MAX;
    const uint64_t before_ns = uv_hrtime();
    const uint64_t due_ns = commit_due_ns(leader, follower, &index);

    assert_in_range(due_ns, before_ns + 1000000, uv_hrtime() + 4000000);

    consensus_pace_forwarded(leader, follower,
                             index + 1); /* A client of the follower is waiting. */
    assert_int_equal(commit_due_ns(leader, follower, &index), PEERS_AT_ONCE);
    assert_int_not_equal(commit_due_ns(leader, follower, &index), PEERS_AT_ONCE);
    cluster_free(cluster);
}

static bool leader_knows_of_watcher(struct cluster *cluster)
{
    const struct consensus_paced *servers =
        cluster->servers[cluster_leader(cluster)].consensus->pace.servers;

    return servers[0].awaited_index + servers[1].awaited_index > 0;
}

static void a_woken_query_ends_the_delay_of_its_followers_next_commits(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 2, .raft_multiplier = 3});
    const int which = cluster_leader(cluster);
    struct consensus *leader = cluster->servers[which].consensus;
    struct consensus *follower = cluster->servers[1 - which].consensus;
    size_t prompt = 0;

    (void)state;
    cluster_put(cluster, which, "key", "x");
    cluster_written(cluster);
    consensus_note_watched(follower);
    cluster_wait(cluster, leader_knows_of_watcher);
    raft_index index = raft_last_index(leader->raft);

    leader->pace.steady_until_ns = UINT64_MAX;
    while (prompt < 100 && commit_due_ns(leader, follower->id, &index) == PEERS_AT_ONCE) {
        prompt++;
    }
    assert_in_range(prompt, 2, 20);
    cluster_free(cluster);
}

static bool has_snapshot(struct cluster *cluster)
{
    return cluster->servers[0].consensus->snapshots.newest.index > 0;
}

static bool considered_snapshot(struct cluster *cluster)
{
    return cluster->servers[0].consensus->snapshots.next_ms > 0;
}

static void a_large_state_is_not_snapshotted_for_a_small_log(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct consensus *consensus = cluster->servers[0].consensus;

    (void)state;
    consensus->snapshots.newest.bytes = UINT64_C(1) << 40;
    for (size_t i = 0; i <= consensus->options.limits.snapshot_threshold; i++) {
        cluster_put(cluster, 0, "key", "x");
    }
    cluster_written(cluster);
    consensus->snapshots.next_ms = 0;
    cluster_wait(cluster, considered_snapshot);
    assert_null(consensus->snapshots.work);
    assert_false(has_snapshot(cluster));
    consensus->snapshots.newest.bytes = wal_disk_bytes(consensus->wal);
    cluster_wait(cluster, has_snapshot);
    cluster_free(cluster);
}

static void on_renewed(void *context, enum consensus_error error, bool found)
{
    (void)found;
    ((struct cluster *)context)->open--;
    assert_int_equal(error, CONSENSUS_OK);
}

static void on_health(void *context, const char *failure, struct slice response)
{
    (void)response;
    ((struct cluster *)context)->open--;
    assert_null(failure);
}

/* Issues new requests from a completion callback, as the HTTP server does for a pipelined request
 * or after a token lookup. */
static void read_again_later_in_the_iteration(void *context, enum consensus_error error,
                                              const struct command_result *result)
{
    struct cluster *cluster = context;
    struct consensus *consensus = cluster->servers[0].consensus;
    const uint64_t iteration_ms = consensus_now_ms(consensus);

    (void)result;
    assert_int_equal(error, CONSENSUS_OK);
    while (consensus_clock_ms(consensus) == iteration_ms) {
        (void)sched_yield();
    }
    /* Force a check for timed-out requests in this event loop iteration. The requests below are
     * newer than the iteration's cached time, and must not be mistaken for timed out. */
    consensus->loop.last_sweep_ms = 0;
    cluster_put(cluster, 0, "late", "x");
    consensus_session_renew(consensus, &(struct uuid){{1}}, NULL, on_renewed, cluster);
    consensus_operate(consensus, CONSENSUS_HEALTH, SLICE_EMPTY, on_health, cluster);
}

static void a_request_newer_than_the_loop_time_has_not_timed_out(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct buffer command = {0};

    (void)state;
    command_encode_kv(&command, COMMAND_KV_SET, SLICE_LITERAL("k"), SLICE_EMPTY, 0, 0, NULL);
    cluster->open = 2;
    consensus_propose(cluster->servers[0].consensus, buffer_slice(&command),
                      read_again_later_in_the_iteration, cluster);
    buffer_deinit(&command);
    cluster_written(cluster);
    cluster_free(cluster);
}

/* Expects a refusal. Until the last request, proposes another command that must be refused. */
static void on_refused(void *context, enum consensus_error error,
                       const struct command_result *result)
{
    struct cluster *cluster = context;

    (void)result;
    assert_int_equal(error, CONSENSUS_EMALFORMED);
    if (--cluster->open > 0) {
        consensus_propose(cluster->servers[0].consensus, SLICE_LITERAL("bad"), on_refused, cluster);
    }
}

/* Regression test: a write that was queued by the callback of a refused write skipped all checks,
 * and was proposed in the same event loop iteration. */
static void a_write_that_follows_a_refusal_is_checked_too(void **state)
{
    struct cluster *cluster = cluster_new(1);

    (void)state;
    cluster->open = 3;
    consensus_propose(cluster->servers[0].consensus, SLICE_LITERAL("bad"), on_refused, cluster);
    cluster_wait(cluster, all_have_responses);
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_write_that_follows_a_refusal_is_checked_too),
        cmocka_unit_test(a_batch_of_writes_is_one_message),
        cmocka_unit_test(a_commit_waits_only_for_an_expected_batch_and_less_than_5_ms),
        cmocka_unit_test(a_woken_query_ends_the_delay_of_its_followers_next_commits),
        cmocka_unit_test(a_write_is_committed_before_a_read_or_after_a_delay_and_survives_a_stop),
        cmocka_unit_test(a_worker_sees_the_entries_up_to_the_configuration_of_its_backup),
        cmocka_unit_test(dns_data_is_committed_before_the_write_is_acknowledged),
        cmocka_unit_test(an_acknowledged_write_outlives_a_failed_commit_and_no_read_misses_it),
        cmocka_unit_test(batched_reads_see_all_earlier_writes),
        cmocka_unit_test(a_request_newer_than_the_loop_time_has_not_timed_out),
        cmocka_unit_test(a_large_state_is_not_snapshotted_for_a_small_log),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
