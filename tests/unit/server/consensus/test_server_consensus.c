/* Tests a cluster of servers. A write through any server must reach all servers. The cluster must
 * survive the loss of its leader. A process pause must cause no stale read and no lost session. One
 * event loop iteration must do a bounded amount of work. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <signal.h>

#include "server/consensus/consensus_clock.h"
#include "tests/unit/support/consensus_fixture.h"
#include "tests/unit/support/unit.h"

enum { SERVERS = 5 };

/* --- writes --- */

struct reading {
    struct consensus_read read;
    struct cluster *cluster;
    struct cluster_server *server;
    const char *key;
    char value[64];
};

static void on_read(void *context, enum consensus_error error,
                    const struct consensus_freshness *freshness)
{
    struct reading *reading = context;
    struct kv_entry entry;
    struct store_txn txn;

    (void)freshness;
    assert_int_equal(error, CONSENSUS_OK);
    store_read_begin(reading->server->store, &txn);
    assert_true(kv_find(&txn, slice_from_text(reading->key), &entry));
    assert_in_range(entry.value.size, 0, sizeof(reading->value) - 1);
    memcpy(reading->value, entry.value.data, entry.value.size);
    reading->value[entry.value.size] = 0;
    assert_int_equal(store_read_end(&txn), 0);
    reading->cluster->open--;
}

static void check_value(struct cluster *cluster, int which, enum consensus_consistency consistency,
                        const char *key, const char *value)
{
    struct reading reading = {.cluster = cluster, .server = &cluster->servers[which], .key = key};

    cluster->open++;
    consensus_read(reading.server->consensus, &reading.read, consistency, on_read, &reading);
    cluster_wait(cluster, all_have_responses);
    assert_string_equal(reading.value, value);
}

