/* Implements gRPC's framing: a message is preceded by a compression flag and its length as a
 * big-endian u32. */

#include "server/net/http/grpc.h"

#include <stdio.h>
#include <string.h>

/* Buffer size for the text of a gRPC status. A longer text is truncated. */
enum { GRPC_MESSAGE_BYTES_MAX = 1024 };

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

/* Writes `message` with the percent-encoding of the header grpc-message. */
static void grpc_escape(const char *message, char out[static GRPC_MESSAGE_BYTES_MAX])
{
    size_t size = 0;

    for (const char *at = message; *at != '\0' && size + 4 <= GRPC_MESSAGE_BYTES_MAX; at++) {
        const unsigned char byte = (unsigned char)*at;

        if (byte >= ' ' && byte <= '~' && byte != '%') {
            out[size++] = *at;
        } else {
            size += (size_t)snprintf(out + size, 4, "%%%02X", byte);
        }
    }
    out[size] = '\0';
}

/* `pushback` is the value of grpc-retry-pushback-ms, or empty. */
static void grpc_end(struct h2_stream *stream, bool responded, enum grpc_status status,
                     const char *message, const char *pushback)
{
    char code[8], escaped[GRPC_MESSAGE_BYTES_MAX];

    (void)snprintf(code, sizeof(code), "%d", (int)status);
    grpc_escape(message, escaped);
    const struct h2_header headers[] = {
        {SLICE_LITERAL(":status"), SLICE_LITERAL("200")},
        {SLICE_LITERAL("content-type"), SLICE_LITERAL(GRPC_CONTENT_TYPE)},
        {SLICE_LITERAL("grpc-status"), slice_from_text(code)},
        {SLICE_LITERAL("grpc-message"), slice_from_text(escaped)},
        {SLICE_LITERAL("grpc-retry-pushback-ms"), slice_from_text(pushback)},
    };

    if (responded) {
        h2_end(stream, headers + 2, 2);
    } else {
        h2_respond(stream, headers, pushback[0] == '\0' ? 4 : 5, true);
    }
    h2_release(stream);
}

void grpc_finish(struct h2_stream *stream, bool responded, enum grpc_status status,
                 const char *message)
{
    grpc_end(stream, responded, status, message, "");
}

void grpc_refuse(struct h2_stream *stream, enum grpc_status status, const char *message,
                 unsigned retry_ms)
{
    char pushback[12];

    (void)snprintf(pushback, sizeof(pushback), "%u", retry_ms);
    grpc_end(stream, false, status, message, pushback);
}
