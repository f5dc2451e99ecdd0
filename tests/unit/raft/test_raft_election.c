/* Tests Raft elections. There is a test for each rule in the Raft dissertation (sections 3.4,
 * 3.6.1, 4.2.3, 6.2 and 9.6), and for bugs that other implementations have had. */

#include "tests/unit/support/raft_fixture.h"
#include "tests/unit/support/unit.h"

static const struct core_start three = {.servers = 3, .term = 1, .log = {1}};

static struct raft_message vote_request(raft_id from, raft_term term, raft_index last_index,
                                        raft_term last_term)
{
    return (struct raft_message){.type = RAFT_VOTE_REQUEST,
                                 .from = from,
                                 .term = term,
                                 .last_index = last_index,
                                 .last_term = last_term};
}

static void test_campaign_starts_exactly_at_the_deadline(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_tick(&core, 0);
    const uint64_t due_ms = core.update.deadline_ms;
    assert_in_range(due_ms, CORE_START_MS + CORE_ELECTION_MS,
                    CORE_START_MS + 2 * CORE_ELECTION_MS - 1);
    core_tick(&core, due_ms - core.now_ms - 1);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_int_equal(core.update.message_count, 0);
    core_tick(&core, 1);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    assert_true(core.update.leadership_changed);
    core_deinit(&core);
}

static void test_timeouts_come_from_the_seed_alone(void **state)
{
    uint64_t due_ms[3];
    const uint64_t seeds[3] = {7, 7, 8};

    (void)state;
    for (size_t i = 0; i < 3; i++) {
        struct core core;
        struct core_start start = three;
        start.seed = seeds[i];
        core_init(&core, &start);
        core_tick(&core, 0);
        due_ms[i] = core.update.deadline_ms;
        core_deinit(&core);
    }
    assert_int_equal(due_ms[0], due_ms[1]);
    assert_int_not_equal(due_ms[0], due_ms[2]);
}

static void test_pre_vote_requests_the_next_term_and_stores_nothing(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_deadline(&core);
    for (raft_id id = 2; id <= 3; id++) {
        const struct raft_message *message = core_sent(&core, RAFT_PRE_VOTE_REQUEST, id);
        assert_non_null(message);
        assert_int_equal(message->term, 2);
        assert_int_equal(message->last_index, 1);
        assert_int_equal(message->last_term, 1);
    }
    assert_int_equal(core.update.term, 1);
    assert_int_equal(core.update.sequence, 0);
    core_deinit(&core);
}

/* Guards against a known Raft bug (canonical/raft#196): a pre-vote resets the vote or raises the
 * term, which lets a server vote twice. */
static void test_pre_vote_never_changes_term_or_vote(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &(struct core_start){.servers = 3, .term = 1, .vote = 3, .log = {1}});
    core_tick(&core, CORE_ELECTION_MS - 1);
    core.now_ms++;
    struct raft_message request = vote_request(2, 5, 1, 1);
    request.type = RAFT_PRE_VOTE_REQUEST;
    core_receive(&core, request);
    const struct raft_message *response = core_sent(&core, RAFT_PRE_VOTE_RESPONSE, 2);
    assert_non_null(response);
    assert_true(response->granted);
    assert_int_equal(response->term, 5);
    assert_int_equal(core.update.term, 1);
    assert_int_equal(core.update.vote, 3);
    assert_int_equal(core.update.sequence, 0);
    core_deinit(&core);
}

/* Guards against a known Raft bug (canonical/raft#279): servers with different terms reject each
 * other's pre-votes forever. */
static void test_pre_vote_refusal_carries_the_higher_term_which_is_adopted(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &(struct core_start){.servers = 3, .term = 7, .log = {1}});
    core_tick(&core, CORE_ELECTION_MS - 1);
    struct raft_message request = vote_request(2, 2, 1, 1);
    request.type = RAFT_PRE_VOTE_REQUEST;
    core_receive(&core, request);
    const struct raft_message *response = core_sent(&core, RAFT_PRE_VOTE_RESPONSE, 2);
    assert_false(response->granted);
    assert_int_equal(response->term, 7);
    core_deinit(&core);

    core_init(&core, &three);
    core_deadline(&core);
    core_receive(&core,
                 (struct raft_message){.type = RAFT_PRE_VOTE_RESPONSE, .from = 2, .term = 7});
    assert_int_equal(core.update.term, 7);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_true(core.update.hard_state_changed);
    core_deadline(&core);
    assert_int_equal(core_sent(&core, RAFT_PRE_VOTE_REQUEST, 2)->term, 8);
    core_deinit(&core);
}

