/* Tests the rules that limit the damage from reverted disks. */

#include "tests/unit/support/raft_fixture.h"
#include "tests/unit/support/unit.h"

enum { SKIP_MAX = 1000 };

static const struct raft_position behind = {.last_index = 1, .last_term = 1, .may_campaign = true};
static const struct raft_position led = {.last_index = 3, .last_term = 2, .leader = 3};
static const struct raft_position ahead = {.last_index = 9, .last_term = 2, .may_campaign = true};

/* Starts a server whose last entry has index 3 and term 2. */
static void start(struct core *core, size_t servers, uint64_t seed)
{
    core_init(core, &(struct core_start){.servers = servers,
                                         .term = 2,
                                         .log = {1, 2, 2},
                                         .commit_index = 3,
                                         .seed = seed,
                                         .listens = true,
                                         .term_skip_max = SKIP_MAX});
}

static void hear(struct core *core, raft_id from, struct raft_position position)
{
    core_step(core, &(struct raft_event){
                        .type = RAFT_EVENT_POSITION, .peer = from, .position = &position});
}

/* Runs the core's timers until `ms` after the start. */
static void run_until(struct core *core, uint64_t ms)
{
    while (core->now_ms < CORE_START_MS + ms) {
        core_tick(core, 1);
    }
}

/* Returns the response to a pre-vote request from a server whose last entry has term 2. */
static struct raft_message pre_vote(struct core *core, raft_index last_index)
{
    core_receive(core, (struct raft_message){.type = RAFT_PRE_VOTE_REQUEST,
                                             .from = 2,
                                             .term = 3,
                                             .last_index = last_index,
                                             .last_term = 2});
    assert_int_equal(core->update.messages[0].type, RAFT_PRE_VOTE_RESPONSE);
    return core->update.messages[0];
}

/* --- listening --- */

static void a_starting_server_waits_two_timeouts_for_a_silent_one(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    hear(&core, 2, behind);
    run_until(&core, 2 * CORE_ELECTION_MS - 1);
    assert_false(pre_vote(&core, 3).granted);
    assert_int_equal(raft_role(core.raft), RAFT_FOLLOWER);
    core_tick(&core, 1);
    assert_true(pre_vote(&core, 3).granted);
    run_until(&core, 2 * CORE_ELECTION_MS + CORE_ELECTION_MS / 3);
    assert_int_equal(raft_role(core.raft), RAFT_PRE_CANDIDATE);
    core_deinit(&core);
}

/* Consul's default raft_multiplier is 5. Two such timeouts equal Patroni's retry_timeout. */
static void the_wait_ends_before_patroni_demotes_a_primary(void **state)
{
    struct core core;

    (void)state;
    core_init(&core,
              &(struct core_start){
                  .servers = 3, .term = 2, .log = {1, 2, 2}, .election_ms = 5000, .listens = true});
    hear(&core, 2, behind);
    run_until(&core, 5999);
    assert_false(pre_vote(&core, 3).granted);
    core_tick(&core, 1);
    assert_true(pre_vote(&core, 3).granted);
    core_deinit(&core);
}

/* An older version is heard, but reports no position. */
static void a_server_without_a_position_is_not_waited_for(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    hear(&core, 2, behind);
    hear(&core, 3, (struct raft_position){0});
    run_until(&core, CORE_ELECTION_MS);
    assert_true(pre_vote(&core, 3).granted);
    core_deinit(&core);
}

static void the_best_log_is_preferred_for_three_timeouts(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    hear(&core, 2, behind);
    hear(&core, 3, ahead);
    run_until(&core, 3 * CORE_ELECTION_MS - 1);
    assert_int_equal(raft_role(core.raft), RAFT_FOLLOWER);
    assert_false(pre_vote(&core, 8).granted);
    assert_true(pre_vote(&core, 9).granted);
    core_tick(&core, 1);
    assert_true(pre_vote(&core, 3).granted);
    core_deinit(&core);
}

