/* Tests single-server membership changes (Raft dissertation, chapter 4 and its erratum). */

#include "tests/unit/support/raft_fixture.h"
#include "tests/unit/support/unit.h"

static const struct core_start three = {.servers = 3, .term = 1, .log = {1}};

static int try_change(struct core *core, const struct raft_configuration *configuration)
{
    /* The buffer is static because the core's log entries borrow it after this function returns. */
    static uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
    const struct raft_entry entry = {.type = RAFT_ENTRY_CONFIGURATION,
                                     .data = bytes,
                                     .size = raft_configuration_encode(configuration, bytes)};
    struct raft_event event = {.type = RAFT_EVENT_PROPOSE, .entries = &entry, .entry_count = 1};
    return core_try(core, &event);
}

static struct raft_configuration with_added(const struct core *core, raft_id id, bool voter)
{
    struct raft_configuration configuration = *raft_configuration(core->raft);

    memset(&configuration.servers[configuration.count], 0, sizeof(configuration.servers[0]));
    configuration.servers[configuration.count].id = id;
    configuration.servers[configuration.count].voter = voter;
    configuration.count++;
    return configuration;
}

static struct raft_configuration without(const struct core *core, raft_id id)
{
    struct raft_configuration configuration = *raft_configuration(core->raft);
    size_t kept = 0;

    for (size_t i = 0; i < configuration.count; i++) {
        if (configuration.servers[i].id != id) {
            configuration.servers[kept++] = configuration.servers[i];
        }
    }
    configuration.count = kept;
    return configuration;
}

static struct raft_configuration with_vote(const struct core *core, raft_id id, bool voter)
{
    struct raft_configuration configuration = *raft_configuration(core->raft);

    for (size_t i = 0; i < configuration.count; i++) {
        if (configuration.servers[i].id == id) {
            configuration.servers[i].voter = voter;
        }
    }
    return configuration;
}

/* Makes the leader propose a configuration without server `id`. */
static void take_out(struct core *core, raft_id id)
{
    const struct raft_configuration next = without(core, id);

    assert_int_equal(try_change(core, &next), RAFT_OK);
}

/* Makes the newest entry durable on this server and on server `other`. */
static void commit(struct core *core, raft_id other)
{
    if (core->update.sequence != 0) {
        core_persist(core, core->update.sequence);
    }
    core_acknowledge(core, other, raft_last_index(core->raft), 0);
}

static void test_a_server_joins_without_a_vote_and_is_given_one(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    struct raft_configuration next = with_added(&core, 4, false);
    assert_int_equal(try_change(&core, &next), RAFT_OK);
    assert_true(core.update.configuration_changed);
    assert_int_equal(raft_configuration(core.raft)->count, 4);
    assert_int_equal(raft_configuration(core.raft)->index, raft_last_index(core.raft));
    assert_non_null(core_sent(&core, RAFT_APPEND_REQUEST, 4));
    commit(&core, 2);
    assert_int_equal(core.update.commit_index, raft_last_index(core.raft));
    next = with_vote(&core, 4, true);
    assert_int_equal(try_change(&core, &next), RAFT_OK);
    /* A quorum is now three of four voters. */
    commit(&core, 2);
    assert_true(core.update.commit_index < raft_last_index(core.raft));
    core_acknowledge(&core, 4, raft_last_index(core.raft), 0);
    assert_int_equal(core.update.commit_index, raft_last_index(core.raft));
    core_deinit(&core);
}

static void test_a_server_without_a_vote_does_not_count(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    const struct raft_configuration next = with_added(&core, 4, false);
    assert_int_equal(try_change(&core, &next), RAFT_OK);
    commit(&core, 4);
    assert_true(core.update.commit_index < raft_last_index(core.raft));
    core_deinit(&core);
}

/* The leader must reject a change that adds a server directly as a voter, or that does not change
 * exactly one server. A new server must start as a non-voter for two reasons. If it lost its disk
 * and returned with the same ID, it has forgotten its votes. Also, a voter with an empty log
 * enlarges the quorum but cannot help to commit entries. */
static void test_changes_that_skip_a_step_are_refused(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    const struct raft_configuration as_voter = with_added(&core, 4, true);
    const struct raft_configuration same = *raft_configuration(core.raft);
    struct raft_configuration two = with_vote(&core, 2, false);
    two.servers[2].voter = false;
    struct raft_configuration replaced = without(&core, 2);
    replaced.servers[replaced.count] = replaced.servers[1];
    replaced.servers[replaced.count].id = 9;
    replaced.servers[replaced.count++].voter = false;
    const struct {
        const char *name;
        const struct raft_configuration *to;
    } cases[] = {
        {"a new voter", &as_voter},
        {"no change", &same},
        {"two votes denied", &two},
        {"one server for another", &replaced},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        if (try_change(&core, cases[i].to) != RAFT_EINVAL) {
            fail_msg("%s", cases[i].name);
        }
    }
    core_deinit(&core);
}

