/* Fuzzes the RPC protocols of Consul's agents. The input arrives in two chunks and is translated
 * into an HTTP request. It must not be able to inject lines into that request, and all memory must
 * be released. The input is also decoded as a record and converted to JSON, and that JSON must
 * convert back to a record. JSON must give the same record whether it arrives whole or in parts. */

#include <assert.h>
#include <stdlib.h>

#include "server/api/consul/rpc/rpc.h"
#include "server/state/json/record_pack.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static enum rpc_service fuzz_service(void *context)
{
    (void)context;
    return RPC_SERVES_ALL;
}

static void fuzz_freshness(void *context, struct consensus_freshness *out)
{
    *out = (struct consensus_freshness){.known_leader = context == NULL};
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
    adapter->forget(state);
    assert(adapter->cost(state) == 0);
    free(state);
    buffer_deinit(&request);
    buffer_deinit(&reply);
}

static void fuzz_parts(struct slice json)
{
    struct buffer whole = {0}, parts = {0};
    struct record_packer packer = {0};
    struct slice rest = slice_from(json.data, 0);
    bool ok = true;

    for (size_t at = 0; ok && at < json.size; at++) {
        rest.size++;
        ok = record_packer_feed(&packer, &parts, &rest, false);
    }
    ok = ok && record_packer_feed(&packer, &parts, &rest, true);
    assert(record_from_json(&whole, json) == ok);
    assert(!ok || slice_equal(buffer_slice(&whole), buffer_slice(&parts)));
    buffer_deinit(&whole);
    buffer_deinit(&parts);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice bytes = slice_from((const char *)data, size);
    struct buffer json = {0}, packed = {0};

    fuzz_adapter(&rpc_yamux, bytes);
    fuzz_adapter(&rpc_snapshots, bytes);
    fuzz_adapter(&rpc_signing, bytes);
    assert(!record_to_json(&json, bytes) || record_from_json(&packed, buffer_slice(&json)));
    fuzz_parts(buffer_slice(&json));
    fuzz_parts(bytes);
    buffer_deinit(&json);
    buffer_deinit(&packed);
    return 0;
}
