#ifndef SERVER_GOSSIP_MEMBERSHIP_INTERNAL_H
#define SERVER_GOSSIP_MEMBERSHIP_INTERNAL_H

/* The state that membership.c shares with the other membership_*.c files. */

#include "server/base/cidr.h"
#include "server/gossip/binding.h"
#include "server/gossip/member_index.h"
#include "server/gossip/pool.h"

#define MEMBERSHIP_LOG "agent.server.membership"

/* The values of MEMBER_TAG_CLUSTER for a server that knows no cluster ID: without Raft state, and
 * with it. */
#define CLUSTER_NONE "new"
#define CLUSTER_UNKNOWN "unknown"

enum {
    /* Maximum number of servers that are read from serf/local.snapshot. */
    SAVED_SERVERS_MAX = 16,
    /* The size of the text that says why a server does not bootstrap. */
    OBSTACLE_BYTES_MAX = 600,
};

/* A client agent's check of whether its join addresses lead to two clusters. */
struct split_scan {
    struct pool_scan scan;
    bool wanted; /* An automatic join was refused, or the last scan has found two clusters. */
    bool running;
    uint64_t next_ms; /* the earliest time for the next scan */
    bool found_own;   /* An address of this scan has led to the agent's own cluster. */
    char found[96];   /* an "ip:port" of this scan that has led to another one, or empty */
    char foreign[96]; /* See membership_foreign_server. */
};

/* Only membership_client.c changes this part. A server does not use it. */
struct membership_client {
    struct binding binding;
    struct binding_view peeked; /* the response to a peek that is being read */
    size_t join_count;          /* the number of join addresses */
    struct split_scan split;
    struct pool_scan at_joins, at_servers;
    struct membership_scope_source dns;
    /* Asks a server of the agent's own cluster which Patroni clusters still exist. */
    struct pool_scan review;
    uint64_t review_ms;  /* the earliest time for that */
    bool led_away;       /* At least half of the join addresses have just led to another cluster. */
    bool waits;          /* See membership_client_waits. */
    bool scanning;       /* A scan has started and has not been concluded. */
    bool connected;      /* The agent has a connection to a server. */
    uint64_t seeking_ms; /* since when the agent has been scanning for servers, or 0 */
    uint64_t scan_ms;    /* the earliest time for the next scan */
};

struct membership_keys {
    struct keyring_setting setting;
    bool saved;                 /* The keys are saved in data_dir. */
    bool untried;               /* serf/untried.keyring exists; see SERF_FILE_UNTRIED_KEYS */
    struct gossip_keyring used; /* the SHA-256 digests of the latest primary keys */
    /* The members that have refused a join, in a response encrypted with the configured key. */
    struct gossip_address users[SAVED_SERVERS_MAX];
    size_t user_count;
    uint64_t decide_ms; /* when membership_follow_key evaluates them */
};

/* What one response to a server's scan says. */
struct scan_response {
    uint64_t name;        /* a hash of the responder's name */
    bool has_cluster;     /* The responder advertises a cluster ID. */
    bool has_data;        /* It is a server with Raft state. */
    bool foreign;         /* It is a server of this datacenter with another cluster ID. */
    bool lists_preceding; /* It lists a server for which membership_server_precedes() holds. */
    bool lists_bootstrap; /* It lists a server in bootstrap mode. */
    bool lists_server;    /* It lists any server other than this one, the responder included. */
    bool lists_self;      /* It lists this server. */
};

/* A starting server's attempt to show that its join addresses lead to no other server. */
struct start_scan {
    struct pool_scan scan;
    uint64_t until_ms; /* No round begins after this time. */
    bool responded;    /* A round has begun, and no address has failed to respond to it so far. */
    bool found_server; /* A response of any round has listed another server. */
};

/* The state of membership_server.c. A client agent does not use it. */
struct membership_server {
    bool joins_others; /* A join address is not literally this server's own. */
    struct start_scan at_start;
    bool scanning;
    struct pool_scan scan;
    struct scan_response peeked, response; /* the one that is being read, and the last whole one */
    char found[96];    /* the "ip:port" of a foreign responder to the current scan, or empty */
    uint64_t scan_ms;  /* the earliest time for the next scan */
    char contact[256]; /* See membership_server_contact. */
    uint64_t contact_until_ms;
    char foreign[96]; /* See membership_foreign_server. */
};

/* The addresses of one family to which an entry of retry_join resolves. */
struct join_family {
    size_t addresses;
    size_t agreed; /* those that know no server with data */
};

/* What a scan has found behind one entry of retry_join. */
struct join_entry {
    struct pool_scan scan;
    struct membership *membership;
    const char *text; /* The pool owns it. */
    struct join_family ipv4, ipv6;
    bool includes_self;   /* One of the addresses reaches this server. */
    bool leads_elsewhere; /* One of them may belong to another member. */
};

/* One round of requests by an empty server. */
struct bootstrap_scan {
    bool running;
    size_t server_count; /* membership_server_count() at the start */
    bool objects;        /* A response lists a server that keeps this one from bootstrapping. */
    struct join_entry entries[MEMBERSHIP_JOINS_MAX];
    size_t entry_count;
    struct pool_scan at_members; /* the saved and the failed servers */
    /* Hashes of the names of the members that know no server with data, including this one. */
    uint64_t responders[MEMBERSHIP_JOINS_MAX + 1];
    size_t responder_count;
};

/* The state of membership_bootstrap.c. A client agent does not use it. */
struct membership_bootstrap {
    struct bootstrap_scan scan;
    uint64_t scan_ms; /* the earliest time for the next scan */
    bool agreed;      /* The last complete scan allows a bootstrap. */
    /* The "ip:port" of a server with data that has responded since this one started, or empty. */
    char data_address[96];
    char obstacle[OBSTACLE_BYTES_MAX]; /* See membership_bootstrap_obstacle. */
    uint64_t logged_hash;              /* of the obstacle that was logged last */
    uint64_t logged_ms;                /* when that was, or when this server started */
};

