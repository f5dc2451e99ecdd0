#ifndef SERVER_NET_HTTP_H2_H
#define SERVER_NET_HTTP_H2_H

/* HTTP/2 (RFC 9113) for servers and clients, implemented with libnghttp2. A session owns one
 * connection and carries many streams, each with one request and its response. This layer handles
 * framing, flow control, timeouts and limits. libnghttp2 validates the header fields, so a name or
 * value that reaches a callback contains no CR, LF or NUL.
 *
 * Call all functions on the event loop thread. They only queue output and never run a callback, and
 * every callback may call them. If memory runs out, they reset the stream or end the session, which
 * the callbacks report later. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "server/net/budget.h"
#include "server/net/stream.h"

enum {
    /* Maximum size of an HTTP/2 header block after decompression, counting 32 extra bytes for each
     * field. A larger one ends the connection. */
    H2_HEADERS_BYTES_MAX = 128 * 1024,
    /* A writer should wait for on_sent while an HTTP/2 stream has this much unsent data. */
    H2_QUEUE_BYTES = 64 * 1024,
    /* Time allowed for the HTTP/2 connection preface, and for each header block. */
    H2_HEADERS_MS = 10 * 1000,
    /* An HTTP/2 stream is reset if the peer accepts none of its output, or sends nothing more of an
     * unanswered request, for this long. */
    H2_STALL_MS = 30 * 1000,
    /* A silent HTTP/2 peer is pinged after this long, and then has H2_STALL_MS to respond. */
    H2_SILENT_MS = 60 * 1000,
    /* Time budget per event loop iteration, in microseconds, for the HTTP/2 input of one port. */
    H2_INPUT_US_MAX = 5000,
};

struct h2_session;
struct h2_stream;

/* A header field to send. Names are converted to lower case. */
struct h2_header {
    struct slice name;
    struct slice value;
};

/* The callbacks of a session. Slices are valid only during the call. Every callback except on_down
 * may be NULL. */
struct h2_handlers {
    /* A header block has arrived: a request, a response or trailers. `headers` alternates names and
     * values. `last` means that the peer sends nothing more, and that on_end follows. A server
     * learns of a new stream through this callback; the stream's context is then NULL. */
    void (*on_headers)(struct h2_stream *stream, struct strings headers, bool last);
    /* Part of the body has arrived. The peer stalls after 64 KiB unless h2_consume is called. */
    void (*on_data)(struct h2_stream *stream, struct slice bytes);
    /* The peer has finished its side of the stream. */
    void (*on_end)(struct h2_stream *stream);
    /* All data that h2_send has queued has been passed to the connection. */
    void (*on_sent)(struct h2_stream *stream);
    /* The stream has completed, was reset or has lost its connection. It is freed after the call,
     * and must not be released. `error` is an error code of RFC 9113, section 7, or 0. */
    void (*on_close)(struct h2_stream *stream, uint32_t error);
    /* The peer has acknowledged a ping. */
    void (*on_pong)(struct h2_session *session);
    /* The session has ended, and is freed after the call. This is called exactly once, also after
     * h2_close, and after on_close for the remaining streams. */
    void (*on_down)(struct h2_session *session, const char *reason);
};

/* Shares the time for processing input among the sessions of a port. One byte of a compressed
 * header block can stand for 4 KiB, so the size of a read does not limit its cost. When the time of
 * a loop iteration is used up, sessions stop reading and continue in rotation. */
struct h2_scheduler {
    uv_idle_t idle; /* The owner may use idle.data. */
    TAILQ_HEAD(, h2_session) waiting;
    uint64_t spent_ns; /* In this loop iteration. */
};
/* Initializes the scheduler. The owner closes scheduler->idle with uv_close, and keeps the memory
 * until that handle has closed and all sessions have reported on_down. Cannot fail. */
void h2_scheduler_init(struct h2_scheduler *scheduler, uv_loop_t *loop);