static void a_server_that_cannot_campaign_or_is_lost_is_not_preferred(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    hear(&core, 2, (struct raft_position){.last_index = 9, .last_term = 2});
    hear(&core, 3, ahead);
    run_until(&core, CORE_ELECTION_MS);
    assert_false(pre_vote(&core, 3).granted);
    core_step(&core, &(struct raft_event){.type = RAFT_EVENT_PEER_LOST, .peer = 3});
    assert_true(pre_vote(&core, 3).granted);
    core_deinit(&core);
}

static void listening_ends_only_when_the_server_has_caught_up(void **state)
{
    struct raft_message append = {
        .from = 2, .term = 2, .prev_index = 3, .prev_term = 2, .commit_index = 4, .round = 1};
    struct core core;

    (void)state;
    start(&core, 3, 1);
    core_append(&core, append, NULL);
    assert_true(raft_position(core.raft).listening);
    core_append(&core, append, (raft_term[]){2, 0});
    assert_false(raft_position(core.raft).listening);
    core_deinit(&core);
}

static void a_preferred_server_campaigns_often_but_respects_the_lease(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    hear(&core, 2, led);
    hear(&core, 3, (struct raft_position){.last_index = 1, .last_term = 1, .listening = true});
    assert_true(core.update.deadline_ms >= CORE_START_MS + CORE_ELECTION_MS);
    run_until(&core, CORE_ELECTION_MS + CORE_ELECTION_MS / 3);
    assert_int_equal(raft_role(core.raft), RAFT_PRE_CANDIDATE);
    assert_true(core.update.deadline_ms < core.now_ms + CORE_ELECTION_MS / 3);
    core_deinit(&core);
}

static void a_site_without_a_leader_elects_as_soon_as_no_lease_can_be_left(void **state)
{
    const uint32_t guard_ms = raft_lease_guard_ms(CORE_LEASE_MS);
    struct core core;

    (void)state;
    for (uint64_t seed = 1; seed <= 50; seed++) {
        start(&core, 3, seed);
        hear(&core, 2, behind);
        run_until(&core, seed);
        hear(&core, 3, (struct raft_position){.last_index = 1, .last_term = 1, .listening = true});
        run_until(&core, guard_ms - 1);
        assert_int_equal(raft_role(core.raft), RAFT_FOLLOWER);
        assert_false(pre_vote(&core, 3).granted);
        run_until(&core, CORE_ELECTION_MS - 1);
        assert_int_equal(raft_role(core.raft), RAFT_PRE_CANDIDATE);
        assert_true(pre_vote(&core, 3).granted);
        core_deinit(&core);
    }
}

/* Each row is a sign of a leader that the server must give a full timeout to reach it. */
static void a_restarted_server_deposes_no_leader(void **state)
{
    const struct raft_message heartbeat = {
        .from = 3, .term = 2, .prev_index = 3, .prev_term = 2, .commit_index = 4, .round = 1};
    const struct {
        const struct raft_position *second, *third;
        bool heartbeat_first, heartbeat_last;
    } rows[] = {
        {&behind, NULL, false, false},   {&behind, &led, false, false},
        {&led, &behind, false, false},   {&behind, &behind, true, false},
        {&behind, &behind, false, true},
    };
    struct core core;

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        start(&core, 3, 1);
        if (rows[i].heartbeat_first) {
            core_append(&core, heartbeat, NULL);
        }
        hear(&core, 2, *rows[i].second);
        if (rows[i].third != NULL) {
            hear(&core, 3, *rows[i].third);
        }
        if (rows[i].heartbeat_last) {
            core_append(&core, heartbeat, NULL);
        }
        run_until(&core, CORE_ELECTION_MS - 1);
        assert_int_equal(raft_role(core.raft), RAFT_FOLLOWER);
        assert_false(pre_vote(&core, 3).granted);
        core_deinit(&core);
    }
}

/* --- an only voter --- */

