/* Tests user events: that their encoding matches Consul's, which agents they are delivered to, and
 * how many are retained. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdio.h>
#include <string.h>

#include "server/gossip/events.h"
#include "tests/unit/support/unit.h"

/* An event recorded from a Consul agent (tests/conformance/gossip/vectors/07-user-event.json). */
static const unsigned char recorded[] = "\x87\xa2ID\xd9\x24"
                                        "c1b5610a-7930-4df2-9530-b40b80f965f5\xa1n\xa6"
                                        "deploy\xa2nf\xa4"
                                        "c3.*\xa1p\xc4\x0bhello there\xa2sf\xa3web\xa2tf\xa4"
                                        "blue\xa1v\x01";
static const struct slice recorded_name = SLICE_LITERAL("consul:event:deploy");

static struct slice recorded_payload(void)
{
    return slice_from((const char *)recorded, sizeof(recorded) - 1);
}

struct agent {
    struct events *events;
    const char *name;
    unsigned reported;
};

static bool agent_is_meant(void *context, const struct event *event)
{
    const struct agent *agent = context;

    return event->node_filter.size == 0 ||
           slice_equal(event->node_filter, slice_from_text(agent->name));
}

static void agent_on_event(void *context)
{
    struct agent *agent = context;

    agent->reported++;
}

static void agent_open(struct agent *agent, const char *name)
{
    const struct events_handlers handlers = {
        .context = agent, .is_meant = agent_is_meant, .on_event = agent_on_event};

    *agent = (struct agent){.name = name, .events = events_new(&handlers)};
    assert_non_null(agent->events);
}

static void receive(struct agent *agent, const struct event *event, uint64_t ltime)
{
    struct buffer name = {0};
    struct buffer payload = {0};

    events_encode(&name, &payload, event);
    events_receive(agent->events, buffer_slice(&name), buffer_slice(&payload), ltime);
    buffer_deinit(&name);
    buffer_deinit(&payload);
}

static void an_event_has_the_bytes_of_a_real_agent(void **state)
{
    struct buffer name = {0};
    struct buffer payload = {0};
    struct event event;

    (void)state;
    assert_true(events_decode(recorded_name, recorded_payload(), &event));
    assert_true(slice_equal(event.name, slice_from_text("deploy")));
    assert_true(slice_equal(event.payload, slice_from_text("hello there")));
    assert_true(slice_equal(event.node_filter, slice_from_text("c3.*")));
    assert_true(slice_equal(event.service_filter, slice_from_text("web")));
    assert_true(slice_equal(event.tag_filter, slice_from_text("blue")));
    events_encode(&name, &payload, &event);
    assert_true(slice_equal(buffer_slice(&name), recorded_name));
    assert_int_equal(payload.size, recorded_payload().size);
    assert_memory_equal(payload.data, recorded, payload.size);
    buffer_deinit(&name);
    buffer_deinit(&payload);
}

static void an_event_is_stored_only_if_its_filters_match(void **state)
{
    struct agent a;

    (void)state;
    agent_open(&a, "a");
    receive(&a, &(struct event){.name = slice_from_text("all")}, 7);
    receive(&a,
            &(struct event){.name = slice_from_text("b's"), .node_filter = slice_from_text("b")},
            8);
    receive(&a,
            &(struct event){.name = slice_from_text("a's"), .node_filter = slice_from_text("a")},
            9);
    assert_int_equal(events_count(a.events), 2);
    assert_int_equal(a.reported, 2);
    assert_int_equal(events_at(a.events, 0)->ltime, 7);
    assert_true(slice_equal(events_at(a.events, 1)->name, slice_from_text("a's")));
    events_free(a.events);
}

static void the_oldest_event_is_dropped_at_the_limit(void **state)
{
    struct agent a;
    char name[16];

    (void)state;
    agent_open(&a, "a");
    for (unsigned i = 0; i < EVENTS_STORED_MAX + 3; i++) {
        (void)snprintf(name, sizeof(name), "%u", i);
        receive(&a, &(struct event){.name = slice_from_text(name)}, i);
    }
    assert_int_equal(events_count(a.events), EVENTS_STORED_MAX);
    assert_true(slice_equal(events_at(a.events, 0)->name, slice_from_text("3")));
    assert_true(
        slice_equal(events_at(a.events, EVENTS_STORED_MAX - 1)->name, slice_from_text(name)));
    events_free(a.events);
}

static void other_events_than_user_events_are_ignored(void **state)
{
    struct agent a;
    const struct slice payload = recorded_payload();

    (void)state;
    agent_open(&a, "c3.*");
    for (size_t size = 0; size < payload.size; size++) {
        /* Every truncated payload must be ignored. */
        events_receive(a.events, recorded_name, slice_from(payload.data, size), 1);
    }
    events_receive(a.events, SLICE_LITERAL("consul:new-leader"), SLICE_LITERAL("a"), 1);
    events_receive(a.events, SLICE_EMPTY, payload, 1);
    receive(&a, &(struct event){.name = SLICE_EMPTY}, 1);
    receive(&a, &(struct event){.name = slice_from_text("_rexec")}, 1);
    assert_int_equal(events_count(a.events), 0);
    events_receive(a.events, recorded_name, payload, 1);
    assert_int_equal(events_count(a.events), 1);
    events_free(a.events);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_event_has_the_bytes_of_a_real_agent),
        cmocka_unit_test(an_event_is_stored_only_if_its_filters_match),
        cmocka_unit_test(the_oldest_event_is_dropped_at_the_limit),
        cmocka_unit_test(other_events_than_user_events_are_ignored),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
