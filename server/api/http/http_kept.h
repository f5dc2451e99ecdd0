#ifndef SERVER_API_HTTP_HTTP_KEPT_H
#define SERVER_API_HTTP_HTTP_KEPT_H

/* Keeps recent bodies of watched responses, so that a server can send a client agent only the part
 * that has changed (http_delta.h).
 *
 * The server gives each body a random ID, and keeps it under the key of its shared response. The
 * agent keeps the body too, and names it in the same client's next query with ?index or ?cached.
 * The server compares only bodies with equal keys, which cover the query and what its token may
 * read. Whatever an agent names, a delta and its length therefore depend only on what that token
 * may see.
 *
 * Each side may forget any body, except that an agent pins the one that a query has named. A server
 * that lacks it, or that does not know the header, sends the whole response. */

#include <sys/queue.h>

#include "kv/util/hash_table.h"
#include "server/api/http/http.h"
#include "server/net/http/http_delta.h"

/* Maximum memory of the kept bodies. It is a part of the pool BUDGET_SHARED. */
enum { HTTP_KEPT_BYTES_MAX = 16 * 1024 * 1024 };

struct http_server;
struct http_shared_response;

struct http_kept {
    struct hash_link link;
    TAILQ_ENTRY(http_kept) entry;
    uint64_t id;
    size_t bytes;           /* This body's part of http_kept_table.bytes. */
    struct http_body *body; /* A reference, or NULL while an agent is receiving the body. */
    unsigned pins;          /* On an agent, the number of relayed queries that need this entry. */
    unsigned slots;         /* On an agent, the number of http_kept_table.latest that name it. */
    struct buffer key;      /* On a server, the key of the shared response. */
    struct http_delta next; /* On a server, the last delta that had this body as its base. */
};

struct http_kept_table {
    struct hash_table by_hash;
    TAILQ_HEAD(, http_kept) by_use; /* The least recently used one comes first. */
    size_t bytes;
    /* On an agent, the ID of the last body of each token and query, by their hash. A collision only
     * costs a whole response. Owned, and NULL until first used. */
    uint64_t *latest;
};

/* --- http_kept.c --- */
/* Adds an entry without a body, and drops others to make space for one of `size` bytes. Copies
 * `key`. Returns NULL if there is no space. */
struct http_kept *http_kept_add(struct http_server *http, uint32_t hash, struct slice key,
                                uint64_t id, size_t size);
/* Moves `bytes` into the entry's body. Returns false, and frees them, if memory has run out. */
bool http_kept_fill(struct http_kept *kept, struct buffer *bytes);
/* Returns the entry, or NULL. It is valid until the next call that adds or drops one. */
struct http_kept *http_kept_find(struct http_server *http, uint32_t hash, struct slice key,
                                 uint64_t id);
/* Frees an entry that is not pinned. */
void http_kept_drop(struct http_server *http, struct http_kept *kept);
/* Frees all entries. All connections must have been closed. */
void http_kept_close(struct http_server *http);

/* --- http_kept_server.c --- */
/* Reads which body the request's agent has. Call it while the request's head is available. */
void http_kept_parse(struct http_request *request);
/* Responds with the part of the complete response `shared` that the request's agent lacks. Returns
 * false if the caller must send the whole body. It may then have added a header, with which the
 * agent keeps that body. */
bool http_kept_reply(struct http_request *request, struct http_shared_response *shared,
                     const struct http_meta *meta);

/* --- http_kept_agent.c --- */
/* The state of one relayed query. It starts zeroed, and ends with http_kept_query_end. */
struct http_kept_query {
    uint64_t *slot; /* Its element of http_kept_table.latest, or NULL if it takes no part. */
    struct http_kept *base;     /* Pinned, or NULL. */
    struct http_kept *received; /* The pinned entry for `payload`, or NULL. */
    struct http_delta delta;    /* What the response's head has said. Zeroed until then. */
    struct buffer payload;      /* A copy of a whole body that is being passed to the client. */
    bool gzip;                  /* That copy is compressed. */
};

/* Appends the header that names the query's base to the request head `out`, if it needs one. */
void http_kept_query_begin(struct http_request *request, struct http_kept_query *query,
                           struct buffer *out);
/* Reads the head of the server's response into query->delta. Returns true if the response cannot be
 * passed on as it is, but needs http_kept_query_rebuild. */
bool http_kept_query_read_head(struct http_kept_query *query, struct slice head);
/* Starts to copy the whole body that follows `head`, unless that is needless or there is no space.
 */
void http_kept_query_expect(struct http_server *http, struct http_kept_query *query,
                            struct slice head);
/* Notes the next bytes of such a body. */
void http_kept_query_add(struct http_kept_query *query, struct slice bytes);
/* Returns a reference to the body of which the server has sent only `payload`. Returns NULL if that
 * is invalid or memory runs out. */
struct http_body *http_kept_query_rebuild(struct http_server *http, struct http_kept_query *query,
                                          struct slice payload);
/* Keeps a whole body if all of it has arrived, and releases everything else. */
void http_kept_query_end(struct http_server *http, struct http_kept_query *query);

#endif
