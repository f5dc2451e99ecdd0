#ifndef SERVER_GOSSIP_MEMBERSHIP_H
#define SERVER_GOSSIP_MEMBERSHIP_H

/* The members of this datacenter: its servers and client agents, their addresses, and whether they
 * are alive. A member is identified by its node id. Its name and address may change. If several
 * members share an id or an address, only one of them is visible through this interface. A live
 * member takes precedence in that case. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/base/cidr.h"
#include "server/base/metrics.h"
#include "server/gossip/core/gossip.h"
#include "server/gossip/scopes.h"
#include "server/net/link.h"

struct membership;
struct pool;

enum { MEMBERSHIP_JOINS_MAX = 64 }; /* Maximum of membership_options.join_count. */

enum member_status {
    MEMBER_ALIVE = 1,
    MEMBER_LEAVING = 2,
    MEMBER_LEFT = 3,
    MEMBER_FAILED = 4
}; /* The member statuses above have the same numeric values as in Serf. */

/* A gossip tag that only Proconsul sets. It means that the member has not yet synced its services
 * and checks, so their state in the catalog may be out of date. */
#define MEMBER_TAG_UNSYNCED "unsynced"
/* Only Proconsul servers have this gossip tag. Its value is the cluster id, or a placeholder until
 * the server has an id. The tag distinguishes Proconsul servers from Consul servers, which speak a
 * different protocol on the server port. */
#define MEMBER_TAG_CLUSTER GOSSIP_TAG_CLUSTER
/* The accessor ID of the member's agent token, if that is a site token. It is not secret. */
#define MEMBER_TAG_TOKEN "token_id"
/* A client agent has this tag, with the value "unused", unless it serves HTTPS with a certificate
 * of auto_encrypt. */
#define MEMBER_TAG_AGENT_CA "agent_ca"
/* The port on which a server listens for WAN gossip. */
#define MEMBER_TAG_WAN_PORT "wan_join_port"
/* A gossip tag of Proconsul servers: the phase of a migration from Consul. */
#define MEMBER_TAG_MIGRATION "takeover"

/* A member of the datacenter. A pointer to it is valid until the next event loop iteration. */
struct member {
    struct uuid id; /* zero if the member advertises no id, as monitoring tools do */
    char name[GOSSIP_NAME_BYTES_MAX + 1];
    char address[64]; /* IP address without the port */
    uint16_t serf_port;
    /* The member's server port (usually 8300) if it is a Proconsul server. 0 if it is a client
     * agent or a Consul server. */
    uint16_t server_port;
    enum member_status status;
    bool self;
    uint64_t changed_ms; /* uv_now() at the last change of status */
    bool bootstrap;      /* The server was started with -bootstrap. */
    /* The number of servers that this server waits for before it bootstraps (-bootstrap-expect). It
     * becomes 0 once the server has Raft state. */
    uint32_t bootstrap_expect;
    /* The member has not responded to this server's direct pings; see gossip_member.silent. */
    bool silent;
    struct slice tags; /* encoded tags; read them with member_tag() */
    /* Protocol versions: memberlist's minimum, maximum and current, then the same for Serf. */
    uint8_t versions[GOSSIP_VERSION_BYTES];
    /* Evidence that a second host runs with this member's name or ID. Only diagnostics use it. */
    struct member_clone {
        char address[INET6_ADDRSTRLEN]; /* the other address from which a ping has come */
        uint64_t until_ms;              /* uv_now() at which the evidence expires */
        bool member_heard;              /* The member has pinged from its own address since. */
        bool confirmed;                 /* The other address has then pinged again. */
    } clone;
};

/* Returns the value of a tag such as "build" or "acls", or an empty slice if the member has no such
 * tag. The result is valid as long as `member` is. */
struct slice member_tag(const struct member *member, const char *key);
/* Returns the numeric value of a tag, or 0 if the tag is missing, not a number or greater than
 * `most`. */
uint32_t member_tag_number(const struct member *member, const char *key, uint32_t most);
/* Iterates over a member's tags in no particular order. Set `*position` to 0 before the first call.
 * Returns false if no tags remain. The slices in `out` are valid as long as `member` is. */
bool member_tag_next(const struct member *member, size_t *position, struct gossip_tag *out);

/* Derives the id, the addresses and the server fields of `member` from the gossip core's view of it
 * and from member->tags, which the caller has set. */
void member_describe(struct member *member, const struct gossip_member *source);
/* Returns whether the member is a server that runs Consul itself. */
bool member_is_consul_server(const struct member *member);

