#ifndef SERVER_HTTP_HTTP_H
#define SERVER_HTTP_HTTP_H

/* The HTTP server: connections, requests, routing, answers, and what endpoints have in common:
 * parameters, consistency, blocking queries, writes through the log. The endpoints themselves are
 * in server/v1/. Everything runs on the loop.
 *
 * A handler is called when the body of a request is complete. It answers at once or later, exactly
 * once, with one of http_reply_*, and does not touch the request after that.
 *
 * When the client goes away before the answer, the request is cancelled: on_cancel is called if
 * set, and the request is freed when every outstanding call (http_read_start, http_write_start,
 * http_request_hold) has come back. A handler that waits for something of its own either sets
 * on_cancel, and forgets the request there, or answers nevertheless: then the answer is dropped. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "kv/watch.h"
#include "server/base/cidr.h"
#include "server/base/json.h"
#include "server/base/metrics.h"
#include "server/base/rate.h"
#include "server/replica/replica.h"
#include "server/state/acl.h"

struct http_server;
struct http_conn;
struct http_request;
struct port;
struct stream;
struct upstream;

enum http_method {
    HTTP_METHOD_GET = 1 << 0,
    HTTP_METHOD_PUT = 1 << 1,
    HTTP_METHOD_POST = 1 << 2,
    HTTP_METHOD_DELETE = 1 << 3,
    HTTP_METHOD_HEAD = 1 << 4,
    HTTP_METHOD_OPTIONS = 1 << 5,
    HTTP_METHOD_OTHER = 1 << 6,
};

enum {
    HTTP_TARGET_BYTES_MAX = 64 * 1024,
    HTTP_HEADERS_BYTES_MAX = 64 * 1024,
    HTTP_HEADERS_COUNT_MAX = 256,
    HTTP_PARAMS_MAX = 64,
    HTTP_WATCHES_MAX = 3,                      /* topics that one blocking query waits for */
    HTTP_PIECE_BYTES = 256 * 1024,             /* of a listing, encoded in one go */
    HTTP_ANSWER_BYTES_MAX = 256 * 1024 * 1024, /* largest answer: a listing above it is a 500 */
};

typedef void (*http_handler)(struct http_request *request);

/* Who asks caller_may for an endpoint. */
enum http_judge {
    /* The server, before the handler runs: read of the route's resource for GET, else write. The
       name is request->rest; for RESOURCE_AGENT this agent's. */
    HTTP_JUDGE_ROUTE,
    /* The handler, for each name that it comes across; http_write_start does so for commands. The
       server refuses tokens that nobody knows. */
    HTTP_JUDGE_NAMES,
    /* The handler, which sees unknown tokens, too. */
    HTTP_JUDGE_ALL,
};

/* One endpoint. `path` without wildcard matches exactly; ending in '/' it matches everything below,
 * and the rest (decoded) is request->rest. Longest match wins. */
struct http_route {
    const char *path;  /* NULL: ends a table */
    unsigned methods;  /* allowed ones; others are a 405 with Allow in Consul's order: see allow */
    const char *allow; /* "OPTIONS,GET" */
    enum caller_resource resource; /* what it reads or writes */
    enum http_judge judge;
    http_handler handler;
    /* Whether something has this name. Consul redirects a path with an empty or a dot segment to
     * the path without, and so nobody can ask for what was given such a name in a body
     * ("http://host/"). Here that is served, and only names that nothing has are redirected. NULL:
     * all are. */
    bool (*exists)(const struct http_request *request, enum caller_resource resource,
                   struct slice name);
    /* Runs before the body is read, so that a client whose request will be refused need not send
     * one. False: it has answered. NULL: there is nothing to check. */
    bool (*check)(struct http_request *request);
    /* The largest body. NULL: that of most endpoints, 1 MiB. */
    uint64_t (*body_bytes_max)(const struct http_request *request);
    const char *body_option; /* of Consul's, which sets that maximum; NULL: none does */
    bool deletes_body;       /* DELETE has a body, too */
    bool spooled; /* The body is too large for memory: it goes into a file (http_spool_take). */
    /* Only for client agents, which come by the server port (http_server_serve_agents): others find
     * nothing there. */
    bool agents_only;
    /* On a client agent: handed on to a server as it is, and not looked at here. Nothing but `path`
     * counts. See http_relay_routes. */
    bool relayed;
};

