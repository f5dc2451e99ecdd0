#ifndef SERVER_DAEMON_DAEMON_RECURSORS_H
#define SERVER_DAEMON_DAEMON_RECURSORS_H

/* Recursors that are host names: looked up at the start and at each reload, one after the other and
 * off the loop, and again until there is an address. */

#include <uv.h>

#include "dns/dns.h"

struct host_recursors;

/* Returns owned; NULL when out of memory. */
struct host_recursors *host_recursors_new(uv_loop_t *loop);
/* Puts addresses that are known so far in the place of names, for a start or a reload with
 * `config`; they stay until the next call. All names are to be looked up (again). */
void host_recursors_take(struct host_recursors *recursors, struct dns_config *config);
/* Looks up what is due and tells `dns`, which must have been started or reloaded with what
 * host_recursors_take left, and outlive this. Called several times a second. */
void host_recursors_tick(struct host_recursors *recursors, struct dns_server *dns);
/* Tells nobody any more; memory goes when a look-up under way has ended. Accepts NULL. */
void host_recursors_free(struct host_recursors *recursors);

#endif
