/* Fuzzes a line of /etc/hosts. Each address and name must be a word of the line that precedes any
 * comment. */

#include <assert.h>
#include <stdint.h>

#include "server/net/hosts_file.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void fuzz_visit(void *context, struct slice address, struct slice name)
{
    const struct slice *line = context;
    const char *end = name.data + name.size;

    assert(address.size > 0 && name.size > 0);
    assert(line->data <= address.data && address.data + address.size < name.data);
    assert(end <= line->data + line->size);
    assert(memchr(line->data, '#', (size_t)(end - line->data)) == NULL);
    assert(memchr(name.data, ' ', name.size) == NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct slice line = slice_from((const char *)data, size);

    hosts_file_parse_line(line, fuzz_visit, &line);
    return 0;
}
