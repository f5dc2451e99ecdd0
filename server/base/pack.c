/* Reads MessagePack without allocating memory, and writes it into buffers. */

#include "server/base/pack.h"

#include <assert.h>
#include <endian.h>
#include <string.h>

static int pack_append(void *out, const char *data, size_t size)
{
    buffer_append(out, data, size);
    return 0;
}

msgpack_packer pack_into(struct buffer *out)
{
    msgpack_packer packer;

    msgpack_packer_init(&packer, out, pack_append);
    return packer;
}

void pack_raw(msgpack_packer *packer, struct slice bytes)
{
    if (bytes.data == NULL) {
        msgpack_pack_nil(packer);
        return;
    }
    msgpack_pack_v4raw(packer, bytes.size);
    msgpack_pack_v4raw_body(packer, bytes.data, bytes.size);
}

/* A table indexed by the first byte of a value, from 0xc0 to 0xdf. Each entry gives the kind of
 * value, and the size in bytes of the number or length that follows the first byte. */
static const struct {
    uint8_t kind;
    uint8_t number_bytes;
} pack_forms[32] = {
    {PACK_NIL, 0},    {0, 0},           {PACK_BOOL, 0},   {PACK_BOOL, 0},   /* c0 */
    {PACK_RAW, 1},    {PACK_RAW, 2},    {PACK_RAW, 4},    {PACK_OTHER, 1},  /* c4 */
    {PACK_OTHER, 2},  {PACK_OTHER, 4},  {PACK_REAL, 4},   {PACK_REAL, 8},   /* c8 */
    {PACK_NUMBER, 1}, {PACK_NUMBER, 2}, {PACK_NUMBER, 4}, {PACK_NUMBER, 8}, /* cc: unsigned */
    {PACK_NUMBER, 1}, {PACK_NUMBER, 2}, {PACK_NUMBER, 4}, {PACK_NUMBER, 8}, /* d0: signed */
    {PACK_OTHER, 0},  {PACK_OTHER, 0},  {PACK_OTHER, 0},  {PACK_OTHER, 0},  /* d4: fixext */
    {PACK_OTHER, 0},  {PACK_RAW, 1},    {PACK_RAW, 2},    {PACK_RAW, 4},    /* d8 */
    {PACK_LIST, 2},   {PACK_LIST, 4},   {PACK_MAP, 2},    {PACK_MAP, 4},    /* dc */
};

static uint64_t read_big_endian(struct reader *reader, size_t size)
{
    uint64_t number = 0;

    for (size_t i = 0; i < size; i++) {
        number = number << 8 | reader_u8(reader);
    }
    return number;
}

static double real_from(uint64_t bits, size_t size)
{
    const uint32_t half = (uint32_t)bits;
    float single;
    double real;

    memcpy(&single, &half, sizeof(single));
    memcpy(&real, &bits, sizeof(real));
    return size == sizeof(single) ? (double)single : real;
}

/* Decodes the first byte of a MessagePack value in one of the short forms (fixint, fixstr, fixarray
 * or fixmap), which lie outside 0xc0 to 0xdf. Such a byte contains the number or length itself. */
static struct pack_value small_value(uint8_t first)
{
    if (first >= 0xe0) {
        return (struct pack_value){.kind = PACK_NUMBER, .number = (uint64_t)(int8_t)first};
    }
    if (first >= 0xa0) {
        return (struct pack_value){.kind = PACK_RAW, .number = first & 0x1f};
    }
    if (first >= 0x80) {
        return (struct pack_value){.kind = first < 0x90 ? PACK_MAP : PACK_LIST,
                                   .number = first & 0x0f};
    }
    return (struct pack_value){.kind = PACK_NUMBER, .number = first};
}

bool pack_read(struct reader *reader, struct pack_value *value)
{
    const uint8_t first = reader_u8(reader);

    if (first < 0xc0 || first >= 0xe0) {
        *value = small_value(first);
    } else {
        const size_t size = pack_forms[first - 0xc0].number_bytes;

        *value = (struct pack_value){.kind = pack_forms[first - 0xc0].kind,
                                     .number = read_big_endian(reader, size)};
        if (value->kind == PACK_BOOL) {
            value->number = first == 0xc3;
        } else if (value->kind == PACK_REAL) {
            value->real = real_from(value->number, size);
        } else if (first >= 0xd0 && first <= 0xd3) {
            const unsigned unused = 64 - 8 * (unsigned)size;

            assert(size > 0);
            value->number = (uint64_t)((int64_t)(value->number << unused) >> unused);
        } else if (value->kind == PACK_OTHER) {
            /* Skip an extension, which is a type byte followed by data. The data is 1, 2, 4, 8 or
             * 16 bytes for the fixed forms, and has an explicit length otherwise. */
            assert(size > 0 || first >= 0xd4);
            (void)reader_bytes(
                reader, 1 + (size == 0 ? (size_t)1 << (first - 0xd4) : (size_t)value->number));
        }
    }
    if (value->kind == PACK_RAW) {
        value->bytes = reader_bytes(reader, (size_t)value->number);
    }
    reader->failed |= value->kind == 0;
    return !reader->failed;
}

