/* Tests fast failover and leadership transfer (Raft dissertation, sections 3.10, 4.2.3 and 6.4.1).
 * When the connection to the leader is lost, the followers replace the leader without waiting for
 * the election timeout, but never before its lease has expired. A transfer also completes without
 * an election timeout. */

#include "tests/unit/support/raft_fixture.h"
#include "tests/unit/support/unit.h"

enum { GUARD_MS = CORE_LEASE_MS + CORE_LEASE_MS / 10 + 2 };

static const struct core_start three = {.servers = 3, .term = 1, .log = {1}};
static const struct core_start five = {.servers = 5, .term = 1, .log = {1}};

/* Delivers a heartbeat from server 2, which leads term 1 and has the same log as this server. */
static void heartbeat(struct core *core, uint64_t round)
{
    core_append(core,
                (struct raft_message){
                    .from = 2, .term = 1, .prev_index = 1, .prev_term = 1, .round = round},
                NULL);
    assert_int_equal(core->update.leader, 2);
}

static void lose(struct core *core, raft_id peer)
{
    core_step(core, &(struct raft_event){.type = RAFT_EVENT_PEER_LOST, .peer = peer});
}

static struct raft_message pre_vote_request(raft_id from, raft_term term)
{
    return (struct raft_message){
        .type = RAFT_PRE_VOTE_REQUEST, .from = from, .term = term, .last_index = 1, .last_term = 1};
}

static bool pre_vote_granted(struct core *core, raft_id from, raft_term term)
{
    core_receive(core, pre_vote_request(from, term));
    const struct raft_message *response = core_sent(core, RAFT_PRE_VOTE_RESPONSE, from);
    assert_non_null(response);
    return response->granted;
}

/* --- losing the connection to the leader --- */

static void test_a_lost_leader_is_replaced_as_soon_as_its_lease_is_over(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    const uint64_t heard_ms = core.now_ms;
    core.now_ms += 5;
    lose(&core, 2);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_in_range(core.update.deadline_ms, heard_ms + GUARD_MS,
                    heard_ms + GUARD_MS + CORE_ELECTION_MS / 20);
    core_deadline(&core);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    assert_int_equal(core.update.term, 1);
    assert_non_null(core_sent(&core, RAFT_PRE_VOTE_REQUEST, 3));
    core_deinit(&core);
}

/* A follower that loses its connection to the leader must still refuse to vote until the leader's
 * lease has ended. The leader may be alive and serving reads under that lease, which is safe only
 * as long as no other leader can be elected. */
static void test_a_lost_leaders_lease_is_honoured_to_its_end(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    lose(&core, 2);
    core.now_ms += GUARD_MS - 1;
    assert_false(pre_vote_granted(&core, 3, 2));
    struct raft_message request = pre_vote_request(3, 2);
    request.type = RAFT_VOTE_REQUEST;
    core_receive(&core, request);
    assert_int_equal(core.update.term, 1);
    core.now_ms += 1;
    assert_true(pre_vote_granted(&core, 3, 2));
    core_deinit(&core);
}

static void test_a_follower_that_hears_the_leader_refuses_to_replace_it(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    core.now_ms += CORE_ELECTION_MS - 1;
    assert_false(pre_vote_granted(&core, 3, 2));
    assert_int_equal(core.update.leader, 2);
    core_deinit(&core);
}

/* After an outage, a leader that has stepped down delivers its old heartbeats and then its request
 * for a pre-vote. A delayed request from before its election must not count. */
static void test_a_leader_that_campaigns_is_treated_as_lost(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    struct raft_message delayed = pre_vote_request(2, 1);
    delayed.last_index = delayed.last_term = 0;
    core_receive(&core, delayed);
    assert_true(core.update.deadline_ms >= core.now_ms + CORE_ELECTION_MS);
    assert_false(pre_vote_granted(&core, 2, 2));
    core.now_ms += GUARD_MS - 1;
    assert_false(pre_vote_granted(&core, 3, 2));
    core.now_ms += 1;
    assert_true(pre_vote_granted(&core, 3, 2));
    core_deinit(&core);
}

/* Makes the server a candidate. After `delay_ms`, server 3 asks for its vote in the same term.
 * Returns the time until the next election. */
