/* Writes catalog records through each way into the state, and then reads them through each way out.
 * No record may stop the process or make a response or a snapshot unreadable. A restore must find
 * no fault in records that were validated when they were written.
 *
 * The input is a sequence of writes, separated by form feeds. The first byte of a write selects an
 * enum records_way. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/base/log.h"
#include "tests/unit/support/records_fixture.h"

enum { FUZZ_WRITES_MAX = 8 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct http_fixture fixture;
    struct buffer report = {0};
    bool validated = true;

    log_level_set(LOG_ERROR);
    records_open(&fixture);
    for (size_t i = 0, at = 0; i < FUZZ_WRITES_MAX && at < size; i++, at++) {
        const enum records_way way = (enum records_way)(data[at++] % RECORDS_WAYS);
        const size_t start = at;

        while (at < size && data[at] != '\f') {
            at++;
        }
        validated = validated && way != RECORDS_OLD_LEADER;
        (void)records_write(&fixture, way, slice_from((const char *)data + start, at - start));
    }
    records_read_all(&fixture);
    const bool restored = records_restore(&fixture, false, &report);

    assert(restored);
    assert(!validated || report.size == 0);
    records_read_all(&fixture);
    /* Consul's format cannot hold every name, so this restore may fail. */
    (void)records_restore(&fixture, true, &report);
    records_read_all(&fixture);
    buffer_deinit(&report);
    http_fixture_close(&fixture);
    return 0;
}
