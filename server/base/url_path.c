/* Removes empty segments, "." and ".." from paths. */

#include "server/base/url_path.h"

void url_path_clean(struct buffer *out, struct slice path)
{
    const size_t start = out->size;
    size_t at = 0;

    while (at < path.size) {
        size_t end;

        while (at < path.size && path.data[at] == '/') {
            at++;
        }
        for (end = at; end < path.size && path.data[end] != '/'; end++) {
        }
        const struct slice segment = {path.data + at, end - at};

        at = end;
        if (segment.size == 0 || slice_equal(segment, SLICE_LITERAL("."))) {
            continue;
        }
        if (slice_equal(segment, SLICE_LITERAL(".."))) {
            while (out->size > start && out->data[--out->size] != '/') {
            }
            continue;
        }
        buffer_append_char(out, '/');
        buffer_append_slice(out, segment);
    }
    if (out->size == start || (path.size > 0 && path.data[path.size - 1] == '/')) {
        buffer_append_char(out, '/');
    }
}
