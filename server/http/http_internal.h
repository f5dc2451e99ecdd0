#ifndef SERVER_HTTP_HTTP_INTERNAL_H
#define SERVER_HTTP_HTTP_INTERNAL_H

/* What the files of the HTTP server share. A connection has one request at a time: it parses the
 * next one only when the last is answered, so that answers to pipelined requests go out in
 * order. */

#include <llhttp.h>

#include "server/http/http.h"
#include "server/http/http_gzip.h"
#include "server/net/mux_conn.h"
#include "server/net/stream.h"

enum {
    HTTP_READ_BYTES = 16 * 1024,       /* one read, and the size of a recycled buffer */
    HTTP_SPARE_BUFFERS_MAX = 64,       /* recycled read buffers */
    HTTP_METHOD_BYTES_MAX = 32,        /* longest method name */
    HTTP_BODY_BYTES_MAX = 1024 * 1024, /* body of an endpoint that sets no maximum of its own */
    HTTP_SNAPSHOT_BYTES_MAX = 256 * 1024 * 1024, /* an archive to restore, compressed */
    HTTP_ARCHIVES_MAX = 2,               /* archives received at one time; others get a 503 */
    HTTP_SAVES_MAX = 4,                  /* archives made or sent at one time; others get a 503 */
    HTTP_SLOT_GRACE_MS = 30 * 1000,      /* for which a transfer keeps its slot, however slow */
    HTTP_SLOT_RATE_BYTES = 64 * 1024,    /* a second: a slower client loses it when another waits */
    HTTP_PIPELINE_BYTES_MAX = 64 * 1024, /* read ahead while a request is answered */
    HTTP_DRAIN_BYTES_MAX = 256 * 1024,   /* unwanted rest of a body that is read, not closed on */
    HTTP_LINGER_BYTES_MAX = 4 * 1024 * 1024, /* input dropped between last answer and close */
    HTTP_COPY_BYTES_MAX = 16 * 1024,         /* a body up to this is copied behind its head */
    HTTP_TEXT_KEEP_BYTES = 512, /* memory for path and parameters that is kept between requests */
    HTTP_LISTENERS_MAX = 16,
    HTTP_TOKENS_MAX = 1024,             /* tokens whose rights are kept at hand */
    HTTP_CACHED_MAX = 1024,             /* hashes of ?cached requests that are remembered */
    HTTP_HEADER_TIMEOUT_MS = 10 * 1000, /* from the first byte of a request to its blank line */
    HTTP_BODY_TIMEOUT_MS = 30 * 1000,   /* without HTTP_RATE_BYTES of an announced body */
    HTTP_IDLE_TIMEOUT_MS = 120 * 1000,  /* between requests */
    HTTP_WRITE_TIMEOUT_MS = 30 * 1000, /* without the client taking HTTP_RATE_BYTES of the answer */
    HTTP_LINGER_TIMEOUT_MS = 2 * 1000, /* for the client to close after the last answer */
    HTTP_RATE_BYTES = 4 * 1024,        /* of a body or an answer renew its time-out */
    HTTP_TURN_US_MAX = 2000,           /* of one turn of the loop for woken requests and streams */
    HTTP_WOKEN_US_MAX = 10 * 1000,     /* to encode an answer that many woken requests share */
    HTTP_WHOLE_BYTES_MAX = 1024 * 1024,       /* a longer listing is sent while it is encoded */
    HTTP_PRETTY_BYTES_MAX = 16 * 1024 * 1024, /* the same with ?pretty, which indents all of it */
    HTTP_STREAMS_MAX = 32, /* snapshots that listings read from at once; others queue */
    HTTP_STREAM_RATE_BYTES = 1024 * 1024, /* a second: a client that takes less stalls */
    HTTP_STREAM_STALL_MS = 5000,          /* a client that stalls longer loses its snapshot */
    HTTP_STREAM_WANTED_MS = 1000,         /* the same while other listings queue for a snapshot */
    HTTP_STREAM_TICK_MS = 1000,           /* between two checks for stalled clients */
    HTTP_STREAM_COPY_BYTES_MAX = 64 * 1024 * 1024, /* copied for one client; beyond, it is closed */
    HTTP_STREAM_COPIES_BYTES_MAX = 256 * 1024 * 1024, /* copied for all clients together */
};

