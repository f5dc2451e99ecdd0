/* The growable byte buffer, and the encoding of integers, strings and string lists. */

#include "kv/util/buffer.h"

#include <assert.h>
#include <endian.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { BUFFER_CAPACITY_MIN = 64 };

/* The smallest size of an encoded string, which is its u32 length alone. reader_strings uses it to
 * reject a list that claims more strings than the input can hold. */
enum { STRING_BYTES_MIN = sizeof(uint32_t) };

void buffer_deinit(struct buffer *buffer)
{
    free(buffer->data);
    *buffer = (struct buffer){0};
}

void buffer_clear(struct buffer *buffer)
{
    buffer->size = 0;
    buffer->failed = false;
}

/* Is not inlined, so that the appends which find room need no stack frame. */
__attribute__((noinline)) static char *buffer_grow(struct buffer *buffer, size_t size)
{
    assert(buffer->size <= buffer->capacity);
    if (buffer->failed) {
        return NULL;
    }
    if (size > SIZE_MAX / 2 - buffer->size) {
        buffer->failed = true;
        return NULL;
    }
    const size_t needed = buffer->size + size;
    if (needed > buffer->capacity || buffer->data == NULL) {
        size_t capacity = buffer->capacity * 2;
        capacity = max_u64(capacity, needed);
        capacity = max_u64(capacity, BUFFER_CAPACITY_MIN);
        char *data = realloc(buffer->data, capacity);
        if (data == NULL) {
            buffer->failed = true;
            return NULL;
        }
        buffer->data = data;
        buffer->capacity = capacity;
    }
    return buffer->data + buffer->size;
}

char *buffer_reserve(struct buffer *buffer, size_t size)
{
    const bool fits = !buffer->failed && buffer->capacity - buffer->size > size;

    return fits ? buffer->data + buffer->size : buffer_grow(buffer, size);
}

void buffer_append(struct buffer *buffer, const void *data, size_t size)
{
    char *at = buffer_reserve(buffer, size);

    if (at == NULL || size == 0) {
        return;
    }
    memcpy(at, data, size);
    buffer->size += size;
}

void buffer_append_slice(struct buffer *buffer, struct slice slice)
{
    buffer_append(buffer, slice.data, slice.size);
}

void buffer_append_text(struct buffer *buffer, const char *text)
{
    buffer_append(buffer, text, strlen(text));
}

void buffer_append_char(struct buffer *buffer, char c)
{
    char *at = buffer_reserve(buffer, 1);

    if (at != NULL) {
        *at = c;
        buffer->size++;
    }
}

void buffer_printf(struct buffer *buffer, const char *format, ...)
{
    va_list arguments;
    char text[256]; /* Most texts fit, and are then formatted only once. */

    va_start(arguments, format);
    const int size = vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    if (size < 0) {
        buffer->failed = true;
        return;
    }

    /* vsnprintf needs space for a NUL, which is not counted in the buffer's size. */
    char *at = buffer_reserve(buffer, (size_t)size + 1);
    if (at == NULL) {
        return;
    }
    if ((size_t)size < sizeof(text)) {
        memcpy(at, text, (size_t)size + 1);
    } else {
        va_start(arguments, format);
        (void)vsnprintf(at, (size_t)size + 1, format, arguments);
        va_end(arguments);
    }
    buffer->size += (size_t)size;
}

void buffer_append_quoted(struct buffer *buffer, struct slice text)
{
    buffer_append_char(buffer, '"');
    for (size_t i = 0; i < text.size; i++) {
        const unsigned char c = (unsigned char)text.data[i];

        if (c == '"' || c == '\\') {
            buffer_append_char(buffer, '\\');
            buffer_append_char(buffer, (char)c);
        } else if (c == '\n' || c == '\r' || c == '\t') {
            buffer_append_text(buffer, c == '\n' ? "\\n" : c == '\r' ? "\\r" : "\\t");
        } else if (c < 0x20 || c == 0x7f) {
            buffer_printf(buffer, "\\x%02x", c);
        } else {
            buffer_append_char(buffer, (char)c);
        }
    }
    buffer_append_char(buffer, '"');
}

struct slice buffer_slice(const struct buffer *buffer)
{
    return buffer->size == 0 ? SLICE_EMPTY : slice_from(buffer->data, buffer->size);
}