static void test_candidate_requests_votes_once_its_own_is_durable(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_deadline(&core);
    core_receive(&core, (struct raft_message){
                            .type = RAFT_PRE_VOTE_RESPONSE, .from = 2, .term = 2, .granted = true});
    assert_int_equal(core.update.role, RAFT_CANDIDATE);
    assert_int_equal(core.update.vote, 1);
    assert_true(core.update.hard_state_changed);
    assert_int_equal(core.update.message_count, 0);
    const uint64_t sequence = core.update.sequence;
    /* The candidate sends its vote requests only once its own vote is durable. A vote that arrives
     * before then must not count. */
    core_receive(&core, (struct raft_message){
                            .type = RAFT_VOTE_RESPONSE, .from = 2, .term = 2, .granted = true});
    assert_int_equal(core.update.role, RAFT_CANDIDATE);
    core_persist(&core, sequence);
    assert_non_null(core_sent(&core, RAFT_VOTE_REQUEST, 2));
    assert_non_null(core_sent(&core, RAFT_VOTE_REQUEST, 3));
    core_receive(&core, (struct raft_message){
                            .type = RAFT_VOTE_RESPONSE, .from = 3, .term = 2, .granted = true});
    assert_int_equal(core.update.role, RAFT_LEADER);
    core_deinit(&core);
}

/* Guards against a known Raft bug: a server grants a vote before it is on disk, restarts, and votes
 * again in the same term. */
static void test_vote_is_sent_once_term_and_vote_are_durable(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_tick(&core, CORE_ELECTION_MS - 1);
    core.now_ms++;
    core_receive(&core, vote_request(2, 2, 1, 1));
    assert_int_equal(core.update.term, 2);
    assert_int_equal(core.update.vote, 2);
    assert_true(core.update.hard_state_changed);
    assert_int_equal(core.update.message_count, 0);
    const uint64_t sequence = core.update.sequence;
    /* A repeated request gets no response while the vote is not durable. */
    core_receive(&core, vote_request(2, 2, 1, 1));
    assert_int_equal(core.update.message_count, 0);
    core_persist(&core, sequence);
    assert_true(core_sent(&core, RAFT_VOTE_RESPONSE, 2)->granted);
    /* Now that the vote is durable, a repeated request is granted immediately. */
    core_receive(&core, vote_request(2, 2, 1, 1));
    assert_true(core_sent(&core, RAFT_VOTE_RESPONSE, 2)->granted);
    assert_int_equal(core.update.sequence, 0);
    core_deinit(&core);
}

static void test_vote_owed_in_an_older_term_is_forgotten(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core.now_ms += CORE_ELECTION_MS - 1;
    core_tick(&core, 1);
    core_receive(&core, vote_request(2, 2, 1, 1));
    core_receive(&core, vote_request(3, 3, 1, 1));
    core_persist(&core, core.update.sequence);
    assert_null(core_sent(&core, RAFT_VOTE_RESPONSE, 2));
    assert_true(core_sent(&core, RAFT_VOTE_RESPONSE, 3)->granted);
    core_deinit(&core);
}

static void test_stored_vote_holds_after_a_restart(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &(struct core_start){.servers = 3, .term = 2, .vote = 2, .log = {1}});
    core.now_ms += CORE_ELECTION_MS - 1;
    core_tick(&core, 1);
    core_receive(&core, vote_request(3, 2, 9, 1));
    assert_false(core_sent(&core, RAFT_VOTE_RESPONSE, 3)->granted);
    core_receive(&core, vote_request(2, 2, 9, 1));
    assert_true(core_sent(&core, RAFT_VOTE_RESPONSE, 2)->granted);
    core_deinit(&core);
}

/* Raft dissertation, section 4.2.3: a server refuses to vote while it hears from a leader. The
 * leader's lease depends on this rule. The voter must not adopt the candidate's term either,
 * because that would depose the leader. */
