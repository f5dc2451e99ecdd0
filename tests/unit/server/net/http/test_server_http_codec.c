/* Tests the HTTP/1.1 codec. The result of parsing must not depend on how the input is split, or on
 * the version of llhttp. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/net/http/http_response.h"
#include "server/net/http/http_writer.h"
#include "tests/unit/support/unit.h"

#define CHUNKED "Transfer-Encoding: chunked\r\n\r\n"

/* Parses a message that arrives in `parts`, and describes the outcome in `out`. */
typedef void (*describer)(const struct slice *parts, size_t count, struct buffer *out);

struct parse_case {
    const char *name, *input, *expected;
};

static void assert_text(struct slice text, const char *expected)
{
    if (!slice_equal(text, slice_from_text(expected))) {
        fail_msg("got \"%.*s\", expected \"%s\"", (int)text.size, text.data, expected);
    }
}

static void check_parts(describer describe, const struct parse_case *test,
                        const struct slice *parts, size_t count)
{
    struct buffer out = {0};

    describe(parts, count, &out);
    if (!slice_equal(buffer_slice(&out), slice_from_text(test->expected))) {
        fail_msg("%s, in %zu parts, the first of %zu bytes: got \"%.*s\"", test->name, count,
                 parts[0].size, (int)out.size, out.data);
    }
    buffer_deinit(&out);
}

/* Checks the input in two parts for every point of division, and then byte by byte. */
static void check_every_split(describer describe, const struct parse_case *test)
{
    struct slice bytes[256];
    const size_t size = strlen(test->input);

    assert_in_range(size, 1, ARRAY_COUNT(bytes));
    for (size_t at = 0; at < size; at++) {
        const struct slice halves[] = {{test->input, at}, {test->input + at, size - at}};

        check_parts(describe, test, halves, 2);
        bytes[at] = slice_from(test->input + at, 1);
    }
    check_parts(describe, test, bytes, size);
}

/* --- requests --- */

static void note_header(void *context, struct slice name, struct slice value)
{
    buffer_printf(context, "[%.*s=%.*s] ", (int)name.size, name.data, (int)value.size, value.data);
}

static void note_body(void *context, struct slice bytes)
{
    assert_true(bytes.size > 0);
    buffer_append_slice(context, bytes);
}

static enum http_parse_result describe_head(struct http_parser *parser, struct slice bytes,
                                            struct buffer *out)
{
    const struct http_request_options options = {
        .line_bytes_max = 32, .headers_max = 3, .on_header = note_header, .context = out};
    struct http_request_head head;
    const char *text = NULL;
    const int status = http_parser_begin_request(parser, bytes, &options, &head, &text);

    if (status != 0) {
        assert_non_null(text);
        buffer_clear(out);
        buffer_printf(out, "%d", status);
        return HTTP_PARSE_MALFORMED;
    }
    buffer_printf(out, "%.*s %.*s %s: ", (int)head.method.size, head.method.data,
                  (int)head.target.size, head.target.data, head.keep_alive ? "stays" : "closes");
    return head.complete ? HTTP_PARSE_COMPLETE : HTTP_PARSE_MORE;
}

static void describe_request(const struct slice *parts, size_t count, struct buffer *out)
{
    static const char *const endings[] = {
        [HTTP_PARSE_MORE] = "...", [HTTP_PARSE_COMPLETE] = "|", [HTTP_PARSE_MALFORMED] = "!"};
    enum http_parse_result result = HTTP_PARSE_MORE;
    struct buffer head = {0}, rest = {0};
    struct http_parser parser;
    bool begun = false;

    for (size_t i = 0; i < count; i++) {
        struct slice input = parts[i];

        if (!begun && http_head_collect(&head, &input)) {
            begun = true;
            result = describe_head(&parser, buffer_slice(&head), out);
        }
        if (begun && result == HTTP_PARSE_MORE) {
            result = http_parser_feed(&parser, &input, note_body, out);
        }
        if (result == HTTP_PARSE_COMPLETE) {
            buffer_append_slice(&rest, input);
        }
    }
    buffer_append_text(out, endings[result]);
    buffer_append_slice(out, buffer_slice(&rest));
    buffer_deinit(&head);
    buffer_deinit(&rest);
}

