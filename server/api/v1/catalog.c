/* Implements the read endpoints of /v1/catalog/. The write endpoints are in catalog_register.c. */

#include <stdlib.h>

#include "kv/catalog/catalog.h"
#include "kv/catalog/instance_view.h"
#include "kv/catalog/primary.h"
#include "kv/util/hash.h"
#include "server/api/v1/listing.h"
#include "server/api/v1/service_names.h"
#include "server/api/v1/v1.h"
#include "server/state/json/catalog_json.h"

enum {
    CATALOG_FLAGS =
        HTTP_READ_INDEX_HEADERS | HTTP_READ_EFFECTIVE | HTTP_READ_ERROR_HEADERS | HTTP_READ_SHARED,
};

static const char *catalog_datacenter(const struct http_request *request)
{
    return v1_of(request)->config->datacenter;
}

/* --- Nodes --- */

void v1_catalog_nodes_begin(struct http_request *request, struct store_txn *txn,
                            struct catalog_scan *scan)
{
    (void)request;
    catalog_nodes_begin(scan, txn);
}

static bool catalog_put_node(struct listing *listing)
{
    struct catalog_node node;

    if (!catalog_nodes_next(&listing->scan, &node)) {
        return false;
    }
    if (listing_meta_matches(listing->request, node.meta, &listing->scan) &&
        listing_admit(listing, node.name, SLICE_EMPTY, &(struct filter_record){.node = &node})) {
        listing_open(listing);
        node = listing_node_shown(listing->request, &node);
        catalog_json_node(listing->out, &node, catalog_datacenter(listing->request));
    }
    return true;
}

static void catalog_nodes(struct http_request *request)
{
    static const struct listing_source source = {
        .index = catalog_index_nodes, .begin = v1_catalog_nodes_begin, .put = catalog_put_node};
    struct http_read_spec spec = {.flags = CATALOG_FLAGS};

    if (!http_check_common(request, CATALOG_FLAGS) ||
        !listing_filter_begin(request, FILTER_NODE, true)) {
        return;
    }
    listing_watch(&spec, STORE_TOPIC_NODE);
    listing_start(request, &spec, &source);
}

/* --- One node and its services --- */

uint64_t v1_catalog_index(struct store_txn *txn)
{
    return max_u64(catalog_index_services(txn), catalog_index_nodes(txn));
}

/* Starts a scan of a node's services. The path contains the node's name or a prefix of its ID. */
static void catalog_node_scan(struct http_request *request, struct store_txn *txn,
                              struct catalog_scan *scan)
{
    struct catalog_node node;
    const bool found = catalog_node_resolve(txn, request->rest, &node);

    /* The response is written in chunks that all read the same snapshot of the store. The first
     * chunk found the node, so a missing node means that the store is corrupt. */
    store_require(txn, found);
    catalog_services_begin(scan, txn, found ? node.name : SLICE_EMPTY);
}

static bool catalog_put_service(struct listing *listing)
{
    struct catalog_service service;

    if (!catalog_services_next(&listing->scan, &service)) {
        return false;
    }
    listing_show_tags(listing, service.node, service.id, &service.tags);
    if (listing_admit(listing, service.node, service.name,
                      &(struct filter_record){.service = &service})) {
        if (listing->request->listing->by_name) {
            listing_open_member(listing, service.id);
        } else {
            listing_open(listing);
        }
        listing_put_service(listing, &service);
    }
    return true;
}

/* Writes the next chunk of the response for one node and its services. If the node does not exist
 * or is hidden by ACLs, writes the text `nothing` instead. */
static void catalog_chunk_node(struct http_request *request, struct store_txn *txn,
                               struct http_chunk *chunk)
{
    const char *nothing = request->listing->by_name ? "null" : "{\"Node\":null,\"Services\":null}";
    struct catalog_node node;

    if (!chunk->indexed) {
        if (!catalog_node_resolve(txn, request->rest, &node)) {
            /* chunk->index stays 0 for an unknown node. As in Consul, the response then has an
             * X-Consul-Index of 1. */
            chunk->indexed = true;
            chunk->done = true;
            buffer_append_text(chunk->out, nothing);
            return;
        }
        if (!http_shows(request, caller_sees(&request->caller, node.name, SLICE_EMPTY))) {
            chunk->indexed = chunk->done = true;
            buffer_append_text(chunk->out, nothing);
            chunk->index = v1_catalog_index(txn);
            return;
        }
        buffer_append_char(chunk->out, '{');
        json_member(chunk->out, "Node");
        node = listing_node_shown(request, &node);
        catalog_json_node(chunk->out, &node, catalog_datacenter(request));
        json_member(chunk->out, "Services");
    }
    listing_chunk(request, txn, chunk);
    if (chunk->done) {
        buffer_append_char(chunk->out, '}');
    }
}

