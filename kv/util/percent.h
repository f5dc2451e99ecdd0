#ifndef KV_UTIL_PERCENT_H
#define KV_UTIL_PERCENT_H

/* Percent-encoding of the parts of a URI (RFC 3986, section 2.1). */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Sets of bytes for percent_encode. */
#define PERCENT_LOWER_CASE "abcdefghijklmnopqrstuvwxyz"
#define PERCENT_ALPHANUMERIC PERCENT_LOWER_CASE "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ"
#define PERCENT_UNRESERVED PERCENT_ALPHANUMERIC "-._~" /* RFC 3986, section 2.3 */

/* The meaning of '+' in encoded text. */
enum percent_plus {
    PERCENT_PLUS_IS_LITERAL, /* in a path or a user name */
    PERCENT_PLUS_IS_SPACE,   /* in a query */
};

/* Appends `text`, with each byte that is not in `literal` written as '%' and two upper-case
 * hexadecimal digits. Sets `out->failed` if memory runs out. */
void percent_encode(struct buffer *out, struct slice text, const char *literal);

/* Decodes `text` into `to`, which must hold text.size bytes, and sets `*size` to the decoded size.
 * Returns false if a '%' is not followed by two hexadecimal digits. Such a '%' is copied. */
bool percent_decode(struct slice text, enum percent_plus plus, char *to, size_t *size);
/* Like percent_decode, but appends to `out`. Sets `out->failed` if memory runs out. */
bool percent_decode_append(struct buffer *out, struct slice text, enum percent_plus plus);

#endif