static void requests_parse_the_same_at_every_split(void **state)
{
    static const struct parse_case cases[] = {
        {"no body", "GET /a?b HTTP/1.1\r\nA: \t1 2 \r\nB:\r\n\r\nnext",
         "[A=1 2] [B=] GET /a?b stays: |next"},
        {"a length", "PUT / HTTP/1.1\r\ncontent-length: 4\r\n\r\n\r\n\r\nnext",
         "PUT / stays: \r\n\r\n|next"},
        {"chunks", "PUT / HTTP/1.1\r\n" CHUNKED "2;a=b\r\nab\r\n01\r\nc\r\n0\r\nT: 1\r\n\r\nnext",
         "PUT / stays: abc|next"},
        {"bare LFs", "PUT / HTTP/1.1\nContent-Length: 1\n\nx", "PUT / stays: x|"},
        {"a bare LF at the end", "GET / HTTP/1.1\r\nA: 1\r\n\n", "[A=1] GET / stays: |"},
        {"UTF-8 in the target", "GET /\xc3\xa4?\xc3\xb6 HTTP/1.1\r\n\r\n",
         "GET /\xc3\xa4?\xc3\xb6 stays: |"},
        {"an unknown method", "BREW / HTTP/1.1\r\n\r\n", "BREW / stays: |"},
        {"close before a tab", "GET / HTTP/1.1\r\nConnection: a, Close\t\r\n\r\n",
         "GET / closes: |"},
        {"HTTP/1.0", "GET / HTTP/1.0\r\n\r\n", "GET / closes: |"},
        {"HTTP/1.0 with keep-alive", "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
         "GET / stays: |"},
        {"an upgrade",
         "PUT / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: x\r\nContent-Length: 1\r\n\r\nab",
         "[Upgrade=x] PUT / stays: a|b"},
        {"half a head", "GET / HTTP/1.1\r\n\r", "..."},
        {"half a body", "PUT / HTTP/1.1\r\nContent-Length: 2\r\n\r\na", "PUT / stays: a..."},
        {"the longest line", "GET /0123456789abcdef HTTP/1.1\r\n\r\n",
         "GET /0123456789abcdef stays: |"},
        {"too long a line", "GET /0123456789abcdefg HTTP/1.1\r\n\r\n", "414!"},
        {"too many headers", "GET / HTTP/1.1\r\nA:\r\nB:\r\nC:\r\nD:\r\n\r\n", "431!"},
        {"no method", " / HTTP/1.1\r\n\r\n", "400!"},
        {"a tab in the target", "GET /\xc3\xa4\tb HTTP/1.1\r\n\r\n", "400!"},
        {"two targets", "OPTIONS \xc3\xa4 /b HTTP/1.1\r\n\r\n", "400!"},
        {"HTTP/2.0", "GET / HTTP/2.0\r\n\r\n", "400!"},
        {"no colon", "GET / HTTP/1.1\r\nA\r\n\r\n", "400!"},
        {"a space before the colon", "GET / HTTP/1.1\r\nA : 1\r\n\r\n", "400!"},
        {"a folded line", "GET / HTTP/1.1\r\nA: 1\r\n b: 2\r\n\r\n", "400!"},
        {"a stray CR", "GET / HTTP/1.1\r\nA: 1\rB: 2\r\n\r\n", "400!"},
        {"two lengths", "PUT / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\n", "400!"},
        {"too large a length", "PUT / HTTP/1.1\r\nContent-Length: 9223372036854775808\r\n\r\n",
         "400!"},
        {"a length and chunks", "PUT / HTTP/1.1\r\nContent-Length: 1\r\n" CHUNKED, "400!"},
        {"another encoding", "PUT / HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n", "501!"},
        {"a bad chunk size", "PUT / HTTP/1.1\r\n" CHUNKED "1\r\na\r\nx\r\n", "PUT / stays: a!"},
        {"too long a chunk", "PUT / HTTP/1.1\r\n" CHUNKED "1\r\nabc0\r\n\r\n", "PUT / stays: a!"},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        check_every_split(describe_request, &cases[i]);
    }
}

/* --- responses --- */

static void describe_response(const struct slice *parts, size_t count, struct buffer *out)
{
    struct http_response response = {0};
    const char *problem = NULL;
    bool stopped = false;

    http_response_begin(&response, false, 4, UINT64_MAX);
    for (size_t i = 0; i < count && !stopped; i++) {
        stopped = http_response_feed(&response, parts[i], &problem);
    }
    if (problem != NULL) {
        buffer_append_text(out, strrchr(problem, ':') + 2);
    } else if (http_response_has_status(&response)) {
        buffer_printf(out, "%u ", http_response_status(&response));
        buffer_append_slice(out, http_response_reason(&response));
        buffer_printf(out, " #%u @", (unsigned)http_response_index(&response));
        buffer_append_slice(out, http_response_location(&response));
        buffer_append_text(out, response.filtered ? " filtered: " : ": ");
        buffer_append_slice(out, http_response_body(&response));
    }
    if (!stopped) {
        buffer_append_text(out, http_response_end(&response) ? " (ends at EOF)" : " (truncated)");
    }
    http_response_deinit(&response);
}

