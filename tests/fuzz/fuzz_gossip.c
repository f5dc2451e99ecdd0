/* Fuzzes gossip datagrams. The receiving member must not crash or send oversized datagrams, and
 * must still be able to exchange its state with another member. */

#include <assert.h>
#include <stdlib.h>

#include "tests/fuzz/gossip_member.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct gossip_address from = {.ip = {192, 0, 2, 9}, .ip_size = 4, .port = 8301};
    struct gossip *member = fuzz_member("m1", NULL);
    struct gossip *other = fuzz_member("m2", NULL);
    struct buffer request = {0};
    struct buffer response = {0};
    struct gossip_scan scan = {0};
    struct errmsg err;

    if (size <= GOSSIP_PACKET_BYTES_MAX) {
        gossip_receive(member, 1, &from, slice_from((const char *)data, size));
        const uint64_t now_us = fuzz_tick(member, 1, 20);
        gossip_join(member, &request);
        assert(gossip_scan_stream(&scan, buffer_slice(&request)));
        gossip_serve(other, 1, &from, buffer_slice(&request), &response);
        assert(gossip_receive_response(member, now_us, buffer_slice(&response), &err));
    }
    buffer_deinit(&request);
    buffer_deinit(&response);
    gossip_free(member);
    gossip_free(other);
    return 0;
}
