/* Tests commands that touch many records. A worker thread applies them, and their callbacks and
 * watches must fire as usual.
 *
 * Deleting a large tree, or ending a session with many locks, used to block the event loops of all
 * servers for seconds. Heartbeats were late, the leader was deposed, and reads and writes stopped
 * until the next election. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "kv/store_internal.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/limit_fixture.h"
#include "tests/unit/support/unit.h"

enum { KEYS = CONSENSUS_COMMAND_OPERATIONS_MAX / 2 };

static const struct uuid session_id = {{1, 2, 3}};

/* What run() observes about a command on server 0: whether a worker thread applied it (`held`),
 * whether it woke the watch, and its result. */
struct work {
    /* must be the first member, because on_wake() casts its address to `struct work` */
    struct watch watch;
    bool held;
    bool done;
    bool ok;
    bool woken;
    size_t response_bytes;
};

static void on_wake(struct watch *watch)
{
    ((struct work *)(void *)watch)->woken = true;
}

static void on_done(void *context, enum consensus_error error, const struct command_result *result)
{
    struct work *work = context;

    assert_int_equal(error, CONSENSUS_OK);
    work->done = true;
    work->ok = result->ok;
    work->response_bytes = command_response(result).size;
}

/* Proposes `command` on server 0 with a watch on `key`, waits for the result, and records the
 * outcome in `work`. After every event loop iteration, the function checks whether a worker thread
 * is applying the command. It cannot miss that, because a worker never finishes in the iteration in
 * which it started. */
static void run(struct cluster *cluster, struct work *work, struct buffer *command, const char *key)
{
    struct cluster_server *server = &cluster->servers[0];

    *work = (struct work){.watch = {.on_wake = on_wake}};
    assert_int_equal(
        watch_add_key(server->watches, &work->watch, STORE_TOPIC_KV, slice_from_text(key)), 0);
    consensus_propose(server->consensus, buffer_slice(command), on_done, work);
    buffer_deinit(command);
    while (!work->done) {
        (void)uv_run(&cluster->loop, UV_RUN_ONCE);
        work->held = work->held || server->consensus->apply.held;
    }
    watch_remove(server->watches, &work->watch);
}

static void fill(struct cluster *cluster, enum command_kv_verb verb)
{
    for (int i = 0; i < KEYS; i++) {
        struct buffer command = {0};
        char key[32];

        (void)snprintf(key, sizeof(key), "tree/%d", i);
        command_encode_kv(&command, verb, slice_from_text(key), SLICE_LITERAL("v"), 0, 0,
                          &session_id);
        cluster_propose(cluster, 0, &command);
        buffer_deinit(&command);
    }
    cluster_written(cluster);
}

static uint64_t count(struct cluster *cluster, enum store_table table)
{
    struct store_txn txn;

    store_read_begin(cluster->servers[0].store, &txn);
    const uint64_t records = store_table_count(&txn, table);

    assert_int_equal(store_read_end(&txn), 0);
    return records;
}

static void create_session(struct cluster *cluster)
{
    const struct session session = {.id = session_id,
                                    .name = SLICE_LITERAL("s"),
                                    .node = SLICE_LITERAL("n"),
                                    .ttl = SLICE_LITERAL("3600s"),
                                    .ttl_ms = 3600 * 1000};
    const struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("n"), .address = SLICE_LITERAL("127.0.0.1")}};
    struct buffer command = {0};

    command_encode_register(&command, &registration);
    cluster_propose(cluster, 0, &command);
    command_encode_session_create(&command, &session);
    cluster_propose(cluster, 0, &command);
    buffer_deinit(&command);
    cluster_written(cluster);
}

