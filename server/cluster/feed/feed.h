#ifndef SERVER_CLUSTER_FEED_FEED_H
#define SERVER_CLUSTER_FEED_FEED_H

/* The change feed of a server's catalog. The DNS mirrors of Proconsul's agents (subscription.h) and
 * the subscriptions of Consul's agents both follow it.
 *
 * A topic is a part of the catalog, such as one service, in one format. All followers of a topic
 * share its current view. After a change, the feed reads and encodes only the nodes that changed.
 * Each follower keeps the view that it last sent, and sends the difference to the current one. The
 * feed therefore has no history and no queues, and a slow follower skips the intermediate states.
 *
 * All code runs on the event loop thread. */

#include <sys/queue.h>

#include "kv/acl/caller.h"
#include "kv/catalog/catalog_health.h"
#include "kv/watch.h"
#include "server/cluster/feed/feed_message.h"
#include "server/cluster/feed/tie_facts.h"

/* --- views --- */

/* One encoded record. It is immutable, and consecutive views share it while it is unchanged. */
struct feed_item {
    size_t references;
    uint64_t hash; /* Of `encoded`. */
    /* These slices point into `data`. `id` and `service` are empty for a node. */
    struct slice node, id, service;
    struct slice encoded;
    char data[];
};

/* All records of a topic. Only `index` changes, for as long as the records stay the same. */
struct feed_view {
    size_t references;
    uint64_t index; /* For a service, its X-Consul-Index. */
    size_t bytes;   /* The total size of the encoded records. */
    size_t count;
    struct feed_item *items[]; /* Sorted by node name and then by ID. */
};

/* Adds a reference and returns `view`. */
struct feed_view *feed_view_ref(struct feed_view *view);
/* Drops a reference. Accepts NULL. */
void feed_view_unref(struct feed_view *view);
/* Calls `visit` for each record that differs between two views. `before` is NULL for a new record,
 * and `after` is NULL for a removed one. `from` may be NULL, which means an empty view. */
void feed_view_compare(const struct feed_view *from, const struct feed_view *to,
                       void (*visit)(void *context, const struct feed_item *before,
                                     const struct feed_item *after),
                       void *context);
/* Returns true if `item` is not NULL and ACLs let the caller see it. */
bool feed_item_is_visible(const struct feed_item *item, const struct caller *caller);

/* A view that is being built. Set the first four members, and zero the others. */
struct feed_reading {
    struct store_txn *txn;
    const char *datacenter;
    struct tie_silence silence;
    struct feed_view *previous; /* The view whose unchanged records are reused, or NULL. */
    struct buffer encoded;      /* The record for feed_reading_add. */
    /* Scratch space for the encoder. */
    struct catalog_health health;
    struct buffer scratch[2];
    /* Private. */
    struct buffer items;
    size_t bytes;
};

/* Adds a copy of reading->encoded as the record of `service`, or of the node if that is NULL. */
void feed_reading_add(struct feed_reading *reading, struct slice node,
                      const struct catalog_service *service);
/* Frees a reading that has no transaction, and returns a reference to its view. That is the
 * previous view if nothing has changed. Returns NULL if memory has run out. */
struct feed_view *feed_reading_end(struct feed_reading *reading);

/* --- topics --- */

/* Says what a topic holds. Followers share a topic only if they use the same constant. */
struct feed_format {
    enum feed_kind kind;
    /* Writes one record to the empty reading->encoded. `service` is NULL for a node's record. */
    void (*encode)(struct feed_reading *reading, const struct catalog_node *node,
                   const struct catalog_service *service);
    /* Reading stops above this size, because each instance repeats the checks of its node. A view
     * with more bytes is incomplete, and must not be sent. */
    size_t bytes_max;
};

struct feed;
struct feed_topic;

/* A follower of one topic. Zero it and set on_change. It must not move while it follows. */
struct feed_follower {
    /* Called when the topic may have changed since feed_read. It must not call this module. */
    void (*on_change)(struct feed_follower *follower);
    /* The remaining members are private. */
    struct feed_topic *topic;
    LIST_ENTRY(feed_follower) entry;
};

/* Creates a feed, to be freed with feed_free. The arguments are borrowed until then. Returns NULL
 * if memory runs out. */
struct feed *feed_new(struct watch_table *watches, const char *datacenter);
/* Sets how the feed learns which agents are silent. Whoever changes that result for the node of a
 * lock holder must wake STORE_TOPIC_SERVICE_TIE. The context is borrowed until feed_free. */
void feed_set_silence(struct feed *feed, struct tie_silence silence);
/* Frees the feed, which must have no followers. Accepts NULL. */
void feed_free(struct feed *feed);

/* Starts to follow the topic `name`, which is copied and whose case is ignored. Returns false if
 * memory runs out. */
bool feed_follow(struct feed *feed, struct feed_follower *follower,
                 const struct feed_format *format, struct slice name);
/* Stops following. Does nothing if the follower has no topic. */
void feed_unfollow(struct feed_follower *follower);
/* Returns the lower-case name of the follower's topic, which is valid until feed_unfollow. */
struct slice feed_name(const struct feed_follower *follower);
/* Returns the topic's current view, which is borrowed until the next call of this module. `txn`
 * must have the latest state. Returns NULL if it has failed, so a view is never incomplete. */
struct feed_view *feed_read(const struct feed_follower *follower, struct store_txn *txn);

#endif