/* Who has to answer the request, and what for it waits. */
enum http_phase {
    HTTP_PHASE_BODY,    /* its body is not complete: the handler has not been called */
    HTTP_PHASE_HANDLER, /* the handler has to answer */
    HTTP_PHASE_READ,    /* waits in replica_read */
    HTTP_PHASE_PARKED,  /* a blocking query waits for a change or its time */
    HTTP_PHASE_WOKEN,   /* a change has woken it, and it waits for its turn */
    HTTP_PHASE_STREAM,  /* a long listing is encoded and sent piece by piece */
    HTTP_PHASE_HELD,    /* waits for a call that cannot be withdrawn (http_request_hold) */
    HTTP_PHASE_ANSWERED,
};

struct http_watch {
    struct watch watch;
    struct http_request *request;
};

/* An answer's body. Each connection that sends it holds a reference. */
struct http_body {
    unsigned references;
    struct buffer bytes;
    struct http_body *packed; /* the same body with gzip, a reference; NULL: not made yet */
};

struct http_conn;
struct http_file;
struct http_spool;
struct http_stream;

struct http_request_private {
    enum http_phase phase;
    unsigned holds;                 /* http_request_hold */
    const struct http_route *route; /* once found */
    bool known;   /* it is for a known endpoint: its answer gets Vary and the configured headers */
    bool counted; /* against the rates: http_limit.c */
    bool bad_query;        /* malformed escape in the query */
    bool gzip;             /* the client accepts gzip, and the answer may have it */
    struct buffer headers; /* http_add_header: whole lines */
    size_t headers_before; /* bytes of them that were added before the read ran */
    char *text;            /* parameters, decoded path and values */
    size_t text_bytes;
    uint64_t start_ns;        /* http_timing.c: by uv_hrtime; 0: not timed */
    struct http_token *token; /* http_acl.c: a reference; NULL: ACLs are off */
    /* http_write.c */
    void (*write_done)(struct http_request *request, const struct command_result *result);
    /* http_read.c */
    struct http_read_spec spec;
    union {                                          /* never both at once */
        struct http_watch watches[HTTP_WATCHES_MAX]; /* parked */
        struct replica_read read;                    /* asking for freshness */
        TAILQ_ENTRY(http_conn) woken;
    } wait;
    enum replica_consistency consistency;
    bool parsed;    /* http_parse_common has run */
    bool timed_out; /* the waiting time is over: answer with what there is */
    bool changed;   /* what it watches changed while its listing was read */
    bool put_off;   /* queued with the woken requests though it did not wait: read_put_off */
    struct http_stream *stream; /* http_stream.c: owned */
    struct http_relay *relay;   /* http_relay.c: owned */
    uint64_t min_index;
    uint64_t wait_ms;
};

enum http_conn_state {
    HTTP_CONN_HEAD,   /* collects a request's head; idle while nothing of it has come */
    HTTP_CONN_BODY,   /* collects its body */
    HTTP_CONN_BUSY,   /* the request is being answered */
    HTTP_CONN_WRITE,  /* the answer did not fit the socket's buffer */
    HTTP_CONN_DRAIN,  /* answered before its body was read; drops the rest of it */
    HTTP_CONN_LINGER, /* last answer sent, write side closed; drops what comes until the client
                         closes */
    HTTP_CONN_CLOSED, /* stream_close was called */
};

/* The connections of one client address, and what they use. */
struct http_client {
    struct http_client *next;
    unsigned count;            /* of connections */
    unsigned stream_snapshots; /* http->stream_snapshots that they hold */
    uint64_t stream_copied_bytes;
    unsigned char address[16]; /* an IPv4 address has the first four bytes */
};

#define HTTP_CONN_MAGIC 0x48434f4eU

struct http_conn {
    uint32_t magic;
    enum http_conn_state state;
    struct http_server *http;
    struct http_conn *next, *previous;
    struct http_client *client; /* NULL: the address is not known */
    struct http_agent *agent;   /* the client agent that it is a channel of, for one request; NULL:
                                   it came to the HTTP port */
    void *call; /* the state of the agent's dialect, for any number of requests; NULL: it speaks
                   HTTP */

