/* Fuzzes the deltas of watched responses. The input is the value of the header, a line with the
 * base, and the payload. The last two also serve as a pair of bodies for a round trip. */

#include <assert.h>

#include "server/net/http/http_delta.h"
#include "server/net/http/http_head.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void decode(struct slice value, struct slice base, struct slice payload, bool gzip)
{
    struct http_delta delta;
    struct buffer body = {0};

    if (http_delta_parse(value, &delta)) {
        const bool applied = http_delta_apply(&delta, base, payload, gzip, &body);

        assert(body.size == (applied ? delta.size : 0));
        assert(!applied || gzip ||
               slice_equal(http_delta_payload(&delta, buffer_slice(&body)), payload));
    }
    buffer_deinit(&body);
}

static void round_trip(struct slice base, struct slice body)
{
    const struct http_delta sent = http_delta_between(base, body, 1);
    struct buffer head = {0}, rebuilt = {0};
    struct http_delta received;

    buffer_append_text(&head, "HTTP/1.1 200 OK\r\n");
    http_delta_put_header(&head, &sent);
    buffer_append_text(&head, "\r\n");
    if (http_delta_parse(http_head_value(buffer_slice(&head), HTTP_DELTA_HEADER), &received)) {
        const bool applied =
            http_delta_apply(&received, base, http_delta_payload(&sent, body), false, &rebuilt);

        assert(applied);
        assert(slice_equal(buffer_slice(&rebuilt), body));
    } else {
        assert(body.size > HTTP_DELTA_BODY_BYTES_MAX);
    }
    buffer_deinit(&head);
    buffer_deinit(&rebuilt);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct slice rest = slice_from((const char *)data, size);
    const struct slice value = slice_take_field(&rest, '\n');
    const struct slice base = slice_take_field(&rest, '\n');

    decode(value, base, rest, false);
    decode(value, base, rest, true);
    round_trip(base, rest);
    return 0;
}
