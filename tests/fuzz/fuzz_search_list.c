/* Fuzzes resolv.conf. Every resulting name must be absolute and begin with the host name. */

#include <assert.h>
#include <stdint.h>

#include "server/net/search_list.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct buffer names = {0};

    search_list_expand(slice_from((const char *)data, size), SLICE_LITERAL("db.dc"), &names);
    assert(names.size > 0);
    for (size_t at = 0; at < names.size; at += strlen(names.data + at) + 1) {
        const struct slice name = slice_from_text(names.data + at);

        assert(slice_starts_with(name, SLICE_LITERAL("db.dc.")));
        assert(name.data[name.size - 1] == '.');
    }
    buffer_deinit(&names);
    return 0;
}
