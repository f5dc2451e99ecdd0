#ifndef SERVER_CONSENSUS_PEERS_H
#define SERVER_CONSENSUS_PEERS_H

/* The consensus module's connections to the other servers: a listener on the server port, and one
 * outgoing link to each server.
 *
 * A server sends all frames for a peer, including responses, on its own outgoing link, so they
 * arrive in order. A follower therefore receives the leader's response to a proposal before it
 * learns that the entries are committed. Frames can be lost when a connection breaks. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/feature_level.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "raft/raft.h"
#include "server/net/link.h"

/* The most servers to which this server keeps an outgoing link. */
enum { PEERS_MAX = 64 };

struct peers;

/* Whether servers repeat a type of message. A repeated message from an unknown server is dropped
 * without an error, because gossip will probably introduce that server soon. */
enum peers_repetition {
    PEERS_ONCE,     /* The message is not sent regularly. */
    PEERS_REPEATED, /* It is sent regularly, but its loss is repaired at once. */
    PEERS_ROUTINE,  /* It is sent regularly, and its repair may wait (repair_write). */
};

struct peers_handlers {
    void *context;
    enum peers_repetition (*repetition)(uint8_t type);
    void (*on_frame)(void *context, raft_id from, uint8_t type, struct slice payload);
    /* on_up is called when the outgoing link to a server is established. on_down is called when
     * either the outgoing link or an incoming link from that server closes. */
    void (*on_up)(void *context, raft_id id);
    void (*on_down)(void *context, raft_id id);
};

/* Returns a server's Raft ID, which is a 64-bit hash (FNV-1a with extra mixing) of its node ID. The
 * result is never 0. */
raft_id peers_id(const struct uuid *node_id);

/* Starts listening on bind_ip:port. `self` and `handlers` are copied. Returns 0 and sets `*out`,
 * which the caller frees with peers_free, or returns an error code and sets `err`. */
int peers_new(uv_loop_t *loop, const char *bind_ip, uint16_t port, const struct link_identity *self,
              const struct peers_handlers *handlers, struct peers **out, struct errmsg *err);
/* Closes all links and the server port, and frees `peers`. Accepts NULL. */
void peers_free(struct peers *peers);
/* Returns the server port, so that other protocols can be served on it. The port is valid until
 * peers_free. */
struct port *peers_port(const struct peers *peers);

/* Makes sure that there is an outgoing link to server `id` at `address` ("ip:port"). `hint` is the
 * server's address according to gossip. If the two differ, a working link stays, and a broken one
 * tries them in turn. Returns 0 on success. Returns an error code and sets `err` if the link cannot
 * be created or there are already PEERS_MAX links. */
int peers_set(struct peers *peers, raft_id id, const char *address, const char *hint,
              struct errmsg *err);
/* Closes the outgoing link to a server without calling on_down. Does nothing if there is no such
 * link. Must not be called from a callback of that link. */
void peers_forget(struct peers *peers, raft_id id);
/* Writes the IDs of all servers with an outgoing link, connected or not, to `out` and returns their
 * number. `out` must have space for PEERS_MAX elements. */
size_t peers_list(const struct peers *peers, raft_id *out);
/* Returns whether the outgoing link to server `id` is connected. */
bool peers_is_up(const struct peers *peers, raft_id id);
/* Returns whether that link is connected, and the server has introduced itself on it with this name
 * and address ("ip:port"). */
bool peers_confirms(const struct peers *peers, raft_id id, const char *name, const char *address);
/* Returns true if the link to server `id` is up and delivers its frames (link_delivers). */
bool peers_reaches(const struct peers *peers, raft_id id);
/* Returns link_queue_bytes for the link to server `id`, or 0 if that link is not connected. */
size_t peers_queue_bytes(const struct peers *peers, raft_id id);
/* Copies a frame into the queue for server `to`; the next peers_flush writes it. Returns false if
 * the frame was dropped because the link is down or its queue is full. */
bool peers_send(struct peers *peers, raft_id to, uint8_t type, struct slice payload);
/* Sets the cluster ID that this server has just learned. From now on, links to servers of other
 * clusters are refused. */
void peers_cluster_id(struct peers *peers, const struct uuid *id);
/* Refuses links to servers that do not support feature level `level` from now on. */
void peers_require_level(struct peers *peers, enum feature_level level);
/* Returns the highest feature level that server `id` supports, or 0 if the outgoing link to it is
 * not connected. */
enum feature_level peers_supported_level(const struct peers *peers, raft_id id);
/* Returns whether the outgoing link to server `id` is connected, and both servers had the same
 * cluster ID when it was opened. Servers without an ID do not count. */
bool peers_is_same_cluster(const struct peers *peers, raft_id id);
/* Calls peers_send for every connected server. */
void peers_send_all(struct peers *peers, uint8_t type, struct slice payload);
/* Pass this as `due_ns` to peers_send_paced to send a frame without delay. */
enum { PEERS_AT_ONCE = 1 };
/* Like peers_send, but the frame may be delayed until `due_ns` (uv_hrtime), so that it can be
 * written together with later frames. Frames are never reordered. `routine` says that another frame
 * will follow soon if this one is lost; see repair_write. */
bool peers_send_paced(struct peers *peers, raft_id to, uint8_t type, struct slice payload,
                      uint64_t due_ns, bool routine);
/* Queues a routine frame for every connected server. It is written together with the next other
 * frame, or by the first peers_flush from `due_ns` (uv_hrtime) on. The result of peers_flush
 * ignores that time, so the frame causes no wake-up of this server. */
void peers_send_all_lazily(struct peers *peers, uint8_t type, struct slice payload,
                           uint64_t due_ns);
/* Writes the queued frames that are due at `now_ns` (uv_hrtime). Returns the time at which the next
 * frame is due, or UINT64_MAX if none is queued. */
uint64_t peers_flush(struct peers *peers, uint64_t now_ns);

/* Sets how servers authenticate each other, as port_guard describes. Call it before the first
 * peers_set. `trust` is borrowed until peers_free. */
void peers_guard(struct peers *peers, const struct trust *trust);

#endif