    /* Input. `in` starts with the first byte of the current request; bytes that come while it is
     * being answered go to `ahead`, since the request's slices point into `in`. */
    struct buffer in;
    struct buffer ahead;
    size_t scanned;           /* bytes of `in` without the blank line */
    size_t head_bytes;        /* size of the head with its blank line */
    size_t body_bytes;        /* of the body that have come; it follows the head in `in` */
    size_t raw_bytes;         /* of the body as it was sent, with chunk headers */
    size_t rate_bytes;        /* of these since the time-out was renewed */
    size_t end;               /* where the current request ends in `in`, once it is complete */
    struct http_spool *spool; /* where the body goes; NULL: into `in` */
    struct http_file *file;   /* where the answer comes from; NULL: memory */
    uint64_t slot_ms;         /* when the transfer of either began, by uv_now */
    llhttp_t parser;
    bool complete;      /* the whole request has been read */
    bool eof;           /* the client has closed its side */
    bool paused;        /* reading has stopped: `ahead` is full */
    bool addressed;     /* a channel: the address of the agent's client was read */
    bool stream_closed; /* on_close was called */

    /* The current request. */
    char method[HTTP_METHOD_BYTES_MAX + 1];
    bool http_1_0;
    bool keep_alive;
    bool expects_continue;
    bool close_after; /* close when the current answer is out */
    bool no_body;     /* HEAD: the answer's header only */
    unsigned entered; /* calls of http_conn_enter: the next request waits until they return */
    struct slice url; /* raw target, valid during dispatch */
    struct http_request request;
    struct http_request_private private;

    /* Deadline, in http->deadlines. */
    uint64_t deadline_ms;
    uint64_t heap_key_ms; /* order in the heap, <= deadline_ms: see http_server.c */
    size_t heap_at;       /* SIZE_MAX: not in the heap */
    size_t write_queued;  /* bytes unsent when the write deadline was set */

    struct stream stream; /* Last: a channel's is shorter (STREAM_CHANNEL_BYTES). */
};

/* A long listing: http_stream.c. */
enum http_stream_state {
    HTTP_STREAM_QUEUED,  /* waits for a snapshot */
    HTTP_STREAM_COLLECT, /* encodes into memory: the listing may be short */
    HTTP_STREAM_INDEX,   /* the listing is long: reads on for its index */
    HTTP_STREAM_SEND,
};

struct http_stream {
    TAILQ_ENTRY(http_stream) entry;
    struct http_request *request;
    struct replica_freshness freshness;
    enum http_stream_state state;
    bool waits;  /* for the client to take the last piece */
    bool copies; /* the client stalls: the rest is copied into `body` */
    bool last;   /* the last piece was sent */
    bool txn_open;
    struct store_txn txn;
    uint64_t sent_bytes; /* since the last tick */
    unsigned stalled_ms;
    uint64_t copied_bytes;
    struct http_piece piece;
    struct http_piece scout; /* reads ahead of `piece` for the index */
    struct buffer body;      /* what was encoded, but not sent */
    struct http_gzip *gzip;  /* owned; NULL: the answer is not compressed */
    struct http_body *whole; /* instead of `body`, the whole answer, a reference */
    size_t taken;            /* bytes of either that were compressed */
    struct buffer packed;    /* what was compressed, but not sent */
};

struct http_agent;
TAILQ_HEAD(http_conn_list, http_conn);
TAILQ_HEAD(http_stream_list, http_stream);
TAILQ_HEAD(http_follow_list, http_follow);

/* The answer of the request that was woken last, for others that asked for the same. Valid while
 * there are woken requests, and the store has not changed. */
struct http_shared {
    bool kept;
    bool is_long; /* there is no body: the listing is long, and each request gets a stream */
    uint64_t applied_index; /* of the store when it was read */
    int (*run)(struct http_request *request, struct store_txn *txn,
               struct http_read_result *result);
    int (*piece)(struct http_request *request, struct store_txn *txn, struct http_piece *piece);
    struct buffer identity;
    struct buffer headers;
    struct http_body *body;
    struct http_read_result result; /* its body is empty */
};

enum { HTTP_ROUTE_SLOTS = 509 };

