#ifndef SERVER_STATE_CATALOG_INTERNAL_H
#define SERVER_STATE_CATALOG_INTERNAL_H

/* A catalog write in progress, shared by the files that implement catalog_write.h. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/catalog_key.h"
#include "server/state/catalog_write.h"

/* One catalog write. The tables' indexes and the node's services are settled once, at its end. */
struct catalog_change {
    struct store_txn *txn;
    uint64_t index;
    struct session_stamp stamp;
    struct buffer *ended; /* borrowed */
    struct buffer lost;   /* ids of checks that turned critical or went, each with the reason */
    size_t lost_count;
    struct buffer record; /* a record being encoded */
    bool nodes;
    bool services;
    bool checks;
    bool node_wide;      /* what changed concerns all services of the node */
    bool spare_sessions; /* checks that turn critical end none */
};

void catalog_change_init(struct catalog_change *change, struct store_txn *txn, uint64_t index,
                         struct session_stamp stamp, struct buffer *ended);
/* Ends the sessions that depend on what was lost, sets the indexes and notes the waiters; `node` is
 * where all that has changed. */
int catalog_change_finish(struct catalog_change *change, struct slice node);
/* Notes the waiters of another node that the same change concerns. */
void catalog_change_note_node(struct catalog_change *change, struct slice node);
void catalog_change_deinit(struct catalog_change *change);

/* An instance came, changed or went: moves the index of the service's name, or, without instances,
 * forgets it as disappeared. */
int catalog_change_touch_service(struct catalog_change *change, struct slice service);
/* Moves the indexes that a check's coming, change or going concerns. The check may be borrowed from
 * the store: it is not looked at after the first write. */
int catalog_change_touch_check(struct catalog_change *change, struct slice node,
                               const struct catalog_check *check);
/* The change will end the sessions that depend on the check, with all others in one look at the
 * node's sessions: one look for each takes squares. `reason`: "critical", ... */
int catalog_change_lose_check(struct catalog_change *change, struct slice check_id,
                              const char *reason);

/* Ends all sessions of the node; `spare_ttl`: but those that live by their TTL alone. */
int catalog_change_end_sessions(struct catalog_change *change, struct slice node, bool spare_ttl);
/* Writes a check, complete, of a node that is there, and a node's record in place of the one of its
 * name. */
int catalog_write_check(struct catalog_change *change, struct catalog_check *check);
int catalog_write_node(struct catalog_change *change, const struct catalog_node *record);

/* Removes all services and checks of a node, but for the check `kept` (empty: none). */
int catalog_strip_node(struct catalog_change *change, struct slice node, struct slice kept);

/* The member that the node stood for has gone for good: what nobody checks any more is removed, and
 * the sessions end. Those that live by their TTL alone go on; then the bare node stays for them,
 * without an id and with a critical serfHealth, until catalog_member_set is told so again. Nothing
 * else may have changed before. */
int catalog_retire_node(struct catalog_change *change, struct slice node);

/* Removals; a missing record is no error. `node` and ids must not be borrowed from the store. */
int catalog_remove_node(struct catalog_change *change, struct slice node);
int catalog_remove_service(struct catalog_change *change, struct slice node,
                           struct slice service_id);
int catalog_remove_check(struct catalog_change *change, struct slice node, struct slice check_id,
                         const char *reason);

#endif