static void an_only_voter_waits_if_it_knows_of_other_servers(void **state)
{
    struct raft_event tick = {.type = RAFT_EVENT_TICK, .knows_others = true};
    struct core core;

    (void)state;
    start(&core, 1, 1);
    for (; core.now_ms < CORE_START_MS + 2 * CORE_ELECTION_MS; core.now_ms++) {
        core_step(&core, &tick);
    }
    assert_int_equal(raft_role(core.raft), RAFT_FOLLOWER);
    core.now_ms += CORE_ELECTION_MS / 3;
    core_step(&core, &tick);
    assert_int_equal(raft_role(core.raft), RAFT_CANDIDATE);
    core_deinit(&core);
}

static void an_only_voter_stops_for_a_leader_with_a_later_configuration(void **state)
{
    static const struct {
        const char *name;
        raft_term own_term;
        struct raft_position position;
        bool stops;
    } cases[] = {
        {"later", 2, {.leader = 2, .leader_term = 3, .configuration_index = 5}, true},
        {"not later", 2, {.leader = 2, .leader_term = 3}, false},
        {"its own follower", 2, {.leader = 1, .leader_term = 3, .configuration_index = 5}, false},
        {"no leader", 2, {.configuration_index = 5}, false},
        {"recovered by an operator",
         2 + RAFT_RECOVERY_TERMS,
         {.leader = 2, .leader_term = 9000, .configuration_index = 5},
         false},
    };
    struct core core;

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const raft_term term = cases[i].own_term;

        core_init(&core, &(struct core_start){.servers = 1, .term = term, .log = {term}});
        core_tick(&core, 0);
        core_persist(&core, core.update.sequence);
        assert_int_equal(raft_role(core.raft), RAFT_LEADER);
        hear(&core, 2, cases[i].position);
        run_until(&core, 10 * CORE_ELECTION_MS);
        if ((raft_role(core.raft) == RAFT_FOLLOWER) != cases[i].stops) {
            fail_msg("%s: role %d", cases[i].name, (int)raft_role(core.raft));
        }
        core_deinit(&core);
    }
}

/* --- terms --- */

/* Lets the core win a pre-vote with the help of server 2, and returns the term of its campaign. */
static raft_term campaign(struct core *core, raft_term share)
{
    core_tick(core, 10 * CORE_ELECTION_MS);
    core_receive(core, (struct raft_message){.type = RAFT_PRE_VOTE_RESPONSE,
                                             .from = 2,
                                             .term = raft_term_now(core->raft) + 1,
                                             .granted = true,
                                             .term_skip = share});
    assert_int_equal(raft_role(core->raft), RAFT_CANDIDATE);
    core_persist(core, core->update.sequence);
    return raft_term_now(core->raft);
}

static void only_the_first_election_after_any_supporters_start_skips_terms(void **state)
{
    struct core core;
    raft_term first[2];

    (void)state;
    for (uint64_t seed = 0; seed < 2; seed++) {
        start(&core, 3, seed);
        run_until(&core, 2 * CORE_ELECTION_MS);
        assert_in_range(pre_vote(&core, 3).term_skip, 1, SKIP_MAX);
        first[seed] = campaign(&core, 0);
        assert_in_range(first[seed], 4, 3 + SKIP_MAX);
        assert_int_equal(campaign(&core, 0), first[seed] + 1);
        assert_int_equal(campaign(&core, 70), first[seed] + 2 + 71);
        assert_in_range(campaign(&core, UINT64_MAX), first[seed], first[seed] + 74 + SKIP_MAX);
        core_deinit(&core);
    }
    assert_int_not_equal(first[0], first[1]);
}

/* Regression test: a reverted server led the term after one that it had learned a second time. */
static void an_election_skips_the_terms_after_one_that_was_learned_from_others(void **state)
{
    static const struct {
        const char *name;
        struct raft_message message;
    } cases[] = {
        {"a response", {.type = RAFT_APPEND_RESPONSE}},
        {"a heartbeat", {.type = RAFT_APPEND_REQUEST, .prev_index = 3, .prev_term = 2}},
        {"a vote without a pre-vote", {.type = RAFT_VOTE_REQUEST, .last_index = 3, .last_term = 2}},
    };
    struct core core;

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct raft_message message = cases[i].message;

        start(&core, 3, 1);
        message.from = 3;
        message.term = campaign(&core, 0) + 5;
        core_receive(&core, message);
        core_persist(&core, core.update.sequence);
        assert_int_equal(raft_term_now(core.raft), message.term);
        if (campaign(&core, 0) == message.term + 1) {
            fail_msg("no term was skipped after %s", cases[i].name);
        }
        core_deinit(&core);
    }
}

