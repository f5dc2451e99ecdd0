#ifndef SERVER_API_HTTP_HTTP_INTERNAL_H
#define SERVER_API_HTTP_HTTP_INTERNAL_H

/* Declarations shared by the files of the HTTP server.
 *
 * A connection handles one request at a time. It parses the next request only after it has
 * responded to the previous one, which keeps pipelined responses in order. The "head" of a message
 * is its first line and its headers. */

#include "server/api/http/http.h"
#include "server/api/http/http_gzip.h"
#include "server/api/http/http_queue.h"
#include "server/api/http/http_shared_response.h"
#include "server/gossip/core/keyring.h"
#include "server/net/budget.h"
#include "server/net/handshake.h"
#include "server/net/http/h2.h"
#include "server/net/http/http_parser.h"
#include "server/net/mux_conn.h"
#include "server/net/stream.h"

enum {
    HTTP_READ_BYTES = 16 * 1024, /* Size of one socket read and of a pooled read buffer. */
    HTTP_SPARE_BUFFERS_MAX = 64, /* Maximum number of idle read buffers in the pool. */
    /* Maximum request body size for endpoints that set no limit of their own. */
    HTTP_BODY_BYTES_MAX = 1024 * 1024,
    /* A request with a larger body counts against limits.http_max_conns_per_client, even on a
     * connection that is used for blocking queries. */
    HTTP_SMALL_BODY_BYTES = 64 * 1024,
    /* Maximum memory for the values of a parsed JSON body (json_tree_bytes). */
    HTTP_JSON_BYTES_MAX = 16 * 1024 * 1024,
    /* A JSON body that takes more memory than this, including its strings, is parsed only for a
     * caller that passes http_may_send_large. */
    HTTP_JSON_LARGE_BYTES = 1024 * 1024,
    /* A response for a Consul agent is translated in steps of this many bytes. */
    HTTP_CALL_STEP_BYTES = 32 * 1024,
    /* Maximum number of concurrent snapshot uploads. Further requests get a 503. */
    HTTP_ARCHIVES_MAX = 2,
    /* Maximum number of snapshots that are being created or downloaded at the same time. Further
     * requests get a 503. */
    HTTP_SAVES_MAX = 4,
    /* A snapshot upload or download that has been running for less than this time is never aborted
     * for being slow. */
    HTTP_SLOT_GRACE_MS = 30 * 1000,
    /* When the limit on concurrent snapshot transfers is reached and another client wants to start
     * one, a running transfer that is slower than this many bytes per second is aborted to make
     * room. */
    HTTP_SLOT_RATE_BYTES = 64 * 1024,
    /* Maximum amount of pipelined input that is buffered while a request is being handled. */
    HTTP_PIPELINE_BYTES_MAX = 64 * 1024,
    /* Maximum size of an unneeded request body that is read and discarded. A larger one closes the
     * connection. */
    HTTP_DRAIN_BYTES_MAX = 256 * 1024,
    /* Maximum amount of input that is read and discarded after a connection's last response, while
     * waiting for the client to close. */
    HTTP_LINGER_BYTES_MAX = 4 * 1024 * 1024,
    /* The part of a buffer's unused capacity that counts as used. The pages behind it have normally
     * never been touched. */
    HTTP_SLACK_BYTES = 4096,
    /* Maximum size of a response body that is copied into the same buffer as its headers. */
    HTTP_COPY_BYTES_MAX = 16 * 1024,
    /* If the buffer for the path and parameters is no larger than this, it is reused for the next
     * request. */
    HTTP_TEXT_KEEP_BYTES = 512,
    /* Maximum number of listening addresses, for HTTP and HTTPS together. */
    HTTP_LISTENERS_MAX = 16,
    HTTP_TOKENS_MAX = 1024, /* Maximum number of tokens whose permissions are cached. */
    /* Maximum number of ?cached requests whose hashes are remembered, so that a repeated request
     * can be reported as a hit in the X-Cache header. */
    HTTP_CACHED_MAX = 1024,
    /* Time allowed from the first byte of a request to the end of its headers. */
    HTTP_HEADER_TIMEOUT_MS = 10 * 1000,
    /* Time allowed for the client to send each HTTP_RATE_BYTES of a request body. */
    HTTP_BODY_TIMEOUT_MS = 30 * 1000,
    HTTP_IDLE_TIMEOUT_MS = 120 * 1000, /* Time that a connection may stay idle between requests. */
    /* Time allowed for the client to read each HTTP_RATE_BYTES of a response. */
    HTTP_WRITE_TIMEOUT_MS = 30 * 1000,
    /* Time allowed for the client to close after the last response. */
    HTTP_LINGER_TIMEOUT_MS = 2 * 1000,
    /* Transferring this many bytes restarts the body or write timeout. */
    HTTP_RATE_BYTES = 4 * 1024,
    /* Time budget per event loop iteration, in microseconds, for each class of queued reads (enum
     * http_work) but Patroni's, and for encoding long listings. */
    HTTP_ITERATION_US_MAX = 2000,
    /* Time budget per event loop iteration, in microseconds, for parsing and handling new requests,
     * and again for Patroni's queued reads. Further requests wait for a later iteration. */
    HTTP_WORK_US_MAX = 5000,
    /* A blocking query, or one of Patroni's, may read a listing for up to this many microseconds in
     * one go. A listing that takes longer starts again as a stream. */
    HTTP_WHOLE_US_MAX = 10 * 1000,
    /* After a step of at least HTTP_LONG_STEP_MS, listings rest for at most HTTP_REST_MS_MAX. */
    HTTP_LONG_STEP_MS = 15,
    HTTP_REST_MS_MAX = 500,
    /* Maximum size of a listing (a response with many entries, such as a recursive KV read) that is
     * buffered as a whole. A longer one is streamed. */
    HTTP_WHOLE_BYTES_MAX = 1024 * 1024,
    /* Maximum number of store snapshots (read transactions) that listings hold open. Further
     * listings are queued. */
    HTTP_CHUNKS_SNAPSHOTS_MAX = 32,
    HTTP_CHUNKS_SNAPSHOTS_EXTRA = 8, /* Patroni's listings may exceed that limit by this many. */
    /* Maximum number of those snapshots for the calls of Consul agents. The reply to a call is sent
     * only once it is complete, so each holds the whole listing. */
    HTTP_CHUNKS_CALLS_MAX = 4,
    /* A client that reads a streamed listing at fewer bytes per second than this counts as
     * stalled. */
    HTTP_CHUNKS_RATE_BYTES = 1024 * 1024,
    /* A streamed listing holds a store snapshot (read transaction) open. Once its client has
     * stalled for this long, the rest of the listing is buffered in memory so that the snapshot can
     * be closed. */
    HTTP_CHUNKS_STALL_MS = 5000,
    /* A shorter stall time that replaces HTTP_CHUNKS_STALL_MS while other listings are waiting for
     * a store snapshot to become available. */
    HTTP_CHUNKS_WANTED_MS = 1000,
    /* Interval between checks for clients that read a streamed listing too slowly. */
    HTTP_CHUNKS_TICK_MS = 1000,
    /* Maximum size of a listing that is buffered for one stalled client. Beyond it, the connection
     * is closed. */
    HTTP_CHUNKS_COPY_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum total size of the listings that are buffered for all stalled clients. */
    HTTP_CHUNKS_COPIES_BYTES_MAX = 256 * 1024 * 1024,
};

