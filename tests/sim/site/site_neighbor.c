/* A second cluster, "staging", on the site's network and with the same datacenter name. It has one
 * server and one client agent. The faults in this file move a host from one cluster to the other,
 * and check that the clusters stay apart. */

#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "tests/sim/site/site.h"

#define STAGING_KEY "/v1/kv/staging"

/* An agent of staging. The checks of site_check*.c do not see it. */
struct guest {
    const char *name;
    bool server;
    struct host *host;
    const struct host *join;
    char directory[sizeof(hosts->directory)];
    struct process *agent;
};

static struct guest server = {.name = "staging-server", .server = true};
static struct guest client = {.name = "staging-client"};
static struct guest moved; /* a client agent of the site that has been moved to staging */

static uint64_t pick(uint64_t low, uint64_t high)
{
    return random_from(&site.random, low, high);
}

static void guest_main(void *context)
{
    const struct guest *guest = context;
    struct buffer argument = {0};

    buffer_printf(&argument, "-hcl=node_name = \"%s\"\nbind_addr = \"%s\"\nretry_join = [\"%s\"]\n",
                  guest->name, guest->host->address, guest->join->address);
    buffer_append_text(&argument, "retry_interval = \"1s\"\ndata_dir = \"");
    buffer_append_text(&argument, guest->directory);
    buffer_append_text(&argument, "\"\n");
    if (guest->server) {
        buffer_append_text(&argument,
                           "server = true\nbootstrap_expect = 1\nports { serf_wan = -1 }\n");
    }
    buffer_append_char(&argument, '\0');
    node_run_agent(argument.data);
}

/* Starts the agent on `host`, and kills it first if it is running. */
static void guest_start(struct guest *guest, struct host *host)
{
    if (guest->directory[0] == '\0') {
        (void)snprintf(guest->directory, sizeof(guest->directory), "%s/%s", site.directory,
                       guest->name);
    }
    process_kill(guest->agent);
    trace("%s starts in staging, at %s", guest->name, host->address);
    memcpy(host->directory, guest->directory, sizeof(host->directory));
    guest->host = host;
    guest->agent = process_start(host, guest_main, guest);
}

/* Reports a violation if the agent on `host` finds `key`, or lists a member named `member`. */
static void check_apart(const struct host *host, const char *key, const char *member)
{
    struct buffer members = {0};

    if (http_call(host, "GET", key, SLICE_EMPTY, 100 * MS, NULL) == 200 &&
        check_exceeds(CHECK_CLUSTER, 1)) {
        fail("cluster: the agent at %s uses a server of the other cluster", host->address);
    }
    if (http_call(host, "GET", "/v1/agent/members", SLICE_EMPTY, 100 * MS, &members) == 200 &&
        memmem(members.data, members.size, member, strlen(member)) != NULL &&
        check_exceeds(CHECK_CLUSTER, 1)) {
        fail("cluster: the agent at %s has a member of the other cluster", host->address);
    }
    buffer_deinit(&members);
}

/* Checks all agents of both clusters about twice a second, for `duration`. */
static void watch(uint64_t duration)
{
    const struct guest *const guests[] = {&server, &client, &moved};

    for (const uint64_t end = now + duration; now < end; thread_sleep(500 * MS)) {
        for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
            if (node_runs(node)) {
                check_apart(node->host, STAGING_KEY "?stale", "\"staging-");
            }
        }
        for (size_t i = 0; i < sizeof(guests) / sizeof(guests[0]); i++) {
            if (guests[i]->agent != NULL && !guests[i]->agent->dead) {
                check_apart(guests[i]->host, "/v1/kv/service?keys&stale", "\"db1\"");
            }
        }
    }
}

/* Reports a violation unless the agent writes to staging within CONTACT_TIME_MAX. */
static void await_staging(const struct guest *guest)
{
    const uint64_t end = now + CONTACT_TIME_MAX;

    while (http_call(guest->host, "PUT", STAGING_KEY, SLICE_EMPTY, SECOND, NULL) != 200 &&
           now < end) {
        thread_sleep(100 * MS);
    }
    if (check_exceeds(CHECK_CLUSTER, now >= end)) {
        fail("cluster: %s cannot write to staging", guest->name);
    }
}

static void staging_start(void)
{
    server.join = &hosts[HOSTS_MAX - 2];
    client.join = moved.join = &hosts[HOSTS_MAX - 1];
    guest_start(&server, &hosts[HOSTS_MAX - 1]);
    guest_start(&client, &hosts[HOSTS_MAX - 2]);
    await_staging(&client);
}

static void staging_stop(void)
{
    process_kill(server.agent);
    process_kill(client.agent);
    process_kill(moved.agent);
}

void fault_move(void)
{
    struct node *node = &site.applications[APPLICATIONS - 1];

    staging_start();
    if (pick(0, 1) == 0) {
        node_terminate(node);
    } else {
        node_kill(node, false);
    }
    while (node_runs(node)) {
        thread_sleep(100 * MS);
    }
    /* The host keeps its name, its address and its data_dir. */
    moved.name = node->host->name;
    memcpy(moved.directory, node->host->directory, sizeof(moved.directory));
    guest_start(&moved, node->host);
    await_staging(&moved);
    watch(pick(5 * SECOND, 25 * SECOND));
    process_kill(server.agent);
    watch(pick(SECOND, 15 * SECOND));
    guest_start(&server, server.host);
    watch(25 * SECOND);
    await_staging(&moved);
    staging_stop();
    node_start(node);
}

void fault_reuse(void)
{
    struct node *former = &site.nodes[pick(0, site.server_count - 1)];
    const bool met = pick(0, 1) == 0;

    staging_start();
    node_kill(former, false);
    guest_start(&server, former->host);
    /* An agent that has not met staging before waits only 30 s for its own servers. */
    watch(met ? 25 * SECOND : 0);
    for (struct node *node = site.nodes; node < site.clients; node++) {
        node_kill(node, node != former && pick(0, 1) == 0);
    }
    watch(pick(SECOND, 5 * SECOND));
    node_kill(site.applications, false);
    node_start(site.applications);
    watch(met ? 45 * SECOND : 15 * SECOND);
    staging_stop();
    for (struct node *node = site.nodes; node < site.clients; node++) {
        node_start(node);
    }
}