static void responses_parse_the_same_at_every_split(void **state)
{
    static const char malformed[] = "malformed HTTP response";
    static const struct parse_case cases[] = {
        {"Consul's headers",
         "HTTP/1.1 200 OK\r\nX-Consul-Index: 42\r\nX-Consul-Results-Filtered-By-Acls: true\r\n"
         "Content-Length: 2\r\n\r\nhinext",
         "200 OK #42 @ filtered: hi"},
        {"the tail of a body", "HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n0123456789ab",
         "200 OK #0 @: 89ab"},
        {"chunks and a trailer",
         "HTTP/1.1 200 OK\r\n" CHUNKED "2\r\nab\r\n1\r\nc\r\n0\r\nX-Consul-Index: 9\r\n\r\n",
         "200 OK #0 @: abc"},
        {"no length", "HTTP/1.0 503 Not Now\r\n\r\nno", "503 Not Now #0 @: no (ends at EOF)"},
        {"interim responses",
         "HTTP/1.0 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nLocation: /x\r\n\r\n"
         "HTTP/1.1 302 Found\r\nlocation: /y \r\nContent-Length: 0\r\n\r\n",
         "302 Found #0 @/y: "},
        {"no reason", "HTTP/1.1 200\r\nContent-Length: 0\r\n\r\n", "200  #0 @: "},
        {"an empty line first", "\r\nHTTP/1.1 204 None\r\n\r\n", "204 None #0 @: "},
        {"204 with a length", "HTTP/1.1 204 None\r\nContent-Length: 5\r\n\r\n", "204 None #0 @: "},
        {"bare LFs", "HTTP/1.1 200 OK\nContent-Length: 2\t\n\nhi", "200 OK #0 @: hi"},
        {"flawed headers",
         "HTTP/1.1 200 OK\r\nA: 1\r\n 2\r\nB c : \x01\r\nContent-Length: 2\r\n\r\nhi",
         "200 OK #0 @: hi"},
        {"half a head", "HTTP/1.1 200 OK\r\nContent-Le", " (truncated)"},
        {"half a body", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nhi",
         "200 OK #0 @: hi (truncated)"},
        {"a bad chunk size", "HTTP/1.1 200 OK\r\n" CHUNKED "1\r\na\r\nx", "200 OK #0 @: a"},
        {"another protocol", "SSH-2.0", malformed},
        {"a short status", "HTTP/1.1 20 OK\r\n\r\n", malformed},
        {"a long status", "HTTP/1.1 0200 OK\r\n\r\n", malformed},
        {"a bad version", "HTTP/x.1 200 OK\r\n\r\n", malformed},
        {"no colon", "HTTP/1.1 200 OK\r\nA\r\n\r\n", malformed},
        {"a bad length", "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n", malformed},
        {"a length and chunks", "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n" CHUNKED, malformed},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        check_every_split(describe_response, &cases[i]);
    }
}

static void a_response_to_head_has_no_body(void **state)
{
    struct http_response response = {0};
    const char *problem = NULL;

    (void)state;
    http_response_begin(&response, true, 4, UINT64_MAX);
    assert_true(http_response_feed(
        &response, SLICE_LITERAL("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"), &problem));
    assert_true(response.complete);
    http_response_deinit(&response);
}

/* Feeds `start`, and then 1,024 bytes at a time until the parser stops. Returns how often. */
static size_t feed_endlessly(struct http_response *response, const char *start,
                             const char **problem)
{
    char filler[1024];
    size_t count = 1;

    memset(filler, 'x', sizeof(filler));
    assert_false(http_response_feed(response, slice_from_text(start), problem));
    while (!http_response_feed(response, slice_from(filler, sizeof(filler)), problem)) {
        assert_in_range(++count, 0, 2048);
    }
    return count;
}

static void an_endless_response_stops_at_the_limits(void **state)
{
    struct http_response response = {0};
    const char *problem = NULL;

    (void)state;
    http_response_begin(&response, false, 4, 4096);
    assert_int_equal(feed_endlessly(&response, "HTTP/1.1 200 OK\r\n\r\n", &problem), 4);
    assert_null(problem);
    assert_text(http_response_body(&response), "xxxx");

    http_response_begin(&response, false, 4, UINT64_MAX);
    assert_int_equal(feed_endlessly(&response, "HTTP/1.1 200 OK\r\nA: ", &problem), 1024);
    assert_non_null(strstr(problem, "headers exceeded"));
    assert_false(http_response_has_status(&response));
    http_response_deinit(&response);
}

