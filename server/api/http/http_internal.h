#ifndef SERVER_API_HTTP_HTTP_INTERNAL_H
#define SERVER_API_HTTP_HTTP_INTERNAL_H

/* The state that the files of the HTTP server share: a request, a connection and the server. Their
 * functions are in http_conn.h, http_admission.h, http_dispatch.h, http_read.h and http_relay.h,
 * in the order in which a request meets them.
 *
 * A connection handles one request at a time. It parses the next request only after it has
 * responded to the previous one, which keeps pipelined responses in order. The "head" of a message
 * is its first line and its headers. */

#include "server/api/http/http.h"
#include "server/api/http/http_bounds.h"
#include "server/api/http/http_class.h"
#include "server/api/http/http_gzip.h"
#include "server/api/http/http_queue.h"
#include "server/api/http/http_sequence.h"
#include "server/api/http/http_shared_response.h"
#include "server/gossip/core/keyring.h"
#include "server/net/budget.h"
#include "server/net/handshake.h"
#include "server/net/http/h2.h"
#include "server/net/http/http_parser.h"
#include "server/net/mux_conn.h"
#include "server/net/stream.h"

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
    /* The request waits for a call that cannot be cancelled (http_request_pin). */
    HTTP_PHASE_PINNED,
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
    bool is_kept;                /* One of the references belongs to a struct http_kept. */
};

struct http_conn;
struct http_file;
struct http_spool;
struct http_chunks;

struct http_request_private {
    enum http_phase phase : 8;
    unsigned pins : 24;  /* Number of unpaired http_request_pin calls. */
    uint32_t room_bytes; /* The memory that the response needed when it was last built. */
    const struct http_route *route; /* Set once the request has been routed. */
    /* The path belongs to a known endpoint. As in Consul, only responses to such paths get the Vary
     * header. */
    bool known : 1;
    bool counted : 1;           /* The request was charged to the rate limits (http_quota.c). */
    bool has_tenant_header : 1; /* As in struct http_head. */
    bool gzip : 1;              /* The client accepts gzip. */
    bool translates : 1;        /* The result of http_translates. */
    /* The request is dispatched without its body, to find out whether its token grants anything. */
    bool authenticating : 1;
    bool token_confirmed : 1; /* The token's permissions are known to be current. */
    bool token_failed : 1;    /* The token's permissions could not be read (http_check_token). */
    bool token_too_large : 1; /* The cause of that is STORE_ERULES. */
    bool of_call : 1;   /* Another datacenter has forwarded it for a Consul agent's RPC call. */
    bool bad_query : 1; /* The query has a malformed escape or too many parameters. */
    uint16_t status;    /* The status of the response, or 0 if none has begun. */
    uint32_t wait_ms;   /* The value of ?wait. */
    union {             /* Both are owned, and may be NULL. */
        /* With http_conn.agent: the name of the client's agent, if that is in another datacenter.
         */
        char *remote_node;
        struct http_numbered *numbered; /* Without it: the number of a write. */
    };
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
    union {
        /* The callback that was passed to http_write_start. It responds once the write has
         * succeeded. */
        void (*write_done)(struct http_request *request, const struct command_result *result);
        uint64_t base_id; /* In a read, valid if `takes_delta` is true. */
    };
    /* The description of the read that was passed to http_read_start. */
    struct http_read_spec spec;
    union { /* What the request is waiting for. `phase` determines which member is in use. */
        /* Watches on the store, in HTTP_PHASE_PARKED, HTTP_PHASE_QUEUED and HTTP_PHASE_STREAM. */
        struct http_watch watches[HTTP_WATCHES_MAX];
        struct consensus_read read;    /* The pending consensus_read call, in HTTP_PHASE_READ. */
        TAILQ_ENTRY(http_conn) queued; /* In HTTP_QUOTA_QUEUED, before the first request. */
        void (*step)(struct http_request *request); /* See http_request_step. */
    } wait;
    enum consensus_consistency consistency;
    bool parsed;    /* http_parse_common has succeeded. */
    bool timed_out; /* The wait time has expired, so the current result must be sent. */
    bool changed;   /* A watched key has changed since the query was ready, or its stream began. */
    bool woken : 1; /* A change has woken this blocking query at least once. */
    bool unconfirmed : 1;      /* The query may park, but not respond; see read_parks_first. */
    unsigned shared_waits : 2; /* How often the query has waited for an equal one's read. */
    bool is_local_listing : 1; /* The request was passed to http_list_local. */
    bool waits_for_room : 1;   /* The connection is in http_server.room_waiters. */
    bool is_cached : 1;   /* The read has ?cached, on an endpoint for which Consul has a cache. */
    bool takes_delta : 1; /* The request's agent keeps bodies, and has the one with `base_id`. */
    uint64_t ready;       /* http_sharing.clock when the query last became ready to read. */
    /* The response that this query is reading for others, or is waiting for. May be NULL. */
    struct http_shared_response *shared;
    /* The state of a response that is sent in chunks (http_chunks.c), or NULL. Owned by the
     * request. */
    struct http_chunks *chunks;
    /* The state of a request that is forwarded to a server (http_relay.c), or NULL.
     * Owned by the request. */
    struct http_relay *relay;
    uint64_t min_index;
    uint64_t starved_ms; /* When it began to wait for memory or a store snapshot (uv_now), or 0. */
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
enum http_quota {
    HTTP_QUOTA_NONE,
    HTTP_QUOTA_QUEUED, /* The connection waits for a slot in the general quota. */
    HTTP_QUOTA_GENERAL,
    HTTP_QUOTA_WATCH,   /* The connection has carried a blocking query, or is an HTTP/2 stream. */
    HTTP_QUOTA_PATRONI, /* Patroni's connection has found no slot in the other quotas. */
    HTTP_QUOTAS,
};

/* The resources that all connections from one client address use together. */
struct http_client {
    struct hash_link link;
    unsigned count;                /* Number of connections. */
    unsigned quotas[HTTP_QUOTAS];  /* Number of connections in each quota except HTTP_QUOTA_NONE. */
    struct http_conn_list waiting; /* The connections in HTTP_QUOTA_QUEUED, oldest first. */
    /* Number of store snapshots (read transactions) that this client's listings hold open. */
    unsigned stream_snapshots;
    unsigned relays;       /* Number of relayed responses for which memory is reserved. */
    unsigned room_waiters; /* Number of requests that wait for memory. */
    struct budget *budget; /* A reference, or NULL for an agent on the server port. */
    /* The client's IP address. An IPv4 address occupies the first four bytes. */
    unsigned char address[16];
    bool local; /* The client uses a loopback address or a Unix socket. */
};

/* Token buckets that enforce the request rates in struct http_limits. */
struct http_buckets {
    struct rate_bucket requests, reads, writes;
};

/* A connection's part of the pool BUDGET_CONNS. */
struct http_anonymous {
    TAILQ_ENTRY(http_anonymous) entry;
    size_t bytes; /* 0 if the connection does not count. */
    bool is_h2;   /* It is part of a struct http_h2, and not of a struct http_conn. */
};

/* What http_room.c knows about a client's unread responses. */
struct http_unread {
    size_t bytes;      /* Their memory. */
    uint64_t mark;     /* A number that changes when the client reads. */
    uint64_t since_ms; /* When `mark` was first seen (uv_now), or 0. */
};

/* An HTTP/2 connection. It has one place in its client's general quota. */
struct http_h2 {
    LIST_ENTRY(http_h2) entry;
    struct http_server *http;
    struct http_client *client;
    struct h2_session *session;
    struct http_anonymous anonymous;
    struct http_unread unread;
    bool verifies; /* The TLS handshake required a client certificate. */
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
    struct http_anonymous anonymous;
    struct http_h2 *h2; /* The connection that carries this stream, while it does, or NULL. */
    /* The work that http_defer has put into the peer's queue, or NULL. */
    void (*resume)(struct http_conn *conn);
    /* In that queue, in http_shared_response.waiting or in http_server.room_waiters. */
    TAILQ_ENTRY(http_conn) deferred;
    size_t unread_bytes; /* Bytes at the end of `in` whose processing has been deferred. */
    bool unread_eof;     /* The end of the input follows those bytes. */
    uint8_t work;        /* The enum http_work of `resume`. */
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
    uint8_t quota;          /* An enum http_quota. */
    bool has_token : 1;     /* The last request had a token, which need not be valid. */
    bool writes_locks : 1;  /* A request has written a key or renewed a session, as Patroni does. */
    bool on_loopback : 1;   /* The client is on the loopback of an agent of this datacenter. */
    bool stream_closed : 1; /* The stream's on_close has been called. */

