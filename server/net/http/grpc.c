/* Implements gRPC's framing: a message is preceded by a compression flag and its length as a
 * big-endian u32. */

#include "server/net/http/grpc.h"

#include <stdio.h>
#include <string.h>

size_t grpc_message_begin(struct buffer *out)
{
    buffer_put_u8(out, 0);
    buffer_put_u32(out, 0);
    return out->size;
}

void grpc_message_end(struct buffer *out, size_t start)
{
    const uint32_t size = htobe32((uint32_t)(out->size - start));

    if (!out->failed) {
        memcpy(out->data + start - sizeof(size), &size, sizeof(size));
    }
}

bool grpc_message_only(struct slice body, struct slice *message)
{
    struct reader it = reader_from(body);
    const bool compressed = reader_u8(&it) != 0;

    *message = reader_bytes(&it, __builtin_bswap32(reader_u32(&it)));
    return !compressed && reader_done(&it);
}

void grpc_respond(struct h2_stream *stream)
{
    const struct h2_header headers[] = {
        {SLICE_LITERAL(":status"), SLICE_LITERAL("200")},
        {SLICE_LITERAL("content-type"), SLICE_LITERAL(GRPC_CONTENT_TYPE)},
    };

    h2_respond(stream, headers, 2, false);
}

void grpc_finish(struct h2_stream *stream, bool responded, enum grpc_status status,
                 const char *message)
{
    char code[8];

    (void)snprintf(code, sizeof(code), "%d", (int)status);
    const struct h2_header headers[] = {
        {SLICE_LITERAL(":status"), SLICE_LITERAL("200")},
        {SLICE_LITERAL("content-type"), SLICE_LITERAL(GRPC_CONTENT_TYPE)},
        {SLICE_LITERAL("grpc-status"), slice_from_text(code)},
        {SLICE_LITERAL("grpc-message"), slice_from_text(message)},
    };

    if (responded) {
        h2_end(stream, headers + 2, 2);
    } else {
        h2_respond(stream, headers, 4, true);
    }
    h2_release(stream);
}
