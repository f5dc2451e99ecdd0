#ifndef SERVER_DAEMON_CLIENT_CLIENT_DNS_H
#define SERVER_DAEMON_CLIENT_CLIENT_DNS_H

/* DNS on a client agent. Queries are answered from the mirror (mirror.h), a local copy of the
 * catalog entries that DNS clients have looked up. The agent keeps this copy up to date from the
 * servers. The mirror is held in memory, and snapshots of it are saved in data_dir/dns for the next
 * start. */

#include "kv/util/errmsg.h"
#include "server/cluster/forward/upstream.h"
#include "server/daemon/daemon.h"
#include "server/daemon/daemon_dns.h"

struct client_dns;

/* Loads the saved DNS data and starts DNS. `daemon` and `upstream` are borrowed. `*out` is left
 * unchanged if ports.dns is off. Returns 0, or -1 with `err` set. The caller must pass `*out` to
 * client_dns_stop, even after a failure. */
int client_dns_start(struct daemon *daemon, struct upstream *upstream, struct client_dns **out,
                     struct errmsg *err);
/* Tells the DNS responder the age of the mirrored data. Call it about once per second. Accepts
 * NULL. */
void client_dns_tick(struct client_dns *dns);
/* Applies a new configuration, as daemon_dns_reload does. Accepts NULL. */
void client_dns_reload(struct client_dns *dns, const struct config *config);
/* Fetches all the catalog entries that are cached for DNS (the mirror) from the servers again. Call
 * it after a reconnection or a change of the ACL token. Accepts NULL. */
void client_dns_refresh(struct client_dns *dns);
/* Drops the mirrored names, because the agent has been sent to another site. Accepts NULL. */
void client_dns_clear(struct client_dns *dns);
/* Stops DNS, saves the cached catalog entries (the mirror) to disk and frees `dns`. Call it before
 * upstream_free. The event loop must run once more to close the handles. Accepts NULL. */
void client_dns_stop(struct client_dns *dns);

#endif
