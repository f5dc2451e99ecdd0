#ifndef SERVER_GOSSIP_POOL_INTERNAL_H
#define SERVER_GOSSIP_POOL_INTERNAL_H

/* The state that the pool's sockets (pool.c) share with its joins (pool_join.c). */

#include <sys/queue.h>

#include "server/gossip/discovery.h"
#include "server/gossip/pool.h"
#include "server/net/stream.h"

#define LOG_MODULE "agent.gossip"
#define SHUTTING_DOWN "this agent is shutting down"

enum { MS_US = 1000 };

/* One request and its response over a TCP connection. */
struct exchange {
    LIST_ENTRY(exchange) entry;
    struct pool *pool;
    struct stream stream;
    struct stream_write write;
    struct buffer sent;     /* our request or response */
    struct buffer received; /* the peer's request or response */
    struct gossip_scan scan;
    struct gossip_address peer;
    uint64_t deadline_us;
    struct join *join; /* the join attempt that this exchange belongs to, or NULL */
    /* This node opened the connection and sends the request. If false, it accepted the connection
     * and sends the response. */
    bool outgoing;
    bool peeks; /* The request is that of gossip_peek, and the join follows. */
};

/* An attempt to join. It resolves a host name and then contacts each of its addresses. */
struct join {
    LIST_ENTRY(join) entry; /* in pool->resolving, until the lookup has ended */
    struct pool *pool;
    struct resolve *lookup;
    struct discovery *discovery; /* is set instead of `lookup` if a program lists the addresses */
    char address[256];
    size_t waiting; /* number of exchanges in progress */
    /* Do not log it if this attempt fails. Set for an address that an earlier run saved, which may
     * be long obsolete. */
    bool quiet;
    bool only_peeks;        /* set by pool_peek */
    struct pool_scan *scan; /* set by pool_scan */
    bool joined;
    struct errmsg failure;
    /* Receives the result of a join requested with pool_join(). NULL for the pool's automatic
     * attempts. */
    void (*done)(void *context, const char *failure);
    void *context;
};

/* A list of addresses that owns its strings. */
struct addresses {
    char **texts;
    size_t count;
};

struct pool {
    uv_loop_t *loop;
    struct gossip *gossip;
    struct pool_handlers handlers;
    bool (*take)(void *context, struct slice datagram); /* see pool_share */
    void *take_context;
    uv_udp_t udp;
    uv_timer_t timer;
    struct stream_listener listener;
    /* Source address of outgoing TCP connections. It has the same IP address that the UDP socket is
     * bound to. */
    struct sockaddr_storage source;
    size_t handles; /* number of open handles */
    bool closing;
    bool sleeps_alone;
    LIST_HEAD(exchanges, exchange) exchanges;
    size_t exchange_count;
    size_t exchange_bytes;
    struct addresses join;
    struct discovery **discoveries;   /* for each element of `join`; NULL if it has no program */
    LIST_HEAD(joins, join) resolving; /* attempts that wait for a lookup */
    struct addresses known;
    size_t known_next;
    uint32_t join_interval_ms;
    /* current interval between attempts to join, used while this node has not found another live
     * member */
    uint32_t join_alone_ms;
    uint64_t join_us;             /* time of the next attempt to join */
    bool defers_known;            /* The next attempt to join omits the saved addresses. */
    struct gossip_address peeked; /* the sender of the latest response to a peek */
    bool peeks;                   /* set by pool_peek_before_join */
    bool screens;                 /* set by pool_screen_joins */
    bool postponed;               /* A join waits for `screens` to be cleared. */
    bool joined; /* A join has succeeded, so we have received a member's full state. */
    /* when to report through on_alone that no other member has been found within retry_max, or
     * GOSSIP_NEVER */
    uint64_t alone_us;
    uint64_t heard_us;     /* when a message last arrived from any sender */
    uint64_t ticked_us;    /* when the timer last fired */
    uint64_t failed_us;    /* when a repeated join failure was last logged */
    struct errmsg failure; /* the most recently logged join failure */
    char datagram[GOSSIP_PACKET_BYTES_MAX];
};

/* --- pool.c --- */
/* Converts a socket address. The result has no IP address if the family is unknown. */
struct gossip_address pool_address_from(const struct sockaddr *from);
/* Opens a connection and sends `request`. Returns false if no exchange could be created. */
bool pool_request(struct pool *pool, const struct gossip_address *to, struct slice request,
                  struct join *join, bool peeks);
/* Makes the pool's timer fire in the next iteration of the event loop. */
void pool_wake_now(struct pool *pool);

/* --- pool_join.c --- */
/* Copies `texts` into the empty list `out`. Returns false if memory runs out. */
bool pool_addresses_copy(struct addresses *out, const char *const *texts, size_t count);
void pool_addresses_free(struct addresses *addresses);
/* Creates pool->discoveries from pool->join. Returns false if memory runs out. */
bool pool_discoveries_new(struct pool *pool);
/* Kills the programs, and frees pool->discoveries. It may be called again. */
void pool_discoveries_free(struct pool *pool);
/* Processes the response to a peek, and continues the join. Returns false with a message in `err`
 * if the response is invalid or its pool must not be joined. */
bool pool_join_on_peeked(struct exchange *exchange, struct errmsg *err);
/* Reports the result of an attempt and frees it, unless it still has exchanges in progress. */
void pool_join_finish(struct join *join);
/* Starts the join attempts that are due. Configured addresses are always retried, so that the two
 * halves of a partitioned pool find each other again. Saved addresses are tried only while this
 * member is alone. */
void pool_join_all(struct pool *pool, uint64_t now_us);
/* Abandons the attempts that wait for a lookup. */
void pool_join_cancel(struct pool *pool);

#endif
