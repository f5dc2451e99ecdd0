/* Delays a join until this cluster's servers have hidden from Consul's agents. */

#include "server/gossip/wary_join.h"

#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/gossip/pool.h"

/* Hiding needs a leader. Without one the join goes ahead, and the servers reject the agents' calls.
 */
enum { WARY_JOIN_HIDE_MS = 10 * 1000 };

struct wary_join {
    LIST_ENTRY(wary_join) entry;
    struct wary_joins *joins;
    uint64_t since_ms;
    void (*done)(void *context, const char *failure);
    void *context;
    char address[];
};

/* Hands the join to the pool, or fails it. After a failure, join->joins may have been freed. */
static void join_end(struct wary_join *join, const char *failure)
{
    if (failure == NULL) {
        pool_join(membership_pool(join->joins->membership), join->address, join->done,
                  join->context);
    } else {
        join->done(join->context, failure);
    }
    free(join);
}

static void join_on_peeked(void *context, const char *failure)
{
    struct wary_join *join = context;

    if (failure != NULL || !join->joins->consul_ahead) {
        join_end(join, failure);
        return;
    }
    join->joins->consul_ahead = false;
    join->since_ms = uv_now(join->joins->loop);
    LIST_INSERT_HEAD(&join->joins->waiting, join, entry);
}

void wary_joins_start(struct wary_joins *joins, const char *address,
                      void (*done)(void *context, const char *failure), void *context)
{
    const size_t size = strlen(address) + 1;
    struct wary_join *join = malloc(sizeof(*join) + size);

    if (join == NULL) {
        done(context, "out of memory");
        return;
    }
    *join = (struct wary_join){.joins = joins, .done = done, .context = context};
    memcpy(join->address, address, size);
    pool_peek(membership_pool(joins->membership), address, join_on_peeked, join);
}

static bool servers_are_hidden(const struct membership *membership)
{
    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *server = membership_at(membership, i);

        if (server->status == MEMBER_ALIVE &&
            !slice_equal(member_tag(server, "role"), SLICE_LITERAL("node"))) {
            return false;
        }
    }
    return true;
}

void wary_joins_resume(struct wary_joins *joins, const char *failure)
{
    for (struct wary_join *join = LIST_FIRST(&joins->waiting), *next; join != NULL; join = next) {
        next = LIST_NEXT(join, entry);
        if (failure != NULL || servers_are_hidden(joins->membership) ||
            duration_since_ms(join->since_ms, uv_now(joins->loop)) >= WARY_JOIN_HIDE_MS) {
            LIST_REMOVE(join, entry);
            join_end(join, failure);
        }
    }
}