/* Guards against a known Raft bug (the erratum of 2015): single-server changes by leaders of
 * different terms can have disjoint quorums. The later leader must first commit an entry of its own
 * term. */
static void test_no_change_before_the_first_commit_of_the_term(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    core_elect(&core);
    const struct raft_configuration next = without(&core, 3);
    assert_int_equal(try_change(&core, &next), RAFT_ECHANGE);
    assert_int_equal(raft_configuration(core.raft)->count, 3);
    commit(&core, 2);
    assert_int_equal(try_change(&core, &next), RAFT_OK);
    core_deinit(&core);
}

static void test_no_change_while_another_is_not_committed(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    struct raft_configuration next = with_added(&core, 4, false);
    assert_int_equal(try_change(&core, &next), RAFT_OK);
    next = with_added(&core, 5, false);
    assert_int_equal(try_change(&core, &next), RAFT_ECHANGE);
    commit(&core, 2);
    assert_int_equal(try_change(&core, &next), RAFT_OK);
    core_deinit(&core);
}

static void test_changes_need_a_leader_that_is_not_transferring(void **state)
{
    struct core core;

    (void)state;
    core_init(&core, &three);
    const struct raft_configuration next = with_added(&core, 4, false);
    assert_int_equal(try_change(&core, &next), RAFT_ENOTLEADER);
    core_lead(&core);
    core_step(&core, &(struct raft_event){.type = RAFT_EVENT_TRANSFER, .peer = 2});
    assert_int_equal(try_change(&core, &next), RAFT_ETRANSFER);
    core_deinit(&core);
}

/* Guards against known Raft bugs (etcd; databendlabs/openraft#2091): a leader that removes itself
 * keeps counting its own vote, never steps down, or leaves the others to wait for an election
 * timeout. */
static void test_a_leader_that_removes_itself_steps_down_after_the_commit(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    take_out(&core, 1);
    assert_int_equal(core.update.role, RAFT_LEADER);
    commit(&core, 2);
    /* Both 2 and 3 must acknowledge, because the leader's own log no longer counts. */
    assert_true(core.update.commit_index < raft_last_index(core.raft));
    assert_int_equal(core.update.role, RAFT_LEADER);
    core_acknowledge(&core, 3, raft_last_index(core.raft), 0);
    assert_int_equal(core.update.commit_index, raft_last_index(core.raft));
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    /* The leader tells the others that the change is committed, and asks one of them to take
     * over. */
    assert_int_equal(core_sent(&core, RAFT_APPEND_REQUEST, 3)->commit_index,
                     raft_last_index(core.raft));
    assert_true(core_sent(&core, RAFT_TIMEOUT_NOW, 2) != NULL ||
                core_sent(&core, RAFT_TIMEOUT_NOW, 3) != NULL);
    /* The removed server never starts an election again. */
    core_tick(&core, 4 * CORE_ELECTION_MS);
    core_tick(&core, 4 * CORE_ELECTION_MS);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    assert_int_equal(core.update.message_count, 0);
    core_deinit(&core);
}

/* Guards against a known Raft bug that makes elections impossible (dissertation, section 4.2.2). In
 * a cluster of two, the leader removes itself but loses leadership before the other server has that
 * entry. The former leader has the longer log, so it will not vote for the other server. It must
 * therefore stand for election once more. */
static void test_a_self_removed_server_campaigns_until_its_removal_commits(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &(struct core_start){.servers = 2, .term = 1, .log = {1}});
    take_out(&core, 1);
    core_persist(&core, core.update.sequence);
    for (int ms = 0; ms < CORE_ELECTION_MS; ms++) {
        core_tick(&core, 1);
    }
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    core_tick(&core, 2 * CORE_ELECTION_MS);
    assert_int_equal(core.update.role, RAFT_PRE_CANDIDATE);
    assert_non_null(core_sent(&core, RAFT_PRE_VOTE_REQUEST, 2));
    const raft_term term = raft_term_now(core.raft) + 1;
    core_receive(&core,
                 (struct raft_message){
                     .type = RAFT_PRE_VOTE_RESPONSE, .from = 2, .term = term, .granted = true});
    core_persist(&core, core.update.sequence);
    /* The server is no longer in the configuration, so its own vote does not count and it needs
     * that of server 2. */
    assert_int_equal(core.update.role, RAFT_CANDIDATE);
    core_receive(&core, (struct raft_message){
                            .type = RAFT_VOTE_RESPONSE, .from = 2, .term = term, .granted = true});
    assert_int_equal(core.update.role, RAFT_LEADER);
    core_persist(&core, core.update.sequence);
    assert_true(core.update.commit_index < raft_last_index(core.raft));
    core_acknowledge(&core, 2, raft_last_index(core.raft), 0);
    assert_int_equal(core.update.commit_index, raft_last_index(core.raft));
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    /* The server now knows that its removal is committed, so it stops starting elections. */
    core_tick(&core, 4 * CORE_ELECTION_MS);
    assert_int_equal(core.update.role, RAFT_FOLLOWER);
    core_deinit(&core);
}

