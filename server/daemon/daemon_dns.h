#ifndef SERVER_DAEMON_DAEMON_DNS_H
#define SERVER_DAEMON_DAEMON_DNS_H

/* What the DNS responder needs from the loop, on servers and client agents alike: its start with
 * the configuration's addresses, recursors that are names, its numbers among the metrics, and to
 * have the store that it answers from confirmed. */

#include "dns/dns.h"
#include "kv/util/errmsg.h"

struct config;
struct daemon;
struct daemon_dns;

/* The store, and who knows how old it is. Borrowed for the life of DNS. */
struct daemon_dns_source {
    struct store *store;
    bool absent;                     /* dns_server_set_absent, for the start */
    const struct dns_mirror *mirror; /* NULL: the store has the whole catalog */
    uint64_t tick_ms;
    void *context;
    /* Every tick_ms: tells dns_server_set_fresh and dns_server_set_absent what they want to know.
     */
    void (*tick)(void *context, struct dns_server *dns);
    /* Has the store brought up to date with the cluster. daemon_dns_confirmed follows, maybe from
     * inside the call. */
    void (*confirm)(void *context);
};

/* Starts DNS as configured. `*out` stays NULL if ports.dns is off. */
int daemon_dns_start(struct daemon *daemon, const struct daemon_dns_source *source,
                     struct daemon_dns **out, struct errmsg *err);
/* The responder. NULL is accepted and returned. */
struct dns_server *daemon_dns_server(const struct daemon_dns *dns);
void daemon_dns_confirmed(struct daemon_dns *dns, bool good);
/* Takes over a new configuration, but for what names end in and who may ask: that stays until a
 * restart. A failure is logged, and DNS goes on as before. Accepts NULL. */
void daemon_dns_reload(struct daemon_dns *dns, const struct config *config);
/* Stops its threads; what is closed needs one more run of the loop. The source is not called any
 * more. Accepts NULL. */
void daemon_dns_stop(struct daemon_dns *dns);

#endif
