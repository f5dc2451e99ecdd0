/* Builds the views of topics from the store, and compares them. */

#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/splitmix.h"
#include "server/cluster/feed/feed_internal.h"

static const size_t POINTER_BYTES = sizeof(struct feed_item *);

/* Nodes are in the catalog's order, which ignores case. Records that differ in case are still
 * distinct, because that is how a Consul agent identifies an instance. */
static int item_compare(const void *first, const void *second)
{
    const struct feed_item *a = *(const struct feed_item *const *)first;
    const struct feed_item *b = *(const struct feed_item *const *)second;
    int order = slice_compare_nocase(a->node, b->node);

    order = order != 0 ? order : slice_compare(a->node, b->node);
    return order != 0 ? order : slice_compare(a->id, b->id);
}

bool feed_item_is_visible(const struct feed_item *item, const struct caller *caller)
{
    return item != NULL && caller_sees(caller, item->node, item->service);
}

struct feed_view *feed_view_ref(struct feed_view *view)
{
    view->references++;
    return view;
}

void feed_view_unref(struct feed_view *view)
{
    if (view == NULL || --view->references > 0) {
        return;
    }
    for (size_t i = 0; i < view->count; i++) {
        if (--view->items[i]->references == 0) {
            free(view->items[i]);
        }
    }
    free(view);
}

void feed_view_compare(const struct feed_view *from, const struct feed_view *to,
                       void (*visit)(void *context, const struct feed_item *before,
                                     const struct feed_item *after),
                       void *context)
{
    const size_t from_count = from == NULL ? 0 : from->count;
    size_t i = 0, k = 0;

    while (i < from_count && k < to->count) {
        if (from->items[i] == to->items[k]) {
            i++;
            k++;
            continue;
        }
        const int order = item_compare(&from->items[i], &to->items[k]);
        const struct feed_item *before = order <= 0 ? from->items[i++] : NULL;
        const struct feed_item *after = order >= 0 ? to->items[k++] : NULL;

        visit(context, before, after);
    }
    while (i < from_count) {
        visit(context, from->items[i++], NULL);
    }
    while (k < to->count) {
        visit(context, NULL, to->items[k++]);
    }
}

/* --- building a view --- */

static struct slice copy_to(char **to, struct slice text)
{
    const struct slice copy = slice_copy(text, *to);

    *to += text.size;
    return copy;
}

/* The hashes of a view are added up, so every bit must depend on the whole record. FNV-1a alone
 * does not ensure that, and is therefore followed by the finalizer of SplitMix64. */
static uint64_t record_hash(struct slice record)
{
    return splitmix_finalize(hash_slice(HASH_INITIAL, record));
}

/* Returns a copy of `wanted` without a reference, or NULL if memory runs out. */
static struct feed_item *item_new(const struct feed_item *wanted)
{
    struct feed_item *item = malloc(sizeof(*item) + wanted->node.size + wanted->id.size +
                                    wanted->service.size + wanted->encoded.size);

    if (item != NULL) {
        char *to = item->data;

        item->references = 0;
        item->hash = record_hash(wanted->encoded);
        item->node = copy_to(&to, wanted->node);
        item->id = copy_to(&to, wanted->id);
        item->service = copy_to(&to, wanted->service);
        item->encoded = copy_to(&to, wanted->encoded);
    }
    return item;
}

void feed_reading_add(struct feed_reading *reading, struct slice node,
                      const struct catalog_service *service)
{
    const struct feed_view *previous = reading->previous;
    const struct feed_item wanted = {.node = node,
                                     .id = service == NULL ? SLICE_EMPTY : service->id,
                                     .service = service == NULL ? SLICE_EMPTY : service->name,
                                     .encoded = buffer_slice(&reading->encoded)};
    const struct feed_item *key = &wanted;

    if (reading->encoded.failed || buffer_reserve(&reading->items, POINTER_BYTES) == NULL) {
        reading->items.failed = true;
        return;
    }
    struct feed_item *const *found =
        previous == NULL
            ? NULL
            : bsearch(&key, previous->items, previous->count, POINTER_BYTES, item_compare);
    struct feed_item *item = found != NULL && slice_equal((*found)->encoded, wanted.encoded)
                                 ? *found
                                 : item_new(&wanted);

    if (item == NULL) {
        reading->items.failed = true;
        return;
    }
    buffer_append(&reading->items, &item, POINTER_BYTES);
}

/* Sorts the items from byte `start` on. */
static void reading_sort(struct feed_reading *reading, size_t start)
{
    if (reading->items.size > start) {
        qsort(reading->items.data + start, (reading->items.size - start) / POINTER_BYTES,
              POINTER_BYTES, item_compare);
    }
}

/* Returns a reference to a view of the items, or NULL if memory runs out. */
static struct feed_view *reading_view(const struct feed_reading *reading)
{
    struct feed_view *previous = reading->previous;
    const struct slice items = buffer_slice(&reading->items);

    if (previous != NULL && slice_equal(items, slice_from((const char *)previous->items,
                                                          previous->count * POINTER_BYTES))) {
        return feed_view_ref(previous);
    }
    struct feed_view *view = malloc(sizeof(*view) + items.size);

    if (view == NULL) {
        return NULL;
    }
    view->references = 1;
    view->index = 0;
    view->bytes = 0;
    view->count = items.size / POINTER_BYTES;
    memcpy(view->items, items.size == 0 ? "" : items.data, items.size);
    for (size_t i = 0; i < view->count; i++) {
        view->items[i]->references++;
        view->bytes += view->items[i]->encoded.size;
    }
    return view;
}

/* Like feed_reading_end, for items that are already sorted. Returns NULL unless they are
 * `complete`. */
