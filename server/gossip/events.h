#ifndef SERVER_GOSSIP_EVENTS_H
#define SERVER_GOSSIP_EVENTS_H

/* User events (/v1/event): those that this agent remembers, in the form in which Consul's agents
 * send them through gossip. Each agent decides by the event's filters whether it is meant. Not in
 * the log: an event may be fired without a leader, and is forgotten with the process, as in Consul.
 * All on the loop. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

struct pool;

enum { EVENTS_KEPT_MAX = 256 /* events remembered, as in Consul */ };

/* Slices without data are empty. */
struct event {
    struct uuid id;
    uint64_t ltime; /* Lamport's clock of all agents */
    struct slice name;
    struct slice payload;
    struct slice node_filter, service_filter, tag_filter;
};

struct events;

struct events_handlers {
    void *context;
    /* Whether the event's filters name this agent. NULL: always. */
    bool (*is_meant)(void *context, const struct event *event);
    /* The list has grown. */
    void (*on_event)(void *context);
};

/* NULL without memory. */
struct events *events_new(const struct events_handlers *handlers);
void events_free(struct events *events); /* NULL is accepted */

/* Sends an event to all members. It comes back to this one by events_receive, and has its ltime
 * then. Returns NULL, or Serf's words for why it was not sent. */
const char *events_fire(struct pool *pool, const struct event *event);
/* What gossip tells: GOSSIP_EVENT_USER. Untrusted; what is no event of Consul's is passed over. */
void events_receive(struct events *events, struct slice name, struct slice payload, uint64_t ltime);

/* What is remembered, oldest first; valid until the next event. */
uint64_t events_count(const struct events *events);
const struct event *events_at(const struct events *events, uint64_t position);

/* An event as gossip carries it, for tests. events_decode borrows from `payload`, and sets no
 * ltime. */
void events_encode(struct buffer *name, struct buffer *payload, const struct event *event);
bool events_decode(struct slice name, struct slice payload, struct event *out);

#endif