struct slice pack_read_raw(struct reader *reader)
{
    struct pack_value value;

    /* Almost all field names and gossip tags have the short form (fixstr). */
    if (!reader->failed && reader->at < reader->end && ((uint8_t)*reader->at & 0xe0) == 0xa0) {
        const struct slice bytes = reader_bytes(reader, reader_u8(reader) & 0x1fU);

        return reader->failed ? (struct slice){0} : bytes;
    }
    if (pack_read(reader, &value) && value.kind != PACK_RAW && value.kind != PACK_NIL) {
        reader->failed = true;
    }
    return reader->failed ? (struct slice){0} : value.bytes;
}

uint64_t pack_read_head(struct reader *reader, enum pack_kind kind)
{
    struct pack_value value;

    if (pack_read(reader, &value) && value.kind != kind && value.kind != PACK_NIL) {
        reader->failed = true;
    }
    return reader->failed ? 0 : value.number;
}

bool pack_skip(struct reader *reader, uint64_t *values)
{
    struct reader ahead = *reader;
    struct pack_value value;

    while (*values > 0 && pack_read(&ahead, &value)) {
        *reader = ahead;
        *values -= 1;
        if (value.kind == PACK_LIST || value.kind == PACK_MAP) {
            *values += value.kind == PACK_MAP ? 2 * value.number : value.number;
        }
    }
    return *values == 0;
}

struct slice pack_read_encoded(struct reader *reader)
{
    const char *begin = reader->at;
    uint64_t values = 1;

    reader->failed |= !pack_skip(reader, &values);
    return slice_from(begin, (size_t)(reader->at - begin));
}

struct slice pack_find(struct slice value, const char *path)
{
    struct reader it = reader_from(value);

    while (*path != '\0') {
        const struct slice name = slice_from(path, strcspn(path, "."));
        uint64_t left = pack_read_head(&it, PACK_MAP);

        for (; left > 0 && !it.failed && !slice_equal(pack_read_raw(&it), name); left--) {
            (void)pack_read_encoded(&it);
        }
        it.failed |= left == 0;
        path += name.size + (path[name.size] == '.');
    }
    const struct slice found = pack_read_encoded(&it);

    return it.failed ? SLICE_LITERAL("\xc0") : found;
}

struct slice pack_text(struct slice value, const char *path)
{
    struct reader it = reader_from(pack_find(value, path));
    const struct slice text = pack_read_raw(&it);

    return text.size > 0 ? text : SLICE_EMPTY;
}

uint64_t pack_number(struct slice value, const char *path)
{
    struct reader it = reader_from(pack_find(value, path));
    struct pack_value found;

    return pack_read(&it, &found) && (found.kind == PACK_NUMBER || found.kind == PACK_BOOL)
               ? found.number
               : 0;
}

void pack_put_text(struct buffer *out, const char *text)
{
    msgpack_packer packer = pack_into(out);

    pack_raw(&packer, slice_from_text(text));
}

void pack_put_bool(struct buffer *out, bool value)
{
    msgpack_packer packer = pack_into(out);

    if (value) {
        msgpack_pack_true(&packer);
    } else {
        msgpack_pack_false(&packer);
    }
}

size_t pack_open(struct buffer *out, bool map)
{
    msgpack_packer packer = pack_into(out);

    /* The largest count selects the longest form of the header, which has room for any count. */
    if (map) {
        msgpack_pack_map(&packer, UINT32_MAX);
    } else {
        msgpack_pack_array(&packer, UINT32_MAX);
    }
    return out->size;
}

void pack_close(struct buffer *out, size_t start, uint32_t count)
{
    const uint32_t encoded = htobe32(count);

    if (!out->failed) {
        memcpy(out->data + start - sizeof(encoded), &encoded, sizeof(encoded));
    }
}
