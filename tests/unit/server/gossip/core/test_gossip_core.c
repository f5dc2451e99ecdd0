/* Tests how the gossip state machine admits members and detects failures. Each case covers a rule
 * of memberlist, or a deliberate improvement on those rules. */

#include "tests/unit/support/gossip_fixture.h"

static void test_the_higher_incarnation_wins(void **state)
{
    static const struct {
        const char *name;
        enum message_type type;
        uint32_t incarnation;
        enum state before, after;
    } cases[] = {
        {"suspicion beats life", MESSAGE_SUSPECT, 5, STATE_ALIVE, STATE_SUSPECT},
        {"death beats life", MESSAGE_DEAD, 5, STATE_ALIVE, STATE_DEAD},
        {"death beats suspicion", MESSAGE_DEAD, 5, STATE_SUSPECT, STATE_DEAD},
        {"an old suspicion is nothing", MESSAGE_SUSPECT, 4, STATE_ALIVE, STATE_ALIVE},
        {"an old death is nothing", MESSAGE_DEAD, 4, STATE_ALIVE, STATE_ALIVE},
        {"life does not beat suspicion", MESSAGE_ALIVE, 5, STATE_SUSPECT, STATE_SUSPECT},
        {"life does not beat death", MESSAGE_ALIVE, 5, STATE_DEAD, STATE_DEAD},
        {"a new life beats suspicion", MESSAGE_ALIVE, 6, STATE_SUSPECT, STATE_ALIVE},
        {"a new life beats death", MESSAGE_ALIVE, 6, STATE_DEAD, STATE_ALIVE},
        {"the dead are not suspected", MESSAGE_SUSPECT, 6, STATE_DEAD, STATE_DEAD},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct story story;

        story_init(&story);
        hear_alive(&story, "a", 2, 5, "dc1", "id-a");
        if (cases[i].before != STATE_ALIVE) {
            hear_of(&story, cases[i].before == STATE_DEAD ? MESSAGE_DEAD : MESSAGE_SUSPECT, "a", 5,
                    "b");
        }
        if (cases[i].type == MESSAGE_ALIVE) {
            hear_alive(&story, "a", 2, cases[i].incarnation, "dc1", "id-a");
        } else {
            hear_of(&story, cases[i].type, "a", cases[i].incarnation, "b");
        }
        const enum state after = gossip_member_find(story.core, SLICE_LITERAL("a"))->state;
        if (after != cases[i].after) {
            fail_msg("%s: state %d", cases[i].name, after);
        }
        story_deinit(&story);
    }
}

static void test_a_member_refutes_claims_about_itself(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_of(&story, MESSAGE_DEAD, "me", 7, "a");
    assert_int_equal(member(&story, "me")->incarnation, 8);
    hear_ping(&story, "a", 2);
    expect(&story, "joined a\n>2 ack alive:a/1 alive:me/8\n");
    story_deinit(&story);
}

/* Broadcasts must not be sent to dead members, because each broadcast is sent only a limited number
 * of times. Regression test: after many members had died, every copy was piggybacked on a probe of
 * a dead member, so new members took half a minute to learn of each other. */
static void test_broadcasts_are_not_sent_to_dead_members(void **state)
{
    struct story story;
    unsigned broadcasts = 0;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&story, "b", 3, 1, "dc1", "id-b");
    hear_of(&story, MESSAGE_DEAD, "b", 1, "a");
    elapse(&story, 3000);
    forget(&story);
    hear_alive(&story, "c", 4, 1, "dc1", "id-c");
    elapse(&story, 3000);
    buffer_append_char(&story.transcript, '\0');
    for (char *line = strtok(story.transcript.data, "\n"); line != NULL;
         line = strtok(NULL, "\n")) {
        const bool has_broadcast = strstr(line, "alive:c") != NULL;

        assert_false(has_broadcast && strncmp(line, ">3 ", 3) == 0);
        broadcasts += has_broadcast && strncmp(line, ">2 ", 3) == 0;
    }
    assert_true(broadcasts > 0);
    story_deinit(&story);
}