static void test_the_last_other_voter_can_be_removed(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &(struct core_start){.servers = 2, .term = 1, .log = {1}});
    take_out(&core, 2);
    core_persist(&core, core.update.sequence);
    assert_int_equal(core.update.commit_index, raft_last_index(core.raft));
    core_tick(&core, 10 * CORE_ELECTION_MS);
    assert_int_equal(core.update.role, RAFT_LEADER);
    core_deinit(&core);
}

static void test_a_removed_server_is_sent_nothing_and_ignored(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    take_out(&core, 3);
    assert_null(core_sent(&core, RAFT_APPEND_REQUEST, 3));
    const raft_index last = raft_last_index(core.raft);
    core_persist(&core, core.update.sequence);
    core_acknowledge(&core, 3, last, 0);
    assert_true(core.update.commit_index < last);
    core_acknowledge(&core, 2, last, 0);
    assert_int_equal(core.update.commit_index, last);
    core_deinit(&core);
}

/* Guards against a known Raft bug: a server that does not know of its removal disrupts the others
 * by starting elections. */
static void test_a_removed_server_disrupts_no_election(void **state)
{
    struct core core;

    (void)state;
    core_init_leader(&core, &three);
    take_out(&core, 3);
    commit(&core, 2);
    const raft_term term = raft_term_now(core.raft);
    core_receive(&core, (struct raft_message){.type = RAFT_VOTE_REQUEST,
                                              .from = 3,
                                              .term = term + 5,
                                              .last_index = 99,
                                              .last_term = term});
    assert_int_equal(core.update.role, RAFT_LEADER);
    assert_int_equal(core.update.term, term);
    core_deinit(&core);
}

/* The leader keeps the progress and send window of each follower when other servers are added or
 * removed. */
static void test_progress_of_the_others_survives_a_change(void **state)
{
    struct core core;
    struct raft_progress progress;

    (void)state;
    core_init(&core, &(struct core_start){.servers = 5, .term = 1, .log = {1}});
    core_elect(&core);
    commit(&core, 5);
    core_acknowledge(&core, 4, 2, 0);
    take_out(&core, 2);
    assert_true(raft_progress(core.raft, 5, core.now_ms, &progress));
    assert_int_equal(progress.match_index, 2);
    assert_false(raft_progress(core.raft, 2, core.now_ms, &progress));
    commit(&core, 5);
    core_acknowledge(&core, 4, raft_last_index(core.raft), 0);
    assert_int_equal(core.update.commit_index, raft_last_index(core.raft));
    core_propose(&core, 1);
    for (raft_id id = 3; id <= 5; id++) {
        assert_true(id == 3 || core_sent(&core, RAFT_APPEND_REQUEST, id) != NULL);
    }
    core_deinit(&core);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_server_joins_without_a_vote_and_is_given_one),
        cmocka_unit_test(test_a_server_without_a_vote_does_not_count),
        cmocka_unit_test(test_changes_that_skip_a_step_are_refused),
        cmocka_unit_test(test_no_change_before_the_first_commit_of_the_term),
        cmocka_unit_test(test_no_change_while_another_is_not_committed),
        cmocka_unit_test(test_changes_need_a_leader_that_is_not_transferring),
        cmocka_unit_test(test_a_leader_that_removes_itself_steps_down_after_the_commit),
        cmocka_unit_test(test_a_self_removed_server_campaigns_until_its_removal_commits),
        cmocka_unit_test(test_the_last_other_voter_can_be_removed),
        cmocka_unit_test(test_a_removed_server_is_sent_nothing_and_ignored),
        cmocka_unit_test(test_a_removed_server_disrupts_no_election),
        cmocka_unit_test(test_progress_of_the_others_survives_a_change),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
