#include "server/role/server_dns.h"

#include <uv.h>

enum { FRESH_MS = 100 /* between updates of the store's age in the responder */ };

static void dns_tick(void *context, struct dns_server *responder)
{
    const struct server_dns *dns = context;
    const uint64_t now_ms = uv_hrtime() / 1000000; /* the monotonic clock, as DNS reads it */
    struct replica_freshness freshness;

    dns_server_set_absent(responder, !replica_has_state(dns->replica));
    replica_freshness(dns->replica, &freshness);
    /* Without a leader the time since the last one counts; 0 means that there never was one. */
    if (freshness.known_leader || freshness.last_contact_ms > 0) {
        dns_server_set_fresh(responder, now_ms - freshness.last_contact_ms);
    }
}

static void dns_on_read(void *context, enum replica_error error,
                        const struct replica_freshness *freshness)
{
    struct server_dns *dns = context;

    (void)freshness; /* A default read that succeeds shows the leader's state. */
    dns->reading = false;
    daemon_dns_confirmed(dns->dns, error == REPLICA_OK);
}

static void dns_confirm(void *context)
{
    struct server_dns *dns = context;

    dns->reading = true;
    replica_read(dns->replica, &dns->read, REPLICA_DEFAULT, dns_on_read, dns);
}

int server_dns_start(struct daemon *daemon, struct replica *replica, struct server_dns *out,
                     struct errmsg *err)
{
    const struct daemon_dns_source source = {.store = replica_store(replica),
                                             .absent = !replica_has_state(replica),
                                             .tick_ms = FRESH_MS,
                                             .context = out,
                                             .tick = dns_tick,
                                             .confirm = dns_confirm};

    out->replica = replica;
    return daemon_dns_start(daemon, &source, &out->dns, err);
}

void server_dns_stop(struct server_dns *dns)
{
    if (dns->reading) {
        replica_read_cancel(dns->replica, &dns->read);
        dns->reading = false;
    }
    daemon_dns_stop(dns->dns);
    dns->dns = NULL;
}
