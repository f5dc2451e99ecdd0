#ifndef SERVER_DAEMON_SERVER_SERVER_DELEGATE_H
#define SERVER_DAEMON_SERVER_SERVER_DELEGATE_H

/* Makes a server that cannot serve act as a client agent of another one. While its store is old or
 * cannot be written, and another server is current, it delegates to that server: DNS answers from a
 * mirror, HTTP requests are relayed, and the local services are synced there. A server that is
 * current has no connection and no timer for this. */

#include <sys/queue.h>

#include "server/cluster/forward/upstream.h"
#include "server/consensus/consensus.h"
#include "server/daemon/daemon.h"

struct remote_dns;

enum delegate_state {
    DELEGATE_OFF,       /* The server is current, and uses its own store. */
    DELEGATE_STARTING,  /* The age of the store is not known yet, so requests wait. */
    DELEGATE_SEARCHING, /* The server is behind, but uses its store until it finds a better one. */
    DELEGATE_ON,
};

struct server_delegate {
    struct daemon *daemon; /* NULL unless the module is running. */
    struct consensus *consensus;
    struct upstream *upstream; /* The other servers of this datacenter. */
    struct remote_dns *dns;    /* NULL if DNS is off. */
    enum delegate_state state;
    bool relays; /* HTTP and the local services use `upstream`. */
    void (*on_relay)(void *context, bool relays);
    bool closing;       /* libuv is still closing the handles of the last period of relaying. */
    uv_timer_t barrier; /* This handle is closed together with those, and then clears `closing`. */
    uint64_t starting_until_ms;
    bool fit;                   /* The upstream has a fit server. */
    uint64_t fit_ms;            /* When the upstream last had a fit server. */
    bool listed;                /* The upstream has the list of servers. */
    struct upstream_call *test; /* The read that tests whether another server is current. */
    bool confirming;            /* `confirmation` is pending. */
    /* The read that proves that this server is current again. */
    struct consensus_read confirmation;
    LIST_HEAD(, delegate_waiter) waiters; /* The HTTP requests that wait during the start. */
    uv_timer_t timer;
};

/* Starts in DELEGATE_STARTING. `daemon` must have its membership and its HTTP server. The arguments
 * are borrowed, and `dns` may be NULL. `on_relay` is called with the daemon's context when the
 * server starts or stops relaying. `out` must be zeroed, and must stay valid until the event loop
 * ends. Cannot fail. */
void server_delegate_start(struct server_delegate *out, struct daemon *daemon,
                           struct consensus *consensus, struct upstream *upstream,
                           struct remote_dns *dns, void (*on_relay)(void *context, bool relays));
/* Evaluates the age of the store. Call it at each sweep of the consensus module. */
void server_delegate_tick(struct server_delegate *delegate);
/* Call this function when the gossip members have changed. */
void server_delegate_members_changed(struct server_delegate *delegate);
/* Has the contract of http_options.gate. It holds back requests during the start. */
bool server_delegate_gate(struct server_delegate *delegate, struct http_request *request);
/* Serves the waiting requests, and stops. Does nothing unless the module is running. */
void server_delegate_stop(struct server_delegate *delegate);

#endif
