#ifndef SERVER_API_HTTP_HTTP_READ_H
#define SERVER_API_HTTP_HTTP_READ_H

/* Reads of the store: blocking queries, long listings, and the time that they get. */

#include "server/api/http/http_internal.h"

/* --- http_read.c --- */
/* Begins or renews http->txn, the transaction that all reads share, and returns it. The caller must
 * call store_read_reset before it responds, calls this again or returns to the event loop. */
struct store_txn *http_read_txn(struct http_server *http);
/* Responds to a read with 500 and the store error, without the headers that the read has added. */
void http_read_fail(struct http_request *request, int error);
void http_read_cancel(struct http_request *request);
/* Ends the wait of a blocking query and responds with the current result, because its wait time has
 * expired or the server is shutting down. If `local` is true, the leader is not consulted again. */
void http_read_end_wait(struct http_request *request, bool local);
/* Ends a read that is waiting, and does nothing to any other request. A blocking query responds
 * with the local result, which was current when the query began. A read that the leader has not
 * confirmed fails with "No cluster leader". */
void http_read_abandon(struct http_request *request);

/* Registers the watches that wake this blocking query when its keys in the store change. Returns
 * false if memory runs out. */
bool http_read_watch(struct http_request *request);
void http_read_unwatch(struct http_request *request);
/* Queues the read of a request in HTTP_PHASE_QUEUED. */
void http_read_enqueue(struct http_request *request);
/* Makes a blocking query read again in its turn, because what it watches has changed. */
void http_read_repeat(struct http_request *request);
/* Makes a blocking query wait ("parks" it) until one of its watches fires or its wait time expires.
 * http_read_watch must have been called. `index` is that of the current result. The wait is short
 * if the client's index may belong to a state that has been replaced. */
void http_read_park_at(struct http_request *request, uint64_t index);
/* These functions start and stop following the restores. They do nothing on a client agent. */
void http_read_open(struct http_server *http);
void http_read_close(struct http_server *http);
/* Responds with a complete result, or lets the read wait for memory. Offers the result to any equal
 * queries. */
void http_read_reply(struct http_request *request, struct http_read_result *result,
                     const struct consensus_freshness *freshness);

/* --- http_chunks.c --- */

/* The stages of a long listing, which is a response with many entries that http_chunks.c reads and
 * sends in chunks. */
enum http_chunks_state {
    /* Waiting to open a store snapshot (read transaction), of which only HTTP_CHUNKS_SNAPSHOTS_MAX
     * may be open. */
    HTTP_CHUNKS_QUEUED,
    HTTP_CHUNKS_COLLECT, /* Encoding into memory, in case the listing turns out to be short. */
    /* The listing is too long to buffer. X-Consul-Index must be sent before the body, so the stream
     * first reads to the end to compute it. */
    HTTP_CHUNKS_INDEX,
    HTTP_CHUNKS_SEND,
};

struct http_chunks {
    TAILQ_ENTRY(http_chunks) entry;
    struct http_request *request;
    struct consensus_freshness freshness;
    enum http_chunks_state state;
    bool waits; /* Waiting for the client to read the previous chunk. */
    /* The client reads too slowly, so the rest of the listing is being copied into `body`, which
     * lets the store snapshot be closed. */
    bool copies;
    bool starves; /* The copy waits for memory until the next tick. */
    bool last;    /* The final chunk has been sent. */
    bool txn_open;
    struct store_txn txn;
    uint64_t sent_bytes; /* Bytes sent since the last stall check. */
    unsigned stalled_ms, starved_ms;
    struct budget_charge charge; /* The memory of `body`, once the listing is long. */
    struct http_chunk chunk;
    /* A second cursor that reads ahead of `chunk` to compute X-Consul-Index. */
    struct http_chunk scout;
    struct buffer body;     /* Encoded output that has not been sent yet. */
    struct http_gzip *gzip; /* Owned. NULL if the response is not compressed. */
    /* If the stream only sends a response that is already complete, a reference to that
     * response's body, which is used instead of `body`. Otherwise NULL. */
    struct http_body *whole;
    size_t taken;         /* Bytes of `body` or `whole` that have been compressed. */
    struct buffer packed; /* Compressed output that has not been sent yet. */
};

/* Responds with a long listing, which the endpoint's http_read_spec.chunk callback reads in
 * chunks. */
void http_chunks_start(struct http_request *request, const struct consensus_freshness *freshness);
void http_chunks_cancel(struct http_request *request);
/* Returns a static message for the error of a read's transaction, which its filter may have caused.
 */
const char *http_read_strerror(const struct http_request *request, int error);
/* Compresses and sends a body that is already complete in chunks.
 * Returns true if this function has taken over the request. Returns false if it did nothing, in
 * which case the caller sends the body as it is. */
bool http_chunks_body(struct http_request *request, int status, const char *content_type,
                      const struct http_meta *meta, struct http_body *body);
/* Called when the previous chunk has been written to the client. */
void http_chunks_sent(struct http_conn *conn);
/* Returns the queued listing that gets the next store snapshot, or NULL if none does now. */
struct http_chunks *http_chunks_next(struct http_server *http);
/* Starts as many queued listings as there are store snapshots for. */
void http_chunks_admit(struct http_server *http);
/* Calls http_chunks_tick for all listings, and fails those that have been queued for too long. */
void http_chunks_tick_all(struct http_server *http);
/* Checks whether the client has stalled. Called every HTTP_CHUNKS_TICK_MS. */
void http_chunks_tick(struct http_chunks *chunks);

/* --- http_follow.c --- */
void http_follow_end_all(struct http_server *http);

#endif