/* The header with which a client agent marks the requests of its clients. A server does not let
 * such requests reach the endpoints that exist only for agents (http_route.agents_only). */
#define HTTP_RELAYED_HEADER "X-Proconsul-Relayed"

/* The processing stage of a request. */
enum http_phase {
    HTTP_PHASE_BODY,    /* The body is incomplete, so the handler has not been called yet. */
    HTTP_PHASE_HANDLER, /* The handler has to respond. */
    /* The request waits until the Raft layer confirms that the local store is current enough
     * (consensus_read). */
    HTTP_PHASE_READ,
    HTTP_PHASE_PARKED, /* A blocking query waits for a change or for its timeout. */
    /* A read waits for its turn, for the read of an equal query, or for memory (http_room.c). */
    HTTP_PHASE_QUEUED,
    HTTP_PHASE_DEFERRED, /* The request waits for time in a later event loop iteration (http_defer).
                          */
    HTTP_PHASE_STREAM,   /* A long listing is being encoded and sent in chunks. */
    /* The request waits for a call that cannot be cancelled (http_request_hold). */
    HTTP_PHASE_HELD,
    HTTP_PHASE_RESPONDED,
};

struct http_watch {
    struct watch watch;
    struct http_request *request;
};

/* A reference-counted response body. Each connection that sends it holds a reference. */
struct http_body {
    unsigned references;
    struct buffer bytes;
    /* Reference to the gzip-compressed form, or NULL if it has not been created. */
    struct http_body *packed;
    struct budget_charge charge; /* Paid by the first peer that does not read the body at once. */
};

struct http_conn;
struct http_file;
/* The limit for a body that is not kept in memory. The free disk space bounds a spooled body. The
 * value can be multiplied by the overhead of chunks without an overflow. */
#define HTTP_BODY_UNLIMITED (UINT64_MAX / 64)

struct http_spool;
struct http_chunks;

struct http_request_private {
    enum http_phase phase : 8;
    unsigned holds : 24; /* Number of unreleased http_request_hold calls. */
    uint32_t room_bytes; /* The memory that the response needed when it was last built. */
    const struct http_route *route; /* Set once the request has been routed. */
    /* The path belongs to a known endpoint. As in Consul, only responses to such paths get the Vary
     * header. */
    bool known : 1;
    bool counted : 1;          /* The request was charged to the rate limits (http_limit.c). */
    bool has_scope_header : 1; /* As in struct http_head. */
    bool gzip : 1;             /* The client accepts gzip. */
    bool translates : 1;       /* The result of http_translates. */
    /* The request is dispatched without its body, to find out whether its token grants anything. */
    bool authenticating : 1;
    bool token_confirmed : 1; /* The token's permissions are known to be current. */
    bool token_failed : 1;    /* The token's permissions could not be read (http_check_token). */
    bool token_too_large : 1; /* The cause of that is STORE_ERULES. */
    bool of_call : 1;   /* Another datacenter has forwarded it for a Consul agent's RPC call. */
    bool bad_query : 1; /* The query has a malformed escape or too many parameters. */
    uint16_t status;    /* The status of the response, or 0 if none has begun. */
    uint32_t wait_ms;   /* The value of ?wait. */
    /* The name of the client's agent, if that is in another datacenter. Owned; may be NULL. */
    char *remote_node;
    struct buffer headers; /* Complete header lines from http_add_header. */
    /* Size of `headers` before the read first ran. A blocking query runs its read several times,
     * and each run truncates `headers` to this size to drop the headers that the previous run
     * added. */
    uint32_t headers_before;
    uint32_t text_bytes; /* Size of `text`. */
    char *text;          /* Storage for the parameter array and the decoded path and query. */
    uint64_t start_ns;   /* Start time from uv_hrtime, or 0 if the request is not timed. */
    /* Reference to the request's token. NULL if ACLs are disabled or the secret is malformed. */
    struct http_token *token;
    /* The callback that was passed to http_write_start. It responds once the write has
     * succeeded. */
    void (*write_done)(struct http_request *request, const struct command_result *result);
    /* The description of the read that was passed to http_read_start. */
    struct http_read_spec spec;
    union { /* What the request is waiting for. `phase` determines which member is in use. */
        /* Watches on the store, in HTTP_PHASE_PARKED, HTTP_PHASE_QUEUED and HTTP_PHASE_STREAM. */
        struct http_watch watches[HTTP_WATCHES_MAX];
        struct consensus_read read;    /* The pending consensus_read call, in HTTP_PHASE_READ. */
        TAILQ_ENTRY(http_conn) queued; /* In HTTP_SHARE_QUEUED, before the first request. */
        void (*step)(struct http_request *request); /* See http_request_step. */
    } wait;
    enum consensus_consistency consistency;
    bool parsed;    /* http_parse_common has succeeded. */
    bool timed_out; /* The wait time has expired, so the current result must be sent. */
    bool changed;   /* A watched key has changed since the query was ready, or its stream began. */
    bool woken : 1; /* A change has woken this blocking query at least once. */
    bool claims_priority : 1;  /* The request reads keys and has Patroni's User-Agent. */
    unsigned shared_waits : 2; /* How often the query has waited for an equal one's read. */
    bool is_local_listing : 1; /* The request was passed to http_list_local. */
    bool waits_for_room : 1;   /* The connection is in http_server.room_waiters. */
    uint64_t ready;            /* http_sharing.clock when the query last became ready to read. */
    /* The response that this query is reading for others, or is waiting for. May be NULL. */
    struct http_shared_response *shared;
    /* The state of a response that is sent in chunks (http_chunks.c), or NULL. Owned by the
     * request. */
    struct http_chunks *chunks;
    /* The state of a request that is forwarded to a server (http_relay.c), or NULL.
     * Owned by the request. */
    struct http_relay *relay;
    uint64_t min_index;
};

