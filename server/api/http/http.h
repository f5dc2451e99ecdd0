#ifndef SERVER_API_HTTP_HTTP_H
#define SERVER_API_HTTP_HTTP_H

/* The HTTP server: connections, requests, routing and responses, and the logic that endpoints share
 * (parameters, consistency modes, blocking queries and writes through Raft). The endpoints
 * themselves are in server/api/v1/. All code runs on the event loop thread.
 *
 * The server calls a handler once the request body is complete. The handler responds exactly once,
 * immediately or later, with one of the http_reply functions. It must not use the request after
 * that.
 *
 * If the client disconnects before the response, the server cancels the request and calls on_cancel
 * if it is set. The request is freed once every pending operation (http_read_start,
 * http_write_start, http_request_pin) has finished. A handler that waits for an event of its own
 * has two choices. It can set on_cancel and drop its pointer to the request there, or it can
 * respond as usual, in which case the response is discarded. */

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
#include "server/consensus/consensus.h"
#include "server/net/http/http_writer.h"
#include "server/net/unix_socket.h"
#include "server/state/tables/acl.h"

struct budget;
struct http_server;
struct http_conn;
struct http_request;
struct port;
struct router;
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
    /* Maximum length of a request target (path and query). */
    HTTP_TARGET_BYTES_MAX = 64 * 1024,
    /* Maximum size of the header fields. The limit that is enforced applies to the request line and
     * the headers together, and is this value plus HTTP_TARGET_BYTES_MAX. */
    HTTP_HEADERS_BYTES_MAX = 64 * 1024,
    /* Maximum number of header fields in a request. */
    HTTP_HEADERS_COUNT_MAX = 256,
    /* Maximum number of query parameters in a request. */
    HTTP_PARAMS_MAX = 64,
    /* Maximum number of keys or key prefixes in the store that one blocking query can watch. */
    HTTP_WATCHES_MAX = 3,
    /* A listing (a response that may have many entries, such as a recursive KV read) is encoded in
     * steps, so that it does not block the event loop. This is the approximate number of bytes per
     * step. */
    HTTP_CHUNK_BYTES = 256 * 1024,
    /* A larger response ignores ?pretty, because only a buffered one can be indented. */
    HTTP_PRETTY_BYTES_MAX = 16 * 1024 * 1024,
    /* Maximum size of a response that is built as a whole. */
    HTTP_RESPONSE_BYTES_MAX = 256 * 1024 * 1024,
};

typedef void (*http_handler)(struct http_request *request);

/* Selects which code checks the ACL permissions (caller_may) for an endpoint. */
enum http_authz {
    /* The HTTP server checks the permissions before it calls the handler. GET needs read access to
     * the route's resource, and other methods need write access. The resource name is
     * request->rest, or this agent's node name for RESOURCE_AGENT. */
    HTTP_AUTHZ_ROUTE,
    /* The handler checks each name that it accesses; http_write_start does this for commands. The
     * server only rejects unknown tokens. */
    HTTP_AUTHZ_NAMES,
    /* The handler does all checks, and is also called for unknown tokens. */
    HTTP_AUTHZ_ALL,
};

/* An endpoint. A `path` that ends in '/' matches every path with that prefix, and the decoded
 * remainder becomes request->rest. Any other `path` must match exactly. The longest match wins. */
struct http_route {
    const char *path;  /* NULL marks the end of a route table. */
    unsigned methods;  /* Bit mask of the allowed methods. Other methods get a 405. */
    const char *allow; /* Value of the Allow header in Consul's order, for example "OPTIONS,GET". */
    enum caller_resource resource; /* The ACL resource that the endpoint reads or writes. */
    enum http_authz authz;
    http_handler handler;
    /* Returns true if an object with this name exists. The HTTP server calls it for a path that
     * contains "//", "." or ".." segments. Consul always redirects such a path to its cleaned form,
     * so an object with a name like "http://host/" can never be requested by name. Proconsul serves
     * the path if the object exists, and redirects it otherwise. A path with an unprintable
     * character is likewise served or refused. NULL means that nothing exists. `txn` is NULL on a
     * client agent. If it fails, the client gets status 500. */
    bool (*exists)(const struct http_request *request, struct store_txn *txn,
                   enum caller_resource resource, struct slice name);
    /* Optional check that runs before the body is read, so that a client need not send a body for a
     * request that will be rejected. Returns false if it has sent a response. */
    bool (*check)(struct http_request *request);
    /* Returns the maximum body size. If NULL, it is 1 MiB, or only the free space limits it if
     * `spooled` is set. */
    uint64_t (*body_bytes_max)(const struct http_request *request);
    /* The Consul option that sets the maximum body size. The 413 response names this option. May be
     * NULL. */
    const char *body_option;
    bool deletes_body; /* DELETE requests to this endpoint have a body. */
    /* The body may be too large for memory and is written to a file. See http_spool_take. */
    bool spooled;
    /* The endpoint is served only to client agents on the server port (http_server_serve_agents).
     * Requests on the HTTP port get a 404. */
    bool agents_only;
    /* A client agent does not serve this route itself. It forwards the request unchanged to a
     * server, which also does the method and ACL checks. The routes in http_relay_routes set this
     * flag. */
    bool relayed;
    /* The endpoint ignores ?dc. If `agents_only` is set too, other datacenters cannot reach it. Any
     * other request under /v1/ that names a known datacenter is forwarded there unexamined. */
    bool ignores_dc;
    /* A host's site token is admitted too. For RESOURCE_AGENT, it must be this host's token. */
    bool admits_hosts;
    /* http_limits.authenticate_first does not apply. docs/how-to/security.md lists these routes. */
    bool public;
};

