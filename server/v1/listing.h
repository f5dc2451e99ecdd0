#ifndef SERVER_V1_LISTING_H
#define SERVER_V1_LISTING_H

/* JSON arrays of catalog records, read in pieces of bounded time, for the listings of catalog and
 * health. Elements that do not pass the request's filter are left out.
 *
 * With ?near the elements are sorted by the distance of their nodes. Then the records are read
 * twice: first all of them, of which only distance and key are kept, then one by one in that
 * order. */

#include "kv/catalog/catalog.h"
#include "kv/catalog/catalog_health.h"
#include "server/filter/filter.h"
#include "server/http/http.h"
#include "server/state/coordinate.h"

enum {
    LISTING_PIECE_COUNT_MAX = 2048,            /* records that one piece reads, */
    LISTING_PIECE_US_MAX = 1000,               /* and for how long; one record may take longer */
    LISTING_ORDER_BYTES_MAX = 64 * 1024 * 1024 /* of distances and keys in an order */
};

struct listing_order;

struct listing {
    struct http_request *request;
    struct store_txn *txn;
    struct http_piece *piece;
    struct buffer *out; /* the piece's */
    struct catalog_scan scan;
    struct listing_order *order; /* the piece's; NULL: the elements come in the order of the scan */
    bool ordering;               /* reads the distances; nothing is listed yet */
    struct coordinate from;      /* of the node that ?near names */
    size_t start;                /* of the current element in `out`, with its comma */
    size_t object;               /* of the current element itself */
    /* What the bounds of the piece are measured from. */
    size_t began_bytes;
    size_t count;
    uint64_t until_ns;
    /* For the source: lasts as long as the piece. */
    struct buffer scratch;
    struct catalog_health health;
};

/* What to list, and how. */
struct listing_source {
    int (*index)(struct http_request *request, struct store_txn *txn, uint64_t *index);
    int (*begin)(struct http_request *request, struct store_txn *txn, struct catalog_scan *scan);
    /* Reads the scan's next record, and appends it if it is wanted: listing_open, the object,
     * listing_close. STORE_ENOTFOUND at the end. */
    int (*put)(struct listing *listing);
    bool by_name; /* an object instead of an array: listing_open_member */
    bool null;    /* "null" instead of an empty array, unless there is a filter */
    bool fixed;   /* ?near has no effect */
    bool bare;    /* no JSON: what `put` appends is all there is */
};

/* For http_read_spec.piece. A query that will go on waiting reads only the index. */
int listing_piece(struct http_request *request, struct store_txn *txn, struct http_piece *piece,
                  const struct listing_source *source);

/* For pieces without a source: the first one reads the index. True: the request goes on waiting, or
 * the read failed, and the piece returns `*rc`. */
bool listing_is_waited_for(
    struct http_request *request, struct store_txn *txn, struct http_piece *piece,
    int (*index)(struct http_request *request, struct store_txn *txn, uint64_t *index), int *rc);

/* Bracket an element, whose object the caller appends to listing->out; listing_drop takes it back.
 * `node` and `service` (a name, or empty) are whose it is: it is left out unless the caller sees
 * them. */
void listing_open(struct listing *listing);
void listing_open_member(struct listing *listing, struct slice name);
void listing_close(struct listing *listing, struct slice node, struct slice service);
void listing_drop(struct listing *listing);

/* Append the record in the form that the asker wants (http_is_call). */
void listing_put_service(struct listing *listing, const struct catalog_service *service);
void listing_put_check(struct listing *listing, const struct catalog_check *check);

/* For pieces without a source, after each record: whether the piece has reached a bound. */
bool listing_full(struct listing *listing);
/* Keeps that the piece ends behind `key`; listing_resume goes on there. STORE_ENOMEM without
 * memory. */
int listing_pause(struct http_piece *piece, struct slice key);
int listing_resume(struct http_piece *piece, struct catalog_scan *scan);

/* --- instances of the service that request->rest names --- */

/* For a listing_source. */
int listing_instances_index(struct http_request *request, struct store_txn *txn, uint64_t *index);
int listing_instances_begin(struct http_request *request, struct store_txn *txn,
                            struct catalog_scan *scan);
/* Reads the next instance. `*wanted`: it matches every `tag` and `node-meta` parameter. */
int listing_instance_next(struct listing *listing, struct catalog_service *service,
                          struct catalog_node *node, bool *wanted);
/* Starts to read such a listing, when all parameters were checked. `topic` says what of the service
 * a blocking query waits for. Uses request->state. */
void listing_start_service(struct http_request *request, unsigned flags, enum store_topic topic,
                           int (*piece)(struct http_request *request, struct store_txn *txn,
                                        struct http_piece *piece));
/* The same for a kind of instances that does not exist here. `indexed`: the answer has the index of
 * the services. */
void listing_start_none(struct http_request *request, unsigned flags, bool indexed);

/* For http_read_spec.run: an empty list. */
int listing_run_none(struct http_request *request, struct store_txn *txn,
                     struct http_read_result *result);

/* Makes the read wait for any change of the topic. */
void listing_watch(struct http_read_spec *spec, enum store_topic topic);
/* For changes of what request->rest names. Uses request->state. False: without memory; it has
 * answered. */
bool listing_watch_named(struct http_request *request, struct http_read_spec *spec,
                         enum store_topic topic);

/* Sorts texts by distance, then by their bytes. NULL without memory. */
struct listing_order *listing_order_new(void);
void listing_order_free(void *order);
/* STORE_ENOMEM without memory, or beyond LISTING_ORDER_BYTES_MAX. */
int listing_order_add(struct listing_order *order, double distance, struct slice text);
/* Removes the first text, which stays valid until the next addition. False: there is none. */
bool listing_order_next(struct listing_order *order, struct slice *text);

/* --- parameters that choose what is listed --- */

/* Whether every `node-meta=key:value` parameter matches; and every `tag` parameter, without
 * case. */
bool listing_meta_matches(const struct http_request *request, struct strings meta);
bool listing_tags_match(const struct http_request *request, struct strings tags);

/* Reads the `filter` parameter, if there is one. False: it is malformed, and was answered, with
 * `index_headers` in the form that errors of the catalog have. */
bool listing_filter_begin(struct http_request *request, enum filter_kind kind, bool index_headers);
/* Matches the object that begins at `object` and ends `out` with the filter. If it does not pass,
 * cuts `out` to `start`. */
void listing_filter_from(const struct http_request *request, struct buffer *out, size_t start,
                         size_t object);

#endif
