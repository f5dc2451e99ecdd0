#ifndef SERVER_GOSSIP_POOL_H
#define SERVER_GOSSIP_POOL_H

/* Runs the gossip core (gossip.h) on the event loop, with UDP and TCP on one port. The pool keeps
 * retrying every join address that does not belong to a live member. As a result, neither a late
 * start nor a long network partition leaves the cluster split into two pools. */

#include <uv.h>

#include "kv/util/errmsg.h"
#include "server/gossip/core/gossip.h"

enum {
    POOL_EXCHANGES_MAX = 512, /* Maximum number of concurrent gossip TCP connections. */
    /* Maximum total size of partly received messages on all gossip connections. */
    POOL_EXCHANGE_BYTES_MAX = 64 * 1024 * 1024,
    POOL_JOIN_MS = 30 * 1000, /* default interval between attempts to join */
    /* initial interval between attempts to join while this node has not found another live
     * member */
    POOL_JOIN_ALONE_MS = 1000,
    /* Maximum interval between attempts to join while this node has not found another live
     * member. */
    POOL_JOIN_ALONE_MS_MAX = 8000,
    /* Number of member addresses saved by an earlier run that are tried in each attempt to join. */
    POOL_KNOWN_TRIED = 3,
    /* If this node receives no gossip for this long, it assumes that it was cut off from the
     * network or stalled, and that the other members may have declared it dead. The next message
     * then triggers pool_handlers.on_back. */
    POOL_SILENCE_MS = 3000,
    /* In a large pool, an agent waits this long for one member's list before it tries another. */
    POOL_JOIN_PATIENCE_MS = 3000,
    POOL_SCAN_MS = 2000,        /* time that an address has to respond to pool_scan */
    POOL_REPEAT_MS = 60 * 1000, /* interval at which the same join failure is logged again */
};

struct pool;

struct pool_handlers {
    /* Called once if this member is still alone after join_attempts_max intervals. May be NULL if
     * join_attempts_max is 0. */
    void (*on_alone)(void *context);
    void (*on_event)(void *context, const struct gossip_event *event);
    /* Called when a message arrives after POOL_SILENCE_MS of silence. Such a silence means that
     * this member was cut off or stalled. The callback runs before the gossip core processes the
     * message, and may modify the core. May be NULL. */
    void (*on_back)(void *context);
    /* Called with the raw response to each join or peek that has failed. May be NULL. */
    void (*on_join_failed)(void *context, const struct gossip_address *from, struct slice response);
    /* Called after the pool's timer has fired, which is at least once per second. May be NULL. */
    void (*on_tick)(void *context);
    /* Decides whether a node that announces itself may be a member. Returns NULL to accept it, or
     * the reason for refusing it, as gossip_callbacks.refuse does. May be NULL. */
    const char *(*refuse)(void *context, const struct gossip_member *newcomer);
    /* See gossip_callbacks.is_outcast. May be NULL. */
    bool (*is_outcast)(void *context, const struct gossip_member *node, bool joining);
    /* See gossip_callbacks.reply. May be NULL. */
    void (*reply)(void *context, struct slice question, struct buffer *out);
    /* Called after the GOSSIP_EVENT_PEEKED events of each response. `requested` is true for
     * pool_peek(). Returns whether pool_screen_joins() applies to that pool. May be NULL. */
    bool (*on_peeked)(void *context, bool requested);
    /* If this is set, every join peeks first. It is called after on_peeked, and returns NULL to
     * proceed, or the reason for not joining that pool. `requested` is true for pool_join(). It may
     * modify the core. */
    const char *(*check_join)(void *context, bool requested);
    void *context;
};

/* Options for pool_new(). The strings and tags are borrowed only for that call. `loop` and
 * `context` must outlive the pool. */
struct pool_options {
    uv_loop_t *loop;
    /* Options for the gossip core. The pool fills in the seed, nonce and callbacks itself. */
    struct gossip_options gossip;
    const char *bind_addr;   /* address to listen on; the port is gossip.address.port */
    const char *const *join; /* addresses to join, in the forms of enum discovery_kind */
    size_t join_count;
    /* "ip:port" of the members that an earlier run knew. They are tried as join addresses while
     * this node has not found another live member. */
    const char *const *known;
    size_t known_count;
    /* time between attempts to join (retry_interval), or 0 for POOL_JOIN_MS */
    uint32_t join_interval_ms;
    /* retry_max: how many join intervals this member waits to find another member, or 0 for no
     * limit. */
    uint32_t join_attempts_max;
    /* Other members cannot contact this one until check_join has accepted a join, unless it has no
     * join addresses, or its own address is one of them. */
    bool closed;
    /* Run no timer while there are no other members, join addresses or connections. */
    bool sleeps_alone;
    struct pool_handlers handlers;
};

