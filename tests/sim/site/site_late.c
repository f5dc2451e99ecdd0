/* Checks that a failed write never undoes a later one through the same agent. The write is delayed
 * in a paused server, in a cut link or in the agent itself, and its client gives up. */

#include <stdio.h>

#include "tests/sim/site/site_fault.h"

enum { ROUNDS = 6 };

#define LATE_KEY "/v1/kv/late"
#define WATCH_TIME (15 * SECOND) /* TCP delivers what was stuck in a link within this time. */

static int late_write(const struct node *node, const char *value, uint64_t timeout)
{
    const int status =
        http_call(node->host, "PUT", LATE_KEY, slice_from_text(value), timeout, NULL);

    trace("the write of \"%s\" through %s ends with status %d", value, node->host->name, status);
    return status;
}

/* Returns the server that the agent uses, or the leader if the agent is a server. */
static struct node *server_of(const struct node *node)
{
    bool stalled = false;
    const unsigned used = node->server ? 0 : net_servers_of(node->agent, &stalled);

    return used != 0 ? &site.nodes[__builtin_ctz(used)] : check_leader();
}

static void end_cut(void *context)
{
    (void)context;
    block(0, 0);
}

static void delay_writes(const struct node *node, struct node *server, uint64_t duration)
{
    if (one_in(2)) {
        trace("%s is suspended", server->host->name);
        server->agent->stopped_until = now + duration;
    } else {
        trace("the link between %s and %s is cut", node->host->name, server->host->name);
        node->host->blocked[server->host->index] = TRAFFIC_ALL;
        server->host->blocked[node->host->index] = TRAFFIC_ALL;
        site.partitioned = true;
        kernel_at(now + duration, end_cut, NULL);
    }
}

static void watch_value(const struct node *node, const char *expected, uint64_t until)
{
    struct buffer response = {0};

    for (; now < until; thread_sleep(500 * MS)) {
        if (http_call(node->host, "GET", LATE_KEY "?raw&consistent", SLICE_EMPTY, SECOND,
                      &response) == 200 &&
            !slice_equal(buffer_slice(&response), slice_from_text(expected)) &&
            check_exceeds(CHECK_READ, 1)) {
            fail("read: a failed write through %s has undone a later one: \"%.*s\"",
                 node->host->name, (int)response.size, response.data);
        }
    }
    buffer_deinit(&response);
}

static void late_round(unsigned round)
{
    struct node *node = one_in(4) ? &site.nodes[pick(0, site.server_count - 1)]
                                  : &site.applications[pick(0, APPLICATIONS - 1)];
    struct node *server = server_of(node);
    const uint64_t end = now + pick(3 * SECOND, 20 * SECOND);
    char value[TEXT_BYTES];

    if (server == NULL || server == node) {
        return;
    }
    if (one_in(2)) {
        (void)late_write(node, "first", SECOND); /* Otherwise the servers may not know the agent. */
    }
    delay_writes(node, server, end - now);
    (void)late_write(node, "failed", pick(150 * MS, one_in(2) ? SECOND : 8 * SECOND));
    thread_sleep(20 * MS); /* The next request must not overtake the end of that connection. */
    if (!node->server && one_in(3)) {
        node_kill(node, false);
        node_start(node);
    }
    (void)snprintf(value, sizeof(value), "later %u", round);
    while (late_write(node, value, pick(150 * MS, 2 * SECOND)) != 200) {
        thread_sleep(100 * MS);
    }
    watch_value(node, value, (end > now ? end : now) + WATCH_TIME);
}

void fault_late(void)
{
    thread_sleep(CONTACT_TIME_MAX);
    for (unsigned round = 0; round < ROUNDS; round++) {
        late_round(round);
    }
}
