/* Tests what Serf adds to memberlist: leave intents, user events, queries and coordinates. */

#include <math.h>

#include "tests/unit/support/gossip_fixture.h"

static void test_a_leave_intent_is_sent_before_the_dead_message(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    elapse(&story, 900); /* Let the alive broadcasts for "a" and "me" go out. */
    forget(&story);
    gossip_leave(story.core, story.now_us);
    /* A join that completes during the leave, for example one from retry_join, does not cancel the
     * leave. */
    struct buffer join = {0};
    gossip_join(story.core, &join);
    assert_true(gossip_receive_response(story.core, story.now_us, buffer_slice(&join), NULL));
    buffer_deinit(&join);
    elapse(&story, 100);
    hear(&story, MESSAGE_ACK, &(struct message){.seq_no = 1});
    const struct slice before = buffer_slice(&story.transcript);
    assert_null(memmem(before.data, before.size, "dead:me", 7));
    elapse(&story, 15000);
    buffer_append_char(&story.transcript, '\0');
    const char *intent = strstr(story.transcript.data, "leave:me");
    const char *death = strstr(story.transcript.data, "dead:me/1");
    const char *gone = strstr(story.transcript.data, "gone me");
    assert_non_null(intent);
    assert_non_null(death);
    assert_non_null(gone);
    assert_true(intent < death);
    assert_true(death < gone);
    story_deinit(&story);
}

static void test_a_leave_intent_makes_a_dead_member_count_as_left(void **state)
{
    const struct message leave = {.node = SLICE_LITERAL("a"), .ltime = 9};
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&story, "b", 3, 1, "dc1", "id-b");
    forget(&story);
    hear(&story, MESSAGE_LEAVE, &leave);
    assert_int_equal(member(&story, "a")->status, GOSSIP_LEAVING);
    expect(&story, "updated a\n");
    hear_of(&story, MESSAGE_DEAD, "a", 1, "a");
    hear_of(&story, MESSAGE_DEAD, "b", 1, "b");
    expect(&story, "left a\nfailed b\n");
    assert_true(gossip_force_leave(story.core, story.now_us, SLICE_LITERAL("b"), true));
    expect(&story, "left b\n");
    elapse(&story, 1);
    expect(&story, "reaped b\n");
    assert_null(member(&story, "b"));
    story_deinit(&story);
}

static void test_a_member_refutes_a_false_leave_intent(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear(&story, MESSAGE_LEAVE, &(struct message){.node = SLICE_LITERAL("me"), .ltime = 9});
    assert_int_equal(member(&story, "me")->status, GOSSIP_ALIVE);
    hear_ping(&story, "a", 2);
    expect(&story, "joined a\n>2 ack alive:me/1 alive:a/1 join:me\n");
    /* The member has refuted the false claim that it is leaving by broadcasting a join intent. Now
     * deliver a second leave intent with the same Lamport time as that join. Other members keep
     * whichever of the two they receive first, so the member must broadcast another join with a
     * later time. */
    const uint64_t denied = story.core->self->ltime;
    hear(&story, MESSAGE_LEAVE, &(struct message){.node = SLICE_LITERAL("me"), .ltime = denied});
    assert_true(story.core->self->ltime > denied);
    story_deinit(&story);
}

static void test_a_user_event_is_delivered_once(void **state)
{
    const struct message event = {
        .ltime = 3, .name = SLICE_LITERAL("deploy"), .payload = SLICE_LITERAL("now")};
    struct story story;

    (void)state;
    story_init(&story);
    hear(&story, MESSAGE_EVENT, &event);
    hear(&story, MESSAGE_EVENT, &event);
    expect(&story, "user-event deploy\n");
    assert_true(
        gossip_fire(story.core, story.now_us, SLICE_LITERAL("deploy"), SLICE_LITERAL("now")));
    expect(&story, "user-event deploy\n");
    assert_int_equal(story.core->event_clock, 5);
    story_deinit(&story);
}

