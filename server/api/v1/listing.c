/* Writes catalog and health listings in chunks, and applies their filters and sort order. */

#include "server/api/v1/listing.h"

#include <assert.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "kv/catalog/catalog_wan.h"
#include "kv/catalog/instance_view.h"
#include "kv/catalog/query.h"
#include "kv/util/units.h"
#include "server/api/v1/v1.h"
#include "server/config/config.h"
#include "server/state/json/catalog_json.h"

/* --- Sort order. A heap spreads the work of sorting, so that no single step takes long. --- */

struct listing_entry {
    double distance;
    size_t text; /* offset of this entry's string in listing_order.texts */
    size_t size;
};

struct listing_order {
    bool complete;         /* set once all records have been added */
    struct buffer entries; /* a min-heap of struct listing_entry */
    struct buffer texts;
};

struct listing_order *listing_order_new(void)
{
    return calloc(1, sizeof(struct listing_order));
}

void listing_order_free(void *order)
{
    struct listing_order *freed = order;

    if (freed != NULL) {
        buffer_deinit(&freed->entries);
        buffer_deinit(&freed->texts);
        free(freed);
    }
}

static struct listing_entry entry_get(const struct listing_order *order, size_t at)
{
    struct listing_entry entry;

    memcpy(&entry, order->entries.data + at * sizeof(entry), sizeof(entry));
    return entry;
}

static void entry_set(struct listing_order *order, size_t at, const struct listing_entry *entry)
{
    memcpy(order->entries.data + at * sizeof(*entry), entry, sizeof(*entry));
}

static struct slice entry_text(const struct listing_order *order, const struct listing_entry *entry)
{
    return slice_from(order->texts.data + entry->text, entry->size);
}

/* Returns whether `a` sorts before `b`. Entries are ordered by distance and then by their string.
 * For ?near the string is the record's store key, so records at equal distance stay in the order of
 * the store scan. */
static bool entry_before(const struct listing_order *order, const struct listing_entry *a,
                         const struct listing_entry *b)
{
    if (a->distance < b->distance || a->distance > b->distance) {
        return a->distance < b->distance;
    }
    return slice_compare(entry_text(order, a), entry_text(order, b)) < 0;
}

bool listing_order_fits(struct store_txn *txn, size_t bytes)
{
    static_assert(LISTING_ORDER_BYTES_MAX == 64 << 20, "store_strerror names the limit");
    return bytes <= LISTING_ORDER_BYTES_MAX ? store_ok(txn) : store_fail(txn, STORE_ESORT);
}

void listing_order_add(struct listing_order *order, struct store_txn *txn, double distance,
                       struct slice text)
{
    const struct listing_entry entry = {
        .distance = distance, .text = order->texts.size, .size = text.size};
    size_t at = order->entries.size / sizeof(entry);

    buffer_append_slice(&order->texts, text);
    buffer_append(&order->entries, &entry, sizeof(entry));
    if (!store_require_memory(txn, !order->texts.failed && !order->entries.failed) ||
        !listing_order_fits(txn, order->texts.size + order->entries.size)) {
        order->entries.size = at * sizeof(entry); /* The entry's text may be missing. */
        return;
    }
    while (at > 0) {
        const size_t above = (at - 1) / 2;
        const struct listing_entry parent = entry_get(order, above);

        if (!entry_before(order, &entry, &parent)) {
            break;
        }
        entry_set(order, at, &parent);
        at = above;
    }
    entry_set(order, at, &entry);
}

bool listing_order_next(struct listing_order *order, struct slice *text)
{
    size_t count = order->entries.size / sizeof(struct listing_entry);
    size_t at = 0;

    if (count == 0) {
        return false;
    }
    const struct listing_entry first = entry_get(order, 0);
    const struct listing_entry moved = entry_get(order, --count);

    order->entries.size -= sizeof(moved);
    *text = entry_text(order, &first);
    for (size_t below = 1; below < count; below = 2 * at + 1) {
        struct listing_entry child = entry_get(order, below);

        if (below + 1 < count) {
            const struct listing_entry other = entry_get(order, below + 1);

            if (entry_before(order, &other, &child)) {
                child = other;
                below++;
            }
        }
        if (!entry_before(order, &child, &moved)) {
            break;
        }
        entry_set(order, at, &child);
        at = below;
    }
    if (count > 0) {
        entry_set(order, at, &moved);
    }
    return true;
}