static void a_vote_after_a_pre_vote_ends_the_skipping(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    run_until(&core, 3 * CORE_ELECTION_MS);
    assert_true(pre_vote(&core, 3).granted);
    core_receive(
        &core,
        (struct raft_message){
            .type = RAFT_VOTE_REQUEST, .from = 2, .term = 500, .last_index = 3, .last_term = 2});
    core_persist(&core, core.update.sequence);
    assert_int_equal(campaign(&core, 0), 501);
    core_deinit(&core);
}

/* --- catching up --- */

/* A heartbeat of server 2, to which this server has acknowledged more entries than it has. */
static const struct raft_message loss_report = {.from = 2,
                                                .term = 7,
                                                .prev_index = 9,
                                                .prev_term = 7,
                                                .commit_index = 9,
                                                .match_index = 9,
                                                .round = 1};

/* Returns true if the core grants a pre-vote to server 3, whose last entry has `last_term`. */
static bool supports(struct core *core, raft_term last_term)
{
    core_receive(core, (struct raft_message){.type = RAFT_PRE_VOTE_REQUEST,
                                             .from = 3,
                                             .term = 100,
                                             .last_index = 9,
                                             .last_term = last_term});
    return core->update.message_count > 0 && core->update.messages[0].granted;
}

/* Lets the core reject a leader that has another term at index 3. */
static void reject(struct core *core, raft_id from, raft_term term)
{
    const struct raft_message message = {.type = RAFT_APPEND_REQUEST,
                                         .from = from,
                                         .to = 1,
                                         .term = term,
                                         .prev_index = 3,
                                         .prev_term = 1};

    assert_int_equal(core_try_receive(core, message, NULL), RAFT_EINVAL);
    core_step(core, &(struct raft_event){.type = RAFT_EVENT_REJECTED, .message = &message});
}

static void
a_server_withholds_its_vote_after_the_leader_that_reported_its_loss_has_died(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    core_append(&core, loss_report, NULL);
    core_step(&core, &(struct raft_event){.type = RAFT_EVENT_PEER_LOST, .peer = 2});
    core_tick(&core, 1000 * CORE_ELECTION_MS);
    assert_int_equal(raft_role(core.raft), RAFT_FOLLOWER);
    assert_false(supports(&core, 2));
    core_receive(
        &core,
        (struct raft_message){
            .type = RAFT_VOTE_REQUEST, .from = 3, .term = 8, .last_index = 3, .last_term = 2});
    assert_int_equal(core.update.vote, 0);
    core_deinit(&core);
}

/* The rejected leader is the one that has reported the loss, or its successor. */
static void a_rejection_ends_a_catch_up_that_is_not_verified(void **state)
{
    struct core core;

    (void)state;
    for (raft_id leader = 2; leader <= 3; leader++) {
        start(&core, 3, 1);
        core_append(&core, loss_report, NULL);
        core_tick(&core, 10 * CORE_ELECTION_MS);
        reject(&core, leader, 5 + leader);
        assert_int_equal(raft_catch_up(core.raft), RAFT_CAUGHT_UP);
        assert_true(supports(&core, 2));
        core_tick(&core, 2 * CORE_ELECTION_MS);
        assert_int_equal(raft_role(core.raft), RAFT_PRE_CANDIDATE);
        core_deinit(&core);
    }
}

static void a_rejection_does_not_end_a_catch_up_with_a_leader_of_the_own_history(void **state)
{
    struct raft_message matching = loss_report;
    struct core core;

    (void)state;
    start(&core, 3, 1);
    core_append(&core, loss_report, NULL);
    matching.prev_index = 3;
    matching.prev_term = 2;
    core_append(&core, matching, NULL);
    reject(&core, 3, 8);
    core_tick(&core, 1000 * CORE_ELECTION_MS);
    assert_int_equal(raft_catch_up(core.raft), RAFT_CATCHING_UP);
    assert_false(supports(&core, 2));
    core_deinit(&core);
}