/* A member that is considered dead sends a ping. The ack tells that member that it is considered
 * down, so that it can refute this at once. In Consul 1.8.7 the member finds out only at its next
 * push/pull. */
static void test_a_ping_from_a_dead_member_is_acked_with_its_status(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 3, "dc1", "id-a");
    hear_of(&story, MESSAGE_DEAD, "a", 3, "b");
    elapse(&story, 3000);
    forget(&story);
    hear(&story, MESSAGE_PING,
         &(struct message){
             .node = SLICE_LITERAL("me"), .seq_no = 1, .source_node = SLICE_LITERAL("a")});
    expect(&story, ">99 ack suspect:a/3\n");
    story_deinit(&story);
}

/* Without encryption anyone can send a packet, so a single packet must not do lasting harm. */
static void test_one_forged_packet_does_no_lasting_harm(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    /* A message that raises an incarnation number almost to the maximum is ignored. A member
     * refutes a report of its death with a higher number, so at the maximum it could never refute
     * one again. Similar jumps of Lamport clocks are ignored too. */
    hear_of(&story, MESSAGE_DEAD, "me", UINT32_MAX - 1, "a");
    assert_int_equal(member(&story, "me")->incarnation, 1);
    hear_of(&story, MESSAGE_DEAD, "me", INT32_MAX, "a");
    hear_of(&story, MESSAGE_DEAD, "me", (uint32_t)INT32_MAX + 1, "a");
    assert_int_equal(member(&story, "me")->incarnation, (uint32_t)INT32_MAX + 2);
    hear_alive(&story, "a", 2, UINT32_MAX - 1, "dc1", "id-a");
    assert_int_equal(member(&story, "a")->incarnation, 1);
    assert_true(gossip_fire(story.core, story.now_us, SLICE_LITERAL("one"), SLICE_EMPTY));
    hear(&story, MESSAGE_EVENT,
         &(struct message){.name = SLICE_LITERAL("x"), .ltime = UINT64_MAX / 2});
    assert_int_equal(story.core->event_clock, 2);
    /* A name with a newline is rejected, because it could forge log lines. */
    hear_alive(&story, "b\nc", 3, 1, "dc1", "id-b");
    assert_int_equal(gossip_count(story.core), 2);
    /* A ping that claims to be from "a" but has another address gets a bare ack without piggybacked
     * broadcasts. The address may be spoofed, so the reply must be no larger than the request. */
    forget(&story);
    hear_ping(&story, "a", 9);
    expect(&story, ">9 ack\n");
    story_deinit(&story);
}

static void test_new_members_are_admitted_at_a_bounded_rate(void **state)
{
    struct story story;
    char name[16];

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    for (int i = 0; i < 5000; i++) {
        (void)snprintf(name, sizeof(name), "m%d", i);
        hear_alive(&story, name, 3, 1, "dc1", name);
    }
    assert_int_equal(gossip_count(story.core), 4097);
    story.now_us += 61 * (uint64_t)SECOND;
    hear_alive(&story, name, 3, 1, "dc1", name);
    assert_int_equal(gossip_count(story.core), 4098);
    story_deinit(&story);
}

/* A member that is refused admission, here because it is in another datacenter, causes at most one
 * "refused" event a minute, however many packets it sends. */
static void test_a_refused_member_is_reported_once(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    for (int i = 0; i < 3; i++) {
        hear_alive(&story, "a", 2, 1, "dc2", "id-a");
        hear_alive(&story, "b", 3, 1, "dc2", "id-b");
    }
    expect(&story, "refused a\nrefused b\n");
    story.now_us += 61 * (uint64_t)SECOND;
    hear_alive(&story, "a", 2, 1, "dc2", "id-a");
    expect(&story, "refused a\n");
    story_deinit(&story);
}

