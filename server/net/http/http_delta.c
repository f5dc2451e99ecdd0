/* Computes, parses and applies the difference between two response bodies. */

#include "server/net/http/http_delta.h"

#include <inttypes.h>
#include <string.h>

#define ZLIB_CONST
#include <zlib.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"

enum {
    DELTA_BLOCK_BYTES = 512,          /* memcmp skips equal bytes in blocks of this size. */
    DELTA_GZIP_WINDOW_BITS = 15 + 16, /* Adding 16 selects the gzip format. */
};

/* Returns how many of the first `most` bytes are equal before the first difference. */
static size_t common_prefix(const char *a, const char *b, size_t most)
{
    size_t size = 0;

    while (most - size >= DELTA_BLOCK_BYTES && memcmp(a + size, b + size, DELTA_BLOCK_BYTES) == 0) {
        size += DELTA_BLOCK_BYTES;
    }
    while (size < most && a[size] == b[size]) {
        size++;
    }
    return size;
}

/* Like common_prefix, from the end. */
static size_t common_suffix(const char *a, const char *b, size_t most)
{
    size_t rest = most;

    while (rest >= DELTA_BLOCK_BYTES &&
           memcmp(a + rest - DELTA_BLOCK_BYTES, b + rest - DELTA_BLOCK_BYTES, DELTA_BLOCK_BYTES) ==
               0) {
        rest -= DELTA_BLOCK_BYTES;
    }
    while (rest > 0 && a[rest - 1] == b[rest - 1]) {
        rest--;
    }
    return most - rest;
}

struct http_delta http_delta_between(struct slice base, struct slice body, uint64_t id)
{
    const size_t shorter = min_u64(base.size, body.size);
    const size_t prefix = common_prefix(base.data, body.data, shorter);
    const size_t rest = shorter - prefix;

    return (struct http_delta){
        .id = id,
        .size = body.size,
        .prefix = prefix,
        .suffix = common_suffix(base.data + base.size - rest, body.data + body.size - rest, rest),
    };
}

struct slice http_delta_payload(const struct http_delta *delta, struct slice body)
{
    return slice_from(body.data + delta->prefix, body.size - delta->prefix - delta->suffix);
}

void http_delta_put_header(struct buffer *out, const struct http_delta *delta)
{
    buffer_printf(out, HTTP_DELTA_HEADER ": %" PRIu64 " %zu %zu %zu\r\n", delta->id, delta->size,
                  delta->prefix, delta->suffix);
}

bool http_delta_parse(struct slice value, struct http_delta *out)
{
    uint64_t id, size, prefix, suffix;

    if (!decimal_parse(slice_take_field(&value, ' '), UINT64_MAX, &id) || id == 0 ||
        !decimal_parse(slice_take_field(&value, ' '), HTTP_DELTA_BODY_BYTES_MAX, &size) ||
        !decimal_parse(slice_take_field(&value, ' '), size, &prefix) ||
        !decimal_parse(value, size - prefix, &suffix)) {
        return false;
    }
    *out = (struct http_delta){.id = id, .size = size, .prefix = prefix, .suffix = suffix};
    return true;
}

/* Returns true if `in` is one gzip member of exactly `size` bytes, which are then in `out`. */
static bool delta_inflate(struct slice in, char *out, size_t size)
{
    z_stream stream = {.next_in = (const unsigned char *)in.data,
                       .avail_in = (unsigned)in.size,
                       .next_out = (unsigned char *)out,
                       .avail_out = (unsigned)size};

    if (inflateInit2(&stream, DELTA_GZIP_WINDOW_BITS) != Z_OK) {
        return false;
    }
    const bool ended = inflate(&stream, Z_FINISH) == Z_STREAM_END;

    (void)inflateEnd(&stream); /* This cannot fail on a valid stream. */
    return ended && stream.total_in == in.size && stream.total_out == size;
}

bool http_delta_apply(const struct http_delta *delta, struct slice base, struct slice payload,
                      bool gzip, struct buffer *out)
{
    const size_t reused = delta->prefix + delta->suffix;
    const size_t changed = delta->size - reused;
    char *at = reused <= base.size ? buffer_reserve(out, delta->size) : NULL;

    if (at == NULL ||
        (gzip ? !delta_inflate(payload, at + delta->prefix, changed) : payload.size != changed)) {
        return false;
    }
    buffer_append(out, base.data, delta->prefix);
    if (gzip) {
        out->size += changed;
    } else {
        buffer_append_slice(out, payload);
    }
    buffer_append(out, base.data + base.size - delta->suffix, delta->suffix);
    return true;
}
