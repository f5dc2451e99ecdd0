#ifndef SERVER_CHECK_PROBE_REQUEST_H
#define SERVER_CHECK_PROBE_REQUEST_H

/* The request of an HTTP check. Method, headers and body come from the registration and are
 * untrusted: methods and headers that could end a line or the request early are left out. */

#include <jansson.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/check/probe_url.h"

struct probe_request {
    struct buffer method;
    struct buffer header; /* lines, each with its CRLF */
    struct buffer secret; /* lines that only the check's own host may see: Authorization, Cookie */
    bool authorized;      /* the registration has an Authorization of its own */
    struct buffer host;   /* the registration's own Host, or empty: the URL's */
    struct buffer body;
    bool without_body; /* the body was for the address before the redirect */
};

/* Copies all. `method` "" or not a token means GET; `header` is an object of lists of strings, or
 * NULL. A failed allocation shows in probe_request_write. */
void probe_request_init(struct probe_request *request, struct slice method, const json_t *header,
                        struct slice body);
void probe_request_deinit(struct probe_request *request);

/* Follows a redirect to `to`, with Go's rules for what is sent there. `named`: the answer named the
 * host, so a Host header of the registration does not count any more. Credentials only go to the
 * host of `first`, the registration's URL, and once left out they stay out. `with_body`: the next
 * request has the body. */
void probe_request_redirect(struct probe_request *request, const struct probe_url *first,
                            const struct probe_url *to, bool named, bool with_body);

/* Appends the request for `url`: as Consul's agent sends it, but for Accept-Encoding, since we
 * could not unpack what came. Without memory `out` is marked as failed. */
void probe_request_write(const struct probe_request *request, const struct probe_url *url,
                         struct buffer *out);

#endif
