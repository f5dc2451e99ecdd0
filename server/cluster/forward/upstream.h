#ifndef SERVER_CLUSTER_FORWARD_UPSTREAM_H
#define SERVER_CLUSTER_FORWARD_UPSTREAM_H

/* Sends the requests of a client agent to the servers. A server reaches another datacenter in the
 * same way (router.h).
 *
 * The agent keeps one multiplexed connection to its current server, with one channel per request.
 * The agent switches to another server when the current one fails, leaves or stops responding. The
 * caller supplies the list of servers, which comes from gossip.
 *
 * Each server reports whether it is fit to serve (consensus_fitness). While the current server is
 * unfit, the agent connects to the others. It moves to the first that is fit, and takes along all
 * waiting requests that are safe to repeat. If no server is fit, the agent uses an unfit one.
 *
 * The agent also looks for another server while its own is silent (upstream_silence.c). It moves
 * only if another one responds first, and it keeps using the silent server until then. It backs
 * off while a majority of the servers is silent or unfit (upstream_backoff.c).
 *
 * If no server is available, a request waits for up to rpc_hold_timeout. A failed request is
 * retried on the next server if all of these conditions hold:
 * - rpc_hold_timeout has not passed since a client's request arrived.
 * - No part of the response has arrived.
 * - The request is safe to repeat, or is known not to have been processed.
 * Otherwise the request fails with Consul's error text.
 *
 * All code runs on the event loop thread. No function in this header invokes a callback before it
 * returns. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

enum {
    /* Maximum number of servers that a client agent tracks. Further servers are ignored. */
    UPSTREAM_SERVERS_MAX = 64,
    /* Default timeout for the response to a request that the client agent itself makes with
     * upstream_call. */
    UPSTREAM_TIMEOUT_MS = 15 * 1000,
    /* Default maximum size of the response to a client agent's own request. */
    UPSTREAM_RESPONSE_BYTES_MAX = 16 * 1024 * 1024,
    /* When no server is available, a blocking query waits at least this long for one before it
     * fails, even if rpc_hold_timeout is shorter. Clients repeat a blocking query as soon as it
     * ends, so failing at once would put them in a busy loop. */
    UPSTREAM_HOLD_MS_MIN = 1000,
    /* A blocking query times out this long after the latest time at which the server responds. */
    UPSTREAM_WAIT_MARGIN_MS = 5000,
};

/* Why a request to another datacenter fails. The first two are Consul's texts. */
#define UPSTREAM_NO_PATH "No path to datacenter"
#define UPSTREAM_UNREACHABLE "Remote DC has no server currently reachable"
#define UPSTREAM_SURPLUS_FORMAT "too many requests are waiting for datacenter %s; try again later"

/* Why a request fails after upstream_set_only_consul. It starts with Consul's text, for which
 * clients search. */
#define UPSTREAM_ONLY_CONSUL                                                                       \
    "No known Consul servers that this agent can use: the site's servers run Consul, and must be " \
    "migrated to Proconsul first; see docs/how-to/migration.md"

/* Why a request fails after upstream_set_awaits_site. */
#define UPSTREAM_AWAITS_SITE                                                                       \
    "No known Consul servers that this agent can use: its servers are gone, and the new site in "  \
    "their place lacks a Patroni cluster that this host uses; see "                                \
    "docs/how-to/recovery.md#agents-that-wait"

/* The request header that asks another datacenter for WAN addresses (translate_wan_addrs). */
#define UPSTREAM_TRANSLATE_HEADER "X-Proconsul-Translate"

struct trust;
struct upstream;

/* Options for upstream_new. The pointers are borrowed for the lifetime of the upstream. */
struct upstream_options {
    uv_loop_t *loop;
    const char *datacenter; /* The datacenter of the servers. */
    /* If that is another datacenter, the name of this server's own. Otherwise NULL. */
    const char *origin;
    const char *node_name; /* This agent's node name. */
    /* TLS settings for the connections to the servers. NULL means that they are unencrypted. */
    const struct trust *trust;
    /* How long a request waits for a server (rpc_hold_timeout). For another datacenter, the time
     * counts from the start of the outage. */
    uint64_t hold_ms;
    size_t exchanges_max; /* Requests beyond this number fail. 0 means no limit. */
    /* A server uses the upstream to reach the others of its datacenter. It dials them without
     * waiting for earlier attempts, and logs its choices only at the debug level. */
    bool for_server;
};

/* Describes a server for upstream_set_servers, which copies the strings. */
struct upstream_server {
    struct uuid id;
    const char *name;    /* The server's node name, for logging. */
    const char *address; /* The server's IP address. */
    uint16_t port;       /* The server port, usually 8300. */
    bool consul;         /* The server runs Consul, and is called through bridge.h. */
    /* Gossip does not report the server as alive. A connection to it stays while it responds,
     * because only gossip may be blocked. It is dialed only if all servers are doubtful. */
    bool doubtful;
};

