#ifndef SERVER_GOSSIP_POOL_H
#define SERVER_GOSSIP_POOL_H

/* The gossip protocol (gossip.h) on sockets: UDP and TCP on one port, on the loop. Keeps this
 * member in its pool: addresses to join that no living member has are asked again and again, so
 * that neither a late start nor a long cut leaves two pools where there should be one. */

#include <uv.h>

#include "kv/util/errmsg.h"
#include "server/gossip/core/gossip.h"

enum {
    POOL_EXCHANGES_MAX = 512,                   /* connections at one time */
    POOL_EXCHANGE_BYTES_MAX = 64 * 1024 * 1024, /* received and not yet whole, of all of them */
    POOL_ADDRESSES_MAX = 64,                    /* that one name may have */
    POOL_JOIN_MS = 30 * 1000,                   /* between attempts to join, */
    POOL_JOIN_ALONE_MS = 1000,                  /* and while nobody is there: at first, */
    POOL_JOIN_ALONE_MS_MAX = 8000,              /* and after many in vain */
    POOL_KNOWN_ASKED = 3,                       /* of the known addresses, in each attempt */
    POOL_SILENCE_MS = 3000,     /* without a word: the others may soon hold this member for dead */
    POOL_REPEAT_MS = 60 * 1000, /* a complaint */
};

struct pool;

/* Texts and tags are borrowed for pool_new, the loop and `host` for the pool's life. */
struct pool_options {
    uv_loop_t *loop;
    struct gossip_options gossip; /* seed, nonce and host are the pool's */
    const char *bind_addr;        /* where to listen, on gossip.address.port */
    const char *const *join;      /* "host" or "host:port" */
    size_t join_count;
    const char *const *known; /* "ip:port" of former members: asked while nobody is there */
    size_t known_count;
    uint32_t join_interval_ms;       /* retry_interval; 0: POOL_JOIN_MS */
    uint32_t join_attempts_max;      /* retry_max: so many intervals without anybody; 0: for ever */
    void (*on_alone)(void *context); /* these have passed; NULL without join_attempts_max */
    void (*on_event)(void *context, const struct gossip_event *event);
    /* Somebody is heard after POOL_SILENCE_MS without a word: this member was cut off, or stood
     * still. It comes before the core hears it, and may change the core. May be NULL. */
    void (*on_back)(void *context);
    /* As in struct gossip_callbacks. */
    const char *(*refuse)(void *context, const struct gossip_member *newcomer);
    void *context;
};

int pool_new(const struct pool_options *options, struct pool **out, struct errmsg *err);
/* Is silent from now on; its memory goes in a later turn of the loop. NULL is accepted. */
void pool_free(struct pool *pool);

/* The core, to look in and to change it: `now_us` is pool_now_us(). After a change call
 * pool_wake(). */
struct gossip *pool_gossip(struct pool *pool);
uint64_t pool_now_us(void);
void pool_wake(struct pool *pool);

/* Asks the members at an address to let this one in. done(context, NULL) when one has, else with
 * the last reason; not from inside this function. */
void pool_join(struct pool *pool, const char *address,
               void (*done)(void *context, const char *failure), void *context);

#endif
