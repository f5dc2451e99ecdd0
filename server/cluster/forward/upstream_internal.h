#ifndef SERVER_CLUSTER_FORWARD_UPSTREAM_INTERNAL_H
#define SERVER_CLUSTER_FORWARD_UPSTREAM_INTERNAL_H

/* The state that the choice of a server (upstream.c) shares with the requests that are sent to it
 * (upstream_exchange.c and upstream_call.c). */

#include <sys/queue.h>

#include "server/cluster/forward/upstream.h"
#include "server/net/mux_conn.h"

/* A server of this datacenter is probed if a request has waited this long, and nothing at all has
 * arrived from that server meanwhile. */
enum { UPSTREAM_QUIET_MS = 250 };

enum {
    /* Initial delay before a failed server is tried again. It doubles with each failure. */
    UPSTREAM_RETRY_MS_MIN = 50,
    /* Maximum delay before a failed server is tried again, and before any attempt to connect while
     * a client is waiting. */
    UPSTREAM_RETRY_MS_MAX = 1000,
    /* While no client is waiting, an attempt that would probably only cost a server a handshake is
     * delayed by up to this long. */
    UPSTREAM_BACKOFF_MS = 8000,
    /* After all servers have failed, the agents without a waiting client spread their return over
     * this time for each agent, up to the maximum. It is about the time that a handshake takes. */
    UPSTREAM_SPREAD_MS = 3,
    UPSTREAM_SPREAD_MS_MAX = 15000,
    UPSTREAM_MEMBER_SPREAD_MS_MAX = 5000, /* The maximum for an agent with a Patroni member. */
};

struct upstream_peer {
    struct uuid id;
    char name[256];
    char address[64];
    uint16_t port;
    bool consul;
    bool doubtful;
    struct sockaddr_storage endpoint;
    uint64_t retry_ms; /* The server is not dialed before this time (uv_now). */
    /* How long this server will be avoided after its next failure. The delay doubles with each
     * failure. */
    uint64_t pause_ms;
    /* Before this time, the server is dialed only if a client is waiting. */
    uint64_t idle_retry_ms;
};

/* A connection to a server. */
struct line {
    LIST_ENTRY(line) entry;
    struct upstream *upstream;
    struct mux_conn *mux_conn;
    struct uuid server;
    struct sockaddr_storage endpoint;
    bool consul;      /* The server runs Consul, so its requests go through a bridge. */
    bool doubtful;    /* The last value of upstream_server.doubtful. */
    uint32_t cluster; /* The server's hello_cluster_bits, or 0 if it has reported none. */
    bool up;
    /* This connection was dialed to spread the load over the servers, so it replaces the current
     * connection as soon as it is established. */
    bool preferred;
    bool unfit;         /* The server has reported that it cannot serve requests. */
    bool silent;        /* The server's reply to a ping is overdue. */
    bool retired;       /* The connection only finishes its requests, and gets no new ones. */
    uint64_t usable_ms; /* The connection does not become the current one before this time. */
    uint64_t needed_ms; /* When upstream_probe last asked for a sign of life. */
    uint64_t probed_ms; /* When the unanswered probe began, or 0 if there is none. */
    uint64_t pinged_ms; /* When that probe last sent a ping. */
    uint64_t dialled_ms;
    uint64_t backoff_ms; /* A random part of UPSTREAM_BACKOFF_MS; see upstream_backs_off. */
    uint64_t slowest_ms; /* The longest time that the handshake or a probe has taken. */
    uint64_t leader;     /* A hash of the leader that a Consul server last reported, or 0. */
};

enum exchange_state {
    EXCHANGE_WAITING, /* Waiting for a server. */
    EXCHANGE_SENT,
    EXCHANGE_DROPPED,   /* The caller has not accepted the response. */
    EXCHANGE_RESPONDED, /* The response has started to arrive. */
};

struct upstream_exchange {
    TAILQ_ENTRY(upstream_exchange) entry; /* Entry in upstream->waiting. */
    LIST_ENTRY(upstream_exchange) member; /* Entry in upstream->exchanges. */
    struct upstream *upstream;
    const struct upstream_handlers *handlers;
    void *context;
    enum exchange_state state;
    bool repeatable, waits, stale, open_ended;
    /* `paused` means that the caller has stopped the delivery of the response with upstream_pause.
     * `crowded` means that too much of a streamed request body is still unsent, so the caller must
     * wait for the on_writable callback before it sends more. */
    bool paused, crowded;
    bool writing;
    bool hurried; /* The blocking query must not wait any more (upstream_hurry). */
    bool surplus; /* The exchange exceeds upstream_options.exchanges_max, and is about to fail. */
    bool closed;  /* The caller has closed the exchange or has received on_end. */
    bool own;     /* No client waits for this request of the agent (upstream_call). */
    bool bridged; /* `stream` is a bridge (bridge.h). */
    struct uuid server;
    /* The connection of the last attempt. It may be gone, so it is only compared. */
    const struct mux_conn *mux_conn;
    unsigned tries;
    bool resent;           /* An earlier attempt may have reached a server. */
    uint64_t begin_ms;     /* The time from which the ?wait of a blocking query is measured. */
    uint64_t try_ms;       /* Time of the last attempt. */
    uint64_t give_up_ms;   /* Deadline for finding a server. */
    uint64_t deadline_ms;  /* No attempt for a client begins after this time. */
    struct buffer request; /* The request, kept for a retry until the response starts. */
    /* Offset of the HTTP request line in `request`. The buffer starts with the IP address of the
     * original client. */
    size_t request_at;
    struct buffer more; /* Unsent data of a request whose body is streamed. */
    struct stream_write write;
    /* Must be the last field. A yamux channel needs only the first part of struct stream, so the
     * rest is not allocated. */
    struct stream stream;
};

