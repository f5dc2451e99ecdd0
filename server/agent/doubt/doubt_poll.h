#ifndef SERVER_AGENT_DOUBT_DOUBT_POLL_H
#define SERVER_AGENT_DOUBT_DOUBT_POLL_H

/* Sends the requests of an agent in doubt to Patroni's REST API. Any token that may write a service
 * chooses its addresses, so this module bounds what they can cause. It compares addresses only
 * after it has resolved them, because many host names can lead to one address.
 *
 * All functions run on the event loop thread. */

#include <sys/queue.h>

#include "server/agent/doubt/doubt.h"
#include "server/net/resolve.h"
#include "server/state/patroni/patroni_api.h"

/* Where a member's REST API is, and who is expected to respond there. */
struct doubt_target {
    struct slice host; /* an IP address without brackets, or a host name */
    uint16_t port;
    bool tls;
    struct slice tls_server_name; /* If it is empty, the certificate must be for `host`. */
    bool allows_loopback;         /* The host may be a loopback address. */
    struct slice leader_key, member;
};

/* A member's REST API, which all instances of that member share. Other modules may only read
 * `target` and the members that follow it. */
struct doubt_endpoint {
    LIST_ENTRY(doubt_endpoint) entry;
    struct doubt_poller *poller;
    size_t references;
    struct doubt_request *request; /* the request whose response it awaits, or NULL */
    struct resolve *lookup;        /* the lookup of a host name that is in progress, or NULL */
    bool numeric;                  /* The host is an IP address. */
    size_t unanswered;             /* Counts requests without a response, to select an address. */
    uint64_t sent_ms;              /* when it began to wait for its last request (uv_now) */
    uint64_t pause_ms;             /* the pause after that request, or 0 after a response */
    uint64_t resume_ms;            /* when that pause ends */

    struct doubt_target target; /* Its slices point into `text`. */
    char ip[INET6_ADDRSTRLEN];  /* the address to ask, or empty if there is none */
    /* The last response of any Patroni, and when it was requested and received (uv_now). */
    struct patroni_leadership report;
    uint64_t requested_ms, received_ms;
    uint64_t isolation_ms; /* patroni_isolation_ms of that response */
    struct errmsg failure; /* why the last attempt had no valid response, or empty */
    uint64_t failed_ms;
    char text[];
};

/* Set `options`, which is borrowed, and zero the rest. It needs no cleanup after the last endpoint
 * has been released. */
struct doubt_poller {
    const struct doubt_options *options;
    LIST_HEAD(, doubt_endpoint) endpoints;
    LIST_HEAD(, doubt_request) requests;
    size_t request_count, lookup_count; /* those in progress */
};

/* Copies `text` to `*to`, which must have space for it, advances `*to`, and returns the copy. */
static inline struct slice doubt_copy_to(char **to, struct slice text)
{
    const struct slice copy = slice_copy(text, *to);

    *to += text.size;
    return copy;
}

/* Returns a reference to the endpoint for `target`, which is copied, or NULL if memory runs out.
 * `likely` is an endpoint to try before a search, and may be NULL. */
struct doubt_endpoint *doubt_endpoint_obtain(struct doubt_poller *poller,
                                             const struct doubt_target *target,
                                             struct doubt_endpoint *likely);
/* Drops a reference. The last one cancels what only this endpoint waits for. Accepts NULL. */
void doubt_endpoint_release(struct doubt_endpoint *endpoint);

/* Starts to look up the endpoint's host name, unless it is an IP address. Later requests use the
 * result. `position` is the index of the instance in its service. */
void doubt_endpoint_resolve(struct doubt_endpoint *endpoint, size_t position);
/* Asks the member, unless it has an open request or a pause, its address is unknown, or a limit
 * forbids it. `watched` shortens the pause. If the same request to that address and port is in
 * progress, the endpoint shares its response. `service` identifies the service that asks, and is
 * only compared. `position` is as above. */
void doubt_endpoint_poll(struct doubt_endpoint *endpoint, bool watched, const void *service,
                         size_t position);
/* Returns true if the endpoint waits for a response that would come too late to count. */
bool doubt_endpoint_is_overdue(const struct doubt_endpoint *endpoint);

#endif
