#ifndef SERVER_STATE_TABLES_CATALOG_CHANGE_H
#define SERVER_STATE_TABLES_CATALOG_CHANGE_H

/* A catalog write in progress, and the steps that all such writes share. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/catalog_key.h"
#include "server/state/tables/catalog_write.h"

/* The output of the serfHealth check that marks a node as retired. A retired node's gossip member
 * has left, but the node stays in the catalog because it still has sessions. No agent writes this
 * text. */
#define CATALOG_RETIRED_OUTPUT SLICE_LITERAL("Agent left, the node stays for its sessions")

/* The state of one catalog write. catalog_change_finish updates the indexes of the tables and of
 * the node's services once, at the end. */
struct catalog_change {
    struct store_txn *txn;
    uint64_t index;
    struct session_stamp stamp;
    /* Borrowed buffer to which each session that this write invalidates is appended. */
    struct buffer *ended;
    /* IDs of the checks that became critical or were removed, each with a reason. The sessions that
     * depend on these checks are invalidated at the end of the write. */
    struct buffer lost;
    size_t lost_count;
    struct buffer record; /* Scratch space for encoding a record. */
    bool nodes;
    bool services;
    bool checks;
    bool node_wide;      /* The change affects all services of the node. */
    bool other_node;     /* A second node has changed (catalog_change_note_node). */
    bool spare_sessions; /* If set, checks that become critical do not invalidate sessions. */
    bool keep_tags;      /* If set, a check that is written keeps its copy of the service's tags. */
    bool service_goes;   /* The checks that are being removed are followed by their service. */
};

void catalog_change_init(struct catalog_change *change, struct store_txn *txn, uint64_t index,
                         struct session_stamp stamp, struct buffer *ended);
/* Completes a write that changed records of `node`. Invalidates the sessions that depend on checks
 * that became critical or were removed. Also updates the indexes and records the changes for
 * blocking queries. */
void catalog_change_finish(struct catalog_change *change, struct slice node);
/* Marks `node` as changed, so that blocking queries on it wake up. Use it when a write affects a
 * node other than the one passed to catalog_change_finish, as a rename does. */
void catalog_change_note_node(struct catalog_change *change, struct slice node);
void catalog_change_deinit(struct catalog_change *change);

/* Advances the index of the service name `service` after one of its instances was added, changed or
 * removed. If no instance is left, records instead that the name has disappeared. */
void catalog_change_touch_service(struct catalog_change *change, struct slice service);
/* Wakes the blocking queries for the checks with this one's service name, and with its status
 * unless that is "passing". catalog_change_touch_check includes this. */
void catalog_change_note_check(struct catalog_change *change, const struct catalog_check *check);
/* Advances the indexes affected by adding, changing or removing a check. `check` may borrow from
 * the store, because the function does not read `check` after its first write. */
void catalog_change_touch_check(struct catalog_change *change, struct slice node,
                                const struct catalog_check *check);
/* Queues a check whose dependent sessions must be invalidated. catalog_change_finish handles all
 * queued checks in one pass over the node's sessions, because one pass per check would take
 * quadratic time. `reason` is a word such as "critical". */
void catalog_change_lose_check(struct catalog_change *change, struct slice check_id,
                               const char *reason);

/* Invalidates all sessions of the node. With `spare_ttl`, sessions that depend only on their TTL
 * survive. */
void catalog_change_end_sessions(struct catalog_change *change, struct slice node, bool spare_ttl);
/* Must be called for both versions of a check of `node` that is written or removed. The ties depend
 * on the outputs of their instances' critical checks. */
void catalog_change_note_failure(const struct catalog_change *change, struct slice node,
                                 const struct catalog_check *check);
/* Appends the IDs of a service's first `max` checks to `ids`, with buffer_put_string. */
void catalog_collect_checks(struct catalog_change *change, struct slice node,
                            struct slice service_id, size_t max, struct buffer *ids);

/* Removes all services and checks of a node, except the check with the ID `except_id` (which may be
 * empty). */
void catalog_strip_node(struct catalog_change *change, struct slice node, struct slice except_id);

/* Removes a node with everything on it, if it exists. `node` must not borrow from the store. */
void catalog_remove_node(struct catalog_change *change, struct slice node);

#endif