static void test_voters_refuse_while_they_hear_a_leader(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_tick(&core, 50);
    core_append(&core, (struct raft_message){.from = 2, .term = 1, .prev_index = 1, .prev_term = 1},
                NULL);
    core_tick(&core, CORE_ELECTION_MS - 1);
    core_receive(&core, vote_request(3, 9, 9, 8));
    assert_false(core_sent(&core, RAFT_VOTE_RESPONSE, 3)->granted);
    assert_int_equal(core.update.term, 1);
    struct raft_message request = vote_request(3, 9, 9, 8);
    request.type = RAFT_PRE_VOTE_REQUEST;
    core_receive(&core, request);
    assert_false(core_sent(&core, RAFT_PRE_VOTE_RESPONSE, 3)->granted);
    core.now_ms++;
    core_receive(&core, vote_request(3, 9, 9, 8));
    assert_int_equal(core.update.term, 9);
    assert_int_equal(core.update.vote, 3);
    core_deinit(&core);
}

/* A server may have acknowledged a leader just before a restart, and that leader's lease may still
 * be running. A restarted server must therefore refuse to vote for a while. */
static void test_voters_refuse_for_a_time_after_their_start(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_tick(&core, CORE_ELECTION_MS - 1);
    core_receive(&core, vote_request(3, 2, 9, 1));
    assert_false(core_sent(&core, RAFT_VOTE_RESPONSE, 3)->granted);
    core.now_ms++;
    core_receive(&core, vote_request(3, 2, 9, 1));
    assert_int_equal(core.update.vote, 3);
    core_deinit(&core);
}

static void test_leader_refuses_elections(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    core_receive(&core, vote_request(3, 9, 9, 8));
    assert_int_equal(core.update.role, RAFT_LEADER);
    assert_false(core_sent(&core, RAFT_VOTE_RESPONSE, 3)->granted);
    core_deinit(&core);
}

static void test_vote_goes_only_to_up_to_date_logs(void **state)
{
    static const struct {
        const char *name;
        raft_index last_index;
        raft_term last_term;
        bool granted;
    } cases[] = {
        {"same", 3, 2, true},
        {"longer", 4, 2, true},
        {"shorter", 2, 2, false},
        {"later term, shorter", 1, 3, true},
        {"earlier term, longer", 9, 1, false},
        {"empty", 0, 0, false},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct core core;
        core_init(&core, &(struct core_start){.servers = 3, .term = 3, .log = {1, 2, 2}});
        core.now_ms += CORE_ELECTION_MS - 1;
        core_tick(&core, 1);
        core_receive(&core, vote_request(2, 4, cases[i].last_index, cases[i].last_term));
        assert_int_equal(core.update.term, 4);
        if ((core.update.vote == 2) != cases[i].granted) {
            fail_msg("%s: vote is %d", cases[i].name, (int)core.update.vote);
        }
        core_deinit(&core);
    }
}

/* Guards against a known Raft bug (hashicorp/consul#11375, hashicorp/raft#398, #524): a non-voter,
 * or a server outside the configuration, starts elections. */
static void test_non_voters_do_not_campaign(void **state)
{
    static const struct core_start starts[] = {
        {.servers = 0},
        {.servers = 3, .self_no_voter = true, .term = 1, .log = {1}},
    };

    (void)state;
    for (size_t i = 0; i < 2; i++) {
        struct core core;
        core_init(&core, &starts[i]);
        core_tick(&core, 100 * CORE_ELECTION_MS);
        assert_int_equal(core.update.role, RAFT_FOLLOWER);
        assert_int_equal(core.update.message_count, 0);
        assert_int_equal(core.update.deadline_ms, UINT64_MAX);
        /* Although this server never starts an election, it must still vote and follow a leader.
         * The others may have a newer configuration in which it is a voter. */
        core_receive(&core, vote_request(2, 5, 9, 4));
        core_persist(&core, core.update.sequence);
        assert_true(core_sent(&core, RAFT_VOTE_RESPONSE, 2)->granted);
        core_append(&core, (struct raft_message){.from = 2, .term = 5}, (raft_term[]){1, 5, 0});
        assert_int_equal(core.update.leader, 2);
        core_persist(&core, core.update.sequence);
        assert_int_equal(core_sent(&core, RAFT_APPEND_RESPONSE, 2)->match_index, 2);
        core_tick(&core, 2 * CORE_ELECTION_MS);
        assert_int_equal(core.update.leader, 0);
        core_deinit(&core);
    }
}

/* Guards against a known Raft bug (etcd): a server that returns with a higher term rejects the
 * leader forever and never rejoins. */
