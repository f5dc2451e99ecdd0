/* Fuzzes the check of local/pgbouncer.ini. A refusal has a message, and the line ends that Windows
 * writes change nothing. */

#include <stdint.h>
#include <stdlib.h>

#include "server/cli/site/site_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct site site, windows;
    struct buffer text = {0};

    for (size_t i = 0; i < size; i++) {
        if (data[i] == '\n') {
            buffer_append_char(&text, '\r');
        }
        buffer_append_char(&text, (char)data[i]);
    }
    site_init(&site, "site");
    site_init(&windows, "site");
    const bool good = site_pgbouncer_parse(&site, "ini", slice_from((const char *)data, size));

    if (good != site_pgbouncer_parse(&windows, "ini", buffer_slice(&text)) ||
        !json_equal(site.pgbouncer, windows.pgbouncer) || (!good && site.err.text[0] == '\0')) {
        abort();
    }
    site_deinit(&site);
    site_deinit(&windows);
    buffer_deinit(&text);
    return 0;
}