struct http_server {
    struct http_options options;
    const struct http_route *routes[HTTP_ROUTE_SLOTS]; /* options.routes, hashed by path */
    uv_loop_t *loop;                                   /* of the options, as all below it */
    struct stream_listener listeners[HTTP_LISTENERS_MAX];
    size_t listener_count;
    size_t plain_count; /* the first ones; the others are for HTTPS */
    struct http_conn *conns;
    size_t conn_count;
    struct http_client *clients[256];
    struct http_client nobody; /* clients of unknown address */
    struct buffer spares[HTTP_SPARE_BUFFERS_MAX];
    size_t spare_count;
    struct buffer out;        /* the head of an answer is composed here, with a short body */
    struct buffer packed;     /* a body in one go is compressed here */
    struct buffer body;       /* reads put their result here */
    struct buffer command;    /* commands are encoded here */
    unsigned char sender[16]; /* the last address that http_evidence has written, */
    char sender_text[INET6_ADDRSTRLEN]; /* and its text */
    struct store_txn txn;               /* of all reads, reset in between */
    bool txn_open;
    struct http_gzip_pool gzip;
    uint64_t gzip_turn_ms;                      /* by uv_now: the turn that compressed last, */
    uint64_t gzip_turn_ns;                      /* and for how long it did */
    uint64_t listing_turn_ms;                   /* by uv_now: the turn that began listings last, */
    uint64_t listing_turn_ns;                   /* and for how long it did */
    unsigned archives;                          /* spools in use: HTTP_ARCHIVES_MAX */
    unsigned saves;                             /* files that are made or sent: HTTP_SAVES_MAX */
    uint64_t cached[HTTP_CACHED_MAX];           /* hashes of ?cached requests */
    struct rate_bucket requests, reads, writes; /* of options.limits */
    struct http_timing *timings;                /* http_timing.c: owned; NULL: none yet */
    struct buffer response_headers;             /* of the options, as lines */
    char date[40];
    int64_t date_s;
    uint64_t random;

    /* The connections with a deadline, a heap ordered by heap_key_ms, and the timer of the
     * first. */
    uv_timer_t timer;
    struct http_conn **deadlines;
    size_t deadline_count, deadline_capacity;
    uint64_t timer_due_ms;

    /* http_turn.c: active while there are woken requests, or streams that can go on. */
    uv_idle_t idle;
    struct http_conn_list woken;
    struct http_shared shared;
    struct http_stream_list streams; /* that read from a snapshot, or have their rest in memory */
    struct http_stream_list streams_queued; /* that wait for a snapshot */
    size_t stream_snapshots;
    uint64_t stream_copied_bytes;
    uv_timer_t stream_timer; /* checks for stalled clients, while there are streams */
    struct http_follow_list follows;

    /* http_acl.c */
    struct http_token *tokens[HTTP_TOKENS_MAX]; /* that were used last; references */
    struct watch tokens_watch;                  /* of tokens, policies and roles in the store */
    bool tokens_watched;
    uint64_t tokens_seed;        /* of their hash */
    struct rate_bucket failures; /* of requests, that are logged */

    /* http_agents.c */
    bool serves_agents;
    uv_timer_t agents_timer;
    unsigned leaderless_s; /* for how long this server has not known a leader */
    struct port *port;     /* NULL: takes no more of them */
    struct mux_conns mux_conns;
    LIST_HEAD(, http_agent) agents;

    bool draining;
    uint64_t drain_deadline_ms;
    uint64_t drain_idle_ms; /* when connections without a request are closed */
    uv_timer_t drain_timer;
    void (*drain_done)(void *context);
    void *drain_context;
    bool freed;
    unsigned handles; /* listeners, timers and workers that are not closed */
};

/* --- http_conn.c --- */
/* The answer was sent, or dropped: goes on with the next request. */
void http_conn_answered(struct http_conn *conn);
/* Sends `head` and `body` (NULL: none). What the socket does not take is kept: a copy of the head,
 * a reference to the body. Then goes on with the next piece of the answer, or the next request. */
