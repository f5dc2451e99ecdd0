/* A second cluster, "staging", on the site's network and with the same datacenter name. It has one
 * server and one client agent. The faults in this file move a host from one cluster to the other,
 * and check that the clusters stay apart. */

#include "tests/sim/site/site_neighbor.h"

#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "server/consensus/consensus.h"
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

static bool lists_member(const struct host *host, const char *member)
{
    struct buffer members = {0};
    const bool listed =
        http_call(host, "GET", "/v1/agent/members", SLICE_EMPTY, 100 * MS, &members) == 200 &&
        memmem(members.data, members.size, member, strlen(member)) != NULL;

    buffer_deinit(&members);
    return listed;
}

/* Reports a violation if the agent on `host` finds `key`. */
static void check_hidden(const struct host *host, const char *key)
{
    if (http_call(host, "GET", key, SLICE_EMPTY, 100 * MS, NULL) == 200 &&
        check_exceeds(CHECK_CLUSTER, 1)) {
        fail("cluster: the agent at %s uses a server of the other cluster", host->address);
    }
}

/* Also reports a violation if that agent lists a member named `member`. */
static void check_apart(const struct host *host, const char *key, const char *member)
{
    check_hidden(host, key);
    if (lists_member(host, member) && check_exceeds(CHECK_CLUSTER, 1)) {
        fail("cluster: the agent at %s has a member of the other cluster", host->address);
    }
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

    /* The agent that is being moved can still write to the site, so it has to see staging first. */
    while ((!lists_member(guest->host, "\"staging-server\"") ||
            http_call(guest->host, "PUT", STAGING_KEY, SLICE_EMPTY, SECOND, NULL) != 200) &&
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
    client.join = &hosts[HOSTS_MAX - 1];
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

/* Restarts `moved` with `join` as its retry_join. It must then be able to read the site's keys. */
static void restart_into_site(struct host *host, const struct host *join)
{
    const uint64_t end = now + CONTACT_TIME_MAX;

    moved.join = join;
    guest_start(&moved, host);
    while (http_call(host, "GET", "/v1/kv/service?keys", SLICE_EMPTY, SECOND, NULL) != 200 &&
           now < end) {
        thread_sleep(100 * MS);
    }
    if (check_exceeds(CHECK_CLUSTER, now >= end)) {
        fail("cluster: %s does not reach the site after a change of retry_join", moved.name);
    }
}

void fault_move(void)
{
    struct node *node = &site.applications[APPLICATIONS - 1];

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
    /* The agent stays with the site until staging responds. The checks take its node for dead,
     * and accept that it is passing only during a partition. */
    site.partitioned = true;
    restart_into_site(node->host, &hosts[HOSTS_MAX - 1]);
    thread_sleep(pick(0, 40 * SECOND));
    staging_start();
    if (pick(0, 1) == 0) {
        guest_start(&moved, node->host);
    }
    await_staging(&moved);
    site.partitioned = false;
    watch(pick(5 * SECOND, 25 * SECOND));
    process_kill(server.agent);
    watch(pick(SECOND, 15 * SECOND));
    guest_start(&server, server.host);
    watch(25 * SECOND);
    await_staging(&moved);
    restart_into_site(node->host, site.nodes->host);
    thread_sleep(SECOND); /* The agent saves its members. */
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

static void staging_put(const char *target, struct slice body)
{
    if (http_call(server.host, "PUT", target, body, OPERATOR_TIMEOUT, NULL) != 200) {
        fail("cluster: staging has refused PUT %s", target);
    }
}

/* Gives staging data that an agent could mistake for its Patroni cluster. */
static void staging_mislead(void)
{
    struct buffer snapshot = {0};

    if (pick(0, 1) == 0) {
        trace("staging restores a backup of another Patroni cluster");
        staging_put("/v1/kv/other/" SCOPE "/initialize", SLICE_LITERAL("7000000000000000001"));
        (void)http_call(server.host, "GET", "/v1/snapshot", SLICE_EMPTY, OPERATOR_TIMEOUT,
                        &snapshot);
        (void)http_call(server.host, "DELETE", "/v1/kv/other?recurse", SLICE_EMPTY, SECOND, NULL);
        staging_put("/v1/snapshot", buffer_slice(&snapshot));
    }
    if (pick(0, 1) == 0) {
        trace("another Patroni initializes the cluster in staging");
        staging_put("/v1/kv/service/" SCOPE "/initialize", SLICE_LITERAL("7000000000000000002"));
        staging_put("/v1/kv/service/" SCOPE "/config", SLICE_LITERAL("{}"));
        staging_put("/v1/kv/service/" SCOPE "/status", SLICE_LITERAL("{}"));
    }
    buffer_deinit(&snapshot);
}

void fault_empty(void)
{
    const struct node *end = site.rule ? site.nodes + site.node_count : site.applications;
    const struct node *former = &site.nodes[pick(0, site.server_count - 1)];

    /* An agent that restarts must find the primary's name in its saved mirror. */
    for (struct node *node = site.clients; node < end; node++) {
        node_terminate(node);
        while (node_runs(node)) {
            thread_sleep(100 * MS);
        }
        node_start(node);
    }
    for (struct node *node = site.nodes; node < site.clients; node++) {
        node_kill(node, false);
    }
    /* Nothing can protect a Patroni on the empty server's own host. */
    if (former->patroni != NULL) {
        process_kill(former->patroni->process);
    }
    server.join = former->host;
    guest_start(&server, former->host);
    await_staging(&server);
    staging_mislead();
    /* One address draws an agent away after 30 s, and a restart begins that time again. */
    for (int round = 0; round < 2; round++) {
        for (const uint64_t until = now + 45 * SECOND; now < until; thread_sleep(SECOND)) {
            for (const struct node *node = site.clients; node < end; node++) {
                /* An agent may list the server, if it has joined before that had a cluster. */
                check_hidden(node->host, STAGING_KEY "?stale");
            }
        }
        for (struct node *node = site.clients; round == 0 && node < end; node++) {
            node_kill(node, pick(0, 1) == 0);
            node_start_agent(node);
        }
    }
    process_kill(server.agent);
    for (struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        node_start(node);
    }
}

/* With ACLs, an agent without servers cannot authorize a join, and must forget its site instead. */
static void forget_site(struct node *node)
{
    char path[sizeof(node->host->directory) + 32];

    (void)snprintf(path, sizeof(path), "%s/serf/local.snapshot", node->host->directory);
    node_kill(node, false);
    (void)unlink(path);
    node_start(node);
}

void send_agents_to_rebuilt_site(void)
{
    const uint64_t end = now + 2 * CONTACT_TIME_MAX;
    char target[64];

    while (now < end && (site.nodes->consensus == NULL ||
                         uuid_is_zero(consensus_cluster_id(site.nodes->consensus)))) {
        thread_sleep(100 * MS);
    }
    (void)snprintf(target, sizeof(target), "/v1/agent/join/%s", site.nodes->host->address);
    for (struct node *node = site.clients; node < site.nodes + site.node_count; node++) {
        if (site.acl) {
            forget_site(node);
            continue;
        }
        while (http_call(node->host, "PUT", target, SLICE_EMPTY, SECOND, NULL) != 200 &&
               now < end) {
            thread_sleep(100 * MS);
        }
    }
}
