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

/* Finds the worst status among the checks of a node or, if `service_id` is set, of that service.
 * As in Consul, the node's checks do not count for a service. */
static int overview_worst(struct listing *listing, struct slice node, struct slice service_id,
                          enum overview_status *worst)
{
    const struct catalog_check *check;
    const int rc = catalog_health_begin(&listing->health, listing->txn, node, service_id);

    *worst = STATUS_PASSING;
    while (rc == STORE_OK && (check = catalog_health_next(&listing->health)) != NULL) {
        if ((check->service_id.size > 0) == (service_id.size > 0) &&
            overview_status_of(check) > *worst) {
            *worst = overview_status_of(check);
        }
    }
    return rc;
}

/* Adds the scan's next record to the order. Returns STORE_ENOTFOUND at the end. */
static int overview_add_next(struct listing *listing, struct overview *overview)
{
    struct catalog_node node;
    struct catalog_service service = {0};
    struct catalog_check check = {0};
    struct slice name = SLICE_EMPTY;
    enum overview_status status = STATUS_OTHER;
    int rc;

    if (overview->part == OVERVIEW_NODES) {
        rc = catalog_nodes_next(&listing->scan, &node);
        rc = rc != STORE_OK ? rc : overview_worst(listing, node.name, SLICE_EMPTY, &status);
    } else if (overview->part == OVERVIEW_SERVICES) {
        rc = catalog_services_next(&listing->scan, &service);
        rc = rc != STORE_OK ? rc : overview_worst(listing, service.node, service.id, &status);
        name = service.name;
    } else {
        rc = catalog_checks_next(&listing->scan, &check);
        status = overview_status_of(&check);
        name = check.name;
    }
    if (rc != STORE_OK) {
        return rc;
    }
    buffer_clear(&listing->scratch);
    buffer_append_slice(&listing->scratch, name);
    buffer_put_u8(&listing->scratch, 0);
    buffer_put_u8(&listing->scratch, (uint8_t)status);
    return listing->scratch.failed
               ? STORE_ENOMEM
               : listing_order_add(overview->order, 0, buffer_slice(&listing->scratch));
}

static int overview_sort(struct listing *listing, struct overview *overview)
{
    struct catalog_scan *scan = &listing->scan;
    int rc = overview->part == OVERVIEW_NODES ? catalog_nodes_begin(scan, listing->txn)
             : overview->part == OVERVIEW_SERVICES
                 ? catalog_services_begin(scan, listing->txn, SLICE_EMPTY)
                 : catalog_checks_begin(scan, listing->txn, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = listing_resume(listing->chunk, scan);
    while (rc == STORE_OK && (rc = overview_add_next(listing, overview)) == STORE_OK &&
           !listing_full(listing)) {
    }
    if (rc == STORE_OK) {
        rc = listing_pause(listing->chunk, scan->key);
    } else if (rc == STORE_ENOTFOUND) {
        buffer_clear(&listing->chunk->last);
        overview->sorted = true;
        rc = STORE_OK;
    }
    catalog_scan_end(scan);
    return rc;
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

static int overview_chunk(struct http_request *request, struct store_txn *txn,
                          struct http_chunk *chunk)
{
    struct listing listing = {.request = request, .txn = txn, .chunk = chunk, .out = chunk->out};
    struct overview *overview = chunk->state;
    int rc = STORE_OK;

    if (listing_is_waited_for(request, txn, chunk, catalog_index_checks, &rc)) {
        return rc;
    }
    if (overview == NULL) {
        if ((overview = calloc(1, sizeof(*overview))) == NULL) {
            return STORE_ENOMEM;
        }
        chunk->state = overview;
        chunk->on_free = overview_free;
        overview->order = listing_order_new();
        buffer_append_text(chunk->out, "{\"Nodes\":[");
    }
    listing.began_bytes = chunk->out->size;
    if (overview->order == NULL) {
        rc = STORE_ENOMEM;
    } else if (overview->sorted) {
        overview_count(&listing, overview);
    } else {
        rc = overview_sort(&listing, overview);
    }
    buffer_deinit(&listing.scratch);
    catalog_health_deinit(&listing.health);
    return rc;
}

/* As in Consul, operator:read reveals the names of all services and checks. */
static void overview_get(struct http_request *request)
{
    struct http_read_spec spec = {.flags = HTTP_READ_INDEX_HEADERS, .chunk = overview_chunk};

    listing_watch(&spec, STORE_TOPIC_CHECK);
    http_read_start(request, &spec);
}

const struct http_route v1_routes_overview[] = {
    {"/v1/internal/ui/catalog-overview", HTTP_METHOD_GET, "OPTIONS,GET", RESOURCE_OPERATOR,
     .handler = overview_get},
    {.path = NULL},
};
