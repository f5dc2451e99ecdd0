#ifndef SERVER_DAEMON_DAEMON_RECURSORS_H
#define SERVER_DAEMON_DAEMON_RECURSORS_H

/* Recursors that are host names: looked up at the start and at each reload, one after the other and
 * off the loop, and again until there is an address. */

#include <uv.h>

#include "dns/dns.h"

struct daemon_recursors;

/* Returns owned; NULL when out of memory. */
struct daemon_recursors *daemon_recursors_new(uv_loop_t *loop);
/* Puts addresses that are known so far in the place of names, for a start or a reload with
 * `config`; they stay until the next call. All names are to be looked up (again). */
void daemon_recursors_take(struct daemon_recursors *recursors, struct dns_config *config);
/* Looks up what is due and tells `dns`, which must have been started or reloaded with what
 * daemon_recursors_take left, and outlive this. Called several times a second. */
void daemon_recursors_tick(struct daemon_recursors *recursors, struct dns_server *dns);
/* Tells nobody any more; memory goes when a look-up under way has ended. Accepts NULL. */
void daemon_recursors_free(struct daemon_recursors *recursors);

#endif