static void catalog_start_node(struct http_request *request, const struct listing_source *source)
{
    struct http_read_spec spec = {.flags = CATALOG_FLAGS, .chunk = catalog_chunk_node};

    if (!http_check_named(request, CATALOG_FLAGS, "Missing node name") ||
        !listing_filter_begin(request, FILTER_NODE_SERVICE, true)) {
        return;
    }
    /* Watches are keyed by node name, so a query for what may be a node ID watches all nodes. */
    if (uuid_may_start_with(request->rest)) {
        listing_watch(&spec, STORE_TOPIC_NODE);
        listing_watch(&spec, STORE_TOPIC_SERVICES);
    } else if (!listing_watch_named(request, &spec, STORE_TOPIC_NODE) ||
               !listing_watch_named(request, &spec, STORE_TOPIC_SERVICES)) {
        return;
    }
    listing_start(request, &spec, source);
}

static void catalog_node(struct http_request *request)
{
    static const struct listing_source source = {.index = v1_catalog_index,
                                                 .begin = catalog_node_scan,
                                                 .put = catalog_put_service,
                                                 .by_name = true,
                                                 .fixed = true};

    catalog_start_node(request, &source);
}

static void catalog_node_services(struct http_request *request)
{
    static const struct listing_source source = {.index = v1_catalog_index,
                                                 .begin = catalog_node_scan,
                                                 .put = catalog_put_service,
                                                 .null = true,
                                                 .fixed = true};

    catalog_start_node(request, &source);
}

/* --- Services --- */

enum {
    CATALOG_HIDING_SLOTS = 4096,
    /* A record up to this size takes about as long as reading the clock. */
    CATALOG_SMALL_BYTES = 512,
    CATALOG_SMALL_PER_CHECK = 8,
};

/* The state of a /v1/catalog/services request, which has three phases. */
struct catalog_names {
    enum { CATALOG_READS_TIES, CATALOG_COLLECTS, CATALOG_WRITES } phase;
    /* Whether a tie hides tags of an instance whose ID has this hash. Few ties do, and one scan of
     * all takes less time than a lookup for each of Patroni's instances. */
    bool hiding[CATALOG_HIDING_SLOTS];
    bool hides_any;
    size_t small_count;
    struct service_names *collected;
    struct buffer next; /* the key at which the scan of the ties, or of one node, continues */
};

static void catalog_names_free(void *state)
{
    struct catalog_names *names = state;

    service_names_free(names->collected);
    buffer_deinit(&names->next);
    free(names);
}

/* Returns the request's state. The first call creates it in chunk->state. Returns NULL when out of
 * memory. */
static struct catalog_names *catalog_names_of(struct http_chunk *chunk)
{
    if (chunk->state == NULL) {
        struct catalog_names *names = calloc(1, sizeof(*names));

        if (names == NULL) {
            return NULL;
        }
        names->collected = service_names_new();
        chunk->state = names;
        chunk->on_free = catalog_names_free;
    }
    struct catalog_names *names = chunk->state;

    return names->collected == NULL ? NULL : names;
}

/* Like listing_full, after a record whose cost follows from its `bytes`. */
static bool catalog_is_full(struct listing *listing, struct catalog_names *names, size_t bytes)
{
    return (bytes > CATALOG_SMALL_BYTES || ++names->small_count % CATALOG_SMALL_PER_CHECK == 0) &&
           listing_full(listing);
}

static bool *catalog_hiding(struct catalog_names *names, struct slice service_id)
{
    return &names->hiding[hash_slice_nocase(HASH_INITIAL, service_id) % CATALOG_HIDING_SLOTS];
}