static void a_write_through_any_server_is_read_through_every_other(void **state)
{
    struct cluster *cluster = cluster_new(SERVERS);

    (void)state;
    for (int writer = 0; writer < SERVERS; writer++) {
        char value[32];

        (void)snprintf(value, sizeof(value), "from-%d", writer);
        cluster_put(cluster, writer, "k", value);
        cluster_written(cluster);
        for (int reader = 0; reader < SERVERS; reader++) {
            check_value(cluster, reader, CONSENSUS_DEFAULT, "k", value);
            check_value(cluster, reader, CONSENSUS_CONSISTENT, "k", value);
        }
    }
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static void many_writes_through_all_servers_leave_equal_stores(void **state)
{
    struct cluster *cluster = cluster_new(SERVERS);

    (void)state;
    for (int round = 0; round < 20; round++) {
        for (int i = 0; i < 500; i++) {
            char key[32];

            (void)snprintf(key, sizeof(key), "key-%d", (round * 37 + i) % 1000);
            cluster_put(cluster, i % SERVERS, key, key);
        }
        cluster_written(cluster);
    }
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static void the_cluster_continues_without_the_leader_which_then_catches_up(void **state)
{
    struct cluster *cluster = cluster_new(SERVERS);
    int leader;

    (void)state;
    cluster_put(cluster, 0, "before", "1");
    cluster_written(cluster);
    leader = cluster_leader(cluster);
    cluster_stop(cluster, leader);
    /* A write that is sent while there is no leader must wait for the new leader instead of
     * failing. */
    cluster_put(cluster, (leader + 1) % SERVERS, "after", "2");
    cluster_written(cluster);
    cluster_start(cluster, leader);
    (void)cluster_leader(cluster);
    cluster_put(cluster, leader, "returned", "3");
    cluster_written(cluster);
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static void a_restarted_cluster_has_what_it_acknowledged(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    for (int i = 0; i < 100; i++) {
        char key[32];

        (void)snprintf(key, sizeof(key), "key-%d", i);
        cluster_put(cluster, i % 3, key, key);
    }
    cluster_written(cluster);
    cluster_stop_all(cluster);
    for (int i = 0; i < 3; i++) {
        cluster_start(cluster, i);
    }
    (void)cluster_leader(cluster);
    for (int i = 0; i < 3; i++) {
        check_value(cluster, i, CONSENSUS_CONSISTENT, "key-99", "key-99");
    }
    cluster_wait(cluster, all_stores_equal);
    cluster_free(cluster);
}

static void without_a_quorum_a_write_fails_after_the_hold_time(void **state)
{
    enum { alone = 2 };
    struct cluster *cluster = cluster_new(3);

    (void)state;
    (void)cluster_leader(cluster);
    cluster_stop_all(cluster);
    cluster->servers[alone].options.rpc_hold_timeout_ms = 1500;
    cluster_start(cluster, alone);
    cluster_put(cluster, alone, "k", "v");
    cluster_wait(cluster, all_have_responses);
    assert_int_equal(cluster->writes_failed, 1);
    assert_string_equal(cluster->write_failure, "No cluster leader");
    cluster_free(cluster);
}

/* --- process pauses --- */

static void on_read_noted(void *context, enum consensus_error error,
                          const struct consensus_freshness *freshness)
{
    bool *responded = context;

    (void)error;
    (void)freshness;
    *responded = true;
}

/* Returns true if the leader serves a read immediately, using its lease. */
static bool lease_serves_read(struct cluster *cluster)
{
    struct consensus *consensus = cluster->servers[leader_of(cluster)].consensus;
    struct consensus_read read;
    bool responded = false;

    consensus_read(consensus, &read, CONSENSUS_DEFAULT, on_read_noted, &responded);
    consensus_read_cancel(consensus, &read);
    return responded;
}

static bool a_lease_serves_reads(struct cluster *cluster)
{
    return leader_of(cluster) >= 0 && lease_serves_read(cluster);
}

/* Regression test: a leader that was paused in the middle of a loop iteration checked its lease
 * against the time that libuv had cached before the pause. By then another server could be leader.
 * See the Raft dissertation, section 6.4.1. */
static void a_paused_leader_does_not_use_its_expired_lease(void **state)
{
    struct cluster *cluster = cluster_new(3);

    (void)state;
    cluster_wait(cluster, a_lease_serves_reads);
    /* Pause for longer than the lease. The event loop does not run, so its cached time does not
     * advance. */
    (void)usleep((CONSENSUS_LEASE_MS + 200) * 1000);
    assert_false(lease_serves_read(cluster));
    cluster_wait(cluster, a_lease_serves_reads);
    cluster_free(cluster);
}

/* Regression test: the lease grew with the leader's raft_multiplier, but a follower with a lower
 * value waited only for a lease of its own length. It could then elect a new leader while the old
 * one still served reads. */
static void the_lease_does_not_depend_on_raft_multiplier(void **state)
{
    struct cluster *cluster =
        cluster_new_as((struct cluster_plan){.servers = 2, .raft_multiplier = 5});

    (void)state;
    cluster_wait(cluster, a_lease_serves_reads);
    struct consensus *leader = cluster->servers[leader_of(cluster)].consensus;

    assert_false(raft_lease_valid(leader->raft, consensus_clock_ms(leader) + CONSENSUS_LEASE_MS));
    cluster_free(cluster);
}

struct renewal {
    struct cluster *cluster;
    bool found;
};

static void on_renewed(void *context, enum consensus_error error, bool found)
{
    struct renewal *renewal = context;

    assert_int_equal(error, CONSENSUS_OK);
    renewal->found = found;
    renewal->cluster->open--;
}

/* Renews the session through server 0 and returns true if it still exists. */
static bool renew(struct cluster *cluster, const struct uuid *id)
{
    struct renewal renewal = {.cluster = cluster};

    cluster->open++;
    consensus_session_renew(cluster->servers[0].consensus, id, NULL, on_renewed, &renewal);
    cluster_wait(cluster, all_have_responses);
    return renewal.found;
}

/* Creates a session with a TTL of one second. */
static struct uuid create_session(struct cluster *cluster)
{
    struct session session = {.name = SLICE_LITERAL("s"),
                              .node = SLICE_LITERAL("n"),
                              .ttl = SLICE_LITERAL("1s"),
                              .ttl_ms = 1000};
    const struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("n"), .address = SLICE_LITERAL("127.0.0.1")}};
    struct buffer command = {0};

    command_encode_register(&command, &registration);
    cluster_propose(cluster, 0, &command);
    random_bytes(&session.id, sizeof(session.id));
    command_encode_session_create(&command, &session);
    cluster_propose(cluster, 0, &command);
    buffer_deinit(&command);
    cluster_written(cluster);
    return session.id;
}

/* Runs 20 event loop iterations without blocking, which is about as long as the server would need
 * to process a session renewal that is waiting on a socket. */
static void loop_step(struct cluster *cluster)
{
    for (int pass = 0; pass < 20; pass++) {
        (void)uv_run(&cluster->loop, UV_RUN_NOWAIT);
    }
}

/* A pause of the leader's process must not expire sessions, because renewals may be waiting in its
 * sockets. Regression test: the leader of a single-server cluster, which never steps down, was
 * paused until a session's timer expired. It then ended the session before it read the renewals
 * that were sent during the pause. */
static void a_pause_of_the_server_ends_no_session(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct uuid id;

    (void)state;
    id = create_session(cluster);
    /* Pause for more than twice the session's TTL, after which it would normally expire. */
    (void)usleep(2500 * 1000);
    loop_step(cluster);
    assert_true(renew(cluster, &id));
    cluster_free(cluster);
}

/* Sessions must not expire because the state store was full. A full store keeps the server from
 * applying log entries, and renewals wait until those are applied. Regression test: as soon as the
 * store had free space again, every session expired. */
static void a_full_store_ends_no_session(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct consensus *consensus = cluster->servers[0].consensus;
    struct uuid id;

    (void)state;
    id = create_session(cluster);
    consensus->apply.stalled = true;
    consensus->apply.retry_ms = UINT64_MAX;
    cluster_run(cluster, 2500);
    consensus->apply.retry_ms = 0;
    consensus_wake(consensus);
    loop_step(cluster);
    assert_true(renew(cluster, &id));
    cluster_free(cluster);
}

/* A renewal that arrives while the session's expiry is being committed must wait for the outcome.
 * Regression test: the client was told that the session was alive, but the session ended a moment
 * later. */
static void a_session_that_is_about_to_end_is_not_renewed(void **state)
{
    struct cluster *cluster = cluster_new(1);
    struct consensus *consensus = cluster->servers[0].consensus;
    struct renewal renewal = {.cluster = cluster};
    struct uuid id;

    (void)state;
    id = create_session(cluster);
    /* Simulate an expiry in progress. Its first step is to remove the session's timer. */
    session_timers_remove(consensus->sessions.timers, &id);
    cluster->open++;
    consensus_session_renew(consensus, &id, NULL, on_renewed, &renewal);
    cluster_run(cluster, 500);
    assert_int_equal(cluster->open, 1);

    /* Pretend that the expiry could not be committed. The session survives, so the waiting renewal
     * must succeed. */
    assert_int_equal(session_timers_retry(consensus->sessions.timers, &id, UINT64_MAX), 0);
    cluster_wait(cluster, all_have_responses);
    assert_true(renewal.found);
    cluster_free(cluster);
}

/* --- limits per loop iteration --- */

static bool server_0_has_applied_all(struct cluster *cluster)
{
    const struct consensus *consensus = cluster->servers[0].consensus;

    return consensus->appends.remote_count == 0 &&
           consensus->apply.index == raft_last_index(consensus->raft);
}

/* Followers forward their writes to the leader in batches, and the leader limits how many commands
 * it appends to its log per event loop iteration. Regression test: if a batch did not fit within
 * that limit, the leader dropped the excess commands but reported the whole batch as appended. */
static void a_forwarded_batch_goes_into_the_log_as_a_whole(void **state)
{
    static const uint32_t counts[] = {CONSENSUS_ITERATION_COMMANDS_MAX, MESSAGE_COMMANDS_MAX, 1,
                                      2000, 100};
    struct cluster *cluster = cluster_new(1);
    struct consensus *consensus = cluster->servers[0].consensus;
    uint64_t expected = 0;
    struct store_txn txn;

    (void)state;
    /* Simulate the start of a new term, when the leader also has to append its own LEADER_START
     * command. */
    consensus->appends.start_pending = true;
    for (size_t batch = 0; batch < sizeof(counts) / sizeof(counts[0]); batch++) {
        struct buffer payload = {0};
        struct buffer command = {0};
        char key[32];

        message_put_propose(&payload, batch, counts[batch]);
        for (uint32_t i = 0; i < counts[batch]; i++) {
            (void)snprintf(key, sizeof(key), "remote-%zu-%u", batch, i);
            buffer_clear(&command);
            command_encode_kv(&command, COMMAND_KV_SET, slice_from_text(key), SLICE_EMPTY, 0, 0,
                              NULL);
            buffer_put_string(&payload, buffer_slice(&command));
        }
        consensus_on_propose(consensus, 1, buffer_slice(&payload));
        (void)snprintf(key, sizeof(key), "local-%zu", batch);
        cluster_put(cluster, 0, key, "");
        expected += counts[batch] + 1;
        buffer_deinit(&payload);
        buffer_deinit(&command);
    }
    cluster_written(cluster);
    cluster_wait(cluster, server_0_has_applied_all);
    store_read_begin(cluster->servers[0].store, &txn);
    const uint64_t keys = store_table_count(&txn, STORE_KV);

    assert_int_equal(store_read_end(&txn), 0);
    assert_int_equal(keys, expected);
    cluster_free(cluster);
}

/* A later version may append facts to a server's status. */
static void status_messages_may_have_extra_bytes(void **state)
{
    struct message_peer_status status = {.led = true, .choice = 7};
    struct consensus_condition condition = {.version = "1.2.0", .applied_index = 9};
    struct buffer out = {0};

    (void)state;
    message_put_peer_status(&out, &status);
    buffer_put_u64(&out, UINT64_MAX);
    assert_true(message_get_peer_status(buffer_slice(&out), &status));
    assert_int_equal(status.choice, 7);

    buffer_clear(&out);
    message_put_vitals(&out, &condition);
    assert_false(message_get_vitals(slice_from(out.data, out.size - 1), &condition));
    buffer_put_u64(&out, UINT64_MAX);
    assert_true(message_get_vitals(buffer_slice(&out), &condition));
    assert_int_equal(condition.applied_index, 9);
    buffer_deinit(&out);
}

static void a_flag_stands_in_for_a_certificate_alarm_of_a_later_release(void **state)
{
    (void)state;
    for (enum certificate_alarm alarm = 0; alarm <= CERTIFICATE_ALARM_INVALID; alarm++) {
        const bool invalid = alarm == CERTIFICATE_ALARM_INVALID;
        enum { FLAG_AT = 103 };
        struct message_state_report report = {.certificate_alarm = alarm};
        struct buffer out = {0};

        message_put_state_report(&out, &report);
        assert_int_equal(out.data[FLAG_AT], invalid);
        assert_true(message_get_state_report(buffer_slice(&out), &report));
        assert_int_equal(report.certificate_alarm, alarm);
        out.data[FLAG_AT + 1] = CERTIFICATE_ALARM_INVALID + 1;
        assert_true(message_get_state_report(buffer_slice(&out), &report));
        assert_int_equal(report.certificate_alarm, invalid ? alarm : CERTIFICATE_ALARM_NONE);
        buffer_deinit(&out);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(status_messages_may_have_extra_bytes),
        cmocka_unit_test(a_flag_stands_in_for_a_certificate_alarm_of_a_later_release),
        cmocka_unit_test(a_write_through_any_server_is_read_through_every_other),
        cmocka_unit_test(many_writes_through_all_servers_leave_equal_stores),
        cmocka_unit_test(the_cluster_continues_without_the_leader_which_then_catches_up),
        cmocka_unit_test(a_restarted_cluster_has_what_it_acknowledged),
        cmocka_unit_test(without_a_quorum_a_write_fails_after_the_hold_time),
        cmocka_unit_test(a_paused_leader_does_not_use_its_expired_lease),
        cmocka_unit_test(a_pause_of_the_server_ends_no_session),
        cmocka_unit_test(a_full_store_ends_no_session),
        cmocka_unit_test(a_session_that_is_about_to_end_is_not_renewed),
        cmocka_unit_test(a_forwarded_batch_goes_into_the_log_as_a_whole),
        cmocka_unit_test(the_lease_does_not_depend_on_raft_multiplier),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
