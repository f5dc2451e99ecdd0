/* Implements /v1/internal/ui/catalog-overview, which counts nodes, service instances and checks by
 * status. The web UI of a Consul agent requests it through the RPC Internal.CatalogOverview. */

#include <stdlib.h>

#include "server/api/v1/listing.h"
#include "server/api/v1/v1.h"

enum overview_part { OVERVIEW_NODES, OVERVIEW_SERVICES, OVERVIEW_CHECKS, OVERVIEW_PARTS };
/* Ordered by severity. A check with another status counts only toward the total. */
enum overview_status { STATUS_OTHER, STATUS_PASSING, STATUS_WARNING, STATUS_CRITICAL, STATUSES };

/* Each part is read in two passes. The first sorts the records by name, and the second counts the
 * records of each name. */
struct overview {
    enum overview_part part;
    bool sorted;
    struct listing_order *order; /* Each string is a name, a NUL and a status byte. */
    uint64_t counts[STATUSES];   /* for the name in http_chunk.name */
    uint64_t total;
    bool listed; /* The part's list has an element. */
};

static void overview_free(void *state)
{
    struct overview *overview = state;

    listing_order_free(overview->order);
    free(overview);
}

static enum overview_status overview_status_of(const struct catalog_check *check)
{
    return catalog_check_is_critical(check)  ? STATUS_CRITICAL
           : catalog_check_is_warning(check) ? STATUS_WARNING
           : catalog_check_is_passing(check) ? STATUS_PASSING
                                             : STATUS_OTHER;
}

/* Returns the worst status among the checks of a node or, if `service_id` is set, of that service.
 * As in Consul, the node's checks do not count for a service. */
static enum overview_status overview_worst(struct listing *listing, struct slice node,
                                           struct slice service_id)
{
    enum overview_status worst = STATUS_PASSING;
    const struct catalog_check *check;

    catalog_health_begin(&listing->health, listing->txn, node, service_id);
    while ((check = catalog_health_next(&listing->health)) != NULL) {
        if ((check->service_id.size > 0) == (service_id.size > 0) &&
            overview_status_of(check) > worst) {
            worst = overview_status_of(check);
        }
    }
    return worst;
}

static void overview_add(struct listing *listing, struct overview *overview, struct slice name,
                         enum overview_status status)
{
    buffer_clear(&listing->scratch);
    buffer_append_slice(&listing->scratch, name);
    buffer_put_u8(&listing->scratch, 0);
    buffer_put_u8(&listing->scratch, (uint8_t)status);
    const struct slice text = store_bytes(listing->txn, &listing->scratch);

    listing_order_add(overview->order, listing->txn, 0, text);
}

/* Adds the scan's next record to the order. Returns false at the end. */
static bool overview_add_next(struct listing *listing, struct overview *overview)
{
    struct catalog_scan *scan = &listing->scan;
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;

    if (overview->part == OVERVIEW_NODES && catalog_nodes_next(scan, &node)) {
        overview_add(listing, overview, SLICE_EMPTY,
                     overview_worst(listing, node.name, SLICE_EMPTY));
    } else if (overview->part == OVERVIEW_SERVICES && catalog_services_next(scan, &service)) {
        overview_add(listing, overview, service.name,
                     overview_worst(listing, service.node, service.id));
    } else if (overview->part == OVERVIEW_CHECKS && catalog_checks_next(scan, &check)) {
        overview_add(listing, overview, check.name, overview_status_of(&check));
    } else {
        return false;
    }
    return true;
}

