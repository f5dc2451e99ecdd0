/* Keeps the topics that have followers, and records which of their nodes have changed. A topic is
 * read only when a follower needs it. */

#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/hash_table.h"
#include "kv/util/macros.h"
#include "server/cluster/feed/feed_internal.h"

/* A topic with fewer records is always read as a whole. */
enum { PARTIAL_RECORDS_MIN = 8 };

struct feed {
    struct watch_table *watches;
    const char *datacenter;
    struct tie_silence silence;
    struct hash_table topics;
};

struct topic_watch {
    struct watch watch;
    struct feed_topic *topic;
};

struct feed_topic {
    struct hash_link link;
    struct feed *feed;
    const struct feed_format *format;
    LIST_HEAD(, feed_follower) followers;
    struct feed_view *view; /* NULL before the first read. */
    /* While this is true, the watches are waiting, and `view` is current except for `nodes`. */
    bool tracked;
    struct topic_watch watches[2];
    struct buffer nodes; /* The names of the changed nodes, as strings. They may repeat. */
    size_t node_count;
    size_t size;
    char name[]; /* In lower case. */
};

static struct slice topic_name(const struct feed_topic *topic)
{
    return slice_from(topic->name, topic->size);
}

/* --- tracking changes --- */

static void topic_unwatch(struct feed_topic *topic)
{
    for (size_t i = 0; i < ARRAY_COUNT(topic->watches); i++) {
        watch_remove(topic->feed->watches, &topic->watches[i].watch);
    }
}

/* Makes the next read start from scratch. */
static void topic_untrack(struct feed_topic *topic)
{
    topic_unwatch(topic);
    topic->tracked = false;
    topic->node_count = 0;
    buffer_deinit(&topic->nodes);
}

/* Starts the topic's watches. Returns false if memory runs out. */
static bool topic_watch(struct feed_topic *topic)
{
    struct watch_table *table = topic->feed->watches;
    struct watch *first = &topic->watches[0].watch, *second = &topic->watches[1].watch;
    const enum feed_kind kind = topic->format->kind;
    const struct slice name = topic_name(topic);

    topic_unwatch(topic);
    if (kind == FEED_SERVICE) {
        return watch_add_key(table, first, STORE_TOPIC_SERVICE, name) == 0 &&
               watch_add_key(table, second, STORE_TOPIC_SERVICE_TIE, name) == 0;
    }
    if (kind == FEED_ADDRESSES) {
        return watch_add_prefix(table, first, STORE_TOPIC_NODE, SLICE_EMPTY) == 0 &&
               watch_add_prefix(table, second, STORE_TOPIC_SERVICES, SLICE_EMPTY) == 0;
    }
    if (uuid_may_start_with(name)) {
        return watch_add_prefix(table, first, STORE_TOPIC_NODE, SLICE_EMPTY) == 0;
    }
    return watch_add_key(table, first, STORE_TOPIC_NODE, name) == 0;
}

/* Records the nodes that the current wake-up concerns. Every change to a service also names the
 * node (catalog_change_finish). Returns false if the nodes are not known, or if reading the whole
 * topic is about as cheap. */
static bool topic_note_nodes(struct feed_topic *topic)
{
    const size_t records = topic->view->count;
    const size_t before = topic->node_count;
    struct slice key, last = SLICE_EMPTY;
    enum store_topic changed;
    struct reader it;

    if (records < PARTIAL_RECORDS_MIN || topic->view->bytes > topic->format->bytes_max ||
        !watch_table_changes(topic->feed->watches, &it)) {
        return false;
    }
    for (size_t seen = 0; store_changes_next(&it, &changed, &key); seen++) {
        if (seen > 8 * records || topic->node_count > records / 2) {
            return false;
        }
        if (changed == STORE_TOPIC_SERVICE_TIE && slice_equal(key, topic_name(topic))) {
            return false; /* A change of a tie does not name its node. */
        }
        if ((changed == STORE_TOPIC_NODE || changed == STORE_TOPIC_SERVICES ||
             changed == STORE_TOPIC_CHECK) &&
            !slice_equal(key, last)) {
            buffer_put_string(&topic->nodes, key);
            topic->node_count++;
            last = key;
        }
    }
    return topic->node_count > before && !topic->nodes.failed;
}

static void topic_on_wake(struct watch *watch)
{
    struct feed_topic *topic = CONTAINER_OF(watch, struct topic_watch, watch)->topic;
    const bool was_current = topic->node_count == 0;
    struct feed_follower *follower;

    if (!topic_note_nodes(topic) || !topic_watch(topic)) {
        topic_untrack(topic);
    }
    if (was_current) {
        LIST_FOREACH(follower, &topic->followers, entry)
        {
            follower->on_change(follower);
        }
    }
}

