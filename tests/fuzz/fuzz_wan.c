/* Fuzzes the parser of serf/remote.snapshot. Every server that it returns must have a valid name in
 * another datacenter. */

#include <assert.h>

#include "server/gossip/wan.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct wan_remembered servers[WAN_REMEMBERED_MAX];
    const size_t count = wan_parse_snapshot(slice_from((const char *)data, size),
                                            SLICE_LITERAL("dc1"), size % 2 == 0, servers);

    assert(count <= WAN_REMEMBERED_MAX);
    for (size_t i = 0; i < count; i++) {
        const struct slice name = slice_from_text(servers[i].name);

        assert(wan_name_is_valid(name));
        assert(!slice_equal(wan_datacenter(name), SLICE_LITERAL("dc1")));
        assert(servers[i].port != 0);
    }
    return 0;
}