static void test_leader_adopts_a_higher_term_from_a_response(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    core_receive(&core, (struct raft_message){.type = RAFT_APPEND_RESPONSE, .from = 3, .term = 9});
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_int_equal(core.update.term, 9);
    assert_true(core.update.hard_state_changed);
    assert_int_equal(core.update.truncate_from, 0);
    core_deinit(&core);

    core_init(&core, &(struct core_start){.servers = 3, .term = 9, .log = {1}});
    core_append(&core, (struct raft_message){.from = 2, .term = 2, .round = 5}, NULL);
    const struct raft_message *response = core_sent(&core, RAFT_APPEND_RESPONSE, 2);
    assert_false(response->granted);
    assert_int_equal(response->term, 9);
    /* The server has rejected a heartbeat from an older term. Its response must not echo that
     * heartbeat's round number. If the sender has since become leader of term 9, it could mistake
     * the number for one of its current rounds. */
    assert_int_equal(response->round, 0);
    core_deinit(&core);
}

static void test_leader_without_a_quorum_steps_down_in_time(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_elect(&core);
    const uint64_t since_ms = core.now_ms;
    core_persist(&core, core.update.sequence);
    while (core.update.deadline_ms < since_ms + CORE_ELECTION_MS) {
        core_deadline(&core);
        assert_int_equal(core.update.role, RAFT_LEADER);
    }
    core_tick(&core, since_ms + CORE_ELECTION_MS - core.now_ms);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_int_equal(core.update.leader, 0);
    assert_int_equal(core.update.term, 2);
    core_deinit(&core);
}

static void test_leader_stays_while_one_of_two_followers_responds(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    for (int i = 0; i < 50; i++) {
        core_deadline(&core);
        const struct raft_message *beat = core_sent(&core, RAFT_APPEND_REQUEST, 3);
        if (beat != NULL) {
            core_acknowledge(&core, 3, 2, beat->round);
        }
        assert_int_equal(core.update.role, RAFT_LEADER);
    }
    core_deinit(&core);
}

static void test_cluster_of_one_leads_at_once_and_commits_what_is_durable(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &(struct core_start){.servers = 1, .term = 1, .log = {1}});
    core_tick(&core, 0);
    assert_int_equal(core.update.role, RAFT_CANDIDATE);
    core_persist(&core, core.update.sequence);
    assert_int_equal(core.update.role, RAFT_LEADER);
    assert_int_equal(core.update.commit_index, 0);
    const uint64_t noop = core.update.sequence;
    core_propose(&core, 2);
    assert_int_equal(core.update.commit_index, 0);
    const uint64_t proposal = core.update.sequence;
    core_persist(&core, noop);
    assert_int_equal(core.update.apply_index, 2);
    core_persist(&core, proposal);
    assert_int_equal(core.update.apply_index, 4);
    assert_int_equal(core.update.message_count, 0);
    assert_int_equal(core.update.deadline_ms, UINT64_MAX);
    core_deinit(&core);
}

/* In a cluster of two, the leader has removed itself, which leaves the server under test as the
 * only voter. That server has just restarted. Unless it knows that the removal is committed, the
 * other server may still be the leader and hold a lease, so the restarted server must wait before
 * it elects itself. */
static void test_last_voter_of_two_honours_the_others_lease_after_its_start(void **state)
{
    static const struct {
        raft_index commit_index;
        bool waits;
    } cases[] = {{1, true}, {2, false}};

    (void)state;
    for (size_t i = 0; i < 2; i++) {
        const struct raft_options options = core_options(1);
        struct raft_configuration before = core_configuration(2);
        struct raft_configuration configuration = core_configuration(1);
        const struct raft_term_run runs[] = {{1, 1}};
        const struct raft_state found = {.term = 1,
                                         .first_index = 1,
                                         .last_index = 2,
                                         .runs = runs,
                                         .run_count = 1,
                                         .commit_index = cases[i].commit_index,
                                         .configuration = &configuration,
                                         .configuration_before = &before};
        struct core core = {.now_ms = CORE_START_MS};

        before.index = 1;
        configuration.index = 2;
        assert_int_equal(raft_new(&options, &found, core.now_ms, &core.raft), RAFT_OK);
        core_tick(&core, CORE_ELECTION_MS - 1);
        assert_int_equal(core.update.role, cases[i].waits ? RAFT_FOLLOWER : RAFT_CANDIDATE);
        core_tick(&core, CORE_ELECTION_MS + 1);
        assert_int_equal(core.update.role, RAFT_CANDIDATE);
        core_deinit(&core);
    }
}

/* Makes the core a candidate in term 2, and returns the sequence number of its vote's write. */
static uint64_t become_candidate(struct core *core)
{
    core_init(core, &three);
    core_deadline(core);
    core_receive(core, (struct raft_message){
                           .type = RAFT_PRE_VOTE_RESPONSE, .from = 2, .term = 2, .granted = true});
    assert_int_equal(core->update.role, RAFT_CANDIDATE);
    return core->update.sequence;
}