/* The route table that a client agent lists first in http_options.routes. Its routes forward
 * requests to a server through http_options.upstream, and return the server's response unchanged. A
 * request is not forwarded if another table has a longer matching path. */
extern const struct http_route http_relay_routes[];

/* The limits that a configuration reload can change. */
struct http_limits {
    uint32_t client_conns_max; /* Connections allowed per client address; 0 means no limit. */
    struct rate requests; /* Rate limit for all requests except agent-local ones (http_is_local). */
    struct rate reads, writes; /* Separate rate limits for reads and for writes. */
    /* Requests that exceed the `reads` or `writes` rate limit are rejected. If false, they are
     * logged but still served. */
    bool enforced;
    /* If not 0, these replace the defaults in http_bounds.h for the clients of the HTTP ports. */
    uint32_t header_ms, body_ms, write_ms, idle_ms;
    uint32_t head_bytes_max; /* Maximum size of the request line and the headers together. */
    /* A request whose token grants nothing is denied before its parameters and body are parsed. */
    bool authenticate_first;
};

/* HTTPS settings. The members after `port` may change at any time, and changes apply to new
 * connections. */
struct http_tls {
    const char *addresses;
    int port;
    /* The certificates and keys for HTTPS. If NULL, every handshake fails. */
    struct tls_context *context;
    bool verify_incoming;
    /* The time for which a handshake may wait in `handshakes`, and which it may then take. */
    uint32_t handshake_ms;
    struct handshake_queue *handshakes; /* Borrowed until http_server_free. */
};

/* The names that clients on loopback may send as Host. Each field is a JSON array of strings, or
 * NULL. A leading '*' in a name matches any text. */
struct http_hosts {
    json_t *own;     /* The names of this machine and of the DNS domain. */
    json_t *allowed; /* The configured names. Pages of these sites may also write. */
};

/* Options for http_server_new. The server borrows all pointers for its lifetime, except `addresses`
 * and `response_headers`, which it uses only during that call. */
struct http_options {
    uv_loop_t *loop;
    const char *addresses; /* Space-separated IP addresses and "unix://PATH" to listen on. */
    struct unix_socket_access unix_sockets;
    int port; /* Port for all addresses. 0 picks a free port, and a negative value disables HTTP. */
    const struct http_tls *tls; /* NULL disables HTTPS. */
    /* NULL-terminated array of route tables. Each request is compared with the first route of the
     * first table before any hash lookup, so that should be the busiest route. Its path must end in
     * '/' and must not be a prefix of any other route. */
    const struct http_route *const *routes;
    void *context; /* Passed to handlers as request->context. */
    /* JSON object of header names and values to add to every response. May be NULL. */
    json_t *response_headers;
    const char *const *blocked_prefixes; /* Paths with one of these prefixes get a 403. */
    size_t blocked_count;
    bool unprintable;       /* Allow unprintable characters in paths. */
    const char *home;       /* Target of the redirect from "/", or NULL for no redirect. */
    const char *datacenter; /* The local datacenter. */
    bool translates; /* Clients get the WAN addresses of other datacenters (translate_wan_addrs). */
    const char *spool_dir; /* Directory for request bodies that are too large for memory. */
    const char *node_name; /* This agent's node name. */
    /* The `source` and `start` of this agent's writes (state/tables/sequence.h). A zero source is
     * replaced with a random one. */
    struct uuid sequence_source;
    uint64_t sequence_start;
    const struct acl_settings *acl; /* ACL settings. The tokens in them may change at any time. */
    /* Networks that may use methods other than GET, HEAD and OPTIONS. NULL allows all. */
    const struct cidr_list *writers;
    struct http_hosts hosts;
    struct http_limits limits;
    /* On a client agent, the connection over which requests are forwarded to the servers. NULL on a
     * server. */
    struct upstream *upstream;
    /* On a server, the connections to other datacenters. NULL on a client agent. */
    struct router *router;
    /* The store that serves reads. `store`, `consensus` and `watches` are NULL on a client agent,
     * whose local endpoints do not need them. */
    struct store *store;
    struct consensus *consensus;
    struct watch_table *watches;
    /* On a server, looks elsewhere for a token if the store lacks it. If it returns true, it must
     * call http_acl_resume later, unless the request is cancelled. May be NULL. */
    bool (*find_token)(struct http_request *request);
    struct metrics *metrics; /* NULL disables metrics. */
    /* Optional check that runs before each handler. If it returns false, it has taken over the
     * request. It must then respond, or pass the request to http_route_dispatch later. */
    bool (*gate)(void *context, struct http_request *request);
    /* On a server, returns true if the agent of `node` must be disconnected, because its host has
     * been removed from the site. May be NULL. */
    bool (*is_removed)(void *context, const char *node);
    void *gate_context; /* Passed to `gate` and `is_removed`. */
};

