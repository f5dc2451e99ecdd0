#ifndef SERVER_ROLE_DNS_WANTS_H
#define SERVER_ROLE_DNS_WANTS_H

/* Carries the names that DNS threads are waiting for to the event loop, which fetches them. */

#include <uv.h>

#include "dns/dns.h"

/* A mirror entry that a DNS query needs. `datacenter` is empty for this agent's own. */
struct dns_want {
    struct slice datacenter;
    enum dns_mirror_kind kind;
    struct slice name;
    bool confirms; /* The query also needs the entry to be fetched again (allow_stale = false). */
};

/* Appends `want` to a list, unless the list is full. A DNS thread repeats a request that is lost.
 */
void dns_wants_put(struct buffer *list, const struct dns_want *want);
/* Reads the next item of a list. `out` borrows from the list. Returns false at the end. */
bool dns_wants_next(struct reader *list, struct dns_want *out);

struct dns_wants;

/* Creates a queue. `on_wants` runs on the event loop and borrows the list of queued items. Returns
 * NULL if memory or file descriptors run out. */
struct dns_wants *dns_wants_new(uv_loop_t *loop, void (*on_wants)(void *context, struct slice list),
                                void *context);
/* Queues a copy of `want`. May be called from any thread. */
void dns_wants_add(struct dns_wants *wants, const struct dns_want *want);
/* Frees the queue in a later loop iteration. The DNS threads must have stopped. Accepts NULL. */
void dns_wants_free(struct dns_wants *wants);

#endif
