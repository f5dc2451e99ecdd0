/* Fuzzes the parsers of Patroni's keys, session names and member values. The input is a key, a
 * session name, a host and a value, separated by newlines. */

#include <assert.h>

#include "server/state/patroni/patroni.h"
#include "tests/fuzz/lines.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    enum { KEY, SESSION, HOST, VALUE, LINES };
    struct slice lines[LINES];
    struct slice prefix, member, scope;
    struct buffer name = {0};

    lines_split(slice_from((const char *)data, size), lines, LINES);
    if (patroni_leader_key(lines[KEY], &prefix)) {
        assert(prefix.size + PATRONI_LEADER.size == lines[KEY].size);
    }
    for (prefix = SLICE_EMPTY; patroni_member_key_next(lines[KEY], &prefix, &member);) {
        assert(prefix.size + PATRONI_MEMBERS.size + member.size == lines[KEY].size);
        if (patroni_session_matches(lines[SESSION], prefix, member, &scope)) {
            assert(scope.size + 1 + member.size == lines[SESSION].size);
        }
    }
    patroni_service_name(&name, lines[SESSION]);
    assert(name.size == 0 || memchr(name.data, '/', name.size) == NULL);
    /* A member has only one port. */
    assert(!patroni_member_is_at(lines[VALUE], lines[HOST], 5432) ||
           !patroni_member_is_at(lines[VALUE], lines[HOST], 5433));
    (void)patroni_member_leads(lines[VALUE]);
    buffer_deinit(&name);
    lines_free(lines, LINES);
    return 0;
}