/* How this member treats Consul servers. */
struct membership_admission {
    /* Consul servers are outcasts (gossip_callbacks.is_outcast), so this member does not merge with
     * a pool of Consul's. */
    bool refuses_consul;
    bool expels_consul; /* The outcasts in this member's own pool are expelled. */
    bool admits_strays; /* See gossip_admit_strays. */
    bool undecided;     /* This member may turn out to expel, so no pool of Consul's may join it. */
};

/* The decisions that depend on a migration from Consul. Set all callbacks or none. Without them,
 * Consul servers are members like any other, and joins start at once. */
struct membership_policy {
    void *context;
    /* Returns the current settings. It is called again whenever they are needed, because a message
     * that changes them may also name a Consul server. It may only read the members. */
    struct membership_admission (*admission)(void *context, const struct membership *membership);
    /* Like pool_handlers.on_peeked. `consul` and `proconsul` say which kinds of server the other
     * pool has. */
    bool (*on_peeked)(void *context, bool requested, bool consul, bool proconsul);
    /* Carries out membership_join(). */
    void (*join)(void *context, struct membership *membership, const char *address,
                 void (*done)(void *context, const char *failure), void *done_context);
};

struct membership_handlers {
    /* Called on the event loop when a member joins, is forgotten, or changes its status, name,
     * address or tags. */
    void (*on_change)(void *context, const struct member *member);
    /* Called for each gossip event, including user events and query responses. It must not call
     * membership or pool functions. May be NULL. */
    void (*on_event)(void *context, const struct gossip_event *event);
    /* Called when gossip messages arrive again after this node has received none for several
     * seconds, because it was cut off from the network or stalled. Other members may have declared
     * it failed in the meantime. May be NULL. */
    void (*on_back)(void *context);
    /* Called when gossip's timer has woken the event loop, normally once per second. May be NULL.
     */
    void (*on_tick)(void *context);
    /* Called when join_attempts_max attempts to join have failed. May be NULL. */
    void (*on_alone)(void *context);
    /* Says what this site knows of a Patroni cluster that an agent has asked about. `scope` is
     * untrusted. It must not call membership or pool functions. May be NULL. */
    enum scope_state (*scope_state)(void *context, struct slice scope);
    void *context;
};

/* Options for membership_new(). The strings are borrowed only for that call. `loop`, `context` and
 * `metrics` must outlive the membership. */
struct membership_options {
    uv_loop_t *loop;
    /* This node's own id, name and addresses. Its server_port is 0 if it is a client agent. */
    struct link_identity self;
    const char *bind_addr;   /* address to listen on; the port is self.serf_port */
    const char *const *join; /* addresses to keep trying to join, as "host" or "host:port" */
    size_t join_count;
    /* time between attempts to join (retry_interval), or 0 for Consul's default of 30 s */
    uint32_t join_interval_ms;
    /* number of attempts to join before on_alone is called (retry_max), or 0 for no limit */
    uint32_t join_attempts_max;
    /* Members and keys are saved in data_dir/serf. If NULL, nothing is saved. */
    const char *data_dir;
    bool rejoin_after_leave; /* Rejoin the saved members even after a graceful leave. */
    bool acls;               /* ACLs are enabled. This is advertised in a tag, as in Consul. */
    bool tls;                /* the initial value for membership_set_tls */
    bool uses_agent_ca;      /* the initial value for membership_set_uses_agent_ca */
    struct slice token_id;   /* the initial value of MEMBER_TAG_TOKEN */
    bool hidden;             /* the initial value of membership_migration.hidden */
    bool bootstrap;
    uint32_t bootstrap_expect;
    /* the gossip_lan settings, or all zero for the defaults (GOSSIP_TIMING_LAN) */
    struct gossip_timing timing;
    /* how long a failed member stays in the member list (reconnect_timeout), or 0 for Consul's
     * default of 72 h */
    uint32_t forget_failed_s;
    /* The same time, as other members apply it to this one. 0 leaves it to them. */
    uint32_t advertised_reconnect_s;
    /* The gossip key. See membership_load_keys() for when saved keys override it. */
    struct keyring_setting encrypt;
    /* Do not save the gossip keys to disk or load them from there (disable_keyring_file is
     * true). */
    bool forget_keys;
    /* Accept unencrypted gossip even if there are keys (encrypt_verify_incoming is false). */
    bool accept_plain;
    /* Send gossip unencrypted even if there are keys (encrypt_verify_outgoing is false). */
    bool send_plain;
    struct cidr_list allowed; /* the networks from which members are accepted; empty allows all */
    struct membership_policy policy;
    struct membership_handlers handlers;
    struct metrics *metrics; /* NULL disables metrics */
};