void http_conn_send(struct http_conn *conn, struct slice head, struct http_body *body);
/* Takes the bytes over. NULL: no memory, nothing was taken. */
struct http_body *http_body_new(struct buffer *bytes);
struct http_body *http_body_ref(struct http_body *body);
void http_body_unref(struct http_body *body); /* NULL is accepted */
void http_conn_set_deadline(struct http_conn *conn, uint64_t after_ms);
/* The answer is composed: frees what the request and its handler keep. */
void http_request_finish(struct http_request *request);
/* Frees head and body, which a waiting request does not need. */
void http_conn_shrink(struct http_conn *conn);
uint64_t http_random(struct http_server *http);
/* Takes bytes as if they had been read: for fuzzing. */
void http_conn_feed(struct http_conn *conn, struct slice bytes);
/* A connection without a socket; as long as it has none, answers go nowhere: for fuzzing. */
struct http_conn *http_conn_new(struct http_server *http);
/* Ends a connection that never got a socket. */
void http_conn_discard(struct http_conn *conn);
/* One that will be a channel of a client agent. NULL: no memory. */
struct http_conn *http_conn_new_channel(struct http_server *http);
/* Port of the first listener, 0 without one: tests listen on port 0. */
uint16_t http_server_port(const struct http_server *http);

/* Whether the request waits for something to happen. If its client closes its side, it is taken to
 * be gone. */
bool http_conn_sleeps(const struct http_conn *conn);
/* Whether no request follows the current one: the client has closed its side. */
bool http_conn_ends(const struct http_conn *conn);
/* Whether the request has "Expect: 100-continue" and its body has not been read. A final response
 * must then close the connection: the client may or may not send the body, so the start of the
 * next request is unknown (RFC 9110 10.1.1). */
bool http_conn_body_is_uncertain(const struct http_conn *conn);
/* Closes it at once; a request that waits is cancelled. */
void http_conn_close(struct http_conn *conn);
/* Closes it after the queued answer was written, and the input that still comes was dropped. */
void http_conn_linger(struct http_conn *conn);
/* Frees it if nothing refers to it any more. */
void http_conn_maybe_free(struct http_conn *conn);
/* The answer was written: gets ready for the next request, or closes. */
void http_conn_next(struct http_conn *conn);
/* Stops reading, without a deadline, until http_conn_resume. */
void http_conn_pause(struct http_conn *conn);
void http_conn_resume(struct http_conn *conn);
/* Drops the first `cut` bytes of the input. */
void http_conn_shift(struct http_conn *conn, size_t cut);
/* For stream_accept; the host is the connection. */
extern const struct stream_handlers http_stream_handlers;

/* --- http_parse.c --- */
/* Parses and answers requests until one has to wait, or more input is needed. */
void http_conn_advance(struct http_conn *conn);
/* Answers malformed input with a status and a text, and closes the connection after it. */
void http_conn_refuse(struct http_conn *conn, int status, const char *text);

/* --- http_server.c --- */
/* The client has one connection fewer. */
void http_client_put(struct http_server *http, struct http_client *client);
/* The connection has no deadline any more. */
void http_deadline_remove(struct http_server *http, struct http_conn *conn);
/* Frees the server if nothing refers to it any more. */
void http_server_maybe_free(struct http_server *http);
/* Gives a buffer to the stock, and takes one from it. */
void http_spare_give(struct http_server *http, struct buffer *buffer);
void http_spare_take(struct http_server *http, struct buffer *buffer);

/* --- http_request.c --- */
/* What we read from the head ourselves, beside llhttp. */
struct http_head {
    unsigned hosts;
    unsigned headers;
    unsigned content_lengths;
    uint64_t content_length;
    unsigned transfer_encodings;
    bool chunked;
    struct slice expect;
    bool has_expect;
    bool close, keep_alive; /* tokens of Connection */
    bool bare_lf;           /* a line that ends in LF alone */
    bool has_accept_encoding;
    bool gzip; /* asked for in the first such line */
};
/* Checks the lines of a whole head (the first is the request line), stricter than
 * the parser: no bare CR, NUL, folded line or blank before a colon, so that no two parsers can see
 * two different requests in it. Returns 0, or the status to refuse it with and a text. */
int http_head_check(struct slice lines, struct http_head *out, const char **text);
/* The text without blanks and tabs around it. */
struct slice http_trim(struct slice text);
/* Decodes the target into path and parameters. 0, 400 (bad escape in the path, or no path), or 500
 * for lack of memory. A bad escape in the query is remembered in private->bad_query. */
