/* Tests the limits on the memory and the time that an HTTP/2 peer can take. */

#include "server/net/http/h2.c" /* for the timeouts, which would otherwise need real time */
#include "tests/unit/support/h2_peer.h"
#include "tests/unit/support/unit.h"

struct fixture {
    uv_loop_t loop;
    struct h2_scheduler scheduler;
    struct budget *budget;
    struct budget_charge others; /* What the peer holds elsewhere. */
    struct h2_peer peer;
    struct stream accepted;
    struct h2_session *session;
    size_t requests;
    struct slice body; /* Of each response. */
};

static void on_headers(struct h2_stream *stream, struct strings headers, bool last)
{
    static const struct h2_header status = {SLICE_LITERAL(":status"), SLICE_LITERAL("200")};
    struct fixture *fixture = h2_context(h2_stream_session(stream));

    (void)last;
    assert_true(slice_equal(h2_header_find(headers, ":path"), SLICE_LITERAL("/")));
    fixture->requests++;
    h2_respond(stream, &status, 1, false);
    h2_send(stream, fixture->body);
    h2_end(stream, NULL, 0);
    h2_release(stream);
}

static void on_down(struct h2_session *session, const char *reason)
{
    struct fixture *fixture = h2_context(session);

    (void)reason;
    fixture->session = NULL;
}

static void on_closed(struct stream *stream)
{
    (void)stream;
}

static int set_up(void **state)
{
    static const struct h2_handlers handlers = {.on_headers = on_headers, .on_down = on_down};
    static const struct stream_handlers closing = {.on_close = on_closed};
    static const unsigned char address[16];
    struct fixture *fixture = calloc(1, sizeof(*fixture));

    assert_non_null(fixture);
    assert_int_equal(uv_loop_init(&fixture->loop), 0);
    h2_scheduler_init(&fixture->scheduler, &fixture->loop);
    fixture->budget = budget_new(BUDGET_SERVER, address);
    budget_attach(&fixture->others, fixture->budget);
    peer_open(&fixture->peer, &fixture->loop, 100, &fixture->accepted, &closing, NULL);
    fixture->session =
        h2_take(&fixture->accepted, &(struct h2_options){.streams_max = PEER_STREAMS_MAX,
                                                         .budget = fixture->budget,
                                                         .scheduler = &fixture->scheduler,
                                                         .handlers = &handlers,
                                                         .context = fixture});
    stream_close(&fixture->accepted);
    while (fixture->session->in_headers) {
        peer_step(&fixture->peer);
    }
    *state = fixture;
    return 0;
}

static int tear_down(void **state)
{
    struct fixture *fixture = *state;

    if (fixture->session != NULL) {
        h2_close(fixture->session);
    }
    peer_close(&fixture->peer);
    uv_close((uv_handle_t *)&fixture->scheduler.idle, NULL);
    (void)uv_run(&fixture->loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&fixture->loop), 0);
    budget_release(&fixture->others);
    budget_unref(fixture->budget); /* It asserts that nothing is still charged. */
    free(fixture);
    return 0;
}

/* Opens a stream with `padding` more fields. Each has 3000 bytes, but is compressed to one. */
static struct peer_stream *request(struct fixture *fixture, size_t padding)
{
    static char value[3000];
    struct h2_header headers[PEER_FIELDS_MAX] = {{SLICE_LITERAL(":method"), SLICE_LITERAL("GET")},
                                                 {SLICE_LITERAL(":scheme"), SLICE_LITERAL("http")},
                                                 {SLICE_LITERAL(":authority"), SLICE_LITERAL("x")},
                                                 {SLICE_LITERAL(":path"), SLICE_LITERAL("/")}};

    memset(value, 'x', sizeof(value));
    for (size_t i = 0; i < padding; i++) {
        headers[4 + i] = (struct h2_header){SLICE_LITERAL("x"), slice_from(value, sizeof(value))};
    }
    peer_request(&fixture->peer, headers, 4 + padding, true);
    return &fixture->peer.streams[fixture->peer.count - 1];
}

static uint32_t error_of(struct fixture *fixture, const struct peer_stream *stream)
{
    while (!stream->closed) {
        assert_non_null(fixture->session);
        peer_step(&fixture->peer);
    }
    return stream->error;
}

static void decoded_headers_count_against_the_budget(void **state)
{
    struct fixture *fixture = *state;

    assert_int_equal(error_of(fixture, request(fixture, 34)), NGHTTP2_NO_ERROR);
    budget_force(&fixture->others, BUDGET_PEER_BYTES_MAX);
    assert_int_equal(error_of(fixture, request(fixture, 34)), NGHTTP2_REFUSED_STREAM);
    assert_int_equal(error_of(fixture, request(fixture, 0)), NGHTTP2_NO_ERROR);
    assert_int_equal(fixture->requests, 2);
}

static void the_output_of_a_released_stream_counts_against_the_budget(void **state)
{
    static const char body[2 * BUDGET_SMALL_BYTES];
    struct fixture *fixture = *state;

    fixture->body = slice_from(body, sizeof(body));
    budget_force(&fixture->others, BUDGET_PEER_BYTES_MAX - 2 * sizeof(body));
    const struct peer_stream *unread = request(fixture, 0);

    assert_int_equal(error_of(fixture, request(fixture, 0)), NGHTTP2_ENHANCE_YOUR_CALM);
    assert_false(unread->closed);
}

/* The requests arrive in one read, when the loop iteration has one nanosecond left. */
static void input_pauses_when_the_time_is_used_up(void **state)
{
    struct fixture *fixture = *state;
    char bytes[H2_READ_BYTES];

    for (size_t i = 0; i < PEER_STREAMS_MAX; i++) {
        (void)request(fixture, 30);
    }
    assert_int_equal(nghttp2_session_send(fixture->peer.session), 0);
    const ssize_t size =
        read(stream_descriptor(&fixture->session->connection), bytes, sizeof(bytes));

    assert_true(size > 0);
    fixture->scheduler.spent_ns = H2_INPUT_NS_MAX - 1;
    session_feed(fixture->session, slice_from(bytes, (size_t)size));
    assert_true(fixture->requests <= 1);
    for (size_t i = 0; i < PEER_STREAMS_MAX; i++) {
        assert_int_equal(error_of(fixture, &fixture->peer.streams[i]), NGHTTP2_NO_ERROR);
    }
    assert_int_equal(fixture->requests, PEER_STREAMS_MAX);
}

/* Regression test: a frame with END_HEADERS had no time limit, although its end never arrived. */
static void an_incomplete_header_frame_times_out(void **state)
{
    struct fixture *fixture = *state;

    session_feed(fixture->session, SLICE_LITERAL("\0\0\x10\1\4\0\0\0\1\x82"));
    while (fixture->session->waits) {
        peer_step(&fixture->peer);
    }
    session_check_timeouts(fixture->session, uv_now(&fixture->loop) + H2_HEADERS_MS);
    assert_true(fixture->session->closing);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(decoded_headers_count_against_the_budget, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(the_output_of_a_released_stream_counts_against_the_budget,
                                        set_up, tear_down),
        cmocka_unit_test_setup_teardown(input_pauses_when_the_time_is_used_up, set_up, tear_down),
        cmocka_unit_test_setup_teardown(an_incomplete_header_frame_times_out, set_up, tear_down),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
