#ifndef SERVER_NET_HELLO_H
#define SERVER_NET_HELLO_H

/* Encodes, decodes and checks the hello messages that open a connection from a server or a client
 * agent. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/net/link.h"

/* Appends a server's hello to `out`. The fields are a u16 version, the node ID, the strings for
 * name, datacenter and address, a u16 serf port, a u16 server port, the cluster ID, and a u8 with
 * the highest feature level that the server supports. A newer
 * version may append fields, which older versions ignore. */
void hello_put(struct buffer *out, const struct link_identity *self);
/* Decodes a server's hello from untrusted input into `*out`. Returns false if it is malformed. */
bool hello_get(struct slice payload, struct link_identity *out);

/* Returns true if two servers are in the same datacenter and cluster, and `peer` supports the
 * feature level that `self` requires. A server without a cluster ID matches any cluster. On a
 * mismatch, returns false and writes an explanation to `reason`. The text is suitable for the logs
 * of both servers. */
bool hello_fits(const struct link_identity *self, const struct link_identity *peer, char *reason,
                size_t reason_bytes);

/* The hello with which a client agent introduces itself when it connects to a server port. It is
 * encoded as a u8 level, the datacenter and the node name. Each name is a u8 length followed by the
 * text. Frames follow at once, so nothing can be appended. */
struct hello_agent {
    /* The highest feature level that the agent supports. A request may have been relayed, so only
     * its ?level says who reads the response. */
    uint8_t level;
    struct slice datacenter, node; /* Borrowed from the input of hello_agent_get. */
};
/* A server refuses a hello with this value, in place of an enum mux_reason, if `site remove` has
 * removed the host. */
enum { HELLO_HOST_REMOVED = 18 };
/* A bit in the status that a server sends to a client agent (mux_conn_set_status). It is set while
 * the server is not CONSENSUS_FIT. */
enum { HELLO_SERVER_UNFIT = 1 };
/* The bits of that status that identify the server's cluster. They are 0 if the server has no
 * cluster ID yet. */
#define HELLO_SERVER_CLUSTER_MASK UINT32_C(0xfffffff0)
/* Returns those bits for the cluster `id`. */
uint32_t hello_cluster_bits(const struct uuid *id);
/* Appends a client agent's hello to `out`. Each name is truncated to 255 bytes. */
void hello_agent_put(struct buffer *out, const char *datacenter, const char *node);
/* Decodes a client agent's hello from untrusted input. Returns its size in bytes, 0 if more input
 * is needed, or -1 if it is malformed. */
int hello_agent_get(struct slice bytes, struct hello_agent *out);

/* Appends the hello of a server that connects to another datacenter. It is a client agent's hello
 * for `datacenter`, followed by `origin`, the server's own datacenter. */
void hello_remote_put(struct buffer *out, const char *datacenter, const char *node,
                      const char *origin);
/* Decodes that hello, with the results of hello_agent_get. `*origin` is borrowed from `bytes`. */
int hello_remote_get(struct slice bytes, struct hello_agent *out, struct slice *origin);

#endif
