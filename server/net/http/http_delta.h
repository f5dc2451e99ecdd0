#ifndef SERVER_NET_HTTP_HTTP_DELTA_H
#define SERVER_NET_HTTP_HTTP_DELTA_H

/* Describes a response body by its difference from an earlier one, which is called its base. The
 * body consists of the base's first `prefix` bytes, a payload, and the base's last `suffix` bytes.
 * This module does no I/O, and does not know what the bodies mean. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* In a request, this header has the ID of the sender's base, or 0 if it has none. In a response, it
 * has the fields of struct http_delta as decimal numbers, separated by spaces. */
#define HTTP_DELTA_HEADER "X-Proconsul-Delta"

/* Maximum size of a body that a delta describes. The event loop copies or inflates it at once. */
enum { HTTP_DELTA_BODY_BYTES_MAX = 2 * 1024 * 1024 };

struct http_delta {
    uint64_t id; /* Names the body's bytes. It is random, and never 0. */
    size_t size; /* The size of the body. */
    size_t prefix, suffix;
};

/* Returns true if the payload is only a part of the body. */
static inline bool http_delta_needs_base(const struct http_delta *delta)
{
    return delta->prefix + delta->suffix > 0;
}

/* Returns the delta with the shortest payload that turns `base` into `body`, whose ID is `id`. */
struct http_delta http_delta_between(struct slice base, struct slice body, uint64_t id);
/* Returns the payload of a delta that describes `body`. It borrows from `body`. */
struct slice http_delta_payload(const struct http_delta *delta, struct slice body);
/* Appends the header line of a response. */
void http_delta_put_header(struct buffer *out, const struct http_delta *delta);

/* Parses the value of that header. Returns false, and leaves `*out` unchanged, if it is invalid. */
bool http_delta_parse(struct slice value, struct http_delta *out);
/* Appends the body that a parsed delta describes to `out`. `gzip` says whether the payload is
 * compressed. Returns false, and appends nothing, if the three do not fit together or memory runs
 * out. */
bool http_delta_apply(const struct http_delta *delta, struct slice base, struct slice payload,
                      bool gzip, struct buffer *out);

#endif