/* --- a second history --- */

static void the_log_of_a_rejected_leader_gets_no_pre_vote_for_a_while(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    reject(&core, 2, 7);
    core_tick(&core, CORE_WITHHOLD_MS - 1);
    assert_false(supports(&core, 7));
    assert_true(supports(&core, 2));
    core_tick(&core, 1);
    assert_true(supports(&core, 7));
    core_deinit(&core);
}

static void the_commit_index_is_saved_in_each_term_and_when_it_is_due(void **state)
{
    struct raft_message append = {
        .from = 2, .term = 2, .prev_index = 3, .prev_term = 2, .commit_index = 4, .round = 1};
    struct core core;

    (void)state;
    start(&core, 3, 1);
    assert_int_equal(raft_commit_to_save(core.raft, false), 3);
    core_append(&core, append, (raft_term[]){2, 2, 0});
    assert_int_equal(raft_commit_to_save(core.raft, true), 0); /* The entry is not durable. */
    core_persist(&core, core.update.sequence);
    assert_int_equal(raft_commit_to_save(core.raft, false), 0);
    assert_int_equal(raft_commit_to_save(core.raft, true), 4);

    append.term = 3;
    append.prev_index = append.commit_index = 5;
    core_append(&core, append, NULL);
    assert_int_equal(raft_commit_to_save(core.raft, true), 0); /* The term is not durable. */
    core_persist(&core, core.update.sequence);
    assert_int_equal(raft_commit_to_save(core.raft, true), 5);
    core_deinit(&core);
}

static bool contradicts(struct core *core, raft_id from, raft_term term, raft_index prev_index,
                        raft_term prev_term)
{
    const struct raft_message message = {.type = RAFT_APPEND_REQUEST,
                                         .from = from,
                                         .to = 1,
                                         .term = term,
                                         .prev_index = prev_index,
                                         .prev_term = prev_term};
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .message = &message};
    const bool result = raft_contradicts(core->raft, &event);

    assert_int_equal(core_try(core, &event) == RAFT_EINVAL, result);
    return result;
}

static void a_leader_of_another_history_is_recognized(void **state)
{
    struct core core;

    (void)state;
    start(&core, 3, 1);
    assert_true(contradicts(&core, 2, 7, 3, 7));
    assert_true(contradicts(&core, 2, 7, 9, 1));
    assert_int_equal(raft_compact(core.raft, 3), RAFT_OK);
    assert_true(contradicts(&core, 2, 7, 2, 7));
    assert_false(contradicts(&core, 2, 7, 1, 1));

    /* It now follows that leader, whose first entries it may have compacted in another form. */
    assert_true(raft_read_index_contradicts(core.raft, 3));
    assert_false(raft_read_index_contradicts(core.raft, 4));
    run_until(&core, 5 * CORE_ELECTION_MS);
    assert_int_equal(raft_leader(core.raft), 0);
    assert_true(contradicts(&core, 3, 7, 3, 2));
    core_deinit(&core);
}

static void a_saved_commit_index_counts_only_if_the_log_has_its_entry(void **state)
{
    struct core core;

    (void)state;
    for (raft_term term = 1; term <= 2; term++) {
        core_init(&core, &(struct core_start){.servers = 3,
                                              .term = 2,
                                              .log = {1, 2, 2},
                                              .saved_commit_index = 2,
                                              .saved_commit_term = term});
        assert_int_equal(raft_commit_index(core.raft), 0);
        assert_int_equal(raft_snapshot_wanted(core.raft, 2, 7), term != 2);
        assert_int_equal(contradicts(&core, 2, 7, 2, 7), term == 2);
        core_deinit(&core);
    }
}

