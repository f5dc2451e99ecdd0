/* Collects HTTP responses within fixed size limits. */

#include "server/net/http_response.h"

#include <assert.h>
#include <string.h>

#include "kv/util/decimal.h"

enum {
    /* Maximum size of the head of an HTTP response. */
    ANSWER_HEAD_BYTES_MAX = 1024 * 1024,
    /* Maximum length of a reason phrase. A longer one is ignored. */
    ANSWER_REASON_BYTES_MAX = 256,
    /* Maximum length of a Location header. A longer one is ignored. */
    ANSWER_LOCATION_BYTES_MAX = 4096,
};

static const char MALFORMED[] =
    "net/http: HTTP/1.x transport connection broken: malformed HTTP response";
static const char HEAD_TOO_LARGE[] =
    "net/http: server response headers exceeded 1048576 bytes; aborted";

static void answer_on_header(void *context, struct slice name, struct slice value)
{
    struct answer *answer = context;

    if (slice_equal_nocase(name, SLICE_LITERAL("x-consul-index"))) {
        /* A malformed index counts as absent. */
        answer->index = 0;
        (void)decimal_take(&value, UINT64_MAX, &answer->index);
    } else if (slice_equal_nocase(name, SLICE_LITERAL("x-consul-results-filtered-by-acls"))) {
        answer->filtered = true;
    }
}

static void answer_on_body(void *context, struct slice bytes)
{
    struct answer *answer = context;
    struct buffer *body = &answer->body;

    buffer_append_slice(body, bytes);
    if (body->size > 2 * answer->body_bytes_max) {
        const struct slice kept = answer_body(answer);

        memmove(body->data, kept.data, kept.size);
        body->size = kept.size;
    }
}

void answer_begin(struct answer *answer, bool head_only, uint64_t body_bytes_max,
                  uint64_t bytes_max)
{
    assert(body_bytes_max > 0);
    assert(body_bytes_max <= SIZE_MAX / 2);
    buffer_clear(&answer->head);
    buffer_clear(&answer->body);
    *answer = (struct answer){.bytes_max = bytes_max,
                              .body_bytes_max = body_bytes_max,
                              .head = answer->head,
                              .body = answer->body,
                              .head_only = head_only};
}

void answer_deinit(struct answer *answer)
{
    buffer_deinit(&answer->head);
    buffer_deinit(&answer->body);
}

/* Returns false as soon as an incomplete head shows that the peer speaks another protocol. Such a
 * peer may never send an empty line. */
static bool head_may_be_http(struct slice head)
{
    static const struct slice start = SLICE_LITERAL("HTTP/");

    return slice_starts_with(head, start) || slice_starts_with(start, head);
}

/* Moves bytes from `*input` to the head, and parses the head once it is complete. Skips an interim
 * response. Returns NULL or an error text. */
static const char *answer_feed_head(struct answer *answer, struct slice *input)
{
    /* Empty lines before a message are ignored (RFC 9112, section 2.2). */
    if (answer->head.size == 0 && (input->data[0] == '\r' || input->data[0] == '\n')) {
        *input = slice_from(input->data + 1, input->size - 1);
        return NULL;
    }
    const bool collected = http_head_collect(&answer->head, input);
    const struct slice head = buffer_slice(&answer->head);

    if (answer->head.failed) {
        return "out of memory";
    }
    if (!head_may_be_http(head)) {
        return MALFORMED;
    }
    if (head.size > ANSWER_HEAD_BYTES_MAX) {
        return HEAD_TOO_LARGE;
    }
    if (!collected) {
        return NULL;
    }
    const enum http_parse_result result = http_parser_begin_response(
        &answer->parser, head, answer->head_only, answer_on_header, answer);
    const unsigned status = http_head_status(head);

    if (result == HTTP_PARSE_MALFORMED) {
        return MALFORMED;
    }
    if (status < 200) {
        buffer_clear(&answer->head);
    } else {
        answer->status = status;
        answer->complete = result == HTTP_PARSE_COMPLETE;
    }
    return NULL;
}

bool answer_feed(struct answer *answer, struct slice bytes, const char **problem)
{
    answer->received_bytes += bytes.size;
    const bool enough = answer->received_bytes > answer->bytes_max;

    while (!answer_has_status(answer) && bytes.size > 0) {
        const char *error = answer_feed_head(answer, &bytes);

        if (error != NULL) {
            *problem = error;
            return true;
        }
    }
    if (!answer_has_status(answer)) {
        if (enough) {
            *problem = HEAD_TOO_LARGE;
        }
        return enough;
    }
    if (answer->complete) {
        return true;
    }
    const enum http_parse_result result =
        http_parser_feed(&answer->parser, &bytes, answer_on_body, answer);

    answer->complete = result == HTTP_PARSE_COMPLETE;
    return result != HTTP_PARSE_MORE || enough;
}

bool answer_end(struct answer *answer)
{
    if (answer_has_status(answer) && !answer->complete) {
        answer->complete = http_parser_finish(&answer->parser);
    }
    return answer->complete;
}

bool answer_has_status(const struct answer *answer)
{
    return answer->status != 0;
}

unsigned answer_status(const struct answer *answer)
{
    assert(answer_has_status(answer));
    return answer->status;
}

uint64_t answer_index(const struct answer *answer)
{
    return answer->index;
}

struct slice answer_head(const struct answer *answer)
{
    return answer_has_status(answer) ? buffer_slice(&answer->head) : SLICE_EMPTY;
}

struct slice answer_reason(const struct answer *answer)
{
    const struct slice reason = http_head_reason(answer_head(answer));

    return reason.size <= ANSWER_REASON_BYTES_MAX ? reason : SLICE_EMPTY;
}

struct slice answer_location(const struct answer *answer)
{
    const struct slice location = http_head_value(answer_head(answer), "Location");

    return location.size <= ANSWER_LOCATION_BYTES_MAX ? location : SLICE_EMPTY;
}

struct slice answer_body(const struct answer *answer)
{
    const struct slice body = buffer_slice(&answer->body);
    const size_t kept = body.size < answer->body_bytes_max ? body.size : answer->body_bytes_max;

    return slice_from(body.data + (body.size - kept), kept);
}

void answer_drop_body(struct answer *answer)
{
    buffer_clear(&answer->body);
}
