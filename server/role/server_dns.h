#ifndef SERVER_ROLE_SERVER_DNS_H
#define SERVER_ROLE_SERVER_DNS_H

/* DNS from the replica's own store: how old that is, and how it is brought up to date. */

#include "server/daemon/daemon_dns.h"
#include "server/replica/replica.h"

struct server_dns {
    struct daemon_dns *dns; /* NULL: off */
    struct replica *replica;
    struct replica_read read; /* the confirmation under way */
    bool reading;
};

/* `out` must not move until server_dns_stop, which is called after a failure, too. */
int server_dns_start(struct daemon *daemon, struct replica *replica, struct server_dns *out,
                     struct errmsg *err);
/* No effect on what did not start. */
void server_dns_stop(struct server_dns *dns);

#endif
