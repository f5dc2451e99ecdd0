#ifndef SERVER_API_HTTP_HTTP_SEQUENCE_H
#define SERVER_API_HTTP_HTTP_SEQUENCE_H

/* Keeps a write from being executed after its client has given up. The agent to which the client is
 * connected, which may be a server, numbers the write and notes how it ends. The state machine does
 * the rest (state/tables/sequence.h). */

#include <sys/queue.h>

#include "server/api/http/http.h"

/* The request header that carries a write's encoded sequence to a server, in quoted base64. */
#define HTTP_SEQUENCE_HEADER "X-Proconsul-Sequence"
/* The response header of a write that was refused because of its sequence. */
#define HTTP_SUPERSEDED_HEADER "X-Proconsul-Superseded"

/* A write of this agent's own client. All members are private. */
struct http_numbered {
    TAILQ_ENTRY(http_numbered) entry; /* In http_sequencer.open, if `is_open`. */
    uint64_t number;
    uint64_t begun_ms; /* uv_now */
    bool is_open;
    bool has_ended; /* The client has closed the connection, or its sending side. */
};

/* The server's part. All members are private. */
struct http_sequencer {
    struct uuid source;
    uint64_t number; /* That of the latest write. */
    uint64_t cut;    /* One more than the highest number of a write that was given up. */
    TAILQ_HEAD(, http_numbered) open; /* The writes whose result is awaited, oldest first. */
    size_t ended_count;               /* How many of them have `has_ended`. */
    struct buffer spared, encoded;    /* Scratch buffers. */
    uint64_t tick_due_ms;             /* When http_server_tick is due, or 0. By uv_hrtime. */
    uint64_t resumed_ms;              /* When the last pause of this process ended, or 0. */
    uint64_t backlog_ms;              /* When input from that pause was last known to be unread. */
};

void http_sequence_init(struct http_server *http);
void http_sequence_deinit(struct http_server *http);

/* Call this before a request is handled or forwarded. Further calls change no number. Returns false
 * if it has responded instead, because the request is a write whose connection was closed during a
 * pause of this process, or because memory has run out. */
bool http_sequence_begin(struct http_request *request);
/* Notes that the client's input has ended. */
void http_sequence_end_input(struct http_request *request);
/* Returns true if a write has waited so long that its client may have closed the connection. New
 * input should then wait until the event loop has read all its sockets, whose order is arbitrary.
 */
bool http_sequence_has_slow_write(const struct http_server *http);
/* Notes that the client gets the HTTP status `status`, or no response if that is 0. Call it before
 * the client can learn of a failure. Only the first call for a request counts. */
void http_sequence_end(struct http_request *request, unsigned status);
/* Calls http_sequence_end for a request that has finished, and frees its number. */
void http_sequence_finish(struct http_request *request);
/* Notes that the servers have refused the write because of its sequence. Call it before
 * http_sequence_end. */
void http_sequence_refused(struct http_request *request);

/* Returns the write's encoded sequence, which is valid until the next call. It is empty for a read,
 * and for a write from an agent that sends none. Sets out->failed, where `out` is the message for
 * which it is needed, if memory runs out. */
struct slice http_sequence_get(const struct http_request *request, struct buffer *out);
/* Appends HTTP_SEQUENCE_HEADER to the head of a forwarded request, if that has a sequence. */
void http_sequence_put_header(const struct http_request *request, struct buffer *out);

#endif
