#ifndef SERVER_AGENT_MIRROR_DNS_FEED_H
#define SERVER_AGENT_MIRROR_DNS_FEED_H

/* Runs one mirror (mirror.h) on the event loop. A feed owns the mirror's store, sends its requests
 * and saves it to disk for the next start. A client agent has a feed for its own datacenter, and
 * every agent has one for each other datacenter whose names are queried. */

#include <uv.h>

#include "dns/dns.h"
#include "kv/util/units.h"
#include "server/base/metrics.h"
#include "server/cluster/forward/router.h"
#include "server/config/config.h"

/* The parts of an agent that all its feeds use. The pointers are borrowed until dns_feed_free. */
struct dns_feed_agent {
    uv_loop_t *loop;
    const struct config *config;
    struct metrics *metrics;
    struct upstream *upstream; /* The servers of the own datacenter. */
    /* A server sets these three instead, for the mirrors of other datacenters. */
    struct router *router;
    struct consensus *consensus;
    struct store *store;
    void *context;
    /* Returns the DNS responder, or NULL. The responder starts after the feeds and stops before
     * them. */
    struct dns_server *(*responder)(void *context);
    /* Called when ACLs have denied a request or hidden a part of its result. */
    void (*on_denied)(void *context);
};

/* All pointers are borrowed until dns_feed_free. */
struct dns_feed_options {
    struct dns_feed_agent agent;
    const char *datacenter; /* NULL for this agent's own. It must pass dns_datacenter_valid. */
    /* The mirror stands in for the store of a server that is behind. It is not saved, and accepts
     * no stale reads, because both could be even older than that store. */
    bool temporary;
    void *context;
    /* These two are the callbacks of struct mirror_options. */
    uint32_t (*queried_s)(void *context, enum dns_mirror_kind kind, struct slice name);
    void (*on_confirmed)(void *context, bool good);
    /* Called after the feed has handled a response or a failure. It may pause the feed. May be
     * NULL. */
    void (*on_response)(void *context, const struct upstream_response *response);
};

struct dns_feed;

/* Returns the time of the DNS responder's clock, in milliseconds. */
static inline uint64_t dns_feed_now_ms(void)
{
    return uv_hrtime() / NS_PER_MS;
}

/* Returns for how many milliseconds after a start lookups wait for current data, before they use
 * saved data. */
uint64_t dns_feed_withhold_ms(const struct config *config);
/* Returns true if an earlier run has mirrored `datacenter`, which must pass dns_datacenter_valid.
 */
bool dns_feed_is_saved(const struct config *config, const char *datacenter);
/* Deletes the mirrors of all datacenters that earlier runs have saved. Call it before any feed is
 * created. Failures are logged. */
void dns_feed_discard_saved(const struct config *config);
/* Creates a feed with the entries that an earlier run has saved, unless their last contact with
 * the servers was over 30 days ago. Nothing is fetched before the first dns_feed_tick. Returns NULL
 * and sets `err` on failure. */
struct dns_feed *dns_feed_new(const struct dns_feed_options *options, struct errmsg *err);
/* Cancels the requests, saves the mirror and frees the feed in a later loop iteration. The DNS
 * threads must have stopped. Accepts NULL. */
void dns_feed_free(struct dns_feed *feed);

/* Returns the store, which is valid until dns_feed_free. */
struct store *dns_feed_store(const struct dns_feed *feed);
/* Returns the last time at which the mirror was known to be up to date, as dns_remote.fresh_ms. */
int64_t dns_feed_fresh_ms(const struct dns_feed *feed);
/* Returns true if the servers of the own datacenter keep the mirror current: the agent has a fit
 * server, and mirror_is_subscribed is true. */
bool dns_feed_is_in_contact(const struct dns_feed *feed);
/* Like mirror_withholds. */
bool dns_feed_withholds(const struct dns_feed *feed);
/* Like mirror_want. Call dns_feed_tick afterwards. */
void dns_feed_want(struct dns_feed *feed, enum dns_mirror_kind kind, struct slice name);
/* Like mirror_set_leaderless. */
void dns_feed_set_leaderless(struct dns_feed *feed, bool leaderless);
/* Like mirror_clear. */
void dns_feed_clear(struct dns_feed *feed);
/* Sends the requests that are due. */
void dns_feed_tick(struct dns_feed *feed);
/* Like mirror_confirm and mirror_refresh, but they also send the requests. */
void dns_feed_confirm(struct dns_feed *feed);
void dns_feed_refresh(struct dns_feed *feed);

/* Stops all requests, and abandons a confirmation. The store keeps its entries. The functions above
 * that send requests do nothing until dns_feed_resume. */
void dns_feed_pause(struct dns_feed *feed);
/* Resumes a paused feed, and treats its entries as if they had been loaded from disk. Does nothing
 * unless the feed is paused. Returns false if memory runs out. */
bool dns_feed_resume(struct dns_feed *feed);

#endif