/* For a client agent, the first of http_options.routes: whatever no other table has a longer path
 * for goes to the servers that http_options.upstream knows, and their answers come back unchanged.
 */
extern const struct http_route http_relay_routes[];

/* What a reload of the configuration may change. */
struct http_limits {
    uint32_t client_conns_max; /* connections from one address; 0: any number */
    struct rate requests;      /* all but those that this server answers by itself */
    struct rate reads, writes; /* of these, each kind */
    bool enforced;             /* false: what exceeds reads and writes is logged, and served */
};

/* HTTPS. What follows the port may change at any time, and counts for new connections. */
struct http_tls {
    const char *addresses;
    int port;
    struct tls_context *context; /* NULL: each handshake fails */
    bool verify_incoming;
    uint32_t handshake_ms;
};

/* What the server borrows for as long as it lives; `addresses` and `response_headers` only for the
 * call of http_server_new. */
struct http_options {
    uv_loop_t *loop;
    const char *addresses;      /* IP addresses to listen on, blanks between them */
    int port;                   /* on each of them; 0: any free one; negative: does not listen */
    const struct http_tls *tls; /* NULL: no HTTPS */
    /* Tables of endpoints, NULL at the end. The first endpoint of the first table is found fastest:
     * its path ends in '/', and no other endpoint lies below it. */
    const struct http_route *const *routes;
    void *context;            /* the endpoints': request->context */
    json_t *response_headers; /* an object, names with texts, for each answer; may be NULL */
    const char *const *blocked_prefixes; /* of paths that are refused */
    size_t blocked_count;
    bool unprintable;               /* serves paths with unprintable characters, too */
    const char *home;               /* where "/" leads; NULL: nowhere */
    const char *datacenter;         /* the only one that can be asked for */
    const char *spool_dir;          /* a folder for bodies that are too large for memory */
    const char *node_name;          /* this agent's */
    const struct acl_settings *acl; /* its tokens may change at any time */
    const struct cidr_list
        *writers; /* from where methods other than GET may come; NULL: anywhere */
    struct http_limits limits;
    struct upstream *upstream; /* of a client agent, for http_relay_routes; else NULL */
    struct store *store;       /* which reads are answered from; with the two below it is NULL on a
                                  client agent, whose own endpoints use none of them */
    struct replica *replica;
    struct watch_table *watches;
    struct metrics *metrics; /* NULL: nothing is counted */
};

/* Listens on the addresses. */
int http_server_new(const struct http_options *options, struct http_server **out,
                    struct errmsg *err);
/* Serves the client agents that connect to the server port, too. Each of their requests comes with
 * the address of the agent's own client, and is answered like any other, but for the endpoints that
 * only an agent itself can answer. `port` must live until http_server_drain or _free. */
void http_server_serve_agents(struct http_server *http, struct port *port);
/* Another protocol on the server port, whose calls are requests in other words: so they meet the
 * same rules, rights, limits and time-outs. `state` is one connection's or channel's, zeroed at
 * first. A function that returns false ends it. */
struct http_adapter {
    bool multiplexed; /* by yamux: each channel speaks it */
    size_t state_bytes;
    /* Takes what has come, which is empty at its end, and appends what that says in HTTP. */
    bool (*hear)(void *context, void *state, struct slice bytes, struct buffer *request);
    /* Takes the next bytes of the answer, and appends what is to be sent. */
    bool (*say)(void *context, void *state, struct slice answer, struct buffer *reply);
    /* Frees what a reply has held, which is sent now; `all`: and the rest of the state. */
    void (*forget)(void *context, void *state, bool all);
};
/* For a port_take, after http_server_serve_agents. Dialect and context are borrowed until the loop
 * has ended. */
void http_server_take(struct http_server *http, struct stream *stream,
                      const struct http_adapter *adapter, void *context);
/* Whether the request is the translation of a call from one of Consul's agents. That has filled in
 * its defaults, and wants nil and empty lists back as it gave them. */
bool http_is_call(const struct http_request *request);

/* The node of the agent that the request came by, valid until the answer. NULL: it came to this
 * server's own HTTP port. */
const char *http_agent_node(const struct http_request *request);
/* The limits of all requests from now on. */
void http_server_limit(struct http_server *http, const struct http_limits *limits);
/* Orderly stop, first half: closes the listeners and idle connections, ends blocking queries with
 * what they have; requests in flight go on. `done` is called when the last one is answered, at the
 * latest after `timeout_ms`. */