int http_request_parse_target(struct http_request *request, struct slice target);
bool http_path_printable(struct slice path);
/* Go's path.Clean, with a trailing slash kept. Appends to `out`. */
void http_path_clean(struct buffer *out, struct slice path);

/* --- http_acl.c --- */
/* Fills request->caller with what is known here and now. */
void http_acl_identify(struct http_request *request);
/* Refuses what can be refused before a body is read. False: it has answered. */
bool http_acl_check(struct http_request *request);
/* Calls the route's handler if the caller may have that: at once, or when the leader, or a client
 * agent's server, has been asked. */
void http_acl_dispatch(struct http_request *request);
/* The request is over. */
void http_acl_release(struct http_request *request);
void http_acl_close(struct http_server *http);

/* --- http_limit.c --- */
/* Whether an agent answers the path by itself, for itself. */
bool http_is_local(struct slice path);
/* Whether options.limits let the request pass; answers it if not. */
bool http_limit_check(struct http_request *request);
/* The request is refused after all: strangers must not use up the rates. */
void http_limit_refund(struct http_request *request);

/* --- http_routes.c --- */
const struct http_route *http_route_find(const struct http_server *http, struct slice path);
/* Borrows the tables, as http_options.routes. Of two endpoints with one path the first counts. */
void http_routes_set(struct http_server *http, const struct http_route *const *tables);
/* Finds the endpoint, and makes all checks that need no body. False: it has answered. */
bool http_route_check(struct http_request *request);
void http_route_dispatch(struct http_request *request);
/* The largest body that the endpoint accepts. */
uint64_t http_route_body_max(const struct http_request *request);
/* Before the body is read: gets a spool for an endpoint that needs one. False: too many are in use,
 * and it has answered. */
bool http_archive_admit(struct http_request *request);
/* Frees the connection's spool, if it has one. */
void http_archive_release(struct http_conn *conn);
void http_reply_too_large(struct http_request *request, uint64_t bytes);

/* --- http_reply.c --- */
/* As http_reply_buffer, with a body that others may send too; NULL: none. Borrows the caller's
 * reference. */
void http_reply_body(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta, struct http_body *body);
/* Composes the head of an answer whose length is not known into http->out: chunked, or until the
 * connection closes for a client of HTTP/1.0. */
void http_reply_open(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta);
void http_reply_redirect(struct http_request *request, struct slice location);
/* Refuses malformed input; the connection closes after it. */
void http_reply_refuse(struct http_conn *conn, int status, const char *text);

/* --- http_read.c --- */
/* Opens or renews http->txn, which all reads use one after the other. The caller resets it
 * (store_read_reset) before it returns. */
int http_read_txn(struct http_server *http);
void http_read_cancel(struct http_request *request);
/* The waiting time of a parked request is over, or the server stops: answers with what there is. */
void http_read_expire(struct http_request *request);

/* Watches what the request waits for. False: no memory. */
bool http_read_watch(struct http_request *request);
void http_read_unwatch(struct http_request *request);
/* Reads again after a change, in the request's turn. */
void http_read_woken(struct http_request *request);
/* Begins to wait; http_read_watch has been called. */
void http_read_park(struct http_request *request);
/* Answers with a whole result. */
void http_read_reply(struct http_request *request, struct http_read_result *result,
                     const struct replica_freshness *freshness);

/* --- http_turn.c --- */
void http_turn_init(struct http_server *http);
void http_turn_close(struct http_server *http, uv_close_cb closed);
/* There are woken requests, or streams that can go on. */
void http_turn_start(struct http_server *http);
/* There is a stream whose client may stall. */
void http_turn_tick(struct http_server *http);
/* Queues a request that a change has woken. */
void http_wake_add(struct http_request *request);
void http_wake_remove(struct http_request *request);
/* Whether http->shared is the answer to this request, too. */
bool http_shared_find(struct http_request *request);
/* Keeps an answer for other woken requests. `body` may be NULL. */
void http_shared_keep(struct http_request *request, const struct http_read_result *result,
                      struct http_body *body);
/* Keeps only that the answer is a long listing. */
void http_shared_keep_long(struct http_request *request);