/* --- Elements --- */

void listing_open(struct listing *listing)
{
    buffer_append_char(listing->out, listing->chunk->begun ? ',' : '[');
    listing->chunk->begun = true;
}

void listing_close(struct listing *listing)
{
    buffer_append_text(listing->out, listing->chunk->begun ? "]" : "[]");
    listing->chunk->done = true;
}

void listing_open_member(struct listing *listing, struct slice name)
{
    buffer_append_char(listing->out, listing->chunk->begun ? ',' : '{');
    listing->chunk->begun = true;
    json_member_named(listing->out, name);
}

/* Returns the network distance between `node` and the node named by ?near. Nodes without a
 * coordinate sort last. The ?near node itself always sorts first, even if the coordinate formula
 * would rank other nodes as closer. */
static double listing_distance(const struct listing *listing, struct slice node)
{
    struct coordinate to;

    if (slice_equal_nocase(node, listing->from.node)) {
        return 0;
    }
    if (!coordinate_find(listing->txn, node, &to)) {
        return INFINITY;
    }
    return coordinate_distance(&listing->from, &to);
}

bool listing_admit(struct listing *listing, struct slice node, struct slice service,
                   const struct filter_record *record)
{
    if (listing->out->failed ||
        !http_shows(listing->request, caller_sees(&listing->request->caller, node, service))) {
        return false;
    }
    /* A listing sorted by ?near takes two passes: the first selects and sorts the records, and the
     * second writes them. */
    if (listing->order != NULL && !listing->ordering) {
        return true;
    }
    if (record != NULL && !listing_filter_matches(listing->request, listing->txn, record)) {
        return false;
    }
    if (listing->order != NULL) {
        const double distance = listing_distance(listing, node);

        listing_order_add(listing->order, listing->txn, distance, listing->scan.key);
    }
    return listing->order == NULL;
}

void listing_show_tags(struct listing *listing, struct slice node, struct slice service_id,
                       struct strings *tags)
{
    if (service_id.size > 0 && !listing->stored_tags) {
        instance_show_tags(listing->txn, node, service_id, tags, &listing->tags);
    }
}

struct catalog_node listing_node_shown(const struct http_request *request,
                                       const struct catalog_node *node)
{
    return http_shows_wan_addresses(request) ? catalog_translate_node(node) : *node;
}

struct catalog_service listing_service_shown(const struct http_request *request,
                                             const struct catalog_service *service)
{
    return http_shows_wan_addresses(request) ? catalog_translate_service(service) : *service;
}

void listing_put_service(struct listing *listing, const struct catalog_service *service)
{
    const struct catalog_service shown = listing_service_shown(listing->request, service);

    if (http_is_call(listing->request)) {
        catalog_json_service_exact(listing->out, &shown);
    } else {
        catalog_json_service(listing->out, &shown);
    }
}

void listing_put_check(struct listing *listing, const struct catalog_check *check)
{
    if (http_is_call(listing->request)) {
        catalog_json_check_stored(listing->out, check);
    } else {
        catalog_json_check(listing->out, check);
    }
}

/* --- Chunks --- */

uint64_t listing_deadline_ns(void)
{
    return uv_hrtime() + (uint64_t)LISTING_CHUNK_US_MAX * NS_PER_US;
}

bool listing_full(struct listing *listing)
{
    listing->count++;
    if (!store_ok(listing->txn) || listing->count >= LISTING_CHUNK_COUNT_MAX ||
        listing->out->size - listing->began_bytes >= HTTP_CHUNK_BYTES) {
        return true;
    }
    /* A single record can be slow, because of a filter, its tags or the checks of its node. */
    if (listing->until_ns == 0) {
        listing->until_ns = listing_deadline_ns();
        return false;
    }
    return uv_hrtime() >= listing->until_ns;
}