/* Fills names->hiding. Returns false if the chunk is full first. */
static bool catalog_read_ties(struct listing *listing, struct catalog_names *names)
{
    struct primary_scan scan;
    struct slice key;
    unsigned flags;
    bool full = false;

    primary_scan_from(&scan, listing->txn, buffer_slice(&names->next));
    buffer_clear(&names->next);
    while (!full && primary_scan_next_flags(&scan, &key, &flags)) {
        const struct instance_view view = instance_view_of(flags);

        if (view.hides_leader_tags || view.hides_replica_tag) {
            struct slice service_id = key;

            slice_take_field(&service_id, '\0');
            *catalog_hiding(names, service_id) = names->hides_any = true;
        }
        full = catalog_is_full(listing, names, key.size);
    }
    if (full) {
        store_key_after(&names->next, key);
        store_require_memory(listing->txn, !names->next.failed);
    }
    primary_scan_end(&scan);
    return !full;
}

static void catalog_show_tags(struct listing *listing, struct catalog_names *names,
                              struct catalog_service *service)
{
    if (names->hides_any && *catalog_hiding(names, service->id)) {
        listing_show_tags(listing, service->node, service->id, &service->tags);
    }
}

static bool catalog_shows_name(const struct http_request *request, struct slice name)
{
    return http_shows(request, caller_may(&request->caller, RESOURCE_SERVICE, name, ACCESS_READ));
}

/* Collects the names and tags of all services. Returns false if the chunk is full first. */
static bool catalog_collect_all(struct listing *listing, struct catalog_names *names)
{
    struct catalog_service service;

    catalog_tags_begin(&listing->scan, listing->txn);
    listing_resume(listing->chunk, &listing->scan);
    while (catalog_tags_next(&listing->scan, &service)) {
        if (catalog_shows_name(listing->request, service.name)) {
            catalog_show_tags(listing, names, &service);
            service_names_add(names->collected, listing->txn, service.name, service.tags);
        }
        if (catalog_is_full(listing, names, listing->scan.key.size)) {
            listing_pause(listing, listing->scan.key);
            return false;
        }
    }
    return true;
}

/* Like catalog_collect_all, for the instances on `node` that match ?filter. */
static bool catalog_collect_node(struct listing *listing, struct catalog_names *names,
                                 const struct catalog_node *node)
{
    const struct http_request *request = listing->request;
    /* A filter must not reveal data of a node that the caller cannot read. */
    const bool hidden =
        request->filter != NULL && !caller_sees(&request->caller, node->name, SLICE_EMPTY);
    struct catalog_scan scan;
    struct catalog_service service;
    const struct filter_record record = {.node = node, .service = &service};
    bool full = false;

    catalog_services_begin(&scan, listing->txn, node->name);
    if (names->next.size > 0) {
        catalog_scan_seek(&scan, buffer_slice(&names->next));
        buffer_clear(&names->next);
    }
    while (!full && catalog_services_next(&scan, &service)) {
        catalog_show_tags(listing, names, &service);
        if (catalog_shows_name(request, service.name) && !hidden &&
            listing_filter_matches(request, listing->txn, &record)) {
            service_names_add(names->collected, listing->txn, service.name, service.tags);
        }
        full = listing_full(listing);
    }
    if (full) {
        store_key_after(&names->next, scan.key);
        store_require_memory(listing->txn, !names->next.failed);
    }
    catalog_scan_end(&scan);
    return !full;
}

/* Like catalog_collect_all, for the instances that match ?node-meta and ?filter. */
static bool catalog_collect_nodes(struct listing *listing, struct catalog_names *names)
{
    struct buffer *last = &listing->chunk->last;
    struct catalog_node node;

    catalog_nodes_begin(&listing->scan, listing->txn);
    listing_resume(listing->chunk, &listing->scan);
    while (catalog_nodes_next(&listing->scan, &node)) {
        if (listing_meta_matches(listing->request, node.meta, &listing->scan) &&
            !catalog_collect_node(listing, names, &node)) {
            buffer_clear(last); /* The next chunk starts at this node, and not after it. */
            buffer_append_slice(last, listing->scan.key);
            store_require_memory(listing->txn, !last->failed);
            return false;
        }
        if (listing_full(listing)) {
            listing_pause(listing, listing->scan.key);
            return false;
        }
    }
    return true;
}

static void catalog_list_names(struct listing *listing, struct catalog_names *names)
{
    struct http_chunk *chunk = listing->chunk;

    for (size_t size = chunk->out->size; service_names_put_next(names->collected, listing);
         size = chunk->out->size) {
        if (catalog_is_full(listing, names, chunk->out->size - size)) {
            return;
        }
    }
    buffer_append_text(chunk->out, chunk->begun ? "}" : "{}");
    chunk->done = true;
}