/* Creates an upstream with no servers. Returns 0 and stores it in `*out`, to be freed with
 * upstream_free. Returns UV_ENOMEM and fills `err` if memory runs out. */
int upstream_new(const struct upstream_options *options, struct upstream **out, struct errmsg *err);
/* Closes all connections and cancels pending calls without invoking their callbacks. All exchanges
 * from upstream_open must already be closed. The memory is released in a later loop iteration.
 * Accepts NULL. */
void upstream_free(struct upstream *upstream);

/* Replaces the list of servers. Entries with an invalid address are skipped. A connection to a
 * server that is no longer listed is closed immediately, and its requests are retried if that is
 * safe. If a server's `doubtful` changes, its connection is closed only if it is unresponsive. */
void upstream_set_servers(struct upstream *upstream, const struct upstream_server *servers,
                          size_t count);
/* Sets whether the site has only servers that run Consul, and logs an error when that begins. While
 * it is so and no server is listed, requests wait at most UPSTREAM_HOLD_MS_MIN, and fail with
 * UPSTREAM_ONLY_CONSUL. */
void upstream_set_only_consul(struct upstream *upstream, bool only_consul);
/* Sets whether the agent refuses to move to the site that has replaced its servers. While it does,
 * requests wait at most UPSTREAM_HOLD_MS_MIN, and fail with UPSTREAM_AWAITS_SITE. */
void upstream_set_awaits_site(struct upstream *upstream, bool awaits);
/* Sets the number of agents in the datacenter, and whether this one serves a Patroni member. The
 * more there are, the longer an agent without a waiting client may pause before it tries a failed
 * server again. In a large site, one with a member returns sooner than the others. */
void upstream_set_crowd(struct upstream *upstream, size_t agent_count, bool has_member);
/* Sets the agent's cluster. From then on, the agent closes each connection whose server reports
 * another cluster, before it sends a request on it. It does not use a server without a cluster
 * either. A zero `id` accepts any server. */
void upstream_set_cluster(struct upstream *upstream, const struct uuid *id);
/* Returns true if the agent has found a server of another cluster at a listed address since it last
 * chose a server. */
bool upstream_is_displaced(const struct upstream *upstream);
/* Returns true if, since the last call, a server has responded but the connection to it has not
 * succeeded. */
bool upstream_take_refusal(struct upstream *upstream);
/* Returns true if a connection has ever failed or timed out, or if upstream_take_refusal would
 * return true. An attempt that is merely slow does not count. */
bool upstream_has_failed(const struct upstream *upstream);
/* Call this function when the network is back after an outage. Unless the current connection is
 * healthy, the function closes all connections and dials again without delay. Requests that are
 * safe to repeat move to the new connection. Any other request that was already sent fails. */
void upstream_reconnect(struct upstream *upstream);
/* Sets a callback that runs when the agent connects to a server after having had no connection, or
 * gets a fit server after an unfit one. The callback does not run when the agent merely changes
 * servers for load balancing. It must assume that the agent was disconnected for any length of
 * time, and that the cluster may have been rebuilt meanwhile. The callback may use upstream_call
 * and upstream_cancel. Pass NULL to remove the callback. */
void upstream_watch(struct upstream *upstream, void (*on_connected)(void *context), void *context);
/* Calls mux_conns_tick for the connections to the servers, and probes a server that has missed a
 * ping. It is only for the servers of this datacenter. */
void upstream_tick(struct upstream *upstream);
/* Makes the agent ping the servers in use unless they send something soon, and replace one that
 * does not reply. Call it when the result of a blocking query is used, because such a query cannot
 * tell a frozen server from unchanged data. It is only for the servers of this datacenter. */
void upstream_probe(struct upstream *upstream);
/* Returns the name of the current server, or NULL if none is connected. The string is valid until
 * the next event loop iteration. */
const char *upstream_server_name(const struct upstream *upstream);
/* Returns true if the current server is fit and is not silent. */
bool upstream_has_fit_server(const struct upstream *upstream);
/* Moves the requests with upstream_request.stale to the next connected server, for as long as no
 * server is fit. Call it if they get no response: a server that has restarted without a leader has
 * no data. Other requests stay, because their server may be the only one that reaches a leader. */
void upstream_move_stale_reads(struct upstream *upstream);
/* Returns for how many milliseconds no server has responded, or 0 while one does. */
uint64_t upstream_lost_ms(const struct upstream *upstream);
/* Returns true if servers are listed, and one has responded within upstream_options.hold_ms. */
bool upstream_is_reachable(const struct upstream *upstream);
/* Returns the number of exchanges and calls in progress. */
size_t upstream_exchange_count(const struct upstream *upstream);

/* --- raw exchanges, used by http_relay.c and by the calls below --- */

struct upstream_exchange;

