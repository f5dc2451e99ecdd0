#ifndef SERVER_DAEMON_DAEMON_DNS_H
#define SERVER_DAEMON_DAEMON_DNS_H

/* Runs the DNS responder for servers and client agents. This module starts the responder on the
 * configured addresses, resolves the names of recursors and exports the DNS metrics. When a DNS
 * thread needs the store to be up to date, this module passes the request to the event loop. */

#include "dns/dns.h"
#include "kv/util/errmsg.h"
#include "server/agent/doubt/doubt.h"
#include "server/agent/mirror/dns_feed.h"

struct config;
struct daemon;
struct daemon_dns;

/* The source of DNS data: the store from which queries are answered, and the callbacks that track
 * how current the store is. All pointers must stay valid until daemon_dns_stop. */
struct daemon_dns_source {
    struct store *store;
    /* True if the store has no usable data when DNS starts. The `tick` callback can change this
     * later with dns_server_set_absent. */
    bool absent;
    /* On a client agent, the store holds only the catalog entries that were looked up, and this
     * interface finds or fetches them. NULL on a server, whose store holds the whole catalog. */
    const struct dns_mirror *mirror;
    struct dns_queries queries;        /* On a server, executes prepared queries. */
    const struct dns_remotes *remotes; /* The mirrors of other datacenters. */
    uint64_t tick_ms;
    void *context;
    /* Called every tick_ms. The callback reports whether the store is current and usable, by
     * calling dns_server_set_fresh and dns_server_set_absent. */
    void (*tick)(void *context, struct dns_server *dns);
    /* Called when a DNS query needs fresher data than the store is known to have. The source must
     * bring the store up to date with the cluster and then call daemon_dns_confirmed, which it may
     * do before this callback returns. */
    void (*confirm)(void *context);
    /* Implements doubt_options.source. */
    struct doubt_source (*describe)(void *context);
};

/* Starts DNS as configured. `source` is copied. Returns 0 and sets `*out`, which the caller frees
 * with daemon_dns_stop, or returns -1 and sets `err`. If ports.dns is off, returns 0 and leaves
 * `*out` unchanged. */
int daemon_dns_start(struct daemon *daemon, const struct daemon_dns_source *source,
                     struct daemon_dns **out, struct errmsg *err);
/* Returns the responder, which is valid until daemon_dns_stop. Returns NULL if `dns` is NULL. */
struct dns_server *daemon_dns_server(const struct daemon_dns *dns);
/* Reports the result of the source's `confirm` callback. `good` is true if the store is now up to
 * date. Call it exactly once for each `confirm`. */
void daemon_dns_confirmed(struct daemon_dns *dns, bool good);
/* Brings the next call of daemon_dns_source.tick forward to now. Accepts NULL. */
void daemon_dns_tick(struct daemon_dns *dns);
/* Applies a new configuration. Changes to the domains and the datacenter take effect only after a
 * restart. On failure, logs an error and keeps the previous settings. Accepts NULL. */
void daemon_dns_reload(struct daemon_dns *dns, const struct config *config);
/* Stops the DNS threads and frees `dns`. The source's callbacks are not called again. The event
 * loop must run once more to close the handles. Accepts NULL. */
void daemon_dns_stop(struct daemon_dns *dns);
/* Returns the settings for DNS mirrors that both roles share. `dns` is where
 * daemon_dns_start stores its result, and is borrowed for as long as the mirrors exist. */
struct dns_feed_agent daemon_dns_feed_agent(const struct daemon *daemon, struct daemon_dns **dns);

#endif
