#ifndef SERVER_NET_CHECK_PROBE_REQUEST_H
#define SERVER_NET_CHECK_PROBE_REQUEST_H

/* Builds the request of an HTTP check. The method, headers and body come from the check definition
 * and are untrusted. A method or header that could end a line or the request early is omitted,
 * which probe_can_send reports. */

#include <jansson.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/net/check/probe_url.h"

struct probe_request {
    struct buffer method;
    struct buffer header; /* header lines, each ending in CRLF */
    /* Header lines that only the original host may see, such as Authorization and Cookie. */
    struct buffer secret;
    bool authorized;    /* The definition has its own Authorization header. */
    struct buffer host; /* Host header from the definition; if empty, the URL's host is used */
    /* The definition's Connection lines. As in Go, they follow our "Connection: close". */
    struct buffer connection;
    struct buffer flaw; /* describes the first part of the definition that is not sent */
    struct buffer body;
    bool without_body; /* A redirect has dropped the body. */
};

/* Initializes a request with copies of the arguments. A `method` that is empty or not a valid HTTP
 * token means GET. `header` is a JSON object of string arrays, or NULL. A failed allocation is
 * reported later by probe_request_write(). Release the request with probe_request_deinit(). */
void probe_request_init(struct probe_request *request, struct slice method, const json_t *header,
                        struct slice body);
/* Frees the request's buffers, but not the struct itself. */
void probe_request_deinit(struct probe_request *request);

/* Adjusts the request for a redirect to `to`, following Go's rules. `first` is the URL in the check
 * definition. Credentials are removed permanently unless `to` is on the same host as `first` or on
 * a subdomain (probe_url_is_below()). `named` means that the redirect's Location header contains a
 * host. The definition's Host header is then dropped. `with_body` says whether the next request
 * includes the body. Cannot fail. */
void probe_request_redirect(struct probe_request *request, const struct probe_url *first,
                            const struct probe_url *to, bool named, bool with_body);

/* Appends the request for `url` to `out`. It matches the request of a Consul agent, except that it
 * has no Accept-Encoding header, because we do not decompress responses. Sets `out->failed` if
 * memory runs out now or ran out in probe_request_init(). */
void probe_request_write(const struct probe_request *request, const struct probe_url *url,
                         struct buffer *out);

#endif