/* The server has restarted, and its log has configurations at the indexes 3 and 5. */
static void a_leader_that_would_undo_two_configurations_has_another_history(void **state)
{
    const struct raft_options options = core_options(1);
    const struct raft_term_run run = {1, 1};
    struct raft_configuration before = core_configuration(4);
    struct raft_configuration newest = core_configuration(5);
    const struct raft_state saved = {.term = 1,
                                     .first_index = 1,
                                     .last_index = 5,
                                     .runs = &run,
                                     .run_count = 1,
                                     .configuration = &newest,
                                     .configuration_before = &before};

    (void)state;
    before.index = 3;
    newest.index = 5;
    for (raft_index index = 2; index <= 6; index++) {
        const struct raft_entry entry = {.index = index, .term = 7, .type = RAFT_ENTRY_COMMAND};
        const struct raft_message message = {.type = RAFT_APPEND_REQUEST,
                                             .from = 2,
                                             .to = 1,
                                             .term = 7,
                                             .prev_index = index - 1,
                                             .prev_term = 1,
                                             .entry_count = 1};
        struct raft_event event = {
            .type = RAFT_EVENT_MESSAGE, .message = &message, .entries = &entry, .entry_count = 1};
        struct core core = {.now_ms = CORE_START_MS};

        assert_int_equal(raft_new(&options, &saved, core.now_ms, &core.raft), RAFT_OK);
        assert_int_equal(raft_contradicts(core.raft, &event), index <= before.index);
        assert_int_equal(core_try(&core, &event) == RAFT_EINVAL, index <= before.index);
        core_deinit(&core);
    }
}

static void only_the_own_voters_make_a_majority_for_another_leader(void **state)
{
    const struct raft_position follower = {.leader = 2, .leader_term = 7};
    struct core core;

    (void)state;
    start(&core, 3, 1);
    hear(&core, 2, follower);
    hear(&core, 3, (struct raft_position){.leader = 2, .leader_term = 6});
    for (raft_id other = 4; other < 100; other++) {
        hear(&core, other, follower);
    }
    assert_false(raft_majority_follows(core.raft, 2, 7));
    hear(&core, 3, follower);
    assert_true(raft_majority_follows(core.raft, 2, 7));
    core_deinit(&core);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_starting_server_waits_two_timeouts_for_a_silent_one),
        cmocka_unit_test(the_wait_ends_before_patroni_demotes_a_primary),
        cmocka_unit_test(a_server_without_a_position_is_not_waited_for),
        cmocka_unit_test(the_best_log_is_preferred_for_three_timeouts),
        cmocka_unit_test(a_server_that_cannot_campaign_or_is_lost_is_not_preferred),
        cmocka_unit_test(listening_ends_only_when_the_server_has_caught_up),
        cmocka_unit_test(a_preferred_server_campaigns_often_but_respects_the_lease),
        cmocka_unit_test(a_site_without_a_leader_elects_as_soon_as_no_lease_can_be_left),
        cmocka_unit_test(a_restarted_server_deposes_no_leader),
        cmocka_unit_test(an_only_voter_waits_if_it_knows_of_other_servers),
        cmocka_unit_test(an_only_voter_stops_for_a_leader_with_a_later_configuration),
        cmocka_unit_test(only_the_first_election_after_any_supporters_start_skips_terms),
        cmocka_unit_test(an_election_skips_the_terms_after_one_that_was_learned_from_others),
        cmocka_unit_test(a_vote_after_a_pre_vote_ends_the_skipping),
        cmocka_unit_test(
            a_server_withholds_its_vote_after_the_leader_that_reported_its_loss_has_died),
        cmocka_unit_test(a_rejection_ends_a_catch_up_that_is_not_verified),
        cmocka_unit_test(a_rejection_does_not_end_a_catch_up_with_a_leader_of_the_own_history),
        cmocka_unit_test(the_log_of_a_rejected_leader_gets_no_pre_vote_for_a_while),
        cmocka_unit_test(the_commit_index_is_saved_in_each_term_and_when_it_is_due),
        cmocka_unit_test(a_leader_of_another_history_is_recognized),
        cmocka_unit_test(a_saved_commit_index_counts_only_if_the_log_has_its_entry),
        cmocka_unit_test(a_leader_that_would_undo_two_configurations_has_another_history),
        cmocka_unit_test(only_the_own_voters_make_a_majority_for_another_leader),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