/* Creates a server and starts listening. Returns 0 and stores the server in `*out`, to be freed
 * with http_server_free. Returns a negative libuv error code and fills `err` if an address is
 * invalid or cannot be bound, or if memory runs out. */
int http_server_new(const struct http_options *options, struct http_server **out,
                    struct errmsg *err);
/* Also serves the client agents that connect to the server port. Each forwarded request carries the
 * address of the original client. It is handled like any other request, except that agent-local
 * endpoints return 404. `port` is borrowed until http_server_drain. Cannot fail. */
void http_server_serve_agents(struct http_server *http, struct port *port);
/* Makes the server report a change of its fitness to the agents in the next event loop iteration.
 */
void http_server_check_fitness(struct http_server *http);
/* Makes a server start or stop relaying its clients' requests through `peers`, as a client agent
 * does. Waiting reads and renewals move to the other server. Blocking queries return soon, so that
 * their clients repeat them. `peers` is borrowed until the HTTP server is closed. */
void http_server_delegate(struct http_server *http, struct upstream *peers, bool on);
/* A protocol adapter translates another protocol on the server port, such as Consul's RPC, to HTTP
 * and back. Calls in that protocol therefore get the same validation, ACL checks, limits and
 * timeouts as HTTP requests. Each connection or channel has its own `state`, which starts zeroed.
 * If a callback returns false, that connection or channel is closed. */
struct http_adapter {
    /* The connection is multiplexed with yamux, and the adapter translates each channel
     * separately. */
    bool multiplexed;
    size_t state_bytes;
    /* Translates received bytes and appends the resulting HTTP to `request`. `bytes` is empty at
     * the end of the input. */
    bool (*hear)(void *context, void *state, struct slice bytes, struct buffer *request);
    /* Translates the next bytes of the HTTP response and appends the result to `reply`. */
    bool (*say)(void *context, void *state, struct slice response, struct buffer *reply);
    /* Called when a response has been sent. It may append another request for the same call. */
    bool (*resume)(void *context, void *state, struct buffer *request);
    /* Frees everything that `state` owns, because the connection is closing. */
    void (*forget)(void *state);
    /* Returns the bytes that `state` owns. They count towards the peer's memory budget. */
    size_t (*cost)(const void *state);
};
/* Takes over a connection to the server port and serves it through `adapter`. Call it from a
 * port_take callback, after http_server_serve_agents. `adapter` and `context` are borrowed until
 * the loop has ended. If memory runs out, the connection is dropped. */
void http_server_take(struct http_server *http, struct stream *stream,
                      const struct http_adapter *adapter, void *context);
/* Returns true if the request was translated from an RPC call of a Consul agent. Such an agent has
 * already applied its defaults. It also expects responses to preserve the difference between a nil
 * list and an empty list. */
bool http_is_call(const struct http_request *request);

/* Gets the source address of the newest connection from the agent `node`. Returns false if that
 * agent is not connected. */
bool http_server_agent_address(const struct http_server *http, const char *node,
                               struct sockaddr_storage *out);
struct http_denied {
    char node[256]; /* the node to which the request was sent */
    char text[512]; /* such as: db-1 with a token that lacks key:write on "service/shop/leader" */
};
/* Returns the last request of Patroni that has got status 403, or NULL if there was none in the
 * last 30 seconds. The result is valid until the next response. */
const struct http_denied *http_server_denied_patroni(const struct http_server *http);
/* Returns the highest fraction of a limit on connections that any client address now uses. */
double http_server_conns_used(const struct http_server *http);
/* Returns the highest rate_used of the enforced limits on request rates. */
double http_server_rates_used(const struct http_server *http);

/* Returns the node name of the agent that forwarded the request, or NULL if the request arrived on
 * this agent's own HTTP port. The string is valid until the response is sent. */
const char *http_agent_node(const struct http_request *request);
/* Applies a reload. Copies `limits`, and borrows the arrays of `hosts` until the next call. If
 * HTTPS now requires client certificates, closes the open connections that have none. */
void http_server_reload(struct http_server *http, const struct http_limits *limits,
                        const struct http_hosts *hosts);
/* Ends the open-ended responses (struct http_follow) whose tokens no longer permit them. Call it
 * about once a second. */
void http_server_check_follows(struct http_server *http);
/* Call this every `interval_ms`. A late call shows that the process was paused. The server then
 * drops the writes whose connections have been closed meanwhile. */
void http_server_tick(struct http_server *http, uint64_t interval_ms);
/* Applies a change of http_options.acl: forgets the cached permissions, and ends the blocking
 * queries that were admitted with the old settings. */
void http_server_acl_changed(struct http_server *http);
/* Makes all blocking queries time out. Their responses are sent after this function returns. */
void http_server_end_waits(struct http_server *http);
/* Starts a graceful shutdown. Closes the listeners and idle connections, and completes blocking
 * queries with their current result. Other requests in progress continue. Calls `done` when all of
 * them have finished, or after `timeout_ms` at the latest. Call http_server_free afterwards. */
void http_server_drain(struct http_server *http, uint64_t timeout_ms, void (*done)(void *context),
                       void *context);
/* Closes the listeners, and every connection on which a further request could begin, before it
 * returns. The requests that are being served can still get their responses. */
