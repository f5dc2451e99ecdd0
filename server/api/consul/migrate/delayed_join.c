/* Delays a join until this cluster's servers have hidden from Consul's agents. */

#include "server/api/consul/migrate/delayed_join.h"

#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/gossip/pool.h"

/* Hiding needs a leader. Without one the join goes ahead, and the servers reject the agents' calls.
 */
enum { DELAYED_JOIN_HIDE_MS = 10 * 1000 };

struct delayed_join {
    LIST_ENTRY(delayed_join) entry;
    struct delayed_joins *joins;
    struct membership *membership;
    uint64_t since_ms;
    void (*done)(void *context, const char *failure);
    void *context;
    char address[];
};

/* Hands the join to the pool, or fails it. After a failure, join->membership may have been freed.
 */
static void join_end(struct delayed_join *join, const char *failure)
{
    if (failure == NULL) {
        pool_join(membership_pool(join->membership), join->address, join->done, join->context);
    } else {
        join->done(join->context, failure);
    }
    free(join);
}

static void join_on_peeked(void *context, const char *failure)
{
    struct delayed_join *join = context;

    if (failure != NULL || !join->joins->consul_ahead) {
        join_end(join, failure);
        return;
    }
    join->joins->consul_ahead = false;
    join->since_ms = uv_now(join->joins->loop);
    LIST_INSERT_HEAD(&join->joins->waiting, join, entry);
}

void delayed_joins_start(struct delayed_joins *joins, struct membership *membership,
                         const char *address, void (*done)(void *context, const char *failure),
                         void *context)
{
    const size_t size = strlen(address) + 1;
    struct delayed_join *join = malloc(sizeof(*join) + size);

    if (join == NULL) {
        done(context, "out of memory");
        return;
    }
    *join = (struct delayed_join){
        .joins = joins, .membership = membership, .done = done, .context = context};
    memcpy(join->address, address, size);
    pool_peek(membership_pool(membership), address, join_on_peeked, join);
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

void delayed_joins_resume(struct delayed_joins *joins, const char *failure)
{
    for (struct delayed_join *join = LIST_FIRST(&joins->waiting), *next; join != NULL;
         join = next) {
        next = LIST_NEXT(join, entry);
        if (failure != NULL || servers_are_hidden(join->membership) ||
            duration_since_ms(join->since_ms, uv_now(joins->loop)) >= DELAYED_JOIN_HIDE_MS) {
            LIST_REMOVE(join, entry);
            join_end(join, failure);
        }
    }
}
