#ifndef SERVER_GOSSIP_WAN_H
#define SERVER_GOSSIP_WAN_H

/* The WAN gossip pool, in which the servers of all datacenters meet under the name "node.dc". Its
 * events never reach Raft or the catalog. wan.c describes the design.
 *
 * A server is federated while it knows a server of another datacenter that has not left. Until then
 * it only listens: it runs no timer, sends nothing and writes no file. */

#include "server/base/cidr.h"
#include "server/gossip/membership.h"

enum {
    /* Time between attempts to join servers that are missing from the WAN pool. */
    WAN_REJOIN_MS = 3000,
    /* Maximum number of servers of other datacenters that are remembered across a restart. */
    WAN_REMEMBERED_MAX = 512,
};

struct wan;

/* Options for wan_new(). All pointers are borrowed until wan_free(). */
struct wan_options {
    uv_loop_t *loop;
    struct membership *lan; /* supplies this server's name, tags and keys, and the local servers */
    const char *bind_addr;
    const char *advertise_addr;
    uint16_t port;           /* 0 disables the pool */
    const char *const *join; /* addresses to keep trying to join, as "host" or "host:port" */
    size_t join_count;
    uint32_t join_interval_ms;
    uint32_t join_attempts_max; /* An error is logged after this many attempts; 0 for no limit. */
    const char *data_dir;       /* If NULL, nothing is saved. */
    bool rejoin_after_leave;
    struct gossip_timing timing;
    uint32_t forget_failed_s;
    bool forget_keys, accept_plain, send_plain; /* as in membership_options */
    const struct cidr_list *allowed;            /* An empty list allows all addresses. */
    /* Called on the event loop after the members have changed. */
    void (*on_change)(void *context);
    /* Called for each response to a query. It must not call WAN or pool functions. */
    void (*on_response)(void *context, const struct gossip_event *event);
    void *context;
};

/* Loads the remembered servers and starts the pool. If the pool cannot start, for example because
 * its port is taken, the reason is logged and the server runs without it: a WAN problem must not
 * stop the local datacenter. The caller frees the result with wan_free(). Returns NULL if memory
 * runs out. */
struct wan *wan_new(const struct wan_options *options);
/* Starts a graceful leave. done(context) is called within 13 s, or immediately if the pool has no
 * other live member. It is never called after wan_free(). */
void wan_leave(struct wan *wan, void (*done)(void *context), void *context);
/* Stops gossip without leaving. The event loop must run again to release all memory. Accepts
 * NULL. */
void wan_free(struct wan *wan);

/* Reports that the members of the LAN pool, or this server's own tags, have changed. */
void wan_lan_changed(struct wan *wan);
/* Reports that the keys of the LAN pool have changed. The WAN pool adopts them unless this server
 * is federated. In that case keyring operations reach the WAN pool directly. The WAN pool always
 * follows membership_key_setting(). */
void wan_lan_keys_changed(struct wan *wan);

/* Returns whether this server is federated. */
bool wan_is_federated(const struct wan *wan);
/* Returns the pool, which `wan` owns, or NULL if it is disabled or could not start. */
struct pool *wan_pool(const struct wan *wan);
/* Returns why wan_pool() is NULL. `wan` owns the text. */
const char *wan_failure(const struct wan *wan);

/* A server of any datacenter. Its pointers are valid until the next event loop iteration. */
struct wan_server {
    struct member member;   /* The name is "node.dc". server_port is 0 for a Consul server. */
    uint32_t round_trip_us; /* 0 if unknown */
    const struct gossip_coordinate *coordinate; /* NULL if unknown */
};

/* Iterates over the servers in no particular order. Set `*position` to 0 before the first call.
 * Returns false if none remain. A server that is only remembered from before a restart has no tags
 * and counts as failed. While this server is not federated, the servers of its LAN pool are listed
 * although they have not joined. */
bool wan_next(const struct wan *wan, size_t *position, struct wan_server *out);
/* Returns the datacenter in the name "node.dc", which is empty if the name has no dot. */
struct slice wan_datacenter(struct slice name);
/* Returns whether `name` is a node name without control characters, a dot, and a datacenter name
 * that the configuration would accept. */
bool wan_name_is_valid(struct slice name);
/* Like membership_force_leave(), for the server "node.dc". */
bool wan_force_leave(struct wan *wan, struct slice name, bool prune);

/* A server of another datacenter in serf/remote.snapshot. */
struct wan_remembered {
    char name[GOSSIP_NAME_BYTES_MAX + 1];
    char address[64];
    uint16_t port;
};

/* Parses serf/remote.snapshot, which Consul may have written. Stores the servers that are not in
 * `datacenter` in `out` and returns their number. Servers that were saved before a graceful leave
 * are omitted unless `after_leave` is set. Invalid lines are skipped. */
size_t wan_parse_snapshot(struct slice text, struct slice datacenter, bool after_leave,
                          struct wan_remembered out[static WAN_REMEMBERED_MAX]);

#endif