void http_server_drain(struct http_server *http, uint64_t timeout_ms, void (*done)(void *context),
                       void *context);
void http_server_free(struct http_server *http);
/* Sets the gauges of its connections. */
void http_server_metrics(struct http_server *http);

struct http_param {
    struct slice name; /* decoded */
    struct slice value;
    bool has_value; /* "name=" or "name=value", not bare "name" */
};

struct http_request {
    void *context; /* of struct http_options */
    struct http_conn *conn;
    struct slice path;         /* decoded */
    struct slice rest;         /* decoded, below a prefix route */
    struct http_param *params; /* valid until the answer, like path and rest */
    size_t param_count;
    struct slice body; /* complete; de-chunked */
    uint64_t content_length;
    enum http_method method;
    bool has_content_length;
    bool chunked;
    bool pretty; /* ?pretty */
    struct caller caller;

    /* The handler's: freed with the request by on_free if set. */
    void *state;
    void (*on_free)(struct http_request *request);
    void (*on_cancel)(struct http_request *request);
    /* The handler's ?filter, and how it is freed with the request; NULL: there is none. */
    struct filter *filter;
    void (*filter_free)(struct filter *filter);
    /* The handler's: the id of what it makes, for its answer. */
    struct uuid id;
    /* The handlers': lasts as long as the connection. */
    bool session_ttl_refused;
    /* The handler sets it when it waits for something to happen, maybe for long. Then a client that
     * closes its side is taken to be gone; else it still gets the answer. */
    bool sleeps;
    bool cancelled;

    struct http_request_private *private; /* of server/http */
};

/* The server stops: a handler must not begin to wait. */
bool http_is_draining(const struct http_request *request);

/* First parameter of that name (case-sensitive), NULL if there is none. */
const struct http_param *http_param(const struct http_request *request, const char *name);
bool http_has_param(const struct http_request *request, const char *name);
/* Its value, empty if missing. */
struct slice http_param_value(const struct http_request *request, const char *name);
/* A request header's value (name compared without case), empty if missing. Not after
 * http_read_start has called `run` for the second time: a waiting request keeps no headers and no
 * body. */
struct slice http_header(const struct http_request *request, const char *name);

/* All parameters as Go's Values.Encode writes them: sorted by name. */
void http_params_encode(struct buffer *out, const struct http_request *request);
/* Go's url.QueryEscape. */
void http_query_escape(struct buffer *out, struct slice text);
/* Go's URL.EscapedPath. */
void http_path_escape(struct buffer *out, struct slice path);
/* Go's strconv.ParseUint(text, 10, 64). On failure the error's text in `err`. */
bool http_parse_u64(struct slice text, uint64_t *out, struct errmsg *err);

/* Keeps the request alive, even when cancelled, while something outside (a call of the replica,
 * say) has a pointer to it. http_request_release ends that. False: the request was cancelled, and
 * is freed now. */
void http_request_hold(struct http_request *request);
bool http_request_release(struct http_request *request);
/* Brackets an answer that is given outside the handler, http_request_release included, so that the
 * connection's next request does not start below it. */
void http_conn_enter(struct http_conn *conn);
void http_conn_leave(struct http_conn *conn);

/* --- who asks --- */

/* The token that the client sent, from where Consul looks for it, in its order. Empty: none. Valid
 * as long as http_header is. */
struct slice http_token_sent(const struct http_request *request);
/* The secret that counts: that one, else the default token's. Only with ACLs on. */
struct slice http_token_secret(const struct http_request *request);
/* Answers 403 with caller_refusal's text. */
void http_reply_denied(struct http_request *request);
/* caller_may. False: it has answered. */
bool http_may(struct http_request *request, enum caller_resource resource, struct slice name,
              enum caller_access access);
/* For a request that has waited: brings request->caller up to date, and judges as route->judge
 * says. False: it has answered. http_read_start does so before each run. */
bool http_judge_again(struct http_request *request);

/* --- answers --- */

/* Adds a header to the answer that will be sent. `name` as it goes on the wire ("X-Consul-Index").
 * A value with CR or LF is left out. */
void http_add_header(struct http_request *request, const char *name, const char *value);
/* Answers with any body, which is copied. content_type NULL: none. */
void http_reply(struct http_request *request, int status, const char *content_type,
                struct slice body);
