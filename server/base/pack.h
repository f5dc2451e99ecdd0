#ifndef SERVER_BASE_PACK_H
#define SERVER_BASE_PACK_H

/* MessagePack as Consul uses it. Writing uses the msgpack library with the old raw string format.
 * Reading does not use the library, because the library allocates memory for as many elements as an
 * array header announces. Five untrusted bytes could thus cost gigabytes. The reader here takes one
 * value at a time and allocates nothing. */

#include <msgpack.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Returns a packer that appends to `out`. A failed allocation sets `out->failed`. */
msgpack_packer pack_into(struct buffer *out);
/* Writes text or bytes in the old raw format, which every Consul version reads. Writes nil if
 * `bytes.data` is NULL. */
void pack_raw(msgpack_packer *packer, struct slice bytes);

enum pack_kind {
    PACK_NIL = 1,
    PACK_BOOL,   /* `number` is 0 or 1. */
    PACK_NUMBER, /* `number` is the value, sign-extended if negative. */
    PACK_REAL,   /* `real` is the value. */
    PACK_RAW,    /* `bytes` is a string or binary value, in the old or new format. */
    PACK_LIST,   /* `number` values follow. */
    PACK_MAP,    /* `number` key-value pairs follow. */
    PACK_OTHER,  /* an extension type, which Consul does not use */
};

struct pack_value {
    enum pack_kind kind;
    uint64_t number;
    double real;
    struct slice bytes; /* borrowed from the input */
};

/* Reads one value, or only the header of a list or map. If the input is truncated or invalid, sets
 * `reader->failed` and returns false. */
bool pack_read(struct reader *reader, struct pack_value *value);
/* Reads a string or binary value and returns it, borrowed from the input. Nil gives an empty slice.
 * Any other kind sets `reader->failed`. */
struct slice pack_read_raw(struct reader *reader);
/* Reads the header of a list or map, as selected by `kind`, and returns the element count. Nil
 * gives 0. Any other kind sets `reader->failed`. The count is untrusted, so a loop over the
 * elements must stop when `reader->failed` is set. */
uint64_t pack_read_head(struct reader *reader, enum pack_kind kind);
/* Skips `*values` values, including their nested values, and returns true if all were skipped. If
 * the input ends early, `*values` and `reader` record the progress, so the call can be repeated
 * when more input arrives. */
bool pack_skip(struct reader *reader, uint64_t *values);
/* Skips one value and returns its encoded bytes, borrowed from the input. Sets `reader->failed` if
 * the value is incomplete or invalid. */
struct slice pack_read_encoded(struct reader *reader);

/* --- Lookup by name. `path` is a dotted list of keys in nested maps, such as "DirEnt.Key". An
 * empty path selects the value itself. --- */

/* Returns the encoded value at `path`, borrowed from `value`. Returns an encoded nil if there is
 * nothing at `path`. */
struct slice pack_find(struct slice value, const char *path);
/* Returns the string at `path`, borrowed from `value`. The result is empty if the value is missing
 * or has another kind. */
struct slice pack_text(struct slice value, const char *path);
/* Returns the integer or boolean at `path`, or 0 if the value is missing or has another kind. */
uint64_t pack_number(struct slice value, const char *path);
/* Appends the C string `text` in the raw format, for example as a map key. An empty string is not
 * written as nil. */
void pack_put_text(struct buffer *out, const char *text);
/* Appends a boolean. */
void pack_put_bool(struct buffer *out, bool value);
/* Appends the header of a map or an array whose length is not known yet. Returns the offset to pass
 * to pack_close. */
size_t pack_open(struct buffer *out, bool map);
/* Stores the number of members or items in the header that pack_open appended. Does nothing if
 * `out` has failed. */
void pack_close(struct buffer *out, size_t start, uint32_t count);

#endif
