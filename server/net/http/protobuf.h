#ifndef SERVER_NET_HTTP_PROTOBUF_H
#define SERVER_NET_HTTP_PROTOBUF_H

/* Reads and writes the wire format of Protocol Buffers (proto3) without a schema. Messages are
 * encoded straight from the store's records, so no intermediate structs or generated code are
 * needed. The writers set out->failed if memory runs out. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"

/* Appends an integer, Boolean or enum field, unless it has the default value 0. */
void protobuf_put_number(struct buffer *out, uint32_t field, uint64_t value);
/* Appends a string field, even if it is empty. Invalid UTF-8 is replaced with U+FFFD, because a
 * receiver would reject the whole message. */
void protobuf_put_element(struct buffer *out, uint32_t field, struct slice text);
/* Like protobuf_put_element, but omits an empty string, which is the default value. */
void protobuf_put_text(struct buffer *out, uint32_t field, struct slice text);
/* Begins a field that holds a message. Append the message's fields, and then pass the result to
 * protobuf_end. */
size_t protobuf_begin(struct buffer *out, uint32_t field);
/* Ends the field that protobuf_begin has begun at `start`. */
void protobuf_end(struct buffer *out, size_t start);

struct protobuf_field {
    uint32_t number;
    bool delimited;     /* The field is a string or a message, and not a number. */
    uint64_t value;     /* The value of a number, or 0. */
    struct slice bytes; /* A string or message, borrowed from the input, or empty. */
};
/* Reads the next field from untrusted input. Returns false at the end. For malformed input, it also
 * sets it->failed. */
bool protobuf_next(struct reader *it, struct protobuf_field *out);

#endif