static void catalog_chunk_services(struct http_request *request, struct store_txn *txn,
                                   struct http_chunk *chunk)
{
    const bool by_meta = http_has_param(request, "node-meta");
    struct listing listing = listing_of(request, txn, chunk);

    if (listing_is_waited_for(request, txn, chunk,
                              by_meta ? v1_catalog_index : catalog_index_services)) {
        return;
    }
    struct catalog_names *names = catalog_names_of(chunk);

    if (!store_require_memory(txn, names != NULL)) {
        return;
    }
    if (names->phase == CATALOG_READS_TIES && catalog_read_ties(&listing, names)) {
        names->phase = CATALOG_COLLECTS;
    }
    if (names->phase == CATALOG_COLLECTS) {
        const bool by_node = by_meta || request->filter != NULL;

        if (by_node ? catalog_collect_nodes(&listing, names)
                    : catalog_collect_all(&listing, names)) {
            names->phase = CATALOG_WRITES;
        }
        catalog_scan_end(&listing.scan);
    }
    if (names->phase == CATALOG_WRITES) {
        catalog_list_names(&listing, names);
    }
    listing_deinit(&listing);
}

static void catalog_services(struct http_request *request)
{
    struct http_read_spec spec = {.flags = CATALOG_FLAGS | HTTP_READ_CACHEABLE,
                                  .chunk = catalog_chunk_services};

    /* Consul 1.8 ignores ?filter here. Proconsul applies it, as later releases do. */
    if (!http_check_common(request, CATALOG_FLAGS) ||
        !listing_filter_begin(request, FILTER_INSTANCE, true)) {
        return;
    }
    listing_watch(&spec, STORE_TOPIC_SERVICES);
    if (http_has_param(request, "node-meta")) {
        listing_watch(&spec, STORE_TOPIC_NODE);
    }
    http_read_start(request, &spec);
}

/* --- One service --- */

static bool catalog_put_instance(struct listing *listing)
{
    struct catalog_service service;
    struct catalog_node node;
    bool wanted;

    if (!listing_instance_next(listing, false, &service, &node, &wanted)) {
        return false;
    }
    if (wanted && listing_admit(listing, node.name, service.name,
                                &(struct filter_record){.node = &node, .service = &service})) {
        listing_open(listing);
        node = listing_node_shown(listing->request, &node);
        service = listing_service_shown(listing->request, &service);
        catalog_json_instance(listing->out, &node, &service, catalog_datacenter(listing->request));
    }
    return true;
}

static void catalog_service(struct http_request *request)
{
    static const struct listing_source source = {.put = catalog_put_instance};

    if (http_check_named(request, CATALOG_FLAGS, "Missing service name") &&
        listing_filter_begin(request, FILTER_INSTANCE, true)) {
        listing_start_service(request, CATALOG_FLAGS, STORE_TOPIC_INSTANCE, &source);
    }
}

static void catalog_connect(struct http_request *request)
{
    if (http_check_named(request, CATALOG_FLAGS, "Missing service name") &&
        listing_filter_begin(request, FILTER_INSTANCE, true)) {
        listing_start_none(request, CATALOG_FLAGS, true);
    }
}

const struct http_route v1_routes_catalog[] = {
    {"/v1/catalog/datacenters", V1_GET, RESOURCE_PUBLIC, .handler = v1_catalog_datacenters,
     .ignores_dc = true},
    {"/v1/catalog/nodes", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = catalog_nodes},
    {"/v1/catalog/services", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES,
     .handler = catalog_services},
    {"/v1/catalog/service/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = catalog_service},
    {"/v1/catalog/connect/", V1_GET, RESOURCE_SERVICE, HTTP_AUTHZ_NAMES,
     .handler = catalog_connect},
    {"/v1/catalog/node/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = catalog_node},
    {"/v1/catalog/node-services/", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .exists = v1_is_stored,
     .handler = catalog_node_services},
    {"/v1/catalog/register", V1_PUT, RESOURCE_NODE, HTTP_AUTHZ_NAMES,
     .handler = v1_catalog_register, .ignores_dc = true},
    {"/v1/catalog/deregister", V1_PUT, RESOURCE_NODE, HTTP_AUTHZ_NAMES,
     .handler = v1_catalog_deregister, .ignores_dc = true},
    {.path = NULL},
};
