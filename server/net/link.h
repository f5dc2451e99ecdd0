#ifndef SERVER_NET_LINK_H
#define SERVER_NET_LINK_H

/* Links are framed TCP connections between servers. They carry Raft, RPC and membership messages.
 *
 * Each server opens its own connection to every other one. A connection starts with one protocol
 * byte, as in Consul, so that several protocols can share the port. The two sides then exchange
 * hellos that name their datacenter, node, version and cluster. A server refuses a peer from
 * another datacenter or cluster, but a zero cluster ID matches any cluster. A server that learns
 * its cluster ID sends its hello again on all links.
 *
 * A frame has a 16-byte little-endian header, followed by the payload. The header holds a u32
 * payload size, a u8 version, a u8 type, a u16 zero, the u32 CRC-32C of the payload, and the u32
 * CRC-32C of the preceding twelve bytes. Frames of unknown types are delivered like any other, so
 * that versions can be mixed. A corrupt or oversized frame closes the connection.
 *
 * All code runs on the event loop thread. link_send only queues a frame and link_flush writes the
 * queue, so one loop iteration needs one write per peer. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

enum {
    /* The first byte of a connection, which identifies it as a link on the server port. It is the
     * letter 'P', which cannot collide with Consul's values 0 to 8. */
    LINK_PROTOCOL_BYTE = 0x50,
    LINK_VERSION = 1,
    /* Maximum payload size of a frame between servers. */
    LINK_FRAME_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum amount of unsent data per link. Beyond it, new frames are dropped. */
    LINK_QUEUE_BYTES_MAX = 16 * 1024 * 1024,
    /* Maximum size of a server's node name, including the terminating NUL. */
    LINK_NAME_BYTES_MAX = 128,
    LINK_INCOMING_MAX = 256,    /* Maximum number of incoming links per listener. */
    LINK_HANDSHAKE_MS = 5000,   /* Timeout for connecting, and again for exchanging hellos. */
    LINK_RECONNECT_MS_MIN = 50, /* Initial reconnect delay. It doubles after each failure. */
    /* Maximum delay between attempts to reconnect to a server. */
    LINK_RECONNECT_MS_MAX = 1000,
    /* The connection fails if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT). */
    LINK_UNACKNOWLEDGED_MS = 10000,
    /* Idle time before the first TCP keepalive probe, and the interval between probes. An incoming
     * link may never send data, so only these probes can detect that its peer is gone. */
    LINK_KEEPALIVE_S = 5,
};

/* Frame types below this value are reserved for the link itself (hello, refusal and repair). */
enum { LINK_TYPE_FIRST = 16 };

/* The identity that a server announces in its hello. */
struct link_identity {
    struct uuid id;
    char name[LINK_NAME_BYTES_MAX];
    char datacenter[64];
    char address[64]; /* The advertised IP address. */
    uint16_t serf_port;
    uint16_t server_port;
    struct uuid cluster_id;  /* Zero if the server does not have or know one yet. */
    uint8_t supported_level; /* Of a peer: the highest enum feature_level that it supports. */
    /* Of this server: the level that its peers must support. It is not sent. */
    uint8_t required_level;
};

struct link;
struct link_listener;
struct port;

struct link_handlers {
    /* Security settings for outgoing links, and stream repair for all links (port.h). NULL means no
     * encryption and no repair. */
    const struct trust *trust;
    void *context;
    /* The hellos have been exchanged. `peer` is valid until on_down. */
    void (*on_up)(void *context, struct link *link, const struct link_identity *peer);
    /* A link that was up has gone down. An outgoing link keeps reconnecting, and an incoming link
     * is freed after this call. */
    void (*on_down)(void *context, struct link *link, const char *reason);
    /* Delivers a frame. The payload is borrowed for the call. */
    void (*on_frame)(void *context, struct link *link, uint8_t type, struct slice payload);
    /* An outgoing link failed to connect and will try again. May be NULL. */
    void (*on_failed)(void *context, struct link *link, const char *reason);
    /* Called when one side has refused the other. The cause is a datacenter or cluster mismatch, or
     * a call to link_reject on the peer. The link then fails like any other broken link. May be
     * NULL. */
    void (*on_refused)(void *context, struct link *link, const char *reason);
};

