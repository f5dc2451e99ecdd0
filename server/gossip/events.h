#ifndef SERVER_GOSSIP_EVENTS_H
#define SERVER_GOSSIP_EVENTS_H

/* User events (/v1/event). This module sends them through gossip in Consul's format and remembers
 * the most recent ones. Each agent uses an event's filters to decide whether the event applies to
 * it.
 *
 * As in Consul, events are not written to the Raft log. They can be fired without a leader, and
 * they are lost when the process exits. All functions must be called on the event loop thread. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

struct pool;

enum { EVENTS_STORED_MAX = 256 /* Maximum number of user events remembered, as in Consul. */ };

/* A user event. An empty slice may have NULL as its `data`. */
struct event {
    struct uuid id;
    uint64_t ltime; /* Lamport time of the event in the gossip pool */
    struct slice name;
    struct slice payload;
    struct slice node_filter, service_filter, tag_filter;
};

struct events;

struct events_handlers {
    void *context;
    /* Returns whether the event's filters select this agent. If NULL, all events are accepted. */
    bool (*is_meant)(void *context, const struct event *event);
    /* Called after an event has been added to the list. */
    void (*on_event)(void *context);
};

/* Creates an empty event list and copies `handlers`. The caller frees the result with
 * events_free(). Returns NULL if memory runs out. */
struct events *events_new(const struct events_handlers *handlers);
/* Frees the list and all of the events that are stored in it. Accepts NULL. */
void events_free(struct events *events);

/* Sends an event to all members. Like every other member, this member receives the event through
 * events_receive(). Only the received copy has its `ltime` set. Returns NULL on success, or a
 * static error text. If the event is too large, the text is the same as Serf's. */
const char *events_fire(struct pool *pool, const struct event *event);
/* Stores a copy of a GOSSIP_EVENT_USER and calls on_event. The input is untrusted. The event is
 * ignored if it is not a valid Consul user event, is a remote execution request, does not apply to
 * this agent, or cannot be copied. */
void events_receive(struct events *events, struct slice name, struct slice payload, uint64_t ltime);

/* Returns the number of stored events, which is at most EVENTS_STORED_MAX. */
uint64_t events_count(const struct events *events);
/* Returns the event at `position`, which must be less than events_count(). The oldest event is at
 * 0. The result is valid until the next event is stored. */
const struct event *events_at(const struct events *events, uint64_t position);

/* Appends the gossip name and payload of `event` to the two buffers. If memory runs out, a buffer's
 * `failed` flag is set. Exposed for tests. */
void events_encode(struct buffer *name, struct buffer *payload, const struct event *event);
/* Decodes a gossip name and payload, leaving `ltime` at 0. The slices in `out` point into
 * `payload`. Returns false if the input is not a valid Consul user event. Exposed for tests. */
bool events_decode(struct slice name, struct slice payload, struct event *out);

#endif