enum http_conn_state {
    HTTP_CONN_HEAD,  /* Reading the head of a request, or idle if none of it has arrived. */
    HTTP_CONN_BODY,  /* Reading the request body. */
    HTTP_CONN_BUSY,  /* The request is being handled. */
    HTTP_CONN_WRITE, /* Waiting to write a response that did not fit in the socket buffer. */
    HTTP_CONN_DRAIN, /* Discarding the rest of a body after an early response. */
    /* The last response was sent and the write side is closed. Input is discarded until the client
     * closes. */
    HTTP_CONN_LINGER,
    HTTP_CONN_CLOSED, /* stream_close has been called. */
};

/* The part of its client's allowance that a connection is counted in (http_quota.c). */
enum http_share {
    HTTP_SHARE_NONE,
    HTTP_SHARE_QUEUED, /* The connection waits for a slot in the general share. */
    HTTP_SHARE_GENERAL,
    HTTP_SHARE_WATCH,   /* The connection has carried a blocking query, or is an HTTP/2 stream. */
    HTTP_SHARE_PATRONI, /* Patroni's connection has found no slot in the other shares. */
    HTTP_SHARES,
};

/* The resources that all connections from one client address use together. */
struct http_client {
    struct http_client *next;
    unsigned count;                /* Number of connections. */
    unsigned shares[HTTP_SHARES];  /* Number of connections in each share except HTTP_SHARE_NONE. */
    struct http_conn_list waiting; /* The connections in HTTP_SHARE_QUEUED, oldest first. */
    /* Number of store snapshots (read transactions) that this client's listings hold open. */
    unsigned stream_snapshots;
    unsigned room_waiters; /* Number of requests that wait for memory. */
    uint64_t stream_copied_bytes;
    void *queue;           /* The client's deferred work (http_queue.c), or NULL. */
    struct budget *budget; /* A reference, or NULL for an agent on the server port. */
    /* The client's IP address. An IPv4 address occupies the first four bytes. */
    unsigned char address[16];
    bool local; /* The client uses a loopback address or a Unix socket. */
};

/* Token buckets that enforce the request rates in struct http_limits. */
struct http_buckets {
    struct rate_bucket requests, reads, writes;
};

#define HTTP_CONN_MAGIC 0x48434f4eU

struct http_conn {
    uint32_t magic;
    enum http_conn_state state;
    struct http_server *http;
    struct http_conn *next, *previous;
    /* The resource accounting for the peer's IP address. NULL if the address is unknown. */
    struct http_client *client;
    /* The agent that forwards requests over this connection or channel. NULL for a connection to
     * the HTTP port. */
    struct http_agent *agent;
    /* If the peer is a Consul agent that makes RPC calls, the state of the protocol adapter that
     * translates them to HTTP. It lasts across requests. NULL if the peer speaks HTTP. */
    void *call;
    struct http_translation *translation; /* A response that is being translated, or NULL. */
    /* The memory of the current request (http_budget.c). */
    struct budget_charge charge;
    /* The connection's part in the total for clients without a credential, or NULL. An HTTP/2
     * stream borrows that of its connection. */
    struct http_anonymous *anonymous;
    /* The work that http_defer has put into the peer's queue, or NULL. */
    void (*resume)(struct http_conn *conn);
    /* In that queue, in http_shared_response.waiting or in http_server.room_waiters. */
    TAILQ_ENTRY(http_conn) deferred;
    size_t unread_bytes;  /* Bytes at the end of `in` whose processing has been deferred. */
    bool unread_eof;      /* The end of the input follows those bytes. */
    uint8_t work;         /* The enum http_work of `resume`. */
    bool in_common_queue; /* `resume` is in http_server.common_queues instead of the peer's. */
    unsigned entered; /* Nesting depth of http_conn_enter. The next request waits until it is 0. */

    /* Input buffers. `in` starts at the first byte of the current request. Bytes that arrive while
     * the request is being handled go to `ahead`, because growing `in` would invalidate the
     * request's slices. */
    struct buffer in;
    struct buffer ahead;
    size_t scanned;    /* Bytes of `in` already searched for the end of the head. */
    size_t head_bytes; /* Size of the head, including the blank line. */
    size_t body_bytes; /* Body bytes received so far. The body follows the head in `in`. */
    size_t raw_bytes;  /* Body bytes received so far, including chunk headers. */
    size_t rate_bytes; /* Body bytes received since the timeout was last restarted. */
    size_t end;        /* Offset in `in` at which the current request ends, once it is complete. */
    /* The temporary file that receives a large request body. If NULL, the body stays in `in`. */
    struct http_spool *spool;
    struct http_file *file; /* Source of the response body, or NULL if the body is in memory. */
    /* When the snapshot upload into `spool` or download from `file` began (uv_now). Used to detect
     * slow transfers. */
    uint64_t slot_ms;
    struct http_parser parser;
    bool complete; /* The whole request has been read. */
    bool eof;      /* The client has closed its write side. */
    bool paused;   /* Reading is paused, for example because `ahead` is full. */
    /* A request that a client agent forwards is preceded by the original client's address. This
     * flag is set once that address has been read. */
    bool addressed;
    bool https;             /* The connection arrived on an HTTPS listener. */
    uint8_t share;          /* An enum http_share. */
    bool has_token : 1;     /* The last request had a token, which need not be valid. */
    bool writes_locks : 1;  /* A request has written a key or renewed a session, as Patroni does. */
    bool on_loopback : 1;   /* The client is on the loopback of an agent of this datacenter. */
    bool stream_closed : 1; /* The stream's on_close has been called. */

    /* The following fields describe the current request. */
    char method[HTTP_METHOD_BYTES_MAX + 1];
    bool http_1_0;
    bool is_h2;    /* This is a stream of an HTTP/2 connection, which uses TLS. */
    bool verifies; /* The TLS handshake requires a client certificate. */
    bool keep_alive;
    bool expects_continue;
    bool close_after; /* Close the connection after the current response. */
    bool no_body;     /* The method is HEAD, so the response has no body. */
    struct slice url; /* The raw request target. Valid during dispatch. */
    struct http_request request;
    struct http_request_private private;