static void a_large_tree_is_deleted_on_a_worker(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct buffer command = {0};
    struct work work;

    (void)state;
    fill(cluster, COMMAND_KV_SET);
    command_encode_kv(&command, COMMAND_KV_DELETE_PREFIX, SLICE_LITERAL("tree/"), SLICE_EMPTY, 0, 0,
                      NULL);
    run(cluster, &work, &command, "tree/77");
    assert_true(work.held);
    assert_true(work.ok);
    assert_true(work.woken);
    assert_int_equal(count(cluster, STORE_KV), 0);

    /* Deleting only a few keys is quick, so it is done on the event loop without a worker
     * thread. */
    cluster_put(cluster, 0, "tree/1", "v");
    cluster_written(cluster);
    command_encode_kv(&command, COMMAND_KV_DELETE_PREFIX, SLICE_LITERAL("tree/"), SLICE_EMPTY, 0, 0,
                      NULL);
    run(cluster, &work, &command, "tree/1");
    assert_false(work.held);
    assert_true(work.woken);
    cluster_free(cluster);
}

static void a_transaction_over_a_large_tree_completes(void **state)
{
    const struct txn_op ops[] = {
        {.kind = TXN_KV,
         .verb = TXN_DELETE_TREE,
         .key = SLICE_LITERAL("tree/"),
         .value = SLICE_EMPTY},
        {.kind = TXN_KV, .verb = TXN_SET, .key = SLICE_LITERAL("other"), .value = SLICE_EMPTY},
        {.kind = TXN_KV, .verb = TXN_GET, .key = SLICE_LITERAL("tree/5"), .value = SLICE_EMPTY},
    };
    struct cluster *cluster = cluster_new(1);
    struct buffer encoded = {0};
    struct buffer command = {0};
    struct work work;

    (void)state;
    fill(cluster, COMMAND_KV_SET);
    for (size_t i = 0; i < 3; i++) {
        txn_op_encode(&encoded, &ops[i]);
    }
    command_encode_txn(&command, buffer_slice(&encoded));
    run(cluster, &work, &command, "tree/77");
    assert_true(work.held);
    /* The transaction's "get" reads a key that its "delete-tree" has just deleted, so the
     * transaction fails and rolls back. */
    assert_false(work.ok);
    assert_false(work.woken);
    assert_true(work.response_bytes > 0);
    assert_int_equal(count(cluster, STORE_KV), KEYS);

    buffer_clear(&encoded);
    for (size_t i = 0; i < 2; i++) {
        txn_op_encode(&encoded, &ops[i]);
    }
    command_encode_txn(&command, buffer_slice(&encoded));
    run(cluster, &work, &command, "tree/77");
    assert_true(work.held);
    assert_true(work.ok);
    assert_true(work.woken);
    assert_true(work.response_bytes > 0);
    assert_int_equal(count(cluster, STORE_KV), 1);
    buffer_deinit(&encoded);
    cluster_free(cluster);
}

static void a_session_with_many_locks_ends_on_a_worker(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct consensus *consensus = cluster->servers[0].consensus;
    struct buffer command = {0};
    struct work work;

    (void)state;
    create_session(cluster);
    fill(cluster, COMMAND_KV_LOCK);
    assert_int_equal(count(cluster, STORE_SESSION_KEY), KEYS);
    assert_true(session_timers_find(consensus->sessions.timers, &session_id) != NULL);
    command_encode_session_destroy(&command, &session_id, SLICE_LITERAL("test"));
    run(cluster, &work, &command, "tree/77");
    assert_true(work.held);
    assert_true(work.ok);
    assert_true(work.woken);
    assert_int_equal(count(cluster, STORE_SESSION), 0);
    assert_int_equal(count(cluster, STORE_SESSION_KEY), 0);
    assert_int_equal(count(cluster, STORE_KV), KEYS);
    assert_false(session_timers_find(consensus->sessions.timers, &session_id) != NULL);
    cluster_free(cluster);
}

/* The event loop finds out that a command is slow only while it applies the command. It must undo
 * that part, and keep the earlier writes of the same transaction. */
static void an_interrupted_command_leaves_earlier_writes_intact(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct buffer command = {0};
    struct work work;

    (void)state;
    fill(cluster, COMMAND_KV_SET);
    cluster_put(cluster, 0, "answered", "v");
    cluster_written(cluster);
    cluster_put(cluster, 0, "same-batch", "v");
    command_encode_kv(&command, COMMAND_KV_DELETE_PREFIX, SLICE_LITERAL("tree/"), SLICE_EMPTY, 0, 0,
                      NULL);
    run(cluster, &work, &command, "tree/0");
    assert_true(work.held);
    assert_true(work.woken);
    assert_int_equal(count(cluster, STORE_KV), 2);
    assert_int_equal(count(cluster, STORE_TOMBSTONE), KEYS);
    cluster_free(cluster);
}