struct membership {
    uv_loop_t *loop;
    struct pool *pool;
    uint64_t probe_interval_ms;
    /* Handle for the files in data_dir/serf, or NULL if nothing is saved to disk. */
    struct serf_dir *dir;
    struct membership_keys keys;
    struct metrics *metrics;
    struct membership_handlers handlers;
    struct link_identity identity;
    bool acls;
    bool tls;
    bool uses_agent_ca;
    char reconnect[16];                 /* The value of GOSSIP_TAG_RECONNECT, or empty. */
    char token_id[UUID_TEXT_BYTES + 1]; /* The value of MEMBER_TAG_TOKEN, or empty. */
    bool synced;
    bool bootstrapped; /* This server has Raft state. */
    uint16_t wan_port; /* 0 unless this server listens for WAN gossip */
    struct membership_migration migration;
    struct membership_policy policy;
    bool expels; /* Consul servers are being expelled. */
    struct {
        bool consul, proconsul;
    } peeked; /* the kinds of servers in the pool that is being peeked at */
    struct cidr_list allowed;

    struct entry *self;
    struct member_index member_index;
    size_t joins; /* new client agents since the changes were last reported */
    struct member saved_servers[SAVED_SERVERS_MAX]; /* See membership_saved_servers. */
    size_t saved_server_count;
    /* Like saved_server_count, but a graceful leave does not make it 0. */
    size_t scanned_server_count;
    struct member peers[SAVED_SERVERS_MAX]; /* See membership_peers. */
    size_t peer_count;
    uint64_t peers_hash; /* of the text that they came from */
    struct membership_client client;
    struct membership_server server;
    struct membership_bootstrap bootstrap;
    /* A timer that delivers member changes to on_change after the gossip core has returned.
     * on_change may call the core, which must not be called from inside its own callbacks. */
    uv_timer_t timer;
    /* when to write the member list to serf/local.snapshot next, or 0 if nothing has changed since
     * the last write */
    uint64_t remember_ms;
    uint64_t remembered_ms;
    void (*left_done)(void *context);
    void *left_context;
    bool left;
    char reason[ERRMSG_BYTES_MAX]; /* reason for the most recent refusal of a node */
};

/* --- membership.c --- */
/* Makes the next iteration of the event loop save the members. */
void membership_save_now(struct membership *membership);
/* Advertises MEMBER_TAG_UNSYNCED and calls membership_handlers.on_back. */
void membership_report_back(struct membership *membership);
/* Calls pool_scan for the gossip address of `member`. */
void membership_scan_member(struct membership *membership, const struct member *member,
                            struct pool_scan *scan);

/* --- membership_keys.c --- */
/* Records that another member has accepted the saved keys. */
void membership_confirm_keys(struct membership *membership);
/* Loads the gossip encryption keys. The keys in serf/local.keyring take precedence over the
 * `encrypt` setting, because they include any later key rotation. The exception is a saved key that
 * no other member has accepted yet, so that an operator can correct a wrong one. */
int membership_load_keys(struct membership *membership, struct gossip_keyring *out,
                         struct errmsg *err);
/* Saves a keyring that has changed, and records that its primary key has been used. */
void membership_save_keys(struct membership *membership, const struct gossip_keyring *keyring);
/* Implements pool_handlers.on_join_failed. `context` is the membership. */
void membership_note_key(void *context, const struct gossip_address *from, struct slice response);
/* Switches to the configured key if this agent has missed the rotation to it. A key that the agent
 * has used before never qualifies, because a removed host may still use it. */
void membership_follow_key(struct membership *membership);

/* --- membership_saved.c --- */
/* Saves the members' addresses to serf/local.snapshot, so that this node can rejoin after a
 * restart. Failed members are included: they may only appear failed because this node is cut off
 * from the network. */
void membership_save_members(struct membership *membership);
/* Reads serf/local.snapshot. The results are those of serf_dir_read_members(). */
void membership_load_members(struct membership *membership,
                             const struct membership_options *options, struct buffer *known,
                             size_t *known_count, uint64_t *event_clock);

/* --- membership_client.c --- */
/* Takes the join addresses and the saved binding. Call it before the pool starts. */
void membership_client_init(struct membership *membership, const struct membership_options *options,
                            struct slice snapshot);
/* Adds a GOSSIP_EVENT_PEEKED to membership_client.peeked. */
void membership_client_observe(struct membership *membership, const struct gossip_event *event);
/* Implements pool_handlers.check_join. `context` is the membership. */
const char *membership_client_check_join(void *context, bool requested);
/* Binds an agent that has no cluster yet to that of a live server, if gossip knows one. */
void membership_client_learn(struct membership *membership);

/* --- membership_server.c --- */
void membership_server_init(struct membership *membership,
                            const struct membership_options *options);
/* Returns true if this server must leave the cluster to `member`, which is so if that has data. Of
 * several empty servers in bootstrap mode, the one with the lowest node ID founds the cluster. */
bool membership_server_precedes(const struct membership *membership, const struct member *member);
/* Adds a GOSSIP_EVENT_PEEKED to membership_server.peeked. */
void membership_server_observe(struct membership *membership, const struct gossip_event *event);
/* Includes `address`, which is copied, in the next scans for another cluster. A refused join alone
 * proves nothing, because members keep gossiping about the former servers of a rebuilt cluster. */
void membership_server_contact(struct membership *membership, const char *address);
/* Scans for another cluster, and for other servers after the start. Call it about once a second. */
void membership_server_tick(struct membership *membership);

#endif