    /* The connection's deadline and its position in the heap http->deadlines. */
    uint64_t deadline_ms;
    /* The connection's sort key in the heap of deadlines. It can be earlier than deadline_ms,
     * because extending a deadline does not update the heap. */
    uint64_t heap_key_ms;
    size_t heap_at;             /* Index in the heap, or SIZE_MAX if the connection is not in it. */
    size_t write_queued;        /* Unsent bytes at the time when the write deadline was set. */
    struct handshake handshake; /* Used only for HTTPS. */

    /* Must be the last field. For a yamux channel, only its first STREAM_CHANNEL_BYTES are
     * allocated. */
    struct stream stream;
};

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
    bool first; /* As in http_chunks_start. */
    bool waits; /* Waiting for the client to read the previous chunk. */
    /* The client reads too slowly, so the rest of the listing is being copied into `body`, which
     * lets the store snapshot be closed. */
    bool copies;
    bool last; /* The final chunk has been sent. */
    bool txn_open;
    struct store_txn txn;
    uint64_t sent_bytes; /* Bytes sent since the last stall check. */
    unsigned stalled_ms;
    uint64_t copied_bytes;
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

struct http_agent;
TAILQ_HEAD(http_chunks_list, http_chunks);
TAILQ_HEAD(http_follow_list, http_follow);

enum { HTTP_ROUTE_SLOTS = 509 };

struct http_server {
    struct http_options options;
    const struct http_route *routes[HTTP_ROUTE_SLOTS]; /* Hash table of options.routes, by path. */
    uv_loop_t *loop;                                   /* Copied from options.loop. */
    struct stream_listener listeners[HTTP_LISTENERS_MAX];
    char *socket_paths[HTTP_LISTENERS_MAX]; /* The files of the Unix sockets among them. */
    size_t listener_count;
    size_t plain_count; /* Number of plain HTTP listeners. The HTTPS listeners follow them. */
    struct http_conn *conns;
    size_t conn_count;
    struct http_client *clients[256];
    struct http_client nobody; /* Stands for all clients whose address is unknown. */
    size_t watch_count;        /* Number of connections in HTTP_SHARE_WATCH, from all clients. */
    LIST_HEAD(, http_h2) h2s;  /* The HTTP/2 connections. */
    struct h2_scheduler h2_scheduler;
    TAILQ_HEAD(, http_anonymous) anonymous; /* The oldest connection comes first. */
    size_t anonymous_bytes;
    struct rate_bucket anonymous_warnings;
    struct buffer spares[HTTP_SPARE_BUFFERS_MAX];
    size_t spare_count;
    struct buffer out;     /* Scratch buffer for a response head and a short body. */
    struct buffer packed;  /* Scratch buffer for a body that is compressed in a single call. */
    struct buffer body;    /* Scratch buffer for the result of a read. */
    struct buffer command; /* Scratch buffer for encoding commands. */
    /* The client address that http_journal_origin last converted to text. It is kept so that the
     * conversion can be skipped for the next request from the same address. */
    unsigned char sender[16];
    char sender_text[INET6_ADDRSTRLEN]; /* The text form of `sender`. */
    struct store_txn txn;               /* Shared by all reads, and reset after each. */
    struct http_gzip_pool gzip;
    /* Identifies, by its uv_now, the last event loop iteration that compressed a response. */
    uint64_t gzip_iteration_ms;
    /* Time spent compressing responses in the iteration that gzip_iteration_ms identifies. */
    uint64_t gzip_iteration_ns;
    /* When this event loop iteration's time for requests ends (uv_hrtime), or 0 before the first
     * request. */
    uint64_t work_until_ns;
    uv_prepare_t work_prepare; /* Resets work_until_ns before the loop polls again. */
    unsigned archives; /* Number of snapshot uploads in progress, up to HTTP_ARCHIVES_MAX. */
    /* Number of snapshot files being created or downloaded, up to HTTP_SAVES_MAX. */
    unsigned saves;
    /* Hashes of recent ?cached requests, which decide between HIT and MISS in the X-Cache
     * header. */
    uint64_t cached[HTTP_CACHED_MAX];
    /* Patroni's requests count separately, so that other clients cannot use up its rate. */
    struct http_buckets buckets, patroni_buckets;
    /* Hash table of the latency metrics, one per endpoint and method (http_timing.c). Owned, and
     * NULL until first used. */
    struct http_timing *timings;
    struct buffer response_headers; /* options.response_headers, formatted as header lines. */
    char date[40];
    int64_t date_s;
    uint64_t random;

    /* A min-heap of the connections that have a deadline, ordered by heap_key_ms, and a timer for
     * the earliest one. */
    uv_timer_t timer;
    struct http_conn **deadlines;
    size_t deadline_count, deadline_capacity;
    uint64_t timer_due_ms;

    /* A libuv idle handle, which runs once per event loop iteration while woken blocking queries or
     * long listings have work to do (http_scheduler.c). */
    uv_idle_t idle;
    /* For each class of work, the peers that have deferred some, in order of service. */
    TAILQ_HEAD(, http_queues) queues[HTTP_WORK_CLASSES];
    struct http_queues common_queues; /* Used if the peer is unknown, or if memory has run out. */
    size_t queued_count;              /* Number of connections in all queues. */
    struct http_conn *resuming;       /* The connection whose deferred work is running, or NULL. */
    struct http_sharing sharing;
    struct http_chunks_list streams;        /* Listings that are being read or sent. */
    struct http_chunks_list streams_queued; /* Listings that wait for a store snapshot. */
    size_t stream_snapshots, call_snapshots;
    uint64_t stream_copied_bytes;
    uv_timer_t stream_timer; /* Checks for stalled clients, and frees unused shared responses. */
    struct http_follow_list follows;
    struct http_conn_list room_waiters; /* The requests that wait for memory, oldest first. */
    uv_timer_t room_timer;
    uv_timer_t rest_timer;       /* Active while listings rest; see http_rest_after. */
    size_t relay_reserved_bytes; /* See relay_reserve. */

    /* The cache of ACL tokens and their permissions, which http_acl.c manages. */
    struct http_token *tokens[HTTP_TOKENS_MAX]; /* Token cache. Each entry holds a reference. */
    /* Watches the tokens, policies and roles in the store, so that the token cache stays
     * current. */
    struct watch tokens_watch;
    bool tokens_watched;
    uint64_t tokens_seed;        /* Hash seed for the token cache. */
    struct caller_denial denial; /* The last denied permission of any request. */