static void too_long_a_reason_or_location_is_ignored(void **state)
{
    struct http_response response = {0};
    const char *problem = NULL;

    (void)state;
    for (int excess = 0; excess <= 1; excess++) {
        struct buffer head = {0};

        buffer_printf(&head, "HTTP/1.1 302 %0*d\r\nLocation: %0*d\r\n\r\n", 256 + excess, 0,
                      4096 + excess, 0);
        http_response_begin(&response, true, 4, UINT64_MAX);
        assert_true(http_response_feed(&response, buffer_slice(&head), &problem));
        assert_int_equal(http_response_reason(&response).size, excess > 0 ? 0 : 256);
        assert_int_equal(http_response_location(&response).size, excess > 0 ? 0 : 4096);
        buffer_deinit(&head);
    }
    http_response_deinit(&response);
}

/* --- lookups and writers --- */

static void lookups_stay_within_the_head(void **state)
{
    const struct slice head =
        SLICE_LITERAL("GET /?a=1=2;;b&c= HTTP/1.1\r\nAb: 1\r\na: 2\r\nA: 3\r\n"
                      "Connection: closed\r\n\r\nConnection: close\r\n");
    struct slice query = http_head_query(head);
    struct http_query_pair pair;
    struct buffer pairs = {0};

    (void)state;
    assert_text(http_head_value(head, "A"), "2");
    assert_text(http_head_value(head, "B"), "");
    assert_false(http_head_closes(head));
    assert_true(http_head_closes(SLICE_LITERAL("-\nConnection: a\nConnection: b, close\n\n")));
    assert_null(http_head_query(SLICE_LITERAL("GET / HTTP/1.1\r\nA: ?\r\n\r\n")).data);
    while (http_query_next(&query, &pair)) {
        note_header(&pairs, pair.name, pair.has_value ? pair.value : SLICE_LITERAL("none"));
    }
    assert_text(buffer_slice(&pairs), "[a=1=2] [b=none] [c=] ");
    buffer_deinit(&pairs);
}

static void writers_produce_the_expected_bytes(void **state)
{
    char frame[HTTP_CHUNK_BEFORE_BYTES + 1 + HTTP_CHUNK_AFTER_BYTES];
    char header[HTTP_CHUNK_HEADER_BYTES_MAX];
    struct buffer out = {0};

    (void)state;
    http_put_request_line(&out, SLICE_LITERAL("PUT"), SLICE_LITERAL("/a"));
    http_put_header(&out, SLICE_LITERAL("A"), (struct slice){0});
    http_put_basic_authorization(&out, SLICE_LITERAL("u:p"));
    http_put_head_end_streamed(&out, true);
    http_put_chunk(&out, SLICE_LITERAL("0123456789"));
    http_put_chunk(&out, SLICE_EMPTY);
    assert_text(buffer_slice(&out),
                "PUT /a HTTP/1.1\r\nA: \r\nAuthorization: Basic dTpw\r\n" CHUNKED
                "a\r\n0123456789\r\n0\r\n\r\n");

    buffer_clear(&out);
    http_put_status_line(&out, true, 404);
    http_put_head_end_sized(&out, UINT64_MAX);
    assert_text(buffer_slice(&out),
                "HTTP/1.0 404 Not Found\r\nContent-Length: 18446744073709551615\r\n\r\n");

    buffer_clear(&out);
    http_path_escape(&out, SLICE_LITERAL("/a b+?"));
    http_query_escape(&out, SLICE_LITERAL("/a b+?"));
    assert_text(buffer_slice(&out), "/a%20b+%3F%2Fa+b%2B%3F");
    buffer_deinit(&out);

    frame[HTTP_CHUNK_BEFORE_BYTES] = 'x';
    assert_text(http_chunk_frame(frame, 1), "00000001\r\nx\r\n");
    assert_int_equal(http_chunk_header(header, SIZE_MAX).size, 2 * sizeof(size_t) + 2);
    assert_true(http_header_is_safe("A", "b: c"));
    assert_false(http_header_is_safe("A", "b\nC: d"));
    assert_false(http_header_is_safe("A: b", "c"));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(requests_parse_the_same_at_every_split),
        cmocka_unit_test(responses_parse_the_same_at_every_split),
        cmocka_unit_test(a_response_to_head_has_no_body),
        cmocka_unit_test(an_endless_response_stops_at_the_limits),
        cmocka_unit_test(too_long_a_reason_or_location_is_ignored),
        cmocka_unit_test(lookups_stay_within_the_head),
        cmocka_unit_test(writers_produce_the_expected_bytes),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