static void test_a_foreign_member_is_refused(void **state)
{
    static const struct {
        const char *name, *node, *dc, *id;
        uint8_t last;
        const char *transcript;
    } cases[] = {
        {"another datacenter", "b", "dc2", "id-b", 3, "refused b\n"},
        {"a copy of our data folder", "b", "dc1", "id-me", 3, "refused b\n"},
        {"a name that is taken", "a", "dc1", "id-b", 3, "refused a\n"},
        {"the same node under a new address", "a", "dc1", "id-a", 3, "updated a\n"},
        {"a new one", "b", "dc1", "id-b", 3, "joined b\n"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct story story;

        print_message("%s\n", cases[i].name);
        story_init(&story);
        hear_alive(&story, "a", 2, 1, "dc1", "id-a");
        expect(&story, "joined a\n");
        hear_alive(&story, cases[i].node, cases[i].last, 2, cases[i].dc, cases[i].id);
        expect(&story, cases[i].transcript);
        story_deinit(&story);
    }
}

static void test_a_silent_member_is_suspected_then_dead(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    forget(&story);
    const struct gossip_peer *a = gossip_member_find(story.core, SLICE_LITERAL("a"));
    for (int i = 0; i < 200 && a->state == STATE_ALIVE; i++) {
        elapse(&story, 10);
    }
    /* Member "a" never responds, so its first probe has failed within 2 s. */
    assert_int_equal(a->state, STATE_SUSPECT);
    elapse(&story, 3980);
    assert_int_equal(member(&story, "a")->status, GOSSIP_ALIVE);
    elapse(&story, 20);
    assert_int_equal(member(&story, "a")->status, GOSSIP_FAILED);
    story_deinit(&story);
}

/* A process that has been stalled must not declare other members dead, because their messages may
 * still be waiting in its socket. After a 40 s stall, Consul 1.8.7 considered a healthy member dead
 * until the agent had read the packets that arrived during the stall. */
static void test_a_stalled_member_declares_no_others_dead(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&story, "b", 3, 1, "dc1", "id-b");
    hear_of(&story, MESSAGE_SUSPECT, "a", 1, "b");
    elapse(&story, 200);
    story.now_us += 60 * (uint64_t)SECOND;
    gossip_tick(story.core, story.now_us);
    assert_int_equal(member(&story, "a")->status, GOSSIP_ALIVE);
    assert_int_equal(gossip_member_find(story.core, SLICE_LITERAL("b"))->state, STATE_ALIVE);
    /* Deliver the refutation that "a" sent during the stall. */
    hear_alive(&story, "a", 2, 2, "dc1", "id-a");
    assert_int_equal(gossip_member_find(story.core, SLICE_LITERAL("a"))->state, STATE_ALIVE);
    hear_of(&story, MESSAGE_SUSPECT, "b", 1, "a");
    elapse(&story, 4100);
    assert_int_equal(member(&story, "b")->status, GOSSIP_FAILED);
    story_deinit(&story);
}

/* A member that responds only to TCP pings must stay alive, because a firewall or a full queue may
 * drop UDP packets while TCP still works. */
static void test_a_member_that_responds_over_tcp_stays_alive(void **state)
{
    struct story story;
    struct message ping;
    struct errmsg err;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    for (int i = 0; i < 100; i++) {
        buffer_clear(&story.called);
        elapse(&story, 100);
        if (story.called.size > 0 && story.called.data[0] == MESSAGE_PING) {
            struct reader reader = reader_from(buffer_slice(&story.called));
            struct buffer ack = {0};

            (void)reader_u8(&reader);
            assert_true(message_read(&reader, &ping));
            message_write(&ack, MESSAGE_ACK, &(struct message){.seq_no = ping.seq_no});
            assert_true(
                gossip_receive_response(story.core, story.now_us, buffer_slice(&ack), &err));
            buffer_deinit(&ack);
        }
    }
    assert_int_equal(gossip_member_find(story.core, SLICE_LITERAL("a"))->state, STATE_ALIVE);
    story_deinit(&story);
}

/* One member with a bad link can convince all others that a node is dead, so a server (which sets
 * the `observe` option) pings suspected members itself. It marks a member as `silent` after 2.5 s
 * without an ack, which is before the shortest suspicion timeout expires. The first ack from that
 * member clears the mark. */