    struct watch_observer observer;
    uint64_t restore_index_max;  /* No restore that this server has applied has a higher index. */
    bool restore_index_outdated; /* A store error has prevented an update of that field. */
    struct rate_bucket failures; /* Limits the rate at which failed requests are logged. */
    struct http_denied denied;   /* See http_server_denied_patroni. */
    uint64_t denied_until_ms;

    /* State for serving the client agents that connect to the server port (http_agents.c). */
    bool serves_agents;
    uv_timer_t agents_timer;
    enum consensus_fitness fitness; /* The server's fitness at the last tick of agents_timer. */

    /* Some agent was last told that this server is unfit, or has no cluster ID. */
    bool unfit_reported;
    /* The server port on which client agents are accepted. NULL if they are not being accepted. */
    struct port *port;
    struct mux_conns mux_conns;
    LIST_HEAD(, http_agent) agents;
    uint64_t review_due_ms; /* When the agents' connections are next checked for authorization. */
    /* Hashes of the gossip keys that were accepted at the last check, and how often a check has
     * found one of them removed. */
    uint64_t key_hashes[KEYRING_KEYS_MAX];
    size_t key_count;
    uint64_t key_removals;
    struct upstream *peers; /* The other servers, once http_server_delegate has been called. */
    bool delegates;         /* This server relays the requests of its own clients to `peers`. */
    size_t remote_bytes; /* Total size of the request bodies that are held for other datacenters. */

    bool draining;
    uint64_t drain_deadline_ms;
    uint64_t drain_idle_ms;  /* The time at which a draining server closes idle connections. */
    uint64_t drain_waits_ms; /* The time at which it fails the remaining blocking queries. */
    uv_timer_t drain_timer;
    void (*drain_done)(void *context);
    void *drain_context;
    bool checks_states; /* Tests set this, so that a change outside http_state.c's tables aborts. */
    bool freed;
    unsigned handles; /* Number of listeners, timers and worker jobs that are still open. */
};

/* --- http_state.c: only these functions change a connection's state or a request's phase --- */
void http_conn_init_state(struct http_conn *conn);
void http_conn_set_state(struct http_conn *conn, enum http_conn_state state);
void http_request_set_phase(struct http_request *request, enum http_phase phase);

/* --- http_conn.c --- */
/* Moves on to the next request after a response has been sent or discarded. */
void http_conn_responded(struct http_conn *conn);
/* Sends `head` and `body`, which may be NULL. If the socket does not accept everything, queues a
 * copy of the head and a reference to the body. Once both are sent, continues with the next chunk
 * of the response or with the next request. */
void http_conn_send(struct http_conn *conn, struct slice head, struct http_body *body);
/* Like http_conn_send, for bytes that need no translation. The connection must be open. */
void http_conn_write(struct http_conn *conn, struct slice head, struct http_body *body);
/* Moves `bytes` into a new body with one reference. If memory runs out, returns NULL and leaves
 * `bytes` unchanged. */
struct http_body *http_body_new(struct buffer *bytes);
struct http_body *http_body_ref(struct http_body *body);
void http_body_unref(struct http_body *body); /* Accepts NULL. */
void http_conn_set_deadline(struct http_conn *conn, uint64_t after_ms);
/* Frees the state of the request and of its handler, once the response has been composed. */
void http_request_finish(struct http_request *request);
/* Frees the request's head and body, which a waiting request does not need. */
void http_conn_shrink(struct http_conn *conn);
/* Processes `bytes` as if they had been read from the socket. Used for fuzzing. */
void http_conn_feed(struct http_conn *conn, struct slice bytes);
/* Creates a connection that has no socket yet, or returns NULL if memory runs out. Without a
 * socket, responses are discarded, which the fuzzers rely on. */
struct http_conn *http_conn_new(struct http_server *http);
/* Creates a connection for a channel from a client agent. Returns NULL if memory runs out. */
struct http_conn *http_conn_new_channel(struct http_server *http);

/* Returns true if the request is in a long wait, such as a blocking query. A half-close by the
 * client then counts as a disconnect. */
bool http_conn_sleeps(const struct http_conn *conn);
/* Returns true if the client has closed its write side and sent no further request. */
bool http_conn_ends(const struct http_conn *conn);
/* Returns whether the request has "Expect: 100-continue" and its body has not been read. The
 * connection must then close after the final response. The client may or may not send the body, so
 * the server cannot tell where the next request starts (RFC 9110 10.1.1). */
bool http_conn_body_is_uncertain(const struct http_conn *conn);
/* Closes the connection immediately and cancels any pending request. */
void http_conn_close(struct http_conn *conn);
/* Closes the connection gracefully after its last response. It closes the write side, and reads and
 * discards any further input for a short time. A full close with unread input would reset the
 * connection, and the client could lose the response. */
void http_conn_linger(struct http_conn *conn);
/* Frees the connection if nothing refers to it any more. */
void http_conn_maybe_free(struct http_conn *conn);
/* Prepares for the next request after a response. Closes the connection if the server is
 * draining. */
void http_conn_next(struct http_conn *conn);
/* Stops reading and clears the deadline until http_conn_resume is called. */
void http_conn_pause(struct http_conn *conn);
void http_conn_resume(struct http_conn *conn);
/* Discards the first `cut` bytes of the input. */
void http_conn_shift(struct http_conn *conn, size_t cut);
/* Stream handlers for stream_accept. Their context is the http_conn. */
extern const struct stream_handlers http_stream_handlers;

/* --- http_budget.c --- */
/* Returns true for an HTTP/1 connection to the HTTP or HTTPS port. */
static inline bool http_conn_is_direct(const struct http_conn *conn)
{
    return conn->agent == NULL && !conn->is_h2;
}
/* Decides whether the request, whose token has been looked up, counts as anonymous (budget.h). */
void http_conn_classify(struct http_conn *conn);
/* Charges `bytes` to the connection's peer through `charge`, which the caller must release. Returns
 * false if that exceeds the budget. */
bool http_charge(const struct http_conn *conn, struct budget_charge *charge, size_t bytes);
/* Returns the memory for which the connection is charged, apart from its response. */
size_t http_conn_cost(const struct http_conn *conn);
/* Charges that memory to the peer, and returns false if it exceeds the budget. */
bool http_conn_fits(struct http_conn *conn);
/* Charges that memory to the peer. If it exceeds the budget, rejects the request, ends the
 * connection and returns false. */