void listing_pause(struct listing *listing, struct slice key)
{
    store_key_after(&listing->chunk->last, key);
    store_require_memory(listing->txn, !listing->chunk->last.failed);
}

void listing_resume(struct http_chunk *chunk, struct catalog_scan *scan)
{
    if (chunk->last.size > 0) {
        catalog_scan_seek(scan, buffer_slice(&chunk->last));
    }
}

/* Sets up sorting for ?near. The listing stays in scan order if the parameter is missing or its
 * node has no coordinate. */
static void listing_find_near(struct listing *listing)
{
    struct http_chunk *chunk = listing->chunk;
    struct slice near = http_param_value(listing->request, "near");

    if (slice_equal(near, SLICE_LITERAL("_agent"))) {
        near = v1_node_of(listing->request);
    }
    if (near.size == 0 || !coordinate_find(listing->txn, near, &listing->from)) {
        return;
    }
    if (chunk->state == NULL) {
        chunk->state = listing_order_new();
        chunk->on_free = listing_order_free;
    }
    listing->order = chunk->state;
    listing->ordering = listing->order != NULL && !listing->order->complete;
    store_require_memory(listing->txn, listing->order != NULL);
}

static void listing_end(struct listing *listing, const struct listing_source *source)
{
    struct http_chunk *chunk = listing->chunk;

    chunk->done = true;
    if (source->bare) {
        return;
    }
    if (chunk->begun) {
        buffer_append_char(chunk->out, source->by_name ? '}' : ']');
    } else if (source->null && http_param_value(listing->request, "filter").size == 0) {
        /* Consul's empty result is a nil Go slice here, which becomes null in JSON. */
        buffer_append_text(chunk->out, "null");
    } else {
        buffer_append_text(chunk->out, source->by_name ? "{}" : "[]");
    }
}

/* Reads one chunk of records in the store's key order, starting where the previous chunk ended.
 * This is the only pass of an unsorted listing, and the first pass of one that is sorted by
 * ?near. */
static void listing_put_scanned(struct listing *listing, const struct listing_source *source)
{
    listing_resume(listing->chunk, &listing->scan);
    while (source->put(listing)) {
        if (listing_full(listing)) {
            listing_pause(listing, listing->scan.key);
            return;
        }
    }
    if (listing->ordering) {
        listing->order->complete = true;
    } else {
        listing_end(listing, source);
    }
}

/* Writes one chunk of the second pass of a listing that is sorted by ?near. It takes the keys that
 * the first pass collected, nearest first, and looks up each record. */
static void listing_put_ordered(struct listing *listing, const struct listing_source *source)
{
    struct slice key;

    while (listing_order_next(listing->order, &key)) {
        catalog_scan_seek(&listing->scan, key);
        /* The record must exist: the first pass found it, and all chunks read the same snapshot. */
        if (!store_require(listing->txn, source->put(listing)) || listing_full(listing)) {
            return;
        }
    }
    listing_end(listing, source);
}

bool listing_is_waited_for(struct http_request *request, struct store_txn *txn,
                           struct http_chunk *chunk, uint64_t (*index)(struct store_txn *txn))
{
    /* chunk->out is NULL only for listings that compute X-Consul-Index by scanning their records.
     * Those listings do not call this function. */
    assert(chunk->out != NULL);
    if (chunk->indexed) {
        return false;
    }
    const uint64_t latest = index != NULL ? index(txn) : 0;

    filter_restart(request->filter);
    chunk->index = max_u64(chunk->index, latest);
    chunk->indexed = true;
    chunk->done = http_read_blocks(request, chunk->index);
    return chunk->done;
}