    /* The following fields describe the current request. */
    struct request_facts facts;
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
    struct http_unread unread;  /* Valid in HTTP_CONN_WRITE. */
    struct handshake handshake; /* Used only for HTTPS. */

    /* Must be the last field. For a yamux channel, only its first STREAM_CHANNEL_BYTES are
     * allocated. */
    struct stream stream;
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
    struct hash_table clients;
    struct http_client nobody; /* Stands for all clients whose address is unknown. */
    size_t watch_count;        /* Number of connections in HTTP_QUOTA_WATCH, from all clients. */
    LIST_HEAD(, http_h2) h2s;  /* The HTTP/2 connections. */
    struct h2_scheduler h2_scheduler;
    TAILQ_HEAD(, http_anonymous) anonymous; /* The oldest connection comes first. */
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
    struct http_buckets buckets[2]; /* By class_limits.own_quotas. */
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
     * long listings have work to do (http_queue.c). */
    uv_idle_t idle;
    /* For each class of work, the peers that have deferred some, in order of service. */
    TAILQ_HEAD(, http_queues) queues[HTTP_WORK_CLASSES];
    struct http_queues common_queues; /* Used if the peer is unknown. */
    size_t queued_count;              /* Number of connections in all queues. */
    struct http_conn *resuming;       /* The connection whose deferred work is running, or NULL. */
    struct http_sharing sharing;
    struct http_sequencer sequencer;
    struct http_chunks_list streams;        /* Listings that are being read or sent. */
    struct http_chunks_list streams_queued; /* Listings that wait for a store snapshot. */
    size_t stream_snapshots, call_snapshots;
    uv_timer_t stream_timer; /* Checks for stalled clients, and frees unused shared responses. */
    struct http_follow_list follows;
    struct http_conn_list room_waiters; /* The requests that wait for memory, oldest first. */
    uv_timer_t room_timer;
    uint64_t evict_due_ms;       /* When http_room_evict next looks at the connections. */
    uv_timer_t rest_timer;       /* Active while listings rest; see http_rest_after. */
    size_t relay_reserved_bytes; /* See http_relay_reserve. */

    /* The cache of ACL tokens and their permissions, which http_token.c manages. */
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

#endif
