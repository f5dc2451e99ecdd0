#ifndef SERVER_ROLE_SERVER_ACL_H
#define SERVER_ROLE_SERVER_ACL_H

/* What a server does about ACLs by itself. It gives DNS the rights of its token. As the leader it
 * creates what is built in and the configuration's management token, and removes expired tokens. */

#include "kv/watch.h"
#include "server/daemon/daemon.h"

/* Zeroed memory is one that has not started: all functions accept it. */
struct server_acl {
    struct watch watch; /* of tokens, policies and roles */
    struct daemon *daemon;
    struct replica *replica;
    struct watch_table *watches;
    struct dns_server *dns; /* NULL: off */
    uint64_t dns_due_ms;    /* since 1970: when its token expires; 0: never */
    uint64_t reap_due_ms;   /* by uv_now */
    unsigned reaped;        /* in this round */
    bool watched, initializing;
    bool initialized; /* since this server became the leader */
};

/* No effect with ACLs off. All is borrowed; `acl` must not move until the replica has stopped. */
void server_acl_start(struct server_acl *acl, struct daemon *daemon, struct replica *replica,
                      struct watch_table *watches, struct dns_server *dns);
/* Does what is due: called several times a second, and when leadership changes. */
void server_acl_turn(struct server_acl *acl);
/* The token of DNS, or what it may, has changed. */
void server_acl_refresh(struct server_acl *acl);
void server_acl_stop(struct server_acl *acl);

/* Makes `out` the caller who has this secret, by the state in `txn`. Returns its rights, which are
 * the caller's to free(); NULL if it has none. */
struct rights *server_acl_resolve(const struct config *config, struct store_txn *txn,
                                  struct slice secret, struct caller *out);

#endif
