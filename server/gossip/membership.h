#ifndef SERVER_GOSSIP_MEMBERSHIP_H
#define SERVER_GOSSIP_MEMBERSHIP_H

/* Who is there: the servers and client agents of this datacenter, where they are, and whether they
 * are alive. A member is known by its node id; its name and address may change. Of several that
 * have one id, or one place, only the one that is alive is shown. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/base/metrics.h"
#include "server/gossip/core/gossip.h"
#include "server/net/link.h"

struct membership;
struct pool;

enum member_status {
    MEMBER_ALIVE = 1,
    MEMBER_LEAVING = 2,
    MEMBER_LEFT = 3,
    MEMBER_FAILED = 4
}; /* Serf's numbers */

/* A tag of ours: what the catalog has of this member's services may be long past, its agent has yet
 * to say what is true now. */
#define MEMBER_TAG_UNSYNCED "unsynced"

/* Valid until the next turn of the loop. */
struct member {
    struct uuid id; /* zero: it tells none, as tools that only watch */
    char name[GOSSIP_NAME_BYTES_MAX + 1];
    char address[64]; /* IP, without port */
    uint16_t serf_port;
    uint16_t server_port; /* 0: a client, or a server of Consul's own */
    enum member_status status;
    bool self;
    uint64_t changed_ms;       /* when its status last changed, by uv_now */
    bool bootstrap;            /* started with -bootstrap */
    uint32_t bootstrap_expect; /* 0 once it has Raft state */
    bool silent;               /* it is doubted, and does not answer this server itself */
    struct slice tags;         /* all that it tells of itself, encoded: member_tag() */
    uint8_t versions[GOSSIP_VERSION_BYTES]; /* memberlist's least, greatest, spoken; then Serf's */
};

/* The value of a tag ("build", "acls", ...); empty if there is none. Valid as the member is. */
struct slice member_tag(const struct member *member, const char *key);
/* Goes through all tags, in no order; `*position` begins with 0. False: there are no more. */
bool member_tag_next(const struct member *member, size_t *position, struct gossip_tag *out);

/* The texts are borrowed for the call of membership_new, the loop and `host` for its life. */
struct membership_options {
    uv_loop_t *loop;
    struct link_identity self; /* server_port 0: a client */
    const char *bind_addr;     /* where to listen, on self.serf_port */
    const char *const *join;   /* whom to join: "host" or "host:port", again and again */
    size_t join_count;
    uint32_t join_interval_ms;  /* retry_interval; 0: Consul's 30 s */
    uint32_t join_attempts_max; /* retry_max; 0: for ever */
    const char *data_dir;       /* members and keys are remembered in its folder serf/; NULL: not */
    bool rejoin_after_leave;    /* remember them even then */
    bool acls;                  /* told to the others, as Consul's agents do */
    bool bootstrap;
    uint32_t bootstrap_expect;
    struct gossip_timing timing; /* all 0: GOSSIP_TIMING_LAN */
    uint32_t forget_failed_s;    /* reconnect_timeout; 0: Consul's 72 h */
    const char *encrypt;         /* a key in base64; NULL: none. serf/local.keyring is better */
    bool forget_keys;            /* disable_keyring_file */
    bool accept_plain;           /* encrypt_verify_incoming is false */
    bool send_plain;             /* encrypt_verify_outgoing is false */
    const char *const *allowed;  /* networks ("10.0.0.0/8") that members may be in; none: any */
    size_t allowed_count;
    /* On the loop: a member joined, was forgotten, or changed its status, name, address or tags. */
    void (*on_change)(void *context, const struct member *member);
    /* User events, and answers to queries. It must not call membership or pool. May be NULL. */
    void (*on_event)(void *context, const struct gossip_event *event);
    /* This member was cut off from all others for some seconds, or stood still, and is not any
     * more: it may have counted as failed. May be NULL. */
    void (*on_back)(void *context);
    /* Nobody could be joined, join_attempts_max times. May be NULL without those. */
    void (*on_alone)(void *context);
    void *context;
    struct metrics *metrics; /* NULL: nothing is counted */
};

/* Starts to listen and to join. */
int membership_new(const struct membership_options *options, struct membership **out,
                   struct errmsg *err);
/* Tells the others that this member leaves in order (else it counts as failed after a while).
 * done(context) comes on the loop when they know, after 13 s at the latest, and not any more once
 * membership_free was called. */
void membership_leave(struct membership *membership, void (*done)(void *context), void *context);
/* NULL is accepted. */
void membership_free(struct membership *membership);

/* Positions change with any change of the members. This member is at 0, servers come before
 * clients. */
size_t membership_count(const struct membership *membership);
size_t membership_server_count(const struct membership *membership); /* with this member */
const struct member *membership_at(const struct membership *membership, size_t position);
/* NULL: there is none. */
const struct member *membership_find(const struct membership *membership, const struct uuid *id);
const struct member *membership_find_name(const struct membership *membership, struct slice name);

/* Asks the members at an address ("host", "host:port") to let this one in; done(context, NULL) or
 * with an error text. For /v1/agent/join. */
void membership_join(struct membership *membership, const char *address,
                     void (*done)(void *context, const char *failure), void *context);
/* A failed member will not come back: it counts as left everywhere; `prune`: it is forgotten, too.
 * If it does come back, it is alive again. False: nobody has this name. */
bool membership_force_leave(struct membership *membership, struct slice name, bool prune);

/* For user events, queries, keys and coordinates; pool_wake() after each change. */
struct pool *membership_pool(struct membership *membership);

/* The others are told that this member is unsynced from membership_new on, and again when it was
 * cut off (on_back); until it says here that it is not. */
void membership_synced(struct membership *membership);
/* This server has learned its cluster's id: servers of another one are no members. */
void membership_cluster_id(struct membership *membership, const struct uuid *id);
/* This server has Raft state now: it expects nobody any more. */
void membership_bootstrapped(struct membership *membership);

#endif
