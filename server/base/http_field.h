#ifndef SERVER_BASE_HTTP_FIELD_H
#define SERVER_BASE_HTTP_FIELD_H

/* The syntax of an HTTP header's name and value. The configuration checks it too, and may not use
 * server/net. */

#include "kv/util/ascii.h"

/* Returns true if `text` is a token, such as a header name (RFC 9110, section 5.6.2). */
static inline bool http_is_token(struct slice text)
{
    return text.size > 0 && ascii_is_name(text, "-!#$%&'*+.^_`|~");
}

/* Returns true if `text` has no control character but the tab (RFC 9110, section 5.5). */
static inline bool http_is_field_value(struct slice text)
{
    while (text.size > 0) {
        if (ascii_has_control(slice_take_field(&text, '\t'))) {
            return false;
        }
    }
    return true;
}

#endif