/* Loads the saved members and keys, listens on the gossip port and starts joining. Returns 0 and
 * stores the membership in `out`; the caller frees it with membership_free(). Returns a negative
 * value and fills `err` if an option is invalid, the saved keys cannot be read, or the port cannot
 * be opened. */
int membership_new(const struct membership_options *options, struct membership **out,
                   struct errmsg *err);
/* Starts a graceful leave. If this member exits without leaving, other members mark it as failed.
 * done(context) is called on the event loop when the leave has been broadcast, within 13 s. `done`
 * is not called after membership_free(). */
void membership_leave(struct membership *membership, void (*done)(void *context), void *context);
/* Stops gossip without leaving and frees the membership. The event loop must run again to release
 * all memory. Accepts NULL. */
void membership_free(struct membership *membership);
/* Returns true and fills `out` if a file in data_dir/serf is damaged or cannot be written. */
bool membership_file_problem(const struct membership *membership, struct errmsg *out);

/* Returns the number of visible members, including this one and those that have failed or left. */
size_t membership_count(const struct membership *membership);
/* Returns the number of leading positions in membership_at() that hold this member and the servers.
 * This member is always counted, even if it is a client agent. */
size_t membership_server_count(const struct membership *membership);
/* Returns the member at `position`, which must be less than membership_count(). This member is at
 * 0, followed by the servers and then the clients. Any change to the members can change their
 * positions. The membership owns the result. */
const struct member *membership_at(const struct membership *membership, size_t position);
/* Returns the visible member with this node id, or NULL. The membership owns the result. */
const struct member *membership_find(const struct membership *membership, const struct uuid *id);
/* Returns the visible member with this name, or NULL. The membership owns the result. */
const struct member *membership_find_name(const struct membership *membership, struct slice name);

/* Returns the number of Proconsul servers that the previous run saved, and points `*out` to them.
 * They have only an id, a name, an address and ports, and their status is MEMBER_FAILED.
 * They are not members, and are forgotten as soon as gossip finds any server. The membership owns
 * them. */
size_t membership_saved_servers(const struct membership *membership, const struct member **out);

/* Appends one server of the Raft configuration to a text for membership_confirm_servers. */
void membership_put_peer(struct buffer *out, const char *id, const char *name, const char *address,
                         uint16_t port);
/* Replaces the result of membership_peers with the servers in `text`, and saves them for the next
 * start. Skips malformed lines. Borrows `text`. */
void membership_confirm_servers(struct membership *membership, struct slice text);
/* Like membership_saved_servers, for the servers that were last confirmed. Gossip does not affect
 * them, and their status is MEMBER_ALIVE. */
size_t membership_peers(const struct membership *membership, const struct member **out);

/* Joins the pool through `address` ("host" or "host:port"), for /v1/agent/join. `done` is called
 * once, with NULL on success or an error text. See pool_join() for details. */
void membership_join(struct membership *membership, const char *address,
                     void (*done)(void *context, const char *failure), void *context);
/* Marks a failed member as left throughout the pool. If `prune` is set, the member is also
 * forgotten. A member that returns anyway becomes alive again. Returns false if no member has
 * this name. */
bool membership_force_leave(struct membership *membership, struct slice name, bool prune);

/* Replaces membership_options.encrypt with a copy of `setting`, and applies its stage. */
void membership_set_key(struct membership *membership, const struct keyring_setting *setting);
/* Returns that setting, which the membership owns. */
const struct keyring_setting *membership_key_setting(const struct membership *membership);
/* Returns the pool, which gives access to user events, queries, keys and coordinates. The
 * membership owns it. Call pool_wake() after each change to its gossip core. */
struct pool *membership_pool(struct membership *membership);

/* Tells the other members whether the local node has synced its services and checks to the catalog.
 * If they may be out of date there, the node has the gossip tag MEMBER_TAG_UNSYNCED. The tag is
 * also set at startup, and whenever the node regains contact with the pool after an outage or a
 * stall. */
void membership_set_synced(struct membership *membership, bool synced);
/* Advertises a copy of `id` as MEMBER_TAG_TOKEN. It must be a UUID, or empty for no tag. */
void membership_set_token_id(struct membership *membership, struct slice id);
/* Sets and advertises this server's cluster id. The members of other clusters are forgotten, and
 * are refused from then on. */
