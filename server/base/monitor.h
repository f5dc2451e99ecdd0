#ifndef SERVER_BASE_MONITOR_H
#define SERVER_BASE_MONITOR_H

/* Streams the log to the clients of /v1/agent/monitor. Events are collected from all threads and
 * delivered on the event loop. If they arrive faster than the loop can deliver them, the excess is
 * dropped and counted. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "server/base/log.h"

enum {
    /* The maximum number of clients that can stream the log at once. */
    MONITOR_CLIENTS_MAX = 64,
    MONITOR_PENDING_BYTES_MAX = 1024 * 1024, /* maximum size of the queue of undelivered events */
};

struct monitor;

/* A subscriber, embedded in the caller's own struct. The callbacks run on the event loop and may
 * remove the client. */
struct monitor_client {
    enum log_level level; /* the lowest level to deliver */
    void (*on_event)(struct monitor_client *client, const struct log_event *event);
    void (*on_dropped)(struct monitor_client *client, uint64_t count);
    void (*on_close)(
        struct monitor_client *client); /* Called at shutdown, after the client has been removed. */
    TAILQ_ENTRY(monitor_client) link;
    bool added;
};

/* Creates a monitor on `loop`. The caller frees `*out` with monitor_free. Returns 0 or a negative
 * libuv error code. */
int monitor_new(uv_loop_t *loop, struct monitor **out);
/* Delivers the queued events, then removes each client and calls its on_close. The memory is freed
 * later, when libuv has closed the handle. Accepts NULL. */
void monitor_free(struct monitor *monitor);

/* Subscribes `client`, which must stay valid until it is removed. Returns false if there are
 * already MONITOR_CLIENTS_MAX clients. */
bool monitor_add(struct monitor *monitor, struct monitor_client *client);
/* Unsubscribes `client` without calling on_close. Does nothing if it is not subscribed. */
void monitor_remove(struct monitor *monitor, struct monitor_client *client);
/* Returns the number of subscribed clients, or 0 if `monitor` is NULL. */
size_t monitor_count(const struct monitor *monitor);

#endif