static void overview_sort(struct listing *listing, struct overview *overview)
{
    struct catalog_scan *scan = &listing->scan;
    bool paused = false;

    if (overview->part == OVERVIEW_NODES) {
        catalog_nodes_begin(scan, listing->txn);
    } else if (overview->part == OVERVIEW_SERVICES) {
        catalog_services_begin(scan, listing->txn, SLICE_EMPTY);
    } else {
        catalog_checks_begin(scan, listing->txn, SLICE_EMPTY);
    }
    listing_resume(listing->chunk, scan);
    while (!paused && overview_add_next(listing, overview)) {
        paused = listing_full(listing);
    }
    if (paused) {
        listing_pause(listing, scan->key);
    } else {
        buffer_clear(&listing->chunk->last);
        overview->sorted = true;
    }
    catalog_scan_end(scan);
}

/* Writes the counts for the current name, if there are any, and resets them. */
static void overview_put(struct listing *listing, struct overview *overview)
{
    struct buffer *out = listing->out;

    if (overview->total == 0) {
        return;
    }
    buffer_append_text(out, overview->listed ? ",{" : "{");
    if (listing->chunk->name.size > 0) {
        json_member_string(out, "Name", buffer_slice(&listing->chunk->name));
    }
    json_member_u64(out, "Total", overview->total);
    json_member_u64(out, "Passing", overview->counts[STATUS_PASSING]);
    json_member_u64(out, "Warning", overview->counts[STATUS_WARNING]);
    json_member_u64(out, "Critical", overview->counts[STATUS_CRITICAL]);
    buffer_append_char(out, '}');
    *overview = (struct overview){
        .part = overview->part, .sorted = true, .order = overview->order, .listed = true};
}

static void overview_count(struct listing *listing, struct overview *overview)
{
    static const char *const endings[] = {"],\"Services\":[", "],\"Checks\":[", "]}"};
    struct buffer *current = &listing->chunk->name;
    struct slice entry;

    while (listing_order_next(overview->order, &entry)) {
        const struct slice name = slice_from(entry.data, entry.size - 2);

        if (!slice_equal(name, buffer_slice(current))) {
            overview_put(listing, overview);
            buffer_clear(current);
            buffer_append_slice(current, name);
            listing->out->failed |= current->failed;
        }
        overview->counts[(uint8_t)entry.data[entry.size - 1]]++;
        overview->total++;
        if (listing_full(listing)) {
            return;
        }
    }
    overview_put(listing, overview);
    buffer_append_text(listing->out, endings[overview->part]);
    *overview = (struct overview){.part = overview->part + 1, .order = overview->order};
    listing->chunk->done = overview->part == OVERVIEW_PARTS;
}

static void overview_chunk(struct http_request *request, struct store_txn *txn,
                           struct http_chunk *chunk)
{
    struct listing listing = {.request = request, .txn = txn, .chunk = chunk, .out = chunk->out};
    struct overview *overview = chunk->state;

    if (listing_is_waited_for(request, txn, chunk, catalog_index_checks)) {
        return;
    }
    if (overview == NULL) {
        if ((overview = calloc(1, sizeof(*overview))) == NULL) {
            store_fail(txn, STORE_ENOMEM);
            return;
        }
        chunk->state = overview;
        chunk->on_free = overview_free;
        overview->order = listing_order_new();
        buffer_append_text(chunk->out, "{\"Nodes\":[");
    }
    listing.began_bytes = chunk->out->size;
    if (overview->order == NULL) {
        store_fail(txn, STORE_ENOMEM);
    } else if (overview->sorted) {
        overview_count(&listing, overview);
    } else {
        overview_sort(&listing, overview);
    }
    buffer_deinit(&listing.scratch);
    catalog_health_deinit(&listing.health);
}

/* As in Consul, operator:read reveals the names of all services and checks. */
static void overview_get(struct http_request *request)
{
    struct http_read_spec spec = {.flags = HTTP_READ_INDEX_HEADERS, .chunk = overview_chunk};

    listing_watch(&spec, STORE_TOPIC_CHECK);
    http_read_start(request, &spec);
}

const struct http_route v1_routes_overview[] = {
    {"/v1/internal/ui/catalog-overview", V1_GET, RESOURCE_OPERATOR, .handler = overview_get},
    {.path = NULL},
};