static void test_an_observer_pings_suspected_members(void **state)
{
    struct story story;

    (void)state;
    story_init_as(&story, true);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&story, "b", 3, 1, "dc1", "id-b");
    elapse(&story, 100);
    forget(&story);
    hear_of(&story, MESSAGE_SUSPECT, "a", 1, "b");
    elapse(&story, 0);
    /* Only the start of the packet is compared, because piggybacked broadcasts may follow. */
    static const char pinged[] = ">2 suspect:a/1 ping:a";
    assert_memory_equal(story.transcript.data, pinged, sizeof(pinged) - 1);
    const struct message ack = {.seq_no = story.ping_number};
    elapse(&story, 2499);
    assert_false(member(&story, "a")->silent);
    elapse(&story, 1);
    assert_true(member(&story, "a")->silent);
    assert_int_equal(member(&story, "a")->status, GOSSIP_ALIVE);
    hear_of(&story, MESSAGE_DEAD, "a", 1, "b");
    assert_true(member(&story, "a")->silent);
    forget(&story);
    hear(&story, MESSAGE_ACK, &ack);
    expect(&story, "observed a\n");
    assert_false(member(&story, "a")->silent);
    /* The ack has cleared `silent`, but the gossip status stays "failed", because other members may
     * still be unable to reach "a". */
    assert_int_equal(member(&story, "a")->status, GOSSIP_FAILED);
    elapse(&story, 3000);
    assert_true(member(&story, "a")->silent);
    assert_true(gossip_force_leave(story.core, story.now_us, SLICE_LITERAL("a"), false));
    assert_int_equal(member(&story, "a")->status, GOSSIP_LEFT);
    assert_true(member(&story, "a")->silent);
    hear_alive(&story, "a", 2, 2, "dc1", "id-a");
    assert_false(member(&story, "a")->silent);
    story_deinit(&story);
}

/* Checks how long a member stays suspected before it is declared dead. As in memberlist's Lifeguard
 * extension, this timeout grows with the number of members and shrinks as more of them confirm the
 * suspicion. */
static void test_confirmed_suspicions_are_shorter(void **state)
{
    static const struct {
        const char *name;
        unsigned members, reporters;
        uint64_t ms;
    } cases[] = {
        {"3 members wait for nobody", 3, 1, 4000},  {"5 members, nobody confirms", 5, 1, 24000},
        {"5 members, one confirms", 5, 2, 11381},   {"5 members, two confirm", 5, 3, 4000},
        {"100 members, two confirm", 100, 3, 8000}, {"100 members, nobody confirms", 100, 1, 48000},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct story story;

        story_init(&story);
        for (unsigned k = 1; k < cases[i].members; k++) {
            char name[16];
            (void)snprintf(name, sizeof(name), "m%u", k);
            hear_alive(&story, name, (uint8_t)(k + 1), 1, "dc1", name);
        }
        for (unsigned k = 0; k < cases[i].reporters; k++) {
            char name[16];
            (void)snprintf(name, sizeof(name), "m%u", 2 + k);
            hear_of(&story, MESSAGE_SUSPECT, "m1", 1, name);
            /* A second report from the same member does not count as a confirmation. */
            hear_of(&story, MESSAGE_SUSPECT, "m1", 1, name);
        }
        const struct suspicion *suspicion =
            &gossip_member_find(story.core, SLICE_LITERAL("m1"))->suspicion;
        const uint64_t ms = (suspicion->due_us - suspicion->start_us) / MS;
        if (ms != cases[i].ms) {
            fail_msg("%s: %llu ms", cases[i].name, (unsigned long long)ms);
        }
        story_deinit(&story);
    }
}

/* A member that is cut off from the network marks all others as dead, and must not spread that
 * false view when it reconnects. It sends only pings until the first ack shows that it is connected
 * again. */
