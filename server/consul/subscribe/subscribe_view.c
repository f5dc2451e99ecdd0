/* Reads the instances of a service into a view, and computes the changes between two views. Because
 * changes are derived from views, the server keeps no history, and a slow subscriber just skips the
 * intermediate states. */

#include <stdlib.h>
#include <string.h>

#include "kv/catalog/catalog_health.h"
#include "kv/catalog/primary.h"
#include "server/consul/subscribe/subscribe_internal.h"
#include "server/net/protobuf.h"
#include "server/state/command.h"

static const size_t POINTER_BYTES = sizeof(struct view_instance *);

/* The comparison is case-sensitive, unlike the catalog's, because that is how an agent identifies
 * an instance. */
static int instance_compare(const void *first, const void *second)
{
    const struct view_instance *a = *(const struct view_instance *const *)first;
    const struct view_instance *b = *(const struct view_instance *const *)second;
    const int order = slice_compare(a->node, b->node);

    return order != 0 ? order : slice_compare(a->id, b->id);
}

/* Returns the instance in `view` that has the node and ID of `like`, or NULL. */
static struct view_instance *view_find(const struct view *view, const struct view_instance *like)
{
    struct view_instance *const *found = view == NULL ? NULL
                                                      : bsearch(&like, view->instances, view->count,
                                                                POINTER_BYTES, instance_compare);

    return found == NULL ? NULL : *found;
}

static struct slice copy_to(char **to, struct slice text)
{
    const struct slice copy = slice_from(*to, text.size);

    if (text.size > 0) {
        memcpy(*to, text.data, text.size);
    }
    *to += text.size;
    return copy;
}

/* Returns a reference to an instance that equals `wanted`, from `previous` if possible. Returns
 * NULL if memory runs out. */
static struct view_instance *instance_get(const struct view *previous,
                                          const struct view_instance *wanted)
{
    struct view_instance *instance = view_find(previous, wanted);

    if (instance != NULL && slice_equal(instance->encoded, wanted->encoded)) {
        instance->references++;
        return instance;
    }
    instance = malloc(sizeof(*instance) + wanted->node.size + wanted->id.size +
                      wanted->service.size + wanted->encoded.size);
    if (instance != NULL) {
        char *to = instance->data;

        instance->references = 1;
        instance->node = copy_to(&to, wanted->node);
        instance->id = copy_to(&to, wanted->id);
        instance->service = copy_to(&to, wanted->service);
        instance->encoded = copy_to(&to, wanted->encoded);
    }
    return instance;
}

/* Scratch space for reading one view. */
struct reading {
    struct store_txn *txn;
    const char *datacenter;
    struct catalog_health health;
    struct buffer encoded, tags;
};

/* Encodes an instance into reading->encoded. The agent filters by tags and checks itself and knows
 * nothing about Patroni's leader lock, so the lock's effect is written into those. */
static int reading_encode(struct reading *reading, const struct catalog_node *node,
                          struct catalog_service *service)
{
    struct buffer *out = &reading->encoded;
    const struct catalog_check *check;
    unsigned flags;
    int rc = catalog_health_begin(&reading->health, reading->txn, node->name, service->id);

    if (rc != STORE_OK || (rc = primary_flags(reading->txn, service, &flags)) != STORE_OK) {
        return rc;
    }
    buffer_clear(out);
    primary_hide_tags(flags, service, &reading->tags);
    message_put_node(out, node, reading->datacenter);
    message_put_service(out, service);
    while ((check = catalog_health_next(&reading->health)) != NULL) {
        const struct catalog_check shown = primary_check_shown(flags, check);

        message_put_check(out, &shown);
    }
    if (primary_adds_check(flags)) {
        struct primary_check added;

        primary_check_make(&added, service);
        message_put_check(out, &added.check);
    }
    return out->failed || reading->tags.failed ? STORE_ENOMEM : STORE_OK;
}

/* Appends the instance in `encoded` to `*view`, which has room for `*capacity` and may move. */
static int view_add(struct view **view, size_t *capacity, const struct view *previous,
                    const struct catalog_node *node, const struct catalog_service *service,
                    struct slice encoded)
{
    if ((*view)->count == *capacity) {
        *capacity = 2 * *capacity + 4;
        struct view *grown = realloc(*view, sizeof(**view) + *capacity * POINTER_BYTES);

        if (grown == NULL) {
            return STORE_ENOMEM;
        }
        *view = grown;
    }
    const struct view_instance wanted = {
        .node = node->name, .id = service->id, .service = service->name, .encoded = encoded};
    struct view_instance *instance = instance_get(previous, &wanted);

    if (instance == NULL) {
        return STORE_ENOMEM;
    }
    (*view)->instances[(*view)->count++] = instance;
    return STORE_OK;
}

/* Appends the next instance of the scan, like view_add. */
static int reading_add(struct reading *reading, struct catalog_scan *scan,
                       const struct view *previous, struct view **view, size_t *capacity)
{
    struct catalog_service service;
    struct catalog_node node;
    int rc = catalog_instances_next(scan, &service, &node);

    if (rc != STORE_OK || (rc = reading_encode(reading, &node, &service)) != STORE_OK) {
        return rc;
    }
    return view_add(view, capacity, previous, &node, &service, buffer_slice(&reading->encoded));
}

static void view_free(struct view *view)
{
    for (size_t i = 0; i < view->count; i++) {
        if (--view->instances[i]->references == 0) {
            free(view->instances[i]);
        }
    }
    free(view);
}

