#ifndef SERVER_REPLICA_PEERS_H
#define SERVER_REPLICA_PEERS_H

/* The other servers as the replica sees them: a listener on the server port, and one dialled link
 * to each. A server's frames to another one travel in order on its own link, answers included, so
 * that what a leader says of a proposal always arrives before the entries that it made of it.
 * Frames may be lost with a connection. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "raft/raft.h"
#include "server/net/link.h"

enum { PEERS_MAX = 64 };

struct peers;

struct peers_handlers {
    void *context;
    void (*on_frame)(void *context, raft_id from, uint8_t type, struct slice payload);
    /* The dialled link came up; the dialled one, or one from there, went down. */
    void (*on_up)(void *context, raft_id id);
    void (*on_down)(void *context, raft_id id);
};

/* A server's number in Raft: 64 bits hashed (FNV-1a, then mixed) from its node id. Never 0. */
raft_id peers_id(const struct uuid *node_id);

int peers_new(uv_loop_t *loop, const char *bind_ip, uint16_t port, const struct link_identity *self,
              const struct peers_handlers *handlers, struct peers **out, struct errmsg *err);
void peers_free(struct peers *peers);
/* The server port, for other protocols on it. */
struct port *peers_port(const struct peers *peers);

/* Makes sure that `id` is dialled at `address` ("ip:port"). */
int peers_set(struct peers *peers, raft_id id, const char *address, struct errmsg *err);
/* Forgets a server: its link is dropped, without on_down. Not known: nothing. Not from inside a
 * callback of that link. */
void peers_forget(struct peers *peers, raft_id id);
/* The servers that are dialled; returns how many, `out` has PEERS_MAX. */
size_t peers_list(const struct peers *peers, raft_id *out);
bool peers_is_up(const struct peers *peers, raft_id id);
/* False when it is lost at once (no link, full queue). */
bool peers_send(struct peers *peers, raft_id to, uint8_t type, struct slice payload);
/* This server has learned its cluster's id: those of another one are not spoken to any more. */
void peers_cluster_id(struct peers *peers, const struct uuid *id);
/* Whether the server is connected, and of a version that knows of cluster ids. */
bool peers_knows_cluster_ids(const struct peers *peers, raft_id id);
/* To all that are connected. */
void peers_send_all(struct peers *peers, uint8_t type, struct slice payload);
enum { PEERS_AT_ONCE = 1 };
/* As peers_send, but the frame may wait for others until `due_ns`. The order of frames stays. */
bool peers_send_paced(struct peers *peers, raft_id to, uint8_t type, struct slice payload,
                      uint64_t due_ns);
/* Writes what is due at `now_ns` (uv_hrtime). Returns when more will be; UINT64_MAX: nothing waits.
 */
uint64_t peers_flush(struct peers *peers, uint64_t now_ns);

/* Before the first is dialled: how servers know each other, as for port_guard. */
void peers_guard(struct peers *peers, const struct trust *trust);

#endif