/* --- http_stream.c --- */
/* Answers with a listing, read and sent in pieces: spec.piece. */
void http_stream_start(struct http_request *request, const struct replica_freshness *freshness);
void http_stream_cancel(struct http_request *request);
/* Sends a whole answer, compressed piece by piece. True: the stream ends the request. False:
 * nothing was done, and the caller sends the answer as it is. */
bool http_stream_pack(struct http_request *request, int status, const char *content_type,
                      const struct http_meta *meta, struct http_body *body);
/* The client has taken the last piece. */
void http_stream_sent(struct http_conn *conn);
bool http_stream_can_step(const struct http_stream *stream);
/* The queued stream that gets the next snapshot; NULL: none queues, or no snapshot is left. */
struct http_stream *http_stream_next(struct http_server *http);
/* Goes on for a bounded time; may free the stream. */
void http_stream_step(struct http_stream *stream);
/* Called every HTTP_STREAM_TICK_MS: checks whether the client stalls. */
void http_stream_tick(struct http_stream *stream);

/* --- http_follow.c --- */
void http_follow_end_all(struct http_server *http);

/* --- http_relay.c --- */
/* On a client agent: whether a server answers the request. */
bool http_relay_takes(struct http_request *request);
/* Before the body is read: hands on a request whose body is too long to be kept. False: it has been
 * answered. */
bool http_relay_begin(struct http_request *request);
/* A piece of such a body; all that has come now; and its end. */
void http_relay_add(struct http_conn *conn, const char *data, size_t size);
void http_relay_step(struct http_conn *conn);
void http_relay_end(struct http_conn *conn);
/* The client has taken what it was sent. */
void http_relay_sent(struct http_conn *conn);
/* This agent stops: asks for what a waiting client can be told now. */
void http_relay_hurry(struct http_conn *conn);

/* --- http_agents.c --- */
/* Cuts the address of the agent's client off the first bytes. False: more must come, or the
 * connection was closed. */
bool http_agent_take_address(struct http_conn *conn);
/* The connection is about to be freed. */
void http_agent_forget(struct http_conn *conn);
/* Takes no new requests. */
void http_agents_drain(struct http_server *http);
void http_agents_close(struct http_server *http);

/* --- http_file.c --- */
/* Takes `fd` over on success. NULL: no memory. */
struct http_file *http_file_new(struct http_conn *conn, int fd, uint64_t bytes);
/* The client has taken the last piece of the file. */
void http_file_sent(struct http_conn *conn);
/* How many bytes were read. */
uint64_t http_file_read_bytes(const struct http_file *file);
/* Frees it when no worker reads any more. NULL is accepted. */
void http_file_free(struct http_file *file);

/* --- http_spool.c --- */
/* For the body of the connection's request, which is about to come. NULL: no memory. */
struct http_spool *http_spool_new(struct http_conn *conn);
/* A part of the body has come: http_spool_add for each piece of it, then http_spool_step. */
void http_spool_add(struct http_spool *spool, const char *data, size_t size);
void http_spool_step(struct http_conn *conn);
/* The whole body has come: calls the handler when it is in the file. */
void http_spool_end(struct http_conn *conn);
/* Whether a worker writes. */
bool http_spool_busy(const struct http_spool *spool);

/* --- http_slot.c --- */
/* All places among http->archives (else http->saves) are taken, and somebody wants one: closes a
 * connection that moves its archive too slowly, if there is one. True: there is a place now. */
bool http_slot_reclaim(struct http_server *http, bool archives);

/* --- http_timing.c --- */
/* The handler is about to be called; and the request is over. */
void http_timing_begin(struct http_request *request);
void http_timing_end(struct http_request *request);

/* --- where conn->call is set (http_agents.c). After a failure the connection is closed --- */

/* Replaces the last `count` bytes of `input`, or its end, by their translation. */
bool http_call_hear(struct http_conn *conn, struct buffer *input, size_t count);
/* The translation of these bytes of the answer, maybe empty. Returns owned; NULL: a failure. */
struct http_body *http_call_say(struct http_conn *conn, struct slice head,
                                const struct http_body *body);
/* Ends the connections of Consul's agents as a whole: each channel that was reset before would cost
 * them a call. */
void http_agents_hang_up(struct http_server *http);
/* The answer has been sent. */
void http_call_answered(struct http_conn *conn);

#endif