static void test_an_isolated_member_does_not_spread_its_view(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&story, "b", 3, 1, "dc1", "id-b");
    elapse(&story, 60000);
    assert_int_equal(member(&story, "a")->status, GOSSIP_FAILED);
    assert_int_equal(member(&story, "b")->status, GOSSIP_FAILED);
    forget(&story);
    elapse(&story, 250);
    buffer_append_char(&story.transcript, '\0');
    assert_non_null(strstr(story.transcript.data, " ping:"));
    assert_null(strstr(story.transcript.data, "suspect"));
    assert_null(strstr(story.transcript.data, "dead"));
    buffer_clear(&story.called);
    hear(&story, MESSAGE_ACK, &(struct message){.seq_no = story.ping_number});
    assert_int_equal(gossip_alive(story.core), 2);
    elapse(&story, 5);
    /* Now that it is connected again, the member starts a push/pull to learn the true state of the
     * others. */
    assert_int_equal(story.called.data[0], MESSAGE_PUSH_PULL);
    story_deinit(&story);
}

/* Two members disagree on whether "a" is dead. After a push/pull, neither adopts the other's view.
 * The member that considered "a" alive now only suspects it, and the other member probes "a". */
static void test_a_push_pull_marks_no_member_dead(void **state)
{
    struct story story;
    struct story other;
    struct buffer request = {0};
    struct buffer response = {0};
    struct errmsg err;
    const struct gossip_address from = address(9);

    (void)state;
    story_init(&story);
    story_init(&other);
    hear_alive(&story, "a", 2, 1, "dc1", "id-a");
    hear_alive(&other, "a", 2, 1, "dc1", "id-a");
    hear_of(&other, MESSAGE_DEAD, "a", 1, "b");
    forget(&story);
    gossip_join(other.core, &request);
    struct gossip_scan scan = {0};
    assert_true(gossip_scan_stream(&scan, buffer_slice(&request)));
    gossip_serve(story.core, story.now_us, &from, buffer_slice(&request), &response);
    expect(&story, "");
    assert_int_equal(gossip_member_find(story.core, SLICE_LITERAL("a"))->state, STATE_SUSPECT);
    forget(&other);
    assert_true(gossip_receive_response(other.core, other.now_us, buffer_slice(&response), &err));
    expect(&other, ">2 suspect:a/1 ping:a\n");
    assert_int_equal(member(&other, "a")->status, GOSSIP_FAILED);
    buffer_deinit(&request);
    buffer_deinit(&response);
    story_deinit(&story);
    story_deinit(&other);
}

#define OWN_CLUSTER "01000000-0000-0000-0000-000000000000"
#define OTHER_CLUSTER "02000000-0000-0000-0000-000000000000"

static void set_cluster(struct story *story, uint8_t number)
{
    (void)gossip_set_cluster(story->core, &(struct uuid){.bytes = {number}});
}

/* Delivers an alive message for a member that has the tag `key` with the value `cluster`. */
static void hear_tagged(struct story *story, const char *name, uint8_t last, const char *key,
                        const char *cluster)
{
    const struct gossip_tag tags[] = {{SLICE_LITERAL("dc"), SLICE_LITERAL("dc1")},
                                      {slice_from_text(key), slice_from_text(cluster)}};
    struct gossip *core = gossip_new(&(struct gossip_options){.name = slice_from_text(name),
                                                              .address = address(last),
                                                              .tags = tags,
                                                              .tag_count = 2,
                                                              .timing = GOSSIP_TIMING_LAN},
                                     START_US);
    const struct message alive = gossip_message_about(core->self);

    hear(story, MESSAGE_ALIVE, &alive);
    gossip_free(core);
}

static void deliver(void *context, const struct gossip_address *to, struct slice packet)
{
    struct story *story = context;

    gossip_receive(story->core, story->now_us, to, packet);
}

static void ignore_call(void *context, const struct gossip_address *to, struct slice request)
{
    (void)context;
    (void)to;
    (void)request;
}

static void ignore_event(void *context, const struct gossip_event *event)
{
    (void)context;
    (void)event;
}