static uint64_t split_the_vote(struct core *core, uint64_t delay_ms)
{
    core_deadline(core);
    const raft_term term = core->update.term + 1;
    struct raft_message rival = pre_vote_request(3, term);

    core_receive(core,
                 (struct raft_message){
                     .type = RAFT_PRE_VOTE_RESPONSE, .from = 3, .term = term, .granted = true});
    core_persist(core, core->update.sequence);
    assert_int_equal(core->update.role, RAFT_CANDIDATE);
    core->now_ms += delay_ms;
    rival.type = RAFT_VOTE_REQUEST;
    core_receive(core, rival);
    return core->update.deadline_ms - core->now_ms;
}

static void test_a_quick_split_vote_is_retried_early_once(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    assert_true(split_the_vote(&core, CORE_ELECTION_MS / 3) > CORE_ELECTION_MS / 2);
    assert_true(split_the_vote(&core, 1) < CORE_ELECTION_MS / 2);
    assert_true(split_the_vote(&core, 1) > CORE_ELECTION_MS / 2);
    core_deinit(&core);
}

static void test_hearing_the_leader_again_cancels_the_early_election(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    lose(&core, 2);
    core.now_ms += GUARD_MS - 10;
    heartbeat(&core, 2);
    assert_true(core.update.deadline_ms >= core.now_ms + CORE_ELECTION_MS);
    core.now_ms += CORE_ELECTION_MS - 1;
    assert_false(pre_vote_granted(&core, 3, 2));
    core_deinit(&core);
}

static void test_losing_a_connection_to_a_follower_changes_nothing(void **state)
{
    struct core core;
    const raft_id others[] = {0, 1, 3, 77};

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    const uint64_t due_ms = core.update.deadline_ms;
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]); i++) {
        lose(&core, others[i]);
        assert_int_equal(core.update.deadline_ms, due_ms);
    }
    core_deinit(&core);

    core_init_leader(&core, &three);
    lose(&core, 2);
    assert_int_equal(core.update.role, RAFT_LEADER);
    core_deinit(&core);
}

/* After the leader is lost, two followers may consider its lease expired at slightly different
 * times. The earlier one starts a pre-vote, which the later one still refuses. The earlier follower
 * must then retry soon instead of waiting for an election timeout. */
static void test_a_refused_candidate_retries_soon_after_a_lost_leader(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    lose(&core, 2);
    core_deadline(&core);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    const uint64_t requested_ms = core.now_ms;
    core_receive(&core,
                 (struct raft_message){.type = RAFT_PRE_VOTE_RESPONSE, .from = 3, .term = 1});
    core_deadline(&core);
    assert_true(core.now_ms <= requested_ms + CORE_ELECTION_MS / 5);
    assert_non_null(core_sent(&core, RAFT_PRE_VOTE_REQUEST, 3));
    /* The fast retries must end eventually, because on slow disks an election takes longer than the
     * interval between them. */
    while (core.now_ms < requested_ms + 2 * CORE_ELECTION_MS) {
        core_deadline(&core);
    }
    assert_true(core.update.deadline_ms >= core.now_ms + CORE_ELECTION_MS);
    assert_int_equal(core.update.term, 1);
    core_deinit(&core);
}

static void test_granting_a_pre_vote_postpones_the_own_campaign(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    heartbeat(&core, 1);
    lose(&core, 2);
    core.now_ms += GUARD_MS;
    assert_true(pre_vote_granted(&core, 3, 2));
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_true(core.update.deadline_ms > core.now_ms);
    core_deinit(&core);
}

/* --- leadership transfer --- */

static int transfer(struct core *core, raft_id target)
{
    struct raft_event event = {.type = RAFT_EVENT_TRANSFER, .peer = target};
    return core_try(core, &event);
}

static void test_transfer_waits_until_the_target_has_everything(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    core_propose(&core, 2);
    core_persist(&core, core.update.sequence);
    const uint64_t round = core.update.message_count > 0 ? core.update.messages[0].round : 0;
    assert_int_equal(transfer(&core, 2), RAFT_OK);
    assert_int_equal(raft_transfer_target(core.raft), 2);
    assert_null(core_sent(&core, RAFT_TIMEOUT_NOW, 2));
    core_acknowledge(&core, 2, raft_last_index(core.raft), round);
    const struct raft_message *message = core_sent(&core, RAFT_TIMEOUT_NOW, 2);
    assert_non_null(message);
    assert_int_equal(message->term, raft_term_now(core.raft));
    assert_null(core_sent(&core, RAFT_TIMEOUT_NOW, 3));
    core_deinit(&core);
}

