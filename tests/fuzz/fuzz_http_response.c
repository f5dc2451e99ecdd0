/* Fuzzes the parser for the HTTP responses that health checks and the command line receive. The
 * outcome must be the same whether the input arrives at once or byte by byte. fuzz_http.c and
 * fuzz_bridge.c cover requests. */

#include <assert.h>

#include "server/net/http/http_response.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_BODY_BYTES_MAX = 16 };

static void parse(struct http_response *response, struct slice input, size_t step_bytes)
{
    const char *problem = NULL;
    bool stopped = false;

    http_response_begin(response, false, FUZZ_BODY_BYTES_MAX, UINT64_MAX);
    for (size_t at = 0; at < input.size && !stopped; at += step_bytes) {
        stopped = http_response_feed(response, slice_from(input.data + at, step_bytes), &problem);
    }
    assert(!stopped || http_response_has_status(response) == (problem == NULL));
    assert(response->body.size <= 2 * (size_t)FUZZ_BODY_BYTES_MAX);
    (void)http_response_end(response);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice input = slice_from((const char *)data, size);
    struct http_response whole = {0}, split = {0};

    parse(&whole, input, size);
    parse(&split, input, 1);
    assert(whole.status == split.status);
    assert(whole.complete == split.complete);
    assert(http_response_index(&whole) == http_response_index(&split));
    assert(slice_equal(http_response_reason(&whole), http_response_reason(&split)));
    assert(slice_equal(http_response_location(&whole), http_response_location(&split)));
    assert(slice_equal(http_response_body(&whole), http_response_body(&split)));
    http_response_deinit(&whole);
    http_response_deinit(&split);
    return 0;
}
