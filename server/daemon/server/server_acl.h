#ifndef SERVER_DAEMON_SERVER_SERVER_ACL_H
#define SERVER_DAEMON_SERVER_SERVER_ACL_H

/* A server's background work for ACLs. Every server updates the DNS responder's permissions
 * whenever those of the DNS token change. The leader also creates the built-in ACL records and the
 * configured management token, and removes expired tokens. In a secondary datacenter it copies
 * the records of the primary datacenter instead of creating any. */

#include "dns/dns.h"
#include "kv/watch.h"
#include "server/cluster/acl/acl_replicator.h"

/* All pointers are borrowed until server_acl_stop. */
struct server_acl_options {
    uv_loop_t *loop;
    const struct config *config;
    struct consensus *consensus;
    struct watch_table *watches;
    struct metrics *metrics;
    struct acl_lookups *lookups;
    struct dns_server *dns; /* NULL if DNS is off */
    void *context;
    void (*on_change)(void *context); /* Called when a token, policy or role has changed. */
};

/* State of a server's background work for ACLs. A zeroed struct means that the work has not
 * started, and all functions accept that state. */
struct server_acl {
    struct watch watch; /* watches tokens, policies and roles */
    struct server_acl_options options;
    uint64_t dns_due_ms;  /* Unix time at which to refresh the DNS permissions; 0 for never */
    uint64_t reap_due_ms; /* when to look for expired tokens next (uv_now) */
    /* where the search for expired tokens continues; empty between two searches */
    struct buffer reap_position;
    unsigned reaping; /* deletions of expired tokens that have not completed */
    struct acl_replicator replication;
    bool running, watched, initializing;
    bool site_unchecked;  /* the store may lack acl.tokens.site_key or one of revoked_tokens */
    unsigned site_writes; /* writes of these that have not completed */
    /* This server's own configuration disables ACLs, but those of the cluster may apply. Set it
     * before server_acl_start. */
    bool adopts;
    bool initialized; /* this leader has made sure that the built-in ACL policy and tokens exist */
};

/* Starts the background work, which pauses while ACLs are disabled. `acl` must not move until the
 * consensus module has stopped. */
void server_acl_start(struct server_acl *acl, const struct server_acl_options *options);
/* Does the work that is due. Call it several times a second and whenever leadership changes. */
void server_acl_tick(struct server_acl *acl);
/* Looks up the permissions of the ACL token that DNS uses, and passes them to the DNS responder.
 * Call it after that token or its policies have changed. If this fails, server_acl_tick retries. */
void server_acl_refresh(struct server_acl *acl);
/* Stops the background work and removes the watch. */
void server_acl_stop(struct server_acl *acl);

#endif
