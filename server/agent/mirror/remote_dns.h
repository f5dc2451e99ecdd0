#ifndef SERVER_AGENT_MIRROR_REMOTE_DNS_H
#define SERVER_AGENT_MIRROR_REMOTE_DNS_H

/* DNS for other datacenters, on servers and client agents. The agent learns which datacenters exist
 * when a query first names another one, and keeps a mirror of each one that is queried. Until then
 * it has no timer and sends nothing.
 *
 * A server that is behind mirrors its own datacenter in the same way. */

#include "server/agent/mirror/dns_feed.h"

struct remote_dns;

/* Where a server's DNS finds the names of its own datacenter. */
enum remote_dns_own {
    REMOTE_DNS_OWN_STORE,
    /* In the mirror. A query for a missing name waits for it. */
    REMOTE_DNS_OWN_MIRROR,
    /* In the mirror. A query for a missing name fails at once, because no server is fit. */
    REMOTE_DNS_OWN_UNREACHABLE,
};

/* Creates the state. Call it before the DNS responder starts. Copies `agent`. Returns NULL if
 * memory or file descriptors run out. */
struct remote_dns *remote_dns_new(const struct dns_feed_agent *agent);
/* Prepares a server's mirror of its own datacenter, with the setting REMOTE_DNS_OWN_MIRROR. Call it
 * directly after remote_dns_new. `upstream` leads to the other servers, and is borrowed until
 * remote_dns_free. Returns false if memory runs out. */
bool remote_dns_add_own(struct remote_dns *remotes, struct upstream *upstream);
/* Sets where DNS finds the names of the own datacenter. REMOTE_DNS_OWN_STORE empties the mirror.
 * REMOTE_DNS_OWN_UNREACHABLE must be repeated at least once a second. Accepts NULL. */
void remote_dns_set_own(struct remote_dns *remotes, enum remote_dns_own own);
/* Fetches the services of the Patroni clusters that the server's store lists into the mirror, so
 * that their names outlast the loss of the other servers. Call it repeatedly. Accepts NULL. */
void remote_dns_prefetch_own(struct remote_dns *remotes);
/* Like remote_dns_refresh, for the mirror of the own datacenter alone. Accepts NULL. */
void remote_dns_refresh_own(struct remote_dns *remotes);
/* Returns true if a server answers from the mirror of its own datacenter. It then sets `*feed` to
 * that mirror, which is NULL until a query has needed it, and is valid until remote_dns_free. */
bool remote_dns_uses_own(const struct remote_dns *remotes, const struct dns_feed **feed);
/* Returns the interface for daemon_dns_source.remotes. */
const struct dns_remotes *remote_dns_source(const struct remote_dns *remotes);
/* Fetches all entries again. Call it after a reconnection or a change of the ACL token. Accepts
 * NULL. */
void remote_dns_refresh(struct remote_dns *remotes);
/* Sets whether a client agent has been without any server for a long time. Queries for names that
 * are not mirrored then fail without waiting. Repeat the call at least every two seconds. */
void remote_dns_set_isolated(struct remote_dns *remotes, bool isolated);
/* Updates the gauges for the age of the mirrors. Accepts NULL. */
void remote_dns_metrics(struct remote_dns *remotes);
/* Saves and frees the mirrors. Call it after the responder has stopped, and before the upstream or
 * the router is freed. Accepts NULL. */
void remote_dns_free(struct remote_dns *remotes);

#endif
