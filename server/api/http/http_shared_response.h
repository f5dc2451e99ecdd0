#ifndef SERVER_API_HTTP_HTTP_SHARED_RESPONSE_H
#define SERVER_API_HTTP_HTTP_SHARED_RESPONSE_H

/* Lets equal blocking queries, and those with ?cached, use one response. One query reads, and the
 * others wait for it.
 *
 * A client must not be able to tell. Queries are therefore equal only if their parameters and what
 * their tokens may read are equal. A query uses a response only if the store has not changed since
 * the read, or if the read began after the query had become ready to read. */

#include "kv/util/hash_table.h"
#include "server/api/http/http.h"
#include "server/api/http/http_kept.h"
#include "server/api/http/http_queue.h"

enum {
    /* Maximum size of one shared response. A longer listing is streamed to each client. */
    HTTP_SHARED_BYTES_MAX = 16 * 1024 * 1024,
    /* A query that has waited for this many reads of others in vain reads for itself. */
    HTTP_SHARED_WAITS_MAX = 3,
};

struct http_shared_response {
    struct hash_link link;
    TAILQ_ENTRY(http_shared_response) entry;
    struct buffer key;
    uint64_t began;                /* http_sharing.clock when the read began. */
    struct http_request *reader;   /* NULL once the read is complete. */
    struct http_conn_list waiting; /* The queries that wait for `reader`. */
    size_t bytes;                  /* This response's part of the pool BUDGET_SHARED. */
    bool is_idle;                  /* No query has used it since the last http_sharing_tick. */
    /* result.body is unused. The status is 0 if the reader went on waiting, in which case only the
     * index is known. */
    struct http_read_result result;
    struct buffer headers;  /* The header lines that the read has added. */
    struct http_body *body; /* A reference, or NULL if there is no body. */
    struct http_gzip *gzip; /* Owned. NULL unless the body is being compressed into `packed`. */
    struct buffer packed;
    size_t taken;     /* Bytes of the body that have been compressed. */
    uint64_t kept_id; /* The ID under which the body has been kept for agents, or 0. */
};

/* The shared responses of a server. */
struct http_sharing {
    struct hash_table by_key;
    TAILQ_HEAD(, http_shared_response) complete; /* The least recently used one comes first. */
    uint64_t clock;         /* A logical clock, which advances whenever a read begins. */
    uint64_t applied_index; /* The store's applied index when a query last looked. */
    uint64_t changed;       /* The clock when the store was last found to have changed. */
    uint64_t replaced;      /* The clock when the whole state was last replaced. */
    struct http_kept_table kept;
};

/* Frees the responses that no query has used since the previous call. */
void http_sharing_tick(struct http_server *http);
/* Frees all responses. All connections must have been closed. */
void http_sharing_close(struct http_server *http);

/* Returns a response that the authorized request may use, valid until the next call to this module
 * for another request. If it still has a `reader`, the request has joined its waiting queries, and
 * gets http_read_enqueue later. Returns NULL if the request must read. It then does so for others
 * too, if private->shared is set. */
struct http_shared_response *http_shared_find(struct http_request *request);
/* Compresses one more chunk of the body. Returns true if further calls are needed. Otherwise
 * body->packed is set, unless there was no compressor or no memory. */
bool http_shared_compress(struct http_server *http, struct http_shared_response *shared);

/* The remaining functions also accept a request that shares nothing. */

/* Returns true if the request may go on collecting `body` in memory, because others wait for it and
 * it is within the limits. Otherwise ends the sharing, and the others read for themselves. */
bool http_shared_grow(struct http_request *request, const struct buffer *body);
/* Offers the result of the request's read to others, and takes a reference to `body`, which may be
 * NULL. An error, or a response that exceeds the limit on memory, is not shared. Returns
 * the shared response, which is valid as one from http_shared_find, or NULL. */
struct http_shared_response *http_shared_publish(struct http_request *request,
                                                 const struct http_read_result *result,
                                                 struct http_body *body);
/* Ends the request's wait for another, or its read for others. One of those then reads instead. */
void http_shared_leave(struct http_request *request);

#endif