void listing_chunk(struct http_request *request, struct store_txn *txn, struct http_chunk *chunk)
{
    const struct listing_source *source = request->listing;
    struct listing listing = listing_of(request, txn, chunk);

    if (source->begin == NULL && !chunk->indexed) {
        chunk->index = catalog_index_service(txn, request->rest);
    }
    if (listing_is_waited_for(request, txn, chunk, source->index)) {
        return;
    }
    if (!source->fixed) {
        listing_find_near(&listing);
    }
    if (source->begin != NULL) {
        source->begin(request, txn, &listing.scan);
    } else {
        catalog_instances_begin(&listing.scan, txn, request->rest);
    }
    if (listing.order == NULL || listing.ordering) {
        listing_put_scanned(&listing, source);
    }
    if (listing.order != NULL && listing.order->complete) {
        listing.ordering = false;
        listing_put_ordered(&listing, source);
    }
    catalog_scan_end(&listing.scan);
    listing_deinit(&listing);
}

void listing_deinit(struct listing *listing)
{
    buffer_deinit(&listing->scratch);
    buffer_deinit(&listing->tags);
    catalog_health_deinit(&listing->health);
}

void listing_start(struct http_request *request, struct http_read_spec *spec,
                   const struct listing_source *source)
{
    request->listing = source;
    if (spec->chunk == NULL && spec->run == NULL) {
        spec->chunk = listing_chunk;
    }
    http_read_start(request, spec);
}

/* --- Instances of one service --- */

/* Returns whether `tags` contains the value of every `tag` parameter, ignoring case. */
static bool listing_tags_match(const struct http_request *request, struct strings tags,
                               const struct instance_view *view)
{
    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[i];

        if (slice_equal(param->name, SLICE_LITERAL("tag")) &&
            (!strings_contain_nocase(tags, param->value) ||
             instance_view_hides_tag(view, param->value))) {
            return false;
        }
    }
    return true;
}

bool listing_instance_next(struct listing *listing, bool with_checks,
                           struct catalog_service *service, struct catalog_node *node, bool *wanted)
{
    struct instance_view view = {0};

    if (!catalog_instances_next(&listing->scan, service, node)) {
        return false;
    }
    if (http_has_param(listing->request, "tag")) {
        view = instance_view_get(listing->txn, service);
    }
    if (with_checks && view.critical) {
        view = (struct instance_view){0};
    }
    *wanted = listing_tags_match(listing->request, service->tags, &view) &&
              listing_meta_matches(listing->request, node->meta, NULL);
    if (*wanted) {
        listing_show_tags(listing, service->node, service->id, &service->tags);
    }
    return true;
}

void listing_start_service(struct http_request *request, unsigned flags, enum store_topic topic,
                           const struct listing_source *source)
{
    struct http_read_spec spec = {.flags = flags | HTTP_READ_CACHEABLE};

    if (listing_watch_named(request, &spec, topic)) {
        listing_start(request, &spec, source);
    }
}

static void listing_run_indexed(struct http_request *request, struct store_txn *txn,
                                struct http_read_result *result)
{
    (void)request;
    buffer_append_text(&result->body, "[]");
    /* Report the same X-Consul-Index as for a service that has no instances. */
    result->index = catalog_index_service(txn, SLICE_EMPTY);
}

void listing_run_none(struct http_request *request, struct store_txn *txn,
                      struct http_read_result *result)
{
    (void)request;
    (void)txn;
    buffer_append_text(&result->body, "[]");
}

void listing_start_none(struct http_request *request, unsigned flags, bool indexed)
{
    struct http_read_spec spec = {.flags = flags | HTTP_READ_CACHEABLE,
                                  .run = indexed ? listing_run_indexed : listing_run_none};
    struct buffer none = {0};

    if (!caller_may(&request->caller, RESOURCE_SERVICE, request->rest, ACCESS_READ)) {
        /* If the caller may not read the service, Consul responds at once with an empty list,
         * without reading the state. */
        buffer_append_text(&none, "[]");
        http_reply_buffer(request, 200, "application/json",
                          &(struct http_meta){.index = true, .effective = "leader"}, &none);
        buffer_deinit(&none);
        return;
    }
    /* Watch the service with the empty name. It never changes, so a blocking query waits until its
     * timeout. */
    spec.watches[spec.watch_count++].topic = STORE_TOPIC_SERVICE;
    http_read_start(request, &spec);
}

/* --- Watches for blocking queries --- */