/* 200 application/json. `json` is compact; with ?pretty it is indented here by four spaces and gets
 * its newline. */
void http_reply_json(struct http_request *request, struct slice json);
/* text/plain; charset=utf-8 */
void http_reply_text(struct http_request *request, int status, struct slice text);
void http_reply_error(struct http_request *request, int status, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* An empty body and no Content-Type, as agent writes have it. */
void http_reply_empty(struct http_request *request, int status);

/* Consul's headers on the answer of a read. */
struct http_meta {
    bool index;
    uint64_t index_value;
    bool leader; /* known_leader and last_contact_ms without an index */
    bool known_leader;
    uint64_t last_contact_ms;
    const char *effective; /* NULL: no header */
};
/* Answers with everything; `meta` may be NULL, `body` is taken over if it is large. */
void http_reply_buffer(struct http_request *request, int status, const char *content_type,
                       const struct http_meta *meta, struct buffer *body);
/* 500 with the three headers that Consul puts on errors of some endpoints when `flags`, of
 * http_read_flags, say so. */
void http_reply_failure(struct http_request *request, unsigned flags, const char *text);

/* --- JSON bodies --- */

/* Parses the body (text after the first value is ignored). On failure answers 400 `<prefix>:
 * <reason>` and returns NULL. */
json_t *http_body_json(struct http_request *request, const char *error_prefix);

/* --- reads --- */

/* What a read found. `run` of the http_read_spec fills it, within a read transaction, when the
 * local store is fresh enough; for a blocking query again after each change. */
struct http_read_result {
    struct buffer body;       /* the answer; cleared before each run */
    int status;               /* 200, 404 (no body sent), or an error */
    const char *content_type; /* "application/json" by default */
    uint64_t index;           /* X-Consul-Index; 0 is reported as 1 */
    bool error;               /* body is error text: text/plain */
};

/* A listing that is read piece by piece, since it may be long. It starts zeroed but for `out`;
 * http_piece_deinit frees what it owns. */
struct http_piece {
    struct buffer *out; /* appended to; NULL: only the index is wanted */
    struct buffer last; /* the last key that was read */
    struct buffer name; /* the last name that was listed */
    bool begun;         /* something was read or listed */
    bool done;          /* everything was read */
    bool missing;       /* with done: there is nothing to list, a 404 */
    bool listed;        /* everything was listed, but the index covers more, which is still read */
    bool indexed;       /* later pieces need not look for the index: it is known, or not wanted */
    uint64_t index;     /* of what was read so far */
    void *state;        /* what the handler keeps from piece to piece; on_free frees it */
    void (*on_free)(void *state);
};
void http_piece_deinit(struct http_piece *piece);

enum http_read_flags {
    HTTP_READ_INDEX_HEADERS =
        1 << 0,                   /* X-Consul-Index, -Knownleader, -Lastcontact on 200 and 404 */
    HTTP_READ_EFFECTIVE = 1 << 1, /* X-Consul-Effective-Consistency (catalog, health) */
    HTTP_READ_ERROR_HEADERS = 1 << 2,  /* index 1, Knownleader false, Lastcontact 0 on its 500s */
    HTTP_READ_CACHEABLE = 1 << 4,      /* X-Cache with ?cached */
    HTTP_READ_LEADER_HEADERS = 1 << 3, /* X-Consul-Knownleader and -Lastcontact alone */
    HTTP_READ_BARE_404 = 1 << 5,       /* a 404 has none of them, unless gzip is asked for */
};

struct http_read_spec {
    unsigned flags;
    /* What to wait for with ?index. Several topics may be watched: HTTP_WATCHES_MAX. */
    struct {
        struct slice key; /* borrowed from the request */
        enum store_topic topic;
        bool prefix;
    } watches[HTTP_WATCHES_MAX];
    size_t watch_count;
    /* Instead of `run`, for listings: reads on where the last piece ended, for a bounded time, all
     * from one snapshot. */
    int (*piece)(struct http_request *request, struct store_txn *txn, struct http_piece *piece);
    /* Fills `result`. A store error is answered with a 500, CALLER_EDENIED with a 403. */
    int (*run)(struct http_request *request, struct store_txn *txn,
               struct http_read_result *result);
};

/* Parses the common parameters (index, wait, stale, consistent, cached, max_stale, dc,
 * Cache-Control) with Consul's errors, waits until the store is as fresh as asked, runs, blocks as
 * asked, answers. `spec` is copied. */
void http_read_start(struct http_request *request, const struct http_read_spec *spec);

/* The checks alone, for handlers that must look at their own parameters between: each is false when
 * it has answered (bad parameter, other datacenter). */
/* Consistency, Cache-Control, wait and index, in Consul's order. */
bool http_parse_common(struct http_request *request);
bool http_parse_freshness(struct http_request *request); /* consistency and Cache-Control alone */
bool http_parse_wait(struct http_request *request);      /* wait and index alone */
bool http_check_datacenter(struct http_request *request, unsigned flags);
/* http_parse_common, then http_check_datacenter. */
bool http_check_common(struct http_request *request, unsigned flags);
/* The same for an endpoint whose path ends in a name: without one, a 400 `missing`. */
bool http_check_named(struct http_request *request, unsigned flags, const char *missing);

/* What a handler that waits by itself needs, after http_parse_wait: the index that the client has,
 * 0 if it does not wait, and how long it waits: up to a sixteenth longer than it asked for, so that
 * clients which came together do not all come back together. */
uint64_t http_wait_index(const struct http_request *request);
uint64_t http_wait_ms(struct http_request *request);
/* Whether a read whose result has this index goes on waiting. */
bool http_read_blocks(const struct http_request *request, uint64_t index);
/* What the headers of the read's answer will say. */
struct http_meta http_read_meta(const struct http_request *request,
                                const struct http_read_result *result,
                                const struct replica_freshness *freshness);
/* Adds X-Cache, for a request with ?cached. */
void http_read_cache_header(struct http_request *request);

/* --- writes --- */

/* An empty buffer to encode a command in; valid until the handler returns. */
struct buffer *http_command(struct http_request *request);
/* Who has sent the request, as evidence for the journal. It borrows from the request, and from the
 * server until the next call. */
struct journal_entry http_evidence(const struct http_request *request);
/* command_authorize for the request's caller. False: it has answered. */
bool http_write_authorize(struct http_request *request, struct slice command);
/* Vets and proposes the command; `done` is called on the loop with the result, or not at all: a
 * failure (no leader, refused) has been answered with Consul's 500 by then. NULL `done` answers
 * `true` or `false` from result->ok. */
void http_write_start(struct http_request *request, struct slice command,
                      void (*done)(struct http_request *request,
                                   const struct command_result *result));

/* --- answers without an end --- */

struct http_follow {
    TAILQ_ENTRY(http_follow) entry;
    struct http_request *request;
    bool listed;
    bool chunked; /* else the answer ends with the connection */
};
/* Begins an answer of status 200 that goes on until the client leaves or http_follow_end.
 * `follow`, zeroed, is a part of the request's state; on_cancel and on_free call
 * http_follow_forget. content_type NULL: none. False, here and below: the client is cut off; the
 * request may be gone. */
bool http_follow_begin(struct http_follow *follow, struct http_request *request,
                       const char *content_type);
/* Sends what has happened. A client that has left too much unread is cut off. */
bool http_follow_send(struct http_follow *follow, struct slice bytes);
/* Nothing will be sent to it any more. */
void http_follow_forget(struct http_follow *follow);
/* The orderly end; the request may be gone. */
void http_follow_end(struct http_follow *follow);

/* --- bodies that are files, for snapshots --- */

/* A body that was spooled (struct http_route). The handler takes it, reads the file, in a worker if
 * it likes, and frees it, which makes room for another client's. */
struct http_spool *http_spool_take(struct http_request *request);
int http_spool_fd(const struct http_spool *spool);
/* Closes the file alone, for a worker. */
void http_spool_shut(struct http_spool *spool);
void http_spool_free(struct http_spool *spool); /* NULL is accepted */

/* Whether the handler may make a file for its answer: few are made or sent at once. False: it has
 * been answered. The file is made: http_save_release; http_reply_file counts it by itself. */
bool http_save_admit(struct http_request *request);
void http_save_release(struct http_request *request);
/* 200 with a file of `bytes` bytes, which is taken over. */
void http_reply_file(struct http_request *request, const char *content_type,
                     const struct http_meta *meta, int fd, uint64_t bytes);
/* Closes a file without a name in a worker: giving its space back may take a while. -1 is
 * accepted. */
void http_close_file(uv_loop_t *loop, int fd);

#endif