void membership_cluster_id(struct membership *membership, const struct uuid *id);
/* Returns this member's cluster id, which is zero while it is unknown. A client agent's id can
 * change (binding.h), and on_change reports that as a change of the agent itself. The membership
 * owns the result. */
const struct uuid *membership_cluster(const struct membership *membership);
/* Lets a client agent look for another cluster, if it has lost its servers or its join addresses
 * have changed. Call it once a second. `connected` says that the agent has a connection to a
 * server. `displaced` says that it has found a server of another cluster at the address of one of
 * its own. Returns true if changed join addresses have just moved the agent to another cluster. */
bool membership_client_tick(struct membership *membership, bool connected, bool displaced);
/* Returns true while a client agent that has just started should not connect to its servers,
 * because changed join addresses are likely to move it. Its clients' writes are meant for the new
 * cluster. */
bool membership_client_departs(const struct membership *membership);
/* Returns true while a client agent without servers refuses to move to the cluster that has
 * replaced them, because that lacks a Patroni cluster on which the agent depends. */
bool membership_client_waits(const struct membership *membership);
/* Records that this client agent serves a member of the Patroni cluster `scope`, which is copied.
 * The agent saves that, and keeps it until its own servers no longer have that cluster. */
void membership_add_scope(struct membership *membership, struct slice scope);
/* Returns false if the agent may serve further members, because it was upgraded from a version that
 * did not save them. */
bool membership_knows_scopes(const struct membership *membership);
/* Records that membership_add_scope has been called for all present members. */
void membership_confirm_scopes(struct membership *membership);
struct membership_scope_source {
    void (*list)(void *context, struct scopes *out); /* It adds to `out`, and may be NULL. */
    void *context;
};
/* Sets the source of the Patroni clusters that a client agent's DNS knows. Only
 * membership_client_tick calls it. */
void membership_set_dns_scopes(struct membership *membership, struct membership_scope_source dns);
/* Sets whether this server advertises TLS on its server port, with Consul's tag use_tls. Without
 * the tag, Consul's agents subscribe in plain text even with verify_outgoing. Cannot fail. */
void membership_set_tls(struct membership *membership, bool tls);
/* Removes or sets a client agent's MEMBER_TAG_AGENT_CA. Cannot fail. */
void membership_set_uses_agent_ca(struct membership *membership, bool uses);
/* Advertises the port of this server's WAN pool, so that the other servers can join it there. */
void membership_wan_port(struct membership *membership, uint16_t port);
/* What a server advertises about a migration from Consul. */
struct membership_migration {
    /* The value of MEMBER_TAG_MIGRATION as a static string, or NULL for no tag. */
    const char *phase;
    /* The server advertises the role of a client, so that Consul's agents do not use it. */
    bool hidden;
    uint64_t settings; /* a hash of the settings that all servers must share, or 0 */
};
/* Copies `migration`, and advertises it if it has changed. Also applies the current result of
 * membership_policy.admission. A server calls this periodically. */
void membership_migration(struct membership *membership,
                          const struct membership_migration *migration);
/* Returns the seconds since a Consul server was last expelled, or -1 if none is known to have been.
 */
int64_t membership_expelled_age_s(const struct membership *membership);
/* Returns true if no saved or current member is another server, and each join address is this
 * server's own or has responded without listing another server. The addresses are asked only during
 * the first seconds, and only if the server has a cluster. */
bool membership_is_only_server(const struct membership *membership);
/* Returns whether this empty server may help to found a cluster now. That requires that no server
 * with data is known or has ever responded, and that more than half of the join addresses,
 * including this server, know none. Consul has no such rule; see
 * docs/reference/cluster.md#founding-a-site. Call it several times a second, because it also sends
 * the requests and logs the obstacle. */
bool membership_may_bootstrap(struct membership *membership);
/* Returns sentences that say what membership_may_bootstrap has found and what the operator can do,
 * or "" if it has found no obstacle. The membership owns the result. */
const char *membership_bootstrap_obstacle(const struct membership *membership);
/* Returns the "ip:port" of a running server that has this datacenter's name but another cluster ID,
 * or "" if the last scan has found none. On a client agent, it is a join address that leads to such
 * a server, while another one leads to the agent's own cluster. The membership owns the result. */
const char *membership_foreign_server(const struct membership *membership);
/* Records that this server has Raft state, and stops advertising bootstrap_expect. */
void membership_bootstrapped(struct membership *membership);

#endif
