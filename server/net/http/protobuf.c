/* Implements the wire format of Protocol Buffers (protobuf.dev/programming-guides/encoding). */

#include "server/net/http/protobuf.h"

#include <string.h>

#include "server/base/rune.h"

enum { WIRE_VARINT = 0, WIRE_64 = 1, WIRE_DELIMITED = 2, WIRE_32 = 5, VARINT_BYTES = 10 };

static size_t varint_encode(uint64_t value, char out[VARINT_BYTES])
{
    size_t size = 0;

    for (; value >= 0x80; value >>= 7) {
        out[size++] = (char)(value | 0x80);
    }
    out[size++] = (char)value;
    return size;
}

static void varint_put(struct buffer *out, uint64_t value)
{
    char bytes[VARINT_BYTES];

    buffer_append(out, bytes, varint_encode(value, bytes));
}

static uint64_t varint_read(struct reader *it)
{
    uint64_t value = 0;

    for (unsigned shift = 0; shift < 64; shift += 7) {
        const uint8_t byte = reader_u8(it);

        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) {
            return value;
        }
    }
    it->failed = true;
    return 0;
}

void protobuf_put_number(struct buffer *out, uint32_t field, uint64_t value)
{
    if (value != 0) {
        varint_put(out, (uint64_t)field << 3 | WIRE_VARINT);
        varint_put(out, value);
    }
}

size_t protobuf_begin(struct buffer *out, uint32_t field)
{
    varint_put(out, (uint64_t)field << 3 | WIRE_DELIMITED);
    /* Most lengths fit in this one byte, and protobuf_end then moves nothing. */
    buffer_append_char(out, 0);
    return out->size;
}

void protobuf_end(struct buffer *out, size_t start)
{
    char length[VARINT_BYTES];
    const size_t size = out->size - start;
    const size_t extra = varint_encode(size, length) - 1;

    if (extra > 0) {
        buffer_append(out, length, extra);
    }
    if (out->failed) {
        return;
    }
    if (extra > 0) {
        memmove(out->data + start + extra, out->data + start, size);
    }
    memcpy(out->data + start - 1, length, extra + 1);
}

void protobuf_put_element(struct buffer *out, uint32_t field, struct slice text)
{
    const size_t start = protobuf_begin(out, field);
    size_t copied = 0;

    for (size_t at = 0; at < text.size;) {
        const size_t size = rune_size(text, at);

        if (size == 0) {
            buffer_append(out, text.data + copied, at - copied);
            buffer_append_text(out, "\xef\xbf\xbd");
            copied = at + 1;
        }
        at += size == 0 ? 1 : size;
    }
    if (copied < text.size) {
        buffer_append(out, text.data + copied, text.size - copied);
    }
    protobuf_end(out, start);
}

void protobuf_put_text(struct buffer *out, uint32_t field, struct slice text)
{
    if (text.size > 0) {
        protobuf_put_element(out, field, text);
    }
}

bool protobuf_next(struct reader *it, struct protobuf_field *out)
{
    if (it->failed || it->at == it->end) {
        return false;
    }
    const uint64_t key = varint_read(it);

    *out = (struct protobuf_field){.number = (uint32_t)(key >> 3), .bytes = SLICE_EMPTY};
    switch (key & 7) {
    case WIRE_VARINT:
        out->value = varint_read(it);
        break;
    case WIRE_64:
        out->value = reader_u64(it);
        break;
    case WIRE_32:
        out->value = reader_u32(it);
        break;
    case WIRE_DELIMITED: {
        const uint64_t size = varint_read(it);

        out->delimited = true;
        out->bytes = reader_bytes(it, size < SIZE_MAX ? (size_t)size : SIZE_MAX);
        break;
    }
    default:
        it->failed = true;
    }
    it->failed = it->failed || out->number == 0 || key > UINT32_MAX;
    return !it->failed;
}
