#ifndef SERVER_NET_CHECK_PROBE_URL_H
#define SERVER_NET_CHECK_PROBE_URL_H

/* Parses the targets of health checks: the URL of an HTTP check and the "host:port" of a TCP check.
 * The input comes from check definitions and redirects, so it is untrusted. */

#include <stdbool.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    /* Maximum length of a check's host name. Longer names cannot be resolved. */
    PROBE_HOST_BYTES_MAX = 255,
    /* Maximum number of digits in a check's port. */
    PROBE_PORT_BYTES_MAX = 5,
    PROBE_HOST_URL_BYTES = 320, /* size of the result of probe_url_of_host */
};

/* The parts of a URL such as "http://host:port/path?query". They point into the parsed text. */
struct probe_url {
    struct slice scheme;
    struct slice user;      /* percent-encoded "name:password" before the '@', or empty */
    struct slice authority; /* host and port as written, for the Host header */
    struct slice host;      /* host name or IP address, without the brackets of an IPv6 address */
    struct slice port;      /* port number as text; empty for the scheme's default port */
    struct slice path;      /* path and query without the fragment; may be empty */
};

/* Parses an http:// or https:// URL. The slices in `out` point into `text`. Returns false and
 * appends Go's error message to `problem` if the URL is invalid or has another scheme. */
bool probe_url_parse(struct slice text, struct probe_url *out, struct buffer *problem);
/* Returns whether the URL's scheme is https. The comparison ignores case. */
bool probe_url_is_secure(const struct probe_url *url);
/* Returns the URL's port, or the scheme's default ("80" or "443"). The result is borrowed. */
struct slice probe_url_port(const struct probe_url *url);

/* Writes the URL of `path`, which has at most 32 bytes, at `host`. That is an IP address without
 * brackets, or a name of at most 255 bytes. */
void probe_url_of_host(char out[PROBE_HOST_URL_BYTES], bool tls, const char *host, uint16_t port,
                       const char *path);
/* Appends `url` with its credentials and its query replaced by "***". Use it for check output,
 * which is widely readable in the catalog. */
void probe_url_put_masked(struct buffer *out, struct slice url);
/* Appends the decoded "name:password" of a parsed URL. The colon is added if there is no
 * password. */
void probe_url_put_user(struct buffer *out, const struct probe_url *url);

/* Returns whether credentials for `base` may also be sent to `url`. That requires the same host or
 * a subdomain of it, the same port, and no downgrade from https to http. */
bool probe_url_is_below(const struct probe_url *url, const struct probe_url *base);

/* Returns whether a redirect location specifies its own host, that is, whether it starts with a
 * scheme or with "//". */
bool probe_location_names_host(struct slice location);

/* Resolves a redirect `location` against `base` (RFC 3986, section 5.2) and appends the result to
 * `out`. Dot segments are left for the server to resolve. The result may be invalid, so the caller
 * must parse it. */
void probe_url_resolve(const struct probe_url *base, struct slice location, struct buffer *out);

/* Returns whether `port` is a decimal number from 0 to 65535 with at most five digits. */
bool probe_port_is_valid(struct slice port);

#endif
