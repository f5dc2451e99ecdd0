/* Reads from a server's store which services of its own node are tied to a Patroni cluster (the
 * node's "ties"), and passes the list to its agent. */

#include "server/daemon/primary/server_ties.h"

#include <stddef.h>

#include "kv/catalog/primary.h"
#include "server/state/primary/node_members.h"

/* Appends the ties of `node` in the encoding of agent_set_ties. Returns false if the store cannot
 * be read or memory runs out. */
static bool ties_list(struct store *store, struct slice node, struct buffer *out)
{
    struct primary_scan scan;
    struct primary_tie tie;
    struct store_txn txn;

    store_read_begin(store, &txn);
    primary_scan_node(&scan, &txn, node);
    while (primary_scan_next(&scan, &tie)) {
        buffer_put_string(out, tie.service_id);
        buffer_put_u32(out, tie.flags);
    }
    primary_scan_end(&scan);
    return store_read_end(&txn) == STORE_OK && !out->failed;
}

static void ties_update(struct server_ties *ties)
{
    struct buffer node = {0}, encoded = {0};

    if (ties->agent == NULL || ties->current) {
        return;
    }
    for (const char *at = ties->node; *at != '\0'; at++) {
        buffer_append_char(&node, slice_lower(*at));
    }
    if (!node.failed && ties_list(ties->store, buffer_slice(&node), &encoded)) {
        ties->current = agent_set_ties(ties->agent, buffer_slice(&encoded)) &&
                        watch_add_key(ties->watches, &ties->watch, STORE_TOPIC_PRIMARY,
                                      buffer_slice(&node)) == 0;
    }
    buffer_deinit(&node);
    buffer_deinit(&encoded);
}

/* After a failure, the agent keeps its list until the next tick. */
static void members_update(const struct server_ties *ties)
{
    struct buffer members = {0};
    struct store_txn txn;

    if (ties->agent == NULL || !agent_needs_members(ties->agent)) {
        return;
    }
    store_read_begin(ties->store, &txn);
    node_members_list(&txn, slice_from_text(ties->node), &members);
    if (store_read_end(&txn) == STORE_OK && !members.failed) {
        (void)agent_set_members(ties->agent, buffer_slice(&members));
    }
    buffer_deinit(&members);
}

void server_ties_tick(struct server_ties *ties)
{
    ties_update(ties);
    members_update(ties);
}

static void ties_on_wake(struct watch *watch)
{
    struct server_ties *ties = CONTAINER_OF(watch, struct server_ties, watch);

    ties->current = false;
    ties_update(ties);
}

void server_ties_start(struct server_ties *ties, struct agent *agent, struct store *store,
                       struct watch_table *watches, const char *node)
{
    *ties = (struct server_ties){.watch.on_wake = ties_on_wake,
                                 .agent = agent,
                                 .store = store,
                                 .watches = watches,
                                 .node = node};
    server_ties_tick(ties);
}

void server_ties_stop(struct server_ties *ties)
{
    if (ties->agent != NULL) {
        watch_remove(ties->watches, &ties->watch);
        ties->agent = NULL;
    }
}