static struct feed_view *reading_finish(struct feed_reading *reading, bool complete)
{
    struct feed_view *view = complete && !reading->items.failed ? reading_view(reading) : NULL;

    for (size_t at = 0; view == NULL && at < reading->items.size; at += POINTER_BYTES) {
        struct feed_item *item;

        memcpy(&item, reading->items.data + at, POINTER_BYTES);
        if (item->references == 0) {
            free(item);
        }
    }
    catalog_health_deinit(&reading->health);
    buffer_deinit(&reading->encoded);
    buffer_deinit(&reading->items);
    for (size_t i = 0; i < sizeof(reading->scratch) / sizeof(reading->scratch[0]); i++) {
        buffer_deinit(&reading->scratch[i]);
    }
    return view;
}

struct feed_view *feed_reading_end(struct feed_reading *reading)
{
    assert(reading->txn == NULL);
    reading_sort(reading, 0);
    return reading_finish(reading, true);
}

/* --- reading the store: an empty `only` selects all nodes --- */

static void read_record(struct feed_reading *reading, const struct feed_format *format,
                        const struct catalog_node *node, const struct catalog_service *service)
{
    if (reading->bytes > format->bytes_max) {
        return;
    }
    buffer_clear(&reading->encoded);
    format->encode(reading, node, service);
    reading->bytes += reading->encoded.size;
    feed_reading_add(reading, node->name, service);
    store_require_memory(reading->txn, !reading->items.failed);
}

static void read_instances(struct feed_reading *reading, const struct feed_format *format,
                           struct slice name, struct slice only)
{
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_node node;

    catalog_instances_begin(&scan, reading->txn, name);
    if (only.size > 0) {
        catalog_instances_seek(&scan, only);
    }
    while (catalog_instances_next(&scan, &service, &node) &&
           (only.size == 0 || slice_equal_nocase(node.name, only))) {
        read_record(reading, format, &node, &service);
    }
    catalog_scan_end(&scan);
}

/* Reads a node, and those of its services that have their own address. */
static void read_node_addresses(struct feed_reading *reading, const struct feed_format *format,
                                const struct catalog_node *node)
{
    struct catalog_scan scan;
    struct catalog_service service;

    read_record(reading, format, node, NULL);
    catalog_services_begin(&scan, reading->txn, node->name);
    while (catalog_services_next(&scan, &service)) {
        if (service.address.size > 0) {
            read_record(reading, format, node, &service);
        }
    }
    catalog_scan_end(&scan);
}

static void read_addresses(struct feed_reading *reading, const struct feed_format *format,
                           struct slice only)
{
    struct catalog_scan scan;
    struct catalog_node node;

    if (only.size > 0) {
        if (catalog_node_find(reading->txn, only, &node)) {
            read_node_addresses(reading, format, &node);
        }
        return;
    }
    catalog_nodes_begin(&scan, reading->txn);
    while (catalog_nodes_next(&scan, &node)) {
        read_node_addresses(reading, format, &node);
    }
    catalog_scan_end(&scan);
}

/* Appends the topic's records in sorted order. */
static void read_sorted(struct feed_reading *reading, const struct feed_format *format,
                        struct slice name, struct slice only)
{
    const size_t start = reading->items.size;
    struct catalog_node node;

    if (format->kind == FEED_SERVICE) {
        read_instances(reading, format, name, only);
    } else if (format->kind == FEED_ADDRESSES) {
        read_addresses(reading, format, only);
    } else if (catalog_node_resolve(reading->txn, name, &node)) {
        read_record(reading, format, &node, NULL);
    }
    reading_sort(reading, start);
}

/* Returns the position of the first item whose node does not sort before `node`. */
static size_t view_find_node(const struct feed_view *view, struct slice node)
{
    size_t low = 0;

    for (size_t high = view->count; low < high;) {
        const size_t middle = low + (high - low) / 2;

        if (slice_compare_nocase(view->items[middle]->node, node) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

static int node_compare(const void *a, const void *b)
{
    return slice_compare_nocase(*(const struct slice *)a, *(const struct slice *)b);
}

/* Reads the records of `count` sorted nodes, and takes all others from the previous view. */
static void read_changed(struct feed_reading *reading, const struct feed_format *format,
                         struct slice name, const struct slice *nodes, size_t count)
{
    const struct feed_view *previous = reading->previous;
    size_t at = 0;

    for (size_t i = 0; i < count; i++) {
        if (i > 0 && slice_equal_nocase(nodes[i], nodes[i - 1])) {
            continue;
        }
        const size_t first = view_find_node(previous, nodes[i]);

        buffer_append(&reading->items, previous->items + at, (first - at) * POINTER_BYTES);
        at = first;
        while (at < previous->count && slice_equal_nocase(previous->items[at]->node, nodes[i])) {
            at++;
        }
        read_sorted(reading, format, name, nodes[i]);
    }
    buffer_append(&reading->items, previous->items + at, (previous->count - at) * POINTER_BYTES);
}

struct feed_view *feed_view_read(struct feed_reading *reading, const struct feed_format *format,
                                 struct slice name, struct slice nodes)
{
    struct reader it = reader_from(nodes);
    struct buffer list = {0};

    while (it.at < it.end) {
        const struct slice node = reader_string(&it);

        buffer_append(&list, &node, sizeof(node));
    }
    if (list.size == 0 || list.failed) {
        read_sorted(reading, format, name, SLICE_EMPTY);
    } else {
        const size_t count = list.size / sizeof(struct slice);

        qsort(list.data, count, sizeof(struct slice), node_compare);
        read_changed(reading, format, name, (const struct slice *)(void *)list.data, count);
    }
    buffer_deinit(&list);
    struct feed_view *view = reading_finish(reading, store_ok(reading->txn));

    store_require_memory(reading->txn, view != NULL);
    return view;
}
