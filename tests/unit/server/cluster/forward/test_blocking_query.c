/* Tests the repeated blocking query against real HTTP servers in the same process. The query reads
 * the key "a". */

#include "tests/unit/support/unit.h"

#include "server/cluster/forward/upstream_call.c" /* The tests read the timeout of a call. */

#include "server/cluster/forward/blocking_query.h"
#include "tests/unit/support/relay_fixture.h"

enum { WAIT_MS = 160 * 1000 };

struct subscriber {
    struct relay *relay;
    struct blocking_query query;
    unsigned responses, interruptions;
    bool stopped;
    /* What the last call of on_response saw. `pause_ms` is the time until the next request. */
    unsigned status;
    char body[64];
    uint64_t sent_index, pause_ms;
    void (*action)(struct blocking_query *query); /* Called by on_response. May be NULL. */
};

static struct slice prepare(void *context, struct buffer *target)
{
    (void)context;
    buffer_append_text(target, "/v1/kv/a?raw");
    return SLICE_EMPTY;
}

static void on_response(void *context, const struct upstream_response *response)
{
    struct subscriber *subscriber = context;

    subscriber->responses++;
    subscriber->status = response->status;
    subscriber->sent_index = subscriber->query.sent_index;
    assert_true(slice_copy_text(response->body, subscriber->body, sizeof(subscriber->body)));
    if (subscriber->action != NULL) {
        subscriber->action(&subscriber->query);
    }
    subscriber->pause_ms = uv_timer_get_due_in(&subscriber->query.timer);
}

static void on_interrupted(void *context)
{
    ((struct subscriber *)context)->interruptions++;
}

static void on_stopped(void *context)
{
    ((struct subscriber *)context)->stopped = true;
}

static struct blocking_query_options options_of(struct subscriber *subscriber)
{
    return (struct blocking_query_options){.loop = &subscriber->relay->fixture.loop,
                                           .upstream = subscriber->relay->upstream,
                                           .wait_ms = WAIT_MS,
                                           .context = subscriber,
                                           .prepare = prepare,
                                           .on_response = on_response,
                                           .on_interrupted = on_interrupted,
                                           .on_stopped = on_stopped};
}

static void put(struct subscriber *subscriber, const char *value)
{
    http_fixture_put(&subscriber->relay->fixture, "a", value, strlen(value));
}

static void await_response(struct subscriber *subscriber)
{
    const unsigned before = subscriber->responses;

    step_until(&subscriber->relay->fixture, subscriber->responses > before);
}

/* Waits until a server holds the request. */
static void await_blocked(struct subscriber *subscriber)
{
    struct http_fixture *fixture = &subscriber->relay->fixture;

    step_until(fixture, subscriber->query.call != NULL && subscriber->query.sent_index > 0 &&
                            watch_table_count(fixture->server.watches) > 0);
}

/* Starts the query, and waits until it has read the value "first" and blocks. */
static struct subscriber *start(void **state, uint64_t wait_ms, uint64_t pause_ms)
{
    struct subscriber *subscriber = *state;
    struct blocking_query_options options = options_of(subscriber);

    options.wait_ms = wait_ms;
    options.pause_ms = pause_ms;
    (void)relay_used(subscriber->relay);
    put(subscriber, "first");
    blocking_query_start(&subscriber->query, &options);
    await_response(subscriber);
    assert_string_equal(subscriber->body, "first");
    assert_int_equal(subscriber->sent_index, 0);
    await_blocked(subscriber);
    return subscriber;
}

static int subscriber_setup(void **state)
{
    struct subscriber *subscriber = calloc(1, sizeof(*subscriber));

    assert_non_null(subscriber);
    assert_int_equal(relay_setup(state), 0);
    subscriber->relay = *state;
    *state = subscriber;
    return 0;
}

static int subscriber_teardown(void **state)
{
    struct subscriber *subscriber = *state;
    void *relay = subscriber->relay;

    blocking_query_stop(&subscriber->query);
    assert_int_equal(relay_teardown(&relay), 0);
    free(subscriber);
    return 0;
}

static void test_each_change_is_delivered_once(void **state)
{
    struct subscriber *subscriber = start(state, WAIT_MS, 20);
    const uint64_t index = subscriber->relay->fixture.consensus.index;

    put(subscriber, "second");
    await_response(subscriber);
    assert_string_equal(subscriber->body, "second");
    assert_int_equal(subscriber->sent_index, index);
    assert_int_equal(subscriber->pause_ms, 20);
    await_blocked(subscriber);
    blocking_query_tick(&subscriber->query);
    assert_int_equal(subscriber->query.sent_index, index + 1);
    assert_int_equal(subscriber->responses, 2);
    assert_int_equal(subscriber->interruptions, 0);
}

static uint64_t timeout_ms(struct subscriber *subscriber, struct upstream_request request)
{
    request.method = "GET";
    request.target = SLICE_LITERAL("/v1/kv/a");
    struct upstream_call *call = upstream_call(subscriber->relay->upstream, &request, NULL, NULL);

    assert_non_null(call);
    const uint64_t due_ms = uv_timer_get_due_in(&call->timer);

    upstream_cancel(call);
    return due_ms;
}

static void test_only_a_request_that_blocks_gets_the_long_timeout(void **state)
{
    const struct upstream_request blocks = {.index = 1, .wait_ms = WAIT_MS, .timeout_ms = 7};
    const struct upstream_request first = {.wait_ms = WAIT_MS};
    const struct upstream_request urgent = {.wait_ms = WAIT_MS, .timeout_ms = 7};

    assert_int_equal(timeout_ms(*state, blocks), (160 + 10 + 5) * 1000);
    assert_int_equal(timeout_ms(*state, first), UPSTREAM_TIMEOUT_MS);
    assert_int_equal(timeout_ms(*state, urgent), 7);
}