void listing_watch(struct http_read_spec *spec, enum store_topic topic)
{
    assert(spec->watch_count < HTTP_WATCHES_MAX);
    spec->watches[spec->watch_count].topic = topic;
    spec->watches[spec->watch_count].prefix = true; /* The empty prefix matches every key. */
    spec->watch_count++;
}

void v1_free_state(struct http_request *request)
{
    free(request->state);
}

bool listing_watch_named(struct http_request *request, struct http_read_spec *spec,
                         enum store_topic topic)
{
    assert(spec->watch_count < HTTP_WATCHES_MAX);
    if (request->state == NULL) {
        char *key = malloc(request->rest.size + 1);

        if (key == NULL) {
            http_reply_error(request, 500, "out of memory");
            return false;
        }
        slice_copy_lower(request->rest, key);
        request->state = key;
        request->on_free = v1_free_state;
    }
    spec->watches[spec->watch_count].topic = topic;
    spec->watches[spec->watch_count].key = slice_from(request->state, request->rest.size);
    spec->watch_count++;
    return true;
}

/* --- Parameters that select records --- */

bool listing_meta_matches(const struct http_request *request, struct strings meta,
                          struct catalog_scan *nodes)
{
    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[i];
        if (!slice_equal(param->name, SLICE_LITERAL("node-meta"))) {
            continue;
        }
        struct slice value = param->value;
        const struct slice key = slice_take_field(&value, ':');

        if (query_meta_has(meta, key, value)) {
            continue;
        }
        if (nodes != NULL && value.size > 0) {
            catalog_scan_miss(nodes, (struct catalog_group){CATALOG_GROUP_META, param->value});
        }
        return false;
    }
    return true;
}

bool listing_filter_begin(struct http_request *request, enum filter_kind kind, bool index_headers)
{
    const struct slice expression = http_param_value(request, "filter");
    struct errmsg err = {""};

    if (expression.size == 0) {
        return true;
    }
    assert(request->filter == NULL);
    request->filter = filter_new(kind, expression, &err);
    if (request->filter != NULL) {
        request->owned_bytes += (uint32_t)filter_bytes(request->filter);
        return true;
    }
    if (index_headers) {
        http_add_header(request, "X-Consul-Index", "1");
        http_add_header(request, "X-Consul-Knownleader", "false");
        http_add_header(request, "X-Consul-Lastcontact", "0");
    }
    http_reply_error(request, 500, "Failed to create boolean expression evaluator: %s", err.text);
    return false;
}

bool listing_filter_matches(const struct http_request *request, struct store_txn *txn,
                            const struct filter_record *record)
{
    struct filter_record shown = *record;
    struct catalog_node node;

    if (request->filter == NULL) {
        return true;
    }
    if (record->node != NULL && record->node->datacenter.size == 0) {
        node = *record->node;
        node.datacenter = slice_from_text(v1_of(request)->config->datacenter);
        shown.node = &node;
    }
    const bool matches = filter_matches(request->filter, &shown);

    return filter_failure(request->filter) == NULL ? matches : store_fail(txn, STORE_EWORK);
}

/* --- Name lookups --- */

bool v1_is_stored(const struct http_request *request, struct store_txn *txn,
                  enum caller_resource resource, struct slice name)
{
    struct kv_entry entry;
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_scan scan;

    if (txn == NULL || !caller_may(&request->caller, resource, name, ACCESS_READ)) {
        return false;
    }
    if (resource == RESOURCE_KEY && request->method == HTTP_METHOD_DELETE &&
        http_has_param(request, "recurse")) {
        struct kv_scan keys;

        kv_scan_begin(&keys, txn, name);
        const bool any = kv_scan_next(&keys, &entry);

        kv_scan_end(&keys);
        return any;
    }
    if (resource == RESOURCE_KEY) {
        return kv_find(txn, name, &entry);
    }
    if (resource == RESOURCE_NODE) {
        return catalog_node_find(txn, name, &node);
    }
    catalog_instances_begin(&scan, txn, name);
    const bool found = catalog_instances_next(&scan, &service, NULL);

    catalog_scan_end(&scan);
    return found;
}
