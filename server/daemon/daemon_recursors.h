#ifndef SERVER_DAEMON_DAEMON_RECURSORS_H
#define SERVER_DAEMON_DAEMON_RECURSORS_H

/* Resolves the DNS recursors that are configured as host names. The names are resolved at startup
 * and at each reload. A failed lookup is retried until it
 * succeeds. */

#include <uv.h>

#include "dns/dns.h"

struct daemon_recursors;

/* Returns a new resolver, which the caller frees with daemon_recursors_free, or NULL if memory is
 * exhausted. */
struct daemon_recursors *daemon_recursors_new(uv_loop_t *loop);
/* Schedules a lookup for every DNS recursor that `config` gives as a host name. If a name was
 * resolved before, it is replaced in `config` by its last known address, so that the recursor stays
 * usable during the new lookup. These address strings belong to `recursors` and are valid until the
 * next call. Call this function before starting or reloading DNS with `config`. */
void daemon_recursors_take(struct daemon_recursors *recursors, struct dns_config *config);
/* Starts the lookups that are due, and later passes their results to `dns`. `dns` must use the
 * configuration from the last daemon_recursors_take, and must stay valid until
 * daemon_recursors_free. Call this function periodically. */
void daemon_recursors_tick(struct daemon_recursors *recursors, struct dns_server *dns);
/* Cancels the lookups in progress and frees the resolver. Accepts NULL. */
void daemon_recursors_free(struct daemon_recursors *recursors);

#endif