void http_server_refuse_requests(struct http_server *http);
/* Closes all listeners and connections and cancels their requests. The memory is released later,
 * once the event loop has closed the server's handles. Accepts NULL. */
void http_server_free(struct http_server *http);
/* Updates the gauges for open connections, waiting blocking queries and the clients' memory. */
void http_server_metrics(struct http_server *http);

struct http_param {
    struct slice name; /* Name and value are URL-decoded. */
    struct slice value;
    bool has_value; /* True for "name=" and "name=value", false for a bare "name". */
};

struct http_request {
    void *context; /* Copied from http_options.context. */
    struct http_conn *conn;
    struct slice path;         /* The URL-decoded path. */
    struct slice rest;         /* The part of `path` after the route's prefix. */
    struct http_param *params; /* Valid until the response is sent, as are `path` and `rest`. */
    size_t param_count;
    struct slice body; /* The complete body, with chunked encoding removed. */
    uint64_t content_length;
    enum http_method method;
    bool has_content_length;
    bool chunked;
    bool pretty; /* The query has ?pretty. */
    struct caller caller;

    /* The handler's own state. on_free, if set, is called to release it when the request ends. */
    void *state;
    void (*on_free)(struct http_request *request);
    void (*on_cancel)(struct http_request *request);
    /* The ?filter expression that the handler compiled, or NULL. The request owns it. */
    struct filter *filter;
    const struct listing_source *listing; /* What the handler lists with listing_start. */
    /* The memory of `filter` and `state`, which counts against the peer's budget. */
    uint32_t owned_bytes;
    /* Storage for the handler: the ID of the object that the request creates or refers to. */
    struct uuid id;
    /* The session handler sets this flag when it rejects a session's TTL. It stays set for later
     * requests on the same connection, and makes /v1/agent/self include Config.SessionTTLMin, which
     * Patroni reads after such a rejection to adjust its TTL. */
    bool session_ttl_refused;
    /* The handler sets this flag while it waits for an event that may take a long time. A client
     * that closes its sending side looks the same as one that has left. While the flag is set, such
     * a half-close cancels the request. Otherwise the client still gets its response. */
    bool sleeps;
    bool cancelled;

    struct http_request_private *private; /* For use in server/api/http/ only. */
};

/* Passes a complete request to http_options.gate, the ACL checks and the handler of its route. */
void http_route_dispatch(struct http_request *request);

/* Returns a random number that is good enough for shuffling, but not for secrets. */
uint64_t http_request_random(const struct http_request *request);

/* Returns true if the server is shutting down. A handler must not start a long wait then. */
bool http_is_draining(const struct http_request *request);

/* Returns the first query parameter with this name (case-sensitive), or NULL. The result is valid
 * until the response is sent. */
const struct http_param *http_param(const struct http_request *request, const char *name);
/* Returns true if the query has this parameter, with or without a value. */
bool http_has_param(const struct http_request *request, const char *name);
/* Returns the value of the first query parameter with this name, or an empty slice if there is
 * none. The slice is valid until the response is sent. */
struct slice http_param_value(const struct http_request *request, const char *name);
/* Returns the value of a request header, or an empty slice if the header is missing. The name is
 * case-insensitive. The slice is borrowed from the connection. A blocking query frees its headers
 * and body when it starts to wait. They are therefore not available when http_read_spec.run is
 * called again after the wait. */
struct slice http_header(const struct http_request *request, const char *name);
/* Returns true if the request says that it is Patroni's, and not its fence's. No limit may depend
 * on this function. */
bool http_is_from_patroni(const struct http_request *request);
bool http_is_from_fence(const struct http_request *request); /* Likewise, for the fence. */
/* Returns true if the request's class (http_class.h) counts against Patroni's quotas. */
bool http_has_own_quotas(const struct http_request *request);

/* Appends all query parameters to `out`, sorted by name and escaped as by Go's
 * url.Values.Encode. */
void http_params_encode(struct buffer *out, const struct http_request *request);
/* Parses a decimal number like Go's strconv.ParseUint(text, 10, 64). On failure, returns false and
 * puts Go's error text in `err`. */
bool http_parse_u64(struct slice text, uint64_t *out, struct errmsg *err);

/* Takes `bytes`, and makes request->state point to that buffer until the request ends.
 * http_read_start counts it against the peer's budget. If the buffer has failed or memory runs out,
 * responds with 500 and returns false. */
bool http_request_keep(struct http_request *request, struct buffer *bytes);
/* Returns the borrowed memory budget of the request's peer (net/budget.h), or NULL if it has none.
 */
struct budget *http_peer_budget(const struct http_request *request);
/* Calls `step` like a handler, but in the time for listings: at once, or later unless the client
 * disconnects first. It is for work that can be long. */
void http_request_step(struct http_request *request, void (*step)(struct http_request *request));
/* Like http_request_step, but always later. The request has taken effect, and holds `bytes` for its
 * response. If they exceed the peer's budget, the connection is closed instead. */
void http_request_continue(struct http_request *request, size_t bytes,
                           void (*step)(struct http_request *request));
/* Keeps the request allocated, even if it is cancelled, while other code (such as a pending
 * proposal) points to it. Each call must be paired with http_request_unpin. */
void http_request_pin(struct http_request *request);
/* Removes one pin. Returns true if the caller still has to respond. Returns false if the request
 * was cancelled, in which case the caller must not use it again. */
