#ifndef SERVER_NET_RESOLVE_H
#define SERVER_NET_RESOLVE_H

/* Resolves host names to IP addresses on the event loop. The first of these sources that applies
 * gives the result:
 *
 * 1. A numeric address is converted. An IPv6 address may have a zone, as in "fe80::1%eth0".
 * 2. /etc/hosts.
 * 3. "localhost" and the names below it are the loopback addresses (RFC 6761, section 6.3).
 * 4. DNS, with the name servers, the search list and the ndots option of /etc/resolv.conf.
 *
 * No other source of the Name Service Switch is used. Nothing is cached: each lookup reads the
 * files again and sends its own queries. */

#include <netinet/in.h>
#include <stddef.h>
#include <stdint.h>
#include <uv.h>

enum {
    RESOLVE_ADDRESSES_MAX = 64, /* Further addresses of a name are ignored. */
    RESOLVE_TIMEOUT_MS = 10000, /* Time limit of a whole lookup. */
};

union resolve_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* The distinct addresses of a host, with the requested port. IPv4 addresses come first. Within a
 * family, the addresses have the order of their source. */
struct resolve_result {
    size_t count;
    union resolve_address addresses[RESOLVE_ADDRESSES_MAX];
};

/* Receives the result of a lookup, which is borrowed for the call. If `status` is 0, there is at
 * least one address. Otherwise there is none, and `status` is one of these:
 *
 * - UV_EAI_NONAME: the name is invalid, does not exist, or has no address.
 * - UV_EAI_AGAIN: the name servers failed or did not respond in time.
 * - UV_ENOMEM. */
typedef void resolve_callback(void *context, int status, const struct resolve_result *result);

struct resolve;

/* Starts to look up `host`, which is copied and has no brackets. Calls `done` exactly once unless
 * the lookup is cancelled, and never before this function has returned. Returns the lookup, which
 * is valid until `done` is called, or NULL if memory runs out. */
struct resolve *resolve_start(uv_loop_t *loop, const char *host, uint16_t port,
                              resolve_callback *done, void *context);

/* Makes the lookup also call `progress`, at most once, if it has the addresses of one family and
 * still waits for the other. That callback must not cancel the lookup. */
void resolve_observe(struct resolve *lookup, resolve_callback *progress);

/* Abandons a lookup without calling its callback, and closes its sockets. The event loop frees the
 * memory in its next iteration. Accepts NULL. */
void resolve_cancel(struct resolve *lookup);

/* Looks up `host` and waits for the result, for commands that have no running event loop. Returns
 * the status that resolve_callback describes, or the error of uv_loop_init(). */
int resolve_blocking(const char *host, uint16_t port, struct resolve_result *result);

/* Returns a static text that describes the status of a failed lookup. */
const char *resolve_strerror(int status);

/* Returns the size that connect() and sendto() expect for `address`. */
static inline socklen_t resolve_address_size(const union resolve_address *address)
{
    return address->any.sa_family == AF_INET6 ? sizeof(address->v6) : sizeof(address->v4);
}

#endif
