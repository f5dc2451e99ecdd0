#ifndef SERVER_NET_HTTP_H2_INTERNAL_H
#define SERVER_NET_HTTP_H2_INTERNAL_H

/* The state that h2.c shares with h2_stream.c. */

#include <nghttp2/nghttp2.h>

#include "server/net/http/h2.h"

enum {
    H2_TICK_MS = 2500, /* Interval between checks of an HTTP/2 connection's timeouts. */
    H2_READ_BYTES = 16 * 1024,
    H2_FIELD_BYTES = 32, /* The overhead that RFC 9113, section 6.5.2, counts for a header field. */
    /* Flow-control window of a whole HTTP/2 connection. Only the streams' windows limit memory. */
    H2_WINDOW_BYTES = 1024 * 1024,
    /* An HTTP/2 peer is disconnected if it leaves this many frames unread, in addition to a few for
     * each open stream. */
    H2_FRAMES_QUEUED_MAX = 8000,
    /* The memory that is charged for an HTTP/2 connection, for a stream and for a queued frame.
     * Most of it belongs to libnghttp2. */
    H2_SESSION_BYTES = 48 * 1024,
    H2_STREAM_BYTES = 1024,
    H2_FRAME_BYTES = 256,
};

struct h2_stream {
    LIST_ENTRY(h2_stream) entry;
    struct h2_session *session;
    void *context;
    int32_t id;
    struct buffer out;
    size_t out_at;          /* Bytes of `out` that have been sent. */
    struct buffer trailers; /* Packed names and values. */
    size_t head_bytes;      /* The size of the response headers while libnghttp2 holds a copy. */
    struct budget_charge charge;
    uint64_t progress_ms; /* When the stream last sent or received data. */
    bool awaited;         /* The request is incomplete and has no response yet. */
    bool ended;           /* This side adds nothing more. */
    bool reset;
    bool released;
};

struct h2_session {
    struct h2_options options;
    nghttp2_session *library;
    uv_loop_t *loop;
    struct stream connection;
    uv_idle_t idle;
    uv_timer_t timer;
    unsigned handles; /* Number of handles that have not finished closing. */
    LIST_HEAD(, h2_stream) streams;
    size_t stream_count;
    struct budget_charge charge;

    /* Input that waits for its turn. Reading is stopped meanwhile. */
    struct buffer unread;
    TAILQ_ENTRY(h2_session) waiting_entry;
    bool waits;
    uint64_t until_ns; /* When the processing of input must pause (uv_hrtime). */
    bool paused;       /* It has paused, and libnghttp2 must be called again. */

    /* The header block that is arriving. HTTP/2 allows only one at a time. */
    struct buffer headers;
    struct budget_charge headers_charge;
    uint32_t header_count;
    bool in_headers; /* The preface is incomplete, or a CONTINUATION frame must follow. */
    uint64_t headers_ms;

    struct stream_write write;
    struct buffer out; /* Borrowed by `write` while `writing` is set. */
    bool writing;
    uint64_t write_ms;
    uint64_t sent_bytes; /* See struct h2_output. */

    uint64_t heard_ms; /* When input last arrived. */
    uint64_t used_ms;  /* When a stream was last open. */
    bool pinged;       /* The peer has been pinged because it is silent. */
    bool closing;
    char reason[128];
};

/* --- h2.c --- */
/* Schedules the pending output. */
void h2_session_wake(struct h2_session *session);
/* Schedules the end of the connection. The first `reason` is copied for on_down. */
void h2_session_fail(struct h2_session *session, const char *reason);
/* Schedules the output of a libnghttp2 call that has returned `rc`. An error that is not fatal
 * means that the stream has already closed, which needs no action. */
void h2_session_submitted(struct h2_session *session, int rc);

/* --- h2_stream.c --- */
/* Reports the HTTP/2 code `error` to the owner of the stream, and frees the stream. */
void h2_stream_free(struct h2_stream *stream, uint32_t error);
/* Sends RST_STREAM with the code `error`, unless the stream has been reset. */
void h2_stream_reset(struct h2_stream *stream, uint32_t error);
/* Creates session->library. Returns 0 or an error of libnghttp2. */
int h2_session_open_library(struct h2_session *session);

#endif
