#ifndef SERVER_AGENT_MIRROR_MIRROR_QUEUE_H
#define SERVER_AGENT_MIRROR_MIRROR_QUEUE_H

/* Carries the names that DNS threads are waiting for to the event loop, which fetches them. */

#include <uv.h>

#include "dns/dns.h"

/* A mirror entry that a DNS query needs. `datacenter` is empty for this agent's own. */
struct mirror_request {
    struct slice datacenter;
    enum dns_mirror_kind kind;
    struct slice name;
    bool confirms; /* The query also needs the entry to be fetched again (allow_stale = false). */
};

/* Appends `request` to a list, unless the list is full. A DNS thread repeats a request that is
 * lost. */
void mirror_requests_put(struct buffer *list, const struct mirror_request *request);
/* Reads the next item of a list. `out` borrows from the list. Returns false at the end. */
bool mirror_requests_next(struct reader *list, struct mirror_request *out);

struct mirror_queue;

/* Creates a queue. `on_requests` runs on the event loop and borrows the list of queued items.
 * Returns NULL if memory or file descriptors run out. */
struct mirror_queue *mirror_queue_new(uv_loop_t *loop,
                                      void (*on_requests)(void *context, struct slice list),
                                      void *context);
/* Queues a copy of `request`. May be called from any thread. */
void mirror_queue_add(struct mirror_queue *queue, const struct mirror_request *request);
/* Makes the event loop call on_requests, even if the list is empty. Any thread may call it. */
void mirror_queue_wake(struct mirror_queue *queue);
/* Frees the queue in a later loop iteration. The DNS threads must have stopped. Accepts NULL. */
void mirror_queue_free(struct mirror_queue *queue);

#endif