/* Duplicate user events are detected with a list of the last RECENT_MAX events. When an event drops
 * out of that list, all events that are at least as old must count as seen, so that none is
 * delivered twice. */
static void test_no_event_is_redelivered_after_hundreds_of_others(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    for (uint64_t ltime = 1; ltime <= RECENT_MAX + 1; ltime++) {
        hear(&story, MESSAGE_EVENT, &(struct message){.ltime = ltime, .name = SLICE_LITERAL("e")});
    }
    forget(&story);
    for (uint64_t ltime = 1; ltime <= RECENT_MAX + 1; ltime++) {
        hear(&story, MESSAGE_EVENT, &(struct message){.ltime = ltime, .name = SLICE_LITERAL("e")});
    }
    expect(&story, "");
    story_deinit(&story);
}

static void test_the_name_query_gets_a_response(void **state)
{
    const struct gossip_address requester = address(9);
    struct message query = {.ltime = 1,
                            .id = 1,
                            .addr = gossip_address_ip(&requester),
                            .port = 8301,
                            .name = SLICE_LITERAL("_serf_conflict"),
                            .payload = SLICE_LITERAL("a")};
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    forget(&story);
    hear(&story, MESSAGE_QUERY, &query);
    expect(&story, ">9 response\n");
    query.id = 2;
    /* A member does not respond to a name-conflict query about its own name. */
    query.payload = SLICE_LITERAL("me");
    hear(&story, MESSAGE_QUERY, &query);
    expect(&story, "");
    story_deinit(&story);
}

static void hear_key_query(struct story *story, const char *name, uint64_t ltime)
{
    struct buffer request = {0};

    message_write(&request, MESSAGE_KEY_REQUEST,
                  &(struct message){.key = SLICE_LITERAL("0123456789abcdef")});
    story->core->encrypted = true;
    gossip_hear_query(story->core, &(struct message){.ltime = ltime,
                                                     .name = slice_from_text(name),
                                                     .payload = buffer_slice(&request)});
    buffer_deinit(&request);
}

/* A restarted member has forgotten the queries that the others are still passing on. */
static void test_an_old_query_does_not_bring_a_removed_key_back(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    gossip_set_keyring(story.core, &(struct gossip_keyring){1, {{.size = 16}}});
    hear_key_query(&story, "_serf_remove-key", 2);
    hear_key_query(&story, "_serf_install-key", 1);
    assert_int_equal(gossip_keyring(story.core)->count, 1);
    hear_key_query(&story, "_serf_install-key", 3);
    assert_int_equal(gossip_keyring(story.core)->count, 2);
    story_deinit(&story);
}

/* A keyring query goes to hundreds of members over UDP, which may lose responses. If the query has
 * a relay factor, each member therefore also sends its response through other members. The querying
 * member must count the duplicates only once. */
static void test_a_relayed_response_counts_once(void **state)
{
    const struct gossip_address requester = address(9);
    const struct message query = {.ltime = 1,
                                  .id = 1,
                                  .addr = gossip_address_ip(&requester),
                                  .port = 8301,
                                  .source_node = SLICE_LITERAL("asker"),
                                  .relay_factor = 1,
                                  .name = SLICE_LITERAL("_serf_list-keys")};
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    forget(&story);
    hear(&story, MESSAGE_QUERY, &query);
    expect(&story, ">9 response\n>2 relay\n");

    const uint64_t ltime = gossip_query(story.core, story.now_us, query.name, SLICE_EMPTY, 100, 0);
    struct message response = {
        .ltime = ltime, .id = story.query_id, .from = SLICE_LITERAL("a"), .payload = SLICE_EMPTY};
    forget(&story);
    hear(&story, MESSAGE_RESPONSE, &response);
    hear(&story, MESSAGE_RESPONSE, &response);
    expect(&story, "response a\n");
    response.from = SLICE_LITERAL("stranger");
    hear(&story, MESSAGE_RESPONSE, &response);
    expect(&story, "");

    /* While two queries are in progress, a member's response counts once for each query. */
    const uint64_t next = gossip_query(story.core, story.now_us, query.name, SLICE_EMPTY, 100, 0);
    forget(&story);
    response.from = SLICE_LITERAL("me");
    response.ltime = next;
    const uint32_t first_id = response.id;
    response.id = story.query_id;
    hear(&story, MESSAGE_RESPONSE, &response);
    response.ltime = ltime;
    response.id = first_id;
    hear(&story, MESSAGE_RESPONSE, &response);
    hear(&story, MESSAGE_RESPONSE, &response);
    expect(&story, "response me\nresponse me\n");
    story_deinit(&story);
}