static struct view *view_finish(struct view *view)
{
    qsort(view->instances, view->count, POINTER_BYTES, instance_compare);
    /* An agent takes the index 0 to mean that it has no data yet. */
    view->index = view->index > 0 ? view->index : 1;
    return view_ref(view);
}

int view_read(struct store_txn *txn, struct slice service, const char *datacenter,
              const struct view *previous, struct view **out)
{
    struct reading reading = {.txn = txn, .datacenter = datacenter};
    struct view *view = calloc(1, sizeof(*view));
    struct catalog_scan scan;
    size_t capacity = 0;

    if (view == NULL) {
        return STORE_ENOMEM;
    }
    int rc = catalog_index_service(txn, service, &view->index);

    if (rc == STORE_OK && (rc = catalog_instances_begin(&scan, txn, service)) == STORE_OK) {
        do {
            rc = reading_add(&reading, &scan, previous, &view, &capacity);
        } while (rc == STORE_OK);
        catalog_scan_end(&scan);
    }
    catalog_health_deinit(&reading.health);
    buffer_deinit(&reading.encoded);
    buffer_deinit(&reading.tags);
    if (rc != STORE_ENOTFOUND) {
        view_free(view);
        return rc;
    }
    *out = view_finish(view);
    return STORE_OK;
}

/* Encodes the instance in a registration command into `out`. */
static int registration_encode(struct slice command, const char *datacenter,
                               struct catalog_registration *registration, struct buffer *out)
{
    struct catalog_check check;

    if (!command_registration(command, registration) || !registration->has_service) {
        return STORE_ECORRUPT;
    }
    const unsigned flags = primary_mirror_flags(&registration->service);
    struct reader checks = reader_from(registration->checks);

    buffer_clear(out);
    message_put_node(out, &registration->node, datacenter);
    message_put_service(out, &registration->service);
    for (uint32_t i = 0; i < registration->check_count; i++) {
        if (!catalog_check_decode(reader_string(&checks), &check)) {
            return STORE_ECORRUPT;
        }
        check = primary_check_shown(flags, &check);
        message_put_check(out, &check);
    }
    return out->failed ? STORE_ENOMEM : STORE_OK;
}

int view_decode(struct slice records, uint64_t index, const char *datacenter,
                const struct view *previous, struct view **out)
{
    struct view *view = calloc(1, sizeof(*view));
    struct reader it = reader_from(records);
    struct catalog_registration registration;
    struct buffer encoded = {0};
    size_t capacity = 0;
    int rc = STORE_OK;

    if (view == NULL) {
        return STORE_ENOMEM;
    }
    view->index = index;
    while (rc == STORE_OK && it.at < it.end) {
        rc = registration_encode(reader_string(&it), datacenter, &registration, &encoded);
        if (rc == STORE_OK) {
            rc = view_add(&view, &capacity, previous, &registration.node, &registration.service,
                          buffer_slice(&encoded));
        }
    }
    buffer_deinit(&encoded);
    if (rc != STORE_OK) {
        view_free(view);
        return rc;
    }
    *out = view_finish(view);
    return STORE_OK;
}

struct view *view_ref(struct view *view)
{
    view->references++;
    return view;
}

void view_unref(struct view *view)
{
    if (view != NULL && --view->references == 0) {
        view_free(view);
    }
}

static bool instance_is_visible(const struct view_instance *instance, const struct caller *caller)
{
    return caller_sees(caller, instance->node, instance->service);
}

void view_put_instance(struct buffer *out, const struct view *view, size_t at,
                       const struct caller *caller)
{
    if (instance_is_visible(view->instances[at], caller)) {
        const size_t start = grpc_message_begin(out);

        message_put_update(out, view->index, view->instances[at]->encoded, false);
        grpc_message_end(out, start);
    }
}

/* Appends an event for each visible instance of `view` that `other` does not share. If `gone` is
 * set, it appends only those for which `other` has no visible successor. */
static void put_unshared(struct buffer *out, const struct view *view, const struct view *other,
                         uint64_t index, bool gone, const struct caller *caller)
{
    size_t at = 0;

    for (size_t i = 0; i < view->count; i++) {
        const struct view_instance *instance = view->instances[i];
        int order = 1;

        while (at < other->count &&
               (order = other->instances[at] == instance
                            ? 0
                            : instance_compare(&other->instances[at], &instance)) < 0) {
            at++;
        }
        const struct view_instance *match = order == 0 ? other->instances[at++] : NULL;

        if (match != instance && instance_is_visible(instance, caller) &&
            !(gone && order == 0 && instance_is_visible(match, caller))) {
            const size_t event = protobuf_begin(out, 1);

            message_put_update(out, index, instance->encoded, gone);
            protobuf_end(out, event);
        }
    }
}

void view_put_changes(struct buffer *out, const struct view *from, const struct view *to,
                      const struct caller *caller)
{
    const size_t before = out->size;
    const size_t start = grpc_message_begin(out);

    protobuf_put_number(out, EVENT_INDEX, to->index);
    const size_t batch = protobuf_begin(out, EVENT_BATCH);

    put_unshared(out, from, to, to->index, true, caller);
    put_unshared(out, to, from, to->index, false, caller);
    if (out->size == batch) {
        out->size = before;
        return;
    }
    protobuf_end(out, batch);
    grpc_message_end(out, start);
}
