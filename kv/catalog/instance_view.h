#ifndef KV_CATALOG_INSTANCE_VIEW_H
#define KV_CATALOG_INSTANCE_VIEW_H

/* Says what a lookup shows of a service instance, which depends on Patroni's leader lock and on the
 * rule for readers. DNS, the HTTP API, prepared queries and the change feed all use this view, and
 * never the flags of a tie (primary.h). Any thread may call these functions. */

#include "kv/catalog/primary.h"

/* Why an instance counts as critical. It only selects a text. The change feed sends the values. */
enum view_reason { VIEW_UNKNOWN, VIEW_OTHER_HOLDER, VIEW_NOT_CURRENT, VIEW_OVERDUE, VIEW_REASONS };

/* A zeroed view shows the instance as it is registered. */
struct instance_view {
    bool hides_leader_tags;    /* Lookups by primary, master or standby-leader leave it out. */
    bool hides_replica_tag;    /* Lookups by the tag "replica" leave it out. */
    bool critical;             /* It counts as critical, whatever its checks say. */
    bool ignores_node_failure; /* Its node's serfHealth check does not count. */
    bool ignores_own_checks;   /* Its own checks do not count while they are critical. */
    enum view_reason reason;
};

/* Returns an instance's view. A server derives it from the instance's tie, and a DNS mirror has
 * stored what a server sent. The store is read only if primary_may_tie is true. */
struct instance_view instance_view_get(struct store_txn *txn,
                                       const struct catalog_service *service);
/* Returns the view of an instance whose tie has these primary_flag bits. */
struct instance_view instance_view_of(unsigned flags);
/* Returns true if the view shows the instance as it is registered. */
bool instance_view_is_plain(const struct instance_view *view);

/* Returns true if the service's metadata names a leader key, so that every lookup of it asks for
 * the primary. */
bool instance_is_declared(const struct catalog_service *service);
/* Returns true for the tags primary, master and standby-leader, ignoring case. */
bool instance_is_leader_tag(struct slice tag);

/* Returns true if some view hides one of these tags. */
bool instance_may_hide_tags(struct strings tags);

/* Returns true if a lookup by `tag` leaves the instance out. */
static inline bool instance_view_hides_tag(const struct instance_view *view, struct slice tag)
{
    return (view->hides_leader_tags && instance_is_leader_tag(tag)) ||
           (view->hides_replica_tag && slice_equal_nocase(tag, SLICE_LITERAL("replica")));
}

/* Returns true if `check`, which belongs to the instance or its node, does not count. */
bool instance_view_ignores_check(const struct instance_view *view,
                                 const struct catalog_check *check);

/* --- For clients, which filter by tags and compute health from checks themselves --- */

/* Removes the hidden tags from `*tags`, which are those of the instance or one of its checks. They
 * may then borrow from `scratch`, which they must not do before. Sets scratch->failed if memory
 * runs out. */
void instance_view_show_tags(const struct instance_view *view, struct strings *tags,
                             struct buffer *scratch);
/* Like instance_view_show_tags, for an instance in a server's store. It reads the store only if
 * instance_may_hide_tags is true. The transaction fails if memory runs out. */
void instance_show_tags(struct store_txn *txn, struct slice node, struct slice service_id,
                        struct strings *tags, struct buffer *scratch);
/* Returns `check` as it is shown with `service`, whose hidden tags have been removed. It borrows
 * from both. An ignored check appears as passing. The own checks of a critical instance appear as
 * critical, because some clients read only those. */
struct catalog_check instance_view_show_check(const struct instance_view *view,
                                              const struct catalog_service *service,
                                              const struct catalog_check *check);

/* The check that is added to a critical instance, which may have none of its own. It is never
 * stored. The struct must not be copied, because `check` points into `id`. */
struct view_check {
    struct catalog_check check;
    char id[PRIMARY_ID_BYTES_MAX + 32];
};
/* Builds that check in `out` and returns it, or returns NULL if the instance is not critical. The
 * check borrows from `service`. */
const struct catalog_check *instance_view_added_check(const struct instance_view *view,
                                                      const struct catalog_service *service,
                                                      struct view_check *out);

/* --- The form in the change feed and in a DNS mirror --- */

/* Appends the encoded view, and sets out->failed if memory runs out. */
void instance_view_encode(struct buffer *out, const struct instance_view *view);
/* Reads a view from untrusted bytes. Sets it->failed if it has an unknown effect. */
struct instance_view instance_view_decode(struct reader *it);
/* Gets a mirror's PRIMARY_RECORD_VIEW of an instance, which borrows from the transaction. Returns
 * false if there is none. */
bool instance_view_find_stored(struct store_txn *txn, struct slice node, struct slice service_id,
                               struct slice *out);

#endif
