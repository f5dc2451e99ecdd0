#ifndef SERVER_ROLE_CLIENT_DNS_H
#define SERVER_ROLE_CLIENT_DNS_H

/* DNS on a client agent: answered from a mirror of what was asked for (mirror.h), which its servers
 * keep up to date. The mirror lives in memory; data_dir/dns has snapshots of it for the next start.
 */

#include "kv/util/errmsg.h"
#include "server/daemon/daemon.h"
#include "server/daemon/daemon_dns.h"
#include "server/forward/upstream.h"

struct client_dns;

/* All but `out` and `err` are borrowed. `*out` stays NULL if
 * ports.dns is off. */
int client_dns_start(struct daemon *daemon, struct upstream *upstream, struct client_dns **out,
                     struct errmsg *err);
/* As daemon_dns_reload. Accepts NULL. */
void client_dns_reload(struct client_dns *dns, const struct config *config);
/* The token of DNS may have changed: all is read again. Accepts NULL. */
void client_dns_refresh(struct client_dns *dns);
/* Before upstream_free. What is closed needs one more run of the loop. Accepts NULL. */
void client_dns_stop(struct client_dns *dns);

#endif
