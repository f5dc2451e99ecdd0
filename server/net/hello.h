#ifndef SERVER_NET_HELLO_H
#define SERVER_NET_HELLO_H

/* The hello with which both sides of a link begin, as bytes, and who belongs to whom. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/net/link.h"

/* u16 version, node id, name, datacenter, address (strings), u16 serf port, u16 server port,
 * cluster id. Newer versions may append fields, which older ones do not look at: so came the
 * cluster id. */
void hello_put(struct buffer *out, const struct link_identity *self);
/* Untrusted. False when malformed. */
bool hello_get(struct slice payload, struct link_identity *out);

/* Whether `text` is an IPv4 or IPv6 address, as those in identities are: a hello with another one
 * is malformed. */
bool hello_is_ip(const char *text);

/* Whether two servers are of one datacenter and may be of one cluster: who has no id may be of any.
 * If not, `reason` says so to both sides. */
bool hello_fits(const struct link_identity *self, const struct link_identity *peer, char *reason,
                size_t reason_bytes);

/* How a client agent begins (port.h): u8 version, then u8 size and text of its datacenter and of
 * its node. */
struct hello_agent {
    struct slice datacenter, node; /* borrowed from the bytes */
};
void hello_agent_put(struct buffer *out, const char *datacenter, const char *node);
/* Untrusted. Returns the hello's size; 0: more must come; -1: malformed. */
int hello_agent_get(struct slice bytes, struct hello_agent *out);

#endif
