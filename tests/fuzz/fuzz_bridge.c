/* Fuzzes the translation of HTTP requests to Consul's RPC. The input is a request, a NUL and the
 * server's reply, each of which arrives in two chunks. A call must be well-formed MessagePack, and
 * a response must be well-formed HTTP. */

#include <assert.h>

#include "server/cluster/consul/bridge_internal.h"
#include "server/net/http/http_response.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_response(const struct bridge_call *call)
{
    struct http_response response = {0};
    const char *problem = NULL;

    http_response_begin(&response,
                        slice_starts_with(buffer_slice(&call->path), SLICE_LITERAL("HEAD ")),
                        SIZE_MAX / 2, UINT64_MAX);
    const bool complete = http_response_feed(&response, buffer_slice(&call->to_client), &problem) ||
                          http_response_end(&response);

    assert(complete && problem == NULL);
    http_response_deinit(&response);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct bridge_call call = {.datacenter = "dc1", .node_name = "node"};
    struct reader input = reader_from(slice_from((const char *)data, size));
    const size_t request_bytes = size == 0 ? 0 : strnlen(input.at, size);

    bridge_call_request(&call, reader_bytes(&input, request_bytes / 2));
    bridge_call_request(&call, reader_bytes(&input, request_bytes - request_bytes / 2));
    if (call.phase == BRIDGE_CALLED && (call.route->flags & BRIDGE_SNAPSHOT) == 0) {
        struct reader it = reader_from(buffer_slice(&call.to_server));
        uint64_t values = 2;

        assert(pack_skip(&it, &values) && reader_done(&it));
    }
    (void)reader_u8(&input);
    const size_t reply_bytes = (size_t)(input.end - input.at);

    (void)(bridge_call_reply(&call, reader_bytes(&input, reply_bytes / 2)) &&
           bridge_call_reply(&call, reader_bytes(&input, reply_bytes - reply_bytes / 2)) &&
           bridge_call_reply(&call, SLICE_EMPTY));
    if (call.phase == BRIDGE_DONE) {
        check_response(&call);
    }
    bridge_call_deinit(&call);
    return 0;
}