struct upstream {
    struct upstream_options options;
    struct mux_conns mux_conns;
    struct buffer hello;
    uint32_t cluster; /* This agent's hello_cluster_bits, or 0 to accept any server. */
    bool displaced;   /* See upstream_is_displaced. */
    bool refused;     /* See upstream_take_refusal. */
    bool only_consul; /* See upstream_set_only_consul. */
    bool awaits_site; /* See upstream_set_awaits_site. */
    struct upstream_peer servers[UPSTREAM_SERVERS_MAX];
    size_t server_count;
    LIST_HEAD(, line) lines;
    struct line *line;       /* The connection for new requests, or NULL if none is up. */
    struct line *stale_line; /* The choice of upstream_move_stale_reads, or NULL. */
    TAILQ_HEAD(, upstream_exchange) waiting;
    LIST_HEAD(, upstream_exchange) exchanges;
    size_t exchange_count; /* Number of exchanges that are not closed. */
    LIST_HEAD(, upstream_call) calls;
    /* The pending request for a Consul server's leader, and the connection that it has taken. */
    struct upstream_call *leader_call;
    const struct mux_conn *leader_conn;
    uint64_t leader_asked_ms;
    uv_timer_t timer;
    uint64_t dialled_ms;
    uint64_t queried_until_ms; /* DNS counts as a waiting client until this time. */
    size_t agent_count;        /* See upstream_set_crowd. */
    bool has_member;
    /* A random number below UPSTREAM_SPREAD_MS_MAX that is fixed for this agent. */
    uint32_t spread;
    uint64_t rebalance_ms;
    uint64_t spare_until_ms; /* Unused connections to other servers stay open until this time. */
    /* The time since which no server of the other datacenter has responded, or UINT64_MAX while one
     * responds. */
    uint64_t lost_ms;
    /* Called when the agent connects to a server after having had no connection. Set by
     * upstream_watch. */
    void (*on_connected)(void *context);
    void *on_connected_context;
    char problem[160]; /* Description of the last connection failure. */
    bool freed;
    unsigned closing_count; /* How many of `mux_conns` and `timer` have not finished closing. */
};

static inline bool upstream_is_remote(const struct upstream *upstream)
{
    return upstream->options.origin != NULL;
}

/* --- upstream.c --- */
/* Returns the name of the server with this ID, or NULL if it is not listed. */
const char *upstream_name(const struct upstream *upstream, const struct uuid *id);
/* Returns the connection for stale reads, or NULL if there is none. */
struct line *upstream_stale_line(const struct upstream *upstream);
/* Stops using the current connection for new requests. */
void upstream_retire(struct upstream *upstream);
/* Moves new requests to another server, if `id` is the current server and another exists. */
void upstream_avoid(struct upstream *upstream, const struct uuid *id);
/* Makes the timer fire within `after_ms` milliseconds. */
void upstream_look(struct upstream *upstream, uint64_t after_ms);

/* --- upstream_silence.c --- */
/* Probes the servers for which requests are waiting, and updates line.silent. Returns true if a
 * server has just become silent. It is only for the servers of this datacenter. */
bool upstream_find_silent(struct upstream *upstream, uint64_t now_ms);
/* Returns true if `line` promises a faster response than the current connection, which is silent.
 */
bool line_is_faster(const struct line *line, uint64_t now_ms);

/* --- upstream_backoff.c --- */
/* Returns a random number that is less than `below`, which must not be 0. */
uint32_t upstream_random(uint32_t below);
/* Returns a random time between half of `pause_ms` and all of it. */
uint64_t upstream_jitter_ms(uint64_t pause_ms);
/* Delays the next attempt to connect to `server`. `refused` is mux_conn_was_refused. */
void upstream_peer_failed(const struct upstream *upstream, struct upstream_peer *server,
                          bool refused, uint64_t now_ms);
/* Returns true if a client's request or a DNS query depends on a server. */
bool upstream_has_waiting_client(const struct upstream *upstream, uint64_t now_ms);
/* Returns true if an agent without a fit server must not dial a further one yet. */
bool upstream_backs_off(const struct upstream *upstream, uint64_t now_ms);
/* Implements mux_conn_handlers.waits. */
bool line_waits(struct mux_conn *mux_conn);

/* --- upstream_consul.c --- */
/* Checks that the Consul server in use still has its leader. Call it at least once a second. */
void upstream_check_consul(struct upstream *upstream, uint64_t now_ms);

/* --- upstream_exchange.c --- */
/* Repeats the blocking queries on this connection, or fails those that cannot be repeated. */
void upstream_interrupt_waits(struct upstream *upstream, const struct mux_conn *mux_conn);
/* Sends the requests that wait for a server on the current connection. */
void upstream_send_waiting(struct upstream *upstream);
/* Fails the requests that have waited too long for a server. */
void upstream_give_up(struct upstream *upstream, uint64_t now_ms);

#endif