bool http_conn_charge(struct http_conn *conn);
/* Like http_conn_charge, for a request that has reached its handler but has had no effect. If it
 * exceeds the budget, responds and returns false. */
bool http_request_charge(struct http_request *request);
/* Charges a response body to the connection's peer until the body is freed. A shared body is
 * charged only once. Returns false if it exceeds the budget. */
bool http_body_charge(struct http_body *body, const struct http_conn *conn);

/* --- http_room.c --- */
/* Returns true if a read may send a response of `bytes` now. `shared` is its body if other requests
 * send that too, or else NULL. Otherwise the caller drops the response and calls http_room_wait. */
bool http_room_admit(struct http_request *request, const struct http_body *shared, size_t bytes);
/* Returns false if the response that the request has last built would not fit now. */
bool http_room_is_free(const struct http_request *request);
/* Repeats the read once its response fits. The request must have no watches and no stream. */
void http_room_wait(struct http_request *request);
/* Responds with a `body` that equal queries share, or calls http_room_wait. `body` may be NULL. */
void http_room_reply_shared(struct http_request *request, const struct http_read_result *result,
                            const struct http_meta *meta, struct http_body *body);
/* Ends the wait, if there is one, because the request has ended. */
void http_room_leave(struct http_request *request);

/* --- http_anonymous.c --- */
/* The first three functions close the oldest connections that count, possibly `conn` itself, if the
 * total is exceeded. This one counts a new connection to the HTTP or HTTPS port, unless it is
 * exempt. Returns false if memory runs out. */
bool http_anonymous_admit(struct http_conn *conn);
/* Notes how much memory the connection holds now. */
void http_anonymous_update(struct http_conn *conn);
/* Returns the connection's part, or NULL. The HTTP/2 `session` that has taken over the socket then
 * owns it. */
struct http_anonymous *http_anonymous_pass_on(struct http_conn *conn, struct h2_session *session);
/* Stops counting the connection, or that of an HTTP/2 stream, because it has shown a credential. */
void http_anonymous_trust(struct http_conn *conn);
/* Frees a connection's part. Accepts NULL. */
void http_anonymous_free(struct http_server *http, struct http_anonymous *member);

/* --- http_parse.c --- */
/* Parses and handles requests until one has to wait or more input is needed. */
void http_conn_advance(struct http_conn *conn);
/* Responds to malformed input with `status` and `text`, and then closes the connection. */
void http_conn_refuse(struct http_conn *conn, int status, const char *text);

/* --- http_quota.c --- */
/* Counts a new connection against its client's limit, and starts, queues or refuses it. */
void http_quota_admit(struct http_conn *conn);
/* Starts or refuses a connection that has waited in HTTP_SHARE_QUEUED for too long. */
void http_quota_end_wait(struct http_conn *conn);
/* Notes the status of the response to the connection's request, which may protect its slot. */
void http_quota_note_response(struct http_conn *conn, int status);
/* Moves the connection to the share that its new request needs. If that share is full, responds
 * with http_overload_status and returns false. */
bool http_quota_check(struct http_conn *conn);
/* Takes the connection out of its share, which may start a queued connection. */
void http_quota_leave(struct http_conn *conn);
/* Frees a slot in the client's general share that no http_conn holds any more. */
void http_quota_give_back(struct http_server *http, struct http_client *client);

/* --- http_h2.c --- */
/* Serves HTTP/2 on a connection that has just completed its TLS handshake, and closes `conn`. */
void http_h2_take(struct http_conn *conn);
/* Tells all HTTP/2 clients to start no more requests. */
void http_h2_drain(struct http_server *http);
/* Returns true if no HTTP/2 connection has a request in progress or a response left to send. */
bool http_h2_is_quiet(const struct http_server *http);
/* Closes the HTTP/2 connections: `all`, or those accepted without a client certificate. */
void http_h2_close(struct http_server *http, bool all);

/* --- http_server.c --- */
/* Starts reading from a new connection, after a TLS handshake if it is HTTPS. */
void http_conn_start(struct http_conn *conn);
/* Decrements the client's connection count, and frees the client at zero. Accepts NULL. */
void http_client_put(struct http_server *http, struct http_client *client);
/* Removes the connection from the deadline heap. */
void http_deadline_remove(struct http_server *http, struct http_conn *conn);
/* Frees the server if nothing refers to it any more. */
void http_server_maybe_free(struct http_server *http);
/* Returns a buffer's memory to the pool of spare buffers, or frees the memory if the pool cannot
 * use it. */
void http_spare_give(struct http_server *http, struct buffer *buffer);
/* Takes memory from the pool of spare buffers, if there is any, and gives it to an unallocated
 * buffer. */
void http_spare_take(struct http_server *http, struct buffer *buffer);

/* --- http_request.c --- */
/* Decodes the request target into path and parameters. Returns 0, 400 if the path is missing or
 * malformed, or 500 if memory runs out. A malformed query only sets private->bad_query. */
int http_request_parse_target(struct http_request *request, struct slice target);
bool http_path_printable(struct slice path);

/* --- http_acl.c --- */
/* Fills request->caller from the token cache or the local store, without asking another server. */
void http_acl_identify(struct http_request *request);
/* Responds with 500 and returns false if the token's permissions could not be read. Such a token
 * must not pass for an unknown one. Patroni demotes its primary on a denial, but repeats a request
 * that has failed. */
bool http_check_token(struct http_request *request);
/* Runs the access checks that do not need the body. Returns false if it has responded. */
bool http_acl_check(struct http_request *request);
/* Returns true if http_limits.authenticate_first applies to the routed request, and its token is
 * not known to grant anything. */
bool http_acl_must_authenticate(const struct http_request *request);
/* Calls the route's handler if the caller is authorized. It may first have to wait for the leader
 * or, on a client agent, for a server to resolve the token. */
void http_acl_dispatch(struct http_request *request);
/* Releases the request's reference to its token. */
void http_acl_release(struct http_request *request);
/* Returns true if the request has a valid token other than the anonymous one. That may be an
 * agent's default token. Without ACLs, no request has one. */
bool http_has_own_token(const struct http_request *request);
/* Returns true if the response says when ACLs have hidden a part of it. */
bool http_reports_hidden(const struct http_request *request);
void http_acl_close(struct http_server *http);

/* --- http_limit.c --- */
/* Returns true if the path is agent-local, which means that every agent serves it from its own
 * state. */