/* Guards against a known Raft bug (hashicorp/raft#413, #570, #581): proposals that the leader
 * accepts after sending TIMEOUT_NOW are lost or committed twice. */
static void test_transfer_accepts_no_proposals_until_it_is_aborted(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    assert_int_equal(transfer(&core, 2), RAFT_OK);
    assert_int_equal(core_try_propose(&core, 1), RAFT_ETRANSFER);
    assert_int_equal(transfer(&core, 3), RAFT_ETRANSFER);
    assert_int_equal(transfer(&core, 2), RAFT_OK);
    for (uint64_t end_ms = core.now_ms + CORE_ELECTION_MS; core.now_ms < end_ms;) {
        core_tick(&core, CORE_HEARTBEAT_MS);
        const uint64_t round = core.update.messages[0].round;
        core_acknowledge(&core, 3, raft_last_index(core.raft), round);
    }
    assert_int_equal(core.update.role, RAFT_LEADER);
    assert_int_equal(raft_transfer_target(core.raft), 0);
    core_propose(&core, 1);
    core_deinit(&core);
}

static void test_transfer_without_a_target_takes_the_longest_log(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    core_propose(&core, 1);
    const uint64_t round = core_sent(&core, RAFT_APPEND_REQUEST, 3)->round;
    core_persist(&core, core.update.sequence);
    core_acknowledge(&core, 3, raft_last_index(core.raft), round);
    assert_int_equal(transfer(&core, 0), RAFT_OK);
    assert_int_equal(raft_transfer_target(core.raft), 3);
    assert_non_null(core_sent(&core, RAFT_TIMEOUT_NOW, 3));
    core_deinit(&core);
}

/* If two followers have equally complete logs, a leadership transfer must choose the one that
 * responded last. In an idle cluster, that is the only way to tell a live follower from one that
 * has just died. */
static void test_transfer_among_equals_chooses_the_last_to_respond(void **state)
{
    (void)state;
    for (raft_id dead = 2; dead <= 3; dead++) {
        const raft_id alive = 5 - dead;
        struct core core;

        core_init_leader(&core, &three);
        core_propose(&core, 1);
        const uint64_t round = core_sent(&core, RAFT_APPEND_REQUEST, alive)->round;
        core_persist(&core, core.update.sequence);
        core_acknowledge(&core, dead, raft_last_index(core.raft), round);
        core_acknowledge(&core, alive, raft_last_index(core.raft), round);
        core_tick(&core, CORE_HEARTBEAT_MS);
        const uint64_t later = core_sent(&core, RAFT_APPEND_REQUEST, alive)->round;
        core_acknowledge(&core, alive, raft_last_index(core.raft), later);
        assert_int_equal(transfer(&core, 0), RAFT_OK);
        assert_int_equal(raft_transfer_target(core.raft), alive);
        core_deinit(&core);
    }
}

static void test_transfer_without_a_target_skips_excluded_servers(void **state)
{
    const raft_id avoid[] = {3, 2};
    struct raft_event event = {.type = RAFT_EVENT_TRANSFER, .avoid = avoid, .avoid_count = 2};
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    core_propose(&core, 1);
    const uint64_t round = core_sent(&core, RAFT_APPEND_REQUEST, 3)->round;
    core_persist(&core, core.update.sequence);
    core_acknowledge(&core, 2, raft_last_index(core.raft) - 1, round);
    core_acknowledge(&core, 3, raft_last_index(core.raft), round);
    assert_int_equal(core_try(&core, &event), RAFT_EINVAL);
    assert_int_equal(raft_transfer_target(core.raft), 0);
    event.avoid_count = 1;
    assert_int_equal(core_try(&core, &event), RAFT_OK);
    assert_int_equal(raft_transfer_target(core.raft), 2);
    core_deinit(&core);
}

static void test_transfer_without_a_valid_target_is_refused(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    assert_int_equal(transfer(&core, 2), RAFT_ENOTLEADER);
    core_lead(&core);
    assert_int_equal(transfer(&core, 1), RAFT_EINVAL);
    assert_int_equal(transfer(&core, 9), RAFT_EINVAL);
    core_deinit(&core);
}

