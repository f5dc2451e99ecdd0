#ifndef SERVER_DAEMON_DAEMON_HOST_NAMES_H
#define SERVER_DAEMON_DAEMON_HOST_NAMES_H

/* Looks up the host names that DNS responses point to, with the host's resolver (net/resolve.h).
 * The DNS threads request a name, and the event loop looks it up.
 *
 * Each name has at most one lookup at a time. If the host's name server sends a query back to this
 * agent, that query waits for the same lookup until it times out, so no loop can form. */

#include <uv.h>

#include "dns/dns.h"

struct daemon_host_names;

/* Returns a new table, which the caller frees with daemon_host_names_free, or NULL on failure.
 * `own_address` is the agent's advertised IP address, and is copied. `*server` is woken after each
 * lookup. It is borrowed, and must be set before the event loop runs again. */
struct daemon_host_names *daemon_host_names_new(uv_loop_t *loop, const char *own_address,
                                                struct dns_server *const *server);
/* Returns the callback for dns_options, which is valid until daemon_host_names_free. */
struct dns_host_names daemon_host_names_callback(struct daemon_host_names *names);
/* Cancels the lookups, and frees the table. Stop the DNS server first. Accepts NULL. */
void daemon_host_names_free(struct daemon_host_names *names);

#endif
