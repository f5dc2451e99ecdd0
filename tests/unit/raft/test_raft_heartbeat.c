/* Tests when the leader postpones its heartbeats, and what makes it stop postponing them. */

#include "tests/unit/support/raft_fixture.h"
#include "tests/unit/support/unit.h"

enum { IDLE_MS = 2 * CORE_HEARTBEAT_MS };

/* Acknowledges the round of the last step's request to `last` on behalf of servers 2 to `last`. */
static void respond(struct core *core, raft_id last)
{
    const uint64_t round = core_sent(core, RAFT_APPEND_REQUEST, last)->round;

    for (raft_id id = 2; id <= last; id++) {
        core_acknowledge(core, id, raft_last_index(core->raft), round);
    }
}

/* Starts a leader of three servers whose heartbeat has just been acknowledged by both followers. */
static void start_idle(struct core *core)
{
    core_init_leader(core, &(struct core_start){
                               .servers = 3, .term = 1, .log = {1}, .idle_heartbeat_ms = IDLE_MS});
    core_deadline(core);
    respond(core, 3);
    assert_int_equal(core->update.deadline_ms, core->now_ms + IDLE_MS);
}

static void a_late_follower_brings_back_the_short_interval_for_a_while(void **state)
{
    struct core core;

    (void)state;
    start_idle(&core);
    core_deadline(&core);
    respond(&core, 2);
    assert_int_equal(core.update.deadline_ms, core.now_ms + CORE_HEARTBEAT_MS);
    const uint64_t steady_ms = core.update.deadline_ms + 10 * CORE_ELECTION_MS;

    do {
        core_deadline(&core);
        respond(&core, 3);
        assert_true(core.now_ms < steady_ms + IDLE_MS);
    } while (core.update.deadline_ms == core.now_ms + CORE_HEARTBEAT_MS);
    assert_true(core.now_ms >= steady_ms);
    core_deinit(&core);
}

/* Counts the heartbeats that each server gets while server 3 is silent. */
static void a_silent_follower_alone_gets_the_short_interval(void **state)
{
    unsigned heartbeats[4] = {0};
    struct core core;

    (void)state;
    start_idle(&core);
    core_deadline(&core);
    respond(&core, 2);
    for (const uint64_t end_ms = core.now_ms + 10 * IDLE_MS; core.now_ms < end_ms;) {
        const unsigned before = heartbeats[2];

        core_deadline(&core);
        for (size_t i = 0; i < core.update.message_count; i++) {
            heartbeats[core.update.messages[i].to]++;
        }
        if (heartbeats[2] > before) {
            respond(&core, 2);
        }
    }
    assert_int_equal(heartbeats[2], 10);
    assert_int_equal(heartbeats[3], 10 * IDLE_MS / CORE_HEARTBEAT_MS);
    core_deinit(&core);
}

static void only_frequent_reads_renew_the_lease_that_they_use(void **state)
{
    struct core core;

    (void)state;
    start_idle(&core);
    core.now_ms += CORE_HEARTBEAT_MS;
    for (uint64_t token = 1; token < 8; token++) {
        core_read(&core, token, false);
        assert_int_equal(core.update.read_count, 1);
        assert_int_equal(core.update.message_count, 0);
    }
    core_read(&core, 8, false);
    assert_int_equal(core.update.read_count, 1);
    respond(&core, 3);
    assert_true(raft_lease_valid(core.raft, core.now_ms + CORE_LEASE_MS - 1));
    core_deinit(&core);
}

static void the_first_read_after_a_quiet_period_takes_one_round_trip(void **state)
{
    struct core core;

    (void)state;
    /* The lease must expire before the next heartbeat is due, as it does in a server. */
    core_init_leader(
        &core, &(struct core_start){
                   .servers = 3, .term = 1, .log = {1}, .idle_heartbeat_ms = CORE_LEASE_MS + 1});
    core_deadline(&core);
    respond(&core, 3);
    core.now_ms += CORE_LEASE_MS;
    assert_true(core.now_ms < core.update.deadline_ms);
    assert_false(raft_lease_valid(core.raft, core.now_ms));
    core_read(&core, 1, false);
    assert_int_equal(core.update.read_count, 0);
    assert_int_equal(core.update.message_count, 2);
    respond(&core, 2);
    assert_int_equal(core.update.read_count, 1);
    core_deinit(&core);
}

/* Followers with slow disks do not respond to entries. Without heartbeats, the leader would step
 * down although they are alive. */
static void entries_replace_only_one_unacknowledged_heartbeat(void **state)
{
    struct core core;

    (void)state;
    start_idle(&core);
    core.now_ms += IDLE_MS - 1;
    core_propose(&core, 1);
    const uint64_t due_ms = core.now_ms + CORE_HEARTBEAT_MS;

    assert_int_equal(core.update.deadline_ms, due_ms);
    core.now_ms += CORE_HEARTBEAT_MS - 1;
    core_propose(&core, 1);
    assert_int_equal(core.update.deadline_ms, due_ms);
    core_deinit(&core);
}

/* Autopilot and alerts compare the last contact with a threshold of 200 ms. */
static void a_postponed_heartbeat_does_not_count_as_silence(void **state)
{
    struct raft_progress progress;
    struct core core;

    (void)state;
    start_idle(&core);
    assert_true(raft_progress(core.raft, 2, core.now_ms + IDLE_MS, &progress));
    assert_int_equal(progress.last_contact_ms, CORE_HEARTBEAT_MS);
    core_deadline(&core);
    assert_true(raft_progress(core.raft, 2, core.now_ms + 30, &progress));
    assert_int_equal(progress.last_contact_ms, CORE_HEARTBEAT_MS + 30);
    core_deinit(&core);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_late_follower_brings_back_the_short_interval_for_a_while),
        cmocka_unit_test(a_silent_follower_alone_gets_the_short_interval),
        cmocka_unit_test(only_frequent_reads_renew_the_lease_that_they_use),
        cmocka_unit_test(the_first_read_after_a_quiet_period_takes_one_round_trip),
        cmocka_unit_test(entries_replace_only_one_unacknowledged_heartbeat),
        cmocka_unit_test(a_postponed_heartbeat_does_not_count_as_silence),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