/* Once a leader has started a transfer, it must not rely on its lease again in that term, even if
 * the transfer fails. The target sends vote requests with the transfer flag, which makes voters
 * ignore the lease, and those requests can arrive arbitrarily late. */
static void test_transfer_gives_the_lease_up_for_the_rest_of_the_term(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    assert_true(raft_lease_valid(core.raft, core.now_ms));
    assert_int_equal(transfer(&core, 2), RAFT_OK);
    assert_non_null(core_sent(&core, RAFT_TIMEOUT_NOW, 2));
    assert_false(raft_lease_valid(core.raft, core.now_ms));
    for (size_t i = 0; i < 2 * CORE_ELECTION_MS / CORE_HEARTBEAT_MS; i++) {
        core_tick(&core, CORE_HEARTBEAT_MS);
        const uint64_t round = core.update.messages[0].round;
        core_acknowledge(&core, 2, raft_last_index(core.raft), round);
    }
    assert_int_equal(raft_transfer_target(core.raft), 0);
    assert_false(raft_lease_valid(core.raft, core.now_ms));
    /* Without the lease, reads still work, but each one waits for a quorum to acknowledge a
     * heartbeat. */
    core_read(&core, 5, false);
    assert_int_equal(core.update.read_count, 0);
    core_acknowledge(&core, 2, raft_last_index(core.raft),
                     core_sent(&core, RAFT_APPEND_REQUEST, 2)->round);
    assert_int_equal(core.update.read_count, 1);
    core_deinit(&core);
}

static void test_the_target_campaigns_at_once_with_the_transfer_flag(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &five);
    heartbeat(&core, 7);
    core_receive(&core,
                 (struct raft_message){.type = RAFT_TIMEOUT_NOW, .from = 2, .term = 1, .round = 7});
    assert_int_equal(core.update.role, RAFT_CANDIDATE);
    assert_int_equal(core.update.term, 2);
    core_persist(&core, core.update.sequence);
    for (raft_id id = 2; id <= 5; id++) {
        const struct raft_message *message = core_sent(&core, RAFT_VOTE_REQUEST, id);
        assert_non_null(message);
        assert_true(message->transfer);
    }
    /* If the election for the transfer fails, the next one is an ordinary election with a
     * pre-vote. */
    core_deadline(&core);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    assert_false(core_sent(&core, RAFT_PRE_VOTE_REQUEST, 2)->transfer);
    core_deinit(&core);
}

static void test_a_stale_or_foreign_request_to_take_over_is_ignored(void **state)
{
    static const struct {
        const char *name;
        raft_id from;
        raft_term term;
        uint64_t round;
    } cases[] = {
        {"overtaken by a later round", 2, 1, 6},
        {"not from the leader", 3, 1, 7},
        {"of an earlier term", 2, 0, 7},
        {"of a later term", 2, 2, 7},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct core core;
        core_init(&core, &three);
        heartbeat(&core, 7);
        core_receive(&core, (struct raft_message){.type = RAFT_TIMEOUT_NOW,
                                                  .from = cases[i].from,
                                                  .term = cases[i].term,
                                                  .round = cases[i].round});
        if (core.update.role != RAFT_FOLLOWER || core.update.term != 1) {
            fail_msg("%s", cases[i].name);
        }
        core_deinit(&core);
    }
}

static void test_a_server_without_a_vote_does_not_take_over(void **state)
{
    struct core core;
    struct core_start start = three;

    (void)state;
    start.self_no_voter = true;
    core_init(&core, &start);
    heartbeat(&core, 7);
    core_receive(&core,
                 (struct raft_message){.type = RAFT_TIMEOUT_NOW, .from = 2, .term = 1, .round = 7});
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    core_deinit(&core);
}

static void test_voters_grant_a_transfer_vote_despite_the_lease(void **state)
{
    struct core core;
    struct raft_message request = pre_vote_request(3, 2);

    (void)state;
    request.type = RAFT_VOTE_REQUEST;
    request.transfer = true;
    core_init(&core, &three);
    heartbeat(&core, 7);
    core_receive(&core, request);
    assert_int_equal(core.update.term, 2);
    assert_int_equal(core.update.vote, 3);
    core_deinit(&core);

    core_init_leader(&core, &three);
    request.term = raft_term_now(core.raft) + 1;
    request.last_index = raft_last_index(core.raft);
    request.last_term = raft_term_now(core.raft);
    core_receive(&core, request);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_int_equal(core.update.vote, 3);
    core_deinit(&core);
}

