/* Fuzzes the gossip messages that arrive over TCP. The code that looks for the end of a message
 * must give the same result whether the bytes arrive in parts or all at once. The member under test
 * must respond with a complete message or with nothing. */

#include "tests/fuzz/gossip_member.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct gossip_address from = {.ip = {192, 0, 2, 9}, .ip_size = 4, .port = 8301};
    const struct slice received = slice_from((const char *)data, size);
    struct gossip *member = fuzz_member("m1", NULL);
    struct buffer response = {0};
    struct gossip_scan scan = {0};
    struct gossip_scan response_scan = {0};
    struct gossip_scan at_once = {0};
    struct errmsg err;
    bool whole = false;

    for (size_t cut = 0; cut <= size && !whole; cut += 1 + cut / 8) {
        whole = gossip_scan_stream(&scan, slice_from(received.data, cut));
    }
    assert(!whole || gossip_scan_stream(&at_once, received));
    gossip_serve(member, 1, &from, received, &response);
    assert(response.size == 0 || gossip_scan_stream(&response_scan, buffer_slice(&response)));
    (void)gossip_receive_response(member, 2, received, &err);
    (void)fuzz_tick(member, 2, 3);
    buffer_deinit(&response);
    gossip_free(member);
    return 0;
}
