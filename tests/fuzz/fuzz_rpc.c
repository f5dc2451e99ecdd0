/* Fuzzes the RPC protocols of Consul's agents. The input arrives in two chunks and is translated
 * into an HTTP request. It must not be able to inject lines into that request, and all memory must
 * be released. The input is also decoded as a record and converted to JSON, and that JSON must
 * convert back to a record. */

#include <assert.h>
#include <stdlib.h>

#include "server/consul/records/record_pack.h"
#include "server/consul/rpc/rpc.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static enum rpc_service fuzz_service(void *context)
{
    (void)context;
    return RPC_SERVES_ALL;
}

static void fuzz_freshness(void *context, struct replica_freshness *out)
{
    *out = (struct replica_freshness){.known_leader = context == NULL};
}

static void fuzz_adapter(const struct http_adapter *adapter, struct slice bytes)
{
    static const uint64_t value_bytes_max = 4096;
    struct rpc rpc = {.value_bytes_max = &value_bytes_max,
                      .datacenter = "dc1",
                      .service = fuzz_service,
                      .freshness = fuzz_freshness};
    struct buffer request = {0}, reply = {0};
    void *state = calloc(1, adapter->state_bytes);
    const size_t half = bytes.size / 2;

    if (adapter->hear(&rpc, state, slice_from(bytes.data, half), &request) &&
        adapter->hear(&rpc, state, slice_from(bytes.data + half, bytes.size - half), &request) &&
        request.size > 0) {
        buffer_append_char(&request, '\0');
        const char *target = strchr(request.data, ' ') + 1;

        assert(slice_starts_with(slice_from_text(target + strcspn(target, " \r\n")),
                                 SLICE_LITERAL(" HTTP/1.1\r\nHost: rpc\r\n")));
        assert(adapter->say(&rpc, state,
                            SLICE_LITERAL("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]"),
                            &reply) &&
               reply.size > 0);
    }
    adapter->forget(&rpc, state, true);
    assert(adapter->cost(state) == 0);
    free(state);
    buffer_deinit(&request);
    buffer_deinit(&reply);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice bytes = slice_from((const char *)data, size);
    struct buffer json = {0}, packed = {0};

    fuzz_adapter(&rpc_yamux, bytes);
    fuzz_adapter(&rpc_snapshots, bytes);
    fuzz_adapter(&rpc_signing, bytes);
    assert(!record_to_json(&json, bytes) || record_from_json(&packed, buffer_slice(&json)));
    (void)record_from_json(&packed, bytes);
    buffer_deinit(&json);
    buffer_deinit(&packed);
    return 0;
}