struct h2_options {
    bool client;
    uint32_t streams_max; /* The number of concurrent streams that the peer may open. */
    /* The session ends after this long without a stream. 0 keeps it while the peer answers pings.
     */
    uint32_t idle_ms;
    /* The peer's budget, or NULL. It pays for the session, its streams, their unsent output and the
     * decoded headers. A stream that does not fit is reset. */
    struct budget *budget;
    struct h2_scheduler *scheduler;     /* If NULL, input is always processed at once. */
    const struct h2_handlers *handlers; /* Borrowed until on_down. */
    void *context;
};

/* Starts a session on the connection of `from`, which must meet the conditions of stream_take. For
 * TLS, complete the handshake first (see tls_offer_h2). The caller still closes `from`. Returns
 * NULL if memory runs out or the budget is exhausted. All other failures are reported through
 * on_down. */
struct h2_session *h2_take(struct stream *from, const struct h2_options *options);
/* Returns h2_options.context. */
void *h2_context(const struct h2_session *session);
/* Returns the session's connection, for stream_peer and the like. */
const struct stream *h2_connection(const struct h2_session *session);
/* Returns h2_options.budget, which is valid until on_down has returned. */
struct budget *h2_budget(const struct h2_session *session);
/* Records that the stream's request has a valid credential. The memory of the stream and of its
 * connection then no longer counts as anonymous (budget.h). */
void h2_stream_trust(struct h2_stream *stream);
/* Returns the number of open streams, including released ones that still have output. */
size_t h2_stream_count(const struct h2_session *session);
struct h2_output {
    size_t queued_bytes; /* The sum of h2_queue_bytes over all streams. */
    uint64_t sent_bytes; /* The bytes of bodies that have left those queues so far. */
    const struct budget_charge *charge; /* That of the session itself. Valid until on_down. */
};
/* Returns the state of the session's output. It takes time for each stream. */
struct h2_output h2_output(const struct h2_session *session);
/* Sends a ping. on_pong reports the acknowledgement. */
void h2_ping(struct h2_session *session);
/* Tells the peer to open no more streams. The session ends when the open ones have completed. */
void h2_go_away(struct h2_session *session);
/* Ends the session in the next loop iteration, after one last attempt to send the queued output.
 * Only on_close and on_down are called afterwards. Further calls do nothing. */
void h2_close(struct h2_session *session);

/* Opens a stream on a client session and sends a copy of the headers, which must start with the
 * pseudo-headers. Follow it with h2_send and h2_end. Returns NULL on failure. */
struct h2_stream *h2_request(struct h2_session *session, const struct h2_header *headers,
                             size_t count, void *context);
/* Sends a copy of a server's response headers, which must start with ":status". If `last` is true,
 * the response has no body. Otherwise follow it with h2_send and h2_end. */
void h2_respond(struct h2_stream *stream, const struct h2_header *headers, size_t count, bool last);
/* Sends the interim response 100 (Continue). Call it before h2_respond. */
void h2_continue(struct h2_stream *stream);
/* Queues a copy of part of the body. Resets the stream if that exceeds the peer's budget. */
void h2_send(struct h2_stream *stream, struct slice bytes);
/* Returns the number of bytes that h2_send has queued and that are still unsent. */
size_t h2_queue_bytes(const struct h2_stream *stream);
/* Ends this side of the stream after the queued data, with a copy of the `count` trailers. */
void h2_end(struct h2_stream *stream, const struct h2_header *trailers, size_t count);
/* Lets the peer send `bytes` more, because that much from on_data has been processed. */
void h2_consume(struct h2_stream *stream, size_t bytes);
/* Gives the stream up. It gets no further callback and must not be used again. If this side has
 * ended the stream, the queued output is still sent. Otherwise the stream is reset. */
void h2_release(struct h2_stream *stream);

/* Returns the session that carries the stream. */
struct h2_session *h2_stream_session(const struct h2_stream *stream);
/* Returns the owner's pointer for the stream, or NULL if none has been set. */
void *h2_stream_context(const struct h2_stream *stream);
/* Sets the pointer that h2_stream_context returns. */
void h2_stream_set_context(struct h2_stream *stream, void *context);

/* Returns the value of the first field called `name` (in lower case), or an empty slice. */
struct slice h2_header_find(struct strings headers, const char *name);

#endif
