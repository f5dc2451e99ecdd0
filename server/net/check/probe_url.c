/* Parses and resolves the URLs and addresses of HTTP and TCP checks. */

#include "server/net/check/probe_url.h"

#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "kv/util/ascii.h"
#include "kv/util/decimal.h"
#include "kv/util/percent.h"
#include "server/net/address.h"

#define PROBE_MASK "***" /* as in Go's errors */

bool probe_port_is_valid(struct slice port)
{
    uint64_t value;

    return port.size <= PROBE_PORT_BYTES_MAX && decimal_parse(port, UINT16_MAX, &value);
}

/* Returns the length of the URL authority ("user@host:port") at the start of `text`. The authority
 * ends where the path, query or fragment begins. */
static size_t probe_authority_size(struct slice text)
{
    size_t size = 0;

    while (size < text.size && strchr("/?#", text.data[size]) == NULL) {
        size++;
    }
    return size;
}

/* Returns whether `user`, the "name:password" part of a URL, is valid. Applies the rules of Go's
 * validUserinfo(), and also requires each '%' to start a valid escape. */
static bool probe_user_is_valid(struct slice user)
{
    for (size_t i = 0; i < user.size; i++) {
        const char c = slice_lower(user.data[i]);

        if (c == '%' ? i + 2 >= user.size || slice_hex(user.data[i + 1]) < 0 ||
                           slice_hex(user.data[i + 2]) < 0
                     : !((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') ||
                         strchr("-._:~!$&'()*+,;=@", c) != NULL)) {
            return false;
        }
    }
    return true;
}

bool probe_url_is_secure(const struct probe_url *url)
{
    return slice_equal_nocase(url->scheme, SLICE_LITERAL("https"));
}

bool probe_url_parse(struct slice text, struct probe_url *out, struct buffer *problem)
{
    const char *const end = text.data + text.size;

    if (ascii_has_control(text)) {
        buffer_append_text(problem, "net/url: invalid control character in URL");
        return false;
    }
    const char *mark = memmem(text.data, text.size, "://", 3);
    out->scheme = mark == NULL ? SLICE_EMPTY : slice_from(text.data, (size_t)(mark - text.data));
    if (mark == NULL ||
        (!slice_equal_nocase(out->scheme, SLICE_LITERAL("http")) && !probe_url_is_secure(out))) {
        buffer_append_text(problem, "unsupported protocol scheme \"");
        probe_url_put_masked(problem, out->scheme);
        buffer_append_char(problem, '"');
        return false;
    }
    const char *at = mark + 3;
    const char *stop = at + probe_authority_size(slice_from(at, (size_t)(end - at)));
    const char *user_end = memrchr(at, '@', (size_t)(stop - at));
    out->user = user_end == NULL ? SLICE_EMPTY : slice_from(at, (size_t)(user_end - at));
    if (!probe_user_is_valid(out->user)) {
        buffer_append_text(problem, "net/url: invalid userinfo");
        return false;
    }
    at = user_end == NULL ? at : user_end + 1;
    out->authority = slice_from(at, (size_t)(stop - at));
    out->path = slice_before(slice_from(stop, (size_t)(end - stop)), '#');
    if (out->authority.size == 0 || memchr(at, ' ', out->authority.size) != NULL ||
        !address_split(out->authority, &out->host, &out->port) || out->host.size == 0 ||
        (out->port.size > 0 && !probe_port_is_valid(out->port))) {
        buffer_append_text(problem, "http: no usable host in request URL");
        return false;
    }
    return true;
}

/* Returns whether a redirect's `location` starts with a scheme such as "https:", in which case it
 * does not depend on the previous URL. */
static bool probe_location_is_absolute(struct slice location)
{
    for (size_t i = 0; i < location.size; i++) {
        const char c = slice_lower(location.data[i]);

        if (c == ':') {
            return i > 0;
        }
        if (!((c >= 'a' && c <= 'z') || (i > 0 && (c >= '0' && c <= '9')) || c == '+' || c == '-' ||
              c == '.')) {
            return false;
        }
    }
    return false;
}

bool probe_location_names_host(struct slice location)
{
    return probe_location_is_absolute(location) || slice_starts_with(location, SLICE_LITERAL("//"));
}

struct slice probe_url_port(const struct probe_url *url)
{
    if (url->port.size > 0) {
        return url->port;
    }
    return probe_url_is_secure(url) ? SLICE_LITERAL("443") : SLICE_LITERAL("80");
}

void probe_url_of_host(char out[PROBE_HOST_URL_BYTES], bool tls, const char *host, uint16_t port,
                       const char *path)
{
    (void)snprintf(out, PROBE_HOST_URL_BYTES,
                   strchr(host, ':') != NULL ? "%s://[%s]:%u%s" : "%s://%s:%u%s",
                   tls ? "https" : "http", host, port, path);
}

void probe_url_put_masked(struct buffer *out, struct slice url)
{
    const struct slice shown = slice_before(url, '?');
    const char *const end = shown.data + shown.size;
    const char *mark = memmem(shown.data, shown.size, "://", 3);
    const char *at = mark == NULL ? end : mark + 3;
    const size_t size = probe_authority_size(slice_from(at, (size_t)(end - at)));
    const char *user_end = memrchr(at, '@', size);

    if (user_end == NULL) {
        buffer_append_slice(out, shown);
    } else {
        /* A name without a password is itself the credential. */
        const char *colon = memchr(at, ':', (size_t)(user_end - at));

        buffer_append(out, shown.data, (size_t)((colon == NULL ? at : colon + 1) - shown.data));
        buffer_append_text(out, PROBE_MASK);
        buffer_append(out, user_end, (size_t)(end - user_end));
    }
    if (shown.size < url.size) {
        buffer_append_text(out, "?" PROBE_MASK);
    }
}

void probe_url_put_user(struct buffer *out, const struct probe_url *url)
{
    const struct slice user = url->user;

    /* probe_user_is_valid() has checked the escapes. */
    (void)percent_decode_append(out, user, PERCENT_PLUS_IS_LITERAL);
    if (memchr(user.data, ':', user.size) == NULL) {
        buffer_append_char(out, ':');
    }
}

bool probe_url_is_below(const struct probe_url *url, const struct probe_url *base)
{
    const struct slice host = url->host;
    /* length of the subdomain prefix; only used if `host` is longer than the base URL's host */
    const size_t more = host.size - base->host.size;

    if (!slice_equal(probe_url_port(url), probe_url_port(base)) ||
        (probe_url_is_secure(base) && !probe_url_is_secure(url))) {
        return false;
    }
    if (host.size <= base->host.size) {
        return slice_equal_nocase(host, base->host);
    }
    return host.data[more - 1] == '.' &&
           slice_equal_nocase(slice_from(host.data + more, base->host.size), base->host);
}

/* Returns the prefix of the base URL's path to which a relative `location` is appended. If
 * `location` is only a query, the prefix is the whole path. Otherwise the prefix ends at the path's
 * last slash. */
static struct slice probe_url_directory(const struct probe_url *base, struct slice location)
{
    size_t size = slice_before(base->path, '?').size;

    while (location.data[0] != '?' && size > 0 && base->path.data[size - 1] != '/') {
        size--;
    }
    return slice_from(base->path.data, size);
}

void probe_url_resolve(const struct probe_url *base, struct slice location, struct buffer *out)
{
    if (location.size == 0 || probe_location_is_absolute(location)) {
        buffer_append_slice(out, location);
        return;
    }
    buffer_append_slice(out, base->scheme);
    buffer_append_char(out, ':');
    if (!slice_starts_with(location, SLICE_LITERAL("//"))) {
        buffer_append_text(out, "//");
        buffer_append_slice(out, base->user);
        buffer_append_text(out, base->user.size > 0 ? "@" : "");
        buffer_append_slice(out, base->authority);
        if (location.data[0] != '/') {
            const struct slice directory = probe_url_directory(base, location);

            buffer_append_slice(out, directory.size > 0 ? directory : SLICE_LITERAL("/"));
        }
    }
    buffer_append_slice(out, location);
}