/* --- encoding --- */

/* Appends the low `size` bytes of `value` in little-endian order, so that stored data does not
 * depend on the machine's byte order or alignment. */
static inline void buffer_put_number(struct buffer *buffer, uint64_t value, size_t size)
{
    const uint64_t bytes = htole64(value);

    if (!buffer->failed && buffer->capacity - buffer->size >= size) {
        /* `size` is a constant after inlining, so this compiles to a single store. */
        memcpy(buffer->data + buffer->size, &bytes, size);
        buffer->size += size;
    } else {
        buffer_append(buffer, &bytes, size);
    }
}

void buffer_put_u8(struct buffer *buffer, uint8_t value)
{
    buffer_put_number(buffer, value, sizeof(value));
}

void buffer_put_u16(struct buffer *buffer, uint16_t value)
{
    buffer_put_number(buffer, value, sizeof(value));
}

void buffer_put_u32(struct buffer *buffer, uint32_t value)
{
    buffer_put_number(buffer, value, sizeof(value));
}

void buffer_put_u64(struct buffer *buffer, uint64_t value)
{
    buffer_put_number(buffer, value, sizeof(value));
}

void buffer_put_string(struct buffer *buffer, struct slice string)
{
    if (string.size > UINT32_MAX) {
        buffer->failed = true;
        return;
    }
    buffer_put_u32(buffer, (uint32_t)string.size);
    buffer_append_slice(buffer, string);
}

size_t buffer_string_begin(struct buffer *buffer)
{
    buffer_put_u32(buffer, 0);
    return buffer->size;
}

void buffer_string_end(struct buffer *buffer, size_t start)
{
    const uint32_t size = htole32((uint32_t)(buffer->size - start));

    buffer->failed |= buffer->size - start > UINT32_MAX;
    if (!buffer->failed) {
        memcpy(buffer->data + start - sizeof(size), &size, sizeof(size));
    }
}

/* --- decoding --- */

bool reader_done(const struct reader *reader)
{
    return !reader->failed && reader->at == reader->end;
}

/* --- lists of strings --- */

void strings_pack_add(struct buffer *buffer, struct slice string)
{
    buffer_put_string(buffer, string);
}

struct strings strings_from_packed(struct slice packed, uint32_t count)
{
    return (struct strings){.count = count, .packed = packed};
}

void buffer_put_strings(struct buffer *buffer, struct strings strings)
{
    assert(!strings.null || strings.count == 0);
    buffer_put_u8(buffer, strings.null ? 1 : 0);
    buffer_put_u32(buffer, strings.count);
    buffer_append_slice(buffer, strings.packed);
}

struct strings reader_strings(struct reader *reader)
{
    const uint8_t null = reader_u8(reader);
    const uint32_t count = reader_u32(reader);

    if (reader->failed || null > 1 || (null == 1 && count > 0) ||
        count > (size_t)(reader->end - reader->at) / STRING_BYTES_MIN) {
        reader->failed = true;
        reader->at = reader->end;
        return STRINGS_NULL;
    }
    const char *begin = reader->at;
    for (uint32_t i = 0; i < count; i++) {
        (void)reader_string(reader); /* Only validates the string. */
    }
    if (reader->failed) {
        return STRINGS_NULL;
    }
    return (struct strings){.null = null == 1,
                            .count = count,
                            .packed = slice_from(begin, (size_t)(reader->at - begin))};
}

struct reader strings_begin(struct strings strings)
{
    return reader_from(strings.packed);
}

bool strings_next(struct reader *it, struct slice *out)
{
    if (it->failed || it->at == it->end) {
        return false;
    }
    const struct slice string = reader_string(it);
    if (it->failed) {
        return false;
    }
    *out = string;
    return true;
}

bool strings_contain(struct strings strings, struct slice string)
{
    struct reader it = strings_begin(strings);
    struct slice each;

    while (strings_next(&it, &each)) {
        if (slice_equal(each, string)) {
            return true;
        }
    }
    return false;
}

bool strings_contain_nocase(struct strings strings, struct slice string)
{
    struct reader it = strings_begin(strings);
    struct slice each;

    while (strings_next(&it, &each)) {
        if (slice_equal_nocase(each, string)) {
            return true;
        }
    }
    return false;
}