/* Reads the index of a service's view. */
static void topic_read_index(struct feed_topic *topic, struct store_txn *txn)
{
    if (topic->format->kind != FEED_SERVICE) {
        return;
    }
    const uint64_t index = catalog_index_service(txn, topic_name(topic));

    if (store_ok(txn)) {
        topic->view->index = index > 0 ? index : 1; /* An agent takes 0 to mean no data. */
    }
}

/* Makes the view current. After a failure, the next read starts from scratch. */
static void topic_update(struct feed_topic *topic, struct store_txn *txn)
{
    struct feed_reading reading = {.txn = txn,
                                   .datacenter = topic->feed->datacenter,
                                   .silence = topic->feed->silence,
                                   .previous = topic->view};
    struct feed_view *view =
        feed_view_read(&reading, topic->format, topic_name(topic), buffer_slice(&topic->nodes));

    topic_untrack(topic);
    if (view == NULL) {
        return;
    }
    feed_view_unref(topic->view);
    topic->view = view;
    topic_read_index(topic, txn);
    topic->tracked = store_require_memory(txn, topic_watch(topic));
    if (!topic->tracked) {
        topic_unwatch(topic);
    }
}

struct feed_view *feed_read(const struct feed_follower *follower, struct store_txn *txn)
{
    struct feed_topic *topic = follower->topic;

    if (!topic->tracked || topic->node_count > 0) {
        topic_update(topic, txn);
    } else if (topic->view->count == 0) {
        /* The index of a service without instances changes without waking the watch. */
        topic_read_index(topic, txn);
    }
    return store_ok(txn) ? topic->view : NULL;
}

/* --- followers --- */

/* Returns the topic, which is created if necessary, or NULL if memory runs out. */
static struct feed_topic *topic_get(struct feed *feed, const struct feed_format *format,
                                    struct slice name)
{
    /* The seed differs from run to run, so that a client cannot choose names that collide. */
    const uint64_t wide = hash_slice_nocase(HASH_INITIAL ^ (uintptr_t)feed, name);
    const uint32_t hash = (uint32_t)(wide ^ wide >> 32);
    struct feed_topic *topic;

    for (struct hash_link *link = hash_table_find(&feed->topics, hash); link != NULL;
         link = hash_table_find_next(link)) {
        topic = CONTAINER_OF(link, struct feed_topic, link);
        if (topic->format == format && slice_equal_nocase(topic_name(topic), name)) {
            return topic;
        }
    }
    topic = hash_table_reserve(&feed->topics) ? calloc(1, sizeof(*topic) + name.size) : NULL;
    if (topic == NULL) {
        return NULL;
    }
    topic->feed = feed;
    topic->format = format;
    topic->size = slice_copy_lower(name, topic->name).size;
    for (size_t i = 0; i < ARRAY_COUNT(topic->watches); i++) {
        topic->watches[i] = (struct topic_watch){.watch.on_wake = topic_on_wake, .topic = topic};
    }
    hash_table_insert(&feed->topics, &topic->link, hash);
    return topic;
}

bool feed_follow(struct feed *feed, struct feed_follower *follower,
                 const struct feed_format *format, struct slice name)
{
    assert(follower->topic == NULL);
    follower->topic = topic_get(feed, format, name);
    if (follower->topic != NULL) {
        LIST_INSERT_HEAD(&follower->topic->followers, follower, entry);
    }
    return follower->topic != NULL;
}

void feed_unfollow(struct feed_follower *follower)
{
    struct feed_topic *topic = follower->topic;

    if (topic == NULL) {
        return;
    }
    LIST_REMOVE(follower, entry);
    follower->topic = NULL;
    if (LIST_EMPTY(&topic->followers)) {
        topic_untrack(topic);
        hash_table_remove(&topic->feed->topics, &topic->link);
        feed_view_unref(topic->view);
        free(topic);
    }
}

struct slice feed_name(const struct feed_follower *follower)
{
    return topic_name(follower->topic);
}

struct feed *feed_new(struct watch_table *watches, const char *datacenter)
{
    struct feed *feed = calloc(1, sizeof(*feed));

    if (feed != NULL) {
        feed->watches = watches;
        feed->datacenter = datacenter;
    }
    return feed;
}

void feed_set_silence(struct feed *feed, struct tie_silence silence)
{
    feed->silence = silence;
}

void feed_free(struct feed *feed)
{
    if (feed != NULL) {
        assert(feed->topics.count == 0);
        hash_table_deinit(&feed->topics);
        free(feed);
    }
}
