#ifndef SERVER_ROLE_SERVER_DELEGATE_H
#define SERVER_ROLE_SERVER_DELEGATE_H

/* Keeps a server that is behind from naming a former primary. While its store is old and another
 * server is current, it delegates its lookups to that server, in the same way as a client agent:
 * DNS answers from a mirror, and HTTP lookups of services are relayed. A server that is current has
 * no connection and no timer for this. */

#include <sys/queue.h>

#include "server/daemon/daemon.h"
#include "server/forward/upstream.h"
#include "server/replica/replica.h"

struct remote_dns;

enum delegate_state {
    DELEGATE_OFF,       /* The server is current, and uses its own store. */
    DELEGATE_STARTING,  /* The age of the store is not known yet, so lookups wait. */
    DELEGATE_SEARCHING, /* The server is behind, but uses its store until it finds a better one. */
    DELEGATE_ON,
};

struct server_delegate {
    struct daemon *daemon; /* NULL unless the module is running. */
    struct replica *replica;
    struct upstream *upstream; /* The other servers of this datacenter. */
    struct remote_dns *dns;    /* NULL if DNS is off. */
    enum delegate_state state;
    uint64_t starting_until_ms;
    uint64_t fit_ms;                  /* When the upstream last had a fit server. */
    bool listed;                      /* The upstream has the list of servers. */
    struct upstream_call *test;       /* The read that tests whether another server is current. */
    bool confirming;                  /* `confirmation` is pending. */
    struct replica_read confirmation; /* The read that proves that this server is current again. */
    LIST_HEAD(, delegate_waiter) waiters; /* The HTTP requests that wait during the start. */
    uv_timer_t timer;
};

/* Starts in DELEGATE_STARTING. `daemon` must have its membership and its HTTP server. The arguments
 * are borrowed, and `dns` may be NULL. `out` must be zeroed, and must stay valid until the event
 * loop ends. Cannot fail. */
void server_delegate_start(struct server_delegate *out, struct daemon *daemon,
                           struct replica *replica, struct upstream *upstream,
                           struct remote_dns *dns);
/* Evaluates the age of the store. Call it at each sweep of the replica. */
void server_delegate_tick(struct server_delegate *delegate);
/* Call this function when the gossip members have changed. */
void server_delegate_members_changed(struct server_delegate *delegate);
/* Has the contract of http_options.gate. It holds back or relays the lookups of services. */
bool server_delegate_gate(struct server_delegate *delegate, struct http_request *request);
/* Serves the waiting requests, and stops. Does nothing unless the module is running. */
void server_delegate_stop(struct server_delegate *delegate);

#endif
