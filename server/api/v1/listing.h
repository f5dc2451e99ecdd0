#ifndef SERVER_API_V1_LISTING_H
#define SERVER_API_V1_LISTING_H

/* Builds the JSON arrays of the catalog and health endpoints. A listing is read in chunks, each of
 * which takes bounded time. Elements that do not match the request's filter are omitted.
 *
 * With ?near, elements are sorted by the distance of their nodes, which takes two passes. The first
 * pass collects each record's distance and key, and the second reads the records in order. */

#include "kv/catalog/catalog.h"
#include "kv/catalog/catalog_health.h"
#include "server/api/filter/filter.h"
#include "server/api/http/http.h"
#include "server/state/tables/coordinate.h"

enum {
    /* maximum records read for one chunk of a catalog or health response */
    LISTING_CHUNK_COUNT_MAX = 2048,
    /* time limit for one chunk of a catalog or health response, checked between records */
    LISTING_CHUNK_US_MAX = 1000,
    LISTING_ORDER_BYTES_MAX = 64 * 1024 * 1024 /* maximum memory for sorting one listing */
};

struct listing_order;

struct listing {
    struct http_request *request;
    struct store_txn *txn;
    struct http_chunk *chunk;
    struct buffer *out; /* receives the current chunk of the response */
    struct catalog_scan scan;
    /* sorts the records for ?near; owned by `chunk`; NULL if the listing is not sorted */
    struct listing_order *order;
    /* set during the first of the two passes for ?near, which collects distances and writes
     * nothing */
    bool ordering;
    struct coordinate from; /* the coordinate of the ?near node */
    /* listing_full uses these fields to decide when the current chunk ends: the size of `out` when
     * the chunk began, the number of records read since then, and the chunk's deadline. */
    size_t began_bytes;
    size_t count;
    uint64_t until_ns;
    /* Scratch space for the listing_source callbacks. It is freed at the end of each chunk. */
    struct buffer scratch;
    struct buffer tags; /* see listing_show_tags */
    struct catalog_health health;
    /* No tags are hidden. An agent's sync and a migration compare the records with those that were
     * registered, and the web UI explains the difference. */
    bool stored_tags;
};

/* Describes the records of a listing and its output format. */
struct listing_source {
    uint64_t (*index)(struct store_txn *txn); /* see listing_is_waited_for */
    /* NULL scans the instances of the service in the path, and starts from that service's index. */
    void (*begin)(struct http_request *request, struct store_txn *txn, struct catalog_scan *scan);
    /* Reads the scan's next record. To list it, the callback calls listing_admit and listing_open
     * and appends the object. Returns false at the end of the scan. */
    bool (*put)(struct listing *listing);
    /* The response is a JSON object instead of an array, and `put` calls listing_open_member. */
    bool by_name;
    /* An empty result is written as null instead of [], unless the request has ?filter. */
    bool null;
    bool fixed; /* The order of the records is fixed, so ?near is ignored. */
    /* The response consists only of what `put` appends, without enclosing JSON brackets. */
    bool bare;
};

/* Returns when a chunk that begins now must end, on the clock of uv_hrtime. */
uint64_t listing_deadline_ns(void);

/* Returns the state for one chunk, for callbacks that do not use listing_chunk. */
static inline struct listing listing_of(struct http_request *request, struct store_txn *txn,
                                        struct http_chunk *chunk)
{
    return (struct listing){.request = request,
                            .txn = txn,
                            .chunk = chunk,
                            .out = chunk->out,
                            .stored_tags = http_has_param(request, "stored-tags") ||
                                           http_has_param(request, "takeover"),
                            .began_bytes = chunk->out->size,
                            .until_ns = request->filter != NULL ? listing_deadline_ns() : 0};
}

/* Frees the scratch space at the end of a chunk. listing_chunk does this itself. */
void listing_deinit(struct listing *listing);

/* Calls http_read_start for a listing of the static `source`. `spec` needs no callback. */
void listing_start(struct http_request *request, struct http_read_spec *spec,
                   const struct listing_source *source);
/* The default spec->chunk of listing_start. If the request is a blocking query that will keep
 * waiting, only the result's index is read. */
void listing_chunk(struct http_request *request, struct store_txn *txn, struct http_chunk *chunk);

/* Decides whether a blocking query must keep waiting, for http_read_spec.chunk callbacks that do
 * not use listing_chunk. On the first chunk, it raises chunk->index to what `index` returns, if
 * that is set. If the result is true, the callback must return without listing anything. */
bool listing_is_waited_for(struct http_request *request, struct store_txn *txn,
                           struct http_chunk *chunk, uint64_t (*index)(struct store_txn *txn));

/* Returns whether the scan's current record is to be written now. It is not if ACLs hide the `node`
 * or `service` that it belongs to, or if it does not match the filter. `service` is empty if there
 * is none, and `record` is NULL if the endpoint has no filter. */
bool listing_admit(struct listing *listing, struct slice node, struct slice service,
                   const struct filter_record *record);
/* Starts an array element. The caller appends the object to listing->out. */
void listing_open(struct listing *listing);
/* Ends the array, which may have no elements, and marks the listing as complete. */
void listing_close(struct listing *listing);
/* Like listing_open, but starts the object member `name`. */
void listing_open_member(struct listing *listing, struct slice name);