/* Creating a session reads each check that it lists. */
static void a_session_that_a_worker_creates_gets_its_timer(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct buffer command = {0};
    const struct uuid id = id_of(1);
    const struct catalog_check check = {.id = text("c"), .status = text("passing")};
    struct session session = {.id = id, .node = text("n"), .ttl = text("15s"), .ttl_ms = 15 * 1000};
    struct buffer listed = {0};
    struct work work;

    (void)state;
    for (size_t first = 0; first <= CONSENSUS_COMMAND_OPERATIONS_MAX; first += 256) {
        encode_checks(&command, text("n"), NULL, check, first, 256);
        cluster_propose(cluster, 0, &command);
        buffer_clear(&command);
    }
    cluster_written(cluster);
    for (size_t i = 0; i <= CONSENSUS_COMMAND_OPERATIONS_MAX; i++) {
        strings_pack_add(&listed, numbered("c", i));
    }
    session.node_checks =
        strings_from_packed(buffer_slice(&listed), CONSENSUS_COMMAND_OPERATIONS_MAX + 1);
    command_encode_session_create(&command, &session);
    buffer_deinit(&listed);
    run(cluster, &work, &command, "k");
    assert_true(work.held);
    assert_true(session_timers_find(cluster->servers[0].consensus->sessions.timers, &id) != NULL);
    cluster_free(cluster);
}

static bool no_job_runs(struct cluster *cluster)
{
    return cluster->servers[0].consensus->snapshots.work == NULL;
}

static uint64_t checksum(struct store *store, uint64_t *index)
{
    struct store_txn txn;
    uint64_t term;

    store_read_begin(store, &txn);
    store_applied_get(&txn, &term, index);
    const uint64_t sum = store_checksum(&txn);

    assert_int_equal(store_read_end(&txn), 0);
    return sum;
}

/* The copy is made by hand, so that the writes certainly fall between it and the switch. The event
 * loop replays a few of them, and leaves many to the worker. */
static void a_compaction_keeps_the_writes_beside_it(void **state)
{
    static const int counts[] = {0, 10, KEYS};
    struct cluster *cluster = cluster_new(1);
    struct cluster_server *server = &cluster->servers[0];
    struct consensus_compact *compact = &server->consensus->snapshots.compact;

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(counts); i++) {
        uint64_t before, after;

        assert_int_equal(consensus_apply_flush(server->consensus), 0);
        *compact = (struct consensus_compact){.since_ms = compact->since_ms};
        consensus_compact_work(server->consensus);
        for (int k = 0; k < counts[i]; k++) {
            cluster_put(cluster, 0, numbered("k/", (size_t)k).data, numbered("v", i).data);
        }
        cluster_written(cluster);
        cluster_wait(cluster, no_job_runs);
        const struct store_env *former = server->store->env;
        const uint64_t expected = checksum(server->store, &before);

        consensus_compact_worked(server->consensus);
        assert_false(server->consensus->apply.held);
        assert_int_equal(compact->step, counts[i] == KEYS ? COMPACT_REPLAY : COMPACT_RELEASE);
        /* The server's own writes must not change the checksum meanwhile. */
        server->consensus->apply.stalled = true;
        server->consensus->apply.retry_ms = UINT64_MAX;
        cluster_wait(cluster, no_job_runs);
        assert_int_equal(checksum(server->store, &after), expected);
        assert_int_equal(after, before);
        assert_ptr_not_equal(server->store->env, former);
        server->consensus->apply.stalled = false;
    }
    cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_large_tree_is_deleted_on_a_worker),
        cmocka_unit_test(a_transaction_over_a_large_tree_completes),
        cmocka_unit_test(an_interrupted_command_leaves_earlier_writes_intact),
        cmocka_unit_test(a_session_that_a_worker_creates_gets_its_timer),
        cmocka_unit_test(a_session_with_many_locks_ends_on_a_worker),
        cmocka_unit_test(a_compaction_keeps_the_writes_beside_it),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