static const struct raft_message vote_of_two = {
    .type = RAFT_VOTE_RESPONSE, .from = 2, .term = 2, .granted = true};

/* Regression test: no election was ever won if two syncs took longer than the election timeout. */
static void test_candidate_wins_however_long_the_syncs_take(void **state)
{
    struct core core;
    const uint64_t sequence = become_candidate(&core);

    (void)state;
    for (int i = 0; i < 5; i++) {
        core_deadline(&core);
        assert_int_equal(core.update.message_count, 0);
    }
    core_persist(&core, sequence);
    assert_non_null(core_sent(&core, RAFT_VOTE_REQUEST, 2));
    for (int i = 0; i < 5; i++) {
        core_deadline(&core);
        assert_non_null(core_sent(&core, RAFT_PRE_VOTE_REQUEST, 2));
    }
    core_receive(&core, vote_of_two);
    assert_int_equal(core.update.role, RAFT_LEADER);
    assert_int_equal(core.update.term, 2);
    core_deinit(&core);
}

static void test_late_votes_do_not_count_after_following_a_leader(void **state)
{
    struct core core;

    (void)state;
    core_persist(&core, become_candidate(&core));
    core_append(&core, (struct raft_message){.from = 3, .term = 2, .prev_index = 1, .prev_term = 1},
                NULL);
    core_deadline(&core);
    core_receive(&core, vote_of_two);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    core_deinit(&core);
}

static void test_voter_stays_out_of_elections_while_it_stores_a_vote(void **state)
{
    struct core core;
    struct raft_message pre_vote = vote_request(3, 3, 1, 1);

    (void)state;
    pre_vote.type = RAFT_PRE_VOTE_REQUEST;
    core_init(&core, &three);
    core.now_ms += CORE_ELECTION_MS;
    core_receive(&core, vote_request(2, 2, 1, 1));
    const uint64_t sequence = core.update.sequence;

    core_deadline(&core);
    assert_int_equal(core.update.message_count, 0);
    core_receive(&core, pre_vote);
    assert_false(core_sent(&core, RAFT_PRE_VOTE_RESPONSE, 3)->granted);
    core_persist(&core, sequence);
    assert_true(core_sent(&core, RAFT_VOTE_RESPONSE, 2)->granted);
    core_receive(&core, pre_vote);
    assert_true(core_sent(&core, RAFT_PRE_VOTE_RESPONSE, 3)->granted);
    core_deinit(&core);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_campaign_starts_exactly_at_the_deadline),
        cmocka_unit_test(test_timeouts_come_from_the_seed_alone),
        cmocka_unit_test(test_pre_vote_requests_the_next_term_and_stores_nothing),
        cmocka_unit_test(test_pre_vote_never_changes_term_or_vote),
        cmocka_unit_test(test_pre_vote_refusal_carries_the_higher_term_which_is_adopted),
        cmocka_unit_test(test_candidate_requests_votes_once_its_own_is_durable),
        cmocka_unit_test(test_vote_is_sent_once_term_and_vote_are_durable),
        cmocka_unit_test(test_vote_owed_in_an_older_term_is_forgotten),
        cmocka_unit_test(test_stored_vote_holds_after_a_restart),
        cmocka_unit_test(test_voters_refuse_while_they_hear_a_leader),
        cmocka_unit_test(test_voters_refuse_for_a_time_after_their_start),
        cmocka_unit_test(test_leader_refuses_elections),
        cmocka_unit_test(test_vote_goes_only_to_up_to_date_logs),
        cmocka_unit_test(test_non_voters_do_not_campaign),
        cmocka_unit_test(test_leader_adopts_a_higher_term_from_a_response),
        cmocka_unit_test(test_leader_without_a_quorum_steps_down_in_time),
        cmocka_unit_test(test_leader_stays_while_one_of_two_followers_responds),
        cmocka_unit_test(test_cluster_of_one_leads_at_once_and_commits_what_is_durable),
        cmocka_unit_test(test_last_voter_of_two_honours_the_others_lease_after_its_start),
        cmocka_unit_test(test_candidate_wins_however_long_the_syncs_take),
        cmocka_unit_test(test_late_votes_do_not_count_after_following_a_leader),
        cmocka_unit_test(test_voter_stays_out_of_elections_while_it_stores_a_vote),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