/* A host of another cluster has taken over the address of a member, and gets its datagrams. */
static void test_the_datagrams_of_another_cluster_are_ignored(void **state)
{
    (void)state;
    for (uint8_t cluster = 0; cluster <= 2; cluster++) {
        struct story story;
        struct story sender;

        story_init(&story);
        story_init(&sender);
        set_cluster(&story, 1);
        set_cluster(&sender, cluster);
        sender.core->callbacks = (struct gossip_callbacks){
            .context = &story, .send = deliver, .call = ignore_call, .notify = ignore_event};
        hear_alive(&sender, "a", 2, 1, "dc1", "id-a");
        assert_true(gossip_fire(sender.core, sender.now_us, SLICE_LITERAL("deploy"), SLICE_EMPTY));
        elapse(&sender, 3000);
        assert_true(gossip_counters(story.core)->received > 3);
        assert_int_equal(gossip_count(story.core), cluster == 2 ? 1 : 2);
        assert_int_equal(story.core->events.total, cluster == 2 ? 0 : 1);
        story_deinit(&story);
        story_deinit(&sender);
    }
}

/* Returns whether `story` accepts a join of `sender`. */
static bool accepts_join(struct story *story, struct story *sender)
{
    const struct gossip_address from = address(9);
    struct buffer request = {0};
    struct buffer response = {0};

    gossip_join(sender->core, &request);
    gossip_serve(story->core, story->now_us, &from, buffer_slice(&request), &response);
    const bool accepted = response.data[0] == MESSAGE_PUSH_PULL;

    buffer_deinit(&request);
    buffer_deinit(&response);
    return accepted;
}

static void test_a_member_without_a_label_is_judged_by_its_servers(void **state)
{
    struct story story;
    struct story sender;

    (void)state;
    story_init(&story);
    story_init(&sender);
    set_cluster(&story, 1);
    hear_tagged(&sender, "their-agent", 2, GOSSIP_TAG_MEMBER_OF, OTHER_CLUSTER);
    gossip_set_closed(story.core, true);
    assert_false(accepts_join(&story, &sender));
    gossip_set_closed(story.core, false);
    assert_true(accepts_join(&story, &sender));
    assert_null(gossip_find(story.core, SLICE_LITERAL("their-agent")));
    hear_tagged(&sender, "their-server", 3, GOSSIP_TAG_CLUSTER, OTHER_CLUSTER);
    assert_false(accepts_join(&story, &sender));
    hear_tagged(&sender, "our-server", 4, GOSSIP_TAG_CLUSTER, OWN_CLUSTER);
    assert_true(accepts_join(&story, &sender));
    set_cluster(&sender, 2);
    assert_false(accepts_join(&story, &sender));
    story_deinit(&story);
    story_deinit(&sender);
}

static void hear_many(struct story *story, int first, int end)
{
    for (int i = first; i < end; i++) {
        char name[24];

        (void)snprintf(name, sizeof(name), "agent-%d", i);
        hear_alive(story, name, (uint8_t)(10 + i), 1, "dc1", name);
    }
}

/* Returns the number of members in the response to a peek. */
static uint32_t peek_at(struct story *story, bool brief)
{
    const struct gossip_address from = address(99);
    struct buffer request = {0}, response = {0};
    struct message head;

    gossip_peek(story->core, brief, SLICE_EMPTY, &request);
    gossip_serve(story->core, story->now_us, &from, buffer_slice(&request), &response);
    struct reader reader = reader_from(slice_from(response.data + 1, response.size - 1));

    assert_true(message_read(&reader, &head));
    assert_int_equal(head.brief, head.nodes < gossip_count(story->core));
    buffer_deinit(&request);
    buffer_deinit(&response);
    return head.nodes;
}

static void test_a_brief_peek_at_a_large_pool_lists_only_servers(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_tagged(&story, "proconsul", 2, GOSSIP_TAG_CLUSTER, OWN_CLUSTER);
    hear_tagged(&story, "consul", 3, "role", "consul");
    hear_many(&story, 0, 10);
    assert_int_equal(peek_at(&story, true), 13);
    hear_many(&story, 10, 100);
    assert_int_equal(peek_at(&story, true), 3);
    assert_int_equal(peek_at(&story, false), 103);
    story_deinit(&story);
}

/* When all agents restart, broadcasts reach an agent before the response to its join does. It used
 * to broadcast every member of that response. */