bool http_is_local(struct slice path);
/* Empties the token cache. */
void http_acl_forget_tokens(struct http_server *http);
/* Like http_is_from_patroni, for the NUL-terminated beginning of a request that is not parsed. */
bool http_head_is_from_patroni(const char *head);
/* Returns the status with which to refuse a request because of overload. That is `usual`, 429 or
 * 503, except for the endpoints of keys and sessions. They get 500, which is the only status that
 * Patroni retries. Any other one demotes a primary at once. */
int http_overload_status(const struct http_request *request, int usual);
/* Applies the rate limits. If the request exceeds one, responds and returns false. */
bool http_limit_check(struct http_request *request);
/* Gives back the rate limit tokens that a denied request has used, so that unauthorized clients
 * cannot exhaust the limits. */
void http_limit_refund(struct http_request *request);

/* --- http_routes.c --- */
const struct http_route *http_route_find(const struct http_server *http, struct slice path);
/* Sets the route tables, which are borrowed (see http_options.routes). If two routes have the same
 * path, the first one wins. */
void http_routes_set(struct http_server *http, const struct http_route *const *tables);
/* Finds the route and runs all checks that do not need the body. Returns false if it has
 * responded, or has held the request back to authenticate it. */
bool http_route_check(struct http_request *request);
/* Makes the last checks of http_route_check, which parse parameters. Returns false if it has
 * responded. */
bool http_route_check_params(struct http_request *request);
/* Continues a request that http_route_check has held back to authenticate it. Call it between
 * http_conn_enter and http_conn_leave. */
void http_conn_authenticated(struct http_conn *conn);
/* Returns true if the endpoint does not exist for this request. `route` may be NULL. */
bool http_route_is_hidden(const struct http_request *request, const struct http_route *route);
/* Returns the maximum body size that the request's endpoint accepts, in bytes. */
uint64_t http_route_body_max(const struct http_request *request);
/* If the endpoint writes request bodies to a file, creates the spool for that file before the body
 * is read. If too many uploads are in progress or memory runs out, responds and returns false. */
bool http_archive_admit(struct http_request *request);
/* Frees the connection's spool, if it has one. */
void http_archive_release(struct http_conn *conn);
void http_reply_too_large(struct http_request *request, uint64_t bytes);

/* --- http_reply.c --- */
/* Returns the value of the Date header, which is formatted at most once per second. */
const char *http_reply_date(struct http_server *http);
/* Returns true if it is worth compressing a response for this request alone. */
bool http_reply_compresses(const struct http_request *request);
/* Like http_reply_buffer, with a body that several responses may share. `body` may be NULL. The
 * caller keeps its reference. */
void http_reply_body(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta, struct http_body *body);
/* Writes the head of a response of unknown length to http->out. The body will be chunked or, for an
 * HTTP/1.0 client, will end when the connection closes. */
void http_reply_open(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta);
void http_reply_redirect(struct http_request *request, struct slice location);
/* Sends an error response for malformed input. The connection closes afterwards. */
void http_reply_refuse(struct http_conn *conn, int status, const char *text);

/* --- http_read.c --- */
/* Begins or renews http->txn, the transaction that all reads share, and returns it. The caller must
 * call store_read_reset before it responds, calls this again or returns to the event loop. */
struct store_txn *http_read_txn(struct http_server *http);
/* Responds to a read with 500 and the store error, without the headers that the read has added. */
void http_read_fail(struct http_request *request, int error);
void http_read_cancel(struct http_request *request);
/* Ends the wait of a blocking query and responds with the current result, because its wait time has
 * expired or the server is shutting down. */
void http_read_expire(struct http_request *request);
/* Ends a read that is waiting, and does nothing to any other request. A blocking query responds
 * with the local result, which was current when the query began. A read that is still waiting for
 * the leader fails with "No cluster leader". */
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
 * http_read_watch must have been called. */
void http_read_park(struct http_request *request);
/* Like http_read_park, for a query whose current result has `index`. The wait is short if the
 * client's index may belong to a state that has been replaced. */
void http_read_park_at(struct http_request *request, uint64_t index);
/* These functions start and stop following the restores. They do nothing on a client agent. */
void http_read_open(struct http_server *http);
void http_read_close(struct http_server *http);
/* Responds with a complete result, or lets the read wait for memory. Offers the result to any equal
 * queries. */
void http_read_reply(struct http_request *request, struct http_read_result *result,
                     const struct consensus_freshness *freshness);

/* --- http_scheduler.c --- */
void http_scheduler_init(struct http_server *http);
void http_scheduler_close(struct http_server *http, uv_close_cb closed);
/* Schedules work for the next event loop iteration: responding to blocking queries that a change
 * has woken, and continuing long listings. */
void http_scheduler_start(struct http_server *http);
/* Reports a step of listings that began at `began_ns` (uv_hrtime). One record cannot be split, so a
 * step can be long. A write needs many iterations, and would wait for such a step in each of them.
 * Listings therefore rest for as long as it took. */
void http_rest_after(struct http_server *http, uint64_t began_ns);
/* Returns true if `work` must wait for the end of a rest. */
bool http_rests(const struct http_server *http, enum http_work work);
/* Starts http->stream_timer, unless it is already running. */
void http_scheduler_start_timer(struct http_server *http);

/* --- http_chunks.c --- */
/* Responds with a long listing, which the endpoint's http_read_spec.chunk callback reads in
 * chunks. If `first` is true, the listing is Patroni's. It gets a snapshot before its client's
 * other queued ones, or an extra one. */
void http_chunks_start(struct http_request *request, const struct consensus_freshness *freshness,
                       bool first);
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
bool http_chunks_can_step(const struct http_chunks *chunks);
/* Returns the queued listing that gets the next store snapshot, or NULL if the queue is empty or no
 * snapshot is available. */
struct http_chunks *http_chunks_next(struct http_server *http);
/* Does a bounded amount of work on the listing. It may free `stream`. */
void http_chunks_step(struct http_chunks *chunks);
/* Checks whether the client has stalled. Called every HTTP_CHUNKS_TICK_MS. */
void http_chunks_tick(struct http_chunks *chunks);

/* --- http_follow.c --- */
void http_follow_end_all(struct http_server *http);

/* --- http_relay.c --- */
/* Returns true, and sets the request's route, if this client agent forwards the request to a
 * server, or this server to another datacenter. */
