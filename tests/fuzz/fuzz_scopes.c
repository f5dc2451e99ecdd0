/* Fuzzes the lists of Patroni clusters that agents send with a peek, and the reports about them. */

#include <assert.h>
#include <stdint.h>

#include "server/gossip/scopes.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static enum scope_state state_by_size(void *context, struct slice scope)
{
    (void)context;
    return scope.size % 2 == 0 ? SCOPE_RESTORED : SCOPE_ABSENT;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct slice input = slice_from((const char *)data, size);
    struct scopes scopes = {.count = 0};
    struct buffer report = {0};
    struct slice scope;

    scopes_report(input, state_by_size, NULL, &report);
    assert(report.size <= SCOPES_BYTES_MAX + SCOPES_MAX + 1);
    for (struct slice rest = input; scopes_next(&rest, &scope);) {
        if (scopes_add(&scopes, scope)) {
            (void)scopes_find(input, scope);
        }
    }
    buffer_clear(&report);
    scopes_report(scopes_text(&scopes), state_by_size, NULL, &report);
    for (struct slice rest = scopes_text(&scopes); scopes_next(&rest, &scope);) {
        assert(scopes_find(buffer_slice(&report), scope) == state_by_size(NULL, scope));
    }
    buffer_deinit(&report);
    return 0;
}