/* --- pauses --- */

static void a_paused_leader_loses_its_lease_but_not_its_leadership(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &(struct core_start){.servers = 3, .term = 1, .log = {1}});
    core_tick(&core, 10 * CORE_ELECTION_MS);
    assert_int_equal(core.update.role, RAFT_LEADER);
    assert_false(raft_lease_valid(core.raft, core.now_ms));
    const uint64_t resumed_ms = core.now_ms;

    while (core.update.role == RAFT_LEADER) {
        core_deadline(&core);
        assert_true(core.now_ms <= resumed_ms + CORE_ELECTION_MS);
    }
    core_deinit(&core);
}

static bool grants_pre_vote_for_term_2(struct core *core)
{
    core_receive(
        core,
        (struct raft_message){
            .type = RAFT_PRE_VOTE_REQUEST, .from = 3, .term = 2, .last_index = 1, .last_term = 1});
    return core_sent(core, RAFT_PRE_VOTE_RESPONSE, 3)->granted;
}

/* Regression test: followers with frozen disks deposed a paused leader, and could elect nobody. */
static void only_a_follower_whose_disk_responds_replaces_a_silent_leader(void **state)
{
    struct core core;

    (void)state;
    core_init(&core,
              &(struct core_start){
                  .servers = 3, .term = 1, .log = {1}, .disk_test_ms = CORE_ELECTION_MS / 2});
    core_append(&core, (struct raft_message){.from = 2, .term = 1, .prev_index = 1, .prev_term = 1},
                NULL);
    core.now_ms += 10 * CORE_ELECTION_MS; /* This server is paused as well. */
    assert_false(grants_pre_vote_for_term_2(&core));
    assert_int_equal(core.update.leader, 2);
    assert_true(core.update.deadline_ms >= core.now_ms + CORE_ELECTION_MS / 2);
    const uint64_t test = core.update.sequence;

    for (int i = 0; i < 5; i++) {
        core_deadline(&core);
        assert_int_equal(core.update.role, RAFT_FOLLOWER);
        assert_false(grants_pre_vote_for_term_2(&core));
    }
    core_persist(&core, test);
    assert_true(grants_pre_vote_for_term_2(&core));
    core_deadline(&core);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    core_deinit(&core);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_lost_leader_is_replaced_as_soon_as_its_lease_is_over),
        cmocka_unit_test(test_a_lost_leaders_lease_is_honoured_to_its_end),
        cmocka_unit_test(test_a_follower_that_hears_the_leader_refuses_to_replace_it),
        cmocka_unit_test(test_a_leader_that_campaigns_is_treated_as_lost),
        cmocka_unit_test(test_a_quick_split_vote_is_retried_early_once),
        cmocka_unit_test(test_hearing_the_leader_again_cancels_the_early_election),
        cmocka_unit_test(test_losing_a_connection_to_a_follower_changes_nothing),
        cmocka_unit_test(test_a_refused_candidate_retries_soon_after_a_lost_leader),
        cmocka_unit_test(test_granting_a_pre_vote_postpones_the_own_campaign),
        cmocka_unit_test(test_transfer_waits_until_the_target_has_everything),
        cmocka_unit_test(test_transfer_accepts_no_proposals_until_it_is_aborted),
        cmocka_unit_test(test_transfer_without_a_target_takes_the_longest_log),
        cmocka_unit_test(test_transfer_among_equals_chooses_the_last_to_respond),
        cmocka_unit_test(test_transfer_without_a_target_skips_excluded_servers),
        cmocka_unit_test(test_transfer_without_a_valid_target_is_refused),
        cmocka_unit_test(test_transfer_gives_the_lease_up_for_the_rest_of_the_term),
        cmocka_unit_test(test_the_target_campaigns_at_once_with_the_transfer_flag),
        cmocka_unit_test(test_a_stale_or_foreign_request_to_take_over_is_ignored),
        cmocka_unit_test(test_a_server_without_a_vote_does_not_take_over),
        cmocka_unit_test(test_voters_grant_a_transfer_vote_despite_the_lease),
        cmocka_unit_test(a_paused_leader_loses_its_lease_but_not_its_leadership),
        cmocka_unit_test(only_a_follower_whose_disk_responds_replaces_a_silent_leader),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