static void test_a_joining_member_does_not_broadcast_a_large_pool(void **state)
{
    const struct gossip_address from = address(99);
    struct buffer request = {0}, response = {0};
    struct story pool, joiner;
    struct errmsg err;

    (void)state;
    story_init(&pool);
    story_init(&joiner);
    hear_many(&pool, 0, 100);
    gossip_join(joiner.core, &request);
    hear_many(&joiner, 0, 2);
    gossip_serve(pool.core, pool.now_us, &from, buffer_slice(&request), &response);
    assert_true(gossip_receive_response(joiner.core, joiner.now_us, buffer_slice(&response), &err));
    assert_int_equal(gossip_alive(joiner.core), 101);
    assert_in_range(joiner.core->queue_count, 1, 4);
    buffer_deinit(&request);
    buffer_deinit(&response);
    story_deinit(&pool);
    story_deinit(&joiner);
}

static void test_a_member_that_changes_its_cluster_forgets_everything(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "plain", 2, 1, "dc1", "id-a");
    hear_tagged(&story, "theirs", 3, GOSSIP_TAG_MEMBER_OF, OTHER_CLUSTER);
    assert_true(gossip_fire(story.core, story.now_us, SLICE_LITERAL("deploy"), SLICE_EMPTY));
    forget(&story);
    set_cluster(&story, 1);
    expect(&story, "reaped theirs\n");
    set_cluster(&story, 2);
    expect(&story, "reaped plain\n");
    assert_int_equal(gossip_alive(story.core), 1);
    assert_int_equal(story.core->queue_count + story.core->events.total, 0);
    story_deinit(&story);
}

/* Regression test: the agents of a lost cluster gave a rebuilt server the record of another one's
 * predecessor. The two servers then refused each other until the next push/pull. */
static void a_live_member_whose_id_changes_is_asked_to_confirm(void **state)
{
    struct story story;

    (void)state;
    story_init(&story);
    hear_alive(&story, "a", 2, 1, "dc1", "id-new");
    forget(&story);
    hear_alive(&story, "a", 2, 5, "dc1", "id-old");
    expect(&story, ">2 suspect:a/5 ping:a\nupdated a\n");
    hear_alive(&story, "a", 2, 6, "dc1", "id-old");
    expect(&story, "");
    story_deinit(&story);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_higher_incarnation_wins),
        cmocka_unit_test(test_a_member_refutes_claims_about_itself),
        cmocka_unit_test(test_broadcasts_are_not_sent_to_dead_members),
        cmocka_unit_test(test_a_ping_from_a_dead_member_is_acked_with_its_status),
        cmocka_unit_test(test_one_forged_packet_does_no_lasting_harm),
        cmocka_unit_test(test_new_members_are_admitted_at_a_bounded_rate),
        cmocka_unit_test(test_a_refused_member_is_reported_once),
        cmocka_unit_test(test_a_foreign_member_is_refused),
        cmocka_unit_test(test_a_silent_member_is_suspected_then_dead),
        cmocka_unit_test(test_a_stalled_member_declares_no_others_dead),
        cmocka_unit_test(test_a_member_that_responds_over_tcp_stays_alive),
        cmocka_unit_test(test_an_observer_pings_suspected_members),
        cmocka_unit_test(test_confirmed_suspicions_are_shorter),
        cmocka_unit_test(test_an_isolated_member_does_not_spread_its_view),
        cmocka_unit_test(test_a_push_pull_marks_no_member_dead),
        cmocka_unit_test(test_the_datagrams_of_another_cluster_are_ignored),
        cmocka_unit_test(test_a_member_without_a_label_is_judged_by_its_servers),
        cmocka_unit_test(test_a_brief_peek_at_a_large_pool_lists_only_servers),
        cmocka_unit_test(test_a_joining_member_does_not_broadcast_a_large_pool),
        cmocka_unit_test(test_a_member_that_changes_its_cluster_forgets_everything),
        cmocka_unit_test(a_live_member_whose_id_changes_is_asked_to_confirm),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