/* Creates an outgoing link to `address` ("host", "host:port" or "[v6]:port"). Whenever the link is
 * down, it reconnects with backoff, until link_free is called. `self` and `handlers` are borrowed
 * for the link's lifetime. Returns 0 on success. On failure, fills `err` and returns STORE_EIO if
 * the address is invalid, or STORE_ENOMEM. */
int link_dial(uv_loop_t *loop, const char *address, uint16_t default_port,
              const struct link_identity *self, const struct link_handlers *handlers,
              struct link **out, struct errmsg *err);
/* Makes the next connection attempts of an outgoing link go to `address`, which is as for
 * link_dial. Returns false if the address is invalid. */
bool link_redirect(struct link *link, const char *address, uint16_t default_port);
/* Ends the backoff of an outgoing link whose last attempt could not connect. Call this when the
 * peer is known to be running again. Other failures keep their backoff, because they would only
 * recur. */
void link_retry(struct link *link);
/* Closes the link without calling on_down. The memory is released in a later loop iteration.
 * Accepts NULL. */
void link_free(struct link *link);

/* Closes the current connection because the peer is not the expected server, and calls on_down if
 * the link was up. An incoming link first sends `reason` to the peer. The dialing side retries
 * after the maximum backoff. */
void link_reject(struct link *link, const char *reason);

/* Call this after the cluster_id in the link's `self` identity has changed. It sends the hello
 * again, and closes the connection if the peer belongs to another cluster. */
void link_identity_changed(struct link *link);

/* Writes "ip:port", or "[ip]:port" for IPv6, in the form that link_dial accepts. The text is
 * truncated to fit `out_bytes`. */
void link_endpoint(char *out, size_t out_bytes, const char *ip, uint16_t port);

/* Returns true if the link is connected and the hellos have been exchanged. */
bool link_is_up(const struct link *link);
/* Returns true if the link is up and the peer has not stopped acknowledging its data. */
bool link_delivers(const struct link *link);
/* Returns the peer's identity. It is valid only while the link is up and during on_down. */
const struct link_identity *link_peer(const struct link *link);
/* Returns the dialed "host:port" or, for an incoming link, the peer's IP address. The link owns the
 * string. */
const char *link_address(const struct link *link);
/* Stores a pointer for the caller's own use. The link does not own it. */
void link_set_context(struct link *link, void *context);
/* Returns the pointer from link_set_context, or NULL if none was set. */
void *link_context(const struct link *link);

/* Queues a frame with a copy of `payload`. `type` must be at least LINK_TYPE_FIRST. Drops the frame
 * and returns false if the link is down, its queue is full or memory runs out. */
bool link_send(struct link *link, uint8_t type, struct slice payload);
/* Returns how many bytes of frames wait to be passed to the kernel. */
size_t link_queue_bytes(const struct link *link);
/* Starts writing the queued frames. A write error takes the link down, possibly during this
 * call. */
void link_flush(struct link *link);
/* Like link_flush. `routine` applies to all queued frames, and is explained at repair_write. */
void link_flush_as(struct link *link, bool routine);

/* Accepts incoming links on `port`. `port`, `self` and `handlers` must outlive the listener.
 * Returns 0 and stores the listener in `*out`, to be freed with link_listener_free. Returns
 * STORE_ENOMEM and fills `err` if memory runs out. */
int link_serve(uv_loop_t *loop, struct port *port, const struct link_identity *self,
               const struct link_handlers *handlers, struct link_listener **out,
               struct errmsg *err);
/* Calls link_identity_changed for all incoming links of the listener. */
void link_listener_identity_changed(struct link_listener *listener);
/* Frees the listener and all its incoming links without calling on_down. Accepts NULL. */
void link_listener_free(struct link_listener *listener);

#endif
