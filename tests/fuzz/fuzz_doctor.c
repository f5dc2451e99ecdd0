/* Fuzzes the reports that hosts send during a run of doctor. Each line of the input is one
 * server's. */

#include <assert.h>
#include <stdlib.h>

#include "server/diagnostics/doctor/doctor_internal.h"
#include "tests/fuzz/lines.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    enum { HOSTS = 3 };
    struct doctor_round round = {.current = true, .host_count = HOSTS, .called_count = HOSTS};
    struct slice lines[HOSTS];
    struct buffer out = {0};

    round.hosts = calloc(HOSTS, sizeof(*round.hosts));
    assert(round.hosts != NULL);
    lines_split(slice_from((const char *)data, size), lines, HOSTS);
    for (size_t i = 0; i < HOSTS; i++) {
        round.hosts[i] = (struct doctor_host){.name = {(char)('a' + i)}, .server = i > 0};
        memcpy(&round.hosts[i].ticket, &(uint16_t){(uint16_t)i}, sizeof(uint16_t));
        (void)doctor_hosts_take_report(&round, &round.hosts[i].ticket, lines[i]);
    }
    doctor_hosts_compare(&round);
    buffer_append_char(&out, '{');
    doctor_put_findings(&round.findings, &(struct caller){.unrestricted = size % 2 == 0}, &out);
    buffer_append_char(&out, '}');
    json_t *result = json_loadb(out.data, out.size, 0, NULL);

    assert(result != NULL);
    json_decref(result);
    buffer_deinit(&out);
    doctor_hosts_deinit(&round);
    doctor_findings_deinit(&round.findings);
    lines_free(lines, HOSTS);
    return 0;
}
