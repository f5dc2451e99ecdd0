#ifndef SERVER_MIRROR_REMOTE_DNS_H
#define SERVER_MIRROR_REMOTE_DNS_H

/* DNS for other datacenters, on servers and client agents. The agent learns which datacenters exist
 * when a query first names another one, and keeps a mirror of each one that is queried. Until then
 * it has no timer and sends nothing. */

#include "server/mirror/dns_feed.h"

struct remote_dns;

/* Creates the state. Call it before the DNS responder starts. Copies `agent`. Returns NULL if
 * memory or file descriptors run out. */
struct remote_dns *remote_dns_new(const struct dns_feed_agent *agent);
/* Returns the interface for daemon_dns_source.remotes. */
const struct dns_remotes *remote_dns_source(const struct remote_dns *remotes);
/* Fetches all entries again. Call it after a reconnection or a change of the ACL token. Accepts
 * NULL. */
void remote_dns_refresh(struct remote_dns *remotes);
/* Updates the gauges for the age of the mirrors. Accepts NULL. */
void remote_dns_metrics(struct remote_dns *remotes);
/* Saves and frees the mirrors. Call it after the responder has stopped, and before the upstream or
 * the router is freed. Accepts NULL. */
void remote_dns_free(struct remote_dns *remotes);

#endif