bool http_request_unpin(struct http_request *request);
/* Protects the connection while a request is completed from a callback outside its handler. Until
 * the matching http_conn_leave, the connection is not freed and does not start its next request.
 * Call it before responding, and before http_request_unpin. Calls may nest. */
void http_conn_enter(struct http_conn *conn);
/* Ends a section that http_conn_enter began. The outermost call processes any pipelined requests
 * and may free the connection. */
void http_conn_leave(struct http_conn *conn);

/* --- authorization --- */

/* Returns the token that the client sent, or an empty slice. Like Consul, it tries ?token,
 * X-Consul-Token and "Authorization: Bearer", in that order. The slice has the same lifetime as a
 * result of http_header. */
struct slice http_token_sent(const struct http_request *request);
/* Returns the token secret in effect, which is the one that the client sent or else the default
 * token's. Returns an empty slice if ACLs are disabled or the secret is malformed. The slice is
 * borrowed from the request. */
struct slice http_token_secret(const struct http_request *request);
/* Responds with 403. The body is the text from caller_refusal, which says why the caller was
 * denied. */
void http_reply_denied(struct http_request *request);
/* Checks a permission with caller_may. If it is denied, responds with 403 and returns false. */
bool http_may(struct http_request *request, enum caller_resource resource, struct slice name,
              enum caller_access access);
/* Checks that the caller has a use for a large body, before the body is parsed and the exact
 * permissions are known. It must be allowed to write something, or to read ACLs, which replication
 * requests by long lists of IDs. Otherwise responds with 403 and returns false. */
bool http_may_send_large(struct http_request *request);
/* Returns `may`, which says whether the caller may see an element of the result. If it is false,
 * the response gets the header X-Consul-Results-Filtered-By-ACLs, unless its head has been sent.
 * Call it before applying ?filter, so that the header reveals nothing about the hidden elements. */
bool http_shows(const struct http_request *request, bool may);
/* Authorizes the request again: looks up the token's current permissions for request->caller, and
 * repeats the ACL check that route->authz selects. Call this function after a request has waited,
 * because the permissions may have changed. If the check fails, sends an error response and returns
 * false. The status is 500 if the permissions cannot be read. http_read_start calls this function
 * each time before it reads the store. */
bool http_reauthorize(struct http_request *request);
/* Authorizes and serves a request for which http_options.find_token has returned true. */
void http_acl_resume(struct http_request *request);
/* Adds the header of http_shows for any caller. The decision to call this function must not depend
 * on the hidden data. */
void http_note_hidden(const struct http_request *request);

/* --- other datacenters --- */

/* Returns true if a Proconsul server of another datacenter has sent or forwarded the request. */
bool http_is_remote(const struct http_request *request);
/* Forwards the request to `datacenter` and passes its response to the client. The handler must not
 * have waited as a blocking query, nor set on_free or on_cancel, and must not use the request
 * afterwards. Responds with 500 if the datacenter is unknown or unreachable, or if the request came
 * from another datacenter, and with 429 (500 for keys and sessions) if too many requests are
 * waiting for it. */
void http_forward(struct http_request *request, struct slice datacenter);
/* Returns the value of ?dc or ?datacenter, or an empty slice if it is absent or this datacenter. */
struct slice http_other_datacenter(const struct http_request *request);
/* Returns true if http_server_delegate applies to the request. That excludes the requests of agents
 * and of other servers, which change servers themselves. A request is therefore relayed only once.
 */
bool http_may_delegate(const struct http_request *request);
/* Gets the token secret to send to another datacenter for this request. It is empty for a local
 * token, which does not travel. The slice has the same lifetime as a result of http_header. Returns
 * 0, or the error of its own read transaction. After an error, nothing may be sent. */
MUST_CHECK int http_token_abroad(const struct http_request *request, struct slice *secret);
/* Returns true if the client's agent has translate_wan_addrs. */
bool http_translates(const struct http_request *request);
/* Returns true if that agent is also in another datacenter, so that the response must have the WAN
 * addresses of this datacenter's records. */
bool http_shows_wan_addresses(const struct http_request *request);

/* --- responses --- */

/* Adds a header to the pending response. Both strings are copied, and `name` is sent exactly as
 * spelled ("X-Consul-Index"). The header is omitted if `value` contains CR or LF, or if `name`
 * contains CR, LF, a colon or a space. */
void http_add_header(struct http_request *request, const char *name, const char *value);
/* Responds with a copy of `body`. A NULL `content_type` omits that header. All http_reply functions
 * end the request, and close the connection if memory runs out. */
void http_reply(struct http_request *request, int status, const char *content_type,
                struct slice body);
/* Responds with 200 and a copy of `json`, which must be compact JSON. With ?pretty, it is indented
 * by four spaces and ends in a newline. */
void http_reply_json(struct http_request *request, struct slice json);
/* Like http_reply_json, with another status or Content-Type. */
void http_reply_json_as(struct http_request *request, int status, const char *content_type,
                        struct slice json);
/* Like http_reply_json, but takes ownership of `json`. Responds with 500 if the buffer has failed.
 */
