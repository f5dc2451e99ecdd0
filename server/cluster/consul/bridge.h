#ifndef SERVER_CLUSTER_CONSUL_BRIDGE_H
#define SERVER_CLUSTER_CONSUL_BRIDGE_H

/* Sends /v1 requests to a datacenter that runs Consul.
 *
 * Consul's servers speak only RPC on the server port. A bridge is a stream that takes one HTTP
 * request, makes the equivalent RPC call, and delivers the reply as the HTTP response that a Consul
 * agent would give. It is the inverse of server/api/consul/rpc. A request without an equivalent
 * gets a 501. All code runs on the event loop thread. Source: tests/conformance/wire, recorded from
 * Consul 1.8.7. */

#include "server/net/mux_conn.h"

enum {
    /* Maximum size of a reply from a Consul server, other than a snapshot. */
    BRIDGE_REPLY_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum size of a KV value or transaction for a Consul datacenter. It is Consul's default,
     * which Consul's agents enforce and its servers do not. */
    BRIDGE_VALUE_BYTES_MAX = 512 * 1024,
    /* Maximum size of any other request body for a Consul datacenter, except a snapshot. */
    BRIDGE_BODY_BYTES_MAX = 1024 * 1024,
    /* Timeout for the reply of a Consul server, in addition to the wait of a blocking query. */
    BRIDGE_REPLY_MS = 40 * 1000,
    /* A snapshot transfer to or from a Consul server fails after this long without progress. */
    BRIDGE_SNAPSHOT_MS = 5 * 60 * 1000,
};

/* The Consul server to call. The strings and `trust` are borrowed until the stream has closed. */
struct bridge_target {
    uv_loop_t *loop;
    struct mux_conn *mux_conn; /* An established connection to the server. */
    /* The server's address and the TLS settings, for the separate connection of a snapshot. */
    struct sockaddr_storage address;
    const struct trust *trust;
    const char *datacenter; /* The server's datacenter. */
    const char *node_name;  /* The requesting node, unless the request names one. */
};

/* Opens a bridge in `stream`, with the contract of mux_conn_open. Write the HTTP request with
 * stream_write, one write at a time. The response is followed by UV_EOF. The stream supports no
 * other way to write, and no shutdown. */
bool bridge_open(const struct bridge_target *target, struct stream *stream,
                 const struct stream_handlers *handlers, void *context);
/* Returns true if the server has replied that it has no leader. The next request should then go to
 * another server. `stream` must be an open bridge. */
bool bridge_found_no_leader(const struct stream *stream);

#endif
