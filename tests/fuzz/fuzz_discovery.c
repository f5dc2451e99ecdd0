/* Fuzzes an entry of retry_join, which is the first line, and its program's output, which is the
 * rest. */

#include <assert.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "server/gossip/discovery.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *entry = strndup((const char *)data, size);
    struct discovery_result result;

    assert(entry != NULL);
    const size_t entry_size = strcspn(entry, "\n");

    entry[entry_size] = '\0';
    const struct slice output = slice_from((const char *)data + entry_size, size - entry_size);
    const struct slice label = discovery_label(entry);

    assert(label.size <= entry_size);
    discovery_parse(entry, output, true, 8301, &result);
    assert(result.found.count <= RESOLVE_ADDRESSES_MAX);
    discovery_parse(entry, output, false, 8301, &result);
    assert(result.found.count == 0);
    free(entry);
    return 0;
}
