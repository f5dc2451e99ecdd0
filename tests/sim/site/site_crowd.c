/* Counts the requests that a hundred agents in doubt send to Patroni's replicas. The agents of the
 * crowd only look up the primary's name, and the checks of site_check*.c do not see them. */

#include <stdio.h>

#include "tests/sim/site/site_fault.h"

/* The interval of a site of this size, rounded up. */
#define INTERVAL (7 * SECOND)
/* This is well beyond the silence after which agents out of contact ask the replicas. */
#define OUTAGE_TIME (30 * SECOND)
#define NAMING_TIME_MAX (60 * SECOND)

static struct process *agents[CROWD_HOSTS];

/* Waits until every agent of the crowd names `primary` alone. */
static void await_name(const struct node *primary)
{
    const uint64_t end = now + NAMING_TIME_MAX;

    for (size_t i = 0; i < CROWD_HOSTS; i++) {
        while (check_look_up_primary(agents[i]) != node_bit(primary)) {
            if (now > end) {
                fail("asked: %s does not name %s", agents[i]->host->name, primary->host->name);
                return;
            }
            thread_sleep(100 * MS);
        }
    }
}

static const struct node *await_successor(const struct node *former)
{
    for (;; thread_sleep(100 * MS)) {
        for (const struct node *node = site.databases; node < site.applications; node++) {
            if (node != former && node->patroni->role == ROLE_PRIMARY) {
                return node;
            }
        }
    }
}

static void reset_counts(void)
{
    for (const struct node *node = site.databases; node < site.applications; node++) {
        node->patroni->requests = 0;
    }
}

/* Reports a violation unless the member has had from `low` to `high` requests. */
static void expect_requests(const char *scene, const struct node *member, unsigned low,
                            unsigned high)
{
    const unsigned count = member->patroni->requests;

    trace("%s: %s has had %u requests", scene, member->host->name, count);
    if (check_exceeds(CHECK_ASKED, count < low || count > high)) {
        fail("asked: %s has had %u requests in %s", member->host->name, count, scene);
    }
}

/* Reports a violation if any member but these two has had a request. */
static void expect_others_left_alone(const char *scene, const struct node *first,
                                     const struct node *second)
{
    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (node != first && node != second) {
            expect_requests(scene, node, 0, 0);
        }
    }
}

static void crowd_start(void)
{
    for (size_t i = 0; i < CROWD_HOSTS; i++) {
        struct node *node = &site.nodes[HOSTS_MAX + i];

        (void)snprintf(node->host->directory, sizeof(node->host->directory), "%s/%s",
                       site.directory, node->host->name);
        agents[i] = process_start(node->host, node_agent_main, node);
        thread_sleep(50 * MS);
    }
    await_name(primary_or_first());
    thread_sleep(INTERVAL);
}

static void crowd_block_servers(unsigned traffic)
{
    for (size_t host = HOSTS_MAX; host < ALL_HOSTS; host++) {
        for (size_t server = 0; server < site.server_count; server++) {
            hosts[host].blocked[server] = hosts[server].blocked[host] = traffic;
        }
    }
}

static void survive_outage(void)
{
    const struct node *primary = primary_or_first();

    reset_counts();
    site.failsafe = true;
    for (struct node *server = site.nodes; server < site.clients; server++) {
        node_kill(server, false);
    }
    thread_sleep(OUTAGE_TIME);
    await_name(primary);
    expect_requests("an outage", primary, 3 * CROWD_HOSTS, 20 * (OUTAGE_TIME / SECOND + 1));
    for (struct node *server = site.nodes; server < site.clients; server++) {
        node_start(server);
    }
    thread_sleep(CONTACT_TIME_MAX);
    site.failsafe = false;
    expect_others_left_alone("an outage", primary, NULL);
}

static void fail_over(void)
{
    struct node *former = primary_or_first();

    reset_counts();
    node_kill(former, true);
    await_name(await_successor(former));
    expect_others_left_alone("a failover", former, NULL);
    node_start(former);
}

/* The search costs a replica about one request of each agent, and ends with the new primary. */
static void switch_over_unseen(void)
{
    const struct node *former = primary_or_first();

    crowd_block_servers(TRAFFIC_SERVER);
    thread_sleep(2 * INTERVAL);
    reset_counts();
    former->patroni->switchover_requested = true;
    const struct node *successor = await_successor(former);

    await_name(successor);
    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (node != former && node != successor) {
            expect_requests("a search", node, CROWD_HOSTS / 2, 2 * CROWD_HOSTS);
        }
    }
    thread_sleep(SECOND);
    reset_counts();
    thread_sleep(2 * INTERVAL);
    expect_others_left_alone("the time after a search", former, successor);
    crowd_block_servers(0);
}

void fault_crowd(void)
{
    if (agents[0] == NULL) {
        crowd_start();
        survive_outage();
        fail_over();
    } else {
        switch_over_unseen();
    }
}