static void test_a_push_pull_that_overtakes_a_leave_is_not_a_failure(void **state)
{
    const struct message leave = {.node = SLICE_LITERAL("a"), .ltime = 9};
    const struct gossip_address from = address(9);
    struct story story, other;
    struct buffer request = {0}, response = {0};

    (void)state;
    story_init(&story);
    story_init(&other);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&other, "a", 2, 1, "dc1", "id-a");
    hear(&other, MESSAGE_LEAVE, &leave);
    gossip_leave(other.core, other.now_us);
    /* The two test instances, `story` and `other`, are both named "me". Make `story` leave as well,
     * so that it does not refute what `other` says about "me". */
    gossip_leave(story.core, story.now_us);
    gossip_join(other.core, &request);
    gossip_serve(story.core, story.now_us, &from, buffer_slice(&request), &response);
    hear(&story, MESSAGE_LEAVE, &leave);
    hear_of(&story, MESSAGE_DEAD, "a", 1, "a");
    assert_int_equal(member(&story, "a")->status, GOSSIP_LEFT);
    /* The push/pull has not made `story` adopt the Lamport time of the leave intent that `other`
     * issued for "me". */
    assert_true(story.core->self->ltime < other.core->self->ltime);
    buffer_deinit(&request);
    buffer_deinit(&response);
    story_deinit(&story);
    story_deinit(&other);
}

static void test_a_leaving_member_ignores_intents_about_itself(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    gossip_leave(story.core, story.now_us);
    forget(&story);
    hear(&story, MESSAGE_LEAVE, &(struct message){.node = SLICE_LITERAL("me"), .ltime = 9});
    assert_int_equal(story.core->self->shown.status, GOSSIP_ALIVE);
    story_deinit(&story);
}

static void test_coordinates_converge_to_the_distance(void **state)
{
    struct story story;
    struct gossip_coordinate other;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    gossip_coordinate_init(&other);
    struct gossip_peer *a = gossip_member_find(story.core, SLICE_LITERAL("a"));
    for (int i = 0; i < 200; i++) {
        gossip_coordinate_learn(story.core, a, &other, 10 * MS);
    }
    const struct gossip_coordinate *own = gossip_coordinate(story.core);
    double square = 0;
    for (size_t i = 0; i < GOSSIP_DIMENSIONS; i++) {
        square += own->vector[i] * own->vector[i];
    }
    const double estimate = sqrt(square) + own->height + other.height + own->adjustment;
    assert_true(estimate > 0.009 && estimate < 0.011);
    assert_true(own->error < 0.2);
    story_deinit(&story);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_leave_intent_is_sent_before_the_dead_message),
        cmocka_unit_test(test_a_leave_intent_makes_a_dead_member_count_as_left),
        cmocka_unit_test(test_a_member_refutes_a_false_leave_intent),
        cmocka_unit_test(test_a_user_event_is_delivered_once),
        cmocka_unit_test(test_no_event_is_redelivered_after_hundreds_of_others),
        cmocka_unit_test(test_the_name_query_gets_a_response),
        cmocka_unit_test(test_an_old_query_does_not_bring_a_removed_key_back),
        cmocka_unit_test(test_a_relayed_response_counts_once),
        cmocka_unit_test(test_a_push_pull_that_overtakes_a_leave_is_not_a_failure),
        cmocka_unit_test(test_a_leaving_member_ignores_intents_about_itself),
        cmocka_unit_test(test_coordinates_converge_to_the_distance),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
