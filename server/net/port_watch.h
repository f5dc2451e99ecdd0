#ifndef SERVER_NET_PORT_WATCH_H
#define SERVER_NET_PORT_WATCH_H

/* Finds out whether a host accepts TCP connections. A watch connects again and again, and closes
 * each connection at once without sending anything.
 *
 * While the first port accepts connections, the others are tried only until each has accepted one.
 * A host name is resolved until then too. Afterwards the watch keeps the addresses that worked, so
 * that a failure of DNS never looks like a failure of the host. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <uv.h>

enum {
    PORT_WATCH_PORTS_MAX = 2,
    PORT_WATCH_INTERVAL_MS = 1000, /* the interval between attempts while a port accepts them */
    PORT_WATCH_RETRY_MS = 500,     /* the interval while none does */
    /* Attempts overlap and last this long, so that a slow link does not look like silence. */
    PORT_WATCH_ATTEMPT_MS = 5000,
    /* If the watch has not run for this long, its process was paused. */
    PORT_WATCH_PAUSE_MS = 1200,
};

struct port_watch;

struct port_watch_state {
    bool reached; /* Each port has accepted a connection at least once. */
    /* The time since the first attempt after the last accepted one. It starts again after a pause
     * of this process and after a local error, such as a lack of file descriptors. It is 0 while
     * the watch rests. */
    uint32_t silent_ms;
    uint64_t accepted_ago_ms; /* the time since the last accepted attempt, or UINT64_MAX */
};

/* Starts to watch `count` ports of `host`, a name or an IP address without brackets. The arguments
 * are copied. Returns the watch, which the caller ends with port_watch_stop, or NULL if memory runs
 * out. */
struct port_watch *port_watch_start(uv_loop_t *loop, const char *host, const uint16_t *ports,
                                    size_t count);
/* Makes the watch rest or continue. A watch that rests tries only the ports that it has never
 * reached. A new watch does not rest. */
void port_watch_rest(struct port_watch *watch, bool rests);
/* Returns what the watch has found so far. */
struct port_watch_state port_watch_state(const struct port_watch *watch);
/* Ends a watch. The event loop frees its memory in the next iteration. Accepts NULL. */
void port_watch_stop(struct port_watch *watch);

#endif
