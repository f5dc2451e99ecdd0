/* Parses HTTP responses with llhttp, within fixed size limits. */

#include "server/net/http_response.h"

#include <assert.h>
#include <string.h>

enum {
    /* Maximum length of the reason phrase that is kept from an HTTP response. */
    ANSWER_REASON_BYTES_MAX = 256,
    /* Maximum number of bytes that are kept of a response header's name. */
    ANSWER_FIELD_BYTES_MAX = 40,
    /* Maximum length of a Location header. A longer one is ignored. */
    ANSWER_LOCATION_BYTES_MAX = 4096,
};

static int answer_on_status(llhttp_t *parser, const char *at, size_t length)
{
    struct answer *answer = parser->data;

    if (answer->reason.size + length <= ANSWER_REASON_BYTES_MAX) {
        buffer_append(&answer->reason, at, length);
    }
    return 0;
}

/* Collects a header's name, truncated to ANSWER_FIELD_BYTES_MAX. The names of
 * interest are shorter than that limit, so a truncated name cannot be mistaken
 * for them. */
static int answer_on_field(llhttp_t *parser, const char *at, size_t length)
{
    struct answer *answer = parser->data;
    const size_t room = ANSWER_FIELD_BYTES_MAX - answer->field.size;

    buffer_append(&answer->field, at, length < room ? length : room);
    return 0;
}

static int answer_on_field_complete(llhttp_t *parser)
{
    struct answer *answer = parser->data;
    const struct slice field = buffer_slice(&answer->field);

    answer->header = ANSWER_OTHER;
    if (answer->location.size == 0 && slice_equal_nocase(field, SLICE_LITERAL("location"))) {
        answer->header = ANSWER_LOCATION;
    } else if (slice_equal_nocase(field, SLICE_LITERAL("x-consul-index"))) {
        answer->header = ANSWER_INDEX;
        answer->index = 0;
    } else if (slice_equal_nocase(field, SLICE_LITERAL("x-consul-results-filtered-by-acls"))) {
        answer->filtered = true;
    }
    buffer_clear(&answer->field);
    return 0;
}

static int answer_on_value(llhttp_t *parser, const char *at, size_t length)
{
    struct answer *answer = parser->data;

    if (answer->header == ANSWER_INDEX) {
        for (size_t i = 0; i < length && at[i] >= '0' && at[i] <= '9'; i++) {
            /* Too many digits make the unsigned number wrap around, which only yields a wrong
             * index. */
            answer->index = answer->index * 10 + (uint64_t)(at[i] - '0');
        }
    }
    if (answer->header != ANSWER_LOCATION) {
        return 0;
    }
    if (answer->location.size + length <= ANSWER_LOCATION_BYTES_MAX) {
        buffer_append(&answer->location, at, length);
    } else {
        /* Drop a Location that is too long, because a truncated URL would point somewhere else. */
        buffer_clear(&answer->location);
        answer->header = ANSWER_OTHER;
    }
    return 0;
}

static int answer_on_headers_complete(llhttp_t *parser)
{
    struct answer *answer = parser->data;

    answer->head_done = parser->status_code >= 200;
    return answer->head_only ? 1 : 0; /* 1 tells llhttp that no body follows. */
}

static int answer_on_body(llhttp_t *parser, const char *at, size_t length)
{
    struct answer *answer = parser->data;
    struct buffer *body = &answer->body;

    buffer_append(body, at, length);
    if (body->size > 2 * answer->body_bytes_max) {
        const struct slice kept = answer_body(answer);

        memmove(body->data, kept.data, kept.size);
        body->size = kept.size;
    }
    return 0;
}

static int answer_on_complete(llhttp_t *parser)
{
    struct answer *answer = parser->data;

    if (parser->status_code < 200) {
        buffer_clear(&answer->reason); /* This was a 1xx response, and the final one follows. */
        buffer_clear(&answer->location);
        return 0;
    }
    answer->complete = true;
    return HPE_PAUSED;
}

void answer_begin(struct answer *answer, bool head_only, uint64_t body_bytes_max,
                  uint64_t bytes_max)
{
    assert(body_bytes_max > 0);
    assert(body_bytes_max <= SIZE_MAX / 2);
    answer->received_bytes = 0;
    answer->bytes_max = bytes_max;
    answer->body_bytes_max = body_bytes_max;
    answer->header = ANSWER_OTHER;
    answer->index = 0;
    answer->filtered = false;
    answer->head_only = head_only;
    answer->head_done = false;
    answer->complete = false;
    buffer_clear(&answer->reason);
    buffer_clear(&answer->body);
    buffer_clear(&answer->field);
    buffer_clear(&answer->location);

    llhttp_settings_init(&answer->settings);
    answer->settings.on_status = answer_on_status;
    answer->settings.on_header_field = answer_on_field;
    answer->settings.on_header_field_complete = answer_on_field_complete;
    answer->settings.on_header_value = answer_on_value;
    answer->settings.on_headers_complete = answer_on_headers_complete;
    answer->settings.on_body = answer_on_body;
    answer->settings.on_message_complete = answer_on_complete;
    llhttp_init(&answer->parser, HTTP_RESPONSE, &answer->settings);
    answer->parser.data = answer;
}

void answer_deinit(struct answer *answer)
{
    buffer_deinit(&answer->reason);
    buffer_deinit(&answer->body);
    buffer_deinit(&answer->field);
    buffer_deinit(&answer->location);
}

bool answer_feed(struct answer *answer, struct slice bytes, const char **problem)
{
    assert(answer->parser.data == answer);
    const llhttp_errno_t rc = llhttp_execute(&answer->parser, bytes.data, bytes.size);

    answer->received_bytes += bytes.size;
    const bool enough = answer->received_bytes > answer->bytes_max;
    if (answer->complete || (answer->head_done && (rc != HPE_OK || enough))) {
        return true;
    }
    if (rc != HPE_OK) {
        *problem = "net/http: HTTP/1.x transport connection broken: malformed HTTP response";
    } else if (enough) {
        *problem = "net/http: server response headers exceeded 1048576 bytes; aborted";
    }
    return rc != HPE_OK || enough;
}

bool answer_end(struct answer *answer)
{
    (void)llhttp_finish(&answer->parser); /* This completes a body that is delimited by EOF. */
    return answer->complete;
}

bool answer_has_status(const struct answer *answer)
{
    return answer->head_done;
}

unsigned answer_status(const struct answer *answer)
{
    assert(answer->head_done);
    return answer->parser.status_code;
}

struct slice answer_reason(const struct answer *answer)
{
    return buffer_slice(&answer->reason);
}

uint64_t answer_index(const struct answer *answer)
{
    return answer->index;
}

struct slice answer_location(const struct answer *answer)
{
    return buffer_slice(&answer->location);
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