/* Removes the tags that the instance's view hides (instance_view.h) from `*tags`, which belong to
 * the instance or one of its checks. Call it once for each record, before the filter. The result is
 * valid until the next call. */
void listing_show_tags(struct listing *listing, struct slice node, struct slice service_id,
                       struct strings *tags);
/* Return the record with the address that the client is to see (http_shows_wan_addresses). Filters
 * apply to the stored record, as in Consul. The results borrow from the arguments. */
struct catalog_node listing_node_shown(const struct http_request *request,
                                       const struct catalog_node *node);
struct catalog_service listing_service_shown(const struct http_request *request,
                                             const struct catalog_service *service);
/* Appends a service as JSON, with the address that the client is to see. The format depends on
 * whether the request came from an HTTP client or was translated from a Consul agent's RPC call,
 * which must preserve the difference between null and empty lists. */
void listing_put_service(struct listing *listing, const struct catalog_service *service);
/* Appends a check in the format that the client expects, like listing_put_service. */
void listing_put_check(struct listing *listing, const struct catalog_check *check);

/* Counts one record and returns whether the current chunk has reached its limit on records, bytes
 * or time, or has failed. Callbacks that do not use listing_chunk call it after each record. */
bool listing_full(struct listing *listing);
/* Records that the next chunk starts after `key`, which is copied. */
void listing_pause(struct listing *listing, struct slice key);
/* Moves `scan` to the position recorded by listing_pause. Does nothing on the first chunk. */
void listing_resume(struct http_chunk *chunk, struct catalog_scan *scan);

/* --- Instances of the service named by request->rest --- */

/* Reads the service's next instance and its node, both borrowed from the transaction. Sets
 * `*wanted` if they match every `tag` and `node-meta` parameter. Returns false at the end.
 *
 * If the request asks for a Patroni leader tag such as "primary", an instance is not wanted while
 * its view hides that tag. There is one exception: if the response includes checks
 * (`with_checks`) and the instance gets an extra critical check for not holding the lock, the
 * instance stays wanted. In either case, `service` lacks the hidden tags (listing_show_tags). */
bool listing_instance_next(struct listing *listing, bool with_checks,
                           struct catalog_service *service, struct catalog_node *node,
                           bool *wanted);
/* Starts a listing of the service's instances. The caller must already have validated the
 * parameters. A blocking query watches `topic` for this service. This function uses request->state
 * and sends the response, including any error. */
void listing_start_service(struct http_request *request, unsigned flags, enum store_topic topic,
                           const struct listing_source *source);
/* Like listing_start_service, but responds with an empty list. It is used for kinds of instances
 * that Proconsul does not have, such as Connect proxies. If `indexed` is set, X-Consul-Index is the
 * same as for a service without instances. */
void listing_start_none(struct http_request *request, unsigned flags, bool indexed);

/* An http_read_spec.run callback that writes an empty list. */
void listing_run_none(struct http_request *request, struct store_txn *txn,
                      struct http_read_result *result);

/* Makes a blocking query wake up on any change in `topic`. `spec` must have a free watch slot. */
void listing_watch(struct http_read_spec *spec, enum store_topic topic);
/* Makes a blocking query wake up when the object named by request->rest changes in `topic`. This
 * function uses request->state. When out of memory, sends an error response and returns false. */
bool listing_watch_named(struct http_request *request, struct http_read_spec *spec,
                         enum store_topic topic);

/* Creates a priority queue that sorts strings by distance and then bytewise. The caller frees it
 * with listing_order_free. Returns NULL when out of memory. */
struct listing_order *listing_order_new(void);
/* Frees a struct listing_order. Accepts NULL. */
void listing_order_free(void *order);
/* Adds a copy of `text`. Makes `txn` fail when out of memory, or with STORE_ESORT if the queue
 * would exceed LISTING_ORDER_BYTES_MAX. */
void listing_order_add(struct listing_order *order, struct store_txn *txn, double distance,
                       struct slice text);
/* Makes `txn` fail with STORE_ESORT if `bytes` exceeds LISTING_ORDER_BYTES_MAX. Returns store_ok.
 */
bool listing_order_fits(struct store_txn *txn, size_t bytes);
/* Removes the first string and stores it in `*text`, which is valid until the next
 * listing_order_add or listing_order_free. Returns false if the queue is empty. */
bool listing_order_next(struct listing_order *order, struct slice *text);

/* --- Parameters that select records --- */

/* Returns whether `meta` contains the pair of every `node-meta=key:value` parameter. If it does
 * not, `nodes` may skip others. That is the scan of all nodes from which `meta` comes, or NULL. */
bool listing_meta_matches(const struct http_request *request, struct strings meta,
                          struct catalog_scan *nodes);

/* Compiles ?filter, if present, into request->filter, which the request owns. If the filter is
 * invalid, sends an error response and returns false. If `index_headers` is set, the error response
 * includes the index headers, as Consul's catalog errors do. */
bool listing_filter_begin(struct http_request *request, enum filter_kind kind, bool index_headers);
/* Returns whether `record` matches the request's filter, or true if there is none. A filter that
 * exceeds its budget makes `txn` fail with STORE_EWORK. */
bool listing_filter_matches(const struct http_request *request, struct store_txn *txn,
                            const struct filter_record *record);

#endif