/* Creates a gossip core, listens on UDP and TCP, and starts joining. Returns 0 and stores the pool
 * in `out`; the caller frees it with pool_free(). On failure, returns a negative libuv error code
 * and fills `err`. */
int pool_new(const struct pool_options *options, struct pool **out, struct errmsg *err);
/* Closes the sockets without leaving the pool. The memory is freed in a later event loop iteration.
 * Accepts NULL. */
void pool_free(struct pool *pool);

/* Returns the gossip core, which the pool owns. Pass pool_now_us() as `now_us` to its functions,
 * and call pool_wake() after modifying it. */
struct gossip *pool_gossip(struct pool *pool);
/* Writes the text of an IP address, without the port. */
void pool_format_ip(const struct gossip_address *address, char out[INET6_ADDRSTRLEN]);
/* Returns the monotonic time, in microseconds, that the gossip core uses. */
uint64_t pool_now_us(void);
/* Reschedules the pool's timer for the core's next deadline. Call it after modifying the core. */
void pool_wake(struct pool *pool);

/* Lets another protocol use the UDP socket. `take` sees each datagram first, and returns true if
 * the datagram is not gossip. */
void pool_share(struct pool *pool, bool (*take)(void *context, struct slice datagram),
                void *context);
/* Sends a datagram from the gossip port. Errors are ignored, like a loss on the network. */
void pool_send(struct pool *pool, const struct sockaddr *to, struct slice datagram);

/* Joins the pool through `address` ("host" or "host:port"), which is borrowed for the call. `done`
 * is called once. Its `failure` argument is NULL if any of the host's IP addresses accepted the
 * join. Otherwise it is the last error, and is valid only during the callback. If the address is
 * invalid or the lookup cannot start, `done` is called before this function returns. */
void pool_join(struct pool *pool, const char *address,
               void (*done)(void *context, const char *failure), void *context);
/* Like pool_join(), but only reports the other pool's members with GOSSIP_EVENT_PEEKED. The
 * `address` of these events is that of the responder. */
void pool_peek(struct pool *pool, const char *address,
               void (*done)(void *context, const char *failure), void *context);
/* The receiver of the results of pool_scan(). */
struct pool_scan {
    /* Called for each IP address of the host, before it is contacted. `own` says that it is the
     * address that this member advertises. May be NULL. */
    void (*on_address)(struct pool_scan *scan, const struct gossip_address *address, bool own);
    /* Called once for each IP address other than this member's own, or once if the lookup fails.
     * `address` is "ip:port" and follows the GOSSIP_EVENT_PEEKED events of the response. It is NULL
     * if there was no valid response. */
    void (*on_result)(struct pool_scan *scan, const char *address);
    struct slice question; /* for gossip_peek; it is borrowed while anything is pending */
    size_t pending;        /* the number of calls of pool_scan() that have not finished */
    bool skips_members; /* The addresses of live members are not contacted, and have no result. */
};
/* Like pool_peek(), but can also contact the addresses of live members, and waits for at most
 * POOL_SCAN_MS. `scan` must stay valid until it has nothing pending or the pool is freed. */
void pool_scan(struct pool *pool, const char *address, struct pool_scan *scan);
/* Calls pool_scan() for each address of pool_options.join. */
void pool_scan_joins(struct pool *pool, struct pool_scan *scan);
/* Returns the element `index` of pool_options.join, or NULL if there is none. The pool owns it.
 * Only this pointer makes pool_scan() run an entry's program, and a copy of the text does not. */
const char *pool_join_address(const struct pool *pool, size_t index);
/* Returns whether an entry of pool_options.join still awaits its addresses from a program. */
bool pool_is_discovering(const struct pool *pool);
/* Joins again at once, as if this member had just started. If `known` is not NULL, that "ip:port"
 * replaces pool_options.known. */
void pool_rejoin(struct pool *pool, const char *known);
/* Sets whether each join begins with gossip_peek. Turn this on while there can be outcasts. */
void pool_peek_before_join(struct pool *pool, bool on);
/* While this is on, each automatic join peeks first, and is postponed if on_peeked returns true.
 * Turning it off repeats the postponed joins at once. */
void pool_screen_joins(struct pool *pool, bool on);
/* Returns whether a join waits for pool_screen_joins() to be turned off. */
bool pool_has_postponed_join(const struct pool *pool);

#endif
