#ifndef SERVER_DAEMON_SERVER_SERVER_DNS_H
#define SERVER_DAEMON_SERVER_SERVER_DNS_H

/* DNS on a server. Queries are answered from the server's replicated store. This module tells the
 * DNS responder how stale the store is. At the responder's request, it also checks with the leader
 * that the store is up to date. */

#include "kv/watch.h"
#include "server/agent/mirror/remote_dns.h"
#include "server/cluster/query/query_dns.h"
#include "server/consensus/consensus.h"
#include "server/daemon/daemon_dns.h"

struct server_dns {
    struct daemon_dns *dns;     /* NULL if DNS is off */
    struct remote_dns *remotes; /* NULL if DNS is off */
    struct daemon *daemon;
    struct consensus *consensus;
    struct watch_table *watches; /* NULL unless `observer` is in use */
    struct watch_observer observer;
    /* A read that completes once the leader has confirmed that this server's store is up to date.
     * It is pending while `reading` is true. */
    struct consensus_read read;
    bool standby; /* The store is only a copy of Consul's, so DNS must not use it. */
    bool reading;
    struct query_dns queries;
};

/* Starts DNS unless ports.dns is off. `upstream` leads to the other servers. The arguments are
 * borrowed. Returns 0, or -1 with `err` set. `out` must be zeroed and must not move until
 * server_dns_stop, which must be called even after a failure. */
int server_dns_start(struct daemon *daemon, struct consensus *consensus,
                     struct watch_table *watches, struct upstream *upstream, struct server_dns *out,
                     struct errmsg *err);
/* Returns the source of the facts TIE_UNHEARD and TIE_SILENT. It borrows `consensus`. */
struct tie_silence server_dns_silence(struct consensus *consensus);
/* Cancels any pending read and stops DNS. Does nothing if DNS was not started. */
void server_dns_stop(struct server_dns *dns);
/* Reports to the DNS threads whether they may use the store. Call it at each sweep of the consensus
 * module, before the server may stop delegating its lookups. */
void server_dns_sweep(struct server_dns *dns);

#endif