struct upstream_handlers {
    /* Is given the first bytes of the response before on_response. If it returns false, the
     * response is dropped, and upstream_resume sends the request again, without any further wait.
     * The request must then be `repeatable`, and not `open_ended`. May be NULL. */
    bool (*accepts)(void *context, struct slice start);
    /* Delivers the next bytes of the response, borrowed for the call. */
    void (*on_response)(void *context, struct slice bytes);
    /* The exchange has ended and must not be used again. `problem` is NULL if the response is
     * complete. Otherwise it says why the response is truncated or missing. */
    void (*on_end)(void *context, const char *problem);
    /* Called when the caller may send more of a streamed (`open_ended`) request body. May be NULL
     * for other requests. */
    void (*on_writable)(void *context);
};

struct upstream_terms {
    const unsigned char *client; /* IP address of the original client. */
    size_t client_bytes;         /* Size of that address, 4 or 16. */
    bool repeatable;             /* The request is safe to execute twice. */
    bool waits;                  /* The request is a blocking query. */
    bool stale;                  /* As in struct upstream_request. */
    bool open_ended;             /* More of the body will follow through upstream_send. */
};

/* Sends one raw HTTP request to a server and passes the raw response to `handlers`. Takes ownership
 * of `request`, even on failure. `handlers` is borrowed until the exchange ends with on_end or
 * upstream_close. Returns NULL if memory runs out. */
struct upstream_exchange *upstream_open(struct upstream *upstream,
                                        const struct upstream_terms *terms, struct buffer *request,
                                        const struct upstream_handlers *handlers, void *context);
/* Queues a copy of `bytes` as the next part of a streamed (`open_ended`) request body. Returns
 * false if the caller should wait for on_writable before it sends more. */
bool upstream_send(struct upstream_exchange *exchange, struct slice bytes);
/* Makes a blocking query return its current result soon, by resending it with a minimal ?wait. Has
 * no effect on other requests. */
void upstream_hurry(struct upstream_exchange *exchange);
/* Stops delivering the response. No data is lost, because flow control makes the server wait. */
void upstream_pause(struct upstream_exchange *exchange);
/* Resumes delivering the response after upstream_pause. */
void upstream_resume(struct upstream_exchange *exchange);
/* Abandons and frees the exchange without calling on_end. */
void upstream_close(struct upstream_exchange *exchange);

/* --- the agent's own requests --- */

/* A request for upstream_call(). The request's data is borrowed only until that function
 * returns. */
struct upstream_request {
    const char *method;
    struct slice target; /* Path and query, already URL-encoded. */
    /* ACL token secret, which must be a valid header value. Empty for no token. */
    struct slice token;
    struct slice body;
    /* If both are set, the request is a blocking query that waits for up to `wait_ms` for a result
     * newer than `index`. upstream_call adds ?index and ?wait to the target, and derives the
     * timeout from `wait_ms`. */
    uint64_t index;
    uint64_t wait_ms;
    /* Timeout for the response to any other request, or 0 for UPSTREAM_TIMEOUT_MS. */
    uint64_t timeout_ms;
    /* Maximum size of the response. The call fails if the response is larger. 0 selects
     * UPSTREAM_RESPONSE_BYTES_MAX. */
    size_t response_bytes_max;
    /* The request is safe to execute twice, so it is retried if the server fails. GET requests are
     * retried unless `once` is set. */
    bool repeatable;
    /* Send the request only once: if its connection is lost, the call fails instead of being
     * retried on another server. Use this for a blocking query whose ?index may mean nothing to the
     * next server, because the cluster may have been rebuilt meanwhile. */
    bool once;
    /* The timeout starts again while the server is fit. Use this for a request that may wait
     * for a restore. The server limits every other wait. */
    bool patient;
    bool stale;      /* The request is a stale read, and follows upstream_move_stale_reads. */
    bool translates; /* Another datacenter is to respond with WAN addresses. */
    bool for_client; /* A client's request waits for the response, so the agent backs off less. */
};

/* The result of a call. It is valid only during the upstream_done callback. */
struct upstream_response {
    unsigned status;    /* HTTP status, or 0 if the call failed. `body` then holds the reason. */
    uint64_t index;     /* Value of X-Consul-Index, or 0 if it is absent. */
    struct slice body;  /* The complete response body. */
    const char *server; /* Name of the server that responded, or NULL. */
    bool hidden;        /* ACLs may have removed records from the response. */
    bool resent; /* The request was sent more than once. An earlier copy may still take effect. */
};

struct upstream_call;
/* Receives the result of a call. The call is freed afterwards and must not be cancelled any
 * more. */
typedef void (*upstream_done)(void *context, const struct upstream_response *response);

/* Sends one request to the current server. `done` is called exactly once, in a later event loop
 * iteration, unless the call is cancelled. Returns NULL without calling `done` if memory runs
 * out. */
struct upstream_call *upstream_call(struct upstream *upstream,
                                    const struct upstream_request *request, upstream_done done,
                                    void *context);
/* Cancels and frees a pending call without invoking its callback. The server may still execute the
 * request. Accepts NULL. */
void upstream_cancel(struct upstream_call *call);

#endif
