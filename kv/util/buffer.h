#ifndef KV_UTIL_BUFFER_H
#define KV_UTIL_BUFFER_H

/* A growable byte buffer, and the binary encoding used in LMDB, the Raft log and RPC frames.
 * Integers are fixed-width and little-endian. A string is a u32 size followed by its bytes.
 *
 * A failed allocation sets `failed`, and all later appends do nothing. An encoder can therefore
 * write all its fields and check for failure once at the end. A zeroed struct is an empty
 * buffer. */

#include <assert.h>
#include <endian.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/slice.h"

struct buffer {
    char *data;
    size_t size;
    size_t capacity;
    bool failed;
};

/* Frees the buffer's memory. The buffer is empty afterwards and can be used again. */
void buffer_deinit(struct buffer *buffer);
/* Empties the buffer and resets `failed`, but keeps the allocated memory for reuse. */
void buffer_clear(struct buffer *buffer);
/* Makes space for `size` more bytes and returns a pointer to it. The caller writes there and
 * advances buffer->size itself. On failure, sets `failed` and returns NULL. */
char *buffer_reserve(struct buffer *buffer, size_t size);
/* Appends a copy of `size` bytes, which must not point into the buffer. Sets `failed` if memory
 * runs out. */
void buffer_append(struct buffer *buffer, const void *data, size_t size);
/* Appends the bytes of a slice, without a size prefix. Sets `failed` if memory runs out. */
void buffer_append_slice(struct buffer *buffer, struct slice slice);
/* Appends a C string without its NUL. Sets `failed` if memory runs out. */
void buffer_append_text(struct buffer *buffer, const char *text);
/* Appends one byte. Sets `failed` if memory runs out. */
void buffer_append_char(struct buffer *buffer, char c);
/* Appends `text` in double quotes, escaped in the style of Go's %q, for names in error messages.
 * Sets `failed` if memory runs out. */
void buffer_append_quoted(struct buffer *buffer, struct slice text);
/* Appends printf-formatted text without a NUL. Sets `failed` on error. */
void buffer_printf(struct buffer *buffer, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
/* Returns the buffer's contents as a slice, which is valid until the buffer next changes. */
struct slice buffer_slice(const struct buffer *buffer);

/* Appends an 8-bit integer. Sets `failed` if memory runs out. */
void buffer_put_u8(struct buffer *buffer, uint8_t value);
/* Appends a little-endian 16-bit integer. Sets `failed` if memory runs out. */
void buffer_put_u16(struct buffer *buffer, uint16_t value);
/* Appends a little-endian 32-bit integer. Sets `failed` if memory runs out. */
void buffer_put_u32(struct buffer *buffer, uint32_t value);
/* Appends a little-endian 64-bit integer. Sets `failed` if memory runs out. */
void buffer_put_u64(struct buffer *buffer, uint64_t value);
/* Appends a u32 size and then the bytes. Sets `failed` if memory runs out or the size exceeds 32
 * bits. */
void buffer_put_string(struct buffer *buffer, struct slice string);
/* These make a string of what is appended between them. The first returns `start`. */
size_t buffer_string_begin(struct buffer *buffer);
void buffer_string_end(struct buffer *buffer, size_t start);

/* A bounds-checked decoder for untrusted bytes. On truncated or invalid input it sets `failed`, and
 * all later reads return zero or an empty slice. A parser can therefore read all its fields and
 * check for failure once at the end. Returned slices borrow from the input. */
struct reader {
    const char *at;
    const char *end;
    bool failed;
};

/* Returns a reader that borrows `input`. The reader functions are inline because every record and
 * command is decoded through them. */
static inline struct reader reader_from(struct slice input)
{
    if (input.size == 0) {
        input = SLICE_EMPTY;
    }
    return (struct reader){.at = input.data, .end = input.data + input.size};
}

/* Reads `size` raw bytes. Sets `failed` and returns an empty slice if too few remain. */
static inline struct slice reader_bytes(struct reader *reader, size_t size)
{
    assert(reader->at <= reader->end);
    if (reader->failed || (size_t)(reader->end - reader->at) < size) {
        reader->failed = true;
        reader->at = reader->end;
        return SLICE_EMPTY;
    }
    const struct slice bytes = slice_from(reader->at, size);
    reader->at += size;
    return bytes;
}

/* Reads a little-endian integer of `size` bytes (at most 8). Returns 0 on failure. */
static inline uint64_t reader_number(struct reader *reader, size_t size)
{
    const struct slice bytes = reader_bytes(reader, size);
    uint64_t value = 0;

    if (bytes.size == size) {
        memcpy(&value, bytes.data, size);
    }
    return le64toh(value);
}

/* Reads an 8-bit integer. Returns 0 on failure. */
static inline uint8_t reader_u8(struct reader *reader)
{
    return (uint8_t)reader_number(reader, sizeof(uint8_t));
}

/* Reads a little-endian 16-bit integer. Returns 0 on failure. */
static inline uint16_t reader_u16(struct reader *reader)
{
    return (uint16_t)reader_number(reader, sizeof(uint16_t));
}

/* Reads a little-endian 32-bit integer. Returns 0 on failure. */
static inline uint32_t reader_u32(struct reader *reader)
{
    return (uint32_t)reader_number(reader, sizeof(uint32_t));
}

/* Reads a little-endian 64-bit integer. Returns 0 on failure. */
static inline uint64_t reader_u64(struct reader *reader)
{
    return reader_number(reader, sizeof(uint64_t));
}

/* Reads a string written by buffer_put_string. The result borrows from the input, and is empty on
 * failure. */
static inline struct slice reader_string(struct reader *reader)
{
    const uint32_t size = reader_u32(reader);

    return reader_bytes(reader, size);
}

/* Returns true if all input has been consumed and no read has failed. */
bool reader_done(const struct reader *reader);

/* A list of strings in encoded form. It is used for tags, lists of checks and metadata (as
 * alternating keys and values). `null` stands for Go's nil, which JSON shows as null. A zeroed
 * struct is an empty list. The encoding is u8 null, u32 count, then the strings. */
struct strings {
    bool null;
    uint32_t count;
    struct slice packed; /* The strings, each a u32 size and its bytes; borrowed. */
};

#define STRINGS_NULL ((struct strings){.null = true})

/* Adds a string to a list that is being built in `buffer`. The buffer must hold nothing else. After
 * the last string, pass its contents to strings_from_packed. Sets `failed` if memory runs out. */
void strings_pack_add(struct buffer *buffer, struct slice string);
/* Returns a list of the `count` strings in `packed`, as built by strings_pack_add. The list borrows
 * those bytes and does not validate them. */
struct strings strings_from_packed(struct slice packed, uint32_t count);

/* Appends an encoded list of strings. Sets `failed` if memory runs out. */
void buffer_put_strings(struct buffer *buffer, struct strings strings);
/* Reads and validates a list written by buffer_put_strings, so that iterating over it cannot fail.
 * The list borrows from the input. On invalid input, sets `failed` and returns STRINGS_NULL. */
struct strings reader_strings(struct reader *reader);

/* Returns an iterator over the list, for use with strings_next. */
struct reader strings_begin(struct strings strings);
/* Sets `*out` to the next string, which borrows from the list. Returns false at the end. */
bool strings_next(struct reader *it, struct slice *out);
/* Returns true if the list contains exactly `string`, including its case. */
bool strings_contain(struct strings strings, struct slice string);
/* Returns true if the list contains `string`, ignoring ASCII case. */
bool strings_contain_nocase(struct strings strings, struct slice string);

#endif