static void test_a_failure_is_retried_without_an_index_after_a_pause(void **state)
{
    struct subscriber *subscriber = start(state, WAIT_MS, 0);
    struct consensus *consensus = &subscriber->relay->fixture.consensus;

    put(subscriber, "second");
    consensus->failure = CONSENSUS_ENOLEADER;
    step_until(&subscriber->relay->fixture, subscriber->status == 500);
    assert_int_equal(subscriber->pause_ms, BLOCKING_QUERY_RETRY_MS);
    consensus->failure = CONSENSUS_OK;
    await_response(subscriber);
    assert_string_equal(subscriber->body, "second");
    assert_int_equal(subscriber->sent_index, 0);
}

/* A query that kept the higher index would miss every change until the rebuilt cluster reached
 * it. */
static void test_an_index_that_goes_backwards_is_adopted(void **state)
{
    struct subscriber *subscriber = *state;
    struct http_fixture *fixture = &subscriber->relay->fixture;

    (void)start(state, 50, 0);
    blocking_query_restart(&subscriber->query, 0);
    subscriber->query.index = 1000000;
    await_response(subscriber);
    assert_int_equal(subscriber->sent_index, 1000000);
    await_response(subscriber);
    assert_int_equal(subscriber->sent_index, fixture->consensus.index);
}

static void test_a_lost_server_fails_the_request_instead_of_moving_its_index(void **state)
{
    struct subscriber *subscriber = start(state, WAIT_MS, 0);

    relay_kill(relay_used(subscriber->relay));
    await_response(subscriber);
    assert_int_equal(subscriber->status, 0);
    await_response(subscriber);
    assert_string_equal(subscriber->body, "first");
    assert_int_equal(subscriber->sent_index, 0);
}

static void test_a_switch_of_servers_restarts_the_query(void **state)
{
    struct subscriber *subscriber = start(state, WAIT_MS, 0);
    struct relay *relay = subscriber->relay;
    const struct relay_server *old = relay_used(relay);

    /* The old connection stays open for as long as it carries the request. */
    upstream_avoid(relay->upstream, &subscriber->query.sent_to);
    assert_ptr_not_equal(relay_used(relay), old);
    blocking_query_tick(&subscriber->query);
    assert_int_equal(subscriber->interruptions, 1);
    await_response(subscriber);
    assert_string_equal(subscriber->body, "first");
    assert_int_equal(subscriber->sent_index, 0);
}

static void test_a_start_without_a_server_is_reported(void **state)
{
    struct subscriber *subscriber = *state;
    const struct blocking_query_options options = options_of(subscriber);

    put(subscriber, "first");
    blocking_query_start(&subscriber->query, &options);
    assert_int_equal(subscriber->interruptions, 1);
    step_until(&subscriber->relay->fixture, subscriber->status == 200);
}

static void test_quick_responses_are_throttled(void **state)
{
    struct subscriber *subscriber = start(state, 1, 0);

    subscriber->action = blocking_query_throttle;
    subscriber->responses = 0;
    step_until(&subscriber->relay->fixture, subscriber->pause_ms > 0);
    assert_true(subscriber->responses >= BLOCKING_QUERY_QUICK_MAX);
    assert_true(subscriber->pause_ms >= BLOCKING_QUERY_RETRY_MS);
    assert_int_equal(subscriber->query.index, 0);
}

static void test_the_callback_may_stop_the_query(void **state)
{
    struct subscriber *subscriber = start(state, WAIT_MS, 0);

    subscriber->action = blocking_query_stop;
    put(subscriber, "second");
    step_until(&subscriber->relay->fixture, subscriber->stopped);
    blocking_query_restart(&subscriber->query, 0);
    blocking_query_tick(&subscriber->query);
    loop_steps(&subscriber->relay->fixture, 20);
    assert_int_equal(subscriber->responses, 2);
    assert_int_equal(upstream_exchange_count(subscriber->relay->upstream), 0);
}

static void test_a_query_to_another_datacenter_uses_the_router(void **state)
{
    struct subscriber *subscriber = *state;
    struct blocking_query_options options = options_of(subscriber);
    const struct router_options router = {
        .loop = options.loop, .datacenter = "dc2", .node_name = "server"};

    options.upstream = NULL;
    options.router = router_new(&router);
    options.datacenter = "unknown";
    assert_non_null(options.router);
    blocking_query_start(&subscriber->query, &options);
    await_response(subscriber);
    assert_string_equal(subscriber->body, UPSTREAM_NO_PATH);
    assert_int_equal(subscriber->pause_ms, BLOCKING_QUERY_RETRY_MS);
    blocking_query_stop(&subscriber->query);
    router_free(options.router);
}

#define QUERY_TEST(name)                                                                           \
    cmocka_unit_test_setup_teardown(name, subscriber_setup, subscriber_teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        QUERY_TEST(test_each_change_is_delivered_once),
        QUERY_TEST(test_only_a_request_that_blocks_gets_the_long_timeout),
        QUERY_TEST(test_a_failure_is_retried_without_an_index_after_a_pause),
        QUERY_TEST(test_an_index_that_goes_backwards_is_adopted),
        QUERY_TEST(test_a_lost_server_fails_the_request_instead_of_moving_its_index),
        QUERY_TEST(test_a_switch_of_servers_restarts_the_query),
        QUERY_TEST(test_a_start_without_a_server_is_reported),
        QUERY_TEST(test_quick_responses_are_throttled),
        QUERY_TEST(test_the_callback_may_stop_the_query),
        QUERY_TEST(test_a_query_to_another_datacenter_uses_the_router),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
