#ifndef SERVER_RECONCILE_RECONCILE_H
#define SERVER_RECONCILE_RECONCILE_H

/* Every server tells the others which members it holds for failed; the leader brings all members
 * into the catalog: their nodes, their serfHealth check, and the servers' "consul" service. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "server/reconcile/reconcile_rules.h"

struct membership;
struct metrics;
struct replica;

enum {
    RECONCILE_MS = 10 * 1000, /* how often all members are looked at, if nothing happens */
    RECONCILE_SHARE = 10,     /* of the loop's time: one part in so many */
    RECONCILE_SEEK_MAX = 8,   /* addresses of unknown members that one look tries */
};

/* What may change while it runs: the configuration's keys of these names. */
struct reconcile_limits {
    uint32_t session_check_grace_ms;
    bool leave_ends_sessions;
};

/* All borrowed until reconcile_stop. */
struct reconcile_options {
    uv_loop_t *loop;
    struct replica *replica;
    struct membership *membership;
    struct store *store;
    struct metrics *metrics;
    const char *datacenter;
    struct reconcile_limits limits;
};

/* Zeroed memory is one that is stopped. */
struct reconcile {
    struct reconcile_options options;
    uv_timer_t timer;
    bool running;
    struct reconcile_proposal *proposals;
    unsigned in_flight;       /* commands that were not answered yet */
    bool again;               /* something changed meanwhile: compare once they are */
    uint64_t leader_since_ms; /* 0: not the leader */
    uint64_t rest_ms;         /* no look before this time */
    uint64_t wake_ms;         /* a verdict changes by itself then */
    struct reconcile_orphans orphans;
    size_t sought; /* strangers whose addresses were tried, in the order of the catalog */
    size_t seen;   /* by this look */
};

/* Compares from now on; the first time on the next turn of the loop. */
void reconcile_start(struct reconcile *reconcile, const struct reconcile_options *options);
/* A member appeared, failed, came back or left, or leadership changed: compares on the next turn of
 * the loop. No effect on one that is stopped. */
void reconcile_soon(struct reconcile *reconcile);
void reconcile_set_limits(struct reconcile *reconcile, const struct reconcile_limits *limits);
/* The memory must stay until the loop has closed the timer. No effect on one that is stopped. */
void reconcile_stop(struct reconcile *reconcile);

#endif
