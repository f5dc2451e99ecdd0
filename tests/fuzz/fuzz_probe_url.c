/* Fuzzes the URLs of health checks. The input is a URL and the location of a redirect, separated by
 * a newline. */

#include <assert.h>

#include "server/net/check/probe_url.h"
#include "tests/fuzz/lines.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void follow(const struct probe_url *base, struct slice location)
{
    struct buffer resolved = {0}, problem = {0};
    struct probe_url next;

    probe_url_resolve(base, location, &resolved);
    if (probe_url_parse(buffer_slice(&resolved), &next, &problem)) {
        (void)probe_url_is_below(&next, base);
        /* The check's credentials follow a redirect that names no host. */
        assert(probe_location_names_host(location) || slice_equal(next.authority, base->authority));
    }
    buffer_deinit(&resolved);
    buffer_deinit(&problem);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct slice lines[2];
    struct buffer out = {0};
    struct probe_url url;

    lines_split(slice_from((const char *)data, size), lines, 2);
    probe_url_put_masked(&out, lines[0]);
    const size_t before_query = slice_before(buffer_slice(&out), '?').size;
    assert(before_query == out.size ||
           slice_equal(slice_from(out.data + before_query, out.size - before_query),
                       SLICE_LITERAL("?***")));
    if (probe_url_parse(lines[0], &url, &out)) {
        assert(url.host.size > 0);
        assert(probe_port_is_valid(probe_url_port(&url)));
        assert(probe_url_is_below(&url, &url));
        probe_url_put_user(&out, &url);
        follow(&url, lines[1]);
    }
    buffer_deinit(&out);
    lines_free(lines, 2);
    return 0;
}