bool http_relay_takes(struct http_request *request);
/* Gives a request the relay's route if the server has begun to delegate since its head arrived. */
void http_relay_reroute(struct http_request *request);
/* Starts forwarding a request whose body is too large to buffer, before that body is read. Returns
 * false if it has responded with an error. */
bool http_relay_begin(struct http_request *request);
/* Returns true if the body of a request on a relayed route is streamed instead of buffered. */
bool http_relay_streams(const struct http_request *request);
/* Forwards the next part of a body for which http_relay_begin was called. */
void http_relay_add(struct http_conn *conn, const char *data, size_t size);
/* Pauses reading from the client if the server to which the request is forwarded cannot accept more
 * of the body yet. */
void http_relay_step(struct http_conn *conn);
/* Marks the end of the forwarded body. */
void http_relay_end(struct http_conn *conn);
/* Called when the forwarded response bytes have been written to the client. */
void http_relay_sent(struct http_conn *conn);
/* Sends a request again whose response was dropped for lack of memory. Returns false instead if
 * that memory is still lacking. */
bool http_relay_retry(struct http_conn *conn);
/* Makes a forwarded blocking query return its current result. If `overdue` is true, fails it
 * instead. Does nothing to any other request, or once the response has begun. */
void http_relay_hurry(struct http_conn *conn, bool overdue);

/* --- http_remote.c --- */
/* Reads what a forwarding agent has reported about the request. Returns false if it has responded
 * because memory ran out. */
bool http_remote_identify(struct http_request *request);
/* Returns the upstream over which the request can be forwarded to `datacenter`, or NULL. */
struct upstream *http_remote_upstream(const struct http_request *request, struct slice datacenter);
/* Checks the limits on the requests that wait for other datacenters. If one is reached, responds
 * with http_overload_status and returns false. */
bool http_remote_admit(struct http_request *request, const struct upstream *upstream,
                       struct slice datacenter, size_t body_bytes);
/* Appends the head with which the request goes to another datacenter. If a store error leaves it
 * unknown whether the token may travel, responds with 500 and returns false. */
MUST_CHECK bool http_remote_put_head(struct http_request *request, struct buffer *out);

/* --- http_agents.c --- */
/* Removes the original client's address from the start of a channel's input. Returns false if more
 * input is needed or the connection was closed. */
bool http_agent_take_address(struct http_conn *conn);
/* Returns true if the request was translated from the RPC of a Consul agent. */
bool http_is_from_consul(const struct http_request *request);
/* Notes a denial for http_agent_is_denied, if the request is an agent's write to the catalog. */
void http_agent_note_denial(const struct http_request *request);
/* Returns true if ACLs have denied a write of the connection's agent to the catalog within
 * AGENTS_DENIED_MS. The agent may then be waiting for a change of the ACLs (client_catalog.c). */
bool http_agent_is_denied(const struct http_conn *conn);
/* Releases the connection's agent and adapter state before the connection is freed. */
void http_agent_forget(struct http_conn *conn);
/* Stops accepting client agents, and tells the connected ones not to send new requests. */
void http_agents_drain(struct http_server *http);
void http_agents_close(struct http_server *http, uv_close_cb closed);

/* --- http_file.c --- */
/* Prepares to send the first `bytes` bytes of `fd` as the connection's response body. Takes
 * ownership of `fd` on success. Returns NULL if memory runs out. */
struct http_file *http_file_new(struct http_conn *conn, int fd, uint64_t bytes);
/* Called when the previous chunk of the file has been written to the client. */
void http_file_sent(struct http_conn *conn);
/* Returns the number of bytes read from the file so far. */
uint64_t http_file_read_bytes(const struct http_file *file);
/* Closes and frees the file, after any read in progress has finished. Accepts NULL. */
void http_file_free(struct http_file *file);

/* --- http_spool.c --- */
/* Creates a spool, which writes the body of the current request to a temporary file. Returns NULL
 * if memory runs out. */
struct http_spool *http_spool_new(struct http_conn *conn);
/* Buffers part of the body. Call http_spool_step after adding everything from one socket read. */
void http_spool_add(struct http_spool *spool, const char *data, size_t size);
void http_spool_step(struct http_conn *conn);
/* Marks the end of the body. The handler is called once all of it is in the file. */
void http_spool_end(struct http_conn *conn);
/* Returns true while a worker thread is writing to the file. */
bool http_spool_busy(const struct http_spool *spool);

/* --- http_slot.c --- */
/* Makes room for a new snapshot transfer by closing a connection whose transfer is too slow.
 * Considers uploads (http->archives) if `archives` is true, and otherwise downloads (http->saves).
 * Returns true if it closed a connection. */
bool http_slot_reclaim(struct http_server *http, bool archives);

/* --- http_timing.c --- */
/* Starts timing the request, unless timing has already started. */
void http_timing_begin(struct http_request *request);
/* Records the request's duration in the metric for its endpoint. */
void http_timing_end(struct http_request *request);

/* --- http_log.c --- */

/* Appends a request's decoded path without the tokens and session IDs that it may contain. */
void http_log_put_path(struct buffer *out, struct slice path);
/* Logs a request that has ended, if the level debug is on. Call it before http_timing_end. */
void http_log_request(const struct http_request *request);

/* --- protocol adapters (http_agents.c): these functions close the connection on failure --- */

/* Passes the last `count` bytes of `input`, which are RPC data from a Consul agent, to the
 * connection's protocol adapter, and replaces them with their HTTP translation. A `count` of 0
 * signals the end of the input. Returns false on failure. */
bool http_call_hear(struct http_conn *conn, struct buffer *input, size_t count);
/* Translates part of an HTTP response into the agent's RPC protocol, and passes the result to
 * http_conn_write. A large `body` is translated over several event loop iterations. */
void http_call_say(struct http_conn *conn, struct slice head, struct http_body *body);
/* Closes the multiplexed connections of Consul agents at the end of a graceful shutdown. If their
 * channels were reset one by one instead, each channel would cause one failed call on the agent. */
void http_agents_hang_up(struct http_server *http);
/* Returns the memory that the adapter holds for the connection. */
size_t http_call_cost(const struct http_conn *conn);
/* Tells the adapter that the response has been sent. Returns false on failure. */
bool http_call_responded(struct http_conn *conn);

/* --- http_browser.c --- */

/* Rejects DNS rebinding and cross-site writes. Returns false if it has sent a response. */
bool http_browser_check(struct http_request *request);

#endif