void http_reply_json_take(struct http_request *request, struct buffer *json);
/* Responds with a copy of `text` as "text/plain; charset=utf-8". */
void http_reply_text(struct http_request *request, int status, struct slice text);
/* Responds with a plain-text body that is formatted as by printf. */
void http_reply_error(struct http_request *request, int status, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Responds with an empty body and no Content-Type, as Consul does for writes under /v1/agent/. */
void http_reply_empty(struct http_request *request, int status);

/* The X-Consul headers of a read response. */
struct http_meta {
    bool index;
    uint64_t index_value;
    /* Send X-Consul-Knownleader and X-Consul-Lastcontact even if `index` is false, that is, without
     * X-Consul-Index. */
    bool leader;
    bool known_leader;
    uint64_t last_contact_ms;
    const char *effective; /* Value of X-Consul-Effective-Consistency, or NULL to omit it. */
};
/* Responds with `body` and the headers in `meta`, which may be NULL. A large body is moved out of
 * the buffer instead of being copied. In either case the caller still deinitializes the buffer. */
void http_reply_buffer(struct http_request *request, int status, const char *content_type,
                       const struct http_meta *meta, struct buffer *body);
/* Responds with 500 and `text`. If `flags` (enum http_read_flags) has HTTP_READ_ERROR_HEADERS, adds
 * the index and leader headers that Consul sends with errors of some endpoints. */
void http_reply_failure(struct http_request *request, unsigned flags, const char *text);

/* --- JSON bodies --- */

/* Decides whether the body may be parsed as JSON, from the memory that its values would need. If
 * not, responds with 403 (see http_may_send_large) or 413, and returns false. */
bool http_body_json_admit(struct http_request *request);
/* Calls http_body_json_admit, parses the first JSON value in the body and ignores any text after
 * it. The caller releases the result with json_decref. On failure, responds and returns NULL.
 * Invalid JSON gets 400 and "<error_prefix>: <reason>", and a lack of memory gets 500. */
json_t *http_body_json(struct http_request *request, const char *error_prefix);
/* Like http_body_json, for a body that was admitted and then rewritten as `body`. */
json_t *http_json_parse(struct http_request *request, struct slice body, const char *error_prefix);

/* --- reads --- */

/* The result of a read. http_read_spec.run fills it inside a read transaction, once the local store
 * is current enough for the request's consistency mode. For a blocking query, `run` is called again
 * after each change. */
struct http_read_result {
    struct buffer body;       /* The response body. It is cleared before each run. */
    int status;               /* 200, 404 (the body is not sent) or an error status. */
    const char *content_type; /* Defaults to "application/json". */
    uint64_t index;           /* Value of X-Consul-Index. 0 is sent as 1. */
    bool error;               /* `body` is an error message and is sent as text/plain. */
    bool denied;              /* The client gets a 403 instead, because it lacks a permission. */
    /* Nothing is sent now. The handler responds later, for example with http_read_finish. */
    bool deferred;
};

/* The progress of a listing, which is a response that may have many entries, such as a recursive KV
 * read. A listing is read in chunks, so that it does not block the event loop. All
 * members except `out` start zeroed. Free it with http_chunk_deinit. */
struct http_chunk {
    struct buffer *out; /* Receives the output. NULL if the read only computes X-Consul-Index. */
    struct buffer last; /* The last store key that was read. The next chunk continues after it. */
    struct buffer name; /* The last name that was written to the output. */
    size_t offset;      /* The position in a list that the handler holds, if it reads one. */
    bool begun;         /* At least one entry has been read or listed. */
    bool done;          /* The read is complete. */
    /* Set together with `done` if there is nothing to list. The status is then 404. */
    bool missing;
    int status; /* If not 0, the status of a response that the first chunk has completed. */
    /* As in struct http_read_result. They may be set only together with `done`, and only if no
     * earlier chunk has had output. */
    bool error, denied, deferred;
    /* The output is complete, but more entries must still be read from the store to compute
     * X-Consul-Index. */
    bool listed;
    /* The value of X-Consul-Index is already known or is not needed, so later chunks need not
     * compute it. */
    bool indexed;
    uint64_t index; /* The value of X-Consul-Index for the data that has been read so far. */
    void *state;    /* State that the handler keeps between chunks. on_free releases it. */
    void (*on_free)(void *state);
};
/* Returns the status of a listing that is complete. */
static inline int http_chunk_status(const struct http_chunk *chunk)
{
    return chunk->status != 0 ? chunk->status : chunk->missing ? 404 : 200;
}
/* Frees everything that `chunk` owns and zeroes the struct. `chunk->out` is not owned and is not
 * freed. */
void http_chunk_deinit(struct http_chunk *chunk);

enum http_read_flags {
    /* Send X-Consul-Index, X-Consul-Knownleader and X-Consul-Lastcontact with 200 and 404. */
    HTTP_READ_INDEX_HEADERS = 1 << 0,
    /* Send X-Consul-Effective-Consistency (catalog and health endpoints). */
    HTTP_READ_EFFECTIVE = 1 << 1,
    /* If the read fails with a 500, send X-Consul-Index: 1, X-Consul-Knownleader: false and
     * X-Consul-Lastcontact: 0, as Consul does on some endpoints. */
    HTTP_READ_ERROR_HEADERS = 1 << 2,
    HTTP_READ_CACHEABLE = 1 << 4, /* Send X-Cache if the query has ?cached. */
    /* Send X-Consul-Knownleader and X-Consul-Lastcontact without an index. */
    HTTP_READ_LEADER_HEADERS = 1 << 3,
    /* Omit X-Consul-Index and the leader headers from a 404, unless the client accepts gzip. This
     * imitates a quirk of Consul on some endpoints. */
    HTTP_READ_BARE_404 = 1 << 5,
    /* The response does not depend on the store, so a stale read works without a usable one. */
    HTTP_READ_STATELESS = 1 << 6,
    /* Equal blocking queries may share a response. It must depend only on the store and on the key
     * in http_shared_response.c, which chooses the permissions by the route's resource. */
    HTTP_READ_SHARED = 1 << 7,
};

struct http_read_spec {
    unsigned flags;
    unsigned watch_count;
    /* The keys or key prefixes whose changes wake a blocking query (?index). */
    struct {
        struct slice key; /* Borrowed from the request. */
        enum store_topic topic;
        bool prefix;
    } watches[HTTP_WATCHES_MAX];
    /* Used instead of `run` if the response is a listing that may have many entries. Each call
     * reads a bounded chunk, starting where the previous call stopped. All chunks come from the
     * same read transaction. */
    void (*chunk)(struct http_request *request, struct store_txn *txn, struct http_chunk *chunk);
    /* Fills `result`. If the transaction fails here or in `chunk`, the result is discarded. The
     * client then gets status 500, or a response that breaks off. Neither callback may respond,
     * authorize the request again or propose a write. */
    void (*run)(struct http_request *request, struct store_txn *txn,
                struct http_read_result *result);
    /* Returns for how many milliseconds the response is to be delayed, or 0. It is called again
     * whenever a watch fires. A delay never outlasts the wait of a blocking query. May be NULL. */
    uint64_t (*hold_ms)(struct http_request *request);
};

/* Serves a read request and sends its response. `spec` is copied. The function parses the common
 * parameters (index, wait, stale, consistent, cached, max_stale, dc and Cache-Control) and reports
 * invalid ones as Consul does. It then waits until the store satisfies the consistency mode, and
 * runs `spec`. If the request is a blocking query, the response is delayed until the result changes
 * or the wait time expires. */
void http_read_start(struct http_request *request, const struct http_read_spec *spec);
/* Responds with a listing of this agent's own data, which `read` produces as http_read_spec.chunk
 * does. The data can change between two chunks. Its `txn` belongs to no store, and only takes
 * errors. */
void http_list_local(struct http_request *request,
                     void (*read)(struct http_request *request, struct store_txn *txn,
                                  struct http_chunk *chunk));
/* Returns true if `rc` is STORE_OK. Otherwise, responds with 500 and that store error. */
MUST_CHECK bool http_check_store(struct http_request *request, int rc);
/* Ends a read transaction that a handler has begun itself. If the transaction has failed, responds
 * with 500 and returns false. */
MUST_CHECK bool http_read_end(struct http_request *request, struct store_txn *txn);

/* Each of the following functions runs one of the checks that http_read_start makes. They are for
 * handlers that must validate their own parameters between those checks. Each function sends an
 * error response and returns false if its check fails. */
/* Parses the consistency mode, Cache-Control, ?wait and ?index, in Consul's order. Responds with
 * 400 and returns false if one of them is invalid. */
bool http_parse_common(struct http_request *request);
/* Like http_parse_common, but parses only the consistency mode and Cache-Control. */
bool http_parse_freshness(struct http_request *request);
/* Like http_parse_common, but parses only ?wait and ?index. */
bool http_parse_wait(struct http_request *request);
/* Responds with 500 and returns false if ?dc or ?datacenter names another datacenter. That one is
 * unknown, or the request would have been forwarded. `flags` is passed to http_reply_failure. */
bool http_check_datacenter(struct http_request *request, unsigned flags);
/* Calls http_parse_common and then http_check_datacenter. Returns false if either has responded. */
bool http_check_common(struct http_request *request, unsigned flags);
/* Like http_check_common, for an endpoint whose path ends in a name. If the name is empty, responds
 * with 400 and the text `missing`, and returns false. */
bool http_check_named(struct http_request *request, unsigned flags, const char *missing);

/* Returns the value of ?index, or 0 if the request is not a blocking query. It is meant for
 * handlers that implement their own waiting. Call http_parse_wait first. */
uint64_t http_wait_index(const struct http_request *request);
/* Returns how many milliseconds a blocking query should wait. This is ?wait plus random jitter of
 * up to one sixteenth, so that clients that started together do not all return together. Call
 * http_parse_wait first. */
uint64_t http_wait_ms(struct http_request *request);
/* Returns true if a read whose result has this index must keep waiting instead of responding. */
bool http_read_blocks(const struct http_request *request, uint64_t index);
/* Returns the X-Consul headers for the response to a read with this result. */
struct http_meta http_read_meta(const struct http_request *request,
                                const struct http_read_result *result,
                                const struct consensus_freshness *freshness);
/* Returns Consul's static name for the request's consistency mode, such as "leader". */
const char *http_read_consistency(const struct http_request *request);
/* Replaces the key of watch number `index` of the request's http_read_spec. Call it from `run` if
 * the key depends on the store. `key` is borrowed from the request. */
void http_read_set_watch(struct http_request *request, size_t index, struct slice key);
/* Makes a blocking query run again soon, as if one of its watches had fired. Does nothing unless
 * the request is waiting. */
void http_read_wake(struct http_request *request);
/* Keeps the request from using a shared response that is older than the current state. */
void http_read_require_current(struct http_request *request);
/* Responds to a read whose result was deferred. The caller still deinitializes `json`. */
void http_read_finish(struct http_request *request, struct buffer *json);
/* Adds the X-Cache header, and Age on a hit. Call it for requests with ?cached. */
void http_read_cache_header(struct http_request *request);

/* --- writes --- */

/* Returns an empty buffer for encoding a command. The server owns the buffer, and the handler may
 * use it until it returns. */
struct buffer *http_command(struct http_request *request);
/* Returns a journal entry that records who sent the request: the client's address, the agent that
 * the client connected to, and the token's accessor ID. The strings in the entry are borrowed. They
 * are valid until the next call or the end of the request. */
struct journal_entry http_journal_origin(const struct http_request *request);
/* Authorizes `command` with command_authorize, validates it with validate_command, and proposes a
 * copy of it to Raft. If a check fails, responds (with 403 for a denial and 400 for an invalid
 * command) and returns false. Otherwise pins the request, and later calls `done` with the request
 * as its context. `done` must unpin the request and respond.
 *
 * `done` never sees COMMAND_OUTDATED, because the command is then authorized and proposed again. If
 * that fails, this module responds itself and does not call `done`. */
bool http_write_propose(struct http_request *request, struct slice command,
                        consensus_propose_done done);
/* Returns the request's sequence for command_encode_sequenced, or an empty slice if it has none.
 * http_write_propose adds it by itself. The request must not have been cancelled. The result is
 * valid until the next call. If memory runs out, sets out->failed in the caller's message `out`. */
struct slice http_write_sequence(const struct http_request *request, struct buffer *out);
/* Authorizes `command` and proposes a copy of it to Raft. On success, calls `done` on the event
 * loop, and `done` must respond. If `done` is NULL, the response is `true` or `false` according to
 * result->ok.
 *
 * On failure, also that of the buffer, this function responds itself and does not call `done`. The
 * status is 403 if permission is denied, 503 if the write queue is full (except for keys and
 * sessions), and otherwise 500 with Consul's error text. `done` is not called for a cancelled
 * request either. */
void http_write_start(struct http_request *request, const struct buffer *command,
                      void (*done)(struct http_request *request,
                                   const struct command_result *result));

/* --- open-ended responses --- */

struct http_follow {
    TAILQ_ENTRY(http_follow) entry;
    struct http_request *request;
    struct upstream_call *renewal; /* A client agent's pending request for the permissions. */
    bool listed;
    /* The response uses chunked encoding. If false (HTTP/1.0), closing the connection marks the end
     * of the response. */
    bool chunked;
};
/* Starts a 200 response that continues until the client disconnects or http_follow_end is called.
 * `follow` must be zeroed and part of the request's state, and both on_cancel and on_free must call
 * http_follow_forget. A NULL `content_type` omits that header. Returns false if the connection had
 * to be closed, in which case the request may already be freed. */
bool http_follow_begin(struct http_follow *follow, struct http_request *request,
                       const char *content_type);
/* Sends a copy of `bytes`. If the write fails or the client has left too much data unread, closes
 * the connection and returns false. The request may then already be freed. */
bool http_follow_send(struct http_follow *follow, struct slice bytes);
/* Removes `follow` from the server's list of open-ended responses. It is safe to call twice. */
void http_follow_forget(struct http_follow *follow);
/* Ends the response gracefully and closes the connection. This may free the request. */
void http_follow_end(struct http_follow *follow);

/* --- bodies in files, for snapshots --- */

/* Takes ownership of the "spool", the temporary file that holds the request body. The route must
 * have `spooled` set. The handler may read the file on a worker thread. The handler must call
 * http_spool_free afterwards, because the number of concurrent uploads is limited. */
struct http_spool *http_spool_take(struct http_request *request);
/* Returns the file descriptor of the spooled body. The spool still owns it. */
int http_spool_fd(const struct http_spool *spool);
/* Closes the spool's file without freeing the spool. It may block, so call it on a worker
 * thread. */
void http_spool_shut(struct http_spool *spool);
/* Closes the file and frees the spool. The upload then no longer counts against the limit on
 * concurrent uploads. Accepts NULL. */
void http_spool_free(struct http_spool *spool);

/* Admits a snapshot upload if `archives` is true. Otherwise reserves one of the HTTP_SAVES_MAX
 * slots for creating or sending a snapshot file. If there is none, responds with 503 and returns
 * false. */
bool http_slot_admit(struct http_request *request, bool archives);
/* Releases the reservation made by http_slot_admit. Call this function once the file has been
 * created. http_reply_file makes its own reservation while it sends the file. */
void http_save_release(struct http_request *request);
/* Responds with 200 and the first `bytes` bytes of a file. Takes ownership of `fd`. `meta` may be
 * NULL. Responds with 500 instead if memory runs out. */
void http_reply_file(struct http_request *request, const char *content_type,
                     const struct http_meta *meta, int fd, uint64_t bytes);

#endif
